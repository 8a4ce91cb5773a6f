"""A Django project of release 0.5."""

import django

SECRET_KEY = "only for this test"
USE_TZ = True
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
INSTALLED_APPS = ["campanile.django", "shop", *(["django_tasks"] if django.VERSION < (6,) else [])]
CAMPANILE = {"NAME": "shop", "QUEUE": "web", "IMPORTS": ["shop.tasks"], "TIMEOUT": 90}
TASKS = {
    "default": {
        "BACKEND": "campanile.django.backend.CampanileBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {
            "DEFAULTS": {"timeout": 300, "retention": {"age": "36500d"}},
            "TASKS": {"shop.tasks.greet": {"retry": {"max_attempts": 1}}},
        },
    }
}
