"""`campanile chaos` at the steps of a durable function."""

import re

import pytest

from support.chaos import PYTHON_PATH, chaos

APP = """
import os, pathlib, uuid
from campanile import App, Job, StepFailed
app = App(queue="q")

def book(what: str, key: str) -> None:
    pathlib.Path("books", what + "-" + (uuid.uuid4().hex if what == os.environ["BROKEN"] else key)).touch()

@app.task()
def ship(order: int, job: Job) -> None:
    book("ship", job.occurrence)

@app.task(durable={"calls": ["ship"]})
def fulfil(order: int, job: Job) -> None:
    job.steps.run("charge", book, "charge")
    try:
        job.steps.wait("approve")
        job.steps.call("parcel", ship, order)
    except StepFailed:
        job.steps.run("refund", book, "refund")
        raise
"""
CHECK = "count() { ls books | grep -cE $1; }; test $(count charge) -le 1 -a $(count charge) = $(count 'ship|refund')"


def trials(directory, *flags, status, app=APP):
    (directory / "shop.py").write_text(app)
    (directory / "jobs").write_text('{"task": "fulfil", "payload": 1}\n')
    flags += ("--yes", "--jobs=jobs", PYTHON_PATH, "--signal=fulfil/approve", "--reset=rm -rf books; mkdir books")
    worker = ["python", "-m", "campanile", "worker", "shop:app", "--sync"]
    return chaos(directory, *flags, f"--check={CHECK}", "--", *worker, status=status)


@pytest.mark.long
def test_a_refund_that_ignores_its_key_is_caught_behind_a_rejection(tmp_path):
    text = trials(tmp_path, "--env=BROKEN=refund", "--faults=lost,stale,fail", status=1)
    assert re.findall(r"--trial '?([^ ']+)", text) == [
        f"fail:fulfil/approve,{kind}:fulfil/refund" for kind in ("lost", "stale")
    ]
    for fault in (
        "the result of fulfil/charge",
        "a stale attempt of fulfil/charge",
        "fulfil/charge fails",
        "ship fails",
    ):
        assert f"passed: {fault}" in text


def test_a_function_survives_kills_at_a_step(tmp_path):
    text = trials(tmp_path, "--env=BROKEN=", "--trial=kill@lost:fulfil/charge,leader:fulfil/charge", status=0)
    assert "2 of 2 trials passed" in text


@pytest.mark.long
def test_a_refund_outside_a_step_is_caught(tmp_path):
    app = APP.replace('job.steps.run("refund", book, "refund")', 'book("refund", uuid.uuid4().hex)')
    text = trials(tmp_path, "--env=BROKEN=", "--trial=fail:ship,lost:fulfil", status=1, app=app)
    assert "FAILED: ship fails for good, and the result of fulfil is lost" in text
