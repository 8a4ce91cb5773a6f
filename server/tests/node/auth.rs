//! Tests authentication, permissions and the audit log against real nodes, on the leader and on a follower.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use campanile_model::{Grant, Level, NodeId, ROLES, RunId};
use campanile_raft::{ReplicaConfig, RunQuery};
use campanile_seam::Clock;
use campanile_seam::tls::{Tls, TlsFiles};
use campanile_server::{FileToken, FileTokens, Issuer, Issuers, Node, NodeConfig, Vault, VaultKeys, new_token};
use campanile_store::engine::mem::MemDisk;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::http::{Response, send};
use crate::common::{self, within};

/// Starts three nodes with authentication on. Returns them, leader first, and the admin token.
async fn cluster() -> (Vec<Node>, String) {
    cluster_with(&Issuers::default(), None).await
}

async fn cluster_with(issuers: &Issuers, tls: Option<&Tls>) -> (Vec<Node>, String) {
    cluster_of(|config| {
        config.issuers = issuers.clone();
        config.tls = tls.cloned();
    })
    .await
}

async fn cluster_of(change: impl Fn(&mut NodeConfig)) -> (Vec<Node>, String) {
    let (admin, hash) = new_token("admin");
    let grants = vec![Grant { role: "admin".into(), ..Grant::default() }];
    let token = FileToken { hash: Some(hash), grants, ..FileToken::default() };
    let grants = vec![Grant { role: "viewer".into(), ..Grant::default() }];
    let certificate = FileToken { certificate: Some("build.corp.example".into()), grants, ..FileToken::default() };
    let tokens = [("admin".to_owned(), token), ("build".to_owned(), certificate)];
    let tokens = FileTokens::new(BTreeMap::from(tokens));
    let peers: BTreeMap<NodeId, String> = (1..=3).map(|id| (NodeId(id), common::free_address())).collect();
    let mut nodes = Vec::new();
    for (id, peer) in &peers {
        let mut config = NodeConfig::new(ReplicaConfig::new(*id, peers.clone(), peer.clone(), String::new()));
        config.listen = Some("127.0.0.1:0".into());
        config.min_free_disk_bytes = 0;
        config.access = Some(tokens.clone());
        change(&mut config);
        nodes.push(Node::start(config, MemDisk::new().attach(), Clock::system()).await.unwrap());
    }
    for node in &nodes {
        within("the node is ready", node.ready()).await.unwrap();
    }
    nodes.sort_by_key(|node| !node.replica().leadership().borrow().is_leader);
    (nodes, admin)
}

async fn call(api: SocketAddr, token: &str, method: &str, path: &str, body: Value) -> Response {
    let authorization = format!("Bearer {token}");
    let headers = [("authorization", authorization.as_str()), ("campanile-reason", "a test")];
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    send(api, method, path, &headers, &body).await
}

async fn create_token(api: SocketAddr, admin: &str, name: &str, grants: Value) -> String {
    let created = call(api, admin, "POST", "/v1/tokens", json!({"name": name, "grants": grants})).await;
    assert_eq!(created.status, 201, "{}", created.json());
    created.json()["secret"].as_str().unwrap().to_owned()
}

/// A method, a path, and whether each role is allowed to call it.
type Row = (String, String, Vec<bool>);

/// Returns the built-in roles, and the routes of `permissions.txt`, from which the manual takes its table.
fn permission_matrix() -> (Vec<String>, Vec<Row>) {
    // Read the file at run time, because another test generates it.
    let listing = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/permissions.txt")).unwrap();
    let mut rows = Vec::new();
    for line in listing.lines() {
        let (route, requires) = line.split_once(": ").unwrap();
        let (method, path) = route.split_once(' ').unwrap();
        let is_open = matches!(requires, "nothing" | "token");
        let allowed = ROLES.map(|(_, rights)| is_open || rights.iter().any(|right| right.as_str() == requires));
        rows.push((method.to_owned(), path.to_owned(), allowed.to_vec()));
    }
    (ROLES.map(|(role, _)| role.to_owned()).to_vec(), rows)
}

