//! Supervises one program, from `fork` until all its processes have ended. Times are nanoseconds since boot.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use campanile_model::{ExecLimits, Millis, limits};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SigHandler, SigSet, Signal, kill, killpg, signal};
use nix::sys::stat::{Mode, fchmod, umask};
use nix::unistd::{
    ForkResult, Pid, Uid, User, chdir, close, dup2_stderr, dup2_stdin, dup2_stdout, execve, fork, getgrouplist, getpid,
    getppid, getsid, pipe2, setgid, setgroups, setsid, setuid,
};

use super::cgroups::{Cgroup, Cgroups};
use super::rules::{self, Allowed};
use super::{CHUNK, KILL_POLL_INTERVAL, RTTIME_TAG_BASE, RUNNER_VAR, nonblocking, numeric_entries};
use crate::program::{ATTEMPT_VAR, End, Program, Rules, Stream};

/// The most bytes read from one stream in one loop iteration, so that a program with endless output cannot starve the
/// others.
const MAX_READ_PER_STEP: usize = 128 << 10;
/// The interval between checks of whether a program's remaining processes have ended. Most exits are signalled earlier.
const REMAINING_POLL_NANOS: u64 = 50_000_000;
/// The most killed processes that a run's result names.
const MAX_NAMED_PROCESSES: usize = 8;
/// How long to keep reading after a program has ended, if other processes still hold its pipes.
const DRAIN_OUTPUT_NANOS: u64 = 200_000_000;
/// The deadline of remaining processes that may keep running.
const KEPT: u64 = u64::MAX;
/// Seconds of CPU time between `SIGXCPU` and `SIGKILL`.
const CPU_GRACE: u64 = 1;
/// How much nicer programs are than their node, as with `nice(1)`. On a busy CPU, one node thread gets as much time as
/// nine program threads.
const NICE_INCREMENT: i32 = 10;

/// A running program: its main process and everything that process starts.
pub struct Child {
    pub pid: Pid,
    /// The `NAME=value` environment entry that identifies this attempt's processes.
    pub attempt_var: String,
    outputs: [(Stream, Option<File>); 2],
    /// The standard input pipe, and the bytes still to be written to it.
    input: Option<(File, Vec<u8>)>,
    /// The socket on which the forked process reports a failure to execute the program.
    control: File,
    /// Set once the main process has exited: the deadline for the remaining processes.
    remaining_deadline: Option<u64>,
    /// When the lease expires.
    lease_until: u64,
    timeout_at: u64,
    grace: u64,
    kill_at: Option<u64>,
    /// Why the runner is ending the program, if it is.
    stop_reason: Option<End>,
    /// The main process's result, and when it or the last remaining process ended.
    exit: Option<(End, u64)>,
    limits: ExecLimits,
    cgroup: Option<Cgroup>,
}

impl Child {
    /// Starts a program. Does not wait for `execve`, which may block, for example on a hung disk: the process is
    /// tracked, and can be killed, from the moment of the fork.
    pub fn start(
        program: &Program,
        rules: &Rules,
        allows_setuid: bool,
        until: u64,
        cgroups: &mut Cgroups,
    ) -> Result<Self, End> {
        // The node was paused, or learned of the run late. Another node may have started the run by now.
        if until <= crate::messages::monotonic() {
            return Err(End::Abandoned);
        }
        let spawned = spawn(program, rules, allows_setuid).map_err(|error| format!("cannot start a process: {error}"));
        let (pid, [input, output, error, mut control]) = spawned.map_err(End::NotStarted)?;
        let mut cgroup = cgroups.create(&program.exec.limits);
        if let Err(error) = cgroup.as_ref().map_or(Ok(()), |cgroup| cgroup.add(pid)) {
            cgroups.record_failure(&error);
            cgroup = None;
        }
        // The forked process waits for this byte. If it has already died, it is reaped like any other.
        let _ = control.write_all(&[u8::from(cgroup.as_ref().is_some_and(|cgroup| cgroup.enforces_limits))]);
        let now = crate::messages::monotonic();
        Ok(Self {
            pid,
            attempt_var: format!("{ATTEMPT_VAR}={}", program.run_env.get(ATTEMPT_VAR).map_or("", String::as_str)),
            outputs: [(Stream::Output, Some(output)), (Stream::Error, Some(error))],
            input: Some((input, program.input.clone())),
            control,
            remaining_deadline: None,
            lease_until: until,
            timeout_at: now.saturating_add(program.timeout.0.saturating_mul(1_000_000)),
            grace: program.grace.0.saturating_mul(1_000_000),
            kill_at: None,
            stop_reason: None,
            exit: None,
            limits: program.exec.limits,
            cgroup,
        })
    }

