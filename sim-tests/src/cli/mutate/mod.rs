//! The `mutate` command: mutation testing, which measures how much of the product's code a sweep checks.
//!
//! A mutant is a small generated code change. One that no seed or test detects shows a gap in the checks. All mutants
//! go into one build of a copy of the tree, each behind a runtime switch, so the real source stays untouched and one
//! build serves them all (see `sim-tests/README.md`).
//!
//! 1. [`generate`] finds the mutants, [`instrument`] inserts them, and [`build`] drops those that do not compile.
//! 2. [`trial`] first runs each seed without a mutant. It must pass, and is then used only for mutants that it reaches.
//! 3. Mutants are tried in waves of more and more seeds, so that an interrupted run is still useful. Tests come last.

mod build;
mod copy;
mod equivalents;
mod generate;
mod instrument;
mod operators;
mod report;
mod scope;
mod state;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::child::Simulator;
use super::output::{Output, write_file};
use crate::exit::ExitOutcome;
use build::{BuildConfig, BuildOutput};
use generate::{Key, Mutant};
use instrument::Source;
use report::{Fate, MutantResult, Report};
use state::{Record, State};
use trial::{Baseline, Tests, Trials};

/// Each wave ends at this multiple of the previous wave's last seed.
const WAVE_GROWTH: u64 = 4;
/// A sample builds this many times its size in mutants, because some do not compile.
const OVERSAMPLING: usize = 2;

#[derive(Args)]
pub struct Mutate {
    /// Mutate only files whose path contains this text or matches this `*` pattern; can be repeated
    #[arg(long, value_name = "PATTERN")]
    file: Vec<String>,
    /// Try only this many mutants, the same ones on every run
    #[arg(long, value_name = "COUNT")]
    sample: Option<usize>,
    /// Choose a different sample; once a sample's misses are fixed, it no longer represents the other mutants
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "sample")]
    draw: u64,
    /// Try each mutant with seeds 1 to COUNT, until one fails
    #[arg(long, value_name = "COUNT", default_value_t = 200)]
    seeds: u64,
    /// Run the crate's tests on each mutant that no seed catches
    #[arg(long)]
    tests: bool,
    /// Number of parallel processes [default: one per core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
    /// Save progress in this file, and resume from it if it exists
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Write the report to this file: JSON if the name ends in .json, otherwise Markdown
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// List the mutants without running them
    #[arg(long)]
    list: bool,
    /// Project root
    #[arg(long, value_name = "DIR", default_value = ".")]
    tree: PathBuf,
    /// Directory in which to copy and build the project [default: target/mutate under the project root]
    #[arg(long, value_name = "DIR")]
    work: Option<PathBuf>,
}

/// A selected mutant with its id.
#[derive(Clone)]
struct Candidate {
    id: u32,
    mutant: Mutant,
}

impl Mutate {
    pub fn execute(self, out: Output) -> Result<ExitOutcome> {
        let tree = self.tree.canonicalize().with_context(|| format!("cannot find {}", self.tree.display()))?;
        let sources = scope::sources(&tree)?;
        let reasons = equivalents::read(&tree, &sources)?;
        if self.list {
            let mut candidates = self.candidates(&sources, &BTreeSet::new())?;
            candidates.sort_by_key(|candidates| candidates.id);
            let keys: Vec<&Key> = candidates.iter().map(|candidates| &candidates.mutant.key).collect();
            out.print(&keys, |keys| keys.iter().map(|key| format!("{key}\n")).collect())?;
            return Ok(ExitOutcome::Passed);
        }
        let work = self.work.clone().unwrap_or_else(|| tree.join("target/mutate"));
        std::fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
        let work = work.canonicalize().with_context(|| format!("cannot find {}", work.display()))?;

        let folder = work.join("sim");
        let config = BuildConfig {
            name: "simulator",
            arguments: &["build", "--release", "-p", "campanile-sim-tests"],
            rustflags: Some("--cfg madsim"),
            folder: &folder,
        };
        let (built, fingerprint) = self.build(&tree, &sources, &config, out)?;
        let program = built.programs.iter().find(|program| program.target == "campanile-sim");
        let simulator =
            Simulator::new(Some(program.context("the build produced no campanile-sim executable")?.path.clone()))?;
        let mut candidates = self.candidates(&sources, &built.unviable)?;
        let mut state = match &self.resume {
            Some(file) if file.exists() => State::read(file, fingerprint.clone())?,
            _ => State::new(fingerprint.clone()),
        };

        let reached = folder.join("reached").join(&fingerprint);
        std::fs::create_dir_all(&reached).with_context(|| format!("cannot create {}", reached.display()))?;
        let trials = Trials { simulator: &simulator, folder: reached };
        // Skip the mutants that are listed as equivalent.
        let to_try: Vec<Candidate> =
            candidates.iter().filter(|mutant| !reasons.contains_key(mutant.key())).cloned().collect();
        let broken_seeds = self.sweep(&trials, &to_try, &mut state, out)?;
        if self.tests {
            self.run_tests(&tree, &work, &sources, &to_try, &mut state, out)?;
        }
        self.save(&state)?;

        let untried = Record::default();
        candidates.sort_by_key(|candidates| candidates.id);
        let lines = candidates.into_iter().map(|Candidate { mutant: Mutant { key, line, .. }, .. }| {
            let fate = Fate::from_record(state.records.get(&key).unwrap_or(&untried), reasons.get(&key));
            MutantResult { key, line, fate }
        });
        let report = Report::new(self.seeds, self.tests, built.unviable.len(), broken_seeds, lines.collect());
        if let Some(file) = &self.out {
            let is_json = file.extension().is_some_and(|extension| extension == "json");
            write_file(file, &if is_json { serde_json::to_string_pretty(&report)? } else { report.markdown() })?;
        }
        out.progress("");
        out.print(&report, Report::markdown)?;
        Ok(ExitOutcome::from_passed(report.all.missed == 0))
    }

