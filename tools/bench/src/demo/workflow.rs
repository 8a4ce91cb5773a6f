//! The demo's workflow: one run that starts before the leader is killed, and ends after it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use campanile_client::{Client, Condition};
use campanile_model::RunId;
use tokio::sync::watch;
use tokio::time::sleep;

use super::screen::Screen;
use crate::clock::Micros;
use crate::cluster::ProcessCluster;
use crate::settle::runs_ended;
use crate::workflow::{Graph, Workers, explain, succeeded};

/// How long before the kill the run starts, which puts the kill in the middle of [`HELD_STEP`].
pub const LEAD: Duration = Duration::from_millis(2000);
const STEP_TIME: Duration = Duration::from_millis(800);
const TASK: &str = "sales-report";
const STEPS: [(&str, &[&str]); 7] = [
    ("extract", &[]),
    ("clean", &["extract"]),
    ("enrich", &["extract"]),
    ("merge", &["clean", "enrich"]),
    ("load", &["merge"]),
    ("index", &["merge"]),
    ("report", &["load", "index"]),
];
/// This step does not end before the kill, so that the run spans the kill on a slow machine too.
const HELD_STEP: &str = "merge";

pub struct DemoWorkflow {
    client: Client,
    workers: Workers,
    /// Lets [`HELD_STEP`] end.
    released: watch::Sender<bool>,
    run: Option<RunId>,
    killed_at: Option<Micros>,
    /// How many executions have been shown.
    shown: usize,
}

impl DemoWorkflow {
    /// Creates the workflow's task, and starts its worker.
    pub async fn create(client: &Client) -> Result<Self> {
        let (released, is_released) = watch::channel(false);
        let work = move |step: &str| {
            let is_held = step == HELD_STEP;
            let mut is_released = is_released.clone();
            async move {
                sleep(STEP_TIME).await;
                // An error means that the demo is over.
                let _ = is_released.wait_for(|is_released| *is_released || !is_held).await;
            }
        };
        let workers = Workers::start(std::slice::from_ref(client), work).await?;
        client.put_task(TASK, &Graph::new(&STEPS).task(), Condition::None).await.context("creating the workflow")?;
        Ok(Self { client: client.clone(), workers, released, run: None, killed_at: None, shown: 0 })
    }

    pub async fn trigger(&mut self, screen: &Screen) -> Result<()> {
        let run = self.client.trigger_task(TASK, Some(TASK)).await.context("triggering the workflow")?.run;
        self.run = Some(run);
        screen.event(format!("workflow {TASK}: started run {run} of {} steps", STEPS.len()));
        Ok(())
    }

    pub fn killed(&mut self, at: Micros) {
        self.killed_at = Some(at);
        self.released.send_replace(true);
    }

    /// Shows the steps that the worker has executed since the last call.
    pub fn show_progress(&mut self, screen: &Screen) {
        for execution in self.workers.executions_from(self.shown) {
            self.shown += 1;
            screen.event(format!("workflow {TASK}: step {} done ({} of {})", execution.step, self.shown, STEPS.len()));
        }
    }

    /// Waits until all steps have been executed, and all runs of the cluster have ended. Checks the run, and returns a
    /// line for the verdict.
    pub async fn finish(mut self, cluster: &ProcessCluster, screen: &Screen, within: Duration) -> Result<String> {
        let Some(id) = self.run else { return Ok("not started".into()) };
        self.released.send_replace(true);
        let executed = self.workers.wait_for(STEPS.len(), within).await;
        self.show_progress(screen);
        let ended = if executed.is_ok() { runs_ended(cluster, within).await } else { executed };
        let run = succeeded(&self.client, id).await;
        let run = explain(ended, run)?;
        Graph::new(&STEPS).check(&[id], &self.workers.take())?;
        let steps = format!("each of {} steps ran once and in order", STEPS.len());
        let Some(killed_at) = self.killed_at else { return Ok(steps) };
        let finished_at = run.finished_at.with_context(|| format!("run {id} has succeeded, but has no end time"))?;
        let before = killed_at.after(run.fired_at) as f64 / 1e6;
        let after = -killed_at.after(finished_at) as f64 / 1e6;
        let span = format!("from {before:.1} s before the kill to {after:.1} s after it");
        ensure!(before > 0.0 && after > 0.0, "run {id} did not span the kill: it lasted {span}");
        Ok(format!("{steps}, {span}"))
    }
}
