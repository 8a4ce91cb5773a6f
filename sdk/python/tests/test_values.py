"""Typed payloads and results, the test helper and the type checker. None of this needs a cluster."""

import asyncio
import contextvars
import enum
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID

import pydantic
import pytest

from campanile import App, Cancelled, Job, PermanentError
from campanile.testing import FakeJob, call, call_async
from sdk_support import SDK, guide_example
from support.programs import CACHE

NOON = datetime(2030, 1, 2, 12, 0, 0, 123456, UTC)
ID = UUID(int=7)
CustomerId = NewType("CustomerId", int)


class Size(enum.Enum):
    SMALL = "s"


@dataclass(frozen=True)
class Item:
    name: str


@dataclass
class PricedItem:
    name: str
    price: Decimal


@dataclass
class Tree:
    children: list[Tree] = field(default_factory=list)
    count: int = field(init=False, default=0)


@dataclass
class Page[T]:
    items: list[T]


class Point(NamedTuple):
    x: float
    day: date


class Address(TypedDict):
    since: date
    floor: "NotRequired[int]"  # noqa: UP037 - as with `from __future__ import annotations`.


class Customer(pydantic.BaseModel, strict=True, extra="forbid"):
    id: UUID = pydantic.Field(alias="customerId")
    joined: datetime


def echo(kind):
    def function(payload):
        return payload

    function.__annotations__ = {"payload": kind, "return": kind}
    return App(queue="q").task()(function)


@pytest.mark.parametrize(
    ("kind", "value", "as_json"),
    [
        (datetime, NOON, "2030-01-02T12:00:00.123456+00:00"),
        (tuple[date, time], (NOON.date(), time(1, 2)), ["2030-01-02", "01:02:00"]),
        (list[timedelta], [timedelta(days=1), timedelta(seconds=-0.5), timedelta()], ["PT86400S", "-PT0.5S", "PT0S"]),
        (dict[UUID, Decimal], {ID: Decimal("1.10")}, {str(ID): "1.10"}),
        (dict[int, Size], {1: Size.SMALL}, {"1": "s"}),
        (frozenset[Item], frozenset({Item("b"), Item("a")}), [{"name": "a"}, {"name": "b"}]),
        (Item | PricedItem | None, PricedItem("a", Decimal(1)), {"name": "a", "price": "1"}),
        (float | int, 1, 1),
        (Literal["a", 1] | None, None, None),
        (Tree, Tree([Tree()]), {"children": [{"children": [], "count": 0}], "count": 0}),
        (Page[Path], Page([Path("/a")]), {"items": ["/a"]}),
        (Point, Point(1.5, NOON.date()), [1.5, "2030-01-02"]),
        (Address, {"since": NOON.date()}, {"since": "2030-01-02"}),
        (Annotated[CustomerId, "a note"], 7, 7),
        (
            list[Customer],
            [Customer(customerId=ID, joined=NOON)],
            [{"customerId": str(ID), "joined": "2030-01-02T12:00:00.123456Z"}],
        ),
    ],
)
def test_a_value_arrives_with_its_type(kind, value, as_json):
    assert call(echo(Any), value) == as_json
    result = call(echo(kind), value)
    assert (result, type(result)) == (value, type(value))


def test_a_payload_may_come_from_another_language_or_a_newer_program():
    assert call(echo(datetime), "2030-01-02T12:00:00.1Z") == NOON.replace(microsecond=100_000)
    assert call(echo(PricedItem), {"name": "a", "price": 1.1, "colour": "red"}) == PricedItem("a", Decimal("1.1"))


@pytest.mark.parametrize(
    ("kind", "payload", "message"),
    [
        (Page[Item], {"items": [{"name": 1}]}, r"payload.items\[0\].name must be str, got 1"),
        (Item, {"nmae": "a"}, "missing .* 'name'"),
        (Item, None, "payload must be an object, got null"),
        (Address, {}, "payload has no field 'since'"),
        (int, True, "payload must be int, got true"),
        (Literal[1], True, "must be one of 1"),
        (Decimal, "a lot", "payload: "),
        (list[str], "abc", "must be an array"),
        (tuple[int, int], [1], "must be 2 items"),
        (Customer, {"customerId": "x"}, "validation errors for Customer"),
    ],
)
def test_a_wrong_payload_is_refused_by_both_sides(kind, payload, message):
    with pytest.raises(PermanentError, match=message):
        call(echo(kind), payload)
    with pytest.raises(TypeError, match=message):
        echo(kind)._checked(payload)


def test_a_function_takes_a_payload_a_job_both_or_nothing():
    app = App(queue="q")

    def typed(current: Job, retries=3):
        return current.task

    def optional(item: Item = Item("default")) -> str:
        return item.name

    assert call(app.task("both")(lambda payload, job: [payload, job.attempt]), 5, job=FakeJob(attempt=2)) == [5, 2]
    assert call(app.task("own", payload=4)(lambda payload: payload)) == 4
    assert call(app.task("nothing")(lambda: 1)) == 1
    assert call(app.task()(typed)) == "typed"
    assert call(app.task()(optional)) == "default"
    for function in (lambda a, b: None, lambda job, payload: None, lambda: (yield)):
        with pytest.raises(TypeError, match="<lambda>"):
            app.task()(function)