    /// Copies and builds the tree. Also returns a fingerprint of the sources and of the mutants that were built in.
    fn build(
        &self,
        tree: &Path,
        sources: &[Source],
        config: &BuildConfig<'_>,
        out: Output,
    ) -> Result<(BuildOutput, String)> {
        let files: BTreeSet<&str> = sources.iter().map(|source| source.file.as_str()).collect();
        let copied = copy::copy(tree, &config.folder.join("tree"), |file| files.contains(file))?;
        let selected: BTreeSet<u32> = self.select(sources)?.iter().map(|selected| selected.id).collect();
        let built = build::build(&copied, sources, &selected, config, out)?;
        let viable_ids: Vec<u8> = selected.difference(&built.unviable).flat_map(|id| id.to_le_bytes()).collect();
        let fingerprint = format!("{}-{:016x}", copied.fingerprint, xxh3_64(&viable_ids));
        out.note(&format!(
            "{}: {} mutants, {} of them do not compile",
            config.name,
            selected.len(),
            built.unviable.len()
        ));
        Ok((built, fingerprint))
    }

    /// Selects the mutants to build, in a stable shuffled order. Fewer mutants make both the build and the runs faster.
    fn select(&self, sources: &[Source]) -> Result<Vec<Candidate>> {
        for pattern in &self.file {
            let has_mutants =
                |source: &Source| scope::matches(pattern, &source.file) && source.mutants().next().is_some();
            if !sources.iter().any(has_mutants) {
                bail!("no mutant matches --file {pattern}; the mutated folders are {}", scope::SCOPE.join(", "));
            }
        }
        let is_selected =
            |file: &str| self.file.is_empty() || self.file.iter().any(|pattern| scope::matches(pattern, file));
        let mutants = sources.iter().filter(|source| is_selected(&source.file)).flat_map(Source::mutants);
        let mut selected: Vec<Candidate> =
            mutants.map(|(id, mutant)| Candidate { id, mutant: mutant.clone() }).collect();
        // Sort by a hash of the key. Editing one file then does not change which mutants are sampled from the others,
        // and an interrupted wave has tried some of every file.
        selected.sort_by_cached_key(|candidate| xxh3_64_with_seed(candidate.key().to_string().as_bytes(), self.draw));
        selected.truncate(self.sample.map_or(usize::MAX, |sample| sample.saturating_mul(OVERSAMPLING)));
        Ok(selected)
    }

    /// Returns the selected mutants that compile, up to the sample size.
    fn candidates(&self, sources: &[Source], unviable: &BTreeSet<u32>) -> Result<Vec<Candidate>> {
        let viable = self.select(sources)?.into_iter().filter(|candidate| !unviable.contains(&candidate.id));
        let candidates: Vec<Candidate> = viable.take(self.sample.unwrap_or(usize::MAX)).collect();
        if candidates.is_empty() {
            bail!("none of the selected mutants compiles");
        }
        Ok(candidates)
    }

