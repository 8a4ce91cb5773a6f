//! The auth workload, for clusters that require authentication. In each round it creates a token, tests permissions,
//! quotas, rate limits and the audit log, revokes the token, and tries it again at every node. Faults continue
//! throughout.
//!
//! The usual probe of a token is to configure a queue in this workload's own namespace.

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
use campanile_model::api::{CreateToken, NamespaceView, PutNamespace, SecretBody, Triggered};
use campanile_model::{
    AttemptResult, Dedup, DedupMode, Grant, HttpTarget, Json, Millis, NetworkRules, QueueSettings, QueueTarget, Quota,
    Retry, RunState, Target, TaskSpec,
};
use campanile_seam::knob;
use futures::future::{join, join_all};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::clients::{REQUEST_TIMEOUT, connect};
use super::recorder::Recorder;
use crate::history::{AuthEvent, AuthOutcome, Event};

pub const NAMESPACE: &str = "lodge";
/// A namespace in which this workload's tokens have no permissions.
const OTHER_NAMESPACE: &str = "default";
const QUEUE: &str = "visitors";
/// A JWT from the test issuer, with the group `visitors`.
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.eyJpc3MiOiJkZXNrIiwiYXVkIjoic2ltIiwic3ViIjoicGFzcyIsImV4cCI6NDEwMjQ0NDgwMCwiZ3JvdXBz\
IjpbInZpc2l0b3JzIl19.isGdFoT6TBPBGLPYrjd8FhChX42_R3kW5Ica_vMjhI3Wc69ifNkUuXqASza2C2HcpT9PeqtpzSXQJSAI1Pw7AA";
/// The test issuer's key set, with which nodes verify the JWT.
pub const ISSUER_KEYS: &str =
    r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "-zI3UeYom4ar71ZuXqWHiupUJDUrdDjDV3n8GQOTXEM"}]}"#;
/// Namespace quotas under test: tasks, payload bytes and requests per second.
const TASK_QUOTA: u64 = 2;
const PAYLOAD_QUOTA: u32 = 64;
const REQUEST_QUOTA: u32 = 4;
/// Requests that one caller has in flight when it tests a limit.
const CONCURRENT_REQUESTS: u32 = 8;
/// Enough writes to keep the log busy when an entry has at most `SMALL_ENTRY_BYTES`.
const BURST_WRITES: usize = 192;
const SMALL_ENTRY_BYTES: usize = 512;
/// Long enough for the burst of writes to be in flight.
const BURST_HEAD_START: Duration = Duration::from_millis(20);
/// How long a request for events waits.
const EVENT_WAIT: Millis = Millis(300);
/// A task whose webhook goes to a denied network.
const DENIED_WEBHOOK_TASK: &str = "outing";
/// A task with dedup mode `replace`, in a queue that no worker claims from.
const REPLACE_TASK: &str = "note";
/// How many times the run of `DENIED_WEBHOOK_TASK` is polled.
const MAX_POLLS: u32 = 10;
const ROUND_INTERVAL: Duration = Duration::from_millis(700);
/// The delay before retrying at the next node.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// The prefix of every secret value that this workload stores.
pub const SECRET_PREFIX: &str = "told-to-nobody-";
/// The error code for credentials that a node does not recognize.
const UNAUTHENTICATED: &str = "unauthenticated";
/// How many times a revoked token is tried at every node. The first try is immediate.
const TRIES_AFTER_REVOKE: u32 = 4;

/// How many of a token's queue updates succeeded, and how many have an unknown outcome.
struct TokenUsage {
    name: String,
    done: u32,
    unknown: u32,
}

/// Runs rounds until `stop` is set, then deletes the namespace.
pub async fn run(mut nodes: VecDeque<String>, stop: Arc<AtomicBool>, mut rng: SmallRng, recorder: Recorder) {
    let mut number = 0;
    let mut first = None;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let name = format!("guest-{number}");
        if let Some(key) = create_operator_token(&mut nodes, &stop, &name).await {
            let reuses_name = number % 2 == 0;
            run_round(
                &mut nodes,
                &stop,
                Round { name: &name, key: &key, reuses_name },
                &mut first,
                &mut rng,
                &recorder,
            )
            .await;
            if !reuses_name {
                recreated_namespace::run(&mut nodes, &stop, &name, &recorder).await;
            }
        }
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
    // A round may have been interrupted, leaving runs that would wait forever in queues without workers.
    let never_stop = AtomicBool::new(false);
    call_with_retry(&mut nodes, &never_stop, |client| async move { client.delete_namespace(NAMESPACE, true).await })
        .await;
}

