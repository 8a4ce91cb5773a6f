"""Wagtail, unchanged, on the backend for Django's tasks API. Its calls of `enqueue` cannot be edited."""

import json
import subprocess
import sys
from importlib.metadata import version

import pytest

from sdk_support import SDK, Case
from support import programs

pytestmark = [pytest.mark.long, pytest.mark.slow]

REQUIREMENTS = ["wagtail==8.1.1", *(f"{name}=={version(name)}" for name in ("aiohttp", "urllib3"))]
PAGES = 50
SETTINGS = """
INSTALLED_APPS += ["campanile.django", "django_tasks"]
CAMPANILE = {"NAME": "site"}
TASKS = {"default": {"BACKEND": "campanile.django.backend.CampanileBackend"}}
# With a second process, SQLite otherwise fails a transaction that reads and then writes.
DATABASES["default"].update(ATOMIC_REQUESTS=True, OPTIONS={"transaction_mode": "IMMEDIATE", "timeout": 60})
"""
EDITOR = """
import json, time
from django.contrib.auth.models import User
from django.test import Client
from campanile.django import app
from campanile.django.models import OutboxRow
from home.models import HomePage

def wait_for_jobs():
    while OutboxRow.objects.exists():
        time.sleep(0.1)
    for run in list(app.client.paginate(app.client.find_runs)):
        assert app.client.wait_for_run(run["id"], 120)["state"] == "succeeded", run

browser, home = Client(), HomePage.objects.get()
browser.force_login(User.objects.create_superuser("editor"))
pages = [home.add_child(instance=HomePage(title=f"Old{number}x", slug=f"page-{number}")) for number in range(PAGES)]
wait_for_jobs()
for number, page in enumerate(pages):
    form = {"title": f"New{number}x", "slug": page.slug, "action-publish": "publish"}
    assert browser.post(f"/admin/pages/{page.pk}/edit/", form).status_code == 302
wait_for_jobs()
found = [[hit.pk for hit in HomePage.objects.search(f"New{number}x")] for number in range(PAGES)]
print(json.dumps([page.slug for page, hits in zip(pages, found) if hits != [page.pk]]))
"""


def install_wagtail(directory):
    programs.call(sys.executable, "-m", "venv", "--without-pip", directory)
    pip = [sys.executable, "-m", "pip", "--python", directory / "bin/python"]
    programs.call(*pip, "install", "--quiet", *REQUIREMENTS)


class Wagtail(Case):
    def test_the_search_has_every_new_title(self):
        python = self.wagtail / "bin/python"

        def manage(*arguments):
            return self.spawn("manage.py", *arguments, python=python, PYTHONPATH=str(SDK / "src"))

        subprocess.run([self.wagtail / "bin/wagtail", "start", "mysite", self.directory], check=True)
        with open(self.directory / "mysite/settings/base.py", "a") as settings:
            settings.write(SETTINGS)
        self.output(manage("migrate"))
        self.output(manage("campanile", "sync"))
        manage("campanile", "worker")
        editor = manage("shell", "--no-imports", "--command", f"PAGES = {PAGES}\n{EDITOR}")
        stale = editor.communicate(timeout=900)[0]
        self.assertEqual((editor.returncode, json.loads(stale or "null")), (0, []))

    @classmethod
    def setUpClass(cls):
        try:
            cls.wagtail = programs.install("-".join(REQUIREMENTS).replace("==", "-"), install_wagtail)
        except programs.InstallError as error:
            programs.missing(f"Wagtail could not be installed: {error}")
