//! Leaves a run to other workers if the one that claimed it has no handler for it, as during a rolling deploy. No
//! attempt is counted, however long that takes.

use std::collections::BTreeSet;

use campanile_model::{EXCLUDED_HANDLERS_LABEL, QueueBinding, Run, WorkerName, limits};

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema;

/// The most sets of handlers that a run excludes.
const MAX_EXCLUDED: usize = 8;
/// No exclusion is added to a queue with this many label selectors, because every claim looks at all of them.
const MAX_SELECTORS: usize = 4 * limits::QUEUE_LABELS;

impl Apply<'_> {
    pub(super) fn has_room_for_exclusion(&self, route: &QueueBinding) -> bool {
        let queue = self.cached.queues.get(&schema::queue_key(&route.namespace, &route.queue));
        let selectors = queue.iter().flat_map(|queue| queue.row.selectors()).filter(|selector| selector.waiting > 0);
        selectors.count() < MAX_SELECTORS
    }

    /// Keeps the run from workers with the same handlers as this one. Returns whether it could.
    pub(super) fn exclude_handlers(&self, run: &mut Run, worker: &WorkerName) -> StoreResult<bool> {
        let key = schema::worker_key(&worker.namespace, &worker.name);
        let row = schema::worker(&self.read(), &key)?;
        let handlers = row.as_ref().and_then(|row| row.about.handlers());
        let (Some(handlers), Some(work)) = (handlers, &mut run.work) else { return Ok(false) };
        let listed = work.route.labels.get(EXCLUDED_HANDLERS_LABEL);
        let mut excluded: BTreeSet<&str> = listed.iter().flat_map(|list| list.split(',')).collect();
        if !excluded.insert(handlers) || excluded.len() > MAX_EXCLUDED || !self.has_room_for_exclusion(&work.route) {
            return Ok(false);
        }
        let list = Vec::from_iter(excluded).join(",");
        work.route.labels.insert(EXCLUDED_HANDLERS_LABEL.to_owned(), list);
        Ok(true)
    }
}
