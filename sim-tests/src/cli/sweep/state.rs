//! A sweep's results so far, and the file from which it resumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::figures::SeedRow;
use crate::cli::corpus::Coverage;
use crate::cli::output::write_file;
use crate::report::tasks::TaskLine;
use crate::report::{FindingLine, Judgement};

/// The command that wraps another, which is counted instead.
const WRAPPER: &str = "By";

/// Coverage marks that no seed is expected to hit, each with the reason. A story hits each of them.
const NEVER_HIT: [(&str, &str); 1] = [("nobodys_attempt", "clients start only after the nodes are up")];

/// After this many seeds, a checker that has checked nothing is reported as idle.
const IDLE_THRESHOLD_SEEDS: u64 = 40;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct State {
    #[serde(flatten)]
    pub identity: Identity,
    /// All seeds in `first..through` are done.
    first: u64,
    through: u64,
    /// Finished seeds outside that range.
    beyond: BTreeSet<u64>,
    pub failures: Vec<Failure>,
    /// A row for each finished seed, in the order of the seeds.
    #[serde(default)]
    pub seeds: Vec<SeedRow>,
    pub rechecked: u64,
    /// Seeds that ran differently the second time.
    pub differing: Vec<u64>,
    /// How often each mark was hit, over all seeds.
    pub marks: BTreeMap<String, u64>,
    /// How many commands of each kind were written to the log, over all seeds.
    #[serde(default)]
    pub commands: BTreeMap<String, u64>,
    /// How many items each checker checked, over all seeds.
    #[serde(default)]
    pub checked: BTreeMap<String, u64>,
    /// Which seeds hit which coverage marks.
    #[serde(default)]
    pub reached: Coverage,
    /// The scenario's own tasks, summed over all seeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskLine>,
    /// The faults that the scenario lists and that took place in no seed. `None` until a seed has a verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_faults: Option<Vec<String>>,
    pub simulated_ms: u64,
    pub seconds: f64,
}

/// What must match for a sweep to resume from a saved state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub version: String,
    pub commit: Option<String>,
    /// A hash of the scenario, including the files that it refers to.
    pub scenario: String,
    pub planted: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub seed: u64,
    pub broken: Vec<String>,
    pub why: String,
    pub replay: String,
}

impl State {
    pub fn new(identity: Identity, first: u64) -> Self {
        Self {
            identity,
            first,
            through: first,
            beyond: BTreeSet::new(),
            failures: Vec::new(),
            seeds: Vec::new(),
            rechecked: 0,
            differing: Vec::new(),
            marks: BTreeMap::new(),
            commands: BTreeMap::new(),
            checked: BTreeMap::new(),
            reached: Coverage::default(),
            tasks: Vec::new(),
            absent_faults: None,
            simulated_ms: 0,
            seconds: 0.0,
        }
    }

    /// Reads a saved state. Fails if it has a different identity.
    pub fn read(file: &Path, identity: Identity) -> Result<Self> {
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let state: Self = serde_json::from_str(&text)
            .with_context(|| format!("{} is not a resume file of `sweep`", file.display()))?;
        if state.identity != identity {
            bail!(
                "{} was written by a sweep with another build, scenario or planted bug; remove it to start \
                 over\n  then: {:?}\n  now:  {identity:?}",
                file.display(),
                state.identity
            );
        }
        Ok(state)
    }

    /// Saves the state atomically, because a sweep can be killed at any moment.
    pub fn write(&self, file: &Path) -> Result<()> {
        let mut temporary = file.as_os_str().to_owned();
        temporary.push(".new");
        write_file(Path::new(&temporary), &serde_json::to_string_pretty(self)?)?;
        std::fs::rename(&temporary, file).with_context(|| format!("cannot write {}", file.display()))
    }

    pub fn is_done(&self, seed: u64) -> bool {
        (self.first..self.through).contains(&seed) || self.beyond.contains(&seed)
    }

    pub fn add(&mut self, seed: u64) {
        self.beyond.insert(seed);
        while self.beyond.remove(&self.through) {
            self.through += 1;
        }
    }

    pub fn add_row(&mut self, row: SeedRow) {
        let position = self.seeds.partition_point(|earlier| earlier.seed < row.seed);
        self.seeds.insert(position, row);
    }

    /// Returns the number of finished seeds.
    pub fn count(&self) -> u64 {
        self.through - self.first + self.beyond.len() as u64
    }

    /// Adds the number of items that each checker checked under one seed.
    pub fn record_checked(&mut self, findings: &[FindingLine]) {
        for line in findings {
            let more = match &line.judgement {
                Judgement::Held { checked } => *checked,
                Judgement::Violated { violations } => violations.len() as u64,
                Judgement::NotApplicable { .. } => 0,
            };
            *self.checked.entry(line.name.clone()).or_default() += more;
        }
    }

