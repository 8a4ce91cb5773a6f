//! Feature levels, which decide what the members of a cluster may write.
//!
//! A build applies the entries of all levels up to its newest, and serves from the last release's level on. The cluster's level is replicated, and is raised to the highest that
//! every member supports. Until then, commands of the next level are rejected and data is written in the old format, so
//! that every member can read it and a member can be rolled back to the previous build.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// A feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct Level(pub u16);

impl Level {
    /// The level of an empty log. A new cluster leaves it with its first entry. Clusters that the release of level 15
    /// formed wrote a few entries at this level, which nodes still replay.
    pub const FIRST: Self = Self(1);
    /// The level of release 0.2, which encodings and cluster ids count from. Levels 2 to 14 were never released.
    pub const BASELINE: Self = Self(15);
    /// The level of release 0.3. What it writes must not change.
    pub const V16: Self = Self(16);
    /// The level of release 0.4. What it writes must not change.
    pub const V17: Self = Self(17);
    /// The level of release 0.5. What it writes must not change.
    pub const V18: Self = Self(18);
    /// The level of release 0.6. What it writes must not change.
    pub const V19: Self = Self(19);
    /// Everything that changed since release 0.6. The changelog lists it.
    pub const V20: Self = Self(20);
    /// The level of the last release. Below it, a node only votes and applies entries, until the leader has raised it.
    pub const OLDEST_SERVED: Self = Self::V19;
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self::V20;

    /// Returns whether this is one of the unreleased levels, at which only `--max-level` of the release of level 15
    /// can hold a cluster.
    pub fn is_unreleased(self) -> bool {
        self > Self::FIRST && self < Self::BASELINE
    }

    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
