//! The id of a cluster, and what it holds besides random digits.

use std::fmt;
use std::str::FromStr;

use campanile_model::{Level, OccurrenceId, Rule};
use campanile_seam as seam;
use rand::RngExt;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A cluster's id, generated randomly at bootstrap. Text form: 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId(pub u128);

/// The low bits of the id of a cluster that was formed at level 16. Each further level adds one. The id holds the
/// level, because it is made once, at bootstrap, and every node has it before its first entry and its first delivery.
const FORMED_AT_16: u32 = 0x7a66_ed16;

impl ClusterId {
    /// Generates an id. `level` is the highest feature level that all initial nodes support.
    pub fn generate(level: Level) -> Self {
        let random: u128 = seam::rng().random();
        let above_16 = level.0.checked_sub(Level::V16.0);
        Self(above_16.map_or(random, |above| random >> 32 << 32 | u128::from(FORMED_AT_16 + u32::from(above))))
    }

    /// Returns the id of a cluster that is restored from this one. It keeps the digits that `webhook-id`s depend on. The
    /// others come from `seed`, so that all of its nodes compute the same id.
    pub(crate) fn successor(self, seed: &[u8]) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_64(&[&self.0.to_be_bytes()[..], seed].concat());
        Self(self.0 ^ u128::from(hash | 1) << 32)
    }

    /// Returns the feature level at which the cluster starts: the highest that all its founders allowed.
    pub fn initial_level(self) -> Level {
        let mut levels = (Level::V16.0..=Level::NEWEST.0).zip(FORMED_AT_16..);
        levels.find(|(_, bits)| *bits == self.0 as u32).map_or(Level::BASELINE, |(level, _)| Level(level))
    }

    /// Returns the `webhook-id` of an occurrence. It ends with the first digits of this id, so that a receiver can tell
    /// clusters apart, unless the cluster was formed below level 16: its receivers may have stored ids without a tag.
    pub fn webhook_id(self, occurrence: OccurrenceId) -> String {
        if self.initial_level().has(Rule::TaggedWebhookIds) {
            format!("{occurrence}_{}", self.tag())
        } else {
            occurrence.to_string()
        }
    }

    /// Returns the first digits of the id, which a restore keeps.
    pub fn tag(self) -> String {
        format!("{:08x}", self.0 >> 96)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClusterId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

impl Serialize for ClusterId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ClusterId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|_| de::Error::custom(format!("{text:?} is no cluster id")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_holds_the_level_at_which_its_cluster_was_formed() {
        for level in (Level::BASELINE.0..=Level::NEWEST.0).map(Level) {
            let id = ClusterId::generate(level);
            assert_eq!([id.initial_level(), id.successor(b"seed").initial_level()], [level; 2]);
        }
        assert_eq!(ClusterId(0x7a66_ed16).initial_level(), Level::V16, "as release 0.3 wrote it");
    }
}
