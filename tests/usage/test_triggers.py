"""Triggers fire tasks for events, at once or after a delay, and steps wait for events."""

import json
from datetime import datetime, timedelta

import pytest

from support.case import QUEUE
from support.events import PAYMENT, EventCase, event, on
from support.harness import DEADLINE_SECONDS, wait_for
from support.workflows import FAIL, step, workflow


class Triggers(EventCase):
    @pytest.mark.short
    def test_type_source_and_filter_select_events(self):
        self.listen("big", on("shop.order", "event.data.total > 1000"))
        self.listen("any", on("shop.*"), on("shop.order"))
        self.listen("app", on("shop.*", source="/app"))
        results = self.send(
            event("shop.order", {"total": 1000.5}, id="big"),
            event("shop.order", {"total": 5}, id="small", source="/app"),
            event("shop.order", {}, id="bad"),
            event("shopping", id="other"),
        )
        self.assertEqual([result["matched"] for result in results], [3, 3, 3, 0])
        self.assertEqual(self.outcomes("big"), [("bad", "filter_error"), ("big", "fired")])
        self.assertIn("total", next(one["detail"] for one in self.ledger("big") if "reason" in one))
        self.assertEqual(self.outcomes("any"), [("bad", "fired"), ("big", "fired"), ("small", "fired")])
        self.assertEqual(self.outcomes("app"), [("small", "fired")])

    def test_a_bad_trigger_is_refused(self):
        for trigger in [on(""), on("a.*.b"), on(when="event.data >"), on(when="payload.x"), on(unless={"type": "b"})]:
            status, problem = self.node.send("PUT", f"{self.path}/tasks/a", {"triggers": [trigger], "target": QUEUE})
            self.assertIn(status, (400, 422), trigger)
            self.assertIn("triggers", problem["field"])

    def test_one_event_fires_each_of_20_tasks_once(self):
        self.fire_many_tasks(20)

    @pytest.mark.long
    def test_one_event_fires_each_of_2500_tasks_once(self):
        self.fire_many_tasks(2500)

    def fire_many_tasks(self, count):
        documents = (json.dumps({"name": f"task-{n}", "triggers": [on()], "target": QUEUE}) for n in range(count))
        self.cli("apply", "-f", "-", stdin="\n".join(documents))
        self.assertEqual(self.send(event())[0]["matched"], count)
        self.settle()
        tasks = [run["task"] for _ in range(4) for run in self.claim()]
        self.assertCountEqual(tasks, [f"task-{n}" for n in range(count)])

    def test_an_event_meets_the_triggers_of_its_time(self):
        self.send(event(id="before"))
        self.listen("a")
        self.send(event(id="during"))
        self.listen("a", on("other"))
        self.assertEqual(self.send(event(id="after"))[0]["matched"], 0)
        self.assertEqual(self.outcomes("a"), [("during", "fired")])

    def test_the_policies_of_a_task_apply_and_stand_in_its_ledger(self):
        self.listen("paused")
        self.call("POST", "tasks/paused/pause")
        self.listen("single", overlap="skip")
        self.listen("keyed", dedup={"key": "{{ payload.key }}", "ttl": "1h"})
        self.send(event(data={"key": 1}, id="1"), event(data={"key": 1}, id="2"), event(data={}, id="3"))
        self.assertEqual({reason for _, reason in self.outcomes("paused")}, {"paused"})
        self.assertEqual(self.outcomes("single"), [("1", "fired"), ("2", "overlap"), ("3", "overlap")])
        self.assertEqual(self.outcomes("keyed"), [("1", "fired"), ("2", "deduplicated"), ("3", "rejected")])

    def test_a_task_fires_by_the_clock_and_by_events(self):
        self.listen("a", schedules=[{"delay": "1ms"}])
        self.complete(self.take("a"))
        self.send(event())
        self.take("a")
        self.assertCountEqual([run["origin"] for run in self.runs("a")], ["schedule", "event"])

    def test_a_later_event_withdraws_only_the_match_with_its_key(self):
        self.listen("a", on(delay="1s", unless=PAYMENT))
        orders = [event(data={"id": n}, id=str(n)) for n in (1, 2, 3)]
        self.send(event("payment", {"order": 3}), *orders, event("payment", {"order": 1.0}), event("payment", {}))
        self.assertEqual(self.outcomes("a"), [("1", "withdrawn"), ("2", "fired"), ("3", "fired")])
        accepted = datetime.fromisoformat(self.get("cloudevents")["items"][0]["campanileaccepted"])
        for run in self.runs("a"):
            self.assertEqual(datetime.fromisoformat(run["scheduled_at"]) - accepted, timedelta(seconds=1))
            self.assertGreaterEqual(run["fired_at"], run["scheduled_at"])

    def test_the_last_event_of_a_key_wins(self):
        self.listen("a", on(debounce={"key": "event.subject", "wait": "500ms"}))
        self.send(*(event(id=name, subject=name[0]) for name in ("x1", "y1", "x2", "x3")))
        self.assertEqual(
            self.outcomes("a"), [("x1", "debounced"), ("x2", "debounced"), ("x3", "fired"), ("y1", "fired")]
        )

    def test_a_series_of_events_is_due_at_its_longest_wait(self):
        def due_and_accepted():
            self.send(event())
            (found,) = self.matches("a")
            return datetime.fromisoformat(found["due_at"]), datetime.fromisoformat(found["accepted_at"])

        self.listen("a", on(debounce={"wait": "1h", "max_wait": "3600050ms"}))
        due, first = due_and_accepted()
        self.assertEqual(due - first, timedelta(hours=1))
        wait_for("a later event", lambda: due_and_accepted()[1] - first > timedelta(milliseconds=50))
        self.assertEqual(due_and_accepted()[0] - first, timedelta(hours=1, milliseconds=50))

    def test_a_task_fires_while_events_keep_coming(self):
        self.listen("a", on(debounce={"wait": "500ms", "max_wait": "500ms"}))
        wait_for("two runs", lambda: self.send(event()) and len(self.runs("a")) >= 2)
        self.assertEqual({reason for _, reason in self.outcomes("a")}, {"debounced", "fired"})

    def test_the_longest_wait_is_not_below_the_wait(self):
        task = {"triggers": [on(debounce={"wait": "2s", "max_wait": "1s"})], "target": QUEUE}
        problem = self.node.send("PUT", f"{self.path}/tasks/a", task)[1]
        self.assertEqual(problem["field"], "triggers[0].debounce.max_wait")

    def test_triggers_have_their_own_debounce_keys_unless_they_share_them(self):
        keyed = {"key": "event.data.id", "wait": "1h"}
        for task, debounce in [("own", keyed), ("shared", {**keyed, "shared": True}), ("keyless", {"wait": "1h"})]:
            self.listen(task, on("user", debounce=debounce), on("order", debounce=debounce))
        self.send(*(event(kind, {"id": 1}, id=kind) for kind in ("user", "order")))
        for task, waiting in [("own", ["user", "order"]), ("shared", ["order"]), ("keyless", ["order"])]:
            self.assertEqual([one["event"]["id"] for one in self.matches(task)], waiting, task)

    def test_debounce_keys_follow_their_triggers_when_those_change_places(self):
        triggers = [on(kind, debounce={"key": "event.data.id", "wait": "1h"}) for kind in ("user", "order")]
        self.listen("a", *triggers)
        self.send(event("user", {"id": 1}, id="first"))
        self.listen("a", *reversed(triggers))
        self.send(event("order", {"id": 1}, id="order"), event("user", {"id": 1}, id="second"))
        self.assertEqual([one["event"]["id"] for one in self.matches("a")], ["order", "second"])

    def test_doctor_names_an_event_for_which_match_fails(self):
        self.listen("a", on(delay="1h", unless=PAYMENT))
        self.send(event(data={"id": 1}), event("payment", {"order_id": 1}, id="misspelt"))
        self.assertEqual(len(self.matches("a")), 1)
        self.assertRegex(self.diagnosis(), "event misspelt .* raised an error")

    def test_pending_matches_have_a_quota(self):
        self.node.call("PUT", self.path, {"quota": {"pending_events": 1}})
        self.listen("a", on(delay="500ms"))
        self.send(event(id="1"), event(id="2"))
        self.assertEqual(self.outcomes("a"), [("1", "fired"), ("2", "rejected")])


