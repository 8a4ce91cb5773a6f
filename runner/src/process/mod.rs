//! The runner: one thread that waits for everything at once. It starts programs, hands on what they say, and ends them when
//! their time is over, when it is told to, and when its node is gone.
//!
//! It never waits for one of them alone, and not for its node either: what a program says waits in the program's pipe
//! while the node does not listen.

mod cgroups;
mod child;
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

use crate::client::{NAME, monotonic};
use crate::messages::{self, FromRunner, ToRunner};
use crate::program::{End, Program, Rules};
use cgroups::Cgroups;
use child::Child;
use orphans::Orphans;
use watchdog::Watchdog;

/// What the node has not heard yet; beyond that nobody's output is read.
const MAX_UNSENT_BYTES: usize = 1 << 20;
const CHUNK: usize = 16 << 10;
/// How long a program's processes may take to be gone after they were killed, before they are looked at again.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The variable by which a process is known to be of this runner: its value is the runner's process id.
const RUNNER_VAR: &str = "CAMPANILE_RUNNER";
/// The same as a limit, which stays when the variables are gone: so many microseconds of real time without a pause, and that id. No
/// program comes near it.
const RTTIME_TAG_BASE: u64 = 1 << 62;

/// Runs what the node at the other end of standard input says, until that is closed.
pub fn serve() -> io::Result<()> {
    let name = std::env::args_os().next().unwrap_or_default();
    if name == watchdog::NAME {
        return watchdog::run();
    }
    nix::sys::prctl::set_name(c"commands")?;
    // What the node had from its parent would be its commands', too.
    for fd in numeric_entries("/proc/self/fd").filter(|fd| *fd > 2).collect::<Vec<_>>() {
        // The one by which they were listed is closed.
        let _ = close(fd);
    }
    child::reset_sigchld()?;
    // Who loses its parent becomes this process's child, and is found here when its program ends.
    nix::sys::prctl::set_child_subreaper(true)?;
    let mut blocked = SigSet::empty();
    // What ends the node, from a terminal or a service manager, is for the node to act upon.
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
        // A node of the build before calls it by its path, and would not understand.
        reports_isolation: name == NAME,
        node_is_gone: false,
    };
    // Before any program runs the node knows where to look for what is left of it.
    runner.flush()?;
    while !runner.node_is_gone || !runner.running.is_empty() {
        runner.step()?;
    }
    Ok(())
}

/// Why a command is not run here, as far as that can be said without a try.
pub fn unrunnable_reason(exec: &campanile_model::ExecTarget, rules: &Rules) -> Option<String> {
    match rules::check(exec, rules) {
        Ok(allowed) => rules::check_paths(exec, &allowed),
        Err(reason) => Some(reason),
    }
}

/// The files there that are named by numbers: processes, or what a process has open.
fn numeric_entries(dir: &str) -> impl Iterator<Item = i32> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Tells whether a process began with a variable. Of one that has ended, nobody knows.
fn env_matcher(pid: Pid) -> impl Fn(&str) -> bool {
    let environ = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    move |variable| environ.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
}

/// Whether a process is of this runner, by its variable or by the limit that says the same.
fn belongs_to(pid: Pid, runner: u32) -> bool {
    env_matcher(pid)(&format!("{RUNNER_VAR}={runner}")) || rttime_tag(pid) == Some(runner.into())
}

/// The runner that a process is of, by its limit.
fn rttime_tag(pid: Pid) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let real_time = limits.lines().find_map(|line| line.strip_prefix("Max realtime timeout"))?;
    real_time.split_whitespace().nth(1)?.parse::<u64>().ok()?.checked_sub(RTTIME_TAG_BASE)
}

/// Whether nothing of a process runs any more. Its limits can be read until its parent has asked how it ended; and that
/// may never ask, as the first process of a container. If that is the node, it asks here.
fn has_exited(pid: Pid) -> bool {
    if let Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) = waitpid(pid, Some(WaitPidFlag::WNOHANG)) {
        return true;
    }
    let stat = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    let stat = String::from_utf8_lossy(&stat);
    // Its name, before that, may have anything in it.
    let Some((_, fields)) = stat.rsplit_once(") ") else { return true };
    // Of several threads the first may have ended alone.
    fields.starts_with('Z') && fields.split(' ').nth(17) == Some("1")
}

/// What a runner has started and still runs.
fn processes_of(runner: u32) -> Vec<Pid> {
    numeric_entries("/proc").map(Pid::from_raw).filter(|pid| belongs_to(*pid, runner) && !has_exited(*pid)).collect()
}

