//! Tests of what is kept for later: matches without a run, rejected messages, and the ids of hooks.

use campanile_model::api::MatchState;
use campanile_model::*;

use super::events::{act, inbox, listen, match_next, read, send, step};
use crate::apply::testing::*;

const DAY: i64 = 86_400;

fn with_source(kind: BrokerKind, topic: &str) -> Machine {
    let mut m = Machine::new();
    let broker = Some(Box::new(BrokerSpec::new(kind, format!("{}://bus", kind.as_str()))));
    m.run(Command::SetBroker { name: "bus".into(), broker });
    put_source(&mut m, Some(SourceSpec::new("bus", topic)));
    m
}

fn put_source(m: &mut Machine, source: Option<SourceSpec>) {
    assert_eq!(code(&act(m, EventAction::SetSource { name: "s".into(), source })), None);
}

fn source(m: &Machine) -> SourceRow {
    m.view().named("default", "s").unwrap().unwrap()
}

fn read_event(m: &mut Machine, kind: &str, id: &str, caught_up_in: Option<u64>) {
    let read = SourceRead { messages: vec![Ok(CloudEvent::new(kind, "/shop", id))], caught_up_in, ..read(m, 1) };
    assert_eq!(code(&step(m, EventStep::Read(read))), None);
}

fn reject_messages(m: &mut Machine, count: usize) {
    let messages = vec![Err(("m".to_owned(), Rejection::new(Code::MalformedJson, "not JSON"))); count];
    let rejected = vec![BrokerMessage { body: b"{".to_vec(), ..BrokerMessage::default() }; count];
    let read = SourceRead { messages, rejected, client_id: Some("client".into()), ..read(m, 1) };
    assert_eq!(code(&step(m, EventStep::Read(read))), None);
}

fn ids(m: &Machine, state: MatchState, task: TaskId) -> Vec<MatchId> {
    m.view().matches("default", state, MatchId::first_at(Timestamp::MIN), task).map(|row| row.unwrap().0).collect()
}

fn replay(m: &mut Machine, ids: &[MatchId]) -> Reply {
    let matches = ids.iter().map(|id| (*id, Match::Fire)).collect();
    act(m, EventAction::ReplayMatches { task: "a".into(), version: 1, matches })
}

fn limit_runs(m: &mut Machine, max: u64) {
    m.run(Command::SetQuota { namespace: "default".into(), quota: Quota { live_runs: Some(max), ..Quota::default() } });
}

fn receive(m: &mut Machine) -> bool {
    let event = CloudEvent::new("push", "/hooks/h", "1");
    match act(m, EventAction::Receive { hook: "h".into(), event, keeps_id: true }) {
        Reply::Events(results) => results[0].as_ref().unwrap().duplicate,
        reply => panic!("{reply:?}"),
    }
}

/// Writes every kind of row that is kept, for the fixtures of stored formats.
pub(super) fn script_kept_events() -> Machine {
    let mut m = with_source(BrokerKind::Mqtt, "orders");
    put_source(&mut m, None);
    put_source(&mut m, Some(SourceSpec::new("bus", "orders")));
    reject_messages(&mut m, 1);
    limit_runs(&mut m, 1);
    listen(&mut m, "a", Trigger::on("order"));
    ["1", "2"].into_iter().for_each(|id| read_event(&mut m, "order", id, Some(1)));
    m.pause("a");
    read_event(&mut m, "order", "3", None);
    let mut hook = HookSpec::new("push", SignatureScheme::Hmac, "key");
    hook.id_header = Some("x-id".into());
    hook.hmac = Some(HookHmac::default());
    act(&mut m, EventAction::SetHook { name: "h".into(), hook: Some(hook) });
    receive(&mut m);
    assert_eq!((inbox(&m).waiting.count, inbox(&m).unfired.count, inbox(&m).hook_ids.count), (1, 1, 1));
    m
}

#[test]
fn a_replay_fires_once_even_after_the_window() {
    let mut m = Machine::new();
    let task = listen(&mut m, "a", Trigger::on("order"));
    m.pause("a");
    ["1", "2"].into_iter().for_each(|id| _ = send(&mut m, "order", id));
    m.now = at(DAY);
    step(&mut m, EventStep::Tidy);
    m.resume("a");
    let unfired = ids(&m, MatchState::Unfired, task);
    assert_eq!(
        [replay(&mut m, &unfired[..1]), replay(&mut m, &unfired[..1])],
        [1, 0].map(|done| Reply::Lines { done })
    );
    m.now = at(15 * DAY);
    step(&mut m, EventStep::Tidy);
    assert_eq!(replay(&mut m, &unfired), Reply::Lines { done: 0 });
    assert_eq!((m.task(task).tally.fired, m.task(task).details.matches.unfired, inbox(&m).dropped), (1, 0, 1));
}

#[test]
fn a_match_of_a_pause_is_still_withdrawn_and_fires_only_if_it_is_replayed() {
    let mut m = Machine::new();
    let task = listen(&mut m, "a", Trigger::on("order").only_if("true"));
    let payment = EventWait::on("payment");
    m.pause("a");
    for key in 1..=3 {
        send(&mut m, "order", &key.to_string());
        let delay = Delay { wait: Millis(10_000), unless: Some((payment.clone(), EventKey(key))), ..Delay::default() };
        match_next(&mut m, vec![(Candidate::Task(task), Match::Delay(Box::new(delay)))]);
    }
    send(&mut m, "payment", "4");
    match_next(&mut m, vec![(Candidate::Listener(ListenerId::of(&payment)), Match::Key(EventKey(1)))]);
    m.resume("a");
    let delayed = ids(&m, MatchState::Delayed, task);
    replay(&mut m, &delayed[..1]);
    m.now = at(60);
    step(&mut m, EventStep::FireDelayed);
    let task = m.task(task);
    assert_eq!((task.tally.withdrawn, task.tally.fired, task.details.matches.unfired), (1, 1, 1));
}

