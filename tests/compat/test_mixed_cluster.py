"""Runs `mixed.py` and `levels.py` with the last release, if its binary is in the cache."""

import subprocess
import sys

import pytest

from clients import COMPAT
from harness import BINARY, highest_level
from programs import CACHE

LAST_RELEASE = "2f2ea2f"
OLD_BINARY = CACHE / f"campanile-{LAST_RELEASE}"

pytestmark = [
    pytest.mark.long,
    # CI skips too, because building a release takes too long for a test.
    pytest.mark.skipif(
        not OLD_BINARY.is_file(), reason=f"{OLD_BINARY} is missing: run `scripts/build-release.sh {LAST_RELEASE}`"
    ),
]


def test_a_cluster_is_upgraded_and_goes_back() -> None:
    subprocess.run([sys.executable, COMPAT / "mixed.py", OLD_BINARY, BINARY], check=True)


def test_the_release_refuses_the_newest_level() -> None:
    if highest_level(BINARY) == highest_level(OLD_BINARY):
        pytest.skip("this build has no newer feature level")
    subprocess.run([sys.executable, COMPAT / "levels.py", OLD_BINARY, BINARY], check=True)
