//! The `bench` command: runs the benchmarks of `campanile-bench` and prints a table or JSON.

use std::path::PathBuf;
use std::time::Duration;

use campanile_bench::ramp::{self, RampOptions};
use campanile_bench::report::Report;
use campanile_bench::scenarios::{self, BenchOptions};
use campanile_bench::workflow::Graph;
use campanile_model::Millis;
use clap::Args;

use super::connection::Connection;
use super::dev::{block_on, current_exe, to_failure};
use super::failure::Failure;
use super::output::Output;
use super::signals::stop_or_hangup_signal;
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
    /// Measure another campanile binary in turns with this one, and compare them; every benchmark is repeated
    #[arg(long, value_name = "BINARY")]
    against: Option<PathBuf>,
    /// Instead of starting a cluster, double a load of jobs on the one at --endpoint until their p99 lateness passes
    /// this bound. It uses a namespace of its own, and slows down the cluster's other work
    #[arg(long, value_name = "BOUND", num_args = 0..=1, default_missing_value = "100ms", value_parser = ramp_span,
        conflicts_with_all = ["only", "full", "soak", "runs", "scratch", "graph", "against"])]
    ramp: Option<Millis>,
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

fn ramp_span(text: &str) -> Result<Millis, String> {
    let span = text.parse::<Millis>().map_err(|error| error.to_string())?;
    if !(Millis(1)..=Millis::from_mins(1)).contains(&span) {
        return Err("the bound must be between 1ms and 1m".into());
    }
    Ok(span)
}

fn read_graph(file: &str) -> Result<Graph, Failure> {
    Graph::parse(&read_text(file)?).map_err(|error| Failure::usage(format!("{file}: {error:#}")))
}

impl Bench {
    pub fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let report = match self.ramp {
            Some(bound) => self.ramp(bound, connection, output)?,
            None => self.measure(output)?,
        };
        if let Some(path) = &self.out {
            let text = serde_json::to_string_pretty(&report).map_err(|error| Failure::failed(error.to_string()))?;
            std::fs::write(path, text).map_err(|error| Failure::unreadable(&path.display().to_string(), &error))?;
        }
        output.print(&report, Report::table)?;
        if report.failures.is_empty() { Ok(()) } else { Err(Failure::failed(report.failures.join("; "))) }
    }

    fn ramp(&self, bound: Millis, connection: &Connection, output: &mut Output) -> Result<Report, Failure> {
        let options = RampOptions { bound: bound.to_std(), step: Duration::from_secs(if self.quick { 1 } else { 5 }) };
        block_on(async {
            let client = connection.client()?;
            let interrupted = Box::pin(stop_or_hangup_signal()?);
            ramp::run(&client, options, interrupted, &mut |note| output.note(note)).await.map_err(to_failure)
        })
    }

    fn measure(&self, output: &mut Output) -> Result<Report, Failure> {
        if let Some(path) = &self.against {
            let version = std::process::Command::new(path).arg("--version").output();
            if !version.is_ok_and(|version| version.stdout.starts_with(b"campanile ")) {
                return Err(Failure::usage(format!("{} is not a campanile binary that runs here", path.display())));
            }
        }
        let options = BenchOptions {
            binary: current_exe()?,
            against: self.against.clone(),
            only: self.only.clone(),
            quick: self.quick,
            full: self.full,
            soak: self.soak.to_std(),
            runs: if self.quick { 1 } else { self.runs },
            scratch: self.scratch.clone(),
            graph: self.graph.as_deref().map(read_graph).transpose()?,
        };
        block_on(async {
            let interrupted = Box::pin(stop_or_hangup_signal()?);
            scenarios::run(&options, interrupted, &mut |note| output.note(note)).await.map_err(to_failure)
        })
    }
}
