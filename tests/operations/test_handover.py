"""The steps of the guide to scaling move a namespace's schedules between two clusters."""

import re
import shutil
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import campanile
from support.case import QUEUE, Case
from support.harness import DEFAULT, HOST, ROOT, wait_for
from support.scaling import block, shell

SECOND = timedelta(seconds=1)
CRON = {"cron": "* * * * * *"}
CATCH_UP = {"policy": "fire_all"}


class Handover(Case):
    def setUp(self):
        super().setUp()
        [self.new] = self.new_cluster(data="new").start()
        self.start()
        self.old = self.node
        shutil.copy(ROOT / "examples/handover/split.py", self.directory)

    def steps(self, *numbers):
        script = block("1.").replace("=shop", f"={self.namespace}") + f"T={self.instant.isoformat()}\n"
        for name, node in [("old", self.old), ("new", self.new)]:
            script = script.replace(f"https://{name}.example.com", f"{HOST}:{node.port}")
        script += "".join(block(f"{number}.") for number in numbers)
        return shell(script, self.directory, OLD_TOKEN=self.token, NEW_TOKEN=self.token)

    def sync(self, node, **interval):
        app = campanile.App(f"{HOST}:{node.port}", name="shop", queue="q", namespace=self.namespace, token=self.token)
        app.task(name="cron", catch_up=CATCH_UP, **CRON)(lambda: None)
        app.task(name="every", catch_up=CATCH_UP, every="700ms", **interval)(lambda: None)
        app.task(name="job")(lambda: None)
        self.addCleanup(app.client.close)
        return app.sync()

    def at(self, seconds):
        return (self.instant + seconds * SECOND).isoformat()

    def prepare(self, lead):
        """Fills a new namespace, for a handover in `lead` seconds."""
        self.namespace = f"shop{lead}"
        self.api = f"/v1/namespaces/{self.namespace}"
        for node in (self.old, self.new):
            node.call("PUT", self.api, {})
        self.sync(self.old)
        self.instant = datetime.now(UTC).replace(microsecond=0) + lead * SECOND
        for name, schedules, fields in [
            ("before", [{"at": self.at(-1)}], {}),
            ("exactly", [{"at": self.at(0)}], {}),
            ("finished", [{"at": self.at(-lead)}], {}),
            ("both", [{"at": self.at(-1)}, {"at": self.at(1)}], {}),
            ("repeat", [{"repeat": f"R4/{self.at(-2)}/PT1S"}], {"jitter": "1s"}),
            ("counted", [CRON], {"start_at": self.at(-2), "remaining": 4}),
            ("ending", [CRON], {"start_at": self.at(-2), "end_at": self.at(0)}),
            ("later", [{"every": "1s"}], {"start_at": self.at(1), "end_at": self.at(2)}),
            ("mixed", [CRON, {"every": "1500ms"}], {"start_at": self.at(-2), "end_at": self.at(2)}),
            ("delay", [{"delay": f"{lead}s"}], {}),
            ("paused", [CRON], {"state": "paused"}),
        ]:
            definition = {"target": QUEUE, "schedules": schedules, "catch_up": CATCH_UP, **fields}
            # It is refused if its times have passed, and then the handover is too late as well.
            self.old.send("PUT", f"{self.api}/tasks/{name}", definition)
        self.old.call("POST", f"{self.api}/tasks/job/trigger", {"at": self.at(1)})

    def fired(self, task):
        """The scheduled times of the task's runs on the old and the new cluster, in seconds after the handover."""
        return [
            sorted(
                (datetime.fromisoformat(run["scheduled_at"]) - self.instant) / SECOND
                for run in node.items(f"{self.api}/tasks/{task}/runs")
            )
            for node in (self.old, self.new)
        ]

    def wait_until_fired(self, seconds):
        wait_for("later runs", lambda: all(max(self.fired(t)[1], default=-1) >= seconds for t in ("cron", "every")))

    def test_no_occurrence_is_missed_or_doubled(self):
        for lead in (8, 24, 72):  # A slow machine needs a later instant.
            self.prepare(lead)
            split = self.steps(2, 3)
            if datetime.now(UTC) < self.instant - 2 * SECOND:
                break
        assert split.returncode == 0, split.stderr
        for node in (self.old, self.new):
            assert self.sync(node) == {"cron": "skipped", "every": "skipped", "job": "unchanged"}

        self.wait_until_fired(0)
        switch = self.steps(4)
        assert switch.returncode == 0, switch.stderr
        assert self.sync(self.new) == {"cron": "updated", "every": "skipped", "job": "unchanged"}
        (start,) = re.findall(r"^every: .* start_at (\S+)", split.stdout, re.MULTILINE)
        (self.directory / "release.txt").write_text("every\n")
        self.steps(4)
        assert self.sync(self.new, start_at=start)["every"] == "unchanged"
        self.wait_until_fired((datetime.now(UTC) - self.instant) / SECOND + 2)
        for task in ("delay", "counted"):
            wait_for(task, lambda task=task: self.old.get(f"{self.api}/tasks/{task}")["state"] == "finished")

        for task, period in [("cron", 1), ("every", 0.7)]:
            old, new = self.fired(task)
            assert old[-1] < 0 <= new[0]
            assert {round(b - a, 3) for a, b in pairwise(old + new)} == {period}
        expected = {
            "before": [[-1], []],
            "exactly": [[], [0]],
            "finished": [[-lead], []],
            "both": [[-1], [1]],
            "repeat": [[-2, -1], [0, 1]],
            "counted": [[-2, -1, 0, 1], []],
            "ending": [[-2, -1], []],
            "later": [[], [1]],
            "mixed": [[-2, -1, -0.5, 0], [1]],
            "paused": [[], []],
        }
        assert {task: self.fired(task) for task in expected} == expected
        assert [len(times) for task in ("delay", "job") for times in self.fired(task)] == [1, 0, 1, 0]
        assert self.new.get(f"{self.api}/tasks/paused")["state"] == "paused"

        assert "pending" in self.steps(5).stdout
        while leases := self.old.claim(self.api, "q", "w"):
            self.old.complete(self.api, "w", leases, {"result": "succeed"})
        left = self.steps(5)
        assert left.returncode == 0 and not re.search("pending|active", left.stdout), left
        assert "T must be in the future" in self.steps(2).stderr

    def test_a_task_that_could_lose_an_occurrence_is_refused_or_left_alone(self):
        self.namespace = "default"
        self.instant = datetime.now(UTC) + timedelta(days=1)
        self.old.call("PUT", f"{DEFAULT}/calendars/workdays", {"weekdays": ["mon-fri"]})
        monthly = {"cron": "0 9 25 * *"}
        for name, fields in [
            ("all", {"overlap": "buffer_all"}),
            ("one", {"overlap": "buffer_one"}),
            ("plain", {}),
            ("shifted", {"schedules": [monthly | {"only_in": ["workdays"], "shift": "next"}]}),
        ]:
            self.old.call("PUT", f"{DEFAULT}/tasks/{name}", {"target": QUEUE, "schedules": [monthly], **fields})
        split = self.steps(2)
        assert split.returncode == 1 and "all, one, shifted: a split could lose" in split.stderr, split
        assert not (self.directory / "new.json").exists()

        assert shell(split.stderr.splitlines()[-1], self.directory).stdout.count("move it by hand") == 3
        applied = self.steps(3)
        assert applied.returncode == 0, applied.stderr
        for node, field in [(self.old, "end_at"), (self.new, "schedules")]:
            tasks = [node.get(f"{DEFAULT}/tasks/{name}") for name in ("all", "one", "plain", "shifted")]
            assert [task["name"] for task in tasks if task.get(field)] == ["plain"]
