//! Flow: limits that runs of many tasks share by a key. A run passes them before each of its attempts.
//!
//! 1. **Concurrency.** So many runs of a key are under way at one time. The others stand in line, and go by priority and age
//!    ([`effective_wait_start`]). Who leaves lets in the next one, in the same entry: waiting costs nothing, and no place stays empty.
//! 2. **Rate.** The attempts of a key begin apart. Who comes too early stands in line as well: see [`admit_by_rate`].
//!
//! A place is held until the attempt has ended, also while the run waits in a queue: so workers find no run that they may not
//! have. A run that waits for its time holds none: see [`combined_key`].

mod combined;
mod rate;

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{
    Admission, BlockedOn, Code, Concurrency, Level, Partition, Run, RunId, RunPolicy, RunPolicyState, RunState,
    TaskSpec, TaskState, Timestamp, Token, WaitQueue, effective_wait_start, limits,
};
use campanile_seam::{knob, probe_fill, sometimes};

use super::context::{Apply, ApplyResult, reject};
use crate::effect::Effect;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::{self, Subspace, TtlKeyKind};
use crate::{lookups, tables};

/// Who leaves lets in so many at most: one takes the place, and one more where the limit was raised.
const MAX_ADMITTED_PER_RELEASE: u32 = 2;
/// Where limits are raised, an entry lets in so many at most, whatever it raises; and so many whose times have come.
const MAX_ADMITTED_PER_ENTRY: u32 = 1000;

/// A run's priority, and itself.
type WaitPosition = (i8, RunId);

/// Of lines in which runs of several priorities wait, by what their keys begin with: the first run of each priority but the
/// highest, whose first the line's own row knows. It says nothing that the rows do not say, and spares the one who looks for the
/// next one their runs, and the remains of those who went before.
pub(super) type LowerPriorityHeads = BTreeMap<Vec<u8>, Heads>;

/// By priority: a run, and since when it waits.
type Heads = BTreeMap<i8, (RunId, Timestamp)>;

pub(super) fn load(read: &dyn Read, partition: Partition) -> StoreResult<LowerPriorityHeads> {
    let (mut heads, mut previous) = (LowerPriorityHeads::new(), (Vec::new(), 0));
    for row in tables::scan_names(read, &keys::subspace_prefix(partition, Subspace::WaitQueueEntry)) {
        let (mut prefix, _) = row?;
        let (priority, run) = decode_wait_position(&prefix)?;
        prefix.truncate(prefix.len() - keys::WAIT_ENTRY_SUFFIX_BYTES);
        if previous.0 == prefix && previous.1 != priority {
            let since = waiting_since(&tables::required_live_run(read, run)?);
            heads.entry(prefix.clone()).or_default().insert(priority, (run, since));
        }
        previous = (prefix, priority);
    }
    Ok(heads)
}

