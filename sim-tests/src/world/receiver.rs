//! The sockets of the simulated webhook receiver. It identifies the sending node by its IP address.

use std::net::SocketAddr;

use campanile_model::NodeId;
use campanile_seam::{self as seam};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;

use crate::workload::receiver::Receiver;

/// The receiver's main address, and a second one at which it acts as a different host.
pub const ADDRESS: &str = "10.0.9.1:9000";
pub const OTHER_ADDRESS: &str = "10.0.9.1:9001";

/// Accepts and serves connections forever.
pub async fn serve(address: &'static str, receiver: Receiver) {
    let listener = seam::Listener::bind(address).await.expect("the receiver's address is free");
    loop {
        let Ok((stream, SocketAddr::V4(from))) = listener.accept().await else { continue };
        if !receiver.is_up() {
            continue;
        }
        let from = NodeId(u64::from(from.ip().octets()[3]));
        let receiver = receiver.clone();
        seam::spawn(async move {
            let service = service_fn(move |request| {
                let receiver = receiver.clone();
                async move { receiver.respond(request, from).await }
            });
            let builder = auto::Builder::new(seam::Executor);
            // The sender has to handle a broken connection. Earlier requests and responses are already recorded.
            let mut serving = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
            let _ = std::future::poll_fn(|context| seam::sim::uncounted(|| serving.as_mut().poll(context))).await;
        });
    }
}
