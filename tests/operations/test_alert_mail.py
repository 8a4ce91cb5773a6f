"""Notifications by mail, against aiosmtpd on loopback, and the end of a failed command's output."""

import base64
import email
import email.policy
import json
import re
import socket
import ssl
import subprocess
import tempfile
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from support.alerts import FAILED, AlertCase
from support.harness import BINARY, DEADLINE_SECONDS, HOST, free_ports, wait_for
from support.workflows import FAIL, succeed

PASSWORD = "hush wörd"
ADDRESSES = {"from": "campanile@example.com", "to": ["ops@example.com", "dev@example.com"]}
LOGIN = {"username": "campanile", "password": "{{ secrets.smtp }}"}
TOKEN = "hush-token"
COMMANDS = ("--exec-allow", "/bin/*,/usr/bin/*", "--exec-shell")
TAIL_BYTES = 4096


class Mailbox:
    """A handler of aiosmtpd. It refuses the recipients in `unknown`, and answers a mail with `reply`."""

    def __init__(self, url):
        self.url = url
        self.reply = "250 OK"
        self.unknown = []
        self.envelopes = []
        self.logins = []
        self.refused_ids = []
        self.greylisted = []
        self.greetings = []

    def authenticate(self, server, session, envelope, mechanism, login):
        self.logins.append(mechanism)
        return AuthResult(success=(login.login, login.password) == (b"campanile", PASSWORD.encode()), handled=False)

    async def auth_XOAUTH2(self, server, arguments):
        self.logins.append("XOAUTH2")
        response = base64.b64decode(arguments[1]) if arguments[1:] else await server.challenge_auth("")
        is_valid = re.fullmatch(f"user=campanile\1auth=Bearer ({TOKEN})+\1\1", response.decode()) is not None
        if not is_valid:
            await server.challenge_auth('{"status": "401"}')
        return AuthResult(success=is_valid, handled=False)

    async def handle_RCPT(self, server, session, envelope, address, options):
        self.greetings.append(session.host_name)
        if address in self.unknown:
            return "550 no such user"
        if address in self.greylisted:
            return "451 greylisted"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        reply = self.reply
        if reply.startswith("250"):
            self.envelopes.append(envelope)
        else:
            self.refused_ids.append(email.message_from_bytes(envelope.content)["message-id"])
        return reply

    def mails(self, count):
        """Waits for this many mails, and returns all."""
        wait_for(f"{count} mails", lambda: len(self.envelopes) >= count)
        return [email.message_from_bytes(one.content, policy=email.policy.default) for one in self.envelopes]

    def statuses(self, recipient):
        pairs = zip(self.mails(0), self.envelopes, strict=False)
        return [mail["subject"].split()[0] for mail, envelope in pairs if recipient in envelope.rcpt_tos]


def text(mail):
    return mail.get_content().replace("\r\n", "\n")


def shell(script, **fields):
    return {"exec": {"argv": ["/bin/sh", "-c", script], **fields}}


