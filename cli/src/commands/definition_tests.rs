//! Tests of building definitions from flags and files.

use campanile_model::{Code, Rejection, TaskStatus};
use clap::{CommandFactory, FromArgMatches, Parser};

use super::*;

#[derive(Parser)]
#[command(no_binary_name = true)]
struct TestCli {
    #[command(flatten)]
    definition: Definition,
}

fn definition(args: &[&str]) -> Definition {
    let matches = TestCli::command().try_get_matches_from(args).unwrap();
    TestCli::from_arg_matches(&matches).unwrap().definition
}

#[test]
fn flags_build_a_definition() {
    let spec = definition(&[
        "--cron",
        "0 30 2 * * *",
        "--cron",
        "@daily",
        "--tz",
        "Europe/Berlin",
        "--every",
        "15m",
        "--url",
        "http://127.0.0.1:9000/hook",
        "--method",
        "put",
        "--header",
        "X-Team: billing",
        "--label",
        "team=billing",
        "--payload",
        r#"{"a": 1}"#,
        "--priority",
        "-5",
        "--overlap",
        "buffer_one",
        "--timeout",
        "5s",
    ])
    .new_spec()
    .unwrap();
    let json = serde_json::to_value(&spec).unwrap();
    let dst = "vixie";
    let zone = "Europe/Berlin";
    assert_eq!(
        json["schedules"],
        serde_json::json!([
            {"cron": "0 30 2 * * *", "time_zone": zone, "dst": dst},
            {"cron": "@daily", "time_zone": zone, "dst": dst},
            {"every": "15m"}
        ])
    );
    assert_eq!(
        json["target"]["http"],
        serde_json::json!({"url": "http://127.0.0.1:9000/hook", "method": "PUT", "headers": {"X-Team": "billing"}})
    );
    assert_eq!((&json["payload"]["a"], &json["priority"]), (&1.into(), &(-5).into()));
    assert_eq!((spec.overlap, spec.timeout), (Overlap::BufferOne, Millis::from_secs(5)));
}

#[test]
fn update_keeps_fields_without_a_flag() {
    let current = definition(&["--cron", "@daily", "--every", "1h", "--url", "http://a/"]).new_spec().unwrap();
    let changed = definition(&["--priority", "7"]).update("a", current.clone()).unwrap();
    assert_eq!(changed, TaskSpec { priority: 7, ..current.clone() });
    let changed = definition(&["--tz", "Asia/Tokyo"]).update("a", current.clone()).unwrap();
    assert_eq!(changed.schedules.len(), 2);
    assert!(matches!(&changed.schedules[0], Schedule::Cron { time_zone, .. } if time_zone == "Asia/Tokyo"));
    let changed = definition(&["--delay", "5s", "--remove", "every"]).update("a", current).unwrap();
    assert_eq!(changed.schedules, [Schedule::Delay(Millis::from_secs(5))]);
}

