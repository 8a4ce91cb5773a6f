"""Runs `campanile chaos`."""

import re
import shlex
import shutil
import subprocess

from support.harness import BINARY, DEADLINE_SECONDS, ROOT, environment

PYTHON_PATH = f"--env=PYTHONPATH={ROOT / 'sdk/python/src'}"


def command(*arguments):
    is_set = any(argument.startswith("--start-timeout") for argument in arguments)
    return [BINARY, "chaos", *([] if is_set else [f"--start-timeout={DEADLINE_SECONDS:.0f}s"]), *arguments]


def chaos(directory, *arguments, status=0, variables=None):
    """Returns all that the command prints."""
    result = subprocess.run(
        command(*arguments),
        cwd=directory,
        env=environment() | (variables or {}),
        input="",
        capture_output=True,
        text=True,
        timeout=15 * DEADLINE_SECONDS,
        check=False,
    )
    assert result.returncode == status, result.stderr + result.stdout
    return result.stdout + result.stderr


def shop_arguments(shop):
    """Returns the arguments in the README of a shop's copy, and puts the files that they name beside it."""
    for name in ("checkout.yaml", "orders.ndjson"):
        shutil.copy(ROOT / "examples/shop" / name, shop.parent)
    [line] = re.findall(r"^campanile chaos (.*)", (shop / "README.md").read_text().replace("\\\n", ""), re.MULTILINE)
    return ["--yes", *shlex.split(line)]
