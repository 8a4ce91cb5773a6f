//! Builds histories for the checkers' tests, one event at a time.
//!
//! By default task 1 is named `a` and is created by about entry 3, times count from [`EPOCH`], node 1 owns all shards,
//! and the lateness bound is 2 s.

use campanile_model::api::{
    Change, LedgerLineView, LedgerView, NextView, RunView, TaskView, TaskWritten, Triggered, WorkResult,
};
use campanile_model::{
    AttemptRecord, AttemptResult, HttpTarget, Kind, LogPosition, Millis, NodeId, OccurrenceId, Origin, Reason, RunId,
    RunState, Schedule, ShardId, Tally, Target, TaskId, TaskSpec, TaskStatus, Timestamp, Token,
};
use campanile_seam::sim::Bound;

use super::{ALL, Facts};
use crate::history::*;
use crate::plan::{Fault, PlannedFault};
use crate::verdict::Finding;

pub const EPOCH: i64 = 1_767_571_200_000;
pub const TASK: TaskId = TaskId(3 << 16);

pub fn millis(since: i64) -> Timestamp {
    Timestamp::from_millis(EPOCH + since)
}

pub fn second(since: i64) -> Timestamp {
    millis(since * 1000)
}

pub fn log_position(index: u64) -> u64 {
    LogPosition::new(index, 0).0
}

/// Returns the id of the run that entry `index` fired.
pub fn run(index: u64) -> RunId {
    RunId(log_position(index))
}

/// Returns the row of a run that entry `index` fired on time, in its first attempt.
pub fn fired(index: u64, due_s: i64) -> RunRow {
    RunRow {
        index,
        run: RunId(log_position(index)),
        occurrence: OccurrenceId { task: TASK, scheduled_at: second(due_s), origin: Origin::Schedule },
        version: 1,
        due_at: second(due_s),
        fired_at: second(due_s),
        state: RunState::Running,
        attempt: 1,
        token: Token(log_position(index)),
        owner: NodeId(1),
        epoch: 1,
        retry_at: None,
        finished_at: None,
        last: None,
    }
}

/// Returns the row of a run triggered manually at second 10.
pub fn triggered(index: u64) -> RunRow {
    changed(&fired(index, 10), |row| row.occurrence.origin = Origin::Manual(1))
}

pub fn changed(row: &RunRow, change: impl FnOnce(&mut RunRow)) -> RunRow {
    let mut row = row.clone();
    change(&mut row);
    row
}

pub fn attempt(row: &RunRow, attempt: u32, index: u64) -> RunRow {
    RunRow {
        index,
        attempt,
        token: Token(log_position(index)),
        state: RunState::Running,
        retry_at: None,
        ..row.clone()
    }
}

pub fn pending(row: &RunRow) -> RunRow {
    RunRow { state: RunState::Pending, attempt: 0, token: Token(0), owner: NodeId(0), ..row.clone() }
}

pub fn retrying(row: &RunRow, index: u64, at_s: i64) -> RunRow {
    RunRow { index, state: RunState::Retrying, retry_at: Some(second(at_s)), ..row.clone() }
}

/// Returns the row after entry `index` ended the run. `finished_at` is the time of the fire.
pub fn ended(row: &RunRow, index: u64, state: RunState) -> RunRow {
    RunRow { index, state, retry_at: None, finished_at: Some(row.fired_at), ..row.clone() }
}

pub fn record(row: &RunRow, result: AttemptResult) -> AttemptRecord {
    AttemptRecord {
        number: row.attempt,
        token: row.token,
        node: row.owner,
        ended_at: row.fired_at,
        result,
        status: None,
        error: String::new(),
        failure: None,
    }
}

