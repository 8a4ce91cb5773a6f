"""The commands in docs/reference/grpc.md and the example worker work as written."""

import re
import subprocess
import sys

import pytest

from support.grpc_client import GUIDE, STUBS, GrpcCase, TlsCase
from support.harness import DEADLINE_SECONDS, HOST, ROOT, environment, wait_for

BLOCKS = re.findall(r"^```sh\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
TLS_BLOCKS = [block for block in BLOCKS if "-cacert" in block]


def run_blocks(case, blocks, **variables):
    """Runs blocks as one script against the test's node, and returns their output."""
    script = "".join(blocks).replace("127.0.0.1:7701", f"{HOST}:{case.node.port}")
    options = {"cwd": case.directory, "env": environment() | variables, "timeout": DEADLINE_SECONDS, "text": True}
    result = subprocess.run(["bash", "-euo", "pipefail", "-c", script], capture_output=True, check=False, **options)
    case.assertEqual(result.returncode, 0, result.stdout + result.stderr)
    return result.stdout


class Guide(GrpcCase):
    @pytest.mark.requires("grpcurl", "jq")
    def test_the_commands_work_without_authentication(self):
        self.start_alone()
        (self.directory / "proto").symlink_to(ROOT / "proto")
        output = run_blocks(self, [block for block in BLOCKS if block not in TLS_BLOCKS])
        for text in ("CHANGE_CREATED", "RUN_STATE_PENDING", '"ended"', '"SERVING"', "v1.Workflows", "string claim_id"):
            self.assertIn(text, output)
        self.assertTrue((self.directory / "generated/campanile/v1/workers_pb2_grpc.py").exists())


class SecureGuide(TlsCase):
    @pytest.mark.requires("grpcurl")
    def test_the_command_with_tls_and_a_token_works(self):
        self.put()
        output = run_blocks(self, TLS_BLOCKS, CAMPANILE_CA=str(self.keys / "ca.pem"), CAMPANILE_TOKEN=self.token)
        self.assertIn('"name": "a"', output)


class Example(GrpcCase):
    def test_the_worker_waits_for_its_queue_renews_fails_stops_and_drains(self):
        self.start()
        command = [sys.executable, ROOT / "examples/grpc/worker.py", "q", f"{HOST}:{self.node.port}"]
        variables = environment() | {"CAMPANILE_TOKEN": self.new_token("worker")[1], "PYTHONPATH": str(STUBS)}
        worker = self.enterContext(subprocess.Popen(command, env=variables, stderr=subprocess.PIPE, text=True))
        self.addCleanup(worker.kill)
        self.assertIn("trying again", worker.stderr.readline())

        self.put(retry={"max_attempts": 1})
        self.assertIn("KeyError", self.wait_for_run(self.trigger(payload_json="{}"), "failed").attempts[0].error)
        endless = self.trigger(payload_json='{"to": 1000}')
        self.wait_for_run(endless, "running")
        self.call("Runs.Cancel", run=endless)

        # This run outlasts a lease.
        long = self.trigger(payload_json='{"to": 10}')
        wait_for("the next run", lambda: self.get_run(long).worker)
        worker.terminate()
        self.assertEqual(self.wait_for_run(long, "succeeded").output_json, '{"counted":10}')
        self.assertEqual(worker.wait(DEADLINE_SECONDS), 0)
