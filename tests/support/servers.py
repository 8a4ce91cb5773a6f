"""Message brokers on loopback, each with an independent client. Nothing here uses Campanile."""

import asyncio
import atexit
import ctypes
import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import confluent_kafka
import nats
import pika
from confluent_kafka.admin import (
    AclBinding,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)
from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from support.harness import DEADLINE_SECONDS, HOST, environment, expect, free_ports, unique, wait_for
from support.programs import require

USER = "tester"
PASSWORD = f"password-{unique()}"
KAFKA_IDS = itertools.count(1)


@dataclass
class Message:
    body: bytes | None
    id: str | None = None
    content_type: str | None = None
    headers: dict = field(default_factory=dict)
    native: dict = field(default_factory=dict)
    """What only one broker has: AMQP's or MQTT's properties, or Kafka's `key` and `partition`."""

    def headers_with(self, id_name, type_name):
        """The headers, and the id and the content type under these names. A name of None leaves its value out."""
        own = [(id_name, self.id), (type_name, self.content_type)]
        return self.headers | {name: value for name, value in own if name and value}


class Server:
    """A broker that requires `USER` and `PASSWORD`. With TLS, it also requires a client certificate.

    Subclasses have `start`, `create_topic`, `delete_topic`, `publish(topic, messages)`, which waits for confirmations,
    and `consume(topic, count)`, which waits for the first messages of a topic. `unread(topic, position)` counts the
    messages that a reader has not taken, where `position` has its next offset in each partition.

    `config` are further lines for the configuration of NATS or Mosquitto.
    """

    username = USER

    def __init__(self, *config):
        self.config = config
        self.directory = Path(tempfile.mkdtemp(prefix="campanile-broker-"))
        self.port, self.tls_port, *self.other_ports = free_ports(4)
        self.url = f"{self.kind}://{HOST}:{self.port}"
        self.processes = []
        atexit.register(self.close)
        self.ca, self.certificate, self.key = (self.directory / name for name in ("ca.pem", "cert.pem", "key.pem"))
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        leaf = f"-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
        for rest in ("-subj /CN=ca -keyout ca.key -out ca.pem", f"-subj /CN=test -keyout key.pem -out cert.pem {leaf}"):
            subprocess.run(f"{request} {rest}".split(), cwd=self.directory, check=True, capture_output=True)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.close()

    def write(self, name, *lines):
        (self.directory / name).write_text("\n".join([*lines, ""]))
        return str(self.directory / name)

    def spawn(self, port, name, *arguments, **variables):
        """Starts a program, and waits until it listens on `port`."""
        log = self.directory / "log"
        variables = environment() | variables
        with log.open("ab") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = subprocess.Popen([name, *arguments], cwd=self.directory, env=variables, **streams)
        self.processes.append(process)

        def is_listening():
            expect(process.poll() is None, f"{name} has exited:\n{log.read_text()[-3000:]}")
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        # On a busy machine, RabbitMQ can take more than a minute to start.
        wait_for(name, is_listening, seconds=4 * DEADLINE_SECONDS)

    def stop(self, how=signal.SIGTERM):
        """Stops the broker. `start` brings it back with its data and its ports."""
        while self.processes:
            self.processes[-1].send_signal(how)
            self.processes[-1].wait(DEADLINE_SECONDS)
            self.processes.pop()

    def close(self):
        self.stop(signal.SIGKILL)
        shutil.rmtree(self.directory, ignore_errors=True)

    @contextmanager
    def tls(self):
        """Yields the URL for TLS. `publish` and `consume` may not work meanwhile."""
        yield f"{self.kind}s://{HOST}:{self.tls_port}"


