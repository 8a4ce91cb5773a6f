//! Tests durable functions as handlers of a node, and as tasks of an app. `tests/conformance` tests their rules.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile::client::{Condition, StepQuery};
use campanile::model::{Durable, HandlerTarget, RunId, RunState, Target, TaskSpec};
use campanile::testing::{self, Cluster};
use campanile::{App, HandlerContext, HandlerError, JobError, Step, Wait};

use crate::support::{until, with_timeout};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

async fn define(cluster: &Cluster, name: &str, durable: Option<Durable>) {
    let spec = TaskSpec { durable, ..TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new(name))) };
    cluster.client().put_task(name, &spec, Condition::None).await.unwrap();
}

/// Returns the name and the state of each step.
async fn stored(cluster: &Cluster, run: RunId) -> Vec<String> {
    let page = cluster.client().list_steps(run, &StepQuery::default()).await.unwrap();
    page.items.iter().map(|step| format!("{} {}", step.step, step.state.as_str())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_sleeps_waits_calls_and_outlives_a_kill() {
    let mut cluster = testing::cluster(1).await;
    let keys = Arc::new(Mutex::new(Vec::new()));
    let sink = keys.clone();
    cluster.handler("ship", async |_, order: u32| Ok(order + 1));
    cluster.durable_handler("fulfil", &[], move |context: HandlerContext, ()| {
        let sink = sink.clone();
        async move {
            let steps = context.steps();
            let is_first = context.attempt == 1;
            let charge = |amount: u32, key: String| async move {
                sink.lock().unwrap().push(key);
                if is_first { std::future::pending().await } else { Ok::<_, HandlerError>(amount * 2) }
            };
            let paid = steps.run("charge", 5, charge).await?;
            steps.sleep("rest", 30 * DAY).await;
            let order: u32 = steps.wait("approve", Wait::new().prompt("Ship it?")).await?;
            Ok([paid, steps.call("parcel", "ship", order).await?])
        }
    });
    define(&cluster, "ship", None).await;
    define(&cluster, "fulfil", Some(Durable::calling(["ship"]))).await;
    let run = cluster.client().trigger_task("fulfil", None).await.unwrap().run;
    until(async || keys.lock().unwrap().len() == 1).await;
    cluster.restart(1).await;

    cluster.advance(29 * DAY).await;
    assert_eq!(stored(&cluster, run).await, ["charge succeeded", "rest running"]);
    cluster.advance(2 * DAY).await;
    assert_eq!(stored(&cluster, run).await, ["charge succeeded", "rest succeeded", "approve running"]);
    cluster.client().signal_step(run, "approve", Some("7".parse().unwrap())).await.unwrap();
    cluster.advance(HOUR).await;

    let ended = cluster.client().get_run(run).await.unwrap();
    assert_eq!((ended.state, ended.attempt, ended.output), (RunState::Succeeded, 2, Some("[10,8]".parse().unwrap())));
    let keys = keys.lock().unwrap();
    assert_eq!(*keys, vec![keys[0].clone(); 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_fails_the_attempt_and_a_failed_step_that_escapes_fails_the_run() {
    let mut cluster = testing::cluster(1).await;
    cluster.durable_handler("pay", &[], async |context: HandlerContext, ()| {
        let attempt = context.attempt;
        let charge = move |(), _| async move {
            assert!(attempt > 1, "asked to panic");
            Err::<u32, _>(HandlerError::Refused("no funds".into()))
        };
        Ok(context.steps().run("charge", (), charge).await?)
    });
    define(&cluster, "pay", Some(Durable::default())).await;
    let run = cluster.client().trigger_task("pay", None).await.unwrap().run;
    cluster.advance(HOUR).await;
    let ended = cluster.client().get_run(run).await.unwrap();
    let errors: Vec<&str> = ended.attempts.iter().map(|attempt| attempt.error.as_str()).collect();
    assert_eq!(errors, [r#"step "charge": the handler panicked: asked to panic"#, r#"step "charge" failed: no funds"#]);
    assert_eq!(ended.state, RunState::Failed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_calls_typed_tasks_and_its_middleware_cannot_catch_a_wait() {
    let cluster = testing::cluster(1).await;
    let mut app = App::new("shop", cluster.client());
    app.around_job(async |job, next| Ok(next.run(job).await.unwrap_or_default()));
    let double = app.task("double").handler(async |_, number: u32| Ok(number * 2));
    let sum = app.task("sum").durable(&["double"]).handler(move |job, number: u32| {
        let double = double.clone();
        async move {
            let first = job.steps().call_task("first", &double, &number).await?;
            let add = Step::run("add", first, async |number, _key| Ok::<_, JobError>(number + 1));
            Ok(job.steps().all([double.step("second", &first), add]).await?)
        }
    });
    let _worker = app.start().await.unwrap();
    let run = sum.enqueue(&5).await.unwrap();
    assert_eq!(with_timeout(run.result()).await.unwrap(), [20, 11]);
}
