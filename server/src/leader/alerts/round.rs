//! One round of judging: reads its share of the tasks, runs and alerts, and returns what has changed.

use std::collections::BTreeMap;

use campanile_model::{
    AlertCondition, AlertFinding, AlertRule, AlertSubject, Command, EventStep, FINISHED_KEPT, HookCounts, HookSpec,
    Millis, Run, SourceRow, TaskId, TaskName, TaskState, TaskStatus, Timestamp, WorkerName, WorkerState, labels_match,
    limits, parse_private_queue,
};
use campanile_store::{StoreResult, TaskQuery, View, WorkerQuery};

use super::conditions::{Subject, Verdict, rounded};
use super::memory::{AlertKey, Memory};
use super::rules::{Rules, is_about_tasks, selects};
use crate::events::faults;

/// What one round reads at most: live runs, tasks of the sweeps, named tasks, workers, and firing and pending alerts.
const LIVE_RUNS: usize = 2000;
const SWEPT_TASKS: usize = 500;
const NAMED_TASKS: usize = 200;
const SWEPT_WORKERS: usize = 200;
const FIRING_ALERTS: usize = 1000;
/// The findings that one round proposes. The others are found again.
const FINDINGS: usize = 2000;
/// The most conditions that wait for their `for`. Further ones fire at once.
const MAX_PENDING: usize = 100_000;
/// The alert of a one-time task goes this long after its run, shortly before the task itself.
const ONE_TIME_KEPT: Millis = Millis(FINISHED_KEPT.0 - Millis::from_hours(1).0);

/// The subjects of the alerts that stand for those without room, each with the number of alerts from which it fires. No
/// task has such a name.
const MORE_TASKS: (&str, u32) = ("(more tasks)", limits::ALERTS_FIRING - 1);
const MORE_ONE_TIME_TASKS: (&str, u32) = ("(more one-time tasks)", limits::ONE_TIME_ALERTS);

/// Returns the `size` items that have their turn in a round.
fn turn<T>(items: impl Iterator<Item = T>, size: usize, round: usize) -> Vec<T> {
    let items: Vec<T> = items.collect();
    let skipped = round % items.len().div_ceil(size).max(1) * size;
    items.into_iter().skip(skipped).take(size).collect()
}

/// Returns the time after which a condition about live runs holds.
fn run_span(rule: &AlertRule) -> Option<Millis> {
    match rule.spec.when {
        AlertCondition::NotStartedWithin(span)
        | AlertCondition::NotFinishedWithin(span)
        | AlertCondition::ApprovalWaiting(span) => Some(span),
        _ => None,
    }
}

/// What differs from the stored state of one rule.
#[derive(Default)]
struct Changes {
    findings: BTreeMap<AlertSubject, Option<String>>,
    /// How many of them are new alerts.
    added: u32,
    dropped: Vec<AlertSubject>,
}

pub struct Round<'m> {
    view: View,
    now: Timestamp,
    memory: &'m mut Memory,
    old_runs: BTreeMap<TaskId, Vec<Run>>,
    /// By namespace and rule.
    changes: BTreeMap<(String, String), Changes>,
}

impl<'m> Round<'m> {
    pub fn new(view: View, now: Timestamp, memory: &'m mut Memory) -> Self {
        Self { view, now, memory, old_runs: BTreeMap::new(), changes: BTreeMap::new() }
    }

