"""The other conformance tests, behind HAProxy."""

from haproxy import BehindHaproxy

# Relative, because the Python SDK's tests have modules with the same names.
from . import (
    test_ahead,
    test_confirm,
    test_functions,
    test_handlers,
    test_large,
    test_leader_kill,
    test_leases,
    test_logs,
    test_outage,
    test_progress,
    test_recovery,
    test_results,
    test_sharing,
    test_sync,
    test_throttled,
    test_typed_jobs,
)


class Ahead(BehindHaproxy, test_ahead.Ahead):
    pass


class CleanStops(BehindHaproxy, test_confirm.CleanStops):
    pass


class Confirm(BehindHaproxy, test_confirm.Confirm):
    pass


class FunctionRules(BehindHaproxy, test_functions.Rules):
    pass


class FunctionWorkers(BehindHaproxy, test_functions.Workers):
    pass


class Handlers(BehindHaproxy, test_handlers.Handlers):
    pass


class LargeFunctions(BehindHaproxy, test_large.Functions):
    pass


class LargeJobs(BehindHaproxy, test_large.Jobs):
    pass


class LeaderKill(BehindHaproxy, test_leader_kill.LeaderKill):
    pass


class Leases(BehindHaproxy, test_leases.Leases):
    pass


class Logs(BehindHaproxy, test_logs.Logs):
    pass


class Outage(BehindHaproxy, test_outage.Outage):
    pass


class ProgressOfFunctions(BehindHaproxy, test_progress.Functions):
    pass


class ProgressOfJobs(BehindHaproxy, test_progress.Jobs):
    pass


class Recovery(BehindHaproxy, test_recovery.Recovery):
    pass


class Results(BehindHaproxy, test_results.Results):
    pass


class Sharing(BehindHaproxy, test_sharing.Sharing):
    pass


class Sync(BehindHaproxy, test_sync.Sync):
    pass


class ThrottledFunctions(BehindHaproxy, test_throttled.Functions):
    pass


class ThrottledJobs(BehindHaproxy, test_throttled.Jobs):
    pass


class TypedJobs(BehindHaproxy, test_typed_jobs.TypedJobs):
    pass
