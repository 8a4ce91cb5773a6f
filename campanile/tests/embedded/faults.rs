//! Tests the faults of `testing::Cluster`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile::client::Condition;
use campanile::model::{Delivery, HandlerTarget, RunState, Schedule, Target, TaskSpec};
use campanile::{App, HandlerContext, testing};

use crate::support::with_timeout;

const HOUR: Duration = Duration::from_secs(3600);

fn spec(handler: &str) -> TaskSpec {
    TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new(handler)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_result_calls_a_handler_again_unless_it_is_at_most_once() {
    let mut cluster = testing::cluster(1).await;
    for (delivery, calls, is_success) in [(Delivery::AtLeastOnce, 2, true), (Delivery::AtMostOnce, 1, false)] {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = seen.clone();
        cluster.handler("charge", move |context: HandlerContext, ()| {
            sink.lock().unwrap().push(context.occurrence);
            async { Ok(()) }
        });
        cluster.client().put_task("charge", &TaskSpec { delivery, ..spec("charge") }, Condition::None).await.unwrap();
        cluster.lose_next_result();
        let job = cluster.client().trigger_task("charge", None).await.unwrap();
        let runs = cluster.advance(HOUR).await;
        assert_eq!(*seen.lock().unwrap(), vec![job.occurrence_id; calls]);
        assert_eq!(runs[0].state == RunState::Succeeded, is_success);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_loses_one_result_and_outlives_its_node() {
    let mut cluster = testing::cluster(3).await;
    let mut app = App::new("shop", cluster.client());
    let charge = app.task("charge").handler(async |job, ()| Ok(job.attempt()));
    let _worker = app.start().await.unwrap();
    cluster.lose_next_result();
    let run = charge.enqueue(&()).await.unwrap();
    cluster.advance(HOUR).await;
    assert_eq!(with_timeout(run.result()).await.unwrap(), 2);
    cluster.kill(1).await;
    assert_eq!(with_timeout(charge.enqueue(&()).await.unwrap().result()).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_dies_with_its_node_and_runs_again() {
    let mut cluster = testing::cluster(1).await;
    let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
    cluster.handler("long", move |context: HandlerContext, ()| {
        let (alive, has_died) = tokio::sync::oneshot::channel::<()>();
        sender.send(has_died).unwrap();
        async move {
            let _alive = alive;
            if context.attempt == 1 { std::future::pending().await } else { Ok(()) }
        }
    });
    cluster.client().put_task("long", &spec("long"), Condition::None).await.unwrap();
    cluster.client().trigger_task("long", None).await.unwrap();
    let has_died = with_timeout(started.recv()).await.unwrap();
    cluster.restart(1).await;
    with_timeout(has_died).await.unwrap_err();
    let runs = cluster.advance(HOUR).await;
    assert_eq!((runs[0].state, runs[0].attempt), (RunState::Succeeded, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_fires_while_a_majority_runs() {
    let mut cluster = testing::cluster(3).await;
    cluster.handler("tick", async |_, ()| Ok(()));
    let hourly = TaskSpec { schedules: vec![Schedule::Every(HOUR.into())], ..spec("tick") };
    cluster.client().put_task("tick", &hourly, Condition::None).await.unwrap();
    let first = cluster.leader().unwrap();
    cluster.kill(first).await;
    assert_eq!(cluster.advance(2 * HOUR).await.len(), 2);
    cluster.kill(cluster.leader().unwrap()).await;
    assert_eq!((cluster.advance(HOUR).await.len(), cluster.leader()), (0, None));
    cluster.restart(first).await;
    let runs = cluster.advance(HOUR).await;
    assert_eq!(runs.iter().map(|run| run.state).collect::<Vec<_>>(), [RunState::Succeeded; 2]);
}
