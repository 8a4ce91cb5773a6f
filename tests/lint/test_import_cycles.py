"""The TypeScript SDK's modules must not import each other in a cycle. Imports of types count too."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from support.harness import ROOT

pytestmark = pytest.mark.lint

RELATIVE_IMPORT = re.compile(r"""\b(?:from |import |import\()['"](\.[^'"]*)\.js['"]""")


def imports(module: Path) -> list[Path]:
    return [(module.parent / f"{path}.ts").resolve() for path in RELATIVE_IMPORT.findall(module.read_text())]


def test_the_typescript_sdk_has_no_import_cycle() -> None:
    graph = {module: imports(module) for module in (ROOT / "sdk/typescript/src").resolve().rglob("*.ts")}
    assert any(graph.values()), "found no imports"
    # Its CycleError lists the modules of one cycle.
    TopologicalSorter(graph).prepare()
