from django.test import TestCase

from campanile.django import app, enqueue_on_commit
from campanile.testing import call, call_async

from . import tasks
from .models import Order


class Tasks(TestCase):
    def test_plain(self):
        self.assertEqual(call(tasks.send_receipt, Order.objects.create(email="ann").pk), "sent to ann")
        self.assertEqual(Order.objects.count(), 1)

    async def test_async(self):
        await call_async(app.tasks["async"])
        self.assertEqual(await Order.objects.acount(), 1)

    def test_its_own_transaction_causes_no_warning(self):
        with self.assertNoLogs("campanile"), self.captureOnCommitCallbacks(execute=True) as callbacks:
            enqueue_on_commit(app.tasks["plain"])
        self.assertEqual(len(callbacks), 1)
