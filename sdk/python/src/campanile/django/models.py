"""The outbox's table, which is the same in all SDKs."""

from django.db import models

from .._outbox import TABLE


class OutboxRow(models.Model):
    """A job whose transaction has committed, until the cluster has it. A refused one has an `error`."""

    id = models.BigAutoField(primary_key=True)
    app = models.TextField()
    job_key = models.TextField()
    job = models.TextField()
    ordered_key = models.TextField(null=True)
    traceparent = models.TextField(null=True)
    error = models.TextField(null=True)
    retry_at = models.BigIntegerField(null=True)

    class Meta:
        db_table = TABLE
