//! The porter of a guarded cluster: he gives out tokens, takes them back, and has somebody try all of them at whichever node, whatever
//! is broken meanwhile. What his guests may set is a queue in a namespace of their own.

mod fanout_quota;
mod recreated_namespace;
mod restricted_roles;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{
    AuditQuery, Client, Condition, DeleteTask, Error, ErrorKind, EventQuery, NamedTask, RunQuery, RunsOnDelete,
};
use campanile_model::api::{CreateToken, NamespaceView, PutNamespace, PutSecret, Triggered};
use campanile_model::{
    AttemptResult, Dedup, DedupMode, Grant, HttpTarget, Json, Level, Millis, NetworkRules, QueueSettings, QueueTarget,
    Quota, Retry, RunState, Target, TaskSpec,
};
use campanile_seam::knob;
use futures::future::{join, join_all};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::clients::{REQUEST_TIMEOUT, connect};
use super::recorder::Recorder;
use crate::history::{AuthEvent, AuthOutcome, Event};

pub const NAMESPACE: &str = "lodge";
/// Of somebody else, as far as the guests are told.
const OTHER_NAMESPACE: &str = "default";
const QUEUE: &str = "visitors";
/// What everybody on a simulated machine is known by; nodes have what it comes to in their files.
pub const MASTER_KEY: &str = "cmp_master_simulated-known-to-everybody-who-reads-this";
/// Shown by those for whom the desk vouches as one of its visitors (JWT).
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.eyJpc3MiOiJkZXNrIiwiYXVkIjoic2ltIiwic3ViIjoicGFzcyIsImV4cCI6NDEwMjQ0NDgwMCwiZ3JvdXBz\
IjpbInZpc2l0b3JzIl19.isGdFoT6TBPBGLPYrjd8FhChX42_R3kW5Ica_vMjhI3Wc69ifNkUuXqASza2C2HcpT9PeqtpzSXQJSAI1Pw7AA";
/// By which nodes know what the desk has signed.
pub const ISSUER_KEYS: &str =
    r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "-zI3UeYom4ar71ZuXqWHiupUJDUrdDjDV3n8GQOTXEM"}]}"#;
/// The namespace may have so many tasks, payloads of so many bytes, and so many requests a second.
const TASK_QUOTA: u64 = 2;
const PAYLOAD_QUOTA: u32 = 64;
const REQUEST_QUOTA: u32 = 4;
/// A guest in a hurry has so many requests under way.
const CONCURRENT_REQUESTS: u32 = 8;
/// So many writes take a while where an entry has no more bytes than this.
const BURST_WRITES: usize = 192;
const SMALL_ENTRY_BYTES: usize = 512;
/// By then they are on their way.
const BURST_HEAD_START: Duration = Duration::from_millis(20);
/// For so long he follows what happens.
const EVENT_WAIT: Millis = Millis(300);
/// Goes where it may not, and how often somebody looks what became of it.
const DENIED_WEBHOOK_TASK: &str = "outing";
/// Waits in a queue from which nobody takes anything.
const REPLACE_TASK: &str = "note";
const MAX_POLLS: u32 = 10;
const ROUND_INTERVAL: Duration = Duration::from_millis(700);
/// After a node that cannot tell.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// What the secrets of the lodge begin with.
pub const SECRET_PREFIX: &str = "told-to-nobody-";
/// What somebody is told whom a node does not know.
const UNAUTHENTICATED: &str = "unauthenticated";
/// Tries after a token was taken back, the first of them at once.
const TRIES_AFTER_REVOKE: u32 = 4;

/// What a guest has done, as he was told: how often he has set a queue, and how often he does not know.
struct TokenUsage {
    name: String,
    done: u32,
    unknown: u32,
}

/// Lives until he is to stop, and leaves nothing behind.
pub async fn run(mut nodes: VecDeque<String>, stop: Arc<AtomicBool>, mut rng: SmallRng, recorder: Recorder) {
    let (mut number, mut first) = (0, None);
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let name = format!("guest-{number}");
        if let Some(key) = create_operator_token(&mut nodes, &stop, &name).await {
            let reuses_name = number % 2 == 0;
            run_round(&mut nodes, &stop, (&name, &key), reuses_name, &mut first, &mut rng, &recorder).await;
            if !reuses_name {
                recreated_namespace::run(&mut nodes, &stop, &name, &recorder).await;
            }
        }
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
    // He may have been told so amid a visit: runs in queues from which nobody takes anything would wait for ever.
    let never_stop = AtomicBool::new(false);
    call_with_retry(&mut nodes, &never_stop, |client| async move { client.delete_namespace(NAMESPACE, true).await })
        .await;
}

