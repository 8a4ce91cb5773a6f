"""A test case for workflows. The tests of a class share nodes, and each test has a namespace and acts as its worker."""

import time
from urllib.parse import quote

from support.case import QUEUE, SharedCase
from support.harness import DEADLINE_SECONDS, ENDED, unique, wait_for

FAIL = {"result": "fail", "error": "boom", "retry": "never"}
SIGNAL = {"signal": {}}


def step(*needs, when=None, given=None, **fields):
    """Returns a step. `when` is its `if`, and `given` its `with`. Unless it has another kind, it goes to the queue."""
    kind = {} if fields.keys() & {"target", "task", "sleep", "signal"} else {"target": QUEUE}
    optional = {"needs": list(needs) or None, "if": when, "with": given}
    return {**kind, **{name: value for name, value in optional.items() if value is not None}, **fields}


def diamond(**changed):
    return {"a": step(), "b": step("a"), "c": step("a"), "d": step("b", "c"), **changed}


def workflow(steps, last=None, **settings):
    """Returns a workflow target. `last` are its `finally` steps."""
    return {"workflow": {"steps": steps, **({"finally": last} if last else {}), **settings}}


def succeed(output=None):
    return {"result": "succeed", "output": output}


def label(lease):
    """Names a claimed run: `b`, `b[2]` for an item, `undo b`, or the task if the run belongs to no workflow."""
    context = lease.get("workflow", {"step": lease["task"]})
    item = f"[{context['item']}]" if "item" in context else ""
    return f"{'undo ' if context.get('undo') else ''}{context['step']}{item}"


def failing(*labels):
    """Returns a worker's function that fails these steps. The output of any other step is its label."""
    return lambda lease: FAIL if label(lease) in labels else succeed(label(lease))


def echo(lease):
    return succeed(lease.get("payload"))


class WorkflowCase(SharedCase):
    def setUp(self):
        super().setUp()
        self.call("PUT", "queues/q", {})

    def refused(self, status, code, method, path, body=None, token=None):
        """Expects an error, and returns it."""
        found, problem = self.send_as(token or self.token, method, f"{self.path}/{path}", body)
        self.assertEqual((found, problem.get("code")), (status, code), str(problem)[:1000])
        return problem

    def caller(self, role):
        """Returns the name and the secret of a new token."""
        name = f"t{unique()}"
        return name, self.node.call("POST", "/v1/tokens", {"name": name, "grants": [{"role": role}]})["secret"]

    def trigger(self, task="w", payload=None):
        return self.node.trigger(self.path, task, payload)

    def begin(self, steps, payload=None, **settings):
        """Writes the workflow `w`, and triggers it."""
        self.put("w", workflow(steps, **settings))
        return self.trigger("w", payload)

    def finished(self, run, state):
        self.node.wait_for_run(self.path, run, state)
        return self.get(f"runs/{run}")

    def steps(self, run):
        return {one["step"]: one for one in self.node.items(f"{self.path}/runs/{run}/steps")}

    def states(self, run):
        return {name: one["state"] for name, one in self.steps(run).items()}

    def step_in(self, run, name, state):
        """Waits until a step is in a state, and returns the step."""
        wait_for(f"step {name} to be {state}", lambda: self.states(run)[name] == state)
        return self.steps(run)[name]

    def signal(self, run, name, output=None):
        return self.call("POST", f"runs/{run}/steps/{quote(name, safe='')}/signal", {"output": output})

    def retry(self, run, start="failed", **fields):
        return self.call("POST", f"runs/{run}/retry", {"from": start, **fields})

    def claim(self, wait="0s", most=1000):
        """Claims runs, and starts them with a heartbeat."""
        request = {"worker": "w", "claim_id": unique(), "queues": ["q"], "max": most, "wait": wait, "lease": "10m"}
        leases = self.call("POST", "claims", request)["runs"]
        if leases:
            self.call("POST", "heartbeats", {"worker": "w", "runs": [fence(lease) for lease in leases]})
        return leases

    def take(self, *labels):
        """Claims exactly these steps, and returns their leases in this order."""
        leases = []
        wait_for(f"the steps {labels}", lambda: leases.extend(self.claim("1s")) or len(leases) >= len(labels))
        self.assertCountEqual([label(lease) for lease in leases], labels)
        return sorted(leases, key=lambda lease: labels.index(label(lease)))

    def complete(self, leases, result=None):
        """Completes runs in one request. `result` is a completion, or a function that makes one from a lease."""
        result = result or failing()
        runs = [{**fence(lease), **(result(lease) if callable(result) else result)} for lease in leases]
        for answer in self.call("POST", "completions", {"worker": "w", "runs": runs})["runs"]:
            self.assertEqual(answer["status"], 200, answer)

    def work(self, run, state, result=None):
        """Works until a run ends in this state. Returns the labels in order, and keeps the leases in `self.done`."""
        self.done = []
        deadline = time.monotonic() + DEADLINE_SECONDS
        while self.get(f"runs/{run}")["state"] not in ENDED:
            if time.monotonic() > deadline:
                self.fail(f"the run did not end: {self.get(f'runs/{run}/why')}")
            if leases := self.claim("100ms"):
                self.done += leases
                self.complete(leases, result)
        self.finished(run, state)
        return [label(lease) for lease in self.done]


def fence(lease):
    return {"run": lease["run"], "token": lease["token"]}