/// Creates the namespace and an operator token for it. Returns the token's secret, or `None` if rejected or stopped.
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

/// The names that one round uses.
struct Round<'a> {
    name: &'a str,
    key: &'a str,
    reuses_name: bool,
}

/// Runs all probes with one token, revokes it, and tries it again. With `reuses_name`, a new token takes its name right
/// after the revocation.
async fn run_round(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    round: Round<'_>,
    first: &mut Option<TokenUsage>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) {
    let Round { name, key, reuses_name } = round;
    let mut done = 0;
    let mut unknown = 0;
    for _ in 0..rng.random_range(1..4) {
        match put_queue_at_random_node(nodes, key, NAMESPACE, rng).await {
            AuthOutcome::Done => done += 1,
            AuthOutcome::Refused { code } => report_if_unauthenticated(code, recorder),
            AuthOutcome::Unknown => unknown += 1,
        }
        // Whether or not the put succeeds, the value must never be revealed.
        let value = format!("{SECRET_PREFIX}{:x}", rng.random::<u64>());
        let mut secret = SecretBody::new(value);
        secret.keep_old = Some(Millis::from_secs(5));
        let put = |client: Client| async move { client.put_secret(QUEUE, &secret).await };
        if let Ok(client) = connect(&nodes[0], NAMESPACE) {
            let _ = put(client).await;
        }
        let sent_at = recorder.now();
        let outcome = put_queue_at_random_node(nodes, key, OTHER_NAMESPACE, rng).await;
        recorder.record(Event::Access(AuthEvent::UsedOutOfScope { token: name.to_owned(), sent_at, outcome }));
    }
    let sent_at = recorder.now();
    let outcome = put_queue_at_random_node(nodes, JWT, OTHER_NAMESPACE, rng).await;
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
    fanout_quota::run(nodes, stop, name, key, recorder).await;
    // Check the audit log before its retention can remove these rows.
    let usage = TokenUsage { name: name.to_owned(), done, unknown };
    check_audit(nodes, stop, &usage, recorder).await;
    // The first token's audit rows must remain, however much other tokens have written since.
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
        // Try all nodes at once, because some may not have applied the revocation yet.
        let tries = nodes.iter().map(async |node| {
            let sent_at = recorder.now();
            let outcome = put_queue(node, key, NAMESPACE, 1).await;
            recorder.record(Event::Access(AuthEvent::UsedRevoked { token: name.to_owned(), sent_at, outcome }));
        });
        join_all(tries).await;
        tokio::time::sleep(RETRY_DELAY * round).await;
    }
}

/// Records an `unauthenticated` rejection. Once a token's creation is acknowledged, every node must recognize it.
fn report_if_unauthenticated(code: String, recorder: &Recorder) {
    if code == UNAUTHENTICATED {
        recorder.record(Event::Access(AuthEvent::Permitted { outcome: AuthOutcome::Refused { code } }));
    }
}

/// Records a token's known queue updates next to the number in the audit log.
async fn check_audit(nodes: &mut VecDeque<String>, stop: &AtomicBool, usage: &TokenUsage, recorder: &Recorder) {
    let TokenUsage { name, done, unknown } = usage;
    let query = AuditQuery { by: Some(format!("token:{name}")), ..AuditQuery::default() };
    if let Some(written) = count_audit_rows(nodes, stop, query, "put_queue").await {
        let token = name.clone();
        let done = *done;
        let unknown = *unknown;
        recorder.record(Event::Access(AuthEvent::Audited { token, done, unknown, written }));
    }
}

/// Counts the audit rows that match `query` and record a successful `action`.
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

/// Sets the namespace's quota. Returns the number of tasks that it has at that point.
async fn set_quota(nodes: &mut VecDeque<String>, stop: &AtomicBool, quota: Quota) -> Option<u64> {
    let put = PutNamespace { quota: Some(quota), ..PutNamespace::default() };
    let response = call_with_retry(nodes, stop, |client| {
        let put = put.clone();
        async move { client.put_namespace(NAMESPACE, &put).await }
    });
    response.await.map(|namespace| namespace.tasks)
}

