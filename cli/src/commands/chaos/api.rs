//! The API as the user's programs see it: every request goes into the trial's namespace, and definitions pass the guard.

use std::sync::Arc;

use axum::body::Bytes;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use campanile_model::TaskSpec;
use campanile_model::api::SyncRequest;

use super::faults::{Kind, step_place};
use super::proxy::{Error, Object, Proxy, get};
use super::state::{OTHERS, State};
use super::{functions, webhooks, workers};

impl Proxy {
    /// Guards a task, routes its webhooks through this proxy, and notes its places.
    pub fn admit(self: &Arc<Self>, name: &str, spec: &mut TaskSpec) -> Result<(), String> {
        let gaps = self.guard.task(name, spec, &mut |address| webhooks::route(self, address))?;
        let State { seen, tasks, has_begun: false, .. } = &mut *self.state() else { return Ok(()) };
        tasks.insert(name.to_owned(), spec.clone());
        seen.gaps.extend(gaps);
        seen.may_fail.extend(spec.calls().iter().cloned());
        if spec.broadcast.is_some() {
            seen.ruled_out.insert((name.to_owned(), Kind::Stale));
            seen.gaps.insert(format!("a stale attempt of {name}, because no other worker may take a broadcast's part"));
        }
        seen.defined.extend(spec.target.workflow().is_none().then(|| name.to_owned()));
        seen.may_fail.extend((spec.on_failure.is_some() || spec.on_end.is_some()).then(|| name.to_owned()));
        let steps = spec.target.workflow().into_iter().flat_map(|workflow| workflow.all_steps());
        for (step_name, step) in steps {
            let undo = step.undo.as_ref().and_then(|undo| undo.target.as_ref());
            seen.defined.extend(step.target.as_ref().map(|_| step_place(name, step_name, false)));
            seen.defined.extend(undo.map(|_| step_place(name, step_name, true)));
            seen.may_fail.insert(step_place(name, step_name, false));
        }
        Ok(())
    }

    /// Guards the body of a request that writes a task.
    fn admit_body(self: &Arc<Self>, name: Option<&str>, body: &[u8]) -> Result<Vec<u8>, Error> {
        let mut spec =
            campanile_server::read_definition(body, campanile_definitions::now()).map_err(|it| it.message)?;
        let mut fields: Object = serde_json::from_slice(body)?;
        let name = name.map(str::to_owned).or_else(|| get(&fields, "name")).unwrap_or_else(|| OTHERS.into());
        self.admit(&name, &mut spec).map_err(|why| format!("task {name:?}: {why}"))?;
        fields.retain(|field, _| ["name", "state", "decided_until"].contains(&field.as_str()));
        fields.extend(serde_json::from_slice::<Object>(&serde_json::to_vec(&spec)?)?);
        Ok(serde_json::to_vec(&fields)?)
    }

    /// Returns the body to send in place of a write's own. `route` follows the namespace.
    fn guarded(self: &Arc<Self>, route: &[&str], body: Bytes) -> Result<Bytes, Error> {
        Ok(Bytes::from(match route {
            ["tasks"] => self.admit_body(None, &body)?,
            ["tasks", name] => self.admit_body(Some(&name.replace("%2F", "/").replace("%3A", ":")), &body)?,
            ["tasks:batch"] => {
                let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
                lines.map(|line| self.admit_body(None, line)).collect::<Result<Vec<_>, _>>()?.join(&b'\n')
            }
            ["tasks:sync"] => {
                let mut request: SyncRequest = serde_json::from_slice(&body)?;
                for task in &mut request.tasks {
                    let guarded = self.admit_body(Some(&task.name), task.definition.as_str().as_bytes())?;
                    task.definition = serde_json::from_slice(&guarded)?;
                }
                serde_json::to_vec(&request)?
            }
            ["alerts", name] => {
                let mut alert = serde_json::from_slice(&body)?;
                self.guard.alert(name, &mut alert)?;
                serde_json::to_vec(&alert)?
            }
            _ => return Ok(body),
        }))
    }
}

/// Handles a request to the API from the program that has the address `from`.
pub async fn handle(proxy: Arc<Proxy>, from: String, mut head: Parts, body: Bytes) -> Result<Response, Error> {
    head.headers.remove(header::AUTHORIZATION);
    let uri = head.uri.clone();
    let is_write = ![Method::GET, Method::HEAD, Method::DELETE].contains(&head.method);
    let mut segments: Vec<&str> = uri.path().split('/').collect();
    let body = if let ["", "v1", "namespaces", _, ..] = segments[..] {
        segments[3] = &proxy.namespace;
        head.uri =
            [segments.join("/").as_str()].into_iter().chain(uri.query()).collect::<Vec<_>>().join("?").parse()?;
        if let [call @ ("claims" | "heartbeats" | "beats" | "completions")] = segments[4..] {
            // A claim outlives a killed program, so that the runs in its answer are given back.
            let own = proxy.clone();
            let call = call.to_owned();
            return proxy.spawn(async move { workers::handle(&own, from, &call, head, &body).await }).await?;
        }
        if segments[4..] == ["steps"] {
            let own = proxy.clone();
            return proxy.spawn(async move { functions::handle(&own, head, body).await }).await?;
        }
        if is_write { proxy.guarded(&segments[4..], body) } else { Ok(body) }
    } else if is_write {
        Err(format!("{} {} is outside the trial's namespace; define brokers with --apply", head.method, uri.path())
            .into())
    } else {
        Ok(body)
    };
    match body {
        Ok(body) => proxy.send_to_node(&head, body).await,
        Err(why) => {
            proxy.state().refusal.get_or_insert_with(|| why.to_string());
            let problem = serde_json::json!({
                "type": "about:blank", "title": "Forbidden", "status": 403, "code": "forbidden",
                "detail": format!("chaos: {why}"), "retryable": false,
            });
            Ok((StatusCode::FORBIDDEN, [(header::CONTENT_TYPE, "application/problem+json")], problem.to_string())
                .into_response())
        }
    }
}
