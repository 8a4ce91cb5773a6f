//! Operations on hooks, which turn signed webhooks into events.

use campanile_model::api::{EventResults, HookView, Written};
use campanile_model::{CloudEvent, Code, Command, EventAction, HookSpec, Millis, SignatureScheme, limits};
use http::header::CONTENT_TYPE;

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_hook;
use crate::events::cloudevents;
use crate::secrets::signature::SignedRequest;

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
        Ok(view.all_named(Some(namespace))?.into_iter().map(|(_, name, hook)| HookView::new(name, hook)).collect())
    }

    pub async fn get_hook(&self, by: &Principal, namespace: &str, name: String) -> ServiceResult<HookView> {
        self.authorize(&op::GET_HOOK, by, Some(namespace)).await?;
        self.check_namespace(namespace).await?;
        let hook = self.existing_hook(namespace, &name).await?;
        Ok(HookView::new(name, hook))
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
        namespace: String,
        name: &str,
        request: SignedRequest<'_>,
    ) -> ServiceResult<EventResults> {
        let (hook, now) = (self.existing_hook(&namespace, name).await?, self.clock.now());
        let secrets = self.secrets.verifying_secrets(&namespace, &hook.secret, now).map_err(|error| {
            tracing::warn!(namespace, hook = name, error, "a hook's secret cannot be read");
            ServiceError::new(Code::SecretsUnavailable, "the hook's secret cannot be read; see the node's log")
        })?;
        // A replay must be too old before its event has left the window.
        let window = self.view().namespace(&namespace)?.map_or(limits::EVENT_WINDOW, |row| row.quota().window());
        let id = request.verify(hook.scheme, &secrets, now, limits::HOOK_TOLERANCE.min(Millis(window.0 / 2)));
        let id = id.map_err(|message| ServiceError::new(Code::InvalidSignature, message))?;
        self.check_namespace_rate(&op::RECEIVE_HOOK, &namespace)?;
        let header = |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok());
        let mut event = CloudEvent::new(hook.kind, format!("/hooks/{name}"), id);
        for (attribute, name) in [("subject", "x-github-event"), ("delivery", "x-github-delivery")] {
            if let Some(value) = header(name).filter(|_| hook.scheme == SignatureScheme::Github) {
                event = event.with_attribute(attribute, value);
            }
        }
        let event = cloudevents::with_body(event, header(CONTENT_TYPE.as_str()), request.body);
        self.send_event(&Principal::cluster(), namespace, event.map_err(|(_, rejection)| rejection)?).await
    }
}
