//! The worker against a queue in memory: what it claims, when it lets go, and what it says of its runs.

#[allow(dead_code, reason = "its main function")]
#[path = "../../examples/worker.rs"]
mod example;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::queue::{Queue, TRACE};
use campanile_client::model::api::{RetryAsked, WorkResult};
use campanile_client::model::{Json, Millis, WorkerOrder};
use campanile_client::{Job, JobError, Worker, WorkerBuilder, WorkerHandle};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

const LONG: Millis = Millis::from_secs(30);

fn start(worker: WorkerBuilder) -> (WorkerHandle, JoinHandle<()>) {
    let worker = worker.on_error(|error| eprintln!("{error}")).build().unwrap();
    (worker.handle(), tokio::spawn(worker.run()))
}

fn text(text: &str) -> Option<Json> {
    Some(Json::from_value(&text.into()))
}

#[tokio::test]
async fn every_run_is_done_once_and_no_more_are_claimed_than_there_are_places() {
    let queue = Queue::start(LONG).await;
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
    queue.until("all have ended", |state| state.ends.len() == 7).await;
    handle.drain(Duration::ZERO);
    running.await.unwrap();
    assert_eq!(begun.load(Ordering::SeqCst), 7);
    let state = queue.state.borrow();
    assert!(state.ends.iter().all(|end| end.result == WorkResult::Succeed && end.output.is_some()), "{:?}", state.ends);
    assert!(state.claims.iter().all(|(claim, leased)| claim.max as usize + leased <= 2), "never more than two");
    let ids: std::collections::BTreeSet<_> = state.claims.iter().map(|(claim, _)| &claim.claim_id).collect();
    assert_eq!(ids.len(), state.claims.len(), "each claim has its own id");
}

#[tokio::test]
async fn a_claim_whose_answer_is_lost_is_made_again_and_not_another_one() {
    let queue = Queue::start(LONG).await;
    queue.state.send_modify(|state| state.lost_answers = 1);
    queue.add("a");
    queue.add("b");
    let (_handle, _running) = start(Worker::builder(queue.client(), "w").on_queue("mail", |_| async { Ok(()) }));
    queue.until("both have ended", |state| state.ends.len() == 2).await;
    let state = queue.state.borrow();
    assert_eq!(state.claims[0].0.claim_id, state.claims[1].0.claim_id);
    assert_ne!(state.claims[1].0.claim_id, state.claims[2].0.claim_id);
}

#[tokio::test]
async fn a_worker_that_no_node_answers_lets_go_before_its_lease_ends() {
    struct TellsWhenDropped(Option<oneshot::Sender<Instant>>);
    impl Drop for TellsWhenDropped {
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
        let alive = TellsWhenDropped(Some(dropped));
        async move {
            let _alive = alive;
            std::future::pending::<Result<(), JobError>>().await
        }
    });
    let (_handle, _running) = start(worker);
    let is_dropped = has_begun.recv().await.unwrap();
    queue.state.send_modify(|state| state.is_silent = true);
    let dropped_at = is_dropped.await.unwrap();
    let state = queue.state.borrow();
    let beaten_at = state.beaten_at.unwrap();
    assert!(dropped_at < beaten_at + lease.to_std(), "{:?} after the last beat", dropped_at - beaten_at);
    assert!(state.ends.is_empty(), "there is nothing to say of it");
}

#[tokio::test]
async fn a_node_that_hangs_costs_no_run_when_the_lease_is_shorter_than_was_asked_for() {
    let queue = Queue::start(Millis::from_secs(3)).await;
    let run = queue.add("a");
    let (hangs, given_up) = (queue.state.clone(), queue.state.clone());
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", move |_| {
        let mut state = hangs.subscribe();
        hangs.send_modify(|state| state.is_silent = true);
        async move {
            let _ = state.wait_for(|state| !state.is_silent).await;
            Ok(())
        }
    });
    // The next one that is asked answers.
    let worker = worker.on_error(move |_| given_up.send_modify(|state| state.is_silent = false)).build().unwrap();
    tokio::spawn(worker.run());
    queue.until("its handler has ended", |state| !state.ends.is_empty()).await;
    let state = queue.state.borrow();
    assert_eq!((state.ends[0].run, state.ends[0].result), (run, WorkResult::Succeed));
}

