"""Campanile for Django: the project's app, an outbox for its transactions, and a backend for Django's tasks API.

The setting `CAMPANILE` is read once, at start-up. Its keys are:

- `NAME`, which is required: the app's name.
- `QUEUE`: the queue of tasks that name none, by default `NAME`.
- `IMPORTS`: modules with tasks, beside each installed app's `tasks` and what the URLconf imports.
- `ENDPOINTS`, `NAMESPACE`, `TOKEN`, `TOKEN_FILE`, `CA`, `PROXY`, `REASON` and `TIMEOUT`: the options of `Client`.

A task's `cron` follows `TIME_ZONE` unless it names a zone. Without `USE_TZ`, so does a naive `datetime` in an option
such as `at` or `start_at`. With `USE_TZ`, a naive one is refused.

Add middleware to `app` in a `tasks` module. `manage.py campanile` runs Django's system checks, and takes the options of
`python -m campanile`. With DJANGO_SETTINGS_MODULE set, `python -m campanile worker campanile.django:setup` does the
same. `--reload` watches the current directory.

Inside a transaction, each enqueue writes a row of `campanile.django.models.OutboxRow` in the database "default", and
the workers relay it. Such a job's id is a UUID. `result`, `cancel` and `reschedule` wait until it is relayed, which is
after the commit, and for at most `TIMEOUT` unless they have their own. If only another database has a transaction, the
row is written after its commit. In a `TestCase`, which never commits, jobs go straight to the cluster.

If a job leaves an `atomic()` block open, the block is rolled back and the attempt fails. Each async job makes its ORM
calls on a thread of its own, whose connections are closed like those of a request. A thread that you start yourself,
also with `asyncio.to_thread`, must close its own.
"""

from ._app import app, setup
from ._transactions import enqueue_on_commit

__all__ = ["app", "enqueue_on_commit", "setup"]
