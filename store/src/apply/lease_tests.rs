//! Leases of workers, and how their runs end: by themselves, by a time that is over, or by a cancel.

use campanile_model::*;

use super::super::testing::*;
use super::tests::{SUCCEEDED, claim_from, failed, held, machine, queue};
use crate::{Effect, Left, TimerKey};

#[test]
fn a_lease_ends_when_the_log_says_so_and_not_before_a_beat() {
    let (mut m, runs) = machine(1);
    let first = m.claim(claim_of("w", None, 1));
    let armed = m.effects.iter().any(|it| matches!(it, Effect::LeasesArmed { wake_at, .. } if *wake_at == at(6)));
    assert!(armed, "{:?}", m.effects);
    m.now = at(5);
    assert!(!m.attempt(runs[0], first[0].token, AttemptAction::Return), "it may still be confirmed");
    assert_eq!(m.beat("w", held(&first[0]), Some("half way")), Beating::Leased(Millis::from_secs(30)));
    m.now = at(35);
    assert!(!m.attempt(runs[0], first[0].token, AttemptAction::Repeat));
    m.now = at(36);
    assert!(m.attempt(runs[0], first[0].token, AttemptAction::Repeat));
    assert_eq!(m.beat("w", held(&first[0]), None), Beating::Lost);
    assert_eq!(m.complete("w", held(&first[0]), SUCCEEDED), Completing::Lost);
    let second = m.claim(claim_of("x", None, 1));
    let run = m.get_run(runs[0]);
    assert_eq!((run.attempt, run.attempts[0].result), (2, AttemptResult::OutcomeUnknown));
    let checkpoint = Some(Json::from_value(&"half way".into()));
    assert_eq!(m.view().left(runs[0], Left::Checkpoint).unwrap(), checkpoint, "for the next one");
    assert_eq!(m.complete("w", held(&first[0]), SUCCEEDED), Completing::Lost, "it is another's");
    assert_eq!(m.complete("x", held(&second[0]), SUCCEEDED), Completing::Taken(RunState::Succeeded));
    assert_eq!(m.view().left(runs[0], Left::Checkpoint).unwrap(), None);
    assert_eq!((queue(&m).waiting, queue(&m).leased), (0, 0), "each attempt has left its queue");
}

#[test]
fn what_no_worker_has_begun_costs_no_attempt() {
    let (mut m, runs) = machine(1);
    for released in [true, false] {
        let claimed = m.claim(claim_of("w", None, 1));
        assert_eq!(m.get_run(runs[0]).attempt, 1);
        if released {
            let given_back = m.complete("w", held(&claimed[0]), Completion::Released);
            assert_eq!(given_back, Completing::Taken(RunState::Pending));
        } else {
            m.now = at(6);
            assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Return));
        }
        let run = m.get_run(runs[0]);
        assert_eq!((run.state, run.attempt, run.token), (RunState::Pending, 0, Token::default()));
        assert_eq!(m.complete("w", held(&claimed[0]), SUCCEEDED), Completing::Lost);
    }
}

