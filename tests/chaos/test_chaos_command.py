"""`campanile chaos` with webhooks and with bad input, and what keeps it away from production."""

import json
import re
import signal
import subprocess
from pathlib import Path

import pytest

from support.chaos import PYTHON_PATH, chaos, command
from support.harness import DEADLINE_SECONDS, HOST, environment, free_ports, wait_for

QUEUE = {"queue": {"name": "q"}}
WORKER = """
import os
from campanile import App, Job
app = App(queue="q")
@app.task()
def t(n: int, job: Job) -> None:
    {}
app.worker().run()
"""
SERVICE = """
import http.server, pathlib, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        pathlib.Path("data", self.path[1:] + "-" + self.headers[sys.argv[2]]).touch()
        self.send_response(204)
        self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


def files(directory, *definitions, target=QUEUE, handler="pass"):
    (directory / "tasks.json").write_text(json.dumps([{"name": "t", "target": target}, *definitions]))
    (directory / "jobs").write_text('{"task": "t", "payload": 1}\n')
    (directory / "worker.py").write_text(WORKER.format(handler))
    return ["--yes", "--apply=tasks.json", "--jobs=jobs", PYTHON_PATH]


def processes_in(directory):
    def is_there(process):
        try:
            return (process / "cwd").readlink() == directory
        except OSError:
            return False

    return [process for process in Path("/proc").glob("[0-9]*") if is_there(process)]


@pytest.fixture(autouse=True)
def no_process_is_left(tmp_path):
    yield
    wait_for("all processes to end", lambda: not processes_in(tmp_path))


@pytest.mark.parametrize(
    ("key", "kinds", "failures"),
    [("webhook-id", "lost,kill,stale,fail,leader", 0), ("campanile-attempt", "lost,stale", 2)],
)
def test_a_service_that_takes_webhooks(tmp_path, key, kinds, failures):
    [port] = free_ports(1)
    steps = {
        "ask": {"signal": {"fail_unless": "output.ok"}},
        "rest": {"sleep": "3d"},
        "pay": {"needs": ["ask"], "target": {"http": {"url": "https://pay.invalid/pay"}}},
    }
    arguments = files(tmp_path, target={"workflow": {"steps": steps}})
    arguments += [f"--map=https://pay.invalid=http://{HOST}:{port}", '--signal=t/ask={"ok": true}', f"--faults={kinds}"]
    arguments += ["--reset=rm -rf data; mkdir data", "--check=test $(ls data | wc -l) -le 1"]
    text = chaos(tmp_path, *arguments, "--", "python", "-c", SERVICE, str(port), key, status=min(failures, 1))
    assert (text.count("FAILED"), len(re.findall("passed: (?!.* [1379]0 %)", text))) == (failures, 1 if failures else 9)
    assert "not exercised: the wait of t/rest" in text


@pytest.mark.long
@pytest.mark.parametrize(
    ("effect", "moment"),
    [
        ("threading.Timer(0.2, pathlib.Path('data', 'paid').touch).start()", "answer"),
        ("pathlib.Path('data', str(os.getpid())).touch()", "lost"),
    ],
)
def test_a_service_that_answers_first_or_forgets_its_ids_is_caught(tmp_path, effect, moment):
    [port] = free_ports(1)
    arguments = files(tmp_path, target={"http": {"url": f"http://{HOST}:{port}/pay"}})
    arguments += ["--reset=rm -rf data; mkdir data", "--check=sleep 0.5; test $(ls data | wc -l) = 1", "--faults=kill"]
    service = ["import os, threading" + re.sub(r"pathlib\.Path.*", effect, SERVICE), str(port)]
    assert f"kill@{moment}:t" in chaos(tmp_path, *arguments, "--", "python", "-c", *service, status=1)


def test_a_key_that_lasts_only_for_one_run_is_caught(tmp_path):
    arguments = files(tmp_path, handler='open(f"data/{job.run_id}", "w").close()')
    arguments += ["--reset=rm -rf data; mkdir data", "--check=test $(ls data | wc -l) = 1", "--faults=lost"]
    text = chaos(tmp_path, *arguments, "--", "python", "worker.py", status=1)
    assert re.findall("FAILED: (.*)", text) == ["the last result of t is lost, and its run is retried"]


@pytest.mark.long
def test_a_handler_that_fails_on_a_second_delivery_is_caught(tmp_path):
    arguments = files(tmp_path, handler='os.mkdir("done")')
    (tmp_path / "tasks.json").write_text(json.dumps({"name": "t", "target": QUEUE, "retry": {"max_attempts": 2}}))
    arguments += ["--reset=rm -rf done", "--check=true", "--faults=lost"]
    text = chaos(tmp_path, *arguments, "--", "python", "worker.py", status=1)
    assert "more runs failed than without faults" in text and "File exists" in text


@pytest.mark.long
def test_a_fault_waits_for_the_attempt_that_does_the_work(tmp_path):
    handler = """assert job.attempt > 1
    open(f"attempt-{job.attempt}", "w").close()"""
    arguments = files(tmp_path, handler=handler)
    arguments += ["--reset=rm -f attempt-*", "--check=test $(ls attempt-* | wc -l) = 1", "--faults=stale"]
    assert "FAILED: a stale attempt of t" in chaos(tmp_path, *arguments, "--", "python", "worker.py", status=1)


@pytest.mark.long
def test_a_service_that_is_not_the_command_passes_no_kill(tmp_path):
    [port] = free_ports(1)
    (tmp_path / "service.py").write_text(SERVICE)
    arguments = files(tmp_path, target={"http": {"url": f"http://{HOST}:{port}/pay"}})
    wait = f"until curl -s -o /dev/null {HOST}:{port}; do sleep 0.1; done"
    arguments += [f"--reset=mkdir -p data; python service.py {port} webhook-id & {wait}", "--check=true"]
    text = chaos(tmp_path, *arguments, "--trial=kill:t", "--", "sleep", "600", status=1)
    assert "this never took place" in text and "was listening before your command started" in text


def test_a_fault_that_never_takes_place_is_no_pass(tmp_path):
    text = chaos(tmp_path, *files(tmp_path), "--check=true", "--trial=lost:u", "--", "python", "worker.py", status=1)
    assert "this never took place: the result of u is lost" in text


@pytest.mark.long
def test_a_stale_attempt_without_a_successor_is_no_pass(tmp_path):
    arguments = files(tmp_path)
    (tmp_path / "tasks.json").write_text(json.dumps({"name": "t", "target": QUEUE, "delivery": "at_most_once"}))
    text = chaos(tmp_path, *arguments, "--check=true", "--faults=stale", "--", "python", "worker.py")
    assert "1 of 2 trials passed" in text and "a fault took the last attempt of t" in text


@pytest.mark.long
def test_a_doubled_delayed_job_is_caught(tmp_path):
    arguments = files(tmp_path, handler="t.enqueue(2, delay=3600)")
    text = chaos(tmp_path, *arguments, "--check=true", "--faults=lost", "--", "python", "worker.py", status=1)
    assert "2 delayed jobs of t wait, and 1 without faults" in text


@pytest.mark.long
def test_a_broadcast_gets_no_stale_attempt(tmp_path):
    arguments = files(tmp_path)
    (tmp_path / "tasks.json").write_text(json.dumps({"name": "t", "target": QUEUE, "broadcast": {}}))
    text = chaos(tmp_path, *arguments, "--check=true", "--faults=lost,stale", "--", "python", "worker.py")
    assert "2 of 2 trials passed" in text and "not exercised: a stale attempt of t" in text


@pytest.mark.long
def test_an_allowed_command_runs(tmp_path):
    arguments = files(tmp_path, {"name": "u", "target": {"exec": {"argv": ["/bin/mkdir", str(tmp_path / "ran")]}}})
    (tmp_path / "jobs").write_text('{"task": "t", "payload": 1}\n{"task": "u"}\n')
    arguments += ["--allow=command=/bin/mkdir", "--check=rmdir ran", "--faults=lost"]
    assert "3 of 3 trials passed" in chaos(tmp_path, *arguments, "--", "python", "worker.py")


def test_programs_get_only_the_named_variables(tmp_path):
    variables = {"CAMPANILE_ENDPOINT": "http://live.invalid", "CAMPANILE_TOKEN": "live", "DB": "live", "MODE": "test"}
    arguments = [*files(tmp_path), "--env=MODE", "--reset=env >a", "--check=env >b", "--faults=lost"]
    chaos(tmp_path, *arguments, "--", "sh", "-c", "env >c; python worker.py", variables=variables)
    for name in "abc":
        seen = dict(line.split("=", 1) for line in (tmp_path / name).read_text().splitlines())
        assert seen.keys() & variables == {"CAMPANILE_ENDPOINT", "MODE"} and HOST in seen["CAMPANILE_ENDPOINT"]


def test_nothing_runs_without_consent(tmp_path):
    text = chaos(tmp_path, *files(tmp_path)[1:], "--reset=touch ran", "--check=true", "--", "true", status=2)
    assert "cannot confine" in text and "--yes" in text and not (tmp_path / "ran").exists()


def test_what_may_reach_production_is_refused(tmp_path):
    undo = {"target": {"http": {"url": "https://undo.invalid/"}}}
    arguments = files(
        tmp_path,
        {"name": "a", "target": QUEUE, "callback": {"url": "https://callback.invalid/"}},
        {"name": "b", "target": {"exec": {"argv": ["/bin/true"]}}},
        {"name": "c", "kind": "nats", "url": f"nats://{HOST}:4222"},
        {"name": "d", "kind": "alert", "when": {"consecutive_failures": 1}, "notify": {"url": "https://chat.invalid/"}},
        target={"workflow": {"steps": {"a": {"target": QUEUE, "undo": undo}}}},
    )
    text = chaos(tmp_path, *arguments, "--reset=touch ran", "--check=true", "--", "true", status=1)
    for name in ("webhook=undo.invalid", "webhook=callback.invalid", "command=/bin/true", "broker=c", "notification=d"):
        assert f"--allow {name}" in text
    assert not (tmp_path / "ran").exists()


SYNCED = {"tasks": [{"name": "u", "definition": {"target": QUEUE, "callback": {"url": "https://pay.invalid/"}}}]}


@pytest.mark.parametrize(
    "call", ['put_task("u", url="https://pay.invalid/", delay=1)', f"sync_tasks({SYNCED})"], ids=["put", "sync"]
)
def test_a_task_that_a_handler_writes_is_guarded(tmp_path, call):
    arguments = files(tmp_path, handler=f"app.client.{call}")
    text = chaos(tmp_path, *arguments, "--check=true", "--", "python", "worker.py", status=2)
    assert "--allow webhook=pay.invalid" in text


@pytest.mark.parametrize(
    ("flags", "script", "message"),
    [
        (
            ["--check=true"],
            "sleep 600 & echo no module; exit 3",
            "exit status 3, but must run until it is stopped\n  | no module",
        ),
        (["--check=true", "--start-timeout=1s"], "sleep 600", "has not connected to the scratch cluster"),
        (["--check=echo wrong; false"], "python worker.py", "without faults failed: --check failed with exit status 1"),
        (["--check=setsid sleep 600", "--timeout=8s"], "python worker.py", "--check did not end within 8s"),
        (["--check=true", "--reset=false"], "python worker.py", "--reset failed"),
    ],
)
def test_a_broken_program_ends_the_test(tmp_path, flags, script, message):
    assert message in chaos(
        tmp_path, *files(tmp_path), *flags, "--junit=result.xml", "--", "sh", "-c", script, status=1
    )
    assert "<failure" in (tmp_path / "result.xml").read_text()


@pytest.mark.parametrize(
    ("text", "message", "status"),
    [("", "has no jobs", 1), ("\n{}", "jobs:2: the job has no `task`", 2), ("{", "jobs:1:", 1)],
)
def test_a_bad_line_is_named(tmp_path, text, message, status):
    arguments = files(tmp_path)
    (tmp_path / "jobs").write_text(text)
    assert message in chaos(tmp_path, *arguments, "--check=true", "--", "true", status=status)


def test_ctrl_c_stops_everything(tmp_path):
    script = "(setsid sleep 600 &); trap '' INT TERM; touch started; sleep 600"
    arguments = command(*files(tmp_path), "--check=true", "--", "sh", "-c", script)
    variables = environment() | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(arguments, cwd=tmp_path, env=variables, stderr=subprocess.PIPE, text=True) as process:
        wait_for("the command", (tmp_path / "started").exists)
        process.send_signal(signal.SIGINT)
        assert "interrupted" in process.communicate(timeout=DEADLINE_SECONDS)[1] and process.returncode == 1
    assert not list(tmp_path.glob("campanile-*/node-1"))
