//! Renders a summary as text.

use std::collections::BTreeMap;
use std::fmt::Write;

use campanile_definitions::sanitize;

use super::{FindingLine, Judgement, Outcomes, Summary, tasks};
use crate::history::{OmittedFault, Source};
use crate::scenario::TimeScale;
use crate::verdict::Violation;

/// The maximum number of violations shown per checker. The rest are only counted.
const MAX_SHOWN: usize = 5;
/// What a heading leaves of 80 columns.
const ROW_WIDTH: usize = 66;

pub fn text(summary: &Summary) -> String {
    let mut out = String::new();
    // Writing to a string does not fail.
    let _ = write(summary, &mut out);
    sanitize(&out, true)
}

fn write(summary: &Summary, out: &mut String) -> std::fmt::Result {
    let seed = summary.seed.map_or_else(String::new, |seed| format!(", seed {seed}"));
    let planted = summary.planted.as_ref().map_or_else(String::new, |bug| format!(", planted {bug}"));
    let source = match summary.source {
        Source::Simulated => "simulated",
        Source::RealProcesses => "real processes",
    };
    writeln!(out, "{}{seed}{planted}: {} nodes, {source}", summary.scenario, summary.nodes)?;
    if summary.facts.time_scale == Some(TimeScale::Coarse) {
        writeln!(out, "Coarse time scale: heartbeats, elections and leases are 1000 times slower than in production.")?;
    }
    writeln!(out)?;
    write_violations(summary, out)?;
    write_findings(&summary.findings, out)?;
    if summary.findings.is_empty() {
        writeln!(out, "  no checks ran")?;
    }
    writeln!(out)?;
    if !summary.tasks.is_empty() {
        writeln!(out, "{}", tasks::table(&summary.tasks))?;
    }
    for job in summary.jobs.iter().filter(|job| !job.left_done.is_empty()) {
        let verb = if job.is_cancelled { "a cancel at" } else { "a failure of" };
        let left = Vec::from_iter(job.left_done.clone());
        writeln!(out, "  left done   after {verb} {}: {}", job.stops_at, left.join(", "))?;
    }
    let late = summary.worst_lateness_ms.map_or_else(String::new, |ms| format!(", the worst {ms} ms late"));
    writeln!(out, "  fired       {}{late}", summary.fired)?;
    if !summary.lapsed.is_empty() {
        writeln!(out, "  not fired   {}", format_counts(&summary.lapsed))?;
    }
    let late = summary.tasks.iter().filter_map(|task| task.worst_arrival_lateness_ms).max();
    let late = late.map_or_else(String::new, |ms| format!(", the worst {ms} ms late"));
    writeln!(out, "  delivered   {}{late}", summary.deliveries)?;
    let not_sent = if summary.not_sent == 0 { String::new() } else { format!(", {} not sent", summary.not_sent) };
    writeln!(out, "  operations  {}{not_sent}", outcomes(&summary.operations))?;
    if summary.changes != Outcomes::default() {
        writeln!(out, "  changes     {}", outcomes(&summary.changes))?;
    }
    writeln!(out, "  leaders     {}", summary.elections)?;
    let faults = if summary.faults.is_empty() { "none".into() } else { format_counts(&summary.faults) };
    writeln!(out, "  faults      {faults}")?;
    if !summary.bounds.is_empty() {
        writeln!(out, "  bounds      {}", format_counts(&summary.bounds))?;
    }
    for (n, (why, faults)) in by_reason(&summary.left_out).into_iter().enumerate() {
        let head = if n == 0 { "left out" } else { "" };
        writeln!(out, "  {head:10}  {}: {why}", faults.join(", "))?;
    }
    let time = match (summary.facts.simulated_ms, summary.facts.real_ms) {
        (Some(simulated), Some(real)) => {
            let speed = summary.speed().map_or_else(String::new, |speed| format!(", {speed:.0}x real time"));
            format!("{:.1} s simulated in {:.2} s{speed}", seconds(simulated), seconds(real))
        }
        _ => format!("{:.1} s observed", seconds(summary.observed_ms)),
    };
    writeln!(out, "  time        {time}")?;
    if let Some(hash) = &summary.facts.trace_hash {
        writeln!(out, "  trace       {hash}")?;
    }
    writeln!(out)?;
    let Some(first) = summary.violations().min_by_key(|violation| violation.t) else {
        let mut gaps = summary.not_exercised();
        gaps.extend(summary.lacks_expectations.then(|| "the history has no expectations; name its --scenario".into()));
        return if gaps.is_empty() { writeln!(out, "Held.") } else { writeln!(out, "Held, but {}.", gaps.join("; ")) };
    };
    writeln!(
        out,
        "VIOLATED: {}, first {} at {:.3} s.",
        summary.failed_checks().join(", "),
        first.invariant,
        first.t as f64 / 1e6
    )?;
    summary.facts.replay.as_ref().map_or(Ok(()), |replay| writeln!(out, "Replay: {replay}"))
}