#[test]
fn what_may_be_begun_once_only_fails_when_its_worker_gives_it_back() {
    let once = Delivery::AtMostOnce;
    let cases = [
        (once, true, Completion::Released, RunState::Failed),
        (once, true, Completion::Declined, RunState::Pending),
        (once, false, Completion::Released, RunState::Pending),
        (Delivery::AtLeastOnce, true, Completion::Released, RunState::Pending),
    ];
    for (delivery, has_beaten, result, state) in cases {
        let mut m = Machine::new();
        m.create("a", TaskSpec { delivery, ..for_workers() }, None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        if has_beaten {
            m.beat("w", held(&claimed[0]), None);
        }
        for _ in ["said once", "said again"] {
            let given_back = m.complete("w", held(&claimed[0]), result.clone());
            assert_eq!(given_back, Completing::Taken(state), "{delivery:?} {has_beaten} {result:?}");
        }
        assert_eq!(m.claim(claim_of("x", None, 1)).len(), usize::from(state == RunState::Pending));
        let begun = m.get_run(run).work.is_some_and(|work| work.begun);
        assert_eq!(begun, delivery == Delivery::AtLeastOnce, "{has_beaten} {result:?}");
    }
    let since = |result| {
        let lines = vec![CompleteLine { run: RunId(1), token: Token(1), result }];
        Command::Complete(Box::new(Complete { worker: worker("w"), lines })).since()
    };
    assert_eq!([Completion::Released, Completion::Declined].map(since), [Level::WORK, Level::ACCOUNTS]);
}

#[test]
fn what_was_begun_meanwhile_does_not_go_back() {
    for is_begun in [true, false] {
        let (mut m, runs) = machine(1);
        let claimed = m.claim(claim_of("w", None, 1));
        if is_begun {
            m.beat("w", held(&claimed[0]), None);
        }
        // The clocks were set forward.
        m.now = at(3600);
        assert_eq!(m.attempt(runs[0], claimed[0].token, AttemptAction::Return), !is_begun);
        assert_eq!(m.get_run(runs[0]).state, if is_begun { RunState::Running } else { RunState::Pending });
    }
}

#[test]
fn a_cancel_holds_against_what_was_decided_before_it() {
    use AttemptAction::{GiveUp, Repeat, Return};
    for (action, before) in [(Return, RunState::Pending), (Repeat, RunState::Pending), (GiveUp, RunState::Failed)] {
        for (level, state) in [(Level::ACCOUNTS, before), (Level::GRACE, RunState::Cancelled)] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", for_workers(), None);
            let run = m.trigger("a");
            let claimed = m.claim(claim_of("w", None, 1));
            if action != Return {
                m.beat("w", held(&claimed[0]), None);
            }
            m.now = at(31);
            m.run(Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(5) });
            assert!(m.attempt(run, claimed[0].token, action), "{action:?} at level {level}");
            assert_eq!(m.get_run(run).state, state, "{action:?} at level {level}");
        }
    }
}

#[test]
fn who_gives_a_run_back_is_answered_the_same_until_another_one_does() {
    for (level, again) in [(Level::PATIENCE, Completing::Lost), (Level::PACE, Completing::Taken(RunState::Pending))] {
        let mut m = Machine::at_level(level).with_node();
        m.create("a", for_workers(), None);
        let run = m.trigger("a");
        let first = m.claim(claim_of("w", None, 1));
        let release =
            |m: &mut Machine, by, claimed: &[Claimed]| m.complete(by, held(&claimed[0]), Completion::Released);
        assert_eq!(release(&mut m, "w", &first), Completing::Taken(RunState::Pending));
        assert_eq!(release(&mut m, "w", &first), again, "at level {level}");
        let second = m.claim(claim_of("x", None, 1));
        assert_eq!(release(&mut m, "w", &first), again, "although another one has it");
        let held_by_x = m.get_run(run).lease().is_some_and(|lease| lease.worker == "x");
        assert!(held_by_x, "and keeps it");
        assert_eq!(m.complete("w", held(&first[0]), SUCCEEDED), Completing::Lost, "it has said something else");
        release(&mut m, "x", &second);
        assert_eq!(release(&mut m, "w", &first), Completing::Lost, "one is remembered");
        assert_eq!(release(&mut m, "x", &second), again);
    }
}

#[test]
fn a_new_leader_gives_the_time_again() {
    let (mut m, runs) = machine(1);
    let claimed = m.claim(claim_of("w", None, 1));
    m.beat("w", held(&claimed[0]), None);
    m.now = at(50);
    assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Extend));
    assert!(matches!(m.effects[..], [Effect::LeasesArmed { wake_at, .. }] if wake_at == at(81)));
    let lease = m.get_run(runs[0]).lease().cloned().expect("a lease");
    assert_eq!((lease.renewed_at, lease.confirmed), (at(50), true));
    assert_eq!(m.complete("w", held(&claimed[0]), SUCCEEDED), Completing::Taken(RunState::Succeeded));
}

