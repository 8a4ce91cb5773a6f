//! Tests the outbox example, and how a host service starts, mounts and stops embedded nodes.

#[allow(dead_code, reason = "its main function")]
#[path = "../../examples/outbox.rs"]
mod outbox;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use campanile::client::{Client, Condition, TaskQuery};
use campanile::model::api::{AddNode, PutNamespace, Role};
use campanile::model::{
    Broadcast, Grant, HandlerTarget, Labels, Millis, NodeId, Quota, RunId, RunState, Schedule, Target, TaskSpec,
};
use campanile::{FileToken, FileTokens, HandlerContext, Listen, Node, NodeConfig, StartError, new_token};
use tokio::sync::mpsc::{self, UnboundedSender};
use tower::ServiceExt;

use crate::support::with_timeout;

const DRAIN: Duration = Duration::from_secs(10);

async fn send(router: &Router, method: &str, path: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
    let response = router.clone().oneshot(request).await.unwrap();
    let status = response.status();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn outbox_schedules_each_committed_row_once() {
    let data = tempfile::tempdir().unwrap();
    let (sender, mut reminders) = tokio::sync::mpsc::unbounded_channel();
    let remind = move |_, customer: String| {
        let sender = sender.clone();
        async move { sender.send(customer).map_err(|_| "the receiver was dropped".into()) }
    };
    let node = Node::builder().data(data.path().join("schedule")).handler("remind", remind).start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    let client = node.client();
    let open = || outbox::open(data.path().join("shop.db").to_str().unwrap()).unwrap();
    let mut database = open();
    let quota = Some(Quota { payload_bytes: Some(1000), ..Quota::default() });
    client.put_namespace("default", &PutNamespace { quota, ..PutNamespace::default() }).await.unwrap();

    let order = outbox::place_order(&mut database, "Ann", Millis(1)).unwrap();
    let row: (i64, String, String) =
        database.query_row("SELECT * FROM outbox", [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?))).unwrap();
    let reminder: TaskSpec = serde_json::from_str(&row.2).unwrap();
    assert!(matches!(reminder.schedules[..], [Schedule::At(_)]), "a delay would include the relay's lag: {}", row.2);
    // Rejected rows must not block the others.
    let [too_large, too_long] = [2 << 20, 5000].map(|length| row.2.replace("Ann", &"A".repeat(length)));
    let rejected = [
        ("no name", row.2.as_str(), "no name"),
        ("large", too_large.as_str(), "too_large"),
        ("long", too_long.as_str(), "quota_exceeded"),
        ("odd", "{", "EOF"),
    ];
    for (id, (name, task, _)) in (-3..).zip(rejected) {
        database.execute("INSERT INTO outbox (id, name, task) VALUES (?1, ?2, ?3)", (id, name, task)).unwrap();
    }
    // Run the relay as a service would: in its own task, with its own connection.
    let mut relay_database = open();
    let relay_client = client.clone();
    let relay = tokio::spawn(async move { outbox::relay(&mut relay_database, &relay_client).await });
    assert_eq!(relay.await.unwrap().unwrap(), 1);
    assert_eq!(with_timeout(reminders.recv()).await.as_deref(), Some("Ann"));
    for (name, _, expected) in rejected {
        let reason = database.query_row("SELECT refused FROM outbox WHERE name = ?1", [name], |row| row.get(0));
        let reason: String = reason.unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
    // The first order's row is gone, and its id must not be reused.
    let next = outbox::place_order(&mut database, "Bob", Millis(1)).unwrap();
    assert_eq!(outbox::relay(&mut database, &client).await.unwrap(), 1);
    assert_eq!(with_timeout(reminders.recv()).await.as_deref(), Some("Bob"));
    // Resubmit the row twice: as after a relay crash before the delete, and as after the idempotency key has expired.
    for id in [row.0, row.0 + 100] {
        database.execute("INSERT INTO outbox (id, name, task) VALUES (?1, ?2, ?3)", (id, &row.1, &row.2)).unwrap();
        assert_eq!(outbox::relay(&mut database, &client).await.unwrap(), 1);
    }
    assert_eq!(outbox::relay(&mut database, &client).await.unwrap(), 0);
    let tasks = client.list_tasks(&TaskQuery::default()).await.unwrap().items;
    let names: Vec<_> = tasks.iter().map(|task| task.name.clone()).collect();
    assert_eq!(names, [order, next].map(|order| format!("remind-of-order-{order}")));
    node.shutdown(DRAIN).await.unwrap();
    assert!(reminders.try_recv().is_err(), "a reminder fired twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_serves_the_api_under_a_prefix() {
    let data = tempfile::tempdir().unwrap();
    let builder = || Node::builder().data(data.path()).listen(Listen::Routes("127.0.0.1:8080".into()));
    let node = builder().start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    let routes = Router::new().nest("/schedule", node.router());

    let spec = TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("remind")));
    node.client().put_task("reminder", &spec, Condition::None).await.unwrap();
    let (status, tasks) = send(&routes, "GET", "/schedule/v1/namespaces/default/tasks").await;
    assert_eq!(status, StatusCode::OK);
    assert!(tasks.contains("reminder"), "{tasks}");
    let (status, problem) = send(&routes, "GET", "/schedule/v1/nothing").await;
    assert_eq!(status, StatusCode::NOT_FOUND, "{problem}");
    assert!(send(&routes, "GET", "/schedule/v1/cluster").await.1.contains("127.0.0.1:8080"));

    // After shutdown the routes still respond, and the data directory can be reused.
    with_timeout(node.shutdown(DRAIN)).await.unwrap();
    let (status, problem) = send(&routes, "GET", "/schedule/v1/namespaces/default/tasks").await;
    assert!(status == StatusCode::SERVICE_UNAVAILABLE && problem.contains("shutting_down"), "{problem}");
    let node = builder().start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    assert_eq!(node.client().list_tasks(&TaskQuery::default()).await.unwrap().items.len(), 1);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_are_the_same_however_routes_are_mounted() {
    let token_for = |role: &str| {
        let (token, hash) = new_token(role);
        let grants = vec![Grant { role: role.into(), ..Grant::default() }];
        (token, (role.to_owned(), FileToken { hash: Some(hash), grants, ..FileToken::default() }))
    };
    let [(admin, admin_entry), (viewer, viewer_entry)] = ["admin", "viewer"].map(token_for);
    let tokens = FileTokens::new([admin_entry, viewer_entry].into());
    let task = serde_json::to_string(&TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("flush")))).unwrap();
    for (access, expected) in [(None, [201, 200, 200, 200, 200]), (Some(tokens), [201, 403, 200, 403, 401])] {
        let data = tempfile::tempdir().unwrap();
        let node = Node::builder().data(data.path()).configure(|config| config.access = access).start().await.unwrap();
        with_timeout(node.ready()).await.unwrap();
        let mounted = [
            ("/schedule", Router::new().nest("/schedule", node.router())),
            ("/schedule", Router::new().nest_service("/schedule", node.router())),
            ("/of/ann", Router::new().nest("/of/{who}", node.router())),
            ("/of/ann", Router::new().nest_service("/of/{ns}", node.router())),
        ];
        for (index, (prefix, routes)) in mounted.iter().enumerate() {
            let status_of = async |token: &str, method: &str, path: &str| {
                let body = if method == "PUT" { task.clone() } else { String::new() };
                let request = Request::builder().method(method).uri(format!("{prefix}/v1/{path}"));
                let request =
                    request.header("authorization", format!("Bearer {token}")).body(Body::from(body)).unwrap();
                routes.clone().oneshot(request).await.unwrap().status().as_u16()
            };
            let path = format!("namespaces/default/tasks/{index}-flushes");
            let statuses = [
                status_of(&admin, "PUT", &path).await,
                status_of(&viewer, "PUT", &path).await,
                status_of(&viewer, "GET", "namespaces/default/tasks").await,
                status_of(&viewer, "GET", "audit").await,
                status_of("nobody's", "GET", &path).await,
            ];
            assert_eq!(statuses, expected, "mount {index}");
        }
        node.shutdown(DRAIN).await.unwrap();
    }
}

