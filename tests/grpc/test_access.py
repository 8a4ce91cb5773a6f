"""Every method for every kind of caller, compared with the access reference; and the audit log."""

import re

from support.grpc_client import GUIDE, METHODS, NO_RUN, GrpcCase, SharedNodeCase, definition, failure, lease, summary
from support.harness import ROOT, unique, wait_for

NAMESPACE = "/v1/namespaces/{ns}"


def allowed_roles():
    """Returns all built-in roles, and for each HTTP route those that may call it."""
    table = (ROOT / "docs/reference/access.md").read_text().split("| Built-in role |")[1].split("\n\n")[0]
    roles = dict(re.findall(r"^\| `(\w+)` \| (.*) \|$", table, re.MULTILINE))
    required = dict(line.split(": ") for line in (ROOT / "server/permissions.txt").read_text().splitlines())

    def allows(role, permission):
        return permission in ("nothing", "token") or roles[role] == "All" or f"`{permission}`" in roles[role]

    return list(roles), {route: {role for role in roles if allows(role, it)} for route, it in required.items()}


def routes():
    """Returns the HTTP routes of each row of the guide's table of methods."""
    rows = re.findall(r"^\| `(\w+\.\w+)`(?: with `(\w+)`)? \| (.*?) \|", GUIDE.read_text(), re.MULTILINE)
    return {
        (method, kind): [route.replace("...", NAMESPACE) for route in re.findall("`(.*?)`", cell)]
        for method, kind, cell in rows
    }


class Matrix(GrpcCase):
    def new_task(self):
        return self.put(f"a-{unique()}").name

    def new_run(self):
        return self.trigger("idle")

    def ended_run(self):
        return self.call("Runs.Cancel", run=self.new_run()).run.id

    def new_flow(self):
        return self.trigger("flow")

    def held(self):
        self.trigger()
        return lease(self.take())

    def requests(self):
        """Returns, for each method, a function that prepares a request that succeeds."""
        return {
            "Tasks.Put": lambda: {"name": f"a-{unique()}", "definition_json": definition()},
            "Tasks.Create": lambda: {"name": f"a-{unique()}", "definition_json": definition()},
            "Tasks.Get": lambda: {"name": "idle"},
            "Tasks.List": dict,
            "Tasks.Delete": lambda: {"name": self.new_task()},
            "Tasks.Pause": lambda: {"name": self.new_task()},
            "Tasks.Resume": lambda: {"name": "idle"},
            "Tasks.Trigger": lambda: {"name": "idle"},
            "Tasks.TriggerBatch": lambda: {"name": "idle", "jobs": [{}]},
            "Runs.Get": lambda: {"run": self.new_run()},
            "Runs.List": dict,
            "Runs.Cancel": lambda: {"run": self.new_run()},
            "Runs.Retry": lambda: {"run": self.ended_run()},
            "Runs.Reschedule": lambda: {"run": self.trigger("idle", delay={"seconds": 3600}), "delay": {}},
            "Runs.CancelMatching": lambda: {"selection": {"task": "idle"}},
            "Runs.RetryMatching": lambda: {"selection": {"task": "idle"}},
            "Events.Send": lambda: {"events": [{"id": unique(), "source": "shop", "type": "paid"}]},
            "Events.List": dict,
            "Workers.Claim": lambda: {"worker": "w", "queues": ["q"]},
            "Workers.Heartbeat": lambda: {"worker": "w", "runs": [self.held()]},
            "Workers.Complete": lambda: {"worker": "w", "runs": [{**self.held(), "result": "WORK_RESULT_SUCCEED"}]},
            "Workflows.Start": lambda: {"name": "flow"},
            "Workflows.ListSteps": lambda: {"run": self.new_flow()},
            "Workflows.Signal": lambda: {"run": self.new_flow(), "step": "approve"},
            "Workflows.Reject": lambda: {"run": self.new_flow(), "step": "approve"},
            "Progress.Watch": lambda: {"subscribe": {}, "cancel": {"run": self.new_run()}},
        }

    def outcome(self, client, method, kind, fields):
        """Returns `ok`, or the code of the error."""
        if kind:
            call = client.start(method, iter([client.request(method, **{kind: fields[kind]})]))
            try:
                return next(call).error.code or "ok"
            except type(call):
                return failure(call)[1]
            finally:
                call.cancel()
        call = client.start(method, client.request(method, **fields))
        if call.exception():
            return failure(call)[1]
        return next((item.error.code for item in getattr(call.result(), "results", [])), "") or "ok"

    def test_each_method_has_the_permission_of_its_route(self):
        (roles, allowed), listed, requests = allowed_roles(), routes(), self.requests()
        self.assertEqual({method for method, _ in listed}, set(METHODS), "the guide lists other methods")
        self.assertEqual(set(requests), set(METHODS))
        self.start()
        self.put()
        self.put("idle", {"queue": {"name": "idle"}})
        self.put_workflow(approve={"signal": {}})
        revoked, secret = self.new_token("admin")
        self.node.call("DELETE", f"/v1/tokens/{revoked}")
        callers = {role: (self.new_token(role)[1], "forbidden") for role in roles} | {
            "no token": ("", "unauthenticated"),
            "bad token": (secret, "unauthenticated"),
            "another namespace": (self.new_token("admin", self.new_namespace())[1], "namespace_not_found"),
        }
        for caller, (token, denial) in callers.items():
            client = self.connect(token)
            for (method, kind), own in listed.items():
                with self.subTest(caller, method=method, kind=kind):
                    [expected] = {"ok" if caller in allowed[route] else denial for route in own}
                    arguments = (client, method, kind, requests[method]())
                    # An address that has sent many bad tokens gets another error for some seconds.
                    outcome = wait_for("an answer", lambda a=arguments: {self.outcome(*a)} - {"too_many_attempts"})
                    self.assertEqual(outcome, {expected})


