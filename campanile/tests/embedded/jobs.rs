//! Tests the logs of runs, delayed jobs and approvals.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use campanile::client::{Client, Condition, Job, JobLog, SubmitOptions, Worker};
use campanile::model::api::{JobRequest, RescheduleRequest, RunSelection, SignalRequest};
use campanile::model::*;
use campanile::testing::{self, BEGINNING};
use campanile::{HandlerContext, Node};
use tokio::sync::Barrier;

use crate::support::with_timeout;

const DRAIN: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);

async fn trigger_handler(client: &Client, handler: &str, start_by: Option<Millis>) -> RunId {
    let target = Target::Handler(HandlerTarget::new(handler));
    let spec = TaskSpec { start_by, ..TaskSpec::new(Vec::new(), target) };
    let task = if start_by.is_some() { "hasty" } else { handler };
    client.put_task(task, &spec, Condition::None).await.unwrap();
    client.trigger_task(task, None).await.unwrap().run
}

async fn final_state(client: &Client, run: RunId) -> RunState {
    let finished = async {
        loop {
            let state = client.get_run(run).await.unwrap().state;
            if state.is_finished() {
                return state;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout(finished).await
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_writes_to_its_runs_log() {
    let data = tempfile::tempdir().unwrap();
    let greet = async |context: HandlerContext, (): ()| {
        context.log(format_args!("attempt {}", context.attempt));
        Ok(())
    };
    let node = Node::builder().data(data.path()).handler("greet", greet).start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    let run = trigger_handler(&node.client(), "greet", None).await;
    assert_eq!(final_state(&node.client(), run).await, RunState::Succeeded);
    let log = node.client().run_logs(run, 0, Millis(0)).await.unwrap();
    assert_eq!((log.items[0].text.as_str(), log.ended), ("attempt 1\n", true));
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_jobs_of_a_worker_write_to_their_own_logs() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    let client = node.client();
    let both = Arc::new(Barrier::new(2));
    let spec = TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new("q")));
    client.put_task("job", &spec, Condition::None).await.unwrap();
    let work = move |job: Job| {
        let both = both.clone();
        async move {
            job.log("started");
            both.wait().await;
            Ok(write!(JobLog::current(), "{}", job.run())?)
        }
    };
    let worker = Worker::builder(client.clone(), "w").capacity(2).on_queue("q", work).build().unwrap();
    let working = tokio::spawn(worker.run());
    let trigger = async || client.trigger_task("job", None).await.unwrap().run;
    for run in [trigger().await, trigger().await] {
        assert_eq!(final_state(&client, run).await, RunState::Succeeded);
        let lines = client.run_logs(run, 0, Millis(0)).await.unwrap().items;
        assert_eq!(lines.into_iter().map(|line| line.text).collect::<String>(), format!("started\n{run}"));
    }
    working.abort();
    node.shutdown(DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clock_stops_for_delayed_jobs() {
    let mut cluster = testing::cluster(1).await;
    cluster.handler("tick", |_, ()| async { Ok(()) });
    let client = cluster.client();
    let spec = TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("tick")));
    client.put_task("tick", &spec, Condition::None).await.unwrap();
    let mut jobs = Vec::new();
    for minutes in [90, 30, 0] {
        let mut job = JobRequest::default();
        job.delay = Some(Millis::from_mins(minutes));
        let run = client.submit_job("tick", &job, &SubmitOptions::default()).await.unwrap().run;
        jobs.insert(0, (run, Some(BEGINNING.saturating_add(Millis::from_mins(minutes)))));
    }
    for expected in [&jobs[..2], &jobs[2..], &[]] {
        let ended: Vec<_> = cluster.advance(HOUR).await.iter().map(|run| (run.id, run.finished_at)).collect();
        assert_eq!(ended, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_rescheduled_and_selected_by_label() {
    let mut cluster = testing::cluster(1).await;
    cluster.handler("tick", |_, ()| async { Ok(()) });
    let client = cluster.client();
    let spec = TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("tick")));
    client.put_task("tick", &spec, Condition::None).await.unwrap();
    let mut job = JobRequest::default();
    job.delay = Some(Millis::from_hours(5));
    let mut once = SubmitOptions::default();
    once.idempotency_key = Some("first".into());
    let run = client.submit_job("tick", &job, &once).await.unwrap().run;
    assert_eq!(client.submit_job("tick", &job, &once).await.unwrap().run, run);

    job.labels.insert("batch".into(), "7".into());
    let mut selection = RunSelection::default();
    selection.run_labels = job.labels.clone();
    assert_eq!(client.submit_jobs("tick", &[job.clone(), job], &SubmitOptions::default()).await.unwrap().len(), 2);
    assert_eq!(client.cancel_runs(&selection).await.unwrap().runs.len(), 2);

    let mut sooner = RescheduleRequest::default();
    sooner.delay = Some(Millis::from_mins(1));
    client.reschedule_run(run, &sooner).await.unwrap();
    cluster.advance(HOUR).await;
    assert_eq!(client.wait_for_run(run, Millis::from_secs(1)).await.unwrap().state, RunState::Succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn approvals_are_listed_approved_and_rejected() {
    let mut cluster = testing::cluster(1).await;
    let client = cluster.client();
    let workflow = Workflow::default().step("approve", Step::signal(Signal::default()));
    let spec = TaskSpec::new(Vec::new(), Target::Workflow(Box::new(workflow)));
    client.put_task("flow", &spec, Condition::None).await.unwrap();
    let trigger = async || client.trigger_task("flow", None).await.unwrap().run;
    let runs = [trigger().await, trigger().await];
    cluster.advance(Duration::ZERO).await;
    let waiting = client.list_approvals(Some("flow"), None).await.unwrap().items;
    assert_eq!(waiting.iter().map(|approval| approval.run).collect::<Vec<_>>(), runs);

    let mut approval = SignalRequest::default();
    approval.comment = "checked".into();
    client.signal_step_with(runs[0], "approve", &approval).await.unwrap();
    client.reject_step(runs[1], "approve", "too much").await.unwrap();
    cluster.advance(Duration::ZERO).await;
    assert_eq!(final_state(&client, runs[0]).await, RunState::Succeeded);
    assert_eq!(final_state(&client, runs[1]).await, RunState::Failed);
}
