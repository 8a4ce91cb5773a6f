"""The manifests of deploy/keda, against a real node. Neither Kubernetes nor KEDA runs."""

import http.client
import subprocess
import sys
from contextlib import closing
from urllib.parse import urlsplit

import yaml

from support.case import Case
from support.harness import DEADLINE_SECONDS, DEFAULT, HOST, ROOT, environment, free_ports, wait_for
from support.scaling import block, shell

WORKER = ROOT / "deploy/keda/worker.yaml"
DEPLOYMENT = yaml.safe_load(WORKER.read_text())
SCALER, AUTHENTICATION = yaml.safe_load_all(WORKER.with_name("scaler.yaml").read_text())
POD = DEPLOYMENT["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
OPTIONS = dict(zip(CONTAINER["args"][::2], CONTAINER["args"][1::2], strict=True))
(TRIGGER,) = SCALER["spec"]["triggers"]
APP = """
import pathlib, time, campanile
app = campanile.App(name="shop", queue="shop")

@app.task()
def job():
    pathlib.Path("started").touch()
    while not pathlib.Path("finish").exists():
        time.sleep(0.02)
"""


def test_the_manifests_are_valid_and_agree():
    assert "passed" in subprocess.check_output(["kubernetes-validate", "--strict", WORKER], text=True)
    assert SCALER["spec"]["scaleTargetRef"]["name"] == DEPLOYMENT["metadata"]["name"]
    assert TRIGGER["authenticationRef"]["name"] == AUTHENTICATION["metadata"]["name"]
    assert TRIGGER["metadata"]["targetValue"] == OPTIONS["--concurrency"]
    assert POD["terminationGracePeriodSeconds"] > int(OPTIONS["--drain-timeout"])
    assert OPTIONS["--health"] == f"0.0.0.0:{CONTAINER['ports'][0]['containerPort']}"


def probe(port, kind):
    try:
        with closing(http.client.HTTPConnection(HOST, port, timeout=DEADLINE_SECONDS)) as connection:
            connection.request("GET", CONTAINER[f"{kind}Probe"]["httpGet"]["path"])
            return connection.getresponse().status
    except ConnectionError:
        return None


class Keda(Case):
    def start_worker(self, port, variables):
        (self.directory / "shop").mkdir()
        (self.directory / "shop/jobs.py").write_text(APP)
        arguments = [f"{HOST}:{port}" if word == OPTIONS["--health"] else word for word in CONTAINER["args"]]
        command = [sys.executable, *CONTAINER["command"][1:], *arguments]
        variables = environment() | variables | {"PYTHONPATH": str(ROOT / "sdk/python/src")}
        worker = self.enterContext(subprocess.Popen(command, cwd=self.directory, env=variables))
        self.addCleanup(worker.kill)
        return worker

    def test_the_scaler_sees_a_job_until_the_worker_has_drained(self):
        self.start()
        self.put("job", {"queue": {"name": "shop"}})
        variables = {"CAMPANILE_ENDPOINT": f"{HOST}:{self.node.port}", "CAMPANILE_TOKEN": self.token}
        tokens = shell(block("Kubernetes with KEDA") + 'echo "$worker" "$scaler"', self.directory, **variables)
        worker_token, scaler_token = tokens.stdout.split()
        path = urlsplit(TRIGGER["metadata"]["url"]).path
        assert self.send_as(scaler_token, "PUT", path, {"paused": True})[0] == 403

        def demand():
            status, queue = self.send_as(scaler_token, "GET", path)
            assert status == 200
            return queue.get(TRIGGER["metadata"]["valueLocation"])

        demands = [demand()]
        run = self.node.trigger(DEFAULT, "job")
        demands.append(demand())
        (port,) = free_ports(1)
        worker = self.start_worker(port, variables | {"CAMPANILE_TOKEN": worker_token})
        wait_for("the job", lambda: (self.directory / "started").exists() or worker.poll() is not None)
        assert probe(port, "startup") == 200
        wait_for("readiness", lambda: probe(port, "readiness") == 200)
        worker.terminate()
        wait_for("the drain", lambda: probe(port, "readiness") == 503)
        assert probe(port, "liveness") == 200
        demands.append(demand())
        (self.directory / "finish").touch()
        assert worker.wait(DEADLINE_SECONDS) == 0
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        assert [*demands, demand()] == [0, 1, 1, 0]
