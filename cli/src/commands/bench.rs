//! The `bench` command: runs the benchmarks of `campanile-bench` and prints a table or JSON.

use std::path::PathBuf;

use campanile_bench::report::Report;
use campanile_bench::scenarios::{self, BenchOptions};
use campanile_bench::workflow::Graph;
use campanile_model::Millis;
use clap::Args;

use super::dev::{block_on, current_exe, to_failure};
use super::failure::Failure;
use super::output::Output;
use campanile_definitions::documents::read_text;

#[derive(Debug, Args)]
pub struct Bench {
    /// Run only these benchmarks; NAME also selects all that start with NAME_
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = scenarios::row_name)]
    only: Vec<String>,
    /// Use smaller sizes, and measure each once
    #[arg(long)]
    quick: bool,
    /// Also measure ten million pending tasks, how costs scale with the number of tasks, and the soak test
    #[arg(long, conflicts_with = "quick")]
    full: bool,
    /// Duration of the soak test, at least 1m
    #[arg(long, value_name = "SPAN", default_value = "1h", value_parser = soak)]
    soak: Millis,
    /// How often to repeat measurements shorter than 20 s; the median is reported
    #[arg(long, value_name = "COUNT", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=20))]
    runs: u32,
    /// Directory for the nodes' data, on the disk that you want to measure
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir(), hide_default_value = true)]
    scratch: PathBuf,
    /// Graph for the benchmark workflow_file: JSON with each step's needs, as in `{"steps": {"a": [], "b": ["a"]}}`
    #[arg(long, value_name = "FILE")]
    graph: Option<String>,
    /// Also write the JSON report to this file
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

fn soak(text: &str) -> Result<Millis, String> {
    let span = text.parse::<Millis>().map_err(|error| error.to_string())?;
    if span.to_std() < scenarios::SHORTEST_SOAK {
        return Err(format!("the soak test must last at least {}", Millis::from(scenarios::SHORTEST_SOAK)));
    }
    Ok(span)
}

fn read_graph(file: &str) -> Result<Graph, Failure> {
    Graph::parse(&read_text(file)?).map_err(|error| Failure::usage(format!("{file}: {error:#}")))
}

impl Bench {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let options = BenchOptions {
            binary: current_exe()?,
            only: self.only,
            quick: self.quick,
            full: self.full,
            soak: self.soak.to_std(),
            runs: if self.quick { 1 } else { self.runs },
            scratch: self.scratch,
            graph: self.graph.as_deref().map(read_graph).transpose()?,
        };
        let report =
            block_on(async { scenarios::run(&options, &mut |note| output.note(note)).await.map_err(to_failure) })?;
        if let Some(path) = &self.out {
            let text = serde_json::to_string_pretty(&report).map_err(|error| Failure::failed(error.to_string()))?;
            std::fs::write(path, text).map_err(|error| Failure::unreadable(&path.display().to_string(), &error))?;
        }
        output.print(&report, Report::table)
    }
}