class Steps(EventCase):
    def begin_order(self, number, **fields):
        wait = {"needs": ["pack"], "event": {**PAYMENT, "key": "payload.id"}, **fields}
        return self.begin({"pack": step(), "paid": wait}, {"id": number})

    @pytest.mark.short
    def test_a_step_takes_the_event_with_its_key(self):
        run = self.begin_order(1)
        self.complete(self.take("pack"))
        self.step_in(run, "paid", "running")
        self.send(event("payment", {"order": 2}), event("payment", {"order": 1, "amount": 40}))
        self.finished(run, "succeeded")
        self.assertEqual(self.steps(run)["paid"]["output"], {"order": 1, "amount": 40})

    def test_a_step_sees_the_events_since_its_run_began(self):
        self.send(event("payment", {"order": 1, "try": 0}))
        run = self.begin_order(1)
        self.send(*(event("payment", {"order": 1, "try": n}) for n in (1, 2)))
        self.work(run, "succeeded")
        self.assertEqual(self.steps(run)["paid"]["output"]["try"], 1)
        self.settle()

    def test_a_step_without_its_event_times_out_or_is_cancelled(self):
        self.work(self.begin_order(1, timeout="200ms"), "failed")
        run = self.begin_order(2)
        self.send(event("payment", {"order": 3}))
        wait_for("a kept event", lambda: self.inbox()["pending"] == 1)
        self.call("POST", f"runs/{run}/cancel")
        self.finished(run, "cancelled")
        # Events are kept for a retry, until they fill half of the quota.
        self.assertEqual(self.inbox()["pending"], 1)
        self.node.call("PUT", self.path, {"quota": {"pending_events": 2}})
        for _ in range(2):
            self.send(event("payment", {"order": 3}))
        self.settle()

    def test_a_workflow_that_an_event_starts_sees_the_next_event_of_its_batch(self):
        self.listen("w", target=workflow({"paid": {"event": {**PAYMENT, "key": "payload.id"}}}))
        self.send(event(data={"id": 1}), event("payment", {"order": 1}))
        self.finished(wait_for("a run", lambda: self.runs("w"))[0]["id"], "succeeded")

    def test_two_steps_in_a_row_need_two_events(self):
        approval = {"event": {"type": "approval"}}
        run = self.begin({"first": approval, "second": {"needs": ["first"], **approval}})
        self.send(event("approval", 1))
        self.step_in(run, "second", "running")
        self.send(event("approval", 2))
        self.finished(run, "succeeded")
        self.assertEqual({name: one["output"] for name, one in self.steps(run).items()}, {"first": 1, "second": 2})

    def test_a_delayed_workflow_sees_the_events_since_its_own(self):
        self.listen("w", on(delay="300ms"), target=workflow({"paid": {"event": {**PAYMENT, "key": "payload.id"}}}))
        early, timely = (event("payment", {"order": 1, "try": n}) for n in (0, 1))
        self.send(early, event(data={"id": 1}), timely)
        run = wait_for("a run", lambda: self.runs("w"))[0]["id"]
        self.finished(run, "succeeded")
        self.assertEqual(self.steps(run)["paid"]["output"]["try"], 1)


