//! Nodes as guests of a service: the examples, and what a service may do to them.

#[allow(dead_code, reason = "its main function")]
#[path = "../../examples/outbox.rs"]
mod outbox;
#[allow(dead_code, reason = "its main function")]
#[path = "../../examples/service.rs"]
mod service;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use campanile::client::{Client, Condition, TaskQuery};
use campanile::model::api::{AddNode, PutNamespace, Role};
use campanile::model::{
    Broadcast, Grant, HandlerTarget, Labels, Level, Millis, NodeId, Quota, RunId, RunState, Schedule, Target, TaskSpec,
};
use campanile::{FileToken, FileTokens, HandlerContext, Listen, Node, NodeConfig, StartError, new_token};
use tokio::sync::mpsc::{self, UnboundedSender};
use tower::ServiceExt;

const DRAIN: Duration = Duration::from_secs(10);

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("it takes too long")
}

async fn ask(router: &Router, method: &str, path: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
    let answer = router.clone().oneshot(request).await.unwrap();
    let status = answer.status();
    let body = to_bytes(answer.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_committed_is_scheduled_once() {
    let data = tempfile::tempdir().unwrap();
    let (reminded, mut reminders) = tokio::sync::mpsc::unbounded_channel();
    let remind = move |_, customer: String| {
        let reminded = reminded.clone();
        async move { reminded.send(customer).map_err(|_| "nobody listens".into()) }
    };
    let node = Node::builder().data(data.path().join("schedule")).handler("remind", remind).start().await.unwrap();
    within(node.ready()).await.unwrap();
    let schedule = node.client();
    let open = || outbox::open(data.path().join("shop.db").to_str().unwrap()).unwrap();
    let mut database = open();
    // Before, such a payload is refused by another name.
    while schedule.cluster().await.unwrap().level < Level::NEWEST {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let quota = Some(Quota { payload_bytes: Some(1000), ..Quota::default() });
    schedule.put_namespace("default", &PutNamespace { quota, ..PutNamespace::default() }).await.unwrap();

    let order = outbox::place_order(&mut database, "Ann", Millis(1)).unwrap();
    let row: (i64, String, String) =
        database.query_row("SELECT * FROM outbox", [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?))).unwrap();
    let reminder: TaskSpec = serde_json::from_str(&row.2).unwrap();
    assert!(matches!(reminder.schedules[..], [Schedule::At(_)]), "it is late by as much as the relay: {}", row.2);
    // Those that are refused hold up nobody.
    let [too_large, too_long] = [2 << 20, 5000].map(|length| row.2.replace("Ann", &"A".repeat(length)));
    let refused = [
        ("no name", row.2.as_str(), "no name"),
        ("large", too_large.as_str(), "too_large"),
        ("long", too_long.as_str(), "quota_exceeded"),
        ("odd", "{", "EOF"),
    ];
    for (id, (name, task, _)) in (-3..).zip(refused) {
        database.execute("INSERT INTO outbox (id, name, task) VALUES (?1, ?2, ?3)", (id, name, task)).unwrap();
    }
    // As services have it: beside all else, with a connection of its own.
    let (mut relayed, client) = (open(), schedule.clone());
    let relay = tokio::spawn(async move { outbox::relay(&mut relayed, &client).await });
    assert_eq!(relay.await.unwrap().unwrap(), 1);
    assert_eq!(within(reminders.recv()).await.as_deref(), Some("Ann"));
    for (name, _, expected) in refused {
        let why = database.query_row("SELECT refused FROM outbox WHERE name = ?1", [name], |row| row.get(0));
        let why: String = why.unwrap();
        assert!(why.contains(expected), "{why}");
    }
    // The outbox is as empty as it was for the first one.
    let next = outbox::place_order(&mut database, "Bob", Millis(1)).unwrap();
    assert_eq!(outbox::relay(&mut database, &schedule).await.unwrap(), 1);
    assert_eq!(within(reminders.recv()).await.as_deref(), Some("Bob"));
    // A relay that died before it had noted that it was done; and one that comes when the key is forgotten.
    for id in [row.0, row.0 + 100] {
        database.execute("INSERT INTO outbox (id, name, task) VALUES (?1, ?2, ?3)", (id, &row.1, &row.2)).unwrap();
        assert_eq!(outbox::relay(&mut database, &schedule).await.unwrap(), 1);
    }
    assert_eq!(outbox::relay(&mut database, &schedule).await.unwrap(), 0);
    let tasks = schedule.list_tasks(&TaskQuery::default()).await.unwrap().items;
    let names: Vec<_> = tasks.iter().map(|task| task.name.clone()).collect();
    assert_eq!(names, [order, next].map(|order| format!("remind-of-order-{order}")));
    node.shutdown(DRAIN).await.unwrap();
    assert!(reminders.try_recv().is_err(), "it rang twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_serves_the_schedule_under_a_prefix() {
    let data = tempfile::tempdir().unwrap();
    let node = service::start_node(data.path()).await.unwrap();
    within(node.ready()).await.unwrap();
    let routes = service::routes(&node);

    let (status, task) = ask(&routes, "POST", "/remind/ann?in=1h").await;
    assert_eq!(status, StatusCode::OK, "{task}");
    let (status, tasks) = ask(&routes, "GET", "/schedule/v1/namespaces/default/tasks").await;
    assert_eq!(status, StatusCode::OK);
    assert!(tasks.contains(task.trim()), "{tasks}");
    let (status, problem) = ask(&routes, "GET", "/schedule/v1/nothing").await;
    assert_eq!(status, StatusCode::NOT_FOUND, "{problem}");
    assert!(ask(&routes, "GET", "/schedule/v1/cluster").await.1.contains("127.0.0.1:8080"));

    // The service serves on, and the directory is free.
    within(node.shutdown(DRAIN)).await.unwrap();
    let (status, problem) = ask(&routes, "GET", "/schedule/v1/namespaces/default/tasks").await;
    assert!(status == StatusCode::SERVICE_UNAVAILABLE && problem.contains("shutting_down"), "{problem}");
    let node = service::start_node(data.path()).await.unwrap();
    within(node.ready()).await.unwrap();
    assert_eq!(node.client().list_tasks(&TaskQuery::default()).await.unwrap().items.len(), 1);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn however_a_service_mounts_the_routes_they_take_the_same() {
    let holder = |role: &str| {
        let (token, hash) = new_token(role);
        let grants = vec![Grant { role: role.into(), ..Grant::default() }];
        (token, (role.to_owned(), FileToken { hash: Some(hash), grants, ..FileToken::default() }))
    };
    let [(admin, an_admin), (viewer, a_viewer)] = ["admin", "viewer"].map(holder);
    let tokens = FileTokens::new([an_admin, a_viewer].into());
    let task = serde_json::to_string(&TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("flush")))).unwrap();
    for (access, expected) in [(None, [201, 200, 200, 200, 200]), (Some(tokens), [201, 403, 200, 403, 401])] {
        let data = tempfile::tempdir().unwrap();
        let node = Node::builder().data(data.path()).configure(|config| config.access = access).start().await.unwrap();
        within(node.ready()).await.unwrap();
        let mounted = [
            ("/schedule", Router::new().nest("/schedule", node.router())),
            ("/schedule", Router::new().nest_service("/schedule", node.router())),
            ("/of/ann", Router::new().nest("/of/{who}", node.router())),
            ("/of/ann", Router::new().nest_service("/of/{ns}", node.router())),
        ];
        for (place, (prefix, routes)) in mounted.iter().enumerate() {
            let ask = async |token: &str, method: &str, path: &str| {
                let body = if method == "PUT" { task.clone() } else { String::new() };
                let request = Request::builder().method(method).uri(format!("{prefix}/v1/{path}"));
                let request =
                    request.header("authorization", format!("Bearer {token}")).body(Body::from(body)).unwrap();
                routes.clone().oneshot(request).await.unwrap().status().as_u16()
            };
            let path = format!("namespaces/default/tasks/{place}-flushes");
            let answers = [
                ask(&admin, "PUT", &path).await,
                ask(&viewer, "PUT", &path).await,
                ask(&viewer, "GET", "namespaces/default/tasks").await,
                ask(&viewer, "GET", "audit").await,
                ask("nobody's", "GET", &path).await,
            ];
            assert_eq!(answers, expected, "mount {place}");
        }
        node.shutdown(DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_says_where_its_api_is_by_now() {
    let data = tempfile::tempdir().unwrap();
    for listen in [Listen::None, Listen::Tcp("127.0.0.1:0".into())] {
        let node = Node::builder().data(data.path()).listen(listen).start().await.unwrap();
        within(node.ready()).await.unwrap();
        let at = node.api_address().map(|address| address.to_string());
        assert_eq!(node.client().cluster().await.unwrap().nodes[0].api, at.unwrap_or_default());
        node.shutdown(DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows() {
    let free = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = free.map(|listener| listener.local_addr().unwrap().to_string());
    let data = tempfile::tempdir().unwrap();
    let one = Node::builder().data(data.path().join("1")).peers([(1, first.clone())]).start().await.unwrap();
    within(one.ready()).await.unwrap();
    let peers = [(1, first), (2, second.clone())];
    let two = Node::builder().data(data.path().join("2")).id(2).peers(peers).join().start().await.unwrap();
    let joins = AddNode { id: NodeId(2), peer: second, votes: true };
    assert_eq!(within(one.client().add_node(&joins)).await.unwrap().nodes.len(), 2);
    within(two.ready()).await.unwrap();
    assert_eq!(format!("{two:?}"), "Node { id: NodeId(2), .. }");

    // Taken out again, it says so, and counts itself in no more.
    within(one.client().remove_node(NodeId(2))).await.unwrap();
    let router = two.router();
    let removed = async {
        loop {
            let (status, answer) = ask(&router, "GET", "/readyz").await;
            if answer.contains("node 2 was removed from the cluster") {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert_eq!(within(removed).await, StatusCode::SERVICE_UNAVAILABLE);
    let (status, problem) = ask(&router, "POST", "/v1/namespaces/default/workers/ann/pause").await;
    assert!(status == StatusCode::SERVICE_UNAVAILABLE && problem.contains("ask another one"), "{problem}");
    let view = two.client().cluster().await.unwrap();
    assert!(view.removed && view.nodes.iter().all(|node| node.id != NodeId(2)), "{view:?}");
    assert!(within(two.ready()).await.is_err(), "it never will be");
    assert!(!one.client().cluster().await.unwrap().removed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_vote_delivers_its_share() {
    let free = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = free.map(|listener| listener.local_addr().unwrap().to_string());
    let data = tempfile::tempdir().unwrap();
    let one = Node::builder().data(data.path().join("1")).peers([(1, first.clone())]).start().await.unwrap();
    within(one.ready()).await.unwrap();
    let peers = [(1, first), (2, second.clone())];
    let _two = Node::builder().data(data.path().join("2")).id(2).peers(peers).join().start().await.unwrap();
    let learns = AddNode { id: NodeId(2), peer: second, votes: false };
    let shares = async {
        // A new cluster learns within its first second that there are such nodes.
        while one.client().add_node(&learns).await.is_err() {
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
    let nodes = within(shares).await;
    assert_eq!(nodes.iter().map(|node| node.role).collect::<Vec<_>>(), [Role::Leader, Role::Learner]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_for_all_nodes_with_a_label_is_for_no_others() {
    let data = tempfile::tempdir().unwrap();
    let free = [1, 2].map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string()));
    let (tell, mut told) = mpsc::unbounded_channel();
    let mut nodes = Vec::new();
    for (id, zone) in [(1, "eu"), (2, "us")] {
        let tell = tell.clone();
        let flush = move |_, ()| {
            let tell = tell.clone();
            async move { tell.send(zone).map_err(|_| "nobody listens".into()) }
        };
        let node = Node::builder().data(data.path().join(zone)).id(id).peers(peers.iter().cloned());
        nodes.push(node.labels([("zone", zone)]).handler("flush", flush).start().await.unwrap());
    }
    let client = nodes[0].client();
    within(nodes[0].ready()).await.unwrap();
    let wanted = [(Some(("zone", "us")), vec!["us"]), (Some(("node", "1")), vec!["eu"]), (None, vec!["eu", "us"])];
    for (label, zones) in wanted {
        let labels: Labels = label.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let target = Target::Handler(HandlerTarget::new("flush"));
        let spec = TaskSpec { broadcast: Some(Broadcast { labels }), ..TaskSpec::new(Vec::new(), target) };
        // A new cluster learns within its first second that there are such tasks.
        let put = async {
            while client.put_task("flush", &spec, Condition::None).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        within(put).await;
        let run = client.trigger_task("flush", None).await.unwrap().run;
        assert_eq!(ended(&client, run).await, RunState::Succeeded);
        let mut flushed: Vec<&str> = std::iter::from_fn(|| told.try_recv().ok()).collect();
        flushed.sort_unstable();
        assert_eq!(flushed, zones, "{label:?}");
    }
}

/// Nodes with a handler that says when it begins, and takes longer than an idle node to stop.
async fn start_all(data: &Path, peers: &[(u64, String)], begun: &UnboundedSender<u32>) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (id, _) in peers {
        let begun = begun.clone();
        let slow = move |context: HandlerContext, ()| {
            let begun = begun.clone();
            async move {
                let _ = begun.send(context.attempt);
                tokio::time::sleep(Duration::from_secs(4)).await;
                Ok(context.attempt)
            }
        };
        let node = Node::builder().data(data.join(id.to_string())).id(*id).peers(peers.iter().cloned());
        nodes.push(node.handler("slow", slow).start().await.unwrap());
    }
    for node in &nodes {
        within(node.ready()).await.unwrap();
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_stop_together_wait_for_what_one_of_them_does() {
    let data = tempfile::tempdir().unwrap();
    let free = [1, 2, 3].map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string()));
    let (begun, mut begins) = mpsc::unbounded_channel();
    let nodes = start_all(data.path(), &peers, &begun).await;
    let client = nodes[0].client();
    let spec = TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("slow")));
    client.put_task("slow", &spec, Condition::None).await.unwrap();
    let run = client.trigger_task("slow", None).await.unwrap().run;
    assert_eq!(within(begins.recv()).await, Some(1));
    let stopping: Vec<_> = nodes.into_iter().map(|node| tokio::spawn(node.shutdown(DRAIN))).collect();
    for stopped in stopping {
        within(stopped).await.unwrap().unwrap();
    }

    let nodes = start_all(data.path(), &peers, &begun).await;
    let run = nodes[0].client().get_run(run).await.unwrap();
    assert_eq!((run.state, run.attempt), (RunState::Succeeded, 1), "{run:?}");
    assert!(begins.try_recv().is_err(), "it was done again");
}

/// Starts a run that calls a handler.
async fn call(client: &Client, handler: &str, start_by: Option<Millis>) -> RunId {
    let target = Target::Handler(HandlerTarget::new(handler));
    let spec = TaskSpec { start_by, ..TaskSpec::new(Vec::new(), target) };
    let task = if start_by.is_some() { "hasty" } else { handler };
    client.put_task(task, &spec, Condition::None).await.unwrap();
    client.trigger_task(task, None).await.unwrap().run
}

/// How a run ends.
async fn ended(client: &Client, run: RunId) -> RunState {
    let ends = async {
        loop {
            let state = client.get_run(run).await.unwrap().state;
            if state.is_finished() {
                return state;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(ends).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_waits_for_a_handler_that_nobody_has() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().await.unwrap();
    within(node.ready()).await.unwrap();
    let client = node.client();
    let (patient, hasty) = (call(&client, "late", None).await, call(&client, "late", Some(Millis(300))).await);
    assert_eq!(ended(&client, hasty).await, RunState::Missed);
    let why = client.why(patient).await.unwrap();
    assert!(why.detail.starts_with("no node has a handler \"late\""), "{why:?}");
    node.handler("late", |_, ()| async { Ok(()) });
    assert_eq!(ended(&client, patient).await, RunState::Succeeded);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_handler_that_blocks_or_does_not_end_holds_up_no_other() {
    /// Says when it is dropped.
    struct Witness(UnboundedSender<&'static str>);
    impl Drop for Witness {
        fn drop(&mut self) {
            let _ = self.0.send("dropped");
        }
    }
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().await.unwrap();
    within(node.ready()).await.unwrap();
    let (tell, mut told) = mpsc::unbounded_channel();
    node.handler("stubborn", move |_, ()| {
        let witness = Witness(tell.clone());
        async move {
            let _ = witness.0.send("begun");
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
    let blocks = call(&client, "blocks", None).await;
    let stubborn = call(&client, "stubborn", None).await;
    assert_eq!(within(told.recv()).await, Some("begun"));
    let quick = call(&client, "quick", None).await;
    assert_eq!(ended(&client, quick).await, RunState::Succeeded);
    client.cancel_run_within(stubborn, Millis(500)).await.unwrap();
    assert_eq!(within(told.recv()).await, Some("dropped"));
    assert_eq!(ended(&client, stubborn).await, RunState::Cancelled);
    open.send(()).unwrap();
    assert_eq!(ended(&client, blocks).await, RunState::Succeeded);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_goes_on_is_asked_to_end_before_its_node_does() {
    let data = tempfile::tempdir().unwrap();
    let start = async || {
        let node = Node::builder().data(data.path()).start().await.unwrap();
        within(node.ready()).await.unwrap();
        node
    };
    let node = start().await;
    let (tell, mut told) = mpsc::unbounded_channel();
    let patient = move |mut context: HandlerContext, ()| {
        let _ = tell.send(());
        async move {
            context.cancelled().await;
            Ok(())
        }
    };
    node.handler("patient", patient);
    let run = call(&node.client(), "patient", None).await;
    within(told.recv()).await.unwrap();
    node.shutdown(Duration::from_secs(6)).await.unwrap();

    // It has no such handler.
    let node = start().await;
    assert_eq!(ended(&node.client(), run).await, RunState::Succeeded);
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_nodes_that_stop_together_wait_for_nobody() {
    let data = tempfile::tempdir().unwrap();
    let free = [1, 2, 3].map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string()));
    let (begun, _begins) = mpsc::unbounded_channel();
    let nodes = start_all(data.path(), &peers, &begun).await;
    let client = nodes[0].client();
    within(async {
        while !client.cluster().await.unwrap().nodes.iter().all(|node| node.shards > 0) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let told = std::time::Instant::now();
    let stopping: Vec<_> = nodes.into_iter().map(|node| tokio::spawn(node.shutdown(DRAIN))).collect();
    for stopped in stopping {
        within(stopped).await.unwrap().unwrap();
    }
    // Each would wait for two seconds until others had taken its shards.
    assert!(told.elapsed() < Duration::from_secs(2), "{:?}", told.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_node_is_told_wrong_is_an_error_with_a_name() {
    let data = tempfile::tempdir().unwrap();
    let error = async |builder: campanile::NodeBuilder| builder.start().await.map(drop).unwrap_err();
    assert!(matches!(error(Node::builder()).await, StartError::NoData));
    let stranger = Node::builder().data(data.path()).id(4).peers([(1, "127.0.0.1:1"), (2, "127.0.0.1:2")]);
    assert!(matches!(error(stranger).await, StartError::NotAmongPeers(id) if id.0 == 4));
    let posing = error(Node::builder().data(data.path()).labels([("node", "2")])).await;
    assert!(posing.to_string().starts_with("the node's labels cannot be used"), "{posing}");
    let lax = |config: &mut NodeConfig| config.replica.max_clock_skew = Duration::from_millis(1001);
    assert!(matches!(error(Node::builder().data(data.path()).configure(lax)).await, StartError::ClockSkew));
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let deaf = error(Node::builder().data(data.path()).listen(Listen::Tcp(address.clone()))).await;
    assert!(deaf.to_string().contains(&address), "{deaf}");

    let open = || Node::builder().data(data.path()).listen(Listen::Tcp("0.0.0.0:0".into()));
    let refused = error(open()).await.to_string();
    assert!(refused.starts_with("0.0.0.0:0 can be reached") && refused.contains("NodeBuilder::insecure"), "{refused}");
    let peers = Node::builder().data(data.path()).peers([(1, "10.0.0.1:7801")]);
    assert!(matches!(error(peers).await, StartError::Exposed(_)));
    let open = open().insecure().start().await.unwrap();
    within(open.ready()).await.unwrap();
    open.shutdown(DRAIN).await.unwrap();

    let first = Node::builder().data(data.path()).start().await.unwrap();
    within(first.ready()).await.unwrap();
    let second = error(Node::builder().data(data.path())).await;
    assert!(second.to_string().contains("another node uses it"), "{second}");
    assert!(first.client().list_tasks(&TaskQuery::default()).await.is_ok(), "the first one minds");
    first.shutdown(DRAIN).await.unwrap();
}
