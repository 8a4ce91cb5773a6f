//! The sockets of the simulated webhook receiver. It identifies the sending node by its IP address.

use std::net::SocketAddr;

use campanile_model::NodeId;
use campanile_seam::{self as seam};
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;

use crate::workload::receiver::Receiver;

/// The receiver's main address, and a second one at which it acts as a different host.
pub const ADDRESS: &str = "10.0.9.1:9000";
pub const OTHER_ADDRESS: &str = "10.0.9.1:9001";
/// The address of the stand-in for the webhooks of a scenario's definitions.
pub const STAND_IN_ADDRESS: &str = "10.0.9.3:9000";

/// Accepts connections forever while `receiver` is up, and lets `respond` answer their requests.
pub async fn serve<F, B>(
    address: &'static str,
    receiver: Receiver,
    respond: impl Fn(Receiver, Request<Incoming>, NodeId) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = Result<Response<B>, String>> + Send + 'static,
    B: Body<Data = bytes::Bytes, Error = std::convert::Infallible> + Send + 'static,
{
    let listener = seam::Listener::bind(address).await.expect("the receiver's address is free");
    loop {
        let Ok((stream, SocketAddr::V4(from))) = listener.accept().await else { continue };
        if !receiver.is_up() {
            continue;
        }
        let from = NodeId(u64::from(from.ip().octets()[3]));
        let receiver = receiver.clone();
        let respond = respond.clone();
        seam::spawn(async move {
            let service = service_fn(move |request| respond(receiver.clone(), request, from));
            let builder = auto::Builder::new(seam::Executor);
            // The sender has to handle a broken connection. Earlier requests and responses are already recorded.
            let mut serving = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
            let _ = std::future::poll_fn(|context| seam::sim::uncounted(|| serving.as_mut().poll(context))).await;
        });
    }
}
