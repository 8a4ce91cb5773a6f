//! Runs that have to have both a place under a `concurrency` key and a time under a `rate_limit` key.
//!
//! One that lacks either holds neither, so that nobody waits for a run that may not go. Those with the same two keys stand
//! in a line of their own, and the next of them stands for all of them where that is waited for which they lack: first
//! for the time, and then, as long as there is no place, for that. It takes the time only when it has the place. So a
//! place that is free, and a time that comes, move a run or two, however many wait.
//!
//! Where others want every place and every time, the two would never come together. So one that had to leave a place to
//! others takes its next time with it into the line for places.
//!
//! Builds before [`Level::ACCOUNTS`] gave out the place first, and a run held it while it waited for its time.

use campanile_model::{Admission, BlockedOn, Level, Run, RunPolicyState};
use campanile_seam::sometimes;

use super::{MAX_ADMITTED_PER_RELEASE, has_capacity, set_gate, waiting_since};
use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::keys;
use crate::tables;

impl Apply<'_> {
    /// The line of those who have both of a run's keys. None, if it has one at most.
    pub(super) fn combined_wait_queue(&self, flow: &RunPolicyState) -> Option<Vec<u8>> {
        let (concurrency, rate) = (flow.flow.concurrency.as_ref()?, flow.flow.rate.as_ref()?);
        let level_reached = self.cached.globals.level >= Level::ACCOUNTS;
        level_reached
            .then(|| keys::combined_wait_queue_key(self.partition, &flow.namespace, &concurrency.key, &rate.key))
    }

    /// Whether a run may start its next attempt now. One that may not is left where it waits, and goes on by itself.
    pub(super) fn admit_combined(&mut self, run: &mut Run, combined_key: &[u8]) -> StoreResult<bool> {
        let had_permit = run.flow.as_deref().is_some_and(|flow| flow.gate == Admission::Through);
        let queue = tables::wait_queue(&self.read(), combined_key)?;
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
        tables::put_live_run(self.overlay, run);
        // Its attempt was lost, and the next one has to have a time of its own.
        let released_key = run.flow.as_deref().filter(|_| had_permit).and_then(|flow| self.permit_wait_queue(flow));
        if let Some(key) = &released_key {
            let mut queue = tables::wait_queue(&self.read(), key)?;
            queue.under_way -= 1;
            tables::put_wait_queue(self.overlay, key, &queue);
        }
        self.advance_combined_queue(run)?;
        if let Some(key) = &released_key {
            self.admit_waiting_runs(key, MAX_ADMITTED_PER_RELEASE)?;
        }
        Ok(false)
    }

    /// Among those with both of a run's keys another one may be next.
    pub fn advance_combined_queue(&mut self, run: &Run) -> StoreResult<()> {
        if let Some(combined_key) = run.flow.as_deref().and_then(|flow| self.combined_wait_queue(flow)) {
            self.promote_combined_head(&combined_key)?;
        }
        self.grant_rate_slots_for(run)
    }

    /// Lets those go who wait for the same times as a run, as far as these have come.
    pub(super) fn grant_rate_slots_for(&mut self, run: &Run) -> StoreResult<()> {
        let rate_key = run.flow.as_deref().and_then(|flow| self.rate_wait_queue(flow));
        rate_key.map_or(Ok(()), |key| self.grant_rate_slots(&key).map(drop))
    }

    /// A run waits no more, and somebody else stands for those with both of its keys.
    pub(super) fn leave_combined_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(combined_key) = run.flow.as_deref().and_then(|flow| self.combined_wait_queue(flow)) else {
            return Ok(());
        };
        self.leave_current_wait_queue(run)?;
        let mut queue = tables::wait_queue(&self.read(), &combined_key)?;
        self.remove_run_and_wakeup(run, &combined_key, &mut queue)?;
        self.promote_combined_head(&combined_key)
    }

    /// There is a place for a run that stands in line for it. If its time is not there as well, the place is for others.
    pub(super) fn on_permit_available(&mut self, run: Run) -> StoreResult<()> {
        let Some(rate_key) = run.flow.as_deref().and_then(|flow| self.rate_wait_queue(flow)) else { return Ok(()) };
        let has_slot = run.flow.as_deref().is_some_and(|flow| flow.is_paced);
        let within_deadline = run.expires_at().is_none_or(|at| at > self.time);
        if has_slot || (within_deadline && self.try_take_rate_slot(&run, true, true)?.is_none()) {
            self.start_combined_run(run)?;
        } else {
            self.move_to_wait_queue(run, BlockedOn::TimeToKeep)?;
        }
        self.grant_rate_slots(&rate_key).map(drop)
    }

    /// The time of a run has come. It has taken it if there is a place, or if it is to keep it.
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

    /// From now on a run waits for this, and stands in the line for it.
    pub(super) fn move_to_wait_queue(&mut self, mut run: Run, blocked_on: BlockedOn) -> StoreResult<Run> {
        self.leave_current_wait_queue(&run)?;
        let since = waiting_since(&run);
        set_gate(&mut run, Admission::Both { since, lacks: blocked_on });
        tables::put_live_run(self.overlay, &run);
        if let Some(key) = run.flow.as_deref().and_then(|flow| self.current_wait_queue(flow)) {
            let queue = tables::wait_queue(&self.read(), &key)?;
            self.insert_waiting_run(&run, &key, queue)?;
        }
        Ok(run)
    }

    /// Whether there is a place that nobody else waits for.
    pub(super) fn is_permit_available(&self, run: &Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.permit_wait_queue(flow)) else { return Ok(true) };
        let (queue, limit) = (tables::wait_queue(&self.read(), &key)?, self.concurrency_limit_of(run)?);
        // Without a limit it passes all who wait for a place.
        Ok(limit.is_none() || (queue.waiting == 0 && has_capacity(&queue, limit)))
    }

    /// Whether nobody waits for the times of a run, or it does not have to.
    fn can_bypass_rate_queue(&self, run: &Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.rate_wait_queue(flow)) else { return Ok(true) };
        Ok(tables::wait_queue(&self.read(), &key)?.waiting == 0 || self.rate_limit_of(run)?.is_none())
    }

    /// The next of those with the same two keys waits for a time, if it does not wait for anything yet.
    fn promote_combined_head(&mut self, combined_key: &[u8]) -> StoreResult<()> {
        let Some(first) = tables::wait_queue(&self.read(), combined_key)?.first else { return Ok(()) };
        let (_, run) = self.next_waiting_run(combined_key, first)?;
        if run.blocked_on() == Some(BlockedOn::Turn) {
            self.move_to_wait_queue(run, BlockedOn::Time)?;
        }
        Ok(())
    }

    /// A run has its time, and there is a place for it.
    fn start_combined_run(&mut self, mut run: Run) -> StoreResult<()> {
        self.leave_combined_queue(&run)?;
        self.take_permit(&mut run)?;
        let token = self.shared_token();
        self.start_attempt(run, token)
    }

    fn take_permit(&mut self, run: &mut Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        (flow.gate, flow.is_paced) = (Admission::Through, true);
        let Some(key) = self.permit_wait_queue(flow) else { return Ok(()) };
        let mut queue = tables::wait_queue(&self.read(), &key)?;
        queue.under_way += 1;
        tables::put_wait_queue(self.overlay, &key, &queue);
        Ok(())
    }

    fn leave_current_wait_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.current_wait_queue(flow)) else { return Ok(()) };
        let mut queue = tables::wait_queue(&self.read(), &key)?;
        self.remove_run_and_wakeup(run, &key, &mut queue)
    }
}

#[cfg(test)]
#[path = "both_tests.rs"]
mod tests;
