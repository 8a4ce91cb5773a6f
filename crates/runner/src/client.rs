//! The node's client for the runner process. It starts the runner, and restarts it on the next command if it has
//! exited.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use campanile_model::ExecTarget;
use campanile_seam::{self as seam, Clock, panic_message};
use tokio::sync::oneshot;

use crate::messages::{self, FromRunner, NAME, ToRunner, monotonic};
use crate::program::{End, Isolation, Program, Rules};
use crate::{IsolationCallback, OutputCallback};

/// The most bytes that a program's arguments and environment may have. Linux allows no more by default, and an
/// oversized message would terminate the runner and all its programs.
const MAX_ARGS_BYTES: usize = 2 << 20;

/// Runs programs through a runner process. Clones share the runner; dropping the last one kills all running programs.
#[derive(Clone)]
pub struct Commands(Arc<Shared>);

struct Shared {
    /// The executable that acts as the runner when called with the argument `runner`.
    runner: PathBuf,
    rules: Rules,
    clock: Clock,
    on_isolation: IsolationCallback,
    keeps_processes: bool,
    allows_setuid: bool,
    connection: Mutex<Connection>,
}

/// The connection to the current runner, if there is one.
#[derive(Default)]
struct Connection {
    sender: Option<std::sync::mpsc::Sender<ToRunner>>,
    /// The last program id assigned. Ids stay unique across runner restarts.
    last_id: u64,
    running: Arc<Waiters>,
}

/// The waiters for one runner's programs, by program id. `None` once that runner has exited.
type Waiters = Mutex<Option<BTreeMap<u64, Waiter>>>;

/// Receives one program's output and result.
struct Waiter {
    on_output: OutputCallback,
    ended: oneshot::Sender<End>,
}

