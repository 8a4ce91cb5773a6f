"""A receiver that keeps the JSON that it is sent. It also serves as a proxy that forwards nothing."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from support.harness import Answer, Json, Receiver, Request


@dataclass(frozen=True)
class JsonRequest:
    headers: dict[str, str]
    body: Json


@dataclass(frozen=True)
class Inbox:
    url: str
    requests: list[JsonRequest]


@contextmanager
def inbox(proxy_status: int = 200) -> Iterator[Inbox]:
    """Answers a POST with its body: to `{url}/NNN` with the status NNN, and as a proxy with `proxy_status`."""
    requests: list[JsonRequest] = []

    def answer(request: Request) -> Answer:
        headers = {name.lower(): value for name, value in request.headers.items()}
        requests.append(JsonRequest(headers, json.loads(request.body or "null")))
        return int(request.path[1:]) if request.path.startswith("/") else proxy_status, request.body, {}

    with Receiver(answer) as receiver:
        yield Inbox(receiver.url, requests)