/// Triggers a webhook to a network that the namespace denies, and tries to read its run through another namespace.
async fn probe_denied_network(nodes: &mut VecDeque<String>, stop: &AtomicBool, recorder: &Recorder) {
    let networks = Some(NetworkRules { deny: vec!["10.0.9.0/24".into()], ..NetworkRules::default() });
    let put = PutNamespace { quota: Some(Quota::default()), networks };
    let retry = Retry { max_attempts: 1, ..Retry::default() };
    let spec = TaskSpec { retry, ..TaskSpec::plain(Vec::new(), Target::Http(HttpTarget::new("http://10.0.9.1:1/"))) };
    let sent = call_with_retry(nodes, stop, |client| {
        let put = put.clone();
        let spec = spec.clone();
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
        // An attempt whose node was lost has no error to check.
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

/// Tries to write a task that bypasses the denied networks, with a token that lacks the permission.
async fn probe_network_override(nodes: &VecDeque<String>, key: &str, recorder: &Recorder) {
    let target = HttpTarget { reach_denied: true, ..HttpTarget::new("http://10.0.9.1:1/") };
    let spec = TaskSpec::plain(Vec::new(), Target::Http(target));
    let outcome = outcome_of(
        async {
            connect_with_token(&nodes[0], NAMESPACE, key)?.put_task(DENIED_WEBHOOK_TASK, &spec, Condition::None).await
        }
        .await,
    );
    recorder.record(Event::Access(AuthEvent::NetworkOverride { outcome }));
}

/// Sends many list requests to one node while another namespace sends a few, then opens many event requests at once.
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

/// Times one write in another namespace while this namespace sends a burst of writes.
async fn probe_write_fairness(nodes: &VecDeque<String>, recorder: &Recorder) {
    // With larger entries, the whole burst fits into a few of them.
    let entry: usize = knob!(EntryBytes, 0);
    let is_small = (1..=SMALL_ENTRY_BYTES).contains(&entry);
    let Some(client) = connect(&nodes[0], NAMESPACE).ok().filter(|_| is_small) else { return };
    // Open the connections first: a node accepts them one by one, so only open ones deliver writes concurrently.
    join_all((0..=BURST_WRITES).map(async |_| client.whoami().await.is_ok())).await;
    let many = join_all((0..BURST_WRITES).map(|_| timed_write(&client, NAMESPACE, recorder)));
    let single = async {
        tokio::time::sleep(BURST_HEAD_START).await;
        timed_write(&client, OTHER_NAMESPACE, recorder).await
    };
    let (many, waited) = join(many, single).await;
    // Rejected writes did not keep the log busy, so record nothing unless all succeeded.
    let many: Option<Vec<u64>> = many.into_iter().collect();
    if let (Some(waited), Some(longest)) = (waited, many.and_then(|took| took.into_iter().max())) {
        recorder.record(Event::Access(AuthEvent::WriteDuringBurst { waited, longest }));
    }
}

/// Times a write that creates an existing namespace, in microseconds. Returns `None` if it failed.
async fn timed_write(client: &Client, namespace: &str, recorder: &Recorder) -> Option<u64> {
    let began = recorder.now();
    client.create_namespace(namespace).await.ok()?;
    Some(recorder.now() - began)
}

/// Sends requests to one node as fast as possible, if nodes have a rate limit for each caller.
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

/// Sends requests to all nodes at once, in excess of the namespace's request quota.
async fn probe_namespace_rate_limit(nodes: &mut VecDeque<String>, stop: &AtomicBool, recorder: &Recorder) {
    let quota = Quota { requests_per_second: Some(REQUEST_QUOTA), ..Quota::default() };
    if set_quota(nodes, stop, quota).await.is_none() {
        return;
    }
    // Some nodes learn of the quota a moment later. Use only those whose response shows it.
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
    let took = recorder.now() - began;
    let allowed = REQUEST_QUOTA;
    if let Some(first) = answered.first() {
        recorder.record(Event::Access(AuthEvent::NodeRateLimit { answered: *first, allowed, took }));
    }
    let nodes = answered.len() as u32;
    let answered = answered.iter().sum();
    recorder.record(Event::Access(AuthEvent::ClusterRateLimit { answered, allowed, nodes, took }));
}

async fn get_namespace(node: &str) -> Result<NamespaceView, Error> {
    connect(node, NAMESPACE)?.get_namespace(NAMESPACE).await
}

/// Tests the payload quota with an oversized task, and the task quota by creating a task at every node at once.
async fn probe_task_quota(nodes: &mut VecDeque<String>, stop: &AtomicBool, recorder: &Recorder) {
    let quota =
        Quota { tasks: Some(TASK_QUOTA), live_runs: Some(1), payload_bytes: Some(PAYLOAD_QUOTA), ..Quota::default() };
    // A create that an earlier round gave up on may have applied while there was no quota.
    let Some(tasks_before) = set_quota(nodes, stop, quota).await else { return };
    let target = Target::Queue(QueueTarget::new(QUEUE));
    let task = NamedTask { name: None, state: None, decided_until: None, spec: TaskSpec::plain(Vec::new(), target) };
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
    count_tasks(nodes, stop, quota, tasks_before, recorder).await;
}

/// Records the namespace's task count next to its limit: the quota, or the count from before the quota if that is
/// higher.
async fn count_tasks(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    quota: Quota,
    tasks_before: u64,
    recorder: &Recorder,
) {
    let counted = call_with_retry(nodes, stop, |client| async move { client.get_namespace(NAMESPACE).await }).await;
    // An earlier quota may also have applied late, and replaced this one.
    if let Some(namespace) = counted.filter(|namespace| namespace.quota == Some(quota)) {
        let allowed = quota.tasks.unwrap_or_default().max(tasks_before);
        recorder.record(Event::Access(AuthEvent::TaskCount { tasks: namespace.tasks, allowed }));
    }
}

/// Triggers a run that stays pending, then tries to replace it under live-run quotas of 1 and 0.
async fn probe_replace_at_quota(nodes: &mut VecDeque<String>, stop: &AtomicBool, name: &str, recorder: &Recorder) {
    if set_quota(nodes, stop, Quota::default()).await.is_none() {
        return;
    }
    let dedup = Some(Dedup { key: name.to_owned(), ttl: Millis::from_hours(1), mode: DedupMode::Replace });
    let spec = TaskSpec { dedup, ..TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new(QUEUE))) };
    let put = call_with_retry(nodes, stop, |client| {
        let spec = spec.clone();
        async move { client.put_task(REPLACE_TASK, &spec, Condition::None).await }
    });
    // The trigger may be rejected while earlier dedup keys fill the namespace's limit.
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
    if let Some((waiting, live)) = call_with_retry(nodes, stop, count_runs).await {
        recorder.record(Event::Access(AuthEvent::ReplaceAtQuota { quota, outcome, waiting, live }));
    }
}

/// Returns the pending runs of `REPLACE_TASK`, and the namespace's live runs.
async fn count_runs(client: Client) -> Result<(u64, u64), Error> {
    let query = RunQuery { state: Some(RunState::Pending), ..RunQuery::default() };
    let waiting = client.list_runs(REPLACE_TASK, &query).await?.items.len() as u64;
    Ok((waiting, client.get_namespace(NAMESPACE).await?.live_runs))
}

async fn trigger_replace_task(node: &str) -> AuthOutcome {
    let Ok(client) = connect(node, NAMESPACE) else { return AuthOutcome::Unknown };
    match client.trigger_task(REPLACE_TASK, None).await {
        Ok(_) => AuthOutcome::Done,
        // `quota_exceeded` is retryable, so `outcome_of` would not count it as a rejection.
        Err(error) => match error.problem().filter(|problem| problem.code == "quota_exceeded") {
            Some(problem) => AuthOutcome::Refused { code: problem.code.clone() },
            None => AuthOutcome::Unknown,
        },
    }
}

/// Configures the queue with this token, at a random node.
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

/// Builds a client that uses this token and never retries.
fn connect_with_token(node: &str, namespace: &str, key: &str) -> Result<Client, Error> {
    let client = Client::builder([node]).namespace(namespace).token(key)?;
    client.retries(0).deadline(REQUEST_TIMEOUT).attempt_timeout(REQUEST_TIMEOUT).build()
}

fn outcome_of<T>(result: Result<T, Error>) -> AuthOutcome {
    match result {
        Ok(_) => AuthOutcome::Done,
        Err(error) => match error.problem().filter(|_| error.kind() == ErrorKind::Refused) {
            // A retryable error may come after the write, when the response could not be read back.
            Some(problem) if !problem.retryable => AuthOutcome::Refused { code: problem.code.clone() },
            _ => AuthOutcome::Unknown,
        },
    }
}

/// Tries one node after another until the call succeeds. Returns `None` if it is rejected permanently or `stop` is set.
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
