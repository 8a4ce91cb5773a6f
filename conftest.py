"""What all tests share: the number of workers, collection, the order of the tests, `requires` and fixtures."""

import functools
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import programs
from support.harness import BINARY, Node, run
from support.nodes import running_node


def pytest_configure() -> None:
    # Fixtures stop their nodes and servers after an interrupt, but not after SIGTERM's default action.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Commands from the guides call `python`, and other tests call the environment's tools.
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Tests mostly wait for nodes, so each core gets two workers. A single file needs none."""
    if len(config.args) == 1 and Path(config.args[0].split("::")[0]).is_file():
        return 0
    return min(2 * len(os.sched_getaffinity(0)), 8)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """`-m short` imports only the files that have the marker, because some of the others generate code."""
    if config.getoption("markexpr") != "short":
        return None
    files = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    return None if any(b"mark.short" in file.read_bytes() for file in files) else True


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Starts the slow tests first, so that the workers finish together."""
    slow = {item.parent for item in items if item.get_closest_marker("slow")}
    items.sort(key=lambda item: item.parent not in slow)


@functools.cache
def binary_problem() -> str | None:
    if not BINARY.is_file():
        return f"{BINARY} is missing: run `cargo build`, or set CAMPANILE_BINARY"
    result = run(BINARY, ["--version"])
    return f"{BINARY} does not run: {result.stderr}" if result.returncode != 0 else None


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if not item.get_closest_marker("lint") and (problem := binary_problem()):
        pytest.fail(problem, pytrace=False)
    for marker in item.iter_markers("requires"):
        for name in marker.args:
            programs.require(name)


@pytest.fixture(scope="session")
def binary() -> Path:
    """The `campanile` executable under test."""
    return BINARY


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    """A cluster of one node, which the tests of a module share."""
    with running_node() as started:
        yield started
