//! Tests of workers' leases, and of how leased runs end: by completion, timeout or cancellation.

use campanile_model::*;

use super::super::testing::*;
use super::tests::{SUCCEEDED, claim_from, failed, lease_of, machine_with_runs, queue};
use crate::{Effect, RunBlob, TimerKey};

#[test]
fn lease_expires_by_log_time_and_heartbeats_renew_it() {
    let (mut m, runs) = machine_with_runs(1);
    let first = m.claim(claim_of("w", None, 1));
    let armed =
        m.effects.iter().any(|effect| matches!(effect, Effect::LeasesArmed { wake_at, .. } if *wake_at == at(6)));
    assert!(armed, "{:?}", m.effects);
    m.now = at(5);
    assert!(!m.attempt(runs[0], first[0].token, AttemptAction::Return), "it may still be confirmed");
    assert_eq!(m.heartbeat("w", lease_of(&first[0]), Some("half way")), HeartbeatReply::Leased(Millis::from_secs(30)));
    m.now = at(35);
    assert!(!m.attempt(runs[0], first[0].token, AttemptAction::Repeat));
    m.now = at(36);
    assert!(m.attempt(runs[0], first[0].token, AttemptAction::Repeat));
    assert_eq!(m.heartbeat("w", lease_of(&first[0]), None), HeartbeatReply::Lost);
    assert_eq!(m.complete("w", lease_of(&first[0]), SUCCEEDED), CompleteReply::Lost);
    let second = m.claim(claim_of("x", None, 1));
    let run = m.get_run(runs[0]);
    assert_eq!((run.attempt, run.attempts[0].result), (2, AttemptResult::OutcomeUnknown));
    let checkpoint = Some(Json::from_value(&"half way".into()));
    assert_eq!(
        m.view().run_blob(runs[0], RunBlob::Checkpoint).unwrap(),
        checkpoint,
        "the checkpoint is kept for the next attempt"
    );
    assert_eq!(m.complete("w", lease_of(&first[0]), SUCCEEDED), CompleteReply::Lost, "another worker holds the run");
    assert_eq!(m.complete("x", lease_of(&second[0]), SUCCEEDED), CompleteReply::Taken(RunState::Succeeded));
    assert_eq!(m.view().run_blob(runs[0], RunBlob::Checkpoint).unwrap(), None);
    assert_eq!((queue(&m).waiting, queue(&m).leased), (0, 0), "each attempt has left its queue");
}

#[test]
fn unconfirmed_claim_costs_no_attempt() {
    let (mut m, runs) = machine_with_runs(1);
    for released in [true, false] {
        let claimed = m.claim(claim_of("w", None, 1));
        assert_eq!(m.get_run(runs[0]).attempt, 1);
        if released {
            let reply = m.complete("w", lease_of(&claimed[0]), Completion::Released);
            assert_eq!(reply, CompleteReply::Taken(RunState::Pending));
        } else {
            m.now = at(6);
            assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Return));
        }
        let run = m.get_run(runs[0]);
        assert_eq!((run.state, run.attempt, run.token), (RunState::Pending, 0, Token::default()));
        assert_eq!(m.complete("w", lease_of(&claimed[0]), SUCCEEDED), CompleteReply::Lost);
    }
}

