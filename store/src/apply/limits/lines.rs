//! The two wait queues around the limits of a run for workers. See [`campanile_model::Lines`].
//!
//! Before the limits, the runs of a fair key wait behind each other, and each joins the limits' queues at their end. So
//! the keys take turns. After the limits, a run waits while a burst of runs with its rate key is unclaimed, so that they
//! do not all start together when a worker returns.

use campanile_model::{Admission, FairnessBucket, Millis, Rule, Run, RunId, RunState};

use super::{MAX_ADMITTED_PER_ENTRY, MAX_ADMITTED_PER_RELEASE, concurrency_queue_key, current_wait_queue, set_gate};
use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema;

/// Names the line of a run that has a fair key and a limit. Ordered runs must keep their order instead.
fn fair_line(run: &Run) -> Option<String> {
    let bucket = run.work.as_ref()?.route.share;
    let policy = &run.flow.as_ref()?.flow;
    let has_limit = policy.concurrency.is_some() || policy.rate.is_some();
    if !has_limit || policy.is_ordered() || bucket == FairnessBucket::of("") {
        return None;
    }
    let concurrency = policy.concurrency.as_ref().map_or("", |limit| &limit.key);
    let rate = policy.rate.as_ref().map_or("", |limit| &limit.key);
    Some(format!("\u{3}{concurrency}\u{1}{rate}\u{1}{}\u{1}{}", bucket.0, policy.priority))
}

/// Names the line of a run that has a rate limit. Runs for other workers have another, so that those do not wait for it.
fn burst_line(run: &Run) -> Option<String> {
    let rate = run.flow.as_ref()?.flow.rate.as_ref()?;
    let route = &run.work.as_ref()?.route;
    let labels: String = route.labels.iter().map(|(key, value)| format!("\u{1}{key}={value}")).collect();
    let workers = campanile_model::worker_tag(&format!("{}{labels}", route.queue_name()));
    Some(format!("\u{4}{}\u{1}{workers}", rate.key))
}

