//! Answers whether a claim would get anything from a queue.

use campanile_model::{Labels, Millis, Timestamp};

use super::View;
use crate::error::StoreResult;

/// What a queue has for a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claimable {
    /// The number of waiting runs that the queue's pause, rate and concurrency limit let go now.
    pub runs: u64,
    /// If only the rate holds waiting runs back: the time until it lets the next one go.
    pub opens_in: Option<Millis>,
}

impl View {
    /// Returns what a worker with `labels`, or any worker, could claim from a queue. Returns `None` if there is no such
    /// queue.
    pub fn claimable(
        &self,
        namespace: &str,
        queue: &str,
        labels: Option<&Labels>,
        now: Timestamp,
    ) -> StoreResult<Option<Claimable>> {
        let Some(row) = self.queue_for_claim(namespace, queue)? else { return Ok(None) };
        let (waiting, allowed) = (labels.map_or(row.waiting, |labels| row.waiting_for(labels)), row.allows(now));
        let opens_in = if waiting > 0 && allowed == 0 { row.opens_in(now) } else { None };
        Ok(Some(Claimable { runs: waiting.min(allowed), opens_in }))
    }
}
