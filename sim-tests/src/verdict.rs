//! The results of checking a history.

use std::collections::BTreeMap;

use campanile_model::{RunId, TaskId};
use serde::{Deserialize, Serialize};

use crate::history::{Event, History};
use crate::promises::promise;

/// A broken invariant or expectation, with the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Name of the invariant, or of the expectation.
    pub invariant: String,
    /// When the violation appeared, in microseconds since the start.
    pub t: u64,
    /// A one-sentence description that includes the relevant ids.
    pub what: String,
    /// The promise that was broken. [`Verdict::explain`] fills in this field and the next.
    #[serde(default)]
    pub promise: String,
    /// The faults that were active at `t`, or shortly before.
    #[serde(default)]
    pub faults: Vec<String>,
}

impl Violation {
    pub fn new(invariant: &str, t: u64, what: impl Into<String>) -> Self {
        Self { invariant: invariant.into(), t, what: what.into(), promise: String::new(), faults: Vec::new() }
    }
}

/// The result of one checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// No violation was found in `checked` checks.
    Held {
        checked: u64,
    },
    Violated(Vec<Violation>),
    /// The history lacks the facts that the checker needs.
    NotApplicable {
        needs: &'static str,
    },
}

/// The findings of all checkers for one history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub findings: Vec<(&'static str, Finding)>,
}

impl Verdict {
    pub fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.findings.iter().flat_map(|(_, finding)| match finding {
            Finding::Violated(violations) => violations.as_slice(),
            _ => &[],
        })
    }

    fn violations_mut(&mut self) -> impl Iterator<Item = &mut Violation> {
        self.findings.iter_mut().flat_map(|(_, finding)| match finding {
            Finding::Violated(violations) => violations.as_mut_slice(),
            _ => &mut [],
        })
    }

    /// Adds to each violation what a reader needs: its task's name, its promise and the recent faults.
    pub fn explain(&mut self, history: &History) {
        if self.holds() {
            return;
        }
        self.name_tasks(history);
        // A fire that a fault has held up is late just after that fault. In microseconds.
        const AFTERMATH: u64 = 5_000_000;
        let faults = history.fault_periods();
        for violation in self.violations_mut() {
            violation.promise = promise(&violation.invariant).unwrap_or_default().to_owned();
            let recent = faults.iter().filter(|fault| (fault.from..=fault.to + AFTERMATH).contains(&violation.t));
            violation.faults = recent.map(ToString::to_string).collect();
        }
    }

    /// Adds a task's name to each violation that has only the id of the task, or of one of its runs or occurrences.
    fn name_tasks(&mut self, history: &History) {
        let mut names = BTreeMap::new();
        let mut tasks = BTreeMap::new();
        for timed in &history.events {
            match &timed.event {
                Event::Task(row) => _ = names.insert(row.task, &row.name),
                Event::FinalTask { task } => _ = names.insert(task.id, &task.name),
                Event::Run(row) => _ = tasks.insert(row.run, row.occurrence.task),
                Event::FinalRun { run } => _ = tasks.insert(run.id, run.task_id),
                _ => {}
            }
        }
        let task_of =
            |word: &str| word.parse::<TaskId>().ok().or_else(|| tasks.get(&word.parse::<RunId>().ok()?).copied());
        for Violation { what, .. } in self.violations_mut() {
            let name = what.split(|c: char| !c.is_ascii_alphanumeric()).find_map(|word| names.get(&task_of(word)?));
            if let Some(name) =
                name.filter(|name| !what.contains(&format!("{name:?}")) && !what.contains(&format!("({name})")))
            {
                *what = format!("task {name:?}: {what}");
            }
        }
    }

    pub fn holds(&self) -> bool {
        self.violations().next().is_none()
    }
}
