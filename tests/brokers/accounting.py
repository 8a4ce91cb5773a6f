"""What the set-ups of test_accounting.py play with, and the count of what became of their messages."""

import json
import signal
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

from support.case import QUEUE, Case, warnings
from support.harness import BINARY, DEFAULT, run, unique, wait_for
from support.programs import require
from support.servers import PASSWORD, Kafka, KafkaMock, Message, Mosquitto, Nats, RabbitMq

PROGRAMS = {
    Nats: "nats-server",
    Mosquitto: "mosquitto",
    RabbitMq: "rabbitmq-server",
    Kafka: "kafka-java",
    KafkaMock: "openssl",
}
ON_SHOP_EVENTS = {"triggers": [{"event": {"type": "shop.*"}}], "target": QUEUE}
ROWS = []


def row(*kinds, long=False, **variants):
    """Adds a set-up for each kind of server, and for each variant, which is its second argument."""

    def add(set_up):
        for kind in kinds:
            for name, values in ({name: [value] for name, value in variants.items()} or {"": []}).items():
                title = "-".join(filter(None, [kind.kind, set_up.__name__, name]))
                marks = [pytest.mark.long] if long or kind is RabbitMq else []
                ROWS.append(pytest.param(kind, set_up, values, id=title, marks=marks))
        return set_up

    return add


def now():
    return datetime.now(UTC)


def make_server(kind, *config):
    require(PROGRAMS[kind])
    return kind(*config)


def start(node):
    node.start(BINARY)
    node.wait_for_newest_level()


@dataclass
class Account:
    """Where the messages are. Each is counted once."""

    ran: int = 0
    in_broker: int = 0
    lost: int = 0
    """In the gaps that the sources report."""
    kept: int = 0
    """Rejected, and kept for a replay."""
    matches: int = 0
    """Pending or unfired."""
    unpublished: int = 0
    """Their runs have failed to publish them."""


