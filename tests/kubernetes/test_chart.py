"""Installs the Helm chart in a real Kubernetes API server on loopback, with some of its controllers.

There is no kubelet, so no container runs. The tests write the status of the pods themselves.
"""

import http.client
import json
import ssl
import subprocess
from contextlib import ExitStack, closing

import pytest

from harness import BINARY, DEADLINE_SECONDS, HOST, Unavailable, environment, free_ports, unique, wait_for
from test_helm import EVERYTHING
from test_packages import CHART, output

pytestmark = pytest.mark.requires("etcd", "kube-apiserver", "kube-controller-manager", "helm")

CONTROLLERS = "statefulset,serviceaccount,endpointslice,disruption"


class Kubernetes:
    def __init__(self, directory, stack):
        self.directory, self.stack, self.token = directory, stack, unique()
        self.port, etcd_port, etcd_peer_port = free_ports(3)
        self.config = directory / "kubeconfig"

        etcd, peer = f"http://{HOST}:{etcd_port}", f"http://{HOST}:{etcd_peer_port}"
        self.spawn(
            "etcd",
            f"--data-dir={directory}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )

        # Any certificate for loopback will do, and any key can sign the tokens of service accounts.
        output(BINARY, "init", directory / "keys", "--cluster", f"1={HOST}:7801")
        keys = directory / "keys/node-1"
        self.tls = ssl.create_default_context(cafile=keys / "ca.pem")
        (directory / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n")
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={keys}/node.pem",
            f"--tls-private-key-file={keys}/node.key",
            f"--token-auth-file={directory}/tokens.csv",
            f"--service-account-issuer=https://{HOST}:{self.port}",
            f"--service-account-key-file={keys}/node.pem",
            f"--service-account-signing-key-file={keys}/node.key",
        )
        wait_for("the API server", lambda: self.send("GET", "/readyz")[0] == 200)

        cluster = {"server": f"https://{HOST}:{self.port}", "certificate-authority": str(keys / "ca.pem")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.touch(0o600)
        self.config.write_text(json.dumps(config))
        self.spawn(
            "kube-controller-manager",
            f"--kubeconfig={self.config}",
            "--secure-port=0",
            "--leader-elect=false",
            f"--controllers={CONTROLLERS}",
        )

    def variables(self):
        """No variable of the caller may point a program at another cluster."""
        return {"PATH": environment()["PATH"], "HOME": str(self.directory), "KUBECONFIG": str(self.config)}

    def spawn(self, program, *arguments):
        log = self.stack.enter_context((self.directory / f"{program}.log").open("w"))
        process = subprocess.Popen([program, *arguments], env=self.variables(), stdout=log, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    def send(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {self.token}", "content-type": kind}
        connection = http.client.HTTPSConnection(HOST, self.port, timeout=DEADLINE_SECONDS, context=self.tls)
        with closing(connection):
            try:
                connection.request(method, path, body and json.dumps(body), headers)
                response = connection.getresponse()
                return response.status, response.read().decode()
            except OSError as error:
                raise Unavailable(str(error)) from error

    def call(self, method, path, body=None):
        status, text = self.send(method, path, body)
        assert status < 300, text
        return json.loads(text)


class Release:
    """The release `jobs`, in a namespace of its own that admits only restricted pods."""

    def __init__(self, kubernetes, enforce="restricted"):
        self.kubernetes, self.namespace = kubernetes, f"test-{unique()}"
        metadata = {"name": self.namespace, "labels": {"pod-security.kubernetes.io/enforce": enforce}}
        kubernetes.call("POST", "/api/v1/namespaces", {"metadata": metadata})

    def helm(self, verb, values, *options):
        command = ["helm", verb, "jobs", CHART, "--namespace", self.namespace, "--values", "-", *options]
        variables = self.kubernetes.variables()
        result = subprocess.run(
            command, input=json.dumps(values), env=variables, capture_output=True, text=True, check=False
        )
        assert (result.returncode, result.stderr) == (0, "")
        return result.stdout

    def call(self, method, path, body=None, group="api/v1"):
        return self.kubernetes.call(method, f"/{group}/namespaces/{self.namespace}/{path}", body)

    def pods(self):
        def all_three():
            pods = self.call("GET", "pods")["items"]
            return len(pods) == 3 and pods

        return wait_for("three pods", all_three)

    def set_ready(self, ordinal, is_ready):
        # An address for documentation. Nothing connects to it.
        address = f"192.0.2.{ordinal + 1}"
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": conditions}
        self.call("PATCH", f"pods/jobs-{ordinal}/status", {"status": status})

    def endpoints(self, service):
        """The pods that get the service's traffic."""
        path = f"endpointslices?labelSelector=kubernetes.io/service-name={service}"
        slices = self.call("GET", path, group="apis/discovery.k8s.io/v1")["items"]
        endpoints = [endpoint for found in slices for endpoint in found["endpoints"] or ()]
        return {endpoint["targetRef"]["name"] for endpoint in endpoints if endpoint["conditions"]["ready"]}

    def evict(self, name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self.kubernetes.send("POST", f"/api/v1/namespaces/{self.namespace}/pods/{name}/eviction", eviction)[0]


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with ExitStack() as stack:
        yield Kubernetes(tmp_path_factory.mktemp("kubernetes"), stack)


BASE = {"image": {"repository": "campanile"}, "keysSecret": "keys"}


def test_every_extension_point_gives_pods_that_are_admitted(kubernetes):
    release = Release(kubernetes, enforce="baseline")
    release.helm("install", BASE | EVERYTHING)
    for pod in release.pods():
        assert pod["spec"]["serviceAccountName"] == "jobs"
        assert [container["name"] for container in pod["spec"]["initContainers"]] == ["download", "restore"]
    assert len(release.call("GET", "persistentvolumeclaims")["items"]) == 3


def test_the_restore_can_be_taken_out_by_an_upgrade(kubernetes):
    release = Release(kubernetes)
    notes = release.helm("install", BASE | {"restore": {"source": "s3://backups/prod", "hold": True}})
    assert "campanile cluster resume" in notes
    assert all(pod["spec"]["initContainers"] for pod in release.pods())
    script = release.call("GET", "configmaps/jobs")["data"]["restore.pl"]
    assert script == (CHART / "files/restore.pl").read_text()

    release.helm("upgrade", {}, "--reuse-values", "--set", "restore.source=")

    def has_rolled():
        pods = release.pods()
        for ordinal, pod in enumerate(pods):
            if "initContainers" not in pod["spec"]:
                release.set_ready(ordinal, True)
        return not any("initContainers" in pod["spec"] for pod in pods)

    wait_for("the rolling update", has_rolled)


def test_an_unready_pod_gets_no_clients_and_does_not_block_a_drain(kubernetes):
    release = Release(kubernetes)
    release.helm("install", BASE)
    release.pods()
    # The controller lists only pods that are on a machine.
    kubernetes.call("POST", "/api/v1/nodes", {"metadata": {"name": "machine"}})
    for ordinal in range(3):
        binding = {"metadata": {"name": f"jobs-{ordinal}"}, "target": {"kind": "Node", "name": "machine"}}
        release.call("POST", f"pods/jobs-{ordinal}/binding", binding)
        release.set_ready(ordinal, ordinal == 0)
    wait_for("all peers", lambda: release.endpoints("jobs") == {"jobs-0", "jobs-1", "jobs-2"})
    wait_for("the ready pod", lambda: release.endpoints("jobs-client") == {"jobs-0"})

    def budget():
        return release.call("GET", "poddisruptionbudgets/jobs", group="apis/policy/v1")["status"]

    wait_for("the budget", lambda: budget()["currentHealthy"] == 1)
    assert (release.evict("jobs-0"), release.evict("jobs-1")) == (429, 201)
