//! Rate limits: when attempts with one key may start, and in which order.
//!
//! The slots of a key are evenly spaced (the generic cell rate algorithm, ITU-T I.371), and none is reserved ahead. A
//! run that is too early joins a wait queue, ordered by priority and age as for a `concurrency` key. The queue has one
//! timer, for the next slot, however many runs wait. So waiting costs nothing, a run that leaves wastes no slot, and a
//! new rate applies from the next slot.
//!
//! A stored run may still hold a future slot that it reserved before level 15. It keeps the slot, and the queue starts
//! after it.

use campanile_model::codec::Trailing;
use campanile_model::{
    Admission, BlockedOn, IdempotencyRow, Millis, Rate, RateLimit, Reply, Run, TaskState, Timestamp, WaitQueue,
    WakeTimer,
};
use campanile_seam::sometimes;

use super::{MAX_ADMITTED_PER_ENTRY, current_wait_queue};
use crate::apply::context::Apply;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, TtlKeyKind};

/// The burst allowed after an idle period: the slots of this time span, and at least one.
const BURST: Millis = Millis(250);
/// Slots within this time span are granted together, so 1000 runs a second take 50 entries rather than 1000.
const COALESCE_WINDOW: Millis = Millis(20);
/// A slot may be granted this late without delaying the following slots. This covers the latency of the log.
const LATE_TOLERANCE: Millis = Millis(50);

