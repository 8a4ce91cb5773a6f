//! The executor's settings that can change while the node runs, and the number of runs that they allow.

use std::collections::BTreeMap;
use std::time::Instant;

use campanile_model::{HANDLER_QUEUE, Labels, node_labels};
use campanile_runner::{Commands, LOAD_CHECK_INTERVAL, LoadCheck};

use super::{CommandsConfig, Executor, SlotKind};

#[derive(Clone, Default)]
pub struct ExecutorSettings {
    pub labels: Labels,
    pub commands: Option<CommandsConfig>,
    pub load_check: Option<LoadCheck>,
    pub handler_slots: usize,
    pub slots_by_handler: BTreeMap<String, usize>,
}

impl Executor {
    /// Takes over the latest settings. New rules get a new runner, and the old one exits after its last command.
    pub(super) fn apply_settings(&mut self) {
        let ExecutorSettings { labels, commands, load_check, .. } = self.settings.borrow_and_update().clone();
        self.labels = labels.into_iter().chain(node_labels(self.node)).collect();
        self.command_slots = Ok(commands.as_ref().map_or(0, |commands| commands.at_once));
        self.next_load_check = (commands.is_some() && load_check.is_some()).then(|| self.clock.instant());
        let mut current = self.backends.commands();
        if current.as_ref().map(|(rules, _)| rules) != commands.as_ref().map(|commands| &commands.rules) {
            *current = commands.map(|CommandsConfig { runner, rules, .. }| {
                (rules.clone(), Commands::new(runner, rules, self.clock.clone(), self.on_isolation.clone()))
            });
        }
    }

    /// Returns how many more runs of a queue its handler's own slots allow, across all namespaces.
    pub(super) fn free_slots_of(&self, queue: &str) -> usize {
        let slots = queue
            .strip_prefix(HANDLER_QUEUE)
            .and_then(|name| self.settings.borrow().slots_by_handler.get(name).copied());
        let Some(slots) = slots else { return usize::MAX };
        let claiming: usize = self.claiming.iter().filter(|((_, other), _)| other == queue).map(|(_, max)| max).sum();
        slots.saturating_sub(claiming + self.running.values().filter(|running| running.queue == queue).count())
    }

    /// Measures the machine's load, if that is due. The node registers again when it becomes busy or has room again.
    pub(super) fn check_load(&mut self, now: Instant) {
        if self.next_load_check.is_none_or(|at| now < at) {
            return;
        }
        self.next_load_check = Some(now + LOAD_CHECK_INTERVAL);
        let ExecutorSettings { commands: Some(commands), load_check: Some(check), .. } = self.settings.borrow().clone()
        else {
            return;
        };
        let running = self.running.values().filter(|running| matches!(running.slot, SlotKind::Command)).count();
        let slots = check(running as u32).map(|room| commands.at_once.min(room as usize));
        if slots.as_ref().err() != self.command_slots.as_ref().err() {
            self.next_registration = now;
        }
        self.command_slots = slots;
    }
}
