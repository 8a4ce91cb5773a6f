"""Rows of test_accounting.py about where a source reads: streams, positions, gaps and sessions."""

import functools
import shutil
import subprocess
from datetime import timedelta
from pathlib import Path

from confluent_kafka import ElectionType, TopicPartition
from confluent_kafka.admin import NewPartitions

from brokers.accounting import Account, now, own_connections, row, start
from support.harness import ROOT, wait_for
from support.servers import Kafka, KafkaMock, Message, Mosquitto, Nats, RabbitMq

# Which stream a subject of NATS means.


def create_streams(play, *regions):
    for region in regions:
        play.server.create_topic(f"{play.name}{region}", subjects=[f"{play.name}.{region}"])
    return [n for region in regions for n in play.send(5, f"{play.name}.{region}")]


@row(Nats)
def a_subject_in_two_streams_fails_and_names_them(play):
    create_streams(play, "eu", "us")
    play.readers = {f"{play.name}eu": "s", f"{play.name}us": "s"}
    play.put_source(topic=f"{play.name}.*")
    assert f"{play.name}us" in play.failing(f"{play.name}eu")
    assert f"{play.name}us" in play.doctor()
    return Account(in_broker=10)


@row(Nats)
def a_stream_that_appears_later_needs_its_own_source(play):
    old = f"{play.name}eu"
    new = f"{play.name}za"
    topic = f"{play.name}.*"
    play.readers = {old: "s", new: "b"}
    first = create_streams(play, "eu")
    play.read(topic=topic)
    play.ran(first)
    create_streams(play, "za")
    assert old in play.failing(new)
    play.send(5, f"{play.name}.eu")
    play.read(topic=topic, stream=old)
    play.read("b", topic=topic, stream=new)
    return Account(ran=15)


@row(Nats)
def a_mirror_is_read_by_its_name(play):
    mirror = f"{play.name}mirror"
    play.readers = {mirror: "s"}
    play.server.create_topic(play.name)
    play.server.create_topic(mirror, subjects=None, mirror={"name": play.name})
    play.send(5)
    play.cli("source", "put", "s", "--broker", play.name, "--topic", play.name, "--type", "shop.a", "--stream", mirror)
    play.ran(play.send(5))
    assert play.server.info(mirror).state.consumer_count == 1
    return Account(ran=10)


# Positions.


def restart(server):
    server.stop()
    server.start()


@row(Nats, long=True)
def an_edited_stream_is_not_taken_for_a_new_one(play):
    play.use_own_server()
    play.server.create_topic(play.name)
    restart(play.server)
    play.server.call(lambda stream: stream.update_stream(name=play.name, subjects=[play.name], max_msgs=1000))
    play.read()
    play.ran(play.send(20))
    restart(play.server)
    play.ran(play.send(1))
    assert "gap_count" not in play.source()
    return Account(ran=21)


@row(Nats, and_stays_shorter=0, and_grows_past_the_position=5)
def a_stream_loses_its_end(play, newer):
    play.use_own_server()
    data = play.server.directory / "data"
    earlier = play.server.directory / "earlier"
    play.server.create_topic(play.name)
    play.send(50)
    play.server.stop()
    shutil.copytree(data, earlier)
    play.server.start()
    play.read()
    play.ran(play.send(3))
    play.pause()
    play.server.stop()
    shutil.rmtree(data)
    earlier.rename(data)
    play.server.start()
    play.send(newer)
    play.resume()
    play.source(gap_count=1)
    play.ran(play.send(1))
    assert "has lost messages" in play.doctor()
    return Account(ran=54 + newer)


@row(Nats)
def a_wider_subject_keeps_the_position(play):
    play.server.create_topic(play.name, subjects=[f"{play.name}.*"])
    play.read(topic=f"{play.name}.a")
    play.ran(play.send(20, f"{play.name}.a"))
    assert play.put_source(topic=f"{play.name}.*") == ["source_position"]
    play.send(5, f"{play.name}.b")
    play.send(5, f"{play.name}.a")
    return Account(ran=30)


@row(Nats)
def another_broker_needs_a_start(play):
    play.begin()
    play.ran(play.send(3))
    other = f"{play.name}-b"
    login = {"username": play.server.username, "password": {"secret": play.name}}
    spec = {"kind": "nats", "url": play.server.url, "namespaces": [play.name], **login}
    play.node.call("PUT", f"/v1/brokers/{other}", spec)
    move = ["source", "put", "s", "--broker", other, "--topic", play.name, "--type", "shop.plain"]
    assert "set `start`" in play.cli(*move, status=1)
    play.cli(*move, "--start", "latest")
    play.source(state="reading")
    return Account(ran=3)


