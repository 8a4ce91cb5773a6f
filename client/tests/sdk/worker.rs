//! Tests the worker against an in-memory queue: claims, lease expiry, draining and completions.

#[allow(dead_code, reason = "the example's main function is not called")]
#[path = "../../examples/worker.rs"]
mod example;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::queue::{Queue, TRACE};
use campanile_client::model::api::{RetryAsked, WorkResult};
use campanile_client::model::{Json, Millis};
use campanile_client::{Job, JobError, Worker, WorkerBuilder, WorkerHandle};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

const LONG_LEASE: Millis = Millis::from_secs(30);

fn start(worker: WorkerBuilder) -> (WorkerHandle, JoinHandle<()>) {
    let worker = worker.on_error(|error| eprintln!("{error}")).build().unwrap();
    (worker.handle(), tokio::spawn(worker.run()))
}

fn text(text: &str) -> Option<Json> {
    Some(Json::from_value(&text.into()))
}

#[tokio::test]
async fn each_run_is_handled_once_within_the_capacity() {
    let queue = Queue::start(LONG_LEASE).await;
    for n in 0..7 {
        queue.add(n.to_string());
    }
    let begun = Arc::new(AtomicUsize::new(0));
    let counter = begun.clone();
    let worker = Worker::builder(queue.client(), "w").capacity(2).on_queue("mail", move |job: Job| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move { Ok(job.payload::<String>()?) }
    });
    let (handle, running) = start(worker);
    queue.wait_until("all runs have ended", |state| state.completions.len() == 7).await;
    handle.drain(Duration::ZERO);
    running.await.unwrap();
    assert_eq!(begun.load(Ordering::SeqCst), 7);
    let state = queue.state.borrow();
    assert!(
        state
            .completions
            .iter()
            .all(|completion| completion.result == WorkResult::Succeed && completion.output.is_some()),
        "{:?}",
        state.completions
    );
    assert!(
        state.claims.iter().all(|(claim, leased)| claim.max as usize + leased <= 2),
        "the worker never holds more than two runs"
    );
    let ids: std::collections::BTreeSet<_> = state.claims.iter().map(|(claim, _)| &claim.claim_id).collect();
    assert_eq!(ids.len(), state.claims.len(), "each claim has its own id");
}

#[tokio::test]
async fn a_cut_off_worker_drops_its_handler_before_the_lease_ends() {
    struct DropSignal(Option<oneshot::Sender<Instant>>);
    impl Drop for DropSignal {
        fn drop(&mut self) {
            let _ = self.0.take().unwrap().send(Instant::now());
        }
    }

    let lease = Millis::from_secs(3);
    let queue = Queue::start(lease).await;
    queue.add("a");
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", move |_| {
        let (dropped, is_dropped) = oneshot::channel();
        begun.send(is_dropped).unwrap();
        let alive = DropSignal(Some(dropped));
        async move {
            let _alive = alive;
            std::future::pending::<Result<(), JobError>>().await
        }
    });
    let (_handle, _running) = start(worker);
    let is_dropped = has_begun.recv().await.unwrap();
    queue.state.send_modify(|state| state.heartbeats_hang = true);
    let dropped_at = is_dropped.await.unwrap();
    let state = queue.state.borrow();
    let last_heartbeat_at = state.last_heartbeat_at.unwrap();
    assert!(
        dropped_at < last_heartbeat_at + lease.to_std(),
        "dropped {:?} after the last heartbeat",
        dropped_at - last_heartbeat_at
    );
    assert!(state.completions.is_empty(), "a dropped handler sends no completion");
}

#[tokio::test]
async fn a_shortened_lease_survives_a_hung_heartbeat() {
    let queue = Queue::start(Millis::from_secs(3)).await;
    let run = queue.add("a");
    let hangs = queue.state.clone();
    let given_up = queue.state.clone();
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", move |_| {
        let mut state = hangs.subscribe();
        hangs.send_modify(|state| state.heartbeats_hang = true);
        async move {
            let _ = state.wait_for(|state| !state.heartbeats_hang).await;
            Ok(())
        }
    });
    // After the first heartbeat times out, the next one gets a response.
    let worker = worker.on_error(move |_| given_up.send_modify(|state| state.heartbeats_hang = false)).build().unwrap();
    tokio::spawn(worker.run());
    queue.wait_until("the handler has ended", |state| !state.completions.is_empty()).await;
    let state = queue.state.borrow();
    assert_eq!((state.completions[0].run, state.completions[0].result), (run, WorkResult::Succeed));
}

