"""The two clients: the generated call of every operation, and shorter forms of the common ones."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Self, Unpack, cast

from . import types
from ._call import APP_HEADER, trigger_call
from ._definition import TaskOptions, definition, warn_of_lost_work
from ._jobs import BatchJob, JobOptions, Jobs, Key, RunFilter, key_or_random, trigger_body, warn_if_nothing_runs
from ._operations import AsyncOperations, Operations
from ._sender import AsyncSender, Sender
from ._settings import ClientOptions, Endpoints, Settings
from ._times import Duration
from ._waiting import Waiting


class Client(Operations):
    """A client of one namespace. Threads and forked processes can share it.

    `endpoints` is a list, or a string with commas, and defaults to CAMPANILE_ENDPOINT or the nodes of `campanile dev`.
    A bare port is on the host before it, and an endpoint may end in a proxy's path. The options are:

    - `namespace`: by default CAMPANILE_NAMESPACE, or "default".
    - `token`: text or a plain function, by default CAMPANILE_TOKEN. `token_file` names a file instead. A function or a
      file is read at first, and again after a 401.
    - `ca`: a PEM file with the only CAs to trust, by default CAMPANILE_CA. Each new connection reads it again. It may
      also be an `ssl.SSLContext`, which can hold a client certificate.
    - `proxy`: a forward proxy, by default CAMPANILE_PROXY. HTTP_PROXY and similar variables are ignored.
    - `reason`: goes to the audit log and a task's history, by default CAMPANILE_REASON.
    - `timeout`: the time for one call with all its retries, by default 30 s. It grows by a long poll's `wait`, by 60 s
      for a membership change, a dump page or a namespace's deletion, and by 2 s for each 1,000 lines of a batch.
      For a sync it grows by 60 s, or by 10 minutes if it moves runs, and by 50 ms for each task.

    Each operation of the HTTP API is a method, named by its OpenAPI id. It takes the path's names, the body, and then
    parameters and `headers` as keywords, with `from_` for `from`. Requests and responses are dictionaries, with their
    types in `campanile.types`, and unknown fields pass through. Events and logs are long polls. Calls inside `with
    trace_context(traceparent)` send that trace context.

    A duration is text ("1h30m"), seconds or a `timedelta`. A time is RFC 3339 text or a `datetime` with a time zone.
    Both are rounded to milliseconds, and responses have text. Payloads may have the types that `Task` lists, but the
    client cannot check them against a task's function.

    A failed call raises a `CampanileError`. An invalid argument raises `ValueError` or `TypeError` before anything is
    sent. Every call that takes an `idempotency_key` sends a random one by default, except `trigger_task`.
    `create_batch`, `trigger_batch` and `send_events` return a result for each item, and log a warning if some were
    refused. They raise `BatchError` if all were, except in a dry run or if the tasks exist already.

    About its connections:

    - At most 32 requests and 100 long polls are in flight. Further calls wait, which does not count toward `timeout`
      while nodes respond.
    - Each new connection looks its host up, and then has 2 s to connect. If the lookup fails or takes over half a
      second, the client uses the addresses of the last one that succeeded.
    - Each process makes its own TLS context at first use, so a client may be created before a fork or gevent's
      patching.
    - It speaks HTTP/1.1 through urllib3. `AsyncClient` and workers use aiohttp. Each is imported at its first use.
    - It follows no redirects. A success that is not a node's answer, such as a maintenance page, counts as a lost
      response.
    """

    _stores_jobs = True
    """False for the client of `testing.capture_jobs`."""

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
        """Creates or replaces a task. Keyword arguments replace the fields of `body`.

        The keywords are the fields of a definition, and short forms: `queue` with `fair_key`, or `url`, for the target,
        and `cron` with `time_zone`, `every`, `at` or `delay` for a schedule. They keep the other fields of such a
        target in `body`. If `body` has schedules, a short form of one needs `schedules=[…]` with those that stay.

        This adds no job: writing a one-time task again replaces it, with a warning.
        """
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

        The options are `delay` or `at`, `priority` and `labels`. The cluster remembers `idempotency_key` for 10
        minutes, or for `idempotency_ttl`, at most 30 days, and in any case while its run is live.

        If the answer has `repeated` or `deduplicated`, nothing new was stored, and `state` is that of the run that
        stands. A warning is logged if that run has ended without success. The client's own resend after a lost answer
        is `repeated` too.

        Concurrent calls share a request, of up to 512 KiB, if they have the same trace context, `app` and
        `idempotency_ttl`, and no `wait`. After a 403, 404 or 405 for such a request, they go alone for five minutes.
        """
        body = trigger_body(payload, options)
        key = key_or_random(idempotency_key)
        if wait is None:
            call = trigger_call(self._sender.settings.namespace, name, body, key, idempotency_ttl, app)
            job = cast("types.Triggered", self._sender.send(call))
        else:
            headers = {APP_HEADER: app} if app else None
            job = self.trigger_task(
                name, body, wait=wait, idempotency_key=key, idempotency_ttl=idempotency_ttl, headers=headers
            )
        return warn_if_nothing_runs(name, job, has_own_key=idempotency_key is not None)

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

        Each request carries up to 1,000 jobs. `app` is as in `trigger`.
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

    def erase(self, run_labels: Mapping[str, str], timeout: Duration = 60) -> types.ErasedRuns:
        """Blanks the data of all runs that have these labels. It cancels live ones, and waits for their end.

        `erased` also counts the runs that were erased before. `remaining` lists those that still have their data:
        `live` ones after `timeout`, and `unsettled` ones, whose work is in doubt or must be undone.
        """
        return self._sender.run(self._jobs.erase(run_labels, timeout))

    def paginate[**P](self, call: Callable[P, Mapping[str, Any]], *args: P.args, **kwargs: P.kwargs) -> Iterator[Any]:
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
        body = trigger_body(payload, options)
        key = key_or_random(idempotency_key)
        if wait is None:
            call = trigger_call(self._sender.settings.namespace, name, body, key, idempotency_ttl, app)
            job = cast("types.Triggered", await self._sender.send(call))
        else:
            headers = {APP_HEADER: app} if app else None
            job = await self.trigger_task(
                name, body, wait=wait, idempotency_key=key, idempotency_ttl=idempotency_ttl, headers=headers
            )
        return warn_if_nothing_runs(name, job, has_own_key=idempotency_key is not None)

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

    async def erase(self, run_labels: Mapping[str, str], timeout: Duration = 60) -> types.ErasedRuns:
        """Blanks the data of all runs that have these labels. It cancels live ones, and waits for their end."""
        return await self._sender.run(self._jobs.erase(run_labels, timeout))

    async def paginate[**P](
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
