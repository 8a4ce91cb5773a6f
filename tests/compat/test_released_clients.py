"""The programs of the last release work against this build's node, with the released SDKs and with this build's."""

import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from clients import COMPAT, RELEASE, execute, install_npm_package, install_python_package, variables_for
from deployed import DjangoProject, Synced, python_shop, typescript_shop
from old_command_line import use_machine
from released_sdks import CURRENT, RELEASED, create_go_project, npm_package, python_package
from support.harness import BINARY, ROOT, Node, unique
from support.nodes import running_node
from support.programs import go_environment, npm_project
from unfinished import Namespace

each_client = pytest.mark.parametrize("client", [RELEASED, CURRENT])


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with running_node() as node:
        yield node


@pytest.fixture
def variables(node: Node) -> dict[str, str]:
    return variables_for(node, f"program-{unique()}")


@pytest.fixture
def namespace(node: Node, variables: dict[str, str]) -> Namespace:
    """Creates the namespace that `variables` names."""
    namespace = Namespace(node, variables["CAMPANILE_NAMESPACE"])
    node.call("PUT", namespace.path)
    return namespace


@each_client
def test_the_python_program(client: str, variables: dict[str, str], tmp_path: Path) -> None:
    package = install_python_package(python_package(client), tmp_path)
    imported = execute(sys.executable, RELEASE / "python/program.py", PYTHONPATH=str(package), **variables)
    assert Path(imported).is_relative_to(package)


def python_names(client: str) -> set[str]:
    return set(execute(sys.executable, COMPAT / "python_names.py", PYTHONPATH=str(python_package(client))).split())


def test_the_python_sdk_keeps_the_released_names() -> None:
    """The programs use only a few of them."""
    released = python_names(RELEASED)
    current = python_names(CURRENT)
    assert {"campanile.types.RunView[state]", "campanile.types.RunState", "campanile.Client.get_run"} <= released
    # Such a run now fails, so the changelog lists this field as removed.
    assert released - current == {"campanile.types.RunView[processes_killed]"}


@each_client
def test_the_typescript_program(client: str, variables: dict[str, str], tmp_path: Path) -> None:
    project = npm_project("sdk/typescript")
    tsc = project / "node_modules/.bin/tsc"
    install_npm_package(npm_package(client), tmp_path)
    (tmp_path / "node_modules/@opentelemetry").symlink_to(project / "node_modules/@opentelemetry")
    sources = [shutil.copy(source, tmp_path) for source in RELEASE.glob("typescript/*.mts")]
    options = ["--strict", "--skipLibCheck", "--target", "es2023", "--lib", "es2023", "--module", "nodenext"]
    execute(tsc, *options, "--types", "node", "--typeRoots", project / "node_modules/@types", *sources, cwd=tmp_path)
    assert execute("node", tmp_path / "program.mjs", **variables) == "finished"


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize(
    ("shop", "package"), [(python_shop, python_package), (typescript_shop, npm_package)], ids=["python", "typescript"]
)
def test_an_app_changes_its_sdk_and_goes_back(
    shop: Callable[..., str], package: Callable[[str], Path], node: Node, variables: dict[str, str]
) -> None:
    """Both SDKs take the tasks as theirs, and derive the same keys for a batch."""
    released = package(RELEASED)
    assert shop(released, "deploy", **variables) == shop(package(CURRENT), "deploy", **variables)
    Synced(node, variables["CAMPANILE_NAMESPACE"]).finish(shop, released)


def test_a_django_project_goes_back(namespace: Namespace) -> None:
    """The released SDK does the jobs of this build's. The recorded data tests the other direction."""
    project = DjangoProject(namespace.node, namespace.name)
    project.start(python_package(CURRENT))
    project.finish(python_package(RELEASED))


@pytest.mark.requires("go")
@each_client
def test_the_go_program(client: str, variables: dict[str, str], tmp_path: Path) -> None:
    create_go_project(client, tmp_path)
    assert execute("go", "run", ".", cwd=tmp_path, **go_environment(), **variables) == "finished"


@pytest.mark.requires("buf")
def test_the_proto_files_have_no_breaking_change() -> None:
    assert execute("buf", "breaking", ROOT / "proto", "--against", RELEASE / "grpc/proto") == ""


def test_the_agent_takes_the_released_file_and_flags(namespace: Namespace) -> None:
    use_machine(BINARY, namespace)
