"""A day in the shop: one customer pays, one does not, and a newsletter goes out."""

from datetime import timedelta
from decimal import Decimal

from shop import Mail, Order, count_orders, deploy, pay, place, send_mail

from campanile import RunFailedError

deploy()

place(Order(1, "ann@example.org", Decimal("19.90")), pay_within=timedelta(minutes=30))
print("Ann has paid:", pay(1))

expiry = place(Order(2, "bob@example.org", Decimal("5.00")), pay_within=timedelta(seconds=1))
expiry.result()
print("Bob has paid:", pay(2))

for run in send_mail.enqueue_many(Mail(to, "News") for to in ("ann@example.org", "nobody")):
    try:
        print("Newsletter:", run.result())
    except RunFailedError as failure:
        print("Newsletter:", failure.error)

print("Orders:", count_orders.enqueue().result())
