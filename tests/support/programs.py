"""Provides the programs that tests need: from PATH, or else installed once in the cache.

Nothing here needs root, starts a service or writes outside the cache and `node_modules`.
"""

import fcntl
import functools
import getpass
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

import pytest

from support.harness import ROOT, environment

CACHE = Path(os.environ.get("CAMPANILE_CACHE") or Path.home() / ".cache/campanile").resolve()
GO = "go-nocgo=1.27"
KAFKA = "4.4.0"


class InstallError(Exception):
    """A program could not be installed."""


def missing(reason: str) -> NoReturn:
    """Skips the test, because a developer's machine may lack a program. CI must not pass without it, and fails."""
    __tracebackhide__ = True
    if os.environ.get("CI") == "true":
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def call(*command: str | Path, cwd: Path | None = None) -> str:
    """Runs a step of an installation, and returns its output."""
    if not shutil.which(command[0]):
        raise InstallError(f"{command[0]} is not in PATH")
    result = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise InstallError(f"{command[0]} failed: {result.stderr.strip()[-1000:]}")
    return result.stdout.strip()


def install(name: str, fill: Callable[[Path], object]) -> Path:
    """Returns a directory of the cache. Calls `fill` to create it, unless that has succeeded before."""
    directory = CACHE / "programs" / name
    directory.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{directory}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # The marker is written last: an interrupted installation starts again.
        if not (directory / "installed").exists():
            shutil.rmtree(directory, ignore_errors=True)
            fill(directory)
            (directory / "installed").touch()
            # A warning is the only output of a passing test that pytest shows.
            warnings.warn(f"installed {directory}", stacklevel=1)
    return directory


def conda_forge(package: str) -> Path:
    create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge"]
    return install(package.replace("=", "-"), lambda directory: call(*create, "--prefix", directory, package))


def unpack_debian(directory: Path, *packages: str, architecture: str | None = None) -> None:
    """Unpacks packages and those of their dependencies that the system lacks. It runs none of their scripts."""
    with tempfile.TemporaryDirectory() as scratch:
        for name in ("lists", "archives"):
            Path(scratch, name, "partial").mkdir(parents=True)
        settings = [f"Dir::State::Lists={scratch}/lists", f"Dir::Cache={scratch}", "Debug::NoLocking=true"]
        settings += [f"APT::Sandbox::User={getpass.getuser()}"]
        if architecture:
            # No installed package counts for another architecture.
            settings += [f"APT::Architecture={architecture}", f"APT::Architectures={architecture}"]
            settings += [f"Dir::State::status={os.devnull}"]
        apt = ["apt-get", "-qq", *(f"--option={setting}" for setting in settings)]
        call(*apt, "update")
        call(*apt, "install", "--download-only", "--reinstall", "--no-install-recommends", *packages)
        for archive in Path(scratch).glob("archives/*.deb"):
            call("dpkg-deb", "--extract", archive, directory)


def debian(package: str) -> Path:
    return install(package, lambda directory: unpack_debian(directory, package)) / "usr"


def write_launcher(path: Path, *command: str | Path) -> None:
    """Writes a script that runs `command` with the script's arguments."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o755)


def unpack_alertmanager(directory: Path) -> None:
    """Debian's build has no flag for the path of its templates, so this copy gets a relative path of equal length."""
    unpack_debian(directory, "prometheus-alertmanager")
    program = directory / "usr/bin/prometheus-alertmanager"
    templates = b"share/prometheus/alertmanager"
    program.write_bytes(program.read_bytes().replace(b"/usr/" + templates, b".////" + templates))
    write_launcher(directory / "bin" / program.name, "env", f"--chdir={directory}/usr", program)


def unpack_chromium(directory: Path) -> None:
    unpack_debian(directory, "chromium", "fonts-dejavu-core")
    fonts = directory / "fonts.conf"
    fonts.write_text(
        f"<fontconfig><dir>{directory}/usr/share/fonts</dir><cachedir>{directory}/font-cache</cachedir></fontconfig>"
    )
    libraries = [*directory.glob("**/lib/*-linux-gnu"), *directory.glob("usr/lib/*-linux-gnu/pulseaudio")]
    variables = [f"LD_LIBRARY_PATH={':'.join(map(str, libraries))}", f"FONTCONFIG_FILE={fonts}"]
    write_launcher(directory / "bin/chromium", "env", *variables, directory / "usr/lib/chromium/chromium")


def unpack_haproxy(directory: Path) -> None:
    unpack_debian(directory, "haproxy")
    libraries = ":".join(map(str, [directory / "usr/lib", *directory.glob("**/lib/*-linux-gnu")]))
    write_launcher(directory / "bin/haproxy", "env", f"LD_LIBRARY_PATH={libraries}", directory / "usr/sbin/haproxy")


