//! Dedup keys: a run takes its key for a `ttl`, and other occurrences with that key do not fire meanwhile.
//!
//! The `ttl` counts from the due time, so a late fire does not suppress the next occurrence. A run that ends without
//! having begun frees its key.

use campanile_model::{
    Dedup, DedupMode, Gate, IdempotencyRow, Level, Millis, Origin, Overlap, Reply, Run, RunId, RunReply, RunState,
    TaskState, Timestamp,
};
use campanile_seam::sometimes;

use super::context::{Answer, Apply};
use super::control::wanted_by;
use crate::error::{StoreError, StoreResult};
use crate::keys::{self, Kept};
use crate::tables;

impl Apply<'_> {
    /// The run that holds the key of an occurrence that is due at `due_at`, if that keeps the occurrence from firing.
    /// With `replace`, a run that has not begun is cancelled instead.
    pub fn taken_by(
        &mut self,
        task: &mut TaskState,
        dedup: Option<&Dedup>,
        origin: Origin,
        due_at: Timestamp,
    ) -> Answer<Option<RunReply>> {
        let Some(dedup) = dedup else { return Ok(None) };
        let Some((row, earlier)) = self.dedup_holder(&task.namespace, dedup, due_at)? else { return Ok(None) };
        let key = self.dedup_key(&task.namespace, dedup);
        if dedup.mode == DedupMode::Replace
            && let Some(run) = tables::live_run(&self.read(), earlier.run)?
            && run.state == RunState::Pending
            && !run.has_begun()
        {
            if self.has_no_room_beside(task, &run, origin)? {
                // Both would be lost. The caller refuses or skips the new one.
                return Ok(None);
            }
            sometimes!(RunReplaced);
            sometimes!(ReplacedInFull, self.exceeded(&task.namespace, wanted_by(task), 0).is_some());
            let run = self.cancel(run, &task.namespace)?;
            self.tell(tables::known_task(&self.read(), run.task)?, &run, false)?;
            if self.level() >= Level::V16 {
                // The cancel has freed the key, but `take_key` finds the replaced run by it.
                self.keep(key, &row)?;
            }
            *task = tables::known_task(&self.read(), task.id)?;
            return Ok(None);
        }
        if dedup.mode == DedupMode::Extend {
            self.keep(key, &self.dedup_row(&earlier, dedup.ttl, due_at))?;
        }
        sometimes!(Deduplicated);
        Ok(Some(earlier))
    }

    /// The key's row and the run that holds the key, if it is taken for an occurrence that is due at `due_at`.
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
        let row = tables::idempotency(&self.read(), &self.dedup_key(namespace, dedup))?;
        let Some(row) = row.filter(is_taken) else { return Ok(None) };
        match row.reply.clone() {
            Reply::Run(holder) => Ok(Some((row, holder))),
            _ => Err(StoreError::Corrupt(format!("the dedup key {:?} belongs to no run", dedup.key))),
        }
    }

    /// Gives the key to a run that was just started.
    pub fn take_key(
        &mut self,
        namespace: &str,
        dedup: Option<&Dedup>,
        started: &RunReply,
        due_at: Timestamp,
    ) -> StoreResult<()> {
        let Some(dedup) = dedup else { return Ok(()) };
        let key = self.dedup_key(namespace, dedup);
        if dedup.mode == DedupMode::Replace && self.level() >= Level::ACCOUNTS {
            self.mark_replaced(&key, started.run)?;
        }
        self.keep(key, &self.dedup_row(started, dedup.ttl, due_at))
    }

    /// Lets the key of a run expire now, if the run still holds it.
    pub fn free_dedup_key(&mut self, run: &Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_deref() else { return Ok(()) };
        let Some(dedup) = &flow.flow.dedup else { return Ok(()) };
        let key = self.dedup_key(&flow.namespace, dedup);
        let is_own = |row: &IdempotencyRow| matches!(&row.reply, Reply::Run(holder) if holder.run == run.id);
        match tables::idempotency(&self.read(), &key)?.filter(|row| is_own(row) && row.expires_at > self.time) {
            Some(row) => self.keep(key, &IdempotencyRow { expires_at: self.time, ..row }),
            None => Ok(()),
        }
    }

    fn dedup_key(&self, namespace: &str, dedup: &Dedup) -> Vec<u8> {
        keys::kept(self.partition, Kept::Dedup, namespace, &dedup.key)
    }

    /// The row stays for a whole `ttl` from now, because other occurrences with the key may be as late as this one.
    fn dedup_row(&self, holder: &RunReply, ttl: Millis, due_at: Timestamp) -> IdempotencyRow {
        let lateness = if self.level() >= Level::V16 { self.time.since(due_at).0 } else { 0 };
        let (expires_at, reply) = (self.time.saturating_add(ttl), Reply::Run(holder.clone()));
        IdempotencyRow { fingerprint: lateness.into(), expires_at, reply }
    }

    /// Whether one more run of the task would be skipped or refused even without this run.
    fn has_no_room_beside(&self, task: &TaskState, run: &Run, origin: Origin) -> StoreResult<bool> {
        // Builds before this level do not check the quota.
        let has_quota = origin != Origin::Schedule && self.level() >= Level::ROOM;
        if has_quota && !self.has_room_without_one(&task.namespace, wanted_by(task)) {
            return Ok(true);
        }
        let has_others = task.live.iter().any(|id| *id != run.id);
        Ok(match task.overlap {
            Overlap::Skip => origin == Origin::Schedule && has_others,
            Overlap::BufferAll => !task.live.contains(&run.id) && self.buffer_is_full(task)?,
            _ => false,
        })
    }

    /// Notes in the key's previous holder, if this entry cancelled it, which run replaced it.
    fn mark_replaced(&mut self, key: &[u8], by: RunId) -> StoreResult<()> {
        let row = tables::idempotency(&self.read(), key)?.filter(|row| row.expires_at > self.time);
        let Some(Reply::Run(earlier)) = row.map(|row| row.reply) else { return Ok(()) };
        let earlier = tables::finished_run(&self.read(), earlier.run)?;
        let was_replaced = |run: &Run| run.state == RunState::Cancelled && run.finished_at == Some(self.time);
        if let Some(mut run) = earlier.filter(was_replaced) {
            run.flow.iter_mut().for_each(|flow| flow.gate = Gate::Replaced { by });
            tables::put_finished_run(self.overlay, &run);
        }
        Ok(())
    }
}
