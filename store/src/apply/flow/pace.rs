//! The rate of a key: when its attempts begin, and whose turn it is.
//!
//! The times of a key lie apart (the generic cell rate algorithm of ATM, I.371), and none is given out before it has
//! come. A run that comes too early stands in line, and goes by priority and age as before a `concurrency` key. The next
//! time has one timer, however many runs stand there. So a run that waits costs nothing, one that leaves takes no time
//! with it, and a new rate holds from the next time on.
//!
//! Builds before [`Level::PACE`] gave each run a time of its own as it came. Runs that have one keep it, and the line
//! begins behind them.

use campanile_model::codec::Later;
use campanile_model::{
    Bell, Gate, IdempotencyRow, Lack, Level, Line, Millis, Rate, RateLimit, Reply, Run, RunState, TaskState, Timestamp,
};
use campanile_seam::sometimes;

use super::FILLED;
use crate::apply::context::Apply;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::keys::{self, Kept};
use crate::tables;

/// So much may begin at once after a pause: what comes in this time, and one at least.
const BURST: Millis = Millis(250);
/// What comes in this time goes together: a thousand in a second are fifty entries, and not a thousand.
const TOGETHER: Millis = Millis(20);
/// So late may a time be given out, as the log takes a moment, and those behind it are not later for it.
const LATE: Millis = Millis(50);