    /// Sets the lease deadline. It moves earlier only if another node may have taken over the run.
    pub fn renew(&mut self, until: u64) {
        self.lease_until = until;
    }

    /// Asks the program to exit by `by`, or within its grace period. It never gets more than one grace period after its
    /// timeout.
    pub fn stop(&mut self, by: Option<u64>) {
        let now = crate::messages::monotonic();
        let latest = self.timeout_at.max(now).saturating_add(self.grace);
        let by = by.map_or(now.saturating_add(self.grace), |by| by.min(latest));
        self.terminate(End::Stopped, by);
        self.kill_at = self.kill_at.map(|at| at.min(by));
        self.remaining_deadline = self.remaining_deadline.map(|at| at.min(by));
    }

    /// Kills the program immediately.
    pub fn abandon(&mut self) {
        self.stop_reason.get_or_insert(End::Abandoned);
        self.kill();
    }

    /// Sends `SIGTERM`, and schedules `SIGKILL` for `by`.
    fn terminate(&mut self, reason: End, by: u64) {
        if self.stop_reason.is_none() && self.exit.is_none() {
            self.stop_reason = Some(reason);
            self.kill_at = Some(by);
            self.signal(Signal::SIGTERM);
        }
    }

    /// Signals the program's process group. Falls back to the main process, which has no group of its own just after
    /// the fork. Ignores errors, because the process may have just exited.
    fn signal(&self, signal: Signal) {
        if killpg(self.pid, signal).is_err() && self.is_alive() {
            let _ = kill(self.pid, signal);
        }
    }

    fn kill(&mut self) {
        self.remaining_deadline = None;
        self.signal(Signal::SIGKILL);
        if let Some(cgroup) = &self.cgroup {
            cgroup.kill();
        }
    }

    /// Terminates or kills the program if a deadline has passed. `orphans` finds its processes outside its session.
    pub fn enforce_deadlines(&mut self, now: u64, orphans: impl FnOnce() -> Vec<Pid>) {
        if self.exit.is_some() {
            if self.remaining_deadline.is_some_and(|at| now >= at.min(self.lease_until)) {
                self.kill_remaining(orphans(), now);
            }
            return;
        }
        if now >= self.lease_until {
            self.abandon();
        } else if now >= self.timeout_at {
            self.terminate(End::TimedOut, now.saturating_add(self.grace));
        }
        if self.kill_at.is_some_and(|at| now >= at) {
            self.kill();
        }
    }

    /// Records that the main process has exited, after using `cpu_time`.
    pub fn on_exit(&mut self, end: End, cpu_time: Millis, keeps_processes: bool) {
        let reason =
            self.stop_reason.take().or_else(|| self.start_failure()).or_else(|| self.limit_failure(&end, cpu_time));
        let now = crate::messages::monotonic();
        self.remaining_deadline = match reason {
            // The grace period covers all processes: a shell dies at once, while the script that it runs may still
            // clean up.
            Some(End::TimedOut | End::Stopped) => self.kill_at,
            Some(_) => None,
            None if keeps_processes && matches!(end, End::Exited(_)) => Some(KEPT),
            None => Some(now.saturating_add(limits::BACKGROUND_GRACE.0 * 1_000_000)),
        };
        self.exit = Some((reason.unwrap_or(end), now));
    }

