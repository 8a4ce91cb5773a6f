"""The other conformance tests, behind HAProxy."""

from haproxy import BehindHaproxy

# Relative, because the Python SDK's tests have modules with the same names.
from . import (
    test_confirm,
    test_functions,
    test_handlers,
    test_leader_kill,
    test_leases,
    test_outage,
    test_recovery,
    test_sync,
    test_typed_jobs,
)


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


class LeaderKill(BehindHaproxy, test_leader_kill.LeaderKill):
    pass


class Leases(BehindHaproxy, test_leases.Leases):
    pass


class Outage(BehindHaproxy, test_outage.Outage):
    pass


class Recovery(BehindHaproxy, test_recovery.Recovery):
    pass


class Sync(BehindHaproxy, test_sync.Sync):
    pass


class TypedJobs(BehindHaproxy, test_typed_jobs.TypedJobs):
    pass
