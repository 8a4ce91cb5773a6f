//! The figures of each seed, and their medians and worst values, by which two sweeps can be compared.

use serde::{Deserialize, Serialize};

use crate::report::Summary;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeedRow {
    pub seed: u64,
    pub held: bool,
    #[serde(flatten)]
    pub figures: Figures,
}

/// Higher is worse in each. A figure is `None` if the seed had no verdict, or nothing to measure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    pub worst_lateness_ms: Option<i64>,
    pub worst_arrival_lateness_ms: Option<i64>,
    pub repeated: Option<i64>,
    pub missed: Option<i64>,
    pub failed: Option<i64>,
    pub elections: Option<i64>,
}

impl Figures {
    pub fn of(summary: &Summary) -> Self {
        let tasks = || summary.tasks.iter();
        let total = |counts: Vec<u64>| (!counts.is_empty()).then(|| counts.iter().sum::<u64>().cast_signed());
        Self {
            worst_lateness_ms: summary.worst_lateness_ms,
            worst_arrival_lateness_ms: tasks().filter_map(|task| task.worst_arrival_lateness_ms).max(),
            repeated: total(tasks().map(|task| task.repeated).collect()),
            missed: total(tasks().map(|task| task.missed).collect()),
            failed: total(tasks().map(|task| task.failed).collect()),
            elections: Some(summary.elections.cast_signed()),
        }
    }

    /// Of an even number of seeds, this takes the higher of the two in the middle.
    pub fn median(rows: &[SeedRow]) -> Self {
        Self::pick(rows, |sorted| sorted.get(sorted.len() / 2))
    }

    pub fn worst(rows: &[SeedRow]) -> Self {
        Self::pick(rows, <[i64]>::last)
    }

    fn pick(rows: &[SeedRow], choose: fn(&[i64]) -> Option<&i64>) -> Self {
        let of = |figure: fn(&Self) -> Option<i64>| {
            let mut values: Vec<i64> = rows.iter().filter_map(|row| figure(&row.figures)).collect();
            values.sort_unstable();
            choose(&values).copied()
        };
        Self {
            worst_lateness_ms: of(|it| it.worst_lateness_ms),
            worst_arrival_lateness_ms: of(|it| it.worst_arrival_lateness_ms),
            repeated: of(|it| it.repeated),
            missed: of(|it| it.missed),
            failed: of(|it| it.failed),
            elections: of(|it| it.elections),
        }
    }
}

/// Renders the median and the worst seed as a table.
pub fn table(median: &Figures, worst: &Figures) -> String {
    let mut out = "  per seed  fired late  arrived late  repeated  missed  failed  leaders".to_owned();
    let cell = |value: Option<i64>, unit: &str| value.map_or_else(|| "-".to_owned(), |value| format!("{value}{unit}"));
    for (name, figures) in [("median", median), ("worst", worst)] {
        out += &format!(
            "\n  {name:8}  {:>10}  {:>12}  {:>8}  {:>6}  {:>6}  {:>7}",
            cell(figures.worst_lateness_ms, " ms"),
            cell(figures.worst_arrival_lateness_ms, " ms"),
            cell(figures.repeated, ""),
            cell(figures.missed, ""),
            cell(figures.failed, ""),
            cell(figures.elections, ""),
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_without_a_figure_do_not_count() {
        let row =
            |late| SeedRow { seed: 1, held: true, figures: Figures { worst_lateness_ms: late, ..Figures::default() } };
        let rows = [Some(900), None, Some(7), Some(40), None].map(row);
        assert_eq!(Figures::median(&rows), row(Some(40)).figures);
        assert_eq!(Figures::worst(&rows), row(Some(900)).figures);
    }
}