#[test]
fn at_most_once_run_fails_if_released_after_starting() {
    let once = Delivery::AtMostOnce;
    let cases = [
        (once, true, Completion::Released, RunState::Failed),
        (once, true, Completion::Declined, RunState::Pending),
        (once, false, Completion::Released, RunState::Pending),
        (Delivery::AtLeastOnce, true, Completion::Released, RunState::Pending),
    ];
    for (delivery, sent_heartbeat, result, state) in cases {
        let mut m = Machine::new();
        m.create("a", TaskSpec { delivery, ..queue_task() }, None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        if sent_heartbeat {
            m.heartbeat("w", lease_of(&claimed[0]), None);
        }
        for _ in ["first request", "repeated request"] {
            let reply = m.complete("w", lease_of(&claimed[0]), result.clone());
            assert_eq!(reply, CompleteReply::Taken(state), "{delivery:?} {sent_heartbeat} {result:?}");
        }
        assert_eq!(m.claim(claim_of("x", None, 1)).len(), usize::from(state == RunState::Pending));
        let begun = m.get_run(run).work.is_some_and(|work| work.begun);
        assert_eq!(begun, delivery == Delivery::AtLeastOnce, "{sent_heartbeat} {result:?}");
    }
}

#[test]
fn claim_confirmed_meanwhile_is_not_requeued() {
    for has_started in [true, false] {
        let (mut m, runs) = machine_with_runs(1);
        let claimed = m.claim(claim_of("w", None, 1));
        if has_started {
            m.heartbeat("w", lease_of(&claimed[0]), None);
        }
        // The clocks were set forward.
        m.now = at(3600);
        assert_eq!(m.attempt(runs[0], claimed[0].token, AttemptAction::Return), !has_started);
        assert_eq!(m.get_run(runs[0]).state, if has_started { RunState::Running } else { RunState::Pending });
    }
}

#[test]
fn cancel_overrides_an_earlier_lease_decision() {
    use AttemptAction::{GiveUp, Repeat, Return};
    for action in [Return, Repeat, GiveUp] {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        if action != Return {
            m.heartbeat("w", lease_of(&claimed[0]), None);
        }
        m.now = at(31);
        m.run(Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(5) });
        assert!(m.attempt(run, claimed[0].token, action), "{action:?}");
        assert_eq!(m.get_run(run).state, RunState::Cancelled, "{action:?}");
    }
}

#[test]
fn repeated_release_gets_the_same_reply_until_the_next_release() {
    let again = CompleteReply::Taken(RunState::Pending);
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let run = m.trigger("a");
    let first = m.claim(claim_of("w", None, 1));
    let release =
        |m: &mut Machine, by, claimed: &[LeasedRun]| m.complete(by, lease_of(&claimed[0]), Completion::Released);
    assert_eq!(release(&mut m, "w", &first), CompleteReply::Taken(RunState::Pending));
    assert_eq!(release(&mut m, "w", &first), again);
    let second = m.claim(claim_of("x", None, 1));
    assert_eq!(release(&mut m, "w", &first), again, "even though another worker holds the run");
    let held_by_x = m.get_run(run).lease().is_some_and(|lease| lease.worker == "x");
    assert!(held_by_x, "the other worker keeps the run");
    assert_eq!(
        m.complete("w", lease_of(&first[0]), SUCCEEDED),
        CompleteReply::Lost,
        "the worker reported a different result before"
    );
    release(&mut m, "x", &second);
    assert_eq!(release(&mut m, "w", &first), CompleteReply::Lost, "only the last release is remembered");
    assert_eq!(release(&mut m, "x", &second), again);
}

#[test]
fn new_leader_extends_the_lease() {
    let (mut m, runs) = machine_with_runs(1);
    let claimed = m.claim(claim_of("w", None, 1));
    m.heartbeat("w", lease_of(&claimed[0]), None);
    m.now = at(50);
    assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Extend));
    assert!(matches!(m.effects[..], [Effect::LeasesArmed { wake_at, .. }] if wake_at == at(81)));
    let lease = m.get_run(runs[0]).lease().cloned().expect("a lease");
    assert_eq!((lease.renewed_at, lease.confirmed), (at(50), true));
    assert_eq!(m.complete("w", lease_of(&claimed[0]), SUCCEEDED), CompleteReply::Taken(RunState::Succeeded));
}

#[test]
fn a_workers_grace_extends_only_its_own_lease_past_the_timeout() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { timeout: Millis::from_secs(10), ..queue_task() }, None);
    let run = m.trigger("a");
    let mut with_grace = claim_of("w", Some("1"), 1);
    with_grace.about.labels.insert(GRACE_LABEL.into(), "5s".into());
    let times_out = |m: &Machine| m.get_run(run).lease().unwrap().times_out;
    m.claim(with_grace.clone());
    assert_eq!(times_out(&m), at(15));
    m.now = at(1);
    let repeated = m.claim(with_grace);
    assert_eq!(times_out(&m), at(16), "a repeated claim starts the timeout again");
    m.complete("w", lease_of(&repeated[0]), Completion::Declined);
    m.claim(claim_of("other", None, 1));
    assert_eq!(times_out(&m), at(11));
}

