//! Dedup keys: a run holds its key for a `ttl`, and other occurrences with that key do not fire meanwhile.
//!
//! The `ttl` counts from the due time, so a late fire does not suppress the next occurrence. A run that ends without
//! having started frees its key.

use campanile_model::{
    Admission, Dedup, DedupMode, DelayedJob, IdempotencyRow, Millis, Origin, Overlap, Reply, Rule, Run, RunId,
    RunPolicy, RunReply, RunState, TaskState, Timestamp, templates,
};
use campanile_seam::sometimes;

use crate::apply::context::{Apply, ApplyResult};
use crate::apply::runs::RunInput;
use crate::apply::runs::manual::quota_for_run;
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, TtlKeyKind};

/// Ends the name of the task that owns a key. No key has a control character.
const OWNER_END: char = '\u{2}';

impl Apply<'_> {
    /// Returns the policy of a new run, with the owner in its dedup key. A shared key has an empty owner.
    pub(in crate::apply) fn policy_of(&self, task: &TaskState, input: &RunInput) -> StoreResult<Option<RunPolicy>> {
        let mut policy = input.policy_for(task);
        let dedup = policy.as_mut().and_then(|policy| policy.dedup.as_mut());
        if let Some(dedup) = dedup.filter(|_| self.level().has(Rule::DedupPerTask)) {
            let version = input.version.as_ref().map_or(task.version, |(version, _)| *version);
            let template = schema::required_spec(&self.read(), task.id, version)?.dedup;
            let is_shared = task.one_shot || template.is_some_and(|dedup| templates::names_namespace(&dedup.key));
            let owner = if is_shared { String::new() } else { task.display_name() };
            dedup.key = format!("{owner}{OWNER_END}{}", dedup.key);
        }
        Ok(policy)
    }

    /// Returns the dedup policy of a new run, as in [`Self::policy_of`].
    pub(in crate::apply) fn dedup_of(&self, task: &TaskState, input: &RunInput) -> StoreResult<Option<Dedup>> {
        let policy = input.version.as_ref().map(|(_, policy)| &**policy).or(task.flow.as_deref());
        if input.takes_no_dedup_key || policy.is_none_or(|policy| policy.dedup.is_none()) {
            return Ok(None);
        }
        Ok(self.policy_of(task, input)?.and_then(|policy| policy.dedup))
    }

    /// Returns the run that holds the key, if it is live.
    pub fn live_dedup_holder(&self, namespace: &str, dedup: Option<&Dedup>) -> StoreResult<Option<RunReply>> {
        let Some(dedup) = dedup else { return Ok(None) };
        let Some((_, holder)) = self.dedup_holder(namespace, dedup, self.time)? else { return Ok(None) };
        Ok(schema::is_live(&self.read(), holder.run)?.then_some(holder))
    }

    /// Under `replace`, returns the key's holder if it was submitted after a delayed job, and so has the later payload.
    pub fn later_dedup_holder(
        &self,
        namespace: &str,
        dedup: Option<&Dedup>,
        job: &DelayedJob,
    ) -> StoreResult<Option<RunReply>> {
        let replaces = |dedup: &&Dedup| dedup.mode == DedupMode::Replace && self.level().has(Rule::DedupPerTask);
        let Some(dedup) = dedup.filter(replaces) else { return Ok(None) };
        let holder = self.dedup_holder(namespace, dedup, job.due_at)?.map(|(_, holder)| holder);
        Ok(holder.filter(|holder| holder.run > job.id))
    }

    /// Applies the dedup mode to an occurrence that is due at `due_at`. Returns the run that holds the key, if that
    /// keeps the occurrence from firing. With `replace` the occurrence fires, and a holder that has not started is
    /// cancelled.
    ///
    /// `refusable` is the new run's origin, if a quota or a full buffer may still refuse that run.
    pub fn apply_dedup(
        &mut self,
        task: &mut TaskState,
        dedup: Option<&Dedup>,
        refusable: Option<Origin>,
        due_at: Timestamp,
    ) -> ApplyResult<Option<RunReply>> {
        let Some(dedup) = dedup else { return Ok(None) };
        let Some((row, holder)) = self.dedup_holder(&task.namespace, dedup, due_at)? else { return Ok(None) };
        let key = dedup_key(&task.namespace, dedup);
        if dedup.mode == DedupMode::Replace
            && let Some(run) = schema::live_run(&self.read(), holder.run)?
            && run.state == RunState::Pending
            && !run.has_begun()
        {
            if let Some(origin) = refusable
                && self.is_blocked_even_without(task, &run, origin)?
            {
                // Cancelling the holder would lose both runs. The caller rejects or skips the new one.
                return Ok(None);
            }
            sometimes!(RunReplaced);
            sometimes!(ReplacedAtQuota, self.exceeded_quota(&task.namespace, quota_for_run(task), 0).is_some());
            let run = self.end_run_as_cancelled(run, &task.namespace)?;
            self.on_run_ended(schema::required_task(&self.read(), run.task)?, &run, false)?;
            if self.level().has(Rule::DedupFollowsRuns) {
                // The cancel has freed the key, but `take_dedup_key` needs the row to find the replaced run.
                self.put_expiring_key(key, &row)?;
            }
            *task = schema::required_task(&self.read(), task.id)?;
            return Ok(None);
        }
        if dedup.mode == DedupMode::Replace && self.level().has(Rule::DedupPerTask) {
            return Ok(None);
        }
        // A key from below level 20 is not renewed: its holder would not free the new row.
        if dedup.mode == DedupMode::Extend && schema::idempotency(&self.read(), &key)?.as_ref() == Some(&row) {
            self.put_expiring_key(key, &self.dedup_row(&holder, dedup.ttl, due_at))?;
        }
        sometimes!(Deduplicated);
        Ok(Some(holder))
    }

    /// Returns the key's row and the run that holds the key, if it is taken for an occurrence that is due at `due_at`.
    pub fn dedup_holder(
        &self,
        namespace: &str,
        dedup: &Dedup,
        due_at: Timestamp,
    ) -> StoreResult<Option<(IdempotencyRow, RunReply)>> {
        let is_taken = |row: &IdempotencyRow| {
            let lateness = Millis(row.fingerprint as u64);
            row.expires_at > self.time && row.expires_at.saturating_sub(lateness) > due_at
        };
        let mut row = schema::idempotency(&self.read(), &dedup_key(namespace, dedup))?.filter(is_taken);
        if let Some(plain) = key_without_owner(&dedup.key).filter(|_| row.is_none()) {
            let key = schema::ttl_key(TtlKeyKind::Dedup, namespace, plain);
            row = schema::idempotency(&self.read(), &key)?.filter(is_taken);
        }
        let Some(row) = row else { return Ok(None) };
        match row.reply.clone() {
            Reply::Run(holder) => Ok(Some((row, holder))),
            _ => Err(StoreError::Corrupt(format!("the dedup key {:?} belongs to no run", dedup.key))),
        }
    }

    /// Gives the key to a run that was just started.
    pub fn take_dedup_key(
        &mut self,
        namespace: &str,
        dedup: Option<&Dedup>,
        started: &RunReply,
        due_at: Timestamp,
    ) -> StoreResult<()> {
        let Some(dedup) = dedup else { return Ok(()) };
        let key = dedup_key(namespace, dedup);
        if dedup.mode == DedupMode::Replace {
            self.mark_replaced(&key, started.run)?;
        }
        // The task's earlier holder must not get the key back when this run frees it.
        if let Some(plain) = key_without_owner(&dedup.key)
            && let Some(row) = schema::idempotency(&self.read(), &schema::ttl_key(TtlKeyKind::Dedup, namespace, plain))?
            && let Reply::Run(earlier) = row.reply
            && earlier.occurrence.task == started.occurrence.task
        {
            self.free_key_of(earlier.run, namespace, plain)?;
        }
        self.put_expiring_key(key, &self.dedup_row(started, dedup.ttl, due_at))
    }

    /// Lets the key of a run expire now, if the run still holds it.
    pub fn free_dedup_key(&mut self, run: &Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_deref() else { return Ok(()) };
        flow.flow.dedup.as_ref().map_or(Ok(()), |dedup| self.free_key_of(run.id, &flow.namespace, &dedup.key))
    }

    /// Frees the key of a run that has failed, if none of its work was made or is in doubt. Its dead letter stays.
    pub fn free_key_of_failure(&mut self, run: &Run, has_made_work: bool) -> StoreResult<()> {
        let is_undone = !has_made_work && run.in_doubt() == 0 && !run.owes_undo();
        if run.state == RunState::Failed && is_undone && self.level().has(Rule::DedupPerTask) {
            self.free_dedup_key(run)?;
        }
        Ok(())
    }

    /// Like [`Self::free_dedup_key`], for a run that may have been removed.
    pub fn free_key_of(&mut self, run: RunId, namespace: &str, key: &str) -> StoreResult<()> {
        if let Some(plain) = key_without_owner(key) {
            self.free_key_of(run, namespace, plain)?;
        }
        let key = schema::ttl_key(TtlKeyKind::Dedup, namespace, key);
        let is_own = |row: &IdempotencyRow| matches!(&row.reply, Reply::Run(holder) if holder.run == run);
        match schema::idempotency(&self.read(), &key)?.filter(|row| is_own(row) && row.expires_at > self.time) {
            Some(row) => self.put_expiring_key(key, &IdempotencyRow { expires_at: self.time, ..row }),
            None => Ok(()),
        }
    }

    /// Builds the row of a dedup key. It stays for a whole `ttl` from now, because other occurrences with the key may
    /// be as late as this one. The `fingerprint` field stores the lateness.
    fn dedup_row(&self, holder: &RunReply, ttl: Millis, due_at: Timestamp) -> IdempotencyRow {
        let lateness = if self.level().has(Rule::DedupFollowsRuns) { self.time.since(due_at).0 } else { 0 };
        IdempotencyRow::new(lateness.into(), self.time.saturating_add(ttl), Reply::Run(holder.clone()))
    }

    /// Returns whether a new run of the task would be skipped or rejected even if `run` were cancelled.
    fn is_blocked_even_without(&self, task: &TaskState, run: &Run, origin: Origin) -> StoreResult<bool> {
        let is_manual = matches!(origin, Origin::Manual(_));
        if is_manual && !self.fits_quota_without_one_run(&task.namespace, quota_for_run(task)) {
            return Ok(true);
        }
        let has_others = task.live.iter().any(|id| *id != run.id);
        Ok(match if is_manual { self.overlap_of_jobs(task.overlap) } else { task.overlap } {
            Overlap::Skip => !is_manual && has_others,
            Overlap::BufferAll => !task.live.contains(&run.id) && self.buffer_is_full(task)?,
            _ => false,
        })
    }

    /// Records in the key's previous holder, if this entry cancelled it, which run replaced it.
    fn mark_replaced(&mut self, key: &[u8], replacement: RunId) -> StoreResult<()> {
        let row = schema::idempotency(&self.read(), key)?.filter(|row| row.expires_at > self.time);
        let Some(Reply::Run(previous)) = row.map(|row| row.reply) else { return Ok(()) };
        let previous = schema::finished_run(&self.read(), previous.run)?;
        let was_replaced = |run: &Run| run.state == RunState::Cancelled && run.finished_at == Some(self.time);
        if let Some(mut run) = previous.filter(was_replaced) {
            run.flow.iter_mut().for_each(|flow| flow.gate = Admission::Replaced { by: replacement });
            schema::put_finished_run(self.overlay, &run);
        }
        Ok(())
    }
}

/// Returns the key as it was below level 20. Such a key holds for all tasks until it expires.
fn key_without_owner(key: &str) -> Option<&str> {
    key.rsplit_once(OWNER_END).map(|(_, plain)| plain)
}

fn dedup_key(namespace: &str, dedup: &Dedup) -> Vec<u8> {
    schema::ttl_key(TtlKeyKind::Dedup, namespace, &dedup.key)
}
