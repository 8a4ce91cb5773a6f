"""A shop's background jobs. Orders, payments and sent mail are in the SQLite file `shop.db`."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any

from campanile import App, Job, PermanentError, Run, StepFailed

app = App(name="shop", queue="shop")


@dataclass
class Order:
    id: int
    email: str
    total: Decimal


@dataclass
class Mail:
    to: str
    subject: str


@dataclass
class Sale:
    order: int
    email: str
    cents: int


def sql(statement: str, *values: object) -> list[Any]:
    with closing(sqlite3.connect("shop.db", timeout=30)) as database, database:
        return database.execute(statement, values).fetchall()


def create_tables() -> None:
    sql("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, state TEXT)")
    sql("CREATE TABLE IF NOT EXISTS outbox (key TEXT PRIMARY KEY, recipient TEXT, subject TEXT)")
    sql("CREATE TABLE IF NOT EXISTS payments (key TEXT PRIMARY KEY, order_id INTEGER, cents INTEGER)")
    sql("CREATE TABLE IF NOT EXISTS parcels (order_id INTEGER PRIMARY KEY)")


def deploy() -> None:
    create_tables()
    app.sync()


@app.task(retry={"max_attempts": 10})
def send_mail(mail: Mail, job: Job) -> str:
    if "@" not in mail.to:
        raise PermanentError(f"{mail.to!r} is not an address")
    # A job can run twice. Its occurrence is the same both times.
    sql("INSERT OR IGNORE INTO outbox VALUES (?, ?, ?)", job.occurrence, mail.to, mail.subject)
    return f"sent to {mail.to}"


@app.task()
def expire_order(order: Order) -> None:
    # A payment can race with this job, so the database decides.
    if sql("UPDATE orders SET state = 'expired' WHERE id = ? AND state != 'paid' RETURNING id", order.id):
        send_mail.enqueue(Mail(order.email, f"Order {order.id} has expired"), idempotency_key=f"expired-{order.id}")


@app.task()
def charge(sale: Sale, job: Job) -> None:
    # One statement checks and writes, because two attempts can run at the same time.
    sql("INSERT OR IGNORE INTO payments VALUES (?, ?, ?)", job.occurrence, sale.order, sale.cents)


@app.task()
def refund(sale: Sale, job: Job) -> None:
    sql("INSERT OR IGNORE INTO payments VALUES (?, ?, ?)", job.occurrence, sale.order, -sale.cents)


@app.task()
def ship(sale: Sale) -> None:
    sql("INSERT OR IGNORE INTO parcels VALUES (?)", sale.order)
    send_mail.enqueue(Mail(sale.email, f"Order {sale.order} is on its way"), idempotency_key=f"shipped-{sale.order}")


def book(order: int, cents: int, key: str) -> None:
    # A step can run twice. Its key is the same both times.
    sql("INSERT OR IGNORE INTO payments VALUES (?, ?, ?)", key, order, cents)


@app.task(durable={"calls": [ship]})
def fulfil(sale: Sale, job: Job) -> None:
    job.steps.run("charge", book, sale.order, sale.cents)
    try:
        if sale.cents >= 100_000:
            job.steps.wait("approve", timeout=timedelta(days=1), prompt=f"Ship order {sale.order}?")
        job.steps.call("parcel", ship, sale)
    except StepFailed:
        job.steps.run("refund", book, sale.order, -sale.cents)
        raise


@app.task(cron="0 6 * * *", time_zone="Europe/Berlin")
def count_orders() -> dict[str, int]:
    return dict(sql("SELECT state, count(*) FROM orders GROUP BY state ORDER BY state"))


def place(order: Order, pay_within: timedelta) -> Run[None]:
    """Returns the job that expires the order."""
    labels = {"order": str(order.id)}
    sql("INSERT INTO orders VALUES (?, 'unpaid')", order.id)
    send_mail.enqueue(Mail(order.email, f"Please pay {order.total} for order {order.id}"), priority=10, labels=labels)
    return expire_order.enqueue(order, delay=pay_within, labels=labels)


def pay(order_id: int) -> bool:
    """Returns false if the order has expired."""
    paid = sql("UPDATE orders SET state = 'paid' WHERE id = ? AND state = 'unpaid' RETURNING id", order_id)
    if paid:
        app.client.cancel_matching(task=expire_order.name, run_labels={"order": str(order_id)})
    return bool(paid)


if __name__ == "__main__":
    app.worker(concurrency=8).run()
