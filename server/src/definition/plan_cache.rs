//! A bounded cache of compiled schedules, so that firing a recurring task parses nothing. Version rows are immutable
//! except for their sealed secrets, so an entry is wrong only once a calendar has changed, which [`PlanCache::get`]
//! checks. Callers that need the secrets must read the row.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::{Next, Rejection, TaskId, TaskSpec, TaskState, Timestamp};
use campanile_seam::{knob, probe_fill, sometimes};
use campanile_store::{LedgerExcess, StoreError, TrimCursor, View};
use campanile_timer::{Anchors, Calendars, Plan};

use super::calendar_cache::CalendarCache;
use super::legacy;
use super::spec_cache::SpecCache;
use crate::policy::zone_data;

/// A version of a task with its schedules compiled.
pub struct CompiledTask {
    pub spec: TaskSpec,
    pub plan: Plan,
    /// When the plan was compiled, the task's next occurrence came from other zone data.
    has_moved: bool,
}

impl CompiledTask {
    /// Returns whether the occurrence of a timer must be checked against the task's row before it fires.
    pub fn needs_row(&self, stored: Timestamp) -> bool {
        self.plan.calendar_change().is_some() || self.has_moved || self.plan.is_from_other_zone_data(stored)
    }
}

/// Maximum cached plans. Beyond that the least recently used one is evicted.
const MAX_ENTRIES: usize = 32_768;

#[derive(Default)]
pub struct PlanCache {
    entries: Mutex<SpecCache<Arc<CompiledTask>>>,
    calendars: Mutex<CalendarCache>,
}

#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The row was written by a build with different validation rules.
    #[error("stored definition of task {task} version {version} does not compile: {source}")]
    Compile { task: TaskId, version: u32, source: Rejection },
    #[error("task {task} has no version {version}")]
    Missing { task: TaskId, version: u32 },
}

impl PlanCache {
    /// Returns the plan if it is cached. Its calendars may be out of date.
    pub fn cached(&self, task: TaskId, version: u32) -> Option<Arc<CompiledTask>> {
        self.entries().get((task, version))
    }

    /// Forgets the plans. Another leader, whose zone data may differ, has decided their tasks meanwhile.
    pub fn clear(&self) {
        self.entries().clear();
    }

    fn entries(&self) -> MutexGuard<'_, SpecCache<Arc<CompiledTask>>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Loads the plans of these tasks' current versions in one batch, which is cheaper than one by one. Unusable
    /// definitions are skipped: [`Self::get`] reports them.
    pub fn load(&self, view: &View, tasks: &[TaskId]) -> Result<(), StoreError> {
        let states: Vec<TaskState> = view.tasks(tasks)?.into_iter().flatten().collect();
        let versions: Vec<(TaskId, u32)> = states.iter().map(|state| (state.id, state.version)).collect();
        for (state, spec) in states.iter().zip(view.specs(&versions)?) {
            if let Some(spec) = spec
                && let Ok(compiled) = self.compile(view, state, spec)
            {
                self.insert(state, compiled);
            }
        }
        Ok(())
    }

    /// Returns the plan of the task's current version, compiling it if needed.
    pub fn get(&self, view: &View, state: &TaskState) -> Result<Arc<CompiledTask>, PlanError> {
        if let Some(compiled) = self.cached(state.id, state.version) {
            let used = compiled.plan.calendar_change();
            if used.is_none() || used == Some(view.calendar_change(&state.namespace)?) {
                return Ok(compiled);
            }
        }
        let task = state.id;
        let version = state.version;
        let spec = view.spec(task, version)?.ok_or(PlanError::Missing { task, version })?;
        Ok(self.insert(state, self.compile(view, state, spec)?))
    }

    /// Compiles the definition of a task's current version, without caching it.
    pub fn compile(&self, view: &View, state: &TaskState, spec: TaskSpec) -> Result<CompiledTask, PlanError> {
        let TaskState { id: task, version, created_at, version_at, since, spread, .. } = *state;
        // A version that was written during a hold keeps the due times of the occurrences that were waiting.
        let version_at =
            if view.restored().is_some_and(|restored| restored.has_changed(state)) { since } else { version_at };
        let unusable = |source| PlanError::Compile { task, version, source };
        let plan =
            Plan::compile_existing(&spec, Anchors { created_at, version_at, since, spread }).map_err(unusable)?;
        let plan = self.with_calendars(view, &state.namespace, &spec, plan)?.map_err(unusable)?;
        let plan = legacy::with_old_offsets(view, state, &spec, plan.with_covered(&state.details.covered))?;
        let has_moved = zone_data::is_moving(state, &plan, view.restored());
        Ok(CompiledTask { spec, plan, has_moved })
    }

