"""`deploy` syncs the project, and enqueues two jobs. `redeploy` syncs it again, and does them."""

import os
import subprocess
import sys
from pathlib import Path

import django
from django.core.management import call_command
from django.db import transaction

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()

from shop.tasks import greet, send_receipt

from campanile.django import app, enqueue_on_commit

call_command("campanile", "sync")
if sys.argv[1] == "deploy":
    with transaction.atomic():
        enqueue_on_commit(send_receipt, 7, priority=10, robust=False, using="default")
        assert app.client.find_runs(task="send_receipt")["items"] == []
    assert greet.using(priority=5).enqueue("Ann", greeting="Hi").status == "READY"
else:
    [receipt], [greeting] = (app.client.find_runs(task=name)["items"] for name in ("send_receipt", "shop.tasks.greet"))
    command = [sys.executable, "-m", "django", "campanile", "worker", "--concurrency", "2"]
    with subprocess.Popen(command, cwd=Path(__file__).parent) as worker:
        try:
            assert send_receipt.run(receipt["id"]).result(90) == "receipt 7"
            app.client.wait_for_run(greeting["id"], 90)
        finally:
            worker.terminate()
    assert worker.returncode == 0
    result = greet.get_result(greeting["id"])
    assert (result.status, result.args, result.return_value) == ("SUCCESSFUL", ["Ann"], "Hi, Ann, 1"), result
