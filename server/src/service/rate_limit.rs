//! Request rate limits, per caller and per namespace. Each node counts only the requests that it serves, and enforces
//! its share of a namespace's quota.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Code, NodeId, NodeState, limits};
use campanile_seam::sometimes;

use crate::error::ServiceError;

/// The requests allowed in this period may arrive in one burst.
const BURST: Duration = Duration::from_secs(1);
/// The most keys that are tracked separately. Further keys share one bucket.
const MAX_KEYS: usize = 4096;

/// A keyed rate limiter that uses the generic cell rate algorithm (ITU-T I.371), like the rate limits of runs. It
/// stores each key's theoretical arrival time. The `governor` crate does not fit: it has one rate for all keys, and no
/// bound on their number.
#[derive(Default)]
struct Gcra(Mutex<BTreeMap<String, Instant>>);

impl Gcra {
    /// Counts a request and returns `true` if the rate allows it now.
    fn try_acquire(&self, name: &str, per_second: u32, now: Instant) -> bool {
        let Some(interval) = BURST.checked_div(per_second) else { return false };
        let mut arrivals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if arrivals.len() >= MAX_KEYS && !arrivals.contains_key(name) {
            arrivals.retain(|_, arrival| *arrival > now);
        }
        let name = if arrivals.len() >= MAX_KEYS && !arrivals.contains_key(name) { "" } else { name };
        let arrival = arrivals.get(name).copied().unwrap_or(now).max(now);
        let next = arrival + interval;
        let is_allowed = next - now <= BURST;
        if is_allowed {
            arrivals.insert(name.to_owned(), next);
        }
        is_allowed
    }
}

/// Each class of requests is counted separately, so that reads and submissions cannot starve the heartbeats that keep
/// runs alive, or the requests that an operator needs to stop a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    Ordinary,
    /// Heartbeats and completions.
    WorkerReport,
    /// Pausing, cancelling, deleting, and changes to queues, workers, quotas and access.
    Control,
}

impl RequestClass {
    /// Returns this class's requests per second, given the limit for ordinary requests.
    fn rate(self, allowed: u32) -> u32 {
        if self == Self::Ordinary { allowed } else { allowed.max(limits::RESERVED_REQUESTS) }
    }
}

/// The rate limits of all callers and all namespaces.
pub struct RateLimiter {
    per_caller: Option<u32>,
    /// Indexed by [`RequestClass`], as is `namespaces`.
    callers: [Gcra; 3],
    namespaces: [Gcra; 3],
}

impl RateLimiter {
    pub fn new(per_caller: Option<u32>) -> Self {
        Self { per_caller, callers: Default::default(), namespaces: Default::default() }
    }

    /// Counts a caller's request, or rejects it if the caller is over its limit.
    pub fn check_caller(&self, caller: &str, class: RequestClass, now: Instant) -> Result<(), ServiceError> {
        match self.per_caller.map(|allowed| class.rate(allowed)) {
            Some(allowed) if !self.callers[class as usize].try_acquire(caller, allowed, now) => {
                sometimes!(CallerRateLimited);
                let message = format!("{caller} has exceeded this node's limit of {allowed} requests per second");
                Err(ServiceError::new(Code::RateLimited, message))
            }
            _ => Ok(()),
        }
    }

    /// Counts a request to a namespace, or rejects it if this node's share is used up. `allowed` is the cluster-wide
    /// limit.
    pub fn check_namespace(
        &self,
        name: &str,
        class: RequestClass,
        allowed: u32,
        node_share: u32,
        now: Instant,
    ) -> Result<(), ServiceError> {
        let allowed = class.rate(allowed);
        let node_share = class.rate(node_share);
        if self.namespaces[class as usize].try_acquire(name, node_share, now) {
            return Ok(());
        }
        sometimes!(NamespaceRateLimited);
        let exceeded = format!("namespace {name:?} has exceeded its limit of {allowed} requests per second");
        let message = format!("{exceeded}; this node's share is {node_share}");
        Err(ServiceError::new(Code::RateLimited, message))
    }
}

/// Returns this node's share of a namespace's requests per second. The nodes that are up split the limit evenly, and
/// the lowest ids get the remainder, so the nodes need not coordinate. Every node gets at least one, unless the limit
/// is zero.
pub fn node_share(allowed: u32, nodes: &[NodeState], this_node: NodeId) -> u32 {
    let others: Vec<NodeId> = nodes.iter().filter(|node| node.up && node.id != this_node).map(|node| node.id).collect();
    let count = others.len() as u32 + 1;
    let before = others.iter().filter(|node| **node < this_node).count() as u32;
    (allowed / count + u32::from(before < allowed % count)).max(allowed.min(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_caller_over_its_rate_is_limited() {
        let limiter = RateLimiter::new(Some(4));
        let start = campanile_seam::clock::instant();
        let at = |millis| start + Duration::from_millis(millis);
        let accepted =
            (0..9).filter(|_| limiter.check_caller("token:ci", RequestClass::Ordinary, at(0)).is_ok()).count();
        assert_eq!(accepted, 4, "one second's requests may come in a burst");
        assert!(limiter.check_caller("token:other", RequestClass::Ordinary, at(0)).is_ok());
        assert!(
            limiter.check_caller("token:ci", RequestClass::Ordinary, at(249)).is_err()
                && limiter.check_caller("token:ci", RequestClass::Ordinary, at(250)).is_ok()
        );
        assert!(RateLimiter::new(None).check_caller("token:ci", RequestClass::Ordinary, at(0)).is_ok());
        let accepted =
            (0..9).filter(|_| limiter.check_namespace("a", RequestClass::Ordinary, 5, 2, at(0)).is_ok()).count();
        assert_eq!(accepted, 2, "the node's share is two of five");
        assert!(
            limiter.check_namespace("b", RequestClass::Ordinary, 0, 0, at(0)).is_err(),
            "a limit of zero allows nothing"
        );
    }

    #[test]
    fn nodes_that_are_up_split_the_limit() {
        let node = |id, up| NodeState { id: NodeId(id), up, ..NodeState::default() };
        let shares =
            |allowed, nodes: &[NodeState]| [1, 2, 3].map(|this_node| node_share(allowed, nodes, NodeId(this_node)));
        let all = [node(1, true), node(2, true), node(3, true)];
        assert_eq!(shares(5, &all), [2, 2, 1]);
        assert_eq!(shares(200, &all), [67, 67, 66]);
        assert_eq!(
            (shares(1, &all), shares(0, &all)),
            ([1; 3], [0; 3]),
            "each node gets at least one, unless the limit is zero"
        );
        // A node always counts itself, even if the log lists it as down.
        assert_eq!(shares(5, &[node(1, true), node(2, false), node(3, false)]), [5, 2, 2]);
    }

    #[test]
    fn the_number_of_tracked_keys_is_bounded() {
        let limiter = Gcra::default();
        let now = campanile_seam::clock::instant();
        for number in 0..10_000 {
            limiter.try_acquire(&number.to_string(), 1, now);
        }
        assert!(limiter.0.lock().unwrap().len() <= MAX_KEYS + 1);
        assert!(limiter.try_acquire("late", 1, now + BURST * 2), "expired keys are evicted");
    }
}
