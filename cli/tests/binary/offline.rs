//! Tests of the binary without a cluster: offline commands, configuration and error messages.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

/// Returns a command for the binary, without the developer's `CAMPANILE_*` variables.
fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_campanile"));
    command.args(args).stdin(Stdio::null());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CAMPANILE_")) {
        command.env_remove(name);
    }
    command
}

fn run(args: &[&str]) -> Output {
    command(args).output().unwrap()
}

fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap()
}

fn stderr(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).unwrap()
}

#[track_caller]
fn succeeds(args: &[&str]) -> String {
    let output = run(args);
    assert!(output.status.success(), "{args:?}: {}", stderr(&output));
    stdout(&output).to_owned()
}

#[track_caller]
fn succeeds_json(args: &[&str]) -> Value {
    serde_json::from_str(&succeeds(args)).unwrap()
}

/// Asserts that the command exits with `status`, prints each expected text to standard error, and prints nothing to
/// standard output.
#[track_caller]
fn fails(args: &[&str], status: i32, expected: &[&str]) {
    let output = run(args);
    assert_eq!(output.status.code(), Some(status), "{args:?}: {}", stderr(&output));
    assert_eq!(stdout(&output), "", "{args:?}");
    for text in expected {
        assert!(stderr(&output).contains(text), "{args:?} did not print {text:?}:\n{}", stderr(&output));
    }
}

#[test]
fn empty_variable_counts_as_unset() {
    let output = command(&["next", "@daily"]).env("CAMPANILE_CA", "").env("CAMPANILE_TOKEN", "").output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
}

#[test]
fn init_configures_an_additional_node_to_join() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let init = |peers| succeeds(&["init", path, "--cluster", peers, "--listen", "1=0.0.0.0:7701"]);
    let [first, more] = ["1=node-1:7801", "1=node-1:7801,2=10.0.0.2:7801"].map(init);
    assert!(first.contains("https://node-1:7701") && !first.contains("cluster add"), "{first}");
    assert!(more.contains("cluster add"), "{more}");
    let joins = |node: &str| {
        let settings = std::fs::read_to_string(directory.path().join(node).join("campanile.toml")).unwrap();
        settings.contains("join = true")
    };
    assert_eq!(["node-1", "node-2"].map(joins), [false, true]);
    // After an interrupted `init`, the missing nodes still bootstrap the cluster instead of joining it.
    for missing in [&["node-1", "node-2"][..], &["node-2"]] {
        missing.iter().for_each(|node| std::fs::remove_dir_all(directory.path().join(node)).unwrap());
        init("1=node-1:7801,2=10.0.0.2:7801");
        assert_eq!(["node-1", "node-2"].map(joins), [false, false], "{missing:?}");
    }
    let here = "1=127.0.0.1:7801,2=127.0.0.1:7802";
    fails(&["init", path, "--cluster", here], 2, &["nodes 1 and 2 would both listen at 127.0.0.1:7701", "--listen"]);
}

#[test]
fn interrupted_init_reuses_the_ca_key_and_token() {
    let directory = tempfile::tempdir().unwrap();
    let init = || succeeds(&["init", directory.path().to_str().unwrap(), "--cluster", "1=node-1:7801"]);
    let files = || {
        ["ca.key", "admin.token", "tokens.toml"]
            .map(|name| std::fs::read_to_string(directory.path().join(name)).unwrap())
    };
    init();
    let before = files();
    std::fs::remove_dir_all(directory.path().join("node-1")).unwrap();
    // `init` writes these after `ca.key` and `admin.token`, so an interruption can leave them missing.
    ["ca.pem", "tokens.toml"].iter().for_each(|name| std::fs::remove_file(directory.path().join(name)).unwrap());
    assert!(init().contains("node-1"));
    assert_eq!(files(), before);
}

#[test]
fn init_renews_a_deleted_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let init = || succeeds(&["init", directory.path().to_str().unwrap(), "--cluster", "1=node-1:7801"]);
    let files = || {
        ["node.key", "campanile.toml", "node.pem"]
            .map(|name| std::fs::read_to_string(directory.path().join("node-1").join(name)).unwrap())
    };
    init();
    let [key, settings, cert] = files();
    assert!(init().contains("all nodes already exist"));
    std::fs::remove_file(directory.path().join("node-1/node.pem")).unwrap();
    let printed = init();
    assert!(printed.contains("node-1/node.pem") && !printed.contains("cluster add"), "{printed}");
    let [same_key, same_settings, new_cert] = files();
    assert_eq!((same_key, same_settings), (key, settings));
    assert_ne!(new_cert, cert);
}

fn example_crontab() -> String {
    "../examples/crontab".to_owned()
}

