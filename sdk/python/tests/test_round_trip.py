"""An enqueue refuses a payload that would arrive as another value. None of this needs a cluster."""

import enum
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import uuid4

import pydantic
import pytest
from pydantic import AfterValidator, AliasChoices, AliasPath, Field, PlainSerializer, RootModel, SecretBytes, SecretStr
from typing_extensions import TypedDict

from campanile import App
from campanile.testing import call

T = TypeVar("T")
DAY = date(2030, 1, 2)
Colour, Fruit = (enum.Enum(name, {"ORANGE": "orange"}, type=str) for name in ("Colour", "Fruit"))


@dataclass(frozen=True)
class Charge:
    order: int


@dataclass(frozen=True)
class Refund:
    order: int


@dataclass(frozen=True)
class LateCharge(Charge):
    fee: int


class TestCharge(Charge):
    __test__ = False


@dataclass
class Box(Generic[T]):  # noqa: UP046 - applications have both forms, and test_values.py has the other.
    item: T


class Entry(TypedDict):
    item: Charge | Refund


class Pair(NamedTuple):
    count: int
    item: Charge | Refund


@pydantic.dataclasses.dataclass
class Options:
    x: bool = Field(False, alias="X")


@dataclass
class Cents:
    amount: int

    def __post_init__(self):
        self.amount *= 100


@dataclass
class Stamped:
    id: str = ""

    def __post_init__(self):
        self.id = uuid4().hex


class Private(pydantic.BaseModel):
    _id: Any = pydantic.PrivateAttr(default_factory=uuid4)


def model(kind, default=..., **config):
    return pydantic.create_model("Model", x=(kind, default), __config__=config)


def filled(kind, default, value, **config):
    """Returns a model with the field `x`, and an instance."""
    made = model(kind, default, **config)
    instance = made.model_construct()
    instance.x = value
    return made, instance


def task(kind, function=None, **options):
    function = function or (lambda payload: None)
    function.__annotations__ = {"payload": kind}
    return App(name="test", queue="q").task("job", **options)(function)


Either = Charge | Refund
Login = model(SecretStr)


