//! Tests of the conditions on proposals about events, and of what happens while the inbox has a backlog.

use campanile_model::*;

use crate::apply::testing::*;

pub(super) fn act(m: &mut Machine, action: EventAction) -> Reply {
    m.run(Command::EventAction { namespace: "default".into(), action: Box::new(action) })
}

pub(super) fn step(m: &mut Machine, step: EventStep) -> Reply {
    let reply = m.run(Command::EventStep { namespace: "default".into(), step: Box::new(step) });
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    reply
}

pub(super) fn listen(m: &mut Machine, name: &str, trigger: Trigger) -> TaskId {
    m.create(name, TaskSpec { triggers: vec![trigger], overlap: Overlap::Allow, ..manual_task() }, None)
}

pub(super) fn send(m: &mut Machine, kind: &str, id: &str) -> Intake {
    match act(m, EventAction::Send(vec![CloudEvent::new(kind, "/shop", id)])) {
        Reply::Events(mut results) => results.remove(0).unwrap(),
        reply => panic!("{reply:?}"),
    }
}

pub(super) fn inbox(m: &Machine) -> Inbox {
    m.view().inbox("default").unwrap()
}

/// Returns a proposal of these matches for the event at the cursor.
fn matches(m: &Machine, matches: Vec<(Candidate, Match)>) -> EventStep {
    let Inbox { cursor, revision, .. } = inbox(m);
    EventStep::Match { from: cursor, revision, events: vec![EventMatches { matches, stopped_at: None }] }
}

pub(super) fn match_next(m: &mut Machine, found: Vec<(Candidate, Match)>) {
    let proposal = matches(m, found);
    assert_eq!(step(m, proposal), Reply::Lines { done: 1 });
}

/// Returns a read without messages by the holder of the source `s`.
pub(super) fn read(m: &Machine, next: u64) -> SourceRead {
    let row: SourceRow = m.view().named("default", "s").unwrap().unwrap();
    let holder = m.view().shards().unwrap().shards[usize::from(row.shard().0)];
    let position = SourcePosition {
        stream: "id".into(),
        partitions: vec![SourcePartition { id: 0, next, lag: 1 }],
        ..Default::default()
    };
    SourceRead::new("s", holder, row.revision, Ok(position))
}

fn filtered(m: &mut Machine) -> TaskId {
    listen(m, "a", Trigger::on("order").only_if("true"))
}

#[test]
fn a_repeated_proposal_fires_nothing() {
    let mut m = Machine::new();
    let id = filtered(&mut m);
    ["1", "2"].into_iter().for_each(|event| _ = send(&mut m, "order", event));
    let proposal = matches(&m, vec![(Candidate::Task(id), Match::Fire)]);
    let replies = [step(&mut m, proposal.clone()), step(&mut m, proposal)];
    assert_eq!(replies, [1, 0].map(|done| Reply::Lines { done }));
    assert_eq!((m.task(id).tally.fired, inbox(&m).backlog()), (1, 1));
}

#[test]
fn an_event_does_not_overtake_the_backlog() {
    let mut m = Machine::new();
    let plain = listen(&mut m, "plain", Trigger::on("ping"));
    let _ = filtered(&mut m);
    for (kind, id) in [("ping", "1"), ("order", "2"), ("ping", "3")] {
        send(&mut m, kind, id);
    }
    assert_eq!((m.task(plain).tally.fired, inbox(&m).backlog()), (1, 2));
}

#[test]
fn old_triggers_stay_until_their_events_are_matched() {
    let mut m = Machine::new();
    filtered(&mut m);
    send(&mut m, "order", "1");
    m.put("a", manual_task(), None);
    assert_eq!(send(&mut m, "order", "2").matched, 0);
    step(&mut m, EventStep::Tidy);
    assert_eq!(inbox(&m).indexed, 1);
    (0..2).for_each(|_| match_next(&mut m, Vec::new()));
    step(&mut m, EventStep::Tidy);
    assert_eq!((inbox(&m).indexed, inbox(&m).retired_from), (0, None));
}

#[test]
fn an_event_of_a_pause_does_not_fire_after_the_resume() {
    let mut m = Machine::new();
    let id = filtered(&mut m);
    m.pause("a");
    send(&mut m, "order", "1");
    m.resume("a");
    match_next(&mut m, vec![(Candidate::Task(id), Match::Fire)]);
    assert_eq!((m.task(id).tally.fired, m.task(id).tally.total()), (0, 1));
}

