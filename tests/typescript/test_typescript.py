"""Runs the TypeScript SDK's tests with `node --test`."""

import functools
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.harness import BINARY, HOST, ROOT, environment
from support.javascript import FileRun, each_test, is_long, typescript_sdk
from support.postgres import Postgres


@functools.cache
def run(file: Path, long: bool, database: str = "") -> FileRun:
    sdk = typescript_sdk()
    variables = environment() | {"CAMPANILE_BINARY": str(BINARY), "CAMPANILE_TEST_POSTGRES": database}
    variables |= {name: value for name, value in os.environ.items() if name.startswith("CAMPANILE_TEST_")}
    with tempfile.NamedTemporaryFile("r") as report:
        selection = "--test-name-pattern" if long else "--test-skip-pattern"
        command = ["node", "--test", "--test-timeout=600000", f"{selection}=@long$"]
        command += ["--test-reporter=spec", "--test-reporter-destination=stdout"]
        command += ["--test-reporter=./test/support/results.mjs", f"--test-reporter-destination={report.name}"]
        process = subprocess.run([*command, file], cwd=sdk, env=variables, capture_output=True, text=True, check=False)
        return FileRun(file, process, [tuple(json.loads(line)) for line in report])


@pytest.mark.slow
@each_test(ROOT.glob("sdk/typescript/test/*.test.mjs"))
def test_sdk(file: Path, title: str) -> None:
    run(file, is_long(title)).check(title)


@pytest.fixture(scope="module")
def database() -> Iterator[str]:
    server = Postgres()
    try:
        server.start()
        yield f"postgres://postgres@{HOST}:{server.port}/postgres"
    finally:
        server.remove()


@pytest.mark.requires("postgres")
@each_test(ROOT.glob("sdk/typescript/test/postgres/*.test.mjs"))
def test_sdk_with_postgres(file: Path, title: str, database: str) -> None:
    run(file, is_long(title), database).check(title)
