//! Turns what happens inside the nodes into events: what their state machines apply (rows once for each entry, a hash
//! for each node), the calls they send each other, how full they are, and what they panic of.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::Level;
use campanile_model::codec::{self, Versioned};
use campanile_model::{Command, Entry, NodeId, TaskId, TaskState};
use campanile_seam::links;
use campanile_seam::sim::{self, Applied, Grant, Ran, Row};
use xxhash_rust::xxh3::Xxh3;

use super::lines::Lines;
use crate::drive::recorder::Recorder;
use crate::drive::{neighbour, porter, workshop};
use crate::history::{Event, Message, NodeEvent, RunRow, TaskRow, Work};
use crate::postconditions::{Judged, Known};

/// A leader's own lease is told again when it has grown by so many microseconds.
const LEASE_GROWS: u64 = 500;

/// Which node a madsim node is. Clones share it.
#[derive(Clone, Default)]
pub struct Names {
    names: Arc<Mutex<BTreeMap<madsim::task::NodeId, NodeId>>>,
}

impl Names {
    pub fn set(&self, machine: madsim::task::NodeId, node: NodeId) {
        self.names.lock().unwrap_or_else(PoisonError::into_inner).insert(machine, node);
    }

    fn current(&self) -> NodeId {
        let machine = madsim::plugin::node();
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.get(&machine).copied().unwrap_or_default()
    }
}

/// The fullest that bounded things have been, and their limits; and how many commands of each kind there were. Clones share it.
#[derive(Clone, Default)]
pub struct Gauges {
    gauges: Arc<Mutex<BTreeMap<(NodeId, &'static str), Gauge>>>,
    commands: Arc<Mutex<BTreeMap<&'static str, u64>>>,
    /// How many of theirs have held.
    postconditions: Arc<AtomicU64>,
}

#[derive(Default)]
struct Gauge {
    most: u64,
    limit: u64,
}

impl Gauges {
    fn note(&self, node: NodeId, name: &'static str, most: usize, limit: usize) {
        let mut gauges = self.gauges.lock().unwrap_or_else(PoisonError::into_inner);
        let gauge = gauges.entry((node, name)).or_default();
        gauge.most = gauge.most.max(most as u64);
        gauge.limit = limit as u64;
    }

    fn count(&self, entry: &Entry) {
        let mut commands = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        for command in &entry.commands {
            *commands.entry(command.itself().into()).or_default() += 1;
        }
    }

    /// Records them all.
    pub fn record(&self, recorder: &Recorder) {
        for ((node, name), gauge) in &*self.gauges.lock().unwrap_or_else(PoisonError::into_inner) {
            let (name, most, limit) = ((*name).to_owned(), gauge.most, gauge.limit);
            recorder.record(Event::Bound { node: *node, name, most, limit });
        }
        let commands = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        for name in Command::names() {
            let count = commands.get(name).copied().unwrap_or_default();
            recorder.record(Event::Commanded { command: (*name).to_owned(), count });
        }
        recorder.record(Event::Met { count: self.postconditions.load(Ordering::Relaxed) });
    }
}

/// Records everything that is applied from now on.
pub fn start(recorder: Recorder, names: Names) -> Gauges {
    watch_panics(recorder.clone(), names.clone());
    watch_messages(recorder.clone(), names.clone());
    let gauges = Gauges::default();
    let (noted, of) = (gauges.clone(), names.clone());
    sim::gauge(move |name, most, limit| noted.note(of.current(), name, most, limit));
    watch_leases(recorder.clone(), names.clone());
    let programs = recorder.clone();
    sim::programs(move |Ran { run, token, ended }| {
        let ended = ended.map(|ago| programs.now().saturating_sub(u64::try_from(ago.as_micros()).unwrap_or(u64::MAX)));
        programs.record(Event::Work(Work::Ran { run, token, ended }));
    });
    let (mut seen, mut neighbours, mut lines) = (BTreeSet::new(), BTreeSet::new(), Lines::default());
    let (counted, mut known) = (gauges.clone(), Known::default());
    sim::observe(move |applied| {
        let (node, index, hash) = (names.current(), applied.index, hash(&applied));
        if seen.insert(index) {
            counted.count(applied.entry);
            record_rows(&recorder, &applied, &mut neighbours);
            lines.follow(&recorder, &applied);
            let Judged { held, unmet } = known.judge(index, applied.entry, applied.replies, applied.rows);
            counted.postconditions.fetch_add(held, Ordering::Relaxed);
            unmet.into_iter().for_each(|what| recorder.record(Event::Unmet { index, what }));
        }
        recorder.record(Event::Apply { node, index, hash });
    });
    gauges
}

/// A node that panics is a finding. Its machine restarts it, and the simulation goes on.
fn watch_panics(recorder: Recorder, names: Names) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        // Outside a simulated task the panic is the simulator's own, and ends it.
        if madsim::runtime::Handle::try_current().is_ok() {
            let node = names.current();
            if node != NodeId::default() {
                recorder.record(Event::Node { node, what: NodeEvent::Broke { how: panic.to_string() } });
            }
        }
    }));
}

