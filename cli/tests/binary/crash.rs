//! Faults that a cluster of real processes must survive: no occurrence is lost, duplicated or early, and every ledger
//! balances. The tests compute the expected occurrences from what they submitted, and never ask the cluster for them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use campanile_bench::check::{Expectation, Expected, Verdict, check_history, redelivered_runs};
use campanile_bench::cluster::{ClusterOptions, NodeNetwork, ProcessCluster};
use campanile_bench::committed::{self, RunDetail};
use campanile_bench::exposition::Exposition;
use campanile_bench::receiver::{Behaviour, Receiver};
use campanile_bench::settle;
use campanile_client::{Client, Condition, DeleteTask, LedgerQuery, NamedTask};
use campanile_model::api::BatchLine;
use campanile_model::{
    CatchUp, CatchUpPolicy, HttpTarget, Millis, NodeId, OccurrenceId, Origin, Schedule, Target, TaskId, TaskSpec,
    Timestamp,
};
use tokio::sync::Mutex;
use tokio::time::sleep;

/// Runs one cluster at a time, because three nodes and a receiver fill two cores.
static MACHINE: LazyLock<Mutex<()>> = LazyLock::new(Mutex::default);

const TIMEOUT: Duration = Duration::from_secs(30);

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Timestamp::from_millis(since.as_millis() as i64)
}

async fn sleep_until(instant: Timestamp) {
    sleep(instant.since(now()).to_std()).await;
}

fn webhook_task(receiver: &Receiver, schedule: Schedule) -> TaskSpec {
    TaskSpec::new(vec![schedule], Target::Http(HttpTarget::new(receiver.url())))
}

/// A cluster, a webhook receiver, and the expected occurrences.
struct Fixture {
    cluster: ProcessCluster,
    client: Client,
    receiver: Receiver,
    expected: Expected,
    tasks: Vec<TaskId>,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    async fn start_with(serve_args: &[&str]) -> Self {
        let mut options = ClusterOptions::new(env!("CARGO_BIN_EXE_campanile"));
        options.serve_args = serve_args.iter().map(|arg| String::from(*arg)).collect();
        let cluster = ProcessCluster::start(options).await.unwrap();
        let client = cluster.client().unwrap();
        let receiver = Receiver::start().unwrap();
        Self { cluster, client, receiver, expected: Expected::default(), tasks: Vec::new() }
    }

    /// Submits `count` one-time tasks, evenly spaced over the span `over` that starts at `from`.
    async fn submit_one_shots(&mut self, count: i64, from: Timestamp, over: Millis) {
        let instants = (0..count).map(|n| from.saturating_add(Millis(over.0 * n as u64 / count as u64)));
        let instants: Vec<Timestamp> = instants.collect();
        let tasks: Vec<NamedTask> = instants
            .iter()
            .map(|at| {
                let spec = webhook_task(&self.receiver, Schedule::At(*at));
                NamedTask { name: None, state: None, decided_until: None, spec }
            })
            .collect();
        let lines = self.client.create_batch(&tasks, None).await.unwrap();
        assert_eq!(lines.len(), tasks.len());
        for (line, at) in lines.iter().zip(instants) {
            let BatchLine::Written { task, .. } = line else { panic!("{line:?}") };
            self.expect(task.id, at, Expectation::Fire);
        }
    }

    fn expect(&mut self, task: TaskId, scheduled_at: Timestamp, duty: Expectation) {
        self.expected.insert(OccurrenceId { task, scheduled_at, origin: Origin::Schedule }, duty);
        if self.tasks.last() != Some(&task) {
            self.tasks.push(task);
        }
    }

    async fn leader(&self) -> NodeId {
        self.cluster.leader(TIMEOUT).await.unwrap()
    }

    async fn follower(&self) -> NodeId {
        let leader = self.leader().await;
        self.cluster.ids().into_iter().find(|id| *id != leader).unwrap()
    }