#[test]
fn queue_flags_build_a_queue_target() {
    let spec = definition(&["--every", "1h", "--queue", "mail", "--fair-key", "a"]).new_spec().unwrap();
    let json = serde_json::to_value(&spec).unwrap();
    assert_eq!(json["target"], serde_json::json!({"queue": {"name": "mail", "fair_key": "a"}}));
    assert_eq!(spec.timeout, Millis::from_days(1), "the default timeout of a queue target");
    let changed = definition(&["--queue", "print"]).update("a", spec.clone()).unwrap();
    assert_eq!(diff_specs(&spec, &changed), [r#"target.queue.name: "mail" -> "print""#]);
    let changed = definition(&["--remove", "fair-key"]).update("a", spec.clone()).unwrap();
    assert_eq!(diff_specs(&spec, &changed), [r#"target.queue.fair_key: "a" -> (nothing)"#]);
}

#[test]
fn limits_and_successors_can_be_set_and_removed() {
    let limited = ["--queue", "mail", "--concurrency", "a={{ payload.b }}=3", "--rate-limit", "{{ queue }}=5/m"];
    let followed = ["--dedup", "k=10m", "--dedup-mode", "extend", "--on-end", "clean", "--callback", "http://a/"];
    let sharded = ["--shards", "4", "--success-ratio", ".5"];
    let spec = definition(&[&limited[..], &followed, &sharded].concat()).new_spec().unwrap();
    let json = serde_json::to_value(&spec).unwrap();
    assert_eq!(json["concurrency"], serde_json::json!({"key": "a={{ payload.b }}", "limit": 3}));
    assert_eq!(json["rate_limit"], serde_json::json!({"key": "{{ queue }}", "rate": "5/m"}));
    assert_eq!(json["dedup"], serde_json::json!({"key": "k", "ttl": "10m", "mode": "extend"}));
    assert_eq!((&json["on_end"], &json["callback"]["url"]), (&"clean".into(), &"http://a/".into()));
    assert_eq!((&json["shards"], &json["success_ratio"]), (&4.into(), &0.5.into()));
    let parts = ["concurrency", "rate-limit", "dedup", "shards", "on-end", "callback"];
    let removed: Vec<&str> = parts.iter().flat_map(|part| ["--remove", part]).collect();
    let bare = definition(&removed).update("a", spec).unwrap();
    assert_eq!(bare, definition(&["--queue", "mail"]).new_spec().unwrap());
    assert!(TestCli::command().try_get_matches_from(["--queue", "mail", "--concurrency", "a"]).is_err());
    for bad in ["1.5", "NaN", "half", "0.99999"] {
        assert!(TestCli::command().try_get_matches_from(["--shards", "4", "--success-ratio", bad]).is_err(), "{bad}");
    }
    assert!(definition(&["--queue", "mail", "--dedup-mode", "extend"]).new_spec().is_err());
}

#[test]
fn target_of_another_kind_replaces_the_old_one() {
    let webhook = ["--url", "http://a/", "--header", "X-A: 1", "--priority", "7"];
    let webhook = definition(&webhook).new_spec().unwrap();
    let queue = definition(&["--queue", "mail"]).update("a", webhook.clone()).unwrap();
    let expected = definition(&["--queue", "mail", "--priority", "7"]).new_spec().unwrap();
    assert_eq!(queue, expected, "the timeout becomes the new kind's default");
    let back = definition(&["--url", "http://a/", "--header", "X-A: 1"]).update("a", queue).unwrap();
    assert_eq!(back, webhook);
    let short_timeout = definition(&["--timeout", "5s"]).update("a", webhook).unwrap();
    let queue = definition(&["--queue", "mail"]).update("a", short_timeout).unwrap();
    assert_eq!(queue.timeout, Millis::from_secs(5), "an explicit timeout is kept");
}

#[test]
fn flags_of_another_target_kind_are_rejected() {
    for args in [
        &["--queue", "mail", "--method", "GET"][..],
        &["--queue", "mail", "--header", "X-A: 1"],
        &["--queue", "mail", "--signing-secret", "whsec_MTIz"],
        &["--url", "http://a/", "--fair-key", "a"],
    ] {
        assert!(definition(args).new_spec().is_err(), "{args:?}");
    }
    let queue = definition(&["--queue", "mail"]).new_spec().unwrap();
    assert!(definition(&["--method", "GET"]).update("a", queue.clone()).is_err());
    assert!(definition(&["--method", "GET", "--url", "http://a/"]).update("a", queue).is_ok());
    assert!(TestCli::command().try_get_matches_from(["--queue", "mail", "--url", "http://a/"]).is_err());
}

#[test]
fn replacing_one_field_keeps_the_others() {
    let current = [
        "--cron",
        "0 9 * * *",
        "--tz",
        "Europe/Paris",
        "--dst",
        "skip",
        "--every",
        "1h",
        "--url",
        "http://a/",
        "--header",
        "X-A: 1",
        "--label",
        "a=1",
    ];
    let current = definition(&current).new_spec().unwrap();
    let change = ["--cron", "0 10 * * *", "--every", "1h", "--header", "X-B: 2", "--label", "b=2"];
    let changed = definition(&change).update("a", current.clone()).unwrap();
    let cron = "0 10 * * *".to_owned();
    let zone = "Europe/Paris".to_owned();
    let cron = Schedule::Cron { expression: cron, time_zone: zone, dst: Dst::Skip };
    assert_eq!(changed.schedules, [cron, Schedule::Every(Millis::from_secs(3600))]);
    assert_eq!(changed.labels.len(), 2);
    assert_eq!(
        diff_specs(&current, &changed),
        [
            "labels.b: (nothing) -> \"2\"",
            "schedules[0].cron: \"0 9 * * *\" -> \"0 10 * * *\"",
            "target.http.headers.X-B: (nothing) -> \"2\"",
        ]
    );
    let cron = r#"{"cron":"0 9 * * *","time_zone":"Europe/Paris","dst":"skip"}"#;
    let every = r#"{"every":"1h"}"#;
    let removed = definition(&["--remove", "every"]).update("a", current.clone()).unwrap();
    assert_eq!(diff_specs(&current, &removed), [format!("schedules: [{cron},{every}] -> [{cron}]")]);
    let back = definition(&["--remove", "label.b", "--remove", "header.x-b", "--cron", "0 9 * * *", "--every", "1h"]);
    assert_eq!(back.update("a", changed).unwrap(), current);
    assert_eq!(definition(&["--remove", "label.c"]).update("a", current.clone()).unwrap(), current);
    assert!(definition(&["--remove", "lable.c"]).update("a", current).is_err());
}

#[test]
fn every_optional_field_can_be_removed() {
    let plain = definition(&["--every", "1h", "--url", "http://a/"]).new_spec().unwrap();
    for [flag, value] in [
        ["--payload", "1"],
        ["--deadline", "1h"],
        ["--start-at", "2030-01-01T00:00:00Z"],
        ["--end-at", "2030-01-01T00:00:00Z"],
        ["--remaining", "3"],
        ["--pause-on-failure", "3"],
        ["--signing-secret", "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"],
        ["--start-by", "5m"],
    ] {
        let with = definition(&[flag, value]).update("a", plain.clone()).unwrap();
        assert!(!diff_specs(&plain, &with)[0].contains("whsec_"), "no secret is shown");
        for name in [flag[2..].to_owned(), flag[2..].replace('-', "_")] {
            let without = definition(&["--remove", &name]).update("a", with.clone()).unwrap();
            assert_eq!(without, plain, "{name}");
        }
    }
    let follows = definition(&["--follow-redirects"]).update("a", plain.clone()).unwrap();
    assert_eq!(definition(&["--remove", "follow-redirects"]).update("a", follows).unwrap(), plain);
    let allowed = definition(&["--allow-denied-networks"]).update("a", plain.clone()).unwrap();
    assert!(allowed.reaches_denied());
    assert_eq!(definition(&["--remove", "allow-denied-networks"]).update("a", allowed).unwrap(), plain);
}

#[test]
fn changing_a_nested_field_keeps_its_siblings() {
    let current = ["--queue", "mail", "--dedup", "k=10m", "--dedup-mode", "replace", "--broadcast"];
    let mut current = definition(&current).new_spec().unwrap();
    current.broadcast.as_mut().unwrap().labels.insert("disk".into(), "fast".into());
    let changed = definition(&["--dedup", "k=6s", "--broadcast"]).update("a", current.clone()).unwrap();
    assert_eq!(diff_specs(&current, &changed), [r#"dedup.ttl: "10m" -> "6s""#]);
    let changed = definition(&["--dedup-mode", "extend"]).update("a", current.clone()).unwrap();
    assert_eq!(diff_specs(&current, &changed), [r#"dedup.mode: "replace" -> "extend""#]);
}

#[test]
fn worker_label_applies_to_all_targets_but_webhooks() {
    for target in [["--queue", "mail"], ["--exec", "/bin/true"], ["--handler", "press"]] {
        let plain = definition(&target).new_spec().unwrap();
        let labelled = definition(&["--worker-label", "zone=eu"]).update("a", plain.clone()).unwrap();
        assert_eq!(labelled.target.labels().unwrap()["zone"], "eu");
        assert_eq!(definition(&["--remove", "worker-label.zone"]).update("a", labelled).unwrap(), plain);
    }
    assert!(definition(&["--url", "http://a/", "--worker-label", "zone=eu"]).new_spec().is_err());
}

#[test]
fn header_names_are_case_insensitive() {
    let webhook = ["--url", "http://a/", "--header", "authorization: old"];
    let webhook = definition(&webhook).new_spec().unwrap();
    let changed = definition(&["--header", "Authorization: new"]).update("a", webhook.clone()).unwrap();
    assert_eq!(
        diff_specs(&webhook, &changed),
        [
            "target.http.headers.Authorization: (nothing) -> (a secret)",
            "target.http.headers.authorization: (a secret) -> (nothing)",
        ]
    );
    let with_reference =
        definition(&["--header", "Authorization: Bearer {{ secrets.key }}"]).update("a", webhook.clone()).unwrap();
    let expected = r#"target.http.headers.Authorization: (nothing) -> "Bearer {{ secrets.key }}""#;
    assert_eq!(diff_specs(&webhook, &with_reference)[0], expected, "a reference to a secret is not hidden");
}

#[test]
fn duplicate_names_in_flags_are_rejected() {
    let webhook = ["--url", "http://a/"];
    let current = definition(&webhook).new_spec().unwrap();
    for (target, flag, values) in [
        (&webhook[..], "--header", ["a: 1", "A: 2"]),
        (&webhook[..], "--label", ["a=1", "a=2"]),
        (&["--queue", "mail"][..], "--worker-label", ["a=1", "a=2"]),
        (&["--exec", "/bin/true"][..], "--env", ["a=1", "a=2"]),
    ] {
        let args = [target, &[flag, values[0], flag, values[1]][..]].concat();
        for result in [definition(&args).new_spec(), definition(&args).update("a", current.clone())] {
            let error = result.unwrap_err();
            assert_eq!(error.detail(), format!("{flag}: \"a\" is given twice"));
        }
    }
    assert!(definition(&["--label", "a=1", "--label", "A=2", "--url", "http://a/"]).new_spec().is_ok());
}

#[test]
fn incomplete_or_invalid_definitions_are_rejected() {
    assert!(definition(&["--cron", "@daily"]).new_spec().is_err());
    assert!(definition(&["--every", "1m", "--tz", "UTC", "--url", "http://a/"]).new_spec().is_err());
    assert!(definition(&["--payload", "{", "--url", "http://a/"]).new_spec().is_err());
    assert!(definition(&["--file", "/nonexistent"]).new_spec().is_err());
}

#[test]
fn reads_toml_and_the_output_of_task_get() {
    let dir = tempfile::tempdir().unwrap();
    let json = dir.path().join("task.json");
    let toml = dir.path().join("task.toml");
    let get_output = r#"{"id":"t1","version":3,"state":"active","next":null,"priority":4,
            "schedules":[{"every":"1m"}],"target":{"http":{"url":"http://a/"}}}"#;
    std::fs::write(&json, get_output).unwrap();
    std::fs::write(&toml, "priority = 4\n[[schedules]]\nevery = \"1m\"\n[target.http]\nurl = \"http://a/\"\n").unwrap();
    let [from_json, from_toml] =
        [json, toml].map(|file| definition(&["-f", file.to_str().unwrap()]).new_spec().unwrap());
    assert_eq!(from_json, from_toml);
    assert_eq!(from_json.priority, 4);
}

#[test]
fn reads_the_output_of_task_list() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tasks.json");
    let tasks = r#"[{"id":"t1","name":"a","state":"paused","target":{"http":{"url":"http://a/"}}},
            {"id":"t2","name":"t2","target":{"http":{"url":"http://b/"}}}]"#;
    let read_tasks = |name: Option<&str>| {
        definition(&["-f", file.to_str().unwrap(), "--priority", "4"]).new_tasks(name.map(str::to_owned))
    };
    std::fs::write(&file, format!(r#"{{"items": {tasks}, "next_page_token": "AAAA"}}"#)).unwrap();
    assert!(read_tasks(None).is_err(), "a partial list is rejected");
    for text in [tasks.to_owned(), format!("\u{feff}{{\"items\": {tasks}}}")] {
        std::fs::write(&file, text).unwrap();
        let tasks = read_tasks(None).unwrap();
        let names: Vec<_> = tasks.iter().map(|task| (task.name.as_deref(), task.state, task.spec.priority)).collect();
        assert_eq!(names, [(Some("a"), Some(TaskStatus::Paused), 4), (None, None, 4)]);
        assert!(read_tasks(Some("b")).is_err(), "a name cannot be given for a list");
    }
}

#[test]
fn payload_numbers_keep_their_digits() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("task.json", r#"{"payload": {"id": 18446744073709551616}, "target": {"http": {"url": "http://a/"}}}"#),
        ("task.toml", "payload.id = 18446744073709551616\n[target.http]\nurl = \"http://a/\"\n"),
    ] {
        let file = dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        let before = definition(&["-f", file.to_str().unwrap()]).new_spec().unwrap();
        assert_eq!(before.payload.as_ref().map(Json::as_str), Some(r#"{"id":18446744073709551616}"#));
        let after = definition(&["--payload", " 1E+2 "]).update("a", before.clone()).unwrap();
        assert_eq!(diff_specs(&before, &after), [r#"payload: {"id":18446744073709551616} -> 1E+2"#]);
        assert_eq!(definition(&["--payload", "null"]).update("a", before).unwrap().payload, None);
    }
}

#[test]
fn toml_values_that_json_cannot_hold_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("task.toml");
    for payload in ["nan", "{ deep = [-inf] }", r#"{ "$serde_json::private::RawValue" = "[1]" }"#] {
        std::fs::write(&file, format!("payload = {payload}\n[target.http]\nurl = \"http://a/\"\n")).unwrap();
        assert!(definition(&["-f", file.to_str().unwrap()]).new_spec().is_err(), "{payload}");
    }
    std::fs::write(&file, "payload = [1.0, 1e400]\n[target.http]\nurl = \"http://a/\"\n").unwrap();
    let error = definition(&["-f", file.to_str().unwrap()]).new_spec().unwrap_err().summary();
    assert!(error.contains("a number is larger") && error.ends_with("(field: payload)"), "{error}");
}

#[test]
fn an_update_warns_if_an_imported_task_no_longer_outlasts_outages() {
    let imported = ["--queue", "q", "--every", "5m", "--delivery", "at_most_once", "--label", "crontab-queue=q"];
    let before = definition(&imported).new_spec().unwrap();
    let update = |flags: &[&str]| definition(flags).update("t", before.clone());
    let warning = |flags: &[&str]| update_warning("t", &before, &update(flags).unwrap());
    assert!(warning(&["--overlap", "skip"]).unwrap().contains("--outlast-outages"));
    assert_eq!(warning(&["--every", "9m"]), None);
    assert!(update(&["--max-attempts", "4"]).is_err());
}

#[test]
fn schedule_flags_replace_all_schedules() {
    let schedules = |created: &[&str], flags: &[&str]| {
        let before = definition(&[created, &["--queue", "q"]].concat()).new_spec().unwrap();
        serde_json::json!(definition(flags).update("t", before).unwrap().schedules).to_string()
    };
    let nightly = r#"[{"cron":"0 3 * * *","time_zone":"UTC","dst":"vixie"}]"#;
    assert_eq!(schedules(&["--every", "5m"], &["--cron", "0 3 * * *"]), nightly);
    assert_eq!(schedules(&["--cron", "@daily"], &["--cron", "0 3 * * *", "--remove", "every"]), nightly);
    let in_berlin = ["--cron", "@daily", "--tz", "Europe/Berlin"];
    assert_eq!(schedules(&in_berlin, &["--at", "2030-01-05T09:00"]), r#"[{"at":"2030-01-05T08:00:00.000Z"}]"#);
}

#[test]
fn policies_at_their_defaults_follow_the_flags() {
    let once = definition(&["--url", "http://a/"]).new_spec().unwrap();
    assert_eq!(once.retry, Retry::FOR_A_DAY);
    assert_eq!(once.catch_up.window, Millis::from_days(366));
    let update = |flags: &[&str]| definition(flags).update("t", once.clone()).unwrap();
    assert_eq!(update(&["--every", "1h"]).retry, Retry::default());
    assert_eq!(update(&["--max-attempts", "4"]).retry, Retry::default());
    assert_eq!(update(&["--catch-up", "fire_all"]).catch_up.window, Millis::from_days(1));
    let stored = TaskSpec::plain(Vec::new(), once.target.clone());
    assert_eq!(
        definition(&["--priority", "1"]).update("t", stored.clone()).unwrap(),
        TaskSpec { priority: 1, ..stored }
    );
}

#[test]
fn the_zone_applies_to_a_time_without_an_offset() {
    let spec = definition(&["--at", "2030-01-05T09:00", "--tz", "Europe/Berlin", "--queue", "q"]).new_spec().unwrap();
    assert_eq!(spec.schedules, [Schedule::At("2030-01-05T08:00:00Z".parse().unwrap())]);
}

#[test]
fn time_zone_in_the_expression_wins() {
    let paris = definition(&["--cron", "0 9 * * *", "--tz", "Europe/Paris", "--url", "http://a/"]).new_spec().unwrap();
    let zone = |spec: &TaskSpec| match &spec.schedules[0] {
        Schedule::Cron { time_zone, .. } => time_zone.clone(),
        schedule => panic!("{schedule:?}"),
    };
    let berlin = definition(&["--cron", "CRON_TZ=Europe/Berlin 0 9 * * *"]).update("a", paris).unwrap();
    assert_eq!(zone(&berlin), "Europe/Berlin");
    // Earlier builds stored the definition in this form.
    let mut paris = berlin;
    let expression = "CRON_TZ=Europe/Paris 0 9 * * *".into();
    let time_zone = "UTC".into();
    paris.schedules = vec![Schedule::Cron { expression, time_zone, dst: Dst::default() }];
    assert_eq!(zone(&definition(&["--cron", "0 10 * * *"]).update("a", paris).unwrap()), "Europe/Paris");
}

#[test]
fn changing_the_program_keeps_its_arguments() {
    let argv = |spec: &TaskSpec| match &spec.target {
        Target::Exec(exec) => exec.argv.join(" "),
        target => panic!("{target:?}"),
    };
    let echo = definition(&["--exec", "/bin/echo", "--arg", "a", "--arg", "b"]).new_spec().unwrap();
    for (flags, expected) in [
        (&["--exec", "/bin/printf"][..], "/bin/printf a b"),
        (&["--exec", "/bin/printf", "--arg", "c"][..], "/bin/printf c"),
        (&["--arg", "c"][..], "/bin/echo c"),
        (&["--remove", "arg"][..], "/bin/echo"),
        (&["--shell", "date"][..], "date"),
    ] {
        assert_eq!(argv(&definition(flags).update("a", echo.clone()).unwrap()), expected, "{flags:?}");
    }
}

#[test]
fn update_rejects_a_file_that_names_another_task() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("b.json");
    std::fs::write(&file, r#"{"name": "b", "target": {"http": {"url": "http://b/"}}}"#).unwrap();
    let current = definition(&["--url", "http://a/"]).new_spec().unwrap();
    let change = |name: &str| definition(&["-f", file.to_str().unwrap()]).update(name, current.clone());
    assert!(change("a").unwrap_err().detail().contains(r#"defines "b", not "a""#));
    assert!(change("b").is_ok());
}

#[test]
fn error_names_every_invalid_task_of_a_list() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tasks.json");
    let task =
        |name: &str, more: &str| format!(r#"{{"name": "{name}", "target": {{"http": {{"url": "http://a/"}}}}{more}}}"#);
    let tasks = [task("a", ""), task("b", r#", "timout": "5s""#), task("c", r#", "timeout": "5""#)];
    std::fs::write(&file, format!("[{}]", tasks.join(","))).unwrap();
    let error = definition(&["-f", file.to_str().unwrap()]).new_tasks(None).unwrap_err();
    for expected in ["2 of 3 tasks", r#"items[1] "b": "#, "(field: timout)", r#"items[2] "c": "#, "(field: timeout)"] {
        assert!(error.detail().contains(expected), "{expected}: {}", error.detail());
    }
}

fn file_definition(name: &str, text: &str, flags: &[&str]) -> (Definition, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(name);
    std::fs::write(&file, text).unwrap();
    (definition(&[&["-f", file.to_str().unwrap()], flags].concat()), dir)
}

#[test]
fn capture_applies_to_webhooks_and_commands() {
    for target in [["--url", "http://a/"], ["--exec", "/bin/date"]] {
        let plain = definition(&target).new_spec().unwrap();
        let capturing = definition(&["--capture"]).update("a", plain.clone()).unwrap();
        assert!(capturing.target.captures() && !plain.target.captures());
        assert_eq!(definition(&["--remove", "capture"]).update("a", capturing).unwrap(), plain);
    }
    assert!(definition(&["--queue", "mail", "--capture"]).new_spec().is_err());
}

#[test]
fn steps_keep_their_order_in_every_format() {
    for (name, text) in [
        ("a.yaml", "name: a\ntarget: {workflow: {steps: {z: {task: t}, a: {task: t}}}}"),
        ("a.json", r#"{"name": "a", "target": {"workflow": {"steps": {"z": {"task": "t"}, "a": {"task": "t"}}}}}"#),
        ("a.toml", "name = 'a'\n[target.workflow.steps]\nz.task = 't'\na.task = 't'"),
    ] {
        let (definition, _dir) = file_definition(name, text, &["--priority", "1"]);
        let body = serde_json::to_string(&definition.new_tasks(None).unwrap()[0]).unwrap();
        assert!(body.starts_with(r#"{"name":"a""#), "{body}");
        assert!(body.contains(r#""steps":{"z":{"task":"t"},"a":{"task":"t"}}"#), "{body}");
    }
}

#[test]
fn name_that_is_not_a_string_is_rejected() {
    let (definition, _dir) = file_definition("a.yaml", "target: {queue: {name: q}}\nname: 2026", &[]);
    let error = definition.new_tasks(None).unwrap_err();
    assert!(error.detail().ends_with("a.yaml:2:1: invalid type: integer `2026`, expected a string"), "{error:?}");
}

#[test]
fn only_fields_from_the_file_get_a_position() {
    let text = "target: {queue: {name: q}}\njitter: 9d\ndeadline: 1h";
    let (definition, _dir) = file_definition("a.yaml", text, &["--deadline", "0s"]);
    let sent = definition.new_tasks(None).unwrap().remove(0);
    let error = |field| definition.locate(0, &sent, Rejection::new(Code::LimitExceeded, "no").with_field(field));
    assert!(error("jitter").detail().ends_with("a.yaml:2:1: no"));
    assert_eq!(error("deadline").detail(), "no");
}

#[test]
fn diff_hides_the_secrets_of_steps() {
    let text = "target: {workflow: {steps: {a.b: {target: {http: {url: 'http://a/', headers: {Authorization: x}}}}}}}";
    let [before, after] = [text, &text.replace(": x", ": y")].map(|text| file_definition("a.yaml", text, &[]));
    let before = before.0.new_spec().unwrap();
    let after = after.0.new_spec().unwrap();
    let expected = r#"target.workflow.steps["a.b"].target.http.headers.Authorization: (a secret) -> (a secret)"#;
    assert_eq!(diff_specs(&before, &after), [expected]);
    let once = definition(&["--max-attempts", "1"]).update("a", before).unwrap();
    assert_eq!(once.target.workflow().unwrap().defaults.retry.unwrap().max_attempts, 1);
}
