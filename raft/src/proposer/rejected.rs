//! Rejects single commands of a proposal before it is made, without failing the others.

use campanile_model::{Command, Rejection, Reply};

/// The commands removed from a proposal: the index of each, and the reason.
pub struct RejectedItems(Vec<(usize, Rejection)>);

impl RejectedItems {
    /// Removes the commands that fail `check`. Returns the first rejection as an error if none is left.
    pub fn extract(
        commands: &mut Vec<Command>,
        check: impl Fn(&Command) -> Result<(), Rejection>,
    ) -> Result<Self, Rejection> {
        let mut rejected = Vec::new();
        let mut index = 0;
        commands.retain(|command| {
            let checked = check(command);
            let passes = checked.is_ok();
            rejected.extend(checked.err().map(|rejection| (index, rejection)));
            index += 1;
            passes
        });
        match rejected.first() {
            Some((_, first)) if commands.is_empty() => Err(first.clone()),
            _ => Ok(Self(rejected)),
        }
    }

    /// Merges the rejections into the replies to the remaining commands, in the original order.
    pub fn merge(self, mut replies: Vec<Reply>) -> Vec<Reply> {
        for (index, rejection) in self.0 {
            replies.insert(index.min(replies.len()), Reply::Rejected(rejection));
        }
        replies
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Code, NodeId};

    use super::*;

    fn removed(node: u64) -> Command {
        Command::NodeRemoved { node: NodeId(node) }
    }

    fn is_even(command: &Command) -> Result<(), Rejection> {
        match command {
            Command::NodeRemoved { node } if node.0.is_multiple_of(2) => Ok(()),
            _ => Err(Rejection::new(Code::LevelTooLow, "it is odd")),
        }
    }

    #[test]
    fn a_rejected_command_does_not_block_the_others() {
        let mut commands: Vec<Command> = (1..=5).map(removed).collect();
        let rejected = RejectedItems::extract(&mut commands, is_even).unwrap();
        assert_eq!(commands, [removed(2), removed(4)]);
        let replies = rejected.merge(vec![Reply::Done; 2]);
        let are_done: Vec<bool> = replies.iter().map(|reply| *reply == Reply::Done).collect();
        assert_eq!(are_done, [false, true, false, true, false]);
        let rejected = RejectedItems::extract(&mut vec![removed(1), removed(3)], is_even);
        assert_eq!(rejected.err().map(|rejection| rejection.code), Some(Code::LevelTooLow), "nothing is left");
    }
}
