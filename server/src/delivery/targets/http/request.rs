//! Builds the request for an attempt of a webhook.
//!
//! Headers follow Standard Webhooks (`webhook-id`, `-timestamp`, `-signature`). The `campanile-` headers carry what a
//! receiver needs for an exactly-once effect: run, attempt and fencing token.

use std::collections::BTreeMap;

use bytes::Bytes;
use campanile_model::{EventFormat, HttpMethod, HttpTarget};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request};
use http_body_util::Full;

use super::{Attempt, Http, SIGNATURE, body, permanent, retryable};
use crate::events::cloudevents;
use crate::policy::attempt::SendResult;
use crate::policy::placeholders::Values;
use crate::secrets::signature::sign;
use crate::secrets::vault::FillError;

pub(super) const AGENT: HeaderValue = HeaderValue::from_static(concat!("campanile/", env!("CARGO_PKG_VERSION")));

impl Http {
    pub(super) fn request(&self, attempt: &Attempt, target: &HttpTarget) -> Result<Request<Full<Bytes>>, SendResult> {
        let Attempt { run, spec, namespace, task_name, .. } = attempt;
        let task = run.task_name(task_name);
        let values =
            target.templates.then(|| Values::new(spec, namespace, task, spec.payload.as_ref(), run.scheduled_for()));
        let mut url = values.as_ref().map(|values| values.url(&target.url)).transpose().map_err(permanent)?;
        // The run's values are percent-encoded by now, so none can name a secret.
        if target.url.contains("{{") {
            url = Some(self.secrets.fill_in_url(namespace, url.as_ref().unwrap_or(&target.url)).map_err(retryable)?);
        }
        let headers =
            self.secrets.fill_in_headers(namespace, target, values.as_ref()).map_err(|error| match error {
                FillError::Secret(error) => retryable(error),
                FillError::Value(error) => permanent(error),
            })?;
        let signing = self.secrets.signing_secrets(namespace, target, self.clock.now()).map_err(retryable)?;
        self.build_request(attempt, target, url.as_ref().unwrap_or(&target.url), &headers, signing).map_err(permanent)
    }

    fn build_request(
        &self,
        attempt: &Attempt,
        target: &HttpTarget,
        url: &str,
        task_headers: &BTreeMap<String, String>,
        mut signing: Vec<String>,
    ) -> Result<Request<Full<Bytes>>, String> {
        let run = &attempt.run;
        let payload = attempt.spec.payload.as_ref();
        let cluster = self.replica.cluster_id().ok_or("this node is not in a cluster yet")?;
        let id = cluster.webhook_id(run.work_id());
        let (body, content_type) = if target.format == EventFormat::Cloudevents {
            let event = cloudevents::of_run(run, &attempt.namespace, &attempt.task_name, &id, payload);
            (Bytes::from(event), Some(cloudevents::STRUCTURED))
        } else {
            let payload = payload.filter(|_| !(target.templates && target.method == HttpMethod::Get));
            let encoded = payload.map(|payload| body::encode(payload, target.body)).transpose()?;
            encoded.map_or((Bytes::new(), None), |(body, content_type)| (body.into(), Some(content_type)))
        };
        let mut request = Request::builder()
            .method(target.method.as_str())
            .uri(url)
            .body(Full::new(body.clone()))
            .map_err(|error| format!("target cannot be called: {error}"))?;
        let expects_body = matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH);
        let headers = request.headers_mut();
        if expects_body {
            // hyper omits this header for an empty body, and many front ends then respond with 411.
            headers.insert(CONTENT_LENGTH, body.len().into());
        }
        headers.insert(USER_AGENT, AGENT);
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        for (name, value) in task_headers {
            let name: HeaderName = name.parse().map_err(|_| format!("header name {name:?} cannot be sent"))?;
            let value =
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| format!("header {name} cannot be sent"))?;
            headers.insert(name, value);
        }
        let timestamp = self.clock.now().as_millis().div_euclid(1000).to_string();
        if signing.is_empty() {
            signing.extend(self.default_secret.clone());
        }
        if !signing.is_empty() {
            let signatures = signing.iter().map(|secret| sign(secret, &id, &timestamp, &body));
            set(headers, SIGNATURE, &signatures.collect::<Result<Vec<_>, _>>()?.join(" "));
        }
        if let Some((parent, state)) = run.trace() {
            set(headers, "traceparent", parent);
            state.into_iter().for_each(|state| set(headers, "tracestate", state));
        }
        set(headers, "webhook-id", &id);
        set(headers, "webhook-timestamp", &timestamp);
        set(headers, "campanile-cluster-id", &cluster.to_string());
        set_run_headers(headers, attempt);
        Ok(request)
    }
}

/// Tells the receiver which run and attempt a request belongs to.
fn set_run_headers(headers: &mut HeaderMap, attempt: &Attempt) {
    let run = &attempt.run;
    set(headers, "campanile-occurrence-id", &run.work_id().to_string());
    set(headers, "campanile-run-id", &run.id.to_string());
    set(headers, "campanile-task", run.task_name(&attempt.task_name));
    set(headers, "campanile-task-id", &run.task.to_string());
    set(headers, "campanile-attempt", &run.attempt.to_string());
    set(headers, "campanile-fencing-token", &run.token.to_string());
    set(headers, "campanile-scheduled-at", &run.scheduled_for().to_string());
    if let Some(part) = run.part() {
        set(headers, "campanile-part-index", &part.index.to_string());
        set(headers, "campanile-part-total", &part.total.to_string());
    }
    run.step()
        .into_iter()
        .flat_map(|link| campanile_model::api::StepContext::from(link).fields())
        .chain(run.event().into_iter().flat_map(campanile_model::CloudEvent::fields))
        .for_each(|(name, value)| set(headers, name, &value));
}

fn set(headers: &mut HeaderMap, name: &'static str, value: &str) {
    // Ids, numbers and validated names are always legal header values.
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.insert(HeaderName::from_static(name), value);
    }
}
