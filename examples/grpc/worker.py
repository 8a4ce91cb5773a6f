#!/usr/bin/env python3
"""A worker that uses the gRPC API and does one run at a time. Usage: worker.py QUEUE [HOST:PORT]

It counts to the payload's `to`, one number a second. On SIGTERM it finishes its run and exits. docs/reference/grpc.md
shows how to generate the modules of `campanile.v1`.
"""

import json
import os
import signal
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent import futures
from typing import Any

import grpc
from campanile.v1 import workers_pb2 as pb
from campanile.v1 import workers_pb2_grpc

NAME = f"example-{uuid.uuid4().hex[:8]}"
LEASE_SECONDS = 9
WAIT_SECONDS = 5
METADATA = [("authorization", f"Bearer {token}")] if (token := os.environ.get("CAMPANILE_TOKEN")) else []


def count(payload: Any, stop: threading.Event) -> Any:
    """Does the work. It must return soon after `stop` is set."""
    for _ in range(payload["to"]):
        if stop.wait(1):
            return None
    return {"counted": payload["to"]}


def call(method: Callable[..., Any], request: Any, deadline: float) -> Any:
    """Returns the response, or None at the deadline. All three calls of a worker are safe to repeat."""
    while (left := deadline - time.monotonic()) > 0:
        try:
            return method(request, timeout=left, metadata=METADATA, wait_for_ready=True)
        except grpc.RpcError as error:
            trailers = dict(error.trailing_metadata() or ())
            # Without the trailer, the connection has failed. A missing queue may be created later.
            if trailers.get("campanile-retryable") == "false" and trailers["campanile-code"] != "queue_not_found":
                raise
            print(f"trying again: {error.details()}", file=sys.stderr)
            time.sleep(max(0, min(1, deadline - time.monotonic())))
    return None


def renew(stub: workers_pb2_grpc.WorkersStub, lease: dict[str, Any], deadline: float) -> float | None:
    """Sends a heartbeat. Returns when the lease ends, or None if the worker must stop."""
    sent = time.monotonic()
    response = call(stub.Heartbeat, pb.WorkersHeartbeatRequest(worker=NAME, runs=[lease]), deadline)
    if response is None or response.results[0].state != pb.LEASE_STATE_OK:
        return None
    return sent + response.results[0].expires_in.ToTimedelta().total_seconds()


def perform(stub: workers_pb2_grpc.WorkersStub, run: pb.ClaimedRun) -> None:
    lease = {"run": run.run, "fencing_token": run.fencing_token}
    # The work starts only after the first heartbeat was answered.
    if not (ends := renew(stub, lease, time.monotonic() + LEASE_SECONDS)):
        return
    stop = threading.Event()
    with futures.ThreadPoolExecutor(1) as pool:
        work = pool.submit(lambda: json.dumps(count(json.loads(run.payload_json or "null"), stop), allow_nan=False))
        try:
            while futures.wait([work], max(0, min(LEASE_SECONDS / 3, ends - time.monotonic()))).not_done:
                if not (ends := renew(stub, lease, ends)):
                    return
        finally:
            stop.set()
    if error := work.exception():
        completion = pb.Completion(
            **lease, result=pb.WORK_RESULT_FAIL, error=repr(error), failure=pb.FAILURE_KIND_ERROR
        )
    else:
        completion = pb.Completion(**lease, result=pb.WORK_RESULT_SUCCEED, output_json=work.result())
    response = call(stub.Complete, pb.WorkersCompleteRequest(worker=NAME, runs=[completion]), ends)
    if response and response.results[0].HasField("error"):
        print(f"the result of {run.run} was refused: {response.results[0].error.detail}", file=sys.stderr)


def main(queue: str, address: str = "127.0.0.1:7701") -> None:
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with grpc.insecure_channel(address) as channel:
        stub = workers_pb2_grpc.WorkersStub(channel)
        while not stopping.is_set():
            spans = {"wait": {"seconds": WAIT_SECONDS}, "lease": {"seconds": LEASE_SECONDS}}
            request = pb.WorkersClaimRequest(worker=NAME, claim_id=uuid.uuid4().hex, queues=[queue], **spans)
            if claimed := call(stub.Claim, request, time.monotonic() + 2 * WAIT_SECONDS):
                for run in claimed.runs:
                    perform(stub, run)
                if claimed.mode == pb.WORKER_MODE_DRAIN:
                    return


if __name__ == "__main__":
    main(*sys.argv[1:])
