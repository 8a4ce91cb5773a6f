"""Compiles and runs the example shop and the example outbox."""

import re
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from support.chaos import chaos, shop_arguments
from support.harness import DEADLINE_SECONDS, DEFAULT, HOST, ROOT, environment, wait_for
from support.javascript import typescript_sdk
from support.nodes import running_node
from support.postgres import Postgres

SHOP = ROOT / "examples/shop/typescript"


def compiled(example: Path, tmp_path: Path) -> Path:
    """A compiled copy, with links to its packages: `npm install` would rebuild the SDK while other tests use it."""
    sdk, copy = typescript_sdk(), tmp_path / "example"
    shutil.copytree(example, copy, ignore=shutil.ignore_patterns("node_modules", "dist", "data"))
    (copy / "node_modules").mkdir()
    (copy / "node_modules/campanile").symlink_to(sdk)
    for name in ("zod", "pg", "@types"):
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


@pytest.mark.requires("postgres")
def test_the_outbox_loses_and_doubles_no_job(tmp_path: Path) -> None:
    runs = f"{DEFAULT}/tasks/send-receipt/runs"
    database = Postgres()
    with ExitStack() as stack:
        stack.callback(database.remove)
        database.start()
        outbox = compiled(ROOT / "examples/outbox/typescript", tmp_path)
        node = stack.enter_context(running_node())
        variables = environment() | {"CAMPANILE_ENDPOINT": f"{HOST}:{node.port}", "CAMPANILE_TOKEN": node.token}
        variables |= {"PGHOST": HOST, "PGPORT": str(database.port), "PGUSER": "postgres", "PGDATABASE": "postgres"}

        def start(*arguments: str) -> subprocess.Popen[str]:
            command = ["node", "dist/outbox.js", *arguments]
            process = subprocess.Popen(command, cwd=outbox, env=variables, stdout=subprocess.PIPE, text=True)
            stack.callback(stack.enter_context(process).kill)
            return process

        def jobs_and_rows() -> tuple[int, int]:
            return len(node.items(runs)), len(database.query("SELECT 1 FROM outbox"))

        # The producers end after their commits, with nothing enqueued.
        for arguments in (["setup"], ["order", "ann"], ["order", "bob"]):
            assert start(*arguments).wait(DEADLINE_SECONDS) == 0
        assert jobs_and_rows() == (0, 2)

        # A lock holds the relay between its first enqueue and the delete. It dies there, with its connection.
        with psycopg.connect(host=HOST, port=database.port, user="postgres", dbname="postgres") as locker:
            locker.execute("LOCK outbox IN SHARE MODE")
            relay = start("relay")
            [(blocked,)] = wait_for("the delete", lambda: database.query("SELECT pid FROM pg_locks WHERE NOT granted"))
            relay.kill()
            locker.execute("SELECT pg_terminate_backend(%s, 60000)", [blocked])
        assert jobs_and_rows() == (1, 2)

        database.query("INSERT INTO outbox (task, send_at) VALUES ('unknown', 'epoch') RETURNING key")
        start("relay")
        start("relay")
        worker = start("work")
        wait_for("the relays", lambda: database.query("SELECT left(error, 14) FROM outbox") == [("task_not_found",)])
        wait_for("the jobs", lambda: [run["state"] for run in node.items(runs)] == ["succeeded"] * 2)
        worker.terminate()
        printed, _ = worker.communicate(timeout=DEADLINE_SECONDS)
        assert sorted(printed.splitlines()) == ["receipt for order 1 to ann", "receipt for order 2 to bob"]
        assert jobs_and_rows() == (2, 1)
