//! Limits that runs of many tasks share by key. A run must pass them before each attempt.
//!
//! 1. **Concurrency.** A key has a limited number of permits. Runs without one join the key's wait queue, which is
//!    ordered by priority and age ([`effective_wait_start`]). Releasing a permit admits the next run in the same entry,
//!    so waiting costs nothing and no permit stays unused.
//! 2. **Rate.** Attempts with one key start at spaced rate slots. A run that is too early also joins a wait queue: see
//!    [`rate`].
//! 3. **Breaker.** A run whose key is held waits before and after these two: see [`breaker`].
//!
//! A run holds its permit until the attempt ends, including while it waits in a work queue, so workers only find runs
//! that they may start. A run that waits for a rate slot holds no permit: see [`combined`].
//!
//! An ordered run keeps its permit from its first attempt to its end, and has no priority in its wait queue.

mod breaker;
mod combined;
mod dedup;
mod lines;
mod rate;

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{
    Admission, BlockedOn, Code, Concurrency, Rule, Run, RunId, RunPolicy, RunPolicyState, RunState, TaskSpec,
    TaskState, Timestamp, Token, WaitQueue, effective_wait_start, limits,
};
use campanile_seam::{knob, probe_fill, sometimes};

use super::context::{Apply, ApplyResult, reject};
use crate::effect::Effect;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, Subspace, TtlKeyKind};
use breaker::breaker_queue_key;
use combined::combined_wait_queue;

/// The most runs that releasing a permit admits: one for that permit, and one more in case the limit was raised.
const MAX_ADMITTED_PER_RELEASE: u32 = 2;
/// The most runs that one entry admits because limits were raised or rate slots came due, over all keys.
const MAX_ADMITTED_PER_ENTRY: u32 = 1000;

/// A run's position in a wait queue: its priority and [`Run::turn`].
type WaitPosition = (i8, RunId);

/// The first run of each priority in every wait queue that has several priorities, by the queue's key prefix. The
/// highest priority is left out, because the queue's row holds its first run.
///
/// This cache is derived from the rows. It saves reading runs and scanning over tombstones to find the next run.
pub(super) type LowerPriorityHeads = BTreeMap<Vec<u8>, Heads>;

/// For each priority, the first run and since when it has waited.
type Heads = BTreeMap<i8, (RunId, Timestamp)>;

/// Rebuilds the cache from the rows of all wait queues.
pub(super) fn load(read: &dyn Read) -> StoreResult<LowerPriorityHeads> {
    let mut heads = LowerPriorityHeads::new();
    let mut previous = Vec::new();
    schema::visit_first_rows(read, schema::subspace_prefix(Subspace::WaitQueueEntry), 1, |(mut prefix, _)| {
        let (priority, run) = decode_wait_position(&prefix)?;
        prefix.truncate(prefix.len() - schema::WAIT_ENTRY_SUFFIX_BYTES);
        if previous == prefix {
            let since = waiting_since(&schema::required_live_run(read, run)?);
            heads.entry(prefix.clone()).or_default().insert(priority, (run, since));
        }
        previous = prefix;
        Ok(())
    })?;
    Ok(heads)
}