@row(Nats, Kafka)
def seeks_go_to_the_end_to_a_number_and_to_the_start(play):
    is_kafka = play.server.kind == "kafka"
    send = functools.partial(play.send, native={"partition": 1} if is_kafka else {})
    play.begin()
    play.ran(send(2))
    play.pause()
    send(8)
    play.cli("source", "seek", "s", "--to", "latest")
    play.resume()
    play.source(seeks=None)
    play.ran(send(1))
    assert sorted(play.work()) == [0, 1, 10]
    # NATS counts from 1, and Kafka from 0.
    play.seek(*([7, "--partition", "1"] if is_kafka else [8]))
    play.ran([7, 8, 9])
    play.source(accepted=6, duplicates=1)
    play.seek("earliest")
    play.read_again = 1 + 6
    play.source(duplicates=play.read_again)
    return Account(ran=11)


@row(Nats, Kafka)
def a_seek_goes_to_a_time(play):
    play.server.create_topic(play.name)
    play.send(4)
    between = now() + timedelta(milliseconds=2)
    wait_for("the clock", lambda: now() > between)
    later = play.send(6)
    play.read(start="latest")
    play.seek(between.isoformat(timespec="milliseconds"))
    play.ran(later)
    assert play.source()["accepted"] == 6
    play.seek("earliest")
    play.read_again = 6
    play.source(duplicates=6)
    return Account(ran=10)


@row(Nats, Kafka)
def a_place_beyond_the_end_asks_for_a_seek(play):
    play.server.create_topic(play.name)
    play.send(6)
    play.read(start="latest")
    play.cli("source", "seek", "s", "--to", "1000", *(["--partition", "0"] if play.server.kind == "kafka" else []))
    play.failing("source seek")
    play.seek("earliest")
    return Account(ran=6)


@row(RabbitMq)
def a_stream_queue_is_read_by_its_offset(play):
    play.use_own_node()
    play.readers = {}
    play.server.create_topic(play.name, queue_type="stream")
    before = play.send(5, has_id=False)
    play.read()
    play.ran(before)
    play.node.kill()
    play.send(10, has_id=False)
    start(play.node)
    return Account(ran=15)


@row(RabbitMq, and_is_shorter=2, and_is_longer=8)
def a_stream_queue_is_created_again(play, count):
    play.readers = {}
    play.begin(queue_type="stream")
    play.ran(play.send(5))
    play.pause()
    play.server.delete_topic(play.name)
    play.server.create_topic(play.name, queue_type="stream")
    play.send(count)
    play.resume()

    def has_noticed():
        # Only a message shows where a stream ends.
        play.send(1)
        return "source seek" in play.source().get("error", "")

    wait_for("the advice to seek", has_noticed)
    assert play.source()["accepted"] == 5
    play.seek("earliest")
    return Account(ran=play.sent)


@row(Nats, Mosquitto, long=True)
def a_restore_keeps_the_position(play):
    play.use_own_node()
    play.begin()
    play.ran(play.send(5))
    play.cli("backup", "create", str(play.directory / "backups"))
    play.node.kill()
    play.send(20)
    play.node = play.new_node(backup=play.directory / "backups")
    play.read_again = None if play.server.kind == "mqtt" else 0
    return Account(ran=25)


@row(Nats, Mosquitto, long=True)
def an_upgrade_keeps_the_position(play):
    release = subprocess.run([ROOT / "scripts/build-release.sh", "330acc1"], stdout=subprocess.PIPE, check=True)
    play.use_own_node(Path(release.stdout.decode().strip()))
    play.begin()
    play.ran(play.send(5))
    # The second start has only what the first has stored.
    for _ in range(2):
        play.node.stop()
        missed = play.send(10)
        start(play.node)
        play.ran(missed + play.send(1))
    assert "gap_count" not in play.source()
    play.read_again = None if play.server.kind == "mqtt" else 0
    return Account(ran=27)


# Gaps.


def overflow(play):
    play.begin(max_msgs=5)
    play.pause()
    play.send(20)
    play.resume()


@row(Nats)
def discarded_messages_are_a_counted_gap(play):
    overflow(play)
    play.ran(range(15, 20))
    assert "a gap of 15 messages" in play.doctor()
    assert "15 messages counted in 1 gap" in play.cli("source", "show", "s")
    metric = f'campanile_source_lost_total{{namespace="{play.name}",source="s"}} 15'
    wait_for(metric, lambda: metric in play.node.get("/metrics"))
    return Account(ran=5, lost=15)