class Play(Case):
    """One set-up, with its own namespace, broker and topic, which all have the name `name`.

    A message has a number: `n` in its data, or else the digits of its id. Each fires the task `t` once.
    """

    __test__ = False

    def __init__(self, node, server):
        super().__init__()
        self.setUp()
        self.node = node
        self.server = server
        self.name = f"t{unique()}"
        self.path = f"/v1/namespaces/{self.name}"
        self.sent = 0
        self.runs = {}
        self.readers = {self.name: "s"}
        """The topics in which unread messages count, with the source that reads each."""
        self.destroyed = 0
        """How many messages the set-up has destroyed where no broker can count them. They need a gap all the same."""
        self.read_again = 0
        """How many messages a seek has gone back to. `None` where the broker may deliver a message twice."""
        self.is_working = True
        """Whether runs are completed."""

    def prepare(self):
        self.node.call("PUT", self.path, {})
        self.call("PUT", "tasks/t", ON_SHOP_EVENTS)
        self.put_secret(PASSWORD)
        self.put_broker()

    def new_server(self, kind, *config):
        return self.enterContext(make_server(kind, *config))

    def new_node(self, binary=BINARY, backup=None):
        """Starts a cluster of one node."""
        cluster = self.new_cluster(data=unique())
        [node] = cluster.nodes
        if backup:
            own = ["--node", "1", "--data", str(node.data), "--cluster", cluster.members]
            restored = run(binary, ["restore", str(backup), *own])
            self.assertEqual(restored.returncode, 0, restored.stderr)
        cluster.start(binary)
        if backup:
            node.call("POST", "/v1/cluster/resume")
        return node

    def use_own_node(self, binary=BINARY):
        self.node = self.new_node(binary)
        self.prepare()

    def use_own_server(self, *config):
        self.server = self.new_server(type(self.server), *config)
        self.put_broker()

    @contextmanager
    def frozen_node(self):
        self.node.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.node.process.send_signal(signal.SIGCONT)

    def call(self, method, path, body=None):
        return self.node.call(method, f"{self.path}/{path}", body)

    def items(self, path):
        """The items of a list, from all of its pages."""
        page = self.call("GET", path)
        items = page["items"]
        while token := page.get("next_page_token"):
            page = self.call("GET", f"{path}?page_token={token}")
            items += page["items"]
        return items

    def cli(self, *arguments, **options):
        return super().cli("-n", self.name, *arguments, **options)

    def doctor(self):
        """What `doctor` says about this namespace."""
        printed = self.try_cli("--json", "doctor").stdout
        findings = json.JSONDecoder().raw_decode(printed)[0]
        return "\n".join(one["what"] for one in findings if f"namespace {self.name}" in one["what"])

    def put_secret(self, value):
        self.node.call("PUT", f"{DEFAULT}/secrets/{self.name}", {"value": value})

    def put_broker(self, node=None, **fields):
        spec = {"kind": self.server.kind, "url": self.server.url, "namespaces": [self.name]}
        if self.server.username:
            spec |= {"username": self.server.username, "password": {"secret": self.name}}
        (node or self.node).call("PUT", f"/v1/brokers/{self.name}", spec | fields)

    def put_source(self, name="s", **fields):
        """Returns the codes of the warnings. A field that is `None` is left out."""
        spec = {"broker": self.name, "topic": self.name, "type": "shop.plain", **fields}
        spec = {field: value for field, value in spec.items() if value is not None}
        return warnings(self.call("PUT", f"sources/{name}", spec))

    def read(self, name="s", **fields):
        """Writes a source, and waits until it reads."""
        self.put_source(name, **fields)
        self.source(name, state="reading")

    def begin(self, **settings):
        """Creates the topic with these settings, and reads it."""
        self.server.create_topic(self.name, **settings)
        self.read()

    def pause(self):
        self.cli("source", "pause", "s")

    def resume(self):
        self.cli("source", "resume", "s")

    def seek(self, place, *options):
        self.cli("source", "seek", "s", "--to", str(place), *options)
        self.source(seeks=None)

    def source(self, name="s", **fields):
        """Waits until a source has these fields, and returns it. `None` stands for a missing field."""

        def probe():
            source = self.call("GET", f"sources/{name}")
            return all(source.get(field) == value for field, value in fields.items()) and source

        return wait_for(f"source {name} to have {fields}", probe)

    def failing(self, text):
        wait_for(f"an error with {text!r}", lambda: text in self.call("GET", "sources/s").get("error", ""))
        return self.source(state="failing")["error"]

    def numbers(self, count):
        """Counts messages as sent, and returns their numbers."""
        self.sent += count
        return list(range(self.sent - count, self.sent))

    def send(self, count, topic=None, has_id=True, data=None, **fields):
        """Publishes messages, and returns their numbers."""
        numbers = self.numbers(count)
        bodies = {n: json.dumps({"n": n, **(data or {})}).encode() for n in numbers}
        messages = [Message(body, f"m{n}" if has_id else None, **fields) for n, body in bodies.items()]
        self.server.publish(topic or self.name, messages)
        return numbers

    def send_one(self, body, **fields):
        [number] = self.numbers(1)
        self.server.publish(self.name, [Message(body, f"m{number}", **fields)])
        return number

    def work(self):
        """Claims the waiting runs, and counts the runs so far by their numbers."""
        claim = {"worker": "w", "claim_id": unique(), "queues": ["q"], "max": 1000, "lease": "5m"}
        claimed = self.call("POST", "claims", claim)["runs"]
        self.runs |= {one["run"]: one for one in claimed}
        if claimed and self.is_working:
            self.complete(claimed)
        return Counter(map(number_of, self.runs.values()))

    def complete(self, claimed):
        leases = [{"run": one["run"], "token": one["token"]} for one in claimed]
        self.node.complete(self.path, "w", leases, {"result": "succeed"})

    def ran(self, numbers):
        """Waits until these messages have run, and returns their runs."""
        wait_for(f"runs of the messages {numbers}", lambda: self.work().keys() >= set(numbers))
        runs = {number_of(one): one for one in self.runs.values()}
        return [runs[n] for n in numbers]

    def account(self):
        """Asks the node what it has run and what it reports, and the server what it still has."""
        account = Account(ran=self.work().total())
        sources = {one["name"]: one for one in self.items("sources")}
        for topic, name in self.readers.items():
            position = {one["id"]: one["next"] for one in sources.get(name, {}).get("partitions", [])}
            account.in_broker += self.server.unread(topic, position)
        for source in sources.values():
            is_uncounted = any("messages" not in gap for gap in source.get("gaps", []))
            account.lost += source.get("lost", 0) + (self.destroyed if is_uncounted else 0)
            account.kept += len(self.items(f"sources/{source['name']}/rejected"))
        account.matches = len(self.items("tasks/t/matches"))
        if any(task["name"] == "out" for task in self.items("tasks")):
            account.unpublished = sum(one["state"] == "failed" for one in self.items("tasks/out/runs"))
        return account

    def describe(self):
        """The sources and the node's log lines about them, for a failure."""
        lines = [line for line in self.node.log.read_text().splitlines() if self.name in line]
        return "\n".join([str(self.node.send("GET", f"{self.path}/sources")[1]), *lines[-10:]])


def number_of(claimed):
    payload = claimed.get("payload")
    return payload["n"] if isinstance(payload, dict) and "n" in payload else int(claimed["event"]["id"][1:])


def own_connections(play):
    return [one for one in play.server.connections() if one[0].startswith("campanile-")]
