"""What `POST …/tasks:sync` does to a namespace's tasks. tests/conformance/test_sync.py has the common cases."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from support.case import QUEUE, Case
from support.harness import BINARY, DEFAULT, unique, wait_for
from support.jobs import GIVE_UP, SUCCEED, JobCase

YEARLY = {"schedules": [{"cron": "@yearly"}]}
INVALID = {"schedules": [{"cron": "never"}]}


def in_queue(name):
    return {"target": {"queue": {"name": name}}}


def request(code, app="shop", **options):
    """`code` has the fields of each task's definition, and its `former_names`, by the task's name."""
    tasks = []
    for name, fields in code.items():
        definition = {"target": QUEUE, **fields}
        former_names = definition.pop("former_names", [])
        tasks.append({"name": name, "former_names": former_names, "definition": definition})
    return {"app": app, "tasks": tasks, **options}


class SyncCase(JobCase):
    def setUp(self):
        super().setUp()
        self.call("DELETE", "tasks/mail")
        self.sync_path = f"{self.path}/tasks:sync"

    def sync(self, code, headers=None, **options):
        """Returns the changes, and the warnings as lines."""
        synced = self.node.call("POST", self.sync_path, request(code, **options), headers)
        changes = {task["name"]: task.get("change", "skipped") for task in synced["tasks"]}
        return changes, "\n".join(warning["message"] for warning in synced["warnings"])

    def checked_sync(self, code, **options):
        """Like `sync`, after a dry run that must change nothing and give the same answer."""
        before = self.snapshot()
        predicted = self.sync(code, dry_run=True, **options)
        self.assertEqual(self.snapshot(), before)
        self.assertEqual(self.sync(code, **options), predicted)
        return predicted

    def refused_sync(self, error_code, code, headers=None, **options):
        """Returns the error of a sync that must change nothing."""
        before = self.snapshot()
        problem = self.refused(error_code, "POST", self.sync_path, request(code, **options), headers)
        self.assertEqual(self.snapshot(), before)
        return problem

    def snapshot(self):
        return self.tasks("version"), self.tasks("state")

    def tasks(self, field):
        return {task["name"]: task.get(field) for task in self.node.items(f"{self.path}/tasks")}

    def scheduled(self):
        return [name for name, schedules in self.tasks("schedules").items() if schedules]


class Writes(SyncCase):
    def test_a_changed_task_stays_paused_by_a_person(self):
        self.assertEqual(self.checked_sync({"mail": {"labels": {"team": "a"}}}), ({"mail": "created"}, ""))
        labels = {"team": "a", "campanile/app": "true", "campanile/app-name": "shop"}
        self.assertEqual(self.tasks("labels"), {"mail": labels})
        self.call("POST", "tasks/mail/pause")
        self.assertEqual(self.checked_sync({"mail": {"labels": {"team": "a"}}}), ({"mail": "unchanged"}, ""))
        self.assertEqual(self.checked_sync({"mail": {"priority": 5}}), ({"mail": "updated"}, ""))
        self.assertEqual((self.tasks("state"), self.tasks("priority")), ({"mail": "paused"}, {"mail": 5}))

    def test_a_repeat_does_not_restart_an_interval(self):
        code = {"poll": {"schedules": [{"every": "24h"}]}}
        self.sync(code)
        before = self.tasks("schedules"), self.tasks("next")
        self.assertEqual(self.checked_sync(code), ({"poll": "unchanged"}, ""))
        self.assertEqual((self.tasks("schedules"), self.tasks("next")), before)

    def test_the_warnings_of_a_write_name_its_task(self):
        self.assertRegex(self.checked_sync({"mail": {"on_failure": "missing"}})[1], '^the task "mail": .*missing.*$')

    def test_live_runs_of_an_earlier_version_get_no_warning(self):
        self.sync({"mail": {}})
        self.submit()
        self.assertEqual(self.checked_sync({"mail": {"timeout": "5s"}}), ({"mail": "updated"}, ""))

    def test_a_task_may_call_a_later_one_without_a_warning(self):
        changes, warnings = self.checked_sync({"parent": {"durable": {"calls": ["child"]}}, "child": {}})
        self.assertEqual((list(changes), warnings), (["parent", "child"], ""))

    def test_runs_in_an_old_queue_are_reported_until_all_are_moved(self):
        self.sync({"mail": in_queue("before")})
        runs = self.submit_all([{}, {}])
        held = self.start_runs(queues=["before"])
        for change in ("updated", "unchanged"):
            changes, warnings = self.checked_sync({"mail": {}})
            self.assertEqual(changes, {"mail": change})
            self.assertRegex(warnings, '^.*"mail".*"before".*`move`.*$')
        self.sync({"mail": {}}, move_runs=True, dry_run=True)
        self.assertEqual(self.claim(), [])
        self.assertRegex(self.sync({"mail": {}}, move_runs=True)[1], '^.*"mail".*could not move 1 of its runs.*$')
        self.finish(held, {"result": "release"})
        self.assertEqual(self.sync({"mail": {}}, move_runs=True)[1], "")
        self.assertEqual(self.checked_sync({"mail": {}})[1], "")
        self.assertCountEqual(self.work(2, SUCCEED), runs)

    def test_a_task_is_created_again_during_its_deletion(self):
        self.sync({"mail": {}})
        for _ in range(5):
            self.submit_all([{}] * 1000)
        deleted = self.tasks("id")["mail"]
        with ThreadPoolExecutor(1) as thread:
            deletion = thread.submit(self.call, "DELETE", f"tasks/{deleted}?runs=cancel")
            wait_for("the deletion's start", lambda: not self.tasks("id"))
            self.assertEqual(self.sync({"mail": {}})[0], {"mail": "created"})
            deletion.result()
        self.assertNotEqual(self.tasks("id")["mail"], deleted)


class Owners(SyncCase):
    def test_another_apps_task_is_neither_written_nor_renamed_nor_pruned(self):
        self.sync({"mail": YEARLY})
        for app, called in (("billing", '"billing"'), (None, "unnamed")):
            changes, warnings = self.checked_sync({"mail": {}}, app=app)
            self.assertEqual(changes, {"mail": "skipped"})
            self.assertRegex(warnings, f'^.*"mail".*"shop".*{called}.*`force`.*$')
        changes, warnings = self.checked_sync({"bill": {"former_names": ["mail"]}}, app="billing", removed="prune")
        self.assertEqual(changes, {"bill": "created"})
        self.assertRegex(warnings, '^sync skips the task "mail".*$')
        self.assertEqual(self.checked_sync({"bill": {}}, app="billing", removed="prune", force=True)[1], "")
        self.assertEqual(self.snapshot(), ({"mail": 1, "bill": 1}, {"mail": "active", "bill": "active"}))

    def test_force_takes_a_persons_task_but_not_one_in_a_set(self):
        self.put("mail")
        changes, warnings = self.checked_sync({"mail": {}})
        self.assertEqual(changes, {"mail": "skipped"})
        self.assertRegex(warnings, '"mail".*something else wrote it.*`force`')
        self.assertEqual(self.checked_sync({"mail": {}}, force=True), ({"mail": "updated"}, ""))
        applied = json.dumps({"name": "mail", **in_queue("from-git")})
        self.cli("apply", "-f", "-", "--set", "production", stdin=applied)
        changes, warnings = self.checked_sync({"mail": {}}, force=True)
        self.assertEqual(changes, {"mail": "skipped"})
        self.assertRegex(warnings, '"mail".*the set "production"')
        self.assertEqual(self.tasks("target")["mail"]["queue"]["name"], "from-git")

    def test_an_unnamed_apps_task_changes_its_queue_with_a_warning(self):
        self.sync({"mail": {}}, app=None)
        changes, warnings = self.checked_sync({"mail": in_queue("billing")}, app=None)
        self.assertEqual(changes, {"mail": "updated"})
        self.assertRegex(warnings, '"mail" from "q" to "billing".*name the apps')
        changes, warnings = self.checked_sync({"mail": {}})
        self.assertEqual(changes, {"mail": "updated"})
        self.assertRegex(warnings, '"mail" from "billing" to "q".*name the apps')
        self.assertEqual(self.checked_sync({"mail": in_queue("post")}), ({"mail": "updated"}, ""))

    def test_an_app_takes_an_unnamed_apps_task_in_its_queue_without_a_warning(self):
        self.sync({"mail": {}}, app=None)
        self.assertEqual(self.tasks("labels"), {"mail": {"campanile/app": "true"}})
        self.assertEqual(self.checked_sync({"mail": {}}), ({"mail": "updated"}, ""))


class RemovedTasks(SyncCase):
    def test_an_unnamed_apps_tasks_are_reported_only_in_the_apps_queues(self):
        self.sync({"old": YEARLY})
        self.sync({"near": {}, "far": in_queue("far")}, app=None)
        self.batch([{}, {"delay": "1d"}], task="old")
        changes, warnings = self.checked_sync({"new": {}})
        self.assertEqual(changes, {"new": "created"})
        self.assertRegex(warnings, '^.*"near".*does not fire.*\n.*"old".*still fires, and has 2 runs left.*$')
        self.assertRegex(self.checked_sync({}, app=None, queues=["q"])[1], '^.*"near".*$')

    def test_a_rollback_undoes_only_the_pauses_of_a_sync(self):
        old = {"a": YEARLY, "b": YEARLY, "c": YEARLY, "kept": {}}
        self.sync(old)
        self.sync({"unnamed": YEARLY}, app=None)
        active = {"kept": "active", "unnamed": "active"}
        self.call("POST", "tasks/b/pause")
        self.checked_sync({"kept": {}}, removed="pause", headers={"campanile-reason": "a deploy"})
        self.assertEqual(self.tasks("state"), {"a": "paused", "b": "paused", "c": "paused", **active})
        self.call("POST", "tasks/c/resume")
        self.call("POST", "tasks/c/pause")
        self.checked_sync(old)
        self.assertEqual(self.tasks("state"), {"a": "active", "b": "paused", "c": "paused", **active})

    def test_a_rollback_keeps_a_persons_pause_of_a_task_that_a_sync_has_paused(self):
        old = {"a": YEARLY, "kept": {}}
        self.sync(old)
        self.sync({"kept": {}}, removed="pause")
        self.call("POST", "tasks/a/pause")
        for code in (old, {"kept": {}}, old):
            self.checked_sync(code, removed="pause")
            self.assertEqual(self.tasks("state")["a"], "paused")

    def test_a_prune_spares_the_tasks_of_an_unnamed_app_and_of_a_set(self):
        self.sync({"idle": YEARLY, "applied": {"labels": {"campanile/set": "git"}}})
        self.sync({"unnamed": {}}, app=None)
        self.checked_sync({"new": {}}, removed="prune")
        self.assertEqual(self.tasks("state"), dict.fromkeys(("new", "unnamed", "applied"), "active"))

    def test_a_prune_spares_a_task_until_its_runs_have_ended(self):
        self.sync({"delayed": {}, "held": {}})
        self.batch([{"delay": "1d"}], task="delayed")
        self.batch([{}], task="held")
        held = self.start_runs()
        warnings = self.checked_sync({"new": {}}, removed="prune")[1]
        self.assertRegex(warnings, '^.*"delayed".*paused.*delayed jobs\n.*"held".*paused.*live runs$')
        self.assertEqual(self.tasks("state"), {"delayed": "paused", "held": "paused", "new": "active"})
        self.call("POST", "runs:cancel", {"task": "delayed"})
        self.finish(held, SUCCEED)
        warnings = self.checked_sync({"new": {}}, removed="prune")[1]
        self.assertRegex(warnings, '^.*"delayed".*deletes it\n.*"held".*deletes it$')
        self.assertEqual(self.tasks("state"), {"new": "active"})

    def test_a_prune_spares_a_task_with_a_dead_letter_in_an_earlier_queue(self):
        self.sync({"mail": in_queue("before")})
        self.submit()
        self.finish(self.take(queues=["before"]), GIVE_UP)
        self.sync({"mail": {}})
        warnings = self.checked_sync({"new": {}}, removed="prune")[1]
        self.assertRegex(warnings, '^.*"mail".*paused, and cannot delete it yet: .*dead letter.*$')
        self.assertEqual(self.tasks("state"), {"mail": "paused", "new": "active"})

    def test_a_prune_spares_a_task_while_a_customers_schedule_triggers_it(self):
        schedule = "report/schedules/acme"
        target = {"workflow": {"steps": {"run": {"task": "report"}}}}
        labels = {"campanile/schedule-of": "report", "campanile/schedule-app": "shop"}
        self.sync({"report": {}})
        self.put(schedule.replace("/", "%2F"), target, labels=labels, **YEARLY)
        warnings = self.checked_sync({"new": {}}, removed="prune")[1]
        self.assertRegex(warnings, '^.*"report".*triggered by the task "report/schedules/acme".*cannot delete it.*$')
        self.assertRegex(self.checked_sync({"new": {}})[1], '^.*"report".*triggered by the task.*former name.*$')
        self.assertEqual(self.tasks("state"), {"report": "paused", schedule: "active", "new": "active"})
        # An SDK leaves this of a schedule that it removes while it has failed runs.
        self.put(schedule.replace("/", "%2F"), target, labels=labels)
        self.sync({"new": {}}, removed="prune")
        self.assertEqual(self.tasks("state"), {schedule: "active", "new": "active"})

    def test_a_prune_spares_what_a_live_run_or_a_task_that_stays_triggers(self):
        def workflow(**steps):
            return {"target": {"workflow": {"steps": {"ask": {"signal": {}}, **steps}}}}

        order = workflow(ship={"task": "ship", "needs": ["ask"], "undo": {"task": "recall"}})
        self.sync({"order": order, "ship": {"on_failure": "alert"}, "recall": {}, "alert": {}, "receipt": {}})
        run = self.node.trigger(self.path, "order")
        code = {"order": workflow(), "mail": {"on_success": "receipt"}}
        users = f'"alert".*task "ship".*\n.*"recall".*run {run}.*\n.*"receipt".*task "mail".*\n.*"ship".*run {run}'
        self.assertRegex(self.checked_sync(code, removed="prune")[1], users)
        self.assertEqual(len(self.tasks("state")), 6)

        self.call("POST", f"runs/{run}/cancel")
        wait_for("the run's end", lambda: self.call("GET", f"runs/{run}")["state"] == "cancelled")
        self.sync(code, removed="prune")
        self.assertCountEqual(self.tasks("state"), ["order", "mail", "receipt"])

    def test_a_prune_deletes_a_task_together_with_its_only_caller(self):
        self.sync({"callee": {}, "caller": {"durable": {"calls": ["callee"]}}})
        self.checked_sync({"new": {}}, removed="prune")
        self.assertEqual(self.tasks("state"), {"new": "active"})

    def fire_a_one_time_task(self):
        """Returns the app's code, and the task's run, which the test holds."""
        at = datetime.now(UTC) + timedelta(seconds=1)
        code = {"once": {"schedules": [{"at": at.isoformat(timespec="milliseconds")}]}}
        self.sync(code)
        return code, self.start_runs()

    def test_a_finished_task_stays_and_does_not_fire_again_until_it_is_pruned(self):
        code, held = self.fire_a_one_time_task()
        self.assertRegex(self.checked_sync({"new": {}}, removed="prune")[1], '^.*"once".*finished.*has live runs$')
        self.finish(held, SUCCEED)
        self.assertEqual(self.checked_sync({**code, "new": {}}), ({"once": "unchanged", "new": "unchanged"}, ""))
        self.assertEqual((self.tasks("state")["once"], self.tasks("tally")["once"]["fired"]), ("finished", 1))
        self.assertRegex(self.checked_sync({"new": {}}, removed="pause")[1], '^.*"once".*leaves it finished$')
        self.checked_sync({"new": {}}, removed="prune")
        self.assertEqual(self.tasks("state"), {"new": "active"})

    def test_a_prune_spares_a_finished_task_with_a_dead_letter(self):
        _, held = self.fire_a_one_time_task()
        self.finish(held, GIVE_UP)
        warnings = self.checked_sync({"new": {}}, removed="prune")[1]
        self.assertRegex(warnings, '^.*"once".*leaves it finished.*dead letter.*$')
        self.assertEqual(self.tasks("state"), {"once": "finished", "new": "active"})


class Renames(SyncCase):
    def test_only_the_new_name_fires_and_it_takes_over_a_persons_pause(self):
        limits = {"jitter": "5s", "remaining": 9, "end_at": "2100-01-01T00:00:00Z", "on_finish": "delete"}
        fields = {**YEARLY, **limits, "overlap": "skip"}
        old = {"a": fields, "b": YEARLY}
        new = {"x": {**fields, "former_names": ["a", "never-was"]}, "y": {**YEARLY, "former_names": ["b"]}}
        self.sync(old)
        self.call("POST", "tasks/b/pause")
        changes, warnings = self.checked_sync(new, removed="prune")
        self.assertEqual(changes, {"x": "created", "y": "created"})
        self.assertRegex(
            warnings, '^the task "x", formerly "a", may run beside.*\n.*"y" takes over the pause of "b".*$'
        )
        self.assertEqual(self.scheduled(), ["x", "y"])
        self.assertEqual(self.tasks("state"), {"a": "active", "b": "paused", "x": "active", "y": "paused"})
        self.checked_sync(old, removed="prune")
        self.assertEqual(self.scheduled(), ["a", "b"])
        self.assertEqual(self.tasks("state"), {"a": "active", "b": "paused"})

    def test_a_rename_that_was_rolled_back_can_be_deployed_again(self):
        old = {"a": YEARLY}
        new = {"x": {**YEARLY, "former_names": ["a"]}}
        self.sync(old)
        self.sync(new)
        self.sync(old)
        self.assertEqual(self.tasks("state"), {"a": "active", "x": "paused"})
        self.checked_sync(new)
        self.assertEqual((self.tasks("state"), self.scheduled()), ({"a": "active", "x": "active"}, ["x"]))

    def test_below_level_20_a_rename_is_refused_and_changes_nothing(self):
        Case.setUp(self)
        [self.node] = self.new_cluster("--max-level=19").nodes
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.path = DEFAULT
        self.sync_path = f"{DEFAULT}/tasks:sync"
        fields = {**YEARLY, "jitter": "1h"}
        self.sync({"a": fields})
        problem = self.refused_sync("level_too_low", {"x": {**fields, "former_names": ["a"]}})
        self.assertIn("a rename or its rollback needs feature level 20", problem["detail"])

    def test_the_rollback_of_a_rename_warns_once_of_the_new_name(self):
        self.sync({"a": YEARLY})
        self.sync({"x": {**YEARLY, "former_names": ["a"]}})
        self.assertRegex(self.checked_sync({"a": YEARLY})[1], '^.*"x".*no longer in the code.*pauses it.*$')

    def test_a_rename_does_not_repeat_limited_runs_and_warns_once(self):
        fields = {"schedules": [{"delay": "1ms"}, {"every": "24h"}], "overlap": "skip"}
        new = {"x": {**fields, "former_names": ["a"]}}
        self.sync({"a": fields})
        wait_for("the run", lambda: self.runs("a"))
        self.assertRegex(self.sync(new)[1], "^.*limited runs.*paused\n.*interval again\n.*overlap$")
        self.assertNotIn("formerly", self.sync(new)[1])
        self.assertEqual((self.tasks("state")["x"], self.runs("x")), ("paused", []))

    def test_the_rollback_of_a_rename_does_not_repeat_limited_runs(self):
        old = {"a": {"schedules": [{"delay": "1ms"}]}, "b": {"schedules": [{"every": "100ms"}], "remaining": 2}}
        self.sync(old)
        wait_for("the ends", lambda: set(self.tasks("state").values()) == {"finished"})
        self.sync({"x": {**old["a"], "former_names": ["a"]}, "y": {**old["b"], "former_names": ["b"]}})
        for _ in range(2):
            self.sync(old)
            self.assertNotIn("active", self.tasks("state").values())
        self.assertEqual([len(self.runs(name)) for name in "abxy"], [1, 2, 0, 0])

    def test_a_persons_pause_outlasts_a_rollback_and_the_next_deploy(self):
        old = {"a": YEARLY, "b": YEARLY}
        new = {"x": {**YEARLY, "former_names": ["a"]}, "y": {**YEARLY, "former_names": ["b"]}}
        self.sync(old)
        self.sync(new)
        self.call("POST", "tasks/x/pause")
        self.assertIn('"a" takes over the pause of "x"', self.checked_sync(old)[1])
        self.sync(old)
        self.assertEqual(self.tasks("state"), {"a": "paused", "b": "active", "x": "paused", "y": "paused"})
        self.call("POST", "tasks/b/pause")
        for _ in range(2):
            self.checked_sync(new)
            self.assertEqual(self.tasks("state"), dict.fromkeys("abxy", "paused"))

    def test_an_occurrence_that_jitter_holds_back_fires_in_a_rename_and_in_its_rollback(self):
        fields = {"schedules": [{"cron": "* * * * * *"}], "jitter": "1h", "catch_up": {"policy": "fire_all"}}
        self.sync({"a": fields})
        for name, code in (("a", {"x": {**fields, "former_names": ["a"]}}), ("x", {"a": fields})):
            held = self.tasks("next")[name]["scheduled_at"]
            wait_for("the occurrence", lambda held=held: datetime.now(UTC) > datetime.fromisoformat(held))
            self.sync(code)
            self.assertIn(held, [run["scheduled_at"] for run in self.runs(name)])

    def test_a_name_that_resumes_does_not_repeat_an_occurrence_that_its_jitter_holds_back(self):
        fields = {"schedules": [{"cron": "* * * * * *"}], "jitter": "1h", "catch_up": {"policy": "fire_all"}}
        self.sync({"a": fields, "x": fields})
        self.sync({"a": fields}, removed="pause")
        held = datetime.fromisoformat(self.tasks("next")["x"]["scheduled_at"])
        wait_for("the occurrence", lambda: datetime.now(UTC) > held)
        self.assertIn("resumes it", self.sync({"x": {**fields, "former_names": ["a"]}})[1])
        last = max(datetime.fromisoformat(run["scheduled_at"]) for run in self.runs("a"))
        self.assertGreater(datetime.fromisoformat(self.tasks("next")["x"]["scheduled_at"]), last)
        self.assertEqual((self.tasks("state")["x"], self.tasks("jitter")["x"]), ("active", "1h"))

    def test_one_name_starts_at_the_instant_at_which_the_other_stops(self):
        def written_at(name):
            return max(version["at"] for version in self.get(f"tasks/{name}/versions")["items"])

        old = {"a": YEARLY}
        new = {"x": {**YEARLY, "former_names": ["a"]}}
        self.sync(old)
        self.sync(new)
        self.assertEqual(written_at("x"), written_at("a"))
        self.sync(old)
        rolled_back_at = written_at("a")
        self.sync(new)
        [pause] = self.get("tasks/x/pauses")["items"]
        self.assertEqual((pause["paused_at"], pause["resumed_at"]), (rolled_back_at, written_at("a")))

    def test_a_key_with_the_tasks_name_keeps_its_order_through_renames(self):
        fields = {"concurrency": {"key": "{{task}}-{{ payload.customer }}", "limit": 1, "ordered": True}}
        steps = [("a", []), ("x", ["a"]), ("y", ["a", "x"]), ("y", [])]
        runs = []
        for name, former_names in steps:
            self.checked_sync({name: {**fields, "former_names": former_names}})
            runs.append(self.node.trigger(self.path, name, {"customer": 7}))
        for run in runs:
            held = self.start_runs()
            self.assertEqual(([claimed["run"] for claimed in held], self.claim()), ([run], []))
            self.finish(held, SUCCEED)

    def test_a_time_that_the_name_decides_stays_through_a_rename(self):
        fields = {"schedules": [{"cron": "~ ~ 1 1 *"}], "jitter": "1h"}
        self.sync({"a": fields})
        before = self.tasks("next")["a"]
        self.sync({"x": {**fields, "former_names": ["a"]}})
        self.assertEqual(self.tasks("next")["x"], before)

    def test_a_task_is_not_created_beside_a_former_name_that_a_person_wrote_and_that_fires(self):
        self.put("a", **YEARLY)
        code = {"x": {**YEARLY, "former_names": ["a"]}}
        changes, warnings = self.checked_sync(code)
        self.assertEqual((changes, self.scheduled()), ({"x": "skipped"}, ["a"]))
        self.assertRegex(warnings, '`force`.*\n.*"x": its former name "a" still fires')
        self.checked_sync(code, force=True)
        self.assertEqual(self.scheduled(), ["x"])


class SeveralAtOnce(SyncCase):
    node_count = 3

    def sync_on_all_nodes(self, *bodies):
        """Sends each body to each node at the same time, and returns the answers."""
        with ThreadPoolExecutor(len(bodies) * len(self.nodes)) as threads:
            sent = [threads.submit(node.call, "POST", self.sync_path, body) for body in bodies for node in self.nodes]
        return [future.result() for future in sent]

    def test_each_task_is_created_and_updated_once(self):
        names = [f"task-{number}" for number in range(10)]
        for version, change in ((1, "created"), (2, "updated")):
            code = {name: {"priority": version} for name in names}
            answers = self.sync_on_all_nodes(request(code), request(code))
            changed = [task["name"] for answer in answers for task in answer["tasks"] if task["change"] == change]
            # An election may cost an answer, and the repeat then finds the task unchanged.
            self.assertCountEqual(changed, set(changed))
            self.assertEqual(self.tasks("version"), dict.fromkeys(names, version))

    def test_a_rename_a_prune_and_their_rollback_end_as_if_alone(self):
        old = {"a": YEARLY, "idle": YEARLY, "mail": YEARLY}
        self.sync(old)
        self.submit()
        self.sync_on_all_nodes(request({"x": {**YEARLY, "former_names": ["a"]}}, removed="prune"))
        self.assertEqual(self.tasks("state"), {"a": "active", "mail": "paused", "x": "active"})
        self.assertEqual(self.scheduled(), ["mail", "x"])
        self.sync_on_all_nodes(request(old, removed="pause"))
        self.assertEqual(self.tasks("state"), {**dict.fromkeys(old, "active"), "x": "paused"})

    def sync_at_once(self, *codes):
        """Sends each code to another node at the same time, and repeats it after a conflict."""

        def sync(node, code):
            wait_for("a sync without a conflict", lambda: node.send("POST", self.sync_path, request(code))[0] == 200)

        with ThreadPoolExecutor(len(codes)) as threads:
            list(threads.map(sync, self.nodes, codes))

    def test_a_new_name_starts_when_the_former_stops_although_another_sync_edits_that(self):
        numbers = range(40)
        self.sync({f"old-{number}": YEARLY for number in numbers})
        edited = {f"old-{number}": {**YEARLY, "priority": 1} for number in numbers}
        new = {f"new-{number}": {**YEARLY, "former_names": [f"old-{number}"]} for number in numbers}
        self.sync_at_once(edited, new)
        for number in numbers:
            created_at = self.get(f"tasks/new-{number}/versions/1")["at"]
            path = f"tasks/old-{number}/versions"
            versions = [self.get(f"{path}/{item['version']}") for item in self.get(path)["items"]]
            self.assertIn(created_at, [version["at"] for version in versions if not version.get("schedules")])

    def test_one_name_fires_after_a_rename_and_its_rollback_at_once(self):
        numbers = range(20)
        old = {f"old-{number}": YEARLY for number in numbers}
        new = {f"new-{number}": {**YEARLY, "former_names": [f"old-{number}"]} for number in numbers}
        self.sync(old)
        for _ in range(3):
            self.sync_at_once(old, new)
            states = self.tasks("state")
            firing = [int(name.split("-")[1]) for name in self.scheduled() if states[name] == "active"]
            self.assertCountEqual(firing, numbers)

    def test_only_one_of_two_apps_gets_a_name(self):
        self.sync_on_all_nodes(request({"mail": {}}), request({"mail": {}}, app="billing"))
        self.assertEqual(self.tasks("version"), {"mail": 1})


class Refusals(SyncCase):
    def headers_with(self, *permissions):
        """Returns the headers of a new token with only these permissions in the namespace."""
        name = unique()
        self.node.call("PUT", f"/v1/roles/{name}", {"rights": permissions})
        grants = [{"role": name, "namespace": self.namespace}]
        secret = self.node.call("POST", "/v1/tokens", {"name": name, "grants": grants})["secret"]
        return {"authorization": f"Bearer {secret}"}

    def test_an_invalid_definition_stores_nothing(self):
        self.sync({"a": YEARLY, "changed": {}, "removed": {}})
        code = {"added": {}, "changed": {"priority": 5}, "x": {**INVALID, "former_names": ["a"]}}
        problem = self.refused_sync("invalid_schedule", code, removed="prune")
        self.assertRegex(problem["detail"], '^the task "x": ')

    def test_a_definition_that_the_cluster_refuses_does_not_stop_its_former_name(self):
        self.sync({"a": YEARLY})
        schedules = [{"cron": "@yearly", "only_in": "missing"}]
        problem = self.refused_sync("invalid_schedule", {"x": {"schedules": schedules, "former_names": ["a"]}})
        self.assertIn('the task "x": there is no calendar', problem["detail"])

    def test_a_name_is_used_once(self):
        for code in (
            {"a": {}, "b": {"former_names": ["a"]}},
            {"a": {"former_names": ["a"]}},
            {"b": {"former_names": ["a"]}, "c": {"former_names": ["a"]}},
        ):
            self.assertIn('"a" is used twice', self.refused_sync("invalid_field", code)["detail"])
        twice = {"tasks": request({"a": {}})["tasks"] * 2}
        self.assertIn('"a" is used twice', self.refused("invalid_field", "POST", self.sync_path, twice)["detail"])

    def test_removing_needs_a_name_and_a_task(self):
        self.sync({"a": {}})
        for removed in ("pause", "prune"):
            problem = self.refused_sync("invalid_field", {"b": {}}, app=None, removed=removed)
            self.assertIn("only a named app", problem["detail"])
            self.assertIn("has no tasks", self.refused_sync("invalid_field", {}, removed=removed)["detail"])
        self.assertIn("name is empty", self.refused_sync("invalid_field", {"b": {}}, app="")["detail"])

    def test_a_sync_needs_read_and_write(self):
        self.sync({"idle": {}, "mail": {}})
        self.submit()
        for permission in ("read", "write"):
            self.refused_sync("forbidden", {"new": {}}, self.headers_with(permission))
        self.sync({"new": {}}, self.headers_with("read", "write"), removed="prune")
        self.assertEqual(self.tasks("state"), {"mail": "paused", "new": "active"})

    def test_moving_runs_needs_no_further_permission(self):
        self.sync({"mail": in_queue("before")})
        run = self.submit()["run"]
        self.sync({"mail": {}}, self.headers_with("read", "write"), move_runs=True)
        self.assertEqual(self.work(1, SUCCEED), [run])
