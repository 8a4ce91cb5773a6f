//! Runs the items of a `for_each`, in order and within its `parallel`.
//!
//! The first running item uses the step's permit, and each further one takes a permit of the workflow run.

use campanile_model::{Items, Json, StepCounts, StepKey, StepRow, StepStage, StepState};
use campanile_seam::{knob, sometimes};

use super::driver::Driver;
use super::events::add_events;
use crate::apply::context::ApplyError;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

/// The leader is asked for the payloads of more items when fewer than this many are waiting to start.
const MIN_EVALUATED_AHEAD: u32 = 64;

impl Driver<'_, '_> {
    /// Starts a step whose list is evaluated. `payloads` are those of its first items.
    pub fn start_items(
        &mut self,
        step: u32,
        mut row: StepRow,
        list: &Json,
        total: u32,
        payloads: Vec<Result<Json, String>>,
    ) -> StoreResult<()> {
        let key = StepKey::whole(step);
        if let Some(planned) = self.plan_dropped(step, &row, Some(list))? {
            return self.end_as_stopped(key, row, planned);
        }
        match self.add_to_size(total) {
            Ok(()) => {}
            Err(ApplyError::Rejected(rejection)) => return self.end(key, row, StepState::Failed, rejection.message),
            Err(ApplyError::Failed(error)) => return Err(error),
        }
        if let Some((source, earlier)) = self.run.retry.as_ref().zip(row.resumes) {
            // Items keep their results only if the list is the same.
            let earlier_list =
                schema::step_value(&self.apply.read(), source.run, StepKey::whole(earlier), StepValue::Input)?;
            row.resumes = row.resumes.filter(|_| earlier_list.as_ref() == Some(list));
        }
        self.put_value(key, StepValue::Input, list);
        let evaluated = if self.definition(step)?.action.with.is_some() { 0 } else { total };
        row.items = Some(Items { counts: StepCounts::waiting(total), evaluated, ..Items::default() });
        row.started_at = Some(self.apply.time);
        self.set_stage(key, &mut row, StepStage::Items);
        self.store_payloads(step, row, payloads);
        Ok(())
    }

    /// Stores the payloads of the next items. An item whose `with` failed keeps the error until its turn comes.
    pub fn store_payloads(&mut self, step: u32, mut row: StepRow, payloads: Vec<Result<Json, String>>) {
        let items = row.items.get_or_insert_default();
        for payload in payloads {
            let key = StepKey::item(step, items.evaluated);
            match payload {
                Ok(payload) => self.put_value(key, StepValue::Input, &payload),
                Err(detail) => self.put_row(key, &StepRow { detail, ..StepRow::default() }),
            }
            items.evaluated += 1;
        }
        self.put_row(StepKey::whole(step), &row);
        self.run.evaluating.remove(step);
        self.run.changed.insert(step);
    }

    /// Ends a step whose items have ended, or arranges for its next item to start.
    pub fn continue_items(&mut self, step: u32, mut row: StepRow) -> StoreResult<()> {
        let mut items = row.items.unwrap_or_default();
        let StepCounts { total, running, waiting, .. } = items.counts;
        if running == 0 && (waiting == 0 || self.run.is_stopping()) {
            items.counts.shift(waiting, StepState::Waiting, StepState::Cancelled);
            row.items = Some(items);
            let tolerated = self.definition(step)?.for_each.as_ref().map_or(0, |for_each| for_each.max_failures);
            let (state, detail) = match items.counts {
                StepCounts { failed, .. } if failed > tolerated => (StepState::Failed, std::mem::take(&mut row.detail)),
                StepCounts { cancelled: count @ 1.., .. } => {
                    (StepState::Cancelled, format!("{count} of its {total} items were cancelled"))
                }
                _ => (StepState::Succeeded, String::new()),
            };
            return self.end(StepKey::whole(step), row, state, detail);
        }
        if self.run.is_stopping() || self.is_paused {
            return Ok(());
        }
        if items.evaluated < total && items.evaluated - items.started < knob!(ItemsEvaluatedAhead, MIN_EVALUATED_AHEAD)
        {
            self.run.evaluating.insert(step);
        }
        if running == 0 {
            return self.start_item(step, row);
        }
        if self.may_start_item(step, items)? {
            let priority = self.definition(step)?.priority;
            self.run.ready.insert(step, priority);
        }
        Ok(())
    }

    fn may_start_item(&mut self, step: u32, items: Items) -> StoreResult<bool> {
        let parallel = self.definition(step)?.for_each.as_ref().and_then(|for_each| for_each.parallel);
        Ok(items.started < items.evaluated && parallel.is_none_or(|max| items.counts.running < max))
    }

    /// Starts the next item of a step, if it has one that may start.
    pub fn start_item(&mut self, step: u32, mut row: StepRow) -> StoreResult<()> {
        let mut items = row.items.unwrap_or_default();
        if !self.may_start_item(step, items)? {
            return Ok(());
        }
        if !self.has_room_for_run() {
            self.run.held_back.insert(step);
            return Ok(());
        }
        sometimes!(StepItemStarted);
        let key = StepKey::item(step, items.started);
        self.run.permits += u32::from(items.counts.running > 0);
        items.counts.shift(1, StepState::Waiting, StepState::Running);
        items.started += 1;
        row.items = Some(items);
        self.put_row(StepKey::whole(step), &row);
        self.run.changed.insert(step);
        let mut item = StepRow { resumes: row.resumes, events: row.events, ..self.row(key)? };
        if row.carried_items > 0 {
            self.find_carried_item(key, &mut item)?;
        }
        item.history.newest_before = row.history.newest_before;
        if self.keep_item(key, &item)? || self.end_item_if_replaced(key, &item)? {
            return Ok(());
        }
        match std::mem::take(&mut item.detail) {
            error if error.is_empty() => self.start(key, item),
            error => self.end(key, item, StepState::Failed, error),
        }
    }

    /// Counts an item that has ended into its step.
    pub fn on_item_ended(&mut self, step: u32, item: u32, ended: &StepRow) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let state = ended.stage.state();
        let mut row = self.row(key)?;
        let items = row.items.get_or_insert_default();
        self.run.permits -= u32::from(items.counts.running > 1);
        items.counts.shift(1, StepState::Running, state);
        items.output_bytes += u64::from(ended.output_bytes);
        let tolerated = self.definition(step)?.for_each.as_ref().map_or(0, |for_each| for_each.max_failures);
        let fails_step = state == StepState::Failed && items.counts.failed > tolerated;
        row.record.is_shared |= ended.record.is_shared;
        row.is_rejected |= ended.is_rejected;
        row.history.accepted = row.history.accepted.or(ended.history.accepted);
        row.history.is_stale |= ended.history.is_stale;
        row.history.is_dependent |= ended.history.is_dependent;
        if state == StepState::Succeeded && ended.work.since >= row.work.since {
            row.work.since = ended.work.since;
            row.work.run = ended.work.run;
        }
        add_events(&mut row.events, &ended.events);
        if state == StepState::Failed && row.detail.is_empty() {
            row.detail = format!("item {item} failed: {}", ended.detail);
        }
        self.put_row(key, &row);
        self.run.changed.insert(step);
        if fails_step && !self.run.is_stopping() {
            self.on_result(step, state, &row.detail)?;
        }
        Ok(())
    }
}
