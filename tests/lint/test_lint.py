"""The linters of everything but Rust, and the licences of the Rust dependencies."""

import subprocess
from pathlib import Path

import pytest

from support.harness import ROOT
from support.programs import CACHE, go_environment, npm_project

pytestmark = [pytest.mark.lint, pytest.mark.slow]


def check(directory: Path, *command: str | Path, advice: str = "", env: dict[str, str] | None = None) -> None:
    __tracebackhide__ = True
    result = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        pytest.fail(f"{result.stdout}{result.stderr}{advice}", pytrace=False)


@pytest.mark.parametrize("command", ["check", "format --check"])
def test_ruff(command: str) -> None:
    check(ROOT, "ruff", *command.split(), "--no-cache")


def test_mypy() -> None:
    check(ROOT / "sdk/python", "mypy", "--cache-dir", CACHE / "mypy")
    check(ROOT, "mypy", "--strict", "--cache-dir", CACHE / "mypy-scripts", "scripts")


@pytest.mark.requires("gofmt")
def test_gofmt() -> None:
    assert subprocess.check_output(["gofmt", "-s", "-l", "sdk/go"], cwd=ROOT, text=True) == "", "run `gofmt -s -w`"


def test_go_vet() -> None:
    check(ROOT / "sdk/go", "go", "vet", "./...", env=go_environment())


def test_selections_change_no_features() -> None:
    """Otherwise `make test` compiles again what `make demo` has compiled."""

    def crates(edges: str, *selection: str) -> set[str]:
        command = ["cargo", "tree", "--locked", *selection, "--prefix=none", "--format={p} {f}", f"--edges={edges}"]
        return set(subprocess.check_output(command, cwd=ROOT, text=True).replace(" (*)", "").splitlines())

    smallest = crates("no-dev", "--package=campanile-cli", "--package=campanile-features")
    assert smallest - crates("normal,build,dev", "--workspace") == set(), "ask for their features in tools/features"


@pytest.mark.requires("cargo-deny")
def test_licences() -> None:
    check(ROOT, "cargo-deny", "--locked", "check", "bans", "licenses", "sources")


@pytest.mark.requires("buf")
def test_buf() -> None:
    check(ROOT / "proto", "buf", "lint")


@pytest.mark.requires("actionlint", "shellcheck")
def test_actionlint() -> None:
    """Without ShellCheck in PATH, actionlint would silently skip the workflows' scripts."""
    check(ROOT, "actionlint")


@pytest.mark.parametrize(
    ("project", "command"),
    [
        ("server/console", "prettier --check ."),
        ("server/console", "eslint ."),
        ("server/console", "svelte-check --fail-on-warnings"),
        ("sdk/typescript", "prettier --check ."),
        ("sdk/typescript", "eslint ."),
        ("sdk/typescript", "tsc --noEmit"),
    ],
)
def test_npm_project(project: str, command: str) -> None:
    check(npm_project(project), *f"node_modules/.bin/{command}".split())


def test_the_embedded_console_matches_its_source(tmp_path: Path) -> None:
    check(npm_project("server/console"), "node_modules/.bin/vite", "build", "--logLevel=warn", "--outDir", tmp_path)
    check(ROOT, "diff", "-rq", tmp_path, "server/dist", advice="server/dist is out of date: run `make console`")
