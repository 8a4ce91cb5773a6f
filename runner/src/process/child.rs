//! One program, from its start until nothing of it is left.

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

/// Bytes read from one stream in one turn of the runner, so that a program that prints for ever delays no other.
const MAX_READ_PER_STEP: usize = 128 << 10;
/// Between two checks of whether a program's remaining processes have ended. Most ends are signalled earlier.
const REMAINING_POLL_NANOS: u64 = 50_000_000;
/// Killed processes that a run names.
const MAX_NAMED_PROCESSES: usize = 8;
/// What a program has said is still listened to for so long when it has ended, if others have its pipes.
const DRAIN_OUTPUT_NANOS: u64 = 200_000_000;
/// One that goes on when it is told that it has had its processor time is killed after so many seconds more of that.
const CPU_GRACE: u64 = 1;
/// By so much programs are nicer than their node, as with `nice(1)`: one of its threads gets as much of a busy processor as nine of them.
const NICE_INCREMENT: i32 = 10;

pub struct Child {
    pub pid: Pid,
    /// Says in a process's environment that it is of this attempt.
    pub attempt_var: String,
    outputs: [(Stream, Option<File>); 2],
    input: Option<(File, Vec<u8>)>,
    /// Its process says there why it cannot be the program.
    control: File,
    /// Its first process has died, and the others may run until then.
    remaining_deadline: Option<u64>,
    /// It may run until then.
    lease_until: u64,
    timeout_at: u64,
    grace: u64,
    kill_at: Option<u64>,
    /// Why it is to end, if that is not its own doing.
    stop_reason: Option<End>,
    /// How its first process ended, and when the others were last seen to.
    exit: Option<(End, u64)>,
    limits: ExecLimits,
    cgroup: Option<Cgroup>,
}

impl Child {
    /// Starts a program, or says why not. What its process waits for before it is the program, as a disk that does not answer,
    /// nobody waits for here: it is known, and can be ended, from its first moment.
    pub fn start(program: &Program, rules: &Rules, until: u64, cgroups: &mut Cgroups) -> Result<Self, End> {
        // The node has stood still, or heard late that it has the run: by now another one may have begun with it.
        if until <= crate::client::monotonic() {
            return Err(End::Abandoned);
        }
        let spawned = spawn(program, rules).map_err(|error| format!("no process can be started: {error}"));
        let (pid, [input, output, error, mut control]) = spawned.map_err(End::Failed)?;
        let mut cgroup = cgroups.create(&program.exec.limits);
        if let Err(error) = cgroup.as_ref().map_or(Ok(()), |cgroup| cgroup.add(pid)) {
            cgroups.record_failure(&error);
            cgroup = None;
        }
        // It waits for this. Should it have died meanwhile, that is heard as of any other.
        let _ = control.write_all(&[u8::from(cgroup.as_ref().is_some_and(|cgroup| cgroup.enforces_limits))]);
        let now = crate::client::monotonic();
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

    /// It may run until then. That is earlier than before only if another node may have its run.
    pub fn renew(&mut self, until: u64) {
        self.lease_until = until;
    }

    /// Asks it to end by then, or in its own time. However late that is, it has no more than its own time after its time-out.
    pub fn stop(&mut self, by: Option<u64>) {
        let now = crate::client::monotonic();
        let latest = self.timeout_at.max(now).saturating_add(self.grace);
        let by = by.map_or(now.saturating_add(self.grace), |by| by.min(latest));
        self.terminate(End::Stopped, by);
        self.kill_at = self.kill_at.map(|at| at.min(by));
        self.remaining_deadline = self.remaining_deadline.map(|at| at.min(by));
    }

    /// Ends it now.
    pub fn abandon(&mut self) {
        self.stop_reason.get_or_insert(End::Abandoned);
        self.kill();
    }

    /// Asks it to end, and has it killed then.
    fn terminate(&mut self, reason: End, by: u64) {
        if self.stop_reason.is_none() && self.exit.is_none() {
            self.stop_reason = Some(reason);
            self.kill_at = Some(by);
            self.signal(Signal::SIGTERM);
        }
    }

    /// Its process may have died in this moment; or have begun, and be in no group of its own yet.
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

    /// Ends it when its time is over. `strays` finds its processes outside its session.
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

    /// Its first process has died, and had taken so much processor time.
    pub fn on_exit(&mut self, end: End, cpu_time: Millis) {
        let reason =
            self.stop_reason.take().or_else(|| self.start_failure()).or_else(|| self.limit_failure(&end, cpu_time));
        let now = crate::client::monotonic();
        self.remaining_deadline = match reason {
            // The grace is for all of its processes: a shell dies at once, and the script that it runs may clean up.
            Some(End::TimedOut | End::Stopped) => self.kill_at,
            Some(_) => None,
            None => Some(now.saturating_add(limits::BACKGROUND_GRACE.0 * 1_000_000)),
        };
        self.exit = Some((reason.unwrap_or(end), now));
    }

    /// Kills what its first process has left. If that exited by itself, its end names the killed processes.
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

    /// Why it never was the program, if it was not.
    fn start_failure(&self) -> Option<End> {
        let mut reason = vec![0; CHUNK];
        let length = (&self.control).read(&mut reason).ok().filter(|length| *length > 0)?;
        Some(End::Failed(String::from_utf8_lossy(&reason[..length]).into_owned()))
    }

    /// What it had too little of, if the system has ended it for that.
    fn limit_failure(&self, end: &End, cpu_time: Millis) -> Option<End> {
        let End::Killed(signal) = *end else { return None };
        let was_killed = signal == Signal::SIGKILL as i32;
        if let Some(hit_own_limit) = self.cgroup.as_ref().filter(|_| was_killed).and_then(Cgroup::oom_kill) {
            let reason = match self.limits.memory_mib.filter(|_| hit_own_limit) {
                Some(mib) => format!("it took more than {mib} MiB of memory (limits.memory_mib)"),
                None => "it was killed because the node had no memory left".into(),
            };
            return Some(End::Failed(reason));
        }
        let cpu = self.limits.cpu?;
        // One that goes on when it is told is killed.
        let hit_cpu_limit = signal == Signal::SIGXCPU as i32 || was_killed && cpu_time.0 >= cpu.0.div_ceil(1000) * 1000;
        let reason = format!("it took more than {cpu} of processor time (limits.cpu)");
        hit_cpu_limit.then_some(End::Failed(reason))
    }

    /// The processes in its cgroup, if it has one.
    pub fn cgroup_processes(&self) -> Vec<Pid> {
        self.cgroup.as_ref().map_or_else(Vec::new, Cgroup::processes)
    }

    /// Whether its first process lives.
    pub fn is_alive(&self) -> bool {
        self.exit.is_none()
    }

    /// Whether its first process has died, and the others have had their time.
    pub fn is_past_grace(&self) -> bool {
        self.exit.is_some() && self.remaining_deadline.is_none()
    }

    /// How it ended, once nothing of it runs and all its output has been read. When its time is over, kills what is left of
    /// its group, and in its cgroup.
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

    /// When it has to be gone, if that is still to come.
    pub fn lease_deadline(&self, now: u64) -> Option<u64> {
        Some(self.lease_until).filter(|at| *at > now)
    }

    /// When something has to be done with it, whatever happens.
    pub fn next_wakeup(&self, now: u64) -> Option<u64> {
        if let Some(until) = self.remaining_deadline {
            return Some(until.min(self.lease_until).min(now + REMAINING_POLL_NANOS));
        }
        if self.exit.is_some() {
            return Some(now + KILL_POLL_INTERVAL.as_nanos() as u64);
        }
        let timeout_at = if self.stop_reason.is_none() { Some(self.timeout_at) } else { None };
        // One that was killed and does not die is beyond anybody's reach: no need to look at it all the time.
        let kill_at = self.kill_at.filter(|at| *at > now);
        [self.lease_deadline(now), timeout_at, kill_at].into_iter().flatten().min()
    }

    /// The pipes that it may still print to.
    pub fn output_fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.outputs.iter().filter_map(|(_, pipe)| pipe.as_ref().map(AsFd::as_fd))
    }

