//! Copies the rows of a damaged state that verify, and removes what refers to the others.
//!
//! Only some tables can do without rows. They hold payloads, results and finished runs, and so most of the bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use campanile_model::{
    DelayedJob, DeleteTask, Json, LedgerRow, QueueTarget, RunId, StepRow, Target, TaskName, TaskSpec, TaskState,
    TaskStatus,
};

use super::Repair;
use crate::apply::context::{Apply, ApplyResult};
use crate::engine::{Disk, Family, Read};
use crate::schema::{self, FailureRow, RunBlob, Subspace};
use crate::{DumpPage, Loader, Store, StoreError, StoreResult};

/// The tables that can lose rows, and what is lost with them.
const SALVAGEABLE: [(Family, &str); 7] = [
    (schema::SPECS, "one-time tasks, parts and earlier versions of tasks"),
    (schema::RUNS, "payloads, results, checkpoints and finished runs"),
    (schema::IDEM, "idempotency and dedup keys"),
    (schema::RUN_INDEX, "counts of runs by minute"),
    (schema::RUN_LABELS, "entries of the index of runs by label"),
    (schema::RUN_SETS, "an index of runs, which is built again"),
    (schema::UNSETTLED, "entries of the list of runs with work in doubt"),
];
/// How often the keys between two unreadable places are halved in the search for readable ones.
const SEARCH_DEPTH: u32 = 8;

/// What a salvage has lost.
#[derive(Debug, Default, serde::Serialize)]
pub struct Loss {
    /// Describes the damaged tables.
    pub tables: Vec<&'static str>,
    pub finished_runs: BTreeSet<RunId>,
    /// The runs and jobs that have lost their payloads. The unfinished ones are cancelled.
    pub payloads: BTreeSet<RunId>,
    /// The one-time tasks and parts that have lost their definitions, as `NAMESPACE/NAME`. They are deleted.
    pub tasks: BTreeSet<String>,
}

fn lost_payload() -> Json {
    Json::from_value(&"this payload was lost with a damaged file".into())
}

fn lost_definition() -> TaskSpec {
    TaskSpec { payload: Some(lost_payload()), ..TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("lost"))) }
}

/// Copies the readable rows between two keys, which are included. Returns whether all were readable.
fn copy_rows(
    read: &dyn Read,
    loader: &Loader,
    family: Family,
    mut ends: [Vec<u8>; 2],
    depth: u32,
) -> StoreResult<bool> {
    for reverse in [false, true] {
        let [lower, upper] = ends.clone();
        let mut rows = read.scan(family, Bound::Included(&lower), Bound::Included(&upper), reverse);
        loop {
            let Some(row) = rows.next() else { return Ok(true) };
            let Ok(row) = row else { break };
            ends[usize::from(reverse)].clone_from(&row.0);
            loader.add(DumpPage { family: family.name.to_owned(), rows: vec![row], next: None })?;
        }
    }
    let [lower, upper] = ends;
    let middle = middle_key(&lower, &upper);
    if depth > 0 && lower < middle && middle < upper {
        copy_rows(read, loader, family, [lower, middle.clone()], depth - 1)?;
        copy_rows(read, loader, family, [middle, upper], depth - 1)?;
    }
    Ok(false)
}

fn middle_key(lower: &[u8], upper: &[u8]) -> Vec<u8> {
    let shared = lower.iter().zip(upper).take_while(|(a, b)| a == b).count();
    let rest = |key: &[u8]| u128::from_be_bytes(std::array::from_fn(|at| key.get(shared + at).copied().unwrap_or(0)));
    [&lower[..shared], &rest(lower).midpoint(rest(upper)).to_be_bytes()].concat()
}

impl Repair {
    /// Makes a consistent state on the empty disk `target`, at the log index of the damaged one. After the rest of the
    /// log, [`Self::cancel_runs_without_payloads`] must follow.
    pub fn salvage(damaged: &Store, target: &Arc<dyn Disk>) -> StoreResult<Loss> {
        let view = damaged.view();
        let loader = Loader::open(target.clone())?;
        let mut loss = Loss::default();
        for family in schema::FAMILIES {
            if !copy_rows(view.read(), &loader, family, [vec![0], vec![u8::MAX]], SEARCH_DEPTH)? {
                let known = SALVAGEABLE.iter().find(|(salvageable, _)| *salvageable == family);
                let refusal = || StoreError::Corrupt(format!("the table {:?} cannot be salvaged", family.name));
                loss.tables.push(known.ok_or_else(refusal)?.1);
            }
        }
        loader.finish(view.index())?;
        let store = Store::open(target.clone())?;
        Self::new(&store, view.index()).remove_references(&mut loss)?;
        store.flush()?;
        drop(store);
        // Those steps made no ids, so the log may use their indexes again.
        Loader::open(target.clone())?.finish(view.index())?;
        Ok(loss)
    }

