"""The API's requests and responses, as dictionaries. A newer node may add fields and enum values.

Generated from the OpenAPI document by `make generate`. Do not edit.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Literal, NotRequired, TypedDict


class AbsentWorker(TypedDict):
    reason: Absence
    worker: str


class AddNode(TypedDict):
    """The body of `POST /v1/cluster/nodes`."""

    id: NodeId
    peer: str
    """The `host:port` of the node's peer listener."""
    votes: NotRequired[bool]
    """Whether the node votes. A non-voting node has all the data and delivers runs, but writes do not wait for
    it."""


class AlertConditionAnomaly(TypedDict):
    """A task's latest successful run was far slower or faster than those before it."""

    anomaly: Anomaly
    """A task's latest successful run was far slower or faster than those before it."""


class AlertConditionApprovalWaiting(TypedDict):
    """A step has waited this long for a signal."""

    approval_waiting: Millis
    """A step has waited this long for a signal."""


class AlertConditionConsecutiveFailures(TypedDict):
    """This many runs of a task have failed since its last success."""

    consecutive_failures: int
    """This many runs of a task have failed since its last success."""


class AlertConditionFailureRate(TypedDict):
    """A share of a task's latest runs has failed."""

    failure_rate: FailureRate
    """A share of a task's latest runs has failed."""


class AlertConditionHookRefusals(TypedDict):
    """Within this time, a hook has refused a request."""

    hook_refusals: Millis
    """Within this time, a hook has refused a request."""


class AlertConditionLateness(TypedDict):
    """A task's latest occurrence fired more than this long after it was due."""

    lateness: Millis
    """A task's latest occurrence fired more than this long after it was due."""


class AlertConditionMissed(TypedDict):
    """`true`: an occurrence was missed, and no later one has fired on time."""

    missed: bool
    """`true`: an occurrence was missed, and no later one has fired on time."""


class AlertConditionNoSuccessFor(TypedDict):
    """An active task has had no successful run for this long."""

    no_success_for: Millis
    """An active task has had no successful run for this long."""


class AlertConditionNodeDown(TypedDict):
    """A node has been down for this long."""

    node_down: Millis
    """A node has been down for this long."""


class AlertConditionNotFinishedWithin(TypedDict):
    """A run has not finished this long after it was due."""

    not_finished_within: Millis
    """A run has not finished this long after it was due."""


class AlertConditionNotStartedWithin(TypedDict):
    """A run has not started this long after it was due."""

    not_started_within: Millis
    """A run has not started this long after it was due."""


class AlertConditionProblems(TypedDict):
    """`true`: `campanile doctor` would report a problem, a low disk, or a certificate or token that expires
    soon."""

    problems: bool
    """`true`: `campanile doctor` would report a problem, a low disk, or a certificate or token that expires
    soon."""


class AlertConditionQueueAge(TypedDict):
    """A run has waited in a queue for this long."""

    queue_age: Millis
    """A run has waited in a queue for this long."""


class AlertConditionSourceFaults(TypedDict):
    """A source is failing or, within this time, has had a gap or has rejected a message."""

    source_faults: Millis
    """A source is failing or, within this time, has had a gap or has rejected a message."""


class AlertConditionUnfiredEvents(TypedDict):
    """Within this time, an event did not fire a task because of a filter's error, a quota or a loop."""

    unfired_events: Millis
    """Within this time, an event did not fire a task because of a filter's error, a quota or a loop."""


class AlertConditionUnsettled(TypedDict):
    """`true`: a job or a workflow run has ended with work in doubt, or owes an undo."""

    unsettled: bool
    """`true`: a job or a workflow run has ended with work in doubt, or owes an undo."""


class AlertConditionWorkerLost(TypedDict):
    """A machine is lost, and has been silent for this long. One that has signed off is not lost."""

    worker_lost: Millis
    """A machine is lost, and has been silent for this long. One that has signed off is not lost."""


AlertMail = TypedDict(
    "AlertMail",
    {
        "ehlo": "NotRequired[str | None]",
        "from": "str",
        "oauth2": "NotRequired[ClientCredentials | None]",
        "password": "NotRequired[str | None]",
        "plaintext": "NotRequired[bool]",
        "to": "list[str]",
        "username": "NotRequired[str | None]",
    },
)
"""The sender and the recipients of mail, and how the server is used."""


class AlertReceiver(TypedDict):
    """Where a rule's notifications are posted."""

    body: NotRequired[Json | None]
    format: NotRequired[AlertFormat]
    group: NotRequired[Millis | None]
    headers: NotRequired[Mapping[str, str | AlertReceiverHeadersValue]]
    """Credentials must be references to secrets, as in `Bearer {{ secrets.NAME }}`."""
    mail: NotRequired[AlertMail | None]
    other_urls: NotRequired[list[str]]
    """The other members of an Alertmanager cluster."""
    rate: NotRequired[Rate | None]
    url: str
    """It may be `{{ secrets.NAME }}`, or have that in its path and its query. For mail, `smtp://HOST:PORT`, or
    `smtps://` for a server that starts with TLS."""


class AlertReceiverHeadersValue(TypedDict):
    secret: str


AlertRuleView = TypedDict(
    "AlertRuleView",
    {
        "for": "NotRequired[Millis | None]",
        "labels": "NotRequired[BTreeMap]",
        "match": "NotRequired[AlertSelector]",
        "notify": "NotRequired[AlertReceiver | None]",
        "when": "AlertCondition",
        "alerts": "list[AlertView]",
        "error": "NotRequired[str | None]",
        "firing": "int",
        "given_up": "NotRequired[GivenUp | None]",
        "name": "str",
        "silenced_until": "NotRequired[Timestamp | None]",
        "unsent": "NotRequired[int]",
    },
)
"""A rule and its state."""


class AlertSelector(TypedDict):
    """Limits a rule to some tasks or to one queue. Without it, the rule watches all of the namespace."""

    labels: NotRequired[BTreeMap]
    """A task must have all of these labels."""
    queue: NotRequired[str | None]
    """The queue for `queue_age`. For other conditions, the queue of a task's target."""
    task: NotRequired[str | None]
    """The name of a task."""


AlertSpec = TypedDict(
    "AlertSpec",
    {
        "for": "NotRequired[Millis | None]",
        "labels": "NotRequired[BTreeMap]",
        "match": "NotRequired[AlertSelector]",
        "notify": "NotRequired[AlertReceiver | None]",
        "when": "AlertCondition",
    },
)
"""A rule. It has one alert for each task, queue, node, source or hook that meets its condition."""

AlertSpecSentBack = TypedDict(
    "AlertSpecSentBack",
    {
        "for": "NotRequired[Millis | None]",
        "labels": "NotRequired[BTreeMap]",
        "match": "NotRequired[AlertSelector]",
        "notify": "NotRequired[AlertReceiver | None]",
        "when": "AlertCondition",
        "name": "NotRequired[Any]",
        "firing": "NotRequired[Any]",
        "alerts": "NotRequired[Any]",
        "silenced_until": "NotRequired[Any]",
        "unsent": "NotRequired[Any]",
        "error": "NotRequired[Any]",
        "given_up": "NotRequired[Any]",
    },
)
"""A rule. It has one alert for each task, queue, node, source or hook that meets its condition."""


class AlertTest(TypedDict):
    """The result of sending a test notification."""

    delivered: bool
    """Whether the receiver has accepted it."""
    error: NotRequired[str | None]
    warnings: NotRequired[list[Warning]]


class AlertView(TypedDict):
    """An alert about a task, a queue, a node, a worker, a source, a hook or a problem."""

    hook: NotRequired[str | None]
    node: NotRequired[NodeId | None]
    problem: NotRequired[str | None]
    queue: NotRequired[str | None]
    since: Timestamp
    source: NotRequired[str | None]
    summary: str
    """Why the alert fired."""
    task: NotRequired[str | None]
    worker: NotRequired[str | None]


class Anomaly(TypedDict):
    deviations: NotRequired[Ratio]
    """How many deviations from the median are too many. Default: 5."""
    runs: NotRequired[int]
    """The most earlier runs to compare with. Default: 30."""


class AppTask(TypedDict):
    """A task in an app's code."""

    definition: Json
    """As in the body of a task's `PUT`."""
    former_names: NotRequired[list[str]]
    """Earlier names. Their tasks get this definition, without its schedules and triggers."""
    name: str


class AppendLogsRequest(TypedDict):
    """The body of `POST …/logs`: lines for the logs of a worker's runs."""

    runs: list[RunLines]
    worker: str


class AppendedLines(TypedDict):
    code: NotRequired[str | None]
    """The error code, if the lines were rejected; see `docs/errors/`."""
    detail: NotRequired[str | None]
    run: RunId


class ApprovalView(TypedDict):
    """A step that waits for a signal."""

    data: NotRequired[Json | None]
    fail_unless: NotRequired[str | None]
    """The step fails if this expression is false for the signal's `output`."""
    failure: NotRequired[str | None]
    """Why the run, or one above it, is going to fail whatever the answer is. A rejection lets its undos begin."""
    not_by: NotRequired[list[str]]
    """The callers whose signal `not_by_starter` refuses."""
    parents: NotRequired[list[ParentRun]]
    """For a child workflow: the runs above it, from the top down."""
    paused: NotRequired[bool]
    """The run or one above it is paused, so no step starts after the signal."""
    prompt: NotRequired[str | None]
    """The question that the step asks."""
    rejected_before: NotRequired[str | None]
    """The run or one above it retries a run that a person has rejected. This says which, who and why."""
    run: RunId
    """The workflow's run."""
    since: Timestamp
    """When the step began to wait."""
    stale: NotRequired[list[StaleResult]]
    """The results from another input that the step, or one behind it, reads."""
    step: str
    """The step's name."""
    task: str
    """The name of the workflow's task."""
    until: NotRequired[Timestamp | None]


class AttemptRecord(TypedDict):
    """The result of one attempt."""

    ended_at: Timestamp
    error: NotRequired[str]
    """What went wrong, at most `crate::base::limits::ERROR_BYTES`; empty on success."""
    node: NodeId
    """The node that made the attempt; 0 if a worker did."""
    number: int
    result: AttemptResult
    status: NotRequired[int | None]
    """The target's own status code, such as the HTTP status, if it responded."""
    token: Token


class AttemptStart(TypedDict):
    """One time that a worker started a run."""

    at: Timestamp
    attempt: int
    released: NotRequired[bool]
    """The worker gave the run back, so the attempt was not counted, and its number is used again."""
    worker: str


class AuditPage(TypedDict):
    """A page of the audit log."""

    items: list[AuditView]
    next_page_token: NotRequired[str | None]
    note: NotRequired[str | None]
    """Why new actions are not being recorded, if they are not."""


AuditView = TypedDict(
    "AuditView",
    {
        "at": "Timestamp",
        "by": "str",
        "count": "NotRequired[int]",
        "did": "str",
        "from": "NotRequired[str | None]",
        "namespace": "NotRequired[str | None]",
        "reason": "NotRequired[str | None]",
        "refused": "NotRequired[str | None]",
        "request": "NotRequired[str | None]",
        "to": "NotRequired[str]",
        "version": "NotRequired[int | None]",
    },
)
"""An action that a caller performed or was denied."""


class BackfillPreview(TypedDict):
    """What a backfill would run."""

    already_fired: int
    """How many occurrences are left out because they have fired."""
    items: list[Timestamp]
    """The occurrences that would run, oldest first."""
    unknown: int
    """How many occurrences are left out because they may have fired: retention has compacted that part of the
    ledger."""
    warnings: NotRequired[list[Warning]]


BackfillRequest = TypedDict(
    "BackfillRequest",
    {
        "again": "NotRequired[bool]",
        "failed": "NotRequired[bool]",
        "from": "Timestamp | datetime",
        "rate": "NotRequired[Rate | None]",
        "to": "NotRequired[Timestamp | datetime | None]",
    },
)
"""A request to run a task's occurrences from `from` to `to`, both included."""

BackfillView = TypedDict(
    "BackfillView",
    {
        "by": "NotRequired[str | None]",
        "created_at": "Timestamp",
        "deduplicated": "int",
        "ended_at": "NotRequired[Timestamp | None]",
        "from": "Timestamp",
        "id": "int",
        "left_out": "int",
        "rate": "Rate",
        "reason": "NotRequired[str | None]",
        "started": "int",
        "state": "BackfillState",
        "to": "Timestamp",
        "total": "int",
        "warnings": "NotRequired[list[Warning]]",
    },
)
"""A backfill and its progress."""


class BackupTarget(TypedDict):
    """Where a node writes a backup. Writing such a task requires the `cluster` permission."""

    keep: NotRequired[int]
    """After a backup, all but this many of the backups there are deleted. Default: 7."""
    keep_for: NotRequired[Millis | None]
    labels: NotRequired[BTreeMap]
    """Only nodes that have all of these labels write it."""
    to: str
    """An absolute path on the node, or `s3://BUCKET/PREFIX`."""


class BatchLineError(TypedDict):
    error: Problem
    line: int
    status: int


class BatchLineTask(TypedDict):
    line: int
    status: int
    task: TaskWritten


class BeatRequest(TypedDict):
    """The body of `POST …/heartbeats`: one heartbeat for all runs that the worker holds."""

    runs: list[BeatRun]
    worker: str


class BeatRun(TypedDict):
    checkpoint: NotRequired[Json | None]
    progress: NotRequired[Ratio | None]
    progress_data: NotRequired[Json | None]
    run: RunId
    token: Token


class Beaten(TypedDict):
    """The response to a heartbeat: one item per run, in the order of the request."""

    runs: list[BeatenRun]


class BeatenRun(TypedDict):
    code: NotRequired[str | None]
    """The error code, if the item or part of it was rejected; see `docs/errors/`."""
    expires_in: NotRequired[Millis | None]
    reason: NotRequired[str | None]
    """Why the worker must stop, or what is wrong with the item, or both."""
    run: RunId
    """`r0` if the request's item names no run."""
    state: Holding
    stop_now: NotRequired[bool]
    """With `cancel` and `expires_in`: the handler must stop at once. The run ends as cancelled with the worker's
    report, whatever that says, and holds its permits until then."""


class Breaker(TypedDict):
    """Holds back the runs with a key while their attempts keep failing, and lets one through at intervals."""

    after: int
    """The breaker opens after this many retryable failures in a row."""
    key: NotRequired[str]
    """A template: `customer-{{ payload.customer }}`. Tasks with the same key share the breaker. Default: `{{ task
    }}`."""
    probe: NotRequired[Millis]
    """While it is open, one attempt starts in each such interval. A success closes it. Default: 30 s."""


class Broadcast(TypedDict):
    """Executes each run once on every worker that claims from the target's queue and has these labels when the run
    starts. A command or handler runs on every node that can run it and has these labels. A node's labels are its
    configured ones, plus `node` with its id."""

    labels: NotRequired[BTreeMap]


class BrokerSpec(TypedDict):
    """How the nodes reach a message broker. Credentials are references to secrets: `{"secret": "NAME"}`."""

    kind: BrokerKind
    labels: NotRequired[BTreeMap]
    namespaces: NotRequired[list[str]]
    """The namespaces that may use the broker, or `*` for all. Default: `default`."""
    password: NotRequired[str | BrokerSpecPassword | None]
    sasl: NotRequired[SaslMechanism | None]
    secrets_from: NotRequired[str | None]
    """The namespace that has the secrets. Default: `default`."""
    tls: NotRequired[BrokerTls | None]
    token: NotRequired[str | BrokerSpecToken | None]
    """For NATS: a token, an NKey seed, or the contents of a credentials file."""
    url: str
    """`nats://`, `amqp://`, `mqtt://` or `kafka://`, and a host. For TLS: `tls://`, `amqps://`, `mqtts://` or
    `kafkas://`. NATS, Kafka and AMQP take several hosts, separated by commas."""
    username: NotRequired[str | None]


class BrokerSpecPassword(TypedDict):
    secret: str


class BrokerSpecSentBack(TypedDict):
    """How the nodes reach a message broker. Credentials are references to secrets: `{"secret": "NAME"}`."""

    kind: BrokerKind
    labels: NotRequired[BTreeMap]
    namespaces: NotRequired[list[str]]
    """The namespaces that may use the broker, or `*` for all. Default: `default`."""
    password: NotRequired[str | BrokerSpecSentBackPassword | None]
    sasl: NotRequired[SaslMechanism | None]
    secrets_from: NotRequired[str | None]
    """The namespace that has the secrets. Default: `default`."""
    tls: NotRequired[BrokerTls | None]
    token: NotRequired[str | BrokerSpecSentBackToken | None]
    """For NATS: a token, an NKey seed, or the contents of a credentials file."""
    url: str
    """`nats://`, `amqp://`, `mqtt://` or `kafka://`, and a host. For TLS: `tls://`, `amqps://`, `mqtts://` or
    `kafkas://`. NATS, Kafka and AMQP take several hosts, separated by commas."""
    username: NotRequired[str | None]
    name: NotRequired[Any]
    """Read-only: ignored in requests"""


