"""What a call receives and returns, and that a module that misbehaves fails only its own run or installation."""

import re
from pathlib import Path

import pytest

from support.case import ONCE
from support.harness import wait_for
from support.plugins import LOOP, PRINT, SLEEP, PluginCase, assemble, module, plugin, wasi

BAD_DESCRIPTOR = 8
CALLS_AT_ONCE = 16
MOST_FUEL = 10**12

ECHO = """(i32.store (i32.const 0) (i32.const 1024)) (i32.store (i32.const 4) (i32.const 100_000))
  (drop (call $fd_read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
  (call $write (i32.const 1) (i32.const 1024) (i32.load (i32.const 8)))"""


def numbers(*values):
    return " ".join(f"(i32.const {value})" for value in values)


class Calls(PluginCase):
    def test_the_payload_is_the_input(self):
        self.add("echo", module(ECHO))
        for payload in [{"to": "Zoë", "n": [1, None]}, 17, "plain text", {"long": "x" * 60_000}, None]:
            self.assertEqual(self.output("echo", payload), payload)

    def test_the_environment_describes_only_the_run(self):
        imports = wasi("environ_sizes_get", "i32 i32") + wasi("environ_get", "i32 i32")
        body = f"""(drop (call $environ_sizes_get {numbers(16, 20)})) (drop (call $environ_get {numbers(256, 1024)}))
          (call $write {numbers(1, 1024)} (i32.load (i32.const 20)))"""
        self.add("env", module(body, fields=imports))
        run = self.finished(self.trigger("env"), "succeeded")
        variables = dict(one.split("=", 1) for one in run["output"].split("\0")[:-1])
        self.assertEqual([name for name in variables if not name.startswith("CAMPANILE_")], [])
        found = [variables[f"CAMPANILE_{name}"] for name in ("TASK", "RUN_ID", "ATTEMPT")]
        self.assertEqual(found, ["env", run["id"], "1"])

    def test_a_call_keeps_nothing_from_the_last(self):
        increment = "(i32.store8 (i32.const 1024) (i32.add (i32.load8_u (i32.const 1024)) (i32.const 1)))"
        self.add("counter", module(increment + PRINT, text="0"))
        self.assertEqual([self.output("counter") for _ in range(3)], [1, 1, 1])

    def test_memory_grows_up_to_its_limit(self):
        at_once = "(drop (memory.grow (i32.const 1280)))"
        by_pages = "(loop $again (br_if $again (i32.lt_u (memory.grow (i32.const 1)) (i32.const 3000))))"
        self.add("grows", module(at_once + by_pages + PRINT, text="grown"), memory_mib=256)
        self.assertEqual(self.output("grows"), "grown")

    @pytest.mark.long
    def test_the_default_fuel_lasts_for_billions_of_instructions(self):
        dead_weight = "(if (i32.load (i32.const 0)) (then (br $done)))" + "(drop (i32.const 0))" * 2000
        count = "(i32.store (i32.const 8) (i32.add (i32.load (i32.const 8)) (i32.const 1)))"
        again = "(br_if $again (i32.lt_u (i32.load (i32.const 8)) (i32.const 1_000_000)))"
        self.add("busy", module(f"(block $done (loop $again {dead_weight} {count} {again})) {PRINT}", text="done"))
        self.assertEqual(self.output("busy"), "done")

    @pytest.mark.long
    def test_a_module_as_large_as_one_of_go(self):
        padding = "x" * (6 << 20)
        self.add("large", module(text="large", fields=f'(data "{padding}")'))
        self.assertEqual(self.output("large"), "large")

    def test_exit_code_zero_succeeds(self):
        self.add("exits", module(f"{PRINT} (call $exit (i32.const 0)) unreachable", text="[1]"))
        self.assertEqual(self.output("exits"), [1])

    def test_a_failure_follows_the_retry_policy(self):
        self.install("traps", module("unreachable"))
        self.put("traps", plugin("traps"), retry={"max_attempts": 3, "initial": "10ms"})
        run = self.finished(self.trigger("traps"), "failed")
        self.assertEqual([attempt["result"] for attempt in run["attempts"]], ["failed"] * 3)


class WithGoodPlugin(PluginCase):
    """A good plug-in must work before and after each test."""

    def setUp(self):
        super().setUp()
        self.add("good", module(text="fine"))
        self.assertEqual(self.output("good"), "fine")

    def tearDown(self):
        self.assertEqual(self.output("good"), "fine")


