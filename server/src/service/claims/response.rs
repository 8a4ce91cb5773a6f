//! Builds the response to a claim that has got runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use campanile_model::api::{ClaimRequest, ClaimedAttempt};
use campanile_model::codec::encoded_len;
use campanile_model::{
    APP_NAME_LABEL, ClaimReply, Code, Command, Complete, CompleteItem, Completion, DefinitionKey, Delivery, Json,
    Millis, Overlap, Run, RunId, TaskId, Timestamp, WorkerName, limits,
};
use campanile_seam::knob;
use campanile_store::{RunBlob, View};

use super::node_is_behind;
use super::waiters::WaitHandle;
use crate::service::{Principal, Service, ServiceError, ServiceResult};

/// How long to wait for this node to apply a committed claim.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Claimed runs read at a time: few enough for their payloads to fit in memory beside the response.
const READ_BATCH: usize = 32;

type Definitions = BTreeMap<DefinitionKey, Definition>;

/// What a claim needs of a task's version.
struct Definition {
    name: String,
    payload: Option<Json>,
    max_attempts: u32,
    app: Option<String>,
    /// It starts at most once, and its runs need not wait for each other.
    may_outlast: bool,
    /// The task's current version is durable.
    is_durable: bool,
}

impl Service {
    /// Builds the claimed runs for the response, and the deadline for their first heartbeat. Releases the runs that
    /// would make the response too large.
    pub(super) async fn load_claimed_runs(
        &self,
        by: &Principal,
        worker: &WorkerName,
        handle: &WaitHandle,
        reply: ClaimReply,
        request: &ClaimRequest,
        waited: Duration,
    ) -> ServiceResult<(Vec<ClaimedAttempt>, Millis)> {
        let last = reply.runs.iter().map(|claimed| claimed.token.index()).max().unwrap_or_default();
        if !self.replica.wait_applied(last, APPLY_TIMEOUT).await {
            return Err(node_is_behind());
        }
        handle.claim_succeeded();
        for queue in &request.queues {
            // Runs may remain. Each successful claim wakes two more waiters, so that wake-ups spread quickly.
            let left = self.unclaimed(&worker.namespace, queue, None)?;
            (0..left.min(2)).for_each(|_| self.waiters.wake(&worker.namespace, queue));
        }
        // The worker counts the lease from when it sent the request, so add the whole seconds that it waited here.
        let waited = Millis::from_secs(waited.as_secs());
        let view = self.view();
        let mut definitions = Definitions::new();
        let mut runs = Vec::with_capacity(reply.runs.len());
        let mut surplus = Vec::new();
        let mut bytes = 0;
        let mut beat_within = knob!(ConfirmWithin, limits::CONFIRM_WITHIN);
        for claimed in reply.runs.chunks(READ_BATCH) {
            let ids: Vec<RunId> = claimed.iter().map(|claimed| claimed.run).collect();
            let mut held = view.live_among(&ids)?;
            // Some may have ended since.
            let is_claimed = |run: &Run| claimed.iter().any(|claim| (claim.run, claim.token) == (run.id, run.token));
            held.retain(|run| is_claimed(run) && run.lease().is_some());
            if bytes < knob!(PageBytes, limits::PAGE_BYTES) {
                read_definitions(&view, &held, &mut definitions)?;
            }
            for run in held {
                // A caller may repeat another caller's claim id. Omit the runs of queues that it may not use.
                if run.work.as_ref().is_some_and(|work| !by.rights().may_work(&worker.namespace, &work.route.queue)) {
                    continue;
                }
                if bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
                    // A repeated claim may have a run that the worker has started, which must not be declined.
                    let granted_at = run.details.starts.last().map(|start| start.at);
                    let is_new = run.lease().is_some_and(|lease| Some(lease.renewed_at) == granted_at);
                    let result = if request.confirm && is_new { Completion::Declined } else { Completion::Released };
                    surplus.push(CompleteItem::new(run.id, run.token, result));
                    continue;
                }
                let definition = &definitions[&run.definition_key()];
                // The queue's settings may make the lease shorter than the default deadline.
                beat_within = run.lease().map_or(beat_within, |lease| beat_within.min(lease.period));
                let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
                let may_start = request.confirm && !is_cancelled && run.lease().is_some_and(|lease| lease.confirmed);
                let is_function = run.details.journal.is_some() || (definition.is_durable && run.is_listed());
                let journal = (request.durable && is_function)
                    .then(|| self.claimed_journal(&view, &run, definition.max_attempts));
                let mut run =
                    claimed_run(&view, self.tracer.with_attempt_context(run), definition, self.clock.now(), waited)?;
                run.confirmed = may_start;
                run.journal = journal.transpose()?;
                bytes += bytes_of(&run);
                runs.push(run);
            }
        }
        if !surplus.is_empty() {
            self.release_surplus(by, worker, surplus).await;
        }
        Ok((runs, beat_within))
    }

    async fn release_surplus(&self, by: &Principal, worker: &WorkerName, surplus: Vec<CompleteItem>) {
        let release = Complete { worker: worker.clone(), lines: surplus };
        // If this fails, the runs return to their queue when their leases end.
        if let Err(ServiceError(rejection)) = self.report(by, Command::Complete(Box::new(release))).await {
            tracing::debug!(%rejection, "cannot release the runs that did not fit in a claim response");
        }
    }
}

