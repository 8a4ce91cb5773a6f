//! Workflow runs. `apply` decides which steps are ready and starts them; the leader only evaluates expressions.
//!
//! Commands never advance a workflow run themselves. They leave a [`Notice`] for it, such as "this step's run has
//! ended". After the entry's last command, [`Apply::advance_workflows`] gives each run its notices and lets a [`Driver`]
//! advance it. No handler can therefore be re-entered, and a run's row is written once for many notices.
//!
//! The work of an entry is bounded. A run that has more to do arms its timer, and continues in a later entry.

mod approvals;
mod carry;
mod children;
mod clock;
mod commands;
mod definitions;
mod driver;
mod evaluations;
mod events;
mod generations;
mod graph;
mod items;
mod keep;
mod legacy;
mod phases;
mod removal;
mod results;
mod retry;
mod settle;
mod sharing;
mod start;
mod stop;
#[cfg(test)]
mod tests;
mod undo;
mod work;

use campanile_model::{
    AttemptItem, Phase, Rule, Run, RunContext, RunId, RunState, StepCounts, TaskState, WorkflowContext, WorkflowRun,
};
use campanile_seam::knob;

use super::context::Apply;
use super::notice::{Notice, RunResult, WorkflowStart};
use crate::chains::Chains;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema;
use driver::Driver;

/// The units of work that one entry spends on all workflow runs. A unit starts, ends or visits one step.
const WORK_PER_ENTRY: u32 = 2000;
/// The least work that a run gets when many share an entry, as long as the entry has work left.
const MIN_WORK_PER_RUN: u32 = 16;
/// A larger run shows what a retry of one step has settled only after a retry of its own.
const MAX_RECOUNTED_SIZE: u32 = 1000;
/// The deduplicated steps that one follow-up of a run ends.
const WAITERS_PER_FOLLOW_UP: usize = 32;

