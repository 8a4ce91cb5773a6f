//! Scrubbing: reads the whole state in small steps, so that disk corruption is detected before the data is needed.

use std::ops::Bound;

use super::View;
use crate::error::StoreResult;
use crate::schema;

/// Where a scrub continues. The default is the beginning. A cursor from one view is also valid in later views.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubCursor {
    /// An index into [`schema::FAMILIES`].
    family: usize,
    after: Option<Vec<u8>>,
}

impl View {
    /// Reads `bytes` bytes of rows plus one more row, and returns where to continue. Returns `None` once all rows have
    /// been read.
    pub fn scrub(&self, from: ScrubCursor, bytes: usize) -> StoreResult<Option<ScrubCursor>> {
        let mut after = from.after;
        let mut budget = bytes;
        for (index, family) in schema::FAMILIES.into_iter().enumerate().skip(from.family) {
            let last = after.take();
            let lower = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            for row in self.read().scan(family, lower, Bound::Unbounded, false) {
                let (key, value) = row?;
                match budget.checked_sub(key.len() + value.len()) {
                    Some(rest) => budget = rest,
                    None => return Ok(Some(ScrubCursor { family: index, after: Some(key) })),
                }
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::testing::*;

    #[test]
    fn every_row_is_read_even_with_a_zero_budget() {
        let mut m = Machine::new();
        for name in ["a", "b", "c"] {
            m.create(name, recurring(), next(60));
        }
        let view = m.view();
        let rows = |family| view.read().scan(family, Bound::Unbounded, Bound::Unbounded, false).count();
        let all: usize = schema::FAMILIES.into_iter().map(rows).sum();
        let mut cursor = ScrubCursor::default();
        let mut read = 0;
        while let Some(next_cursor) = view.scrub(cursor, 0).unwrap() {
            cursor = next_cursor;
            read += 1;
        }
        assert_eq!(read, all);
        assert_eq!(view.scrub(ScrubCursor::default(), usize::MAX).unwrap(), None);
    }
}
