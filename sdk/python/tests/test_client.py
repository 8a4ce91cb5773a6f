"""Calls, options, errors and failover of both clients."""

import asyncio
import json
import os
import pickle
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from unittest import mock

from campanile import ApiError, AsyncClient, BatchError, CampanileError, Client, OutcomeUnknownError, UnreachableError
from campanile._sender import REQUESTS
from sdk_support import DROP, SDK, Case, guide_example, problem
from support.harness import HOST, Node, free_ports, run, unique, wait_for
from support.nodes import BINARY

PRELOADED = """
import os, sys, campanile
client = campanile.Client(sys.argv[1], namespace="default", ca=sys.argv[2], token_file=sys.argv[3])
client.list_tasks()
if os.fork():
    sys.exit(os.wait()[1] != 0)
from gevent import monkey
monkey.patch_all()
print(client.list_tasks()["items"])
"""


class Calls(Case):
    def test_the_generated_files_are_current(self):
        document = json.dumps(self.node.get("/v1/openapi.json"))
        subprocess.run([sys.executable, SDK / "generate.py", self.directory], input=document, text=True, check=True)
        for name in ("types.py", "_operations.py", "_resend.py", "_time_fields.py"):
            is_current = (self.directory / name).read_text() == (SDK / "src/campanile" / name).read_text()
            self.assertTrue(is_current, f"{name} is out of date: run `make generate`")

    def test_the_guides_example(self):
        printed = self.output(self.spawn("-c", guide_example("reprot")))
        self.assertEqual(printed.splitlines(), ["pending", "report", "404 task_not_found"])
        task = self.client.get_task("report")
        self.assertEqual(task["schedules"][0]["time_zone"], "Europe/Berlin")
        self.assertEqual((task["target"]["queue"]["name"], task["retry"]["max_attempts"]), ("reports", 5))

    def test_a_task_that_was_read_can_be_written_back_with_changes(self):
        self.client.put_task("a", queue="q", every="1h", priority=3)
        self.assertEqual(self.client.put_task("a", self.client.get_task("a"))["change"], "unchanged")
        self.client.put_task("a", self.client.get_task("a"), queue="other", if_match='"1"')
        task = self.client.get_task("a")
        self.assertEqual((task["target"]["queue"]["name"], task["priority"], task["version"]), ("other", 3, 2))

    def test_a_short_form_keeps_the_rest_of_the_bodys_target(self):
        self.client.put_task("a", {"target": {"queue": {"labels": {"gpu": "yes"}}}}, queue="q")
        self.assertEqual(self.client.get_task("a")["target"], {"queue": {"name": "q", "labels": {"gpu": "yes"}}})
        self.client.put_task("b", {"target": {"http": {"method": "PUT"}}}, url=f"{self.endpoint}/livez")
        self.assertEqual(self.client.get_task("b")["target"]["http"]["method"], "PUT")

    def test_a_short_form_drops_the_bodys_schedules_only_if_asked(self):
        body = {"schedules": [{"cron": "0 3 * * *", "time_zone": "Europe/Berlin"}]}
        with self.assertRaisesRegex(ValueError, "the body has schedules, and cron is another"):
            self.client.put_task("a", body, queue="q", cron="0 4 * * *")
        self.client.put_task("a", body, queue="q", every="1h", schedules=[])
        self.assertEqual(self.client.get_task("a")["schedules"], [{"every": "1h"}])

    def test_a_step_is_rejected_and_its_run_is_retried_once(self):
        steps = {"approve": {"signal": {}}, "poll": {"needs": ["approve"], "target": {"queue": {"name": "q"}}}}
        steps["poll"]["repeat"] = {"until": "output", "every": timedelta(minutes=1), "max": 3}
        self.client.put_task("w", {"target": {"workflow": {"steps": steps, "cleanup_timeout": timedelta(hours=1)}}})
        first = self.client.trigger_task("w")["run"]
        self.client.reject_step(first, "approve", {"reason": "too much"})
        wait_for("the run to fail", lambda: self.client.get_run(first)["state"] == "failed")
        with self.assertRaisesRegex(ApiError, "nothing left to undo"):
            self.client.retry_run(first, {"from": "undo"})
        self.assertEqual([step["action"] for step in self.client.plan_retry(first)["steps"]], ["run", "run"])
        with self.assertRaisesRegex(ApiError, "cannot be settled"):
            self.client.settle_run(first, {"step": "approve", "made": True})
        self.assertEqual(self.client.retry_run(first)["run"], self.client.get_run(first)["retried_as"])
        with self.assertRaisesRegex(ApiError, "^already_retried"):
            self.client.retry_run(first)
        self.client.retry_run(first, {"force": True})

    def test_names_and_parameters_are_escaped(self):
        self.client.put_task("eu/billing:night", queue="q", labels={"team": "a&b ü", "tier": "1"})
        self.client.put_task("other", queue="q", labels={"tier": "1"})
        self.assertEqual(self.client.get_task("eu/billing:night")["name"], "eu/billing:night")
        found = self.client.list_tasks(label=["team=a&b ü", "tier=1"], failing=False)["items"]
        self.assertEqual([task["name"] for task in found], ["eu/billing:night"])
        for name in ("", ".", "..", None):
            with self.assertRaisesRegex(ValueError, "not a valid name"):
                self.client.delete_task(name)

    def test_batches_pages_events_and_empty_responses(self):
        lines = self.client.create_batch({"name": f"n{n}", "target": {"queue": {"name": "q"}}} for n in range(5))
        self.assertEqual([line["status"] for line in lines], [201] * 5)
        names = [task["name"] for task in self.client.paginate(self.client.list_tasks, limit=2)]
        self.assertEqual(names, [f"n{n}" for n in range(5)])
        event = {"specversion": "1.0", "type": "a.b", "source": "/test", "id": "1"}
        self.client.send_events([event])
        self.assertTrue(self.client.send_events([event])["results"][0]["duplicate"])
        self.assertEqual(self.client.list_events(from_=0, wait="1s")["items"][0]["id"], "1")
        self.assertIsNone(self.client.delete_queue("q"))

    def test_an_error_has_the_problems_fields_and_can_be_pickled(self):
        with self.assertRaises(ApiError) as caught:
            self.client.put_task("a", queue="q", cron="never")
        error = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual((error.code, error.retryable), ("invalid_schedule", False))
        self.assertEqual(error.status, error.problem["status"])
        self.assertIn(error.detail, str(error))

    def test_an_unknown_field_says_to_upgrade_the_nodes(self):
        with self.assertRaisesRegex(ApiError, "^unknown_field.*an SDK needs nodes of its own release"):
            self.client.put_task("a", {"novelty": 1}, queue="q")

    def test_invalid_arguments_are_rejected_before_any_request(self):
        for endpoints in (
            "",
            [],
            "7701",
            "ftp://a:1",
            "http://a/path?query",
            "http://user@a:1",
            "a:0",
            "a:70000",
            "a b",
        ):
            with self.subTest(endpoints), self.assertRaises(ValueError):
                Client(endpoints)
        with self.assertRaisesRegex(TypeError, "tokn"):
            Client(self.endpoint, tokn="x")
        with self.assertRaisesRegex(TypeError, "plain function"):
            AsyncClient(self.endpoint, token=asyncio.sleep)
        url, requests = self.proxy()
        client = self.connect(url)
        for call in (
            lambda: client.put_task("a", queue="q", url=url),
            lambda: client.put_task("a", queue="q", time_zone="UTC"),
            lambda: client.trigger("a", float("nan")),
            lambda: client.trigger("a", idempotency_key="two\nlines"),
        ):
            self.assertRaises(ValueError, call)
        self.assertEqual(requests, [])

    def test_defaults_come_from_the_environment(self):
        variables = {
            "CAMPANILE_ENDPOINT": self.endpoint,
            "CAMPANILE_NAMESPACE": self.options["namespace"],
            "CAMPANILE_TOKEN": self.node.token,
            "CAMPANILE_REASON": "für später",
        }
        with mock.patch.dict(os.environ, variables), Client() as client:
            client.put_task("a", queue="q")
        self.assertEqual(self.client.list_versions("a")["items"][0]["reason"], "für später")

    def test_the_async_client_works_on_one_event_loop_after_another(self):
        client = AsyncClient(self.endpoint, **self.options)

        async def submit():
            async with client:
                await client.put_task("a", queue="q")
                await asyncio.gather(*(client.trigger("a", n) for n in range(3)))
                with self.assertRaises(ApiError):
                    await client.get_task("missing")
                runs = [run["id"] async for run in client.paginate(client.list_runs, "a", limit=2)]
                return [(await client.get_run(run))["payload"] for run in runs]

        self.assertCountEqual(asyncio.run(submit()), [0, 1, 2])
        self.assertCountEqual(asyncio.run(submit()), [0, 1, 2] * 2)

    def test_unknown_fields_and_enum_values_pass_through(self):
        url, _ = self.proxy(lambda path, body, forward: (200, {**forward()[1], "state": "new", "extra": 1}))
        self.client.put_task("a", queue="q")
        task = self.connect(url).get_task("a")
        self.assertEqual((task["name"], task["state"], task["extra"]), ("a", "new", 1))

    def test_times_and_durations_may_be_native_and_finer_than_a_millisecond(self):
        client = self.client
        at = datetime(2099, 1, 1, 2, 0, 0, 123456, timezone(timedelta(hours=1)))
        payload = {"at": at.isoformat(), "delay": 60}
        for name, value in (("native", at), ("text", at.isoformat())):
            written = client.put_task(name, queue="q", at=value, payload=payload, labels={"at": at.isoformat()})
            self.assertEqual(written["next"]["due_at"], "2099-01-01T01:00:00.123Z")
            self.assertEqual(
                [client.get_task(name)[field]["at"] for field in ("payload", "labels")], [at.isoformat()] * 2
            )
            self.assertEqual(client.find_runs(since=value)["items"], [])
        self.assertEqual(client.find_runs(since=timedelta(hours=1))["items"], [])

        client.put_task("a", queue="q", delay=3600, timeout=timedelta(seconds=1.0004), retry={"initial": 0.5})
        task = client.get_task("a")
        self.assertEqual(
            (task["schedules"], task["timeout"], task["retry"]["initial"]), ([{"delay": "1h"}], "1s", "500ms")
        )
        client.create_batch(
            [{"name": "flow", "target": {"workflow": {"steps": {"nap": {"sleep": timedelta(days=1)}}}}}]
        )
        self.assertEqual(client.get_task("flow")["target"]["workflow"]["steps"]["nap"]["sleep"], "1d")
        self.assertRaisesRegex(ValueError, "no time zone", client.put_task, "b", queue="q", at=at.replace(tzinfo=None))
        self.assertRaisesRegex(ValueError, "0 or more", client.put_task, "b", queue="q", delay=-1)

    def test_a_write_that_replaces_or_cannot_repeat_a_one_time_job_is_logged(self):
        with self.assertNoLogs("campanile"):
            for payload in (1, 2):
                self.client.put_task("hourly", queue="q", every="1h", payload=payload)
                self.client.put_task("later", queue="q", delay="1h", payload=1)
            self.client.put_task("now", queue="q", delay="0s")
        wait_for("the run", lambda: self.client.get_task("now")["state"] == "finished")
        with self.assertLogs("campanile") as logs:
            self.client.put_task("later", queue="q", delay="1h", payload=2)
            self.client.put_task("now", queue="q", delay="0s")
        self.assertRegex(logs.output[0], r"replaces the one-time task 'later'.*trigger\(")
        self.assertRegex(logs.output[1], r"'now' has already fired.*trigger\(")

    def test_a_batch_raises_if_it_did_nothing_and_logs_if_it_did_a_part(self):
        good = {"name": "a", "target": {"queue": {"name": "q"}}}
        bad = {"name": "b"}
        for call in (lambda: self.client.create_batch([bad, bad]), lambda: self.client.send_events([{}, {}])):
            with self.assertRaisesRegex(BatchError, "2 of 2 items failed") as caught:
                call()
            self.assertEqual(list(pickle.loads(pickle.dumps(caught.exception)).errors), [0, 1])
        with self.assertLogs("campanile") as logs:
            self.assertEqual([line["status"] == 201 for line in self.client.create_batch([good, bad])], [True, False])
        self.assertIn("1 of 2 items failed, the first at index 1", logs.output[0])
        self.assertEqual(self.client.create_batch([good])[0]["error"]["code"], "task_exists")
        self.assertIn("error", self.client.create_batch([bad], mode="dry_run")[0])

    def test_calls_beyond_the_limit_wait_for_their_turn(self):
        calls = 2 * REQUESTS
        lock = threading.Lock()
        active = []
        peaks = []

        def rule(path, body, forward):
            with lock:
                active.append(path)
                peaks.append(len(active))
            try:
                return forward()
            finally:
                active.pop()

        url, _ = self.proxy(rule)
        client = self.connect(url)
        client.put_task("a", queue="q")

        async def gather():
            async with AsyncClient(url, **self.options) as other:
                return await asyncio.gather(*(other.trigger_task("a") for _ in range(calls)))

        with ThreadPoolExecutor(calls) as threads:
            answers = [*asyncio.run(gather()), *threads.map(client.trigger_task, ["a"] * calls)]
        self.assertEqual(len({answer["run"] for answer in answers}), 2 * calls)
        self.assertLessEqual(max(peaks), REQUESTS)


