"""The Python shop survives every fault, and each of its broken copies is caught."""

import re
import shlex
import shutil
from xml.etree import ElementTree

import pytest

from support.chaos import PYTHON_PATH, chaos, shop_arguments
from support.harness import ROOT

pytestmark = pytest.mark.slow

CHARGE = 'sql("INSERT OR IGNORE INTO payments VALUES (?, ?, ?)", job.occurrence, sale.order, sale.cents)'
CHECK_THEN_WRITE = """if not sql("SELECT 1 FROM payments WHERE order_id = ?", sale.order):
        __import__("time").sleep(2)
        sql("INSERT INTO payments VALUES (NULL, ?, ?)", sale.order, sale.cents)"""


@pytest.fixture
def shop(tmp_path):
    return shutil.copytree(ROOT / "examples/shop/python", tmp_path / "shop")


def broken(shop, old, new, kinds):
    source = (shop / "shop.py").read_text()
    assert old in source
    (shop / "shop.py").write_text(source.replace(old, new))
    return chaos(shop, PYTHON_PATH, f"--faults={kinds}", "--junit=result.xml", *shop_arguments(shop), status=1)


@pytest.mark.long
def test_the_shop_passes(shop):
    text = chaos(shop, PYTHON_PATH, "--seeds=2", "--junit=result.xml", *shop_arguments(shop))
    # Six faults at each of four places, a failure of both steps, and the clean trial.
    assert (
        len(re.findall(r"passed: (?!seed|.* [1379]0 %|.*, and the result of (checkout/c|send)|the last)", text)) == 27
    )
    assert "seed 2: " in text and "passed: the last result of checkout/charge is lost" in text
    assert "not exercised: expire_order" in text and "not exercised: refund" not in text
    assert ElementTree.parse(shop / "result.xml").find(".//failure") is None


def test_a_charge_that_ignores_its_occurrence_is_caught(shop):
    text = broken(shop, "job.occurrence, sale.order, sale.cents", "None, sale.order, sale.cents", "lost")
    assert re.findall("FAILED: (.*)", text) == ["the result of checkout/charge is lost after its effect"]
    assert "[1990, 1990]" in text and "the job at ../orders.ndjson:1" in text
    assert re.search(r"attempt 1: chaos: the result was lost\s+attempt 2: succeeded", text)
    [failure] = ElementTree.parse(shop / "result.xml").findall(".//failure")
    again = chaos(shop, *shlex.split(failure.text.splitlines()[-1])[2:], status=1)
    assert "[1990, 1990]" in again and "1 of 2 trials passed" in again


@pytest.mark.long
def test_a_pause_between_a_check_and_a_write_is_caught(shop):
    text = broken(shop, CHARGE, CHECK_THEN_WRITE, "stale")
    assert re.findall("FAILED: (.*)", text) == ["a stale attempt of checkout/charge goes on beside its successor"]
    assert text.count("the attempt is stale") == 2


@pytest.mark.long
def test_a_second_refund_is_caught(shop):
    text = broken(shop, "job.occurrence, sale.order, -sale.cents", "None, sale.order, -sale.cents", "fail,lost")
    assert re.findall("--trial '?([^' ]*)", text) == ["fail:checkout/ship,lost:checkout/charge@undo"]
    assert re.search(r"\[(\d+), -\1, -\1\]", text)


@pytest.mark.long
def test_a_key_that_outlasts_a_refund_is_caught(shop):
    text = broken(shop, "job.occurrence, sale.order, sale.cents", "sale.order, sale.order, sale.cents", "fail")
    assert re.findall("FAILED: (.*)", text) == ["checkout/ship fails for good"]
    assert "after a retry of the failed run" in text