/// Makes a token for the namespace, if somebody answers while there is time.
async fn create_operator_token(nodes: &mut VecDeque<String>, stop: &AtomicBool, name: &str) -> Option<String> {
    let grant = Grant { role: "operator".into(), namespace: Some(NAMESPACE.into()), queues: Vec::new() };
    let create = CreateToken { name: name.to_owned(), grants: vec![grant], expires_in: None };
    call_with_retry(nodes, stop, |client| async move { client.create_namespace(NAMESPACE).await }).await?;
    let created = call_with_retry(nodes, stop, |client| {
        let create = create.clone();
        async move { client.create_token(&create).await }
    });
    created.await.map(|created| created.secret)
}

/// If he `is_followed`, another guest has his name as soon as he has gone.
async fn run_round(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    (name, key): (&str, &str),
    reuses_name: bool,
    first: &mut Option<TokenUsage>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) {
    let (mut done, mut unknown) = (0, 0);
    for _ in 0..rng.random_range(1..4) {
        match put_queue_at_random_node(nodes, key, NAMESPACE, rng).await {
            AuthOutcome::Done => done += 1,
            AuthOutcome::Refused { code } => report_if_unauthenticated(code, recorder),
            AuthOutcome::Unknown => unknown += 1,
        }
        // Whatever becomes of it: nobody is told what it is.
        let value = format!("{SECRET_PREFIX}{:x}", rng.random::<u64>());
        let secret = PutSecret { value, keep_old: Some(Millis::from_secs(5)) };
        let put = |client: Client| async move { client.put_secret(QUEUE, &secret).await };
        if let Ok(client) = connect(&nodes[0], NAMESPACE) {
            let _ = put(client).await;
        }
        let (sent_at, outcome) = (recorder.now(), put_queue_at_random_node(nodes, key, OTHER_NAMESPACE, rng).await);
        recorder.record(Event::Access(AuthEvent::UsedOutOfScope { token: name.to_owned(), sent_at, outcome }));
    }
    let (sent_at, outcome) = (recorder.now(), put_queue_at_random_node(nodes, JWT, OTHER_NAMESPACE, rng).await);
    recorder.record(Event::Access(AuthEvent::UsedOutOfScope { token: "pass".into(), sent_at, outcome }));
    recorder.record(Event::Access(AuthEvent::Permitted {
        outcome: put_queue_at_random_node(nodes, JWT, NAMESPACE, rng).await,
    }));
    probe_denied_network(nodes, stop, recorder).await;
    probe_network_override(nodes, key, recorder).await;
    restricted_roles::run(nodes, stop, name, recorder).await;
    saturate_reads(nodes, key).await;
    probe_write_fairness(nodes, recorder).await;
    probe_caller_rate_limit(nodes, key, recorder).await;
    probe_namespace_rate_limit(nodes, stop, recorder).await;
    probe_task_quota(nodes, stop, recorder).await;
    probe_replace_at_quota(nodes, stop, name, recorder).await;
    fanout_quota::run(nodes, stop, (name, key), recorder).await;
    // Before any of it may go: see the bound on how long it is kept.
    let usage = TokenUsage { name: name.to_owned(), done, unknown };
    check_audit(nodes, stop, &usage, recorder).await;
    // However much the others have written since, what the first one has done stays.
    check_audit(nodes, stop, first.get_or_insert(usage), recorder).await;
    let revoked = call_with_retry(nodes, stop, |client| async move { client.revoke_token(name).await }).await;
    if revoked.is_none() {
        return;
    }
    recorder.record(Event::Access(AuthEvent::Revoked { token: name.to_owned() }));
    if reuses_name {
        create_operator_token(nodes, stop, name).await;
    }
    for round in 0..TRIES_AFTER_REVOKE {
        // At all of them at once: some have not heard yet that it was taken back.
        let tries = nodes.iter().map(async |node| {
            let (sent_at, outcome) = (recorder.now(), put_queue(node, key, NAMESPACE, 1).await);
            recorder.record(Event::Access(AuthEvent::UsedRevoked { token: name.to_owned(), sent_at, outcome }));
        });
        join_all(tries).await;
        tokio::time::sleep(RETRY_DELAY * round).await;
    }
}

