//! Membership: snapshots for lagging nodes, learners, removal, leadership transfer and bootstrap.
#![allow(clippy::disallowed_methods, reason = "a test is no part of the node")]

use std::collections::BTreeMap;
use std::time::Duration;

use crate::common::*;
use campanile_model::{NodeId, TaskChange};
use campanile_raft::{Lane, MembershipError, ProposeError, ReadError, ReplicaConfig, Role, StartError};

fn keep_no_log(config: &mut ReplicaConfig) {
    config.snapshots.keep_bytes = 0;
    config.snapshots.keep_bytes_needed = 0;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_away_past_the_purge_catches_up_by_snapshot() {
    let mut cluster = Cluster::start_with(3, keep_no_log).await;
    let away = cluster.follower().await;
    cluster.host(away).kill().await;
    let leader = cluster.leader().await;
    for n in 0..40 {
        put_on(cluster.replica(leader), &format!("x{n}")).await;
    }
    cluster.replica(leader).trigger_snapshot().await;
    let purged_beyond = cluster.replica(leader).status().applied - 5;
    wait_until("the leader purges its log", || cluster.replica(leader).status().purged >= purged_beyond).await;
    put_on(cluster.replica(leader), "after").await;

    cluster.host(away).start().await;
    cluster.leader().await;
    cluster.converge().await;
    assert_eq!(cluster.replica(away).metrics().snapshots_installed.get(), 1);
    put_on(cluster.replica(away), "and on").await;
    cluster.converge().await;

    // The next snapshot deletes the files that were created for sending.
    let disk = cluster.hosts[&leader].disk.attach();
    let sent = || disk.list_dirs("snapshots").unwrap().len();
    assert_eq!(sent(), 1);
    cluster.replica(leader).trigger_snapshot().await;
    wait_until("the sent snapshot is deleted", || sent() == 0).await;

    // The installed snapshot survives a power failure, with the log that followed it.
    cluster.host(away).kill().await;
    cluster.host(away).start().await;
    cluster.leader().await;
    cluster.converge().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_state_with_a_purged_log_fails_to_start() {
    let mut cluster = Cluster::start_with(1, keep_no_log).await;
    let leader = cluster.leader().await;
    for n in 0..40 {
        put_on(cluster.replica(leader), &format!("x{n}")).await;
    }
    cluster.replica(leader).trigger_snapshot().await;
    wait_until("the leader purges its log", || cluster.replica(leader).status().purged > 0).await;
    // A purge is synced with the next write.
    put_on(cluster.replica(leader), "after").await;
    let host = cluster.host(leader);
    host.kill().await;
    host.disk.attach().remove_dir("state").unwrap();
    let refused = start_error(host).await;
    assert!(matches!(refused, StartError::StateLost { found: 0, purged: 1.. }), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_joins_is_promoted_and_may_replace_another() {
    let mut cluster = Cluster::start_with(3, keep_no_log).await;
    let leader = cluster.leader().await;
    for n in 0..20 {
        put_on(cluster.replica(leader), &format!("x{n}")).await;
    }
    let newcomer = free_addresses(1).remove(&NodeId(1)).unwrap();
    let mut addresses = cluster.hosts[&1].config.cluster.clone();
    addresses.insert(NodeId(4), newcomer.clone());

    // A node cannot be added before it is running.
    let via = cluster.follower().await;
    let refused = cluster.replica(via).add_node(NodeId(4), newcomer.clone(), true).await;
    assert!(matches!(refused, Err(MembershipError::Refused(_))), "{refused:?}");

    let mut host = host(4, &addresses);
    host.config.join = true;
    host.start().await;
    wait_until("the newcomer knows the cluster", || host.replica().cluster_id().is_some()).await;
    cluster.hosts.insert(4, host);
    // First as a learner: it receives everything, and cannot be added as a learner twice.
    cluster.replica(via).add_node(NodeId(4), newcomer.clone(), false).await.unwrap();
    let status = cluster.replica(leader).status();
    assert!(status.nodes.iter().any(|node| node.id == NodeId(4) && node.role == Role::Learner), "{status:?}");
    cluster.converge().await;
    let again = cluster.replica(via).add_node(NodeId(4), newcomer.clone(), false).await;
    assert_eq!(again, Err(MembershipError::AlreadyMember(NodeId(4))));
    let cannot_lead = cluster.replica(via).transfer_leader(NodeId(4)).await;
    assert_eq!(cannot_lead, Err(MembershipError::Refused("node 4 is not a voter, so it cannot lead".into())));

    cluster.replica(via).add_node(NodeId(4), newcomer, true).await.unwrap();
    cluster.leader().await;
    let status = cluster.replica(leader).status();
    assert!(status.nodes.iter().any(|node| node.id == NodeId(4) && node.role == Role::Follower), "{status:?}");
    cluster.converge().await;

    cluster.replica(4).transfer_leader(NodeId(4)).await.unwrap();
    assert_eq!(cluster.leader().await, 4);
    assert_eq!(put_on(cluster.replica(4), "led by 4").await, TaskChange::Created);

    cluster.replica(4).remove_node(NodeId(1)).await.unwrap();
    cluster.host(1).kill().await;
    cluster.hosts.remove(&1);
    cluster.leader().await;
    assert!(cluster.replica(4).status().nodes.iter().all(|node| node.id != NodeId(1)));
    assert_eq!(put_on(cluster.replica(4), "without 1").await, TaskChange::Created);
    cluster.converge().await;

    // Node 1's id cannot be reused, although it was never recorded as up and the disk is empty.
    let address = free_addresses(1).remove(&NodeId(1)).unwrap();
    addresses.insert(NodeId(1), address.clone());
    let mut wiped = crate::common::host(1, &addresses);
    wiped.config.join = true;
    wiped.start().await;
    wait_until("the wiped node knows the cluster", || wiped.replica().cluster_id().is_some()).await;
    let refused = cluster.replica(4).add_node(NodeId(1), address, true).await;
    assert_eq!(refused, Err(MembershipError::Refused("node 1 was a member before; node ids cannot be reused".into())));
    wiped.kill().await;
    cluster.stop().await;
}

/// Starts node 4 in join mode, waits until it knows the cluster, and returns it with its address.
async fn start_joining_node(cluster: &Cluster) -> (Host, String) {
    let peer = free_addresses(1).remove(&NodeId(1)).unwrap();
    let mut addresses = cluster.hosts[&1].config.cluster.clone();
    addresses.insert(NodeId(4), peer.clone());
    let mut newcomer = host(4, &addresses);
    newcomer.config.join = true;
    newcomer.start().await;
    wait_until("the newcomer knows the cluster", || newcomer.replica().cluster_id().is_some()).await;
    (newcomer, peer)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_gets_no_shards_until_it_has_caught_up() {
    let cluster = Cluster::start(1).await;
    let leader = cluster.replica(cluster.leader().await);
    for n in 0..300 {
        put_on(leader, &format!("x{n}")).await;
    }
    let (mut newcomer, peer) = start_joining_node(&cluster).await;

    let written = leader.store().view().index();
    let is_eligible =
        || leader.peer_statuses().get(&NodeId(4)).is_some_and(|heard| heard.incarnation != 0 && !heard.draining);
    let applied = async {
        wait_until("the node may get shards", is_eligible).await;
        newcomer.replica().store().view().index()
    };
    let (added, applied) = tokio::join!(leader.add_node(NodeId(4), peer, true), applied);
    added.unwrap();
    assert!(applied >= written, "it has applied {applied} of {written}");
    newcomer.kill().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_absent_node_gets_no_shards_until_it_has_caught_up() {
    let mut cluster = Cluster::start(3).await;
    let away = cluster.follower().await;
    cluster.host(away).kill().await;
    let leader = cluster.leader().await;
    for n in 0..300 {
        put_on(cluster.replica(leader), &format!("x{n}")).await;
    }
    let written = cluster.replica(leader).store().view().index();
    // Shift its clock, so that it seems to have been down for a minute.
    cluster.host(away).clock.shift(60_000);
    cluster.host(away).start().await;
    cluster.host(away).clock.shift(0);
    let incarnation = cluster.replica(away).incarnation();
    wait_until("the node may get shards", || {
        let heard = cluster.replica(leader).peer_statuses();
        heard.get(&NodeId(away)).is_some_and(|heard| heard.incarnation == incarnation && !heard.draining)
    })
    .await;
    let applied = cluster.replica(away).store().view().index();
    assert!(applied >= written, "it has applied {applied} of {written}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_is_promoted_only_once_it_has_the_log() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.replica(cluster.leader().await);
    for n in 0..20 {
        put_on(leader, &format!("x{n}")).await;
    }
    let (mut newcomer, peer) = start_joining_node(&cluster).await;
    newcomer.disk.set_sync_delay(|| Box::pin(campanile_seam::clock::sleep(Duration::from_millis(300))));
    let written = leader.status().last_log;
    leader.add_node(NodeId(4), peer, true).await.unwrap();
    let status = leader.status();
    let lag = status.nodes.iter().find(|node| node.id == NodeId(4)).and_then(|node| node.lag);
    assert!(
        lag.is_some_and(|lag| lag < written),
        "the new voter lacks {lag:?} entries; {written} existed before it was added"
    );
    newcomer.kill().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_learns_of_its_removal_after_each_start() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let removed = cluster.follower().await;
    cluster.replica(leader).remove_node(NodeId(removed)).await.unwrap();
    wait_until("the node learns of its removal", || cluster.replica(removed).is_removed()).await;
    cluster.host(removed).kill().await;
    cluster.host(removed).start().await;
    wait_until("the restarted node learns of its removal", || cluster.replica(removed).is_removed()).await;
    assert!(cluster.replica(removed).status().removed);
    assert_eq!(cluster.replica(removed).read_barrier().await, Err(ReadError::Removed));
    assert!(!cluster.replica(leader).is_removed());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaderless_node_reports_which_peers_are_reachable() {
    let mut cluster = Cluster::start(4).await;
    wait_until("node 1 has a leader", || cluster.replica(1).status().leaderless_since.is_none()).await;
    for id in [3, 4] {
        cluster.host(id).kill().await;
    }
    wait_until("the status shows no leader, and the reachable nodes", || {
        let status = cluster.replica(1).status();
        let reachable: Vec<Option<bool>> = status.nodes.iter().map(|node| node.reachable).collect();
        status.leaderless_since.is_some() && reachable == [Some(true), Some(true), Some(false), Some(false)]
    })
    .await;
    assert_eq!(cluster.replica(1).status().leader, None);
    // The first read waits as long as an election may take. Later calls fail at once.
    assert_eq!(cluster.replica(1).read_barrier().await, Err(ReadError::NoLeader));
    let refused = async {
        let read = cluster.replica(1).read_barrier().await;
        (read, cluster.replica(1).propose(Lane::Api, vec![put("never")]).await)
    };
    let refused = tokio::time::timeout(Duration::from_secs(1), refused).await.expect("the calls fail at once");
    assert_eq!(refused, (Err(ReadError::NoLeader), Err(ProposeError::NoLeader)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_an_unreachable_node() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let gone = cluster.follower().await;
    cluster.host(gone).kill().await;
    let refused = cluster.replica(leader).transfer_leader(NodeId(gone)).await;
    assert!(matches!(&refused, Err(MembershipError::Refused(why)) if why.contains("does not respond")), "{refused:?}");
    assert_eq!(cluster.leader().await, leader, "the leader is unchanged");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_removes_itself_and_another_takes_over() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.replica(leader).remove_node(NodeId(leader)).await.unwrap();
    let other = cluster.running().map(|(id, _)| id).find(|id| *id != leader).unwrap();
    wait_leadership(cluster.replica(other), |now| now.leader.is_some_and(|now| now != NodeId(leader))).await;
    cluster.host(leader).kill().await;
    cluster.hosts.remove(&leader);
    assert_eq!(put_on(cluster.replica(other), "without it").await, TaskChange::Created);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_is_a_cluster() {
    let cluster = Cluster::start(1).await;
    assert_eq!(put_on(cluster.replica(1), "alone").await, TaskChange::Created);
    cluster.replica(1).read_barrier().await.unwrap();
    cluster.replica(1).peer_statuses();
    cluster.replica(1).grant_leases([(NodeId(1), cluster.replica(1).incarnation())].into(), 0);
    wait_until("it has a lease from itself", || cluster.replica(1).may_deliver(0)).await;
    let refused = cluster.replica(1).remove_node(NodeId(1)).await;
    assert_eq!(refused, Err(MembershipError::LastVoter(NodeId(1))));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_leader_resumes_heartbeats_when_a_voter_is_added() {
    let cluster = Cluster::start(1).await;
    let leader = cluster.replica(1);
    let (mut newcomer, peer) = start_joining_node(&cluster).await;
    leader.add_node(NodeId(4), peer, true).await.unwrap();
    leader.peer_statuses();
    leader.grant_leases([(NodeId(1), leader.incarnation())].into(), 0);
    // Without writes or reads, only Raft heartbeats can make the new voter confirm the leader.
    let heartbeats = || leader.metrics().heartbeats.snapshot().1;
    let before = heartbeats();
    wait_until("the leader sends heartbeats", || heartbeats() >= before + 20).await;
    wait_until("a quorum confirms the leader", || leader.may_deliver(0)).await;
    newcomer.kill().await;
    cluster.stop().await;
}

/// Listens in place of a node that is down, and closes connections until the other nodes have tried several times.
async fn refuse_hello_calls(absent: &Host) {
    let listener = loop {
        // A node that was just killed may still hold its port.
        match tokio::net::TcpListener::bind(&absent.config.peer_listen).await {
            Ok(listener) => break listener,
            Err(_) => tokio::task::yield_now().await,
        }
    };
    for _ in 0..8 {
        tokio::time::timeout(TIMEOUT, listener.accept()).await.expect("another hello call").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_waits_for_all_listed_nodes() {
    let mut cluster = Cluster::configure(3, |_| ());
    cluster.host(1).start().await;
    cluster.host(2).start().await;
    // Two of three nodes are up. Several rounds of hello calls later there is still no cluster.
    refuse_hello_calls(cluster.host(3)).await;
    assert!(cluster.running().all(|(_, replica)| replica.cluster_id().is_none()));
    cluster.host(3).start().await;
    cluster.leader().await;
    let ids: Vec<_> = cluster.running().map(|(_, replica)| replica.cluster_id()).collect();
    assert!(ids[0].is_some() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_wiped_nodes_never_form_a_second_cluster() {
    let mut cluster = Cluster::start(3).await;
    put_on(cluster.replica(cluster.leader().await), "precious").await;
    for id in [1, 2] {
        cluster.host(id).kill().await;
        cluster.host(id).disk = campanile_store::engine::MemDisk::new();
        cluster.host(id).start().await;
    }
    // Node 3 has the data. With it up, and then with it down, the empty ones only wait.
    let refused = |id| cluster.replica(id).metrics().peer_calls_refused.get();
    wait_until("node 3 has asked both for votes several times", || refused(1).min(refused(2)) >= 3).await;
    cluster.host(3).kill().await;
    refuse_hello_calls(cluster.host(3)).await;
    for id in [1, 2] {
        let replica = cluster.replica(id);
        assert_eq!((replica.cluster_id(), replica.status().term), (None, 0), "node {id} takes part in nothing");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_to_start_with_data_of_another_node_or_cluster() {
    let mut cluster = Cluster::start(1).await;
    put_on(cluster.replica(1), "x").await;
    cluster.host(1).kill().await;
    let disk = cluster.host(1).disk.clone();

    let addresses: BTreeMap<_, _> = free_addresses(2);
    let mut other = host(2, &addresses);
    other.disk = disk.clone();
    let refused = start_error(&other).await;
    assert!(matches!(refused, StartError::OtherNode { found: NodeId(1), configured: NodeId(2) }), "{refused}");
    // Only the log belongs to another node.
    let attached = disk.attach();
    let identity = attached.read_file("node.json").unwrap().unwrap();
    let other_identity = String::from_utf8_lossy(&identity).replace("\"node\":1", "\"node\":2");
    attached.write_file("node.json", other_identity.as_bytes()).unwrap();
    let refused = start_error(&other).await;
    assert!(matches!(refused, StartError::OtherLog { found: NodeId(1), configured: NodeId(2) }), "{refused}");
    disk.attach().write_file("node.json", &identity).unwrap();

    // The same disk among nodes of another cluster.
    let mut others = Cluster::start(1).await;
    let theirs = others.host(1).config.peer_listen.clone();
    let mut ours = cluster.hosts.remove(&1).unwrap();
    ours.config.cluster.insert(NodeId(2), theirs.clone());
    // That node has id 1, so it must be listed under that id.
    ours.config.cluster.remove(&NodeId(2));
    let mut lost = host(3, &BTreeMap::from([(NodeId(1), theirs), (NodeId(3), addresses[&NodeId(2)].clone())]));
    lost.config.join = true;
    lost.start().await;
    wait_until("it knows its cluster", || lost.replica().cluster_id().is_some()).await;
    lost.kill().await;
    others.host(1).kill().await;
    others.host(1).disk = disk;
    others.host(1).start().await;
    let refused = start_error(&lost).await;
    assert!(matches!(refused, StartError::OtherCluster { peer: NodeId(1), .. }), "{refused}");
    others.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_went_back_is_refused_also_without_the_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let copy = cluster.host(follower).disk.copy();
    put_on(cluster.replica(leader), "after-the-copy").await;
    let has_acknowledged = || cluster.replica(leader).status().nodes.iter().all(|node| node.lag == Some(0));
    wait_until("all nodes have acknowledged the write", has_acknowledged).await;
    cluster.host(follower).kill().await;
    cluster.host(follower).disk.go_back_to(&copy);
    let refused = start_error(cluster.host(follower)).await;
    assert!(matches!(refused, StartError::LogReverted { .. }), "{refused}");

    cluster.host(leader).kill().await;
    assert_eq!(start_error(cluster.host(follower)).await.to_string(), refused.to_string());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_blocks_a_start_only_without_a_majority() {
    let mut cluster = Cluster::start(3).await;
    let ours = cluster.replica(2).cluster_id();
    let founder = cluster.host(1);
    founder.kill().await;
    founder.disk = campanile_store::engine::MemDisk::new();
    founder.config.cluster.retain(|node, _| node.0 == 1);
    founder.start().await;
    wait_until("it is called by its old cluster", || cluster.replica(1).status().foreign_caller == ours).await;
    let names_the_cause = || {
        let error = cluster.replica(2).status().nodes.swap_remove(0).probe.connect_error;
        error.is_some_and(|error| error.contains("another cluster"))
    };
    wait_until("a probe finds the second cluster", names_the_cause).await;

    cluster.host(2).kill().await;
    cluster.host(2).start().await;
    cluster.host(2).kill().await;
    cluster.host(3).kill().await;
    let refused = start_error(cluster.host(2)).await;
    assert!(matches!(refused, StartError::OtherCluster { peer: NodeId(1), .. }), "{refused}");
    // Members that start together find each other.
    futures::future::join_all(cluster.hosts.values_mut().skip(1).map(Host::start)).await;
    cluster.host(3).kill().await;
    cluster.host(2).kill().await;
    cluster.host(1).kill().await;
    cluster.host(2).start().await;
    cluster.stop().await;
}

async fn start_error(host: &Host) -> StartError {
    let started = campanile_raft::Replica::start(
        host.config.clone(),
        host.disk.attach(),
        std::sync::Arc::new(PrepareManual),
        host.clock.clone(),
    );
    let Err(error) = started.await else { panic!("node {} started unexpectedly", host.id) };
    // The process ends with its refusal, which closes the databases.
    host.disk.power_off();
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_soon_records_that_it_has_a_log() {
    let cluster = Cluster::start(1).await;
    put_on(cluster.replica(1), "first").await;
    let disk = cluster.hosts[&1].disk.attach();
    let is_recorded = || {
        let file = disk.read_file("node.json").unwrap().expect("a node in a cluster has an identity file");
        let file = String::from_utf8_lossy(&file).into_owned();
        file.contains("\"log_until\":") && !file.contains("\"log_until\":null")
    };
    let soon =
        tokio::time::timeout(Duration::from_secs(5), wait_until("the identity file records the log", is_recorded));
    soon.await.expect("a node that is killed now and loses its log must not start as empty");
    cluster.stop().await;
}
