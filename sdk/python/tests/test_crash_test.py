"""`crash_test` passes a correct function, and names each kind of mistake. `call` runs a function once."""

import asyncio
import itertools
from dataclasses import dataclass

import pytest
from pydantic import BaseModel, SecretStr

from campanile import App, CallStep, PermanentError, RunStep, StepFailed, WaitTimedOut
from campanile.testing import FakeJob, call, call_async, crash_test


@dataclass
class Payment:
    id: int


class Bank:
    def __init__(self):
        self.ledger = {}
        self.histories = set()
        self.sent = []

    def reset(self):
        self.histories.add(tuple(self.sent))
        self.sent.clear()
        self.ledger.clear()

    def pay(self, cents, key) -> Payment:
        self.sent.append(cents)
        self.ledger.setdefault(key, cents)
        return Payment(list(self.ledger).index(key))

    def pay_without_key(self, cents, _key) -> Payment:
        return self.pay(cents, len(self.ledger))

    def test(self, function, **options):
        task = App(queue="q").task("f", durable={"calls": ["ship"]})(function)
        return crash_test(task, reset=self.reset, effects=lambda: list(self.ledger.values()), **options)

    def finding(self, function, **options):
        with pytest.raises(AssertionError) as raised:
            self.test(function, **options)
        return str(raised.value)


@pytest.fixture
def bank():
    return Bank()


def fulfil(charge, refund):
    def function(job):
        paid = job.steps.run("charge", charge, 5)
        try:
            approver = job.steps.wait("approve")
            parcel = job.steps.call("parcel", "ship", paid)
        except StepFailed:
            job.steps.run("refund", refund, -5)
            raise
        job.steps.sleep("rest", 3600)
        return [paid.id, approver, parcel]

    return function


ANSWERS = {"signals": {"approve": "ann"}, "calls": {"parcel": 7}}


def test_a_correct_function_passes_with_each_body_repeated_on_each_path(bank):
    assert bank.test(fulfil(bank.pay, bank.pay), **ANSWERS) == [0, "ann", 7]
    assert bank.histories == {(), (5,), (5, 5), (5, -5), (5, 5, -5), (5, -5, -5)}


def test_an_async_function_with_parallel_steps_passes(bank):
    def refuse(key):
        raise PermanentError("expired")

    async def function(job):
        try:
            await job.steps.run_async("coupon", refuse)
        except StepFailed:
            return await job.steps.all_async(
                RunStep("a", bank.pay, 1), CallStep("parcel", "ship"), RunStep("b", bank.pay, 2)
            )

    assert bank.test(function, **ANSWERS) == [{"id": 0}, 7, {"id": 1}]
    assert {(1, 1, 2), (1, 2, 2), (2,), (1,)} <= bank.histories


def test_an_ignored_key_is_named(bank):
    assert bank.finding(fulfil(bank.pay_without_key, bank.pay), **ANSWERS) == (
        "with a crash between the body of step 'charge' and its commit, "
        "step 'charge' ignores its key: the effects are [5, 5], instead of [5]"
    )
    assert bank.finding(fulfil(bank.pay, bank.pay_without_key), **ANSWERS) == (
        "when step 'approve' fails, with a crash between the body of step 'refund' and its commit, "
        "step 'refund' ignores its key: the effects are [5, -5, -5], instead of [5, -5]"
    )


def test_an_effect_outside_a_step_is_named(bank):
    assert bank.finding(lambda job: [bank.pay_without_key(1, ""), job.steps.run("charge", bank.pay, 5)]) == (
        "with a crash before the body of step 'charge', "
        "there is an effect outside a step: the effects are [1, 1, 5], instead of [1, 5]"
    )
    last = bank.finding(lambda job: [job.steps.run("charge", bank.pay, 5), bank.pay_without_key(1, "")])
    assert last.startswith("with a crash after the function's end, there is an effect outside a step")


def test_an_input_from_the_clock_is_named_unless_a_step_reads_it(bank):
    clock = itertools.count()
    finding = bank.finding(lambda job: job.steps.run("charge", bank.pay, next(clock)))
    assert "step 'charge' has another input, and so another key. Read the clock" in finding
    assert bank.test(
        lambda job: job.steps.run("charge", bank.pay, job.steps.run("now", lambda _: next(clock)))
    ).keys() == {"id"}


def test_other_steps_and_another_result_are_named(bank):
    assert "ends with 2, instead of 1" in bank.finding(lambda job: job.attempt)
    assert "without reaching the stored step 'rest-1'" in bank.finding(
        lambda job: job.steps.sleep(f"rest-{job.attempt}", 1)
    )


def test_a_broken_path_and_a_missing_answer_are_named(bank):
    assert bank.finding(fulfil(bank.pay, lambda *_: 1 / 0), **ANSWERS) == (
        "when step 'approve' fails, without a crash, "
        "the function fails with StepError: step 'refund': ZeroDivisionError: division by zero"
    )
    assert "signals={'approve': …}" in bank.finding(fulfil(bank.pay, bank.pay))
    assert "'other' is not in the function's `calls`" in bank.finding(lambda job: job.steps.call("parcel", "other"))


