//! The end of a rule seed. The generator removes whatever holds work up, and its workers do all that they get. Every
//! run must then end, whatever came before.

use std::collections::BTreeSet;
use std::time::Duration;

use campanile_model::{
    Command, Complete, CompleteItem, Completion, Millis, Origin, PauseTask, QueueSettings, Reply, Run, RunId, TaskName,
    WorkerName, WorkerOrder, WorkflowAction,
};

use super::definitions::{QUEUES, TASKS};
use super::runs::act;
use super::workers::{WORKERS, claim_of};
use super::{Generator, Known, NAMESPACES};
use crate::history::Event;

const NAMESPACE: &str = NAMESPACES[0];
const POLL: Duration = Duration::from_millis(100);
/// No wait that the generator sets up is this long.
const MAX_STANDSTILL: Millis = Millis::from_secs(20);

impl Generator {
    pub(super) async fn drain(&mut self) -> anyhow::Result<()> {
        self.propose(Command::DeleteNamespace { namespace: NAMESPACES[1].into(), force: true, max_keys: 100 }).await?;
        for name in TASKS {
            let task = TaskName { namespace: NAMESPACE.into(), name: name.into() };
            self.propose(Command::PauseTask(PauseTask { task, if_version: None, author: None })).await?;
        }
        for queue in QUEUES {
            let settings = QueueSettings::default();
            self.propose(Command::PutQueue { namespace: NAMESPACE.into(), queue: queue.into(), settings }).await?;
        }
        let mut seen: BTreeSet<RunId> = BTreeSet::new();
        let mut changed_at = self.now();
        loop {
            self.read_live_runs()?;
            let live: Vec<Known> = self.live.iter().filter(|live| live.namespace == NAMESPACE).cloned().collect();
            let ids: BTreeSet<RunId> = live.iter().map(|live| live.run.id).collect();
            if ids != seen {
                changed_at = self.now();
                seen = ids.clone();
            }
            if live.is_empty() {
                return Ok(());
            }
            if self.now().since(changed_at) > MAX_STANDSTILL {
                let runs: Vec<_> = live.iter().map(|live| &live.run).collect();
                let what = format!("nothing holds these runs up, but they do not end: {runs:?}");
                self.recorder.record(Event::PostconditionFailed { index: self.view().index(), what });
                return Ok(());
            }
            for Known { run, .. } in live {
                for command in self.releases(&run)? {
                    self.propose(command).await?;
                }
            }
            self.work().await?;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns what a run may wait for from a person.
    fn releases(&self, run: &Run) -> anyhow::Result<Vec<Command>> {
        // The retry of a broadcast's part may require labels that its worker lacks.
        let is_unclaimable = run.retry_of.is_some() && run.work.as_ref().is_some_and(|it| it.route.worker.is_some());
        let waits_for_resume = run.origin == Origin::Schedule && run.is_buffered();
        // The receiver never comes back, and a breaker would probe it for a day.
        let probes_in_vain = run.work.is_none() && run.details.probes > 0;
        if is_unclaimable || waits_for_resume || probes_in_vain {
            return Ok(vec![Command::CancelRun { namespace: NAMESPACE.into(), run: run.id }]);
        }
        let holds_key = run.flow.as_deref().is_some_and(|state| state.flow.concurrency.is_some());
        let workflow = self.view().workflow_run(run.id)?;
        let mut actions = Vec::new();
        // Two runs that hold a permit and call each other's tasks would wait for ever.
        if holds_key && (workflow.is_some() || run.details.journal.is_some()) {
            actions.push(WorkflowAction::ForceCancel);
        }
        if let Some(workflow) = workflow {
            actions.extend(workflow.paused.then_some(WorkflowAction::Resume));
            let view = self.view();
            for step in workflow.active.iter() {
                let step = view.compiled_step(&workflow, step)?;
                actions.extend(step.signal().map(|_| WorkflowAction::Signal { step: step.name.clone(), output: None }));
            }
        }
        Ok(actions.into_iter().map(|action| act(NAMESPACE, run.id, action)).collect())
    }

    /// Lets each worker claim from each queue, and succeed.
    async fn work(&mut self) -> anyhow::Result<()> {
        for name in WORKERS {
            let worker = WorkerName { namespace: NAMESPACE.into(), name: name.into() };
            if self.view().worker(&worker)?.is_some_and(|row| row.order != WorkerOrder::Work) {
                let order = WorkerOrder::Work;
                self.propose(Command::OrderWorker {
                    worker: worker.clone(),
                    spares_backups: Default::default(),
                    order,
                })
                .await?;
            }
            for queue in QUEUES {
                let claim = claim_of(worker.clone(), queue);
                let Reply::Claimed(reply) = self.propose(Command::Claim(Box::new(claim))).await? else { continue };
                let output = Some(self.value());
                let result = Completion::Succeeded { output };
                let lines: Vec<_> =
                    reply.runs.iter().map(|it| CompleteItem::new(it.run, it.token, result.clone())).collect();
                if !lines.is_empty() {
                    self.propose(Command::Complete(Box::new(Complete { worker: worker.clone(), lines }))).await?;
                }
            }
        }
        Ok(())
    }
}
