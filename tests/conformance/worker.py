"""Starts the conformance worker of each language, and reads its events."""

import functools
import json
import subprocess
import sys
import zlib

from support.harness import BINARY, ROOT, environment, expect, unique, wait_for
from support.javascript import typescript_sdk
from support.programs import CACHE, go_environment, missing

SDKS = ("rust", "python", "typescript", "go")
REMOTE = (*SDKS, "rust-app")
EMBEDDED = "rust-embedded"
ASYNCIO = "python-asyncio"
LANGUAGES = (*REMOTE, EMBEDDED)


@functools.cache
def go_worker():
    """Builds the program, unless it is up to date. Each checkout has its own in the cache."""
    variables = go_environment()
    program = CACHE / f"go/conformance-{zlib.crc32(bytes(ROOT))}"
    program.parent.mkdir(parents=True, exist_ok=True)
    command = ["flock", f"{program}.lock", "go", "build", "-o", program, "./internal/conformance"]
    subprocess.run(command, cwd=ROOT / "sdk/go", env=variables, check=True)
    return program


def worker_command(language):
    """The command of a language's worker. Without its toolchain, the test is skipped or fails."""
    if language == ASYNCIO:
        return ["env", "CONFORMANCE_ASYNCIO=1", *worker_command("python")]
    if language == "python":
        return [
            "env",
            f"PYTHONPATH={ROOT}/sdk/python/src",
            sys.executable,
            ROOT / "sdk/python/tests/conformance_worker.py",
        ]
    if language == "typescript":
        return ["node", typescript_sdk() / "test/conformance-worker.mjs"]
    if language == "go":
        return [go_worker()]
    program = BINARY.parent / "examples/conformance"
    if not program.is_file():
        missing(f"{program} is missing: run `cargo build --workspace --example conformance`")
    return [program]


class Worker:
    """A worker process. Its output goes to files, so that a full pipe never blocks it."""

    def __init__(self, command, arguments, directory, variables):
        name = unique()
        self.stdout = directory / f"{name}.out"
        self.stderr = directory / f"{name}.err"
        with self.stdout.open("wb") as stdout, self.stderr.open("wb") as stderr:
            self.process = subprocess.Popen(
                [*command, *map(str, arguments)],
                env=environment() | variables,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
            )

    def events(self, kind):
        """The run and attempt of each event of this kind so far, in order."""
        return [(event["run"], event["attempt"]) for event in self.printed(kind)]

    def printed(self, *kinds):
        *lines, _incomplete = self.stdout.read_text().split("\n")
        return [event for event in map(json.loads, lines) if event["event"] in kinds]

    def wait_for_event(self, kind, run, attempt=1):
        def has_event():
            status = self.process.poll()
            found = (run, attempt) in self.events(kind)
            expect(found or status is None, f"the worker exited with status {status}")
            return found

        wait_for(f"the event {kind!r} of attempt {attempt} of run {run}", has_event)

    def exit_status(self):
        """Waits until the process has exited."""
        wait_for("the worker to exit", lambda: self.process.poll() is not None)
        return self.process.returncode

    def answer(self, kind="result"):
        """Waits for the end of a script, and returns its `result` or its `error`."""
        expect(self.exit_status() == 0, f"the program exited with status {self.process.returncode}")
        return json.loads(self.stdout.read_text())[kind]

    def kill(self):
        self.process.kill()
        self.process.wait()

    def log(self):
        """The end of the worker's output, for a failure's message."""
        return f"worker {self.process.pid}:\n{self.stdout.read_text()[-1000:]}{self.stderr.read_text()[-3000:]}"
