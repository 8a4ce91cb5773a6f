//! Runs the worker processes and injects faults into them. While the workload produces runs, each process is
//! alternately killed and restarted, or suspended, often for longer than its leases. The processes then finish the
//! remaining runs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use campanile_bench::cluster::{Launcher, describe_exit};
use campanile_model::{RunId, Token};
use futures::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use super::worker_process::{LogLine, monotonic};
use crate::history::{Event, LateCompletion, ProcessAttempt, WorkEvent};
use crate::workload::recorder::Recorder;
use crate::workload::workers::ActiveWindow;

const WORKERS: u64 = 3;
/// How long a worker runs undisturbed, and how long a fault lasts, in milliseconds.
const HEALTHY_MS: Range<u64> = 2000..6000;
const FAULT_MS: Range<u64> = 500..7000;
/// How often to check the state of the workload and of a stopping process.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a worker may take to exit after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The file extension of a worker's step log. Its standard error goes to a `.log` file.
const LOG_EXTENSION: &str = "jsonl";

/// Runs the worker processes until the workload is over. Their logs go to `folder`.
pub async fn run(
    nodes: Vec<String>,
    folder: PathBuf,
    window: Arc<ActiveWindow>,
    mut rng: SmallRng,
    recorder: Recorder,
) -> Result<()> {
    let launcher = Arc::new(Launcher::start().context("starting the launcher")?);
    let program = std::env::current_exe().context("locating the current executable")?;
    let workers: Vec<_> = (1..=WORKERS)
        .map(|number| {
            let name = format!("worker-{number}");
            let worker = ManagedWorker {
                log: folder.join(&name).with_extension(LOG_EXTENSION),
                name,
                nodes: nodes.join(","),
                program: program.clone(),
                launcher: launcher.clone(),
                recorder: recorder.clone(),
                process: None,
            };
            worker.supervise(window.clone(), SmallRng::seed_from_u64(rng.random()), number % 2 == 0)
        })
        .collect();
    try_join_all(workers).await.map(drop)
}

struct ManagedWorker {
    name: String,
    log: PathBuf,
    /// API addresses, separated by commas.
    nodes: String,
    program: PathBuf,
    launcher: Arc<Launcher>,
    recorder: Recorder,
    process: Option<Child>,
}

impl ManagedWorker {
    async fn supervise(mut self, window: Arc<ActiveWindow>, mut rng: SmallRng, mut kill_next: bool) -> Result<()> {
        self.start()?;
        loop {
            sleep_while_producing(&window, rng.random_range(HEALTHY_MS)).await;
            if !window.is_producing() {
                break;
            }
            if let Some(status) = self.exit_status()? {
                bail!("worker {} exited unexpectedly: {}", self.name, describe_exit(status));
            }
            let since = self.recorder.now();
            self.inject_fault(kill_next)?;
            sleep_while_producing(&window, rng.random_range(FAULT_MS)).await;
            let fault = WorkEvent::WorkerFault { worker: self.name.clone(), killed: kill_next, since };
            self.recorder.record(Event::Work(fault));
            self.recover(kill_next)?;
            kill_next = !kill_next;
        }
        while !window.is_over() {
            sleep(POLL_INTERVAL).await;
        }
        self.signal(Signal::TERM)?;
        let signalled_at = Instant::now();
        loop {
            if let Some(status) = self.exit_status()? {
                ensure!(
                    status.success(),
                    "worker {} did not exit cleanly after SIGTERM: {}",
                    self.name,
                    describe_exit(status)
                );
                return Ok(());
            }
            ensure!(signalled_at.elapsed() < EXIT_TIMEOUT, "worker {} did not exit in time after SIGTERM", self.name);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn start(&mut self) -> Result<()> {
        let stderr_path = self.log.with_extension("log");
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&stderr_path)
            .with_context(|| stderr_path.display().to_string())?;
        let mut command = Command::new(&self.program);
        command.args(["worker", "--name", &self.name, "--nodes", &self.nodes]).arg("--log").arg(&self.log);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr);
        let process = self.launcher.spawn(command).with_context(|| format!("starting {}", self.program.display()))?;
        self.process = Some(process);
        Ok(())
    }

    fn process(&mut self) -> Result<&mut Child> {
        self.process.as_mut().with_context(|| format!("worker {} is not running", self.name))
    }

