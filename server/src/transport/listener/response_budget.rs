//! A memory budget for the responses that a node is sending. Without it, clients that request much and read little
//! would fill the node's memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use campanile_model::{Code, limits};
use campanile_seam::{clock, knob};
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::connections::{Connections, InFlightRequest};
use crate::service::ServiceError;

/// A response is passed to hyper in chunks of this size. A chunk that waits in the HTTP/2 buffers is not counted.
const CHUNK_BYTES: usize = 16 << 10;
/// The budget is counted in KiB.
const UNIT: usize = 1 << 10;
/// A response up to this size is sent even when the budget is exhausted, because the error would be as large. Health
/// checks and cluster status thus keep working while slow clients hold the budget.
const SMALL_RESPONSE_BYTES: usize = UNIT;

/// The memory budget for responses. Clones share the budget.
#[derive(Clone)]
pub struct ResponseBudget {
    permits: Arc<Semaphore>,
    capacity: usize,
    connections: Connections,
}

impl ResponseBudget {
    /// Creates the budget for the responses on these connections.
    pub fn new(connections: Connections) -> Self {
        let units = knob!(ResponseBytes, limits::ANSWERS_BYTES) / UNIT;
        Self { permits: Arc::new(Semaphore::new(units)), capacity: units, connections }
    }

    /// Counts a response against the budget until its body is sent or dropped. If the budget is exhausted and the
    /// request `is_safe` to repeat, returns a retryable error instead. The response to a write is always sent.
    pub fn track(&self, response: Response, is_safe: bool, mut request: InFlightRequest) -> Response {
        // A response larger than the whole budget takes all of it.
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        let units = bytes.div_ceil(UNIT).min(self.capacity);
        let (response, permit) = match self.permits.clone().try_acquire_many_owned(units as u32) {
            Ok(permit) => {
                request.hold_budget(units as u64);
                (response, Some(permit))
            }
            Err(_) => {
                self.connections.abort_largest_stalled(clock::instant());
                (if is_safe && bytes > SMALL_RESPONSE_BYTES { overloaded_response() } else { response }, None)
            }
        };
        request.mark_sending();
        response.map(|body| Body::new(TrackedBody { body, buffered: Bytes::new(), request, _permit: permit }))
    }
}

fn overloaded_response() -> Response {
    let message = "this node's response buffers are full because other clients are reading too slowly; retry later";
    ServiceError::new(Code::Overloaded, message).into_response()
}

/// A response body that holds its part of the budget until it is dropped.
struct TrackedBody {
    body: Body,
    /// Data read from `body` but not yet passed on.
    buffered: Bytes,
    request: InFlightRequest,
    _permit: Option<OwnedSemaphorePermit>,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        while self.buffered.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.buffered = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        self.request.mark_sending();
        let chunk_len = self.buffered.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.buffered.split_to(chunk_len)))))
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = self.body.size_hint();
        let buffered = self.buffered.len() as u64;
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper + buffered);
        }
        hint.set_lower(hint.lower() + buffered);
        hint
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use http_body_util::BodyExt;

    use super::super::connections::Activity;
    use super::*;

    fn response_of_size(bytes: usize) -> Response {
        Response::new(Body::from(vec![7; bytes]))
    }

    #[tokio::test]
    async fn unread_responses_hold_the_budget() {
        let budget = ResponseBudget {
            permits: Arc::new(Semaphore::new(100)),
            capacity: 100,
            connections: Connections::default(),
        };
        let activity = Activity::new(clock::instant());
        let send = |bytes| budget.track(response_of_size(bytes), true, activity.begin_request());
        let first = send(60 << 10);
        assert_eq!(first.status(), StatusCode::OK);
        let rejected = send(50 << 10);
        assert_eq!(rejected.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(rejected.headers().contains_key("retry-after"));
        let written = budget.track(response_of_size(50 << 10), false, activity.begin_request());
        assert_eq!(written.status(), StatusCode::OK, "the response to a write is always sent");
        let full = send(40 << 10);
        assert_eq!(
            [SMALL_RESPONSE_BYTES, SMALL_RESPONSE_BYTES + 1].map(|bytes| send(bytes).status().as_u16()),
            [200, 503]
        );
        drop(full);
        assert_eq!(first.into_body().collect().await.unwrap().to_bytes(), vec![7; 60 << 10]);
        assert_eq!(send(1 << 20).status(), StatusCode::OK, "a response larger than the budget takes all of it");
    }

    #[tokio::test]
    async fn the_body_is_chunked_and_keeps_its_size_hint() {
        let activity = Activity::new(clock::instant());
        let mut body = ResponseBudget::new(Connections::default())
            .track(response_of_size(CHUNK_BYTES + 1), true, activity.begin_request())
            .into_body();
        assert_eq!(body.size_hint().exact(), Some(CHUNK_BYTES as u64 + 1));
        let chunk = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!((chunk.len(), body.size_hint().exact(), body.is_end_stream()), (CHUNK_BYTES, Some(1), false));
        assert!(activity.is_sending());
        drop(body);
        assert!(!activity.is_sending());
    }
}
