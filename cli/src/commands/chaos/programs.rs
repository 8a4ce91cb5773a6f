//! The user's programs. Each gets a small environment, and is killed with all that it started when it is dropped.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use campanile_bench::cluster::group_launcher::Launcher;
use rustix::process::{Pid, Signal, kill_process};

const ENDPOINT: &str = "CAMPANILE_ENDPOINT";
/// How much of a program's output a message quotes.
const TAIL_BYTES: u64 = 2000;

/// Parses `--env`.
pub fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value.to_owned())));
    if [ENDPOINT, "CAMPANILE_TOKEN", "CAMPANILE_PROXY", "CAMPANILE_CA"].contains(&name) {
        return Err("your programs must reach only the scratch cluster");
    }
    Ok((name.to_owned(), value.or_else(|| std::env::var(name).ok()).ok_or("the variable is not set")?))
}

/// Keeps the processes that leave their parents among the descendants of this one. Without it they are not found.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

pub struct Program {
    child: Child,
    group: Option<Launcher>,
    /// Its own address of the proxy.
    pub endpoint: String,
    output: File,
}

impl Program {
    pub fn start(argv: &[String], variables: &[(String, String)], endpoint: String) -> io::Result<Self> {
        let is_kept = |name: &str| ["PATH", "HOME", "LANG", "LANGUAGE"].contains(&name) || name.starts_with("LC_");
        let kept = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_kept));
        let output = tempfile::tempfile()?;
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).env_clear().envs(kept).envs(variables.to_vec()).env(ENDPOINT, &endpoint);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        let group = Launcher::start()?;
        Ok(Self { child: group.spawn(command)?, group: Some(group), endpoint, output })
    }

    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Returns the end of its output, as indented lines that follow a message.
    pub fn tail(&self) -> String {
        let length = self.output.metadata().map_or(0, |metadata| metadata.len());
        let mut bytes = vec![0; TAIL_BYTES as usize];
        let read = self.output.read_at(&mut bytes, length.saturating_sub(TAIL_BYTES)).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..read]).lines().map(|line| format!("\n  | {line}")).collect()
    }

    pub fn kill(&mut self) {
        // It may have ended.
        let _ = self.child.kill();
        drop(self.group.take());
        let _ = self.child.wait();
        let variable = format!("{ENDPOINT}={}", self.endpoint);
        let has_variable = |pid: &i32| {
            let all = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            all.split(|byte| *byte == 0).any(|it| it == variable.as_bytes())
        };
        descendants()
            .filter(has_variable)
            .filter_map(Pid::from_raw)
            .for_each(|pid| _ = kill_process(pid, Signal::KILL));
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Lists the descendants of this process. Only Linux shows them.
fn descendants() -> impl Iterator<Item = i32> {
    let parent = |pid: &i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse::<i32>().ok()
    };
    let all = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = all.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let own = std::process::id().cast_signed();
    all.filter(move |pid| std::iter::successors(parent(pid), parent).any(|ancestor| ancestor == own))
}
