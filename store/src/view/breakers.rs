//! Reads the state of breakers, and the runs that they hold.

use campanile_model::{BreakerState, Timestamp, WaitQueue};

use super::View;
use crate::error::StoreResult;
use crate::schema::{self, TtlKeyKind};

impl View {
    pub fn breaker_state(&self, namespace: &str, key: &str, now: Timestamp) -> StoreResult<BreakerState> {
        schema::breaker_state(self.read(), &schema::ttl_key(TtlKeyKind::Breaker, namespace, key), now)
    }

    pub fn breaker_wait_queue(&self, namespace: &str, key: &str) -> StoreResult<WaitQueue> {
        schema::wait_queue(self.read(), &schema::breaker_wait_queue_key(namespace, key))
    }

    /// Iterates over the keys of a namespace's breakers that hold runs, each with their number.
    pub fn held_keys(&self, namespace: &str) -> impl Iterator<Item = StoreResult<(String, u64)>> {
        let prefix = schema::breaker_wait_queue_key(namespace, "");
        let prefix_bytes = prefix.len();
        schema::scan_names(self.read(), &prefix).map(move |row| {
            let (key, value) = row?;
            Ok((
                String::from_utf8_lossy(&key[prefix_bytes..]).into_owned(),
                schema::decode::<WaitQueue>(&value)?.waiting,
            ))
        })
    }

    pub fn count_held_runs(&self, namespace: &str) -> StoreResult<u64> {
        self.held_keys(namespace).map(|held| Ok(held?.1)).sum()
    }
}
