//! The leader's work on events: it matches them, fires matches that have waited, and removes what has expired.
//!
//! A namespace's inbox says what is left to do, so a new leader continues where the last one stopped. Each namespace
//! has at most one proposal in flight, and namespaces do not wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use campanile_model::{Command, EventStep, Inbox, MatchId, Millis, Reply, Timestamp, limits};
use campanile_raft::{EffectEvent, Lane, Replica};
use campanile_seam::{self as seam, Clock};
use campanile_store::{Effect, StoreResult, View};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::matcher::Matcher;
use super::withdrawals::{Withdrawals, is_catching_up, wait_for_sources};
use crate::expression::Engine;
use crate::leader::leading::{wait_for_resume, while_leading};

const EFFECT_BUFFER: usize = 1024;
/// The namespaces that are worked on at one time.
const CONCURRENT_NAMESPACES: usize = 4;
/// When to look at an inbox again after a proposal, unless its effect comes first.
const RETRY_DELAY: Millis = Millis(50);
/// How often to look whether a source has caught up, or whether a run has made room.
const POLL_INTERVAL: Millis = Millis(100);
/// How long the leader remembers what it has read in search of withdrawals.
const WITHDRAWALS_KEPT: Millis = Millis::from_mins(1);
/// Expired events are removed together, at most this often.
const TIDY_INTERVAL: Millis = Millis::from_secs(1);
/// The longest sleep while an inbox waits for a time, because the clock may jump.
const MAX_SLEEP: Millis = Millis::from_secs(1);

/// Works on the inboxes whenever this node leads, until the node stops.
pub async fn run(replica: Replica, clock: Clock) -> StoreResult<()> {
    let worker = Worker { replica, clock, engine: OnceLock::new(), withdrawals: Mutex::default() };
    let work = || async {
        wait_for_resume(&worker.replica).await;
        worker.withdrawals().clear();
        worker.work_as_leader().await
    };
    while_leading(&worker.replica, work).await
}

struct Worker {
    replica: Replica,
    clock: Clock,
    engine: OnceLock<Engine>,
    /// By namespace, with the time at which each is dropped.
    withdrawals: Mutex<BTreeMap<String, (Timestamp, Withdrawals)>>,
}

/// When an inbox is looked at next, and when it may be tidied next.
#[derive(Clone, Copy)]
struct Turn {
    at: Option<Timestamp>,
    tidy_at: Timestamp,
}

impl Turn {
    const NONE: Self = Self { at: None, tidy_at: Timestamp::MIN };

    fn no_later_than(&mut self, at: Option<Timestamp>) {
        self.at = self.at.into_iter().chain(at).min();
    }
}

impl Worker {
    fn withdrawals(&self) -> MutexGuard<'_, BTreeMap<String, (Timestamp, Withdrawals)>> {
        self.withdrawals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time that the next log entry will have.
    fn now(&self) -> Timestamp {
        self.clock.now().max(self.replica.store().view().time())
    }