/// Whatever else may be wrong with what a guest wants: from the answer on that has his token in it, every node knows him.
fn report_if_unauthenticated(code: String, recorder: &Recorder) {
    if code == UNAUTHENTICATED {
        recorder.record(Event::Access(AuthEvent::Permitted { outcome: AuthOutcome::Refused { code } }));
    }
}

/// Holds what a guest was told against the audit.
async fn check_audit(nodes: &mut VecDeque<String>, stop: &AtomicBool, usage: &TokenUsage, recorder: &Recorder) {
    let TokenUsage { name, done, unknown } = usage;
    let query = AuditQuery { by: Some(format!("token:{name}")), ..AuditQuery::default() };
    if let Some(written) = count_audit_rows(nodes, stop, query, "put_queue").await {
        let (token, done, unknown) = (name.clone(), *done, *unknown);
        recorder.record(Event::Access(AuthEvent::Audited { token, done, unknown, written }));
    }
}

/// How often something was done, as the audit says.
async fn count_audit_rows(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    mut query: AuditQuery,
    action: &str,
) -> Option<u32> {
    let mut written = 0;
    loop {
        let page = call_with_retry(nodes, stop, |client| {
            let query = query.clone();
            async move { client.list_audit(&query).await }
        });
        let page = page.await?;
        written += page.items.iter().filter(|row| row.did == action && row.refused.is_none()).count() as u32;
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Some(written);
        }
    }
}

/// Says how much the namespace may have, and hears how many tasks it has from then on.
async fn set_quota(nodes: &mut VecDeque<String>, stop: &AtomicBool, quota: Quota) -> Option<u64> {
    let put = PutNamespace { quota: Some(quota), ..PutNamespace::default() };
    let response = call_with_retry(nodes, stop, |client| {
        let put = put.clone();
        async move { client.put_namespace(NAMESPACE, &put).await }
    });
    response.await.map(|namespace| namespace.tasks)
}

/// Has a webhook sent where the namespace does not let it go.
async fn probe_denied_network(nodes: &mut VecDeque<String>, stop: &AtomicBool, recorder: &Recorder) {
    let networks = Some(NetworkRules { deny: vec!["10.0.9.0/24".into()], ..NetworkRules::default() });
    let put = PutNamespace { quota: Some(Quota::default()), networks };
    let retry = Retry { max_attempts: 1, ..Retry::default() };
    let spec = TaskSpec { retry, ..TaskSpec::new(Vec::new(), Target::Http(HttpTarget::new("http://10.0.9.1:1/"))) };
    let sent = call_with_retry(nodes, stop, |client| {
        let (put, spec) = (put.clone(), spec.clone());
        async move {
            client.put_namespace(NAMESPACE, &put).await?;
            client.put_task(DENIED_WEBHOOK_TASK, &spec, Condition::None).await?;
            client.trigger_task(DENIED_WEBHOOK_TASK, None).await
        }
    });
    let Some(Triggered { run, .. }) = sent.await else { return };
    if let Ok(client) = connect(&nodes[0], OTHER_NAMESPACE) {
        recorder
            .record(Event::Access(AuthEvent::CrossNamespaceRead { outcome: outcome_of(client.get_run(run).await) }));
    }
    for _ in 0..MAX_POLLS {
        tokio::time::sleep(RETRY_DELAY).await;
        let Some(view) = call_with_retry(nodes, stop, |client| async move { client.get_run(run).await }).await else {
            break;
        };
        // What a node that was lost has tried is told by nobody.
        if let Some(attempt) = view.attempts.iter().find(|attempt| attempt.result == AttemptResult::Failed) {
            recorder.record(Event::Access(AuthEvent::DeniedWebhook { error: attempt.error.clone() }));
        }
        if view.state.is_finished() {
            break;
        }
    }
    let options = DeleteTask { runs: RunsOnDelete::Cancel, ..DeleteTask::default() };
    call_with_retry(nodes, stop, |client| async move { client.delete_task(DENIED_WEBHOOK_TASK, options).await }).await;
}

