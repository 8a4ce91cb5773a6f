"""Two apps of release 0.4 in one namespace.

`deploy` syncs both, enqueues three jobs with keys, and prints their ids. `redeploy` syncs a changed shop, and does them.
"""

import sys
import threading
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

from campanile import App

IS_FIRST = sys.argv[1] == "deploy"
shop = App(queue="shop")
reports = App(queue="reports")


@dataclass
class Order:
    id: int
    total: Decimal
    day: date


ORDERS = [Order(number, Decimal("9.90"), date(2020, 1, number)) for number in (1, 2, 3)]
mailed = []


@shop.task(retry={"max_attempts": 10 if IS_FIRST else 5}, labels={"team": "shop"})
def mail(order: Order) -> int:
    mailed.append(order)
    return order.id


@shop.task(cron="0 30 2 1 1 * 2099", time_zone="Europe/Berlin", queue="chores")
def cleanup() -> None:
    pass


@reports.task(cron="0 0 6 1 1 * 2099")
def report() -> None:
    pass


if IS_FIRST:
    assert "skipped" not in {**shop.sync(), **reports.sync()}.values()
    runs = [mail.enqueue(ORDERS[0], idempotency_key="one"), *mail.enqueue_many(ORDERS[1:], idempotency_key="batch")]
    print(*(run.id for run in runs))
else:
    changes = shop.sync()
    assert changes["mail"] == "updated" and changes["cleanup"] in ("unchanged", "updated"), changes
    waiting = shop.client.find_runs(task="mail")["items"]
    worker = shop.worker()
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    assert sorted(mail.run(run["id"]).result(timeout=90) for run in waiting) == [1, 2, 3]
    worker.drain()
    thread.join()
    assert mailed == ORDERS, mailed
