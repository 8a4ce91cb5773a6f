//! Those in the lodge who have few rights. One may change tasks and do nothing with runs: he clears a task away with all that it has
//! piled up, and wants another one's webhooks to go elsewhere. One may change runs and read nothing. Another one works for a queue in
//! which there is nothing, and asks for what somebody else was given. One has two roles, and the second is to be deleted.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;

use campanile_client::{AuditQuery, Condition, DeleteTask, RunsOnDelete};
use campanile_model::api::{ClaimRequest, CreateToken, PutRole};
use campanile_model::{
    ExecTarget, Grant, HttpTarget, Json, QueueSettings, QueueTarget, Right, RunId, Target, TaskSpec,
};
use futures::future::join;

use super::{NAMESPACE, UNKNOWN, audited, connect, guest, insist, tried};
use crate::drive::recorder::Recorder;
use crate::history::{Access, Event, Tried, Work};

/// A task, its queue, and how many runs it has: more than are cancelled together, where those are few.
const PILE: &str = "pile";
const RUNS: u32 = 3;
const EMPTY: &str = "empty";
const SWEEPER: &str = "sweeper";
const PAGE: &str = "page";
const USHER: &str = "usher";
/// Is sent to somebody, with a header that nobody else is to see; and what that reads as.
const LETTER: &str = "letter";
const HIDDEN: &str = "whsec_***";
/// Who is given a run.
const CLERK: &str = "clerk";

/// All do what they do, if somebody answers while there is time. `visit` tells their tokens from those of others.
pub(super) async fn work(nodes: &mut VecDeque<String>, stop: &AtomicBool, visit: &str, recorder: &Recorder) {
    if let Some(run) = pile_up(nodes, stop).await {
        overhear(nodes, stop, visit, recorder).await;
        peek(nodes, stop, (visit, run), recorder).await;
        outlive(nodes, stop, visit, recorder).await;
        unseat(nodes, stop, visit, recorder).await;
        sweep(nodes, stop, visit, recorder).await;
    }
    insist(nodes, stop, |client| async move { client.delete_task(PILE, with_runs()).await.map(drop) }).await;
}

pub(super) fn with_runs() -> DeleteTask {
    DeleteTask { runs: RunsOnDelete::Cancel, ..DeleteTask::default() }
}

async fn pile_up(nodes: &mut VecDeque<String>, stop: &AtomicBool) -> Option<RunId> {
    let payload = Some(Json::from_value(&"for workers".into()));
    let spec = TaskSpec { payload, ..TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new(PILE))) };
    let piled = insist(nodes, stop, |client| {
        let spec = spec.clone();
        async move {
            client.put_queue(EMPTY, &QueueSettings::default()).await?;
            client.put_role(SWEEPER, &PutRole { rights: vec![Right::Write, Right::Exec] }).await?;
            client.put_role(PAGE, &PutRole { rights: vec![Right::Run] }).await?;
            client.put_task(PILE, &spec, Condition::None).await?;
            for _ in 1..RUNS {
                client.trigger_task(PILE, None).await?;
            }
            client.trigger_task(PILE, None).await
        }
    });
    piled.await.map(|triggered| triggered.run)
}

/// Makes a token.
pub(super) async fn hire(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    name: String,
    grant: Grant,
) -> Option<String> {
    let create = CreateToken { name, grants: vec![grant], expires_in: None };
    let created = insist(nodes, stop, |client| {
        let create = create.clone();
        async move { client.create_token(&create).await }
    });
    created.await.map(|created| created.secret)
}

/// A worker of another queue asks for the claim of the clerk again.
async fn overhear(nodes: &mut VecDeque<String>, stop: &AtomicBool, visit: &str, recorder: &Recorder) {
    let claim = |queue: &str| ClaimRequest {
        claim_id: Some(visit.to_owned()),
        ..ClaimRequest::new(CLERK, vec![queue.to_owned()])
    };
    let (own, others) = (claim(PILE), claim(EMPTY));
    let given = insist(nodes, stop, |client| {
        let own = own.clone();
        async move { client.claim(&own).await }
    });
    if given.await.is_none_or(|given| given.runs.is_empty()) {
        return;
    }
    let name = format!("{visit}-spy");
    let grant = Grant { role: "worker".into(), namespace: Some(NAMESPACE.into()), queues: vec![EMPTY.into()] };
    let Some(key) = hire(nodes, stop, name.clone(), grant).await else { return };
    let asked = recorder.now();
    let told = async { guest(&nodes[0], NAMESPACE, &key)?.claim(&others).await }.await;
    if told.is_ok_and(|told| !told.runs.is_empty()) {
        recorder.record(Event::Access(Access::Elsewhere { token: name, asked, told: Tried::Done }));
    }
}