#[test]
fn failed_attempt_is_retried_and_the_retry_times_out() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { timeout: Millis::from_secs(10), ..queue_task() }, None);
    let run = m.trigger("a");
    let first = m.claim(claim_of("w", None, 1));
    let retryable_failure = failed(Outcome::Retry { after: Millis::from_secs(3), timed_out: false });
    let unprepared = Completion::Failed { error: String::new(), retry: Default::default(), prepared: None };
    let lines = vec![CompleteItem::new(run, first[0].token, unprepared)];
    let complete = Command::Complete(Box::new(Complete { worker: worker("w"), lines }));
    assert_eq!(code(&m.run(complete)), Some(Code::Conflict), "the leader has not prepared the outcome");
    assert_eq!(
        m.complete("w", lease_of(&first[0]), retryable_failure.clone()),
        CompleteReply::Taken(RunState::Retrying)
    );
    assert_eq!(
        m.complete("w", lease_of(&first[0]), retryable_failure.clone()),
        CompleteReply::Taken(RunState::Retrying)
    );
    assert!(m.claim(claim_of("w", None, 1)).is_empty());
    m.now = at(3);
    assert!(m.attempt(run, first[0].token, AttemptAction::Retry));
    let second = m.claim(claim_of("w", None, 1));
    let reply = m.complete("w", lease_of(&first[0]), retryable_failure.clone());
    assert_eq!(reply, CompleteReply::Taken(RunState::Retrying), "same reply as the first time");
    m.heartbeat("w", lease_of(&second[0]), None);
    m.now = at(14);
    assert!(m.attempt(run, second[0].token, AttemptAction::TimeOut { retry_after: None }));
    let ended = m.get_run(run);
    assert_eq!((ended.state, ended.attempt), (RunState::TimedOut, 2));
    assert_eq!(m.heartbeat("w", lease_of(&second[0]), None), HeartbeatReply::Ended(RunState::TimedOut));
    assert_eq!(
        m.complete("w", lease_of(&first[0]), retryable_failure),
        CompleteReply::Taken(RunState::Retrying),
        "same reply after the run has ended"
    );
}

#[test]
fn worker_is_notified_of_a_cancel() {
    let (mut m, runs) = machine_with_runs(2);
    let claimed = m.claim(claim_of("w", None, 1));
    for run in runs {
        m.run(Command::CancelRun { namespace: "default".into(), run });
        let notified = m.effects.iter().any(|effect| matches!(effect, Effect::WorkCancelled { .. }));
        assert_eq!(notified, run == claimed[0].run);
    }
    assert_eq!(m.heartbeat("w", lease_of(&claimed[0]), None), HeartbeatReply::Ended(RunState::Cancelled));
    assert_eq!(m.complete("w", lease_of(&claimed[0]), SUCCEEDED), CompleteReply::Lost);
    assert_eq!((queue(&m).waiting, queue(&m).leased), (0, 0));
}

#[test]
fn deadline_ends_an_unclaimed_run() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { deadline: Some(Millis::from_secs(7)), ..queue_task() }, None);
    let run = m.trigger("a");
    let wakes =
        m.effects.iter().any(|effect| matches!(effect, Effect::RunTimerArmed { wake_at, .. } if *wake_at > at(7)));
    assert!(wakes);
    m.now = at(8);
    assert!(m.attempt(run, Token::default(), AttemptAction::Expire));
    assert_eq!((m.get_run(run).state, queue(&m).waiting), (RunState::Failed, 0));
}

#[test]
fn retry_waits_for_a_worker_until_the_deadline() {
    let mut m = Machine::new();
    let start_by = Some(Millis::from_secs(2));
    let deadline = Some(Millis::from_secs(7));
    m.create("a", TaskSpec { start_by, deadline, ..queue_task() }, None);
    let run = m.trigger("a");
    let (_, token) = lease_of(&m.claim(claim_of("w", None, 1))[0]);
    m.complete("w", (run, token), failed(Outcome::Retry { after: Millis::from_secs(1), timed_out: false }));
    m.now = at(1);
    assert!(m.attempt(run, token, AttemptAction::Retry));
    let wake_at = at(7).saturating_add(Millis(1));
    assert_eq!((m.get_run(run).state, m.get_run(run).expires_at()), (RunState::Pending, Some(wake_at)));
    assert!(m.effects.contains(&Effect::RunTimerArmed { run, token, wake_at }), "{:?}", m.effects);
    m.now = wake_at;
    assert!(m.attempt(run, token, AttemptAction::Expire));
    assert_eq!((m.get_run(run).state, queue(&m).waiting), (RunState::Failed, 0));
}