    fn remove_references(&mut self, loss: &mut Loss) -> StoreResult<()> {
        let mut task_of_lost = BTreeMap::new();
        self.each(schema::TASKS, &[], |apply, _, task: TaskState| {
            apply.replace_lost_definitions(&task)?;
            task_of_lost.extend(apply.forget_lost_runs(task.clone())?.into_iter().map(|run| (run, task.clone())));
            Ok(())
        })?;
        loss.finished_runs.extend(task_of_lost.keys());
        self.each_raw(schema::STEPS, &[], |apply, (key, value)| {
            if schema::is_step_row_key(&key) {
                let row: StepRow = schema::decode(&value)?;
                if let Some(run) = row.run.filter(|_| row.owns_run)
                    && apply.version_of(run)?.is_none()
                {
                    loss.finished_runs.insert(run);
                    schema::put(apply.overlay, schema::STEPS, key, &StepRow { run: None, ..row });
                }
            }
            Ok(())
        })?;
        let indexes = [
            (schema::RUN_INDEX, schema::indexed_run_prefix()),
            (schema::FAILURES, schema::failure_prefix()),
            (schema::NAMES, schema::subspace_prefix(Subspace::DeadLetter)),
        ];
        for (family, prefix) in indexes {
            self.each_raw(family, &prefix, |apply, (key, value)| {
                let Some(task) = task_of_lost.get(&schema::parse_run_suffix(family, &key)?) else { return Ok(()) };
                apply.overlay.delete(family, key);
                if family == schema::FAILURES { apply.uncount_failure(task, &schema::decode(&value)?) } else { Ok(()) }
            })?;
        }
        self.each_raw(schema::IDEM_EXPIRY, &[], |apply, (key, value)| {
            let (at, key) = schema::parse_expiry_key(&key).ok_or_else(|| schema::bad_key(schema::IDEM_EXPIRY, &key))?;
            if schema::idempotency(&apply.read(), key)?.is_none() {
                apply.adjust_key_count(key, -1)?;
                apply.delete_key_expiry(key, at, &value)?;
            }
            Ok(())
        })?;
        self.each_payload(|apply, run, payload| {
            if payload.is_none() {
                schema::put_run_blob(apply.overlay, run, RunBlob::Payload, &lost_payload());
            }
            Ok(())
        })?;
        self.each_run(schema::RUNS, |apply, run| {
            if apply.is_indexed(&run) {
                let task = schema::required_task(&apply.read(), run.task)?;
                schema::put_indexed_run(apply.overlay, &run, &task.namespace);
            }
            Ok(())
        })?;
        self.step(|apply| apply.refill_sets())
    }

    /// Visits the runs and delayed jobs that should have a payload of their own.
    fn each_payload(
        &mut self,
        mut visit: impl FnMut(&mut Apply<'_>, RunId, Option<Json>) -> ApplyResult<()>,
    ) -> StoreResult<()> {
        let mut visit = |apply: &mut Apply<'_>, run, has_own: bool| {
            let payload = schema::run_blob(&apply.read(), run, RunBlob::Payload)?;
            if has_own { visit(apply, run, payload) } else { Ok(()) }
        };
        let jobs = schema::delayed_job_prefix();
        self.each(schema::DELAYED, &jobs, |apply, _, job: DelayedJob| visit(apply, job.id, job.own_payload))?;
        self.each_run(schema::LIVE, |apply, run| visit(apply, run.id, run.own_payload))?;
        self.each_run(schema::RUNS, |apply, run| visit(apply, run.id, run.own_payload))
    }

