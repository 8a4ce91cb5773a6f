"""Hooks turn signed webhooks into events. The senders' own libraries sign the requests, where they have one."""

import base64
import gzip
import hashlib
import hmac
import json
import subprocess
import time
from datetime import UTC, datetime
from urllib.parse import urlencode

import pytest
import standardwebhooks
import stripe
from slack_sdk.signature import SignatureVerifier

from support.events import EventCase, on
from support.harness import DEADLINE_SECONDS, unique, wait_for

JSON = {"content-type": "application/json"}
FORM = {"content-type": "application/x-www-form-urlencoded"}
KEY = base64.b64encode(b"a key of thirty-two bytes, or so").decode()
SECRET = f"whsec_{KEY}"
OTHER_SECRET = f"whsec_{base64.b64encode(b'another key').decode()}"
PAYLOAD_BYTES = 512 << 10
NEW = (202, False)
DUPLICATE = (202, True)
UNSIGNED = (401, "invalid_signature")


def seconds_ago(age):
    return round(time.time()) - age


class HookCase(EventCase):
    def setUp(self):
        super().setUp()
        self.call("PUT", "secrets/key", {"value": SECRET})
        self.listen("a")

    def hook(self, scheme, name="h", **fields):
        self.call("PUT", f"hooks/{name}", {"type": "order", "scheme": scheme, "secret": "key", **fields})

    def hook_by_flags(self, flags=""):
        self.cli("hook", "put", "h", "--type", "order", "--secret", "key", *flags.split())

    def deliver(self, body, headers, hook="h"):
        """Returns the status, with the error's code, a text, or whether the event is a duplicate."""
        status, answer = self.post(f"hooks/{hook}", body, {**JSON, **headers}, token=False)
        return status, answer if isinstance(answer, str) else answer.get("code") or answer["results"][0]["duplicate"]

    def github(self, body, headers=JSON, kind="push", delivery=None, secret=SECRET, hook="h"):
        body = body.encode() if isinstance(body, str) else body
        signature = "sha256=" + hmac.new(secret.encode(), body, hashlib.sha256).hexdigest()
        own = {"x-hub-signature-256": signature, "x-github-event": kind, "x-github-delivery": delivery or unique()}
        return self.deliver(body, {**headers, **own}, hook)


