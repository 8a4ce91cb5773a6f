//! Signals belong to the journal, and may queue.

use super::*;

fn number(value: u32) -> Option<Json> {
    Some(Json::from_value(&value.into()))
}

fn send(m: &mut Machine, run: RunId, name: &str, value: u32, key: Option<&str>) -> Option<Code> {
    let step = name.to_owned();
    let output = number(value);
    let action = match key {
        Some(key) => WorkflowAction::SignalWithKey { step, output, comment: String::new(), key: key.into() },
        None => WorkflowAction::Signal { step, output },
    };
    act(m, run, action)
}

fn listen() -> StepChange {
    StepChange::Listen { queue: "inbox".into(), prompt: None, data: None, timeout: Some(Millis::from_secs(60)) }
}

/// Takes messages until a wait stays open, and returns their outputs.
fn drain(m: &mut Machine, held: Held) -> Vec<Option<Json>> {
    let rows = (0..).map(|round| store(m, held, &format!("next-{round}"), listen()).unwrap());
    rows.take_while(|row| !row.is_open()).map(|row| row.output).collect()
}

fn fail_and_retry(m: &mut Machine, held: Held) -> Held {
    fail(m, held, Outcome::Failed);
    assert_eq!(retry(m, held.0, None), None);
    claim(m).unwrap()
}

fn settle(m: &mut Machine, run: RunId, step: &str, output: Option<Json>) -> Option<Code> {
    let mut request = SettleRequest::new(output.is_some());
    request.step = Some(step.into());
    request.output = output;
    act(m, run, WorkflowAction::Settle(request))
}

fn fail_step(m: &mut Machine, run: RunId, step: &str) -> Option<Code> {
    act(m, run, WorkflowAction::FailStep { step: step.into(), reason: "no stock".into() })
}

#[test]
fn a_retry_takes_an_early_signal() {
    let (mut m, first) = start(function(), queue_task());
    assert_eq!(send(&mut m, first.0, "paid", 1, None), None);
    let held = fail_and_retry(&mut m, first);
    assert_eq!(send(&mut m, first.0, "paid", 1, None), None);
    assert_eq!(send(&mut m, held.0, "paid", 2, None), Some(Code::SignalRefused));
    assert_eq!(store(&mut m, held, "paid", wait(60)).unwrap().output, number(1));
}

#[test]
fn any_id_of_a_journal_reaches_its_live_run() {
    for has_step in [true, false] {
        let (mut m, first) = start(function(), queue_task());
        if has_step {
            store(&mut m, first, "mail", output(0)).unwrap();
        }
        let second = fail_and_retry(&mut m, first);
        let third = fail_and_retry(&mut m, second);
        for (name, run) in [("a", first.0), ("b", second.0)] {
            assert_eq!(send(&mut m, run, name, 1, None), None);
            assert_eq!(store(&mut m, third, name, wait(60)).unwrap().output, number(1));
        }
    }
}

#[test]
fn an_old_id_does_not_reach_a_run_that_has_started_afresh() {
    let (mut m, first) = start(function(), queue_task());
    store(&mut m, first, "mail", output(0)).unwrap();
    m.complete("w", first, SUCCEEDED);
    assert_eq!(retry(&mut m, first.0, None), None);
    let held = claim(&mut m).unwrap();
    assert!(store(&mut m, held, "paid", wait(60)).unwrap().is_open());
    assert_eq!(send(&mut m, first.0, "paid", 1, None), Some(Code::SignalRefused));
}

#[test]
fn a_signal_for_one_question_answers_no_other() {
    let (mut m, first) = start(function(), queue_task());
    park(&mut m, first, "ok", wait(60));
    cancel(&mut m, first.0);
    retry(&mut m, first.0, None);
    let (run, token) = claim(&mut m).unwrap();
    assert_eq!(signal(&mut m, first.0, "ok"), None);
    let steps = vec![StepWrite { name: "ok".into(), key: "other".into(), took: Millis(0), change: wait(60) }];
    let reply = m.run(Command::StoreSteps(Box::new(StoreSteps { worker: worker("w"), run, token, steps })));
    assert!(matches!(reply, Reply::Steps(reply) if reply.rows[0].is_open()));
}

