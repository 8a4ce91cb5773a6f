//! Tests of command execution: real programs under the real runner, and tasks that run them on real nodes.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::fs::{Permissions, create_dir, set_permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use campanile_bench::skip;
use campanile_client::{Client, Condition};
use campanile_model::api::RunView;
use campanile_model::{
    Broadcast, ExecLimits, ExecTarget, Level, Millis, NodeId, Ratio, Retry, RunId, RunState, Target, TaskSpec,
};
use campanile_raft::ReplicaConfig;
use campanile_runner::{ATTEMPT_VAR, Commands, End, Isolation, Program, Rules, Running, Stream};
use campanile_seam::Clock;
use campanile_server::{CommandsConfig, Node, NodeConfig};
use campanile_store::engine::mem::MemDisk;
use serde_json::Value;

const CAMPANILE: &str = env!("CARGO_BIN_EXE_campanile");

fn commands() -> Commands {
    commands_with_isolation().0
}

/// Starts a runner, and returns a channel on which it reports how it isolates programs.
fn commands_with_isolation() -> (Commands, std::sync::mpsc::Receiver<Isolation>) {
    let rules = Rules { programs: vec!["/bin/*".into()], shell: true, ..Rules::default() };
    let (report, reports) = std::sync::mpsc::channel();
    let report = Arc::new(move |isolation: &Isolation| drop(report.send(isolation.clone())));
    (Commands::new(CAMPANILE.into(), rules, Clock::system(), report), reports)
}

fn shell(line: &str) -> ExecTarget {
    ExecTarget { shell: true, ..ExecTarget::new(vec![line.into(), "one".into()]) }
}

fn program(exec: ExecTarget, mark: u64, timeout: Millis) -> Program {
    let env = [(ATTEMPT_VAR.to_owned(), mark.to_string())].into();
    Program { exec, input: b"what it reads".to_vec(), run_env: env, timeout, grace: Millis(300) }
}

/// A program's standard output and standard error.
type CapturedOutput = Arc<Mutex<(String, String)>>;

fn start(commands: &Commands, program: Program, lease: Duration) -> (Running, CapturedOutput) {
    let printed = CapturedOutput::default();
    let captured = printed.clone();
    let on_output = move |stream, bytes: &[u8]| {
        let (output, errors) = &mut *captured.lock().unwrap();
        let to = if stream == Stream::Output { output } else { errors };
        to.push_str(&String::from_utf8_lossy(bytes));
    };
    (commands.start(program, Instant::now() + lease, Box::new(on_output)), printed)
}

async fn run_to_end(exec: ExecTarget, mark: u64, timeout: Millis, lease: Duration) -> (End, String, String) {
    let (mut running, printed) = start(&commands(), program(exec, mark, timeout), lease);
    let end = tokio::time::timeout(PATIENCE, running.ended()).await.expect("the program ends");
    let (output, errors) = printed.lock().unwrap().clone();
    (end, output, errors)
}

/// Counts the processes that have `text` among their variables (`environ`) or arguments (`cmdline`).
fn count_processes(file: &str, text: &str) -> usize {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let texts = processes.filter_map(|process| std::fs::read(process.path().join(file)).ok());
    texts.filter(|content| content.split(|byte| *byte == 0).any(|item| item == text.as_bytes())).count()
}

fn count_marked(mark: u64) -> usize {
    count_processes("environ", &format!("{ATTEMPT_VAR}={mark}"))
}

const MINUTE: Duration = Duration::from_secs(60);
const LONG: Millis = Millis::from_mins(1);
/// Programs run at a low priority, so on a busy machine a second of their processor time can take half a minute.
const PATIENCE: Duration = Duration::from_secs(300);

#[tokio::test]
async fn a_program_reads_prints_and_exits() {
    let line =
        r#"cat; echo " $1 $A $HOME" >&2; pwd; umask; ulimit -n; grep -c NoNewPrivs:.1 /proc/self/status; exit 3"#;
    let exec = ExecTarget {
        env: [("A".to_owned(), "b c".to_owned())].into(),
        cwd: Some("/tmp".into()),
        umask: Some("027".into()),
        limits: ExecLimits { files: Some(77), ..ExecLimits::default() },
        ..shell(line)
    };
    let (end, output, errors) = run_to_end(exec, 1001, LONG, MINUTE).await;
    assert_eq!(end, End::Exited(3));
    assert_eq!(output, "what it reads/tmp\n0027\n77\n1\n");
    assert!(errors.starts_with(" one b c /"), "{errors}");
}

