//! The socket of the webhook receiver for real processes. The request handling is shared with the simulator.

use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::source_node::SourceNodes;
use crate::workload::receiver::Receiver;

/// Accepts and serves connections forever.
pub async fn serve(listener: TcpListener, receiver: Receiver, source_nodes: SourceNodes) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if receiver.is_up() => {
                tokio::spawn(serve_connection(stream, receiver.clone(), source_nodes.clone()));
            }
            Ok(_) => {}
            // File descriptors ran out, or a connection was reset before `accept`. Try again shortly.
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn serve_connection(stream: TcpStream, receiver: Receiver, source_nodes: SourceNodes) {
    let Ok(from) = stream.set_nodelay(true).and_then(|()| stream.peer_addr()) else { return };
    let Ok(to) = stream.local_addr() else { return };
    let node = source_nodes.node(from, to);
    let service = service_fn(|request| receiver.respond(request, node));
    // A killed node breaks its connections. Its earlier requests are already recorded.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}