class Nats(Server):
    """A topic is a subject with a stream of its own. With `token`, `PASSWORD` is a token and clients need no key."""

    kind = "nats"
    attribute_prefix = "ce-"

    def __init__(self, *config, token=False):
        super().__init__(*config)
        self.login = {"token": PASSWORD} if token else {"user": USER, "password": PASSWORD}

    def start(self):
        login = ", ".join(f'{name}: "{value}"' for name, value in self.login.items())
        verify = "true" if "user" in self.login else "false"
        tls = f'tls {{cert_file: "cert.pem", key_file: "key.pem", ca_file: "ca.pem", verify: {verify}}}'
        config = self.write("nats.conf", f"authorization {{{login}}}", tls, "allow_non_tls: true", *self.config)
        self.spawn(self.port, "nats-server", "-c", config, "-a", HOST, "-p", str(self.port), "-js", "-sd", "data")

    @contextmanager
    def tls(self):
        yield f"tls://{HOST}:{self.port}"

    def call(self, action):
        async def connected():
            async with await nats.connect(self.url, allow_reconnect=False, **self.login) as client:
                return await action(client.jetstream(timeout=DEADLINE_SECONDS))

        return asyncio.run(connected())

    def create_topic(self, topic, **settings):
        self.call(lambda stream: stream.add_stream(name=topic, **{"subjects": [topic], **settings}))

    def info(self, topic):
        return self.call(lambda stream: stream.stream_info(topic))

    def unread(self, topic, position):
        state = self.info(topic).state
        return min(state.messages, max(0, state.last_seq + 1 - position.get(0, 0)))

    def delete_topic(self, topic):
        self.call(lambda stream: stream.delete_stream(topic))

    def publish(self, topic, messages):
        async def send(stream):
            for one in messages:
                await stream.publish(topic, one.body, headers=one.headers_with("Nats-Msg-Id", "Content-Type") or None)

        self.call(send)

    def consume(self, topic, count):
        wait_for("messages", lambda: self.info(topic).state.messages >= count)
        stored = [self.call(lambda stream, n=n: stream.get_msg(topic, n + 1)) for n in range(count)]
        return [from_headers(one.data, (one.headers or {}).items(), "nats-msg-id") for one in stored]


def from_headers(body, pairs, id_name):
    headers = {name.lower(): value for name, value in pairs}
    return Message(body, headers.pop(id_name, None), headers.pop("content-type", None), headers)


class RabbitMq(Server):
    """A topic is a quorum queue."""

    kind = "amqp"
    attribute_prefix = "cloudEvents_"

    def start(self):
        epmd_port, distribution_port = self.other_ports
        settings = {
            "listeners.tcp.1": f"{HOST}:{self.port}",
            "listeners.ssl.1": f"{HOST}:{self.tls_port}",
            "distribution.listener.interface": HOST,
            "default_user": USER,
            "default_pass": PASSWORD,
            "ssl_options.cacertfile": self.ca,
            "ssl_options.certfile": self.certificate,
            "ssl_options.keyfile": self.key,
            "ssl_options.verify": "verify_peer",
            "ssl_options.fail_if_no_peer_cert": "true",
        }
        variables = {
            "HOME": str(self.directory),
            # The Erlang beside the server comes before any other.
            "PATH": f"{require('rabbitmq-server').parent}{os.pathsep}{os.environ['PATH']}",
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(epmd_port),
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_DIST_PORT": str(distribution_port),
            "RABBITMQ_CONFIG_FILE": self.write("rabbitmq.conf", *(f"{k} = {v}" for k, v in settings.items())),
            "RABBITMQ_ENABLED_PLUGINS_FILE": self.write("plugins", "[]."),
            "RABBITMQ_MNESIA_BASE": str(self.directory / "data"),
            "RABBITMQ_LOG_BASE": str(self.directory),
            # By default, a channel looks for consumers that have timed out only once a minute.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": (
                "+sbwt none +sbwtdcpu none +sbwtdio none -rabbit channel_tick_interval 500"
            ),
            # Makes the start script replace itself with the server, so that signals reach it.
            "RUNNING_UNDER_SYSTEMD": "true",
        }
        self.spawn(epmd_port, "epmd", **variables)
        self.spawn(self.tls_port, "rabbitmq-server", **variables)

    @contextmanager
    def channel(self):
        login = pika.PlainCredentials(USER, PASSWORD)
        with pika.BlockingConnection(pika.ConnectionParameters(HOST, self.port, credentials=login)) as connection:
            yield connection.channel()

    def create_topic(self, topic, **settings):
        """A setting such as `queue_type` is the argument `x-queue-type`."""
        arguments = {f"x-{name.replace('_', '-')}": value for name, value in settings.items()}
        with self.channel() as channel:
            channel.queue_declare(topic, durable=True, arguments={"x-queue-type": "quorum", **arguments})

    def unread(self, topic, position=None):
        with self.channel() as channel:
            return channel.queue_declare(topic, passive=True).method.message_count

    def delete_topic(self, topic):
        with self.channel() as channel:
            channel.queue_delete(topic)

    def publish(self, topic, messages):
        with self.channel() as channel:
            channel.confirm_delivery()
            for one in messages:
                properties = pika.BasicProperties(
                    one.content_type, headers=one.headers, message_id=one.id, **one.native
                )
                channel.basic_publish("", topic, one.body, properties, mandatory=True)

    def consume(self, topic, count):
        with self.channel() as channel:
            deliveries = channel.consume(topic, auto_ack=True, inactivity_timeout=DEADLINE_SECONDS)
            taken = [next(deliveries) for _ in range(count)]
        expect(all(method for method, _, _ in taken), "timed out waiting for messages")
        return [Message(body, one.message_id, one.content_type, one.headers or {}) for _, one, body in taken]