    pub fn run(mut self, namespaces: &BTreeMap<String, Rules>) -> StoreResult<Vec<Command>> {
        let rules =
            || namespaces.iter().flat_map(|(namespace, rules)| rules.all.iter().map(move |rule| (namespace, rule)));
        let shortest = rules().filter_map(|(_, (_, rule))| run_span(rule)).min();
        let ends_pass = shortest.map(|span| self.read_live_runs(span)).transpose()?;
        let tasks = self.read_tasks(namespaces)?;
        self.judge_tasks(&tasks, namespaces)?;
        if ends_pass != Some(false) {
            self.memory.last_pass = Some(std::mem::take(&mut self.memory.pass));
        }
        self.judge_workers(namespaces)?;
        self.judge_pending(namespaces)?;

        // Only this finds that an alert has resolved.
        let firing: usize = rules().map(|(_, (_, rule))| rule.firing as usize).sum();
        let turns = firing.div_ceil(FIRING_ALERTS).max(1);
        let mut position = 0;
        for (namespace, (name, rule)) in rules() {
            if rule.firing > 0 && position / FIRING_ALERTS == self.memory.rounds % turns {
                self.judge_firing(namespace, name, rule)?;
            }
            position += rule.firing as usize;
            for (subject, why) in self.judge_others(namespace, rule)? {
                why.map_or(Ok(()), |why| self.fire((namespace.clone(), name.clone(), subject), rule, why, false))?;
            }
        }
        self.memory.rounds += 1;
        Ok(self.into_commands())
    }

    /// Reads the next live runs, and keeps those that have been due for longer than `span`. Returns whether they were the
    /// last.
    fn read_live_runs(&mut self, span: Millis) -> StoreResult<bool> {
        let pass = &mut self.memory.pass;
        pass.started_at.get_or_insert(self.now);
        let runs = self.view.live_runs(pass.after, LIVE_RUNS)?;
        pass.after = runs.last().filter(|_| runs.len() == LIVE_RUNS).map(|run| run.id);
        for run in runs.into_iter().filter(|run| run.part().is_none() && self.now.since(run.due_at) > span) {
            self.old_runs.entry(run.task).or_default().push(run);
        }
        Ok(pass.after.is_none())
    }