    fn signal(&mut self, signal: Signal) -> Result<()> {
        let process = Pid::from_child(self.process()?);
        kill_process(process, signal).with_context(|| format!("signalling worker {}", self.name))
    }

    fn inject_fault(&mut self, kills: bool) -> Result<()> {
        if kills { self.kill() } else { self.signal(Signal::STOP) }
    }

    fn recover(&mut self, was_killed: bool) -> Result<()> {
        if was_killed { self.start() } else { self.signal(Signal::CONT) }
    }

    /// Returns the exit status if the process has exited.
    fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.process()?.try_wait()?)
    }

    fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            let killed = process.kill().and_then(|()| process.wait());
            killed.with_context(|| format!("killing worker {}", self.name))?;
        }
        Ok(())
    }
}

impl Drop for ManagedWorker {
    fn drop(&mut self) {
        // `drop` cannot report errors, and the process is killed anyway when the launcher exits.
        let _ = self.kill();
    }
}

/// Sleeps for `millis` milliseconds, or until the workload stops producing runs.
async fn sleep_while_producing(window: &ActiveWindow, millis: u64) {
    let until = Instant::now() + Duration::from_millis(millis);
    while window.is_producing() && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the workers' logs in `folder`, and records their attempts and late completions in the history.
pub fn record_logs(folder: &Path, recorder: &Recorder) -> Result<()> {
    // The monotonic time at which the recorder started.
    let epoch = monotonic().saturating_sub(recorder.now());
    for log in fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let log = log?.path();
        let Some(worker) = log.file_stem().and_then(|name| name.to_str()) else { continue };
        if log.extension().is_none_or(|kind| kind != LOG_EXTENSION) {
            continue;
        }
        let text = fs::read_to_string(&log).with_context(|| format!("reading {}", log.display()))?;
        let mut attempts: BTreeMap<(RunId, Token), ProcessAttempt> = BTreeMap::new();
        // A killed worker may have left a partial line.
        for line in text.lines().filter_map(|line| serde_json::from_str::<LogLine>(line).ok()) {
            match line {
                LogLine::Step { run, token, at } => {
                    let at = at.saturating_sub(epoch);
                    let first = || ProcessAttempt { worker: worker.to_owned(), run, token, from: at, to: at };
                    attempts.entry((run, token)).or_insert_with(first).to = at;
                }
                LogLine::LateCompletion(late) => {
                    let late = LateCompletion { sent_at: late.sent_at.saturating_sub(epoch), ..late };
                    recorder.record(Event::Work(WorkEvent::LateCompletion(late)));
                }
            }
        }
        attempts.into_values().for_each(|attempt| recorder.record(Event::Work(WorkEvent::ProcessAttempt(attempt))));
    }
    Ok(())
}

/// Copies the workers' logs into an existing directory.
pub fn copy_logs(folder: &Path, directory: &Path) -> Result<()> {
    for log in fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let log = log?;
        let destination = directory.join(log.file_name());
        fs::copy(log.path(), &destination).with_context(|| format!("creating {}", destination.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_grouped_by_attempt_and_partial_lines_are_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let recorder = Recorder::since(Instant::now());
        let run = RunId(65536);
        let now = monotonic() + 1000;
        let mut text = String::new();
        for (token, after) in [(1, 0), (1, 100), (2, 200)] {
            let step = LogLine::Step { run, token: Token(token), at: now + after };
            text += &(serde_json::to_string(&step).unwrap() + "\n");
        }
        fs::write(folder.path().join("worker-1.jsonl"), text + r#"{"line":"step","ru"#).unwrap();
        fs::write(folder.path().join("worker-1.log"), "no node answers").unwrap();
        record_logs(folder.path(), &recorder).unwrap();
        let events = recorder.take();
        let summarize = |event: &Event| match event {
            Event::Work(WorkEvent::ProcessAttempt(served)) => {
                (served.worker.clone(), served.token.0, served.to - served.from)
            }
            other => panic!("{other:?}"),
        };
        let durations: Vec<_> = events.iter().map(|timed| summarize(&timed.event)).collect();
        assert_eq!(durations, [("worker-1".to_owned(), 1, 100), ("worker-1".to_owned(), 2, 0)]);
    }
}
