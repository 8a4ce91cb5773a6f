//! Tests of valid scenario files, and of the error messages for invalid ones.

use std::fs;

use super::*;

const TASK: &str = "[workload.tasks.a]\nschedules = [{ every = \"1s\" }]\ntarget.http.url = \"http://r/\"\n";

fn read_text(text: &str) -> Result<Scenario, String> {
    read_str(text, Path::new("s.toml")).map_err(|error| error.to_string())
}

#[test]
fn errors_give_their_position_and_cause() {
    let fault = |fields: &str| format!("{TASK}[[faults]]\n{fields}\n");
    let expect = |fields: &str| format!("{TASK}[expect]\n{fields}\n");
    let gone = "[[faults]]\nat = \"10s\"\nfault = \"receiver_gone\"\n";
    for (text, position, expected) in [
        ("nodes = 3\nsapn = \"60s\"\n".into(), "2:1", "did you mean `span`?"),
        (format!("time_scale = \"coarse\"\nfinal_phase = true\n{TASK}"), "2:1", "`final_phase` cannot be combined"),
        (format!("{TASK}[bounds]\nwaiter_effects = 1\n"), "5:1", "1 is less than 2"),
        ("nodes = [".into(), "1:10", ""),
        (format!("nodes = 8\n{TASK}"), "1:1", "`nodes` is 8; use 1 to 7"),
        (format!("nodes = 0\n{TASK}"), "1:9", "`nodes` is 0; use 1 to 7"),
        (format!("nodes = \"some\"\n{TASK}"), "1:9", "a number of nodes"),
        (format!("nodes = \"drawn\"\n{gone}{TASK}"), "1:1", "need a fixed number of nodes"),
        (format!("span = \"10 parsecs\"\n{TASK}"), "1:8", "not a duration"),
        (format!("span = \"0s\"\n{TASK}"), "1:1", "`span` must be longer than 0"),
        (format!("time_scale = \"corse\"\n{TASK}"), "1:14", "did you mean `coarse`?"),
        (format!("start = \"yesterday\"\n{TASK}"), "1:9", "not an RFC 3339 instant"),
        (String::new(), "1:1", "the workload is empty"),
        ("nodes = 3\n[workload]\nclients = 3\n".into(), "2:2", "must be set together"),
        (format!("{TASK}overlap = \"skipp\"\n"), "4:11", "did you mean `skip`?"),
        (format!("{TASK}overlapp = \"skip\"\n"), "4:1", "did you mean `overlap`?"),
        (TASK.replace("every = \"1s\"", "cron = \"61 * * * *\""), "1:17", "61"),
        (TASK.replace("every = \"1s\"", "cron = \"0 0 31 2 *\""), "1:17", "task \"a\""),
        (TASK.replace("tasks.a", "tasks.t0"), "1:17", "has the form of a task id"),
        (TASK.replace("http://r/", "ftp://r/"), "1:17", "not an http or https URL"),
        (format!("{TASK}[bounds]\nplan = 3\n"), "5:1", "did you mean \"plans\"?"),
        (format!("{TASK}[bounds]\npage_items = 0\n"), "5:1", "0 is less than 1"),
        (fault("at = \"1s\"\nfault = \"partitoin\"\nside = [1]"), "6:1", "did you mean \"partition\"?"),
        (fault("at = \"1s\"\nfault = \"earthquake\""), "6:1", "expected one of partition, one_way"),
        (fault("at = \"1s\"\nfault = \"kill\"\nnode = 1\nfro = \"1s\""), "8:1", "did you mean \"for\"?"),
        (fault("at = \"1s\"\nfault = \"add_node\"\nnode = 1"), "7:1", "unknown field of the fault add_node"),
        (fault("at = \"1s\"\nfault = \"kill\""), "4:1", "needs `node`"),
        (fault("fault = \"kill\"\nnode = 1"), "4:1", "needs `at`"),
        (fault("at = \"1s\"\nfault = \"kill\"\nnode = 4"), "7:1", "there is no node 4; the nodes are 1 to 3"),
        (fault("at = \"1s\"\nfault = \"kill\"\nnode = \"laeder\""), "7:1", "did you mean \"leader\"?"),
        (fault("at = \"1s\"\nfault = \"kill\"\nnode = -1"), "7:1", "there is no node -1"),
        (fault("at = \"1s\"\nfault = \"panic\"\nnode = 1\npart = \"the cook\""), "8:1", "unknown part \"the cook\""),
        (fault("at = \"60s\"\nfault = \"kill\"\nnode = 1"), "5:1", "begins at 1m, and the span ends at 1m"),
        (fault("at = \"1x\"\nfault = \"kill\"\nnode = 1"), "5:1", "not a duration"),
        (fault("at = \"1s\"\nfor = \"0s\"\nfault = \"kill\"\nnode = 1"), "6:1", "`for` must be longer than 0"),
        (fault("at = \"1s\"\nfault = \"partition\"\nside = [1, 2, 3]"), "7:1", "3 of 3 nodes"),
        (fault("at = \"1s\"\nfault = \"partition\"\nside = \"all\""), "7:1", "must be a list"),
        (fault("at = \"1s\"\nfault = \"partition\"\nside = [\"est\"]"), "7:1", "did you mean \"east\"?"),
        (fault("at = \"1s\"\nfault = \"one_way\"\nfrom = [\"leader\"]\nto = [\"leader\"]"), "8:1", "on both sides"),
        (fault("at = \"1s\"\nfault = \"kill\"\nzone = \"north\""), "7:1", "expected one of east, west"),
        (fault("at = \"1s\"\nfault = \"kill\"\nzone = \"east\"\nnode = 1"), "7:1", "not both"),
        (fault("at = \"1s\"\nfault = \"add_node\"\nrepeat = \"9s\""), "7:1", "such as { every = "),
        (fault("at = \"1s\"\nfault = \"add_node\"\nrepeat.every = \"1ms\""), "7:1", "1 to 10000"),
        (fault("at = \"1s\"\nfault = \"add_node\"\nrepeat = { every = \"20s\", times = 4 }"), "7:1", "only 3 of the 4"),
        (fault("at = \"1s\"\nfault = \"lose_node\"\nnode = \"any\"\nrepeat.every = \"9s\""), "6:1", "at most 1"),
        (format!("{TASK}[zones]\na = [1]\nb = [2, 1]\n"), "6:1", "node 1 is listed twice"),
        (format!("{TASK}[zones]\na = [4]\n"), "5:1", "there is no node 4"),
        (format!("preferred_zone = \"east\"\n{TASK}[zones]\nnorth = [1]\n"), "1:1", "expected one of north"),
        (format!("{TASK}[settings]\nelection_min = \"1s\"\n"), "4:2", "must be above `election_min`, 1s"),
        (format!("{TASK}[settings]\nheartbeat = \"1s\"\n"), "4:2", "at least two heartbeats"),
        (format!("{TASK}[settings]\nelection_mx = \"1s\"\n"), "5:1", "did you mean `election_max`?"),
        (fault("at = \"1s\"\nfault = \"one_way\"\nfrom = [1]\nto = [1]"), "8:1", "on both sides"),
        (fault("at = \"1s\"\nfault = \"loss\"\nper_mille = 1001"), "7:1", "1 to 1000"),
        (fault("at = \"1s\"\nfault = \"delay\"\nmin = \"2s\"\nmax = \"1s\""), "7:1", "more than max"),
        (fault("at = \"1s\"\nfault = \"receiver_answers\"\nstatus = 42"), "7:1", "not a valid response status"),
        (fault("at = \"1s\"\nfault = \"rolling_upgrade\"\nevery = \"0s\""), "7:1", "must not be 0"),
        (fault("at = \"1s\"\nfault = \"receiver_flaky\"\nper_mille = 0"), "7:1", "1 to 1000"),
        (fault("at = \"1s\"\nfor = \"9s\"\nfault = \"lose_node\"\nnode = 1"), "6:1", "never comes back"),
        (fault("at = \"1s\"\nfault = \"wipe_disk\"\nzone = \"east\""), "6:1", "leave no majority"),
        (fault("at = \"1s\"\nfault = \"lose_node\"\nnode = 4"), "7:1", "there is no node 4"),
        (
            fault(
                "at = \"1s\"\nfault = \"lose_node\"\nnode = 1\n[[faults]]\nat = \"2s\"\nfault = \"lose_node\"\nnode = 2",
            ),
            "10:1",
            "3 nodes can lose at most 1",
        ),
        (format!("{TASK}[swarm]\nkinds = [\"kill\", \"paus\"]\n"), "5:18", "did you mean \"pause\"?"),
        (format!("{TASK}[swarm]\nkinds = []\n"), "5:9", "`kinds` is empty"),
        (format!("{TASK}[swarm]\nevery = \"0s\"\n"), "5:1", "must not be 0"),
        (expect("max_lateness = \"0s\""), "5:1", "can never be met"),
        (expect("max_latness = \"1s\""), "5:1", "did you mean `max_lateness`?"),
        (format!("{gone}{}", expect("no_missed = true")), "8:1", "receiver_gone begins at 10s and never ends"),
        (format!("{gone}for = \"55s\"\n{}", expect("all_succeed = true")), "9:1", "can never be met"),
        (
            format!(
                "{TASK}[[workload.operations]]\nat = \"61s\"\nclient = 1\naction = {{ do = \"get\", name = \"a\" }}\n"
            ),
            "5:1",
            "the span ends",
        ),
        (
            format!(
                "{TASK}[[workload.operations]]\nat = \"1s\"\nclient = 1\naction = {{ do = \"git\", name = \"a\" }}\n"
            ),
            "7:17",
            "did you mean `get`?",
        ),
    ] {
        let error = read_text(&text).expect_err(&text);
        assert!(error.starts_with(&format!("s.toml:{position}: ")) && error.contains(expected), "{error}\nfor\n{text}");
        assert!(!error.contains('\n'), "{error}");
    }
}

