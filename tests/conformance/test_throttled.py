"""`Throttled` costs no attempt. It delays its own run, and with a breaker also the other runs of its key."""

from datetime import datetime, timedelta

from functions import FunctionScenario, ignore, run
from scenario import ClusterCase, in_every_language, only_in, results
from support.harness import DEFAULT, wait_for
from worker import ASYNCIO, LANGUAGES

HOUR_MS = 3_600_000
ONE_ATTEMPT = {"max_attempts": 1}


class ThrottledCase(ClusterCase):
    size = 1

    def assert_waits_an_hour(self, scenario, job):
        wait_for("the release", lambda: scenario.get(job).get("retry_at"))
        waiting = scenario.ended(job, "pending")
        delay = datetime.fromisoformat(waiting["retry_at"]) - datetime.fromisoformat(waiting["fired_at"])
        self.assertGreaterEqual(delay, timedelta(hours=1))

    def wait_until_held(self, scenario, job):
        wait_for("the breaker", lambda: scenario.node.get(f"{DEFAULT}/runs/{job}/why")["why"] == "breaker_open")


class Jobs(ThrottledCase):
    @in_every_language
    def test_it_costs_no_attempt_and_delays_no_other_run(self, scenario):
        scenario.put_task(retry=ONE_ATTEMPT)
        worker = scenario.start_worker()
        self.assert_waits_an_hour(scenario, scenario.trigger_held("throttle", "never", ms=HOUR_MS))
        job = scenario.trigger_held("throttle", ms=50)
        wait_for("three starts", lambda: worker.events("start").count((job, 1)) >= 3)
        scenario.let_finish()
        ended = scenario.ended(job)
        self.assertEqual(ended["output"], {"attempt": 1})
        self.assertNotIn("failed", results(ended))

    @in_every_language
    def test_it_holds_the_other_runs_of_the_breakers_key(self, scenario):
        scenario.put_task(retry=ONE_ATTEMPT, breaker={"after": 5, "key": "{{ task }}/{{ payload.tenant }}"})
        worker = scenario.start_worker()
        throttled = scenario.trigger_held("throttle", ms=HOUR_MS, tenant="acme")
        self.assert_waits_an_hour(scenario, throttled)
        held = scenario.trigger("echo", tenant="acme")
        other = scenario.trigger("echo", tenant="globex")
        scenario.ended(other)
        self.wait_until_held(scenario, held)
        self.assertEqual(worker.events("start"), [(throttled, 1), (other, 1)])


class Functions(ThrottledCase):
    def scenario(self, language):
        return FunctionScenario(language, self.nodes, self.peers)

    @only_in(*LANGUAGES, ASYNCIO)
    def test_a_step_can_be_throttled(self, s):
        s.define(s.task, durable={}, retry=ONE_ATTEMPT, breaker={"after": 5})
        s.work()
        throttled = s.start(ignore(run("embed", do="throttle")), run("store"))
        self.assert_waits_an_hour(s, throttled.id)
        held = s.start(run("embed"))
        self.wait_until_held(s, held.id)
        self.assertEqual((throttled.bodies(), held.bodies()), (["embed"], []))