    /// Keeps the runs whose payloads were lost from being started or replayed, and adds them to `loss`.
    pub fn cancel_runs_without_payloads(&mut self, loss: &mut Loss) -> StoreResult<()> {
        self.each(schema::TASKS, &[], |apply, _, TaskState { id, .. }| {
            let task = schema::required_task(&apply.read(), id)?;
            let is_lost = schema::required_spec(&apply.read(), id, task.version)? == lost_definition();
            if is_lost && task.status != TaskStatus::Deleted {
                let name = TaskName { namespace: task.namespace.clone(), name: task.display_name() };
                loss.tasks.insert(format!("{}/{}", name.namespace, name.name));
                apply.save_task(&TaskState { next: None, ..task });
                apply.delete_task(&DeleteTask {
                    task: name,
                    if_version: None,
                    cancel_runs: true,
                    only_closes: false,
                })?;
            }
            Ok(())
        })?;
        self.each_payload(|apply, id, payload| {
            if payload != Some(lost_payload()) {
                return Ok(());
            }
            loss.payloads.insert(id);
            if let Some(job) = schema::delayed_job(&apply.read(), id)? {
                return apply.cancel_job(&job).map(drop);
            }
            let live = schema::live_run(&apply.read(), id)?;
            let run = live.map_or_else(|| schema::required_finished_run(&apply.read(), id), Ok)?;
            let namespace = schema::required_task(&apply.read(), run.task)?.namespace;
            if run.state.is_finished() {
                apply.remove_dead_letter(&run, &namespace)?;
                return Ok(());
            }
            apply.force_cancel_run(&namespace, id).map(drop)
        })
    }
}

impl Apply<'_> {
    /// Puts a placeholder in the place of each lost definition. Fails if a task that goes on has lost one that it uses.
    fn replace_lost_definitions(&mut self, task: &TaskState) -> StoreResult<()> {
        for version in 1..=task.version {
            let is_used = version == task.version || schema::has_version_refs(&self.read(), task.id, version)?;
            if !(is_used || task.history.keeps(version)) || schema::spec(&self.read(), task.id, version)?.is_some() {
                continue;
            }
            if is_used && !(task.one_shot && version == task.version && !task.has_triggers()) {
                let name = task.display_name();
                return Err(StoreError::Corrupt(format!("the definition of task {name:?} cannot be salvaged")));
            }
            schema::put_spec(self.overlay, task.id, version, &lost_definition());
        }
        Ok(())
    }

    /// Returns the task version of a run, or `None` if the run is lost.
    fn version_of(&self, id: RunId) -> StoreResult<Option<u32>> {
        Ok(self.any_run(id)?.map(|run| run.version))
    }

    /// Removes the ledger entries of a task's lost runs, as retention would, and returns those runs.
    fn forget_lost_runs(&mut self, mut task: TaskState) -> StoreResult<Vec<RunId>> {
        let mut lost = Vec::new();
        let mut entries_by_version = BTreeMap::<u32, u32>::new();
        if let Some((_, run)) = task.one_shot_run {
            match self.version_of(run)? {
                Some(version) => *entries_by_version.entry(version).or_default() += 1,
                None => self.move_one_shot_to_ledger(&mut task),
            }
        }
        for (key, row) in schema::oldest_ledger_rows(&self.read(), task.id, usize::MAX)? {
            let version = match row {
                LedgerRow::Range { version, .. } | LedgerRow::Unfired { version, .. } => Some(version),
                LedgerRow::Fired { run } | LedgerRow::Missed { run, .. } => self.version_of(run)?,
            };
            if let Some(version) = version {
                *entries_by_version.entry(version).or_default() += 1;
                continue;
            }
            lost.extend(row.run());
            self.fold_entry(&mut task, key, &row);
            schema::delete_ledger_row(self.overlay, key);
            task.lines -= 1;
        }
        for version in (1..=task.version).filter(|_| !lost.is_empty()) {
            let counted = match schema::has_version_refs(&self.read(), task.id, version)? {
                true => schema::required_version_refs(&self.read(), task.id, version)?,
                false if version == task.version => task.version_lines,
                false => 0,
            };
            let found = entries_by_version.get(&version).copied().unwrap_or_default();
            (found..counted).try_for_each(|_| self.release_version(&mut task, version))?;
        }
        self.save_task(&task);
        Ok(lost)
    }

    fn uncount_failure(&mut self, task: &TaskState, failure: &FailureRow) -> ApplyResult<()> {
        self.update_task_counts(task.id, |counts| counts.failed = counts.failed.saturating_sub(1))?;
        Ok(self.update_job_counts(&task.namespace, |counts| {
            counts.failed -= 1;
            counts.failed_bytes -= failure.bytes;
        })?)
    }
}
