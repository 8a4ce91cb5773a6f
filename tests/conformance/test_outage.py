"""The only node is away while a job ends, and comes back after the job's timeout."""

import threading
import time

import pytest

from scenario import ClusterCase, available_languages, results
from support.harness import BINARY, DEADLINE_SECONDS
from worker import SDKS

TIMEOUT_SECONDS = 15


@pytest.mark.long
class Outage(ClusterCase):
    size = 1

    def setUp(self):
        languages = max(len(available_languages(SDKS)), 1)
        self.all_ready = threading.Barrier(languages, timeout=DEADLINE_SECONDS)
        self.all_started = threading.Barrier(languages, self.nodes[0].kill, timeout=DEADLINE_SECONDS)
        self.all_ended = threading.Barrier(languages, self.restart_late, timeout=DEADLINE_SECONDS)

    def restart_late(self):
        time.sleep(TIMEOUT_SECONDS)
        self.nodes[0].start(BINARY)
        self.nodes[0].wait_until_ready()

    def test_work_that_has_ended_in_time_does_not_run_again(self):
        self.side_by_side(self.work_through_the_outage, SDKS)

    def work_through_the_outage(self, scenario):
        scenario.put_task(timeout=f"{TIMEOUT_SECONDS}s")
        worker = scenario.start_worker()
        scenario.ended(scenario.trigger("echo"))
        self.all_ready.wait()
        run = scenario.trigger_held("wait")
        worker.wait_for_event("start", run)
        self.all_started.wait()
        scenario.let_finish()
        worker.wait_for_event("end", run)
        self.all_ended.wait()
        self.assertEqual(results(scenario.ended(run)), ["succeeded"])
