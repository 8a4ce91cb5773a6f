"""The verdict of `campanile-sim test` is about the definition as it was written: its waits, its paths and its nodes."""

import json
import re
from pathlib import Path

import pytest

from support.simulator import HOOK, QUEUE, TICK, broken, run, scenario, sim, workflow, write

WORK = {"target": QUEUE}
HOURLY = [{"cron": "0 * * * *"}]
COMMAND = {"exec": {"argv": ["/bin/report"]}}


def verdict(*tasks, samples=None, status=1):
    given = ["--samples", write("samples.json", samples)] if samples else []
    return sim("test", write("tasks.json", tasks), *given, "--strict", status=status)


def reading(expression, *needs, **fields):
    return {"needs": needs, "target": QUEUE, "with": expression, **fields}


@pytest.mark.parametrize("target", [COMMAND, {"handler": {"name": "report"}}])
def test_work_on_a_node_stops_with_that_node(target):
    def on(labels):
        [(kind, fields)] = target.items()
        task = {**TICK, "schedules": [{"every": "2s"}], "target": {kind: {**fields, "labels": labels}}}
        return scenario(task, faults='{ at = "5s", fault = "lose_node", node = 2 }', expect="all_succeed = true")

    assert broken(on({"node": "2"})) == {"all_succeed"}
    assert sim("run", on({"node": "1", "disk": "ssd"})).endswith("every node was taken to have the label disk=ssd.\n")


@pytest.mark.long
@pytest.mark.parametrize("target", [COMMAND, QUEUE, HOOK, {"publish": {"broker": "b", "topic": "t"}}])
def test_a_crash_fails_a_single_attempt(target):
    text = verdict(
        {"name": "once", "target": target, "retry": {"max_attempts": 1}}, {"name": "again", "target": target}
    )
    assert re.findall(r"warning: a run fails if .*a crash or a lost answer hits (\w+)", text) == ["once"]


def test_the_placeholders_of_a_command_are_filled():
    target = {"exec": {"argv": ["/bin/report", "{{ payload.dya }}"], "templates": True}}
    assert "dya" in verdict({"name": "t", "target": target}, samples={"t": {"payload": {"day": 1}}})


@pytest.mark.long
@pytest.mark.parametrize("field", ["on_success", "on_failure"])
def test_a_successor_is_failed_at_each_step(field):
    undo = {**WORK, "with": "steps.a.output.paymnt"}
    task = workflow("w", {"a": {**WORK, "undo": undo}, "b": {"needs": ["a"], **WORK}})
    text = verdict(task, {"name": "t", field: "w", **WORK}, samples={"w": {"steps": {"a": {"payment": 1}}}})
    assert "the undo of a" in text


@pytest.mark.long
@pytest.mark.parametrize(
    ("step", "short", "long"),
    [
        ({"sleep_until": "timestamp(run.scheduled_at) + duration('48h')"}, "1d", "49h"),
        ({"if": "payload.slow", "sleep": "2h"}, "1h", "121m"),
        ({"if": "!payload.slow", "sleep": "40d"}, "39d", "41d"),
        ({**WORK, "for_each": {"items": [1, 2, 3, 4, 5]}, "rate_limit": {"key": "k", "rate": "1/m"}}, "30s", "10m"),
        ({"target": {"queue": {"name": "slow"}}, "for_each": {"items": [1, 2, 3]}}, "90m", "7h"),
    ],
)
def test_a_deadline_is_judged_by_the_real_waits(step, short, long):
    def with_deadline(deadline, status):
        task = workflow("w", {"a": step}, deadline=deadline, payload={"slow": True})
        queue = {"kind": "queue", "name": "slow", "rate": "1/h"}
        return verdict(task, queue, samples={"w": {"no_undo": ["a"]}}, status=status)

    assert re.search("none_fail.*deadline", with_deadline(short, 1))
    assert "not exercised" not in with_deadline(long, 0)


@pytest.mark.long
def test_a_short_sleep_stays_short():
    steps = {name: {"needs": needs, "sleep": "200ms"} for name, needs in (("a", []), ("b", ["a"]), ("c", ["b"]))}
    assert "not exercised" not in verdict(workflow("w", steps, deadline="5s"), status=0)


