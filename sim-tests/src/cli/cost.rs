//! The `cost` command, which counts the work of a fire, a submit and a queue job, and compares it with a recorded
//! baseline.
//!
//! A simulation does the same number of messages, syncs, row operations and allocations on every machine, so the counts
//! have no timing noise. The baseline, `cost.toml`, is checked in. A change that raises a count by more than 10% fails
//! CI unless it records a new baseline.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::child::Simulator;
use super::output::{Output, write_file};
use super::simulator;
use crate::exit::ExitOutcome;
use crate::job::{CostWorkload, Measurement};

/// The checked-in baseline.
const BASELINE: &str = include_str!("../../cost.toml");
/// The largest allowed ratio of a count to its baseline.
const TOLERANCE: f64 = 1.1;

#[derive(Args)]
pub struct Cost {
    /// Write the counts to this file, as a new baseline for sim-tests/cost.toml
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Measure this workload in this process, and print its totals
    #[arg(long, hide = true)]
    workload: Option<CostWorkload>,
}

/// Counts for each fire, submit or job, by workload and then by counter name.
type Counts = BTreeMap<String, BTreeMap<String, f64>>;

#[derive(Serialize)]
struct Row {
    workload: String,
    count: String,
    /// For each fire, submit or job.
    per_fire: f64,
    recorded: Option<f64>,
    /// Whether the count exceeds its baseline by more than the tolerance, or has no baseline.
    grown: bool,
}

impl Cost {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        if let Some(workload) = self.workload {
            out.print(&simulator::measure(workload)?, |measured| format!("{measured:#?}\n"))?;
            return Ok(ExitOutcome::Passed);
        }
        let recorded: Counts = toml::from_str(BASELINE).context("sim-tests/cost.toml")?;
        let counted = count(simulator, out)?;
        if let Some(file) = &self.record {
            let header = "# Counts for each fire, submit or job, recorded by `campanile-sim cost --record`.\n\
                 # CI fails if a count grows by more than 10%.\n\n";
            write_file(file, &format!("{header}{}", toml::to_string(&counted)?))?;
        }
        let rows = compare(&counted, &recorded);
        out.print(&rows, |rows| markdown(rows))?;
        Ok(ExitOutcome::from_passed(self.record.is_some() || rows.iter().all(|row| !row.grown)))
    }
}

fn workload_names() -> impl Iterator<Item = String> {
    CostWorkload::value_variants().iter().filter_map(ValueEnum::to_possible_value).map(|value| value.get_name().into())
}

fn count(simulator: &Simulator, out: Output) -> Result<Counts> {
    let mut counts = Counts::new();
    for workload in workload_names() {
        out.progress(&format!("counting {workload}"));
        let Measurement { units, work } = simulator.query(&["cost", "--workload", &workload])?;
        let for_each = |count: u64| (count as f64 / units as f64 * 1000.0).round() / 1000.0;
        counts.insert(workload, work.counts().map(|(name, count)| (name.to_owned(), for_each(count))).into());
    }
    Ok(counts)
}

fn compare(counted: &Counts, recorded: &Counts) -> Vec<Row> {
    let mut rows = Vec::new();
    for (workload, counts) in counted {
        for (count, per_fire) in counts {
            let recorded = recorded.get(workload).and_then(|counts| counts.get(count)).copied();
            rows.push(Row {
                workload: workload.clone(),
                count: count.clone(),
                per_fire: *per_fire,
                recorded,
                // A count without a baseline fails, so that it gets recorded.
                grown: recorded.is_none_or(|recorded| *per_fire > recorded * TOLERANCE),
            });
        }
    }
    rows
}

fn markdown(rows: &[Row]) -> String {
    let mut text = String::from("| Workload | Count | For each | Recorded | |\n|---|---|---:|---:|---|\n");
    for row in rows {
        let recorded = row.recorded.map_or(String::from("-"), |recorded| recorded.to_string());
        let mark = match row.recorded {
            _ if row.grown => "GROWN",
            Some(recorded) if row.per_fire * TOLERANCE < recorded => "lower: record a new baseline",
            _ => "",
        };
        // Writing to a string does not fail.
        let _ = writeln!(text, "| {} | {} | {} | {recorded} | {mark} |", row.workload, row.count, row.per_fire);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(syncs: f64) -> Counts {
        Counts::from([("standing".to_owned(), BTreeMap::from([("syncs".to_owned(), syncs)]))])
    }

    #[test]
    fn growth_above_ten_percent_is_flagged() {
        let grown = |now| compare(&counts(now), &counts(10.0))[0].grown;
        assert_eq!([grown(5.0), grown(10.0), grown(10.9), grown(11.1)], [false, false, false, true]);
        assert!(compare(&counts(1.0), &Counts::new())[0].grown, "a count without a baseline must fail");
    }

    #[test]
    fn baseline_has_every_count_of_every_workload() {
        let recorded: Counts = toml::from_str(BASELINE).unwrap();
        let names: Vec<_> =
            crate::job::WorkCounts::default().counts().iter().map(|(name, _)| (*name).to_owned()).collect();
        for workload in workload_names() {
            assert!(names.iter().all(|name| recorded[&workload].contains_key(name)), "{workload}");
        }
    }
}