/// A guest writes a task whose webhooks would go there all the same, which takes a right that he does not have.
async fn probe_network_override(nodes: &VecDeque<String>, key: &str, recorder: &Recorder) {
    let target = HttpTarget { reach_denied: true, ..HttpTarget::new("http://10.0.9.1:1/") };
    let spec = TaskSpec::new(Vec::new(), Target::Http(target));
    let outcome = outcome_of(
        async {
            connect_with_token(&nodes[0], NAMESPACE, key)?.put_task(DENIED_WEBHOOK_TASK, &spec, Condition::None).await
        }
        .await,
    );
    recorder.record(Event::Access(AuthEvent::NetworkOverride { outcome }));
}

/// A guest asks one node for many lists, where somebody else wants a few of another namespace; and follows as many events as he can.
async fn saturate_reads(nodes: &VecDeque<String>, key: &str) {
    let (Ok(client), Ok(other)) = (connect_with_token(&nodes[0], NAMESPACE, key), connect(&nodes[0], OTHER_NAMESPACE))
    else {
        return;
    };
    let many = (0..CONCURRENT_REQUESTS).map(async |_| client.list_workers(None).await.is_ok());
    let few = (0..CONCURRENT_REQUESTS / 2).map(async |_| other.list_workers(None).await.is_ok());
    join(join_all(many), join_all(few)).await;
    let query = EventQuery::default();
    join_all((0..CONCURRENT_REQUESTS).map(async |_| client.run_events(&query, EVENT_WAIT).await.is_ok())).await;
}

/// Somebody writes once in one namespace while another one gets many writes.
async fn probe_write_fairness(nodes: &VecDeque<String>, recorder: &Recorder) {
    // Elsewhere all of them share a few entries.
    let entry: usize = knob!(EntryBytes, 0);
    let is_small = (1..=SMALL_ENTRY_BYTES).contains(&entry);
    let Some(client) = connect(&nodes[0], NAMESPACE).ok().filter(|_| is_small) else { return };
    // A node takes in one connection after another: writes come together only over those that are there already.
    join_all((0..=BURST_WRITES).map(async |_| client.whoami().await.is_ok())).await;
    let many = join_all((0..BURST_WRITES).map(|_| timed_write(&client, NAMESPACE, recorder)));
    let single = async {
        tokio::time::sleep(BURST_HEAD_START).await;
        timed_write(&client, OTHER_NAMESPACE, recorder).await
    };
    let (many, waited) = join(many, single).await;
    // Those that were refused have not kept the log busy.
    let many: Option<Vec<u64>> = many.into_iter().collect();
    if let (Some(waited), Some(longest)) = (waited, many.and_then(|took| took.into_iter().max())) {
        recorder.record(Event::Access(AuthEvent::WriteDuringBurst { waited, longest }));
    }
}

/// How long it takes to write that a namespace is to be there, which it is; nothing, if that was not done.
async fn timed_write(client: &Client, namespace: &str, recorder: &Recorder) -> Option<u64> {
    let began = recorder.now();
    client.create_namespace(namespace).await.ok()?;
    Some(recorder.now() - began)
}

/// A guest asks one node as fast as he can, where a node answers nobody faster than it says.
async fn probe_caller_rate_limit(nodes: &VecDeque<String>, key: &str, recorder: &Recorder) {
    let allowed: u32 = knob!(RequestsPerCaller, 0);
    let Some(client) = connect_with_token(&nodes[0], NAMESPACE, key).ok().filter(|_| allowed > 0) else { return };
    let began = recorder.now();
    let requests = (0..CONCURRENT_REQUESTS).map(async |_| {
        let mut answered = 0;
        while answered < 4 * allowed / CONCURRENT_REQUESTS && client.whoami().await.is_ok() {
            answered += 1;
        }
        answered
    });
    let answered: u32 = join_all(requests).await.into_iter().sum();
    let took = recorder.now() - began;
    recorder.record(Event::Access(AuthEvent::NodeRateLimit { answered, allowed, took }));
}