    async fn work_as_leader(&self) -> StoreResult<()> {
        let is_relevant = |effect: &Effect| matches!(effect, Effect::InboxChanged { .. });
        let mut effects = self.replica.subscribe("inboxes", EFFECT_BUFFER, is_relevant);
        let leads_since = self.now();
        let mut changed: Vec<String> = self.replica.store().view().namespaces()?.into_keys().collect();
        let mut turns = BTreeMap::<String, Turn>::new();
        let mut busy = BTreeSet::new();
        let mut steps = FuturesUnordered::new();
        loop {
            let now = self.now();
            changed
                .drain(..)
                .for_each(|namespace| turns.entry(namespace).or_insert(Turn::NONE).no_later_than(Some(now)));
            let mut sleep = None;
            while steps.len() < CONCURRENT_NAMESPACES {
                let waiting =
                    turns.iter_mut().filter(|(namespace, turn)| turn.at.is_some() && !busy.contains(*namespace));
                let Some((namespace, turn)) = waiting.min_by_key(|(_, turn)| turn.at) else { break };
                if let Some(at) = turn.at.filter(|at| *at > now) {
                    sleep = Some(at.since(now).min(MAX_SLEEP));
                    break;
                }
                turn.at = None;
                busy.insert(namespace.clone());
                let namespace = namespace.clone();
                let tidy_at = turn.tidy_at;
                steps.push(
                    async move { self.step(&namespace, tidy_at, leads_since).await.map(|next| (namespace, next)) },
                );
            }
            tokio::select! {
                biased;
                Some(stepped) = steps.next(), if !steps.is_empty() => {
                    let (namespace, mut next) = stepped?;
                    busy.remove(&namespace);
                    next.no_later_than(turns.remove(&namespace).and_then(|turn| turn.at));
                    turns.extend(next.at.is_some().then_some((namespace, next)));
                }
                event = effects.next() => match event {
                    None => return Ok(()),
                    Some(EffectEvent::Lagged { .. }) => changed.extend(self.replica.store().view().namespaces()?.into_keys()),
                    Some(EffectEvent::Effects(effects)) => changed.extend(effects.list.iter().filter_map(|effect| match effect {
                        Effect::InboxChanged { namespace } => Some(namespace.clone()),
                        _ => None,
                    })),
                },
                () = self.clock.sleep(sleep.unwrap_or_default().to_std()), if sleep.is_some() => {}
            }
        }
    }

    /// Proposes what a namespace's inbox needs now, and returns its next turn.
    async fn step(&self, namespace: &str, tidy_at: Timestamp, leads_since: Timestamp) -> StoreResult<Turn> {
        let view = self.replica.store().view();
        let now = self.now();
        let inbox = view.inbox(namespace)?;
        let first_expiry = first_expiry(&view, namespace, inbox.kept_from..inbox.cursor.event)?;
        let first_expiry = [first_expiry, inbox.unfired.first, inbox.hook_ids.first].into_iter().flatten().min();
        let is_put_off = first_expiry.is_some_and(|at| at <= now) && self.keeps_expired(&view, namespace, inbox)?;
        let first_expiry = if is_put_off { Some(now.saturating_add(TIDY_INTERVAL)) } else { first_expiry };
        let fires = [self.delayed_step(&view, namespace, inbox, leads_since)?, waiting_step(&view, namespace, inbox)?];
        let tidy = if inbox.has_rows_to_tidy() { Some(now) } else { first_expiry }.map(|at| at.max(tidy_at));
        let mut steps = Vec::new();
        self.withdrawals().retain(|_, (until, _)| now < *until);
        if inbox.backlog() > 0 {
            let mut matcher = Matcher::new(self.engine.get_or_init(Engine::default).clone(), view, namespace);
            // A namespace that starts from its first event may have been created again.
            let earlier = self.withdrawals().remove(namespace).filter(|_| inbox.cursor.event > 0);
            let until = earlier.as_ref().map_or(now.saturating_add(WITHDRAWALS_KEPT), |(until, _)| *until);
            matcher.withdrawals = earlier.unwrap_or_default().1;
            let (step, withdrawals) =
                seam::run_blocking(move || (matcher.next_step(inbox), matcher.withdrawals)).await?;
            self.withdrawals().insert(namespace.to_owned(), (until, withdrawals));
            steps.push(step?);
        }
        steps.extend(fires.into_iter().flatten());
        let is_tidying = tidy.is_some_and(|at| at <= now);
        steps.extend(is_tidying.then_some(if is_put_off { EventStep::TidyIndex } else { EventStep::Tidy }));
        if steps.is_empty() {
            let poll_at = now.saturating_add(POLL_INTERVAL);
            let due_at = inbox.next_due.map(|at| if at <= now { poll_at } else { at });
            return Ok(Turn {
                at: [due_at, inbox.waiting.first.map(|_| poll_at), tidy].into_iter().flatten().min(),
                tidy_at,
            });
        }
        let command = |step| Command::EventStep { namespace: namespace.to_owned(), step: Box::new(step) };
        let replies = self.replica.propose_as_leader(Lane::Outcome, steps.into_iter().map(command).collect()).await;
        let replies = replies.inspect_err(|error| tracing::debug!(%error, "work on events was not committed"));
        let is_tidy = is_tidying && replies.is_ok_and(|replies| replies.last() == Some(&Reply::Lines { done: 0 }));
        let tidy_at = if is_tidy { now.saturating_add(TIDY_INTERVAL) } else { tidy_at };
        Ok(Turn { at: Some(self.now().saturating_add(RETRY_DELAY)), tidy_at })
    }

