"""Rows of test_accounting.py about what becomes of a message: rejects, quotas, edits, headers and publishing."""

import gzip
import json
from datetime import UTC, datetime, timedelta

import pika
import pytest

from brokers.accounting import ON_SHOP_EVENTS, Account, now, own_connections, row, start
from support.harness import DEADLINE_SECONDS, DEFAULT, HOST, free_ports, wait_for
from support.servers import PASSWORD, Kafka, Message, Mosquitto, Nats, RabbitMq

# Rejected messages.


def with_dead_letters(play):
    """Creates the queue, and returns a function that waits for a number of dead letters."""
    dead = f"{play.name}dead"
    play.server.create_topic(dead)
    play.server.create_topic(play.name, dead_letter_exchange="", dead_letter_routing_key=dead)
    return lambda count: wait_for(f"{count} dead letters", lambda: play.server.unread(dead) == count)


def reject_all(play):
    play.send(100)
    play.put_source(type=None)
    assert "has no type" in play.failing("20 messages in a row")
    assert "keeps 20 rejected messages" in play.doctor()


@row(RabbitMq)
def a_source_without_a_type_stops_and_leaves_dead_letters(play):
    expect_dead_letters = with_dead_letters(play)
    reject_all(play)
    expect_dead_letters(20)
    return Account(kept=20, in_broker=80)


@row(Nats, Kafka, Mosquitto, RabbitMq)
def a_corrected_source_replays_what_it_rejected(play):
    play.server.create_topic(play.name)
    play.read(type=None)
    reject_all(play)
    assert "keeps 20 rejected messages" in play.cli(
        "source", "put", "s", "--broker", play.name, "--topic", play.name, "--type", "shop.plain"
    )
    assert "replayed 20 messages" in play.cli("source", "replay", "s")
    play.source(accepted=100, rejected=0)
    return Account(ran=100)


@row(RabbitMq)
def gzip_is_read_and_a_large_message_is_kept_whole(play):
    expect_dead_letters = with_dead_letters(play)
    large = json.dumps("x" * 600_000)
    play.read()
    play.send_one(large.encode())
    [packed] = play.ran([play.send_one(gzip.compress(b'{"a": 1}'), native={"content_encoding": "gzip"})])
    assert packed["payload"] == {"a": 1}
    [kept] = play.items("sources/s/rejected")
    assert (kept["code"], kept["body"]) == ("body_too_large", large)
    expect_dead_letters(1)
    return Account(ran=1, kept=1)


# Quotas, pauses and delays.


def wait_for_a_consumer_timeout(server, queue):
    """Holds a message of the queue until the server takes it back."""
    with server.channel() as channel, pytest.raises(pika.exceptions.ChannelClosedByBroker, match="timed out"):
        for method, _, _ in channel.consume(queue, inactivity_timeout=DEADLINE_SECONDS):
            assert method, "the server has not timed out"


@row(RabbitMq)
def messages_without_room_outlast_the_delivery_limit(play):
    play.node.call("PUT", play.path, {"quota": {"live_runs": 2}})
    play.server.create_topic(play.name, delivery_limit=2, consumer_timeout=2000)
    play.server.create_topic(witness := f"{play.name}witness", consumer_timeout=2000)
    play.server.publish(witness, [Message(b"")])
    play.send(100)
    play.is_working = False
    play.put_source()
    for _ in range(4):
        play.failing("quota of live runs")
        wait_for_a_consumer_timeout(play.server, witness)
        assert play.server.unread(play.name) == 100 - play.source()["accepted"]
    play.work()
    assert len(play.runs) == 2
    play.complete(play.runs.values())
    play.is_working = True
    return Account(ran=100)


@row(Nats, Mosquitto, RabbitMq, alone=0, behind_other_orders=4)
def a_full_quota_lets_awaited_events_through(play, ahead):
    play.node.call("PUT", play.path, {"quota": {"live_runs": 3}})
    paid = {"event": {"type": "shop.plain", "key": "payload.n", "match": "event.data.pays"}}
    on_orders = [{"event": {"type": "shop.plain", "if": "event.data.pays == -1"}}]
    play.call("PUT", "tasks/t", {"triggers": on_orders, "target": {"workflow": {"steps": {"paid": paid}}}})
    play.begin()
    orders = play.send(3, data={"pays": -1})
    wait_for("three workflows", lambda: len(play.items("tasks/t/runs")) == 3)
    orders += play.send(ahead, data={"pays": -1})
    if ahead:
        wait_for("waiting matches", lambda: [one["state"] for one in play.items("tasks/t/matches")] == ["waiting"] * 4)
    payments = {order: play.send(1, data={"pays": order})[0] for order in reversed(orders)}
    succeeded = ["succeeded"] * len(orders)
    wait_for("the workflows", lambda: [one["state"] for one in play.items("tasks/t/runs")] == succeeded)
    # An order has run as a workflow, and a payment as its step.
    for one in play.items("tasks/t/runs"):
        whole = play.call("GET", f"runs/{one['id']}")
        [step] = play.items(f"runs/{one['id']}/steps")
        assert step["output"]["n"] == payments[whole["payload"]["n"]]
        play.runs |= {one["id"]: whole, f"{one['id']}/paid": {"payload": step["output"]}}
    return Account(ran=2 * len(orders))