#[test]
fn omitted_keys_get_their_defaults() {
    let scenario = read_text(TASK).unwrap();
    assert_eq!((scenario.name.as_str(), scenario.nodes, scenario.span), ("s", 3, Millis::from_secs(60)));
    assert_eq!((scenario.seed, scenario.time_scale, scenario.plan()), (None, TimeScale::Normal, None));
}

#[test]
fn every_section_is_parsed() {
    let text = format!(
        "name = \"x\"\nnodes = 5\nstart = \"2026-03-29T00:00:00Z\"\nspan = \"2h\"\ntime_scale = \"coarse\"\nseed = 7\n{TASK}\
         [[faults]]\nat = \"10s\"\nfor = \"5s\"\nfault = \"partition\"\nside = [1, 2]\n\
         [[faults]]\nat = \"1m\"\nfault = \"clock_jump\"\nnode = \"leader\"\nby_ms = -250\n\
         [swarm]\nkinds = [\"kill\"]\n[bounds]\nplans = 3\n[expect]\nmax_lateness = \"2s\"\nno_repeats = true\n"
    );
    let scenario = read_text(&text).unwrap();
    assert_eq!((scenario.nodes, scenario.seed, scenario.time_scale), (5, Some(7), TimeScale::Coarse));
    let faults: Vec<_> = scenario.faults.iter().map(|f| (f.fault.name(), f.at.0, f.duration.map(|l| l.0))).collect();
    assert_eq!(faults, [("partition", 10_000, Some(5000)), ("clock_jump", 60_000, None)]);
    assert_eq!(scenario.bounds, Bounds::from([("plans".to_owned(), 3)]));
    assert_eq!(scenario.expect.max_lateness, Some(Millis::from_secs(2)));
    // The scenario survives a round trip through TOML.
    assert_eq!(read_text(&scenario.text().unwrap()).unwrap(), scenario);
}

