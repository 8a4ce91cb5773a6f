//! Tasks, threads, timeouts and randomness, with one API for real and simulated builds. The simulator has no threads,
//! and runs blocking work inline.

use std::future::Future;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rand::rngs::{SmallRng, StdRng};

use crate::clock;

/// A large state that tasks share. The compiler takes a trait object's word that it is `Send` and `Sync`. With a plain
/// `Arc`, it would prove that again from all fields for each future that holds one.
pub type Shared<T> = Arc<dyn Deref<Target = T> + Send + Sync>;

/// Spawns a detached task on the caller's runtime. The task ends by itself or with the runtime.
///
/// Here and in [`Threads`] the future is boxed, because tokio's task code is compiled once for each type of future.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(future.boxed());
}

/// A handle to a runtime's thread pool. Clones refer to the same pool.
#[derive(Clone, Debug)]
pub struct Threads {
    #[cfg(not(madsim))]
    runtime: tokio::runtime::Handle,
}

#[cfg(not(madsim))]
impl Threads {
    /// Returns the caller's runtime.
    pub fn current() -> Self {
        Self { runtime: tokio::runtime::Handle::current() }
    }

    /// Spawns a detached task on these threads.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(future.boxed());
    }

    /// Runs a future on these threads and waits for it. Fails if the future panics or the runtime has shut down.
    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        self.runtime.spawn(future.boxed()).await.map_err(io::Error::other)
    }
}

/// A simulation runs everything on one thread.
#[cfg(madsim)]
impl Threads {
    pub fn current() -> Self {
        Self {}
    }

    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        spawn(future);
    }

    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        Ok(future.await)
    }
}

/// A separate thread pool for tasks that other work must not delay. Dropping it ends all its tasks.
pub struct ThreadPool {
    threads: Threads,
    /// Dropping this sender stops the runtime. It must be dropped before `_ended`, which waits for the threads.
    #[cfg(not(madsim))]
    _running: tokio::sync::oneshot::Sender<()>,
    #[cfg(not(madsim))]
    _ended: Dedicated,
}

impl ThreadPool {
    /// Starts one thread per processor, up to `max_threads`.
    #[cfg(not(madsim))]
    pub fn start(name: &str, max_threads: usize) -> io::Result<Self> {
        Self::start_with(name, max_threads, || {})
    }

    /// Like [`Self::start`], but at low priority, for long work that is not urgent. Its tasks may block.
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

/// Lowers the calling thread's priority. Only on Linux, because other systems set it per process.
#[cfg(not(madsim))]
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(10) {
        tracing::debug!(%error, "cannot lower the priority of a background thread");
    }
}

impl Deref for ThreadPool {
    type Target = Threads;

    fn deref(&self) -> &Threads {
        &self.threads
    }
}

/// How long to wait for a thread to end. A hanging disk must not keep the process from exiting.
#[cfg(not(madsim))]
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A dedicated thread. Dropping it joins the thread, because RocksDB aborts if the process exits while a thread is
/// still closing a database. Drop whatever keeps its future running first.
#[must_use]
pub struct Dedicated {
    #[cfg(not(madsim))]
    thread: Option<std::thread::JoinHandle<()>>,
    /// Carries no messages: it disconnects when the thread ends.
    #[cfg(not(madsim))]
    ended: std::sync::Mutex<std::sync::mpsc::Receiver<()>>,
}

impl Dedicated {
    /// Lets the thread end without being joined, for callers that learn of its end in another way.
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
            tracing::warn!(thread = thread.thread().name(), "thread is still busy; no longer waiting for it to end");
            return;
        }
        // A panic on that thread has been printed already, and its callers have received errors.
        drop(thread.join());
    }
}

/// Runs a future that may block (an fsync, an apply) on a dedicated thread.
#[cfg(not(madsim))]
pub fn spawn_dedicated(name: &str, future: impl Future<Output = ()> + Send + 'static) -> io::Result<Dedicated> {
    // Without the I/O driver, the runtime waits on a condition variable instead of in epoll.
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

/// In simulation all tasks share one thread, and the simulated disk waits in virtual time.
#[cfg(madsim)]
pub fn spawn_dedicated(_name: &str, future: impl Future<Output = ()> + Send + 'static) -> io::Result<Dedicated> {
    spawn(future);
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

/// Runs work whose recursion fits a thread's default stack only in an optimised build. A development build runs it on a
/// thread with a larger stack, and waits. The simulator's stack is large already.
pub fn with_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    if cfg!(any(madsim, not(debug_assertions))) {
        return work();
    }
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(16 << 20).spawn_scoped(scope, work);
        thread.expect("a thread starts").join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Simulates the time that a list request takes, so that list requests overlap. Every list calls this before it reads.
/// Sleeps for the `list_latency_ms` bound in simulation, and does nothing in a real build.
pub async fn simulate_list_latency() {
    #[cfg(madsim)]
    clock::sleep(crate::sim::bound(crate::sim::Bound::ListLatency, Duration::ZERO)).await;
}

/// Returns a new generator, seeded by the operating system or by the simulator.
pub fn rng() -> SmallRng {
    rand::make_rng()
}

/// Returns a cryptographically secure generator for secrets, seeded like [`rng`].
pub fn secure_rng() -> StdRng {
    rand::make_rng()
}

/// Waits for a future for at most `span`. Returns `None` on timeout.
pub async fn timeout<F: Future>(span: Duration, future: F) -> Option<F::Output> {
    // A peer that never stops sending exhausts the task's cooperative budget in tokio, and the timer would never be
    // polled.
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
