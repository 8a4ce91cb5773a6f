//! Makes a node of a new cluster from the state of an old one, while no node runs on the disk.
//!
//! Each new node is restored alone, so everything here is a function of the source and the options. Nodes whose sources
//! or options differ get different cluster ids, and refuse each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use campanile_model::{
    BACKUP_QUEUE, CatchUpPolicy, ClusterStep, Command, Entry, Level, NodeId, Rule, TaskState, Timestamp, codec,
};
use campanile_store::engine::Disk;
use campanile_store::{ClockReport, Loader, Loss, NextOccurrence, Repair, Store, StoreError, format_1};

use crate::cluster_id::ClusterId;
use crate::encoding::{AppliedMeta, StoredMembers};
use crate::error::StartError;
use crate::identity;
use crate::levels::raises;
use crate::log_store::offline::{self, StoppedLog};
use crate::types::{PeerNode, log_id};

/// The new log begins this many entries after the source. The old cluster may have gone on after the source was made,
/// and the new cluster's ids and fencing tokens must be above all of its own.
const INDEX_GAP: u64 = 1 << 30;
/// A replayed batch that has grown to this is written.
const BATCH_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("it is not the data directory of a node that has belonged to a cluster")]
    NoCluster,
    #[error("its log lacks entry {0}, so it is damaged; use another node's directory or a backup")]
    MissingEntry(u64),
    #[error("its state is damaged ({0}); use another node's directory or a backup, or salvage it with --force")]
    Damaged(StoreError),
    #[error("{0}; use another node's directory or a backup")]
    BeyondSalvage(StoreError),
    #[error("its time is {0}, which is not after --time; restore it without that option")]
    NotAhead(Timestamp),

    #[error("it has feature level {0}, and this build supports only {newest}; use a newer build", newest = Level::NEWEST)]
    TooNew(Level),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] std::io::Error),
    #[error(transparent)]
    Codec(#[from] codec::CodecError),
}

/// Where a state comes from.
#[derive(Debug)]
pub struct Source {
    pub cluster: ClusterId,
    /// The clusters from which that one was restored, as far as they are known.
    pub replaces: Vec<ClusterId>,
    pub index: u64,
    /// Set if the state was salvaged.
    pub loss: Option<Loss>,
}

/// What must be the same for all nodes of the new cluster.
#[derive(Clone, Default)]
pub struct Options<'a> {
    /// The members and their peer addresses.
    pub members: BTreeMap<NodeId, String>,
    pub catch_up: Option<CatchUpPolicy>,
    /// The time to which log time is set back, and how the schedules go on from there.
    pub time: Option<(Timestamp, NextOccurrence<'a>)>,
    /// Whether a damaged state is salvaged.
    pub force: bool,
}

/// Whether the first release wrote the copy of a node's disk.
pub fn is_format_1(copy: &dyn Disk) -> Result<bool, RestoreError> {
    Ok(StoppedLog::open(copy)?.is_format_1)
}

/// Applies the whole log on the copy of a node's disk to its state, and removes the log. That includes entries that the
/// node did not know to be committed, because the leader may have acknowledged them.
///
/// The state ends up on `target`. That is the copy itself, or an empty disk with `force` or if the copy
/// [has format 1](is_format_1).
pub fn replay(copy: Arc<dyn Disk>, target: Arc<dyn Disk>, force: bool) -> Result<Source, RestoreError> {
    let identity = identity::read_stopped(&*copy)?;
    let cluster = identity.cluster.ok_or(RestoreError::NoCluster)?;
    let log = StoppedLog::open(&*copy)?;
    let mut loss = None;
    if log.is_format_1 {
        let loader = Loader::open(target.clone())?;
        let index = format_1::convert_state(copy.clone(), &loader)?;
        loader.finish(index)?;
    } else if force {
        loss = Some(Repair::salvage(&open_state(copy.clone())?, &target).map_err(RestoreError::BeyondSalvage)?);
    }
    let store = open_state(target)?;
    store.verify().map_err(RestoreError::Damaged)?;
    let (applied, meta) = store.last_applied()?;
    let mut applier = store.applier();
    let first = applied + u64::from(meta.is_some());
    let mut next = first;
    let mut entries = log.entries(first).peekable();
    while let Some((index, entry)) = entries.next().transpose()? {
        if index != next {
            return Err(RestoreError::MissingEntry(next));
        }
        if let Some(entry) = entry {
            applier.apply(next, &entry)?;
        }
        if applier.pending_bytes() >= BATCH_BYTES || entries.peek().is_none() {
            applier.commit(next, &[])?;
        }
        next += 1;
    }
    if next <= identity.log_until.unwrap_or(0) {
        return Err(RestoreError::MissingEntry(next));
    }
    store.flush()?;
    drop(entries);
    drop(log);
    copy.remove_dir("log")?;
    Ok(Source { cluster, replaces: identity.replaces, index: next - 1, loss })
}

