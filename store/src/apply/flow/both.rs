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

use campanile_model::{Gate, Lack, Level, Run, RunFlow};
use campanile_seam::sometimes;

use super::{LET_IN, has_room, set_gate, waits_since};
use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::keys;
use crate::tables;

impl Apply<'_> {
    /// The line of those who have both of a run's keys. None, if it has one at most.
    pub(super) fn line_of_both(&self, flow: &RunFlow) -> Option<Vec<u8>> {
        let (place, time) = (flow.flow.concurrency.as_ref()?, flow.flow.rate.as_ref()?);
        let holds_neither = self.cached.globals.level >= Level::ACCOUNTS;
        holds_neither.then(|| keys::line_of_both(self.partition, &flow.namespace, &place.key, &time.key))
    }

    /// Whether a run may start its next attempt now. One that may not is left where it waits, and goes on by itself.
    pub(super) fn admit_with_both(&mut self, run: &mut Run, both: &[u8]) -> StoreResult<bool> {
        let had_place = run.flow.as_deref().is_some_and(|flow| flow.gate == Gate::Through);
        let line = tables::line(&self.read(), both)?;
        let may_go = !had_place && line.waiting == 0 && self.finds_time(run)? && self.finds_place(run)?;
        if may_go && self.take_time(run, false, true)?.is_none() {
            self.take_place(run)?;
            return Ok(true);
        }
        self.stand_in_line(run, both, line, Gate::Both { since: self.time, lacks: Lack::Turn })?;
        tables::put_live_run(self.overlay, run);
        // Its attempt was lost, and the next one has to have a time of its own.
        let left = run.flow.as_deref().filter(|_| had_place).and_then(|flow| self.line_of_places(flow));
        if let Some(key) = &left {
            let mut line = tables::line(&self.read(), key)?;
            line.under_way -= 1;
            tables::put_line(self.overlay, key, &line);
        }
        self.look_at_turns(run)?;
        if let Some(key) = &left {
            self.let_in(key, LET_IN)?;
        }
        Ok(false)
    }

    /// Among those with both of a run's keys another one may be next.
    pub fn look_at_turns(&mut self, run: &Run) -> StoreResult<()> {
        if let Some(both) = run.flow.as_deref().and_then(|flow| self.line_of_both(flow)) {
            self.send_next(&both)?;
        }
        self.give_times_of(run)
    }

    /// Lets those go who wait for the same times as a run, as far as these have come.
    pub(super) fn give_times_of(&mut self, run: &Run) -> StoreResult<()> {
        let times = run.flow.as_deref().and_then(|flow| self.line_of_times(flow));
        times.map_or(Ok(()), |key| self.give_times(&key).map(drop))
    }

    /// A run waits no more, and somebody else stands for those with both of its keys.
    pub(super) fn leave_both(&mut self, run: &Run) -> StoreResult<()> {
        let Some(both) = run.flow.as_deref().and_then(|flow| self.line_of_both(flow)) else { return Ok(()) };
        self.leave_own_line(run)?;
        let mut line = tables::line(&self.read(), &both)?;
        self.step_out_paced(run, &both, &mut line)?;
        self.send_next(&both)
    }

    /// There is a place for a run that stands in line for it. If its time is not there as well, the place is for others.
    pub(super) fn look_for_time(&mut self, run: Run) -> StoreResult<()> {
        let Some(times) = run.flow.as_deref().and_then(|flow| self.line_of_times(flow)) else { return Ok(()) };
        let has_time = run.flow.as_deref().is_some_and(|flow| flow.is_paced);
        let is_in_time = run.given_up_at().is_none_or(|at| at > self.time);
        if has_time || (is_in_time && self.take_time(&run, true, true)?.is_none()) {
            self.begin(run)?;
        } else {
            self.seek(run, Lack::TimeToKeep)?;
        }
        self.give_times(&times).map(drop)
    }

    /// The time of a run has come. It has taken it if there is a place, or if it is to keep it.
    pub(super) fn look_for_place(&mut self, mut run: Run) -> StoreResult<()> {
        if self.finds_place(&run)? {
            return self.begin(run);
        }
        sometimes!(TimeWithoutPlace);
        let keeps_it = run.lacks() == Some(Lack::TimeToKeep);
        if let Some(flow) = run.flow.as_mut() {
            flow.is_paced = keeps_it;
        }
        self.seek(run, Lack::Place).map(drop)
    }

    /// From now on a run waits for this, and stands in the line for it.
    pub(super) fn seek(&mut self, mut run: Run, lacks: Lack) -> StoreResult<Run> {
        self.leave_own_line(&run)?;
        let since = waits_since(&run);
        set_gate(&mut run, Gate::Both { since, lacks });
        tables::put_live_run(self.overlay, &run);
        if let Some(key) = run.flow.as_deref().and_then(|flow| self.own_line(flow)) {
            let line = tables::line(&self.read(), &key)?;
            self.line_up(&run, &key, line)?;
        }
        Ok(run)
    }

    /// Whether there is a place that nobody else waits for.
    pub(super) fn finds_place(&self, run: &Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.line_of_places(flow)) else { return Ok(true) };
        let (line, limit) = (tables::line(&self.read(), &key)?, self.limit_of(run)?);
        // Without a limit it passes all who wait for a place.
        Ok(limit.is_none() || (line.waiting == 0 && has_room(&line, limit)))
    }

    /// Whether nobody waits for the times of a run, or it does not have to.
    fn finds_time(&self, run: &Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.line_of_times(flow)) else { return Ok(true) };
        Ok(tables::line(&self.read(), &key)?.waiting == 0 || self.rate_of(run)?.is_none())
    }

    /// The next of those with the same two keys waits for a time, if it does not wait for anything yet.
    fn send_next(&mut self, both: &[u8]) -> StoreResult<()> {
        let Some(first) = tables::line(&self.read(), both)?.first else { return Ok(()) };
        let (_, run) = self.next_in_line(both, first)?;
        if run.lacks() == Some(Lack::Turn) {
            self.seek(run, Lack::Time)?;
        }
        Ok(())
    }

    /// A run has its time, and there is a place for it.
    fn begin(&mut self, mut run: Run) -> StoreResult<()> {
        self.leave_both(&run)?;
        self.take_place(&mut run)?;
        let token = self.shared_token();
        self.hand_out(run, token)
    }

    fn take_place(&mut self, run: &mut Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        (flow.gate, flow.is_paced) = (Gate::Through, true);
        let Some(key) = self.line_of_places(flow) else { return Ok(()) };
        let mut line = tables::line(&self.read(), &key)?;
        line.under_way += 1;
        tables::put_line(self.overlay, &key, &line);
        Ok(())
    }

    fn leave_own_line(&mut self, run: &Run) -> StoreResult<()> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.own_line(flow)) else { return Ok(()) };
        let mut line = tables::line(&self.read(), &key)?;
        self.step_out_paced(run, &key, &mut line)
    }
}

#[cfg(test)]
#[path = "both_tests.rs"]
mod tests;
