//! Checks that the rows of workflow runs agree with each other and with their runs.

use std::collections::BTreeSet;

use campanile_model::{
    Phase, Rule, RunId, StepCounts, StepKey, StepPart, StepRow, StepSet, StepStage, StepState, Timer, WorkflowRun,
};

use super::{Rows, Violations};
use crate::error::StoreResult;
use crate::schema;
use crate::view::View;

impl View {
    pub(super) fn check_workflows(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let prefixes = |family, length: usize| -> StoreResult<BTreeSet<Vec<u8>>> {
            self.scan_all(family).map(|row| Ok(row?.0[..length].to_vec())).collect()
        };
        let is_current = |(id, version)| rows.tasks.get(&id).is_some_and(|task| task.version == version);
        let may_run =
            |key: &[u8]| rows.versions.contains_key(key) || schema::parse_version_key(key).is_some_and(is_current);
        let workflows = rows.specs.iter().filter(|(key, spec)| spec.target.workflow().is_some() && may_run(key));
        violations.require(
            prefixes(schema::GRAPHS, 12)?.iter().eq(workflows.map(|(key, _)| key)),
            || "the compiled graphs are not those of the stored workflows",
        );
        let mut with_rows = prefixes(schema::STEPS, 8)?;
        let mut evaluated = Vec::new();
        let mut owned = BTreeSet::new();
        let runs = || rows.live.values().chain(rows.finished.values());
        let mut states = Vec::new();
        let mut held = Vec::new();
        for run in runs() {
            // A run that is not a workflow has rows only for the steps that wait for it.
            if run.flow.as_ref().is_some_and(|flow| flow.flow.is_followed)
                && (run.finished_at.is_none() || run.is_on_end_due())
            {
                with_rows.remove(&schema::run_key(run.id)[..]);
            }
            let workflow = if run.is_workflow() { self.workflow_run(run.id)? } else { None };
            let Some(workflow) = workflow else {
                violations
                    .require(!run.is_workflow() || run.state.is_finished(), || format!("run {} has no steps", run.id));
                continue;
            };
            with_rows.remove(&schema::run_key(run.id)[..]);
            evaluated.extend(workflow.needs_evaluation().then_some(run.id));
            let has_ended = workflow.forced || workflow.phase >= Phase::Done;
            violations.require(has_ended == run.state.is_finished(), || {
                format!("run {} is {:?}, but its workflow is in phase {:?}", run.id, run.state, workflow.phase)
            });
            let timers = rows.timers.get(&Timer::Retry(run.id)).into_iter().flatten();
            let mut times = timers.filter(|timer| timer.token == Some(run.token)).map(|timer| timer.key.wake_at);
            violations.require(workflow.wake_at.is_none_or(|wake_at| times.any(|at| at == wake_at)), || {
                format!("workflow run {} has no timer at {:?}", run.id, workflow.wake_at)
            });
            for row in schema::removable_step_rows(self.read(), run.id, usize::MAX)? {
                owned.extend(row.owned_run);
                held.extend(row.held_run);
            }
            if workflow.phase <= Phase::Done {
                self.check_steps(&workflow, rows, violations)?;
            }
            states.push(workflow);
        }
        for workflow in &states {
            let reads = |other: &&WorkflowRun| {
                other.phase < Phase::Done && other.retry.as_ref().is_some_and(|source| source.run == workflow.id)
            };
            violations.require(states.iter().filter(reads).count() == workflow.readers as usize, || {
                format!("workflow run {} counts {} retries that read it", workflow.id, workflow.readers)
            });
        }
        self.check_approvals(&states, violations)?;
        held.sort_unstable();
        let mut counted: Vec<RunId> = states.iter().flat_map(|run| vec![run.id; run.holders as usize]).collect();
        counted.sort_unstable();
        violations.require(held == counted, || format!("steps hold the runs {held:?}, but {counted:?} count them"));
        evaluated.sort_unstable();
        violations.require(with_rows.is_empty(), || format!("rows of steps belong to no run: {with_rows:02x?}"));
        violations.require(self.runs_to_evaluate(RunId(0), usize::MAX)? == evaluated, || {
            format!("the runs that are listed for evaluation are not {evaluated:?}")
        });
        let step_runs: BTreeSet<RunId> = runs().filter(|run| run.owned_step().is_some()).map(|run| run.id).collect();
        violations.require(step_runs == owned, || format!("steps own the runs {owned:?}, but there are {step_runs:?}"));
        Ok(())
    }

