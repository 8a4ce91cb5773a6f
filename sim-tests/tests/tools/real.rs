//! Runs real `campanile` processes under faults with `campanile-sim real`, then tampers with the history to verify that
//! the checkers notice.
#![cfg(not(madsim))]

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// A scenario that pauses the leader, isolates it if the machine allows, and kills it. Nodes run commands, and worker
/// processes are killed and paused throughout.
///
/// The kill comes last. A busy machine takes seconds to restart a node, and another fault would then leave no majority.
const SCENARIO: &str = r#"
name = "pause-isolate-kill"
span = "16s"

[workload]
clients = 2
operations_per_second = 5
workers = true

[workload.tasks.every-second]
schedules = [{ every = "1s" }]
target.http.url = "http://receiver/every-second"

[[faults]]
at = "1s"
for = "4s"
fault = "pause"
node = "leader"

[[faults]]
at = "6s"
for = "4s"
fault = "isolate"
node = "leader"

[[faults]]
at = "11s"
for = "4s"
fault = "kill"
node = "leader"

[[faults]]
at = "12s"
for = "1s"
fault = "clock_jump"
node = "any"
by_ms = 100

[expect]
no_missed = true
"#;

/// Returns `CAMPANILE_BINARY`, or else the executable that `make test` built next to `campanile-sim`. There may be
/// neither, as when this package is built alone.
fn campanile_binary() -> Option<PathBuf> {
    let sibling = Path::new(env!("CARGO_BIN_EXE_campanile-sim")).with_file_name("campanile");
    let from_env = std::env::var_os("CAMPANILE_BINARY").map(PathBuf::from);
    from_env.or_else(|| sibling.exists().then_some(sibling))
}

fn sim(arguments: &[&str]) -> (Option<i32>, Value, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_campanile-sim"));
    let output =
        command.args(arguments).arg("--json").env(MARKER_VAR, std::process::id().to_string()).output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    (output.status.code(), serde_json::from_str(&stdout).unwrap_or_default(), stderr)
}

/// Returns the names of the violated checks.
fn failed_checks(verdict: &Value) -> Vec<&str> {
    let lines = verdict["findings"].as_array().unwrap().iter();
    lines.filter(|line| line["judgement"] == "violated").map(|line| line["name"].as_str().unwrap()).collect()
}

#[test]
fn real_processes_pass_and_tampered_histories_fail() {
    let binary = campanile_binary().expect("`campanile` is built: run `cargo build`, or set CAMPANILE_BINARY");
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let scenario = path("scenario.toml");
    let history = path("history.jsonl");
    std::fs::write(&scenario, SCENARIO).unwrap();
    let binary = binary.to_str().unwrap();
    let (code, verdict, stderr) = sim(&["real", &scenario, "--seed", "7", "--binary", binary, "--history", &history]);
    assert_eq!(code, Some(0), "{verdict:#} {stderr}");
    assert_eq!((&verdict["held"], &verdict["source"]), (&true.into(), &"real_processes".into()));
    let count = |value: &Value| value.as_u64().unwrap();
    assert!(count(&verdict["fired"]) >= 20 && count(&verdict["deliveries"]) >= 20, "{verdict:#}");
    assert_eq!((&verdict["faults"]["kill"], &verdict["faults"]["pause"]), (&1.into(), &1.into()));
    // Skipped faults are reported: clock jumps always, and partitions unless running as root.
    let left_out: Vec<&str> =
        verdict["left_out"].as_array().unwrap().iter().map(|left| left["fault"].as_str().unwrap()).collect();
    assert!(left_out.contains(&"clock_jump"), "{left_out:?}");
    assert_eq!(left_out.contains(&"isolate"), verdict["faults"]["isolate"].is_null(), "{left_out:?}");
    assert_failover_in_each_fault(&history);
    assert_work_was_done(&history);
    assert_no_process_is_left();
    assert_tampering_is_detected(&history, &path("tampered.jsonl"));
}

/// Asserts that another node became the leader during each fault, which shows that the fault took effect.
fn assert_failover_in_each_fault(history: &str) {
    let text = std::fs::read_to_string(history).unwrap();
    let mut active_fault: Option<Value> = None;
    let mut failed_over: bool = false;
    for event in text.lines().skip(1).map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        match event["event"].as_str().unwrap() {
            "fault_begins" => {
                active_fault = Some(event);
                failed_over = false;
            }
            "node" if event["what"]["is"] == "leads" => {
                failed_over |= active_fault.as_ref().is_some_and(|fault| fault["nodes"][0] != event["node"]);
            }
            "fault_ends" => assert!(failed_over, "no other node became the leader during {active_fault:?}"),
            _ => {}
        }
    }
}