def send_during_a_pause(play):
    play.begin()
    assert "event replay t" in play.cli("task", "pause", "t")
    play.send(10)
    wait_for("unfired matches", lambda: len(play.items("tasks/t/matches")) == 10)


@row(Nats)
def a_paused_task_keeps_its_events(play):
    send_during_a_pause(play)
    assert {(one["state"], one["reason"]) for one in play.items("tasks/t/matches")} == {("unfired", "paused")}
    assert "10 events did not fire it" in play.doctor()
    assert "10 events did not fire it" in play.cli("task", "resume", "t")
    return Account(matches=10)


@row(Mosquitto)
def the_events_of_a_pause_are_replayed_once(play):
    send_during_a_pause(play)
    play.cli("task", "resume", "t")
    assert "replayed 10" in play.cli("event", "replay", "t")
    assert "replayed 0" in play.cli("event", "replay", "t")
    return Account(ran=10)


@row(Nats, long=True, the_node=False, the_node_and_the_server=True)
def a_payment_counts_after_an_outage_of(play, stops_server):
    play.use_own_node()
    play.use_own_server()
    unless = {"type": "shop.plain", "key": "event.data.id", "match": "event.data.pays"}
    trigger = {"event": {"type": "order"}, "delay": "1s" if stops_server else "10s", "unless": unless}
    play.call("PUT", "tasks/cancel", {"triggers": [trigger], "target": {"queue": {"name": "cancellations"}}})
    play.begin()
    if stops_server:
        play.server.stop()
        play.source(state="failing")
    for order in ("paid", "unpaid"):
        play.cli("event", "send", "order", "--data", json.dumps({"id": order}))
    wait_for("delayed matches", lambda: len(play.items("tasks/cancel/matches")) == 2)
    due = max(datetime.fromisoformat(one["due_at"]) for one in play.items("tasks/cancel/matches"))
    play.node.kill()
    if stops_server:
        play.server.start()
    play.send(600, data={"pays": "another"})
    play.send(1, data={"pays": "paid"})
    wait_for("the end of the delay", lambda: now() > due)
    start(play.node)
    wait_for("both decisions", lambda: not play.items("tasks/cancel/matches"))
    cancelled = [play.call("GET", f"runs/{one['id']}")["payload"] for one in play.items("tasks/cancel/runs")]
    assert cancelled == [{"id": "unpaid"}]
    return Account(ran=601)


@row(Nats, Kafka)
def a_payment_that_is_read_before_its_order_counts(play):
    payments = f"{play.name}paid"
    unless = {"type": "payment", "key": "event.data.n", "match": "event.data.pays"}
    trigger = {"event": {"type": "shop.plain"}, "delay": "1ms", "unless": unless}
    play.call("PUT", "tasks/cancel", {"triggers": [trigger], "target": {"queue": {"name": "cancellations"}}})
    play.server.create_topic(payments)
    play.read("payments", topic=payments, type="payment")
    play.begin()
    play.pause()

    def pay(order, count):
        play.server.publish(payments, [Message(json.dumps({"pays": order}).encode())])
        play.source("payments", accepted=count)

    # A payment that was also sent before its order withdraws nothing.
    pay(1, count=1)
    paid, early, unpaid = play.send(3)
    pay(paid, count=2)
    play.resume()
    wait_for("three decisions", lambda: len(play.items("tasks/cancel/ledger")) == 3)
    cancelled = [play.call("GET", f"runs/{one['id']}")["payload"]["n"] for one in play.items("tasks/cancel/runs")]
    assert sorted(cancelled) == [early, unpaid]
    return Account(ran=3)


OTHER_EVENT = json.dumps({"specversion": "1.0", "type": "other", "source": "/other", "id": "ID"})


