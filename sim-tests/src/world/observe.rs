//! Records what happens inside the nodes as history events: applied entries (the rows once per entry, and a hash for
//! each node), peer calls, lease grants, peak usage of bounded resources, and panics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::Level;
use campanile_model::codec::{self, Versioned};
use campanile_model::{Command, Entry, NodeId, Reply, TaskId, TaskState};
use campanile_seam::links;
use campanile_seam::sim::{self, Applied, Execution, Grant, Row};
use xxhash_rust::xxh3::Xxh3;

use super::calendar_log::CalendarLog;
use super::definition_log::DefinitionLog;
use super::event_log::EventLog;
use super::run_stages::StageTracker;
use super::workflow_log::WorkflowLog;
use crate::history::{Event, Message, NodeEvent, RunRow, TaskRow, WorkEvent};
use crate::postconditions::{CheckResult, Tracker};
use crate::workload::recorder::Recorder;
use crate::workload::rules::LateCommands;
use crate::workload::{
    auth, calendars, definitions, events, jobs, machines, namespace_churn, recovery, rules, workers, workflows,
};

/// A leader's own lease is recorded again only after it has been extended by this many microseconds.
const MIN_LEASE_EXTENSION_US: u64 = 500;

/// Maps madsim machines to node ids. Clones share their state.
#[derive(Clone, Default)]
pub struct NodeIds {
    by_machine: Arc<Mutex<BTreeMap<madsim::task::NodeId, NodeId>>>,
}

impl NodeIds {
    pub fn set(&self, machine: madsim::task::NodeId, node: NodeId) {
        self.by_machine.lock().unwrap_or_else(PoisonError::into_inner).insert(machine, node);
    }

    /// Returns the default on a machine that is not of the observed cluster.
    fn current(&self) -> NodeId {
        let machine = madsim::plugin::node();
        let node_ids = self.by_machine.lock().unwrap_or_else(PoisonError::into_inner);
        node_ids.get(&machine).copied().unwrap_or_default()
    }
}

/// The peak usage and limit of each bounded resource, and the number of commands of each kind. Clones share their
/// state.
#[derive(Clone, Default)]
pub struct Gauges {
    gauges: Arc<Mutex<BTreeMap<(NodeId, &'static str), Gauge>>>,
    commands: Arc<Mutex<BTreeMap<&'static str, u64>>>,
    /// The number of postconditions that held.
    postconditions: Arc<AtomicU64>,
}

#[derive(Default)]
struct Gauge {
    peak: u64,
    limit: u64,
}

impl Gauges {
    fn observe(&self, node: NodeId, name: &'static str, used: usize, limit: usize) {
        let mut gauges = self.gauges.lock().unwrap_or_else(PoisonError::into_inner);
        let gauge = gauges.entry((node, name)).or_default();
        gauge.peak = gauge.peak.max(used as u64);
        gauge.limit = limit as u64;
    }

    fn count_commands(&self, entry: &Entry) {
        let mut commands = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        for command in &entry.commands {
            *commands.entry(command.inner().into()).or_default() += 1;
        }
    }