    /// Kills the processes that outlived the main process. If that exited by itself, the result names them.
    fn kill_remaining(&mut self, orphans: Vec<Pid>, now: u64) {
        let session = numeric_entries("/proc").map(Pid::from_raw).filter(|pid| getsid(Some(*pid)) == Ok(self.pid));
        let remaining: BTreeSet<Pid> = session.chain(self.cgroup_processes()).chain(orphans).collect();
        // Only the name: arguments may hold secrets.
        let name =
            |pid: &Pid| Some(format!("{} (pid {pid})", fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim()));
        let mut names: Vec<String> = remaining.iter().filter_map(name).take(MAX_NAMED_PROCESSES).collect();
        if remaining.len() > MAX_NAMED_PROCESSES {
            names.push(format!("and {} more", remaining.len() - MAX_NAMED_PROCESSES));
        }
        self.kill();
        self.exit = self.exit.take().map(|(end, _)| match end {
            End::Exited(code) if !names.is_empty() => (End::ExitedLeaving(code, names.join(", ")), now),
            end => (end, now),
        });
    }

    /// Returns the failure that the forked process reported, if it could not execute the program.
    fn start_failure(&self) -> Option<End> {
        let mut reason = vec![0; CHUNK];
        let length = (&self.control).read(&mut reason).ok().filter(|length| *length > 0)?;
        Some(End::NotStarted(String::from_utf8_lossy(&reason[..length]).into_owned()))
    }

    /// Returns a failure if the system killed the program for its memory or CPU use.
    fn limit_failure(&self, end: &End, cpu_time: Millis) -> Option<End> {
        let End::Killed(signal) = *end else { return None };
        let was_killed = signal == Signal::SIGKILL as i32;
        if let Some(hit_own_limit) = self.cgroup.as_ref().filter(|_| was_killed).and_then(Cgroup::oom_kill) {
            let reason = match self.limits.memory_mib.filter(|_| hit_own_limit) {
                Some(mib) => format!("the command exceeded its memory limit of {mib} MiB (limits.memory_mib)"),
                None => "the command was killed because the node ran out of memory".into(),
            };
            return Some(End::Failed(reason));
        }
        let cpu = self.limits.cpu?;
        // A program that ignores `SIGXCPU` gets `SIGKILL`.
        let hit_cpu_limit = signal == Signal::SIGXCPU as i32 || was_killed && cpu_time.0 >= cpu.0.div_ceil(1000) * 1000;
        let reason = format!("the command exceeded its CPU time limit of {cpu} (limits.cpu)");
        hit_cpu_limit.then_some(End::Failed(reason))
    }

    /// Returns the processes in the program's cgroup, if it has one.
    pub fn cgroup_processes(&self) -> Vec<Pid> {
        self.cgroup.as_ref().map_or_else(Vec::new, Cgroup::processes)
    }

    /// Returns whether the main process is alive.
    pub fn is_alive(&self) -> bool {
        self.exit.is_none()
    }

    /// Returns whether the main process has exited and the grace period of the others is over.
    pub fn is_past_grace(&self) -> bool {
        self.exit.is_some() && self.remaining_deadline.is_none()
    }

    /// Returns the result once all processes have ended and all output has been read. After the grace period, kills
    /// whatever remains in the process group and the cgroup.
    pub fn try_finish(&mut self, now: u64, has_orphans: bool) -> Option<End> {
        if self.remaining_deadline.is_some() {
            if has_orphans || killpg(self.pid, None) != Err(Errno::ESRCH) || !self.cgroup_processes().is_empty() {
                return None;
            }
            self.remaining_deadline = None;
            self.exit.iter_mut().for_each(|(_, at)| *at = now);
        }
        let (end, exited_at) = self.exit.clone()?;
        let is_drained = self.outputs.iter().all(|(_, pipe)| pipe.is_none()) || now >= exited_at + DRAIN_OUTPUT_NANOS;
        let is_cleared = self.cgroup.as_ref().is_none_or(Cgroup::clear);
        let is_gone = killpg(self.pid, Signal::SIGKILL) == Err(Errno::ESRCH) && !has_orphans && is_cleared;
        (is_gone && is_drained).then_some(end)
    }

