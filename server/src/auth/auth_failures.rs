//! Counts failed authentications by source address, to throttle callers that keep sending invalid tokens.
//!
//! Secrets are too long to guess, so the limit only discourages attempts and makes them visible. It never blocks a
//! valid token, however many failures come from the same address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Failures allowed from one address within [`WINDOW`].
const MAX_FAILURES: u32 = 20;
const WINDOW: Duration = Duration::from_secs(10);
/// Addresses tracked separately. All further addresses share one counter.
const MAX_ADDRESSES: usize = 4096;

/// For each address, the number of failures in the current window and the start of that window.
#[derive(Default)]
pub struct AuthFailures(Mutex<BTreeMap<Option<IpAddr>, (u32, Instant)>>);

impl AuthFailures {
    /// Records a failure. Returns whether the address is now over the limit.
    pub fn record(&self, from: Option<IpAddr>, now: Instant) -> bool {
        let mut counters = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counters.len() >= MAX_ADDRESSES {
            counters.retain(|_, (_, since)| now.saturating_duration_since(*since) < WINDOW);
        }
        let from = if counters.len() >= MAX_ADDRESSES && !counters.contains_key(&from) { None } else { from };
        let (count, since) = counters.entry(from).or_insert((0, now));
        if now.saturating_duration_since(*since) >= WINDOW {
            *count = 0;
            *since = now;
        }
        *count = count.saturating_add(1);
        *count > MAX_FAILURES
    }

    /// Returns whether the address is over the limit, without recording a failure.
    pub fn is_throttled(&self, from: Option<IpAddr>, now: Instant) -> bool {
        let counters = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let counter = counters.get(&from).or_else(|| counters.get(&None));
        counter.is_some_and(|(count, since)| *count > MAX_FAILURES && now.saturating_duration_since(*since) < WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_throttle_an_address_for_one_window() {
        let failures = AuthFailures::default();
        let start = campanile_seam::clock::instant();
        let from = |last: u8| Some(IpAddr::from([10, 0, 0, last]));
        let throttled: Vec<bool> = (0..25).map(|_| failures.record(from(1), start)).collect();
        assert_eq!(throttled.iter().filter(|too_often| **too_often).count(), 5);
        assert!(failures.is_throttled(from(1), start) && !failures.is_throttled(from(2), start));
        assert!(!failures.record(from(2), start));
        assert!(!failures.is_throttled(from(1), start + WINDOW) && !failures.record(from(1), start + WINDOW));
    }

    #[test]
    fn the_number_of_tracked_addresses_is_bounded() {
        let failures = AuthFailures::default();
        let now = campanile_seam::clock::instant();
        for number in 0..10_000_u32 {
            failures.record(Some(IpAddr::from(number.to_be_bytes())), now);
        }
        assert!(failures.0.lock().unwrap().len() <= MAX_ADDRESSES + 1);
        assert!(
            failures.record(Some([99, 9, 9, 9].into()), now),
            "untracked addresses share one counter, which is over the limit"
        );
    }
}