#[test]
fn next_handles_the_start_of_daylight_saving_time() {
    let args = ["next", "0 30 2 * * *", "--tz", "Europe/Berlin", "--after", "2026-03-28T12:00:00Z", "--count", "3"];
    let expected = json!([
        {"at": "2026-03-29T03:00:00+02:00", "utc": "2026-03-29T01:00:00.000Z"},
        {"at": "2026-03-30T02:30:00+02:00", "utc": "2026-03-30T00:30:00.000Z"},
        {"at": "2026-03-31T02:30:00+02:00", "utc": "2026-03-31T00:30:00.000Z"},
    ]);
    assert_eq!(succeeds_json(&[&args[..], &["--json"]].concat()), expected);
    assert_eq!(succeeds(&args), "2026-03-29T03:00:00+02:00\n2026-03-30T02:30:00+02:00\n2026-03-31T02:30:00+02:00\n");
}

#[test]
fn next_follows_the_dst_policy() {
    let next = |dst| {
        let args = ["next", "30 2 * * *", "--tz", "Europe/Berlin", "--after", "2026-10-24T12:00:00Z", "--count", "2"];
        succeeds(&[&args[..], &["--dst", dst]].concat())
    };
    assert_eq!(next("twice"), "2026-10-25T02:30:00+02:00\n2026-10-25T02:30:00+01:00\n");
    assert_eq!(next("skip"), "2026-10-25T02:30:00+02:00\n2026-10-26T02:30:00+01:00\n");
}

#[test]
fn next_reads_iso_8601_and_ends_where_the_repeat_ends() {
    let output = run(&["next", "R3/2026-01-31T09:00:00+08:00/P1M", "--after", "2026-01-01T00:00:00Z"]);
    assert!(output.status.success());
    assert_eq!(stdout(&output).lines().count(), 3, "{}", stdout(&output));
    assert!(stdout(&output).starts_with("2026-01-31T09:00:00+08:00\n2026-02-28T09:00:00+08:00\n"));
    assert_eq!(stderr(&output), "every month from 2026-01-31T09:00:00+08:00, 3 times\nno further occurrences\n");
}

#[test]
fn invalid_schedule_is_rejected_with_its_reason() {
    fails(&["next", "30 2 31 2 *"], 1, &["error: never_occurs", "30 2 31 2 *", "hint:"]);
    fails(&["next", "@daily", "--tz", "Mars/Olympus"], 1, &["error: unknown_time_zone", "Mars/Olympus", "hint:"]);
    fails(&["next", "61 * * * *"], 1, &["error: invalid_schedule"]);
    fails(&["next", "R/2026-01-31/P0D"], 1, &["error: invalid_schedule"]);
}

#[test]
fn errors_are_one_json_object_under_json() {
    let output = run(&["--json", "next", "@daily", "--tz", "Mars"]);
    assert_eq!(output.status.code(), Some(1));
    let error: Value = serde_json::from_str(stderr(&output)).unwrap();
    assert_eq!(error["code"], "unknown_time_zone");
    assert!(error["detail"].as_str().unwrap().contains("Mars") && error["hint"].is_string());
}

#[test]
fn a_wrong_command_line_exits_with_2() {
    for args in [
        &["nonsense"][..],
        &["next"],
        &["next", "@daily", "--count", "none"],
        &["next", "@daily", "--count", "0"],
        &["next", "@daily", "--dst", "never"],
        &["next", "@daily", "--after", "yesterday"],
        &["task", "get"],
        &["run", "get", "t1"],
        &["task", "create", "a", "--cron", "@daily"],
        &["task", "create", "a", "--url", "http://a/", "--tz", "UTC"],
        &["task", "create", "a", "--url", "http://a/", "--timeout", "soon"],
        &["task", "create", "a", "--url", "http://a/", "--queue", "mail"],
        &["queue", "set", "mail", "--rate", "fast"],
        &["queue", "set", "mail", "--concurrency", "many"],
        &["queue", "set", "mail", "--pause", "--resume"],
        &["task", "list", "-e", "ftp://a:1"],
        &["task", "list", "-e", "7701"],
        &["serve", "--cluster", "1=a"],
        &["bench", "--only", "submit,nothing"],
        &["bench", "--soak", "1s"],
        &["bench", "--against", "/bin/true"],
        &["bench", "--ramp", "0s"],
        &["bench", "--ramp", "--full"],
    ] {
        fails(args, 2, &["error: "]);
    }
    fails(&["cluster", "add", "x", "a:1"], 2, &["'x'", "it is not a whole number"]);
    fails(&["cluster", "remove", "99999999999999999999"], 2, &["the number is too large"]);
}

