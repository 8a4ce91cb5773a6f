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
use super::{CHUNK, LOOK_AGAIN, OF_RUNNER, RUNNER, numbers, unblocked};
use crate::program::{End, MARK, Program, Rules, Stream};

/// Bytes read from one stream in one turn of the runner, so that a program that prints for ever delays no other.
const READ_PER_TURN: usize = 128 << 10;
/// Between two checks of whether a program's remaining processes have ended. Most ends are signalled earlier.
const CHECK_REMAINING: u64 = 50_000_000;
/// Killed processes that a run names.
const NAMED: usize = 8;
/// What a program has said is still listened to for so long when it has ended, if others have its pipes.
const LISTEN_ON: u64 = 200_000_000;
/// One that goes on when it is told that it has had its processor time is killed after so many seconds more of that.
const CPU_GRACE: u64 = 1;
/// By so much programs are nicer than their node, as with `nice(1)`: one of its threads gets as much of a busy processor as nine of them.
const NICER: i32 = 10;

pub struct Child {
    pub pid: Pid,
    /// Says in a process's environment that it is of this attempt.
    pub mark: String,
    speaks: [(Stream, Option<File>); 2],
    reads: Option<(File, Vec<u8>)>,
    /// Its process says there why it cannot be the program.
    link: File,
    /// Its first process has died, and the others may run until then.
    remains_until: Option<u64>,
    /// It may run until then.
    until: u64,
    times_out: u64,
    grace: u64,
    killed_at: Option<u64>,
    /// Why it is to end, if that is not its own doing.
    why: Option<End>,
    /// How its first process ended, and when the others were last seen to.
    died: Option<(End, u64)>,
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
        let begun = begin(program, rules).map_err(|error| format!("no process can be started: {error}"));
        let (pid, [input, output, error, mut link]) = begun.map_err(End::Failed)?;
        let mut cgroup = cgroups.make(&program.exec.limits);
        if let Err(error) = cgroup.as_ref().map_or(Ok(()), |cgroup| cgroup.take_in(pid)) {
            cgroups.failed(&error);
            cgroup = None;
        }
        // It waits for this. Should it have died meanwhile, that is heard as of any other.
        let _ = link.write_all(&[u8::from(cgroup.as_ref().is_some_and(|cgroup| cgroup.limits))]);
        let now = crate::client::monotonic();
        Ok(Self {
            pid,
            mark: format!("{MARK}={}", program.about.get(MARK).map_or("", String::as_str)),
            speaks: [(Stream::Output, Some(output)), (Stream::Error, Some(error))],
            reads: Some((input, program.input.clone())),
            link,
            remains_until: None,
            until,
            times_out: now.saturating_add(program.timeout.0.saturating_mul(1_000_000)),
            grace: program.grace.0.saturating_mul(1_000_000),
            killed_at: None,
            why: None,
            died: None,
            limits: program.exec.limits,
            cgroup,
        })
    }

    /// It may run until then. That is earlier than before only if another node may have its run.
    pub fn renew(&mut self, until: u64) {
        self.until = until;
    }

    /// Asks it to end by then, or in its own time. However late that is, it has no more than its own time after its time-out.
    pub fn stop(&mut self, by: Option<u64>) {
        let now = crate::client::monotonic();
        let latest = self.times_out.max(now).saturating_add(self.grace);
        let by = by.map_or(now.saturating_add(self.grace), |by| by.min(latest));
        self.end(End::Stopped, by);
        self.killed_at = self.killed_at.map(|at| at.min(by));
        self.remains_until = self.remains_until.map(|at| at.min(by));
    }

    /// Ends it now.
    pub fn abandon(&mut self) {
        self.why.get_or_insert(End::Abandoned);
        self.kill();
    }

    /// Asks it to end, and has it killed then.
    fn end(&mut self, why: End, by: u64) {
        if self.why.is_none() && self.died.is_none() {
            self.why = Some(why);
            self.killed_at = Some(by);
            self.signal(Signal::SIGTERM);
        }
    }

    /// Its process may have died in this moment; or have begun, and be in no group of its own yet.
    fn signal(&self, what: Signal) {
        if killpg(self.pid, what).is_err() && self.lives() {
            let _ = kill(self.pid, what);
        }
    }

    fn kill(&mut self) {
        self.remains_until = None;
        self.signal(Signal::SIGKILL);
        if let Some(cgroup) = &self.cgroup {
            cgroup.kill();
        }
    }

    /// Ends it when its time is over. `strays` finds its processes outside its session.
    pub fn keep_time(&mut self, now: u64, strays: impl FnOnce() -> Vec<Pid>) {
        if self.died.is_some() {
            if self.remains_until.is_some_and(|at| now >= at.min(self.until)) {
                self.kill_remaining(strays(), now);
            }
            return;
        }
        if now >= self.until {
            self.abandon();
        } else if now >= self.times_out {
            self.end(End::TimedOut, now.saturating_add(self.grace));
        }
        if self.killed_at.is_some_and(|at| now >= at) {
            self.kill();
        }
    }

    /// Its first process has died, and had taken so much processor time.
    pub fn died(&mut self, end: End, took: Millis) {
        let why = self.why.take().or_else(|| self.not_started()).or_else(|| self.used_up(&end, took));
        let now = crate::client::monotonic();
        self.remains_until = match why {
            // The grace is for all of its processes: a shell dies at once, and the script that it runs may clean up.
            Some(End::TimedOut | End::Stopped) => self.killed_at,
            Some(_) => None,
            None => Some(now.saturating_add(limits::BACKGROUND_GRACE.0 * 1_000_000)),
        };
        self.died = Some((why.unwrap_or(end), now));
    }

    /// Kills what its first process has left. If that exited by itself, its end names the killed processes.
    fn kill_remaining(&mut self, strays: Vec<Pid>, now: u64) {
        let session = numbers("/proc").map(Pid::from_raw).filter(|pid| getsid(Some(*pid)) == Ok(self.pid));
        let remaining: BTreeSet<Pid> = session.chain(self.in_cgroup()).chain(strays).collect();
        // Only the name: arguments may hold secrets.
        let name =
            |pid: &Pid| Some(format!("{} (pid {pid})", fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim()));
        let mut names: Vec<String> = remaining.iter().filter_map(name).take(NAMED).collect();
        if remaining.len() > NAMED {
            names.push(format!("and {} more", remaining.len() - NAMED));
        }
        self.kill();
        self.died = self.died.take().map(|(end, _)| match end {
            End::Exited(code) if !names.is_empty() => (End::ExitedLeaving(code, names.join(", ")), now),
            end => (end, now),
        });
    }

    /// Why it never was the program, if it was not.
    fn not_started(&self) -> Option<End> {
        let mut why = vec![0; CHUNK];
        let length = (&self.link).read(&mut why).ok().filter(|length| *length > 0)?;
        Some(End::Failed(String::from_utf8_lossy(&why[..length]).into_owned()))
    }

    /// What it had too little of, if the system has ended it for that.
    fn used_up(&self, end: &End, took: Millis) -> Option<End> {
        let End::Killed(signal) = *end else { return None };
        let was_killed = signal == Signal::SIGKILL as i32;
        if let Some(was_its_own) = self.cgroup.as_ref().filter(|_| was_killed).and_then(Cgroup::wanted_memory) {
            let why = match self.limits.memory_mib.filter(|_| was_its_own) {
                Some(mib) => format!("it took more than {mib} MiB of memory (limits.memory_mib)"),
                None => "it was killed because the node had no memory left".into(),
            };
            return Some(End::Failed(why));
        }
        let cpu = self.limits.cpu?;
        // One that goes on when it is told is killed.
        let has_ended_it = signal == Signal::SIGXCPU as i32 || was_killed && took.0 >= cpu.0.div_ceil(1000) * 1000;
        let why = format!("it took more than {cpu} of processor time (limits.cpu)");
        has_ended_it.then_some(End::Failed(why))
    }

    /// The processes in its cgroup, if it has one.
    pub fn in_cgroup(&self) -> Vec<Pid> {
        self.cgroup.as_ref().map_or_else(Vec::new, Cgroup::processes)
    }

    /// Whether its first process lives.
    pub fn lives(&self) -> bool {
        self.died.is_none()
    }

    /// Whether its first process has died, and the others have had their time.
    pub fn is_over(&self) -> bool {
        self.died.is_some() && self.remains_until.is_none()
    }

    /// How it ended, once nothing of it runs and all its output has been read. When its time is over, kills what is left of
    /// its group, and in its cgroup.
    pub fn has_ended(&mut self, now: u64, has_strays: bool) -> Option<End> {
        if self.remains_until.is_some() {
            if has_strays || killpg(self.pid, None) != Err(Errno::ESRCH) || !self.in_cgroup().is_empty() {
                return None;
            }
            self.remains_until = None;
            self.died.iter_mut().for_each(|(_, at)| *at = now);
        }
        let (end, died_at) = self.died.clone()?;
        let is_heard_out = self.speaks.iter().all(|(_, pipe)| pipe.is_none()) || now >= died_at + LISTEN_ON;
        let is_cleared = self.cgroup.as_ref().is_none_or(Cgroup::clear);
        let is_gone = killpg(self.pid, Signal::SIGKILL) == Err(Errno::ESRCH) && !has_strays && is_cleared;
        (is_gone && is_heard_out).then_some(end)
    }

    /// When it has to be gone, if that is still to come.
    pub fn is_over_at(&self, now: u64) -> Option<u64> {
        Some(self.until).filter(|at| *at > now)
    }

    /// When something has to be done with it, whatever happens.
    pub fn next_look(&self, now: u64) -> Option<u64> {
        if let Some(until) = self.remains_until {
            return Some(until.min(self.until).min(now + CHECK_REMAINING));
        }
        if self.died.is_some() {
            return Some(now + LOOK_AGAIN.as_nanos() as u64);
        }
        let timed = if self.why.is_none() { Some(self.times_out) } else { None };
        // One that was killed and does not die is beyond anybody's reach: no need to look at it all the time.
        let killed = self.killed_at.filter(|at| *at > now);
        [self.is_over_at(now), timed, killed].into_iter().flatten().min()
    }

    /// The pipes that it may still print to.
    pub fn speakers(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.speaks.iter().filter_map(|(_, pipe)| pipe.as_ref().map(AsFd::as_fd))
    }

    pub fn listener(&self) -> Option<BorrowedFd<'_>> {
        self.reads.as_ref().map(|(pipe, _)| pipe.as_fd())
    }

    /// What it has said.
    pub fn listen(&mut self) -> Vec<(Stream, Vec<u8>)> {
        let mut said = Vec::new();
        for (stream, pipe) in &mut self.speaks {
            let mut total = 0;
            while total < READ_PER_TURN
                && let Some(open) = pipe
            {
                let mut bytes = vec![0; CHUNK];
                match open.read(&mut bytes) {
                    Ok(0) => *pipe = None,
                    Ok(read) => {
                        bytes.truncate(read);
                        total += read;
                        said.push((*stream, bytes));
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(_) => *pipe = None,
                }
            }
        }
        said
    }

    /// Gives it what it is to read, as far as it does.
    pub fn feed(&mut self) {
        while let Some((pipe, bytes)) = &mut self.reads {
            let written = if bytes.is_empty() { Ok(0) } else { pipe.write(bytes) };
            match written {
                // All of it, or a program that does not want to know.
                Ok(0) => self.reads = None,
                Ok(written) => drop(bytes.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.reads = None,
            }
        }
    }
}

/// What a program finds around it, as cron has it.
fn surroundings(user: Option<&User>) -> BTreeMap<&'static str, String> {
    let own = User::from_uid(Uid::effective()).ok().flatten();
    let mut found = BTreeMap::from([
        ("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".to_owned()),
        ("SHELL", "/bin/sh".to_owned()),
    ]);
    if let Some(user) = user.or(own.as_ref()) {
        found.insert("HOME", user.dir.display().to_string());
        found.insert("USER", user.name.clone());
        found.insert("LOGNAME", user.name.clone());
    }
    found
}

