"""Every test belongs to a size: some stage of `make test`, `make test FULL=1` or `make test-long` runs it."""

import functools
import os
import re
import shlex
import subprocess
import sys

import pytest

from support.harness import ROOT

pytestmark = pytest.mark.lint

SHORTCUTS = {"check", "check-sim", "generate", "sim", "sweep"}
"""These targets repeat a part of a stage, with other arguments."""

COLLECT = """
import pytest, shlex, sys
for line in sys.argv[1:]:
    print("\\f")
    assert pytest.main([*shlex.split(line), "--collect-only", "-q", "-n0"]) == 0, line
"""


def output(*command: str, **variables: str) -> str:
    """Runs a command without the variables of the `make` that runs this test."""
    variables |= {"PATH": os.environ["PATH"]}
    result = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def dry_run(*arguments: str) -> list[str]:
    # Even with `--dry-run`, make gives the lines that have `$(MAKE)` to its shell.
    return output("make", "--dry-run", "SHELL=/bin/true", *arguments).replace("\\\n", "").splitlines()


@functools.cache
def stage_commands() -> list[str]:
    stages = []
    for size in (["test"], ["test", "FULL=1"], ["test-long"]):
        [names] = re.findall(r"scripts/stages\.py ([\w\s-]*)", "\n".join(dry_run(*size)))
        stages += [name for name in names.split() if not name.startswith("--")]
    return dry_run(*stages)


def tracked(*patterns: str) -> list[str]:
    """Leaves out the files of earlier releases."""
    files = output("git", "ls-files", *patterns).splitlines()
    assert files, patterns
    return [file for file in files if not re.match(r"tests/compat/[0-9a-f]{7}/", file)]


def collect(*command_lines: str) -> list[set[str]]:
    """Returns the tests that pytest selects with each. One process does it all, so that it imports a file only once."""
    printed = output(sys.executable, "-c", COLLECT, *command_lines, SIMULATOR="unused")
    return [{line for line in part.splitlines() if "::" in line} for part in printed.split("\f")[1:]]


def test_a_stage_selects_every_pytest_test() -> None:
    # The SDK's tests run those of the examples.
    files = shlex.join(tracked("*/test_*.py", ":!examples"))
    everything, *selections = collect(files, *re.findall(r"/bin/pytest(.*)", "\n".join(stage_commands())))
    assert sorted(everything.difference(*selections)) == []


def test_a_stage_runs_every_ignored_rust_test() -> None:
    def runs(command: str, file: str, name: str) -> bool:
        targets, _, filters = command.partition(" -- --ignored")
        is_skipped = any(word in name for word in re.findall(r"--skip (\S+)", filters))
        words = re.sub(r"--skip \S+|--\S+", "", filters).split()
        has_crate = "--workspace" in targets or f"campanile-{file.partition('/')[0]}" in targets.split()
        is_built = has_crate and ("--tests" in targets or "/src/" in file)
        return is_built and not is_skipped and (not words or any(word in name for word in words))

    commands = [command for command in stage_commands() if " -- --ignored" in command]
    left = [
        f"{file}: {name}"
        for file in tracked("*.rs")
        for name in re.findall(r"^ *#\[ignore\b.*?\bfn (\w+)", (ROOT / file).read_text(), re.MULTILINE | re.DOTALL)
        if not any(runs(command, file, name) for command in commands)
    ]
    assert left == []


def test_a_stage_plays_every_scenario() -> None:
    # A sweep that names no scenario plays this one.
    named = {"sim-tests/scenarios/default.toml", *" ".join(stage_commands()).split()}
    assert sorted(set(tracked("sim-tests/scenarios/*.toml", "sim-tests/stories/*.toml")) - named) == []


def test_every_target_that_runs_tests_is_a_stage() -> None:
    """A target that calls pytest is only another selection of the tests that the stages have."""
    database = "\n".join(dry_run("--print-data-base", "--no-builtin-rules", "linux"))
    targets = set(re.findall(r"^([a-z][\w-]*):", database, re.MULTILINE))
    assert targets > SHORTCUTS
    runs_tests = re.compile(
        r"""\bcargo\b.* (test|nextest) |campanile-sim" [a-z]+\b(?!/)|compat/\w+\.py|properties\.sh"""
    )
    commands = filter(runs_tests.search, dry_run(*sorted(targets - SHORTCUTS)))
    assert [command for command in commands if command not in stage_commands()] == []
