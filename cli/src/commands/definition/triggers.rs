//! The flags for a task's triggers. Delays and the other settings of a trigger need a file.

use campanile_model::Trigger;
use clap::Args;

use super::super::failure::Failure;

#[derive(Clone, Debug, Default, Args)]
pub struct TriggerFlags {
    /// Fire on events of this type, which may end in .*; repeatable, and replaces the triggers of other types
    #[arg(long, alias = "on-event", value_name = "TYPE", help_heading = "Events")]
    on: Vec<String>,
    /// Fire only if this CEL expression over `event` is true, such as 'event.data.total > 1000'
    #[arg(long = "if", value_name = "EXPR", help_heading = "Events")]
    condition: Option<String>,
}

impl TriggerFlags {
    pub fn apply_to(self, triggers: &mut Vec<Trigger>) -> Result<(), Failure> {
        if !self.on.is_empty() {
            triggers.retain(|trigger| self.on.contains(&trigger.event.kind));
        }
        for kind in self.on {
            if !triggers.iter().any(|trigger| trigger.event.kind == kind) {
                triggers.push(Trigger::on(kind));
            }
        }
        if self.condition.is_some() && triggers.is_empty() {
            return Err(Failure::usage("--if filters events, and the task has no trigger; add --on TYPE"));
        }
        triggers
            .iter_mut()
            .for_each(|trigger| super::set_optional(&mut trigger.event.condition, self.condition.clone()));
        Ok(())
    }
}

/// Removes the triggers, or their filters, for `--remove`. Returns whether there were any.
pub fn remove(field: &str, triggers: &mut Vec<Trigger>) -> bool {
    match field {
        "on" => !std::mem::take(triggers).is_empty(),
        "if" => triggers.iter_mut().filter_map(|trigger| trigger.event.condition.take()).count() > 0,
        _ => false,
    }
}
