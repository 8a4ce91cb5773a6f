//! Tests of the order and the limits of the host queues.

use std::time::Duration;

use super::*;
use crate::testing::running_run;
use campanile_model::codec::Trailing;
use campanile_model::{
    Concurrency, HttpTarget, LogPosition, Run, RunPolicy, RunPolicyState, Target, TaskSpec, Timestamp,
};
use proptest::prelude::*;

fn attempt(number: u64) -> Attempt {
    let position = LogPosition::new(number, 0);
    let target = HttpTarget::new("http://a/");
    Attempt {
        ends_by: None,
        starts_by: None,
        run: Run {
            id: RunId::at(position),
            token: Token::at(position),
            fired_at: Timestamp::from_millis(0),
            ..running_run()
        },
        spec: Arc::new(TaskSpec::plain(Vec::new(), Target::Http(target))),
        task_name: "t".into(),
        namespace: "default".into(),
    }
}

/// One connection per host, and short queues.
const NARROW: QueueLimits =
    QueueLimits { connections: 9, connections_per_host: 1, queue: 9, queue_per_destination: 2, bytes: usize::MAX };

fn bounded(connections: usize, connections_per_host: usize) -> HostQueues {
    HostQueues::new(QueueLimits { connections, connections_per_host, queue: 100, queue_per_destination: 100, ..NARROW })
}

fn destination_in(namespace: &str, host: &str) -> Destination {
    Destination { namespace: namespace.into(), host: host.into() }
}

fn at(host: &str) -> Destination {
    destination_in("default", host)
}

fn run(number: u64) -> RunId {
    RunId::at(LogPosition::new(number, 0))
}

fn pop_all(hosts: &mut HostQueues) -> Vec<(String, RunId)> {
    std::iter::from_fn(|| hosts.pop().map(|(destination, waiting)| (destination.host.to_string(), waiting.run)))
        .collect()
}

#[test]
fn busy_host_blocks_only_its_own_queue() {
    let mut hosts = bounded(10, 2);
    for number in 1..=4 {
        hosts.push(at("slow"), attempt(number));
    }
    hosts.push(at("quick"), attempt(5));
    let sent = pop_all(&mut hosts);
    assert_eq!(sent, [("slow".into(), run(1)), ("quick".into(), run(5)), ("slow".into(), run(2))]);
    assert!(!hosts.has_ready());
    hosts.release(&at("slow"));
    assert_eq!(pop_all(&mut hosts), [("slow".into(), run(3))]);
    assert_eq!((hosts.inconsistencies(3), hosts.inconsistencies(2)), (0, 1));
    assert_eq!(hosts.queued(), 1);
}

#[test]
fn unresponsive_hosts_leave_connections_for_a_healthy_one() {
    let mut hosts = bounded(16, 8);
    for number in 1..=60 {
        hosts.push(at(["d1", "d2", "d3"][number as usize % 3]), attempt(number));
    }
    assert_eq!(pop_all(&mut hosts).len(), 12);
    assert!(hosts.is_saturated() && !hosts.has_ready());
    hosts.push(at("quick"), attempt(61));
    assert_eq!(pop_all(&mut hosts), [("quick".into(), run(61))]);
    assert_eq!(hosts.inconsistencies(13), 0);
    // Connections that one host releases become available to the others.
    (0..4).for_each(|_| hosts.release(&at("d1")));
    let sent = pop_all(&mut hosts);
    assert!(["d2", "d3"].iter().all(|host| sent.iter().any(|(to, _)| to == host)), "{sent:?}");
    assert_eq!(hosts.inconsistencies(9 + sent.len()), 0);
}

#[test]
fn one_unresponsive_host_does_not_saturate_the_node() {
    let mut hosts = bounded(16, 8);
    for number in 1..=20 {
        hosts.push(at("dead"), attempt(number));
    }
    assert_eq!(pop_all(&mut hosts).len(), 8);
    for number in 21..=22 {
        hosts.push(at("quick"), attempt(number));
    }
    assert_eq!(pop_all(&mut hosts).len(), 2);
    hosts.release(&at("dead"));
    assert_eq!((pop_all(&mut hosts).len(), hosts.inconsistencies(9)), (0, 0), "other hosts reduce its share");
    assert!(!hosts.is_saturated());
}