    pub fn input_fd(&self) -> Option<BorrowedFd<'_>> {
        self.input.as_ref().map(|(pipe, _)| pipe.as_fd())
    }

    /// What it has said.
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

    /// Gives it what it is to read, as far as it does.
    pub fn write_input(&mut self) {
        while let Some((pipe, bytes)) = &mut self.input {
            let written = if bytes.is_empty() { Ok(0) } else { pipe.write(bytes) };
            match written {
                // All of it, or a program that does not want to know.
                Ok(0) => self.input = None,
                Ok(written) => drop(bytes.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.input = None,
            }
        }
    }
}

/// What a program finds around it, as cron has it.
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

/// Has this process told how its children end, whatever the node was started with: where `SIGCHLD` is ignored, nobody is.
pub fn reset_sigchld() -> io::Result<()> {
    // SAFETY: the default is no handler of ours.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    Ok(())
}

/// Starts the process that is to be the program. Answers with it the ends of its three streams, and of the link to it.
fn spawn(program: &Program, rules: &Rules) -> io::Result<(Pid, [File; 4])> {
    let pipe = || pipe2(OFlag::O_CLOEXEC);
    let ((child_stdin, input), (output, child_stdout), (error, child_stderr)) = (pipe()?, pipe()?, pipe()?);
    // Opening /dev/stderr opens the pipe again, which its mode would forbid to a command that runs as another user. Only
    // processes that may inspect the holder of a pipe can reach it.
    for pipe in [&child_stdin, &child_stdout, &child_stderr] {
        let _ = fchmod(pipe, Mode::from_bits_truncate(0o666));
    }
    let (control, mut child_control) = UnixStream::pair()?;
    let parent_ends = [nonblocking(input)?, nonblocking(output)?, nonblocking(error)?, nonblocking(control.into())?];
    let runner = getpid();
    // SAFETY: this process has one thread, so nothing is locked or half done in the new one: it can call what it likes.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok((child, parent_ends)),
        ForkResult::Child => {
            let detached = detach(runner, [&child_stdin, &child_stdout, &child_stderr], &mut child_control);
            let Err(reason) = detached.map_err(|error| error.to_string()).and_then(|cgroup_limits| {
                let allowed = rules::check(&program.exec, rules)?;
                exec_program(program, &allowed, runner, cgroup_limits)
            });
            // No more than there is room for.
            let _ = child_control.write_all(&reason.as_bytes()[..reason.len().min(CHUNK)]);
            // SAFETY: it ends here and now, and tidies up nothing that is the runner's.
            unsafe { nix::libc::_exit(1) }
        }
    }
}

