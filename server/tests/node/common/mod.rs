//! What the tests share: a node in this process, and a plain HTTP client.

pub mod http;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use campanile_model::NodeId;
use campanile_raft::ReplicaConfig;
use campanile_seam::Clock;
use campanile_server::{Node, NodeConfig};
use campanile_store::engine::mem::MemDisk;

/// What a node has to do gets so long when it is told to stop.
pub const DRAIN: Duration = Duration::from_secs(5);

/// A cluster of one node on a disk in memory, ready to take writes.
pub async fn single_node(change: impl FnOnce(&mut NodeConfig)) -> Node {
    single_node_on(&MemDisk::new(), change).await
}

pub async fn single_node_on(disk: &MemDisk, change: impl FnOnce(&mut NodeConfig)) -> Node {
    let peer = free_address();
    let cluster = BTreeMap::from([(NodeId(1), peer.clone())]);
    let mut config = NodeConfig::new(ReplicaConfig::new(NodeId(1), cluster, peer, String::new()));
    (config.listen, config.min_free_disk_bytes) = (Some("127.0.0.1:0".into()), 0);
    change(&mut config);
    let node = Node::start(config, disk.attach(), Clock::system()).await.unwrap();
    within("the node leads", node.ready()).await.unwrap();
    node
}

/// An address nobody listens on, below the ports that outgoing connections take.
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

/// Waits for something that must happen soon.
pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.unwrap_or_else(|_| panic!("not in 30 s: {what}"))
}
