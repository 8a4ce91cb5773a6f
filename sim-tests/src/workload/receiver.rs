//! The fake webhook receiver. It records each request and responds as the active faults dictate. Listening and
//! identifying the sending node are left to the code that owns the sockets.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::NodeId;
use http::header::{LOCATION, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rand::rngs::SmallRng;

use super::receiver_responses::{Reaction, ResponseBody};
use super::recorder::Recorder;
use crate::history::{self, Delivery, Event};
use crate::plan::Fault;
use crate::scenario::receiver_paths::{Behavior, OTHER_HOST_REDIRECT, SAME_HOST_REDIRECT};

/// How a fault makes the receiver respond. Of several, the one that is last here applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Healthy,
    Slow(Duration),
    Status(u16),
    Hangs,
    /// Accepts no requests.
    Down,
}

/// The size of each header in an oversized response head.
const LARGE_HEADER_BYTES: usize = 16 << 10;

/// The fake webhook receiver. Clones share its state.
#[derive(Clone)]
pub struct Receiver {
    /// A second host on which this receiver listens.
    other_host: Arc<str>,
    recorder: Recorder,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The mode of each active fault, by fault id.
    modes: Vec<(usize, Mode)>,
    deliveries: u64,
    /// Likewise, how many of a thousand requests get a random reaction while the mode is healthy.
    flaky_per_mille: Vec<(usize, u32)>,
    /// Once set, every request gets 200, except on the paths of the final phase.
    healed: bool,
}

impl State {
    fn begin(&mut self, id: usize, fault: &Fault) {
        let mode = match fault {
            Fault::ReceiverHangs => Mode::Hangs,
            Fault::ReceiverAnswers { status } => Mode::Status(*status),
            Fault::ReceiverSlow { by } => Mode::Slow(by.to_std()),
            Fault::ReceiverGone => Mode::Down,
            Fault::ReceiverFlaky { per_mille } => return self.flaky_per_mille.push((id, *per_mille)),
            _ => return,
        };
        self.modes.push((id, mode));
    }

    fn end(&mut self, id: usize) {
        self.modes.retain(|(fault_id, _)| *fault_id != id);
        self.flaky_per_mille.retain(|(fault_id, _)| *fault_id != id);
    }

    fn mode(&self) -> Mode {
        self.modes.iter().map(|(_, mode)| *mode).max().unwrap_or(Mode::Healthy)
    }
}

impl Receiver {
    pub fn new(other_host: &str, recorder: Recorder) -> Self {
        Self { other_host: other_host.into(), recorder, state: Arc::default() }
    }

    /// Applies a fault, if it concerns the receiver.
    pub fn begin(&self, id: usize, fault: &Fault) {
        self.state().begin(id, fault);
    }

    /// Ends one fault. Other active faults continue.
    pub fn end(&self, id: usize) {
        self.state().end(id);
    }

