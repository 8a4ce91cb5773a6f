//! The results of a benchmark run, as a JSON document and as a table.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use serde::Serialize;

use crate::cost::Cost;
use crate::latency::Latencies;

/// One measured value.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    pub name: String,
    pub value: f64,
    pub unit: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_ms: Option<f64>,
    /// The target that the value must meet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floor: Option<Floor>,
    /// How many times it was measured; `value` is the median.
    pub runs: u32,
    /// The largest value minus the smallest, as a fraction of the median.
    pub spread: f64,
    /// For a rate, the baseline that it is compared with; `ratio` is the rate divided by that baseline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub baseline: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ratio: Option<f64>,
    /// For a rate: what one operation costs the nodes. The median of the runs.
    #[serde(flatten)]
    pub cost: Option<Cost>,
    /// The same row of the build that this one is compared with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub against: Option<Box<Row>>,
    /// Notes on the measurement.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Floor {
    AtLeast(f64),
    AtMost(f64),
}

impl Floor {
    pub fn is_met(self, value: f64) -> bool {
        match self {
            Self::AtLeast(floor) => value >= floor,
            Self::AtMost(ceiling) => value <= ceiling,
        }
    }
}

impl Row {
    pub fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self {
            name: name.into(),
            value,
            unit,
            p50_ms: None,
            p99_ms: None,
            max_ms: None,
            floor: None,
            runs: 1,
            spread: 0.0,
            baseline: None,
            ratio: None,
            cost: None,
            against: None,
            detail: String::new(),
        }
    }

    pub fn latencies(self, latencies: &Latencies) -> Self {
        if latencies.is_empty() {
            return self;
        }
        let p50_ms = latencies.p50_ms();
        let p99_ms = latencies.p99_ms();
        let max_ms = latencies.max_ms();
        Self { p50_ms: Some(p50_ms), p99_ms: Some(p99_ms), max_ms: Some(max_ms), ..self }
    }

    pub fn cost(self, cost: Cost) -> Self {
        Self { cost: Some(cost), ..self }
    }

    pub fn floor(self, floor: Floor) -> Self {
        Self { floor: Some(floor), ..self }
    }

    pub fn detail(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }
}

/// Merges repetitions into one set of rows, keeping the median of each row and recording its spread.
pub fn merge(repetitions: Vec<Vec<Row>>) -> Vec<Row> {
    let mut order = Vec::new();
    let mut by_name: BTreeMap<String, Vec<Row>> = BTreeMap::new();
    for row in repetitions.into_iter().flatten() {
        if !by_name.contains_key(&row.name) {
            order.push(row.name.clone());
        }
        by_name.entry(row.name.clone()).or_default().push(row);
    }
    let mut merged = Vec::new();
    for mut rows in order.into_iter().filter_map(|name| by_name.remove(&name)) {
        rows.sort_by(|a, b| a.value.total_cmp(&b.value));
        let range = rows[rows.len() - 1].value - rows[0].value;
        let count = rows.len();
        let middle = rows.len() / 2;
        let mut costs: Vec<Cost> = rows.iter().filter_map(|row| row.cost).collect();
        costs.sort_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us));
        let median = Row { cost: costs.get(costs.len() / 2).copied(), ..rows.swap_remove(middle) };
        let spread = if median.value == 0.0 { 0.0 } else { range / median.value };
        merged.push(Row { runs: u32::try_from(count).unwrap_or(u32::MAX), spread, ..median });
    }
    merged
}

#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub machine: String,
    /// The commit of the current directory, or `unknown` outside a git checkout.
    pub commit: String,
    pub version: &'static str,
    /// Load averages when the run began.
    pub load: String,
    pub command: String,
    pub results: Vec<Row>,
    /// Why rows are missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<String>,
}

impl Report {
    pub fn new(load: String, results: Vec<Row>) -> Self {
        let command: Vec<String> = std::env::args().collect();
        let version = env!("CARGO_PKG_VERSION");
        Self {
            machine: machine(),
            commit: commit(),
            version,
            load,
            command: command.join(" "),
            results,
            failures: Vec::new(),
        }
    }

