//! Runs one seed in a child process and reads its verdict.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::process::{ExitStatusExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit, set_parent_process_death_signal};
use serde::de::DeserializeOwned;

use super::simulator::{self, CatalogEntry};
use crate::exit::EXIT_LIVELOCK;
use crate::report::Summary;

/// The environment variable that gives a child its parent's process id.
const PARENT_PID_VAR: &str = "CAMPANILE_SIM_WAITS";
/// How much of the end of a failed child's standard error to keep.
const TAIL_BYTES: usize = 2000;

/// Asks the kernel to kill this process when its parent exits, if that parent is `campanile-sim`. This keeps
/// simulations from outliving an interrupted sweep.
pub fn exit_with_parent() {
    if std::env::var(PARENT_PID_VAR).is_ok_and(|id| id == parent_id().to_string()) {
        // Best effort: at worst an orphaned simulation runs to its end.
        let _ = set_parent_process_death_signal(Some(Signal::KILL));
    }
}

/// The executable that runs simulations.
pub struct Simulator {
    program: PathBuf,
}

/// The inputs, output files and limits of one simulation.
#[derive(Clone, Debug, Default)]
pub struct Trial<'t> {
    pub scenario: Option<&'t Path>,
    pub seed: u64,
    pub planted: Option<&'t str>,
    pub history: Option<&'t Path>,
    pub report: Option<&'t Path>,
    /// Extra environment variables.
    pub environment: &'t [(&'t str, &'t OsStr)],
    pub limits: Limits,
}

/// Resource limits of a child process. A child that exceeds a time limit counts as hung.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub cpu_time: Duration,
    pub real_time: Duration,
    /// Bytes of address space.
    pub memory: Option<u64>,
}

impl Default for Limits {
    /// The real time only ends a deadlock. It is long, because a busy machine can give a child little CPU time.
    fn default() -> Self {
        Self { cpu_time: Duration::from_mins(15), real_time: Duration::from_hours(2), memory: None }
    }
}

/// The result of running one simulation in a child process.
#[derive(Clone, Debug)]
pub enum TrialResult {
    /// The simulation finished and the checkers gave a verdict.
    Completed(Box<Summary>),
    /// The process exited without a verdict.
    Crashed { status: String, stderr: String },
    /// Simulated time stopped advancing, or the process exceeded a time limit.
    Hung,
}

impl Simulator {
    pub fn new(program: Option<PathBuf>) -> Result<Self> {
        let program = match program {
            Some(program) => program,
            None => {
                simulator::check_present()?;
                std::env::current_exe().context("cannot find the path of this executable")?
            }
        };
        Ok(Self { program })
    }

    /// Runs `campanile-sim run` in a child process and waits for the result.
    pub fn run(&self, trial: &Trial<'_>) -> Result<TrialResult> {
        let mut arguments: Vec<OsString> = vec!["run".into(), "--json".into()];
        let mut option = |name: &str, value: Option<OsString>| {
            if let Some(value) = value {
                arguments.extend([name.into(), value]);
            }
        };
        let path = |path: Option<&Path>| path.map(OsString::from);
        option("--seed", Some(trial.seed.to_string().into()));
        option("--planted", trial.planted.map(OsString::from));
        option("--history", path(trial.history));
        option("--report", path(trial.report));
        arguments.extend(path(trial.scenario));
        self.start(&arguments, trial)?.wait_for_result()
    }

    /// Returns the output of `verb`, which is `planted` or `marks`.
    pub fn names(&self, verb: &str) -> Result<Vec<CatalogEntry>> {
        self.query(&[verb])
    }

    /// Runs a command in a child process, and parses its JSON output.
    pub fn query<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T> {
        let verb = words.join(" ");
        let arguments: Vec<OsString> = words.iter().chain(&["--json"]).map(OsString::from).collect();
        let process = self.start(&arguments, &Trial::default())?;
        let (status, stdout, stderr) = process.wait()?;
        if !status.is_some_and(|status| status.success()) {
            bail!("{} {verb}: {}", self.program.display(), tail(&stderr));
        }
        serde_json::from_slice(&stdout)
            .with_context(|| format!("cannot parse the output of `{} {verb}`", self.program.display()))
    }

    fn start(&self, arguments: &[OsString], trial: &Trial<'_>) -> Result<Process> {
        let mut command = Command::new(&self.program);
        // The child must simulate by itself, not delegate to another program.
        command.args(arguments).env_remove("CAMPANILE_SIMULATOR").envs(trial.environment.iter().copied());
        Process::start(command, trial.limits)
    }
}

