"""The two clients: the generated call of every operation, and shorter forms of the common ones."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, ParamSpec, cast

from typing_extensions import Self, Unpack

from . import types
from ._call import APP_HEADER, trigger_call
from ._definition import TaskOptions, definition, warn_of_lost_work
from ._jobs import BatchJob, JobOptions, Jobs, Key, RunFilter, key_or_random, trigger_body
from ._operations import AsyncOperations, Operations
from ._sender import AsyncSender, Sender
from ._settings import ClientOptions, Endpoints, Settings
from ._times import Duration
from ._waiting import Waiting

P = ParamSpec("P")


class Client(Operations):
    """A client of one namespace. Threads and forked processes can share it."""

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[ClientOptions]) -> None:
        super().__init__(Sender(Settings(endpoints, options)))
        self._jobs = Jobs(self._sender.settings)
        self._waiting = Waiting(self._sender.settings)

    def put_task(
        self,
        name: str,
        body: types.TaskSpecSentBack | types.TaskView | None = None,
        *,
        if_match: str | None = None,
        if_none_match: str | None = None,
        headers: Mapping[str, str] | None = None,
        **options: Unpack[TaskOptions],
    ) -> types.TaskWritten:
        """Creates or replaces a task. Keyword arguments replace the fields of `body`."""
        fields = definition(body, options)
        written = super().put_task(name, fields, if_match=if_match, if_none_match=if_none_match, headers=headers)
        return warn_of_lost_work(name, fields, written)

    def trigger(
        self,
        name: str,
        payload: Any = None,
        *,
        idempotency_key: Key | None = None,
        idempotency_ttl: Duration | None = None,
        app: str | None = None,
        wait: Duration | None = None,
        **options: Unpack[JobOptions],
    ) -> types.Triggered:
        """Stores one job, with the task's payload unless one is given. The default key is random.

        With `wait`, at most a minute, the answer has the run's `state` at its end or after that time. With `app`, the
        node refuses the job if the task belongs to an app of another name.
        """
        body, key = trigger_body(payload, options), key_or_random(idempotency_key)
        if wait is None:
            call = trigger_call(self._sender.settings.namespace, name, body, key, idempotency_ttl, app)
            return cast("types.Triggered", self._sender.send(call))
        return self.trigger_task(
            name,
            body,
            wait=wait,
            idempotency_key=key,
            idempotency_ttl=idempotency_ttl,
            headers={APP_HEADER: app} if app else None,
        )

    def trigger_many(
        self,
        name: str,
        jobs: Iterable[BatchJob],
        *,
        idempotency_key: Key | None = None,
        idempotency_ttl: Duration | None = None,
        app: str | None = None,
    ) -> list[types.Triggered]:
        """Stores any number of jobs. Raises `BatchError` if some fail.

        A job without a `key` gets one from `idempotency_key` and its index.
        """
        return self._sender.run(self._jobs.trigger_many(name, jobs, idempotency_key, idempotency_ttl, app))

    def wait_for_run(self, id: str, timeout: Duration | None = None) -> types.RunView:
        """Returns the run once it has ended, in any state. Raises `TimeoutError` after `timeout`."""
        return self._sender.run(self._waiting.for_run(id, timeout))

    def cancel_matching(self, **selection: Unpack[RunFilter]) -> list[types.SelectedRun]:
        """Cancels all live runs that match. A run that could not be cancelled has a `code`."""
        return self._sender.run(self._jobs.change_matching("cancel", selection))

    def retry_matching(self, **selection: Unpack[RunFilter]) -> list[types.SelectedRun]:
        """Retries all ended runs that match. Each has `retried_as`, or a `code`."""
        return self._sender.run(self._jobs.change_matching("retry", selection))

    def paginate(self, call: Callable[P, Mapping[str, Any]], *args: P.args, **kwargs: P.kwargs) -> Iterator[Any]:
        """Yields the items of all pages of a list: `client.paginate(client.list_runs, "welcome")`."""
        while True:
            page = call(*args, **kwargs)
            yield from page["items"]
            if not page.get("next_page_token"):
                return
            kwargs["page_token"] = page["next_page_token"]

    def close(self) -> None:
        """Closes the connections."""
        self._sender.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(AsyncOperations):
    """Like `Client`, for asyncio."""

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[ClientOptions]) -> None:
        super().__init__(AsyncSender(Settings(endpoints, options)))
        self._jobs = Jobs(self._sender.settings)
        self._waiting = Waiting(self._sender.settings)

    async def put_task(
        self,
        name: str,
        body: types.TaskSpecSentBack | types.TaskView | None = None,
        *,
        if_match: str | None = None,
        if_none_match: str | None = None,
        headers: Mapping[str, str] | None = None,
        **options: Unpack[TaskOptions],
    ) -> types.TaskWritten:
        """Creates or replaces a task. Keyword arguments replace the fields of `body`."""
        fields = definition(body, options)
        written = await super().put_task(name, fields, if_match=if_match, if_none_match=if_none_match, headers=headers)
        return warn_of_lost_work(name, fields, written)

    async def trigger(
        self,
        name: str,
        payload: Any = None,
        *,
        idempotency_key: Key | None = None,
        idempotency_ttl: Duration | None = None,
        app: str | None = None,
        wait: Duration | None = None,
        **options: Unpack[JobOptions],
    ) -> types.Triggered:
        """Stores one job, with the task's payload unless one is given. The default key is random.

        With `wait`, at most a minute, the answer has the run's `state` at its end or after that time. With `app`, the
        node refuses the job if the task belongs to an app of another name.
        """
        body, key = trigger_body(payload, options), key_or_random(idempotency_key)
        if wait is None:
            call = trigger_call(self._sender.settings.namespace, name, body, key, idempotency_ttl, app)
            return cast("types.Triggered", await self._sender.send(call))
        return await self.trigger_task(
            name,
            body,
            wait=wait,
            idempotency_key=key,
            idempotency_ttl=idempotency_ttl,
            headers={APP_HEADER: app} if app else None,
        )

    async def trigger_many(
        self,
        name: str,
        jobs: Iterable[BatchJob],
        *,
        idempotency_key: Key | None = None,
        idempotency_ttl: Duration | None = None,
        app: str | None = None,
    ) -> list[types.Triggered]:
        """Stores any number of jobs. Raises `BatchError` if some fail.

        A job without a `key` gets one from `idempotency_key` and its index.
        """
        return await self._sender.run(self._jobs.trigger_many(name, jobs, idempotency_key, idempotency_ttl, app))

    async def wait_for_run(self, id: str, timeout: Duration | None = None) -> types.RunView:
        """Returns the run once it has ended, in any state. Raises `TimeoutError` after `timeout`."""
        return await self._sender.run(self._waiting.for_run(id, timeout))

    async def cancel_matching(self, **selection: Unpack[RunFilter]) -> list[types.SelectedRun]:
        """Cancels all live runs that match. A run that could not be cancelled has a `code`."""
        return await self._sender.run(self._jobs.change_matching("cancel", selection))

    async def retry_matching(self, **selection: Unpack[RunFilter]) -> list[types.SelectedRun]:
        """Retries all ended runs that match. Each has `retried_as`, or a `code`."""
        return await self._sender.run(self._jobs.change_matching("retry", selection))

    async def paginate(
        self, call: Callable[P, Awaitable[Mapping[str, Any]]], *args: P.args, **kwargs: P.kwargs
    ) -> AsyncIterator[Any]:
        """Yields the items of all pages of a list: `client.paginate(client.list_runs, "welcome")`."""
        while True:
            page = await call(*args, **kwargs)
            for item in page["items"]:
                yield item
            if not page.get("next_page_token"):
                return
            kwargs["page_token"] = page["next_page_token"]

    async def close(self) -> None:
        """Closes the connections."""
        await self._sender.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
