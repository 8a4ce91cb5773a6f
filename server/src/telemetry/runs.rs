//! The metrics of runs, occurrences and alerts. Only the leader counts, so their sum over all nodes is the cluster's.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use campanile_model::{Counts, JobCounts, Run, RunState};
use campanile_store::Activity;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::events::register;

/// The most namespaces with their own metrics.
pub const MAX_NAMESPACES: usize = 100;
/// The label of all other namespaces. It is not a valid name.
const OTHER_NAMESPACES: &str = "_other";
/// In the order of [`campanile_model::Kind`].
const OUTCOMES: [&str; 5] = ["fired", "skipped", "missed", "paused", "deduplicated"];
const DURATION_SECONDS: [f64; 12] = [0.01, 0.05, 0.25, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 86_400.0];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RunLabels {
    namespace: String,
    target: &'static str,
    result: &'static str,
}

type Namespace = [(&'static str, String); 1];

fn only(namespace: &str) -> Namespace {
    [("namespace", namespace.to_owned())]
}

/// A namespace and one other label.
type Pair = [(&'static str, String); 2];

fn pair(namespace: &str, label: &'static str, value: &str) -> Pair {
    [("namespace", namespace.to_owned()), (label, value.to_owned())]
}

pub struct RunMetrics {
    /// The namespaces that have their own series.
    namespaces: Mutex<BTreeSet<String>>,
    finished: Family<RunLabels, Counter>,
    durations: Family<RunLabels, Histogram, fn() -> Histogram>,
    steps: Family<Pair, Counter>,
    occurrences: Family<Pair, Counter>,
    evicted: Family<Namespace, Counter>,
    dead_letters: Family<Namespace, Gauge>,
    delayed_runs: Family<Namespace, Gauge>,
    pub alerts_firing: Gauge,
    pub notifications_unsent: Gauge,
}

impl RunMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        let durations = Family::<_, _, fn() -> Histogram>::new_with_constructor(|| Histogram::new(DURATION_SECONDS));
        registry.register("run_duration_seconds", "Time from the fire of a run to its end", durations.clone());
        Self {
            namespaces: Mutex::default(),
            finished: register(registry, "runs_finished", "Runs that ended while this node led"),
            durations,
            steps: register(registry, "workflow_steps", "Runs of workflow steps that ended while this node led"),
            occurrences: register(registry, "occurrences", "Occurrences that entered the ledger while this node led"),
            evicted: register(
                registry,
                "dead_letters_evicted",
                "Dead letters that a quota dropped while this node led",
            ),
            dead_letters: register(registry, "namespace_dead_letters", "Failed runs that nobody has retried or purged"),
            delayed_runs: register(registry, "namespace_delayed_runs", "Jobs of a namespace that are not due yet"),
            alerts_firing: register(registry, "alerts_firing", "Alerts that are firing; 0 unless this node leads"),
            notifications_unsent: register(
                registry,
                "alert_notifications_unsent",
                "Notifications that wait to be sent; 0 unless this node leads",
            ),
        }
    }

    fn namespaces(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.namespaces.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a namespace's counters at 0, so that a collector sees their first increase, or removes its series.
    fn set_series(&self, namespace: &str, exist: bool) {
        fn set<L: Clone + std::hash::Hash + Eq>(family: &Family<L, Counter>, labels: &L, exists: bool) {
            if exists { drop(family.get_or_create(labels)) } else { _ = family.remove(labels) }
        }
        for result in RunState::FINISHED.map(RunState::as_str) {
            set(&self.steps, &pair(namespace, "result", result), exist);
            for target in Run::TARGET_KINDS {
                let labels = RunLabels { namespace: namespace.to_owned(), target, result };
                set(&self.finished, &labels, exist);
                if !exist {
                    self.durations.remove(&labels);
                }
            }
        }
        set(&self.evicted, &only(namespace), exist);
        OUTCOMES.into_iter().for_each(|outcome| set(&self.occurrences, &pair(namespace, "outcome", outcome), exist));
    }

    /// Returns the label of a namespace, which gets its own series if there is room.
    fn label<'n>(&self, namespace: &'n str) -> &'n str {
        let mut namespaces = self.namespaces();
        if !namespaces.contains(namespace) {
            if namespaces.len() >= MAX_NAMESPACES {
                return OTHER_NAMESPACES;
            }
            namespaces.insert(namespace.to_owned());
            self.set_series(namespace, true);
        }
        namespace
    }

    /// Follows the namespaces that exist, which are given with the most important first.
    pub fn set_namespaces(&self, existing: &[(String, Counts)]) {
        let is_gone = |known: &String| !existing.iter().any(|(name, _)| name == known);
        self.namespaces().extract_if(.., is_gone).for_each(|gone| self.set_series(&gone, false));
        if existing.iter().any(|(name, _)| self.label(name) == OTHER_NAMESPACES) {
            self.set_series(OTHER_NAMESPACES, true);
        }
    }

    /// Replaces the gauges of jobs, dropping those of namespaces that are not given.
    pub fn set_jobs(&self, namespaces: Vec<(&String, JobCounts)>) {
        self.dead_letters.clear();
        self.delayed_runs.clear();
        for (namespace, counts) in namespaces {
            self.dead_letters.get_or_create(&only(namespace)).set(counts.failed as i64);
            self.delayed_runs.get_or_create(&only(namespace)).set(counts.delayed as i64);
        }
    }

    pub fn count(&self, namespace: &str, activity: &Activity) {
        let namespace = self.label(namespace);
        if activity.evicted > 0 {
            self.evicted.get_or_create(&only(namespace)).inc_by(activity.evicted);
        }
        for (outcome, count) in OUTCOMES.into_iter().zip(activity.decided).filter(|(_, count)| *count > 0) {
            self.occurrences.get_or_create(&pair(namespace, "outcome", outcome)).inc_by(count);
        }
        for runs in activity.ended.chunk_by(|left, right| (left.target, left.state) == (right.target, right.state)) {
            let target = runs[0].target;
            let result = runs[0].state.as_str();
            if let steps @ 1.. = runs.iter().filter(|run| run.is_step).count() {
                self.steps.get_or_create(&pair(namespace, "result", result)).inc_by(steps as u64);
            }
            let listed = runs.iter().filter(|run| run.is_listed);
            if let count @ 1.. = listed.clone().count() {
                let labels = RunLabels { namespace: namespace.to_owned(), target, result };
                self.finished.get_or_create(&labels).inc_by(count as u64);
                let durations = self.durations.get_or_create(&labels);
                listed.for_each(|run| durations.observe(run.duration.to_std().as_secs_f64()));
            }
        }
    }
}