/// Kills what a runner that is gone has left, until there is nothing: of each program only the first process dies with it. In the
/// cgroup of its programs, if it had one, are also those that do not show whose they are.
pub fn clean_up_after(runner: u32, cgroup: Option<&str>) {
    let cgroup = cgroup.map(Path::new);
    let mut pause = cgroups::KILL_POLL_MS;
    loop {
        // A program that was just being started can be known by then.
        let _ = poll(&mut [], pause);
        // One that waits for a broken disk may take hours to die.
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

/// Processor time of all who have died and were taken in here, in milliseconds.
fn children_cpu_millis() -> u64 {
    let Ok(used) = getrusage(UsageWho::RUSAGE_CHILDREN) else { return 0 };
    u64::try_from((used.user_time() + used.system_time()).num_milliseconds()).unwrap_or_default()
}

/// A pipe's end that answers at once.
fn nonblocking(fd: OwnedFd) -> io::Result<File> {
    let flags = OFlag::from_bits_truncate(fcntl(&fd, FcntlArg::F_GETFL)?);
    fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(File::from(fd))
}

struct Runner {
    input: File,
    output: File,
    signals: SignalFd,
    /// Goes on while the machine sleeps, and wakes this process at once when it does.
    alarm: TimerFd,
    /// Before anything else the node says what it allows.
    rules: Option<Rules>,
    /// What has come and is not a whole message yet.
    read_buffer: Vec<u8>,
    /// What has yet to be sent.
    write_buffer: Vec<u8>,
    running: BTreeMap<u64, Child>,
    orphans: Orphans,
    /// When it was last looked whose time is over.
    checked_at: u64,
    watchdog: Watchdog,
    cgroups: Cgroups,
    /// The node hears by what its programs are limited.
    reports_isolation: bool,
    node_is_gone: bool,
}

impl Runner {
    /// Waits until there is something to do, and does it.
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
        let (orphans, mut ended) = (self.orphans.kill(&self.running, &self.watchdog), Vec::new());
        for (id, child) in &mut self.running {
            child.write_input();
            if has_capacity {
                for (stream, bytes) in child.read_output() {
                    messages::write(&FromRunner::Output { id: *id, stream, bytes }, &mut self.write_buffer);
                }
            }
            if let Some(end) = child.try_finish(now, orphans.contains(&None) || orphans.contains(&Some(*id))) {
                ended.push((*id, end));
            }
        }
        for (id, end) in ended {
            self.running.remove(&id);
            self.report_end(id, end);
        }
        self.flush()
    }

    fn report_end(&mut self, id: u64, end: End) {
        messages::write(&FromRunner::Ended { id, end }, &mut self.write_buffer);
    }

    /// Waits for what comes first: the node, a program, or the time.
    fn wait(&mut self) -> io::Result<()> {
        // What has come due since then is due at once.
        let (now, readable) = (self.checked_at, PollFlags::POLLIN);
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

    /// Does what the node says.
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
        match Child::start(program, rules, until, &mut self.cgroups) {
            Ok(child) => drop(self.running.insert(id, child)),
            Err(end) => self.report_end(id, end),
        }
    }

    /// Takes in who has died: programs, and what they have left behind.
    fn reap(&mut self) -> io::Result<()> {
        while self.signals.read_signal()?.is_some() {}
        loop {
            let before = children_cpu_millis();
            // Not by `nix`, which has no name for real-time signals and fails on them.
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
                child.on_exit(end, Millis(children_cpu_millis().saturating_sub(before)));
            } else if self.watchdog.has_pid(pid) {
                // One that ends by itself would do so again. Without one nothing may run: all that does ends with this process.
                if let End::Exited(code) = end {
                    return Err(io::Error::other(format!("its keeper has ended with exit code {code}")));
                }
                self.watchdog = Watchdog::start(self.cgroups.path())?;
            }
        }
    }

    /// Sends what the node has room for.
    fn flush(&mut self) -> io::Result<()> {
        if let Some(isolation) = self.cgroups.take_report().filter(|_| self.reports_isolation) {
            messages::write(&FromRunner::Isolation(isolation), &mut self.write_buffer);
        }
        while !self.write_buffer.is_empty() && !self.node_is_gone {
            match self.output.write(&self.write_buffer) {
                Ok(written) => drop(self.write_buffer.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Its other pipe says that it is gone.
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

    /// No process has this number.
    const UNUSED_PID: u32 = i32::MAX as u32;

    #[test]
    fn unreaped_zombie_does_not_count_as_running() {
        let mut parent = Command::new("/bin/sh");
        // The one that it becomes never asks.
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