#[test]
fn a_delayed_match_waits_for_earlier_events_that_may_withdraw_it() {
    let mut m = Machine::new();
    let id = filtered(&mut m);
    let payment = EventWait::on("payment");
    send(&mut m, "order", "1");
    let delay = Delay {
        wait: Millis::from_secs(10),
        debounce: None,
        unless: Some((payment.clone(), EventKey(0))),
        ..Delay::default()
    };
    match_next(&mut m, vec![(Candidate::Task(id), Match::Delay(Box::new(delay)))]);
    m.now = at(9);
    send(&mut m, "payment", "2");
    m.now = at(60);
    assert_eq!(step(&mut m, EventStep::FireDelayed), Reply::Lines { done: 0 });
    match_next(&mut m, vec![(Candidate::Listener(ListenerId::of(&payment)), Match::Key(EventKey(0)))]);
    assert_eq!((m.task(id).tally.withdrawn, inbox(&m).pending), (1, 0));
}

#[test]
fn an_expired_event_does_not_take_the_identity_of_its_successor() {
    let mut m = Machine::new();
    send(&mut m, "order", "1");
    m.now = at(3600);
    assert!(!send(&mut m, "order", "1").duplicate);
    step(&mut m, EventStep::Tidy);
    assert_eq!(inbox(&m).sent, 1);
    assert!(send(&mut m.reloaded(), "order", "1").duplicate);
}

#[test]
fn only_the_holder_moves_a_source_and_only_from_its_position() {
    let mut m = Machine::new();
    let broker = Some(Box::new(BrokerSpec::new(BrokerKind::Nats, "nats://bus")));
    m.run(Command::SetBroker { name: "bus".into(), broker });
    act(&mut m, EventAction::SetSource { name: "s".into(), source: Some(SourceSpec::new("bus", "orders")) });
    let first = SourceRead { messages: vec![Ok(CloudEvent::new("order", "/shop", "1"))], ..read(&m, 1) };
    let foreign = SourceRead { holder: ShardOwner { owner: NodeId(2), ..first.holder }, ..first.clone() };
    let codes = [foreign, first.clone(), first].map(|read| code(&step(&mut m, EventStep::Read(read))));
    assert_eq!(codes, [Some(Code::LeaseLost), None, Some(Code::LeaseLost)]);

    let quota = Quota { events: Some(1), ..Quota::default() };
    m.run(Command::SetQuota { namespace: "default".into(), quota });
    let second = SourceRead { messages: vec![Ok(CloudEvent::new("order", "/shop", "2"))], ..read(&m, 2) };
    assert_eq!(code(&step(&mut m, EventStep::Read(second.clone()))), Some(Code::QuotaExceeded));
    assert_eq!((read(&m, 2).revision, inbox(&m).sent), (second.revision, 1));
}

#[test]
fn a_payment_that_is_too_late_does_not_hide_one_that_is_read_late() {
    for (level, is_read, fired) in [(Level::V18, true, 0), (Level::V18, false, 1), (Level::V17, true, 1)] {
        let mut m = Machine::at_level(level).with_node();
        let mut broker = BrokerSpec::new(BrokerKind::Nats, "nats://bus");
        broker.namespaces = vec!["default".into()];
        m.run(Command::SetBroker { name: "bus".into(), broker: Some(broker.into()) });
        act(&mut m, EventAction::SetSource { name: "s".into(), source: Some(SourceSpec::new("bus", "payments")) });
        let task = filtered(&mut m);
        let payment = EventWait::on("payment").matching("event.data", "event.data");
        let paid = || vec![(Candidate::Listener(ListenerId::of(&payment)), Match::Key(EventKey(7)))];
        let delay = Delay { wait: Millis(1000), unless: Some((payment.clone(), EventKey(7))), ..Delay::default() };
        send(&mut m, "order", "1");
        match_next(&mut m, vec![(Candidate::Task(task), Match::Delay(Box::new(delay)))]);

        m.now = at(2);
        send(&mut m, "payment", "2");
        match_next(&mut m, paid());
        if is_read {
            let late = SourceRead { messages: vec![Ok(CloudEvent::new("payment", "/bank", "3"))], ..read(&m, 1) };
            step(&mut m, EventStep::Read(late));
            match_next(&mut m, paid());
        }
        step(&mut m, EventStep::FireDelayed);
        step(&mut m, EventStep::Tidy);
        assert_eq!((m.task(task).tally.fired, m.task(task).tally.total()), (fired, 1), "at level {level}");
        assert_eq!(inbox(&m).indexed, 1, "nothing listens for payments any more");
    }
}
