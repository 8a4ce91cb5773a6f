//! Tests the commands that start child processes, by running the real executable against a script that fakes the
//! simulator.
#![cfg(not(madsim))]

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use campanile_sim::scenario::Scenario;
use serde_json::Value;

const FAKE_SIMULATOR: &str = "tests/fake/simulator.sh";

struct CommandOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl CommandOutput {
    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {} {}", self.stdout, self.stderr))
    }
}

fn sim(arguments: &[&str]) -> CommandOutput {
    run(&[arguments, &["--simulator", FAKE_SIMULATOR]].concat())
}

fn run(arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(env!("CARGO_BIN_EXE_campanile-sim"));
    let Output { status, stdout, stderr } = command.args(arguments).env_remove("CAMPANILE_SIMULATOR").output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    CommandOutput { code: status.code(), stdout: text(stdout), stderr: text(stderr) }
}

/// Writes a scenario whose name selects the fake simulator's behaviour.
fn scenario(folder: &Path, name: &str) -> PathBuf {
    let file = folder.join(format!("{name}.toml"));
    let text = format!(
        "name = \"{name}\"\n[workload.tasks.needed]\nschedules = [{{ every = \"1s\" }}]\n\
         target.http.url = \"http://receiver/\"\n[workload.tasks.other]\nschedules = [{{ every = \"1s\" }}]\n\
         target.http.url = \"http://receiver/\"\n"
    );
    std::fs::write(&file, text).unwrap();
    file
}

/// Writes the same scenario with an explicit plan of 6 faults and 40 operations.
fn expanded_scenario(folder: &Path, name: &str) -> PathBuf {
    let file = scenario(folder, name);
    let plan = serde_json::from_str(include_str!("../fake/plan.json")).unwrap();
    let planned = campanile_sim::scenario::read(&file).unwrap().with_plan(&plan);
    std::fs::write(&file, planned.text().unwrap()).unwrap();
    file
}

