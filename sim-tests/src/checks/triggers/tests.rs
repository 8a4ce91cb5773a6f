use campanile_model::{Millis, Reason};
use serde_json::{Value, json};

use crate::checks::testing::{Script, TASK, accepts, refuses, second};
use crate::history::InboxEvent::{self, Drained, Draining};
use crate::history::{Event, Sample, SourceTiming};
use crate::workload::generate::events::{ORDER, PAYMENT, PING};

const NAME: &str = "triggers";

/// Returns a history with a window of ten seconds, and one task with one trigger.
fn history(trigger: &Value, events: impl IntoIterator<Item = InboxEvent>) -> Script {
    let triggers = vec![serde_json::from_value(trigger.clone()).unwrap()];
    let start = [
        InboxEvent::Window { window: Millis::from_secs(10) },
        InboxEvent::Defined { task: TASK, triggers, may_skip: false },
    ];
    start.into_iter().chain(events).map(Event::Inbox).fold(Script::new(), Script::event)
}

fn offered(at_s: i64, id: &str, kind: &str, passes: Option<bool>) -> InboxEvent {
    let event = Sample { id: id.into(), kind: kind.into(), passes, ..Sample::default() };
    InboxEvent::Offered { at: second(at_s), event, is_duplicate: None, is_from_source: false, timing: None }
}

fn order(at_s: i64, id: &str) -> InboxEvent {
    offered(at_s, id, ORDER, Some(true))
}

fn decided(at_s: i64, id: &str, reason: Option<Reason>) -> InboxEvent {
    InboxEvent::Decided { at: second(at_s), task: TASK, id: id.into(), scheduled_at: second(at_s), reason }
}

#[test]
fn an_event_fires_its_task_exactly_once() {
    let on = &json!({"event": {"type": "shop.*"}});
    accepts(NAME, history(on, [order(1, "a"), order(2, "a"), decided(1, "a", None), Draining, Drained]));
    refuses(NAME, history(on, [order(1, "a"), Draining, Drained]));
    refuses(NAME, history(on, [order(1, "a"), decided(1, "a", None), decided(1, "a", None)]));
    refuses(NAME, history(on, [order(1, "a"), order(2, "a"), decided(2, "a", None)]));
    accepts(NAME, history(on, [order(1, "a"), order(11, "a"), decided(11, "a", None)]));
    refuses(NAME, history(on, [order(1, "a"), decided(1, "a", Some(Reason::Paused))]));
    refuses(NAME, history(on, [InboxEvent::Sent { id: "a".into() }, Draining]));
}

#[test]
fn a_replay_fires_an_unfired_event_exactly_once() {
    let pause = |is_paused| InboxEvent::Paused { task: TASK, is_paused };
    let replayed = |times| {
        let start =
            [pause(true), offered(1, "a", PING, None), decided(1, "a", Some(Reason::Paused)), pause(false), Draining];
        let replays = std::iter::repeat_n(decided(5, "a", None), times);
        history(&json!({"event": {"type": PING}}), start.into_iter().chain(replays).chain([Drained]))
    };
    refuses(NAME, replayed(0));
    accepts(NAME, replayed(1));
    refuses(NAME, replayed(2));
}

#[test]
fn a_filter_decides_whether_an_event_matches() {
    let on = &json!({"event": {"type": ORDER, "if": "event.data.passes"}});
    let with = |passes, reason| history(on, [offered(1, "a", ORDER, passes), decided(1, "a", reason)]);
    accepts(NAME, with(Some(true), None));
    refuses(NAME, with(Some(false), None));
    accepts(NAME, with(None, Some(Reason::FilterError)));
    refuses(NAME, with(None, None));
}

