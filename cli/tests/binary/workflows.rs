//! Tests of the `workflow` command and of YAML task files: offline, and against real nodes.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use serde_json::{Value, json};

const CAMPANILE: &str = env!("CARGO_BIN_EXE_campanile");

const ORDER: &str = "\
name: order
target:
  workflow:
    steps:
      pack: {for_each: {items: [1, 2]}, sleep: 0s}
      approve:
        needs: [pack]
        signal: {fail_unless: output.ok}
      ship: {needs: [approve], sleep: 0s}
    finally:
      report: {sleep: 0s}
    output: {id: payload.id}
";

/// Runs the binary in a directory of its own, which has `order.yaml`.
struct Cli {
    endpoints: String,
    directory: tempfile::TempDir,
}

impl Cli {
    /// Without endpoints, any attempt to call a cluster is a usage error.
    fn new(endpoints: &[String]) -> Self {
        let cli = Self { endpoints: endpoints.join(",") + ",", directory: tempfile::tempdir().unwrap() };
        cli.write("order.yaml", ORDER);
        cli
    }

    async fn with_cluster(nodes: u64) -> (Self, ProcessCluster) {
        let cluster = ProcessCluster::start(ClusterOptions { nodes, ..ClusterOptions::new(CAMPANILE) }).await.unwrap();
        (Self::new(&cluster.endpoints()), cluster)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).unwrap();
    }

    fn spawn(&self, args: &str) -> Child {
        let mut command = Command::new(CAMPANILE);
        command.args(args.split(' ')).current_dir(self.directory.path());
        command.env("CAMPANILE_ENDPOINT", &self.endpoints).env_remove("CAMPANILE_NAMESPACE");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Asserts the exit status, and that the command prints all of `texts`. Returns its standard output.
    #[track_caller]
    fn check(&self, args: &str, status: i32, texts: &[&str]) -> String {
        let output = self.spawn(args).wait_with_output().unwrap();
        let printed = String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{args}:\n{printed}");
        for text in texts {
            assert!(printed.contains(text), "{args} did not print {text:?}:\n{printed}");
        }
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn json(&self, args: &str) -> Value {
        serde_json::from_str(&self.check(&format!("{args} --json"), 0, &[])).unwrap()
    }

    /// Starts a command that starts a run and follows it.
    fn follow(&self, args: &str) -> Follower {
        let mut child = self.spawn(&format!("{args} --follow"));
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut follower = Follower { child, lines, run: String::new() };
        follower.run = follower.wait_for(" of occurrence ").split(' ').nth(1).unwrap().to_owned();
        follower
    }
}

struct Follower {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    run: String,
}

impl Follower {
    /// Returns the next line that contains `text`.
    #[track_caller]
    fn wait_for(&mut self, text: &str) -> String {
        let Some(line) = self.lines.by_ref().map(Result::unwrap).find(|line| line.contains(text)) else {
            let mut errors = String::new();
            self.child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
            panic!("the command ended without printing {text:?}: {errors}");
        };
        line
    }

    fn exit_status(&mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn validate_names_the_position_of_each_error() {
    let cli = Cli::new(&[]);
    cli.check("workflow validate order.yaml", 0, &["order.yaml: order is valid: workflow of 3 steps"]);
    assert_eq!(cli.json("workflow validate -f order.yaml")[0]["name"], "order");
    cli.write("cycle.yml", &ORDER.replace("[pack]", "[ship]"));
    cli.write("typo.yml", &ORDER.replace("signal:", "signl:"));
    cli.write("reads.yml", &ORDER.replace("output.ok", "steps.ship.output"));
    let cycle = "cycle.yml:7:9: the steps form a cycle: approve -> ship -> approve";
    assert_eq!(cli.check("workflow validate cycle.yml", 1, &[cycle]), "");
    let expected = ["order is valid", "4 errors", cycle, "typo.yml:8:9: unknown field", "reads.yml:8:18: ", "none.yml"];
    cli.check("workflow validate cycle.yml typo.yml order.yaml reads.yml none.yml", 1, &expected);
}

#[test]
fn graph_draws_a_file_without_a_cluster() {
    let cli = Cli::new(&[]);
    cli.check("workflow graph order.yaml", 0, &["pack  (sleep 0s, for each)\n└─ approve  (signal)\n", "finally:"]);
    cli.check("workflow graph -f order.yaml --format mermaid", 0, &["flowchart TD", "s1 --> s2"]);
    assert_eq!(cli.json("workflow graph order.yaml")["items"][2]["needs"], json!(["approve"]));
    cli.write("two.yaml", &format!("{ORDER}---\n{}", ORDER.replace("order", "other").replace("ship", "post")));
    cli.check("workflow graph two.yaml", 2, &["name one of them: order, other"]);
    cli.check("workflow graph -f two.yaml other --format dot", 0, &["digraph", "post"]);

    let mut child = cli.spawn("workflow graph -");
    let chain: String = (1..10_000).map(|step| format!(", s{step}: {{needs: [s{}], task: t}}", step - 1)).collect();
    write!(child.stdin.take().unwrap(), "target: {{workflow: {{steps: {{s0: {{task: t}}{chain}}}}}}}").unwrap();
    assert_eq!(child.wait_with_output().unwrap().stdout.lines().count(), 10_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_are_written_from_yaml() {
    let (cli, _cluster) = Cli::with_cluster(1).await;
    cli.check("task create -f order.yaml", 0, &["created order"]);
    cli.check("task show order", 0, &["workflow of 3 steps", "└─ approve  (signal)"]);
    cli.check("workflow graph order", 0, &["└─ approve  (signal)"]);
    cli.write("order.yaml", &ORDER.replace("[pack]", "[pack, label]"));
    cli.check("task update order -f order.yaml", 1, &["order.yaml:7:23: ", "there is no such step"]);
    cli.write("two.yaml", "name: a\ntarget: {queue: {name: q}}\n---\nname: b\ntarget: {queue: {name: q q}}\n");
    cli.check("task create -f two.yaml", 1, &["created a", "two.yaml:5:18: b: target.queue.name"]);
    cli.check("workflow graph a", 1, &["is not a workflow"]);
    cli.check("task create hook --url http://127.0.0.1:9/ --capture", 0, &[]);
    assert_eq!(cli.json("task get hook")["target"]["http"]["capture"], true);
    cli.check("role set reader read capture", 0, &["read, capture"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_is_paused_rejected_and_retried() {
    let (cli, _cluster) = Cli::with_cluster(1).await;
    let mut first = cli.follow(r#"workflow run -f order.yaml --payload {"id":18446744073709551617}"#);
    let run = first.run.clone();
    first.wait_for("approve  running  it waits for a signal");
    cli.check(&format!("workflow show {run}"), 0, &["1 of 3 succeeded, 1 running, 1 waiting", "report (finally)"]);
    cli.check(&format!("workflow show {run} --step pack"), 0, &["pack[1]  succeeded"]);
    cli.check(&format!("workflow graph {run}"), 0, &["└─ approve  (running)"]);
    cli.check(&format!("run why {run}"), 0, &["awaiting_signal"]);
    cli.check(&format!("run why {run} --step ship"), 0, &["waiting: it waits for approve"]);
    cli.check(&format!("run why {run} --step pack"), 0, &["items: 2 of 2 succeeded"]);
    cli.check(&format!("run why {run} --step none"), 1, &["step_not_found"]);
    cli.check(&format!("workflow pause {run}"), 0, &["running, paused"]);
    first.wait_for("running, paused");
    assert_eq!(cli.json(&format!("workflow resume {run}"))["paused"], Value::Null);
    cli.check(&format!("workflow signal {run} approve {{"), 2, &["invalid JSON"]);
    cli.check(&format!(r#"workflow signal {run} approve {{"ok":false}}"#), 0, &["signalled step approve"]);
    first.wait_for("ship  blocked");
    assert_eq!(first.exit_status(), Some(1));

    let mut second = cli.follow(&format!("workflow retry {run}"));
    second.wait_for("kept");
    cli.check(&format!(r#"workflow signal {} approve --output {{"ok":true}}"#, second.run), 0, &[]);
    second.wait_for(r#"succeeded; steps: 3 of 3 succeeded; output: {"id":18446744073709551617}"#);
    assert_eq!(second.exit_status(), Some(0));
    let shown = cli.json(&format!("workflow show {}", second.run));
    assert_eq!((&shown["run"]["retry_of"], &shown["items"][0]["kept"]), (&json!(run), &json!(true)));
    cli.check(&format!("workflow retry {} --from ship --latest", second.run), 0, &["the results of 2 steps"]);
    cli.check(&format!("run retry {run} --from pack"), 1, &["already_retried"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_forced_cancel_skips_finally_steps() {
    let (cli, _cluster) = Cli::with_cluster(1).await;
    cli.write("w.yaml", "target: {workflow: {steps: {a: {target: {queue: {name: q}}}}, finally: {z: {sleep: 1d}}}}");
    cli.check("workflow run -f w.yaml", 2, &["w.yaml:1:1: the task has no name"]);
    let mut follower = cli.follow("workflow run w -f w.yaml");
    let run = follower.run.clone();
    follower.wait_for("a  running");
    let why = cli.json(&format!("run why {run} --step a"));
    assert_eq!(why["run_why"]["why"], "no_workers");
    let step_run = why["run"].as_str().unwrap();
    cli.check(&format!("run show {step_run}"), 0, &[&format!("step a of w, run {run}")]);
    cli.check(&format!("workflow show {step_run}"), 1, &["is not a workflow run"]);
    cli.check(&format!("workflow cancel {run}"), 0, &["running, ending as cancelled"]);
    follower.wait_for("z (finally)  running");
    cli.check(&format!("run cancel {run} --force"), 0, &[]);
    assert_eq!(follower.exit_status(), Some(1));
    let lines = cli.check(&format!("workflow show {run} --follow --json"), 1, &["ended as cancelled"]);
    let states: Vec<Value> = lines.lines().map(|line| line.parse::<Value>().unwrap()["state"].take()).collect();
    assert_eq!(states, ["cancelled"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_survives_the_loss_of_the_leader() {
    let (cli, mut cluster) = Cli::with_cluster(3).await;
    let mut follower = cli.follow(r#"workflow run -f order.yaml --payload {"id":1}"#);
    follower.wait_for("it waits for a signal");
    let leader = cluster.leader(Duration::from_secs(30)).await.unwrap();
    cluster.kill9(leader).unwrap();
    cli.check(&format!(r#"workflow signal {} approve {{"ok":true}}"#, follower.run), 0, &[]);
    follower.wait_for("ship  succeeded");
    assert_eq!(follower.exit_status(), Some(0));
}
