//! Records when a run of the worker workload's key-limited queues becomes claimable, and when it stops being so.

use std::collections::BTreeSet;

use campanile_model::RunId;
use campanile_seam::sim::{Applied, Row};

use crate::history::{Event, RunStage, WorkEvent};
use crate::workload::recorder::Recorder;
use crate::workload::workers::{KEY_LIMITED_QUEUES, NAMESPACE};

/// The runs that are claimable.
#[derive(Default)]
pub struct StageTracker(BTreeSet<RunId>);

impl StageTracker {
    /// Records the changes that a log entry made.
    pub fn record_changes(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        for row in &applied.rows {
            let Row::Run(run) = row else { continue };
            let Some(route) = run.work.as_ref().map(|work| &work.route) else { continue };
            if route.namespace != NAMESPACE || !KEY_LIMITED_QUEUES.contains(&route.queue.as_str()) {
                continue;
            }
            let is_claimable = !run.state.is_finished() && !run.waits_for_limit() && run.is_in_queue();
            let has_moved = if is_claimable { self.0.insert(run.id) } else { self.0.remove(&run.id) };
            if has_moved {
                let to = if is_claimable { RunStage::Queue } else { RunStage::Elsewhere };
                recorder.record(Event::Work(WorkEvent::StageChanged { run: run.id, queue: route.queue.clone(), to }));
            }
        }
    }
}
