//! A script that writes every kind of row for events, hooks, brokers and sources, for the fixtures of stored formats.

use campanile_model::*;
use serde_json::json;

use super::events::{act, listen, match_next, read, send, step};
use crate::apply::testing::*;

pub(super) fn script_events() -> Machine {
    let mut m = Machine::new();
    let quota =
        Quota { event_window: Some(Millis(5000)), events: Some(9), pending_events: Some(8), ..Quota::default() };
    m.run(Command::SetQuota { namespace: "default".into(), quota });
    let broker = json!({
        "kind": "kafka", "url": "kafkas://bus", "username": "me", "password": {"secret": "bus"}, "sasl": "scram-sha-256",
        "tls": {"ca": "PEM"}, "secrets_from": "default", "labels": {"team": "a"},
    });
    m.run(Command::SetBroker { name: "bus".into(), broker: Some(serde_json::from_value(broker).unwrap()) });
    let hook = Some(HookSpec::new("push", SignatureScheme::Github, "key"));
    act(&mut m, EventAction::SetHook { name: "h".into(), hook });
    act(&mut m, EventAction::SetSource { name: "s".into(), source: Some(SourceSpec::new("bus", "orders")) });

    let payment = EventWait::on("payment").matching("event.data", "event.data");
    let trigger = json!({"event": {"type": "order", "source": "/shop", "if": "true"}, "delay": "1m",
        "debounce": {"key": "1", "wait": "1s"}, "unless": payment});
    let publish = json!({"publish": {"broker": "bus", "topic": "out", "exchange": "x", "format": "cloudevents"}});
    let spec = serde_json::from_value(json!({"triggers": [trigger], "target": publish})).unwrap();
    let delayed = Candidate::Task(m.create("delayed", spec, None));
    let first = json!({"target": {"http": {"url": "http://127.0.0.1:9000/", "format": "cloudevents"}}});
    let steps =
        json!({"first": first, "paid": {"needs": ["first"], "event": payment}, "any": {"event": {"type": "x"}}});
    let spec = json!({"triggers": [{"event": {"type": "start"}}], "target": {"workflow": {"steps": steps}}});
    m.create("flow", serde_json::from_value(spec).unwrap(), None);
    send(&mut m, "start", "1");

    let order = CloudEvent::new("order", "/shop", "2").with_attribute("subject", "s").with_data(&json!(1));
    let rejected = Err(("3".to_owned(), Rejection::new(Code::MalformedJson, "not JSON")));
    let messages = SourceRead { messages: vec![Ok(order), rejected], ..read(&m, 2) };
    step(&mut m, EventStep::Read(messages));
    let failure = SourceRead { position: Err("down".into()), ..read(&m, 2) };
    step(&mut m, EventStep::Read(failure));
    let delay = Delay {
        wait: Millis(61_000),
        debounce: Some(EventKey(1)),
        unless: Some((payment.clone(), EventKey(2))),
        ..Delay::default()
    };
    match_next(&mut m, vec![(delayed, Match::Delay(Box::new(delay)))]);
    send(&mut m, "payment", "4");
    match_next(&mut m, vec![(Candidate::Listener(ListenerId::of(&payment)), Match::Key(EventKey(3)))]);
    send(&mut m, "order", "5");
    match_next(&mut m, vec![(delayed, Match::Error("if: no".into()))]);
    step(&mut m, EventStep::FireDelayed);
    step(&mut m, EventStep::Tidy);

    listen(&mut m, "changed", Trigger::on("other").only_if("true"));
    send(&mut m, "other", "6");
    m.put("changed", manual_task(), None);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    m
}
