//! The records of plain runs and of the parts of a fan-out, and whether such a run may be repeated by itself.

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{
    CallLink, Delivery, EventKey, FanOut, InputChange, Json, Plan, Run, RunId, RunState, StepKey, StepRow, TaskId,
    TaskSpec, TaskState, WorkFacts, WorkState, WorkflowRun, limits, plan,
};

use super::reader::Chains;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunBlob};

/// How many earlier runs of a fan-out are searched for its parts.
const MAX_FAN_OUTS: usize = 16;

/// A part of an earlier run of a fan-out.
#[derive(Debug)]
pub struct EarlierPart {
    /// The newest of its runs, unless retention has removed it.
    pub run: Option<Run>,
    pub is_made: bool,
}

/// Returns what makes a part the same in two runs.
pub(crate) fn part_name(worker: Option<&String>, index: u32, total: u32) -> String {
    worker.cloned().unwrap_or_else(|| format!("{index} of {total}"))
}

impl Chains<'_> {
    /// Plans the retry of a finished run that is no workflow, with this definition and this payload of its own.
    pub fn plan_run(self, run: &Run, spec: &TaskSpec, payload: Option<&Json>, is_forced: bool) -> StoreResult<Plan> {
        let sent = self.payload(run)?;
        let payload = payload.or(spec.payload.as_ref());
        let is_same = sent.as_ref() == payload || EventKey::of(sent.as_ref()) == EventKey::of(payload);
        Ok(plan(WorkFacts {
            state: run.work_state(),
            input: if is_same { InputChange::Same } else { InputChange::Changed },
            waits_for_person: spec.delivery == Delivery::AtMostOnce && !is_forced,
            is_repeated: true,
            ..WorkFacts::default()
        }))
    }

    /// Returns the parts of a fan-out by name, with those of the runs that it retries where it has created none.
    pub fn parts(self, id: RunId) -> StoreResult<BTreeMap<String, EarlierPart>> {
        let mut found = BTreeMap::<String, EarlierPart>::new();
        let mut next = Some(id);
        for _ in 0..MAX_FAN_OUTS {
            let Some(parent) = next.map(|id| schema::finished_run(self.0, id)).transpose()?.flatten() else { break };
            let (Some((total, _)), Some(counts)) = (parent.shards(), parent.parts()) else { break };
            let workers =
                schema::run_blob(self.0, parent.id, RunBlob::Workers)?.map(|it| it.names()).unwrap_or_default();
            let mut runs = self.part_runs(&parent)?;
            // Below level 18 nothing lists the parts that succeeded, and those are removed first.
            let failed = runs.values().filter(|run| run.state != RunState::Succeeded).count() as u32;
            let are_others_made = counts.succeeded + counts.failed == total && failed == counts.failed;
            for index in 0..total {
                let run = runs.remove(&index).map(|run| self.newest(run.id)).transpose()?.and_then(|(_, run)| run);
                let is_listed = parent.details.parts.as_ref().map_or(are_others_made, |it| it.made.contains(index));
                let is_made = run.as_ref().map_or(is_listed, |run| run.work_state() == WorkState::Made);
                let name = part_name(workers.get(index as usize), index, total);
                if found.get(&name).is_none_or(|newer| newer.run.is_none() && !newer.is_made) {
                    found.insert(name, EarlierPart { run, is_made });
                }
            }
            next = parent.retry_of;
        }
        Ok(found)
    }

    /// Returns whether a task is a part whose id the retry of its fan-out would send again. Under a new id, its receiver
    /// could not drop the repeat.
    pub(crate) fn has_id_for_retry(self, task: &TaskState) -> StoreResult<bool> {
        let Some(FanOut::Part(part)) = task.flow.as_ref().and_then(|flow| flow.fan) else { return Ok(false) };
        let Some((_, first)) = task.one_shot_run else { return Ok(false) };
        let may_have_arrived = |run: Run| match run.work_state() {
            WorkState::NotMade => run.attempt > 0 || run.details.work_id.is_some(),
            state => state == WorkState::InDoubt,
        };
        Ok(self.newest(first)?.1.is_some_and(may_have_arrived) && lookups::run(self.0, part.of)?.is_some())
    }

    /// Returns the first run of each part that retention has kept, by its index.
    fn part_runs(self, parent: &Run) -> StoreResult<BTreeMap<u32, Run>> {
        let mut tasks: Vec<TaskState> = Vec::new();
        if let Some(records) = &parent.details.parts {
            for id in records.tasks.iter().flat_map(|(first, count)| first.0..first.0 + u64::from(*count)) {
                tasks.extend(schema::task(self.0, TaskId(id))?);
            }
        } else {
            let first = schema::task_key(TaskId::at(parent.turn().place()));
            let rows = self.0.scan(schema::TASKS, Bound::Included(&first), Bound::Unbounded, false);
            for row in rows.take(limits::SCAN_ROWS) {
                let task: TaskState = schema::decode(&row?.1)?;
                if Some(task.created_at) > parent.finished_at {
                    break;
                }
                tasks.push(task);
            }
        }
        let mut runs = BTreeMap::new();
        for task in tasks {
            if let Some(FanOut::Part(part)) = task.flow.as_ref().and_then(|flow| flow.fan)
                && let Some((_, run)) = task.one_shot_run.filter(|_| part.of == parent.id)
            {
                runs.extend(lookups::run(self.0, run)?.map(|run| (part.index, run)));
            }
        }
        Ok(runs)
    }

    /// Returns why the run of a step or of a part must not be repeated by itself: its chain has undone or passed it.
    /// `payload` is the request's.
    pub fn objection(self, run: &Run, payload: Option<&Json>) -> StoreResult<Option<String>> {
        let whole = run.part().map(|part| lookups::run(self.0, part.of)).transpose()?.flatten();
        let called =
            |link: &CallLink| Ok(Some(format!("run {} belongs to step {:?} of run {}", run.id, link.step, link.run)));
        if let Some(link) = &whole.as_ref().unwrap_or(run).details.called_by {
            return called(link);
        }
        let is_changed = payload.is_some()
            && run.for_step().is_some()
            && EventKey::of(payload) != EventKey::of(lookups::own_payload(self.0, run)?.as_ref());
        if let Some(part) = run.part()
            && let (newest, Some(retry)) = self.newest(part.of)?
            && newest != part.of
        {
            let worker = run.work.as_ref().and_then(|work| work.route.worker.as_ref());
            let reached = schema::run_blob(self.0, newest, RunBlob::Workers)?.map(|it| it.names()).unwrap_or_default();
            if !retry.state.is_finished() || worker.is_none_or(|worker| reached.contains(worker)) {
                return Ok(Some(format!(
                    "run {} is a part of run {}, which was retried as run {newest}",
                    run.id, part.of
                )));
            }
        }
        let mut above = run.for_step();
        let mut is_cleanup = false;
        while let Some((id, key)) = above {
            let objection = |why: &str| Ok(Some(format!("run {} belongs to workflow run {id}, which {why}", run.id)));
            let Some((parent, state)) = lookups::run(self.0, id)?.zip(self.workflow(id)?) else {
                return if run.state == RunState::Succeeded { Ok(None) } else { objection("retention has removed") };
            };
            is_cleanup |= key.is_undo() || key.step >= state.graph.steps;
            let is_failing = !is_cleanup && state.outcome.is_some_and(|outcome| outcome != RunState::Succeeded);
            if let Some(link) = parent.details.called_by.as_ref().filter(|_| is_failing) {
                return called(link);
            }
            if parent.details.retried_as.is_some() {
                return objection(&format!("was retried as run {}", self.newest(id)?.0));
            } else if is_failing && state.is_cancelled() {
                return objection("was cancelled");
            } else if is_failing && self.undoes_other_work(&state, key, run.is_workflow())? {
                return objection("undoes its results");
            } else if !is_cleanup && !is_failing && schema::compiled_step(self.0, state.version(), key.step)?.races {
                return objection("goes on with another step in its place");
            } else if is_changed
                && !is_cleanup
                && schema::compiled_step(self.0, state.version(), key.step)?.undo.is_some()
            {
                return objection("would undo it with another payload than this one");
            }
            above = parent.for_step();
        }
        Ok(None)
    }

    /// Returns whether a failing run has undone results, or has yet to. What a child owes for itself does not count.
    fn undoes_other_work(self, run: &WorkflowRun, key: StepKey, is_child: bool) -> StoreResult<bool> {
        let mut next = run.graph.first_undo.filter(|_| !run.has_records());
        while let Some(step) = next {
            if schema::step_row(self.0, run.id, StepKey::undo(step))? != StepRow::default() {
                return Ok(true);
            }
            next = schema::compiled_step(self.0, run.version(), step)?.next_undo;
        }
        let has_failed = !schema::step_row(self.0, run.id, key)?.stands();
        Ok(run.recovery.has_undone || (run.has_undos && !(is_child && has_failed && run.failed_undos > 0)))
    }
}