/// Has this process told how its children end, whatever the node was started with: where `SIGCHLD` is ignored, nobody is.
pub fn hear_of_children() -> io::Result<()> {
    // SAFETY: the default is no handler of ours.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    Ok(())
}

/// Starts the process that is to be the program. Answers with it the ends of its three streams, and of the link to it.
fn begin(program: &Program, rules: &Rules) -> io::Result<(Pid, [File; 4])> {
    let pipe = || pipe2(OFlag::O_CLOEXEC);
    let ((reads, input), (output, prints), (error, complains)) = (pipe()?, pipe()?, pipe()?);
    // Opening /dev/stderr opens the pipe again, which its mode would forbid to a command that runs as another user. Only
    // processes that may inspect the holder of a pipe can reach it.
    for pipe in [&reads, &prints, &complains] {
        let _ = fchmod(pipe, Mode::from_bits_truncate(0o666));
    }
    let (link, mut its_link) = UnixStream::pair()?;
    let ours = [unblocked(input)?, unblocked(output)?, unblocked(error)?, unblocked(link.into())?];
    let runner = getpid();
    // SAFETY: this process has one thread, so nothing is locked or half done in the new one: it can call what it likes.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok((child, ours)),
        ForkResult::Child => {
            let begun = break_away(runner, [&reads, &prints, &complains], &mut its_link);
            let Err(why) = begun.map_err(|error| error.to_string()).and_then(|is_counted| {
                let allowed = rules::check(&program.exec, rules)?;
                turn_into(program, &allowed, runner, is_counted)
            });
            // No more than there is room for.
            let _ = its_link.write_all(&why.as_bytes()[..why.len().min(CHUNK)]);
            // SAFETY: it ends here and now, and tidies up nothing that is the runner's.
            unsafe { nix::libc::_exit(1) }
        }
    }
}

