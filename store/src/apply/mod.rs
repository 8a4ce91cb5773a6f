//! The state machine: turns log entries into one write batch, replies and effects.
//!
//! [`Applier::apply`] is a pure function of the state and the entry. It must never read a clock, draw a random number,
//! use configuration or iterate in any order but key order, so that all nodes that apply the same entries hold the same
//! rows. For each entry it:
//!
//! 1. runs every command against the state that the previous commands left, and replies to each;
//! 2. allocates ids and tokens from the entry's index and a position counter that all its commands share;
//! 3. advances the workflow runs that the commands have affected;
//! 4. collects effects for the components that drive timers and deliveries.
//!
//! Each family of commands has a module. A handler checks first and writes afterwards, so a rejected command changes
//! nothing.

mod alerts;
mod cluster;
mod context;
mod correction;
mod dispatch;
mod events;
mod functions;
mod groups;
mod limits;
mod notice;
pub(crate) mod offline;
mod plugins;
mod recent;
mod restore;
mod retention;
mod runs;
mod tasks;
mod tenancy;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod work;
mod workflows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use work::queues;
use work::workers;

use campanile_model::{
    Command, Entry, Inbox, Level, Namespace, NodeId, NodeState, Reply, ShardTable, TaskId, Timestamp,
};

use crate::database::Database;
use crate::effect::{Activity, Effect, Effects};
use crate::error::{StoreError, StoreResult};
use crate::legacy;
use crate::overlay::Overlay;
use crate::schema::{self, AccessCounts, AppliedPosition, Globals, InboxKey};
use crate::shared::Shared;
use crate::snapshot::ReceivedSnapshot;

use context::Apply;
use recent::RecentRows;
use tasks::idempotency::RunKeyCounts;
use work::queues::CachedQueue;

/// The single writer of state. An error leaves an entry half applied and is fatal to the node, which applies the entry
/// again from the log when it restarts.
pub struct Applier {
    shared: Arc<Shared>,
    /// `None` until the first use.
    pending: Option<PendingBatch>,
}

/// The write batch under construction, on top of a database.
struct PendingBatch {
    database: Arc<Database>,
    recent: RecentRows,
    cached: StateCache,
    overlay: Overlay,
    effects: Vec<Effect>,
    /// Index of the last entry applied, and of the last one committed; `None` in an empty state.
    applied: Option<u64>,
    committed: Option<u64>,
}

/// Small tables that nearly every command reads, held decoded. Rebuilt from the rows when a database is opened.
#[derive(Clone)]
struct StateCache {
    globals: Globals,
    shards: ShardTable,
    nodes: BTreeMap<NodeId, NodeState>,
    namespaces: BTreeMap<String, CachedNamespace>,
    /// Work queues, by row key.
    queues: BTreeMap<Vec<u8>, CachedQueue>,
    /// Keys of the queues that have changed since the last commit.
    changed_queues: BTreeSet<Vec<u8>>,
    /// The first run of each lower priority in the wait queues of limit keys.
    wait_queue_heads: limits::LowerPriorityHeads,
    /// How many workers each namespace has.
    workers: BTreeMap<String, u64>,
    /// Counts of tokens and audit rows. `access_changed` is set by any update, even one that restores the old value:
    /// whether the row exists must not depend on which entries share a batch.
    access: AccessCounts,
    access_changed: bool,
    /// The number of audit rows in each bucket.
    audit_counts: BTreeMap<u64, u64>,
    /// The audit buckets whose counts have changed since the last commit.
    changed_audit_buckets: BTreeSet<u64>,
    /// The key that the last trim of the audit log ended with. No row of its bucket, or of the log, is before it.
    audit_trimmed_until: Vec<u8>,
    /// The tasks and namespaces whose deletion is cancelling their runs.
    closed_tasks: BTreeSet<TaskId>,
    closed_namespaces: BTreeSet<String>,
    /// Idempotency keys that expired before this instant have been removed, so the next scan may start here.
    keys_expired_until: Timestamp,
}

/// A namespace's row, and whether it has changed since it was written.
#[derive(Clone)]
struct CachedNamespace {
    row: Namespace,
    changed: bool,
    /// How many of the namespace's counted keys are dedup and rate keys.
    run_keys: RunKeyCounts,
    /// The latest minute in which runs ended, if that was since the last commit.
    run_counts: Option<campanile_model::MinuteCounts>,
    inbox: Inbox,
    inbox_changed: bool,
    /// What has happened since the last commit.
    activity: Option<Box<Activity>>,
}