@pytest.mark.requires("openssl")
class Mail(AlertCase):
    @classmethod
    def setUpClass(cls):
        cls.keys = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=mail"
        for name in ("trusted", "stranger"):
            command = f"{request} -addext subjectAltName=IP:{HOST} -keyout {name}.key -out {name}.pem"
            subprocess.run(command.split(), cwd=cls.keys, check=True, capture_output=True)
        (cls.keys / "tls.toml").write_text(f"['{HOST}']\nca = '{cls.keys}/trusted.pem'\n")
        cls.node_arguments = (*COMMANDS, "--webhook-tls", str(cls.keys / "tls.toml"))
        super().setUpClass()

    def setUp(self):
        super().setUp()
        self.call("PUT", "secrets/smtp", {"value": PASSWORD})

    def server(self, tls="starttls", certificate="trusted", port=None, **options):
        """Starts a mail server. With STARTTLS, it requires that and a login."""
        port = port or free_ports(1)[0]
        mailbox = Mailbox(f"{'smtps' if tls == 'smtps' else 'smtp'}://{HOST}:{port}")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.keys / f"{certificate}.pem", self.keys / f"{certificate}.key")
        options |= {
            "starttls": {"tls_context": context, "require_starttls": True, "auth_required": True},
            "smtps": {"ssl_context": context, "auth_require_tls": False},
            None: {"auth_require_tls": False},
        }[tls]
        options |= {"authenticator": mailbox.authenticate, "server_hostname": "mail.example.com"}
        controller = Controller(mailbox, HOST, port, ready_timeout=DEADLINE_SECONDS, **options)
        controller.start()
        self.addCleanup(controller.stop)
        return mailbox

    def mail_rule(self, url, mail=LOGIN, name="a", **fields):
        return self.rule(name=name, notify={"url": url, "mail": ADDRESSES | mail, **fields})

    def fail_command(self, script, **fields):
        self.put("t", shell(script, **fields), retry={"max_attempts": 1})
        return self.finished(self.trigger("t"), "failed")

    def test_a_failed_command_is_mailed_with_its_output(self):
        mailbox = self.server()
        self.mail_rule(mailbox.url)
        self.call("PUT", "secrets/db", {"value": "hush-database"})
        run = self.fail_command('echo "login with $DB"; exit 3', env={"DB": "{{ secrets.db }}"})
        [mail] = mailbox.mails(1)
        [envelope] = mailbox.envelopes
        self.assertEqual((envelope.mail_from, envelope.rcpt_tos), (ADDRESSES["from"], ADDRESSES["to"]))
        self.assertEqual((mail["from"], mail["to"]), (ADDRESSES["from"], ", ".join(ADDRESSES["to"])))
        self.assertEqual(mail["subject"], f"[FIRING] {self.namespace}/a, task t")
        self.assertEqual((mail["auto-submitted"], mail["date"].defects, mail.defects), ("auto-generated", (), []))
        self.assertRegex(
            text(mail), rf"run {run['id']} failed: .*3(?s:.*)The output ended with:\n\nlogin with \*\*\*\n"
        )
        self.put("t")
        self.execute(succeed())
        resolved = mailbox.mails(2)[1]
        self.assertEqual(resolved["subject"], f"[RESOLVED] {self.namespace}/a, task t")
        self.assertNotIn("output", text(resolved))
        self.assertNotEqual(resolved["message-id"], mail["message-id"])
        self.assertNotIn("hush", json.dumps(self.get("alerts")) + self.cli("export") + self.node.log.read_text())

    def test_a_one_time_command_is_mailed_with_its_output(self):
        mailbox = self.server()
        self.mail_rule(mailbox.url)
        task = {"target": shell("echo sorry; exit 1"), "schedules": [{"delay": "1ms"}], "retry": {"max_attempts": 1}}
        self.call("POST", "tasks", task)
        self.assertIn("The output ended with:\n\nsorry\n", text(mailbox.mails(1)[0]))

    def test_the_text_of_a_task_stays_text(self):
        mailbox = self.server()
        self.mail_rule(mailbox.url)
        lines = [".", "..", ".hidden", "RCPT TO:<other@example.com>", "=41 =?utf-8?B?QQ==?=", "space ", "\ttab\t"]
        lines += ["Größe 失败 🔔" * 20, "x" * 72 + "." * 80, "y" * 1500, "end"]
        error = "größe\r\nBcc: other@example.com\r\n\r\n.\r\nQUIT"
        self.execute(FAIL | {"error": error, "stack": "\n".join(lines)})
        self.rule_with(firing=1, unsent=None, error=None)
        [mail] = mailbox.mails(1)
        [envelope] = mailbox.envelopes
        self.assertEqual((envelope.rcpt_tos, mail["bcc"]), (ADDRESSES["to"], None))
        self.assertEqual(mail["subject"], f"[FIRING] {self.namespace}/a, task t")
        self.assertRegex(text(mail), r"größe\s+Bcc: other@example.com\s+\.\s+QUIT")
        self.assertIn("\n".join(lines), text(mail))
        self.assertTrue(envelope.content.isascii())
        self.assertLessEqual(max(map(len, envelope.content.split(b"\r\n\r\n", 1)[1].splitlines())), 76)

    def test_many_alerts_are_one_mail(self):
        mailbox = self.server()
        self.fail_tasks(10)
        self.mail_rule(mailbox.url)
        self.rule_with(firing=10, unsent=None)
        [mail] = mailbox.mails(1)
        self.assertEqual(mail["subject"], f"[FIRING] {self.namespace}/a, task job-0, and 9 more")
        self.assertEqual(text(mail).count("boom"), 10)

    def test_each_kind_of_connection_and_login(self):
        for options, mail, logins in [
            ({}, LOGIN, ["PLAIN"]),
            ({"auth_exclude_mechanism": ["PLAIN"]}, LOGIN, ["LOGIN"]),
            ({"tls": "smtps"}, LOGIN, ["PLAIN"]),
            ({"tls": None}, {"plaintext": True}, []),
        ]:
            with self.subTest(options=options):
                mailbox = self.server(**options)
                self.mail_rule(mailbox.url, mail)
                self.assertEqual(self.send_test(), {"delivered": True})
                self.assertIn("this is a test", text(mailbox.mails(1)[0]))
                self.assertEqual(mailbox.logins, logins)

    def test_nothing_is_sent_without_trusted_tls(self):
        for options, error in [
            ({"tls": None}, "does not offer STARTTLS"),
            ({"certificate": "stranger"}, "certificate"),
            ({"tls": "smtps", "certificate": "stranger"}, "certificate"),
        ]:
            with self.subTest(options=options):
                mailbox = self.server(**options)
                self.mail_rule(mailbox.url)
                self.assertIn(error, self.send_test()["error"])
                self.assertEqual((mailbox.logins, mailbox.envelopes), ([], []))

    def test_the_hosts_of_the_password_and_the_network_rules_apply(self):
        mailbox = self.server()
        self.mail_rule(mailbox.url)
        self.call("PUT", "secrets/smtp", {"value": PASSWORD, "hosts": ["mail.example.com"]})
        self.assertIn("may only go to mail.example.com", self.send_test()["error"])
        self.call("PUT", "secrets/smtp", {"value": PASSWORD, "hosts": [mailbox.url.removeprefix("smtp://")]})
        self.assertEqual(self.send_test(), {"delivered": True})
        self.cli("namespace", "networks", self.namespace, "--deny", f"{HOST}/32")
        self.assertRegex(self.send_test()["error"], "denie|not allowed|may not")
        self.assertEqual(len(mailbox.logins), 1)

    def test_a_mail_waits_for_the_right_password(self):
        mailbox = self.server()
        self.call("PUT", "secrets/smtp", {"value": "hush-wrong"})
        self.mail_rule(mailbox.url)
        self.execute(FAIL)
        self.assertNotIn("hush", self.error("the mail server refused the login: 535"))
        self.call("PUT", "secrets/smtp", {"value": PASSWORD})
        self.assertIn("boom", text(mailbox.mails(1)[0]))

    def test_a_wrong_password_is_tried_once_for_all_rules_and_again_by_a_test(self):
        mailbox = self.server()
        self.call("PUT", "secrets/smtp", {"value": "hush-wrong"})
        for name in "abc":
            self.mail_rule(mailbox.url, name=name, rate="100/s")
        self.execute(FAIL)
        error = self.error("535")
        self.assertIn("tried only every 5 minutes", error)
        for name in "bc":
            self.rule_with(name, error=error)
        self.pass_rounds()
        self.assertEqual(mailbox.logins, ["PLAIN"])
        self.assertIn("535", self.send_test()["error"])
        self.assertEqual(mailbox.logins, ["PLAIN"] * 2)

    def oauth2(self, token=TOKEN):
        """Starts a provider that issues this token. Returns it, and the settings for a login."""
        provider = self.new_receiver()
        provider.reply = json.dumps({"access_token": token}).encode()
        client = {"token_url": provider.url, "client_id": "id", "client_secret": "{{ secrets.smtp }}"}
        return provider, {"username": "campanile", "oauth2": client}

    def test_only_an_offered_method_is_used(self):
        for excluded, login, error in [
            (["PLAIN", "LOGIN"], LOGIN, "only by XOAUTH2; set `oauth2`"),
            (["XOAUTH2"], self.oauth2()[1], "only by LOGIN, PLAIN; `oauth2` needs XOAUTH2"),
            (["PLAIN", "LOGIN", "XOAUTH2"], LOGIN, "offers no login"),
        ]:
            with self.subTest(excluded=excluded):
                self.mail_rule(self.server(auth_exclude_mechanism=excluded).url, login)
                self.assertIn(error, self.send_test()["error"])

    def test_a_token_is_replaced_after_a_refusal_and_then_reused(self):
        mailbox = self.server(auth_exclude_mechanism=["PLAIN", "LOGIN"])
        provider, login = self.oauth2("hush-revoked")
        self.mail_rule(mailbox.url, login)
        self.assertIn("refused the login: 535", self.send_test()["error"])
        # This one is too long for the line of the command.
        provider.reply = json.dumps({"access_token": TOKEN * 50}).encode()
        self.assertEqual(self.send_test(), {"delivered": True})
        self.execute(FAIL)
        self.assertIn("boom", text(mailbox.mails(2)[1]))
        self.assertEqual((mailbox.logins, len(provider.requests)), (["XOAUTH2"] * 3, 2))
        self.assertNotIn("hush", json.dumps(self.get("alerts")) + self.node.log.read_text())
        for url in (mailbox.url, provider.url):
            self.call("PUT", "secrets/smtp", {"value": PASSWORD, "hosts": [url.split("//")[1]]})
            self.assertIn("may only go to", self.send_test()["error"])

    def test_flags_set_the_token_login_and_the_greeting(self):
        mailbox = self.server()
        provider, _ = self.oauth2()
        flags = f"--notify {mailbox.url} --mail-from a@example.com --mail-to b@example.com --mail-ehlo jobs.test"
        flags += f" --mail-user campanile --mail-secret smtp --mail-token-url {provider.url} --mail-client-id id"
        self.cli("alert", "put", "a", "--when", "missed", *flags.split(), "--mail-scope", "send")
        self.assertEqual(self.send_test(), {"delivered": True})
        self.assertEqual((mailbox.logins, mailbox.greetings), (["XOAUTH2"], ["jobs.test"]))
        self.assertEqual(provider.accepted, ["grant_type=client_credentials&scope=send"])
        self.cli("diff", "-f", "-", stdin=self.cli("export"))

    def test_a_temporary_refusal_is_retried_and_a_permanent_one_is_passed(self):
        mailbox = self.server()
        mailbox.reply = "451 try again"
        self.mail_rule(mailbox.url)
        self.execute(FAIL)
        self.error("451 try again")
        mailbox.reply = "550 5.4.5 enough for today"
        self.assertNotIn("given up", self.error("550 5.4.5"))
        mailbox.reply = "554 spam"
        self.error("given up: the mail server refused the mail: 554 spam")
        self.assertEqual(len(set(mailbox.refused_ids)), 1)
        mailbox.reply = "250 OK"
        self.execute(succeed())
        self.assertIn("[RESOLVED]", mailbox.mails(1)[0]["subject"])
        rule = self.rule_with(unsent=None, error=None)
        self.assertEqual(rule["given_up"]["count"], 1)
        self.assertRegex(self.cli("alert", "get", "a"), "given up.* 1, .*554 spam")
        self.assertRegex(self.doctor(), "given up 1 notification, .*554 spam")
        self.assertEqual(self.call("PUT", "alerts/a", rule)["change"], "unchanged")

    def test_an_unknown_recipient_does_not_keep_the_mail_from_the_others(self):
        mailbox = self.server()
        mailbox.unknown = ADDRESSES["to"]
        self.mail_rule(mailbox.url)
        self.execute(FAIL)
        self.error("550 no such user")
        self.rule_with(unsent=1)
        mailbox.unknown = ["ops@example.com"]
        self.assertIn("ops@example.com: 550", self.rule_with(unsent=None)["error"])
        self.assertEqual([envelope.rcpt_tos for envelope in mailbox.envelopes], [["dev@example.com"]])

    def test_a_recipient_that_is_put_off_gets_the_mail_later_and_holds_up_nobody(self):
        mailbox = self.server()
        mailbox.greylisted = ["ops@example.com"]
        self.mail_rule(mailbox.url)
        self.fire_and_resolve()
        mailbox.mails(2)
        # A rule sends one mail at a time, so a further retry shows that the last mail has been recorded.
        tries = len(mailbox.greetings)
        wait_for("a retry", lambda: len(mailbox.greetings) > tries)
        self.assertIn("ops@example.com: 451", self.rule_with(unsent=2)["error"])
        self.node.kill()
        mailbox.greylisted = []
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.rule_with(unsent=None, error=None, given_up=None)
        for recipient in ADDRESSES["to"]:
            self.assertEqual(mailbox.statuses(recipient), ["[FIRING]", "[RESOLVED]"])

    def test_nothing_waits_for_a_recipient_who_has_left_the_rule(self):
        mailbox = self.server()
        mailbox.greylisted = ["ops@example.com"]
        self.mail_rule(mailbox.url)
        self.execute(FAIL)
        self.error("451")
        self.mail_rule(mailbox.url, LOGIN | {"to": ["dev@example.com"]})
        self.rule_with(unsent=None, error=None)
        self.assertEqual([envelope.rcpt_tos for envelope in mailbox.envelopes], [["dev@example.com"]])

    def test_a_server_that_is_down_loses_nothing(self):
        [port] = free_ports(1)
        self.mail_rule(f"smtp://{HOST}:{port}")
        self.fire_and_resolve()
        self.error("refused")
        self.assertEqual(
            [mail["subject"].split()[0] for mail in self.server(port=port).mails(2)], ["[FIRING]", "[RESOLVED]"]
        )

    def test_servers_that_never_answer_delay_nothing(self):
        """There are more of them than rules that the leader serves at once."""
        names = [f"mail-{n}" for n in range(70)]
        for name in names:
            silent = self.enterContext(socket.create_server((HOST, 0)))
            self.mail_rule(f"smtp://{HOST}:{silent.getsockname()[1]}", name=name)
        self.execute(FAIL)
        self.rule_with(names[-1], firing=1)
        self.rule(name="webhook")
        self.assert_fires("boom")
        self.execute(succeed())
        self.sink.bodies(2)
        errors = {rule["error"] for rule in self.get("alerts")["items"] if "error" in rule}
        self.assertEqual(errors, set(), "the webhook has waited until a mail timed out")

    def test_flags_and_files_give_the_same_rule(self):
        mailbox = self.server()
        flags = ["--notify", mailbox.url, "--mail-from", ADDRESSES["from"], "--mail-to", ",".join(ADDRESSES["to"])]
        self.cli("alert", "put", "a", "--when", "missed", *flags, "--mail-user", "campanile", "--mail-secret", "smtp")
        self.assertEqual(self.get("alerts/a")["notify"]["mail"], ADDRESSES | LOGIN)
        self.assertIn("mail to ops@example.com, dev@example.com", self.cli("alert", "get", "a"))
        self.assertIn("delivered", self.cli("alert", "test", "a"))
        self.cli("diff", "-f", "-", stdin=self.cli("export"))
        self.assertEqual(self.mail_rule(mailbox.url, LOGIN | {"password": {"secret": "smtp"}})["change"], "updated")
        self.assertEqual(self.get("alerts/a")["notify"]["mail"], ADDRESSES | LOGIN)

    def test_an_invalid_rule_names_the_field(self):
        address = f"{HOST}:{free_ports(1)[0]}"
        _, login = self.oauth2()
        for field, notify, mail in [
            ("mail", {}, LOGIN | login),
            ("mail", {}, {"oauth2": login["oauth2"]}),
            ("mail.oauth2.client_secret", {}, login | {"oauth2": login["oauth2"] | {"client_secret": "hush"}}),
            ("mail.oauth2.token_url", {}, login | {"oauth2": login["oauth2"] | {"token_url": "token"}}),
            ("mail.plaintext", {}, login | {"plaintext": True}),
            ("mail.ehlo", {}, {"ehlo": ""}),
            ("mail.ehlo", {}, {"ehlo": "jobs\r\nQUIT"}),
            ("mail", {"mail": None}, {}),
            ("mail", {"format": "slack"}, {}),
            ("mail", {"body": {}}, {}),
            ("url", {"url": f"http://{address}"}, {}),
            ("url", {"url": f"smtp://user:hush@{address}"}, {}),
            ("url", {"url": f"smtp://{address}/path"}, {}),
            ("url", {"url": f"smtp://{HOST}:99999"}, {}),
            ("mail.to", {}, {"to": []}),
            ("mail.to", {}, {"to": ["ops@example.com"] * 21}),
            ("mail.to", {}, {"to": ["ops@example.com\r\nBcc: other"]}),
            ("mail.to", {}, {"to": ["größe@example.com"]}),
            ("mail.from", {}, {"from": "Ops <ops@example.com>"}),
            ("mail", {}, {"username": "campanile"}),
            ("mail.password", {}, LOGIN | {"password": "hush"}),
            ("mail.plaintext", {}, LOGIN | {"plaintext": True}),
            ("mail.plaintext", {"url": f"smtps://{address}"}, {"plaintext": True}),
        ]:
            with self.subTest(notify=notify, mail=mail):
                rule = {"when": FAILED, "notify": {"url": f"smtp://{address}", "mail": ADDRESSES | mail, **notify}}
                status, problem = self.node.send("PUT", f"{self.path}/alerts/a", rule)
                self.assertEqual((status // 100, problem.get("field")), (4, f"notify.{field}"), problem)
                self.assertNotIn("hush", json.dumps(problem))


class OutputTail(AlertCase):
    node_count = 3
    node_arguments = COMMANDS

    def run_command(self, script, state="failed", env=None, **fields):
        self.put("t", shell(script, env=env or {}), **{"retry": {"max_attempts": 1}, **fields})
        return self.finished(self.trigger("t"), state)

    def test_every_node_has_the_end_of_the_output(self):
        run = self.run_command("seq 100000; exit 1")
        expected = "".join(f"{n}\n" for n in range(1, 100001))[-TAIL_BYTES:]
        for node in self.nodes:
            self.assertEqual(node.get(f"{self.path}/runs/{run['id']}")["output_tail"], expected)
        self.assertNotIn("stack", run)
        self.assertIn("99999\n100000", self.cli("run", "get", run["id"]))

    def test_it_has_both_streams_as_text(self):
        tail = self.run_command(r"printf 'a\000\033\377\tb\r\n'; echo größe >&2; exit 1")["output_tail"]
        self.assertCountEqual(tail.splitlines(), ["a\ufffd\tb", "größe"])
        tail = self.run_command(r"head -c 9000 /dev/zero | tr '\000' '\377'; exit 1")["output_tail"]
        self.assertEqual(tail, "\ufffd" * (TAIL_BYTES // 3))

    def test_secrets_are_masked_wherever_it_is_cut(self):
        self.call("PUT", "secrets/db", {"value": "hush-database"})
        script = 'for n in $(seq 2000); do printf %s "$DB"; done; exit 1'
        tail = self.run_command(script, env={"DB": "{{ secrets.db }}"})["output_tail"]
        self.assertEqual(set(tail), {"*"})

    def test_a_command_that_times_out_has_one(self):
        run = self.run_command("echo waiting; exec sleep 600", "timed_out", timeout="3s")
        self.assertEqual(run.get("output_tail"), "waiting\n")

    def test_it_is_that_of_the_latest_attempt(self):
        retry = {"max_attempts": 2, "initial": "10ms"}
        run = self.run_command("echo attempt $CAMPANILE_ATTEMPT; exit 1", retry=retry)
        self.assertEqual(run["output_tail"], "attempt 2\n")

    def test_a_silent_attempt_does_not_show_the_output_of_an_earlier_one(self):
        retry = {"max_attempts": 2, "initial": "10ms"}
        run = self.run_command('[ "$CAMPANILE_ATTEMPT" = 1 ] && echo first; exit 1', retry=retry)
        self.assertNotIn("output_tail", run)

    def test_a_command_that_succeeds_has_none(self):
        self.assertNotIn("output_tail", self.run_command("echo fine", "succeeded"))
