//! Events: their intake into a namespace's inbox, and what their matches do.
//!
//! `apply` evaluates no expression. The leader matches the inbox's events in order, and proposes the results from the
//! inbox's cursor on, so that each event meets each candidate exactly once. An event whose few candidates need no
//! expression fires them in the entry that accepts it.

mod delays;
mod fire;
mod hooks;
mod index;
mod intake;
mod kept;
mod listeners;
mod own;
mod reads;
mod sources;
mod tidy;

use campanile_model::{
    Candidate, EVENT_STEP, EventAction, EventMatches, EventStep, HookCounts, HookSpec, Inbox, InboxCursor, KeptMessage,
    Match, Reply, Rule, SourceRow, TaskId, Timestamp, limits,
};
use campanile_seam::{knob, sometimes};

use super::context::{Apply, ApplyResult};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, InboxKey};
use intake::Sender;

/// A step stops once it has written this many bytes: one event's data may be copied to many runs.
const STEP_BYTES: usize = 4 << 20;

impl Apply<'_> {
    pub fn handle_event_action(&mut self, namespace: &str, action: &EventAction) -> ApplyResult {
        match action {
            EventAction::Send(events) => self
                .accept_events(namespace, events.iter().map(|event| (event, None, None)), Sender::Caller)
                .map(Reply::Events),
            EventAction::SetHook { name, hook } => self.set_hook(namespace, name, hook.as_ref()),
            EventAction::SetSource { name, source } => self.set_source(namespace, name, source.as_ref()),
            EventAction::SetAlert { name, spec } => self.set_alert(namespace, name, spec.as_ref()),
            EventAction::SilenceAlert { name, span } => self.silence_alert(namespace, name, *span),
            EventAction::InstallPlugin { name, version, module } => {
                self.install_plugin(namespace, name, version, module)
            }
            EventAction::DeletePlugin { name } => self.delete_plugin(namespace, name),
            EventAction::DeletePluginVersion { name, version } => self.delete_plugin_version(namespace, name, version),
            EventAction::Receive { hook, event, keeps_id } => self.receive(namespace, hook, event, *keeps_id),
            EventAction::SeekSource { name, seek } => self.seek_source(namespace, name, *seek),
            EventAction::SettleRejected { source, messages } => self.settle_rejected(namespace, source, messages),
            EventAction::CancelMatches { task, state, ids } => self.cancel_matches(namespace, task, *state, ids),
            EventAction::ReplayMatches { task, version, matches } => {
                self.replay_matches(namespace, task, *version, matches)
            }
        }
    }

    pub fn handle_event_step(&mut self, namespace: &str, step: &EventStep) -> ApplyResult {
        self.check_namespace(namespace)?;
        let done = match step {
            EventStep::Match { from, revision, events } => self.apply_matches(namespace, *from, *revision, events)?,
            EventStep::FireDelayed => self.fire_delayed(namespace, Timestamp::LAST)?,
            EventStep::FireDelayedHolding { after } => self.fire_delayed(namespace, *after)?,
            EventStep::FireWaiting => self.fire_waiting(namespace)?,
            EventStep::HookRefused { hook, count, latest } => self.record_refusals(namespace, hook, *count, latest)?,
            EventStep::SessionEnded { source } => self.forget_session(*source),
            EventStep::Tidy => u32::from(self.tidy_inbox(namespace)?),
            EventStep::TidyIndex => u32::from(self.remove_orphans(namespace)? | self.tidy_index(namespace)?),
            EventStep::Read(read) => return self.record_read(namespace, read),
            EventStep::Alerts { rule, findings } => self.record_findings(namespace, rule, findings)?,
            EventStep::DropAlerts { rule, subjects } => self.drop_alerts(namespace, rule, subjects)?,
            EventStep::Notified { rule, next, error } => self.record_notified(namespace, rule, *next, error.clone())?,
            EventStep::NotifiedPartly { rule, next, error, ahead, given_up } => {
                self.record_recipients(namespace, rule, *next, ahead, given_up.clone())?;
                self.record_notified(namespace, rule, *next, error.clone())?
            }
        };
        Ok(Reply::Lines { done })
    }

    /// Returns a namespace's inbox, which is empty if the namespace is gone.
    pub fn inbox(&self, namespace: &str) -> Inbox {
        self.cached.namespaces.get(namespace).map(|cached| cached.inbox).unwrap_or_default()
    }

    /// Returns the inbox for a change. It is written once, with the batch, and the leader then looks at it.
    pub fn inbox_mut(&mut self, namespace: &str) -> &mut Inbox {
        let cached = self.cached.namespaces.get_mut(namespace).expect("a namespace with rows about events exists");
        cached.inbox_changed = true;
        &mut cached.inbox
    }

    /// Applies matches from the cursor on, and returns how many events that has finished.
    fn apply_matches(
        &mut self,
        namespace: &str,
        mut cursor: InboxCursor,
        revision: u64,
        events: &[EventMatches],
    ) -> ApplyResult<u32> {
        let key = InboxKey { namespace };
        let max_bytes = self.overlay.bytes() + STEP_BYTES;
        let mut wakes_left = knob!(EventStep, EVENT_STEP);
        let mut done = 0;
        for EventMatches { matches, stopped_at } in events {
            let inbox = self.inbox(namespace);
            if (inbox.cursor, inbox.revision) != (cursor, revision) || inbox.backlog() == 0 {
                sometimes!(MatchWasStale);
                break;
            }
            let number = cursor.event;
            let stored = schema::unmatched_event(&self.read(), key, number)?;
            let tasks = if stored.event.is_own() { matched_tasks(matches) } else { Vec::new() };
            for (candidate, matched) in matches {
                let is_applied = match (candidate, matched) {
                    _ if self.overlay.bytes() > max_bytes => false,
                    (Candidate::Listener(id), Match::Key(value)) => {
                        self.wake_waiters(namespace, *id, *value, number, &stored, &mut wakes_left)?
                    }
                    (Candidate::Listener(id), Match::Keys { own, other }) => {
                        self.wake_key(namespace, *id, *other, number, &stored, &mut wakes_left)?
                            && self.wake_waiters(namespace, *id, *own, number, &stored, &mut wakes_left)?
                    }
                    (Candidate::Task(task), _) => {
                        self.apply_match(*task, number, &stored, matched, &tasks).map(|()| true)?
                    }
                    (Candidate::Listener(_), Match::Error(_)) => {
                        self.inbox_mut(namespace).match_failed = Some(number);
                        true
                    }
                    (Candidate::Listener(_), _) => true,
                };
                if !is_applied {
                    return Ok(done);
                }
                self.inbox_mut(namespace).cursor.after = Some(*candidate);
            }
            sometimes!(EventMatchedInSteps, stopped_at.is_some());
            cursor = InboxCursor { event: number + u64::from(stopped_at.is_none()), after: *stopped_at };
            self.inbox_mut(namespace).cursor = cursor;
            if stopped_at.is_some() {
                break;
            }
            done += 1;
            // An own event has no duplicates to recognise, so it need not stay.
            if stored.event.is_own() && inbox.own > limits::OWN_EVENTS_KEPT {
                schema::delete_event(self.overlay, key, number);
                self.inbox_mut(namespace).own -= 1;
            }
        }
        Ok(done)
    }

    /// Deletes the events, the index, the hooks, the sources, the alerts and the plug-ins of a namespace that is being
    /// removed.
    pub fn delete_namespace_events(&mut self, namespace: &str) -> StoreResult<()> {
        for (_, _, source) in schema::named_rows::<SourceRow>(&self.read(), Some(namespace))? {
            self.abandon_session(source)?;
        }
        if self.level().has(Rule::HookCounts) {
            schema::delete_named_rows::<HookCounts>(self.overlay, namespace, "");
            schema::delete_named_rows::<KeptMessage>(self.overlay, namespace, "");
        }
        for family in [schema::EVENTS, schema::TRIGGERS] {
            InboxKey { namespace }.delete_all(self.overlay, family);
        }
        schema::delete_named_rows::<HookSpec>(self.overlay, namespace, "");
        schema::delete_named_rows::<SourceRow>(self.overlay, namespace, "");
        schema::delete_named_rows::<campanile_model::AlertRule>(self.overlay, namespace, "");
        schema::delete_named_rows::<campanile_model::Plugin>(self.overlay, namespace, "");
        schema::delete_named_rows::<campanile_model::PluginModule>(self.overlay, namespace, "");
        self.delete_alerts(namespace, "");
        self.emit(Effect::SourcesChanged);
        Ok(())
    }
}

fn matched_tasks(matches: &[(Candidate, Match)]) -> Vec<TaskId> {
    let task = |matched: &(Candidate, Match)| match matched {
        (Candidate::Task(task), Match::Fire | Match::Delay(_)) => Some(*task),
        _ => None,
    };
    matches.iter().filter_map(task).collect()
}