def test_a_subscription_ends_at_its_cancel(bank):
    def subscribe(job):
        for month in itertools.count():
            job.steps.run(f"bill-{month}", bank.pay, 9)
            try:
                job.steps.wait(f"month-{month}", signal="cancel", timeout=30 * 86400)
            except WaitTimedOut:
                continue
            return month + 1

    assert bank.test(subscribe, signals={"cancel": [WaitTimedOut, WaitTimedOut, None]}) == 3
    assert "an output for each wait" in bank.finding(subscribe, signals={"cancel": [WaitTimedOut]})


def agent(turns, ask, finish):
    def function(job):
        for turn in range(turns):
            job.steps.run(f"ask-{turn}", ask, turn)
            if turn == 37:
                job.steps.run("bill", finish, 1000)
        return turns

    return function


def test_a_long_function_is_sampled_with_each_kind_of_step(bank):
    resets = itertools.count()
    assert crash_test(agent(60, lambda *_: None, lambda *_: None), reset=lambda: next(resets)) == 60
    # Crashing each step of each path would take thousands of runs.
    assert next(resets) < 200
    assert "step 'bill' ignores its key" in bank.finding(agent(60, lambda *_: None, bank.pay_without_key))


def test_a_long_function_is_crashed_in_what_follows_a_late_failure(bank):
    def function(job):
        for turn in range(14):
            job.steps.sleep(f"rest-{turn}", 1)
        return fulfil(bank.pay, bank.pay_without_key)(job)

    assert "step 'refund' ignores its key" in bank.finding(function, **ANSWERS)


def test_call_runs_a_function_once(bank):
    task = App(queue="q").task("f", durable={"calls": ["ship"]})(fulfil(bank.pay, bank.pay))
    assert (call(task, **ANSWERS), bank.sent) == ([0, "ann", 7], [5])
    with pytest.raises(WaitTimedOut):
        call(task, signals={"approve": WaitTimedOut})
    assert bank.sent == [5, 5, -5]
    with pytest.raises(PermanentError, match=r"calls=\{'parcel': …\}"):
        call(task, signals={"approve": "ann"})


def test_call_runs_a_workers_async_function_and_passes_on_the_error_of_a_body():
    async def function(job):
        job.set_progress(0.5, await job.steps.wait_async("ask", signal="inbox"))
        return await job.steps.run_async("divide", lambda number, _key: 1 / number, job.payload)

    job = FakeJob()
    assert asyncio.run(call_async(function, 4, job=job, signals={"inbox": ["hello"]})) == 0.25
    assert job.progress_data == "hello"
    with pytest.raises(Exception, match="step 'divide'") as raised:
        call(function, 0, signals={"inbox": ["hello"]})
    assert isinstance(raised.value.__cause__, ZeroDivisionError)


def test_call_refuses_options_that_would_do_nothing():
    task = App(queue="q").task("f")(lambda: None)
    with pytest.raises(TypeError, match="'f' is not durable"):
        call(task, calls={})
    with pytest.raises(TypeError, match="call has no option 'signal'"):
        call(task, signal={})


def test_an_all_may_fill_the_journal_and_no_more():
    def function(job):
        job.steps.sleep("rest", 1)
        return len(job.steps.all(*(CallStep(name, "import") for name in names[: job.payload])))

    names = [f"row-{number}" for number in range(10_000)]
    assert call(function, 9999, calls=dict.fromkeys(names)) == 9999
    with pytest.raises(PermanentError, match="would make 10001 steps, but a function may have at most 10000"):
        call(function, 10_000)


def test_a_key_that_fills_another_parameter_is_found(bank):
    def send(to, dry_run=False):
        return None

    assert "'dry_run'" in bank.finding(lambda job: job.steps.run("mail", send, "a"))
    assert "'user'" in bank.finding(lambda job: job.steps.run("mail", lambda user="a": None))
    assert bank.test(lambda job: job.steps.run("mail", lambda idempotency_key=None: 1)) == 1


class Cart(BaseModel):
    tags: set[str]


def test_a_set_in_a_model_is_found(bank):
    assert "has a set" in bank.finding(lambda job: job.steps.run("a", lambda *_: 1, [Cart(tags={"x", "y"})]))
    assert bank.test(lambda job: job.steps.run("a", lambda *_: 1, {"x", "y"})) == 1


def test_a_body_that_changes_its_input_is_found(bank):
    finding = bank.finding(lambda job: job.steps.run("discount", lambda order, _key: order.update(off=5), {}))
    assert "changed an argument" in finding


@dataclass
class Approved:
    code: str


@dataclass
class Declined:
    code: str


class Login(BaseModel):
    password: SecretStr


def test_a_result_that_would_be_read_as_another_stops_the_run(bank):
    def decide(_key) -> Approved | Declined:
        return Declined("x")

    def log_in(_key) -> Login:
        return Login(password="secret")

    assert "Declined" in bank.finding(lambda job: job.steps.run("a", decide))
    for body in (log_in, lambda key: log_in(key)):
        assert "password" in bank.finding(lambda job, body=body: job.steps.run("a", body))
