//! Converts matching local times to instants, and decides what happens to a cron time that a clock change skips or
//! repeats.
//!
//! A *gap* is a range of local time that is skipped (the clock goes forward). A *fold* is one that occurs twice (the
//! clock goes back). Their sizes vary: an hour in Berlin, half an hour on Lord Howe Island, a whole day in Samoa in
//! 2011.
//!
//! The search uses only the offsets at given instants and the transitions between them. It avoids jiff's conversion
//! from local time to instants, which reports a fold in America/Nuuk in October 2023 that jiff's own offsets do not
//! have.

use campanile_model::Dst;
use campanile_seam::planted;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::pattern::Pattern;

/// No clock change is larger than this, and no two changes in one zone are closer together.
const WIDEST_CHANGE: SignedDuration = SignedDuration::from_hours(26);
/// For a match further ahead than this, the search jumps to shortly before it instead of visiting every change.
const JUMP_THRESHOLD: SignedDuration = SignedDuration::from_hours(5 * 24);
/// How far before the match such a jump lands: more than any clock change plus any offset.
const JUMP_MARGIN: SignedDuration = SignedDuration::from_hours(4 * 24);

/// How a DST policy treats gaps and folds for one expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rules {
    /// A time in a gap fires at the end of the gap, instead of being skipped.
    after_gap: bool,
    /// A time in a fold fires in both passes, instead of only the first.
    both_passes: bool,
}

impl Rules {
    fn new(dst: Dst, follows_clock: bool) -> Self {
        match dst {
            Dst::Vixie if planted!(DstTwice) => Self { after_gap: true, both_passes: true },
            Dst::Vixie if follows_clock => Self { after_gap: false, both_passes: true },
            Dst::Vixie => Self { after_gap: true, both_passes: false },
            Dst::Skip => Self { after_gap: false, both_passes: false },
            Dst::Twice => Self { after_gap: false, both_passes: true },
        }
    }
}

/// Returns whether a time in a gap fires at the end of the gap.
pub(super) fn fires_after_gap(pattern: &Pattern, dst: Dst) -> bool {
    Rules::new(dst, pattern.follows_clock).after_gap
}

/// A clock change, with the local times before and after it.
#[derive(Clone, Copy, Debug)]
struct Change {
    at: Timestamp,
    offset: Offset,
    /// The local time of the change, at the old offset.
    local_before: DateTime,
    /// The local time of the change, at the new offset.
    local_after: DateTime,
}

impl Change {
    fn new(at: Timestamp, from: Offset, to: Offset) -> Self {
        Self { at, offset: to, local_before: from.to_datetime(at), local_after: to.to_datetime(at) }
    }
}

/// Returns the first occurrence after `after`, which must be a whole second.
pub(super) fn next_after(pattern: &Pattern, zone: &TimeZone, dst: Dst, after: Timestamp) -> Option<Timestamp> {
    let rules = Rules::new(dst, pattern.follows_clock);
    let second = SignedDuration::from_secs(1);
    let mut offset = zone.to_offset(after);
    let mut from = offset.to_datetime(after).checked_add(second).ok()?;
    let last_year = pattern.last_year(from.year());
    if !rules.both_passes
        && let Some(change) = last_change(zone, after, offset)
    {
        // If `after` is in the second pass of a fold, skip to the end of the fold.
        from = from.max(change.local_before);
    }

    // Invariant: `offset` applies from `since` to the next change, and local times from `from` on are still to be
    // searched.
    let mut since = after;
    loop {
        let Some(found) = pattern.next(from, last_year) else {
            // No later local time matches, but the second pass of a fold that contains `from` still may.
            let change =
                next_change(zone, since, offset).filter(|fold| rules.both_passes && fold.local_after < from)?;
            from = change.local_after;
            since = change.at;
            offset = change.offset;
            continue;
        };
        let instant = offset.to_timestamp(found).ok()?;
        if instant.duration_since(since) < WIDEST_CHANGE && zone.to_offset(instant) == offset {
            return Some(instant);
        }
        let Some(change) = next_change(zone, since, offset).filter(|change| change.local_before <= found) else {
            return Some(instant);
        };
        if rules.both_passes && change.local_after < from {
            // `from` is in a fold, whose second pass comes before `found`.
            from = change.local_after;
        } else if found.duration_since(change.local_before) > JUMP_THRESHOLD {
            since = instant.checked_sub(JUMP_MARGIN).ok()?;
            offset = zone.to_offset(since);
            from = found;
            continue;
        } else if found < change.local_after {
            if rules.after_gap {
                return Some(change.at);
            }
            from = change.local_after;
        }
        since = change.at;
        offset = change.offset;
    }
}

/// Returns the next change away from `offset`, the offset at `after`. Ignores transitions that only change the zone's
/// abbreviation.
fn next_change(zone: &TimeZone, after: Timestamp, offset: Offset) -> Option<Change> {
    let change = zone.following(after).find(|change| change.offset() != offset)?;
    Some(Change::new(change.timestamp(), offset, change.offset()))
}

/// Returns the change to `offset`, the offset at `at`, if it is recent enough that its fold may not be over.
fn last_change(zone: &TimeZone, at: Timestamp, offset: Offset) -> Option<Change> {
    let earlier = at.checked_sub(WIDEST_CHANGE).ok()?;
    let before = zone.to_offset(earlier);
    if before == offset {
        return None;
    }
    next_change(zone, earlier, before).filter(|change| change.offset == offset)
}
