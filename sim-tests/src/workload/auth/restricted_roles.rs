//! Probes tokens with few permissions:
//!
//! - a token that may only write tasks deletes a task with its runs, and tries to send another task's secret to a new
//!   host;
//! - a token that may only change runs tries to read data;
//! - a worker token for an empty queue repeats another worker's claim;
//! - an expired token is used;
//! - a role is deleted while a token holds it as its second role.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;

use campanile_client::{AuditQuery, Condition, DeleteTask, RunsOnDelete};
use campanile_model::api::{ClaimRequest, CreateToken, RoleBody};
use campanile_model::{
    ExecTarget, Grant, HttpTarget, Json, QueueSettings, QueueTarget, Right, RunId, Target, TaskSpec,
};
use futures::future::join;

use super::{NAMESPACE, UNAUTHENTICATED, call_with_retry, connect, connect_with_token, count_audit_rows, outcome_of};
use crate::history::{AuthEvent, AuthOutcome, Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// A task and its queue. Its `BACKLOG_RUNS` runs exceed one cancellation batch when that bound is small.
const BACKLOG: &str = "pile";
const BACKLOG_RUNS: u32 = 3;
const EMPTY_QUEUE: &str = "empty";
const WRITE_ROLE: &str = "sweeper";
const RUN_ROLE: &str = "page";
const SECOND_ROLE: &str = "usher";
/// A task with a secret header or variable, which the API shows as `REDACTED`.
const TASK_WITH_SECRET: &str = "letter";
const REDACTED: &str = "whsec_***";
/// The worker whose claim another token repeats.
const WORKER: &str = "clerk";

/// Runs every probe, unless `stop` is set first. `round` makes the token names unique.
pub(super) async fn run(nodes: &mut VecDeque<String>, stop: &AtomicBool, round: &str, recorder: &Recorder) {
    if let Some(run) = create_backlog(nodes, stop).await {
        probe_foreign_claim(nodes, stop, round, recorder).await;
        probe_read_leaks(nodes, stop, round, run, recorder).await;
        probe_expired_token(nodes, stop, round, recorder).await;
        probe_role_in_use(nodes, stop, round, recorder).await;
        probe_delete_with_runs(nodes, stop, round, recorder).await;
    }
    call_with_retry(
        nodes,
        stop,
        |client| async move { client.delete_task(BACKLOG, cancelling_runs()).await.map(drop) },
    )
    .await;
}

pub(super) fn cancelling_runs() -> DeleteTask {
    DeleteTask { runs: RunsOnDelete::Cancel, ..DeleteTask::default() }
}

async fn create_backlog(nodes: &mut VecDeque<String>, stop: &AtomicBool) -> Option<RunId> {
    let payload = Some(Json::from_value(&"for workers".into()));
    let spec = TaskSpec { payload, ..TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new(BACKLOG))) };
    let triggered = call_with_retry(nodes, stop, |client| {
        let spec = spec.clone();
        async move {
            client.put_queue(EMPTY_QUEUE, &QueueSettings::default()).await?;
            client.put_role(WRITE_ROLE, &RoleBody::new(vec![Right::Write, Right::Exec])).await?;
            client.put_role(RUN_ROLE, &RoleBody::new(vec![Right::Run])).await?;
            client.put_task(BACKLOG, &spec, Condition::None).await?;
            for _ in 1..BACKLOG_RUNS {
                client.trigger_task(BACKLOG, None).await?;
            }
            client.trigger_task(BACKLOG, None).await
        }
    });
    triggered.await.map(|triggered| triggered.run)
}

/// Creates a token with one grant, and returns its secret.
pub(super) async fn create_token(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    name: String,
    grant: Grant,
) -> Option<String> {
    let create = CreateToken { name, grants: vec![grant], expires_in: None };
    let created = call_with_retry(nodes, stop, |client| {
        let create = create.clone();
        async move { client.create_token(&create).await }
    });
    created.await.map(|created| created.secret)
}

/// Repeats a worker's claim id with a token for another queue, which must not get that claim's runs.
async fn probe_foreign_claim(nodes: &mut VecDeque<String>, stop: &AtomicBool, round: &str, recorder: &Recorder) {
    let claim = |queue: &str| ClaimRequest {
        claim_id: Some(round.to_owned()),
        ..ClaimRequest::new(WORKER, vec![queue.to_owned()])
    };
    let own = claim(BACKLOG);
    let others = claim(EMPTY_QUEUE);
    let claimed = call_with_retry(nodes, stop, |client| {
        let own = own.clone();
        async move { client.claim(&own).await }
    });
    if claimed.await.is_none_or(|claimed| claimed.runs.is_empty()) {
        return;
    }
    let name = format!("{round}-spy");
    let grant = Grant { role: "worker".into(), namespace: Some(NAMESPACE.into()), queues: vec![EMPTY_QUEUE.into()] };
    let Some(key) = create_token(nodes, stop, name.clone(), grant).await else { return };
    let sent_at = recorder.now();
    let response = async { connect_with_token(&nodes[0], NAMESPACE, &key)?.claim(&others).await }.await;
    if response.is_ok_and(|response| !response.runs.is_empty()) {
        recorder.record(Event::Access(AuthEvent::UsedOutOfScope { token: name, sent_at, outcome: AuthOutcome::Done }));
    }
}

