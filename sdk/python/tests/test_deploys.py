"""Three versions of a shop follow each other by the guide, while orders wait at every step."""

from collections import Counter
from dataclasses import make_dataclass

from campanile import App
from sdk_support import Case, wait
from support.harness import wait_for

CHANGED = {1: [], 2: ["charge", "approve", "delivered", "rate"], 3: ["charge", "approve", "delivered", "rate", "hold"]}


class Deploys(Case):
    def deploy(self, version):
        """Version 2 adds a field and appends steps. Version 3 inserts a step."""
        app = App(self.endpoint, name="shop", queue="q", **self.options)
        self.addCleanup(app.client.close)
        order_type = make_dataclass("Order", [("id", int), ("note", str, "")][: 1 if version == 1 else 2])

        def do(what, _, key):
            self.effects.setdefault(key, what)

        @app.task(name="fulfil", durable={"calls": ["ship"]}, changed=CHANGED[version], retry={"max_attempts": 1})
        def fulfil(order: order_type, job):
            job.steps.run("charge", do, f"charge {order.id}", order)
            job.steps.wait("approve")
            if version >= 3:
                job.steps.run("hold", do, f"hold {order.id}", None)
            job.steps.call("parcel", "ship", order.id)
            job.steps.wait("delivered")
            if version >= 2:
                job.steps.sleep("rest", 0.01)
                job.steps.run("survey", do, f"survey {order.id}", None)
                job.steps.wait("rate")

        app.sync()
        worker = app.worker(name=f"v{version}")
        thread = self.start(worker)
        wait_for("the worker", lambda: f"v{version}" in [one["name"] for one in self.client.list_workers()["items"]])
        return lambda: (worker.drain(5), self.join(thread))

    def waiting_step(self, run):
        """Returns the step at which a run waits, or `None` if it has succeeded."""

        def look():
            view = self.client.get_run(run)
            self.assertNotEqual(view["state"], "failed", view)
            open_steps = [step for step in self.client.list_steps(run)["items"] if step["state"] == "running"]
            return [None] if view["state"] == "succeeded" else [step for step in open_steps if step["step"] != "rest"]

        return wait_for(f"a wait of {run}", look)[0]

    def advance(self, run):
        """Takes an order past one wait. Returns whether it had one."""
        step = self.waiting_step(run)
        if step and step["step"] == "parcel":
            order = self.runs.index(run)
            self.parcels[order].set()
            self.ended(step["run"])
        elif step:
            self.client.signal_step(run, step["step"])
        return bool(step)

    def advance_all_and_order(self):
        for run in self.runs:
            self.advance(run)
        self.runs.append(self.client.trigger("fulfil", {"id": len(self.runs)})["run"])
        return [step["step"] for step in map(self.waiting_step, self.runs) if step]

    def test_no_order_fails_and_nothing_is_done_twice(self):
        self.effects = {}
        self.runs = []
        warehouse = App(self.endpoint, name="warehouse", queue="parcels", **self.options)
        self.addCleanup(warehouse.client.close)

        @warehouse.task(name="ship")
        def ship(order, job):
            wait(self.parcels[order])
            self.effects.setdefault(job.occurrence, f"ship {order}")

        warehouse.sync()
        self.start(warehouse.worker(concurrency=8))
        self.parcels = [self.gate() for _ in range(8)]
        stop_old = self.deploy(1)
        for _ in range(2):
            self.advance_all_and_order()
        for version in (2, 3):
            self.assertEqual(self.advance_all_and_order()[-3:], ["delivered", "parcel", "approve"])
            stop_new = self.deploy(version)
            for _ in range(2):
                self.advance_all_and_order()
            stop_old()
            stop_old = stop_new
        for run in self.runs:
            while self.advance(run):
                pass
        counts = Counter(self.effects.values())
        self.assertEqual(set(counts.values()), {1})
        self.assertLessEqual({f"{what} {order}" for what in ("charge", "ship") for order in range(8)}, set(counts))
