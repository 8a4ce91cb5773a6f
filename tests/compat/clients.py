"""Runs the released programs, and finds the released packages."""

import subprocess
import tarfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.harness import DEADLINE_SECONDS, HOST, Node, environment, expect

COMPAT = Path(__file__).resolve().parent
RELEASE = COMPAT / "b0a176d"
"""The last release. Only its packages and programs are kept."""
PROGRAM_SECONDS = 300


def variables_for(node: Node, namespace: str) -> dict[str, str]:
    """What tells a program its node and its namespace."""
    return {
        "CAMPANILE_ENDPOINT": f"http://{HOST}:{node.port}",
        "CAMPANILE_TOKEN": node.token,
        "CAMPANILE_NAMESPACE": namespace,
    }


def execute(*command: str | Path, cwd: Path | None = None, **variables: str) -> str:
    """Runs a program that must succeed, and returns its output."""
    variables = {**environment(), "PYTHONDONTWRITEBYTECODE": "1", "PYTHONOPTIMIZE": "", **variables}
    result = subprocess.run(
        command, cwd=cwd, env=variables, capture_output=True, text=True, timeout=PROGRAM_SECONDS, check=False
    )
    expect(result.returncode == 0, result.stdout + result.stderr)
    return result.stdout.strip()


@contextmanager
def agent(binary: Path, *arguments: str | Path, **variables: str) -> Iterator[None]:
    """Runs `campanile worker run`, which must stop cleanly at the end."""
    with subprocess.Popen([binary, "worker", "run", *arguments], env=environment() | variables) as process:
        try:
            yield
            process.terminate()
            expect(process.wait(DEADLINE_SECONDS) == 0, f"the agent exited with status {process.returncode}")
        finally:
            process.kill()


def unpack(archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as files:
        # Debian 12's Python has no filters yet. The archives are the repository's own.
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(directory)


def released_package(pattern: str) -> Path:
    [path] = RELEASE.glob(pattern)
    return path


def install_python_package(package: Path, project: Path) -> Path:
    """Unpacks a wheel into a project, or leaves a directory where it is. Returns the entry for `PYTHONPATH`."""
    if package.is_dir():
        return package
    with zipfile.ZipFile(package) as files:
        files.extractall(project / "site-packages")
    return project / "site-packages"


def install_npm_package(package: Path, project: Path) -> None:
    """Makes a tarball or a directory the package `campanile` of a project."""
    if package.is_file():
        unpack(package, project)
        package = project / "package"
    (project / "node_modules").mkdir()
    (project / "node_modules/campanile").symlink_to(package)
