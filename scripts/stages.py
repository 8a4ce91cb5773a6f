"""Runs make targets as the stages of a test run, and ends with each stage's times and the number of tests.

Processor time is user and system time, of the stage and of all the processes that it waited for.
A stage that fails does not stop the others, unless they need what it builds.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

SUMMARY = re.compile(r"^ *Summary \[|^test result: |^(=+ )?\d+ \w+(, \d+ [\w ]+)* in [\d.]+s|^\d+ passed, \d+ failed$")
"""The closing line of nextest, `cargo test`, pytest or a script of `make compat`."""
COUNT = re.compile(r"(\d+) (passed|failed|timed out|errors?|skipped|ignored)\b")
KINDS = {"passed": "passed", "skipped": "skipped", "ignored": "skipped"}
"""Any other count is of failures."""
SIMULATED = re.compile(r"(\d+) (played, |seeds in )")
"""The number of scenarios or seeds that the simulator ran."""
SIMULATED_FAILURES = re.compile(r"(?:\d+ played, )?(\d+) failed$")
HUNTED = re.compile(r"(\d+) of (\d+) caught")
TIMED = re.compile(r" *(?:PASS|FAIL|TIMEOUT) \[ *([\d.]+)s\](?: \( *\d+/\d+\))? (.+)")
"""A test's time, as nextest prints it. pytest lists its slowest tests itself."""
SLOWEST = 20
COLOUR = re.compile(r"\x1b\[[\d;]*m")
OUTPUT = threading.Lock()
INTERRUPTED = threading.Event()


@dataclass(frozen=True)
class Result:
    stage: str
    seconds: float
    processor_seconds: float
    succeeded: bool
    counts: Counter[str]


def count_tests(lines: list[str]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for line in (COLOUR.sub("", line) for line in lines):
        if SUMMARY.search(line):
            for number, kind in COUNT.findall(line):
                counts[KINDS.get(kind, "failed")] += int(number)
        if simulated := SIMULATED.match(line):
            counts.update(passed=int(simulated[1]))
        if failures := SIMULATED_FAILURES.match(line):
            counts.update(passed=-int(failures[1]), failed=int(failures[1]))
        if hunted := HUNTED.match(line):
            counts.update(passed=int(hunted[1]), failed=int(hunted[2]) - int(hunted[1]))
    return counts


def slowest_tests(lines: list[str]) -> list[str]:
    """Returns the lines that list the slowest tests, if any took a second or more."""
    timings = filter(None, (TIMED.match(COLOUR.sub("", line)) for line in lines))
    # nextest repeats its failures at the end.
    slowest = sorted({(float(timing[1]), timing[2]) for timing in timings}, reverse=True)[:SLOWEST]
    return [f"{seconds:7.2f}s {test}\n" for seconds, test in slowest if seconds >= 1]


def run_stage(stage: str, built: list[str], beside: bool) -> Result:
    """Runs one target. The output of a stage beside the others is printed when it ends, so that lines do not mix."""
    command = ["make", "--no-print-directory", *(f"--assume-old={target}" for target in built), stage]
    started = time.monotonic()
    lines = [f"\n==> {stage}\n"]
    if not beside:
        print(lines[0], end="", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        # Rust's test harness cannot skip. A test that cannot run adds a line to this file, and passes.
        skips = Path(scratch, "skips")
        skips.touch()
        with subprocess.Popen(
            ["nice", "-n", "19", *command] if beside else command,
            # Flags such as `--ignore-errors` would hide a failure.
            env={**os.environ, "CAMPANILE_TEST_SKIPS": str(skips), "MAKEFLAGS": ""},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        ) as process:
            for line in process.stdout or ():
                lines.append(line)
                if not beside:
                    with OUTPUT:
                        print(line, end="", flush=True)
            # `getrusage` would include the stages that run beside this one.
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        skipped = skips.read_text().splitlines()
    report = [f"SKIPPED {line}\n" for line in skipped]
    if slowest := slowest_tests(lines):
        report += [f"\nThe slowest tests of {stage}:\n", *slowest]
    with OUTPUT:
        print(*(lines if beside else ()), *report, sep="", end="", flush=True)
    succeeded = process.returncode == 0
    counts = count_tests(lines)
    counts.update(passed=-len(skipped), skipped=len(skipped))
    if not succeeded:
        counts["failed"] = max(counts["failed"], 1)
    return Result(stage, time.monotonic() - started, usage.ru_utime + usage.ru_stime, succeeded, counts)


def run_stages(stages: list[str], beside: bool) -> list[Result]:
    results: list[Result] = []
    for stage in stages:
        built = [result.stage for result in results if result.stage.endswith("-build")]
        results.append(run_stage(stage, built, beside))
        if INTERRUPTED.is_set() or (stage.endswith("-build") and not results[-1].succeeded):
            break
    return results


def describe(counts: Counter[str]) -> str:
    return f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped"


def times(elapsed: float, processor: float) -> str:
    return "".join(f"{int(seconds) // 60:6}:{int(seconds) % 60:02}  " for seconds in (elapsed, processor))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stages", nargs="+")
    parser.add_argument("--beside", nargs="*", default=[], help="stages to run meanwhile, at a lower priority")
    parser.add_argument("--last-line", help="text to print after the summary")
    arguments = parser.parse_args()
    started = time.monotonic()
    # Ctrl-C reaches the running stages too, and ends them.
    signal.signal(signal.SIGINT, lambda *_: INTERRUPTED.set())
    with ThreadPoolExecutor() as pool:
        beside = pool.submit(run_stages, arguments.beside, True)
        results = run_stages(arguments.stages, False) + beside.result()

    print("\n  Minutes  Processor  Stage")
    by_stage = {result.stage: result for result in results}
    for stage in arguments.stages + arguments.beside:
        if result := by_stage.get(stage):
            counts = f"({describe(result.counts)})" if any(result.counts.values()) else ""
            verdict = "ok" if result.succeeded else "FAILED"
            print(f"{times(result.seconds, result.processor_seconds)}{stage:16} {verdict:7}{counts}".rstrip())
        else:
            print(f"{'':22}{stage:16} not run")
    print(f"{times(time.monotonic() - started, sum(result.processor_seconds for result in results))}in all\n")
    total: Counter[str] = Counter()
    for result in results:
        total.update(result.counts)
    print(describe(total))
    if arguments.last_line:
        print(arguments.last_line)
    return 0 if all(result.succeeded for result in results) and not INTERRUPTED.is_set() else 1


if __name__ == "__main__":
    sys.exit(main())
