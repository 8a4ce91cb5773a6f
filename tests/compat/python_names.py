"""Prints the public names of the package `campanile` in `PYTHONPATH`, with their members, keys and parameters."""

import ast
import importlib
import importlib.util
import inspect
from collections.abc import Iterator
from types import ModuleType

from django.conf import settings

MODULES = ("campanile", "campanile.types", "campanile.testing", "campanile.opentelemetry", "campanile.django")


def exported(module: ModuleType) -> list[str]:
    if hasattr(module, "__all__"):
        return list(module.__all__)
    body = ast.parse(inspect.getsource(module)).body
    names = [one.name for one in body if isinstance(one, ast.ClassDef)]
    names += [one.name.id for one in body if isinstance(one, ast.TypeAlias)]
    names += [ast.unparse(one.target) for one in body if isinstance(one, ast.AnnAssign)]
    names += [ast.unparse(one.targets[0]) for one in body if isinstance(one, ast.Assign)]
    return [name for name in names if not name.startswith("_")]


def describe(path: str, value: object) -> Iterator[str]:
    yield path
    if inspect.isfunction(value):
        for parameter in inspect.signature(value).parameters.values():
            if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                yield f"{path}({parameter.name})"
    elif hasattr(value, "__required_keys__"):
        yield from (f"{path}[{key}]" for key in value.__annotations__)
    elif inspect.isclass(value) and value.__module__.startswith("campanile"):
        for name, member in inspect.getmembers(value):
            if not name.startswith("_"):
                yield from describe(f"{path}.{name}", member)


if __name__ == "__main__":
    settings.configure(CAMPANILE={"NAME": "shop"})
    for module_name in filter(importlib.util.find_spec, MODULES):
        module = importlib.import_module(module_name)
        for name in exported(module):
            print(*describe(f"{module_name}.{name}", getattr(module, name)), sep="\n")
