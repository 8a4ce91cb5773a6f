"""What the cluster knows of machines: who is lost, whom a broadcast left out, and who started a run."""

from support.harness import wait_for
from support.jobs import SUCCEED, JobCase


class MachineCase(JobCase):
    def report(self, name, instance="1", **fields):
        body = {"instance": instance, "queues": ["q"], **fields}
        return self.node.call("PUT", f"{self.path}/workers/{name}/machine", body)

    def workers(self):
        return {worker["name"]: worker for worker in self.node.items(f"{self.path}/workers")}

    def lose(self, name):
        """Adds a machine that also serves a queue with a short patience, and waits until it is lost."""
        self.node.call("PUT", f"{self.path}/queues/short", {"lost_after": "3s"})
        self.report(name)
        self.claim(worker=name, queues=["q", "short"])
        wait_for("the loss", lambda: self.workers()[name]["state"] == "lost")

    def sign_off(self, name):
        self.report(name)
        self.report(name, signs_off=True)

    def begin(self, worker, **fields):
        runs = self.take(worker=worker, **fields)
        leases = [{"run": run["run"], "token": run["token"]} for run in runs]
        self.node.call("POST", f"{self.path}/heartbeats", {"worker": worker, "runs": leases})
        return runs

    def do(self, worker):
        self.finish(self.take(worker=worker), SUCCEED, worker)

    def ended(self, run, state):
        self.node.wait_for_run(self.path, run, state)
        return self.run_of(run)


class Names(MachineCase):
    def test_a_late_copy_of_a_report_undoes_nothing(self):
        self.sign_off("a")
        self.report("a")
        self.assertIn("signed_off", self.cli("worker", "list"))
        self.assertEqual(self.report("a", "2"), {"order": "work"})
        self.report("a", signs_off=True)
        self.assertEqual(self.workers()["a"]["state"], "alive")

    def test_a_duplicate_name_is_reported_and_a_restart_is_none(self):
        self.report("a")
        self.assertEqual(self.report("a", "2"), {"order": "work", "replaced": True})
        self.assertNotIn(f"{self.namespace}: several agents", self.cli("doctor"))
        self.assertTrue(self.report("a")["duplicate"])
        self.assertIn(f"worker a of namespace {self.namespace}: several agents", self.cli("doctor"))

    def test_a_derived_name_keeps_its_pause_and_loses_its_drain(self):
        self.report("a", place="here")
        self.assertTrue(self.report("a", "clone", place="there")["taken"])
        for verb, order in (("pause", "pause"), ("drain", "work")):
            self.cli("worker", verb, "a")
            self.assertEqual(self.report("a", verb, place="here")["order"], order)

    def test_a_lost_machine_alerts_until_it_is_forgotten(self):
        self.cli("alert", "put", "lost", "--when", "worker_lost=1s")
        self.report("alive")
        self.sign_off("off")
        self.lose("dead")

        def alerts():
            return [alert["worker"] for alert in self.node.get(f"{self.path}/alerts/lost").get("alerts", [])]

        wait_for("the alert", alerts)
        self.assertEqual(alerts(), ["dead"])
        self.assertIn(f"worker dead of namespace {self.namespace}: it is lost", self.cli("doctor"))
        self.refused("invalid_field", "DELETE", f"{self.path}/workers/alive")
        self.cli("worker", "forget", "off")
        self.cli("worker", "forget", "dead")
        wait_for("the alert's end", lambda: not alerts())
        self.assertEqual(list(self.workers()), ["alive"])

    def test_a_token_cannot_sign_off_a_machine_of_another_queue(self):
        self.report("a")
        grant = {"role": "worker", "namespace": self.namespace, "queues": ["other"]}
        token = self.node.call("POST", "/v1/tokens", {"name": "other", "grants": [grant]})["secret"]
        body = {"instance": "1", "queues": ["other"], "signs_off": True}
        self.refused("forbidden", "PUT", f"{self.path}/workers/a/machine", body, {"authorization": f"Bearer {token}"})


