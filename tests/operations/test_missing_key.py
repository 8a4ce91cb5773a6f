"""A node without an encryption key, and the keys that a backup needs."""

import base64
import json
import tomllib

from support.harness import DEFAULT, HOST, wait_for
from support.rough import RoughCase


class MissingKey(RoughCase):
    def test_webhooks_go_to_the_nodes_with_the_key_and_a_backup_names_it(self):
        self.start_apart(0)
        self.node.call("PUT", f"{DEFAULT}/secrets/s", {"value": "hush"})
        key = tomllib.loads((self.directory / "secrets.toml").read_text())["active"]
        retired = self.directory / "retired.toml"
        retired.touch(0o600)
        retired.write_text(f'active = "old"\nkeys.old = "{base64.b64encode(bytes(32)).decode()}"\n')
        self.lead(self.node)
        lacking = self.nodes[2]
        self.restart(lacking, [retired.name if word == "secrets.toml" else word for word in lacking.arguments])
        self.wait_for_doctor("lacks key")
        wait_for("its shards to move", lambda: 3 not in self.node.get("/v1/cluster/shards")["owners"])
        target = {"http": {**self.receiver()[0], "headers": {"authorization": "{{ secrets.s }}"}}}
        for number in range(20):
            self.put(f"task-{number}", target, retry={"max_attempts": 1})
            self.ended(f"task-{number}", "succeeded")

        backups = str(self.directory / "backups")
        self.cli("backup", "create", backups)
        self.assertIn(f"only with the keys {json.dumps([key])}", self.cli("backup", "verify", backups))
        new = ["--data", str(self.directory / "new"), "--node", "1", "--cluster", f"1={HOST}:7801"]
        self.assertIn(f'need the key "{key}"', self.cli("restore", backups, *new, "--dry-run"))