/// Calls `work` for each item, `jobs` at a time or one per core, and returns the results in order. Stops at an error.
pub fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    jobs: Option<usize>,
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let jobs = jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from)).max(1);
    let next = AtomicUsize::new(0);
    let results = Mutex::new(BTreeMap::new());
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < items.len());
    thread::scope(|scope| {
        for _ in 0..jobs.min(items.len()) {
            scope.spawn(|| {
                while let Some(index) = take() {
                    let result = work(&items[index]).inspect_err(|_| next.store(items.len(), Ordering::Relaxed));
                    results.lock().unwrap_or_else(PoisonError::into_inner).insert(index, result);
                }
            });
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
}

/// A running child process whose output is captured.
pub struct Process {
    child: Child,
    real_time: Duration,
}

impl Process {
    pub fn start(mut command: Command, limits: Limits) -> Result<Self> {
        command.env(PARENT_PID_VAR, std::process::id().to_string());
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        let set = |resource, current, maximum| {
            let limit = Rlimit { current: Some(current), maximum: Some(maximum) };
            prlimit(Some(Pid::from_child(&child)), resource, limit)
                .context("cannot set the resource limits of a child process")
        };
        // The soft limit comes first and raises SIGXCPU, which lets `wait` tell a timeout from a crash.
        let seconds = limits.cpu_time.as_secs();
        set(Resource::Cpu, seconds, seconds + 10)?;
        if let Some(memory) = limits.memory {
            set(Resource::As, memory, memory)?;
        }
        Ok(Self { child, real_time: limits.real_time })
    }

    fn wait_for_result(self) -> Result<TrialResult> {
        let (status, stdout, stderr) = self.wait()?;
        let Some(status) = status else { return Ok(TrialResult::Hung) };
        match status.code() {
            Some(0 | 1) => {
                let summary: Summary =
                    serde_json::from_slice(&stdout).context("cannot parse the verdict of a child process")?;
                Ok(TrialResult::Completed(Box::new(summary)))
            }
            Some(2) => {
                let message = tail(&stderr);
                let message = serde_json::from_str::<serde_json::Value>(&message)
                    .ok()
                    .and_then(|json| json["error"].as_str().map(str::to_owned))
                    .unwrap_or(message);
                bail!("{message}")
            }
            Some(code) if code == i32::from(EXIT_LIVELOCK) => Ok(TrialResult::Hung),
            _ => Ok(TrialResult::Crashed { status: status.to_string(), stderr: tail(&stderr) }),
        }
    }

    /// Waits for the process and returns its status, standard output and standard error. The status is `None` after a
    /// timeout.
    pub fn wait(mut self) -> Result<(Option<ExitStatus>, Vec<u8>, Vec<u8>)> {
        let reader = |pipe: Option<Box<dyn Read + Send>>| {
            thread::spawn(move || {
                let mut bytes = Vec::new();
                pipe.map_or(Ok(0), |mut pipe| pipe.read_to_end(&mut bytes)).map(|_| bytes)
            })
        };
        let stdout = reader(self.child.stdout.take().map(|pipe| Box::new(pipe) as _));
        let stderr = reader(self.child.stderr.take().map(|pipe| Box::new(pipe) as _));
        let started = Instant::now();
        let mut pause = Duration::from_millis(1);
        let status = loop {
            if let Some(status) = self.child.try_wait().context("cannot wait for a child process")? {
                let cpu_exceeded = status.signal() == Some(Signal::XCPU.as_raw());
                break (!cpu_exceeded).then_some(status);
            }
            if started.elapsed() > self.real_time {
                self.child.kill().context("cannot kill a child process")?;
                self.child.wait().context("cannot wait for a child process")?;
                break None;
            }
            thread::sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(20));
        };
        let read = |reader: thread::JoinHandle<std::io::Result<Vec<u8>>>| match reader.join() {
            Ok(bytes) => bytes.context("cannot read the output of a child process"),
            Err(_) => bail!("the thread that reads a child's output panicked"),
        };
        Ok((status, read(stdout)?, read(stderr)?))
    }
}

fn tail(bytes: &[u8]) -> String {
    let from = bytes.len().saturating_sub(TAIL_BYTES);
    let text = String::from_utf8_lossy(&bytes[from..]);
    text.trim().trim_start_matches("error: ").to_string()
}

impl TrialResult {
    /// Returns whether the simulation finished without violations.
    pub fn passed(&self) -> bool {
        matches!(self, Self::Completed(summary) if summary.held)
    }

    /// Returns the names of the failed checks, or `crash` or `endless` if there is no verdict.
    pub fn failed_checks(&self) -> Vec<String> {
        match self {
            Self::Completed(summary) => summary.failed_checks(),
            Self::Crashed { .. } => vec!["crash".into()],
            Self::Hung => vec!["endless".into()],
        }
    }

    pub fn trace_hash(&self) -> Option<&str> {
        match self {
            Self::Completed(summary) => summary.facts.trace_hash.as_deref(),
            _ => None,
        }
    }

    /// Describes the result in one line: the earliest violation, the crash or the hang.
    pub fn describe(&self) -> String {
        match self {
            Self::Completed(summary) => match summary.violations().min_by_key(|violation| violation.t) {
                Some(first) => {
                    let what = campanile_definitions::sanitize(&first.what, false);
                    format!("{}: {what} (at {:.3} s)", first.invariant, first.t as f64 / 1e6)
                }
                None => "held".into(),
            },
            Self::Crashed { status, stderr } => {
                format!("crash, {status}: {}", stderr.lines().find(|line| line.contains("panicked")).unwrap_or(stderr))
            }
            Self::Hung => "simulated time stopped advancing, or the simulation timed out".into(),
        }
    }
}
