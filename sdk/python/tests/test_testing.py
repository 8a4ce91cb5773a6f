"""`campanile.testing` without a cluster: the context of a job, and the jobs that a test catches."""

import asyncio
import decimal
from contextvars import ContextVar
from datetime import date

import pytest

from campanile import App, PermanentError
from campanile.testing import call, call_async, capture_jobs, crash_test

tenant = ContextVar("tenant", default="public")


@pytest.fixture
def app():
    """Nothing listens on its endpoint."""
    return App("http://127.0.0.1:1", queue="q")


def test_a_job_starts_with_an_empty_context_as_in_a_worker(app):
    def read():
        return [str(round(decimal.Decimal("2.665"), 2)), tenant.get()]

    async def read_async():
        return read()

    tasks = [app.task()(read), app.task()(read_async), app.task("wrapped")(lambda: read_async())]
    durable = app.task("durable", durable=True)(lambda job: job.steps.run("read", lambda key: read()))
    previous = tenant.set("acme")
    with decimal.localcontext(decimal.Context(rounding=decimal.ROUND_HALF_UP)):
        assert read() == ["2.67", "acme"]
        results = [*map(call, tasks), *(asyncio.run(call_async(task)) for task in tasks), crash_test(durable)]
    tenant.reset(previous)
    assert results == [["2.66", "public"]] * 7


def test_middleware_sees_an_unusable_output_as_in_a_worker(app):
    @app.around_job
    def expect_failure(job):
        with pytest.raises(PermanentError):
            yield

    with pytest.raises(PermanentError, match="not JSON"):
        call(app.task("job")(lambda: object()))


def test_every_form_of_enqueue_is_captured(app):
    @app.task()
    def book(day: date):
        pass

    day = date(2030, 1, 1)
    client = app.client
    with capture_jobs(app) as jobs:
        run = book.enqueue(day, delay="1h")
        asyncio.run(book.enqueue_async(day, priority=1))
        book.enqueue_many([day, day], key=str)
        asyncio.run(book.enqueue_many_async([day]))
        app.client.trigger("book", day)
        send = book.prepare(day)
        with pytest.raises(TypeError, match="dealy"):
            book.enqueue(day, dealy=1)
        for other_call in (run.cancel, run.result, lambda: asyncio.run(run.cancel_async())):
            with pytest.raises(RuntimeError, match="capture_jobs has no cluster"):
                other_call()
    first = send()
    second = send()
    assert (first.repeated, second.repeated, second) == (False, True, first)
    assert [(job.task, job.payload) for job in jobs] == [("book", "2030-01-01")] * 6
    assert [job.options for job in jobs[:3]] == [{"delay": "1h"}, {"priority": 1}, {}]
    assert (jobs[2].idempotency_key, app.client) == ("2030-01-01", client)


def test_a_prepared_job_has_the_context_of_its_call(app):
    @app.around_enqueue
    def pass_tenant(call):
        call.jobs[0]["labels"] = {"tenant": tenant.get()}
        tenant.set("changed by middleware")
        yield

    with capture_jobs(app) as jobs:
        previous = tenant.set("acme")
        send = app.task("job")(lambda: None).prepare()
        tenant.reset(previous)
        send()
    assert (jobs[0].options, tenant.get()) == ({"labels": {"tenant": "acme"}}, "public")