impl Apply<'_> {
    /// Leaves a notice for a workflow run, which gets it at the end of the entry.
    pub fn notify(&mut self, run: RunId, notice: Notice) {
        self.notices.entry(run).or_default().push(notice);
    }

    /// Advances every workflow run that has notices. Children go before their parents, so that a parent gets the
    /// results of many children at once.
    pub fn advance_workflows(&mut self) -> StoreResult<()> {
        let mut work_left = knob!(WorkflowWork, WORK_PER_ENTRY);
        while let Some((id, notices)) = self.notices.pop_last() {
            let share = (work_left / (self.notices.len() as u32 + 1)).max(MIN_WORK_PER_RUN).min(work_left);
            if notices.iter().any(|it| matches!(it, Notice::JournalDue | Notice::CallEnded { .. })) {
                work_left -= self.advance_journal(id, notices, share)?;
                continue;
            }
            let Some(run) = schema::workflow_run(&self.read(), id)? else { continue };
            let recounts =
                run.size <= MAX_RECOUNTED_SIZE && notices.iter().any(|it| matches!(it, Notice::RetriedAlone));
            let spent = Driver::new(self, run).advance(notices, share)?;
            if recounts {
                self.recount(id)?;
            }
            work_left = work_left.saturating_sub(spent);
        }
        Ok(())
    }

    /// Creates the workflow state of a run that has just fired. The run may still have to wait for its task's overlap
    /// policy or limits.
    pub fn create_workflow_run(&mut self, run: &Run, task: &TaskState, start: &WorkflowStart) -> StoreResult<()> {
        let graph = self.current_graph_header((run.task, run.version))?;
        let mut retried = run.retry_of.map(|id| schema::workflow_run(&self.read(), id)).transpose()?.flatten();
        let mut starters = start.starters.clone();
        let first_starter = retried.as_ref().and_then(|retried| retried.context.starters.first());
        for starter in first_starter.into_iter().chain(&self.caller).chain(&run.details.starters) {
            starters.extend((!starters.contains(starter)).then(|| starter.clone()));
        }
        retried.take_if(|_| start.retry.is_none());
        let RunContext { trace, cause, .. } = run.passed_on();
        let (events_from, events) = self.event_position(run, &graph, start, retried.as_ref())?;
        let context = WorkflowContext {
            task: run.task,
            version: run.version,
            namespace: task.namespace.clone(),
            name: task.display_name(),
            scheduled_at: run.scheduled_for(),
            origin: run.origin,
            trace,
            starters,
            cause,
            events_from,
            occurrence: (self.level().has(Rule::WorkIds)).then(|| run.occurrence()),
        };
        let mut workflow = WorkflowRun {
            ready: graph.roots.clone(),
            counts: StepCounts::waiting(graph.steps),
            deadline: run.ends_by(),
            ancestors: start.ancestors.clone(),
            size: graph.all_steps,
            retry: start.retry.clone(),
            events,
            ..WorkflowRun::new(run.id, context, graph)
        };
        if workflow.retry.is_some() {
            workflow.phase = Phase::Keeping;
            workflow.changed = workflow.ready.iter().collect();
            self.notify(run.id, Notice::Wake);
        }
        if self.level().has(Rule::RetryChains) {
            self.join_chain(&mut workflow, start, retried.as_ref())?;
        }
        schema::put_workflow_run(self.overlay, &workflow);
        self.set_interests(&workflow, true)?;
        if let Some(mut retried) = retried {
            retried.readers += 1;
            self.stop_keeping_events(&mut retried)?;
            schema::put_workflow_run(self.overlay, &retried);
        }
        Ok(())
    }

    /// The hook at the end of every run: tells the run's own workflow state, and the step that started the run.
    pub fn notify_run_ended(&mut self, run: &Run) -> StoreResult<()> {
        if run.is_workflow() {
            self.notify(run.id, Notice::Ended);
        }
        // No undo may overtake the calls of a function. This is done again when they have stopped.
        if Chains(&self.read()).has_open_steps(run)? {
            return Ok(());
        }
        if let Some(link) = &run.details.called_by {
            let result = RunResult::of(&self.read(), run)?;
            let has_failed = run.state != RunState::Succeeded;
            let is_in_doubt = has_failed && (run.in_doubt() > 0 || Chains(&self.read()).was_interrupted(run)?);
            let is_partial = has_failed && (run.is_parent() || run.details.journal.is_some());
            self.notify(link.journal, Notice::CallEnded { position: link.position, result, is_in_doubt, is_partial });
        }
        if run.details.for_step.is_some() {
            self.notify(Chains(&self.read()).top(run)?, Notice::RetriedAlone);
        }
        if let Some(link) = run.step().filter(|_| run.part().is_none()) {
            let result = RunResult::of(&self.read(), run)?;
            self.notify(link.run, Notice::RunEnded(link.key, result));
        }
        Ok(())
    }

    /// Ends some of the deduplicated steps that wait for a finished run. Returns whether more may be waiting.
    pub fn notify_waiters(&mut self, holder: &Run) -> StoreResult<bool> {
        // A step also waits for a retry that a person has started.
        let is_retry = holder.retry_of.is_some() && self.level().has(Rule::RetryChains);
        if !is_retry && holder.flow.as_ref().is_none_or(|flow| flow.flow.dedup.is_none()) {
            return Ok(false);
        }
        let waiters = schema::step_waiters(&self.read(), holder.id, WAITERS_PER_FOLLOW_UP)?;
        for (run, key) in &waiters {
            schema::delete_step_waiter(self.overlay, holder.id, *run, *key);
            let result = RunResult::of(&self.read(), holder)?;
            self.notify(*run, Notice::RunEnded(*key, result));
        }
        Ok(waiters.len() == WAITERS_PER_FOLLOW_UP)
    }

    /// Handles the timer of a workflow run or a journal. Returns whether it was due.
    pub fn wake_workflow(&mut self, item: &AttemptItem) -> StoreResult<bool> {
        let Some(run) = schema::workflow_run(&self.read(), item.run)? else {
            let link = schema::finished_run(&self.read(), item.run)?.and_then(|run| run.details.journal);
            return Ok(link.inspect(|link| self.notify(link.id, Notice::JournalDue)).is_some());
        };
        let Some(wake_at) = run.wake_at else { return Ok(false) };
        if wake_at > self.time {
            // The leader's clock was ahead of log time. The timer's row is still in the time index.
            self.emit(Effect::RunTimerArmed { run: run.id, token: run.token.unwrap_or_default(), wake_at });
            return Ok(false);
        }
        self.notify(run.id, Notice::Wake);
        Ok(true)
    }
}