#[tokio::test]
async fn drain_lets_handlers_finish_and_releases_the_rest() {
    let queue = Queue::start(LONG_LEASE).await;
    let quick = queue.add("quick");
    let slow = queue.add("slow");
    let (finish, may_finish) = watch::channel(false);
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").capacity(3).on_queue("mail", move |job: Job| {
        let mut may_finish = may_finish.clone();
        begun.send(()).unwrap();
        async move {
            if job.payload::<String>()? == "quick" {
                may_finish.wait_for(|may| *may).await?;
                return Ok(());
            }
            job.cancelled().await;
            Err(JobError::new("stopped"))
        }
    });
    let (handle, running) = start(worker);
    for _ in 0..2 {
        has_begun.recv().await.unwrap();
    }
    handle.drain(Duration::from_secs(3600));
    finish.send_replace(true);
    queue.wait_until("the quick run has ended", |state| state.completions.len() == 1).await;
    handle.drain(Duration::ZERO);
    running.await.unwrap();
    let completions: Vec<_> =
        queue.state.borrow().completions.iter().map(|completion| (completion.run, completion.result)).collect();
    assert_eq!(completions, [(quick, WorkResult::Succeed), (slow, WorkResult::Release)]);
}

#[tokio::test]
async fn a_run_confirmed_during_a_drain_is_declined() {
    let queue = Queue::start(LONG_LEASE).await;
    let run = queue.add("a");
    queue.state.send_modify(|state| state.heartbeats_hang = true);
    let (failed, mut has_failed) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", |_| async { Ok(()) });
    let worker = worker
        .on_error(move |_| {
            let _ = failed.send(());
        })
        .build()
        .unwrap();
    let handle = worker.handle();
    let running = tokio::spawn(worker.run());
    // The worker has claimed the run, but its first heartbeat got no response.
    has_failed.recv().await.unwrap();
    handle.drain(Duration::ZERO);
    queue.state.send_modify(|state| state.heartbeats_hang = false);
    running.await.unwrap();
    let completions: Vec<_> =
        queue.state.borrow().completions.iter().map(|completion| (completion.run, completion.result)).collect();
    assert_eq!(completions, [(run, WorkResult::Decline)]);
}

#[tokio::test]
async fn an_oversized_output_fails_only_its_own_run() {
    let queue = Queue::start(LONG_LEASE).await;
    queue.state.send_modify(|state| state.too_large_marker = Some("poison"));
    let runs = ["a", "poison", "b"].map(|payload| queue.add(payload));
    let worker = Worker::builder(queue.client(), "w").capacity(3).on_queue("mail", |job: Job| async move {
        let payload: String = job.payload()?;
        job.save_checkpoint(&payload)?;
        Ok(payload)
    });
    let (_handle, _running) = start(worker);
    let have_ended = |state: &crate::queue::State| {
        runs.iter().all(|run| state.completions.iter().any(|completion| completion.run == *run))
    };
    queue.wait_until("all runs have ended", have_ended).await;
    for completion in &queue.state.borrow().completions {
        let (result, retry) = match completion.run == runs[1] {
            true => (WorkResult::Fail, Some(RetryAsked::Never)),
            false => (WorkResult::Succeed, None),
        };
        assert_eq!((completion.result, completion.retry), (result, retry), "{completion:?}");
    }
}

