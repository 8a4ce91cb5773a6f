//! The leader's own recent commands, to be proposed again. Each names the state that it was made from, so a late copy
//! must do no harm.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::{Command, Entry};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;

const KEPT_OF_EACH_KIND: usize = 8;

/// Clones share their state.
#[derive(Clone, Default)]
pub struct LateCommands(Arc<Mutex<BTreeMap<&'static str, VecDeque<Command>>>>);

impl LateCommands {
    pub fn keep(&self, entry: &Entry) {
        let mut kinds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for command in entry.commands.iter().filter(|command| is_of_the_leader(command)) {
            let kept = kinds.entry(command.into()).or_default();
            if !kept.contains(command) {
                kept.truncate(KEPT_OF_EACH_KIND - 1);
                kept.push_front(command.clone());
            }
        }
    }

    pub(super) fn pick(&self, rng: &mut SmallRng) -> Option<Command> {
        let kinds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = kinds.values().choose(rng)?;
        Some(kept[rng.random_range(0..kept.len())].clone())
    }
}

fn is_of_the_leader(command: &Command) -> bool {
    matches!(
        command,
        Command::Fire { .. }
            | Command::Outcomes { .. }
            | Command::Attempts { .. }
            | Command::Evaluations { .. }
            | Command::EventStep { .. }
            | Command::StartDelayed { .. }
            | Command::AdvanceBackfill { .. }
            | Command::RearmTasks { .. }
            | Command::CompactLedger { .. }
            | Command::ExpireTask { .. }
            | Command::ExpireKeys { .. }
            | Command::TrimTimers { .. }
            | Command::ContinueDeletion { .. }
            | Command::FinishNamespace { .. }
            | Command::ForgetWorkers { .. }
            | Command::RaiseLevel { .. }
    )
}
