"""`campanile dev` cleans up when it is stopped."""

import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

import pytest

from support.harness import BINARY, DEADLINE_SECONDS, environment, free_ports


class Dev(unittest.TestCase):
    def check_stop(self, stop):
        temporary = Path(self.enterContext(tempfile.TemporaryDirectory()))
        command = [BINARY, "dev", "--nodes", "1", "--base-port", str(free_ports(1, offsets=(0, 100))[0])]
        variables = {**environment(), "TMPDIR": str(temporary)}
        dev = self.enterContext(subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True))
        self.addCleanup(dev.kill)
        self.assertIn("endpoints", dev.stdout.readline())
        self.assertTrue(list(temporary.iterdir()))
        dev.send_signal(stop)
        self.assertEqual(dev.wait(DEADLINE_SECONDS), 0)
        self.assertEqual(list(temporary.iterdir()), [])

    @pytest.mark.short
    def test_ctrl_c_removes_the_temporary_directory(self):
        self.check_stop(signal.SIGINT)

    def test_sigterm_removes_the_temporary_directory(self):
        self.check_stop(signal.SIGTERM)