/// Asks all nodes together more often than the namespace may be asked for.
async fn probe_namespace_rate_limit(nodes: &mut VecDeque<String>, stop: &AtomicBool, recorder: &Recorder) {
    let quota = Quota { requests_per_second: Some(REQUEST_QUOTA), ..Quota::default() };
    if set_quota(nodes, stop, quota).await.is_none() {
        return;
    }
    // Some hear a moment later what is allowed: by when they have answered.
    let has_quota =
        join_all(nodes.iter().map(async |node| get_namespace(node).await.is_ok_and(|view| view.quota == Some(quota))))
            .await;
    let ready_nodes = nodes.iter().zip(has_quota).filter_map(|(node, is_ready)| is_ready.then_some(node));
    let began = recorder.now();
    let requests = ready_nodes.map(async |node| {
        let results = join_all((0..3 * REQUEST_QUOTA).map(async |_| get_namespace(node).await.is_ok())).await;
        results.into_iter().filter(|is_answered| *is_answered).count() as u32
    });
    let answered = join_all(requests).await;
    let (took, allowed) = (recorder.now() - began, REQUEST_QUOTA);
    if let Some(first) = answered.first() {
        recorder.record(Event::Access(AuthEvent::NodeRateLimit { answered: *first, allowed, took }));
    }
    let (nodes, answered) = (answered.len() as u32, answered.iter().sum());
    recorder.record(Event::Access(AuthEvent::ClusterRateLimit { answered, allowed, nodes, took }));
}

async fn get_namespace(node: &str) -> Result<NamespaceView, Error> {
    connect(node, NAMESPACE)?.get_namespace(NAMESPACE).await
}

/// Has all nodes asked for a task at one time, until there are as many as there may be, and tries for more.
async fn probe_task_quota(nodes: &mut VecDeque<String>, stop: &AtomicBool, recorder: &Recorder) {
    let quota =
        Quota { tasks: Some(TASK_QUOTA), live_runs: Some(1), payload_bytes: Some(PAYLOAD_QUOTA), ..Quota::default() };
    // What a guest before this one asked for, and gave up, may have come when there was no bound.
    let Some(tasks_before) = set_quota(nodes, stop, quota).await else { return };
    let target = Target::Queue(QueueTarget::new(QUEUE));
    let task = NamedTask { name: None, state: None, decided_until: None, spec: TaskSpec::new(Vec::new(), target) };
    if let Ok(client) = connect(&nodes[0], NAMESPACE) {
        let payload = Some(Json::from_value(&"x".repeat(PAYLOAD_QUOTA as usize).into()));
        let oversized = NamedTask { spec: TaskSpec { payload, ..task.spec.clone() }, ..task.clone() };
        recorder.record(Event::Access(AuthEvent::OversizedPayload {
            outcome: outcome_of(client.create_task(&oversized, None).await),
        }));
    }
    let creates = nodes.iter().map(async |node| {
        if let Ok(client) = connect(node, NAMESPACE) {
            let _ = client.create_task(&task, None).await;
        }
    });
    join_all(creates).await;
    count_tasks(nodes, stop, (quota, tasks_before), recorder).await;
}

/// Holds the tasks that the namespace has against its quota, and those that there were before it had that.
async fn count_tasks(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    (quota, tasks_before): (Quota, u64),
    recorder: &Recorder,
) {
    let counted = call_with_retry(nodes, stop, |client| async move { client.get_namespace(NAMESPACE).await }).await;
    // An earlier quota may come as late, too: then it is not this one that holds.
    if let Some(namespace) = counted.filter(|namespace| namespace.quota == Some(quota)) {
        let allowed = quota.tasks.unwrap_or_default().max(tasks_before);
        recorder.record(Event::Access(AuthEvent::TaskCount { tasks: namespace.tasks, allowed }));
    }
}

/// Leaves a note that nobody reads, and another one in its place: where there is room for one, and where there is room for none.
async fn probe_replace_at_quota(nodes: &mut VecDeque<String>, stop: &AtomicBool, name: &str, recorder: &Recorder) {
    if set_quota(nodes, stop, Quota::default()).await.is_none() {
        return;
    }
    let dedup = Some(Dedup { key: name.to_owned(), ttl: Millis::from_hours(1), mode: DedupMode::Replace });
    let spec = TaskSpec { dedup, ..TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new(QUEUE))) };
    let put = call_with_retry(nodes, stop, |client| {
        let spec = spec.clone();
        async move { client.put_task(REPLACE_TASK, &spec, Condition::None).await }
    });
    // There may be no room for one more key, for as long as the others are kept.
    if put.await.is_some() && trigger_replace_task(&nodes[0]).await == AuthOutcome::Done {
        for quota in [1, 0] {
            try_replace(nodes, stop, quota, recorder).await;
        }
    }
    let options = DeleteTask { runs: RunsOnDelete::Cancel, ..DeleteTask::default() };
    call_with_retry(nodes, stop, |client| async move { client.delete_task(REPLACE_TASK, options).await }).await;
}

