//! Judges all rules in rounds. A round does a bounded amount of work, whatever the number of tasks. It looks at:
//!
//! 1. the tasks whose runs have ended, or whose occurrences were missed, since the last round;
//! 2. the tasks of the oldest live runs, and the tasks that rules name;
//! 3. the next tasks of a sweep over each namespace, which finds whatever the others miss;
//! 4. the next alerts that are firing, and the queues and nodes that rules watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{
    AlertCondition, AlertFinding, AlertRule, AlertSubject, Command, EventStep, Millis, NodeId, Run, TaskId, TaskName,
    TaskState, TaskStatus, Timestamp, limits, parse_private_queue,
};
use campanile_raft::{EffectEvent, Lane, Replica};
use campanile_store::{Effect, StoreResult, TaskQuery, View};
use futures::FutureExt;

use super::conditions::{Subject, rounded};
use super::rules::{Rules, is_about_tasks, selects};
use crate::leader::leading::{wait_for_resume, while_leading};
use crate::telemetry::metrics::Metrics;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const EFFECT_BUFFER: usize = 4096;
/// What one round reads at most: changed tasks, live runs, tasks of the sweeps, named tasks, and firing alerts.
const CHANGED_TASKS: usize = 1000;
const OLD_RUNS: usize = 500;
const SWEPT_TASKS: usize = 500;
const NAMED_TASKS: usize = 200;
const FIRING_ALERTS: usize = 1000;
/// The findings that one round proposes. The others are found again.
const FINDINGS: usize = 2000;

/// Judges the rules whenever this node leads, until the node stops.
pub async fn evaluate(replica: Replica, metrics: Arc<Metrics>) -> StoreResult<()> {
    while_leading(&replica, || evaluate_as_leader(&replica, Gauges(&metrics))).await
}

/// Resets the gauges when the leadership ends.
struct Gauges<'a>(&'a Metrics);

impl Gauges<'_> {
    fn set(&self, namespaces: &BTreeMap<String, Rules>) {
        let rules = || namespaces.values().flat_map(|rules| &rules.all).map(|(_, rule)| rule);
        self.0.runs.alerts_firing.set(rules().map(|rule| i64::from(rule.firing)).sum());
        self.0.runs.notifications_unsent.set(rules().map(|rule| (rule.unsent.end - rule.unsent.start) as i64).sum());
    }
}

impl Drop for Gauges<'_> {
    fn drop(&mut self) {
        self.set(&BTreeMap::new());
    }
}

async fn evaluate_as_leader(replica: &Replica, gauges: Gauges<'_>) -> StoreResult<()> {
    wait_for_resume(replica).await;
    let mut changes = replica.subscribe("alert-rules", 1, |effect| *effect == Effect::AlertsChanged);
    let (mut memory, mut activity) = (Memory::default(), None);
    loop {
        while changes.next().now_or_never().flatten().is_some() {}
        let (view, now) = (replica.store().view(), replica.clock().now());
        let namespaces = Rules::read(&view)?;
        gauges.set(&namespaces);
        if namespaces.is_empty() {
            (memory, activity) = (Memory::default(), None);
            drop(view);
            if changes.next().await.is_none() {
                return Ok(());
            }
            continue;
        }
        memory.note_nodes(replica, &view, now)?;
        let commands = Round { view, now, findings: BTreeMap::new() }.run(&namespaces, &mut memory)?;
        if !commands.is_empty()
            && let Err(error) = replica.propose_as_leader(Lane::Backlog, commands).await
        {
            tracing::debug!(%error, "changes of alerts were not committed; they will be found again");
        }
        let is_activity = |effect: &Effect| matches!(effect, Effect::Activity { .. });
        let activity = activity.get_or_insert_with(|| replica.subscribe("alerts", EFFECT_BUFFER, is_activity));
        replica.clock().sleep(ROUND_INTERVAL).await;
        while let Some(event) = activity.next().now_or_never().flatten() {
            memory.note_activity(&event, &namespaces);
        }
    }
}

/// What a leader keeps between rounds.
#[derive(Default)]
struct Memory {
    /// The tasks whose runs have changed, by namespace.
    changed: BTreeMap<String, BTreeSet<TaskId>>,
    /// Where the sweep of each namespace continues.
    sweeps: BTreeMap<String, Vec<u8>>,
    /// Since when this leader has seen each member down.
    down_since: BTreeMap<NodeId, Timestamp>,
    rounds: usize,
}

impl Memory {
    fn note_activity(&mut self, event: &EffectEvent, watched: &BTreeMap<String, Rules>) {
        let EffectEvent::Effects(effects) = event else { return };
        for effect in &effects.list {
            if let Effect::Activity { namespace, activity } = effect
                && watched.contains_key(namespace)
            {
                let changed = self.changed.entry(namespace.clone()).or_default();
                // Successes may take only half of the room, so that a flood of them hides no failure.
                let room = |is_success: bool| CHANGED_TASKS.div_ceil(watched.len()) >> usize::from(is_success);
                let ended = activity.ended.iter().filter(|run| run.is_listed);
                let ended = ended.map(|run| (run.task, run.state == campanile_model::RunState::Succeeded));
                for (task, is_success) in ended.chain(activity.missed.iter().map(|task| (*task, false))) {
                    if changed.len() < room(is_success) {
                        changed.insert(task);
                    }
                }
            }
        }
    }