impl CachedNamespace {
    fn new(row: Namespace, changed: bool, run_keys: RunKeyCounts, inbox: Inbox) -> Self {
        Self { row, changed, run_keys, run_counts: None, inbox, inbox_changed: false, activity: None }
    }
}

impl StateCache {
    fn load(read: &dyn crate::engine::Read) -> StoreResult<Self> {
        let globals = schema::globals(read)?;
        let mut namespaces = BTreeMap::new();
        for (name, row) in schema::namespaces(read, &globals)? {
            let run_keys = RunKeyCounts::load(read, &name)?;
            let inbox = schema::inbox(read, InboxKey { namespace: &name })?;
            namespaces.insert(name, CachedNamespace::new(row, false, run_keys, inbox));
        }
        let closing = namespaces.iter().filter(|(_, cached)| cached.row.closing);
        Ok(Self {
            closed_tasks: schema::deletions(read).collect::<StoreResult<_>>()?,
            closed_namespaces: closing.map(|(name, _)| name.clone()).collect(),
            globals,
            namespaces,
            shards: schema::shards(read)?,
            nodes: schema::nodes(read)?.into_iter().map(|node| (node.id, node)).collect(),
            queues: queues::load(read)?,
            changed_queues: BTreeSet::new(),
            wait_queue_heads: limits::load(read)?,
            workers: workers::count_by_namespace(read)?,
            access: schema::access_counts(read)?,
            access_changed: false,
            audit_counts: schema::audit_counts(read)?,
            changed_audit_buckets: BTreeSet::new(),
            audit_trimmed_until: Vec::new(),
            keys_expired_until: Timestamp::MIN,
        })
    }
}

/// Returns the reply that a command would get as the next entry after a view. Changes nothing.
pub fn dry_run(view: &crate::View, command: &Command) -> StoreResult<Reply> {
    let read = view.read();
    let mut cached = StateCache::load(read)?;
    let mut overlay = Overlay::new(view.level());
    Apply::new(read, &mut overlay, &mut cached, &mut Vec::new(), view.index() + 1, view.time()).command(command)
}

impl PendingBatch {
    fn load(database: Arc<Database>) -> StoreResult<Self> {
        let read = database.engine();
        let cached = StateCache::load(read)?;
        let committed = schema::applied_position(read)?.map(|position| position.index);
        let overlay = Overlay::new(cached.globals.level);
        let effects = Vec::new();
        Ok(Self {
            recent: RecentRows::new(database.clone()),
            database,
            cached,
            overlay,
            effects,
            applied: committed,
            committed,
        })
    }
}

