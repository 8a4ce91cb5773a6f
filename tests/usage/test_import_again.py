"""A crontab belongs to its machine, and importing it again changes only what it changed."""

import json
import re
import shlex

from support.agents import AgentCase
from support.harness import DEFAULT, HOST

# No run comes due during a test.
RARELY = "0 8 29 2 *"
SHARED = f"{RARELY} echo rotate\n"


class ImportAgain(AgentCase):
    def load(self, crontab, *flags, queue="q", status=0):
        """Imports a machine's crontab, and returns all that was printed."""
        place = ["--queue", queue, "--programs", str(self.directory / f"{queue}.json"), "--force"] if queue else []
        arguments = ["import", "crontab", "-", "--source", "jobs", "--tz", "UTC", *place, *flags]
        return self.cli(*arguments, stdin=crontab, status=status)

    def results(self, crontab, *flags, queue="q"):
        return {line["name"]: line["result"] for line in json.loads(self.load(crontab, "--json", *flags, queue=queue))}

    def tasks(self):
        return {task["name"]: task for task in self.node.items(f"{DEFAULT}/tasks")}

    def programs(self):
        return json.loads((self.directory / "q.json").read_text())["programs"]

    def setUp(self):
        super().setUp()
        self.start()

    def test_a_second_machine_takes_nothing_from_the_first(self):
        named = f"# name: backup\n{RARELY} /opt/backup\n"
        shared, *_ = self.results(f"{SHARED}{named}{RARELY} http://{HOST}:9/ping\n")
        before = self.tasks()
        self.assertRegex(self.load(SHARED, "--prune", queue="r"), "both q and r.*--take-over")
        self.assertEqual(self.results(SHARED, "--prune", queue="r"), {f"{shared}-r": "unchanged"})
        self.assertEqual(self.results(SHARED, "--prune", queue="s"), {f"{shared}-s": "created"})
        self.assertIn("belongs to the queue q", self.load(named, queue="r", status=1))
        self.assertIn("belongs to the queue q", self.load(SHARED, "--exec", queue=None, status=1))
        self.assertEqual({name: self.tasks()[name] for name in before}, before)

        self.assertEqual(self.results(SHARED, "--take-over", "--prune", queue="t"), {shared: "updated"})
        self.assertEqual(self.tasks()[shared]["target"], {"queue": {"name": "t"}})

    def test_a_second_user_of_a_queue_prunes_nothing_of_the_first(self):
        first = self.results(f"{SHARED}{RARELY} http://{HOST}:9/ping\n")
        (self.directory / "q.json").unlink()
        self.assertIn("another user's", self.load(f"{RARELY} /opt/own\n", "--prune"))
        self.assertLess(set(first), set(self.tasks()))
        self.assertIn("runs only once", self.load(SHARED))

    def test_another_spelling_of_the_path_is_no_new_crontab(self):
        file = self.directory / "jobs.cron"
        load = ["import", "crontab", "--exec", "--tz", "UTC"]
        file.write_text(SHARED)
        self.cli(*load, str(file))
        file.write_text(f"{RARELY} /opt/other\n")
        self.assertIn(f'--source "{file}"', self.cli(*load, f"{self.directory}/./jobs.cron", status=1))
        self.assertEqual(len(self.tasks()), 1)

    def test_an_edited_line_waits_for_the_switch_and_tells_of_a_pause(self):
        (old,) = self.results(SHARED, "--start-at", "1h")
        self.cli("task", "pause", old)
        switch = self.tasks()[old]["start_at"]
        self.assertIn(f"the paused task {old}", self.load("* * * * * echo rotate all\n", "--prune"))
        self.assertEqual([task["start_at"] for task in self.tasks().values()], [switch])

    def test_the_name_of_a_removed_line_does_not_take_the_next_one(self):
        _, other = self.results(f"# name: nightly\n{RARELY} backup\n\n{SHARED}")
        before = self.programs()
        self.assertIn(f"would get the job of {other}", self.load(f"# name: nightly\n\n{SHARED}", "--prune", status=1))
        self.assertEqual(self.programs(), before)

    def test_a_line_that_loses_its_settings_tells_how_to_keep_them(self):
        (old,) = self.results(SHARED)
        self.assertIn(f"`# name: {old}`", self.load("PATH=/opt\n0 9 29 2 * echo rotate\n", "--prune"))

    def test_a_new_schedule_does_not_make_another_job(self):
        for queue, job, flags in [("q", "backup", []), (None, "dump", ["--exec"]), (None, f"http://{HOST}:9/a", [])]:
            flags = [*flags, "--prune"]
            first, second = (f"KEY=hunter22\n{minute} 8 29 2 * {job}\n" for minute in (0, 5))
            (name,) = self.results(first, *flags, queue=queue)
            self.cli("task", "update", name, "--overlap", "skip")
            self.cli("task", "pause", name)
            self.assertEqual(self.results(second, *flags, queue=queue), {name: "updated"})
            self.assertEqual(self.results(second, *flags, queue=queue), {name: "unchanged"})
            # The line that the task was named after is now another job.
            (other,) = self.results(first + second, *flags, queue=queue).keys() - {name}
            minutes = {name: task["schedules"][0]["cron"][0] for name, task in self.tasks().items()}
            self.assertEqual(minutes, {name: "5", other: "0"})
            self.load(second, *flags, queue=queue)

            named = second.replace("\n", "\n# name: nightly\n", 1)
            self.assertEqual(self.results(named, *flags, queue=queue), {"nightly": "created", name: "deleted"})
            (task,) = self.tasks().values()
            self.assertEqual((task["overlap"], task["state"]), ("skip", "paused"))
            self.cli("task", "delete", "nightly")

    def test_lines_that_would_be_misread_are_reported(self):
        (name,) = self.results(SHARED)
        guarded = SHARED.replace("echo", r"[ $(/bin/date +\%s) -lt 1898848830 ] || exit 0; echo")
        self.assertIn("test of the time", self.load(guarded, "--prune", status=1))
        self.assertEqual(list(self.tasks()), [name])
        printed = self.load("CRON_TZ=America/New_York\n# name: off\n0 0 31 2 * client%login secret\n")
        for warning in ("cron of Debian", "never occurs", "the text after %"):
            self.assertIn(warning, printed)
        self.assertEqual(self.tasks()["off"]["schedules"], [])
        self.assertIn("differ only in a hash", self.load(f"{RARELY} php index.php a\n{RARELY} php index.php b\n"))

    def test_lists_have_a_filter_for_a_machine(self):
        for queue in "qr":
            self.load(f"# name: of-{queue}\n{SHARED}", queue=queue)
            self.node.trigger(DEFAULT, f"of-{queue}")
        for noun in ("task", "run"):
            self.assertEqual(re.findall(r"of-\w", self.cli(noun, "list", "--queue", "r")), ["of-r"])

    def test_the_files_of_another_machine_are_kept(self):
        directory = self.directory / "tasks"
        self.load(f"{SHARED}{RARELY} /opt/own\n", "-o", str(directory))
        before = {file: file.read_text() for file in directory.iterdir()}
        self.assertNotIn("left over", self.load(SHARED, "-o", str(directory), queue="r"))
        self.assertEqual({file: file.read_text() for file in before}, before)
        self.assertEqual(len(list(directory.iterdir())), 3)
        one_file = ["-o", str(self.directory / "all.yaml")]
        self.load(SHARED, *one_file)
        self.assertIn("of the queue q", self.load(SHARED, *one_file, queue="r", status=1))

    def test_a_new_line_runs_as_under_cron_by_the_hint(self):
        printed = self.load(f'# name: job\n{RARELY} echo "<$INHERITED>"\n')
        task = self.tasks()["job"]
        self.assertEqual((task["delivery"], task["coalesce"], task["retry"]["max_attempts"]), ("at_most_once", True, 1))
        self.agent(*shlex.split(re.search("`campanile worker run --queue q (.* --cron-environment)`", printed)[1]))
        self.assertEqual(self.log_of(self.job()["id"]), "<>\n")

    def test_a_program_keeps_what_a_crontab_cannot_state(self):
        crontab = f"KEY=old\n{SHARED}# name: job\n{RARELY} /opt/old\n"
        self.load(crontab)
        added = {"user": "daemon", "success": [0, 24], "limits": {"files": 9}, "cwd": "/srv", "inherit": ["A"]}
        file = self.directory / "q.json"
        file.write_text(json.dumps({"programs": {name: old | added for name, old in self.programs().items()}}))
        file.chmod(0o640)
        edited = crontab.replace("old", "hunter2").replace("0 8", "0 9", 1)
        for flags, result in [(["--dry-run"], "would_update"), ([], "updated")]:
            printed = self.load(edited, "--prune", *flags)
            self.assertRegex(printed, f"{result} +job .*program changes: argv, env.KEY")
            self.assertNotIn("hunter2", printed)
        for program in (self.programs()[name] for name in self.tasks()):
            self.assertEqual(program, program | added | {"env": {"KEY": "hunter2"}})
        self.assertEqual(file.stat().st_mode & 0o777, 0o640)

    def test_lines_keep_their_tasks_when_variables_change(self):
        for queue, flags in [("q", ["--prune"]), (None, ["--prune", "--exec"])]:
            lines = [f"LANG={value}\n{RARELY} /opt/{queue}\n" for value in "ab"]
            a, b = self.results("".join(lines), *flags, queue=queue)
            self.cli("task", "pause", a)
            for path in ("/bin", "/usr/bin"):
                results = self.results(f"PATH={path}\n{lines[1]}{lines[0]}", *flags, queue=queue)
                self.assertEqual(list(results.items()), [(b, "updated"), (a, "updated")])
            self.assertEqual(self.results(lines[0], *flags, queue=queue), {a: "updated", b: "deleted"})
            self.assertEqual(self.tasks()[a]["state"], "paused")

    def test_settings_stay_until_the_line_changes_them(self):
        crontab = f"# name: job\n{SHARED}"
        self.load(crontab)
        self.cli("task", "update", "job", "--cron", "0 7 29 2 *", "--delivery", "at_least_once", "--payload", "1")
        self.assertEqual(self.results(crontab), {"job": "unchanged"})
        self.load(crontab.replace("0 8", "0 9"))
        task = self.node.get(f"{DEFAULT}/tasks/job")
        self.assertEqual((task["schedules"][0]["cron"], task["payload"]), ("0 9 29 2 *", 1))

    def test_new_tasks_are_named_after_their_scripts(self):
        digest, purge = (
            f"# About {verb}\n{RARELY} cd /app && python3 manage.py {verb}\n" for verb in ("digest", "purge")
        )
        self.assertIn("--describe", self.load(digest))
        self.assertNotIn("digest", json.dumps(self.tasks()))
        old, new = self.results(digest + purge, "--describe")
        self.assertRegex(f"{old} {new}", r"^manage.py-\w{8} manage.py-purge-\w{8}$")
        self.assertEqual(self.tasks()[new]["description"], "About purge")
        self.assertEqual(self.results(digest + purge), {old: "unchanged", new: "unchanged"})
        self.assertIn(f"name: cd-{old[-8:]}", self.load(digest, "-o", "-"))

    def test_a_task_of_release_0_4_is_kept_and_offered_the_new_settings(self):
        name = "cd-4fea5dd0"
        command = "cd /app && ./report.sh"
        self.put(name, schedules=[{"cron": RARELY}], labels={"crontab": "jobs"})
        (self.directory / "q.json").write_text(json.dumps({"programs": {name: {"argv": [command], "shell": True}}}))
        before = self.tasks()
        printed = self.load(f"{RARELY} {command}\n", "--prune")
        for offer in (f"update {name} --delivery at_most_once", f"update {name} --coalesce", "inherit", "keep_"):
            self.assertIn(offer, printed)
        self.assertEqual(self.tasks(), before)
        self.assertEqual(self.results(f"A=1\n{RARELY} {command}\n", "--prune"), {name: "updated"})
        self.assertNotIn("inherit", self.programs()[name])

    def test_an_incomplete_crontab_changes_nothing(self):
        crontab = f"{SHARED}{RARELY} /opt/clean /srv/cache\n"
        names = self.results(crontab)
        before = self.tasks(), self.programs()
        for text, flags, cause in [
            ("", ["--prune"], "is empty"),
            ("# jobs\nA=1\n", ["--prune"], "--allow-empty"),
            (f"{SHARED}0 8 2", ["--prune"], "line 2: "),
            (f"{SHARED}# cle", ["--prune"], "line 2 has no final newline"),
            (crontab.removesuffix("/cache\n"), [], "line 2 has no final newline"),
            (f"{SHARED}@reboot /opt/start\n", ["--prune"], "line 2: @reboot .* keep this line in cron"),
        ]:
            self.assertRegex(self.load(text, *flags, status=1), cause)
        for text in (crontab.replace("\n", "\r\n"), f"\ufeff{crontab}", crontab.rstrip()):
            self.assertEqual(self.results(text, "--prune"), dict.fromkeys(names, "unchanged"))
        self.assertEqual((self.tasks(), self.programs()), before)
        self.assertEqual(self.results("", "--prune", "--allow-empty"), dict.fromkeys(names, "deleted"))

    def test_pruning_names_the_runs_that_wait(self):
        self.load(f"# name: job\n{RARELY} /opt/job\n")
        waiting = self.node.trigger(DEFAULT, "job")
        for flags in (["--dry-run"], []):
            self.assertRegex(self.load(SHARED, "--prune", *flags), f"waiting runs.*{waiting}")
        apply = ["apply", "-f", "-", "--set", "s", "--prune", "--force"]
        self.cli(*apply, stdin="name: a\ntarget: {queue: {name: q}}\n")
        waiting = self.node.trigger(DEFAULT, "a")
        self.assertRegex(self.cli(*apply, stdin="name: b\ntarget: {queue: {name: q}}\n"), f"waiting runs.*{waiting}")
        self.cli("run", "cancel", waiting)