#[test]
fn zones_and_repeats_stand_for_several_faults() {
    let read = |faults: &str| {
        let zones = "zones = { a = [1, 2], b = [3], c = [4, 5] }";
        read_text(&format!("nodes = 5\n{zones}\nfaults = [{faults}]\n{TASK}")).unwrap()
    };
    for (short, long) in [
        ("{ at = '1s', fault = 'partition', zone = 'a' }", "{ at = '1s', fault = 'partition', side = [1, 2] }"),
        (
            "{ at = '1s', fault = 'one_way', from = ['c', 3], to = ['leader'] }",
            "{ at = '1s', fault = 'one_way', from = [4, 5, 3], to = ['leader'] }",
        ),
        (
            "{ at = '1s', for = '2s', fault = 'kill', zone = 'c' }",
            "{ at = '1s', for = '2s', fault = 'kill', node = 4 }, { at = '1s', for = '2s', fault = 'kill', node = 5 }",
        ),
        (
            "{ at = '20s', fault = 'transfer_leader', repeat.every = '20s' }",
            "{ at = '20s', fault = 'transfer_leader' }, { at = '40s', fault = 'transfer_leader' }",
        ),
        (
            "{ at = '1s', fault = 'add_node', repeat = { every = '3s', times = 2 } }",
            "{ at = '1s', fault = 'add_node' }, { at = '4s', fault = 'add_node' }",
        ),
    ] {
        let scenario = read(short);
        assert_eq!(scenario, read(long));
        assert_eq!(read_text(&scenario.text().unwrap()).unwrap(), scenario);
    }
}