#[test]
fn attempt_actions_do_not_end_a_valid_lease() {
    let (mut m, runs) = machine_with_runs(1);
    let token = m.claim(claim_of("w", None, 1))[0].token;
    let before = m.get_run(runs[0]);
    m.now = at(5);
    let actions = [
        AttemptAction::Return,
        AttemptAction::Extend,
        AttemptAction::TimeOut { retry_after: None },
        AttemptAction::Repeat,
        AttemptAction::GiveUp,
        AttemptAction::Cancel,
        AttemptAction::Expire,
    ];
    for action in actions {
        assert!(!m.attempt(runs[0], token, action), "{action:?}");
        let is_armed = matches!(m.effects[..], [Effect::LeasesArmed { wake_at, .. }] if wake_at == at(6));
        assert!(is_armed, "{action:?}: {:?}", m.effects);
    }
    assert_eq!(m.get_run(runs[0]), before);
}

#[test]
fn timed_out_attempt_follows_the_retry_policy() {
    for (retry_after, state) in [(Some(Millis::from_secs(3)), RunState::Retrying), (None, RunState::TimedOut)] {
        let mut m = Machine::new();
        m.create("a", TaskSpec { timeout: Millis::from_secs(10), ..queue_task() }, None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        m.heartbeat("w", lease_of(&claimed[0]), None);
        m.now = at(11);
        assert!(m.attempt(run, claimed[0].token, AttemptAction::TimeOut { retry_after }));
        let run = m.get_run(run);
        let retry_at = retry_after.map(|after| m.now.saturating_add(after));
        assert_eq!((run.state, run.retry_at), (state, retry_at));
        assert_eq!(run.attempts[0].result, AttemptResult::TimedOut);
        assert_eq!(queue(&m).leased, 0);
    }
}

#[test]
fn timeout_error_names_the_deadline_or_the_timeout() {
    let cases = [
        (Level::BASELINE, Some(7), "the run's deadline had come"),
        (Level::V16, Some(60), "the attempt timed out"),
        (Level::BASELINE, None, "it took longer than its timeout"),
        (Level::V16, Some(7), "the run's deadline passed"),
    ];
    for (level, deadline, error) in cases {
        let mut m = Machine::at_level(level).with_node();
        let timeout = Millis::from_secs(10);
        let deadline = deadline.map(Millis::from_secs);
        m.create("a", TaskSpec { timeout, deadline, ..queue_task() }, None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        m.heartbeat("w", lease_of(&claimed[0]), None);
        m.now = at(11);
        assert!(m.attempt(run, claimed[0].token, AttemptAction::TimeOut { retry_after: None }));
        assert_eq!(m.get_run(run).attempts[0].error, error, "{deadline:?}");
    }
}

fn stop(run: RunId, secs: u64) -> Command {
    Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(secs) }
}

#[test]
fn a_worker_may_end_a_cancelled_run_by_itself() {
    let cases = [
        (SUCCEEDED, RunState::Succeeded),
        (failed(Outcome::Failed), RunState::Cancelled),
        (failed(Outcome::TimedOut), RunState::Cancelled),
        (failed(Outcome::Retry { after: Millis(1), timed_out: false }), RunState::Cancelled),
        (Completion::Released, RunState::Cancelled),
    ];
    for (result, state) in cases {
        let (mut m, runs) = machine_with_runs(1);
        let claimed = m.claim(claim_of("w", None, 1));
        m.heartbeat("w", lease_of(&claimed[0]), None);
        assert!(matches!(m.run(stop(runs[0], 10)), Reply::Run(_)));
        let (run, token) = lease_of(&claimed[0]);
        assert!(m.effects.contains(&Effect::WorkCancelled { worker: worker("w"), run, token }));
        m.now = at(4);
        assert_eq!(m.heartbeat("w", (run, token), None), HeartbeatReply::ToStop(Millis::from_secs(6)));
        assert_eq!(m.complete("w", (run, token), result.clone()), CompleteReply::Taken(state), "{result:?}");
        assert_eq!((m.get_run(run).state, queue(&m).waiting, queue(&m).leased), (state, 0, 0));
        if result == Completion::Released {
            assert_eq!(m.get_run(run).in_doubt(), 0);
            assert_eq!(m.complete("w", (run, token), result), CompleteReply::Taken(state), "repeated request");
        }
    }
}

#[test]
fn a_run_that_ends_unanswered_within_its_grace_period_is_in_doubt() {
    fn lose_worker(m: &mut Machine, (run, token): (RunId, Token)) {
        m.now = m.get_run(run).lease().unwrap().until;
        assert!(m.attempt(run, token, AttemptAction::Cancel));
    }
    type End = fn(&mut Machine, (RunId, Token));
    let cases: [(bool, End, u32); 4] = [
        (true, lose_worker, 1),
        (true, |m, (run, _)| _ = m.run(Command::CancelRun { namespace: "default".into(), run }), 1),
        (true, |m, _| _ = m.delete("a", true), 1),
        (false, lose_worker, 0),
    ];
    for (number, (has_started, end, in_doubt)) in cases.into_iter().enumerate() {
        let (mut m, runs) = machine_with_runs(1);
        let held = lease_of(&m.claim(claim_of("w", None, 1))[0]);
        if has_started {
            m.heartbeat("w", held, None);
        }
        m.run(stop(runs[0], 3600));
        end(&mut m, held);
        let run = m.get_run(runs[0]);
        assert_eq!((run.state, run.in_doubt()), (RunState::Cancelled, in_doubt), "{number}");
    }
}

#[test]
fn repeated_claim_does_not_extend_the_grace_period() {
    let (mut m, runs) = machine_with_runs(1);
    let claimed = m.claim(claim_of("w", Some("1"), 1));
    m.run(stop(runs[0], 2));
    m.now = at(1);
    assert_eq!(m.claim(claim_of("w", Some("1"), 1)), claimed);
    assert_eq!(m.heartbeat("w", lease_of(&claimed[0]), None), HeartbeatReply::ToStop(Millis::from_secs(1)));
    m.now = at(3);
    assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Cancel));
}

