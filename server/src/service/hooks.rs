//! Operations on hooks, which turn signed webhooks into events.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use campanile_model::api::{EventResult, EventResults, HookView, Written};
use campanile_model::{
    CloudEvent, Code, Command, EventAction, EventStep, HookCounts, HookSpec, Millis, RejectedMessage, Rejection, Reply,
    SignatureScheme, limits, text,
};
use campanile_seam as seam;
use futures::{Stream, StreamExt};
use http::HeaderMap;

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_hook;
use crate::error::unexpected_reply;
use crate::events::hooks::budget::Budget;
use crate::events::hooks::delivery::{self, Delivery};
use crate::events::hooks::signature::Verifier;
use crate::events::hooks::ssl_check::is_ssl_check;

/// A node writes a hook's refusals to the log at most this often, because anyone can cause them.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(2);
/// A larger body is parsed on a blocking thread.
const INLINE_BYTES: usize = 64 << 10;
/// The headers in which senders name their deliveries.
const DELIVERY_HEADERS: [&str; 3] = ["x-github-delivery", "webhook-id", "svix-id"];

/// What a node holds for its hooks.
#[derive(Default)]
pub(super) struct Hooks {
    budget: Budget,
    /// The refusals that are not in the log yet, by namespace and hook. Each entry has a task that writes it.
    refusals: Mutex<BTreeMap<(String, String), HookCounts>>,
}

impl Hooks {
    fn refusals(&self) -> MutexGuard<'_, BTreeMap<(String, String), HookCounts>> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The answer to a request that a hook has taken.
pub enum HookAnswer {
    Events(EventResults),
    /// Slack needs the status 200, and shows the text to its user.
    Text(String),
}

fn set_hook(namespace: String, name: &str, hook: Option<HookSpec>) -> Command {
    Command::EventAction { namespace, action: Box::new(EventAction::SetHook { name: name.to_owned(), hook }) }
}

impl Service {
    /// Lists a namespace's hooks by name.
    pub async fn list_hooks(&self, by: &Principal, namespace: &str) -> ServiceResult<Vec<HookView>> {
        self.authorize(&op::LIST_HOOKS, by, Some(namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        view.all_named(Some(namespace))?
            .into_iter()
            .map(|(_, name, hook)| self.hook_view(namespace, name, hook))
            .collect()
    }

    pub async fn get_hook(&self, by: &Principal, namespace: &str, name: String) -> ServiceResult<HookView> {
        self.authorize(&op::GET_HOOK, by, Some(namespace)).await?;
        self.check_namespace(namespace).await?;
        let hook = self.existing_hook(namespace, &name).await?;
        self.hook_view(namespace, name, hook)
    }

    fn hook_view(&self, namespace: &str, name: String, hook: HookSpec) -> ServiceResult<HookView> {
        let counts = self.view().named(namespace, &name)?.unwrap_or_default();
        Ok(HookView::with_counts(name, hook, counts))
    }

    async fn existing_hook(&self, namespace: &str, name: &str) -> ServiceResult<HookSpec> {
        self.barrier(Consistency::Linearizable).await?;
        let missing = || ServiceError::new(Code::HookNotFound, format!("there is no hook {name:?}"));
        self.view().named(namespace, name)?.ok_or_else(missing)
    }

    pub async fn put_hook(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        hook: HookSpec,
    ) -> ServiceResult<Written> {
        self.authorize(&op::PUT_HOOK, by, Some(&namespace)).await?;
        check_hook(&name, &hook)?;
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), &namespace)?;
        if self.view().secret(&namespace, &hook.secret)?.is_none() {
            // The text may be the secret itself, so it is not quoted.
            let message = "the namespace has no secret of this name; store the secret first, and give its name here";
            return Err(ServiceError::field(Code::SecretNotFound, "secret", message));
        }
        self.store(by, set_hook(namespace, &name, Some(hook)), name).await
    }

    pub async fn delete_hook(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_HOOK, by, Some(&namespace)).await?;
        self.write(by, set_hook(namespace, &name, None)).await.map(drop)
    }

    /// Makes an event of a request whose signature holds. The caller needs no other credentials, and does not learn
    /// whether the namespace exists.
    pub async fn receive_hook(
        &self,
        (namespace, name): (String, String),
        headers: &HeaderMap,
        body: impl Stream<Item = ServiceResult<Bytes>> + Unpin,
    ) -> ServiceResult<HookAnswer> {
        let result = self.take_request(&namespace, &name, headers, body).await;
        if let Err(ServiceError(rejection)) = &result
            && let Some(hook) = self.view().named::<HookSpec>(&namespace, &name)?
        {
            let mut names = hook.id_header.as_deref().into_iter().chain(DELIVERY_HEADERS);
            let id = names.find_map(|name| headers.get(name)?.to_str().ok()).unwrap_or_default();
            self.note_refusal((namespace, name), id, rejection);
        }
        result
    }

