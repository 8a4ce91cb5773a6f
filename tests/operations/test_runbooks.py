"""The manual's steps for changing a cluster, each followed by the leader's death."""

import operator
import shutil
import signal

import pytest

from support.harness import BINARY, HOST, Receiver, wait_for
from support.machines import USER, Site


class Runbooks(Site):
    def grow(self):
        self.found(1)
        added = self.add_machines(2, 3)
        self.assertIn("keys/node-1/campanile.toml is out of date", self.init())
        for machine in added:
            self.join(machine)

    def test_growing_from_one_node(self):
        self.grow()
        self.start_agent()
        self.wait_for_doctor("its --cluster lists only itself")
        (self.directory / "keys/node-1/campanile.toml").unlink()
        self.assertNotIn("out of date", self.init())
        self.machines[0].install()
        self.machines[0].restart()
        self.expect_failover()

    def test_a_wiped_first_node_that_lists_only_itself_stops_no_other(self):
        self.grow()
        first, second, _ = self.machines
        first.kill()
        shutil.rmtree(first.data)
        first.start()
        self.wait_for_doctor("the nodes belong to different clusters", "no node may fail now", status=1)
        self.wait_for_doctor("another cluster calls it", status=1, at=[first])
        second.restart()
        self.cli("task", "get", "job", at=[second])

    @pytest.mark.long
    def test_replacing_a_node(self):
        self.found(1, 2, 3)
        self.start_agent()
        old = self.machines.pop()
        [new] = self.add_machines(4)
        self.init()
        self.join(new)
        self.cli("cluster", "transfer-leader", "1")
        self.cli("cluster", "remove", "3")
        old.kill()
        self.expect_failover()

    @pytest.mark.long
    def test_moving_all_addresses(self):
        self.found(1, 2, 3)
        source = self.leader()
        old = self.machines
        for machine in sorted(old, key=lambda machine: machine is source):
            machine.kill(signal.SIGTERM)
        self.machines = []
        self.add_machines(1, 2, 3, domain="moved.test")
        warned = self.init()
        for name in ("campanile.toml", "node.pem"):
            for path in self.directory.glob(f"keys/node-*/{name}"):
                self.assertIn(f"{path.relative_to(self.directory)} is out of date", warned)
                path.unlink()
        self.init()
        for machine in self.machines:
            own = ["--data", machine.data, "--node", machine.number, "--cluster", self.members()]
            self.printed(self.run_as_root(BINARY, "restore", source.data, *own))
            self.assertEqual(machine.data.stat().st_uid, USER)
            machine.install()
            machine.start()
        for machine in self.machines:
            machine.wait_until_ready()
        self.cli("cluster", "resume")
        self.start_agent()
        self.expect_failover()

    def test_changing_the_ca(self):
        self.found(1, 2, 3)
        self.start_agent()
        self.init("new")
        old_ca, new_ca = ((self.directory / keys / "ca.pem").read_text() for keys in ("keys", "new"))
        trust_files = [self.ca, *(machine.home / "ca.pem" for machine in self.machines)]

        def count_reloads():
            return [machine.log.read_text().count("were read again") for machine in self.machines]

        def change(files):
            before = count_reloads()
            for path, text in files:
                path.write_text(text)
            wait_for("the reloads", lambda: all(map(operator.gt, count_reloads(), before, strict=True)))

        change((path, old_ca + new_ca) for path in trust_files)
        change(
            (machine.home / name, (self.directory / f"new/node-{machine.number}" / name).read_text())
            for machine in self.machines
            for name in ("node.key", "node.pem")
        )
        change((path, new_ca) for path in trust_files)
        # The agent has no connection from before the change any more.
        for machine in self.machines:
            machine.restart()
        self.expect_failover()

    def test_a_silent_name_server_stops_neither_a_failover_nor_a_webhook(self):
        receiver = self.enterContext(Receiver())
        self.found(1, 2, 3)
        url = f"http://receiver.test:{receiver.server_port}/"
        # The first attempt may go to the dead leader.
        self.cli("task", "create", "hook", "--url", url, "--max-attempts", "2")
        leader = self.leader()
        # The command line uses the address, for which the certificates are valid too.
        for machine in self.machines:
            machine.api = f"{HOST}:{machine.api.split(':')[1]}"
        self.names.silence_first()
        leader.kill()
        self.cli("task", "trigger", "hook", "--wait", "60s")
        survivor = next(machine for machine in self.machines if machine is not leader)
        wait_for("the warning", lambda: "a DNS lookup is slow" in self.cli("cluster", "status", at=[survivor]))