def test_the_bound_on_skipped_waits_is_no_pass():
    poll = {**WORK, "repeat": {"until": "output.done", "every": "1h", "max": 500}}
    samples = json.dumps({"w": {"steps": {"a": {"done": False}}}})
    more = (
        f"workload.fast_forward = '0s'\nworkload.jobs = [{{ task = 'w', at = '2s' }}]\nworkload.samples = '{samples}'"
    )
    lines, violations = run(
        scenario(workflow("w", {"a": poll}), faults="", more=more, expect="all_succeed = true\nnone_stuck = true"), 1
    )
    assert lines["w"]["arrived"] == 201 and {violation["invariant"] for violation in violations} == {"all_succeed"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("task", "warning"),
    [
        ({"name": "w", **WORK, "dedup": {"key": "sync", "ttl": "1d"}}, "w skips 5 of 6 consecutive"),
        (workflow("w", {"a": {"sleep": "90m"}}, overlap="skip"), "w skips 3 of 6 consecutive"),
        (workflow("w", {"a": {"sleep": "90m"}}, overlap="cancel_other"), "w cancels its own runs"),
        (workflow("w", {"a": {"sleep": "90m"}}, overlap="buffer_all"), "w falls behind"),
        (workflow("w", {"a": {"sleep": "40m"}}, overlap="skip", jitter="10m"), None),
    ],
)
def test_consecutive_occurrences(task, warning):
    text = verdict({**task, "schedules": HOURLY}, status=int(bool(warning)))
    assert (warning or "Held") in text and "FAILED:" not in text


def test_two_jobs_at_once():
    task = workflow("w", {"a": {"sleep": "45m"}}, deadline="1h", concurrency={"key": "k", "limit": 1})
    assert "warning: a run fails if w gets two jobs at once" in verdict(task)


@pytest.mark.long
@pytest.mark.parametrize(
    ("step", "reader", "path"),
    [
        ({**WORK, "if": "payload.n > 5"}, reading("steps.a.output.id", "a", "z"), "payload.n is 5"),
        (
            {**WORK, "if": "run.date > '2000'"},
            reading("steps.a.output.id", "a", "z"),
            "`run.date > '2000'` is taken as false",
        ),
        (
            {"event": {"type": "e"}, "timeout": "1d", "optional": True},
            reading("steps.a.output.id", "a"),
            "w/a times out",
        ),
        ({**WORK, "optional": True}, reading("steps.a.output.id", "a"), "w/a fails"),
        ({"signal": {}}, reading("first.output.ok", "a", "z", join="first"), "w/z ends first"),
        ({**WORK, "for_each": {"items": "payload.rows"}}, reading("steps.a.output[0]", "a"), "payload.rows is []"),
    ],
)
def test_each_path_is_taken(step, reader, path):
    text = verdict(workflow("w", {"a": step, "z": {"sleep": "1h"}, "b": reader}))
    assert re.search(rf"(FAILED:|a run fails if) w is triggered, {re.escape(path)}[:\n]", text), text


@pytest.mark.long
def test_related_conditions_agree_and_a_path_can_be_ruled_out():
    steps = {
        "a": {"signal": {}, "if": "payload.n > 5"},
        "z": {"sleep": "1s", "for_each": {"items": "payload.rows"}},
        "b": reading(["steps.a.output.id", "payload.rows[0]"], "a", "z", **{"if": "payload.n >= 6"}),
    }
    text = verdict(workflow("w", steps, deadline="1d"), samples={"w": {"one_path": ["z"]}}, status=0)
    assert "not exercised: other paths at step w/z" in text and "replaced: the data of w, w/a" in text


