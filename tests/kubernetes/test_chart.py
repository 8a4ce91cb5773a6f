"""Installs the Helm chart in a real Kubernetes API server."""

import json
import subprocess

import pytest

from support.deploy import CHART, EVERYTHING
from support.harness import unique, wait_for

pytestmark = [pytest.mark.long, pytest.mark.requires("helm")]


class Release:
    """The release `jobs`, in a namespace of its own that admits only restricted pods."""

    def __init__(self, kubernetes, enforce="restricted"):
        self.kubernetes = kubernetes
        self.namespace = f"test-{unique()}"
        metadata = {"name": self.namespace, "labels": {"pod-security.kubernetes.io/enforce": enforce}}
        kubernetes.call("POST", "/api/v1/namespaces", {"metadata": metadata})

    def helm(self, verb, values, *options):
        command = ["helm", verb, "jobs", CHART, "--namespace", self.namespace, "--values", "-", *options]
        variables = self.kubernetes.variables()
        result = subprocess.run(
            command, input=json.dumps(values), env=variables, capture_output=True, text=True, check=False
        )
        assert (result.returncode, result.stderr) == (0, ""), result.stderr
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

    release.helm("upgrade", {}, "--reuse-values", "--set", "restore.source=")

    def has_rolled():
        pods = release.pods()
        for ordinal, pod in enumerate(pods):
            if "initContainers" not in pod["spec"]:
                release.set_ready(ordinal, True)
        return not any("initContainers" in pod["spec"] for pod in pods)

    wait_for("the rolling update", has_rolled)


def test_an_installed_release_cannot_get_another_name(kubernetes):
    release = Release(kubernetes)
    release.helm("install", BASE)
    with pytest.raises(AssertionError, match="would get empty volumes"):
        release.helm("upgrade", BASE | {"fullnameOverride": "other"})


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
