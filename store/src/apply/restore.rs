//! Begins and resumes a restored cluster.
//!
//! No deadline or wait counts the gap between the source and the resume. The resume visits the live runs in steps to
//! extend them, and nothing starts until it has visited all.

use std::ops::Bound;

use campanile_model::{
    CatchUpPolicy, Gap, Leftover, NodeState, RESTORED_INCARNATION, RESUME_STEP, Reply, Restored, Rule, Run, RunId,
    RunState, TaskSpec,
};
use campanile_seam::knob;

use super::context::{Apply, ApplyResult};
use super::notice::Notice;
use crate::effect::Effect;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::{lookups, schema};

impl Apply<'_> {
    pub fn begin_restore(&mut self, hold: bool, catch_up: Option<CatchUpPolicy>) {
        let earlier = self.gap();
        let has_gap = self.level().has(Rule::RestoreGap);
        let restored = Restored { hold, catch_up, resumed_at: None, gap: None };
        self.cached.globals.restored.0 = (hold || catch_up.is_some() || has_gap).then_some(restored);
        if has_gap {
            self.open_gap(earlier);
            for node in self.cached.nodes.values().cloned().collect::<Vec<_>>() {
                self.set_node(NodeState { incarnation: RESTORED_INCARNATION, ..node });
            }
        }
    }

    /// Begins the gap now, if the cluster is restored and has not resumed. `earlier` is the gap of the state's last
    /// restore.
    pub fn open_gap(&mut self, earlier: Option<Gap>) {
        let Some(Restored { resumed_at: None, gap, .. }) = &mut self.cached.globals.restored.0 else { return };
        let stopped_at = earlier.filter(|gap| gap.until.is_none()).map_or(self.time, |gap| gap.stopped_at);
        let restores = earlier.map_or(0, |gap| gap.restores) + 1;
        *gap = Some(Gap { from: self.time, stopped_at, until: None, visited: RunId::default(), restores });
        for cached in self.cached.namespaces.values_mut().filter(|cached| cached.inbox.next > 0) {
            cached.inbox.restored_from = cached.inbox.next;
            if restores == 1 {
                cached.inbox.first_restored_from = cached.inbox.next;
            }
            cached.inbox_changed = true;
        }
    }

    /// Takes the next step of a resume. Does nothing if the cluster is firing already.
    pub fn resume_cluster(&mut self) -> ApplyResult {
        let Some(mut restored) = self.cached.globals.restored.filter(|restored| restored.resumed_at.is_none()) else {
            return Ok(Reply::Done);
        };
        let mut is_done = true;
        if let Some(mut gap) = restored.gap {
            gap.until.get_or_insert(self.time);
            let max = knob!(BackgroundBatch, RESUME_STEP);
            let runs = self.live_run_ids(gap.visited, max)?;
            is_done = runs.len() < max;
            gap.visited = runs.last().copied().unwrap_or(gap.visited);
            restored.gap = Some(gap);
            let mut spec = None;
            for id in runs {
                // The end of an earlier run may have changed this one.
                let Some(run) = schema::live_run(&self.read(), id)? else { continue };
                let key = run.definition_key();
                if spec.as_ref().is_none_or(|(cached, _)| *cached != key) {
                    spec = lookups::run_spec(&self.read(), key)?.map(|spec| (key, spec));
                }
                if let Some((_, spec)) = &spec {
                    self.resume_run(run, spec, restored, gap)?;
                }
            }
        }
        if is_done {
            restored.resumed_at = Some(self.time);
            self.emit(Effect::SourcesChanged);
            self.emit(Effect::Resumed);
        }
        self.cached.globals.restored.0 = Some(restored);
        Ok(Reply::Done)
    }

    pub fn live_run_ids(&self, after: RunId, max: usize) -> StoreResult<Vec<RunId>> {
        let after = schema::run_key(after);
        let read = self.read();
        let rows = read.scan(schema::LIVE, Bound::Excluded(&after), Bound::Unbounded, false).take(max);
        rows.map(|row| schema::parse_run_suffix(schema::LIVE, &row?.0)).collect()
    }

    fn resume_run(&mut self, mut run: Run, spec: &TaskSpec, restored: Restored, gap: Gap) -> ApplyResult<()> {
        if let Some(leftover) = restored.leftover(&run, spec) {
            let task = schema::required_task(&self.read(), run.task)?;
            run.details.error = Some(leftover.reason().to_owned());
            let run = match leftover {
                Leftover::Backup => self.end_run_as_cancelled(run, &task.namespace)?,
                Leftover::AtMostOnce => self.end_run(run, RunState::Failed, &task.namespace)?,
            };
            return self.on_run_ended(task, &run, false);
        }
        if run.is_workflow() {
            self.notify(run.id, Notice::Restored { gap, fired_at: run.fired_at });
        }
        self.extend_wait(&run, gap)?;
        if spec.deadline.is_some() || spec.start_by.is_some() {
            run.details.extension.0 += gap.after(run.fired_at).0;
            self.arm_deadline(&run);
            schema::put_live_run(self.overlay, &run);
        }
        Ok(())
    }
}