/// Returns the size of the parts of a claimed run that can be large.
fn bytes_of(run: &ClaimedAttempt) -> usize {
    let length = |json: &Option<Json>| json.as_ref().map_or(0, |json| json.len());
    length(&run.payload)
        + length(&run.checkpoint)
        + run.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
        + run.event.as_ref().map_or(0, |event| encoded_len(&[event]))
}

/// Adds the definitions of these runs to `definitions`, unless they are already there.
fn read_definitions(view: &View, runs: &[Run], definitions: &mut Definitions) -> ServiceResult<()> {
    let keys = runs.iter().map(Run::definition_key).filter(|key| !definitions.contains_key(key));
    let keys: Vec<DefinitionKey> = keys.collect::<BTreeSet<_>>().into_iter().collect();
    let tasks: Vec<TaskId> = keys.iter().map(|key| key.task).collect();
    let found = view.run_specs(&keys)?.into_iter().zip(view.tasks(&tasks)?);
    for (key @ DefinitionKey { task, version, .. }, (spec, state)) in keys.into_iter().zip(found) {
        let missing =
            || ServiceError::new(Code::Internal, format!("version {version} of task {task} has no definition"));
        let newer = state.as_ref().filter(|state| state.version != version && key.step.is_none());
        let newer = newer.map(|state| view.spec(task, state.version)).transpose()?.flatten();
        let name = state.map_or_else(|| task.to_string(), |state| state.display_name());
        let spec = spec.ok_or_else(missing)?;
        let max_attempts = if spec.delivery == Delivery::AtMostOnce { 1 } else { spec.retry.max_attempts };
        let may_outlast =
            spec.delivery == Delivery::AtMostOnce && spec.overlap == Overlap::Allow && spec.concurrency.is_none();
        let is_durable = newer.as_ref().unwrap_or(&spec).durable.is_some();
        let app = newer.map_or(spec.labels, |newer| newer.labels).remove(APP_NAME_LABEL);
        definitions.insert(key, Definition { name, payload: spec.payload, max_attempts, app, may_outlast, is_durable });
    }
    Ok(())
}

fn claimed_run(
    view: &View,
    run: Run,
    definition: &Definition,
    now: Timestamp,
    waited: Millis,
) -> ServiceResult<ClaimedAttempt> {
    // The lease applies after the first heartbeat; until then `beat_within` does. For a repeated claim, this node may
    // not have applied the latest renewal yet.
    let remaining = run.lease().map_or(Millis(0), |lease| {
        let since = if lease.confirmed { lease.renewed_at.max(now) } else { lease.renewed_at };
        lease.period.min(lease.times_out.since(since))
    });
    let expires_in = Millis(remaining.0 + waited.0);
    let payload = view.own_payload(&run)?.or_else(|| definition.payload.clone());
    let checkpoint = match &run.work {
        Some(work) if work.checkpoint => view.run_blob(run.id, RunBlob::Checkpoint)?,
        _ => None,
    };
    let times_out_in = run.lease().zip(run.work.as_ref()).map(|(lease, work)| {
        // The lease's limit includes the worker's grace period.
        Millis(lease.times_out.since(lease.renewed_at).min(work.route.timeout).0 + waited.0)
    });
    let last_attempt = run.counted_attempts() >= definition.max_attempts;
    let may_outlast = match &run.work {
        // The result is taken only from the worker of a recorded start.
        Some(work) if definition.may_outlast && run.owner().is_none() && !run.details.starts.is_empty() => {
            view.queue(&work.route.namespace, &work.route.queue)?.is_some_and(|it| it.settings.concurrency.is_none())
        }
        _ => false,
    };
    Ok(ClaimedAttempt {
        payload,
        checkpoint,
        last_attempt,
        times_out_in,
        app: definition.app.clone(),
        may_outlast,
        ..described_run(&run, &definition.name, expires_in)
    })
}

/// Describes a leased run of this task, without its payload, checkpoint and limits.
pub(crate) fn described_run(run: &Run, task: &str, expires_in: Millis) -> ClaimedAttempt {
    ClaimedAttempt {
        run: run.id,
        token: run.token,
        task: run.task_name(task).to_owned(),
        queue: run.work.as_ref().map(|work| work.route.queue.clone()).unwrap_or_default(),
        attempt: run.attempt,
        scheduled_at: run.scheduled_for(),
        occurrence: run.work_id(),
        payload: None,
        checkpoint: None,
        expires_in,
        traceparent: run.trace().map(|(parent, _)| parent.to_owned()),
        tracestate: run.trace().and_then(|(_, state)| state).map(str::to_owned),
        part: run.part(),
        workflow: run.step().map(Into::into),
        event: run.event().cloned(),
        labels: run.details.labels.clone(),
        last_attempt: false,
        times_out_in: None,
        app: None,
        may_outlast: false,
        confirmed: false,
        journal: None,
    }
}
