//! Test helpers: a scheduler context, and the commands that the scheduler would propose.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{Command, Millis, NodeId, Timestamp};

use super::decide::decide_expired;
use super::due_queue::DueQueue;
use super::proposals::{Proposals, Step};
use super::window::timer_of_row;
use super::{Context, SchedulerConfig};
use crate::testing::OneNode;

/// Returns a context in which the node has always been the leader.
pub fn leader_context(node: &OneNode) -> Context {
    let config = SchedulerConfig { node: NodeId(1), catch_up_rate: 2000, tick: Duration::from_millis(100) };
    let replica = node.replica.clone();
    let clock = node.clock.clone();
    let plans = node.plans.clone();
    Context { config, replica, clock, plans, metrics: Arc::default(), leader_since: Timestamp::MIN, restored: None }
}

/// Drains and returns the commands that are ready to be proposed.
pub fn drain_commands(context: &Context, proposals: &mut Proposals) -> Vec<Command> {
    let next = || match proposals.next(context.clock.instant(), true)? {
        Step::Propose(proposal) => Some(proposal.commands),
        Step::DecideAgain(_) | Step::Abandon(_) => None,
    };
    std::iter::from_fn(next).flatten().collect()
}

/// Decides every timer up to now. Returns the commands, and how many timers are left to the backlog.
pub fn decide_all(context: &Context) -> (Vec<Command>, usize) {
    let now = context.clock.now();
    let view = context.replica.store().view();
    let rows = view.timers(None, now.saturating_add(Millis(1)), usize::MAX).expect("a disk");
    let mut queue = DueQueue::new(now);
    let mut proposals = Proposals::default();
    queue.extend(rows.iter().filter_map(timer_of_row).collect(), now);
    let late = decide_expired(context, &mut queue, now, &mut proposals).expect("a disk");
    (drain_commands(context, &mut proposals), late.len())
}
