"""The summary of scripts/stages.py."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from support.harness import ROOT

pytestmark = pytest.mark.lint

MAKEFILE = f"""
busy:
\t@{sys.executable} -c 'import time; all(time.process_time() < 1.1 for _ in iter(int, 1))'
\t@echo '2 passed, 1 skipped in 5.00s'
failing:
\t@for n in $$(seq 25); do echo "   PASS [  $$n.000s] ( $$n/26) store case_$$n"; done
\t@for n in 1 2; do echo '   FAIL [  30.000s] store broken'; done
\t@echo '  Summary [  30.000s] 26 tests run: 25 passed, 1 failed'; false
"""


def test_the_summary_has_processor_times_counts_and_the_slowest_tests(tmp_path: Path) -> None:
    (tmp_path / "Makefile").write_text(MAKEFILE)
    command = [sys.executable, ROOT / "scripts/stages.py", "busy", "--beside", "failing"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout.splitlines()[-1]) == (1, "27 passed, 1 failed, 1 skipped")

    rows = re.findall(r"^ +\d+:\d\d +0:(\d\d)  (busy|failing|in all)", result.stdout, re.MULTILINE)
    seconds = {stage: int(processor) for processor, stage in rows}
    assert seconds["in all"] >= seconds["busy"] > seconds["failing"]

    slowest = re.findall(r"([\d.]+)s store (\w+)", result.stdout)
    assert (slowest[:2], len(slowest)) == ([("30.00", "broken"), ("25.00", "case_25")], 20)