def fetch_kafka(directory: Path) -> None:
    """Provides `kafka-java`: Java with the classes of Apache Kafka's broker, and with settings for a quick start."""
    java = require("java")
    maven = require("mvn")
    name = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>".format
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "pom.xml").write_text(
            f"<project><modelVersion>4.0.0</modelVersion>{name('tests', 'broker', 1)}<dependencies>"
            f"<dependency>{name('org.apache.kafka', 'kafka_2.13', KAFKA)}</dependency></dependencies></project>"
        )
        settings = [f"-Dmaven.repo.local={scratch}/repository", f"-DoutputDirectory={directory}/libs"]
        call(maven, "--batch-mode", "--quiet", *settings, "dependency:copy-dependencies", cwd=Path(scratch))
    options = ["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
    write_launcher(directory / "bin/kafka-java", java, *options, "-cp", f"{directory}/libs/*")


def wasi_clang() -> Path:
    """Provides `wasi-clang`: the system's clang, with the linker and the libraries for WASI."""
    version = call("clang", "-dumpversion").split(".")[0]
    resources = Path(call("clang", "-print-resource-dir"))

    def fill(directory: Path) -> None:
        command: list[str | Path] = [require("clang")]
        try:
            call(*command, "--target=wasm32-wasi", "-o", os.devnull, ROOT / "examples/plugins/word-count/word-count.c")
        except InstallError:
            unpack_debian(directory, f"lld-{version}", "wasi-libc", f"libclang-rt-{version}-dev-wasm32")
            own_resources = directory / resources.relative_to("/")
            (own_resources / "include").symlink_to(resources / "include")
            command += ["--sysroot", directory / "usr", "-resource-dir", own_resources, "-B", directory / "usr/bin"]
        write_launcher(directory / "bin/wasi-clang", *command)

    return install(f"wasi-clang-{version}", fill)


SOURCES: dict[str, Callable[[], Path]] = {
    "actionlint": lambda: conda_forge("actionlint=1.7"),
    "beanstalkd": lambda: debian("beanstalkd"),
    "buf": lambda: conda_forge("buf=1.66"),
    "cargo-deny": lambda: conda_forge("cargo-deny=0.19"),
    "cargo-nextest": lambda: conda_forge("cargo-nextest=0.9.132"),
    "chromium": lambda: install("chromium", unpack_chromium),
    "etcd": lambda: conda_forge("etcd"),
    "go": lambda: conda_forge(GO),
    "gofmt": lambda: conda_forge(GO),
    "grpcurl": lambda: conda_forge("grpcurl=1.9"),
    "haproxy": lambda: install("haproxy", unpack_haproxy),
    "helm": lambda: conda_forge("kubernetes-helm"),
    "java": lambda: conda_forge("openjdk=25"),
    "jq": lambda: conda_forge("jq"),
    "kafka-java": lambda: install(f"kafka-{KAFKA}", fetch_kafka),
    "kube-apiserver": lambda: conda_forge("kubernetes-server=1.34"),
    "kube-controller-manager": lambda: conda_forge("kubernetes-server=1.34"),
    "mdbook": lambda: conda_forge("mdbook=0.5"),
    "minio": lambda: conda_forge("minio-server"),
    "mosquitto": lambda: conda_forge("mosquitto=2.0"),
    "mosquitto_passwd": lambda: conda_forge("mosquitto=2.0"),
    "mvn": lambda: conda_forge("maven"),
    "nats-server": lambda: debian("nats-server"),
    "nginx": lambda: debian("nginx"),
    "postcat": lambda: debian("postfix"),
    "postgres": lambda: conda_forge("postgresql=17"),
    "prometheus": lambda: debian("prometheus"),
    "prometheus-alertmanager": lambda: install("prometheus-alertmanager", unpack_alertmanager),
    "promtool": lambda: debian("prometheus"),
    "rabbitmq-server": lambda: conda_forge("rabbitmq-server=4.2"),
    "shellcheck": lambda: conda_forge("shellcheck"),
    "tinyproxy": lambda: debian("tinyproxy-bin"),
    "wasi-clang": wasi_clang,
    "wat2wasm": lambda: debian("wabt"),
}
"""Installs each program, and returns the directory that has its `bin` or `sbin`."""


@functools.cache
def find(name: str) -> Path | InstallError:
    """Remembers failures too, so that not every test tries again."""
    if path := shutil.which(name):
        return Path(path)
    if name not in SOURCES:
        return InstallError(f"{name} is not in PATH")
    try:
        prefix = SOURCES[name]()
    except InstallError as error:
        return InstallError(f"{name} is not in PATH, and could not be installed: {error}")
    path = shutil.which(name, path=f"{prefix}/bin:{prefix}/sbin")
    return Path(path) if path else InstallError(f"{name} is neither in PATH nor in {prefix}")


def require(name: str) -> Path:
    """Returns the path of a program, and appends its directory to PATH. Without it, the test is skipped or fails."""
    __tracebackhide__ = True
    found = find(name)
    if isinstance(found, InstallError):
        missing(str(found))
    if not shutil.which(name):
        os.environ["PATH"] += f"{os.pathsep}{found.parent}"
    return found


def npm_project(path: str) -> Path:
    """Returns a directory of the repository, once the packages of its lock file are installed."""
    __tracebackhide__ = True
    try:
        call(ROOT / "scripts/npm.sh", path, cwd=ROOT)
    except InstallError as error:
        missing(str(error))
    return ROOT / path


def go_environment() -> dict[str, str]:
    """Returns the variables with which `go` is in PATH, downloads nothing and writes only to the cache."""
    __tracebackhide__ = True
    require("go")
    settings = {"GOPROXY": "off", "GOTOOLCHAIN": "local", "GOWORK": "off", "GOFLAGS": "-buildvcs=false"}
    directories = {"GOCACHE": "go-build", "GOPATH": "go", "XDG_CONFIG_HOME": "go/config"}
    return environment() | settings | {"CGO_ENABLED": "0"} | {name: str(CACHE / to) for name, to in directories.items()}


if __name__ == "__main__":
    # Prints the directory of a program for the Rust tests or `make docs`, which report it themselves if it is missing.
    program = find(sys.argv[1])
    if isinstance(program, Path):
        print(program.parent)
    else:
        print(program, file=sys.stderr)