@row(Nats, long=True)
def a_gap_fires_an_alert_for_its_source(play):
    play.server.create_topic(healthy := f"{play.name}b")
    play.read("b", topic=healthy)
    play.call("PUT", "alerts/a", {"when": {"source_faults": "1h"}})
    overflow(play)
    [alert] = wait_for("the alert", lambda: play.call("GET", "alerts/a").get("alerts"))
    assert alert["source"] == "s"
    assert "a gap of 15 messages" in alert["summary"]
    return Account(ran=5, lost=15)


def narrow(play, **settings):
    """Reads one subject of a stream. Returns a function that publishes to another."""
    play.server.create_topic(play.name, subjects=[play.name, f"{play.name}.other"], **settings)
    play.read()
    return lambda count: play.server.publish(f"{play.name}.other", [Message(b"{}")] * count)


@row(Nats, that_stay={}, that_are_replaced={"max_msgs_per_subject": 5})
def other_subjects_are_no_gap(play, settings):
    send_others = narrow(play, **settings)
    send_others(20)
    play.ran(play.send(2))
    play.pause()
    send_others(20)
    missed = play.send(2)
    play.resume()
    play.ran(missed)
    assert "gap_count" not in play.source()
    return Account(ran=4)


@row(Nats)
def other_subjects_that_are_discarded_while_the_source_reads_are_no_gap(play):
    send_others = narrow(play, max_msgs=5)
    for _ in range(2):
        send_others(20)
        play.ran(play.send(2))
    assert "gap_count" not in play.source()
    return Account(ran=4)


@row(Kafka)
def retention_in_one_partition_is_a_counted_gap(play):
    play.begin()
    play.ran(play.send(21))
    play.pause()
    play.send(4, native={"partition": 0})
    play.send(6)
    play.server.discard(play.name, partition=0, before=7 + 4)
    play.resume()
    play.source(gap_count=1)
    assert "partition 0" in play.doctor()
    return Account(ran=27, lost=4)


@row(Kafka)
def retention_in_a_partition_that_was_added_is_a_counted_gap(play):
    play.begin()
    play.pause()
    play.server.admin("create_partitions", [NewPartitions(play.name, 4, [[play.server.id]])])
    play.server.wait_for_partition(play.name, 3)
    play.send(30, native={"partition": 3})
    play.server.discard(play.name, partition=3, before=25)
    play.resume()
    play.source(gap_count=1)
    return Account(ran=5, lost=25)


@row(Kafka, long=True)
def a_partition_that_was_unreachable_at_the_first_start_has_no_gap(play):
    other = play.new_server(Kafka, play.server)
    play.server.create_topic(play.name, [[play.server], [other]])
    play.server.publish(play.name, [Message(b"{}", native={"partition": 1})] * 25)
    play.server.discard(play.name, partition=1, before=25)
    play.send(5, native={"partition": 1})
    other.stop()
    play.read()
    # The next connection has only what this one has stored.
    play.pause()
    other.start()
    play.resume()
    return Account(ran=5)


@row(Kafka)
def a_last_record_that_has_expired_is_no_alarm(play):
    play.begin()
    play.ran(play.send(5, native={"partition": 0}))
    play.pause()
    play.server.discard(play.name, partition=0, before=5)
    later = play.send(3, native={"partition": 0})
    play.resume()
    play.ran(later)
    assert not play.source().keys() & {"gap_count", "warning"}
    return Account(ran=8)


@row(Kafka, long=True, during_a_pause="paused", after_a_read="reading", before_the_connection_has_read="idle")
def an_unclean_election_asks_for_a_seek(play, state):
    play.use_own_node()
    server = play.server
    send = functools.partial(play.send, native={"partition": 0})
    leader = play.new_server(Kafka, server)
    follower = play.new_server(Kafka, server)
    # The second partition keeps the source connected.
    server.create_topic(play.name, [[leader, follower], [server, leader]])
    play.read()
    play.ran(send(10))
    follower.stop()
    play.ran(send(20))
    if state != "reading":
        play.pause()
    if state == "idle":
        play.resume()
        play.ran(play.send(1, native={"partition": 1}))
    leader.stop()
    follower.start()
    # The node must not see the partition before it has grown past the position.
    with play.frozen_node():
        server.admin("elect_leaders", ElectionType.UNCLEAN, [TopicPartition(play.name, 0)])
        server.wait_for_partition(play.name, 0, lambda partition: partition.leader == follower.id)
        newer = send(50)
    if state == "paused":
        play.resume()
    wait_for("an error or runs", lambda: play.source().get("error") or play.work().keys() & set(newer))
    assert not play.work().keys() & set(newer)
    assert "source seek" in play.failing("partition 0 has replaced records")
    play.seek(10, "--partition", "0")
    return Account(ran=play.sent)


