"""Metrics, the log line of a failed run, and the shipped rules and dashboard against a real Prometheus."""

import json
import re
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest
import yaml

from support.case import ONCE
from support.events import STRUCTURED, event
from support.harness import HOST, ROOT, Node, free_ports, unique, wait_for
from support.workflows import FAIL, WorkflowCase, failing, step

RULES = ROOT / "deploy/prometheus/rules.yml"
FALSE = {"exec": {"argv": ["exit 3"], "shell": True}}
NEEDS_MORE_SETUP = {
    "campanile_certificate_renewal_timestamp_seconds",
    "campanile_file_unusable",
    "campanile_issuer_keys_missing",
    "campanile_source_failing",
    "campanile_source_lag",
    "campanile_source_rejected_total",
}
"""Metrics without samples in a cluster that has no TLS, issuers or sources. Only the guide vouches for their names."""


def promtool(*arguments, stdin=""):
    result = subprocess.run(["promtool", *arguments], input=stdin, capture_output=True, text=True, check=False)
    return result.returncode, (result.stdout + result.stderr).strip()


def samples(node, metric, **labels):
    """Returns the values of the series that have these labels."""
    lines = re.findall(rf"^campanile_{metric}(?:\{{(.*)\}})? (\S+)$", node.get("/metrics"), re.MULTILINE)
    wanted = {f'{name}="{value}"' for name, value in labels.items()}
    return [float(value) for found, value in lines if wanted <= set(found.split(","))]


class Rules(unittest.TestCase):
    @pytest.mark.requires("promtool")
    def test_the_rules_are_valid_and_pass_their_tests(self):
        for arguments in [("check", "rules", RULES), ("test", "rules", RULES.with_name("rules_test.yml"))]:
            status, output = promtool(*arguments)
            self.assertEqual(status, 0, output)


