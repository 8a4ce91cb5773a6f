//! Starts a node's components (its background tasks), and stops the node when one fails.
//!
//! A partly working node is worse than a stopped one: a leader without its scheduler fires nothing, and no other node
//! takes over. Every component therefore runs under the [`Supervisor`]. A component that panics or ends early fails the
//! node, as does a disk error. The node's owner receives the failure as a value: this module never exits or aborts the
//! process.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use tokio::sync::watch;

use crate::{Threads, planted, tasks};

/// The reason why a node must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The disk failed or lost data, or this node does not belong to its cluster.
    #[error("{0}")]
    Fatal(String),
    /// A component panicked or ended early, which is a bug.
    #[error("{part} {how}")]
    Part { part: &'static str, how: String },
}

/// Supervises the components of one node. Clones share their state.
#[derive(Clone)]
pub struct Supervisor {
    /// The first failure. Later ones are ignored.
    failure: watch::Sender<Option<Failure>>,
    /// Whether the node is shutting down, so that components may end.
    shutting_down: Arc<AtomicBool>,
    on_fatal: Arc<OnceLock<FatalHandler>>,
}

type FatalHandler = Box<dyn Fn(&str) + Send + Sync>;

impl Default for Supervisor {
    fn default() -> Self {
        Self { failure: watch::Sender::new(None), shutting_down: Arc::default(), on_fatal: Arc::default() }
    }
}

impl Supervisor {
    /// Starts a component that must run as long as the node, on the caller's runtime.
    pub fn start(&self, component: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.start_on(&Threads::current(), component, future);
    }

    /// Like [`Self::start`], but on the given threads.
    pub fn start_on(
        &self,
        threads: &Threads,
        component: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        threads.spawn(self.watch(component, future));
    }

    /// Spawns a task of a component that may end by itself. A panic fails the node, because the component would
    /// otherwise wait for the task forever.
    pub fn spawn(&self, component: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let supervisor = self.clone();
        tasks::spawn(async move {
            let mut work = std::pin::pin!(AssertUnwindSafe(work).catch_unwind());
            if let Err(panic) = work.as_mut().await {
                supervisor.fail(Failure::Part {
                    part: component,
                    how: format!("panicked: {}", panic_message(panic.as_ref())),
                });
            }
        });
    }

    /// Wraps a component in supervision without spawning it, so that it can run on a dedicated thread.
    pub fn watch(
        &self,
        component: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = ()> + Send + 'static {
        let supervisor = self.clone();
        #[cfg(madsim)]
        let future = breaks::with_injected_panic(component, future);
        async move {
            // Keep the future alive until the failure is recorded. Otherwise other components would find its channels
            // closed and report that instead.
            let mut future = std::pin::pin!(AssertUnwindSafe(future).catch_unwind());
            let how = match future.as_mut().await {
                Ok(()) if supervisor.shutting_down.load(Ordering::Acquire) => return,
                Ok(()) => "ended unexpectedly".to_owned(),
                Err(panic) => format!("panicked: {}", panic_message(panic.as_ref())),
            };
            if planted!(ComponentsUnsupervised) {
                return;
            }
            supervisor.fail(Failure::Part { part: component, how });
        }
    }

    /// Allows components to end from now on.
    pub fn begin_shutdown(&self) {
        self.shutting_down.store(true, Ordering::Release);
    }

    /// Sets what happens at a fatal error, before the node's owner learns of it. Only the first call has an effect.
    pub fn on_fatal(&self, handler: impl Fn(&str) + Send + Sync + 'static) {
        drop(self.on_fatal.set(Box::new(handler)));
    }

    /// Reports a fatal error, which stops the node.
    pub fn raise(&self, reason: String) {
        self.fail(Failure::Fatal(reason));
    }

    fn fail(&self, failure: Failure) {
        self.failure.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(reason = %failure, "the node must stop");
            if let (Failure::Fatal(reason), Some(handler)) = (&failure, self.on_fatal.get()) {
                handler(reason);
            }
            *current = Some(failure);
            true
        });
    }

    /// Waits until the node must stop, and returns the reason.
    pub async fn failed(&self) -> Failure {
        let mut receiver = self.failure.subscribe();
        // The sender is held by `self`, so this waits until there is a reason.
        let failure = receiver.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.unwrap_or_else(|| Failure::Fatal("the node stopped without a reason".into()))
    }
}

/// Returns the message of a panic.
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a message")
}

/// Lets the simulator inject a panic into a component.
#[cfg(madsim)]
pub mod breaks {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::future::Future;

    use madsim::task::NodeId;
    use tokio::sync::oneshot;

    /// The text of an injected panic, after the component's name.
    pub const INJECTED_PANIC: &str = " panics on purpose";

    thread_local! {
        static COMPONENTS: RefCell<BTreeMap<(NodeId, &'static str), oneshot::Sender<()>>> =
            const { RefCell::new(BTreeMap::new()) };
    }

    pub(super) async fn with_injected_panic(component: &'static str, future: impl Future<Output = ()>) {
        let (sender, triggered) = oneshot::channel();
        COMPONENTS.with_borrow_mut(|components| components.insert((madsim::plugin::node(), component), sender));
        tokio::select! {
            biased;
            Ok(()) = triggered => panic!("{component}{INJECTED_PANIC}"),
            () = future => {}
        }
    }

    /// Returns the names of the components that run on a machine.
    pub fn components(machine: NodeId) -> Vec<&'static str> {
        COMPONENTS.with_borrow(|components| {
            let alive = components.iter().filter(|((node, _), sender)| *node == machine && !sender.is_closed());
            alive.map(|((_, component), _)| *component).collect()
        })
    }

    /// Makes a component panic.
    pub fn panic_in(machine: NodeId, component: &'static str) {
        if let Some(sender) = COMPONENTS.with_borrow_mut(|components| components.remove(&(machine, component))) {
            // The component may have ended already.
            let _ = sender.send(());
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failure_names_the_component_that_panicked_or_ended() {
        let panics = Supervisor::default();
        let ends = Supervisor::default();
        panics.start("scheduler", async { panic!("{} of {}", 3, 2) });
        let how = "panicked: 3 of 2".to_owned();
        assert_eq!(panics.failed().await, Failure::Part { part: "scheduler", how });
        ends.start("heartbeats", async {});
        let failure = ends.failed().await;
        assert_eq!(failure.to_string(), "heartbeats ended unexpectedly");
        ends.raise("the disk, too".into());
        assert_eq!(ends.failed().await, failure, "the first failure is kept");
    }

    #[tokio::test]
    async fn components_may_end_during_shutdown() {
        let supervisor = Supervisor::default();
        supervisor.begin_shutdown();
        supervisor.watch("heartbeats", async {}).await;
        assert!(supervisor.failed().now_or_never().is_none());
    }
}
