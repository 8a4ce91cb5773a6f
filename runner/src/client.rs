//! The node's end: starts the runner, and again if it is gone when there is something to run.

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

use crate::messages::{self, FromRunner, ToRunner};
use crate::program::{End, Isolation, Program, Rules};
use crate::{IsolationCallback, OutputCallback};

/// What the arguments and variables of a program have at most, in bytes. Linux takes no more, unless it is told to; and a message that
/// is too long ends the runner, with all that it runs.
const MAX_ARGS_BYTES: usize = 2 << 20;
/// What the runner is called. An operator who kills all that is called as the node leaves it to clear up.
pub(crate) const NAME: &str = "commands";

/// Runs programs. Clones are the same; with the last of them all that runs ends.
#[derive(Clone)]
pub struct Commands(Arc<Shared>);

struct Shared {
    /// The program that is the runner when it is called with the argument `runner`.
    runner: PathBuf,
    rules: Rules,
    clock: Clock,
    on_isolation: IsolationCallback,
    connection: Mutex<Connection>,
}

/// The way to the runner that is there, if one is.
#[derive(Default)]
struct Connection {
    sender: Option<std::sync::mpsc::Sender<ToRunner>>,
    /// Counts the programs, over all runners.
    last_id: u64,
    running: Arc<Waiters>,
}

/// Who waits for the programs of one runner. Nothing, when it is gone.
type Waiters = Mutex<Option<BTreeMap<u64, Waiter>>>;

/// Who waits for a program.
struct Waiter {
    on_output: OutputCallback,
    ended: oneshot::Sender<End>,
}

/// A program that was started. Dropping it stops the program.
pub struct Running {
    id: u64,
    commands: Commands,
    ended: oneshot::Receiver<End>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Commands {
    /// Starts the runner at once: it ends what an earlier one has left, and says how programs are limited.
    pub fn new(runner: PathBuf, rules: Rules, clock: Clock, on_isolation: IsolationCallback) -> Self {
        let commands = Self(Arc::new(Shared { runner, rules, clock, on_isolation, connection: Mutex::default() }));
        let connected = commands.connect(&mut lock(&commands.0.connection));
        if let Err(error) = connected {
            // It is tried again with each program.
            tracing::warn!(%error, "the runner of commands cannot be started");
        }
        commands
    }

    /// Starts a program, which may run until then if that is not renewed. Whether it did start, its end says.
    pub fn start(&self, program: Program, until: Instant, on_output: OutputCallback) -> Running {
        let (ended, end) = oneshot::channel();
        let mut connection = lock(&self.0.connection);
        connection.last_id += 1;
        let id = connection.last_id;
        let running = Running { id, commands: self.clone(), ended: end };
        let size = program.exec.argv.iter().chain(program.exec.env.values()).map(String::len).sum::<usize>();
        if size > MAX_ARGS_BYTES {
            let reason = format!("its arguments and variables have {size} bytes, and {MAX_ARGS_BYTES} is the most");
            let _ = ended.send(End::Failed(reason));
            return running;
        }
        let is_connected = lock(&connection.running).is_some();
        if !is_connected && let Err(error) = self.connect(&mut connection) {
            let reason = format!("{} cannot be started as a runner: {error}", self.0.runner.display());
            let _ = ended.send(End::Failed(reason));
            return running;
        }
        if let Some(waiters) = lock(&connection.running).as_mut() {
            waiters.insert(id, Waiter { on_output, ended });
        }
        let until = self.to_runner_time(until);
        Self::send(&connection, ToRunner::Start { id, program: Box::new(program), until });
        running
    }

    /// Why this node does not run a command, if its rules, or what is on its disk, say so without a try.
    #[cfg(target_os = "linux")]
    pub async fn unrunnable_reason(&self, exec: &ExecTarget) -> Option<String> {
        let (commands, exec) = (self.clone(), exec.clone());
        seam::run_blocking(move || crate::process::unrunnable_reason(&exec, &commands.0.rules)).await.ok().flatten()
    }

    #[cfg(not(target_os = "linux"))]
    pub async fn refuses(&self, _exec: &ExecTarget) -> Option<String> {
        None
    }

    /// Starts a runner, with one thread to write to it and one to read.
    fn connect(&self, connection: &mut Connection) -> io::Result<()> {
        let mut runner = Command::new(&self.0.runner);
        // In a group of its own, so that it goes on, and keeps the time, when a terminal stops the node.
        runner.arg0(NAME).arg("runner").process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut runner = runner.spawn()?;
        let (Some(mut input), Some(output)) = (runner.stdin.take(), runner.stdout.take()) else {
            return Err(io::Error::other("it has no pipes"));
        };
        let (sender, messages) = std::sync::mpsc::channel::<ToRunner>();
        let mut handshake = Vec::new();
        messages::write(&self.0.rules, &mut handshake);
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
        // A runner of its own for each: what one leaves behind is not the next one's.
        let running: Arc<Waiters> = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let (waiters, on_isolation) = (running.clone(), self.0.on_isolation.clone());
        seam::spawn_dedicated("to the runner", async move { drop(write()) })?.detach();
        seam::spawn_dedicated(
            "from the runner",
            async move { read_from_runner(runner, output, &waiters, &on_isolation) },
        )?
        .detach();
        (connection.sender, connection.running) = (Some(sender), running);
        Ok(())
    }

    /// Says it to the runner. If that is gone, its reader finds out, and tells those who wait.
    fn send(connection: &Connection, message: ToRunner) {
        if let Some(sender) = &connection.sender {
            let _ = sender.send(message);
        }
    }

    /// An instant as the runner reads it, never later.
    fn to_runner_time(&self, at: Instant) -> u64 {
        let now = monotonic();
        let remaining = at.saturating_duration_since(self.0.clock.instant());
        now.saturating_add(u64::try_from(remaining.as_nanos()).unwrap_or(u64::MAX))
    }
}

/// Nanoseconds of the clock that every process of the machine has, and that goes on while the machine sleeps.
#[cfg(target_os = "linux")]
pub(crate) fn monotonic() -> u64 {
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME);
    // It is always there.
    now.map_or(0, |now| now.tv_sec() as u64 * 1_000_000_000 + now.tv_nsec() as u64)
}