    pub fn table(&self) -> String {
        let mut table = new_table();
        table.set_header([
            "NAME",
            "VALUE",
            "UNIT",
            "P50 MS",
            "P99 MS",
            "MAX MS",
            "FLOOR",
            "RUNS",
            "SPREAD",
            "RATIO",
            "CPU US",
            "PER ENTRY",
            "",
        ]);
        for row in &self.results {
            let millis = |value: Option<f64>| value.map_or(String::new(), |value| format!("{value:.2}"));
            let floor = row.floor.map_or(String::new(), |floor| {
                let mark = if floor.is_met(row.value) { "met" } else { "MISSED" };
                match floor {
                    Floor::AtLeast(value) => format!(">= {} {mark}", format_number(value)),
                    Floor::AtMost(value) => format!("<= {} {mark}", format_number(value)),
                }
            });
            table.add_row([
                row.name.clone(),
                format_number(row.value),
                row.unit.to_owned(),
                millis(row.p50_ms),
                millis(row.p99_ms),
                millis(row.max_ms),
                floor,
                row.runs.to_string(),
                format!("{:.0} %", row.spread * 100.0),
                row.ratio.map_or(String::new(), |ratio| format!("{ratio:.2}")),
                row.cost.map_or(String::new(), |cost| format_number(cost.cpu_us)),
                row.cost.and_then(|cost| cost.commands_per_entry).map_or(String::new(), format_number),
                row.detail.clone(),
            ]);
        }
        let lines = render(table, &[1, 3, 4, 5, 7, 8, 9, 10, 11]);
        let comparison = self.comparison().map(|comparison| format!("\n{comparison}")).unwrap_or_default();
        format!("machine: {}\ncommit:  {}\nload:    {}\n\n{lines}{comparison}", self.machine, self.commit, self.load)
    }

    /// Returns a table of this build's figures beside those of the other build, if there was one.
    fn comparison(&self) -> Option<String> {
        let mut table = new_table();
        table.set_header(["NAME", "UNIT", "THIS", "OTHER", "TIMES", "CPU US", "OTHER", "TIMES"]);
        let beside =
            |this: f64, other: f64| [format_number(this), format_number(other), format!("{:.2}", this / other)];
        for (row, other) in self.results.iter().filter_map(|row| Some((row, row.against.as_deref()?))) {
            let costs = row.cost.zip(other.cost).map(|(this, other)| beside(this.cpu_us, other.cpu_us));
            let names = [row.name.clone(), row.unit.to_owned()].into_iter();
            table.add_row(names.chain(beside(row.value, other.value)).chain(costs.unwrap_or_default()));
        }
        (!table.is_empty()).then(|| render(table, &[2, 3, 4, 5, 6, 7]))
    }
}

fn new_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table
}

/// Renders a table, with the columns of numbers aligned to the right.
fn render(mut table: Table, numbers: &[usize]) -> String {
    for column in numbers {
        if let Some(column) = table.column_mut(*column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Formats `12345.6` as `12,346`, and numbers below 100 with two decimals.
fn format_number(value: f64) -> String {
    if value.abs() < 100.0 {
        return format!("{value:.2}");
    }
    let digits = format!("{:.0}", value.abs());
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if value < 0.0 { format!("-{text}") } else { text }
}

fn machine() -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| info.lines().find(|line| line.starts_with(name)).and_then(|line| line.split(": ").nth(1));
    let model = field("model name").unwrap_or("unknown processor").to_owned();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = memory.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse().ok());
    let gib = kib.unwrap_or(0_u64) / (1 << 20);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{cores} x {model}, {gib} GiB, Linux {}", kernel.trim())
}

fn commit() -> String {
    let output = Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12"]).output();
    match output {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        // Outside a checkout, or git is not installed.
        _ => "unknown".into(),
    }
}

/// Returns the 1, 5 and 15 minute load averages.
pub fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().take(3).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_the_median_and_the_spread() {
        let rows = |value| vec![Row::new("a", value, "1/s"), Row::new("b", 1.0, "1/s")];
        let merged = merge(vec![rows(10.0), rows(30.0), rows(20.0)]);
        let names: Vec<_> = merged.iter().map(|row| row.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!((merged[0].value, merged[0].runs, merged[0].spread), (20.0, 3, 1.0));
    }

    #[test]
    fn the_table_says_whether_a_floor_is_met() {
        let rows = vec![
            Row::new("fast", 12_345.6, "1/s").floor(Floor::AtLeast(10_000.0)),
            Row::new("slow", 2.5, "s").floor(Floor::AtMost(1.5)),
        ];
        let table = Report::new(String::new(), rows).table();
        assert!(table.contains("12,346") && table.contains(">= 10,000 met"), "{table}");
        assert!(table.contains("<= 1.50 MISSED"), "{table}");
    }

    #[test]
    fn another_build_is_compared_by_the_median_cost() {
        let row = |value, cpu_us| Row::new("a", value, "1/s").cost(Cost { cpu_us, commands_per_entry: None });
        let mut this = merge(vec![vec![row(300.0, 150.0)], vec![row(200.0, 400.0)], vec![row(100.0, 120.0)]]);
        assert!(Report::new(String::new(), this.clone()).comparison().is_none());
        this[0].against = Some(Box::new(row(100.0, 300.0)));
        let comparison = Report::new(String::new(), this).comparison().unwrap();
        let cells: Vec<&str> = comparison.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(cells, ["a", "1/s", "200", "100", "2.00", "150", "300", "0.50"]);
    }

    #[test]
    fn numbers_are_grouped() {
        assert_eq!(
            [format_number(0.5), format_number(999.6), format_number(1_234_567.0)],
            ["0.50", "1,000", "1,234,567"]
        );
    }
}