class Callers(SharedNodeCase):
    def audit_row(self, caller, **fields):
        def find():
            rows = self.node.get(f"/v1/audit?by=token:{caller}")["items"]
            return next((row for row in rows if fields.items() <= row.items()), None)

        return wait_for(f"an audit row with {fields}", find)

    def test_denials_have_their_statuses(self):
        for status, code, token in [
            ("UNAUTHENTICATED", "unauthenticated", ""),
            ("UNAUTHENTICATED", "unauthenticated", "nonsense"),
            ("PERMISSION_DENIED", "forbidden", self.new_token("worker")[1]),
            ("NOT_FOUND", "namespace_not_found", self.new_token("admin", "default")[1]),
        ]:
            self.refused(status, code, "Tasks.List", client=self.connect(token))

    def test_a_denial_is_audited(self):
        name, secret = self.new_token("viewer")
        client = self.connect(secret)
        metadata = [("campanile-reason", "clean up"), ("x-request-id", "17")]
        client.start("Tasks.Delete", client.request("Tasks.Delete", name="a"), metadata).exception()
        row = self.audit_row(name, refused="forbidden")
        expected = {"did": "gRPC /campanile.v1.Tasks/Delete", "namespace": self.namespace, "to": "a"}
        self.assertEqual({key: row.get(key) for key in expected}, expected)
        self.assertEqual((row["from"], row["reason"], row["request"]), ("127.0.0.1", "clean up", "17"))

    def test_a_denial_on_a_stream_is_audited(self):
        name, secret = self.new_token("viewer")
        self.assertEqual(summary(self.stream(self.connect(secret)).ask("c", cancel={"run": NO_RUN})), "forbidden")
        row = self.audit_row(name, refused="forbidden")
        self.assertEqual((row["did"], row["to"]), ("gRPC /campanile.v1.Progress/Watch", NO_RUN))

    def test_a_write_is_audited_with_its_reason(self):
        name, secret = self.new_token("submitter")
        metadata = [("campanile-reason", "new report")]
        self.connect(secret).call("Tasks.Put", metadata=metadata, name="a", definition_json=definition())
        self.assertEqual(self.audit_row(name, did="put_task", to="a")["reason"], "new report")

    def test_a_command_needs_its_own_permission(self):
        name, secret = self.new_token("submitter")
        fields = {
            "client": self.connect(secret),
            "name": "a",
            "definition_json": definition({"exec": {"argv": ["/bin/true"]}}),
        }
        for method in ("Tasks.Put", "Tasks.Create"):
            self.refused("PERMISSION_DENIED", "forbidden", method, **fields)
        self.assertEqual(self.audit_row(name, refused="forbidden")["to"], "a")

    def test_a_worker_is_limited_to_the_queues_of_its_token(self):
        self.put()
        self.put("other", {"queue": {"name": "other"}})
        self.trigger()
        held, (name, secret) = lease(self.take()), self.new_token("worker", queues=["other"])
        client = self.connect(secret)
        self.assertEqual(client.call("Workers.Claim", worker="x", queues=["q", "other"]).refused["q"].code, "forbidden")
        self.audit_row(name, refused="forbidden")
        for method, item in [("Workers.Heartbeat", held), ("Workers.Complete", {**held, "result": "WORK_RESULT_FAIL"})]:
            self.assertEqual(client.call(method, worker="w", runs=[item]).results[0].error.code, "forbidden")

    def test_a_caller_without_read_gets_no_payload(self):
        self.put(payload="private")
        self.node.call("PUT", "/v1/roles/runner", {"rights": ["run"]})
        client = self.connect(self.new_token("runner")[1])
        by_call = client.call("Runs.Cancel", run=self.trigger()).run
        by_stream = self.stream(client).ask("c", cancel={"run": self.trigger()}).cancelled
        self.assertEqual([(run.task, run.payload_json) for run in (by_call, by_stream)], [("a", "")] * 2)
