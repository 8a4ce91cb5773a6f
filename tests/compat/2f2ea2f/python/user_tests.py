"""An application's tests, written for `campanile.testing` and the pytest fixture of release 0.4."""

import asyncio
import os

import pytest
from campanile import App, Cancelled, Client, Job
from campanile.testing import FakeJob, LocalNode, call, call_async

app = App("http://production.invalid", queue="shop", namespace="shop")


@app.task()
def export(pages: int, job: Job) -> tuple[int, int]:
    for page in range(job.checkpoint or 0, pages):
        job.raise_if_cancelled()
        job.save_checkpoint(page + 1)
        job.set_progress((page + 1) / pages)
    return pages, job.attempt


def test_without_a_cluster():
    job = FakeJob(attempt=2, checkpoint=1, scheduled_at="2020-01-01T00:00:00Z", occurrence="t1-1", workflow=None)
    assert call(export, 3, job=job) == (3, 2)
    assert (job.checkpoints, job.progress) == ([2, 3], 1)
    job.cancel()
    with pytest.raises(Cancelled):
        call(export, 9, job=job)
    assert asyncio.run(call_async(lambda job: job.payload, 7)) == 7


def test_with_the_fixture(campanile_node):
    assert os.environ["CAMPANILE_ENDPOINT"] == campanile_node.endpoint
    campanile_node.connect(app)
    campanile_node.run(app.worker())
    run = export.enqueue(2, labels={"report": "7"})
    assert run.result(timeout=90) == (2, 1)
    with Client() as client:
        assert client.get_run(run.id)["output"] == campanile_node.client.get_run(run.id)["output"] == [2, 1]


def test_with_a_node_of_its_own(tmp_path):
    with LocalNode("--exec-allow=/bin/echo", directory=tmp_path) as node:
        assert node.client.list_tasks()["items"] == []