class Mosquitto(Server):
    """MQTT has no topics to create. A topic is a kept session that collects its messages for `consume`."""

    kind = "mqtt"
    attribute_prefix = ""

    def start(self):
        users = self.directory / "users"
        subprocess.run([require("mosquitto_passwd"), "-c", "-b", users, USER, PASSWORD], check=True)
        # `user root` keeps a server that root starts from changing its user. It has no effect for other users.
        general = ["user root", f"password_file {users}", "persistence true", "max_queued_messages 0"]
        tls = [f"cafile {self.ca}", f"certfile {self.certificate}", f"keyfile {self.key}", "require_certificate true"]
        listeners = [f"listener {self.port} {HOST}", f"listener {self.tls_port} {HOST}", *tls]
        self.spawn(self.tls_port, "mosquitto", "-c", self.write("mosquitto.conf", *general, *self.config, *listeners))

    def connections(self):
        """The id of each client that has connected so far, and whether it asked for a clean start."""
        found = re.findall(r"New client connected from \S+ as (\S+) \(p5, c(\d)", (self.directory / "log").read_text())
        return [(name, clean == "1") for name, clean in found]

    def unread(self, topic, position):
        """MQTT does not show what waits in a session."""
        return 0

    @contextmanager
    def session(self, name="", keep=False):
        """Yields a client, and a list that gets its messages and the confirmations of its subscriptions."""
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
        received = []
        client.username_pw_set(USER, PASSWORD)
        client.on_message = lambda _client, _data, message: received.append(message)
        client.on_subscribe = lambda _client, _data, _id, codes, _properties: received.append(codes)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600 if keep else 0
        client.connect(HOST, self.port, clean_start=not keep, properties=properties)
        client.loop_start()
        try:
            yield client, received
        finally:
            client.disconnect()
            client.loop_stop()

    def create_topic(self, topic):
        with self.session(topic, keep=True) as (client, received):
            client.subscribe(topic, qos=1)
            wait_for("the subscription", lambda: received)

    def delete_topic(self, topic):
        with self.session(topic) as (client, _):
            wait_for("the connection", client.is_connected)

    def publish(self, topic, messages, retain=False):
        with self.session() as (client, _):
            wait_for("the connection", client.is_connected)
            sent = []
            for one in messages:
                properties = Properties(PacketTypes.PUBLISH)
                properties.UserProperty = list(one.headers_with("message-id", None).items())
                if one.content_type:
                    properties.ContentType = one.content_type
                for name, value in one.native.items():
                    setattr(properties, name, value)
                sent.append(client.publish(topic, one.body, qos=1, retain=retain, properties=properties))
            wait_for("confirmations", lambda: all(one.is_published() for one in sent))

    def consume(self, topic, count):
        with self.session(topic, keep=True) as (_, received):
            wait_for("messages", lambda: len(received) >= count)
        own = [(one.payload, one.properties) for one in received]
        pairs = [(body, [*its.UserProperty, ("content-type", its.ContentType)]) for body, its in own]
        return [from_headers(body, headers, "message-id") for body, headers in pairs]


