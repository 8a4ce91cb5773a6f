//! `Claim`, `Beat`, `Complete`: workers take runs, say that they live, and say how it went.
//!
//! An attempt belongs to the worker whose token is the run's, until the log says that its lease has ended. That is the
//! leader's to propose ([`super::attempt`]); until then, what the worker says counts, however late it is. Afterwards it is
//! refused.

use std::collections::BTreeMap;

use campanile_model::api::RetryAsked;
use campanile_model::codec::Later;
use campanile_model::{
    Beat, BeatLine, Beating, Claim, ClaimRow, Claimed, Claiming, Code, Complete, CompleteLine, Completing, Completion,
    Delivery, Lease, Level, Millis, NodeId, Outcome, Reply, Route, Run, RunFlow, RunId, RunState, Stage, TaskId,
    TaskState, Timer, Timestamp, Token, WorkerName, WorkerOrder, limits, read_own_queue,
};
use campanile_seam::{bound, planted, sometimes};

use super::context::{Answer, Apply, reject};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::keys::{Left, TimerKey};
use crate::repeated::told_before;
use crate::tables;

/// Leases by when they end: one timer for all that end together.
type Ending = BTreeMap<Timestamp, Vec<RunId>>;

impl Apply<'_> {
    pub fn claim(&mut self, claim: &Claim) -> Answer {
        let namespace = &claim.worker.namespace;
        self.check_namespace(namespace)?;
        // What there is for this worker alone may have gone meanwhile.
        for queue in claim.queues.iter().filter(|queue| read_own_queue(queue).is_none()) {
            self.check_queue(namespace, queue)?;
        }
        let most = if self.is_overdue(&claim.worker)? { claim.max.min(1) } else { claim.max };
        let mut worker = self.hear(&claim.worker)?;
        self.take_in(&claim.worker, &mut worker, (&claim.about, &claim.queues));
        let (mut claiming, mut ending) = (Claiming::default(), Ending::new());
        let id = claim.id.as_deref().unwrap_or_default();
        if let Some(before) = self.recall_claim(&claim.worker, &worker, id)? {
            claiming.runs = self.still_held(&before, &mut ending)?;
            sometimes!(ClaimAnsweredAgain, !claiming.runs.is_empty());
        }
        if claiming.runs.is_empty() && worker.order == WorkerOrder::Work {
            self.claim_anew(claim, most, &mut claiming, &mut ending)?;
            // Builds before this level forget those without an id.
            let is_remembered = claim.id.is_some() || self.cached.globals.level >= Level::ACCOUNTS;
            if !claiming.runs.is_empty() && is_remembered {
                self.remember_claim(&claim.worker, &mut worker, id, &claiming.runs);
            }
        }
        self.arm_leases(ending);
        self.put_worker(&claim.worker, &worker);
        Ok(Reply::Claimed(claiming))
    }

    fn claim_anew(&mut self, claim: &Claim, max: u32, claiming: &mut Claiming, ending: &mut Ending) -> StoreResult<()> {
        for queue in &claim.queues {
            let most = u64::from(max) - claiming.runs.len() as u64;
            if most == 0 {
                break;
            }
            let is_anothers = read_own_queue(queue).is_some_and(|(_, worker)| worker != claim.worker.name);
            if is_anothers {
                continue;
            }
            let from = (claim.worker.namespace.as_str(), queue.as_str());
            let (runs, again_in) = self.take_next(from, &claim.about.labels, most)?;
            claiming.again_in = claiming.again_in.into_iter().chain(again_in).min();
            for (run, id) in tables::live_runs(self.base, &runs)?.into_iter().zip(runs) {
                let run = tables::live_run_over(self.overlay, run, id)?;
                claiming.runs.push(self.lease_out((run, id), claim, ending)?);
            }
        }
        Ok(())
    }

    /// Those of a claim's runs that are its worker's still. The answer may have been lost: their time begins anew, but for that
    /// of a cancel. What it has asked for again and again, and never begun, goes back in the end.
    fn still_held(&mut self, claim: &ClaimRow, ending: &mut Ending) -> StoreResult<Vec<Claimed>> {
        let now = self.time;
        let again_for = Millis(ClaimRow::ASKED_AGAIN * bound!(ConfirmWithin, limits::CONFIRM_WITHIN).0);
        let is_old = claim.since.as_deref().is_some_and(|since| now.since(*since) >= again_for);
        let knows_grace = self.cached.globals.level >= Level::ACCOUNTS;
        let mut held = Vec::new();
        for (id, token) in &claim.runs {
            let run = tables::live_run(&self.read(), *id)?;
            let Some(mut run) = run.filter(|run| run.token == *token && run.lease().is_some()) else { continue };
            let cancelled_by = run.flow.as_ref().and_then(|flow| flow.cancelled_by).filter(|_| knows_grace);
            let ends_by = run.ends_by().into_iter().chain(cancelled_by).min();
            if let Some(work) = &mut run.work
                && let Stage::Leased(lease) = &mut work.stage
                && !lease.confirmed
            {
                if is_old {
                    continue;
                }
                lease.times_out = times_out(now, &work.route, ends_by);
            }
            let claimed = Claimed { run: *id, token: *token, task: run.task, version: run.version };
            // One that was begun may have taken as long as it may meanwhile.
            if self.renew(&mut run, ending) > Millis(0) {
                held.push(claimed);
            }
        }
        Ok(held)
    }

    /// Gives a worker its time again. Answers how long the run is its own.
    fn renew(&mut self, run: &mut Run, ending: &mut Ending) -> Millis {
        let now = self.time;
        let Some(Stage::Leased(lease)) = run.work.as_mut().map(|work| &mut work.stage) else { return Millis(0) };
        let may_be_silent = lease.may_be_silent(bound!(ConfirmWithin, limits::CONFIRM_WITHIN));
        let lasts = lease.renew(now, may_be_silent);
        ending.entry(lease.until).or_default().push(run.id);
        tables::put_live_run(self.overlay, run);
        lasts
    }

    /// Starts the next attempt of a run that was taken out of its queue.
    fn lease_out(
        &mut self,
        (run, id): (Option<Run>, RunId),
        claim: &Claim,
        ending: &mut Ending,
    ) -> StoreResult<Claimed> {
        let missing = || crate::StoreError::Corrupt(format!("run {id} waits in a queue and is not live"));
        let mut run = run.ok_or_else(missing)?;
        let token = Token::at(self.next_place());
        assert!(token > run.token, "run {id} has token {} and is given {token}", run.token);
        let ends_by = run.ends_by();
        let work = run.work.as_mut().expect("what waits in a queue is for workers");
        let lost_after = self.lost_after(&work.route);
        let period = claim.lease.min(lost_after);
        let times_out = times_out(self.time, &work.route, ends_by);
        let waited_since = if let Stage::Waiting { since } = work.stage { since } else { self.time };
        let (worker, renewed_at, until) = (claim.worker.name.clone(), self.time, self.time);
        // A node has begun when it has claimed; others say so with their first beat.
        let (confirmed, progress) = (work.route.queue.starts_with('@'), None);
        work.stage =
            Stage::Leased(Lease { worker, period, renewed_at, until, times_out, confirmed, progress, waited_since });
        run.state = RunState::Running;
        run.attempt += 1;
        (run.token, run.owner, run.epoch) = (token, NodeId::default(), 0);
        self.announce(&run);
        self.renew(&mut run, ending);
        Ok(Claimed { run: id, token, task: run.task, version: run.version })
    }

    /// Nobody led who could hear the worker: it gets the time again that it had.
    pub fn extend_lease(&mut self, mut run: Run) {
        sometimes!(LeaseExtended);
        let mut ending = Ending::new();
        self.renew(&mut run, &mut ending);
        self.arm_leases(ending);
    }

    /// Its worker is to end a run by then, and loses it otherwise.
    pub fn end_lease_by(&mut self, run: &mut Run, by: Timestamp) {
        if let Some(flow) = run.flow.as_mut() {
            flow.cancelled_by = Some(by);
        } else {
            let namespace = run.work.as_ref().map(|work| work.route.namespace.clone()).unwrap_or_default();
            run.flow = Later(Some(Box::new(RunFlow { namespace, cancelled_by: Some(by), ..RunFlow::default() })));
        }
        let Some(Stage::Leased(lease)) = run.work.as_mut().map(|work| &mut work.stage) else { return };
        lease.end_by(by);
        let (until, worker) = (lease.until, lease.worker.clone());
        let namespace = run.work.as_ref().map(|work| work.route.namespace.clone()).unwrap_or_default();
        self.arm_leases([(until, vec![run.id])].into());
        tables::put_live_run(self.overlay, run);
        let worker = WorkerName { namespace, name: worker };
        self.emit(Effect::WorkCancelled { worker, run: run.id, token: run.token });
    }

    pub fn arm_leases(&mut self, ending: Ending) {
        for (wake_at, runs) in ending {
            let place = self.next_place();
            tables::put_lease_timer(self.overlay, TimerKey { wake_at, timer: Timer::Leases(place) }, runs);
            self.emit(Effect::LeasesArmed { place, wake_at });
        }
    }

    pub fn beat(&mut self, beat: &Beat) -> Answer {
        self.check_namespace(&beat.worker.namespace)?;
        self.note_worker(&beat.worker)?;
        let mut ending = Ending::new();
        let lines = beat.lines.iter().map(|line| self.beat_line(line, &beat.worker, &mut ending));
        let lines = lines.collect::<StoreResult<_>>()?;
        self.arm_leases(ending);
        Ok(Reply::Beaten { lines })
    }

    fn beat_line(&mut self, line: &BeatLine, by: &WorkerName, ending: &mut Ending) -> StoreResult<Beating> {
        let Some(mut run) = tables::live_run(&self.read(), line.run)? else {
            let ended = tables::finished_run(&self.read(), line.run)?;
            let is_its = |run: &Run| run.token == line.token;
            let ended = ended.filter(|run| is_its(run) && self.is_of(run, by));
            return Ok(ended.map_or(Beating::Lost, |run| Beating::Ended(run.state)));
        };
        let is_held = self.is_held(&run, line.token, by);
        if let Some(checkpoint) = line.checkpoint.as_ref().filter(|_| is_held) {
            tables::put_left(self.overlay, run.id, Left::Checkpoint, checkpoint);
        }
        if !is_held {
            return Ok(Beating::Lost);
        }
        if let Some(work) = &mut run.work {
            work.checkpoint |= line.checkpoint.is_some();
            if let Stage::Leased(lease) = &mut work.stage {
                lease.confirmed = true;
                lease.progress = line.progress.or(lease.progress);
            }
        }
        let lasts = self.renew(&mut run, ending);
        let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        Ok(if is_cancelled { Beating::ToStop(lasts) } else { Beating::Leased(lasts) })
    }

    pub fn complete(&mut self, complete: &Complete) -> Answer {
        self.check_namespace(&complete.worker.namespace)?;
        for CompleteLine { run, token, result } in &complete.lines {
            // What follows a failure is the leader's to say, by the run as it is.
            if matches!(result, Completion::Failed { prepared: None, .. })
                && tables::live_run(&self.read(), *run)?.is_some_and(|run| self.is_held(&run, *token, &complete.worker))
            {
                return reject(Code::Conflict, format!("run {run} was claimed while its end was prepared"));
            }
        }
        let runs: Vec<RunId> = complete.lines.iter().map(|line| line.run).collect();
        let runs = tables::live_runs(self.base, &runs)?;
        // Most of them end with it, which is their tasks' business.
        let tasks: Vec<TaskId> = runs.iter().flatten().map(|run| run.task).collect();
        let mut tasks = tables::tasks(self.base, &tasks)?.into_iter();
        let mut lines = Vec::with_capacity(complete.lines.len());
        for (line, run) in complete.lines.iter().zip(runs) {
            let task = run.as_ref().and_then(|_| tasks.next()).flatten();
            lines.push(self.complete_line(line, (run, task), &complete.worker)?);
        }
        Ok(Reply::Completed { lines })
    }

    /// The run and its task are as they were before this batch.
    fn complete_line(
        &mut self,
        line: &CompleteLine,
        (run, task): (Option<Run>, Option<TaskState>),
        by: &WorkerName,
    ) -> Answer<Completing> {
        let live = tables::live_run_over(self.overlay, run, line.run)?;
        let Some(mut run) = live.clone().filter(|run| self.is_held(run, line.token, by)) else {
            let known = match live {
                Some(run) => Some(run),
                None => tables::finished_run(&self.read(), line.run)?,
            };
            return Ok(match known.filter(|run| self.is_of(run, by)) {
                Some(known) => told_before(&self.read(), &known, line)?,
                None => Completing::Lost,
            });
        };
        if line.result.gives_back() && self.cached.globals.level >= Level::PACE {
            let released = Some(line.token);
            run.work.iter_mut().for_each(|work| work.released = released);
        }
        let state = match &line.result {
            Completion::Released | Completion::Declined
                if run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some()) =>
            {
                let task = tables::known_task(&self.read(), run.task)?;
                let run = self.cancel(run, &task.namespace)?;
                self.tell(task, &run, false)?;
                run.state
            }
            Completion::Released if self.is_begun_for_good(&run)? => {
                let error = "its worker gave it back after it had begun, and it is delivered at most once";
                self.conclude(run, task, Outcome::Failed, None, error.to_owned())?
            }
            Completion::Released | Completion::Declined => {
                let is_begun = line.result == Completion::Released && self.is_begun(&run);
                run.work.iter_mut().for_each(|work| work.begun |= is_begun);
                self.give_back(run)?;
                RunState::Pending
            }
            Completion::Succeeded { output } => {
                if let Some(output) = output.as_ref() {
                    tables::put_left(self.overlay, run.id, Left::Output, output);
                }
                self.conclude(run, task, Outcome::Succeeded, None, String::new())?
            }
            Completion::Failed { error, retry, prepared } => {
                let left = if *retry == RetryAsked::Elsewhere { self.pass_on(run)? } else { Some(run) };
                match left {
                    Some(run) => self.conclude(run, task, prepared.unwrap_or(Outcome::Failed), None, error.clone())?,
                    None => RunState::Pending,
                }
            }
        };
        Ok(Completing::Taken(state))
    }

    /// Whether the worker that has a run has begun with it. What a node gives back it has not begun. Builds before this level did
    /// not ask.
    fn is_begun(&self, run: &Run) -> bool {
        let is_confirmed = run.node().is_none() && run.lease().is_some_and(|lease| lease.confirmed);
        is_confirmed && self.cached.globals.level >= Level::ACCOUNTS
    }

    /// Whether nobody else may begin with it.
    fn is_begun_for_good(&self, run: &Run) -> StoreResult<bool> {
        if !self.is_begun(run) {
            return Ok(false);
        }
        let spec = tables::spec(&self.read(), run.task, run.version)?;
        Ok(spec.is_some_and(|spec| spec.delivery == Delivery::AtMostOnce))
    }

    /// Whether an attempt is this worker's now. No two attempts share a token, but tokens can be guessed: a caller has to know the name
    /// of the worker, too.
    fn is_held(&self, run: &Run, token: Token, by: &WorkerName) -> bool {
        let is_current = run.token == token || planted!(StaleWorkerHeard);
        let is_named = |lease: &Lease| lease.worker == by.name || !self.is_callers;
        is_current && run.lease().is_some_and(is_named) && self.is_of(run, by)
    }

    /// Whether the run is of the worker's namespace. What nodes do is no caller's.
    fn is_of(&self, run: &Run, by: &WorkerName) -> bool {
        let work = run.work.as_ref().filter(|work| work.route.namespace == by.namespace);
        work.is_some_and(|work| !self.is_callers || !work.route.queue.starts_with('@'))
    }

    /// A worker gives a run back, or never knew of it: its attempt does not count.
    pub fn give_back(&mut self, mut run: Run) -> StoreResult<()> {
        let since = run.lease().map_or(self.time, |lease| lease.waited_since);
        self.undo_attempt(&mut run)?;
        self.enqueue(&mut run, since);
        tables::put_live_run(self.overlay, &run);
        Ok(())
    }

    /// A worker has claimed a run and sent no heartbeat. The run goes back to its queue, after a delay if that keeps
    /// happening: a worker that does the work and never sends a heartbeat would otherwise repeat it without a pause.
    pub fn return_unconfirmed(&mut self, mut run: Run) -> StoreResult<()> {
        let Some(work) = run.work.as_mut().filter(|_| self.level() >= Level::V16) else { return self.give_back(run) };
        work.returns = work.returns.saturating_add(1);
        let delay = work.return_delay();
        if delay == Millis(0) {
            return self.give_back(run);
        }
        self.undo_attempt(&mut run)?;
        // `start_by` counts again, because the run has not begun.
        self.arm_giving_up(&run);
        self.wait_for_attempt(run, RunState::Pending, delay)
    }

    fn undo_attempt(&mut self, run: &mut Run) -> StoreResult<()> {
        self.leave_queue(run)?;
        run.attempt -= 1;
        // Of the attempt before, if there was one: no token is given twice, so the one that is gone stays refused.
        run.token = run.attempts.last().map_or(Token::default(), |last| last.token);
        run.state = RunState::Pending;
        Ok(())
    }
}

/// When an attempt that begins now has taken as long as it may, or its run has.
fn times_out(now: Timestamp, route: &Route, ends_by: Option<Timestamp>) -> Timestamp {
    let of_attempt = now.saturating_add(route.timeout);
    ends_by.map_or(of_attempt, |ends_by| of_attempt.min(ends_by))
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod lease_tests;
#[cfg(test)]
#[path = "work_tests.rs"]
mod tests;
