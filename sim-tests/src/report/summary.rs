//! The summary of a checked history. `--json` prints it, and a sweep reads it from each child process.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Target, TaskSpec};
use serde::{Deserialize, Serialize};

use super::tasks::{self, JobOutcome, TaskLine};
use crate::checks::Account;
use crate::expectations;
use crate::history::{
    ChangeOutcome, DefinitionEvent, EndedRun, Event, History, NodeEvent, OmittedFault, Outcome, Owner, Source,
};
use crate::job::WorkCounts;
use crate::plan::Bounds;
use crate::scenario::TimeScale;
use crate::verdict::{Finding, Verdict, Violation};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// Whether every invariant and every expectation held.
    pub held: bool,
    pub version: String,
    pub source: Source,
    pub scenario: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<String>,
    #[serde(flatten)]
    pub facts: RunDetails,
    pub nodes: usize,
    pub observed_ms: u64,
    /// Scheduled occurrences that fired.
    pub fired: u64,
    /// Occurrences that did not fire, by reason.
    pub lapsed: BTreeMap<String, u64>,
    pub deliveries: u64,
    pub operations: Outcomes,
    /// Requests that were planned but not sent, because the client did not know what to refer to.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub not_sent: u64,
    /// Operator requests to change the membership or the leader.
    #[serde(default, skip_serializing_if = "Outcomes::is_none")]
    pub changes: Outcomes,
    pub elections: u64,
    /// The worst lateness of a scheduled fire, by the true clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worst_lateness_ms: Option<i64>,
    /// How often each kind of fault was injected.
    pub faults: BTreeMap<String, u64>,
    /// The product's bounds that differed from their defaults.
    #[serde(default, skip_serializing_if = "Bounds::is_empty")]
    pub bounds: Bounds,
    /// Faults that were requested but not injected, or not as requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<OmittedFault>,
    /// The faults that the scenario lists and that never took place, such as `kill at 10s`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent_faults: Vec<String>,
    /// The scenario's own tasks, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskLine>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobOutcome>,
    /// The first runs of each task of the definitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<EndedRun>,
    /// Where the simulation departed from the definitions or the scenario.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub departures: Vec<String>,
    /// The history does not say what its scenario expected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_expectations: bool,
    /// How often each coverage mark was hit.
    pub marks: BTreeMap<String, u64>,
    /// Log commands by kind, including kinds with a count of zero.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub commands: BTreeMap<String, u64>,
    pub findings: Vec<FindingLine>,
}

/// Details of a run that its history does not contain.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunDetails {
    #[serde(default, rename = "pace", skip_serializing_if = "Option::is_none")]
    pub time_scale: Option<TimeScale>,
    /// Sixteen hexadecimal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_hash: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub simulated_ms: Option<u64>,
    /// Elapsed real time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub real_ms: Option<u64>,
    /// CPU time, which is less than `real_ms` on a busy machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<u64>,
    /// Counts of the work done, such as messages and syncs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work: Option<WorkCounts>,
    /// The command that replays the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<String>,
}

/// Requests counted by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    pub done: u64,
    pub refused: u64,
    pub unknown: u64,
}

impl Outcomes {
    fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Sets `unknown` to the calls that neither succeeded nor were refused, including those that never returned.
    fn count_unknown(&mut self, calls: u64) {
        self.unknown = calls.saturating_sub(self.done + self.refused);
    }
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// One checker's name and result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FindingLine {
    pub name: String,
    #[serde(flatten)]
    pub judgement: Judgement,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "judgement", rename_all = "snake_case")]
pub enum Judgement {
    Held { checked: u64 },
    Violated { violations: Vec<Violation> },
    NotApplicable { needs: String },
}

impl Summary {
    pub fn new(history: &History, verdict: &Verdict, facts: RunDetails) -> Self {
        let header = &history.header;
        let account = Account::new(history);
        let mut summary = Self {
            held: verdict.holds(),
            version: header.version.clone(),
            source: header.source,
            scenario: header.scenario.clone(),
            seed: header.seed,
            planted: header.planted.clone(),
            facts,
            nodes: header.nodes.len(),
            observed_ms: history.end() / 1000,
            fired: 0,
            lapsed: BTreeMap::new(),
            deliveries: 0,
            operations: Outcomes::default(),
            not_sent: 0,
            changes: Outcomes::default(),
            elections: 0,
            worst_lateness_ms: None,
            faults: BTreeMap::new(),
            bounds: header.bounds.clone(),
            left_out: header.left_out.clone(),
            absent_faults: absent_faults(history, &account),
            tasks: TaskLine::all(&account),
            jobs: JobOutcome::all(&account),
            runs: account.inspected().cloned().collect(),
            departures: header.asked.iter().flat_map(|asked| asked.ignored_labels.clone()).collect(),
            lacks_expectations: header.asked.is_none(),
            marks: BTreeMap::new(),
            commands: BTreeMap::new(),
            findings: verdict.findings.iter().map(|(name, finding)| FindingLine::new(name, finding)).collect(),
        };
        summary.count(history);
        for task in account.tasks.values().filter(|task| task.created.owner == Owner::Definitions) {
            for (id, run) in task.runs.iter().map(|id| (id, &account.runs[id])) {
                let late = account.fire_lateness(run);
                summary.fired += u64::from(late.is_some());
                summary.worst_lateness_ms = summary.worst_lateness_ms.max(late);
                summary.deliveries += account.arrivals_of(*id).len() as u64;
            }
            task.skipped
                .iter()
                .for_each(|range| *summary.lapsed.entry(json_name(&range.reason)).or_default() += range.count);
        }
        summary
    }