/// Returns the webhook request of an attempt sent at second `at_s`, for a target without headers or payload.
pub fn request(row: &RunRow, at_s: i64) -> Request {
    let OccurrenceId { task, scheduled_at, .. } = row.occurrence;
    let headers = [
        ("webhook-id", row.occurrence.to_string()),
        ("webhook-timestamp", (EPOCH / 1000 + at_s).to_string()),
        ("campanile-occurrence-id", row.occurrence.to_string()),
        ("campanile-run-id", row.run.to_string()),
        ("campanile-task", "a".into()),
        ("campanile-task-id", task.to_string()),
        ("campanile-attempt", row.attempt.to_string()),
        ("campanile-fencing-token", row.token.to_string()),
        ("campanile-scheduled-at", scheduled_at.to_string()),
        ("user-agent", "campanile/0".into()),
    ];
    let headers = headers.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    Request { method: "POST".into(), path: "/".into(), headers, body: String::new() }
}

pub fn spec() -> TaskSpec {
    let target = Target::Http(HttpTarget::new("http://receiver/"));
    TaskSpec::plain(vec![Schedule::Every(Millis::from_secs(10))], target)
}

/// Returns a definition's HTTP target.
pub fn webhook(spec: &mut TaskSpec) -> &mut HttpTarget {
    match &mut spec.target {
        Target::Http(target) => target,
        target => panic!("expected an HTTP target, got {target:?}"),
    }
}

pub fn put() -> Action {
    put_with(|_| {})
}

pub fn put_with(change: impl FnOnce(&mut TaskSpec)) -> Action {
    let mut spec = spec();
    change(&mut spec);
    Action::Put {
        name: "a".into(),
        spec: Box::new(spec),
        if_version: None,
        create_only: false,
        idempotency_key: None,
        initial_state: None,
    }
}

/// Returns the API view of a run. It has only the last attempt, with the result that the run's state implies.
pub fn view(row: &RunRow) -> RunView {
    let result = match row.state {
        RunState::Succeeded => Some(AttemptResult::Succeeded),
        RunState::Cancelled => Some(AttemptResult::Cancelled),
        RunState::TimedOut => Some(AttemptResult::TimedOut),
        RunState::Failed | RunState::Retrying => Some(AttemptResult::Failed),
        RunState::Pending | RunState::Running | RunState::Missed => None,
    };
    RunView {
        submitted_at: None,
        durable: false,
        called_by: None,
        returns: 0,
        failed_undos: 0,
        starts: Vec::new(),
        left_out: None,
        work_id: None,
        webhook_id: None,
        warnings: Vec::new(),
        in_doubt: 0,
        undo_owed: false,
        unsettled: Vec::new(),
        settled_as_made: false,
        retried_as: None,
        delayed: false,
        labels: Default::default(),
        stack: None,
        error: None,
        id: row.run,
        occurrence_id: row.occurrence,
        task_id: row.occurrence.task,
        task: None,
        version: row.version,
        origin: row.occurrence.origin.into(),
        scheduled_at: row.occurrence.scheduled_at,
        due_at: row.due_at,
        fired_at: row.fired_at,
        state: row.state,
        attempt: row.attempt,
        fencing_token: row.token,
        node: row.owner,
        retry_at: row.retry_at,
        finished_at: row.finished_at,
        attempts: result.into_iter().map(|result| record(row, result)).collect(),
        queue: None,
        priority: None,
        worker: None,
        progress: None,
        payload: None,
        output: None,
        retry_of: None,
        replaced_by: None,
        caused_by: None,
        followed_by: Vec::new(),
        callback: None,
        parts: None,
        part: None,
        cancelled_by: None,
        ending: None,
        paused: false,
        steps: None,
        workflow: None,
        backfill: false,
        event: None,
        output_tail: Default::default(),
        erased: false,
        progress_data: None,
    }
}

/// A builder for a history.
pub struct Script {
    t: u64,
    history: History,
}

