"""`python -m campanile`: runs an app's worker, or syncs its tasks.

MODULE:APP names a module and its `App`, or a function without arguments that returns one. The current directory is on
the import path. `sync` exits with status 1 if it skipped a task. Logs go to standard error, unless the app configures
logging, and the level DEBUG adds a line for each job. `--reload` watches the `.py` files in the current directory and
in the app's package. After an error, it waits for the next change.
"""

import os
import sys
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from ._app import App
from ._arguments import parse
from ._errors import CampanileError
from ._health import serving_health
from ._log import log
from ._pool import PoolOptions
from ._pool_protocol import PoolProtocol
from ._program import CommandError, configure_logging, load_app, python_command
from ._reload import drain_without, supervise
from ._threads import uses_gevent
from ._worker import Worker


def main(argv: Sequence[str] | None = None) -> int:
    """Returns the exit status. An error that the app raises while it is imported passes through."""
    argv = list(sys.argv[1:] if argv is None else argv)
    try:
        options = parse(argv)
    except SystemExit as stop:
        return int(stop.code or 0)
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    if options.command == "worker" and options.reload:
        configure_logging(options.log_level)
        return supervise(python_command("__main__", "_run_supervised", argv, os.getpid()), options.app)
    return _run(options)


def _run_supervised(argv: list[str], supervisor: int) -> int:
    drain_without(supervisor)
    return _run(parse(argv))


def _run(options: Namespace) -> int:
    try:
        app = load_app(options.app)
        configure_logging(options.log_level)
        (_sync if options.command == "sync" else _work)(app, options)
    except (CommandError, CampanileError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _sync(app: App, options: Namespace) -> None:
    try:
        report = app.sync(force=options.force, dry_run=options.dry_run, move=options.move, removed=options.removed)
    except ValueError as error:
        raise CommandError(error) from None
    for task, change in report.items():
        print(f"{change:9} {task}")
    if options.dry_run:
        print("This was a dry run: nothing was written.")
    if skipped := [task for task, change in report.items() if change == "skipped"]:
        raise CommandError(f"sync skipped {', '.join(skipped)}")


def _work(app: App, options: Namespace) -> None:
    if not app.tasks:
        raise CommandError(f"{options.app} has no tasks: its module must import the modules that declare them")
    queues = dict(options.queues or dict.fromkeys(app.queues))
    worker = _worker(app, queues, options)
    if options.sync:
        log.info("sync: %s", ", ".join(f"{task} {change}" for task, change in app.sync().items()))
    with ExitStack() as stack:
        summary = _summary(app, worker, queues, options)
        if options.health:
            host, port = options.health
            summary["health"] = stack.enter_context(serving_health(host, port, worker._control))
        log.info("the worker starts%s", "".join(f"\n  {name:10} {value}" for name, value in summary.items()))
        for queue in queues:
            if queue not in app.queues:
                log.warning("no task of the app uses the queue %r", queue)
        worker.run()
    log.info("the worker has stopped")


def _worker(app: App, queues: dict[str, int | None], options: Namespace) -> Worker:
    given = {name: getattr(options, name) for name in ("lease", "drain_timeout", "hung_after", "name")}
    try:
        worker = app.worker(
            queues=list(queues),
            weights=None if options.in_order else {queue: weight for queue, weight in queues.items() if weight},
            concurrency=options.processes or options.concurrency or 1,
            labels=dict(options.label),
            **{name: value for name, value in given.items() if value is not None},
        )
    except ValueError as error:
        raise CommandError(error) from None
    if options.processes:
        if uses_gevent():
            raise CommandError("--processes does not work under gevent's monkey patching: use --concurrency")
        pool = PoolOptions(options.app, options.log_level, options.max_jobs, options.max_memory)
        worker._protocol = partial(PoolProtocol, pool)
    return worker


def _summary(app: App, worker: Worker, queues: dict[str, int | None], options: Namespace) -> dict[str, str]:
    order = "" if len(queues) == 1 else " (in order)" if options.in_order else " (in turns)"
    return {
        "app": f"{app.name or 'unnamed'} ({options.app})",
        "cluster": ", ".join(map(str, worker._settings.endpoints)),
        **({"proxy": str(worker._settings.proxy)} if worker._settings.proxy else {}),
        "namespace": worker._settings.namespace,
        "queues": ", ".join(f"{queue}={weight}" if weight else queue for queue, weight in queues.items()) + order,
        "tasks": ", ".join(app.tasks),
        "processes" if options.processes else "slots": str(worker._claim["max"]),
    }


if __name__ == "__main__":
    sys.exit(main())
