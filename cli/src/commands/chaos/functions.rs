//! The faults at the steps of durable functions, made by editing their requests to store steps.
//!
//! The proxy has workers announce each body before they run it, so it knows when a step begins and when it has had its
//! effect.

use std::sync::Arc;
use std::time::Instant;

use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{RunSteps, RunStepsResult, StepReport, StepsRequest, StepsResponse};
use futures::future::try_join_all;
use tokio::time::timeout;

use super::faults::{Kind, step_place};
use super::guard::LONGEST_WAIT;
use super::proxy::{Error, Proxy, Victim};
use super::state::{Chosen, Lease, State};
use super::workers;

/// The most steps of one function that get faults.
const MAX_PLACES: usize = 30;
const ON_PURPOSE: &str = "chaos: failed on purpose";

pub async fn handle(proxy: &Arc<Proxy>, head: Parts, body: axum::body::Bytes) -> Result<Response, Error> {
    let Ok(StepsRequest { worker, runs, .. }) = serde_json::from_slice(&body) else {
        return proxy.send_to_node(&head, body).await;
    };
    let mut response = StepsResponse::default();
    response.runs = try_join_all(runs.into_iter().map(|item| handle_run(proxy, &worker, item))).await?;
    Ok(axum::Json(response).into_response())
}

async fn handle_run(proxy: &Arc<Proxy>, worker: &str, mut item: RunSteps) -> Result<RunStepsResult, Error> {
    let lease = (item.run, item.token);
    let mut fault = None;
    let mut has_body = false;
    let mut kill = None;
    for step in &mut item.steps {
        let Some(place) = place_of(&proxy.state(), lease, step) else { continue };
        if step.doubt.is_some() && step.took.is_none() {
            has_body = true;
            fault = begin_body(&mut proxy.state(), lease, place, step, fault.is_none()).or(fault);
        } else if step.sleep > Some(LONGEST_WAIT) {
            step.sleep = Some(LONGEST_WAIT);
            proxy.state().seen.gaps.insert(format!("the wait of {place}, which was cut to {LONGEST_WAIT}"));
        } else if step.signal.is_some() {
            if is_rejected(&mut proxy.state(), lease, place) {
                proxy.client.reject_step(lease.0, &step.step, ON_PURPOSE).await?;
            }
        } else if step.task.is_some() {
            rule_out_stale(&mut proxy.state(), lease);
        } else {
            kill = end_body(proxy, worker, lease, &place, step.doubt.is_none() && step.error.is_none()).await?.or(kill);
        }
    }
    let mut response = proxy.client.store_steps(&StepsRequest::new(worker, vec![item])).await?;
    let mut result = response.runs.pop().ok_or("the node has left out a run")?;
    result.announce = true;
    if result.code.as_deref() == Some("lease_lost") {
        proxy.state().workers.attempts.remove(&lease);
    }
    if let Some(kill) = kill {
        proxy.kill(Victim::Command, kill, lease.0).await?;
    }
    if let Some(chosen) = fault {
        if chosen.kind == Kind::Stale {
            workers::make_stale(proxy, worker, lease).await;
        }
        workers::begin_fault(proxy, lease);
    }
    let start = proxy.state().workers.attempts.get_mut(&lease).and_then(|attempt| attempt.start.take_if(|_| has_body));
    if let Some(start) = start {
        // The other attempt may never reach the step.
        let _ = timeout(workers::START_TIMEOUT, start.wait()).await;
    }
    Ok(result)
}

/// A comma would split the value of `--trial`.
fn place_of(state: &State, lease: Lease, step: &StepReport) -> Option<String> {
    Some(step_place(&state.workers.attempts.get(&lease)?.place, &step.step.replace(',', "_"), false))
}

/// Notes a step that can be made to fail. Returns whether it gets trials.
fn note(state: &mut State, lease: Lease, place: &str) -> bool {
    let Some(function) = state.workers.attempts.get(&lease).map(|attempt| &attempt.place) else { return false };
    let prefix = step_place(function, "", false);
    let seen = &mut state.seen;
    let is_planned = state.faults.iter().any(|armed| armed.fault.place == place);
    if is_planned
        || seen.may_fail.iter().filter(|other| other.starts_with(&prefix) && *other != place).count() < MAX_PLACES
    {
        seen.may_fail.insert(place.to_owned());
    } else {
        seen.gaps.insert(format!("the steps of {function} beyond the first {MAX_PLACES}"));
    }
    seen.may_fail.contains(place)
}

/// Chooses the fault of a body. Returns one that begins when the announcement is stored.
fn begin_body(state: &mut State, lease: Lease, place: String, step: &mut StepReport, is_free: bool) -> Option<Chosen> {
    note(state, lease, &place).then_some(())?;
    state.count_attempt(lease.0, &place);
    let workers = &state.workers;
    let attempt = workers.attempts.get(&lease)?;
    let is_free = is_free && attempt.chosen.is_none();
    let may_be_stale = workers.spare.as_ref().is_some_and(|spare| *spare != attempt.program) && workers.is_idle();
    let chosen = state.choose(lease.0, &place, |kind| match kind {
        Kind::Fail => true,
        Kind::Lost => false,
        Kind::Stale => is_free && may_be_stale,
        Kind::Kill | Kind::Leader => is_free,
    });
    if let Some(Chosen { kind: Kind::Fail, index, .. }) = chosen {
        step.doubt = None;
        step.error = Some(ON_PURPOSE.to_owned());
        state.hit(index, lease.0);
        return None;
    }
    let attempt = state.workers.attempts.get_mut(&lease)?;
    attempt.bodies.insert(place, (Instant::now(), chosen.is_some()));
    attempt.chosen = Some(chosen?);
    if attempt.has(Kind::Stale) {
        state.workers.wanted = Some((lease, attempt.queue.clone()));
    }
    chosen
}

/// Comes between a body's effect and its commit. Returns a kill that follows the commit.
async fn end_body(
    proxy: &Proxy,
    worker: &str,
    lease: Lease,
    place: &str,
    is_success: bool,
) -> Result<Option<Chosen>, Error> {
    let body = proxy.state().workers.attempts.get_mut(&lease).and_then(|attempt| attempt.bodies.remove(place));
    let Some((since, has_fault)) = body else { return Ok(None) };
    if has_fault {
        workers::await_kill(proxy, lease, place, since.elapsed()).await?;
        return Ok(workers::take_kill_after_answer(proxy, lease));
    }
    let lost = if is_success { proxy.state().succeed(lease.0, place, since.elapsed()) } else { None };
    if let Some(lost) = lost {
        workers::fail(proxy, worker, workers::loss(lease, lost)).await?;
    }
    Ok(None)
}

fn is_rejected(state: &mut State, lease: Lease, place: String) -> bool {
    let chosen = state.choose(lease.0, &place, |kind| kind == Kind::Fail);
    if note(state, lease, &place) {
        state
            .seen
            .ruled_out
            .extend([Kind::Lost, Kind::Kill, Kind::Stale, Kind::Leader].map(|kind| (place.clone(), kind)));
        state.seen.durations.entry(place).or_default();
    }
    chosen.inspect(|chosen| state.hit(chosen.index, lease.0)).is_some()
}

/// A body that runs beside a call has no successor until that call has ended.
fn rule_out_stale(state: &mut State, lease: Lease) {
    for place in state.workers.attempts.get(&lease).into_iter().flat_map(|attempt| attempt.bodies.keys()) {
        state.seen.ruled_out.insert((place.clone(), Kind::Stale));
        state.seen.gaps.insert(format!("a stale attempt of {place}, because it runs beside a call"));
    }
}