#[test]
fn single_busy_host_gets_its_full_limit() {
    for (connections, per_host) in [(16, 8), (16, 12), (16, 16), (1024, 10), (3, 1)] {
        let mut hosts = bounded(connections, per_host);
        for number in 1..=20 {
            hosts.push(at("h"), attempt(number));
        }
        assert_eq!(pop_all(&mut hosts).len(), per_host, "of {connections}");
    }
}

#[test]
fn namespace_with_many_hosts_does_not_starve_others() {
    let mut hosts = bounded(3, 1);
    for number in 1..=8 {
        hosts.push(destination_in("large", &format!("h{number}")), attempt(number));
    }
    hosts.push(destination_in("small", "h1"), attempt(9));
    assert_eq!(pop_all(&mut hosts), [("h1".into(), run(1)), ("h2".into(), run(2)), ("h3".into(), run(3))]);
    hosts.release(&destination_in("large", "h2"));
    assert_eq!(pop_all(&mut hosts), [("h4".into(), run(4))], "the small namespace's host is busy");
    hosts.release(&destination_in("large", "h1"));
    hosts.release(&destination_in("large", "h3"));
    let next = pop_all(&mut hosts);
    assert!(next.contains(&("h1".into(), run(9))), "{next:?}");
}

#[test]
fn namespace_stays_within_its_quota() {
    let mut hosts = bounded(9, 9);
    for number in 1..=4 {
        hosts.push(destination_in("bounded", "h"), attempt(number));
    }
    hosts.push(destination_in("free", "h"), attempt(5));
    hosts.set_quotas([("bounded".into(), 1)].into());
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(1)), ("h".into(), run(5))]);
    hosts.release(&destination_in("bounded", "h"));
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(2))]);
    hosts.set_quotas(BTreeMap::new());
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(3)), ("h".into(), run(4))]);
    assert_eq!(hosts.inconsistencies(4), 0);
}

#[test]
fn lowered_quota_applies_to_a_scheduled_namespace() {
    let mut hosts = bounded(9, 9);
    for number in 1..=3 {
        hosts.push(destination_in("bounded", "h"), attempt(number));
    }
    assert!(hosts.pop().is_some());
    hosts.set_quotas([("bounded".into(), 1)].into());
    assert!(pop_all(&mut hosts).is_empty());
    hosts.release(&destination_in("bounded", "h"));
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(2))]);
}

#[test]
fn run_priority_overrides_task_priority() {
    let mut hosts = bounded(1, 1);
    for (number, priority) in [(1, 0), (2, 7)] {
        let mut attempt = attempt(number);
        let concurrency = Some(Concurrency { key: "k".into(), limit: 2 });
        let flow = RunPolicy { concurrency, priority, ..RunPolicy::default() };
        attempt.run.flow = Trailing(Some(Box::new(RunPolicyState { flow, ..RunPolicyState::default() })));
        hosts.push(at("h"), attempt);
    }
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(2))]);
}

#[test]
fn higher_priority_is_sent_first() {
    let mut hosts = bounded(1, 1);
    for (number, priority) in [(1, 0), (2, -5), (3, 7), (4, 7)] {
        let mut attempt = attempt(number);
        Arc::make_mut(&mut attempt.spec).priority = priority;
        hosts.push(at("h"), attempt);
    }
    let order = (0..4).map(|_| {
        let sent = pop_all(&mut hosts);
        hosts.release(&at("h"));
        sent[0].1
    });
    assert_eq!(order.collect::<Vec<_>>(), [run(3), run(4), run(1), run(2)]);
    for (number, priority, fired_at) in [(5, 0, 0), (6, 1, 6000), (7, 1, 4000)] {
        let mut attempt = attempt(number);
        Arc::make_mut(&mut attempt.spec).priority = priority;
        attempt.run.fired_at = Timestamp::from_millis(fired_at);
        hosts.push(at("h"), attempt);
    }
    let order = (0..3).map(|_| {
        let sent = pop_all(&mut hosts);
        hosts.release(&at("h"));
        sent[0].1
    });
    assert_eq!(order.collect::<Vec<_>>(), [run(7), run(5), run(6)], "waiting raises the effective priority");
}

#[test]
fn all_hosts_together_stay_within_the_bound() {
    let mut hosts = bounded(3, 2);
    for number in 0..6 {
        hosts.push(at(&format!("h{number}")), attempt(number + 1));
    }
    assert_eq!(pop_all(&mut hosts).len(), 3);
    hosts.release(&at("h0"));
    assert_eq!(pop_all(&mut hosts).len(), 1);
}

