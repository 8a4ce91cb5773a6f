"""Imports the project's tasks when Django starts."""

from importlib import import_module

from django.apps import AppConfig
from django.conf import settings
from django.utils.module_loading import autodiscover_modules


class CampanileConfig(AppConfig):
    name = "campanile.django"
    label = "campanile"

    def ready(self) -> None:
        autodiscover_modules("tasks")
        for module in settings.CAMPANILE.get("IMPORTS") or ():
            import_module(module)