@row(Mosquitto)
def a_server_without_persistence_leaves_a_gap(play):
    play.use_own_server("persistence false")
    play.read()
    play.ran(play.send(10))
    play.pause()
    play.destroyed = len(play.send(20))
    restart(play.server)
    play.resume()
    play.source(gap_count=1)
    assert "no longer has the source's session" in play.doctor()
    play.send(5)
    return Account(ran=15, lost=20)


# Kafka without topic ids.


def use_old_kafka(play):
    play.use_own_server()
    play.server.set_topic_ids(False)
    play.server.create_topic(play.name)


@row(KafkaMock)
def a_broker_that_gains_and_loses_topic_ids_has_the_same_topic(play):
    use_old_kafka(play)
    play.server.publish(play.name, [Message(b'{"n": -1}')] * 20)
    play.read(start="latest")
    play.ran(play.send(10))
    for has_ids in (True, False):
        play.pause()
        play.server.set_topic_ids(has_ids)
        play.resume()
        play.ran(play.send(3))
        assert not play.source().keys() & {"gap_count", "warning"}
    return Account(ran=16)


@row(KafkaMock, after_it_was_read="earliest", before_anything_was_read="latest")
def a_topic_without_an_id_is_created_again(play, place):
    use_old_kafka(play)
    older = play.send(30)
    play.read(start=place)
    if place == "earliest":
        play.ran(older)
    else:
        play.destroyed = len(older)
    play.pause()
    play.server.stop()
    play.server.delete_topic(play.name)
    play.server.create_topic(play.name)
    play.server.start()
    # The first two partitions end before the position.
    play.send(50, native={"partition": 2})
    play.resume()
    play.source(gap_count=1)
    assert "the topic was created again, and" in play.doctor()
    return Account(ran=80 - play.destroyed, lost=play.destroyed)


def goes_on_with_a_warning(play):
    play.resume()
    play.ran(play.send(3))
    wait_for("the warning", lambda: "kept without a check" in play.doctor())
    assert "gap_count" not in play.source()


@row(KafkaMock)
def a_position_whose_last_record_has_expired_is_kept(play):
    use_old_kafka(play)
    play.read()
    play.ran(play.send(5, native={"partition": 0}))
    play.pause()
    play.server.discard(play.name, partition=0, before=5)
    goes_on_with_a_warning(play)
    return Account(ran=8)


@row(KafkaMock, long=True)
def a_position_without_fingerprints_is_kept(play):
    release = subprocess.run([ROOT / "scripts/build-release.sh", "2f2ea2f"], stdout=subprocess.PIPE, check=True)
    play.use_own_node(Path(release.stdout.decode().strip()))
    use_old_kafka(play)
    play.read()
    play.ran(play.send(5))
    play.pause()
    play.node.stop()
    play.server.set_topic_ids(True)
    start(play.node)
    goes_on_with_a_warning(play)
    return Account(ran=8)


# Sessions of MQTT.


@row(Mosquitto)
def a_deleted_source_leaves_its_shared_subscription(play):
    play.use_own_server()
    play.read(topic=f"$share/g/{play.name}/#")
    [(client, _)] = own_connections(play)
    play.call("DELETE", "sources/s")
    play.read(topic=f"$share/g/{play.name}/#")
    wait_for("the end of the session", lambda: (client, True) in own_connections(play))
    play.send(20, f"{play.name}/a")
    return Account(ran=20)


@row(Mosquitto)
def a_new_topic_keeps_the_session_and_leaves_the_old_one(play):
    old = f"{play.name}/old"
    new = f"{play.name}/new"
    play.read(topic=f"$share/g/{old}")
    play.pause()
    waiting = play.send(5, old)
    play.put_source(topic=new)
    play.ran(waiting)
    play.read("b", topic=f"$share/g/{old}")
    play.ran(play.send(20, old) + play.send(3, new))
    assert (play.source()["accepted"], play.source("b")["accepted"]) == (8, 20)
    return Account(ran=28)