impl Script {
    pub fn new() -> Self {
        let header = Header {
            format: FORMAT,
            version: "0".into(),
            source: Source::Simulated,
            scenario: "test".into(),
            seed: None,
            planted: None,
            epoch_ms: EPOCH,
            nodes: vec![NodeId(1), NodeId(2), NodeId(3)],
            clock_error_ms: 0,
            lateness_bound_ms: 2000,
            world: Default::default(),
            bounds: Default::default(),
            webhook_secret: None,
            namespace: campanile_model::DEFAULT_NAMESPACE.to_owned(),
            left_out: Vec::new(),
            clock_steps: Vec::new(),
            asked: None,
        };
        Self { t: 0, history: History { header, events: Vec::new() } }
    }

    pub fn with_header(header: Header) -> Self {
        Self { t: 0, history: History { header, events: Vec::new() } }
    }

    pub fn real(mut self) -> Self {
        self.history.header.source = Source::RealProcesses;
        self
    }

    /// Throttles the nodes, so that each stop takes 5 ms, and each commit 10 ms longer.
    pub fn slow(mut self) -> Self {
        self.history.header.world.throttle = campanile_model::Millis(5);
        self
    }

    pub fn clock_error(mut self, ms: i64) -> Self {
        self.history.header.clock_error_ms = ms;
        self
    }

    /// Declares that the simulation lowered `bound` to `amount`.
    pub fn with_bound(mut self, bound: Bound, amount: u64) -> Self {
        self.history.header.bounds.insert(bound.name().to_owned(), amount);
        self
    }

    /// Sets the time of the following events.
    pub fn at(mut self, ms: u64) -> Self {
        assert!(ms * 1000 >= self.t, "time goes back to {ms} ms");
        self.t = ms * 1000;
        self
    }

    pub fn event(mut self, event: Event) -> Self {
        self.history.events.push(Timed { t: self.t, event });
        self
    }

    pub fn done(self) -> History {
        self.history
    }

    pub fn entry(self, index: u64) -> Self {
        self.entry_of(index, 1)
    }

    /// Appends a log entry with the current time as its timestamp.
    pub fn entry_of(self, index: u64, term: u64) -> Self {
        let time = millis((self.t / 1000) as i64);
        self.event(Event::Entry { index, term, time })
    }

    pub fn task_row(self, index: u64, version: u32, status: TaskStatus, until_s: i64, due_s: Option<i64>) -> Self {
        let next = due_s.map(|at| NextAt { scheduled_at: second(at), due_at: second(at) });
        self.event(Event::Task(TaskRow {
            index,
            task: TASK,
            name: "a".into(),
            version,
            status,
            next,
            decided_until: second(until_s),
            remaining: None,
            tally: Tally::default(),
        }))
    }

    /// Appends a row in which the task is active and decided until second `until_s`.
    pub fn task(self, index: u64, version: u32, until_s: i64) -> Self {
        self.task_row(index, version, TaskStatus::Active, until_s, None)
    }

    pub fn task_due(self, index: u64, version: u32, due_s: i64) -> Self {
        self.task_row(index, version, TaskStatus::Active, 0, Some(due_s))
    }

    pub fn task_is(self, index: u64, version: u32, status: TaskStatus) -> Self {
        self.task_row(index, version, status, 0, None)
    }

    /// Returns the API view of a task's last row.
    pub fn task_view(&self, name: &str) -> TaskView {
        let stamp = |index: u64| {
            let mut stamps = self.history.events.iter().filter_map(|timed| match &timed.event {
                Event::Entry { index: entry_index, time, .. } if *entry_index == index => Some(*time),
                _ => None,
            });
            stamps.next_back().expect("every task row should have an entry")
        };
        let rows = self.history.events.iter().filter_map(|timed| match &timed.event {
            Event::Task(row) if row.name == name => Some(row),
            _ => None,
        });
        let rows: Vec<&TaskRow> = rows.collect();
        let last = rows.last().expect("the task should have a row");
        let of_version = rows.iter().find(|row| row.version == last.version).expect("the last row has this version");
        TaskView {
            id: last.task,
            namespace: "default".into(),
            name: name.into(),
            version: last.version,
            state: last.status,
            created_at: stamp(rows[0].index),
            updated_at: stamp(of_version.index),
            next: last.next.map(|next| NextView { scheduled_at: next.scheduled_at, due_at: next.due_at }),
            decided_until: Some(last.decided_until),
            remaining_fires: last.remaining,
            tally: last.tally,
            problem: None,
            status: None,
            spec: spec(),
        }
    }