    /// Returns whether expired events stay for now: because the clocks have jumped, or because an order that a source
    /// reads late may have its payment among them. They never take more than half of a quota.
    fn keeps_expired(&self, view: &View, namespace: &str, inbox: Inbox) -> StoreResult<bool> {
        let quota = view.namespace(namespace)?.map(|row| row.quota()).unwrap_or_default();
        let has_room = inbox.sent < quota.events.unwrap_or(limits::EVENTS_KEPT) / 2
            && inbox.unfired.count < quota.pending_events.unwrap_or(limits::EVENTS_PENDING) / 2;
        if !has_room {
            return Ok(false);
        }
        let has_jumped = self.now().since(self.replica.retention_time()) > Millis::from_days(1);
        let oldest = first_expiry(view, namespace, inbox.kept_from..inbox.cursor.event)?;
        let is_recent = oldest.is_some_and(|at| self.now().since(at) < limits::EVENTS_KEPT_FOR_RETRY);
        Ok(has_jumped
            || (is_recent
                && inbox.sent < limits::EVENTS_KEPT_FOR_LATE
                && (inbox.late_runs > 0 || is_catching_up(view, namespace, inbox, self.replica.status().term)?)))
    }

    /// Returns the step that fires the delayed matches that are due. Those with `unless` wait for the sources, because
    /// the event that withdraws them may be on its way.
    fn delayed_step(
        &self,
        view: &View,
        namespace: &str,
        inbox: Inbox,
        leads_since: Timestamp,
    ) -> StoreResult<Option<EventStep>> {
        let now = self.now();
        let Some(due_at) = inbox.next_due.filter(|at| *at <= now) else { return Ok(None) };
        let wait = wait_for_sources(view, namespace, inbox, self.replica.status().term, now)?;
        if wait == Millis(0) {
            return Ok(Some(EventStep::FireDelayed));
        }
        let after = Some(now.saturating_sub(wait)).filter(|at| *at >= leads_since).unwrap_or(Timestamp::MIN);
        let first = view.next_delayed_match(namespace, MatchId::first_at(due_at))?;
        let is_held = first.is_some_and(|(id, first)| id.at <= now && id.at > after && first.delay.unless.is_some());
        Ok((!is_held).then_some(EventStep::FireDelayedHolding { after }))
    }
}

/// Returns the step that fires the matches that wait for room, if there is some.
fn waiting_step(view: &View, namespace: &str, inbox: Inbox) -> StoreResult<Option<EventStep>> {
    let row = (inbox.waiting.count > 0).then(|| view.namespace(namespace)).transpose()?.flatten();
    let has_room = row.is_some_and(|row| row.quota().live_runs.is_none_or(|max| row.counts.live_runs < max));
    Ok(has_room.then_some(EventStep::FireWaiting))
}

/// Returns when the first of a namespace's events with these numbers expires.
fn first_expiry(view: &View, namespace: &str, numbers: std::ops::Range<u64>) -> StoreResult<Option<Timestamp>> {
    let Some((_, first)) = view.events(namespace, numbers, false).next().transpose()? else { return Ok(None) };
    Ok(view.namespace(namespace)?.map(|row| first.accepted_at.saturating_add(row.quota().window())))
}
