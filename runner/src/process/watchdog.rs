//! The keeper: a process beside the runner that waits until that is gone, or stands still, and kills what it has left. So
//! nothing goes on where somebody kills a node and its runner at once.
//!
//! The keeper reads a pipe. The runner holds the other end, and so does each new process until it is marked. So the pipe
//! ends with the runner, whatever that dies of, and by then all that it has started is marked.
//!
//! A runner that stands still keeps nobody's time. So it says through the pipe by when it says more, which is before the time of any
//! program is over. If it does not, it is killed like them.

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

/// What it is called, and its argument. Whoever looks for the runner, by its name or by what it is called with, finds that alone.
pub const NAME: &str = "keeper";

/// The variable by which it knows the runner's process id, and the cgroup of its programs.
const WATCHED_VAR: &str = "CAMPANILE_KEEPS";
/// A runner promises its next word within so many nanoseconds, and says it in half of them. A node's lease lasts longer, so that
/// hardly any start needs a word of its own.
const HEARTBEAT_TIMEOUT: u64 = 8_000_000_000;
/// So many milliseconds late a word may come. Another node begins with a run only when twice as much has passed.
const LATE_MS: u16 = (LEASE_CLOCK_MARGIN.0 / 2) as u16;

/// The runner's end. The process lives for as long as this does, and somewhat longer if there is something to kill.
pub struct Watchdog {
    process: process::Child,
    pipe: File,
    /// By then it hears more, as far as it knows.
    deadline: u64,
}

impl Watchdog {
    /// Starts it for this process, whose programs are in this cgroup, if in any.
    pub fn start(cgroup: Option<&str>) -> io::Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).arg(NAME).env(WATCHED_VAR, format!("{} {}", process::id(), cgroup.unwrap_or_default()));
        // The node's pipes are not its: they end with the runner.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = command.spawn()?;
        let pipe = process.stdin.take().ok_or(ErrorKind::BrokenPipe)?;
        // Nobody waits for one that stands still itself.
        Ok(Self { process, pipe: super::nonblocking(pipe.into())?, deadline: u64::MAX })
    }

    pub fn has_pid(&self, process: Pid) -> bool {
        self.process.id() == process.as_raw() as u32
    }

    /// Has it wait for the next word no longer than until the first program's time is over. Says when that word is due.
    pub fn heartbeat(&mut self, now: u64, first_expiry: Option<u64>) -> Option<u64> {
        let by = first_expiry.unwrap_or(u64::MAX).min(now + HEARTBEAT_TIMEOUT);
        let is_soon = self.deadline <= now + HEARTBEAT_TIMEOUT / 2;
        // One that is gone is replaced, and hears it then.
        if (by < self.deadline || by > self.deadline && is_soon) && self.pipe.write_all(&by.to_ne_bytes()).is_ok() {
            self.deadline = by;
        }
        Some(self.deadline.saturating_sub(HEARTBEAT_TIMEOUT / 2)).filter(|at| *at > now)
    }
}

/// Is the keeper, until its runner is gone and nothing of that is left.
pub fn run() -> io::Result<()> {
    nix::sys::prctl::set_name(c"keeper")?;
    // What is sent to the runner's group or terminal, or to all of a service that stops, does not end it before its time.
    SigSet::all().thread_block()?;
    setsid()?;
    let watched = std::env::var(WATCHED_VAR).map_err(io::Error::other)?;
    let (runner, cgroup) = watched.split_once(' ').ok_or(ErrorKind::InvalidInput)?;
    let runner = runner.parse::<u32>().map_err(io::Error::other)?;
    if !wait_for_exit()? {
        // That ends a process which stands still, too.
        let _ = kill(Pid::from_raw(runner as i32), Signal::SIGKILL);
    }
    super::clean_up_after(runner, Some(cgroup).filter(|cgroup| !cgroup.is_empty()));
    Ok(())
}

/// Waits until the runner is gone, or does not say what it has promised to. Whether it is gone.
fn wait_for_exit() -> io::Result<bool> {
    let mut pipe = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    // It goes on while the machine sleeps.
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

/// Waits until there is something in the pipe, or its end. Whether that comes in time.
fn wait_readable(pipe: &File, alarm: &TimerFd) -> io::Result<bool> {
    let mut fds = [pipe.as_fd(), alarm.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    poll(&mut fds, PollTimeout::NONE)?;
    // If the whole machine has stood still, the runner goes on only now, and has this time to say so.
    Ok(poll(&mut fds[..1], LATE_MS)? > 0)
}
