"""What an app's sync does to the tasks of its earlier versions, and of other apps."""

from scenario import ClusterCase, in_every_sdk, only_in
from support.harness import DEFAULT, unique

with_every_app = only_in("rust", "python", "typescript")
YEAR = 365 * 86400


def of_tasks(scenario, *names, field="state"):
    """A field of each task, or `None` if it does not exist."""
    tasks = {task["name"]: task.get(field) for task in scenario.node.items(f"{DEFAULT}/tasks")}
    return [tasks.get(name) for name in names]


class Sync(ClusterCase):
    size = 1

    @in_every_sdk
    def test_a_dry_run_writes_nothing_and_reports_as_the_sync_does(self, scenario):
        names = same, changed, added, gone = [unique() for _ in range(4)]
        scenario.sync({same: {}, changed: {}, gone: {}})
        code = {same: {}, changed: {"every": YEAR}, added: {}}
        changes, warnings = scenario.sync(code, removed="prune", dry_run=True)
        self.assertEqual(changes, {same: "unchanged", changed: "updated", added: "created"})
        self.assertRegex(warnings, f"{gone}.*deletes it")
        self.assertEqual(of_tasks(scenario, *names, field="version"), [1, 1, None, 1])
        self.assertEqual(of_tasks(scenario, gone), ["active"])
        self.assertEqual(scenario.sync(code, removed="prune")[0], changes)
        self.assertEqual(of_tasks(scenario, *names, field="version"), [1, 2, 1, None])

    @in_every_sdk
    def test_only_force_takes_the_task_of_another_named_app(self, scenario):
        task = scenario.task
        labels = {"campanile/app": "true", "campanile/app-name": "billing"}
        scenario.put_task(labels=labels)
        changes, warnings = scenario.sync({task: {}})
        self.assertEqual((changes, of_tasks(scenario, task, field="labels")), ({task: "skipped"}, [labels]))
        self.assertRegex(warnings, f"{task}.*billing.*{scenario.queue}.*force")
        self.assertEqual(scenario.sync({task: {}}, force=True)[0], {task: "updated"})
        self.assertEqual(of_tasks(scenario, task, field="labels"), [labels | {"campanile/app-name": scenario.queue}])

    @with_every_app
    def test_an_app_neither_enqueues_nor_does_the_jobs_of_another_named_app(self, scenario):
        task = scenario.task
        scenario.put_task(labels={"campanile/app": "true", "campanile/app-name": "billing"})
        self.assertIn("billing", scenario.start_script("enqueue", payloads=[1]).answer("error"))
        self.assertEqual(scenario.runs(), [])
        foreign = scenario.submit(1)
        shared = unique()
        scenario.node.call("PUT", f"{DEFAULT}/tasks/{shared}", {"target": {"queue": {"name": scenario.queue}}})
        scenario.start_script("work", {task: {}, shared: {}})
        scenario.ended(scenario.node.trigger(DEFAULT, shared))
        self.assertNotEqual(scenario.get(foreign)["state"], "succeeded")
        scenario.finish_by_hand("billed")
        ended = scenario.ended(foreign)
        self.assertEqual((ended["attempt"], ended["output"]), (1, "billed"))

    @in_every_sdk
    def test_a_task_that_left_the_code_is_reported_and_keeps_its_runs(self, scenario):
        left = scenario.task
        stays = unique()
        old = {left: {"every": YEAR}, stays: {}}
        new = {stays: {}}
        scenario.sync(old)
        runs = [scenario.submit(1), scenario.submit(2, delay="1h")]
        changes, warnings = scenario.sync(new)
        self.assertEqual((changes, of_tasks(scenario, left)), ({stays: "unchanged"}, ["active"]))
        self.assertRegex(warnings, f"{left}.*no longer in the code.*still fires.*has 2 runs left")
        scenario.variables["CAMPANILE_REASON"] = "a deploy"
        scenario.sync(new, removed="prune")
        self.assertEqual(of_tasks(scenario, left), ["paused"])
        self.assertEqual([scenario.get(run)["state"] for run in runs], ["pending"] * 2)
        # A sync knows its own pause by the reason, whatever has become of the labels.
        scenario.put_task(labels={"campanile/app": "true"})
        scenario.node.call("POST", f"{DEFAULT}/tasks/{stays}/pause")
        self.assertEqual(of_tasks(scenario, left, stays), ["paused", "paused"])
        scenario.sync(old)
        self.assertEqual(of_tasks(scenario, left, stays), ["active", "paused"])

    @in_every_sdk
    def test_runs_in_an_old_queue_are_reported_and_move_on_request(self, scenario):
        def queued(queue):
            return [run["id"] for run in scenario.node.items(f"{DEFAULT}/queues/{queue}/runs")]

        old = unique()
        code = {scenario.task: {}}
        scenario.sync({scenario.task: {"queue": old}})
        run = scenario.submit(1)
        self.assertRegex(scenario.sync(code)[1], f"{old}.*campanile run move --task {scenario.task}")
        self.assertEqual((queued(old), queued(scenario.queue)), ([run], []))
        self.assertEqual(scenario.sync(code, move=True), ({scenario.task: "unchanged"}, ""))
        self.assertEqual((queued(old), queued(scenario.queue)), ([], [run]))

    @in_every_sdk
    def test_a_former_name_stops_firing_until_a_rollback_and_its_jobs_are_done(self, scenario):
        former = scenario.task
        name = unique()
        scenario.sync({former: {"every": YEAR}})
        waiting = scenario.submit("before")
        code = {name: {"every": YEAR, "former_names": [former]}}
        changes, warnings = scenario.sync(code, removed="prune")
        self.assertEqual(changes, {name: "created"})
        self.assertRegex(warnings, f"{name}.*interval")
        self.assertNotIn("no longer in the code", warnings)
        self.assertEqual(of_tasks(scenario, former, field="labels")[0].get("campanile/app-renamed-to"), name)
        self.assertEqual([bool(due) for due in of_tasks(scenario, former, name, field="next")], [False, True])
        scenario.start_script("work", code)
        outputs = [scenario.ended(run)["output"] for run in (waiting, scenario.submit("after"))]
        self.assertEqual(outputs, ["before", "after"])
        scenario.sync({former: {"every": YEAR}})
        self.assertEqual(of_tasks(scenario, former, name), ["active", "paused"])
        self.assertTrue(of_tasks(scenario, former, field="next")[0])
