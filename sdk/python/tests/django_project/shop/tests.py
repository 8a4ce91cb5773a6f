from unittest import mock

from django.db import transaction
from django.test import TestCase

from campanile.django import app, enqueue_on_commit
from campanile.testing import call, call_async, capture_jobs

from . import tasks
from .models import Order


class Tasks(TestCase):
    def test_plain(self):
        self.assertEqual(call(tasks.send_receipt, Order.objects.create(email="ann").pk), "sent to ann")
        self.assertEqual(Order.objects.count(), 1)

    async def test_async(self):
        await call_async(app.tasks["async"])
        self.assertEqual(await Order.objects.acount(), 1)

    def test_enqueue_on_commit_waits_for_the_callbacks(self):
        with self.assertNoLogs("campanile"), self.captureOnCommitCallbacks(execute=True) as callbacks:
            enqueue_on_commit(app.tasks["plain"])
        self.assertEqual(len(callbacks), 1)

    def test_jobs_are_captured(self):
        with self.captureOnCommitCallbacks(execute=True), capture_jobs(app) as jobs, transaction.atomic():
            enqueue_on_commit(tasks.send_receipt, 7)
            tasks.greet.enqueue("Ann")
        expected = [("shop.tasks.greet", {"args": ["Ann"], "kwargs": {}}, {}), ("send_receipt", 7, {})]
        self.assertEqual([(job.task, job.payload, job.options) for job in jobs], expected)

    def test_a_mock_passes_for_a_task(self):
        enqueue_on_commit(task := mock.Mock(), 7)
        task.prepare.assert_called_once_with(7)

    def test_no_job_waits_for_a_commit_that_never_comes(self):
        with transaction.atomic():
            self.assertEqual(app.client.get_run(tasks.clean_up.enqueue().id)["task"], "shop.tasks.clean_up")
