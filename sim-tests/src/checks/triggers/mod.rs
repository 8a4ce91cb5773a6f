//! Checks the event workload against a model of its triggers (P17).
//!
//! - Every event that was acknowledged, and every message of the broker, reaches the log.
//! - An event is a duplicate exactly if its identity was accepted within the window.
//! - An accepted event fires each task that it matches exactly once, or stands in its ledger with the right reason.
//! - The event of an `unless` withdraws a match exactly if it comes in time, or was sent later and read late.
//! - A replay fires an event that a pause or a filter's error has left unfired once, and none that has fired.
//! - A step that waits for an event ends with it, and not without it.
//! - A run that publishes succeeds only after the broker has its message.
//! - An alert fires and resolves in turns, with one event each time.

mod arrival;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, Reason, TaskId, Timestamp, Trigger};

use self::arrival::Arrival;
use super::index::Facts;
use super::report::Report;
use crate::history::{Event, InboxEvent, Sample};
use crate::verdict::Finding;
use crate::workload::generate::events::{ORDER, PAYMENT, PING};

/// For this long after a match is due, its fire may be on its way to the log beside a late event.
const FIRE_IN_FLIGHT: Millis = Millis(500);
/// A source that takes longer than this to read a message counts it as late. A message that it reads promptly, and
/// that comes later than this after a match is due, was therefore sent too late.
const SOURCE_PATIENCE: Millis = Millis::from_secs(3);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("triggers");
    let mut model = Model::default();
    for timed in &facts.history.events {
        if let Event::Inbox(event) = &timed.event {
            let fault = model.apply(event).err();
            report.check(fault.is_none(), timed.t, || fault.unwrap_or_default());
        }
    }
    report.finish_if_any("events")
}

#[derive(Default)]
struct Model<'h> {
    window: Millis,
    tasks: BTreeMap<TaskId, Task<'h>>,
    /// When each identity was last accepted.
    accepted_at: BTreeMap<(&'h str, &'h str), Timestamp>,
    sent: BTreeSet<&'h str>,
    logged: BTreeSet<&'h str>,
    published: BTreeSet<&'h str>,
    /// The matches that are not decided.
    open: Vec<Match<'h>>,
    /// The matches that did not fire, and may be replayed.
    unfired: Vec<Match<'h>>,
    /// The accepted events in order, and whether the cluster is known to have matched each.
    accepted: Vec<(Timestamp, &'h Sample, bool)>,
    /// How each of them arrived.
    arrivals: Vec<Arrival<'h>>,
    alert_is_firing: bool,
    /// What the last event about the alert has said.
    alert_is_announced: bool,
    /// Whether the namespace is about to be deleted, which ends its events.
    is_drained: bool,
}

#[derive(Default)]
struct Task<'h> {
    triggers: &'h [Trigger],
    /// Whether any version has had an overlap policy that skips.
    may_skip: bool,
    is_paused: bool,
}

#[derive(Debug)]
struct Match<'h> {
    task: TaskId,
    event: &'h Sample,
    trigger: &'h Trigger,
    accepted_at: Timestamp,
    due_at: Timestamp,
    /// When the first of the events came that it has debounced, or it itself.
    first_at: Timestamp,
    /// Why it must not fire.
    reason: Option<Reason>,
    /// Whether its task has been paused since the event was accepted.
    may_be_paused: bool,
    /// Whether it is from a source, and so fires later if the quota of runs is full.
    may_wait: bool,
    /// When the last event of its `unless` was accepted that was sent after it, but came first. That event withdraws it,
    /// unless it has left the window.
    overtaken_at: Option<Timestamp>,
    /// Whether the history lacks the times that decide on its `unless`, or a late event has raced with its fire.
    may_be_withdrawn: bool,
    /// Whether it was accepted before the client began to wait for an empty inbox.
    is_awaited: bool,
}

/// Fails with `message` unless `holds`.
fn require(holds: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message()) }
}

fn selects(pattern: &str, event: &Sample) -> bool {
    pattern.strip_suffix('*').map_or(pattern == event.kind, |prefix| event.kind.starts_with(prefix))
}

