//! Shared test helpers: an in-process node and a raw HTTP client.

pub mod http;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use campanile_model::NodeId;
use campanile_raft::ReplicaConfig;
use campanile_seam::Clock;
use campanile_server::{Node, NodeConfig};
use campanile_store::engine::mem::MemDisk;

/// How long a node may drain when it shuts down.
pub const DRAIN: Duration = Duration::from_secs(5);

/// Starts a single-node cluster on an in-memory disk, and waits until it accepts writes.
pub async fn single_node(change: impl FnOnce(&mut NodeConfig)) -> Node {
    single_node_on(&MemDisk::new(), change).await
}

pub async fn single_node_on(disk: &MemDisk, change: impl FnOnce(&mut NodeConfig)) -> Node {
    let peer = free_address();
    let cluster = BTreeMap::from([(NodeId(1), peer.clone())]);
    let mut config = NodeConfig::new(ReplicaConfig::new(NodeId(1), cluster, peer, String::new()));
    config.listen = Some("127.0.0.1:0".into());
    config.min_free_disk_bytes = 0;
    change(&mut config);
    let node = Node::start(config, disk.attach(), Clock::system()).await.unwrap();
    within("the node leads", node.ready()).await.unwrap();
    node
}

/// Returns an unused loopback address, with a port below the ephemeral range.
pub fn free_address() -> String {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    loop {
        let number = std::process::id().wrapping_mul(8).wrapping_add(COUNTER.fetch_add(1, Ordering::Relaxed));
        let address = format!("127.0.0.1:{}", 27_000 + number % 5000);
        if std::net::TcpListener::bind(&address).is_ok() {
            return address;
        }
    }
}

/// Awaits `future`, and panics with the description `what` after 30 seconds.
pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future)
        .await
        .unwrap_or_else(|_| panic!("timed out after 30 s: {what}"))
}