@pytest.mark.parametrize(
    ("kind", "payload", "message"),
    [
        (Either, Refund(7), "payload is a Refund, but would arrive as a Charge"),
        (dict[int, list[Either]], {1: [Charge(7), Refund(7)]}, "payload[1][1] is a Refund"),
        (dict[date, Either], {"2030-01-02": Refund(7)}, "is a Refund"),
        (list[Charge] | list[Refund], [Refund(7)], "payload[0] is a Refund"),
        (set[Either], {Charge(7), Refund(7)}, "is a Refund"),
        (tuple[int, Either], (1, Refund(7)), "payload[1] is a Refund"),
        (Box[Box[Either]], Box(Box(Refund(7))), "payload.item.item is a Refund"),
        (Box[Either], {"item": Refund(7)}, "payload.item is a Refund"),
        (Entry, {"item": Refund(7)}, "payload['item'] is a Refund"),
        (Pair, Pair(1, Refund(7)), "payload[1] is a Refund"),
        (Charge | TestCharge, TestCharge(7), "is a TestCharge"),
        (Charge | dict, {"order": 7}, "is a dict"),
        (Colour | Fruit, Fruit.ORANGE, "is a Fruit"),
        (tuple[Stamped, Cents], (Stamped(), Cents(5)), "payload[1].amount would arrive as another value"),
        (*filled(Annotated[str, AfterValidator(lambda x: x + "!")], ..., "hunter2"), "payload.x would arrive as"),
        (*filled(Annotated[list, AfterValidator(lambda x: [*x, 1])], ..., [1]), "payload.x would arrive as"),
        (*filled(bytes, ..., b"hi", ser_json_bytes="base64"), "payload.x would arrive as"),
        (*filled(dict[str, Any], ..., {"a": float("nan")}), "payload.x['a'] is not a finite number"),
        (Any, [{1: "a", "1": "b"}], "two keys of payload[0]"),
        (dict[int | str, int], {1: 1}, "a key of payload"),
        (*filled(Either, ..., Refund(7)), "payload.x is a Refund"),
        (RootModel[list[Either]], RootModel[list[Either]]([Refund(7)]), "payload[0] is a Refund"),
        (Login, Login(x="hunter2"), "payload.x is a secret"),
        (Any, {"a": [Login(x="hunter2")]}, "payload['a'][0].x is a secret"),
        (Any, model(list[SecretBytes])(x=[b"hunter2"]), "payload.x[0] is a secret"),
        (*filled(set[SecretStr], ..., {SecretStr("hunter2"), SecretStr("b")}), "is a secret"),
        (*filled(pydantic.Secret[str], ..., pydantic.Secret[str]("hunter2")), "is a secret"),
        (*filled(bool, Field(False, serialization_alias="X"), True), "payload.x would be lost"),
        (*filled(bool, Field(False, serialization_alias="X"), True, extra="allow"), "payload.x would be lost"),
        (*filled(bool, Field(False, validation_alias="X"), True), "payload.x would be lost"),
        (*filled(bool, Field(False, validation_alias=AliasPath("a", 0)), True), "payload.x would be lost"),
        (model(bool, Field(False, alias="X")), {"x": True}, "payload.x would be lost"),
        (Options, Options(X=True), "payload.x would be lost"),
    ],
)
def test_a_value_that_would_change_is_refused(kind, payload, message):
    with pytest.raises(TypeError, match=re.escape(message)) as caught:
        task(kind).prepare(payload)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (Either, Charge(7)),
        (Either, {"order": 7, "newer": 1}),
        (Charge | LateCharge, LateCharge(7, 1)),
        (Entry | Charge, {"order": 7}),
        (Any, [Refund(7), DAY, {1: 2}]),
        (str | None, DAY),
        (dict[str, date] | None, {"a": "2030-01-02"}),
        (Literal["now"] | date, "2030-01-02"),
        (Sequence[float] | str, (1, 2)),
        (Colour | str, Colour.ORANGE),
        (Login, {"x": "hunter2"}),
        (Login, Login(x="")),
        (model(bool, Field(False, alias="X")), {"X": True}),
        filled(Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value)], ..., SecretStr("hunter2")),
        (Box[Cents], Box({"amount": 5})),
        (model(Annotated[str, AfterValidator(str.lower)]), {"x": "Ann"}),
        filled(bytes, ..., b"hi", ser_json_bytes="base64", val_json_bytes="base64"),
        filled(Annotated[list[int | str], AfterValidator(lambda x: x[::-1])], ..., [1, "a"]),
        filled(bool, Field(False, serialization_alias="X"), False),
        filled(bool, Field(False, validation_alias="X"), True, populate_by_name=True),
        filled(bool, Field(False, validation_alias=AliasChoices("X", "x")), True),
    ],
)
def test_a_conversion_passes(kind, payload, caplog):
    task(kind).prepare(payload)
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("kind", "payload", "message"),
    [
        (list[Charge], [LateCharge(7, 1)] * 2, r"payload\[0\].fee .* Charge has no such field"),
        (*filled(Charge, ..., LateCharge(7, 1)), "payload.x.fee"),
        (Charge | None, Refund(7), "is a Refund, but arrives as a Charge"),
        (Charge, TestCharge(7), "is a TestCharge"),
        (Private, Private(), "payload._id .* private"),
        (list[Stamped], [Stamped(), Stamped()], "id arrives as another value"),
        (*filled(Annotated[str, AfterValidator(str.lower)], ..., "Ann"), "payload.x arrives as another value"),
        (date | str, DAY, "is a date"),
        (list[int] | tuple[int, ...], (1, 2), "is a tuple"),
        (*filled(SecretStr | None, Field(None, exclude=True), SecretStr("hunter2")), "payload.x .* excluded"),
    ],
)
def test_a_change_that_may_be_meant_gets_one_warning(kind, payload, message, caplog):
    job = task(kind)
    job.prepare(payload)
    job.prepare(payload)
    [warning] = caplog.messages
    assert re.search(message, warning)


@pytest.mark.parametrize(("exclude_unset", "fields"), [(False, [["x"], ["x"]]), (True, [[], ["x"]])])
def test_unset_fields_can_stay_unset(exclude_unset, fields):
    patch = model(int | None, None)
    job = task(list[patch], lambda payload: [one.model_fields_set for one in payload], exclude_unset=exclude_unset)
    assert call(job, [patch(), patch(x=None)]) == fields


def test_none_is_refused_where_it_is_a_value_that_would_not_arrive():
    for job in (task(int | None, lambda payload=30: payload), task(int | None, lambda payload: payload, payload=30)):
        with pytest.raises(TypeError, match="None would arrive as"):
            job.prepare(None)
        job.prepare()
        assert call(job) == 30
    assert call(task(int, lambda payload=30: payload), None) == 30
    assert call(task(int | None, lambda payload=None: payload), None) is None


@pytest.mark.parametrize(
    ("kind", "results", "message"),
    [
        (list[Either], [[Charge(7)], [Refund(7)]], "result[0] is a Refund"),
        (Login, [Login(x=""), Login(x="hunter2")], "result.x is a secret"),
        (Any, [[Login(x="hunter2")]], "result[0].x is a secret"),
    ],
)
def test_a_result_that_would_change_gets_one_warning(kind, results, message, caplog):
    async def produce(index: int) -> kind:
        return results[index]

    job = App(name="test", queue="q").task()(produce)
    for index in (0, -1, -1):
        call(job, index)
    [warning] = caplog.messages
    assert message in warning
