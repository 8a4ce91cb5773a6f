"""The node says what a change would do before it is made, and what became of an event."""

from datetime import UTC, datetime, timedelta

from support.case import ONCE, Case, warnings
from support.events import EventCase, event, on
from support.harness import unique, wait_for

PAST = "2020-01-01T00:00:00Z"
FUTURE = "2100-01-01T00:00:00Z"


class DryRuns(EventCase):
    def test_a_rollback_says_that_a_past_time_fires_at_once(self):
        def put_off_in_time():
            """Returns a task whose first version had a time that was still ahead when the second replaced it."""
            name = unique()
            self.put(name, schedules=[{"at": (datetime.now(UTC) + timedelta(seconds=2)).isoformat()}])
            self.put(name, schedules=[{"at": FUTURE}])
            return not self.runs(name) and name

        name = wait_for("an update in time", put_off_in_time)
        rollback = ("task", "rollback", name, "1", "--dry-run")
        wait_for("the time to pass", lambda: "fires at once" in self.cli(*rollback))
        self.assertIn("version_mismatch", self.cli(*rollback, "--if-version=1", status=1))
        self.assertEqual((self.get(f"tasks/{name}")["version"], self.runs(name)), (2, []))

    def test_a_pause_and_a_resume_name_the_buffered_runs(self):
        self.put("a", schedules=[{"every": "1s"}], overlap="buffer_all")
        wait_for("a buffered run", lambda: len(self.runs("a")) > 1)
        self.assertEqual(warnings(self.call("POST", "tasks/a/pause")), ["runs_held"])
        self.assertEqual(warnings(self.call("POST", "tasks/a/resume?dry_run=true")), ["held_runs_start"])

    def test_a_resume_says_that_a_past_time_fires_at_once(self):
        for name, time, expected in (("past", PAST, ["fires_now"]), ("future", FUTURE, [])):
            self.put(name, schedules=[{"at": time}], state="paused")
            self.assertEqual(warnings(self.call("POST", f"tasks/{name}/resume?dry_run=true")), expected)
            self.assertEqual(warnings(self.call("POST", f"tasks/{name}/resume?dry_run=true&skip=true")), [])
            self.assertEqual((self.get(f"tasks/{name}")["state"], self.runs(name)), ("paused", []))

    def test_a_retry_that_would_cancel_another_run_is_refused(self):
        self.put("a", overlap="cancel_other", retry=ONCE)
        failed = self.node.trigger(self.path, "a")
        self.complete(self.take("a"), {"result": "fail", "error": "boom"})
        other = self.node.trigger(self.path, "a")
        self.assertIn(f"would cancel run {other}", self.call("POST", f"runs/{failed}/retry-plan", {})["refusal"])
        self.refused(409, "run_live", "POST", f"runs/{failed}/retry", {})
        self.assertEqual(self.get(f"runs/{other}")["state"], "pending")

    def test_a_namespace_with_contents_is_deleted_only_by_force(self):
        self.call("PUT", "secrets/key", {"value": "hush"})
        self.call("PUT", "alerts/failing", {"when": {"consecutive_failures": 1}})
        grants = [{"role": "viewer", "namespace": self.namespace}]
        self.node.call("POST", "/v1/tokens", {"name": self.namespace, "grants": grants})
        self.assertEqual(self.node.get(self.path)["contents"], {"secrets": 1, "alert_rules": 1, "token_grants": 1})
        status, problem = self.node.send("DELETE", self.path)
        self.assertEqual((status, problem["code"]), (409, "namespace_not_empty"))
        self.assertIn("alert rules: 1, secrets: 1, token grants: 1", problem["detail"])
        self.node.call("DELETE", f"{self.path}?force=true")

    def test_the_preview_of_an_update_has_no_occurrence_that_would_not_fire(self):
        task = self.put("a", schedules=[{"every": "1h"}])
        definition = {"name": "a", "target": {"queue": {"name": "q"}}, "schedules": [{"at": PAST}]}
        previewed = self.call("POST", "preview", {**definition, "id": task["id"]})["items"]
        written = self.call("PUT", "tasks/a", definition)
        self.assertEqual((previewed, written["state"], self.runs("a")), ([], "finished", []))

    def test_the_dry_run_of_a_rollback_has_the_next_occurrence(self):
        self.put("a", schedules=[{"at": FUTURE}])
        self.put("a")
        planned = self.call("POST", "tasks/a/rollback?dry_run=true", {"version": 1})
        self.assertEqual(planned["next"], self.call("POST", "tasks/a/rollback", {"version": 1})["next"])

    def test_a_preview_refuses_a_bad_name(self):
        definition = {"name": "a b", "target": {"queue": {"name": "q"}}}
        self.assertEqual(self.refused(400, "invalid_field", "POST", "preview", definition)["field"], "name")

    def test_a_cancelled_delayed_job_keeps_its_times(self):
        self.put("a")
        run = self.call("POST", "tasks/a/trigger", {"delay": "1d"})["run"]
        before = self.get(f"runs/{run}")
        self.call("POST", f"runs/{run}/cancel")
        after = self.get(f"runs/{run}")
        self.assertEqual((after["due_at"], after["submitted_at"]), (before["due_at"], before["fired_at"]))