#[test]
fn a_failure_is_tried_again_and_an_attempt_may_take_too_long() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { timeout: Millis::from_secs(10), ..for_workers() }, None);
    let run = m.trigger("a");
    let first = m.claim(claim_of("w", None, 1));
    let again = failed(Outcome::Retry { after: Millis::from_secs(3), timed_out: false });
    let unprepared = Completion::Failed { error: String::new(), retry: Default::default(), prepared: None };
    let lines = vec![CompleteLine { run, token: first[0].token, result: unprepared }];
    let complete = Command::Complete(Box::new(Complete { worker: worker("w"), lines }));
    assert_eq!(code(&m.run(complete)), Some(Code::Conflict), "the leader has not said what follows");
    assert_eq!(m.complete("w", held(&first[0]), again.clone()), Completing::Taken(RunState::Retrying));
    assert_eq!(m.complete("w", held(&first[0]), again.clone()), Completing::Taken(RunState::Retrying));
    assert!(m.claim(claim_of("w", None, 1)).is_empty());
    m.now = at(3);
    assert!(m.attempt(run, first[0].token, AttemptAction::Retry));
    let second = m.claim(claim_of("w", None, 1));
    let told = m.complete("w", held(&first[0]), again.clone());
    assert_eq!(told, Completing::Taken(RunState::Retrying), "as the first time");
    m.beat("w", held(&second[0]), None);
    m.now = at(14);
    assert!(m.attempt(run, second[0].token, AttemptAction::TimeOut { retry_after: None }));
    let ended = m.get_run(run);
    assert_eq!((ended.state, ended.attempt), (RunState::TimedOut, 2));
    assert_eq!(m.beat("w", held(&second[0]), None), Beating::Ended(RunState::TimedOut));
    assert_eq!(m.complete("w", held(&first[0]), again), Completing::Taken(RunState::Retrying), "even now");
}

#[test]
fn a_worker_is_told_that_its_run_is_cancelled() {
    let (mut m, runs) = machine(2);
    let claimed = m.claim(claim_of("w", None, 1));
    for run in runs {
        m.run(Command::CancelRun { namespace: "default".into(), run });
        let told = m.effects.iter().any(|effect| matches!(effect, Effect::WorkCancelled { .. }));
        assert_eq!(told, run == claimed[0].run);
    }
    assert_eq!(m.beat("w", held(&claimed[0]), None), Beating::Ended(RunState::Cancelled));
    assert_eq!(m.complete("w", held(&claimed[0]), SUCCEEDED), Completing::Lost);
    assert_eq!((queue(&m).waiting, queue(&m).leased), (0, 0));
}

#[test]
fn a_deadline_ends_what_nobody_claims() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { deadline: Some(Millis::from_secs(7)), ..for_workers() }, None);
    let run = m.trigger("a");
    let wakes = m.effects.iter().any(|effect| matches!(effect, Effect::RetryArmed { wake_at, .. } if *wake_at > at(7)));
    assert!(wakes);
    m.now = at(8);
    assert!(m.attempt(run, Token::default(), AttemptAction::Expire));
    assert_eq!((m.get_run(run).state, queue(&m).waiting), (RunState::Failed, 0));
}

#[test]
fn what_was_begun_once_waits_for_a_worker_until_its_deadline() {
    let mut m = Machine::new();
    let (start_by, deadline) = (Some(Millis::from_secs(2)), Some(Millis::from_secs(7)));
    m.create("a", TaskSpec { start_by, deadline, ..for_workers() }, None);
    let run = m.trigger("a");
    let (_, token) = held(&m.claim(claim_of("w", None, 1))[0]);
    m.complete("w", (run, token), failed(Outcome::Retry { after: Millis::from_secs(1), timed_out: false }));
    m.now = at(1);
    assert!(m.attempt(run, token, AttemptAction::Retry));
    let wake_at = at(7).saturating_add(Millis(1));
    assert_eq!((m.get_run(run).state, m.get_run(run).given_up_at()), (RunState::Pending, Some(wake_at)));
    assert!(m.effects.contains(&Effect::RetryArmed { run, token, wake_at }), "{:?}", m.effects);
    m.now = wake_at;
    assert!(m.attempt(run, token, AttemptAction::Expire));
    assert_eq!((m.get_run(run).state, queue(&m).waiting), (RunState::Failed, 0));
}

