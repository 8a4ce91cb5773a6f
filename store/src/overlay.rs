//! The pending write batch, which can be read before it is written.
//!
//! `apply` reads through [`Layered`], which returns the batch's changes first and falls back to the engine. The overlay
//! is ordered, so the resulting batch is the same on every node and reaches the engine in key order.

use std::collections::BTreeMap;
use std::io;
use std::iter::Peekable;
use std::ops::Bound;

use campanile_model::Level;

use crate::engine::is_empty_range;
use crate::engine::{Batch, Family, KeyValue, Read, Rows};

/// Changed rows by key. `None` is a deletion.
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A batch's changes to one family.
#[derive(Default)]
struct FamilyChanges {
    /// Deleted ranges `[start, end)`. They take effect before the changes in `rows`.
    removed: Vec<(Vec<u8>, Vec<u8>)>,
    rows: Changes,
}

/// Everything applied since the last commit.
pub(crate) struct Overlay {
    /// An entry changes few families, and a search for an equal name is faster than one by their order.
    families: Vec<(Family, FamilyChanges)>,
    bytes: usize,
    /// The feature level at which rows are encoded.
    pub level: Level,
}

impl Overlay {
    pub fn new(level: Level) -> Self {
        Self { families: Vec::new(), bytes: 0, level }
    }

    fn changes(&self, family: Family) -> Option<&FamilyChanges> {
        self.families.iter().find(|(changed, _)| *changed == family).map(|(_, changes)| changes)
    }

    fn changes_mut(&mut self, family: Family) -> &mut FamilyChanges {
        let position = self.families.iter().position(|(changed, _)| *changed == family).unwrap_or_else(|| {
            self.families.push((family, FamilyChanges::default()));
            self.families.len() - 1
        });
        &mut self.families[position].1
    }

    pub fn put(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        #[cfg(madsim)]
        probe_row(family, &key, Some(&value));
        self.bytes += key.len() + value.len();
        self.changes_mut(family).rows.insert(key, Some(value));
    }

    pub fn delete(&mut self, family: Family, key: Vec<u8>) {
        #[cfg(madsim)]
        probe_row(family, &key, None);
        self.bytes += key.len();
        self.changes_mut(family).rows.insert(key, None);
    }

    /// Removes keys in `[start, end)`.
    pub fn delete_range(&mut self, family: Family, start: Vec<u8>, end: Vec<u8>) {
        if start >= end {
            return;
        }
        self.bytes += start.len() + end.len();
        let changes = self.changes_mut(family);
        changes.rows.retain(|key, _| *key < start || *key >= end);
        changes.removed.push((start, end));
    }

    /// Returns the batch's change to a row: `None` if it is unchanged, `Some(None)` if it is deleted.
    pub fn change(&self, family: Family, key: &[u8]) -> Option<Option<&[u8]>> {
        let changes = self.changes(family)?;
        match changes.row(key) {
            Some(change) => Some(change.as_deref()),
            None => changes.is_removed(key).then_some(None),
        }
    }

    /// Returns the bytes written to the batch, including those that were later overwritten.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Builds the batch, ordered by family and key. Range deletions come first, so that they do not remove rows put
    /// after them.
    pub fn into_batch(mut self) -> Batch {
        self.families.sort_unstable_by_key(|(family, _)| *family);
        let ops = self.families.iter().map(|(_, changes)| changes.removed.len() + changes.rows.len()).sum();
        let mut batch = Batch { ops: Vec::with_capacity(ops) };
        for (family, changes) in self.families {
            for (start, end) in changes.removed {
                batch.delete_range(family, start, end);
            }
            for (key, value) in changes.rows {
                match value {
                    Some(value) => batch.put(family, key, value),
                    None => batch.delete(family, key),
                }
            }
        }
        batch
    }
}

/// Reports a written row to the simulator, unless rows of its family are reported in another way.
#[cfg(madsim)]
pub(crate) fn probe_row(family: Family, key: &[u8], value: Option<&[u8]>) {
    if ["deletions", "events", "idem", "journals", "ledger", "meta", "names", "namespaces", "runs", "sources"]
        .contains(&family.name)
    {
        campanile_seam::probe_row!(
            Detail,
            campanile_seam::sim::Detail::Stored(family.name, key.to_vec(), value.map(Vec::from))
        );
    }
}

impl FamilyChanges {
    fn row(&self, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        // A burst reads and writes its rows in the order of their keys.
        if self.rows.last_key_value()?.0.as_slice() < key { None } else { self.rows.get(key) }
    }

    fn is_removed(&self, key: &[u8]) -> bool {
        self.removed.iter().any(|(start, end)| start.as_slice() <= key && key < end.as_slice())
    }

    /// Returns whether the batch overwrites or deletes the engine's row with this key.
    fn hides(&self, key: &[u8]) -> bool {
        self.row(key).is_some() || self.is_removed(key)
    }
}

/// The engine with the overlay on top.
pub(crate) struct Layered<'a> {
    pub base: &'a dyn Read,
    pub overlay: &'a Overlay,
}

