"""Every command that writes, deletes or checks definitions gives the same warnings about what they refer to."""

import json
import re

from support.case import QUEUE, warnings
from support.definitions import calendar, cron, task
from support.harness import HOST
from support.workflows import WorkflowCase, step, workflow

# (module (memory (export "memory") 1) (func (export "_start")))
PLUGIN = b"\0asm\1\0\0\0\1\4\1\x60\0\0\3\2\1\0\5\3\1\0\1\7\x13\2\6memory\2\0\6_start\0\0\x0a\4\1\2\0\x0b"
WEBHOOK = {"http": {"url": f"http://{HOST}:9/", "headers": {"authorization": "{{ secrets.key }}"}}}

# The fields of a task with a need, by the code of the warning that it is not met.
NEEDS = {
    "unknown_successor": {"on_failure": "cleanup"},
    "unknown_task": {"target": workflow({"a": step(task="child")})},
    "no_secret": {"target": WEBHOOK},
    "no_plugin": {"target": {"plugin": {"name": "resize"}}},
    "no_command_node": {"target": {"exec": {"argv": ["/opt/other/report"]}}},
}
NEEDY = [task(code, **fields) for code, fields in NEEDS.items()]


def codes(printed):
    return sorted(re.findall(rf"\b({'|'.join(NEEDS)}): (?!\w+: )", printed))