#[test]
fn a_lease_that_goes_on_is_nobodys_to_end() {
    let (mut m, runs) = machine(1);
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
fn who_takes_too_long_is_tried_again_as_the_policy_says() {
    for (retry_after, state) in [(Some(Millis::from_secs(3)), RunState::Retrying), (None, RunState::TimedOut)] {
        let mut m = Machine::new();
        m.create("a", TaskSpec { timeout: Millis::from_secs(10), ..for_workers() }, None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        m.beat("w", held(&claimed[0]), None);
        m.now = at(11);
        assert!(m.attempt(run, claimed[0].token, AttemptAction::TimeOut { retry_after }));
        let (run, retry_at) = (m.get_run(run), retry_after.map(|after| m.now.saturating_add(after)));
        assert_eq!((run.state, run.retry_at), (state, retry_at));
        assert_eq!(run.attempts[0].result, AttemptResult::TimedOut);
        assert_eq!(queue(&m).leased, 0);
    }
}

#[test]
fn what_has_taken_too_long_says_by_which_measure() {
    let cases = [
        (Level::ROOM, Some(7), "the run's deadline had come"),
        (Level::ROOM, Some(60), "it took longer than its timeout"),
        (Level::ROOM, None, "it took longer than its timeout"),
        (Level::TENANCY, Some(7), ""),
    ];
    for (level, deadline, error) in cases {
        let mut m = Machine::at_level(level).with_node();
        let (timeout, deadline) = (Millis::from_secs(10), deadline.map(Millis::from_secs));
        m.create("a", TaskSpec { timeout, deadline, ..for_workers() }, None);
        let run = m.trigger("a");
        let claimed = m.claim(claim_of("w", None, 1));
        m.beat("w", held(&claimed[0]), None);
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
        let (mut m, runs) = machine(1);
        let claimed = m.claim(claim_of("w", None, 1));
        m.beat("w", held(&claimed[0]), None);
        assert!(matches!(m.run(stop(runs[0], 10)), Reply::Run(_)));
        let (run, token) = held(&claimed[0]);
        assert!(m.effects.contains(&Effect::WorkCancelled { worker: worker("w"), run, token }));
        m.now = at(4);
        assert_eq!(m.beat("w", (run, token), None), Beating::ToStop(Millis::from_secs(6)));
        assert_eq!(m.complete("w", (run, token), result.clone()), Completing::Taken(state), "{result:?}");
        assert_eq!((m.get_run(run).state, queue(&m).waiting, queue(&m).leased), (state, 0, 0));
        if result == Completion::Released {
            assert_eq!(m.complete("w", (run, token), result), Completing::Taken(state), "said again");
        }
    }
}

#[test]
fn a_claim_that_is_asked_for_again_brings_back_no_time_that_a_cancel_took() {
    let (mut m, runs) = machine(1);
    let claimed = m.claim(claim_of("w", Some("1"), 1));
    m.run(stop(runs[0], 2));
    m.now = at(1);
    assert_eq!(m.claim(claim_of("w", Some("1"), 1)), claimed);
    assert_eq!(m.beat("w", held(&claimed[0]), None), Beating::ToStop(Millis::from_secs(1)));
    m.now = at(3);
    assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Cancel));
}

