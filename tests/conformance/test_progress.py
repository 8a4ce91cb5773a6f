"""Progress and its data: readable while a job runs, and kept through a function's waits and after the end."""

import time

from functions import FunctionScenario, progress, run, wait
from scenario import ClusterCase, in_every_language, only_in
from support.harness import wait_for
from worker import ASYNCIO, LANGUAGES

LONGEST_LEASE = 60
"""Seconds. A worker renews it after a third of that."""


def shown(view):
    return view.get("progress"), view.get("progress_data")


def wait_for_progress(scenario, job, fraction, data):
    wait_for(f"a progress of {fraction} with {data}", lambda: shown(scenario.get(job)) == (fraction, data))


class Jobs(ClusterCase):
    size = 1

    @in_every_language
    def test_each_change_is_readable_while_the_handler_blocks(self, scenario):
        page = {"page": 1, "title": 'é "\\ <🔔>'}
        largest = "é" * 511
        reports = [
            {"fraction": 0.25, "data": page, "file": str(scenario.directory / "first")},
            {"fraction": 0.25, "data": largest, "file": str(scenario.directory / "second")},
            {"fraction": 0.75, "file": str(scenario.directory / "third")},
        ]
        job = scenario.trigger("progress", reports=reports)
        scenario.start_worker(lease=LONGEST_LEASE).wait_for_event("start", job)
        started_at = time.monotonic()
        for gate, fraction, data in (("first", 0.25, page), ("second", 0.25, largest), ("third", 0.75, largest)):
            wait_for_progress(scenario, job, fraction, data)
            scenario.let_finish(gate)
        # It takes about two seconds. Three renewals would take the whole lease.
        self.assertLess(time.monotonic() - started_at, LONGEST_LEASE * 0.75)
        self.assertEqual(shown(scenario.ended(job)), (1, largest))

    @in_every_language
    def test_the_last_change_is_stored_with_the_result(self, scenario):
        reports = [{"fraction": 0.25, "data": "reading"}, {"fraction": 0.5, "data": "writing"}, {"fraction": 0.75}]
        succeeding = scenario.trigger("progress", reports=reports)
        failing = scenario.trigger("progress", reports=reports, fatal=True)
        silent = scenario.trigger("progress", reports=[])
        scenario.start_worker(lease=LONGEST_LEASE)
        self.assertEqual(shown(scenario.ended(succeeding)), (1, "writing"))
        self.assertEqual(shown(scenario.ended(failing, "failed")), (0.75, "writing"))
        self.assertEqual(shown(scenario.ended(silent)), (None, None))


class Functions(ClusterCase):
    size = 1

    def scenario(self, language):
        return FunctionScenario(language, self.nodes, self.peers)

    @only_in(*LANGUAGES, ASYNCIO)
    def test_progress_survives_waits_and_a_replay_does_not_turn_it_back(self, s):
        s.work(lease=LONGEST_LEASE)
        function = s.start(
            progress(0.25, "started"),
            run("parse", do="nest", steps=[progress(0.5, "parsed")]),
            wait("review"),
            wait("approve"),
            progress(0.75, "approved"),
            wait("publish"),
        )
        waits = {"review": (0.5, "parsed"), "approve": (0.5, "parsed"), "publish": (0.75, "approved")}
        for name, expected in waits.items():
            self.assertEqual(shown(function.parked_at(name)), expected, name)
            function.post(f"steps/{name}/signal")
        self.assertEqual(shown(function.ended()), (1, "approved"))