/// What the new process does before anything that may take its time: it ends with the runner, shows whose it is, and holds
/// nothing that others wait for. Answers whether its cgroup limits its memory and processes.
fn break_away(runner: Pid, [input, output, error]: [&OwnedFd; 3], link: &mut UnixStream) -> io::Result<bool> {
    // Where that is not to be had, its variable says whose it is.
    let of_runner = OF_RUNNER + runner.as_raw() as u64;
    let _ = setrlimit(Resource::RLIMIT_RTTIME, of_runner, of_runner);
    end_with(runner)?;
    // A node that `nohup` or a script in the background has started ignores some, and no shell can trap what it finds
    // ignored.
    for number in Signal::iterator() {
        // SAFETY: the process has one thread, and the default is no handler of ours. KILL and STOP have no other.
        let _ = unsafe { signal(number, SigHandler::SigDfl) };
    }
    setsid()?;
    step_back();
    // What it was sent before arrives now.
    SigSet::empty().thread_set_mask()?;
    dup2_stdin(input)?;
    dup2_stdout(output)?;
    dup2_stderr(error)?;
    let kept = link.as_raw_fd();
    for fd in numbers("/proc/self/fd").filter(|fd| *fd > 2 && *fd != kept).collect::<Vec<_>>() {
        // The one by which they were listed is closed.
        let _ = close(fd);
    }
    let mut is_counted = [0];
    link.read_exact(&mut is_counted)?;
    Ok(is_counted == [1])
}

