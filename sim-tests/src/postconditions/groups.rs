//! Postconditions of groups: all commands of a group take effect, or all are rejected and write nothing.

use campanile_model::{Command, Reply};

use super::Step;

/// The group that an entry's next commands belong to.
#[derive(Default)]
pub(super) struct Group {
    commands_left: usize,
    is_rejected: bool,
}

impl Group {
    /// Checks the entry's next command. Returns true if its group was rejected, so that it needs no cause of its own.
    pub fn check(&mut self, step: &Step) -> bool {
        let is_rejected = matches!(step.reply, Reply::Rejected(_));
        if let Command::Group { commands } = *step.command {
            *self = Self { commands_left: commands + 1, is_rejected };
        }
        if self.commands_left == 0 {
            return false;
        }
        self.commands_left -= 1;
        step.require_all([
            ("a command is rejected exactly if its group is", is_rejected == self.is_rejected),
            ("a rejected group writes nothing", !is_rejected || step.written.is_audit_only()),
        ]);
        is_rejected
    }
}
