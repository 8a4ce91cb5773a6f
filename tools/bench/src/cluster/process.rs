//! One `campanile serve` process: its addresses, directory and log, and how to signal and measure it.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use campanile_client::Client;
use campanile_model::NodeId;
use rustix::process::{Pid, Signal, kill_process};

use super::{ClusterOptions, Launcher};

/// How much of a log an error message quotes.
const LOG_TAIL_BYTES: usize = 4096;
/// One `USER_HZ` tick, which is the same for all programs (proc(5)).
const TICK: Duration = Duration::from_millis(10);

/// Removes the `CAMPANILE_` variables. Those that are meant for another cluster would override the defaults.
pub(super) fn remove_inherited_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"CAMPANILE_")) {
        command.env_remove(name);
    }
}

#[derive(Debug)]
pub struct NodeProcess {
    pub id: NodeId,
    /// Host and port of the API.
    pub api: String,
    /// Host and port for peer connections.
    pub peer: String,
    pub data: PathBuf,
    pub log: PathBuf,
    /// The command prefix that starts the process in the node's network; empty for this machine's own.
    pub(super) exec_prefix: Vec<String>,
    /// Whether the node is started with `--join`.
    pub joins: bool,
    /// The configuration file that `campanile init` created for this node.
    pub(super) config: Option<PathBuf>,
    /// A client for this node only, which never retries.
    pub client: Client,
    pub(super) child: Option<Child>,
    pub(super) paused: bool,
}

impl NodeProcess {
    /// Starts the process, appending to its existing log.
    pub(super) fn spawn(&mut self, launcher: &Launcher, options: &ClusterOptions, cluster: &str) -> Result<()> {
        let ClusterOptions { binary, serve_args, environment, .. } = options;
        ensure!(self.child.is_none(), "node {} is already running", self.id);
        fs::create_dir_all(&self.data).with_context(|| format!("creating {}", self.data.display()))?;
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("opening {}", self.log.display()))?;
        let mut command = match self.exec_prefix.split_first() {
            Some((program, arguments)) => {
                let mut command = Command::new(program);
                command.args(arguments).arg(binary);
                command
            }
            None => Command::new(binary),
        };
        remove_inherited_settings(&mut command);
        if !options.inherits_environment {
            command.env_clear();
        }
        command.arg("serve").args(["--node", &self.id.to_string()]).arg("--data").arg(&self.data);
        command.args(["--listen", &self.api, "--peer", &self.peer, "--cluster", cluster]);
        if self.joins {
            command.arg("--join");
        }
        match &self.config {
            Some(config) => drop(command.arg("--config").arg(config)),
            // These nodes listen on non-loopback addresses, but only in networks private to this machine.
            None if !self.exec_prefix.is_empty() => drop(command.arg("--insecure")),
            None => {}
        }
        command
            .args(serve_args)
            .envs(environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = launcher.spawn(command).with_context(|| format!("starting {}", binary.display()))?;
        self.child = Some(child);
        self.paused = false;
        Ok(())
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn is_paused(&self) -> bool {
        self.paused
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let child = self.child.as_ref().with_context(|| format!("node {} is not running", self.id))?;
        kill_process(Pid::from_child(child), signal).with_context(|| format!("signalling node {}", self.id))
    }

    /// Sends SIGKILL and reaps the process. Does nothing if the node is not running.
    pub(super) fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).with_context(|| format!("killing node {}", self.id))?;
        }
        Ok(())
    }

    /// Signals the node's command runner, if it has one.
    pub(super) fn signal_runner(&self, signal: Signal) {
        // The runner is the node's only child, but any thread may have started it.
        let threads = self.pid().and_then(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
        for thread in threads.into_iter().flatten().flatten() {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            for runner in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
                // The runner may have just exited.
                let _ = kill_process(runner, signal);
            }
        }
    }

    /// Returns the exit status, if the process has exited by itself.
    pub(super) fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = self.child.as_mut() else { bail!("node {} is not running", self.id) };
        let status = child.try_wait().with_context(|| format!("waiting for node {}", self.id))?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Returns the resident memory in bytes.
    pub fn rss_bytes(&self) -> Result<u64> {
        let pid = self.pid().with_context(|| format!("node {} is not running", self.id))?;
        memory_bytes(pid, "VmRSS")
    }

    /// Returns the CPU time used since the process started, with a resolution of 10 ms.
    pub fn cpu(&self) -> Result<Duration> {
        let pid = self.pid().with_context(|| format!("node {} is not running", self.id))?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The name in parentheses may hold anything; `utime` and `stime` are the 12th and 13th fields after it.
        let fields = stat.rsplit_once(") ").map(|(_, fields)| fields.split(' ').skip(11).take(2));
        let ticks: Option<u64> = fields.and_then(|fields| fields.map(|field| field.parse::<u64>().ok()).sum());
        Ok(TICK * u32::try_from(ticks.with_context(|| format!("no CPU times in /proc/{pid}/stat"))?)?)
    }

    /// Returns the disk space that the node's data uses, in bytes.
    pub fn disk_bytes(&self) -> Result<u64> {
        disk_bytes(&self.data)
    }

    /// Returns the end of the node's log, for an error message.
    pub fn log_tail(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(LOG_TAIL_BYTES)..]).trim_end().to_owned()
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // An error cannot be reported here, and dropping the launcher kills the process anyway.
        let _ = self.kill();
    }
}

/// Reads a size in a process's status, such as `VmRSS`.
pub fn memory_bytes(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).and_then(|text| text.trim().parse::<u64>().ok());
    Ok(kib.with_context(|| format!("no {field} in /proc/{pid}/status"))? * 1024)
}

/// Returns the bytes allocated to all files under a directory. Files that vanish during the scan count as zero.
pub fn disk_bytes(directory: &Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt;

    const BLOCK_BYTES: u64 = 512;
    let mut total = 0;
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        let entries = match fs::read_dir(&directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error).with_context(|| format!("reading {}", directory.display())),
        };
        for entry in entries {
            let entry = entry?;
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => pending.push(entry.path()),
                // Count a hard-linked file (as in a checkpoint) only once.
                Ok(meta) => total += meta.blocks() * BLOCK_BYTES / meta.nlink().max(1),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(error).with_context(|| format!("reading {}", entry.path().display())),
            }
        }
    }
    Ok(total)
}

/// Formats an exit status as `exit status 1` or `signal 9`.
pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "an unknown status".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_bytes_counts_allocated_space_and_hard_links_once() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("inner")).unwrap();
        let file = directory.path().join("inner/file");
        fs::write(&file, vec![1; 100_000]).unwrap();
        File::open(&file).unwrap().sync_all().unwrap();
        let alone = disk_bytes(directory.path()).unwrap();
        assert!((100_000..200_000).contains(&alone), "{alone}");
        fs::hard_link(&file, directory.path().join("link")).unwrap();
        assert_eq!(disk_bytes(directory.path()).unwrap(), alone);
        assert_eq!(disk_bytes(&directory.path().join("absent")).unwrap(), 0);
    }
}
