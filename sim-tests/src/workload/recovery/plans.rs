//! Reads the plan of a retry before it starts, and records it beside what the retry has done.

use campanile_client::{Client, Error};
use campanile_model::api::{PlannedStep, RetryFrom, RetryRequest, StepView};
use campanile_model::{RunId, StepState};

use super::is_refusal;
use crate::history::{Event, OrderEvent};
use crate::workload::in_process;
use crate::workload::nodes::Nodes;
use crate::workload::recorder::Recorder;

/// It is empty if the retry has no plan for its steps.
#[derive(Default)]
pub struct Plan(Vec<PlannedStep>);

impl Plan {
    pub async fn read(nodes: &mut Nodes, run: RunId, request: &RetryRequest) -> Result<Self, Error> {
        // A plan predicts details, so it is compared only in rule seeds, which have no faults.
        if request.from == Some(RetryFrom::Undo) || in_process::replica().is_none() {
            return Ok(Self::default());
        }
        match nodes.call_with_retry(|client| async move { client.plan_retry(run, request).await }).await {
            Err(error) if is_refusal(&error) => Ok(Self::default()),
            plan => Ok(Self(plan?.steps)),
        }
    }

    /// Records the plan for each step of the finished retry `run` that has succeeded or was skipped.
    pub async fn compare(&self, nodes: &mut Nodes, run: RunId, recorder: &Recorder) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let steps = nodes.call_with_retry(|client| async move { client.all_steps(run, None).await }).await?;
        for step in steps.iter().filter(|step| has_ended_well(step)) {
            let name = step.step.as_str();
            let lines: Vec<_> = self.0.iter().filter(|line| line.step == name).cloned().collect();
            // That a step runs or stops the retry is planned on the assumption that the steps before it succeed first.
            let is_assumed = lines.iter().any(|line| matches!(line.action.as_str(), "run" | "stop"));
            if is_assumed && !follows_its_needs(step, &steps) {
                continue;
            }
            let read_items = |client: Client| async move { client.all_steps(run, Some(name)).await };
            let items = if step.items.is_some() { nodes.call_with_retry(read_items).await? } else { Vec::new() };
            let kept_items = items.iter().filter(|item| item.kept && item.state == StepState::Succeeded).count() as u32;
            recorder.record(Event::Order(OrderEvent::Planned { run, lines, step: Box::new(step.clone()), kept_items }));
        }
        Ok(())
    }
}

fn has_ended_well(step: &StepView) -> bool {
    matches!(step.state, StepState::Succeeded | StepState::Skipped)
}

/// Returns whether all steps before a step have succeeded or were skipped, and none has been overtaken by a successor.
fn follows_its_needs(step: &StepView, steps: &[StepView]) -> bool {
    let mut needs = steps.iter().filter(|other| step.needs.contains(&other.step));
    needs.all(|need| has_ended_well(need) && need.finished_at <= step.finished_at && follows_its_needs(need, steps))
}