    /// Responds to an operation with the default task as of its last row.
    pub fn read(self, op: u64, change: impl FnOnce(&mut TaskView)) -> Self {
        let mut task = self.task_view("a");
        change(&mut task);
        self.returned(op, Outcome::Read { task: Box::new(task) })
    }

    pub fn row(self, row: &RunRow) -> Self {
        self.event(Event::Run(row.clone()))
    }

    pub fn skip(self, index: u64, first_s: i64, last_s: i64, reason: Reason) -> Self {
        let first = second(first_s);
        let last = second(last_s);
        self.event(Event::Skipped { index, task: TASK, version: 1, first, last, count: 1, reason })
    }

    pub fn node_row(self, index: u64, node: u64, incarnation: u64, fence: u64, up: bool) -> Self {
        let fence = Token(log_position(fence));
        self.event(Event::NodeRow { index, node: NodeId(node), incarnation, fence, up })
    }

    /// Appends a lease that leader `by` grants to a node in term 1.
    pub fn lease(self, node: u64, incarnation: u64, by: u64, lasts_ms: u64) -> Self {
        self.lease_of_term(node, incarnation, by, 1, lasts_ms)
    }

    pub fn lease_of_term(self, node: u64, incarnation: u64, by: u64, term: u64, lasts_ms: u64) -> Self {
        let node = NodeId(node);
        let by = NodeId(by);
        let lasts_us = lasts_ms * 1000;
        self.event(Event::Lease { node, incarnation, by, term, lasts_us })
    }

    pub fn apply(self, node: u64, index: u64, hash: u64) -> Self {
        self.event(Event::Apply { node: NodeId(node), index, hash })
    }

    pub fn digest(self, node: u64, index: u64, digest: &str) -> Self {
        self.event(Event::Digest { node: NodeId(node), index, digest: digest.into() })
    }

    /// Appends a Raft state that is all zeros except for what `set` changes.
    pub fn raft(self, node: u64, term: u64, set: impl FnOnce(&mut RaftState)) -> Self {
        let mut state = RaftState {
            node: NodeId(node),
            term,
            voted_for: None,
            elected: false,
            leads: false,
            last: 0,
            committed: 0,
            applied: 0,
            snapshot: 0,
            purged: 0,
        };
        set(&mut state);
        self.event(Event::Raft(state))
    }

    /// Appends the Raft state of a node that installed a snapshot at entry `index`.
    pub fn snapshot(self, node: u64, index: u64) -> Self {
        self.raft(node, 1, |state| {
            state.last = index;
            state.committed = index;
            state.applied = index;
            state.snapshot = index;
            state.voted_for = Some(NodeId(1));
        })
    }

    pub fn node(self, node: u64, what: NodeEvent) -> Self {
        self.event(Event::Node { node: NodeId(node), what })
    }

    pub fn killed(self, node: u64) -> Self {
        self.node(node, NodeEvent::Killed)
    }

    pub fn started(self, node: u64) -> Self {
        self.node(node, NodeEvent::Started)
    }

    pub fn deliver(self, delivery: u64, row: &RunRow) -> Self {
        self.delivery(delivery, row, |_| {})
    }

    pub fn delivery(self, delivery: u64, row: &RunRow, change: impl FnOnce(&mut Delivery)) -> Self {
        let mut event = Delivery {
            delivery,
            node: row.owner,
            task: row.occurrence.task,
            run: row.run,
            occurrence: row.occurrence,
            scheduled_at: row.occurrence.scheduled_at,
            attempt: row.attempt,
            token: row.token,
            signed: None,
            request: None,
        };
        change(&mut event);
        self.event(Event::Deliver(event))
    }

