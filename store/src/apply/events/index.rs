//! Maintains the index of triggers. An event meets the triggers that a task had when the event was accepted, so the
//! rows of earlier versions stay until the cursor has passed their last event.

use std::collections::BTreeMap;

use campanile_model::{
    Candidate, IndexRow, IndexedTriggers, OWN_EVENT_PREFIX, TaskSpec, TaskState, Trigger, templates,
};

use crate::apply::context::Apply;
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, InboxKey, IndexKey, PatternCounts};

/// Groups a definition's triggers by their patterns.
fn by_pattern(spec: &TaskSpec) -> BTreeMap<&String, Vec<(u8, Trigger)>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (position, trigger) in (0..).zip(&spec.triggers) {
        groups.entry(&trigger.event.kind).or_default().push((position, trigger.clone()));
    }
    groups
}

impl Apply<'_> {
    /// Makes the triggers of a task's new version apply to the events from now on. Writes the task if it has any.
    pub fn index_triggers(&mut self, task: &mut TaskState, spec: &TaskSpec) -> StoreResult<()> {
        if spec.triggers.is_empty() {
            return Ok(());
        }
        let since = self.inbox(&task.namespace).next;
        let TaskSpec { start_at, end_at, .. } = spec;
        for (pattern, triggers) in by_pattern(spec) {
            let key = IndexKey { pattern: pattern.clone(), candidate: Candidate::Task(task.id), since };
            let row = IndexedTriggers { since, until: None, start_at: *start_at, end_at: *end_at, triggers };
            self.add_index_row(&task.namespace, &key, &IndexRow::Triggers(row))?;
            self.change_pattern_counts(&task.namespace, pattern, |counts| counts.tasks += 1)?;
        }
        task.events.since = Some(since);
        task.events.has_templates = templates::has_placeholders(spec);
        self.save_task(task);
        Ok(())
    }

    /// Ends the triggers of a task's current version for the events from now on. The caller writes the task.
    pub fn retire_triggers(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let Some(since) = task.events.since.take() else { return Ok(()) };
        let namespace = &task.namespace;
        let spec = schema::required_spec(&self.read(), task.id, task.version)?;
        let inbox_key = InboxKey { namespace };
        let inbox = self.inbox(namespace);
        for pattern in by_pattern(&spec).into_keys() {
            let key = IndexKey { pattern: pattern.clone(), candidate: Candidate::Task(task.id), since };
            self.change_pattern_counts(namespace, pattern, |counts| counts.tasks -= 1)?;
            if inbox.backlog() == 0 || since == inbox.next {
                self.delete_index_row(namespace, &key)?;
                continue;
            }
            let Some(IndexRow::Triggers(row)) = schema::index_row(&self.read(), inbox_key, &key)? else {
                return Err(StoreError::Corrupt(format!("the index lacks the triggers of task {}", task.id)));
            };
            let row = IndexRow::Triggers(IndexedTriggers { until: Some(inbox.next), ..row });
            schema::set_index_row(self.overlay, inbox_key, &key, Some(&row));
            self.tidy_later(namespace, &key);
        }
        Ok(())
    }

    /// Notes which events arrive while a task is paused, in case they are matched after it was resumed.
    pub fn note_pause(&self, task: &mut TaskState, is_paused: bool) {
        if task.has_triggers() {
            let next = self.inbox(&task.namespace).next;
            task.events.paused = (if is_paused { next } else { task.events.paused.0 }, next);
        }
    }

    pub(super) fn add_index_row(&mut self, namespace: &str, key: &IndexKey, row: &IndexRow) -> StoreResult<()> {
        let inbox_key = InboxKey { namespace };
        schema::set_index_row(self.overlay, inbox_key, key, Some(row));
        let inbox = self.inbox_mut(namespace);
        inbox.indexed += 1;
        inbox.indexed_own += u64::from(key.pattern.starts_with(OWN_EVENT_PREFIX));
        self.change_pattern_counts(namespace, &key.pattern, |counts| counts.rows += 1)
    }

    pub(super) fn delete_index_row(&mut self, namespace: &str, key: &IndexKey) -> StoreResult<()> {
        let inbox_key = InboxKey { namespace };
        schema::set_index_row(self.overlay, inbox_key, key, None);
        let inbox = self.inbox_mut(namespace);
        inbox.indexed -= 1;
        inbox.indexed_own -= u64::from(key.pattern.starts_with(OWN_EVENT_PREFIX));
        self.change_pattern_counts(namespace, &key.pattern, |counts| counts.rows -= 1)
    }

    fn change_pattern_counts(
        &mut self,
        namespace: &str,
        pattern: &str,
        change: fn(&mut PatternCounts),
    ) -> StoreResult<()> {
        let key = InboxKey { namespace };
        let mut counts = schema::pattern_counts(&self.read(), key, pattern)?;
        change(&mut counts);
        schema::put_pattern_counts(self.overlay, key, pattern, counts);
        Ok(())
    }

    /// Has a row tidied once the events that have arrived so far are matched.
    pub(super) fn tidy_later(&mut self, namespace: &str, key: &IndexKey) {
        let inbox_key = InboxKey { namespace };
        let until = self.inbox(namespace).next;
        schema::set_retired(self.overlay, inbox_key, until, key, true);
        self.inbox_mut(namespace).retired_from.get_or_insert(until);
    }
}
