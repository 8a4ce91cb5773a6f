"""A task's versions can be listed, read, compared and restored."""

import json
import socket

import pytest

from support.case import QUEUE, Case
from support.harness import DEFAULT, HOST

TASK = f"{DEFAULT}/tasks/a"


class History(Case):
    def write_versions(self, count, **fields):
        for number in range(1, count + 1):
            body = {"target": QUEUE, "payload": f"payload-{number}", **fields}
            self.node.call("PUT", TASK, body, {"campanile-reason": f"change {number}"})

    def versions(self):
        return self.node.get(f"{TASK}/versions")["items"]

    def test_each_version_has_who_when_and_why(self):
        self.start()
        self.write_versions(3)
        versions = self.versions()
        self.assertEqual([(one["version"], one["reason"]) for one in versions], [(n, f"change {n}") for n in (3, 2, 1)])
        self.assertTrue(all(one["by"] == "file:admin" and one["at"] for one in versions), versions)
        self.assertEqual(self.node.get(f"{TASK}/versions/2")["payload"], "payload-2")
        self.assertRegex(self.cli("task", "history", "a"), r"\n3 .* file:admin +change 3\n2 .*\n1 ")
        self.assertIn("payload-1", self.cli("task", "history", "a", "1"))
        self.assertEqual(json.loads(self.cli("task", "history", "a", "--json"))["items"], versions)

    def test_without_tokens_the_author_is_user_at_host(self):
        self.start(keys=())
        self.cli("task", "create", "a", "--queue", "q", "--every", "1h", "--reason", "für \u202eÄrger")
        self.put("a")
        second, first = self.versions()
        self.assertTrue(first["by"].endswith(f"@{socket.gethostname()}"), first)
        self.assertEqual(second["by"], "anonymous")
        printed = self.cli("task", "history", "a")
        self.assertIn("Ärger", printed)
        self.assertNotIn("\u202e", printed)

    def test_diff_compares_two_versions(self):
        self.start()
        self.write_versions(4)
        for arguments, shown in ((("1", "3"), {1, 3}), (("2",), {2, 4}), ((), {3, 4}), (("2", "2"), set())):
            printed = self.cli("task", "diff", "a", *arguments)
            self.assertEqual({n for n in range(1, 5) if f"payload-{n}" in printed}, shown, printed)
        self.assertFalse(json.loads(self.cli("task", "diff", "a", "1", "--json"))["same"])
        self.assertIn("version_not_found", self.cli("task", "diff", "a", "1", "9", status=1))

    @pytest.mark.short
    def test_a_rollback_makes_a_new_version(self):
        self.start()
        self.write_versions(3)
        self.assertIn("version 4", self.cli("task", "rollback", "a", "1", "--reason", "broken"))
        self.assertEqual(self.node.get(TASK)["payload"], "payload-1")
        self.assertIn("rollback to version 1: broken", self.cli("task", "history", "a"))
        self.assertIn("unchanged", self.cli("task", "rollback", "a", "1"))
        self.assertIn("version_mismatch", self.cli("task", "rollback", "a", "2", "--if-version", "3", status=1))
        self.assertEqual(self.node.call("POST", f"{TASK}/rollback", {"version": 2})["version"], 5)

    def test_a_rollback_keeps_the_set(self):
        self.start()
        for labels in ({"team": "billing"}, {"campanile/set": "old"}, {"campanile/set": "new"}):
            self.put("a", labels=labels, payload=labels)
        for version, others in (("2", {}), ("1", {"team": "billing"})):
            self.cli("task", "rollback", "a", version)
            self.assertEqual(self.node.get(TASK)["labels"], {"campanile/set": "new", **others})

    def test_a_rollback_to_a_version_that_is_gone_changes_nothing(self):
        self.start()
        self.write_versions(23)
        self.assertEqual([one["version"] for one in self.versions()], list(range(23, 3, -1)))
        for version in (0, 3, 24):
            self.assertIn("versions 4 to 23", self.cli("task", "rollback", "a", str(version), status=1))
            status, problem = self.node.send("POST", f"{TASK}/rollback", {"version": version})
            self.assertEqual((status, problem["code"]), (404, "version_not_found"))
        self.assertEqual(self.node.get(TASK)["version"], 23)

    def test_old_versions_hide_their_secrets(self):
        self.start()
        for secret in ("first-secret", "second-secret"):
            self.put("a", {"http": {"url": f"http://{HOST}:{self.node.port}/", "headers": {"Authorization": secret}}})
        self.assertNotIn("-secret", self.cli("task", "history", "a", "1") + self.cli("task", "diff", "a", "--json"))