impl Apply<'_> {
    /// Whether a run may start its next attempt now. One that may not is left where it waits, and goes on by itself.
    pub fn admit(&mut self, run: &mut Run) -> StoreResult<bool> {
        let Some(flow) = run.flow.as_deref() else { return Ok(true) };
        if let Some(combined_key) = self.combined_wait_queue(flow).filter(|_| !flow.is_paced) {
            return self.admit_combined(run, &combined_key);
        }
        let (namespace, concurrency) = (flow.namespace.clone(), flow.flow.concurrency.clone());
        if let Some(concurrency) = concurrency.filter(|_| flow.gate != Admission::Through) {
            let key = self.concurrency_queue_key(&namespace, &concurrency.key);
            let mut queue = tables::wait_queue(&self.read(), &key)?;
            let limit = self.concurrency_limit_of(run)?;
            let has_permit = has_capacity(&queue, limit);
            // Without a limit it passes all who wait for a place.
            if !has_permit || (queue.waiting > 0 && limit.is_some()) {
                sometimes!(RunQueuedOnKey);
                self.block_in_wait_queue(run, &key, queue, Admission::InLine { since: self.time })?;
                tables::put_live_run(self.overlay, run);
                if has_permit {
                    self.admit_waiting_runs(&key, MAX_ADMITTED_PER_RELEASE)?;
                }
                return Ok(false);
            }
            queue.under_way += 1;
            tables::put_wait_queue(self.overlay, &key, &queue);
            set_gate(run, Admission::Through);
        }
        self.admit_by_rate(run)
    }

    /// The run's attempt has ended, or the run while it waited.
    pub fn release_limits(&mut self, run: &mut Run) -> StoreResult<()> {
        if run.blocked_on().is_some() {
            self.leave_combined_queue(run)?;
            if let Some(flow) = run.flow.as_mut() {
                (flow.gate, flow.is_paced) = (Admission::Outside, false);
            }
            return self.grant_rate_slots_for(run);
        }
        if run.waits_for_rate() {
            self.leave_rate_queue(run)?;
        }
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        flow.is_paced = false;
        let gate = std::mem::take(&mut flow.gate);
        let (Some(concurrency), false) = (&flow.flow.concurrency, gate == Admission::Outside) else { return Ok(()) };
        let position = (flow.flow.priority, run.id);
        let key = self.concurrency_queue_key(&flow.namespace, &concurrency.key);
        let mut queue = tables::wait_queue(&self.read(), &key)?;
        if let Admission::InLine { .. } = gate {
            self.remove_waiting_run(&key, position, &mut queue)?;
            tables::put_wait_queue(self.overlay, &key, &queue);
            return Ok(());
        }
        queue.under_way -= 1;
        tables::put_wait_queue(self.overlay, &key, &queue);
        self.admit_waiting_runs(&key, MAX_ADMITTED_PER_RELEASE).map(drop)
    }

    /// How many of a run's key may be under way.
    fn concurrency_limit_of(&self, run: &Run) -> StoreResult<Option<u32>> {
        let limit = |flow: &RunPolicy| Some(flow.concurrency.as_ref()?.limit);
        self.effective_limit(run, limit, |spec| Some(spec.concurrency?.key))
    }

    /// A limit of a run. What its task has changed since it fired holds for it, too: there may be no limit any more.
    fn effective_limit<T: PartialEq>(
        &self,
        run: &Run,
        limit: fn(&RunPolicy) -> Option<T>,
        key: fn(TaskSpec) -> Option<String>,
    ) -> StoreResult<Option<T>> {
        let original = run.flow.as_deref().and_then(|flow| limit(&flow.flow));
        let read = self.read();
        let (id, version) = lookups::definition_of(&read, run, self.level())?;
        let task =
            tables::task(&read, id)?.filter(|task| task.version != version && self.uses_aging_and_current_limits());
        let Some(task) = task else { return Ok(original) };
        let current = task.flow.as_deref().and_then(limit);
        if current == original {
            return Ok(original);
        }
        if current.is_none() {
            return Ok(None);
        }
        // It may be that of other keys.
        let key_of = |version| -> StoreResult<Option<String>> { Ok(tables::spec(&read, id, version)?.and_then(key)) };
        Ok(if key_of(version)? == key_of(task.version)? { current } else { original })
    }

    /// The task's limit may have been raised since it was `before`, or taken away: those who wait by its own key go on. Payloads make
    /// other keys, and there may be more than one entry lets in: the leader looks for them.
    pub fn on_concurrency_changed(&mut self, task: &TaskState, before: Option<Concurrency>) -> StoreResult<()> {
        if !self.uses_aging_and_current_limits() {
            return Ok(());
        }
        let current = task.flow.as_ref().and_then(|flow| flow.concurrency.clone());
        let limit = current.as_ref().map_or(u32::MAX, |concurrency| concurrency.limit);
        if before.as_ref().is_some_and(|before| before.limit < limit) {
            self.emit(Effect::LimitRaised);
        }
        let Some(concurrency) = current.or(before) else { return Ok(()) };
        let key = self.concurrency_queue_key(&task.namespace, &concurrency.key);
        self.admitted_in_entry +=
            self.admit_waiting_runs(&key, limit.min(MAX_ADMITTED_PER_ENTRY.saturating_sub(self.admitted_in_entry)))?;
        Ok(())
    }

    /// A run that stands in line is looked at again, because its task's limit was raised or taken away, or because it
    /// is time. Whether anybody goes.
    pub fn recheck_waiting_run(&mut self, mut run: Run) -> StoreResult<bool> {
        if run.blocked_on() == Some(BlockedOn::Turn) {
            if self.concurrency_limit_of(&run)?.is_some() && self.rate_limit_of(&run)?.is_some() {
                return Ok(false);
            }
            // Those before it wait for what does not concern it any more.
            run = self.move_to_wait_queue(run, BlockedOn::Time)?;
        }
        if run.waits_for_rate() {
            return self.wake_rate_queue(run);
        }
        let flow = run.flow.as_deref().filter(|_| self.uses_aging_and_current_limits());
        let Some((flow, concurrency)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
            return Ok(false);
        };
        let (key, position) =
            (self.concurrency_queue_key(&flow.namespace, &concurrency.key), (flow.flow.priority, run.id));
        if self.concurrency_limit_of(&run)?.is_none() {
            // Anyone who stands before it may have to wait all the same.
            let queue = tables::wait_queue(&self.read(), &key)?;
            self.grant_permit(run, &key, position, queue)?;
            return Ok(true);
        }
        let admitted = self.admit_waiting_runs(&key, MAX_ADMITTED_PER_ENTRY.saturating_sub(self.admitted_in_entry))?;
        self.admitted_in_entry += admitted;
        Ok(admitted > 0)
    }

    /// Whether a line goes by age and by the limits as they are now. To builds before this level it goes by priority, and by the limits
    /// that its runs have fired under: until all members know better, all do the same.
    fn uses_aging_and_current_limits(&self) -> bool {
        self.cached.globals.level >= Level::ROOM
    }

    fn concurrency_queue_key(&self, namespace: &str, key: &str) -> Vec<u8> {
        keys::subspace_key(self.partition, Subspace::WaitQueue, namespace, key)
    }

    /// The line in which a run stands, beside that of those who have both of its keys.
    fn current_wait_queue(&self, flow: &RunPolicyState) -> Option<Vec<u8>> {
        match flow.gate {
            Admission::Outside
            | Admission::Through
            | Admission::Replaced { .. }
            | Admission::Both { lacks: BlockedOn::Turn, .. } => None,
            Admission::InLine { .. } | Admission::Both { lacks: BlockedOn::Place, .. } => self.permit_wait_queue(flow),
            Admission::Slowed { .. } | Admission::Both { lacks: BlockedOn::Time | BlockedOn::TimeToKeep, .. } => {
                self.rate_wait_queue(flow)
            }
        }
    }

    fn permit_wait_queue(&self, flow: &RunPolicyState) -> Option<Vec<u8>> {
        Some(self.concurrency_queue_key(&flow.namespace, &flow.flow.concurrency.as_ref()?.key))
    }

    fn rate_wait_queue(&self, flow: &RunPolicyState) -> Option<Vec<u8>> {
        Some(keys::rate_wait_queue_key(self.partition, &flow.namespace, &flow.flow.rate.as_ref()?.key))
    }

    /// The caller writes the run.
    fn block_in_wait_queue(&mut self, run: &mut Run, key: &[u8], queue: WaitQueue, gate: Admission) -> StoreResult<()> {
        set_gate(run, gate);
        (run.state, run.retry_at) = (RunState::Pending, None);
        self.insert_waiting_run(run, key, queue)?;
        self.arm_deadline(run);
        self.emit_run_changed(run);
        Ok(())
    }

    /// Enters a run in a line.
    fn insert_waiting_run(&mut self, run: &Run, key: &[u8], mut queue: WaitQueue) -> StoreResult<()> {
        let since = waiting_since(run);
        let position = (run.flow.as_ref().map_or(0, |flow| flow.flow.priority), run.id);
        self.overlay.put(keys::NAMES, keys::wait_entry_key(key, position), Vec::new());
        queue.waiting += 1;
        let is_first =
            queue.first.is_none_or(|first| keys::wait_entry_key(key, position) < keys::wait_entry_key(key, first));
        let not_first = if is_first { queue.first.replace(position) } else { Some(position) };
        if let (Some((priority, id)), Some(first)) = (not_first, queue.first)
            && priority != first.0
        {
            let since = if is_first { waiting_since(&tables::required_live_run(&self.read(), id)?) } else { since };
            let heads = self.cached.wait_queue_heads.entry(keys::wait_entry_prefix(key)).or_default();
            let head = heads.entry(priority).or_insert((id, since));
            *head = (id, since).min(*head);
        }
        tables::put_wait_queue(self.overlay, key, &queue);
        Ok(())
    }

    /// The caller writes the line.
    fn remove_waiting_run(&mut self, key: &[u8], position: WaitPosition, queue: &mut WaitQueue) -> StoreResult<()> {
        let (row, prefix) = (keys::wait_entry_key(key, position), keys::wait_entry_prefix(key));
        self.overlay.delete(keys::NAMES, row.clone());
        queue.waiting -= 1;
        let is_first = queue.first == Some(position);
        let is_head = |heads: &Heads| heads.get(&position.0).is_some_and(|(id, _)| *id == position.1);
        if !is_first && !self.cached.wait_queue_heads.get(&prefix).is_some_and(is_head) {
            return Ok(());
        }
        // Behind it, so that nobody wades through the remains of those who went before, and among those of its priority.
        let end = keys::prefix_end(&row[..=prefix.len()]);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.read().scan(keys::NAMES, Bound::Excluded(&row), upper, false).next().transpose()?;
        let next = next.map(|(key, _)| decode_wait_position(&key)).transpose()?;
        let mut heads = self.cached.wait_queue_heads.remove(&prefix).unwrap_or_default();
        if is_first {
            queue.first = next.or_else(|| heads.pop_last().map(|(priority, (id, _))| (priority, id)));
        } else if let Some((priority, id)) = next {
            let since = waiting_since(&tables::required_live_run(&self.read(), id)?);
            heads.insert(priority, (id, since));
        } else {
            heads.remove(&position.0);
        }
        if !heads.is_empty() {
            self.cached.wait_queue_heads.insert(prefix, heads);
        }
        Ok(())
    }

    /// Who goes next of a line that is not empty.
    fn next_waiting_run(&self, key: &[u8], first: WaitPosition) -> StoreResult<(WaitPosition, Run)> {
        let read = self.read();
        let run = tables::required_live_run(&read, first.1)?;
        let (mut next, mut earliest) = (first, effective_wait_start(first.0, waiting_since(&run)));
        let heads = self
            .cached
            .wait_queue_heads
            .get(&keys::wait_entry_prefix(key))
            .filter(|_| self.uses_aging_and_current_limits());
        for (priority, (id, since)) in heads.into_iter().flatten().rev() {
            let since = effective_wait_start(*priority, *since);
            if since < earliest {
                (next, earliest) = ((*priority, *id), since);
            }
        }
        let run = if next == first { run } else { tables::required_live_run(&read, next.1)? };
        Ok((next, run))
    }

    /// Lets in those who are next, as far as there is room for them, and so many at most. Answers how many it were.
    fn admit_waiting_runs(&mut self, key: &[u8], max: u32) -> StoreResult<u32> {
        let mut admitted = 0;
        while admitted < max {
            let queue = tables::wait_queue(&self.read(), key)?;
            let Some(first) = queue.first else { return Ok(admitted) };
            let (position, run) = self.next_waiting_run(key, first)?;
            if !has_capacity(&queue, self.concurrency_limit_of(&run)?) {
                return Ok(admitted);
            }
            let before = queue.under_way;
            self.grant_permit(run, key, position, queue)?;
            // One whose time has yet to come leaves the place to the next.
            admitted += u32::from(tables::wait_queue(&self.read(), key)?.under_way > before);
        }
        Ok(admitted)
    }

    /// A run that stood in line is under way, unless it has to have its time as well.
    fn grant_permit(
        &mut self,
        mut run: Run,
        key: &[u8],
        position: WaitPosition,
        mut queue: WaitQueue,
    ) -> StoreResult<()> {
        if run.blocked_on().is_some() {
            return self.on_permit_available(run);
        }
        self.remove_waiting_run(key, position, &mut queue)?;
        // It may have come before the level from which on it holds no place until then.
        let has_both = run.flow.as_deref().is_some_and(|flow| self.combined_wait_queue(flow).is_some());
        queue.under_way += u64::from(!has_both);
        tables::put_wait_queue(self.overlay, key, &queue);
        set_gate(&mut run, if has_both { Admission::Outside } else { Admission::Through });
        let token = self.shared_token();
        self.start_attempt(run, token)
    }

    /// Gives a run that has not ended another priority.
    pub fn set_priority(&mut self, run: &mut Run, priority: i8) -> StoreResult<()> {
        if let Some(flow) = run.flow.as_deref() {
            let (gate, position) = (flow.gate, (flow.flow.priority, run.id));
            let combined_key = self.combined_wait_queue(flow).filter(|_| run.blocked_on().is_some());
            let queue_keys = self.current_wait_queue(flow).into_iter().chain(combined_key);
            if let Some(flow) = run.flow.as_mut() {
                flow.flow.priority = priority;
            }
            for key in queue_keys {
                let mut queue = tables::wait_queue(&self.read(), &key)?;
                self.remove_waiting_run(&key, position, &mut queue)?;
                self.block_in_wait_queue(run, &key, queue, gate)?;
            }
        }
        self.set_priority_in_queue(run, priority)
    }

    /// Too late, it is given up: see [`Run::expires_at`].
    pub fn arm_deadline(&mut self, run: &Run) {
        if let Some(wake_at) = run.expires_at().map(|at| at.max(self.time)) {
            tables::put_retry_timer(self.overlay, wake_at, run.id, run.token);
            self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
        }
    }

    /// Refuses a run that somebody starts if there is no room for its keys. What is due fires all the same, and has them.
    pub fn check_run_keys(&self, namespace: &str, flow: Option<&RunPolicy>) -> ApplyResult<()> {
        let Some(flow) = flow.filter(|_| self.cached.globals.level >= Level::ROOM) else { return Ok(()) };
        let (mut used, limit) = (self.cached.namespaces[namespace].run_keys, knob!(RunKeys, limits::RUN_KEYS));
        let dedup = flow.dedup.as_ref().map(|dedup| (TtlKeyKind::Dedup, "dedup", &dedup.key));
        let rate = flow.rate.as_ref().map(|rate| (TtlKeyKind::Rate, "rate_limit", &rate.key));
        for (kind, field, key) in dedup.into_iter().chain(rate) {
            let row_key = keys::ttl_key(self.partition, kind, namespace, key);
            let is_new = tables::idempotency(&self.read(), &row_key)?.is_none();
            let used = *used.count_mut(kind);
            if is_new && used >= limit {
                sometimes!(RunKeysFull);
                return reject(Code::QuotaExceeded, format!("{limit} keys of `{field}` are taken already"));
            }
            probe_fill!("keys of runs", if is_new { used as usize + 1 } else { 0 }, limit as usize);
        }
        Ok(())
    }

    /// For runs that an entry lets in: each gets one at most, and only tokens of one run are compared.
    fn shared_token(&mut self) -> Token {
        match self.shared_position {
            Some(position) => Token::at(position),
            None => {
                let position = self.next_log_position();
                self.shared_position = Some(position);
                Token::at(position)
            }
        }
    }
}

fn set_gate(run: &mut Run, gate: Admission) {
    if let Some(flow) = run.flow.as_mut() {
        flow.gate = gate;
    }
}

/// Whether another run may go that has this limit, or none.
fn has_capacity(queue: &WaitQueue, limit: Option<u32>) -> bool {
    limit.is_none_or(|limit| queue.under_way < u64::from(limit))
}

/// Since when a run stands in line.
fn waiting_since(run: &Run) -> Timestamp {
    match run.flow.as_deref().map(|flow| flow.gate) {
        Some(Admission::InLine { since } | Admission::Slowed { since } | Admission::Both { since, .. }) => since,
        _ => run.fired_at,
    }
}

fn decode_wait_position(key: &[u8]) -> StoreResult<WaitPosition> {
    keys::parse_wait_entry_key(key).ok_or_else(|| tables::bad_key(keys::NAMES, key))
}

#[cfg(test)]
#[path = "flow_tests.rs"]
mod tests;