#[test]
fn attempt_that_ended_while_queued_is_not_sent() {
    let mut hosts = bounded(1, 1);
    for number in 1..=3 {
        hosts.push(at("h"), attempt(number));
    }
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(1))]);
    hosts.forget(run(1));
    hosts.forget(run(2));
    hosts.release(&at("h"));
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(3))]);
    hosts.release(&at("h"));
    hosts.push(at("h"), attempt(4));
    hosts.push(at("other"), attempt(5));
    hosts.forget(run(4));
    assert_eq!(pop_all(&mut hosts), [("other".into(), run(5))], "the first host has no live attempt left");
    hosts.release(&at("other"));
    assert_eq!(
        (hosts.queued(), hosts.queues.len(), hosts.hosts.len(), hosts.tenants.len(), hosts.runs.len()),
        (0, 0, 0, 0, 0)
    );
}

#[test]
fn clear_keeps_the_slots_of_attempts_in_flight() {
    let mut hosts = bounded(1, 1);
    hosts.push(at("h"), attempt(1));
    hosts.push(at("h"), attempt(2));
    assert_eq!(pop_all(&mut hosts).len(), 1);
    hosts.clear();
    hosts.push(at("h"), attempt(3));
    assert!(pop_all(&mut hosts).is_empty());
    hosts.release(&at("h"));
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(3))]);
}

#[test]
fn clear_drops_everything_not_in_flight() {
    let mut hosts = HostQueues::new(NARROW);
    for number in 1..=3 {
        hosts.push(at("h"), attempt(number));
    }
    assert_eq!(pop_all(&mut hosts).len(), 1, "the second is blocked, and the third is spilled");
    hosts.push(at("i"), attempt(4));
    hosts.push(destination_in("other", "j"), attempt(5));
    hosts.clear();
    let is_queued = hosts.is_queued(run(2), attempt(2).run.token);
    assert_eq!((hosts.queued(), hosts.has_spilled(), hosts.has_ready(), is_queued), (0, false, false, false));
    assert_eq!((hosts.queues.len(), hosts.tenants.len(), hosts.hosts.len()), (0, 1, 1));
    for (host, number) in [("h", 6), ("i", 7)] {
        hosts.push(at(host), attempt(number));
    }
    assert_eq!(hosts.inconsistencies(1), 0);
    assert_eq!(pop_all(&mut hosts), [("i".into(), run(7))]);
    hosts.release(&at("h"));
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(6))]);
}

#[test]
fn node_is_saturated_when_an_attempt_waits_for_a_connection() {
    for (connections, connections_per_host, attempts, is_saturated) in
        [(1, 9, 1, false), (1, 9, 2, true), (9, 1, 2, false)]
    {
        let mut hosts = bounded(connections, connections_per_host);
        for number in 1..=attempts {
            hosts.push(at("h"), attempt(number));
        }
        assert!(!hosts.is_saturated());
        assert_eq!(pop_all(&mut hosts).len(), 1);
        assert_eq!(hosts.is_saturated(), is_saturated, "{attempts} attempts, {connections} connections");
    }
    let mut hosts = bounded(9, 9);
    hosts.set_quotas([("default".into(), 1)].into());
    hosts.push(at("h"), attempt(1));
    hosts.push(at("h"), attempt(2));
    assert!(hosts.pop().is_some() && !hosts.has_ready(), "the namespace is at its quota");
}

#[test]
fn full_queue_does_not_hide_one_that_needs_a_refill() {
    let mut hosts = HostQueues::new(NARROW);
    hosts.push(at("dead"), attempt(1));
    assert!(hosts.pop().is_some());
    for (host, number) in [("dead", 2), ("dead", 3), ("dead", 4), ("quick", 5), ("quick", 6), ("quick", 7)] {
        hosts.push(at(host), attempt(number));
    }
    assert_eq!(pop_all(&mut hosts), [("quick".into(), run(5))]);
    assert_eq!(hosts.next_refill(), Some((at("quick"), run(7))));
}