impl Apply<'_> {
    /// Returns whether a run may go on to its limits. Otherwise it is stored as waiting behind its fair key's runs.
    pub(super) fn admit_by_fair_key(&mut self, run: &mut Run) -> StoreResult<bool> {
        let line = fair_line(run).filter(|_| self.level().has(Rule::TurnsAtLimits));
        let Some((line, flow)) = line.zip(run.flow.as_deref_mut()) else { return Ok(true) };
        if flow.lines.fair.is_some() || flow.is_paced || flow.gate != Admission::Outside {
            return Ok(true);
        }
        let key = concurrency_queue_key(&flow.namespace, &line);
        flow.lines.fair = Some(line);
        self.enter_line(run, &key, 1, Admission::Behind { since: self.time })
    }

    /// Returns whether a run that its limits have admitted may enter its queue. Otherwise it is stored as waiting for the
    /// claim of earlier runs.
    pub fn admit_to_queue(&mut self, run: &mut Run) -> StoreResult<bool> {
        let line = burst_line(run).filter(|_| self.level().has(Rule::TurnsAtLimits));
        if let Some((line, flow)) = line.zip(run.flow.as_deref_mut()).filter(|(_, flow)| flow.lines.burst.is_none()) {
            let key = concurrency_queue_key(&flow.namespace, &line);
            flow.lines.burst = Some(line);
            let burst = self.burst_of(run)?;
            if !self.enter_line(run, &key, burst, Admission::Backlogged { since: self.time })? {
                return Ok(false);
            }
        }
        if let Some(flow) = run.flow.as_deref_mut()
            && let Some(line) = flow.lines.fair.take()
        {
            self.free_line(concurrency_queue_key(&flow.namespace, &line))?;
        }
        Ok(true)
    }

    /// Counts a run as under way if fewer than `limit` are, and none waits. Otherwise stores it as waiting.
    fn enter_line(&mut self, run: &mut Run, key: &[u8], limit: u64, gate: Admission) -> StoreResult<bool> {
        let mut line = schema::wait_queue(&self.read(), key)?;
        if line.under_way < limit && line.waiting == 0 {
            line.under_way += 1;
            schema::put_wait_queue(self.overlay, key, &line);
            return Ok(true);
        }
        if line.under_way < limit {
            self.freed_lines.push_back(key.to_vec());
        }
        self.block_in_wait_queue(run, key, line, gate)?;
        schema::put_live_run(self.overlay, run);
        Ok(false)
    }

    /// Takes a run out of its lines, because it is claimed or gives up its attempt. The caller writes the run.
    pub fn leave_lines(&mut self, run: &mut Run) -> StoreResult<()> {
        let turn = run.turn();
        let Some(flow) = run.flow.as_deref_mut() else { return Ok(()) };
        let waits_in = current_wait_queue(flow);
        let lines = std::mem::take(&mut *flow.lines);
        for line in lines.fair.into_iter().chain(lines.burst) {
            let key = concurrency_queue_key(&flow.namespace, &line);
            if waits_in.as_ref() != Some(&key) {
                self.free_line(key)?;
                continue;
            }
            let mut line = schema::wait_queue(&self.read(), &key)?;
            self.remove_waiting_run(&key, (flow.flow.priority, turn), &mut line)?;
            schema::put_wait_queue(self.overlay, &key, &line);
            flow.gate = if flow.holds_permit() { Admission::Through } else { Admission::Outside };
        }
        Ok(())
    }

    fn free_line(&mut self, key: Vec<u8>) -> StoreResult<()> {
        let mut line = schema::wait_queue(&self.read(), &key)?;
        line.under_way -= 1;
        schema::put_wait_queue(self.overlay, &key, &line);
        if line.waiting > 0 {
            self.freed_lines.push_back(key);
        }
        Ok(())
    }

    /// Lets the next runs of the lines that have room go on. This follows each command, because a run that goes on may
    /// make room for the next, which would nest without a bound.
    pub fn advance_freed_lines(&mut self) -> StoreResult<()> {
        while let Some(key) = self.freed_lines.pop_front() {
            for _ in 0..MAX_ADMITTED_PER_RELEASE {
                self.advance_line(&key)?;
            }
        }
        Ok(())
    }

    fn advance_line(&mut self, key: &[u8]) -> StoreResult<()> {
        let mut line = schema::wait_queue(&self.read(), key)?;
        let Some(first) = line.first else { return Ok(()) };
        let (position, mut run) = self.next_waiting_run(key, first)?;
        let is_fair = run.flow.as_ref().is_some_and(|flow| matches!(flow.gate, Admission::Behind { .. }));
        if line.under_way >= if is_fair { 1 } else { self.burst_of(&run)? } {
            return Ok(());
        }
        self.remove_waiting_run(key, position, &mut line)?;
        line.under_way += 1;
        schema::put_wait_queue(self.overlay, key, &line);
        let holds_permit = run.flow.as_ref().is_some_and(|flow| flow.holds_permit());
        set_gate(&mut run, if holds_permit { Admission::Through } else { Admission::Outside });
        // Any slot that the run has taken is in the past.
        run.flow.iter_mut().for_each(|flow| flow.is_paced = false);
        if self.admitted_in_entry >= MAX_ADMITTED_PER_ENTRY {
            return self.wait_with_limits(run, RunState::Pending, Millis(0));
        }
        self.admitted_in_entry += 1;
        if is_fair {
            self.take_new_turn(&mut run);
        } else if !self.admit_by_rate(&mut run)? {
            return Ok(());
        }
        let token = run.token;
        self.start_attempt(run, token)
    }

    /// Puts a run that is in no queue behind all runs so far.
    pub(super) fn take_new_turn(&mut self, run: &mut Run) {
        let turn = RunId::at(self.next_log_position());
        if let Some(earlier) = run.details.turn.replace(turn) {
            schema::delete_turn(self.overlay, earlier);
        }
        schema::put_turn(self.overlay, turn, run.id);
    }
}
