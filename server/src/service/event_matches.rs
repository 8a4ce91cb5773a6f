//! Reports what became of one event in each task whose triggers have its type, or had it then.
//!
//! No row leads from an event to its runs. This looks in each task's ledger and among the kept matches, at the times
//! that follow from the event's own.

use campanile_model::api::{EventMatch, MatchState, MatchView};
use campanile_model::{
    Candidate, CloudEvent, Code, MatchId, Millis, Origin, Reason, Run, StoredEvent, TaskId, TaskState, TaskStatus,
    Timestamp, Trigger, limits, patterns_of, triggers_for,
};
use campanile_store::{LedgerQuery, TaskQuery, View};

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::events::matcher::Matcher;
use crate::expression::Engine;

/// The most rows that one search of a ledger or of the kept matches reads.
const SEARCH_ROWS: usize = 1000;
/// The first byte of a position says in which part of the list it is.
const LISTENERS: u8 = 0;
const CHANGED: u8 = 1;

impl Service {
    /// Lists a page of the tasks that listen for an event's type, each with its run or with why it has none.
    pub async fn list_event_matches(
        &self,
        by: &Principal,
        namespace: String,
        number: u64,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> ServiceResult<Listed<EventMatch>> {
        self.authorize(&op::LIST_EVENT_MATCHES, by, Some(&namespace)).await?;
        check_page_size(max)?;
        self.barrier(Consistency::Linearizable).await?;
        self.read(&namespace.clone(), move |view| {
            let mut search = Search::new(view, &namespace, number)?;
            match after.as_deref() {
                Some([CHANGED, position @ ..]) => search.changed_tasks(Some(position.to_vec()), max),
                Some([_, id @ ..]) => {
                    search.listeners(TaskId(id.first_chunk().copied().map_or(0, u64::from_be_bytes)), max)
                }
                _ => search.listeners(TaskId(0), max),
            }
        })
        .await
    }
}

struct Search<'v> {
    view: &'v View,
    namespace: &'v str,
    number: u64,
    stored: StoredEvent,
    is_matched: bool,
    matcher: Matcher,
    rows_read: usize,
}

impl<'v> Search<'v> {
    fn new(view: &'v View, namespace: &'v str, shown_number: u64) -> ServiceResult<Self> {
        check_namespace(view, namespace)?;
        let inbox = view.inbox(namespace)?;
        let number = inbox.stored_number(shown_number, view.restores());
        let found = view.events(namespace, number..number.saturating_add(1), false).next().transpose()?;
        let Some((_, stored)) = found.filter(|_| inbox.shown_number(number, view.restores()) == shown_number) else {
            return Err(ServiceError::new(
                Code::EventsGone,
                format!("the namespace's window has no event {shown_number}"),
            ));
        };
        let matcher = Matcher::new(Engine::default(), view.clone(), namespace);
        Ok(Self { view, namespace, number, stored, is_matched: number < inbox.cursor.event, matcher, rows_read: 0 })
    }

    /// Searches the tasks whose triggers have the event's type now, and then goes on to the others.
    fn listeners(&mut self, after: TaskId, max: usize) -> ServiceResult<Listed<EventMatch>> {
        let kind = &self.stored.event.kind;
        let candidates = self.view.candidates(self.namespace, kind, Some(Candidate::Task(after)), max)?;
        let mut matches = Vec::new();
        for (position, (candidate, rows)) in candidates.iter().enumerate() {
            let Candidate::Task(id) = *candidate else { continue };
            if let Some(task) = self.view.task(id)?.filter(|task| task.status != TaskStatus::Deleted) {
                let triggers = self.triggers_of(&task)?;
                if !triggers.is_empty() {
                    let was_listening = !triggers_for(rows, self.number, &self.stored).is_empty();
                    matches.extend(self.in_task(&task, &triggers, was_listening)?);
                }
            }
            if position + 1 == max || self.rows_read >= limits::SCAN_ROWS {
                return Ok((matches, Some([&[LISTENERS][..], &id.0.to_be_bytes()].concat())));
            }
        }
        let (changed, next) = self.changed_tasks(None, max - candidates.len())?;
        matches.extend(changed);
        Ok((matches, next))
    }

    /// Searches the tasks that may have lost their trigger for the type since the event came. No index has them.
    fn changed_tasks(&mut self, after: Option<Vec<u8>>, max: usize) -> ServiceResult<Listed<EventMatch>> {
        let namespace = self.namespace.to_owned();
        let page =
            self.view.list_tasks(&TaskQuery { namespace, exclude_parts: true, after, max, ..TaskQuery::default() })?;
        let mut matches = Vec::new();
        for task in page.items {
            let has_events = task.tally.events + task.details.matches.pending > 0;
            if has_events && task.version_at >= self.stored.accepted_at && self.triggers_of(&task)?.is_empty() {
                matches.extend(self.in_task(&task, &[], false)?);
            }
        }
        Ok((matches, page.next.map(|position| [&[CHANGED][..], &position].concat())))
    }

