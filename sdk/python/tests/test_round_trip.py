"""An enqueue refuses a payload that would arrive as another value. None of this needs a cluster."""

import enum
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar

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
class Box(Generic[T]):
    item: T


class Entry(TypedDict):
    item: Charge | Refund


class Pair(NamedTuple):
    count: int
    item: Charge | Refund


@pydantic.dataclasses.dataclass
class Options:
    x: bool = Field(False, alias="X")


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
        (date | str, DAY, "is a date"),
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
        (Charge | None, Refund(7)),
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
        filled(Annotated[int, AfterValidator(lambda x: x + 1)], Field(alias="X"), 1),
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
        (*filled(SecretStr | None, Field(None, exclude=True), SecretStr("hunter2")), "payload.x .* excluded"),
    ],
)
def test_a_field_that_is_left_out_gets_one_warning(kind, payload, message, caplog):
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