    fn count(&mut self, history: &History) {
        let mut invoked = 0;
        let mut operator_calls = 0;
        for timed in &history.events {
            match &timed.event {
                Event::Invoke { .. } => invoked += 1,
                Event::Return { outcome: Outcome::Refused { .. }, .. } => self.operations.refused += 1,
                Event::Return { outcome: Outcome::Unknown { .. }, .. } => {}
                Event::Return { .. } => self.operations.done += 1,
                Event::NotSent { .. } => self.not_sent += 1,
                Event::ChangeRequested { .. } => operator_calls += 1,
                Event::ChangeReturned { outcome: ChangeOutcome::Done, .. } => self.changes.done += 1,
                Event::ChangeReturned { outcome: ChangeOutcome::Refused { .. }, .. } => self.changes.refused += 1,
                Event::Skipped { count, reason, .. } => *self.lapsed.entry(json_name(reason)).or_default() += count,
                Event::Definition(DefinitionEvent::CutShort { by }) => {
                    self.departures
                        .push(format!("the schedules were stopped {by} early, at the bound on skipped waits"));
                }
                Event::Deliver(_) => self.deliveries += 1,
                Event::FaultBegins { planned, .. } => {
                    *self.faults.entry(planned.fault.name().into()).or_default() += 1;
                }
                Event::Node { what: NodeEvent::Leads { .. }, .. } => self.elections += 1,
                Event::Sometimes { mark, count } => *self.marks.entry(mark.clone()).or_default() += count,
                Event::CommandCount { command, count } => {
                    self.commands.insert(command.clone(), *count);
                }
                _ => {}
            }
        }
        self.operations.count_unknown(invoked);
        self.changes.count_unknown(operator_calls);
        let fires = expectations::fires(history);
        self.fired = fires.len() as u64;
        self.worst_lateness_ms = fires.iter().map(|(t, row)| expectations::lateness_ms(history, *t, row)).max();
    }

    pub fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.findings.iter().flat_map(|line| match &line.judgement {
            Judgement::Violated { violations } => violations.as_slice(),
            _ => &[],
        })
    }

    /// Returns the names of the violated checks, without duplicates, in the order of the findings.
    pub fn failed_checks(&self) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for violation in self.violations() {
            if !names.contains(&violation.invariant) {
                names.push(violation.invariant.clone());
            }
        }
        names
    }

    /// Returns a phrase for each task that never ran, and for each listed fault or failure that never took place.
    pub fn not_exercised(&self) -> Vec<String> {
        let faults = self.absent_faults.iter().map(|fault| format!("the fault {fault} never took place"));
        let jobs = self.jobs.iter().filter(|job| !job.is_reached);
        let jobs: BTreeSet<String> = jobs.map(|job| format!("a job never reached {}", job.stops_at)).collect();
        tasks::never_ran(&self.tasks).chain(faults).chain(jobs).chain(self.departures.clone()).collect()
    }

    /// Simulated seconds per real second.
    pub fn speed(&self) -> Option<f64> {
        let real = self.facts.real_ms.filter(|ms| *ms > 0)?;
        Some(self.facts.simulated_ms? as f64 / real as f64)
    }
}

impl FindingLine {
    fn new(name: &str, finding: &Finding) -> Self {
        let judgement = match finding {
            Finding::Held { checked } => Judgement::Held { checked: *checked },
            Finding::Violated(violations) => Judgement::Violated { violations: violations.clone() },
            Finding::NotApplicable { needs } => Judgement::NotApplicable { needs: (*needs).into() },
        };
        Self { name: name.into(), judgement }
    }
}

fn absent_faults(history: &History, account: &Account) -> Vec<String> {
    let mut absent: Vec<_> = history.header.asked.iter().flat_map(|asked| &asked.faults).collect();
    let is_webhook = |target: &Target| matches!(target, Target::Http(_));
    let has_webhooks = |spec: &TaskSpec| spec.callback.is_some() || spec.targets().any(is_webhook);
    let has_receiver = account.tasks.values().any(|task| has_webhooks(&task.created.spec))
        || history.events.iter().any(|timed| matches!(timed.event, Event::Invoke { .. } | Event::Deliver(_)));
    for timed in &history.events {
        if let Event::FaultBegins { planned, .. } = &timed.event
            && (has_receiver || !planned.fault.name().starts_with("receiver_"))
            && let Some(index) = absent.iter().position(|listed| *listed == planned)
        {
            absent.remove(index);
        }
    }
    absent.iter().map(|planned| format!("{} at {}", planned.fault.name(), planned.at)).collect()
}

/// Returns the string that a value serializes to in JSON.
fn json_name(value: &impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        other => format!("{other:?}"),
    }
}
