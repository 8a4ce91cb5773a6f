//! How fast requests may come: of a caller, and for a namespace, as its quota says. Each node counts those that it
//! answers, and has a share of the quota.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Code, NodeId, NodeState, Right, limits};
use campanile_seam::sometimes;

use crate::service::Refusal;

/// What comes in this time may come at once.
const BURST: Duration = Duration::from_secs(1);
/// Names remembered. Beyond that all others are taken together.
const REMEMBERED: usize = 4096;

/// When each may ask again: the generic cell rate algorithm of ATM (I.371), as for runs. `governor` would do, but has one rate for
/// all keys and no bound on how many it keeps.
#[derive(Default)]
struct Pace(Mutex<BTreeMap<String, Instant>>);

impl Pace {
    /// Counts one more, if it may come now.
    fn takes(&self, name: &str, per_second: u32, now: Instant) -> bool {
        let Some(apart) = BURST.checked_div(per_second) else { return false };
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= REMEMBERED && !known.contains_key(name) {
            known.retain(|_, free| *free > now);
        }
        let name = if known.len() >= REMEMBERED && !known.contains_key(name) { "" } else { name };
        let free = known.get(name).copied().unwrap_or(now).max(now);
        let next = free + apart;
        let may_come = next - now <= BURST;
        if may_come {
            known.insert(name.to_owned(), next);
        }
        may_come
    }
}

/// Requests of each class are counted apart, so that reads and submissions cannot use up what keeps runs alive or what
/// an operator needs to stop a flood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Ordinary,
    /// Heartbeats and completions.
    Report,
    /// Pausing, cancelling, deleting, and changes of queues, workers, quotas and access.
    Remedy,
}

impl Class {
    /// The class of a route that takes this right.
    pub fn of(method: &str, route: &str, right: Option<Right>) -> Self {
        let action = route.rsplit('/').next().unwrap_or_default();
        match (method, action, right) {
            ("GET", ..) => Self::Ordinary,
            (_, "beats" | "completions", _) => Self::Report,
            ("DELETE", ..) | (_, "pause" | "cancel", _) => Self::Remedy,
            (.., Some(right)) if right == Right::Operate || right.is_of_cluster() => Self::Remedy,
            _ => Self::Ordinary,
        }
    }

    /// The rate of this class, where ordinary requests may come at `allowed` a second.
    fn rate(self, allowed: u32) -> u32 {
        if self == Self::Ordinary { allowed } else { allowed.max(limits::RESERVED_REQUESTS) }
    }
}

/// Of all callers, and of all namespaces.
pub struct Paces {
    per_caller: Option<u32>,
    /// By class.
    callers: [Pace; 3],
    namespaces: [Pace; 3],
}

impl Paces {
    pub fn new(per_caller: Option<u32>) -> Self {
        Self { per_caller, callers: Default::default(), namespaces: Default::default() }
    }

    /// Refuses what comes too fast from somebody.
    pub fn check_caller(&self, caller: &str, class: Class, now: Instant) -> Result<(), Refusal> {
        match self.per_caller.map(|allowed| class.rate(allowed)) {
            Some(allowed) if !self.callers[class as usize].takes(caller, allowed, now) => {
                sometimes!(CallerPaced);
                let message =
                    format!("{caller} has sent more than {allowed} requests a second, which this node allows");
                Err(Refusal::new(Code::RateLimited, message))
            }
            _ => Ok(()),
        }
    }

    /// The same for what is asked of a namespace that may be asked so often, by all nodes together and by this one.
    pub fn check_namespace(
        &self,
        name: &str,
        class: Class,
        (allowed, own): (u32, u32),
        now: Instant,
    ) -> Result<(), Refusal> {
        let (allowed, own) = (class.rate(allowed), class.rate(own));
        if self.namespaces[class as usize].takes(name, own, now) {
            return Ok(());
        }
        sometimes!(PaceKept);
        let said = format!("namespace {name:?} gets more than {allowed} requests a second, which are allowed");
        let message = format!("{said}; this node answers {own} of them");
        Err(Refusal::new(Code::RateLimited, message))
    }
}

/// What a node answers of the requests that a namespace may get in a second. Those that are up share them evenly, the
/// first ones what is left over, and each may always answer one. So they need not ask each other.
pub fn share(allowed: u32, nodes: &[NodeState], own: NodeId) -> u32 {
    let others: Vec<NodeId> = nodes.iter().filter(|node| node.up && node.id != own).map(|node| node.id).collect();
    let (count, before) = (others.len() as u32 + 1, others.iter().filter(|node| **node < own).count() as u32);
    (allowed / count + u32::from(before < allowed % count)).max(allowed.min(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_too_fast_waits_and_nobody_else() {
        let (paces, start) = (Paces::new(Some(4)), campanile_seam::clock::instant());
        let at = |millis| start + Duration::from_millis(millis);
        let taken = (0..9).filter(|_| paces.check_caller("token:ci", Class::Ordinary, at(0)).is_ok()).count();
        assert_eq!(taken, 4, "what comes in a second may come at once");
        assert!(paces.check_caller("token:other", Class::Ordinary, at(0)).is_ok());
        assert!(
            paces.check_caller("token:ci", Class::Ordinary, at(249)).is_err()
                && paces.check_caller("token:ci", Class::Ordinary, at(250)).is_ok()
        );
        assert!(Paces::new(None).check_caller("token:ci", Class::Ordinary, at(0)).is_ok());
        let taken = (0..9).filter(|_| paces.check_namespace("a", Class::Ordinary, (5, 2), at(0)).is_ok()).count();
        assert_eq!(taken, 2, "of five that are allowed");
        assert!(paces.check_namespace("b", Class::Ordinary, (0, 0), at(0)).is_err(), "none at all");
    }

    #[test]
    fn nodes_that_are_up_share_what_is_allowed() {
        let node = |id, up| NodeState { id: NodeId(id), up, ..NodeState::default() };
        let shares = |allowed, nodes: &[NodeState]| [1, 2, 3].map(|own| share(allowed, nodes, NodeId(own)));
        let all = [node(1, true), node(2, true), node(3, true)];
        assert_eq!(shares(5, &all), [2, 2, 1]);
        assert_eq!(shares(200, &all), [67, 67, 66]);
        assert_eq!((shares(1, &all), shares(0, &all)), ([1; 3], [0; 3]), "each may answer one, if any");
        // Those that answer count themselves, whatever the log says of them.
        assert_eq!(shares(5, &[node(1, true), node(2, false), node(3, false)]), [5, 2, 2]);
    }

    #[test]
    fn many_names_take_no_more_room() {
        let (pace, now) = (Pace::default(), campanile_seam::clock::instant());
        for number in 0..10_000 {
            pace.takes(&number.to_string(), 1, now);
        }
        assert!(pace.0.lock().unwrap().len() <= REMEMBERED + 1);
        assert!(pace.takes("late", 1, now + BURST * 2), "those that are over make room");
    }
}
