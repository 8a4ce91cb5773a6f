"""Manifests, versions, hooks and the permission to install."""

from pathlib import Path

from support.case import ONCE, warnings
from support.harness import BINARY, HOST, run, unique, wait_for
from support.plugins import PluginCase, module, plugin


class Versions(PluginCase):
    def test_replacing_pinning_and_rolling_back(self):
        self.install_version("1.0.0")
        self.cli("task", "create", "current", "--plugin", "p")
        self.cli("task", "create", "pinned", "--plugin", "p@1.0.0")
        self.assertEqual(self.output("current"), "1.0.0")
        self.install_version("2.0.0")
        self.assertEqual((self.output("current"), self.output("pinned")), ("2.0.0", "1.0.0"))
        self.assertEqual(self.versions(), ["2.0.0", "1.0.0"])
        self.install_version("1.0.0")
        self.assertEqual(self.output("current"), "1.0.0")
        self.assertEqual(self.versions(), ["1.0.0", "2.0.0"])

    def test_a_version_never_changes(self):
        self.install_version("1.0.0")
        self.assertIn("unchanged", self.install_version("1.0.0"))
        same = module(text="1.0.0")
        for wasm, fields in [(module(text="other"), {}), (same, {"limits": {"fuel": 9}}), (same, {"hooks": ["a.b"]})]:
            self.assertIn("give this one a new version", self.install("p", wasm, status=1, **fields))
        self.put("t", plugin("p"))
        self.assertEqual(self.output("t"), "1.0.0")

    def test_a_version_with_the_earlier_default_fuel_can_be_installed_again(self):
        self.install("p", module(), limits={"fuel": 10**9})
        self.assertIn("unchanged", self.install("p", module()))

    def test_the_sixth_version_deletes_the_oldest(self):
        for number in range(1, 7):
            self.install_version(f"v{number}")
        self.assertEqual(self.versions(), ["v6", "v5", "v4", "v3", "v2"])
        self.assertEqual(warnings(self.put("oldest", plugin("p", version="v1"), retry=ONCE)), ["no_plugin"])
        self.assertEqual(warnings(self.put("kept", plugin("p", version="v2"))), [])
        self.assertEqual(self.error("oldest"), "version v1 of plug-in p is not installed")
        self.assertEqual(self.output("kept"), "v2")

    def test_a_version_that_a_task_names_is_kept(self):
        for number in range(1, 6):
            self.install_version(f"v{number}")
        self.put("first", plugin("p", version="v1"))
        self.install_version("v6")
        self.assertEqual(self.versions(), ["v6", "v5", "v4", "v3", "v1"])
        self.assertEqual(self.output("first"), "v1")
        for version in ("v3", "v4", "v5"):
            self.put(f"uses-{version}", plugin("p", version=version))
        self.assertRegex(self.install_version("v7", status=1), "tasks name all the earlier ones.*uses-v3")
        self.assertEqual(self.versions(), ["v6", "v5", "v4", "v3", "v1"])

    def test_a_retry_calls_the_version_that_is_current(self):
        self.install("p", module("unreachable"))
        self.put("t", plugin("p"), retry={"initial": "1h", "max": "1h"})
        run_id = self.trigger("t")
        self.node.wait_for_run(self.path, run_id, "retrying")
        self.install_version("1.0.1")
        self.cli("run", "retry-now", run_id)
        self.assertEqual(self.finished(run_id, "succeeded")["output"], "1.0.1")

    def test_a_task_works_only_while_its_plugin_is_installed(self):
        self.assertEqual(warnings(self.put("t", plugin("p"), retry=ONCE)), ["no_plugin"])
        self.assertEqual(self.error("t"), "plug-in p is not installed")
        self.install_version("1.0.0")
        self.assertEqual(self.output("t"), "1.0.0")
        self.cli("plugin", "delete", "p")
        self.assertEqual(self.error("t"), "plug-in p is not installed")
        self.refused(404, "plugin_not_found", "GET", "plugins/p")
        self.install("p", module(text="another module"), "1.0.0")
        self.assertEqual(self.output("t"), "another module")

    def test_a_plugin_belongs_to_its_namespace(self):
        self.install_version("1.0.0")
        self.setUp()
        self.assertEqual(self.get("plugins")["items"], [])
        self.put("t", plugin("p"), retry=ONCE)
        self.assertEqual(self.error("t"), "plug-in p is not installed")

    def test_deleting_a_namespace_deletes_its_plugins(self):
        self.install_version("1.0.0", hooks=["a.b"])
        self.cli("namespace", "delete", self.namespace, "--force")
        wait_for("the namespace to be deleted", lambda: self.node.send("GET", self.path)[0] == 404)
        self.node.call("PUT", self.path, {})
        self.assertEqual(self.get("plugins")["items"], [])