    fn note_nodes(&mut self, replica: &Replica, view: &View, now: Timestamp) -> StoreResult<()> {
        let rows = view.nodes()?;
        let down =
            replica.status().nodes.into_iter().filter(|node| !rows.iter().any(|row| row.id == node.id && row.up));
        self.down_since = down.map(|node| (node.id, self.down_since.get(&node.id).copied().unwrap_or(now))).collect();
        Ok(())
    }
}

/// Returns the `size` items that have their turn in a round.
fn turn<T>(items: impl Iterator<Item = T>, size: usize, round: usize) -> Vec<T> {
    let items: Vec<T> = items.collect();
    let skipped = round % items.len().div_ceil(size).max(1) * size;
    items.into_iter().skip(skipped).take(size).collect()
}

struct Round {
    view: View,
    now: Timestamp,
    /// What differs from the stored state, by namespace and rule.
    findings: BTreeMap<(String, String), BTreeMap<AlertSubject, Option<String>>>,
}

impl Round {
    fn run(mut self, namespaces: &BTreeMap<String, Rules>, memory: &mut Memory) -> StoreResult<Vec<Command>> {
        let mut old_runs: BTreeMap<TaskId, Vec<Run>> = BTreeMap::new();
        let rules =
            || namespaces.iter().flat_map(|(namespace, rules)| rules.all.iter().map(move |rule| (namespace, rule)));
        let watches_runs =
            |when| matches!(when, AlertCondition::NotStartedWithin(_) | AlertCondition::NotFinishedWithin(_));
        if rules().any(|(_, (_, rule))| watches_runs(rule.spec.when)) {
            for run in self.view.live_runs(None, OLD_RUNS)?.into_iter().filter(Run::is_listed) {
                old_runs.entry(run.task).or_default().push(run);
            }
        }
        let ids = std::mem::take(&mut memory.changed).into_values().flatten().chain(old_runs.keys().copied());
        let mut tasks: Vec<TaskState> = self.view.tasks(&ids.collect::<Vec<_>>())?.into_iter().flatten().collect();
        let named =
            namespaces.iter().flat_map(|(namespace, rules)| rules.named_tasks().map(move |name| (namespace, name)));
        for (namespace, name) in turn(named, NAMED_TASKS, memory.rounds) {
            tasks.extend(self.view.find_task(&TaskName { namespace: namespace.clone(), name: name.clone() })?);
        }
        let mut sweeps = std::mem::take(&mut memory.sweeps);
        let swept: Vec<&String> =
            namespaces.iter().filter(|(_, rules)| rules.needs_all_tasks()).map(|(name, _)| name).collect();
        for &namespace in &swept {
            let (after, max) = (sweeps.remove(namespace), SWEPT_TASKS.div_ceil(swept.len()));
            let query = TaskQuery { namespace: namespace.clone(), after, max, ..TaskQuery::default() };
            let page = self.view.list_tasks(&query)?;
            tasks.extend(page.items);
            memory.sweeps.extend(page.next.map(|next| (namespace.clone(), next)));
        }
        tasks.retain(|task| task.status != TaskStatus::Deleted && namespaces.contains_key(&task.namespace));
        tasks.sort_by_key(|task| task.id);
        tasks.dedup_by_key(|task| task.id);
        self.judge_tasks(&tasks, namespaces, &old_runs)?;

        // Only this finds that an alert has resolved.
        let firing: usize = rules().map(|(_, (_, rule))| rule.firing as usize).sum();
        let (turns, mut position) = (firing.div_ceil(FIRING_ALERTS).max(1), 0);
        for (namespace, (name, rule)) in rules() {
            if rule.firing > 0 && position / FIRING_ALERTS == memory.rounds % turns {
                for alert in self.view.alerts(namespace, name, usize::MAX)? {
                    let why = self.judge_firing(namespace, rule, &alert.subject, (&old_runs, &memory.down_since))?;
                    if why.is_none() || !(alert.is_announced || rule.is_silenced(self.now)) {
                        self.add(namespace, name, (alert.subject, why));
                    }
                }
            }
            position += rule.firing as usize;
            for finding in self.judge_others(namespace, rule, &memory.down_since)? {
                self.add_if_new(namespace, (name, rule), finding)?;
            }
        }
        memory.rounds += 1;
        Ok(self.into_commands())
    }