#[test]
fn messages_are_taken_in_order_and_once_also_by_a_retry() {
    let (mut m, first) = start(function(), queue_task());
    let messages = [(1, None), (1, Some("a")), (2, Some("b")), (3, None)];
    for (value, key) in messages.into_iter().chain(messages) {
        assert_eq!(send(&mut m, first.0, "inbox", value, key), None);
    }
    let held = fail_and_retry(&mut m, first);
    assert_eq!(drain(&mut m, held), [1, 1, 2, 3].map(number));
    m.complete("w", held, Completion::Released);
    for (value, key) in messages {
        assert_eq!(send(&mut m, first.0, "inbox", value, key), None);
    }
    assert_eq!(claim(&mut m), None);
    assert_eq!(send(&mut m, first.0, "inbox", 4, None), None);
    let held = claim(&mut m).unwrap();
    assert_eq!(drain(&mut m, held), [1, 1, 2, 3, 4].map(number));
}

#[test]
fn a_message_after_a_timeout_is_refused_until_the_next_wait() {
    let (mut m, held) = start(function(), queue_task());
    park(&mut m, held, "first", listen());
    let held = wake(&mut m, held.0, 60).unwrap();
    assert_eq!(send(&mut m, held.0, "inbox", 1, None), Some(Code::SignalRefused));
    assert!(store(&mut m, held, "first", listen()).unwrap().view(held.0).timed_out);
    store(&mut m, held, "second", listen()).unwrap();
    assert_eq!(send(&mut m, held.0, "inbox", 1, None), None);
    assert_eq!(store(&mut m, held, "second", listen()).unwrap().output, number(1));
}

#[test]
fn a_wait_of_its_own_name_takes_one_signal_with_any_key() {
    let (mut m, held) = start(function(), queue_task());
    assert_eq!(send(&mut m, held.0, "paid", 1, Some("a")), None);
    assert_eq!(store(&mut m, held, "paid", wait(60)).unwrap().output, number(1));
    assert_eq!(send(&mut m, held.0, "paid", 1, Some("a")), None);
    assert_eq!(send(&mut m, held.0, "paid", 2, Some("b")), Some(Code::SignalRefused));
}

#[test]
fn a_full_queue_refuses_the_sender_until_a_message_is_taken() {
    let (mut m, held) = start(function(), queue_task());
    for value in 0..limits::EARLY_SIGNALS {
        assert_eq!(send(&mut m, held.0, "inbox", value, Some(&value.to_string())), None);
    }
    assert_eq!(send(&mut m, held.0, "inbox", 0, Some("last")), Some(Code::SignalRefused));
    store(&mut m, held, "first", listen()).unwrap();
    assert_eq!(send(&mut m, held.0, "inbox", 0, Some("last")), None);
}

#[test]
fn a_signal_can_be_replaced_until_the_function_goes_on() {
    let (mut m, held) = start(function(), queue_task());
    send(&mut m, held.0, "ok", 1, None);
    store(&mut m, held, "mail", output(0)).unwrap();
    store(&mut m, held, "ok", wait(60)).unwrap();
    give_up(&mut m, held, "it is no boolean");
    assert_eq!(settle(&mut m, held.0, "ok", number(2)), None);
    retry(&mut m, held.0, None);
    let held = claim(&mut m).unwrap();
    assert_eq!(store(&mut m, held, "ok", wait(60)).unwrap().output, number(2));
    store(&mut m, held, "ship", output(0)).unwrap();
    give_up(&mut m, held, "no");
    assert_eq!(settle(&mut m, held.0, "ok", number(3)), Some(Code::InvalidField));
}

