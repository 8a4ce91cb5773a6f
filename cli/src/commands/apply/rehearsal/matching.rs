//! Compares two lists of occurrences, and decides which of those that differ have moved.
//!
//! A day that loses as many occurrences as it gains has moved them, in order. Of the rest, a lost and a gained one are
//! a move if no other occurrence lies between them.

use campanile_model::Timestamp;
use jiff::tz::TimeZone;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    Gained(Timestamp),
    Lost(Timestamp),
    /// From, and to.
    Moved(Timestamp, Timestamp),
}

/// An occurrence of either list. It has no difference if both have it, or if it is where another one moved to.
type Entry = (Timestamp, Option<Difference>);

/// Compares sorted lists. Looks for moves if it has a zone, which defines the days.
pub fn differences(old: &[Timestamp], new: &[Timestamp], zone: Option<&TimeZone>) -> Vec<Difference> {
    let mut entries = merge(old, new);
    if let Some(zone) = zone {
        let mut rest = &mut entries[..];
        while let Some(&(first, _)) = rest.first() {
            let midnight = next_midnight(first, zone).unwrap_or(Timestamp::LAST);
            let length = rest.partition_point(|(at, _)| *at < midnight).max(1);
            let (day, later) = std::mem::take(&mut rest).split_at_mut(length);
            match_within_day(day);
            rest = later;
        }
        match_neighbours(&mut entries);
    }
    entries.into_iter().filter_map(|(_, difference)| difference).collect()
}

fn merge(old: &[Timestamp], new: &[Timestamp]) -> Vec<Entry> {
    let mut entries = Vec::with_capacity(old.len() + new.len());
    let mut new = new.iter().copied().peekable();
    for &at in old {
        while let Some(earlier) = new.next_if(|other| *other < at) {
            entries.push((earlier, Some(Difference::Gained(earlier))));
        }
        entries.push((at, new.next_if_eq(&at).is_none().then_some(Difference::Lost(at))));
    }
    entries.extend(new.map(|at| (at, Some(Difference::Gained(at)))));
    entries
}

fn next_midnight(at: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let tomorrow = zone.to_datetime(at.to_jiff()?).date().tomorrow().ok()?;
    Some(Timestamp::from_jiff(tomorrow.to_zoned_datetime(zone.clone()).ok()?.timestamp()))
}

fn is_lost(entry: &Entry) -> bool {
    matches!(entry.1, Some(Difference::Lost(_)))
}

fn is_gained(entry: &Entry) -> bool {
    matches!(entry.1, Some(Difference::Gained(_)))
}

fn record_move(entries: &mut [Entry], from: usize, to: usize) {
    entries[from].1 = Some(Difference::Moved(entries[from].0, entries[to].0));
    entries[to].1 = None;
}

fn match_within_day(day: &mut [Entry]) {
    let lost: Vec<usize> = (0..day.len()).filter(|index| is_lost(&day[*index])).collect();
    let gained: Vec<usize> = (0..day.len()).filter(|index| is_gained(&day[*index])).collect();
    if lost.len() == gained.len() {
        lost.into_iter().zip(gained).for_each(|(from, to)| record_move(day, from, to));
    }
}

fn match_neighbours(entries: &mut [Entry]) {
    for index in 0..entries.len() {
        let Some(distance) = distance_to_next(entries, index) else { continue };
        if distance_to_next(entries, index + 1).is_none_or(|next| distance <= next) {
            let (from, to) = if is_lost(&entries[index]) { (index, index + 1) } else { (index + 1, index) };
            record_move(entries, from, to);
        }
    }
}

/// Returns the milliseconds to the next entry, if one of the two is lost and the other gained.
fn distance_to_next(entries: &[Entry], index: usize) -> Option<u64> {
    let first = entries.get(index)?;
    let second = entries.get(index + 1)?;
    let is_pair = (is_lost(first) && is_gained(second)) || (is_gained(first) && is_lost(second));
    is_pair.then(|| second.0.since(first.0).0)
}

#[cfg(test)]
mod tests {
    use super::Difference::{Gained, Lost, Moved};
    use super::*;

    fn hour(hour: i64) -> Timestamp {
        Timestamp::from_millis(hour * 3_600_000)
    }

    fn compare(old: &[i64], new: &[i64]) -> Vec<Difference> {
        let [old, new] = [old, new].map(|hours| hours.iter().copied().map(hour).collect::<Vec<_>>());
        differences(&old, &new, Some(&TimeZone::UTC))
    }

    #[test]
    fn a_move_stays_within_its_day_if_it_can() {
        assert_eq!(compare(&[9, 33], &[23, 47]), [Moved(hour(9), hour(23)), Moved(hour(33), hour(47))]);
        assert_eq!(compare(&[26], &[3, 27]), [Gained(hour(3)), Moved(hour(26), hour(27))]);
    }

    #[test]
    fn other_moves_go_to_the_nearest_neighbour() {
        assert_eq!(compare(&[100], &[30, 130]), [Gained(hour(30)), Moved(hour(100), hour(130))]);
        assert_eq!(compare(&[1, 25], &[25, 49]), [Lost(hour(1)), Gained(hour(49))]);
        assert_eq!(differences(&[hour(1)], &[hour(2)], None), [Lost(hour(1)), Gained(hour(2))]);
    }
}