    /// Applies the namespace's calendars to the plan of `spec`. Fails with a rejection if one is missing.
    pub fn with_calendars(
        &self,
        view: &View,
        namespace: &str,
        spec: &TaskSpec,
        plan: Plan,
    ) -> Result<Result<Plan, Rejection>, StoreError> {
        if spec.calendars().is_empty() {
            return Ok(Ok(plan));
        }
        Ok(self
            .calendars(view, namespace, spec)?
            .and_then(|calendars| plan.with_calendars(&spec.schedules, &calendars)))
    }

    /// Returns those of a definition's calendars that exist.
    pub fn calendars(
        &self,
        view: &View,
        namespace: &str,
        spec: &TaskSpec,
    ) -> Result<Result<Calendars, Rejection>, StoreError> {
        let mut cache = self.calendars.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.clear_if_full() {
            // Plans keep their calendars in memory too.
            self.clear();
        }
        cache.get(view, namespace, spec)
    }

    /// Returns whether this build can use the task's definition.
    pub fn can_use(&self, view: &View, state: &TaskState) -> Result<bool, StoreError> {
        match self.get(view, state) {
            Ok(_) => Ok(true),
            Err(PlanError::Store(error)) => Err(error),
            Err(PlanError::Compile { .. } | PlanError::Missing { .. }) => Ok(false),
        }
    }

    /// Returns an occurrence whose ledger entry must outlast the task's retention. Without the entry, the next leader
    /// would conclude that release 0.5 has passed over the occurrence.
    pub fn needed_occurrence(&self, view: &View, state: &TaskState) -> Result<Option<Timestamp>, StoreError> {
        if state.next.is_none() || state.details.zone_offsets.is_some() {
            return Ok(None);
        }
        match self.get(view, state) {
            Ok(compiled) => Ok(compiled.plan.new_occurrences(state.decided_until).map(|new| new.last)),
            Err(PlanError::Store(error)) => Err(error),
            Err(PlanError::Compile { .. } | PlanError::Missing { .. }) => Ok(None),
        }
    }

    /// Finds at most `max` ledger entries that the retention of `task` no longer keeps, and that no plan needs.
    pub fn ledger_excess(
        &self,
        view: &View,
        task: &TaskState,
        from: TrimCursor,
        now: Timestamp,
        max: usize,
    ) -> Result<LedgerExcess, StoreError> {
        view.ledger_excess(task, self.needed_occurrence(view, task)?, from, now, max)
    }

    /// Returns the plan of a version that is about to be replaced. A definition that does not compile gets an empty
    /// plan, with no occurrence after the stored next one, so that the task can still be updated and deleted.
    pub fn get_or_empty(&self, view: &View, state: &TaskState) -> Result<Arc<CompiledTask>, PlanError> {
        match self.get(view, state) {
            Err(PlanError::Compile { task, version, source }) => {
                let spec = view.spec(task, version)?.ok_or(PlanError::Missing { task, version })?;
                let empty = Plan::of(&[], Anchors::new(state.version_at, state.spread));
                let plan = empty.map_err(|_| PlanError::Compile { task, version, source })?;
                Ok(Arc::new(CompiledTask { spec, plan, has_moved: false }))
            }
            other => other,
        }
    }

    fn insert(&self, state: &TaskState, compiled: CompiledTask) -> Arc<CompiledTask> {
        let compiled = Arc::new(compiled);
        let version = (state.id, state.version);
        let mut entries = self.entries();
        if entries.put(version, compiled.clone(), &compiled.spec, knob!(Plans, MAX_ENTRIES)) {
            sometimes!(PlanEvicted);
        }
        probe_fill!("compiled plans", entries.count(), knob!(Plans, MAX_ENTRIES));
        drop(entries);
        compiled
    }
}

/// Returns the [`campanile_store::NextOccurrence`] of a restore.
pub fn next_occurrences() -> impl Fn(&View, &TaskState, Timestamp) -> Result<Option<Next>, StoreError> {
    let plans = PlanCache::default();
    move |view, task, after| match plans.get(view, task) {
        Ok(compiled) => Ok(compiled.plan.next(after)),
        Err(PlanError::Store(error)) => Err(error),
        // This build could not fire the task either.
        Err(PlanError::Compile { .. } | PlanError::Missing { .. }) => Ok(task.next),
    }
}