class FailedRuns(WithGoodPlugin):
    def fails(self, wasm, **limits):
        self.add("bad", wasm, **limits)
        return self.error("bad")

    def test_a_loop_uses_up_its_fuel(self):
        self.assertIn("used up its fuel of 100000", self.fails(module(LOOP), fuel=100_000))

    def test_a_loop_uses_up_its_time(self):
        self.assertIn("time limit of 200ms", self.fails(module(LOOP), fuel=MOST_FUEL, timeout="200ms"))

    def test_sleeping_uses_up_the_time(self):
        self.assertIn("time limit of 200ms", self.fails(module(SLEEP), timeout="200ms"))

    def test_growing_memory(self):
        grows = module("(loop $again (drop (memory.grow (i32.const 16))) (br $again))")
        self.assertIn("memory limit of 8 MiB", self.fails(grows, memory_mib=8))

    def test_growing_a_table(self):
        body = "(loop $again (drop (table.grow 0 (ref.null func) (i32.const 500_000))) (br $again))"
        self.assertIn("memory limit", self.fails(module(body, fields="(table 1 funcref)")))

    def test_endless_recursion(self):
        self.assertIn("call stack exhausted", self.fails(module("(call $start)")))

    def test_a_trap(self):
        self.assertRegex(self.fails(module("unreachable")), "trapped: .*unreachable")

    def test_reading_outside_the_memory(self):
        self.assertRegex(self.fails(module("(drop (i32.load (i32.const -4)))")), "trapped: .*out of bounds")

    def test_an_exit_code_with_standard_error(self):
        exits = module("(call $print (i32.const 2)) (call $exit (i32.const 3))", text="no such\norder\n")
        self.assertEqual(self.fails(exits), "exit code 3: no such order")

    def test_endless_standard_error_keeps_only_its_end(self):
        error = self.fails(module("(loop $again (call $print (i32.const 2)) (br $again))", "x" * 50_000), fuel=10_000)
        self.assertRegex(error, "^the plug-in used up its fuel of 10000: x{1,1024}")
        self.assertLess(len(error), 1100)

    def test_too_much_output_is_not_retried(self):
        self.install("bad", module(PRINT * 100, text="x" * 50_000))
        self.put("bad", plugin("bad"))
        (attempt,) = self.finished(self.trigger("bad"), "failed")["attempts"]
        self.assertIn("output is too large", attempt["error"])

    def test_there_are_no_files(self):
        secret = self.directory / "private.txt"
        secret.write_text("private")
        imports = wasi("path_open", "i32 i32 i32 i32 i32 i64 i64 i32 i32")
        # Descriptor 3 is the first directory that a host could have opened. The rights are those to read.
        arguments = f"{numbers(3, 0, 1024, len(bytes(secret)), 0)} (i64.const 2) (i64.const 2) {numbers(0, 16)}"
        opens = module(f"(call $exit (call $path_open {arguments}))", text=str(secret), fields=imports)
        self.assertEqual(self.fails(opens), f"exit code {BAD_DESCRIPTOR}")

    def test_there_are_no_sockets(self):
        body = f"(call $exit (call $sock_accept {numbers(3, 0, 16)}))"
        accepts = module(body, fields=wasi("sock_accept", "i32 i32 i32"))
        self.assertEqual(self.fails(accepts), f"exit code {BAD_DESCRIPTOR}")


class RejectedModules(WithGoodPlugin):
    def test_a_rejected_module_leaves_the_installed_version(self):
        for message, wasm in [
            ("not a WebAssembly module", b"#!/bin/sh\necho hello\n"),
            ("not a WebAssembly module", b"(module)"),
            ("not a WebAssembly module", b""),
            ("invalid or unsupported", module()[:-5]),
            ("a WebAssembly component", b"\0asm\x0d\0\x01\0"),
            ("exports no function _start", assemble('(module (memory (export "memory") 1))')),
            ("does not export its memory", assemble('(module (func (export "_start")))')),
            ('imports "connect" from "env"', module(fields='(import "env" "connect" (func))')),
            ("invalid or unsupported", module(fields=f"(func $early {LOOP}) (start $early)")),
            ("starts with 128 MiB of memory", module(pages=2048)),
            ("larger than 7340032 bytes", module() + bytes(7 << 20)),
        ]:
            with self.subTest(message, start=wasm[:16]):
                self.assertIn(message, self.install("good", wasm, "2.0.0", status=1))
        self.assertEqual(self.versions("good"), ["1.0.0"])


class StoppedCalls(WithGoodPlugin):
    def running(self, task):
        run = self.trigger(task)
        self.node.wait_for_run(self.path, run, "running")
        return run

    def resident_mib(self):
        status = Path(f"/proc/{self.node.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s*(\d+)", status)[1]) >> 10

    def test_cancelling_a_loop_frees_its_memory(self):
        if not Path("/proc/self/status").exists():
            self.skipTest("there is no /proc to measure the node's memory")
        fill = f"(memory.fill {numbers(0, 1, 250 << 20)})"
        self.add("loops", module(fill + LOOP, pages=4000), fuel=MOST_FUEL, memory_mib=256)
        threshold = self.resident_mib() + 200
        run = self.running("loops")
        wait_for("the call to fill its memory", lambda: self.resident_mib() > threshold)
        self.assertEqual(self.output("good"), "fine")
        self.cli("run", "cancel", run)
        self.finished(run, "cancelled")
        wait_for("the call to free its memory", lambda: self.output("good") and self.resident_mib() < threshold)

    def test_cancelling_a_call_frees_its_slot(self):
        self.add("sleeps", module(SLEEP))
        first, *others = [self.running("sleeps") for _ in range(CALLS_AT_ONCE)]
        waiting = self.trigger("good")
        self.assertEqual(self.get(f"runs/{waiting}")["state"], "pending")
        self.cli("run", "cancel", first, "--grace", "10m")
        self.finished(first, "cancelled")
        self.finished(waiting, "succeeded")
        self.assertEqual({self.get(f"runs/{run}")["state"] for run in others}, {"running"})
        self.cli("task", "delete", "sleeps", "--cancel-runs")

    def test_the_timeout_of_the_task_stops_a_call(self):
        self.install("sleeps", module(SLEEP), limits={"timeout": "10m"})
        self.put("sleeps", plugin("sleeps"), timeout="200ms", retry=ONCE)
        self.finished(self.trigger("sleeps"), "timed_out")
