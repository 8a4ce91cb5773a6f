//! Keeps each run in the set of its kind. See [`schema::RunKind`].
//!
//! The state and the queue of a live run that has a queue must change only through this module.

use campanile_model::{Reply, Rule, Run, RunId, RunState};

use crate::apply::context::{Apply, ApplyResult};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunKind, RunSet};

impl Apply<'_> {
    pub fn set_member(&mut self, set: Option<RunSet<'_>>, id: RunId, is_member: bool) -> StoreResult<()> {
        let Some(set) = set.filter(|_| self.level().has(Rule::RunSets)) else { return Ok(()) };
        let base = (id.place().index() != self.index).then_some(self.base);
        schema::set_member(base, self.overlay, set, id, is_member)
    }

    pub fn join_set(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        self.set_member(RunSet::of(run, namespace), run.id, true)
    }

    pub fn leave_set(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        self.set_member(RunSet::of(run, namespace), run.id, false)
    }

    /// Changes the state of a live run to another live one. The caller writes the run.
    pub fn set_live_state(&mut self, run: &mut Run, state: RunState) -> StoreResult<()> {
        let kinds = [run.state, state].map(RunKind::of_state);
        run.state = state;
        if let (Some(work), [Some(before), Some(after)]) = (&run.work, kinds)
            && before != after
        {
            let set = |kind| Some(RunSet { kind, namespace: &work.route.namespace, queue: &work.route.queue });
            self.set_member(set(before), run.id, false)?;
            self.set_member(set(after), run.id, true)?;
        }
        Ok(())
    }

    /// Has the leader add the runs that exist to the sets, if there are any.
    pub fn start_filling_sets(&mut self) -> StoreResult<()> {
        if !self.next_run_ids(RunId::default(), 1)?.is_empty() {
            schema::set_run_sets_cursor(self.overlay, Some(RunId::default()));
            self.emit(Effect::BackgroundWork);
        }
        Ok(())
    }

    /// Discards the sets after a repair has changed runs behind their back.
    pub fn refill_sets(&mut self) -> ApplyResult<()> {
        if self.level().has(Rule::RunSets) {
            schema::delete_run_sets(self.overlay);
            self.start_filling_sets()?;
        }
        Ok(())
    }

    /// Adds the next runs to their sets, and replies with their number.
    pub fn fill_sets(&mut self, after: RunId, max_runs: u32) -> ApplyResult {
        let ids = self.next_run_ids(after, max_runs as usize)?;
        for run in lookups::runs_or_delayed(&self.read(), &ids)? {
            if RunSet::of(&run, "").is_some() {
                let task = schema::required_task(&self.read(), run.task)?;
                self.join_set(&run, &task.namespace)?;
            }
        }
        let after = ids.last().copied().filter(|_| ids.len() == max_runs as usize);
        schema::set_run_sets_cursor(self.overlay, after);
        Ok(Reply::Lines { done: ids.len() as u32 })
    }

    /// Returns the first ids after `after` of all runs, whether delayed, live or finished.
    fn next_run_ids(&self, after: RunId, max: usize) -> StoreResult<Vec<RunId>> {
        let read = self.read();
        let mut ids = Vec::new();
        for family in [schema::DELAYED, schema::LIVE, schema::RUNS] {
            let later = RunId(after.0 + 1)..RunId(u64::MAX);
            for id in lookups::run_ids(&read, family, later, false).take(max) {
                ids.push(id?);
            }
        }
        ids.sort_unstable();
        ids.truncate(max);
        Ok(ids)
    }
}
