//! The workflow workload. It follows [`Script`]s, from the scenario or generated, in a namespace of its own: it writes
//! each workflow, triggers it, acts on its run, reads every finished run with its steps, and deletes the task.
//!
//! The history has this namespace's tasks and runs only as [`WorkflowEvent`]s, so other checkers do not see them.

mod targets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, DeleteTask, Error, RunQuery, RunsOnDelete, SubmitOptions};
use campanile_model::api::{JobRequest, RunView, SignalRequest, StepView};
use campanile_model::{NodeId, QueueSettings, RunId, Workflow};
use futures::future::try_join_all;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep, sleep_until};

use super::generate;
use super::nodes::{Nodes, unless};
use super::recorder::Recorder;
use super::recovery::plans::Plan;
use crate::history::{Event, WorkflowEvent};
use crate::scenario::workflows::{RunAction, Script, Scripts};
pub use targets::Targets;

pub const NAMESPACE: &str = "workflows";
/// How many generated workflows run at one time. A deep seed has the second.
const CONCURRENT_WORKFLOWS: [u32; 2] = [2, 8];
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Follows the scenario's scripts and, with `rng`, generated ones until `stop` is set.
pub async fn run(
    nodes: Vec<String>,
    scripts: Scripts,
    is_deep: bool,
    rng: Option<SmallRng>,
    targets: Targets,
    stop: Arc<AtomicBool>,
) {
    let recorder = targets.recorder.clone();
    let driver = Driver {
        nodes: Nodes::new(nodes, NAMESPACE),
        is_deep,
        targets,
        recorder: recorder.clone(),
        rejected: BTreeSet::new(),
    };
    if let Err(error) = driver.run(scripts, rng, &stop).await {
        let what = "the result of the workflow workload".to_owned();
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

#[derive(Clone)]
struct Driver {
    nodes: Nodes,
    is_deep: bool,
    targets: Targets,
    recorder: Recorder,
    /// The steps that have been sent a rejection.
    rejected: BTreeSet<(RunId, String)>,
}

impl Driver {
    async fn run(mut self, scripts: Scripts, rng: Option<SmallRng>, stop: &AtomicBool) -> Result<(), Error> {
        let start = Instant::now();
        self.nodes.call_with_retry(|client| async move { client.create_namespace(NAMESPACE).await }).await?;
        let put_queue =
            |client: Client| async move { client.put_queue(targets::QUEUE, &QueueSettings::default()).await };
        self.nodes.call_with_retry(put_queue).await?;
        let mut generated = Vec::new();
        if let Some(mut rng) = rng {
            let lane = |lane| self.clone().follow_generated(lane, SmallRng::from_rng(&mut rng), stop);
            generated.extend((0..CONCURRENT_WORKFLOWS[usize::from(self.is_deep)]).map(lane));
        }
        campanile_seam::spawn(self.targets.clone().work(self.nodes.clone()));
        futures::try_join!(self.follow_all(scripts, start), try_join_all(generated)).map(drop)
    }

    async fn follow_generated(self, lane: u32, mut rng: SmallRng, stop: &AtomicBool) -> Result<(), Error> {
        for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let scripts = generate::workflow_scripts(&format!("generated-{lane}-{round}"), &mut rng);
            self.clone().follow_all(scripts, Instant::now()).await?;
        }
        Ok(())
    }

    /// Follows scripts whose workflows may trigger each other. Their times count from `start`.
    async fn follow_all(mut self, scripts: Scripts, start: Instant) -> Result<(), Error> {
        for (name, script) in &scripts {
            self.targets.add(name, script);
            self.put(name, script, &script.definition).await?;
        }
        try_join_all(scripts.iter().map(|(name, script)| self.clone().follow(name, script, start))).await?;
        for (name, script) in &scripts {
            for run in self.finished_runs(name, script).await? {
                // Retention may have removed the run.
                unless("run_not_found", self.read(run).await)?;
            }
        }
        for name in scripts.keys() {
            let options = DeleteTask { runs: RunsOnDelete::Cancel, version: None };
            let delete = |client: Client| async move { client.delete_task(name, options).await };
            unless("task_not_found", self.nodes.call_with_retry(delete).await)?;
        }
        Ok(())
    }

    async fn put(&mut self, name: &str, script: &Script, definition: &Workflow) -> Result<(), Error> {
        let mut spec = script.spec(&self.targets.redirect(definition));
        // A webhook that gets no answer must time out within the run.
        spec.spell_out_steps();
        let spec = &spec;
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        self.nodes.call_with_retry(put).await.map(drop)
    }

    /// Triggers a workflow, acts on its run, and retries it. A request whose response is lost may start another run.
    async fn follow(mut self, name: &str, script: &Script, start: Instant) -> Result<(), Error> {
        let Some(at) = script.at else { return Ok(()) };
        sleep_until(start + at.to_std()).await;
        let request = &JobRequest::new(script.payload.clone());
        let trigger = |client: Client| async move { client.submit_job(name, request, &SubmitOptions::default()).await };
        let run = self.nodes.call_with_retry(trigger).await?.run;
        let triggered = Instant::now();
        for timed in &script.actions {
            sleep_until(triggered + timed.after.to_std()).await;
            self.act(name, script, run, &timed.action).await?;
        }
        self.finished_runs(name, script).await?;
        if let Some(request) = &script.retry {
            unless("run_not_found", self.read(run).await)?;
            let plan = unless("run_not_found", Plan::read(&mut self.nodes, run, request).await)?;
            let retry = |client: Client| async move { client.retry_run(run, request, None).await };
            // The request is invalid if nothing has failed.
            let mut retried = self.nodes.call_with_retry(retry).await;
            // After a forced cancel, the runs of its steps end later than the run.
            while retried.as_ref().is_err_and(|error| error.code() == Some("run_live")) {
                sleep(POLL_INTERVAL).await;
                retried = self.nodes.call_with_retry(retry).await;
            }
            let retried = unless("invalid_field", retried);
            let retried = unless("already_retried", unless("run_not_found", unless("retry_refused", retried)))?;
            self.finished_runs(name, script).await?;
            if let Some((plan, retry)) = plan.zip(retried.flatten().flatten().flatten()) {
                unless("run_not_found", plan.compare(&mut self.nodes, retry.run, &self.recorder).await)?;
            }
        }
        Ok(())
    }

    async fn act(&mut self, name: &str, script: &Script, run: RunId, action: &RunAction) -> Result<(), Error> {
        match action {
            RunAction::Update(definition) => self.put(name, script, definition).await,
            RunAction::Reject { workflow: Some(child), .. } => {
                let runs = self.nodes.call_with_retry(|client| list_runs(client, child)).await?;
                for run in runs.iter().filter(|run| !run.state.is_finished()) {
                    self.send(child, run.id, action).await?;
                }
                Ok(())
            }
            _ => self.send(name, run, action).await,
        }
    }

    async fn send(&mut self, name: &str, run: RunId, action: &RunAction) -> Result<(), Error> {
        if let RunAction::Reject { step, .. } = action
            && !self.rejected.insert((run, step.clone()))
        {
            return Ok(());
        }
        let comment = if name.len().is_multiple_of(2) { "checked" } else { "" };
        let send = |client: Client| async move {
            match action {
                RunAction::Pause => client.pause_run(run).await.map(drop),
                RunAction::Resume => client.resume_run(run).await.map(drop),
                RunAction::Cancel => client.cancel_run(run).await.map(drop),
                RunAction::ForceCancel => client.force_cancel_run(run).await.map(drop),
                RunAction::Signal { step, output } => client
                    .signal_step_with(run, step, &SignalRequest::new(output.clone()).comment(comment))
                    .await
                    .map(drop),
                RunAction::Reject { step, .. } => client.reject_step(run, step, "no").await.map(drop),
                RunAction::Update(_) => Ok(()),
            }
        };
        // The run or the step may have ended already, and a step may exist only in another version.
        const TOO_LATE: [&str; 4] = ["run_finished", "run_not_found", "signal_refused", "step_not_found"];
        match self.nodes.call_with_retry(send).await {
            Err(error) if error.code().is_some_and(|code| TOO_LATE.contains(&code)) => Ok(()),
            result => result,
        }
    }

    /// Waits until all runs of a workflow have finished, and returns them. Resumes them and sends them the script's
    /// signals and rejections, so that they can finish.
    async fn finished_runs(&mut self, name: &str, script: &Script) -> Result<Vec<RunId>, Error> {
        let mut signalled = BTreeSet::new();
        loop {
            let runs = self.nodes.call_with_retry(|client| list_runs(client, name)).await?;
            if runs.iter().all(|run| run.state.is_finished()) {
                return Ok(runs.iter().map(|run| run.id).collect());
            }
            for run in runs.iter().filter(|run| !run.state.is_finished()) {
                if run.paused {
                    self.act(name, script, run.id, &RunAction::Resume).await?;
                }
                if signalled.insert(run.id) {
                    for timed in script.actions.iter().filter(|timed| matches!(timed.action, RunAction::Signal { .. }))
                    {
                        self.act(name, script, run.id, &timed.action).await?;
                    }
                }
                // A child workflow may start at any time.
                for timed in script.actions.iter().filter(|timed| matches!(timed.action, RunAction::Reject { .. })) {
                    self.act(name, script, run.id, &timed.action).await?;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records a finished run with its steps. After a forced cancel, the steps end later than the run.
    async fn read(&mut self, run: RunId) -> Result<(), Error> {
        let has_ended = |step: &StepView| step.undo.as_deref().into_iter().chain([step]).all(|it| it.state.has_ended());
        loop {
            let (run, steps) = self.nodes.call_with_retry(|client| read_run(client, run)).await?;
            if steps.iter().all(has_ended) {
                self.recorder.record(Event::Workflow(WorkflowEvent::Read { run: Box::new(run), steps }));
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn list_runs(client: Client, task: &str) -> Result<Vec<RunView>, Error> {
    let mut query = RunQuery::default();
    let mut runs = Vec::new();
    loop {
        let page = client.list_runs(task, &query).await?;
        runs.extend(page.items);
        let Some(token) = page.next_page_token else { return Ok(runs) };
        query.page_token = Some(token);
    }
}

/// Reads a run, and its steps followed by their items.
async fn read_run(client: Client, run: RunId) -> Result<(RunView, Vec<StepView>), Error> {
    let view = client.get_run(run).await?;
    let mut steps = client.all_steps(run, None).await?;
    let with_items: Vec<_> = steps.iter().filter(|step| step.items.is_some()).map(|step| step.step.clone()).collect();
    for step in with_items {
        steps.extend(client.all_steps(run, Some(&step)).await?);
    }
    Ok((view, steps))
}
