"""The Go SDK's outbox on PostgreSQL, through the program in sdk/go/internal/shop."""

import functools
import json
import os
import signal
import subprocess
import threading
import time
import uuid
import zlib
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from support.case import SharedCase
from support.harness import DEADLINE_SECONDS, HOST, ROOT, Receiver, environment, unique, wait_for
from support.postgres import OUTBOX_COLUMNS, OUTBOX_COLUMNS_QUERY, Postgres
from support.programs import CACHE, go_environment, missing

pytestmark = pytest.mark.requires("go", "postgres")

ACCOUNT = "account-{{ payload.account }}"
ORDERED = {"key": ACCOUNT, "limit": 1, "ordered": True}
TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
LOCK = "hashtext('campanile_outbox:shop')"


@functools.cache
def shop():
    """Builds the program. Only its driver is downloaded, and only once."""
    directory = ROOT / "sdk/go/internal/shop"
    program = CACHE / f"go/shop-{zlib.crc32(bytes(ROOT))}"
    program.parent.mkdir(parents=True, exist_ok=True)
    variables = go_environment()
    with_network = variables | {"GOPROXY": ""} | {name: value for name, value in os.environ.items() if is_proxy(name)}
    if subprocess.run(["go", "mod", "download"], cwd=directory, env=with_network, check=False).returncode != 0:
        missing("Go's driver for PostgreSQL could not be downloaded")
    command = ["flock", f"{program}.lock", "go", "build", "-o", program, "."]
    subprocess.run(command, cwd=directory, env=variables, check=True)
    return program


def is_proxy(variable):
    return variable.upper().endswith("PROXY")