#[test]
fn cancelled_run_ends_after_its_grace_period() {
    let (mut m, runs) = machine_with_runs(3);
    let claimed = m.claim(claim_of("w", None, 3));
    for claimed in &claimed {
        m.heartbeat("w", lease_of(claimed), None);
    }
    let states = |m: &Machine| runs.iter().map(|run| m.get_run(*run).state).collect::<Vec<_>>();
    for (index, secs) in [(0, 10), (1, 10), (2, 0), (1, 10)] {
        m.run(stop(runs[index], secs));
    }
    let expected = [RunState::Running, RunState::Running, RunState::Cancelled];
    assert_eq!(states(&m), expected, "a repeated request keeps the grace; a request without a grace does not wait");
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0], "each lease has a timer");
    m.now = at(10);
    assert!(!m.attempt(runs[0], claimed[0].token, AttemptAction::Cancel));
    m.now = at(11);
    assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Cancel));
    assert!(m.attempt(runs[1], claimed[1].token, AttemptAction::Cancel));
    assert_eq!(states(&m), [RunState::Cancelled; 3]);
}

#[test]
fn claims_need_prompt_confirmation_except_from_nodes() {
    let (mut m, _) = machine_with_runs(1);
    m.create("exec", TaskSpec { target: Target::Exec(ExecTarget::new(vec!["true".into()])), ..manual_task() }, None);
    m.trigger("exec");
    let ends = |m: &Machine| {
        m.effects.iter().find_map(|effect| match effect {
            Effect::LeasesArmed { wake_at, .. } => Some(*wake_at),
            _ => None,
        })
    };
    m.claim(Claim { lease: Millis::from_secs(2), ..claim_of("w", None, 1) });
    assert_eq!(ends(&m), Some(at(3)), "the lease is shorter than the confirmation timeout");
    m.claim(claim_from(&[EXEC_QUEUE], 1));
    assert_eq!(ends(&m), Some(at(31)));
}