class OwnEvents(EventCase):
    def test_none_is_made_while_nothing_listens(self):
        self.put("a")
        self.trigger("a")
        self.complete(self.take("a"))
        self.assertEqual(self.get("cloudevents")["items"], [])

    def test_tasks_react_to_runs_changes_and_missed_occurrences(self):
        self.listen("watch", on("campanile.*", "event.subject != 'watch'"))
        self.put("a")
        self.assertEqual(self.take("watch")[0]["payload"]["change"], "created")
        run = self.trigger("a")
        self.complete(self.take("a"), FAIL)
        (lease,) = self.take("watch")
        self.assertEqual((lease["event"]["type"], lease["payload"]["run"]), ("campanile.run.failed", run))
        self.call("PUT", "queues/idle", {})
        self.put("late", {"queue": {"name": "idle"}}, start_by="1ms", schedules=[{"delay": "1ms"}])
        kinds = [lease["event"]["type"] for lease in self.take("watch", "watch")]
        self.assertCountEqual(kinds, ["campanile.task.changed", "campanile.occurrence.missed"])

    def test_tasks_that_trigger_each_other_stop(self):
        for name, other in ("ab", "ba"):
            self.listen(name, on("campanile.run.succeeded", f"event.subject == '{other}'"))
        self.trigger("a")
        for name in "ababababa":
            self.complete(self.take(name))
        self.assertEqual([one.get("reason") for one in self.ledger("b")], [None] * 4 + ["chain_too_deep"])

    def work_off(self, result=None):
        """Completes runs until they start no more, and returns their tasks."""
        tasks = []
        while leases := self.settle() or self.claim():
            tasks += [lease["task"] for lease in leases]
            self.complete(leases, result)
        return tasks

    def test_tasks_that_all_report_each_other_stop_after_two_rounds(self):
        self.put("job")
        for count in (3, 4):
            names = [f"report-{n}" for n in range(count)]
            for name in names:
                self.listen(name, on("campanile.run.failed", f"event.subject != '{name}'"))
            self.trigger("job")
            self.assertCountEqual(self.work_off(FAIL), ["job", *names * count])
            self.assertEqual({one["reason"] for one in self.matches(names[-1])}, {"chain_too_deep"})

    def test_a_straight_chain_runs_to_its_end(self):
        self.put("link-0")
        for n in range(1, 11):
            self.listen(f"link-{n}", on("campanile.run.succeeded", f"event.subject == 'link-{n - 1}'"))
        self.trigger("link-0")
        self.assertEqual(self.work_off(), [f"link-{n}" for n in range(11)])

    def test_the_success_of_a_callback_makes_no_event(self):
        callback, received = self.receiver()
        self.listen("watch", on("campanile.run.succeeded", "event.subject != 'watch'"), callback=callback)
        self.put("a", callback=callback)
        self.trigger("a")
        for name in ("a", "watch"):
            self.complete(self.take(name))
            received.get(timeout=DEADLINE_SECONDS)
        wait_for("the callbacks to end", lambda: self.node.get(self.path)["live_runs"] == 0)
        self.assertEqual([one["subject"] for one in self.get("cloudevents?from=0")["items"]], ["a", "watch"])
        self.assertEqual(len(self.ledger("watch")), 1)


@pytest.mark.short
class Failover(EventCase):
    node_count = 3

    def test_accepted_events_and_delayed_matches_outlive_the_leader(self):
        self.listen("now", on(when="event.data >= 0"), retention={"runs": 1000})
        self.listen("later", on(delay="1s"), retention={"runs": 1000})
        events = [event(data=n, id=f"{n:03}") for n in range(300)]
        self.send(*events)
        leader = self.nodes[self.node.get("/v1/cluster")["leader"] - 1]
        leader.kill()
        self.node = next(node for node in self.nodes if node is not leader)
        self.assertTrue(all(result["duplicate"] for result in self.send(*events)))
        for task in ("now", "later"):
            self.assertEqual(self.outcomes(task), [(one["id"], "fired") for one in events])