impl Apply<'_> {
    /// Returns whether a run may start its next attempt now. Otherwise the run is stored as waiting, and is admitted
    /// later without the caller's help.
    pub fn admit(&mut self, run: &mut Run) -> StoreResult<bool> {
        if !self.admit_by_fair_key(run)? {
            return Ok(false);
        }
        let Some(flow) = run.flow.as_deref() else { return Ok(true) };
        if let Some(combined_key) = combined_wait_queue(flow).filter(|_| !flow.is_paced) {
            return self.admit_combined(run, &combined_key);
        }
        let namespace = flow.namespace.clone();
        let concurrency = flow.flow.concurrency.clone();
        if let Some(concurrency) = concurrency.filter(|_| flow.gate != Admission::Through) {
            let key = concurrency_queue_key(&namespace, &concurrency.key);
            let mut queue = schema::wait_queue(&self.read(), &key)?;
            let limit = self.concurrency_limit_of(run)?;
            let has_permit = has_capacity(&queue, limit);
            // A run whose limit was removed bypasses the wait queue.
            if !has_permit || (queue.waiting > 0 && limit.is_some()) {
                sometimes!(RunQueuedOnKey);
                self.block_in_wait_queue(run, &key, queue, Admission::InLine { since: self.time })?;
                schema::put_live_run(self.overlay, run);
                if has_permit {
                    self.admit_waiting_runs(&key, MAX_ADMITTED_PER_RELEASE)?;
                }
                return Ok(false);
            }
            queue.under_way += 1;
            schema::put_wait_queue(self.overlay, &key, &queue);
            set_gate(run, Admission::Through);
        }
        self.admit_by_rate(run)
    }

    /// Releases a run's permit, or removes it from its wait queues, when its attempt or the waiting run ends.
    pub fn release_limits(&mut self, run: &mut Run) -> StoreResult<()> {
        self.leave_breaker_queue(run)?;
        self.leave_lines(run)?;
        if run.blocked_on().is_some() {
            self.leave_combined_queue(run)?;
            if let Some(flow) = run.flow.as_mut() {
                flow.gate = Admission::Outside;
                flow.is_paced = false;
            }
            return self.grant_rate_slots_for(run);
        }
        if run.waits_for_rate() {
            self.leave_rate_queue(run)?;
        }
        let turn = run.turn();
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        flow.is_paced = false;
        let gate = std::mem::take(&mut flow.gate);
        let (Some(concurrency), false) = (&flow.flow.concurrency, gate == Admission::Outside) else { return Ok(()) };
        let position = (flow.flow.priority, turn);
        let key = concurrency_queue_key(&flow.namespace, &concurrency.key);
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        if let Admission::InLine { .. } = gate {
            self.remove_waiting_run(&key, position, &mut queue)?;
            schema::put_wait_queue(self.overlay, &key, &queue);
            return Ok(());
        }
        queue.under_way -= 1;
        schema::put_wait_queue(self.overlay, &key, &queue);
        self.admit_waiting_runs(&key, MAX_ADMITTED_PER_RELEASE).map(drop)
    }

    /// Returns the concurrency limit that currently applies to a run.
    fn concurrency_limit_of(&self, run: &Run) -> StoreResult<Option<u32>> {
        if let Some(limit) = lookups::current_step_limit(&self.read(), run, self.level())? {
            return Ok(Some(limit));
        }
        let limit = |flow: &RunPolicy| Some(flow.concurrency.as_ref()?.permits());
        self.effective_limit(run, limit, |spec| Some(spec.concurrency?.key))
    }

    /// Returns the current value of one of a run's limits. A limit that the task has changed or removed since the run
    /// fired applies to the run too, unless the key has also changed.
    fn effective_limit<T: PartialEq>(
        &self,
        run: &Run,
        limit: fn(&RunPolicy) -> Option<T>,
        key: fn(TaskSpec) -> Option<String>,
    ) -> StoreResult<Option<T>> {
        let original = run.flow.as_deref().and_then(|flow| limit(&flow.flow));
        // A workflow run keeps its version, and so do its steps.
        if run.owned_step().is_some() {
            return Ok(original);
        }
        let read = self.read();
        let (id, version) = lookups::definition_of(&read, run, self.level())?;
        let task = schema::task(&read, id)?.filter(|task| task.version != version);
        let Some(task) = task else { return Ok(original) };
        let current = task.flow.as_deref().and_then(limit);
        if current == original {
            return Ok(original);
        }
        if current.is_none() {
            return Ok(None);
        }
        // The new limit may be for another key.
        let key_of = |version| -> StoreResult<Option<String>> { Ok(schema::spec(&read, id, version)?.and_then(key)) };
        Ok(if key_of(version)? == key_of(task.version)? { current } else { original })
    }

    /// Admits runs that wait on the task's own concurrency key, after an update may have raised or removed the limit
    /// `before`. The leader finds the rest: runs whose keys come from payloads, and runs beyond what one entry may
    /// admit.
    pub fn on_concurrency_changed(&mut self, task: &TaskState, before: Option<Concurrency>) -> StoreResult<()> {
        let current = task.flow.as_ref().and_then(|flow| flow.concurrency.clone());
        let limit = current.as_ref().map_or(u32::MAX, Concurrency::permits);
        let may_have_steps =
            self.level().has(Rule::StepLimits) && task.flow.as_ref().is_some_and(|flow| flow.is_workflow);
        if before.as_ref().is_some_and(|before| before.permits() < limit)
            || (may_have_steps && schema::task_counts(&self.read(), task.id)?.live > 0)
        {
            self.emit(Effect::LimitRaised);
        }
        let Some(concurrency) = current.or(before) else { return Ok(()) };
        let key = concurrency_queue_key(&task.namespace, &concurrency.key);
        self.admitted_in_entry +=
            self.admit_waiting_runs(&key, limit.min(MAX_ADMITTED_PER_ENTRY.saturating_sub(self.admitted_in_entry)))?;
        Ok(())
    }

    /// Checks a run in a wait queue again, because its task's limit was raised or removed, or its timer expired.
    /// Returns whether any run advanced.
    pub fn recheck_waiting_run(&mut self, mut run: Run) -> StoreResult<bool> {
        if run.waits_in_line() {
            return Ok(false);
        }
        if run.waits_for_breaker() {
            return self.wake_breaker_queue(&run);
        }
        if run.blocked_on() == Some(BlockedOn::Turn) {
            if self.concurrency_limit_of(&run)?.is_some() && self.rate_limit_of(&run)?.is_some() {
                return Ok(false);
            }
            // The runs ahead of it wait for a limit that no longer applies to it.
            run = self.move_to_wait_queue(run, BlockedOn::Time)?;
        }
        if run.waits_for_rate() {
            return self.wake_rate_queue(run);
        }
        let flow = run.flow.as_deref();
        let Some((flow, concurrency)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
            return Ok(false);
        };
        let key = concurrency_queue_key(&flow.namespace, &concurrency.key);
        let position = (flow.flow.priority, run.turn());
        if self.concurrency_limit_of(&run)?.is_none() {
            // The runs ahead of it may still have to wait.
            let queue = schema::wait_queue(&self.read(), &key)?;
            self.grant_permit(run, &key, position, queue)?;
            return Ok(true);
        }
        let admitted = self.admit_waiting_runs(&key, MAX_ADMITTED_PER_ENTRY.saturating_sub(self.admitted_in_entry))?;
        self.admitted_in_entry += admitted;
        Ok(admitted > 0)
    }

    /// Makes a run pending in a wait queue, and arms its deadline. The caller writes the run.
    fn block_in_wait_queue(&mut self, run: &mut Run, key: &[u8], queue: WaitQueue, gate: Admission) -> StoreResult<()> {
        set_gate(run, gate);
        self.set_live_state(run, RunState::Pending)?;
        run.retry_at = None;
        self.insert_waiting_run(run, key, queue)?;
        self.arm_deadline(run);
        self.emit_run_changed(run);
        Ok(())
    }

    /// Adds a run to a wait queue, and updates the cached heads.
    fn insert_waiting_run(&mut self, run: &Run, key: &[u8], mut queue: WaitQueue) -> StoreResult<()> {
        let since = waiting_since(run);
        let position = (run.flow.as_ref().map_or(0, |flow| flow.flow.priority), run.turn());
        self.overlay.put(schema::NAMES, schema::wait_entry_key(key, position), Vec::new());
        queue.waiting += 1;
        let is_first =
            queue.first.is_none_or(|first| schema::wait_entry_key(key, position) < schema::wait_entry_key(key, first));
        let not_first = if is_first { queue.first.replace(position) } else { Some(position) };
        if let (Some((priority, id)), Some(first)) = (not_first, queue.first)
            && priority != first.0
        {
            let since = if is_first { waiting_since(&schema::required_live_run(&self.read(), id)?) } else { since };
            let heads = self.cached.wait_queue_heads.entry(schema::wait_entry_prefix(key)).or_default();
            let head = heads.entry(priority).or_insert((id, since));
            *head = (id, since).min(*head);
        }
        schema::put_wait_queue(self.overlay, key, &queue);
        Ok(())
    }

    /// Removes a run from a wait queue, and updates the cached heads. The caller writes the queue's row.
    fn remove_waiting_run(&mut self, key: &[u8], position: WaitPosition, queue: &mut WaitQueue) -> StoreResult<()> {
        let row = schema::wait_entry_key(key, position);
        let prefix = schema::wait_entry_prefix(key);
        self.overlay.delete(schema::NAMES, row.clone());
        queue.waiting -= 1;
        let is_first = queue.first == Some(position);
        let is_head = |heads: &Heads| heads.get(&position.0).is_some_and(|(id, _)| *id == position.1);
        if !is_first && !self.cached.wait_queue_heads.get(&prefix).is_some_and(is_head) {
            return Ok(());
        }
        // Scan only this priority, and start after the removed row to avoid the tombstones of earlier runs.
        let end = schema::prefix_end(&row[..=prefix.len()]);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.read().scan(schema::NAMES, Bound::Excluded(&row), upper, false).next().transpose()?;
        let next = next.map(|(key, _)| decode_wait_position(&key)).transpose()?;
        let mut heads = self.cached.wait_queue_heads.remove(&prefix).unwrap_or_default();
        if is_first {
            queue.first = next.or_else(|| heads.pop_last().map(|(priority, (id, _))| (priority, id)));
        } else if let Some((priority, id)) = next {
            let since = waiting_since(&schema::required_live_run(&self.read(), id)?);
            heads.insert(priority, (id, since));
        } else {
            heads.remove(&position.0);
        }
        if !heads.is_empty() {
            self.cached.wait_queue_heads.insert(prefix, heads);
        }
        Ok(())
    }

    /// Returns the next run of a non-empty wait queue, by priority and age.
    fn next_waiting_run(&self, key: &[u8], first: WaitPosition) -> StoreResult<(WaitPosition, Run)> {
        let read = self.read();
        let run = schema::required_live_run(&read, first.1)?;
        let mut next = first;
        let mut earliest = effective_wait_start(first.0, waiting_since(&run));
        let heads = self.cached.wait_queue_heads.get(&schema::wait_entry_prefix(key));
        for (priority, (id, since)) in heads.into_iter().flatten().rev() {
            let since = effective_wait_start(*priority, *since);
            if since < earliest {
                next = (*priority, *id);
                earliest = since;
            }
        }
        let run = if next == first { run } else { schema::required_live_run(&read, next.1)? };
        Ok((next, run))
    }

    /// Admits up to `max` waiting runs, in order, while permits are free. Returns their number.
    fn admit_waiting_runs(&mut self, key: &[u8], max: u32) -> StoreResult<u32> {
        let mut admitted = 0;
        while admitted < max {
            let queue = schema::wait_queue(&self.read(), key)?;
            let Some(first) = queue.first else { return Ok(admitted) };
            let (position, run) = self.next_waiting_run(key, first)?;
            if !has_capacity(&queue, self.concurrency_limit_of(&run)?) {
                return Ok(admitted);
            }
            let before = queue.under_way;
            self.grant_permit(run, key, position, queue)?;
            // A run that still needs a rate slot leaves the permit to the next run.
            admitted += u32::from(schema::wait_queue(&self.read(), key)?.under_way > before);
        }
        Ok(admitted)
    }

    /// Gives a waiting run a permit and starts it, unless it also needs a rate slot.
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
        // A run with both limits may have joined this queue at an older level. It must hold no permit until it has a
        // rate slot.
        let has_both = run.flow.as_deref().is_some_and(|flow| combined_wait_queue(flow).is_some());
        queue.under_way += u64::from(!has_both);
        schema::put_wait_queue(self.overlay, key, &queue);
        set_gate(&mut run, if has_both { Admission::Outside } else { Admission::Through });
        let token = self.shared_token();
        self.start_attempt(run, token)
    }

    /// Changes the priority of a live run, and moves it in its wait queues and its work queue. The caller writes the
    /// run.
    pub fn set_priority(&mut self, run: &mut Run, priority: i8) -> StoreResult<()> {
        if let Some(flow) = run.flow.as_deref().filter(|flow| !flow.flow.is_ordered()) {
            let gate = flow.gate;
            let position = (flow.flow.priority, run.turn());
            let combined_key = combined_wait_queue(flow).filter(|_| run.blocked_on().is_some());
            let queue_keys = current_wait_queue(flow).into_iter().chain(combined_key);
            if let Some(flow) = run.flow.as_mut() {
                flow.flow.priority = priority;
            }
            for key in queue_keys {
                let mut queue = schema::wait_queue(&self.read(), &key)?;
                self.remove_waiting_run(&key, position, &mut queue)?;
                self.block_in_wait_queue(run, &key, queue, gate)?;
            }
        }
        self.change_route(run, |route| route.priority = priority)
    }

    /// Arms the timer that gives up on a waiting run: see [`Run::expires_at`].
    pub fn arm_deadline(&mut self, run: &Run) {
        if let Some(wake_at) = run.expires_at().map(|at| at.max(self.time)) {
            schema::put_retry_timer(self.overlay, wake_at, run.id, run.token);
            self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
        }
    }

    /// Rejects a manual run that needs a new dedup or rate key when the namespace has too many. Scheduled runs are not
    /// checked, and always get their keys.
    pub fn check_run_keys(&self, namespace: &str, flow: Option<&RunPolicy>) -> ApplyResult<()> {
        let Some(flow) = flow else { return Ok(()) };
        let mut used = self.cached.namespaces[namespace].run_keys;
        let limit = knob!(RunKeys, limits::RUN_KEYS);
        let dedup = flow.dedup.as_ref().map(|dedup| (TtlKeyKind::Dedup, "dedup", &dedup.key));
        let rate = flow.rate.as_ref().map(|rate| (TtlKeyKind::Rate, "rate_limit", &rate.key));
        for (kind, field, key) in dedup.into_iter().chain(rate) {
            let row_key = schema::ttl_key(kind, namespace, key);
            let is_new = schema::idempotency(&self.read(), &row_key)?.is_none();
            let used = *used.count_mut(kind);
            if is_new && used >= limit {
                sometimes!(RunKeysFull);
                return reject(
                    Code::QuotaExceeded,
                    format!(
                        "the namespace has reached its limit of {limit} `{field}` keys; try again when some have \
                     expired"
                    ),
                );
            }
            probe_fill!("keys of runs", if is_new { used as usize + 1 } else { 0 }, limit as usize);
        }
        Ok(())
    }

    /// Returns one fencing token for all runs that this entry admits. Sharing is safe: each run gets it at most once,
    /// and only tokens of the same run are compared.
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

