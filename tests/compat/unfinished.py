"""Work of feature level 16 that one build starts and another must finish, with each part done exactly once.

Recordings hold what the `start` methods left, so a `finish` method must keep working on the data of every release.
"""

import base64
import hmac
import json
from collections.abc import Mapping
from pathlib import Path

from support.harness import Json, Node, expect, unique, wait_for

CENTURY = "36500d"
ECHO = base64.b64encode(Path(__file__).with_name("echo.wasm").read_bytes()).decode()
HOOK_SECRET = "hook-key"
WORKER = "worker-2"


def queue(name: str, **options: Json) -> Json:
    return {"queue": {"name": name, **options}}


def step(name: str, payload: Json, *needs: str, **fields: Json) -> Json:
    """A step that waits in the queue `name`. The strings in `payload` are expressions."""
    return {"target": queue(name), "with": payload, "needs": needs, **fields}


def event(event_type: str, data: Json) -> Json:
    return {"specversion": "1.0", "type": event_type, "source": "/compat", "id": unique(), "data": data}


def expect_equal(found: Json, expected: Json, what: str) -> None:
    expect(found == expected, f"{what}: expected {expected}, found {found}")


class Namespace:
    """A client of one namespace that also acts as its worker."""

    def __init__(self, node: Node, name: str) -> None:
        self.node = node
        self.name = name
        self.path = f"/v1/namespaces/{name}"

    def call(self, method: str, path: str, body: Json = None) -> Json:
        return self.node.call(method, f"{self.path}/{path}", body)

    def get(self, path: str) -> Json:
        return self.call("GET", path)

    def put(self, name: str, target: Json, **fields: Json) -> None:
        self.call("PUT", f"tasks/{name}", {"target": target, "retention": {"age": CENTURY}, **fields})

    def send(self, *events: Json) -> None:
        results = self.call("POST", "cloudevents", events)["results"]
        expect(not any("code" in result for result in results), f"an event was refused: {results}")

    def launch(self, name: str, steps: Mapping[str, Json], payload: Json = None, **fields: Json) -> str:
        """Writes a workflow, and returns the id of its first run."""
        self.put(name, {"workflow": {"steps": steps, **fields}})
        return self.node.trigger(self.path, name, payload)

    def submit(self, task: str, payload: Json, **options: Json) -> str:
        """Submits a job, and returns the id of its run."""
        path = f"{self.path}/tasks/{task}/trigger"
        return str(self.node.call("POST", path, {"payload": payload, **options}, {"idempotency-key": unique()})["run"])

    def retry(self, run: str, options: Json = None) -> str:
        path = f"{self.path}/runs/{run}/retry"
        return str(self.node.call("POST", path, options, {"idempotency-key": unique()})["run"])

    def runs(self, task: str) -> list[Json]:
        return self.node.items(f"{self.path}/tasks/{task}/runs")

    def only_run(self, task: str) -> str:
        runs = wait_for(f"a run of {task}", lambda: self.runs(task))
        expect_equal(len(runs), 1, f"the number of runs of {task}")
        return str(runs[0]["id"])

    def wait_for_step(self, run: str, name: str, state: str) -> None:
        path = f"runs/{run}/steps"
        wait_for(
            f"step {name} to be {state}",
            lambda: any((one["step"], one["state"]) == (name, state) for one in self.get(path)["items"]),
        )

    def wait_until_queued(self, name: str, count: int = 1) -> None:
        wait_for(f"{count} runs in {name}", lambda: self.get(f"queues/{name}")["waiting"] == count)

    def wait_until_matched(self) -> None:
        wait_for("all events to be matched", lambda: self.get("cloudevents")["inbox"]["backlog"] == 0)

    def claim(self, name: str) -> list[Json]:
        return wait_for(f"a run in {name}", lambda: self.node.claim(self.path, name, WORKER))

    def work(self, name: str, payload: Json, *, fail: bool = False) -> Json:
        """Ends the next run of a queue, which must have this payload, and returns it. Its output is its payload."""
        leases = self.claim(name)
        run = self.get(f"runs/{leases[0]['run']}")
        expect_equal(run.get("payload"), payload, f"the payload of the next run in {name}")
        failure = {"result": "fail", "error": "out of stock", "retry": "never"}
        self.node.complete(self.path, WORKER, leases, failure if fail else {"result": "succeed", "output": payload})
        return run

    def expect_end(self, run: str, output: Json, state: str = "succeeded") -> None:
        self.node.wait_for_run(self.path, run, state)
        expect_equal(self.get(f"runs/{run}").get("output"), output, f"the output of {run}")

    def expect_refusal(self, method: str, path: str, code: str) -> None:
        _, answer = self.node.send(method, f"{self.path}/{path}")
        expect(isinstance(answer, dict) and answer.get("code") == code, f"{method} {path} answered {answer}")

    def expect_idle(self) -> None:
        """Work that was started a second time would still wait in its queue."""
        self.wait_until_matched()
        expect_equal(self.get("runs?state=pending,running,retrying")["items"], [], f"the live runs of {self.name}")
        expect_equal(self.node.get(self.path)["live_runs"], 0, f"the number of live runs of {self.name}")