class BrokerSpecSentBackPassword(TypedDict):
    secret: str


class BrokerSpecSentBackToken(TypedDict):
    """For NATS: a token, an NKey seed, or the contents of a credentials file."""

    secret: str


class BrokerSpecToken(TypedDict):
    """For NATS: a token, an NKey seed, or the contents of a credentials file."""

    secret: str


class BrokerTls(TypedDict):
    """Switches TLS on for a broker, and sets its certificates. All are in PEM."""

    ca: NotRequired[str | None]
    """The authorities that sign the broker's certificate. Default: the public ones."""
    certificate: NotRequired[str | None]
    """The certificate that the nodes present."""
    key: NotRequired[str | BrokerTlsKey | None]
    """The private key of `certificate`."""


class BrokerTlsKey(TypedDict):
    """The private key of `certificate`."""

    secret: str


class BrokerView(TypedDict):
    """A broker with its definition."""

    kind: BrokerKind
    labels: NotRequired[BTreeMap]
    namespaces: NotRequired[list[str]]
    """The namespaces that may use the broker, or `*` for all. Default: `default`."""
    password: NotRequired[str | BrokerViewPassword | None]
    sasl: NotRequired[SaslMechanism | None]
    secrets_from: NotRequired[str | None]
    """The namespace that has the secrets. Default: `default`."""
    tls: NotRequired[BrokerTls | None]
    token: NotRequired[str | BrokerViewToken | None]
    """For NATS: a token, an NKey seed, or the contents of a credentials file."""
    url: str
    """`nats://`, `amqp://`, `mqtt://` or `kafka://`, and a host. For TLS: `tls://`, `amqps://`, `mqtts://` or
    `kafkas://`. NATS, Kafka and AMQP take several hosts, separated by commas."""
    username: NotRequired[str | None]
    name: str


class BrokerViewPassword(TypedDict):
    secret: str


class BrokerViewToken(TypedDict):
    """For NATS: a token, an NKey seed, or the contents of a credentials file."""

    secret: str


class CalendarSpec(TypedDict):
    """A named set of days and windows. Its days are `weekdays` and `dates`, without `except_dates`."""

    dates: NotRequired[list[str]]
    """Days (`2026-12-25`), ranges of days (`2026-12-24/2026-12-31`) and days of every year (`12-25`)."""
    except_dates: NotRequired[list[str]]
    """Days that are taken out, written like `dates`."""
    hours: NotRequired[list[str]]
    """Limits the days to these hours, such as `09:00-17:00`. Without `weekdays` and `dates`, they apply to every
    day."""
    labels: NotRequired[Mapping[str, str]]
    time_zone: NotRequired[str | None]
    """The zone of the days and hours. Default: the zone of the schedule that uses the calendar."""
    titles: NotRequired[Mapping[str, str]]
    """Names for the entries of `dates` and `except_dates`. A response has them only with `include=titles`."""
    weekdays: NotRequired[list[str]]
    """Days of the week, such as `sat` or `mon-fri`."""
    windows: NotRequired[list[TimeWindow]]
    """Spans of time that belong to the calendar, whatever its days are."""


class CalendarSpecSentBack(TypedDict):
    """A named set of days and windows. Its days are `weekdays` and `dates`, without `except_dates`."""

    dates: NotRequired[list[str]]
    """Days (`2026-12-25`), ranges of days (`2026-12-24/2026-12-31`) and days of every year (`12-25`)."""
    except_dates: NotRequired[list[str]]
    """Days that are taken out, written like `dates`."""
    hours: NotRequired[list[str]]
    """Limits the days to these hours, such as `09:00-17:00`. Without `weekdays` and `dates`, they apply to every
    day."""
    labels: NotRequired[Mapping[str, str]]
    time_zone: NotRequired[str | None]
    """The zone of the days and hours. Default: the zone of the schedule that uses the calendar."""
    titles: NotRequired[Mapping[str, str]]
    """Names for the entries of `dates` and `except_dates`. A response has them only with `include=titles`."""
    weekdays: NotRequired[list[str]]
    """Days of the week, such as `sat` or `mon-fri`."""
    windows: NotRequired[list[TimeWindow]]
    """Spans of time that belong to the calendar, whatever its days are."""
    name: NotRequired[Any]
    """Read-only: ignored in requests"""
    version: NotRequired[Any]
    """Read-only: ignored in requests"""
    updated_at: NotRequired[Any]
    """Read-only: ignored in requests"""


class CalendarView(TypedDict):
    """A calendar with its definition."""

    dates: NotRequired[list[str]]
    """Days (`2026-12-25`), ranges of days (`2026-12-24/2026-12-31`) and days of every year (`12-25`)."""
    except_dates: NotRequired[list[str]]
    """Days that are taken out, written like `dates`."""
    hours: NotRequired[list[str]]
    """Limits the days to these hours, such as `09:00-17:00`. Without `weekdays` and `dates`, they apply to every
    day."""
    labels: NotRequired[Mapping[str, str]]
    time_zone: NotRequired[str | None]
    """The zone of the days and hours. Default: the zone of the schedule that uses the calendar."""
    titles: NotRequired[Mapping[str, str]]
    """Names for the entries of `dates` and `except_dates`. A response has them only with `include=titles`."""
    weekdays: NotRequired[list[str]]
    """Days of the week, such as `sat` or `mon-fri`."""
    windows: NotRequired[list[TimeWindow]]
    """Spans of time that belong to the calendar, whatever its days are."""
    name: str
    updated_at: Timestamp
    version: int
    """Counts the calendar's changes, from 1."""


class CalendarWritten(TypedDict):
    """The response to a write of a calendar."""

    change: Change
    name: str
    warnings: NotRequired[list[Warning]]


class CalledBy(TypedDict):
    """The step of a durable function that has started a run."""

    run: RunId
    step: str


class CatchUp(TypedDict):
    """What happens to occurrences that could not fire on time because there was no leader."""

    grace: NotRequired[Millis]
    """An occurrence that is overdue by less than this fires, whatever the policy."""
    policy: NotRequired[CatchUpPolicy]
    window: NotRequired[Millis]
    """An occurrence that is overdue by more than this is missed, whatever the policy. A definition without it gets
    366 days, or one day under `fire_all`."""


class CatchUpOptions(TypedDict):
    """What happens to occurrences that could not fire on time because there was no leader."""

    grace: NotRequired[Millis | float | timedelta]
    """An occurrence that is overdue by less than this fires, whatever the policy."""
    policy: NotRequired[CatchUpPolicy]
    window: NotRequired[Millis | float | timedelta]
    """An occurrence that is overdue by more than this is missed, whatever the policy. A definition without it gets
    366 days, or one day under `fire_all`."""


class ClaimRequest(TypedDict):
    """The body of `POST …/claims`: a worker's request for runs."""

    ahead: NotRequired[int]
    """With `confirm`: the maximum number of further runs, which wait in the worker for a slot. The node adds only
    runs that lose no more than their first attempt if the worker is killed."""
    busy: NotRequired[str | None]
    """Why the worker has no room for runs. The claim then gets none, and the reason is shown with the worker."""
    capacity: NotRequired[int | None]
    """How many runs the worker can execute at once."""
    claim_id: NotRequired[str | None]
    """Makes the claim idempotent: repeating it returns the same runs. Use a new id for each claim."""
    completions: NotRequired[list[CompleteRun]]
    """Results to report, as in `POST …/completions`. A claim that has completions or heartbeats waits only with
    `confirm`."""
    confirm: NotRequired[bool]
    """Asks to start runs without a first heartbeat: see their `confirmed`. If the worker never gets the response,
    they wait for their leases to end, and lose an attempt."""
    durable: NotRequired[bool]
    """The worker can run durable functions. Only such a claim gets a run that has stored steps."""
    grace: NotRequired[Millis | float | timedelta | None]
    handlers: NotRequired[str | None]
    """Identifies the worker's set of handlers, in at most 16 letters and digits. A run that it declines as
    `unhandled` then waits for a worker with another set."""
    heartbeats: NotRequired[list[BeatRun]]
    """Leases to confirm or renew, as in `POST …/heartbeats`."""
    labels: NotRequired[BTreeMap]
    """The worker's labels, which tasks can require."""
    lease: NotRequired[Millis | float | timedelta]
    """How long the lease lasts after each heartbeat."""
    max: NotRequired[int]
    """The maximum number of runs to return for free slots. It may be 0 with `ahead`, and the claim then never
    waits."""
    queues: list[str]
    """The queues to claim from, in order."""
    version: NotRequired[str | None]
    wait: NotRequired[Millis | float | timedelta]
    """How long to wait if no run is available."""
    worker: str
    """The worker's unique name."""
    zone: NotRequired[str | None]


class Claimed(TypedDict):
    """The response to a claim. `runs` is empty if none became available in time."""

    beat_within: Millis
    """The first heartbeat must arrive within this time. It confirms that the worker received this response; without
    it the runs return to their queues."""
    cancelled: NotRequired[list[Held]]
    """This worker's runs that were cancelled while the claim waited."""
    cluster_tag: NotRequired[str | None]
    """The first 8 digits of the cluster's id, which a restore keeps. They tell equal occurrence ids of two clusters
    apart. Present if there are runs."""
    completions: NotRequired[list[CompletedRun]]
    """One item for each of the request's completions."""
    heartbeats: NotRequired[list[BeatenRun]]
    """One item for each of the request's heartbeats."""
    order: NotRequired[WorkerOrder]
    """`pause` or `drain`, if an operator has set that mode. The worker then gets no runs."""
    refused: NotRequired[list[RefusedQueue]]
    """Requested queues that were skipped because they do not exist or the caller may not claim from them."""
    runs: list[ClaimedRun]
    timeouts: NotRequired[list[Millis]]
    """The timeout of each run, if the claim has a `grace` and the cluster has granted it."""


class ClaimedJournal(TypedDict):
    """What a worker needs to run a durable function."""

    announce: NotRequired[bool]
    """The worker is to store a `doubt` for the next step before it runs that step."""
    attempts_left: int
    """The attempts that may follow this one, unless a step is stored."""
    first_run: NotRequired[RunId | None]
    rows: int
    """How many steps are stored."""
    seed: str
    """Goes into the key of each step. Retries and restores keep it."""


class ClaimedRun(TypedDict):
    """A run that is now leased to the worker."""

    app: NotRequired[str | None]
    """The name of the app that has the task now. The worker of another app declines the run as `unhandled`."""
    attempt: int
    checkpoint: NotRequired[Json | None]
    confirmed: NotRequired[bool]
    """The claim has confirmed the run, so it may start without a heartbeat, and `expires_in` applies at once."""
    event: NotRequired[CloudEvent | None]
    expires_in: Millis
    """The time left on the lease, counted from when the request was sent."""
    journal: NotRequired[ClaimedJournal | None]
    labels: NotRequired[BTreeMap]
    """The run's own labels."""
    last_attempt: NotRequired[bool]
    """The task allows no further attempt if this one fails."""
    may_outlast: NotRequired[bool]
    """The work may go on after the lease has ended: the run starts at most once, and no limit or other run depends
    on its end. Report its result with `outlasts`."""
    occurrence: OccurrenceId
    """The run's idempotency key, the same for all attempts."""
    part: NotRequired[Part | None]
    payload: NotRequired[Json | None]
    queue: str
    run: RunId
    scheduled_at: Timestamp
    task: str
    """The task's name."""
    times_out_in: NotRequired[Millis | None]
    token: Token
    """The fencing token. Send it with every call about the run, and to any system that the run changes."""
    traceparent: NotRequired[str | None]
    """The `traceparent` of the request that caused the run (W3C Trace Context)."""
    tracestate: NotRequired[str | None]
    """The `tracestate` that came with it."""
    workflow: NotRequired[StepContext | None]


class ClientCredentials(TypedDict):
    """Authorizes a webhook with an access token from the OAuth 2.0 client credentials grant."""

    client_auth: NotRequired[ClientAuth]
    client_id: str
    client_secret: str | ClientCredentialsClientSecret
    """Hidden like `signing_secret`. It may also be `{"secret": "NAME"}`."""
    params: NotRequired[Mapping[str, str]]
    """Further parameters of the token request, such as `audience` or `resource`."""
    scope: NotRequired[str | None]
    """Scopes, separated by spaces."""
    token_url: str


class ClientCredentialsClientSecret(TypedDict):
    """Hidden like `signing_secret`. It may also be `{"secret": "NAME"}`."""

    secret: str


class CloudEvent(TypedDict):
    """A CloudEvent 1.0 in the JSON format. Other attributes are extensions."""

    data: NotRequired[Json]
    data_base64: NotRequired[str]
    """Binary data, instead of `data`"""
    datacontenttype: NotRequired[str]
    """The media type of the data"""
    id: str
    """Identifies the event, together with `source`"""
    source: str
    """Where the event happened"""
    specversion: str
    """Always `1.0`"""
    subject: NotRequired[str]
    """What the event is about"""
    time: NotRequired[str]
    """When it happened, in RFC 3339"""
    type: str
    """What has happened, such as `shop.order.placed`"""


class CloudEventPage(TypedDict):
    """A page of a namespace's recent events."""

    inbox: InboxView
    items: list[CloudEvent]
    """Each has the extensions `campanilenumber` and `campanileaccepted`."""
    next: int
    """The `from` that continues with newer events."""
    next_page_token: NotRequired[str | None]
    """Leads to older events. Absent with `from`."""


class ClusterView(TypedDict):
    """The cluster as the responding node sees it."""

    applied: int
    """The last log index that this node has applied."""
    cluster_id: str
    held: NotRequired[bool]
    """The cluster was restored, and fires nothing until it is resumed."""
    insecure: NotRequired[bool]
    """An operator has explicitly allowed anyone who reaches the responding node to do everything, or to read
    everything."""
    leader: NotRequired[NodeId | None]
    leaderless_since: NotRequired[Timestamp | None]
    level: Level
    """The feature level that all members support. It is raised when every member runs a build that supports the
    next one."""
    live_runs: int
    membership_pending: NotRequired[bool]
    """A membership change has begun and is not committed yet. Until it is, writes may need a majority of the old
    voters and a majority of the new ones."""
    node: NodeId
    """The responding node."""
    nodes: list[NodeView]
    preferred_zone: NotRequired[str | None]
    """The zone in which the responding node wants the leader to be."""
    removed: NotRequired[bool]
    """The responding node was permanently removed from the cluster. The other fields show the state at its
    removal."""
    stands_until: NotRequired[Timestamp | None]
    tasks: int
    term: int
    tzdb: str
    """Version of the time zone database in use."""
    version: str
    warnings: NotRequired[list[Warning]]
    """What the responding node has found too slow or stuck: `slow_link`, `slow_disk`, `not_committing`,
    `wrong_clock`, `other_addresses`, `other_cluster`, `lists_only_itself`, `name_lookup`, `receiver_unreachable`,
    `snapshot_sending` or `snapshot_refused`."""


class CompleteRequest(TypedDict):
    """The body of `POST …/completions`: the results of runs."""

    runs: list[CompleteRun]
    worker: str


class CompleteRun(TypedDict):
    """What a worker reports about a run."""

    error: NotRequired[str | None]
    """With `fail`: what went wrong."""
    failure: NotRequired[FailureKind | None]
    outlasts: NotRequired[bool]
    """With `succeed` or `fail`, for a run that `may_outlast`: if the lease has ended, the result settles the
    run."""
    output: NotRequired[Json | None]
    output_tail: NotRequired[str | None]
    """With `fail`: the end of the attempt's log. The last 4 KiB are kept."""
    progress: NotRequired[Ratio | None]
    progress_data: NotRequired[Json | None]
    result: WorkResult
    retry: NotRequired[RetryAsked | float | timedelta | None]
    run: RunId
    stack: NotRequired[str | None]
    """With `fail`: the stack trace. The first 16 KiB are kept."""
    throttled: NotRequired[bool]
    """With `release` and a delay: the run's `breaker` also holds the other runs with its key for that long."""
    token: Token
    unhandled: NotRequired[bool]
    """With `decline`: the worker has no handler for the run. See `handlers` in the claim."""
    unreadable: NotRequired[bool]
    """With `fail`: the worker cannot read the payload, and has not started the run. The run is left to the queue's
    other workers, and fails without a retry once all have refused it."""
    delay: NotRequired[RetryAsked | float | timedelta | None]


class Completed(TypedDict):
    """The response to a completion: one item per run, in the order of the request."""

    runs: list[CompletedRun]


class CompletedRun(TypedDict):
    code: NotRequired[str | None]
    """The error code, if the item was rejected; see `docs/errors/`."""
    detail: NotRequired[str | None]
    run: RunId
    """`r0` if the request's item names no run."""
    state: NotRequired[str | None]
    """The run's state, or `lease_lost`."""
    status: int
    """200 if the completion was accepted or is a repeat; otherwise the HTTP status that a request for this run
    alone would get."""
    untaken_messages: NotRequired[int | None]
    """For a durable function that has succeeded: how many of its messages and signals no wait has taken."""


