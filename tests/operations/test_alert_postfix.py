"""Notifications by mail, against Postfix on loopback. It has no queue manager, so every mail stays in its queue."""

import os
import re
import shutil
import socket
import stat
import subprocess
import tempfile
import unittest
from pathlib import Path

import pytest

from support.alerts import AlertCase
from support.harness import HOST, free_ports, wait_for
from support.programs import require

SETTINGS = """
compatibility_level = 3.6
myhostname = mail.example.test
inet_interfaces = {host}
inet_protocols = ipv4
mynetworks = {host}
mydestination =
alias_maps =
local_recipient_maps =
smtpd_peername_lookup = no
mail_owner = mail
setgid_group = news
daemon_directory = {libraries}/sbin
import_environment = MAIL_CONFIG LD_LIBRARY_PATH
meta_directory = {home}
queue_directory = {home}/queue
data_directory = {home}/data
maillog_file_prefixes = {home}
maillog_file = {home}/log
in_flow_delay = 0
# Each connection reads the tables again.
max_use = 1
smtpd_helo_restrictions = check_helo_access inline:{{example.test=REJECT}}
smtpd_recipient_restrictions = check_recipient_access texthash:{home}/recipients
"""
SERVICES = """
{host}:{port} inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
rewrite unix - - n - - trivial-rewrite
postlog unix-dgram n - n - 1 postlogd
"""
DEV = "dev@example.test"
OPS = "ops@example.test"
GONE = "gone@example.test"


@pytest.mark.long
@unittest.skipUnless(os.geteuid() == 0, "only root can start Postfix")
class Postfix(AlertCase):
    def setUp(self):
        super().setUp()
        libraries = require("postcat").resolve().parents[1] / "lib/postfix"
        # Postfix's own user must reach the directory.
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/tmp")))
        self.home.chmod(0o755)
        for name in ("data", "queue", "queue/pid", "queue/public", "queue/private", "queue/incoming"):
            (self.home / name).mkdir()
            shutil.chown(self.home / name, "mail")
        [port] = free_ports(1)
        self.url = f"smtp://{HOST}:{port}"
        self.write("main.cf", SETTINGS.format(host=HOST, home=self.home, libraries=libraries))
        self.write("master.cf", SERVICES.format(host=HOST, port=port))
        self.write("recipients", f"{OPS} 450 4.2.0 greylisted\n{GONE} 550 5.1.1 unknown\n")
        self.variables = {"MAIL_CONFIG": str(self.home), "LD_LIBRARY_PATH": str(libraries)}
        # When it ends, it signals its whole process group.
        master = subprocess.Popen([libraries / "sbin/master", "-d"], env=self.variables, start_new_session=True)
        self.addCleanup(self.enterContext(master).terminate)
        self.addCleanup(lambda: print((self.home / "log").read_text()))

        def listens():
            self.assertIsNone(master.poll())
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        wait_for("Postfix", listens)

    def write(self, name, text):
        draft = self.home / "draft"
        draft.write_text(text)
        # Postfix waits before it reads a file that has just changed.
        os.utime(draft, (0, 0))
        draft.replace(self.home / name)

    def queued(self):
        """Returns the recipient and the status of each mail. Postfix marks a complete file as executable."""
        files = [path for path in self.home.glob("queue/incoming/*") if "." not in path.name]
        found = []
        for path in files:
            if path.stat().st_mode & stat.S_IXUSR:
                text = subprocess.check_output([require("postcat"), path], env=self.variables, text=True)
                [status] = re.findall(r"(?m)^Subject: \[(\w+)\]", text)
                found += [(recipient, status) for recipient in re.findall(r"(?m)^recipient: (.*)", text)]
        return sorted(found)

    def test_a_refused_greeting_a_greylisted_recipient_and_an_unknown_one(self):
        mail = {"from": "campanile@example.test", "to": [OPS, DEV, GONE], "plaintext": True}
        self.rule(notify={"url": self.url, "mail": mail})
        self.fire_and_resolve()
        self.assertRegex(self.error("554"), "Helo command rejected.*set `ehlo`")
        self.rule(notify={"url": self.url, "mail": mail | {"ehlo": "jobs.test"}})
        wait_for("two refusals", lambda: self.get("alerts/a").get("given_up", {}).get("count") == 2)
        self.assertEqual(self.queued(), [(DEV, "FIRING"), (DEV, "RESOLVED")])
        self.write("recipients", "")
        given_up = self.rule_with(unsent=None, error=None)["given_up"]
        self.assertEqual(self.queued(), [(to, status) for to in (DEV, OPS) for status in ("FIRING", "RESOLVED")])
        self.assertEqual(given_up["count"], 2)
        self.assertIn(f"{GONE}: 550 5.1.1", given_up["error"])
