"""Runs the simulated build on definitions, as a user would."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest

from support.harness import ROOT
from support.simulator import QUEUE, SIMULATOR, TICK, broken, run, scenario, sim, workflow, write


def test_a_directory_is_read_as_apply_reads_it():
    task = 'name = "{}"\nkind = "task"\nschedules = [{{ every = "5s" }}]\ntarget.queue.name = "q"\n'
    write("tasks/sub/b.toml", task.format("b"))
    write("tasks/C.TOML", task.format("c"))
    write("tasks/d.json", "\ufeff" + json.dumps({"items": [TICK, {"kind": "queue", "name": "q", "concurrency": 1}]}))
    write("tasks/e.yaml", "name: e\nstate: paused\nschedules: [{every: 1s}]\ntarget: {http: {url: 'http://a/'}}\n")
    lines, _ = run(scenario())
    assert {name: line["fired"] > 5 for name, line in lines.items()} == {"b": True, "c": True, "tick": True, "e": False}
    assert all(line["due"] == line["fired"] + line["skipped"] for line in lines.values())
    write("tasks/pay.yaml", "name: pay\ntargit: {}\n")
    assert "pay.yaml:2:" in sim("run", "scenario.toml", status=2)


@pytest.mark.parametrize("brief", ["4s", "8s"])
def test_a_brief_fault_does_not_end_a_long_one(brief):
    losses = [("5s", "22s", 1000), (brief, "1100ms", 1)]
    faults = ", ".join(f'{{ at = "{at}", for = "{t}", fault = "loss", per_mille = {n} }}' for at, t, n in losses)
    assert "max_lateness" in broken(scenario(TICK, faults=faults))


def test_healthy_tasks_of_every_kind_pass():
    secrets = {"url": "https://a/", "headers": {"X-Key": "{{ secrets.key }}"}, "signing_secret": "whsec_***"}
    fields = [
        {"target": QUEUE},
        {"target": {"exec": {"argv": ["/bin/report"]}}},
        {"target": {"publish": {"broker": "bus", "topic": "out"}}},
        {"target": {"http": secrets}},
        {"target": {"http": {"url": "https://a/", "format": "cloudevents"}}},
        {"concurrency": {"key": "k", "limit": 1}},
        {"rate_limit": {"key": "k", "rate": "20/m"}},
        {"shards": 3},
        {"on_success": "tick", "callback": {"url": "https://a/done"}},
    ]
    tasks = [{**TICK, "schedules": [{"every": "2s"}], "name": f"task-{n}", **more} for n, more in enumerate(fields)]
    lines, _ = run(scenario(TICK, *tasks))
    assert all(line["arrived"] >= line["fired"] >= line["due"] > 15 for line in lines.values()), lines


@pytest.mark.long
@pytest.mark.parametrize("name", ["every-field", "every-field-under-faults"])
def test_generated_definitions_pass(name):
    swept = json.loads(sim("sweep", ROOT / f"sim-tests/scenarios/{name}.toml", "--seeds", 12, "--jobs", 1, "--json"))
    assert all(swept["checked"][name] > 0 for name in ("due_and_run", "arrivals", "in_and_out", "undos"))


def test_a_pass_names_what_it_did_not_exercise():
    nightly = {**TICK, "name": "nightly", "schedules": [{"cron": "0 3 * * *"}]}
    file = scenario(TICK, nightly, faults='{ at = "5s", fault = "leader_in_minority" }', more="nodes = 1")
    gaps = 'task "nightly" never ran; the fault leader_in_minority at 5s never took place'
    assert sim("run", file).endswith(f"Held, but {gaps}.\n")
    for command in (["sweep", "--seeds", 2, "--junit", "sweep.xml"], ["play", "--seeds", 2]):
        assert "leader_in_minority at 5s took place in no seed" in sim(*command, file, status=1)
    assert ElementTree.parse("sweep.xml").find(".//failure") is not None


def test_a_passing_sweep_is_short_and_reruns_its_share():
    text = sim("sweep", scenario(TICK), "--seeds", 8, "--recheck", 20)
    assert "2 run twice" in text and len(text.splitlines()) < 15, text


def test_repeats_are_counted_at_the_receiver_and_kept_with_the_history():
    slow = '{ at = "1s", for = "25s", fault = "receiver_slow", by = "3s" }'
    file = scenario({**TICK, "schedules": [{"every": "5s"}], "timeout": "1s"}, faults=slow, expect="no_repeats = true")
    sim("sweep", file, "--seeds", 1, "--keep", "kept", status=1)
    verdict = sim("check", "kept/seed-1.jsonl", status=1)
    assert re.search(r'VIOLATED +no_repeats.*\n +at [\d.]+ s: run r\d+ of task "tick" arrived \d times', verdict), (
        verdict
    )


def test_arrival_has_a_bound_of_its_own():
    gone = '{ at = "2s", for = "25s", fault = "receiver_gone" }'
    task = {**TICK, "schedules": [{"every": "10s"}], "retry": {"max_attempts": 20}}
    expect = 'max_lateness = "5s"\nmax_arrival_lateness = "5s"'
    assert broken(scenario(task, faults=gone, expect=expect)) == {"max_arrival_lateness"}


def test_clocks_that_jump_together_are_believed():
    jumps = ", ".join(f'{{ at = "10s", fault = "clock_jump", node = {node}, by_ms = 60000 }}' for node in (1, 2, 3))
    run(scenario(TICK, faults=jumps, expect=""))


def test_all_succeed_covers_workflows():
    script = 'workload.workflows.w = { at = "2s", fail = ["a"], definition.steps.a.target.queue.name = "q" }'
    assert broken(scenario(TICK, more=script)) == {"all_succeed"}


def test_an_undo_for_each_item_is_no_violation():
    script = """
        workload.workflows.w.at = "2s"
        workload.workflows.w.fail = ["ship"]
        workload.workflows.w.definition.defaults.retry.max_attempts = 1
        workload.workflows.w.definition.steps.pay.for_each.items = [1, 2]
        workload.workflows.w.definition.steps.pay.target.queue.name = "q"
        workload.workflows.w.definition.steps.pay.undo = { target.queue.name = "q", per_item = true }
        workload.workflows.w.definition.steps.ship = { needs = ["pay"], target.queue.name = "q" }
    """
    run(scenario(TICK, more=script, expect=""))


def test_a_violation_names_its_task():
    _, violations = run(scenario(TICK, expect='max_lateness = "100ms"'), status=1)
    assert '"tick"' in violations[0]["what"]


def test_an_order_without_a_refund_stays_charged():
    order = (ROOT / "examples/workflows/order.yaml").read_text()
    write("order.yaml", re.sub(r" {8}undo:\n.*\n.*payment.*\n", "", order))
    warnings = json.loads(sim("test", "order.yaml", "--strict", "--json", status=1))["warnings"]
    assert warnings == ["a failed run of order leaves order/charge done and not undone, if order/ship fails"]


def test_a_failure_has_a_scenario_that_replays():
    steps = {"a": {"target": QUEUE, "with": {"n": "payload.missing"}}}
    text = sim("test", write("w.json", workflow("w", steps, payload={"n": 1})), "--junit", "result.xml", status=1)
    [replay] = re.findall(r"campanile-sim (replay .*)", text)
    assert "missing" in text and "Ran twice with the same trace" in sim(*shlex.split(replay), status=1)
    assert len(ElementTree.parse("result.xml").findall(".//failure")) == 1


def test_an_undo_that_cannot_run_fails_the_test():
    undo = {"target": QUEUE, "with": "payload.missing"}
    steps = {"a": {"target": QUEUE, "undo": undo}, "b": {"needs": ["a"], "target": QUEUE}}
    assert "the undo of a" in sim("test", write("w.json", workflow("w", steps, payload={"n": 1})), status=1)


def test_an_endless_wait_is_reported():
    text = sim("test", write("w.json", workflow("w", {"ask": {"signal": {}}})))
    assert "warning: w/ask can wait for ever for a signal" in text


def test_a_crontab_with_a_command_is_tested_across_clock_changes():
    write("tab", "# name: nightly\n30 2 * * * /usr/bin/backup --all\n")
    result = json.loads(sim("test", "tab", "--tz", "Europe/Berlin", "--from", "2027-01-01T00:00:00Z", "--json"))
    moments = " ".join(trial["about"] for trial in result["trials"])
    assert all(at in moments for at in ("2027-03-28T01:00:00", "2027-10-31T00:30:00", "2027-10-31T01:30:00"))
    by_hand = sum(len(trial["runs"]) for trial in result["trials"] if trial["jobs"])
    assert result["tasks"][0]["due"] == result["tasks"][0]["fired"] - by_hand > 0


@pytest.mark.parametrize(
    ("task", "message"),
    [
        (None, "tasks has no .yaml"),
        ({"name": "a"}, "all.json:1:"),
        ({**TICK, "schedules": [{"every": "1h", "only_in": "open"}]}, 'without its calendar "open"'),
    ],
)
def test_bad_input_is_named(task, message):
    write("tasks/README.md" if task is None else "tasks/all.json", task or "")
    assert message in sim("test", "tasks", "--junit", "result.xml", status=2)
    assert message in ElementTree.parse("result.xml").findtext(".//failure")


def test_a_task_that_is_never_due_is_named():
    over = {**TICK, "name": "over", "end_at": "2020-01-01T00:00:00Z"}
    for tasks, status in (([over], 1), ([over, TICK], 0)):
        assert '"over" was not tested by itself, because it is never due' in sim(
            "test", write("t.json", tasks), status=status
        )


@pytest.mark.long
def test_a_finally_step_must_work_after_a_failure():
    task = workflow("w", {"a": {"target": QUEUE}})
    task["target"]["workflow"]["finally"] = {"tell": {"target": QUEUE, "with": "steps.a.output.id"}}
    assert "this failed: step tell" in sim("test", write("w.json", task), status=1)


@pytest.mark.long
def test_a_deadlock_fails_and_a_slow_rate_does_not():
    def holding(name, first, second):
        limit = {"target": QUEUE, "needs": ["nap"], "concurrency": {"key": second, "limit": 1}}
        steps = {"nap": {"sleep": "1s"}, "b": limit}
        schedules = [{"cron": "0 * * * *"}]
        return workflow(name, steps, concurrency={"key": first, "limit": 1}, schedules=schedules)

    slow = {"target": QUEUE, "for_each": {"items": [1, 2, 3, 4, 5]}, "rate_limit": {"key": "k", "rate": "1/m"}}
    healthy = workflow("slow", {"a": slow}, schedules=[{"cron": "0 * * * *"}])
    sim("test", write("slow.json", healthy))
    tasks = [holding("ab", "a", "b"), holding("ba", "b", "a"), healthy]
    assert "none_stuck" in sim("test", write("all.json", tasks), status=1)


def test_each_trigger_is_exercised_or_named():
    events = [{"type": "a"}, {"type": "b", "if": "1 > 2"}, {"type": "campanile.run.failed"}]
    task = {"name": "t", "target": QUEUE, "triggers": [{"event": event} for event in events]}
    first, second = json.loads(sim("test", write("t.json", task), "--json"))["not_exercised"]
    assert "triggers[1]" in first and "campanile.run.failed" in second


def test_a_run_that_starts_too_late_is_missed():
    task = {**TICK, "target": QUEUE, "start_by": "1s"}
    lines, violations = run(
        scenario(task, {"kind": "queue", "name": "q", "paused": True}, expect="no_missed = true"), 1
    )
    assert lines["tick"]["missed"] > 20 and {violation["invariant"] for violation in violations} == {"no_missed"}


GUIDE = (ROOT / "docs/guide/chaos.md").read_text()
SECTIONS = [text for text in GUIDE.split("\n## ") if re.match("Test your def|Write a|Run a random", text)]


@pytest.mark.long
@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.splitlines()[0])
def test_the_guide(section):
    Path("examples").symlink_to(ROOT / "examples")
    if section.startswith("Run a random"):
        section += GUIDE.split("## Keep a failure")[1].split("\n## ")[0]
    for name, content in re.findall(r"Save this as `(.*?)`.*?```\w+\n(.*?)```", section, re.DOTALL):
        write(name, content)
    commands = re.findall(r"^campanile-sim (.*)", section, re.MULTILINE)
    assert commands
    for command in commands:
        sim(*shlex.split(command, comments=True))


def test_the_ci_recipe():
    command = [ROOT / "examples/ci/test-definitions.sh", write("tick.json", TICK)]
    subprocess.run(command, env={**os.environ, "CAMPANILE_SIMULATOR": SIMULATOR}, check=True)
    assert len(ElementTree.parse("sim-results.xml").findall(".//testcase")) == 5


def test_a_breaker_spares_a_receiver_that_is_down_for_ten_minutes():
    file = ROOT / "sim-tests/scenarios/receiver-outage-with-breaker.toml"
    [held] = json.loads(sim("run", file, "--json", "--history", "history.jsonl"))["tasks"]
    events = map(json.loads, Path("history.jsonl").read_text().splitlines())
    failures = [event for event in events if event.get("is") == "answered" and not event["is_done"]]
    assert held["due"] == held["arrived"] > 240
    # Five open the breaker, one more may be under way then, and a probe follows every 30 s.
    assert 5 < len(failures) <= 5 + 1 + 20
