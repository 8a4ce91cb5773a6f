"""Runs the simulated build as a user would. `make sim-usage` names it in `SIMULATOR`."""

import json
import os
import subprocess
from pathlib import Path

SIMULATOR = os.environ["SIMULATOR"]
HOOK = {"http": {"url": "https://example.com/hook"}}
QUEUE = {"queue": {"name": "q"}}
TICK = {"name": "tick", "schedules": [{"every": "1s"}], "target": HOOK}
KILL = '{ at = "10s", for = "5s", fault = "kill", node = "leader" }'
HEALTHY = 'no_missed = true\nall_succeed = true\nmax_lateness = "5s"'


def sim(*arguments, status=0):
    result = subprocess.run([SIMULATOR, *map(str, arguments)], capture_output=True, text=True, check=False)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout or result.stderr


def write(name, content):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(content if isinstance(content, str) else json.dumps(content))
    return name


def scenario(*tasks, faults=KILL, expect=HEALTHY, more="", span="30s"):
    if tasks:
        write("tasks/all.json", tasks)
    text = f'span = "{span}"\nfaults = [{faults}]\nworkload.tasks_dir = "tasks"\n{more}\n[expect]\n{expect}\n'
    return write("scenario.toml", text)


def run(file, status=0):
    verdict = json.loads(sim("run", file, "--json", status=status))
    violations = [violation for finding in verdict["findings"] for violation in finding.get("violations", [])]
    return {line["name"]: line for line in verdict["tasks"]}, violations


def broken(file):
    return {violation["invariant"] for violation in run(file, status=1)[1]}


def workflow(name, steps, **fields):
    return {"name": name, "target": {"workflow": {"steps": steps}}, **fields}