#[test]
fn full_queue_spills_without_affecting_others() {
    let mut hosts = HostQueues::new(NARROW);
    for number in 1..=5 {
        hosts.push(at("dead"), attempt(number));
    }
    hosts.push(at("quick"), attempt(6));
    assert_eq!((hosts.queued(), hosts.has_spilled()), (3, true));
    assert!(hosts.next_refill().is_none(), "the queue has not run low");
    assert_eq!(pop_all(&mut hosts), [("dead".into(), run(1)), ("quick".into(), run(6))]);
    assert_eq!(hosts.next_refill(), Some((at("dead"), run(3))));
    // The queue is reloaded from that run, as far as it has capacity.
    for number in 3..=5 {
        hosts.push(at("dead"), attempt(number));
    }
    assert!(hosts.is_queued(run(3), attempt(3).run.token) && !hosts.is_queued(run(4), attempt(4).run.token));
    hosts.release(&at("dead"));
    assert_eq!(pop_all(&mut hosts), [("dead".into(), run(2))]);
    assert_eq!(hosts.next_refill(), Some((at("dead"), run(4))));
    hosts.push(at("dead"), attempt(4));
    assert!(!hosts.has_spilled());
}

#[test]
fn longest_queue_gives_up_a_slot() {
    let mut hosts = HostQueues::new(QueueLimits { queue: 4, queue_per_destination: 4, ..NARROW });
    for number in 1..=4 {
        hosts.push(at("dead"), attempt(number));
    }
    hosts.push(at("quick"), attempt(5));
    assert_eq!((hosts.queued(), hosts.is_queued(run(4), attempt(4).run.token)), (4, false));
    assert_eq!(pop_all(&mut hosts), [("dead".into(), run(1)), ("quick".into(), run(5))]);
    // No slot is stolen from queues of about the same length.
    hosts.push(at("other"), attempt(6));
    hosts.push(at("other"), attempt(7));
    hosts.push(at("third"), attempt(8));
    hosts.push(at("third"), attempt(9));
    assert_eq!((hosts.queued(), hosts.is_queued(run(9), attempt(9).run.token)), (4, false));
    assert!(hosts.has_spilled() && !hosts.needs_refill(), "the spilled attempts would not fit yet");
}

#[test]
fn attempt_is_queued_without_a_definition_that_does_not_fit() {
    let bytes = 2 * attempt(1).spec.bytes();
    let mut hosts = HostQueues::new(QueueLimits { queue_per_destination: 9, bytes, ..NARROW });
    let mut has_definitions = |numbers: std::ops::RangeInclusive<u64>| {
        numbers.for_each(|number| hosts.push(at("h"), attempt(number)));
        let sent = std::iter::from_fn(|| {
            let (destination, waiting) = hosts.pop()?;
            hosts.release(&destination);
            Some((waiting.run, waiting.attempt.is_some()))
        });
        let sent: Vec<_> = sent.collect();
        assert_eq!((hosts.inconsistencies(0), hosts.bytes), (0, 0));
        sent
    };
    assert_eq!(has_definitions(1..=4), [(run(1), true), (run(2), true), (run(3), false), (run(4), false)]);
    assert_eq!(has_definitions(5..=6), [(run(5), true), (run(6), true)], "definitions fit again");
}

#[test]
fn expired_attempts_leave_the_queue() {
    let mut hosts = bounded(9, 1);
    let now = campanile_seam::clock::instant();
    let after = |secs| now + Duration::from_secs(secs);
    hosts.push(at("h"), attempt(1));
    assert!(hosts.pop().is_some());
    let waiting =
        [(2, None, Some(3)), (3, Some(2), Some(3)), (4, Some(5), Some(4)), (5, Some(1), None), (6, None, None)];
    for (number, starts_by, ends_by) in waiting {
        let starts_by = starts_by.map(after);
        let ends_by = ends_by.map(after);
        hosts.push(at("h"), Attempt { starts_by, ends_by, ..attempt(number) });
    }
    hosts.forget(run(5));
    let mut expired = |secs| -> Vec<(RunId, Outcome)> {
        std::iter::from_fn(|| hosts.pop_expired(after(secs))).map(|(run, _, outcome)| (run, outcome)).collect()
    };
    assert_eq!(expired(1), []);
    assert_eq!(expired(3), [(run(3), Outcome::Missed), (run(2), Outcome::Failed)]);
    assert_eq!(expired(9), [(run(4), Outcome::Failed)]);
    hosts.release(&at("h"));
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(6))]);
    assert_eq!((hosts.queued(), hosts.inconsistencies(1)), (0, 0));
}