/// Returns whether a permit is free for a run with this limit.
fn has_capacity(queue: &WaitQueue, limit: Option<u32>) -> bool {
    limit.is_none_or(|limit| queue.under_way < u64::from(limit))
}

/// Returns when a run joined its wait queue.
fn waiting_since(run: &Run) -> Timestamp {
    match run.flow.as_deref().map(|flow| flow.gate) {
        Some(Admission::InLine { since } | Admission::Slowed { since } | Admission::Both { since, .. }) => since,
        Some(Admission::Behind { since } | Admission::Backlogged { since } | Admission::Held { since }) => since,
        _ => run.fired_at,
    }
}

fn decode_wait_position(key: &[u8]) -> StoreResult<WaitPosition> {
    schema::parse_wait_entry_key(key).ok_or_else(|| schema::bad_key(schema::NAMES, key))
}

#[cfg(test)]
mod tests;

fn concurrency_queue_key(namespace: &str, key: &str) -> Vec<u8> {
    schema::subspace_key(Subspace::WaitQueue, namespace, key)
}

fn rate_wait_queue(flow: &RunPolicyState) -> Option<Vec<u8>> {
    Some(schema::rate_wait_queue_key(&flow.namespace, &flow.flow.rate.as_ref()?.key))
}

fn permit_wait_queue(flow: &RunPolicyState) -> Option<Vec<u8>> {
    Some(concurrency_queue_key(&flow.namespace, &flow.flow.concurrency.as_ref()?.key))
}

/// Returns the key of the wait queue that a run is in. The combined queue does not count.
fn current_wait_queue(flow: &RunPolicyState) -> Option<Vec<u8>> {
    match flow.gate {
        Admission::Outside
        | Admission::Through
        | Admission::Replaced { .. }
        | Admission::Both { lacks: BlockedOn::Turn, .. } => None,
        Admission::InLine { .. } | Admission::Both { lacks: BlockedOn::Place, .. } => permit_wait_queue(flow),
        Admission::Slowed { .. } | Admission::Both { lacks: BlockedOn::Time | BlockedOn::TimeToKeep, .. } => {
            rate_wait_queue(flow)
        }
        Admission::Held { .. } => breaker_queue_key(flow),
        Admission::Behind { .. } => Some(concurrency_queue_key(&flow.namespace, flow.lines.fair.as_ref()?)),
        Admission::Backlogged { .. } => Some(concurrency_queue_key(&flow.namespace, flow.lines.burst.as_ref()?)),
    }
}