#[cfg(feature = "console")]
#[tokio::test(flavor = "multi_thread")]
async fn the_console_is_served_under_a_prefix() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().await.unwrap();
    for routes in [Router::new().nest("/jobs", node.router()), Router::new().nest_service("/jobs", node.router())] {
        let get =
            async |path: &str| routes.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(get("/jobs").await.headers()["location"], "./jobs/console/");
        assert_eq!(get("/jobs/console").await.headers()["location"], "console/");
        assert_eq!(get("/jobs/console/").await.headers()["content-type"], "text/html; charset=utf-8");
        assert_eq!(get("/jobs/console/console.min.js").await.status(), 200);
        assert_eq!(get("/jobs/console/..%2FCargo.toml").await.status(), 404);
    }
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_advertises_its_current_api_address() {
    let data = tempfile::tempdir().unwrap();
    for listen in [Listen::None, Listen::Tcp("127.0.0.1:0".into())] {
        let node = Node::builder().data(data.path()).listen(listen).start().await.unwrap();
        with_timeout(node.ready()).await.unwrap();
        let address = node.api_address().map(|address| address.to_string());
        assert_eq!(node.client().cluster().await.unwrap().nodes[0].api, address.unwrap_or_default());
        node.shutdown(DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_cluster_adds_and_removes_a_node() {
    let free = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = free.map(|listener| listener.local_addr().unwrap().to_string());
    let data = tempfile::tempdir().unwrap();
    let one = Node::builder().data(data.path().join("1")).peers([(1, first.clone())]).start().await.unwrap();
    with_timeout(one.ready()).await.unwrap();
    let peers = [(1, first), (2, second.clone())];
    let two = Node::builder().data(data.path().join("2")).id(2).peers(peers).join().start().await.unwrap();
    let voter = AddNode { id: NodeId(2), peer: second, votes: true };
    assert_eq!(with_timeout(one.client().add_node(&voter)).await.unwrap().nodes.len(), 2);
    with_timeout(two.ready()).await.unwrap();
    assert_eq!(format!("{two:?}"), "Node { id: NodeId(2), .. }");

    // A removed node reports its removal, and no longer lists itself as a member.
    with_timeout(one.client().remove_node(NodeId(2))).await.unwrap();
    let router = two.router();
    let removed = async {
        loop {
            let (status, body) = send(&router, "GET", "/readyz").await;
            if body.contains("node 2 was removed from the cluster") {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert_eq!(with_timeout(removed).await, StatusCode::SERVICE_UNAVAILABLE);
    let (status, problem) = send(&router, "POST", "/v1/namespaces/default/workers/ann/pause").await;
    assert!(status == StatusCode::SERVICE_UNAVAILABLE && problem.contains("use another node"), "{problem}");
    let view = two.client().cluster().await.unwrap();
    assert!(view.removed && view.nodes.iter().all(|node| node.id != NodeId(2)), "{view:?}");
    assert!(with_timeout(two.ready()).await.is_err(), "a removed node must not become ready");
    assert!(!one.client().cluster().await.unwrap().removed);
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_gets_its_share_of_shards() {
    let free = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = free.map(|listener| listener.local_addr().unwrap().to_string());
    let data = tempfile::tempdir().unwrap();
    let one = Node::builder().data(data.path().join("1")).peers([(1, first.clone())]).start().await.unwrap();
    with_timeout(one.ready()).await.unwrap();
    let peers = [(1, first), (2, second.clone())];
    let _two = Node::builder().data(data.path().join("2")).id(2).peers(peers).join().start().await.unwrap();
    let learner = AddNode { id: NodeId(2), peer: second, votes: false };
    let balanced = async {
        // Retry: a new cluster needs up to a second to reach the feature level that allows learners.
        while one.client().add_node(&learner).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        loop {
            let nodes = one.client().cluster().await.unwrap().nodes;
            if nodes.iter().all(|node| node.shards == 128) {
                return nodes;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let nodes = with_timeout(balanced).await;
    assert_eq!(nodes.iter().map(|node| node.role).collect::<Vec<_>>(), [Role::Leader, Role::Learner]);
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcast_runs_only_on_nodes_with_the_label() {
    let data = tempfile::tempdir().unwrap();
    let free = [1, 2].map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string()));
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut nodes = Vec::new();
    for (id, zone) in [(1, "eu"), (2, "us")] {
        let sender = sender.clone();
        let flush = move |_, ()| {
            let sender = sender.clone();
            async move { sender.send(zone).map_err(|_| "the receiver was dropped".into()) }
        };
        let node = Node::builder().data(data.path().join(zone)).id(id).peers(peers.iter().cloned());
        nodes.push(node.labels([("zone", zone)]).handler("flush", flush).start().await.unwrap());
    }
    let client = nodes[0].client();
    with_timeout(nodes[0].ready()).await.unwrap();
    let cases = [(Some(("zone", "us")), vec!["us"]), (Some(("node", "1")), vec!["eu"]), (None, vec!["eu", "us"])];
    for (label, zones) in cases {
        let labels: Labels = label.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let target = Target::Handler(HandlerTarget::new("flush"));
        let spec = TaskSpec { broadcast: Some(Broadcast { labels }), ..TaskSpec::new(Vec::new(), target) };
        // Retry: a new cluster needs up to a second to reach the feature level that allows broadcasts.
        let put = async {
            while client.put_task("flush", &spec, Condition::None).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        with_timeout(put).await;
        let run = client.trigger_task("flush", None).await.unwrap().run;
        assert_eq!(final_state(&client, run).await, RunState::Succeeded);
        let mut flushed: Vec<&str> = std::iter::from_fn(|| receiver.try_recv().ok()).collect();
        flushed.sort_unstable();
        assert_eq!(flushed, zones, "{label:?}");
    }
}

/// Starts nodes with a handler that reports each start, and outlasts the shutdown of an idle node.
async fn start_all(data: &Path, peers: &[(u64, String)], started: &UnboundedSender<u32>) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (id, _) in peers {
        let started = started.clone();
        let slow = move |context: HandlerContext, ()| {
            let started = started.clone();
            async move {
                let _ = started.send(context.attempt);
                tokio::time::sleep(Duration::from_secs(4)).await;
                Ok(context.attempt)
            }
        };
        let node = Node::builder().data(data.join(id.to_string())).id(*id).peers(peers.iter().cloned());
        nodes.push(node.handler("slow", slow).start().await.unwrap());
    }
    for node in &nodes {
        with_timeout(node.ready()).await.unwrap();
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_shutdown_waits_for_a_running_handler() {
    let data = tempfile::tempdir().unwrap();
    let free = [1, 2, 3].map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string()));
    let (started, mut starts) = mpsc::unbounded_channel();
    let nodes = start_all(data.path(), &peers, &started).await;
    let client = nodes[0].client();
    let spec = TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("slow")));
    client.put_task("slow", &spec, Condition::None).await.unwrap();
    let run = client.trigger_task("slow", None).await.unwrap().run;
    assert_eq!(with_timeout(starts.recv()).await, Some(1));
    let stopping: Vec<_> = nodes.into_iter().map(|node| tokio::spawn(node.shutdown(DRAIN))).collect();
    for stopped in stopping {
        with_timeout(stopped).await.unwrap().unwrap();
    }

    let nodes = start_all(data.path(), &peers, &started).await;
    let run = nodes[0].client().get_run(run).await.unwrap();
    assert_eq!((run.state, run.attempt), (RunState::Succeeded, 1), "{run:?}");
    assert!(starts.try_recv().is_err(), "the run was executed again");
}

/// Starts a run that calls a handler.
async fn trigger_handler(client: &Client, handler: &str, start_by: Option<Millis>) -> RunId {
    let target = Target::Handler(HandlerTarget::new(handler));
    let spec = TaskSpec { start_by, ..TaskSpec::new(Vec::new(), target) };
    let task = if start_by.is_some() { "hasty" } else { handler };
    client.put_task(task, &spec, Condition::None).await.unwrap();
    client.trigger_task(task, None).await.unwrap().run
}

/// Waits for a run to finish, and returns its final state.
async fn final_state(client: &Client, run: RunId) -> RunState {
    let finished = async {
        loop {
            let state = client.get_run(run).await.unwrap().state;
            if state.is_finished() {
                return state;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout(finished).await
}

#[tokio::test(flavor = "multi_thread")]
async fn run_waits_until_its_handler_is_registered() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    let client = node.client();
    let no_deadline = trigger_handler(&client, "late", None).await;
    let with_deadline = trigger_handler(&client, "late", Some(Millis(300))).await;
    assert_eq!(final_state(&client, with_deadline).await, RunState::Missed);
    let why = client.why(no_deadline).await.unwrap();
    assert!(why.detail.starts_with("no node has a handler \"late\""), "{why:?}");
    node.handler("late", |_, ()| async { Ok(()) });
    assert_eq!(final_state(&client, no_deadline).await, RunState::Succeeded);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn blocked_or_endless_handler_does_not_delay_others() {
    /// Sends a message when it is dropped.
    struct DropSignal(UnboundedSender<&'static str>);
    impl Drop for DropSignal {
        fn drop(&mut self) {
            let _ = self.0.send("dropped");
        }
    }
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    let (sender, mut receiver) = mpsc::unbounded_channel();
    node.handler("stubborn", move |_, ()| {
        let signal = DropSignal(sender.clone());
        async move {
            let _ = signal.0.send("begun");
            std::future::pending::<()>().await;
            Ok(())
        }
    });
    let (open, gate) = std::sync::mpsc::channel::<()>();
    let gate = Arc::new(Mutex::new(gate));
    node.handler("blocks", move |_, ()| {
        let gate = gate.clone();
        async move {
            let _ = gate.lock().unwrap().recv();
            Ok(())
        }
    });
    node.handler("quick", |_, ()| async { Ok(()) });

    let client = node.client();
    let blocks = trigger_handler(&client, "blocks", None).await;
    let stubborn = trigger_handler(&client, "stubborn", None).await;
    assert_eq!(with_timeout(receiver.recv()).await, Some("begun"));
    let quick = trigger_handler(&client, "quick", None).await;
    assert_eq!(final_state(&client, quick).await, RunState::Succeeded);
    client.cancel_run_within(stubborn, Millis(500)).await.unwrap();
    assert_eq!(with_timeout(receiver.recv()).await, Some("dropped"));
    assert_eq!(final_state(&client, stubborn).await, RunState::Cancelled);
    open.send(()).unwrap();
    assert_eq!(final_state(&client, blocks).await, RunState::Succeeded);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_cancels_running_handlers() {
    let data = tempfile::tempdir().unwrap();
    let start = async || {
        let node = Node::builder().data(data.path()).start().await.unwrap();
        with_timeout(node.ready()).await.unwrap();
        node
    };
    let node = start().await;
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let wait_for_cancel = move |mut context: HandlerContext, ()| {
        let _ = sender.send(());
        async move {
            context.cancelled().await;
            Ok(())
        }
    };
    node.handler("patient", wait_for_cancel);
    let run = trigger_handler(&node.client(), "patient", None).await;
    with_timeout(receiver.recv()).await.unwrap();
    node.shutdown(Duration::from_secs(6)).await.unwrap();

    // The restarted node lacks the handler, so the run must have succeeded before the shutdown.
    let node = start().await;
    assert_eq!(final_state(&node.client(), run).await, RunState::Succeeded);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cluster_shuts_down_without_waiting() {
    let data = tempfile::tempdir().unwrap();
    let free = [1, 2, 3].map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string()));
    let (started, _starts) = mpsc::unbounded_channel();
    let nodes = start_all(data.path(), &peers, &started).await;
    let client = nodes[0].client();
    with_timeout(async {
        while !client.cluster().await.unwrap().nodes.iter().all(|node| node.shards > 0) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let shutdown_started = std::time::Instant::now();
    let stopping: Vec<_> = nodes.into_iter().map(|node| tokio::spawn(node.shutdown(DRAIN))).collect();
    for stopped in stopping {
        with_timeout(stopped).await.unwrap().unwrap();
    }
    // Each node could otherwise wait two seconds for the others to take its shards.
    assert!(shutdown_started.elapsed() < Duration::from_secs(2), "{:?}", shutdown_started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_settings_fail_with_specific_errors() {
    let data = tempfile::tempdir().unwrap();
    let error = async |builder: campanile::NodeBuilder| builder.start().await.map(drop).unwrap_err();
    assert!(matches!(error(Node::builder()).await, StartError::NoData));
    let not_a_peer = Node::builder().data(data.path()).id(4).peers([(1, "127.0.0.1:1"), (2, "127.0.0.1:2")]);
    assert!(matches!(error(not_a_peer).await, StartError::NotAmongPeers(id) if id.0 == 4));
    let reserved_label = error(Node::builder().data(data.path()).labels([("node", "2")])).await;
    assert!(reserved_label.to_string().starts_with("the node's labels cannot be used"), "{reserved_label}");
    let large_skew = |config: &mut NodeConfig| config.replica.max_clock_skew = Duration::from_millis(1001);
    assert!(matches!(error(Node::builder().data(data.path()).configure(large_skew)).await, StartError::ClockSkew));
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let port_in_use = error(Node::builder().data(data.path()).listen(Listen::Tcp(address.clone()))).await;
    assert!(port_in_use.to_string().contains(&address), "{port_in_use}");

    let open = || Node::builder().data(data.path()).listen(Listen::Tcp("0.0.0.0:0".into()));
    let message = error(open()).await.to_string();
    assert!(message.starts_with("0.0.0.0:0 is reachable") && message.contains("NodeBuilder::insecure"), "{message}");
    let peers = Node::builder().data(data.path()).peers([(1, "10.0.0.1:7801")]);
    assert!(matches!(error(peers).await, StartError::Exposed(_)));
    let open = open().insecure().start().await.unwrap();
    with_timeout(open.ready()).await.unwrap();
    open.shutdown(DRAIN).await.unwrap();

    let first = Node::builder().data(data.path()).start().await.unwrap();
    with_timeout(first.ready()).await.unwrap();
    let second = error(Node::builder().data(data.path())).await;
    assert!(second.to_string().contains("another node uses it"), "{second}");
    assert!(first.client().list_tasks(&TaskQuery::default()).await.is_ok(), "the first node must be unaffected");
    first.shutdown(DRAIN).await.unwrap();
}
