"""Work of feature level 19 that one build starts and another must finish, under the rule of `unfinished.py`."""

import json

from support.harness import wait_for
from unfinished import WORKER, Namespace, expect_equal, queue, step
from unfinished_17 import undoable
from unfinished_18 import ONCE, Attempt, Worker, work_id


class Messages(Worker):
    """Durable functions with queued or kept signals, and with a person's corrections. Time does not change them."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_queued()
        self.start_listening()
        self.start_kept()
        self.start_replaced()
        self.start_rejected()

    def finish(self) -> None:
        self.finish_queued()
        self.finish_listening()
        self.finish_kept()
        self.finish_replaced()
        self.finish_rejected()
        self.expect_idle()

    def begin(self, task: str) -> Attempt:
        self.put(task, queue(task), durable={}, retry=ONCE)
        self.submit(task, None)
        return Attempt(self, task)

    def fail(self, attempt: Attempt) -> None:
        attempt.end("fail", error="out of stock", retry="never")
        self.expect_end(attempt.lease["run"], None, "failed")

    def succeed(self, attempt: Attempt) -> None:
        attempt.end("succeed")
        self.expect_end(attempt.lease["run"], None)

    def resume(self, task: str) -> Attempt:
        self.retry(self.only_run(task))
        return Attempt(self, task)

    def message(self, task: str, text: str) -> None:
        self.call("POST", f"runs/{self.only_run(task)}/steps/message/signal", {"output": text, "key": text})

    def start_queued(self) -> None:
        """The function has taken one message, and waits for `approve`. Two more messages are queued."""
        attempt = self.begin("queued")
        for text in ("a", "b", "c"):
            self.message("queued", text)
        attempt.store("first", signal={"name": "message"})
        attempt.store("approve", signal={})
        attempt.end("release")

    def finish_queued(self) -> None:
        for text in ("a", "c", "d"):
            self.message("queued", text)
        self.signal(self.only_run("queued"), "approve", True)
        attempt = Attempt(self, "queued")
        waits = [attempt.store(name, signal={"name": "message"}) for name in ("first", "second", "third", "fourth")]
        expect_equal([wait.get("output") for wait in waits], ["a", "b", "c", "d"], "the messages, without repeats")
        self.succeed(attempt)

    def start_listening(self) -> None:
        attempt = self.begin("listening")
        attempt.store("first", signal={"name": "message"})
        attempt.end("release")

    def finish_listening(self) -> None:
        self.message("listening", "a")
        attempt = Attempt(self, "listening")
        expect_equal(attempt.store("first", signal={"name": "message"})["output"], "a", "the awaited message")
        self.succeed(attempt)

    def start_kept(self) -> None:
        """The function has failed before it took an early signal."""
        attempt = self.begin("kept")
        self.signal(self.only_run("kept"), "address", "Main Street")
        self.fail(attempt)

    def finish_kept(self) -> None:
        attempt = self.resume("kept")
        expect_equal(attempt.store("address", signal={})["output"], "Main Street", "the signal for the failed run")
        self.succeed(attempt)

    def start_replaced(self) -> None:
        """The function has failed at a signal, which a person has replaced."""
        attempt = self.begin("replaced")
        run = self.only_run("replaced")
        self.signal(run, "amount", "seven")
        attempt.store("amount", signal={})
        self.fail(attempt)
        self.call("POST", f"runs/{run}/settle", {"step": "amount", "made": True, "output": 7})

    def finish_replaced(self) -> None:
        attempt = self.resume("replaced")
        attempt.expect_stored(amount={"output": 7})
        self.succeed(attempt)

    def start_rejected(self) -> None:
        """A person has made the failure of a step final, so that the retry cleans up."""
        attempt = self.begin("rejected")
        run = self.only_run("rejected")
        attempt.store("ship", doubt="connection reset")
        self.fail(attempt)
        self.call("POST", f"runs/{run}/settle", {"step": "ship", "made": False})
        self.call("POST", f"runs/{run}/steps/ship/reject", {"reason": "sold out"})

    def finish_rejected(self) -> None:
        attempt = self.resume("rejected")
        attempt.expect_stored(ship={"state": "failed", "handled": True})
        self.succeed(attempt)


class Failures(Worker):
    """Failures whose kind decides what is in doubt, and the retries that follow. Time does not change them."""

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.start_kinds()
        self.start_error_with_undo()
        self.start_success_in_doubt()
        self.start_wait_behind_undo()

    def finish(self) -> None:
        self.finish_kinds()
        self.finish_error_with_undo()
        self.finish_success_in_doubt()
        self.finish_wait_behind_undo()
        self.expect_idle()

    def fail_as(self, name: str, kind: str) -> None:
        self.node.complete(self.path, WORKER, self.claim(name), {"result": "fail", "error": "no luck", "failure": kind})

    def start_kinds(self) -> None:
        self.put("job", queue("jobs"), retry=ONCE)
        for kind in ("error", "refused", "unknown", "stopped"):
            run = self.submit("job", kind)
            self.fail_as("jobs", kind)
            self.expect_end(run, None, "failed")

    def finish_kinds(self) -> None:
        runs = [self.get(f"runs/{one['id']}") for one in self.get("runs?task=job&state=failed")["items"]]
        in_doubt = {run["payload"]: run.get("in_doubt", 0) for run in runs}
        expect_equal(in_doubt, {"error": 0, "refused": 0, "unknown": 1, "stopped": 0}, "the jobs in doubt")
        [unknown] = (run for run in runs if run["payload"] == "unknown")
        self.retry(unknown["id"])
        expect_equal(work_id(self.work("jobs", "unknown")), work_id(unknown), "the id of a job that is sent again")

    def start_error_with_undo(self) -> None:
        """An ordinary error has left a step in doubt, because it has an undo."""
        run = self.launch("sale", {"charge": {**undoable("sale", "charge"), "retry": ONCE}}, 30)
        self.fail_as("sale", "error")
        self.expect_end(run, None, "failed")

    def finish_error_with_undo(self) -> None:
        run = self.only_run("sale")
        [charge] = self.get(f"runs/{run}")["unsettled"]
        retry = self.retry(run)
        expect_equal(work_id(self.work("sale", "charge")), charge["work_id"], "the id of a step that is sent again")
        self.expect_end(retry, None)

    def start_success_in_doubt(self) -> None:
        """A workflow has succeeded, and its optional step is in doubt."""
        steps = {"pay": undoable("order", "pay"), "mail": step("order", "'mail'", "pay", optional=True, retry=ONCE)}
        run = self.launch("order", steps, 30)
        self.work("order", "pay")
        self.fail_as("order", "unknown")
        self.expect_end(run, None)

    def finish_success_in_doubt(self) -> None:
        run = self.only_run("order")
        self.expect_refusal("POST", f"runs/{run}/retry", "retry_refused")
        self.call("POST", f"runs/{run}/settle", {"step": "mail", "made": True})
        expect_equal(self.get(f"runs/{run}").get("in_doubt", 0), 0, "the steps in doubt after the settlement")

    def start_wait_behind_undo(self) -> None:
        """A retry is running. The approval of the first run was for a result that has been undone."""
        steps = {
            "hold": undoable("trip", "hold"),
            "approve": {"signal": {}, "needs": ["hold"]},
            "book": step("trip", "steps.approve.output", "approve"),
        }
        run = self.launch("trip", steps, 30)
        self.work("trip", "hold")
        self.wait_for_step(run, "approve", "running")
        self.signal(run, "approve", "ann")
        self.work("trip", "ann", fail=True)
        self.work("trip", {"undo": "hold", "amount": 30})
        self.expect_end(run, None, "failed")
        self.retry(run)
        self.wait_until_queued("trip")

    def finish_wait_behind_undo(self) -> None:
        retry = self.runs("trip")[0]["id"]
        self.work("trip", "hold")
        self.wait_for_step(retry, "approve", "running")
        self.signal(retry, "approve", "bob")
        self.work("trip", "bob")
        self.expect_end(retry, None)


class Deletion(Namespace):
    """A task whose jobs take several log entries to delete."""

    JOBS = 4000
    BATCH = 1000

    def start(self) -> None:
        self.node.call("PUT", self.path)
        self.put("mail", queue("mail"))
        body = "\n".join([json.dumps({"task": "mail", "payload": 1})] * self.BATCH).encode()
        headers = {"content-type": "application/x-ndjson"}
        for _ in range(self.JOBS // self.BATCH):
            self.node.call("POST", f"{self.path}/tasks/-/trigger:batch", body, headers)
        self.wait_until_queued("mail", self.JOBS)

    def delete(self) -> None:
        self.node.send("DELETE", f"{self.path}/tasks/mail?runs=cancel")

    def is_recorded(self) -> bool:
        return bool(self.get("tasks/mail")["state"] == "deleted")

    def finish(self) -> None:
        """The leader cancels the rest unasked, and frees the task's name."""
        definition = {"target": queue("mail")}
        wait_for("the name to be free", lambda: self.node.send("PUT", f"{self.path}/tasks/mail", definition)[0] == 201)
        self.expect_idle()
        self.submit("mail", "new")
        self.work("mail", "new")