class StandardWebhooks(HookCase):
    def standard(self, name, secret=SECRET, age=0, sent='{"n": 1}', prefix="webhook"):
        at = seconds_ago(age)
        signature = standardwebhooks.Webhook(secret).sign(name, datetime.fromtimestamp(at, UTC), '{"n": 1}')
        headers = {f"{prefix}-id": name, f"{prefix}-timestamp": at, f"{prefix}-signature": f"v1,b2xk {signature}"}
        return self.deliver(sent, headers)

    @pytest.mark.short
    def test_only_a_fresh_and_right_signature_makes_an_event(self):
        self.assertEqual(self.standard("early"), (404, "hook_not_found"))
        self.hook_by_flags()
        self.assertEqual([self.standard("e"), self.standard("e")], [NEW, DUPLICATE])
        for wrong in [{"secret": OTHER_SECRET}, {"age": 600}, {"age": -600}, {"sent": '{"n": 2}'}]:
            self.assertEqual(self.standard("wrong", **wrong), UNSIGNED, wrong)
        self.assertEqual(self.deliver("{}", {}), UNSIGNED)
        self.assertEqual(self.outcomes("a"), [("e", "fired")])
        self.assertEqual(self.take("a")[0]["payload"], {"n": 1})

    def test_a_hook_names_an_existing_secret(self):
        problem = self.refused(404, "secret_not_found", "PUT", "hooks/h", {"type": "order", "secret": "hunter2"})
        self.assertNotIn("hunter2", str(problem))

    def test_svix_has_its_own_names_for_the_headers(self):
        self.hook_by_flags("--scheme svix")
        self.assertEqual([self.standard("e", prefix="svix"), self.standard("e")], [NEW, DUPLICATE])
        self.assertEqual(self.standard("wrong", OTHER_SECRET, prefix="svix"), UNSIGNED)

    def test_a_key_needs_neither_its_padding_nor_its_prefix(self):
        for n, secret in enumerate([SECRET.rstrip("="), KEY, KEY.rstrip("=")]):
            self.call("PUT", f"secrets/key-{n}", {"value": secret})
            self.hook("standard_webhooks", secret=f"key-{n}")
            self.assertEqual(self.standard(str(n), secret), NEW, secret)

    def test_a_retry_after_the_event_window_is_a_duplicate(self):
        def answer():
            # So short a window leaves the signature one second, which a busy machine may exceed.
            return wait_for("a timely request", lambda: (found := self.standard("e")) != UNSIGNED and found)

        self.node.call("PUT", self.path, {"quota": {"event_window": "2s"}})
        self.hook("standard_webhooks")
        self.assertEqual(answer(), NEW)
        wait_for("the event to expire", lambda: self.inbox()["stored"] == 0)
        self.assertEqual(answer(), DUPLICATE)
        self.assertEqual(self.outcomes("a"), [("e", "fired")])

    @pytest.mark.requires("openssl")
    def test_a_public_key_verifies_ed25519(self):
        def openssl(arguments):
            command = ["openssl", *arguments.split()]
            return subprocess.run(command, cwd=self.directory, capture_output=True, check=True).stdout

        openssl("genpkey -algorithm ed25519 -out sender.pem")
        public = base64.b64encode(openssl("pkey -in sender.pem -pubout -outform der")[-32:]).decode()
        self.call("PUT", "secrets/public", {"value": f"whpk_{public}"})
        self.hook("standard_webhooks", secret="public")
        at = seconds_ago(0)
        (self.directory / "signed").write_text(f"e.{at}.[1]")
        signature = base64.b64encode(openssl("pkeyutl -sign -rawin -inkey sender.pem -in signed")).decode()
        headers = {"webhook-id": "e", "webhook-timestamp": at, "webhook-signature": f"v1a,{signature}"}
        self.assertEqual([self.deliver("[2]", headers), self.deliver("[1]", headers)], [UNSIGNED, NEW])
        # The public key is no secret, so it must not serve as the key of an HMAC.
        for known in (public, base64.b64encode(f"whpk_{public}".encode()).decode()):
            self.assertEqual(self.standard("other", known), UNSIGNED)


def push(files):
    added = [f"vendor/{'deep/' * 20}file-{n}.txt" for n in range(files)]
    commit = {"id": "c1", "message": "Add a + b & 100% of café", "added": added, "removed": []}
    return {"ref": "refs/heads/main", "commits": [commit], "head_commit": commit, "repository": {"name": "shop"}}


def as_form(data):
    return urlencode({"payload": json.dumps(data)})


class GitHub(HookCase):
    def setUp(self):
        super().setUp()
        self.hook("github")

    def test_a_filter_reads_the_payload_of_a_form(self):
        self.listen("a", on(when="event.subject == 'push' && event.data.ref == 'refs/heads/main'"))
        self.assertEqual(self.github(as_form(push(2)), FORM), NEW)
        (lease,) = self.take("a")
        self.assertEqual((lease["payload"], lease["event"].get("truncated")), (push(2), None))

    def test_a_body_may_be_compressed(self):
        self.assertEqual(self.github(gzip.compress(b'{"n": 1}'), {"content-encoding": "gzip"}), NEW)
        self.assertEqual(self.take("a")[0]["payload"], {"n": 1})

    def test_equal_bodies_are_duplicates(self):
        self.assertEqual([self.github("{}", delivery=name) for name in "12"], [NEW, DUPLICATE])
        found = self.take("a")[0]["event"]
        self.assertEqual((found["subject"], found["delivery"]), ("push", "1"))

    def test_the_delivery_id_can_tell_equal_bodies_apart(self):
        self.hook_by_flags("--scheme github --id-header X-GitHub-Delivery")
        answers = [self.github('{"action": "deploy"}', kind="repository_dispatch", delivery=name) for name in "121"]
        self.assertEqual(answers, [NEW, NEW, DUPLICATE])
        self.assertEqual(self.outcomes("a"), [("1", "fired"), ("2", "fired")])

    def assert_cut(self, whole):
        """Expects the run of a push that has as many of its files as fit."""
        (lease,) = self.take("a")
        count = len(lease["payload"]["head_commit"]["added"])
        self.assertEqual(lease["payload"], push(count))
        sizes = [len(json.dumps(push(files), separators=(",", ":"))) for files in (count, count + 1)]
        self.assertTrue(sizes[0] <= PAYLOAD_BYTES < sizes[1], sizes)
        self.assertEqual(int(lease["event"]["truncated"]), len(json.dumps(whole)))

    def test_a_push_of_3000_files_is_cut_to_fit(self):
        for body, headers in [(json.dumps(push(3000)), JSON), (as_form(push(3000)), FORM)]:
            self.assertEqual(self.github(body, headers), NEW)
            self.assert_cut(push(3000))

    @pytest.mark.long
    def test_a_push_of_20_megabytes_is_cut_to_fit(self):
        whole = push(81_000)
        body = json.dumps(whole)
        self.assertGreater(len(body), 20_000_000)
        self.assertEqual([self.github(body, secret="wrong"), self.github(body)], [UNSIGNED, NEW])
        self.assert_cut(whole)

    def test_a_webhook_is_told_that_its_body_is_cut(self):
        target, received = self.receiver()
        self.listen("a", target={"http": target})
        body = json.dumps(push(3000))
        self.github(body)
        self.assertEqual(received.get(timeout=DEADLINE_SECONDS)["campanile-event-truncated"], str(len(body)))


