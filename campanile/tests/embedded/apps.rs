//! Tests what only the Rust `App` has, with an embedded node and with a remote one. `tests/conformance` has the rest.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use campanile::client::{Client, Removed, RunError, SyncOptions};
use campanile::model::{Millis, Overlap, RunState};
use campanile::{App, JobError, Listen, Node, testing};

use crate::support::{start, until, with_timeout};

const HOUR: Duration = Duration::from_secs(3600);

/// The remote client reaches the node under a prefix.
async fn in_both_modes(test: impl AsyncFn(Client)) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (node, _data) = start(Node::builder().listen(Listen::Routes(address.to_string()))).await;
    tokio::spawn(axum::serve(listener, axum::Router::new().nest("/jobs", node.router())).into_future());
    let remote = Client::builder([format!("http://{address}/jobs")]).namespace("remote").build().unwrap();
    remote.create_namespace("remote").await.unwrap();
    with_timeout(async { tokio::join!(test(node.client()), test(remote)) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_share_state_release_their_runs_and_return_typed_results() {
    in_both_modes(async |client| {
        let mut app = App::with_state("shop", client, AtomicU32::new(100));
        let add = app.task("add").handler(async |job, amount: u32| match job.checkpoint::<u32>()? {
            _ if amount == 0 => Err(JobError::new("nothing to add").never()),
            Some(before) => Ok((before + amount, job.attempt())),
            None => {
                job.save_checkpoint(&job.state().fetch_add(amount, Ordering::SeqCst))?;
                Err(JobError::release(Duration::ZERO))
            }
        });
        let worker = app.start().await.unwrap();
        let runs = add.enqueue_many(&[5, 0]).await.unwrap();
        assert_eq!(runs[0].result().await.unwrap(), (105, 1));
        assert!(
            matches!(runs[1].result().await, Err(RunError::Failed(run)) if run.attempts[0].error == "nothing to add")
        );
        worker.shutdown(HOUR).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_attempt_starts_beside_a_blocking_handler_that_has_timed_out() {
    in_both_modes(async |client| {
        let (unblock, blocked) = mpsc::channel::<()>();
        let starts = Arc::new(AtomicU32::new(0));
        let mut app = App::with_state("shop", client.clone(), (starts.clone(), Mutex::new(blocked)));
        let slow = app.task("slow").configure(|spec| spec.timeout = Millis(1000)).blocking_handler(|job, ()| {
            job.state().0.fetch_add(1, Ordering::SeqCst);
            let _ = job.state().1.lock().unwrap().recv();
            Ok(job.attempt())
        });
        let _worker = app.start().await.unwrap();
        let run = slow.enqueue(&()).await.unwrap();
        let is_released = async || {
            let run = client.get_run(run.id).await.unwrap();
            (run.state, run.attempt) == (RunState::Pending, 1) && run.retry_at.is_some()
        };
        until(is_released).await;
        assert_eq!(starts.load(Ordering::SeqCst), 1);
        drop(unblock);
        assert_eq!(run.result().await.unwrap(), 2);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_take_turns() {
    in_both_modes(async |client| {
        let mut app = App::with_state("shop", client, AtomicU32::new(0));
        let [bulk, urgent] = ["bulk", "urgent"].map(|name| {
            app.task(name).queue(name).handler(async |job, ()| Ok(job.state().fetch_add(1, Ordering::SeqCst)))
        });
        app.sync(SyncOptions::default()).await.unwrap();
        bulk.enqueue_many(&[(); 9]).await.unwrap();
        let run = urgent.enqueue(&()).await.unwrap();
        let _worker = app.worker().unwrap().capacity(1).spawn().unwrap();
        assert_eq!(run.result().await.unwrap(), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_cluster_waits_for_workers_and_returns_final_states() {
    let mut cluster = testing::cluster(1).await;
    let mut app = App::new("shop", cluster.client());
    let hourly = app.task("hourly").every(HOUR).configure(|spec| spec.overlap = Overlap::Skip);
    hourly.handler(async |job, ()| if job.attempt() == 1 { Err(JobError::new("not yet")) } else { Ok(()) });
    let _worker = app.start().await.unwrap();
    let runs = cluster.advance(24 * HOUR + HOUR / 2).await;
    assert_eq!(runs.iter().map(|run| (run.state, run.attempt)).collect::<Vec<_>>(), [(RunState::Succeeded, 2); 24]);
}

#[tokio::test]
async fn a_schedule_without_its_payload_is_refused() {
    let mut app = App::new("shop", testing::cluster(1).await.client());
    app.task("mail").every(HOUR).handler(async |_, to: String| Ok(to));
    assert!(app.start().await.unwrap_err().message().contains("needs a payload"));
}

/// The test's runtime has one thread.
#[tokio::test]
async fn a_handler_that_blocks_the_runtime_keeps_its_lease() {
    let (node, _data) = start(Node::builder()).await;
    let (outlasted, has_outlasted) = mpsc::channel();
    let has_outlasted = Mutex::new(has_outlasted);
    let mut app = App::new("shop", node.client());
    let task = app.task("block").handler(move |_, ()| {
        let result = has_outlasted.lock().unwrap().recv_timeout(Duration::from_secs(60));
        async move { Ok(result?) }
    });
    app.sync(SyncOptions::default()).await.unwrap();
    let run = task.enqueue(&()).await.unwrap();

    // The node has had two leases' time to take the run away.
    let client = node.client();
    let id = run.id;
    let watcher = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let ended =
            runtime.block_on(async { tokio::time::timeout(Duration::from_secs(8), client.wait_for_end(id)).await });
        outlasted.send(()).unwrap();
        ended.is_err()
    });
    let worker = app.worker().unwrap().lease(Duration::from_secs(3)).spawn().unwrap();
    with_timeout(run.result()).await.unwrap();
    assert!(watcher.join().unwrap());
    assert_eq!(node.client().get_run(id).await.unwrap().attempt, 1);
    worker.shutdown(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_runs_its_task_with_the_labels_of_the_middleware_and_outlasts_a_sync() {
    in_both_modes(async |client| {
        let (sender, mut jobs) = tokio::sync::mpsc::unbounded_channel();
        let mut app = App::with_state("shop", client, sender);
        app.around_enqueue(async |mut call, next| {
            call.jobs[0].labels.insert("tenant".into(), "acme".into());
            next.run(call).await
        });
        let report = app.task("report").handler(async |job, text: String| {
            let _ = job.state().send((text, job.labels().clone()));
            Ok(())
        });
        let _worker = app.start().await.unwrap();
        let text = "{{ secrets.key }} ${ 1 + 1 }".to_owned();
        report.schedule("acme", &text, "0 0 1 1 *", "UTC").await.unwrap();
        report.schedule("acme", &text, "* * * * * *", "Asia/Tokyo").await.unwrap();
        assert_eq!(jobs.recv().await.unwrap(), (text.clone(), [("tenant".into(), "acme".into())].into()));

        app.sync(SyncOptions::default().removed(Removed::Prune)).await.unwrap();
        let [stored] = &report.schedules().await.unwrap()[..] else { panic!("the task should have one schedule") };
        assert_eq!((stored.id.as_str(), stored.time_zone.as_str(), &stored.payload), ("acme", "Asia/Tokyo", &text));
        assert!(report.schedule("a/b", &text, "* * * * *", "UTC").await.is_err());
        assert!(report.unschedule("acme").await.unwrap());
        assert!(!report.unschedule("acme").await.unwrap());
        assert_eq!(report.schedules().await.unwrap(), []);
    })
    .await;
}
