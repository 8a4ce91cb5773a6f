"""The programs of release 330acc1 work against this build's node, with the released clients and with this build's."""

import ast
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import BINARY, HOST, KEY_ARGUMENTS, ROOT, Node, create_keys, environment, free_ports, unique
from javascript import typescript_sdk
from programs import npm_project

RELEASE = Path(__file__).parent / "330acc1"
WHEEL = RELEASE / "python/campanile-0.1.0-py3-none-any.whl"
TARBALL = RELEASE / "typescript/campanile-0.1.0.tgz"
PYTHON_SDKS = {"released": WHEEL, "current": ROOT / "sdk/python/src"}
PROTOS = {"released": RELEASE / "grpc/proto", "current": ROOT / "proto"}
PROGRAM_SECONDS = 300


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    directory, ports = tmp_path_factory.mktemp("node"), free_ports(2)
    arguments = ["--node", "1", "--data", "data", "--cluster", f"1={HOST}:{ports[1]}", "--exec-allow", "/bin/echo"]
    node = Node(directory, [*arguments, *KEY_ARGUMENTS], ports, create_keys(BINARY, directory), directory / "node.log")
    node.start(BINARY)
    try:
        node.wait_until_ready()
        yield node
    finally:
        node.kill()


@pytest.fixture
def variables(node: Node) -> dict[str, str]:
    """What tells a program its node and its namespace."""
    return {
        "CAMPANILE_ENDPOINT": f"http://{HOST}:{node.port}",
        "CAMPANILE_TOKEN": node.token,
        "CAMPANILE_NAMESPACE": f"program-{unique()}",
    }


def execute(*command: str | Path, cwd: Path | None = None, **variables: str) -> str:
    """Runs a program that must succeed, and returns its output."""
    variables = {**environment(), "PYTHONDONTWRITEBYTECODE": "1", "PYTHONOPTIMIZE": "", **variables}
    result = subprocess.run(
        command, cwd=cwd, env=variables, capture_output=True, text=True, timeout=PROGRAM_SECONDS, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


@pytest.mark.parametrize("sdk", PYTHON_SDKS)
def test_the_python_program(sdk: str, variables: dict[str, str]) -> None:
    imported = execute(sys.executable, RELEASE / "python/program.py", PYTHONPATH=str(PYTHON_SDKS[sdk]), **variables)
    assert Path(imported).is_relative_to(PYTHON_SDKS[sdk])


def test_the_python_sdk_keeps_the_released_types() -> None:
    """The program names only a few of them."""
    with zipfile.ZipFile(WHEEL) as wheel:
        body = ast.parse(wheel.read("campanile/types.py")).body
    names = [one.name for one in body if isinstance(one, ast.ClassDef)]
    names += [ast.unparse(one.target) for one in body if isinstance(one, ast.AnnAssign)]
    names += [ast.unparse(one.targets[0]) for one in body if isinstance(one, ast.Assign)]
    assert {"RunView", "RunState"} <= set(names)
    source = f"from campanile.types import {', '.join(name for name in names if not name.startswith('_'))}"
    execute(sys.executable, "-c", source, PYTHONPATH=str(PYTHON_SDKS["current"]))


@pytest.mark.parametrize("sdk", ["released", "current"])
def test_the_typescript_program(sdk: str, variables: dict[str, str], tmp_path: Path) -> None:
    project = npm_project("sdk/typescript")
    tsc = project / "node_modules/.bin/tsc"
    package = tmp_path / "node_modules/campanile"
    package.parent.mkdir()
    if sdk == "released":
        with tarfile.open(TARBALL) as archive:
            archive.extractall(tmp_path, filter="data")
        (tmp_path / "package").rename(package)
    else:
        package.symlink_to(typescript_sdk())

    sources = [shutil.copy(source, tmp_path) for source in RELEASE.glob("typescript/*.mts")]
    options = ["--strict", "--skipLibCheck", "--target", "es2023", "--lib", "es2023", "--module", "nodenext"]
    execute(tsc, *options, "--types", "node", "--typeRoots", project / "node_modules/@types", *sources, cwd=tmp_path)
    assert execute("node", tmp_path / "program.mjs", **variables) == "finished"


@pytest.mark.parametrize("proto", PROTOS)
def test_the_grpc_program(proto: str, node: Node, variables: dict[str, str], tmp_path: Path) -> None:
    outputs = [f"--python_out={tmp_path}", f"--grpc_python_out={tmp_path}"]
    files = PROTOS[proto].glob("campanile/v1/*.proto")
    execute(sys.executable, "-m", "grpc_tools.protoc", "-I", PROTOS[proto], *outputs, *files)
    node.call("PUT", f"/v1/namespaces/{variables['CAMPANILE_NAMESPACE']}")
    assert execute(sys.executable, RELEASE / "grpc/program.py", PYTHONPATH=str(tmp_path), **variables) == "finished"


@pytest.mark.requires("buf")
def test_the_proto_files_have_no_breaking_change() -> None:
    assert execute("buf", "breaking", PROTOS["current"], "--against", PROTOS["released"]) == ""