class Refusals(HookCase):
    def refused_so_far(self, count):
        return wait_for(f"{count} refusals", lambda: (hook := self.get("hooks/h")).get("refused", 0) >= count and hook)

    def test_each_refusal_is_counted_and_shown(self):
        self.node.call("PUT", self.path, {"quota": {"live_runs": 1}})
        self.hook("github")
        self.assertEqual([self.github("1"), self.github("1")], [NEW, DUPLICATE])
        self.settle()
        self.assertEqual(self.diagnosis().count("hook h"), 0)
        refusals = [
            ("full", "2", SECRET, 429, "quota_exceeded"),
            ("huge", json.dumps([0] * (9 << 20)), SECRET, 413, "body_too_large"),
            ("no-arrays", json.dumps("x" * PAYLOAD_BYTES), SECRET, 413, "body_too_large"),
            ("wrong", "3", "another secret", 401, "invalid_signature"),
        ]
        for name, body, secret, status, code in refusals:
            self.assertEqual(self.github(body, delivery=name, secret=secret), (status, code), name)
        hook = self.refused_so_far(4)
        self.assertEqual((hook["accepted"], hook["duplicates"], hook["refused"]), (1, 1, 4))
        self.assertEqual([(one["id"], one["code"]) for one in hook["refusals"]], [(r[0], r[-1]) for r in refusals])
        shown = self.cli("hook", "show", "h")
        for one in hook["refusals"]:
            self.assertIn(one["id"], shown)
        self.assertRegex(self.diagnosis(), "hook h .* refused 4 .* signature does not match")
        logged = [line for line in self.node.log.read_text().splitlines() if self.namespace in line]
        self.assertRegex("\n".join(logged), "a hook has refused requests.*signature does not match")

    def test_the_last_20_are_listed_and_outlive_an_edit(self):
        self.hook("github")
        for n in range(25):
            self.github("{}", delivery=str(n), secret="wrong")
        self.call("PUT", "hooks/h", {**self.refused_so_far(25), "labels": {"team": "ci"}})
        hook = self.get("hooks/h")
        self.assertEqual((hook["refused"], [int(one["id"]) for one in hook["refusals"]]), (25, list(range(5, 25))))
        self.call("DELETE", "hooks/h")
        self.hook("github")
        self.assertEqual(self.get("hooks/h").keys() & {"refused", "refusals"}, set())

    def test_an_alert_watches_the_hooks_with_its_labels(self):
        self.call("PUT", "alerts/r", {"when": {"hook_refusals": "1h"}, "match": {"labels": {"team": "ci"}}})
        self.hook("github", "unwatched")
        self.hook("github", "healthy", labels={"team": "ci"})
        self.hook("github", labels={"team": "ci"})
        self.github("{}", secret="wrong", hook="unwatched")
        self.github("{}", hook="healthy")
        self.github("{}", secret="wrong")
        (alert,) = self.alerts("r")
        self.assertEqual(alert["hook"], "h")
        self.assertIn("signature does not match", alert["summary"])
        self.call("DELETE", "hooks/h")
        wait_for("the alert to resolve", lambda: self.get("alerts/r")["alerts"] == [])


