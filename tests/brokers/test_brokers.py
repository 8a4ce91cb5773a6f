"""Sources and the publish target, on one cluster of three nodes. Each test has its own namespace, broker and topic."""

import json
import re
import threading
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.admin import AclOperation

from support.case import QUEUE
from support.harness import BINARY, DEFAULT, HOST, run, unique, wait_for
from support.nodes import running_cluster
from support.servers import PASSWORD, Kafka, Message, Mosquitto, Nats, RabbitMq

STRUCTURED = "application/cloudevents+json"
WRONG_PASSWORD = f"wrong-{unique()}"
pytestmark = [pytest.mark.slow, pytest.mark.requires("openssl")]


@pytest.fixture(scope="module")
def nodes():
    with running_cluster(count=3) as cluster:
        for name, value in [("password", PASSWORD), ("wrong", WRONG_PASSWORD)]:
            cluster.nodes[0].call("PUT", f"{DEFAULT}/secrets/{name}", {"value": value})
        yield cluster.nodes


def plain(number, has_id=True):
    return Message(json.dumps({"n": number}).encode(), f"m{number}" if has_id else None)


def structured(number, **fields):
    event = {"specversion": "1.0", "type": "shop.own", "source": "/shop", "id": f"e{number}", "data": {"n": number}}
    return json.dumps(event | fields).encode()


def occurrence_of(message):
    """A published message's id is its run's occurrence id and the cluster's tag."""
    tagged = re.fullmatch(r"(.+)_[0-9a-f]{8}", message.id)
    assert tagged, f"{message.id} has no tag"
    return tagged[1]


