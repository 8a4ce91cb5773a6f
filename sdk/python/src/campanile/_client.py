"""The two clients: the generated call of every operation, and shorter forms of the common ones."""

import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from typing import Any, ParamSpec

from typing_extensions import Self, Unpack

from . import types
from ._operations import AsyncOperations, Operations
from ._sender import AsyncSender, Sender
from ._settings import ClientOptions, Endpoints, Settings

P = ParamSpec("P")


class TaskOptions(types.TaskFields, total=False):
    """The fields of a task's definition, and short forms of `target` and `schedules`."""

    queue: str
    url: str
    cron: str
    time_zone: str
    every: str
    at: str
    delay: str


class Client(Operations):
    """A client of one namespace. Threads and forked processes can share it."""

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[ClientOptions]) -> None:
        super().__init__(Sender(Settings(endpoints, options)))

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
        definition = _definition(body, options)
        return super().put_task(name, definition, if_match=if_match, if_none_match=if_none_match, headers=headers)

    def trigger(self, name: str, payload: Any = None, *, idempotency_key: str | None = None) -> types.Triggered:
        """Starts one run, with the task's payload unless one is given. The default key is random."""
        return self.trigger_task(name, _trigger_body(payload), idempotency_key=idempotency_key or uuid.uuid4().hex)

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
        definition = _definition(body, options)
        return await super().put_task(name, definition, if_match=if_match, if_none_match=if_none_match, headers=headers)

    async def trigger(self, name: str, payload: Any = None, *, idempotency_key: str | None = None) -> types.Triggered:
        """Starts one run, with the task's payload unless one is given. The default key is random."""
        key = idempotency_key or uuid.uuid4().hex
        return await self.trigger_task(name, _trigger_body(payload), idempotency_key=key)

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


def _trigger_body(payload: Any) -> types.TriggerRequest | None:
    return None if payload is None else {"payload": payload}


def _definition(body: Mapping[str, Any] | None, options: Mapping[str, Any]) -> Any:
    """Expands the short forms. The cluster validates the result."""
    fields = dict(options)
    if len(targets := fields.keys() & {"queue", "url", "target"}) > 1:
        raise ValueError(f"a task has one target, but got {' and '.join(sorted(targets))}")
    if "queue" in fields:
        fields["target"] = {"queue": {"name": fields.pop("queue")}}
    if "url" in fields:
        fields["target"] = {"http": {"url": fields.pop("url")}}
    kinds = [kind for kind in ("cron", "every", "at", "delay") if kind in fields]
    schedules: list[dict[str, str]] = [{kind: fields.pop(kind)} for kind in kinds]
    if "time_zone" in fields:
        if "cron" not in options:
            raise ValueError("time_zone needs cron")
        schedules[0]["time_zone"] = fields.pop("time_zone")
    if schedules:
        fields["schedules"] = [*fields.get("schedules", ()), *schedules]
    return {**(body or {}), **fields}
