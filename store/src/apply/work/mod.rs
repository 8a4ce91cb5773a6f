//! The worker protocol: claims, heartbeats and completions.
//!
//! An attempt belongs to the worker that holds the run's fencing token, until the log records the end of the lease.
//! Only the leader proposes that end ([`super::runs::attempts`]). Before it, the worker's reports are accepted however late
//! they are. After it, they are rejected.

use std::collections::BTreeMap;

use campanile_model::api::RetryAsked;
use campanile_model::codec::Trailing;
use campanile_model::{
    AttemptStart, Beat, Claim, ClaimReply, ClaimRow, Code, Complete, CompleteItem, CompleteReply, Completion,
    DURABLE_LABEL, Delivery, HeartbeatItem, HeartbeatReply, Json, Lease, LeasedRun, Millis, NodeId, Outcome,
    QueueBinding, QueueStage, Reply, Rule, Run, RunId, RunPolicyState, RunState, TaskId, TaskState, Timer, Timestamp,
    Token, WorkState, WorkerName, limits, parse_private_queue,
};
use campanile_seam::{knob, planted, sometimes};

use super::context::{Apply, ApplyResult, reject};
use crate::apply::runs::{AttemptReport, BreakerEvent};
use crate::attempt_error::AttemptError;
use crate::duplicate_completion::reply;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob, TimerKey};
use ahead::{Definitions, Room};
use queues::Dequeued;
use unreadable::{LiveWorkers, take_refusals};

/// Leased runs grouped by expiry time, so that leases that expire together share one timer.
type LeaseExpiries = BTreeMap<Timestamp, Vec<RunId>>;