#[test]
fn blocking_limit_names_the_limit_that_is_reached() {
    let busy = |connections, connections_per_host| {
        let mut hosts = bounded(connections, connections_per_host);
        (1..=9).for_each(|number| hosts.push(at("h"), attempt(number)));
        pop_all(&mut hosts);
        hosts
    };
    let mut hosts = busy(9, 2);
    let reason = |hosts: &HostQueues, host| hosts.blocking_limit(&at(host)).unwrap_or_default();
    assert!(reason(&hosts, "h").ends_with("2 to h (`--http-connections-per-host`)"));
    assert_eq!(reason(&hosts, "other"), "");
    hosts.set_quotas([("default".into(), 2)].into());
    assert!(reason(&hosts, "other").ends_with("2 in its namespace (`webhooks_in_flight`)"));
    assert!(reason(&busy(3, 3), "other").ends_with("3 in total (`--http-connections`)"));
}

#[test]
fn later_attempt_replaces_a_queued_earlier_one() {
    let mut hosts = bounded(9, 9);
    let mut later = attempt(1);
    later.run.token = Token(later.run.token.0 + 7);
    hosts.push(at("h"), attempt(1));
    hosts.push(at("h"), later);
    assert_eq!(pop_all(&mut hosts), [("h".into(), run(1))]);
    assert_eq!(hosts.queued(), 0);
}

/// A model of the dispatcher: it reloads from the tables, sends attempts and ends them.
struct Model {
    hosts: HostQueues,
    /// The attempts that have not been sent yet, with their destinations.
    tables: BTreeMap<u64, Destination>,
    in_flight: Vec<Destination>,
    /// The quota of the first namespace.
    quota: usize,
}

impl Model {
    fn read(&mut self) {
        let Some((destination, from)) = self.hosts.next_refill() else { return };
        let spilled = self.tables.range(from.place().index()..).filter(|(_, to)| **to == destination);
        for number in spilled.map(|(number, _)| *number).collect::<Vec<_>>() {
            let attempt = attempt(number);
            if !self.hosts.is_queued(attempt.run.id, attempt.run.token) {
                self.hosts.push(destination.clone(), attempt);
            }
        }
    }

    fn send(&mut self) {
        let Some((destination, waiting)) = self.hosts.pop() else { return };
        let to = self.tables.remove(&waiting.run.place().index());
        assert_eq!(
            to.as_ref(),
            Some(&destination),
            "the attempt was already sent, has ended, or has another destination"
        );
        let others = self.in_flight.iter().filter(|other| other.namespace == destination.namespace).count();
        assert!(
            others < self.quota || &*destination.namespace != "n0",
            "quota exceeded: {others} others are in flight"
        );
        self.in_flight.push(destination);
    }

    fn end(&mut self, pick: u8) {
        if !self.in_flight.is_empty() {
            let destination = self.in_flight.swap_remove(usize::from(pick) % self.in_flight.len());
            self.hosts.release(&destination);
        }
    }
}

proptest! {
    /// Despite spilling, blocking and early ends, every live attempt is sent exactly once and no limit is exceeded.
    #[test]
    fn every_attempt_is_sent_once(steps in proptest::collection::vec((0..9u8, 0..6u8), 1..200)) {
        let bounds = QueueLimits { connections: 4, connections_per_host: 2, queue: 6, queue_per_destination: 3, bytes: 100 };
        let hosts = HostQueues::new(bounds);
        let mut model = Model { hosts, tables: BTreeMap::new(), in_flight: Vec::new(), quota: usize::MAX };
        for (number, (step, pick)) in (1..).zip(&steps) {
            match step {
                0..=3 => {
                    let destination = destination_in(&format!("n{}", pick % 2), &format!("h{}", pick / 2));
                    model.tables.insert(number, destination.clone());
                    model.hosts.push(destination, attempt(number));
                }
                4 => model.send(),
                5 => model.end(*pick),
                6 => model.read(),
                7 => {
                    model.quota = usize::from(*pick) + 1;
                    model.hosts.set_quotas([("n0".into(), model.quota)].into());
                }
                _ => {
                    if let Some(ended) = model.tables.keys().nth(usize::from(*pick)).copied() {
                        model.tables.remove(&ended);
                        model.hosts.forget(run(ended));
                    }
                }
            }
            prop_assert_eq!(model.hosts.inconsistencies(model.in_flight.len()), 0);
        }
        for _ in 0..2 * steps.len() + 16 {
            model.read();
            model.send();
            model.end(0);
        }
        prop_assert_eq!(&model.tables, &BTreeMap::new(), "these are never sent");
        let hosts = &model.hosts;
        prop_assert_eq!((hosts.queued(), hosts.has_spilled(), hosts.inconsistencies(0)), (0, false, 0));
    }
}