/// A leader counts its own lease whenever it delivers: told is what is new of it.
fn watch_leases(recorder: Recorder, names: Names) {
    let mut own: BTreeMap<NodeId, u64> = BTreeMap::new();
    sim::grants(move |Grant { node, incarnation, term, lasts }| {
        let by = names.current();
        let lasts_us = u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX);
        if by == node {
            let (now, told) = (recorder.now(), own.entry(node).or_default());
            let until = now.saturating_add(lasts_us);
            let is_new = if lasts_us == 0 { *told > now } else { until >= told.saturating_add(LEASE_GROWS) };
            if !is_new {
                return;
            }
            *told = until;
        } else if lasts_us == 0 {
            return;
        }
        recorder.record(Event::Lease { node, incarnation, by, term, lasts_us });
    });
}

fn watch_messages(recorder: Recorder, names: Names) {
    links::watch(move |address, what, dropped| {
        let to = address.parse().map(|address: SocketAddr| address.ip());
        let Ok(IpAddr::V4(to)) = to else { return };
        let what = what.rsplit('/').next().unwrap_or(what);
        let to = NodeId(u64::from(to.octets()[3]));
        recorder.record_message(Message { t: recorder.now(), from: names.current(), to, what, dropped });
    });
}

/// The `neighbours` are tasks that are no part of the history.
fn record_rows(recorder: &Recorder, applied: &Applied<'_>, neighbours: &mut BTreeSet<TaskId>) {
    let index = applied.index;
    neighbours.extend(applied.rows.iter().filter_map(|row| match row {
        Row::Task(task)
            if [neighbour::NAMESPACE, workshop::NAMESPACE, porter::NAMESPACE].contains(&task.namespace.as_str()) =>
        {
            Some(task.id)
        }
        _ => None,
    }));
    let is_neighbours = |row: &Row| match row {
        Row::Task(task) => neighbours.contains(&task.id),
        Row::Run(run) => neighbours.contains(&run.task),
        Row::Lapse(lapse) => neighbours.contains(&lapse.task),
        Row::Gone(task) => neighbours.contains(task),
        Row::Node(_) | Row::Detail(_) => false,
    };
    recorder.record(Event::Entry { index, term: applied.term, time: applied.entry.time });
    if applied.rows.iter().any(is_neighbours) || applied.entry.commands.iter().any(is_of_workers) {
        recorder.record(Event::Neighbour { index });
    }
    for row in applied.rows.iter().filter(|row| !is_neighbours(row)) {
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
            Row::Lapse(lapse) => Event::Lapse {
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
            Row::Gone(_) => Event::Neighbour { index },
            Row::Detail(_) => continue,
        });
    }
}

/// Whether it may write rows of queues, workers and tokens, which nobody is told of.
fn is_of_workers(command: &Command) -> bool {
    matches!(
        command,
        // It has a row in the audit.
        Command::By(_)
            | Command::Audit { .. }
            | Command::TrimAudit { .. }
            | Command::UseTokens { .. }
            | Command::Claim(_)
            | Command::Beat(_)
            | Command::Complete(_)
            | Command::PutQueue { .. }
            | Command::HearWorkers { .. }
            | Command::ForgetWorkers { .. }
    )
}

fn task_row(index: u64, task: &TaskState) -> TaskRow {
    TaskRow {
        index,
        task: task.id,
        // As clients see it: a task without a name is called by its id.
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
            Row::Gone(task) => hasher.update(&task.0.to_be_bytes()),
            Row::Detail(_) => {}
        }
    }
    hasher.digest()
}

fn update<T: Versioned>(hasher: &mut Xxh3, row: &T) {
    hasher.update(&codec::encode(row, Level::NEWEST));
}
