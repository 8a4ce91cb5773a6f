"""Writes some of everything that a cluster can store, for `record.py`.

A recorded answer must stay true for decades. So schedules begin in 2099 or later, and retention is a century. What the
cluster removes or changes with time lives in namespaces of its own, of which little is recorded.
"""

from urllib.parse import urlsplit

from support.harness import DEFAULT, Json, Node, expect, wait_for
from unfinished import CENTURY, Delayed, Waiting, event, queue, step
from unfinished_17 import DelayedJobs, DerivedIds, Jobs, ShortLived, Workflows
from unfinished_18 import DelayedFunctions, FailedPart, Functions, Machines, Recovery, ShortLivedMachines, Worker
from unfinished_19 import Failures, Messages

BILLING = "/v1/namespaces/billing"
EXPIRING = "/v1/namespaces/expiring"
FUTURE = "2100-01-01T00:00:00Z"
SIGNING_SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
ELSEWHERE = "http://receiver.invalid/"
"""The URL of what is sent later. Unlike one on loopback, it goes through a proxy that a test sets up."""
DELAY = "20s"
"""Just longer than the rest of a recording takes. This work is overdue when the data is opened, but after a restore
the tests wait for the time that `unless` and `debounce` had left.
"""


class Filler:
    """Writes some of everything that a cluster can store."""

    def __init__(self, node: Node, receiver_url: str) -> None:
        self.node = node
        self.receiver_url = receiver_url

    def webhook(self, status: int, **options: Json) -> Json:
        return {"http": {"url": f"{self.receiver_url}/{status}", **options}}

    def put(self, namespace: str, name: str, target: Json, **fields: Json) -> None:
        definition = {"target": target, "retention": {"runs": 10000, "age": CENTURY}, **fields}
        self.node.call("PUT", f"{namespace}/tasks/{name}", definition)

    def run(self, namespace: str, task: str, state: str, payload: Json = None) -> str:
        """Triggers a task, and waits until the run is in `state`."""
        run = self.node.trigger(namespace, task, payload)
        self.node.wait_for_run(namespace, run, state)
        return run

    def work(self, namespace: str, name: str, **result: Json) -> None:
        """Claims one run of a queue, and completes it unless `result` is empty."""
        leases = wait_for(f"a run in {name}", lambda: self.node.claim(namespace, name, "worker-1"))
        if result:
            self.node.complete(namespace, "worker-1", leases, result)

    def wait_until_finished(self, namespace: str, task: str) -> None:
        wait_for(f"{task} to finish", lambda: self.node.get(f"{namespace}/tasks/{task}")["state"] == "finished")

    def wait_for_runs(self, namespace: str, task: str, states: list[str]) -> None:
        path = f"{namespace}/tasks/{task}/runs"
        wait_for(f"the runs of {task}", lambda: [run["state"] for run in self.node.items(path)] == states)

    def before_restart(self) -> None:
        self.tenants()
        self.schedules()
        self.webhooks()
        self.queues()
        self.limits()
        self.successors()
        self.commands()
        self.captures()
        self.calendars()
        self.history()
        self.events()
        self.brokers()
        self.alerts()
        self.options_of_level_17()
        self.options_of_level_18()
        self.options_of_level_19()
        self.unfinished("flushed")
        DerivedIds(self.node, "ids").start()

    def unfinished(self, name: str) -> None:
        Waiting(self.node, name).start()
        Jobs(self.node, f"{name}-jobs").start()
        Workflows(self.node, f"{name}-workflows").start()
        ShortLived(self.node, f"{name}-short-lived").start()
        Functions(self.node, f"{name}-functions").start()
        Recovery(self.node, f"{name}-recovery").start()
        FailedPart(self.node, f"{name}-parts").start()
        Machines(self.node, f"{name}-machines").start()
        ShortLivedMachines(self.node, f"{name}-short-lived-machines").start()
        Messages(self.node, f"{name}-messages").start()
        Failures(self.node, f"{name}-failures").start()

    def tenants(self) -> None:
        call = self.node.call
        quota = {"tasks": 1000, "live_runs": 500, "payload_bytes": 65536, "requests_per_second": 10000}
        networks = {"allow": ["10.20.0.0/16"], "deny": ["192.168.0.0/16"]}
        call("PUT", BILLING, {"quota": {**quota, "webhooks_in_flight": 100}, "networks": networks})
        call("PUT", EXPIRING)
        call("PUT", "/v1/namespaces/removed")
        call("DELETE", "/v1/namespaces/removed")
        call("PUT", "/v1/roles/auditor", {"rights": ["read", "audit"]}, {"campanile-reason": "yearly review"})
        tokens: dict[str, Json] = {
            "ci": {"grants": [{"role": "submitter", "namespace": "billing"}], "expires_in": CENTURY},
            "mailer": {"grants": [{"role": "worker", "namespace": "default", "queues": ["mail"]}]},
            "revoked": {"grants": [{"role": "viewer"}]},
        }
        for name, token in tokens.items():
            call("POST", "/v1/tokens", {"name": name, **token})
        call("DELETE", "/v1/tokens/revoked")
        call("PUT", f"{DEFAULT}/secrets/greeting", {"value": "hello"})
        call("PUT", f"{BILLING}/secrets/api-key", {"value": "first"})
        call("PUT", f"{BILLING}/secrets/api-key", {"value": "second"})
        status, _ = self.node.send("PUT", "/v1/namespaces/refused", headers={"authorization": "Bearer wrong"})
        expect(status == 401, f"a wrong token was answered {status}")
        wait_for("the refusal in the audit", lambda: self.node.get("/v1/audit?refused=true")["items"])

    def schedules(self) -> None:
        hook = self.webhook(200)
        self.put(
            DEFAULT,
            "cron",
            self.webhook(200, method="PUT", headers={"x-team": "reports"}, follow_redirects=True),
            schedules=[{"cron": "30 2 * * mon-fri", "time_zone": "Europe/Berlin", "dst": "twice"}],
            start_at=FUTURE,
            end_at="2110-01-01T00:00:00Z",
            payload={"text": "Grüße", "list": [1, True, None]},
            labels={"team": "reports"},
            priority=7,
            timeout="45s",
            deadline="2h",
            start_by="1h",
            overlap="buffer_one",
            catch_up={"grace": "30s", "window": "2h", "policy": "skip"},
            retry={"max_attempts": 7, "initial": "2s", "factor": 3, "max": "10m", "jitter": 0.5},
            jitter="5m",
            remaining=50,
            pause_on_failure=3,
            on_finish="delete",
            callback={"url": f"{self.receiver_url}/200", "signing_secret": SIGNING_SECRET},
        )
        self.put(DEFAULT, "every", hook, schedules=[{"every": "15m"}], start_at=FUTURE, delivery="at_most_once")
        self.put(DEFAULT, "at", hook, schedules=[{"at": FUTURE}])
        self.put(DEFAULT, "delay", hook, schedules=[{"delay": CENTURY}])
        self.put(DEFAULT, "repeat", hook, schedules=[{"repeat": "R3/2100-01-31T09:00:00+08:00/P1M"}, {"at": FUTURE}])
        self.put(DEFAULT, "broadcast", queue("caches"), broadcast={"labels": {"zone": "eu"}})
        self.put(DEFAULT, "handler", {"handler": {"name": "invoice"}})
        unnamed = {"target": hook, "schedules": [{"at": FUTURE}]}
        self.node.call("POST", f"{DEFAULT}/tasks", unnamed, {"idempotency-key": "order-8812"})
        self.put(DEFAULT, "paused", hook, schedules=[{"cron": "@daily"}], start_at=FUTURE)
        self.node.call("POST", f"{DEFAULT}/tasks/paused/pause")

        self.put(DEFAULT, "finished", hook, schedules=[{"every": "500ms"}], remaining=3)
        self.wait_for_runs(DEFAULT, "finished", ["succeeded"] * 3)
        # A one-shot task stays for as long as its run is live.
        self.put(DEFAULT, "one-shot", queue("idle"), schedules=[{"delay": "0s"}])
        self.wait_until_finished(DEFAULT, "one-shot")
        # Its first run waits for ever, so the ledger gets a range of skipped occurrences.
        self.put(DEFAULT, "overlap", queue("idle"), schedules=[{"every": "200ms"}], overlap="skip")
        wait_for("skipped occurrences", lambda: self.node.get(f"{DEFAULT}/tasks/overlap")["tally"]["overlap"] >= 2)
        self.put(DEFAULT, "overlap", queue("idle"), schedules=[{"at": FUTURE}], overlap="skip")

    def webhooks(self) -> None:
        headers = {"authorization": "Bearer {{ secrets.api-key }}", "x-api-key": "inline"}
        for version in (1, 2, 3):
            target = self.webhook(200, headers=headers, signing_secret=SIGNING_SECRET)
            self.put(BILLING, "versions", target, payload={"version": version})
            self.run(BILLING, "versions", "succeeded")
        self.put(BILLING, "failing", self.webhook(500), retry={"max_attempts": 2, "initial": "100ms"})
        self.run(BILLING, "failing", "failed", {"invoice": 1})
        self.put(BILLING, "gone", self.webhook(410))
        self.run(BILLING, "gone", "failed")
        self.node.call("PUT", f"{BILLING}/queues/@http", {"retention": "366d"})

    def queues(self) -> None:
        call = self.node.call
        settings = {"rate": "1000/s", "concurrency": 50, "lost_after": "10m", "weak_after": "5m", "retention": "366d"}
        call("PUT", f"{DEFAULT}/queues/mail", settings)
        self.put(DEFAULT, "welcome", queue("mail", fair_key="{{ payload.to }}"))
        self.node.trigger(DEFAULT, "welcome", {"to": "ann"})
        self.work(DEFAULT, "mail", result="succeed", output={"message": 7})
        dead = []
        for to in ("bob", "eve"):
            dead.append(self.node.trigger(DEFAULT, "welcome", {"to": to}))
            self.work(DEFAULT, "mail", result="fail", error="no such mailbox", retry="never")
        call("POST", f"{DEFAULT}/queues/mail/dead/replay", {"runs": dead[:1]})
        self.work(DEFAULT, "mail", result="succeed")
        call("POST", f"{DEFAULT}/runs/{self.node.trigger(DEFAULT, 'welcome', {'to': 'joe'})}/cancel")

        self.put(DEFAULT, "released", queue("resumable"))
        self.node.trigger(DEFAULT, "released")
        self.work(DEFAULT, "resumable", result="release")
        self.put(DEFAULT, "render", queue("render", labels={"gpu": "yes"}))
        call("POST", f"{DEFAULT}/runs/{self.node.trigger(DEFAULT, 'render')}/priority", {"priority": 50})
        call("PUT", f"{DEFAULT}/queues/render", {"paused": True})
        self.put(DEFAULT, "too-late", queue("idle"), start_by="1s")
        self.run(DEFAULT, "too-late", "missed")

    def limits(self) -> None:
        self.put(BILLING, "concurrency", queue("invoices"), concurrency={"key": "c-{{ payload.customer }}", "limit": 1})
        for customer in (1, 1, 2):
            self.node.trigger(BILLING, "concurrency", {"customer": customer})
        self.put(BILLING, "rate", self.webhook(200), rate_limit={"key": "{{ host }}", "rate": "10/s"})
        self.run(BILLING, "rate", "succeeded")
        for mode in ("reject", "replace"):
            self.put(BILLING, f"dedup-{mode}", queue("invoices"), dedup={"key": mode, "ttl": "7d", "mode": mode})
            for _ in range(2):
                self.node.trigger(BILLING, f"dedup-{mode}")
        self.put(BILLING, "buffered", queue("invoices"), overlap="buffer_all")
        for _ in range(2):
            self.node.trigger(BILLING, "buffered")

    def successors(self) -> None:
        self.put(DEFAULT, "second", self.webhook(200))
        self.put(DEFAULT, "first", self.webhook(200), on_success="second", on_failure="at")
        self.run(DEFAULT, "first", "succeeded")
        self.wait_for_runs(DEFAULT, "second", ["succeeded"])
        # The parts wait for ever, and so they are never removed.
        self.put(DEFAULT, "shards", queue("sweepers"), shards=3, success_ratio=0.5)
        run = self.node.trigger(DEFAULT, "shards")
        wait_for("three parts", lambda: len(self.node.items(f"{DEFAULT}/runs/{run}/parts")) == 3)

    def commands(self) -> None:
        command = {"argv": ["/usr/bin/printenv", "GREETING"], "env": {"GREETING": "{{ secrets.greeting }}"}}
        self.put(DEFAULT, "print-secret", {"exec": command})
        self.run(DEFAULT, "print-secret", "succeeded")

    def captures(self) -> None:
        self.put(BILLING, "capture", self.webhook(200, capture=True, format="cloudevents"))
        self.run(BILLING, "capture", "succeeded", {"invoice": 3})
        command = {"argv": ["/usr/bin/printenv", "LANG"], "env": {"LANG": "C"}, "capture": True}
        self.put(DEFAULT, "capture", {"exec": command})
        self.run(DEFAULT, "capture", "succeeded")
        self.put(DEFAULT, "backup", {"backup": {"to": "/var/backups/campanile", "keep": 14, "labels": {"disk": "big"}}})

    def calendars(self) -> None:
        office = {"weekdays": ["mon-fri"], "hours": ["09:00-17:00"], "time_zone": "Europe/Berlin"}
        closed = {"dates": ["01-01", "2100-01-04/2100-01-05"], "labels": {"team": "billing"}}
        window = {"from": "2100-01-06T00:00:00Z", "until": "2100-01-06T12:00:00Z"}
        for name, calendar in (("office", office), ("closed", closed), ("closed", {**closed, "windows": [window]})):
            self.node.call("PUT", f"{BILLING}/calendars/{name}", calendar)
        schedule = {"every": "4h", "only_in": "office", "except_in": ["closed"]}
        self.put(BILLING, "office-hours", queue("invoices"), schedules=[schedule], start_at=FUTURE)

    def history(self) -> None:
        call = self.node.call
        path = f"{BILLING}/tasks/history"
        for version in (1, 2, 3):
            schedules = [{"cron": "0 0 0 1 1 * 2020-2022,2099"}]
            self.put(BILLING, "history", self.webhook(200), payload=version, schedules=schedules, keep_versions=3)
        call("POST", f"{path}/rollback", {"version": 2}, {"campanile-reason": "wrong amount"})
        call("POST", f"{path}/pause", None, {"campanile-reason": "maintenance"})
        call("POST", f"{path}/resume")
        call("POST", f"{path}/backfills", {"from": "2020-01-01T00:00:00Z", "to": "2021-01-01T00:00:00Z"})
        self.wait_for_runs(BILLING, "history", ["succeeded"] * 2)
        call("PUT", f"{BILLING}/queues/reports?set=billing", {})
        call("PUT", "/v1/roles/installer", {"rights": ["read"], "more_rights": ["plugins", "capture"]})

    def events(self) -> None:
        call = self.node.call
        call("PUT", f"{BILLING}/secrets/hook", {"value": SIGNING_SECRET})
        call("PUT", f"{BILLING}/hooks/payments", {"type": "payment.made", "secret": "hook", "labels": {"team": "shop"}})
        trigger = {"event": {"type": "payment.*", "if": "event.data.total > 10"}}
        self.put(BILLING, "on-payment", self.webhook(200), triggers=[trigger])
        call("POST", f"{BILLING}/cloudevents", [event("payment.made", data) for data in ({}, {"total": 20})])
        self.wait_for_runs(BILLING, "on-payment", ["succeeded"])

    def brokers(self) -> None:
        """Nothing connects to these, because the source is paused and the task never runs."""
        call = self.node.call
        address = urlsplit(self.receiver_url).netloc
        call("PUT", f"{DEFAULT}/secrets/broker", {"value": "password", "hosts": [urlsplit(self.receiver_url).hostname]})
        login = {"username": "jobs", "password": {"secret": "broker"}, "namespaces": ["default", "billing"]}
        for kind, fields in (("nats", {}), ("kafka", {"sasl": "scram-sha-256"}), ("amqp", {}), ("mqtt", {})):
            call("PUT", f"/v1/brokers/{kind}", {"kind": kind, "url": f"{kind}://{address}", **login, **fields})
        source = {"broker": "nats", "topic": "orders", "type": "order.placed", "start": "latest", "paused": True}
        call("PUT", f"{BILLING}/sources/orders", source)
        self.put(BILLING, "publish", {"publish": {"broker": "amqp", "topic": "mail", "exchange": "jobs"}})

    def alerts(self) -> None:
        """Only the first rule fires. The others select no task or queue, and the only node is never down."""
        call = self.node.call
        notify = {"url": f"{self.receiver_url}/200", "format": "slack", "headers": {"x-key": "{{ secrets.api-key }}"}}
        rule = {"match": {"task": "gone"}, "when": {"consecutive_failures": 1}, "labels": {"team": "billing"}}
        call("PUT", f"{BILLING}/alerts/gone", {**rule, "notify": notify})
        self.wait_for_alert(f"{BILLING}/alerts/gone", unsent=0)
        conditions: dict[str, Json] = {
            "failure_rate": {"ratio": 0.5, "runs": 10},
            "missed": True,
            "not_started_within": "5m",
            "not_finished_within": "1h",
            "no_success_for": "26h",
            "lateness": "30s",
            "anomaly": {"deviations": 5, "runs": 30},
            "queue_age": "10m",
        }
        for name, value in conditions.items():
            call("PUT", f"{BILLING}/alerts/{name}", {"match": {"queue": "unused"}, "when": {name: value}})
        call("PUT", f"{DEFAULT}/alerts/node_down", {"when": {"node_down": "1m"}})

    def options_of_level_17(self) -> None:
        """Only the command runs, and no rule fires."""
        call = self.node.call
        quota = {"delayed_runs": 10, "long_idempotency_keys": 20, "dead_letters": 30, "dead_letter_bytes": 1 << 20}
        call("PUT", "/v1/namespaces/limited", {"quota": quota})
        login = {"client_id": "shop", "client_secret": {"secret": "api-key"}, "client_auth": "post"}
        oauth2 = {"token_url": ELSEWHERE, "scope": "refunds", "params": {"audience": "pay"}, **login}
        request = {"url": ELSEWHERE + "{{ payload.id }}", "templates": True, "body": "form", "oauth2": oauth2}
        text = {"capture": True, "capture_text": True}
        self.put(BILLING, "refund", {"http": {**request, **text}})
        self.put(BILLING, "topic", {"publish": {"broker": "nats", "topic": "to.{{ payload.id }}", "templates": True}})
        command = {"argv": ["/usr/bin/printenv", "ID"], "vars": {"ID": "{{ payload.id }}"}, "templates": True}
        self.put(DEFAULT, "template", {"exec": {**command, **text}})
        self.run(DEFAULT, "template", "succeeded", {"id": 7})
        self.put(DEFAULT, "backup-by-age", {"backup": {"to": "/var/backups/monthly", "keep_for": "30d"}})
        call("PUT", f"{BILLING}/calendars/holidays", {"dates": ["12-25"], "titles": {"12-25": "Christmas Day"}})
        call("POST", f"{BILLING}/sources/orders/seek", {"next": 1500})

        signing = {"header": "x-signature", "algorithm": "sha512", "prefix": "v1=", "timestamp_header": "x-time"}
        custom = {"hmac": {**signing, "signed": "{id}:{timestamp}:{body}"}, "id_header": "x-id"}
        for scheme, fields in (("stripe", {}), ("slack", {}), ("hmac", custom)):
            call(
                "PUT", f"{BILLING}/hooks/{scheme}", {"type": "hook.sent", "scheme": scheme, "secret": "hook", **fields}
            )

        mail = {"from": "a@example.org", "to": ["b@example.org"], "username": "a", "password": "{{ secrets.api-key }}"}
        receivers = {
            "unfired_events": {"url": "smtp://mail.invalid", "mail": mail},
            "source_faults": {"url": ELSEWHERE, "body": {"title": "{{ summary }}"}, "group": "30s", "rate": "10/m"},
            "hook_refusals": {"url": ELSEWHERE, "format": "alertmanager", "other_urls": ["http://other.invalid/"]},
        }
        for name, notify in receivers.items():
            rule = {"match": {"labels": {"team": "none"}}, "when": {name: "1h"}, "for": "5m", "notify": notify}
            call("PUT", f"{BILLING}/alerts/{name}", rule)

    def options_of_level_18(self) -> None:
        """Only the rules `given-up` and `unsettled` fire."""
        call = self.node.call
        call("PUT", f"{DEFAULT}/queues/strict", {"strict_priority": True})
        self.put(DEFAULT, "coalesce", queue("strict"), schedules=[{"every": "1h"}], start_at=FUTURE, coalesce=True)
        poll = {
            "target": self.webhook(404),
            "repeat": {"until": "true", "every": "1m", "max": 5, "while_status": [404]},
        }
        self.put(DEFAULT, "while-status", {"workflow": {"steps": {"poll": poll}}})

        self.put(DEFAULT, "moved", queue("former"))
        self.node.trigger(DEFAULT, "moved")
        self.put(DEFAULT, "moved", queue("strict"))
        call("POST", f"{DEFAULT}/runs:move", {"task": "moved"})
        self.put(DEFAULT, "purged", self.webhook(200))
        self.run(DEFAULT, "purged", "succeeded")
        call("POST", f"{DEFAULT}/tasks/purged/purge", {})

        self.put(BILLING, "in-doubt", self.webhook(502), retry={"max_attempts": 1})
        self.run(BILLING, "in-doubt", "failed")
        rule = {"match": {"task": "in-doubt"}, "when": {"unsettled": True}}
        call("PUT", f"{BILLING}/alerts/unsettled", rule)
        call("PUT", f"{BILLING}/alerts/given-up", {**rule, "notify": {"url": f"{self.receiver_url}/400"}})
        self.wait_for_alert(f"{BILLING}/alerts/unsettled", unsent=0)
        wait_for("a notification to be given up", lambda: self.node.get(f"{BILLING}/alerts/given-up").get("given_up"))

        oauth2 = {"token_url": ELSEWHERE, "client_id": "shop", "client_secret": "{{ secrets.api-key }}"}
        mail = {"from": "a@example.org", "to": ["b@example.org"], "username": "a", "ehlo": "shop.example.org"}
        notify = {"url": "smtp://mail.invalid", "mail": {**mail, "oauth2": oauth2}}
        for name in ("approval_waiting", "worker_lost"):
            rule = {"match": {"labels": {"team": "none"}}, "when": {name: "1h"}, "notify": notify}
            call("PUT", f"{BILLING}/alerts/{name}", rule)

    def options_of_level_19(self) -> None:
        """The task records an offset for each zone. The failed webhooks above have each kind of failure."""
        schedules = [{"cron": "0 9 1 7 *", "time_zone": zone} for zone in ("America/New_York", "Asia/Kolkata")]
        self.put(DEFAULT, "zones", queue("idle"), schedules=schedules, start_at=FUTURE)

    def wait_for_alert(self, path: str, unsent: int) -> None:
        def is_firing() -> bool:
            rule = self.node.get(path)
            return (rule["firing"], rule.get("unsent", 0)) == (1, unsent)

        wait_for(f"{path} to fire", is_firing)

    def after_restart(self) -> None:
        """Changes flushed rows and adds new ones. After a kill, only the Raft log has these writes."""
        call = self.node.call
        self.unfinished("logged")
        self.expiring()
        self.put(BILLING, "versions", self.webhook(204), payload={"version": 4})
        self.run(BILLING, "versions", "succeeded")
        self.run(BILLING, "failing", "failed", {"invoice": 2})
        self.run(DEFAULT, "first", "succeeded")
        self.wait_for_runs(DEFAULT, "second", ["succeeded"] * 2)
        self.run(DEFAULT, "print-secret", "succeeded")
        self.node.trigger(DEFAULT, "welcome", {"to": "kim"})
        self.work(DEFAULT, "mail", result="succeed", output={"message": 8})
        self.node.trigger(DEFAULT, "welcome", {"to": "lee"})
        self.node.trigger(BILLING, "concurrency", {"customer": 2})
        self.put(DEFAULT, "late", self.webhook(200), schedules=[{"cron": "0 0 1 1 *"}], start_at=FUTURE)
        call("POST", f"{DEFAULT}/tasks/repeat/pause")
        call("POST", f"{DEFAULT}/workers/worker-1/drain")
        call("PUT", "/v1/namespaces/late", {"quota": {"tasks": 5}})
        call("PUT", "/v1/namespaces/late/secrets/late", {"value": "late"})
        call("PUT", "/v1/roles/late", {"rights": ["run"]})
        call("POST", "/v1/tokens", {"name": "late", "grants": [{"role": "late"}]})
        self.overdue()

    def expiring(self) -> None:
        """Rows that a later build must be able to read, and then changes or removes."""
        self.put(EXPIRING, "deleted", self.webhook(200))
        self.run(EXPIRING, "deleted", "succeeded")
        self.node.call("DELETE", f"{EXPIRING}/tasks/deleted")
        self.put(EXPIRING, "one-shot", self.webhook(200), schedules=[{"delay": "0s"}])
        self.wait_for_runs(EXPIRING, "one-shot", ["succeeded"])
        self.put(EXPIRING, "shards", self.webhook(200), shards=2)
        self.run(EXPIRING, "shards", "succeeded")
        self.put(EXPIRING, "callback", self.webhook(200), callback={"url": f"{self.receiver_url}/200"})
        run = self.run(EXPIRING, "callback", "succeeded")
        wait_for("the callback", lambda: self.node.get(f"{EXPIRING}/runs/{run}").get("callback"))
        wait_for("all webhooks to end", lambda: self.node.get(EXPIRING)["live_runs"] == 0)
        self.put(EXPIRING, "overdue", queue("overdue"), schedules=[{"every": "1d"}])
        self.put(EXPIRING, "retrying", queue("jobs"))
        self.node.trigger(EXPIRING, "retrying")
        self.work(EXPIRING, "jobs", result="fail", error="try later", retry="1h")
        self.put(EXPIRING, "leased", queue("jobs"))
        self.node.trigger(EXPIRING, "leased")
        self.work(EXPIRING, "jobs")
        self.put(EXPIRING, "rate", queue("slow"), rate_limit={"key": "slow", "rate": "1/h"})
        for _ in range(2):
            self.node.trigger(EXPIRING, "rate")
        self.node.call("PUT", f"{EXPIRING}/alerts/problems", {"when": {"problems": True}})
        self.unreadable()

    def unreadable(self) -> None:
        """A run that one worker cannot read waits for another."""
        expiring = Worker(self.node, "expiring")
        expiring.put("unreadable", queue("unreadable"))
        expiring.call("POST", "claims", {"worker": "new", "queues": ["unreadable"], "wait": "0s"})
        expiring.submit("unreadable", 1)
        refusal = {"result": "fail", "retry": "never", "error": "a newer format", "unreadable": True}
        expiring.complete("old", expiring.claim_as("old", "unreadable"), **refusal)

    def overdue(self) -> None:
        """Work that goes on by itself as soon as the data is opened."""
        expiring = Worker(self.node, "expiring")
        self.put(EXPIRING, "broken", self.webhook(400))
        self.run(EXPIRING, "broken", "failed")
        rule = {"match": {"task": "broken"}, "when": {"consecutive_failures": 1}}
        expiring.call("PUT", "alerts/unsent", {**rule, "notify": {"url": ELSEWHERE}})
        self.wait_for_alert(f"{EXPIRING}/alerts/unsent", unsent=1)
        expiring.call("PUT", "alerts/silenced", rule)
        expiring.call("POST", "alerts/silenced/silence", {"for": "1h"})
        expiring.launch("abandoned", {"work": step("abandoned", 1, timeout=DELAY)}, output="steps.work.output")
        expiring.call("PUT", "queues/abandoned", {"lost_after": "10m"})
        expiring.abandon("abandoned")
        Delayed(self.node, "delayed").start(DELAY)
        DelayedJobs(self.node, "delayed-jobs").start(DELAY)
        DelayedFunctions(self.node, "delayed-functions").start(DELAY)