    pub fn answer(self, delivery: u64, status: u16) -> Self {
        self.event(Event::Answer { delivery, status, retry_after: None })
    }

    pub fn begin(self, id: usize, fault: Fault) -> Self {
        let planned = PlannedFault { at: Millis(self.t / 1000), duration: None, fault };
        self.event(Event::FaultBegins { id, planned, nodes: Vec::new() })
    }

    /// Like [`Self::begin`], for a fault on one node.
    pub fn begin_at(self, node: u64, id: usize, fault: Fault) -> Self {
        let planned = PlannedFault { at: Millis(self.t / 1000), duration: None, fault };
        self.event(Event::FaultBegins { id, planned, nodes: vec![NodeId(node)] })
    }

    pub fn end(self, id: usize) -> Self {
        self.event(Event::FaultEnds { id })
    }

    pub fn healed(self) -> Self {
        self.event(Event::Healed { nodes: vec![NodeId(1), NodeId(2)] })
    }

    pub fn converged(self) -> Self {
        self.event(Event::Converged)
    }

    pub fn invoke(self, op: u64, action: Action) -> Self {
        self.event(Event::Invoke { op, client: 1, node: NodeId(1), action })
    }

    pub fn returned(self, op: u64, outcome: Outcome) -> Self {
        self.event(Event::Return { op, outcome })
    }

    pub fn refused(self, op: u64) -> Self {
        self.returned(op, Outcome::Refused { status: 409, code: "conflict".into() })
    }

    /// Acknowledges a write to the default task, with the latest next occurrence in its rows.
    pub fn wrote(self, op: u64, change: Change, version: u32) -> Self {
        let rows = self.history.events.iter().rev().filter_map(|timed| match &timed.event {
            Event::Task(row) if row.task == TASK => row.next,
            _ => None,
        });
        let next = rows.map(|next| NextView { scheduled_at: next.scheduled_at, due_at: next.due_at }).next();
        let task = TaskWritten {
            fired: None,
            live_runs: Vec::new(),
            id: TASK,
            namespace: "default".into(),
            name: "a".into(),
            version,
            state: TaskStatus::Active,
            change,
            next,
            warnings: Vec::new(),
        };
        self.returned(op, Outcome::Written { task })
    }

    /// Appends an operator's request to a node for a membership or leadership change.
    pub fn operator_request(self, call: u64, change: u64, node: u64, wanted: ClusterChange) -> Self {
        self.event(Event::ChangeRequested { call, change, node: NodeId(node), request: wanted })
    }

    pub fn operator_response(self, call: u64, answer: ChangeOutcome) -> Self {
        self.event(Event::ChangeReturned { call, outcome: answer })
    }

    /// Appends a node's report of the voters set by entry `index` in term 1.
    pub fn members(self, node: u64, index: u64, voters: &[u64]) -> Self {
        let voters = voters.iter().copied().map(NodeId).collect();
        let node = NodeId(node);
        let term = 1;
        let joint = false;
        let learners = Vec::new();
        self.event(Event::Members(Members { node, term, index, joint, voters, learners }))
    }

    pub fn triggered(self, op: u64, row: &RunRow) -> Self {
        self.returned(op, Outcome::Triggered { triggered: Triggered::new(row.run, row.occurrence) })
    }

    pub fn read_run(self, op: u64, row: &RunRow) -> Self {
        self.returned(op, Outcome::Run { run: Box::new(view(row)) })
    }

