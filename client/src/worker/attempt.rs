//! Runs the handler of one attempt in its own tokio task, for as long as the worker holds the lease.
//!
//! A handler may panic, hang or never end. None of that may affect the worker, and only a blocked thread may outlive
//! the lease.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use campanile_model::Json;
use campanile_model::api::Held;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::job_error::JobError;
use super::lease::Lease;
use super::log::{AttemptLog, CURRENT};

pub(super) type Outcome = std::result::Result<Option<Json>, JobError>;
/// The future of a running handler.
pub(super) type HandlerFuture = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// A handler that has ended. The outcome is `None` if the handler was dropped.
pub(super) type HandlerExit = (Held, Option<Outcome>);

/// Drives a handler until it ends, its lease requires dropping it, or the worker is gone. Then reports the exit.
pub(super) async fn run_handler(
    held: Held,
    mut work: HandlerFuture,
    lease: watch::Receiver<Lease>,
    log: Arc<AttemptLog>,
    threads: watch::Sender<()>,
    exits: mpsc::Sender<HandlerExit>,
) {
    let outcome = CURRENT.scope(log.clone(), drive_handler(&mut work, lease, &threads)).await;
    // Drop the handler before its slot is freed. Its destructors may panic too, which no longer matters.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(work)));
    threads.closed().await;
    log.end().await;
    let _ = exits.send((held, outcome)).await;
}

async fn drive_handler(
    work: &mut HandlerFuture,
    mut lease: watch::Receiver<Lease>,
    threads: &watch::Sender<()>,
) -> Option<Outcome> {
    let current_lease = lease.clone();
    // Catch panics here instead of at the join: in the simulator, a panicking task aborts all other tasks.
    let mut outcome = std::future::poll_fn(|cx| {
        // After the process was suspended, the handler may wake before the lease timer fires.
        if current_lease.borrow().drop_at() <= Instant::now() && threads.is_closed() {
            return Poll::Pending;
        }
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx)));
        polled.unwrap_or_else(|panic| Poll::Ready(Err(JobError::panicked(panic.as_ref()))))
    });
    loop {
        let drop_at = lease.borrow_and_update().drop_at();
        let dropping = async {
            tokio::time::sleep_until(drop_at).await;
            threads.closed().await;
        };
        tokio::select! {
            biased;
            () = dropping => return None,
            outcome = &mut outcome => return Some(outcome),
            renewed = lease.changed() => if renewed.is_err() {
                return None;
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_handler_is_not_resumed_after_a_stall_that_outlasts_its_lease() {
        let duration = Duration::from_millis(100);
        let (_renewals, lease) = watch::channel(Lease::new(Instant::now(), duration));
        let resumed = Arc::new(AtomicBool::new(false));
        let resumed_flag = resumed.clone();
        let mut has_stalled = false;
        let mut work: HandlerFuture = Box::pin(std::future::poll_fn(move |cx| {
            if std::mem::replace(&mut has_stalled, true) {
                resumed_flag.store(true, Ordering::SeqCst);
                return Poll::Ready(Outcome::Ok(None));
            }
            std::thread::sleep(2 * duration);
            cx.waker().wake_by_ref();
            Poll::Pending
        }));
        // Use a separate task, which the runtime polls again before it checks timers.
        let ended =
            tokio::spawn(async move { drive_handler(&mut work, lease, &watch::Sender::new(())).await }).await.unwrap();
        assert!(ended.is_none() && !resumed.load(Ordering::SeqCst));
    }
}
