//! Starts a fan-out that exceeds the namespace's quota, first by schedule and then manually. It then deletes the task
//! by id, and checks that an audit search by the task's name finds the deletion.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;

use campanile_client::{AuditQuery, Client, Condition};
use campanile_model::{Millis, QueueTarget, Quota, Schedule, Target, TaskSpec};

use super::{
    NAMESPACE, QUEUE, ROUND_INTERVAL, call_with_retry, connect_with_token, count_audit_rows, count_tasks, outcome_of,
    restricted_roles, set_quota,
};
use crate::history::{AuthEvent, Event};
use crate::workload::recorder::Recorder;

const FAN_OUT_TASK: &str = "crew";
const FAN_OUT: u32 = 20;

pub(super) async fn run(nodes: &mut VecDeque<String>, stop: &AtomicBool, name: &str, key: &str, recorder: &Recorder) {
    let Some(task_count) = set_quota(nodes, stop, Quota::default()).await else { return };
    // The quota admits the task, but none of its child tasks.
    let quota = Quota { tasks: Some(task_count + 1), ..Quota::default() };
    let (Some(tasks_before), Ok(token_client)) =
        (set_quota(nodes, stop, quota).await, connect_with_token(&nodes[0], NAMESPACE, key))
    else {
        return;
    };
    let target = Target::Queue(QueueTarget::new(QUEUE));
    let spec = TaskSpec { shards: Some(FAN_OUT), ..TaskSpec::plain(vec![Schedule::Delay(Millis(1))], target) };
    let put = token_client.put_task(FAN_OUT_TASK, &spec, Condition::None).await;
    tokio::time::sleep(ROUND_INTERVAL).await;
    count_tasks(nodes, stop, quota, tasks_before, recorder).await;
    trigger_over_quota(nodes, stop, &token_client, recorder).await;
    if let Ok(task) = put
        && token_client.delete_task(&task.id.to_string(), restricted_roles::cancelling_runs()).await.is_ok()
    {
        let by = Some(format!("token:{name}"));
        let query = AuditQuery { by, to: Some(FAN_OUT_TASK.into()), ..AuditQuery::default() };
        if let Some(written) = count_audit_rows(nodes, stop, query, "delete_task").await {
            recorder.record(Event::Access(AuthEvent::AuditByName { written }));
        }
    }
    call_with_retry(nodes, stop, |client| async move {
        client.delete_task(FAN_OUT_TASK, restricted_roles::cancelling_runs()).await
    })
    .await;
}

/// Triggers the fan-out under a quota that admits the child runs but not their parent.
async fn trigger_over_quota(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    token_client: &Client,
    recorder: &Recorder,
) {
    let allowed = u64::from(FAN_OUT);
    let quota = Quota { live_runs: Some(allowed), ..Quota::default() };
    if set_quota(nodes, stop, quota).await.is_none() {
        return;
    }
    let outcome = outcome_of(token_client.trigger_task(FAN_OUT_TASK, None).await);
    let view = call_with_retry(nodes, stop, |client| async move { client.get_namespace(NAMESPACE).await }).await;
    // An earlier quota may have applied late, and replaced this one.
    if view.is_some_and(|namespace| namespace.quota == Some(quota)) {
        recorder.record(Event::Access(AuthEvent::FanOutOverQuota { runs: allowed + 1, allowed, outcome }));
    }
}