    /// Appends the final state of task `number`. Task 1 is the default task.
    pub fn final_task(self, number: u64, change: impl FnOnce(&mut TaskView)) -> Self {
        let mut task = TaskView {
            id: TaskId(TASK.0 + number - 1),
            namespace: "default".into(),
            name: if number == 1 { "a".into() } else { format!("a{number}") },
            version: 1,
            state: TaskStatus::Active,
            created_at: second(0),
            updated_at: second(0),
            next: None,
            decided_until: None,
            remaining_fires: None,
            problem: None,
            status: None,
            tally: Tally::default(),
            spec: spec(),
        };
        change(&mut task);
        self.event(Event::FinalTask { task: Box::new(task) })
    }

    pub fn final_run(self, row: &RunRow) -> Self {
        self.final_view(row, |_| {})
    }

    pub fn final_view(self, row: &RunRow, change: impl FnOnce(&mut RunView)) -> Self {
        let mut run = view(row);
        change(&mut run);
        self.event(Event::FinalRun { run: Box::new(run) })
    }

    /// Appends the task's final ledger, in which `fired` runs were compacted.
    pub fn compacted_ledger(self, fired: u64) -> Self {
        let folded = Tally { fired, ..Tally::default() };
        let items = Vec::new();
        let ledger =
            LedgerView { task_id: TASK, decided_until: None, tally: folded, folded, items, next_page_token: None };
        self.event(Event::FinalLedger { ledger })
    }

    /// Appends a sample of the leader's rows: the task and one definition, as modified by `change`.
    pub fn rows(self, index: u64, change: impl FnOnce(&mut Rows)) -> Self {
        let tasks = vec![TaskRows { task: TASK, fired: 0, ranges: 0, versions: 1 }];
        let shards = vec![(NodeId(1), u64::from(ShardId::COUNT))];
        let node = NodeId(1);
        let mut rows = Rows {
            node,
            index,
            tasks,
            runs: 0,
            first_key: None,
            first_timer: None,
            is_lease_first: false,
            shards,
            contradictions: Vec::new(),
        };
        change(&mut rows);
        self.event(Event::Rows(rows))
    }

    /// Appends the task's final ledger, with an entry for each of these runs, all successful.
    pub fn ledger(self, runs: &[RunRow]) -> Self {
        let entry = |run: &RunRow| LedgerLineView {
            kind: Kind::Fired,
            reason: None,
            origin: run.occurrence.origin.into(),
            scheduled_at: run.occurrence.scheduled_at,
            last: run.occurrence.scheduled_at,
            count: 1,
            version: None,
            occurrence_id: Some(run.occurrence),
            run: Some(run.run),
            run_state: Some(RunState::Succeeded),
            backfill: false,
            detail: None,
            event: None,
        };
        let tally = Tally { fired: runs.len() as u64, ..Tally::default() };
        let items = runs.iter().map(entry).collect();
        let folded = Tally::default();
        let ledger = LedgerView { task_id: TASK, decided_until: None, tally, folded, items, next_page_token: None };
        self.event(Event::FinalLedger { ledger })
    }

    pub fn work(self, work: WorkEvent) -> Self {
        self.event(Event::Work(work))
    }

    /// Appends a worker's claim, sent at `asked_ms`, of a run of task `a` in queue `mail`. The lease lasts one second.
    pub fn claimed(self, worker: &str, fire: u64, index: u64, attempt: u32, asked_ms: u64) -> Self {
        self.claimed_of("a", worker, fire, index, attempt, asked_ms)
    }

    pub fn claimed_of(self, task: &str, worker: &str, fire: u64, index: u64, attempt: u32, asked_ms: u64) -> Self {
        self.work(WorkEvent::Claimed(Claimed {
            worker: worker.into(),
            claim: "1".into(),
            run: run(fire),
            token: Token(log_position(index)),
            attempt,
            task: task.into(),
            queue: "mail".into(),
            sent_at: asked_ms * 1000,
            lasts_ms: 1000,
            confirmed: false,
            part_of: None,
            checkpoint: None,
        }))
    }

    /// Appends a move of a run in a key-limited queue.
    pub fn moved(self, fire: u64, to: RunStage) -> Self {
        let queue = crate::workload::workers::KEY_LIMITED_QUEUES[0].into();
        self.work(WorkEvent::StageChanged { run: run(fire), queue, to })
    }

