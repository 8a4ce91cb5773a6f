"""`App.sync` beside other apps, and across deploys that move, rename and remove tasks."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from unittest import mock

from campanile import ApiError, App, PermanentError
from sdk_support import DROP, Case, problem
from support.harness import wait_for

CRON = {"cron": "@yearly"}


class Sync(Case):
    def app(self, name="shop", queue="q", endpoint=None, **tasks):
        app = App(endpoint or self.endpoint, name=name, queue=queue, **self.options)
        self.enterContext(app.client)
        for task, options in tasks.items():
            app.task(task, **options)(lambda job, function=task: function)
        return app

    def logged(self, app, **options):
        with mock.patch("campanile._log.log.warning") as warn:
            changes = app.sync(**options)
        return changes, "\n".join(call.args[0] % call.args[1:] for call in warn.call_args_list)

    def sync(self, app, **options):
        """Returns the changes and the warnings, which a dry run must have foretold."""
        before = self.tasks("version"), self.tasks("state")
        changes, warnings = self.logged(app, dry_run=True, **options)
        foretold = changes, warnings.replace(", unless it has dead letters or other unfinished work", "")
        self.assertEqual((self.tasks("version"), self.tasks("state")), before)
        self.assertEqual(self.logged(app, **options), foretold)
        return foretold

    def tasks(self, field):
        return {task["name"]: task.get(field) for task in self.client.list_tasks()["items"]}

    def test_another_apps_task_is_taken_only_by_force(self):
        self.assertEqual(self.sync(self.app(mail={"timeout": 5, "every": 3600})), ({"mail": "created"}, ""))
        for name in ("billing", None):
            changes, warnings = self.sync(self.app(name, mail={}))
            self.assertEqual(changes, {"mail": "skipped"})
            self.assertRegex(warnings, f"'mail'.*'shop'.*{name or 'unnamed'}.*force=True")
        self.sync(self.app("billing", bill={"former_names": ["mail"]}), removed="prune")
        self.assertEqual(self.tasks("version"), {"mail": 1, "bill": 1})
        self.assertEqual(self.sync(self.app("billing", mail={}), force=True)[0], {"mail": "updated"})
        self.assertEqual(self.tasks("labels")["mail"], {"campanile/app": "true", "campanile/app-name": "billing"})

    def test_an_error_names_its_task(self):
        self.assertRaisesRegex(ApiError, "'mail'.*`key`", self.app(mail={"concurrency": {"limit": 1}}).sync)

    def test_an_app_cannot_enqueue_for_another_apps_task(self):
        self.app(mail={}).sync()
        other = self.app("billing", mail={})
        self.assertRaisesRegex(ApiError, "invalid_field", other.tasks["mail"].enqueue)
        self.assertRaisesRegex(ApiError, "invalid_field", other.tasks["mail"].enqueue_many, [None])
        run = other.client.trigger("mail")["run"]
        self.assertEqual([run["id"] for run in self.client.list_runs("mail")["items"]], [run])

    def test_an_unnamed_apps_task_changes_its_queue_with_a_warning(self):
        self.app(None, mail={}).sync()
        changes, warnings = self.sync(self.app(None, "billing", mail={}))
        self.assertEqual(changes, {"mail": "updated"})
        self.assertRegex(warnings, "'mail' from 'q' to 'billing'.*name the apps")
        self.assertEqual(self.sync(self.app("billing", "billing", mail={})), ({"mail": "updated"}, ""))

    def test_runs_in_an_old_queue_are_reported_until_they_are_moved(self):
        self.app(queue="before", mail={}).sync()
        run = self.client.trigger("mail")["run"]
        app = self.app(mail={})
        for _ in range(2):
            self.assertRegex(self.sync(app)[1], "'mail'.*before.*move=True")
        self.assertEqual([self.logged(app, move=True)[1], self.sync(app)[1]], ["", ""])
        self.start(app.worker())
        self.ended(run)

    def test_tasks_that_left_the_code_are_reported(self):
        self.app(old=CRON).sync()
        self.app(None, near={}, far={"queue": "far"}).sync()
        self.client.trigger_many("old", [{}, {"delay": "1d"}])
        changes, warnings = self.sync(self.app(new={}))
        self.assertEqual(changes, {"new": "created"})
        self.assertRegex(warnings, "^.*'near'.*does not fire.*\n.*'old'.*still fires, and 2 runs still wait.*$")
        self.assertRegex(self.sync(self.app(None))[1], "^.*'near'.*$")
        url, _ = self.proxy(lambda path, body, forward: problem(403, "forbidden") if "tasks?" in path else forward())
        self.assertEqual(self.app(endpoint=url, new={}).sync(), {"new": "unchanged"})
        self.assertRaises(ApiError, self.app(endpoint=url, new={}).sync, removed="pause")

    def test_a_rollback_undoes_only_the_pauses_of_a_sync(self):
        self.options["reason"] = "a deploy"
        old = self.app(a=CRON, b=CRON, c=CRON, kept={})
        old.sync()
        self.client.pause_task("b")
        self.sync(self.app(kept={}), removed="pause")
        self.assertEqual(self.tasks("state"), {"a": "paused", "b": "paused", "c": "paused", "kept": "active"})
        self.client.resume_task("c")
        self.client.pause_task("c")
        self.sync(old)
        self.assertEqual(self.tasks("state"), {"a": "active", "b": "paused", "c": "paused", "kept": "active"})

    def test_pruning_keeps_every_task_that_has_work(self):
        self.app(idle=CRON, delayed={}, held={}, dead={"queue": "before"}).sync()
        self.app(None, unnamed={}).sync()
        self.app(applied={"labels": {"campanile/set": "git"}}).sync()
        self.client.trigger("delayed", delay="1d")
        self.client.trigger("held")
        self.client.trigger("dead")
        dead, _ = self.client.claim({"worker": "w", "queues": ["before", "q"], "max": 2})["runs"]
        failure = {"run": dead["run"], "token": dead["token"], "result": "fail", "retry": "never", "error": "no"}
        self.client.complete({"worker": "w", "runs": [failure]})
        self.ended(dead["run"], "failed")
        self.app(dead={}).sync()
        warnings = self.logged(self.app(new={}), removed="prune")[1]
        self.assertRegex(warnings, "'dead'.*paused, because the cluster refuses to delete it: .*dead letter")
        self.assertNotRegex(warnings, "'dead'.*sync deletes it")
        paused = dict.fromkeys(("delayed", "held", "dead"), "paused")
        self.assertEqual(self.tasks("state"), {**paused, **dict.fromkeys(("new", "unnamed", "applied"), "active")})
        self.client.cancel_matching(task="delayed")
        self.assertRegex(self.logged(self.app(new={}), removed="prune", dry_run=True)[1], "'delayed'.*deletes")
        self.assertIn("delayed", self.tasks("state"))

    def finish_a_one_time_task(self):
        app = self.app(once={"schedules": [{"at": datetime.now(UTC) + timedelta(seconds=1)}]})
        app.sync()
        [run] = wait_for("the run", lambda: self.client.list_runs("once")["items"])
        return app, run["id"]

    def test_a_finished_task_stays_and_does_not_fire_again_until_it_is_pruned(self):
        app, run = self.finish_a_one_time_task()
        self.start(app.worker())
        self.ended(run)
        self.assertEqual(self.sync(app), ({"once": "unchanged"}, ""))
        self.assertEqual((self.tasks("state"), self.tasks("tally")["once"]["fired"]), ({"once": "finished"}, 1))
        self.assertRegex(self.sync(self.app(new={}), removed="pause")[1], "'once'.*finished and cannot be paused")
        self.app(new={}).sync(removed="prune")
        self.assertEqual(self.tasks("state"), {"new": "active"})

    def test_pruning_leaves_a_finished_task_that_has_a_dead_letter(self):
        _, run = self.finish_a_one_time_task()
        worker = self.worker()
        worker.default(mock.Mock(side_effect=PermanentError("no")))
        self.start(worker)
        self.ended(run, "failed")
        warnings = self.logged(self.app(new={}), removed="prune")[1]
        self.assertRegex(warnings, "^.*'once'.*finished and cannot be paused.*dead letter.*$")
        self.assertEqual(self.tasks("state"), {"once": "finished", "new": "active"})

    @mock.patch("campanile._failover.BACK_OFFS", 0)
    @mock.patch("campanile._sync.OVERLOADED_DELAY", 0)
    def test_a_write_waits_while_the_cluster_is_overloaded(self):
        refusals = [problem(503, "overloaded")] * 20
        url, _ = self.proxy(lambda path, body, forward: refusals.pop() if body and refusals else forward())
        app = self.app(endpoint=url, mail={})
        with mock.patch("campanile._sync.OVERLOADED_SECONDS", 0):
            self.assertRaisesRegex(ApiError, "'mail'.*overloaded", app.sync)
        warning = "sync waits up to 10 minutes to write the task 'mail': injected overloaded"
        self.assertEqual(self.logged(app), ({"mail": "created"}, warning))

    def test_a_task_is_created_again_during_its_deletion(self):
        app = self.app(mail={})
        app.sync()
        self.client.trigger_many("mail", [{}] * 5000)
        before = self.tasks("id")
        with ThreadPoolExecutor(1) as thread:
            deletion = thread.submit(self.client.delete_task, before["mail"], runs="cancel")
            wait_for("the deletion's start", lambda: not self.tasks("id"))
            self.assertEqual(app.sync(), {"mail": "created"})
            deletion.result()
        self.assertNotEqual(self.tasks("id")["mail"], before["mail"])

    def test_removing_needs_a_name_and_a_task(self):
        self.assertRaisesRegex(ValueError, "named app", self.app(None, a={}).sync, removed="pause")
        self.assertRaisesRegex(ValueError, "no tasks", self.app().sync, removed="prune")
        self.assertRaisesRegex(ValueError, "removed must be", self.app(a={}).sync, removed="delete")
        self.assertEqual(self.tasks("state"), {})

    def test_a_renamed_task_fires_once_and_does_the_old_jobs(self):
        options = {**CRON, "jitter": 5, "remaining": 9, "overlap": "skip", "on_finish": "delete"}
        old = self.app(a=options, b=CRON)
        old.sync()
        self.client.pause_task("b")
        self.assertRaises(ApiError, self.app(x={"cron": "never", "former_names": ["a"]}).sync)
        self.assertEqual(self.tasks("version"), {"a": 1, "b": 1})
        new = self.app(x={**options, "former_names": ["a", "gone"]}, y={**CRON, "former_names": ["b"]})
        warning = "the task 'x', formerly 'a', may run beside the runs of its former name"
        self.assertEqual(self.sync(new, removed="prune"), ({"x": "created", "y": "created"}, warning))
        self.assertEqual([name for name, schedules in self.tasks("schedules").items() if schedules], ["x", "y"])
        self.start(new.worker())
        self.assertEqual(old.tasks["a"].enqueue().result(), "x")
        self.assertEqual(self.tasks("state"), {"a": "active", "b": "paused", "x": "active", "y": "paused"})
        self.sync(old, removed="prune")
        self.assertEqual([name for name, schedules in self.tasks("schedules").items() if schedules], ["a", "b"])

    def test_the_rollback_of_a_rename_pauses_the_new_name(self):
        old = self.app(a=CRON)
        new = self.app(x={"every": "1h", "former_names": ["a"]})
        old.sync()
        self.assertIn("starts its interval again", self.sync(new)[1])
        self.assertRegex(self.sync(old)[1], "^.*'x'.*paused$")
        self.assertEqual(self.tasks("state"), {"a": "active", "x": "paused"})
        new.sync()
        self.assertEqual(self.tasks("state"), {"a": "active", "x": "active"})

    def test_a_rename_does_not_repeat_limited_runs(self):
        once = {"schedules": [{"delay": "1ms"}]}
        self.app(a=once).sync()
        wait_for("the run", lambda: self.client.list_runs("a")["items"])
        self.assertIn("created paused", self.logged(self.app(x={**once, "former_names": ["a"]}))[1])
        self.assertEqual(self.tasks("state")["x"], "paused")

    def test_lost_answers_hide_nothing(self):
        def rule(path, body, forward):
            status, answer = forward()
            return DROP if answer.get("change") in ("created", "updated", "deleted") else (status, answer)

        self.app(queue="before", mail={}, gone={}).sync()
        self.client.trigger("mail")
        changes, warnings = self.logged(self.app(endpoint=self.proxy(rule)[0], mail={}, new={}), removed="prune")
        self.assertEqual(changes, {"mail": "updated", "new": "created"})
        self.assertRegex(warnings, "^.*'mail'.*old queue .before..*\n.*'gone'.*deletes it$")

    def test_a_prune_whose_answer_is_lost_spares_a_new_task_of_that_name(self):
        def rule(path, body, forward):
            status, answer = forward()
            if answer.get("change") != "deleted":
                return status, answer
            self.app(gone={}).sync()
            return DROP

        self.app(gone={}).sync()
        self.app(endpoint=self.proxy(rule)[0], new={}).sync(removed="prune")
        self.assertEqual(self.tasks("state"), {"gone": "active", "new": "active"})

    def test_a_worker_leaves_another_apps_runs(self):
        def rule(path, body, forward):
            status, answer = forward()
            for run in answer.get("runs", ()):
                run.setdefault("app", "shop")
            return status, answer

        url, _ = self.proxy(rule)
        shop = self.app(endpoint=url, mail={})
        billing = self.app("billing", endpoint=url)
        billing.task("mail")(lambda: "billing")
        shop.sync()
        run = shop.tasks["mail"].enqueue()
        with self.assertLogs("campanile") as logs:
            self.start(billing.worker())
            wait_for("the warning", lambda: any("'mail' of the app 'shop'" in line for line in logs.output))
        self.start(shop.worker())
        self.assertEqual(self.ended(run.id)["output"], "mail")