#[tokio::test]
async fn who_drains_lets_handlers_end_and_gives_back_the_rest() {
    let queue = Queue::start(LONG).await;
    let (quick, slow) = (queue.add("quick"), queue.add("slow"));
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
    queue.until("the quick one has ended", |state| state.ends.len() == 1).await;
    handle.drain(Duration::ZERO);
    running.await.unwrap();
    let ends: Vec<_> = queue.state.borrow().ends.iter().map(|end| (end.run, end.result)).collect();
    assert_eq!(ends, [(quick, WorkResult::Succeed), (slow, WorkResult::Release)]);
}

#[tokio::test]
async fn what_comes_when_a_worker_is_to_stop_goes_back_as_it_came() {
    let queue = Queue::start(LONG).await;
    let run = queue.add("a");
    queue.state.send_modify(|state| state.is_silent = true);
    let (failed, mut has_failed) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", |_| async { Ok(()) });
    let worker = worker
        .on_error(move |_| {
            let _ = failed.send(());
        })
        .build()
        .unwrap();
    let (handle, running) = (worker.handle(), tokio::spawn(worker.run()));
    // It has the run, and no answer to its first beat.
    has_failed.recv().await.unwrap();
    handle.drain(Duration::ZERO);
    queue.state.send_modify(|state| state.is_silent = false);
    running.await.unwrap();
    let ends: Vec<_> = queue.state.borrow().ends.iter().map(|end| (end.run, end.result)).collect();
    assert_eq!(ends, [(run, WorkResult::Decline)]);
}

#[tokio::test]
async fn what_is_too_large_costs_no_other_run() {
    let queue = Queue::start(LONG).await;
    queue.state.send_modify(|state| state.refused = Some("poison"));
    let runs = ["a", "poison", "b"].map(|payload| queue.add(payload));
    let worker = Worker::builder(queue.client(), "w").capacity(3).on_queue("mail", |job: Job| async move {
        let payload: String = job.payload()?;
        job.save_checkpoint(&payload)?;
        Ok(payload)
    });
    let (_handle, _running) = start(worker);
    let have_ended = |state: &crate::queue::State| runs.iter().all(|run| state.ends.iter().any(|end| end.run == *run));
    queue.until("all have ended", have_ended).await;
    for end in &queue.state.borrow().ends {
        let (result, retry) = match end.run == runs[1] {
            true => (WorkResult::Fail, Some(RetryAsked::Never)),
            false => (WorkResult::Succeed, None),
        };
        assert_eq!((end.result, end.retry), (result, retry), "{end:?}");
    }
}

#[tokio::test]
async fn a_queue_that_is_not_there_keeps_no_other_waiting() {
    let queue = Queue::start(LONG).await;
    queue.state.send_modify(|state| state.absent = Some("mial"));
    queue.add("a");
    let (told, mut is_told) = mpsc::unbounded_channel();
    let worker = Worker::builder(queue.client(), "w").queues(["mial"]).on_queue("mail", |_| async { Ok(()) });
    let worker = worker.on_error(move |error| drop(told.send(error.to_string()))).build().unwrap();
    tokio::spawn(worker.run());
    queue.until("its run has ended", |state| state.ends.len() == 1).await;
    assert_eq!(is_told.recv().await.unwrap(), r#"queue "mial" is not served: as scripted"#);
    queue.add("b");
    queue.until("the next one has, too", |state| state.ends.len() == 2).await;
    assert!(is_told.try_recv().is_err(), "it is told once");
}

#[tokio::test]
async fn the_example_finishes_what_it_can_when_its_process_is_told_to_end_and_gives_back_the_rest() {
    let queue = Queue::start(LONG).await;
    let (short, long) = (queue.add(vec!["ann"; 3]), queue.add(vec!["bob"; 1000]));
    let tell_to_end = async {
        let is_sent = |state: &crate::queue::State| state.leased.values().any(|run| run.checkpoint.is_some());
        queue.until("a mail was sent", is_sent).await;
        let line = format!("kill -TERM {}", std::process::id());
        assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success());
    };
    let (worked, ()) = tokio::join!(example::work(queue.client(), Duration::from_secs(2)), tell_to_end);
    worked.unwrap();
    let ends: Vec<_> = queue.state.borrow().ends.iter().map(|end| (end.run, end.result)).collect();
    assert_eq!(ends, [(short, WorkResult::Succeed), (long, WorkResult::Release)]);
}

