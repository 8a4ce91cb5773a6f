"""`manage.py campanile`: `python -m campanile` for the project's app."""

import argparse
import sys
from typing import Any

from django.core.management import BaseCommand

from ....__main__ import main


class Command(BaseCommand):
    help = "Runs a Campanile worker, or writes the project's tasks to the cluster."
    # `setup` runs them.
    requires_system_checks = ()

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        parser.add_argument("verb", choices=["worker", "sync"])
        parser.add_argument("options", nargs=argparse.REMAINDER, help="see `campanile VERB --help`")

    def handle(self, *, verb: str, options: list[str], **_: Any) -> None:
        # Django has applied these two, wherever they stand.
        applied = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        applied.add_argument("--settings")
        applied.add_argument("--pythonpath")
        if status := main([verb, "campanile.django:setup", *applied.parse_known_args(options)[1]]):
            sys.exit(status)
