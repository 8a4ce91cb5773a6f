//! Judges the trials, and writes the result as text, JSON and JUnit.

use std::collections::{BTreeMap, BTreeSet};

use campanile_definitions::junit::{Case, junit};
use serde::Serialize;

use super::faults::{Kind, Planned};
use super::trial::Outcome;
use crate::commands::failure::Failure;
use crate::commands::output::json_name;

#[derive(Default, Serialize)]
pub struct Report {
    pub trials: Vec<Line>,
    /// The trials that are planned, and have not ended.
    pub not_run: usize,
    warnings: BTreeSet<String>,
    not_exercised: BTreeSet<String>,
    /// How many runs fail at each place in the clean trial.
    #[serde(skip)]
    clean_failures: BTreeMap<String, usize>,
    #[serde(skip)]
    clean_delayed: BTreeMap<String, usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    Passed,
    Failed,
    /// A fault never took place.
    Incomplete,
    /// The trial has shown nothing, and that is no fault of the test: for example, one of its faults has kept the work
    /// from reaching another.
    Skipped,
}

#[derive(Serialize)]
pub struct Line {
    /// The value of `--trial`.
    trial: String,
    about: String,
    verdict: Verdict,
    seconds: f64,
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
}

impl Line {
    pub fn has_passed(&self) -> bool {
        self.verdict == Verdict::Passed
    }

    fn fails_the_test(&self) -> bool {
        matches!(self.verdict, Verdict::Failed | Verdict::Incomplete)
    }

    pub fn progress(&self) -> String {
        format!("{}: {} ({:.1} s)", json_name(self.verdict), self.about, self.seconds)
    }
}

/// Returns this process's command line, with only one trial. A token stays out of logs.
fn repeat_command(trial: &str) -> String {
    let mut rest = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut words = Vec::new();
    while let Some(word) = rest.next().filter(|word| word != "--") {
        let (flag, value) = word.split_once('=').map_or((word.as_str(), None), |(flag, value)| (flag, Some(value)));
        if !["--trial", "--seeds", "--faults", "--junit", "--token", "--forward-proxy"].contains(&flag) {
            words.push(word);
        } else if value.is_none() {
            rest.next();
        }
    }
    words.extend(["--trial", trial, "--"].map(str::to_owned).into_iter().chain(rest));
    shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default()
}

fn unreached(place: &str) -> String {
    format!("{place}, which no job brought to your command")
}

impl Report {
    /// Judges a trial. Fails if it is the clean one, and leaves nothing to test.
    pub fn add(&mut self, planned: &Planned, outcome: &Outcome) -> Result<&Line, Failure> {
        if self.trials.is_empty() {
            self.add_clean(outcome)?;
        }
        outcome.seen.attempted.iter().for_each(|place| _ = self.not_exercised.remove(&unreached(place)));
        self.not_exercised.extend(outcome.seen.gaps.clone());
        let exhausted =
            |place| format!("a fault took the last attempt of {place}, so its run failed with its work in doubt");
        self.warnings.extend(outcome.exhausted.iter().map(exhausted));

        let mut problems = Vec::from_iter(outcome.problem.clone());
        for (place, runs) in &outcome.failed {
            if runs.len() > self.clean_failures.get(place).copied().unwrap_or(0) {
                let run = runs.iter().find(|run| outcome.hit.contains(run)).or(runs.last());
                problems.extend(run.map(|run| format!("more runs failed than without faults, such as {run}")));
            }
        }
        // No check can see the effects of these jobs. A failure on purpose takes another path, which may have more.
        if planned.faults.iter().all(|(fault, _)| fault.kind != Kind::Fail) {
            for (task, clean) in &self.clean_delayed {
                let count = outcome.seen.delayed.get(task).filter(|count| *count > clean);
                problems.extend(count.map(|count| {
                    format!("{count} delayed jobs of {task} wait, and {clean} without faults: submit them with a key")
                }));
            }
        }
        let is_alone =
            planned.faults.iter().any(|(it, _)| it.kind == Kind::Stale && outcome.exhausted.contains(&it.place));
        // Several lost results can exhaust the attempts of a run before its undo has run.
        let is_exhausted = planned.is_combined && planned.seed.is_none() && !outcome.exhausted.is_empty();
        let reasons_to_skip = [
            (is_alone, "the stale attempt was the last of its run"),
            (is_exhausted, "the lost results took all attempts of a run"),
            (outcome.is_unretried, "the run could not be retried"),
            (!outcome.seen.missed.is_empty(), "the work had ended before the kill came, also in each repeat"),
        ];
        let reason_to_skip = reasons_to_skip.iter().find(|(holds, _)| *holds).map(|(_, why)| (*why).to_owned());
        let verdict = match (problems.is_empty() || is_exhausted, outcome.absent.is_empty()) {
            (false, _) => Verdict::Failed,
            (true, true) if reason_to_skip.is_none() => Verdict::Passed,
            (true, false) if !planned.is_combined => Verdict::Incomplete,
            (true, _) => Verdict::Skipped,
        };
        let faults = || planned.faults.iter().map(|(fault, _)| fault);
        let trial = faults().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let about = faults().map(|fault| fault.describe()).collect::<Vec<_>>().join(", and ");
        let about = match planned.seed {
            Some(seed) => format!("seed {seed}: {about}"),
            None if about.is_empty() => "no fault".to_owned(),
            None => about,
        };
        if verdict != Verdict::Passed {
            problems.extend(reason_to_skip);
            problems.extend(outcome.absent.iter().map(|fault| format!("this never took place: {}", fault.describe())));
            problems.extend(outcome.spare_problem.clone().filter(|_| !outcome.absent.is_empty()));
            problems.extend(outcome.hit.iter().map(|run| format!("a fault hit {run}")));
            problems.push(format!("this repeats the faults, but not their timing:\n  {}", repeat_command(&trial)));
        }
        self.trials.push(Line { trial, about, verdict, seconds: outcome.seconds, detail: problems.join("\n") });
        Ok(&self.trials[self.trials.len() - 1])
    }