class EveryBroker:
    """The tests for all brokers. A message's data is `{"n": NUMBER}`, and each event starts one run."""

    stores_position = False
    """Whether Campanile keeps the position, which makes intake exactly once."""

    @classmethod
    def setUpClass(cls):
        cls.server = cls.enterClassContext(cls.new_server())

    @pytest.fixture(autouse=True)
    def use_nodes(self, nodes):
        self.nodes = nodes

    def setUp(self):
        self.node = self.nodes[0]
        self.name = f"t{unique()}"
        self.runs = {}
        self.path = f"/v1/namespaces/{self.name}"
        self.node.call("PUT", self.path, {})
        self.call("PUT", "tasks/t", {"triggers": [{"event": {"type": "shop.*"}}], "target": QUEUE})
        self.put_broker()
        self.server.create_topic(self.name)
        self.addCleanup(self.node.send, "DELETE", f"{self.path}/sources/s")

    def call(self, method, path, body=None):
        return self.node.call(method, f"{self.path}/{path}", body)

    def put_broker(self, **fields):
        spec = {"kind": self.server.kind, "url": self.server.url, "namespaces": [self.name]}
        spec |= {"username": self.server.username, "password": {"secret": "password"}}
        spec = {name: value for name, value in (spec | fields).items() if value is not None}
        self.node.call("PUT", f"/v1/brokers/{self.name}", spec)

    def put_source(self, state="reading", **fields):
        self.call("PUT", "sources/s", {"broker": self.name, "topic": self.name, "type": "shop.plain", **fields})
        return self.source(state=state)

    def source(self, condition=lambda source: True, **fields):
        """Waits until the source has these fields and meets the condition."""
        seen = {}

        def probe():
            seen.clear()
            seen.update(self.call("GET", "sources/s"))
            return fields.items() <= seen.items() and condition(seen)

        try:
            wait_for(f"a source with {fields}", probe)
        except Exception as error:
            error.add_note(f"the source is {seen}")
            raise
        return seen

    def publish(self, numbers):
        self.server.publish(self.name, [plain(number) for number in numbers])

    def work(self):
        """Completes the waiting runs, and counts the runs so far by their numbers."""
        claim = {"worker": "w", "claim_id": unique(), "queues": ["q"], "max": 1000, "lease": "5m"}
        if claimed := self.call("POST", "claims", claim)["runs"]:
            self.runs |= {one["run"]: one for one in claimed}
            results = [{"run": one["run"], "token": one["token"], "result": "succeed"} for one in claimed]
            self.call("POST", "completions", {"worker": "w", "runs": results})
        return Counter(one["payload"]["n"] for one in self.runs.values())

    def expect_runs(self, numbers, may_repeat=()):
        """Waits for a run for each number, and checks that there are no others."""

        def is_done(source):
            return self.work().keys() >= set(numbers) and len(self.runs) == source["accepted"]

        source = self.source(is_done, state="reading")
        extra = self.work() - Counter(numbers)
        self.assertEqual(extra.keys() - set(may_repeat), set(), "these messages have too many runs")
        return source

    def put_publisher(self, attempts=1, **fields):
        target = {"publish": {"broker": self.name, "topic": self.name, **fields}}
        self.call("PUT", "tasks/out", {"target": target, "retry": {"max_attempts": attempts, "max": "1s"}})

    def publish_run(self, payload, state="succeeded"):
        run_id = self.node.trigger(self.path, "out", payload)
        self.node.wait_for_run(self.path, run_id, state)
        return self.call("GET", f"runs/{run_id}")

    def expect_failing(self, pattern):
        """Checks the status, the metric and `doctor`, and that none of them and no log has a password."""
        source = self.source(state="failing")
        self.assertRegex(source["error"], f"(?i){pattern}")
        metric = f'campanile_source_failing{{namespace="{self.name}",source="s"}}'
        wait_for(metric, lambda: f"{metric} 1" in self.node.get("/metrics"))
        doctor = run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", self.node.token, "doctor"])
        self.assertIn(f"source s of namespace {self.name} is failing", doctor.stdout)
        self.assertNotEqual(doctor.returncode, 0)
        logs = [node.log.read_text() for node in self.nodes]
        shown = str([source, doctor.stdout, doctor.stderr, self.node.get("/v1/brokers"), logs])
        self.assertEqual([secret for secret in (PASSWORD, WRONG_PASSWORD) if secret in shown], [])

    def test_messages_and_cloudevents_become_runs(self):
        self.put_source()
        attributes = {"specversion": "1.0", "type": "shop.own", "source": "/shop", "id": "e4"}
        binary = {self.server.attribute_prefix + name: value for name, value in attributes.items()}
        messages = [plain(0), plain(1, has_id=False), Message(structured(2), content_type=STRUCTURED)]
        messages += [Message(structured(3)), Message(plain(4).body, None, "application/json", binary)]
        self.server.publish(self.name, messages)
        self.expect_runs(range(5))
        events = {one["payload"]["n"]: one["event"] for one in self.runs.values()}
        found = [(events[n]["type"], events[n]["source"], events[n]["id"]) for n in (0, 2, 3, 4)]
        self.assertEqual(
            found, [("shop.plain", "/sources/s", "m0")] + [("shop.own", "/shop", f"e{n}") for n in (2, 3, 4)]
        )
        # NATS itself drops a message whose id it has seen.
        repeated = [messages[2]] if self.server.kind == "nats" else [messages[2], messages[0]]
        self.server.publish(self.name, repeated)
        self.source(lambda source: not any(one["lag"] for one in source["partitions"]), duplicates=len(repeated))
        self.expect_runs(range(5))

    def test_poison_messages_block_nothing(self):
        self.put_source()
        large = json.dumps("x" * 600_000).encode()
        poison = [Message(b"{not JSON", "text"), Message(b"\xff\xfe\x00", "bytes"), Message(large, "large")]
        poison += [
            Message(structured(-1, id=""), None, STRUCTURED),
            Message(structured(-2, type="campanile.run.failed")),
        ]
        self.server.publish(self.name, [message for n, bad in enumerate(poison) for message in (bad, plain(n))])
        self.expect_runs(range(5))
        codes = {one["id"]: one["code"] for one in self.source(rejected=5, kept=5)["rejects"]}
        self.assertEqual([codes["text"], codes["bytes"], codes["large"]], ["malformed_json"] * 2 + ["body_too_large"])
        # A new connection does not read them again.
        self.put_source("paused", paused=True)
        self.put_source()
        self.publish([5])
        self.assertEqual(self.expect_runs(range(6))["rejected"], 5)

    def test_a_full_quota_stops_the_source(self):
        self.node.call("PUT", self.path, {"quota": {"events": 10}})
        self.put_source()
        self.publish(range(50))
        self.assertIn("quota of events", self.source(state="failing", accepted=10, rejected=0)["error"])
        self.node.call("PUT", self.path, {"quota": {"events": 1000}})
        self.assertEqual(self.expect_runs(range(50))["rejected"], 0)

    @pytest.mark.long
    def test_a_paused_source_keeps_its_position(self):
        self.put_source()
        self.publish(range(10))
        self.expect_runs(range(10))
        self.put_source("paused", paused=True)
        self.publish(range(10, 20))
        # Another source shows that the broker and the cluster had the time to deliver.
        self.server.create_topic(f"{self.name}b")
        self.call("PUT", "sources/b", {"broker": self.name, "topic": f"{self.name}b", "type": "other"})
        wait_for("the other source", lambda: self.call("GET", "sources/b")["state"] == "reading")
        self.call("DELETE", "sources/b")
        self.assertEqual(self.source(state="paused")["accepted"], 10)
        self.put_source()
        self.expect_runs(range(20))

    def flow_during(self, fault):
        """Publishes before, during and after a fault. Odd messages have no id."""
        sent = []
        is_done = threading.Event()

        def send():
            while not is_done.wait(0.02):
                numbers = range(len(sent), len(sent) + 20)
                self.server.publish(self.name, [plain(n, has_id=n % 2 == 0) for n in numbers])
                sent.extend(numbers)

        with ThreadPoolExecutor() as pool:
            sending = pool.submit(send)
            try:
                fault(self.source(lambda source: source["accepted"] >= 50))
                before = self.source()["accepted"]
                self.source(lambda source: source["accepted"] >= before + 50)
            finally:
                is_done.set()
                sending.result()
        self.expect_once(sent, without_ids=sent[1::2])

    def expect_once(self, numbers, without_ids=()):
        source = self.expect_runs(numbers, may_repeat=() if self.stores_position else without_ids)
        self.assertEqual(source["rejected"], 0)
        if self.stores_position:
            self.assertEqual(source["duplicates"], 0, "a message was read twice")

    def test_the_source_moves_when_its_node_is_killed(self):
        def kill(source):
            holder = self.nodes[source["node"] - 1]
            self.node = self.nodes[source["node"] % 3]
            holder.kill()
            self.addCleanup(holder.wait_until_ready)
            self.addCleanup(holder.start, BINARY)
            self.source(lambda moved: moved["node"] != source["node"])

        self.put_source()
        self.flow_during(kill)

    def test_the_broker_is_down_and_comes_back(self):
        self.server.create_topic(out := f"{self.name}out")
        self.put_publisher(topic=out)
        self.publish_run("before")
        self.put_source()
        # A source that is still connecting would fail with another message.
        self.publish([0])
        self.source(lambda source: source["accepted"] == 1)
        self.publish(range(1, 300))
        self.server.stop()
        try:
            self.expect_failing("connect|ended|closed|refused|answer")
            self.assertIn("broker", json.dumps(self.publish_run("lost", "failed")["attempts"]))
        finally:
            self.server.start()
        self.publish(range(300, 350))
        self.expect_once(range(350))
        self.put_publisher(attempts=10, topic=out)
        self.publish_run("after")

    @pytest.mark.long
    def test_a_wrong_password(self):
        self.put_broker(password={"secret": "wrong"})
        self.put_source("failing")
        self.expect_failing("authoriz|authenticat|refused|password")
        self.put_publisher()
        self.assertNotIn(WRONG_PASSWORD, json.dumps(self.publish_run(1, "failed")))
        self.put_broker()
        self.source(state="reading")
        self.publish([0])
        self.expect_runs([0])

    @pytest.mark.long
    def test_a_deleted_topic_that_is_created_again(self):
        self.put_source()
        self.publish(range(3))
        self.expect_runs(range(3))
        self.server.delete_topic(self.name)
        self.expect_failing("stream|consumer|queue|topic")
        self.put_publisher()
        self.publish_run(1, "failed")
        self.server.create_topic(self.name)
        self.publish(range(3, 12))
        self.expect_runs(range(12))

    def test_a_run_publishes_its_payload(self):
        payload = {"text": "é" + "x" * 100_000}
        self.put_publisher()
        bare = self.publish_run(payload)
        self.put_publisher(format="cloudevents")
        wrapped = self.publish_run(payload)
        messages = {occurrence_of(one): one for one in self.server.consume(self.name, 2)}
        first = messages[bare["occurrence_id"]]
        second = messages[wrapped["occurrence_id"]]
        self.assertEqual((first.content_type, json.loads(first.body)), ("application/json", payload))
        self.assertEqual(first.headers["campanile-run-id"], bare["id"])
        event = json.loads(second.body)
        self.assertEqual(second.content_type, STRUCTURED)
        self.assertEqual((event["specversion"], event["id"], event["data"]), ("1.0", second.id, payload))

    @pytest.mark.long
    def test_a_value_fills_one_level_of_the_topic(self):
        self.put_publisher(topic="{{ payload.topic }}", templates=True)
        refused = self.publish_run({"topic": f"{self.name}.#"}, "failed")
        self.assertIn("a separator or a wildcard", refused["attempts"][0]["error"])
        sent = self.publish_run({"topic": self.name})
        self.assertEqual([occurrence_of(one) for one in self.server.consume(self.name, 1)], [sent["occurrence_id"]])

    def test_tls_with_a_private_authority_and_a_client_certificate(self):
        self.put_source()
        self.put_source("paused", paused=True)
        self.publish(range(5))
        self.node.call("PUT", f"{DEFAULT}/secrets/{self.name}", {"value": self.server.key.read_text()})
        identity = {"certificate": self.server.certificate.read_text(), "key": {"secret": self.name}}
        with self.server.tls() as url:
            self.put_broker(url=url, tls=identity)
            self.put_source("failing")
            self.expect_failing("certificate")
            self.put_broker(url=url, tls=identity | {"ca": self.server.ca.read_text()})
            self.expect_runs(range(5))
            self.put_publisher()
            self.publish_run({"n": 5})
            self.expect_runs(range(6))

    def test_a_namespace_that_the_broker_does_not_allow(self):
        source = {"broker": self.name, "topic": self.name}
        target = {"publish": {"broker": self.name, "topic": "t"}}
        for path, body in [("sources/s", source), ("tasks/out", {"target": target})]:
            status, problem = self.node.send("PUT", f"{DEFAULT}/{path}", body)
            self.assertEqual((status, problem["code"]), (403, "forbidden"))
        self.put_source()
        self.put_publisher()
        self.put_broker(namespaces=["default"])
        self.expect_failing("may not use broker")
        self.assertIn("may not use broker", json.dumps(self.publish_run(1, "failed")))


