"""The project's outbox, in the database "default". It gets every job that is enqueued in a transaction.

The caller gets the row's UUID in place of a run's id. The run has that UUID as a label.
"""

import asyncio
import re
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connection, connections, transaction

from .._app import App
from .._errors import api_error
from .._outbox import TABLE, BaseOutbox, Database, Execute, Row
from .._relay import POLL_SECONDS
from .._times import Duration, seconds
from ..types import RunView
from ._transactions import manual_transactions

ID_LABEL = "campanile/outbox-id"
UUID_TEXT = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_PARAMETER = re.compile(r":([a-z_]+)")


class DjangoOutbox(BaseOutbox):
    id_label = ID_LABEL

    def __init__(self, app: App) -> None:
        self._app = app
        self._has_table = False

    def is_in_transaction(self) -> bool:
        return bool(_in_transaction())

    async def is_in_transaction_async(self) -> bool:
        """A transaction belongs to the thread of the ORM's calls."""
        return await sync_to_async(self.is_in_transaction)()

    def write(self, tx: object, rows: list[Row]) -> None:
        if tx is not None:
            raise TypeError("a Django app takes no tx: each enqueue inside atomic() uses the outbox")
        table = self._table()
        insert = partial(table.bulk_create, [table.model(**row) for row in rows])
        aliases = _in_transaction()
        if DEFAULT_DB_ALIAS in aliases:
            insert()
        else:
            # No transaction spans two databases.
            transaction.on_commit(insert, using=aliases[0])

    async def write_async(self, tx: object, rows: list[Row]) -> None:
        await sync_to_async(self.write)(tx, rows)

    def open_database(self) -> Database:
        return _Database(self._table)

    def find_row(self, id: str) -> Any:
        """Call it before `find_labelled`: a row is deleted only once its run exists."""
        return self._table().filter(app=self._app.name, job_key=id).first()

    def find_labelled(self, id: str, task: str | None = None) -> RunView | None:
        """Returns the oldest run with the label, because its retries and successors inherit it."""
        client = self._app.client
        runs: list[RunView] = list(client.paginate(client.find_runs, run_label=f"{ID_LABEL}={id}", task=task))
        return runs[-1] if runs else None

    def find_run(self, task: str, id: str, timeout: Duration | None) -> str:
        if not UUID_TEXT.fullmatch(id):
            return id
        deadline = self._deadline(timeout)
        while not (run := self._relayed(task, id, deadline)):
            time.sleep(POLL_SECONDS)
        return run

    async def find_run_async(self, task: str, id: str, timeout: Duration | None) -> str:
        if not UUID_TEXT.fullmatch(id):
            return id
        deadline = self._deadline(timeout)
        while not (run := await sync_to_async(self._relayed)(task, id, deadline)):
            await asyncio.sleep(POLL_SECONDS)
        return run

    def _deadline(self, timeout: Duration | None) -> float:
        """The wait always ends, because the caller's own transaction may hold the row."""
        return time.monotonic() + (self._app.client._sender.settings.timeout if timeout is None else seconds(timeout))

    def _relayed(self, task: str, id: str, deadline: float) -> str | None:
        row = self.find_row(id)
        if run := self.find_labelled(id, task):
            return run["id"]
        if not row:
            detail = f"the job {id} has no run: it was rolled back or deduplicated, or retention has removed its run"
            raise api_error({"status": 404, "code": "run_not_found", "detail": detail, "retryable": False}, 404)
        if time.monotonic() >= deadline:
            why = row.error or "its transaction has not committed, or no worker runs"
            raise TimeoutError(f"the job {id} is still in the outbox: {why}")
        return None

    def _table(self) -> Any:
        """It looks before the first statement, whose failure would break the caller's transaction."""
        if not apps.is_installed("campanile.django"):
            raise ImproperlyConfigured('add "campanile.django" to INSTALLED_APPS, and run `manage.py migrate`')
        if not self._has_table and TABLE not in connection.introspection.table_names():
            raise ImproperlyConfigured(f"jobs in transactions need the table {TABLE}: run `manage.py migrate`")
        self._has_table = True
        return apps.get_model("campanile", "OutboxRow").objects.using(DEFAULT_DB_ALIAS)


def _in_transaction() -> list[str]:
    """The databases for which this thread has something to commit. A `TestCase` never commits."""
    aliases = [
        one.alias
        for one in connections.all(initialized_only=True)
        if one.atomic_blocks and not getattr(one.atomic_blocks[0], "_from_testcase", False)
    ]
    # Django has no hook for the manual commit of another database.
    return aliases + [one.alias for one in manual_transactions() if one.alias == DEFAULT_DB_ALIAS]


class _Database(Database):
    def __init__(self, check_table: Callable[[], object]) -> None:
        self.is_postgresql = connection.vendor == "postgresql"
        self._check_table = check_table

    def transact[T](self, work: Callable[[Execute], T]) -> T:
        if not connection.get_autocommit():
            connection.set_autocommit(True)
        self._check_table()
        if not self.is_postgresql:
            # On SQLite, `atomic()` may lock the whole database.
            return work(_execute)
        with transaction.atomic():
            _execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED", {})
            return work(_execute)

    def close(self) -> None:
        connection.close()


def _execute(statement: str, parameters: Mapping[str, object]) -> Sequence[Sequence[Any]]:
    with connection.cursor() as cursor:
        cursor.execute(_PARAMETER.sub(r"%(\1)s", statement), parameters or None)
        return list(cursor.fetchall()) if cursor.description else []