impl<'h> Model<'h> {
    fn apply(&mut self, event: &'h InboxEvent) -> Result<(), String> {
        match event {
            InboxEvent::Window { window } => self.window = *window,
            InboxEvent::StepEnded { .. } | InboxEvent::StepRemoved { .. } => {}
            InboxEvent::Defined { task, triggers, may_skip } => {
                let task = self.tasks.entry(*task).or_default();
                task.triggers = triggers;
                task.may_skip = task.may_skip || *may_skip;
            }
            InboxEvent::Paused { task, is_paused } => {
                self.tasks.entry(*task).or_default().is_paused = *is_paused;
                self.open.iter_mut().filter(|open| open.task == *task).for_each(|open| open.may_be_paused = true);
            }
            InboxEvent::Sent { id } => _ = self.sent.insert(id),
            InboxEvent::Rejected { id } => _ = self.logged.insert(id),
            InboxEvent::Published { id } => _ = self.published.insert(id),
            InboxEvent::Made { at, event } => self.accept(*at, event, Arrival::Direct),
            InboxEvent::Offered { at, event, is_duplicate, is_from_source, timing } => {
                return self.offer(*at, event, *is_duplicate, Arrival::new(*is_from_source, timing.as_ref()));
            }
            InboxEvent::Decided { at, task, id, scheduled_at, reason } => {
                return self.decide(*at, *task, id, *scheduled_at, *reason);
            }
            InboxEvent::WorkflowEnded { id, scheduled_at, has_succeeded, open_until } => {
                return self.end_workflow(id, *scheduled_at, *has_succeeded, *open_until);
            }
            InboxEvent::PublishSucceeded { id } => {
                let message = || format!("the run of {id} succeeded, but the broker has no message of it");
                return require(self.published.contains(id.as_str()), message);
            }
            InboxEvent::AlertChanged { .. } if self.is_drained => {}
            InboxEvent::AlertChanged { is_firing } => {
                let before = std::mem::replace(&mut self.alert_is_firing, *is_firing);
                require(before != *is_firing, || "the alert fired or resolved twice".to_owned())?;
                return require(before == self.alert_is_announced, || "a change of the alert had no event".to_owned());
            }
            InboxEvent::AlertAnnounced { is_firing } => {
                let before = std::mem::replace(&mut self.alert_is_announced, *is_firing);
                let is_due = self.is_drained || (before != *is_firing && *is_firing == self.alert_is_firing);
                return require(is_due, || "an event about the alert has no change".to_owned());
            }
            InboxEvent::Draining => {
                self.open.iter_mut().chain(&mut self.unfired).for_each(|open| open.is_awaited = true);
                let lost = self.sent.difference(&self.logged).next();
                return lost.map_or(Ok(()), |id| Err(format!("event {id} was sent, but is not in the log")));
            }
            InboxEvent::Drained => {
                self.is_drained = true;
                let lost = self.open.iter().find(|open| open.is_awaited);
                let lost =
                    lost.or(self.unfired.iter().find(|unfired| unfired.is_awaited && unfired.event.kind == PING));
                return lost
                    .map_or(Ok(()), |lost| Err(format!("a match has no decision, or was not replayed: {lost:?}")));
            }
        }
        Ok(())
    }

    fn offer(
        &mut self,
        at: Timestamp,
        event: &'h Sample,
        claim: Option<bool>,
        arrival: Arrival<'h>,
    ) -> Result<(), String> {
        let identity = (event.source.as_str(), event.id.as_str());
        let is_duplicate = self.accepted_at.get(&identity).is_some_and(|first| at.since(*first) < self.window);
        self.logged.insert(&event.id);
        if !is_duplicate {
            self.accepted_at.insert(identity, at);
            self.accept(at, event, arrival);
        }
        require(claim.is_none_or(|claim| claim == is_duplicate), || {
            format!(
                "event {} is {}a duplicate, unlike the cluster says",
                event.id,
                if is_duplicate { "" } else { "not " }
            )
        })
    }

    fn accept(&mut self, at: Timestamp, event: &'h Sample, arrival: Arrival<'h>) {
        self.accepted.push((at, event, false));
        self.arrivals.push(arrival);
        let is_unknown = matches!(arrival, Arrival::Unknown);
        let can_cancel = |open: &&mut Match| open.reason.is_none() && at < open.due_at && open.event.key == event.key;
        let may_be_late = matches!(arrival, Arrival::Late(_) | Arrival::Prompt);
        for open in &mut self.open {
            if open.trigger.unless.as_ref().is_some_and(|unless| selects(&unless.kind, event)) {
                let is_late = may_be_late && open.event.key == event.key;
                open.may_be_withdrawn |= is_late || (is_unknown && open.event.key == event.key);
                let overdue = at.since(open.due_at);
                let is_awaited = matches!(arrival, Arrival::Late(_)) || overdue <= SOURCE_PATIENCE;
                let is_held = open.reason.is_none() && overdue > FIRE_IN_FLIGHT && is_awaited;
                if can_cancel(&open) || (is_late && is_held) {
                    open.reason = Some(Reason::Withdrawn);
                }
            }
        }
        for (id, task) in &self.tasks {
            let Some((trigger, reason)) = first_match(task.triggers, event) else { continue };
            let mut first_at = at;
            if trigger.debounce.is_some() && reason.is_none() {
                let earlier = self.open.iter_mut().filter(can_cancel).filter(|open| open.task == *id);
                earlier.for_each(|open| {
                    open.reason = Some(Reason::Debounced);
                    first_at = open.first_at;
                });
            }
            let waits = trigger.delay.iter().chain(trigger.debounce.as_ref().map(|debounce| &debounce.wait));
            let due_at = waits.fold(at, |due_at, wait| due_at.saturating_add(*wait));
            let max_wait = trigger.debounce.as_ref().and_then(|debounce| debounce.max_wait);
            let due_at = max_wait.map_or(due_at, |max| due_at.min(first_at.saturating_add(max)));
            let withdraws = |other: &Sample| {
                other.key == event.key && trigger.unless.iter().any(|unless| selects(&unless.kind, other))
            };
            let mut earlier = self.accepted.iter().zip(&self.arrivals).filter(|((_, other, _), _)| withdraws(other));
            let may_be_withdrawn = is_unknown && earlier.next().is_some();
            let overtaking = earlier.rfind(|((at, ..), other)| arrival.was_overtaken_by(**other, *at));
            let may_be_paused = task.is_paused;
            let task = *id;
            self.open.push(Match {
                task,
                event,
                trigger,
                accepted_at: at,
                due_at,
                first_at,
                reason,
                may_be_paused,
                may_wait: !matches!(arrival, Arrival::Direct) && trigger.wait().is_none(),
                overtaken_at: overtaking.map(|((at, ..), _)| *at),
                may_be_withdrawn,
                is_awaited: false,
            });
        }
    }

