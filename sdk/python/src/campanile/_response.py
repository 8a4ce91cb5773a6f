"""Reads the body of a successful response. A proxy's page must never pass as a node's answer, whatever its status."""

import json
from typing import Any

from ._call import NDJSON, Call
from ._errors import CampanileError, api_error, batch_error
from ._log import log
from ._transport import Response


def read_body(call: Call, response: Response) -> Any:
    """Raises `ValueError` unless the response has the form that the call expects."""
    if call.expects is None:
        if response.status != 204:
            raise ValueError("expected status 204")
        return None
    if call.expects == NDJSON:
        lines = [_object(line, ("line",)) for line in response.content.splitlines() if line]
        if len(lines) != sum(1 for line in (call.content or b"").split(b"\n") if line.strip()):
            raise ValueError("expected one result for each line")
        return lines
    if isinstance(call.expects, str):
        if not response.headers.get("content-type", "").startswith(call.expects):
            raise ValueError(f"expected {call.expects}")
        return response.content
    return _object(response.content, call.expects)


def _object(content: bytes, fields: tuple[str, ...]) -> Any:
    try:
        body = json.loads(content.decode())
    except ValueError:
        raise ValueError("expected JSON") from None
    # A response may have several forms, each with only some of the fields.
    if not isinstance(body, dict) or (fields and body.keys().isdisjoint(fields)):
        raise ValueError(f"expected an object with the fields {', '.join(fields)}")
    return body


def report_refused_items(call: Call, body: Any) -> None:
    """A batch answers with success whatever became of its items. Raises if all were refused, and logs if some were."""
    if not call.reports_refusals:
        return
    items = body if call.expects == NDJSON else body["results"]
    errors: dict[int, CampanileError] = {
        index: api_error(item.get("error", item), item.get("status"))
        for index, item in enumerate(items)
        if item.get("error") or item.get("code")
    }
    if not errors:
        return
    error = batch_error([None] * len(items), errors)
    # Programs create their tasks at every start, and rely on `task_exists`.
    if len(errors) == len(items) and any(refusal.code != "task_exists" for refusal in errors.values()):
        raise error
    log.warning("%s: %s", call.target.rpartition("/")[2], error)
