"""A chaos engineer varies an experiment, and sees what happened in it."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from support.simulator import SIMULATOR, TICK, scenario, sim

RULES = Path(__file__).parents[2] / "scenarios/rules.toml"
LEADER_KILLS = '{ at = "3s", for = "4s", fault = "kill", node = "leader", repeat = { every = "9s", times = 3 } }'
SLOW_ELECTIONS = 'settings = { election_min = "2s", election_max = "3s" }'


def sweep(file):
    return json.loads(sim("sweep", file, "--seeds", 3, "--json"))


def test_a_sweep_compares_two_election_timeouts():
    quick = sweep(scenario(TICK, faults=LEADER_KILLS, expect=""))
    slow = sweep(scenario(TICK, faults=LEADER_KILLS, expect="", more=SLOW_ELECTIONS))
    assert quick["held"] and slow["held"]
    assert [row["seed"] for row in slow["seeds"]] == [1, 2, 3]
    assert all(row["elections"] >= 4 for row in quick["seeds"])
    assert quick["worst"]["worst_lateness_ms"] < 2000 < slow["median"]["worst_lateness_ms"]


def test_faults_name_roles_and_zones():
    faults = """
        { at = "3s", for = "3s", fault = "one_way", from = ["follower"], to = ["leader"] },
        { at = "9s", for = "3s", fault = "kill", zone = "south" }
    """
    file = scenario(TICK, faults=faults, span="15s", more="zones = { north = [1, 2], south = [3] }")
    sim("run", file, "--history", "history.jsonl")
    events = [json.loads(line) for line in Path("history.jsonl").read_text().splitlines()]
    begun = {event["planned"]["fault"]: event for event in events if "planned" in event}
    assert begun["kill"]["nodes"] == [3]
    [[follower, leader]] = next(event["silent"] for event in events if event.get("silent"))
    assert follower != leader
    assert {"node": leader, "leads": True}.items() <= next(event for event in events if event.get("leads")).items()


def test_a_failed_verdict_begins_with_the_broken_promise():
    text = sim("run", scenario(TICK, expect='max_lateness = "20ms"'), status=1)
    violations, checkers = text.split("election_safety", 1)
    assert "The scenario expects no fire to be later than this." in violations
    assert "kill" in violations
    replay = re.search(r"campanile-sim (replay .*)", violations + checkers).group(1)
    sim(*replay.split(), "--report", "report.html", status=1)
    assert "max_lateness" in Path("report.html").read_text()


def test_logs_have_the_simulated_time_and_the_node():
    command = [SIMULATOR, "run", scenario(TICK), "--logs"]
    logs = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert re.search(r"^ *1\d\.\d+ s +node-[123] .*scheduler started term=2", logs, re.MULTILINE)


def test_rule_seeds_write_every_command():
    result = json.loads(sim("sweep", RULES, "--seeds", 4, "--json"))
    assert [command for command, count in result["commands"].items() if count == 0] == ["By"]


@pytest.mark.parametrize(
    ("more", "fault"),
    [
        ('settings = { election_min = "3s", election_max = "6s" }', 'fault = "pause", node = "leader"'),
        ("", 'for = "5s", fault = "clock_jump", zone = "east", by_ms = 30000'),
    ],
)
def test_the_final_phase_waits_until_a_fault_has_worn_off(more, fault):
    faults = f'{{ at = "10s", {fault} }}'
    assert sweep(scenario(TICK, faults=faults, expect="", more=f"final_phase = true\n{more}", span="20s"))["held"]


def test_a_removal_of_the_last_node_never_takes_place():
    removals = '{ at = "2s", fault = "remove_node", node = "follower", repeat = { every = "4s", times = 2 } }'
    last = '{ at = "12s", fault = "remove_node", node = "leader" }'
    verdict = sim("run", scenario(TICK, faults=f"{removals}, {last}", expect="", span="15s"))
    assert "remove_node at 12s never took place" in verdict