/// What the new process does before anything that may take its time: it ends with the runner, shows whose it is, and holds
/// nothing that others wait for. Answers whether its cgroup limits its memory and processes.
fn detach(runner: Pid, [input, output, error]: [&OwnedFd; 3], control: &mut UnixStream) -> io::Result<bool> {
    // Where that is not to be had, its variable says whose it is.
    let tag = RTTIME_TAG_BASE + runner.as_raw() as u64;
    let _ = setrlimit(Resource::RLIMIT_RTTIME, tag, tag);
    die_with_parent(runner)?;
    // A node that `nohup` or a script in the background has started ignores some, and no shell can trap what it finds
    // ignored.
    for number in Signal::iterator() {
        // SAFETY: the process has one thread, and the default is no handler of ours. KILL and STOP have no other.
        let _ = unsafe { signal(number, SigHandler::SigDfl) };
    }
    setsid()?;
    lower_priority();
    // What it was sent before arrives now.
    SigSet::empty().thread_set_mask()?;
    dup2_stdin(input)?;
    dup2_stdout(output)?;
    dup2_stderr(error)?;
    let control_fd = control.as_raw_fd();
    for fd in numeric_entries("/proc/self/fd").filter(|fd| *fd > 2 && *fd != control_fd).collect::<Vec<_>>() {
        // The one by which they were listed is closed.
        let _ = close(fd);
    }
    let mut cgroup_limits = [0];
    control.read_exact(&mut cgroup_limits)?;
    Ok(cgroup_limits == [1])
}

/// Has the system prefer the node to this process. Otherwise programs that compute hold up its timers and its heartbeats. Where that
/// cannot be had, the program runs all the same.
fn lower_priority() {
    let _ = rustix::process::nice(NICE_INCREMENT);
    // Outside containers Linux may share the processor among sessions first, and this process has one of its own (sched(7)).
    let _ = std::fs::write("/proc/self/autogroup", NICE_INCREMENT.to_string());
}

/// Has the system kill this process when the runner is gone.
fn die_with_parent(runner: Pid) -> io::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    if getppid() == runner { Ok(()) } else { Err(io::Error::other("the runner is gone")) }
}

/// Makes this new process the program, or says why it cannot be that.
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
        // The change of the user takes it back.
        die_with_parent(runner)?;
        // As that user: root could enter any.
        chdir(cwd).map_err(setting_error("cwd"))?;
        // What has become somebody else's process could not be killed.
        nix::sys::prctl::set_no_new_privs()?;
        // The library would have a shell read what the system cannot run.
        let Err(error) = execve(&path, &argv, &variables);
        // The program itself was found a moment ago.
        let is_missing = error == Errno::ENOENT;
        let reason = "the interpreter that its first line names (#!), or its loader, is not there";
        Err(if is_missing { io::Error::other(reason) } else { error.into() })
    };
    execute().map_err(|error| format!("{} cannot be started in {cwd}: {error}", allowed.argv[0]))
}

/// Gives this new process what the task says, and the user.
fn restrict(program: &Program, user: Option<&User>, cgroup_limits: bool) -> io::Result<()> {
    // Before there are limits to what that may take.
    let groups = user.map(|user| -> io::Result<_> { Ok(getgrouplist(&CString::new(user.name.as_str())?, user.gid)?) });
    let groups = groups.transpose()?.unwrap_or_default();
    let octal = |mask: &String| u32::from_str_radix(mask, 8).ok().map(Mode::from_bits_truncate);
    if let Some(mask) = program.exec.umask.as_ref().and_then(octal) {
        umask(mask);
    }
    let ExecLimits { memory_mib, cpu, files, processes } = program.exec.limits;
    // A cgroup counts what is used, and for this program alone: not addresses, nor all processes of the user.
    let (memory_mib, processes) = if cgroup_limits { (None, None) } else { (memory_mib, processes) };
    let soft_and_hard = |limit: u64| (limit, limit);
    let seconds = cpu.map(|time| time.0.div_ceil(1000));
    // After the first number the system says so, where it can; after the second it acts.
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

/// Says what the new process could not have.
fn setting_error(setting: &'static str) -> impl FnOnce(Errno) -> io::Error {
    move |error| io::Error::other(format!("{setting}: {}", io::Error::from(error)))
}
