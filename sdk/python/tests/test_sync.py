"""What `App.sync` sends and logs, and an app beside other apps. The node's rules are in tests/jobs/test_sync.py."""

from datetime import UTC, datetime, timedelta
from unittest import mock

from campanile import ApiError, App
from sdk_support import DROP, Case, problem
from support.harness import wait_for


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

    def test_times_and_durations_are_converted_and_a_payload_is_not(self):
        end = datetime(2100, 1, 1, tzinfo=UTC)
        self.app(mail={"timeout": 5, "every": timedelta(hours=1), "end_at": end, "payload": {"timeout": 5}}).sync()
        task = self.client.get_task("mail")
        self.assertEqual((task["timeout"], task["schedules"][0]["every"]), ("5s", "1h"))
        self.assertEqual((datetime.fromisoformat(task["end_at"]), task["payload"]), (end, {"timeout": 5}))

    def test_an_unnamed_app_is_warned_of_tasks_in_its_default_queue(self):
        self.app(None, near={}).sync()
        changes, warnings = self.logged(self.app(None, far={"queue": "far"}))
        self.assertEqual(changes, {"far": "created"})
        self.assertRegex(warnings, '^.*"near" is no longer in the code.*$')

    def test_an_error_names_its_task(self):
        self.assertRaisesRegex(ApiError, '"mail".*`key`', self.app(mail={"concurrency": {"limit": 1}}).sync)

    def test_an_older_node_must_be_upgraded(self):
        for refusal in (problem(404, "not_found", False), problem(405, "method_not_allowed", False)):
            url, _ = self.proxy(lambda path, body, forward, refusal=refusal: refusal)
            self.assertRaisesRegex(ApiError, "upgrade the nodes first", self.app(endpoint=url, mail={}).sync)

    def test_a_missing_namespace_is_no_sign_of_an_older_node(self):
        self.options["namespace"] = "missing"
        self.assertRaisesRegex(ApiError, "^namespace_not_found", self.app(mail={}).sync)

    @mock.patch("campanile._failover.BACK_OFFS", 0)
    @mock.patch("campanile._sync.OVERLOADED_DELAY", 0)
    def test_a_sync_waits_while_the_cluster_is_overloaded(self):
        refusals = [problem(503, "overloaded")] * 20
        url, _ = self.proxy(lambda path, body, forward: refusals.pop() if refusals else forward())
        app = self.app(endpoint=url, mail={})
        with mock.patch("campanile._sync.OVERLOADED_SECONDS", 0):
            self.assertRaisesRegex(ApiError, "overloaded", app.sync)
        warning = "sync waits up to 10 minutes for the cluster: injected overloaded"
        self.assertEqual(self.logged(app), ({"mail": "created"}, warning))

    def test_a_sync_is_sent_again_after_a_lost_answer(self):
        def rule(path, body, forward):
            answer = forward()
            return DROP if len(requests) == 1 else answer

        self.app(queue="before", mail={}).sync()
        self.client.trigger("mail")
        url, requests = self.proxy(rule)
        changes, warnings = self.logged(self.app(endpoint=url, mail={}))
        self.assertEqual((changes, self.client.get_task("mail")["version"]), ({"mail": "unchanged"}, 2))
        self.assertRegex(warnings, '^.*"mail".*old queue "before".*$')

    def test_removing_needs_a_name_and_a_task(self):
        self.assertRaisesRegex(ValueError, "named app", self.app(None, a={}).sync, removed="pause")
        self.assertRaisesRegex(ValueError, "no tasks", self.app().sync, removed="prune")
        self.assertRaisesRegex(ValueError, "removed must be", self.app(a={}).sync, removed="delete")
        self.assertEqual(self.client.list_tasks()["items"], [])

    def test_an_app_cannot_enqueue_for_another_apps_task(self):
        self.app(mail={}).sync()
        other = self.app("billing", mail={})
        self.assertRaisesRegex(ApiError, "invalid_field", other.tasks["mail"].enqueue)
        self.assertRaisesRegex(ApiError, "invalid_field", other.tasks["mail"].enqueue_many, [None])
        run = other.client.trigger("mail")["run"]
        self.assertEqual([run["id"] for run in self.client.list_runs("mail")["items"]], [run])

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
