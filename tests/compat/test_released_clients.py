"""The programs of the releases work against this build's node, with the released clients and with this build's."""

import os
import shutil
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from clients import COMPAT, agent, execute, install_npm_package, npm_tarball, unpack, variables_for, wheel
from deployed import Synced, python_shop, typescript_shop
from harness import BINARY, HOST, KEY_ARGUMENTS, ROOT, Node, create_keys, free_ports, highest_level, unique, wait_for
from javascript import typescript_sdk
from old_command_line import use_agent
from programs import go_environment, npm_project
from unfinished import Namespace, queue

RELEASES = ("330acc1", "2f2ea2f")
"""Oldest first. The programs of a release use only what it added."""
CLIENTS = (*RELEASES, "current")
each_program = pytest.mark.parametrize(
    ("release", "client"), [(release, client) for index, release in enumerate(RELEASES) for client in CLIENTS[index:]]
)
since_2f2ea2f = pytest.mark.parametrize("client", CLIENTS[CLIENTS.index("2f2ea2f") :])


def python_package(client: str) -> Path:
    return ROOT / "sdk/python/src" if client == "current" else wheel(COMPAT / client)


def npm_package(client: str) -> Path:
    return typescript_sdk() if client == "current" else npm_tarball(COMPAT / client)


def protos(client: str) -> Path:
    return ROOT / "proto" if client == "current" else COMPAT / client / "grpc/proto"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    directory, ports = tmp_path_factory.mktemp("node"), free_ports(2)
    arguments = ["--node", "1", "--data", "data", "--cluster", f"1={HOST}:{ports[1]}", "--exec-allow", "/bin/echo"]
    node = Node(directory, [*arguments, *KEY_ARGUMENTS], ports, create_keys(BINARY, directory), directory / "node.log")
    node.start(BINARY)
    try:
        node.wait_until_ready()
        wait_for("the newest level", lambda: node.get("/v1/cluster")["level"] == highest_level(BINARY))
        yield node
    finally:
        node.kill()


@pytest.fixture
def variables(node: Node) -> dict[str, str]:
    return variables_for(node, f"program-{unique()}")


@pytest.fixture
def namespace(node: Node, variables: dict[str, str]) -> Namespace:
    """Creates the namespace that `variables` names."""
    namespace = Namespace(node, variables["CAMPANILE_NAMESPACE"])
    node.call("PUT", namespace.path)
    return namespace


@each_program
def test_the_python_program(release: str, client: str, variables: dict[str, str]) -> None:
    package = python_package(client)
    imported = execute(sys.executable, COMPAT / release / "python/program.py", PYTHONPATH=str(package), **variables)
    assert Path(imported).is_relative_to(package)


@pytest.mark.parametrize("release", RELEASES)
def test_the_python_sdk_keeps_the_released_names(release: str) -> None:
    """The programs use only a few of them."""
    released, current = (
        set(execute(sys.executable, COMPAT / "python_names.py", PYTHONPATH=str(python_package(client))).split())
        for client in (release, "current")
    )
    assert {"campanile.types.RunView[state]", "campanile.types.RunState", "campanile.Client.get_run"} <= released
    assert released - current == set()


@since_2f2ea2f
def test_the_pytest_fixture(client: str, tmp_path: Path) -> None:
    # The source directory has no entry point that pytest could find, so the command names the plug-in.
    project = tomllib.loads((ROOT / "sdk/python/pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"]["campanile"] == "pytest_campanile"
    tests = shutil.copy(COMPAT / "2f2ea2f/python/user_tests.py", tmp_path)
    options = ["--disable-plugin-autoload", "-p", "pytest_campanile", f"--basetemp={tmp_path}/temporary"]
    variables = {"PYTHONPATH": str(python_package(client)), "CAMPANILE_BINARY": str(BINARY), "PYTEST_ADDOPTS": ""}
    execute(sys.executable, "-m", "pytest", *options, tests, cwd=tmp_path, **variables)


@each_program
def test_the_typescript_program(release: str, client: str, variables: dict[str, str], tmp_path: Path) -> None:
    project = npm_project("sdk/typescript")
    tsc = project / "node_modules/.bin/tsc"
    install_npm_package(npm_package(client), tmp_path)
    sources = [shutil.copy(source, tmp_path) for source in (COMPAT / release).glob("typescript/*.mts")]
    options = ["--strict", "--skipLibCheck", "--target", "es2023", "--lib", "es2023", "--module", "nodenext"]
    execute(tsc, *options, "--types", "node", "--typeRoots", project / "node_modules/@types", *sources, cwd=tmp_path)
    assert execute("node", tmp_path / "program.mjs", **variables) == "finished"


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize("language", ["python", "typescript"])
def test_an_app_changes_its_sdk_and_goes_back(language: str, node: Node, variables: dict[str, str]) -> None:
    """Both SDKs take the tasks as theirs, and derive the same keys for a batch."""
    shop, package = (python_shop, python_package) if language == "python" else (typescript_shop, npm_package)
    released, current = package("2f2ea2f"), package("current")
    assert shop(released, "deploy", **variables) == shop(current, "deploy", **variables)
    Synced(node, variables["CAMPANILE_NAMESPACE"]).finish(shop, released)


@pytest.mark.requires("go")
@since_2f2ea2f
def test_the_go_program(client: str, variables: dict[str, str], tmp_path: Path) -> None:
    shutil.copytree(COMPAT / "2f2ea2f/go", tmp_path, dirs_exist_ok=True)
    if client == "current":
        (tmp_path / "campanile").symlink_to(ROOT / "sdk/go")
    else:
        [source] = (COMPAT / client).glob("go/*.tar.gz")
        unpack(source, tmp_path)
    assert execute("go", "run", ".", cwd=tmp_path, **go_environment(), **variables) == "finished"


@pytest.mark.usefixtures("namespace")
@each_program
def test_the_grpc_program(release: str, client: str, variables: dict[str, str], tmp_path: Path) -> None:
    outputs = [f"--python_out={tmp_path}", f"--grpc_python_out={tmp_path}"]
    files = protos(client).glob("campanile/v1/*.proto")
    execute(sys.executable, "-m", "grpc_tools.protoc", "-I", protos(client), *outputs, *files)
    program = COMPAT / release / "grpc/program.py"
    assert execute(sys.executable, program, PYTHONPATH=str(tmp_path), **variables) == "finished"


@pytest.mark.requires("buf")
@pytest.mark.parametrize("release", RELEASES)
def test_the_proto_files_have_no_breaking_change(release: str) -> None:
    assert execute("buf", "breaking", protos("current"), "--against", protos(release)) == ""


def test_the_agent_takes_the_released_file_and_flags(namespace: Namespace) -> None:
    use_agent(BINARY, namespace)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run a program as another user")
def test_the_agent_changes_the_user(namespace: Namespace, variables: dict[str, str]) -> None:
    namespace.put("user", queue("programs"))
    with agent(BINARY, "--queue", "programs", "--programs", COMPAT / "2f2ea2f/agent/programs.toml", **variables):
        namespace.expect_end(namespace.submit("user", None), "nobody")
