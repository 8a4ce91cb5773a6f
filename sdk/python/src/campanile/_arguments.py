"""The command line of `python -m campanile`."""

import os
import re
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Sequence

from ._times import seconds


def parse(argv: Sequence[str]) -> Namespace:
    parser = ArgumentParser(prog="python -m campanile", description="Runs an app's worker, or syncs its tasks.")
    commands = parser.add_subparsers(dest="command", required=True)
    worker = commands.add_parser("worker", help="do the app's jobs", epilog="A TIME is seconds, or text such as 5m.")
    sync = commands.add_parser("sync", help="write the app's tasks to the cluster")
    for command in (worker, sync):
        add = command.add_argument
        add("app", type=_target, metavar="MODULE:APP", help="an App, or a function that returns one: shop.jobs:app")
        add("--log-level", type=str.upper, choices=["DEBUG", "INFO", "WARNING", "ERROR"], help="default: INFO")

    add = sync.add_argument
    add("--dry-run", action="store_true", help="report, and write nothing")
    add("--force", action="store_true", help="take over tasks that something else wrote")
    add("--move", action="store_true", help="move waiting runs to their task's new queue")
    add("--removed", choices=["keep", "pause", "prune"], default="keep", help="for tasks that left the code")

    add = worker.add_argument
    add("--queues", type=_queues, action="extend", metavar="NAME[=WEIGHT],...", help="default: all of the app's")
    add("--in-order", action="store_true", help="prefer earlier queues instead of taking turns")
    add("--concurrency", type=_count, metavar="N", help="run N jobs at a time in this process (default: 1)")
    add("--processes", type=_count, metavar="N", help="run N jobs at a time, each in a process that can be killed")
    add("--max-jobs", type=_count, metavar="N", help="replace a process after N jobs")
    add("--max-memory", type=_size, metavar="SIZE", help="replace a process that uses more after a job: 512MiB")
    add("--drain-timeout", type=_time, metavar="TIME", help="stop handlers this long after SIGTERM (default: never)")
    add("--lease", type=_time, metavar="TIME", help="keep a run this long without a heartbeat (default: 30)")
    add("--hung-after", type=_time, metavar="TIME", help="wait this long for an ended attempt's handler (default: 10)")
    add("--name", help="a name that no other worker uses")
    add("--label", type=_label, action="append", default=[], metavar="KEY=VALUE", help="a worker label; repeatable")
    add("--sync", action="store_true", help="sync the tasks first")
    add("--health", type=_address, metavar="[HOST:]PORT", help="serve /healthz and /readyz (default host: 127.0.0.1)")
    add("--reload", action="store_true", help="drain and restart when a source file changes")

    options = parser.parse_args(argv)
    if options.command == "worker":
        if options.processes and options.concurrency:
            worker.error("give --processes or --concurrency, not both: each process does one job at a time")
        if not options.processes and (options.max_jobs or options.max_memory):
            worker.error("--max-jobs and --max-memory need --processes")
        if options.in_order and any(weight for _, weight in options.queues or ()):
            worker.error("--in-order takes queues without weights")
        if os.name != "posix" and (options.processes or options.reload):
            worker.error("--processes and --reload do not work on Windows")
    return options


def _match(pattern: str, text: str, expected: str) -> re.Match[str]:
    if not (match := re.fullmatch(pattern, text, re.IGNORECASE)):
        raise ArgumentTypeError(f"expected {expected}, got {text!r}")
    return match


def _target(text: str) -> str:
    return _match(r"\w[\w.-]*:\w[\w.]*", text, "a module and its attribute, such as shop.jobs:app")[0]


def _count(text: str) -> int:
    return int(_match("[1-9][0-9]*", text, "a positive integer")[0])


def _queues(text: str) -> list[tuple[str, int | None]]:
    items = (item.strip().partition("=") for item in text.split(","))
    return [(name, _count(weight) if equals else None) for name, equals, weight in items]


def _size(text: str) -> int:
    number, unit = _match(
        r"(?=.*[1-9])(\d+(?:\.\d+)?) ?([KMG])i?B?", text, "a size with a unit, such as 512MiB"
    ).groups()
    return int(float(number) * {"K": 2**10, "M": 2**20, "G": 2**30}[unit.upper()])


def _time(text: str) -> float:
    try:
        return float(text) if re.fullmatch(r"[\d.]+|inf", text) else seconds(text)
    except ValueError:
        raise ArgumentTypeError(f"expected seconds or a duration such as 5m, got {text!r}") from None


def _label(text: str) -> tuple[str, ...]:
    return _match("([^=]+)=(.*)", text, "KEY=VALUE").groups()


def _address(text: str) -> tuple[str, int]:
    host, port = _match(r"(?:(.*):)?([0-9]+)", text, "PORT or HOST:PORT").groups("")
    if int(port) > 65535:
        raise ArgumentTypeError(f"a port is at most 65535, got {port}")
    return host.strip("[]") or "127.0.0.1", int(port)
