//! Answers whether a claim would get anything from a queue.

use campanile_model::{Labels, Millis, Timestamp};

use super::View;
use crate::error::StoreResult;

/// How often claims look for the resume of a restored cluster.
const HOLD_POLL: Millis = Millis(250);

/// What a queue has for a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claimable {
    /// The number of waiting runs that the queue's pause, rate and concurrency limit let go now.
    pub runs: u64,
    /// If only the rate or a hold keeps waiting runs back: when to look again.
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
        let waiting = labels.map_or(row.waiting, |labels| row.waiting_for(labels));
        let allowed = row.allows(now);
        if self.is_held() {
            return Ok(Some(Claimable { runs: 0, opens_in: (waiting > 0).then_some(HOLD_POLL) }));
        }
        let opens_in = if waiting > 0 && allowed == 0 { row.opens_in(now) } else { None };
        Ok(Some(Claimable { runs: waiting.min(allowed), opens_in }))
    }
}
