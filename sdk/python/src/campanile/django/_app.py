"""The project's `App`, made from the setting `CAMPANILE`."""

from collections.abc import Mapping
from datetime import tzinfo
from importlib import import_module
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand
from django.utils.timezone import get_default_timezone

from .. import _times
from .._app import App
from .._settings import ClientOptions
from ._connections import close_connections
from ._outbox import DjangoOutbox

_KEYS = ["NAME", "QUEUE", "IMPORTS", "ENDPOINTS", *map(str.upper, ClientOptions.__annotations__)]
_NO_DATABASE = "django.db.backends.dummy"


class _DjangoApp(App):
    def _definition(self, options: Mapping[str, Any]) -> Any:
        fields = super()._definition(options)
        if schedules := fields.get("schedules"):
            fields["schedules"] = list(map(_with_zone, schedules))
        return fields


def _with_zone(schedule: Mapping[str, Any]) -> Mapping[str, Any]:
    """A prefix such as `CRON_TZ=Asia/Tokyo` names a zone too."""
    if "cron" not in schedule or schedule.get("time_zone") or "TZ=" in str(schedule["cron"]):
        return schedule
    return {**schedule, "time_zone": settings.TIME_ZONE}


def _naive_zone() -> tzinfo | None:
    """With `USE_TZ`, Django's own times are aware, so a naive one is a mistake."""
    return None if settings.USE_TZ else get_default_timezone()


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
    return created


app = _create_app()
outbox = DjangoOutbox(app)
# A project without a database has no transactions.
if any(database.get("ENGINE", _NO_DATABASE) != _NO_DATABASE for database in settings.DATABASES.values()):
    app._use_outbox(outbox)
_times.naive_zone = _naive_zone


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
