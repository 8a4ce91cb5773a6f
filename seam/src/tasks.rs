//! Tasks, threads, time-outs and randomness, the same for real and in simulation: there are no threads there, and blocking
//! work runs in place.

use std::future::Future;
use std::io;
use std::time::Duration;

use rand::rngs::{SmallRng, StdRng};

use crate::clock;

/// Runs a task on the caller's threads. It ends by itself or with them; nobody waits for it.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(future);
}

/// The threads that some tasks share. Clones are the same.
#[derive(Clone, Debug)]
pub struct Threads {
    #[cfg(not(madsim))]
    runtime: tokio::runtime::Handle,
}

#[cfg(not(madsim))]
impl Threads {
    /// The caller's.
    pub fn current() -> Self {
        Self { runtime: tokio::runtime::Handle::current() }
    }

    /// Runs a task there.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(future);
    }

    /// Runs a future there, and waits for it. An error says that it panicked, or that the threads have ended.
    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        self.runtime.spawn(future).await.map_err(io::Error::other)
    }
}

/// In simulation there is one thread for all.
#[cfg(madsim)]
impl Threads {
    pub fn current() -> Self {
        Self {}
    }

    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(future);
    }

    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        Ok(future.await)
    }
}

/// Threads of their own for tasks that others' work must not hold up. Dropping it ends whatever runs on them.
pub struct ThreadPool {
    threads: Threads,
    /// Nothing is sent: its end ends the threads. Dropped before they are waited for.
    #[cfg(not(madsim))]
    _running: tokio::sync::oneshot::Sender<()>,
    #[cfg(not(madsim))]
    _ended: Dedicated,
}

impl ThreadPool {
    /// One thread for each processor, at most so many.
    #[cfg(not(madsim))]
    pub fn start(name: &str, max_threads: usize) -> io::Result<Self> {
        Self::start_with(name, max_threads, || {})
    }

    /// The same for long work that is in no hurry: it has what others leave of the processors. It may block.
    #[cfg(not(madsim))]
    pub fn start_low_priority(name: &str, max_threads: usize) -> io::Result<Self> {
        Self::start_with(name, max_threads, lower_priority)
    }

    #[cfg(not(madsim))]
    fn start_with(name: &str, max_threads: usize, on_start: fn()) -> io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let builder = builder.worker_threads(processors.min(max_threads)).thread_name(name).on_thread_start(on_start);
        let runtime = builder.enable_all().build()?;
        let threads = Threads { runtime: runtime.handle().clone() };
        let (running, ended) = tokio::sync::oneshot::channel::<()>();
        let thread = spawn_thread(name, move || {
            let _ = runtime.block_on(ended);
            runtime.shutdown_timeout(JOIN_TIMEOUT);
        })?;
        Ok(Self { threads, _running: running, _ended: thread })
    }

    #[cfg(madsim)]
    pub fn start(_name: &str, _at_most: usize) -> io::Result<Self> {
        Ok(Self { threads: Threads::current() })
    }

    #[cfg(madsim)]
    pub fn start_low_priority(name: &str, max_threads: usize) -> io::Result<Self> {
        Self::start(name, max_threads)
    }
}

/// Has the system prefer other threads to the caller's. Linux counts this by thread, others by process.
#[cfg(not(madsim))]
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(10) {
        tracing::debug!(%error, "a thread for long work has the same priority as all others");
    }
}

impl std::ops::Deref for ThreadPool {
    type Target = Threads;

    fn deref(&self) -> &Threads {
        &self.threads
    }
}

/// How long a thread's end is waited for. A disk that hangs must not keep a process from exiting.
#[cfg(not(madsim))]
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A thread of its own. Dropping it waits for its end, so that no thread is still closing a
/// database when the process exits, which RocksDB answers with an abort. Drop what keeps its future going first.
#[must_use]
pub struct Dedicated {
    #[cfg(not(madsim))]
    thread: Option<std::thread::JoinHandle<()>>,
    /// Nothing is sent: it closes with the thread.
    #[cfg(not(madsim))]
    ended: std::sync::Mutex<std::sync::mpsc::Receiver<()>>,
}

impl Dedicated {
    /// Lets it end by itself: it tells its end in another way.
    #[cfg(not(madsim))]
    pub fn detach(mut self) {
        self.thread = None;
    }

    #[cfg(madsim)]
    pub fn detach(self) {}
}

#[cfg(not(madsim))]
impl Drop for Dedicated {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take().filter(|thread| thread.thread().id() != std::thread::current().id())
        else {
            return;
        };
        let ended = self.ended.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Err(std::sync::mpsc::RecvTimeoutError::Timeout) = ended.recv_timeout(JOIN_TIMEOUT) {
            tracing::warn!(thread = thread.thread().name(), "still busy; not waited for any longer");
            return;
        }
        // A panic over there has been printed, and those who waited for its answers have an error.
        drop(thread.join());
    }
}

/// Runs a future that may block (an fsync, an apply) where blocking harms nobody else: a thread of its own.
#[cfg(not(madsim))]
pub fn spawn_dedicated(name: &str, future: impl Future<Output = ()> + Send + 'static) -> io::Result<Dedicated> {
    // Without sockets: it then waits on a condition variable instead of in epoll.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    spawn_thread(name, move || runtime.block_on(future))
}

#[cfg(not(madsim))]
fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<Dedicated> {
    let (running, ended) = std::sync::mpsc::channel();
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        work();
        drop(running);
    })?;
    Ok(Dedicated { thread: Some(thread), ended: std::sync::Mutex::new(ended) })
}

/// In simulation everything shares the one thread, and the simulated disk waits in virtual time.
#[cfg(madsim)]
pub fn spawn_dedicated(_name: &str, future: impl Future<Output = ()> + Send + 'static) -> io::Result<Dedicated> {
    tokio::spawn(future);
    Ok(Dedicated {})
}

/// Runs blocking work off the threads that serve requests.
#[cfg(not(madsim))]
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| io::Error::other(format!("blocking work: {error}")))
}

/// In simulation blocking work takes no time.
#[cfg(madsim)]
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    Ok(work())
}

/// Called by each list before it reads. Lists take so long that others are asked for meanwhile: in simulation, where reading takes no
/// time, they wait for as long as a bound says.
pub async fn simulate_list_latency() {
    #[cfg(madsim)]
    clock::sleep(crate::sim::bound(crate::sim::Bound::ListLatency, Duration::ZERO)).await;
}

/// A fresh generator seeded by the operating system, or by the simulator.
pub fn rng() -> SmallRng {
    rand::make_rng()
}

/// One whose draws nobody can guess, seeded in the same way: for secrets.
pub fn secure_rng() -> StdRng {
    rand::make_rng()
}

/// Waits for a future, at most `span`. `None` when the time is up.
pub async fn timeout<F: Future>(span: Duration, future: F) -> Option<F::Output> {
    // A peer that sends without end uses up the budget that tokio gives a task at a time, and the clock would never be
    // looked at.
    #[cfg(not(madsim))]
    let expired = tokio::task::unconstrained(clock::sleep(span));
    #[cfg(madsim)]
    let expired = clock::sleep(span);
    tokio::select! {
        biased;
        output = future => Some(output),
        () = expired => None,
    }
}
