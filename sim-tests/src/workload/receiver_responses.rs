//! Generates the fake receiver's responses: every class of status, the relevant headers, and the ways of not
//! responding.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use chrono::DateTime;
use hyper::body::{Body, Frame};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::scenario::receiver_paths::Behavior;

/// How the receiver reacts to one request.
pub enum Reaction {
    /// Never responds, and keeps the connection open.
    Hang,
    /// Closes the connection without a response.
    Reset,
    /// Sends a status with more header bytes than any client reads.
    LargeHead,
    /// Sends a response after a delay.
    Respond { status: u16, after: Duration, retry_after: Option<RetryAfter>, body: ResponseBody },
}

/// The value of a `Retry-After` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryAfter {
    Seconds(u32),
    /// A date this many seconds after the request was sent.
    Date(i64),
    /// An unparsable value, which must be ignored.
    Invalid,
}

impl RetryAfter {
    /// Formats the header value for a request sent at `sent_at`, in Unix seconds.
    pub fn text(self, sent_at: i64) -> String {
        let date = |second| DateTime::from_timestamp(second, 0).unwrap_or_default();
        match self {
            Self::Seconds(seconds) => seconds.to_string(),
            Self::Date(in_seconds) => date(sent_at + in_seconds).format("%a, %d %b %Y %H:%M:%S GMT").to_string(),
            Self::Invalid => "when it suits".into(),
        }
    }

    fn random(rng: &mut SmallRng) -> Option<Self> {
        match rng.random_range(0..8) {
            0..3 => Some(Self::Seconds(rng.random_range(0..5))),
            3..5 => Some(Self::Date(rng.random_range(-2..6))),
            5 => Some(Self::Invalid),
            _ => None,
        }
    }
}

const SUCCEEDED: [u16; 6] = [200, 200, 201, 202, 204, 206];
const REDIRECTED: [u16; 4] = [301, 302, 304, 308];
const CLIENT_ERRORS: [u16; 6] = [400, 401, 404, 409, 413, 422];
const BUSY: [u16; 2] = [429, 503];
const RETRYABLE: [u16; 7] = [408, 425, 429, 500, 502, 503, 504];
const GONE: u16 = 410;

fn one_of(rng: &mut SmallRng, statuses: &[u16]) -> u16 {
    statuses[rng.random_range(0..statuses.len())]
}

impl Reaction {
    pub fn status(status: u16) -> Self {
        Self::Respond { status, after: Duration::ZERO, retry_after: None, body: ResponseBody::empty() }
    }

    pub fn slow(after: Duration) -> Self {
        Self::Respond { status: 200, after, retry_after: None, body: ResponseBody::empty() }
    }

    /// Picks any reaction except 410, which pauses the task and so would end its coverage.
    fn random(rng: &mut SmallRng) -> Self {
        match rng.random_range(0..14) {
            0 => Self::Hang,
            1 | 2 => Self::slow(Duration::from_millis(rng.random_range(50..3000))),
            3 => Self::Reset,
            4 => Self::LargeHead,
            5 => Self::with_body(rng, ResponseBody::oversized()),
            6 => {
                let every = Duration::from_millis(rng.random_range(20..600));
                let body = ResponseBody::chunked(rng.random_range(2..12), 10, every);
                Self::with_body(rng, body)
            }
            7 => Self::status(one_of(rng, &REDIRECTED)),
            8 => Self::status(one_of(rng, &CLIENT_ERRORS)),
            9 | 10 => Self::busy(rng),
            11 => Self::status(one_of(rng, &SUCCEEDED)),
            _ => Self::status(one_of(rng, &RETRYABLE)),
        }
    }

    fn with_body(rng: &mut SmallRng, body: ResponseBody) -> Self {
        let status = if rng.random_bool(0.7) { 200 } else { 500 };
        Self::Respond { status, after: Duration::ZERO, retry_after: None, body }
    }

