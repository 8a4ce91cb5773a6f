//! The `shrink` command, which finds the smallest scenario that fails in the same way as a given seed.
//!
//! It first expands the seed into an explicit scenario, and tries it without the work that such a scenario does not
//! list. It then removes faults, operations, tasks and reduced bounds,
//! and shortens the span, as long as one of the original checks still fails. Each trial runs a scenario file in a child
//! process, and the last file that failed is the result.
//!
//! Any removal also shifts the simulation's random choices, so a race can disappear although it is still possible. Each
//! candidate is therefore tried with other seeds too, which change the timing but not the explicit plan. It gets many
//! seeds when it removes a lot, one when it removes a single event, and many again once the search is stuck.
//!
//! Operations that matter only because they fill the log are replaced by one task that fires often. That task is tried
//! with this seed's faults and, if those failed only by coincidence, with the faults of another seed that fails the
//! same way.

mod minimise;

use std::collections::BTreeSet;
use std::num::NonZero;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result, bail};
use campanile_model::Millis;
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::case::{Case, shell_quote};
use super::child::{Simulator, Trial, TrialResult};
use super::output::{Output, write_file};
use crate::exit::ExitOutcome;
use crate::plan::{PlannedFault, PlannedOperation};
use crate::scenario::world::World;
use crate::scenario::{self, Scenario, TimeScale};
use crate::workload::generate;
use minimise::minimise;

/// The trials that the candidates of one round share at first. The fewer the candidates, the more seeds each gets.
const TRIALS_PER_ROUND: u64 = 32;
/// Seeds per candidate once the search is stuck.
const STUCK_SEEDS: u64 = 12;
/// Seeds per candidate if the search is still stuck and more than `LARGE_CASE_EVENTS` events remain.
const STILL_STUCK_SEEDS: u64 = 60;
const LARGE_CASE_EVENTS: usize = 20;
/// The task that replaces bulk operations. Its interval matches the clients' highest rate at each time scale.
const LOAD_TASK: &str = "standing-load";
const LOAD_INTERVAL: &str = "100ms";
const LOAD_INTERVAL_COARSE: &str = "6m";
/// How many other seeds' faults are tried with the load task, if more than `LARGE_CASE_EVENTS` events remain after the
/// first pass over the operations.
const OTHER_SEEDS: u64 = 200;
/// The first pass splits the operations into at most this many chunks.
const FIRST_PASS_CHUNKS: usize = 64;
/// A case with at most this many events is small enough: it gets no extra seeds when the search is stuck.
const SMALL_CASE_EVENTS: usize = 3;

#[derive(Args)]
pub struct Shrink {
    #[command(flatten)]
    case: Case,
    /// The seed that fails
    #[arg(long)]
    seed: u64,
    /// Stop after this many simulations and report the smallest case so far
    #[arg(long, value_name = "COUNT", default_value_t = 3000)]
    max_trials: u64,
    /// Write the smallest scenario to this file instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Serialize)]
struct ShrinkResult {
    /// The seed under which the smallest case fails. It may differ from the given seed.
    seed: u64,
    broken: Vec<String>,
    why: String,
    /// The number of faults, operations and tasks before shrinking. `events` is the number after.
    events_before: usize,
    events: usize,
    trials: u64,
    scenario: String,
    replay: String,
}

impl Shrink {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        let folder = tempfile::tempdir().context("cannot create a temporary directory")?;
        let scenario = self.case.read()?;
        let seed = self.seed;
        let max_trials = self.max_trials;
        out.note(&format!(
            "Simulating seed {seed}, and then smaller and smaller cases of it (at most {max_trials} simulations)"
        ));
        let mut search = Search {
            simulator,
            out,
            scenario: &scenario,
            seed: self.seed,
            planted: self.case.planted.as_deref(),
            file: folder.path().join("trial.toml"),
            target_checks: BTreeSet::new(),
            seeds: None,
            jobs: thread::available_parallelism().map_or(1, NonZero::get) as u64,
            trials: 0,
            max_trials: self.max_trials,
            last_failure: None,
        };
        let result = search.run(self.case.scenario.as_deref(), self.seed)?;
        if result.passed() {
            bail!("seed {} passes: there is nothing to shrink", self.seed);
        }
        search.target_checks = result.failed_checks().into_iter().collect();
        let candidate = search.expand(&scenario)?;
        let events_before = candidate.events();
        let candidate = search.shrink(candidate)?;
        out.progress("");