/// Lists the violations of each promise, beginning with the promise that was broken first.
fn write_violations(summary: &Summary, out: &mut String) -> std::fmt::Result {
    let mut violations: Vec<&Violation> = summary.violations().collect();
    violations.sort_by_key(|violation| violation.t);
    while let Some(&first) = violations.first() {
        let alike: Vec<_> = violations.extract_if(.., |other| other.invariant == first.invariant).collect();
        let times = if alike.len() == 1 { "once".to_owned() } else { format!("{} times", alike.len()) };
        writeln!(out, "  VIOLATED    {}, {times}. {}", first.invariant, first.promise)?;
        for violation in alike.iter().take(MAX_SHOWN) {
            let faults = if violation.faults.is_empty() { "none".to_owned() } else { violation.faults.join("; ") };
            writeln!(out, "              at {:.3} s: {}", violation.t as f64 / 1e6, violation.what)?;
            writeln!(out, "                recent faults: {faults}")?;
        }
        if alike.len() > MAX_SHOWN {
            writeln!(out, "              and {} more", alike.len() - MAX_SHOWN)?;
        }
        writeln!(out)?;
    }
    Ok(())
}

/// Names the checkers that held, and counts those that do not apply.
fn write_findings(findings: &[FindingLine], out: &mut String) -> std::fmt::Result {
    let held = findings.iter().filter(|line| matches!(line.judgement, Judgement::Held { .. }));
    let held: Vec<&str> = held.map(|line| line.name.as_str()).collect();
    for (n, row) in rows(&held).into_iter().enumerate() {
        writeln!(out, "  {:10}  {row}", if n == 0 { "held" } else { "" })?;
    }
    let idle = findings.iter().filter(|line| matches!(line.judgement, Judgement::NotApplicable { .. })).count();
    if idle > 0 {
        writeln!(out, "  skipped     {idle} of {} checkers do not apply; --json says why", findings.len())?;
    }
    Ok(())
}

/// Joins names into rows of at most [`ROW_WIDTH`] characters.
fn rows(names: &[&str]) -> Vec<String> {
    let mut rows: Vec<String> = Vec::new();
    for name in names {
        match rows.last_mut() {
            Some(row) if row.len() + 1 + name.len() <= ROW_WIDTH => *row = format!("{row} {name}"),
            _ => rows.push((*name).to_owned()),
        }
    }
    rows
}

fn outcomes(counts: &Outcomes) -> String {
    format!("{} done, {} refused, {} unknown", counts.done, counts.refused, counts.unknown)
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

fn format_counts(counts: &BTreeMap<String, u64>) -> String {
    counts.iter().map(|(name, count)| format!("{name} {count}")).collect::<Vec<_>>().join(", ")
}

/// Groups the skipped kinds of faults by reason. A kind that was planned is followed by its count.
fn by_reason(left_out: &[OmittedFault]) -> BTreeMap<&str, Vec<String>> {
    let mut reasons = BTreeMap::<&str, Vec<String>>::new();
    for OmittedFault { fault, count, why } in left_out {
        let times = if *count > 0 { format!(" {count}") } else { String::new() };
        reasons.entry(why).or_default().push(format!("{fault}{times}"));
    }
    reasons
}