    fn decide(
        &mut self,
        at: Timestamp,
        task: TaskId,
        id: &str,
        scheduled_at: Timestamp,
        reason: Option<Reason>,
    ) -> Result<(), String> {
        let is_meant = |open: &Match| {
            let time = if reason.is_none() { open.due_at } else { open.accepted_at };
            (open.task, open.event.id.as_str(), time) == (task, id, scheduled_at)
        };
        let is_fired_now =
            |open: &Match| reason.is_none() && scheduled_at == at && (open.task, open.event.id.as_str()) == (task, id);
        let has_waited = || self.open.iter().position(|open| open.may_wait && is_fired_now(open));
        let Some(position) = self.open.iter().position(is_meant).or_else(has_waited) else {
            if let Some(position) = self.unfired.iter().position(is_fired_now) {
                let replayed = self.unfired.remove(position);
                return require(!self.tasks[&task].is_paused, || format!("a paused task was replayed: {replayed:?}"));
            }
            return Err(format!("task {task} decided event {id} for {scheduled_at} again, or without a match"));
        };
        let open = self.open.remove(position);
        let task = &self.tasks[&task];
        let accepted = self.accepted.iter_mut().rfind(|(at, event, _)| (*at, *event) == (open.accepted_at, open.event));
        accepted.into_iter().for_each(|(_, _, is_matched)| *is_matched = true);
        let is_right = match (reason, open.reason) {
            (None, None) if open.overtaken_at.is_some_and(|overtaken| at.since(overtaken) < self.window) => false,
            (None, None) => at >= open.due_at && !task.is_paused,
            (Some(Reason::Paused), None) => open.may_be_paused,
            (Some(Reason::Overlap), None) => task.may_skip,
            (Some(Reason::Withdrawn), None) => open.may_be_withdrawn || open.overtaken_at.is_some(),
            (reason, expected) => reason == expected,
        };
        require(is_right, || format!("a match was decided at {at} with the reason {reason:?}: {open:?}"))?;
        let is_kept = matches!(reason, Some(Reason::Paused | Reason::FilterError));
        self.unfired.extend(is_kept.then_some(open));
        Ok(())
    }

    fn end_workflow(
        &self,
        id: &str,
        fired_at: Timestamp,
        has_succeeded: bool,
        open_until: Option<Timestamp>,
    ) -> Result<(), String> {
        let is_order = |(at, event, _): &(Timestamp, &Sample, bool)| {
            *at <= fired_at && (event.id.as_str(), &*event.kind) == (id, ORDER)
        };
        let order = self.accepted.iter().rposition(is_order);
        let mut later = self.accepted.iter().skip(order.unwrap_or(usize::MAX));
        let key = later.next().map(|(_, order, _)| order.key);
        let mut payments = later.filter(|(_, event, _)| event.kind == PAYMENT && Some(event.key) == key);
        let was_overtaken = order.is_some_and(|order| {
            self.accepted[..order].iter().zip(&self.arrivals).any(|((at, event, _), arrival)| {
                event.kind == PAYMENT && Some(event.key) == key && self.arrivals[order].was_overtaken_by(*arrival, *at)
            })
        });
        match has_succeeded {
            true => require(was_overtaken || payments.next().is_some(), || {
                format!("the workflow of order {id} ended without a payment")
            }),
            // A step may time out while the inbox holds a payment that is not matched yet. Its run ends later.
            false => require(
                !payments.any(|(at, _, is_matched)| *is_matched && open_until.is_none_or(|until| *at < until)),
                || format!("the workflow of order {id} missed its payment"),
            ),
        }
    }
}

/// Returns the first trigger that holds for an event. If none does, returns the first whose filter raises an error.
fn first_match<'h>(triggers: &'h [Trigger], event: &Sample) -> Option<(&'h Trigger, Option<Reason>)> {
    let mut candidates = triggers.iter().filter(|trigger| {
        selects(&trigger.event.kind, event)
            && trigger.event.source.as_ref().is_none_or(|source| *source == event.source)
    });
    let holds = candidates.clone().find(|trigger| trigger.event.condition.is_none() || event.passes == Some(true));
    let fails = candidates.next().filter(|_| event.passes.is_none());
    holds.map(|trigger| (trigger, None)).or(fails.map(|trigger| (trigger, Some(Reason::FilterError))))
}