#[tokio::test]
async fn failure_names_why_a_program_cannot_run() {
    let no_limits = ExecLimits::default();
    for (exec, expected) in [
        (ExecTarget::new(vec!["/bin/no-such-program".into()]), "No such file"),
        (ExecTarget::new(vec!["/etc/passwd".into()]), "exec_allow"),
        (ExecTarget { cwd: Some("/nowhere".into()), ..shell("true") }, "/nowhere"),
        (ExecTarget { user: Some("nobody".into()), ..shell("true") }, "exec_users"),
        // A variable can grow this large when secrets are substituted.
        (ExecTarget { env: [("A".to_owned(), "x".repeat(5 << 20))].into(), ..shell("true") }, "the limit is"),
        (
            ExecTarget { limits: ExecLimits { cpu: Some(Millis(1)), ..no_limits }, ..shell("while :; do :; done") },
            "limits.cpu",
        ),
        (
            ExecTarget {
                limits: ExecLimits { cpu: Some(Millis(1)), ..no_limits },
                ..shell("trap '' XCPU; while :; do :; done")
            },
            "limits.cpu",
        ),
        (
            ExecTarget { limits: ExecLimits { files: Some(2_000_000_000), ..no_limits }, ..shell("true") },
            "limits.files",
        ),
    ] {
        match run_to_end(exec, 1002, Millis::from_mins(5), PATIENCE).await.0 {
            End::Failed(why) | End::NotStarted(why) => assert!(why.contains(expected), "{why}"),
            other => panic!("got {other:?}, expected a failure with {expected}"),
        }
    }
}

#[tokio::test]
async fn invalid_executable_is_not_passed_to_a_shell() {
    let folder = tempfile::tempdir().unwrap();
    let job = folder.path().canonicalize().unwrap().join("job");
    std::fs::write(&job, "").unwrap();
    set_permissions(&job, Permissions::from_mode(0o755)).unwrap();
    let name = job.display().to_string();
    let rules = Rules { programs: vec![name.clone()], ..Rules::default() };
    let commands = Commands::new(CAMPANILE.into(), rules, Clock::system(), Arc::new(|_: &Isolation| {}));
    // An empty file, as a failed copy leaves it, which a shell would accept; and a script with Windows line endings.
    for (mark, content, expected) in [(1003, "", "format"), (1004, "#!/bin/sh\r\n", "interpreter")] {
        std::fs::write(&job, content).unwrap();
        let (mut running, _) = start(&commands, program(ExecTarget::new(vec![name.clone()]), mark, LONG), MINUTE);
        let end = tokio::time::timeout(Duration::from_secs(20), running.ended()).await.expect("the program ends");
        assert!(matches!(&end, End::NotStarted(why) if why.contains(expected)), "{end:?}");
    }
}

#[tokio::test]
async fn program_does_not_inherit_ignored_signals() {
    let folder = tempfile::tempdir().unwrap();
    let nohup = folder.path().join("nohup");
    std::fs::write(&nohup, format!("#!/bin/sh\nexec env --ignore-signal=HUP,CHLD {CAMPANILE} \"$@\"\n")).unwrap();
    set_permissions(&nohup, Permissions::from_mode(0o755)).unwrap();
    let rules = Rules { shell: true, ..Rules::default() };
    let commands = Commands::new(nohup, rules, Clock::system(), Arc::new(|_: &Isolation| {}));
    let (mut running, _) = start(&commands, program(shell("trap 'exit 7' HUP; kill -HUP $$"), 1005, LONG), MINUTE);
    assert_eq!(
        tokio::time::timeout(Duration::from_secs(20), running.ended()).await.expect("the program ends"),
        End::Exited(7)
    );
}

#[tokio::test]
async fn timeout_ends_any_program() {
    let short = Millis(300);
    assert_eq!(run_to_end(shell("sleep 60"), 1010, short, MINUTE).await.0, End::TimedOut);
    // The program ignores SIGTERM.
    assert_eq!(
        run_to_end(shell("trap '' TERM; while :; do sleep 1; done"), 1011, short, MINUTE).await.0,
        End::TimedOut
    );
    // The program prints without end, and its output is throttled.
    let (end, output, _) = run_to_end(shell("while :; do echo yes; done"), 1012, short, MINUTE).await;
    assert_eq!(end, End::TimedOut);
    assert!(output.len() < 4 << 20, "{} bytes", output.len());
    // The lease is not renewed.
    assert_eq!(
        run_to_end(shell("trap '' TERM; sleep 60"), 1013, LONG, Duration::from_millis(300)).await.0,
        End::Abandoned
    );
    assert_eq!((1010..=1013).map(count_marked).sum::<usize>(), 0, "no process survives");
}

#[tokio::test]
async fn program_with_an_expired_lease_is_not_started() {
    let folder = tempfile::tempdir().unwrap();
    let begun = folder.path().join("begun");
    let commands = commands();
    let line = format!("echo >{}", begun.display());
    // Repeat, because a program that is started and killed at once only sometimes has an effect.
    for _ in 0..40 {
        let (mut late, _) = start(&commands, program(shell(&line), 1014, LONG), Duration::ZERO);
        assert_eq!(late.ended().await, End::Abandoned);
    }
    assert!(!begun.exists());
}