#[test]
fn a_source_withdraws_a_match_that_is_held() {
    withdraws_a_held_match(2);
    // The source has caught up, and has not fallen behind since.
    withdraws_a_held_match(1);
}

fn withdraws_a_held_match(caught_up_in: u64) {
    let mut m = with_source(BrokerKind::Nats, "orders");
    let task = listen(&mut m, "a", Trigger::on("order").only_if("true"));
    let payment = EventWait::on("payment");
    read_event(&mut m, "order", "1", Some(1));
    let delay = Delay { wait: Millis(10_000), unless: Some((payment.clone(), EventKey(0))), ..Delay::default() };
    match_next(&mut m, vec![(Candidate::Task(task), Match::Delay(Box::new(delay)))]);
    m.now = at(60);
    assert_eq!(step(&mut m, EventStep::FireDelayedHolding { after: at(0) }), Reply::Lines { done: 0 });
    read_event(&mut m, "payment", "2", Some(caught_up_in));
    match_next(&mut m, vec![(Candidate::Listener(ListenerId::of(&payment)), Match::Key(EventKey(0)))]);
    assert_eq!((m.task(task).tally.withdrawn, inbox(&m).pending), (1, 0));
}

#[test]
fn the_matches_of_a_deleted_task_are_removed() {
    let mut m = script_kept_events();
    assert_eq!(code(&m.delete("a", false)), Some(Code::RunLive));
    m.delete("a", true);
    step(&mut m, EventStep::Tidy);
    assert_eq!((inbox(&m).pending, inbox(&m).unfired.count, inbox(&m).has_rows_to_tidy()), (0, 0, false));
}

#[test]
fn a_debounced_series_fires_by_its_longest_wait() {
    let mut m = Machine::new();
    let task = listen(&mut m, "a", Trigger::on("edit").only_if("true"));
    let delay =
        Delay { wait: Millis(10_000), debounce: Some(EventKey(0)), max_wait: Some(Millis(20_000)), ..Delay::default() };
    for second in [1, 9, 17] {
        m.now = at(second);
        send(&mut m, "edit", &second.to_string());
        match_next(&mut m, vec![(Candidate::Task(task), Match::Delay(Box::new(delay.clone())))]);
    }
    assert_eq!(Vec::from_iter(ids(&m, MatchState::Delayed, task).iter().map(|id| id.at)), [at(21)]);
}

#[test]
fn the_matches_of_a_source_wait_for_room_in_order() {
    let mut m = with_source(BrokerKind::Nats, "orders");
    let task = listen(&mut m, "a", Trigger::on("order"));
    limit_runs(&mut m, 1);
    ["1", "2", "3"].into_iter().for_each(|id| read_event(&mut m, "order", id, None));
    assert_eq!(step(&mut m, EventStep::FireWaiting), Reply::Lines { done: 0 });
    limit_runs(&mut m, 2);
    read_event(&mut m, "order", "4", None);
    assert_eq!(step(&mut m, EventStep::FireWaiting), Reply::Lines { done: 1 });
    let waiting = Vec::from_iter(ids(&m, MatchState::Waiting, task).iter().map(|id| id.event));
    assert_eq!((m.task(task).tally.fired, waiting), (2, vec![2, 3]));
}

#[test]
fn a_kept_message_is_replayed_once_and_that_restarts_its_source() {
    let mut m = with_source(BrokerKind::Amqp, "orders");
    let task = listen(&mut m, "a", Trigger::on("order"));
    reject_messages(&mut m, limits::FIRST_REJECTS as usize);
    assert!(source(&m).details.streak.is_too_long());
    let messages = vec![(0, Some(CloudEvent::new("order", "/shop", "1"))), (1, None)];
    let settle = EventAction::SettleRejected { source: "s".into(), messages };
    assert_eq!([act(&mut m, settle.clone()), act(&mut m, settle)], [2, 0].map(|done| Reply::Lines { done }));
    let details = source(&m).details.0;
    assert_eq!((m.task(task).tally.fired, details.kept.count, details.streak.is_too_long()), (1, 18, false));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn a_source_keeps_its_position_where_the_new_topic_shares_it() {
    use BrokerKind::{Kafka, Mqtt, Nats};
    for (kind, topic, is_kept) in
        [(Nats, "w.*", true), (Nats, ">", true), (Nats, "w.b", false), (Kafka, "w.*", false), (Mqtt, "x", true)]
    {
        let mut m = with_source(kind, "w.a");
        read_event(&mut m, "order", "1", None);
        put_source(&mut m, Some(SourceSpec::new("bus", topic)));
        assert_eq!(source(&m).position.is_some(), is_kept, "{kind:?} {topic}");
    }
}

#[test]
fn a_hook_recognises_an_id_for_days() {
    let mut m = Machine::new();
    let duplicates = [0, 3, 5, 10].map(|days| {
        m.now = at(days * DAY);
        step(&mut m, EventStep::Tidy);
        receive(&mut m)
    });
    assert_eq!((duplicates, inbox(&m).hook_ids.count), ([false, true, false, false], 1));
}