        let Some(last) = search.last_failure else { bail!("no trial failed") };
        let scenario = Scenario { seed: Some(search.seed), ..candidate.scenario() }.brief_text()?;
        let file = self.out.as_ref().map_or_else(|| "smallest.toml".into(), |file| file.display().to_string());
        let smallest = Case { scenario: Some(PathBuf::from(&file)), planted: self.case.planted.clone() };
        let shrunk = ShrinkResult {
            seed: search.seed,
            broken: last.failed_checks(),
            why: last.describe(),
            events_before,
            events: candidate.events(),
            trials: search.trials,
            scenario,
            replay: smallest.replay_command(search.seed),
        };
        if let Some(file) = &self.out {
            write_file(file, &shrunk.scenario)?;
        }
        out.print(&shrunk, |shrunk| {
            let head = match &self.out {
                Some(file) => format!("# Written to {}", shell_quote(&file.display().to_string())),
                None => shrunk.scenario.clone(),
            };
            format!(
                "{head}\n# {} of {} events remain after {} trials. Failure: {}\n# Replay from {}: {}",
                shrunk.events,
                shrunk.events_before,
                shrunk.trials,
                shrunk.why,
                shell_quote(&file),
                shrunk.replay,
            )
        })?;
        Ok(ExitOutcome::Passed)
    }
}

/// A fully expanded scenario, split into the lists that shrinking reduces.
#[derive(Clone)]
struct Candidate {
    base: Scenario,
    faults: Vec<PlannedFault>,
    operations: Vec<PlannedOperation>,
    tasks: Vec<String>,
    /// The bounds that differ from their defaults.
    bounds: Vec<(String, u64)>,
    span: Millis,
}

impl Candidate {
    fn new(base: Scenario) -> Self {
        Self {
            faults: base.faults.clone(),
            operations: base.workload.operations.clone(),
            tasks: base.workload.tasks.keys().cloned().collect(),
            bounds: base.bounds.clone().into_iter().collect(),
            span: base.span,
            base,
        }
    }

    fn events(&self) -> usize {
        self.faults.len() + self.operations.len() + self.tasks.len()
    }

    fn scenario(&self) -> Scenario {
        let mut scenario = self.base.clone();
        scenario.faults.clone_from(&self.faults);
        scenario.workload.operations.clone_from(&self.operations);
        scenario.workload.tasks.retain(|name, _| self.tasks.contains(name));
        scenario.bounds = self.bounds.iter().cloned().collect();
        scenario.span = self.span;
        scenario
    }

    /// Returns a copy whose operations are replaced by the load task.
    fn with_load_task(&self) -> Self {
        let mut candidate =
            Self { base: replace_operations_with_load(&self.base), operations: Vec::new(), ..self.clone() };
        if !candidate.tasks.iter().any(|name| name == LOAD_TASK) {
            candidate.tasks.push(LOAD_TASK.to_owned());
        }
        candidate
    }

    /// Returns a copy with a shorter span, without the faults and operations that would start after it.
    fn with_span(&self, span: Millis) -> Self {
        let mut candidate = Self { span, ..self.clone() };
        candidate.faults.retain(|fault| fault.at < span);
        candidate.operations.retain(|operation| operation.at < span);
        candidate
    }
}

/// Replaces a scenario's operations, both explicit and generated, with a task that fires often.
fn replace_operations_with_load(scenario: &Scenario) -> Scenario {
    let every = if scenario.time_scale == TimeScale::Coarse { LOAD_INTERVAL_COARSE } else { LOAD_INTERVAL };
    let url = format!("http://receiver/{LOAD_TASK}");
    let spec = json!({"schedules": [{"every": every}], "target": {"http": {"url": url}}});
    let spec = serde_json::from_value(spec).expect("the load task's definition is valid");
    let mut scenario = scenario.clone();
    scenario.workload.tasks.insert(LOAD_TASK.to_owned(), spec);
    scenario.workload.operations.clear();
    scenario.workload.clients = 0;
    scenario.workload.operations_per_second = 0;
    scenario
}

