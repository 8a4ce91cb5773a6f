//! The faults of workers, made by editing their claims, heartbeats and completions.
//!
//! Where a lease would have to expire, the proxy reports the attempt as timed out. That takes no time, and leaves the work
//! in doubt in the same way. A stale attempt meets its successor in a second copy of the command, the *spare*, which gets
//! no other run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::header;
use axum::http::request::Parts;
use axum::response::Response;
use campanile_model::api::{
    BeatRequest, BeatRun, CompleteRequest, FailureKind, RetryAsked, RunReport, StepContext, WorkResult,
};
use campanile_model::{Json, Millis};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

use super::faults::{Kind, Moment, step_place};
use super::proxy::{Error, Object, Proxy, Victim, get, read, set};
use super::state::{Attempt, Chosen, Lease};

/// How long a stale attempt waits for its successor. Its worker must start it within 5 s.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the first heartbeats of the two wait for each other, so that the handlers start together.
pub const START_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait of a claim, so that it soon sees whose turn it is.
const CLAIM_WAIT: Millis = Millis(500);
const TICK: Duration = Duration::from_millis(2);

fn lease_of(item: &Object) -> Lease {
    (get(item, "run").unwrap_or_default(), get(item, "token").unwrap_or_default())
}

pub fn failure((run, token): Lease, why: &str, retry: RetryAsked) -> RunReport {
    let error = Some(format!("chaos: {why}"));
    RunReport { error, retry: Some(retry), ..RunReport::new(run, token, WorkResult::Fail) }
}

/// Returns what the cluster is told in place of a result.
pub fn loss(lease: Lease, lost: Chosen) -> RunReport {
    let retry = if lost.moment == Moment::Last { RetryAsked::Never } else { RetryAsked::TimedOut };
    let mut report = failure(lease, "the result was lost", retry);
    report.failure = Some(FailureKind::Unknown);
    report
}

/// Ends an attempt in its worker's name.
pub async fn fail(proxy: &Proxy, worker: &str, failure: RunReport) -> Result<(), Error> {
    let RunReport { run, token, .. } = failure;
    let runs = vec![BeatRun::new(run, token)];
    proxy.client.heartbeat(&BeatRequest { worker: worker.into(), runs }).await?;
    proxy.client.complete(&CompleteRequest { worker: worker.into(), runs: vec![failure] }).await?;
    proxy.state().to_hurry.insert(run);
    Ok(())
}

async fn decline(proxy: &Proxy, worker: &str, leases: &[Lease]) -> Result<(), Error> {
    let item = |&(run, token): &Lease| RunReport::new(run, token, WorkResult::Decline);
    if !leases.is_empty() {
        proxy
            .client
            .complete(&CompleteRequest { worker: worker.into(), runs: leases.iter().map(item).collect() })
            .await?;
    }
    Ok(())
}

/// Ends the attempts of a program that was killed.
pub async fn abandon(proxy: &Proxy, program: &str) -> Result<(), Error> {
    proxy.state().workers.connected.remove(program);
    let held: Vec<_> = proxy.state().workers.attempts.extract_if(.., |_, it| it.program == program).collect();
    for (lease, attempt) in held {
        if attempt.has_started {
            fail(proxy, &attempt.worker, failure(lease, "the process was killed", RetryAsked::TimedOut)).await?;
        } else {
            decline(proxy, &attempt.worker, &[lease]).await?;
        }
    }
    Ok(())
}