class Stripe(HookCase):
    INVOICE = json.dumps({"id": "evt_1", "object": "event", "type": "invoice.paid", "data": {"object": {"id": "in_1"}}})

    def signed(self, secret=SECRET, age=0):
        return stripe.WebhookSignature.generate_signature_header(self.INVOICE, secret, seconds_ago(age))

    def test_the_body_gives_the_id_and_the_subject(self):
        self.hook("stripe")
        answers = [self.deliver(self.INVOICE, {"stripe-signature": self.signed(age=age)}) for age in (60, 0)]
        self.assertEqual(answers, [NEW, DUPLICATE])
        (lease,) = self.take("a")
        self.assertEqual((lease["event"]["id"], lease["event"]["subject"]), ("evt_1", "invoice.paid"))
        self.assertEqual(lease["payload"], json.loads(self.INVOICE))

    def test_one_fresh_and_right_signature_of_version_1_is_needed(self):
        self.hook("stripe")
        for wrong in [self.signed(OTHER_SECRET), self.signed(age=600), self.signed().replace("v1=", "v0="), "v1=00"]:
            self.assertEqual(self.deliver(self.INVOICE, {"stripe-signature": wrong}), UNSIGNED, wrong)
        self.assertEqual(self.deliver("{}", {"stripe-signature": self.signed()}), UNSIGNED)
        rolled = self.signed().replace("v1=", f"v1={'0' * 64},v1=")
        self.assertEqual(self.deliver(self.INVOICE, {"stripe-signature": rolled}), NEW)


class Slack(HookCase):
    def setUp(self):
        super().setUp()
        self.hook("slack")

    def slack(self, body, headers=JSON, secret=SECRET, age=0):
        at = str(seconds_ago(age))
        signature = SignatureVerifier(secret).generate_signature(timestamp=at, body=body)
        return self.deliver(body, {**headers, "x-slack-request-timestamp": at, "x-slack-signature": signature})

    def test_a_signed_url_check_gets_its_challenge_and_makes_no_event(self):
        check = json.dumps({"type": "url_verification", "token": "t", "challenge": "3eZbrw1aB"})
        self.assertEqual(self.slack(check), (200, "3eZbrw1aB"))
        self.assertEqual(self.slack("ssl_check=1&token=t", FORM), (200, ""))
        self.assertEqual([self.slack(check, secret="wrong"), self.slack(check, age=600)], [UNSIGNED] * 2)
        self.assertEqual(self.inbox()["stored"], 0)

    def test_only_the_certificate_check_needs_no_signature(self):
        checks = ["ssl_check=1&token=x", "token=x&ssl_check=1"]
        self.assertEqual([self.deliver(check, FORM) for check in checks], [(200, "")] * 2)
        others = ["", "token=x", "ssl_check=0", "ssl_check=1&command=%2Fdeploy", checks[0] + "x" * 1024]
        self.assertEqual([self.deliver(other, FORM) for other in others], [UNSIGNED] * len(others))
        self.assertEqual(self.slack(checks[0], FORM, secret="wrong"), UNSIGNED)
        self.hook("github", "other")
        self.assertEqual(self.deliver(checks[0], FORM, "other"), UNSIGNED)
        wait_for("only the others to count", lambda: self.get("hooks/h").get("refused") == len(others) + 1)
        self.assertEqual(self.inbox()["stored"], 0)

    def test_a_retried_event_fires_once(self):
        mention = json.dumps({"type": "event_callback", "event_id": "Ev1", "event": {"type": "app_mention"}})
        self.assertEqual([self.slack(mention, age=60), self.slack(mention)], [(200, "")] * 2)
        self.assertEqual(self.outcomes("a"), [("Ev1", "fired")])
        self.assertEqual(self.take("a")[0]["event"]["subject"], "app_mention")

    def test_the_form_of_a_command_or_an_interaction_becomes_an_object(self):
        command = {"command": "/deploy", "text": "café & a+b", "user_id": "U1", "trigger_id": "1.2"}
        click = {"type": "block_actions", "actions": [{"value": "approve"}]}
        for body, payload, subject in [
            (urlencode(command), command, "/deploy"),
            (as_form(click), click, click["type"]),
        ]:
            self.assertEqual(self.slack(body, FORM), (200, ""))
            (lease,) = self.take("a")
            self.assertEqual((lease["payload"], lease["event"]["subject"]), (payload, subject))