    /// Records all gauges and counts in the history.
    pub fn record(&self, recorder: &Recorder) {
        for ((node, name), gauge) in &*self.gauges.lock().unwrap_or_else(PoisonError::into_inner) {
            let name = (*name).to_owned();
            let peak = gauge.peak;
            let limit = gauge.limit;
            recorder.record(Event::Bound { node: *node, name, most: peak, limit });
        }
        let commands = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        for name in Command::names() {
            let count = commands.get(name).copied().unwrap_or_default();
            recorder.record(Event::CommandCount { command: (*name).to_owned(), count });
        }
        recorder.record(Event::PostconditionsHeld { count: self.postconditions.load(Ordering::Relaxed) });
    }
}

/// Installs the hooks that record events from now on. Only a rule seed has `late_commands`, and postconditions.
pub fn start(
    recorder: Recorder,
    node_ids: NodeIds,
    mut definition_log: Option<DefinitionLog>,
    late_commands: Option<LateCommands>,
) -> Gauges {
    watch_panics(recorder.clone(), node_ids.clone());
    watch_messages(recorder.clone(), node_ids.clone());
    let gauges = Gauges::default();
    let gauge_sink = gauges.clone();
    let gauge_node_ids = node_ids.clone();
    sim::observe_fill(move |name, used, limit| gauge_sink.observe(gauge_node_ids.current(), name, used, limit));
    watch_leases(recorder.clone(), node_ids.clone());
    let program_recorder = recorder.clone();
    sim::observe_executions(move |Execution { run, token, ended }| {
        let ended =
            ended.map(|ago| program_recorder.now().saturating_sub(u64::try_from(ago.as_micros()).unwrap_or(u64::MAX)));
        program_recorder.record(Event::Work(WorkEvent::NodeExecuted { run, token, ended }));
    });
    let mut seen_indexes = BTreeSet::new();
    let mut ignored_tasks = BTreeSet::new();
    let mut stages = StageTracker::default();
    let counters = gauges.clone();
    let mut tracker = Tracker::default();
    let mut workflow_log = WorkflowLog::default();
    let mut calendar_log = CalendarLog::default();
    let mut event_log = EventLog::default();
    sim::observe(move |applied| {
        if node_ids.current() == NodeId::default() {
            return;
        }
        let node = node_ids.current();
        let index = applied.index;
        let hash = hash(&applied);
        if seen_indexes.insert(index) {
            counters.count_commands(applied.entry);
            record_rows(&recorder, &applied, &mut ignored_tasks);
            stages.record_changes(&recorder, &applied);
            workflow_log.record_changes(&recorder, &applied);
            calendar_log.record_changes(&recorder, &applied);
            event_log.record_changes(&recorder, &applied);
            definition_log.iter_mut().for_each(|log| log.record_changes(&recorder, &applied));
            if let Some(late_commands) = &late_commands {
                late_commands.keep(applied.entry);
                let CheckResult { held, violations } =
                    tracker.check_entry(index, applied.entry, applied.replies, applied.rows);
                counters.postconditions.fetch_add(held, Ordering::Relaxed);
                violations.into_iter().for_each(|what| recorder.record(Event::PostconditionFailed { index, what }));
            }
        }
        recorder.record(Event::Apply { node, index, hash });
    });
    gauges
}

/// Records every panic of a node as a crash. The machine restarts the node, and the simulation continues.
fn watch_panics(recorder: Recorder, node_ids: NodeIds) {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        previous_hook(panic);
        // A panic outside a simulated task comes from the simulator itself, and ends it.
        if madsim::runtime::Handle::try_current().is_ok() {
            let node = node_ids.current();
            if node != NodeId::default() {
                recorder.record(Event::Node { node, what: NodeEvent::Crashed { how: panic.to_string() } });
            }
        }
    }));
}

/// Records lease grants. A leader recomputes its own lease on every delivery, so only changes to that lease are
/// recorded.
fn watch_leases(recorder: Recorder, node_ids: NodeIds) {
    let mut own_lease_ends: BTreeMap<NodeId, u64> = BTreeMap::new();
    sim::observe_grants(move |Grant { node, incarnation, term, duration: lasts }| {
        let grantor = node_ids.current();
        if grantor == NodeId::default() {
            return;
        }
        let lasts_us = u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX);
        if grantor == node {
            let now = recorder.now();
            let recorded_end = own_lease_ends.entry(node).or_default();
            let until = now.saturating_add(lasts_us);
            let is_new = if lasts_us == 0 {
                *recorded_end > now
            } else {
                until >= recorded_end.saturating_add(MIN_LEASE_EXTENSION_US)
            };
            if !is_new {
                return;
            }
            *recorded_end = until;
        } else if lasts_us == 0 {
            return;
        }
        recorder.record(Event::Lease { node, incarnation, by: grantor, term, lasts_us });
    });
}

fn watch_messages(recorder: Recorder, node_ids: NodeIds) {
    links::watch(move |address, what, dropped| {
        let Some(IpAddr::V4(to)) = links::socket_address(address).map(|address| address.ip()) else { return };
        let what = what.rsplit('/').next().unwrap_or(what);
        let to = NodeId(u64::from(to.octets()[3]));
        recorder.record_message(Message { t: recorder.now(), from: node_ids.current(), to, what, dropped });
    });
}