#[tokio::test]
async fn slow_start_does_not_block_other_programs() {
    let folder = tempfile::tempdir().unwrap();
    let job = folder.path().canonicalize().unwrap().join("job");
    std::fs::write(&job, "#!/bin/sh\n").unwrap();
    set_permissions(&job, Permissions::from_mode(0o755)).unwrap();
    let name = job.display().to_string();
    // A file lease (F_SETLEASE) blocks other processes from opening the file for 45 seconds.
    let script = "open F, '+<', $ARGV[0]; fcntl F, 1024, 1 or exit 1; fork and exit; sleep 1 while -e $ARGV[0]";
    let mut perl = Command::new("perl");
    perl.args(["-e", script, &name]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if !perl.status().is_ok_and(|status| status.success()) {
        if !skip::lacks("perl") {
            skip::unsupported("file leases are not available");
        }
        return;
    }
    let rules = Rules { programs: vec![name.clone()], shell: true, ..Rules::default() };
    let commands = Commands::new(CAMPANILE.into(), rules, Clock::system(), Arc::new(|_: &Isolation| {}));
    let slow = |mark, timeout, lease| {
        let exec = ExecTarget::new(vec![name.clone()]);
        start(&commands, program(exec, mark, timeout), lease).0
    };
    let began = Instant::now();
    let mut lost = slow(1070, LONG, Duration::from_millis(500));
    let mut late = slow(1071, Millis(500), MINUTE);
    let mut stopped = slow(1072, LONG, MINUTE);
    stopped.stop(Instant::now() + MINUTE);
    let (mut other, _) = start(&commands, program(shell("true"), 1073, LONG), MINUTE);
    assert_eq!(other.ended().await, End::Exited(0));
    assert_eq!(stopped.ended().await, End::Stopped);
    assert_eq!(late.ended().await, End::TimedOut);
    assert_eq!(lost.ended().await, End::Abandoned);
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

#[tokio::test]
async fn leftover_processes_are_killed_with_their_program() {
    for (mark, line) in [
        (1020, "sleep 60.1 & exit 0"),
        (1021, "setsid sleep 60.1 & sleep 0.2; exit 0"),
        (1023, "env -i setsid sleep 60.1 & sleep 0.2; exit 0"),
    ] {
        let end = run_to_end(shell(line), mark, LONG, MINUTE).await.0;
        assert!(matches!(&end, End::ExitedLeaving(0, killed) if killed.contains("sleep")), "{line}: {end:?}");
        assert_eq!((count_marked(mark), count_processes("cmdline", "60.1")), (0, 0), "{line}");
    }
    // A program that closes its streams keeps running until it exits.
    let began = Instant::now();
    assert_eq!(run_to_end(shell("exec >&- 2>&-; sleep 0.5"), 1022, LONG, MINUTE).await.0, End::Exited(0));
    assert!(began.elapsed() >= Duration::from_millis(500));
}

#[tokio::test]
async fn orphans_live_until_their_own_program_ends() {
    let commands = commands();
    let line = "for i in $(seq 300); do setsid -f sleep 60.2; done; echo left; exec sleep 60";
    let (mut crowd, printed) = start(&commands, program(shell(line), 1024, LONG), MINUTE);
    wait_until("the program has started its orphans", || printed.lock().unwrap().0 == "left\n").await;
    wait_until("all orphans are running", || count_processes("cmdline", "60.2") == 300).await;
    let (mut other, _) = start(&commands, program(shell("exit 3"), 1025, LONG), MINUTE);
    assert_eq!((other.ended().await, count_processes("cmdline", "60.2")), (End::Exited(3), 300));
    crowd.stop(Instant::now());
    assert_eq!((crowd.ended().await, count_marked(1024)), (End::Stopped, 0));
}

#[tokio::test]
async fn program_runs_at_lower_priority_than_its_node() {
    let own = std::process::Command::new("nice").output().unwrap().stdout;
    let own: i32 = String::from_utf8(own).unwrap().trim().parse().unwrap();
    let (_, printed, _) = run_to_end(shell("nice; cat /proc/self/autogroup"), 1026, LONG, MINUTE).await;
    let mut lines = printed.lines();
    assert_eq!(lines.next(), Some((own + 10).min(19).to_string().as_str()));
    // Not every kernel has autogroups. Without CAP_SYS_ADMIN, the kernel allows only one change per 100 ms,
    // system-wide.
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    let may_change = capabilities.unwrap() & (1 << 21) != 0;
    assert!(!may_change || lines.all(|group| group.ends_with("nice 10")), "{printed}");
}

#[tokio::test]
async fn a_program_has_a_cgroup_of_its_own() {
    let (commands, reports) = commands_with_isolation();
    let isolation = reports.recv_timeout(Duration::from_secs(20)).expect("the runner reports its isolation method");
    let Some(cgroup) = isolation.cgroup.clone() else {
        skip::unsupported(format_args!("cgroups are not available: commands are limited {isolation}"));
        return;
    };
    let line = "(env -i setsid sleep 60.7 &); cat /proc/self/cgroup; sleep 60";
    let (mut running, printed) = start(&commands, program(shell(line), 1050, LONG), MINUTE);
    wait_until("the program prints", || !printed.lock().unwrap().0.is_empty()).await;
    let is_detached = || count_processes("cmdline", "60.7") == 1 && count_processes("cmdline", "setsid") == 0;
    wait_until("the orphan has left its session", is_detached).await;
    let (mut other, _) = start(&commands, program(shell("true"), 1051, LONG), MINUTE);
    assert_eq!(other.ended().await, End::Exited(0));
    assert_eq!(count_processes("cmdline", "60.7"), 1, "an unmarked orphan survives the end of another program");
    running.stop(Instant::now() + Duration::from_secs(1));
    assert_eq!(running.ended().await, End::Stopped);
    assert_eq!(count_processes("cmdline", "60.7"), 0, "the orphan is killed with its own program");
    let name = Path::new(&cgroup).file_name().unwrap().to_string_lossy().into_owned();
    let printed = printed.lock().unwrap().0.clone();
    assert!(printed.contains(&format!("/{name}/1\n")), "{printed}");
    let left = std::fs::read_dir(&cgroup).unwrap().flatten().filter(|file| file.path().is_dir()).count();
    assert_eq!(left, 0, "the programs' cgroups are removed");
    if isolation.enforces_limits {
        let limits = |memory_mib, processes| ExecLimits { memory_mib, processes, ..ExecLimits::default() };
        let greedy = ExecTarget { limits: limits(Some(20), None), ..shell("head -c 100M /dev/zero | tail | wc") };
        let (mut greedy, _) = start(&commands, program(greedy, 1052, LONG), MINUTE);
        let why = "the command exceeded its memory limit of 20 MiB (limits.memory_mib)";
        assert_eq!(greedy.ended().await, End::Failed(why.into()));
        let many = ExecTarget { limits: limits(None, Some(3)), ..shell("for _ in 1 2 3 4 5; do sleep 9 & done") };
        let (mut many, printed) = start(&commands, program(many, 1053, LONG), MINUTE);
        assert!(matches!(many.ended().await, End::Exited(1..)));
        assert!(printed.lock().unwrap().1.contains("fork"));
    } else {
        skip::unsupported(format_args!("cgroups do not limit programs here: commands are limited {isolation}"));
    }
    drop((running, other, commands));
    let began = Instant::now();
    while Path::new(&cgroup).exists() {
        assert!(began.elapsed() < Duration::from_secs(5), "the runner's cgroup outlives it");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn program_is_renewed_stopped_and_killed_with_its_node() {
    let commands = commands();
    let (mut renewed, _) = start(&commands, program(shell("sleep 0.8"), 1030, LONG), Duration::from_millis(500));
    renewed.renew(Instant::now() + MINUTE);
    let (mut stopped, _) = start(&commands, program(shell("sleep 60"), 1031, LONG), MINUTE);
    stopped.stop(Instant::now() + MINUTE);
    assert_eq!(stopped.ended().await, End::Stopped);
    assert_eq!(renewed.ended().await, End::Exited(0));
    // The lease has expired, so another node may have the run.
    let (mut lost, _) = start(&commands, program(shell("trap '' TERM; sleep 60"), 1033, LONG), MINUTE);
    lost.renew(Instant::now());
    assert_eq!(lost.ended().await, End::Abandoned);
    let (left, printed) = start(&commands, program(shell("echo here; sleep 60"), 1032, LONG), MINUTE);
    wait_until("the program prints", || !printed.lock().unwrap().0.is_empty()).await;
    assert!(count_marked(1032) > 0);
    drop((left, commands));
    let began = Instant::now();
    while count_marked(1032) > 0 {
        assert!(began.elapsed() < Duration::from_secs(5), "the program outlives its node");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn stopped_program_gets_the_requested_grace() {
    let commands = commands();
    // The program's own grace period, which applies after a timeout, is 300 ms.
    let line = "trap 'sleep 3; echo tidy; exit 0' TERM; echo here; while :; do sleep 0.05; done";
    let begin = async |mark, timeout| {
        let (running, printed) = start(&commands, program(shell(line), mark, timeout), MINUTE);
        wait_until("the program prints", || !printed.lock().unwrap().0.is_empty()).await;
        (running, printed)
    };
    let second = Duration::from_secs(1);
    for (mark, timeout, expected) in [(1060, LONG, "here\ntidy\n"), (1061, Millis(1500), "here\n")] {
        let (mut running, printed) = begin(mark, timeout).await;
        running.stop(Instant::now() + 20 * second);
        assert_eq!(running.ended().await, End::Stopped);
        assert_eq!(printed.lock().unwrap().0, expected, "with a timeout of {timeout}");
    }
    // A second stop with an earlier deadline wins.
    let (mut running, printed) = begin(1062, LONG).await;
    running.stop(Instant::now() + 20 * second);
    running.stop(Instant::now() + second / 5);
    assert_eq!(running.ended().await, End::Stopped);
    assert_eq!(printed.lock().unwrap().0, "here\n");
}

#[tokio::test]
async fn killed_runner_is_cleaned_up_before_failure_is_reported() {
    let commands = commands();
    let line = "setsid sleep 60 & env -i setsid sleep 60.3 & echo $PPID; wait";
    let (mut running, printed) = start(&commands, program(shell(line), 1040, LONG), MINUTE);
    wait_until("the program prints", || !printed.lock().unwrap().0.is_empty()).await;
    let runner = printed.lock().unwrap().0.trim().to_owned();
    let stat = std::fs::read_to_string(format!("/proc/{runner}/stat")).unwrap();
    assert_eq!(stat.split(' ').nth(4), Some(&*runner), "the runner has its own process group");
    assert_eq!(stat.split(' ').nth(1), Some("(commands)"), "the runner's process name differs from the node's");
    signal("KILL", &runner);
    assert_eq!(running.ended().await, End::Failed("the command runner has exited".into()));
    assert_eq!((count_marked(1040), count_processes("cmdline", "60.3")), (0, 0));
    let (mut next, _) = start(&commands, program(shell("true"), 1041, LONG), MINUTE);
    assert_eq!(next.ended().await, End::Exited(0));
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(20), "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends a signal to processes, given as space-separated ids.
fn signal(name: &str, processes: &str) {
    assert!(Command::new("/bin/sh").args(["-c", &format!("kill -{name} {processes}")]).status().unwrap().success());
}

/// Returns the process id of the watchdog that cleans up after a runner.
fn watchdog_pid(runner: &str) -> Option<String> {
    let children = std::fs::read_to_string(format!("/proc/{runner}/task/{runner}/children")).unwrap();
    let name = |pid: &str| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    children.split_whitespace().find(|pid| name(pid) == "keeper\n").map(str::to_owned)
}

/// Returns the runner's process id, from a program that prints `$PPID`.
async fn runner_pid(printed: &CapturedOutput) -> String {
    wait_until("the program prints", || printed.lock().unwrap().0.ends_with('\n')).await;
    printed.lock().unwrap().0.trim().to_owned()
}

#[tokio::test]
async fn frozen_runner_is_killed_with_its_programs() {
    let commands = commands();
    // The runner is killed before the earliest lease expires, and soon even if all leases are long.
    for (mark, lease) in [(1080, Duration::from_secs(4)), (1082, MINUTE)] {
        let line = "setsid sleep 60.5 & echo $PPID; wait";
        let (mut running, printed) = start(&commands, program(shell(line), mark, LONG), lease);
        signal("STOP", &runner_pid(&printed).await);
        running.renew(Instant::now() + MINUTE);
        let (mut unstarted, _) = start(&commands, program(shell("true"), mark + 1, LONG), MINUTE);
        for lost in [&mut running, &mut unstarted] {
            let end = tokio::time::timeout(Duration::from_secs(20), lost.ended()).await.expect("the program ends");
            assert_eq!(end, End::Failed("the command runner has exited".into()));
        }
        assert_eq!((count_marked(mark), count_processes("cmdline", "60.5")), (0, 0));
    }
    let (mut next, _) = start(&commands, program(shell("true"), 1084, LONG), MINUTE);
    assert_eq!(next.ended().await, End::Exited(0));
}

#[tokio::test]
async fn program_survives_a_pause_of_the_whole_machine() {
    let commands = commands();
    let (mut running, printed) = start(&commands, program(shell("echo $PPID; sleep 12"), 1085, LONG), MINUTE);
    let runner = runner_pid(&printed).await;
    wait_until("the runner has a watchdog", || watchdog_pid(&runner).is_some()).await;
    let both = format!("{runner} {}", watchdog_pid(&runner).unwrap());
    signal("STOP", &both);
    // Longer than the watchdog tolerates a frozen runner.
    tokio::time::sleep(Duration::from_secs(9)).await;
    signal("CONT", &both);
    assert_eq!(running.ended().await, End::Exited(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_of_a_frozen_node_dies_before_another_node_retries() {
    let serve_args = vec!["--exec-shell=true".to_owned()];
    let options = ClusterOptions { serve_args, ..ClusterOptions::new(CAMPANILE) };
    let mut cluster = ProcessCluster::start(options).await.unwrap();
    let client = cluster.client().unwrap();
    let folder = tempfile::tempdir().unwrap();
    // The command's children inherit the lock, so it is held while any of them lives.
    let line = "exec 9>lock; if flock -n 9; then echo alone; else echo beside another; fi >>begun; sleep 60";
    let exec = ExecTarget { cwd: Some(folder.path().display().to_string()), ..shell(line) };
    client.put_task("locks", &TaskSpec::new(Vec::new(), Target::Exec(exec)), Condition::None).await.unwrap();
    let run = client.trigger_task("locks", None).await.unwrap().run;
    let begun = || std::fs::read_to_string(folder.path().join("begun")).unwrap_or_default();
    wait_until("the command runs", || begun() == "alone\n").await;
    cluster.pause_with_runner(client.get_run(run).await.unwrap().node).unwrap();
    let paused = Instant::now();
    while begun().lines().count() < 2 {
        assert!(paused.elapsed() < MINUTE, "no other node retried the run");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(begun(), "alone\nalone\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_outlives_a_node_that_is_killed_with_its_runner() {
    let serve_args = vec!["--exec-shell=true".to_owned()];
    let options = ClusterOptions { nodes: 1, serve_args, ..ClusterOptions::new(CAMPANILE) };
    let mut cluster = ProcessCluster::start(options).await.unwrap();
    let client = cluster.client().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("runner");
    let line = format!("sleep 60.4 & env -i setsid sleep 60.4 & echo $PPID >{}; wait", file.display());
    client.put_task("long", &TaskSpec::new(Vec::new(), Target::Exec(shell(&line))), Condition::None).await.unwrap();
    client.trigger_task("long", None).await.unwrap();
    let runner = || std::fs::read_to_string(&file).unwrap_or_default().trim().to_owned();
    wait_until("the command runs", || !runner().is_empty() && count_processes("cmdline", "60.4") == 2).await;
    let runner = runner();
    // A killed watchdog is replaced.
    wait_until("the runner has a watchdog", || watchdog_pid(&runner).is_some()).await;
    let first = watchdog_pid(&runner).unwrap();
    signal("KILL", &first);
    wait_until("the runner has a new watchdog", || watchdog_pid(&runner).is_some_and(|next| next != first)).await;
    assert_eq!(count_processes("cmdline", "60.4"), 2, "the command's processes keep running");
    let watchdog_cmdline = format!("/proc/{}/cmdline", watchdog_pid(&runner).unwrap());
    cluster.kill9_with_runner(NodeId(1)).unwrap();
    wait_until("the command's processes are gone", || count_processes("cmdline", "60.4") == 0).await;
    wait_until("the watchdog is gone", || std::fs::read(&watchdog_cmdline).unwrap_or_default().is_empty()).await;
}

/// Reads a node's server-sent events after the event id `last`, until the stream ends.
fn read_events(endpoint: &str, path: &str, last: &str) -> String {
    std::io::read_to_string(open_events(endpoint, path, last)).unwrap()
}

fn open_events(endpoint: &str, path: &str, last: &str) -> TcpStream {
    let mut stream = TcpStream::connect(endpoint).unwrap();
    let head = format!("host: localhost\r\naccept: text/event-stream\r\nconnection: close\r\nlast-event-id: {last}");
    write!(stream, "GET {path} HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn task_runs_a_command_and_its_output_is_readable() {
    let serve_args = ["--exec-allow=/bin/*", "--exec-shell"].map(str::to_owned).into();
    let cluster = ProcessCluster::start(ClusterOptions { serve_args, ..ClusterOptions::new(CAMPANILE) }).await.unwrap();
    let endpoints = cluster.endpoints();
    let call = |endpoint: &str, args: &[&str]| {
        let mut command = Command::new(CAMPANILE);
        command.args(args).env("CAMPANILE_ENDPOINT", endpoint).env_remove("CAMPANILE_NAMESPACE").stdin(Stdio::null());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    let all = endpoints.join(",");
    let trigger = |task: &str| {
        let triggered: Value = serde_json::from_str(&call(&all, &["task", "trigger", task, "--json"]).0).unwrap();
        triggered["run"].as_str().unwrap().to_owned()
    };
    let line = r#"echo "hello $1, attempt $CAMPANILE_ATTEMPT"; cat >&2; test $CAMPANILE_ATTEMPT = 2"#;
    let greet = ["task", "create", "greet", "--shell", line, "--arg", "world", "--payload", r#""from a task""#];
    call(&all, &greet);
    assert!(call(&all, &["task", "get", "greet"]).0.contains("shell echo"), "the shell command is shown");
    let run = trigger("greet");
    let followed = call(&all, &["run", "logs", "--follow", &run]).0;
    assert!(followed.ends_with("hello world, attempt 2\n"), "the output is incomplete: {followed}");
    loop {
        let run: Value = serde_json::from_str(&call(&all, &["run", "get", &run, "--json"]).0).unwrap();
        if run["state"] == "succeeded" {
            assert_eq!(run["attempts"][0]["error"], "exit code 1");
            break;
        }
        assert!(matches!(run["state"].as_str(), Some("pending" | "running" | "retrying")), "{run}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Every node serves the output.
    for endpoint in &endpoints {
        let (output, errors) = call(endpoint, &["run", "logs", &run]);
        assert_eq!((output.as_str(), errors.as_str()), ("hello world, attempt 2\n", "from a task"));
        let path = format!("/v1/namespaces/default/runs/{run}/logs");
        // `1-7` is an event of the previous attempt, so the stream starts at the beginning of the latest one.
        for last in ["", "1-7"] {
            let events = read_events(endpoint, &path, last);
            assert!(events.contains("attempt 2") && events.contains("id: 2-1\nevent: line"), "{events}");
            assert!(events.contains("event: ended"), "{events}");
        }
        let rest = read_events(endpoint, &path, "2-0");
        assert!(!rest.contains("id: 2-0") && rest.contains("id: 2-1") && rest.contains("event: ended"), "{rest}");
    }
    call(&all, &["task", "create", "silent", "--exec", "/bin/sleep", "--arg", "3"]);
    let silent = trigger("silent");
    let expected = format!("run {silent} has printed nothing\n");
    assert_eq!(call(&all, &["run", "logs", "--follow", &silent]), (String::new(), expected));
    call(&all, &["task", "create", "long", "--shell", "seq 100000"]);
    let long = trigger("long");
    call(&all, &["run", "logs", "--follow", &long]);
    let (output, errors) = call(&all, &["run", "logs", &long]);
    assert!(
        output.starts_with("1\n2\n") && output.ends_with("\n100000\n") && errors.starts_with("(output omitted"),
        "{errors}"
    );
    assert!(output.lines().all(|line| line.len() <= 6), "the text around the gap was joined into one line");
    call(&all, &["task", "create", "both", "--exec", "/bin/true", "--shards", "2"]);
    let both = trigger("both");
    let runs = call(&all, &["task", "runs", "both"]).0;
    assert!(runs.contains(&both) && !runs.contains("node"), "a run with parts has no node of its own: {runs}");
    let no_log = cluster.client().unwrap().run_logs(both.parse().unwrap(), 0, Millis(0)).await.unwrap_err();
    assert!(no_log.to_string().contains("parts"), "{no_log}");
    call(&all, &["task", "create", "slow", "--exec", "/bin/sleep", "--arg", "60"]);
    let slow = trigger("slow");
    call(&all, &["run", "cancel", &slow]);
    assert!(call(&all, &["run", "get", &slow]).0.contains("cancelled"));
    cluster.shutdown(MINUTE).await.unwrap();
}

/// An embedded node may have no API, so other nodes reach it only through its peer port.
#[tokio::test(flavor = "multi_thread")]
async fn output_of_a_node_without_api_is_served_by_another() {
    let folder = tempfile::tempdir().unwrap();
    let free = [1, 2].map(|id| (NodeId(id), std::net::TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = BTreeMap::from(free.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string())));
    let config = |id: NodeId| {
        let replica = ReplicaConfig::new(id, peers.clone(), peers[&id].clone(), String::new());
        NodeConfig { min_free_disk_bytes: 0, ..NodeConfig::new(replica) }
    };
    let start = async |config| Node::start(config, MemDisk::new().attach(), Clock::system()).await.unwrap();
    let rules = Rules { programs: vec!["/bin/*".into()], shell: true, ..Rules::default() };
    let logs = Some(folder.path().join("logs"));
    let commands = Some(CommandsConfig { runner: CAMPANILE.into(), rules, at_once: 4, logs });
    let _executor_node = start(NodeConfig { commands, ..config(NodeId(1)) }).await;
    let api_node = start(NodeConfig { listen: Some("127.0.0.1:0".into()), ..config(NodeId(2)) }).await;
    tokio::time::timeout(MINUTE, api_node.ready()).await.unwrap().unwrap();

    let api = api_node.api_address().unwrap().to_string();
    let client = Client::new(vec![api.clone()]).unwrap();
    let go = folder.path().join("go");
    let line = format!("echo first; until test -e {}; do sleep 0.05; done; echo last", go.display());
    client.put_task("long", &TaskSpec::new(Vec::new(), Target::Exec(shell(&line))), Condition::None).await.unwrap();
    let run = client.trigger_task("long", None).await.unwrap().run;
    let began = Instant::now();
    let log = loop {
        match client.run_logs(run, 0, Millis::from_secs(20)).await {
            Ok(log) if !log.items.is_empty() => break log,
            // No node has started the run yet.
            result => assert!(began.elapsed() < MINUTE, "{result:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!((log.node, log.ended, log.items[0].text.as_str()), (NodeId(1), false, "first\n"));
    let path = format!("/v1/namespaces/default/runs/{run}/logs");
    let following = tokio::task::spawn_blocking(move || {
        let mut stream = BufReader::new(open_events(&api, &path, ""));
        let mut events = String::new();
        stream.get_ref().set_read_timeout(Some(MINUTE)).unwrap();
        // The command continues only after its first line has arrived, so the stream must follow live output.
        while !events.contains("first") {
            assert!(stream.read_line(&mut events).unwrap() > 0, "the stream ended early: {events}");
        }
        std::fs::write(&go, "").unwrap();
        stream.read_to_string(&mut events).unwrap();
        events
    });
    let events = following.await.unwrap();
    let positions = ["first", "last", "event: ended"].map(|text| events.find(text));
    assert!(positions[0].is_some() && positions.is_sorted(), "{events}");
    let whole = client.run_logs(run, 0, Millis(0)).await.unwrap();
    let text: String = whole.items.into_iter().map(|line| line.text).collect();
    assert_eq!((whole.ended, text.as_str()), (true, "first\nlast\n"));
}

/// Waits for a run to end, and meanwhile collects its `run why` details in `waits`.
async fn wait_for_end(client: &Client, run: RunId, waits: &mut Vec<String>) -> RunView {
    let began = Instant::now();
    loop {
        let view = client.get_run(run).await.unwrap();
        if view.state.is_finished() {
            return view;
        }
        assert!(began.elapsed() < MINUTE, "the run did not end: {view:?}");
        waits.push(client.why(run).await.unwrap().detail);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_waits_for_the_only_node_that_allows_it() {
    let folder = tempfile::tempdir().unwrap();
    let jobs = folder.path().join("jobs");
    create_dir(&jobs).unwrap();
    let nap = jobs.join("nap");
    std::fs::write(&nap, "#!/bin/sh\nsleep 2\n").unwrap();
    set_permissions(&nap, Permissions::from_mode(0o755)).unwrap();
    let allows = |directory: &str| {
        let allowed = folder.path().join(directory).join("*");
        vec![format!("--exec-allow={}", allowed.display()), "--exec-concurrency=1".to_owned()]
    };
    let options = ClusterOptions { serve_args: allows("nothing"), ..ClusterOptions::new(CAMPANILE) };
    let mut cluster = ProcessCluster::prepare(options).unwrap();
    cluster.spawn(NodeId(1)).unwrap();
    cluster.spawn(NodeId(2)).unwrap();
    cluster.set_serve_args(allows("jobs"));
    cluster.spawn(NodeId(3)).unwrap();
    cluster.wait_all_ready(MINUTE).await.unwrap();

    let client = cluster.client().unwrap();
    // Older feature levels cannot record which nodes were unable to execute a run.
    while client.cluster().await.unwrap().level < Level::NEWEST {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let runs_once = |program: &Path| {
        let target = Target::Exec(ExecTarget::new(vec![program.display().to_string()]));
        TaskSpec { retry: Retry { max_attempts: 1, ..Retry::default() }, ..TaskSpec::new(Vec::new(), target) }
    };
    client.put_task("nap", &runs_once(&nap), Condition::None).await.unwrap();
    let mut runs = Vec::new();
    let mut waits = Vec::new();
    for _ in 0..3 {
        runs.push(client.trigger_task("nap", None).await.unwrap().run);
    }
    // The last one waits for the others.
    for run in runs.into_iter().rev() {
        let ended = wait_for_end(&client, run, &mut waits).await;
        assert_eq!((ended.state, ended.attempt), (RunState::Succeeded, 1), "{ended:?}");
    }
    assert!(waits.iter().any(|why| why.starts_with("nodes 1, 2 cannot run it")), "{waits:?}");

    client.put_task("gone", &runs_once(&jobs.join("gone")), Condition::None).await.unwrap();
    let gone = client.trigger_task("gone", None).await.unwrap().run;
    let ended = wait_for_end(&client, gone, &mut waits).await;
    let why = &ended.attempts[0].error;
    assert!(why.starts_with("no node can run it") && why.contains("No such file"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcast_does_not_wait_for_a_node_that_was_killed() {
    let serve_args = vec!["--exec-allow=/bin/*".to_owned()];
    let options = ClusterOptions { serve_args, ..ClusterOptions::new(CAMPANILE) };
    let mut cluster = ProcessCluster::start(options).await.unwrap();
    let client = cluster.client().unwrap();
    let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
    let broadcast = Some(Broadcast::default());
    let success_ratio = Some(Ratio(600));
    let all = TaskSpec { broadcast, success_ratio, ..TaskSpec::new(Vec::new(), target) };
    client.put_task("all", &all, Condition::None).await.unwrap();
    for all_nodes_up in [true, false] {
        if !all_nodes_up {
            cluster.kill9(NodeId(3)).unwrap();
        }
        // The killed node may have been the leader, so the trigger needs a key to be retried.
        let key = format!("whole-{all_nodes_up}");
        let run = client.trigger_task("all", Some(&key)).await.unwrap().run;
        let ended = wait_for_end(&client, run, &mut Vec::new()).await;
        assert_eq!(ended.state, RunState::Succeeded, "{ended:?}");
        assert!(!all_nodes_up || ended.parts.as_ref().is_some_and(|parts| parts.succeeded == 3), "{ended:?}");
    }
}
