"""Campanile for Django: the project's app, jobs on commit, and a backend for Django's tasks API."""

from ._app import app, setup
from ._transactions import enqueue_on_commit

__all__ = ["app", "enqueue_on_commit", "setup"]