fn open_state(disk: Arc<dyn Disk>) -> Result<Store, RestoreError> {
    let store = Store::open(disk)?;
    if store.level() > Level::NEWEST { Err(RestoreError::TooNew(store.level())) } else { Ok(store) }
}

/// A restored cluster.
pub struct Begun {
    pub cluster: ClusterId,
    pub tasks: u64,
    /// Describes the tasks that write backups.
    pub backup_tasks: Vec<String>,
    pub clock: Option<ClockReport>,
}

/// Makes a disk that has a state and no log the disk of `node` in a new cluster.
pub fn begin_cluster(
    disk: Arc<dyn Disk>,
    source: &mut Source,
    node: NodeId,
    options: &Options<'_>,
) -> Result<Begun, RestoreError> {
    let store = open_state(disk.clone())?;
    let Options { members, catch_up, .. } = options.clone();
    let source_level = store.level();
    // The old cluster may have done the work that is waiting here, or may still be running.
    let hold = true;
    let (repaired, clock) = repair(&store, source, options)?;
    let level = store.level().max(Level::OLDEST_SERVED);
    let mut commands = raises(store.level(), level);
    commands.push(Command::ClusterStep(Box::new(ClusterStep::Restore { hold, catch_up })));
    let entry = Entry { time: store.view().time(), commands };
    let last = log_id(1, repaired + 1);
    let voters = vec![members.keys().map(|id| id.0).collect::<BTreeSet<_>>()];
    // Each node reports its API address when it starts.
    let nodes = members.into_iter().map(|(id, peer)| (id.0, PeerNode { peer, api: String::new() })).collect();
    let position = Some(last.into());
    let meta = AppliedMeta { applied: position, membership_at: position, membership: StoredMembers { voters, nodes } };
    let mut applier = store.applier();
    applier.apply(last.index, &entry)?;
    applier.commit(last.index, &codec::encode(&meta, level))?;
    store.flush()?;

    let mut seed = Vec::new();
    codec::encode_body(&(source.index, entry.time, &options.members, hold, catch_up), &mut seed);
    if clock.is_some() || source.loss.is_some() || source_level < level {
        // These also depend on the build, and on where the source is damaged.
        seed.extend(store.view().digest()?.to_string().bytes());
    }
    let cluster = source.cluster.successor(&seed);
    offline::begin_after(&*disk, last)?;
    let replaces = source.replaces.iter().copied().chain([source.cluster]).collect();
    identity::write_restored(&*disk, node, cluster, replaces, last.index)?;
    let view = store.view();
    let describe = |task: TaskState| format!("task {:?} of namespace {}", task.display_name(), task.namespace);
    let mut backup_tasks: Vec<String> = view.backup_tasks()?.into_iter().map(describe).collect();
    // Old data does not list such tasks, but their namespaces have the queue.
    if !source_level.has(Rule::BackupTasks) {
        let queues = view.first_queues(usize::MAX)?.into_iter().filter(|(_, queue, _)| queue == BACKUP_QUEUE);
        backup_tasks.extend(queues.map(|(namespace, ..)| format!("a task of namespace {namespace}")));
    }
    Ok(Begun { cluster, tasks: view.counts()?.tasks, backup_tasks, clock })
}

/// Sets log time back and finishes a salvage, as far as they were asked for. Returns the last log index that is used.
fn repair(
    store: &Store,
    source: &mut Source,
    options: &Options<'_>,
) -> Result<(u64, Option<ClockReport>), RestoreError> {
    let index = source.index + INDEX_GAP - 1;
    if let Some((now, _)) = options.time {
        let time = store.view().time();
        if time <= now {
            return Err(RestoreError::NotAhead(time));
        }
        let mut applier = store.applier();
        applier.apply(index, &Entry { time, commands: raises(store.level(), Level::OLDEST_SERVED) })?;
        applier.commit(index, &[])?;
    }
    let mut repair = Repair::new(store, index);
    let clock = options.time.map(|(now, next)| repair.set_time_back(now, next)).transpose()?;
    source.loss.iter_mut().try_for_each(|loss| repair.cancel_runs_without_payloads(loss))?;
    Ok((repair.finish(), clock))
}
