//! The runner process: a single-threaded event loop. It starts programs and forwards their output. It ends them when a
//! deadline passes, when the node asks, and when the node exits.
//!
//! The loop must never block on one program or on the node. While the node is not reading, output stays in the
//! programs' pipes.

mod cgroups;
mod child;
mod kept;
mod orphans;
mod rules;
mod watchdog;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use campanile_model::Millis;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeValLike;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, close};
use rustix::process::{WaitOptions, wait};

use crate::messages::{self, FromRunner, ToRunner};
use crate::messages::{NAME, monotonic};
use crate::program::{End, Program, Rules};
use cgroups::Cgroups;
use child::Child;
use orphans::Orphans;
use watchdog::Watchdog;

/// The most bytes buffered for the node. Above this, the runner stops reading program output.
const MAX_UNSENT_BYTES: usize = 1 << 20;
const CHUNK: usize = 16 << 10;
/// The shortest interval between checks of whether killed processes are gone.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The environment variable that tags a process with its runner's PID.
const RUNNER_VAR: &str = "CAMPANILE_RUNNER";
/// A second tag, which survives a cleared environment: `RLIMIT_RTTIME` is set to this value plus the runner's PID. The
/// limit is in microseconds, and no program comes near it.
const RTTIME_TAG_BASE: u64 = 1 << 62;

/// Runs the commands that the node sends on standard input, until that closes. Acts as the watchdog instead if the
/// process was started under the watchdog's name.
pub fn serve() -> io::Result<()> {
    let name = std::env::args_os().next().unwrap_or_default();
    if name == watchdog::NAME {
        return watchdog::run();
    }
    nix::sys::prctl::set_name(c"commands")?;
    // Close descriptors inherited through the node, so that they do not leak into commands.
    for fd in numeric_entries("/proc/self/fd").filter(|fd| *fd > 2).collect::<Vec<_>>() {
        // Ignore errors: the descriptor used for the listing is already closed.
        let _ = close(fd);
    }
    child::reset_sigchld()?;
    // Become a subreaper: orphaned descendants become this process's children, and can be found when their program
    // ends.
    nix::sys::prctl::set_child_subreaper(true)?;
    let mut blocked = SigSet::empty();
    // Termination signals from a terminal or a service manager are for the node to handle.
    for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        blocked.add(signal);
    }
    blocked.thread_block()?;
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    let signals = SignalFd::with_flags(&children, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    let cgroups = Cgroups::init();
    let mut runner = Runner {
        input: nonblocking(io::stdin().as_fd().try_clone_to_owned()?)?,
        output: nonblocking(io::stdout().as_fd().try_clone_to_owned()?)?,
        signals,
        alarm: TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?,
        rules: None,
        read_buffer: Vec::new(),
        write_buffer: Vec::new(),
        running: BTreeMap::new(),
        orphans: Orphans::default(),
        checked_at: monotonic(),
        watchdog: Watchdog::start(cgroups.path())?,
        cgroups,
        // A node of an older build starts the runner under its path, and cannot decode this message.
        reports_isolation: name == NAME,
        node_is_gone: false,
        keeps_processes: false,
        allows_setuid: false,
        kept: None,
    };
    // Report the cgroup before any program runs, so that the node can clean up if the runner dies.
    runner.flush()?;
    while !runner.node_is_gone || !runner.running.is_empty() {
        runner.step()?;
    }
    if let Some(child) = runner.kept.take() {
        runner.watchdog.dismiss();
        kept::wait_for_processes(child);
    }
    Ok(())
}

/// Returns why a command cannot run here, if that can be determined without starting it.
pub fn unrunnable_reason(exec: &campanile_model::ExecTarget, rules: &Rules) -> Option<String> {
    match rules::check(exec, rules) {
        Ok(allowed) => rules::check_paths(exec, &allowed),
        Err(reason) => Some(reason),
    }
}

