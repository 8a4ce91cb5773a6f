"""Finds the SDKs of the last release or of this build, and leaves durable functions of one for another to finish."""

import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from clients import (
    COMPAT,
    RELEASE,
    execute,
    install_npm_package,
    install_python_package,
    released_package,
    unpack,
    variables_for,
)
from support.harness import DEADLINE_SECONDS, ROOT, environment, expect
from support.javascript import typescript_sdk
from support.programs import go_environment
from unfinished import expect_equal
from unfinished_18 import Worker

CURRENT = "current"
RELEASED = "released"
"""The two clients: the SDKs of this build, and those of the last release."""
LANGUAGES = ("python", "typescript", "go")


def python_package(client: str) -> Path:
    return ROOT / "sdk/python/src" if client == CURRENT else released_package("python/*.whl")


def npm_package(client: str) -> Path:
    return typescript_sdk() if client == CURRENT else released_package("typescript/*.tgz")


def create_go_project(client: str, project: Path) -> None:
    """Copies the released Go program to `project`, with the SDK of `client`."""
    shutil.copytree(RELEASE / "go", project, dirs_exist_ok=True)
    if client == CURRENT:
        (project / "campanile").symlink_to(ROOT / "sdk/go")
        # A module must require at least the version of Go that its dependencies require.
        execute("go", "mod", "tidy", cwd=project, **go_environment())
    else:
        unpack(released_package("go/*.tar.gz"), project)


@dataclass(frozen=True)
class Program:
    command: Sequence[str | Path]
    variables: Mapping[str, str]


def orders_program(language: str, client: str, project: Path) -> Program:
    """Prepares the program `orders` of e1d1429 in the empty directory `project`."""
    release = COMPAT / "e1d1429"
    if language == "python":
        # A recording has the paths in the stack trace of the failed charge, so nothing runs from the checkout.
        package = install_python_package(python_package(client), project)
        variables = {"PYTHONPATH": str(package), "PYTHONDONTWRITEBYTECODE": "1"}
        return Program([sys.executable, shutil.copy(release / "python/orders.py", project)], variables)
    if language == "typescript":
        install_npm_package(npm_package(client), project)
        return Program(["node", shutil.copy(release / "typescript/orders.mjs", project)], {})
    create_go_project(client, project)
    shutil.copytree(release / "go/orders", project / "orders")
    execute("go", "build", "-o", "program", "./orders", cwd=project, **go_environment())
    return Program([project / "program"], {})


class Orders(Worker):
    """Two runs of an SDK's durable function. Order 1 waits, with an early signal. Order 2 has its charge in doubt."""

    def deploy(self, program: Program) -> str:
        return execute(*program.command, "deploy", **program.variables, **variables_for(self.node, self.name))

    @contextmanager
    def worker(self, program: Program, *arguments: str) -> Iterator[dict[str, str]]:
        """Yields a dictionary that afterwards has the key of each effect, under a name such as "1 charge"."""
        keys: dict[str, str] = {}
        variables = {**environment(), **program.variables, **variables_for(self.node, self.name)}
        command = [*program.command, "work", *arguments]
        with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            try:
                yield keys
                output, _ = process.communicate(timeout=DEADLINE_SECONDS)
            finally:
                process.kill()
        expect(process.returncode == 0, f"the worker exited with status {process.returncode}")
        for line in output.decode().splitlines():
            effect, _, key = line.rpartition(" ")
            expect(effect not in keys, f"the effect {effect} was repeated")
            keys[effect] = key

    def start(self, program: Program) -> None:
        self.node.call("PUT", self.path)
        self.deploy(program)
        waiting, in_doubt = (self.submit("fulfil", {"id": order}) for order in (1, 2))
        with self.worker(program, "flaky") as keys:
            self.wait_for_step(waiting, "approve", "running")
            self.expect_end(in_doubt, None, "failed")
        expect_equal(sorted(keys), ["1 charge", "1 coupon", "1 pack", "1 reserve", "2 charge"], "the first effects")
        self.signal(waiting, "address", "Main Street")

    def finish(self, program: Program) -> dict[str, str]:
        """Returns the keys of the new steps, which every build and SDK must derive alike."""
        in_doubt, waiting = (run["id"] for run in self.runs("fulfil"))
        charge = self.steps(in_doubt)["charge"]
        expect(self.deploy(program) in ("unchanged", "updated", "unchanged updated"), "the deploy missed its tasks")
        retry = self.retry(in_doubt)
        self.signal(retry, "address", "Main Street")
        with self.worker(program) as keys:
            for order, run in enumerate((waiting, retry), 1):
                self.wait_for_step(run, "approve", "running")
                self.signal(run, "approve", "ann")
                self.expect_end(run, ["coupon", f"parcel-{order}", "ann", "Main Street"])
        effects = ["1 mail", "2 charge", "2 coupon", "2 mail", "2 pack", "2 reserve"]
        expect_equal(sorted(keys), effects, "the remaining effects")
        expect_equal(keys["2 charge"], charge["key"], "the key of the step in doubt")
        self.expect_idle()
        return keys
