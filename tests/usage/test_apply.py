"""`validate`, `apply`, `diff`, `export` and `schema`, on files as users write them."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest

from support.definitions import FilesCase, calendar, cron, task
from support.harness import BINARY, DEFAULT, HOST, ROOT, free_ports, run, wait_for

NDJSON = {"content-type": "application/x-ndjson"}
TARGET = "target: {queue: {name: q}}\n"


def webhook(token):
    return {"http": {"url": f"http://{HOST}:9/", "headers": {"authorization": token}}}


class Validate(FilesCase):
    def validate(self, path=None, status=0):
        result = run(BINARY, ["validate", "-f", str(path or self.files)])
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr

    @pytest.mark.short
    def test_the_examples_and_the_guide_are_valid(self):
        self.assertIn("3 tasks, 1 queue, 1 calendar", self.validate(ROOT / "examples/definitions"))
        guide = (ROOT / "docs/guide/definitions.md").read_text()
        self.write("guide.yaml", "---\n".join(re.findall(r"^```yaml\n(.*?)^```", guide, re.DOTALL | re.MULTILINE)))
        self.assertIn("1 task, 1 queue, 1 calendar", self.validate())

    def test_every_fault_has_its_position(self):
        self.write("a.yaml", f"name: a\n{TARGET}priority: 120\ncolour: red\nschedules:\n  - cron: 61 * * * *\n")
        self.write("b.yaml", f"name: a\n{TARGET}---\nkind: queue\nname: q\nconcurrency: 0\n---\nkind: alarm\n")
        self.write("c.toml", 'kind = "calendar"\nname = "c"\nweekdays = ["someday"]\n')
        self.write("d.yaml", f"name: d\n{TARGET}labels: {{country: no}}\n")
        self.write("e.yaml", f"name: e\n{TARGET}on_end: e\n---\nname: f\n{TARGET}schedules: [{{cron: 0 0 30 2 *}}]\n")
        positions = re.findall(r"^  \S*/(\S+): ", self.validate(status=1), re.MULTILINE)
        expected = ["a.yaml:3:1", "a.yaml:4:1", "a.yaml:6:5", "b.yaml:1:1", "b.yaml:6:1", "b.yaml:8:1", "c.toml:3:13"]
        self.assertEqual(sorted(positions), [*expected, "d.yaml:3:19", "e.yaml:3:1", "e.yaml:7:14"])

    def test_a_directory_is_read_as_people_leave_it(self):
        self.write("A.YML", f"\ufeff# First\nname: a\n{TARGET}---\n---\n".replace("\n", "\r\n"))
        self.write("deep/er/b.json", json.dumps(task("b")) + "\n" + json.dumps([task("c")]))
        self.write("d.toml", '[[items]]\nname = "d"\ntarget.queue.name = "q"\n')
        self.write("..2026_01_01/e.yaml", f"kind: task\nname: e\n{TARGET}")
        self.write("empty.yaml", "# Nothing yet\n")
        for skipped in ["README.md", ".a.yaml", "a.yaml~", "#a.yaml#", "a.yaml.bak", ".git/x.json", "x.schema.json"]:
            self.write(skipped, "[")
        links = {"..data": "..2026_01_01", "e.yaml": "..data/e.yaml", "again": "deep", "deep/up": "../..", "x": "x"}
        for link, destination in links.items():
            (self.files / link).symlink_to(destination)
        self.assertIn("5 tasks", self.validate())

    def test_unusable_files_name_the_cause(self):
        bomb = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(20))
        for content, cause in [
            (bomb, "aliases expand"),
            ("name: é".encode("latin-1"), "save the file as UTF-8"),
            ("", "no definitions"),
        ]:
            self.write("a.yaml", content)
            self.assertIn(cause, self.validate(status=1))

    def test_standard_input_may_be_yaml_in_flow_style(self):
        for text in ["{name: a, target: {queue: {name: q}}}", "[{name: a, target: {queue: {name: q}}}]"]:
            result = run(BINARY, ["validate", "-f", "-"], text)
            self.assertIn("1 task", result.stdout, result.stderr)

    def test_a_file_beyond_a_limit_names_it(self):
        for name, content, cause in [
            ("a.toml", "#" * (4 << 20) + "\n", "a TOML file may have at most 4 MiB"),
            ("a.json", "[" + "0," * 3_000_000 + "0]", "at most 3000000 values"),
        ]:
            self.write(name, content)
            self.assertIn(cause, self.validate(self.files / name, status=1))
        with (self.files / "a.yaml").open("wb") as file:
            file.truncate((64 << 20) + 1)
        self.assertIn("64 MiB", self.validate(self.files / "a.yaml", status=1))

    def test_the_schema_is_complete(self):
        text = run(BINARY, ["schema"]).stdout
        references = set(re.findall(r'"\$ref": "#/\$defs/(\w+)"', text))
        self.assertEqual(references, set(json.loads(text)["$defs"]))
        self.assertLessEqual({"task", "queue", "calendar", "Schedule", "Workflow"}, references)

    def test_diff_exits_with_2_after_any_error(self):
        self.write("a.yaml", "[")
        for arguments in [["-f", self.files], ["-f", self.files / "missing"], ["-f", self.files, "--prune"]]:
            result = run(BINARY, ["-e", f"{HOST}:{free_ports(1)[0]}", "diff", *map(str, arguments)])
            self.assertEqual(result.returncode, 2, result.stderr)


class Apply(FilesCase):
    def setUp(self):
        super().setUp()
        self.start()

    @pytest.mark.short
    def test_a_second_apply_changes_nothing(self):
        past = (datetime.now(UTC) - timedelta(minutes=1)).strftime("%FT%TZ")
        definitions = [
            {"kind": "queue", "name": "q", "concurrency": 2},
            calendar("days", weekdays=["mon-fri"]),
            task("cron", schedules=cron("0 9 * * *", only_in="days")),
            task("delay", schedules=[{"delay": "1h"}]),
            task("at", schedules=[{"at": past}]),
            task("secret", target=webhook("Bearer hush")),
        ]
        self.write("a.json", definitions)
        self.assertIn("6 created", self.apply("--set", "s"))
        wait_for("the one-time task", lambda: self.tasks()["at"]["state"] == "finished")
        self.cli("task", "pause", "cron")
        self.cli("queue", "pause", "q")
        for arguments in [["--set", "s", "--prune"], []]:
            self.diff(*arguments, status=0)
            self.assertIn("0 created, 0 updated, 0 deleted, 6 unchanged", self.apply(*arguments))
        self.assertEqual({item["version"] for item in self.tasks().values()}, {1})
        self.assertEqual(self.tasks()["cron"]["state"], "paused")
        self.assertTrue(self.node.get(f"{DEFAULT}/queues/q")["paused"])

    def test_a_one_time_task_that_may_have_been_removed_is_left_out(self):
        self.write("a.json", task("old", schedules=[{"at": "2020-01-01T00:00:00Z"}]))
        self.assertIn("is left out", self.apply())
        self.assertEqual(self.tasks(), {})

    def test_one_fault_stops_everything(self):
        self.put("existing", on_end="bad")
        self.write("good.json", [calendar("weekend", weekdays=["sat-sun"]), task("good")])
        for fields, cause in [
            ({"priority": 120}, "priority"),
            ({"schedules": cron("0 9 * * *", only_in="missing")}, "no calendar"),
            ({"schedules": cron("0 9 * * mon", only_in="weekend")}, "exclude every occurrence"),
            ({"target": {"workflow": {"steps": {"a": {"task": "existing"}}}}}, "cycle"),
            ({"target": webhook("whsec_***")}, "full secret"),
        ]:
            self.write("bad.json", task("bad", **fields))
            self.assertRegex(self.apply(status=1), rf"nothing was changed\n.*bad.json:1:\d+: .*{cause}")
            self.diff(status=2)
        self.assertEqual(list(self.tasks()), ["existing"])
        self.assertEqual(self.node.items(f"{DEFAULT}/calendars"), [])

    def test_successors_can_be_reversed(self):
        for definitions in [[task("a"), task("b", on_end="a")], [task("a", on_end="b"), task("b")]]:
            self.write("a.json", definitions)
            self.apply()
        self.assertEqual(self.tasks()["a"]["on_end"], "b")

    def test_prune_deletes_only_from_its_set(self):
        self.put("manual")
        self.cli("apply", "-f", "-", "--set", "other", stdin=json.dumps(task("theirs")))
        extras = [calendar("days", weekdays=["mon"]), {"kind": "queue", "name": "spare"}]
        self.write("a.json", [*extras, *map(task, "abcd")])
        self.apply("--set", "s")
        self.write("a.json", list(map(task, "abcd")))
        self.assertIn("- queue spare", self.diff("--set", "s", "--prune"))
        self.assertIn("2 deleted", self.apply("--set", "s", "--prune"))
        self.write("a.json", list(map(task, "ab")))
        self.assertIn("--force", self.apply("--set", "s", "--prune", status=1))
        self.assertIn("2 deleted", self.apply("--set", "s", "--prune", "--force"))
        self.write("a.json", [])
        self.assertIn("no definitions", self.apply("--set", "s", "--prune", "--force", status=1))
        self.assertEqual(list(self.tasks()), ["a", "b", "manual", "theirs"])
        self.write("a.json", task("theirs"))
        self.assertIn('belongs to set "other"', self.apply("--set", "s", status=1))
        self.apply("--set", "s", "--force")
        self.assertEqual(self.tasks()["theirs"]["labels"], {"campanile/set": "s"})

    def test_taking_over_a_synced_or_imported_task_warns_once(self):
        labels = {"synced": {"campanile/app": "true"}, "imported": {"crontab": "web"}, "manual": {}}
        self.write("a.json", [task(name, labels=labels[name]) for name in labels])
        self.assertNotIn("was written by", self.apply() + self.apply())
        output = self.apply("--set", "s")
        self.assertIn('task "synced" was written by an app\'s sync', output)
        self.assertIn('task "imported" was written by `campanile import`', output)
        self.assertEqual(output.count("was written by"), 2)
        self.write("a.json", [task(name, labels=labels[name], priority=1) for name in labels])
        self.assertNotIn("was written by", self.apply("--set", "s"))

    def test_an_empty_file_prunes_only_with_force(self):
        self.write("a.json", list(map(task, "abc")))
        self.write("d.yaml", task("d"))
        self.apply("--set", "s")
        for content in ["", "\r\n", "\ufeff"]:
            self.write("d.yaml", content)
            self.assertIn("d.yaml is empty", self.apply("--set", "s", "--prune", status=1))
        self.assertIn("1 deleted", self.apply("--set", "s", "--prune", "--force"))
        self.assertIn("3 unchanged", self.apply("--set", "s", "--prune"))

    def test_a_state_that_differs_is_reported(self):
        self.write("a.json", [task("a"), task("b", state="paused"), task("c", state="paused")])
        self.assertNotIn("warning", self.apply())
        self.write("a.json", [task("a", state="paused"), task("b", state="active"), task("c")])
        for printed in [self.diff(status=0), self.apply(), self.apply("--strict", status=1)]:
            self.assertEqual(re.findall(r'task "(.)" stays (\w+)', printed), [("a", "active"), ("b", "paused")])
        self.assertEqual([item["state"] for item in self.tasks().values()], ["active", "paused", "paused"])

    def test_no_update_restarts_the_count_of_fires(self):
        def fires():
            wait_for("the last fire", lambda: self.tasks()["a"]["state"] == "finished")
            return len(self.runs("a"))

        for fields, arguments, total in [
            ({}, [], 2),
            ({}, ["--set", "s"], 2),
            ({"labels": {"team": "billing"}, "priority": 1}, [], 2),
            ({"remaining": 1}, [], 2),
            ({"remaining": 3}, [], 3),
            ({"remaining": 3, "schedules": [{"every": "200ms"}]}, [], 3),
        ]:
            self.write("a.json", task("a", schedules=[{"every": "100ms"}], remaining=2) | fields)
            self.assertIn("0 unchanged", self.apply(*arguments))
            self.assertEqual(fires(), total, fields)

    def test_prune_keeps_what_jobs_and_running_workflows_need(self):
        def flow(**steps):
            return task("flow", target={"workflow": {"steps": {"wait": {"sleep": "1h"}, **steps}}})

        self.write("a.json", [flow(last={"needs": ["wait"], "task": "step"}), task("step"), task("delayed"), task("x")])
        self.apply("--set", "s")
        self.cli("task", "trigger", "flow")
        self.cli("task", "trigger", "delayed", "--delay", "1h")
        self.write("a.json", flow())
        for _ in range(2):
            printed = self.apply("--set", "s", "--prune", "--force")
            self.assertIn('"step" is not pruned, because task "flow" still uses it', printed)
            self.assertIn('"delayed" is not pruned yet', printed)
            self.assertEqual(sorted(self.tasks()), ["delayed", "flow", "step"])

    def test_a_copy_leaves_the_set(self):
        self.write("a.json", task("a", labels={"team": "billing"}))
        self.apply("--set", "s")
        original = json.loads(self.cli("task", "get", "a", "--json"))
        self.cli("task", "create", "created", "-f", "-", stdin=json.dumps(original))
        self.cli("apply", "-f", "-", stdin=json.dumps(original | {"name": "applied"}))
        self.node.call("POST", f"{DEFAULT}/tasks", original | {"name": "posted"})
        self.node.call("POST", f"{DEFAULT}/tasks:batch", original | {"name": "batched"}, NDJSON)
        self.node.call("PUT", f"{DEFAULT}/tasks/a", original)
        self.cli("task", "update", "a", "-f", "-", stdin=json.dumps(original))
        self.cli("apply", "-f", "-", stdin=json.dumps(original))
        sets = {name: item["labels"].get("campanile/set") for name, item in self.tasks().items()}
        self.assertEqual(sets, {"a": "s", "applied": None, "batched": None, "created": None, "posted": None})
        self.diff("--set", "s", "--prune", status=0)

    def test_reordered_keys_are_not_shown_as_a_changed_secret(self):
        self.write("a.json", task("a", target=webhook("hush"), payload={"x": 1, "y": 2}))
        self.apply()
        self.write("a.json", task("a", target=webhook("hush"), payload={"y": 2, "x": 1}))
        self.assertNotIn("secret", self.diff())

    def test_diff_shows_fields_and_no_secret(self):
        self.write("a.json", [task("a", priority=1), task("b", target=webhook("hush-1"))])
        self.assertNotIn("hush", self.diff())
        self.apply()
        self.write("a.json", [task("a", priority=2, labels={"x": "y"}), task("b", target=webhook("hush-2"))])
        printed = self.diff()
        for line in ["~ priority: 1 -> 2", '+ labels.x: "y"', "a secret changes", "2 to update"]:
            self.assertIn(line, printed)
        self.assertNotIn("hush", printed + self.diff("--json"))
        viewer = self.node.call("POST", "/v1/tokens", {"name": "viewer", "grants": [{"role": "viewer"}]})
        self.node.token = viewer["secret"]
        self.assertRegex(self.diff(), r"(?s)1 to update.*not compared")

    def test_an_export_applies_unchanged(self):
        self.cli("apply", "-f", str(ROOT / "examples/definitions"), "--set", "examples")
        self.put("a%2Fb", payload={"é": ["no", "02:30", 1.5, 2**70, None, {}], "text": "one\ntwo"})
        self.put("A_b", state="paused")
        exported = self.cli("export")
        self.assertIn("0 updated, 0 deleted, 7 unchanged", self.cli("apply", "-f", "-", stdin=exported))
        self.cli("export", "--output", str(self.files))
        self.diff(status=0)
        self.cli("namespace", "create", "copy")
        self.assertIn("7 created", self.apply("-n", "copy"))
        self.assertEqual(self.cli("export", "-n", "copy"), exported)
        self.assertIn("not empty", self.cli("export", "--output", str(self.files), status=1))

    def rehearse(self, span):
        rehearsal = json.loads(self.diff("--rehearse", span, "--json"))["rehearsal"]
        headings = ["gained", "lost", "moved", "clock_changes"]
        return [{listing["task"]: listing["items"] for listing in rehearsal[heading]} for heading in headings]

    def test_rehearsal_finds_what_a_calendar_changes(self):
        day = (datetime.now(UTC) + timedelta(days=10)).date()
        self.write("a.json", calendar("closed", dates=["2020-01-01"]))
        self.apply()
        self.put("daily", schedules=cron("0 9 * * *", except_in="closed"))
        self.put("monthly", schedules=cron(f"0 9 {day.day} * *", except_in="closed", shift="next"))
        event = f"BEGIN:VEVENT\nUID:1\nDTSTART;VALUE=DATE:{day:%Y%m%d}\nEND:VEVENT\n"
        self.write("closed.ics", f"BEGIN:VCALENDAR\nVERSION:2.0\n{event}END:VCALENDAR\n")
        self.write("a.json", calendar("closed", ical="closed.ics"))
        old, new = (f"{date:%a %F}T09:00:00Z" for date in [day, day + timedelta(days=1)])
        self.assertEqual(self.rehearse("30d"), [{}, {"daily": [old]}, {"monthly": [f"{old} -> {new}"]}, {}])

    def test_rehearsal_names_clock_changes(self):
        self.put("night", schedules=cron("0 4 * * sun", time_zone="Europe/Berlin"))
        self.write("a.json", task("night", schedules=cron("30 2 * * sun", time_zone="Europe/Berlin")))
        _, _, moved, surprises = self.rehearse("400d")
        self.assertGreaterEqual(len(moved["night"]), 56)
        sentences = "\n".join(surprises["night"])
        self.assertRegex(sentences, r"-03-\d\d 02:30 in Europe/Berlin does not exist; the task fires at 03:00")
        self.assertRegex(sentences, r"-10-\d\d 02:30 in Europe/Berlin comes twice; the task fires only once")
