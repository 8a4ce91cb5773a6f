"""If a node does not know a field, the worker says to upgrade it, and keeps trying at a slow pace."""

from functions import FunctionScenario, run
from scenario import ClusterCase, only_in, results
from support.harness import wait_for
from worker import SDKS

in_each_sdk = only_in(*SDKS)
ADVICE = "needs nodes of its own release or later"
REFUSALS = 6
SHORTEST_PAUSE = 0.1
"""In seconds, on average."""


def whole_request(kind):
    return lambda call: [call.request] if call.kind == kind else []


def each_result(call):
    return call.request["runs"] if call.kind == "completions" else call.request.get("completions")


def each_step(call):
    return call.request["runs"] if call.kind == "steps" else []


class UnknownField(ClusterCase):
    size = 1

    def scenario(self, language):
        return FunctionScenario(language, self.nodes, self.peers)

    def upgrade_after_refusals(self, s, worker, kind):
        """The first two calls may be a claim with results and its repeat, between which a worker does not pause."""
        earlier = len(s.proxy.calls(kind)) + 2
        wait_for("the refusals", lambda: len(s.proxy.calls(kind)) >= earlier + REFUSALS)
        wait_for("the advice", lambda: ADVICE in worker.stderr.read_text())
        calls = s.proxy.calls(kind)[earlier:]
        self.assertGreater(calls[-1].received_at - calls[0].received_at, (len(calls) - 1) * SHORTEST_PAUSE)
        s.proxy.unknown_field = None

    def assert_succeeded_once(self, s, worker, runs):
        self.assertEqual([results(s.ended(one)) for one in runs], [["succeeded"]] * len(runs))
        self.assertCountEqual(worker.events("start"), [(one, 1) for one in runs])

    @in_each_sdk
    def test_a_refused_claim_is_repeated(self, s):
        s.proxy.unknown_field = whole_request("claims")
        function = s.start()
        worker = s.work()
        self.upgrade_after_refusals(s, worker, "claims")
        self.assert_succeeded_once(s, worker, [function.id])

    @in_each_sdk
    def test_the_result_of_a_refused_request_is_kept(self, s):
        s.proxy.unknown_field = whole_request("completions")
        function = s.start()
        worker = s.work()
        self.upgrade_after_refusals(s, worker, "completions")
        self.assert_succeeded_once(s, worker, [function.id])

    @in_each_sdk
    def test_refused_results_are_kept_and_keep_a_backlog_waiting(self, s):
        runs = [s.start().id for _ in range(12)]
        # By then, claims carry the results.
        s.proxy.unknown_field = lambda call: [one for one in each_result(call) or () if one["run"] not in runs[:4]]
        worker = s.work(concurrency=1)
        self.upgrade_after_refusals(s, worker, "completions")
        self.assert_succeeded_once(s, worker, runs)
        self.assertLessEqual(len({one["run"] for one in s.proxy.completions() if "novelty" in one}), 3)

    @in_each_sdk
    def test_the_refused_result_of_a_step_is_kept(self, s):
        s.proxy.unknown_field = each_step
        function = s.start(run("charge", 5))
        worker = s.work()
        self.upgrade_after_refusals(s, worker, "steps")
        self.assert_succeeded_once(s, worker, [function.id])
        self.assertEqual((function.output(), function.bodies()), ([5], ["charge"]))