class Credentials(Case):
    def test_a_token_is_read_again_only_after_a_401(self):
        name = f"t{unique()}"
        created = self.client.create_token({"name": name, "grants": [{"role": "admin"}]})
        source = mock.Mock(side_effect=[created["secret"], self.node.token])
        client = self.connect(self.endpoint, token=source)
        client.list_tasks()
        client.list_tasks()
        self.assertEqual(source.call_count, 1)
        self.client.revoke_token(name)
        self.assertEqual(client.put_task("a", queue="q")["change"], "created")
        self.assertEqual(source.call_count, 2)

    def test_a_token_file_may_appear_and_change_later(self):
        file = self.directory / "token"
        client = self.connect(self.endpoint, token=None, token_file=file)
        self.assertRaisesRegex(CampanileError, "cannot read the token", client.list_tasks)
        file.write_text("cmp_wrong\n")
        self.assertRaisesRegex(ApiError, "unauthenticated", client.list_tasks)
        file.write_text(f"{self.node.token}\n")
        self.assertEqual(client.list_tasks()["items"], [])

    def test_a_private_ca(self):
        ports = free_ports(2)
        keys = self.directory / "keys"
        result = run(BINARY, ["init", str(keys), "--cluster", f"1={HOST}:{ports[1]}"])
        self.assertEqual(result.returncode, 0, result.stderr)
        arguments = ["--config", str(keys / "node-1/campanile.toml"), "--data", "data"]
        node = Node(self.directory, arguments, ports, "", self.directory / "node.log")
        self.addCleanup(node.kill)
        node.start(BINARY)
        url = f"https://{HOST}:{node.port}"
        token_file = keys / "admin.token"
        client = self.enterContext(Client(url, ca=keys / "ca.pem", token_file=token_file))

        def is_serving():
            try:
                return client.list_tasks()["items"] == []
            except CampanileError as error:
                self.assertIsNone(node.process.poll(), node.log.read_text())
                self.assertNotIn("CERTIFICATE", str(error))

        wait_for("the node", is_serving)

        async def list_tasks(**options):
            async with AsyncClient(url, token_file=token_file, **options) as other:
                return [(await other.list_tasks())["items"] for _ in range(2)]

        self.assertEqual(asyncio.run(list_tasks(ca=keys / "ca.pem")), [[], []])
        preloaded = self.spawn("-W", "ignore", "-c", PRELOADED, url, keys / "ca.pem", token_file)
        self.assertEqual(self.output(preloaded), "[]\n")
        self.enterContext(mock.patch("campanile._failover.BACK_OFFS", 0))
        self.assertRaisesRegex(UnreachableError, "CERTIFICATE_VERIFY_FAILED", asyncio.run, list_tasks())
        with Client(url, token_file=token_file) as untrusting:
            self.assertRaisesRegex(UnreachableError, "CERTIFICATE_VERIFY_FAILED", untrusting.list_tasks)
        url = f"https://other.test:{node.port}"
        found = socket.getaddrinfo(HOST, node.port, 0, socket.SOCK_STREAM)
        with mock.patch("socket.getaddrinfo", return_value=found):
            self.assertRaisesRegex(UnreachableError, "other.test'", asyncio.run, list_tasks(ca=keys / "ca.pem"))
            self.assertRaisesRegex(UnreachableError, "other.test'", self.connect(url, ca=keys / "ca.pem").list_tasks)


