//! Lets the retry of a fan-out continue the work of each part, and settle the part's dead letter.

use std::collections::BTreeMap;

use campanile_model::{Json, Origin, Plan, Rule, Run, TaskId, TaskSpec, WorkState};

use crate::apply::context::Apply;
use crate::chains::{Chains, EarlierPart};
use crate::error::StoreResult;
use crate::{lookups, schema};

impl Apply<'_> {
    /// Returns the parts of the runs that a fan-out retries, by name.
    pub(super) fn earlier_parts(&self, run: &Run) -> StoreResult<BTreeMap<String, EarlierPart>> {
        let retried = run.retry_of.filter(|_| self.level().has(Rule::WorkRecords));
        retried.map_or(Ok(BTreeMap::new()), |id| Chains(&self.read()).parts(id))
    }

    /// Makes a new part the retry of an earlier one. `payload` is the parent's own.
    pub(super) fn continue_part(
        &mut self,
        part: TaskId,
        earlier: &Run,
        spec: &TaskSpec,
        payload: Option<&Json>,
    ) -> StoreResult<()> {
        let mut task = schema::required_task(&self.read(), part)?;
        if Chains(&self.read()).plan_run(earlier, spec, payload, true)? == Plan::Resend {
            task.details.work = Some(Box::new(earlier.work_record()));
            self.save_task(&task);
        }
        if earlier.state.is_finished() {
            self.remove_dead_letter(earlier, &task.namespace)?;
        }
        Ok(())
    }

    /// Notes in its parent what has become of the work of a part that has ended, or was settled.
    pub fn record_part_work(&mut self, ended: &Run) -> StoreResult<()> {
        let Some(part) = ended.part().filter(|_| self.level().has(Rule::WorkRecords)) else { return Ok(()) };
        let Some(mut parent) = lookups::run(&self.read(), part.of)? else { return Ok(()) };
        let state = ended.work_state();
        if let Some(records) = parent.details.parts.as_mut().filter(|_| state == WorkState::Made) {
            records.made.insert(part.index);
        }
        if !parent.state.is_finished() {
            parent.details.work_state = parent.details.work_state.or((state == WorkState::InDoubt).then_some(state));
            schema::put_live_run(self.overlay, &parent);
            return Ok(());
        }
        let is_by_caller = ended.origin != Origin::Schedule || ended.details.work_state.is_some();
        if is_by_caller && parent.in_doubt() > 0 {
            let mut parts = Chains(&self.read()).parts(parent.id)?.into_values().filter_map(|part| part.run);
            if parts.all(|part| part.work_state() != WorkState::InDoubt) {
                self.list_unsettled(&parent, &schema::required_task(&self.read(), parent.task)?.namespace, false);
                parent.details.work_state = Some(WorkState::NotMade);
            }
        }
        schema::put_finished_run(self.overlay, &parent);
        Ok(())
    }
}