class StoredPosition(EveryBroker):
    """The tests for brokers that keep their messages after they are read."""

    stores_position = True

    def test_start_earliest(self):
        self.publish(range(10))
        self.put_source(start="earliest")
        self.expect_runs(range(10))

    @pytest.mark.long
    def test_start_latest_holds_from_the_first_connection(self):
        self.publish(range(10))
        self.put_source(start="latest")
        self.put_source("paused", start="latest", paused=True)
        self.publish(range(10, 20))
        self.put_source(start="latest")
        self.expect_runs(range(10, 20))

    @pytest.mark.long
    def test_a_topic_that_is_replaced_while_the_source_is_paused(self):
        self.put_source()
        self.publish(range(3))
        self.expect_runs(range(3))
        self.put_source("paused", paused=True)
        self.server.delete_topic(self.name)
        self.server.create_topic(self.name)
        # The stored position is valid in the new topic too.
        self.publish(range(3, 12))
        self.put_source()
        self.expect_once(range(12))
        self.assertEqual(self.source()["gap_count"], 1)


@pytest.mark.requires("nats-server")
class NatsTest(StoredPosition, unittest.TestCase):
    new_server = Nats

    def test_a_token_over_tls(self):
        self.server = self.enterContext(Nats(token=True))
        self.server.create_topic(self.name)
        self.publish([0])
        with self.server.tls() as url:
            settings = {"url": url, "tls": {"ca": self.server.ca.read_text()}, "username": None, "password": None}
            self.put_broker(token={"secret": "wrong"}, **settings)
            self.put_source("failing")
            self.expect_failing("authoriz")
            self.put_broker(token={"secret": "password"}, **settings)
            self.expect_runs([0])