#[test]
fn flag_of_another_target_kind_is_a_usage_error() {
    let create = |args: &[&'static str]| [&["task", "create", "a"], args].concat();
    let expected = |flag| ["error: usage: ", flag, "is a queue"];
    fails(&create(&["--queue", "mail", "--method", "GET"]), 2, &expected("--method belongs to a webhook"));
    fails(&create(&["--queue", "mail", "--header", "X-A: 1"]), 2, &expected("--header belongs to a webhook"));
    fails(&create(&["--exec", "/bin/true", "--fair-key", "a"]), 2, &["--fair-key belongs to a queue", "is a command"]);
    fails(&create(&["--url", "http://a/", "--fair-key", "a"]), 2, &["--fair-key belongs to a queue", "is a webhook"]);
    fails(&create(&["--every", "1m"]), 2, &["a task needs a target", "--url, --queue, --exec"]);
}

#[test]
fn help_names_every_command_and_the_exit_statuses() {
    let help = succeeds(&["--help"]);
    for text in
        ["serve", "task", "run", "queue", "worker", "cluster", "import", "next", "completions", "CAMPANILE_ENDPOINT"]
    {
        assert!(help.contains(text), "{text} is not in:\n{help}");
    }
    assert!(help.contains("4  the outcome"), "{help}");
    assert!(help.contains("\nControl access:\n  namespace "), "{help}");
    let task = succeeds(&["task", "--help"]);
    for verb in ["create", "get", "list", "update", "delete", "pause", "resume", "trigger", "preview", "runs", "ledger"]
    {
        assert!(task.contains(&format!("  {verb}")), "{verb}");
    }
    assert!(succeeds(&["completions", "bash"]).contains("_campanile"));
    assert!(succeeds(&["--version"]).starts_with("campanile 0."));
}

#[test]
fn a_node_that_cannot_be_reached_exits_with_3() {
    // The listener is dropped at once, so nothing listens on the port.
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let endpoint = format!("http://127.0.0.1:{port}");
    for args in [&["task", "list"][..], &["cluster", "status"], &["task", "trigger", "a"], &["task", "delete", "a"]] {
        fails(&[args, &["-e", &endpoint]].concat(), 3, &["error: unreachable: ", "refused", "hint:"]);
    }
}

#[test]
fn a_write_whose_response_is_lost_exits_with_4() {
    // This fake node reads a request and closes the connection.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let node = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let mut request = [0; 4096];
        assert!(socket.read(&mut request).unwrap() > 0);
    });
    fails(&["run", "cancel", "r1", "-e", &endpoint], 4, &["error: outcome_unknown: ", "hint:"]);
    node.join().unwrap();
}