#[tokio::test]
async fn a_missing_queue_does_not_block_other_queues() {
    let queue = Queue::start(LONG_LEASE).await;
    queue.state.send_modify(|state| state.missing_queue = Some("mial"));
    queue.add("a");
    let (error_sender, mut errors) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").queues(["mial"]).on_queue("mail", |_| async { Ok(()) });
    let worker = worker.on_error(move |error| drop(error_sender.send(error.to_string()))).build().unwrap();
    tokio::spawn(worker.run());
    queue.wait_until("the first run has ended", |state| state.completions.len() == 1).await;
    assert_eq!(errors.recv().await.unwrap(), r#"cannot claim from queue "mial": as scripted"#);
    queue.add("b");
    queue.wait_until("the second run has ended", |state| state.completions.len() == 2).await;
    assert!(errors.try_recv().is_err(), "the missing queue is reported only once");
}

#[tokio::test]
async fn the_example_worker_drains_on_sigterm() {
    let queue = Queue::start(LONG_LEASE).await;
    let short = queue.add(vec!["ann"; 3]);
    let long = queue.add(vec!["bob"; 1000]);
    let send_sigterm = async {
        let is_sent = |state: &crate::queue::State| state.leased.values().any(|run| run.checkpoint.is_some());
        queue.wait_until("a mail was sent", is_sent).await;
        let line = format!("kill -TERM {}", std::process::id());
        assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success());
    };
    let (worked, ()) = tokio::join!(example::work(queue.client(), Duration::from_secs(2)), send_sigterm);
    worked.unwrap();
    let completions: Vec<_> =
        queue.state.borrow().completions.iter().map(|completion| (completion.run, completion.result)).collect();
    assert_eq!(completions, [(short, WorkResult::Succeed), (long, WorkResult::Release)]);
}

#[tokio::test]
async fn a_handler_gets_the_traceparent_of_its_run() {
    let queue = Queue::start(LONG_LEASE).await;
    queue.add("a");
    let worker = Worker::builder(queue.client(), "w").zone("eu-1").on_queue("mail", |job: Job| async move {
        assert_eq!(job.part(), None);
        Ok(job.traceparent().map(str::to_owned))
    });
    let (_handle, _running) = start(worker);
    queue.wait_until("the run has ended", |state| state.completions.len() == 1).await;
    let state = queue.state.borrow();
    assert_eq!((&state.completions[0].output, state.claims[0].0.zone.as_deref()), (&text(TRACE), Some("eu-1")));
}

#[tokio::test]
async fn a_panic_fails_the_attempt_but_not_the_worker() {
    let queue = Queue::start(LONG_LEASE).await;
    queue.add("a");
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", |job: Job| async move {
        assert!(job.attempt() > 1, "not the first time");
        Ok(())
    });
    let (_handle, _running) = start(worker);
    queue.wait_until("the run was retried", |state| state.completions.len() == 2).await;
    let state = queue.state.borrow();
    assert_eq!(state.completions[0].error.as_deref(), Some("the handler panicked: not the first time"));
    assert_eq!(
        (state.completions[0].retry, state.completions[1].result),
        (Some(RetryAsked::Auto), WorkResult::Succeed)
    );
}

#[tokio::test]
async fn the_next_attempt_gets_the_last_checkpoint() {
    let queue = Queue::start(LONG_LEASE).await;
    queue.add("a");
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", |job: Job| async move {
        if let Some(page) = job.checkpoint::<String>()? {
            return Ok(page);
        }
        job.save_checkpoint(&"page 1")?;
        job.save_checkpoint(&"page 2")?;
        Err(JobError::new("the printer is out of paper").after(Duration::from_secs(5)))
    });
    let (_handle, _running) = start(worker);
    queue.wait_until("the run was retried", |state| state.completions.len() == 2).await;
    let state = queue.state.borrow();
    assert_eq!(state.completions[0].retry, Some(RetryAsked::After(Millis::from_secs(5))));
    assert_eq!(state.completions[1].output, text("page 2"));
}

#[tokio::test]
async fn a_handler_is_notified_of_cancellation() {
    let queue = Queue::start(LONG_LEASE).await;
    let run = queue.add("a");
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let (stopped, mut has_stopped) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", move |job: Job| {
        begun.send(job.clone()).unwrap();
        let stopped = stopped.clone();
        async move {
            job.cancelled().await;
            stopped.send(job.is_cancelled())?;
            Ok(())
        }
    });
    let (_handle, _running) = start(worker);
    let job = has_begun.recv().await.unwrap();
    assert!(!job.is_cancelled());
    queue.state.send_modify(|state| state.cancelled = [run].into());
    // A checkpoint triggers a heartbeat now, so the test need not wait for the next one.
    job.save_checkpoint(&1).unwrap();
    assert_eq!(has_stopped.recv().await, Some(true));
    queue.add("b");
    queue.wait_until("the slot is free", |state| state.leased.len() == 2).await;
    assert!(queue.state.borrow().completions.is_empty(), "a cancelled run sends no completion");
}
