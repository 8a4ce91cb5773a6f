"""What a caller is told about changes that affect durable functions."""

from support.case import Case, warnings
from support.harness import DEFAULT, wait_for


class Warnings(Case):
    def setUp(self):
        super().setUp()
        self.start()

    def test_deleting_a_called_task_names_its_caller(self):
        self.put("ship")
        self.put("fulfil", durable={"calls": ["ship"]})
        [warning] = self.node.call("DELETE", f"{DEFAULT}/tasks/ship")["warnings"]
        self.assertEqual(warning["code"], "task_still_called")
        self.assertIn('"fulfil"', warning["message"])

    def test_only_the_retry_of_a_success_warns_that_it_repeats_the_steps(self):
        self.put("fulfil", durable={}, retry={"max_attempts": 1})
        run_id = self.node.trigger(DEFAULT, "fulfil")
        claim = {"worker": "w", "queues": ["q"], "durable": True, "wait": "1s", "lease": "5m"}
        for result, expected in ({"result": "fail", "error": "no"}, []), ({"result": "succeed"}, ["steps_repeated"]):
            [run] = wait_for("a run", lambda: self.node.call("POST", f"{DEFAULT}/claims", claim)["runs"])
            lease = {"run": run["run"], "token": run["token"]}
            stored = {**lease, "steps": [{"step": "charge", "key": "5d"}]}
            self.node.call("POST", f"{DEFAULT}/steps", {"worker": "w", "runs": [stored]})
            self.node.complete(DEFAULT, "w", [lease], result)
            retried = self.node.call("POST", f"{DEFAULT}/runs/{run_id}/retry")
            self.assertEqual(warnings(retried), expected)
            run_id = retried["run"]
