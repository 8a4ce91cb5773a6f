//! Makes the steps that wait for a signal known: by an event, and in the list of approvals if they began below level 17.

use campanile_model::api::ApprovalView;
use campanile_model::{OwnEventData, OwnEventType, Reply, Rule, RunId, StepKey, StepRow, StepStage, limits};

use super::driver::Driver;
use crate::apply::context::{Apply, ApplyResult};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema;

impl Apply<'_> {
    /// Has the leader visit the live runs of a cluster that has just reached level 17, if there are any.
    pub fn start_indexing_approvals(&mut self) -> StoreResult<()> {
        if !self.live_run_ids(RunId::default(), 1)?.is_empty() {
            schema::set_approvals_cursor(self.overlay, Some(RunId::default()));
            self.emit(Effect::BackgroundWork);
        }
        Ok(())
    }

    /// Visits the next live runs, until it has read about `max_rows` rows. Replies with the number of runs.
    pub fn index_approvals(&mut self, after: RunId, max_rows: u32) -> ApplyResult {
        let mut last = None;
        let mut rows = 0;
        let mut done = 0;
        for id in self.live_run_ids(after, max_rows as usize)? {
            last = Some(id);
            rows += 1;
            done += 1;
            if let Some(run) = schema::workflow_run(&self.read(), id)? {
                for step in run.active.iter() {
                    rows += 1;
                    if schema::step_row(&self.read(), id, StepKey::whole(step))?.stage == StepStage::AwaitingSignal {
                        schema::set_approval(self.overlay, &run, step, true);
                    }
                }
            }
            if rows >= max_rows {
                break;
            }
        }
        schema::set_approvals_cursor(self.overlay, last.filter(|_| rows >= max_rows));
        Ok(Reply::Lines { done })
    }
}

impl Driver<'_, '_> {
    /// Makes the event of a step that has begun to wait for its signal.
    pub fn announce_approval(&mut self, step: u32, row: &StepRow) -> StoreResult<()> {
        let kind = OwnEventType::ApprovalWaiting;
        if !self.has(Rule::ApprovalEvents) || !self.apply.is_listened_for(&self.run.context.namespace, kind)? {
            return Ok(());
        }
        let definition = self.definition(step)?;
        let id = self.run.id;
        let mut approval = ApprovalView::default();
        approval.task = self.run.context.name.clone();
        approval.run = id;
        approval.step = definition.name.clone();
        approval.since = self.apply.time;
        approval.until = row.until;
        approval.prompt = definition.signal().and_then(|signal| signal.prompt.clone());
        let data = schema::step_value(&self.apply.read(), id, StepKey::whole(step), schema::StepValue::Input)?;
        approval.data = self.or_workflow_payload(data)?.filter(|data| data.len() <= limits::SIGNAL_BYTES);
        let about = self.step_id(self.run.context.task, StepKey::whole(step), 0, None)?;
        let run = schema::live_run(&self.apply.read(), id)?;
        let context = &self.run.context;
        self.apply.announce(
            &context.namespace,
            kind,
            &context.name,
            run.as_ref(),
            about,
            &OwnEventData::Approval(approval),
        );
        Ok(())
    }
}
