"""A named app of release 0.5 with a durable function. `orders.mjs` and `orders/main.go` do the same.

`deploy` syncs it. `work` runs a worker until standard input ends, and prints each effect as "ORDER STEP KEY".
`work flaky` loses the answer to the charge of order 2.
"""

import os
import sys
import threading
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

from campanile import App, CallStep, Job, PermanentError, RunStep, StepFailed

app = App(name="orders", queue="orders")
OPTIONS = {"retry": {"max_attempts": 1}, "retention": {"age": "36500d"}}


@dataclass
class Order:
    id: int


@dataclass
class Payment:
    """Its encoding is part of the keys of steps."""

    total: Decimal
    day: date
    rates: dict[str, float]


def effect(order: Order, step: str, key: str) -> None:
    os.write(1, f"{order.id} {step} {key}\n".encode())


def charge(order: Order, payment: Payment, key: str) -> Payment:
    effect(order, "charge", key)
    if order.id == 2 and "flaky" in sys.argv:
        raise ConnectionError("connection reset")
    return payment


def redeem(order: Order, key: str) -> None:
    effect(order, "coupon", key)
    raise PermanentError("expired")


def mail(order: Order, payment: Payment, address: str, key: str) -> None:
    effect(order, "mail", key)


@app.task(**OPTIONS)
def pack(order: Order, job: Job) -> str:
    effect(order, "pack", job.occurrence)
    return f"parcel-{order.id}"


@app.task(durable={"calls": [pack]}, **OPTIONS)
def fulfil(order: Order, job: Job) -> list[str]:
    rates = {"z": 1.0, "é": 0.19, "10": 1e-7, "9": 1e21, "<😀>": -2.5, "\uff5e": 0.0}
    payment = job.steps.run("charge", charge, order, Payment(Decimal("9.90"), date(2020, 1, 2), rates))
    why = ""
    try:
        job.steps.run("coupon", redeem, order)
    except StepFailed as failure:
        why = failure.step
    reserve = RunStep("reserve", lambda order, key: effect(order, "reserve", key), order)
    _, parcel = job.steps.all(reserve, CallStep("pack", pack, order))
    job.steps.sleep("rest", 0.01)
    approver = job.steps.wait("approve", prompt="Ship it?", data=payment)
    address = job.steps.wait("address")
    job.steps.run("mail", mail, order, payment, address)
    return [why, parcel, approver, address]


if sys.argv[1] == "deploy":
    print(*sorted(set(app.sync().values())))
else:
    worker = app.worker()
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    sys.stdin.read()
    worker.drain()
    thread.join()
