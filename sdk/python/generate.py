"""Writes the package's generated files from an OpenAPI document. Usage: generate.py DIRECTORY <openapi.json"""

import json
import keyword
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

type Schema = dict[str, Any]

NOTICE = "Generated from the OpenAPI document by `make generate`. Do not edit."
SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}
JSON = "application/json"
NDJSON = "application/x-ndjson"
REFERENCE = re.compile(r'"#/components/schemas/([^"]+)"')
REPEATED_PARAMETERS = ("label", "run_label")
"""The document declares each as one string."""
NATIVE = {"time": ["datetime"], "duration": ["float", "timedelta"]}
"""What a request takes beside text."""

TYPES_HEAD = f'''"""The API's requests and responses, as dictionaries. A newer node may add fields and enum values.

{NOTICE}
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Literal, NotRequired, TypedDict
'''

OPERATIONS_HEAD = f'''"""A call for each operation of the API.

{NOTICE}
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, cast

from . import types
from ._call import build_call
from ._sender import AsyncSender, Sender
'''

TIME_FIELDS_HEAD = f'''"""Where requests have times and durations.

{NOTICE}
"""

# By schema, or by operation and part of the request. A field is a `time`, a `duration` or another schema, or a list of
# them. `*` stands for every key of a map.
TIME_FIELDS: dict[str, dict[str, str]] = '''

RESEND_HEAD = f'''"""Which operations may be sent again after a lost answer.

{NOTICE}
"""

from typing import Literal

# Each operation's `x-resend`.
RESEND: dict[str, Literal["read", "always", "with_key", "by_id", "never"]] = '''


def pascal_case(name: str) -> str:
    return "".join(word[:1].upper() + word[1:] for word in re.split(r"[\W_]+", name))


def argument_name(name: str) -> str:
    name = re.sub(r"\W", "_", name.lower())
    return f"{name}_" if keyword.iskeyword(name) or name in ("self", "body", "headers", "types", "cast") else name


def union(parts: list[str]) -> str:
    parts = [part for text in parts for part in (text.split(" | ") if "[" not in text else [text])]
    return "Any" if "Any" in parts or not parts else " | ".join(sorted(dict.fromkeys(parts), key=lambda p: p == "None"))


def docstring(text: str | None, indent: str) -> str:
    """Returns the first paragraph as a docstring line, or nothing."""
    if not text:
        return ""
    text = re.sub(r"\[(`[^`]+`)\](\([^)]*\))?", r"\1", " ".join(text.split("\n\n")[0].split()))
    text = text.replace("\\", "\\\\").replace('"""', "'''") + (" " if text.endswith('"') else "")
    return textwrap.fill(f'"""{text}"""', 116, initial_indent=indent, subsequent_indent=indent) + "\n"


def variants(schema: Schema, components: dict[str, Schema]) -> Iterator[Schema]:
    """Yields the schemas that a value, or an item of a list, may have."""
    if "$ref" in schema:
        yield from variants(components[schema["$ref"].rpartition("/")[2]], components)
    elif inner := schema.get("oneOf") or schema.get("anyOf") or ([schema["items"]] if schema.get("items") else []):
        for variant in inner:
            yield from variants(variant, components)
    else:
        yield schema


def time_kind(schema: Schema, components: dict[str, Schema]) -> str | None:
    """Returns `time` or `duration`. The document has no format for every one, so the pattern decides."""
    for variant in variants(schema, components):
        for kind, example in (("time", "2026-12-01T09:00:00Z"), ("duration", "1s")):
            pattern = variant.get("pattern", "")
            if re.search(pattern, example) and not re.search(pattern, "s1"):
                return kind
    return None


def referenced(value: Any, components: dict[str, Schema]) -> set[str]:
    """Returns the components that a part of the document names, directly or not."""
    found: set[str] = set()
    pending = [value]
    while pending:
        keys = set(REFERENCE.findall(json.dumps(pending.pop()))) - found
        found |= keys
        pending += [components[key] for key in keys]
    return found


class TimeFields:
    """Collects the fields of requests that are, or contain, times and durations."""

    def __init__(self, components: dict[str, Schema]) -> None:
        self.components = components
        self.table: dict[str, dict[str, str]] = {}

    def add(self, name: str, schema: Schema) -> None:
        fields = self.table[name] = {}
        for variant in variants(schema, self.components):
            members = {**variant.get("properties", {}), "*": variant.get("additionalProperties")}
            for field, member in members.items():
                if isinstance(member, dict) and (kind := self.kind(f"{name}.{field}", member)):
                    fields[field] = kind

    def kind(self, name: str, schema: Schema) -> str | None:
        if kind := time_kind(schema, self.components):
            return kind
        named = set(REFERENCE.findall(json.dumps(schema)))
        if len(named) == 1 and "additionalProperties" not in schema and "properties" not in json.dumps(schema):
            name = named.pop()
        if name not in self.table:
            self.add(name, schema)
        return name if self.table[name] else None

    def module(self, operations: list[Schema]) -> str:
        for operation in operations:
            name = operation["operationId"]
            for location in ("query", "header"):
                given = [one for one in operation.get("parameters", ()) if one["in"] == location]
                self.add(f"{name}.{location}", {"properties": {one["name"]: one["schema"] for one in given}})
            content = operation.get("requestBody", {}).get("content", {}).values()
            self.add(
                f"{name}.body", {"oneOf": [media.get("x-itemSchema") or media.get("schema", {}) for media in content]}
            )
        # The document does not describe the lines of these batches.
        for verb in ("create", "trigger"):
            self.table[f"{verb}_batch.body"] = self.table[f"{verb}_task.body"]
        return TIME_FIELDS_HEAD + repr({name: fields for name, fields in sorted(self.table.items()) if fields})


