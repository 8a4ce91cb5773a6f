//! Dedup keys: a run holds its key for a `ttl`, and other occurrences with that key do not fire meanwhile.
//!
//! The `ttl` counts from the due time, so a late fire does not suppress the next occurrence. A run that ends without
//! having started frees its key.

use campanile_model::{
    Admission, Dedup, DedupMode, IdempotencyRow, Millis, Origin, Overlap, Reply, Rule, Run, RunId, RunReply, RunState,
    TaskState, Timestamp,
};
use campanile_seam::sometimes;

use crate::apply::context::{Apply, ApplyResult};
use crate::apply::runs::manual::quota_for_run;
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, TtlKeyKind};

impl Apply<'_> {
    /// Applies the dedup mode to an occurrence that is due at `due_at`. Returns the run that holds the key, if that
    /// keeps the occurrence from firing. With `replace`, a holder that has not started is cancelled instead.
    pub fn apply_dedup(
        &mut self,
        task: &mut TaskState,
        dedup: Option<&Dedup>,
        origin: Origin,
        due_at: Timestamp,
    ) -> ApplyResult<Option<RunReply>> {
        let Some(dedup) = dedup else { return Ok(None) };
        let Some((row, holder)) = self.dedup_holder(&task.namespace, dedup, due_at)? else { return Ok(None) };
        let key = self.dedup_key(&task.namespace, dedup);
        if dedup.mode == DedupMode::Replace
            && let Some(run) = schema::live_run(&self.read(), holder.run)?
            && run.state == RunState::Pending
            && !run.has_begun()
        {
            if self.is_blocked_even_without(task, &run, origin)? {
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
        if dedup.mode == DedupMode::Extend {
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
        let row = schema::idempotency(&self.read(), &self.dedup_key(namespace, dedup))?;
        let Some(row) = row.filter(is_taken) else { return Ok(None) };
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
        let key = self.dedup_key(namespace, dedup);
        if dedup.mode == DedupMode::Replace {
            self.mark_replaced(&key, started.run)?;
        }
        self.put_expiring_key(key, &self.dedup_row(started, dedup.ttl, due_at))
    }

    /// Lets the key of a run expire now, if the run still holds it.
    pub fn free_dedup_key(&mut self, run: &Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_deref() else { return Ok(()) };
        flow.flow.dedup.as_ref().map_or(Ok(()), |dedup| self.free_key_of(run.id, &flow.namespace, &dedup.key))
    }

    /// Like [`Self::free_dedup_key`], for a run that may have been removed.
    pub fn free_key_of(&mut self, run: RunId, namespace: &str, key: &str) -> StoreResult<()> {
        let key = schema::ttl_key(self.partition, TtlKeyKind::Dedup, namespace, key);
        let is_own = |row: &IdempotencyRow| matches!(&row.reply, Reply::Run(holder) if holder.run == run);
        match schema::idempotency(&self.read(), &key)?.filter(|row| is_own(row) && row.expires_at > self.time) {
            Some(row) => self.put_expiring_key(key, &IdempotencyRow { expires_at: self.time, ..row }),
            None => Ok(()),
        }
    }

    fn dedup_key(&self, namespace: &str, dedup: &Dedup) -> Vec<u8> {
        schema::ttl_key(self.partition, TtlKeyKind::Dedup, namespace, &dedup.key)
    }

    /// Builds the row of a dedup key. It stays for a whole `ttl` from now, because other occurrences with the key may
    /// be as late as this one. The `fingerprint` field stores the lateness.
    fn dedup_row(&self, holder: &RunReply, ttl: Millis, due_at: Timestamp) -> IdempotencyRow {
        let lateness = if self.level().has(Rule::DedupFollowsRuns) { self.time.since(due_at).0 } else { 0 };
        let (expires_at, reply) = (self.time.saturating_add(ttl), Reply::Run(holder.clone()));
        IdempotencyRow { fingerprint: lateness.into(), expires_at, reply, has_content_key: false }
    }

    /// Returns whether a new run of the task would be skipped or rejected even if `run` were cancelled.
    fn is_blocked_even_without(&self, task: &TaskState, run: &Run, origin: Origin) -> StoreResult<bool> {
        let is_manual = matches!(origin, Origin::Manual(_));
        if is_manual && !self.fits_quota_without_one_run(&task.namespace, quota_for_run(task)) {
            return Ok(true);
        }
        let has_others = task.live.iter().any(|id| *id != run.id);
        Ok(match task.overlap {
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
