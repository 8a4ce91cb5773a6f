"""Tokens that are retired or made by other tokens, secrets that are restricted to hosts, and access to history."""

import base64
import json
import shutil
import subprocess

import pytest

from support.case import QUEUE, Case
from support.harness import DEFAULT, HOST


class Access(Case):
    @pytest.mark.short
    def test_a_replaced_first_token_works_on_no_node(self):
        self.start(count=3)
        keys = self.directory / "keys"
        keys.mkdir()
        shutil.copy(self.directory / "tokens.toml", keys)
        self.cli("token", "replace", "--keys", str(keys))
        new = (keys / "admin.token").read_text().strip()
        self.assertNotEqual((keys / "tokens.toml").read_text(), (self.directory / "tokens.toml").read_text())
        for node in self.nodes:
            self.assertEqual(node.send("PUT", f"{DEFAULT}/tasks/a", {"target": QUEUE})[0], 401)
            node.token = new
            node.call("PUT", f"{DEFAULT}/tasks/a", {"target": QUEUE})

    def make(self, maker, name, role, **fields):
        status, answer = self.send_as(maker, "POST", "/v1/tokens", {"name": name, "grants": [{"role": role}], **fields})
        return answer["secret"] if status == 201 else status

    def test_a_role_forbids_tokens_that_outlive_their_maker(self):
        self.start()
        self.cli("role", "set", "open", "access")
        self.cli("role", "set", "brief", "access", "--tokens-expire-with-maker")
        maker = self.make(self.token, "ci", "brief", expires_in="1h")
        self.assertEqual(self.make(maker, "a", "brief"), 403)
        self.assertEqual(self.make(maker, "a", "open", expires_in="1m"), 403)
        lifted = {"rights": ["access"], "tokens_expire_with_maker": False}
        self.assertEqual(self.send_as(maker, "PUT", "/v1/roles/brief", lifted)[0], 403)
        self.assertIsInstance(self.make(maker, "a", "brief", expires_in="1m"), str)

    def test_revoking_by_maker_takes_all_descendants(self):
        self.start()
        token = self.token
        for name in ("root", "ci", "child", "grandchild"):
            token = self.make(token, name, "admin")
        self.cli("token", "revoke", "child")
        self.cli("token", "revoke", "--made-by", "token:ci")
        self.assertEqual([token["name"] for token in self.node.get("/v1/tokens")["items"]], ["ci", "root"])

    @pytest.mark.short
    def test_a_secret_goes_only_to_its_hosts(self):
        self.start("--exec-shell")
        target, received = self.receiver()
        headers = {"authorization": "{{ secrets.db }}", "x-jwt": "hush"}
        self.put("a", {"http": {**target, "headers": headers}}, retry={"max_attempts": 1})
        self.assertNotIn("hush", str(self.node.get(f"{DEFAULT}/tasks/a")))
        self.assertIn("use_secret", self.cli("audit", "--to", "db"))
        self.cli("secret", "set", "db", "--host", "db.example", stdin="old")
        self.cli("secret", "set", "db", stdin="rotated")
        self.assertIn("may only go to db.example", str(self.ended("a", "failed")))
        self.cli("secret", "set", "db", "--host", HOST, stdin="\ufeffvalue\r\n")
        self.ended("a", "succeeded")
        sent = received.get(timeout=60)
        self.assertEqual((sent["authorization"], sent["x-jwt"]), ("value", "hush"))
        command = {"argv": ["true"], "shell": True, "env": {"DB": "{{ secrets.db }}"}}
        self.put("b", {"exec": command}, retry={"max_attempts": 1})
        self.assertIn("not to a command", str(self.ended("b", "failed")))