    fn read_tasks(&mut self, namespaces: &BTreeMap<String, Rules>) -> StoreResult<Vec<TaskState>> {
        let memory = &mut *self.memory;
        let ids = std::mem::take(&mut memory.changed).into_values().flatten().chain(self.old_runs.keys().copied());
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
            let after = sweeps.remove(namespace);
            let max = SWEPT_TASKS.div_ceil(swept.len());
            let query = TaskQuery { namespace: namespace.clone(), after, max, ..TaskQuery::default() };
            let page = self.view.list_tasks(&query)?;
            tasks.extend(page.items);
            memory.sweeps.extend(page.next.map(|next| (namespace.clone(), next)));
        }
        tasks.retain(|task| task.status != TaskStatus::Deleted && namespaces.contains_key(&task.namespace));
        tasks.sort_by_key(|task| task.id);
        tasks.dedup_by_key(|task| task.id);
        Ok(tasks)
    }

    fn judge_task(&self, task: &TaskState, rule: &AlertRule) -> StoreResult<Verdict> {
        let old_runs = self.old_runs.get(&task.id).map_or(&[][..], Vec::as_slice);
        Subject { view: &self.view, task, old_runs, now: self.now }.judge(rule)
    }

    fn judge_tasks(&mut self, tasks: &[TaskState], namespaces: &BTreeMap<String, Rules>) -> StoreResult<()> {
        let versions: Vec<_> = tasks.iter().map(|task| (task.id, task.version)).collect();
        for (task, spec) in tasks.iter().zip(self.view.specs(&versions)?) {
            // The parts of a run count through that run.
            let Some(spec) = spec.filter(|spec| spec.part.is_none()) else { continue };
            let rules = &namespaces[&task.namespace];
            let name = task.display_name();
            for position in rules.watching(&name, &spec) {
                let (rule_name, rule) = &rules.all[position];
                if let Verdict::Holds(why) = self.judge_task(task, rule)?
                    && !self.is_expiring(task)?
                {
                    let key = (task.namespace.clone(), rule_name.clone(), AlertSubject::Task(name.clone()));
                    self.fire(key, rule, why, task.one_shot)?;
                }
            }
        }
        Ok(())
    }

    /// Judges the next workers of each namespace that watches for lost ones.
    fn judge_workers(&mut self, namespaces: &BTreeMap<String, Rules>) -> StoreResult<()> {
        let watches = |rule: &AlertRule| matches!(rule.spec.when, AlertCondition::WorkerLost(_));
        let swept: Vec<_> = namespaces.iter().filter(|(_, it)| it.all.iter().any(|(_, rule)| watches(rule))).collect();
        let mut sweeps = std::mem::take(&mut self.memory.worker_sweeps);
        // No machine could be seen during an outage, so all get time to return.
        let is_recent = |(_, until): &(Timestamp, Timestamp)| self.now.since(*until) < limits::WORKER_LOST_AFTER;
        if swept.is_empty() || self.view.outages()?.0.iter().any(is_recent) {
            return Ok(());
        }
        for &(namespace, rules) in &swept {
            let after = sweeps.remove(namespace);
            let max = SWEPT_WORKERS.div_ceil(swept.len());
            let page = self.view.list_workers(&WorkerQuery { namespace: namespace.clone(), after, max })?;
            self.memory.worker_sweeps.extend(page.next.map(|next| (namespace.clone(), next)));
            for (name, rule) in rules.all.iter().filter(|(_, rule)| watches(rule)) {
                for (worker, row) in &page.items {
                    if let Some(why) = self.worker_lost(row, rule) {
                        let key = (namespace.clone(), name.clone(), AlertSubject::Worker(worker.clone()));
                        self.fire(key, rule, why, false)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn worker_lost(&self, row: &WorkerState, rule: &AlertRule) -> Option<String> {
        let AlertCondition::WorkerLost(span) = rule.spec.when else { return None };
        let selector = &rule.spec.selector;
        let holds = row.is_lost_machine(self.now)
            && self.now.since(row.heard_at) >= span
            && labels_match(&selector.labels, &row.about.labels)
            && selector.queue.as_ref().is_none_or(|queue| row.about.queues.contains(queue));
        holds.then(|| format!("it was last seen at {}, and has not signed off", row.heard_at))
    }

    fn is_expiring(&self, task: &TaskState) -> StoreResult<bool> {
        let is_done = task.one_shot && task.status == TaskStatus::Finished;
        Ok(is_done && self.view.results(task)?.last.is_some_and(|(_, _, at)| self.now.since(at) > ONE_TIME_KEPT))
    }

    /// Fires the pending alerts whose time has come, and forgets those whose conditions have ended.
    fn judge_pending(&mut self, namespaces: &BTreeMap<String, Rules>) -> StoreResult<()> {
        let pending = turn(self.memory.pending.iter(), FIRING_ALERTS, self.memory.rounds);
        let pending: Vec<_> = pending.into_iter().map(|(key, since)| (key.clone(), *since)).collect();
        for (key, since) in pending {
            let mut rules = namespaces.get(&key.0).into_iter().flat_map(|rules| &rules.all);
            let rule = rules.find(|(name, _)| *name == key.1).map(|(_, rule)| rule);
            let task = self.find_task(&key)?;
            let verdict = rule.map(|rule| self.judge_again(&key, task.as_ref(), rule, since)).transpose()?;
            match rule.zip(verdict) {
                Some((rule, Verdict::Holds(why))) => {
                    self.fire(key, rule, why, task.is_some_and(|task| task.one_shot))?
                }
                Some((rule, Verdict::Unknown)) if task.is_some() && run_span(rule).is_some() => {}
                _ => drop(self.memory.pending.remove(&key)),
            }
        }
        Ok(())
    }

    fn judge_firing(&mut self, namespace: &str, name: &str, rule: &AlertRule) -> StoreResult<()> {
        for alert in self.view.alerts(namespace, name, usize::MAX)? {
            let key = (namespace.to_owned(), name.to_owned(), alert.subject);
            let task = self.find_task(&key)?;
            let has_expired = match (&task, &key.2) {
                (Some(task), _) => self.is_expiring(task)?,
                (None, subject) => matches!(subject, AlertSubject::Task(name) if name.parse::<TaskId>().is_ok()),
            };
            let why = match self.judge_again(&key, task.as_ref(), rule, alert.since)? {
                _ if has_expired => {
                    self.changes_of(&key).dropped.push(key.2);
                    continue;
                }
                Verdict::Clear => None,
                _ if alert.is_announced || rule.is_silenced(self.now) => continue,
                Verdict::Holds(why) => Some(why),
                Verdict::Unknown => Some(alert.summary),
            };
            self.changes_of(&key).findings.insert(key.2, why);
        }
        Ok(())
    }

    fn find_task(&self, (namespace, _, subject): &AlertKey) -> StoreResult<Option<TaskState>> {
        let AlertSubject::Task(name) = subject else { return Ok(None) };
        self.view.find_task(&TaskName { namespace: namespace.clone(), name: name.clone() })
    }

    /// Judges the subject of an alert that has been firing or pending since `since`. The rule may have changed.
    fn judge_again(
        &self,
        key: &AlertKey,
        task: Option<&TaskState>,
        rule: &AlertRule,
        since: Timestamp,
    ) -> StoreResult<Verdict> {
        let selector = &rule.spec.selector;
        Ok(match (&key.2, rule.spec.when) {
            (AlertSubject::Task(name), _)
                if let Some((_, from)) =
                    [MORE_TASKS, MORE_ONE_TIME_TASKS].into_iter().find(|(more, _)| more == name) =>
            {
                // It lasts until there is clearly room, so that it does not come and go with each alert.
                if rule.firing < from - from / 10 { Verdict::Clear } else { Verdict::Unknown }
            }
            (AlertSubject::Task(name), when) if is_about_tasks(&when) => match task {
                // A task that the rule names has not recovered by being deleted.
                None if selector.task.as_ref() == Some(name) => Verdict::Unknown,
                Some(task)
                    if self.view.spec(task.id, task.version)?.is_some_and(|spec| selects(selector, name, &spec)) =>
                {
                    match self.judge_task(task, rule)? {
                        Verdict::Clear if run_span(rule).is_some() && !self.memory.has_cleared(key, since) => {
                            Verdict::Unknown
                        }
                        verdict => verdict,
                    }
                }
                _ => Verdict::Clear,
            },
            (AlertSubject::Queue(queue), AlertCondition::QueueAge(span))
                if selector.queue.as_ref().is_none_or(|only| only == queue) =>
            {
                self.queue_age(&key.0, queue, span)?.into()
            }
            (AlertSubject::Worker(name), _) => {
                let row = self.view.worker(&WorkerName { namespace: key.0.clone(), name: name.clone() })?;
                row.and_then(|row| self.worker_lost(&row, rule)).into()
            }
            // An earlier leader has counted the time.
            (AlertSubject::Node(node), AlertCondition::NodeDown(span)) => {
                self.memory.down_since.get(node).map(|_| node_down(span)).into()
            }
            (AlertSubject::Source(_) | AlertSubject::Hook(_) | AlertSubject::Problem(_), _) => {
                let mut findings = self.judge_others(&key.0, rule)?.into_iter();
                findings.find(|(subject, _)| *subject == key.2).and_then(|(_, why)| why).into()
            }
            _ => Verdict::Clear,
        })
    }

    /// Judges the queues, nodes, sources or hooks that a rule watches.
    fn judge_others(&self, namespace: &str, rule: &AlertRule) -> StoreResult<Vec<AlertFinding>> {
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
                let down = self.memory.down_since.iter().filter(|(_, since)| self.now.since(**since) >= span);
                Ok(down.map(|(node, _)| (AlertSubject::Node(*node), Some(node_down(span)))).collect())
            }
            AlertCondition::Problems(_) => {
                let mut problems = BTreeMap::new();
                for node in &self.memory.members {
                    let info = self.view.named::<campanile_model::NodeInfo>("", &node.to_string())?;
                    problems.extend(info.and_then(|info| info.problems).unwrap_or_default());
                }
                Ok(problems.into_iter().map(|(subject, why)| (AlertSubject::Problem(subject), Some(why))).collect())
            }
            AlertCondition::SourceFaults(span) => {
                let mut sources = self.view.all_named::<SourceRow>(Some(namespace))?;
                sources.retain(|(.., source)| labels_match(&rule.spec.selector.labels, &source.spec.labels));
                let since = self.now.saturating_sub(span);
                Ok(sources
                    .into_iter()
                    .map(|(_, name, row)| (AlertSubject::Source(name), faults::of_source(&row, since)))
                    .collect())
            }
            AlertCondition::HookRefusals(span) => {
                let mut findings = Vec::new();
                for (_, name, counts) in self.view.all_named::<HookCounts>(Some(namespace))? {
                    let hook = self.view.named::<HookSpec>(namespace, &name)?;
                    if hook.is_some_and(|hook| labels_match(&rule.spec.selector.labels, &hook.labels)) {
                        findings
                            .push((AlertSubject::Hook(name), faults::of_hook(&counts, self.now.saturating_sub(span))));
                    }
                }
                Ok(findings)
            }
            _ => Ok(Vec::new()),
        }
    }

    fn queue_age(&self, namespace: &str, queue: &str, span: Millis) -> StoreResult<Option<String>> {
        let age = self.view.waiting_since(namespace, queue)?.map(|since| self.now.since(since));
        Ok(age.filter(|age| *age > span).map(|age| format!("its oldest run has waited for {}", rounded(age))))
    }

    /// Handles a condition that holds: its alert fires, unless it is firing, must wait for `for`, or finds no room.
    fn fire(&mut self, key: AlertKey, rule: &AlertRule, why: String, is_one_time: bool) -> StoreResult<()> {
        let is_firing = self.is_firing(&key)?;
        let has_room_to_wait = self.memory.pending.len() < MAX_PENDING || self.memory.pending.contains_key(&key);
        let wait = rule.spec.holds_for.filter(|_| !is_firing && has_room_to_wait);
        let is_pending =
            wait.is_some_and(|wait| self.now.since(*self.memory.pending.entry(key.clone()).or_insert(self.now)) < wait);
        if is_firing || is_pending {
            self.memory.pass.behind.extend(run_span(rule).map(|_| key.clone()));
            return Ok(());
        }
        let count = rule.firing + self.changes_of(&key).added;
        let full =
            [MORE_TASKS].into_iter().chain(is_one_time.then_some(MORE_ONE_TIME_TASKS)).find(|(_, from)| count >= *from);
        self.memory.pending.remove(&key);
        let (key, why) = match full {
            None => (key, why),
            Some((more, from)) => {
                let why = format!(
                    "the rule has {from} alerts, so these get none of their own; the first is {}: {why}",
                    key.2
                );
                ((key.0, key.1, AlertSubject::Task(more.to_owned())), why)
            }
        };
        if count < limits::ALERTS_FIRING && (full.is_none() || !self.is_firing(&key)?) {
            let changes = self.changes_of(&key);
            changes.added += 1;
            changes.findings.insert(key.2, Some(why));
        }
        Ok(())
    }

    /// Returns whether an alert is firing, or is about to.
    fn is_firing(&mut self, key: &AlertKey) -> StoreResult<bool> {
        Ok(self.changes_of(key).findings.contains_key(&key.2) || self.view.alert(&key.0, &key.1, &key.2)?.is_some())
    }

    fn changes_of(&mut self, (namespace, rule, _): &AlertKey) -> &mut Changes {
        self.changes.entry((namespace.clone(), rule.clone())).or_default()
    }

    fn into_commands(self) -> Vec<Command> {
        let mut room = FINDINGS;
        let mut commands = Vec::new();
        for ((namespace, rule), Changes { findings, dropped: subjects, .. }) in self.changes {
            let findings: Vec<AlertFinding> = findings.into_iter().take(room).collect();
            let steps = [
                (findings.len(), EventStep::Alerts { rule: rule.clone(), findings }),
                (subjects.len().min(room), EventStep::DropAlerts { rule, subjects }),
            ];
            for (count, step) in steps.into_iter().filter(|(count, _)| *count > 0) {
                room = room.saturating_sub(count + 2);
                commands.push(Command::EventStep { namespace: namespace.clone(), step: Box::new(step) });
            }
        }
        commands
    }
}

fn node_down(span: Millis) -> String {
    format!("it has been down for {span}")
}
