//! A mock follower, which passes each call of its leader to the test.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use campanile_model::{Level, NodeId};
use campanile_seam as seam;
use campanile_store::engine::mem::MemDisk;
use futures::stream;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;

use super::stream::{self as frames, AppendRequest, FrameReader};
use crate::identity::{Build, DiskContents, Identity};
use crate::levels::Levels;
use crate::types::log_id;

pub const TIMEOUT: Duration = Duration::from_secs(10);

/// A call as the follower sees it. Dropping it ends the call.
pub struct Call {
    /// The number of the call's connection, starting at 1.
    pub connection: u32,
    requests: FrameReader,
    responses: mpsc::UnboundedSender<Bytes>,
}

impl Call {
    /// Returns the next request, or `None` when the leader has ended or aborted the call.
    pub async fn next(&mut self) -> Option<AppendRequest> {
        let frame = seam::timeout(TIMEOUT, self.requests.next()).await.expect("a request, or the end");
        frame.ok().flatten().map(|frame| frames::decode_append(frame).unwrap())
    }

    /// Returns the index in the next heartbeat.
    pub async fn next_index(&mut self) -> u64 {
        self.next().await.unwrap().prev_log_id.unwrap().index
    }

    pub fn respond(&self, index: u64) {
        self.responses.send(frames::encode_response(&Ok(Some(log_id(1, index))), Level::FIRST)).unwrap();
    }
}

/// Starts the follower. Returns its address and the calls that it receives.
pub async fn start() -> (String, mpsc::UnboundedReceiver<Call>) {
    let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (calls, received) = mpsc::unbounded_channel();
    seam::spawn(async move {
        for connection in 1..=u32::MAX {
            let (stream, _) = listener.accept().await.unwrap();
            let calls = calls.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let (responses, frames) = mpsc::unbounded_channel();
                let frames = stream::unfold(frames, async |mut frames| Some((Ok(frames.recv().await?), frames)));
                let requests = FrameReader::new(request.into_body());
                // The test may have ended.
                let _ = calls.send(Call { connection, requests, responses });
                async { Ok::<_, Infallible>(Response::new(frames::body(frames))) }
            });
            seam::spawn(async move {
                drop(http2::Builder::new(seam::Executor).serve_connection(TokioIo::new(stream), service).await);
            });
        }
    });
    (address, received)
}

/// Returns the identity of node 1, the leader.
pub fn leader() -> Identity {
    let build = Build { levels: Levels::new(Level::NEWEST), tls: None };
    Identity::open(MemDisk::new().attach(), NodeId(1), build, DiskContents { log: None, state: false }).unwrap()
}
