"""Workflow runs continue after a restart and after the loss of the leader."""

from collections import defaultdict

import pytest

from support.case import QUEUE
from support.harness import BINARY, wait_for
from support.workflows import SIGNAL, WorkflowCase, diamond, echo, failing, label, step, workflow


@pytest.mark.short
class WorkflowRestart(WorkflowCase):
    def restart(self):
        self.node.kill()
        self.node.start(BINARY)
        self.node.wait_until_ready()

    def test_a_run_continues_after_its_only_node_is_killed(self):
        steps = {
            "a": step(undo={"target": QUEUE, "with": "steps.a.output"}),
            "held": step("a"),
            "early": step("held", **SIGNAL),
            "nap": step("a", sleep="1s"),
            "end": step("early", "nap", given=["steps.a.output", "steps.early.output"]),
        }
        run = self.begin(steps, last={"report": step()})
        self.complete(self.take("a"))
        held = self.take("held")
        self.signal(run, "early", "yes")
        self.restart()
        self.complete(held)
        self.assertEqual(self.work(run, "failed", failing("end")), ["end", "undo a", "report"])
        self.assertEqual([lease["payload"] for lease in self.done[:2]], [["a", "yes"], "a"])


class WorkflowFailover(WorkflowCase):
    node_count = 3

    def use_a_follower(self):
        """Sends further requests to a follower, and returns the leader."""
        leader = self.nodes[wait_for("a leader", lambda: self.node.get("/v1/cluster").get("leader")) - 1]
        self.node = next(node for node in self.nodes if node is not leader)
        self.addCleanup(self.bring_back, leader)
        return leader

    def bring_back(self, node):
        if node.process is None:
            node.start(BINARY)
            node.wait_until_ready()

    @pytest.mark.short
    def test_a_run_keeps_its_version_across_a_leader_change(self):
        leader = self.use_a_follower()
        run = self.begin(diamond(d=step("b", "c", given="steps.a.output")))
        first = self.take("a")
        self.put("w", workflow(diamond(added=step("a"))))
        leader.kill()
        self.complete(first)
        self.assertCountEqual(self.work(run, "succeeded"), "bcd")
        self.assertEqual((list(self.steps(run)), self.done[-1]["payload"]), (list("abcd"), "a"))
        self.assertIn("added", self.work(self.trigger(), "succeeded"))

    @pytest.mark.short
    def test_the_leader_dies_during_a_list(self):
        self.kill_the_leader_during_a_list(50)

    @pytest.mark.long
    def test_the_leader_dies_while_6000_items_are_created(self):
        self.kill_the_leader_during_a_list(6000)

    def kill_the_leader_during_a_list(self, count):
        leader = self.use_a_follower()
        each = step(for_each={"items": "payload"}, given="item")
        run = self.begin({"each": each, "join": step("each", given="steps.each.output")}, list(range(count)))
        while "items" not in (created := self.steps(run)["each"]):
            self.assertIn(created["state"], ("waiting", "running"))
        leader.kill()
        self.work(run, "succeeded", echo)
        *items, join = self.done
        runs = defaultdict(set)
        for lease in items:
            runs[lease["payload"]].add(lease["run"])
        self.assertEqual({item: len(ids) for item, ids in runs.items()}, dict.fromkeys(range(count), 1))
        self.assertEqual((label(join), join["payload"]), ("join", list(range(count))))