/// Has the system prefer the node to this process. Otherwise programs that compute hold up its timers and its heartbeats. Where that
/// cannot be had, the program runs all the same.
fn step_back() {
    let _ = rustix::process::nice(NICER);
    // Outside containers Linux may share the processor among sessions first, and this process has one of its own (sched(7)).
    let _ = std::fs::write("/proc/self/autogroup", NICER.to_string());
}

/// Has the system kill this process when the runner is gone.
fn end_with(runner: Pid) -> io::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    if getppid() == runner { Ok(()) } else { Err(io::Error::other("the runner is gone")) }
}

/// Makes this new process the program, or says why it cannot be that.
fn turn_into(program: &Program, allowed: &Allowed, runner: Pid, is_counted: bool) -> Result<Infallible, String> {
    let surroundings = surroundings(allowed.user.as_ref());
    let home = surroundings.get("HOME").filter(|home| Path::new(home).is_dir());
    let cwd = program.exec.cwd.as_ref().or(home).map_or("/", String::as_str);
    let runner_id = runner.to_string();
    let mut variables: BTreeMap<&str, &str> =
        surroundings.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let given = program.exec.env.iter().chain(&program.about);
    variables.extend(given.map(|(name, value)| (name.as_str(), value.as_str())));
    variables.insert(RUNNER, &runner_id);
    let execute = || -> io::Result<Infallible> {
        let path = CString::new(allowed.program.as_os_str().as_encoded_bytes())?;
        let argv = allowed.argv.iter().map(|argument| CString::new(argument.as_str()));
        let argv = argv.collect::<Result<Vec<_>, _>>()?;
        let variables = variables.iter().map(|(name, value)| CString::new(format!("{name}={value}")));
        let variables = variables.collect::<Result<Vec<_>, _>>()?;
        restrict(program, allowed.user.as_ref(), is_counted)?;
        // The change of the user takes it back.
        end_with(runner)?;
        // As that user: root could enter any.
        chdir(cwd).map_err(wanted("cwd"))?;
        // What has become somebody else's process could not be killed.
        nix::sys::prctl::set_no_new_privs()?;
        // The library would have a shell read what the system cannot run.
        let Err(error) = execve(&path, &argv, &variables);
        // The program itself was found a moment ago.
        let is_gone = error == Errno::ENOENT;
        let why = "the interpreter that its first line names (#!), or its loader, is not there";
        Err(if is_gone { io::Error::other(why) } else { error.into() })
    };
    execute().map_err(|error| format!("{} cannot be started in {cwd}: {error}", allowed.argv[0]))
}