#[test]
fn a_person_can_fail_a_step_once_its_doubt_is_settled() {
    let (mut m, held) = start(function(), queue_task());
    store(&mut m, held, "charge", output(1)).unwrap();
    store(&mut m, held, "ship", StepChange::Doubt("no answer".into())).unwrap();
    assert_eq!(fail_step(&mut m, held.0, "ship"), Some(Code::RunLive));
    fail(&mut m, held, Outcome::Failed);
    assert_eq!(fail_step(&mut m, held.0, "ship"), Some(Code::SignalRefused));
    assert_eq!(settle(&mut m, held.0, "ship", None), None);
    assert_eq!(fail_step(&mut m, held.0, "charge"), Some(Code::SignalRefused));
    assert_eq!((fail_step(&mut m, held.0, "ship"), fail_step(&mut m, held.0, "ship")), (None, None));
    retry(&mut m, held.0, None);
    let held = claim(&mut m).unwrap();
    let row = store(&mut m, held, "ship", output(2)).unwrap();
    assert_eq!((row.state, row.is_handled, row.error.as_str()), (StepState::Failed, true, "it was rejected: no stock"));
}

#[test]
fn a_cancelled_wait_can_be_failed_but_no_sleep() {
    for (change, expected) in [(wait(60), None), (StepChange::Sleep(Millis(9000)), Some(Code::SignalRefused))] {
        let (mut m, held) = start(function(), queue_task());
        park(&mut m, held, "pause", change);
        cancel(&mut m, held.0);
        assert_eq!(fail_step(&mut m, held.0, "pause"), expected);
    }
}

fn veto(m: &mut Machine, run: RunId, reason: &str) {
    assert_eq!(act(m, run, WorkflowAction::Reject { step: "inbox".into(), reason: reason.into() }), None);
}

#[test]
fn a_rejection_repeats_only_one_with_its_reason_in_its_run() {
    let (mut m, held) = start(function(), queue_task());
    veto(&mut m, held.0, "wrong");
    assert_eq!(store(&mut m, held, "first", listen()).unwrap().state, StepState::Failed);
    veto(&mut m, held.0, "wrong");
    veto(&mut m, held.0, "fraud");
    veto(&mut m, held.0, "fraud");
    assert!(store(&mut m, held, "second", listen()).unwrap().error.contains("fraud"));
    let held = fail_and_retry(&mut m, held);
    veto(&mut m, held.0, "fraud");
    assert_eq!(drain(&mut m, held).len(), 1);
}

#[test]
fn a_queued_message_answers_no_other_question_of_a_retry() {
    let (mut m, first) = start(function(), queue_task());
    park(&mut m, first, "ok", listen());
    cancel(&mut m, first.0);
    retry(&mut m, first.0, None);
    let (run, token) = claim(&mut m).unwrap();
    assert_eq!(send(&mut m, first.0, "inbox", 1, None), None);
    let steps = vec![StepWrite { name: "ok".into(), key: "other".into(), took: Millis(0), change: listen() }];
    let reply = m.run(Command::StoreSteps(Box::new(StoreSteps { worker: worker("w"), run, token, steps })));
    assert!(matches!(reply, Reply::Steps(reply) if reply.rows.is_empty()));
    assert_eq!(store(&mut m, (run, token), "ok", listen()).unwrap().output, number(1));
}

#[test]
fn a_key_counts_under_the_name_of_the_step_and_of_its_queue() {
    let (mut m, held) = start(function(), queue_task());
    park(&mut m, held, "ask", listen());
    for name in ["ask", "inbox", "ask"] {
        assert_eq!(send(&mut m, held.0, name, 1, Some("k")), None);
    }
    let held = claim(&mut m).unwrap();
    assert_eq!(store(&mut m, held, "ask", listen()).unwrap().output, number(1));
    assert_eq!(drain(&mut m, held), []);
}
