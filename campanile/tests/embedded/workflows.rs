//! Tests workflows whose steps are handlers, on an in-process cluster with a manual clock.

use std::time::Duration;

use campanile::client::Condition;
use campanile::model::api::{RetryFrom, RetryRequest};
use campanile::model::{
    HandlerTarget, Json, Millis, RunId, RunState, Signal, Step, StepState, Target, TaskSpec, Workflow,
};
use campanile::testing::{self, Cluster};
use campanile::{HandlerContext, HandlerError};
use serde_json::json;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn handler(name: &str) -> Step {
    Step::target(Target::Handler(HandlerTarget::new(name)))
}

async fn start(cluster: &mut Cluster, workflow: Workflow) -> RunId {
    let mut spec = TaskSpec::new(Vec::new(), Target::Workflow(Box::new(workflow)));
    spec.payload = Some(Json::from_value(&json!({"numbers": [1, 2, 3]})));
    cluster.client().put_task("flow", &spec, Condition::None).await.unwrap();
    let run = cluster.client().trigger_task("flow", None).await.unwrap().run;
    cluster.advance(Duration::ZERO).await;
    run
}

async fn states(cluster: &Cluster, run: RunId) -> Vec<StepState> {
    cluster.client().all_steps(run, None).await.unwrap().iter().map(|step| step.state).collect()
}

async fn describe(context: HandlerContext, number: u32) -> Result<String, HandlerError> {
    let step = context.workflow.ok_or("not a step")?;
    Ok(format!("{}/{}/{}: {number}", step.task, step.step, step.item.unwrap_or_default()))
}

#[tokio::test]
async fn step_handler_can_be_called_without_a_cluster() {
    assert_eq!(describe(testing::step_attempt("flow", "map").context, 4).await.unwrap(), "flow/map/0: 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn outputs_outlast_an_approval_of_three_days() {
    let mut cluster = testing::cluster(3).await;
    cluster.handler("describe", describe);
    let mut workflow = Workflow::default()
        .step("map", handler("describe").for_each("payload.numbers", Some(2)).with(json!("item * 10")))
        .step("approve", Step::signal(Signal::default()).needs(["map"]))
        .step("rest", Step::sleep(Millis::from_hours(1)).needs(["approve"]));
    workflow.output = Some(Json::from_value(&json!(["steps.map.output[2]", "steps.approve.output"])));
    let run = start(&mut cluster, workflow).await;

    cluster.advance(3 * DAY).await;
    assert_eq!(states(&cluster, run).await, [StepState::Succeeded, StepState::Running, StepState::Waiting]);
    cluster.client().signal_step(run, "approve", Some(Json::from_value(&json!("yes")))).await.unwrap();
    let signalled_at = cluster.now();
    cluster.advance(DAY).await;

    let run = cluster.client().get_run(run).await.unwrap();
    assert_eq!(
        (run.state, run.finished_at),
        (RunState::Succeeded, Some(signalled_at.saturating_add(Millis::from_hours(1))))
    );
    assert_eq!(run.output.unwrap().as_str(), r#"["flow/map/2: 30","yes"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_repeats_only_the_item_that_failed() {
    let mut cluster = testing::cluster(1).await;
    cluster.handler("odd", |_, number: u32| async move {
        if number % 2 == 1 { Ok(number) } else { Err(HandlerError::Refused("even".into())) }
    });
    let workflow =
        Workflow::default().step("map", handler("odd").for_each("payload.numbers", None).with(json!("item")));
    let first = start(&mut cluster, workflow).await;
    let error = cluster.client().get_run(first).await.unwrap().attempts.remove(0).error;
    assert_eq!(error, r#"step "map" failed: item 1 failed: even"#);

    cluster.handler("odd", |_, number: u32| async move { Ok(-i64::from(number)) });
    let retry = RetryRequest { from: Some(RetryFrom::Failed), ..RetryRequest::default() };
    let second = cluster.client().retry_run(first, &retry, None).await.unwrap().run;
    let runs = cluster.advance(Duration::ZERO).await;

    let items: Vec<_> = runs.iter().filter_map(|run| run.workflow.as_ref()?.item).collect();
    assert_eq!(items, [1]);
    let map = cluster.client().all_steps(second, None).await.unwrap().remove(0);
    assert_eq!(map.output.unwrap().as_str(), "[1,-2,3]");
}
