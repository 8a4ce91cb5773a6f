"""What receivers and workers see after a restore: repeats have the same id, a hold starts nothing, and waits go on."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from support.backups import BackupCase
from support.events import BATCH, event, on
from support.harness import BINARY, DEFAULT, HOST, KEY_ARGUMENTS, Receiver, create_keys, unique, wait_for
from support.workflows import FAIL, fence, step, succeed, workflow

TASKS = f"{DEFAULT}/tasks"
TIME = "2026-01-01T00:00:00Z"
AT_MOST_ONCE = {"delivery": "at_most_once"}


def wait_until(instant):
    wait_for("the time to pass", lambda: time.time() > instant)


class WorkCase(BackupCase):
    """`self.seen` has the name and the id of each piece of work that the receiver or the worker got."""

    def setUp(self):
        super().setUp()
        self.seen = []
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.url = self.enterContext(Receiver(self.answer)).url
        self.addCleanup(self.may_answer.set)

    def answer(self, request):
        details = [request.headers[f"campanile-{name}"] for name in ("item", "part-index", "event-source")]
        self.seen.append((" ".join(filter(None, [request.path[1:], *details])), request.headers["webhook-id"]))
        self.may_answer.wait()
        return 204, b"", {}

    def start(self, *arguments):
        super().start(*arguments)
        self.call("PUT", "queues/q", {})

    def hook(self, name):
        return {"http": {"url": f"{self.url}/{name}"}}

    def call(self, method, path, body=None):
        return self.node.call(method, f"{DEFAULT}/{path}", body)

    def trigger(self, task, payload=None):
        return self.node.trigger(DEFAULT, task, payload)

    def send(self, *events):
        return self.node.call("POST", f"{DEFAULT}/cloudevents", events, BATCH)["results"]

    def work(self, result=lambda lease: succeed()):
        """Completes the runs that wait in the queue."""
        request = {"worker": "w", "claim_id": unique(), "queues": ["q"], "max": 100, "wait": "100ms", "lease": "5m"}
        for lease in self.call("POST", "claims", request)["runs"]:
            self.seen.append((f"worker {lease.get('workflow', {}).get('step', lease['task'])}", lease["occurrence"]))
            self.call("POST", "heartbeats", {"worker": "w", "runs": [fence(lease)]})
            self.node.complete(DEFAULT, "w", [fence(lease)], result(lease))

    def drain(self, names, **options):
        """Works until exactly this work is done. Returns it with its ids, and forgets it."""

        def is_done():
            self.work(**options)
            return len(set(self.seen)) >= len(names) and self.node.get("/v1/cluster")["live_runs"] == 0

        try:
            wait_for("all work", is_done)
        finally:
            self.assertEqual(sorted(name for name, _ in set(self.seen)), sorted(names))
        seen = set(self.seen)
        self.seen[:] = []
        return seen

    def expect_distinct(self, work):
        self.assertEqual(len({identifier for _, identifier in work}), len(work), sorted(work))

    def preview(self):
        items = self.node.get("/v1/cluster/resume/preview")["items"]
        return sorted((item["task"], item["action"], item["count"]) for item in items)

    def state(self, run):
        return self.call("GET", f"runs/{run}")["state"]


class Ids(WorkCase):
    def define(self):
        """Gives a held cluster every kind of work that has a cause. Returns the names of all that will be delivered."""
        hook = self.hook
        self.put("shared", hook("shared"), overlap="allow")
        self.put("sharded", hook("shard"), shards=2, overlap="allow")
        inner = step(target=hook("inner"), undo={"target": hook("undo-inner")})
        self.put("child", workflow({"step": inner}), overlap="allow")
        steps = {
            "step": step(target=hook("step"), undo={"target": hook("undo")}),
            "each": step(
                target=hook("item"),
                for_each={"items": "['same', 'same']"},
                undo={"target": hook("undo-item"), "per_item": True},
            ),
            "poll": step(target=hook("round"), repeat={"until": "false", "every": "100ms", "max": 3}, optional=True),
            "first": step(task="shared"),
            "second": step(task="shared"),
            "parts": step(task="sharded"),
            "child": step(task="child"),
        }
        steps["fail"] = step(*steps)
        target = workflow(steps, {"last": step(target=hook("finally"))})
        self.put(
            "flow", target, schedules=[{"delay": "100ms"}, {"every": "1d"}], overlap="allow", catch_up={"grace": "1h"}
        )
        self.trigger("flow")
        flow = ["step", "undo", "item 0", "item 1", "undo-item 0", "undo-item 1", *["round"] * 3, "shared", "shared"]
        flow += ["shard 0", "shard 1", "inner", "undo-inner", "worker fail", "finally"]

        self.put("other", hook("other"), overlap="allow")
        self.put("head", on_success="shared", on_end="other", callback=hook("callback")["http"], overlap="allow")
        self.put(
            "own", hook("own"), triggers=[on("campanile.run.succeeded", "event.subject == 'head'")], overlap="allow"
        )
        self.trigger("head")
        self.trigger("head")
        head = ["worker head", "shared", "other", "callback", "own /campanile/tasks/head"]

        self.put("daily", hook("day"), schedules=[{"cron": "0 0 1 1 *"}], overlap="allow")
        self.call("POST", "tasks/daily/backfills", {"from": "2020-01-01T00:00:00Z", "to": "2021-01-01T00:00:00Z"})
        self.put("job", hook("job"))
        self.call("POST", "tasks/job/trigger", {"delay": "100ms"})
        self.put("broken")
        self.broken = self.trigger("broken")

        self.put("listener", hook("event"), triggers=[on()], overlap="allow")
        self.put("event-flow", workflow({"a": step(target=hook("event-step"))}), triggers=[on()], overlap="allow")
        events = [f"{name} {source}" for name in ("event", "event-step") for source in ("/a", "/a", "/b")]
        return [*flow, *flow, *head, *head, "day", "day", "job", "worker broken", *events]

    def operate(self, names):
        """Does what the producers, the worker and an operator do after the backup."""

        def result(lease):
            return succeed() if lease["task"] == "head" else FAIL

        self.send(*(event(source=source, id=n, time=TIME) for source, n in [("/a", "1"), ("/a", "2"), ("/b", "1")]))
        self.cli("cluster", "resume")
        seen = self.drain(names, result=result)
        for _ in range(2):
            self.call("POST", f"runs/{self.broken}/retry", {})
            seen |= self.drain(["worker broken"], result=result)
        return seen

    def test_a_receiver_that_drops_repeated_ids_does_each_piece_of_work_once(self):
        self.start_held()
        names = self.define()
        self.backup()
        before = self.operate(names)
        self.assertEqual(len(before), len(names) + 2)
        self.expect_distinct(before)
        for _, identifier in before:
            self.assertRegex(identifier, r"^t\d+-\d+(-m\d+)?(_[0-9a-f]{8})?$")
        self.restore(self.location, resume=False)
        self.assertEqual(self.operate(names), before)

    def test_other_work_after_a_restore_never_has_the_id_of_lost_work(self):
        self.start()
        self.put("next", self.hook("successor"), overlap="allow")
        self.put("flow", workflow({"a": step(target=self.hook("step"))}), on_success="next")
        self.put("listener", self.hook("event"), triggers=[on()])
        self.put("daily", self.hook("day"), schedules=[{"cron": "0 0 1 1 *"}])
        self.put("done", self.hook("done"))
        done = self.ended("done", "succeeded")["id"]
        each = step("list", target=self.hook("item"), given="item", for_each={"items": "steps.list.output"})
        self.put("map", workflow({"list": step(), "each": each}))
        self.trigger("map")
        self.backup()
        seen = set(self.seen)
        self.seen.clear()
        for day in (1, 2):
            self.trigger("flow")
            self.send(event(id="1", time=f"2026-01-0{day}T00:00:00Z"))
            self.call("POST", "tasks/daily/backfills", {"from": "2020-01-01T00:00:00Z", "to": "2020-01-02T00:00:00Z"})
            self.call("POST", f"runs/{done}/retry", {"force": True})
            names = ["step", "successor", "event /shop", "day", "done", "worker list", "item 0"]
            found = self.drain(names, result=lambda _, day=day: succeed([day]))
            seen |= {(f"{name} on day {day}", identifier) for name, identifier in found if name != "worker list"}
            if day == 1:
                self.restore(self.location)
        self.expect_distinct(seen)

    def test_a_step_after_another_signal_is_other_work(self):
        self.start()
        pay = step("ask", target=self.hook("pay"), **{"with": {"to": "steps.ask.output.to"}})
        self.put("flow", workflow({"ask": {"signal": {}}, "pay": pay}))
        run = self.trigger("flow")
        self.backup()
        paid = []
        for name in ("first", "first", "second"):
            self.restore(self.location)
            self.call("POST", f"runs/{run}/steps/ask/signal", {"output": {"to": name}})
            paid.append(self.drain(["pay"]))
        self.assertEqual(paid[0], paid[1])
        self.assertNotEqual(paid[0], paid[2])

    def test_an_event_without_a_time_keeps_its_id_only_within_a_window(self):
        def deliver(identifier):
            wait_for("a new event", lambda: not self.send(event(id=identifier))[0]["duplicate"])
            return self.drain(["event /shop"])

        self.start()
        self.put("listener", self.hook("event"), triggers=[on()])
        self.cli("namespace", "quota", "default", "--event-window", "1d")
        self.backup()
        day = datetime.now(UTC).date()
        before = deliver("1")
        self.restore(self.location)
        after = deliver("1")
        if datetime.now(UTC).date() == day:
            self.assertEqual(after, before)
        self.cli("namespace", "quota", "default", "--event-window", "1s")
        self.assertNotEqual(deliver("2"), deliver("2"))

    def test_the_steps_that_a_retry_names_run_under_new_ids(self):
        self.start()
        self.put("flow", workflow({"a": step(target=self.hook("a")), "b": step("a")}))
        run = self.trigger("flow")
        seen = []
        seen += self.drain(["a", "worker b"], result=lambda _: FAIL)
        for start, names in [("failed", ["worker b"]), (["a"], ["a", "worker b"]), ("failed", ["worker b"])]:
            run = self.call("POST", f"runs/{run}/retry", {"from": start})["run"]
            seen += self.drain(names, result=lambda _: FAIL)
        self.expect_distinct(seen)


class Hold(WorkCase):
    def test_a_hold_starts_no_command_webhook_publish_or_claim(self):
        shell = ("--exec-shell", "--exec-concurrency", "1")
        gate = self.directory / "gate"
        started = self.directory / "started"
        self.addCleanup(gate.touch)
        script = f"echo run >> {started}; while [ -d {self.directory} -a ! -e {gate} ]; do sleep 0.05; done"
        self.start(*shell)
        self.put("command", {"exec": {"argv": [script], "shell": True}}, overlap="allow")
        self.put("hook", self.hook("hook"), overlap="allow", timeout="10m")
        self.put("queued", overlap="allow")
        self.put("listener", self.hook("event"), triggers=[on()])
        self.put("flow", workflow({"ok": step(signal={}), "then": step("ok", target=self.hook("step"))}))
        self.may_answer.clear()
        commands = [self.trigger("command") for _ in range(3)]
        flow, _, _ = (self.trigger(task) for task in ("flow", "hook", "queued"))
        wait_for("a command and a webhook in flight", lambda: started.exists() and self.seen)
        self.backup()
        gate.touch()
        self.may_answer.set()
        for run in commands:
            self.node.wait_for_run(DEFAULT, run, "succeeded")
        started.unlink()
        (in_flight,) = self.seen
        self.seen[:] = []

        self.restore(self.location, serve=(*KEY_ARGUMENTS, *shell), resume=False)
        broker = self.enterContext(socket.create_server((HOST, 0)))
        self.node.call("PUT", "/v1/brokers/bus", {"kind": "mqtt", "url": f"mqtt://{HOST}:{broker.getsockname()[1]}"})
        self.put("publish", {"publish": {"broker": "bus", "topic": "t"}}, retry={"max_attempts": 1})
        for task in ("command", "hook", "queued", "publish"):
            self.trigger(task)
        self.send(event())
        self.call("POST", f"runs/{flow}/steps/ok/signal", {})
        # Each claim waits for a second, in which the node could start all of this.
        for _ in range(2):
            self.assertEqual(self.node.claim(DEFAULT, "q", "w"), [])
        self.assertEqual((self.seen, started.exists()), ([], False))
        broker.setblocking(False)
        self.assertRaises(BlockingIOError, broker.accept)
        broker.close()
        with self.subTest("the dry run"):
            expected = [
                ("command", "repeat", 1),
                ("command", "start", 3),
                ("flow", "continue", 1),
                ("flow", "start", 1),
            ]
            expected += [("hook", "repeat", 1), ("hook", "start", 1), ("listener", "start", 1)]
            expected += [("publish", "start", 1), ("queued", "start", 2)]
            self.assertEqual(self.preview(), expected)
        with self.subTest("the explanation"):
            self.assertIn("resume", self.cli("run", "why", commands[-1]))

        self.cli("cluster", "resume")
        self.assertIn(in_flight, self.drain(["hook", "hook", "worker queued", "worker queued", "event /shop", "step"]))
        self.assertEqual(started.read_text().split(), ["run"] * 4)

    def test_the_dry_run_lists_what_the_resume_then_does(self):
        self.start_held()
        overdue = [{"delay": "100ms"}, {"delay": "200ms"}, {"every": "1d"}]
        self.put("fires", self.hook("fires"), schedules=overdue, catch_up={"grace": "1h"}, overlap="allow")
        self.put("skips", self.hook("skips"), schedules=overdue, catch_up={"policy": "skip", "grace": "1s"})
        self.put("job", self.hook("job"))
        self.call("POST", "tasks/job/trigger", {"delay": "100ms"})
        self.put("once", self.hook("once"), schedules=overdue, catch_up={"grace": "1h"}, **AT_MOST_ONCE)
        self.put("once-job", **AT_MOST_ONCE)
        jobs = [self.trigger("once-job"), self.call("POST", "tasks/once-job/trigger", {"delay": "100ms"})["run"]]
        self.put("listener", self.hook("event"), triggers=[on(delay="100ms")])
        self.send(event())
        all_late = time.time() + 1.3
        self.backup()
        wait_until(all_late)

        self.restore(self.location, resume=False)
        expected = [("fires", "fire", 2), ("job", "fire", 1), ("once", "miss", 2)]
        self.assertEqual(self.preview(), [*expected, ("once-job", "expire", 2), ("skips", "miss", 2)])
        printed = self.cli("cluster", "resume", "--dry-run")
        self.assertRegex(printed, r"(?s)expire +default +once-job +2 .*fire +default +fires +2 .*matched first: 1")
        self.assertTrue(self.node.get("/v1/cluster")["held"])
        self.assertIn("held after a restore", self.cli("task", "why", "fires"))
        self.trigger("once-job")
        self.cli("cluster", "resume")
        self.assertNotIn("held after a restore", self.cli("task", "why", "fires"))
        for job in jobs:
            self.node.wait_for_run(DEFAULT, job, "failed")
            self.assertIn("at_most_once", self.call("GET", f"runs/{job}")["error"])
        self.drain(["fires", "fires", "job", "event /shop", "worker once-job"])
        self.assertIn("not held", self.cli("cluster", "resume", "--dry-run"))

        self.restore(self.location, "--catch-up", "fire_once")
        self.drain(["fires", "skips", "once", "job", "event /shop", "worker once-job", "worker once-job"])

    @pytest.mark.long
    def test_the_dry_run_lists_a_task_that_was_changed_during_the_hold(self):
        self.start()
        fields = {"schedules": [{"every": "200ms"}], "catch_up": {"policy": "fire_all"}}
        self.put("tick", **fields)
        self.backup()
        self.restore(self.location, resume=False)
        wait_for("an overdue occurrence", lambda: ("tick", "fire") in [item[:2] for item in self.preview()])
        before = next(count for _, action, count in self.preview() if action == "fire")
        self.put("tick", **fields, labels={"team": "billing"})
        self.assertGreaterEqual(sum(count for _, action, count in self.preview() if action == "fire"), before)

    @pytest.mark.long
    def test_a_worker_that_waits_gets_its_run_at_the_resume(self):
        self.start_held()
        self.put("job")
        run = self.trigger("job")
        request = {"worker": "patient", "claim_id": unique(), "queues": ["q"], "wait": "30s"}
        with ThreadPoolExecutor() as pool:
            claim = pool.submit(self.call, "POST", "claims", request)
            wait_for("the worker", lambda: self.call("GET", "workers")["items"])
            self.node.call("POST", "/v1/cluster/resume")
            self.assertEqual([lease["run"] for lease in claim.result()["runs"]], [run])

    @pytest.mark.long
    def test_a_resume_reaches_more_runs_than_one_of_its_steps_visits(self):
        self.start_held()
        self.put("job", overlap="allow", **AT_MOST_ONCE)
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda _: self.trigger("job"), range(1100)))
        self.backup()
        self.restore(self.location, resume=False)
        self.assertEqual(self.preview(), [("job", "expire", 1100)])
        self.cli("cluster", "resume")
        self.drain([])

    @pytest.mark.long
    def test_the_dry_run_names_a_workflow_that_is_being_undone(self):
        self.start()
        self.put("flow", workflow({"a": step(undo={"target": {"queue": {"name": "q"}}}), "b": step("a", signal={})}))
        run = self.trigger("flow")
        wait_for("the first step", lambda: self.work() or self.seen)
        self.backup()
        self.restore(self.location, resume=False)
        self.assertEqual(self.preview(), [("flow", "continue", 1)])
        self.call("POST", f"runs/{run}/cancel")
        self.assertIn(("flow", "undo", 1), self.preview())

    @pytest.mark.long
    def test_changes_during_a_hold_lose_no_overdue_job(self):
        self.start_held()
        soon = {"schedules": [{"delay": "100ms"}], "catch_up": {"grace": "1h"}}
        for name in ("untouched", "paused", "edited", "refused", "deleted", "moved"):
            self.put(name, self.hook(name), **soon)
        all_due = time.time() + 0.1
        self.backup()
        wait_until(all_due)

        self.restore(self.location, resume=False)
        self.call("POST", "tasks/paused/pause")
        self.assertEqual(self.put("edited", self.hook("new-target"), **soon).get("warnings", []), [])
        before = self.call("GET", "tasks/refused")
        status, _ = self.node.send("PUT", f"{TASKS}/refused", {"target": self.hook("x")}, {"if-match": '"7"'})
        self.assertEqual((status // 100, self.call("GET", "tasks/refused")), (4, before))
        self.call("DELETE", "tasks/deleted")
        self.put("moved", self.hook("moved"), schedules=[{"at": (datetime.now(UTC) + timedelta(days=1)).isoformat()}])
        self.cli("cluster", "resume")
        self.drain(["untouched", "new-target", "refused"])
        self.call("POST", "tasks/paused/resume")
        self.drain(["paused"])
        self.assertEqual(self.call("GET", "tasks/moved")["state"], "active")

    @pytest.mark.long
    def test_catch_up_skip_spares_the_jobs_that_are_submitted_during_the_hold(self):
        self.start_held()
        self.put("old", self.hook("old"), schedules=[{"delay": "100ms"}])
        self.put("sharded", self.hook("shard"), shards=2)
        self.trigger("sharded")
        self.backup()
        self.restore(self.location, "--catch-up", "skip", resume=False)
        self.put("new", self.hook("new"), schedules=[{"delay": "100ms"}], catch_up={"grace": "1s"})
        wait_until(time.time() + 1.2)
        self.cli("cluster", "resume")
        self.drain(["new", "shard 0", "shard 1"])


class Waits(WorkCase):
    def begin(self, limit):
        """Starts waits that all end after `limit`, and returns their runs."""
        paid = {"type": "paid", "key": "event.data", "match": "event.data"}
        self.put("cancel", self.hook("cancel"), triggers=[on(delay=limit, unless=paid)], overlap="allow")
        self.put("index", self.hook("index"), triggers=[on("edit", debounce={"key": "1", "wait": limit})])
        charge = step(target=self.hook("charge"), undo={"target": self.hook("refund")})
        wait = {"needs": ["charge"], "event": {"type": "paid"}, "timeout": limit}
        self.put("order", workflow({"charge": charge, "paid": wait}), deadline=limit)
        self.put("approval", workflow({"ok": step(signal={}, timeout=limit)}))
        self.put("forgotten", workflow({"ok": step(signal={}, timeout=limit)}))
        self.put("job", start_by=limit, deadline=limit)
        runs = {task: self.trigger(task) for task in ("order", "approval", "forgotten", "job")}
        self.send(event(data=1, source="/paid"), event(data=2, source="/unpaid"), event("edit", source="/first"))
        wait_for("the matches", lambda: self.call("GET", "cloudevents?limit=1")["inbox"]["pending"] >= 3)
        steps = f"{DEFAULT}/runs/{runs['order']}/steps"
        wait_for("the charge", lambda: any(one["state"] == "succeeded" for one in self.node.items(steps)))
        return runs

    def test_deadlines_and_waits_do_not_run_out_during_the_gap(self):
        # Most of each wait must be left at the backup, so a slow machine tries again with longer ones.
        for seconds in (8, 24, 72):
            self.directory /= str(seconds)
            self.directory.mkdir()
            create_keys(BINARY, self.directory)
            self.location = str(self.directory / "backups")
            self.start()
            began = time.time()
            runs = self.begin(f"{seconds}s")
            self.backup()
            used = time.time() - began
            self.node.kill()
            if used < seconds / 3:
                break
        self.seen.clear()
        self.restore(self.location, resume=False)
        wait_until(began + used + seconds)
        self.send(event("paid", 1), event("edit", source="/second"))
        self.assertEqual([item for item in self.preview() if item[1] not in ("start", "continue")], [])

        resumed = time.time()
        self.node.call("POST", "/v1/cluster/resume")
        self.call("POST", f"runs/{runs['approval']}/steps/ok/signal", {})
        self.drain(["worker job", "cancel /unpaid", "index /second"])
        states = {task: self.state(run) for task, run in runs.items()}
        self.assertEqual(
            states, {"order": "succeeded", "approval": "succeeded", "job": "succeeded", "forgotten": "failed"}
        )
        for ended in (self.runs("cancel")[0], self.runs("forgotten")[0]):
            self.assertGreater(datetime.fromisoformat(ended["finished_at"]).timestamp(), resumed + seconds - used)
