//! Groups of commands, which take effect together or not at all. A rename stops one task and starts another in a group.

use campanile_model::{Command, Rejection, Reply};

use super::context::Apply;
use crate::error::StoreResult;
use crate::overlay::Overlay;

impl Apply<'_> {
    /// Returns a rejection for each command if one of them would be rejected, and otherwise none. Changes nothing.
    pub fn rejections_of_group(&self, group: &[Command]) -> StoreResult<Vec<Rejection>> {
        #[cfg(madsim)]
        let _unrecorded = campanile_seam::sim::Unrecorded::begin();
        let read = self.read();
        let mut overlay = Overlay::new(self.level());
        let mut cached = self.cached.clone();
        let mut effects = Vec::new();
        let mut trial = Apply::new(&read, &mut overlay, &mut cached, &mut effects, self.index, self.time);
        trial.next_position = self.next_position;
        for command in group {
            if let Reply::Rejected(rejection) = trial.command(command)? {
                return Ok(vec![rejection; group.len()]);
            }
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Code, Command, PauseTask, PutMode, TaskStatus};

    use crate::apply::testing::*;

    /// Pauses the task `old` if it has this version, creates the task `new`, and creates `other` outside the group.
    fn rename(m: &mut Machine, version: u32) -> Vec<Option<Code>> {
        let stop = Command::PauseTask(PauseTask { task: named("old"), if_version: Some(version), author: None });
        let create = |name| Command::PutTask(Box::new(m.prepared_put(name, recurring(), PutMode::Create, next(60))));
        let commands = vec![Command::Group { commands: 2 }, stop, create("new"), create("other")];
        m.run_all(commands).iter().map(code).collect()
    }

    fn status(m: &Machine, name: &str) -> Option<TaskStatus> {
        m.view().find_task(&named(name)).unwrap().map(|task| task.status)
    }

    fn machine_with_old_task() -> Machine {
        let mut m = Machine::new();
        m.create("old", recurring(), next(60));
        m
    }

    #[test]
    fn all_commands_of_a_group_take_effect() {
        let mut m = machine_with_old_task();
        assert_eq!(rename(&mut m, 1), [None; 4]);
        assert_eq!(status(&m, "old"), Some(TaskStatus::Paused));
        assert_eq!(status(&m, "new"), Some(TaskStatus::Active));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn a_rejection_stops_the_later_commands_of_its_group() {
        let mut m = machine_with_old_task();
        let rejected = Some(Code::VersionMismatch);
        assert_eq!(rename(&mut m, 2), [rejected, rejected, rejected, None]);
        assert_eq!(status(&m, "new"), None);
        assert_eq!(status(&m, "other"), Some(TaskStatus::Active));
    }

    #[test]
    fn a_rejection_stops_the_earlier_commands_of_its_group() {
        let mut m = machine_with_old_task();
        m.create("new", recurring(), next(60));
        let rejected = Some(Code::TaskExists);
        assert_eq!(rename(&mut m, 1), [rejected, rejected, rejected, None]);
        assert_eq!(status(&m, "old"), Some(TaskStatus::Active));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}
