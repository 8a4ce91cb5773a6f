//! Admits runs that need both a permit of a `concurrency` key and a rate slot of a `rate_limit` key.
//!
//! A run that lacks either holds neither, so a blocked run never holds up others. Runs with the same two keys wait in a
//! combined queue. Only its head also joins the queue of a limit: first for a rate slot, then for a permit if none is
//! free. It takes the slot only once it has the permit. So a free permit or a due slot moves one or two runs, however
//! many wait.
//!
//! If other runs took every permit and every slot, the head would starve. So a run that had to pass up a permit keeps
//! its next slot while it waits for another permit.
//!
//! A stored run that was queued before level 15 may still hold a permit while it waits for a slot.

use campanile_model::{Admission, BlockedOn, Run, RunPolicyState};
use campanile_seam::sometimes;

use super::{
    MAX_ADMITTED_PER_RELEASE, current_wait_queue, has_capacity, permit_wait_queue, rate_wait_queue, set_gate,
    waiting_since,
};
use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema::{self};

impl Apply<'_> {
    /// Returns whether a run with both limits may start its next attempt now. Otherwise the run is stored as waiting.
    pub(super) fn admit_combined(&mut self, run: &mut Run, combined_key: &[u8]) -> StoreResult<bool> {
        let had_permit = run.flow.as_deref().is_some_and(|flow| flow.gate == Admission::Through);
        let queue = schema::wait_queue(&self.read(), combined_key)?;
        let may_start =
            !had_permit && queue.waiting == 0 && self.can_bypass_rate_queue(run)? && self.is_permit_available(run)?;
        if may_start && self.try_take_rate_slot(run, false, true)?.is_none() {
            self.take_permit(run)?;
            return Ok(true);
        }
        self.block_in_wait_queue(
            run,
            combined_key,
            queue,
            Admission::Both { since: self.time, lacks: BlockedOn::Turn },
        )?;
        schema::put_live_run(self.overlay, run);
        // A run whose attempt was lost still holds a permit. It releases the permit, because the next attempt needs a
        // new slot.
        let released_key = run.flow.as_deref().filter(|_| had_permit).and_then(permit_wait_queue);
        if let Some(key) = &released_key {
            let mut queue = schema::wait_queue(&self.read(), key)?;
            queue.under_way -= 1;
            schema::put_wait_queue(self.overlay, key, &queue);
        }
        self.advance_combined_queue(run)?;
        if let Some(key) = &released_key {
            self.admit_waiting_runs(key, MAX_ADMITTED_PER_RELEASE)?;
        }
        Ok(false)
    }

    /// Advances a run's combined queue, whose head may have changed, and its rate queue.
    pub fn advance_combined_queue(&mut self, run: &Run) -> StoreResult<()> {
        if let Some(combined_key) = run.flow.as_deref().and_then(combined_wait_queue) {
            self.promote_combined_head(&combined_key)?;
        }
        self.grant_rate_slots_for(run)
    }

    /// Grants the slots that are due in a run's rate queue.
    pub(super) fn grant_rate_slots_for(&mut self, run: &Run) -> StoreResult<()> {
        let rate_key = run.flow.as_deref().and_then(rate_wait_queue);
        rate_key.map_or(Ok(()), |key| self.grant_rate_slots(&key).map(drop))
    }

    /// Removes a run from its combined queue and from the queue of a limit, and promotes the next head.
    pub(super) fn leave_combined_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(combined_key) = run.flow.as_deref().and_then(combined_wait_queue) else {
            return Ok(());
        };
        self.leave_current_wait_queue(run)?;
        let mut queue = schema::wait_queue(&self.read(), &combined_key)?;
        self.remove_run_and_wakeup(run, &combined_key, &mut queue)?;
        self.promote_combined_head(&combined_key)
    }

    /// Starts a run for which a permit is free, if it also gets a rate slot. Otherwise the run waits for a slot, and
    /// leaves the permit to others.
    pub(super) fn on_permit_available(&mut self, run: Run) -> StoreResult<()> {
        let Some(rate_key) = run.flow.as_deref().and_then(rate_wait_queue) else { return Ok(()) };
        let has_slot = run.flow.as_deref().is_some_and(|flow| flow.is_paced);
        let within_deadline = run.expires_at().is_none_or(|at| at > self.time);
        if has_slot || (within_deadline && self.try_take_rate_slot(&run, true, true)?.is_none()) {
            self.start_combined_run(run)?;
        } else {
            self.move_to_wait_queue(run, BlockedOn::TimeToKeep)?;
        }
        self.grant_rate_slots(&rate_key).map(drop)
    }

    /// Starts a run whose rate slot is due, or makes it wait for a permit. The caller has taken the slot only if a
    /// permit is free or the run is to keep the slot.
    pub(super) fn on_rate_slot_available(&mut self, mut run: Run) -> StoreResult<()> {
        if self.is_permit_available(&run)? {
            return self.start_combined_run(run);
        }
        sometimes!(RateSlotWithoutPermit);
        let keeps_slot = run.blocked_on() == Some(BlockedOn::TimeToKeep);
        if let Some(flow) = run.flow.as_mut() {
            flow.is_paced = keeps_slot;
        }
        self.move_to_wait_queue(run, BlockedOn::Place).map(drop)
    }

    /// Records what a run is blocked on, and moves it to the matching wait queue.
    pub(super) fn move_to_wait_queue(&mut self, mut run: Run, blocked_on: BlockedOn) -> StoreResult<Run> {
        self.leave_current_wait_queue(&run)?;
        let since = waiting_since(&run);
        set_gate(&mut run, Admission::Both { since, lacks: blocked_on });
        schema::put_live_run(self.overlay, &run);
        if let Some(key) = run.flow.as_deref().and_then(current_wait_queue) {
            let queue = schema::wait_queue(&self.read(), &key)?;
            self.insert_waiting_run(&run, &key, queue)?;
        }
        Ok(run)
    }

    /// Returns whether a permit is free and no other run waits for it.
    pub(super) fn is_permit_available(&self, run: &Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(permit_wait_queue) else { return Ok(true) };
        let queue = schema::wait_queue(&self.read(), &key)?;
        let limit = self.concurrency_limit_of(run)?;
        // A run whose limit was removed bypasses the wait queue.
        Ok(limit.is_none() || (queue.waiting == 0 && has_capacity(&queue, limit)))
    }

    /// Returns whether a run's rate queue is empty, or no rate applies to the run any more.
    fn can_bypass_rate_queue(&self, run: &Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(rate_wait_queue) else { return Ok(true) };
        Ok(schema::wait_queue(&self.read(), &key)?.waiting == 0 || self.rate_limit_of(run)?.is_none())
    }

    /// Puts the head of a combined queue into the rate queue, unless it already waits for a slot or a permit.
    fn promote_combined_head(&mut self, combined_key: &[u8]) -> StoreResult<()> {
        let Some(first) = schema::wait_queue(&self.read(), combined_key)?.first else { return Ok(()) };
        let (_, run) = self.next_waiting_run(combined_key, first)?;
        if run.blocked_on() == Some(BlockedOn::Turn) {
            self.move_to_wait_queue(run, BlockedOn::Time)?;
        }
        Ok(())
    }

    /// Starts a run that has its rate slot and for which a permit is free.
    fn start_combined_run(&mut self, mut run: Run) -> StoreResult<()> {
        self.leave_combined_queue(&run)?;
        self.take_permit(&mut run)?;
        let token = self.shared_token();
        self.start_attempt(run, token)
    }

    fn take_permit(&mut self, run: &mut Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        flow.gate = Admission::Through;
        flow.is_paced = true;
        let Some(key) = permit_wait_queue(flow) else { return Ok(()) };
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        queue.under_way += 1;
        schema::put_wait_queue(self.overlay, &key, &queue);
        Ok(())
    }

    fn leave_current_wait_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(key) = run.flow.as_deref().and_then(current_wait_queue) else { return Ok(()) };
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        self.remove_run_and_wakeup(run, &key, &mut queue)
    }
}

#[cfg(test)]
#[path = "combined_tests.rs"]
mod tests;

/// Returns the key of the combined queue for a run's two keys. `None` unless the run has both limits and is not
/// ordered.
pub(super) fn combined_wait_queue(flow: &RunPolicyState) -> Option<Vec<u8>> {
    let concurrency = flow.flow.concurrency.as_ref()?;
    let rate = flow.flow.rate.as_ref()?;
    let key = || schema::combined_wait_queue_key(&flow.namespace, &concurrency.key, &rate.key);
    (!concurrency.is_ordered()).then(key)
}
