"""The project's `App`, made from the setting `CAMPANILE`."""

from collections.abc import Mapping
from datetime import datetime, timezone
from importlib import import_module
from typing import Any
from zoneinfo import ZoneInfo

import django
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand

from .._app import App
from .._log import log
from .._settings import ClientOptions
from .._sync import Change
from ._connections import close_connections
from ._transactions import warn_in_transaction

_KEYS = ["NAME", "QUEUE", "IMPORTS", "ENDPOINTS", *map(str.upper, ClientOptions.__annotations__)]


class _DjangoApp(App):
    def sync(self, **options: Any) -> dict[str, Change]:
        if not _is_utc(settings.TIME_ZONE):
            for task in self.tasks.values():
                if any(map(_lacks_zone, task.definition.get("schedules") or ())):
                    message = "the task %r has a cron without a time_zone, so it follows UTC, and not TIME_ZONE. "
                    log.warning(message + "Set its time_zone to %r, or to 'UTC'", task.name, settings.TIME_ZONE)
        return super().sync(**options)


def _is_utc(zone: str | None) -> bool:
    year = datetime.now(timezone.utc).year
    return not zone or not any(datetime(year, month, 1, tzinfo=ZoneInfo(zone)).utcoffset() for month in (1, 7))


def _lacks_zone(schedule: Mapping[str, Any]) -> bool:
    return "cron" in schedule and not schedule.get("time_zone") and "TZ=" not in str(schedule["cron"])


def _create_app() -> App:
    given = getattr(settings, "CAMPANILE", None)
    if not isinstance(given, Mapping) or not given.get("NAME"):
        raise ImproperlyConfigured('the settings must name the app, such as CAMPANILE = {"NAME": "shop"}')
    if unknown := [key for key in given if key not in _KEYS]:
        raise ImproperlyConfigured(f"CAMPANILE has no key {unknown[0]!r}. Its keys are {', '.join(_KEYS)}")
    options = {key.lower(): value for key, value in given.items() if value is not None}
    if not isinstance(options.pop("imports", ()), list | tuple):
        raise ImproperlyConfigured('CAMPANILE["IMPORTS"] must be a list of module names')
    options.setdefault("queue", options["name"])
    try:
        created = _DjangoApp(**options)
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"CAMPANILE: {error}") from error
    created.around_job(close_connections)
    created.around_enqueue(warn_in_transaction)
    return created


app = _create_app()


def setup() -> App:
    """Starts Django if necessary, runs its system checks, and returns the app with all of the project's tasks."""
    if not apps.ready:
        django.setup()
    if not apps.is_installed("campanile.django"):
        raise ImproperlyConfigured('add "campanile.django" to INSTALLED_APPS')
    import_views()
    BaseCommand().check()
    return app


def import_views() -> None:
    """A worker must also know the tasks that a web server gets only through its views' imports."""
    if isinstance(urls := getattr(settings, "ROOT_URLCONF", None), str):
        import_module(urls)
