"""A real PostgreSQL server on loopback."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg

from support.harness import DEADLINE_SECONDS, HOST, free_ports, wait_for
from support.programs import CACHE, require

OUTBOX_COLUMNS_QUERY = """
    SELECT column_name, data_type, is_nullable, identity_generation FROM information_schema.columns
    WHERE table_name = 'campanile_outbox' ORDER BY ordinal_position
"""
OUTBOX_COLUMNS = [
    ("id", "bigint", "NO", "BY DEFAULT"),
    *((name, "text", "NO", None) for name in ("app", "job_key", "job")),
    *((name, "text", "YES", None) for name in ("ordered_key", "traceparent", "error")),
    ("retry_at", "bigint", "YES", None),
]
"""The table is the same in all SDKs."""


class Postgres:
    def __init__(self):
        self.programs = require("postgres").resolve().parent
        [self.port] = free_ports(1)
        self.directory = Path(tempfile.mkdtemp())
        self.process = None
        self.prefix = []
        self.user = None
        # PostgreSQL refuses to run as root. Another user cannot read root's cache, but a user namespace can.
        if os.getuid() == 0 and self.programs.is_relative_to(CACHE):
            self.prefix = ["unshare", "--map-user=nobody"]
        elif os.getuid() == 0:
            self.user = "nobody"
            shutil.chown(self.directory, self.user)

    def start(self):
        if not (self.directory / "data").exists():
            options = ["--auth=trust", "--username=postgres", "--no-sync", "--no-locale", "--encoding=UTF8"]
            assert self._spawn("initdb", *options).wait(DEADLINE_SECONDS) == 0
        self.process = self._spawn("postgres", "-F", "-h", HOST, "-p", str(self.port), "-k", "")
        wait_for("PostgreSQL", self._is_ready)

    def stop(self):
        if self.process:
            self.process.send_signal(signal.SIGINT)
            self.process.wait(DEADLINE_SECONDS)

    def remove(self):
        self.stop()
        shutil.rmtree(self.directory)

    def query(self, statement):
        with psycopg.connect(host=HOST, port=self.port, user="postgres", dbname="postgres") as connection:
            return connection.execute(statement).fetchall()

    def _spawn(self, program, *arguments):
        command = [*self.prefix, self.programs / program, "-D", "data", *arguments]
        return subprocess.Popen(command, cwd=self.directory, user=self.user)

    def _is_ready(self):
        assert self.process.poll() is None, "PostgreSQL has exited"
        try:
            return self.query("SELECT 1")
        except psycopg.OperationalError:
            return False