class Kafka(Server):
    """Apache's broker, which is also the controller. `url` needs SASL, and the tests' own clients use a port without.

    With `joins`, it is a further broker of that server's cluster.
    """

    kind = "kafka"
    attribute_prefix = "ce_"
    partitions = 3

    def __init__(self, joins=None):
        super().__init__()
        self.controller = joins or self
        self.id = next(KAFKA_IDS)
        self.use(f"{HOST}:{self.other_ports[0]}")

    def use(self, hosts):
        self.settings = {"bootstrap.servers": hosts, "log_level": 0, "reconnect.backoff.max.ms": 200}

    def configure(self):
        ports = {"SASL_PLAINTEXT": self.port, "SASL_SSL": self.tls_port, "PLAINTEXT": self.other_ports[0]}
        ports |= {"CONTROLLER": self.other_ports[1]} if self.controller is self else {}
        settings = {
            "node.id": self.id,
            "process.roles": "broker,controller" if self.controller is self else "broker",
            "controller.quorum.voters": f"{self.controller.id}@{HOST}:{self.controller.other_ports[1]}",
            "controller.listener.names": "CONTROLLER",
            "listeners": ",".join(f"{name}://{HOST}:{port}" for name, port in ports.items()),
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,"
            + ",".join(f"{name}:{name}" for name in ("SASL_PLAINTEXT", "SASL_SSL", "PLAINTEXT")),
            "log.dirs": self.directory / "data",
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "allow.everyone.if.no.acl.found": "true",
            "super.users": "User:ANONYMOUS",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.write("keystore.pem", self.key.read_text(), self.certificate.read_text()),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.ca,
            "listener.name.sasl_ssl.ssl.client.auth": "required",
        }
        self.write("kafka.properties", *(f"{name}={value}" for name, value in settings.items()))
        plain = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}="{PASSWORD}";'
        scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        self.write("jaas.conf", f"KafkaServer {{ {plain} {scram} }};")
        users = [f"--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)]
        command = ["kafka-java", "kafka.tools.StorageTool", "format", "-t", "A" * 21 + "w", "-c", "kafka.properties"]
        done = subprocess.run([*command, *users], cwd=self.directory, capture_output=True, text=True, check=False)
        expect(done.returncode == 0, f"cannot format Kafka's directory: {done.stdout}{done.stderr}")

    def start(self):
        if not (self.directory / "data").exists():
            self.configure()
        options = ["-Djava.security.auth.login.config=jaas.conf", f"-Djava.io.tmpdir={self.directory}"]
        self.spawn(self.port, "kafka-java", *options, "kafka.Kafka", "kafka.properties")
        wait_for("the broker to join", lambda: self.id in self.metadata().brokers)

    def close(self):
        # The cluster would list a broker that was killed for some seconds more.
        if self.controller is not self:
            self.stop()
        super().close()

    def admin(self, call, *arguments):
        """Calls the method of `AdminClient` with this name, and waits for its results."""
        client = AdminClient(self.settings)
        futures = getattr(client, call)(*arguments)
        for future in futures.values() if isinstance(futures, dict) else [futures]:
            future.result(DEADLINE_SECONDS)

    def metadata(self):
        # Asking for one topic would create it.
        return AdminClient(self.settings).list_topics(timeout=DEADLINE_SECONDS)

    def wait_for_partition(self, topic, number, condition=lambda partition: partition.leader >= 0):
        def probe():
            partitions = getattr(self.metadata().topics.get(topic), "partitions", {})
            return number in partitions and condition(partitions[number])

        wait_for(f"partition {number} of {topic}", probe)

    def create_topic(self, topic, replicas=None):
        """`replicas` has the brokers of each partition, of which the first leads."""
        ids = [[broker.id for broker in brokers] for brokers in replicas or [[self]] * self.partitions]
        self.admin("create_topics", [NewTopic(topic, len(ids), replica_assignment=ids)])
        self.wait_for_partition(topic, 0)

    def delete_topic(self, topic):
        self.admin("delete_topics", [topic])
        wait_for("the deletion", lambda: topic not in self.metadata().topics)

    def discard(self, topic, partition, before):
        """Removes the records before an offset, as retention does."""
        self.admin("delete_records", [confluent_kafka.TopicPartition(topic, partition, before)])

    def allow(self, topic, operation):
        """From the first such right on, `USER` has no others on the topic."""
        resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL)
        self.admin("create_acls", [AclBinding(*resource, f"User:{USER}", "*", operation, AclPermissionType.ALLOW)])

    def open_transaction(self, topic, body):
        """Writes a record to partition 0, and returns the producer that can commit or abort it."""
        settings = {"transactional.id": unique(), "transaction.timeout.ms": 600_000}
        producer = confluent_kafka.Producer(self.settings | settings)
        producer.init_transactions(DEADLINE_SECONDS)
        producer.begin_transaction()
        producer.produce(topic, body, partition=0)
        expect(producer.flush(DEADLINE_SECONDS) == 0, "cannot produce in a transaction")
        return producer

    def publish(self, topic, messages):
        settings = {"enable.idempotence": True, "queue.buffering.max.messages": 0}
        producer = confluent_kafka.Producer(self.settings | settings)
        errors = []
        for n, one in enumerate(messages):
            place = {"partition": n % self.partitions, "headers": one.headers_with("message-id", "content-type")}
            producer.produce(topic, one.body, on_delivery=lambda error, _: errors.append(error), **place | one.native)
        expect(producer.flush(DEADLINE_SECONDS) == 0 and not any(errors), f"cannot produce: {errors}")

    def unread(self, topic, position):
        consumer = confluent_kafka.Consumer(self.settings | {"group.id": unique()})
        count = len(consumer.list_topics(topic, DEADLINE_SECONDS).topics[topic].partitions)
        partitions = [confluent_kafka.TopicPartition(topic, n) for n in range(count)]
        ranges = [consumer.get_watermark_offsets(one, DEADLINE_SECONDS) for one in partitions]
        consumer.close()
        return sum(max(0, end - max(first, position.get(n, 0))) for n, (first, end) in enumerate(ranges))

    def consume(self, topic, count):
        consumer = confluent_kafka.Consumer(self.settings | {"group.id": unique(), "enable.auto.commit": False})
        start = confluent_kafka.OFFSET_BEGINNING
        consumer.assign([confluent_kafka.TopicPartition(topic, n, start) for n in range(self.partitions)])
        records = consumer.consume(count, DEADLINE_SECONDS)
        consumer.close()
        pairs = [(one.value(), [(name, value.decode()) for name, value in one.headers()]) for one in records]
        return [from_headers(body, headers, "message-id") for body, headers in pairs]


