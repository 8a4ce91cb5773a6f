"""Signatures and fencing tokens, and the FastAPI example with a real node's webhooks."""

import base64
import hmac
import socket
import time
import unittest

import httpx

from campanile import FencingGuard, SignatureError, StaleTokenError, Webhook, verify_webhook
from sdk_support import SDK, Case
from support.harness import DEADLINE_SECONDS, HOST, free_ports, wait_for

KEY = bytes(range(32))
SECRET = "whsec_" + base64.b64encode(KEY).decode()
OTHER_SECRET = "whsec_" + base64.b64encode(bytes(32)).decode()
BODY = b'{"format": "pdf"}'


def signed_headers(age=0, run="r1", token=7):
    timestamp = str(int(time.time()) - age)
    signature = base64.b64encode(hmac.digest(KEY, f"id.{timestamp}.".encode() + BODY, "sha256")).decode()
    return {
        "Webhook-Id": "id",
        "Webhook-Timestamp": timestamp,
        "Webhook-Signature": f"v1,b2xk v1,{signature}",
        "Campanile-Task": "report",
        "Campanile-Run-Id": run,
        "Campanile-Attempt": "2",
        "Campanile-Fencing-Token": str(token),
    }


class Helpers(unittest.TestCase):
    def test_any_signature_of_any_secret_counts(self):
        webhook = verify_webhook(signed_headers(), BODY, [OTHER_SECRET, SECRET])
        self.assertEqual(webhook, Webhook(id="id", task="report", run_id="r1", attempt=2, fencing_token=7))

    def test_wrong_old_and_malformed_requests_are_rejected(self):
        for headers, body, secret in (
            (signed_headers(), BODY + b" ", SECRET),
            (signed_headers(), BODY, OTHER_SECRET),
            (signed_headers(), BODY, []),
            (signed_headers(age=3600), BODY, SECRET),
            (signed_headers(age=-3600), BODY, SECRET),
            (signed_headers(token="many"), BODY, SECRET),
            ({**signed_headers(), "Webhook-Id": "other"}, BODY, SECRET),
            ({**signed_headers(), "Webhook-Signature": "v1,ü"}, BODY, SECRET),
            ({}, BODY, SECRET),
        ):
            with self.subTest(headers=headers), self.assertRaises(SignatureError):
                verify_webhook(headers, body, secret)
        self.assertEqual(verify_webhook(signed_headers(age=3600), BODY, SECRET, tolerance=7200).id, "id")

    def test_an_invalid_secret_is_the_programs_error(self):
        for secret in ("", "whsec_", "whsec_!", SECRET.removeprefix("whsec_")):
            self.assertRaisesRegex(ValueError, "whsec_", verify_webhook, signed_headers(), BODY, secret)

    def test_the_guard_compares_tokens_within_a_run_and_forgets_the_oldest_run(self):
        guard = FencingGuard(capacity=2)
        for run, token in (("a", 5), ("a", 5), ("b", 2), ("a", 6), ("c", 1)):
            guard.check(run, token)
        self.assertRaises(StaleTokenError, guard.check, "a", 5)
        self.assertRaises(StaleTokenError, guard.check, "a", 5)
        guard.check("b", 1)


class Example(Case):
    def test_the_fastapi_example(self):
        (port,) = free_ports(1)
        server = ["-m", "uvicorn", "receiver:app", "--app-dir", SDK / "examples", "--log-level", "warning"]
        self.spawn(*server, "--host", HOST, "--port", str(port), WEBHOOK_SECRET=SECRET)

        def is_listening():
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        def deliver(secret):
            target = {"http": {"url": url, "signing_secret": secret, "capture": True}}
            self.client.put_task("report", target=target, retry={"max_attempts": 1})
            return self.client.trigger("report", {"format": "pdf"})["run"]

        wait_for("the receiver", is_listening)
        url = f"http://{HOST}:{port}/reports"
        run = self.ended(deliver(SECRET))
        self.assertRegex(run["output"]["report"], rf"^{run['occurrence_id']}.*\.pdf$")
        self.assertEqual(self.ended(deliver(OTHER_SECRET), "failed")["attempts"][0]["status"], 401)
        stale = signed_headers(run=run["id"], token=run["fencing_token"] - 1)
        response = httpx.post(url, headers=stale, content=BODY, timeout=DEADLINE_SECONDS, trust_env=False)
        self.assertEqual(response.status_code, 409)
