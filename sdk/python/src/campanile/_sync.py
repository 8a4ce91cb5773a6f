"""Sends an app's tasks to a node, which makes the cluster's tasks match them."""

import time
from collections.abc import Collection
from typing import Any, Literal

from . import types
from ._client import Client
from ._errors import ApiError, CampanileError
from ._log import log
from ._task import Task
from ._times import convert_times

type Change = types.Change | Literal["skipped"]
type Removed = Literal["keep", "pause", "prune"]

OVERLOADED_SECONDS = 600.0
"""How long a sync waits for the cluster, which may still be deleting a task with one of the names."""
OVERLOADED_DELAY = 1.0
_NO_ROUTE = ("not_found", "method_not_allowed")


def check_removed(removed: Removed, app: str | None, tasks: Collection[object]) -> None:
    if removed not in ("keep", "pause", "prune"):
        raise ValueError(f"removed must be 'keep', 'pause' or 'prune', got {removed!r}")
    if removed != "keep" and not app:
        raise ValueError(f"removed={removed!r} needs a named app, which knows its own tasks: App(name=…)")
    if removed != "keep" and not tasks:
        raise ValueError(f"the app has no tasks, so sync would {removed} all: import their modules first")


def app_task(task: Task[Any, Any]) -> types.AppTask:
    definition = convert_times("put_task.body", task.definition)
    return {"name": task.name, "former_names": list(task.former_names), "definition": definition}


def run_sync(client: Client, request: types.SyncRequest) -> dict[str, Change]:
    """Logs the warnings, because the caller of `App.sync` does not see the response."""
    try:
        synced = _send_when_possible(client, request)
    except ApiError as error:
        if error.code in _NO_ROUTE:
            error.args = (f"this node cannot sync an app, so upgrade the nodes first: {error}",)
        raise
    for warning in synced["warnings"]:
        log.warning("%s", warning["message"])
    return {task["name"]: task.get("change") or "skipped" for task in synced["tasks"]}


def _send_when_possible(client: Client, request: types.SyncRequest) -> types.Synced:
    give_up_at = time.monotonic() + OVERLOADED_SECONDS
    has_warned = False
    while True:
        try:
            return client.sync_tasks(request)
        except CampanileError as error:
            if error.code != "overloaded" or time.monotonic() >= give_up_at:
                raise
            if not has_warned:
                log.warning("sync waits up to %g minutes for the cluster: %s", OVERLOADED_SECONDS / 60, error.detail)
                has_warned = True
        time.sleep(OVERLOADED_DELAY)
