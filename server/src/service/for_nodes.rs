//! What nodes ask for as workers: runs of commands and handlers, by the same log and the same leases as everybody's.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{
    Claim, Code, Command, Complete, CompleteLine, Completing, Json, Millis, Reply, Run, TaskSpec, WorkerName,
};
use campanile_store::Left;

use super::claims::with_own;
use super::tasks::unexpected;
use super::{Answer, Principal, Refusal, Service};

/// How long this node may be behind what it has claimed.
const APPLIED_WITHIN: Duration = Duration::from_secs(2);

/// A run that this node has now, with what it needs to do it.
pub struct Taken {
    pub run: Run,
    pub spec: Arc<TaskSpec>,
    pub task: String,
    pub payload: Option<Json>,
    /// How long it has it, counted from when it asked. It is longer once a beat has been answered.
    pub lasts: Millis,
}

impl Service {
    /// Takes runs for this node: the same ones again, if it asks for the same claim. With none there may be a time after which there
    /// are some.
    pub async fn take(&self, mut claim: Claim) -> Answer<(Vec<Taken>, Option<Millis>)> {
        claim.queues = with_own(&self.view(), &claim.worker, &claim.queues)?;
        let claiming = match self.write(&Principal::cluster(), Command::Claim(Box::new(claim))).await {
            Ok(Reply::Claimed(claiming)) => claiming,
            Ok(other) => return Err(unexpected(&other, "a claim")),
            // The leader has found nothing, and written nothing.
            Err(Refusal(rejection)) if rejection.code == Code::Conflict => return Ok((Vec::new(), None)),
            Err(refusal) => return Err(refusal),
        };
        let last = claiming.runs.iter().map(|claimed| claimed.token.index()).max().unwrap_or_default();
        if !self.replica.reached(last, APPLIED_WITHIN).await {
            return Err(Refusal::new(Code::OutcomeUnknown, "this node is behind; it asks for the same claim again"));
        }
        let (view, mut specs) = (self.view(), BTreeMap::new());
        let mut taken = Vec::with_capacity(claiming.runs.len());
        for claimed in claiming.runs {
            let Some(run) = view.run(claimed.run)?.filter(|run| run.token == claimed.token) else { continue };
            let Some(lasts) = run.lease().map(|lease| lease.lasts()) else { continue };
            let known = match specs.entry((run.task, run.version)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let Some(spec) = view.spec(run.task, run.version)? else { continue };
                    let task = view.task(run.task)?.map_or_else(|| run.task.to_string(), |task| task.display_name());
                    unknown.insert((Arc::new(spec), task))
                }
            };
            let (spec, task) = known.clone();
            let payload = if run.own_payload { view.left(run.id, Left::Payload)? } else { spec.payload.clone() };
            let task = run.task_name(&task).to_owned();
            taken.push(Taken { run, spec, task, payload, lasts });
        }
        Ok((taken, claiming.again_in))
    }

    /// Says how runs of this node ended.
    pub async fn give(&self, worker: WorkerName, lines: Vec<CompleteLine>) -> Answer<Vec<Completing>> {
        match self.report(&Principal::cluster(), Command::Complete(Box::new(Complete { worker, lines }))).await? {
            Reply::Completed { lines } => Ok(lines),
            other => Err(unexpected(&other, "a completion")),
        }
    }
}
