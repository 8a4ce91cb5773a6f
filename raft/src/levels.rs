//! Feature levels: the cluster's current one, and the newest that this node supports.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use campanile_model::{Command, Level};

/// The level that this node writes at, and the newest that it supports. Clones share the state.
#[derive(Clone, Debug)]
pub struct Levels {
    current: Arc<AtomicU16>,
    newest: Level,
}

/// The cluster's level is higher than this build supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {cluster}, but this build supports levels up to {newest}: run a newer build, \
     or raise --max-level"
)]
pub struct TooNew {
    pub cluster: Level,
    pub newest: Level,
}

impl Levels {
    pub fn new(newest: Level) -> Self {
        Self { current: Arc::new(AtomicU16::new(Level::FIRST.0)), newest: newest.min(Level::NEWEST) }
    }

    /// Returns the cluster's level, as far as this node has applied the log.
    pub fn current(&self) -> Level {
        Level(self.current.load(Ordering::Acquire))
    }

    /// Returns whether this build serves at the current level. Until it does, it only votes and applies entries.
    pub fn is_served(&self) -> bool {
        self.current() >= Level::OLDEST_SERVED
    }

    /// Tells an operator what a node with the data of an old release waits for.
    pub fn why_data_waits(&self) -> Option<String> {
        let level = self.current();
        let oldest = Level::OLDEST_SERVED;
        // An empty state has the first level.
        (level > Level::FIRST && level < oldest).then(|| {
            format!(
                "the data has feature level {level}, and this build serves from level {oldest} on; it refuses nodes \
                 that support less, so stop all nodes and start this build on each, which raises the level for good"
            )
        })
    }

    pub fn newest(&self) -> Level {
        self.newest
    }

    /// Adopts the level stored in the state. Fails if this build does not support it.
    pub fn update(&self, cluster: Level) -> Result<(), TooNew> {
        self.current.store(cluster.0, Ordering::Release);
        if cluster > self.newest { Err(TooNew { cluster, newest: self.newest }) } else { Ok(()) }
    }

    /// Returns the levels to offer to peers. Builds that cannot reach a served level have none of them.
    pub fn range(&self) -> LevelRange {
        LevelRange { from: self.current().max(Level::OLDEST_SERVED), to: self.newest }
    }
}

/// Returns the commands that take a cluster from one level to another.
pub fn raises(from: Level, to: Level) -> Vec<Command> {
    (from.next().0..=to.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect()
}

/// The levels that a node can use with its peers. Text form, sent with every call: `1-2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelRange {
    pub from: Level,
    pub to: Level,
}

impl LevelRange {
    /// Whether the ranges have a level in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.from <= other.to && other.from <= self.to
    }
}

impl fmt::Display for LevelRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.from, self.to)
    }
}

impl FromStr for LevelRange {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (from, to) = text.split_once('-').ok_or(())?;
        let level = |text: &str| text.parse().map(Level).map_err(drop);
        Ok(Self { from: level(from)?, to: level(to)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_overlap_if_they_share_a_level() {
        let range = |text: &str| text.parse::<LevelRange>().unwrap();
        assert!(range("1-2").overlaps(range("2-3")));
        assert!(range("1-1").overlaps(range("1-2")));
        assert!(!range("1-1").overlaps(range("2-2")));
        assert_eq!(range("1-2").to_string(), "1-2");
        assert!("2".parse::<LevelRange>().is_err());
    }

    #[test]
    fn old_data_shares_a_level_only_with_builds_that_can_raise_it() {
        let levels = Levels::new(Level::NEWEST);
        levels.update(Level::V17).unwrap();
        assert!(!levels.is_served());
        assert!(!levels.range().overlaps(LevelRange { from: Level::V17, to: Level::V18 }));
        assert!(levels.range().overlaps(LevelRange { from: Level::V17, to: Level::OLDEST_SERVED }));
    }

    #[test]
    fn a_level_beyond_the_build_is_refused() {
        let levels = Levels::new(Level(1));
        assert_eq!(levels.update(Level(1)), Ok(()));
        assert_eq!(levels.update(Level(2)), Err(TooNew { cluster: Level(2), newest: Level(1) }));
    }
}