/// Handles one of a worker's three calls. A claim may carry the other two.
pub async fn handle(
    proxy: &Arc<Proxy>,
    program: String,
    call: &str,
    head: Parts,
    body: &[u8],
) -> Result<Response, Error> {
    let mut request: Object = serde_json::from_slice(body)?;
    let (completions, heartbeats) = match call {
        "claims" => ("completions", "heartbeats"),
        "completions" => ("runs", ""),
        _ => ("", "runs"),
    };
    let mut results: Vec<Object> = get(&request, completions).unwrap_or_default();
    let beats: Vec<Object> = get(&request, heartbeats).unwrap_or_default();
    for result in &mut results {
        edit_result(proxy, result).await?;
    }
    if !results.is_empty() {
        set(&mut request, completions, &results);
    }
    if call == "claims" {
        edit_claim(proxy, &program, &mut request, results.is_empty() && beats.is_empty()).await;
    }
    let response = proxy.send_to_node(&head, serde_json::to_vec(&request)?.into()).await?;
    if !response.status().is_success() {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let mut answer: Object = serde_json::from_slice(&read(body).await?)?;
    let mut kills = Vec::new();
    for lease in results.iter().map(lease_of) {
        kills.extend(take_kill_after_answer(proxy, lease).map(|chosen| (chosen, lease.0)));
        proxy.state().workers.attempts.remove(&lease);
    }
    if call == "claims" {
        let worker: String = get(&request, "worker").unwrap_or_default();
        answer = edit_runs(proxy, &program, &worker, answer).await?;
    }
    for (chosen, run) in kills {
        proxy.kill(Victim::Command, chosen, run).await?;
    }
    if let Some(mut states) = get::<Vec<Object>>(&answer, heartbeats) {
        for (beat, state) in beats.iter().zip(&mut states) {
            edit_heartbeat(proxy, beat, state).await;
        }
        set(&mut answer, heartbeats, states);
    }
    head.headers.remove(header::CONTENT_LENGTH);
    Ok(Response::from_parts(head, serde_json::to_vec(&answer)?.into()))
}

async fn edit_claim(proxy: &Proxy, program: &str, claim: &mut Object, may_wait: bool) {
    proxy.state().workers.connected.insert(program.to_owned());
    // The first heartbeat tells when a handler starts.
    claim.remove("confirm");
    let wait = get::<Millis>(claim, "wait").filter(|_| may_wait).unwrap_or_default().min(CLAIM_WAIT);
    let end = Instant::now() + wait.to_std();
    while !proxy.state().workers.is_turn_of(program) && Instant::now() < end {
        sleep(TICK).await;
    }
    let state = &proxy.state().workers;
    let queues: Vec<String> = get(claim, "queues").unwrap_or_default();
    // A worker gives up a claim with results sooner than a stale attempt may have its successor.
    let may_claim = state.is_turn_of(program) && (may_wait || state.spare.is_none());
    if !may_claim || state.wanted.as_ref().is_some_and(|(_, queue)| !queues.contains(queue)) {
        set(claim, "busy", "another copy of the command has its turn");
        claim.remove("wait");
    } else if let Some((_, queue)) = &state.wanted {
        set(claim, "queues", [queue]);
        set(claim, "max", campanile_model::limits::CLAIM_RUNS);
        set(claim, "wait", wait);
    }
}

/// Gives the runs of a claim their faults, and takes out those that the worker is not to start.
async fn edit_runs(proxy: &Proxy, program: &str, worker: &str, mut answer: Object) -> Result<Object, Error> {
    let mut runs: Vec<Object> = get(&answer, "runs").unwrap_or_default();
    for run in &mut runs {
        if let Some(mut journal) = get::<Object>(run, "journal") {
            set(&mut journal, "announce", true);
            set(run, "journal", journal);
        }
    }
    set(&mut answer, "runs", &runs);
    let (taken, declined): (Vec<&Object>, Vec<&Object>) =
        runs.iter().partition(|run| take(proxy, program, worker, run));
    decline(proxy, worker, &Vec::from_iter(declined.into_iter().map(lease_of))).await?;
    for lease in taken.into_iter().map(lease_of) {
        let chosen = proxy.state().workers.attempts.get(&lease).and_then(|attempt| attempt.chosen);
        match chosen {
            Some(Chosen { kind: Kind::Fail, index, .. }) => {
                proxy.state().workers.attempts.remove(&lease);
                fail(proxy, worker, failure(lease, "failed on purpose", RetryAsked::Never)).await?;
                proxy.state().hit(index, lease.0);
            }
            Some(Chosen { kind: Kind::Stale, .. }) => make_stale(proxy, worker, lease).await,
            _ => {}
        }
    }
    let kept: Vec<bool> = runs.iter().map(|run| proxy.state().workers.attempts.contains_key(&lease_of(run))).collect();
    for list in ["runs", "timeouts"] {
        if let Some(items) = get::<Vec<Json>>(&answer, list) {
            set(
                &mut answer,
                list,
                Vec::from_iter(items.iter().zip(&kept).filter(|(_, it)| **it).map(|(item, _)| item)),
            );
        }
    }
    Ok(answer)
}

/// Notes a claimed run, and returns whether the worker may have it.
fn take(proxy: &Proxy, program: &str, worker: &str, run: &Object) -> bool {
    let lease = lease_of(run);
    let mut state = proxy.state();
    let workers = &mut state.workers;
    if workers.attempts.contains_key(&lease) {
        return true;
    }
    let is_spare = workers.spare.as_deref() == Some(program);
    let stale = workers.wanted.as_ref().map(|(stale, _)| *stale).filter(|stale| stale.0 == lease.0);
    if is_spare != stale.is_some() || !workers.connected.contains(program) {
        return false;
    }
    let start = stale.and_then(|stale| {
        workers.wanted = None;
        Some(workers.attempts.get_mut(&stale)?.start.insert(Arc::new(Barrier::new(2))).clone())
    });
    let is_function = run.contains_key("journal");
    let has_spare = workers.spare.is_some() && !is_function;
    let is_idle = workers.is_idle();
    let step = get::<StepContext>(run, "workflow").map(|it| step_place(&it.task, &it.step, it.undo));
    let task: String = get(run, "task").unwrap_or_default();
    let place = state.place_of(&task, step);
    if is_function {
        state.seen.ruled_out.insert((place.clone(), Kind::Stale));
        state.seen.functions.insert(place.clone());
    }
    // Runs become stale one after another.
    if !is_idle && !is_spare && state.faults.iter().any(|it| it.fault.kind == Kind::Stale && it.wants(lease.0, &place))
    {
        return false;
    }
    if !is_function {
        state.count_attempt(lease.0, &place);
    }
    let chosen = state.begin(lease.0, &task, &place, |kind| !is_spare && (has_spare || kind != Kind::Stale));
    let program = program.to_owned();
    let worker = worker.to_owned();
    let queue = get(run, "queue").unwrap_or_default();
    let bodies = Default::default();
    let attempt = Attempt {
        queue,
        is_function,
        bodies,
        program,
        worker,
        place,
        chosen,
        since: Instant::now(),
        has_started: false,
        start,
    };
    if attempt.has(Kind::Stale) {
        state.workers.wanted = Some((lease, attempt.queue.clone()));
    }
    state.workers.attempts.insert(lease, attempt);
    true
}

/// Ends an attempt behind its worker's back, and waits until the spare has the next, if the run may have one.
pub async fn make_stale(proxy: &Proxy, worker: &str, lease: Lease) {
    let hand_over = async {
        fail(proxy, worker, failure(lease, "the attempt is stale, and goes on", RetryAsked::TimedOut)).await?;
        if !proxy.client.get_run(lease.0).await?.state.is_finished() {
            while proxy.state().workers.wanted.is_some() {
                sleep(TICK).await;
            }
        }
        Ok::<_, Error>(())
    };
    let result = timeout(SUCCESSOR_TIMEOUT, hand_over).await;
    let state = &mut proxy.state().workers;
    state.wanted.take_if(|(wanted, _)| *wanted == lease);
    if !matches!(result, Ok(Ok(()))) {
        state.attempts.entry(lease).and_modify(|attempt| attempt.chosen = None);
    }
}

/// Notes that a handler starts, and begins its fault. Returns what it has to wait for.
fn start(proxy: &Arc<Proxy>, lease: Lease) -> Option<Arc<Barrier>> {
    let mut state = proxy.state();
    let attempt = state.workers.attempts.get_mut(&lease).filter(|attempt| !attempt.has_started)?;
    attempt.has_started = true;
    attempt.since = Instant::now();
    // Two attempts of a function meet at a step.
    let barrier = attempt.start.clone().filter(|_| !attempt.is_function);
    drop(state);
    begin_fault(proxy, lease);
    barrier
}

pub fn begin_fault(proxy: &Arc<Proxy>, lease: Lease) {
    let mut state = proxy.state();
    match state.workers.attempts.get(&lease).and_then(|attempt| attempt.chosen) {
        Some(Chosen { kind: Kind::Stale, index, .. }) => state.hit(index, lease.0),
        Some(chosen) if chosen.is_at_answer() => {}
        Some(chosen) => {
            let own = proxy.clone();
            proxy.spawn(async move {
                sleep(chosen.delay).await;
                own.kill(if chosen.kind == Kind::Kill { Victim::Command } else { Victim::Leader }, chosen, lease.0)
                    .await?;
                own.state().workers.attempts.entry(lease).and_modify(|attempt| attempt.chosen = None);
                Ok(())
            });
        }
        None => {}
    }
}

async fn edit_heartbeat(proxy: &Arc<Proxy>, beat: &Object, state: &mut Object) {
    let lease = lease_of(beat);
    if let Some(barrier) = start(proxy, lease) {
        // The other worker may send no heartbeat.
        let _ = timeout(START_TIMEOUT, barrier.wait()).await;
    }
    let attempts = &mut proxy.state().workers.attempts;
    // A handler may rely on it that a stale attempt cannot save a checkpoint.
    let has_checkpoint = beat.get("checkpoint").is_some_and(|checkpoint| checkpoint.as_str() != "null");
    if attempts.get(&lease).is_some_and(|attempt| attempt.has(Kind::Stale)) && !has_checkpoint {
        state.retain(|field, _| field == "run");
        set(state, "state", "ok");
        set(state, "expires_in", "30s");
    } else if get::<String>(state, "state").as_deref() == Some("lost") {
        attempts.remove(&lease);
    }
}

/// Returns the kill that follows an attempt's answer once the cluster has that.
pub fn take_kill_after_answer(proxy: &Proxy, lease: Lease) -> Option<Chosen> {
    proxy.state().workers.attempts.get_mut(&lease)?.chosen.take_if(|chosen| chosen.moment == Moment::Answer)
}

/// Keeps a result from overtaking its kill. Fails if the worker is the victim. `took` is the time of the work.
pub async fn await_kill(proxy: &Proxy, lease: Lease, place: &str, took: Duration) -> Result<(), Error> {
    let chosen = || proxy.state().workers.attempts.get(&lease).and_then(|attempt| attempt.chosen);
    let Some(kill) = chosen().filter(|chosen| matches!(chosen.kind, Kind::Kill | Kind::Leader)) else { return Ok(()) };
    match kill.moment {
        Moment::Answer => return Ok(()),
        Moment::Lost => proxy.kill(Victim::Command, kill, lease.0).await?,
        _ if kill.kind == Kind::Kill => proxy.state().miss(place, took),
        _ => {}
    }
    while chosen().is_some() {
        sleep(TICK).await;
    }
    if kill.kind == Kind::Kill { Err("the process was killed".into()) } else { Ok(()) }
}

async fn edit_result(proxy: &Arc<Proxy>, result: &mut Object) -> Result<(), Error> {
    let lease = lease_of(result);
    let kind = get::<WorkResult>(result, "result");
    if kind == Some(WorkResult::Decline) {
        return Ok(());
    }
    let work =
        proxy.state().workers.attempts.get(&lease).map(|attempt| (attempt.place.clone(), attempt.since.elapsed()));
    let (place, took) = work.unwrap_or_default();
    start(proxy, lease);
    await_kill(proxy, lease, &place, took).await?;
    let mut state = proxy.state();
    let attempt = state.workers.attempts.get(&lease).filter(|attempt| !attempt.has(Kind::Stale));
    let lost = match (attempt.map(|attempt| attempt.is_function), kind) {
        (Some(_), Some(WorkResult::Succeed)) => state.succeed(lease.0, &place, took),
        // What a function does between its last step and its failure runs again, if that end is lost.
        (Some(true), Some(WorkResult::Fail)) if state.has_failed() => state.lose(lease.0, &place),
        _ => None,
    };
    state.workers.lost.extend(lost.map(|lost| (lease, lost)));
    if let Some(lost) = state.workers.lost.get(&lease) {
        *result = serde_json::from_slice(&serde_json::to_vec(&loss(lease, *lost))?)?;
    }
    Ok(())
}