class Waiting(Namespace):
    """Work that waits for a worker, a person or an event. Time does not change it."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_plugin()
        self.start_steps()
        self.start_approval()
        self.start_for_each()
        self.start_child()
        self.start_undo()
        self.start_paused()
        self.start_failed()
        self.start_event_steps()
        self.start_hook()
        self.start_held()
        self.start_backfill()
        self.start_calendar()
        self.start_history()
        self.start_alert()

    def finish(self) -> None:
        self.finish_plugin()
        self.finish_steps()
        self.finish_approval()
        self.finish_for_each()
        self.finish_child()
        self.finish_undo()
        self.finish_paused()
        self.finish_failed()
        self.finish_event_steps()
        self.finish_hook()
        self.finish_held()
        self.finish_backfill()
        self.finish_calendar()
        self.finish_history()
        self.finish_alert()
        self.expect_idle()

    def start_plugin(self) -> None:
        self.call("PUT", "plugins/echo", {"version": "1.0.0", "module": ECHO, "limits": {"memory_mib": 16}})
        self.call(
            "PUT", "plugins/echo", {"version": "2.0.0", "module": ECHO, "hooks": [{"event": {"type": "doc.saved"}}]}
        )
        self.put("pinned", {"plugin": {"name": "echo", "version": "1.0.0"}})
        self.expect_end(self.node.trigger(self.path, "pinned", {"call": 1}), {"call": 1})

    def finish_plugin(self) -> None:
        self.expect_end(self.node.trigger(self.path, "pinned", {"call": 2}), {"call": 2})
        self.send(event("doc.saved", {"doc": 1}))
        self.expect_end(self.only_run("plugin:echo"), {"doc": 1})

    def start_steps(self) -> None:
        steps = {
            "reserve": step("order", {"reserve": "payload.id"}),
            "review": step("order", "'review'", **{"if": "payload.id > 100"}),
            "charge": step("order", {"charge": "steps.reserve.output.reserve"}, "reserve", "review"),
        }
        last = {"finally": {"report": step("order", {"report": "run.state"})}}
        self.launch("order", steps, {"id": 7}, output="steps.charge.output", **last)
        self.work("order", {"reserve": 7})
        self.wait_until_queued("order")
        # The run keeps the version that it started with.
        self.put("order", {"workflow": {"steps": {"other": step("order", "'other'")}}})

    def finish_steps(self) -> None:
        self.work("order", {"charge": 7})
        self.work("order", {"report": "succeeded"})
        self.expect_end(self.only_run("order"), {"charge": 7})

    def start_approval(self) -> None:
        both = ["steps.approve.output.ok", "steps.early.output"]
        steps = {
            "approve": {"signal": {"not_by_starter": True, "fail_unless": "output.ok"}},
            "early": {"signal": {}, "needs": ["approve"]},
            "echo": {"target": {"plugin": {"name": "echo"}}, "needs": ["early"], "with": both},
        }
        run = self.launch("approval", steps, output="steps.echo.output")
        self.wait_for_step(run, "approve", "running")
        self.call("POST", f"runs/{run}/steps/early/signal", {"output": "kept"})

    def finish_approval(self) -> None:
        run = self.only_run("approval")
        path = f"runs/{run}/steps/approve/signal"
        self.expect_refusal("POST", path, "forbidden")
        approver = {"name": f"approver-{unique()}", "grants": [{"role": "admin"}]}
        headers = {"authorization": f"Bearer {self.node.call('POST', '/v1/tokens', approver)['secret']}"}
        self.node.call("POST", f"{self.path}/{path}", {"output": {"ok": True}}, headers)
        self.expect_end(run, [True, "kept"])

    def start_for_each(self) -> None:
        steps = {"pack": step("items", "item", for_each={"items": "payload", "parallel": 2})}
        self.launch("items", steps, [1, 2, 3, 4], output="steps.pack.output")
        self.work("items", 1)
        self.wait_until_queued("items", 2)

    def finish_for_each(self) -> None:
        for item in (2, 3, 4):
            self.work("items", item)
        self.expect_end(self.only_run("items"), [1, 2, 3, 4])

    def start_child(self) -> None:
        steps = {"first": step("child", "payload + 1"), "second": step("child", "steps.first.output + 1", "first")}
        self.put("child", {"workflow": {"steps": steps, "output": "steps.second.output"}})
        self.launch("parent", {"call": {"task": "child", "with": 10}}, output={"child": "steps.call.output"})
        self.work("child", 11)
        self.wait_until_queued("child")

    def finish_child(self) -> None:
        self.work("child", 12)
        self.expect_end(self.only_run("parent"), {"child": 12})
        self.expect_end(self.only_run("child"), 12)

    def start_undo(self) -> None:
        def undo(name: str) -> Json:
            return {"target": queue("trip"), "with": {"undo": f"steps.{name}.output"}}

        steps = {
            "flight": step("trip", "'flight'", undo=undo("flight")),
            "hotel": step("trip", "'hotel'", "flight", undo=undo("hotel")),
            "car": step("trip", "'car'", "hotel"),
        }
        self.launch("trip", steps)
        self.work("trip", "flight")
        self.work("trip", "hotel")
        self.work("trip", "car", fail=True)
        self.work("trip", {"undo": "hotel"})
        self.wait_until_queued("trip")

    def finish_undo(self) -> None:
        self.work("trip", {"undo": "flight"})
        self.expect_end(self.only_run("trip"), None, "failed")

    def start_paused(self) -> None:
        run = self.launch("paused", {"first": step("paused", 1), "second": step("paused", 2, "first")})
        self.wait_until_queued("paused")
        self.call("POST", f"runs/{run}/pause")
        self.work("paused", 1)
        self.wait_for_step(run, "first", "succeeded")

    def finish_paused(self) -> None:
        run = self.only_run("paused")
        expect_equal(self.get("queues/paused")["waiting"], 0, "the steps that started during the pause")
        self.call("POST", f"runs/{run}/resume")
        self.work("paused", 2)
        self.expect_end(run, None)

    def start_failed(self) -> None:
        steps = {"first": step("failed", 1), "second": step("failed", "steps.first.output + 1", "first")}
        run = self.launch("failed", steps, output="steps.second.output")
        self.work("failed", 1)
        self.work("failed", 2, fail=True)
        self.expect_end(run, None, "failed")

    def finish_failed(self) -> None:
        retry = self.retry(self.only_run("failed"), {"from": "failed"})
        self.work("failed", 2)
        self.expect_end(retry, 2)

    def start_event_steps(self) -> None:
        steps = {
            "paid": {"event": {"type": "order.paid", "key": "payload.id", "match": "event.data.order"}},
            "packed": {"event": {"type": "order.packed"}, "needs": ["paid"]},
        }
        workflow = {"steps": steps, "output": ["steps.paid.output", "steps.packed.output"]}
        self.put("fulfil", {"workflow": workflow}, triggers=[{"event": {"type": "order.placed"}}])
        self.send(event("order.placed", {"id": 7}))
        self.wait_for_step(self.only_run("fulfil"), "paid", "running")
        self.send(event("order.packed", {"parcels": 2}))
        self.wait_until_matched()

    def finish_event_steps(self) -> None:
        self.send(event("order.paid", {"order": 8}), event("order.paid", {"order": 7}))
        self.expect_end(self.only_run("fulfil"), [{"order": 7}, {"parcels": 2}])

    def start_hook(self) -> None:
        self.call("PUT", "secrets/github", {"value": HOOK_SECRET})
        self.call("PUT", "hooks/github", {"type": "github.push", "scheme": "github", "secret": "github"})
        trigger = {"event": {"type": "github.*", "source": "/hooks/github", "if": "event.data.ref == 'main'"}}
        self.put("deploy", queue("deploy"), triggers=[trigger])

    def finish_hook(self) -> None:
        for body in ({"ref": "draft"}, {"ref": "main"}, {"ref": "main"}):
            signature = hmac.new(HOOK_SECRET.encode(), json.dumps(body).encode(), "sha256").hexdigest()
            self.node.call("POST", f"{self.path}/hooks/github", body, {"x-hub-signature-256": f"sha256={signature}"})
        self.work("deploy", {"ref": "main"})

    def start_held(self) -> None:
        self.put("held", queue("held"), schedules=[{"delay": "0s"}], state="paused", payload="held")

    def finish_held(self) -> None:
        expect_equal(self.runs("held"), [], "the runs of a paused one-shot")
        self.call("POST", "tasks/held/resume")
        self.work("held", "held")

    def backfill(self, task: str, start: str, end: str) -> None:
        span = {"from": f"{start}T00:00:00Z", "to": f"{end}T00:00:00Z", "rate": "1000/s"}
        self.node.call("POST", f"{self.path}/tasks/{task}/backfills", span, {"idempotency-key": unique()})

    def start_backfill(self) -> None:
        # With this policy, each run of the backfill waits for the one before.
        self.put("yearly", queue("yearly"), schedules=[{"cron": "0 0 0 1 1 * 2020-2023,2099"}], overlap="skip")
        self.backfill("yearly", "2020-01-01", "2023-01-01")
        self.work("yearly", None)
        self.wait_until_queued("yearly")

    def finish_backfill(self) -> None:
        years = [self.work("yearly", None)["scheduled_at"][:4] for _ in range(3)]
        expect_equal(years, ["2021", "2022", "2023"], "the rest of the backfill")
        wait_for(
            "the backfill to finish", lambda: self.get("tasks/yearly/backfills")["items"][0]["state"] == "finished"
        )

    def start_calendar(self) -> None:
        self.call("PUT", "calendars/workdays", {"weekdays": ["mon-fri"], "except_dates": ["12-25"]})
        schedule = {"cron": "0 0 9 25 10-12 * 2020,2099", "only_in": "workdays", "shift": "previous"}
        self.put("payroll", queue("payroll"), schedules=[schedule])

    def finish_calendar(self) -> None:
        self.backfill("payroll", "2020-01-01", "2021-01-01")
        days = [self.work("payroll", None)["scheduled_at"][:10] for _ in range(3)]
        # 25 October is a Sunday in both years.
        expect_equal(days, ["2020-10-23", "2020-11-25", "2020-12-24"], "the days of the payroll")
        self.expect_refusal("DELETE", "calendars/workdays", "calendar_in_use")
        expect_equal(self.get("tasks/payroll")["next"]["due_at"][:10], "2099-10-23", "the next payroll")
        self.call("PUT", "calendars/workdays", {"weekdays": ["mon-thu"]})
        wait_for("the new calendar", lambda: self.get("tasks/payroll")["next"]["due_at"].startswith("2099-10-22"))

    def start_history(self) -> None:
        for version in (1, 2):
            self.put("edited", queue("edited"), payload=version, keep_versions=5)

    def finish_history(self) -> None:
        expect_equal(self.call("POST", "tasks/edited/rollback", {"version": 1})["version"], 3, "the new version")
        self.node.trigger(self.path, "edited")
        self.work("edited", 1)

    def start_alert(self) -> None:
        self.put("tickets", {"plugin": {"name": "echo"}}, triggers=[{"event": {"type": "campanile.alert.*"}}])
        self.put("flaky", queue("flaky"))
        self.call("PUT", "alerts/flaky", {"match": {"task": "flaky"}, "when": {"consecutive_failures": 1}})
        self.node.trigger(self.path, "flaky")
        self.work("flaky", None, fail=True)
        self.node.wait_for_run(self.path, self.only_run("tickets"), "succeeded")

    def finish_alert(self) -> None:
        expect_equal(self.get("alerts/flaky")["firing"], 1, "the number of firing alerts")
        self.node.trigger(self.path, "flaky")
        self.work("flaky", None)
        wait_for("a second ticket", lambda: sum(run["state"] == "succeeded" for run in self.runs("tickets")) >= 2)
        changes = [self.get(f"runs/{run['id']}")["output"]["status"] for run in self.runs("tickets")]
        expect_equal(changes, ["resolved", "firing"], "the alert's changes, newest first")


class Delayed(Namespace):
    """Work that waits for a time: a delayed event, a withdrawn one, debounced ones and a sleeping step."""

    def start(self, delay: str) -> None:
        self.node.call("PUT", self.path)
        unless = {"type": "order.paid", "key": "event.data.id", "match": "event.data.order"}
        delayed = {"event": {"type": "order.placed"}, "delay": delay, "unless": unless}
        debounced = {"event": {"type": "doc.edited"}, "debounce": {"key": "event.data.doc", "wait": delay}}
        self.put("remind", queue("remind"), triggers=[delayed])
        self.put("reindex", queue("reindex"), triggers=[debounced])
        self.send(
            *(event("order.placed", {"id": order}) for order in (1, 2)),
            event("order.paid", {"order": 1}),
            *(event("doc.edited", {"doc": "a", "edit": edit}) for edit in (1, 2, 3)),
        )
        self.launch("nap", {"sleep": {"sleep": delay}, "wake": step("nap", "'awake'", "sleep")})
        self.wait_until_matched()

    def finish(self) -> None:
        self.work("remind", {"id": 2})
        self.work("reindex", {"doc": "a", "edit": 3})
        self.work("nap", "awake")
        self.expect_end(self.only_run("nap"), None)
        for task, expected in (("remind", ["fired", "withdrawn"]), ("reindex", ["debounced", "debounced", "fired"])):
            outcomes = sorted(line.get("reason") or line["kind"] for line in self.get(f"tasks/{task}/ledger")["items"])
            expect_equal(outcomes, expected, f"the ledger of {task}")
        expect_equal(self.get("cloudevents")["inbox"]["pending"], 0, "the number of pending events")
        self.expect_idle()