class Concurrency(TypedDict):
    """Limits how many runs with the same key are in progress at once, across tasks."""

    key: str
    """A template: `customer-{{ payload.customer }}`."""
    limit: int
    ordered: NotRequired[bool]
    """Runs with the same key start in the order of their arrival, and one that waits for a retry keeps its place.
    The limit must be 1."""


class CreateToken(TypedDict):
    """The body of `POST /v1/tokens`."""

    expires_in: NotRequired[Millis | float | timedelta | None]
    grants: list[Grant]
    name: str
    """The token's name in lists and in the audit log."""


class DeadAnswer(TypedDict):
    """The result of replaying or purging dead letters."""

    more: bool
    """More dead letters match the request."""
    runs: list[DeadRun]


class DeadRequest(TypedDict):
    """The body of `POST …/queues/{name}/dead/replay` and `…/purge`: selects dead letters."""

    dry_run: NotRequired[bool]
    """Reports the selection without changing anything."""
    max: NotRequired[int]
    """The maximum number to select, oldest first."""
    payload: NotRequired[Json | None]
    runs: NotRequired[list[RunId] | None]
    """Selects exactly these runs instead of the oldest ones. An empty list selects none."""
    task: NotRequired[str | None]
    """Selects only this task's dead letters."""


class DeadRun(TypedDict):
    code: NotRequired[str | None]
    """The error code, if the dead letter was not processed or, in a dry run, would not be."""
    detail: NotRequired[str | None]
    """The message that goes with `retry_refused`."""
    replayed_as: NotRequired[RunId | None]
    run: RunId


class Debounce(TypedDict):
    """Fires only for the last event of a key, once no other has followed for a time."""

    key: NotRequired[str | None]
    """A CEL expression over `event`. Default: all events of the task have one key."""
    max_wait: NotRequired[Millis | None]
    shared: NotRequired[bool]
    """Makes equal keys one key among the task's triggers that set this. Otherwise each trigger has its own keys."""
    wait: Millis


class Dedup(TypedDict):
    """Suppresses an occurrence if another of the task with the same key has fired recently. Tasks share a key that
    has `{{ namespace }}`, and one-time tasks share all keys."""

    key: str
    """A template: `invoice-{{ payload.invoice }}`."""
    mode: NotRequired[DedupMode]
    ttl: Millis
    """How long the key stays reserved."""


class DedupOptions(TypedDict):
    """Suppresses an occurrence if another of the task with the same key has fired recently. Tasks share a key that
    has `{{ namespace }}`, and one-time tasks share all keys."""

    key: str
    """A template: `invoice-{{ payload.invoice }}`."""
    mode: NotRequired[DedupMode]
    ttl: Millis | float | timedelta
    """How long the key stays reserved."""


class DeleteTasks(TypedDict):
    """The body of `POST …/tasks:delete`."""

    cancel_runs: NotRequired[bool]
    """Cancels the tasks' runs, and discards their dead letters and waiting events."""
    tasks: list[SelectedTask]


class DeletedTasks(TypedDict):
    """The result for each task of a `DeleteTasks`, in order. `line` counts them from 1."""

    items: list[BatchLine]


class DigestView(TypedDict):
    """A hash of the replicated state."""

    digest: str
    index: int
    """The index of the last log entry that the state includes."""


class Dump(TypedDict):
    """A state that a node keeps readable for a backup."""

    cluster_id: str
    created_at: Timestamp
    estimated_rows: int
    """A rough number, for showing progress."""
    id: str
    """Known only to the node that has responded."""
    index: int
    """The log index of the state. It has every write that was acknowledged before the request."""
    level: int
    tasks: int


class Durable(TypedDict):
    """The settings of a durable function."""

    calls: NotRequired[list[str]]
    """The tasks that the function may call."""


class EndedRun(TypedDict):
    """The outcome of a run: the payload of its successors and the body of its callback."""

    attempts: int
    error: NotRequired[str | None]
    finished_at: NotRequired[Timestamp | None]
    occurrence: OccurrenceId
    output: NotRequired[Json | None]
    payload: NotRequired[Json | None]
    run: RunId
    scheduled_at: Timestamp
    state: RunState
    status: NotRequired[int | None]
    """The last attempt's `AttemptRecord::status`. `error` is its `AttemptRecord::error`, or says why there was no
    attempt."""
    task: str
    """The task's name."""


class EraseRequest(TypedDict):
    """The body of `POST …/runs:erase`."""

    dry_run: NotRequired[bool]
    """Reports the selection without changing anything."""
    page_token: NotRequired[str | None]
    """`next_page_token` of the previous response."""
    run_labels: BTreeMap
    """Selects the runs that have all these labels. There must be at least one."""


class ErasedRuns(TypedDict):
    """The result of erasing one page of runs."""

    erased: int
    """How many of the runs are erased, by this request or an earlier one."""
    next_page_token: NotRequired[str | None]
    """More runs may match, even if this page is empty."""
    remaining: list[RemainingRun]
    """The runs that still have their data."""


EventFilter = TypedDict(
    "EventFilter", {"if": "NotRequired[str | None]", "source": "NotRequired[str | None]", "type": "str"}
)
"""Selects events."""


class EventMatch(TypedDict):
    """What became of an event in a task whose triggers have its type."""

    detail: NotRequired[str | None]
    """More about the reason, or why nothing else is known."""
    due_at: NotRequired[Timestamp | None]
    reason: NotRequired[Reason | None]
    run: NotRequired[RunId | None]
    run_state: NotRequired[RunState | None]
    state: NotRequired[MatchState | None]
    task: str


class EventResult(TypedDict):
    """What became of one event. It was accepted unless `code` is set."""

    code: NotRequired[str | None]
    """The error code, if the event was refused."""
    detail: NotRequired[str | None]
    duplicate: bool
    """An event with the same `source` and `id` was accepted before, so this one fires nothing."""
    field: NotRequired[str | None]
    """The invalid attribute."""
    id: NotRequired[str | None]
    """Absent if the event has none."""
    matched: int
    """How many tasks have a trigger for the event's type. Their `source` and `if` are applied afterwards."""


class EventResults(TypedDict):
    """The response to events: one result for each, in order."""

    results: list[EventResult]


class EventWait(TypedDict):
    """Describes a later event: one of this type whose `match` equals the `key`. Without both, any event of the
    type."""

    key: NotRequired[str | None]
    """A CEL expression: in a trigger over its `event`, and in a step over `payload`, `steps` and `run`."""
    match: NotRequired[str | None]
    """A CEL expression over the later `event`."""
    type: str
    """The later event's type, which may end in `.*`."""


class ExecLimits(TypedDict):
    """Resource limits for a program."""

    cpu: NotRequired[Millis | None]
    files: NotRequired[int | None]
    """Open files of each process."""
    memory_mib: NotRequired[int | None]
    """Total memory of all its processes, in MiB. On a node without cgroups, the address space of each process."""
    processes: NotRequired[int | None]
    """The number of processes. On a node without cgroups, all of the user's processes count."""


class ExecTarget(TypedDict):
    """A program that a node runs, if its configuration allows it. The payload is its standard input: a string as it
    is, anything else as JSON."""

    argv: list[str]
    """The program's absolute path and its arguments. With `shell`: the script for `/bin/sh`, followed by `$1`, `$2`
    and so on."""
    capture: NotRequired[bool]
    """Stores the standard output as the run's output: as JSON if it parses, and otherwise as a string without its
    last line break."""
    capture_text: NotRequired[bool]
    """With `capture`: the output is always a string, also if it looks like a number or other JSON."""
    cwd: NotRequired[str | None]
    """The working directory. Default: the user's home."""
    env: NotRequired[Mapping[str, str | ExecTargetEnvValue]]
    """Environment variables, in addition to `PATH`, `HOME`, `USER`, `LOGNAME`, `SHELL` and those that describe the
    run. Except for known non-secrets such as `PATH`, reads return `whsec_***`, and writing that back keeps the
    current value. `{"secret": "NAME"}` refers to a secret."""
    labels: NotRequired[BTreeMap]
    """Only nodes that have all of these labels run it."""
    limits: NotRequired[ExecLimits]
    retry: NotRequired[list[int] | None]
    """Exit codes that allow a retry. Default: all that are not in `success`."""
    shell: NotRequired[bool]
    success: NotRequired[list[int]]
    """Exit codes that mean success."""
    templates: NotRequired[bool]
    """Fills placeholders such as `{{ payload.id }}` and `{{ scheduled_at }}` into the arguments and `env`. The
    program and scripts cannot have any."""
    umask: NotRequired[str | None]
    """In octal digits, such as `027`."""
    user: NotRequired[str | None]
    """The user to run as. Default: the first user in the node's configuration, or else the node's own."""
    vars: NotRequired[Mapping[str, str]]
    """Further environment variables, which are no secrets: reads show them, and they are never masked in the
    output."""


class ExecTargetEnvValue(TypedDict):
    secret: str


class FailureRate(TypedDict):
    ratio: Ratio
    """The alert fires from this share of failed runs on: above 0, and at most 1."""
    runs: NotRequired[int]
    """The number of finished runs to judge. A task with fewer has no alert. Default: 10."""


class Finding(TypedDict):
    """Something about a definition that keeps work from happening, or hides that it does not."""

    code: str
    """For example `past_at`, or `no_workers` if no worker has the labels that the task requires."""
    field: NotRequired[str | None]
    message: str
    kind: str
    """`task`, `queue`, `worker`, `calendar`, `alert`, `source`, `hook`, `event` or `quota`."""
    name: str


class FinishSignIn(TypedDict):
    """The body of `POST /v1/session:finish`: the query with which the provider has sent the browser back."""

    code: NotRequired[str | None]
    error: NotRequired[str | None]
    error_description: NotRequired[str | None]
    iss: NotRequired[str | None]
    state: NotRequired[str]


class ForEach(TypedDict):
    """Runs a step once for each item of a list. The step's output is the list of the outputs of those that
    succeed."""

    items: Json
    """A CEL expression that gives a list, or a list in which every string is an expression."""
    max_failures: NotRequired[int]
    """The step succeeds if at most this many items fail. Default: 0."""
    parallel: NotRequired[int | None]
    """The most items that run at one time. Default: no limit."""


class Forecast(TypedDict):
    """The occurrences of active tasks that are due up to `until`."""

    incomplete: bool
    """The namespace has too many tasks or occurrences, and some are not counted."""
    items: list[ForecastItem]
    """The first occurrences, soonest first."""
    minutes: list[ForecastMinute]
    """The minutes in which something is due, in order."""
    total: int
    until: Timestamp


class ForecastItem(TypedDict):
    due_at: Timestamp
    scheduled_at: Timestamp
    task: str


class ForecastMinute(TypedDict):
    count: int
    minute: Timestamp
    """The start of the minute."""


class GivenUp(TypedDict):
    """The notifications that a rule has given up, for some or all of its recipients."""

    at: Timestamp
    """When the latest was given up."""
    count: int
    """Their number since the rule was created."""
    error: str
    """Why the latest was given up."""


class Grant(TypedDict):
    """A role and the scope in which it applies."""

    namespace: NotRequired[str | None]
    """Limits the grant to this namespace. If absent, the grant applies to all namespaces and to the cluster."""
    queues: NotRequired[list[str]]
    """Limits claims to these queues. If absent, all queues are allowed."""
    role: str


class HandlerTarget(TypedDict):
    """A function that a service has registered with the node that it embeds."""

    labels: NotRequired[BTreeMap]
    """Only nodes that have all of these labels call it."""
    name: str


class Held(TypedDict):
    """A leased run and its fencing token."""

    run: RunId
    token: Token


class HookHmac(TypedDict):
    """How a sender signs with an HMAC. The signature may be hexadecimal or base64."""

    algorithm: NotRequired[HmacAlgorithm]
    header: str
    """The header that has the signature."""
    prefix: NotRequired[str | None]
    """The text before the signature, such as `sha256=`."""
    signed: NotRequired[str | None]
    """What is signed: a text with `{timestamp}` or `{id}` that ends in `{body}`. Default: `{timestamp}.{body}`, or
    `{body}` without a `timestamp_header`."""
    timestamp_header: NotRequired[str | None]
    """The header that has the time of the request. The signature must cover it."""


class HookSpec(TypedDict):
    """Turns signed webhooks into events."""

    hmac: NotRequired[HookHmac | None]
    id_header: NotRequired[str | None]
    """The header whose value is the event's id, such as `x-github-delivery`."""
    labels: NotRequired[BTreeMap]
    scheme: NotRequired[SignatureScheme]
    secret: str
    """The name of the namespace's secret that signs the requests."""
    type: str
    """The type of the events."""


class HookSpecSentBack(TypedDict):
    """Turns signed webhooks into events."""

    hmac: NotRequired[HookHmac | None]
    id_header: NotRequired[str | None]
    """The header whose value is the event's id, such as `x-github-delivery`."""
    labels: NotRequired[BTreeMap]
    scheme: NotRequired[SignatureScheme]
    secret: str
    """The name of the namespace's secret that signs the requests."""
    type: str
    """The type of the events."""
    name: NotRequired[Any]
    """Read-only: ignored in requests"""
    accepted: NotRequired[Any]
    """Read-only: ignored in requests"""
    duplicates: NotRequired[Any]
    """Read-only: ignored in requests"""
    refused: NotRequired[Any]
    """Read-only: ignored in requests"""
    refusals: NotRequired[Any]
    """Read-only: ignored in requests"""


class HookView(TypedDict):
    """A hook with its definition, and what became of its requests."""

    hmac: NotRequired[HookHmac | None]
    id_header: NotRequired[str | None]
    """The header whose value is the event's id, such as `x-github-delivery`."""
    labels: NotRequired[BTreeMap]
    scheme: NotRequired[SignatureScheme]
    secret: str
    """The name of the namespace's secret that signs the requests."""
    type: str
    """The type of the events."""
    accepted: NotRequired[int]
    """How many requests became events, were duplicates of earlier events, and were refused."""
    duplicates: NotRequired[int]
    name: str
    refusals: NotRequired[list[RejectedMessage]]
    """The latest refusals, oldest first."""
    refused: NotRequired[int]


class HttpTarget(TypedDict):
    """A webhook."""

    body: NotRequired[BodyFormat]
    capture: NotRequired[bool]
    """Stores the response body as the run's output: as JSON if it parses, and otherwise as a string. The error of a
    failed attempt includes the start of the body. Writing such a task requires the `capture` permission."""
    capture_text: NotRequired[bool]
    """With `capture`: the output is always a string, also if it looks like a number or other JSON."""
    follow_redirects: NotRequired[bool]
    """Follows redirects (301, 302, 307, 308) with the same request: at most three times, never from https to http,
    and never into a denied network. If false, a redirect is a failure."""
    format: NotRequired[EventFormat]
    headers: NotRequired[Mapping[str, str | HttpTargetHeadersValue]]
    """Headers whose names indicate credentials, such as `Authorization`, are redacted like `signing_secret`. A
    value may also be `{"secret": "NAME"}`."""
    method: NotRequired[HttpMethod]
    oauth2: NotRequired[ClientCredentials | None]
    reach_denied: NotRequired[bool]
    """Allows the webhook to reach denied networks, except the nodes' own addresses and link-local addresses.
    Writing such a task requires the `reach` permission. Redirects are not followed."""
    signing_secret: NotRequired[str | HttpTargetSigningSecret | None]
    """A Standard Webhooks secret (`whsec_` and base64). Reads return `whsec_***`, and writing that back keeps the
    current value. It may also refer to a secret: `{"secret": "NAME"}`, which reads back as `{{ secrets.NAME }}`."""
    templates: NotRequired[bool]
    """Fills placeholders such as `{{ payload.id }}` and `{{ scheduled_at }}` into the URL's path and query, and
    into the headers. A `GET` then has no body."""
    url: str
    """With `templates`, its path and query may have placeholders."""


class HttpTargetHeadersValue(TypedDict):
    secret: str


class HttpTargetSigningSecret(TypedDict):
    """A Standard Webhooks secret (`whsec_` and base64). Reads return `whsec_***`, and writing that back keeps the
    current value. It may also refer to a secret: `{"secret": "NAME"}`, which reads back as `{{ secrets.NAME }}`."""

    secret: str


class InboxView(TypedDict):
    """The counts of a namespace's inbox."""

    backlog: int
    """The events that have yet to be matched."""
    dropped: int
    """The cluster's own events that found the inbox full, and events that could not be kept for a step or a
    replay."""
    pending: int
    """Pending matches, and events that are kept for workflow steps that have not started."""
    stored: int
    """The events within the window, without the cluster's own."""
    unfired: NotRequired[int]
    """The matches that did not fire, and are kept for a replay."""


class JobLineError(TypedDict):
    error: Problem
    line: int
    status: int