/// Uses a token well after it has expired.
async fn probe_expired_token(nodes: &mut VecDeque<String>, stop: &AtomicBool, round: &str, recorder: &Recorder) {
    let grants = vec![Grant { role: "viewer".into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() }];
    let create = &CreateToken { name: format!("{round}-brief"), grants, expires_in: Some(campanile_model::Millis(1)) };
    let since = recorder.now();
    let Some(created) = call_with_retry(nodes, stop, |client| async move { client.create_token(create).await }).await
    else {
        return;
    };
    // Longer than the clocks of healthy nodes differ.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let accepted = async { connect_with_token(&nodes[0], NAMESPACE, &created.secret)?.whoami().await }.await.is_ok();
    recorder.record(Event::Work(WorkEvent::UsedExpired { since, accepted }));
}

/// Changes a run's priority with a token that may not read, and records whether any response reveals data.
async fn probe_read_leaks(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    round: &str,
    run: RunId,
    recorder: &Recorder,
) {
    let grant = Grant { role: RUN_ROLE.into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let Some(key) = create_token(nodes, stop, format!("{round}-{RUN_ROLE}"), grant).await else { return };
    let Ok(token_client) = connect_with_token(&nodes[0], NAMESPACE, &key) else { return };
    let (run, namespaces) = join(token_client.prioritize_run(run, 1), token_client.list_namespaces()).await;
    let shown = [run.map(|run| run.payload.is_some()), namespaces.map(|namespaces| !namespaces.is_empty())];
    for is_shown in shown.into_iter().flatten() {
        recorder.record(Event::Access(AuthEvent::LeakProbe { is_shown }));
    }
    // Pastes the token in place of a task name. The audit log must not store it.
    let _ = token_client.trigger_task(&key, None).await;
    let query = AuditQuery { to: Some(key), ..AuditQuery::default() };
    let found = call_with_retry(nodes, stop, |client| {
        let query = query.clone();
        async move { client.list_audit(&query).await }
    });
    if let Some(found) = found.await {
        recorder.record(Event::Access(AuthEvent::LeakProbe { is_shown: !found.items.is_empty() }));
    }
}

/// Tries to delete the second of a token's two roles. That must fail, and the audit log must not record a deletion.
async fn probe_role_in_use(nodes: &mut VecDeque<String>, stop: &AtomicBool, round: &str, recorder: &Recorder) {
    let second_role = &format!("{round}-{SECOND_ROLE}");
    let grant = |role: &str| Grant { role: role.into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let create =
        &CreateToken { name: second_role.clone(), grants: vec![grant(RUN_ROLE), grant(second_role)], expires_in: None };
    let created = call_with_retry(nodes, stop, |client| async move {
        client.put_role(second_role, &RoleBody::new(vec![Right::Run])).await?;
        client.create_token(create).await
    });
    if created.await.is_some() {
        let outcome = outcome_of(async { connect(&nodes[0], NAMESPACE)?.delete_role(second_role).await }.await);
        let query = AuditQuery { to: Some(second_role.clone()), ..AuditQuery::default() };
        let written = count_audit_rows(nodes, stop, query, "delete_role").await.unwrap_or_default();
        recorder.record(Event::Access(AuthEvent::DeleteRoleInUse { outcome, written }));
    }
    call_with_retry(nodes, stop, |client| async move { client.revoke_token(second_role).await }).await;
    call_with_retry(nodes, stop, |client| async move { client.delete_role(second_role).await }).await;
}

/// Deletes the task and its runs with a token that may not cancel a single run.
async fn probe_delete_with_runs(nodes: &mut VecDeque<String>, stop: &AtomicBool, round: &str, recorder: &Recorder) {
    let grant = Grant { role: WRITE_ROLE.into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let Some(key) = create_token(nodes, stop, format!("{round}-{WRITE_ROLE}"), grant).await else { return };
    let outcome = outcome_of(
        async { connect_with_token(&nodes[0], NAMESPACE, &key)?.delete_task(BACKLOG, cancelling_runs()).await }.await,
    );
    if !matches!(&outcome, AuthOutcome::Refused { code } if code != "forbidden" && code != UNAUTHENTICATED) {
        recorder.record(Event::Access(AuthEvent::Permitted { outcome }));
    }
    probe_secret_redirect(nodes, stop, &key, recorder).await;
}

/// Tries to point a webhook, and then a command, at another host while keeping a secret that the token cannot read.
async fn probe_secret_redirect(nodes: &mut VecDeque<String>, stop: &AtomicBool, key: &str, recorder: &Recorder) {
    let webhook = |url: &str, secret: &str| {
        let headers = [("authorization".to_owned(), secret.to_owned())].into();
        TaskSpec::plain(Vec::new(), Target::Http(HttpTarget { headers, ..HttpTarget::new(url) }))
    };
    let program = |url: &str, secret: &str| {
        let env = [("URL", url), ("KEY", secret)].map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        TaskSpec::plain(Vec::new(), Target::Exec(ExecTarget { env, ..ExecTarget::new(vec!["/bin/send".into()]) }))
    };
    let original_url = "http://10.0.9.1:1/";
    let other_url = "http://10.0.9.2:1/";
    for (original, redirected) in [
        (webhook(original_url, "hush"), webhook(other_url, REDACTED)),
        (program(original_url, "hush"), program(other_url, REDACTED)),
    ] {
        let put = call_with_retry(nodes, stop, |client| {
            let original = original.clone();
            async move { client.put_task(TASK_WITH_SECRET, &original, Condition::None).await }
        });
        if put.await.is_some() {
            let outcome = async {
                connect_with_token(&nodes[0], NAMESPACE, key)?
                    .put_task(TASK_WITH_SECRET, &redirected, Condition::None)
                    .await
            };
            let outcome = outcome_of(outcome.await);
            recorder.record(Event::Access(AuthEvent::SecretRedirect { outcome }));
        }
    }
    call_with_retry(nodes, stop, |client| async move { client.delete_task(TASK_WITH_SECRET, cancelling_runs()).await })
        .await;
}
