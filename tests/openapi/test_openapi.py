"""Checks a node's OpenAPI document, generates a Python client from it and runs `calls.py` with that client.

Nothing here corrects the document or the generated code: the test gets the client that a user gets.
"""

import importlib
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import jsonschema
import pytest

from support.harness import BINARY, DEADLINE_SECONDS, environment, wait_for

Json = dict[str, Any]

CHECKS = re.findall(r"^def check_(\w+)", Path(__file__).with_name("calls.py").read_text(), re.MULTILINE)
PACKAGE = "campanile_client"
GENERATOR_CONFIG = {
    "package_name_override": PACKAGE,
    "post_hooks": [],
    # The generator does not know NDJSON, and would leave out the batch operation with a warning.
    "content_type_overrides": {"application/x-ndjson": "application/octet-stream"},
}
INTEGER_BITS = {"int32": 32, "int64": 64}


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Runs a cluster of one node on loopback ports that the kernel chooses, and yields the URL of its API."""
    directory = tmp_path_factory.mktemp("node")
    log = directory / "node.log"
    command = [BINARY, "serve", "--node=1", f"--data={directory / 'data'}", "--log-format=json"]
    command += ["--listen=127.0.0.1:0", "--peer=127.0.0.1:0", "--cluster=1=127.0.0.1:0"]
    with log.open("wb") as output:
        node = subprocess.Popen(command, env=environment(), stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def ready_url() -> str | None:
        if node.poll() is not None:
            raise RuntimeError(f"the node exited with status {node.returncode}")
        address = re.search(r'"api":"(127\.0\.0\.1:\d+)"', log.read_text(errors="replace"))
        url = address and f"http://{address[1]}"
        return url if url and get(f"{url}/readyz").is_success else None

    try:
        yield wait_for("the node to be ready", ready_url)
    except Exception:
        print(f"The node's log:\n{log.read_text(errors='replace')}")
        raise
    finally:
        # Its data is thrown away, so there is nothing to drain.
        node.kill()
        node.wait()


def get(url: str) -> httpx.Response:
    return httpx.get(url, timeout=DEADLINE_SECONDS, trust_env=False)


@pytest.fixture(scope="module")
def document(url: str) -> Json:
    return get(f"{url}/v1/openapi.json").raise_for_status().json()


@pytest.fixture(scope="module")
def generated(document: Json, tmp_path_factory: pytest.TempPathFactory) -> Iterator[subprocess.CompletedProcess[str]]:
    """Generates the client and makes it importable. Yields the generator's result."""
    directory = tmp_path_factory.mktemp("client")
    source = directory / "openapi.json"
    config = directory / "config.json"
    source.write_text(json.dumps(document))
    config.write_text(json.dumps(GENERATOR_CONFIG))
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--meta=none", "--fail-on-warning"]
    command += [f"--path={source}", f"--config={config}", f"--output-path={directory / PACKAGE}"]
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(directory)
        yield subprocess.run(command, capture_output=True, text=True, timeout=4 * DEADLINE_SECONDS, check=False)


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


def test_integers_have_a_format_that_fits(document: Json) -> None:
    """Go and Java generators choose the width by `format` alone, and take 32 bits when there is none."""
    wrong = []
    for pointer, schema in objects(document):
        types = schema.get("type")
        if "integer" not in (types if isinstance(types, list) else [types]):
            continue
        bits = INTEGER_BITS.get(schema.get("format"))
        minimum = schema.get("minimum")
        maximum = schema.get("maximum")
        # A lower bound of zero or more with no upper bound is an unsigned type, which int32 cannot hold.
        unsigned = minimum is not None and minimum >= 0 and maximum is None
        if (
            bits is None
            or (unsigned and bits < 64)
            or any(not -(2 ** (bits - 1)) <= bound < 2 ** (bits - 1) for bound in (minimum, maximum) if bound)
        ):
            wrong.append(f"{pointer}: format {schema.get('format')}, from {minimum} to {maximum}")
    expect_none("integers do not fit their format", wrong)


def test_fencing_tokens_have_64_bits(document: Json) -> None:
    token = document["components"]["schemas"]["Token"]
    assert token.get("format") == "int64", token


def test_references_have_no_object_default(document: Json) -> None:
    """The Python generator drops a model that has such a field, and every operation that uses the model."""
    wrong = [
        pointer
        for pointer, schema in objects(document)
        if isinstance(schema.get("default"), dict)
        and any("$ref" in part for part in [schema, *schema.get("oneOf", []), *schema.get("anyOf", [])])
    ]
    expect_none("references have an object as their default", wrong)


QUEUE = {"queue": {"name": "forms"}}
TIMES = ["T09:00:00.123456+00:00", "T09:00:00.123456789Z", "t09:00:00z", " 09:00:00.5-03:30"]
DURATIONS = ["90s", "1h30m", "1.5h", "0.25s", "PT1H30M", "PT0.5S", "86400000ms", "1h90m", "1m90s", "P0DT00H05M00S"]
RESULT = {"run": "r1", "token": 1, "result": "fail"}
ACCEPTED = [
    *(("tasks", {"schedules": [{"at": f"2099-06-01{time}"}], "target": QUEUE}) for time in TIMES),
    *(("tasks", {"schedules": [{"delay": "1d"}], "jitter": span, "target": QUEUE}) for span in DURATIONS),
    *(("tasks", {"schedules": [{"delay": span}], "target": QUEUE}) for span in DURATIONS),
    *(
        ("completions", {"worker": "w", "runs": [{**RESULT, "retry": retry}]})
        for retry in ["auto", "never", "timed_out", "5s"]
    ),
]


@pytest.mark.parametrize(("resource", "body"), ACCEPTED)
def test_an_accepted_request_passes_its_schema(url: str, document: Json, resource: str, body: Json) -> None:
    path = f"/v1/namespaces/{{ns}}/{resource}"
    response = httpx.post(url + path.format(ns="default"), json=body, timeout=DEADLINE_SECONDS, trust_env=False)
    assert response.is_success and "invalid_field" not in response.text, response.text
    schema = document["paths"][path]["post"]["requestBody"]["content"]["application/json"]["schema"]
    jsonschema.Draft202012Validator({**schema, "components": document["components"]}).validate(body)


def test_the_client_is_generated_without_warnings(generated: subprocess.CompletedProcess[str]) -> None:
    assert generated.returncode == 0, generated.stdout + generated.stderr


@pytest.mark.usefixtures("generated")
def test_every_operation_can_be_imported(document: Json) -> None:
    for methods in document["paths"].values():
        for operation in methods.values():
            importlib.import_module(f"{PACKAGE}.api.{operation['tags'][0]}.{operation['operationId']}")


@pytest.mark.usefixtures("generated")
def test_no_class_has_a_numbered_name() -> None:
    names = importlib.import_module(f"{PACKAGE}.models").__all__
    assert "TaskView" in names, "the client has no TaskView"
    expect_none("classes have a numbered name", [name for name in names if re.search(r"Type\d|\d$", name)])


@pytest.mark.usefixtures("generated")
@pytest.mark.parametrize("name", CHECKS)
def test_call(name: str, url: str) -> None:
    calls = importlib.import_module("calls")
    with calls.connect(url) as client:
        getattr(calls, f"check_{name}")(client)
