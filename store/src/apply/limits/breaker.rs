//! Circuit breakers: the runs of a key wait while its attempts keep failing, or while a receiver has asked for a pause.
//!
//! A held run is in its key's wait queue, which has one timer however many runs wait. It holds nothing of its other
//! limits, so that it delays no other key. A run that is already in a work queue is held when a worker claims it.
//!
//! While the breaker is open, each attempt that starts is a probe, and holds the key for another interval. No result is
//! awaited, so a lost probe blocks nothing.

use campanile_model::codec::Trailing;
use campanile_model::{
    Admission, BreakerState, Delivery, IdempotencyRow, Millis, QueueStage, Reply, Run, RunPolicy, RunPolicyState,
    RunState, WaitQueue, limits,
};
use campanile_seam::{planted, sometimes};

use super::{MAX_ADMITTED_PER_ENTRY, set_gate};
use crate::apply::context::Apply;
use crate::apply::runs::BreakerEvent;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, TtlKeyKind};

/// The longest time until held runs see a change of their task.
const MAX_WAKE_DELAY: Millis = Millis::from_mins(1);

/// The breaker that applies to a run now.
struct Circuit {
    after: u32,
    probe: Millis,
    state: BreakerState,
    row_key: Vec<u8>,
}

impl Apply<'_> {
    /// Returns whether a run must wait for its breaker. An ordered run first takes its place in its order.
    pub fn is_held_by_breaker(&self, run: &Run) -> StoreResult<bool> {
        let is_unplaced = run.flow.as_ref().is_some_and(|flow| flow.flow.is_ordered() && !flow.holds_permit());
        if is_unplaced || planted!(BreakerIgnored) {
            return Ok(false);
        }
        Ok(self.circuit_of(run)?.is_some_and(|circuit| circuit.state.holds_until(self.time).is_some()))
    }

    /// Stores a run that is in no queue as waiting for its breaker.
    pub fn hold_for_breaker(&mut self, mut run: Run) -> StoreResult<()> {
        let Some((key, flow)) = breaker_wait_queue(&run).zip(run.flow.as_deref_mut()) else { return Ok(()) };
        if flow.flow.is_ordered() {
            flow.is_paced = false;
            self.leave_lines(&mut run)?;
        } else if flow.holds_permit() && run.retry_at.is_none() {
            // Its permit would admit the next run, which may be held too, and so on without a bound. So it gives the
            // permit up when a timer starts it again.
            return self.wait_with_limits(run, RunState::Pending, Millis(0));
        } else {
            self.release_limits(&mut run)?;
        }
        sometimes!(RunHeldByBreaker);
        if let Some(work) = &mut run.work {
            work.stage = QueueStage::Outside;
        }
        // A run that fails for a reason of its own must not be every probe.
        if run.details.is_probe {
            self.take_new_turn(&mut run);
        }
        let queue = schema::wait_queue(&self.read(), &key)?;
        self.block_in_wait_queue(&mut run, &key, queue, Admission::Held { since: self.time })?;
        schema::put_live_run(self.overlay, &run);
        self.arm_breaker(&key)
    }

    /// Records that an attempt of a run begins now. The caller writes the run.
    pub fn note_attempt_start(&mut self, run: &mut Run) -> StoreResult<()> {
        run.details.is_probe = false;
        let Some(circuit) = self.circuit_of(run)?.filter(|circuit| circuit.state.probe_at.is_some()) else {
            return Ok(());
        };
        sometimes!(BreakerProbed);
        let spec = lookups::run_spec(&self.read(), run.definition_key())?;
        let is_young = self.time.since(run.fired_at) < limits::FREE_PROBES;
        run.details.is_probe = is_young && spec.is_some_and(|spec| spec.delivery != Delivery::AtMostOnce);
        run.details.probes += u32::from(run.details.is_probe);
        let probe_at = Some(self.time.saturating_add(circuit.probe));
        self.put_breaker_state(circuit.row_key, BreakerState { probe_at, ..circuit.state })
    }

    /// Updates a run's breaker after an attempt. The failures of a run that was told to stop say nothing.
    pub fn note_attempt_end(&mut self, run: &Run, event: BreakerEvent) -> StoreResult<()> {
        let Some(Circuit { after, probe, state: before, row_key }) = self.circuit_of(run)? else { return Ok(()) };
        let mut state = before;
        match event {
            BreakerEvent::Success => state = BreakerState { failures: 0, probe_at: None, ..before },
            BreakerEvent::Failure(_) if run.is_stopping() => {}
            BreakerEvent::Failure(_) => state.failures = before.failures.saturating_add(1),
            BreakerEvent::Throttle(_) => {}
        }
        if state.failures >= after {
            state.probe_at.get_or_insert(self.time.saturating_add(probe));
        }
        if let BreakerEvent::Failure(pause) | BreakerEvent::Throttle(pause) = event
            && pause > Millis(0)
        {
            let until = self.time.saturating_add(pause.min(limits::PROBE_MAX));
            state.throttled_until = state.throttled_until.max(Some(until));
        }
        if state == before {
            return Ok(());
        }
        self.put_breaker_state(row_key, state)?;
        match breaker_wait_queue(run).filter(|_| before.probe_at.is_some() && state.probe_at.is_none()) {
            Some(key) => self.arm_breaker(&key),
            None => Ok(()),
        }
    }

    /// Handles a timer of a held run: lets the runs of its key go on, or one of them while the breaker is open. Returns
    /// whether any did.
    pub(super) fn wake_breaker_queue(&mut self, woken: &Run) -> StoreResult<bool> {
        let Some(key) = breaker_wait_queue(woken) else { return Ok(false) };
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        if queue.bell.as_ref().is_some_and(|timer| timer.run == woken.id) {
            queue.bell = Trailing::default();
            schema::put_wait_queue(self.overlay, &key, &queue);
        }
        let mut has_released = false;
        loop {
            let mut queue = schema::wait_queue(&self.read(), &key)?;
            let Some(first) = queue.first else { return Ok(has_released) };
            let (_, mut run) = self.next_waiting_run(&key, first)?;
            let open = self.circuit_of(&run)?.filter(|circuit| circuit.state.probe_at.is_some());
            if let Some(circuit) = open.filter(|_| has_released) {
                // The probe may wait for a limit or a worker, so the breaker's state need not show it yet.
                self.arm_wakeup(&run, &key, queue, self.time.saturating_add(circuit.probe.min(MAX_WAKE_DELAY)));
                return Ok(true);
            }
            let is_late = run.expires_at().is_some_and(|at| at <= self.time);
            if is_late || self.admitted_in_entry >= MAX_ADMITTED_PER_ENTRY || self.is_held_by_breaker(&run)? {
                self.arm_breaker(&key)?;
                return Ok(has_released);
            }
            self.admitted_in_entry += 1;
            has_released = true;
            self.remove_held_run(&mut run, &key, &mut queue)?;
            let token = self.shared_token();
            self.start_attempt(run, token)?;
        }
    }

    /// Removes a run from its breaker's wait queue, if it is in it. The caller writes the run.
    pub(super) fn leave_breaker_queue(&mut self, run: &mut Run) -> StoreResult<()> {
        let Some(key) = breaker_wait_queue(run).filter(|_| run.waits_for_breaker()) else { return Ok(()) };
        let mut queue = schema::wait_queue(&self.read(), &key)?;
        self.remove_held_run(run, &key, &mut queue)?;
        if queue.bell.is_none() { self.arm_breaker(&key) } else { Ok(()) }
    }

    fn remove_held_run(&mut self, run: &mut Run, key: &[u8], queue: &mut WaitQueue) -> StoreResult<()> {
        self.remove_run_and_wakeup(run, key, queue)?;
        let holds_permit = run.flow.as_ref().is_some_and(|flow| flow.holds_permit());
        set_gate(run, if holds_permit { Admission::Through } else { Admission::Outside });
        Ok(())
    }

    /// Arms a wait queue's timer for the end of its key's hold, or sooner so that a change of the task takes effect.
    fn arm_breaker(&mut self, key: &[u8]) -> StoreResult<()> {
        let queue = schema::wait_queue(&self.read(), key)?;
        let Some(first) = queue.first else { return Ok(()) };
        let (_, run) = self.next_waiting_run(key, first)?;
        let mut wake_at = self.time;
        if let Some(Circuit { probe, mut state, row_key, .. }) = self.circuit_of(&run)? {
            // The task may have a shorter interval now.
            let latest_probe = Some(self.time.saturating_add(probe));
            if state.probe_at > latest_probe {
                state.probe_at = latest_probe;
                self.put_breaker_state(row_key, state)?;
            }
            let latest_wake = self.time.saturating_add(probe.min(MAX_WAKE_DELAY));
            wake_at = state.holds_until(self.time).map_or(self.time, |until| until.min(latest_wake));
        }
        self.arm_wakeup(&run, key, queue, wake_at);
        Ok(())
    }

    /// Returns `None` if the run has no breaker, or its task has removed it since.
    fn circuit_of(&self, run: &Run) -> StoreResult<Option<Circuit>> {
        let Some((flow, own)) = run.flow.as_deref().zip(run.breaker()) else { return Ok(None) };
        let numbers = |flow: &RunPolicy| flow.breaker.as_ref().map(|breaker| (breaker.after, breaker.probe));
        let Some((after, probe)) = self.effective_limit(run, numbers, |spec| Some(spec.breaker?.key))? else {
            return Ok(None);
        };
        let row_key = schema::ttl_key(TtlKeyKind::Breaker, &flow.namespace, &own.key);
        let state = schema::breaker_state(&self.read(), &row_key, self.time)?;
        Ok(Some(Circuit { after, probe, state, row_key }))
    }

    fn put_breaker_state(&mut self, row_key: Vec<u8>, state: BreakerState) -> StoreResult<()> {
        let row = IdempotencyRow { breaker: state, ..IdempotencyRow::new(0, state.expires_at(self.time), Reply::Done) };
        self.put_expiring_key(row_key, &row)
    }
}

#[cfg(test)]
#[path = "breaker_tests.rs"]
mod tests;

pub(super) fn breaker_queue_key(flow: &RunPolicyState) -> Option<Vec<u8>> {
    Some(schema::breaker_wait_queue_key(&flow.namespace, &flow.flow.breaker.as_ref()?.key))
}

fn breaker_wait_queue(run: &Run) -> Option<Vec<u8>> {
    breaker_queue_key(run.flow.as_deref()?)
}