struct Search<'s> {
    simulator: &'s Simulator,
    out: Output,
    /// The original scenario, from which other seeds generate their plans.
    scenario: &'s Scenario,
    /// The seed under which the smallest case so far failed.
    seed: u64,
    planted: Option<&'s str>,
    file: PathBuf,
    /// The checks that failed originally. A candidate must fail at least one of them.
    target_checks: BTreeSet<String>,
    /// Seeds per candidate. If `None`, the number depends on how much the candidate removes.
    seeds: Option<u64>,
    /// Number of parallel processes.
    jobs: u64,
    trials: u64,
    max_trials: u64,
    /// The result of the last failing trial, which is always that of the smallest case so far.
    last_failure: Option<TrialResult>,
}

impl Search<'_> {
    /// Shrinks `candidate` until the search is stuck or the trials are used up.
    fn shrink(&mut self, mut candidate: Candidate) -> Result<Candidate> {
        candidate = self.drop_unlisted_work(candidate)?;
        let mut first_pass = true;
        loop {
            let before = (candidate.events(), candidate.span);
            // A shorter span makes every later trial cheaper.
            candidate = self.shorten_span(candidate)?;
            // Try the load task first: a failure that only needs a long log may otherwise keep hundreds of operations.
            if candidate.events() > LARGE_CASE_EVENTS && !candidate.operations.is_empty() {
                let with_load = candidate.with_load_task();
                if self.fails(&with_load, self.seeds.unwrap_or(TRIALS_PER_ROUND))? {
                    candidate = with_load;
                }
            }
            let current = candidate.clone();
            candidate.faults = minimise(&current.faults, |faults, chunks| {
                self.fails_in_round(&Candidate { faults: faults.to_vec(), ..current.clone() }, chunks)
            })?;
            let current = candidate.clone();
            candidate.operations = minimise(&current.operations, |operations, chunks| {
                let case = || Candidate { operations: operations.to_vec(), ..current.clone() };
                Ok((!first_pass || chunks <= FIRST_PASS_CHUNKS) && self.fails_in_round(&case(), chunks)?)
            })?;
            if first_pass
                && candidate.events() > LARGE_CASE_EVENTS
                && let Some(other) = self.try_other_seeds()?
            {
                candidate = other;
            }
            let current = candidate.clone();
            candidate.tasks = minimise(&current.tasks, |tasks, chunks| {
                self.fails_in_round(&Candidate { tasks: tasks.to_vec(), ..current.clone() }, chunks)
            })?;
            let current = candidate.clone();
            candidate.bounds = minimise(&current.bounds, |bounds, chunks| {
                self.fails_in_round(&Candidate { bounds: bounds.to_vec(), ..current.clone() }, chunks)
            })?;
            let stuck = (candidate.events(), candidate.span) == before;
            self.seeds = match self.seeds {
                _ if self.trials >= self.max_trials => return Ok(candidate),
                _ if !stuck || first_pass => None,
                None if candidate.events() > SMALL_CASE_EVENTS => Some(STUCK_SEEDS),
                Some(STUCK_SEEDS) if candidate.events() > LARGE_CASE_EVENTS => Some(STILL_STUCK_SEEDS),
                _ => return Ok(candidate),
            };
            first_pass = false;
        }
    }

    /// Switches off the work that a scenario only names. Otherwise it could cause the failure while every listed
    /// request is removed, and the result would show no cause.
    fn drop_unlisted_work(&mut self, mut candidate: Candidate) -> Result<Candidate> {
        let changes: [fn(&mut Scenario); 3] = [
            |scenario| scenario.final_phase = false,
            |scenario| scenario.workload = scenario.workload.listed_only(),
            |scenario| scenario.world = World::default(),
        ];
        for change in changes {
            let mut simpler = candidate.clone();
            change(&mut simpler.base);
            if simpler.base != candidate.base && self.fails(&simpler, STUCK_SEEDS)? {
                candidate = simpler;
            }
        }
        Ok(candidate)
    }

    /// Expands the current seed into an explicit scenario, and checks that it still fails.
    fn expand(&mut self, scenario: &Scenario) -> Result<Candidate> {
        let candidate = Candidate::new(generate::expand_scenario(scenario, self.seed));
        if !self.fails(&candidate, 1)? {
            bail!("seed {} no longer fails when expanded into an explicit scenario: please report this bug", self.seed);
        }
        Ok(candidate)
    }

    /// Looks for a seed whose generated faults, with the load task instead of operations, cause the same failure.
    fn try_other_seeds(&mut self) -> Result<Option<Candidate>> {
        let scenario = replace_operations_with_load(self.scenario);
        if !self.scenario_fails(&scenario, OTHER_SEEDS)? {
            return Ok(None);
        }
        self.expand(&scenario).map(Some)
    }

    /// Finds the shortest failing span by bisection, to the second.
    fn shorten_span(&mut self, mut candidate: Candidate) -> Result<Candidate> {
        const STEP: u64 = 1000;
        let mut passing = 0;
        let mut failing = candidate.span.0.div_ceil(STEP);
        while failing - passing > 1 {
            let middle = passing + (failing - passing) / 2;
            let cut = candidate.with_span(Millis(middle * STEP));
            if self.fails_in_round(&cut, 8)? {
                candidate = cut;
                failing = middle;
            } else {
                passing = middle;
            }
        }
        Ok(candidate)
    }

    /// Returns whether a candidate reproduces the failure, using its share of the trials in a round of `chunks`
    /// candidates.
    fn fails_in_round(&mut self, candidate: &Candidate, chunks: usize) -> Result<bool> {
        self.fails(candidate, self.seeds.unwrap_or((TRIALS_PER_ROUND / chunks as u64).clamp(1, STUCK_SEEDS)))
    }

    /// Returns whether a candidate reproduces the failure under one of `seeds` seeds.
    fn fails(&mut self, candidate: &Candidate, seeds: u64) -> Result<bool> {
        let fails = self.scenario_fails(&candidate.scenario(), seeds)?;
        if fails {
            self.out.note(&format!("trial {}: {} events in {} fail", self.trials, candidate.events(), candidate.span));
        }
        Ok(fails)
    }

    /// Returns whether a scenario reproduces the failure under one of `seeds` seeds. An invalid scenario counts as
    /// passing.
    fn scenario_fails(&mut self, scenario: &Scenario, seeds: u64) -> Result<bool> {
        let text = scenario.text()?;
        if scenario::read_str(&text, &self.file).is_err() {
            return Ok(false);
        }
        write_file(&self.file, &text)?;
        let count = seeds.min(self.max_trials - self.trials);
        let seeds: Vec<u64> = (0..count).map(|i| self.seed.wrapping_add(i)).collect();
        for seeds in seeds.chunks(self.jobs as usize) {
            self.trials += seeds.len() as u64;
            self.out.progress(&format!("trial {}", self.trials));
            for (seed, result) in seeds.iter().zip(self.run_all(seeds)) {
                let result = result?;
                if result.failed_checks().iter().any(|name| self.target_checks.contains(name)) {
                    self.seed = *seed;
                    self.last_failure = Some(result);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Runs the current scenario file under these seeds in parallel.
    fn run_all(&self, seeds: &[u64]) -> Vec<Result<TrialResult>> {
        thread::scope(|scope| {
            let running: Vec<_> = seeds.iter().map(|seed| scope.spawn(|| self.run(Some(&self.file), *seed))).collect();
            running.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        })
    }

    fn run(&self, scenario: Option<&Path>, seed: u64) -> Result<TrialResult> {
        let trial = Trial { scenario, seed, planted: self.planted, ..Trial::default() };
        self.simulator.run(&trial)
    }
}