impl Applier {
    /// Creates the applier. Two appliers at once would corrupt the state: see [`crate::Store::applier`].
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, pending: None }
    }

    /// Applies one entry to the pending batch. Returns one reply per command, in order.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> StoreResult<Vec<Reply>> {
        let batch = self.pending_batch()?;
        check_level(batch.cached.globals.level)?;
        let last = batch.applied;
        assert!(last.is_none_or(|last| index > last), "entry {index} comes after {last:?}");
        let before = batch.cached.globals.time;
        assert!(
            entry.time >= before,
            "entry {index} has time {}, earlier than the previous entry's {before}",
            entry.time
        );
        batch.applied = Some(index);
        batch.cached.globals.time = entry.time;
        let PendingBatch { recent, cached, overlay, effects, .. } = batch;
        let mut apply = Apply::new(recent, overlay, cached, effects, index, entry.time);
        #[cfg(madsim)]
        campanile_seam::sim::begin_entry(index);
        apply.record_outage(before)?;
        let mut replies = Vec::with_capacity(entry.commands.len());
        let mut group_rejections = Vec::new();
        for (position, command) in entry.commands.iter().enumerate() {
            if let Command::Group { commands } = *command.inner() {
                group_rejections = apply.rejections_of_group(&entry.commands[position..=position + commands])?;
            }
            replies.push(match group_rejections.pop() {
                Some(rejection) => Reply::Rejected(rejection),
                None => apply.command(command)?,
            });
            #[cfg(madsim)]
            campanile_seam::sim::uncounted(|| report_command_applied(&apply));
        }
        if !apply.notices.is_empty() {
            apply.advance_workflows()?;
            apply.advance_freed_lines()?;
            #[cfg(madsim)]
            campanile_seam::sim::uncounted(|| report_command_applied(&apply));
        }
        check_level(apply.level())?;
        Ok(replies)
    }

    /// Writes everything applied since the last commit, together with Raft's `applied_meta` and `index`, in one
    /// unsynced batch. There may be no changes: blank and membership entries only advance the metadata and the index.
    pub fn commit(&mut self, index: u64, applied_meta: &[u8]) -> StoreResult<Effects> {
        let shared = self.shared.clone();
        let batch = self.pending_batch()?;
        let applied = batch.applied;
        let committed = batch.committed;
        assert!(committed.is_none_or(|last| index > last), "commit of {index} comes after {committed:?}");
        assert!(applied.is_none_or(|last| index >= last), "commit of {index}, but {applied:?} is applied");
        let globals = batch.cached.globals;
        let mut overlay = std::mem::replace(&mut batch.overlay, Overlay::new(globals.level));
        schema::put_applied_position(&mut overlay, &AppliedPosition { index, applied_meta: applied_meta.to_vec() });
        schema::put_globals(&mut overlay, &globals);
        if legacy::has_namespace_rows(globals.level) {
            for (name, namespace) in &mut batch.cached.namespaces {
                if std::mem::take(&mut namespace.changed) {
                    schema::put_namespace(&mut overlay, name, &namespace.row);
                }
                // A run that is missed as it fires changes these counts, and not the namespace's row.
                if let Some(counts) = namespace.run_counts.take() {
                    schema::put_minute_counts(&mut overlay, name, &counts);
                }
            }
        }
        for (namespace, cached) in batch.cached.namespaces.iter_mut().filter(|(_, cached)| cached.inbox_changed) {
            schema::put_inbox(&mut overlay, InboxKey { namespace }, &cached.inbox);
            batch.effects.push(Effect::InboxChanged { namespace: namespace.clone() });
            cached.inbox_changed = false;
        }
        for (name, cached) in &mut batch.cached.namespaces {
            batch
                .effects
                .extend(cached.activity.take().map(|activity| Effect::Activity { namespace: name.clone(), activity }));
        }
        for key in std::mem::take(&mut batch.cached.changed_queues) {
            if let Some(queue) = batch.cached.queues.get(&key) {
                schema::put_queue(&mut overlay, key, &queue.row);
            }
        }
        if std::mem::take(&mut batch.cached.access_changed) {
            schema::put_access_counts(&mut overlay, &batch.cached.access);
        }
        for bucket in std::mem::take(&mut batch.cached.changed_audit_buckets) {
            let rows = batch.cached.audit_counts.get(&bucket).copied().unwrap_or_default();
            schema::put_audit_count(&mut overlay, bucket, rows);
        }
        let rows = overlay.into_batch();
        batch.recent.update(&rows);
        shared.write(&batch.database, rows, index, globals)?;
        batch.applied = Some(index);
        batch.committed = Some(index);
        Ok(Effects { index, time: globals.time, list: std::mem::take(&mut batch.effects) })
    }

    /// Switches to a received snapshot, and drops the pending batch. Existing views keep seeing the old state.
    pub fn install_snapshot(&mut self, received: ReceivedSnapshot) -> StoreResult<()> {
        self.shared.install(received)?;
        self.pending = None;
        Ok(())
    }

    /// Returns the size of the pending batch in bytes.
    pub fn pending_bytes(&self) -> usize {
        self.pending.as_ref().map_or(0, |batch| batch.overlay.bytes())
    }

    /// Returns the pending batch, loading the cached state on first use.
    fn pending_batch(&mut self) -> StoreResult<&mut PendingBatch> {
        match &mut self.pending {
            Some(batch) => Ok(batch),
            none => Ok(none.insert(PendingBatch::load(self.shared.database())?)),
        }
    }
}

/// Fails at a level that a state may only pass through, within the entry that raises it to the baseline.
fn check_level(level: Level) -> StoreResult<()> {
    if level.is_unreleased() { Err(StoreError::UnreleasedLevel(level)) } else { Ok(()) }
}

/// Reports to the simulator that a command is done, with the changed rows that are only written at commit.
#[cfg(madsim)]
fn report_command_applied(apply: &Apply<'_>) {
    use campanile_model::codec::encode;
    use campanile_seam::sim;

    use crate::overlay::probe_row;
    use crate::schema;
    if !sim::wants_details() {
        return;
    }
    let StateCache { namespaces, queues, changed_queues, .. } = &*apply.cached;
    for (name, namespace) in namespaces.iter().filter(|(_, namespace)| namespace.changed) {
        probe_row(schema::NAMESPACES, &schema::namespace_key(name), Some(&encode(&namespace.row, Level::NEWEST)));
    }
    for (key, queue) in changed_queues.iter().filter_map(|key| queues.get_key_value(key)) {
        probe_row(schema::NAMES, key, Some(&encode(&queue.row, Level::NEWEST)));
    }
    sim::record_row(sim::Row::Detail(sim::Detail::CommandEnd));
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.shared.release_applier();
    }
}