/// Lists the numeric entries of a `/proc` directory: PIDs or file descriptors.
fn numeric_entries(dir: &str) -> impl Iterator<Item = i32> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns a predicate for whether a process started with a given `NAME=value` environment entry. It is always false
/// for a process that has exited.
fn env_matcher(pid: Pid) -> impl Fn(&str) -> bool {
    let environ = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    move |variable| environ.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
}

/// Returns whether a process carries this runner's tag, in its environment or in its `RLIMIT_RTTIME`.
fn belongs_to(pid: Pid, runner: u32) -> bool {
    env_matcher(pid)(&format!("{RUNNER_VAR}={runner}")) || rttime_tag(pid) == Some(runner.into())
}

/// Reads the runner's PID from a process's `RLIMIT_RTTIME` tag.
fn rttime_tag(pid: Pid) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let real_time = limits.lines().find_map(|line| line.strip_prefix("Max realtime timeout"))?;
    real_time.split_whitespace().nth(1)?.parse::<u64>().ok()?.checked_sub(RTTIME_TAG_BASE)
}

/// Returns whether a process has fully exited, and reaps it if it is the caller's child. A zombie's tag stays readable
/// until its parent reaps it, which a container's PID 1 may never do. That PID 1 may be the node itself.
fn has_exited(pid: Pid) -> bool {
    if let Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) = waitpid(pid, Some(WaitPidFlag::WNOHANG)) {
        return true;
    }
    let stat = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    let stat = String::from_utf8_lossy(&stat);
    // Split from the right: the process name may contain any character.
    let Some((_, fields)) = stat.rsplit_once(") ") else { return true };
    // A process also shows as a zombie if only its main thread has exited, so check the thread count.
    fields.starts_with('Z') && fields.split(' ').nth(17) == Some("1")
}

/// Returns the live processes that a runner started.
fn processes_of(runner: u32) -> Vec<Pid> {
    numeric_entries("/proc").map(Pid::from_raw).filter(|pid| belongs_to(*pid, runner) && !has_exited(*pid)).collect()
}

