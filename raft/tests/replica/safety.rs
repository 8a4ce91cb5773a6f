//! Calls that a node must reject (other clusters, other protocols, garbage), failures that must stop it, and leases.
#![allow(clippy::disallowed_methods, reason = "a test is no part of the node")]

use std::time::Duration;

use crate::common::*;
use bytes::Bytes;
use campanile_model::{NodeId, TaskChange};
use campanile_raft::{Lane, ProposeError};
use campanile_seam::{self as seam};
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Calls a node with these headers. Returns the status and the reason.
async fn call(address: &str, path: &str, headers: &[(&str, &str)], body: &'static [u8]) -> (u16, String) {
    let stream = seam::connect(address, TIMEOUT).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(seam::Executor, TokioIo::new(stream)).await.unwrap();
    seam::spawn(async move { drop(connection.await) });
    let mut request = Request::post(format!("http://{address}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = sender.send_request(request.body(Full::new(Bytes::from_static(body))).unwrap()).await.unwrap();
    let status = response.status().as_u16();
    let reason = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&reason).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn mismatched_calls_are_refused_with_a_reason() {
    let cluster = Cluster::start(1).await;
    let address = cluster.replica(1).peer_addr().to_string();
    let ours = cluster.replica(1).cluster_id().unwrap().to_string();
    let other = "0123456789abcdef0123456789abcdef";
    let headers = |levels, cluster, to| {
        [
            ("campanile-levels", levels),
            ("campanile-partition", if levels == "1-99" { "4" } else { "0" }),
            ("campanile-cluster", cluster),
            ("campanile-from", "9"),
            ("campanile-to", to),
        ]
    };
    for (path, headers, status, word) in [
        ("/peer/vote", headers("90-99", ours.as_str(), "1"), 426, "feature levels"),
        ("/peer/vote", headers("15-18", ours.as_str(), "1"), 426, "feature levels"),
        ("/peer/vote", headers("", ours.as_str(), "1"), 426, "feature levels"),
        ("/peer/vote", headers("1-99", ours.as_str(), "1"), 421, "partition"),
        ("/peer/vote", headers("1-98", other, "1"), 409, "cluster"),
        ("/peer/append", headers("1-98", other, "1"), 409, "cluster"),
        ("/peer/propose", headers("1-98", "none", "1"), 409, "cluster"),
        ("/peer/vote", headers("1-98", ours.as_str(), "2"), 421, "node 1"),
        ("/peer/nothing", headers("1-98", ours.as_str(), "1"), 404, "no such"),
        ("/peer/vote", headers("1-98", ours.as_str(), "1"), 400, "vote request"),
        ("/peer/propose", headers("1-98", ours.as_str(), "1"), 400, "proposal"),
        ("/peer/snapshot", headers("1-98", ours.as_str(), "1"), 400, "snapshot"),
    ] {
        let (got, reason) = call(&address, path, &headers, b"\x07garbage").await;
        assert_eq!(got, status, "{path}: {reason}");
        assert!(reason.contains(word), "{path}: {reason}");
    }
    let large = vec![1; 70 << 10].leak();
    let (status, _) = call(&address, "/peer/vote", &headers("1-98", &ours, "1"), large).await;
    assert_eq!(status, 413);
    assert_eq!(put_on(cluster.replica(1), "unharmed").await, TaskChange::Created);
    assert!(cluster.replica(1).metrics().peer_calls_refused.get() >= 10);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_on_the_peer_port_is_harmless() {
    let cluster = Cluster::start(1).await;
    let address = cluster.replica(1).peer_addr();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let huge_frame = [preface.clone(), vec![0xff; 64 << 10]].concat();
    for bytes in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), vec![0; 100_000], preface, huge_frame] {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        // The node may hang up at any byte.
        drop(stream.write_all(&bytes).await);
        drop(stream.shutdown().await);
        let mut answer = Vec::new();
        let hung_up = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer)).await;
        assert!(hung_up.is_ok(), "the connection is closed");
    }
    assert_eq!(put_on(cluster.replica(1), "unharmed").await, TaskChange::Created);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fsync_stops_the_node_and_only_it() {
    let mut cluster = Cluster::start(3).await;
    let broken = cluster.follower().await;
    cluster.host(broken).disk.fail_next_sync();
    let leader = cluster.leader().await;
    put_on(cluster.replica(leader), "x").await;
    let reason = tokio::time::timeout(TIMEOUT, cluster.replica(broken).failed()).await.unwrap().to_string();
    assert!(reason.contains("sync"), "{reason}");
    put_on(cluster.replica(leader), "y").await;
    cluster.host(broken).kill().await;
    cluster.host(broken).start().await;
    cluster.leader().await;
    cluster.converge().await;
    cluster.stop().await;
}