LATER_NAMES = """
from dataclasses import dataclass
from typing import TYPE_CHECKING
from campanile import App
from campanile.testing import call, crash_test
lazy from campanile import Job as LazyJob

if TYPE_CHECKING:
    from campanile import Job
    from missing import Key

app = App(queue="q")

@app.task()
def first(items: list[Item] | None, current: Job) -> Item:
    return items[current.attempt - 1]

@app.task()
def attempt(current: LazyJob):
    return current.attempt

def make(name: str, key: Key, suffix: str = "") -> Item:
    return Item(name + suffix)

@app.task(durable=True)
def function(current: Job) -> str:
    return current.steps.run("make", make, "a").name

@dataclass
class Item:
    name: str

assert call(first, [{"name": "a"}]) == first([Item("a")]) == Item("a")
assert call(attempt) == 1
assert crash_test(function) == "a"
"""


@pytest.mark.parametrize("head", ["", "from __future__ import annotations"])
def test_an_annotation_may_name_what_is_defined_later_or_only_for_the_type_checker(head):
    subprocess.run([sys.executable, "-c", head + LATER_NAMES], cwd=SDK / "src", check=True)


def test_a_fake_job_records_what_a_handler_reports():
    tenant = contextvars.ContextVar("tenant", default=None)

    async def handler(job):
        tenant.set("a")
        await job.save_checkpoint_async({"at": job.scheduled_time})
        job.save_checkpoint(job.checkpoint + 1)
        job.set_progress(0.25, {"pages": (1, 2)})
        job.set_progress(0.5)
        job.raise_if_cancelled()
        return job.payload

    job = FakeJob(checkpoint=1, scheduled_at=NOON)
    assert (
        call(handler, (1, 2), job=job) == asyncio.run(call_async(handler, (1, 2), job=FakeJob(checkpoint=1))) == [1, 2]
    )
    assert (job.checkpoints, job.progress, tenant.get()) == ([{"at": "2030-01-02T12:00:00.123000+00:00"}, 2], 0.5, None)
    assert job.progress_data == {"pages": [1, 2]}
    job.cancel()
    with pytest.raises(Cancelled):
        call(handler, job=job)
    with pytest.raises(PermanentError, match="the output is too large"):
        call(lambda job: "x" * 600_000)


TYPED_USE = """
from datetime import timedelta
from typing import assert_type
from pydantic import BaseModel
from campanile import Run
from campanile.testing import call

class Refund(BaseModel):
    cents: int

@app.task(retry={"initial": timedelta(seconds=1)}, timeout=5)
async def refund(refund: Refund) -> int:
    return refund.cents

@app.task(cron="@daily")
def sweep(job: Job) -> None: ...

async def use(order: Order) -> None:
    assert_type(mail.enqueue(order, delay=timedelta(minutes=15)).result(), Receipt)
    assert_type(await (await refund.enqueue_async(Refund(cents=1))).result_async(), int)
    assert_type(mail.enqueue_many([order], key=lambda order: str(order.id)), list[Run[Receipt]])
    assert_type(sweep.enqueue(priority=1), Run[None])
    assert_type(call(mail, order), Receipt)
    mail.enqueue(Refund(cents=1))  # wrong
    mail.enqueue({"id": 1})  # wrong
    mail.enqueue()  # wrong
    mail.enqueue(order, dealy=1)  # wrong
    mail.enqueue(order).result().missing  # wrong
    mail.enqueue_many([1])  # wrong
    refund.enqueue(Refund(cent=1))  # wrong
    sweep.enqueue(order)  # wrong
    call(mail, 1)  # wrong
    app.task(retry={"attempts": 1})  # wrong

from campanile import CallStep, Job, RunStep

def book(cents: int, key: str) -> float: return 1
async def notify(to: str, key: str) -> bool: return True

@app.task(durable={"calls": [mail, "other"]}, changed=["a"])
async def function(order: Order, job: Job) -> None:
    steps = job.steps
    assert_type(steps.run("a", book, 1), float)
    assert_type(await steps.run_async("a", book, 1), float)
    assert_type(await steps.run_async("a", notify, "ann"), bool)
    assert_type(await steps.all_async(RunStep("a", book, 1), RunStep("b", notify, "ann")), tuple[float, bool])
    assert_type(steps.all(*[RunStep(name, book, 1) for name in "ab"]), tuple[float, ...])
    assert_type(steps.all(RunStep("a", book, 1), CallStep("b", mail, order))[1].to, str)
    assert_type(steps.call("a", mail, order).to, str)
    steps.call("a", sweep)
    steps.run("a", book, "1")  # wrong
    steps.run("a", book)  # wrong
    await steps.run_async("a", notify, 1)  # wrong
    steps.call("a", mail, 1)  # wrong
    steps.call("a", mail)  # wrong
    steps.sleep_async("a", 1)  # wrong

class Session:
    def commit(self) -> None: ...

def in_transactions_and_schedules(order: Order) -> None:
    assert_type(mail.enqueue(order, tx=Session()), None)
    assert_type(mail.schedules()[0].payload, Order)
    mail.schedule("ann", order, cron="@daily", time_zone="UTC")
    sweep.schedule("ann", cron="@daily")
    mail.enqueue(1, tx=Session())  # wrong
    mail.enqueue(order, tx=True)  # wrong
    mail.schedule("ann", 1, cron="@daily")  # wrong
"""


def test_the_type_checker_finds_wrong_fields(tmp_path):
    source = guide_example("app = App(") + TYPED_USE
    (tmp_path / "use.py").write_text(source)
    command = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", CACHE / "mypy-use", tmp_path / "use.py"]
    printed = subprocess.run(command, cwd=SDK, capture_output=True, text=True, check=False).stdout
    found = {int(line.split(":")[1]) for line in printed.splitlines() if ": error:" in line}
    assert found == {number for number, line in enumerate(source.splitlines(), 1) if line.endswith("# wrong")}, printed
