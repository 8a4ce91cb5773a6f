"""No message is lost without a report, and none runs twice.

Each row plays a set-up, and returns where its messages must end up. One test judges all rows.
"""

import functools
import importlib
from contextlib import ExitStack, suppress
from dataclasses import astuple

import pytest

from brokers.accounting import ROWS, Play, make_server
from support.harness import Failure, Unavailable, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.requires("openssl")]

for module in ("brokers.setups_positions", "brokers.setups_messages"):
    pytest.register_assert_rewrite(module)
    importlib.import_module(module)


@pytest.fixture(scope="module")
def server_of():
    """A function that returns the shared server of a kind."""
    with ExitStack() as stack:
        yield functools.cache(lambda kind: stack.enter_context(make_server(kind)))


@pytest.fixture
def play(node, server_of, kind):
    play = Play(node, server_of(kind))
    play.prepare()
    yield play
    for source in node.get(f"{play.path}/sources")["items"]:
        node.call("DELETE", f"{play.path}/sources/{source['name']}")
    play.doCleanups()


@pytest.mark.parametrize(("kind", "set_up", "values"), ROWS)
def test_every_message_is_accounted_for(play, set_up, values):
    try:
        expected = set_up(play, *values)
        with suppress(Failure):
            wait_for("the expected account", lambda: play.account() == expected)
        account = play.account()
        assert [number for number, count in play.work().items() if count > 1] == [], "these messages ran twice"
        assert sum(astuple(account)) == play.sent, f"{play.sent} messages were sent, and there are {account}"
        assert account == expected
        # The event window hides a message that is read again, but only while the message is recent.
        assert play.read_again in (None, sum(one["duplicates"] for one in play.items("sources")))
    except (AssertionError, Failure) as error:
        with suppress(Unavailable):
            error.add_note(play.describe())
        raise
