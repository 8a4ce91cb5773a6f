"""The service Tasks."""

import json
import time

from campanile.v1 import tasks_pb2 as pb

from support.case import QUEUE
from support.grpc_client import BIG_NUMBERS, SharedNodeCase, definition, json_string
from support.harness import wait_for

YEARLY = [{"cron": "0 0 1 1 *"}]


class Tasks(SharedNodeCase):
    def get(self, name="a"):
        return self.call("Tasks.Get", name=name).task

    def names(self, **fields):
        return [task.name for task in self.call("Tasks.List", **fields).tasks]

    def test_put_creates_updates_or_changes_nothing(self):
        written = [self.put(payload=payload) for payload in (1, 1, 2)]
        expected = [(pb.CHANGE_CREATED, 1), (pb.CHANGE_UNCHANGED, 1), (pb.CHANGE_UPDATED, 2)]
        self.assertEqual([(task.change, task.version) for task in written], expected)
        self.assertEqual({(task.id, task.name) for task in written}, {(self.get().id, "a")})

    def test_get_agrees_with_http(self):
        written = self.put(schedules=YEARLY)
        task = self.get(written.id)
        view = self.node.get(f"{self.path}/tasks/a")
        self.assertEqual((task.id, task.namespace, task.name), (view["id"], self.namespace, "a"))
        self.assertEqual((task.state, task.version, task.problem), (pb.TASK_STATE_ACTIVE, 1, ""))
        self.assertLessEqual(json.loads(task.definition_json).items(), view.items())
        times = {"created_at": view["created_at"], "updated_at": view["updated_at"]}
        for name, text in {**times, "next_due_at": view["next"]["due_at"]}.items():
            self.assertEqual(getattr(task, name).ToDatetime().isoformat(timespec="milliseconds") + "Z", text)
        self.assertEqual(written.next_due_at, task.next_due_at)

    def test_a_definition_can_be_sent_back_unchanged(self):
        self.put(schedules=YEARLY, labels={"team": "mail"})
        again = self.call("Tasks.Put", name="a", definition_json=self.get().definition_json)
        self.assertEqual(again.task.change, pb.CHANGE_UNCHANGED)

    def test_numbers_keep_their_digits(self):
        text = f'{{"target": {json.dumps(QUEUE)}, "payload": {BIG_NUMBERS}}}'
        self.call("Tasks.Put", name="a", definition_json=text)
        self.assertIn(BIG_NUMBERS, self.get().definition_json)

    def test_a_write_returns_warnings(self):
        [warning] = self.put(target={"workflow": {"steps": {"a": {"task": "missing"}}}}).warnings
        self.assertEqual((warning.code, warning.field), ("unknown_task", "target.workflow.steps.a.task"))
        self.assertTrue(warning.message)

    def test_a_write_checks_the_version(self):
        self.put()
        for method in ("Put", "Pause", "Resume", "Delete"):
            with self.subTest(method):
                fields = {"name": "a", **({"definition_json": definition(payload=1)} if method == "Put" else {})}
                self.refused("ABORTED", "version_mismatch", f"Tasks.{method}", if_version=9, **fields)
                self.call(f"Tasks.{method}", if_version=self.get().version, **fields)

    def test_a_missing_task_is_not_found(self):
        for method in ("Get", "Delete", "Pause", "Resume", "Trigger"):
            with self.subTest(method):
                self.refused("NOT_FOUND", "task_not_found", f"Tasks.{method}", name="missing")

    def test_an_invalid_definition_names_its_field(self):
        for text, code, field in [
            ("", "malformed_json", None),
            ("{", "malformed_json", None),
            (definition(colour="red"), "unknown_field", "colour"),
            (definition(schedules=[{"cron": "often"}]), "invalid_schedule", "schedules[0].cron"),
            (definition(labels={f"l{n}": "x" for n in range(33)}), "limit_exceeded", "labels"),
            (definition(payload="x" * (512 << 10)), "limit_exceeded", "payload"),
        ]:
            for method in ("Tasks.Put", "Tasks.Create"):
                with self.subTest(method, code=code):
                    self.refused("INVALID_ARGUMENT", code, method, field=field, name="a", definition_json=text)
        self.assertEqual(self.names(), [])

    def test_an_invalid_name_is_refused(self):
        for name, code in [("a b", "invalid_field"), ("x" * 201, "limit_exceeded"), ("größe", "invalid_field")]:
            for method in ("Tasks.Put", "Tasks.Create"):
                with self.subTest(method, name=name):
                    self.refused("INVALID_ARGUMENT", code, method, name=name, definition_json=definition())
        self.assertEqual(self.names(), [])

    def test_an_empty_name_addresses_no_task(self):
        self.call("Tasks.Create", definition_json=definition(schedules=[{"delay": "1h"}]))
        self.refused("INVALID_ARGUMENT", "invalid_field", "Tasks.Put", definition_json=definition())
        for method in ("Get", "Delete", "Pause", "Resume", "Trigger"):
            with self.subTest(method):
                self.refused("NOT_FOUND", "task_not_found", f"Tasks.{method}")

    def test_a_definition_cannot_name_another_task(self):
        for method in ("Tasks.Put", "Tasks.Create"):
            with self.subTest(method):
                fields = {"name": "a", "definition_json": definition(name="b")}
                self.refused("INVALID_ARGUMENT", "invalid_field", method, field="name", **fields)

    def test_create_refuses_a_name_that_is_taken(self):
        self.assertEqual(self.call("Tasks.Create", definition_json=definition(name="a")).task.name, "a")
        self.refused("ALREADY_EXISTS", "task_exists", "Tasks.Create", name="a", definition_json=definition())

    def test_create_submits_a_job_once_for_each_key(self):
        job = definition(schedules=[{"delay": "0s"}], payload=7)
        ids = [self.call("Tasks.Create", definition_json=job, idempotency_key=key).task.id for key in "aab"]
        self.assertEqual([id == ids[0] for id in ids], [True, True, False])
        other = {"definition_json": definition(), "idempotency_key": "a"}
        self.refused("INVALID_ARGUMENT", "idempotency_mismatch", "Tasks.Create", **other)
        self.assertEqual(self.take().payload_json, "7")

    def test_list_pages_by_name(self):
        for name in "ecadb":
            self.put(name)
        pages = self.client.pages("Tasks.List", page_size=2)
        self.assertEqual(["".join(task.name for task in page.tasks) for page in pages], ["ab", "cd", "e"])
        token = pages[0].next_page_token
        self.refused("INVALID_ARGUMENT", "invalid_page_token", "Tasks.List", page_token=token, prefix="c")
        self.refused("INVALID_ARGUMENT", "invalid_page_token", "Tasks.List", page_token="nonsense")
        self.refused("INVALID_ARGUMENT", "limit_exceeded", "Tasks.List", page_size=1001)

    def test_list_filters(self):
        labels = {f"l{n}": "x" for n in range(8)}
        self.put("mail-a", labels=labels)
        self.put("mail-b", labels={"l0": "x"})
        self.put("sweep", labels=labels)
        self.call("Tasks.Pause", name="sweep")
        self.assertEqual(self.names(prefix="mail-"), ["mail-a", "mail-b"])
        self.assertEqual(self.names(state=pb.TASK_STATE_PAUSED), ["sweep"])
        pages = self.client.pages("Tasks.List", labels=labels, page_size=1)
        self.assertEqual([task.name for page in pages for task in page.tasks], ["mail-a", "sweep"])
        for state in (pb.TASK_STATE_DELETED, 99):
            self.refused("INVALID_ARGUMENT", "invalid_field", "Tasks.List", field="state", state=state)

    def test_pause_and_resume(self):
        self.put(schedules=YEARLY)
        written = [self.call(f"Tasks.{method}", name="a").task for method in ("Pause", "Pause", "Resume")]
        self.assertEqual([task.change for task in written], [pb.CHANGE_PAUSED, pb.CHANGE_UNCHANGED, pb.CHANGE_RESUMED])
        self.assertEqual([task.state for task in written[1:]], [pb.TASK_STATE_PAUSED, pb.TASK_STATE_ACTIVE])

    def test_resume_fires_an_overdue_one_shot_unless_it_is_skipped(self):
        for name in ("skipped", "fired"):
            self.put(name, schedules=YEARLY)
            self.call("Tasks.Pause", name=name)
            self.put(name, schedules=[{"delay": "1s"}])
        overdue = time.time() + 1
        wait_for("the occurrences to be due", lambda: time.time() > overdue)
        self.call("Tasks.Resume", name="skipped", skip=True)
        self.call("Tasks.Resume", name="fired")
        self.assertEqual(self.take().task, "fired")
        self.assertEqual(self.call("Runs.List", task="skipped").runs, [])

    def test_delete_lists_live_runs_and_can_cancel_them(self):
        for name, cancel_runs, state in [("a", False, "pending"), ("b", True, "cancelled")]:
            self.put(name)
            run = self.trigger(name)
            deleted = self.call("Tasks.Delete", name=name, cancel_runs=cancel_runs)
            self.assertEqual((deleted.task.change, deleted.task.state), (pb.CHANGE_DELETED, pb.TASK_STATE_DELETED))
            self.assertEqual((deleted.fired, deleted.live_runs), (True, [] if cancel_runs else [run]))
            self.wait_for_run(run, state)
        self.assertEqual(self.names(), [])

    def test_trigger_replaces_the_payload(self):
        self.put(payload="own")
        for sent, stored in [("", '"own"'), (BIG_NUMBERS, BIG_NUMBERS), ("[1, 2]", "[1,2]")]:
            self.assertEqual(self.get_run(self.trigger(payload_json=sent)).payload_json, stored)

    def test_trigger_refuses_an_invalid_payload(self):
        self.put()
        self.trigger(payload_json=json_string(512 << 10))
        for text, code in [
            ("{", "malformed_json"),
            ("1 2", "malformed_json"),
            ("[" * 500 + "]" * 500, "limit_exceeded"),
            (json_string((512 << 10) + 1), "limit_exceeded"),
        ]:
            with self.subTest(text[:10]):
                self.refused("INVALID_ARGUMENT", code, "Tasks.Trigger", name="a", payload_json=text)

    def test_trigger_fires_once_for_each_key(self):
        self.put()
        runs = [self.trigger(idempotency_key=key) for key in "aab"]
        self.assertEqual([run == runs[0] for run in runs], [True, True, False])
        other = {"name": "a", "payload_json": "1", "idempotency_key": "a"}
        self.refused("INVALID_ARGUMENT", "idempotency_mismatch", "Tasks.Trigger", **other)
        long = {"name": "a", "idempotency_key": "k" * 129}
        self.refused("INVALID_ARGUMENT", "limit_exceeded", "Tasks.Trigger", field="idempotency_key", **long)

    def test_trigger_reports_a_duplicate(self):
        self.put(dedup={"key": "{{ payload.to }}", "ttl": "10m"})
        first, second = (self.call("Tasks.Trigger", name="a", payload_json='{"to": "x"}').run for _ in range(2))
        self.assertEqual((first.deduplicated, second.deduplicated, second.id), (False, True, first.id))
        self.assertEqual(first.occurrence_id, self.get_run(first.id).occurrence_id)
