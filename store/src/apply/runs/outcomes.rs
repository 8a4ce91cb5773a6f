//! Applies `Outcomes`: the results of attempts, reported by the nodes that delivered them.

use campanile_model::api::FailureKind;
use campanile_model::{
    AttemptResult, Millis, Outcome, OutcomeItem, QueueStage, Reply, Rule, Run, RunId, RunState, TaskId, TaskState,
    WorkState, legacy_doubt,
};
use campanile_seam::{planted, sometimes};

use crate::apply::context::{Apply, ApplyResult};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema;

/// What the record of an attempt has besides its result.
#[derive(Default)]
pub(crate) struct AttemptReport {
    pub status: Option<i32>,
    pub error: String,
    pub failure: Option<FailureKind>,
}

impl AttemptReport {
    pub fn error(error: String) -> Self {
        Self { error, ..Self::default() }
    }
}

/// What the end of an attempt tells its breaker.
#[derive(Clone, Copy)]
pub(crate) enum BreakerEvent {
    Success,
    /// A retryable failure, with the pause that the receiver has asked for.
    Failure(Millis),
    /// A handler has asked for a pause, and has not failed.
    Throttle(Millis),
}

impl Apply<'_> {
    pub fn handle_outcomes(&mut self, items: &[OutcomeItem]) -> ApplyResult {
        let mut accepted = Vec::with_capacity(items.len());
        let runs: Vec<RunId> = items.iter().map(|item| item.run).collect();
        let runs = schema::live_runs(self.base, &runs)?;
        // Only accepted outcomes need the task, but most are accepted, so all tasks are fetched in one read.
        let tasks: Vec<TaskId> = runs.iter().flatten().map(|run| run.task).collect();
        let mut tasks = schema::tasks(self.base, &tasks)?.into_iter();
        for (item, run) in items.iter().zip(runs) {
            let task = run.as_ref().and_then(|_| tasks.next()).flatten();
            accepted.push(self.apply_outcome(item, run, task)?);
        }
        Ok(Reply::Outcomes { accepted })
    }

    /// Applies one outcome, and returns whether it was accepted. It must be for the run's current attempt, and its node
    /// must not have been fenced since the attempt began: the result then counts as unknown, whatever the node reports.
    ///
    /// `run` and `task` are as they were before this batch.
    fn apply_outcome(&mut self, item: &OutcomeItem, run: Option<Run>, task: Option<TaskState>) -> ApplyResult<bool> {
        let Some(run) = schema::overlaid_live_run(self.overlay, run, item.run)? else { return Ok(false) };
        let stale = run.token != item.token && !planted!(StaleTokenAccepted);
        let fenced = self.is_fenced(run.owner, run.token);
        if fenced {
            sometimes!(OutcomeAfterFence);
        }
        if run.state != RunState::Running || stale || (fenced && !planted!(ForgetTheFence)) {
            return Ok(false);
        }
        if let Some(output) = item.output.as_ref().filter(|_| run.may_have_output()) {
            schema::put_run_blob(self.overlay, run.id, schema::RunBlob::Output, output);
        }
        // The node may not have known yet that the level has risen.
        let failure = item.failure.unwrap_or_else(|| legacy_doubt::failure_of(item.status, &item.error, self.level()));
        let report = AttemptReport { status: item.status, error: item.error.clone(), failure: Some(failure) };
        if item.result == Outcome::Succeeded {
            self.note_attempt_end(&run, BreakerEvent::Success)?;
        } else if let Some(delay) = item.breaker_delay {
            self.note_attempt_end(&run, BreakerEvent::Failure(delay))?;
        }
        self.finish_attempt(run, task, item.result, report)?;
        Ok(true)
    }

    /// Records the end of an attempt, then schedules a retry, or ends the run and updates its task. Returns the run's
    /// new state.
    ///
    /// `task` is the task as it was before this batch, if the caller has read it.
    pub fn finish_attempt(
        &mut self,
        mut run: Run,
        task: Option<TaskState>,
        outcome: Outcome,
        report: AttemptReport,
    ) -> ApplyResult<RunState> {
        let result = match outcome {
            Outcome::Succeeded => AttemptResult::Succeeded,
            Outcome::TimedOut | Outcome::Retry { timed_out: true, .. } => AttemptResult::TimedOut,
            Outcome::Retry { .. } | Outcome::Failed | Outcome::Gone | Outcome::Missed => AttemptResult::Failed,
        };
        let failure = if result == AttemptResult::Failed { self.failure_to_store(&run, report.failure)? } else { None };
        self.record_attempt(&mut run, result, AttemptReport { failure, ..report });
        let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        let (state, gone) = match outcome {
            // The worker was asked to stop, so any failure counts as the cancellation.
            Outcome::Retry { .. } | Outcome::Failed | Outcome::TimedOut if is_cancelled => (RunState::Cancelled, false),
            Outcome::Retry { after, .. } => {
                self.leave_queue(&run)?;
                self.wait_for_attempt(run, RunState::Retrying, after)?;
                return Ok(RunState::Retrying);
            }
            Outcome::Succeeded => (RunState::Succeeded, false),
            Outcome::Failed => (RunState::Failed, false),
            Outcome::TimedOut => (RunState::TimedOut, false),
            Outcome::Gone => (RunState::Failed, true),
            Outcome::Missed => (RunState::Missed, false),
        };
        // The caller may not have read the task, for example if this batch created the run.
        let prefetched = schema::overlaid_task(self.overlay, task, run.task)?;
        let task = prefetched.map_or_else(|| schema::required_task(&self.read(), run.task), Ok)?;
        let run = self.end_run(run, state, &task.namespace)?;
        self.on_run_ended(task, &run, gone)?;
        Ok(state)
    }

    /// Records what a live run's attempts do not show of its work. No failure clears a doubt. The caller writes the run.
    pub fn set_work_state(&self, run: &mut Run, state: WorkState) {
        if self.level().has(Rule::WorkRecords)
            && (state == WorkState::InDoubt || run.work_state() != WorkState::InDoubt)
        {
            run.details.work_state = Some(state);
        }
    }

    /// Makes a run that has left its queue wait in `state` until its next attempt is due.
    pub fn wait_for_attempt(&mut self, mut run: Run, state: RunState, delay: Millis) -> StoreResult<()> {
        match run.flow.as_mut().filter(|flow| flow.flow.is_ordered()) {
            Some(flow) => flow.is_paced = false,
            None => self.release_limits(&mut run)?,
        }
        self.wait_with_limits(run, state, delay)
    }

    /// Like [`Self::wait_for_attempt`], but the run keeps what it holds of its limits.
    pub fn wait_with_limits(&mut self, mut run: Run, state: RunState, delay: Millis) -> StoreResult<()> {
        if let Some(work) = &mut run.work {
            work.stage = QueueStage::Outside;
        }
        let wake_at = self.time.saturating_add(delay);
        self.set_live_state(&mut run, state)?;
        run.retry_at = Some(wake_at);
        if self.level().has(Rule::WaitsKeepStartBy) {
            self.arm_deadline(&run);
        }
        self.emit_run_changed(&run);
        schema::put_live_run(self.overlay, &run);
        schema::put_retry_timer(self.overlay, wake_at, run.id, run.token);
        self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;

    #[test]
    fn outcome_is_accepted_once_and_only_for_the_current_attempt() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        assert!(!m.outcome_with(run, Token(token.0 - 1), Outcome::Succeeded));
        assert!(!m.outcome_with(run, Token(token.0 + 1), Outcome::Succeeded));
        assert!(m.outcome_with(run, token, Outcome::Succeeded));
        assert!(!m.outcome_with(run, token, Outcome::Failed));
        let run = m.get_run(run);
        assert_eq!((run.state, run.attempts.len()), (RunState::Succeeded, 1));
        assert_eq!(run.finished_at, Some(m.now));
    }

    #[test]
    fn items_of_a_command_see_the_changes_of_earlier_items() {
        let mut m = Machine::new();
        let id = m.create("a", TaskSpec { pause_on_failure: Some(2), ..manual_task() }, None);
        let runs = [m.trigger("a"), m.trigger("a")];
        let lines = [runs[0], runs[0], runs[1]].map(|run| OutcomeItem {
            run,
            token: m.get_run(run).token,
            result: Outcome::Failed,
            status: None,
            error: String::new(),
            output: None,
            failure: None,
            breaker_delay: None,
        });
        let accepted = vec![true, false, true];
        assert_eq!(m.run(Command::Outcomes { lines: lines.to_vec() }), Reply::Outcomes { accepted });
        assert_eq!((m.task(id).failures, m.task(id).status), (2, TaskStatus::Paused));
    }

    #[test]
    fn a_fenced_node_may_not_report() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        m.run(Command::NodeUp { node: NodeId(1), incarnation: 12, shards: Vec::new() });
        assert!(!m.outcome(run, Outcome::Succeeded), "its node was restarted since");
        let after = m.trigger("a");
        assert!(m.outcome(after, Outcome::Succeeded));
    }

    #[test]
    fn failures_in_a_row_pause_the_task() {
        let mut m = Machine::new();
        let spec = TaskSpec { pause_on_failure: Some(2), ..recurring() };
        let id = m.create("a", spec, next(60));
        for (result, failures) in [(Outcome::Failed, 1), (Outcome::Succeeded, 0), (Outcome::TimedOut, 1)] {
            let run = m.trigger("a");
            m.outcome(run, result);
            assert_eq!((m.task(id).failures, m.task(id).status), (failures, TaskStatus::Active));
        }
        let run = m.trigger("a");
        m.outcome(run, Outcome::Failed);
        assert_eq!(m.task(id).status, TaskStatus::Paused);
        m.resume("a");
        assert_eq!(m.task(id).failures, 0);
    }

    #[test]
    fn gone_outcome_pauses_only_the_current_version() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let old = m.trigger("a");
        m.put("a", recurring(), next(61));
        m.outcome(old, Outcome::Gone);
        assert_eq!(m.task(id).status, TaskStatus::Active);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Gone);
        assert_eq!((m.task(id).status, m.get_run(run).state), (TaskStatus::Paused, RunState::Failed));
    }

    #[test]
    fn the_history_keeps_the_latest_attempts() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        for _ in 0..limits::ATTEMPT_HISTORY + 2 {
            m.outcome(run, Outcome::Retry { after: Millis(0), timed_out: false });
            let token = m.get_run(run).token;
            assert!(m.attempt(run, token, AttemptAction::Retry));
        }
        let run = m.get_run(run);
        assert_eq!(run.attempt as usize, limits::ATTEMPT_HISTORY + 3);
        let numbers: Vec<_> = run.attempts.iter().map(|attempt| attempt.number).collect();
        assert_eq!(numbers, (3..=12).collect::<Vec<_>>());
    }

    #[test]
    fn outcome_updates_the_attempt_the_run_and_the_task() {
        let retry = |timed_out| Outcome::Retry { after: Millis::from_secs(5), timed_out };
        let cases = [
            (Outcome::Succeeded, AttemptResult::Succeeded, RunState::Succeeded, 0),
            (Outcome::Failed, AttemptResult::Failed, RunState::Failed, 2),
            (Outcome::TimedOut, AttemptResult::TimedOut, RunState::TimedOut, 2),
            (Outcome::Gone, AttemptResult::Failed, RunState::Failed, 2),
            (Outcome::Missed, AttemptResult::Failed, RunState::Missed, 1),
            (retry(false), AttemptResult::Failed, RunState::Retrying, 1),
            (retry(true), AttemptResult::TimedOut, RunState::Retrying, 1),
        ];
        for (outcome, result, state, failures) in cases {
            let mut m = Machine::new();
            let id = m.create("a", TaskSpec { pause_on_failure: Some(9), ..manual_task() }, None);
            let before = m.trigger("a");
            m.outcome(before, Outcome::Failed);
            let run = m.trigger("a");
            let token = m.get_run(run).token;
            m.now = at(3);
            let item = OutcomeItem {
                run,
                token,
                result: outcome,
                status: Some(503),
                error: "no".into(),
                output: None,
                failure: None,
                breaker_delay: None,
            };
            m.run(Command::Outcomes { lines: vec![item] });
            let ended_at = at(3);
            let status = Some(503);
            let error = "no".to_owned();
            let failure = (result == AttemptResult::Failed).then_some(super::FailureKind::Refused);
            let record = AttemptRecord { number: 1, token, node: NodeId(1), ended_at, result, status, error, failure };
            let run = m.get_run(run);
            let is_retrying = state == RunState::Retrying;
            let finished_at = (!is_retrying).then_some(at(3));
            let retry_at = is_retrying.then_some(at(8));
            assert_eq!((run.state, run.finished_at, run.retry_at), (state, finished_at, retry_at), "{outcome:?}");
            assert_eq!((run.attempts, m.task(id).failures), (vec![record], failures), "{outcome:?}");
        }
    }

    #[test]
    fn run_missed_at_start_by_counts_as_not_started() {
        let mut m = Machine::new();
        let id = m.create("a", TaskSpec { start_by: Some(Millis::from_secs(5)), ..manual_task() }, None);
        let runs = [m.trigger("a"), m.trigger("a")];
        assert!(m.outcome(runs[0], Outcome::Missed) && m.outcome(runs[1], Outcome::Succeeded));
        assert_eq!((m.task(id).tally.fired, m.task(id).tally.not_started), (2, 1));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn each_outcome_updates_its_own_task() {
        let mut m = Machine::new();
        let spec = TaskSpec { pause_on_failure: Some(9), ..manual_task() };
        let tasks = ["a", "b"].map(|name| m.create(name, spec.clone(), None));
        let runs = ["a", "b", "b", "a"].map(|name| m.trigger(name));
        m.outcome(runs[0], Outcome::Succeeded);
        let status = None;
        let error = String::new();
        let lines = runs.map(|run| {
            let token = m.get_run(run).token;
            OutcomeItem {
                run,
                token,
                result: Outcome::Failed,
                status,
                error: error.clone(),
                output: None,
                failure: None,
                breaker_delay: None,
            }
        });
        let accepted = vec![false, true, true, true];
        assert_eq!(m.run(Command::Outcomes { lines: lines.to_vec() }), Reply::Outcomes { accepted });
        assert_eq!(tasks.map(|id| (m.task(id).failures, m.task(id).live)), [(1, vec![]), (2, vec![])]);
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn failures_of_an_older_version_do_not_count() {
        let mut m = Machine::new();
        let spec = TaskSpec { pause_on_failure: Some(1), ..manual_task() };
        let id = m.create("a", spec.clone(), None);
        let old = m.trigger("a");
        m.put("a", spec, None);
        let new = m.trigger("a");
        for (run, failures, status) in [(old, 0, TaskStatus::Active), (new, 1, TaskStatus::Paused)] {
            assert!(m.outcome(run, Outcome::Failed));
            assert_eq!((m.task(id).failures, m.task(id).status), (failures, status));
        }
    }
}