#[test]
fn a_later_event_cancels_a_match_only_until_it_is_due() {
    let unless = &json!({"event": {"type": ORDER}, "delay": "3s", "unless": {"type": PAYMENT}});
    let paid = |at_s, last| history(unless, [order(1, "a"), offered(at_s, "b", PAYMENT, None), last]);
    accepts(NAME, paid(3, decided(1, "a", Some(Reason::Withdrawn))));
    refuses(NAME, paid(3, decided(4, "a", None)));
    accepts(NAME, paid(4, decided(4, "a", None)));
    refuses(NAME, paid(4, decided(1, "a", Some(Reason::Withdrawn))));
    let debounce = &json!({"event": {"type": ORDER}, "debounce": {"wait": "3s"}});
    let twice = |last| history(debounce, [order(1, "a"), order(2, "b"), last]);
    accepts(NAME, twice(decided(1, "a", Some(Reason::Debounced))));
    refuses(NAME, twice(decided(4, "a", None)));
}

#[test]
fn the_order_of_sending_decides_for_a_source_that_catches_up() {
    let read = |mut event, sent_s, is_late| {
        if let InboxEvent::Offered { is_from_source, timing, .. } = &mut event {
            *is_from_source = true;
            *timing =
                Some(SourceTiming { source: "log".into(), is_late, earliest: second(sent_s), latest: second(sent_s) });
        }
        event
    };
    let paid = |at_s| offered(at_s, "b", PAYMENT, None);
    let unless = &json!({"event": {"type": ORDER}, "delay": "3s", "unless": {"type": PAYMENT}});
    for (events, is_withdrawn) in [
        ([paid(3), read(order(5, "a"), 2, true)], true),
        ([paid(3), read(order(5, "a"), 4, true)], false),
        ([paid(3), read(order(5, "a"), 5, false)], false),
        ([read(paid(5), 1, true), read(order(5, "a"), 2, true)], false),
        ([order(5, "a"), read(paid(9), 6, true)], true),
        ([order(5, "a"), read(paid(9), 7, false)], true),
        ([order(5, "a"), paid(9)], false),
    ] {
        let ends = |is_withdrawn| {
            let last = if is_withdrawn { decided(5, "a", Some(Reason::Withdrawn)) } else { decided(8, "a", None) };
            history(unless, events.iter().cloned().chain([last]))
        };
        accepts(NAME, ends(is_withdrawn));
        refuses(NAME, ends(!is_withdrawn));
    }
    // This payment was sent after the order was due, so the order may fire before it is matched.
    accepts(NAME, history(unless, [order(5, "a"), read(paid(13), 13, false), decided(8, "a", None)]));
}

#[test]
fn a_step_ends_with_its_event_and_a_publication_with_its_message() {
    let on = &json!({"event": {"type": PAYMENT}});
    let ended_after = |has_succeeded, until| InboxEvent::WorkflowEnded {
        id: "a".into(),
        scheduled_at: second(1),
        has_succeeded,
        open_until: Some(second(until)),
    };
    let ended = |has_succeeded| ended_after(has_succeeded, 3);
    let paid = |last| history(on, [order(1, "a"), offered(2, "b", PAYMENT, None), decided(2, "b", None), last]);
    accepts(NAME, paid(ended(true)));
    refuses(NAME, paid(ended(false)));
    accepts(NAME, paid(ended_after(false, 1)));
    refuses(NAME, history(on, [offered(0, "b", PAYMENT, None), order(1, "a"), ended(true)]));
    let succeeded = || InboxEvent::PublishSucceeded { id: "x".into() };
    accepts(NAME, history(on, [InboxEvent::Published { id: "x".into() }, succeeded()]));
    refuses(NAME, history(on, [succeeded()]));
}

#[test]
fn an_alert_fires_once_and_resolves_once() {
    let on = &json!({"event": {"type": ORDER}});
    let [fired, resolved] = [true, false].map(|is_firing| move || InboxEvent::AlertChanged { is_firing });
    let [firing, over] = [true, false].map(|is_firing| move || InboxEvent::AlertAnnounced { is_firing });
    accepts(NAME, history(on, [fired(), firing(), resolved(), over(), fired(), firing()]));
    refuses(NAME, history(on, [fired(), firing(), fired()]));
    refuses(NAME, history(on, [fired(), firing(), firing()]));
    refuses(NAME, history(on, [fired(), resolved()]));
    refuses(NAME, history(on, [firing()]));
}