class JobLineJob(TypedDict):
    job: Triggered
    line: int
    status: int


class KeptMessageView(TypedDict):
    """A rejected message that its source keeps for a replay."""

    at: Timestamp
    """When it was rejected."""
    body: NotRequired[str | None]
    """The body, if it is UTF-8."""
    body_base64: NotRequired[str | None]
    """The body in base64, if it is not."""
    code: str
    """An error code."""
    content_type: NotRequired[str | None]
    detail: str
    headers: Mapping[str, str]
    id: str
    topic: str
    truncated: NotRequired[bool]
    """Whether only the start of the body was kept."""


class LedgerLineView(TypedDict):
    backfill: NotRequired[bool]
    """A backfill started the entry's run."""
    count: int
    detail: NotRequired[str | None]
    """More about why an event did not fire."""
    event: NotRequired[CloudEvent | None]
    kind: Kind
    last: Timestamp
    """The entry's last occurrence; equal to `scheduled_at` if `count` is 1."""
    occurrence_id: NotRequired[OccurrenceId | None]
    origin: OriginView
    reason: NotRequired[Reason | None]
    run: NotRequired[RunId | None]
    run_state: NotRequired[RunState | None]
    scheduled_at: Timestamp
    """The entry's first occurrence."""
    version: NotRequired[int | None]


class LedgerView(TypedDict):
    """A page of a task's ledger, oldest first."""

    decided_until: NotRequired[Timestamp | None]
    folded: Tally
    """The part of `tally` whose ledger entries retention has compacted away."""
    items: list[LedgerLineView]
    next_page_token: NotRequired[str | None]
    tally: Tally
    """Counts of all occurrences so far, over all pages, including compacted ones."""
    task_id: TaskId


class LeftOut(TypedDict):
    """The matching workers that a broadcast did not reach."""

    count: int
    workers: list[AbsentWorker]
    """The first 100 of them, with machines before other workers."""


class LoadSample(TypedDict):
    at: Timestamp
    """The start of the sample."""
    decisions: int
    """Occurrences that the node fired or skipped as leader."""
    requests: int
    """API requests that it answered."""
    webhooks: int
    """Webhook attempts that it ended."""


class LogLine(TypedDict):
    """A chunk of output that was written at once: a line, several lines, or part of a line."""

    error: NotRequired[bool]
    """The text was written to standard error, or logged as a warning or an error."""
    number: int
    """A gap in the numbers means that output was dropped: only the start and the end of long output are kept. An
    attempt that was released and starts again continues at a multiple of 2^32."""
    text: str


class LogsAppended(TypedDict):
    """The response of `POST …/logs`: one item per run, in the order of the request."""

    runs: list[AppendedLines]


class MachineReport(TypedDict):
    """The body of `PUT …/workers/{name}/machine`. An agent sends it at its start, after a change, every 20 seconds,
    and at its exit."""

    any_task: NotRequired[bool]
    """It has a program for all other tasks."""
    instance: str
    """A random id of the process."""
    more_tasks: NotRequired[int]
    """How many more there are."""
    place: NotRequired[str | None]
    """For a name that the agent has derived by itself: an id of the host or container, in which it knows the name
    to be free. A drain of such a name ends with its process."""
    queues: list[str]
    """The queues that it claims from."""
    running: NotRequired[int]
    """How many programs are running."""
    signs_off: NotRequired[bool]
    """The process exits."""
    tasks: NotRequired[list[str]]
    """The names of the tasks and steps that it has programs for: at most 200."""


class MachineRun(TypedDict):
    """A run that a machine has started."""

    run: RunId
    started_at: Timestamp
    state: RunState
    task: str


class MachineStatus(TypedDict):
    """The response to a `MachineReport`."""

    duplicate: NotRequired[bool]
    """Several processes use the name at once."""
    order: WorkerOrder
    """The mode that an operator has set."""
    replaced: NotRequired[bool]
    """Another process had the name within the last minute, and has not signed off. It may have been killed."""
    taken: NotRequired[bool]
    """A live agent in another `place` has the name, so nothing was recorded."""


class MachineView(TypedDict):
    """What is known of a worker that is a machine."""

    any_task: bool
    """It has a program for all other tasks."""
    duplicate: bool
    """Several processes use the name at once."""
    last_runs: list[MachineRun]
    """The last runs that it has started, newest first."""
    more_tasks: int
    running: int
    """How many programs are running, accurate to a few seconds."""
    signed_off_at: NotRequired[Timestamp | None]
    tasks: list[str]
    """The tasks and steps that it has programs for, and how many more there are."""


class MatchSelection(TypedDict):
    """Selects matches of a task."""

    force: NotRequired[bool]
    """For a replay: also fires a match that the event of its `unless` withdraws, or may have withdrawn."""
    id: NotRequired[str | None]
    """Only events with this id."""
    page_token: NotRequired[str | None]
    """`next_page_token` of the previous response."""
    reason: NotRequired[Reason | None]
    state: NotRequired[MatchState | None]


class MatchView(TypedDict):
    """An event that has matched a task, and has no run."""

    accepted_at: Timestamp
    detail: NotRequired[str | None]
    due_at: NotRequired[Timestamp | None]
    event: CloudEvent
    expires_at: NotRequired[Timestamp | None]
    reason: NotRequired[Reason | None]
    state: MatchState


class MessageSelection(TypedDict):
    """Selects the messages that a source keeps."""

    id: NotRequired[str | None]
    """Only messages with this id. Default: all."""
    page_token: NotRequired[str | None]
    """`next_page_token` of the previous response."""


class NamespaceView(TypedDict):
    """A namespace with its usage and settings."""

    contents: NotRequired[Mapping[str, int]]
    """What a deletion would destroy, counted by kind. Present only in responses for a single namespace."""
    created_at: NotRequired[Timestamp | None]
    dead_letter_bytes: NotRequired[int]
    dead_letters: NotRequired[int]
    """Failed runs that nobody has retried or purged, including workflow runs."""
    dead_letters_evicted: NotRequired[int]
    """How many dead letters have been dropped to keep within the quota."""
    dead_letters_expired: NotRequired[int]
    """How many dead letters have been removed because of their age."""
    delayed_runs: NotRequired[int]
    """Jobs that are not due yet. This and the next counts are absent if they are zero."""
    idempotency_keys: int
    """The number of temporarily remembered keys, including those of `dedup` and `rate_limit`."""
    live_runs: int
    long_idempotency_keys: NotRequired[int]
    """The part of `idempotency_keys` that lives longer than ten minutes."""
    name: str
    networks: NotRequired[NetworkRules | None]
    quota: NotRequired[Quota | None]
    state: NamespaceState
    tasks: int


class Namespaces(TypedDict):
    """All namespaces, sorted by name."""

    items: list[NamespaceView]


class NetworkRules(TypedDict):
    """The networks that a namespace's webhooks may reach, applied on top of the nodes' configuration. Networks are
    in CIDR notation."""

    allow: NotRequired[list[str]]
    """Exceptions to this namespace's and the nodes' deny lists. They never allow the nodes' own addresses or link-
    local addresses."""
    deny: NotRequired[list[str]]
    proxy: NotRequired[str | None]
    """The proxy for the namespace's webhooks, such as `http://proxy.example:3128`. Overrides the nodes' proxy."""


class NextView(TypedDict):
    """An upcoming occurrence."""

    due_at: Timestamp
    """The nominal instant plus jitter."""
    scheduled_at: Timestamp
    """Nominal instant."""


class NodeLoad(TypedDict):
    """What a node has done recently, and its disk. Each node keeps this in memory, so it starts anew with the
    process."""

    clock_skew_ms: NotRequired[float | None]
    """The node's clock minus the leader's, as it has measured."""
    disk_free_bytes: int
    disk_full: bool
    """The node refuses new work, because its disk is nearly full."""
    disk_total_bytes: int
    error: NotRequired[str | None]
    """Why the node's figures are missing."""
    lag: NotRequired[int | None]
    """How many log entries the node is behind the leader, as far as it knows."""
    node: NodeId
    samples: list[LoadSample]
    """One sample for every ten seconds of the last hour, oldest first. The last is still growing."""


class NodeView(TypedDict):
    answers: NotRequired[bool | None]
    """Whether the responding node can reach this node. Present only while there is no leader."""
    api: str
    asks_callers: NotRequired[bool | None]
    """Whether authentication is on (`--tokens`). The leader knows this for all nodes, and other nodes for
    themselves and the leader."""
    clock_skew_ms: NotRequired[float | None]
    """This node's clock minus the leader's, as measured on heartbeats."""
    connect_error: NotRequired[str | None]
    """Why the responding node cannot open a new connection to this node. Present only while it cannot."""
    distrust: NotRequired[str | None]
    """Why this node and the responding node do not trust each other. Present only while they do not."""
    id: NodeId
    lag: NotRequired[int | None]
    """How many log entries this node is behind the leader. The leader knows this for all nodes, and other nodes
    only for themselves."""
    peer: str
    role: Role
    shards: int
    """The number of shards that the node owns."""
    stalled: NotRequired[bool]
    """The node sends heartbeats, but does not receive the log. Only the leader knows."""
    up: bool
    """Whether the node delivers runs. No node does while there is no leader."""
    zone: NotRequired[str | None]


Outage = TypedDict("Outage", {"from": "Timestamp", "until": "Timestamp"})
"""A time in which the cluster decided nothing, although a task was due."""


class PageAlertRuleView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[AlertRuleView]
    next_page_token: NotRequired[str | None]


class PageApprovalView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[ApprovalView]
    next_page_token: NotRequired[str | None]


class PageBackfillView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[BackfillView]
    next_page_token: NotRequired[str | None]


class PageBrokerView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[BrokerView]
    next_page_token: NotRequired[str | None]


class PageCalendarView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[CalendarView]
    next_page_token: NotRequired[str | None]