/// Nothing more is written to the log, so the next sync is that of the identity file.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fsync_of_the_identity_file_stops_the_node() {
    // Retry: the file may be written between the put and the fault, and then no further sync follows.
    for _ in 0..3 {
        let mut cluster = Cluster::start(1).await;
        put_on(cluster.replica(1), "x").await;
        cluster.host(1).disk.fail_next_sync();
        let failed = tokio::time::timeout(TIMEOUT, cluster.replica(1).failed()).await;
        cluster.stop().await;
        if let Ok(reason) = failed {
            return assert_eq!(reason.to_string(), "identity file: the simulated disk failed to sync");
        }
    }
    panic!("the node kept running after a failed sync");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_lane_pushes_back() {
    let cluster = Cluster::start_with(1, |config| config.limits.backlog_bytes = 4096).await;
    let replica = cluster.replica(1).clone();
    let many = (0..200).map(|n| {
        let replica = replica.clone();
        async move { replica.propose(Lane::Backlog, vec![put(&format!("b{n}"))]).await }
    });
    let results = futures::future::join_all(many).await;
    let refused = results.iter().filter(|result| matches!(result, Err(ProposeError::Overloaded { .. }))).count();
    let done = results.iter().filter(|result| result.is_ok()).count();
    assert!(refused > 0 && done > 0 && refused + done == 200, "{refused} refused, {done} done");
    assert_eq!(put_on(&replica, "another lane").await, TaskChange::Created);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unappended_proposal_never_has_an_unknown_outcome() {
    // One entry of a lane in flight at a time.
    let mut cluster = Cluster::start_with(3, |config| config.limits.entries_in_flight = 4).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.running().map(|(id, _)| id).filter(|id| *id != leader).collect();
    for id in &others {
        cluster.host(*id).kill().await;
    }
    let replica = cluster.replica(leader).clone();
    let before = replica.status().last_log;
    let appended = tokio::spawn({
        let replica = replica.clone();
        async move { replica.propose(Lane::Api, vec![put("appended")]).await }
    });
    wait_until("it is appended", || replica.status().last_log > before).await;
    let refused = replica.propose(Lane::Api, vec![put("never")]).await;
    assert!(matches!(refused, Err(ProposeError::Overloaded { .. } | ProposeError::NoLeader)), "{refused:?}");
    for id in &others {
        cluster.host(*id).start().await;
    }
    cluster.leader().await;
    cluster.converge().await;
    let view = cluster.replica(leader).store().view();
    assert!(view.find_task(&task_name("never")).unwrap().is_none());
    let appended = appended.await.unwrap();
    assert!(
        matches!(appended, Ok(_) | Err(ProposeError::OutcomeUnknown)),
        "the appended entry may be committed or lost: {appended:?}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_wrong_clock_rejects_writes_and_steps_down() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    wait_until("all clocks are measured", || {
        cluster.replica(leader).status().nodes.iter().all(|node| node.clock_skew_ms.is_some())
    })
    .await;
    cluster.hosts[&leader].clock.shift(60_000);
    // The jump is detected at once, before any comparison of clocks.
    let refused = cluster.replica(leader).propose(Lane::Fire, vec![put("early")]).await;
    assert_eq!(refused, Err(ProposeError::ClockSkew));
    let follower = cluster.running().map(|(id, _)| id).find(|id| *id != leader).unwrap();
    wait_leadership(cluster.replica(follower), |now| now.leader.is_some_and(|now| now != NodeId(leader))).await;
    put_on(cluster.replica(follower), "stamped by a good clock").await;
    let stamped = cluster.replica(follower).store().view().time();
    let ahead_ms = stamped.millis_from(cluster.hosts[&follower].clock.now());
    assert!(ahead_ms < 10_000, "the log's time followed the wrong clock, and is {ahead_ms} ms ahead");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_tracked_until_its_last_lease_expires() {
    let mut cluster = Cluster::start_with(3, |config| config.timing.lease = Duration::from_millis(900)).await;
    let leader = cluster.leader().await;
    let removed = cluster.follower().await;
    let leader_replica = cluster.replica(leader).clone();
    let removed_replica = cluster.replica(removed).clone();
    wait_until("all nodes have sent a heartbeat", || {
        leader_replica.peer_statuses().values().all(|peer| peer.incarnation != 0)
    })
    .await;
    let up = || cluster.running().map(|(id, replica)| (NodeId(id), replica.incarnation())).collect();
    leader_replica.grant_leases(up(), 0);
    wait_until("it has a lease", || removed_replica.may_deliver(0)).await;
    leader_replica.remove_node(NodeId(removed)).await.unwrap();
    // The scheduler does not know of the removal yet.
    leader_replica.grant_leases(up(), 0);
    wait_until("its lease has expired, although it may still send heartbeats", || {
        let may_deliver = removed_replica.may_deliver(0);
        let peer = leader_replica.peer_statuses().get(&NodeId(removed)).copied();
        assert!(
            !may_deliver || peer.is_some_and(|peer| !peer.is_member),
            "the removed node may deliver, but the leader does not track it as removed"
        );
        !may_deliver
    })
    .await;
    wait_until("the leader stops tracking the removed node", || {
        !leader_replica.peer_statuses().contains_key(&NodeId(removed))
    })
    .await;
    cluster.host(removed).kill().await;
    cluster.hosts.remove(&removed);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_run_out_without_a_quorum() {
    let mut cluster = Cluster::start_with(3, |config| config.timing.lease = Duration::from_millis(900)).await;
    let leader = cluster.leader().await;
    wait_until("all nodes have sent a heartbeat", || {
        cluster.replica(leader).peer_statuses().values().all(|peer| peer.incarnation != 0)
    })
    .await;
    for (id, replica) in cluster.running() {
        assert!(!replica.may_deliver(u64::MAX), "node {id} has a lease that nobody granted");
    }
    let up = cluster.running().map(|(id, replica)| (NodeId(id), replica.incarnation())).collect();
    cluster.replica(leader).grant_leases(up, 1000);
    for (id, replica) in cluster.running() {
        wait_until(&format!("node {id} has a lease"), || {
            assert!(!replica.may_deliver(999), "node {id} may deliver before it has reached the index of its lease");
            replica.may_deliver(1000)
        })
        .await;
    }
    let others: Vec<u64> = cluster.running().map(|(id, _)| id).filter(|id| *id != leader).collect();
    for id in others {
        cluster.host(id).kill().await;
    }
    let replica = cluster.replica(leader).clone();
    wait_until("the leader's own lease has run out", || !replica.may_deliver(u64::MAX)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_learns_which_node_is_draining() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let draining_node = cluster.follower().await;
    let is_draining = |id| cluster.replica(leader).peer_statuses().get(&NodeId(id)).map(|peer| peer.draining);
    wait_until("all nodes have sent a heartbeat", || {
        cluster.replica(leader).peer_statuses().values().all(|peer| peer.incarnation != 0 && !peer.draining)
    })
    .await;
    cluster.replica(draining_node).drain();
    wait_until("the leader sees the node draining", || is_draining(draining_node) == Some(true)).await;
    assert_eq!(cluster.replica(leader).peer_statuses().values().filter(|peer| peer.draining).count(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_learn_that_all_are_draining() {
    let cluster = Cluster::start(3).await;
    let leader_replica = cluster.replica(cluster.leader().await);
    let draining_node = cluster.follower().await;
    wait_until("all nodes have sent a heartbeat", || {
        leader_replica.peer_statuses().values().all(|peer| peer.incarnation != 0)
    })
    .await;
    let up = cluster.running().map(|(id, replica)| (NodeId(id), replica.incarnation())).collect();
    leader_replica.grant_leases(up, 0);
    cluster.replica(draining_node).drain();
    wait_until("one node is draining", || {
        leader_replica.peer_statuses().get(&NodeId(draining_node)).is_some_and(|peer| peer.draining)
    })
    .await;
    assert!(cluster.running().all(|(_, replica)| !replica.all_draining()), "two nodes are not draining");
    cluster.running().for_each(|(_, replica)| replica.drain());
    wait_until("all nodes know that all are draining", || cluster.running().all(|(_, replica)| replica.all_draining()))
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_active_node_never_concludes_that_all_are_draining() {
    let cluster = Cluster::start(3).await;
    let leader_replica = cluster.replica(cluster.leader().await);
    let active_node = cluster.follower().await;
    wait_until("all nodes have sent a heartbeat", || {
        leader_replica.peer_statuses().values().all(|peer| peer.incarnation != 0)
    })
    .await;
    // One node has just restarted, and holds no lease yet.
    let others = || cluster.running().filter(move |(id, _)| *id != active_node);
    leader_replica.grant_leases(others().map(|(id, replica)| (NodeId(id), replica.incarnation())).collect(), 0);
    others().for_each(|(_, replica)| replica.drain());
    wait_until("all lease holders are draining", || leader_replica.all_draining()).await;
    // The node asks its leader every two seconds.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(!cluster.replica(active_node).all_draining());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raised_level_is_in_the_state_after_a_power_failure() {
    let mut cluster = Cluster::start(1).await;
    cluster.host(1).kill().await;
    let state = campanile_store::Store::open(cluster.host(1).disk.attach()).unwrap();
    assert_eq!(state.level(), campanile_model::Level::NEWEST, "an older build must stop before it replays the log");
}
