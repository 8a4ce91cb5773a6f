//! Tests a node that shuts down or loses its quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::common::{self, http};
use campanile_model::NodeId;
use campanile_raft::ReplicaConfig;
use campanile_seam::Clock;
use campanile_server::{Node, NodeConfig};
use campanile_store::engine::mem::MemDisk;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

/// A draining node whose disk fails must stop at once. It must not wait for its attempts to end while it cannot take
/// part in consensus.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_failure_during_drain_stops_the_node_at_once() {
    let disk = MemDisk::new();
    let node = common::single_node_on(&disk, |_| {}).await;
    // Accepts connections and never responds.
    let hangs = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", hangs.local_addr().unwrap());
    let task = json!({"schedules": [{"every": "100ms"}], "target": {"http": {"url": url}}, "timeout": "10m"});
    let path = "/v1/namespaces/default/tasks/hangs";
    let response = http::send(node.api_address().unwrap(), "PUT", path, &[], task.to_string().as_bytes()).await;
    assert_eq!(response.status, 201);
    let _attempt = common::within("an attempt", hangs.accept()).await.unwrap();
    // The drain timeout is longer than this test waits.
    let stopping = tokio::spawn(node.shutdown(Duration::from_secs(300)));
    // The next fire needs a sync.
    disk.fail_next_sync();
    let error = common::within("the node ends", stopping).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("sync"), "{error}");
}

/// Dropping a node acts like a crash, and the embedding program can start it again.
#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_node_stops_and_can_restart() {
    let disk = MemDisk::new();
    let node = common::single_node_on(&disk, |_| {}).await;
    let address = node.api_address().unwrap();
    let peer = node.replica().peer_addr();
    drop(node);
    common::within("the node stops listening", async {
        while TcpStream::connect(address).await.is_ok() || TcpStream::connect(peer).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    common::single_node_on(&disk, |_| {}).await.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_is_not_ready() {
    let peers = [common::free_address(), common::free_address()];
    let cluster = BTreeMap::from([(NodeId(1), peers[0].clone()), (NodeId(2), peers[1].clone())]);
    let start = async |id: NodeId| {
        let peer = cluster[&id].clone();
        let mut config = NodeConfig::new(ReplicaConfig::new(id, cluster.clone(), peer, String::new()));
        config.listen = Some("127.0.0.1:0".into());
        config.min_free_disk_bytes = 0;
        Node::start(config, MemDisk::new().attach(), Clock::system()).await.unwrap()
    };
    let survivor = start(NodeId(1)).await;
    let lost = start(NodeId(2)).await;
    let api = survivor.api_address().unwrap();
    let wait_for_status = async |status: u16| loop {
        let response = http::send(api, "GET", "/readyz", &[], b"").await;
        if response.status == status {
            return response;
        }
    };
    common::within("the node is ready", wait_for_status(200)).await;
    drop(lost);
    let not_ready = common::within("the node is not ready", wait_for_status(503)).await;
    assert_eq!(not_ready.code(), "not_ready");
    let alive = http::send(api, "GET", "/livez", &[], b"").await;
    assert_eq!(alive.status, 200);
}
