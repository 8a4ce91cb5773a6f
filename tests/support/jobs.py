"""A test case for jobs: a namespace with a queue task `mail`, and a worker that the test drives."""

from support.case import SharedCase
from support.harness import unique, wait_for

SUCCEED = {"result": "succeed"}
GIVE_UP = {"result": "fail", "error": "boom", "retry": "never"}


def lease_of(run):
    return {"run": run["run"], "token": run["token"]}


class JobCase(SharedCase):
    def setUp(self):
        super().setUp()
        self.trigger_path = f"{self.path}/tasks/mail/trigger"
        self.put("mail")

    def submit(self, payload=None, headers=None, **fields):
        body = fields if payload is None else {"payload": payload, **fields}
        return self.node.call("POST", self.trigger_path, body, headers)

    def batch(self, lines, headers=None, task="mail"):
        return self.send_batch(f"tasks/{task}/trigger", lines, headers)

    def submit_all(self, lines):
        _, answers = self.batch(lines)
        return [answer["job"]["run"] for answer in answers]

    def run_of(self, run_id):
        return self.node.get(f"{self.path}/runs/{run_id}")

    def find(self, query):
        return [run["id"] for run in self.node.get(f"{self.path}/runs?limit=1000&{query}")["items"]]

    def claim(self, most=1, worker="w", **fields):
        claim = {"worker": worker, "claim_id": unique(), "queues": ["q"], "max": most, "lease": "5m", **fields}
        return self.node.call("POST", f"{self.path}/claims", claim)["runs"]

    def take(self, count=1, **fields):
        """Waits until the worker holds this many runs."""
        runs = []
        wait_for(
            "runs",
            lambda: runs.extend(self.claim(min(count - len(runs), 100), wait="1s", **fields)) or len(runs) == count,
        )
        return runs

    def start_runs(self, count=1, **fields):
        """Like `take`, and sends their first heartbeat, so that their leases last."""
        runs = self.take(count, **fields)
        self.call("POST", "heartbeats", {"worker": "w", "runs": [lease_of(run) for run in runs]})
        return runs

    def finish(self, runs, result, worker="w"):
        for start in range(0, len(runs), 100):
            self.node.complete(self.path, worker, [lease_of(run) for run in runs[start : start + 100]], result)

    def work(self, count, result):
        """Claims and ends this many runs, and returns their ids."""
        ids = []
        while len(ids) < count:
            runs = self.take(min(100, count - len(ids)))
            self.finish(runs, result)
            ids += [run["run"] for run in runs]
        return ids

    def dead_letters(self):
        return sorted(run["id"] for run in self.node.items(f"{self.path}/queues/q/dead"))

    def set_quota(self, **quota):
        self.node.call("PUT", self.path, {"quota": quota})

    def refused(self, code, method, path, body=None, headers=None):
        _, problem = self.node.send(method, path, body, headers)
        self.assertEqual(problem.get("code"), code, problem)
        return problem