/// Records an entry and its rows. Omits the rows of `ignored_tasks`, which belong to the workloads that have a
/// namespace of their own.
fn record_rows(recorder: &Recorder, applied: &Applied<'_>, ignored_tasks: &mut BTreeSet<TaskId>) {
    let index = applied.index;
    ignored_tasks.extend(applied.rows.iter().filter_map(|row| {
        match row {
            Row::Task(task)
                if [
                    namespace_churn::NAMESPACE,
                    workers::NAMESPACE,
                    auth::NAMESPACE,
                    workflows::NAMESPACE,
                    calendars::NAMESPACE,
                    events::NAMESPACE,
                    jobs::NAMESPACE,
                    machines::NAMESPACE,
                    recovery::NAMESPACE,
                    recovery::functions::NAMESPACE,
                    definitions::NAMESPACE,
                    rules::NAMESPACES[0],
                    rules::NAMESPACES[1],
                ]
                .contains(&task.namespace.as_str()) =>
            {
                Some(task.id)
            }
            _ => None,
        }
    }));
    let is_ignored = |row: &Row| match row {
        Row::Task(task) => ignored_tasks.contains(&task.id),
        Row::Run(run) => ignored_tasks.contains(&run.task),
        Row::Lapse(lapse) => ignored_tasks.contains(&lapse.task),
        Row::TaskDeleted(task) => ignored_tasks.contains(task),
        Row::Detail(sim::Detail::Stored(family, ..)) => *family == campanile_store::schema::JOURNALS.name,
        Row::Node(_) | Row::Detail(_) => false,
    };
    recorder.record(Event::Entry { index, term: applied.term, time: applied.entry.time });
    for (command, reply) in applied.entry.commands.iter().zip(applied.replies) {
        if let Command::RaiseLevel { to } = command.inner()
            && !matches!(reply, Reply::Rejected(_))
        {
            recorder.record(Event::LevelRaised { level: *to });
        }
    }
    // The history cannot tell whether such a task has gone, or has to stay and gets a new timer.
    let is_unrecorded = |command: &Command| match command {
        Command::ExpireTask { task, .. } => ignored_tasks.contains(task),
        command => writes_unrecorded_rows(command),
    };
    if applied.rows.iter().any(is_ignored) || applied.entry.commands.iter().any(is_unrecorded) {
        recorder.record(Event::UnrecordedRows { index });
    }
    for row in applied.rows.iter().filter(|row| !is_ignored(row)) {
        recorder.record(match row {
            Row::Task(task) => Event::Task(task_row(index, task)),
            Row::Run(run) => Event::Run(RunRow {
                index,
                run: run.id,
                occurrence: run.occurrence(),
                version: run.version,
                due_at: run.due_at,
                fired_at: run.fired_at,
                state: run.state,
                attempt: run.attempt,
                token: run.token,
                owner: run.owner,
                epoch: run.epoch,
                retry_at: run.retry_at,
                finished_at: run.finished_at,
                last: run.attempts.last().cloned(),
            }),
            Row::Lapse(lapse) => Event::Skipped {
                index,
                task: lapse.task,
                version: lapse.version,
                first: lapse.first,
                last: lapse.last,
                count: lapse.count,
                reason: lapse.reason,
            },
            Row::Node(node) => {
                Event::NodeRow { index, node: node.id, incarnation: node.incarnation, fence: node.fence, up: node.up }
            }
            Row::TaskDeleted(_) => Event::UnrecordedRows { index },
            Row::Detail(_) => continue,
        });
    }
}

/// Returns whether a command may write queue, worker, token, audit, calendar, event or index rows, which the
/// history does not record.
fn writes_unrecorded_rows(command: &Command) -> bool {
    matches!(
        command,
        // An authenticated command writes an audit row.
        Command::By(_)
            | Command::Audit { .. }
            | Command::TrimAudit { .. }
            | Command::UseTokens { .. }
            | Command::Claim(_)
            | Command::Beat(_)
            | Command::StoreSteps(_)
            | Command::Complete(_)
            | Command::PutQueue { .. }
            | Command::HearWorkers { .. }
            | Command::ForgetWorkers { .. }
            | Command::PutCalendar { .. }
            | Command::RearmTasks { .. }
            | Command::CancelBackfill { .. }
            | Command::IndexRuns { .. }
            | Command::EventAction { .. }
            | Command::EventStep { .. }
            | Command::SetBroker { .. }
            | Command::ClusterStep(_)
            | Command::StartDelayed { .. }
            | Command::RescheduleRun { .. }
            | Command::MoveRun { .. }
            | Command::ReportMachine { .. }
            | Command::ForgetWorker { .. }
    )
}

fn task_row(index: u64, task: &TaskState) -> TaskRow {
    TaskRow {
        index,
        task: task.id,
        // Clients see an unnamed task under its id.
        name: if task.name.is_empty() { task.id.to_string() } else { task.name.clone() },
        version: task.version,
        status: task.status,
        next: task.next.map(Into::into),
        decided_until: task.decided_until,
        remaining: task.remaining,
        tally: task.tally,
    }
}

fn hash(applied: &Applied<'_>) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(&applied.term.to_be_bytes());
    hasher.update(&codec::encode(applied.entry, Level::NEWEST));
    for reply in applied.replies {
        hasher.update(format!("{reply:?}").as_bytes());
    }
    for row in &applied.rows {
        match row {
            Row::Task(task) => update(&mut hasher, task.as_ref()),
            Row::Run(run) => update(&mut hasher, run.as_ref()),
            Row::Node(node) => update(&mut hasher, node),
            Row::Lapse(lapse) => hasher.update(format!("{lapse:?}").as_bytes()),
            Row::TaskDeleted(task) => hasher.update(&task.0.to_be_bytes()),
            Row::Detail(_) => {}
        }
    }
    hasher.digest()
}

fn update<T: Versioned>(hasher: &mut Xxh3, row: &T) {
    hasher.update(&codec::encode(row, Level::NEWEST));
}