async fn try_replace(nodes: &mut VecDeque<String>, stop: &AtomicBool, quota: u64, recorder: &Recorder) {
    if set_quota(nodes, stop, Quota { live_runs: Some(quota), ..Quota::default() }).await.is_none() {
        return;
    }
    let outcome = trigger_replace_task(&nodes[0]).await;
    // Before this level a run gave way to one that there was no room for.
    if let Some((waiting, live, _)) =
        call_with_retry(nodes, stop, count_runs).await.filter(|(_, _, level)| *level >= Level::ROOM)
    {
        recorder.record(Event::Access(AuthEvent::ReplaceAtQuota { quota, outcome, waiting, live }));
    }
}

/// Notes that wait, runs that the namespace has, and the cluster's level.
async fn count_runs(client: Client) -> Result<(u64, u64, Level), Error> {
    let query = RunQuery { state: Some(RunState::Pending), ..RunQuery::default() };
    let waiting = client.list_runs(REPLACE_TASK, &query).await?.items.len() as u64;
    Ok((waiting, client.get_namespace(NAMESPACE).await?.live_runs, client.cluster().await?.level))
}

async fn trigger_replace_task(node: &str) -> AuthOutcome {
    let Ok(client) = connect(node, NAMESPACE) else { return AuthOutcome::Unknown };
    match client.trigger_task(REPLACE_TASK, None).await {
        Ok(_) => AuthOutcome::Done,
        // It may be tried again, so it is no refusal for others.
        Err(error) => match error.problem().filter(|problem| problem.code == "quota_exceeded") {
            Some(problem) => AuthOutcome::Refused { code: problem.code.clone() },
            None => AuthOutcome::Unknown,
        },
    }
}

/// Sets a queue with a token, at whichever node.
async fn put_queue_at_random_node(
    nodes: &VecDeque<String>,
    key: &str,
    namespace: &str,
    rng: &mut SmallRng,
) -> AuthOutcome {
    put_queue(&nodes[rng.random_range(0..nodes.len())], key, namespace, rng.random_range(1..100)).await
}

async fn put_queue(node: &str, key: &str, namespace: &str, concurrency: u32) -> AuthOutcome {
    let settings = QueueSettings { concurrency: Some(concurrency), ..QueueSettings::default() };
    outcome_of(async { connect_with_token(node, namespace, key)?.put_queue(QUEUE, &settings).await }.await)
}

/// Who has a token, and tries once.
fn connect_with_token(node: &str, namespace: &str, key: &str) -> Result<Client, Error> {
    let client = Client::builder([node]).namespace(namespace).token(key)?;
    client.retries(0).deadline(REQUEST_TIMEOUT).attempt_timeout(REQUEST_TIMEOUT).build()
}

fn outcome_of<T>(result: Result<T, Error>) -> AuthOutcome {
    match result {
        Ok(_) => AuthOutcome::Done,
        Err(error) => match error.problem().filter(|_| error.kind() == ErrorKind::Refused) {
            // Some refusals come after the write: what it was answered by could not be read.
            Some(problem) if !problem.retryable => AuthOutcome::Refused { code: problem.code.clone() },
            _ => AuthOutcome::Unknown,
        },
    }
}

/// Asks one node after another until one says what became of it, or there is no time left. Nothing, if it was refused.
async fn call_with_retry<T, F>(nodes: &mut VecDeque<String>, stop: &AtomicBool, call: impl Fn(Client) -> F) -> Option<T>
where
    F: Future<Output = Result<T, Error>>,
{
    while !stop.load(Ordering::Relaxed) {
        let result = match connect(nodes.front().map_or("", String::as_str), NAMESPACE) {
            Ok(client) => call(client).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(result) => return Some(result),
            Err(error) if error.problem().is_some_and(|problem| !problem.retryable) => return None,
            Err(_) => {
                nodes.rotate_left(1);
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    None
}
