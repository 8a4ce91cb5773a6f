//! A gRPC load generator. The clients share one connection to each server, as those of gRPC's libraries do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, TE};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::latency::Latencies;
use crate::load::Submitted;

/// The flag and the length that gRPC puts before a message.
const PREFIX_BYTES: usize = 5;

fn with_prefix(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

/// Encodes a message of text fields from their numbers and bytes, with its prefix.
pub fn message(fields: &[(u8, &[u8])]) -> Bytes {
    let mut bytes = Vec::new();
    for (number, value) in fields {
        prost::encoding::bytes::encode((*number).into(), &value.to_vec(), &mut bytes);
    }
    with_prefix(&bytes)
}

/// One method of one server.
#[derive(Clone)]
pub struct Method {
    sender: SendRequest<Full<Bytes>>,
    uri: http::Uri,
}

impl Method {
    pub async fn connect(server: &str, path: &str) -> Result<Self> {
        let stream = TcpStream::connect(server).await.with_context(|| format!("connecting to {server}"))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // A connection error surfaces in the sender's next call.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self { sender, uri: format!("http://{server}{path}").parse()? })
    }

    pub async fn ask<T: Message + Default>(&mut self, request: &impl Message) -> Result<T> {
        let response = self.call(with_prefix(&request.encode_to_vec())).await?;
        Ok(T::decode(response.get(PREFIX_BYTES..).context("a response has no message")?)?)
    }

    pub async fn call(&mut self, message: Bytes) -> Result<Bytes> {
        let request = Request::post(self.uri.clone()).header(CONTENT_TYPE, "application/grpc").header(TE, "trailers");
        let (head, body) = self.sender.send_request(request.body(Full::new(message))?).await?.into_parts();
        let body = body.collect().await?;
        let trailers = body.trailers().unwrap_or(&head.headers);
        ensure!(trailers.get("grpc-status").is_some_and(|status| status == "0"), "a call failed: {trailers:?}");
        Ok(body.to_bytes())
    }
}

/// Calls a method for some time, from clients that each wait for a response before their next call. `message` builds
/// the n-th request.
pub async fn closed_loop(
    servers: &[String],
    path: &str,
    clients: usize,
    within: Duration,
    message: impl Fn(u64) -> Bytes + Send + Sync + 'static,
) -> Result<Submitted> {
    let methods = futures::future::try_join_all(servers.iter().map(|server| Method::connect(server, path))).await?;
    let shared = Arc::new((AtomicU64::new(0), message));
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for mut method in methods.iter().cycle().take(clients).cloned() {
        let shared = shared.clone();
        tasks.spawn(async move {
            let mut latencies = Latencies::default();
            while started.elapsed() < within {
                let message = (shared.1)(shared.0.fetch_add(1, Ordering::Relaxed));
                let sent = Instant::now();
                method.call(message).await?;
                latencies.record(sent.elapsed());
            }
            anyhow::Ok(latencies)
        });
    }
    let mut latencies = Latencies::default();
    while let Some(part) = tasks.join_next().await {
        latencies.add(&part??);
    }
    let calls = latencies.len();
    Ok(Submitted { requests: calls, tasks: calls, latencies, took: started.elapsed(), ..Submitted::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_field_has_a_length_of_two_bytes() {
        let encoded = message(&[(1, b"a"), (3, &[b'x'; 300])]);
        assert_eq!(encoded[..11], [0, 0, 0, 1, 50, 0x0a, 1, b'a', 0x1a, 0xac, 2]);
        assert_eq!(encoded.len(), 311);
    }
}