impl Apply<'_> {
    /// Whether a run may start its next attempt by the rate of its key. One that may not is left where it waits.
    pub(super) fn pace(&mut self, run: &mut Run) -> StoreResult<bool> {
        let Some(flow) = run.flow.as_deref().filter(|flow| !flow.is_paced) else { return Ok(true) };
        let Some(own) = &flow.flow.rate else { return Ok(true) };
        if self.cached.globals.level < Level::PACE {
            let named = keys::kept(self.partition, Kept::Rate, &flow.namespace, &own.key);
            let rate = own.rate;
            return self.give_time_to_come(run, named, rate);
        }
        let (key, priority) = (keys::paced_line(self.partition, &flow.namespace, &own.key), flow.flow.priority);
        let line = tables::line(&self.read(), &key)?;
        // If its task has no rate any more, it passes all who wait for one.
        let passes = line.waiting == 0 || self.rate_of(run)?.is_none();
        if passes && self.take_time(run, false, true)?.is_none() {
            if let Some(flow) = run.flow.as_mut() {
                flow.is_paced = true;
            }
            return Ok(true);
        }
        sometimes!(RunPaced);
        // Its task may say another rate than those of the others: then its time comes before the line is woken.
        let leads = line.first.is_none_or(|(first, _)| priority > first);
        self.stand_in_line(run, &key, line, Gate::Slowed { since: self.time })?;
        tables::put_live_run(self.overlay, run);
        if leads {
            self.give_times(&key)?;
        }
        Ok(false)
    }

    /// The timer of a run's line has rung, or there is another rate. Whether anybody goes.
    pub(super) fn wake(&mut self, run: Run) -> StoreResult<bool> {
        let Some(key) = run.flow.as_deref().and_then(|flow| self.own_line(flow)) else { return Ok(false) };
        let mut line = tables::line(&self.read(), &key)?;
        if line.bell.as_ref().is_some_and(|bell| bell.run == run.id) {
            // If the clock that found it due was ahead of the log's, it rings again.
            line.bell = Later::default();
            tables::put_line(self.overlay, &key, &line);
        }
        if self.rate_of(&run)?.is_none() {
            // Those who stand before it may have to wait all the same.
            self.go_on(run, &key, line)?;
            self.give_times(&key)?;
            return Ok(true);
        }
        Ok(self.give_times(&key)? > 0)
    }

    /// A run leaves its line before its time has come. The caller writes the run.
    pub(super) fn leave_paced_line(&mut self, run: &Run) -> StoreResult<()> {
        let Some(flow) = run.flow.as_deref() else { return Ok(()) };
        let Some(key) = self.own_line(flow) else { return Ok(()) };
        let mut line = tables::line(&self.read(), &key)?;
        let wakes = line.bell.as_ref().is_some_and(|bell| bell.run == run.id);
        self.step_out_paced(run, &key, &mut line)?;
        // It was to wake the others: one of them does, as its own task's rate has it.
        if wakes {
            self.give_times(&key)?;
        }
        Ok(())
    }

    /// The task's rate may have been raised since it was `before`, or taken away: those who wait by its own key hear of
    /// it. Of keys that payloads make the leader finds them.
    pub fn ease_rate(&mut self, task: &TaskState, before: Option<RateLimit>) -> StoreResult<()> {
        let Some(before) = before.filter(|_| self.cached.globals.level >= Level::PACE) else { return Ok(()) };
        let now = task.flow.as_ref().and_then(|flow| flow.rate.as_ref()).map(|it| it.rate);
        if now.is_none_or(|now| now.apart() < before.rate.apart()) {
            self.emit(Effect::LimitEased);
            self.give_times(&keys::paced_line(self.partition, &task.namespace, &before.key))?;
        }
        Ok(())
    }

    /// Lets those go who are next, as far as their times have come, and has the line woken when the next one comes.
    /// Answers how many went.
    pub(super) fn give_times(&mut self, key: &[u8]) -> StoreResult<u32> {
        let mut done = 0;
        loop {
            let line = tables::line(&self.read(), key)?;
            let Some(first) = line.first else { return Ok(done) };
            let (_, run) = self.next_in_line(key, first)?;
            // The others go with the next entry. One that is too late is given up then, and takes no time with it.
            let may_go = self.filled < FILLED && run.given_up_at().is_none_or(|at| at > self.time);
            let takes_it = matches!(run.lacks(), None | Some(Lack::TimeToKeep)) || self.finds_place(&run)?;
            let comes = if may_go { self.take_time(&run, true, takes_it)? } else { Some(self.time) };
            if let Some(at) = comes {
                self.set_bell(&run, key, line, at);
                return Ok(done);
            }
            self.filled += 1;
            done += 1;
            self.go_on(run, key, line)?;
        }
    }

    /// Has a line woken then, if nothing wakes it before.
    fn set_bell(&mut self, run: &Run, key: &[u8], mut line: Line, at: Timestamp) {
        if line.bell.as_ref().is_some_and(|bell| bell.at <= at) {
            return;
        }
        tables::put_retry_timer(self.overlay, at, run.id, run.token);
        self.emit(Effect::RetryArmed { run: run.id, token: run.token, wake_at: at });
        line.bell = Later(Some(Box::new(Bell { run: run.id, at })));
        tables::put_line(self.overlay, key, &line);
    }

    /// A run has its time.
    fn go_on(&mut self, mut run: Run, key: &[u8], mut line: Line) -> StoreResult<()> {
        if run.lacks().is_some() {
            return self.look_for_place(run);
        }
        self.step_out_paced(&run, key, &mut line)?;
        if let Some(flow) = run.flow.as_mut() {
            flow.is_paced = true;
            flow.gate = if flow.flow.concurrency.is_some() { Gate::Through } else { Gate::Outside };
        }
        let token = self.shared_token();
        self.hand_out(run, token)
    }

    /// A run stands in the line no more, and wakes it no more.
    pub(super) fn step_out_paced(&mut self, run: &Run, key: &[u8], line: &mut Line) -> StoreResult<()> {
        let priority = run.flow.as_ref().map_or(0, |flow| flow.flow.priority);
        self.step_out(key, (priority, run.id), line)?;
        if line.bell.as_ref().is_some_and(|bell| bell.run == run.id) {
            line.bell = Later::default();
        }
        tables::put_line(self.overlay, key, line);
        Ok(())
    }

    /// Where the next free time of a run's key is kept, and the rate. There may be none any more.
    pub(super) fn rate_of(&self, run: &Run) -> StoreResult<Option<(Vec<u8>, Rate)>> {
        let Some(flow) = run.flow.as_deref() else { return Ok(None) };
        let Some(own) = &flow.flow.rate else { return Ok(None) };
        let named = keys::kept(self.partition, Kept::Rate, &flow.namespace, &own.key);
        let rate = self.said_by_now(run, |flow| Some(flow.rate.as_ref()?.rate), |spec| Some(spec.rate_limit?.key))?;
        Ok(rate.map(|rate| (named, rate)))
    }

    /// Whether the next time of a run's key has come, which it `takes` then or leaves to others. Otherwise says when to look
    /// again.
    pub(super) fn take_time(&mut self, run: &Run, has_waited: bool, takes: bool) -> StoreResult<Option<Timestamp>> {
        let Some((named, rate)) = self.rate_of(run)? else { return Ok(None) };
        let (now, apart) = (nanos(self.time), rate.apart());
        let [burst, together, late] = [BURST, TOGETHER, LATE].map(|span| u128::from(span.0) * MILLI);
        let ahead = burst.saturating_sub(apart);
        let last = tables::idempotency(&self.read(), &named)?.map_or(0, |last| last.fingerprint);
        // The next free time, by how far apart they lay when that was said. Where builds before have said it, it
        // stands.
        let (free, lay_apart) = (last & u128::from(u64::MAX), last >> 64);
        let next = if lay_apart == 0 { free } else { free - lay_apart + apart };
        let comes = next.saturating_sub(ahead);
        if comes > now {
            return Ok(Some(instant(comes + together.saturating_sub(apart))));
        }
        if !takes {
            return Ok(None);
        }
        let late = if has_waited { late.saturating_sub(ahead) } else { 0 };
        let time = next.max(now.saturating_sub(late));
        let free = time + apart;
        // Once that has passed, there is nothing to remember.
        let (fingerprint, expires_at) = (free | (apart << 64), instant(free + burst));
        self.keep(named, &IdempotencyRow { fingerprint, expires_at, reply: Reply::Done })?;
        Ok(None)
    }

    /// Gives a run the next free time, even if it is to come: it is this run's, whatever becomes of it. So builds
    /// before [`Level::PACE`] have it. Whether it has come.
    fn give_time_to_come(&mut self, run: &mut Run, named: Vec<u8>, rate: Rate) -> StoreResult<bool> {
        let (now, apart) = (nanos(self.time), rate.apart());
        let known = tables::idempotency(&self.read(), &named)?.map_or(0, |row| row.fingerprint);
        let ahead = (u128::from(BURST.0) * MILLI).saturating_sub(apart);
        let begins_at = instant(now.max(known.saturating_sub(ahead)));
        let free = known.max(now) + apart;
        let row = IdempotencyRow { fingerprint: free, expires_at: instant(free), reply: Reply::Done };
        self.keep(named, &row)?;
        if let Some(flow) = run.flow.as_mut() {
            flow.is_paced = true;
        }
        if begins_at <= self.time {
            return Ok(true);
        }
        (run.state, run.retry_at) = (RunState::Pending, Some(begins_at));
        tables::put_retry_timer(self.overlay, begins_at, run.id, run.token);
        self.emit(Effect::RetryArmed { run: run.id, token: run.token, wake_at: begins_at });
        self.arm_giving_up(run);
        self.announce(run);
        tables::put_live_run(self.overlay, run);
        Ok(false)
    }
}

/// Nanoseconds in a millisecond.
const MILLI: u128 = 1_000_000;

fn nanos(at: Timestamp) -> u128 {
    at.as_millis().max(0) as u128 * MILLI
}

fn instant(nanos: u128) -> Timestamp {
    Timestamp::from_millis(i64::try_from(nanos.div_ceil(MILLI)).unwrap_or(i64::MAX))
}

#[cfg(test)]
#[path = "pace_tests.rs"]
mod tests;
