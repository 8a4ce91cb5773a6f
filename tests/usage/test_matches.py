"""Events that have matched a task and have no run can be listed, cancelled and replayed."""

import json

from support.case import warnings
from support.events import PAYMENT, EventCase, event, on
from support.harness import wait_for
from support.workflows import workflow


def orders(count):
    return [event(data={"id": n, "total": n}, id=str(n)) for n in range(count)]


class MatchCase(EventCase):
    def kept(self, task="a"):
        return [(one["event"]["id"], one["state"], one.get("reason")) for one in self.matches(task)]

    def send_in_pause(self, *events):
        self.call("POST", "tasks/a/pause")
        self.send(*events)
        self.matches("a")
        return self.call("POST", "tasks/a/resume")

    def replay(self, **selection):
        return self.call("POST", "tasks/a/matches/replay", selection)

    def fired(self):
        """Claims all runs, and returns the ids of their events."""
        self.settle()
        return sorted(lease["event"]["id"] for lease in self.claim())


class Replay(MatchCase):
    def test_the_events_of_a_pause_fire_once_even_after_their_window(self):
        self.node.call("PUT", self.path, {"quota": {"event_window": "1s"}})
        self.listen("a")
        self.assertEqual(warnings(self.call("POST", "tasks/a/pause")), ["events_not_fired"])
        self.send(*orders(10))
        wait_for("the events to expire", lambda: self.inbox()["stored"] == 0)
        self.assertEqual(self.kept(), [(str(n), "unfired", "paused") for n in range(10)])
        self.assertIn("resume", self.refused(400, "invalid_field", "POST", "tasks/a/matches/replay", {})["detail"])
        self.call("POST", "tasks/a/resume")
        self.assertEqual((self.runs("a"), self.inbox()["unfired"]), ([], 10))
        self.assertEqual([self.replay(), self.replay()], [{"done": 10, "left": {}}, {"done": 0, "left": {}}])
        self.assertCountEqual([lease["payload"] for lease in self.take(*"a" * 10)], [one["data"] for one in orders(10)])
        self.assertEqual((self.kept(), self.inbox().get("unfired")), ([], None))

    def test_the_command_line_shows_and_replays_them(self):
        self.listen("a")
        self.assertIn("campanile event replay a", self.cli("task", "pause", "a"))
        self.send(*orders(3))
        self.settle()
        self.assertIn("resume it", self.cli("event", "replay", "a", status=1))
        self.cli("task", "resume", "a")
        self.assertRegex(self.cli("event", "pending", "a"), r"unfired .* order +2 +paused")
        for verb in ("show", "why"):
            self.assertIn("3 unfired; see `campanile event pending a`", self.cli("task", verb, "a"))
        for flags, printed in [(["--id", "1"], "1 event"), ([], "2 events")]:
            self.assertEqual(self.cli("event", "replay", "a", *flags), f"replayed {printed}\n")
        self.assertEqual(json.loads(self.cli("event", "replay", "a", "--json")), {"done": 0, "left": {}})
        self.assertEqual(self.fired(), list("012"))
        self.assertNotIn("unfired", self.cli("task", "show", "a"))

    def test_a_resume_warns_of_the_events_that_did_not_fire(self):
        self.listen("a")
        self.assertEqual(warnings(self.send_in_pause()), [])
        self.assertEqual(warnings(self.send_in_pause(event())), ["events_unfired"])

    def test_a_replay_selects_by_the_reason(self):
        self.listen("a")
        self.send_in_pause(event())
        self.assertEqual(self.replay(reason="rejected"), {"done": 0, "left": {}})
        for reason, printed in [("filter_error", "0 events"), ("paused", "1 event")]:
            self.assertEqual(self.cli("event", "replay", "a", "--because", reason), f"replayed {printed}\n")

    def test_listing_needs_the_permission_to_read_and_the_rest_that_to_run(self):
        self.listen("a")
        self.send_in_pause(*orders(2))
        viewer, submitter, worker = (self.caller(role)[1] for role in ("viewer", "submitter", "worker"))
        self.refused(403, "forbidden", "GET", "tasks/a/matches", token=worker)
        self.assertEqual(len(self.send_as(viewer, "GET", f"{self.path}/tasks/a/matches")[1]["items"]), 2)
        for verb, name in [("replay", "0"), ("cancel", "1")]:
            self.refused(403, "forbidden", "POST", f"tasks/a/matches/{verb}", {}, viewer)
            self.refused(404, "task_not_found", "POST", f"tasks/b/matches/{verb}", {})
            answer = self.send_as(submitter, "POST", f"{self.path}/tasks/a/matches/{verb}", {"id": name})
            self.assertEqual(answer, (200, {"done": 1, "left": {}}))
        self.assertEqual(self.fired(), ["0"])

    def test_a_corrected_filter_decides_which_events_fire(self):
        self.listen("a", on(when="event.data.totl > 1"))
        self.send(*orders(5))
        self.assertEqual(self.kept(), [(str(n), "unfired", "filter_error") for n in range(5)])
        self.assertRegex(self.diagnosis(), "task a .* 5 events did not fire it")
        self.assertRegex(self.cli("event", "replay", "a", status=1), "replayed 0 events\nkept 5 events: .*totl")
        self.assertIn("events_unfired", warnings(self.listen("a", on(when="event.data.total > 1"))))
        self.assertRegex(self.cli("event", "replay", "a", status=1), "replayed 3 events\nkept 2 events: .*do not match")
        self.assertEqual(self.fired(), list("234"))
        self.assertEqual(self.cli("event", "cancel", "a", "--state", "unfired"), "cancelled 2 events\n")
        self.assertNotIn("task a", self.diagnosis())

    def test_an_alert_fires_for_a_bad_filter_and_not_for_a_pause(self):
        self.call("PUT", "alerts/r", {"when": {"unfired_events": "1h"}})
        self.listen("a")
        self.send_in_pause(event())
        self.listen("typo", on(when="event.data.totl > 1"))
        self.send(*orders(1))
        self.assertEqual([alert["task"] for alert in self.alerts("r")], ["typo"])
        self.call("PUT", "alerts/r", {"when": {"unfired_events": "1ms"}})
        wait_for("the alert to resolve", lambda: self.get("alerts/r")["alerts"] == [])

    def test_events_that_find_no_room_stay_for_the_next_replay(self):
        for quota, overlap in [({}, "skip"), ({"live_runs": 1}, "allow")]:
            self.listen("a", overlap=overlap)
            self.send_in_pause(event(data=1), event(data=2))
            self.node.call("PUT", self.path, {"quota": quota})
            for payload, left in [(1, [1]), (2, [])]:
                answer = self.replay()
                self.assertEqual((answer["done"], list(answer["left"].values())), (1, left), overlap)
                (lease,) = self.take("a")
                self.assertEqual(lease["payload"], payload)
                self.complete([lease])

    def test_an_event_that_is_withdrawn_during_a_pause_is_not_replayed(self):
        self.listen("a", on(delay="200ms", unless=PAYMENT))
        self.send_in_pause(*orders(2), event("payment", {"order": 0}))
        self.assertEqual(self.outcomes("a"), [("0", "withdrawn"), ("1", "paused")])
        self.assertEqual((self.replay()["done"], self.fired()), (1, ["1"]))

    def test_a_replay_releases_a_delayed_match_of_a_pause_without_firing_it(self):
        self.listen("a", on(delay="1h"))
        self.send_in_pause(*orders(1))
        self.assertEqual(self.kept(), [("0", "delayed", "paused")])
        self.assertEqual([self.replay()["done"], self.replay()["done"]], [1, 0])
        self.assertEqual((self.kept(), self.runs("a")), ([("0", "delayed", None)], []))

    def test_a_replay_needs_force_if_the_event_of_unless_has_come(self):
        self.listen("a", on(when="event.data.totl >= 0", delay="1ms", unless=PAYMENT))
        self.send(*orders(2), event("payment", {"order": 0}))
        self.settle()
        self.listen("a", on(delay="1ms", unless=PAYMENT))
        self.assertIn("`unless` has come since", self.cli("event", "replay", "a", status=1))
        self.assertEqual(self.fired(), ["1"])
        self.assertIn("replayed 1 event", self.cli("event", "replay", "a", "--force"))
        self.assertEqual(self.fired(), ["0"])

    def test_a_replay_needs_force_if_the_window_no_longer_tells(self):
        self.node.call("PUT", self.path, {"quota": {"event_window": "1s"}})
        self.listen("a", on(when="event.data.totl >= 0", delay="1ms", unless=PAYMENT))
        self.send(*orders(1))
        wait_for("the event to expire", lambda: self.inbox()["stored"] == 0)
        self.listen("a", on(delay="1ms", unless=PAYMENT))
        self.assertIn("`unless` may have come unnoticed", self.cli("event", "replay", "a", status=1))

    def test_a_replayed_workflow_sees_the_events_since_its_own(self):
        self.listen("a", target=workflow({"paid": {"event": {**PAYMENT, "key": "payload.id"}}}))
        self.send_in_pause(*orders(1), event("payment", {"order": 0}))
        self.replay()
        (run,) = self.runs("a")
        self.finished(run["id"], "succeeded")