/// Kills a dead runner's processes until none is left; only each program's main process dies with the runner. The
/// runner's cgroup, if it had one, also catches untagged processes.
pub fn clean_up_after(runner: u32, cgroup: Option<&str>) {
    let cgroup = cgroup.map(Path::new);
    let mut pause = cgroups::KILL_POLL_MS;
    loop {
        // Sleep first, so that a program that was just forked has time to tag itself.
        let _ = poll(&mut [], pause);
        // Back off: a process blocked on a broken disk may take hours to die.
        pause = pause.saturating_add(1);
        let remaining = processes_of(runner);
        if cgroup.is_none_or(cgroups::clear) && remaining.is_empty() {
            if let Some(cgroup) = cgroup {
                cgroups::remove(cgroup);
            }
            return;
        }
        for pid in remaining {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }
}

/// Returns the total CPU time of all reaped children, in milliseconds.
fn children_cpu_millis() -> u64 {
    let Ok(used) = getrusage(UsageWho::RUSAGE_CHILDREN) else { return 0 };
    u64::try_from((used.user_time() + used.system_time()).num_milliseconds()).unwrap_or_default()
}

/// Makes a descriptor non-blocking.
fn nonblocking(fd: OwnedFd) -> io::Result<File> {
    let flags = OFlag::from_bits_truncate(fcntl(&fd, FcntlArg::F_GETFL)?);
    fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(File::from(fd))
}

struct Runner {
    input: File,
    output: File,
    signals: SignalFd,
    /// A timer that keeps counting during suspend, so overdue deadlines fire as soon as the machine resumes.
    alarm: TimerFd,
    /// The node's first message: the commands that it allows.
    rules: Option<Rules>,
    /// Bytes from the node that do not form a complete message yet.
    read_buffer: Vec<u8>,
    /// Bytes still to be sent to the node.
    write_buffer: Vec<u8>,
    running: BTreeMap<u64, Child>,
    orphans: Orphans,
    /// When the deadlines were last checked.
    checked_at: u64,
    watchdog: Watchdog,
    cgroups: Cgroups,
    /// Whether to report the isolation method to the node.
    reports_isolation: bool,
    node_is_gone: bool,
    /// See [`ToRunner::KeepProcesses`].
    keeps_processes: bool,
    /// See [`ToRunner::AllowSetuid`].
    allows_setuid: bool,
    /// The program that has exited, and whose remaining processes keep running.
    kept: Option<Child>,
}

impl Runner {
    /// Runs one iteration of the event loop.
    fn step(&mut self) -> io::Result<()> {
        self.wait()?;
        self.handle_messages()?;
        self.reap()?;
        self.checked_at = monotonic();
        let now = self.checked_at;
        let has_capacity = self.write_buffer.len() < MAX_UNSENT_BYTES || self.node_is_gone;
        for (id, child) in &mut self.running {
            child.enforce_deadlines(now, || self.orphans.of_program(*id));
        }
        let orphans = self.orphans.kill(&self.running, &self.watchdog);
        let mut ended = Vec::new();
        for (id, child) in &mut self.running {
            child.write_input();
            if has_capacity {
                for (stream, bytes) in child.read_output() {
                    messages::write(&FromRunner::Output { id: *id, stream, bytes }, &mut self.write_buffer);
                }
            }
            if has_capacity && let Some(end) = child.try_keep(now) {
                ended.push((*id, end, true));
            } else if let Some(end) = child.try_finish(now, orphans.contains(&None) || orphans.contains(&Some(*id))) {
                ended.push((*id, end, false));
            }
        }
        for (id, end, is_kept) in ended {
            self.kept = self.running.remove(&id).filter(|_| is_kept);
            self.report_end(id, end);
        }
        self.flush()
    }

    fn report_end(&mut self, id: u64, end: End) {
        messages::write(&FromRunner::Ended { id, end }, &mut self.write_buffer);
    }

    /// Waits for the node, a program or the next deadline, whichever comes first.
    fn wait(&mut self) -> io::Result<()> {
        // Use the time of the last check, so that a deadline that has passed since then fires at once.
        let now = self.checked_at;
        let readable = PollFlags::POLLIN;
        let first_expiry = self.running.values().filter_map(|child| child.lease_deadline(now)).min();
        let heartbeat_at = self.watchdog.heartbeat(now, first_expiry);
        let mut fds = vec![PollFd::new(self.signals.as_fd(), readable), PollFd::new(self.alarm.as_fd(), readable)];
        if !self.node_is_gone {
            fds.push(PollFd::new(self.input.as_fd(), readable));
            if !self.write_buffer.is_empty() {
                fds.push(PollFd::new(self.output.as_fd(), PollFlags::POLLOUT));
            }
        }
        let has_capacity = self.write_buffer.len() < MAX_UNSENT_BYTES || self.node_is_gone;
        for child in self.running.values() {
            let outputs = child.output_fds().filter(|_| has_capacity);
            fds.extend(outputs.map(|fd| PollFd::new(fd, readable)));
            fds.extend(child.input_fd().map(|fd| PollFd::new(fd, PollFlags::POLLOUT)));
        }
        match self.running.values().filter_map(|child| child.next_wakeup(now)).chain(heartbeat_at).min() {
            Some(at) => {
                let at = Expiration::OneShot(Duration::from_nanos(at).into());
                self.alarm.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
            }
            None => self.alarm.unset()?,
        }
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads and handles the node's messages.
    fn handle_messages(&mut self) -> io::Result<()> {
        let mut bytes = [0; CHUNK];
        while !self.node_is_gone {
            match self.input.read(&mut bytes) {
                Ok(0) => {
                    self.node_is_gone = true;
                    self.running.values_mut().for_each(Child::abandon);
                }
                Ok(read) => self.read_buffer.extend_from_slice(&bytes[..read]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.rules.is_none() {
            self.rules = messages::read(&mut self.read_buffer)?;
        }
        let Some(rules) = self.rules.clone() else { return Ok(()) };
        while let Some(message) = messages::read(&mut self.read_buffer)? {
            match message {
                _ if self.node_is_gone => {}
                ToRunner::Start { id, program, until } => self.start(id, &program, &rules, until),
                ToRunner::KeepProcesses => self.keeps_processes = true,
                ToRunner::AllowSetuid => self.allows_setuid = true,
                ToRunner::Renew { id, until } => {
                    if let Some(child) = self.running.get_mut(&id) {
                        child.renew(until);
                    }
                }
                ToRunner::Stop { id } => {
                    if let Some(child) = self.running.get_mut(&id) {
                        child.stop(None);
                    }
                }
                ToRunner::StopBy { id, by } => {
                    if let Some(child) = self.running.get_mut(&id) {
                        child.stop(Some(by));
                    }
                }
            }
        }
        Ok(())
    }

    fn start(&mut self, id: u64, program: &Program, rules: &Rules, until: u64) {
        match Child::start(program, rules, self.allows_setuid, until, &mut self.cgroups) {
            Ok(child) => drop(self.running.insert(id, child)),
            Err(end) => self.report_end(id, end),
        }
    }

    /// Reaps exited children: main processes, orphans and the watchdog.
    fn reap(&mut self) -> io::Result<()> {
        while self.signals.read_signal()?.is_some() {}
        loop {
            let before = children_cpu_millis();
            // Uses `rustix`, because `nix` cannot represent real-time signals and fails on them.
            let (pid, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => (Pid::from_raw(pid.as_raw_nonzero().get()), status),
                Ok(None) | Err(rustix::io::Errno::CHILD) => return Ok(()),
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            let Some(end) = status.exit_status().map(End::Exited).or(status.terminating_signal().map(End::Killed))
            else {
                continue;
            };
            self.orphans.forget(pid);
            if let Some(child) = self.running.values_mut().find(|child| child.pid == pid) {
                child.on_exit(end, Millis(children_cpu_millis().saturating_sub(before)), self.keeps_processes);
            } else if self.watchdog.has_pid(pid) {
                // A watchdog that exited by itself would do so again. No program may run without one, so exit, which
                // kills them all.
                if let End::Exited(code) = end {
                    return Err(io::Error::other(format!("the watchdog exited with code {code}")));
                }
                self.watchdog = Watchdog::start(self.cgroups.path())?;
            }
        }
    }

    /// Sends as much as the node's pipe accepts without blocking.
    fn flush(&mut self) -> io::Result<()> {
        if let Some(isolation) = self.cgroups.take_report().filter(|_| self.reports_isolation) {
            messages::write(&FromRunner::Isolation(isolation), &mut self.write_buffer);
        }
        while !self.write_buffer.is_empty() && !self.node_is_gone {
            match self.output.write(&self.write_buffer) {
                Ok(written) => drop(self.write_buffer.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The node has exited; `handle_messages` detects that on the input pipe.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.write_buffer.clear(),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rustix::process::{Resource, Rlimit, prlimit};

    use super::*;

    /// A PID that no process has.
    const UNUSED_PID: u32 = i32::MAX as u32;

    #[test]
    fn unreaped_zombie_does_not_count_as_running() {
        let mut parent = Command::new("/bin/sh");
        // The shell becomes a `sleep`, which never reaps its child.
        parent.args(["-c", "sleep 60 >&2 & echo $!; exec sleep 61 >&2"]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut parent = parent.spawn().unwrap();
        let printed = io::read_to_string(parent.stdout.take().unwrap()).unwrap();
        let pid: i32 = printed.trim().parse().unwrap();
        let tag = Some(RTTIME_TAG_BASE + u64::from(UNUSED_PID));
        let limit = Rlimit { current: tag, maximum: tag };
        prlimit(rustix::process::Pid::from_raw(pid), Resource::Rttime, limit).unwrap();
        let pid = Pid::from_raw(pid);
        assert_eq!(processes_of(UNUSED_PID), [pid]);
        kill(pid, Signal::SIGKILL).unwrap();
        let is_gone = |_| {
            let _ = poll(&mut [], 5_u8);
            processes_of(UNUSED_PID).is_empty()
        };
        assert!((0..2000).any(is_gone));
        parent.kill().unwrap();
        parent.wait().unwrap();
    }
}