class Manifests(PluginCase):
    def test_a_version_that_looks_like_a_number_keeps_its_digits(self):
        path = Path(self.manifest("p", module()))
        path.write_text("name: p\nversion: 1.10\nmodule: module.wasm\n")
        self.cli("plugin", "install", str(path.parent))
        self.assertEqual(self.versions(), ["1.10"])

    def test_an_error_names_its_field(self):
        for message, fields in [
            ("cannot read", {"module": "missing.wasm"}),
            ("hoks", {"hoks": []}),
            ("version", {"version": "1 0"}),
            ("limits.fuel", {"limits": {"fuel": 0}}),
            ("limits.memory_mib", {"limits": {"memory_mib": 257}}),
            ("limits.timeout", {"limits": {"timeout": "11m"}}),
            ("hooks[1].event.if", {"hooks": ["a.b", {"event": {"type": "a.c", "if": "1 +"}}]}),
        ]:
            with self.subTest(message):
                printed = self.install("p", module(), status=1, **fields)
                self.assertIn(message, printed)
                self.assertRegex(printed, r"plugin\.yaml:\d+")
        self.assertEqual(self.get("plugins")["items"], [])


class Hooks(PluginCase):
    def send(self, kind):
        """Sends an event, and returns the number of tasks with a trigger for it."""
        event = {"specversion": "1.0", "type": kind, "source": "/test", "id": unique()}
        headers = {"content-type": "application/cloudevents+json"}
        return self.node.call("POST", f"{self.path}/cloudevents", event, headers)["results"][0]["matched"]

    def outputs(self, count):
        """Waits for this many runs of the hooks, and returns their outputs, oldest first."""
        wait_for(f"{count} runs", lambda: len(self.runs("plugin:p")) >= count)
        return [self.finished(one["id"], "succeeded")["output"] for one in reversed(self.runs("plugin:p"))]

    def test_the_hooks_are_those_of_the_current_version(self):
        self.install_version("v1", hooks=["order.placed"])
        self.assertEqual((self.send("order.paid"), self.send("order.placed"), self.outputs(1)), (0, 1, ["v1"]))
        self.install_version("v2", hooks=["order.paid"])
        self.assertEqual((self.send("order.placed"), self.send("order.paid"), self.outputs(2)), (0, 1, ["v1", "v2"]))
        self.install_version("v3")
        self.refused(404, "task_not_found", "GET", "tasks/plugin:p")
        self.install_version("v1", hooks=["order.placed"])
        self.assertEqual((self.send("order.placed"), self.outputs(1)), (1, ["v1"]))
        self.cli("plugin", "delete", "p")
        self.refused(404, "task_not_found", "GET", "tasks/plugin:p")

    def test_another_task_with_the_name_is_left_alone(self):
        self.put("plugin:p")
        self.assertIn("a task with another target has it", self.install_version("v1", hooks=["a.b"], status=1))
        self.refused(404, "plugin_not_found", "GET", "plugins/p")
        self.install_version("v1")
        self.cli("plugin", "delete", "p")
        self.assertIn("queue", self.get("tasks/plugin:p")["target"])


class Permissions(PluginCase):
    def holder(self, *permissions):
        """Returns a token with only these permissions."""
        role = f"r{unique()}"
        self.cli("role", "set", role, *permissions)
        return self.caller(role)[1]

    def lacks(self, token, *arguments):
        """Runs `plugin` with a token. Returns its error, which is empty if it succeeded."""
        options = ["-e", f"{HOST}:{self.node.port}", "--token", token, "--namespace", self.namespace]
        result = run(BINARY, [*options, "plugin", *arguments])
        return result.stderr if result.returncode else ""

    def test_installing_and_deleting_need_their_own_permission(self):
        manifest = self.manifest("p", module(text="fine"))
        installer = self.holder("plugins")
        others = [self.caller("operator")[1], self.holder("read", "write", "run", "exec", "operate")]
        for token in others:
            self.assertRegex(self.lacks(token, "install", manifest), "permission.*plugins|plugins.*permission")
        self.assertEqual(self.lacks(installer, "install", manifest), "")
        for token in others:
            self.refused(403, "forbidden", "DELETE", "plugins/p", token=token)
        self.assertEqual(self.lacks(self.caller("viewer")[1], "get", "p"), "")
        self.assertEqual(self.lacks(installer, "delete", "p"), "")

    def test_calling_needs_no_permission_of_its_own(self):
        self.install_version("v1")
        status, _ = self.send_as(self.caller("submitter")[1], "PUT", f"{self.path}/tasks/t", {"target": plugin("p")})
        self.assertEqual((status, self.output("t")), (201, "v1"))

    def test_changing_hooks_also_needs_write(self):
        installer = self.holder("plugins")
        writer = self.holder("plugins", "write")
        first, second = (self.manifest("p", module(), version, hooks=["a.b"]) for version in ("v1", "v2"))
        self.assertIn("write", self.lacks(installer, "install", first))
        self.refused(404, "plugin_not_found", "GET", "plugins/p")
        self.assertEqual(self.lacks(writer, "install", first), "")
        self.assertEqual(self.lacks(installer, "install", second), "")
        self.assertIn("write", self.lacks(installer, "install", self.manifest("p", module(), "v3")))
        self.assertIn("write", self.lacks(installer, "delete", "p"))
        self.assertEqual(self.versions(), ["v2", "v1"])

    def test_the_audit_log_has_the_installation(self):
        self.install_version("v1")
        rows = [row for row in self.node.items("/v1/audit") if row.get("namespace") == self.namespace]
        self.assertIn(("put_plugin", "p@v1"), [(row["did"], row.get("to")) for row in rows])
