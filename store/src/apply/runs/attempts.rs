//! Applies the leader's decisions about runs (`Attempts`): retries, deadlines, expired leases and lost attempts. Also
//! applies `RetryNow`.

use campanile_model::{
    AttemptAction, AttemptItem, AttemptResult, Code, Millis, NodeId, Outcome, Reply, Rule, Run, RunId, RunReply,
    RunState, TaskSpec, Token,
};
use campanile_seam::sometimes;

use super::{AttemptReport, BreakerEvent};
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::attempt_error::AttemptError;
use crate::effect::Effect;
use crate::{legacy, schema};

impl Apply<'_> {
    pub fn handle_attempts(&mut self, items: &[AttemptItem]) -> ApplyResult {
        let mut done = 0;
        for item in items {
            done += u32::from(self.apply_attempt_action(item)?);
        }
        Ok(Reply::Lines { done })
    }

    /// Applies one decision. Returns whether it took effect.
    fn apply_attempt_action(&mut self, item: &AttemptItem) -> ApplyResult<bool> {
        if item.action == AttemptAction::Follow {
            return self.apply_follow_up(item);
        }
        if item.action == AttemptAction::Parts {
            return self.advance_fan_out(item);
        }
        if item.action == AttemptAction::Steps {
            return Ok(self.wake_workflow(item)?);
        }
        let Some(run) = schema::live_run(&self.read(), item.run)? else { return Ok(false) };
        if run.token != item.expected {
            return Ok(false);
        }
        if item.action == AttemptAction::Retry && run.waits_for_limit() {
            return self.recheck_waiting_run(run).map_err(Into::into);
        }
        if item.action == AttemptAction::Retry && run.refusals_expire_at().is_some() {
            return Ok(self.expire_refusals(run)?);
        }
        self.decide_attempt(run, item.action)
    }

    /// Applies a decision about the attempt that a live run has or waits for, if the reason for it still holds.
    fn decide_attempt(&mut self, mut run: Run, action: AttemptAction) -> ApplyResult<bool> {
        let awaits_retry = run.retry_at.is_some();
        let may_give_up = awaits_retry || run.expires_at().is_some() || run.is_in_queue();
        let leased_until = run.lease().map(|lease| lease.until);
        if let Some(until) = leased_until.filter(|until| *until > self.time) {
            // The leader's clock was ahead of log time, or a heartbeat renewed the lease first.
            self.arm_leases([(until, vec![run.id])].into());
            return Ok(false);
        }
        // A parent has no owner, so it cannot be lost with a node.
        let holder_is_gone = leased_until.is_some() || (self.is_fenced(run.owner, run.token) && !run.is_parent());
        let lost = run.state == RunState::Running && holder_is_gone;
        // The first heartbeat may have arrived since the decision.
        let has_started = run.lease().is_some_and(|lease| lease.confirmed);
        match self.override_if_cancelled(action, &run) {
            AttemptAction::Retry if awaits_retry => {
                if let Some(wake_at) = run.retry_at.filter(|due| *due > self.time) {
                    // The leader's clock was ahead of log time. The timer's row is still in the time index.
                    self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
                    return Ok(false);
                }
                let token = Token::at(self.next_log_position());
                self.start_attempt(run, token)?;
            }
            AttemptAction::Expire if may_give_up => {
                self.give_up_run(run)?;
            }
            AttemptAction::Return if lost && leased_until.is_none() && self.is_unowned_attempt(&run) => {
                sometimes!(UnownedAttempt);
                run.attempt -= 1;
                let token = Token::at(self.next_log_position());
                self.start_attempt(run, token)?;
            }
            AttemptAction::Return if lost && leased_until.is_some() && !has_started => {
                sometimes!(ClaimReturned);
                self.return_unconfirmed(run)?;
            }
            AttemptAction::Extend if lost && leased_until.is_some() => self.extend_lease(run),
            AttemptAction::TimeOut { retry_after } if lost && leased_until.is_some() => {
                let outcome = retry_after.map_or(Outcome::TimedOut, |after| Outcome::Retry { after, timed_out: true });
                self.note_attempt_end(&run, BreakerEvent::Failure(Millis(0)))?;
                let error = self.timeout_error(&run);
                self.finish_attempt(run, None, outcome, AttemptReport::error(error))?;
            }
            AttemptAction::TimeOut { retry_after } if self.targets_lost_node(&run) => {
                self.fail_on_lost_node(run, retry_after)?;
            }
            AttemptAction::Repeat if lost => {
                sometimes!(LeaseLost, leased_until.is_some());
                self.record_lost_attempt(&mut run);
                self.leave_queue(&run)?;
                if let Some(flow) = run.flow.as_mut() {
                    flow.is_paced = false;
                }
                let token = Token::at(self.next_log_position());
                self.start_attempt(run, token)?;
            }
            AttemptAction::Cancel if lost && (leased_until.is_some() || run.is_stopping_webhook()) => {
                self.cancel_lost_attempt(run, has_started)?;
            }
            AttemptAction::GiveUp if lost => {
                self.record_lost_attempt(&mut run);
                self.give_up_run(run)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Ends a cancelled run whose worker or node has not reported that it has stopped.
    fn cancel_lost_attempt(&mut self, mut run: Run, has_started: bool) -> ApplyResult<()> {
        let task = schema::required_task(&self.read(), run.task)?;
        let run = if has_started {
            self.end_run_as_cancelled(run, &task.namespace)?
        } else if run.lease().is_some() {
            self.end_stopped_run(run, &task.namespace)?
        } else {
            self.record_lost_attempt(&mut run);
            self.end_run(run, RunState::Cancelled, &task.namespace)?
        };
        self.on_run_ended(task, &run, false)
    }

    fn record_lost_attempt(&mut self, run: &mut Run) {
        let lease = run.lease().filter(|_| self.level().has(Rule::WorkerDetails));
        let error = lease.map(|lease| format!("worker lost: {:?} sent no more heartbeats", lease.worker));
        self.record_attempt(run, AttemptResult::OutcomeUnknown, AttemptReport::error(error.unwrap_or_default()));
    }

    /// Turns a decision about an expired lease into `Cancel` if the run was cancelled after the decision was made: the
    /// run must neither be retried nor fail.
    fn override_if_cancelled(&self, action: AttemptAction, run: &Run) -> AttemptAction {
        let has_grace = run.lease().is_some() && run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        let is_cancelled = has_grace || run.is_stopping_webhook();
        let requeues_or_fails = matches!(action, AttemptAction::Return | AttemptAction::Repeat | AttemptAction::GiveUp);
        sometimes!(CancelMetLeaseEnd, is_cancelled && requeues_or_fails);
        if is_cancelled && requeues_or_fails { AttemptAction::Cancel } else { action }
    }

    /// Returns whether a lost attempt does not count because no node ever owned it.
    fn is_unowned_attempt(&self, run: &Run) -> bool {
        run.owner == NodeId::default() && legacy::restarts_unowned_attempts(self.level())
    }

    /// Starts the next attempt of a run that is in its retry back-off, even if the back-off has just ended and the
    /// leader has not acted yet. The back-off timer is harmless when it expires: by then the run has another token or
    /// waits for something else.
    pub fn retry_now(&mut self, namespace: &str, id: RunId) -> ApplyResult {
        let (run, _) = self.unfinished_run(namespace, id)?;
        if run.state != RunState::Retrying {
            return reject(
                Code::RunLive,
                format!(
                    "run {id} is {}; only a run that is waiting for a retry can be retried now",
                    run.state.as_str()
                ),
            );
        }
        let reply = Reply::Run(RunReply { run: id, occurrence: run.occurrence() });
        let spec = crate::lookups::run_spec(&self.read(), run.definition_key())?;
        // A run past its deadline is given up when its timer expires.
        let within_deadline =
            |spec: TaskSpec| spec.deadline.is_none_or(|deadline| self.time <= run.end_limit(deadline));
        if spec.is_some_and(within_deadline) {
            let token = Token::at(self.next_log_position());
            self.start_attempt(run, token)?;
        }
        Ok(reply)
    }

    /// Returns the error to record for a leased attempt that timed out.
    fn timeout_error(&self, run: &Run) -> String {
        let times_out = run.lease().map(|lease| lease.times_out);
        let at_deadline = run.ends_by().is_some_and(|ends_by| times_out >= Some(ends_by));
        self.error_text(if at_deadline { AttemptError::DeadlinePassed } else { AttemptError::TimedOut })
    }

    /// Ends a run that will get no further attempt, and updates its task.
    fn give_up_run(&mut self, run: Run) -> ApplyResult<()> {
        let task = schema::required_task(&self.read(), run.task)?;
        let state = run.expiry_state();
        let run = self.end_run(run, state, &task.namespace)?;
        self.on_run_ended(task, &run, false)
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::RetryAsked;
    use campanile_model::*;

    use crate::Effect;
    use crate::apply::testing::*;

    #[test]
    fn attempt_is_repeated_only_when_its_node_is_fenced() {
        let mut m = Machine::new();
        m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        for action in [AttemptAction::Repeat, AttemptAction::GiveUp, AttemptAction::Retry, AttemptAction::Expire] {
            assert!(!m.attempt(run, token, action), "{action:?} on a running attempt");
        }
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(2))).collect();
        m.run(Command::NodeLost { node: NodeId(1), shards });
        assert!(m.attempt(run, token, AttemptAction::Repeat));
        assert!(!m.attempt(run, token, AttemptAction::Repeat), "the token is stale");
        let repeated = m.get_run(run);
        assert_eq!((repeated.attempt, repeated.owner, repeated.epoch), (2, NodeId(2), 2));
        assert_eq!(repeated.attempts[0].result, AttemptResult::OutcomeUnknown);
        assert!(!m.outcome_with(run, token, Outcome::Succeeded));
        assert!(m.outcome(run, Outcome::Succeeded));
    }

    #[test]
    fn lease_actions_do_not_affect_a_webhook_run() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        let before = m.get_run(run);
        let timed_out = AttemptAction::TimeOut { retry_after: None };
        for _ in ["while its node is up", "after its node is lost"] {
            for action in [AttemptAction::Return, AttemptAction::Extend, AttemptAction::Cancel, timed_out] {
                assert!(!m.attempt(run, before.token, action), "{action:?}");
            }
            assert_eq!(m.get_run(run), before);
            m.run(Command::NodeLost { node: NodeId(1), shards: Vec::new() });
        }
    }

    #[test]
    fn buffered_run_is_missed_after_start_by() {
        let mut m = Machine::new();
        let spec = TaskSpec { start_by: Some(Millis::from_secs(5)), ..with_overlap(Overlap::BufferAll) };
        let id = m.create("a", spec, next(60));
        let runs = [m.trigger("a"), m.trigger("a")];
        let run = runs[1];
        let token = Token::default();
        let wake_at = at(5).saturating_add(Millis(1));
        assert!(m.effects.contains(&Effect::RunTimerArmed { run, token, wake_at }), "{:?}", m.effects);
        m.now = wake_at;
        assert!(m.attempt(run, token, AttemptAction::Expire));
        assert_eq!((m.get_run(run).state, m.task(id).live), (RunState::Missed, vec![runs[0]]));
    }

    #[test]
    fn giving_up_records_an_unknown_outcome() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        m.run(Command::NodeLost { node: NodeId(1), shards: Vec::new() });
        assert!(m.attempt(run, token, AttemptAction::GiveUp));
        let run = m.get_run(run);
        assert_eq!((run.state, run.attempts[0].result), (RunState::Failed, AttemptResult::OutcomeUnknown));
    }

    #[test]
    fn a_retry_waits_for_its_time_or_expires() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let x = m.trigger("a");
        let y = m.trigger("a");
        for run in [x, y] {
            m.outcome(run, Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        }
        let x_token = m.get_run(x).token;
        let y_token = m.get_run(y).token;
        m.now = at(4);
        assert!(!m.attempt(x, x_token, AttemptAction::Retry));
        m.now = at(5);
        assert!(!m.attempt(x, y_token, AttemptAction::Retry));
        assert!(m.attempt(x, x_token, AttemptAction::Retry));
        assert!(m.attempt(y, y_token, AttemptAction::Expire));
        let expired = m.get_run(y);
        assert_eq!((expired.state, expired.attempts.len(), expired.retry_at), (RunState::Failed, 1, None));
    }

    #[test]
    fn unowned_attempt_counts_at_level_1() {
        let mut m = Machine::at_level(Level::FIRST);
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        let mut m = m.with_node();
        assert!(!m.attempt(run, token, AttemptAction::Return), "level 1 ignores this action");
        assert!(m.attempt(run, token, AttemptAction::Repeat));
        assert_eq!(m.get_run(run).attempt, 2);
    }

    #[test]
    fn unowned_attempt_restarts_once_its_shard_has_an_owner() {
        let mut m = Machine::empty();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        m.run(Command::NodeUp { node: NodeId(1), incarnation: 1, shards });
        assert!(m.effects.iter().any(|effect| matches!(effect, Effect::NodeFenced { node: NodeId(0), .. })));
        assert!(m.attempt(run, token, AttemptAction::Return));
        let started = m.get_run(run);
        assert_eq!((started.owner, started.attempt, started.attempts.len()), (NodeId(1), 1, 0));
        assert!(!m.attempt(run, started.token, AttemptAction::Return), "it has an owner");
        assert!(m.outcome(run, Outcome::Succeeded));
    }

    fn retry_now(m: &mut Machine, run: RunId) -> Reply {
        m.run(Command::RetryNow { namespace: "default".into(), run })
    }

    #[test]
    fn retry_now_skips_the_back_off() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        assert_eq!(code(&retry_now(&mut m, run)), Some(Code::RunLive), "the run is running");
        m.outcome(run, Outcome::Retry { after: Millis::from_hours(2), timed_out: false });
        let waiting = m.get_run(run);
        m.now = at(5);
        let occurrence = waiting.occurrence();
        assert_eq!(retry_now(&mut m, run), Reply::Run(RunReply { run, occurrence }));
        let retried = m.get_run(run);
        assert_eq!((retried.state, retried.attempt, retried.retry_at), (RunState::Running, 2, None));
        assert!(
            m.effects.contains(&Effect::AttemptReady { run: Box::new(retried.clone()), task: None }),
            "{:?}",
            m.effects
        );
        assert_eq!(code(&retry_now(&mut m, run)), Some(Code::RunLive), "the retry has already started");
        // The back-off timer still expires.
        m.now = at(7200);
        assert!(!m.attempt(run, waiting.token, AttemptAction::Retry));
        assert_eq!(m.get_run(run), retried);
        assert!(m.outcome(run, Outcome::Succeeded));
        assert_eq!(code(&retry_now(&mut m, run)), Some(Code::RunFinished), "a finished run is not restarted");
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }

    #[test]
    fn retry_now_starts_a_due_retry_unless_past_the_deadline() {
        let mut m = Machine::new();
        m.create("a", TaskSpec { deadline: Some(Millis::from_secs(7)), ..manual_task() }, None);
        let runs = [m.trigger("a"), m.trigger("a")];
        for run in runs {
            m.outcome(run, Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        }
        let waiting = runs.map(|run| m.get_run(run));
        // The leader is busy, or its clock is behind log time.
        m.now = at(7);
        assert_eq!(code(&retry_now(&mut m, runs[0])), None);
        assert_eq!((m.get_run(runs[0]).state, m.get_run(runs[0]).attempt), (RunState::Running, 2));
        assert!(!m.attempt(runs[0], waiting[0].token, AttemptAction::Retry), "the retry has already started");
        m.now = at(8);
        assert_eq!(code(&retry_now(&mut m, runs[1])), None);
        assert_eq!(m.get_run(runs[1]), waiting[1], "no attempt starts after the deadline");
        assert!(m.attempt(runs[1], waiting[1].token, AttemptAction::Expire));
    }

    #[test]
    fn retry_now_makes_a_queue_run_claimable() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        assert_eq!(code(&retry_now(&mut m, run)), Some(Code::RunLive), "the run waits for a worker, not for a retry");
        let first = m.claim(claim_of("w", None, 1));
        let prepared = Some(Outcome::Retry { after: Millis::from_hours(2), timed_out: false });
        let failed = Completion::Failed { error: "why".into(), retry: RetryAsked::Auto, prepared };
        m.complete("w", (run, first[0].token), failed);
        let waiting = m.get_run(run);
        assert_eq!((waiting.state, m.claim(claim_of("w", None, 1)).len()), (RunState::Retrying, 0));
        m.now = at(5);
        assert_eq!(code(&retry_now(&mut m, run)), None);
        // The token stays the same until a worker claims the run.
        assert!(!m.attempt(run, waiting.token, AttemptAction::Retry));
        assert_eq!((m.claim(claim_of("w", None, 9)).len(), m.get_run(run).attempt), (1, 2));
        m.now = at(7200);
        assert!(!m.attempt(run, waiting.token, AttemptAction::Retry));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn retry_now_respects_the_rate_limit() {
        let mut m = Machine::new();
        let rate = Rate { count: 1, per: Millis::from_secs(60) };
        let rate_limit = Some(RateLimit { key: "k".into(), rate });
        m.create("a", TaskSpec { rate_limit, ..manual_task() }, None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Retry { after: Millis::from_hours(2), timed_out: false });
        m.now = at(5);
        assert_eq!(code(&retry_now(&mut m, run)), None);
        let rate_limited = m.get_run(run);
        assert_eq!((rate_limited.state, rate_limited.waits_for_rate()), (RunState::Pending, true));
        assert!(m.effects.contains(&Effect::RunTimerArmed { run, token: rate_limited.token, wake_at: at(60) }));
        assert_eq!(code(&retry_now(&mut m, run)), Some(Code::RunLive), "the run no longer waits for a retry");
        m.now = at(60);
        assert!(m.attempt(run, rate_limited.token, AttemptAction::Retry));
        assert_eq!(m.get_run(run).attempt, 2);
    }

    #[test]
    fn run_in_a_wait_queue_expires_at_start_by_or_deadline() {
        let cases = [
            (Some(5), None, RunState::Missed),
            (Some(5), Some(5), RunState::Missed),
            (Some(6), Some(5), RunState::Failed),
            (None, Some(5), RunState::Failed),
        ];
        for (start_by, deadline, state) in cases {
            let mut m = Machine::new();
            let [start_by, deadline] = [start_by, deadline].map(|secs| secs.map(Millis::from_secs));
            let concurrency = Some(Concurrency { key: "k".into(), limit: 1 });
            let id = m.create("a", TaskSpec { concurrency, start_by, deadline, ..manual_task() }, None);
            let running = m.trigger("a");
            let waiting = m.trigger("a");
            let token = Token::default();
            let wake_at = at(5).saturating_add(Millis(1));
            assert!(m.effects.contains(&Effect::RunTimerArmed { run: waiting, token, wake_at }), "{:?}", m.effects);
            m.now = wake_at;
            let running_token = m.get_run(running).token;
            assert!(!m.attempt(running, running_token, AttemptAction::Expire), "the run is running");
            assert!(m.attempt(waiting, token, AttemptAction::Expire));
            let missed = u64::from(state == RunState::Missed);
            assert_eq!((m.get_run(waiting).state, m.task(id).tally.not_started), (state, missed));
            assert_eq!(
                m.view().concurrency_wait_queue("default", "k").unwrap(),
                WaitQueue { under_way: 1, ..WaitQueue::default() }
            );
        }
    }

    #[test]
    fn repeated_attempt_needs_a_new_rate_slot() {
        let mut m = Machine::new();
        let rate_limit = Some(RateLimit { key: "k".into(), rate: "1/s".parse().unwrap() });
        m.create("a", TaskSpec { rate_limit, ..manual_task() }, None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        m.run(Command::NodeUp { node: NodeId(1), incarnation: 12, shards: Vec::new() });
        assert!(m.attempt(run, token, AttemptAction::Repeat));
        let waiting = m.get_run(run);
        assert_eq!((waiting.state, waiting.attempt, waiting.waits_for_rate()), (RunState::Pending, 1, true));
        assert!(m.effects.contains(&Effect::RunTimerArmed { run, token, wake_at: at(1) }));
        m.now = at(1);
        assert!(m.attempt(run, token, AttemptAction::Retry));
        let retried = m.get_run(run);
        assert_eq!((retried.state, retried.attempt, retried.retry_at), (RunState::Running, 2, None));
    }

    #[test]
    fn attempt_actions_do_not_affect_a_buffered_run() {
        let mut m = Machine::new();
        m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs = [m.trigger("a"), m.trigger("a")];
        let waiting = m.get_run(runs[1]);
        let actions = [
            AttemptAction::Retry,
            AttemptAction::Repeat,
            AttemptAction::GiveUp,
            AttemptAction::Expire,
            AttemptAction::Return,
            AttemptAction::Extend,
            AttemptAction::TimeOut { retry_after: None },
            AttemptAction::Cancel,
            AttemptAction::Follow,
            AttemptAction::Parts,
        ];
        for action in actions {
            assert!(!m.attempt(runs[1], waiting.token, action), "{action:?}");
        }
        assert_eq!(m.get_run(runs[1]), waiting);
    }
}