class References(WorkflowCase):
    node_arguments = ("--exec-allow", "/bin/*")

    def with_file(self, command, definitions, status=0):
        return self.cli(*command.split(), "-f", "-", stdin=json.dumps(definitions), status=status)

    def names(self, kind="tasks"):
        return [item["name"] for item in self.get(kind)["items"]]

    def findings(self):
        return {finding["name"]: finding["code"] for finding in self.get("findings")["items"]}

    def provide(self):
        self.put("cleanup")
        self.put("child")
        self.cli("secret", "set", "key", stdin="value")
        (self.directory / "resize.wasm").write_bytes(PLUGIN)
        (self.directory / "plugin.yaml").write_text('{name: resize, version: "1", module: resize.wasm}')
        self.cli("plugin", "install", str(self.directory))

    def test_each_write_warns(self):
        for code, fields in NEEDS.items():
            self.assertEqual(warnings(self.put(code, **fields)), [code])
            self.assertEqual(codes(self.with_file("task create", task(f"{code}2", **fields))), [code])

    def test_diff_and_apply_warn_about_new_and_unchanged_tasks(self):
        for command, status in [("diff", 1), ("apply", 0), ("diff", 0), ("apply", 0)]:
            printed = self.with_file(command, NEEDY, status)
            self.assertEqual(codes(printed), sorted(NEEDS), printed)
            self.assertEqual(len(re.findall(r"^warning: -:1:\d+: ", printed, re.MULTILINE)), len(NEEDS), printed)

    def test_validate_lists_what_the_cluster_must_have(self):
        printed = self.with_file("validate", NEEDY)
        self.assertEqual(re.findall(r'task "(\w+)" is not in the files', printed), ["cleanup", "child"])
        self.assertIn('a node that allows the commands, plug-in "resize", secret "key"', printed)
        self.with_file("validate --strict", NEEDY, 1)
        self.with_file("validate --strict", [*NEEDY, task("cleanup"), task("child")])

    def test_strict_changes_nothing_after_a_warning(self):
        for command, status in [("apply", 1), ("diff", 2), ("task create", 1)]:
            printed = self.with_file(f"{command} --strict", [task("good"), *NEEDY], status)
            self.assertEqual(codes(printed), sorted(NEEDS), printed)
        self.cli("task", "create", "--strict", "--delay", "1h", "--queue", "q", "--on-end", "missing", status=1)
        self.assertEqual(self.names(), [])

    def test_strict_refuses_a_time_in_the_past(self):
        self.assertIn("past_at", self.cli("task", "create", "--strict", "--at", "2020-01-01", "--queue", "q", status=1))
        self.assertEqual(self.names(), [])

    def test_a_task_may_be_named_by_its_id(self):
        self.with_file("apply --set s", task("second"))
        first = task("first", on_end=self.get("tasks/second")["id"])
        self.with_file("apply --set s --strict", first)
        self.with_file("apply --set s --prune --force", first)
        self.assertEqual(self.names(), ["first", "second"])

    def test_needs_that_are_met_give_no_warning(self):
        self.provide()
        allowed = task("allowed", target={"exec": {"argv": ["/bin/true"]}})
        self.assertNotIn("warning", self.with_file("apply --strict", [*NEEDY[:-1], allowed]))
        for command in ("apply", "task create"):
            last = f"{command[0]}-last"
            chain = [task(f"{command[0]}-first", on_end=last), task(last)]
            self.assertNotIn("warning", self.with_file(f"{command} --strict", chain))
        self.assertEqual(self.findings(), {})

    def test_a_deletion_names_the_users_and_doctor_repeats_it(self):
        self.provide()
        self.with_file("apply", NEEDY)
        self.assertEqual(self.findings(), {"no_command_node": "no_command_node"})
        for arguments, user in [
            ("task delete cleanup", "unknown_successor"),
            ("task delete child", "unknown_task"),
            ("secret delete key", "no_secret"),
            ("plugin delete resize", "no_plugin"),
            ("queue delete q", "unknown_successor"),
        ]:
            self.assertRegex(self.cli(*arguments.split()), f'warning: .*"{user}"')
        self.assertEqual(self.findings(), {code: code for code in NEEDS})
        reported = re.findall(rf"task (\w+) of namespace {self.namespace}: ", self.cli("doctor"))
        self.assertCountEqual(reported, NEEDS)

    def test_a_new_plugin_version_deletes_only_one_that_no_task_names(self):
        self.provide()
        self.put("pinned", target={"plugin": {"name": "resize", "version": "1"}})
        self.put("current", target={"plugin": {"name": "resize"}})
        for version in range(2, 8):
            (self.directory / "plugin.yaml").write_text(f'{{name: resize, version: "{version}", module: resize.wasm}}')
            printed = self.cli("plugin", "install", str(self.directory))
            self.assertEqual(re.findall(r"deleted version (\d)", printed), {6: ["2"], 7: ["3"]}.get(version, []))
            self.assertNotIn("warning", printed)

    def test_prune_keeps_what_is_in_use(self):
        users = [task("first", on_success="second"), task("flow", target=workflow({"a": step(task="child")}))]
        used = [
            task("second", on_end="third"),
            task("third", target={"queue": {"name": "slow"}}, schedules=cron("@yearly", only_in="days")),
            task("child"),
            task("foreign"),
            {"kind": "queue", "name": "slow", "concurrency": 1, "paused": True},
            calendar("days", weekdays=["mon"]),
        ]
        self.with_file("apply --set s", [*users, *used, task("unused", on_end="also"), task("also")])
        self.put("outside", QUEUE, on_end="foreign")
        self.with_file("apply --set s --prune --strict", users, 1)
        for command, status in [("diff", 1), ("apply", 0)]:
            printed = self.with_file(f"{command} --set s --prune", users, status)
            kept = dict(re.findall(r'"(\w+)" is not pruned, because task "(\w+)"', printed))
            expected = {"second": "first", "third": "second", "child": "flow", "foreign": "outside"}
            self.assertEqual(kept, expected | {"slow": "third", "days": "third"})
        self.assertEqual(self.names(), ["child", "first", "flow", "foreign", "outside", "second", "third"])
        self.assertEqual((self.get("queues/slow")["concurrency"], self.get("queues/slow")["paused"]), (1, True))
        self.with_file("apply --set s --prune --force", task("first"))
        self.assertEqual(self.names(), ["first", "foreign", "outside"])
        self.assertEqual((self.names("queues"), self.names("calendars")), (["q"], []))

    def test_pruning_a_calendar_in_use_is_a_fault(self):
        user = task("a", schedules=cron("@daily", only_in="days"))
        self.with_file("apply --set s", [user, calendar("days", weekdays=["mon"])])
        self.assertIn('but task "a" uses it', self.with_file("apply --set s --prune --force", user, 1))
        self.assertEqual(self.names("calendars"), ["days"])
