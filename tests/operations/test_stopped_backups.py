"""Only the permission `cluster` stops backups, and `doctor` says when they have stopped."""

from support.harness import DEFAULT, wait_for
from support.rough import RoughCase


class StoppedBackups(RoughCase):
    def back_up(self, **fields):
        self.put("b", {"backup": {"to": str(self.directory / "backups"), **fields}}, overlap="skip")

    def test_an_operator_cannot_stop_them(self):
        self.start()
        self.back_up()
        self.ended("b", "succeeded")
        grants = [{"role": "operator", "namespace": "default"}]
        operator = self.node.call("POST", "/v1/tokens", {"name": "operator", "grants": grants})["secret"]
        for order in ("pause", "drain"):
            self.assertEqual(self.send_as(operator, "POST", f"{DEFAULT}/workers/node-1/{order}")[0], 200)
            self.ended("b", "succeeded")
        delayed = self.node.call("POST", f"{DEFAULT}/tasks/b/trigger", {"delay": "1h"})["run"]
        for method, path, body in [
            ("POST", f"runs/{delayed}/reschedule", {"delay": "365d"}),
            ("PUT", "alerts/a", {"when": {"problems": True}}),
            ("POST", "tasks/b/purge", {}),
        ]:
            self.assertEqual(self.send_as(operator, method, f"{DEFAULT}/{path}", body)[0], 403)

        self.node.call("POST", f"{DEFAULT}/workers/node-1/drain")
        waiting = self.node.trigger(DEFAULT, "b")
        self.wait_for_doctor(f"its backup is overdue: run {waiting}", "paused or drained: node-1")

    def test_an_operator_cannot_purge_their_failures(self):
        self.start()
        self.put("b", {"backup": {"to": "/proc/no-such-directory"}}, retry={"max_attempts": 1})
        self.ended("b", "failed")
        grants = [{"role": "operator", "namespace": "default"}]
        operator = self.node.call("POST", "/v1/tokens", {"name": "operator", "grants": grants})["secret"]
        self.assertEqual(self.send_as(operator, "POST", f"{DEFAULT}/queues/@backup/dead/purge", {})[0], 403)
        self.cli("task", "purge", "b", "--yes")
        self.assertIn("purge_runs", self.cli("audit", "--in", "default", "--to", "b"))

    def test_the_removal_of_their_node_is_named(self):
        self.start_apart(0)
        self.back_up(labels={"node": "3"})
        self.lead(self.node)
        self.nodes[2].kill()
        self.assertIn("task b of namespace default: no member can run it", self.cli("cluster", "remove", "3"))
        waiting = self.node.trigger(DEFAULT, "b")
        self.wait_for_doctor("none has node=3")
        self.back_up(labels={"node": "2"})
        self.wait_for_doctor(f"its backup is overdue: run {waiting}")
        self.cli("run", "cancel", waiting)
        self.ended("b", "succeeded")
        wait_for("no findings", lambda: not self.node.get(f"{DEFAULT}/findings")["items"])