    fn add_clean(&mut self, outcome: &Outcome) -> Result<(), Failure> {
        let failed = outcome.failed.values().filter_map(|runs| runs.first());
        let failed: Vec<String> = failed.map(|run| format!("a run fails without any fault: {run}")).collect();
        let is_idle = outcome.seen.durations.is_empty().then(|| "no attempt succeeded in your command".to_owned());
        if let Some(problem) = outcome.problem.clone().or(is_idle) {
            let lines = [vec![format!("the trial without faults failed: {problem}")], failed].concat();
            return Err(Failure::failed(lines.join("\n")));
        }
        self.clean_delayed = outcome.seen.delayed.clone();
        self.warnings.extend(failed);
        self.clean_failures = outcome.failed.iter().map(|(place, runs)| (place.clone(), runs.len())).collect();
        self.not_exercised.extend(outcome.seen.defined.iter().map(|place| unreached(place)));
        Ok(())
    }

    pub fn result(&self) -> Result<(), Failure> {
        match self.trials.iter().filter(|line| line.fails_the_test()).count() {
            0 if self.trials.len() > 1 => Ok(()),
            0 => Err(Failure::failed("no fault of these kinds applies to the jobs")),
            count => Err(Failure::failed(format!("{count} of {} trials did not pass", self.trials.len()))),
        }
    }

    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        for Line { verdict, about, detail, .. } in self.trials.iter().filter(|line| !line.has_passed()) {
            lines.push(format!("{}: {about}\n  {}\n", json_name(verdict).to_uppercase(), detail.replace('\n', "\n  ")));
        }
        let passed = self.trials.len() - lines.len();
        lines.extend(self.not_exercised.iter().map(|gap| format!("not exercised: {gap}")));
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.push(format!("{passed} of {} trials passed.", self.trials.len() + self.not_run));
        lines.join("\n")
    }

    /// `error` is why the test ended early.
    pub fn junit(&self, error: Option<&str>) -> String {
        let failure = |text: &str| (text.lines().next().unwrap_or_default().to_owned(), text.to_owned());
        let trials = self.trials.iter().map(|line| Case {
            name: line.about.clone(),
            seconds: line.seconds,
            failure: line.fails_the_test().then(|| failure(&line.detail)),
            skipped: (line.verdict == Verdict::Skipped).then(|| line.detail.clone()),
            ..Case::default()
        });
        let gaps = self.not_exercised.iter().map(|gap| Case::skipped(format!("not exercised: {gap}")));
        let error =
            error.map(|error| Case { name: "the test".into(), failure: Some(failure(error)), ..Case::default() });
        junit("campanile chaos", &trials.chain(gaps).chain(error).collect::<Vec<_>>())
    }
}