/// A started program. Dropping it stops the program.
pub struct Running {
    id: u64,
    commands: Commands,
    ended: oneshot::Receiver<End>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Commands {
    /// Starts the runner immediately, so that it kills processes left by an earlier runner and reports its isolation
    /// method.
    pub fn new(runner: PathBuf, rules: Rules, clock: Clock, on_isolation: IsolationCallback) -> Self {
        Self::connected(runner, rules, clock, on_isolation, false)
    }

    /// Like [`Self::new`], for an agent. With `allows_setuid`, its programs may gain privileges. A process that has
    /// become another user may then be impossible to kill, and its program has no result until it ends.
    pub fn for_agent(runner: PathBuf, rules: Rules, allows_setuid: bool) -> Self {
        Self::connected(runner, rules, Clock::system(), Arc::new(|_| ()), allows_setuid)
    }

    fn connected(
        runner: PathBuf,
        rules: Rules,
        clock: Clock,
        on_isolation: IsolationCallback,
        allows_setuid: bool,
    ) -> Self {
        let connection = Mutex::default();
        let shared = Shared { runner, rules, clock, on_isolation, keeps_processes: false, allows_setuid, connection };
        let commands = Self(Arc::new(shared));
        let connected = commands.connect(&mut lock(&commands.0.connection));
        if let Err(error) = connected {
            // `start` retries for each program.
            tracing::warn!(%error, "cannot start the command runner");
        }
        commands
    }

    /// Starts a program whose lease lasts to `until`, unless renewed. A failure to start is reported by
    /// [`Running::ended`].
    pub fn start(&self, program: Program, until: Instant, on_output: OutputCallback) -> Running {
        let (ended, end) = oneshot::channel();
        let mut connection = lock(&self.0.connection);
        connection.last_id += 1;
        let id = connection.last_id;
        let running = Running { id, commands: self.clone(), ended: end };
        let size = program.exec.argv.iter().chain(program.exec.env.values()).map(String::len).sum::<usize>();
        if size > MAX_ARGS_BYTES {
            let reason = format!("the arguments and environment have {size} bytes; the limit is {MAX_ARGS_BYTES}");
            let _ = ended.send(End::NotStarted(reason));
            return running;
        }
        let is_connected = lock(&connection.running).is_some();
        if !is_connected && let Err(error) = self.connect(&mut connection) {
            let reason = format!("cannot start the command runner {}: {error}", self.0.runner.display());
            let _ = ended.send(End::NotStarted(reason));
            return running;
        }
        if let Some(waiters) = lock(&connection.running).as_mut() {
            waiters.insert(id, Waiter { on_output, ended });
        }
        let until = self.to_runner_time(until);
        Self::send(&connection, ToRunner::Start { id, program: Box::new(program), until });
        running
    }

    /// Like [`Self::start`], but if the program exits by itself, its remaining processes keep running, also after this
    /// process has exited. It gets a runner of its own, so that they are never taken for another program's.
    pub fn start_keeping_processes(&self, program: Program, until: Instant, on_output: OutputCallback) -> Running {
        let shared = Shared {
            runner: self.0.runner.clone(),
            rules: self.0.rules.clone(),
            clock: self.0.clock.clone(),
            on_isolation: self.0.on_isolation.clone(),
            keeps_processes: true,
            allows_setuid: self.0.allows_setuid,
            connection: Mutex::default(),
        };
        Self(Arc::new(shared)).start(program, until, on_output)
    }

    /// Returns why this node cannot run a command, if its rules or its file system show that without starting the
    /// command.
    #[cfg(target_os = "linux")]
    pub async fn unrunnable_reason(&self, exec: &ExecTarget) -> Option<String> {
        let commands = self.clone();
        let exec = exec.clone();
        seam::run_blocking(move || crate::process::unrunnable_reason(&exec, &commands.0.rules)).await.ok().flatten()
    }

    #[cfg(not(target_os = "linux"))]
    pub async fn unrunnable_reason(&self, _exec: &ExecTarget) -> Option<String> {
        None
    }

    /// Starts a runner, with one thread that writes to it and one that reads from it.
    fn connect(&self, connection: &mut Connection) -> io::Result<()> {
        let mut runner = Command::new(&self.0.runner);
        // Use a separate process group, so that the runner keeps enforcing deadlines when a terminal suspends the node.
        runner.arg0(NAME).arg("runner").process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut runner = runner.spawn()?;
        let (Some(mut input), Some(output)) = (runner.stdin.take(), runner.stdout.take()) else {
            return Err(io::Error::other("the runner has no pipes"));
        };
        let (sender, messages) = std::sync::mpsc::channel::<ToRunner>();
        let mut handshake = Vec::new();
        messages::write(&self.0.rules, &mut handshake);
        if self.0.keeps_processes {
            messages::write(&ToRunner::KeepProcesses, &mut handshake);
        }
        if self.0.allows_setuid {
            messages::write(&ToRunner::AllowSetuid, &mut handshake);
        }
        let mut write = move || -> io::Result<()> {
            input.write_all(&handshake)?;
            let mut bytes = Vec::new();
            while let Ok(message) = messages.recv() {
                bytes.clear();
                messages::write(&message, &mut bytes);
                messages.try_iter().for_each(|message| messages::write(&message, &mut bytes));
                input.write_all(&bytes)?;
            }
            Ok(())
        };
        // Each runner gets its own table, so that cleaning up after one cannot affect the next.
        let running: Arc<Waiters> = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let waiters = running.clone();
        let on_isolation = self.0.on_isolation.clone();
        seam::spawn_dedicated("to the runner", async move { drop(write()) })?.detach();
        seam::spawn_dedicated(
            "from the runner",
            async move { read_from_runner(runner, output, &waiters, &on_isolation) },
        )?
        .detach();
        connection.sender = Some(sender);
        connection.running = running;
        Ok(())
    }

    /// Sends a message to the runner. If the runner has exited, the reader thread notices and fails the waiters.
    fn send(connection: &Connection, message: ToRunner) {
        if let Some(sender) = &connection.sender {
            let _ = sender.send(message);
        }
    }

    /// Converts an instant to the runner's clock. The result may be slightly early, but never late.
    fn to_runner_time(&self, at: Instant) -> u64 {
        let now = monotonic();
        let remaining = at.saturating_duration_since(self.0.clock.instant());
        now.saturating_add(u64::try_from(remaining.as_nanos()).unwrap_or(u64::MAX))
    }
}

/// Dispatches the runner's messages until it exits. Then kills its remaining processes and fails its waiters.
fn read_from_runner(mut runner: Child, mut output: impl Read, running: &Waiters, on_isolation: &IsolationCallback) {
    let mut buffer = Vec::new();
    let mut bytes = vec![0; 64 << 10];
    // The parent cgroup of the runner's programs.
    let mut cgroup = None;
    let read_loop = || -> io::Result<()> {
        loop {
            let read = output.read(&mut bytes)?;
            if read == 0 {
                return Ok(());
            }
            buffer.extend_from_slice(&bytes[..read]);
            while let Some(message) = messages::read(&mut buffer)? {
                dispatch(message, running, |isolation| {
                    on_isolation(&isolation);
                    cgroup = isolation.cgroup;
                });
            }
        }
    };
    // The callbacks are the node's code. If one panics, the waiters must still be failed below.
    let result = catch_unwind(AssertUnwindSafe(read_loop));
    let result = result.unwrap_or_else(|panic| Err(io::Error::other(panic_message(panic.as_ref()).to_owned())));
    if let Err(error) = result {
        tracing::error!(%error, "cannot process the command runner's messages");
    }
    // Makes the next program start a new runner.
    let lost = lock(running).take();
    let _ = runner.kill();
    let _ = runner.wait();
    // Kill the remaining processes first: once a waiter fails, its run may be retried.
    #[cfg(target_os = "linux")]
    crate::process::clean_up_after(runner.id(), cgroup.as_deref());
    for waiter in lost.into_iter().flat_map(BTreeMap::into_values) {
        let _ = waiter.ended.send(End::Failed("the command runner has exited".into()));
    }
}

fn dispatch(message: FromRunner, running: &Waiters, on_isolation: impl FnOnce(Isolation)) {
    let mut running = lock(running);
    let Some(running) = running.as_mut() else { return };
    match message {
        FromRunner::Output { id, stream, bytes } => {
            if let Some(waiter) = running.get(&id) {
                (waiter.on_output)(stream, &bytes);
            }
        }
        FromRunner::Ended { id, end } => {
            if let Some(waiter) = running.remove(&id) {
                let _ = waiter.ended.send(end);
            }
        }
        FromRunner::Isolation(isolation) => on_isolation(isolation),
    }
}

impl Running {
    /// Renews the program's lease: it may run to `until`.
    pub fn renew(&self, until: Instant) {
        let until = self.commands.to_runner_time(until);
        Commands::send(&lock(&self.commands.0.connection), ToRunner::Renew { id: self.id, until });
    }

