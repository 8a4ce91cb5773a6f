"""Runs the simulator as the tarball and the .deb install it, outside the checkout."""

import os
import subprocess

import pytest

from support.harness import ROOT

pytestmark = pytest.mark.long

SIMULATOR = os.environ["SIMULATOR"]


def test_it_runs_a_packaged_scenario_and_knows_its_commit(tmp_path):
    subprocess.run([ROOT / "scripts/install-simulator.sh", SIMULATOR, tmp_path / "staging"], check=True)
    prefix = (tmp_path / "staging").rename(tmp_path / "prefix")

    def sim(*arguments):
        command = [prefix / "bin/campanile-sim", *arguments, "share/campanile/scenarios/workflow-with-undo.toml"]
        return subprocess.run(command, cwd=prefix, env={}, capture_output=True, text=True, check=False)

    played = sim("play")
    assert played.returncode == 0, played.stdout + played.stderr

    (prefix / "lib/campanile/campanile-sim.commit").write_text("abc1234\n")
    replayed = sim("replay", "--seed", "1", "--build", "0000000")
    assert "abc1234" in replayed.stderr
