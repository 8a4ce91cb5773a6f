"""No crash makes one of the functions do its work twice. `WaitTimedOut` stands for a wait without a signal."""

from messages import effects, inbox, order, remind, subscribe

from campanile import WaitTimedOut
from campanile.testing import crash_test


def done() -> list[str]:
    return list(effects.values())


def test_subscribe() -> None:
    crash_test(subscribe, "ann", reset=effects.clear, effects=done, signals={"cancel": [WaitTimedOut, None]})


def test_remind() -> None:
    crash_test(remind, "bob", reset=effects.clear, effects=done, signals={"approve": [WaitTimedOut, None]})


def test_inbox() -> None:
    crash_test(inbox, reset=effects.clear, effects=done, signals={"message": ["hello", "thanks", WaitTimedOut]})


def test_order() -> None:
    for answer in (None, WaitTimedOut):
        crash_test(order, "ann", reset=effects.clear, effects=done, signals={"cancel": answer})
