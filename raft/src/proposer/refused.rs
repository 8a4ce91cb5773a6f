//! What is refused of a proposal before it is made. The others of a batch stand for themselves.

use campanile_model::{Command, Rejection, Reply};

/// Commands that a proposal goes on without: the place of each, and why.
pub struct Refused(Vec<(usize, Rejection)>);

impl Refused {
    /// Takes from `commands` what does not pass. An error if nothing is left.
    pub fn take(
        commands: &mut Vec<Command>,
        check: impl Fn(&Command) -> Result<(), Rejection>,
    ) -> Result<Self, Rejection> {
        let (mut refused, mut place) = (Vec::new(), 0);
        commands.retain(|command| {
            let checked = check(command);
            let passes = checked.is_ok();
            refused.extend(checked.err().map(|rejection| (place, rejection)));
            place += 1;
            passes
        });
        match refused.first() {
            Some((_, first)) if commands.is_empty() => Err(first.clone()),
            _ => Ok(Self(refused)),
        }
    }

    /// The replies to all, in their order, from those to what was left.
    pub fn among(self, mut replies: Vec<Reply>) -> Vec<Reply> {
        for (place, rejection) in self.0 {
            replies.insert(place.min(replies.len()), Reply::Rejected(rejection));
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
    fn what_is_refused_keeps_no_other_command_back() {
        let mut commands: Vec<Command> = (1..=5).map(removed).collect();
        let refused = Refused::take(&mut commands, is_even).unwrap();
        assert_eq!(commands, [removed(2), removed(4)]);
        let replies = refused.among(vec![Reply::Done; 2]);
        let are_done: Vec<bool> = replies.iter().map(|reply| *reply == Reply::Done).collect();
        assert_eq!(are_done, [false, true, false, true, false]);
        let refused = Refused::take(&mut vec![removed(1), removed(3)], is_even);
        assert_eq!(refused.err().map(|rejection| rejection.code), Some(Code::LevelTooLow), "nothing is left");
    }
}
