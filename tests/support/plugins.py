"""A test case that builds plug-ins from WebAssembly text, and installs them with the command line."""

import json
import subprocess
import tempfile
from pathlib import Path

import pytest

from support.case import ONCE
from support.harness import DEADLINE_SECONDS
from support.workflows import WorkflowCase

# Addresses below 1024 are for the arguments and results of calls. `text` is at 1024.
TEMPLATE = """(module
  (import "wasi_snapshot_preview1" "fd_read" (func $fd_read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $fd_write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll_oneoff (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  {fields}
  (memory (export "memory") {pages})
  (data (i32.const 1024) "{text}")
  (func $write (param $descriptor i32) (param $start i32) (param $length i32)
    (i32.store (i32.const 0) (local.get $start))
    (i32.store (i32.const 4) (local.get $length))
    (drop (call $fd_write (local.get $descriptor) (i32.const 0) (i32.const 1) (i32.const 8))))
  (func $print (param $descriptor i32) (call $write (local.get $descriptor) (i32.const 1024) (i32.const {length})))
  (func $sleep_an_hour
    (i64.store (i32.const 88) (i64.const 3_600_000_000_000))
    (drop (call $poll_oneoff (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 8))))
  (func $start (export "_start") {body}))"""

PRINT = "(call $print (i32.const 1))"
LOOP = "(loop $again (br $again))"
SLEEP = "(call $sleep_an_hour)"


def assemble(source):
    """Returns the binary form of WebAssembly text."""
    command = ["wat2wasm", "-", "--output=-"]
    return subprocess.check_output(command, input=source.encode(), timeout=DEADLINE_SECONDS)


def module(body=PRINT, text="", fields="", pages=2):
    """Returns a module whose `_start` is `body`. `fields` are further imports and definitions."""
    escaped = "".join(f"\\{byte:02x}" for byte in text.encode())
    return assemble(TEMPLATE.format(body=body, text=escaped, length=len(text.encode()), fields=fields, pages=pages))


def wasi(name, parameters):
    """Returns the import of a WASI function."""
    return f'(import "wasi_snapshot_preview1" "{name}" (func ${name} (param {parameters}) (result i32)))'


def plugin(name, **fields):
    return {"plugin": {"name": name, **fields}}


@pytest.mark.requires("wat2wasm")
class PluginCase(WorkflowCase):
    """The tests of a class share nodes, and each test has a namespace."""

    def manifest(self, name, wasm, version="1.0.0", **fields):
        """Writes a module and its manifest into a new directory, and returns the manifest's path."""
        directory = Path(tempfile.mkdtemp(dir=self.directory))
        (directory / "module.wasm").write_bytes(wasm)
        fields = {"name": name, "version": version, "module": "module.wasm", **fields}
        (directory / "plugin.yaml").write_text("".join(f"{key}: {json.dumps(fields[key])}\n" for key in fields))
        return str(directory / "plugin.yaml")

    def install(self, name, wasm, version="1.0.0", status=0, **fields):
        return self.cli("plugin", "install", self.manifest(name, wasm, version, **fields), status=status)

    def install_version(self, version, **fields):
        """Installs a version of the plug-in `p` that prints its version."""
        return self.install("p", module(text=version), version, **fields)

    def add(self, name, wasm, **limits):
        """Installs a plug-in, and writes a task of the same name that calls it once."""
        # Plug-ins run at a low priority, so a busy machine can use up the default timeout.
        self.install(name, wasm, limits={"timeout": "10m", **limits})
        self.put(name, plugin(name), retry=ONCE)

    def versions(self, name="p"):
        return [one["version"] for one in json.loads(self.cli("--json", "plugin", "get", name))["versions"]]

    def output(self, task, payload=None):
        return self.finished(self.trigger(task, payload), "succeeded").get("output")

    def error(self, task, payload=None):
        """Triggers a task whose run fails, and returns the error of its last attempt."""
        return self.finished(self.trigger(task, payload), "failed")["attempts"][-1]["error"]