/// Shrinks a failing seed. Returns the smallest scenario and the command's JSON output.
fn shrink(file: &Path, seed: &str) -> (Scenario, Value) {
    let smallest = file.with_extension("smallest");
    let paths = [file, &smallest].map(|path| path.to_str().unwrap());
    let output = sim(&["shrink", paths[0], "--seed", seed, "--out", paths[1], "--json"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(output.stderr.lines().filter(|line| line.starts_with("trial ")).count() > 2, "{}", output.stderr);
    (campanile_sim::scenario::read(&smallest).unwrap(), output.json())
}

#[test]
fn sweep_reports_failing_seeds_with_replay_commands() {
    let folder = tempfile::tempdir().unwrap();
    let file = scenario(folder.path(), "fourth");
    let file = file.to_str().unwrap();
    let keep = folder.path().join("kept");
    let junit = folder.path().join("junit.xml");
    let flags = ["--keep", keep.to_str().unwrap(), "--junit", junit.to_str().unwrap(), "--jobs", "3"];
    let output = sim(&[&["sweep", file, "--seeds", "10", "--json"][..], &flags].concat());
    assert_eq!(output.code, Some(1), "{}", output.stderr);
    let json = output.json();
    let mut seeds: Vec<u64> =
        json["failures"].as_array().unwrap().iter().map(|f| f["seed"].as_u64().unwrap()).collect();
    seeds.sort_unstable();
    assert_eq!(seeds, [4, 8]);
    let rows = json["seeds"].as_array().unwrap();
    let held: Vec<u64> =
        rows.iter().filter(|row| row["held"] == true).map(|row| row["seed"].as_u64().unwrap()).collect();
    assert_eq!(held, [1, 2, 3, 5, 6, 7, 9, 10]);
    assert_eq!(json["held"], false);
    let lateness = [&rows[2], &json["median"], &json["worst"]].map(|row| row["worst_lateness_ms"].as_u64());
    assert_eq!(lateness, [Some(300), Some(600), Some(1000)]);
    assert_eq!(json["marks"], serde_json::json!({"always_hit": 20, "hit_by_seed_5": 1}));
    assert!(json["rechecked"].as_u64().unwrap() >= 2 && json["differing"] == serde_json::json!([]));
    assert!(output.stderr.contains(&format!("replay --seed 4 {file}")), "{}", output.stderr);
    assert!(keep.join("seed-4.jsonl").exists() && keep.join("seed-8.html").exists());
    let junit = std::fs::read_to_string(junit).unwrap();
    assert!(junit.contains("failures=\"2\"") && junit.contains("8 seeds held"), "{junit}");
}

#[test]
fn sweep_fails_on_missed_marks_only_when_required() {
    let output = sim(&["sweep", "--seeds", "4", "--jobs", "2"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(
        output.stdout.contains("4 seeds") && output.stdout.contains("never hit: hit_by_seed_5"),
        "{}",
        output.stdout
    );
    assert_eq!(sim(&["sweep", "--seeds", "4", "--require-marks"]).code, Some(1));
    assert_eq!(sim(&["sweep", "--seeds", "3..6", "--require-marks"]).code, Some(0));
}

#[test]
fn play_retries_only_when_marks_are_missed() {
    let folder = tempfile::tempdir().unwrap();
    let play = |file: &Path, seeds| {
        let output = sim(&["play", file.to_str().unwrap(), "--seeds", seeds, "--json"]);
        let played = output.json();
        assert_eq!(played[0]["held"], output.code == Some(0), "{}", output.stderr);
        (output.code, played[0]["seed"].as_u64(), played[0]["tried"].as_u64())
    };
    let story = scenario(folder.path(), "story");
    assert_eq!(play(&story, "5"), (Some(0), Some(3), Some(3)));
    assert_eq!(play(&story, "2"), (Some(1), Some(2), Some(2)));
    let wrong = scenario(folder.path(), "fourth");
    std::fs::write(&wrong, format!("seed = 4\n{}", std::fs::read_to_string(&wrong).unwrap())).unwrap();
    assert_eq!(play(&wrong, "5"), (Some(1), Some(4), Some(1)));
}

#[test]
fn sweep_resumes_where_it_stopped() {
    let folder = tempfile::tempdir().unwrap();
    let file = scenario(folder.path(), "fourth");
    let state = folder.path().join("state.json");
    let file = file.to_str().unwrap();
    let state = state.to_str().unwrap();
    let sweep = ["sweep", file, "--resume", state, "--jobs", "1", "--json"];
    let first = sim(&[&sweep[..], &["--seeds", "20", "--stop-after", "1"]].concat());
    assert_eq!(first.code, Some(1));
    assert_eq!(first.json()["failures"].as_array().unwrap().len(), 1);
    let done = first.json()["through"].as_u64().unwrap();
    assert!((5..8).contains(&done), "{done}");
    let second = sim(&[&sweep[..], &["--seeds", "20"]].concat()).json();
    assert_eq!(second["failures"].as_array().unwrap().len(), 5);
    assert_eq!((&second["through"], &second["marks"]["always_hit"]), (&21.into(), &40.into()));
    // Every seed is done, so nothing runs again.
    assert_eq!(sim(&[&sweep[..], &["--seeds", "20"]].concat()).json()["marks"]["always_hit"], 40);
    let other = scenario(folder.path(), "other");
    let refused = sim(&["sweep", other.to_str().unwrap(), "--resume", state, "--seeds", "20"]);
    assert_eq!(refused.code, Some(2));
    assert!(refused.stderr.contains("another build, scenario"), "{}", refused.stderr);
}

#[test]
fn nondeterministic_seed_is_detected() {
    let folder = tempfile::tempdir().unwrap();
    let file = scenario(folder.path(), "wavering");
    let file = file.to_str().unwrap();
    let output = sim(&["replay", file, "--seed", "1"]);
    assert_eq!(output.code, Some(1));
    assert!(output.stdout.contains("NOT DETERMINISTIC"), "{}", output.stdout);
    let output = sim(&["sweep", file, "--seeds", "2", "--recheck", "100", "--json"]);
    assert_eq!(output.code, Some(1));
    assert_eq!(output.json()["differing"].as_array().unwrap().len(), 2);
}

#[test]
fn replay_prints_the_trace_hash() {
    let output = sim(&["replay", "--seed", "7"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(output.stdout.contains("same trace: 0000000000000007"), "{}", output.stdout);
    let json = sim(&["replay", "--seed", "7", "--json"]).json();
    assert_eq!((&json["same"], &json["traces"][1]), (&true.into(), &"0000000000000007".into()));
}

#[test]
fn replay_writes_the_files_of_a_run() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["history", "report", "junit"].map(|name| folder.path().join(name));
    let [history, report, junit] = files.each_ref().map(|file| file.to_str().unwrap());
    let output = sim(&["replay", "--seed", "7", "--history", history, "--report", report, "--junit", junit]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(files.iter().all(|file| file.exists()));
}

#[test]
fn shrink_keeps_the_request_that_the_final_phase_could_stand_in_for() {
    let folder = tempfile::tempdir().unwrap();
    let file = expanded_scenario(folder.path(), "hidden");
    std::fs::write(&file, format!("final_phase = true\n{}", std::fs::read_to_string(&file).unwrap())).unwrap();
    let (scenario, _) = shrink(&file, "9");
    assert!(!scenario.final_phase);
    assert_eq!(scenario.workload.operations.len(), 1);
}

#[test]
fn hunt_writes_a_table_and_fails_if_a_bug_is_missed() {
    let folder = tempfile::tempdir().unwrap();
    let table = folder.path().join("table.md");
    let output = sim(&["hunt", "--max-seeds", "6", "--jobs", "2", "--json", "--out", table.to_str().unwrap()]);
    assert_eq!(output.code, Some(1));
    let json = output.json();
    let rows: Vec<_> =
        json["rows"].as_array().unwrap().iter().map(|row| (&row["bug"], &row["caught_by"][0], &row["seed"])).collect();
    let [text, none] = [|text: &str| Value::from(text), |_: &str| Value::Null];
    assert_eq!(rows[0], (&text("early"), &text("unique_fire"), &3.into()));
    assert_eq!(rows[1], (&text("never"), &none(""), &Value::Null));
    assert_eq!(rows[2], (&text("crasher"), &text("crash"), &1.into()));
    let table = std::fs::read_to_string(table).unwrap();
    assert!(
        table.contains("| early | default | unique_fire | 3 | 3 |")
            && table.contains("| never | default | **nothing** |"),
        "{table}"
    );
    assert_eq!(sim(&["hunt", "--planted", "early"]).code, Some(0));
    let typo = sim(&["hunt", "--planted", "erly"]);
    assert_eq!(typo.code, Some(2));
    assert!(typo.stderr.contains("did you mean \"early\""), "{}", typo.stderr);
}

#[test]
fn failing_seed_shrinks_to_the_events_it_needs() {
    let folder = tempfile::tempdir().unwrap();
    let (scenario, json) = shrink(&expanded_scenario(folder.path(), "needle"), "9");
    assert_eq!((&json["events_before"], &json["events"]), (&48.into(), &3.into()));
    assert_eq!(scenario.faults.len(), 1);
    assert_eq!(scenario.faults[0].fault.name(), "kill");
    assert_eq!(scenario.workload.operations.len(), 1);
    assert_eq!(scenario.workload.tasks.keys().collect::<Vec<_>>(), ["needed"]);
    assert_eq!(scenario.seed, json["seed"].as_u64());
    // The trigger comes at 8.5 s.
    assert_eq!(scenario.span, campanile_model::Millis::from_secs(9));
    let passing = sim(&["shrink", "--seed", "1"]);
    assert_eq!(passing.code, Some(2));
    assert!(passing.stderr.contains("nothing to shrink"), "{}", passing.stderr);
    assert!(passing.stderr.starts_with("Simulating seed 1, and then smaller"), "{}", passing.stderr);
}

/// A shell plays the parent command and is killed. The child blocks on a history FIFO that is never written.
#[test]
fn child_exits_when_its_parent_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let line = "mkfifo never; CAMPANILE_SIM_WAITS=$$ \"$0\" check never & echo $!; wait";
    let mut shell = Command::new("sh");
    shell.args(["-c", line, env!("CARGO_BIN_EXE_campanile-sim")]).current_dir(folder.path());
    let mut shell = shell.stdout(Stdio::piped()).spawn().unwrap();
    let mut id = String::new();
    BufReader::new(shell.stdout.take().unwrap()).read_line(&mut id).unwrap();
    std::thread::sleep(Duration::from_secs(1));
    // A zombie process has an empty command line.
    let is_alive = || std::fs::read(format!("/proc/{}/cmdline", id.trim())).is_ok_and(|line| !line.is_empty());
    assert!(is_alive());
    shell.kill().unwrap();
    shell.wait().unwrap();
    let ended = (0..100).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        !is_alive()
    });
    assert!(ended, "process {id} outlived its parent");
}

#[test]
fn operations_that_only_fill_the_log_shrink_to_one_task() {
    let folder = tempfile::tempdir().unwrap();
    let (scenario, _) = shrink(&expanded_scenario(folder.path(), "volume"), "9");
    assert_eq!((scenario.faults.len(), scenario.workload.operations.len()), (1, 0));
    assert_eq!(scenario.workload.tasks.keys().collect::<Vec<_>>(), ["standing-load"]);
}

#[test]
fn coincidental_failure_shrinks_with_another_seeds_faults() {
    let folder = tempfile::tempdir().unwrap();
    let file = scenario(folder.path(), "accident");
    let generated = "[workload]\nclients = 3\noperations_per_second = 2\n[swarm]\nevery = \"5s\"\n";
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + generated).unwrap();
    let (scenario, json) = shrink(&file, "9");
    assert_eq!((scenario.faults.len(), scenario.workload.operations.len()), (1, 0));
    assert_eq!(scenario.workload.tasks.keys().collect::<Vec<_>>(), ["standing-load"]);
    assert!(json["seed"].as_u64() >= Some(60), "{json}");
}

#[test]
fn child_error_is_printed_once() {
    let folder = tempfile::tempdir().unwrap();
    let file = scenario(folder.path(), "refused");
    let file = file.to_str().unwrap();
    for verb in [&["replay", "--seed", "1", file][..], &["sweep", "--seeds", "3", file], &["hunt", file]] {
        let output = sim(verb);
        assert_eq!((output.code, output.stderr.trim()), (Some(2), "error: the child refuses"), "{verb:?}");
    }
}

#[test]
fn a_build_without_the_simulator_says_what_to_do() {
    for verb in
        [&["run"][..], &["sweep", "--seeds", "1"], &["replay", "--seed", "1"], &["hunt"], &["planted"], &["marks"]]
    {
        let output = run(verb);
        assert_eq!(output.code, Some(2), "{verb:?}");
        assert!(output.stderr.contains("make sim-build"), "{verb:?}: {}", output.stderr);
    }
    assert_eq!(run(&["run", "--sed", "1"]).code, Some(2));
    assert!(run(&["check", "/nonexistent"]).stderr.contains("/nonexistent"));
}
