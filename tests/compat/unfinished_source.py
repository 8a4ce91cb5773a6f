"""A source that one build leaves halfway through a NATS stream, for another to go on.

A recording must have it paused, or the node would connect to whatever has the recorded port.
"""

import json

from support.harness import DEFAULT, wait_for
from support.servers import PASSWORD, USER, KafkaMock, Message, Nats
from unfinished import Namespace, event, expect_equal, queue

TOPIC = "orders"
SOURCE = {"broker": "stream", "topic": TOPIC, "stream": TOPIC, "type": "order.placed"}


def orders(*numbers: int) -> list[Message]:
    return [Message(json.dumps({"order": number}).encode()) for number in numbers]


class Source(Namespace):
    def connect(self, server: Nats) -> None:
        self.node.call("PUT", f"{DEFAULT}/secrets/stream", {"value": PASSWORD})
        login = {"username": USER, "password": {"secret": "stream"}, "namespaces": [self.name]}
        self.node.call("PUT", "/v1/brokers/stream", {"kind": "nats", "url": server.url, **login})
        self.call("PUT", "sources/orders", SOURCE)

    def start(self, server: Nats) -> None:
        """Orders 1 and 2 wait for room, one message is rejected, and order 3 is unread."""
        self.node.call("PUT", self.path, {"quota": {"live_runs": 1}})
        self.put("pack", queue("pack"), triggers=[{"event": {"type": "order.placed"}}])
        # This run fills the quota. The source reads on, because the run waits for an event.
        self.wait_for_step(self.launch("gate", {"open": {"event": {"type": "gate.opened"}}}), "open", "running")
        server.create_topic(TOPIC)
        server.publish(TOPIC, [*orders(1), Message(b"not JSON"), *orders(2)])
        self.connect(server)
        wait_for("two waiting matches", lambda: len(self.get("tasks/pack/matches?state=waiting")["items"]) == 2)
        self.call("PUT", "sources/orders", {**SOURCE, "paused": True})
        wait_for("the source to disconnect", lambda: server.info(TOPIC).state.consumer_count == 0)
        server.publish(TOPIC, orders(3))

    def finish(self) -> None:
        """Finishes what the source has read. This needs no broker."""
        self.send(event("gate.opened", {}))
        self.expect_end(self.only_run("gate"), None)
        for order in (1, 2):
            self.work("pack", {"order": order})
        self.call("PUT", "sources/orders", {**SOURCE, "paused": True, "content_type": "text/plain"})
        self.call("POST", "sources/orders/rejected/replay", {})
        self.work("pack", "not JSON")
        self.expect_idle()

    def resume(self, server: Nats) -> None:
        """After `finish`, reads the rest from a server that has the recorded stream."""
        self.node.call("PUT", self.path, {"quota": {"live_runs": 100}})
        server.publish(TOPIC, orders(4))
        self.connect(server)
        for order in (3, 4):
            self.work("pack", {"order": order})
        source = self.get("sources/orders")
        counts = {name: source.get(name, 0) for name in ("accepted", "duplicates", "rejected", "gap_count")}
        expect_equal(counts, {"accepted": 5, "duplicates": 0, "rejected": 0, "gap_count": 0}, "the source's counts")
        self.expect_idle()


class KafkaSource(Namespace):
    """A paused source whose position has the fingerprints of records. The mock keeps no data, so it cannot go on."""

    def start(self, server: KafkaMock) -> None:
        self.node.call("PUT", self.path)
        server.create_topic(TOPIC)
        server.publish(TOPIC, orders(1, 2, 3))
        self.node.call("PUT", "/v1/brokers/records", {"kind": "kafka", "url": server.url, "namespaces": [self.name]})
        source = {"broker": "records", "topic": TOPIC, "type": "order.placed"}
        self.call("PUT", "sources/orders", source)
        wait_for("three records", lambda: self.get("sources/orders").get("accepted") == 3)
        self.call("PUT", "sources/orders", {**source, "paused": True})
