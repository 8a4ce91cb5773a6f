"""The example shop does what its README says."""

import re
import sqlite3
from contextlib import closing

import pytest

from sdk_support import Case
from support.harness import ROOT, wait_for

SHOP = ROOT / "examples/shop/python"


class Shop(Case):
    @pytest.mark.short
    def test_a_day_in_the_shop(self):
        worker = self.spawn("-B", SHOP / "shop.py")
        [expected] = re.findall(r"```text\n(.*?)```", (SHOP / "README.md").read_text(), re.DOTALL)
        self.assertEqual(self.output(self.spawn("-B", SHOP / "customers.py")), expected)
        wait_for("an empty queue", lambda: not self.client.list_queued("shop")["items"])
        sale = self.client.trigger("fulfil", {"order": 3, "email": "cy@example.org", "cents": 250_000})["run"]
        self.client.reject_step(sale, "approve")
        self.ended(sale, "failed")
        worker.terminate()
        self.output(worker)

        with closing(sqlite3.connect(self.directory / "shop.db")) as database:
            subjects = [subject for (subject,) in database.execute("SELECT subject FROM outbox")]
            self.assertCountEqual(database.execute("SELECT cents FROM payments"), [(250_000,), (-250_000,)])
        requests = ["Please pay 19.90 for order 1", "Please pay 5.00 for order 2"]
        self.assertCountEqual(subjects, [*requests, "Order 2 has expired", "News"])
        expiries = self.client.list_runs("expire_order")["items"]
        self.assertCountEqual([run["state"] for run in expiries], ["cancelled", "succeeded"])
        self.assertEqual(len(self.client.list_dead("shop")["items"]), 2)

    def test_its_own_crash_test_passes(self):
        options = ["-q", "-c/dev/null", "--noconftest", "-pno:cacheprovider", f"--basetemp={self.directory}/pytest"]
        test = self.spawn("-Bm", "pytest", *options, SHOP / "test_fulfil.py", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
        self.assertIn("1 passed", self.output(test))