/// Gives this new process what the task says, and the user.
fn restrict(program: &Program, user: Option<&User>, is_counted: bool) -> io::Result<()> {
    // Before there are limits to what that may take.
    let groups = user.map(|user| -> io::Result<_> { Ok(getgrouplist(&CString::new(user.name.as_str())?, user.gid)?) });
    let groups = groups.transpose()?.unwrap_or_default();
    let octal = |mask: &String| u32::from_str_radix(mask, 8).ok().map(Mode::from_bits_truncate);
    if let Some(mask) = program.exec.umask.as_ref().and_then(octal) {
        umask(mask);
    }
    let ExecLimits { memory_mib, cpu, files, processes } = program.exec.limits;
    // A cgroup counts what is used, and for this program alone: not addresses, nor all processes of the user.
    let (memory_mib, processes) = if is_counted { (None, None) } else { (memory_mib, processes) };
    let both = |most: u64| (most, most);
    let seconds = cpu.map(|time| time.0.div_ceil(1000));
    // After the first number the system says so, where it can; after the second it acts.
    for (name, what, most) in [
        ("limits.memory_mib", Resource::RLIMIT_AS, memory_mib.map(|mib| both(u64::from(mib) << 20))),
        ("limits.cpu", Resource::RLIMIT_CPU, seconds.map(|seconds| (seconds, seconds + CPU_GRACE))),
        ("limits.files", Resource::RLIMIT_NOFILE, files.map(|files| both(files.into()))),
        ("limits.processes", Resource::RLIMIT_NPROC, processes.map(|processes| both(processes.into()))),
    ] {
        if let Some((told, ended)) = most {
            setrlimit(what, told, ended).map_err(wanted(name))?;
        }
    }
    if let Some(user) = user {
        let changed = setgroups(&groups).and_then(|()| setgid(user.gid)).and_then(|()| setuid(user.uid));
        changed.map_err(wanted("user"))?;
    }
    Ok(())
}

/// Says what the new process could not have.
fn wanted(what: &'static str) -> impl FnOnce(Errno) -> io::Error {
    move |error| io::Error::other(format!("{what}: {}", io::Error::from(error)))
}
