"""A program written for the Python SDK of release 0.3. It needs a node with authentication, and an unused namespace."""

import asyncio
import base64
import hmac
import json
import os
import queue
import socket
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import campanile
from campanile import (
    ApiError,
    AsyncClient,
    CampanileError,
    Cancelled,
    Client,
    FencingGuard,
    Job,
    OutcomeUnknownError,
    PermanentError,
    Release,
    RetryLater,
    SignatureError,
    StaleTokenError,
    TaskOptions,
    UnreachableError,
    Webhook,
    Worker,
    trace_context,
    types,
    verify_webhook,
)

ENDPOINT = os.environ["CAMPANILE_ENDPOINT"]
TOKEN = os.environ["CAMPANILE_TOKEN"]
NAMESPACE = os.environ["CAMPANILE_NAMESPACE"]
DEADLINE = 90
SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
EMPTY_PLUGIN = "AGFzbQEAAAABBAFgAAADAgEABQMBAAEHEwIGbWVtb3J5AgAGX3N0YXJ0AAAKBAECAAs="

client = Client()
received = queue.Queue()


class Receiver(BaseHTTPRequestHandler):
    """Accepts webhooks. As the endpoint of a client, it closes the connection without a response."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.path == "/hook":
            received.put((dict(self.headers), body))
            self.send_response(204)
            self.end_headers()

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
ADDRESS = f"127.0.0.1:{server.server_port}"


def until(probe):
    deadline = time.monotonic() + DEADLINE
    while not (value := probe()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return value


def ended(run, state="succeeded") -> types.RunView:
    until(lambda: client.get_run(run).get("finished_at"))
    view = client.get_run(run)
    assert view["state"] == state, view
    return view


def raises(kind, call, *arguments, **options):
    try:
        call(*arguments, **options)
    except kind as error:
        return error
    raise AssertionError(f"{call} did not raise {kind}")


def names(page):
    return [item["name"] for item in page["items"]]


@contextmanager
def running(worker):
    thread = threading.Thread(target=lambda: asyncio.run(worker.run_async()), daemon=True)
    thread.start()
    yield
    worker.drain(DEADLINE)
    thread.join(DEADLINE)
    assert not thread.is_alive()


def administration():
    assert client.create_namespace(NAMESPACE, {"quota": {"tasks": 100}})["quota"]["tasks"] == 100
    assert client.get_namespace(NAMESPACE, consistency="linearizable")["state"] == "active"
    assert NAMESPACE in names(client.list_namespaces())
    assert client.put_role(NAMESPACE, {"rights": ["read"]})["rights"] == ["read"]
    assert NAMESPACE in names(client.list_roles())
    secret = client.create_token({"name": NAMESPACE, "grants": [{"role": NAMESPACE}], "expires_in": "1d"})["secret"]
    assert client.get_token(NAMESPACE)["grants"][0]["role"] == NAMESPACE
    assert NAMESPACE in names(client.list_tokens())
    with Client([ENDPOINT], token=lambda: secret, namespace=NAMESPACE, timeout=DEADLINE) as reader:
        assert NAMESPACE in reader.whoami()["name"]
        assert raises(ApiError, reader.put_task, "denied", queue="q").status == 403
        client.revoke_token(NAMESPACE)
        assert raises(ApiError, reader.whoami).code == "unauthenticated"
    client.delete_role(NAMESPACE)
    assert client.list_audit(namespace=NAMESPACE, limit=10)["items"]
    assert client.get_session()["authentication"]
    cluster = client.get_cluster()
    assert cluster["level"] >= 16 and cluster["nodes"][0]["role"] == "leader"
    assert client.transfer_leader({"to": cluster["leader"]})["leader"] == cluster["leader"]
    assert client.get_digest()["digest"] and client.get_shards()["owners"] and client.get_load()["items"]
    dump = client.open_dump()
    assert isinstance(client.read_dump(dump["id"]), bytes)
    client.close_dump(dump["id"])


def tasks():
    options: TaskOptions = {"queue": "reports", "cron": "30 2 1 1 *", "time_zone": "Europe/Berlin"}
    written = client.put_task("report", labels={"team": "a"}, retry={"max_attempts": 5}, if_none_match="*", **options)
    assert (written["change"], written["version"]) == ("created", 1)
    task = client.get_task("report", include="status")
    assert task["retry"]["max_attempts"] == 5 and task["status"]["consecutive_failures"] == 0
    assert client.put_task("report", task)["change"] == "unchanged"
    with Client(ENDPOINT, token=TOKEN, reason="a new format") as editor:
        assert editor.put_task("report", task, payload="pdf", if_match='"1"')["version"] == 2
    assert client.list_versions("report")["items"][0]["reason"] == "a new format"
    assert client.get_version("report", 2)["payload"] == "pdf"
    assert client.rollback_task("report", {"version": 1})["version"] == 3
    assert client.pause_task("report", headers={"Campanile-Reason": "audit"})["state"] == "paused"
    assert client.resume_task("report")["change"] == "resumed"
    assert client.list_pauses("report")["items"][0]["reason"] == "audit"
    [upcoming] = client.preview_task("report", count=1, after="2098-06-01T00:00:00Z")["items"]
    assert upcoming["due_at"] == "2099-01-01T01:30:00.000Z"

    hourly = {"target": {"queue": {"name": "reports"}}, "schedules": [{"every": "1h"}]}
    assert len(client.preview(hourly, count=3)["items"]) == 3
    assert (
        client.create_task(hourly, idempotency_key="k")["id"] == client.create_task(hourly, idempotency_key="k")["id"]
    )
    lines = client.create_batch([{**hourly, "name": name} for name in ("report", "report-2", "report-3")])
    assert [line["status"] for line in lines] == [409, 201, 201]
    listed = [task["name"] for task in client.paginate(client.list_tasks, prefix="rep", limit=1)]
    assert listed == ["report", "report-2", "report-3"]
    assert names(client.list_tasks(label=["team=a"], state="active")) == ["report"]
    assert client.forecast(within="90m")["total"] >= 3
    assert client.delete_task("report-3", runs="cancel")["change"] == "deleted"

    assert client.put_calendar("work", {"weekdays": ["mon-fri"]})["change"] == "created"
    assert client.get_calendar("work")["version"] == 1 and names(client.list_calendars()) == ["work"]
    client.put_task("yearly", queue="yearly", overlap="skip", schedules=[{"cron": "0 0 1 1 *", "only_in": "work"}])
    span = {"from": "2020-01-01T00:00:00Z", "to": "2022-06-01T00:00:00Z"}
    assert len(client.preview_backfill("yearly", span)["items"]) == 2
    backfill = client.start_backfill("yearly", span, idempotency_key="b")
    assert client.cancel_backfill("yearly", backfill["id"])["state"] == "cancelled"
    assert client.list_backfills("yearly")["items"][0]["total"] == 2
    client.delete_task("yearly", runs="cancel")
    client.delete_calendar("work")


def errors():
    error = raises(ApiError, client.pause_task, "missing")
    assert isinstance(error, CampanileError) and error.detail and not error.retryable
    assert (error.status, error.code, error.problem["code"]) == (404, "task_not_found", "task_not_found")
    assert raises(ApiError, client.put_task, "report", queue="q", if_match='"99"').code == "version_mismatch"
    assert raises(ApiError, client.put_task, "bad", queue="q", cron="no").code == "invalid_schedule"
    raises(ValueError, client.put_task, "bad", queue="q", url=f"http://{ADDRESS}/")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nowhere = f"http://127.0.0.1:{closed.getsockname()[1]}"
        assert raises(UnreachableError, Client(nowhere, timeout=0.5).get_task, "report").retryable
        assert Client([nowhere, ENDPOINT]).get_task("report")["name"] == "report"
    assert raises(OutcomeUnknownError, Client(f"http://{ADDRESS}").trigger_task, "report").retryable


def queues():
    client.put_task("mail", queue="mail")
    assert client.put_queue("mail", {"concurrency": 5}, set="shop")["set"] == "shop"
    position = client.run_events(task="mail")["next"]
    run = client.trigger("mail", {"to": 1}, idempotency_key="mail")["run"]
    assert client.trigger_task("mail", {"payload": {"to": 1}}, idempotency_key="mail")["run"] == run
    assert client.run_events(task="mail", after=position, wait="30s")["items"][0]["run"] == run
    assert client.get_queue("mail")["waiting"] == 1 and "mail" in names(client.list_queues(include="age"))
    assert client.list_queued("mail")["items"][0]["id"] == run
    assert client.why(run)["why"] == "no_workers"
    assert client.prioritize_run(run, {"priority": 9})["priority"] == 9

    def fail(retry):
        [claimed] = until(lambda: client.claim({"worker": "w", "queues": ["mail"], "wait": "5s"})["runs"])
        lease = {"run": claimed["run"], "token": claimed["token"]}
        assert client.beat({"worker": "w", "runs": [lease]})["runs"][0]["state"] == "ok"
        failure = {**lease, "result": "fail", "error": "no", "retry": retry}
        return client.complete({"worker": "w", "runs": [failure]})["runs"][0]["state"]

    assert fail("1h") == "retrying"
    assert client.retry_run_now(run)["id"] == run
    assert fail("never") == "failed"
    assert client.list_dead("mail", task="mail")["items"][0]["id"] == run
    replayed = client.replay_dead("mail", {"runs": [run]})["runs"][0]["replayed_as"]
    assert fail("never") == "failed"
    assert client.purge_dead("mail", {"runs": [replayed]})["runs"][0]["run"] == replayed
    again = client.retry_run(run, {"payload": {"to": 2}})["run"]
    assert client.cancel_run(again)["retry_of"] == run
    assert [one["id"] for one in client.find_runs(state="failed", since="1h")["items"]] == [replayed, run]
    assert len(client.list_runs("mail", state="failed")["items"]) == 2
    assert client.get_ledger("mail", newest_first=True)["items"][0]["run"] == again
    assert sum(minute["failed"] for minute in client.count_runs()["items"]) == 2
    assert isinstance(client.list_outages()["items"], list)
    assert "w" in names(client.list_workers())
    assert (client.pause_worker("w")["order"], client.drain_worker("w")["order"]) == ("pause", "drain")
    assert client.resume_worker("w").get("order", "work") == "work"
    client.delete_task("mail")
    client.delete_queue("mail")


def handlers():
    worker = Worker(ENDPOINT, queues=["jobs"], lease=30, concurrency=4, labels={"gpu": "yes"}, name="handlers")
    started, stopped, released = threading.Event(), threading.Event(), threading.Event()

    @worker.task("plain")
    def plain(job: Job):
        assert (job.task, job.queue, job.step, job.workflow, job.event) == ("plain", "jobs", None, None, None)
        assert job.occurrence and job.scheduled_at and job.fencing_token and not job.cancelled
        return [job.run_id, job.payload, job.traceparent.split("-")[1], job.tracestate]

    @worker.task("resume")
    def resume(job):
        if job.checkpoint is None:
            job.set_progress(0.5)
            job.save_checkpoint({"page": 1})
            raise RetryLater("busy", 0.01)
        if job.checkpoint["page"] == 1:
            job.save_checkpoint({"page": 2})
            raise RuntimeError("broken")
        return [job.attempt, job.checkpoint]

    @worker.task("release")
    async def release(job):
        await job.save_checkpoint_async("saved")
        if not released.is_set():
            released.set()
            raise Release(0.01)
        return [job.attempt, await job.wait_cancelled_async(0)]

    @worker.task("cancel")
    def cancel(job):
        started.set()
        assert job.wait_cancelled(DEADLINE)
        raises(Cancelled, job.raise_if_cancelled)
        stopped.set()

    @worker.task("reserve")
    def reserve(job):
        return {"hold": job.payload, "workflow": job.workflow["task"], "event": job.event["type"]}

    @worker.undo("reserve")
    def unreserve(job):
        return {"released": job.payload["hold"]}

    @worker.default
    def other(job):
        if job.part:
            return job.part["index"]
        raise PermanentError(f"cannot {job.step}")

    for name in ("plain", "resume", "release", "cancel"):
        client.put_task(name, queue="jobs", retry={"initial": "10ms"})
    client.put_task("parts", queue="jobs", shards=2)
    jobs = {"queue": {"name": "jobs", "labels": {"gpu": "yes"}}}
    steps = {
        "reserve": {"target": jobs, "undo": {"target": jobs, "with": "steps.reserve.output"}},
        "approve": {"needs": ["reserve"], "signal": {}},
        "charge": {"needs": ["approve"], "target": jobs},
    }
    client.put_task("order", target={"workflow": {"steps": steps}}, triggers=[{"event": {"type": "order.placed"}}])

    with running(worker):
        with trace_context(f"00-{TRACE_ID}-b7ad6b7169203331-01"):
            run = client.trigger("plain", {"n": 1})["run"]
        assert ended(run)["output"] == [run, {"n": 1}, TRACE_ID, None]
        assert ended(client.trigger("resume")["run"])["output"] == [3, {"page": 2}]
        assert ended(client.trigger("release")["run"])["output"] == [1, False]
        run = ended(client.trigger("parts")["run"])["id"]
        assert [part["output"] for part in client.run_parts(run)["items"]] == [0, 1]
        run = client.trigger("cancel")["run"]
        assert started.wait(DEADLINE)
        assert client.cancel_run(run)["state"] == "cancelled" and stopped.wait(DEADLINE)

        event = {"specversion": "1.0", "type": "order.placed", "source": "/shop", "id": "1", "data": 7}
        assert [result["duplicate"] for result in client.send_events([event, event])["results"]] == [False, True]
        assert client.list_events(type="order.*", from_=0, wait="30s")["items"][0]["data"] == 7
        run = until(lambda: client.list_runs("order")["items"])[0]["id"]
        until(lambda: client.why(run)["why"] == "awaiting_signal")
        assert client.pause_run(run)["paused"] and not client.resume_run(run).get("paused")
        assert client.signal_step(run, "approve", {"output": True})["step"] == "approve"
        ended(run, "failed")
        first, _, last = client.list_steps(run)["items"]
        assert first["output"] == {"hold": 7, "workflow": "order", "event": "order.placed"}
        assert first["undo"]["output"] == {"released": 7}
        [attempt] = client.get_run(last["run"])["attempts"]
        assert "cannot charge" in attempt["error"]


def blocking_worker():
    worker = Worker(queues=["once"], drain_timeout=DEADLINE)
    worker.task("once")(lambda job: worker.drain() or "done")
    client.put_task("once", queue="once", delay="0s")
    worker.run()
    assert ended(client.list_runs("once")["items"][0]["id"])["output"] == "done"


def webhooks():
    client.put_secret("signing", {"value": SECRET})
    assert names(client.list_secrets()) == ["signing"]
    target = {"http": {"url": f"http://{ADDRESS}/hook", "signing_secret": {"secret": "signing"}}}
    client.put_task("notify", target=target)
    run = client.trigger("notify", {"n": 1})["run"]
    headers, body = received.get(timeout=DEADLINE)
    other = "whsec_" + base64.b64encode(b"x" * 24).decode()
    webhook = verify_webhook(headers, body, [other, SECRET], tolerance=600)
    assert isinstance(webhook, Webhook) and webhook.id and json.loads(body) == {"n": 1}
    assert (webhook.task, webhook.run_id, webhook.attempt) == ("notify", run, 1)
    raises(SignatureError, verify_webhook, headers, body + b" ", SECRET)
    guard = FencingGuard(capacity=10)
    guard.check(run, webhook.fencing_token)
    raises(StaleTokenError, guard.check, run, webhook.fencing_token - 1)
    ended(run)

    assert client.put_hook("in", {"type": "push", "scheme": "github", "secret": "signing"})["change"] == "created"
    assert client.get_hook("in")["type"] == "push" and names(client.list_hooks()) == ["in"]
    signature = {"x-hub-signature-256": "sha256=" + hmac.new(SECRET.encode(), b"{}", "sha256").hexdigest()}
    assert not client.receive_hook("in", {}, headers=signature)["results"][0]["duplicate"]
    client.delete_hook("in")
    client.delete_task("notify")
    client.delete_secret("signing")


def other_resources():
    client.put_broker(NAMESPACE, {"kind": "nats", "url": f"nats://{ADDRESS}", "namespaces": [NAMESPACE]})
    assert client.get_broker(NAMESPACE)["kind"] == "nats" and NAMESPACE in names(client.list_brokers())
    client.put_source("orders", {"broker": NAMESPACE, "topic": "orders", "paused": True})
    assert client.get_source("orders")["state"] == "paused" and names(client.list_sources()) == ["orders"]
    client.delete_source("orders")
    client.delete_broker(NAMESPACE)

    client.put_alert("order", {"match": {"task": "order"}, "when": {"consecutive_failures": 1}})
    assert until(lambda: client.get_alert("order")["alerts"])[0]["task"] == "order"
    assert client.silence_alert("order", {"for": "1h"})["silenced_until"]
    assert not client.unsilence_alert("order").get("silenced_until") and names(client.list_alerts()) == ["order"]
    client.delete_alert("order")

    client.put_plugin("empty", {"version": "1", "module": EMPTY_PLUGIN})
    assert client.get_plugin("empty")["versions"][0]["version"] == "1" and names(client.list_plugins()) == ["empty"]
    client.put_task("plugin", target={"plugin": {"name": "empty"}})
    ended(client.trigger("plugin")["run"])
    client.delete_plugin("empty")

    client.put_task("echo", target={"exec": {"argv": ["/bin/echo", "hello"]}})
    run = ended(client.trigger("echo")["run"])["id"]
    assert client.run_logs(run, from_=0, wait="30s")["items"][0]["text"] == "hello\n"


async def asynchronous():
    async with AsyncClient(ENDPOINT, namespace=NAMESPACE) as other:
        assert (await other.put_task("later", queue="later", at="2099-01-01T00:00:00Z"))["next"]
        runs = [(await other.trigger("later", number))["run"] for number in (1, 2)]
        assert [run["id"] async for run in other.paginate(other.list_runs, "later", limit=1)] == runs[::-1]
        assert (await other.get_run(runs[0]))["payload"] == 1
        await other.delete_namespace(NAMESPACE, force=True)


threading.Thread(target=server.serve_forever, daemon=True).start()
for part in (administration, tasks, errors, queues, handlers, blocking_worker, webhooks, other_resources):
    part()
asyncio.run(asynchronous())
assert NAMESPACE not in names(client.list_namespaces())
client.close()
print(campanile.__file__)
