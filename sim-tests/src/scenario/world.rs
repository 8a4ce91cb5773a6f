//! The steady conditions of a simulation. Unlike faults, they last to its end and excuse nothing: they only lengthen the
//! checkers' bounds on time.

use campanile_model::{Millis, NodeId, limits};
use serde::{Deserialize, Serialize};

use super::validation::ValidationError;

/// A throttled node is stopped once in each such period, as by a container's processor limit.
pub const THROTTLE_PERIOD: Millis = Millis(100);
const MAX_DELAY: Millis = Millis::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct World {
    /// Added to each round trip between two nodes, unless `links` names them.
    pub round_trip: Millis,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<Link>,
    /// Each sync of a disk takes between half of this and all of it longer.
    pub sync: Millis,
    /// How long each node is stopped in every [`THROTTLE_PERIOD`].
    pub throttle: Millis,
    /// The size of every sixteenth payload of the job workload.
    pub payload_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Link {
    pub between: [NodeId; 2],
    pub round_trip: Millis,
}

impl World {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn round_trip_between(&self, first: NodeId, second: NodeId) -> Millis {
        let link = self.links.iter().find(|link| link.between == [first, second] || link.between == [second, first]);
        link.map_or(self.round_trip, |link| link.round_trip)
    }

    /// Returns how much longer this world can make `count` commits in a row. Each needs a round trip, a sync that waits
    /// for the one before it, and two nodes that run.
    pub fn commits(&self, count: u64) -> Millis {
        let round_trip = self.links.iter().map(|link| link.round_trip).fold(self.round_trip, Ord::max);
        Millis(count * (round_trip.0 + 2 * self.sync.0 + 2 * self.throttle.0))
    }

    pub(super) fn check(&self, nodes: u32) -> Result<(), ValidationError> {
        let refuse = |key: &str, message: String| Err(ValidationError::new(["world", key], message));
        let links = self.links.iter().map(|link| ("links", link.round_trip));
        let mut delays = links.chain([("round_trip", self.round_trip), ("sync", self.sync)]);
        if let Some((key, delay)) = delays.find(|(_, delay)| *delay > MAX_DELAY) {
            return refuse(key, format!("`{key}` has a delay of {delay}; the maximum is {MAX_DELAY}"));
        }
        if self.throttle >= THROTTLE_PERIOD {
            return refuse("throttle", format!("`throttle` must be below {THROTTLE_PERIOD}, or no node ever runs"));
        }
        if self.payload_bytes > limits::PAYLOAD_BYTES {
            return refuse("payload_bytes", format!("`payload_bytes` must be at most {}", limits::PAYLOAD_BYTES));
        }
        for Link { between: [first, second], round_trip } in &self.links {
            if first == second || [first, second].iter().any(|node| !(1..=u64::from(nodes)).contains(&node.0)) {
                let rule = "`between` must name two of the initial nodes, and `nodes` must be a number";
                return refuse("links", format!("there is no link between {first} and {second}: {rule}"));
            }
            if self.round_trip_between(*first, *second) != *round_trip {
                return refuse("links", format!("the link between {first} and {second} is listed twice"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::scenario::read_str;

    fn read(world: &str) -> Result<World, String> {
        let text = format!("[workload]\nclients = 1\noperations_per_second = 1\n[world]\n{world}");
        read_str(&text, Path::new("a.toml")).map(|scenario| scenario.world).map_err(|error| error.to_string())
    }

    #[test]
    fn bounds_follow_the_slowest_link() {
        let world =
            read("round_trip = '20ms'\nsync = '5ms'\nlinks = [{ between = [3, 1], round_trip = '90ms' }]").unwrap();
        assert_eq!([2, 3].map(|to| world.round_trip_between(NodeId(1), NodeId(to))), [Millis(20), Millis(90)]);
        assert_eq!(world.commits(3), Millis(300));
    }

    #[test]
    fn impossible_worlds_are_refused() {
        for (world, expected) in [
            ("throttle = '100ms'", "no node ever runs"),
            ("sync = '1h'", "the maximum is 10s"),
            ("links = [{ between = [1, 4], round_trip = '9ms' }]", "no link between 1 and 4"),
            ("links = [{ between = [1, 2], round_trip = '9ms' }, { between = [2, 1], round_trip = '1s' }]", "twice"),
        ] {
            let error = read(world).unwrap_err();
            assert!(error.starts_with("a.toml:5:") && error.contains(expected), "{error}");
        }
    }
}
