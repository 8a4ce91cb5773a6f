//! Reads inboxes, the index of triggers, hooks, brokers, sources, alerts and plug-ins.

use std::ops::Range;

use campanile_model::api::MatchState;
use campanile_model::{
    Alert, AlertSubject, Candidate, DelayedMatch, Inbox, KeptMatch, KeptMessage, MatchId, Notification, PluginModule,
    StoredEvent, TaskId,
};

use super::View;
use crate::error::StoreResult;
use crate::schema::{self, Candidates, InboxKey, Matches, NamedRow};

impl View {
    pub fn inbox(&self, namespace: &str) -> StoreResult<Inbox> {
        schema::inbox(self.read(), InboxKey { namespace })
    }

    /// Iterates over a namespace's stored events with these numbers.
    pub fn events<'v>(
        &'v self,
        namespace: &str,
        numbers: Range<u64>,
        newest_first: bool,
    ) -> impl Iterator<Item = StoreResult<(u64, StoredEvent)>> + use<'v> {
        schema::events(self.read(), InboxKey { namespace }, numbers, newest_first)
    }

    /// Reads the first `max` candidates of a type after `after`.
    pub fn candidates(
        &self,
        namespace: &str,
        kind: &str,
        after: Option<Candidate>,
        max: usize,
    ) -> StoreResult<Candidates> {
        let key = InboxKey { namespace };
        schema::candidates(self.read(), key, &schema::type_index(self.read(), key, kind)?, after, max)
    }

    /// Returns whether a step or a delayed match of the namespace waits for an event.
    pub fn has_event_waiters(&self, namespace: &str) -> StoreResult<bool> {
        schema::has_waiters(self.read(), InboxKey { namespace })
    }

    /// Reads the first delayed match that is not before `from`.
    pub fn next_delayed_match(&self, namespace: &str, from: MatchId) -> StoreResult<Option<(MatchId, DelayedMatch)>> {
        Matches(InboxKey { namespace }, MatchState::Delayed).next(self.read(), from)
    }

    /// Iterates over a namespace's matches in one state, from `from` on. Only those of `task` are decoded.
    pub fn matches<'v>(
        &'v self,
        namespace: &str,
        state: MatchState,
        from: MatchId,
        task: TaskId,
    ) -> impl Iterator<Item = StoreResult<(MatchId, Option<KeptMatch>)>> + use<'v> {
        let decode = move |value: &[u8]| match state {
            MatchState::Delayed => schema::decode(value).map(|DelayedMatch { event, delay }| KeptMatch {
                waits: delay.waits,
                unfired: delay.is_paused.then(|| (campanile_model::Reason::Paused, String::new())),
                is_due: false,
                event,
            }),
            _ => schema::decode(value),
        };
        Matches(InboxKey { namespace }, state).scan(self.read(), from).map(move |row| {
            let (id, value) = row?;
            Ok((id, (id.task == task).then(|| decode(&value)).transpose()?))
        })
    }

    /// Iterates over the rejected messages that a source keeps, from the number `from` on.
    pub fn kept_messages<'v>(
        &'v self,
        namespace: &str,
        source: &str,
        from: u64,
    ) -> impl Iterator<Item = StoreResult<KeptMessage>> + use<'v> {
        schema::kept_messages(self.read(), namespace, source, from)
    }

    /// Reads a hook or a source, or a broker from the empty namespace.
    pub fn named<T: NamedRow>(&self, namespace: &str, name: &str) -> StoreResult<Option<T>> {
        schema::named_row(self.read(), namespace, name)
    }

    /// Reads the first `max` alerts of a rule that are firing.
    pub fn alerts(&self, namespace: &str, rule: &str, max: usize) -> StoreResult<Vec<Alert>> {
        schema::alerts(self.read(), namespace, rule, max)
    }

    pub fn alert(&self, namespace: &str, rule: &str, subject: &AlertSubject) -> StoreResult<Option<Alert>> {
        self.named(namespace, &schema::name_in_rule(rule, subject))
    }

    pub fn notification(&self, namespace: &str, rule: &str, number: u64) -> StoreResult<Option<Notification>> {
        self.named(namespace, &schema::numbered_name(rule, number))
    }

    pub fn plugin_module(&self, namespace: &str, plugin: &str, version: &str) -> StoreResult<Option<PluginModule>> {
        self.named(namespace, &schema::module_name(plugin, version))
    }

    /// Lists the hooks, sources or brokers of one namespace or of all, each with its namespace and its name.
    pub fn all_named<T: NamedRow>(&self, namespace: Option<&str>) -> StoreResult<Vec<(String, String, T)>> {
        schema::named_rows(self.read(), namespace)
    }
}