class PageEventMatch(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[EventMatch]
    next_page_token: NotRequired[str | None]


class PageFinding(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[Finding]
    next_page_token: NotRequired[str | None]


class PageHookView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[HookView]
    next_page_token: NotRequired[str | None]


class PageKeptMessageView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[KeptMessageView]
    next_page_token: NotRequired[str | None]


class PageMatchView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[MatchView]
    next_page_token: NotRequired[str | None]


class PageNodeLoad(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[NodeLoad]
    next_page_token: NotRequired[str | None]


class PageOutage(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[Outage]
    next_page_token: NotRequired[str | None]


class PagePauseView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[PauseView]
    next_page_token: NotRequired[str | None]


class PagePluginView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[PluginView]
    next_page_token: NotRequired[str | None]


class PageQueueView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[QueueView]
    next_page_token: NotRequired[str | None]


class PageRoleView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[RoleView]
    next_page_token: NotRequired[str | None]


class PageRunCounts(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[RunCounts]
    next_page_token: NotRequired[str | None]


class PageRunView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[RunView]
    next_page_token: NotRequired[str | None]


class PageSecretView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[SecretView]
    next_page_token: NotRequired[str | None]


class PageSignInProvider(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[SignInProvider]
    next_page_token: NotRequired[str | None]


class PageSourceView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[SourceView]
    next_page_token: NotRequired[str | None]


class PageStepView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[StepView]
    next_page_token: NotRequired[str | None]


class PageTaskStorage(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[TaskStorage]
    next_page_token: NotRequired[str | None]


class PageTaskView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[TaskView]
    next_page_token: NotRequired[str | None]


class PageTokenView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[TokenView]
    next_page_token: NotRequired[str | None]


class PageVersionInfo(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[VersionInfo]
    next_page_token: NotRequired[str | None]


class PageWorkerView(TypedDict):
    """One page of a list. The last page has no `next_page_token`."""

    items: list[WorkerView]
    next_page_token: NotRequired[str | None]


class ParentRun(TypedDict):
    """A workflow run that has started a child workflow."""

    run: RunId
    task: str
    """The name of the workflow's task."""


class Part(TypedDict):
    """Identifies one part of a run that fans out."""

    index: int
    """The part's index, from 0."""
    of: RunId
    """The parent run."""
    total: int
    """The number of parts."""


class PartsView(TypedDict):
    """The progress of a run's parts. `GET …/runs/{id}/parts` lists them. Their tasks have the label
    `campanile/part-of`, set to the run's id."""

    failed: int
    """How many parts ended without success."""
    needed: int
    """How many parts must succeed."""
    succeeded: int
    total: int


class PauseView(TypedDict):
    """One pause of a task."""

    paused_at: Timestamp
    paused_by: NotRequired[str | None]
    """The caller, or `cluster` if failures paused the task."""
    reason: NotRequired[str | None]
    resumed_at: NotRequired[Timestamp | None]
    resumed_by: NotRequired[str | None]


class PlannedStep(TypedDict):
    """What a retry would do with a step, or with some of its items."""

    action: str
    """`keep`, `run`, `resend` (under the same id), `undo`, `undo_first`, `skip` or `stop`."""
    items: NotRequired[int | None]
    """For how many items this holds."""
    step: str
    """The step's name, or `STEP/NAME` within a child workflow. For a part, its worker or its index."""
    why: NotRequired[str]


class PluginLimits(TypedDict):
    """What one call of a plug-in may use."""

    fuel: NotRequired[int]
    """A bound on the work of a call that does not depend on the machine. Default: one trillion, so that the time
    limit usually comes first."""
    memory_mib: NotRequired[int]
    """Default: 64."""
    timeout: NotRequired[Millis]
    """Default: 10s."""


class PluginSpec(TypedDict):
    """One version of a plug-in, as it is installed."""

    hooks: NotRequired[list[Trigger]]
    """The events that call the plug-in. They become the triggers of the task `plugin:NAME`."""
    limits: NotRequired[PluginLimits]
    module: str
    """The WebAssembly module in base64: a WASI preview 1 command."""
    version: str
    """Such as `1.2.0`. A version never changes once it is installed."""


class PluginTarget(TypedDict):
    """A plug-in that a node calls. The payload is its standard input, and its standard output is the run's
    output."""

    labels: NotRequired[BTreeMap]
    """Only nodes that have all of these labels call it."""
    name: str
    version: NotRequired[str | None]
    """Default: the version that is current when an attempt starts."""


class PluginVersionView(TypedDict):
    bytes: int
    """The size of the module."""
    hooks: list[Trigger]
    installed_at: Timestamp
    """When the version last became the current version."""
    limits: PluginLimits
    sha256: str
    """The SHA-256 of the module, in hexadecimal."""
    version: str


class PluginView(TypedDict):
    """An installed plug-in."""

    name: str
    versions: list[PluginVersionView]
    """The versions that are kept, the current version first."""


class Preview(TypedDict):
    """The occurrences that a task would have."""

    items: list[NextView]
    schedules: NotRequired[list[str]]
    """Each schedule in words. Present only in the preview of a definition."""


class PriorityRequest(TypedDict):
    """The body of `POST …/runs/{id}/priority`."""

    priority: int
    """-100 to 100."""


class Problem(TypedDict):
    """An error, as RFC 9457 problem details."""

    code: str
    """Stable code; see `docs/errors/`."""
    detail: str
    field: NotRequired[str | None]
    """The path of the invalid field."""
    retryable: bool
    """Whether the same request can succeed later."""
    status: int
    title: str
    type: str
    """The page that explains the code. Every node serves it."""


class PublishTarget(TypedDict):
    """Publishes a run's payload to a broker, at least once. The message's id is the occurrence id and the cluster's
    tag."""

    broker: str
    exchange: NotRequired[str | None]
    """For AMQP. Default: the default exchange, which routes to the queue that `topic` names."""
    format: NotRequired[EventFormat]
    templates: NotRequired[bool]
    """Fills placeholders such as `{{ payload.region }}` into the topic."""
    topic: str
    """A NATS subject, a Kafka or MQTT topic, or an AMQP routing key."""


class PurgeRequest(TypedDict):
    """The body of `POST …/queues/{name}/dead/replay` and `…/purge`: selects dead letters."""

    dry_run: NotRequired[bool]
    """Reports the selection without changing anything."""
    max: NotRequired[int]
    """The maximum number to select, oldest first."""
    task: NotRequired[str | None]
    """Selects only this task's dead letters."""
    runs: NotRequired[list[RunId] | None]
    """Selects exactly these runs instead of the oldest ones. An empty list selects none."""


class PurgeRunsRequest(TypedDict):
    """Which of a task's finished runs to remove."""

    older_than: NotRequired[Millis | float | timedelta | None]


class PurgedRuns(TypedDict):
    left: int
    """The entries that the task still has."""
    more: bool
    """Some runs could not go yet, such as workflow runs whose steps are being removed. Send the request again."""
    removed: int
    """The ledger entries that were removed, each with its run."""


class PutNamespace(TypedDict):
    """The body of `PUT /v1/namespaces/{ns}`. Absent fields are unchanged; a request without a body only ensures
    that the namespace exists."""

    networks: NotRequired[NetworkRules | None]
    quota: NotRequired[Quota | None]


class PutNamespaceSentBack(TypedDict):
    """The body of `PUT /v1/namespaces/{ns}`. Absent fields are unchanged; a request without a body only ensures
    that the namespace exists."""

    networks: NotRequired[NetworkRules | None]
    quota: NotRequired[Quota | None]
    name: NotRequired[Any]
    """Read-only: ignored in requests"""
    state: NotRequired[Any]
    """Read-only: ignored in requests"""
    created_at: NotRequired[Any]
    """Read-only: ignored in requests"""
    tasks: NotRequired[Any]
    """Read-only: ignored in requests"""
    live_runs: NotRequired[Any]
    """Read-only: ignored in requests"""
    idempotency_keys: NotRequired[Any]
    """Read-only: ignored in requests"""
    delayed_runs: NotRequired[Any]
    """Read-only: ignored in requests"""
    long_idempotency_keys: NotRequired[Any]
    """Read-only: ignored in requests"""
    dead_letters: NotRequired[Any]
    """Read-only: ignored in requests"""
    dead_letter_bytes: NotRequired[Any]
    """Read-only: ignored in requests"""
    dead_letters_evicted: NotRequired[Any]
    """Read-only: ignored in requests"""
    dead_letters_expired: NotRequired[Any]
    """Read-only: ignored in requests"""
    contents: NotRequired[Any]
    """Read-only: ignored in requests"""


class PutRole(TypedDict):
    """The body of `PUT /v1/roles/{name}`."""

    more_rights: NotRequired[list[Right]]
    """Further permissions, as a role's `more_rights` shows them. They may also be listed in `rights`."""
    rights: list[Right]
    tokens_expire_with_maker: NotRequired[bool | None]
    """Whether a token created by a caller with this role must expire no later than the caller. Unchanged if
    absent."""


class PutRoleSentBack(TypedDict):
    """The body of `PUT /v1/roles/{name}`."""

    more_rights: NotRequired[list[Right]]
    """Further permissions, as a role's `more_rights` shows them. They may also be listed in `rights`."""
    rights: list[Right]
    tokens_expire_with_maker: NotRequired[bool | None]
    """Whether a token created by a caller with this role must expire no later than the caller. Unchanged if
    absent."""
    name: NotRequired[Any]
    """Read-only: ignored in requests"""
    built_in: NotRequired[Any]
    """Read-only: ignored in requests"""


class PutSecret(TypedDict):
    """The body of `PUT …/secrets/{name}`."""

    hosts: NotRequired[list[str] | None]
    """The only hosts that the secret may be sent to, such as `api.example`, `api.example:8443` or `*.corp.example`.
    An empty list allows any host, and commands. Unchanged if absent."""
    keep_old: NotRequired[Millis | float | timedelta | None]
    value: str


class QueueSettings(TypedDict):
    """The settings of a queue."""

    concurrency: NotRequired[int | None]
    """The maximum number of runs that workers hold at once."""
    lost_after: NotRequired[Millis | None]
    paused: NotRequired[bool]
    """No runs can be claimed from the queue."""
    rate: NotRequired[Rate | None]
    retention: NotRequired[Millis | None]
    strict_priority: NotRequired[bool]
    """A higher priority always goes first. By default, a run gains a point for each 5 s that it has waited."""
    weak_after: NotRequired[Millis | None]


class QueueSettingsSentBack(TypedDict):
    """The settings of a queue."""

    concurrency: NotRequired[int | None]
    """The maximum number of runs that workers hold at once."""
    lost_after: NotRequired[Millis | None]
    paused: NotRequired[bool]
    """No runs can be claimed from the queue."""
    rate: NotRequired[Rate | None]
    retention: NotRequired[Millis | None]
    strict_priority: NotRequired[bool]
    """A higher priority always goes first. By default, a run gains a point for each 5 s that it has waited."""
    weak_after: NotRequired[Millis | None]
    name: NotRequired[Any]
    """Read-only: ignored in requests"""
    set: NotRequired[Any]
    """Read-only: ignored in requests"""
    created_at: NotRequired[Any]
    """Read-only: ignored in requests"""
    waiting: NotRequired[Any]
    """Read-only: ignored in requests"""
    leased: NotRequired[Any]
    """Read-only: ignored in requests"""
    demand: NotRequired[Any]
    """Read-only: ignored in requests"""
    oldest_waiting: NotRequired[Any]
    """Read-only: ignored in requests"""


class QueueTarget(TypedDict):
    """Runs wait in a queue until a worker claims them."""

    fair_key: NotRequired[str | None]
    """Runs are served round-robin by this key, so that a key with many runs does not starve the others."""
    labels: NotRequired[BTreeMap]
    """Only workers that have all of these labels get the runs."""
    name: str


class QueueView(TypedDict):
    """A queue with its settings and counts. `PUT …/queues/{name}` accepts the same form."""

    concurrency: NotRequired[int | None]
    """The maximum number of runs that workers hold at once."""
    created_at: Timestamp
    demand: NotRequired[int]
    """How many worker slots the queue could use: its leased runs, and the waiting runs that its pause, its
    concurrency and a second of its rate allow."""
    leased: int
    """The number of runs that workers hold."""
    lost_after: NotRequired[Millis | None]
    name: str
    oldest_waiting: NotRequired[Timestamp | None]
    paused: bool
    """No runs can be claimed from the queue."""
    rate: NotRequired[Rate | None]
    retention: NotRequired[Millis | None]
    set: NotRequired[str | None]
    """The set of definition files that the queue belongs to."""
    strict_priority: NotRequired[bool]
    """A higher priority always goes first. By default, a run gains a point for each 5 s that it has waited."""
    waiting: int
    """The number of runs that wait for a worker."""
    weak_after: NotRequired[Millis | None]


class Quota(TypedDict):
    """A namespace's quotas. An absent field sets no limit, unless it names a default."""

    dead_letter_bytes: NotRequired[int | None]
    """The maximum size of all dead letters, in bytes. Beyond it, the oldest are evicted. Default: 4 GiB."""
    dead_letters: NotRequired[int | None]
    """The maximum number of dead letters. Beyond it, the oldest are evicted. Default: one million."""
    delayed_runs: NotRequired[int | None]
    """The maximum number of jobs that are not due yet. Default: ten million."""
    event_window: NotRequired[Millis | None]
    events: NotRequired[int | None]
    """The maximum number of events within the window. Default: ten million."""
    live_runs: NotRequired[int | None]
    """The maximum number of unfinished runs. At the limit, manual runs are rejected, but scheduled occurrences
    still fire."""
    long_idempotency_keys: NotRequired[int | None]
    """The maximum number of idempotency keys that live longer than ten minutes. Default: ten million."""
    payload_bytes: NotRequired[int | None]
    """The maximum size of a payload, in bytes."""
    pending_events: NotRequired[int | None]
    """The maximum number of delayed matches, and of events that are kept for workflow steps. Default: one
    million."""
    requests_per_second: NotRequired[int | None]
    """The maximum number of requests per second for the namespace. It is split evenly among the nodes that are up,
    with at least one per node."""
    tasks: NotRequired[int | None]
    """The maximum number of tasks."""
    webhooks_in_flight: NotRequired[int | None]
    """The maximum number of webhooks in flight. It is split among the nodes in proportion to their shards, with at
    least one per node."""


class RateLimit(TypedDict):
    """Limits how fast attempts with the same key start, across tasks."""

    key: str
    """A template: `{{ host }}`."""
    rate: Rate


class RecentRun(TypedDict):
    id: RunId
    scheduled_at: Timestamp
    state: RunState


class RefusedQueue(TypedDict):
    code: str
    """The error code; see `docs/errors/`."""
    detail: str
    queue: str


class RejectRequest(TypedDict):
    """The body of `POST …/runs/{id}/steps/{step}/reject`."""

    reason: NotRequired[str]
    """Becomes part of the step's error."""


class RejectedMessage(TypedDict):
    """A message, or a request to a hook, that could not become an event."""

    at: Timestamp
    code: str
    """An error code."""
    detail: str
    id: str
    """The message's id, or its position in the broker."""


class RemainingRun(TypedDict):
    reason: RemainingReason
    run: RunId


class Repeat(TypedDict):
    """Runs a step's `target` again and again, until its output meets a condition."""

    every: Millis
    """The pause between the end of a round and the next."""
    fail_unless: NotRequired[str | None]
    """A CEL expression like `until`. The step fails if it is false for the round that meets `until`."""
    max: int
    """The step fails after this many rounds."""
    until: str
    """A CEL expression, which also sees the round's `output`. The step succeeds when it is true."""
    while_status: NotRequired[list[int]]
    """A webhook's statuses that mean "not yet", such as 404. A round that ends with one is followed by the next."""


class RescheduleRequest(TypedDict):
    """The body of `POST …/runs/{id}/reschedule`. It has one of the two fields."""

    at: NotRequired[Timestamp | datetime | None]
    delay: NotRequired[Millis | float | timedelta | None]


class ResultsView(TypedDict):
    """How a task's latest runs ended."""

    consecutive_failures: int
    """Runs that failed, timed out or were missed since the last success."""
    deduplicated_jobs: NotRequired[int]
    """How many jobs have started no run, because their `dedup` key was taken."""
    last_finished_at: NotRequired[Timestamp | None]
    last_result: NotRequired[RunState | None]
    last_run: NotRequired[RunId | None]
    last_success: NotRequired[Timestamp | None]
    needed_for: NotRequired[str | None]
    """The work for which a deletion without `runs=cancel` is refused. Present only in the response for a single
    task."""
    recent_runs: NotRequired[list[RecentRun]]
    """The latest runs, newest first. Present only with `include=summary`, like `schedules`."""
    schedules: NotRequired[list[str]]
    """Each schedule in words."""


class ResumeItem(TypedDict):
    """One thing that a resume does to some occurrences or runs of a task."""

    action: ResumeAction
    count: int
    detail: str
    first: Timestamp
    """When the first was due."""
    namespace: str
    run: NotRequired[RunId | None]
    task: str


class ResumePreview(TypedDict):
    """What a resume of a held cluster would do now."""

    held: bool
    """Whether the cluster is held. Otherwise a resume does nothing."""
    items: list[ResumeItem]
    """The most harmful first."""
    since: NotRequired[Timestamp | None]
    unlisted: int
    """How many occurrences, runs and events are not listed, because the list is full."""
    waiting_events: int
    """Events that wait to be matched. They come before any wait ends."""


class Retention(TypedDict):
    """A finished run is kept while it is one of the task's last `runs` or is younger than `age`. A finished one-
    shot task and its run are kept for one day."""

    age: NotRequired[Millis]
    runs: NotRequired[int]


class RetentionOptions(TypedDict):
    """A finished run is kept while it is one of the task's last `runs` or is younger than `age`. A finished one-
    shot task and its run are kept for one day."""

    age: NotRequired[Millis | float | timedelta]
    runs: NotRequired[int]


class Retry(TypedDict):
    """Exponential backoff: `initial * factor^(n-1)`, capped at `max`, plus or minus the fraction `jitter`."""

    factor: NotRequired[Ratio]
    initial: NotRequired[Millis]
    jitter: NotRequired[Ratio]
    """A fraction of the delay, from 0 to 1."""
    max: NotRequired[Millis]
    max_attempts: NotRequired[int]
    """The maximum number of attempts, including the first."""


class RetryOptions(TypedDict):
    """Exponential backoff: `initial * factor^(n-1)`, capped at `max`, plus or minus the fraction `jitter`."""

    factor: NotRequired[Ratio]
    initial: NotRequired[Millis | float | timedelta]
    jitter: NotRequired[Ratio]
    """A fraction of the delay, from 0 to 1."""
    max: NotRequired[Millis | float | timedelta]
    max_attempts: NotRequired[int]
    """The maximum number of attempts, including the first."""


class RetryPlan(TypedDict):
    """What a retry would do."""

    refusal: NotRequired[str | None]
    """Why the retry would be refused."""
    steps: list[PlannedStep]
    """The steps of a workflow run, the parts of a fan-out, or a plain run itself."""
    warnings: NotRequired[list[Warning]]


RetryRequest = TypedDict(
    "RetryRequest",
    {
        "force": "NotRequired[bool]",
        "from": "NotRequired[RetryFrom | None]",
        "keep": "NotRequired[list[str]]",
        "payload": "NotRequired[Json | None]",
        "resend": "NotRequired[bool]",
        "version": "NotRequired[RetryVersion | None]",
    },
)
"""The body of `POST …/runs/{id}/retry`."""


class RoleView(TypedDict):
    """A role and its permissions."""

    built_in: bool
    """The role exists in every cluster and cannot be changed."""
    more_rights: NotRequired[list[Right]]
    """The permissions that clients of level 15 do not know, and would refuse in `rights`."""
    name: str
    rights: list[Right]
    tokens_expire_with_maker: NotRequired[bool]
    """A token created by a caller with this role must expire no later than the caller."""


class RollbackRequest(TypedDict):
    """A request to restore an earlier version of a task."""

    version: int


class RunCounts(TypedDict):
    """How many runs ended in one minute, by state."""

    cancelled: int
    failed: int
    max_lateness_ms: int
    """The longest time from due to fired among these runs, in milliseconds."""
    minute: Timestamp
    """The start of the minute."""
    missed: int
    succeeded: int
    timed_out: int


class RunEvent(TypedDict):
    """A run has entered a state."""

    at: Timestamp
    attempt: int
    """Number of the current or last attempt; 0 before the first."""
    id: EventId
    run: RunId
    state: RunState
    task: str
    """The task's name."""
    workflow_run: NotRequired[RunId | None]


class RunEventPage(TypedDict):
    """A page of events, in log order."""

    items: list[RunEvent]
    next: EventId
    """The id to continue from."""


class RunLines(TypedDict):
    """Lines of one attempt."""

    lines: list[LogLine]
    """In ascending order. Each token counts its lines from 0, and repeating a line changes nothing."""
    run: RunId
    token: Token


class RunLog(TypedDict):
    """The response of `GET …/runs/{id}/logs`: an attempt's output from a given line on. Nodes also send it to each
    other."""

    attempt: int
    """0 if no attempt has started."""
    ended: bool
    """No more output will follow."""
    items: list[LogLine]
    next: int
    """The line number to request next."""
    node: NodeId
    """The node that runs the attempt, or ran it; 0 before it starts, and if a worker does."""
    unreachable: NotRequired[list[NodeId]]
    """Nodes that did not respond, and may have further lines of a worker's log."""


class RunSelection(TypedDict):
    """The body of `POST …/runs:cancel`, `…/runs:retry` and `…/runs:move`: selects the runs that meet all given
    conditions."""

    all: NotRequired[bool]
    """Confirms that a selection without any condition is meant."""
    delayed: NotRequired[bool | None]
    """Only jobs that are not due yet, or only other runs."""
    dry_run: NotRequired[bool]
    """Reports the selection without changing anything."""
    labels: NotRequired[BTreeMap]
    """The labels of the runs' tasks."""
    max: NotRequired[int | None]
    """The most runs to look at, from 1 to 1000. Default: 1000."""
    page_token: NotRequired[str | None]
    """`next_page_token` of the previous response."""
    run_labels: NotRequired[BTreeMap]
    """The runs' own labels."""
    since: NotRequired[Timestamp | datetime | None]
    states: NotRequired[list[RunState]]
    """Default: to cancel or move, all that have not ended; to retry, `failed`, `timed_out` and `missed`. A retry
    may also name `cancelled`."""
    task: NotRequired[str | None]
    """The name or id of the runs' task."""
    until: NotRequired[Timestamp | datetime | None]


class RunSteps(TypedDict):
    """The steps to store for one run, or the page of its steps to read."""

    after: NotRequired[int | None]
    """Reads a page: 0 for the first, and then the `next` of the page before."""
    run: RunId
    steps: NotRequired[list[StepReport]]
    token: Token


class RunStepsResult(TypedDict):
    announce: NotRequired[bool]
    """Store a `doubt` for the next step before running that step."""
    attempts_left: int
    """The attempts that may follow this one, unless another step is stored."""
    cancelled: NotRequired[bool]
    """The run was cancelled. Start no further step, and release it."""
    code: NotRequired[str | None]
    """The error code; see `docs/errors/`."""
    detail: NotRequired[str | None]
    full: NotRequired[bool]
    """The journal has reached a limit. Start no further step."""
    next: NotRequired[int | None]
    """The `after` of the next page, if there is one."""
    run: RunId
    """`r0` if the request's item names no run."""
    status: int
    """200, or the HTTP status of the first step that was refused. The steps before that one are stored."""
    steps: list[StepView]
    """The page, or each step as it is stored now."""


class RunView(TypedDict):
    """A run: one execution of an occurrence, with its attempts."""

    attempt: int
    """Number of the current or last attempt, from 1; 0 before the first."""
    attempts: list[AttemptRecord]
    """The latest finished attempts, oldest first."""
    backfill: NotRequired[bool]
    """A backfill started the run. Its origin is `manual`, and `scheduled_at` is the past occurrence."""
    callback: NotRequired[TaskId | None]
    called_by: NotRequired[CalledBy | None]
    cancelled_by: NotRequired[Timestamp | None]
    caused_by: NotRequired[RunId | None]
    delayed: NotRequired[bool]
    """The run is a job that is not due yet. It is `pending` until `due_at`."""
    due_at: Timestamp
    durable: NotRequired[bool]
    """The run is a durable function's, and has steps to list."""
    ending: NotRequired[RunState | None]
    erased: NotRequired[bool]
    """The run's data has been erased."""
    error: NotRequired[str | None]
    """Why the run ended without an attempt, or why a live workflow run is going to fail. The errors of attempts are
    in `attempts`."""
    event: NotRequired[CloudEvent | None]
    failed_undos: NotRequired[int]
    """For a workflow run: how many undos have failed, also in its child workflows."""
    fencing_token: Token
    finished_at: NotRequired[Timestamp | None]
    fired_at: Timestamp
    """The leader's time when the run fired or, while it is delayed, when it was accepted."""
    followed_by: NotRequired[list[RunId]]
    """The successor runs that this run's end triggered."""
    id: RunId
    in_doubt: NotRequired[int]
    """For a finished run that has no retry: how many pieces of its work may have had their effect."""
    labels: NotRequired[BTreeMap]
    """The run's own labels, which its trigger or its task gave."""
    left_out: NotRequired[LeftOut | None]
    node: NodeId
    """The node that makes or made the attempt; 0 if a worker does."""
    occurrence_id: OccurrenceId
    origin: OriginView
    output: NotRequired[Json | None]
    output_tail: NotRequired[str | None]
    """The end of the log of the latest failed attempt that had one. Present only in responses for a single run."""
    part: NotRequired[Part | None]
    parts: NotRequired[PartsView | None]
    paused: NotRequired[bool]
    """The workflow run is paused."""
    payload: NotRequired[Json | None]
    priority: NotRequired[int | None]
    """The run's priority in its queue, or among the runs that wait for its `concurrency` or `rate_limit` key."""
    progress: NotRequired[Ratio | None]
    progress_data: NotRequired[Json | None]
    queue: NotRequired[str | None]
    """The queue in which the run waits or waited for a worker."""
    replaced_by: NotRequired[RunId | None]
    retried_as: NotRequired[RunId | None]
    retry_at: NotRequired[Timestamp | None]
    retry_of: NotRequired[RunId | None]
    returns: NotRequired[int]
    """How often a worker claimed the run and sent no heartbeat, so that it went back to its queue. These are not
    attempts."""
    scheduled_at: Timestamp
    settled_as_made: NotRequired[bool]
    """The run did not succeed, but a person or a late result has settled its work as made."""
    stack: NotRequired[str | None]
    """The stack trace of the latest failure that had one. Present only in responses for a single run."""
    starts: NotRequired[list[AttemptStart]]
    """When and where workers have started the run, oldest first. A webhook has none."""
    state: RunState
    steps: NotRequired[StepCounts | None]
    submitted_at: NotRequired[Timestamp | None]
    task: NotRequired[str | None]
    """The task's name; absent if the task no longer exists."""
    task_id: TaskId
    undo_owed: NotRequired[bool]
    """For a finished workflow run that has no retry: an undo has failed, or never ran."""
    unsettled: NotRequired[list[UnsettledWork]]
    """The first 100 of those pieces and undos of a workflow run. Present only in responses for a single run."""
    version: int
    """The version of the task that fired the run."""
    warnings: NotRequired[list[Warning]]
    """In the response to `settle`: what is still to be done."""
    webhook_id: NotRequired[str | None]
    """For a webhook in doubt: the `webhook-id` that its receiver may have seen. Only in responses for a single
    run."""
    work_id: NotRequired[OccurrenceId | None]
    worker: NotRequired[str | None]
    """The worker that holds the run, or held it last, or that a part of a broadcast is for."""
    workflow: NotRequired[StepContext | None]


class ScheduleAt(TypedDict):
    at: Timestamp


class ScheduleCron(TypedDict):
    cron: str
    dst: NotRequired[Dst | None]
    except_in: NotRequired[str | list[str] | None]
    only_in: NotRequired[str | list[str] | None]
    shift: NotRequired[Shift | None]
    time_zone: NotRequired[str | None]


class ScheduleDelay(TypedDict):
    delay: Millis


class ScheduleEvery(TypedDict):
    every: Millis
    except_in: NotRequired[str | list[str] | None]
    only_in: NotRequired[str | list[str] | None]
    shift: NotRequired[Shift | None]


class ScheduleRepeat(TypedDict):
    except_in: NotRequired[str | list[str] | None]
    only_in: NotRequired[str | list[str] | None]
    repeat: str
    shift: NotRequired[Shift | None]


class SecretView(TypedDict):
    """A secret, without its value."""

    changed_at: Timestamp
    hosts: NotRequired[list[str]]
    """The only hosts that the secret may be sent to."""
    name: str
    old_until: NotRequired[Timestamp | None]


class SelectedRun(TypedDict):
    code: NotRequired[str | None]
    """The error code, if the run was left as it is; see `docs/errors/`."""
    detail: NotRequired[str | None]
    retried_as: NotRequired[RunId | None]
    run: RunId
    skipped: NotRequired[bool]
    """With `code`: the run was left to the retry of the run that it belongs to. That is no failure."""


class SelectedRuns(TypedDict):
    """The result of cancelling, retrying or moving one page of selected runs."""

    next_page_token: NotRequired[str | None]
    """More runs may match, even if this page is empty."""
    runs: list[SelectedRun]


class SelectedTask(TypedDict):
    id: TaskId
    version: NotRequired[int | None]
    """Only if the task is at this version."""


class Session(TypedDict):
    """The response of `GET /v1/session`."""

    authentication: bool
    """Whether the node authenticates callers."""
    expires_at: NotRequired[Timestamp | None]
    name: str
    """The caller's name in the audit log."""
    node: NodeId
    """The responding node."""
    permissions: list[Right]


class SettleRequest(TypedDict):
    """The body of `POST …/runs/{id}/settle`."""

    item: NotRequired[int | None]
    """For a step with `for_each`: the item's index when it last started."""
    made: bool
    """Whether the work had its effect."""
    output: NotRequired[Json | None]
    step: NotRequired[str | None]
    """For a workflow run: the step."""
    undo: NotRequired[bool]
    """Settles the undo of the step or the item."""
    work_id: NotRequired[str | None]
    """Settles only work with this id or `webhook-id`. It tells apart items of several lists that had one index."""


class Settled(TypedDict):
    """What one page of a replay, a cancellation or a purge has done."""

    done: int
    """How many matches or messages it has dealt with."""
    left: Mapping[str, int]
    """How many of the selected ones are still kept, by the reason."""
    next_page_token: NotRequired[str | None]
    """Send the request again with this token to go on."""


class ShardMap(TypedDict):
    """The node that delivers the webhooks of each shard."""

    owners: list[NodeId]
    """Node ids, indexed by shard. A shard without an owner has 0."""


class SignInProvider(TypedDict):
    """An identity provider at which people sign in to the console."""

    caller_prefix: str
    """What the names of its callers start with."""
    name: str
    """The issuer's name in the nodes' `--issuers` file."""
    sign_out_url: NotRequired[str | None]
    """Where a browser goes after signing out, to end the session at the provider too."""


class SignInRedirect(TypedDict):
    """Where a browser goes next while it signs in."""

    url: str


class Signal(TypedDict):
    """Waits for `POST …/runs/{id}/steps/{step}/signal`. The signal's `output` becomes the step's."""

    fail_unless: NotRequired[str | None]
    """A CEL expression, which also sees the signal's `output`. The step fails if it is false."""
    not_by_starter: NotRequired[bool]
    """Refuses a signal from the caller that started the run. It has no effect without authentication."""
    prompt: NotRequired[str | None]
    """The question for the person who approves, as plain text. They see it with the step's payload."""


class SignalRequest(TypedDict):
    """The body of `POST …/runs/{id}/steps/{step}/signal`."""

    comment: NotRequired[str]
    """Is kept with the step, beside the caller's name."""
    key: NotRequired[str | None]
    """Names a message for a function's queue. A repeat with the same key is dropped; without a key, an equal one
    is."""
    output: NotRequired[Json | None]


class SignalWait(TypedDict):
    """A wait for a signal."""

    name: NotRequired[str | None]
    """Takes the next signal of this name, for which several waits may listen."""
    prompt: NotRequired[str | None]
    """The question for the approver."""


Silence = TypedDict("Silence", {"for": "Millis | float | timedelta"})


class SourceGap(TypedDict):
    """Messages that the broker no longer had when the source came to read them."""

    at: Timestamp
    detail: str
    messages: NotRequired[int | None]
    """Absent if the broker does not tell."""


class SourcePartition(TypedDict):
    """A source's position in one partition. Only Kafka has more than one."""

    id: int
    lag: int
    """How many messages the broker had left at the last report. MQTT does not tell."""
    next: int
    """The offset or the sequence number of the next message. For AMQP and MQTT, how many messages were read."""


class SourceSeek(TypedDict):
    """Where a source is to go on reading. Exactly one of `to`, `next` and `time` is set."""

    next: NotRequired[int | None]
    """At the message with this offset or sequence number."""
    partition: NotRequired[int | None]
    """For Kafka: only this partition. Default: all."""
    time: NotRequired[Timestamp | None]
    to: NotRequired[SourceStart | None]


class SourceSpec(TypedDict):
    """A subscription that reads events from a broker."""

    broker: str
    content_type: NotRequired[str | None]
    """The media type of messages that declare none, such as `text/plain`. Default: JSON."""
    labels: NotRequired[BTreeMap]
    paused: NotRequired[bool]
    """A paused source reads nothing, and keeps its position."""
    start: NotRequired[SourceStart]
    stream: NotRequired[str | None]
    """For NATS: the stream to read. A mirror needs it, and so does a subject that several streams store."""
    topic: str
    """A NATS subject, a Kafka topic, an AMQP queue or an MQTT topic filter."""
    type: NotRequired[str | None]
    """The type of the events that are made from messages that are not CloudEvents. Without it, those are
    rejected."""


class SourceSpecSentBack(TypedDict):
    """A subscription that reads events from a broker."""

    broker: str
    content_type: NotRequired[str | None]
    """The media type of messages that declare none, such as `text/plain`. Default: JSON."""
    labels: NotRequired[BTreeMap]
    paused: NotRequired[bool]
    """A paused source reads nothing, and keeps its position."""
    start: NotRequired[SourceStart]
    stream: NotRequired[str | None]
    """For NATS: the stream to read. A mirror needs it, and so does a subject that several streams store."""
    topic: str
    """A NATS subject, a Kafka topic, an AMQP queue or an MQTT topic filter."""
    type: NotRequired[str | None]
    """The type of the events that are made from messages that are not CloudEvents. Without it, those are
    rejected."""
    name: NotRequired[Any]
    """Read-only: ignored in requests"""
    state: NotRequired[Any]
    """Read-only: ignored in requests"""
    node: NotRequired[Any]
    """Read-only: ignored in requests"""
    partitions: NotRequired[Any]
    """Read-only: ignored in requests"""
    accepted: NotRequired[Any]
    """Read-only: ignored in requests"""
    duplicates: NotRequired[Any]
    """Read-only: ignored in requests"""
    rejected: NotRequired[Any]
    """Read-only: ignored in requests"""
    rejects: NotRequired[Any]
    """Read-only: ignored in requests"""
    error: NotRequired[Any]
    """Read-only: ignored in requests"""
    failing_since: NotRequired[Any]
    """Read-only: ignored in requests"""
    kept: NotRequired[Any]
    """Read-only: ignored in requests"""
    lost: NotRequired[Any]
    """Read-only: ignored in requests"""
    gap_count: NotRequired[Any]
    """Read-only: ignored in requests"""
    gaps: NotRequired[Any]
    """Read-only: ignored in requests"""
    warning: NotRequired[Any]
    """Read-only: ignored in requests"""
    seeks: NotRequired[Any]
    """Read-only: ignored in requests"""


class SourceView(TypedDict):
    """A source with its definition and its progress."""

    broker: str
    content_type: NotRequired[str | None]
    """The media type of messages that declare none, such as `text/plain`. Default: JSON."""
    labels: NotRequired[BTreeMap]
    paused: NotRequired[bool]
    """A paused source reads nothing, and keeps its position."""
    start: NotRequired[SourceStart]
    stream: NotRequired[str | None]
    """For NATS: the stream to read. A mirror needs it, and so does a subject that several streams store."""
    topic: str
    """A NATS subject, a Kafka topic, an AMQP queue or an MQTT topic filter."""
    type: NotRequired[str | None]
    """The type of the events that are made from messages that are not CloudEvents. Without it, those are
    rejected."""
    accepted: int
    """How many messages became events, were duplicates of earlier events, and were rejected."""
    duplicates: int
    error: NotRequired[str | None]
    """Why the source is failing."""
    failing_since: NotRequired[Timestamp | None]
    gap_count: NotRequired[int]
    """How often the broker no longer had what the source was to read next."""
    gaps: NotRequired[list[SourceGap]]
    """The latest gaps, oldest first."""
    kept: NotRequired[int]
    """How many rejected messages are kept for a replay."""
    lost: NotRequired[int]
    """How many messages the gaps had, as far as the broker tells."""
    name: str
    node: NodeId
    """The node that holds the source; 0 while no node is up."""
    partitions: list[SourcePartition]
    rejected: int
    rejects: list[RejectedMessage]
    """The latest rejected messages, oldest first."""
    seeks: NotRequired[list[SourceSeek]]
    """The seeks that the next connection will make."""
    state: SourceState
    warning: NotRequired[str | None]
    """Why a part of the topic is not being read, or may have been skipped."""


class StaleResult(TypedDict):
    """A result that was made from another input than its step would get now."""

    input: NotRequired[Json | None]
    step: str


class StartSignIn(TypedDict):
    """The body of `POST /v1/session:start`."""

    provider: str
    """The provider's name."""
    return_to: str
    """One of the provider's `console_urls`, which may be followed by a fragment."""


Step = TypedDict(
    "Step",
    {
        "concurrency": "NotRequired[Concurrency | None]",
        "event": "NotRequired[EventWait | None]",
        "for_each": "NotRequired[ForEach | None]",
        "if": "NotRequired[str | None]",
        "join": "NotRequired[Join]",
        "needs": "NotRequired[list[str]]",
        "optional": "NotRequired[bool]",
        "priority": "NotRequired[int | None]",
        "rate_limit": "NotRequired[RateLimit | None]",
        "repeat": "NotRequired[Repeat | None]",
        "repeatable": "NotRequired[bool]",
        "retry": "NotRequired[Retry | None]",
        "signal": "NotRequired[Signal | None]",
        "sleep": "NotRequired[Millis | None]",
        "sleep_until": "NotRequired[str | None]",
        "target": "NotRequired[Target | None]",
        "task": "NotRequired[str | None]",
        "timeout": "NotRequired[Millis | None]",
        "undo": "NotRequired[Undo | None]",
        "with": "NotRequired[Json | None]",
    },
)
"""One node of a workflow. It has exactly one of `target`, `task`, `sleep`, `sleep_until`, `signal` and `event`."""


class StepContext(TypedDict):
    """The workflow step that a run belongs to."""

    item: NotRequired[int | None]
    """For a step with `for_each`: the item's index, from 0."""
    run: RunId
    """The workflow's run."""
    step: str
    """The step's name."""
    task: str
    """The name of the workflow's task."""
    undo: NotRequired[bool]
    """The run is the step's undo."""


class StepCounts(TypedDict):
    """How many steps, or items of a step, are in each state. Counts of zero are omitted."""

    blocked: NotRequired[int]
    cancelled: NotRequired[int]
    failed: NotRequired[int]
    running: NotRequired[int]
    skipped: NotRequired[int]
    succeeded: NotRequired[int]
    total: int
    waiting: NotRequired[int]


class StepDefaults(TypedDict):
    """The settings of each step or undo that has a `target` and does not set them itself."""

    concurrency: NotRequired[Concurrency | None]
    priority: NotRequired[int | None]
    rate_limit: NotRequired[RateLimit | None]
    retry: NotRequired[Retry | None]
    timeout: NotRequired[Millis | None]


class StepReport(TypedDict):
    """One step to store. It has at most one of `output`, `error`, `doubt`, `sleep`, `signal` and `task`. With none,
    it is a success without an output."""

    doubt: NotRequired[str | None]
    """Why the step has no result, although it may have had its effect."""
    error: NotRequired[str | None]
    """The step has failed, and the function goes on. That makes the failure final."""
    key: str
    """A hash of the seed, and of the step's name, kind and input."""
    output: NotRequired[Json | None]
    payload: NotRequired[Json | None]
    signal: NotRequired[SignalWait | None]
    sleep: NotRequired[Millis | float | timedelta | None]
    step: str
    task: NotRequired[str | None]
    """The task to call."""
    timeout: NotRequired[Millis | float | timedelta | None]
    took: NotRequired[Millis | float | timedelta | None]


StepView = TypedDict(
    "StepView",
    {
        "awaits_signal": "NotRequired[bool]",
        "comment": "NotRequired[str | None]",
        "data": "NotRequired[Json | None]",
        "fail_unless": "NotRequired[str | None]",
        "finally": "NotRequired[bool]",
        "finished_at": "NotRequired[Timestamp | None]",
        "handled": "NotRequired[bool]",
        "item": "NotRequired[int | None]",
        "items": "NotRequired[StepCounts | None]",
        "kept": "NotRequired[bool]",
        "key": "NotRequired[str | None]",
        "kind": "NotRequired[str | None]",
        "needs": "NotRequired[list[str]]",
        "optional": "NotRequired[bool]",
        "outcome_unknown": "NotRequired[bool]",
        "output": "NotRequired[Json | None]",
        "prompt": "NotRequired[str | None]",
        "rounds": "NotRequired[int | None]",
        "run": "NotRequired[RunId | None]",
        "signalled_by": "NotRequired[str | None]",
        "stale": "NotRequired[bool]",
        "started_at": "NotRequired[Timestamp | None]",
        "state": "StepState",
        "step": "str",
        "timed_out": "NotRequired[bool]",
        "undo": "NotRequired[StepView | None]",
        "undone_first": "NotRequired[StepView | None]",
        "until": "NotRequired[Timestamp | None]",
        "why": "NotRequired[str | None]",
        "work_id": "NotRequired[OccurrenceId | None]",
    },
)
"""A step of a workflow run, one of its items, or its undo. Also a step of a durable function."""


class StepsRequest(TypedDict):
    """The body of `POST …/steps`."""

    runs: list[RunSteps]
    worker: str


class StepsResponse(TypedDict):
    """The response to `POST …/steps`: one item per run, in the order of the request."""

    runs: list[RunStepsResult]


class SyncRequest(TypedDict):
    """The body of `POST …/tasks:sync`."""

    app: NotRequired[str | None]
    """The app's name, which marks its tasks. Only a named app can pause or prune."""
    dry_run: NotRequired[bool]
    """Reports what would happen, and changes nothing."""
    force: NotRequired[bool]
    """Also takes over the tasks that another app or a person has written, unless they are in a set."""
    move_runs: NotRequired[bool]
    """Moves live runs out of the queues that their tasks have left."""
    queues: NotRequired[list[str]]
    """Further queues of the app. The sync warns of an unnamed app's other tasks in these, and in its tasks'
    queues."""
    removed: NotRequired[Removed]
    tasks: list[AppTask]
    """All tasks in the app's code."""


class Synced(TypedDict):
    """The response to a sync."""

    tasks: list[SyncedTask]
    """In the order of the request."""
    warnings: list[Warning]
    """Each message names its task."""


class SyncedTask(TypedDict):
    change: NotRequired[Change | None]
    name: str


class Tally(TypedDict):
    """Counts of occurrences by outcome."""

    beyond_window: int
    buffer_full: int
    calendar: NotRequired[int]
    """Occurrences that calendars excluded. Absent if there are none."""
    chain_too_deep: NotRequired[int]
    coalesced: int
    debounced: NotRequired[int]
    deduplicated: NotRequired[int]
    events: NotRequired[int]
    """The part of all occurrences that events caused, whether they fired or not. This and the next counts are
    absent if they are zero."""
    filter_error: NotRequired[int]
    fired: int
    not_started: NotRequired[int]
    """The part of `fired` whose runs did not start by `start_by`."""
    overlap: int
    paused: int
    policy_skip: int
    rejected: NotRequired[int]
    triggered: int
    """The part of `fired` that was triggered manually."""
    withdrawn: NotRequired[int]


class TargetBackup(TypedDict):
    """A backup of the whole cluster, which a node writes."""

    backup: BackupTarget
    """A backup of the whole cluster, which a node writes."""


class TargetExec(TypedDict):
    """A program that a node runs."""

    exec: ExecTarget
    """A program that a node runs."""


class TargetHandler(TypedDict):
    """A function of the service in which a node is embedded."""

    handler: HandlerTarget
    """A function of the service in which a node is embedded."""


class TargetHttp(TypedDict):
    http: HttpTarget


class TargetPlugin(TypedDict):
    """A WebAssembly module, which a node runs in a sandbox."""

    plugin: PluginTarget
    """A WebAssembly module, which a node runs in a sandbox."""


class TargetPublish(TypedDict):
    """A message to a broker."""

    publish: PublishTarget
    """A message to a broker."""


class TargetQueue(TypedDict):
    queue: QueueTarget


class TargetWorkflow(TypedDict):
    """A graph of steps."""

    workflow: Workflow
    """A graph of steps."""


class TaskFields(TypedDict):
    """The fields of a task, all optional."""

    absent_workers: NotRequired[AbsentWorkers]
    breaker: NotRequired[Breaker | None]
    broadcast: NotRequired[Broadcast | None]
    callback: NotRequired[HttpTarget | None]
    catch_up: NotRequired[CatchUp | CatchUpOptions]
    coalesce: NotRequired[bool]
    """While the last scheduled run still waits to start, further occurrences are missed. Jobs are never dropped."""
    concurrency: NotRequired[Concurrency | None]
    deadline: NotRequired[Millis | float | timedelta | None]
    dedup: NotRequired[Dedup | DedupOptions | None]
    delivery: NotRequired[Delivery]
    description: NotRequired[str | None]
    """What the task is for, in plain text."""
    end_at: NotRequired[Timestamp | datetime | None]
    jitter: NotRequired[Millis | float | timedelta]
    """Occurrences are due up to this long after their nominal time. The offset comes from a stable hash of the
    task, not a random number."""
    keep_versions: NotRequired[int | None]
    """How many versions the task's history keeps, including the current one. Default: 20."""
    labels: NotRequired[Mapping[str, str]]
    on_end: NotRequired[str | None]
    """The task to trigger when a run ends in any way, including cancellation."""
    on_failure: NotRequired[str | None]
    """The task to trigger when a run fails, times out or is missed."""
    on_finish: NotRequired[OnFinish]
    on_success: NotRequired[str | None]
    """The task to trigger when a run succeeds. Its payload is the run's outcome."""
    overlap: NotRequired[Overlap]
    pause_on_failure: NotRequired[int | None]
    """Pauses the task after this many consecutive failed runs."""
    payload: NotRequired[Json | None]
    priority: NotRequired[int]
    rate_limit: NotRequired[RateLimit | None]
    remaining: NotRequired[int | None]
    """Fires left before the task is finished; counted from the version that sets it."""
    retention: NotRequired[Retention | RetentionOptions]
    retry: NotRequired[Retry | RetryOptions]
    run_labels: NotRequired[Mapping[str, str]]
    """Labels that every run of the task has. A job's own label with the same key wins."""
    schedules: NotRequired[list[Schedule]]
    """Without schedules and triggers, the task fires only when it is triggered by hand."""
    shards: NotRequired[int | None]
    """Splits each run into this many parts. Each part receives its index."""
    start_at: NotRequired[Timestamp | datetime | None]
    start_by: NotRequired[Millis | float | timedelta | None]
    success_ratio: NotRequired[Ratio | None]
    target: NotRequired[Target]
    timeout: NotRequired[Millis | float | timedelta]
    """The longest time that one attempt may take. Default: 10 minutes for `http`, 30 s for `publish`, and otherwise
    one day."""
    triggers: NotRequired[list[Trigger]]
    """The events that fire the task. An event fires it once, by the first trigger that matches."""


class TaskSpec(TypedDict):
    """One version of a task: immutable once written, kept while a run refers to it."""

    absent_workers: NotRequired[AbsentWorkers]
    breaker: NotRequired[Breaker | None]
    broadcast: NotRequired[Broadcast | None]
    callback: NotRequired[HttpTarget | None]
    catch_up: NotRequired[CatchUp]
    coalesce: NotRequired[bool]
    """While the last scheduled run still waits to start, further occurrences are missed. Jobs are never dropped."""
    concurrency: NotRequired[Concurrency | None]
    deadline: NotRequired[Millis | None]
    dedup: NotRequired[Dedup | None]
    delivery: NotRequired[Delivery]
    description: NotRequired[str | None]
    """What the task is for, in plain text."""
    durable: NotRequired[Durable | None]
    end_at: NotRequired[Timestamp | None]
    jitter: NotRequired[Millis]
    """Occurrences are due up to this long after their nominal time. The offset comes from a stable hash of the
    task, not a random number."""
    keep_versions: NotRequired[int | None]
    """How many versions the task's history keeps, including the current one. Default: 20."""
    labels: NotRequired[Mapping[str, str]]
    on_end: NotRequired[str | None]
    """The task to trigger when a run ends in any way, including cancellation."""
    on_failure: NotRequired[str | None]
    """The task to trigger when a run fails, times out or is missed."""
    on_finish: NotRequired[OnFinish]
    on_success: NotRequired[str | None]
    """The task to trigger when a run succeeds. Its payload is the run's outcome."""
    overlap: NotRequired[Overlap]
    pause_on_failure: NotRequired[int | None]
    """Pauses the task after this many consecutive failed runs."""
    payload: NotRequired[Json | None]
    priority: NotRequired[int]
    rate_limit: NotRequired[RateLimit | None]
    remaining: NotRequired[int | None]
    """Fires left before the task is finished; counted from the version that sets it."""
    retention: NotRequired[Retention]
    retry: NotRequired[Retry]
    run_labels: NotRequired[Mapping[str, str]]
    """Labels that every run of the task has. A job's own label with the same key wins."""
    schedules: NotRequired[list[Schedule]]
    """Without schedules and triggers, the task fires only when it is triggered by hand."""
    shards: NotRequired[int | None]
    """Splits each run into this many parts. Each part receives its index."""
    start_at: NotRequired[Timestamp | None]
    start_by: NotRequired[Millis | None]
    success_ratio: NotRequired[Ratio | None]
    target: Target
    timeout: NotRequired[Millis]
    """The longest time that one attempt may take. Default: 10 minutes for `http`, 30 s for `publish`, and otherwise
    one day."""
    triggers: NotRequired[list[Trigger]]
    """The events that fire the task. An event fires it once, by the first trigger that matches."""


class TaskSpecSentBack(TypedDict):
    """One version of a task: immutable once written, kept while a run refers to it."""

    absent_workers: NotRequired[AbsentWorkers]
    breaker: NotRequired[Breaker | None]
    broadcast: NotRequired[Broadcast | None]
    callback: NotRequired[HttpTarget | None]
    catch_up: NotRequired[CatchUp]
    coalesce: NotRequired[bool]
    """While the last scheduled run still waits to start, further occurrences are missed. Jobs are never dropped."""
    concurrency: NotRequired[Concurrency | None]
    deadline: NotRequired[Millis | None]
    dedup: NotRequired[Dedup | None]
    delivery: NotRequired[Delivery]
    description: NotRequired[str | None]
    """What the task is for, in plain text."""
    durable: NotRequired[Durable | None]
    end_at: NotRequired[Timestamp | None]
    jitter: NotRequired[Millis]
    """Occurrences are due up to this long after their nominal time. The offset comes from a stable hash of the
    task, not a random number."""
    keep_versions: NotRequired[int | None]
    """How many versions the task's history keeps, including the current one. Default: 20."""
    labels: NotRequired[Mapping[str, str]]
    on_end: NotRequired[str | None]
    """The task to trigger when a run ends in any way, including cancellation."""
    on_failure: NotRequired[str | None]
    """The task to trigger when a run fails, times out or is missed."""
    on_finish: NotRequired[OnFinish]
    on_success: NotRequired[str | None]
    """The task to trigger when a run succeeds. Its payload is the run's outcome."""
    overlap: NotRequired[Overlap]
    pause_on_failure: NotRequired[int | None]
    """Pauses the task after this many consecutive failed runs."""
    payload: NotRequired[Json | None]
    priority: NotRequired[int]
    rate_limit: NotRequired[RateLimit | None]
    remaining: NotRequired[int | None]
    """Fires left before the task is finished; counted from the version that sets it."""
    retention: NotRequired[Retention]
    retry: NotRequired[Retry]
    run_labels: NotRequired[Mapping[str, str]]
    """Labels that every run of the task has. A job's own label with the same key wins."""
    schedules: NotRequired[list[Schedule]]
    """Without schedules and triggers, the task fires only when it is triggered by hand."""
    shards: NotRequired[int | None]
    """Splits each run into this many parts. Each part receives its index."""
    start_at: NotRequired[Timestamp | None]
    start_by: NotRequired[Millis | None]
    success_ratio: NotRequired[Ratio | None]
    target: Target
    timeout: NotRequired[Millis]
    """The longest time that one attempt may take. Default: 10 minutes for `http`, 30 s for `publish`, and otherwise
    one day."""
    triggers: NotRequired[list[Trigger]]
    """The events that fire the task. An event fires it once, by the first trigger that matches."""
    id: NotRequired[Any]
    """Read-only: ignored in requests"""
    namespace: NotRequired[Any]
    """Read-only: ignored in requests"""
    name: NotRequired[str]
    version: NotRequired[Any]
    """Read-only: ignored in requests"""
    state: NotRequired[Literal["active", "paused", "finished"] | str]
    created_at: NotRequired[Any]
    """Read-only: ignored in requests"""
    updated_at: NotRequired[Any]
    """Read-only: ignored in requests"""
    next: NotRequired[Any]
    """Read-only: ignored in requests"""
    decided_until: NotRequired[Any]
    """Read-only: ignored in requests"""
    remaining_fires: NotRequired[Any]
    """Read-only: ignored in requests"""
    tally: NotRequired[Any]
    """Read-only: ignored in requests"""
    problem: NotRequired[Any]
    """Read-only: ignored in requests"""
    status: NotRequired[Any]
    """Read-only: ignored in requests"""


class TaskStorage(TypedDict):
    """A task's share of the rows that one page has counted. Add up the pages for its total."""

    bytes: int
    """The size of its definitions, runs, payloads and outputs, before compression."""
    namespace: str
    task: NotRequired[str | None]
    """Absent for the tasks without a name, which are counted together."""


class TaskView(TypedDict):
    """A task's definition and its current state."""

    absent_workers: NotRequired[AbsentWorkers]
    breaker: NotRequired[Breaker | None]
    broadcast: NotRequired[Broadcast | None]
    callback: NotRequired[HttpTarget | None]
    catch_up: NotRequired[CatchUp]
    coalesce: NotRequired[bool]
    """While the last scheduled run still waits to start, further occurrences are missed. Jobs are never dropped."""
    concurrency: NotRequired[Concurrency | None]
    deadline: NotRequired[Millis | None]
    dedup: NotRequired[Dedup | None]
    delivery: NotRequired[Delivery]
    description: NotRequired[str | None]
    """What the task is for, in plain text."""
    durable: NotRequired[Durable | None]
    end_at: NotRequired[Timestamp | None]
    jitter: NotRequired[Millis]
    """Occurrences are due up to this long after their nominal time. The offset comes from a stable hash of the
    task, not a random number."""
    keep_versions: NotRequired[int | None]
    """How many versions the task's history keeps, including the current one. Default: 20."""
    labels: NotRequired[Mapping[str, str]]
    on_end: NotRequired[str | None]
    """The task to trigger when a run ends in any way, including cancellation."""
    on_failure: NotRequired[str | None]
    """The task to trigger when a run fails, times out or is missed."""
    on_finish: NotRequired[OnFinish]
    on_success: NotRequired[str | None]
    """The task to trigger when a run succeeds. Its payload is the run's outcome."""
    overlap: NotRequired[Overlap]
    pause_on_failure: NotRequired[int | None]
    """Pauses the task after this many consecutive failed runs."""
    payload: NotRequired[Json | None]
    priority: NotRequired[int]
    rate_limit: NotRequired[RateLimit | None]
    remaining: NotRequired[int | None]
    """Fires left before the task is finished; counted from the version that sets it."""
    retention: NotRequired[Retention]
    retry: NotRequired[Retry]
    run_labels: NotRequired[Mapping[str, str]]
    """Labels that every run of the task has. A job's own label with the same key wins."""
    schedules: NotRequired[list[Schedule]]
    """Without schedules and triggers, the task fires only when it is triggered by hand."""
    shards: NotRequired[int | None]
    """Splits each run into this many parts. Each part receives its index."""
    start_at: NotRequired[Timestamp | None]
    start_by: NotRequired[Millis | None]
    success_ratio: NotRequired[Ratio | None]
    target: Target
    timeout: NotRequired[Millis]
    """The longest time that one attempt may take. Default: 10 minutes for `http`, 30 s for `publish`, and otherwise
    one day."""
    triggers: NotRequired[list[Trigger]]
    """The events that fire the task. An event fires it once, by the first trigger that matches."""
    created_at: Timestamp
    decided_until: NotRequired[Timestamp | None]
    id: TaskId
    name: str
    namespace: str
    next: NotRequired[NextView | None]
    problem: NotRequired[str | None]
    """Why the task does not fire: failures have paused it, or the node's build cannot use its definition. Present
    only in responses for a single task."""
    remaining_fires: NotRequired[int | None]
    """Fires left, if the definition limits them."""
    state: TaskStatus
    status: NotRequired[ResultsView | None]
    tally: Tally
    """Counts of the occurrences so far, by outcome."""
    updated_at: Timestamp
    """When the current version was written."""
    version: int


class TaskWritten(TypedDict):
    """The response to a write of a task."""

    change: Change
    fired: NotRequired[bool | None]
    """Only in the response to a delete: whether the task ever fired."""
    id: TaskId
    live_runs: NotRequired[list[RunId]]
    """Only in the response to a delete: the task's unfinished runs, at most the newest 1000."""
    name: str
    namespace: str
    next: NotRequired[NextView | None]
    state: TaskStatus
    version: int
    warnings: NotRequired[list[Warning]]
    """Settings that were accepted but may be mistakes, such as an `at` in the past."""


TimeWindow = TypedDict("TimeWindow", {"from": "Timestamp", "until": "Timestamp"})
"""The time from `from` up to, but not including, `until`."""


class TokenCreated(TypedDict):
    """A newly created token. Only this response contains its secret."""

    created_at: Timestamp
    created_by: str
    expires_at: NotRequired[Timestamp | None]
    grants: list[Grant]
    name: str
    used_at: NotRequired[Timestamp | None]
    secret: str
    """Send this as `Authorization: Bearer cmp_…`."""


class TokenView(TypedDict):
    """A token, without its secret."""

    created_at: Timestamp
    created_by: str
    expires_at: NotRequired[Timestamp | None]
    grants: list[Grant]
    name: str
    used_at: NotRequired[Timestamp | None]


class TransferLeader(TypedDict):
    """The body of `POST /v1/cluster/leader`."""

    to: NodeId


class Trigger(TypedDict):
    """Fires a task when an event arrives. The run's payload is the event's data."""

    debounce: NotRequired[Debounce | None]
    delay: NotRequired[Millis | None]
    event: EventFilter
    unless: NotRequired[EventWait | None]


class TriggerRequest(TypedDict):
    """The body of `POST …/tasks/{name}/trigger`, and a line of `…/trigger:batch`."""

    at: NotRequired[Timestamp | datetime | None]
    content_key: NotRequired[str | None]
    """For a job whose `key` is made from its position in a list: a second key, made from the list's key, the job's
    content and its count among equal jobs. If the list is sent again, a job that has moved gets its first run."""
    delay: NotRequired[Millis | float | timedelta | None]
    key: NotRequired[str | None]
    """The job's idempotency key, like the header `Idempotency-Key` of a single trigger."""
    labels: NotRequired[BTreeMap]
    """The run's own labels, by which it can be found."""
    payload: NotRequired[Json | None]
    priority: NotRequired[int | None]
    """Overrides the task's priority: -100 to 100."""
    task: NotRequired[str | None]
    """The name or id of the job's task. Only for the lines of a batch whose path has `-` in place of a task."""


class Triggered(TypedDict):
    """The response to a trigger."""

    deduplicated: NotRequired[bool]
    """No run was started and the payload was discarded: `run` is an existing run with the same `dedup` key."""
    due_at: NotRequired[Timestamp | None]
    error: NotRequired[str | None]
    """With `wait` and the `read` permission: why the run did not succeed."""
    kept: NotRequired[int | None]
    """For a workflow run that is retried `from` steps: how many steps keep their results."""
    occurrence_id: OccurrenceId
    output: NotRequired[Json | None]
    repeated: NotRequired[bool]
    """Nothing was started, because the idempotency key was used before. The other fields describe that first
    request."""
    run: RunId
    state: NotRequired[RunState | None]
    warnings: NotRequired[list[Warning]]
    """For a retry: the results that it keeps from another input, or drops."""


Undo = TypedDict(
    "Undo",
    {
        "per_item": "NotRequired[bool]",
        "retry": "NotRequired[Retry | None]",
        "target": "NotRequired[Target | None]",
        "task": "NotRequired[str | None]",
        "timeout": "NotRequired[Millis | None]",
        "with": "NotRequired[Json | None]",
    },
)
"""Reverses a step that succeeded, if the run then fails or is cancelled. It has either a `target` or a `task`."""


class UnsettledWork(TypedDict):
    """A piece of work that is in doubt, or an undo that is owed."""

    in_doubt: NotRequired[bool]
    """It may have had its effect. Otherwise it is an undo that failed or never ran."""
    item: NotRequired[int | None]
    """The item's index when it last started."""
    run: RunId
    """The workflow run that has the step. It may be a child workflow's."""
    step: str
    undo: NotRequired[bool]
    """This is about the step's undo."""
    webhook_id: NotRequired[str | None]
    """For a webhook: that id as its receiver has seen it."""
    work_id: NotRequired[OccurrenceId | None]


VersionInfo = TypedDict(
    "VersionInfo",
    {
        "at": "Timestamp",
        "by": "NotRequired[str | None]",
        "from": "NotRequired[str | None]",
        "reason": "NotRequired[str | None]",
        "rollback_of": "NotRequired[int | None]",
        "version": "int",
    },
)
"""When a version of a task was written, by whom and why."""

VersionView = TypedDict(
    "VersionView",
    {
        "at": "Timestamp",
        "by": "NotRequired[str | None]",
        "from": "NotRequired[str | None]",
        "reason": "NotRequired[str | None]",
        "rollback_of": "NotRequired[int | None]",
        "version": "int",
        "absent_workers": "NotRequired[AbsentWorkers]",
        "breaker": "NotRequired[Breaker | None]",
        "broadcast": "NotRequired[Broadcast | None]",
        "callback": "NotRequired[HttpTarget | None]",
        "catch_up": "NotRequired[CatchUp]",
        "coalesce": "NotRequired[bool]",
        "concurrency": "NotRequired[Concurrency | None]",
        "deadline": "NotRequired[Millis | None]",
        "dedup": "NotRequired[Dedup | None]",
        "delivery": "NotRequired[Delivery]",
        "description": "NotRequired[str | None]",
        "durable": "NotRequired[Durable | None]",
        "end_at": "NotRequired[Timestamp | None]",
        "jitter": "NotRequired[Millis]",
        "keep_versions": "NotRequired[int | None]",
        "labels": "NotRequired[Mapping[str, str]]",
        "on_end": "NotRequired[str | None]",
        "on_failure": "NotRequired[str | None]",
        "on_finish": "NotRequired[OnFinish]",
        "on_success": "NotRequired[str | None]",
        "overlap": "NotRequired[Overlap]",
        "pause_on_failure": "NotRequired[int | None]",
        "payload": "NotRequired[Json | None]",
        "priority": "NotRequired[int]",
        "rate_limit": "NotRequired[RateLimit | None]",
        "remaining": "NotRequired[int | None]",
        "retention": "NotRequired[Retention]",
        "retry": "NotRequired[Retry]",
        "run_labels": "NotRequired[Mapping[str, str]]",
        "schedules": "NotRequired[list[Schedule]]",
        "shards": "NotRequired[int | None]",
        "start_at": "NotRequired[Timestamp | None]",
        "start_by": "NotRequired[Millis | None]",
        "success_ratio": "NotRequired[Ratio | None]",
        "target": "Target",
        "timeout": "NotRequired[Millis]",
        "triggers": "NotRequired[list[Trigger]]",
    },
)
"""A version of a task with its definition."""


class Warning(TypedDict):
    code: str
    """For example `past_at`, or `no_workers` if no worker has the labels that the task requires."""
    field: NotRequired[str | None]
    message: str


class Whoami(TypedDict):
    """The response of `GET /v1/whoami`."""

    expires_at: NotRequired[Timestamp | None]
    grants: list[Grant]
    name: str
    """The caller's name in the audit log."""


class WhyView(TypedDict):
    """The response of `GET …/runs/{id}/why`: what a run is waiting for."""

    detail: str
    """A human-readable explanation."""
    state: RunState
    until: NotRequired[Timestamp | None]
    why: Why


class WorkerView(TypedDict):
    """A worker and its status."""

    busy: NotRequired[str | None]
    """Why the worker claims no runs for now, such as the load of its machine."""
    capacity: NotRequired[int | None]
    heard_at: Timestamp
    """When the worker was last seen, accurate to a few seconds."""
    labels: NotRequired[BTreeMap]
    machine: NotRequired[MachineView | None]
    name: str
    order: NotRequired[WorkerOrder]
    """`pause` or `drain`, if an operator has set that mode."""
    queues: NotRequired[list[str]]
    """The queues that the worker claims from."""
    since: Timestamp
    """When the worker was first seen."""
    state: WorkerLife
    version: NotRequired[str | None]
    zone: NotRequired[str | None]


Workflow = TypedDict(
    "Workflow",
    {
        "cleanup_timeout": "NotRequired[Millis | None]",
        "defaults": "NotRequired[StepDefaults]",
        "fail_fast": "NotRequired[bool]",
        "finally": "NotRequired[Mapping[str, Step]]",
        "output": "NotRequired[Json | None]",
        "parallel": "NotRequired[int | None]",
        "steps": "Mapping[str, Step]",
    },
)
"""A graph of steps. A run of the workflow starts each step when the steps that it needs have ended."""


class Written(TypedDict):
    """The response to a write of a hook, a broker, a source, an alert rule or a plug-in."""

    change: Change
    name: str
    warnings: NotRequired[list[Warning]]


type Absence = Literal["lost", "signed_off", "paused", "draining"] | str
"""Why a worker takes no runs."""

type AbsentWorkers = Literal["leave_out", "wait", "fail"] | str
"""What a broadcast does about matching workers that are lost, signed off, paused or draining."""

type NodeId = int
"""id of a node"""

type Ratio = float
"""factor with up to three decimal places"""

type Millis = str
"""duration: 500ms, 1.5s, 1h30m, 7d, or ISO 8601 (PT15M)"""

type AlertCondition = (
    AlertConditionConsecutiveFailures
    | AlertConditionFailureRate
    | AlertConditionMissed
    | AlertConditionNotStartedWithin
    | AlertConditionNotFinishedWithin
    | AlertConditionNoSuccessFor
    | AlertConditionQueueAge
    | AlertConditionLateness
    | AlertConditionNodeDown
    | AlertConditionAnomaly
    | AlertConditionUnfiredEvents
    | AlertConditionSourceFaults
    | AlertConditionHookRefusals
    | AlertConditionProblems
    | AlertConditionUnsettled
    | AlertConditionApprovalWaiting
    | AlertConditionWorkerLost
)
"""When an alert fires. It resolves when the condition no longer holds."""

type AlertFormat = Literal["json", "slack", "dingtalk", "alertmanager"] | str

type ClientAuth = Literal["basic", "post"] | str
"""How a token request carries the client's id and secret."""

type Json = Any
"""any JSON value"""

type Rate = str
"""rate: a count per period"""

type BTreeMap = Mapping[str, str]

type Timestamp = str
"""RFC 3339 instant with offset, to the millisecond"""

type RunId = str
"""id of a run"""

type Token = int
"""fencing token: compare per run"""

type AttemptResult = Literal["succeeded", "failed", "timed_out", "cancelled", "outcome_unknown"] | str

type BackfillState = Literal["running", "finished", "cancelled"] | str

type Change = Literal["created", "updated", "unchanged", "paused", "resumed", "deleted"] | str

type TaskId = str
"""id of a task"""

type TaskStatus = Literal["active", "paused", "finished", "deleted"] | str

type BatchLine = BatchLineTask | BatchLineError
"""The result for one line of a batch. Results are in the order of the request's lines."""

type Holding = Literal["ok", "cancel", "lost", "refused"] | str
"""The status of a worker's lease on a run."""

type BodyFormat = Literal["json", "form", "text"] | str
"""How a webhook's body encodes the payload."""

type BrokerKind = Literal["nats", "kafka", "amqp", "mqtt"] | str

type SaslMechanism = Literal["plain", "scram-sha-256", "scram-sha-512"] | str

type CatchUpPolicy = Literal["fire_once", "fire_all", "skip"] | str

type FailureKind = Literal["error", "refused", "unknown", "stopped"] | str
"""What is known of the work of an attempt that has failed."""

type WorkResult = Literal["succeed", "fail", "release", "decline"] | str

type RetryAsked = str
"""`auto`, `never`, or the delay before the next attempt"""

type WorkerOrder = Literal["work", "pause", "drain"] | str
"""The mode that an operator has set for a worker."""

type OccurrenceId = str
"""task, nominal instant and origin"""

type Level = int
"""A feature level."""

type Role = Literal["leader", "follower", "learner"] | str

type DedupMode = Literal["reject", "replace", "extend"] | str
"""What happens to an occurrence whose key is reserved."""

type Delivery = Literal["at_least_once", "at_most_once"] | str

type Dst = Literal["vixie", "skip", "twice"] | str
"""What happens to a cron time in a daylight-saving gap or fold."""

type RunState = (
    Literal["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"] | str
)

type RemainingReason = Literal["live", "unsettled"] | str
"""Why the data of a run is still needed."""

type EventFormat = Literal["payload", "cloudevents"] | str
"""How a webhook or a published message carries a run's payload."""

type EventId = str
"""position of an event in the log"""

type Reason = (
    Literal[
        "overlap",
        "buffer_full",
        "beyond_window",
        "policy_skip",
        "coalesced",
        "paused",
        "deduplicated",
        "not_started",
        "replaced",
        "calendar",
        "debounced",
        "withdrawn",
        "filter_error",
        "chain_too_deep",
        "rejected",
    ]
    | str
)
"""Why an occurrence did not fire."""

type MatchState = Literal["delayed", "waiting", "unfired"] | str
"""Why a match has no run."""

type HmacAlgorithm = Literal["sha1", "sha256", "sha512"] | str

type SignatureScheme = Literal["standard_webhooks", "github", "stripe", "slack", "hmac"] | str
"""How a webhook's sender signs its requests."""

type HttpMethod = Literal["POST", "GET", "PUT", "PATCH", "DELETE"] | str

type JobLine = JobLineJob | JobLineError
"""The result for one line of a batch of jobs. Results are in the order of the request's lines."""

type Join = Literal["all", "strict", "always", "first"] | str | int
"""when a step starts: a rule, or the number of its needs that must succeed"""

type Kind = Literal["fired", "skipped", "missed", "paused", "deduplicated"] | str
"""The outcome of an occurrence."""

type OriginView = Literal["schedule", "manual", "event"] | str

type NamespaceState = Literal["active", "deleting"] | str

type OnFinish = Literal["keep", "delete"] | str

type Overlap = Literal["allow", "skip", "buffer_one", "buffer_all", "cancel_other"] | str
"""What happens to an occurrence while a run of the same task is still live."""

type Right = (
    Literal[
        "read",
        "write",
        "run",
        "exec",
        "work",
        "operate",
        "observe",
        "namespaces",
        "cluster",
        "access",
        "audit",
        "reach",
        "capture",
        "plugins",
    ]
    | str
)
"""A permission. Every route requires one."""

type SourceStart = Literal["earliest", "latest"] | str
"""Where a new source begins in a stream of NATS or RabbitMQ, or in a Kafka topic."""

type SourceState = Literal["starting", "reading", "failing", "paused"] | str

type StepState = Literal["waiting", "running", "succeeded", "failed", "cancelled", "skipped", "blocked"] | str
"""The state of a step or of an item. A step's retries happen inside `running`."""

type Shift = Literal["next", "previous"] | str
"""Where an occurrence on an excluded day moves. It keeps its time of day."""

type Schedule = ScheduleAt | ScheduleDelay | ScheduleEvery | ScheduleCron | ScheduleRepeat

type Target = (
    TargetHttp | TargetQueue | TargetExec | TargetHandler | TargetWorkflow | TargetPublish | TargetBackup | TargetPlugin
)
"""Where a run goes."""

type WorkerLife = Literal["alive", "weak", "lost"] | str

type Removed = Literal["keep", "pause", "prune"] | str
"""What a sync does with the app's tasks that are no longer in its code. It always warns of them."""

type ResumeAction = Literal["undo", "expire", "miss", "repeat", "fire", "start", "continue"] | str

type RetryFrom = Literal["failed", "undo"] | str | list[str]
"""the steps that run again with their descendants: those that failed, or also the listed ones; `undo` runs only
undos"""

type RetryVersion = Literal["same", "latest"] | str
"""The version of a workflow that a retry uses."""

type Why = (
    Literal[
        "finished",
        "running",
        "retrying",
        "earlier_run",
        "queue_paused",
        "concurrency_reached",
        "rate_reached",
        "no_workers",
        "in_line",
        "paused",
        "awaiting_signal",
        "breaker_open",
    ]
    | str
)
"""The reason for a run's current state."""
