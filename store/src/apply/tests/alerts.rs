//! Tests that an alert fires once and resolves once, whatever leaders propose.

use campanile_model::*;
use serde_json::json;

use super::events::{act, step};
use crate::apply::testing::*;

fn machine() -> Machine {
    let mut m = Machine::new();
    let spec = json!({"match": {"labels": {"team": "a"}}, "when": {"consecutive_failures": 2}, "labels": {"level": "page"},
        "notify": {"url": "https://a.example/", "format": "slack", "headers": {"x": "y"}}});
    act(&mut m, EventAction::SetAlert { name: "r".into(), spec: Some(serde_json::from_value(spec).unwrap()) });
    m
}

/// Reports a finding about the task `a`, and returns whether it changed anything.
fn report(m: &mut Machine, holds: bool) -> bool {
    let findings = vec![(AlertSubject::Task("a".into()), holds.then(|| "it failed".to_owned()))];
    step(m, EventStep::Alerts { rule: "r".into(), findings }) == Reply::Lines { done: 1 }
}

fn rule(m: &Machine) -> AlertRule {
    m.view().named("default", "r").unwrap().unwrap()
}

/// Returns the notifications that wait, after checking that each has had its event.
fn unsent(m: &Machine) -> Vec<&'static str> {
    let status = |number| m.view().notification("default", "r", number).unwrap().unwrap().is_resolved;
    assert!(m.view().inbox("default").unwrap().next >= rule(m).unsent.count() as u64);
    rule(m).unsent.map(|number| if status(number) { "resolved" } else { "firing" }).collect()
}

fn silence(m: &mut Machine, span: Option<Millis>) {
    act(m, EventAction::SilenceAlert { name: "r".into(), span });
}

#[test]
fn repeated_findings_change_nothing() {
    let mut m = machine();
    assert_eq!([false, true, true, false, false].map(|holds| report(&mut m, holds)), [false, true, false, true, false]);
    assert_eq!((unsent(&m), rule(&m).firing), (vec!["firing", "resolved"], 0));
    let next = rule(&m).unsent.start + 1;
    for (next, done) in [(next, 1), (next, 0), (next - 1, 0), (next + 5, 0)] {
        assert_eq!(step(&mut m, EventStep::Notified { rule: "r".into(), next, error: None }), Reply::Lines { done });
    }
    assert_eq!(unsent(&m), ["resolved"]);
}

#[test]
fn recipients_only_move_forward_and_what_is_given_up_counts_once() {
    let mut m = machine();
    let spec = json!({"when": {"consecutive_failures": 2},
        "notify": {"url": "smtp://a.example", "mail": {"from": "me@x", "to": ["a@x", "b@x"]}}});
    act(&mut m, EventAction::SetAlert { name: "r".into(), spec: Some(serde_json::from_value(spec).unwrap()) });
    report(&mut m, true);
    report(&mut m, false);
    let next = rule(&m).unsent.start;
    for number in [next + 1, next + 1, next + 2, next + 1, next + 9] {
        let ahead = [("a@x".to_owned(), number)].into();
        let given_up = Some((1, "unknown".to_owned()));
        step(&mut m, EventStep::NotifiedPartly { rule: "r".into(), next, error: None, ahead, given_up });
    }
    assert_eq!((rule(&m).next_for("a@x"), rule(&m).next_for("b@x")), (next + 2, next));
    step(&mut m, EventStep::Notified { rule: "r".into(), next: next + 2, error: None });
    let sending = rule(&m).sending;
    assert_eq!((sending.ahead.len(), sending.given_up.unwrap().count), (0, 2));
}

#[test]
fn a_silence_delays_an_announcement_and_hides_an_alert_that_resolves_within_it() {
    let mut m = machine();
    silence(&mut m, Some(Millis::from_hours(1)));
    assert_eq!([true, false, true, true].map(|holds| report(&mut m, holds)), [true, true, true, false]);
    assert_eq!((unsent(&m), rule(&m).firing), (vec![], 1));
    silence(&mut m, None);
    assert_eq!([true, true].map(|holds| report(&mut m, holds)), [true, false]);
    silence(&mut m, Some(Millis::from_hours(1)));
    report(&mut m, false);
    assert_eq!(unsent(&m), ["firing", "resolved"], "what was announced is also resolved");
}

#[test]
fn deleting_a_rule_deletes_its_alerts_and_notifications() {
    let mut m = machine();
    report(&mut m, true);
    act(&mut m, EventAction::SetAlert { name: "r".into(), spec: None });
    assert_eq!(m.view().all_named::<Alert>(None).unwrap(), []);
    assert_eq!(m.view().all_named::<Notification>(None).unwrap(), []);
}

/// Writes every kind of row for alerts and about the cluster, for the fixtures of stored formats.
pub(super) fn script_operations() -> Machine {
    let mut m = machine();
    let restore = ClusterStep::Restore { hold: true, catch_up: Some(CatchUpPolicy::Skip) };
    let info = NodeInfo {
        api: "a:1".into(),
        zone: Some("east".into()),
        preferred_zone: Some("west".into()),
        ..NodeInfo::default()
    };
    for step in [restore, ClusterStep::StartFiring, ClusterStep::SetNode { node: NodeId(1), info }] {
        m.run(Command::ClusterStep(Box::new(step)));
        assert!(m.view().is_held(), "only an operator ends a hold");
    }
    m.run(Command::ResumeCluster);
    assert!(!m.view().is_held());
    report(&mut m, true);
    let next = rule(&m).unsent.start;
    step(&mut m, EventStep::Notified { rule: "r".into(), next, error: Some("down".into()) });
    silence(&mut m, Some(Millis(5)));
    m.create("backup", serde_json::from_value(json!({"target": {"backup": {"to": "/b"}}})).unwrap(), None);
    m
}