#[test]
fn a_cancelled_run_ends_at_the_latest_when_its_worker_was_to_end_it() {
    let (mut m, runs) = machine(3);
    let claimed = m.claim(claim_of("w", None, 3));
    for claimed in &claimed {
        m.beat("w", held(claimed), None);
    }
    let states = |m: &Machine| runs.iter().map(|run| m.get_run(*run).state).collect::<Vec<_>>();
    for (place, secs) in [(0, 10), (1, 10), (2, 0), (1, 10)] {
        m.run(stop(runs[place], secs));
    }
    let expected = [RunState::Running, RunState::Running, RunState::Cancelled];
    assert_eq!(states(&m), expected, "a repeated request keeps the grace; a request without a grace does not wait");
    assert_eq!(m.view().contradictions().unwrap(), [""; 0], "something ends the lease in time");
    m.now = at(10);
    assert!(!m.attempt(runs[0], claimed[0].token, AttemptAction::Cancel));
    m.now = at(11);
    assert!(m.attempt(runs[0], claimed[0].token, AttemptAction::Cancel));
    assert!(m.attempt(runs[1], claimed[1].token, AttemptAction::Cancel));
    assert_eq!(states(&m), [RunState::Cancelled; 3]);
}

#[test]
fn a_claim_is_to_be_confirmed_in_time_except_by_a_node() {
    let (mut m, _) = machine(1);
    m.create("exec", TaskSpec { target: Target::Exec(ExecTarget::new(vec!["true".into()])), ..by_hand() }, None);
    m.trigger("exec");
    let ends = |m: &Machine| {
        m.effects.iter().find_map(|effect| match effect {
            Effect::LeasesArmed { wake_at, .. } => Some(*wake_at),
            _ => None,
        })
    };
    m.claim(Claim { lease: Millis::from_secs(2), ..claim_of("w", None, 1) });
    assert_eq!(ends(&m), Some(at(3)), "its lease is shorter than that");
    m.claim(claim_from(&[EXEC_QUEUE], 1));
    assert_eq!(ends(&m), Some(at(31)));
}

#[test]
fn leases_that_are_renewed_together_end_together() {
    let (mut m, runs) = machine(2);
    let claimed = m.claim(claim_of("w", None, 2));
    let mut beat = |secs, progress: [Option<u16>; 2]| {
        m.now = at(secs);
        let lines = claimed.iter().zip(progress);
        let lines = lines.map(|(it, progress)| BeatLine { run: it.run, token: it.token, progress, checkpoint: None });
        m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: lines.collect() })));
        let [Effect::LeasesArmed { place, wake_at }] = &m.effects[..] else { panic!("{:?}", m.effects) };
        let (timer, wake_at) = (Timer::Leases(*place), *wake_at);
        let ending = m.view().leases_ending(TimerKey { wake_at, timer }).unwrap();
        let told = runs.iter().map(|run| m.get_run(*run).lease().and_then(|lease| lease.progress));
        (wake_at, ending, told.collect::<Vec<_>>())
    };
    assert_eq!(beat(2, [Some(500), None]), (at(33), runs.clone(), vec![Some(500), None]));
    assert_eq!(beat(4, [None, Some(7)]), (at(35), runs.clone(), vec![Some(500), Some(7)]), "it is not forgotten");
}

#[test]
fn how_a_run_has_ended_is_told_to_the_worker_that_had_it() {
    let (mut m, _) = machine(1);
    m.run(Command::CreateNamespace { namespace: "other".into() });
    let (run, token) = held(&m.claim(claim_of("w", None, 1))[0]);
    m.complete("w", (run, token), SUCCEEDED);
    let state = RunState::Succeeded;
    let cases = [
        ("default", token, Beating::Ended(state), Completing::Taken(state)),
        ("default", Token(token.0 + 1), Beating::Lost, Completing::Lost),
        ("other", token, Beating::Lost, Completing::Lost),
    ];
    for (namespace, token, beating, completing) in cases {
        let by = WorkerName { namespace: namespace.into(), name: "w".into() };
        let lines = vec![BeatLine { run, token, progress: None, checkpoint: None }];
        let beaten = m.run(Command::Beat(Box::new(Beat { worker: by.clone(), lines })));
        assert_eq!(beaten, Reply::Beaten { lines: vec![beating] }, "{namespace}, {token}");
        let lines = vec![CompleteLine { run, token, result: SUCCEEDED }];
        let completed = m.run(Command::Complete(Box::new(Complete { worker: by, lines })));
        assert_eq!(completed, Reply::Completed { lines: vec![completing] }, "{namespace}, {token}");
    }
}