#[test]
fn explicit_operations_become_the_plan() {
    let text = format!(
        "{TASK}[[workload.operations]]\nat = \"1s\"\nclient = 1\nnode = 2\naction = {{ do = \"pause\", name = \"a\" }}\n"
    );
    let scenario = read_text(&text).unwrap();
    let plan = scenario.plan().unwrap();
    assert_eq!((plan.operations.len(), plan.operations[0].node), (1, 2));
    assert_eq!(read_text(&scenario.text().unwrap()).unwrap(), scenario);
    let swarm = format!("{text}[swarm]\n");
    assert!(read_text(&swarm).unwrap_err().contains("cannot be combined with a swarm"));
}

#[test]
fn tasks_load_from_a_crontab_and_a_directory() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("scenario.toml");
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    fs::create_dir(folder.path().join("tasks")).unwrap();
    write("tab", "CRON_TZ=Europe/Berlin\n# name: nightly\n30 2 * * * http://r/nightly\n");
    write("tasks/by-file.toml", "schedules = [{ every = \"1m\" }]\n[target.http]\nurl = \"http://r/\"\n");
    write("tasks/x.toml", "name = \"own\"\nid = \"t1\"\nschedules = []\ntarget.http.url = \"http://r/\"\n");
    write("tasks/shown.json", r#"{"name":"shown","version":3,"schedules":[],"target":{"http":{"url":"http://r/"}}}"#);
    write("tasks/README.md", "not a task");
    write("scenario.toml", "[workload]\ncrontab = \"tab\"\ntasks_dir = \"tasks\"\n");
    let workload = read(&file).unwrap().workload;
    assert_eq!(Vec::from_iter(workload.tasks.keys()), ["nightly"]);
    assert_eq!(
        Vec::from_iter(workload.definitions.tasks.keys()),
        ["by-file", "own", "shown"],
        "they may wait for long"
    );

    let error = || read(&file).unwrap_err().to_string();
    write("tasks/bad.toml", "schedules = []\ntarget.http.url = \"http://r/\"\nprioritty = 1\n");
    assert!(error().contains("tasks/bad.toml:3:") && error().contains("prioritty"), "{}", error());
    write("tasks/bad.toml", "name = \"own\"\nschedules = []\ntarget.http.url = \"http://r/\"\n");
    assert!(error().contains("task \"own\" is defined twice"), "{}", error());
    write("tab", "@hourly http://r/\n61 * * * * /bin/true\n");
    assert!(error().contains("tab:2:1: "), "{}", error());
    write("scenario.toml", "[workload]\ncrontab = \"nowhere\"\n");
    assert!(error().contains("nowhere: No such file"), "{}", error());
    write("tab", "# nothing\n");
    write("scenario.toml", "[workload]\ncrontab = \"tab\"\n");
    assert!(error().contains("tab defines no task"), "{}", error());
}

#[test]
fn every_example_scenario_is_valid() {
    let folder = Path::new("scenarios");
    let mut names = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let file = entry.unwrap().path();
        if file.extension().is_some_and(|extension| extension == "toml") {
            let scenario = read(&file).unwrap_or_else(|error| panic!("{error}"));
            assert!(!scenario.about.is_empty(), "{} has no `about`", file.display());
            assert_eq!(Some(scenario.name.as_str()), file.file_stem().and_then(|stem| stem.to_str()));
            names.push(scenario.name);
        }
    }
    assert!(names.len() > 16, "{names:?}");
    assert_eq!(read_text(super::super::DEFAULT).unwrap().name, "default");
}