#[test]
fn leases_that_are_renewed_together_end_together() {
    let (mut m, runs) = machine_with_runs(2);
    let claimed = m.claim(claim_of("w", None, 2));
    let mut heartbeat = |secs, progress: [Option<u16>; 2]| {
        m.now = at(secs);
        let lines = claimed.iter().zip(progress);
        let lines = lines.map(|(claim, progress)| HeartbeatItem {
            run: claim.run,
            token: claim.token,
            progress,
            checkpoint: None,
            progress_data: None,
        });
        m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: lines.collect() })));
        let [Effect::LeasesArmed { position: place, wake_at }] = &m.effects[..] else { panic!("{:?}", m.effects) };
        let timer = Timer::Leases(*place);
        let wake_at = *wake_at;
        let ending = m.view().lease_timer_runs(TimerKey { wake_at, timer }).unwrap();
        let stored_progress = runs.iter().map(|run| m.get_run(*run).progress());
        (wake_at, ending, stored_progress.collect::<Vec<_>>())
    };
    assert_eq!(heartbeat(2, [Some(500), None]), (at(33), runs.clone(), vec![Some(500), None]));
    assert_eq!(
        heartbeat(4, [None, Some(7)]),
        (at(35), runs.clone(), vec![Some(500), Some(7)]),
        "earlier progress is kept"
    );
}

#[test]
fn final_state_is_reported_only_to_the_last_lease_holder() {
    let (mut m, _) = machine_with_runs(1);
    m.run(Command::CreateNamespace { namespace: "other".into() });
    let (run, token) = lease_of(&m.claim(claim_of("w", None, 1))[0]);
    m.complete("w", (run, token), SUCCEEDED);
    let state = RunState::Succeeded;
    let cases = [
        ("default", token, HeartbeatReply::Ended(state), CompleteReply::Taken(state)),
        ("default", Token(token.0 + 1), HeartbeatReply::Lost, CompleteReply::Lost),
        ("other", token, HeartbeatReply::Lost, CompleteReply::Lost),
    ];
    for (namespace, token, heartbeat_reply, complete_reply) in cases {
        let by = WorkerName { namespace: namespace.into(), name: "w".into() };
        let lines = vec![HeartbeatItem::new(run, token)];
        let reply = m.run(Command::Beat(Box::new(Beat { worker: by.clone(), lines })));
        assert_eq!(reply, Reply::Beaten { lines: vec![heartbeat_reply] }, "{namespace}, {token}");
        let lines = vec![CompleteItem::new(run, token, SUCCEEDED)];
        let completed = m.run(Command::Complete(Box::new(Complete { worker: by, lines })));
        assert_eq!(completed, Reply::Completed { lines: vec![complete_reply] }, "{namespace}, {token}");
    }
}

#[test]
fn a_claim_confirms_only_a_first_attempt_that_is_not_the_last() {
    let mut once = queue_task();
    once.retry.max_attempts = 1;
    let at_most_once = TaskSpec { delivery: Delivery::AtMostOnce, ..queue_task() };
    let expiring = TaskSpec { start_by: Some(Millis::from_secs(10)), ..queue_task() };
    let urgent = TaskSpec { deadline: Some(Millis::from_secs(10)), ..queue_task() };
    let cases = [(queue_task(), true), (once, false), (at_most_once, false), (expiring, false), (urgent, false)];
    for (spec, is_confirmed) in cases {
        let mut m = Machine::new();
        m.create("a", spec, None);
        let run = m.trigger("a");
        let token = m.claim(Claim { confirm: true, ..claim_of("w", None, 1) })[0].token;
        let lease = m.get_run(run).lease().cloned().unwrap();
        assert_eq!((lease.confirmed, lease.duration() == lease.period), (is_confirmed, is_confirmed));
        m.complete("w", (run, token), Completion::Declined);
        assert_eq!(m.get_run(run).attempt, 0);
    }
}
