//! The way from a test cluster's client to a node that is running. It can lose the results of workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use campanile_model::Json;
use tokio::sync::Notify;
use tower::ServiceExt;

/// A JSON object whose values stay as they were written.
type Object = BTreeMap<String, Json>;

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Gateway(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The node that gets new requests, and its id.
    node: (u64, Router),
    /// Ends the requests that each node has yet to answer.
    cuts: BTreeMap<u64, Arc<Notify>>,
    to_lose: usize,
    /// The runs and tokens of the results that are lost, also if they are sent again.
    lost: BTreeSet<String>,
}

impl Gateway {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn lead_to(&self, id: u64, node: Router) {
        self.state().node = (id, node);
    }

    /// Ends the requests to a node that was killed. They run on their callers' threads, so a long poll would go on.
    pub fn cut(&self, id: u64) {
        self.state().cuts.entry(id).or_default().notify_waiters();
    }

    pub fn lose_next_result(&self) {
        self.state().to_lose += 1;
    }

    /// Returns whether the success of an attempt is lost.
    pub fn loses(&self, attempt: String) -> bool {
        let mut state = self.state();
        if state.to_lose > 0 && state.lost.insert(attempt.clone()) {
            state.to_lose -= 1;
        }
        state.lost.contains(&attempt)
    }

    pub fn router(&self) -> Router {
        let gateway = self.clone();
        Router::new().fallback(move |request: Request| gateway.forward(request))
    }

    async fn forward(self, request: Request) -> Response {
        let (mut head, mut body) = request.into_parts();
        let calls = [("/claims", "completions"), ("/completions", "runs")];
        if let Some((_, field)) = calls.into_iter().find(|(call, _)| head.uri.path().ends_with(call)) {
            let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
            head.headers.remove(header::CONTENT_LENGTH);
            body = self.edit(&bytes, field).map_or(bytes, Into::into).into();
        }
        let (id, node) = self.state().node.clone();
        let cut = self.state().cuts.entry(id).or_default().clone();
        tokio::select! {
            () = cut.notified() => StatusCode::BAD_GATEWAY.into_response(),
            response = node.oneshot(Request::from_parts(head, body)) => response.into_response(),
        }
    }

    /// Turns the successes that are lost into timeouts, which leave their work in doubt as a lost worker does.
    fn edit(&self, body: &[u8], field: &str) -> Option<Vec<u8>> {
        let text = |text: &str| Json::from_value(&text.into());
        let mut request: Object = serde_json::from_slice(body).ok()?;
        let mut results: Vec<Object> = serde_json::from_str(request.get(field)?.as_str()).ok()?;
        for result in results.iter_mut().filter(|result| result.get("result") == Some(&text("succeed"))) {
            if self.loses(format!("{} {}", result.get("run")?.as_str(), result.get("token")?.as_str())) {
                let fields = [("result", "fail"), ("retry", "timed_out"), ("error", "the test lost this result")];
                result.remove("output");
                result.extend(fields.map(|(name, value)| (name.to_owned(), text(value))));
            }
        }
        request.insert(field.to_owned(), Json::of(&results).ok()?);
        serde_json::to_vec(&request).ok()
    }
}