    pub fn heartbeat(self, fire: u64, index: u64, asked_ms: u64, response: HeartbeatOutcome) -> Self {
        let run = run(fire);
        let token = Token(log_position(index));
        let asked = asked_ms * 1000;
        self.work(WorkEvent::Heartbeat { run, token, sent_at: asked, outcome: response, saves: false })
    }

    pub fn completed(
        self,
        fire: u64,
        index: u64,
        asked_ms: u64,
        result: WorkResult,
        response: CompletionOutcome,
    ) -> Self {
        let run = run(fire);
        let token = Token(log_position(index));
        let asked = asked_ms * 1000;
        self.work(WorkEvent::Completed { run, token, sent_at: asked, result, outcome: response })
    }

    pub fn bound(self, name: &str, most: u64, limit: u64) -> Self {
        self.event(Event::Bound { node: NodeId(1), name: name.into(), most, limit })
    }
}

/// Returns a fault-free history that exercises most checkers: a task is put and fires, nodes agree, and one installs a
/// snapshot.
pub fn calm() -> History {
    let history = long(1);
    let runs = [fired(4, 10), attempt(&fired(6, 20), 2, 8)];
    let asked = Action::Get { name: "nobody".into() };
    let unknown = Outcome::Refused { status: 404, code: "task_not_found".into() };
    let mut script =
        Script { t: history.end(), history }.event(Event::FinalPhase).invoke(90, asked).returned(90, unknown);
    for (run, index) in runs.iter().zip([5, 9]) {
        script = script.final_view(&ended(run, index, RunState::Succeeded), |view| {
            view.attempts[0].status = Some(200);
            if run.attempt == 2 {
                let first = record(&fired(6, 20), AttemptResult::Failed);
                view.attempts.insert(0, AttemptRecord { status: Some(500), error: "answered 500".into(), ..first });
                view.attempts[1].ended_at = second(21);
            }
        });
    }
    script.ledger(&runs).done()
}

