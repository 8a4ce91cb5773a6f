import json
import os

given = json.loads(os.environ["SHOP"])

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["*"]
TIME_ZONE = "UTC"
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["shop", "campanile.django"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "USER": "postgres",
        "CONN_MAX_AGE": None,
        "CONN_HEALTH_CHECKS": True,
        **given["database"],
    },
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
CAMPANILE = {"NAME": "shop", **given["campanile"]}
TASKS = {
    "default": {
        "BACKEND": "campanile.django.backend.CampanileBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {
            "DEFAULTS": {"retry": {"max_attempts": 2, "initial": "10ms"}},
            "TASKS": {
                "shop.tasks.clean_up": {"cron": "0 3 * * *"},
                "shop.tasks.overrun": {"timeout": 2, "retry": {"max_attempts": 1}},
            },
        },
    }
}