    /// Returns the result of a program whose remaining processes may keep running, once its output has been read.
    pub fn try_keep(&mut self, now: u64) -> Option<End> {
        let (end, exited_at) = self.exit.clone().filter(|_| self.remaining_deadline == Some(KEPT))?;
        self.input = None;
        (self.output_fds().count() == 0 || now >= exited_at + DRAIN_OUTPUT_NANOS).then_some(end)
    }

    /// Returns the lease deadline, if it is still in the future.
    pub fn lease_deadline(&self, now: u64) -> Option<u64> {
        Some(self.lease_until).filter(|at| *at > now)
    }

    /// Returns when the runner must next check this program, even if no event arrives.
    pub fn next_wakeup(&self, now: u64) -> Option<u64> {
        if let Some(until) = self.remaining_deadline {
            return Some(until.min(self.lease_until).min(now + REMAINING_POLL_NANOS));
        }
        if let Some((_, exited_at)) = self.exit {
            // A process that cannot be killed may run for hours.
            let pause = now.saturating_sub(exited_at) / 100;
            return Some(now + pause.clamp(KILL_POLL_INTERVAL.as_nanos() as u64, REMAINING_POLL_NANOS));
        }
        let timeout_at = if self.stop_reason.is_none() { Some(self.timeout_at) } else { None };
        // Skip a past kill time: nothing more can be done about a process that survives `SIGKILL`, and polling it would
        // spin.
        let kill_at = self.kill_at.filter(|at| *at > now);
        [self.lease_deadline(now), timeout_at, kill_at].into_iter().flatten().min()
    }

    /// Returns the output pipes that are still open.
    pub fn output_fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.outputs.iter().filter_map(|(_, pipe)| pipe.as_ref().map(AsFd::as_fd))
    }

    pub fn input_fd(&self) -> Option<BorrowedFd<'_>> {
        self.input.as_ref().map(|(pipe, _)| pipe.as_fd())
    }

    /// Reads the available output without blocking.
    pub fn read_output(&mut self) -> Vec<(Stream, Vec<u8>)> {
        let mut chunks = Vec::new();
        for (stream, pipe) in &mut self.outputs {
            let mut total = 0;
            while total < MAX_READ_PER_STEP
                && let Some(open) = pipe
            {
                let mut bytes = vec![0; CHUNK];
                match open.read(&mut bytes) {
                    Ok(0) => *pipe = None,
                    Ok(read) => {
                        bytes.truncate(read);
                        total += read;
                        chunks.push((*stream, bytes));
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(_) => *pipe = None,
                }
            }
        }
        chunks
    }

    /// Writes as much standard input as the program accepts without blocking.
    pub fn write_input(&mut self) {
        while let Some((pipe, bytes)) = &mut self.input {
            let written = if bytes.is_empty() { Ok(0) } else { pipe.write(bytes) };
            match written {
                // All input is written, or the program accepts no more.
                Ok(0) => self.input = None,
                Ok(written) => drop(bytes.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.input = None,
            }
        }
    }
}

/// Returns a program's default environment, like cron's.
fn default_env(user: Option<&User>) -> BTreeMap<&'static str, String> {
    let current = User::from_uid(Uid::effective()).ok().flatten();
    let mut env = BTreeMap::from([
        ("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".to_owned()),
        ("SHELL", "/bin/sh".to_owned()),
    ]);
    if let Some(user) = user.or(current.as_ref()) {
        env.insert("HOME", user.dir.display().to_string());
        env.insert("USER", user.name.clone());
        env.insert("LOGNAME", user.name.clone());
    }
    env
}

/// Restores the default action for `SIGCHLD`. If the node was started with it ignored, the runner could not get its
/// children's exit statuses.
pub fn reset_sigchld() -> io::Result<()> {
    // SAFETY: the default action installs no handler.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    Ok(())
}