    /// Returns the checkers that have checked nothing, once enough seeds have run to rule out chance. Those that
    /// count a scenario's own tasks have work only if it has tasks of their kind.
    pub fn idle_checkers(&self) -> impl Iterator<Item = &str> {
        let enough_seeds = self.count() >= IDLE_THRESHOLD_SEEDS;
        let idle = self.checked.iter().filter(move |(_, checked)| enough_seeds && **checked == 0);
        idle.map(|(name, _)| name.as_str())
            .filter(|name| !crate::checks::OUTSIDE.iter().any(|(other, _)| other == name))
    }

    /// Returns a phrase for each listed fault that no seed injected.
    pub fn never_injected(&self) -> impl Iterator<Item = String> {
        self.absent_faults.iter().flatten().map(|fault| format!("the fault {fault} took place in no seed"))
    }

    /// Returns the coverage marks that no seed has hit, except those in `NEVER_HIT`.
    pub fn never_hit(&self) -> impl Iterator<Item = &str> {
        let is_excepted = |mark: &str| NEVER_HIT.iter().any(|(name, _)| *name == mark);
        let missing = self.marks.iter().filter(|(_, count)| **count == 0).map(|(mark, _)| mark.as_str());
        missing.filter(move |mark| !is_excepted(mark))
    }

    /// Returns the commands that no seed has written to the log.
    pub fn never_written(&self) -> impl Iterator<Item = &str> {
        let missing = self.commands.iter().filter(|(_, count)| **count == 0).map(|(command, _)| command.as_str());
        missing.filter(|command| *command != WRAPPER)
    }
}

#[cfg(test)]
mod tests {
    use campanile_seam::sim::Mark;

    use super::*;

    fn identity(scenario: &str) -> Identity {
        Identity { version: "1".into(), commit: None, scenario: scenario.into(), planted: None }
    }

    #[test]
    fn seeds_done_out_of_order_are_counted_once() {
        let mut state = State::new(identity("a"), 5);
        for seed in [7, 5, 9, 6] {
            state.add(seed);
        }
        assert_eq!((state.through, state.count()), (8, 4));
        let done: Vec<u64> = (0..12).filter(|seed| state.is_done(*seed)).collect();
        assert_eq!(done, [5, 6, 7, 9]);
    }

    #[test]
    fn idle_checker_is_reported() {
        let line = |name: &str, judgement| FindingLine { name: name.into(), judgement };
        let mut state = State::new(identity("a"), 1);
        state.record_checked(&[
            line("busy", Judgement::Held { checked: 3 }),
            line("idle", Judgement::Held { checked: 0 }),
            line("blind", Judgement::NotApplicable { needs: "a log".into() }),
        ]);
        assert_eq!(state.idle_checkers().count(), 0, "one seed proves nothing");
        (1..=IDLE_THRESHOLD_SEEDS).for_each(|seed| state.add(seed));
        assert_eq!(state.idle_checkers().collect::<Vec<_>>(), ["blind", "idle"]);
        state.record_checked(&[line("idle", Judgement::Held { checked: 1 })]);
        assert_eq!(state.idle_checkers().collect::<Vec<_>>(), ["blind"]);
    }

    #[test]
    fn unwritten_command_is_reported() {
        let mut state = State::new(identity("a"), 1);
        let counts = [("Fire", 7), ("PutTask", 0), (WRAPPER, 0)];
        state.commands.extend(counts.map(|(name, count)| (name.to_owned(), count)));
        assert_eq!(state.never_written().collect::<Vec<_>>(), ["PutTask"]);
    }

    #[test]
    fn missed_mark_is_reported() {
        let mut state = State::new(identity("a"), 1);
        let counts = [("buffer_full", 0), ("lane_full", 1), ("nobodys_attempt", 0)];
        state.marks.extend(counts.map(|(name, count)| (name.to_owned(), count)));
        assert_eq!(state.never_hit().collect::<Vec<_>>(), ["buffer_full"]);
        for (name, _) in NEVER_HIT {
            assert!(Mark::ALL.iter().any(|mark| mark.name() == name), "there is no mark {name}");
        }
    }

    #[test]
    fn resume_file_of_another_sweep_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("state.json");
        let mut state = State::new(identity("a"), 1);
        state.add(1);
        state.write(&file).unwrap();
        assert_eq!(State::read(&file, identity("a")).unwrap(), state);
        assert!(State::read(&file, identity("b")).unwrap_err().to_string().contains("another build"));
    }
}