class KafkaMock(Kafka):
    """librdkafka's mock cluster, in this process, which can stand for brokers from before Kafka had topic ids.

    The Python package hides its controls, so ctypes calls them.
    """

    BROKERS = (1, 2, 3)
    username = None

    def __init__(self):
        super().__init__()
        self.library = library = ctypes.CDLL(confluent_kafka.cimpl.__file__)
        for name in ("conf_new", "new", "mock_cluster_new"):
            getattr(library, f"rd_kafka_{name}").restype = ctypes.c_void_p
        library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        settings = ctypes.c_void_p(library.rd_kafka_conf_new())
        error = ctypes.create_string_buffer(512)
        library.rd_kafka_conf_set(settings, b"log_level", b"0", error, len(error))
        owner = ctypes.c_void_p(library.rd_kafka_new(0, settings, error, len(error)))
        self.cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(owner, len(self.BROKERS)))
        hosts = library.rd_kafka_mock_cluster_bootstraps(self.cluster).decode()
        self.url = f"kafka://{hosts}"
        self.use(hosts)

    def control(self, name, *arguments):
        return getattr(self.library, f"rd_kafka_mock_{name}")(self.cluster, *arguments)

    def start(self):
        for broker in self.BROKERS:
            self.control("broker_set_up", broker)

    def stop(self, how=None):
        """Closes all connections and refuses new ones."""
        for broker in self.BROKERS:
            self.control("broker_set_down", broker)

    def create_topic(self, topic):
        self.control("topic_create", topic.encode(), self.partitions, len(self.BROKERS))

    def delete_topic(self, topic):
        self.control("topic_delete", topic.encode())

    def discard(self, topic, partition, before):
        error = self.control("partition_delete_records", topic.encode(), partition, ctypes.c_int64(before))
        expect(error == 0, f"cannot delete records: {error}")

    def set_topic_ids(self, has_ids):
        """Restarts the brokers with or without the versions of the request Metadata (key 3) that have topic ids."""
        self.stop()
        self.control("set_apiversion", 3, 0, 12 if has_ids else 8)
        self.start()