    async fn take_request(
        &self,
        namespace: &str,
        name: &str,
        headers: &HeaderMap,
        mut chunks: impl Stream<Item = ServiceResult<Bytes>> + Unpin,
    ) -> ServiceResult<HookAnswer> {
        let hook = self.existing_hook(namespace, name).await?;
        let now = self.clock.now();
        if hook.scheme == SignatureScheme::Slack && is_ssl_check(headers, &mut chunks).await {
            return Ok(HookAnswer::Text(String::new()));
        }
        let secrets = self.secrets.verifying_secrets(namespace, &hook.secret, now).map_err(|error| {
            tracing::warn!(namespace, hook = name, error, "a hook's secret cannot be read");
            ServiceError::new(Code::SecretsUnavailable, "the hook's secret cannot be read; see the node's log")
        })?;
        let quota = self.view().namespace(namespace)?.map(|row| row.quota()).unwrap_or_default();
        // A replay must be too old before its event has left the window.
        let tolerance = limits::HOOK_TOLERANCE.min(Millis(quota.window().0 / 2));
        let unsigned = |message| ServiceError::new(Code::InvalidSignature, message);
        let mut verifier = Verifier::new(&hook, &secrets, headers, now, tolerance).map_err(unsigned)?;
        let mut body = self.hooks.budget.body(namespace, name);
        while let Some(chunk) = chunks.next().await.transpose()? {
            body.push(&chunk)?;
            verifier.update(&chunk);
        }
        let verified = verifier.finish(&body.bytes).map_err(unsigned)?;
        self.check_namespace_rate(&op::RECEIVE_HOOK, namespace)?;

        let max = quota.payload_bytes.map_or(limits::PAYLOAD_BYTES, |max| limits::PAYLOAD_BYTES.min(max as usize));
        let is_small = body.bytes.len() <= INLINE_BYTES && !headers.contains_key(http::header::CONTENT_ENCODING);
        let is_slack = hook.scheme == SignatureScheme::Slack;
        let bytes = std::mem::take(&mut body.bytes);
        let own_name = name.to_owned();
        let headers = headers.clone();
        let read = move || delivery::read(&own_name, &hook, verified, &headers, &bytes, max);
        let delivery = if is_small { read()? } else { self.read(namespace, |_| Ok(read()?)).await? };
        drop(body);
        match delivery {
            Delivery::Check(text) => Ok(HookAnswer::Text(text)),
            Delivery::Event { event, has_id } => {
                let results = self.accept_delivery(namespace.to_owned(), name, event, has_id).await?;
                Ok(if is_slack { HookAnswer::Text(String::new()) } else { HookAnswer::Events(results) })
            }
        }
    }

    async fn accept_delivery(
        &self,
        namespace: String,
        hook: &str,
        event: CloudEvent,
        keeps_id: bool,
    ) -> ServiceResult<EventResults> {
        let by = Principal::cluster();
        let id = event.id.clone();
        let action = Box::new(EventAction::Receive { hook: hook.to_owned(), event, keeps_id });
        match self.write(&by, Command::EventAction { namespace, action }).await? {
            Reply::Events(results) => {
                results.into_iter().map(|result| Ok(EventResult::new(Some(id.clone()), Ok(result?)))).collect()
            }
            other => Err(unexpected_reply(&other, "a hook's event")),
        }
    }

    fn note_refusal(&self, hook: (String, String), id: &str, rejection: &Rejection) {
        let [id, detail] = [id, &rejection.message].map(|text| text::shorten(text.to_owned(), limits::REASON_BYTES));
        let mut all = self.hooks.refusals();
        let counts = all.entry(hook.clone()).or_insert_with(|| {
            seam::spawn(self.clone().write_refusals(hook));
            HookCounts::default()
        });
        counts.refused += 1;
        counts.refusals.push(RejectedMessage { id, at: self.clock.now(), code: rejection.code.to_string(), detail });
        counts.refusals.drain(..counts.refusals.len().saturating_sub(limits::REJECTS_KEPT));
    }

    /// Logs and commits a hook's refusals, until an interval has passed without any.
    async fn write_refusals(self, key: (String, String)) {
        loop {
            let HookCounts { refused: count, refusals: latest, .. } = {
                let mut all = self.hooks.refusals();
                match all.get_mut(&key).filter(|counts| counts.refused > 0) {
                    Some(counts) => std::mem::take(counts),
                    None => return drop(all.remove(&key)),
                }
            };
            let (namespace, hook) = key.clone();
            let error = latest.last().map(|last| last.detail.as_str());
            tracing::warn!(namespace, hook, count, error, "a hook has refused requests");
            let step = EventStep::HookRefused { hook, count, latest };
            // The refusals may be due to an outage. A write whose outcome is unknown is not repeated.
            while let Err(ServiceError(Rejection { code, .. })) =
                self.record_step(namespace.clone(), step.clone()).await
                && code.is_retryable()
                && code != Code::OutcomeUnknown
                && !self.events.is_closed()
            {
                self.clock.sleep(REFUSAL_INTERVAL).await;
            }
            self.clock.sleep(REFUSAL_INTERVAL).await;
        }
    }
}
