//! `Attempts`: what follows a failed or lost attempt.

use campanile_model::{
    AttemptAction, AttemptLine, AttemptResult, Code, Level, NodeId, Outcome, Reply, Run, RunId, RunReply, RunState,
    TaskSpec, Token,
};
use campanile_seam::sometimes;

use super::context::{Answer, Apply, reject};
use crate::effect::Effect;
use crate::tables;

impl Apply<'_> {
    pub fn attempts(&mut self, lines: &[AttemptLine]) -> Answer {
        let mut done = 0;
        for line in lines {
            done += u32::from(self.attempt(line)?);
        }
        Ok(Reply::Lines { done })
    }

    /// Whether the line took effect.
    fn attempt(&mut self, line: &AttemptLine) -> Answer<bool> {
        if line.action == AttemptAction::Follow {
            return self.follow(line);
        }
        if line.action == AttemptAction::Parts {
            return self.go_on_with_parts(line);
        }
        let Some(mut run) = tables::live_run(&self.read(), line.run)? else { return Ok(false) };
        if run.token != line.expected {
            return Ok(false);
        }
        if line.action == AttemptAction::Retry && run.is_in_line() {
            return self.look_at_line(run).map_err(Into::into);
        }
        let waits = run.retry_at.is_some();
        let may_give_up = waits || run.given_up_at().is_some() || run.is_in_queue();
        let leased_until = run.lease().map(|lease| lease.until);
        if let Some(until) = leased_until.filter(|until| *until > self.time) {
            // The clock that found it ended was ahead of the log's, or a beat came first.
            self.arm_leases([(until, vec![run.id])].into());
            return Ok(false);
        }
        // A run that is done in parts is nobody's.
        let is_lost = leased_until.is_some() || (self.is_void(run.owner, run.token) && run.shards().is_none());
        let lost = run.state == RunState::Running && is_lost;
        // A first beat may have come since that was decided. To builds before this level the run goes back all the same.
        let is_begun = run.lease().is_some_and(|lease| lease.confirmed) && self.cached.globals.level >= Level::ACCOUNTS;
        match self.despite_cancel(line.action, &run) {
            AttemptAction::Retry if waits => {
                if let Some(wake_at) = run.retry_at.filter(|due| *due > self.time) {
                    // The clock that found it due was ahead of the log's. Its row in the time index is still there.
                    self.emit(Effect::RetryArmed { run: run.id, token: run.token, wake_at });
                    return Ok(false);
                }
                let token = Token::at(self.next_place());
                self.hand_out(run, token)?;
            }
            AttemptAction::Expire if may_give_up => {
                self.fail(run)?;
            }
            AttemptAction::Return if lost && leased_until.is_none() && self.may_begin_anew(&run) => {
                sometimes!(NobodysAttempt);
                run.attempt -= 1;
                let token = Token::at(self.next_place());
                self.hand_out(run, token)?;
            }
            AttemptAction::Return if lost && leased_until.is_some() && !is_begun => {
                sometimes!(ClaimReturned);
                self.return_unconfirmed(run)?;
            }
            AttemptAction::Extend if lost && leased_until.is_some() => self.extend_lease(run),
            AttemptAction::TimeOut { retry_after } if lost && leased_until.is_some() => {
                let outcome = retry_after.map_or(Outcome::TimedOut, |after| Outcome::Retry { after, timed_out: true });
                let why = self.why_over(&run);
                self.conclude(run, None, outcome, None, why.to_owned())?;
            }
            AttemptAction::TimeOut { retry_after } if self.waits_in_vain(&run) => {
                self.wait_no_longer(run, retry_after)?;
            }
            AttemptAction::Repeat if lost => {
                sometimes!(LeaseLost, leased_until.is_some());
                self.record_attempt(&mut run, AttemptResult::OutcomeUnknown, None, String::new());
                self.leave_queue(&run)?;
                if let Some(flow) = run.flow.as_mut() {
                    flow.is_paced = false;
                }
                let token = Token::at(self.next_place());
                self.hand_out(run, token)?;
            }
            AttemptAction::Cancel if lost && leased_until.is_some() => {
                let task = tables::known_task(&self.read(), run.task)?;
                let run = self.cancel(run, &task.namespace)?;
                self.tell(task, &run, false)?;
            }
            AttemptAction::GiveUp if lost => {
                self.record_attempt(&mut run, AttemptResult::OutcomeUnknown, None, String::new());
                self.fail(run)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// What is left of a decision about a lease if the run was cancelled while that was on its way: it gets no other attempt,
    /// and has not failed. Builds before this level do as was decided.
    fn despite_cancel(&self, action: AttemptAction, run: &Run) -> AttemptAction {
        let is_cancelled = run.lease().is_some() && run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        let is_overtaken = matches!(action, AttemptAction::Return | AttemptAction::Repeat | AttemptAction::GiveUp);
        sometimes!(CancelMetLeaseEnd, is_cancelled && is_overtaken);
        let knows = self.cached.globals.level >= Level::GRACE;
        if is_cancelled && is_overtaken && knows { AttemptAction::Cancel } else { action }
    }

    /// Whether an attempt that was lost does not count, because nobody had it. To builds before this level it does.
    fn may_begin_anew(&self, run: &Run) -> bool {
        run.owner == NodeId::default() && self.cached.globals.level >= Level::PACE
    }

    /// Begins the next attempt of a run that waits out its back-off. If that is over, and the leader has yet to see it,
    /// the attempt begins as well. The timer of the back-off does no harm when it rings: by then the run has another
    /// token, or waits for something else.
    pub fn retry_now(&mut self, namespace: &str, id: RunId) -> Answer {
        let (run, _) = self.unfinished_run(namespace, id)?;
        if run.state != RunState::Retrying {
            return reject(Code::RunLive, format!("run {id} is {}, and waits for no retry", run.state.as_str()));
        }
        let reply = Reply::Run(RunReply { run: id, occurrence: run.occurrence() });
        let spec = tables::spec(&self.read(), run.task, run.version)?;
        // One whose deadline has passed is given up, once its timer rings.
        let may_begin = |spec: TaskSpec| spec.deadline.is_none_or(|deadline| self.time.since(run.fired_at) <= deadline);
        if spec.is_some_and(may_begin) {
            let token = Token::at(self.next_place());
            self.hand_out(run, token)?;
        }
        Ok(reply)
    }

    /// Why an attempt has ended that its worker would have gone on with.
    fn why_over(&self, run: &Run) -> &'static str {
        let times_out = run.lease().map(|lease| lease.times_out);
        match run.ends_by() {
            _ if self.cached.globals.level < Level::ROOM => "",
            Some(ends_by) if times_out >= Some(ends_by) => "the run's deadline had come",
            _ => "it took longer than its timeout",
        }
    }

    fn fail(&mut self, run: Run) -> Answer<()> {
        let task = tables::known_task(&self.read(), run.task)?;
        let state = run.given_up_as();
        let run = self.end(run, state, &task.namespace)?;
        self.tell(task, &run, false)
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::RetryAsked;
    use campanile_model::*;

    use super::super::testing::*;
    use crate::Effect;

    #[test]
    fn an_attempt_is_repeated_only_when_its_node_is_fenced() {
        let mut m = Machine::new();
        m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
        m.create("a", by_hand(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        for action in [AttemptAction::Repeat, AttemptAction::GiveUp, AttemptAction::Retry, AttemptAction::Expire] {
            assert!(!m.attempt(run, token, action), "{action:?} of an attempt that runs");
        }
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(2))).collect();
        m.run(Command::NodeLost { node: NodeId(1), shards });
        assert!(m.attempt(run, token, AttemptAction::Repeat));
        assert!(!m.attempt(run, token, AttemptAction::Repeat), "the token is old by now");
        let repeated = m.get_run(run);
        assert_eq!((repeated.attempt, repeated.owner, repeated.epoch), (2, NodeId(2), 2));
        assert_eq!(repeated.attempts[0].result, AttemptResult::OutcomeUnknown);
        assert!(!m.outcome_with(run, token, Outcome::Succeeded));
        assert!(m.outcome(run, Outcome::Succeeded));
    }

    #[test]
    fn what_becomes_of_leases_is_nothing_to_a_webhook() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
        let run = m.trigger("a");
        let before = m.get_run(run);
        let timed_out = AttemptAction::TimeOut { retry_after: None };
        for _ in ["while its node is there", "when that is lost"] {
            for action in [AttemptAction::Return, AttemptAction::Extend, AttemptAction::Cancel, timed_out] {
                assert!(!m.attempt(run, before.token, action), "{action:?}");
            }
            assert_eq!(m.get_run(run), before);
            m.run(Command::NodeLost { node: NodeId(1), shards: Vec::new() });
        }
    }

    #[test]
    fn who_waits_for_his_turn_may_wait_too_long() {
        let mut m = Machine::new();
        let spec = TaskSpec { start_by: Some(Millis::from_secs(5)), ..with_overlap(Overlap::BufferAll) };
        let id = m.create("a", spec, next(60));
        let runs = [m.trigger("a"), m.trigger("a")];
        let (run, token, wake_at) = (runs[1], Token::default(), at(5).saturating_add(Millis(1)));
        assert!(m.effects.contains(&Effect::RetryArmed { run, token, wake_at }), "{:?}", m.effects);
        m.now = wake_at;
        assert!(m.attempt(run, token, AttemptAction::Expire));
        assert_eq!((m.get_run(run).state, m.task(id).live), (RunState::Missed, vec![runs[0]]));
    }

    #[test]
    fn giving_up_says_that_the_outcome_is_unknown() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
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
        m.create("a", by_hand(), None);
        let (x, y) = (m.trigger("a"), m.trigger("a"));
        for run in [x, y] {
            m.outcome(run, Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        }
        let (x_token, y_token) = (m.get_run(x).token, m.get_run(y).token);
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
    fn until_all_members_know_better_what_nobody_owned_counts() {
        let mut m = Machine::at_level(Level::PATIENCE);
        m.create("a", by_hand(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        let mut m = m.with_node();
        assert!(!m.attempt(run, token, AttemptAction::Return), "builds before would do nothing");
        assert!(m.attempt(run, token, AttemptAction::Repeat));
        assert_eq!(m.get_run(run).attempt, 2);
    }

    #[test]
    fn what_nobody_owned_begins_once_somebody_does() {
        let mut m = Machine::empty();
        m.create("a", by_hand(), None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        m.run(Command::NodeUp { node: NodeId(1), incarnation: 1, shards });
        assert!(m.effects.iter().any(|effect| matches!(effect, Effect::NodeFenced { node: NodeId(0), .. })));
        assert!(m.attempt(run, token, AttemptAction::Return));
        let begun = m.get_run(run);
        assert_eq!((begun.owner, begun.attempt, begun.attempts.len()), (NodeId(1), 1, 0));
        assert!(!m.attempt(run, begun.token, AttemptAction::Return), "it has an owner");
        assert!(m.outcome(run, Outcome::Succeeded));
    }

    fn now(m: &mut Machine, run: RunId) -> Reply {
        m.run(Command::RetryNow { namespace: "default".into(), run })
    }

    #[test]
    fn who_does_not_want_to_wait_has_the_next_attempt_made_now() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
        let run = m.trigger("a");
        assert_eq!(code(&now(&mut m, run)), Some(Code::RunLive), "it is under way");
        m.outcome(run, Outcome::Retry { after: Millis::from_hours(2), timed_out: false });
        let waits = m.get_run(run);
        m.now = at(5);
        let occurrence = waits.occurrence();
        assert_eq!(now(&mut m, run), Reply::Run(RunReply { run, occurrence }));
        let again = m.get_run(run);
        assert_eq!((again.state, again.attempt, again.retry_at), (RunState::Running, 2, None));
        assert!(m.effects.contains(&Effect::AttemptReady { run: Box::new(again.clone()) }), "{:?}", m.effects);
        assert_eq!(code(&now(&mut m, run)), Some(Code::RunLive), "once is enough");
        // The timer that it had waited for still rings.
        m.now = at(7200);
        assert!(!m.attempt(run, waits.token, AttemptAction::Retry));
        assert_eq!(m.get_run(run), again);
        assert!(m.outcome(run, Outcome::Succeeded));
        assert_eq!(code(&now(&mut m, run)), Some(Code::RunFinished), "no other run comes in its place");
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }

    #[test]
    fn what_is_due_begins_now_too_unless_it_is_too_late() {
        let mut m = Machine::new();
        m.create("a", TaskSpec { deadline: Some(Millis::from_secs(7)), ..by_hand() }, None);
        let runs = [m.trigger("a"), m.trigger("a")];
        for run in runs {
            m.outcome(run, Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        }
        let waits = runs.map(|run| m.get_run(run));
        // The leader has more to do, or its clock is behind the log's.
        m.now = at(7);
        assert_eq!(code(&now(&mut m, runs[0])), None);
        assert_eq!((m.get_run(runs[0]).state, m.get_run(runs[0]).attempt), (RunState::Running, 2));
        assert!(!m.attempt(runs[0], waits[0].token, AttemptAction::Retry), "once is enough");
        m.now = at(8);
        assert_eq!(code(&now(&mut m, runs[1])), None);
        assert_eq!(m.get_run(runs[1]), waits[1], "nothing begins after its deadline");
        assert!(m.attempt(runs[1], waits[1].token, AttemptAction::Expire));
    }

    #[test]
    fn a_worker_gets_at_once_what_is_to_be_retried_now() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let run = m.trigger("a");
        assert_eq!(code(&now(&mut m, run)), Some(Code::RunLive), "it waits for a worker, and not for its time");
        let first = m.claim(claim_of("w", None, 1));
        let prepared = Some(Outcome::Retry { after: Millis::from_hours(2), timed_out: false });
        let failed = Completion::Failed { error: "why".into(), retry: RetryAsked::Auto, prepared };
        m.complete("w", (run, first[0].token), failed);
        let waits = m.get_run(run);
        assert_eq!((waits.state, m.claim(claim_of("w", None, 1)).len()), (RunState::Retrying, 0));
        m.now = at(5);
        assert_eq!(code(&now(&mut m, run)), None);
        // Its token is the same until a worker has it.
        assert!(!m.attempt(run, waits.token, AttemptAction::Retry));
        assert_eq!((m.claim(claim_of("w", None, 9)).len(), m.get_run(run).attempt), (1, 2));
        m.now = at(7200);
        assert!(!m.attempt(run, waits.token, AttemptAction::Retry));
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }

    #[test]
    fn who_is_retried_now_keeps_to_the_rate_of_its_key() {
        let mut m = Machine::new();
        let rate = Rate { count: 1, per: Millis::from_secs(60) };
        let rate_limit = Some(RateLimit { key: "k".into(), rate });
        m.create("a", TaskSpec { rate_limit, ..by_hand() }, None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Retry { after: Millis::from_hours(2), timed_out: false });
        m.now = at(5);
        assert_eq!(code(&now(&mut m, run)), None);
        let paced = m.get_run(run);
        assert_eq!((paced.state, paced.is_slowed()), (RunState::Pending, true));
        assert!(m.effects.contains(&Effect::RetryArmed { run, token: paced.token, wake_at: at(60) }));
        assert_eq!(code(&now(&mut m, run)), Some(Code::RunLive), "it does not wait for a retry any more");
        m.now = at(60);
        assert!(m.attempt(run, paced.token, AttemptAction::Retry));
        assert_eq!(m.get_run(run).attempt, 2);
    }

    #[test]
    fn a_run_in_line_is_given_up_when_it_is_too_late() {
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
            let id = m.create("a", TaskSpec { concurrency, start_by, deadline, ..by_hand() }, None);
            let (begun, waits) = (m.trigger("a"), m.trigger("a"));
            let (token, wake_at) = (Token::default(), at(5).saturating_add(Millis(1)));
            assert!(m.effects.contains(&Effect::RetryArmed { run: waits, token, wake_at }), "{:?}", m.effects);
            m.now = wake_at;
            let of_begun = m.get_run(begun).token;
            assert!(!m.attempt(begun, of_begun, AttemptAction::Expire), "it is under way");
            assert!(m.attempt(waits, token, AttemptAction::Expire));
            let missed = u64::from(state == RunState::Missed);
            assert_eq!((m.get_run(waits).state, m.task(id).tally.not_started), (state, missed));
            assert_eq!(m.view().line("default", "k").unwrap(), Line { under_way: 1, ..Line::default() });
        }
    }

    #[test]
    fn an_attempt_that_is_repeated_has_a_time_of_its_own_under_the_rate() {
        let mut m = Machine::new();
        let rate_limit = Some(RateLimit { key: "k".into(), rate: "1/s".parse().unwrap() });
        m.create("a", TaskSpec { rate_limit, ..by_hand() }, None);
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        m.run(Command::NodeUp { node: NodeId(1), incarnation: 12, shards: Vec::new() });
        assert!(m.attempt(run, token, AttemptAction::Repeat));
        let waits = m.get_run(run);
        assert_eq!((waits.state, waits.attempt, waits.is_slowed()), (RunState::Pending, 1, true));
        assert!(m.effects.contains(&Effect::RetryArmed { run, token, wake_at: at(1) }));
        m.now = at(1);
        assert!(m.attempt(run, token, AttemptAction::Retry));
        let again = m.get_run(run);
        assert_eq!((again.state, again.attempt, again.retry_at), (RunState::Running, 2, None));
    }

    #[test]
    fn a_run_that_waits_for_its_turn_is_nobodys_to_go_on_with() {
        let mut m = Machine::new();
        m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs = [m.trigger("a"), m.trigger("a")];
        let waits = m.get_run(runs[1]);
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
            assert!(!m.attempt(runs[1], waits.token, action), "{action:?}");
        }
        assert_eq!(m.get_run(runs[1]), waits);
    }
}
