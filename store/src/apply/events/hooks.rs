//! Stores hooks, accepts their events, and counts what became of their requests.

use campanile_model::{
    CloudEvent, Code, EVENT_TRIM_STEP, EventKey, HookCounts, HookSpec, RejectedMessage, Reply, Rule, Stored, Timestamp,
    limits,
};
use campanile_seam::knob;

use super::intake::Sender;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::apply::tasks::history::push_bounded;
use crate::error::StoreResult;
use crate::schema::{self, AcceptedEvent, InboxKey};

impl Apply<'_> {
    pub(super) fn set_hook(&mut self, namespace: &str, name: &str, hook: Option<&HookSpec>) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let Some(change) = Stored::between(self.named_row(namespace, name)?.as_ref(), hook) else {
            return reject(Code::HookNotFound, format!("there is no hook {name:?}"));
        };
        self.check_count::<HookSpec>(namespace, change, limits::HOOKS)?;
        schema::set_named_row(self.overlay, namespace, name, hook);
        if hook.is_none() && self.level().has(Rule::HookCounts) {
            schema::set_named_row::<HookCounts>(self.overlay, namespace, name, None);
        }
        Ok(Reply::Stored(change))
    }

    pub(super) fn receive(&mut self, namespace: &str, hook: &str, event: &CloudEvent, keeps_id: bool) -> ApplyResult {
        let sender = if keeps_id { Sender::HookWithIds } else { Sender::Caller };
        let delivery = keeps_id.then(|| EventKey::of(event.data.as_ref()).0);
        let results = self.accept_events(namespace, std::iter::once((event, None, delivery)), sender)?;
        if let Some(Ok(intake)) = results.first() {
            self.change_hook_counts(namespace, hook, |counts| {
                *if intake.duplicate { &mut counts.duplicates } else { &mut counts.accepted } += 1;
            })?;
        }
        Ok(Reply::Events(results))
    }

    pub(super) fn record_refusals(
        &mut self,
        namespace: &str,
        hook: &str,
        count: u64,
        latest: &[RejectedMessage],
    ) -> StoreResult<u32> {
        self.change_hook_counts(namespace, hook, |counts| {
            counts.refused += count;
            latest.iter().for_each(|refusal| push_bounded(&mut counts.refusals, refusal.clone(), limits::REJECTS_KEPT));
        })?;
        Ok(1)
    }

    fn change_hook_counts(
        &mut self,
        namespace: &str,
        hook: &str,
        change: impl FnOnce(&mut HookCounts),
    ) -> StoreResult<()> {
        if self.named_row::<HookSpec>(namespace, hook)?.is_some() {
            let mut counts = self.named_row(namespace, hook)?.unwrap_or_default();
            change(&mut counts);
            schema::set_named_row(self.overlay, namespace, hook, Some(&counts));
        }
        Ok(())
    }

    /// Has an event's identity kept beyond the window, and returns until when.
    pub(super) fn keep_hook_id(&mut self, namespace: &str, identity: u128) -> Timestamp {
        let window = self.cached.namespaces[namespace].row.quota().window();
        let key = InboxKey { namespace };
        let until = self.time.saturating_add(limits::HOOK_IDS_KEPT.max(window));
        schema::set_hook_id(self.overlay, key, until, identity, true);
        self.inbox_mut(namespace).hook_ids.add(until);
        until
    }

    /// Does one bounded step, and returns whether more ids have expired.
    pub(super) fn remove_expired_hook_ids(&mut self, namespace: &str) -> StoreResult<bool> {
        let Some(first) = self.inbox(namespace).hook_ids.first.filter(|at| *at <= self.time) else { return Ok(false) };
        let key = InboxKey { namespace };
        let max = knob!(EventStep, EVENT_TRIM_STEP);
        for (done, (until, identity)) in schema::hook_ids(&self.read(), key, first, max + 1)?.into_iter().enumerate() {
            if until > self.time || done == max {
                self.inbox_mut(namespace).hook_ids.first = Some(until);
                return Ok(until <= self.time);
            }
            schema::set_hook_id(self.overlay, key, until, identity, false);
            self.inbox_mut(namespace).hook_ids.remove();
            // The event may have been sent again since.
            let is_same = |latest: AcceptedEvent| *latest.kept_until == Some(until);
            if schema::accepted_event(&self.read(), key, identity)?.is_some_and(is_same) {
                schema::set_accepted_event(self.overlay, key, identity, None);
            }
        }
        Ok(false)
    }
}
