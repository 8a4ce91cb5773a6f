"""The wheel that has the binary, and its pytest fixture, in an environment that is never activated."""

import json
import os
import re
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
from importlib.metadata import version
from pathlib import Path
from zipfile import ZipFile

import pytest

from sdk_support import guide_example
from support.deploy import check_notices, output
from support.harness import BINARY, DEADLINE_SECONDS, HOST, ROOT, environment, free_ports, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.requires("strip", "readelf")]

WHEELS = ROOT / "scripts/wheels.py"

ISOLATION = """
import sys
assert "campanile" not in sys.modules, "the plug-in has imported the package"

import pytest
from campanile import CampanileError, Client
from campanile.testing import LocalNode
from shop import app

@pytest.mark.parametrize("round", [1, 2])
def test_the_node_is_empty_and_new_clients_find_it(campanile_node, round):
    assert campanile_node.client.list_tasks()["items"] == []
    Client().put_task("left-behind", queue="q")
    assert len(campanile_node.client.list_tasks()["items"]) == 1

def test_an_app_is_connected_only_until_the_node_closes():
    client = app.client
    with LocalNode() as node:
        with pytest.raises(ValueError, match="call connect"):
            node.run(app.worker())
        node.connect(app)
    assert app.client is client

def test_a_node_that_does_not_start_says_why():
    with pytest.raises(CampanileError, match="--no-such-flag"):
        LocalNode("--no-such-flag")
"""

HANGING = """
import pathlib, threading

def test_hangs(campanile_node):
    pathlib.Path("endpoint").write_text(campanile_node.endpoint)
    threading.Event().wait()
"""


def install(directory, *requirements):
    output(sys.executable, "-m", "venv", "--without-pip", directory)
    pip = [sys.executable, "-m", "pip", "--python", directory / "bin/python", "--disable-pip-version-check"]
    output(*pip, "install", "--no-compile", *requirements, f"pytest=={version('pytest')}")
    return directory


@pytest.fixture(scope="module")
def wheels():
    with tempfile.TemporaryDirectory() as directory:
        yield [Path(path) for path in output(sys.executable, WHEELS, BINARY, directory, "--level=0").splitlines()]


@pytest.fixture(scope="module")
def venv(wheels):
    return install(wheels[1].with_name("venv"), wheels[1])


def start_pytest(venv, directory, **variables):
    (directory / "empty").mkdir(exist_ok=True)
    return subprocess.Popen(
        [venv / "bin/pytest", "--basetemp=temporary"],
        cwd=directory,
        env={"PATH": str(directory / "empty"), **variables},
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def run_pytest(venv, directory, **variables):
    with start_pytest(venv, directory, **variables) as process:
        try:
            return process.communicate(timeout=DEADLINE_SECONDS)[0]
        finally:
            process.kill()


@pytest.mark.long
def test_the_wheels_have_the_licences_of_what_they_contain(wheels):
    def licences(wheel):
        with ZipFile(wheel) as archive:
            return {Path(name).name: archive.read(name).decode() for name in archive.namelist() if "/licenses/" in name}

    pure, with_binary = map(licences, wheels)
    check_notices(with_binary.pop("THIRD-PARTY-NOTICES"))
    assert pure == with_binary == {"LICENSE": (ROOT / "LICENSE").read_text()}


@pytest.mark.long
def test_campanile_dev(venv, tmp_path):
    (port,) = free_ports(1, offsets=(0, 100))
    binary = venv / "bin/campanile"
    command = [binary, "dev", "--nodes=1", f"--base-port={port}", "--data=data"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment(), stdout=subprocess.PIPE, text=True) as process:
        try:
            assert f"{HOST}:{port}" in process.stdout.readline()
            assert json.loads(output(binary, "-e", f"{HOST}:{port}", "--json", "task", "list"))["items"] == []
        finally:
            process.terminate()


@pytest.mark.long
def test_the_fixture_ignores_the_projects_cluster_and_leaves_nothing_behind(venv, tmp_path):
    elsewhere = f"http://{HOST}:{free_ports(1)[0]}"
    (tmp_path / "shop.py").write_text(guide_example("class Receipt").replace("App(", f"App({elsewhere!r}, "))
    (tmp_path / "test_a_isolation.py").write_text(ISOLATION)
    (tmp_path / "test_guide.py").write_text(guide_example("campanile_node"))
    variables = {"CAMPANILE_ENDPOINT": elsewhere, "CAMPANILE_NAMESPACE": "other", "CAMPANILE_CONFIG": "missing.toml"}
    printed = run_pytest(venv, tmp_path, **variables)
    assert re.search(r"= 5 passed in ", printed), printed
    assert list((tmp_path / "temporary").iterdir()) == []


@pytest.mark.long
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_the_node_stops_when_pytest_is_killed(venv, tmp_path, kill):
    (tmp_path / "test_hanging.py").write_text(HANGING)
    file = tmp_path / "endpoint"
    file.touch()

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex((HOST, int(file.read_text().split(":")[-1]))) == 0

    with start_pytest(venv, tmp_path) as process:
        try:
            wait_for("the node", file.read_text)
            assert is_listening()
        finally:
            kill(process.pid, signal.SIGKILL)
    wait_for("the node's end", lambda: not is_listening())


@pytest.mark.long
def test_the_pure_wheel_needs_a_binary_from_elsewhere(wheels, tmp_path):
    venv = install(tmp_path / "venv", wheels[0])
    (tmp_path / "test_node.py").write_text("def test(campanile_node): assert campanile_node.client.get_cluster()")
    assert "no campanile binary was found: install" in run_pytest(venv, tmp_path)
    assert "CAMPANILE_BINARY is /missing, which" in run_pytest(venv, tmp_path, CAMPANILE_BINARY="/missing")
    (tmp_path / "campanile").symlink_to(BINARY)
    assert "1 passed" in run_pytest(venv, tmp_path, PATH=str(tmp_path))


@pytest.mark.parametrize(
    ("machine", "library", "versions", "tag"),
    [
        ("X86-64", "libc.so.6", "GLIBC_2.2.5 GLIBC_2.34 GLIBC_2.9", "manylinux_2_34_x86_64"),
        ("X86-64", "libstdc++.so.6", "GLIBC_2.34 GLIBCXX_3.4.9 GLIBCXX_3.4.30", "manylinux_2_35_x86_64"),
        ("X86-64", "ld-linux-x86-64.so.2", "GLIBC_2.34 GLIBC_ABI_DT_RELR", "manylinux_2_36_x86_64"),
        ("X86-64", "libstdc++.so.6", "GLIBCXX_3.4.99", "linux_x86_64"),
        ("X86-64", "librocksdb.so.11", "GLIBC_2.34", "linux_x86_64"),
        ("AArch64", "libgcc_s.so.1", "GLIBC_2.17 GCC_4.2.0", "manylinux_2_28_aarch64"),
    ],
)
def test_the_platform_tag(machine, library, versions, tag):
    elf = f"  Machine:    {machine.replace('X86', 'Advanced Micro Devices X86')}\n"
    elf += f" 0x01 (NEEDED)    Shared library: [{library}]\n"
    elf += "".join(f"  0x0010:   Name: {name}  Flags: none  Version: 2\n" for name in versions.split())
    assert runpy.run_path(str(WHEELS))["platform_tag"](elf) == tag
