"""The programs of the releases work against this build's node, with the released clients and with this build's."""

import os
import shutil
import sys
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from clients import COMPAT, agent, execute, install_npm_package, install_python_package, variables_for
from deployed import DjangoProject, Synced, python_shop, typescript_shop
from old_command_line import use_agent, use_machine
from released_sdks import CURRENT, create_go_project, npm_package, python_package
from support.harness import (
    BINARY,
    HOST,
    KEY_ARGUMENTS,
    ROOT,
    Node,
    create_keys,
    free_ports,
    highest_level,
    unique,
    wait_for,
)
from support.programs import go_environment, npm_project
from unfinished import Namespace, queue

RELEASES = ("330acc1", "2f2ea2f", "e1d1429")
"""Oldest first. The programs of a release use only what it added."""


def each_client(*releases: str, between: Sequence[str] = RELEASES) -> pytest.MarkDecorator:
    """Pairs the program of each release with its own client and this build's. The clients between are variants."""
    pairs = []
    for release in releases:
        pairs += [pytest.param(release, client) for client in (release, CURRENT)]
        later = [client for client in between if RELEASES.index(client) > RELEASES.index(release)]
        pairs += [pytest.param(release, client, marks=pytest.mark.long) for client in later]
    return pytest.mark.parametrize(("release", "client"), pairs)


def protos(client: str) -> Path:
    return ROOT / "proto" if client == CURRENT else COMPAT / client / "grpc/proto"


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


@each_client(*RELEASES)
def test_the_python_program(release: str, client: str, variables: dict[str, str], tmp_path: Path) -> None:
    package = install_python_package(python_package(client), tmp_path)
    imported = execute(sys.executable, COMPAT / release / "python/program.py", PYTHONPATH=str(package), **variables)
    assert Path(imported).is_relative_to(package)


@pytest.mark.parametrize("release", RELEASES)
def test_the_python_sdk_keeps_the_released_names(release: str) -> None:
    """The programs use only a few of them."""
    released, current = (
        set(execute(sys.executable, COMPAT / "python_names.py", PYTHONPATH=str(python_package(client))).split())
        for client in (release, CURRENT)
    )
    assert {"campanile.types.RunView[state]", "campanile.types.RunState", "campanile.Client.get_run"} <= released
    assert released - current == set()


@each_client("2f2ea2f")
def test_the_pytest_fixture(release: str, client: str, tmp_path: Path) -> None:
    # The source directory has no entry point that pytest could find, so the command names the plug-in.
    project = tomllib.loads((ROOT / "sdk/python/pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"]["campanile"] == "pytest_campanile"
    tests = shutil.copy(COMPAT / release / "python/user_tests.py", tmp_path)
    options = ["--disable-plugin-autoload", "-p", "pytest_campanile", f"--basetemp={tmp_path}/temporary"]
    variables = {"PYTHONPATH": str(python_package(client)), "CAMPANILE_BINARY": str(BINARY), "PYTEST_ADDOPTS": ""}
    execute(sys.executable, "-m", "pytest", *options, tests, cwd=tmp_path, **variables)


@each_client(*RELEASES)
def test_the_typescript_program(release: str, client: str, variables: dict[str, str], tmp_path: Path) -> None:
    project = npm_project("sdk/typescript")
    tsc = project / "node_modules/.bin/tsc"
    install_npm_package(npm_package(client), tmp_path)
    (tmp_path / "node_modules/@opentelemetry").symlink_to(project / "node_modules/@opentelemetry")
    sources = [shutil.copy(source, tmp_path) for source in (COMPAT / release).glob("typescript/*.mts")]
    options = ["--strict", "--skipLibCheck", "--target", "es2023", "--lib", "es2023", "--module", "nodenext"]
    execute(tsc, *options, "--types", "node", "--typeRoots", project / "node_modules/@types", *sources, cwd=tmp_path)
    assert execute("node", tmp_path / "program.mjs", **variables) == "finished"


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize("language", ["python", "typescript"])
def test_an_app_changes_its_sdk_and_goes_back(language: str, node: Node, variables: dict[str, str]) -> None:
    """Both SDKs take the tasks as theirs, and derive the same keys for a batch."""
    shop, package = (python_shop, python_package) if language == "python" else (typescript_shop, npm_package)
    released, current = package("2f2ea2f"), package(CURRENT)
    assert shop(released, "deploy", **variables) == shop(current, "deploy", **variables)
    Synced(node, variables["CAMPANILE_NAMESPACE"]).finish(shop, released)


def test_a_django_project_goes_back(namespace: Namespace) -> None:
    """The released SDK does the jobs of this build's. The recorded data tests the other direction."""
    project = DjangoProject(namespace.node, namespace.name)
    project.start(python_package(CURRENT))
    project.finish(python_package("e1d1429"))


@pytest.mark.requires("go")
@each_client("2f2ea2f", "e1d1429")
def test_the_go_program(release: str, client: str, variables: dict[str, str], tmp_path: Path) -> None:
    create_go_project(release, client, tmp_path)
    assert execute("go", "run", ".", cwd=tmp_path, **go_environment(), **variables) == "finished"


@pytest.mark.usefixtures("namespace")
# The files of e1d1429 are those of 2f2ea2f.
@each_client("330acc1", "2f2ea2f", between=["2f2ea2f"])
def test_the_grpc_program(release: str, client: str, variables: dict[str, str], tmp_path: Path) -> None:
    outputs = [f"--python_out={tmp_path}", f"--grpc_python_out={tmp_path}"]
    files = protos(client).glob("campanile/v1/*.proto")
    execute(sys.executable, "-m", "grpc_tools.protoc", "-I", protos(client), *outputs, *files)
    program = COMPAT / release / "grpc/program.py"
    assert execute(sys.executable, program, PYTHONPATH=str(tmp_path), **variables) == "finished"


@pytest.mark.requires("buf")
@pytest.mark.parametrize("release", RELEASES)
def test_the_proto_files_have_no_breaking_change(release: str) -> None:
    assert execute("buf", "breaking", protos(CURRENT), "--against", protos(release)) == ""


def test_the_agent_takes_the_released_files_and_flags(namespace: Namespace) -> None:
    use_agent(BINARY, namespace)
    use_machine(BINARY, namespace)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run a program as another user")
def test_the_agent_changes_the_user(namespace: Namespace, variables: dict[str, str]) -> None:
    namespace.put("user", queue("programs"))
    with agent(BINARY, "--queue", "programs", "--programs", COMPAT / "2f2ea2f/agent/programs.toml", **variables):
        namespace.expect_end(namespace.submit("user", None), "nobody")
