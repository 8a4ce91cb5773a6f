//! Tests the rules of a node's own handlers, and what the node tells its host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use campanile::client::{Client, Condition};
use campanile::model::api::RunView;
use campanile::model::{Delivery, Durable, HandlerTarget, Millis, RunId, RunState, Target, TaskSpec};
use campanile::{HandlerContext, HandlerError, Node, Wait, testing};
use serde_json::json;

use crate::support::{start, until, with_timeout};

async fn trigger(client: &Client, name: &str, change: impl FnOnce(&mut TaskSpec)) -> RunId {
    let mut spec = TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new(name)));
    change(&mut spec);
    client.put_task(name, &spec, Condition::None).await.unwrap();
    client.trigger_task(name, None).await.unwrap().run
}

async fn ended(client: &Client, run: RunId) -> RunView {
    with_timeout(client.wait_for_end(run)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn work_that_is_done_or_refused_is_not_repeated() {
    let (node, _data) = start(Node::builder()).await;
    node.handler("odd", async |_, ()| Ok(BTreeMap::from([((1, 2), 3)])));
    node.handler("late", async |mut context: HandlerContext, ()| {
        context.cancelled().await;
        Err::<(), _>(HandlerError::Refused("no such order".into()))
    });
    let client = node.client();
    for (name, error) in [("odd", "no JSON form"), ("late", "no such order")] {
        let run = ended(&client, trigger(&client, name, |spec| spec.timeout = Millis(1000)).await).await;
        assert_eq!((run.state, run.attempt), (RunState::Failed, 1));
        assert!(run.attempts[0].error.contains(error), "{run:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_releases_its_run_at_a_shutdown_unless_it_is_at_most_once() {
    let (node, data) = start(Node::builder()).await;
    let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
    node.handler("long", move |mut context: HandlerContext, ()| {
        sender.send(()).unwrap();
        async move {
            context.cancelled().await;
            Err::<(), _>(context.release(Duration::ZERO))
        }
    });
    let mut runs = Vec::new();
    for delivery in [Delivery::AtLeastOnce, Delivery::AtMostOnce] {
        runs.push(
            trigger(&node.client(), "long", |spec| {
                spec.delivery = delivery;
                spec.retry.max_attempts = 1;
            })
            .await,
        );
        with_timeout(started.recv()).await;
    }
    node.shutdown(Duration::from_secs(6)).await.unwrap();
    let node = Node::builder().data(data.path()).handler("long", async |_, ()| Ok(())).start().await.unwrap();
    for (run, state) in runs.into_iter().zip([RunState::Succeeded, RunState::Failed]) {
        assert_eq!(ended(&node.client(), run).await.state, state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_with_few_slots_leaves_room_for_others() {
    let (node, _data) = start(Node::builder().handler_slots(3).slots_for("bulk", 2)).await;
    let client = node.client();
    let leased = async |name| client.get_queue(&format!("@handler.{name}")).await.unwrap().leased;
    for (name, slots) in [("bulk", 2), ("other", 1)] {
        node.handler(name, |_, ()| std::future::pending::<Result<(), HandlerError>>());
        for _ in 0..5 {
            trigger(&client, name, |spec| spec.timeout = Millis::from_mins(5)).await;
        }
        until(async || leased(name).await >= slots).await;
    }
    assert_eq!([leased("bulk").await, leased("other").await], [2, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_task_is_written_or_warns() {
    let to = tempfile::tempdir().unwrap();
    let spec: TaskSpec = serde_json::from_str(&json!({"target": {"backup": {"to": to.path()}}}).to_string()).unwrap();
    let put = async |node: &Node| node.client().put_task("backup", &spec, Condition::None).await.unwrap().warnings;
    let (node, _data) = start(Node::builder().configure(|config| config.backups = None)).await;
    until(async || put(&node).await.iter().any(|warning| warning.code == "no_backup_node")).await;
    let (node, _data) = start(Node::builder()).await;
    assert_eq!(put(&node).await, []);
    let run = node.client().trigger_task("backup", None).await.unwrap().run;
    assert_eq!(ended(&node.client(), run).await.state, RunState::Succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn ready_fails_for_a_node_that_has_lost_its_data() {
    let cluster = campanile::testing::cluster(1).await;
    let peer = cluster.client().cluster().await.unwrap().nodes.remove(0).peer;
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).id(2).peers([(1, peer.as_str()), (2, "127.0.0.1:0")]).start().await;
    let error = with_timeout(node.unwrap().ready()).await.unwrap_err();
    assert!(error.to_string().contains("this data directory is empty"), "{error}");
}

#[tokio::test]
async fn a_span_names_the_attempt_and_a_drop_logs_no_error() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(log.reopen().unwrap())).finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let (node, data) = start(Node::builder()).await;
    node.handler("traced", async |_, ()| {
        tracing::info!("in the handler");
        Ok(())
    });
    let run = ended(&node.client(), trigger(&node.client(), "traced", |_| ()).await).await.id;
    drop(node);
    // The directory is free once all components have ended.
    until(async || Node::builder().data(data.path()).start().await.is_ok()).await;
    let text = std::fs::read_to_string(log.path()).unwrap();
    assert!(text.contains(&format!("attempt{{task=\"traced\" run={run} attempt=1}}")), "{text}");
    assert!(!text.contains("ended unexpectedly"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_old_code_leaves_a_function_to_another() {
    let cluster = testing::cluster(3).await;
    let claims = Arc::new(AtomicU32::new(0));
    cluster.durable_handler("fulfil", &[], move |context: HandlerContext, ()| {
        let is_old_code = claims.fetch_add(1, Ordering::Relaxed) == 1;
        async move {
            if !is_old_code {
                context.steps().run("appended", (), async |(), _| Ok::<_, HandlerError>(())).await?;
                context.steps().wait::<()>("approve", Wait::new()).await?;
            }
            Ok(())
        }
    });
    let client = cluster.client();
    let run = trigger(&client, "fulfil", |spec| {
        spec.durable = Some(Durable::default());
        spec.retry.max_attempts = 1;
    })
    .await;
    until(async || client.get_run(run).await.unwrap().retry_at.is_some()).await;
    client.signal_step(run, "approve", None).await.unwrap();
    assert_eq!(ended(&client, run).await.state, RunState::Succeeded);
}