#[tokio::test]
async fn a_worker_that_is_drained_from_afar_ends_when_its_runs_are_done() {
    let queue = Queue::start(LONG).await;
    queue.add("a");
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let (finish, may_finish) = watch::channel(false);
    let worker = Worker::builder(queue.client(), "w").capacity(2).on_queue("mail", move |_| {
        let mut may_finish = may_finish.clone();
        begun.send(()).unwrap();
        async move {
            may_finish.wait_for(|may| *may).await?;
            Ok(())
        }
    });
    let (_handle, running) = start(worker);
    has_begun.recv().await.unwrap();
    queue.state.send_modify(|state| state.order = WorkerOrder::Drain);
    queue.add("for another worker");
    finish.send_replace(true);
    running.await.unwrap();
    let state = queue.state.borrow();
    assert_eq!((state.ends.len(), state.ends[0].result, state.waiting.len()), (1, WorkResult::Succeed, 1));
}

#[tokio::test]
async fn a_handler_knows_the_trace_that_its_run_belongs_to() {
    let queue = Queue::start(LONG).await;
    queue.add("a");
    let worker = Worker::builder(queue.client(), "w").zone("eu-1").on_queue("mail", |job: Job| async move {
        assert_eq!(job.part(), None);
        Ok(job.traceparent().map(str::to_owned))
    });
    let (_handle, _running) = start(worker);
    queue.until("it has ended", |state| state.ends.len() == 1).await;
    let state = queue.state.borrow();
    assert_eq!((&state.ends[0].output, state.claims[0].0.zone.as_deref()), (&text(TRACE), Some("eu-1")));
}

#[tokio::test]
async fn a_panic_is_the_end_of_an_attempt_and_not_of_the_worker() {
    let queue = Queue::start(LONG).await;
    queue.add("a");
    let worker = Worker::builder(queue.client(), "w").on_queue("mail", |job: Job| async move {
        assert!(job.attempt() > 1, "not the first time");
        Ok(())
    });
    let (_handle, _running) = start(worker);
    queue.until("it was tried again", |state| state.ends.len() == 2).await;
    let state = queue.state.borrow();
    assert_eq!(state.ends[0].error.as_deref(), Some("the handler panicked: not the first time"));
    assert_eq!((state.ends[0].retry, state.ends[1].result), (Some(RetryAsked::Auto), WorkResult::Succeed));
}

#[tokio::test]
async fn what_an_attempt_saves_last_is_there_for_the_next() {
    let queue = Queue::start(LONG).await;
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
    queue.until("it was tried again", |state| state.ends.len() == 2).await;
    let state = queue.state.borrow();
    assert_eq!(state.ends[0].retry, Some(RetryAsked::After(Millis::from_secs(5))));
    assert_eq!(state.ends[1].output, text("page 2"));
}

#[tokio::test]
async fn a_handler_hears_that_its_run_is_cancelled() {
    let queue = Queue::start(LONG).await;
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
    // Takes the next beat along, so that nobody has to wait for it.
    job.save_checkpoint(&1).unwrap();
    assert_eq!(has_stopped.recv().await, Some(true));
    queue.add("b");
    queue.until("the place is free", |state| state.leased.len() == 2).await;
    assert!(queue.state.borrow().ends.is_empty(), "there is nothing to say of it");
}
