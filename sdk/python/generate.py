"""Writes `types.py` and `_operations.py` from an OpenAPI document. Usage: generate.py DIRECTORY <openapi.json"""

import json
import keyword
import re
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any, TypeAlias

Schema: TypeAlias = dict[str, Any]

NOTICE = "Generated from the OpenAPI document by `make generate`. Do not edit."
SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}
JSON, NDJSON = "application/json", "application/x-ndjson"

TYPES_HEAD = f'''"""The API's requests and responses, as dictionaries. A newer node may add fields and enum values.

{NOTICE}
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, TypeAlias

from typing_extensions import NotRequired, TypedDict
'''

OPERATIONS_HEAD = f'''"""A call for each operation of the API.

{NOTICE}
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, cast

from . import types
from ._call import build_call
from ._sender import AsyncSender, Sender
'''


def pascal_case(name: str) -> str:
    return "".join(word[:1].upper() + word[1:] for word in re.split(r"[\W_]+", name))


def argument_name(name: str) -> str:
    name = re.sub(r"\W", "_", name.lower())
    return f"{name}_" if keyword.iskeyword(name) or name in ("self", "body", "headers", "types", "cast") else name


def union(parts: list[str]) -> str:
    return "Any" if "Any" in parts or not parts else " | ".join(sorted(dict.fromkeys(parts), key=lambda p: p == "None"))


def docstring(text: str | None, indent: str) -> str:
    """Returns the first paragraph as a docstring line, or nothing."""
    if not text:
        return ""
    text = re.sub(r"\[(`[^`]+`)\](\([^)]*\))?", r"\1", " ".join(text.split("\n\n")[0].split()))
    text = text.replace("\\", "\\\\").replace('"""', "'''") + (" " if text.endswith('"') else "")
    return textwrap.fill(f'"""{text}"""', 116, initial_indent=indent, subsequent_indent=indent) + "\n"


class Types:
    """Turns schemas into annotations, and collects the definitions that those name."""

    def __init__(self, components: dict[str, Schema]) -> None:
        self.components = components
        self.classes: dict[str, str] = {}
        self.aliases: dict[str, str] = {}
        """Each alias follows the aliases that it names."""
        self.visited: set[str] = set()

    def component(self, key: str) -> str:
        name, schema = pascal_case(key), self.components[key]
        if key not in self.visited:
            self.visited.add(key)
            if schema.get("properties") and schema.get("type") == "object":
                self.define_class(name, schema)
            else:
                annotation = self.annotation(schema, name)
                self.aliases[name] = f"{name}: TypeAlias = {annotation}\n" + docstring(schema.get("description"), "")
        return name

    def annotation(self, schema: Schema, name: str, module: str = "") -> str:
        """`name` is for a class that the schema defines inline. `module` is the prefix of all defined names."""
        if "$ref" in schema:
            return module + self.component(schema["$ref"].rpartition("/")[2])
        if variants := schema.get("oneOf") or schema.get("anyOf"):
            return union([self.annotation(variant, variant.get("title", name), module) for variant in variants])
        if values := schema.get("enum"):
            parts = [f"Literal[{', '.join(repr(value) for value in values if value is not None)}]"]
            parts += ["str"] if any(isinstance(value, str) for value in values) else []
            return union(parts + (["None"] if None in values else []))
        kinds = schema.get("type", [])
        kinds = [kinds] if isinstance(kinds, str) else kinds
        return union([self.of_kind(kind, schema, name, module) for kind in kinds])

    def of_kind(self, kind: str, schema: Schema, name: str, module: str) -> str:
        if kind == "array":
            return f"list[{self.annotation(schema.get('items') or {}, name + 'Item', module)}]"
        if kind != "object":
            return SCALARS[kind]
        if schema.get("properties"):
            reserved = {*map(pascal_case, self.components), *self.classes}
            names = (name + suffix for suffix in ("", "Object", *map(str, range(2, 100))))
            return module + self.define_class(next(free for free in names if free not in reserved), schema)
        values = schema.get("additionalProperties")
        return f"Mapping[str, {self.annotation(values if isinstance(values, dict) else {}, name + 'Value', module)}]"

    def define_class(self, name: str, schema: Schema) -> str:
        self.classes[name] = ""
        fields = {}
        for field, described in schema["properties"].items():
            annotation = self.annotation(described, name + pascal_case(field))
            fields[field] = annotation if field in schema.get("required", ()) else f"NotRequired[{annotation}]"
        if all(field.isidentifier() and not keyword.iskeyword(field) for field in fields):
            text = f"class {name}(TypedDict):\n{docstring(schema.get('description'), '    ')}"
            for field, annotation in fields.items():
                text += f"    {field}: {annotation}\n"
                text += docstring(schema["properties"][field].get("description"), "    ")
        else:
            text = f"{name} = TypedDict({name!r}, {fields!r})\n{docstring(schema.get('description'), '')}"
        self.classes[name] = text
        return name

    def module(self) -> str:
        return "\n".join([TYPES_HEAD, *(text for _, text in sorted(self.classes.items())), *self.aliases.values()])