class Types:
    """Turns schemas into annotations, and collects the definitions that those name."""

    def __init__(self, components: dict[str, Schema], native: set[str]) -> None:
        self.components = components
        self.native = native
        """The classes that also take Python's times. No response has them, so what a program reads stays text."""
        self.classes: dict[str, str] = {}
        self.aliases: dict[str, str] = {}
        self.visited: set[str] = set()

    def component(self, key: str) -> str:
        name = pascal_case(key)
        schema = self.components[key]
        if key not in self.visited:
            self.visited.add(key)
            if schema.get("properties") and schema.get("type") == "object":
                self.define_class(name, schema)
            else:
                annotation = self.annotation(schema, name)
                self.aliases[name] = f"type {name} = {annotation}\n" + docstring(schema.get("description"), "")
        return name

    def annotation(self, schema: Schema, name: str, module: str = "") -> str:
        """`name` is for a class that the schema defines inline. `module` is the prefix of all defined names."""
        if "$ref" in schema:
            return module + self.component(schema["$ref"].rpartition("/")[2])
        if choices := schema.get("oneOf") or schema.get("anyOf"):
            return union([self.annotation(choice, choice.get("title", name), module) for choice in choices])
        if values := schema.get("enum"):
            parts = [f"Literal[{', '.join(repr(value) for value in values if value is not None)}]"]
            parts += ["str"] if any(isinstance(value, str) for value in values) else []
            return union(parts + (["None"] if None in values else []))
        kinds = schema.get("type", [])
        kinds = [kinds] if isinstance(kinds, str) else kinds
        return union([self.of_kind(kind, schema, name, module) for kind in kinds])

    def with_native(self, annotation: str, schema: Schema) -> str:
        return union([annotation, *NATIVE[kind]]) if (kind := time_kind(schema, self.components)) else annotation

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
            if name in self.native:
                annotation = self.with_native(annotation, described)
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


def expected_response(types: Types, content: dict[str, Schema] | None) -> tuple[str, ...] | str | None:
    """Returns `expects` of a call."""
    if not content or JSON not in content:
        return next(iter(content)) if content else None
    required = (variant.get("required", ()) for variant in variants(content[JSON].get("schema", {}), types.components))
    return tuple(dict.fromkeys(field for fields in required for field in fields))[:3]


def method_source(types: Types, path: str, method: str, operation: Schema) -> str:
    """Returns an async method."""
    name = operation["operationId"]
    parameters = {(given["in"], given["name"]): given for given in operation.get("parameters", ())}

    def annotation(given: Schema) -> str:
        text = types.annotation(given["schema"], pascal_case(f"{name}_{given['name']}"), "types.")
        if given["name"] in REPEATED_PARAMETERS:
            return "str | Sequence[str]"
        return types.with_native(text, given["schema"]) + (" | timedelta" if given["name"] == "since" else "")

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
    arguments.append(f"expects={expected_response(types, successes[0])!r}")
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
    operations = [operation for path in document["paths"].values() for operation in path.values()]
    # The keyword arguments of `put_task`. Responses have its policies too, so each gets a copy for Python's durations.
    fields = dict(schemas["TaskSpec"]["properties"])
    # `put_task` and `App.task` each have a type of their own for it.
    del fields["durable"]
    added = {
        "TaskFields": {"type": "object", "properties": fields, "description": "The fields of a task, all optional."}
    }
    for field in ("catch_up", "dedup", "retention", "retry"):
        name = pascal_case(field)
        added[f"{name}Options"] = schemas[name]
        choices = [fields[field], {"$ref": f"#/components/schemas/{name}Options"}]
        fields[field] = {"anyOf": choices, "description": fields[field].get("description")}
    native = referenced([operation.get("requestBody") for operation in operations], schemas)
    native -= referenced([operation["responses"] for operation in operations], schemas)
    # A response must stay a valid body for these.
    native -= {name for key in schemas if key.endswith("SentBack") for name in (key, key.removesuffix("SentBack"))}
    types = Types({**schemas, **added}, set(map(pascal_case, {*native, *added})))
    for key in sorted(types.components):
        types.component(key)
    files = {"_operations.py": operations_module(types, document["paths"]), "types.py": types.module()}
    files["_time_fields.py"] = TimeFields(schemas).module(operations)
    files["_resend.py"] = RESEND_HEAD + repr(dict(sorted((one["operationId"], one["x-resend"]) for one in operations)))
    return {name: tidy(text, name) for name, text in files.items()}


if __name__ == "__main__":
    for file_name, contents in generate(json.load(sys.stdin)).items():
        Path(sys.argv[1], file_name).write_text(contents, encoding="utf-8")