class EventMatches(EventCase):
    def latest(self):
        wait_for("an empty backlog", lambda: self.inbox()["backlog"] == 0)
        number = self.get("cloudevents?type=order")["items"][0]["campanilenumber"]
        return {match.pop("task"): match for match in self.node.items(f"{self.path}/cloudevents/{number}/matches")}

    def test_each_task_has_its_run_or_the_reason_why_it_has_none(self):
        self.listen("runs")
        self.listen("filtered", on(when="event.data.total > 100"))
        self.listen("delayed", on(delay="1h"))
        self.listen("soon", on(delay="1s"))
        self.listen("deduplicated", dedup={"key": "k", "ttl": "1h"})
        self.listen("paused", state="paused")
        self.listen("unrelated", on("payment"))
        self.send(event(data={"total": 1}), event(data={"total": 2}, id="second"))
        self.listen("later")
        wait_for("the short delay to end", lambda: len(self.runs("soon")) == 2)
        matches = self.latest()
        self.assertCountEqual(matches, ["runs", "filtered", "delayed", "soon", "deduplicated", "paused"])
        for task in ("runs", "soon"):
            self.assertEqual(self.get(f"runs/{matches[task]['run']}")["event"]["id"], "second")
        self.assertEqual(matches["filtered"], {"detail": "the trigger's `if` is false"})
        self.assertEqual(matches["delayed"]["state"], "delayed")
        self.assertEqual(matches["deduplicated"], {"reason": "deduplicated"})
        self.assertEqual(matches["paused"], {"state": "unfired", "reason": "paused"})

        self.call("POST", "tasks/paused/resume")
        self.call("POST", "tasks/paused/matches/replay", {})
        replayed = self.latest()["paused"]["run"]
        self.assertEqual(self.get(f"runs/{replayed}")["event"]["id"], "second")
        self.assertRegex(self.cli("event", "matches", "second"), rf"paused +{replayed} +pending")

    def test_the_list_spans_pages_and_keeps_a_task_that_has_lost_its_trigger(self):
        names = [f"task-{number}" for number in range(5)]
        self.send_batch(
            "tasks", [{"name": name, "target": {"queue": {"name": "q"}}, "triggers": [on()]} for name in names]
        )
        self.send(event())
        self.settle()
        self.listen(names[0], on("payment"))
        pages = [self.get("cloudevents/0/matches?limit=3")]
        while token := pages[-1].get("next_page_token"):
            pages.append(self.get(f"cloudevents/0/matches?limit=3&page_token={token}"))
        self.assertGreater(len(pages), 1)
        self.assertCountEqual([match["task"] for page in pages for match in page["items"] if "run" in match], names)

    def test_an_unknown_event_is_an_error(self):
        self.refused(410, "events_gone", "GET", "cloudevents/7/matches")
        self.assertIn("no recent event", self.cli("event", "matches", "missing", status=1))


class SignIn(Case):
    def test_a_sign_in_is_audited_and_the_question_before_it_is_not(self):
        self.start()
        self.assertEqual(self.node.send("GET", "/v1/session", None, {"authorization": ""})[0], 401)
        self.node.call("POST", "/v1/session")
        rows = wait_for("an audit row", lambda: self.node.items("/v1/audit"))
        self.assertEqual([(row["by"], row["did"]) for row in rows], [("file:admin", "sign_in")])
