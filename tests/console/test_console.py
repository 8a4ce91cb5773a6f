"""Runs the console's browser tests with Playwright."""

import functools
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from shutil import which

import pytest

from support.harness import BINARY, ROOT, Json, environment
from support.javascript import FileRun, Result, each_test, is_long, typescript_sdk
from support.programs import npm_project, require


def chromium() -> str:
    return os.environ.get("CHROMIUM") or which("chromium-browser") or which("google-chrome") or str(require("chromium"))


def results(suite: Json) -> Iterator[Result]:
    """Reads a suite of Playwright's JSON report."""
    for spec in suite.get("specs", []):
        for test in spec["tests"]:
            errors = [error["message"] for result in test["results"] for error in result["errors"]]
            yield spec["title"], None if test["status"] == "expected" else "\n".join([test["status"], *errors])
    for child in suite.get("suites", []):
        yield from results(child)


@functools.cache
def run(file: Path, long: bool) -> FileRun:
    console = npm_project("server/console")
    typescript_sdk()
    variables = environment() | {"CAMPANILE_BINARY": str(BINARY), "CHROMIUM": chromium()}
    with tempfile.NamedTemporaryFile("r") as report:
        variables["PLAYWRIGHT_JSON_OUTPUT_FILE"] = report.name
        # Playwright empties its output directory, which has the screenshots of failed tests.
        command = ["node_modules/.bin/playwright", "test", "--reporter=list,json", f"--output=test-results/{file.stem}"]
        command += ["--grep=@long" if long else "--grep-invert=@long", f"tests/{file.name}"]
        process = subprocess.run(command, cwd=console, env=variables, capture_output=True, text=True, check=False)
        return FileRun(file, process, list(results(json.loads(Path(report.name).read_text() or "{}"))))


@pytest.mark.slow
@each_test(ROOT.glob("server/console/tests/*.spec.ts"))
def test_console(file: Path, title: str) -> None:
    run(file, is_long(title)).check(title)