class Broadcasts(MachineCase):
    def broadcast(self, **fields):
        self.put("mail", broadcast={}, **fields)
        self.report("a")
        self.sign_off("b")
        run = self.submit()["run"]
        self.do("a")
        return run

    def test_a_run_names_the_machines_that_it_left_out(self):
        run = self.broadcast()
        absent = [{"worker": "b", "reason": "signed_off"}]
        self.assertEqual(self.ended(run, "succeeded")["left_out"], {"count": 1, "workers": absent})
        for text in (self.cli("run", "get", run), self.cli("task", "why", "mail")):
            self.assertIn("b (signed off)", text)

    def test_it_fails_while_a_machine_is_lost(self):
        self.lose("c")
        run = self.broadcast()
        self.ended(run, "failed")
        parts = self.node.items(f"{self.path}/runs/{run}/parts")
        self.assertEqual([(part["worker"], part["state"]) for part in parts], [("a", "succeeded"), ("c", "missed")])

    def test_it_can_wait_for_them(self):
        run = self.broadcast(absent_workers="wait")
        self.report("b", "2")
        self.do("b")
        self.assertEqual(self.ended(run, "succeeded")["parts"]["succeeded"], 2)

    def test_it_can_fail_and_be_completed_later(self):
        run = self.broadcast(absent_workers="fail")
        self.ended(run, "failed")
        parts = self.node.items(f"{self.path}/runs/{run}/parts")
        self.assertEqual([(part["worker"], part["state"]) for part in parts], [("a", "succeeded"), ("b", "missed")])
        self.report("b", "2")
        retry = self.node.call("POST", f"{self.path}/runs/{run}/retry", {"from": "failed"})["run"]
        self.do("b")
        self.ended(retry, "succeeded")
        self.assertEqual(self.claim(worker="a"), [])


class Runs(MachineCase):
    def test_a_run_shows_every_start(self):
        self.put("mail", retry={"initial": "1ms"})
        self.report("d")
        run = self.submit()["run"]
        for worker, result in zip("abcd", ("decline", "release", "fail", "succeed"), strict=True):
            self.finish(self.begin(worker), {"result": result}, worker)
        starts = [(it["attempt"], it["worker"], "released" in it) for it in self.run_of(run)["starts"]]
        self.assertEqual(starts, [(1, "b", True), (1, "c", False), (2, "d", False)])
        self.assertRegex(self.cli("run", "get", run), r"1 +b .*not counted")
        (last,) = self.workers()["d"]["machine"]["last_runs"]
        self.assertEqual((last["run"], last["task"], last["state"]), (run, "mail", "succeeded"))

    def test_occurrences_do_not_pile_up_and_jobs_stay(self):
        self.put("mail", schedules=[{"every": "1s"}], coalesce=True)
        self.submit_all([{}] * 2)
        wait_for("missed occurrences", lambda: self.node.get(f"{self.path}/tasks/mail")["tally"]["coalesced"] >= 2)
        self.assertEqual(len(self.find("state=pending")), 3)
        for worker in "abcd":
            self.begin(worker)
        self.assertEqual(len(self.find("state=running")), 4)

    def test_a_late_result_settles_its_run(self):
        self.put("mail", delivery="at_most_once")
        made, failed = self.submit_all([{}] * 2)
        leases = [self.begin("a", lease="3s") for _ in (made, failed)]
        self.assertTrue(leases[0][0]["may_outlast"])
        for run in (made, failed):
            self.assertEqual(self.ended(run, "failed")["in_doubt"], 1)
            self.refused("retry_refused", "POST", f"{self.path}/runs/{run}/retry", {})
        for _ in ("sent", "repeated"):
            self.finish(leases[0], {**SUCCEED, "output": 7, "outlasts": True}, "a")
            self.finish(leases[1], {"result": "fail", "error": "exit 3", "outlasts": True}, "a")
        self.assertEqual((self.run_of(made)["settled_as_made"], self.run_of(made)["output"]), (True, 7))
        self.assertEqual((self.run_of(failed)["error"], self.dead_letters()), ("reported later: exit 3", [failed]))
        self.refused("retry_refused", "POST", f"{self.path}/runs/{made}/retry", {})
        self.node.call("POST", f"{self.path}/runs/{failed}/retry", {})

    def test_a_run_that_must_not_overlap_may_not_outlast_its_lease(self):
        self.put("mail", delivery="at_most_once", overlap="skip")
        self.submit()
        self.assertNotIn("may_outlast", self.take()[0])
