//! Tests of real clusters with authentication and TLS, set up by `campanile init`.
#![cfg(target_os = "linux")]

use std::io::{ErrorKind, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use campanile_bench::exposition::Exposition;
use campanile_client::Client;
use campanile_model::NodeId;
use serde_json::Value;

const CAMPANILE: &str = env!("CARGO_BIN_EXE_campanile");
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the binary with only these client variables set.
fn call(variables: &[(&str, &str)], args: &[&str]) -> Output {
    let mut command = Command::new(CAMPANILE);
    for name in ["ENDPOINT", "NAMESPACE", "TOKEN", "CA", "REASON"] {
        command.env_remove(format!("CAMPANILE_{name}"));
    }
    command.args(args).envs(variables.iter().copied()).stdin(Stdio::null()).output().unwrap()
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Triggers a task, and returns the id of its run.
fn trigger(variables: &[(&str, &str)], task: &str) -> String {
    let triggered = call(variables, &["task", "trigger", task, "--json"]);
    let response: Value =
        serde_json::from_slice(&triggered.stdout).unwrap_or_else(|_| panic!("{}", output_text(&triggered)));
    response["run"].as_str().unwrap().to_owned()
}

/// Waits until a run is in `state`, and returns the output of `run get`.
async fn wait_for_state(variables: &[(&str, &str)], run: &str, state: &str) -> String {
    let waits = async {
        loop {
            let read = output_text(&call(variables, &["run", "get", run]));
            if read.contains(state) {
                return read;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let waited = tokio::time::timeout(TIMEOUT, waits).await;
    waited.unwrap_or_else(|_| panic!("not {state}: {}", output_text(&call(variables, &["run", "get", run]))))
}

/// Returns the files under `directory` that contain `text`.
fn files_containing(text: &str, directory: &Path) -> String {
    let found = Command::new("grep").args(["-rlaF", text]).arg(directory).output().unwrap();
    String::from_utf8(found.stdout).unwrap()
}

#[test]
fn public_address_without_security_is_rejected() {
    let data = tempfile::tempdir().unwrap();
    let args =
        ["serve", "--node", "1", "--listen", "0.0.0.0:0", "--peer", "127.0.0.1:7891", "--cluster", "1=127.0.0.1:7891"];
    let output = call(&[], &[&args[..], &["--data", data.path().to_str().unwrap()]].concat());
    assert_eq!(output.status.code(), Some(2), "{}", output_text(&output));
    for word in ["--tokens", "--tls-cert", "--insecure", "campanile init"] {
        assert!(output_text(&output).contains(word), "{word}: {}", output_text(&output));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secure_cluster_authenticates_callers_and_nodes() {
    let options = ClusterOptions {
        serve_args: vec!["--exec-allow=/bin/*".into()],
        secure: true,
        ..ClusterOptions::new(CAMPANILE)
    };
    let mut cluster = ProcessCluster::start(options).await.unwrap();
    let keys = cluster.keys_dir().unwrap();
    let urls = cluster.urls();
    let ca = keys.join("ca.pem");
    let admin = std::fs::read_to_string(keys.join("admin.token")).unwrap();
    let ca = ca.to_str().unwrap();
    let all = urls.join(",");
    let endpoint = ("CAMPANILE_ENDPOINT", all.as_str());
    let without_ca = call(&[endpoint], &["whoami"]);
    assert_eq!(without_ca.status.code(), Some(3), "public CAs do not verify these nodes: {}", output_text(&without_ca));
    let without_token = call(&[endpoint, ("CAMPANILE_CA", ca)], &["whoami"]);
    assert!(output_text(&without_token).contains("unauthenticated"), "{}", output_text(&without_token));
    let as_admin = [endpoint, ("CAMPANILE_CA", ca), ("CAMPANILE_TOKEN", admin.trim()), ("CAMPANILE_REASON", "a test")];
    let create_args = ["token", "create", "ci", "--role", "submitter", "--in", "default"];
    let created = call(&as_admin, &create_args);
    let ci = String::from_utf8(created.stdout.clone()).unwrap();
    assert!(ci.starts_with("cmp_ci_") && ci.lines().count() == 1, "{}", output_text(&created));
    assert!(output_text(&call(&as_admin, &create_args)).contains("token_exists"));
    let as_ci = [endpoint, ("CAMPANILE_CA", ca), ("CAMPANILE_TOKEN", ci.trim())];
    assert!(output_text(&call(&as_ci, &["whoami"])).contains("submitter in default"));
    let denied = call(&as_ci, &["task", "create", "x", "--exec", "/bin/echo"]);
    assert!(output_text(&denied).contains("requires the exec permission"), "{}", output_text(&denied));

    // Any node serves a command's output, by fetching it from the node that ran the command.
    let created = call(&as_admin, &["task", "create", "greet", "--exec", "/bin/echo", "--arg", "hello"]);
    assert!(created.status.success(), "{}", output_text(&created));
    let run = trigger(&as_ci, "greet");
    let follow = call(&as_ci, &["run", "logs", &run, "-f"]);
    assert!(
        output_text(&follow).contains("hello") || output_text(&follow).contains("log_not_found"),
        "{}",
        output_text(&follow)
    );
    wait_for_state(&as_ci, &run, "succeeded").await;
    for url in &urls {
        let variables = [("CAMPANILE_ENDPOINT", url.as_str()), as_ci[1], as_ci[2]];
        assert_eq!(output_text(&call(&variables, &["run", "logs", &run])).trim(), "hello", "{url}");
    }
    let found = call(&as_admin, &["doctor"]);
    assert!(found.status.success() && output_text(&found).starts_with("nothing is wrong"), "{}", output_text(&found));
    let audit = output_text(&call(&as_admin, &["audit", "--to", "greet"]));
    assert!(audit.contains("trigger_task") && audit.contains("file:admin") && audit.contains("a test"), "{audit}");
    let audit = output_text(&call(&as_admin, &["audit", "--to", "greet", "--export"]));
    assert!(audit.lines().count() > 1 && audit.lines().all(|line| line.contains("\"request\":\"cli-")), "{audit}");

    // A node with another cluster's certificate is rejected until it has a valid one again.
    let third = NodeId(3);
    let node_dir = keys.join("node-3");
    let init = |directory: &Path| {
        let node = cluster.node(third);
        let peer = format!("3={}", node.peer);
        let api = format!("3={}", node.api);
        let created = call(&[], &["init", directory.to_str().unwrap(), "--cluster", &peer, "--listen", &api]);
        assert!(created.status.success(), "{}", output_text(&created));
    };
    let foreign = tempfile::tempdir().unwrap();
    init(foreign.path());
    for file in ["node.pem", "node.key", "ca.pem"] {
        std::fs::copy(foreign.path().join("node-3").join(file), node_dir.join(file)).unwrap();
    }
    cluster.kill9(third).unwrap();
    cluster.spawn(third).unwrap();
    assert!(
        cluster.wait_ready(third, Duration::from_secs(3)).await.is_err(),
        "the cluster's CA did not sign its certificate"
    );
    let logs: String = [1, 2].map(|id| std::fs::read_to_string(&cluster.node(NodeId(id)).log).unwrap()).concat();
    assert!(logs.contains("failed to authenticate as a node of this cluster"), "{logs}");
    // Both sides log the certificate's subject and issuer.
    let third_log = std::fs::read_to_string(&cluster.node(third).log).unwrap();
    for (side, logs) in [("the others", &logs), ("the third", &third_log)] {
        for expected in ["it belongs to another cluster, or its CA is missing", "CN=node-", "CN=Campanile cluster CA"] {
            assert!(logs.contains(expected), "{side}, {expected:?}: {logs}");
        }
    }
    let found = output_text(&call(&as_admin, &["doctor"]));
    assert!(found.contains("TLS trust failed between this node and node 3"), "{found}");
    std::fs::remove_dir_all(&node_dir).unwrap();
    let node = cluster.node(third);
    let peer = format!("3={}", node.peer);
    let api = format!("3={}", node.api);
    let created = call(&[], &["init", keys.to_str().unwrap(), "--cluster", &peer, "--listen", &api]);
    assert!(output_text(&created).contains("node-3"), "{}", output_text(&created));
    cluster.wait_ready(third, TIMEOUT).await.expect("the node reloads its certificate");
    cluster.shutdown(TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_usable_but_never_stored_or_shown_in_clear() {
    // Log at trace level, to catch any leak into the logs.
    let serve_args = ["--exec-allow=/bin/*", "--log=trace", "--snapshot-interval=1s", "--webhook-deny=127.0.0.0/8"];
    // On a busy machine, that logging makes the nodes too slow for the default election timeouts.
    let timeouts = ["--heartbeat=500ms", "--election-min=2s", "--election-max=4s"];
    let serve_args = serve_args.into_iter().chain(timeouts).map(str::to_owned).collect();
    let options = ClusterOptions { serve_args, secure: true, ..ClusterOptions::new(CAMPANILE) };
    let cluster = ProcessCluster::start(options).await.unwrap();
    let keys = cluster.keys_dir().unwrap();
    let urls = cluster.urls();
    let [ca, token] = ["ca.pem", "admin.token"].map(|file| keys.join(file));
    let [ca_text, admin] = [&ca, &token].map(|file| std::fs::read_to_string(file).unwrap());
    let endpoint = urls.join(",");
    let as_admin = [
        ("CAMPANILE_ENDPOINT", endpoint.as_str()),
        ("CAMPANILE_CA", ca.to_str().unwrap()),
        ("CAMPANILE_TOKEN", admin.trim()),
    ];
    let signing = "whsec_cGxhbnRlZCBpbiB0aGUgY2xlYXIsIGFzIGl0IHdlcmU=";
    let planted = ["planted-in-the-clear", signing, "planted-in-a-variable", "planted-in-a-header"];
    let mut set = Command::new(CAMPANILE);
    set.args(["secret", "set", "hook"]).envs(as_admin).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut set = set.spawn().unwrap();
    set.stdin.take().unwrap().write_all(planted[0].as_bytes()).unwrap();
    assert!(set.wait().unwrap().success());
    let line = r#"echo "with $KEY and $OWN"; test "$(printf %s "$KEY" | wc -c) $(printf %s "$OWN" | wc -c)" = "20 21""#;
    let own = format!("OWN={}", planted[2]);
    let env = ["--env", "KEY={{ secrets.hook }}", "--env", &own];
    let uses = [&["task", "create", "uses", "--exec", "/bin/sh", "--arg", "-c", "--arg", line][..], &env].concat();
    assert!(call(&as_admin, &uses).status.success(), "{}", output_text(&call(&as_admin, &uses)));
    let run = trigger(&as_admin, "uses");
    wait_for_state(&as_admin, &run, "succeeded").await;
    let printed = output_text(&call(&as_admin, &["run", "logs", &run]));
    assert_eq!(printed.trim(), "with *** and ***", "secrets are masked in the stored output");
    let header = format!("Authorization: Bearer {}", planted[3]);
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    receiver.set_nonblocking(true).unwrap();
    let denied_url = format!("http://{}/", receiver.local_addr().unwrap());
    let signed = ["task", "create", "signed", "--url", denied_url.as_str(), "--signing-secret", signing];
    assert!(call(&as_admin, &[&signed[..], &["--header", &header]].concat()).status.success());
    for (task, shown) in [("uses", "OWN=whsec_***"), ("signed", "Authorization: whsec_***")] {
        let read = output_text(&call(&as_admin, &["task", "get", task]));
        assert!(read.contains(shown) && !planted.iter().any(|text| read.contains(text)), "{read}");
    }
    let denied = wait_for_state(&as_admin, &trigger(&as_admin, "signed"), "failed").await;
    assert!(denied.contains("where webhooks may not go"), "{denied}");
    assert_eq!(receiver.accept().unwrap_err().kind(), ErrorKind::WouldBlock, "a node connected to a denied address");

    // After two more snapshots on each node, all data is in the database files. The first may have started too early.
    let client_of =
        |url: &String| Client::builder([url.as_str()]).ca(ca_text.as_str()).token(&admin).unwrap().build().unwrap();
    let nodes: Vec<Client> = urls.iter().map(client_of).collect();
    let snapshots = async || {
        let mut taken = Vec::new();
        for node in &nodes {
            let metrics = Exposition::new(node.metrics().await.unwrap());
            taken.push(metrics.value("campanile_raft_snapshots_taken_total").unwrap());
        }
        taken
    };
    let before = snapshots().await;
    let two_more = async {
        for round in 0.. {
            if snapshots().await.iter().zip(&before).all(|(now, before)| *now >= before + 2.0) {
                break;
            }
            // A node takes no snapshot unless something was written.
            nodes[0].create_namespace(&format!("after-{round}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, two_more).await.expect("the nodes take snapshots");
    for text in planted {
        let found = files_containing(text, cluster.directory());
        assert_eq!(found, "", "{text} is in the clear");
    }
    let found = files_containing(admin.trim(), cluster.directory());
    assert_eq!(Path::new(found.trim()), token, "only admin.token holds the token");
}

/// Replaces files in a node's directory, and waits until the node logs a reload. The API does not show reloads.
async fn replace_files(cluster: &ProcessCluster, node: NodeId, files: &[(&str, &[u8])]) {
    let log = &cluster.node(node).log;
    let reloads = || std::fs::read_to_string(log).unwrap().matches("certificates were read again").count();
    let before = reloads();
    let node_dir = cluster.keys_dir().unwrap().join(format!("node-{node}"));
    for (name, content) in files {
        // Replace atomically, because the node may read the file at any moment.
        std::fs::write(node_dir.join("new"), content).unwrap();
        std::fs::rename(node_dir.join("new"), node_dir.join(name)).unwrap();
    }
    let reloaded = async {
        while reloads() == before {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reloaded).await.expect("the node reloads its files");
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_can_be_rotated_without_downtime() {
    let options = ClusterOptions { secure: true, ..ClusterOptions::new(CAMPANILE) };
    let mut cluster = ProcessCluster::start(options).await.unwrap();
    let keys = cluster.keys_dir().unwrap();
    let nodes = [1, 2, 3].map(NodeId);
    let addresses = |address_of: fn(&campanile_bench::cluster::NodeProcess) -> &String| {
        nodes.map(|id| format!("{id}={}", address_of(cluster.node(id)))).join(",")
    };
    let peers = addresses(|node| &node.peer);
    let apis = addresses(|node| &node.api);
    let new = tempfile::tempdir().unwrap();
    let created = call(&[], &["init", new.path().to_str().unwrap(), "--cluster", &peers, "--listen", &apis]);
    assert!(created.status.success(), "{}", output_text(&created));
    let read = |path: std::path::PathBuf| std::fs::read(path).unwrap();
    let old_ca = read(keys.join("ca.pem"));
    let new_ca = read(new.path().join("ca.pem"));
    let both = [&old_ca[..], &new_ca[..]].concat();

    // From here on, clients trust both CAs, as the nodes do.
    let ca = String::from_utf8(both.clone()).unwrap();
    let token = read(keys.join("admin.token"));
    let token = String::from_utf8(token).unwrap();
    let client_of =
        |urls: Vec<String>| Client::builder(urls).ca(ca.clone()).token(token.trim()).unwrap().build().unwrap();
    let all = client_of(cluster.urls());
    let each = cluster.urls().into_iter().map(|url| client_of(vec![url]));
    let each: Vec<Client> = each.collect();
    let is_working = async |step: &str| {
        let works = async {
            for client in &each {
                while client.ready().await.is_err() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            while all.cluster().await.is_ok_and(|seen| seen.nodes.iter().any(|node| !node.up)) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            all.create_namespace("after").await
        };
        let worked = tokio::time::timeout(TIMEOUT, works).await;
        worked.unwrap_or_else(|_| panic!("{step}: timed out")).unwrap_or_else(|error| panic!("{step}: {error}"));
    };
    for node in nodes {
        replace_files(&cluster, node, &[("ca.pem", &both)]).await;
    }
    for node in nodes {
        let own = new.path().join(format!("node-{node}"));
        let key = read(own.join("node.key"));
        let certificate = read(own.join("node.pem"));
        replace_files(&cluster, node, &[("node.key", &key), ("node.pem", &certificate)]).await;
        is_working("a node has its new certificate").await;
    }
    for node in nodes {
        replace_files(&cluster, node, &[("ca.pem", &new_ca)]).await;
    }
    // A restarted node has only the new CA and certificate.
    for node in nodes {
        cluster.kill9(node).unwrap();
        cluster.spawn(node).unwrap();
        is_working("a node has restarted").await;
    }
    cluster.shutdown(TIMEOUT).await.unwrap();
}