/// Returns a fault-free history with `fires` runs that succeed at once, and one more that is retried.
pub fn long(fires: u64) -> History {
    let mut script = Script::new()
        .started(1)
        .started(2)
        .started(3)
        .members(1, 1, &[1, 2, 3])
        .raft(1, 1, |state| {
            state.leads = true;
            state.voted_for = Some(NodeId(1));
        })
        .node(1, NodeEvent::Leads { term: 1 })
        .at(100)
        .entry(2)
        .node_row(2, 1, 1, 2, true)
        .node_row(2, 3, 1, 2, true)
        .lease(1, 1, 1, 1_000_000_000)
        .lease(3, 1, 1, 1500)
        .invoke(1, put())
        .at(200)
        .entry(3)
        .task_row(3, 1, TaskStatus::Active, 0, Some(10))
        .apply(1, 3, 3)
        .at(300)
        .wrote(1, Change::Created, 1)
        .invoke(2, Action::Get { name: "a".into() })
        .read(2, |_| {})
        .invoke(
            3,
            Action::Put {
                create_only: true,
                name: "a".into(),
                spec: Box::new(spec()),
                if_version: None,
                idempotency_key: None,
                initial_state: None,
            },
        )
        .returned(3, Outcome::Refused { status: 409, code: "task_exists".into() });
    for nth in 0..fires {
        let index = 4 + 2 * nth;
        let due = 10 + 10 * nth as i64;
        let run = fired(index, due);
        let done = changed(&ended(&run, index + 1, RunState::Succeeded), |row| {
            row.last = Some(AttemptRecord { status: Some(200), ..record(&run, AttemptResult::Succeeded) });
        });
        script = script
            .at(due as u64 * 1000)
            .entry(index)
            .task_row(index, 1, TaskStatus::Active, due, Some(due + 10))
            .row(&run);
        script = script.apply(1, index, index).deliver(nth + 1, &run).answer(nth + 1, 200);
        script = script.entry(index + 1).row(&done).apply(1, index + 1, 0);
    }
    // One more run, whose first attempt fails.
    let index = 4 + 2 * fires;
    let due = 10 + 10 * fires as i64;
    let run = fired(index, due);
    let delivery = fires + 1;
    let waits = changed(&retrying(&run, index + 1, due + 1), |row| {
        let failed = record(row, AttemptResult::Failed);
        row.last = Some(AttemptRecord { status: Some(500), error: "answered 500".into(), ..failed });
    });
    let again = attempt(&waits, 2, index + 2);
    let done = changed(&ended(&again, index + 3, RunState::Succeeded), |row| {
        let ended_at = second(due + 1);
        row.finished_at = Some(ended_at);
        row.last = Some(AttemptRecord { ended_at, status: Some(200), ..record(&again, AttemptResult::Succeeded) });
    });
    script = script
        .at(due as u64 * 1000)
        .entry(index)
        .task_row(index, 1, TaskStatus::Active, due, Some(due + 10))
        .row(&run)
        .apply(1, index, index)
        .rows(index, |rows| {
            let half = u64::from(ShardId::COUNT) / 2;
            rows.tasks[0].fired = fires + 1;
            rows.shards = vec![(NodeId(1), half), (NodeId(3), half)];
        });
    script = script.deliver(delivery, &run).answer(delivery, 500).entry(index + 1).row(&waits).apply(1, index + 1, 0);
    script = script.at((due as u64 + 1) * 1000).entry(index + 2).row(&again).apply(1, index + 2, 0);
    script = script.delivery(delivery + 1, &again, |delivery| {
        delivery.request = Some(Box::new(request(&again, due + 1)));
    });
    script = script.answer(delivery + 1, 200).entry(index + 3).row(&done).apply(1, index + 3, 0);
    let last = index + 3;
    script = script.node_row(last, 3, 1, last, false);
    script = script.snapshot(1, last).snapshot(3, last).digest(1, last, "d").digest(3, last, "d");
    script = script.rows(last, |rows| rows.tasks[0].fired = fires);
    let whole = Event::FinalState { node: NodeId(1), read: FinalRead::Complete };
    // Node 1 is already the leader.
    script = script
        .operator_request(1, 1, 2, ClusterChange::TransferLeader { to: NodeId(1) })
        .operator_response(1, ChangeOutcome::Done);
    script.bound("queue", 1, 10).healed().converged().final_task(1, |_| {}).event(whole).done()
}

pub fn finding(name: &str, script: Script) -> Finding {
    let history = script.done();
    let (_, check) = ALL.iter().find(|(known, _)| *known == name).expect("a registered invariant");
    check(&Facts::new(&history))
}

/// Asserts that the checker checked something and found no violation.
#[track_caller]
pub fn accepts(name: &str, script: Script) {
    match finding(name, script) {
        Finding::Held { checked } => assert!(checked > 0, "{name} checked nothing"),
        other => panic!("{name} should have passed: {other:?}"),
    }
}

/// Like [`accepts`], but the checker may also have nothing to check.
#[track_caller]
pub fn permits(name: &str, script: Script) {
    let found = finding(name, script);
    assert!(!matches!(found, Finding::Violated(_)), "{name} should have found no violation: {found:?}");
}

/// Asserts that the checker found a violation.
#[track_caller]
pub fn refuses(name: &str, script: Script) {
    match finding(name, script) {
        Finding::Violated(violations) => {
            assert!(violations.iter().all(|violation| violation.invariant == name), "{violations:?}");
        }
        other => panic!("{name} should have found a violation: {other:?}"),
    }
}

#[track_caller]
pub fn not_applicable(name: &str, script: Script) {
    let found = finding(name, script);
    assert!(matches!(found, Finding::NotApplicable { .. }), "{name}: {found:?}");
}
