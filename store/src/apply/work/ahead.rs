//! Decides which runs a worker may hold before it starts them.
//!
//! The cluster cannot tell whether a lost worker had started such a run, so it counts the attempt. That must never make
//! the run a dead letter, or keep other runs from a limit. Nor may a waiting run start before the result of one that
//! cannot be retried is stored, because it may kill the worker. So a claim with such a run gets none ahead.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use campanile_model::{DefinitionKey, Delivery, Run, RunId, TaskId, limits};

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::{lookups, schema};

/// How many runs a claim may take.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// Runs for free slots.
    pub free: u64,
    /// Further runs, which wait in the worker.
    pub ahead: u64,
}

impl Room {
    pub fn total(self) -> u64 {
        self.free + self.ahead
    }

    /// Returns what is left after this many runs.
    pub fn after(self, taken: u64) -> Self {
        Self { free: self.free.saturating_sub(taken), ahead: self.ahead - taken.saturating_sub(self.free) }
    }
}

/// What one claim has read about the definitions of its runs.
#[derive(Default)]
pub(super) struct Definitions {
    policies: BTreeMap<DefinitionKey, Policy>,
    durable: BTreeMap<TaskId, bool>,
}

#[derive(Clone, Copy, Default)]
struct Policy {
    has_second_attempt: bool,
    has_limit: bool,
    payload_bytes: usize,
}

impl Definitions {
    fn policy(&mut self, apply: &Apply, run: &Run) -> StoreResult<Policy> {
        Ok(match self.policies.entry(run.definition_key()) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => {
                let policy = lookups::run_spec(&apply.read(), run.definition_key())?.map(|spec| Policy {
                    has_second_attempt: spec.delivery != Delivery::AtMostOnce && spec.retry.max_attempts > 1,
                    has_limit: spec.concurrency.is_some() || spec.rate_limit.is_some() || spec.breaker.is_some(),
                    payload_bytes: spec.payload.map_or(0, |payload| payload.len()),
                });
                *unknown.insert(policy.unwrap_or_default())
            }
        })
    }

    pub fn is_function(&mut self, apply: &Apply, run: &Run) -> StoreResult<bool> {
        Ok(match self.durable.entry(run.task) {
            _ if run.details.journal.is_some() => true,
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => *unknown.insert(apply.is_function(run)?),
        })
    }
}

impl Apply<'_> {
    /// Whether the run's next attempt is its first and not its last, so that a lost response can cost it only that one.
    pub(super) fn can_spare_attempt(&self, run: &Run, definitions: &mut Definitions) -> StoreResult<bool> {
        // A lost attempt would also use up the run's deadline, and let it start after its `start_by`.
        if run.counted_attempts() > 0 || run.expires_at().is_some() {
            return Ok(false);
        }
        Ok(definitions.policy(self, run)?.has_second_attempt)
    }

    /// Whether the queued run with this turn may wait in a worker for a slot. Adds its payload to the claim's bytes.
    pub(super) fn may_wait(&self, turn: RunId, bytes: &mut usize, definitions: &mut Definitions) -> StoreResult<bool> {
        let run = schema::required_live_run(&self.read(), turn)?;
        let policy = definitions.policy(self, &run)?;
        let has_time = run.work.as_ref().is_some_and(|work| work.route.timeout >= limits::AHEAD_TIMEOUT_MIN);
        // A lost attempt leaves the work of a step, a call or a part in doubt.
        let stands_alone = run.owner().is_none() && run.step().is_none();
        let is_plain = has_time && stands_alone && !policy.has_limit && !definitions.is_function(self, &run)?;
        if !is_plain || !self.can_spare_attempt(&run, definitions)? {
            return Ok(false);
        }
        *bytes += lookups::own_payload(&self.read(), &run)?.map_or(policy.payload_bytes, |payload| payload.len());
        Ok(*bytes <= limits::AHEAD_BYTES)
    }
}

#[cfg(test)]
mod tests;
