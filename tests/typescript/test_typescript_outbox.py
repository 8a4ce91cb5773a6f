"""The TypeScript SDK's outbox stores each committed job once, and no other, whichever process is killed."""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import psycopg
import pytest

from support.harness import DEADLINE_SECONDS, DEFAULT, HOST, Node, environment, wait_for
from support.javascript import typescript_sdk
from support.nodes import running_cluster
from support.postgres import Postgres

pytestmark = pytest.mark.requires("postgres")


class Shop(ExitStack):
    """A database and a cluster for the program `shop.mjs`."""

    def start(self, nodes: int) -> None:
        self.database = Postgres()
        self.callback(self.database.remove)
        self.database.start()
        self.url = f"postgres://postgres@{HOST}:{self.database.port}/postgres"
        self.nodes: list[Node] = self.enter_context(running_cluster(count=nodes)).nodes
        assert self.spawn("setup").wait(DEADLINE_SECONDS) == 0

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        endpoints = ",".join(f"{HOST}:{node.port}" for node in self.nodes)
        variables = environment() | {"CAMPANILE_ENDPOINT": endpoints, "CAMPANILE_TOKEN": self.nodes[0].token}
        command = ["node", "test/postgres/shop.mjs", self.url, *arguments]
        process = subprocess.Popen(command, cwd=typescript_sdk(), env=variables, stdout=subprocess.PIPE, text=True)
        self.callback(self.enter_context(process).kill)
        return process

    def order(self, first: int) -> None:
        """Commits 20 orders, and kills their producer in a further transaction."""
        producer = self.spawn("order", str(first))
        assert producer.stdout and producer.stdout.readline() == "in a transaction\n"
        producer.kill()

    @contextmanager
    def relay_before_its_delete(self) -> Iterator[subprocess.Popen[str]]:
        """Yields a new worker whose jobs are accepted and whose rows are not deleted."""
        with psycopg.connect(self.url) as locker:
            locker.execute("LOCK campanile_outbox IN SHARE MODE")
            worker = self.spawn("work")
            wait_for("the delete", lambda: self.database.query("SELECT 1 FROM pg_locks WHERE NOT granted"))
            yield worker

    def check(self, node: Node, orders: int) -> None:
        wait_for("an empty outbox", lambda: not self.database.query("SELECT 1 FROM campanile_outbox"))
        committed = [order for (order,) in self.database.query("SELECT id FROM orders ORDER BY id")]
        runs = wait_for("the runs", lambda: node.items(f"{DEFAULT}/tasks/receipt/runs"))
        assert sorted(int(run["labels"]["order"]) for run in runs) == committed
        assert len(committed) == orders


def test_a_killed_producer_relay_or_leader_loses_and_doubles_no_job() -> None:
    with Shop() as shop:
        shop.start(nodes=3)
        shop.order(100)
        with shop.relay_before_its_delete() as relay:
            relay.kill()
            relay.wait()
        assert len(shop.nodes[0].items(f"{DEFAULT}/tasks/receipt/runs")) == 20
        assert len(shop.database.query("SELECT 1 FROM campanile_outbox")) == 20

        shop.order(200)
        leader = shop.nodes[wait_for("a leader", lambda: shop.nodes[0].get("/v1/cluster")["leader"]) - 1]
        # The leader stops answering before the next relays start, and dies while one works.
        assert leader.process
        leader.process.send_signal(signal.SIGSTOP)
        workers = [shop.spawn("work"), shop.spawn("work")]
        has_begun = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' OR NOT EXISTS (SELECT FROM campanile_outbox)"
        wait_for("a relay", lambda: shop.database.query(has_begun))
        leader.kill()
        shop.order(300)
        shop.check(next(node for node in shop.nodes if node is not leader), orders=60)
        for worker in workers:
            worker.terminate()
            assert worker.wait(DEADLINE_SECONDS) == 0


@pytest.mark.long
def test_a_frozen_relay_loses_its_lock_and_goes_on_when_it_wakes() -> None:
    with Shop() as shop:
        shop.start(nodes=1)
        shop.order(100)
        with shop.relay_before_its_delete() as frozen:
            frozen.send_signal(signal.SIGSTOP)
        other = shop.spawn("work")
        shop.check(shop.nodes[0], orders=20)
        other.kill()
        frozen.send_signal(signal.SIGCONT)
        shop.order(200)
        shop.check(shop.nodes[0], orders=40)