/// Forks the process that will execute the program. Returns its PID, and the runner's ends of its standard input,
/// output and error and of its control socket.
fn spawn(program: &Program, rules: &Rules, allows_setuid: bool) -> io::Result<(Pid, [File; 4])> {
    let pipe = || pipe2(OFlag::O_CLOEXEC);
    let (child_stdin, input) = pipe()?;
    let (output, child_stdout) = pipe()?;
    let (error, child_stderr) = pipe()?;
    // Opening /dev/stderr opens the pipe again, which its mode would forbid to a command that runs as another user. Only
    // processes that may inspect the holder of a pipe can reach it.
    for pipe in [&child_stdin, &child_stdout, &child_stderr] {
        let _ = fchmod(pipe, Mode::from_bits_truncate(0o666));
    }
    let (control, mut child_control) = UnixStream::pair()?;
    let parent_ends = [nonblocking(input)?, nonblocking(output)?, nonblocking(error)?, nonblocking(control.into())?];
    let runner = getpid();
    // SAFETY: the runner is single-threaded, so the child inherits no held locks or partial updates, and may call any
    // function.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok((child, parent_ends)),
        ForkResult::Child => {
            let detached = detach(runner, [&child_stdin, &child_stdout, &child_stderr], &mut child_control);
            let Err(reason) = detached.map_err(|error| error.to_string()).and_then(|cgroup_limits| {
                let allowed = rules::check(&program.exec, rules)?;
                if !allows_setuid {
                    // The runner could not kill a process that became another user.
                    nix::sys::prctl::set_no_new_privs().map_err(|error| error.to_string())?;
                }
                exec_program(program, &allowed, runner, cgroup_limits)
            });
            // Write no more than the runner reads.
            let _ = child_control.write_all(&reason.as_bytes()[..reason.len().min(CHUNK)]);
            // SAFETY: `_exit` ends the process at once, without running the runner's destructors or exit handlers.
            unsafe { nix::libc::_exit(1) }
        }
    }
}

/// Prepares the forked process before any step that may block: ties its life to the runner, tags it with the runner's
/// PID, and closes descriptors that other processes wait on. Returns whether its cgroup limits its memory and
/// processes.
fn detach(runner: Pid, [input, output, error]: [&OwnedFd; 3], control: &mut UnixStream) -> io::Result<bool> {
    // If the limit cannot be set, the environment variable still identifies the runner.
    let tag = RTTIME_TAG_BASE + runner.as_raw() as u64;
    let _ = setrlimit(Resource::RLIMIT_RTTIME, tag, tag);
    die_with_parent(runner)?;
    // A node started by `nohup` or as a background job ignores some signals, and a shell cannot trap a signal that it
    // inherits as ignored.
    for number in Signal::iterator() {
        // SAFETY: the process is single-threaded, and the default action installs no handler. The call fails harmlessly
        // for `SIGKILL` and `SIGSTOP`.
        let _ = unsafe { signal(number, SigHandler::SigDfl) };
    }
    setsid()?;
    lower_priority();
    // Pending signals are delivered now.
    SigSet::empty().thread_set_mask()?;
    dup2_stdin(input)?;
    dup2_stdout(output)?;
    dup2_stderr(error)?;
    let control_fd = control.as_raw_fd();
    for fd in numeric_entries("/proc/self/fd").filter(|fd| *fd > 2 && *fd != control_fd).collect::<Vec<_>>() {
        // Ignore errors: the descriptor used for the listing is already closed.
        let _ = close(fd);
    }
    let mut cgroup_limits = [0];
    control.read_exact(&mut cgroup_limits)?;
    Ok(cgroup_limits == [1])
}

/// Lowers this process's priority, so that CPU-bound programs do not delay the node's timers and heartbeats. The
/// program still runs if this fails.
fn lower_priority() {
    let _ = rustix::process::nice(NICE_INCREMENT);
    // Outside containers, Linux may divide CPU time among sessions first, and this process has its own session
    // (sched(7)).
    let _ = std::fs::write("/proc/self/autogroup", NICE_INCREMENT.to_string());
}

/// Makes the kernel kill this process when the runner exits.
fn die_with_parent(runner: Pid) -> io::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    if getppid() == runner { Ok(()) } else { Err(io::Error::other("the command runner has exited")) }
}