def content_type(types: Types, content: dict[str, Schema], name: str, sequence: str) -> tuple[str, str]:
    """Returns the media type to use, and the annotation of a body. `sequence` is the type that holds NDJSON lines."""
    as_json = [media_type for media_type in content if media_type.endswith(("/json", "+json"))]
    if as_json:
        annotations = [types.annotation(content[media].get("schema", {}), name, "types.") for media in as_json]
        return JSON if JSON in as_json else as_json[0], union(annotations)
    media_type, media = next(iter(content.items()))
    if media_type == NDJSON:
        return media_type, f"{sequence}[{types.annotation(media.get('x-itemSchema', {}), name, 'types.')}]"
    return media_type, "str" if media_type.startswith("text/") else "bytes"


def method_source(types: Types, path: str, method: str, operation: Schema) -> str:
    """Returns an async method."""
    name = operation["operationId"]
    parameters = {(given["in"], given["name"]): given for given in operation.get("parameters", ())}

    def annotation(given: Schema) -> str:
        text = types.annotation(given["schema"], pascal_case(f"{name}_{given['name']}"), "types.")
        # The document declares this parameter as one string, but it may be repeated.
        return "str | Sequence[str]" if (given["in"], given["name"]) == ("query", "label") else text

    signature = ["self"]
    arguments = [repr(name), repr(method.upper()), repr(re.sub(r"{\w+}", "{}", path))]
    for segment in re.findall(r"{(\w+)}", path):
        if segment == "ns" and not path.endswith("{ns}"):
            arguments.append("self._sender.settings.namespace")
        else:
            signature.append(f"{argument_name(segment)}: {annotation(parameters['path', segment])}")
            arguments.append(argument_name(segment))

    if body := operation.get("requestBody"):
        media_type, accepted = content_type(types, body["content"], pascal_case(f"{name}_request"), "Iterable")
        signature.append(f"body: {accepted}" if body.get("required") else f"body: {union([accepted, 'None'])} = None")
        arguments += ["body=body"] + ([] if media_type == JSON else [f"media_type={media_type!r}"])

    signature.append("*")
    entries: dict[str, list[str]] = {"query": [], "header": []}
    for (location, key), given in parameters.items():
        if location in entries:
            optional = f"{union([annotation(given), 'None'])} = None"
            signature.append(f"{argument_name(key)}: {annotation(given) if given.get('required') else optional}")
            entries[location].append(f"{key!r}: {argument_name(key)}")
    signature.append("headers: Mapping[str, str] | None = None")
    if entries["query"]:
        arguments.append(f"query={{{', '.join(entries['query'])}}}")
    headers = f"{{{', '.join(entries['header'])}, **(headers or {{}})}}" if entries["header"] else "headers"
    arguments.append(f"headers={headers}")

    successes = [response.get("content") for status, response in operation["responses"].items() if status[0] == "2"]
    response_name = pascal_case(f"{name}_response")
    result = union([content_type(types, found, response_name, "list")[1] if found else "None" for found in successes])
    send = "await self._sender.send(call)"
    last_line = {"None": send, "Any": f"return {send}"}.get(result, f"return cast({result!r}, {send})")
    return (
        f"    async def {name}({', '.join(signature)}) -> {result}:\n"
        + docstring(operation.get("summary") or f"`{method.upper()} {path}`", "        ")
        + f"        call = build_call({', '.join(arguments)})\n"
        + f"        {last_line}\n"
    )


def operations_module(types: Types, paths: dict[str, dict[str, Schema]]) -> str:
    methods = "\n".join(
        method_source(types, path, method, operation)
        for path, operations in sorted(paths.items())
        for method, operation in sorted(operations.items())
    )
    head = "class {0}Operations:\n    def __init__(self, sender: {0}Sender) -> None:\n        self._sender = sender\n"
    plain = methods.replace("    async def ", "    def ").replace("await self._sender", "self._sender")
    return "\n".join([OPERATIONS_HEAD, head.format(""), plain, head.format("Async"), methods])


def tidy(source: str, name: str) -> str:
    """Removes unused imports, and formats with the project's settings."""
    path = Path(__file__).resolve().parent / "src/campanile" / name
    for command in (["check", "--quiet", "--fix-only", "--select", "F401"], ["format"]):
        source = subprocess.run(
            [sys.executable, "-m", "ruff", *command, "--no-cache", "--stdin-filename", path],
            input=source,
            cwd=path.parents[2],
            stdout=subprocess.PIPE,
            encoding="utf-8",
            check=True,
        ).stdout
    return source


def generate(document: Schema) -> dict[str, str]:
    """Returns the text of each file."""
    schemas = document["components"]["schemas"]
    # The keyword arguments of `put_task`.
    task_fields = {**schemas["TaskSpec"], "required": [], "description": "The fields of a task, all optional."}
    types = Types({**schemas, "TaskFields": task_fields})
    for key in sorted(types.components):
        types.component(key)
    operations = operations_module(types, document["paths"])
    return {name: tidy(text, name) for name, text in (("_operations.py", operations), ("types.py", types.module()))}


if __name__ == "__main__":
    for file_name, contents in generate(json.load(sys.stdin)).items():
        Path(sys.argv[1], file_name).write_text(contents, encoding="utf-8")
