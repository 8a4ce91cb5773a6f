"""Generates the parts of the manual's reference that the program knows. They are in the site, and not committed."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
TOPICS = {
    "tasks": "Tasks",
    "runs": "Runs",
    "workflows": "Workflow runs",
    "work": "Queues and workers",
    "calendars": "Calendars",
    "backfills": "Backfills",
    "events": "Events and hooks",
    "brokers": "Brokers and sources",
    "alerts": "Alerts",
    "plugins": "Plug-ins",
    "namespaces": "Namespaces",
    "secrets": "Secrets",
    "access": "Tokens, roles and audit log",
    "cluster": "Cluster",
}
"""The heading for each tag of the OpenAPI document, in the order of the page."""

type Object = dict[str, Any]


def generated(binary: Path) -> dict[str, Iterable[str]]:
    """Returns the lines to append to each page of docs/reference."""
    document = served_document(binary)
    return {
        "cli.md": command_help(binary, []),
        "limits.md": limits(),
        "access.md": permissions(),
        "http-api/routes.md": routes(document),
        "http-api/types.md": types(document),
    }


def prose(text: str) -> str:
    """Returns a comment as one line of Markdown, in which nothing is taken for HTML."""
    return re.sub(r"(`[^`]*`)|<", lambda found: found[1] or "&lt;", " ".join(text.split()))


def table(head: list[str], rows: list[list[str]]) -> Iterator[str]:
    if rows:
        yield ""
        for row in [head, ["---"] * len(head), *rows]:
            yield f"| {' | '.join(prose(cell).replace('|', r'\|') for cell in row)} |"


def command_help(binary: Path, command: list[str]) -> Iterator[str]:
    """Yields a section with the help of a command, and one for each command below it."""
    # The help shows the values of environment variables, so it gets none.
    arguments = ["campanile", "help", *command]
    text = subprocess.check_output(arguments, executable=binary, env={}, text=True)
    if command:
        own = re.sub(r"^Global options:\n(?: .*\n)*\n?", "", text, flags=re.MULTILINE).rstrip()
        yield f"\n{'#' * (len(command) + 1)} `campanile {' '.join(command)}`\n\n```text\n{own}\n```"
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0] if command else text
    for name in re.findall(r"^  ([a-z][a-z-]*)  ", listing, re.MULTILINE):
        if name != "help":
            yield from command_help(binary, [*command, name])


def limit_value(name: str, expression: str) -> str:
    """Returns the value of a Rust constant as users write it."""
    if span := re.fullmatch(r"Millis(?:::from_(\w)\w+)?\((\d+)\)", expression):
        return f"`{span[2]}{span[1] or 'ms'}`"
    if size := re.fullmatch(r"(\d+) << (10|20|30)", expression):
        unit = {"10": "KiB", "20": "MiB", "30": "GiB"}[size[2]]
        return f"{size[1]} {unit}" if "BYTES" in name else f"{int(size[1]) << int(size[2]):,}"
    return f"{int(expression):,}{' bytes' if 'BYTES' in name else ''}"


def limits() -> Iterator[str]:
    """Yields a table for each section of limits.rs, whose header describes the form of its comments."""
    source = (ROOT / "crates/model/src/base/limits.rs").read_text()
    expressions = dict(re.findall(r"^pub const (\w+): \w+ = (.*);", source, re.MULTILINE))
    for section in source.split("\n// Section: ")[1:]:
        title, _, body = section.partition("\n")
        yield f"\n## {title}\n"
        yield from re.findall(r"^// (.*)", body, re.MULTILINE)
        rows = []
        for comment, name in re.findall(r"((?:^/// .*\n)+)pub const (\w+)", body, re.MULTILINE):
            text = " ".join(comment.replace("///", "").split()).removesuffix(".")
            subject, _, result = text.partition(". When exceeded: ")
            # One limit may be defined as another.
            expression = expressions.get(expressions[name], expressions[name])
            result = result[:1].upper() + result[1:] or "`limit_exceeded`"
            rows.append([f"`{name}`", limit_value(name, expression), subject, result])
        yield from table(["Constant", "Value", "Applies to", "When exceeded"], rows)


def required_permissions(crate: str) -> dict[str, list[str]]:
    """Returns what each route or command requires, as the tests of `server` or `cli` have recorded it."""
    lines = (ROOT / crate / "permissions.txt").read_text().splitlines()
    return {name: needs.split(", ") for name, needs in (line.split(": ") for line in lines)}


def requirement(needs: list[str]) -> str:
    return ", ".join({"nothing": "nothing", "token": "a token"}.get(need, f"`{need}`") for need in needs)


def permissions() -> Iterator[str]:
    """Yields the tables of commands and routes, with the built-in roles that may use each."""
    page = (ROOT / "docs/reference/access.md").read_text()
    role_table = page.partition("| Built-in role |")[2].partition("\n\n")[0]
    roles = re.findall(r"^\| `(\w+)` \| (.*) \|$", role_table, re.MULTILINE)
    for crate, kind in [("cli", "Command"), ("server", "Route")]:
        rows = []
        for name, needs in required_permissions(crate).items():
            rights = set(needs) - {"nothing", "token"}
            allowed = [role for role, has in roles if has == "All" or all(f"`{it}`" in has for it in rights)]
            rows.append([f"`{name}`", requirement(needs), ", ".join(allowed) if rights else "All"])
        yield f"\n## Permissions of each {kind.lower()}"
        yield from table([kind, "Requires", "Built-in roles"], rows)


def served_document(binary: Path) -> Object:
    """Returns the OpenAPI document of a node that runs for a moment, on loopback."""
    environment = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "CAMPANILE_BINARY": str(binary)}
    document: Object = json.loads(subprocess.check_output([sys.executable, "-m", "support.nodes"], env=environment))
    return document


def variants(schema: Object) -> list[Object]:
    """Returns the alternatives of a schema, other than `null`."""
    return [one for one in schema.get("oneOf", []) + schema.get("anyOf", []) if one.get("type") != "null"]


def type_name(schema: Object) -> str:
    """Describes a schema in a few words, with links to the named types."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](types.md#{name.lower()})"
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"] if value is not None)
    if "items" in schema:
        return f"list of {type_name(schema['items'])}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"map to {type_name(schema['additionalProperties'])}"
    kinds = schema.get("type", [])
    names = [kinds] if isinstance(kinds, str) else [kind for kind in kinds if kind != "null"]
    return " or ".join(names or map(type_name, variants(schema))) or "any"


