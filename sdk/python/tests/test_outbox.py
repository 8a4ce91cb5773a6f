"""The outbox for SQLAlchemy, on a real PostgreSQL."""

import asyncio
import json
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

import pytest
from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from campanile import App, Client, Job, _relay, trace_context
from campanile.sqlalchemy import Outbox, outbox_table
from campanile.testing import capture_jobs
from sdk_support import DROP, SDK, Case, guide_example, problem, wait
from support.harness import DEADLINE_SECONDS, HOST, environment, wait_for
from support.nodes import running_cluster
from support.postgres import OUTBOX_COLUMNS, OUTBOX_COLUMNS_QUERY, Postgres

ORDERED = {"key": "{{ task }}-{{ payload.account }}", "limit": 1, "ordered": True}
BATCH = "trigger:batch"


@pytest.mark.requires("postgres")
class Outboxes(Case):
    @classmethod
    def setUpClass(cls):
        cls.database = Postgres()
        cls.addClassCleanup(cls.database.remove)
        cls.database.start()
        cls.url = f"postgresql+psycopg://postgres@{HOST}:{cls.database.port}/postgres"

    def setUp(self):
        super().setUp()
        self.use_database(self.url)

    def use_database(self, url):
        self.engine = create_engine(url, pool_pre_ping=True)
        self.addCleanup(self.engine.dispose)
        table = outbox_table(MetaData())
        table.drop(self.engine, checkfirst=True)
        table.create(self.engine)

    def app(self, endpoint=None, engine=None, name="shop", **options):
        """Returns an app, and its task that returns its payload."""
        app = App(endpoint or self.endpoint, name=name, queue="q", **self.options)
        self.enterContext(app.client)
        Outbox(app, engine or self.engine)

        @app.task(**options)
        def echo(payload: Any) -> Any:
            return payload

        app.sync()
        return app, echo

    def sql(self, statement):
        with self.engine.begin() as connection:
            result = connection.execute(text(statement))
            return [tuple(row) for row in result] if result.returns_rows else None

    def wait_until_relayed(self):
        wait_for("an empty outbox", lambda: not self.sql("SELECT 1 FROM campanile_outbox"))

    def runs(self, task="echo", client=None):
        """In the order in which the cluster has stored them."""
        client = client or self.client
        return sorted(client.paginate(client.list_runs, task, limit=1000), key=lambda run: int(run["id"][1:]))

    def payloads(self, task="echo"):
        return [self.client.get_run(run["id"])["payload"] for run in self.runs(task)]

    def test_the_table_is_that_of_all_sdks(self):
        self.assertEqual(self.database.query(OUTBOX_COLUMNS_QUERY), OUTBOX_COLUMNS)

    def check_commits_and_rollbacks(self):
        app, echo = self.app()
        self.start(app.worker())
        with Session(self.engine) as session:
            echo.enqueue("rolled back", tx=session)
            session.rollback()
            self.assertIsNone(echo.enqueue("first", tx=session))
            with session.begin_nested() as savepoint:
                echo.enqueue("savepoint", tx=session)
                savepoint.rollback()
            self.assertIsNone(echo.enqueue_many(["second", "third"], tx=session))
            echo.enqueue_many([], tx=session)
            session.commit()
        with self.engine.begin() as connection:
            echo.enqueue("fourth", tx=connection)
        self.wait_until_relayed()
        self.assertEqual(
            [self.ended(run["id"])["output"] for run in self.runs()], ["first", "second", "third", "fourth"]
        )

    def test_only_committed_jobs_run(self):
        self.check_commits_and_rollbacks()

    def test_only_committed_jobs_run_on_sqlite(self):
        self.use_database(f"sqlite:///{self.directory}/shop.db?timeout={DEADLINE_SECONDS}")
        self.check_commits_and_rollbacks()

    def test_an_async_engine(self):
        engine = create_async_engine(self.url, isolation_level="SERIALIZABLE")
        app, echo = self.app(engine=engine)

        async def main():
            worker = app.worker()
            working = asyncio.create_task(worker.run_async())
            async with AsyncSession(engine) as session:
                await echo.enqueue_async("rolled back", tx=session)
                await session.rollback()
                await echo.enqueue_async("first", tx=session)
                self.assertRaisesRegex(TypeError, "needs enqueue_async", echo.enqueue, 1, tx=session)
                await session.commit()
            async with engine.begin() as connection:
                await echo.enqueue_many_async(["second"], tx=connection)
            with Session(self.engine) as plain, self.assertRaisesRegex(TypeError, "must be an AsyncSession"):
                await echo.enqueue_async(1, tx=plain)
            await asyncio.to_thread(self.wait_until_relayed)
            worker.drain()
            await working
            await engine.dispose()

        asyncio.run(main())
        self.assertEqual(self.payloads(), ["first", "second"])

    def test_middleware_options_and_the_trace_apply_at_the_enqueue(self):
        endpoint, requests = self.proxy()
        app, _ = self.app(endpoint)
        exec(guide_example("def pass_tenant"), guide := {"app": app})

        @app.task()
        def who(job: Job) -> list[str | None]:
            return [guide["tenant"].get(), job.traceparent and job.traceparent.split("-")[1]]

        app.sync()
        requests.clear()
        guide["tenant"].set("acme")
        started_at = datetime.now(UTC) - timedelta(milliseconds=1)
        with self.engine.begin() as connection:
            with trace_context(f"00-{'a' * 32}-{'b' * 16}-01"):
                who.enqueue(tx=connection)
            who.enqueue(tx=connection, delay="1h", priority=7, labels={"order": "1"})
        latest_due = datetime.now(UTC) + timedelta(hours=1)
        self.assertEqual(requests, [])
        self.start(app.worker())
        self.wait_until_relayed()
        first, later = self.runs("who")
        self.assertEqual(self.ended(first["id"])["output"], ["acme", "a" * 32])
        self.assertEqual((later["priority"], later["labels"]), (7, {"order": "1", "tenant": "acme"}))
        self.assertTrue(started_at + timedelta(hours=1) <= datetime.fromisoformat(later["due_at"]) <= latest_due)

    def test_a_callers_key_stores_one_job(self):
        app, echo = self.app()
        for number in range(2):
            with self.engine.begin() as connection:
                echo.enqueue("one", tx=connection, idempotency_key="k", delay=3600 + number)
                echo.enqueue_many(["a", "b"], tx=connection, key=str, delay=3600 + number)
                echo.enqueue_many(["c", "d"][:: 1 - 2 * number], tx=connection, idempotency_key="batch")
        self.start(app.worker())
        self.wait_until_relayed()
        self.assertEqual(self.payloads(), ["one", "a", "b", "c", "d"])

    def test_bad_input_writes_no_row(self):
        app, echo = self.app()
        ordered = app.task("ordered", concurrency=ORDERED)(lambda payload: None)
        with self.engine.begin() as connection:
            for error, options in (
                ("either delay or at", {"delay": 1, "at": datetime.now(UTC)}),
                ("not a duration", {"delay": "soon"}),
                ("within 366 days", {"delay": "400d"}),
                ("has no offset", {"at": "2030-01-01T09:00:00"}),
                ("priority must be", {"priority": 101}),
                ("the label 'a=b'", {"labels": {"a=b": ""}}),
                ("the label 'a'", {"labels": {"a": 1}}),
                ("at most 128 bytes", {"idempotency_key": "k" * 129}),
                ("lasts for 7d", {"idempotency_ttl": "1h"}),
                ("dealy", {"dealy": 1}),
            ):
                self.assertRaisesRegex((TypeError, ValueError), error, echo.enqueue, 1, tx=connection, **options)
            self.assertRaisesRegex(ValueError, "limit is 524288", echo.enqueue_many, [1, "é" * 262_144], tx=connection)
            self.assertRaisesRegex(ValueError, "in payload.account", ordered.enqueue, {}, tx=connection)
            self.assertRaisesRegex(TypeError, "must be a Session", echo.enqueue, 1, tx=self.engine)
            plain = App(queue="q")
            self.assertRaisesRegex(ValueError, "needs an outbox", plain.task("job")(lambda: 1).enqueue, tx=connection)
            self.assertRaisesRegex(ValueError, "named app", Outbox, plain, self.engine)
            self.assertRaisesRegex(ValueError, "already has", Outbox, app, self.engine)
            with capture_jobs(app) as jobs:
                echo.enqueue("captured", tx=connection)
        self.assertEqual(
            ([job.payload for job in jobs], self.sql("SELECT 1 FROM campanile_outbox")), (["captured"], [])
        )

    def test_payloads_at_the_limit(self):
        app, echo = self.app()
        payloads = [letter * (256 * 1024 - 1) for letter in "éöü"]
        with self.engine.begin() as connection:
            echo.enqueue_many(payloads, tx=connection)
        self.start(app.worker())
        self.wait_until_relayed()
        self.assertTrue(self.payloads() == payloads)

    def test_an_ordered_key_keeps_the_order_of_its_transaction(self):
        app, echo = self.app(concurrency=ORDERED)
        payloads = [{"account": 7, "number": number} for number in range(250)]
        with self.engine.begin() as connection:
            echo.enqueue_many(payloads, tx=connection)
        self.assertEqual(self.sql("SELECT DISTINCT ordered_key FROM campanile_outbox"), [("echo-7",)])
        for _ in range(2):
            self.start(app.worker())
        self.wait_until_relayed()
        self.assertEqual(self.payloads(), payloads)

    @pytest.mark.long
    def test_a_backlog_in_a_table_without_statistics(self):
        app, echo = self.app()
        self.sql("ALTER TABLE campanile_outbox SET (autovacuum_enabled = false)")
        with self.engine.begin() as connection:
            echo.enqueue_many(range(20_000), tx=connection, delay="1h")
        self.start(app.worker())
        self.wait_until_relayed()
        runs = self.client.paginate(self.client.find_runs, delayed=True, limit=1000)
        self.assertEqual(len(list(runs)), 20_000)

    def test_a_late_commit_is_not_passed_over(self):
        app, echo = self.app()
        self.start(app.worker())
        with self.engine.begin() as slow:
            echo.enqueue("late", tx=slow)
            with self.engine.begin() as fast:
                echo.enqueue("early", tx=fast)
            self.wait_until_relayed()
        self.wait_until_relayed()
        self.assertEqual(self.payloads(), ["early", "late"])

    def test_refused_rows_hold_up_only_their_ordered_key(self):
        app, echo = self.app(concurrency=ORDERED)
        unknown = app.task("unknown")(lambda: None)
        self.client.create_namespace(self.options["namespace"], {"quota": {"payload_bytes": 100}})
        held = [{"account": "a", "text": "x" * 100}, {"account": "a"}]
        with self.engine.begin() as connection:
            unknown.enqueue_many([None] * 2 * _relay.ROWS, tx=connection)
            echo.enqueue_many([*held, {"account": "b"}], tx=connection)
        self.sql("INSERT INTO campanile_outbox (app, job_key, job) VALUES ('shop', 'k', 'no JSON'), ('other', 'k', '')")
        left = "SELECT app, split_part(error, ':', 1), count(*) FROM campanile_outbox GROUP BY 1, 2 ORDER BY min(id)"
        expected = [("shop", "task_not_found", 200), ("shop", "quota_exceeded", 1), ("shop", None, 1)]
        expected += [("shop", "invalid_field", 1), ("other", None, 1)]
        with self.assertLogs("campanile", "ERROR") as logs:
            self.start(app.worker())
            wait_for("the refusals", lambda: self.sql("SELECT count(error) FROM campanile_outbox") == [(202,)])
        self.assertEqual(self.sql(left), expected)
        self.assertIn("the cluster refuses row 1 of campanile_outbox", logs.output[0])
        self.assertEqual(self.payloads(), [{"account": "b"}])

        app.sync()
        self.client.create_namespace(self.options["namespace"], {"quota": {}})
        self.sql("UPDATE campanile_outbox SET retry_at = retry_at - 60000")
        wait_for("the second tries", lambda: self.sql(left) == expected[-2:])
        self.assertEqual((self.payloads()[1:], len(self.runs("unknown"))), (held, 200))

    def test_a_row_with_another_jobs_key_is_given_up_and_holds_up_nothing(self):
        app, echo = self.app(concurrency=ORDERED)
        payloads = [{"account": 7, "number": number} for number in range(3)]
        with self.engine.begin() as connection:
            for payload, key in zip(payloads, ("same", "same", None), strict=True):
                echo.enqueue(payload, tx=connection, idempotency_key=key)
        with self.assertLogs("campanile", "ERROR") as logs:
            self.start(app.worker())
            wait_for("one row", lambda: self.sql("SELECT id FROM campanile_outbox") == [(2,)])
        [(error, *rest)] = self.sql("SELECT error, retry_at, ordered_key FROM campanile_outbox")
        self.assertRegex(error, "belongs to another job, which stands. The row will not be sent again")
        self.assertEqual((rest, self.payloads()), ([9007199254740991, None], payloads[::2]))
        self.assertEqual(logs.output, [f"ERROR:campanile:the cluster refuses row 2 of campanile_outbox: {error}"])

    def test_a_refused_token_is_logged_while_it_lasts(self):
        def rule(path, body, forward):
            return problem(403, "forbidden", retryable=False) if BATCH in path else forward()

        self.enterContext(mock.patch.object(_relay, "DENIAL_LOG_SECONDS", 0))
        app, echo = self.app(self.proxy(rule)[0])
        with self.engine.begin() as connection:
            echo.enqueue(1, tx=connection)
        with self.assertLogs("campanile", "ERROR") as logs:
            self.start(app.worker())
            wait_for("two errors", lambda: sum("the permission run: forbidden" in line for line in logs.output) > 1)

    def test_lost_answers_and_outages_lose_and_double_nothing(self):
        faults = ["busy line", *["lost answer"] * 8, "forbidden"]

        def rule(path, body, forward):
            if BATCH not in path or not faults:
                return forward()
            match faults.pop():
                case "lost answer":
                    forward()
                    return DROP
                case "forbidden":
                    return problem(403, "forbidden", retryable=False)
            status, error = problem(503, "overloaded")
            return 200, [{"line": number, "status": status, "error": error} for number, _ in enumerate(body, 1)]

        app, echo = self.app(self.proxy(rule)[0])
        with self.engine.begin() as connection:
            echo.enqueue_many([1, 2], tx=connection)
        with self.assertLogs("campanile", "INFO") as logs, mock.patch("campanile._failover.back_off", return_value=0):
            self.start(app.worker())
            self.wait_until_relayed()
            self.database.stop()
            wait_for("the warning", lambda: "psycopg" in "".join(logs.output))
            self.database.start()
            with self.engine.begin() as connection:
                echo.enqueue(3, tx=connection)
            wait_for("the recovery", lambda: "relay works again" in "".join(logs.output).rpartition("psycopg")[2])
        self.wait_until_relayed()
        self.assertEqual((self.payloads(), faults), ([1, 2, 3], []))
        [error] = [record.getMessage() for record in logs.records if record.levelname == "ERROR"]
        self.assertIn("the outbox is not relayed until the worker's token has the permission run: forbidden", error)

    def test_a_proxys_limit_refuses_only_the_large_row(self):
        def rule(path, body, forward):
            return (413, b"too large") if BATCH in path and len(json.dumps(body)) > 1000 else forward()

        app, echo = self.app(self.proxy(rule)[0])
        with self.engine.begin() as connection:
            echo.enqueue_many([1, "x" * 1000, 3], tx=connection)
        self.start(app.worker())
        wait_for("the refusal", lambda: self.sql("SELECT id, error LIKE '%413%' FROM campanile_outbox") == [(2, True)])
        self.assertEqual(self.payloads(), [1, 3])

    def test_a_frozen_relay_loses_its_lock(self):
        is_frozen = threading.Event()
        thaw = threading.Event()
        self.enterContext(mock.patch.object(_relay, "FROZEN_AFTER", "2s"))

        def token():
            if threading.current_thread().name == "campanile-relay":
                is_frozen.set()
                wait(thaw)
            return self.node.token

        app, echo = self.app()
        frozen = App(self.endpoint, name="shop", queue="q", **{**self.options, "token": token})
        frozen.task("echo")(echo.function)
        Outbox(frozen, self.engine)
        with self.engine.begin() as connection:
            echo.enqueue(1, tx=connection)
        self.start(frozen.worker())
        self.addCleanup(thaw.set)
        wait(is_frozen)
        self.start(app.worker())
        self.wait_until_relayed()
        with self.assertLogs("campanile") as logs:
            thaw.set()
            wait_for("the first relay's failure", lambda: any("relay has failed" in line for line in logs.output))
        self.assertEqual(self.payloads(), [1])

    def test_the_guides_example(self):
        (self.directory / "shop.py").write_text(guide_example("app = App("))
        example = guide_example("Outbox(app").replace("postgresql+psycopg:///shop", self.url)
        (self.directory / "orders.py").write_text(example)
        self.output(self.spawn("-c", "import orders; orders.app.sync(); orders.place_order(1, 'ann@example.org')"))
        self.spawn("-m", "campanile", "worker", "orders:app")
        self.wait_until_relayed()
        self.assertEqual([self.ended(run["id"])["output"]["to"] for run in self.runs("mail")], ["ann@example.org"])

    def test_killed_producers_relays_and_a_leader(self):
        self.sql("CREATE TABLE orders (id text PRIMARY KEY)")
        cluster = self.enterContext(running_cluster(count=3))
        endpoints = ",".join(f"{HOST}:{node.port}" for node in cluster.nodes)
        client = self.enterContext(Client(endpoints, token=cluster.token, timeout=DEADLINE_SECONDS))
        variables = environment() | {
            "PYTHONPATH": f"{SDK / 'src'}:{SDK / 'tests'}",
            "CAMPANILE_ENDPOINT": endpoints,
            "CAMPANILE_TOKEN": cluster.token,
            "DATABASE_URL": self.url,
        }

        def python(*arguments):
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            process = self.enterContext(subprocess.Popen([sys.executable, "-m", *arguments], env=variables, **pipes))
            self.addCleanup(process.kill)
            return process

        def end_transactions(producer, count):
            producer.stdin.write(b"\n" * count)
            producer.stdin.flush()

        def kill_in_a_transaction(producer, ended):
            self.assertEqual([producer.stdout.readline() for _ in range(ended + 1)], [b"open\n"] * (ended + 1))
            producer.kill()

        self.assertEqual(python("campanile", "sync", "outbox_app:app").wait(DEADLINE_SECONDS), 0)
        end_transactions(producer := python("outbox_app"), 30)
        kill_in_a_transaction(producer, 30)

        # The cluster has accepted the rows, and the relay dies before it can delete them.
        with self.engine.begin() as connection:
            rows = connection.execute(text("SELECT 1 FROM campanile_outbox FOR UPDATE")).all()
            relay = python("campanile", "worker", "outbox_app:app")
            wait_for("the relay's delete", lambda: self.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
            relay.kill()
            relay.wait(DEADLINE_SECONDS)
        self.assertEqual([len(rows), len(self.runs("ship", client))], [30, 30])

        producers = [python("outbox_app") for _ in range(2)]
        relays = [python("campanile", "worker", "outbox_app:app") for _ in range(2)]
        self.wait_until_relayed()
        leader = cluster.nodes[client.get_cluster()["leader"] - 1]
        for victim in (leader, relays[0]):
            stored = len(self.runs("ship", client))
            for producer in producers:
                end_transactions(producer, 90)
            wait_for("more jobs", lambda stored=stored: len(self.runs("ship", client)) > stored)
            victim.kill()
        for producer in producers:
            kill_in_a_transaction(producer, 180)
        self.wait_until_relayed()
        orders = [order for (order,) in self.sql("SELECT id FROM orders")]
        self.assertEqual(len(orders), 390)
        self.assertCountEqual([client.get_run(run["id"])["payload"] for run in self.runs("ship", client)], orders)