#[tokio::test(flavor = "multi_thread")]
async fn role_permissions_match_the_docs_on_leader_and_follower() {
    let (nodes, admin) = cluster().await;
    let (roles, routes) = permission_matrix();
    assert!(roles.len() == 5 && routes.len() > 50, "{roles:?}, {} routes", routes.len());
    let leader = nodes[0].api_address().unwrap();
    let mut tokens = Vec::new();
    for role in &roles {
        tokens.push(create_token(leader, &admin, role, json!([{"role": role}])).await);
    }
    for node in &nodes[..2] {
        let api = node.api_address().unwrap();
        for (method, path, allowed) in &routes {
            let path = path.replace("{ns}", "default").replace("{name}", "x").replace("{code}", "conflict");
            let path = path.replace("{id}", if path.contains("/nodes/") { "99" } else { "r1" });
            // These are decided by their cookies, so a token must make no difference.
            if path.starts_with("/v1/session:") || (method == "DELETE" && path == "/v1/session") {
                let anonymous = send(api, method, &path, &[], b"").await.status;
                assert!(anonymous < 500 && !allowed.contains(&false), "{method} {path}: {anonymous}");
                for token in &tokens {
                    assert_eq!(call(api, token, method, &path, Value::Null).await.status, anonymous, "{method} {path}");
                }
                continue;
            }
            for ((role, token), allowed) in roles.iter().zip(&tokens).zip(allowed) {
                let body = if method == "GET" { Value::Null } else { json!({}) };
                let response = call(api, token, method, &path, body).await;
                let is_denied = matches!(response.status, 401 | 403);
                let context = format!(
                    "{role}: {method} {path}: {} {:?}",
                    response.status,
                    String::from_utf8_lossy(&response.body)
                );
                assert_eq!(!is_denied, *allowed, "{context}");
                assert!(response.status < 500, "{context}");
            }
            let is_public = ["/livez", "/readyz", "/v1/openapi.json", "/v1/errors/conflict"].contains(&path.as_str())
                || (method == "POST" && path.contains("/hooks/"));
            let anonymous = send(api, method, &path, &[], b"").await;
            assert_eq!(anonymous.status == 401, !is_public, "{method} {path}: {}", anonymous.status);
        }
    }
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_write_of_a_new_cluster_is_in_the_audit() {
    let (nodes, admin) = cluster().await;
    let api = nodes[1].api_address().unwrap();
    let task = json!({"target": {"http": {"url": "http://127.0.0.1:1/"}}});
    let written = call(api, &admin, "PUT", "/v1/namespaces/default/tasks/first", task).await;
    assert_eq!(written.status, 201, "{}", written.json());
    let audit = call(api, &admin, "GET", "/v1/audit", Value::Null).await.json();
    assert_eq!((&audit["items"][0]["by"], &audit["items"][0]["did"]), (&json!("file:admin"), &json!("put_task")));
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_has_exactly_its_grants_until_revoked() {
    let (nodes, admin) = cluster().await;
    let [leader, follower] = [0, 1].map(|node: usize| nodes[node].api_address().unwrap());
    assert_eq!(call(follower, &admin, "PUT", "/v1/namespaces/billing", Value::Null).await.status, 201);
    let ci = create_token(follower, &admin, "ci", json!([{"role": "submitter", "namespace": "billing"}])).await;
    let task = || json!({"target": {"queue": {"name": "mail"}}});
    let written = call(leader, &ci, "PUT", "/v1/namespaces/billing/tasks/a", task()).await;
    assert_eq!(written.status, 201, "{}", written.json());
    let elsewhere = call(leader, &ci, "GET", "/v1/namespaces/default/tasks", Value::Null).await;
    let nowhere = call(leader, &ci, "GET", "/v1/namespaces/nowhere/tasks", Value::Null).await;
    assert_eq!(
        (elsewhere.status, elsewhere.code()),
        (nowhere.status, nowhere.code()),
        "the response does not reveal whether the namespace exists"
    );
    let listed = call(leader, &ci, "GET", "/v1/namespaces", Value::Null).await.json();
    assert_eq!(listed["items"].as_array().unwrap().len(), 1, "{listed}");
    for (path, body, right) in [
        ("/v1/namespaces/billing/tasks/b", json!({"target": {"exec": {"argv": ["/bin/true"]}}}), "exec"),
        ("/v1/namespaces/billing/queues/mail", json!({"paused": true}), "operate"),
    ] {
        let rejected = call(follower, &ci, "PUT", path, body).await;
        let detail = rejected.json()["detail"].as_str().unwrap().to_owned();
        assert_eq!(
            (rejected.status, detail),
            (403, format!("this requires the {right} permission in namespace \"billing\""))
        );
    }

    // A caller can only grant permissions that it has.
    call(leader, &admin, "PUT", "/v1/roles/porter", json!({"rights": ["access", "read"]})).await;
    let issuer_token = create_token(leader, &admin, "porter", json!([{"role": "porter"}])).await;
    let grant = |role: &str| json!({"name": "new", "grants": [{"role": role}]});
    let rejected = call(leader, &issuer_token, "POST", "/v1/tokens", grant("admin")).await;
    assert_eq!((rejected.status, rejected.json()["field"].clone()), (403, json!("grants")));
    assert_eq!(call(leader, &issuer_token, "POST", "/v1/tokens", grant("porter")).await.status, 201);
    let second = create_token(leader, &issuer_token, "second", json!([{"role": "porter"}])).await;
    create_token(leader, &second, "third", json!([{"role": "porter"}])).await;
    let third = call(follower, &admin, "GET", "/v1/tokens/third", Value::Null).await.json();
    assert_eq!(third["created_by"], "token:porter", "indirectly created tokens are attributed to the first creator");
    call(leader, &admin, "PUT", "/v1/roles/hand", json!({"rights": ["work"]})).await;
    let queue_scoped = json!([{"role": "porter"}, {"role": "hand", "queues": ["mail"]}]);
    let queue_scoped = create_token(leader, &admin, "foreman", queue_scoped).await;
    let more = json!({"rights": ["access", "read", "work"]});
    let rejected = call(leader, &queue_scoped, "PUT", "/v1/roles/porter", more).await;
    assert_eq!(
        (rejected.status, rejected.json()["field"].clone()),
        (403, json!("rights")),
        "the caller has `work` for one queue only"
    );
    assert_eq!(call(leader, &admin, "DELETE", "/v1/roles/porter", Value::Null).await.code(), "role_in_use");
    assert_eq!(call(leader, &admin, "DELETE", "/v1/roles/viewer", Value::Null).await.code(), "invalid_field");

    // Reject grants that would allow more, or less, than they appear to.
    for (mut body, field) in [
        (json!({"grants": [{"role": "worker", "queues": []}]}), "grants[0].queues"),
        (json!({"grants": [{"role": "viewer", "queues": ["mail"]}]}), "grants"),
        (json!({"grants": [{"role": "viewer"}], "expires_in": "0s"}), "expires_in"),
    ] {
        body["name"] = json!("seems");
        let rejected = call(follower, &admin, "POST", "/v1/tokens", body).await.json();
        assert_eq!((&rejected["code"], &rejected["field"]), (&json!("invalid_field"), &json!(field)), "{rejected}");
    }

    let mail = json!([{"role": "worker", "namespace": "billing", "queues": ["mail"]}]);
    let worker = create_token(leader, &admin, "w", mail).await;
    let claim = |queue: &str| json!({"worker": "w", "queues": [queue]});
    let claims = "/v1/namespaces/billing/claims";
    assert_eq!(call(follower, &worker, "POST", claims, claim("mail")).await.status, 200);
    assert_eq!(call(follower, &worker, "POST", claims, claim("post")).await.status, 403);
    call(leader, &admin, "POST", "/v1/namespaces/billing/tasks/a/trigger", Value::Null).await;
    let long_poll = json!({"worker": "w", "queues": ["mail"], "wait": "20s"});
    let claimed = call(follower, &worker, "POST", claims, long_poll).await.json()["runs"][0].clone();
    within("the cluster reaches the newest feature level", async {
        while nodes[0].replica().levels().current() < Level::NEWEST {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    })
    .await;
    let task_to = |more: &str| json!({"target": {"http": {"url": "http://10.0.0.1/", more: true}}});
    let path = "/v1/namespaces/billing/tasks/inward";
    let rejected = call(leader, &ci, "PUT", path, task_to("reach_denied")).await;
    let detail = rejected.json()["detail"].clone();
    assert_eq!((rejected.status, detail), (403, json!("this requires the reach permission in namespace \"billing\"")));
    assert_eq!(call(leader, &admin, "PUT", path, task_to("reach_denied")).await.status, 201);
    assert_eq!(
        call(leader, &ci, "PUT", path, task_to("reach_denied")).await.status,
        403,
        "changing such a task needs the permission too"
    );
    assert_eq!(
        call(leader, &ci, "PUT", path, task_to("follow_redirects")).await.status,
        200,
        "replacing it with a task without `reach_denied` is allowed"
    );
    for (name, state) in [("w", "ok"), ("w", "ok"), ("x", "lost")] {
        let lease = json!({"run": claimed["run"], "token": claimed["token"]});
        let heartbeat = json!({"worker": name, "runs": [lease]});
        let renewed = call(follower, &worker, "POST", "/v1/namespaces/billing/heartbeats", heartbeat).await.json();
        assert_eq!(renewed["runs"][0]["state"], state, "heartbeat of {name} on the follower: {renewed}");
    }
    // A forbidden item does not fail the allowed ones.
    let post = json!({"target": {"queue": {"name": "post"}}});
    assert_eq!(call(leader, &admin, "PUT", "/v1/namespaces/billing/tasks/p", post).await.status, 201);
    call(leader, &admin, "POST", "/v1/namespaces/billing/tasks/p/trigger", Value::Null).await;
    let others = json!({"worker": "v", "queues": ["post"], "wait": "20s"});
    let others = call(leader, &admin, "POST", claims, others).await.json()["runs"][0].clone();
    let runs = [&others, &claimed].map(|run| json!({"run": run["run"], "token": run["token"]}));
    let heartbeat = json!({"worker": "w", "runs": runs});
    let renewed = call(leader, &worker, "POST", "/v1/namespaces/billing/heartbeats", heartbeat).await.json();
    let states = [0, 1].map(|index: usize| renewed["runs"][index]["state"].clone());
    assert_eq!(
        (states, &renewed["runs"][0]["code"]),
        ([json!("refused"), json!("ok")], &json!("forbidden")),
        "{renewed}"
    );
    let both = json!({"worker": "w", "queues": ["post", "mail"]});
    let both = call(leader, &worker, "POST", claims, both).await.json();
    assert_eq!(both["refused"][0]["code"], "forbidden", "{both}");

    let mut stream = TcpStream::connect(follower).await.unwrap();
    let request = "GET /v1/namespaces/billing/events HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\naccept: text/event-stream";
    stream.write_all(format!("{request}\r\nauthorization: Bearer {ci}\r\n\r\n").as_bytes()).await.unwrap();
    let mut status_line = [0; 15];
    within("the stream begins", stream.read_exact(&mut status_line)).await.unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 200 OK");
    assert_eq!(call(leader, &admin, "DELETE", "/v1/tokens/ci", Value::Null).await.status, 204);
    create_token(leader, &admin, "ci", json!([{"role": "submitter", "namespace": "billing"}])).await;
    within("revoking the token ends its stream, even if the name is reused", stream.read_to_end(&mut Vec::new()))
        .await
        .unwrap();
    for api in [follower, leader] {
        let rejected = call(api, &ci, "PUT", "/v1/namespaces/billing/tasks/a", task()).await;
        assert_eq!((rejected.status, rejected.code().as_str()), (401, "unauthenticated"));
    }
    for wrong in ["", "cmp_ci_x", "cmp_admin_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "é"] {
        assert_eq!(call(leader, wrong, "GET", "/v1/whoami", Value::Null).await.status, 401, "{wrong}");
    }

    let audit = call(follower, &admin, "GET", "/v1/audit?by=token%3Aci", Value::Null).await.json();
    let first = audit["items"].as_array().unwrap().last().unwrap().clone();
    let expected = json!({"did": "put_task", "namespace": "billing", "to": "a", "version": 1, "reason": "a test"});
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&first[field], value, "{first}");
    }
    assert_eq!(first["from"], "127.0.0.1");
    call(leader, &worker, "GET", "/v1/audit", Value::Null).await;
    // Denials by the auth layer, by the service and by the leader are all audited.
    for (actor, action, code) in [
        ("token%3Aw", "GET /v1/audit", "forbidden"),
        ("token%3Aw", "POST /v1/namespaces/{ns}/claims", "forbidden"),
        ("token%3Aporter", "POST /v1/tokens", "forbidden"),
        ("token%3Aci", "PUT /v1/namespaces/{ns}/tasks/{name}", "forbidden"),
        ("nobody", "", "unauthenticated"),
    ] {
        let path = format!("/v1/audit?refused=true&by={actor}");
        let audited = async {
            loop {
                let rows = call(leader, &admin, "GET", &path, Value::Null).await.json();
                let mut rows = rows["items"].as_array().unwrap().iter();
                if rows.any(|row| (action.is_empty() || row["did"] == action) && row["refused"] == code) {
                    return;
                }
                tokio::task::yield_now().await;
            }
        };
        within(&format!("{action} by {actor} is audited"), audited).await;
    }
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_passed_as_a_name_is_redacted() {
    let (nodes, admin) = cluster().await;
    let api = nodes[0].api_address().unwrap();
    let leaky = create_token(api, &admin, "leaky", json!([{"role": "viewer"}])).await;
    let trigger = format!("/v1/namespaces/default/tasks/{leaky}/trigger");
    let rejected = call(api, &admin, "POST", &trigger, Value::Null).await;
    assert_eq!((rejected.status, rejected.code().as_str()), (400, "invalid_field"));
    assert!(rejected.json()["detail"].as_str().unwrap().contains("cmp_leaky_***"), "{}", rejected.json());
    assert_eq!(call(api, &leaky, "POST", &trigger, Value::Null).await.status, 403);

    let revoke = format!("/v1/tokens/{leaky}");
    assert_eq!(call(api, &admin, "DELETE", &revoke, Value::Null).await.status, 204);
    assert_eq!(call(api, &leaky, "GET", "/v1/whoami", Value::Null).await.status, 401);
    assert_eq!(call(api, &admin, "DELETE", &revoke, Value::Null).await.code(), "token_not_found");

    let audited = async {
        loop {
            let rows = call(api, &admin, "GET", "/v1/audit", Value::Null).await.json();
            let has_row = |action: &str, to: &str| {
                rows["items"].as_array().unwrap().iter().any(|row| row["did"] == action && row["to"] == to)
            };
            if has_row("POST /v1/namespaces/{ns}/tasks/{name}/trigger", "cmp_leaky_***") {
                assert!(has_row("revoke_token", "leaky") && !rows.to_string().contains(&leaky), "{rows}");
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    within("the denial is audited", audited).await;
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_tokens_and_permissions_work_at_once_on_every_node() {
    let (nodes, admin) = cluster().await;
    let apis: Vec<SocketAddr> = nodes.iter().map(|node| node.api_address().unwrap()).collect();
    // Run many concurrently, so that followers lag behind on some of them.
    let used = (0..40).map(async |number| {
        let name = format!("new-{number}");
        let role = format!("/v1/roles/new-{number}");
        let rights = async |rights: Value| {
            let put = call(apis[0], &admin, "PUT", &role, json!({"rights": rights})).await;
            assert_eq!(put.status, 200, "{}", put.json());
        };
        rights(json!(["read"])).await;
        let token = create_token(apis[0], &admin, &name, json!([{"role": name}])).await;
        for api in &apis[1..] {
            let whoami = call(*api, &token, "GET", "/v1/whoami", Value::Null).await;
            assert_eq!(whoami.status, 200, "{name}: {}", whoami.json());
        }
        rights(json!(["read", "observe"])).await;
        for api in &apis[1..] {
            let cluster = call(*api, &token, "GET", "/v1/cluster", Value::Null).await;
            assert_eq!(cluster.status, 200, "{name}: {}", cluster.json());
        }
    });
    futures::future::join_all(used).await;
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_flushes_its_denials_on_shutdown() {
    let (mut nodes, admin) = cluster().await;
    let [leader, follower] = [0, 1].map(|node: usize| nodes[node].api_address().unwrap());
    let viewer = create_token(leader, &admin, "viewer", json!([{"role": "viewer"}])).await;
    assert_eq!(call(follower, &viewer, "GET", "/v1/audit", Value::Null).await.status, 403);
    nodes.remove(1).shutdown(common::DRAIN).await.unwrap();
    let audit = call(leader, &admin, "GET", "/v1/audit?by=token%3Aviewer", Value::Null).await.json();
    assert_eq!(
        (&audit["items"][0]["did"], &audit["items"][0]["refused"]),
        (&json!("GET /v1/audit"), &json!("forbidden"))
    );
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_removes_itself_audits_the_caller() {
    let (mut nodes, admin) = cluster().await;
    let [leader, other] = [0, 1].map(|node: usize| nodes[node].api_address().unwrap());
    assert_eq!(call(leader, &admin, "PUT", "/v1/namespaces/billing", Value::Null).await.status, 201);
    let path = format!("/v1/cluster/nodes/{}", nodes[0].replica().node_id());
    let removed = call(leader, &admin, "DELETE", &path, Value::Null).await;
    assert_eq!(removed.status, 200, "{}", removed.json());
    let audit = within("the others have a leader", async {
        loop {
            let response = call(other, &admin, "GET", "/v1/audit", Value::Null).await;
            if response.status == 200 {
                return response.json();
            }
        }
    });
    let audit = audit.await;
    assert_eq!((&audit["items"][0]["did"], &audit["items"][0]["by"]), (&json!("remove_node"), &json!("file:admin")));
    let _ = nodes.remove(0).shutdown(common::DRAIN).await;
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_authentication_the_audit_is_empty_with_a_note() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    assert_eq!(call(api, "", "PUT", "/v1/namespaces/billing", Value::Null).await.status, 201);
    let audit = call(api, "", "GET", "/v1/audit", Value::Null).await.json();
    assert_eq!(audit["items"], json!([]));
    assert!(audit["note"].as_str().unwrap().contains("--tokens"), "{audit}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_authentication_is_reported_and_rejects_writes() {
    let open = NodeId(3);
    let (nodes, admin) = cluster_of(|config| {
        if config.replica.node == open {
            config.access = None;
        }
    })
    .await;
    let api = |id: u64| {
        let node = nodes.iter().find(|node| node.replica().node_id() == NodeId(id)).unwrap();
        node.api_address().unwrap()
    };
    if nodes[0].replica().node_id() == open {
        let moved = call(api(3), "", "POST", "/v1/cluster/leader", json!({"to": 1})).await;
        assert_eq!(moved.status, 200, "{}", moved.json());
    }
    within("the nodes report who has authentication on, and auditing is active", async {
        loop {
            let own_view = call(api(3), "", "GET", "/v1/cluster", Value::Null).await.json();
            let leader = own_view["leader"].as_u64().filter(|leader| *leader != open.0);
            if let Some(leader) = leader {
                let auth_enabled =
                    |cluster: &Value, id: u64| cluster["nodes"][id as usize - 1]["asks_callers"].as_bool();
                let leader_view = call(api(leader), &admin, "GET", "/v1/cluster", Value::Null).await.json();
                let by_leader =
                    [1, 2, 3].map(|id| auth_enabled(&leader_view, id)) == [Some(true), Some(true), Some(false)];
                let by_itself = [leader, 3].map(|id| auth_enabled(&own_view, id)) == [Some(true), Some(false)];
                if by_leader && by_itself {
                    break;
                }
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    })
    .await;
    let rejected = call(api(3), "", "PUT", "/v1/namespaces/billing", Value::Null).await;
    assert_eq!(rejected.status, 503, "the client can retry on another node");
    assert!(rejected.json()["detail"].as_str().unwrap().contains("without --tokens"), "{}", rejected.json());
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metric_names_configured_roles_that_are_missing() {
    let ([admin, _], tokens) = file_tokens(["admin", "kept"]);
    let issuer = json!({"issuer": "a", "audience": "b", "keys": "c", "grants": {"*": [{"role": "temp"}]}});
    let issuers = Issuers::default();
    issuers.replace(BTreeMap::from([("corp".to_owned(), serde_json::from_value::<Issuer>(issuer).unwrap())]));
    let node = common::single_node(|config| {
        config.access = Some(tokens);
        config.issuers = issuers;
    })
    .await;
    let api = node.api_address().unwrap();
    for role in ["kept", "temp"] {
        let created = call(api, &admin, "PUT", &format!("/v1/roles/{role}"), json!({"rights": ["read"]})).await;
        assert_eq!(created.status, 200, "{}", created.json());
    }
    assert!(call(api, &admin, "DELETE", "/v1/roles/temp", Value::Null).await.status < 300, "no token has it");
    within("the metric names the deleted role", async {
        loop {
            let metrics = call(api, &admin, "GET", "/metrics", Value::Null).await;
            let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
            if metrics.contains("campanile_roles_missing{role=\"temp\"} 1") {
                assert!(!metrics.contains("role=\"kept\""), "{metrics}");
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    })
    .await;
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multi_step_request_is_authorized_and_audited_once() {
    /// More runs than one step cancels.
    const RUNS: usize = 1040;
    let (nodes, admin) = cluster().await;
    let [leader, follower] = [0, 1].map(|node: usize| nodes[node].api_address().unwrap());
    for (role, right) in [("writer", "write"), ("founder", "namespaces")] {
        let put = call(leader, &admin, "PUT", &format!("/v1/roles/{role}"), json!({"rights": [right]})).await;
        assert_eq!(put.status, 200, "{}", put.json());
    }
    assert_eq!(call(leader, &admin, "PUT", "/v1/namespaces/billing", Value::Null).await.status, 201);
    let writer = create_token(leader, &admin, "writer", json!([{"role": "writer"}])).await;
    let founder = create_token(leader, &admin, "founder", json!([{"role": "founder"}])).await;
    let task = json!({"target": {"queue": {"name": "mail"}}});
    let many = "/v1/namespaces/billing/tasks/many";
    assert_eq!(call(leader, &admin, "PUT", many, task.clone()).await.status, 201);
    let trigger = format!("{many}/trigger");
    for _ in 0..RUNS / 40 {
        let requests = (0..40).map(|_| call(leader, &admin, "POST", &trigger, Value::Null));
        let triggered = futures::future::join_all(requests).await;
        assert!(triggered.iter().all(|response| response.status < 300), "{}", triggered[0].json());
    }
    let audited = async |actor: &str| {
        let rows = call(leader, &admin, "GET", &format!("/v1/audit?by=token%3A{actor}"), Value::Null).await.json();
        let summary = |row: &Value| (row["did"].as_str().unwrap().to_owned(), row["refused"].is_null());
        rows["items"].as_array().unwrap().iter().map(summary).collect::<Vec<_>>()
    };
    let deleted = call(follower, &writer, "DELETE", &format!("{many}?runs=cancel"), Value::Null).await;
    assert_eq!(deleted.status, 200, "deleting a task includes cancelling its runs: {}", deleted.json());
    let namespace = call(follower, &admin, "GET", "/v1/namespaces/billing", Value::Null).await.json();
    assert_eq!(namespace["live_runs"], 0);
    assert_eq!(audited("writer").await, [("delete_task".to_owned(), true)], "all cancellations share one audit row");

    assert_eq!(call(leader, &admin, "PUT", "/v1/namespaces/billing/tasks/other", task).await.status, 201);
    let deleted = call(follower, &founder, "DELETE", "/v1/namespaces/billing?force=true", Value::Null).await;
    assert_eq!(deleted.status, 204, "deleting a namespace needs no permission inside it");
    assert_eq!(audited("founder").await, [("delete_namespace".to_owned(), true)]);
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_claim_reveals_no_runs_of_other_queues() {
    let (nodes, admin) = cluster().await;
    let api = nodes[0].api_address().unwrap();
    for queue in ["mail", "post"] {
        let path = format!("/v1/namespaces/default/tasks/{queue}");
        assert_eq!(call(api, &admin, "PUT", &path, json!({"target": {"queue": {"name": queue}}})).await.status, 201);
    }
    assert_eq!(call(api, &admin, "POST", "/v1/namespaces/default/tasks/mail/trigger", Value::Null).await.status, 202);
    let mut claims = Vec::new();
    for queue in ["mail", "post", "mail"] {
        let name = format!("{queue}-{}", claims.len());
        let worker = create_token(api, &admin, &name, json!([{"role": "worker", "queues": [queue]}])).await;
        let claim = json!({"worker": "w", "claim_id": "1", "queues": [queue]});
        let claimed = call(api, &worker, "POST", "/v1/namespaces/default/claims", claim).await;
        assert_eq!(claimed.status, 200, "{}", claimed.json());
        claims.push(claimed.json()["runs"].as_array().unwrap().len());
    }
    assert_eq!(claims, [1, 0, 1], "a repeated claim returns the run only to a token with access to its queue");
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_reveals_nothing_to_a_caller_without_read() {
    let (nodes, admin) = cluster().await;
    let api = nodes[1].api_address().unwrap();
    let task = json!({"target": {"queue": {"name": "mail"}}, "payload": "hush"});
    assert_eq!(call(api, &admin, "PUT", "/v1/namespaces/default/tasks/a", task).await.status, 201);
    call(api, &admin, "PUT", "/v1/roles/hand", json!({"rights": ["run"]})).await;
    let runner = create_token(api, &admin, "hand", json!([{"role": "hand"}])).await;
    let triggered = call(api, &runner, "POST", "/v1/namespaces/default/tasks/a/trigger", Value::Null).await.json();
    let run = format!("/v1/namespaces/default/runs/{}", triggered["run"].as_str().unwrap());
    assert_eq!(call(api, &runner, "GET", &run, Value::Null).await.status, 403);
    let retry = format!("{run}/retry");
    let [redacted, full] =
        [&runner, &admin].map(async |token| call(api, token, "POST", &retry, Value::Null).await.json());
    let redacted = redacted.await;
    let full = full.await;
    assert_eq!((&redacted["code"], &full["code"]), (&json!("run_live"), &json!("run_live")));
    assert!(full["detail"].as_str().unwrap().len() > redacted["detail"].as_str().unwrap().len(), "{redacted} {full}");
    let first = || json!({"priority": 1});
    for (token, action, body, shows_payload) in [
        (&admin, "priority", first(), true),
        (&runner, "priority", first(), false),
        (&runner, "cancel", Value::Null, false),
    ] {
        let changed = call(api, token, "POST", &format!("{run}/{action}"), body).await;
        assert_eq!((changed.status, changed.json()["payload"] == "hush"), (200, shows_payload), "{action}");
    }
    for (token, count) in [(&admin, 1), (&runner, 0)] {
        let listed = call(api, token, "GET", "/v1/namespaces", Value::Null).await.json();
        assert_eq!(listed["items"].as_array().unwrap().len(), count, "{listed}");
    }
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

/// Creates one file token per role. Returns the secrets and the tokens.
fn file_tokens<const N: usize>(roles: [&str; N]) -> ([String; N], FileTokens) {
    let mut tokens = BTreeMap::new();
    let secrets = roles.map(|role| {
        let (secret, hash) = new_token(role);
        let grants = vec![Grant { role: role.into(), ..Grant::default() }];
        tokens.insert(role.to_owned(), FileToken { hash: Some(hash), grants, ..FileToken::default() });
        secret
    });
    (secrets, FileTokens::new(tokens))
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_requests_count_towards_the_rate_limit() {
    let ([viewer, admin], tokens) = file_tokens(["viewer", "admin"]);
    let node = common::single_node(|config| {
        config.access = Some(tokens);
        config.requests_per_caller = Some(1);
    })
    .await;
    let api = node.api_address().unwrap();
    let mut statuses = Vec::new();
    for _ in 0..8 {
        statuses.push(call(api, &viewer, "GET", "/v1/audit", Value::Null).await.status);
    }
    assert!(statuses[0] == 403 && statuses.contains(&429), "{statuses:?}");
    let audited = async {
        loop {
            let path = "/v1/audit?refused=true&by=file%3Aviewer";
            let audit = call(api, &admin, "GET", path, Value::Null).await.json();
            let rows = audit["items"].as_array().into_iter().flatten();
            let codes: Vec<&str> = rows.filter_map(|row| row["refused"].as_str()).collect();
            if codes.contains(&"forbidden") && codes.contains(&"rate_limited") {
                return;
            }
            // The admin is limited to one request per second too.
            tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
        }
    };
    within("both denials are audited", audited).await;
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_a_namespace_rate_limit() {
    let (nodes, admin) = cluster().await;
    let apis: Vec<SocketAddr> = nodes.iter().map(|node| node.api_address().unwrap()).collect();
    let path = "/v1/namespaces/default";
    let put = call(apis[0], &admin, "PUT", path, json!({"quota": {"requests_per_second": 6}})).await;
    assert_eq!(put.status, 200, "{}", put.json());
    let shared = async {
        loop {
            let each = apis.iter().flat_map(|api| [*api; 8]);
            let requests = each.map(async |api| call(api, &admin, "GET", path, Value::Null).await.status == 200);
            let accepted = futures::future::join_all(requests).await.into_iter().filter(|accepted| *accepted).count();
            // Slow requests can let the limiter refill, so allow a margin. Without sharing, each node would accept six.
            if (3..=9).contains(&accepted) {
                return;
            }
            // Some nodes may not know the quota yet, or which nodes are up.
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        }
    };
    within("the nodes together accept about six requests", shared).await;
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_is_incomplete_while_a_secret_cannot_be_decrypted() {
    let [old, new] = [("old", "A".repeat(43) + "="), ("new", "/".repeat(42) + "8=")];
    let keys = |active: &str, all: &[&(&str, String)]| {
        let keys = all.iter().map(|(id, key)| ((*id).to_owned(), key.clone()));
        VaultKeys { active: active.to_owned(), keys: keys.collect() }
    };
    let secret = format!("whsec_{}", "A".repeat(32));
    let signed = json!({"target": {"http": {"url": "http://a.example/", "signing_secret": secret}}});
    for (path, body) in [("secrets/hook", json!({"value": "hush"})), ("tasks/signed", signed)] {
        let vault = Vault::new(keys("old", &[&old])).unwrap();
        let node = common::single_node(|config| config.vault = vault.clone()).await;
        let api = node.api_address().unwrap();
        let is_rotated = async || {
            let metrics = send(api, "GET", "/metrics", &[], b"").await;
            String::from_utf8_lossy(&metrics.body).contains("campanile_secrets_sealed{key=\"new\"} 1")
        };
        let put = call(api, "", "PUT", &format!("/v1/namespaces/default/{path}"), body).await;
        assert!(put.status < 300, "{}", put.json());
        vault.replace(keys("new", &[&new])).unwrap();
        // Long enough for two rotation scans.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert!(!is_rotated().await, "another node may have the old key");
        vault.replace(keys("new", &[&old, &new])).unwrap();
        within("every secret is sealed with the new key", async {
            while !is_rotated().await {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            }
        })
        .await;
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metric_names_missing_encryption_keys() {
    let keys = |id: &str| VaultKeys { active: id.to_owned(), keys: [(id.to_owned(), "A".repeat(43) + "=")].into() };
    let secret = format!("whsec_{}", "A".repeat(32));
    let signed = json!({"target": {"http": {"url": "http://a.example/", "signing_secret": secret}}});
    let disk = MemDisk::new();
    for (path, key, body) in [("secrets/hook", "one", json!({"value": "hush"})), ("tasks/signed", "two", signed)] {
        let node = common::single_node_on(&disk, |config| config.vault = Vault::new(keys(key)).unwrap()).await;
        let put = call(node.api_address().unwrap(), "", "PUT", &format!("/v1/namespaces/default/{path}"), body).await;
        assert!(put.status < 300, "{}", put.json());
        node.shutdown(common::DRAIN).await.unwrap();
    }
    // This node has no keys, and never encrypts or decrypts anything.
    let node = common::single_node_on(&disk, |_| ()).await;
    within("the metric names both keys", async {
        loop {
            let metrics = send(node.api_address().unwrap(), "GET", "/metrics", &[], b"").await;
            let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
            let names = |key: &str| metrics.contains(&format!("campanile_keys_missing{{key=\"{key}\"}} 1"));
            if names("one") && names("two") {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    })
    .await;
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_reject_calls_from_a_removed_node() {
    let (mut nodes, admin) = cluster().await;
    let removed = nodes.pop().unwrap();
    let leader = nodes[0].replica().node_id();
    let api = nodes[0].api_address().unwrap();
    let is_answered = async || removed.replica().query_run(leader, RunId(7), RunQuery::BlockedBy).await.is_ok();
    assert!(is_answered().await, "a member's call is answered");
    let path = format!("/v1/cluster/nodes/{}", removed.replica().node_id());
    let deleted = call(api, &admin, "DELETE", &path, Value::Null).await;
    assert_eq!(deleted.status, 200, "{}", deleted.json());
    within("the leader rejects the removed node", async {
        while is_answered().await {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    })
    .await;
    assert!(!is_answered().await && !is_answered().await, "the leader keeps rejecting it");
    drop(removed);
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwt_caller_gets_the_grants_of_its_groups() {
    let fixture: Value = serde_json::from_str(include_str!("../../src/auth/fixtures/rs256.json")).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = format!("http://{}/keys", listener.local_addr().unwrap());
    // At first the issuer publishes a different key.
    let key_set = Arc::new(Mutex::new(fixture["keys"].to_string().replace("\"r1\"", "\"r0\"")));
    let served_key_set = key_set.clone();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let set = served_key_set.lock().unwrap().clone();
            let response =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{set}", set.len());
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let issuer = |role: &str| {
        let platform = vec![Grant { role: role.into(), ..Grant::default() }];
        let issuer = json!({"issuer": "https://login.example", "audience": "campanile", "keys": keys,
            "grants": {"platform": platform}});
        [("corp".to_owned(), serde_json::from_value::<Issuer>(issuer).unwrap())].into()
    };
    let issuers = Issuers::default();
    issuers.replace(issuer("submitter"));
    let (nodes, admin) = cluster_with(&issuers, None).await;
    // After this write, the cluster is at a feature level that audits callers.
    create_token(nodes[0].api_address().unwrap(), &admin, "other", json!([{"role": "viewer"}])).await;
    let token = fixture["token"].as_str().unwrap();
    let task = json!({"target": {"queue": {"name": "mail"}}});
    *key_set.lock().unwrap() = fixture["keys"].to_string();
    for node in &nodes[..2] {
        let api = node.api_address().unwrap();
        let whoami = call(api, token, "GET", "/v1/whoami", Value::Null).await;
        assert_eq!(whoami.status, 200, "the node fetches the new key: {}", whoami.json());
        let written = call(api, token, "PUT", "/v1/namespaces/default/tasks/a", task.clone()).await;
        assert!(written.status < 300, "{}", written.json());
        assert_eq!(call(api, token, "GET", "/v1/audit", Value::Null).await.status, 403);
    }
    let [leader, follower] = [0, 1].map(|node: usize| nodes[node].api_address().unwrap());
    let audit = call(leader, &admin, "GET", "/v1/audit?to=a", Value::Null).await.json();
    assert_eq!(audit["items"][0]["by"], "jwt:corp:anna", "{audit}");
    issuers.replace(issuer("viewer"));
    assert_eq!(call(follower, token, "PUT", "/v1/namespaces/default/tasks/b", task).await.status, 403);
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}

#[tokio::test]
async fn tls_errors_between_nodes_name_the_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = |name: &str| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let pem = params.self_signed(&key).unwrap().pem();
        (rcgen::Issuer::new(params, key), pem)
    };
    let (trusted, ca) = authority("ours");
    let (untrusted, _) = authority("theirs");
    // Creates a TLS configuration with a certificate for a node name, valid between these years.
    let tls_for = |signer: Option<&rcgen::Issuer<'_, rcgen::KeyPair>>, name: &str, years: [i32; 2]| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        [params.not_before, params.not_after] = years.map(|year| rcgen::date_time_ymd(year, 1, 1));
        let cert = match signer {
            Some(authority) => params.signed_by(&key, authority),
            None => params.self_signed(&key),
        };
        let path = dir.path().join(std::fs::read_dir(dir.path()).unwrap().count().to_string());
        std::fs::create_dir(&path).unwrap();
        let files = [("cert", cert.unwrap().pem()), ("key", key.serialize_pem()), ("ca", ca.clone())];
        let [cert, key, ca] = files.map(|(name, text)| {
            std::fs::write(path.join(name), text).unwrap();
            path.join(name)
        });
        Tls::load(TlsFiles { cert, key, ca: Some(ca), are_mutual: true }).unwrap()
    };
    let now = [2020, 2999];
    let node = "node-2.campanile";
    let caller = tls_for(Some(&trusted), "node-1.campanile", now);
    for (server, expected) in [
        (tls_for(Some(&trusted), node, now), None),
        (tls_for(Some(&untrusted), node, now), Some("issued by \"CN=theirs\"")),
        (tls_for(Some(&trusted), "node-3.campanile", now), Some("node-3.campanile")),
        (tls_for(Some(&trusted), node, [2020, 2021]), Some("it has expired")),
        (tls_for(Some(&trusted), node, [2998, 2999]), Some("it is not valid yet")),
        (tls_for(None, node, now), Some("issued by itself")),
    ] {
        let listener = campanile_seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stream = campanile_seam::connect(&address, std::time::Duration::from_secs(5)).await.unwrap();
        let accepting = async { server.accept(listener.accept().await.unwrap().0).await.err() };
        let (connected, rejected) = tokio::join!(caller.connect(node, stream), accepting);
        let Some(expected) = expected else {
            assert!(connected.is_ok() && rejected.is_none(), "{rejected:?}");
            continue;
        };
        let client_error = connected.err().unwrap().to_string();
        assert!(
            client_error.contains("the peer presented a certificate for \"CN=node-") && client_error.contains(expected),
            "{expected}: {client_error}"
        );
        let server_error = rejected.unwrap().to_string();
        assert!(
            server_error.contains("the peer rejected this node, which presented a certificate for"),
            "{expected}: {server_error}"
        );
    }
    // A client whose own certificate is rejected also learns why, if it waits for the server to send first.
    let server = tls_for(Some(&trusted), node, now);
    for (signer, years) in [(&untrusted, now), (&trusted, [2020, 2021])] {
        let caller = tls_for(Some(signer), "node-1.campanile", years);
        let listener = campanile_seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stream = campanile_seam::connect(&address, std::time::Duration::from_secs(5)).await.unwrap();
        let accepting = async { server.accept(listener.accept().await.unwrap().0).await.err() };
        let (connected, rejected) = tokio::join!(caller.connect_and_listen(node, stream), accepting);
        let client_error = connected.err().unwrap();
        assert!(
            rejected.is_some() && client_error.kind() == std::io::ErrorKind::InvalidData,
            "{rejected:?}, {client_error}"
        );
        assert!(
            client_error.to_string().contains("the peer rejected this node, which presented a certificate for"),
            "{client_error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trusted_client_certificate_authenticates_the_caller() {
    let dir = tempfile::tempdir().unwrap();
    // Writes the TLS files for `name`, signed by `authority`.
    let write_files = |directory: &str, authority: &rcgen::Issuer<'_, rcgen::KeyPair>, ca: &str, name: &str| {
        let path = dir.path().join(directory);
        std::fs::create_dir(&path).unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        let files = [
            ("cert", params.signed_by(&key, authority).unwrap().pem()),
            ("key", key.serialize_pem()),
            ("ca", ca.to_owned()),
        ];
        let [cert, key, ca] = files.map(|(name, text)| {
            std::fs::write(path.join(name), text).unwrap();
            path.join(name)
        });
        TlsFiles { cert, key, ca: Some(ca), are_mutual: true }
    };
    let authority = || {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        (rcgen::Issuer::new(params, key), pem)
    };
    let (trusted, trusted_pem) = authority();
    let (untrusted, untrusted_pem) = authority();
    let node = TlsFiles { are_mutual: false, ..write_files("node", &trusted, &trusted_pem, "api.example") };
    let (nodes, _) = cluster_with(&Issuers::default(), Some(&Tls::load(node).unwrap())).await;
    let api = nodes[0].api_address().unwrap();
    let foreign = write_files("foreign", &untrusted, &untrusted_pem, "build.corp.example");
    std::fs::write(foreign.ca.as_ref().unwrap(), &trusted_pem).unwrap();
    let whoami = "GET /v1/whoami HTTP/1.1\r\nhost: api.example\r\nconnection: close\r\n\r\n";
    for (files, expected) in [
        (write_files("build", &trusted, &trusted_pem, "build.corp.example"), "\"name\":\"file:build\""),
        (write_files("other", &trusted, &trusted_pem, "other.example"), "matches the certificate for other.example"),
        (write_files("all", &trusted, &trusted_pem, "*.corp.example"), "unauthenticated"),
        (foreign, ""),
    ] {
        let stream = campanile_seam::connect(&api.to_string(), std::time::Duration::from_secs(5)).await.unwrap();
        let mut response = String::new();
        if let Ok(mut stream) = Tls::load(files).unwrap().connect("api.example", stream).await {
            let _ = stream.write_all(whoami.as_bytes()).await;
            let _ = stream.read_to_string(&mut response).await;
        }
        assert!(response.contains(expected) && response.is_empty() == expected.is_empty(), "{expected:?}: {response}");
    }
    for node in nodes {
        node.shutdown(common::DRAIN).await.unwrap();
    }
}
