//! Claims and completions for the node's own executor, which runs commands and handlers through the same log and leases
//! as any worker.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::ClaimedJournal;
use campanile_model::{
    Claim, Code, Command, Complete, CompleteItem, CompleteReply, Json, Millis, Reply, Run, TaskSpec, WorkerName,
};
use campanile_store::StoreResult;

use super::claims::with_private_queues;
use super::{Principal, Service, ServiceError, ServiceResult};
use crate::error::unexpected_reply;
use crate::leader::prepare::reject_empty_claim;

/// How long the leader gets to apply what this node has applied.
const LEADER_LAG: Millis = Millis(200);

/// How long to wait for this node to apply a committed claim.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A run that this node has claimed, with everything needed to execute it.
pub struct LocalRun {
    pub run: Run,
    pub spec: Arc<TaskSpec>,
    pub task: String,
    pub payload: Option<Json>,
    /// The length of the lease, counted from when the claim was sent. Heartbeats extend it.
    pub lease_duration: Millis,
}

impl Service {
    /// Claims runs for this node. Repeating a claim id returns the same runs. If there are none, may also return when
    /// to try again.
    pub async fn claim_local(&self, mut claim: Claim) -> ServiceResult<(Vec<LocalRun>, Option<Millis>)> {
        claim.queues = with_private_queues(&self.view(), &claim.worker, &claim.queues)?;
        let reply = match self.write(&Principal::cluster(), Command::Claim(Box::new(claim.clone()))).await {
            Ok(Reply::Claimed(reply)) => reply,
            Ok(other) => return Err(unexpected_reply(&other, "a claim")),
            // The leader found nothing to claim, and appended nothing. It may not have applied the run that this node
            // has seen, and nothing would announce that run again.
            Err(ServiceError(rejection)) if rejection.code == Code::Conflict => {
                let is_ahead = reject_empty_claim(&self.view(), self.clock.now(), &claim).is_ok();
                return Ok((Vec::new(), is_ahead.then_some(LEADER_LAG)));
            }
            Err(error) => return Err(error),
        };
        let last = reply.runs.iter().map(|claimed| claimed.token.index()).max().unwrap_or_default();
        if !self.replica.wait_applied(last, APPLY_TIMEOUT).await {
            return Err(ServiceError::new(Code::OutcomeUnknown, "this node is behind, and will repeat the claim"));
        }
        let view = self.view();
        let mut specs = BTreeMap::new();
        let mut runs = Vec::with_capacity(reply.runs.len());
        for claimed in reply.runs {
            let Some(run) = view.run(claimed.run)?.filter(|run| run.token == claimed.token) else { continue };
            let Some(lease_duration) = run.lease().map(|lease| lease.duration()) else { continue };
            let cached = match specs.entry(run.definition_key()) {
                Entry::Occupied(cached) => cached.into_mut(),
                Entry::Vacant(vacant) => {
                    let Some(spec) = view.run_spec(&run)? else { continue };
                    let task = view.task(run.task)?.map_or_else(|| run.task.to_string(), |task| task.display_name());
                    vacant.insert((Arc::new(spec), task))
                }
            };
            let (spec, task) = cached.clone();
            let payload = view.own_payload(&run)?.or_else(|| spec.payload.clone());
            let task = run.task_name(&task).to_owned();
            runs.push(LocalRun { run: self.tracer.with_attempt_context(run), spec, task, payload, lease_duration });
        }
        Ok((runs, reply.again_in))
    }

    /// Describes the journal of a run that this node has claimed, if it is a durable function's.
    pub fn local_journal(&self, LocalRun { run, spec, .. }: &LocalRun) -> StoreResult<Option<ClaimedJournal>> {
        let view = self.view();
        let is_function = view.chains().is_function(run, view.level())?;
        is_function.then(|| self.claimed_journal(&view, run, spec.retry.max_attempts)).transpose()
    }

    /// Reports the outcomes of this node's runs.
    pub async fn complete_local(
        &self,
        worker: WorkerName,
        items: Vec<CompleteItem>,
    ) -> ServiceResult<Vec<CompleteReply>> {
        match self.report(&Principal::cluster(), Command::Complete(Box::new(Complete { worker, lines: items }))).await?
        {
            Reply::Completed { lines: items } => Ok(items),
            other => Err(unexpected_reply(&other, "a completion")),
        }
    }
}
