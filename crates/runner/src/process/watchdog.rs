//! The watchdog: a process that waits for the runner to exit or hang, and then kills the runner's programs. No program
//! survives when a node and its runner are killed together.
//!
//! The watchdog reads a pipe. The runner holds the write end, and so does each forked process until it is tagged with
//! the runner's PID. The pipe therefore closes however the runner dies, and by then every process that it started is
//! tagged.
//!
//! A hung runner enforces no deadlines. So the runner writes the deadline for its next heartbeat to the pipe, never
//! later than the earliest lease expiry. If it misses that deadline, the watchdog kills it along with its programs.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{self, Command, Stdio};
use std::time::Duration;

use campanile_model::LEASE_CLOCK_MARGIN;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::unistd::{Pid, setsid};

/// The watchdog's process name and argument. They differ from the runner's, so that a search for the runner by name or
/// command line does not match the watchdog.
pub const NAME: &str = "keeper";

/// The environment variable that passes the runner's PID and cgroup to the watchdog.
const WATCHED_VAR: &str = "CAMPANILE_KEEPS";
/// The longest heartbeat deadline, in nanoseconds. The runner renews it halfway. A node's lease lasts longer, so
/// starting a program rarely needs an extra heartbeat.
const HEARTBEAT_TIMEOUT: u64 = 8_000_000_000;
/// How late a heartbeat may be. Another node takes over a run only after twice this time.
const LATE_MS: u16 = (LEASE_CLOCK_MARGIN.0 / 2) as u16;

/// The runner's handle to its watchdog. The watchdog process lives as long as this value, and then until it has killed
/// any remaining programs.
pub struct Watchdog {
    process: process::Child,
    pipe: File,
    /// The last heartbeat deadline sent to the watchdog.
    deadline: u64,
}

impl Watchdog {
    /// Starts a watchdog for this process, whose programs run under `cgroup`, if there is one.
    pub fn start(cgroup: Option<&str>) -> io::Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).arg(NAME).env(WATCHED_VAR, format!("{} {}", process::id(), cgroup.unwrap_or_default()));
        // The watchdog must not inherit the node's pipes, which have to close when the runner exits.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = command.spawn()?;
        let pipe = process.stdin.take().ok_or(ErrorKind::BrokenPipe)?;
        // Non-blocking, so that a hung watchdog cannot block the runner.
        Ok(Self { process, pipe: super::nonblocking(pipe.into())?, deadline: u64::MAX })
    }

    /// Ends the watchdog without letting it kill anything.
    pub fn dismiss(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    pub fn has_pid(&self, process: Pid) -> bool {
        self.process.id() == process.as_raw() as u32
    }

    /// Sends a heartbeat if one is needed, with a deadline no later than `first_expiry`, the earliest lease expiry.
    /// Returns when the next heartbeat is due.
    pub fn heartbeat(&mut self, now: u64, first_expiry: Option<u64>) -> Option<u64> {
        let by = first_expiry.unwrap_or(u64::MAX).min(now + HEARTBEAT_TIMEOUT);
        let is_soon = self.deadline <= now + HEARTBEAT_TIMEOUT / 2;
        // Ignore a failed write: a dead watchdog is replaced, and the new one gets the deadline.
        if (by < self.deadline || by > self.deadline && is_soon) && self.pipe.write_all(&by.to_ne_bytes()).is_ok() {
            self.deadline = by;
        }
        Some(self.deadline.saturating_sub(HEARTBEAT_TIMEOUT / 2)).filter(|at| *at > now)
    }
}

/// Runs the watchdog process until the runner and all its programs are gone.
pub fn run() -> io::Result<()> {
    nix::sys::prctl::set_name(c"keeper")?;
    // Block all signals, so that those sent to the runner's group or terminal, or to a whole stopping service, do not
    // end the watchdog early.
    SigSet::all().thread_block()?;
    setsid()?;
    let watched = std::env::var(WATCHED_VAR).map_err(io::Error::other)?;
    let (runner, cgroup) = watched.split_once(' ').ok_or(ErrorKind::InvalidInput)?;
    let runner = runner.parse::<u32>().map_err(io::Error::other)?;
    if !wait_for_exit()? {
        // `SIGKILL` also ends a stopped process.
        let _ = kill(Pid::from_raw(runner as i32), Signal::SIGKILL);
    }
    super::clean_up_after(runner, Some(cgroup).filter(|cgroup| !cgroup.is_empty()));
    Ok(())
}

/// Waits until the runner exits (`true`) or misses a heartbeat deadline (`false`).
fn wait_for_exit() -> io::Result<bool> {
    let mut pipe = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    // This clock keeps counting while the machine is suspended.
    let alarm = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
    let mut buffer = [0; 4096];
    while wait_readable(&pipe, &alarm)? {
        let read = pipe.read(&mut buffer)?;
        let Some(deadline) = buffer[..read].last_chunk() else { return Ok(true) };
        let deadline = Expiration::OneShot(Duration::from_nanos(u64::from_ne_bytes(*deadline)).into());
        alarm.set(deadline, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
    }
    Ok(false)
}

/// Waits until the pipe is readable or closed. Returns whether that happened before the deadline.
fn wait_readable(pipe: &File, alarm: &TimerFd) -> io::Result<bool> {
    let mut fds = [pipe.as_fd(), alarm.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    poll(&mut fds, PollTimeout::NONE)?;
    // If the whole machine was paused, the runner has only just resumed: give it `LATE_MS` to send its heartbeat.
    Ok(poll(&mut fds[..1], LATE_MS)? > 0)
}