impl Apply<'_> {
    pub fn handle_claim(&mut self, claim: &Claim) -> ApplyResult {
        let namespace = &claim.worker.namespace;
        self.check_namespace(namespace)?;
        // A private queue is deleted whenever it is empty, so a missing one is no error.
        for queue in claim.queues.iter().filter(|queue| parse_private_queue(queue).is_none()) {
            self.check_queue(namespace, queue)?;
        }
        let room = if self.is_suspect_with_leases(&claim.worker)? {
            Room { free: claim.max.min(1).into(), ahead: 0 }
        } else {
            Room { free: claim.max.into(), ahead: claim.ahead.into() }
        };
        let mut worker = self.touch_worker(&claim.worker)?;
        self.update_worker(&claim.worker, &mut worker, &claim.about, &claim.queues);
        let mut reply = ClaimReply::default();
        let mut expiries = LeaseExpiries::new();
        let id = claim.id.as_deref().unwrap_or_default();
        if let Some(previous) = self.stored_claim(&claim.worker, &worker, id)? {
            reply.runs = self.replay_claim(&previous, &mut expiries)?;
            sometimes!(ClaimAnsweredAgain, !reply.runs.is_empty());
        }
        if reply.runs.is_empty() && claim.queues.iter().all(|queue| worker.may_claim_from(queue)) {
            self.claim_new_runs(claim, room, &mut reply, &mut expiries)?;
            if !reply.runs.is_empty() {
                self.store_claim(&claim.worker, &mut worker, id, &reply.runs);
                machines::note_last_runs(&mut worker, &reply.runs);
            }
        }
        self.arm_leases(expiries);
        self.put_worker(&claim.worker, &worker);
        Ok(Reply::Claimed(reply))
    }

    fn claim_new_runs(
        &mut self,
        claim: &Claim,
        room: Room,
        reply: &mut ClaimReply,
        expiries: &mut LeaseExpiries,
    ) -> StoreResult<()> {
        let mut definitions = Definitions::default();
        let mut has_found_runs = false;
        for queue in &claim.queues {
            let mut remaining = room.after(reply.runs.len() as u64);
            if has_found_runs {
                // A run of a later queue must not take the next free slot from those of an earlier one.
                remaining.ahead = 0;
            }
            if remaining.total() == 0 {
                break;
            }
            let is_other_workers_queue =
                parse_private_queue(queue).is_some_and(|(_, worker)| worker != claim.worker.name);
            if is_other_workers_queue {
                continue;
            }
            let Dequeued { runs, retry_in, had_claimable } =
                self.dequeue_for_claim(claim, queue, remaining, &mut definitions)?;
            has_found_runs |= had_claimable;
            reply.again_in = reply.again_in.into_iter().chain(retry_in).min();
            let full_count = reply.runs.len() + runs.len();
            for (run, id) in schema::live_runs(self.base, &runs)?.into_iter().zip(runs) {
                let run = schema::overlaid_live_run(self.overlay, run, id)?;
                // A run that was delayed is queued under its turn.
                let mut run = run.map_or_else(|| schema::required_live_run(&self.read(), id), Ok)?;
                self.leave_lines(&mut run)?;
                if self.is_closed(&run)? {
                    self.free_lease_slot(&claim.worker.namespace, parse_private_queue(queue).map_or(queue, |it| it.0));
                    self.hold_for_deletion(run)?;
                    continue;
                }
                if self.is_held_by_breaker(&run)? {
                    self.free_lease_slot(&claim.worker.namespace, parse_private_queue(queue).map_or(queue, |it| it.0));
                    self.hold_for_breaker(run)?;
                    continue;
                }
                if let Some(mut run) = self.admit_suspect(run, &claim.worker)? {
                    run.details.may_send_steps = self.may_send_steps(claim, &run, &mut definitions)?;
                    let confirms = claim.confirm && self.can_spare_attempt(&run, &mut definitions)?;
                    self.note_attempt_start(&mut run)?;
                    self.set_live_state(&mut run, RunState::Running)?;
                    reply.runs.push(self.grant_lease(run, claim, confirms, expiries));
                }
            }
            if reply.runs.len() < full_count {
                // A run that was put off has taken the place of one behind it.
                reply.again_in = Some(Millis(0));
            }
        }
        Ok(())
    }

    /// Whether a claim gives the run to a durable handler that can store its steps.
    fn may_send_steps(&self, claim: &Claim, run: &Run, definitions: &mut Definitions) -> StoreResult<bool> {
        if !claim.about.labels.contains_key(DURABLE_LABEL) || run.is_in_doubt_as_job() {
            return Ok(false);
        }
        definitions.is_function(self, run)
    }

    /// Answers a repeated claim with the runs that the worker still holds. The first reply may have been lost, so
    /// leases are renewed and unconfirmed attempts restart their timeout, though never past a cancel deadline. Once the
    /// claim is old, unconfirmed runs are left out, so that they eventually return to the queue.
    fn replay_claim(&mut self, claim: &ClaimRow, expiries: &mut LeaseExpiries) -> StoreResult<Vec<LeasedRun>> {
        let now = self.time;
        let replay_window = Millis(ClaimRow::REPEAT_WINDOW_FACTOR * knob!(ConfirmWithin, limits::CONFIRM_WITHIN).0);
        let is_old = claim.since.as_deref().is_some_and(|since| now.since(*since) >= replay_window);
        let mut held = Vec::new();
        for (id, token) in &claim.runs {
            let run = schema::live_run(&self.read(), *id)?;
            let Some(mut run) = run.filter(|run| run.token == *token && run.lease().is_some()) else { continue };
            let cancelled_by = run.flow.as_ref().and_then(|flow| flow.cancelled_by);
            let deadline = run.ends_by().into_iter().chain(cancelled_by).min();
            let grace = run.details.grace;
            if let Some(work) = &mut run.work
                && let QueueStage::Leased(lease) = &mut work.stage
                && !lease.confirmed
            {
                if is_old {
                    continue;
                }
                lease.times_out = attempt_deadline(now.saturating_add(grace), &work.route, deadline);
            }
            let claimed = LeasedRun { run: *id, token: *token, task: run.task, version: run.version };
            // A confirmed attempt may have timed out in the meantime.
            if self.renew_lease(&mut run, expiries) > Millis(0) {
                held.push(claimed);
            }
        }
        Ok(held)
    }

    /// Renews a run's lease and writes the run. Returns the remaining duration of the lease.
    fn renew_lease(&mut self, run: &mut Run, expiries: &mut LeaseExpiries) -> Millis {
        let now = self.time;
        let Some(QueueStage::Leased(lease)) = run.work.as_mut().map(|work| &mut work.stage) else { return Millis(0) };
        let max_silence = lease.max_silence(knob!(ConfirmWithin, limits::CONFIRM_WITHIN));
        let duration = lease.renew(now, max_silence);
        expiries.entry(lease.until).or_default().push(run.id);
        schema::put_live_run(self.overlay, run);
        duration
    }

    /// Leases a dequeued run to the claiming worker, which starts its next attempt.
    fn grant_lease(&mut self, mut run: Run, claim: &Claim, confirms: bool, expiries: &mut LeaseExpiries) -> LeasedRun {
        let id = run.id;
        let token = Token::at(self.next_log_position());
        assert!(token > run.token, "the token of run {id} must increase: it has {} and got {token}", run.token);
        let deadline = run.ends_by();
        let grace = claim.about.grace();
        run.details.grace = grace;
        let work = run.work.as_mut().expect("a queued run is for workers");
        let lost_after = self.lost_after(&work.route);
        let period = claim.lease.min(lost_after);
        let times_out = attempt_deadline(self.time.saturating_add(grace), &work.route, deadline);
        let waited_since = if let QueueStage::Waiting { since } = work.stage { since } else { self.time };
        let worker = claim.worker.name.clone();
        let renewed_at = self.time;
        let until = self.time;
        // A node's claim always confirms the lease. Otherwise the first heartbeat does, if the claim has not.
        let confirmed = confirms || work.route.queue.starts_with('@');
        let progress = None;
        work.stage = QueueStage::Leased(Lease {
            worker,
            period,
            renewed_at,
            until,
            times_out,
            confirmed,
            progress,
            waited_since,
        });
        run.attempt += 1;
        if self.level().has(Rule::Machines) {
            if run.details.starts.len() >= limits::START_HISTORY {
                run.details.starts.remove(1);
            }
            run.details.starts.push(AttemptStart::new(run.attempt, claim.worker.name.clone(), self.time));
        }
        run.token = token;
        run.owner = NodeId::default();
        run.epoch = 0;
        self.emit_run_changed(&run);
        self.renew_lease(&mut run, expiries);
        LeasedRun { run: id, token, task: run.task, version: run.version }
    }

    /// Renews a lease because there was no leader to receive the worker's heartbeats.
    pub fn extend_lease(&mut self, mut run: Run) {
        sometimes!(LeaseExtended);
        let mut expiries = LeaseExpiries::new();
        self.renew_lease(&mut run, &mut expiries);
        self.arm_leases(expiries);
    }

    /// Cancels a leased run with a grace period: the worker must end it by `deadline`, or loses the lease.
    pub fn end_lease_by(&mut self, run: &mut Run, deadline: Timestamp) {
        if let Some(flow) = run.flow.as_mut() {
            flow.cancelled_by = Some(deadline);
        } else {
            let namespace = run.work.as_ref().map(|work| work.route.namespace.clone()).unwrap_or_default();
            run.flow = Trailing(Some(Box::new(RunPolicyState {
                namespace,
                cancelled_by: Some(deadline),
                ..RunPolicyState::default()
            })));
        }
        let Some(QueueStage::Leased(lease)) = run.work.as_mut().map(|work| &mut work.stage) else { return };
        lease.end_by(deadline);
        let until = lease.until;
        let worker = lease.worker.clone();
        let namespace = run.work.as_ref().map(|work| work.route.namespace.clone()).unwrap_or_default();
        self.arm_leases([(until, vec![run.id])].into());
        schema::put_live_run(self.overlay, run);
        let worker = WorkerName { namespace, name: worker };
        self.emit(Effect::WorkCancelled { worker, run: run.id, token: run.token });
    }

    pub fn arm_leases(&mut self, expiries: LeaseExpiries) {
        for (wake_at, runs) in expiries {
            let place = self.next_log_position();
            schema::put_lease_timer(self.overlay, TimerKey { wake_at, timer: Timer::Leases(place) }, runs);
            self.emit(Effect::LeasesArmed { position: place, wake_at });
        }
    }

    pub fn handle_beat(&mut self, heartbeat: &Beat) -> ApplyResult {
        self.check_namespace(&heartbeat.worker.namespace)?;
        self.touch_worker_if_stale(&heartbeat.worker)?;
        let mut expiries = LeaseExpiries::new();
        let results =
            heartbeat.lines.iter().map(|item| self.apply_heartbeat_item(item, &heartbeat.worker, &mut expiries));
        let results = results.collect::<StoreResult<_>>()?;
        self.arm_leases(expiries);
        Ok(Reply::Beaten { lines: results })
    }

    fn apply_heartbeat_item(
        &mut self,
        item: &HeartbeatItem,
        worker: &WorkerName,
        expiries: &mut LeaseExpiries,
    ) -> StoreResult<HeartbeatReply> {
        let Some(mut run) = schema::live_run(&self.read(), item.run)? else {
            let ended = schema::finished_run(&self.read(), item.run)?;
            let has_token = |run: &Run| run.token == item.token;
            let ended = ended.filter(|run| has_token(run) && self.is_visible_to_worker(run, worker));
            return Ok(ended.map_or(HeartbeatReply::Lost, |run| HeartbeatReply::Ended(run.state)));
        };
        let is_held = self.holds_lease(&run, item.token, worker);
        if let Some(checkpoint) = item.checkpoint.as_ref().filter(|_| is_held) {
            schema::put_run_blob(self.overlay, run.id, RunBlob::Checkpoint, checkpoint);
        }
        if !is_held {
            return Ok(HeartbeatReply::Lost);
        }
        if let Some(work) = &mut run.work {
            work.checkpoint |= item.checkpoint.is_some();
            if let QueueStage::Leased(lease) = &mut work.stage {
                lease.confirmed = true;
            }
        }
        self.store_progress(&mut run, item.progress, item.progress_data.as_ref());
        let duration = self.renew_lease(&mut run, expiries);
        Ok(match run.is_stopping() {
            true if run.details.has_no_grace => HeartbeatReply::ToStopNow(duration),
            true => HeartbeatReply::ToStop(duration),
            false => HeartbeatReply::Leased(duration),
        })
    }

    /// Records what a worker reports of the progress of a run that it holds. The caller writes the run.
    fn store_progress(&mut self, run: &mut Run, progress: Option<u16>, data: Option<&Json>) {
        if self.level().has(Rule::StoredProgress) {
            run.details.progress = progress.or(run.progress());
        } else if let Some(QueueStage::Leased(lease)) = run.work.as_mut().map(|work| &mut work.stage) {
            lease.progress = progress.or(lease.progress);
        }
        if let Some(data) = data {
            run.details.has_progress_data = true;
            schema::put_run_blob(self.overlay, run.id, RunBlob::Progress, data);
        }
    }

    pub fn handle_complete(&mut self, complete: &Complete) -> ApplyResult {
        self.check_namespace(&complete.worker.namespace)?;
        for CompleteItem { run, token, result, .. } in &complete.lines {
            // The leader prepares the retry decision of a failure. It is missing if the leader did not see this lease
            // yet.
            if matches!(result, Completion::Failed { prepared: None, .. })
                && schema::live_run(&self.read(), *run)?
                    .is_some_and(|run| self.holds_lease(&run, *token, &complete.worker))
            {
                return reject(
                    Code::Conflict,
                    format!("run {run} was claimed while its completion was being prepared; try again"),
                );
            }
        }
        let runs: Vec<RunId> = complete.lines.iter().map(|item| item.run).collect();
        let runs = schema::live_runs(self.base, &runs)?;
        // Most completions end their run and update its task, so read the tasks in one batch.
        let tasks: Vec<TaskId> = runs.iter().flatten().map(|run| run.task).collect();
        let mut tasks = schema::tasks(self.base, &tasks)?.into_iter();
        let mut results = Vec::with_capacity(complete.lines.len());
        let is_unreadable = |item: &CompleteItem| item.result.is_unreadable();
        let workers = if complete.lines.iter().any(is_unreadable) {
            self.live_workers(&complete.worker.namespace)?
        } else {
            None
        };
        for (item, run) in complete.lines.iter().zip(runs) {
            let task = run.as_ref().and_then(|_| tasks.next()).flatten();
            results.push(self.apply_completion_item(item, run, task, &complete.worker, &workers)?);
        }
        Ok(Reply::Completed { lines: results })
    }

    /// Applies one completion. `run` and `task` were read from the database, without the pending batch's writes.
    fn apply_completion_item(
        &mut self,
        item: &CompleteItem,
        run: Option<Run>,
        task: Option<TaskState>,
        worker: &WorkerName,
        workers: &LiveWorkers,
    ) -> ApplyResult<CompleteReply> {
        let mut live = schema::overlaid_live_run(self.overlay, run, item.run)?;
        let Some(mut run) = live.take_if(|run| self.holds_lease(run, item.token, worker)) else {
            return self.complete_without_lease(item, live, worker);
        };
        if matches!(item.result, Completion::Succeeded { .. })
            && !run.details.has_no_grace
            && crate::chains::Chains(&self.read()).has_open_steps(&run)?
        {
            return Ok(CompleteReply::HasOpenSteps);
        }
        self.store_progress(&mut run, item.progress, item.progress_data.as_ref());
        if item.result.gives_back() {
            let released = Some(item.token);
            run.work.iter_mut().for_each(|work| work.released = released);
        }
        let is_declined = matches!(item.result, Completion::Declined | Completion::Unhandled);
        // A handler may return early because it was cancelled, so its result shows only that it has stopped.
        if run.details.has_no_grace {
            if !is_declined {
                self.note_interruption(&mut run)?;
            }
            return Ok(CompleteReply::Taken(self.end_run_after_stop(run)?));
        }
        // Any worker that has started the run could read its payload.
        let refusals = if is_declined { None } else { take_refusals(&mut run) };
        if item.result.is_unreadable()
            && let least_wait = self.least_unreadable_wait(&run)?
            && let Some(delay) = self.refuse_payload(&mut run, refusals, worker, workers, least_wait)
        {
            self.requeue_after(run, delay)?;
            return Ok(CompleteReply::Taken(RunState::Pending));
        }
        if let Some(event) = breaker_event(item) {
            self.note_attempt_end(&run, event)?;
        }
        let state = match &item.result {
            Completion::Released | Completion::Declined | Completion::Postponed(_) | Completion::Unhandled
                if run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some()) =>
            {
                if !is_declined && (run.node().is_some() || self.has_worker_started(&run)) {
                    self.note_interruption(&mut run)?;
                }
                self.end_run_after_stop(run)?
            }
            Completion::Released | Completion::Postponed(_) if self.is_started_at_most_once(&run)? => {
                self.set_work_state(&mut run, WorkState::InDoubt);
                let error = self.error_text(AttemptError::ReleasedAfterStart);
                self.finish_attempt(run, task, Outcome::Failed, AttemptReport::error(error))?
            }
            Completion::Released | Completion::Declined | Completion::Postponed(_) | Completion::Unhandled => {
                self.take_back_run(run, item, worker, is_declined)?;
                RunState::Pending
            }
            Completion::Succeeded { output } => {
                if let Some(output) = output.as_ref() {
                    schema::put_run_blob(self.overlay, run.id, RunBlob::Output, output);
                }
                if let Some(count) = self.note_untaken_messages(&run)? {
                    self.finish_attempt(run, None, Outcome::Succeeded, AttemptReport::default())?;
                    return Ok(CompleteReply::LeftMessages(count));
                }
                self.finish_attempt(run, task, Outcome::Succeeded, AttemptReport::default())?
            }
            Completion::Failed { error, retry, prepared } => {
                self.fail_as_reported(run, task, item, error, *retry, *prepared)?
            }
        };
        Ok(CompleteReply::Taken(state))
    }

    /// Applies a completion from a worker that does not hold the run's lease. `live` is the run, unless it has ended.
    fn complete_without_lease(
        &mut self,
        item: &CompleteItem,
        live: Option<Run>,
        worker: &WorkerName,
    ) -> ApplyResult<CompleteReply> {
        let stored = match live {
            Some(run) => Some(run),
            None => schema::finished_run(&self.read(), item.run)?,
        };
        Ok(match stored.filter(|run| self.is_visible_to_worker(run, worker)) {
            Some(stored) if item.is_late_result(&stored, &worker.name) => {
                let state = stored.state;
                self.take_late_result(stored, item, worker)?;
                CompleteReply::Taken(state)
            }
            Some(stored) => reply(&self.read(), &stored, item)?,
            None => CompleteReply::Lost,
        })
    }

    /// Requeues a run that its worker has given back, without counting an attempt.
    fn take_back_run(
        &mut self,
        mut run: Run,
        item: &CompleteItem,
        worker: &WorkerName,
        is_declined: bool,
    ) -> ApplyResult<()> {
        let is_from_handler =
            run.node().is_some() && item.result.delay().is_some() && self.level().has(Rule::HandlersAsWorkers);
        let has_stored_steps = run.details.journal.is_some() && run.work.as_ref().is_some_and(|work| work.begun);
        let has_started = is_from_handler || (!is_declined && (self.has_worker_started(&run) || has_stored_steps));
        run.work.iter_mut().for_each(|work| work.begun |= has_started);
        run.details.starts.last_mut().into_iter().for_each(|start| start.released = has_started);
        if has_started {
            self.keep_for_durable_handlers(&mut run);
            self.note_interruption(&mut run)?;
        }
        if has_started && self.level().has(Rule::CrashLoopGuard) {
            let restarts = run.details.restarts_of(run.attempt).saturating_add(1);
            run.details.restarts = Some((run.attempt, restarts));
        }
        let delay = match item.result {
            Completion::Unhandled if !self.exclude_handlers(&mut run, worker)? => limits::UNHANDLED_DELAY,
            _ => item.result.delay().unwrap_or_default(),
        };
        // A run that cannot start again by its deadline ends just after it.
        let left = run.ends_by().map_or(Millis(u64::MAX), |deadline| Millis(deadline.since(self.time).0 + 1));
        self.requeue_after(run, delay.min(left))?;
        Ok(())
    }

    /// Ends an attempt that its worker reports as failed, unless the run moves to another node.
    fn fail_as_reported(
        &mut self,
        mut run: Run,
        task: Option<TaskState>,
        item: &CompleteItem,
        error: &str,
        retry: RetryAsked,
        prepared: Option<Outcome>,
    ) -> ApplyResult<RunState> {
        self.store_failure_texts(&mut run, item);
        // A function that cannot read its payload has not reached its stored steps.
        if retry == RetryAsked::Never || (retry == RetryAsked::Unreadable && run.details.journal.is_none()) {
            self.set_work_state(&mut run, WorkState::Refused);
        }
        let not_reassigned = if retry == RetryAsked::Elsewhere { self.reassign_unrunnable(run)? } else { Some(run) };
        let Some(run) = not_reassigned else { return Ok(RunState::Pending) };
        let report = AttemptReport { status: None, error: error.to_owned(), failure: self.reported_failure(item) };
        self.finish_attempt(run, task, prepared.unwrap_or(Outcome::Failed), report)
    }

    /// Stores the stack trace and the end of the log that a worker has sent with a failure.
    fn store_failure_texts(&mut self, run: &mut Run, item: &CompleteItem) {
        let mut store = |kind, text: &Option<String>| {
            let text = text.as_deref().map(|text| Json::from_value(&text.into()));
            text.inspect(|text| schema::put_run_blob(self.overlay, run.id, kind, text)).is_some()
        };
        let has_stack = store(RunBlob::Stack, &item.stack);
        let has_output_tail = store(RunBlob::OutputTail, &item.output_tail);
        run.details.has_stack |= has_stack;
        run.details.has_output_tail |= has_output_tail;
    }

    fn end_run_after_stop(&mut self, run: Run) -> ApplyResult<RunState> {
        let task = schema::required_task(&self.read(), run.task)?;
        let run = self.end_stopped_run(run, &task.namespace)?;
        self.on_run_ended(task, &run, false)?;
        Ok(run.state)
    }

    /// Whether the worker has started the run, which its first heartbeat shows. A node releases a run that it has
    /// started only with a delay, and only if it may start again.
    fn has_worker_started(&self, run: &Run) -> bool {
        run.node().is_none() && run.lease().is_some_and(|lease| lease.confirmed)
    }

    /// Whether the worker has started an at-most-once run, which no other worker may then start.
    fn is_started_at_most_once(&self, run: &Run) -> StoreResult<bool> {
        if !self.has_worker_started(run) {
            return Ok(false);
        }
        let spec = crate::lookups::run_spec(&self.read(), run.definition_key())?;
        Ok(spec.is_some_and(|spec| spec.delivery == Delivery::AtMostOnce))
    }

    /// Whether this worker holds the run's current lease. Tokens are unique but can be guessed, so an external caller
    /// must also give the worker's name.
    pub fn holds_lease(&self, run: &Run, token: Token, worker: &WorkerName) -> bool {
        let is_current = run.token == token || planted!(StaleWorkerAccepted);
        let name_matches = |lease: &Lease| lease.worker == worker.name || !self.is_external;
        is_current && run.lease().is_some_and(name_matches) && self.is_visible_to_worker(run, worker)
    }

    /// Whether the run is in the worker's namespace. External callers have no access to the runs of node queues.
    fn is_visible_to_worker(&self, run: &Run, worker: &WorkerName) -> bool {
        let work = run.work.as_ref().filter(|work| work.route.namespace == worker.namespace);
        work.is_some_and(|work| !self.is_external || !work.route.queue.starts_with('@'))
    }

    /// Returns a run to its queue without counting the attempt, because its worker released it or never received it.
    pub fn requeue(&mut self, mut run: Run) -> StoreResult<()> {
        let since = run.lease().map_or(self.time, |lease| lease.waited_since);
        self.undo_attempt(&mut run)?;
        self.enqueue(&mut run, since);
        schema::put_live_run(self.overlay, &run);
        Ok(())
    }

    /// A worker has claimed a run and sent no heartbeat. The run goes back to its queue, after a delay if that keeps
    /// happening: a worker that does the work and never sends a heartbeat would otherwise repeat it without a pause.
    pub fn return_unconfirmed(&mut self, mut run: Run) -> StoreResult<()> {
        let Some(work) = run.work.as_mut().filter(|_| self.level().has(Rule::PostponedRuns)) else {
            return self.requeue(run);
        };
        work.returns = work.returns.saturating_add(1);
        let delay = work.return_delay();
        self.requeue_after(run, delay)
    }

    /// Like [`Self::requeue`], but the run can be claimed only after a delay, or when its open steps have ended.
    fn requeue_after(&mut self, mut run: Run, delay: Millis) -> StoreResult<()> {
        let Some(delay) = self.parking_time(&run)?.or((delay > Millis(0)).then_some(delay)) else {
            return self.requeue(run);
        };
        self.undo_attempt(&mut run)?;
        // `start_by` counts again if the run has not begun.
        self.arm_deadline(&run);
        self.wait_for_attempt(run, RunState::Pending, delay)
    }

    fn undo_attempt(&mut self, run: &mut Run) -> StoreResult<()> {
        self.leave_queue(run)?;
        run.details.starts.pop_if(|start| !start.released);
        run.attempt -= 1;
        run.details.probes -= u32::from(std::mem::take(&mut run.details.is_probe));
        // Restore the previous attempt's token, if any. Tokens are never reused, so the undone token stays invalid.
        run.token = run.attempts.last().map_or(Token::default(), |last| last.token);
        self.set_live_state(run, RunState::Pending)
    }
}

fn breaker_event(item: &CompleteItem) -> Option<BreakerEvent> {
    match item.result {
        Completion::Succeeded { .. } => Some(BreakerEvent::Success),
        Completion::Failed { retry: RetryAsked::Auto | RetryAsked::After(_) | RetryAsked::TimedOut, .. } => {
            Some(BreakerEvent::Failure(Millis(0)))
        }
        Completion::Postponed(delay) if item.is_throttled => Some(BreakerEvent::Throttle(delay)),
        _ => None,
    }
}

/// Returns when an attempt that starts now times out: after its timeout, or at the run's deadline if that is earlier.
fn attempt_deadline(now: Timestamp, route: &QueueBinding, deadline: Option<Timestamp>) -> Timestamp {
    let timeout_at = now.saturating_add(route.timeout);
    deadline.map_or(timeout_at, |deadline| timeout_at.min(deadline))
}

mod ahead;
#[cfg(test)]
#[path = "lease_tests.rs"]
mod lease_tests;
mod machines;
pub(crate) mod queues;
mod suspects;
#[cfg(test)]
mod tests;
mod unhandled;
mod unreadable;
mod unrunnable;
pub(crate) mod workers;
