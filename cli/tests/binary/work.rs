//! An end-to-end test of a queue: the binary creates a task on a real node, and a worker executes it through the SDK.

use std::process::{Command, Stdio};

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use campanile_model::api::{BeatRequest, BeatRun, ClaimRequest, CompleteRequest, RetryAsked, RunReport, WorkResult};
use campanile_model::{Json, Ratio};
use serde_json::{Value, json};

/// Runs the binary against these endpoints.
struct Cli(String);

impl Cli {
    #[track_caller]
    fn text(&self, args: &[&str]) -> String {
        let output = Command::new(env!("CARGO_BIN_EXE_campanile"))
            .args(args)
            .env("CAMPANILE_ENDPOINT", &self.0)
            .env_remove("CAMPANILE_NAMESPACE")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[args, &["--json"]].concat())).unwrap()
    }

    /// Asserts that the command's output contains all of `texts`.
    #[track_caller]
    fn assert_prints(&self, args: &[&str], texts: &[&str]) {
        let printed = self.text(args);
        for text in texts {
            assert!(printed.contains(text), "{args:?} did not print {text:?}:\n{printed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_waits_in_its_queue_until_a_worker_has_done_it() {
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::new(env!("CARGO_BIN_EXE_campanile")) };
    let cluster = ProcessCluster::start(options).await.unwrap();
    let client = cluster.client().unwrap();
    let cli = Cli(cluster.endpoints().join(","));

    cli.text(&["task", "create", "letter", "--queue", "mail", "--payload", r#"{"to":"a"}"#]);
    cli.assert_prints(&["task", "get", "letter"], &["queue mail", "1d"]);
    cli.assert_prints(&["task", "list"], &["queue mail"]);
    cli.text(&["queue", "set", "mail", "--rate", "100/s", "--pause"]);
    let run = cli.json(&["task", "trigger", "letter"])["run"].as_str().unwrap().to_owned();
    let why = || cli.json(&["run", "why", &run])["why"].clone();
    assert_eq!(why(), "queue_paused");
    assert_eq!(cli.json(&["queue", "list"])["items"][0]["waiting"], 1);
    cli.text(&["queue", "resume", "mail"]);
    assert_eq!(why(), "no_workers");

    let claimed = client.claim(&ClaimRequest::new("postman", vec!["mail".into()])).await.unwrap();
    let [lease] = &claimed.runs[..] else { panic!("{claimed:?}") };
    assert_eq!((lease.run.to_string(), lease.payload.as_ref().map(Json::as_str)), (run.clone(), Some(r#"{"to":"a"}"#)));
    let heartbeat = BeatRun {
        run: lease.run,
        token: lease.token,
        progress: Some(Ratio(400)),
        checkpoint: None,
        progress_data: None,
    };
    client.heartbeat(&BeatRequest { worker: "postman".into(), runs: vec![heartbeat] }).await.unwrap();
    cli.assert_prints(&["run", "why", &run], &["running", "postman"]);
    cli.assert_prints(&["run", "get", &run], &["queue         mail", "worker        postman", "progress      40 %"]);
    cli.assert_prints(&["queue", "show", "mail"], &["mail  active  0        1       100/s  -"]);
    cli.assert_prints(&["worker", "list"], &["postman  alive"]);

    let done = RunReport {
        output: Some(Json::from_value(&json!({"sent": true}))),
        ..RunReport::new(lease.run, lease.token, WorkResult::Succeed)
    };
    let completed = client.complete(&CompleteRequest { worker: "postman".into(), runs: vec![done] }).await.unwrap();
    assert_eq!(completed.runs[0].status, 200, "{completed:?}");
    cli.assert_prints(&["run", "get", &run], &["succeeded", r#"output        {"sent":true}"#]);
    cli.assert_prints(&["task", "runs", "letter"], &["succeeded", "postman"]);
    assert_eq!(why(), "finished");

    let again = cli.json(&["run", "retry", &run, "--payload", r#"{"to":"b"}"#])["run"].as_str().unwrap().to_owned();
    cli.assert_prints(&["queue", "runs", "mail"], &[&again, "letter", "pending"]);
    cli.assert_prints(&["worker", "pause", "postman"], &["pause"]);
    assert_eq!(client.claim(&ClaimRequest::new("postman", vec!["mail".into()])).await.unwrap().runs, []);
    cli.assert_prints(&["run", "why", &again], &["no_workers", "paused or drained: postman"]);
    cli.assert_prints(&["worker", "resume", "postman"], &["work"]);
    let claimed = client.claim(&ClaimRequest::new("postman", vec!["mail".into()])).await.unwrap();
    let lease = &claimed.runs[0];
    assert_eq!(
        (lease.run.to_string(), lease.payload.as_ref().map(Json::as_str)),
        (again.clone(), Some(r#"{"to":"b"}"#))
    );
    let result = WorkResult::Fail;
    let error = Some("no such street".into());
    let retry = Some(RetryAsked::Never);
    let failed = RunReport { error, retry, ..RunReport::new(lease.run, lease.token, result) };
    client.complete(&CompleteRequest { worker: "postman".into(), runs: vec![failed] }).await.unwrap();
    cli.assert_prints(&["queue", "dead", "mail"], &[&again, "letter", "no such street"]);
    cli.assert_prints(&["queue", "replay", "mail", "--dry-run"], &[&again]);
    let replayed = cli.json(&["queue", "replay", "mail"])["runs"][0]["replayed_as"].as_str().unwrap().to_owned();
    cli.assert_prints(&["queue", "purge", "mail"], &["RUN"]);
    assert_eq!(cli.json(&["queue", "dead", "mail"])["items"], json!([]));
    cli.text(&["run", "cancel", &replayed]);
    cli.assert_prints(&["queue", "purge", "mail"], &[&again]);
    cli.text(&["queue", "delete", "mail"]);
    assert_eq!(cli.json(&["queue", "list"]), json!({"items": []}));
}
