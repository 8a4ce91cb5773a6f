//! Sets of time intervals, used for the periods in which faults were active.

/// An interval in microseconds, inclusive at both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub from: u64,
    pub to: u64,
}

/// A set of spans. Call [`Spans::normalize`] before querying it, to sort and merge them.
#[derive(Debug, Default)]
pub struct Spans(Vec<Span>);

impl Spans {
    pub fn add(&mut self, span: Span) {
        self.0.push(span);
    }

    /// Truncates the spans at `t`.
    pub fn truncate_at(&mut self, t: u64) {
        self.0.retain(|span| span.from <= t);
        for span in &mut self.0 {
            span.to = span.to.min(t);
        }
    }

    /// Sorts the spans and merges those that overlap.
    pub fn normalize(&mut self) {
        self.0.sort_unstable();
        let mut merged: Vec<Span> = Vec::with_capacity(self.0.len());
        for span in self.0.drain(..) {
            match merged.last_mut() {
                Some(last) if span.from <= last.to => last.to = last.to.max(span.to),
                _ => merged.push(span),
            }
        }
        self.0 = merged;
    }

    /// Returns the first instant at or after `t` that is followed by a gap longer than `duration`.
    pub fn first_quiet(&self, t: u64, duration: u64) -> u64 {
        let first = self.0.partition_point(|span| span.to < t);
        let mut quiet = t;
        for span in &self.0[first..] {
            if span.from > quiet.saturating_add(duration) {
                break;
            }
            quiet = span.to;
        }
        quiet
    }

    /// Returns whether any span overlaps `from..=to`.
    pub fn overlaps(&self, from: u64, to: u64) -> bool {
        let first = self.0.partition_point(|span| span.to < from);
        self.0.get(first).is_some_and(|span| span.from <= to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans() -> Spans {
        let mut spans = Spans::default();
        for (from, to) in [(50, 60), (10, 20), (15, 30), (90, u64::MAX)] {
            spans.add(Span { from, to });
        }
        spans.normalize();
        spans
    }

    #[test]
    fn overlapping_spans_are_merged() {
        assert_eq!(spans().0, [Span { from: 10, to: 30 }, Span { from: 50, to: 60 }, Span { from: 90, to: u64::MAX }]);
    }

    #[test]
    fn first_quiet_finds_a_long_enough_gap() {
        let spans = spans();
        for (t, duration, quiet) in
            [(0, 5, 0), (0, 10, 30), (12, 5, 30), (12, 20, 60), (31, 10, 31), (60, 5, 60), (61, 30, u64::MAX)]
        {
            assert_eq!(spans.first_quiet(t, duration), quiet, "from {t} for {duration}");
        }
    }

    #[test]
    fn overlap_includes_the_endpoints() {
        let spans = spans();
        assert!(spans.overlaps(30, 40) && spans.overlaps(0, 10) && spans.overlaps(1000, 1000));
        assert!(!spans.overlaps(31, 49));
    }

    #[test]
    fn truncation_drops_later_spans() {
        let mut spans = spans();
        spans.truncate_at(55);
        assert_eq!(spans.0, [Span { from: 10, to: 30 }, Span { from: 50, to: 55 }]);
    }
}