def place_orders(play):
    """Sends two orders by HTTP. A trigger with `unless` and an event step each give them 4 s to be paid."""
    payment = {"type": "shop.plain", "match": "event.data.pays"}
    trigger = {"event": {"type": "order"}, "delay": "4s", "unless": payment | {"key": "event.data.id"}}
    play.call("PUT", "tasks/cancel", {"triggers": [trigger], "target": {"queue": {"name": "cancellations"}}})
    steps = {"paid": {"event": payment | {"key": "payload.id"}, "timeout": "4s"}}
    ship = {"triggers": [{"event": {"type": "order"}}], "target": {"workflow": {"steps": steps}}}
    play.call("PUT", "tasks/ship", ship | {"retry": {"max_attempts": 1}})
    for order in ("paid", "unpaid"):
        play.cli("event", "send", "order", "--data", json.dumps({"id": order}))


def orders_of(play, task):
    runs = [play.call("GET", f"runs/{one['id']}") for one in play.items(f"tasks/{task}/runs")]
    return {one["payload"]["id"]: one["state"] for one in runs}


def expect_only_the_unpaid_order_to_fail(play):
    wait_for("both decisions", lambda: len(play.items("tasks/cancel/ledger")) == 2)
    assert list(orders_of(play, "cancel")) == ["unpaid"]
    wait_for("both workflows", lambda: sum("finished_at" in one for one in play.items("tasks/ship/runs")) == 2)
    assert orders_of(play, "ship") == {"paid": "succeeded", "unpaid": "failed"}


def let_timers_fire(play, span):
    """Waits for a timer of the cluster, which shows that the earlier ones have had their turn."""
    play.call("PUT", "tasks/witness", {"target": {"workflow": {"steps": {"nap": {"sleep": span}}}}})
    play.node.wait_for_run(play.path, play.node.trigger(play.path, "witness", None), "succeeded")


@row(Kafka, long=True)
def a_payment_behind_a_burst_counts(play):
    play.use_own_node()
    play.begin()
    # The source has caught up once.
    let_timers_fire(play, "2s")
    first = {"partition": 0}
    burst = [Message(OTHER_EVENT.replace("ID", str(n)).encode(), native=first) for n in range(200_000)]
    with play.frozen_node():
        play.server.publish(play.name, burst)
    place_orders(play)
    play.send(1, data={"pays": "paid"}, native=first)
    wait_for("the end of the burst", lambda: play.source()["accepted"] > len(burst), seconds=3 * DEADLINE_SECONDS)
    expect_only_the_unpaid_order_to_fail(play)
    return Account(ran=1)


@row(Kafka, that_is_aborted=False)
@row(Kafka, long=True, and_a_new_connection=True)
def a_payment_counts_behind_an_open_transaction(play, reconnects):
    play.begin()
    play.ran(play.send(1, data={"pays": "another"}, native={"partition": 1}))
    producer = play.server.open_transaction(play.name, OTHER_EVENT.encode())
    place_orders(play)
    play.send(1, data={"pays": "paid"}, native={"partition": 0})
    wait_for("the lag", lambda: play.source()["partitions"][0]["lag"] == 2)
    # Beside a source that keeps up, the orders would be decided after 9 s.
    let_timers_fire(play, "10s")
    if reconnects:
        play.put_source(content_type="application/json")
        let_timers_fire(play, "4s")
    assert orders_of(play, "cancel") == {}
    (producer.commit_transaction if reconnects else producer.abort_transaction)(DEADLINE_SECONDS)
    expect_only_the_unpaid_order_to_fail(play)
    play.source(accepted=3 if reconnects else 2)
    return Account(ran=2)


@row(Kafka, long=True)
def a_payment_counts_that_is_read_a_moment_too_late(play):
    play.begin()
    play.server.create_topic(other := f"{play.name}b")
    producer = play.server.open_transaction(other, b"")
    producer.list_topics(play.name, DEADLINE_SECONDS)
    place_orders(play)
    matches = wait_for("a match", lambda: play.items("tasks/cancel/matches"))
    due = min(datetime.fromisoformat(one["due_at"]) for one in matches)
    # The source is never behind for long enough to count as catching up.
    wait_for("the last moment", lambda: now() > due - timedelta(milliseconds=500))
    producer.produce(play.name, json.dumps({"n": play.numbers(1)[0], "pays": "paid"}), partition=0)
    wait_for("the end of the delay", lambda: now() > due + timedelta(milliseconds=300))
    producer.commit_transaction(DEADLINE_SECONDS)
    expect_only_the_unpaid_order_to_fail(play)
    return Account(ran=1)


