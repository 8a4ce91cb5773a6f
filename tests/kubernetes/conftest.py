"""A real Kubernetes API server on loopback, with some of its controllers.

There is no kubelet, so no container runs. The tests write the status of the pods themselves.
"""

import http.client
import json
import ssl
import subprocess
from contextlib import ExitStack, closing

import pytest

from support import programs
from support.deploy import output
from support.harness import BINARY, DEADLINE_SECONDS, HOST, Unavailable, environment, free_ports, unique, wait_for

CONTROLLERS = "statefulset,serviceaccount,endpointslice,disruption,job,garbagecollector"


class Kubernetes:
    def __init__(self, directory, stack):
        self.directory = directory
        self.stack = stack
        self.token = unique()
        self.agent_token = unique()
        """Of the user `agent`, who has no rights until a test binds a role."""
        self.port, etcd_port, etcd_peer_port = free_ports(3)
        self.config = directory / "kubeconfig"

        etcd = f"http://{HOST}:{etcd_port}"
        peer = f"http://{HOST}:{etcd_peer_port}"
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
        (directory / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n{self.agent_token},agent,2\n")
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none",
            "--kubelet-preferred-address-types=InternalIP",
            "--authorization-mode=RBAC",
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


@pytest.fixture(scope="session")
def kubernetes(tmp_path_factory):
    for program in ("etcd", "kube-apiserver", "kube-controller-manager"):
        programs.require(program)
    with ExitStack() as stack:
        yield Kubernetes(tmp_path_factory.mktemp("kubernetes"), stack)