    /// Returns the task's current triggers for the event's type.
    fn triggers_of(&self, task: &TaskState) -> ServiceResult<Vec<Trigger>> {
        let mut triggers = self.view.spec(task.id, task.version)?.map(|spec| spec.triggers).unwrap_or_default();
        triggers.retain(|trigger| patterns_of(&self.stored.event.kind).any(|pattern| pattern == trigger.event.kind));
        Ok(triggers)
    }

    /// Returns nothing for a task that has no record of the event, and did not listen for it at the time.
    fn in_task(
        &mut self,
        task: &TaskState,
        triggers: &[Trigger],
        was_listening: bool,
    ) -> ServiceResult<Option<EventMatch>> {
        let mut found = self.recorded(task, triggers)?;
        if found.is_none() && was_listening {
            let detail = if !self.is_matched {
                "the event has yet to be matched"
            } else if self.matcher.match_again(&self.stored, triggers).is_none() {
                "the trigger's `if` is false"
            } else {
                "no record was found; the match may have been cancelled, or its ledger entry removed"
            };
            found.insert(EventMatch::default()).detail = Some(detail.to_owned());
        }
        found.iter_mut().for_each(|found| found.task = task.display_name());
        Ok(found)
    }

    /// Returns the latest that is recorded about the event.
    fn recorded(&mut self, task: &TaskState, triggers: &[Trigger]) -> ServiceResult<Option<EventMatch>> {
        let accepted_at = self.stored.accepted_at;
        let next_instant = accepted_at.saturating_add(Millis(1));
        let first = self.in_ledger(task, accepted_at, Some(next_instant))?;
        let may_be_replayed =
            |reason| matches!(reason, Reason::Paused | Reason::FilterError | Reason::Rejected | Reason::ChainTooDeep);
        if first.as_ref().is_some_and(|first| !first.reason.is_some_and(may_be_replayed)) {
            return Ok(first);
        }
        let due_times: Vec<_> =
            triggers.iter().filter_map(Trigger::wait).map(|wait| accepted_at.saturating_add(wait)).collect();
        for &due_at in &due_times {
            if let Some(found) = self.in_ledger(task, due_at, Some(due_at.saturating_add(Millis(1))))? {
                return Ok(Some(found));
            }
        }
        let mut places = Vec::from_iter(due_times.iter().map(|due_at| (MatchState::Delayed, *due_at)));
        places.push((MatchState::Waiting, accepted_at));
        places.push((MatchState::Delayed, accepted_at));
        places.push((MatchState::Unfired, accepted_at.saturating_add(limits::UNFIRED_KEPT)));
        for (state, from) in places {
            if let Some(found) = self.kept(task, state, from)? {
                return Ok(Some(found));
            }
        }
        // A replay, or a wait for room, starts the run at a later time.
        Ok(self.in_ledger(task, next_instant, None)?.or(first))
    }

    /// Searches a span of the ledger. A run goes before an entry that says why there was none at first.
    fn in_ledger(
        &mut self,
        task: &TaskState,
        from: Timestamp,
        until: Option<Timestamp>,
    ) -> ServiceResult<Option<EventMatch>> {
        let query = LedgerQuery { from: Some(from), until, max: SEARCH_ROWS, ..LedgerQuery::default() };
        let entries = self.view.ledger(task.id, &query)?.items;
        self.rows_read += entries.len();
        let mut unfired = None;
        for entry in entries.into_iter().filter(|entry| matches!(entry.origin, Origin::Event(_))) {
            let mut found = EventMatch::default();
            let run = entry.run.map(|id| self.view.run(id)).transpose()?.flatten();
            if let Some(run) = run.filter(|run| Run::event(run).is_some_and(|event| self.is_same(event))) {
                found.run = Some(run.id);
                found.run_state = Some(run.state);
                return Ok(Some(found));
            }
            if let Some(record) = entry.unfired.filter(|record| self.is_same(&record.event)) {
                found.reason = entry.reason;
                found.detail = Some(record.detail).filter(|detail| !detail.is_empty());
                unfired = Some(found);
            }
        }
        Ok(unfired)
    }

    /// Searches the matches in one state, whose rows are ordered by a time.
    fn kept(&mut self, task: &TaskState, state: MatchState, from: Timestamp) -> ServiceResult<Option<EventMatch>> {
        if task.details.matches.pending + task.details.matches.unfired == 0 {
            return Ok(None);
        }
        let from = MatchId { at: from, task: task.id, event: self.number };
        for row in self.view.matches(&task.namespace, state, from, task.id).take(SEARCH_ROWS) {
            let (id, kept) = row?;
            self.rows_read += 1;
            if let Some(kept) = kept.filter(|_| id.event == self.number) {
                let kept = MatchView::new(state, id.at, kept);
                let mut found = EventMatch::default();
                found.state = Some(state);
                found.due_at = kept.due_at;
                found.reason = kept.reason;
                found.detail = kept.detail;
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn is_same(&self, event: &CloudEvent) -> bool {
        event.source == self.stored.event.source && event.id == self.stored.event.id
    }
}
