"""Compiles and runs the example shop."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from support.chaos import chaos, shop_arguments
from support.harness import DEADLINE_SECONDS, DEFAULT, HOST, ROOT, environment, wait_for
from support.javascript import typescript_sdk
from support.nodes import running_node

SHOP = ROOT / "examples/shop/typescript"


def compiled(example: Path, tmp_path: Path) -> Path:
    """A compiled copy, with links to its packages: `npm install` would rebuild the SDK while other tests use it."""
    sdk = typescript_sdk()
    copy = tmp_path / "example"
    shutil.copytree(example, copy, ignore=shutil.ignore_patterns("node_modules", "dist", "data"))
    (copy / "node_modules").mkdir()
    (copy / "node_modules/campanile").symlink_to(sdk)
    for name in ("zod", "@types"):
        (copy / "node_modules" / name).symlink_to(sdk / "node_modules" / name)
    subprocess.run([sdk / "node_modules/.bin/tsc"], cwd=copy, check=True)
    return copy


def test_the_shop(tmp_path: Path) -> None:
    shop = compiled(SHOP, tmp_path)
    [expected] = re.findall(r"```text\n(.*?)```", (SHOP / "README.md").read_text(), re.DOTALL)
    with running_node() as node:
        variables = environment() | {"CAMPANILE_ENDPOINT": f"{HOST}:{node.port}", "CAMPANILE_TOKEN": node.token}
        with subprocess.Popen(["node", "dist/worker.js"], cwd=shop, env=variables) as worker:
            try:
                customers = ["node", "dist/customers.js"]
                printed = subprocess.check_output(
                    customers, cwd=shop, env=variables, text=True, timeout=DEADLINE_SECONDS
                )
                wait_for("all jobs to end", lambda: not node.items(f"{DEFAULT}/queues/shop/runs"))
                worker.terminate()
                assert worker.wait(DEADLINE_SECONDS) == 0
            finally:
                worker.kill()

        assert printed == expected
        assert sorted(mail.read_text() for mail in (shop / "data/outbox").iterdir()) == [
            "ann@example.org: News",
            "ann@example.org: Please pay 19.90 for order 1",
            "bob@example.org: Order 2 has expired",
            "bob@example.org: Please pay 5.00 for order 2",
        ]
        expiries = node.items(f"{DEFAULT}/tasks/expire-order/runs")
        assert {run["labels"]["order"]: run["state"] for run in expiries} == {"1": "cancelled", "2": "succeeded"}
        assert [run["task"] for run in node.items(f"{DEFAULT}/queues/shop/dead")] == ["send-mail"]


@pytest.mark.long
def test_the_shop_under_faults(tmp_path: Path) -> None:
    shop = compiled(SHOP, tmp_path)
    assert chaos(shop, *shop_arguments(shop)).count("passed:") >= 19