    fn jobs(&self) -> usize {
        self.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)).max(1)
    }

    /// Runs the seeds against the mutants. Returns the seeds that fail without any mutant, each with its failure.
    fn sweep(
        &self,
        trials: &Trials<'_>,
        candidates: &[Candidate],
        state: &mut State,
        out: Output,
    ) -> Result<BTreeMap<u64, String>> {
        let mut broken = BTreeMap::new();
        let mut baselines: BTreeMap<u64, Baseline> = BTreeMap::new();
        let mut slowest = Duration::ZERO;
        let mut saved = Instant::now();
        let mut until = 0;
        while until < self.seeds {
            let from = until + 1;
            until = (until.max(1) * if from == 1 { 1 } else { WAVE_GROWTH }).min(self.seeds);
            trial::for_each_parallel(
                from..=until,
                self.jobs(),
                |seed| Ok((seed, trials.baseline(seed)?)),
                |(seed, baseline)| {
                    out.progress(&format!("seed {seed} without a mutant"));
                    slowest = slowest.max(Duration::from_millis(baseline.cpu_ms));
                    if let Some(failure) = baseline.broken {
                        out.note(&format!("seed {seed} fails without a mutant: {failure}"));
                        broken.insert(seed, failure);
                    } else {
                        baselines.insert(seed, baseline);
                    }
                    Ok(())
                },
            )?;
            if baselines.is_empty() {
                bail!("every seed fails without a mutant");
            }
            let limits = trial::limits(slowest);
            let todo: Vec<(&Candidate, Vec<u64>)> = candidates
                .iter()
                .filter_map(|mutant| {
                    let record = state.records.entry(mutant.key().clone()).or_default();
                    let pending = record.caught.is_none() && record.tried < until;
                    let seeds = baselines.range(record.tried + 1..=until.max(record.tried + 1));
                    let seeds = seeds.filter(|(_, baseline)| baseline.ids.contains(&mutant.id)).map(|(seed, _)| *seed);
                    pending.then(|| (mutant, seeds.collect()))
                })
                .collect();
            let total = todo.len();
            let mut done = 0;
            let run_one = |(mutant, seeds): (&Candidate, Vec<u64>)| {
                Ok((mutant.key().clone(), seeds.len() as u64, trials.sweep(mutant.id, &seeds, limits)?))
            };
            trial::for_each_parallel(todo, self.jobs(), run_one, |(key, reached, caught)| {
                done += 1;
                let record = state.records.entry(key).or_default();
                record.tried = until;
                record.reached += reached;
                record.caught = caught;
                out.progress(&format!("seeds {from} to {until}: {done} of {total} mutants"));
                if saved.elapsed() > Duration::from_secs(5) {
                    self.save(state)?;
                    saved = Instant::now();
                }
                Ok(())
            })?;
            self.save(state)?;
            let caught_count = candidates.iter().filter(|mutant| state.records[mutant.key()].caught.is_some()).count();
            out.note(&format!("seeds 1 to {until}: {caught_count} of {} caught", candidates.len()));
        }
        Ok(broken)
    }

    /// Runs the crates' tests against the mutants that no seed caught.
    fn run_tests(
        &self,
        tree: &Path,
        work: &Path,
        sources: &[Source],
        candidates: &[Candidate],
        state: &mut State,
        out: Output,
    ) -> Result<()> {
        let crates: BTreeSet<&str> = sources.iter().map(|source| package(&source.file)).collect();
        let names: Vec<String> = crates.iter().map(|name| format!("campanile-{name}")).collect();
        let packages = names.iter().flat_map(|name| ["-p", name]);
        // Use the simulated build: it needs no RocksDB and reuses most of what was compiled for the simulator.
        let arguments: Vec<&str> = ["test", "--release", "--no-run", "--lib"].into_iter().chain(packages).collect();
        let folder = work.join("sim");
        let config =
            BuildConfig { name: "tests", arguments: &arguments, rustflags: Some("--cfg madsim"), folder: &folder };
        let (built, _) = self.build(tree, sources, &config, out)?;
        let programs = built.programs.into_iter().filter(|program| crates.contains(program.package.as_str()));
        let tests = Tests::new(programs.collect(), &folder.join("tree"), |text| out.note(text))?;
        let todo: Vec<&Candidate> = candidates
            .iter()
            .filter(|mutant| !built.unviable.contains(&mutant.id))
            .filter(|mutant| {
                let record = &state.records[mutant.key()];
                record.caught.is_none() && record.tested.is_none()
            })
            .collect();
        let total = todo.len();
        let mut done = 0;
        let run_one =
            |mutant: &Candidate| Ok((mutant.key().clone(), tests.test(package(&mutant.key().file), mutant.id)?));
        trial::for_each_parallel(todo, self.jobs(), run_one, |(key, tested)| {
            done += 1;
            out.progress(&format!("tests: {done} of {total} mutants"));
            state.records.entry(key).or_default().tested = Some(tested);
            self.save(state)
        })
    }

    fn save(&self, state: &State) -> Result<()> {
        self.resume.as_ref().map_or(Ok(()), |file| state.write(file))
    }
}

impl Candidate {
    fn key(&self) -> &Key {
        &self.mutant.key
    }
}

/// Returns the directory of the crate that contains `file`.
fn package(file: &str) -> &str {
    file.split('/').next().unwrap_or(file)
}
