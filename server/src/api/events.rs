//! Events of runs: a page of them, or a stream that goes on (Server-Sent Events, WHATWG HTML 9.2).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{EventId, RunEventPage};
use campanile_model::{Code, Millis, RunState, limits};
use campanile_seam::{bound, sometimes};
use futures::stream;
use http::HeaderMap;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderName};
use serde::Deserialize;

use super::extract::{Params, Segments};
use super::{Answer, Api};
use crate::service::{EventQuery, Principal, Refusal};

/// A stream says that it lives so often, if there is nothing else to say.
const ALIVE: Millis = Millis::from_secs(15);

/// A stream waits so long between two looks for each that follows. What happens meanwhile is told together: if every
/// entry of the log had hundreds look for themselves, other requests would wait for seconds.
const FOR_EACH: Duration = Duration::from_millis(1);

/// Nobody has more than so many times the places that he leaves to others: three quarters, where he is the only one.
const TIMES_THOSE_LEFT: usize = 3;

/// Places for those who follow a stream, and how many each of them has. Clones are the same.
#[derive(Clone, Default)]
pub struct Followers(Arc<Mutex<BTreeMap<String, usize>>>);

/// Somebody's, for as long as it is held.
pub struct Place {
    followers: Followers,
    of: String,
}

impl Followers {
    /// Without a name for the one who asks, it may be anybody: he may have all.
    pub fn take(&self, of: Option<&str>) -> Answer<Place> {
        let (mut taken, name) = (self.taken(), of.unwrap_or_default());
        let left = bound!(EventStreams, limits::EVENT_STREAMS).saturating_sub(taken.values().sum());
        let own = taken.get(name).copied().unwrap_or_default();
        if left == 0 || (of.is_some() && own >= TIMES_THOSE_LEFT * left) {
            sometimes!(FollowerRefused, left > 0);
            let message = "too many follow events on this node; another may have room";
            return Err(Refusal::new(Code::Overloaded, message));
        }
        taken.insert(name.to_owned(), own + 1);
        Ok(Place { followers: self.clone(), of: name.to_owned() })
    }

    /// The same for a caller, if he was asked who he is.
    pub fn admit(&self, api: &Api, by: &Principal) -> Answer<Place> {
        self.take(api.service.access.is_on().then_some(&*by.actor().name))
    }

    fn taken(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    /// How long it waits between two looks.
    fn pause(&self) -> Duration {
        let followers: usize = self.followers.taken().values().sum();
        FOR_EACH * followers as u32
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.followers.taken();
        match taken.get_mut(&self.of) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(taken.remove(&self.of)),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventParams {
    after: Option<EventId>,
    task: Option<String>,
    state: Option<RunState>,
    #[serde(default)]
    wait: Millis,
}

/// What happens to runs: the next page, or with `Accept: text/event-stream` all of it, one after the other.
#[utoipa::path(get, path = "/v1/namespaces/{ns}/events", tag = "runs", operation_id = "run_events",
    params(("ns" = String, Path, description = "Namespace"),
        ("after" = Option<String>, Query, description = "Those after this event, or this log index; by default from now on. `Last-Event-ID` does the same"),
        ("task" = Option<String>, Query, description = "Of this task, by name or id"),
        ("state" = Option<String>, Query, description = "By which a run has come to this state"),
        ("wait" = Option<String>, Query, description = "How long to wait for the first one, up to 30 s; none by default")),
    responses((status = 200, body = RunEventPage),
        (status = 410, description = "The node does not have them any more, or the cluster not yet", body = campanile_model::api::Problem)))]
pub async fn follow(
    State(api): State<Api>,
    by: Principal,
    Segments(namespace): Segments<String>,
    Params(params): Params<EventParams>,
    headers: HeaderMap,
) -> Answer<Response> {
    let EventParams { after, task, state, wait } = params;
    if wait > limits::CLAIM_WAIT {
        let message = format!("{wait} is more than {}", limits::CLAIM_WAIT);
        return Err(Refusal::field(Code::LimitExceeded, "wait", message));
    }
    let after = match headers.get("last-event-id").and_then(|id| id.to_str().ok()) {
        // A browser that connects again says so, and does not change the address.
        Some(id) => {
            Some(id.parse().map_err(|error| Refusal::field(Code::InvalidField, "Last-Event-ID", format!("{error}")))?)
        }
        None => after,
    };
    let query = EventQuery { namespace, task, state, after };
    let wants_stream = headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream"));
    if !wants_stream && wait == Millis(0) {
        return Ok(Json(api.service.run_events(&query, wait).await?).into_response());
    }
    // Those who wait look at whatever happens, as those do who follow a stream.
    let place = api.followers.admit(&api, &by)?;
    if !wants_stream {
        return Ok(Json(api.service.run_events(&query, wait).await?).into_response());
    }
    // What cannot be followed is refused at once, and not in the stream.
    let first = api.service.run_events(&query, Millis(0)).await?;
    let following = Following { api, query, next: Some(text(&first)), place };
    let following = Following { query: EventQuery { after: Some(first.next), ..following.query.clone() }, ..following };
    Ok(event_stream(Body::from_stream(stream::unfold(following, Following::part))))
}

/// A response of Server-Sent Events that caches and proxies pass on at once.
pub(super) fn event_stream(body: Body) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store"),
        // nginx buffers responses unless this header says otherwise.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, body).into_response()
}

/// A stream that goes on until the client leaves or the node stops.
struct Following {
    api: Api,
    query: EventQuery,
    next: Option<String>,
    place: Place,
}

impl Following {
    async fn part(mut self) -> Option<(Result<String, Infallible>, Self)> {
        if let Some(text) = self.next.take() {
            return Some((Ok(text), self));
        }
        self.api.service.clock.sleep(self.place.pause()).await;
        if self.api.service.events.is_closed() {
            return None;
        }
        // Who fell so far behind connects again, and is told.
        let page = self.api.service.run_events(&self.query, ALIVE).await.ok()?;
        self.query.after = Some(page.next);
        Some((Ok(text(&page)), self))
    }
}

/// Events as they stand in a stream. Without any, a comment says how far it has come.
fn text(page: &RunEventPage) -> String {
    if page.items.is_empty() {
        return format!(": nothing until {}\nid: {}\n\n", page.next, page.next);
    }
    let event = |event: &campanile_model::api::RunEvent| {
        let data = serde_json::to_string(event).unwrap_or_default();
        format!("id: {}\nevent: {}\ndata: {data}\n\n", event.id, event.state.as_str())
    };
    page.items.iter().map(event).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_takes_the_last_places_from_others() {
        let followers = Followers::default();
        let fill = |of| std::iter::from_fn(|| followers.take(of).ok()).collect::<Vec<_>>();
        let first = fill(Some("token:a"));
        assert_eq!(first.len(), limits::EVENT_STREAMS * 3 / 4);
        let second = fill(Some("token:b"));
        assert!(second.len() > limits::EVENT_STREAMS / 8, "{}", second.len());
        assert_eq!(first[0].pause(), FOR_EACH * (first.len() + second.len()) as u32);
        assert!(followers.take(Some("token:c")).is_ok(), "there is room for the next one");
        drop((first, second));
        assert!(followers.taken().is_empty());
        assert_eq!(fill(None).len(), limits::EVENT_STREAMS, "who is not known may be anybody");
    }
}