impl Apply<'_> {
    /// Returns whether a run's rate limit lets it start its next attempt now. Otherwise the run is stored as waiting.
    pub(super) fn admit_by_rate(&mut self, run: &mut Run) -> StoreResult<bool> {
        let Some(flow) = run.flow.as_deref().filter(|flow| !flow.is_paced) else { return Ok(true) };
        let Some(limit) = &flow.flow.rate else { return Ok(true) };
        let key = schema::rate_wait_queue_key(&flow.namespace, &limit.key);
        let priority = flow.flow.priority;
        let queue = schema::wait_queue(&self.read(), &key)?;
        // A run whose rate limit was removed bypasses the wait queue.
        let bypasses_queue = queue.waiting == 0 || self.rate_limit_of(run)?.is_none();
        if bypasses_queue && self.try_take_rate_slot(run, false, true)?.is_none() {
            if let Some(flow) = run.flow.as_mut() {
                flow.is_paced = true;
            }
            return Ok(true);
        }
        sometimes!(RunRateLimited);
        // A new head's task may have another rate, so its slot may come before the queue's timer expires.
        let is_new_head = queue.first.is_none_or(|(first, _)| priority > first);
        self.block_in_wait_queue(run, &key, queue, Admission::Slowed { since: self.time })?;
        schema::put_live_run(self.overlay, run);
        if is_new_head {
            self.grant_rate_slots(&key)?;
        }
        Ok(false)
    }

    /// Handles the expiry of a rate queue's timer, or a changed rate. Returns whether any run advanced.
    pub(super) fn wake_rate_queue(&mut self, run: Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(current_wait_queue) else { return Ok(false) };
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        if queue.bell.as_ref().is_some_and(|timer| timer.run == run.id) {
            // If the leader's clock was ahead of log time, the timer is armed again below.
            queue.bell = Trailing::default();
            schema::put_wait_queue(self.overlay, &key, &queue);
        }
        if self.rate_limit_of(&run)?.is_none() {
            // The runs ahead of it may still have to wait.
            self.start_with_rate_slot(run, &key, queue)?;
            self.grant_rate_slots(&key)?;
            return Ok(true);
        }
        Ok(self.grant_rate_slots(&key)? > 0)
    }

    /// Removes a run from its rate queue before its slot is due. The caller writes the run.
    pub(super) fn leave_rate_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_deref() else { return Ok(()) };
        let Some(key) = current_wait_queue(flow) else { return Ok(()) };
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        let owns_timer = queue.bell.as_ref().is_some_and(|timer| timer.run == run.id);
        self.remove_run_and_wakeup(run, &key, &mut queue)?;
        // The queue's timer was this run's. The next run takes over, at its own task's rate.
        if owns_timer {
            self.grant_rate_slots(&key)?;
        }
        Ok(())
    }

    /// Grants slots to runs that wait on the task's own rate key, if an update has raised or removed the limit
    /// `before`. The leader finds runs whose keys come from payloads.
    pub fn on_rate_raised(&mut self, task: &TaskState, before: Option<RateLimit>) -> StoreResult<()> {
        let Some(before) = before else { return Ok(()) };
        let current = task.flow.as_ref().and_then(|flow| flow.rate.as_ref()).map(|limit| limit.rate);
        if current.is_none_or(|current| current.interval_nanos() < before.rate.interval_nanos()) {
            self.emit(Effect::LimitRaised);
            self.grant_rate_slots(&schema::rate_wait_queue_key(&task.namespace, &before.key))?;
        }
        Ok(())
    }

    /// Grants the slots that are due to the waiting runs, in order, and arms the queue's timer for the next slot.
    /// Returns the number of runs that advanced.
    pub(super) fn grant_rate_slots(&mut self, key: &[u8]) -> StoreResult<u32> {
        let mut granted = 0;
        loop {
            let queue = schema::wait_queue(&self.read(), key)?;
            let Some(first) = queue.first else { return Ok(granted) };
            let (_, run) = self.next_waiting_run(key, first)?;
            // Runs over this entry's limit wait for the next entry. A run past its deadline is given up then, and uses
            // no slot.
            let may_start =
                self.admitted_in_entry < MAX_ADMITTED_PER_ENTRY && run.expires_at().is_none_or(|at| at > self.time);
            let consume =
                matches!(run.blocked_on(), None | Some(BlockedOn::TimeToKeep)) || self.is_permit_available(&run)?;
            let wake_at = if may_start { self.try_take_rate_slot(&run, true, consume)? } else { Some(self.time) };
            if let Some(at) = wake_at {
                self.arm_wakeup(&run, key, queue, at);
                return Ok(granted);
            }
            self.admitted_in_entry += 1;
            granted += 1;
            self.start_with_rate_slot(run, key, queue)?;
        }
    }

    /// Arms a wait queue's timer for `at`, unless it is already armed for that time or earlier.
    pub(super) fn arm_wakeup(&mut self, run: &Run, key: &[u8], mut queue: WaitQueue, at: Timestamp) {
        if queue.bell.as_ref().is_some_and(|timer| timer.at <= at) {
            return;
        }
        schema::put_retry_timer(self.overlay, at, run.id, run.token);
        self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at: at });
        queue.bell = Trailing(Some(Box::new(WakeTimer { run: run.id, at })));
        schema::put_wait_queue(self.overlay, key, &queue);
    }

    /// Starts a waiting run whose slot is due, unless it still needs a permit.
    fn start_with_rate_slot(&mut self, mut run: Run, key: &[u8], mut queue: WaitQueue) -> StoreResult<()> {
        if run.blocked_on().is_some() {
            return self.on_rate_slot_available(run);
        }
        self.remove_run_and_wakeup(&run, key, &mut queue)?;
        if let Some(flow) = run.flow.as_mut() {
            flow.is_paced = true;
            flow.gate = if flow.flow.concurrency.is_some() { Admission::Through } else { Admission::Outside };
        }
        let token = self.shared_token();
        self.start_attempt(run, token)
    }

    /// Removes a run from a wait queue, clears the queue's timer if it was this run's, and writes the queue's row.
    pub(super) fn remove_run_and_wakeup(&mut self, run: &Run, key: &[u8], queue: &mut WaitQueue) -> StoreResult<()> {
        let priority = run.flow.as_ref().map_or(0, |flow| flow.flow.priority);
        self.remove_waiting_run(key, (priority, run.turn()), queue)?;
        if queue.bell.as_ref().is_some_and(|timer| timer.run == run.id) {
            queue.bell = Trailing::default();
        }
        schema::put_wait_queue(self.overlay, key, queue);
        Ok(())
    }

    /// Returns the key of the row that holds a run's next free slot, and the current rate. `None` if no rate applies
    /// any more.
    pub(super) fn rate_limit_of(&self, run: &Run) -> StoreResult<Option<(Vec<u8>, Rate)>> {
        let Some(flow) = run.flow.as_deref() else { return Ok(None) };
        let Some(limit) = &flow.flow.rate else { return Ok(None) };
        let row_key = schema::ttl_key(TtlKeyKind::Rate, &flow.namespace, &limit.key);
        let rate =
            self.effective_limit(run, |flow| Some(flow.rate.as_ref()?.rate), |spec| Some(spec.rate_limit?.key))?;
        Ok(rate.map(|rate| (row_key, rate)))
    }

    /// Returns how many runs of a run's rate key may start together.
    pub(super) fn burst_of(&self, run: &Run) -> StoreResult<u64> {
        let slots = |rate: Rate| u128::from(BURST.0) * NANOS_PER_MILLI / rate.interval_nanos().max(1);
        Ok(self.rate_limit_of(run)?.map_or(u64::MAX, |(_, rate)| slots(rate).max(1) as u64))
    }

    /// Returns `None` if the next slot of a run's key is due, and takes the slot if `consume` is set. Otherwise returns
    /// when to check again.
    pub(super) fn try_take_rate_slot(
        &mut self,
        run: &Run,
        has_waited: bool,
        consume: bool,
    ) -> StoreResult<Option<Timestamp>> {
        let Some((row_key, rate)) = self.rate_limit_of(run)? else { return Ok(None) };
        let now = nanos(self.time);
        let interval = rate.interval_nanos();
        let [burst, coalesce, late] =
            [BURST, COALESCE_WINDOW, LATE_TOLERANCE].map(|span| u128::from(span.0) * NANOS_PER_MILLI);
        let burst_allowance = burst.saturating_sub(interval);
        let last = schema::idempotency(&self.read(), &row_key)?.map_or(0, |last| last.fingerprint);
        // The low 64 bits hold the next free slot, and the high bits the interval at that time, so that the slot can be
        // adjusted to a new rate. Rows of older levels have no interval, and their slot stands.
        let free = last & u128::from(u64::MAX);
        let old_interval = last >> 64;
        let next = if old_interval == 0 { free } else { free - old_interval + interval };
        let allowed_at = next.saturating_sub(burst_allowance);
        if allowed_at > now {
            return Ok(Some(instant(allowed_at + coalesce.saturating_sub(interval))));
        }
        if !consume {
            return Ok(None);
        }
        let late = if has_waited { late.saturating_sub(burst_allowance) } else { 0 };
        let slot = next.max(now.saturating_sub(late));
        let free = slot + interval;
        // After its expiry the row would no longer delay any run.
        let fingerprint = free | (interval << 64);
        let expires_at = instant(free + burst);
        self.put_expiring_key(row_key, &IdempotencyRow::new(fingerprint, expires_at, Reply::Done))?;
        Ok(None)
    }
}

const NANOS_PER_MILLI: u128 = 1_000_000;

fn nanos(at: Timestamp) -> u128 {
    at.as_millis().max(0) as u128 * NANOS_PER_MILLI
}

fn instant(nanos: u128) -> Timestamp {
    Timestamp::from_millis(i64::try_from(nanos.div_ceil(NANOS_PER_MILLI)).unwrap_or(i64::MAX))
}

#[cfg(test)]
#[path = "rate_tests.rs"]
mod tests;