    /// Usually sends `Retry-After`, sometimes with a status for which the header must be ignored.
    fn busy(rng: &mut SmallRng) -> Self {
        let status = if rng.random_bool(0.85) { one_of(rng, &BUSY) } else { one_of(rng, &RETRYABLE) };
        Self::Respond {
            status,
            after: Duration::ZERO,
            retry_after: RetryAfter::random(rng),
            body: ResponseBody::empty(),
        }
    }
}

impl Behavior {
    /// Returns whether this behaviour continues after all other receivers have healed.
    pub fn is_for_final_phase(self) -> bool {
        matches!(self, Self::FinalPhaseFailing | Self::FinalPhaseSlow)
    }

    /// Picks the reaction to one request. `flaky_per_mille` of a thousand requests get a random reaction instead.
    pub fn react(self, rng: &mut SmallRng, flaky_per_mille: u32) -> Reaction {
        let ok = Reaction::status(200);
        match self {
            _ if rng.random_range(0..1000) < flaky_per_mille => Reaction::random(rng),
            Self::Flaky if rng.random_bool(0.5) => Reaction::random(rng),
            Self::Busy if rng.random_bool(0.5) => Reaction::busy(rng),
            Self::Slow => Reaction::slow(Duration::from_millis(rng.random_range(200..5000))),
            Self::Failing if rng.random_bool(0.8) => {
                let retryable = rng.random_bool(0.5);
                Reaction::status(if retryable { one_of(rng, &RETRYABLE) } else { one_of(rng, &CLIENT_ERRORS) })
            }
            Self::FinalPhaseFailing if rng.random_bool(0.5) => Reaction::status(one_of(rng, &RETRYABLE)),
            Self::FinalPhaseSlow => Reaction::slow(Duration::from_millis(rng.random_range(500..900))),
            Self::Gone if rng.random_bool(0.15) => Reaction::status(GONE),
            _ => ok,
        }
    }
}

/// A response body that is empty, arrives in slow chunks, or is longer than any client reads.
pub struct ResponseBody {
    chunks_left: u32,
    chunk_bytes: usize,
    every: Duration,
    next: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl ResponseBody {
    pub fn empty() -> Self {
        Self::chunked(0, 0, Duration::ZERO)
    }

    fn chunked(chunks_left: u32, chunk_bytes: usize, every: Duration) -> Self {
        Self { chunks_left, chunk_bytes, every, next: None }
    }

    /// Returns a megabyte: far more than a client reads of a response, but small enough for a simulation to end.
    fn oversized() -> Self {
        Self::chunked(64, 16 << 10, Duration::from_millis(1))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.chunks_left == 0 {
            return Poll::Ready(None);
        }
        let every = self.every;
        let next = self.next.get_or_insert_with(|| Box::pin(tokio::time::sleep(every)));
        if next.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        self.next = None;
        self.chunks_left -= 1;
        Poll::Ready(Some(Ok(Frame::data(vec![b'x'; self.chunk_bytes].into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.chunks_left == 0
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        match self.chunks_left {
            0 => hyper::body::SizeHint::with_exact(0),
            _ => hyper::body::SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn retry_after_is_formatted_as_seconds_or_an_http_date() {
        assert_eq!(RetryAfter::Seconds(3).text(0), "3");
        assert_eq!(RetryAfter::Date(5).text(1_792_889_970), "Sun, 25 Oct 2026 00:59:35 GMT");
    }

    #[test]
    fn every_status_is_generated() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut classes = BTreeSet::new();
        let mut others = 0;
        for kind in
            [Behavior::Healthy, Behavior::Flaky, Behavior::Busy, Behavior::Slow, Behavior::Failing, Behavior::Gone]
        {
            for _ in 0..500 {
                match kind.react(&mut rng, 20) {
                    Reaction::Respond { status, .. } => {
                        classes.insert(status);
                    }
                    _ => others += 1,
                }
            }
        }
        let all = [SUCCEEDED.as_slice(), &REDIRECTED, &CLIENT_ERRORS, &BUSY, &RETRYABLE, &[GONE]].concat();
        assert_eq!(classes, all.into_iter().collect::<BTreeSet<u16>>());
        assert!(others > 0);
    }
}
