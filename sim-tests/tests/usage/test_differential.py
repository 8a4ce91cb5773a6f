"""Generated workflows end in the same states in `campanile-sim test` and on a real node.

The real node gets each trial's payload and outputs. Its waits are real, and so are the keys of its events.
"""

import json
import os
import random
import subprocess

import pytest

from support.harness import DEFAULT, ENDED, unique, wait_for
from support.nodes import running_node
from support.simulator import QUEUE, SIMULATOR, workflow, write

FIRST_SEED = int(os.environ.get("CAMPANILE_TEST_SEED", "0"))
# Only what never comes meets this limit, so a slow machine gives the same states. It is long enough to be skipped.
LIMIT = "30s"
OUTPUT = {"id": 7, "ok": True}


def generate(name, rng):
    event = {"key": "run.id", "match": "event.data.run"}
    steps = {}
    # One workflow has a deadline, and so no step with a timeout, which would race with it.
    kinds = 5 if name.endswith("1") else None
    for step in "abc":
        fields = rng.choice(
            [
                {"target": QUEUE, "undo": {"target": QUEUE, "with": f"steps.{step}.output.{rng.choice(['id', 'no'])}"}},
                {"target": QUEUE, "with": f"steps.{rng.choice(list(steps))}.output.id" if steps else "payload.n"},
                {"target": QUEUE, "for_each": {"items": "payload.rows"}},
                {"sleep": "200ms"},
                {"sleep_until": "timestamp(run.scheduled_at) + duration('2s')"},
                {"signal": {"fail_unless": "output.ok"}, "timeout": LIMIT},
                {"event": {**event, "type": f"{name}.{step}"}, "timeout": LIMIT},
            ][:kinds]
        )
        more = rng.choice([{}, {"optional": True}, {"if": "payload.n > 3"}, {"if": "payload.n == 1"}])
        steps[step] = {"needs": list(steps), **fields, **more}
    if name.endswith("0"):
        steps["reader"] = {"needs": list(steps), "target": QUEUE, "with": f"steps.{rng.choice('abc')}.output.id"}
    if not any("timeout" in step for step in steps.values()):
        steps["long"] = {"needs": list(steps), "if": "payload.n > 8", "sleep": "2m"}
    return workflow(name, steps, **({"deadline": LIMIT} if "long" in steps else {}))


def simulate(task):
    """Returns the trials whose ends depend on no timing, each with its job and samples."""
    name = task["name"]
    steps = task["target"]["workflow"]["steps"]
    samples = {name: {"payload": {"n": 5, "rows": [1, 2]}, "steps": dict.fromkeys(steps, OUTPUT | {"run": ""})}}
    command = [SIMULATOR, "test", write("w.json", task), "--samples", write("samples.json", samples), "--json"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode in (0, 1), result.stderr
    trials = json.loads(result.stdout)["trials"]
    assert all(trial.get("why", "none_fail").startswith("none_fail") for trial in trials), result.stdout
    return [trial for trial in trials if not any(word in trial["about"] for word in ("leader", "cancel", "two jobs"))]


class Replay:
    """Plays the worker, the approver and the sender of events on a real node."""

    def __init__(self, node):
        self.node = node
        self.trials = {}

    def start(self, trial):
        [job] = trial["jobs"]
        self.trials[self.node.trigger(DEFAULT, job["task"], trial["samples"][job["task"]]["payload"])] = trial

    def script(self, run, step):
        [job] = self.trials[run]["jobs"]
        label = f"{job['task']}/{step}"
        output = self.trials[run]["samples"][job["task"]]["steps"][step]
        return job.get("fail") == label, label in job.get("withhold", []), job.get("lose") == label, output

    def work(self):
        for lease in self.node.claim(DEFAULT, "q", "worker", 100):
            view = self.node.get(f"{DEFAULT}/runs/{lease['run']}")
            step = view["workflow"]
            fails, is_withheld, is_lost, output = self.script(step["run"], step["step"])
            result = {"result": "succeed", "output": output}
            if (fails or is_withheld) and not step.get("undo"):
                result = {"result": "fail", "retry": "never"}
            elif is_lost and view["attempt"] == 1:
                result = {"result": "fail", "retry": "timed_out"}
            self.node.complete(DEFAULT, "worker", [lease], result)

    def answer(self, run, task):
        for view in self.node.items(f"{DEFAULT}/runs/{run}/steps"):
            fails, is_withheld, _, output = self.script(run, view["step"])
            if view["state"] != "running" or is_withheld:
                continue
            if view.get("awaits_signal"):
                verb, body = ("reject", {"reason": "no"}) if fails else ("signal", {"output": output})
                self.node.call("POST", f"{DEFAULT}/runs/{run}/steps/{view['step']}/{verb}", body)
            elif "until" in view:
                event = {
                    "ce-specversion": "1.0",
                    "ce-id": unique(),
                    "ce-source": "/test",
                    "ce-type": f"{task}.{view['step']}",
                }
                self.node.call("POST", f"{DEFAULT}/cloudevents", output | {"run": run}, event)

    def has_ended(self):
        self.work()
        for run, trial in list(self.trials.items()):
            view = self.node.get(f"{DEFAULT}/runs/{run}")
            if view["state"] not in ENDED:
                self.answer(run, view["task"])
                continue
            views = self.node.items(f"{DEFAULT}/runs/{run}/steps")
            steps = {step["step"]: step["state"] for step in views}
            undos = {step["step"]: step["undo"]["state"] for step in views if "undo" in step}
            real = {"task": view["task"], "state": view["state"], "steps": steps, "undos": undos}
            assert trial["runs"][0] == real, trial["about"]
            assert "why" in trial or "fail" in trial["jobs"][0] or view["state"] == "succeeded", trial["about"]
            del self.trials[run]
        return not self.trials


@pytest.mark.parametrize(
    ("seed", "count"),
    [(FIRST_SEED, 1), *(pytest.param(FIRST_SEED + n, 4, marks=pytest.mark.long) for n in range(2))],
)
def test_generated_workflows_end_in_the_same_states(seed, count):
    rng = random.Random(seed)
    tasks = [generate(f"w{number}", rng) for number in range(count)]
    trials = [trial for task in tasks for trial in simulate(task)]
    assert {trial["runs"][0]["state"] for trial in trials} == {"succeeded", "failed"}
    with running_node() as node:
        replay = Replay(node)
        for task in tasks:
            node.call("PUT", f"{DEFAULT}/tasks/{task['name']}", task)
        for trial in trials:
            replay.start(trial)
        wait_for("the runs to end", replay.has_ended, 300)