#[cfg(not(target_os = "linux"))]
fn monotonic() -> u64 {
    0
}

/// Hands on what the runner says, until it is gone.
fn read_from_runner(mut runner: Child, mut output: impl Read, running: &Waiters, on_isolation: &IsolationCallback) {
    let (mut buffer, mut bytes) = (Vec::new(), vec![0; 64 << 10]);
    // Of its programs.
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
    // Those who hear it are the node's: if one of them panics, the others still learn that nobody listens any longer.
    let result = catch_unwind(AssertUnwindSafe(read_loop));
    let result = result.unwrap_or_else(|panic| Err(io::Error::other(panic_message(panic.as_ref()).to_owned())));
    if let Err(error) = result {
        tracing::error!(%error, "the runner of commands cannot be understood");
    }
    // The next program gets another runner.
    let lost = lock(running).take();
    let _ = runner.kill();
    let _ = runner.wait();
    // Before anybody hears of it, and has the same run again.
    #[cfg(target_os = "linux")]
    crate::process::clean_up_after(runner.id(), cgroup.as_deref());
    for waiter in lost.into_iter().flat_map(BTreeMap::into_values) {
        let _ = waiter.ended.send(End::Failed("the runner of commands is gone".into()));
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
    /// It may run until then.
    pub fn renew(&self, until: Instant) {
        let until = self.commands.to_runner_time(until);
        Commands::send(&lock(&self.commands.0.connection), ToRunner::Renew { id: self.id, until });
    }

    /// Asks it to end, and ends it then if it has not. Anyone who says the earliest time is heard.
    pub fn stop(&self, by: Instant) {
        let by = self.commands.to_runner_time(by);
        Commands::send(&lock(&self.commands.0.connection), ToRunner::StopBy { id: self.id, by });
    }

    /// How it ended. By then nothing of it runs.
    pub async fn ended(&mut self) -> End {
        (&mut self.ended).await.unwrap_or_else(|_| End::Failed("the runner of commands is gone".into()))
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