    /// Waits until every expected webhook has arrived and every run has ended, then checks the guarantees. Panics if
    /// one is violated.
    async fn settle(&self) -> Verdict {
        let expected_count = self.expected.must_fire();
        assert!(
            self.receiver.wait_occurrences(expected_count, Duration::from_secs(60)).await,
            "{:?} arrived of {expected_count}",
            self.receiver.counts()
        );
        settle::runs_ended(&self.cluster, TIMEOUT).await.unwrap();
        let received = self.receiver.received();
        let runs_to_read = RunDetail::Only(redelivered_runs(&received));
        let committed = committed::read(&self.client, &self.tasks, &runs_to_read).await.unwrap();
        let verdict = check_history(&self.expected, &committed, &received);
        assert!(verdict.passed(), "{verdict}");
        println!("{verdict}");
        verdict
    }

    /// Waits until all nodes have the same state digest.
    async fn converge(&self) {
        let deadline = std::time::Instant::now() + TIMEOUT;
        loop {
            let mut digests = Vec::new();
            for id in self.cluster.ids() {
                digests.push(self.cluster.node(id).client.digest().await.ok());
            }
            if digests.iter().all(|digest| digest.is_some() && *digest == digests[0]) {
                return;
            }
            assert!(std::time::Instant::now() < deadline, "the nodes did not converge: {digests:?}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_killed_while_a_thousand_come_due() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let from = now().saturating_add(Millis::from_secs(2));
    fixture.submit_one_shots(1000, from, Millis::from_secs(10)).await;
    sleep_until(from.saturating_add(Millis::from_secs(5))).await;
    let leader = fixture.leader().await;
    fixture.cluster.kill9(leader).unwrap();
    fixture.settle().await;
    fixture.cluster.restart(leader, TIMEOUT).await.unwrap();
    fixture.converge().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_killed_and_brought_back() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let from = now().saturating_add(Millis::from_secs(2));
    fixture.submit_one_shots(600, from, Millis::from_secs(6)).await;
    sleep_until(from.saturating_add(Millis::from_secs(2))).await;
    let follower = fixture.follower().await;
    fixture.cluster.kill9(follower).unwrap();
    sleep_until(from.saturating_add(Millis::from_secs(4))).await;
    fixture.cluster.restart(follower, TIMEOUT).await.unwrap();
    fixture.settle().await;
    fixture.converge().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_three_killed_at_once() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let from = now().saturating_add(Millis::from_secs(2));
    fixture.submit_one_shots(600, from, Millis::from_secs(6)).await;
    sleep_until(from.saturating_add(Millis::from_secs(3))).await;
    for id in fixture.cluster.ids() {
        fixture.cluster.kill9(id).unwrap();
    }
    for id in fixture.cluster.ids() {
        fixture.cluster.spawn(id).unwrap();
    }
    fixture.cluster.wait_all_ready(TIMEOUT).await.unwrap();
    fixture.settle().await;
    fixture.converge().await;
}

/// After the outage, occurrences older than the catch-up grace follow each task's policy, and the ledger accounts for
/// every occurrence.
#[tokio::test(flavor = "multi_thread")]
async fn full_outage_follows_each_catch_up_policy() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let period = Millis::from_secs(2);
    let window = Millis::from_hours(1);
    let policies = [
        ("all", CatchUpPolicy::FireAll, window),
        ("once", CatchUpPolicy::FireOnce, window),
        ("skip", CatchUpPolicy::Skip, window),
        ("short", CatchUpPolicy::FireAll, Millis::from_secs(12)),
    ];
    let start_at = Timestamp::from_millis((now().as_millis() / 2000 + 2) * 2000);
    // There are eighteen occurrences, and the outage covers most of them.
    let end_at = start_at.saturating_add(Millis(period.0 * 18));
    let mut ids = BTreeMap::new();
    for (name, policy, window) in policies {
        let mut spec = webhook_task(&fixture.receiver, Schedule::Every(period));
        spec.catch_up = CatchUp { grace: Millis::from_secs(4), window, policy };
        spec.start_at = Some(start_at);
        spec.end_at = Some(end_at);
        let id = fixture.client.put_task(name, &spec, Condition::None).await.unwrap().id;
        ids.insert(name, id);
        let duty = if name == "all" { Expectation::Fire } else { Expectation::FireOrSkip };
        for n in 0..18 {
            fixture.expect(id, start_at.saturating_add(Millis(period.0 * n)), duty);
        }
    }
    let outage_begins = start_at.saturating_add(Millis(2800));
    let outage_ends = start_at.saturating_add(Millis(26_800));
    sleep_until(outage_begins).await;
    for id in fixture.cluster.ids() {
        fixture.cluster.kill9(id).unwrap();
    }
    sleep_until(outage_ends).await;
    for id in fixture.cluster.ids() {
        fixture.cluster.spawn(id).unwrap();
    }
    fixture.cluster.wait_all_ready(TIMEOUT).await.unwrap();
    sleep_until(end_at).await;
    let verdict = fixture.settle().await;
    let ledger = |name: &str| {
        let client = fixture.client.clone();
        let id = ids[name];
        async move { client.ledger(&id.to_string(), &LedgerQuery::default()).await.unwrap().tally }
    };
    let all = ledger("all").await;
    let once = ledger("once").await;
    let skip = ledger("skip").await;
    let short = ledger("short").await;
    for tally in [&all, &once, &skip, &short] {
        assert_eq!(tally.total(), 18, "{tally:?}");
    }
    assert_eq!(all.fired, 18, "{all:?}");
    assert!(once.coalesced >= 7 && once.policy_skip == 0, "{once:?}");
    assert!(skip.policy_skip >= 8 && skip.coalesced == 0, "{skip:?}");
    assert!(short.beyond_window >= 4 && short.fired >= 6, "{short:?}");
    assert_eq!(verdict.skipped, once.coalesced + skip.policy_skip + short.beyond_window);
    fixture.converge().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_follower_comes_back_as_a_new_node() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let from = now().saturating_add(Millis::from_secs(2));
    fixture.submit_one_shots(800, from, Millis::from_secs(8)).await;
    let follower = fixture.follower().await;
    fixture.cluster.kill9(follower).unwrap();
    fixture.cluster.wipe(follower).unwrap();
    // Under its old id, the node would be a voter that has forgotten its votes, so it must not take part.
    fixture.cluster.spawn(follower).unwrap();
    let exit = fixture.cluster.wait_exit(follower, TIMEOUT).await;
    if let Ok(status) = exit {
        assert!(!status.success());
    } else {
        assert!(fixture.cluster.node(follower).client.ready().await.is_err());
        fixture.cluster.kill9(follower).unwrap();
    }
    let joining = fixture.cluster.spawn_joining().unwrap();
    fixture.cluster.add(joining, TIMEOUT).await.unwrap();
    fixture.cluster.remove(follower).await.unwrap();
    fixture.settle().await;
    fixture.converge().await;
    let view = fixture.cluster.leader_view(TIMEOUT).await.unwrap();
    assert_eq!(view.nodes.len(), 3, "{:?}", view.nodes);
    assert!(view.nodes.iter().any(|node| node.id == joining));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_is_not_ready_before_it_is_marked_up() {
    let _machine = MACHINE.lock().await;
    let mut cluster = ProcessCluster::prepare(ClusterOptions::new(env!("CARGO_BIN_EXE_campanile"))).unwrap();
    let mut pollers = Vec::new();
    for id in cluster.ids() {
        cluster.spawn(id).unwrap();
        let client = cluster.node(id).client.clone();
        pollers.push(tokio::spawn(async move {
            // Poll without sleeping, because the window for the race is short.
            while client.ready().await.is_err() {}
            let view = client.cluster().await.unwrap();
            assert!(view.nodes.iter().any(|node| node.id == id && node.up), "{view:?}");
        }));
    }
    for poller in pollers {
        tokio::time::timeout(TIMEOUT, poller).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_wiped_nodes_form_no_second_cluster() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let before = fixture.cluster.leader_view(TIMEOUT).await.unwrap().cluster_id;
    let ids = fixture.cluster.ids();
    for id in &ids {
        fixture.cluster.kill9(*id).unwrap();
    }
    for id in &ids[..2] {
        fixture.cluster.wipe(*id).unwrap();
        fixture.cluster.spawn(*id).unwrap();
    }
    // First with the third node down, then with it up.
    for third in [false, true] {
        if third {
            fixture.cluster.spawn(ids[2]).unwrap();
        }
        sleep(Duration::from_secs(4)).await;
        for id in &ids[..2] {
            let node = fixture.cluster.node(*id);
            assert!(node.client.ready().await.is_err(), "node {id} serves after it was wiped");
            if let Ok(view) = node.client.cluster().await {
                assert_eq!((view.cluster_id.as_str(), view.leader), ("", None), "node {id}");
            }
        }
    }
    let third = fixture.cluster.node(ids[2]).client.cluster().await.unwrap();
    assert_eq!((third.cluster_id, third.leader), (before, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_another_cluster_or_node_is_refused() {
    let _machine = MACHINE.lock().await;
    let mut cluster_a = Fixture::start().await;
    let mut cluster_b = Fixture::start().await;
    let id = NodeId(2);
    let other = NodeId(3);
    cluster_a.cluster.kill9(id).unwrap();
    cluster_b.cluster.kill9(id).unwrap();
    cluster_b.cluster.kill9(other).unwrap();
    let swap = |from: &std::path::Path, to: &std::path::Path| {
        std::fs::remove_dir_all(to).unwrap();
        std::fs::rename(from, to).unwrap();
    };
    // Data of the same node of another cluster.
    swap(&cluster_b.cluster.node(id).data, &cluster_a.cluster.node(id).data);
    cluster_a.cluster.spawn(id).unwrap();
    let status = cluster_a.cluster.wait_exit(id, TIMEOUT).await.unwrap();
    assert!(!status.success());
    let log = cluster_a.cluster.node(id).log_tail();
    assert!(log.contains("cluster"), "{log}");
    // Data of another node.
    swap(&cluster_b.cluster.node(other).data, &cluster_a.cluster.node(id).data);
    cluster_a.cluster.spawn(id).unwrap();
    let status = cluster_a.cluster.wait_exit(id, TIMEOUT).await.unwrap();
    assert!(!status.success());
    let log = cluster_a.cluster.node(id).log_tail();
    assert!(log.contains("belongs to node 3"), "{log}");
}

/// Waits until a node's `node.json` records that the node has a log.
async fn wait_until_log_is_recorded(data: &std::path::Path) {
    let has_log = async {
        while std::fs::read_to_string(data.join("node.json")).unwrap().contains("\"log_until\":null") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, has_log).await.expect("node.json records the log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_lost_its_log_does_not_vote() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let id = NodeId(2);
    let data = fixture.cluster.node(id).data.clone();
    wait_until_log_is_recorded(&data).await;
    fixture.cluster.kill9(id).unwrap();
    std::fs::remove_dir_all(data.join("log")).unwrap();
    fixture.cluster.spawn(id).unwrap();
    let status = fixture.cluster.wait_exit(id, TIMEOUT).await.unwrap();
    assert!(!status.success());
    let log = fixture.cluster.node(id).log_tail();
    assert!(log.contains("had a log, and it is gone"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_with_a_truncated_log_does_not_vote() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let id = NodeId(2);
    wait_until_log_is_recorded(&fixture.cluster.node(id).data).await;
    let newest = loop {
        fixture.submit_one_shots(50, now().saturating_add(Millis::from_hours(1)), Millis::from_secs(1)).await;
        // A consistent read returns only once this node has the tasks.
        let client = Client::builder([fixture.cluster.node(id).api.as_str()]).build().unwrap();
        client.list_tasks(&Default::default()).await.unwrap();
        fixture.cluster.terminate(id).unwrap();
        fixture.cluster.wait_exit(id, TIMEOUT).await.unwrap();
        // RocksDB's latest writes are in its newest write-ahead log, unless it flushed them all at shutdown.
        let files =
            std::fs::read_dir(fixture.cluster.node(id).data.join("log")).unwrap().map(|file| file.unwrap().path());
        let newest = files.filter(|file| file.extension().is_some_and(|extension| extension == "log")).max().unwrap();
        if newest.metadata().unwrap().len() > 0 {
            break newest;
        }
        fixture.cluster.restart(id, TIMEOUT).await.unwrap();
    };
    std::fs::File::options().write(true).open(newest).unwrap().set_len(0).unwrap();
    fixture.cluster.spawn(id).unwrap();
    let status = fixture.cluster.wait_exit(id, TIMEOUT).await.unwrap();
    assert!(!status.success());
    let log = fixture.cluster.node(id).log_tail();
    // If the log was short, the truncated file may have held all of it.
    let is_refused = log.contains("log ended at entry") || log.contains("had a log, and it is gone");
    assert!(is_refused && !log.contains("ended unexpectedly"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_a_disk_does_not_vote() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let id = fixture.follower().await;
    let data = fixture.cluster.node(id).data.clone();
    let copy = data.with_extension("older");
    fixture.cluster.kill9(id).unwrap();
    let copied = std::process::Command::new("cp").arg("-r").args([&data, &copy]).status().unwrap();
    assert!(copied.success());
    fixture.cluster.restart(id, TIMEOUT).await.unwrap();
    fixture.submit_one_shots(50, now().saturating_add(Millis::from_hours(1)), Millis::from_secs(1)).await;
    // A consistent read returns only once this node has the tasks.
    let client = Client::builder([fixture.cluster.node(id).api.as_str()]).build().unwrap();
    client.list_tasks(&Default::default()).await.unwrap();
    fixture.cluster.kill9(id).unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    fixture.cluster.spawn(id).unwrap();
    let status = fixture.cluster.wait_exit(id, TIMEOUT).await.unwrap();
    assert!(!status.success());
    let log = fixture.cluster.node(id).log_tail();
    assert!(log.contains("has acknowledged entries up to") && !log.contains("ended unexpectedly"), "{log}");
}

/// Counts the deliveries that are retries.
fn later_attempts(fixture: &Fixture) -> usize {
    fixture.receiver.received().deliveries.iter().filter(|delivery| delivery.attempt > 1).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_hands_over_and_lets_attempts_finish() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    fixture.receiver.set_behaviour(Behaviour { delay: Duration::from_secs(8), ..Behaviour::default() });
    let from = now().saturating_add(Millis::from_secs(1));
    fixture.submit_one_shots(90, from, Millis::from_secs(1)).await;
    // Every webhook has arrived, and none has been answered yet.
    assert!(fixture.receiver.wait_occurrences(90, TIMEOUT).await);
    let leader = fixture.leader().await;
    fixture.cluster.terminate(leader).unwrap();
    // The node reports that it is shutting down, but keeps serving reads.
    let stopping = Client::builder([fixture.cluster.node(leader).api.as_str()]).retries(0).build().unwrap();
    let not_ready = async {
        loop {
            match stopping.ready().await {
                Ok(()) => sleep(Duration::from_millis(20)).await,
                Err(error) => return error,
            }
        }
    };
    let not_ready = tokio::time::timeout(TIMEOUT, not_ready).await.unwrap();
    assert_eq!(not_ready.code().map(ToString::to_string).as_deref(), Some("shutting_down"), "{not_ready}");
    assert_eq!(stopping.cluster().await.unwrap().nodes.len(), 3);
    // The other nodes take over all its shards, and deliver what comes due while it drains.
    fixture.submit_one_shots(60, now().saturating_add(Millis::from_secs(3)), Millis::from_secs(1)).await;
    let status = fixture.cluster.wait_exit(leader, Duration::from_secs(35)).await.unwrap();
    assert!(status.success(), "{status}: {}", fixture.cluster.node(leader).log_tail());
    let log = fixture.cluster.node(leader).log_tail();
    assert!(log.contains("leadership transferred"), "{log}");
    fixture.settle().await;
    assert_eq!(later_attempts(&fixture), 0, "no attempt was retried");
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_node_delivers_its_queued_attempts() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start_with(&["--http-connections-per-host", "10"]).await;
    fixture.receiver.set_behaviour(Behaviour { delay: Duration::from_secs(1), ..Behaviour::default() });
    // Two thirds of the attempts wait for a connection, a third of those on the node that stops.
    fixture.submit_one_shots(90, now().saturating_add(Millis::from_secs(1)), Millis(100)).await;
    assert!(fixture.receiver.wait_occurrences(30, TIMEOUT).await);
    let follower = fixture.follower().await;
    fixture.cluster.terminate(follower).unwrap();
    let status = fixture.cluster.wait_exit(follower, Duration::from_secs(35)).await.unwrap();
    assert!(status.success(), "{status}: {}", fixture.cluster.node(follower).log_tail());
    fixture.settle().await;
    assert_eq!(later_attempts(&fixture), 0, "no attempt was retried");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_of_unknown_outcome_is_safe_to_repeat() {
    let _machine = MACHINE.lock().await;
    let mut fixture = Fixture::start().await;
    let leader = fixture.leader().await;
    let others: Vec<NodeId> = fixture.cluster.ids().into_iter().filter(|id| *id != leader).collect();
    for id in &others {
        fixture.cluster.pause(*id).unwrap();
    }
    let spec = webhook_task(&fixture.receiver, Schedule::Every(Millis::from_hours(1)));
    let task = NamedTask { name: Some("once".into()), state: None, decided_until: None, spec };
    let api = [fixture.cluster.node(leader).api.as_str()];
    let alone = Client::builder(api).retries(0).attempt_timeout(Duration::from_secs(40)).build().unwrap();
    let error = alone.create_task(&task, Some("key-1")).await.unwrap_err();
    let code = error.code().unwrap_or_default().to_owned();
    assert!(["outcome_unknown", "no_leader"].contains(&code.as_str()), "{error}");
    assert!(error.is_retryable());
    for id in &others {
        fixture.cluster.cont(*id).unwrap();
    }
    fixture.cluster.wait_all_ready(TIMEOUT).await.unwrap();
    let first = fixture.client.create_task(&task, Some("key-1")).await.unwrap();
    let again = fixture.client.create_task(&task, Some("key-1")).await.unwrap();
    assert_eq!(first.id, again.id);
    fixture.client.delete_task("once", DeleteTask::default()).await.unwrap();
}

/// The connections are unauthenticated and send nothing.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_exhaust_file_descriptors() {
    let _machine = MACHINE.lock().await;
    // The hard limit on open files is low, and the node must raise its soft limit to reach it.
    let limited = "ulimit -Sn 64 && ulimit -Hn 256 && exec \"$@\"";
    let [.., high, low] = std::process::id().to_be_bytes();
    let place = NodeNetwork {
        address: Ipv4Addr::new(127, 77, high, low).into(),
        exec_prefix: ["sh", "-c", limited, "sh"].map(str::to_owned).into(),
    };
    let mut cluster = ProcessCluster::start(ClusterOptions {
        nodes: 1,
        networks: vec![place],
        serve_args: vec!["--snapshot-interval=1s".into()],
        ..ClusterOptions::new(env!("CARGO_BIN_EXE_campanile"))
    })
    .await
    .unwrap();
    let address = &cluster.node(NodeId(1)).api;
    let _silent: Vec<TcpStream> = (0..500).map(|_| TcpStream::connect(address).unwrap()).collect();
    // This is shorter than the timeout that closes idle connections.
    cluster.wait_ready(NodeId(1), Duration::from_secs(15)).await.unwrap();
    let client = cluster.client().unwrap();
    let snapshots = async || {
        let metrics = Exposition::new(client.metrics().await.unwrap());
        metrics.value("campanile_raft_snapshots_taken_total").unwrap()
    };
    // Each snapshot makes RocksDB open files.
    let before = snapshots().await;
    client.create_namespace("meanwhile").await.unwrap();
    let another = async {
        while snapshots().await <= before {
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, another).await.expect("the node takes a snapshot");
}