/// Asserts that nodes ran commands, and that worker processes completed runs and were hit by faults. The verdict covers
/// correctness.
fn assert_work_was_done(history: &str) {
    let text = std::fs::read_to_string(history).unwrap();
    for did in ["ran", "served", "struck"] {
        assert!(text.contains(&format!(r#""did":"{did}""#)), "{did}");
    }
}

/// An environment variable that identifies every process started by this test.
const MARKER_VAR: &str = "REAL_PROCESSES_TEST";

/// Asserts that no process outlives the run.
fn assert_no_process_is_left() {
    let mark = format!("{MARKER_VAR}={}", std::process::id());
    for process in std::fs::read_dir("/proc").unwrap().flatten() {
        // Most entries are not processes, or are not readable.
        let Ok(environment) = std::fs::read(process.path().join("environ")) else { continue };
        let marked = environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes());
        assert!(!marked, "{} is still running", process.path().display());
    }
}

/// Asserts that the checkers reject altered copies of a real history.
fn assert_tampering_is_detected(history: &str, file: &str) {
    let lines: Vec<String> = std::fs::read_to_string(history).unwrap().lines().map(str::to_owned).collect();
    let events: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    // Pick a scheduled run of a task that never changes, so that the schedule alone shows what is missing.
    let succeeded = |run: &Value| {
        events.iter().any(|event| {
            let view = &event["run"];
            event["event"] == "final_run"
                && view["id"] == *run
                && view["state"] == "succeeded"
                && (&view["task"], &view["origin"]) == (&"every-second".into(), &"schedule".into())
        })
    };
    let deliver = events
        .iter()
        .position(|event| event["event"] == "deliver" && event["attempt"] == 1 && succeeded(&event["run"]));
    let deliver = deliver.expect("a delivery of a run that succeeded");
    let check = |lines: Vec<String>, name: &str| {
        std::fs::write(file, lines.join("\n")).unwrap();
        let (code, verdict, stderr) = sim(&["check", file]);
        assert_eq!(code, Some(1), "{name}: {stderr}");
        let failed = failed_checks(&verdict);
        assert!(failed.contains(&name), "{name}: {failed:?}");
    };

    let without = |should_drop: &dyn Fn(usize, &Value) -> bool| -> Vec<String> {
        let kept = lines.iter().zip(&events).enumerate().filter(|(index, (_, event))| !should_drop(*index, event));
        kept.map(|(_, (line, _))| line.clone()).collect()
    };
    let run = &events[deliver]["run"];
    // A lost delivery: the run succeeded, but the receiver never got it.
    let number = &events[deliver]["delivery"];
    check(
        without(&|index, event| index == deliver || event["event"] == "answer" && event["delivery"] == *number),
        "delivery_complete",
    );
    // A lost fire: only the schedule shows that it should exist.
    let is_about_run =
        |event: &Value| event["delivery"] == *number || event["event"] == "final_run" && event["run"]["id"] == *run;
    check(
        (lines.iter().zip(&events))
            .filter(|(_, event)| !is_about_run(event))
            .map(|(line, event)| if event["event"] == "final_ledger" { without_run(event, run) } else { line.clone() })
            .collect(),
        "no_lost_fire",
    );
    // A duplicate delivery.
    let mut doubled = lines.clone();
    let mut duplicate = events[deliver].clone();
    duplicate["delivery"] = 1_000_000.into();
    doubled.insert(deliver + 1, duplicate.to_string());
    check(doubled, "unique_fire");
    // An acknowledged task that has disappeared.
    let task = &events[deliver]["task"];
    check(without(&|_, event| event["event"] == "final_task" && event["task"]["id"] == *task), "durability");
}

/// Returns a final ledger event with `run` removed.
fn without_run(event: &Value, run: &Value) -> String {
    let mut event = event.clone();
    let ledger = &mut event["ledger"];
    let items = ledger["items"].as_array_mut().unwrap();
    let before = items.len();
    items.retain(|line| line["run"] != *run);
    let gone = (before - items.len()) as u64;
    ledger["tally"]["fired"] = (ledger["tally"]["fired"].as_u64().unwrap() - gone).into();
    event.to_string()
}