@row(Nats)
def a_seek_takes_the_rejected_messages_that_it_reads_again(play):
    play.server.create_topic(play.name)
    sent = play.send(10)
    play.put_source(type=None)
    play.source(kept=10)
    play.read()
    play.seek("earliest")
    play.ran(sent)
    play.source(kept=None, rejected=0)
    return Account(ran=10)


@row(Nats)
def latest_means_the_time_of_the_request(play):
    play.put_source(start="latest")
    play.source(state="failing")
    play.server.create_topic(play.name)
    play.ran(play.send(10))
    play.pause()
    play.cli("source", "seek", "s", "--to", "latest")
    later = play.send(5)
    play.resume()
    play.ran(later)
    return Account(ran=15)


@row(Nats)
def a_full_quota_of_pending_events_leaves_messages_in_the_broker(play):
    play.node.call("PUT", play.path, {"quota": {"pending_events": 10}})
    play.call("PUT", "tasks/t", {**ON_SHOP_EVENTS, "triggers": [{"event": {"type": "shop.*"}, "delay": "1h"}]})
    play.begin()
    play.send(100)
    play.failing("pending events")
    return Account(matches=10, in_broker=90)


# Edits, and the limits and faults of servers.


def edit_during_a_flow(play, edit):
    for number in range(5):
        play.send(60, has_id=False)
        edit(number)
    play.ran(play.send(1, has_id=False))
    return Account(ran=301)


@row(Mosquitto, RabbitMq)
def labels_change_during_a_flow(play):
    def edit(number):
        play.put_broker(labels={"edit": str(number)})
        play.put_source(labels={"edit": str(number)})

    play.begin()
    before = play.server.kind == "mqtt" and own_connections(play)
    account = edit_during_a_flow(play, edit)
    assert not before or own_connections(play) == before
    return account


@row(Mosquitto, RabbitMq)
def the_type_changes_during_a_flow(play):
    play.begin()
    return edit_during_a_flow(play, lambda number: play.put_source(type=f"shop.edit{number}"))


@row(Nats, long=True)
def a_changed_or_deleted_secret_takes_effect(play):
    play.begin()
    play.ran(play.send(1))
    play.put_secret("wrong")
    play.failing("uthoriz")
    missed = play.send(5)
    play.put_secret(PASSWORD)
    play.ran(missed)
    play.node.call("DELETE", f"{DEFAULT}/secrets/{play.name}")
    play.failing("secret")
    play.send(3)
    return Account(ran=6, in_broker=3)


@row(Nats)
def the_server_limits_a_batch(play):
    play.use_own_server("jetstream {limits {max_request_batch: 50}}")
    play.server.create_topic(play.name)
    play.send(120)
    play.read()
    return Account(ran=120)


@row(Nats)
def edits_do_not_fill_the_limit_of_consumers(play):
    play.begin(max_consumers=2)
    for number in range(3):
        play.put_source(type=f"shop.edit{number}")
        play.ran(play.send(2))
    play.pause()
    wait_for("the consumer's deletion", lambda: play.server.info(play.name).state.consumer_count == 0)
    return Account(ran=6)


@row(Nats, long=True)
def the_consumer_of_a_killed_node_is_replaced(play):
    play.use_own_node()
    play.begin(max_consumers=1)
    play.node.kill()
    missed = play.send(5)
    start(play.node)
    play.ran(missed)
    assert "cannot create a consumer" not in play.node.log.read_text()
    return Account(ran=5)


@row(Kafka, long=True, before_the_connection=True, while_the_source_reads=False)
def a_leader_goes_down(play, is_paused):
    other = play.new_server(Kafka, play.server)
    play.server.create_topic(play.name, [[play.server], [play.server], [other]])
    play.read()
    if is_paused:
        play.pause()
        play.send(5, native={"partition": 2})
    other.stop()
    play.resume()
    assert wait_for("the warning", lambda: play.source().get("warning")).endswith("wait: 2")
    play.ran(play.send(5, native={"partition": 0}) + play.send(5, native={"partition": 1}))
    assert "no leader that answers" in play.doctor()
    other.start()
    play.send(5, native={"partition": 2})
    play.source(warning=None)
    return Account(ran=20 if is_paused else 15)