impl Read for Layered<'_> {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.overlay.change(family, key) {
            Some(change) => Ok(change.map(<[u8]>::to_vec)),
            None => self.base.get(family, key),
        }
    }

    fn get_many(&self, family: Family, keys: &[&[u8]]) -> io::Result<Vec<Option<Vec<u8>>>> {
        let mut rows = self.base.get_many(family, keys)?;
        for (key, row) in keys.iter().zip(&mut rows) {
            if let Some(change) = self.overlay.change(family, key) {
                *row = change.map(<[u8]>::to_vec);
            }
        }
        Ok(rows)
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        let base = self.base.scan(family, lower, upper, reverse);
        let Some(changes) = self.overlay.changes(family) else { return base };
        if is_empty_range(lower, upper) {
            return base;
        }
        let base_rows = base.filter(|row| row.as_ref().map_or(true, |(key, _)| !changes.hides(key)));
        let overlay_rows = changes
            .rows
            .range::<[u8], _>((lower, upper))
            .filter_map(|(key, value)| Some((key.clone(), value.as_ref()?.clone())));
        let overlay_rows: Box<dyn Iterator<Item = KeyValue> + Send> =
            if reverse { Box::new(overlay_rows.rev()) } else { Box::new(overlay_rows) };
        Box::new(Merged {
            base: (Box::new(base_rows) as Rows<'a>).peekable(),
            overlay: overlay_rows.peekable(),
            reverse,
        })
    }
}

/// Merges two sorted row streams that have no key in common.
struct Merged<'a> {
    base: Peekable<Rows<'a>>,
    overlay: Peekable<Box<dyn Iterator<Item = KeyValue> + Send + 'a>>,
    reverse: bool,
}

impl Iterator for Merged<'_> {
    type Item = io::Result<KeyValue>;

    fn next(&mut self) -> Option<Self::Item> {
        let base_first = match (self.base.peek(), self.overlay.peek()) {
            (Some(Ok((base_key, _))), Some((overlay_key, _))) => (base_key < overlay_key) != self.reverse,
            // Return an error immediately.
            (Some(_), _) => true,
            (None, _) => false,
        };
        if base_first { self.base.next() } else { self.overlay.next().map(Ok) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::engine::Purpose;
    use crate::engine::mem::MemDisk;

    const FAMILY: Family = Family::new("rows");

    #[derive(Clone, Debug)]
    enum Change {
        Put(u8, u8),
        Delete(u8),
        DeleteRange(u8, u8),
    }

    fn any_change() -> impl Strategy<Value = Change> {
        prop_oneof![
            3 => (0..20u8, any::<u8>()).prop_map(|(key, value)| Change::Put(key, value)),
            1 => (0..20u8).prop_map(Change::Delete),
            1 => (0..20u8, 0..20u8).prop_map(|(start, end)| Change::DeleteRange(start, end)),
        ]
    }

    fn any_bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        prop_oneof![
            Just(Bound::Unbounded),
            (0..20u8).prop_map(|key| Bound::Included(vec![key])),
            (0..20u8).prop_map(|key| Bound::Excluded(vec![key])),
        ]
    }

    fn overlay_of(changes: &[Change], model: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> Overlay {
        let mut overlay = Overlay::new(Level::FIRST);
        for change in changes {
            match *change {
                Change::Put(key, value) => {
                    overlay.put(FAMILY, vec![key], vec![value]);
                    model.insert(vec![key], vec![value]);
                }
                Change::Delete(key) => {
                    overlay.delete(FAMILY, vec![key]);
                    model.remove(&vec![key]);
                }
                Change::DeleteRange(start, end) => {
                    overlay.delete_range(FAMILY, vec![start], vec![end]);
                    model.retain(|key, _| key[0] < start || key[0] >= end);
                }
            }
        }
        overlay
    }

    proptest! {
        #[test]
        fn layered_reads_match_the_state_after_writing_the_batch(
            first in proptest::collection::vec(any_change(), 0..30),
            second in proptest::collection::vec(any_change(), 0..30),
            lower in any_bound(),
            upper in any_bound(),
            reverse in any::<bool>(),
        ) {
            let engine = MemDisk::new().attach().open("rows", Purpose::State, &[FAMILY]).unwrap();
            let mut model = BTreeMap::new();
            engine.write(overlay_of(&first, &mut model).into_batch()).unwrap();
            let overlay = overlay_of(&second, &mut model);
            let lower = lower.as_ref().map(Vec::as_slice);
            let upper = upper.as_ref().map(Vec::as_slice);
            let mut expected: Vec<KeyValue> = if is_empty_range(lower, upper) {
                Vec::new()
            } else {
                model.range::<[u8], _>((lower, upper)).map(|(k, v)| (k.clone(), v.clone())).collect()
            };
            if reverse {
                expected.reverse();
            }
            let layered = Layered { base: engine.as_ref(), overlay: &overlay };
            let rows: Result<Vec<_>, _> = layered.scan(FAMILY, lower, upper, reverse).collect();
            prop_assert_eq!(&rows.unwrap(), &expected);
            for key in 0..20u8 {
                prop_assert_eq!(layered.get(FAMILY, &[key]).unwrap(), model.get(&vec![key]).cloned());
            }
            engine.write(overlay.into_batch()).unwrap();
            let rows: Result<Vec<_>, _> = engine.scan(FAMILY, lower, upper, reverse).collect();
            prop_assert_eq!(rows.unwrap(), expected);
        }
    }
}
