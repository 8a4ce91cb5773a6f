//! Client methods for events and hooks.

use campanile_model::api::{
    CloudEventPage, EventMatch, EventResult, EventResults, HookView, MatchSelection, MatchView, Page, Settled, Written,
};
use campanile_model::{CloudEvent, HookSpec, Millis};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::path::PathBuilder;

/// Selects a namespace's recent events. By default they come newest first.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CloudEventQuery {
    /// Only this type, which may end in `.*`.
    pub kind: Option<String>,
    pub source: Option<String>,
    /// Lists the events oldest first, from this number on: 0, or `next` of the previous page.
    pub from: Option<u64>,
    /// With `from`: how long to wait for the first event.
    pub wait: Option<Millis>,
    pub limit: Option<usize>,
    pub page_token: Option<String>,
}

impl Client {
    fn send_as(&self, content_type: &'static str, body: &impl serde::Serialize) -> Result<Call> {
        let path = self.namespace_path().literal("/cloudevents").finish();
        // The cluster recognises an event that it already has.
        let call = Call::new(Method::POST, path, Idempotency::Idempotent).json(body)?;
        let body = call.body.clone();
        Ok(call.raw(content_type, body))
    }

    /// Sends an event. If a response is lost and the call is retried, the result may say `duplicate`.
    pub async fn send_event(&self, event: &CloudEvent) -> Result<EventResult> {
        let mut answer: EventResults = self.send(self.send_as("application/cloudevents+json", event)?).await?.json()?;
        answer.results.pop().ok_or_else(|| Error::new(ErrorKind::InvalidAnswer, "the response has no result"))
    }

    /// Sends up to 1000 events, each a [`CloudEvent`] or its JSON. A refused event has a `code` in its result.
    pub async fn send_events(&self, events: &[impl serde::Serialize]) -> Result<Vec<EventResult>> {
        let call = self.send_as("application/cloudevents-batch+json", &events)?;
        Ok(self.send(call).await?.json::<EventResults>()?.results)
    }

    /// Returns a page of the events of the namespace's window.
    pub async fn list_cloud_events(&self, query: &CloudEventQuery) -> Result<CloudEventPage> {
        let target = self
            .namespace_path()
            .literal("/cloudevents")
            .query("type", query.kind.as_ref())
            .query("source", query.source.as_ref())
            .query("from", query.from)
            .query("wait", query.wait)
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish()).long_poll(query.wait.unwrap_or_default().to_std())).await?.json()
    }

    /// Returns a page of what became of the event with this `campanilenumber`, task by task. A page may be empty
    /// although another follows.
    pub async fn list_event_matches(&self, number: u64, page_token: Option<&str>) -> Result<Page<EventMatch>> {
        let path = self.namespace_path().literal("/cloudevents").segment(&number.to_string()).literal("/matches");
        self.send(Call::get(path.query("page_token", page_token).finish())).await?.json()
    }

    fn matches_path(&self, task: &str) -> PathBuilder {
        self.namespace_path().literal("/tasks").segment(task).literal("/matches")
    }

    /// Returns a page of the events that wait to fire a task, and of those that did not fire it. A page may be empty
    /// although another follows.
    pub async fn list_matches(&self, task: &str, page_token: Option<&str>) -> Result<Page<MatchView>> {
        self.send(Call::get(self.matches_path(task).query("page_token", page_token).finish())).await?.json()
    }

    /// Removes a page of a task's matches, so that they never fire.
    pub async fn cancel_matches(&self, task: &str, selection: &MatchSelection) -> Result<Settled> {
        self.settle(self.matches_path(task).literal("/cancel").finish(), selection).await
    }

    /// Gives a page of the events that did not fire a task to its current triggers.
    pub async fn replay_matches(&self, task: &str, selection: &MatchSelection) -> Result<Settled> {
        self.settle(self.matches_path(task).literal("/replay").finish(), selection).await
    }

    pub(crate) async fn settle(&self, path: String, selection: &impl serde::Serialize) -> Result<Settled> {
        self.send(Call::new(Method::POST, path, Idempotency::NonIdempotent).json(selection)?).await?.json()
    }

    fn hook_path(&self, name: &str) -> String {
        self.namespace_path().literal("/hooks").segment(name).finish()
    }

    /// Returns all hooks of the namespace, by name.
    pub async fn list_hooks(&self) -> Result<Vec<HookView>> {
        Ok(self.send(Call::get(self.namespace_path().literal("/hooks").finish())).await?.json::<Page<_>>()?.items)
    }

    /// Returns a hook.
    pub async fn get_hook(&self, name: &str) -> Result<HookView> {
        self.send(Call::get(self.hook_path(name))).await?.json()
    }

    /// Creates or replaces a hook.
    pub async fn put_hook(&self, name: &str, spec: &HookSpec) -> Result<Written> {
        self.send(Call::new(Method::PUT, self.hook_path(name), Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Deletes a hook.
    pub async fn delete_hook(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, self.hook_path(name), Idempotency::NonIdempotent)).await.map(drop)
    }
}