@pytest.mark.requires("kafka-java")
class KafkaTest(StoredPosition, unittest.TestCase):
    new_server = Kafka

    @pytest.mark.long
    def test_the_broker_is_down_and_comes_back(self):
        super().test_the_broker_is_down_and_comes_back()

    @pytest.mark.long
    def test_scram(self):
        self.put_source()
        self.put_publisher()
        for number, mechanism in enumerate(["scram-sha-256", "scram-sha-512"]):
            self.put_source("paused", paused=True)
            self.put_broker(sasl=mechanism)
            self.put_source()
            self.publish_run({"n": number})
            self.expect_runs(range(number + 1))

    def expect_advice(self, port, advice):
        self.put_source("failing")
        self.put_publisher()
        for error in (self.publish_run(1, "failed")["attempts"][0]["error"], self.source(state="failing")["error"]):
            self.assertIn(f"{HOST}:{port}", error)
            self.assertIn(advice, error)

    def test_a_port_with_tls_asks_for_the_other_scheme(self):
        self.put_broker(url=f"kafka://{HOST}:{self.server.tls_port}")
        self.expect_advice(self.server.tls_port, "kafkas://")

    @pytest.mark.long
    def test_a_port_with_sasl_asks_for_a_user(self):
        self.put_broker(username=None, password=None)
        self.expect_advice(self.server.port, "--username")

    def test_a_source_that_may_not_read_fails_until_it_may(self):
        self.server.allow(self.name, AclOperation.WRITE)
        self.put_publisher()
        self.publish_run({"n": 0})
        # A source that had counted as reading for a moment would have stored a position.
        source = self.put_source("failing")
        self.assertRegex(source["error"], "(?i)authorization")
        self.assertFalse(source.get("partitions"))
        self.server.allow(self.name, AclOperation.READ)
        self.expect_runs([0])


@pytest.mark.requires("rabbitmq-server")
class RabbitMqTest(EveryBroker, unittest.TestCase):
    new_server = RabbitMq


@pytest.mark.requires("mosquitto")
class MqttTest(EveryBroker, unittest.TestCase):
    new_server = Mosquitto
    # MQTT has no topics to delete.
    test_a_deleted_topic_that_is_created_again = None

    def test_retained_messages_are_ignored(self):
        self.server.publish(self.name, [plain(0)], retain=True)
        self.put_source()
        self.publish([1])
        self.expect_runs([1])
