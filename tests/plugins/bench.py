#!/usr/bin/env python3
"""Prints the mean cost of a plug-in call with a cached module, on one node that it starts. Use a release build.

Events call the plug-in through its hook. The cost is that of whole runs: accepting the event, firing, claiming, calling
and storing the result. Up to 16 calls run at once.
"""

import argparse
import base64
import resource
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support.harness import DEFAULT, expect, unique, wait_for  # noqa: E402
from support.nodes import Cluster  # noqa: E402

# (module (memory (export "memory") 1) (func (export "_start")))
EMPTY = b"\0asm\1\0\0\0\1\4\1\x60\0\0\3\2\1\0\5\3\1\0\1\7\x13\2\6memory\2\0\6_start\0\0\x0a\4\1\2\0\x0b"
BATCH = 100


def succeeded(node):
    minutes = node.get(f"{DEFAULT}/run-counts")["items"]
    expect(not any(minute["failed"] for minute in minutes), "a call failed")
    return sum(minute["succeeded"] for minute in minutes)


def call(node, count):
    """Calls the plug-in `count` times, and returns the seconds until the last run has succeeded."""
    event = {"specversion": "1.0", "type": "bench.call", "source": "/bench", "data": {"text": "to be or not to be"}}
    done = succeeded(node)
    goal = done + count
    started = time.monotonic()
    for sent in range(0, count, BATCH):
        events = [{**event, "id": unique()} for _ in range(min(BATCH, count - sent))]
        node.call("POST", f"{DEFAULT}/cloudevents", events, {"content-type": "application/cloudevents-batch+json"})
    while done < goal:
        done = wait_for("more runs to succeed", lambda done=done: (now := succeeded(node)) > done and now)
    return time.monotonic() - started


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="a campanile executable")
    parser.add_argument("--module", type=Path, help="a .wasm file (default: a module that does nothing)")
    parser.add_argument("--runs", type=int, default=5000, help="the number of calls (default: 5000)")
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    wasm = base64.b64encode(options.module.read_bytes() if options.module else EMPTY).decode()
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), "", keys=()) as cluster:
        [node] = cluster.start(options.binary.resolve())
        hooks = [{"event": {"type": "bench.call"}}]
        node.call("PUT", f"{DEFAULT}/plugins/bench", {"version": "1", "module": wasm, "hooks": hooks})
        # The first call compiles the module.
        call(node, 1)
        seconds = call(node, options.runs)
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(f"{options.runs} calls in {seconds:.2f} s: {seconds / options.runs * 1000:.3f} ms a call")
    used = usage.ru_utime + usage.ru_stime
    print(f"processor time, with the start of the node: {used / options.runs * 1000:.3f} ms a call")


if __name__ == "__main__":
    main()
