//! Checks a step that waits for an event against sources that are, or were, behind.

use std::collections::BTreeMap;

use campanile_model::{Evaluation, EventKey, Millis, StepRow, Timestamp, WorkflowRun};
use campanile_store::{StoreResult, View};

use crate::events::matcher::Matcher;
use crate::events::withdrawals::{Found, Wanted, Withdrawals, wait_for_sources};
use crate::expression::Engine;

/// How long the leader remembers the events that it has searched.
const SEARCHED_KEPT: Millis = Millis::from_mins(1);

/// What one leader knows for those checks.
#[derive(Default)]
pub(super) struct Waits {
    term: u64,
    leads_since: Timestamp,
    now: Timestamp,
    /// By namespace, with the time at which each is dropped.
    searched: BTreeMap<String, (Timestamp, Withdrawals)>,
    /// By namespace: how long a timeout waits for the sources, in the view of this batch.
    source_waits: BTreeMap<String, Millis>,
    /// Whether a timeout is being held back, and has to be checked again.
    pub is_holding: bool,
}

impl Waits {
    /// Prepares for the checks of a new view.
    pub fn begin_batch(&mut self, term: u64, now: Timestamp) {
        self.leads_since = if term == self.term { self.leads_since } else { now };
        self.term = term;
        self.now = now;
        self.source_waits = BTreeMap::new();
        self.searched.retain(|_, (until, _)| now < *until);
    }

    /// Returns `None` while the step's time is up, and its event may still be in a source.
    pub fn check(
        &mut self,
        view: &View,
        engine: &Engine,
        run: &WorkflowRun,
        step: u32,
        row: &StepRow,
        key: EventKey,
    ) -> StoreResult<Option<Evaluation>> {
        let namespace = &run.context.namespace;
        let definition = view.compiled_step(run, step)?;
        let mut event = None;
        if let Some(((own, late), wait)) = run.recovery.late.zip(definition.event()) {
            let fresh = || (self.now.saturating_add(SEARCHED_KEPT), Withdrawals::of_every_event());
            let (_, searched) = self.searched.entry(namespace.clone()).or_insert_with(fresh);
            let taken = &[&row.events[..], &run.events.taken_before, &run.recovery.spent_events].concat();
            let wanted = Wanted {
                later_than: None,
                wait,
                key,
                sent_from: late.sent.0,
                own: (own, Some(late)),
                before: own,
                taken,
            };
            if let Found::Event(number) =
                Matcher::new(engine.clone(), view.clone(), namespace).find(searched, &wanted)?
            {
                let found = view.events(namespace, number..number + 1, false).next().transpose()?;
                event =
                    found.map(|(_, stored)| (number, stored.event.data.unwrap_or_else(campanile_model::Json::null)));
            }
        }
        // Sources are not read while a restored cluster is on hold.
        self.leads_since = if view.is_held() { self.now } else { self.leads_since };
        if let (None, Some(timed_out_at)) = (&event, row.finished_at) {
            if !self.source_waits.contains_key(namespace) {
                let wait = wait_for_sources(view, namespace, view.inbox(namespace)?, self.term, self.now)?;
                self.source_waits.insert(namespace.clone(), wait);
            }
            if self.now.since(timed_out_at.max(self.leads_since)) < self.source_waits[namespace] {
                self.is_holding = true;
                return Ok(None);
            }
        }
        Ok(Some(Evaluation::Wait { step, event, is_last: row.finished_at.is_some() }))
    }
}