@pytest.mark.long
@pytest.mark.parametrize(
    ("match", "sample", "status", "message"),
    [
        ("event.data.ordr", {"order": 7}, 1, "FAILED: the `match` of w/a"),
        ("event.data.order", {"order": "7"}, 1, "warning: w/a would ignore its sample event"),
        ("event.data.order", None, 0, "not exercised: the `match` of w/a"),
        ("event.data.order", {"order": 7}, 0, "simulations passed.\n"),
    ],
)
def test_a_match_is_evaluated_on_its_sample(match, sample, status, message):
    step = {"event": {"type": "paid", "key": "payload.id", "match": match}, "timeout": "1d"}
    samples = {"w": {"payload": {"id": 7}, "steps": {"a": sample} if sample else {}}}
    assert message in verdict(workflow("w", {"a": step}), samples=samples, status=status)


@pytest.mark.long
def test_every_job_of_a_trigger_has_its_sample():
    triggers = [{"event": {"type": "signup"}, "delay": "3d"}]
    task = workflow("w", {"a": reading("payload.email.split('@')[1]")}, triggers=triggers)
    assert "not exercised" not in verdict(task, samples={"w": {"event": {"email": "a@b.example"}}}, status=0)


def test_a_system_crontab_needs_no_telling_name():
    text = sim("test", write("certbot", "0 3 * * * root /usr/bin/certbot renew\n"), "--system")
    assert "a crash or a lost answer hits certbot" in text


@pytest.mark.long
def test_the_warnings_of_validate_and_an_error_of_a_filter():
    text = verdict(
        {"name": "a", "schedules": [{"cron": "*/90 * * * *"}], **WORK},
        {"name": "b", "target": {"http": {"url": "https://example.com/", "headers": {"X-Id": "{{ payload.id }}"}}}},
        {"name": "c", "triggers": [{"event": {"type": "e", "if": "event.data.totl > 5"}}], **WORK},
        samples={"c": {"event": {"total": 50}}},
    )
    assert len(re.findall("warning: tasks.json:", text)) == 2
    assert re.search('FAILED: triggers.0. of task "c" fails on its sample.*totl', text)


def test_the_timeline_has_runs_steps_and_undos():
    steps = {"a": {**WORK, "undo": WORK}, "nap": {"needs": ["a"], "sleep": "1d"}, "b": reading("payload.no", "nap")}
    verdict(workflow("w", steps, payload={}))
    sim("run", str(next(Path("sim-failures").glob("trial-1-*.toml"))), "--report", "page.html", status=1)
    data = json.loads(re.search('application/json">(.*?)</script>', Path("page.html").read_text())[1])
    lanes = {lane["name"]: [bar["kind"] for bar in lane["bars"]] for lane in data["work"]}
    assert lanes == {"w": ["bad"], "w/a": ["good"], "w/nap": ["good"], "w/b": ["bad"], "undo w/a": ["good"]}


@pytest.mark.parametrize(
    "step",
    [
        reading("item.skuu", for_each={"items": "payload.list", "max_failures": 2}),
        {"optional": True, "target": {"exec": {"argv": ["/bin/report", "{{ payload.lsit }}"], "templates": True}}},
    ],
)
def test_a_tolerated_failure_without_a_fault_fails_the_test(step):
    text = verdict(workflow("w", {"a": step}, payload={"list": [{"sku": 1}, {"sku": 2}]}))
    assert "FAILED: w/a fails without any fault" in text


@pytest.mark.long
def test_items_that_a_dedup_key_merges_are_named():
    step = {"for_each": {"items": [1, 2, 3]}, "task": "mail", "with": {"to": "item"}}
    mail = {"name": "mail", "dedup": {"key": "order", "ttl": "1h"}, **WORK}
    assert "share a run of mail" in verdict(workflow("w", {"a": step}), mail)


def test_what_no_trial_tries_is_named():
    def lock(field):
        return {"key": "account-{{ payload." + field + " }}", "limit": 1}

    step = reading("payload.a > 9 ? 1 : 0", concurrency=lock("b"), repeat={"until": "true", "every": "2h", "max": 3})
    text = verdict(workflow("w", {"a": step}, concurrency=lock("a"), deadline="1h", payload={"a": 1, "b": 2}))
    for line in ("can wait for each other", "a second round of w/a", "the later rounds of w/a", "`? :` in w/a"):
        assert line in text
