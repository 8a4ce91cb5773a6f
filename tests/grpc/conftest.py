"""Generates the package `campanile.v1` from proto/ before the tests import it."""

import os
import subprocess
import sys
import tempfile

import campanile
from support.harness import ROOT

os.environ.setdefault("GRPC_VERBOSITY", "none")

stubs = tempfile.TemporaryDirectory(prefix="campanile-stubs-")
protoc = [sys.executable, "-m", "grpc_tools.protoc", f"--proto_path={ROOT / 'proto'}"]
outputs = [f"--python_out={stubs.name}", f"--grpc_python_out={stubs.name}"]
subprocess.run([*protoc, *outputs, *ROOT.glob("proto/campanile/v1/*.proto")], check=True)
campanile.__path__.append(f"{stubs.name}/campanile")