/// Executes the program in this forked process. Returns only on failure, with the reason.
fn exec_program(program: &Program, allowed: &Allowed, runner: Pid, cgroup_limits: bool) -> Result<Infallible, String> {
    let defaults = default_env(allowed.user.as_ref());
    let home = defaults.get("HOME").filter(|home| Path::new(home).is_dir());
    let cwd = program.exec.cwd.as_ref().or(home).map_or("/", String::as_str);
    let runner_id = runner.to_string();
    let mut variables: BTreeMap<&str, &str> = defaults.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let overrides = program.exec.env.iter().chain(&program.run_env);
    variables.extend(overrides.map(|(name, value)| (name.as_str(), value.as_str())));
    variables.insert(RUNNER_VAR, &runner_id);
    let execute = || -> io::Result<Infallible> {
        let path = CString::new(allowed.program.as_os_str().as_encoded_bytes())?;
        let argv = allowed.argv.iter().map(|argument| CString::new(argument.as_str()));
        let argv = argv.collect::<Result<Vec<_>, _>>()?;
        let variables = variables.iter().map(|(name, value)| CString::new(format!("{name}={value}")));
        let variables = variables.collect::<Result<Vec<_>, _>>()?;
        restrict(program, allowed.user.as_ref(), cgroup_limits)?;
        // Changing the user clears the parent-death signal.
        die_with_parent(runner)?;
        // Change directory as the target user, because root could enter any directory.
        chdir(cwd).map_err(setting_error("cwd"))?;
        // Not `execvp`, which would pass a file that the kernel cannot execute to a shell.
        let Err(error) = execve(&path, &argv, &variables);
        // The program itself was just found, so `ENOENT` refers to its interpreter or loader.
        let is_missing = error == Errno::ENOENT;
        let reason = "its interpreter (the #! line) or its loader does not exist";
        Err(if is_missing { io::Error::other(reason) } else { error.into() })
    };
    execute().map_err(|error| format!("cannot start {} in {cwd}: {error}", allowed.argv[0]))
}

/// Applies the task's umask, resource limits and user to this forked process.
fn restrict(program: &Program, user: Option<&User>, cgroup_limits: bool) -> io::Result<()> {
    // Look up the groups first, because the limits could make the lookup fail.
    let groups = user.map(|user| -> io::Result<_> { Ok(getgrouplist(&CString::new(user.name.as_str())?, user.gid)?) });
    let groups = groups.transpose()?.unwrap_or_default();
    let octal = |mask: &String| u32::from_str_radix(mask, 8).ok().map(Mode::from_bits_truncate);
    if let Some(mask) = program.exec.umask.as_ref().and_then(octal) {
        umask(mask);
    }
    let ExecLimits { memory_mib, cpu, files, processes } = program.exec.limits;
    // Prefer the cgroup: it counts memory in use rather than address space, and this program's processes rather than
    // all the user's.
    let (memory_mib, processes) = if cgroup_limits { (None, None) } else { (memory_mib, processes) };
    let soft_and_hard = |limit: u64| (limit, limit);
    let seconds = cpu.map(|time| time.0.div_ceil(1000));
    // Each limit is a (soft, hard) pair. For CPU time, the kernel sends `SIGXCPU` at the first and `SIGKILL` at the
    // second.
    for (name, resource, limit) in [
        ("limits.memory_mib", Resource::RLIMIT_AS, memory_mib.map(|mib| soft_and_hard(u64::from(mib) << 20))),
        ("limits.cpu", Resource::RLIMIT_CPU, seconds.map(|seconds| (seconds, seconds + CPU_GRACE))),
        ("limits.files", Resource::RLIMIT_NOFILE, files.map(|files| soft_and_hard(files.into()))),
        ("limits.processes", Resource::RLIMIT_NPROC, processes.map(|processes| soft_and_hard(processes.into()))),
    ] {
        if let Some((soft, hard)) = limit {
            setrlimit(resource, soft, hard).map_err(setting_error(name))?;
        }
    }
    if let Some(user) = user {
        let changed = setgroups(&groups).and_then(|()| setgid(user.gid)).and_then(|()| setuid(user.uid));
        changed.map_err(setting_error("user"))?;
    }
    Ok(())
}

/// Returns a function that prefixes an error with the setting that could not be applied.
fn setting_error(setting: &'static str) -> impl FnOnce(Errno) -> io::Error {
    move |error| io::Error::other(format!("{setting}: {}", io::Error::from(error)))
}