    /// Checks that the steps that wait for a signal are listed, and no others.
    fn check_approvals(&self, runs: &[WorkflowRun], violations: &mut Violations) -> StoreResult<()> {
        let mut listed = schema::all_approvals(self.read()).collect::<StoreResult<BTreeSet<_>>>()?;
        let cursor = schema::approvals_cursor(self.read())?;
        for run in runs {
            // A run that was cancelled by force below level 17 is not live, and so is never visited.
            let is_indexed =
                self.level().has(Rule::Approvals) && cursor.is_none_or(|after| run.id <= after) && !run.forced;
            for step in run.active.iter() {
                if self.step_row(run.id, StepKey::whole(step))?.stage == StepStage::AwaitingSignal {
                    violations.require(listed.remove(&(run.id, step)) || !is_indexed, || {
                        format!("step {step} of run {} waits for a signal, but is not listed", run.id)
                    });
                }
            }
        }
        for journal in self.all_journals()? {
            if let Some(row) = self.chains().first_open(&journal)?.filter(|row| row.awaits_signal()) {
                violations.require(listed.remove(&(row.run, row.position)), || format!("{row:?} is not listed"));
            }
        }
        violations.require(listed.is_empty(), || format!("the steps {listed:?} are listed, but wait for no signal"));
        Ok(())
    }

    /// Recomputes a workflow run's counts and sets from the rows of its steps.
    fn check_steps(&self, run: &WorkflowRun, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let id = run.id;
        let mut counts = StepCounts::waiting(run.graph.steps);
        let mut active = StepSet::default();
        let mut permits = 0;
        for step in 0..run.graph.all_steps {
            // Among the undos, an item in doubt may be sent again. It is not one of the step's running items.
            let undo_key = Some(run.active_key(step)).filter(|key| key.part != StepPart::Whole && key.step == step);
            let undo = self.step_row(id, undo_key.unwrap_or(StepKey::undo(step)))?;
            let row = self.step_row(id, StepKey::whole(step))?;
            counts.shift(u32::from(step < run.graph.steps), StepState::Waiting, row.stage.state());
            let is_active = |row: &StepRow| !matches!(row.stage, StepStage::Waiting | StepStage::Ended(_));
            if is_active(&row) || is_active(&undo) {
                active.insert(step);
                permits += row.items.map_or(1, |items| items.counts.running.max(1));
            }
            let items = (0..row.items.map_or(0, |items| items.started))
                .map(|item| StepKey::item(step, item))
                .filter(|key| Some(*key) != undo_key)
                .map(|key| self.step_row(id, key));
            let items = items.collect::<StoreResult<Vec<_>>>()?;
            let running = items.iter().filter(|item| is_active(item)).count() as u32;
            violations.require(running == row.items.map_or(0, |items| items.counts.running), || {
                format!("step {step} of run {id} has {running} running items, but counts {:?}", row.items)
            });
            for part in items.iter().chain([&row, &undo]) {
                let contradiction = part.contradiction(run.has_records());
                violations.require(contradiction.is_none(), || {
                    format!("step {step} of run {id}: {}: {part:?}", contradiction.unwrap_or_default())
                });
                let is_live = part.run.is_some_and(|run| self.is_under_way(rows, run));
                violations.require(is_live || part.stage != StepStage::Started, || {
                    format!("step {step} of run {id} waits for {:?}, which is not live", part.run)
                });
                violations.require(
                    part.until.is_none_or(|until| run.wake_at.is_some_and(|at| at <= until.max(self.time()))),
                    || {
                        format!(
                            "step {step} of run {id} waits until {:?}, but the run wakes at {:?}",
                            part.until, run.wake_at
                        )
                    },
                );
            }
        }
        violations.require((counts, &active, permits) == (run.counts, &run.active, run.permits), || {
            format!("the steps of run {id} add up to {counts:?}, {active:?} and {permits} permits, but it has {run:?}")
        });
        violations
            .require(run.graph.parallel.is_none_or(|max| permits <= max), || format!("run {id} exceeds `parallel`"));
        Ok(())
    }
}
