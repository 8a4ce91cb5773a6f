"""Starts a node, checks its OpenAPI document, generates a Python client from it and runs `calls.py` with that client.

Start it with `tests/openapi/run BINARY`, which provides the generator. Nothing here corrects the document or the
generated code: the test gets the client that a user gets.
"""

import importlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

import httpx

T = TypeVar("T")
Json = dict[str, Any]

DEADLINE_SECONDS = 30
PACKAGE = "campanile_client"
GENERATOR_CONFIG = {
    "package_name_override": PACKAGE,
    "post_hooks": [],
    # The generator does not know NDJSON, and would leave out the batch operation with a warning.
    "content_type_overrides": {"application/x-ndjson": "application/octet-stream"},
}
INTEGER_BITS = {"int32": 32, "int64": 64}


class Report:
    """Counts the checks that pass and fail."""

    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0

    def run(self, check: Callable[..., None], *arguments: object) -> bool:
        try:
            check(*arguments)
        except Exception:  # noqa: BLE001 - whatever generated code raises is a failed check
            self.fail(check.__name__)
            return False
        self.passed += 1
        print(f"ok     {check.__name__}", flush=True)
        return True

    def fail(self, name: str) -> None:
        self.failed += 1
        print(f"FAILED {name}\n{traceback.format_exc()}", flush=True)


def poll(what: str, attempt: Callable[[], T | None]) -> T:
    """Returns the first true result of `attempt`, or fails at the deadline."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := attempt()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {DEADLINE_SECONDS} s for {what}")
        time.sleep(0.05)
    return result


@contextmanager
def running_node(binary: Path, directory: Path) -> Iterator[str]:
    """Runs a cluster of one node on loopback ports that the kernel chooses, and yields the URL of its API."""
    log = directory / "node.log"
    command = [binary, "serve", "--node=1", f"--data={directory / 'data'}", "--log-format=json"]
    command += ["--listen=127.0.0.1:0", "--peer=127.0.0.1:0", "--cluster=1=127.0.0.1:0"]
    # The developer's own settings must not reach this node.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CAMPANILE_")}
    with log.open("wb") as output:
        node = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def ready_url() -> str | None:
        if node.poll() is not None:
            raise RuntimeError(f"the node exited with status {node.returncode}")
        address = re.search(r'"api":"(127\.0\.0\.1:\d+)"', log.read_text(errors="replace"))
        url = address and f"http://{address[1]}"
        return url if url and get(f"{url}/readyz").is_success else None

    try:
        yield poll("the node to be ready", ready_url)
    except Exception:
        print(f"The node's log:\n{log.read_text(errors='replace')}")
        raise
    finally:
        # Its data is thrown away, so there is nothing to drain.
        node.kill()
        node.wait()


def get(url: str) -> httpx.Response:
    return httpx.get(url, timeout=DEADLINE_SECONDS, trust_env=False)


def objects(value: object, pointer: str = "#") -> Iterator[tuple[str, Json]]:
    """Yields every JSON object in `value`, with its JSON pointer."""
    if isinstance(value, dict):
        yield pointer, value
        for key, child in value.items():
            yield from objects(child, f"{pointer}/{key}")
    elif isinstance(value, list):
        for index, child in enumerate(value):
            yield from objects(child, f"{pointer}/{index}")


def expect_none(what: str, found: list[str]) -> None:
    assert not found, "\n  ".join([f"{len(found)} {what}:", *found[:20]])


def integers_have_a_format_that_fits(document: Json) -> None:
    """Go and Java generators choose the width by `format` alone, and take 32 bits when there is none."""
    wrong = []
    for pointer, schema in objects(document):
        types = schema.get("type")
        if "integer" not in (types if isinstance(types, list) else [types]):
            continue
        bits = INTEGER_BITS.get(schema.get("format"))
        minimum, maximum = schema.get("minimum"), schema.get("maximum")
        # A lower bound of zero or more with no upper bound is an unsigned type, which int32 cannot hold.
        unsigned = minimum is not None and minimum >= 0 and maximum is None
        if (
            bits is None
            or (unsigned and bits < 64)
            or any(not -(2 ** (bits - 1)) <= bound < 2 ** (bits - 1) for bound in (minimum, maximum) if bound)
        ):
            wrong.append(f"{pointer}: format {schema.get('format')}, from {minimum} to {maximum}")
    expect_none("integers do not fit their format", wrong)


def fencing_tokens_have_64_bits(document: Json) -> None:
    token = document["components"]["schemas"]["Token"]
    assert token.get("format") == "int64", token


def references_have_no_object_default(document: Json) -> None:
    """The Python generator drops a model that has such a field, and every operation that uses the model."""
    wrong = [
        pointer
        for pointer, schema in objects(document)
        if isinstance(schema.get("default"), dict)
        and any("$ref" in part for part in [schema, *schema.get("oneOf", []), *schema.get("anyOf", [])])
    ]
    expect_none("references have an object as their default", wrong)


def client_is_generated_without_warnings(document: Json, directory: Path) -> None:
    source, config = directory / "openapi.json", directory / "config.json"
    source.write_text(json.dumps(document))
    config.write_text(json.dumps(GENERATOR_CONFIG))
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--meta=none", "--fail-on-warning"]
    command += [f"--path={source}", f"--config={config}", f"--output-path={directory / PACKAGE}"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=4 * DEADLINE_SECONDS, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def every_operation_can_be_imported(document: Json) -> None:
    for methods in document["paths"].values():
        for operation in methods.values():
            importlib.import_module(f"{PACKAGE}.api.{operation['tags'][0]}.{operation['operationId']}")


def no_class_has_a_numbered_name() -> None:
    names = importlib.import_module(f"{PACKAGE}.models").__all__
    assert "TaskView" in names, "the client has no TaskView"
    expect_none("classes have a numbered name", [name for name in names if re.search(r"Type\d|\d$", name)])


def check_node(report: Report, url: str, directory: Path) -> None:
    document = get(f"{url}/v1/openapi.json").raise_for_status().json()
    report.run(integers_have_a_format_that_fits, document)
    report.run(fencing_tokens_have_64_bits, document)
    report.run(references_have_no_object_default, document)
    report.run(client_is_generated_without_warnings, document, directory)
    sys.path.insert(0, str(directory))
    report.run(no_class_has_a_numbered_name)
    if not report.run(every_operation_can_be_imported, document):
        return
    calls = importlib.import_module("calls")
    with calls.connect(url) as client:
        for check in calls.CHECKS:
            report.run(check, client)


def main() -> int:
    # Importing `calls` must leave no __pycache__ in the checkout.
    sys.dont_write_bytecode = True
    binary = Path(sys.argv[1]).resolve()
    report = Report()
    try:
        with tempfile.TemporaryDirectory(prefix="campanile-openapi-") as name, running_node(binary, Path(name)) as url:
            check_node(report, url, Path(name))
    except Exception:  # noqa: BLE001 - the closing line is printed in any case
        report.fail("setup")
    print(f"{report.passed} passed, {report.failed} failed")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
