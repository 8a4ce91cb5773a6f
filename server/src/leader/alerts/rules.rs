//! The rules of one namespace, indexed so that a task is compared only with those that may match it.

use std::collections::BTreeMap;

use campanile_model::{AlertCondition, AlertRule, AlertSelector, TaskSpec, labels_match};
use campanile_store::{StoreResult, View};

#[derive(Default)]
pub struct Rules {
    /// Each with its name. The other fields have positions in this list.
    pub all: Vec<(String, AlertRule)>,
    by_task: BTreeMap<String, Vec<usize>>,
    /// By the value of the rule's first label.
    by_label: BTreeMap<String, Vec<usize>>,
    for_any_task: Vec<usize>,
}

pub fn is_about_tasks(when: &AlertCondition) -> bool {
    !matches!(
        when,
        AlertCondition::QueueAge(_)
            | AlertCondition::NodeDown(_)
            | AlertCondition::Problems(_)
            | AlertCondition::SourceFaults(_)
            | AlertCondition::HookRefusals(_)
            | AlertCondition::WorkerLost(_)
    )
}

pub fn selects(selector: &AlertSelector, name: &str, spec: &TaskSpec) -> bool {
    selector.task.as_ref().is_none_or(|task| task == name)
        && labels_match(&selector.labels, &spec.labels)
        && (selector.queue.is_none() || selector.queue == spec.target.queue())
}

impl Rules {
    /// Reads the rules of every namespace that has any.
    pub fn read(view: &View) -> StoreResult<BTreeMap<String, Self>> {
        let mut namespaces: BTreeMap<String, Self> = BTreeMap::new();
        for (namespace, name, rule) in view.all_named::<AlertRule>(None)? {
            let rules = namespaces.entry(namespace).or_default();
            let selector = &rule.spec.selector;
            let position = rules.all.len();
            match (&selector.task, selector.labels.values().next()) {
                _ if !is_about_tasks(&rule.spec.when) => {}
                (Some(task), _) => rules.by_task.entry(task.clone()).or_default().push(position),
                (None, Some(value)) => rules.by_label.entry(value.clone()).or_default().push(position),
                (None, None) => rules.for_any_task.push(position),
            }
            rules.all.push((name, rule));
        }
        Ok(namespaces)
    }

    /// Returns the tasks that rules name.
    pub fn named_tasks(&self) -> impl Iterator<Item = &String> {
        self.by_task.keys()
    }

    /// Returns whether some rule is about tasks that it does not name.
    pub fn needs_all_tasks(&self) -> bool {
        !self.by_label.is_empty() || !self.for_any_task.is_empty()
    }

    /// Returns the positions of the rules that watch a task.
    pub fn watching(&self, name: &str, spec: &TaskSpec) -> Vec<usize> {
        let by_label = spec.labels.values().filter_map(|value| self.by_label.get(value));
        let candidates = by_label.chain(self.by_task.get(name)).chain([&self.for_any_task]).flatten().copied();
        candidates.filter(|position| selects(&self.all[*position].1.spec.selector, name, spec)).collect()
    }
}
