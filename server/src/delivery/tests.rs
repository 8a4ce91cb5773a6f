//! Tests of the dispatcher against a single node: which attempts it queues, sends and abandons.

use campanile_model::{
    Command, HttpTarget, Json, Millis, Outcome, Quota, Reply, RunContext, RunSource, ShardId, StartRun, Target,
};
use campanile_store::Effects;

use super::*;
use crate::testing::{OneNode, vault_keys, webhook};

fn dispatcher(node: &OneNode) -> Dispatcher {
    let config = DispatcherConfig {
        spans: None,
        node: NodeId(1),
        weight: Arc::new(100.into()),
        connections: 9,
        connections_per_host: 9,
        max_open_connections: usize::MAX,
        webhook_secret: None,
        api: None,
        networks: Networks::default(),
        egress: Egress::default(),
        vault: Vault::default(),
        tick: Duration::from_millis(100),
    };
    Dispatcher::new(config, node.replica.clone(), node.clock.clone(), Arc::default(), seam::rng())
}

/// Pops the next attempt.
fn next(dispatcher: &mut Dispatcher) -> (Destination, Attempt) {
    let (destination, waiting) = dispatcher.queues.pop().expect("an attempt is queued");
    (destination, dispatcher.load_attempt(waiting).unwrap().expect("the attempt has not ended"))
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_share_is_proportional_to_owned_shards() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let mut runs = Vec::new();
    for _ in 0..8 {
        runs.push(node.run(node.trigger("a").await));
    }
    let quota = Quota { webhooks_in_flight: Some(4), ..Quota::default() };
    node.write(Command::SetQuota { namespace: "default".into(), quota }).await;
    node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
    for (moved, expected) in [(0, 4), (ShardId::COUNT / 2, 2), (ShardId::COUNT - 1, 1)] {
        let shards = (0..moved).map(|shard| (ShardId(shard), NodeId(2))).collect();
        node.write(Command::MoveShards { shards }).await;
        let mut dispatcher = dispatcher(&node);
        dispatcher.refresh_quotas().unwrap();
        dispatcher.queue(runs.clone()).unwrap();
        let sent = std::iter::from_fn(|| dispatcher.queues.pop()).count();
        assert_eq!(sent, expected, "another node owns {moved} shards");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_is_queued_once_and_ended_only_by_its_token() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.run(node.trigger("a").await);
    let mut dispatcher = dispatcher(&node);
    for _ in 0..2 {
        dispatcher.queue(vec![run.clone()]).unwrap();
        assert_eq!(dispatcher.queues.queued(), 1);
    }
    let (destination, attempt) = next(&mut dispatcher);
    dispatcher.start(destination, attempt);
    let earlier = Token(run.token.0 - 1);
    dispatcher.finish(run.id, earlier);
    dispatcher.abandon(run.id, earlier);
    dispatcher.queue(vec![run.clone()]).unwrap();
    assert_eq!((dispatcher.in_flight.len(), dispatcher.queues.queued()), (1, 0), "it is in flight");
    dispatcher.finish(run.id, run.token);
    dispatcher.queue(vec![run.clone()]).unwrap();
    assert_eq!((dispatcher.in_flight.len(), dispatcher.queues.queued()), (0, 0), "it is being reported");
    let later = |by| Run { token: Token(run.token.0 + by), ..run.clone() };
    dispatcher.queue(vec![later(1)]).unwrap();
    assert_eq!((dispatcher.queues.queued(), dispatcher.queues.inconsistencies(0)), (1, 0), "another attempt is new");
    for by in [1, 2] {
        dispatcher.queue(vec![later(by)]).unwrap();
        let (destination, attempt) = next(&mut dispatcher);
        dispatcher.start(destination, attempt);
    }
    assert_eq!(
        (dispatcher.in_flight.len(), dispatcher.queues.inconsistencies(1)),
        (1, 0),
        "the latest attempt replaces the earlier one"
    );
    node.stop().await;
}

/// Passes these effects to the dispatcher, as those of one log entry.
fn send_effects(dispatcher: &mut Dispatcher, list: Vec<Effect>) {
    let effects = Effects { index: 1000, time: dispatcher.clock.now(), list };
    dispatcher.on_effects(EffectEvent::Effects(Arc::new(effects))).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn ended_or_fenced_attempts_are_dropped_with_their_reports() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.run(node.trigger("a").await);
    let ready = || Effect::AttemptReady { run: Box::new(run.clone()), task: None };
    let ended = |owner| Effect::RunEnded { run: run.id, token: run.token, owner: NodeId(owner) };
    let fenced = |node| Effect::NodeFenced { node: NodeId(node), fence: Token(0) };
    let serving = || {
        let mut dispatcher = dispatcher(&node);
        dispatcher.fence = Some(Token(0));
        dispatcher
    };
    for (then, is_sent) in [(ended(1), false), (ended(2), true), (fenced(1), false), (fenced(2), true)] {
        let mut dispatcher = serving();
        let description = format!("{then:?}");
        send_effects(&mut dispatcher, vec![ready(), then]);
        assert_eq!(dispatcher.queues.pop().is_some(), is_sent, "{description}");
    }
    let retried = Effect::RunTimerArmed { run: run.id, token: run.token, wake_at: run.fired_at };
    for end in [ended(2), retried] {
        let mut dispatcher = serving();
        dispatcher.reported.insert(run.id, run.token);
        send_effects(&mut dispatcher, vec![end]);
        assert!(dispatcher.reported.is_empty());
    }
    let mut dispatcher = serving();
    dispatcher.queue(vec![run.clone()]).unwrap();
    let (destination, attempt) = next(&mut dispatcher);
    dispatcher.start(destination, attempt);
    send_effects(&mut dispatcher, vec![ended(1)]);
    assert_eq!((dispatcher.in_flight.len(), dispatcher.queues.inconsistencies(0)), (0, 0));
    // One reported run has ended, and its effect was missed.
    dispatcher.reported = [(run.id, run.token), (RunId(5), Token(5))].into();
    dispatcher.start_reload();
    while dispatcher.has_more_to_read {
        dispatcher.reload_step().unwrap();
    }
    assert_eq!(dispatcher.reported, [(run.id, run.token)].into());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_of_an_earlier_incarnation_are_abandoned() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let mut dispatcher = dispatcher(&node);
    let up = |incarnation| Command::NodeUp { node: NodeId(1), incarnation, shards: Vec::new() };
    dispatcher.resync().unwrap();
    assert_eq!(dispatcher.fence, None, "another incarnation of the node is up");
    node.write(up(node.replica.incarnation())).await;
    dispatcher.resync().unwrap();
    assert!(dispatcher.fence.is_some());
    let mut sent = Vec::new();
    for incarnations in [vec![], vec![1, node.replica.incarnation()]] {
        for incarnation in incarnations {
            node.write(up(incarnation)).await;
        }
        let run = node.run(node.trigger("a").await);
        sent.push(run.id);
        dispatcher.queue(vec![run]).unwrap();
        let (destination, attempt) = next(&mut dispatcher);
        dispatcher.start(destination, attempt);
    }
    dispatcher.resync().unwrap();
    assert_eq!(dispatcher.in_flight.keys().copied().collect::<Vec<_>>(), sent[1..], "the first attempt is fenced");
    node.write(Command::NodeLost { node: NodeId(1), shards: Vec::new() }).await;
    dispatcher.resync().unwrap();
    assert_eq!((dispatcher.fence, dispatcher.in_flight.len(), dispatcher.queues.inconsistencies(0)), (None, 0, 0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_waits_for_shards_to_move_if_other_nodes_are_up() {
    let node = OneNode::start().await;
    let mut dispatcher = dispatcher(&node);
    assert!(!dispatcher.is_drained(), "draining has not started");
    dispatcher.drain().unwrap();
    assert!(dispatcher.is_drained(), "there is no other node");
    node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
    let before = node.clock.instant();
    dispatcher.drain().unwrap();
    let draining = dispatcher.draining.as_mut().expect("draining has started");
    assert!(draining.deadline >= before + SHARD_MOVE_TIMEOUT);
    draining.deadline += Duration::from_secs(3600);
    assert!(!dispatcher.is_drained());
    let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(2))).collect();
    node.write(Command::MoveShards { shards }).await;
    send_effects(&mut dispatcher, vec![Effect::ShardsMoved]);
    assert!(dispatcher.is_drained(), "without a lease, nothing is left to send");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_are_refreshed_periodically_and_strain_is_reported() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.run(node.trigger("a").await);
    let mut dispatcher = dispatcher(&node);
    let now = node.clock.instant();
    let hour = Duration::from_secs(3600);
    for (read_at, refreshes) in [(now + hour, false), (now - hour, true)] {
        dispatcher.quotas_read_at = Some(read_at);
        dispatcher.refresh_quotas().unwrap();
        assert_eq!(dispatcher.quotas_read_at != Some(read_at), refreshes);
    }
    for (due_at, connections, strained) in [(now + hour, 9, false), (now - hour, 9, true), (now + hour, 0, true)] {
        let bounds =
            QueueLimits { connections, connections_per_host: 9, queue: 9, queue_per_destination: 9, bytes: 999 };
        dispatcher.queues = HostQueues::new(bounds);
        dispatcher.queue(vec![run.clone()]).unwrap();
        dispatcher.report_capacity(due_at).unwrap();
        assert_eq!(
            node.replica.capacity(),
            Capacity { weight: 100, overloaded: strained },
            "{connections} connections"
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_has_the_runs_payload_and_remaining_deadline() {
    let node = OneNode::start().await;
    node.put("a", TaskSpec { deadline: Some(Millis::from_secs(30)), ..webhook(Vec::new()) }).await;
    let payload = Some(Json::from_value(&"given".into()));
    let namespace = "default".into();
    let what = RunSource::Task("a".into());
    let carried = RunContext::default();
    let start = StartRun { namespace, what, payload: payload.clone(), carried, idempotency: None, options: None };
    let reply = node.write(Command::StartRun(Box::new(start))).await;
    let Reply::Run(started) = reply else { panic!("{reply:?}") };
    node.clock.shift(10_000);
    node.put("b", webhook(Vec::new())).await;
    let mut dispatcher = dispatcher(&node);
    let before = node.clock.instant();
    dispatcher.queue(vec![node.run(started.run)]).unwrap();
    let after = node.clock.instant();
    let (_, attempt) = next(&mut dispatcher);
    let ends_by = attempt.ends_by.expect("it has a deadline");
    let left = Duration::from_secs(20);
    assert!(before + left <= ends_by && ends_by <= after + left);
    assert_eq!(attempt.spec.payload, payload);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_queues_only_this_nodes_running_attempts() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
    // The first run is older than the fence, and the last belongs to another node.
    let [_, owned, retrying] = [node.trigger("a").await, node.trigger("a").await, node.trigger("a").await];
    node.end(retrying, Outcome::Retry { after: Millis::from_secs(9), timed_out: false }).await;
    let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(2))).collect();
    node.write(Command::MoveShards { shards }).await;
    node.trigger("a").await;
    let mut dispatcher = dispatcher(&node);
    dispatcher.fence = Some(node.run(owned).token);
    dispatcher.start_reload();
    while dispatcher.has_more_to_read {
        dispatcher.reload_step().unwrap();
    }
    let taken = std::iter::from_fn(|| dispatcher.queues.pop()).map(|(_, waiting)| waiting.run);
    assert_eq!(taken.collect::<Vec<_>>(), [owned]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn effects_queue_only_this_incarnations_attempts() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.run(node.trigger("a").await);
    let before = Some(Token(run.token.0 - 1));
    let after = Some(Token(run.token.0 + 1));
    for (fence, owner, queued) in [(before, 1, 1), (after, 1, 0), (before, 2, 0), (None, 1, 0)] {
        let mut dispatcher = dispatcher(&node);
        dispatcher.fence = fence;
        let ready = Effect::AttemptReady { run: Box::new(Run { owner: NodeId(owner), ..run.clone() }), task: None };
        let effects = Effects { index: 1000, time: run.fired_at, list: vec![ready] };
        dispatcher.on_effects(EffectEvent::Effects(Arc::new(effects))).unwrap();
        assert_eq!((dispatcher.queues.queued(), dispatcher.seen_index), (queued, 1000), "{fence:?}, node {owner}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_attempts_are_reloaded_after_key_rotation() {
    let node = OneNode::start().await;
    let mut dispatcher = dispatcher(&node);
    let vault = dispatcher.config.vault.clone();
    vault.replace(vault_keys("a", &[("a", 1)])).unwrap();
    dispatcher.key_generation = vault.generation();
    dispatcher.fence = Some(Token(0));
    let old = vault.seal("hush");
    let http = HttpTarget { signing_secret: Some(old.clone()), ..HttpTarget::new("http://127.0.0.1:9/") };
    let task = node.put("a", TaskSpec::plain(Vec::new(), Target::Http(http))).await;
    dispatcher.queue(vec![node.run(node.trigger("a").await)]).unwrap();
    vault.replace(vault_keys("b", &[("a", 1), ("b", 2)])).unwrap();
    let new = vault.seal("hush");
    node.write(Command::SealTask { task, version: 1, sealed: vec![(old, new.clone())] }).await;
    vault.replace(vault_keys("b", &[("b", 2)])).unwrap();
    dispatcher.send().unwrap();
    while dispatcher.has_more_to_read {
        dispatcher.reload_step().unwrap();
    }
    let (_, attempt) = next(&mut dispatcher);
    let secrets = attempt.spec.receivers().into_iter().flatten().map(|http| http.signing_secret.clone());
    assert_eq!(secrets.collect::<Vec<_>>(), [Some(new)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn spilled_attempts_are_reloaded_and_sent_once() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let elsewhere = Target::Http(HttpTarget::new("http://127.0.0.1:8/"));
    node.put("b", TaskSpec::plain(Vec::new(), elsewhere)).await;
    let mut runs = Vec::new();
    for name in ["a", "b", "a", "a", "b", "a", "a", "b", "b"] {
        runs.push(node.run(node.trigger(name).await));
    }
    let mut dispatcher = dispatcher(&node);
    let bounds =
        QueueLimits { connections: 99, connections_per_host: 99, queue: 99, queue_per_destination: 2, bytes: 999 };
    dispatcher.queues = HostQueues::new(bounds);
    dispatcher.fence = Some(Token(0));
    dispatcher.queue(runs.clone()).unwrap();
    assert_eq!(dispatcher.queues.queued(), 4, "two for each receiver");
    let mut sent = Vec::new();
    while let Some((_, waiting)) = dispatcher.queues.pop() {
        sent.push(waiting.run);
        dispatcher.has_more_to_read = false;
        dispatcher.send().unwrap();
        assert_eq!(dispatcher.has_more_to_read, dispatcher.queues.needs_refill());
        dispatcher.reload_step().unwrap();
    }
    assert!(!dispatcher.queues.has_spilled());
    sent.sort_unstable();
    assert_eq!(sent, runs.iter().map(|run| run.id).collect::<Vec<_>>());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_definition_is_read_when_the_attempt_is_popped() {
    let node = OneNode::start().await;
    let payload = Some(Json::from_value(&"given".into()));
    node.put("a", TaskSpec { payload: payload.clone(), ..webhook(Vec::new()) }).await;
    let [ended, first, second] = [node.trigger("a").await, node.trigger("a").await, node.trigger("a").await];
    let mut dispatcher = dispatcher(&node);
    let bounds = QueueLimits { connections: 9, connections_per_host: 9, queue: 9, queue_per_destination: 9, bytes: 0 };
    dispatcher.queues = HostQueues::new(bounds);
    dispatcher.fence = Some(Token(0));
    dispatcher.queue([ended, first, second].map(|run| node.run(run)).into()).unwrap();
    node.end(ended, Outcome::Succeeded).await;
    let (destination, waiting) = dispatcher.queues.pop().expect("no effect has announced the end");
    assert!(dispatcher.load_attempt(waiting).unwrap().is_none());
    dispatcher.queues.release(&destination);
    let (destination, attempt) = next(&mut dispatcher);
    assert_eq!((attempt.run.id, &attempt.spec.payload), (first, &payload));
    dispatcher.start(destination, attempt);
    node.replica.peer_statuses();
    node.replica.grant_leases([(NodeId(1), node.replica.incarnation())].into(), 0);
    dispatcher.send().unwrap();
    assert_eq!(dispatcher.in_flight.keys().copied().collect::<Vec<_>>(), [first, second]);
    node.stop().await;
}

/// Reloads until nothing is left to read, and returns the queued runs, sorted.
fn read_to_end(dispatcher: &mut Dispatcher) -> Vec<RunId> {
    // Bounded, so that a reload that never advances fails instead of hanging.
    for _ in 0..99 {
        if dispatcher.has_more_to_read {
            dispatcher.reload_step().unwrap();
        }
    }
    assert!(!dispatcher.has_more_to_read);
    let taken = std::iter::from_fn(|| dispatcher.queues.pop()).map(|(_, waiting)| waiting.run);
    let mut taken: Vec<RunId> = taken.collect();
    taken.sort_unstable();
    taken
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_reads_every_page() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let elsewhere = Target::Http(HttpTarget::new("http://127.0.0.1:8/"));
    node.put("b", TaskSpec::plain(Vec::new(), elsewhere)).await;
    let mut runs = Vec::new();
    for name in ["b", "a", "b", "a", "b"] {
        runs.push(node.trigger(name).await);
    }
    let reported = (runs[4], node.run(runs[4]).token);
    let destination = Destination { namespace: "default".into(), host: "127.0.0.1:8".into() };
    for page_size in [1, 2, 5, 9] {
        let serving = || {
            let mut dispatcher = dispatcher(&node);
            dispatcher.page_size = page_size;
            dispatcher.fence = Some(Token(0));
            dispatcher
        };
        let mut dispatcher = serving();
        dispatcher.reported = [reported, (RunId(5), Token(5))].into();
        dispatcher.start_reload();
        assert_eq!(read_to_end(&mut dispatcher), runs[..4], "page size {page_size}");
        assert_eq!(
            dispatcher.reported,
            [reported].into(),
            "the reported run is on the last page: page size {page_size}"
        );
        // Refill one destination, from its first spilled run.
        let mut dispatcher = serving();
        dispatcher.queues.spill(&destination, runs[2]);
        dispatcher.has_more_to_read = true;
        assert_eq!(read_to_end(&mut dispatcher), [runs[2], runs[4]], "page size {page_size}");
        assert!(!dispatcher.queues.has_spilled());
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_record_delivery_lateness_and_outcomes() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.run(node.trigger("a").await);
    node.clock.shift(1500);
    let mut dispatcher = dispatcher(&node);
    dispatcher.fence = Some(Token(0));
    let metrics = dispatcher.metrics.clone();
    let gauges = || (metrics.attempts_queued.get(), metrics.attempts_in_flight.get());
    for number in [1u32, 2] {
        let token = Token(run.token.0 + u64::from(number));
        dispatcher.queue(vec![Run { attempt: number, token, ..run.clone() }]).unwrap();
        dispatcher.send().unwrap();
        assert_eq!(gauges(), (1, 0));
        let (destination, attempt) = next(&mut dispatcher);
        dispatcher.start(destination, attempt);
        dispatcher.send().unwrap();
        assert_eq!(gauges(), (0, 1));
        assert_eq!(dispatcher.ended_inbox.recv().await, Some((run.id, token)));
        dispatcher.finish(run.id, token);
    }
    let text = metrics.render(&campanile_raft::metrics::Metrics::default(), &[]);
    for line in [
        "campanile_delivery_lateness_seconds_sum 1.5\n",
        "campanile_delivery_lateness_seconds_count 1\n",
        "campanile_attempts_total{result=\"will_retry\"} 2\n",
    ] {
        assert!(text.contains(line), "{line}{text}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_node_sends_its_attempts_after_its_shards_move() {
    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    node.replica.peer_statuses();
    node.replica.grant_leases([(NodeId(1), node.replica.incarnation())].into(), 0);
    // The attempt is queued in memory, spilled to the tables, or not loaded yet.
    let setups: [fn(&mut Dispatcher, &Run); 3] = [
        |dispatcher, run| dispatcher.queue(vec![run.clone()]).unwrap(),
        |dispatcher, run| {
            let destination = Destination { namespace: "default".into(), host: "127.0.0.1:9".into() };
            dispatcher.queues.spill(&destination, run.id);
        },
        |dispatcher, _| dispatcher.start_reload(),
    ];
    for (number, set_up) in setups.into_iter().enumerate() {
        let run = node.run(node.trigger("a").await);
        let mut dispatcher = dispatcher(&node);
        dispatcher.fence = Some(Token(0));
        let until = node.clock.instant() + Duration::from_secs(3600);
        dispatcher.draining = Some(Draining { owns_shards: false, deadline: until });
        assert!(dispatcher.may_deliver() && dispatcher.is_drained(), "the dispatcher has no attempts: {number}");
        set_up(&mut dispatcher, &run);
        assert!(!dispatcher.is_drained(), "{number}");
        for (owns_shards, sent) in [(true, 0), (false, 1)] {
            dispatcher.draining = Some(Draining { owns_shards, deadline: until });
            for _ in 0..3 {
                dispatcher.send().unwrap();
                if dispatcher.has_more_to_read {
                    dispatcher.reload_step().unwrap();
                }
            }
            assert_eq!(dispatcher.in_flight.len(), sent, "{number}");
            assert!(!dispatcher.is_drained(), "{number}");
        }
        let (ended, token) = dispatcher.ended_inbox.recv().await.expect("it ends");
        dispatcher.finish(ended, token);
        assert!(dispatcher.is_drained(), "{number}");
        dispatcher.reports.close().await;
    }
    node.stop().await;
}
