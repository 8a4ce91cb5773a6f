"""Writes the scripts of durable functions, and follows their runs. The README describes the operations."""

import json

from scenario import Scenario
from support.harness import DEFAULT, unique, wait_for

RETRY = {"max_attempts": 2, "initial": "10ms"}


def run(name, given=None, **fields):
    return {"op": "run", "name": name, "input": given, **fields}


def sleep(name, ms=1):
    return {"op": "sleep", "name": name, "ms": ms}


def wait(name, **fields):
    return {"op": "wait", "name": name, **fields}


def together(*steps):
    return {"op": "all", "steps": steps}


def attempt(*steps, **fields):
    return {"op": "try", "steps": steps, **fields}


def ignore(*steps):
    return {"op": "ignore", "steps": steps}


def progress(fraction, data):
    return {"op": "progress", "fraction": fraction, "data": data}


def log(text):
    return {"op": "log", "text": text}


THROW = {"op": "throw"}


class FunctionScenario(Scenario):
    """Its `task` is a function, which may call `child`. The test itself does the runs of that."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.child, self.unsynced, self.plain = (f"{self.task}-{end}" for end in ("child", "unsynced", "plain"))
        if self.variables:
            self.variables["CONFORMANCE_TASKS"] = self.plain
        self.variables["CONFORMANCE_FUNCTIONS"] = f"{self.task},{self.unsynced}"
        self.define(self.child, self.child, retry={"max_attempts": 1})
        self.define(self.task, durable={"calls": [self.child, "missing"]})
        self.proxy = self.start_proxy()
        self.workers = []

    def define(self, task, queue=None, **fields):
        body = {"target": {"queue": {"name": queue or self.queue}}, "retry": RETRY, **fields}
        self.node.call("PUT", f"{DEFAULT}/tasks/{task}", body)

    def work(self, **options):
        self.workers.append(self.start_worker(self.proxy.endpoint, **options))
        return self.workers[-1]

    def start(self, *script, task=None):
        function = Function(self, script)
        function.runs.append(self.node.trigger(DEFAULT, task or self.task, {"script": str(function.file)}))
        return function

    def call(self, name, given=None):
        return {"op": "call", "name": name, "task": self.child, "input": given}

    def gate(self):
        """Returns a `file` for a body, which waits until it is touched."""
        return self.directory / unique()

    def claim(self, queue):
        """Claims one run as the worker `hand`. Returns the run, and its lease."""
        body = {"worker": "hand", "queues": [queue], "max": 1, "wait": "1s", "lease": "5m", "durable": True}
        [claimed] = wait_for("a run to claim", lambda: self.node.call("POST", f"{DEFAULT}/claims", body)["runs"])
        lease = {"run": claimed["run"], "token": claimed["token"]}
        self.node.call("POST", f"{DEFAULT}/heartbeats", {"worker": "hand", "runs": [lease]})
        return claimed, lease

    def end_child(self, result="succeed", **fields):
        claimed, lease = self.claim(self.child)
        self.node.complete(DEFAULT, "hand", [lease], {"result": result, **fields})
        return claimed


class Function:
    """A run of a script, and its retries."""

    def __init__(self, scenario, script):
        self.scenario = scenario
        self.node = scenario.node
        self.file = scenario.directory / unique()
        self.runs = []
        self.deploy(*script)

    def deploy(self, *script):
        """Changes the code for the next claim."""
        written = self.file.with_suffix(".new")
        written.write_text(json.dumps(script, default=str))
        written.replace(self.file)

    @property
    def id(self):
        return self.runs[-1]

    def post(self, path, **body):
        return self.node.call("POST", f"{DEFAULT}/runs/{self.id}/{path}", body or None)

    def retry(self, *script, **options):
        if script:
            self.deploy(*script)
        self.runs.append(self.post("retry", **options)["run"])
        return self

    def ended(self, state="succeeded"):
        return self.scenario.ended(self.id, state)

    def output(self):
        return self.ended()["output"]

    def steps(self):
        return {step["step"]: step for step in self.node.items(f"{DEFAULT}/runs/{self.id}/steps")}

    def parked_at(self, name):
        wait_for(f"the step {name!r} to be open", lambda: self.steps().get(name, {}).get("state") == "running")
        return self.ended("pending")

    def events(self, kind="body"):
        events = [event for worker in self.scenario.workers for event in worker.printed(kind)]
        return [event for event in events if event["run"] in self.runs]

    def bodies(self):
        """The step of each body that has started, in order."""
        return [event["step"] for event in self.events()]

    def keys(self, name):
        return [event["key"] for event in self.events() if event["step"] == name]

    def wait_for_body(self, name):
        wait_for(f"the body of {name!r}", lambda: name in self.bodies())

    def log_until(self, last, attempt=1):
        """Returns the lines of an attempt's log, once it has this one."""

        def lines():
            status, answer = self.node.send("GET", f"{DEFAULT}/runs/{self.id}/logs?attempt={attempt}")
            found = "".join(line["text"] for line in answer["items"]).splitlines() if status == 200 else []
            return last in found and found

        return wait_for(f"the line {last!r}", lines)

    def sent(self):
        """The steps that the worker has asked to store, in order."""
        items = self.scenario.proxy.items("steps")
        return [step for item in items if item["run"] in self.runs for step in item.get("steps", ())]