def mac(text, algorithm="sha256"):
    return hmac.digest(SECRET.encode(), text.encode(), algorithm)


class Hmac(HookCase):
    def test_each_algorithm_in_hexadecimal_and_in_base64(self):
        encodings = [bytes.hex, lambda raw: raw.hex().upper(), base64.b64encode, base64.urlsafe_b64encode]
        for algorithm in ("sha1", "sha256", "sha512"):
            self.hook("hmac", hmac={"header": "X-Signature", "algorithm": algorithm})
            for n, encode in enumerate(encodings):
                headers = {"x-signature": encode(mac(str(n), algorithm))}
                self.assertEqual([self.deliver("9", headers), self.deliver(str(n), headers)], [UNSIGNED, NEW])
            for wrong in (mac("9", "sha384").hex(), mac("9", algorithm).hex()[:20], ""):
                self.assertEqual(self.deliver("9", {"x-signature": wrong}), UNSIGNED, wrong)
        self.assertEqual(len(self.ledger("a")), 12)

    def test_a_prefix_is_required_and_may_repeat(self):
        self.hook("hmac", hmac={"header": "x-signature", "prefix": "v1="})
        signature = mac("{}").hex()
        given = [signature, f"v1={signature}", f"v1=00,v1={signature}"]
        self.assertEqual([self.deliver("{}", {"x-signature": one}) for one in given], [UNSIGNED, NEW, DUPLICATE])

    def test_a_timestamp_is_signed_and_fresh(self):
        def answer(at, signed_at=None):
            return self.deliver("{}", {"x-signature": mac(f"{signed_at or at}.{{}}").hex(), "x-time": at})

        self.hook("hmac", hmac={"header": "x-signature", "timestamp_header": "x-time"})
        now = seconds_ago(0)
        old = seconds_ago(600)
        for at in (now, now * 1000, datetime.fromtimestamp(now, UTC).isoformat()):
            self.assertEqual(answer(at), NEW, at)
        self.assertEqual([answer(old), answer(old * 1000), answer(now, old), answer("soon")], [UNSIGNED] * 4)

    def test_flags_describe_what_is_signed(self):
        self.hook_by_flags(
            "--scheme hmac --algorithm sha512 --signature-header x-signature --signature-prefix sha512= "
            "--id-header x-id --timestamp-header x-time --signed {id}:{timestamp}:{body}"
        )
        at = seconds_ago(0)
        headers = {"x-signature": "sha512=" + mac(f"e:{at}:[]", "sha512").hex(), "x-time": at}
        self.assertEqual([self.deliver("[]", {**headers, "x-id": name}) for name in "fe"], [UNSIGNED, NEW])
        self.assertEqual(self.outcomes("a"), [("e", "fired")])
        self.cli("diff", "-f", "-", stdin=self.cli("export"))

    def test_a_bad_definition_names_its_field(self):
        for field, fields in [
            ("hmac", {}),
            ("hmac", {"scheme": "github", "hmac": {"header": "x"}}),
            ("hmac.header", {"hmac": {"header": "x y"}}),
            ("hmac.algorithm", {"hmac": {"header": "x", "algorithm": "md5"}}),
            ("hmac.prefix", {"hmac": {"header": "x", "prefix": ""}}),
            ("hmac.timestamp_header", {"hmac": {"header": "x", "timestamp_header": ""}}),
            ("hmac.signed", {"hmac": {"header": "x", "signed": "{body}."}}),
            ("hmac.signed", {"hmac": {"header": "x", "signed": "{url}{body}"}}),
            ("hmac.signed", {"hmac": {"header": "x", "signed": "{id}{body}"}}),
            ("hmac.signed", {"hmac": {"header": "x", "signed": "{timestamp}{body}"}}),
            ("hmac.signed", {"hmac": {"header": "x", "signed": "{body}", "timestamp_header": "t"}}),
            ("id_header", {"hmac": {"header": "x"}, "id_header": "x:"}),
        ]:
            hook = {"type": "order", "scheme": "hmac", "secret": "key", **fields}
            problem = self.node.send("PUT", f"{self.path}/hooks/h", hook)[1]
            self.assertEqual((problem.get("code"), problem.get("field")), ("invalid_field", field), problem)
