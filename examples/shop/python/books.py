"""For `campanile chaos`: `books.py reset` empties the shop, and `books.py check` fails unless its books balance."""

import sys
from pathlib import Path

from shop import deploy, sql


def check() -> None:
    for (order,) in sql("SELECT order_id FROM payments UNION SELECT order_id FROM parcels"):
        payments = [cents for (cents,) in sql("SELECT cents FROM payments WHERE order_id = ?", order)]
        parcels = len(sql("SELECT 1 FROM parcels WHERE order_id = ?", order))
        mails = len(sql("SELECT 1 FROM outbox WHERE subject = ?", f"Order {order} is on its way"))
        # A retry of a refunded order charges it again, so only the sum counts.
        if sum(payments) != max(payments, default=1) * parcels or mails != parcels:
            sys.exit(f"order {order} has the payments {payments}, {parcels} parcels and {mails} mails")


if sys.argv[1:] == ["reset"]:
    for path in Path().glob("shop.db*"):
        path.unlink()
    deploy()
else:
    check()