    fn subject<'a>(&'a self, task: &'a TaskState, old_runs: &'a BTreeMap<TaskId, Vec<Run>>) -> Subject<'a> {
        Subject { view: &self.view, task, old_runs: old_runs.get(&task.id).map_or(&[], Vec::as_slice), now: self.now }
    }

    fn judge_tasks(
        &mut self,
        tasks: &[TaskState],
        namespaces: &BTreeMap<String, Rules>,
        old_runs: &BTreeMap<TaskId, Vec<Run>>,
    ) -> StoreResult<()> {
        let versions: Vec<_> = tasks.iter().map(|task| (task.id, task.version)).collect();
        for (task, spec) in tasks.iter().zip(self.view.specs(&versions)?) {
            // The parts of a run count through that run.
            let Some(spec) = spec.filter(|spec| spec.part.is_none()) else { continue };
            let (rules, name) = (&namespaces[&task.namespace], task.display_name());
            for position in rules.watching(&name, &spec) {
                let (rule_name, rule) = &rules.all[position];
                let finding = (AlertSubject::Task(name.clone()), self.subject(task, old_runs).judge(rule)?);
                self.add_if_new(&task.namespace, (rule_name, rule), finding)?;
            }
        }
        Ok(())
    }

    /// Judges the subject of an alert that is firing. The rule may have changed since it fired.
    fn judge_firing(
        &self,
        namespace: &str,
        rule: &AlertRule,
        subject: &AlertSubject,
        (old_runs, down_since): (&BTreeMap<TaskId, Vec<Run>>, &BTreeMap<NodeId, Timestamp>),
    ) -> StoreResult<Option<String>> {
        let selector = &rule.spec.selector;
        match (subject, rule.spec.when) {
            (AlertSubject::Task(name), when) if is_about_tasks(&when) => {
                let task = self.view.find_task(&TaskName { namespace: namespace.to_owned(), name: name.clone() })?;
                let Some(task) = task.filter(|task| task.status != TaskStatus::Deleted) else { return Ok(None) };
                let is_selected =
                    self.view.spec(task.id, task.version)?.is_some_and(|spec| selects(selector, name, &spec));
                if is_selected { self.subject(&task, old_runs).judge(rule) } else { Ok(None) }
            }
            (AlertSubject::Queue(queue), AlertCondition::QueueAge(span))
                if selector.queue.as_ref().is_none_or(|only| only == queue) =>
            {
                self.queue_age(namespace, queue, span)
            }
            // An earlier leader has counted the time.
            (AlertSubject::Node(node), AlertCondition::NodeDown(span)) => {
                Ok(down_since.get(node).map(|_| node_down(span)))
            }
            _ => Ok(None),
        }
    }

    /// Judges the queues or the nodes that a rule watches.
    fn judge_others(
        &self,
        namespace: &str,
        rule: &AlertRule,
        down_since: &BTreeMap<NodeId, Timestamp>,
    ) -> StoreResult<Vec<AlertFinding>> {
        match rule.spec.when {
            AlertCondition::QueueAge(span) => {
                let queues = match rule.spec.selector.queue.clone() {
                    Some(queue) => vec![queue],
                    None => {
                        let queues = self.view.queues(namespace)?.into_iter();
                        queues
                            .filter(|(name, row)| row.waiting > 0 && parse_private_queue(name).is_none())
                            .map(|(name, _)| name)
                            .collect()
                    }
                };
                queues
                    .into_iter()
                    .map(|queue| Ok((AlertSubject::Queue(queue.clone()), self.queue_age(namespace, &queue, span)?)))
                    .collect()
            }
            AlertCondition::NodeDown(span) => {
                let down = down_since.iter().filter(|(_, since)| self.now.since(**since) >= span);
                Ok(down.map(|(node, _)| (AlertSubject::Node(*node), Some(node_down(span)))).collect())
            }
            _ => Ok(Vec::new()),
        }
    }

    fn queue_age(&self, namespace: &str, queue: &str, span: Millis) -> StoreResult<Option<String>> {
        let age = self.view.waiting_since(namespace, queue)?.map(|since| self.now.since(since));
        Ok(age.filter(|age| *age > span).map(|age| format!("its oldest run has waited for {}", rounded(age))))
    }

    fn add_if_new(
        &mut self,
        namespace: &str,
        (name, rule): (&str, &AlertRule),
        finding: AlertFinding,
    ) -> StoreResult<()> {
        if finding.1.is_some()
            && rule.firing < limits::ALERTS_FIRING
            && self.view.alert(namespace, name, &finding.0)?.is_none()
        {
            self.add(namespace, name, finding);
        }
        Ok(())
    }

    fn add(&mut self, namespace: &str, rule: &str, (subject, why): AlertFinding) {
        self.findings.entry((namespace.to_owned(), rule.to_owned())).or_default().insert(subject, why);
    }

    fn into_commands(self) -> Vec<Command> {
        let mut room = FINDINGS;
        let commands = self.findings.into_iter().map_while(|((namespace, rule), findings)| {
            let findings: Vec<AlertFinding> = findings.into_iter().take(room).collect();
            room = room.saturating_sub(findings.len() + 2);
            (!findings.is_empty())
                .then(|| Command::EventStep { namespace, step: Box::new(EventStep::Alerts { rule, findings }) })
        });
        commands.collect()
    }
}

fn node_down(span: Millis) -> String {
    format!("it has been down for {span}")
}