class Failover(Case):
    def closed_port(self):
        """Returns a port that this test owns, and that refuses connections."""
        holder = self.enterContext(socket.socket())
        holder.bind((HOST, 0))
        return holder.getsockname()[1]

    def test_a_write_moves_on_from_nodes_that_did_nothing(self):
        url, requests = self.proxy(lambda *_: problem(503, "no_leader"))
        client = self.connect(f"{url},{self.closed_port()},{self.node.port}")
        client.create_task({"target": {"queue": {"name": "q"}}})
        self.assertEqual(len(client.list_tasks()["items"]), 1)
        self.assertEqual(len(requests), 1, "the next call starts at the node that responded")

    def test_an_unreachable_cluster(self):
        client = self.connect(f"{HOST}:{self.closed_port()}", timeout=0.5)
        with self.assertRaises(UnreachableError) as caught:
            client.trigger_task("a")
        self.assertTrue(caught.exception.retryable)

    def test_a_busy_cluster_is_tried_again(self):
        replies = [problem(429, "overloaded"), problem(503, "catching_up")]
        url, requests = self.proxy(lambda path, body, forward: replies.pop() if replies else forward())
        self.connect(url).create_task({"target": {"queue": {"name": "q"}}})
        self.assertEqual(len(requests), 3)

    def test_a_write_whose_response_is_lost_is_repeated_only_if_that_changes_nothing(self):
        self.client.put_task("a", queue="q")
        for reply in (DROP, (502, "bad gateway"), problem(503, "outcome_unknown")):
            url, _ = self.proxy(lambda path, body, forward, reply=reply: forward() and reply)
            before = len(self.client.list_runs("a")["items"])
            with self.assertRaises(OutcomeUnknownError):
                self.connect([url, self.endpoint]).trigger_task("a")
            self.connect([url, self.endpoint]).trigger("a")
            self.assertEqual(len(self.client.list_runs("a")["items"]), before + 2)
        self.assertEqual(self.connect([url, self.endpoint]).put_task("b", queue="q")["change"], "unchanged")
        with self.assertRaises(OutcomeUnknownError):
            self.connect([url, self.endpoint]).put_task("c", queue="q", if_none_match="*")

    def test_a_deletion_whose_response_is_lost_is_repeated_only_by_id(self):
        lossy, requests = self.proxy(lambda path, body, forward: DROP)
        task = self.client.put_task("a", queue="q")
        # The last two only look like ids.
        for name in ("a", "t01", f"t{2**64}"):
            requests.clear()
            self.assertRaises(OutcomeUnknownError, self.connect([lossy, self.endpoint]).delete_task, name)
            self.assertEqual(len(requests), 1)
        deleted = self.connect([lossy, self.endpoint]).delete_task(task["id"], if_match='"1"')
        self.assertEqual(deleted["change"], "deleted")

    def test_every_write_that_takes_a_key_gets_one(self):
        url, _ = self.proxy(lambda path, body, forward: forward() and DROP)
        task = {"target": {"queue": {"name": "q"}}}
        run = self.submit()
        self.client.cancel_run(run)
        self.connect([url, self.endpoint]).create_task(task)
        self.connect([url, self.endpoint]).create_batch([task, task])
        self.connect([url, self.endpoint]).retry_run(run)
        self.assertEqual((len(self.client.list_tasks()["items"]), len(self.client.list_runs("job")["items"])), (4, 2))

    def test_a_call_that_gave_up_can_be_repeated_with_its_errors_key(self):
        url, _ = self.proxy(lambda path, body, forward: (502, forward(), {"retry-after": "3600"}))
        self.client.put_task("a", queue="q")
        with self.assertRaises(OutcomeUnknownError) as caught:
            self.connect(url).trigger("a")
        run = self.client.trigger("a", idempotency_key=caught.exception.idempotency_key)["run"]
        self.assertEqual([one["id"] for one in self.client.list_runs("a")["items"]], [run])

    def test_only_a_nodes_answer_is_a_success(self):
        self.client.put_task("a", queue="q")
        html = (200, b"<html>Back soon</html>", {"content-type": "text/html"})
        gateway = (502, {"code": "BadGateway"})
        for reply in (html, (200, b""), (204, b""), (200, {"message": "maintenance"}), (200, "ok"), gateway):
            with self.subTest(reply):
                url, _ = self.proxy(lambda *_, reply=reply: reply)
                self.assertRaises(OutcomeUnknownError, self.connect(url).trigger_task, "a")
                self.assertIn("run", self.connect([url, self.endpoint]).trigger("a"))
                self.assertEqual(self.connect([url, self.endpoint]).get_task("a")["name"], "a")
                lines = self.connect([url, self.endpoint]).create_batch([{"target": {"queue": {"name": "q"}}}])
                self.assertEqual(lines[0]["status"], 201)
        self.assertRaises(OutcomeUnknownError, self.connect(self.proxy(lambda *_: html)[0]).delete_queue, "q")

    def test_an_endpoint_may_have_a_prefix(self):
        url, requests = self.proxy(lambda path, body, forward: forward(path.removeprefix("/jobs/eu")))
        client = self.connect(f"{HOST}:{self.closed_port()}/jobs/eu/,{url.rpartition(':')[2]}")
        self.assertEqual(client.put_task("a/b", queue="q")["name"], "a/b")
        self.assertRegex(requests[0][0], "^/jobs/eu/v1/namespaces/.*/a%2Fb$")

    def test_a_proxys_429_is_tried_again_when_it_says(self):
        self.client.put_task("a", queue="q")
        replies = [(429, b"slow down", {"retry-after": "12"}), (429, {"code": "Throttled"})]
        url, _ = self.proxy(lambda path, body, forward: replies.pop() if replies else forward())
        with mock.patch("campanile._sender.time", wraps=time) as clock:
            clock.sleep = mock.Mock()
            self.assertIn("run", self.connect(url).trigger_task("a"))
        self.assertEqual(clock.sleep.call_args_list[1:], [mock.call(12)])

        url, requests = self.proxy(lambda *_: (429, b"", {"retry-after": "Thu, 01 Jan 2099 00:00:00 GMT"}))
        with self.assertRaises(ApiError) as caught:
            self.connect(url).trigger("a")
        self.assertEqual((caught.exception.status, caught.exception.retryable, len(requests)), (429, True, 1))
