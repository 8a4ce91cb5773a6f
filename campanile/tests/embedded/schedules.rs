//! Tests schedules on in-process clusters with a manual clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use campanile::client::{Condition, EventQuery, NamedTask};
use campanile::model::api::ClaimRequest;
use campanile::model::{
    Broadcast, HandlerTarget, Json, Millis, QueueTarget, RunState, Schedule, Target, TaskSpec, Timestamp,
};
use campanile::testing::{self, BEGINNING};
use campanile::{HandlerContext, HandlerError};

const HOUR: Duration = Duration::from_secs(3600);

fn handler_task(handler: &str, schedule: Schedule) -> TaskSpec {
    TaskSpec::new(vec![schedule], Target::Handler(HandlerTarget::new(handler)))
}

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn hourly_task_fires_24_times_a_day() {
    let mut cluster = testing::cluster(3).await;
    cluster.handler("tick", |context, ()| async move { Ok(context.scheduled_at) });
    let hourly = handler_task("tick", Schedule::Every(Millis::from_secs(3600)));
    cluster.client().put_task("hourly", &hourly, Condition::None).await.unwrap();

    let fired = cluster.advance(24 * HOUR).await;
    let hours: Vec<Timestamp> = (1..=24).map(|hour| BEGINNING.saturating_add(Millis::from_secs(hour * 3600))).collect();
    assert_eq!(fired.iter().map(|run| run.scheduled_at).collect::<Vec<_>>(), hours);
    for run in &fired {
        assert_eq!((run.state, run.fired_at, run.attempt), (RunState::Succeeded, run.scheduled_at, 1));
        assert_eq!(run.output, Some(Json::from_value(&run.scheduled_at.to_string().into())));
    }
    assert!(cluster.advance(HOUR / 2).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn advance_returns_runs_of_all_namespaces() {
    let mut cluster = testing::cluster(1).await;
    cluster.handler("tick", |_, ()| async { Ok(()) });
    let client = cluster.client();
    client.create_namespace("other").await.unwrap();
    for client in [client.with_namespace("other"), client] {
        let hourly = handler_task("tick", Schedule::Every(Millis::from_secs(3600)));
        client.put_task(client.namespace(), &hourly, Condition::None).await.unwrap();
    }
    let fired = cluster.advance(HOUR).await;
    let mut tasks: Vec<_> = fired.iter().filter_map(|run| run.task.as_deref()).collect();
    tasks.sort_unstable();
    assert_eq!(tasks, ["default", "other"], "{fired:?}");
    assert!(fired.iter().all(|run| run.state == RunState::Succeeded), "{fired:?}");
}

#[tokio::test]
async fn a_handler_is_called_without_a_cluster() {
    async fn wait_for_cancel(mut context: HandlerContext, (): ()) -> Result<String, HandlerError> {
        context.cancelled().await;
        Ok(context.task)
    }
    let attempt = testing::attempt("patient");
    assert!(!attempt.context.is_cancelled());
    let (ended, ()) = tokio::join!(wait_for_cancel(attempt.context.clone(), ()), async { attempt.cancel() });
    assert_eq!((ended.as_deref(), attempt.context.is_cancelled()), (Ok("patient"), true));
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcast_runs_on_every_node() {
    let mut cluster = testing::cluster(3).await;
    let calls = Arc::new(AtomicU32::new(0));
    let counter = calls.clone();
    cluster.handler("flush", move |_, ()| {
        counter.fetch_add(1, Ordering::Relaxed);
        async { Ok(()) }
    });
    let hourly = handler_task("flush", Schedule::Every(Millis::from_secs(3600)));
    let flush = TaskSpec { broadcast: Some(Broadcast::default()), ..hourly };
    cluster.client().put_task("flush", &flush, Condition::None).await.unwrap();
    for expected in [3, 6] {
        let fired = cluster.advance(HOUR).await;
        let parents: Vec<RunState> = fired.iter().filter(|run| run.parts.is_some()).map(|run| run.state).collect();
        assert_eq!((parents, calls.load(Ordering::Relaxed)), (vec![RunState::Succeeded], expected), "{fired:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cron_time_in_a_dst_gap_fires_at_the_end_of_the_gap() {
    let mut cluster = testing::cluster(1).await;
    cluster.handler("nightly", |_, ()| async { Ok(()) });
    let nightly =
        Schedule::Cron { expression: "30 2 * * *".into(), time_zone: "Europe/Berlin".into(), dst: Default::default() };
    assert!(cluster.set(at("2026-03-28T12:00:00Z")).await.is_empty());
    cluster.client().put_task("nightly", &handler_task("nightly", nightly), Condition::None).await.unwrap();
    let fired = cluster.set(at("2026-03-30T12:00:00Z")).await;
    let due: Vec<_> = fired.iter().map(|run| run.scheduled_at).collect();
    assert_eq!(due, [at("2026-03-29T03:00:00+02:00"), at("2026-03-30T02:30:00+02:00")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_errors_and_panics_are_retried_with_backoff() {
    let mut cluster = testing::cluster(3).await;
    let calls = AtomicU32::new(0);
    cluster.handler("moody", move |context, ()| {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        async move {
            match call {
                0 => Err(HandlerError::Failed("not yet".into())),
                1 => panic!("attempt {}", context.attempt),
                _ => Ok(context.attempt),
            }
        }
    });
    let mut once = handler_task("moody", Schedule::Delay(Millis::from_secs(60)));
    once.retry.jitter = Default::default();
    cluster.client().put_task("once", &once, Condition::None).await.unwrap();

    let fired = cluster.advance(Duration::from_secs(60)).await;
    assert_eq!((fired.len(), fired[0].state, fired[0].attempt), (1, RunState::Retrying, 1));
    // The retries come after one second, and two seconds after that.
    assert!(cluster.advance(Duration::from_secs(3)).await.is_empty());
    let run = cluster.client().get_run(fired[0].id).await.unwrap();
    assert_eq!((run.state, run.attempt), (RunState::Succeeded, 3), "{run:?}");
    let panicked = &run.attempts[1].error;
    assert!(panicked.contains("attempt 2"), "{panicked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_write_is_visible_on_every_node() {
    let cluster = testing::cluster(3).await;
    let spec = TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new("mail")));
    let task = NamedTask { name: Some("letter".into()), state: None, decided_until: None, spec };
    // Whichever node leads, most of these requests go to followers.
    for round in 0..30 {
        let name = format!("n{round}");
        let node = |number: usize| cluster.nodes()[(round + number) % 3].client().with_namespace(&name);
        node(0).create_namespace(&name).await.unwrap();
        node(1).create_batch(std::slice::from_ref(&task), None).await.unwrap();
        let query = EventQuery { task: Some("letter".into()), ..EventQuery::default() };
        node(2).run_events(&query, Millis(0)).await.unwrap();
        let run = node(0).trigger_task("letter", None).await.unwrap().run;
        let claimed = node(2).claim(&ClaimRequest::new("w", vec!["mail".into()])).await.unwrap().runs;
        assert_eq!(claimed.iter().map(|claimed| claimed.run).collect::<Vec<_>>(), [run], "round {round}");
    }
}