def field(name: str, schema: Object, required: bool, description: str = "") -> list[str]:
    """Returns the row of a field or a parameter."""
    texts = [description, *(one.get("description") for one in [schema, *variants(schema)])]
    default = "" if schema.get("default") in (None, [], {}) else f"`{json.dumps(schema['default'])}`"
    return [f"`{name}`{' (required)' if required else ''}", type_name(schema), default, next(filter(None, texts), "")]


def body(message: Object) -> str:
    """Describes the content of a request or a response."""
    return " or ".join(
        type_name(content["schema"]) if kind.endswith("json") and kind != "application/x-ndjson" else f"`{kind}`"
        for kind, content in message.get("content", {}).items()
    )


def route(name: str, operation: Object, needs: list[str]) -> Iterator[str]:
    yield f"\n### `{name}`\n"
    yield prose(f"{operation['summary']} {operation.get('description', '')}")
    yield f"\n- Requires: {requirement(needs)}"
    if request := operation.get("requestBody"):
        yield f"- Body: {body(request)}. {prose(request.get('description', ''))}".removesuffix(". ")
    for status, response in operation["responses"].items():
        # Every error has the same body.
        details = [body(response) if status.startswith("2") else "", prose(response["description"])]
        if status != "default" and any(details):
            yield f"- Status {status}: {'. '.join(filter(None, details))}"
    rows = [
        [*field(it["name"], it["schema"], it.get("required", False), it.get("description", "")), it["in"]]
        for it in operation.get("parameters", [])
        if it["name"] != "ns"
    ]
    yield from table(["Parameter", "Type", "Default", "Meaning", "In"], rows)


def routes(document: Object) -> Iterator[str]:
    """Yields a section for each topic, with each of its routes."""
    required = required_permissions("server")
    topics: dict[str, list[str]] = {tag: [f"\n## {title}"] for tag, title in TOPICS.items()}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            name = f"{method.upper()} {path}"
            topics[operation["tags"][0]] += route(name, operation, required[name])
    for lines in topics.values():
        yield from lines


def types(document: Object) -> Iterator[str]:
    """Yields a section for each named type, with its fields or its values."""
    for name, schema in sorted(document["components"]["schemas"].items()):
        yield f"\n## {name}\n\n{prose(schema.get('description', ''))}"
        forms = variants(schema) if "oneOf" in schema else [schema]
        if len(forms) > 1:
            yield "\nIt has one of these forms."
        for form in forms:
            fields = form.get("properties", {}).items()
            rows = [field(key, value, key in form.get("required", [])) for key, value in fields]
            yield from table(["Field", "Type", "Default", "Meaning"], rows)
            if not rows:
                yield f"\nType: {type_name(form)}"
