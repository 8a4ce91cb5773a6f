"""A test case that writes backups, to a directory or to MinIO, and restores clusters from them."""

import json
import os
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from unittest import mock

from support.case import Case
from support.harness import (
    BINARY,
    DEADLINE_SECONDS,
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    environment,
    free_ports,
    unique,
    wait_for,
)
from support.programs import require

BUCKET = "s3://backups/prod"


def files(directory):
    return {path: path.read_bytes() for path in Path(directory).rglob("*") if path.is_file()}


def exchange(port, *request):
    with closing(HTTPConnection(HOST, port, timeout=DEADLINE_SECONDS)) as connection:
        connection.request(*request)
        response = connection.getresponse()
        return response.status, response.read()


class BackupCase(Case):
    maxDiff = None

    def setUp(self):
        super().setUp()
        self.location = str(self.directory / "backups")
        # No test may reach a real bucket, whatever the caller's variables say.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        [self.s3_port] = free_ports(1)
        variables |= {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": unique()}
        variables |= {"AWS_ENDPOINT_URL": f"http://{HOST}:{self.s3_port}"}
        self.enterContext(mock.patch.dict(os.environ, variables, clear=True))

    def use_minio(self):
        """Starts MinIO, and makes its bucket `self.location`."""
        require("minio")
        (self.directory / "minio/backups").mkdir(parents=True)
        variables = environment() | {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": str(self.directory)}
        variables |= {"MINIO_ROOT_USER": "tester", "MINIO_ROOT_PASSWORD": os.environ["AWS_SECRET_ACCESS_KEY"]}
        command = ["minio", "server", self.directory / "minio", "--address", f"{HOST}:{self.s3_port}"]
        minio = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(minio.wait)
        self.addCleanup(minio.kill)

        def is_ready():
            with suppress(OSError):
                return exchange(self.s3_port, "GET", "/minio/health/cluster")[0] == 200

        wait_for("MinIO", is_ready)
        self.location = BUCKET

    def json(self, *arguments):
        return json.JSONDecoder().raw_decode(self.cli("--json", *arguments))[0]

    def backup(self, *options):
        return self.json("backup", "create", self.location, *options)

    def verified(self):
        """The state of each backup in the location, by its id."""
        return {backup["id"]: backup["state"] for backup in self.json("backup", "verify", self.location)}

    def restore_node(self, source, data, *options, node=1, cluster=f"1={HOST}:7801", status=0):
        own = ["--data", self.directory / data, "--node", str(node), "--cluster", cluster]
        return self.cli("restore", source, *own, *options, status=status)

    def restore(self, source, *options, count=1, serve=KEY_ARGUMENTS, resume=True):
        """Kills the cluster, and starts one that is restored from `source`. `self.node` is its first node."""
        for node in self.nodes:
            node.kill()
        self.cluster = self.new_cluster(count=count, keys=serve, data=unique())
        self.nodes = self.cluster.nodes
        for node in self.nodes:
            self.restore_node(source, node.data, *options, node=node.number, cluster=self.cluster.members)
            node.start(BINARY)
        self.node = self.nodes[0]
        for node in self.nodes:
            node.wait_until_ready()
        if resume:
            self.node.call("POST", "/v1/cluster/resume")

    def start_held(self, *arguments):
        """Starts an empty cluster that is held. Nothing fires in it before a backup, however slow that is."""
        self.start()
        empty = str(self.directory / "empty")
        self.cli("backup", "create", empty)
        self.restore(empty, serve=(*KEY_ARGUMENTS, *arguments), resume=False)

    def names(self):
        return {task["name"] for task in self.node.items(f"{DEFAULT}/tasks")}
