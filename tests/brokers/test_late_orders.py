"""An order is charged once and sees its payment, although its source is late or its cluster is restored."""

import json
from datetime import UTC, datetime, timedelta

import pytest
import stripe

from support.books import BooksCase
from support.events import PAYMENT, event, on
from support.harness import BINARY, unique, wait_for
from support.servers import PASSWORD, Message, Nats
from support.shifted_clock import shifted_clock
from support.workflows import workflow

pytestmark = [pytest.mark.slow, pytest.mark.requires("openssl", "nats-server")]
SECRET = "whsec_test"


class NatsCase(BooksCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.server = cls.enterClassContext(Nats())
        cls.node.call("PUT", "/v1/namespaces/default/secrets/password", {"value": PASSWORD})

    def setUp(self):
        super().setUp()
        self.server.create_topic(self.namespace)
        self.put_broker(self.server.username)
        self.call("PUT", "secrets/key", {"value": SECRET})

    def put_broker(self, username):
        spec = {"kind": "nats", "url": self.server.url, "namespaces": [self.namespace], "username": username}
        self.node.call("PUT", f"/v1/brokers/{self.namespace}", {**spec, "password": {"secret": "password"}})

    def read(self, kind):
        self.call("PUT", "sources/s", {"broker": self.namespace, "topic": self.namespace, "type": kind})
        self.wait_for_source(state="reading")

    def wait_for_source(self, **fields):
        wait_for(f"a source with {fields}", lambda: fields.items() <= self.get("sources/s").items())

    def disconnect(self):
        self.put_broker("nobody")
        self.wait_for_source(state="failing")

    def publish(self, *bodies):
        self.server.publish(self.namespace, [Message(json.dumps(body).encode()) for body in bodies])

    def deliver(self, kind, shift=timedelta(), **fields):
        """Sends an event through a Stripe hook."""
        self.call("PUT", "hooks/h", {"type": kind, "scheme": "stripe", "secret": "key"})
        body = json.dumps({"id": "evt_1", "type": "invoice.paid", **fields})
        signature = stripe.WebhookSignature.generate_signature_header(
            body, SECRET, int((datetime.now(UTC) + shift).timestamp())
        )
        headers = {"content-type": "application/json", "stripe-signature": signature}
        self.assertEqual(self.post("hooks/h", body, headers, token=False)[0], 202)

    def define(self, timeout):
        steps = {
            "reserve": self.hook("reserve", undo=self.hook("release")),
            "paid": {"needs": ["reserve"], "event": {**PAYMENT, "key": "payload.id"}, "timeout": timeout},
            "ship": self.hook("ship", "paid"),
        }
        self.listen("w", target=workflow(steps))

    def expect_shipped(self):
        [run] = wait_for("a run", lambda: self.runs("w"))
        self.finished(run["id"], "succeeded")
        self.expect_effects("reserve", "ship")

    def back_up(self):
        self.cli("backup", "create", str(self.directory / self.namespace))

    def restore(self, shift=timedelta()):
        self.node.kill()
        arguments = self.node.arguments
        data = arguments[arguments.index("--data") + 1] = str(self.directory / unique())
        own = ["--data", data, "--node", "1", "--cluster", arguments[arguments.index("--cluster") + 1]]
        with shifted_clock(shift, self.directory):
            self.cli("restore", str(self.directory / self.namespace), *own)
            self.node.start(BINARY)
        self.node.wait_until_ready()


class Outages(NatsCase):
    def test_a_timeout_waits_for_a_link_that_is_down(self):
        self.define("1s")
        self.read("payment")
        self.disconnect()
        self.step_in(self.trigger("w", {"id": 1}), "paid", "running")
        self.publish({"order": 1})
        # A later timer shows that the step's own has fired.
        self.put("witness", workflow({"nap": {"sleep": "1500ms"}}))
        self.finished(self.trigger("witness"), "succeeded")
        self.put_broker(self.server.username)
        self.expect_shipped()

    def test_an_order_that_is_read_late_sees_its_payment_also_in_a_retry(self):
        self.define("10s")
        self.read("order")
        self.disconnect()
        self.publish({"id": 1}, {"id": 2})
        self.deliver("payment", order=1)
        self.send(event("payment", {"order": 2}))
        self.books.fault_of = lambda call, _: 500 if call["input"] == {"id": 2} else None
        self.put_broker(self.server.username)
        wait_for("both runs", lambda: len(self.runs("w")) == 2)
        runs = {self.get(f"runs/{one['id']}")["payload"]["id"]: one["id"] for one in self.runs("w")}
        self.finished(runs[1], "succeeded")
        self.finished(runs[2], "failed")
        del self.books.fault_of
        self.retried(runs[2], "succeeded")

    def test_the_replay_of_an_order_older_than_the_window_cancels_nothing(self):
        self.node.call("PUT", self.path, {"quota": {"event_window": "1s"}})
        self.listen("cancel", on(delay="1s", unless=PAYMENT))
        self.read(None)
        self.publish({"id": 1})
        self.wait_for_source(rejected=1)
        self.send(event("payment", {"order": 1}))
        wait_for("the payment to expire", lambda: not self.get("cloudevents")["items"])
        self.read("order")
        self.cli("source", "replay", "s")
        self.settle()
        self.assertEqual(self.runs("cancel"), [])
        self.assertIn("older than the event window", str(self.matches("cancel")))


class LaterRestart(NatsCase):
    def test_a_timeout_waits_for_the_source_of_a_node_that_was_down(self):
        self.define("1m")
        self.read("payment")
        self.step_in(self.trigger("w", {"id": 1}), "paid", "running")
        self.node.kill()
        self.publish({"order": 1})
        with shifted_clock(timedelta(minutes=10), self.directory):
            self.node.start(BINARY)
        self.node.wait_until_ready()
        self.expect_shipped()


class HeldRestore(NatsCase):
    def test_an_order_sees_the_payment_that_was_sent_again_during_the_hold(self):
        self.define("10s")
        self.read("order")
        self.back_up()
        self.publish({"id": 1})
        wait_for("the order", lambda: self.runs("w"))
        self.deliver("payment", order=1)
        self.expect_shipped()
        self.restore()
        self.deliver("payment", order=1)
        self.cli("cluster", "resume")
        self.expect_shipped()


class LaterRestore(NatsCase):
    def test_messages_and_hooks_keep_their_work_ids_in_another_hour(self):
        self.listen("charge", **self.hook("charge"))
        self.read("order")
        self.back_up()
        self.publish(*({"id": number} for number in range(5)))
        self.deliver("order")
        wait_for("the charges", lambda: len(self.books.effects) == 6)
        shift = timedelta(hours=1)
        self.restore(shift=shift)
        self.cli("cluster", "resume")
        self.deliver("order", shift=shift)
        wait_for("the repeats", lambda: len(self.books.calls) >= 12)
        self.assertEqual(len(self.books.effects), 6, self.books.calls)
