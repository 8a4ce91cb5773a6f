#!/usr/bin/env python3
"""Does the steps of the example workflows. Usage: worker.py [URL]

Its steps are short, so it sends only the first heartbeat. It exits if the node is unreachable.
docs/reference/http-api/worker-protocol.md describes what a production worker adds.
"""

import json
import os
import sys
import urllib.request
import uuid
from collections import Counter

URL = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:7701"
NAME = f"example-{uuid.uuid4().hex[:8]}"
SALES = [("north", 120), ("south", 80), ("north", 30), ("south", -5)]


def totals(payload):
    sums = Counter()
    for row in payload["rows"]:
        sums[row["region"]] += row["amount"]
    return sums


def ship(order):
    if order["country"] == "XX":
        raise ValueError("no carrier delivers to XX")
    return {"parcel": f"parcel-{order['id']}"}


STEPS = {
    "extract": lambda _: [{"region": region, "amount": amount} for region, amount in SALES],
    "totals": totals,
    "rejects": lambda payload: len(payload["rows"]),
    "load": lambda payload: {"loaded": payload["totals"], "rejected": payload["rejected"]},
    "reserve": lambda payload: {"hold": f"hold-{payload['order']}"},
    "undo reserve": lambda payload: {"released": payload["hold"]},
    "charge": lambda payload: {"payment": f"payment-{payload['order']}"},
    "undo charge": lambda payload: {"refunded": payload["payment"]},
    "ship": ship,
    "notify": lambda payload: f"order {payload['order']}: {payload['state']}",
    "count": lambda payload: Counter(payload["text"].split()),
    "merge": lambda payload: sum(map(Counter, payload["counts"]), Counter()),
}


def call(method, route, **body):
    headers = {"content-type": "application/json"}
    if token := os.environ.get("CAMPANILE_TOKEN"):
        headers["authorization"] = f"Bearer {token}"
    data = json.dumps(body).encode()
    request = urllib.request.Request(f"{URL}/v1/namespaces/default/{route}", data, headers, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


def perform(run):
    """Does one step, and returns its completion."""
    step = run["workflow"]
    name = f"undo {step['step']}" if step.get("undo") else step["step"]
    try:
        completion = {"result": "succeed", "output": STEPS[name](run.get("payload"))}
    except (KeyError, TypeError, ValueError) as error:
        # The same payload would fail again.
        completion = {"result": "fail", "error": repr(error), "retry": "never"}
    print(step["run"], name, json.dumps(completion), flush=True)
    return completion


def main():
    # A claim fails if its queue does not exist, and the worker may start before any workflow has created it.
    call("PUT", "queues/examples")
    while True:
        for run in call("POST", "claims", worker=NAME, queues=["examples"], wait="20s")["runs"]:
            lease = {"run": run["run"], "token": run["token"]}
            if call("POST", "heartbeats", worker=NAME, runs=[lease])["runs"][0]["state"] == "ok":
                call("POST", "completions", worker=NAME, runs=[{**lease, **perform(run)}])


if __name__ == "__main__":
    main()