class History(Case):
    TASK = f"{DEFAULT}/tasks/a"

    def token_of(self, role):
        return self.node.call("POST", "/v1/tokens", {"name": role, "grants": [{"role": role}]})["secret"]

    def test_a_viewer_cannot_roll_back_backfill_or_write_calendars(self):
        self.start()
        for payload in (1, 2):
            self.put("a", schedules=[{"cron": "0 0 1 1 *"}], payload=payload)
        calendar = f"{DEFAULT}/calendars/work"
        days = {"weekdays": ["mon-fri"]}
        self.node.call("PUT", calendar, days)
        viewer = self.token_of("viewer")
        submitter = self.token_of("submitter")
        past = {"from": "2020-01-01T00:00:00Z", "to": "2020-06-01T00:00:00Z"}
        for path in (f"{self.TASK}/versions/1", f"{self.TASK}/backfills", calendar, f"{DEFAULT}/runs"):
            self.assertEqual(self.send_as(viewer, "GET", path)[0], 200, path)
        self.assertEqual(self.send_as(viewer, "POST", f"{self.TASK}/backfills/preview", past)[0], 200)
        # Each status shows that the viewer's request before it changed nothing.
        for method, path, body, status, expected in (
            ("POST", f"{self.TASK}/rollback", {"version": 1}, 200, {"change": "updated", "version": 3}),
            ("POST", f"{self.TASK}/backfills", past, 202, {"id": 1, "total": 1, "by": "token:submitter"}),
            ("POST", f"{self.TASK}/backfills/1/cancel", None, 200, {"id": 1}),
            ("PUT", calendar, {"weekdays": ["sat"]}, 200, {"change": "updated"}),
            ("DELETE", calendar, None, 204, {}),
        ):
            self.assertEqual(self.send_as(viewer, method, path, body)[0], 403, path)
            allowed, answer = self.send_as(submitter, method, path, body)
            self.assertEqual((allowed, {key: answer.get(key) for key in expected}), (status, expected), answer)

    def test_a_rollback_to_a_command_needs_exec(self):
        self.start()
        self.put("a", {"exec": {"argv": ["/usr/bin/true"]}})
        self.put("a")
        status, answer = self.send_as(self.token_of("submitter"), "POST", f"{self.TASK}/rollback", {"version": 1})
        self.assertEqual((status, "exec" in answer["detail"]), (403, True), answer)
        self.assertEqual(self.node.get(self.TASK)["version"], 2)
        self.node.call("POST", f"{self.TASK}/rollback", {"version": 1})
        self.assertIn("exec", self.node.get(self.TASK)["target"])

    def test_versions_hide_secrets_and_a_rollback_restores_them(self):
        self.start()
        target, received = self.receiver()
        for value in ("first-hush", "second-hush"):
            self.put("a", {"http": {**target, "headers": {"authorization": value}}})
        for version in (1, 2):
            headers = self.node.get(f"{self.TASK}/versions/{version}")["target"]["http"]["headers"]
            self.assertEqual(headers, {"authorization": "whsec_***"})
        self.assertNotIn("hush", self.cli("task", "history", "a") + self.cli("task", "diff", "a", "1", "2"))
        planned = self.node.call("POST", f"{self.TASK}/rollback?dry_run=true", {"version": 1})
        named = [(warning["code"], warning["field"]) for warning in planned["warnings"]]
        self.assertEqual(named, [("hidden_value_changes", "target.http.headers.authorization")])
        self.assertNotIn("hush", str(planned))
        for change, warnings in (("updated", planned["warnings"]), ("unchanged", None)):
            written = self.node.call("POST", f"{self.TASK}/rollback", {"version": 1})
            self.assertEqual((written["change"], written.get("warnings")), (change, warnings))
        self.ended("a", "succeeded")
        self.assertEqual(received.get(timeout=60)["authorization"], "first-hush")

    def test_history_names_the_token_and_not_the_claimed_user(self):
        self.start()
        self.put("a", payload=1)
        token = self.token_of("submitter")
        headers = {"authorization": f"Bearer {token}", "campanile-user": "anna", "campanile-reason": "a fix"}
        self.node.call("PUT", self.TASK, {"target": QUEUE, "payload": 2}, headers)
        self.node.call("POST", f"{self.TASK}/pause", None, headers)
        versions = [(one["by"], one.get("reason")) for one in self.node.get(f"{self.TASK}/versions")["items"]]
        self.assertEqual(versions, [("token:submitter", "a fix"), ("file:admin", None)])
        [pause] = self.node.get(f"{self.TASK}/pauses")["items"]
        self.assertEqual((pause["paused_by"], pause["reason"]), ("token:submitter", "a fix"))


def base64url(data):
    return base64.urlsafe_b64encode(data).decode()


@pytest.mark.requires("openssl")
class Issuers(Case):
    def openssl(self, arguments):
        return subprocess.run(
            ["openssl", *arguments.split()], cwd=self.directory, capture_output=True, check=True
        ).stdout

    def jwt(self, **claims):
        parts = ({"alg": "EdDSA", "kid": "k"}, {"iss": "i", "sub": "anna", "exp": 4_000_000_000, **claims})
        signed = ".".join(base64url(json.dumps(part).encode()).rstrip("=") for part in parts)
        (self.directory / "signed").write_text(signed)
        return f"{signed}.{base64url(self.openssl('pkeyutl -sign -inkey key.pem -rawin -in signed')).rstrip('=')}"

    def test_claims_and_keys_as_issuers_write_them(self):
        self.openssl("genpkey -algorithm ed25519 -out key.pem")
        padded = base64url(self.openssl("pkey -in key.pem -pubout -outform DER")[-32:])
        key = {"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": padded}
        (self.directory / "keys.json").write_text(json.dumps({"keys": [key, key]}))
        (self.directory / "issuers.toml").write_text(
            "[corp]\nissuer = 'i'\nkeys = 'keys.json'\naudience = 'app'\naudience_claim = 'client_id'\n"
            "groups = 'https://corp.example/groups'\n"
            "require.repository = 'corp/*'\ngrants.ops = [{ role = 'viewer' }]\n"
        )
        self.start("--issuers", "issuers.toml")
        claims = {"client_id": "app", "repository": "corp/app", "https://corp.example/groups": ["ops"]}
        for change, status, says in (
            ({}, 200, "leader"),
            ({"repository": "other/app"}, 401, "repository"),
            ({"client_id": "other"}, 401, "not for"),
            ({"https://corp.example/groups": ["dev"]}, 403, "has grants"),
        ):
            answer = self.send_as(self.jwt(**{**claims, **change}), "GET", "/v1/cluster")
            self.assertEqual((answer[0], says in str(answer[1])), (status, True), answer)