#[test]
fn flags_override_environment_which_overrides_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = write(&dir, "campanile.toml", "node = 1\nlog = \"file\"\nlisten = \"h:1\"\ncatch_up_rate = 7\n");
    let output = command(&["serve", "--config", &file, "--print-config", "--listen", "h:3"])
        .envs([("CAMPANILE_LISTEN", "h:2"), ("CAMPANILE_LOG", "environment"), ("CAMPANILE_JOIN", "true")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let settings: toml::Table = stdout(&output).parse().unwrap();
    assert_eq!(settings["listen"].as_str(), Some("h:3"));
    assert_eq!(settings["log"].as_str(), Some("environment"));
    assert_eq!(settings["join"].as_bool(), Some(true));
    assert_eq!(settings["catch_up_rate"].as_integer(), Some(7));
    assert_eq!(settings["drain_timeout"].as_str(), Some("30s"));
}

#[test]
fn a_removed_variable_is_refused_with_its_new_name() {
    for (removed, new) in
        [("CAMPANILE_EXEC_AT_ONCE", "CAMPANILE_EXEC_CONCURRENCY"), ("CAMPANILE_RECEIVERS", "CAMPANILE_WEBHOOK_TLS")]
    {
        let output = command(&["serve", "--print-config"]).env(removed, "1").output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert!(stderr(&output).contains(&format!("{removed}; rename the variable to {new}")), "{}", stderr(&output));
    }
}

#[test]
fn documented_serve_flags_are_accepted() {
    let cluster = "1=127.0.0.1:7801,2=127.0.0.1:7802,3=127.0.0.1:7803";
    let args = ["serve", "--node", "1", "--data", "d", "--listen", "127.0.0.1:7701", "--peer", "127.0.0.1:7801"];
    let printed = succeeds(&[&args[..], &["--cluster", cluster, "--print-config"]].concat());
    let settings: toml::Table = printed.parse().unwrap();
    assert_eq!(settings["cluster"].as_table().unwrap().len(), 3);
    assert_eq!(settings["node"].as_integer(), Some(1));
}

#[test]
fn a_configuration_that_cannot_work_names_the_key() {
    let dir = tempfile::tempdir().unwrap();
    let unknown = write(&dir, "unknown.toml", "node = 1\nlissten = \"h:1\"\n");
    fails(&["serve", "--config", &unknown], 2, &["invalid_configuration", "unknown.toml", "lissten", "line 2"]);
    fails(&["serve", "--config", "/nonexistent.toml"], 2, &["invalid_configuration", "/nonexistent.toml"]);
    fails(&["serve", "--node", "1"], 2, &["data is not set", "--data", "CAMPANILE_DATA"]);
    let base = ["serve", "--node", "1", "--data", "d"];
    fails(&base, 2, &["cluster is not set"]);
    fails(&[&base[..], &["--cluster", "2=h:1"]].concat(), 2, &["cluster does not list node 1", "--join"]);
    fails(&[&base[..], &["--cluster", "1=h:1", "--log", "a=b=c"]].concat(), 2, &["log \"a=b=c\""]);
}

#[test]
fn a_crontab_is_checked_without_a_cluster() {
    let crontab = example_crontab();
    let dry_run = ["import", "crontab", "--tz=UTC", &crontab, "--dry-run", "--endpoint", "http://127.0.0.1:1"];
    let lines = succeeds_json(&[&dry_run[..], &["--json"]].concat());
    let lines = lines.as_array().unwrap();
    assert!(lines.len() >= 5);
    for line in lines {
        assert_eq!(line["result"], "valid", "{line}");
        assert!(line["next"].is_string() && line["line"].is_u64(), "{line}");
    }
    assert!(lines.iter().any(|line| line["name"] == "nightly-report"));
    assert!(succeeds(&dry_run).contains("nightly-report"));

    // A random range such as `0~59` picks a value for each task name.
    let dir = tempfile::tempdir().unwrap();
    let random = ["a", "b", "c"].map(|name| format!("# name: {name}\n0~59 0~23 * * * http://127.0.0.1:9000/\n"));
    let random = write(&dir, "drawn", &random.concat());
    let lines = succeeds_json(&[
        "import",
        "crontab",
        "--tz=UTC",
        &random,
        "--dry-run",
        "--json",
        "--endpoint",
        "http://127.0.0.1:1",
    ]);
    assert!(lines[0]["next"] != lines[1]["next"] || lines[0]["next"] != lines[2]["next"], "{lines}");
}

#[test]
fn invalid_crontab_is_rejected_with_every_error() {
    let dir = tempfile::tempdir().unwrap();
    let crontab = write(
        &dir,
        "crontab",
        "* * * * * http://127.0.0.1:9000/\n61 * * * * http://127.0.0.1:9000/\n* * * * * /usr/bin/true\n\
         # name: two words\n@daily http://h/\n# name: t123\n@daily http://h/\n@daily http://\n",
    );
    for dry_run in [&[][..], &["--dry-run"]] {
        let errors = ["line 2: ", "line 3: ", "line 5: ", "line 7: ", "line 8: ", "nothing was imported"];
        fails(&[&["import", "crontab", "--tz=UTC", &crontab], dry_run].concat(), 1, &errors);
    }
    fails(&["import", "crontab", "--tz=UTC", "/nonexistent"], 1, &["unreadable", "/nonexistent"]);
    let old = dir.path().join("latin1");
    std::fs::write(&old, b"@daily http://h/\n# at the caf\xe9\n@hourly http://h/\n").unwrap();
    fails(&["import", "crontab", "--tz=UTC", old.to_str().unwrap()], 1, &["unreadable", "latin1: line 2 ", "UTF-8"]);
    fails(&["import", "crontab", &crontab, "--tz", "Mars"], 1, &["unknown_time_zone"]);
}

#[test]
fn closed_pipe_is_not_an_error() {
    let mut child = command(&["next", "* * * * *", "--count", "1000"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let mut errors = String::new();
    child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(errors, "every minute (UTC)\n");
}

#[test]
fn definitions_come_from_standard_input_too() {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let send = |definition: &str| {
        let mut child = command(&["task", "create", "a", "-f", "-", "-e", &format!("127.0.0.1:{port}")])
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(definition.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    };
    // Exit status 3 shows that the definition was parsed, and the request was attempted.
    let output = send(r#"{"schedules": [{"every": "1m"}], "target": {"http": {"url": "http://127.0.0.1:9/"}}}"#);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    let output = send(r#"{"shedules": []}"#);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("shedules"), "{}", stderr(&output));
}

fn write(dir: &tempfile::TempDir, name: &str, text: &str) -> String {
    let path: PathBuf = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}
