"""How each process of `python -m campanile` starts: its command, its app and its logging."""

import importlib
import io
import logging
import os
import subprocess
import sys

from ._app import App
from ._log import log
from ._log_handler import JobLogHandler
from ._task import Task, read_signature


class CommandError(Exception):
    """A mistake that needs no stack trace."""


def python_command(module: str, function: str, *arguments: object) -> list[str]:
    """Calls a function of this package with literals, in a new interpreter with the same flags and import path."""
    call = f"from campanile.{module} import {function}; sys.exit({function}(*{arguments!r}))"
    return [
        sys.executable,
        *subprocess._args_from_interpreter_flags(),  # type: ignore[attr-defined]
        "-c",
        f"import sys; sys.path[:] = sys.argv[1:]; del sys.argv[1:]; {call}",
        *map(os.path.abspath, sys.path),
    ]


def load_app(target: str) -> App:
    """`target` is `module:attribute`. The attribute is an app, or a function that returns one."""
    module, _, attribute = target.partition(":")
    try:
        found: object = importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        raise CommandError(f"there is no module {module!r} in {os.getcwd()} or on the import path") from None
    for name in attribute.split("."):
        if not hasattr(found, name):
            raise CommandError(f"the module {module!r} has no attribute {attribute!r}")
        found = getattr(found, name)
    # A task is callable too, and must not run.
    if callable(found) and not isinstance(found, App | Task):
        try:
            read_signature(found).bind()
        except TypeError:
            raise CommandError(f"{target} must be a campanile.App, or a function without arguments") from None
        found = found()
    if not isinstance(found, App):
        raise CommandError(f"{target} must be a campanile.App or return one, got {found!r}")
    return found


def configure_logging(level: str | None) -> None:
    """Called after the app's import, so that its own configuration stays."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # A process that is killed would lose what it has printed.
        sys.stdout.reconfigure(line_buffering=True)
    root = logging.getLogger()
    if all(isinstance(handler, JobLogHandler | logging.NullHandler) for handler in root.handlers + log.handlers):
        console = logging.StreamHandler()
        console.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s[%(process)d] %(message)s"))
        root.addHandler(console)
        root.setLevel(level or min(root.level, logging.INFO))
    # `dictConfig` disables the loggers that exist, unless it is told not to.
    log.disabled = False
    log.setLevel(level or log.level or logging.INFO)