class Producer:
    def __init__(self, process):
        self.process = process

    def attempt(self, do, **fields):
        """Returns the command's error, or an empty text."""
        print(json.dumps({"do": do, **fields}, ensure_ascii=False), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def do(self, do, **fields):
        assert self.attempt(do, **fields) == ""

    def commit(self, *payloads, task="job", **fields):
        self.do("begin")
        self.do("enqueue_many", task=task, payloads=payloads, **fields)
        self.do("commit")


class OutboxCase(SharedCase):
    @classmethod
    def setUpClass(cls):
        cls.program = shop()
        cls.postgres = Postgres()
        cls.addClassCleanup(cls.postgres.remove)
        cls.postgres.start()
        cls.database = f"postgres://postgres@{HOST}:{cls.postgres.port}/postgres"
        super().setUpClass()

    def setUp(self):
        super().setUp()
        self.sql("DROP TABLE IF EXISTS campanile_outbox, orders")
        self.assertEqual(self.shop("schema").wait(DEADLINE_SECONDS), 0)
        self.put("idle", {"queue": {"name": "idle"}})
        self.put("job")
        self.producer = Producer(self.shop("produce", ports=[self.unused().server_port]))

    def unused(self):
        """Returns a server that must get no request."""
        receiver = self.enterContext(Receiver())
        self.addCleanup(lambda: self.assertEqual(receiver.requests, []))
        return receiver

    def shop(self, mode, ports=None):
        ports = ports or [node.port for node in self.nodes]
        variables = environment() | {
            "CAMPANILE_ENDPOINT": ",".join(f"{HOST}:{port}" for port in ports),
            "CAMPANILE_NAMESPACE": self.namespace,
            "CAMPANILE_TOKEN": self.token,
        }
        log = self.directory / f"{unique()}.log"
        with log.open("w") as errors:
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": errors, "encoding": "utf-8"}
            process = self.enterContext(subprocess.Popen([self.program, self.database, mode], env=variables, **streams))
        self.addCleanup(process.kill)
        process.log = log
        return process

    def sql(self, statement, *values):
        with psycopg.connect(self.database) as connection:
            cursor = connection.execute(statement, values or None)
            return cursor.fetchall() if cursor.description else None

    def column(self, name):
        return [value for (value,) in self.sql(f"SELECT {name} FROM campanile_outbox ORDER BY id")]

    def wait_for_rows(self, count):
        wait_for(f"{count} rows", lambda: self.sql("SELECT count(*) FROM campanile_outbox") == [(count,)])

    def wait_for_log(self, process, text):
        wait_for(f"{text!r} in the log", lambda: text in process.log.read_text())

    def stored(self, task="job"):
        """Returns the task's runs, in the order in which the cluster has stored them."""
        runs = sorted(self.runs(task), key=lambda run: int(run["occurrence_id"].rpartition("-m")[2]))
        return [self.get(f"runs/{run['id']}") for run in runs]

    def payloads(self, task="job"):
        return [run["payload"] for run in self.stored(task)]

    def gateway(self, answer):
        """Returns the port of a proxy, which answers a relay's requests with `answer(body, forward)`."""

        def serve(request):
            def forward():
                headers = {name.lower(): value for name, value in request.headers.items()}
                status, body = self.node.send("POST", request.path, request.body, headers)
                return status, (body if isinstance(body, str) else json.dumps(body)).encode(), {}

            return answer(request.body, forward) if request.path.endswith(":batch") else None

        return self.enterContext(Receiver(serve)).server_port


class Outbox(OutboxCase):
    def test_the_table_is_that_of_the_other_sdks(self):
        self.assertEqual(self.sql(OUTBOX_COLUMNS_QUERY), OUTBOX_COLUMNS)

    def test_a_job_has_its_options_and_the_middlewares_labels_and_runs_only_after_a_commit(self):
        producer = self.producer
        producer.do("begin")
        producer.do("enqueue", task="job", payload="rolled back")
        producer.do("rollback")
        producer.do("begin")
        producer.do("sql", sql="SAVEPOINT inner_work")
        producer.do("enqueue", task="job", payload="in a savepoint")
        producer.do("sql", sql="ROLLBACK TO inner_work")
        options = {"priority": 7, "labels": {"plan": "gold"}, "traceparent": TRACEPARENT}
        producer.do("enqueue", task="job", payload="é" * 250_000, **options)
        producer.do("enqueue", task="job", payload="later", delay_hours=1)
        producer.do("commit")
        [(app, job_key, job)] = self.sql("SELECT app, job_key, job FROM campanile_outbox WHERE traceparent IS NULL")
        line = json.loads(job)
        due_at = datetime.fromisoformat(line.pop("at"))
        self.assertEqual((app, uuid.UUID(job_key).version), ("shop", 4))
        self.assertEqual(line, {"task": "job", "payload": "later", "labels": {"tenant": "acme"}})
        self.assertAlmostEqual(due_at, datetime.now(UTC) + timedelta(hours=1), delta=timedelta(minutes=10))

        self.shop("work")
        self.wait_for_rows(0)
        [run] = self.call("POST", "claims", {"worker": "w", "queues": ["q"], "max": 9, "wait": "30s"})["runs"]
        self.assertTrue(run["payload"] == "é" * 250_000, "the job has another payload")
        self.assertEqual(run["labels"], {"tenant": "acme", "plan": "gold"})
        self.assertEqual(run["traceparent"][:35], TRACEPARENT[:35])
        self.assertEqual(self.get(f"runs/{run['run']}")["priority"], 7)
        _, [repeat] = self.send_batch("tasks/-/trigger", [json.loads(job) | {"key": job_key}])
        self.assertEqual((repeat["job"]["repeated"], datetime.fromisoformat(repeat["job"]["due_at"])), (True, due_at))

    def test_bad_input_writes_nothing_and_spares_the_transaction(self):
        self.producer.do("begin")
        for reason, fields in {
            "the limit is 524288": {"payloads": ["small", "x" * 512 * 1024]},
            "only letters": {"task": "no such name"},
            "from -100 to 100": {"priority": 101},
            "must not be empty or contain =": {"labels": {"a=b": "c"}},
            "may each have 128 bytes": {"labels": {"a": "x" * 129}},
            "33 labels": {"labels": {str(number): "" for number in range(32)}},
            "within 366 days": {"delay_hours": 367 * 24},
            "WithKeyTTL": {"key_ttl_hours": 1},
            "a boolean at payload.account": {"payloads": [{"account": 1}, {}], "ordered_key": ACCOUNT},
            "control character": {"payloads": [{"account": "\0"}], "ordered_key": ACCOUNT},
        }.items():
            self.assertIn(reason, self.producer.attempt("enqueue_many", **{"task": "job", "payloads": [1], **fields}))
        self.assertIn("its key has 129 bytes", self.producer.attempt("enqueue", task="job", key="k" * 129))
        self.producer.do("enqueue", task="job")
        self.producer.do("commit")
        self.assertEqual(self.column("job"), ['{"task":"job","labels":{"tenant":"acme"}}'])

    def test_a_callers_key_stores_a_job_once(self):
        for _ in range(2):
            self.producer.do("begin")
            self.producer.do("enqueue", task="job", payload="single", key="receipt")
            self.producer.do("enqueue_many", task="job", payloads=["first", "second"], key="list")
            self.producer.do("commit")
        self.shop("work")
        self.wait_for_rows(0)
        self.assertEqual(self.payloads(), ["single", "first", "second"])

    def test_the_jobs_of_a_transaction_keep_their_order_with_two_relays(self):
        self.put("job", concurrency=ORDERED)
        payloads = [{"account": 7, "number": number} for number in range(250)]
        self.shop("work")
        self.shop("work")
        self.producer.commit(*payloads, ordered_key=ACCOUNT)
        self.wait_for_rows(0)
        self.assertEqual(self.payloads(), payloads)

    def test_a_late_commit_is_not_passed_over_and_other_apps_rows_stay(self):
        insert = "INSERT INTO campanile_outbox (app, job_key, job) VALUES (%s, %s, %s)"
        self.sql(insert, "other", unique(), '{"task": "job", "payload": "other"}')
        self.producer.do("begin")
        self.producer.do("enqueue", task="job", payload="late")
        self.sql(insert, "shop", unique(), '{"task": "job", "payload": "early"}')
        self.shop("work")
        self.wait_for_rows(1)
        self.producer.do("commit")
        self.wait_for_rows(1)
        self.assertEqual((self.payloads(), self.column("app")), (["early", "late"], ["other"]))

    def test_refused_rows_stay_and_hold_back_only_their_ordered_key(self):
        self.put("job", concurrency=ORDERED)
        self.producer.commit(*range(1100), task="missing")
        self.producer.commit({"account": 1}, task="new", ordered_key=ACCOUNT)
        self.producer.commit({"account": 1}, {"account": 2}, ordered_key=ACCOUNT)
        self.sql("INSERT INTO campanile_outbox (app, job_key, job) VALUES ('shop', 'k', 'no JSON')")
        started_at = int(time.time() * 1000)
        relay = self.shop("work")
        self.wait_for_log(relay, "task_not_found")
        wait_for("the last row", lambda: self.column("error")[-1])
        self.assertEqual(self.payloads(), [{"account": 2}])
        errors = self.column("split_part(error, ':', 1)")
        self.assertEqual(errors, [*["task_not_found"] * 1101, None, "invalid_field"])
        self.assertGreaterEqual(self.column("retry_at")[0], started_at + 60_000)

        self.put("new", concurrency=ORDERED)
        self.sql("UPDATE campanile_outbox SET retry_at = 0 WHERE ordered_key = 'account-1' AND error IS NOT NULL")
        self.wait_for_rows(1101)
        self.assertEqual((self.payloads("new"), self.payloads()), ([{"account": 1}], [{"account": 2}, {"account": 1}]))

    def test_a_row_with_another_jobs_key_is_given_up_and_holds_back_nothing(self):
        self.put("job", concurrency=ORDERED)
        payloads = [{"account": 7, "number": number} for number in range(3)]
        self.producer.do("begin")
        for payload, key in zip(payloads, ("same", "same", ""), strict=True):
            self.producer.do("enqueue", task="job", payload=payload, key=key, ordered_key=ACCOUNT)
        self.producer.do("commit")
        relay = self.shop("work")
        self.wait_for_rows(1)
        [(error, *rest)] = self.sql("SELECT error, retry_at, ordered_key FROM campanile_outbox")
        self.assertIn("belongs to another job, which stands. The row will not be sent again", error)
        self.assertEqual((rest, self.payloads()), ([9007199254740991, None], payloads[::2]))
        self.wait_for_log(
            relay, f'ERROR campanile worker error="the cluster refused row 2 of campanile_outbox: {error}'
        )

    def test_a_refused_token_is_logged_as_an_error(self):
        grants = [{"role": "worker", "namespace": self.namespace}]
        self.token = self.node.call("POST", "/v1/tokens", {"name": unique(), "grants": grants})["secret"]
        self.producer.commit(1)
        relay = self.shop("work")
        self.wait_for_log(relay, "ERROR campanile worker error=\"cannot relay the outbox until the worker's token has")
        self.assertEqual(self.column("retry_at"), [None])

    def test_a_row_that_a_proxy_rejects_holds_back_no_other(self):
        self.producer.commit(1, 2, "x" * 2000, 4, 5)
        port = self.gateway(lambda body, forward: (413, b"too large", {}) if len(body) > 2000 else forward())
        self.shop("work", ports=[port])
        self.wait_for_rows(1)
        self.assertEqual(self.payloads(), [1, 2, 4, 5])
        self.assertIn("413", self.column("error")[0])

    def test_a_relay_outlasts_a_lost_answer_and_an_outage_of_the_database(self):
        def lose_the_first(_, forward):
            answers.append(forward())
            return answers[-1] if len(answers) > 1 else None

        answers = []
        self.producer.commit("before")
        relay = self.shop("work", ports=[self.gateway(lose_the_first)])
        self.wait_for_log(relay, "cannot relay the outbox: campanile: outcome_unknown")
        self.wait_for_rows(0)
        self.postgres.stop()
        try:
            self.wait_for_log(relay, "cannot relay the outbox: failed to connect")
        finally:
            self.postgres.start()
        Producer(self.shop("produce")).commit("after")
        self.wait_for_rows(0)
        self.assertEqual(self.payloads(), ["before", "after"])

    @pytest.mark.long
    def test_a_frozen_relay_loses_its_lock(self):
        def freeze(_, forward):
            frozen.send_signal(signal.SIGSTOP)
            is_frozen.set()

        is_frozen = threading.Event()
        frozen = self.shop("work", ports=[self.gateway(freeze)])
        self.producer.commit("once")
        self.assertTrue(is_frozen.wait(DEADLINE_SECONDS))
        self.assertEqual(self.sql(f"SELECT pg_try_advisory_xact_lock({LOCK})"), [(False,)])
        self.shop("work")
        self.wait_for_rows(0)
        self.assertEqual(self.payloads(), ["once"])


class Kills(OutboxCase):
    node_count = 3

    def test_each_committed_job_is_stored_once_and_no_other(self):
        def kill_the_relay(_, forward):
            answer = forward()
            self.assertEqual(self.sql(f"SELECT pg_try_advisory_xact_lock({LOCK})"), [(False,)])
            if b'"job"' in answer[1]:
                doomed.kill()

        def order(producer, number, end):
            producer.do("begin")
            producer.do("sql", sql=f"INSERT INTO orders VALUES ({number})")
            producer.do("enqueue", task="job", payload=number)
            if end:
                producer.do(end)

        def orders(producer, numbers):
            for number in numbers:
                order(producer, number, "commit" if number % 5 else "rollback")

        self.sql("CREATE TABLE orders (number int)")
        orders(self.producer, range(50))
        order(self.producer, 50, None)
        self.producer.process.kill()

        doomed = self.shop("work", ports=[self.gateway(kill_the_relay)])
        self.assertEqual(doomed.wait(DEADLINE_SECONDS), -signal.SIGKILL)
        self.assertEqual((len(self.runs("job")), len(self.column("id"))), (40, 40))

        leader = self.nodes[wait_for("a leader", lambda: self.node.get("/v1/cluster").get("leader")) - 1]
        followers = [node for node in self.nodes if node is not leader]
        self.node = followers[0]
        for _ in range(2):
            self.shop("work", ports=[node.port for node in (leader, *followers)])
        producer = Producer(self.shop("produce"))
        orders(producer, range(51, 100))
        wait_for("the relays", lambda: len(self.runs("job")) > 40)
        orders(producer, range(100, 120))
        leader.kill()
        orders(producer, range(120, 150))
        self.wait_for_rows(0)
        committed = [number for (number,) in self.sql("SELECT number FROM orders")]
        self.assertEqual(len(committed), 120)
        self.assertCountEqual(self.payloads(), committed)
