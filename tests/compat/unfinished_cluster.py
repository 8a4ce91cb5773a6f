"""What a cluster has accepted before all its nodes were killed, under the rule of `unfinished.py`."""

from support.harness import wait_for
from unfinished import Delayed, Namespace, queue
from unfinished_17 import Jobs
from unfinished_18 import Functions


class Acknowledged(Namespace):
    """Writes that all three nodes have, and later ones that only two have. Time does not change them."""

    def start_with_all(self) -> None:
        self.node.call("PUT", self.path)
        self.put("mail", queue("mail"), payload="first version")
        self.submit("mail", "done")
        self.submit("mail", "with all")
        Jobs(self.node, f"{self.name}-jobs").start()

    def start_with_majority(self) -> None:
        self.work("mail", "done")
        self.put("mail", queue("mail"), payload="second version")
        self.submit("mail", "with a majority")
        Functions(self.node, f"{self.name}-functions").start()

    def paths(self) -> list[str]:
        """What to read to see these writes."""
        runs = [f"{self.path}/runs/{run['id']}" for run in self.runs("mail")]
        lists = [f"{self.path}{suffix}/runs" for suffix in ("", "-jobs", "-functions")]
        return [f"{self.path}/tasks/mail", *runs, *lists]

    def finish(self) -> None:
        self.work("mail", "with all")
        self.work("mail", "with a majority")
        self.expect_idle()
        Jobs(self.node, f"{self.name}-jobs").finish()
        Functions(self.node, f"{self.name}-functions").finish()


class Overdue(Namespace):
    """A webhook, events and a sleeping step that come due while the cluster is down."""

    def start(self, delay: str, url: str) -> None:
        self.node.call("PUT", self.path)
        self.put("remind", {"http": {"url": url}})
        self.submit("remind", "overdue", delay=delay)
        Delayed(self.node, f"{self.name}-events").start(delay)

    def finish(self) -> None:
        wait_for("the job to start", lambda: not self.get("runs?delayed=true")["items"])
        self.node.wait_for_run(self.path, self.only_run("remind"), "succeeded")
        self.expect_idle()
        Delayed(self.node, f"{self.name}-events").finish()
