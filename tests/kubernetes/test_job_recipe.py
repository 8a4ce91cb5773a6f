"""examples/agent/kubernetes-job.sh under a real agent, with the role from its README.

The Job controller is real. The tests play the kubelet: they set each pod's status, and serve its log.
"""

import re
import ssl

import pytest
import yaml

from support import programs
from support.harness import DEFAULT, HOST, Receiver, unique, wait_for
from support.recipes import RECIPES, RETRY, RecipeCase

pytestmark = [pytest.mark.long, pytest.mark.requires("jq")]

CRONJOB = """
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec:
      ttlSecondsAfterFinished: 0
      template:
        spec:
          restartPolicy: Never
          containers:
            - {name: main, image: reports, env: [{name: OWN, value: kept}]}
"""


def pod_log(request):
    return 200, f"output of {request.path.split('/')[3]}\n".encode(), {}


class Jobs(RecipeCase):
    @pytest.fixture(autouse=True)
    def use_kubernetes(self, kubernetes):
        self.kubernetes = kubernetes
        try:
            # The one in PATH may not fit the API server's version.
            self.kubectl = programs.conda_forge("kubernetes-client=1.34") / "bin"
        except programs.InstallError as error:
            programs.missing(str(error))

    def setUp(self):
        super().setUp()
        self.namespace = f"test-{unique()}"
        self.kubernetes.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        self.bind_role()
        self.start_kubelet()
        (self.directory / "cronjob.yaml").write_text(CRONJOB)
        tasks = str(self.directory / "tasks")
        self.cli("import", "cronjob", str(self.directory / "cronjob.yaml"), "--queue=q", "--output", tasks)
        self.cli("apply", "--file", tasks)
        self.put("report", payload=self.node.get(f"{DEFAULT}/tasks/report")["payload"], retry=RETRY)
        self.first = self.job_agent()

    def call(self, method, path, body=None, group="api/v1"):
        return self.kubernetes.call(method, f"/{group}/namespaces/{self.namespace}/{path}", body)

    def bind_role(self):
        role = yaml.safe_load(re.search(r"```yaml\n(.*?)```", (RECIPES / "README.md").read_text(), re.DOTALL)[1])
        reference = {"kind": "Role", "name": role["metadata"]["name"]}
        binding = {"metadata": role["metadata"], "roleRef": reference, "subjects": [{"kind": "User", "name": "agent"}]}
        self.call("POST", "roles", role, f"apis/{role['apiVersion']}")
        self.call("POST", "rolebindings", binding, f"apis/{role['apiVersion']}")

    def start_kubelet(self):
        keys = self.kubernetes.directory / "keys/node-1"
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(keys / "node.pem", keys / "node.key")
        server = self.enterContext(Receiver(pod_log, tls))
        status = {
            "addresses": [{"type": "InternalIP", "address": HOST}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": server.server_port}},
        }
        self.kubernetes.call("POST", "/api/v1/nodes", {"metadata": {"name": self.namespace}, "status": status})

    def job_agent(self):
        variables = self.kubernetes.variables()
        variables["PATH"] = f"{self.kubectl}:{variables['PATH']}"
        options = ["--namespace", self.namespace, "--token", self.kubernetes.agent_token]
        return self.agent("kubernetes-job.sh", *options, variables=variables)

    def jobs(self):
        return self.call("GET", "jobs", group="apis/batch/v1")["items"]

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.call("GET", "pods")["items"]}

    def start_pod(self, but=None):
        """Waits for a new pod, which must be the only one, and marks it as running."""
        (pod,) = wait_for("a pod", lambda: (pods := self.pods()).keys() - {but} and pods)
        binding = {"metadata": {"name": pod}, "target": {"kind": "Node", "name": self.namespace}}
        self.call("POST", f"pods/{pod}/binding", binding)
        self.set_phase(pod, "Running")
        return pod

    def set_phase(self, pod, phase):
        self.call("PATCH", f"pods/{pod}/status", {"status": {"phase": phase}})

    def running(self):
        run = self.node.trigger(DEFAULT, "report")
        pod = self.start_pod()
        self.wait_for_log(run, f"output of {pod}")
        return run, pod

    def test_an_imported_cronjob_runs_as_a_job(self):
        run, pod = self.running()
        (job,) = self.jobs()
        self.assertEqual(job["spec"]["ttlSecondsAfterFinished"], 600)
        variables = {entry["name"]: entry["value"] for entry in self.pods()[pod]["spec"]["containers"][0]["env"]}
        self.assertEqual((variables["OWN"], variables["CAMPANILE_RUN_ID"]), ("kept", run))
        self.assertEqual(
            job["metadata"]["name"], "{CAMPANILE_OCCURRENCE_ID}-{CAMPANILE_CLUSTER_TAG}".format(**variables)
        )
        self.assertNotIn("CAMPANILE_ENDPOINT", variables)
        self.set_phase(pod, "Succeeded")
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    def test_a_failed_job_runs_again(self):
        run, first = self.running()
        self.set_phase(first, "Failed")
        self.wait_for_log(run, "BackoffLimitExceeded")
        self.set_phase(self.start_pod(but=first), "Succeeded")
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    def test_the_attempt_after_a_lost_agent_waits_for_the_same_job(self):
        run, pod = self.running()
        self.first.kill()
        self.job_agent()
        self.wait_for_log(run, f"output of {pod}", attempt=2)
        self.set_phase(pod, "Succeeded")
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        self.assertEqual(list(self.pods()), [pod])

    def test_a_job_that_completed_without_an_agent_is_not_repeated(self):
        run, pod = self.running()
        self.first.kill()
        self.first.wait()
        self.set_phase(pod, "Succeeded")
        wait_for("the Job's end", lambda: self.jobs()[0]["status"].get("completionTime"))
        self.job_agent()
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        self.assertEqual(list(self.pods()), [pod])

    def test_a_job_that_is_being_deleted_is_replaced_once_its_pod_is_gone(self):
        run, first = self.running()
        job = f"jobs/{self.jobs()[0]['metadata']['name']}"
        self.call("DELETE", job, {"propagationPolicy": "Foreground"}, "apis/batch/v1")
        self.wait_for_log(run, "something else has deleted it")
        self.wait_for_log(run, "deleted", attempt=2)
        self.assertEqual(list(self.pods()), [first])
        self.call("DELETE", f"pods/{first}", {"gracePeriodSeconds": 0})
        self.set_phase(self.start_pod(but=first), "Succeeded")
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    def test_a_cancellation_deletes_the_job(self):
        run, pod = self.running()
        self.cli("run", "cancel", run, "--grace", "1m")
        wait_for("the pod's termination", lambda: "deletionTimestamp" in self.pods()[pod]["metadata"])
        self.call("DELETE", f"pods/{pod}", {"gracePeriodSeconds": 0})
        self.node.wait_for_run(DEFAULT, run, "cancelled")
        self.assertEqual(self.jobs(), [])

    def test_a_payload_that_is_no_valid_job_fails_its_run(self):
        nameless = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"image": "reports"}]}}}
        for payload, message in [("", "must be the spec"), ({"id": 1}, "must be the spec"), (nameless, "Required")]:
            run = self.node.trigger(DEFAULT, "report", payload)
            self.node.wait_for_run(DEFAULT, run, "failed")
            self.assertIn(message, self.node.get(f"{DEFAULT}/runs/{run}")["output_tail"])
        self.assertEqual(self.jobs(), [])
