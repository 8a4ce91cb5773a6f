"""A real Django project, under gunicorn and on PostgreSQL."""

import http.client
import json
import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime, timedelta, timezone
from urllib.parse import urlencode

import pytest

from campanile import Client
from sdk_support import SDK, shared_node
from support.harness import DEADLINE_SECONDS, HOST, ROOT, environment, unique, wait_for
from support.postgres import OUTBOX_COLUMNS, OUTBOX_COLUMNS_QUERY, Postgres

pytestmark = pytest.mark.requires("postgres")

ID_LABEL = "campanile/outbox-id"


def example(page, text):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guide" / page).read_text(), re.DOTALL)
    [code] = [block for block in blocks if text in block]
    return code


class Project:
    def __init__(self, directory, stack):
        self.directory = shutil.copytree(SDK / "tests/django_project", directory / "project")
        with open(self.directory / "shop/tasks.py", "a") as file:
            file.write(example("django.md", "def send_receipt") + example("django.md", "def greet"))
        with open(self.directory / "shop/tests.py", "a") as file:
            file.write(example("django.md", "class Receipts"))
        self.database = Postgres()
        stack.callback(self.database.remove)
        self.database.start()
        node = shared_node()
        options = {"endpoints": f"http://{HOST}:{node.port}", "namespace": unique(), "token": node.token}
        self.client = stack.enter_context(Client(**options))
        self.namespace = options["namespace"]
        self.client.create_namespace(self.namespace, {})
        given = {
            "database": {"HOST": HOST, "PORT": self.database.port},
            "campanile": {name.upper(): value for name, value in options.items()},
        }
        self.variables = environment() | {
            "PYTHONPATH": str(SDK / "src"),
            "SHOP": json.dumps(given),
            "HOME": str(directory),
        }
        self.manage("migrate", "--run-syncdb")
        self.first_sync = self.manage("campanile", "sync")
        stack.enter_context(self.running("manage.py", "campanile", "worker", "--concurrency=2"))
        with socket.create_server((HOST, 0)) as listener:
            self.port = listener.getsockname()[1]
            descriptor = listener.fileno()
            command = ["-m", "gunicorn", "--preload", "--timeout=0", f"--bind=fd://{descriptor}"]
            command += ["--env=DJANGO_SETTINGS_MODULE=settings", "django.core.wsgi:get_wsgi_application()"]
            stack.enter_context(self.running(*command, pass_fds=[descriptor]))

    @contextmanager
    def running(self, *arguments, **options):
        options = {"cwd": self.directory, "env": self.variables, **options}
        with subprocess.Popen([sys.executable, *arguments], **options) as process:
            try:
                yield process
            finally:
                process.terminate()
                try:
                    process.wait(DEADLINE_SECONDS)
                finally:
                    process.kill()

    def manage(self, *arguments, succeeds=True):
        with self.running("manage.py", *arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            printed = process.communicate(timeout=DEADLINE_SECONDS)[0].decode()
        assert (process.returncode == 0) == succeeds, printed
        return printed

    def settings(self, change):
        """Returns the option that selects changed settings."""
        name = f"settings_{unique()}".replace("-", "_")
        (self.directory / f"{name}.py").write_text(f"from settings import *\n{change}\n")
        return f"--settings={name}"

    def play(self, scenario, **query):
        """Calls a function of scenarios.py in the web server."""
        with closing(http.client.HTTPConnection(HOST, self.port, timeout=DEADLINE_SECONDS)) as connection:
            connection.request("GET", f"/{scenario}?{urlencode(query)}")
            answer = json.load(connection.getresponse())
        self.log = answer["log"]
        return answer["value"]

    def ended(self, run):
        return self.client.wait_for_run(run, DEADLINE_SECONDS)

    def refused(self, task, payload):
        """Returns a run whose payload the worker has refused without starting the function."""
        run = self.client.trigger(task, payload)["run"]
        wait_for("the refusal", lambda: "1 worker cannot read" in self.client.why(run)["detail"])
        assert self.signals(run) == []
        return run

    def outputs(self, task, count=1):
        """Runs jobs, which must succeed at their first attempt."""
        runs = [self.ended(job["run"]) for job in self.client.trigger_many(task, [{}] * count)]
        assert [(run["state"], run["attempt"]) for run in runs] == [("succeeded", 1)] * count, runs
        return [run["output"] for run in runs]

    def result(self, run):
        self.ended(run)
        return self.play("result", id=run)

    def signals(self, run):
        """Sorted, because a worker's signal may overtake the web server's."""
        return sorted(row[0] for row in self.database.query(f"SELECT status FROM shop_signal WHERE run = '{run}'"))


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    with ExitStack() as stack:
        yield Project(tmp_path_factory.mktemp("django"), stack)


def test_a_database_restart_costs_no_attempt(project):
    for kind in ("plain", "async", "wrapped"):
        before = set(project.outputs(kind, 12))
        assert len(before) < 12, "connections are kept"
        project.database.stop()
        project.database.start()
        assert before.isdisjoint(project.outputs(kind, 12))


def test_an_open_transaction_fails_only_its_job(project):
    for task in ("manual", "manual_async", "shop.tasks.manual", "leak", "leak_async", "shop.tasks.leak"):
        run = project.ended(project.client.trigger(task)["run"])
        assert (run["state"], "atomic() block open" in run["attempts"][0]["error"]) == ("failed", True)
    assert project.signals(run["id"]) == ["FAILED", "RUNNING", "RUNNING"]
    for kind in ("plain", "async", "manual_commit"):
        project.outputs(kind, 6)
    assert not project.database.query("SELECT 1 FROM shop_order WHERE email = 'leak'")


def test_decorated_tasks(project):
    assert project.outputs("shop.tasks.injected") == ["injected"]
    for task, args in (("in_transaction", [1, 2]), ("in_transaction", []), ("injected", [1, 2])):
        project.client.cancel_run(project.refused(f"shop.tasks.{task}", {"args": args, "kwargs": {}}))


def test_async_jobs_do_not_share_a_thread(project):
    assert sorted(project.outputs("meet", 2)) == [0, 1]


def test_child_processes_load_the_project_and_close_connections(project, tmp_path):
    namespace = unique()
    project.client.create_namespace(namespace, {})
    settings = project.settings(
        f"CAMPANILE['NAMESPACE'] = {namespace!r}\n"
        "DATABASES['default'].update(CONN_MAX_AGE=0, OPTIONS={'application_name': 'child'})"
    )
    project.manage("campanile", "sync", settings)
    node = shared_node()
    command = [project.directory / "manage.py", "campanile", "worker", "--processes=1", settings]
    with (
        Client(f"http://{HOST}:{node.port}", namespace=namespace, token=node.token) as client,
        project.running(*command, cwd=tmp_path) as worker,
    ):
        for task in ("shop.urls.beside_views", "plain", "async"):
            assert client.wait_for_run(client.trigger(task)["run"], DEADLINE_SECONDS)["state"] == "succeeded"
        query = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'child'"
        wait_for("only the relay's connection", lambda: len(project.database.query(query)) == 1)
    assert worker.returncode == 0


def test_only_a_commit_enqueues(project):
    early, [payload, kind] = project.play("transactions")
    assert (early, project.log) == ([], [])
    assert payload.startswith("TypeError: the task 'echo': payload")
    assert kind.endswith("For Django's @task, call its enqueue")
    runs = [project.ended(run["id"]) for run in project.client.list_runs("echo")["items"]]
    jobs = sorted((run["output"], run.get("priority", 0)) for run in runs)
    assert jobs == [(["committed"], 7), (["no transaction"], 0)]


def test_a_failure_after_the_commit_is_logged(project):
    project.play("refused_at_commit")
    assert project.log == ["a transaction has committed, but enqueuing its job of the task 'echo' failed"]


def test_a_job_in_a_transaction_runs_only_after_its_commit(project):
    kept, dropped = project.play("commits_and_rollbacks")
    wait_for("the relay", lambda: not project.database.query("SELECT 1 FROM campanile_outbox"))
    runs = [run for run in project.client.paginate(project.client.find_runs) if ID_LABEL in run.get("labels", {})]
    by_id = {run["labels"][ID_LABEL]: project.ended(run["id"]) for run in runs}
    assert (len(by_id), by_id.keys() >= set(kept), by_id.keys().isdisjoint(dropped)) == (len(runs), True, True)
    assert [by_id[id]["output"] for id in kept] == (["new"] * 2 + ["sent to new"] * 5) * 3

    result = project.play("result", id=kept[0])
    assert (result["status"], result["value"]) == ("SUCCESSFUL", "new")
    assert project.signals(kept[0]) == ["READY", "RUNNING", "SUCCESSFUL"]
    assert project.play("receipt", id=kept[2]) == "sent to new"
    assert project.play("receipt", id=dropped[2]).startswith("ApiError: run_not_found")


def test_a_job_that_is_still_in_the_outbox(project):
    early, with_tx = project.play("waiting_in_the_outbox")
    assert re.match("TimeoutError: .* is still in the outbox: its transaction has not committed", early)
    assert with_tx.startswith("TypeError: a Django app takes no tx")
    wait_for("the relay", lambda: not project.database.query("SELECT 1 FROM campanile_outbox"))


def test_the_migration_creates_the_table_of_all_sdks(project):
    assert "No changes detected" in project.manage("makemigrations", "campanile", "--check", "--dry-run")
    assert project.database.query(OUTBOX_COLUMNS_QUERY) == OUTBOX_COLUMNS


ON_SQLITE = """
from django.db import transaction
from shop.models import Order
from shop.tasks import send_receipt

for email in ("rolled back", "ann"):
    with transaction.atomic():
        run = send_receipt.enqueue(Order.objects.create(email=email).pk)
        transaction.set_rollback(email != "ann")
print(run.result(90), len(send_receipt.app.client.list_runs("send_receipt")["items"]))
"""


def test_the_outbox_on_sqlite_before_and_after_migrate(project, tmp_path):
    namespace = unique()
    project.client.create_namespace(namespace, {})
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db"), "OPTIONS": {"timeout": 90}}
    settings = project.settings(f"CAMPANILE['NAMESPACE'] = {namespace!r}\nDATABASES['default'] = {database!r}")
    enqueue = "from shop.tasks import *; transaction.atomic(send_receipt.enqueue)(1)"
    assert "run `manage.py migrate`" in project.manage("shell", f"--command={enqueue}", settings, succeeds=False)
    project.manage("migrate", "--run-syncdb", settings)
    project.manage("campanile", "sync", settings)
    with project.running("manage.py", "campanile", "worker", settings):
        assert project.manage("shell", "--no-imports", f"--command={ON_SQLITE}", settings) == "sent to ann 1\n"


def test_a_results_times_come_from_the_node_and_a_late_success_is_signalled(project):
    run = project.play("times")
    wait_for("the signal", lambda: project.signals(run) == ["READY", "RUNNING", "SUCCESSFUL"])


def test_a_dropped_result_sends_no_signal_of_success(project):
    run = project.client.trigger("shop.tasks.overrun")["run"]
    assert project.ended(run)["state"] == "timed_out"
    # These two jobs need both slots.
    project.outputs("meet", 2)
    assert project.signals(run) == ["RUNNING"]


ZONES = """
from datetime import datetime, timedelta
from campanile.django import app, enqueue_on_commit

SOON = (datetime.now() + timedelta(days=2)).replace(hour=9, minute=0, second=0, microsecond=0)
DAILY = {"cron": "0 3 * * *"}

app.task("short", **DAILY)(lambda: None)
app.task("listed", schedules=[DAILY, {"every": "1h"}], cron="0 4 * * *", time_zone="UTC")(lambda: None)
app.task("prefixed", cron="CRON_TZ=Europe/London 0 3 * * *")(lambda: None)
naive = app.task("naive", start_at=SOON, schedules=[{"at": SOON}])(lambda: None)
assert DAILY == {"cron": "0 3 * * *"}

def enqueue():
    naive.enqueue(at=SOON)
    naive.enqueue_many([None], at=SOON)
    naive.enqueue(delay="1h").reschedule(at=SOON)
    enqueue_on_commit(naive, at=SOON)
"""


def test_times_without_a_zone_are_in_the_projects(project):
    namespace = unique()
    project.client.create_namespace(namespace, {})
    (project.directory / "zones.py").write_text(ZONES)
    change = f"CAMPANILE.update(NAMESPACE={namespace!r}, IMPORTS=['zones'])\nTIME_ZONE = 'Asia/Tokyo'\n"
    assert "has no time zone" in project.manage("campanile", "sync", project.settings(change), succeeds=False)
    settings = project.settings(change + "USE_TZ = False")
    project.manage("campanile", "sync", settings)
    project.manage("shell", "--command=import zones; zones.enqueue()", settings)
    node = shared_node()
    with Client(f"http://{HOST}:{node.port}", namespace=namespace, token=node.token) as client:
        zones = {
            name: [schedule["time_zone"] for schedule in client.get_task(name)["schedules"] if "cron" in schedule]
            for name in ("shop.tasks.clean_up", "short", "listed", "prefixed")
        }
        naive = client.get_task("naive")
        due = [run["due_at"] for run in client.list_runs("naive")["items"]]
    assert zones == {
        "shop.tasks.clean_up": ["Asia/Tokyo"],
        "short": ["Asia/Tokyo"],
        "listed": ["Asia/Tokyo", "UTC"],
        "prefixed": ["Europe/London"],
    }
    times = [naive["start_at"], naive["schedules"][0]["at"], *due]
    assert [time[10:] for time in times] == ["T00:00:00.000Z"] * 6


def test_a_projects_own_tests_keep_their_transaction(project):
    assert "Ran 7 tests" in project.manage("test", "shop.tests")


def test_each_django_task_is_a_task(project):
    task = project.client.get_task("shop.tasks.clean_up")
    assert (task["target"]["queue"]["name"], task["priority"], task["retry"]["max_attempts"]) == ("shop", 5, 2)
    assert (task["schedules"][0]["cron"], task["labels"]["campanile/app-name"]) == ("0 3 * * *", "shop")
    assert project.outputs("shop.tasks.clean_up") == ["clean"]
    assert project.client.get_task("shop.tasks.greet")["target"]["queue"]["name"] == "mail"


@pytest.mark.parametrize("name", ["Ann", "Trouble"])
def test_a_result_and_its_signals(project, name):
    run = project.play("greet", name=name)
    assert project.result(run) == {
        "status": "SUCCESSFUL",
        "call": ["greet", [name], {"greeting": "Hi"}],
        "attempts": 1,
        "value": f"Hi, {name}",
        "errors": [],
    }
    assert project.signals(run) == ["READY", "RUNNING", "SUCCESSFUL"]


def test_an_async_task_with_a_context_is_retried(project):
    run = project.play("flaky")
    result = project.result(run)
    assert (result["value"], result["errors"]) == ([2, run, 0], [["ValueError", "ValueError: not yet"]])
    assert project.signals(run) == ["READY", "RUNNING", "RUNNING", "SUCCESSFUL"]


def test_the_last_failure_finishes_a_task(project):
    run = project.play("find_order")
    result = project.result(run)
    error = ["Order.DoesNotExist", "shop.models.Order.DoesNotExist: Order matching query does not exist."]
    assert (result["status"], result["errors"]) == ("FAILED", [error] * 2)
    assert project.signals(run) == ["FAILED", "READY", "RUNNING", "RUNNING"]


def test_a_return_value_that_is_not_json_is_not_retried(project):
    run = project.play("find_order", exists=True)
    [[kind, message]] = project.result(run)["errors"]
    assert (kind, "the return value cannot be stored" in message) == ("PermanentError", True)
    assert project.signals(run) == ["FAILED", "READY", "RUNNING"]


@pytest.mark.parametrize("is_aware", [True, False])
def test_run_after_and_priority(project, is_aware):
    at = datetime.now(timezone(timedelta(hours=9))).replace(microsecond=0) + timedelta(days=1)
    run = project.client.get_run(project.play("defer", at=at if is_aware else at.replace(tzinfo=None)))
    assert (datetime.fromisoformat(run["due_at"]), run.get("priority", 0)) == (at, 0)
    assert project.play("result", id=run["id"])["status"] == "READY"
    project.client.cancel_run(run["id"])
    result = project.result(run["id"])
    assert (result["status"], result["attempts"], len(result["errors"])) == ("FAILED", 0, 1)


def test_an_unreadable_payload_waits_unstarted_for_the_new_code(project, tmp_path):
    project.client.cancel_run(project.refused("shop.tasks.greet", "shop.tasks.clean_up"))
    run = project.refused("shop.tasks.greet", {"args": ["Ann"], "kwargs": {"added_later": 1}})
    assert project.play("result", id=run)["status"] == "READY"
    tasks = shutil.copytree(project.directory, tmp_path / "deployed") / "shop/tasks.py"
    tasks.write_text(tasks.read_text().replace("def greet(name, ", "def greet(name, added_later=0, "))
    with project.running("manage.py", "campanile", "worker", cwd=tmp_path / "deployed"):
        result = project.result(run)
    assert (result["status"], result["value"], result["attempts"]) == ("SUCCESSFUL", "Hello, Ann", 1)


def test_the_class_of_an_error_is_never_imported(project):
    (project.directory / "other.py").write_text("class Error(Exception): pass")
    project.client.put_task("shop.urls.beside_views", queue="elsewhere")
    run = project.client.trigger("shop.urls.beside_views")["run"]
    claim = {"worker": "other", "queues": ["elsewhere"]}
    [claimed] = wait_for("the run", lambda: project.client.claim(claim)["runs"])
    failure = {"run": run, "token": claimed["token"], "result": "fail", "retry": "never", "error": "other.Error: no"}
    project.client.complete({"worker": "other", "runs": [failure]})
    assert project.result(run)["errors"] == [["Exception", "other.Error: no"]]
    assert not project.play("is_imported", module="other")


def test_what_cannot_work_is_refused(project):
    expected = [
        "InvalidTask.* go to its queue 'mail'",
        "TypeError.* missing a required argument: 'name'",
        "TypeError: Unsupported type",
        "InvalidTask.* no task 'shop.scenarios.late'.* campanile sync",
        "InvalidTask.* cannot name a task",
        "InvalidTask.* two tasks have the name",
        *["TaskResultDoesNotExist"] * 7,
    ]
    errors = project.play("refusals", other_run=project.client.trigger("plain")["run"])
    for pattern, error in zip(expected, errors, strict=True):
        assert re.match(pattern, error)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("del CAMPANILE['NAME']", "the settings must name the app"),
        ("CAMPANILE['URL'] = ''", "CAMPANILE has no key 'URL'"),
        ("CAMPANILE['IMPORTS'] = ['shop.jobs']", "No module named 'shop.jobs'"),
        ("TASKS['default']['OPTIONS']['DEFAULTS'] = {'retries': 1}", "a task has no option 'retries'"),
        ("TASKS['default']['OPTIONS']['TASKS'] = {'shop.typo': {}}", "names 'shop.typo', which is not a Django task"),
    ],
)
def test_wrong_settings(project, change, message):
    assert message in project.manage("campanile", "sync", project.settings(change), succeeds=False)


WITH_DJANGO_TASKS = """
import django
from django.conf import settings

settings.configure(
    INSTALLED_APPS=["campanile.django", "django_tasks"],
    CAMPANILE={"NAME": "site"},
    TASKS={"default": {"BACKEND": "campanile.django.backend.CampanileBackend"}},
)
django.setup()

from django_tasks import task
from campanile.django import app
from campanile.testing import call

@task()
def double(number: DefinedLater):
    return 2 * number

assert call(app.tasks["numbers_app.double"], {"args": [2], "kwargs": {}}) == 4
"""


def test_the_backend_works_with_the_package_django_tasks(tmp_path):
    (tmp_path / "numbers_app.py").write_text(WITH_DJANGO_TASKS)
    variables = environment() | {"PYTHONPATH": str(SDK / "src")}
    subprocess.run([sys.executable, "-c", "import numbers_app"], cwd=tmp_path, env=variables, check=True)


def test_the_package_loads_no_extra(project):
    code = "import campanile, sys; sys.exit(bool({'django', 'opentelemetry', 'sqlalchemy'} & sys.modules.keys()))"
    with project.running("-c", code) as process:
        assert process.wait(DEADLINE_SECONDS) == 0