    /// Ends the random and path-specific failures outside the final phase, so that pending webhooks can be delivered.
    pub fn heal(&self) {
        self.state().healed = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the receiver accepts connections.
    pub fn is_up(&self) -> bool {
        self.state().mode() != Mode::Down
    }

    /// Records a request from a node and responds to it.
    pub async fn respond(&self, request: Request<Incoming>, from: NodeId) -> Result<Response<ResponseBody>, String> {
        let path = request.uri().path();
        let other_host_url = path.strip_prefix(OTHER_HOST_REDIRECT).map(|to| format!("http://{}{to}", self.other_host));
        if let Some(to) = other_host_url.as_deref().or_else(|| path.strip_prefix(SAME_HOST_REDIRECT)) {
            let mut response = Response::new(ResponseBody::empty());
            *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
            response.headers_mut().insert(LOCATION, HeaderValue::from_str(to).map_err(|error| error.to_string())?);
            return Ok(response);
        }
        let reaction = self.pick_reaction(request.uri().path());
        if self.state().mode() == Mode::Down {
            return Err("the receiver is down".into());
        }
        let number = {
            let mut state = self.state();
            state.deliveries += 1;
            state.deliveries
        };
        let (head, body) = request.into_parts();
        // A request that its sender aborted does not count as delivered, because no receiver could act on it.
        let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
        let request = Box::new(capture_request(&head, &body));
        let Some(mut delivery) = parse_delivery(&head.headers, number, from) else {
            self.recorder.record(Event::Stray { node: from, request });
            return Err("the webhook lacks Campanile's headers".into());
        };
        delivery.request = Some(request);
        self.recorder.record(Event::Deliver(delivery));
        match reaction {
            Reaction::Hang => std::future::pending().await,
            Reaction::Reset => {
                self.recorder.record(Event::Reset { delivery: number });
                Err("the receiver closes the connection".into())
            }
            Reaction::LargeHead => {
                self.recorder.record(Event::Answer { delivery: number, status: 200, retry_after: None });
                large_head()
            }
            Reaction::Respond { status, after, retry_after, body } => {
                if !after.is_zero() {
                    tokio::time::sleep(after).await;
                }
                let retry_after = retry_after.map(|wait| wait.text(sent_at(&head.headers)));
                let mut response = Response::new(body);
                *response.status_mut() = StatusCode::from_u16(status).map_err(|error| error.to_string())?;
                if let Some(text) = &retry_after {
                    let value = HeaderValue::from_str(text).map_err(|error| error.to_string())?;
                    response.headers_mut().insert(RETRY_AFTER, value);
                }
                self.recorder.record(Event::Answer { delivery: number, status, retry_after });
                Ok(response)
            }
        }
    }

    /// Picks the reaction to a request: the mode of an active fault if there is one, otherwise the path's behaviour
    /// with occasional random reactions.
    pub(super) fn pick_reaction(&self, path: &str) -> Reaction {
        let state = self.state();
        let mut rng: SmallRng = rand::make_rng();
        let flaky_per_mille = state.flaky_per_mille.iter().map(|(_, per_mille)| *per_mille).max().unwrap_or(0);
        match state.mode() {
            Mode::Hangs | Mode::Down => Reaction::Hang,
            Mode::Status(status) => Reaction::status(status),
            Mode::Slow(by) => Reaction::slow(by),
            Mode::Healthy if state.healed && !Behavior::for_path(path).is_for_final_phase() => Reaction::status(200),
            Mode::Healthy if state.healed => Behavior::for_path(path).react(&mut rng, 0),
            Mode::Healthy => Behavior::for_path(path).react(&mut rng, flaky_per_mille),
        }
    }
}

/// Builds a response with oversized headers, to expose a client that buffers them without limit.
fn large_head() -> Result<Response<ResponseBody>, String> {
    let mut response = Response::new(ResponseBody::empty());
    let value = HeaderValue::from_str(&"x".repeat(LARGE_HEADER_BYTES)).map_err(|error| error.to_string())?;
    for number in 0..40 {
        let name = HeaderName::from_bytes(format!("x-more-{number}").as_bytes()).map_err(|error| error.to_string())?;
        response.headers_mut().insert(name, value.clone());
    }
    Ok(response)
}

/// Returns when the request was sent, in Unix seconds by the sender's clock. The `delivery_content` checker verifies
/// that header.
fn sent_at(headers: &HeaderMap) -> i64 {
    headers.get("webhook-timestamp").and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

fn capture_request(head: &http::request::Parts, body: &bytes::Bytes) -> history::Request {
    let path = head.uri.path_and_query().map_or_else(String::new, ToString::to_string);
    let headers = head.headers.iter().filter(|(name, _)| !["host", "content-length"].contains(&name.as_str()));
    let headers = headers.map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()));
    let body = String::from_utf8_lossy(body).into();
    history::Request { method: head.method.to_string(), path, headers: headers.collect(), body }
}

fn parse_delivery(headers: &HeaderMap, number: u64, node: NodeId) -> Option<Delivery> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    Some(Delivery {
        delivery: number,
        node,
        task: text("campanile-task-id")?.parse().ok()?,
        run: text("campanile-run-id")?.parse().ok()?,
        occurrence: text("campanile-occurrence-id")?.parse().ok()?,
        scheduled_at: text("campanile-scheduled-at")?.parse().ok()?,
        attempt: text("campanile-attempt")?.parse().ok()?,
        token: campanile_model::Token(text("campanile-fencing-token")?.parse().ok()?),
        signed: None,
        request: None,
    })
}

#[cfg(test)]
mod tests {
    use campanile_model::Millis;

    use super::*;

    #[test]
    fn ending_one_fault_leaves_the_others_active() {
        let mut state = State::default();
        state.begin(1, &Fault::ReceiverHangs);
        state.begin(2, &Fault::ReceiverSlow { by: Millis(7) });
        state.begin(3, &Fault::ReceiverFlaky { per_mille: 5 });
        state.begin(4, &Fault::TransferLeader);
        let slow = Mode::Slow(Duration::from_millis(7));
        assert_eq!(state.mode(), Mode::Hangs, "a later, milder fault does not suspend it");
        for (ends, mode) in [(1, slow), (3, slow), (2, Mode::Healthy), (4, Mode::Healthy)] {
            state.end(ends);
            assert_eq!(state.mode(), mode, "when fault {ends} has ended");
        }
        state.begin(5, &Fault::ReceiverHangs);
        state.begin(6, &Fault::ReceiverGone);
        state.end(6);
        assert_eq!(state.mode(), Mode::Hangs);
        assert!(state.flaky_per_mille.is_empty());
    }
}
