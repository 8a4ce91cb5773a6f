//! Makes the cluster's own events. While nothing in a namespace listens for them, that costs one look at the cache.

use campanile_model::api::EndedRun;
use campanile_model::{
    CALLBACK_LABEL, OccurrenceId, Origin, OwnEventData, OwnEventType, Reason, Rule, Run, RunState, StoredEvent,
    TaskChange, TaskState, Timestamp, limits,
};
use campanile_seam::sometimes;

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema::{self, InboxKey, RunBlob};

impl Apply<'_> {
    /// Announces the end of a run, unless it was cancelled or is a step or a part of another run.
    pub fn announce_run(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        let kind = match run.state {
            RunState::Succeeded => OwnEventType::RunSucceeded,
            RunState::Failed | RunState::TimedOut => OwnEventType::RunFailed,
            RunState::Missed => OwnEventType::OccurrenceMissed,
            _ => return Ok(()),
        };
        if !run.is_listed() || !self.is_listened_for(namespace, kind)? {
            return Ok(());
        }
        let task = schema::required_task(&self.read(), run.task)?;
        if kind == OwnEventType::RunSucceeded && self.level().has(Rule::EventChains) && self.is_callback(&task)? {
            return Ok(());
        }
        let task = &task.display_name();
        let data = if run.state == RunState::Missed {
            let scheduled_at = run.scheduled_at;
            let reason = Reason::NotStarted;
            OwnEventData::Missed { task, reason, scheduled_at, last: scheduled_at, count: 1 }
        } else {
            let output =
                if run.may_have_output() { schema::run_blob(&self.read(), run.id, RunBlob::Output)? } else { None };
            OwnEventData::Run(EndedRun::new(run, task.clone(), output))
        };
        self.announce(namespace, kind, task, Some(run), Some(run.occurrence()), &data);
        Ok(())
    }

    /// Returns whether a task delivers the result of another's run, whose success has had its own event.
    fn is_callback(&self, task: &TaskState) -> StoreResult<bool> {
        Ok(task.name.is_empty()
            && schema::required_spec(&self.read(), task.id, task.version)?.labels.contains_key(CALLBACK_LABEL))
    }

    /// Announces that `count` scheduled occurrences were missed.
    pub fn announce_missed(
        &mut self,
        task: &TaskState,
        scheduled_at: Timestamp,
        last: Timestamp,
        count: u64,
        reason: Reason,
    ) -> StoreResult<()> {
        let kind = OwnEventType::OccurrenceMissed;
        if self.is_listened_for(&task.namespace, kind)? {
            let name = &task.display_name();
            let data = OwnEventData::Missed { task: name, reason, scheduled_at, last, count };
            let about = OccurrenceId { task: task.id, scheduled_at, origin: Origin::Schedule };
            self.announce(&task.namespace, kind, name, None, Some(about), &data);
        }
        Ok(())
    }

    pub fn announce_change(&mut self, task: &TaskState, change: TaskChange) -> StoreResult<()> {
        let kind = OwnEventType::TaskChanged;
        if self.is_listened_for(&task.namespace, kind)? {
            let name = &task.display_name();
            let data = OwnEventData::Changed { task: name, id: task.id, version: task.version, change };
            self.announce(&task.namespace, kind, name, None, None, &data);
        }
        Ok(())
    }

    pub fn is_listened_for(&self, namespace: &str, kind: OwnEventType) -> StoreResult<bool> {
        let may_listen = |cached: &crate::apply::CachedNamespace| cached.inbox.indexed_own > 0 && !cached.row.closing;
        Ok(self.cached.namespaces.get(namespace).is_some_and(may_listen)
            && schema::type_index(&self.read(), InboxKey { namespace }, kind.as_str())?.counts.rows > 0)
    }

    /// Adds an event to the inbox. The leader matches it, because firing here would re-enter the caller.
    pub fn announce(
        &mut self,
        namespace: &str,
        kind: OwnEventType,
        name: &str,
        run: Option<&Run>,
        about: Option<OccurrenceId>,
        data: &OwnEventData<'_>,
    ) {
        let inbox = self.inbox(namespace);
        if inbox.backlog() >= limits::OWN_EVENT_BACKLOG {
            self.inbox_mut(namespace).dropped += 1;
            return;
        }
        sometimes!(OwnEventMade);
        let event = kind.event(inbox.next, self.time, name, data);
        let depth = run.and_then(Run::cause).map_or(0, |cause| cause.depth).saturating_add(1);
        let starters = run.map(|run| run.details.starters.clone()).unwrap_or_default();
        let about = about.filter(|_| self.level().has(Rule::WorkIds));
        let chain = |run: &Run| run.cause().map(|cause| cause.chain.clone()).unwrap_or_default().after(run.task);
        let chain = run.filter(|_| self.level().has(Rule::EventChains)).map(chain).unwrap_or_default();
        let labels = run.filter(|_| self.level().has(Rule::Erasure)).map(|run| run.details.labels.clone());
        let labels = labels.unwrap_or_default();
        self.store_event(
            namespace,
            &StoredEvent { depth, starters, about, chain, labels, ..StoredEvent::new(event, self.time) },
        );
        self.inbox_mut(namespace).own += 1;
    }
}
