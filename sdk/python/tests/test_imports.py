"""The SDK's modules import each other in one direction, also inside functions and under `TYPE_CHECKING`."""

import ast
from collections.abc import Iterator
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[1] / "src/campanile"
MODULES = {f"campanile.{file.stem}".removesuffix(".__init__"): file for file in PACKAGE.glob("*.py")}


def imports(file: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), "campanile")
            for alias in node.names:
                submodule = f"{source}.{alias.name}"
                yield submodule if submodule in MODULES else source


@pytest.mark.lint
def test_imports_form_no_cycle() -> None:
    graph = {name: set(imports(file)) for name, file in MODULES.items()}
    assert "campanile._task" in graph["campanile._app"]
    # Raises a `CycleError` that lists the modules.
    TopologicalSorter(graph).prepare()
