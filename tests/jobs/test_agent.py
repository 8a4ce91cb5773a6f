"""The agent: what its programs get, how they end, and the file that names them."""

import json
import signal
import tomllib

import pytest

from support.agents import AgentCase, is_alive
from support.case import ONCE
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, wait_for

STUBBORN = "trap 'echo terminated' TERM; echo $$; while :; do sleep 1 & wait; done"


class AgentTest(AgentCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("job", retry=ONCE)

    @pytest.mark.short
    def test_a_program_gets_its_payload_and_its_run_but_not_the_token(self):
        self.agent(
            "--capture", script='cat; echo "$CAMPANILE_RUN_ID $CAMPANILE_QUEUE $INHERITED $CAMPANILE_TOKEN." >&2'
        )
        for payload in [{"id": 12345678901234567890}, "plain\ntext $(id)"]:
            run = self.job(payload)
            self.assertEqual(run["output"], payload)
            self.assertIn(f"{run['id']} q yes .\n", self.cli("run", "logs", run["id"]))

    def test_a_program_can_tell_clusters_apart(self):
        self.agent("--capture", script='echo "tag $CAMPANILE_CLUSTER_TAG"')
        cluster_id = self.node.get("/v1/cluster")["cluster_id"]
        self.assertEqual(self.job()["output"].strip(), f"tag {cluster_id[:8]}")

    def test_a_failure_keeps_the_end_of_its_output_as_plain_text(self):
        self.agent(script=r"printf 'a\377b \033[31mred\n\303'; exit 3")
        run = self.job(state="failed")
        self.assertEqual(run["attempts"][0]["error"], "exit code 3")
        self.assertEqual(run["output_tail"], "a\ufffdb red\n\ufffd")
        self.assertEqual(self.log_of(run["id"]), "a\ufffdb \x1b[31mred\n\ufffd")

    def test_a_flood_of_output_keeps_its_start_and_its_end(self):
        self.agent(script="echo first; head -c 30000000 /dev/zero; echo last")
        run = self.job()["id"]
        wait_for("the last line", lambda: self.log_of(run).endswith("\0last\n"))
        text = self.cli("run", "logs", run)
        self.assertTrue(text.startswith("first\n"))
        self.assertIn("output omitted", text)
        self.assertLess(len(text), 400_000)

    def test_a_timeout_terminates_and_then_kills_before_the_retry(self):
        self.put("job", timeout="2s", retry={"max_attempts": 2, "initial": "10ms"})
        earlier = 'test -e pid && kill -0 "$(cat pid)" 2>/dev/null && touch overlap; echo $$ > pid'
        self.agent("--grace", "2s", "--concurrency", "2", script=f"{earlier}; {STUBBORN}")
        run = self.job(state="timed_out")
        self.assertEqual([attempt["result"] for attempt in run["attempts"]], ["timed_out"] * 2)
        self.assertIn("terminated", self.log_of(run["id"], "attempt=1"))
        self.assertFalse((self.directory / "overlap").exists())

    def test_a_cancelled_program_is_terminated_and_then_killed(self):
        self.agent("--grace", "2s", "--lease", "10s", script=STUBBORN)
        run, pid = self.started()
        self.cli("run", "cancel", run)
        wait_for("the program to end", lambda: not is_alive(pid))
        wait_for("its last line", lambda: "terminated" in self.log_of(run))

    def test_a_program_does_not_outlive_its_agent_or_its_lease(self):
        for fault in [signal.SIGKILL, signal.SIGSTOP]:
            agent = self.agent("--lease", "5s", script="setsid sleep 600 & echo $!; wait")
            run, pid = self.started()
            agent.send_signal(fault)
            self.node.wait_for_run(DEFAULT, run, "failed")
            self.assertFalse(is_alive(pid), fault)

    def test_an_outage_kills_the_program_and_the_agent_continues_after_it(self):
        self.put("job", retry={"max_attempts": 2, "initial": "10ms"})
        self.agent("--lease", "5s", script='echo $$; test "$CAMPANILE_ATTEMPT" = 2 || sleep 600')
        run, pid = self.started()
        self.node.kill()
        wait_for("the program to end", lambda: not is_alive(pid))
        self.node.start(BINARY)
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    def test_a_drain_lets_programs_finish_and_releases_the_others(self):
        agent = self.agent(script="echo $$; until test -e go; do sleep 0.1; done")
        run, _ = self.started()
        agent.terminate()
        wait_for("the drain", lambda: "draining" in agent.log.read_text())
        (self.directory / "go").touch()
        self.assertEqual((agent.wait(DEADLINE_SECONDS), self.run_of(run)["state"]), (0, "succeeded"))

        agent = self.agent("--drain-timeout", "0s", script="echo $$; sleep 600")
        run, pid = self.started()
        agent.terminate()
        self.assertEqual((agent.wait(DEADLINE_SECONDS), self.run_of(run)["state"]), (0, "pending"))
        self.assertFalse(is_alive(pid))
        first_start = f"{pid}\ncampanile: the program was told to stop, so its exit code does not count\n"
        self.assertEqual(self.log_of(run), first_start)
        self.agent(script="echo second start")
        followed = self.cli("run", "logs", run, "--follow")
        self.assertIn("second start\n", followed)
        self.assertEqual(self.log_of(run), f"{first_start}second start\n")
        self.assertNotIn("omitted", followed)
        self.assertEqual((self.run_of(run)["state"], self.run_of(run)["attempt"]), ("succeeded", 1))

    def test_a_hangup_stops_nothing(self):
        agent = self.agent(script="echo $$; until test -e go; do sleep 0.1; done")
        run, _ = self.started()
        agent.send_signal(signal.SIGHUP)
        wait_for("the message", lambda: "ignoring SIGHUP" in agent.log.read_text())
        (self.directory / "go").touch()
        self.node.wait_for_run(DEFAULT, run, "succeeded")

    def test_a_run_times_out_at_its_deadline(self):
        self.agent(script="test $CAMPANILE_TASK = job || sleep 600")
        self.job()
        self.put("slow", deadline="5s")
        self.job(task="slow", state="timed_out")

    def test_a_file_maps_tasks_to_programs(self):
        (self.directory / "jobs").mkdir()
        (self.directory / "jobs/own").symlink_to("/bin/echo")
        (self.directory / "jobs/programs.yaml").write_text("""programs:
  job: [./own, "a b"]
  shell: {argv: ['echo $GREETING $PWD; exit 7'], shell: true, cwd: /tmp, env: {GREETING: hi}, success: [7]}
  missing: [no-such-program]
""")
        for task in ["shell", "missing", "other"]:
            self.put(task, retry=ONCE)
        self.agent("--programs", "jobs/programs.yaml")
        other = self.node.trigger(DEFAULT, "other")
        self.assertIn("no-such-program", self.job(state="failed", task="missing")["attempts"][0]["error"])
        self.assertEqual(self.log_of(self.job()["id"]), "a b\n")
        self.assertEqual(self.log_of(self.job(task="shell")["id"]), "hi /tmp\n")
        wait_for("the run to be declined", lambda: "no handler" in self.why(other))

    def test_a_wrong_program_or_file_stops_the_agent_before_it_claims(self):
        run = self.node.trigger(DEFAULT, "job")
        self.assertIn("/no/such", self.cli("worker", "run", "--queue", "q", "--", "/no/such", status=2))
        file = self.directory / "programs.yaml"
        for text, expected in [
            ("job: [true]", "the file's keys are `programs`"),
            ("programs:\n  job: echo hi", "programs.yaml:2:3: job: write a list"),
            ("programs:\n  job: {args: [a]}", "unknown field `args`"),
            ("programs:\n  job: []", "there is no program"),
            ("programs:\n  job: {argv: [a], env: {A: {secret: a}}}", "secrets"),
        ]:
            file.write_text(text)
            self.assertIn(expected, self.cli("worker", "run", "--queue", "q", "--programs", str(file), status=1))
        self.assertEqual(self.run_of(run)["attempt"], 0)

    def test_a_busy_machine_claims_nothing_and_says_why(self):
        self.agent("--name", "full", "--max-memory", "1", script="echo full")
        wait_for("the agent's first claim", lambda: "no room: memory use is above 1 %" in self.cli("worker", "list"))
        run = self.node.trigger(DEFAULT, "job")
        self.assertEqual(self.why(run), "the matching workers have no room: full (memory use is above 1 %)")
        self.agent("--max-memory", "99", script="echo free")
        self.node.wait_for_run(DEFAULT, run, "succeeded")
        self.assertEqual(self.log_of(run), "free\n")

    def test_imports_write_the_programs_and_keep_commands_out_of_the_cluster(self):
        crontab = "WHO=cron\n# name: greet\n0 0 * * * echo hello $WHO; cat%input\n"
        container = {"image": "a", "command": ["echo"], "args": ["from a pod"]}
        template = {"spec": {"template": {"spec": {"containers": [container]}}}}
        cronjob = {
            "kind": "CronJob",
            "metadata": {"name": "pod"},
            "spec": {"schedule": "@daily", "jobTemplate": template},
        }
        programs = self.directory / "programs.toml"
        tasks = str(self.directory / "tasks.yaml")
        for_agents = ["--tz", "UTC", "--queue", "q", "--programs", str(programs)]
        self.cli("import", "crontab", "-", "--source", "a", *for_agents, stdin=crontab)
        self.assertEqual(self.node.get(f"{DEFAULT}/tasks/greet")["target"], {"queue": {"name": "q"}})
        self.assertEqual(programs.stat().st_mode & 0o077, 0)
        self.agent("--programs", programs.name)
        self.assertEqual(self.log_of(self.job(task="greet")["id"]).strip(), "hello cron\ninput")

        translate = ["import", "cronjob", "-", *for_agents, "--output", tasks]
        self.assertIn("other tasks: greet", self.cli(*translate, stdin=json.dumps(cronjob)))
        changed = crontab.replace("hello", "bye")
        self.assertIn(
            "--force", self.cli("import", "crontab", "-", "--source", "a", *for_agents, stdin=changed, status=1)
        )
        self.assertEqual(sorted(tomllib.loads(programs.read_text())["programs"]), ["greet", "pod"])
        same_file = ["import", "cronjob", "-", "--tz", "UTC", "--queue", "q", "--programs", tasks, "--output", tasks]
        self.assertIn("would both write", self.cli(*same_file, "--force", stdin=json.dumps(cronjob), status=2))
        self.cli("apply", "-f", tasks)
        self.agent("--programs", programs.name)
        self.assertEqual(self.log_of(self.job(task="pod")["id"]), "from a pod\n")