    /// Asks the program to exit, and kills it at `by` if it has not. Over several calls, the earliest deadline wins.
    pub fn stop(&self, by: Instant) {
        let by = self.commands.to_runner_time(by);
        Commands::send(&lock(&self.commands.0.connection), ToRunner::StopBy { id: self.id, by });
    }

    /// Waits until the program and all its processes have ended, and returns the result.
    pub async fn ended(&mut self) -> End {
        (&mut self.ended).await.unwrap_or_else(|_| End::Failed("the command runner has exited".into()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        Commands::send(&lock(&self.commands.0.connection), ToRunner::Stop { id: self.id });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::Stream;

    #[test]
    fn panic_in_the_output_callback_fails_the_waiter() {
        let (ended, mut end) = oneshot::channel();
        let on_output: OutputCallback = Box::new(|_, _| panic!("on purpose"));
        let running: Waiters = Mutex::new(Some(BTreeMap::from([(1, Waiter { on_output, ended })])));
        let mut output = Vec::new();
        messages::write(&FromRunner::Output { id: 1, stream: Stream::Error, bytes: vec![1] }, &mut output);
        let runner = Command::new("true").spawn().unwrap();
        let on_isolation: IsolationCallback = Arc::new(|_: &Isolation| ());
        read_from_runner(runner, output.as_slice(), &running, &on_isolation);
        assert!(matches!(end.try_recv(), Ok(End::Failed(_))));
    }
}