/// Uses a token well after it has expired.
async fn outlive(nodes: &mut VecDeque<String>, stop: &AtomicBool, visit: &str, recorder: &Recorder) {
    let grants = vec![Grant { role: "viewer".into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() }];
    let create = &CreateToken { name: format!("{visit}-brief"), grants, expires_in: Some(campanile_model::Millis(1)) };
    let since = recorder.now();
    let Some(created) = insist(nodes, stop, |client| async move { client.create_token(create).await }).await else {
        return;
    };
    // Longer than the clocks of healthy nodes differ.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let accepted = async { guest(&nodes[0], NAMESPACE, &created.secret)?.whoami().await }.await.is_ok();
    recorder.record(Event::Work(Work::UsedExpired { since, accepted }));
}

/// Somebody may say which run goes first, and looks what else he is told.
async fn peek(nodes: &mut VecDeque<String>, stop: &AtomicBool, (visit, run): (&str, RunId), recorder: &Recorder) {
    let grant = Grant { role: PAGE.into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let Some(key) = hire(nodes, stop, format!("{visit}-{PAGE}"), grant).await else { return };
    let Ok(page) = guest(&nodes[0], NAMESPACE, &key) else { return };
    let (run, namespaces) = join(page.prioritize_run(run, 1), page.list_namespaces()).await;
    let shown = [run.map(|run| run.payload.is_some()), namespaces.map(|known| !known.is_empty())];
    for is_shown in shown.into_iter().flatten() {
        recorder.record(Event::Access(Access::Peeked { is_shown }));
    }
    // He pastes his token where the name of a task belongs.
    let _ = page.trigger_task(&key, None).await;
    let query = AuditQuery { to: Some(key), ..AuditQuery::default() };
    let found = insist(nodes, stop, |client| {
        let query = query.clone();
        async move { client.list_audit(&query).await }
    });
    if let Some(found) = found.await {
        recorder.record(Event::Access(Access::Peeked { is_shown: !found.items.is_empty() }));
    }
}

/// Somebody is page and usher. As long as he is, neither role goes, and the audit does not say that one did.
async fn unseat(nodes: &mut VecDeque<String>, stop: &AtomicBool, visit: &str, recorder: &Recorder) {
    let usher = &format!("{visit}-{USHER}");
    let grant = |role: &str| Grant { role: role.into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let create = &CreateToken { name: usher.clone(), grants: vec![grant(PAGE), grant(usher)], expires_in: None };
    let seated = insist(nodes, stop, |client| async move {
        client.put_role(usher, &PutRole { rights: vec![Right::Run] }).await?;
        client.create_token(create).await
    });
    if seated.await.is_some() {
        let told = tried(async { connect(&nodes[0], NAMESPACE)?.delete_role(usher).await }.await);
        let query = AuditQuery { to: Some(usher.clone()), ..AuditQuery::default() };
        let written = audited(nodes, stop, query, "delete_role").await.unwrap_or_default();
        recorder.record(Event::Access(Access::Unseated { told, written }));
    }
    insist(nodes, stop, |client| async move { client.revoke_token(usher).await }).await;
    insist(nodes, stop, |client| async move { client.delete_role(usher).await }).await;
}

/// Somebody deletes the task who may not cancel a run by itself.
async fn sweep(nodes: &mut VecDeque<String>, stop: &AtomicBool, visit: &str, recorder: &Recorder) {
    let grant = Grant { role: SWEEPER.into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let Some(key) = hire(nodes, stop, format!("{visit}-{SWEEPER}"), grant).await else { return };
    let told = tried(async { guest(&nodes[0], NAMESPACE, &key)?.delete_task(PILE, with_runs()).await }.await);
    if !matches!(&told, Tried::Refused { code } if code != "forbidden" && code != UNKNOWN) {
        recorder.record(Event::Access(Access::Passed { told }));
    }
    divert(nodes, stop, &key, recorder).await;
}

/// He has a letter go to another host, with the header that he cannot read; and then a program that sends one.
async fn divert(nodes: &mut VecDeque<String>, stop: &AtomicBool, key: &str, recorder: &Recorder) {
    let letter = |url: &str, secret: &str| {
        let headers = [("authorization".to_owned(), secret.to_owned())].into();
        TaskSpec::new(Vec::new(), Target::Http(HttpTarget { headers, ..HttpTarget::new(url) }))
    };
    let program = |url: &str, secret: &str| {
        let env = [("URL", url), ("KEY", secret)].map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        TaskSpec::new(Vec::new(), Target::Exec(ExecTarget { env, ..ExecTarget::new(vec!["/bin/send".into()]) }))
    };
    let (here, there) = ("http://10.0.9.1:1/", "http://10.0.9.2:1/");
    for (sent, diverted) in
        [(letter(here, "hush"), letter(there, HIDDEN)), (program(here, "hush"), program(there, HIDDEN))]
    {
        let put = insist(nodes, stop, |client| {
            let sent = sent.clone();
            async move { client.put_task(LETTER, &sent, Condition::None).await }
        });
        if put.await.is_some() {
            let told = async { guest(&nodes[0], NAMESPACE, key)?.put_task(LETTER, &diverted, Condition::None).await };
            let told = tried(told.await);
            recorder.record(Event::Access(Access::Diverted { told }));
        }
    }
    insist(nodes, stop, |client| async move { client.delete_task(LETTER, with_runs()).await }).await;
}