@row(RabbitMq)
def the_first_of_two_hosts_is_down(play):
    [closed] = free_ports(1)
    play.put_broker(url=f"amqp://{HOST}:{closed},{HOST}:{play.server.port}")
    play.begin()
    play.send(5)
    return Account(ran=5)


# What a message has beside its body.


def expect_attributes(claimed, **expected):
    assert {name: claimed["event"].get(name) for name in expected} == expected


@row(Nats)
def binary_mode_has_its_content_type_and_encoded_values(play):
    play.begin()
    attributes = {"specversion": "1.0", "type": "shop.own", "source": "/shop", "id": "m0"}
    attributes |= {"datacontenttype": "text/plain", "subject": "Euro%20%E2%82%AC"}
    [text] = play.ran([play.send_one(b"hello", headers={f"ce-{name}": value for name, value in attributes.items()})])
    assert (text["payload"], text["event"]["subject"]) == ("hello", "Euro €")
    return Account(ran=1)


NATIVE = {
    "nats": ({}, {}),
    "kafka": ({"key": "user-7"}, {"partitionkey": "user-7"}),
    "amqp": ({"correlation_id": "c1", "type": "order"}, {"correlationid": "c1", "amqptype": "order"}),
    "mqtt": ({"CorrelationData": b"c1", "ResponseTopic": "back"}, {"correlationid": "c1", "replyto": "back"}),
}


@row(Nats, Kafka, Mosquitto, RabbitMq)
def headers_reach_the_run(play):
    play.begin()
    native, expected = NATIVE[play.server.kind]
    headers = {"Tenant-Id": "acme", "Subject": "own", "Authorization": "hush"}
    [claimed] = play.ran(play.send(1, headers=headers, native=native))
    expect_attributes(claimed, tenantid="acme", headersubject="own", authorization=None, **expected)
    return Account(ran=1)


@row(Kafka)
def a_tombstone_has_its_key_and_no_payload(play):
    play.call("PUT", "tasks/t", ON_SHOP_EVENTS | {"payload": "the task's own"})
    play.begin()
    [claimed] = play.ran([play.send_one(None, native={"key": "user-7"})])
    assert claimed.get("payload") is None
    expect_attributes(claimed, partitionkey="user-7", tombstone=True)
    return Account(ran=1)


@row(RabbitMq)
def attributes_in_native_types_become_text(play):
    play.begin()
    attributes = {"specversion": "1.0", "type": "shop.own", "source": "/shop", "id": "m0", "count": 7, "urgent": True}
    attributes["time"] = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
    headers = {f"cloudEvents_{name}": value for name, value in attributes.items()}
    [claimed] = play.ran(play.send(1, headers=headers, content_type="application/json"))
    expect_attributes(claimed, count="7", urgent="true")
    assert datetime.fromisoformat(claimed["event"]["time"]) == attributes["time"]
    return Account(ran=1)


# Publishing.


def publisher(play, **fields):
    return {"target": {"publish": {"broker": play.name, "topic": play.name}}, "retry": {"max_attempts": 1}, **fields}


@row(Nats, long=True)
def two_clusters_publish_the_same_occurrence(play):
    play.begin()
    nodes = [play.new_node(), play.new_node()]
    at = (now() + timedelta(seconds=3)).isoformat(timespec="seconds")
    for node, number in zip(nodes, play.numbers(2), strict=True):
        node.call("PUT", f"{DEFAULT}/secrets/{play.name}", {"value": PASSWORD})
        play.put_broker(node, namespaces=["default"])
        node.call("PUT", f"{DEFAULT}/tasks/out", publisher(play, schedules=[{"at": at}], payload={"n": number}))
    # The tasks' ids are usually equal, but only the tags are certain to differ.
    assert len({one.id.rsplit("_", 1)[1] for one in play.server.consume(play.name, 2)}) == 2
    return Account(ran=2)


@row(Mosquitto, Nats)
def a_message_that_is_too_large_fails_alone(play):
    is_mqtt = play.server.kind == "mqtt"
    play.use_own_server("max_packet_size 5000" if is_mqtt else "max_payload: 5000")
    play.begin()
    play.call("PUT", "tasks/out", publisher(play))
    runs = [play.node.trigger(play.path, "out", {"n": n, "pad": "x" * 9000 * (n % 2)}) for n in play.numbers(20)]
    for large in runs[1::2]:
        play.node.wait_for_run(play.path, large, "failed")
        error = play.call("GET", f"runs/{large}")["attempts"][0]["error"]
        assert ("maximum packet size" if is_mqtt else "max_payload") in error
    return Account(ran=10, unpublished=10)
