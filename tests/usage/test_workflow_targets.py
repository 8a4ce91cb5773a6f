"""What each kind of target learns about its step, captured output, and the secrets and permissions of steps."""

import json
import re

import pytest

from support.case import ONCE, QUEUE
from support.harness import HOST, wait_for
from support.workflows import FAIL, WorkflowCase, echo, label, step, succeed, workflow

SIGNING_SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


def shell(line, **fields):
    return {"exec": {"argv": [line], "shell": True, "capture": True, **fields}}


class WorkflowTargets(WorkflowCase):
    node_arguments = ("--exec-shell",)

    def webhook(self, reply, status=200, **fields):
        """Returns a target that captures `reply`: bytes, or a function of the request's headers and body."""
        target, self.received = self.receiver(status=status, reply=reply if callable(reply) else lambda *_: reply)
        return {"http": {**target, "capture": True, **fields}}

    def run_alone(self, target, state):
        """Runs a target outside any workflow."""
        self.put("plain", target, retry={"initial": "1ms"})
        return self.finished(self.trigger("plain"), state)

    @pytest.mark.short
    def test_an_order_from_reservation_to_report(self):
        self.put("pack-line")
        release = {"target": {"queue": {"name": "release"}}, "with": {"hold": "steps.reserve.output.hold"}}
        lines = {"items": "payload.lines", "parallel": 8}
        steps = {
            "reserve": step(given={"order": "payload.id"}, undo=release),
            "approve": step(
                when="payload.total > 1000", signal={"not_by_starter": True, "fail_unless": "output.ok"}, timeout="3d"
            ),
            "charge": step(
                "reserve", "approve", target=self.webhook(lambda _, body: body), given={"amount": "payload.total"}
            ),
            "pack": step("charge", for_each=lines, task="pack-line", given={"sku": "item.sku"}),
            "rest": step("pack", sleep="10ms"),
            "thank": step("rest", optional=True, target=shell("exit 1", retry=[])),
        }
        report = {"report": step(target={"handler": {"name": "report"}}, given={"state": "run.state"})}
        settings = {"parallel": 16, "fail_fast": False, "defaults": {"retry": {"max_attempts": 4}, "timeout": "5m"}}
        self.put("w", workflow(steps, last=report, output={"parcels": "steps.pack.output"}, **settings), deadline="7d")
        run = self.trigger("w", {"id": 8, "total": 30, "lines": [{"sku": sku} for sku in "xyz"]})
        [reserve] = self.take("reserve")
        self.assertEqual(reserve["payload"], {"order": 8})
        self.complete([reserve], succeed({"hold": 1}))
        first, *others = self.take("pack[0]", "pack[1]", "pack[2]")
        self.complete([first], echo)

        counts = {"total": 6, "succeeded": 2, "skipped": 1, "running": 1, "waiting": 2}
        self.assertEqual(self.get(f"runs/{run}")["steps"], counts)
        listed = self.steps(run)
        self.assertEqual((list(listed), listed["report"]["finally"]), ([*steps, "report"], True))
        self.assertEqual((listed["approve"]["state"], listed["approve"]["why"]), ("skipped", "if was false"))
        self.assertEqual(listed["charge"]["output"], {"amount": 30})
        self.assertEqual(listed["pack"]["items"], {"total": 3, "succeeded": 1, "running": 2})
        charge = self.get(f"runs/{listed['charge']['run']}")
        self.assertEqual(charge["workflow"], {"task": "w", "run": run, "step": "charge"})
        self.assertEqual((charge["payload"], charge["output"]), ({"amount": 30}, {"amount": 30}))

        # Only a service that embeds a node has handlers, so here the last step waits.
        self.complete(others, echo)
        last = wait_for("the report", lambda: self.steps(run)["report"].get("run"))
        self.assertEqual(self.get(f"runs/{last}")["payload"], {"state": "succeeded"})
        self.assertEqual(self.get(f"runs/{run}/why")["why"], "no_workers")
        self.assertEqual((self.states(run)["thank"], self.get(f"runs/{run}")["ending"]), ("failed", "succeeded"))
        self.assertEqual(self.steps(run)["pack"]["output"], [{"sku": sku} for sku in "xyz"])

    def test_every_target_is_told_its_step_and_has_its_own_occurrence(self):
        hook = self.webhook(b"")
        command = shell("env | grep ^CAMPANILE_")
        self.put("other")
        kinds = {
            "http": {"target": hook},
            "exec": {"target": command},
            "queue": {"target": QUEUE},
            "task": {"task": "other"},
        }
        steps = {name: step(for_each={"items": [0, 1]}, undo=kind, **kind) for name, kind in kinds.items()}
        run = self.begin({**steps, "end": step(*steps)})
        self.work(run, "failed", lambda lease: FAIL if label(lease) == "end" else succeed())

        told = [self.received.get_nowait() for _ in range(3)]
        self.assertEqual(len({headers["webhook-id"] for headers in told}), 3)
        commands = [*self.get(f"runs/{run}/steps?step=exec")["items"], self.steps(run)["exec"]["undo"]]
        for one in commands:
            variables = (line.split("=", 1) for line in one["output"].splitlines())
            told.append({name.lower().replace("_", "-"): value for name, value in variables})
        names = ("workflow", "workflow-run-id", "step", "item", "undo", "scheduled-at", "occurrence-id")
        found = [tuple(one.get(f"campanile-{name}") for name in names) for one in told]
        for lease in self.done:
            context = lease["workflow"]
            item, undo = (json.dumps(context[name]) if name in context else None for name in ("item", "undo"))
            found.append(
                (
                    context["task"],
                    context["run"],
                    context["step"],
                    item,
                    undo,
                    lease["scheduled_at"],
                    lease["occurrence"],
                )
            )

        workflow_run = self.get(f"runs/{run}")
        parts = [(name, *part) for name in kinds for part in (("0", None), ("1", None), (None, "true"))]
        expected = [("w", run, *part, workflow_run["scheduled_at"]) for part in (*parts, ("end", None, None))]
        self.assertCountEqual([one[:-1] for one in found], expected)
        occurrences = {workflow_run["occurrence_id"], *(one[-1] for one in found)}
        self.assertEqual(len(occurrences), len(found) + 1)
        self.assertEqual([one for one in occurrences if not re.fullmatch(r"t\d+-\d+-m\d+", one)], [])

    def test_a_command_reads_the_payload_of_its_step_and_has_logs(self):
        steps = {
            "a": step(target=shell("cat; echo noise >&2")),
            "b": step("a", target=shell("cat"), given="steps.a.output.n"),
        }
        run = self.begin(steps, {"n": "text"}, output="steps.b.output")
        self.assertEqual(self.finished(run, "succeeded")["output"], "text")
        self.assertIn("noise", str(self.get(f"runs/{self.steps(run)['a']['run']}/logs")))

    def test_a_receiver_that_is_gone_fails_the_step_and_does_not_pause_the_workflow(self):
        run = self.begin({"a": step(target=self.webhook(b"no such order", status=410))})
        self.finished(run, "failed")
        self.assertIn("no such order", self.steps(run)["a"]["why"])
        self.assertEqual(self.get("tasks/w")["state"], "active")

    def test_capture_works_outside_workflows(self):
        for target, output in (
            (self.webhook(b'{"id": 12345678901234567890123}'), {"id": 12345678901234567890123}),
            (self.webhook(b"plain text\n"), "plain text\n"),
            (self.webhook(b""), None),
            (self.webhook(b"unread", capture=False), None),
            (shell("echo '[1, 2]'; echo noise >&2"), [1, 2]),
            (shell("echo two; echo lines"), "two\nlines"),
            (shell("echo unread", capture=False), None),
        ):
            self.assertEqual(self.run_alone(target, "succeeded").get("output"), output)

    def test_only_a_captured_error_has_the_start_of_its_body(self):
        for captures in (True, False):
            run = self.run_alone(self.webhook(b"out of\nstock" + b"!" * 5000, 422, capture=captures), "failed")
            error = run["attempts"][0]["error"]
            self.assertEqual(("out of stock" in error, len(error) < 1200, run.get("output")), (captures, True, None))

    def test_too_much_captured_output_fails_without_a_retry(self):
        for target in (self.webhook(b"x" * 70_000), shell("yes | head -c 1000000")):
            [attempt] = self.run_alone(target, "failed")["attempts"]
            self.assertIn("too large", attempt["error"])

    def test_secrets_reach_steps_and_are_masked_in_their_output(self):
        self.call("PUT", "secrets/key", {"value": "stored-secret-value"})
        headers = {"authorization": "Bearer {{ secrets.key }}", "x-api-key": "inline-secret-value"}

        def reply(headers, _):
            return f"{headers['authorization']} {headers['x-api-key']}".encode()

        command = shell("echo $KEY ${#KEY}", env={"KEY": "{{ secrets.key }}"})
        steps = {"hook": step(target=self.webhook(reply, headers=headers)), "command": step(target=command)}
        run = self.begin(steps, output=["steps.hook.output", "steps.command.output"])
        self.assertEqual(self.finished(run, "succeeded")["output"], ["Bearer *** ***", "*** 19"])
        self.assertEqual(reply(self.received.get_nowait(), b""), b"Bearer stored-secret-value inline-secret-value")
        refusing = self.webhook(reply, 400, headers=headers)
        self.assertIn("Bearer *** ***", self.run_alone(refusing, "failed")["attempts"][0]["error"])

    def test_a_secret_is_masked_if_the_output_escapes_it(self):
        self.call("PUT", "secrets/key", {"value": 'stored/"secret"/value'})
        headers = {"authorization": "{{ secrets.key }}"}
        escaping = self.webhook(rb'["stored\/\"secret\"\/value"]', headers=headers)
        self.assertEqual(self.run_alone(escaping, "succeeded")["output"], ["***"])

    def test_hidden_values_of_steps_survive_a_round_trip(self):
        hook = self.webhook(b"", headers={"authorization": "hush-header"}, signing_secret=SIGNING_SECRET)
        command = shell('test "$KEY" = "$(echo hush)-variable"', env={"KEY": "hush-variable"})
        self.put("w", workflow({"a": step(target=hook, undo={"target": hook})}, last={"z": step(target=command)}))
        task = self.get("tasks/w")
        self.assertNotRegex(json.dumps([task, self.get("tasks")]), "hush-|MfKQ")
        self.assertEqual(json.dumps(task).count("whsec_***"), 5)
        self.assertEqual(self.call("PUT", "tasks/w", task)["change"], "unchanged")

        definition = task["target"]["workflow"]
        definition["steps"] = {"first": step(sleep="0s"), **definition["steps"]}
        self.assertEqual(self.call("PUT", "tasks/w", task)["change"], "updated")
        self.finished(self.trigger(), "succeeded")
        sent = self.received.get_nowait()
        self.assertEqual((sent["authorization"], sent["webhook-signature"][:3]), ("hush-header", "v1,"))

        definition["steps"]["a"]["undo"]["target"]["http"]["url"] = self.webhook(b"")["http"]["url"]
        problem = self.refused(400, "invalid_field", "PUT", "tasks/w", task)
        self.assertIn("target.workflow.steps.a.undo.target.http", problem["field"])

    def test_every_step_needs_the_permissions_of_its_target(self):
        (_, submitter) = self.caller("submitter")
        hook = self.receiver()[0]
        for permission, target in (
            ("exec", shell("true")),
            ("capture", {"http": {**hook, "capture": True}}),
            ("reach", {"http": {**hook, "allow_denied_networks": True}}),
        ):
            role = self.node.call("PUT", f"/v1/roles/{permission}", {"rights": ["write", permission]})
            self.assertEqual(role.get("more_rights"), ["capture"] if permission == "capture" else None)
            _, permitted = self.caller(permission)
            for used in (
                target,
                workflow({"a": step(target=target)}),
                workflow({"a": step(undo={"target": target})}),
                workflow({"a": step()}, last={"z": step(target=target)}),
            ):
                self.refused(403, "forbidden", "PUT", "tasks/w", {"target": used}, submitter)
                self.assertIn(self.send_as(permitted, "PUT", f"{self.path}/tasks/w", {"target": used})[0], (200, 201))

    def test_a_step_cannot_reach_a_denied_network(self):
        self.cli("namespace", "networks", self.namespace, "--deny", f"{HOST}/32")
        hook, received = self.receiver()
        allowed = {**hook, "allow_denied_networks": True}
        run = self.begin({"denied": step(target={"http": hook}, retry=ONCE), "allowed": step(target={"http": allowed})})
        self.finished(run, "failed")
        self.assertEqual(self.states(run), {"denied": "failed", "allowed": "succeeded"})
        self.assertEqual((received.get_nowait()["campanile-step"], received.qsize()), ("allowed", 0))
