"""An outbox in a database of SQLAlchemy, so that a job is stored if, and only if, its transaction commits."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Engine,
    Identity,
    Integer,
    MetaData,
    Table,
    Text,
    create_engine,
    text,
)
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session, create_async_engine
from sqlalchemy.orm import Session, scoped_session

from ._app import App
from ._outbox import TABLE, BaseOutbox, Database, Execute, Row

__all__ = ["Outbox", "outbox_table"]

# As text, it is not moved by a `schema_translate_map` to a schema where no relay looks.
_INSERT = text(
    f"INSERT INTO {TABLE} (app, job_key, job, ordered_key, traceparent) "
    "VALUES (:app, :job_key, :job, :ordered_key, :traceparent)"
)


def outbox_table(metadata: MetaData) -> Table:
    """Adds the table `campanile_outbox` to your tables, so that `create_all` or Alembic creates it."""
    return Table(
        TABLE,
        metadata,
        Column("id", BigInteger().with_variant(Integer, "sqlite"), Identity(), primary_key=True),
        Column("app", Text, nullable=False),
        Column("job_key", Text, nullable=False),
        Column("job", Text, nullable=False),
        Column("ordered_key", Text),
        Column("traceparent", Text),
        Column("error", Text),
        Column("retry_at", BigInteger),
        # A slow relay deletes by id, so no new row may get the id of an old one.
        sqlite_autoincrement=True,
    )


class Outbox(BaseOutbox):
    """Gives a named app its outbox, in the table of `outbox_table`. The database is PostgreSQL or SQLite.

    `enqueue` and `enqueue_many` then take a `Session` or a `Connection` of that database as `tx`, and their async forms
    an `AsyncSession` or an `AsyncConnection`. They write a row for each job, and call no node.

    Each of the app's workers relays the rows, with one more connection, which is not from the engine's pool. A row that
    the cluster refuses is logged, keeps its `error`, and is sent again each minute. Only later rows of its ordered key
    wait for it.
    """

    def __init__(self, app: App, engine: Engine | AsyncEngine) -> None:
        if not isinstance(engine, Engine | AsyncEngine):
            raise TypeError(f"an outbox needs an Engine or an AsyncEngine, got {type(engine).__name__}")
        self._engine = engine
        app._use_outbox(self)

    def write(self, tx: object, rows: list[Row]) -> None:
        if not isinstance(tx, Session | scoped_session | Connection):
            raise TypeError(
                f"tx must be a Session or a Connection, got {type(tx).__name__}. An async one needs enqueue_async"
            )
        if rows:
            tx.execute(_INSERT, rows)

    async def write_async(self, tx: object, rows: list[Row]) -> None:
        if not isinstance(tx, AsyncSession | async_scoped_session | AsyncConnection):
            raise TypeError(
                f"tx must be an AsyncSession or an AsyncConnection, got {type(tx).__name__}. A plain one needs enqueue"
            )
        if rows:
            await tx.execute(_INSERT, rows)

    def open_database(self) -> Database:
        return _AsyncDatabase(self._engine) if isinstance(self._engine, AsyncEngine) else _Database(self._engine)


class _Database(Database):
    def __init__(self, engine: Engine) -> None:
        self.is_postgresql = engine.dialect.name == "postgresql"
        self._engine = create_engine(engine.url, **_relay_options(engine))

    def transact[T](self, work: Callable[[Execute], T]) -> T:
        with self._engine.begin() as connection:
            return work(partial(_execute, connection))

    def close(self) -> None:
        self._engine.dispose()


class _AsyncDatabase(Database):
    """Its event loop has nothing else to do, so the work may block it."""

    def __init__(self, engine: AsyncEngine) -> None:
        self.is_postgresql = engine.dialect.name == "postgresql"
        self._engine = create_async_engine(engine.url, **_relay_options(engine.sync_engine))
        self._runner = asyncio.Runner()

    def transact[T](self, work: Callable[[Execute], T]) -> T:
        async def transact() -> T:
            async with self._engine.begin() as connection:
                return await connection.run_sync(lambda plain: work(partial(_execute, plain)))

        return self._runner.run(transact())

    def close(self) -> None:
        with self._runner:
            self._runner.run(self._engine.dispose())


def _relay_options(engine: Engine) -> dict[str, Any]:
    """The new pool connects as the engine does. An async connection works only on the event loop that has opened it."""
    isolation = {"isolation_level": "READ COMMITTED"} if engine.dialect.name == "postgresql" else {}
    return {"pool": engine.pool.recreate(), "execution_options": isolation}


def _execute(connection: Connection, statement: str, parameters: Mapping[str, object]) -> Sequence[Sequence[Any]]:
    result = connection.execute(text(statement), parameters)
    return result.all() if result.returns_rows else []