class Cluster(WorkflowCase):
    node_arguments = ("--exec-shell", "--log-format", "json")
    node_count = 3

    def per_node(self, metric, **labels):
        return [sum(samples(node, metric, namespace=self.namespace, **labels)) for node in self.nodes]

    def expect_count(self, count, metric, **labels):
        """Waits for the sum of a counter over all nodes."""
        wait_for(f"{metric} {labels} to reach {count}", lambda: sum(self.per_node(metric, **labels)) >= count)
        self.assertEqual(sum(self.per_node(metric, **labels)), count, f"{metric} {labels}")

    def expect_gauge(self, value, metric, **labels):
        wait_for(f"{metric} {labels} to be {value}", lambda: self.per_node(metric, **labels) == [value] * 3)

    def fail_once(self, name, target):
        self.put(name, target, retry=ONCE)
        return self.finished(self.trigger(name), "failed")

    def test_counters_start_at_zero_and_count_each_failure_once(self):
        for node in self.nodes:
            wait_for("the counters", lambda node=node: samples(node, "runs_finished_total", namespace=self.namespace))
            for metric, series in [("runs_finished", 45), ("workflow_steps", 5), ("occurrences", 5)]:
                self.assertEqual(samples(node, f"{metric}_total", namespace=self.namespace), [0] * series, metric)
        self.fail_once("command", FALSE)
        self.fail_once("webhook", {"http": self.receiver(status=500)[0]})
        self.work(self.begin({"a": step(), "b": step("a")}), "failed", failing("b"))
        for target in ("exec", "http", "workflow"):
            self.expect_count(1, "runs_finished_total", target=target, result="failed")
            self.expect_count(1, "run_duration_seconds_count", target=target, result="failed")
        self.expect_count(3, "runs_finished_total")
        self.expect_count(1, "workflow_steps_total", result="succeeded")
        self.expect_count(1, "workflow_steps_total", result="failed")
        for queue in ("@exec", "@http"):
            self.expect_gauge(1, "queue_dead_letters", queue=queue)

    def test_a_queue_reports_its_oldest_run_and_its_dead_letters(self):
        self.put("a")
        self.trigger("a")
        self.expect_gauge(1, "queue_waiting_runs", queue="q")
        wait_for("an age", lambda: min(self.per_node("queue_oldest_waiting_seconds", queue="q")) > 0)
        leases = self.take("a")
        self.expect_gauge(1, "queue_claimed_runs", queue="q")
        self.expect_gauge(1, "queue_demand", queue="q")
        self.expect_gauge(0, "queue_oldest_waiting_seconds", queue="q")
        self.complete(leases, FAIL)
        self.expect_gauge(1, "queue_dead_letters", queue="q")
        self.call("POST", "queues/q/dead/purge", {"max": 10})
        self.expect_gauge(0, "queue_dead_letters", queue="q")

    def test_occurrences_are_counted_by_outcome(self):
        for name in ("first", "second"):
            self.put(name, schedules=[{"delay": "100ms"}], dedup={"key": "k", "ttl": "1h"})
        self.expect_count(1, "occurrences_total", outcome="deduplicated")
        self.expect_count(1, "occurrences_total", outcome="fired")
        self.put("late", schedules=[{"delay": "100ms"}], start_by="500ms")
        self.expect_count(1, "runs_finished_total", result="missed")
        self.put("busy", schedules=[{"every": "1s"}], overlap="skip")
        self.addCleanup(self.call, "DELETE", "tasks/busy?runs=cancel")
        wait_for("a skip", lambda: sum(self.per_node("occurrences_total", outcome="skipped")))
        self.call("POST", "tasks/busy/pause")
        wait_for("a paused occurrence", lambda: sum(self.per_node("occurrences_total", outcome="paused")))

    def test_the_leader_reports_the_age_of_each_backup_task(self):
        def ages():
            return [age for node in self.nodes for age in samples(node, "backup_age_seconds", namespace=self.namespace)]

        self.put("other")
        self.put("nightly", {"backup": {"to": str(self.directory / self.namespace)}})
        wait_for("an age since the creation", lambda: sum(ages()) >= 3)
        started = time.time()
        self.finished(self.trigger("nightly"), "succeeded")
        wait_for("an age since the success", lambda: len(found := ages()) == 1 and found[0] <= time.time() - started)
        self.assertEqual(sum(len(samples(node, "backup_age_seconds", task="nightly")) for node in self.nodes), 1)
        self.call("DELETE", "tasks/nightly?runs=cancel")
        wait_for("no series", lambda: not ages())

    def test_a_fan_out_counts_once(self):
        self.put("a", {"http": self.receiver()[0]}, shards=2)
        self.trigger("a")
        self.expect_count(1, "runs_finished_total", target="parts")
        self.expect_count(1, "runs_finished_total")
        self.expect_count(1, "occurrences_total")

    def test_a_failed_run_logs_one_line_in_the_whole_cluster(self):
        def lines(run):
            logs = [line for node in self.nodes for line in node.log.read_text().split("\n")[:-1]]
            found = [json.loads(line) for line in logs if "a run failed" in line and f'"{run}"' in line]
            return [line.get("fields", line) for line in found]

        trace = unique() + unique()
        self.put("nightly", FALSE, retry={"max_attempts": 2, "initial": "10ms"})
        headers = {"traceparent": f"00-{trace}-{unique()}-01"}
        run = self.node.call("POST", f"{self.path}/tasks/nightly/trigger", None, headers)["run"]
        self.finished(run, "failed")
        # Lines are logged in the order of the Raft log, so a later failure shows that no more will come.
        later = self.fail_once("later", FALSE)["id"]
        wait_for("the later line", lambda: lines(later))
        (line,) = lines(run)
        expected = {"namespace": self.namespace, "task": "nightly", "trace_id": trace, "state": "failed", "attempts": 2}
        self.assertEqual({name: line.get(name) for name in expected}, expected)
        self.assertIn("3", line["error"])

    @pytest.mark.requires("promtool")
    def test_promtool_accepts_the_metrics_of_leader_and_followers(self):
        self.fail_once("a", FALSE)
        self.expect_count(1, "runs_finished_total")
        for node in self.nodes:
            self.assertEqual(promtool("check", "metrics", stdin=node.get("/metrics")), (0, ""))

    def test_openmetrics_is_served_on_request(self):
        self.assertIn("# TYPE campanile_runs_finished_total counter", self.node.get("/metrics"))
        text = self.node.call("GET", "/metrics", None, {"accept": "application/openmetrics-text; version=1.0.0"})
        self.assertIn("# TYPE campanile_runs_finished counter", text)
        self.assertTrue(text.endswith("# EOF\n"), text[-200:])

    def start_prometheus(self):
        """Returns a client of a Prometheus that scrapes the cluster with a viewer's token."""
        job = {
            "job_name": "campanile",
            "authorization": {"credentials": self.caller("viewer")[1]},
            "static_configs": [{"targets": [f"{HOST}:{node.port}" for node in self.nodes]}],
        }
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = self.directory / "prometheus.yml"
        config.write_text(yaml.safe_dump({"global": intervals, "rule_files": [str(RULES)], "scrape_configs": [job]}))
        server = Node(self.directory, [], free_ports(2), "", self.directory / "prometheus.log")
        server.arguments = [f"--config.file={config}", f"--web.listen-address={HOST}:{server.port}"]
        server.arguments.append(f"--storage.tsdb.path={self.directory / 'prometheus'}")
        self.addCleanup(server.kill)
        server.start("prometheus")
        wait_for("Prometheus", lambda: server.send("GET", "/-/ready")[0] == 200)
        return server

    @pytest.mark.requires("prometheus")
    def test_prometheus_evaluates_the_rules_and_the_dashboard(self):
        def query(expression):
            variables = {"$job": "campanile", "$namespace": ".+", "$__rate_interval": "1m", "$__range": "1h"}
            expression = re.sub(r"\$\w+", lambda name: variables[name[0]], expression)
            return server.get(f"/api/v1/query?{urlencode({'query': expression})}")["data"]["result"]

        server = self.start_prometheus()
        self.put("a", {"http": self.receiver(status=500)[0]}, schedules=[{"every": "2s"}], retry=ONCE)
        self.addCleanup(self.call, "DELETE", "tasks/a?runs=cancel")
        self.put("backup", {"backup": {"to": str(self.directory / self.namespace)}})
        self.node.call("POST", f"{self.path}/cloudevents", event(), STRUCTURED)
        wait_for("all nodes to be scraped", lambda: len(query("up == 1")) == 3)
        alert = f'ALERTS{{alertname="CampanileRunsFailing",alertstate="firing",namespace="{self.namespace}"}}'
        wait_for("the alert", lambda: query(alert))
        self.assertEqual(query('ALERTS{alertstate="firing",severity="critical"}'), [])

        dashboard = json.loads((ROOT / "deploy/grafana/campanile.json").read_text())
        panels = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
        rules = [rule["expr"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]
        for expression in panels + rules:
            query(expression)
        for expression in panels:
            if not any(name in expression for name in NEEDS_MORE_SETUP):
                wait_for(f"data for {expression}", lambda expression=expression: query(expression))
        variables = [variable["query"] for variable in dashboard["templating"]["list"]]
        named = set(re.findall(r"\b(?:campanile|process)_\w+", " ".join(panels + rules + variables)))
        self.assertEqual(named - set(server.get("/api/v1/label/__name__/values")["data"]), NEEDS_MORE_SETUP)
        page = (ROOT / "docs/reference/metrics.md").read_text()
        self.assertEqual([name for name in NEEDS_MORE_SETUP if f"| `{name}{{" not in page], [])


@pytest.mark.long
class ManyQueues(WorkflowCase):
    def test_the_fullest_queue_is_among_the_1000_that_are_reported(self):
        self.node.call("PUT", "/v1/namespaces/a", {})
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda n: self.node.call("PUT", f"/v1/namespaces/a/queues/q{n}", {}), range(1000)))
        self.put("a")
        self.trigger("a")
        wait_for("the queue", lambda: samples(self.node, "queue_waiting_runs", namespace=self.namespace) == [1])
        self.assertEqual(len(samples(self.node, "queue_dead_letters")), 1000)
