"""Every node of a cluster calls the current version, also after it was down."""

from support.harness import BINARY
from support.plugins import SLEEP, PluginCase, module, plugin


class Cluster(PluginCase):
    node_count = 3

    def outputs(self):
        """Calls the plug-in on each node."""
        runs = [self.finished(self.trigger(f"on-{number}"), "succeeded") for number in (1, 2, 3)]
        return [run["output"] for run in runs]

    def restart(self, *nodes):
        for node in nodes:
            node.start(BINARY)
        for node in nodes:
            node.wait_until_ready()

    def test_versions_reach_every_node_and_survive_restarts(self):
        self.install_version("v1")
        for number in (1, 2, 3):
            self.put(f"on-{number}", plugin("p", labels={"node": str(number)}))
        self.assertEqual(self.outputs(), ["v1"] * 3)
        self.nodes[2].kill()
        # Nearly the largest module.
        self.install("p", module(text="v2", fields=f'(data "{"x" * 4_190_000}")'), "v2")
        self.restart(self.nodes[2])
        self.assertEqual(self.outputs(), ["v2"] * 3)
        for node in self.nodes:
            node.kill()
        self.restart(*self.nodes)
        self.assertEqual((self.versions(), self.outputs()), (["v2", "v1"], ["v2"] * 3))

    def test_a_call_is_repeated_after_its_node_is_killed(self):
        self.install("p", module(SLEEP), "v1", limits={"timeout": "10m"})
        self.put("t", plugin("p", labels={"node": "3"}))
        run = self.trigger("t")
        self.node.wait_for_run(self.path, run, "running")
        self.install_version("v2")
        self.nodes[2].kill()
        self.restart(self.nodes[2])
        self.assertEqual(self.finished(run, "succeeded")["output"], "v2")