class Pending(MatchCase):
    def test_matches_are_listed_by_state_and_in_pages(self):
        for task in "ab":
            self.listen(task, on(when="event.data.total >= 0", delay="1h"))
        self.send(event(id="bad", data={}), *orders(4))
        expected = [*((str(n), "delayed", None) for n in range(4)), ("bad", "unfired", "filter_error")]
        self.assertEqual(self.kept(), expected)
        pages = [self.get("tasks/a/matches?limit=2")]
        while token := pages[-1].get("next_page_token"):
            pages.append(self.get(f"tasks/a/matches?limit=2&page_token={token}"))
        self.assertEqual(
            [[one["event"]["id"] for one in page["items"]] for page in pages], [["0", "1"], ["2", "3"], ["bad"]]
        )
        (unfired,) = self.get("tasks/a/matches?state=unfired")["items"]
        self.assertIn("total", unfired["detail"])
        self.assertGreater(unfired["expires_at"], pages[0]["items"][0]["due_at"])
        self.assertIn("4 delayed, 1 unfired", self.cli("task", "show", "a"))
        self.assertIn("there are more", self.cli("event", "pending", "a", "--limit", "4"))

    def test_a_cancelled_match_is_withdrawn_from_its_task_alone(self):
        for task in "ab":
            self.listen(task, on(delay="1h"))
        self.send(*orders(3))
        self.matches("a")
        self.assertIn("--all", self.cli("event", "cancel", "a", status=2))
        self.assertEqual(self.cli("event", "cancel", "a", "--id", "1"), "cancelled 1 event\n")
        self.assertEqual([[name for name, *_ in self.kept(task)] for task in "ab"], [list("02"), list("012")])
        self.assertEqual(self.cli("event", "cancel", "a", "--all"), "cancelled 2 events\n")
        self.cli("event", "cancel", "b", "--state", "delayed")
        self.assertEqual(self.outcomes("a"), [(name, "withdrawn") for name in "012"])

    def test_the_command_line_follows_the_pages_of_a_replay_and_a_cancellation(self):
        self.listen("a")
        self.listen("later", on(delay="1h"))
        self.call("POST", "tasks/a/pause")
        events = orders(1100)
        self.send(*events[:1000])
        self.send(*events[1000:])
        self.assertEqual(len(self.matches("a")), 1100)
        self.call("POST", "tasks/a/resume")
        self.assertEqual(len(json.loads(self.cli("event", "pending", "later", "--limit", "2000", "--json"))), 1100)
        self.assertEqual(self.cli("event", "cancel", "later", "--all"), "cancelled 1100 events\n")
        self.assertEqual(self.cli("event", "replay", "a"), "replayed 1100 events\n")
        self.assertCountEqual(self.fired() + self.fired(), [one["id"] for one in events])

    def test_a_task_with_matches_is_deleted_only_on_request(self):
        self.listen("a", on(when="event.data.total >= 0", delay="1h"))
        self.send(event(data={}), *orders(2))
        self.matches("a")
        self.assertIn("has 3 events", self.cli("task", "delete", "a", status=1))
        self.cli("task", "delete", "a", "--cancel-runs")
        wait_for("room in the quota", lambda: (self.inbox()["pending"], self.inbox().get("unfired")) == (0, None))
        self.listen("a")
        self.assertEqual(self.kept(), [])
        self.cli("task", "delete", "a")
