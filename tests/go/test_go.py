"""Runs the Go SDK's tests with `go test`, and checks the code of its guide."""

import functools
import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from support.harness import BINARY, HOST, ROOT, Node, environment, free_ports
from support.programs import go_environment

pytestmark = pytest.mark.slow

SDK = ROOT / "sdk/go"
GUIDE = (ROOT / "docs/guide/go.md").read_text()
# From the source, so that collecting tests needs no Go.
TESTS = [
    name
    for file in sorted(SDK.rglob("*_test.go"))
    for name in re.findall(r"^func (Test\w+)\(t \*testing\.T\)", file.read_text(), re.MULTILINE)
]


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)


@functools.cache
def go_test() -> subprocess.CompletedProcess[str]:
    # The tests mostly wait for their node. The linters run `go vet`.
    command = ["go", "test", "-json", "-count=1", "-parallel=8", "-vet=off", "."]
    variables = go_environment() | {"CAMPANILE_BINARY": str(BINARY)}
    return subprocess.run(command, cwd=SDK, env=variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", TESTS)
def test_sdk(name: str) -> None:
    events = [json.loads(line) for line in go_test().stdout.splitlines()]
    own = [event for event in events if event.get("Test", "").split("/")[0] == name]
    actions = {event["Action"] for event in own if event["Test"] == name}
    if "pass" not in actions:
        # A test without a result was ended by a build error, or by another test's panic.
        output = "".join(event.get("Output", "") for event in (own if "fail" in actions else events))
        pytest.fail(output[-10_000:] + go_test().stderr, pytrace=False)


def test_nothing_fails_outside_the_tests() -> None:
    assert TESTS
    assert go_test().returncode == 0 or re.search('"Action":"fail","Package":"[^"]+","Test"', go_test().stdout)


def test_the_guide_quotes_examples_that_compile() -> None:
    examples = (SDK / "example_test.go").read_text().replace("\t", "")
    _program, *quotes = blocks("go")
    assert quotes
    assert [quote for quote in quotes if quote.replace("\t", "") not in examples] == []


def test_the_guides_first_worker_does_a_job(tmp_path: Path) -> None:
    install, commands = blocks("sh")
    (tmp_path / "main.go").write_text(blocks("go")[0])
    install = install.replace("/path/to/campanile", shlex.quote(str(ROOT)))
    script = f"go mod init first\n{install}go mod vendor\ngo build"
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=go_environment(), check=True)

    ports = free_ports(2)
    arguments = ["--node", "1", "--data", "data", "--cluster", f"1={HOST}:{ports[1]}"]
    node = Node(tmp_path, arguments, ports, "", tmp_path / "node.log")
    variables = environment() | {"CAMPANILE_ENDPOINT": f"http://{HOST}:{node.port}"}
    node.start(BINARY)
    worker = subprocess.Popen([tmp_path / "first"], env=variables)
    try:
        node.wait_until_ready()
        for line in commands.splitlines():
            output = subprocess.check_output([BINARY, *shlex.split(line)[1:]], env=variables, text=True)
        assert "Hello, Ann" in output
    finally:
        worker.kill()
        worker.wait()
        node.kill()
