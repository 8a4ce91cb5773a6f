//! The checkers' bounds on time that grow in a slow world, each with its reason.
//!
//! The counts of commits are upper estimates. To widen one, name the commit or the stop that it overlooked.
//! Beside its checker, each has a test in a slow world: a history at the bound passes, and one a millisecond beyond it fails.

use crate::scenario::world::World;

/// How long something may take.
#[derive(Clone, Copy)]
pub struct Allowance {
    /// The time that it takes at most with fast links and disks.
    ms: u64,
    /// The commits in a row that it waits for. A read barrier or a forwarded request counts as one.
    commits: u64,
    /// How often it meets a throttled node's stop, apart from those commits.
    stops: u64,
}

impl Allowance {
    const fn ms(ms: u64) -> Self {
        Self { ms, commits: 0, stops: 0 }
    }

    const fn commits(self, commits: u64) -> Self {
        Self { commits, ..self }
    }

    const fn stops(self, stops: u64) -> Self {
        Self { stops, ..self }
    }

    /// Returns the allowance in microseconds.
    pub fn in_world(self, world: &World) -> u64 {
        (self.ms + world.commits(self.commits).0 + self.stops * world.throttle.0) * 1000
    }

    /// Returns the allowance with fast links and disks, in microseconds.
    pub const fn in_fast_world(self) -> u64 {
        self.ms * 1000
    }
}

// Requests.

/// A request in the final phase is forwarded, proposed, perhaps prepared again after a conflict, and read back.
pub const RESPONSE: Allowance = Allowance::ms(150).commits(12);
/// A delete that cancels runs first shortens the task's ledger, in writes of its own.
pub const STEPWISE_RESPONSE: Allowance = Allowance::ms(150).commits(24);

// Timers.

/// A fire takes a tick of the timing wheel. It waits for the entries in flight, and then for its own.
pub const FIRE: Allowance = Allowance::ms(30).commits(3);
/// An update can make several jittered occurrences of a task due at once. Each fires in its own entry.
pub const FURTHER_FIRE: Allowance = Allowance::ms(10).commits(1);
/// After a change of its calendar a task is armed again, in several steps if their size is made small.
pub const FIRE_WITH_CALENDAR: Allowance = Allowance::ms(1000).commits(12);

// Webhooks.

/// An attempt arrives, or its response is committed. This holds even for a burst with small queues and entries.
pub const ANY_DELIVERY: Allowance = Allowance::ms(500).commits(6);
/// In the median, a node only has to learn of the attempt's commit, and connect.
pub const MEDIAN_ARRIVAL: Allowance = Allowance::ms(15).commits(1);
/// In the median, an outcome is forwarded, waits for one batch, and is committed.
pub const MEDIAN_OUTCOME: Allowance = Allowance::ms(30).commits(3);
/// Beyond its timeout, an attempt needs time to start and to have its end logged: three commits for each.
pub const ATTEMPT_END: Allowance = Allowance::ms(1000).commits(6);
/// A request's timeout starts before it arrives. Its node may be stopped before it connects, and before it sends.
pub const REQUEST_TRANSIT: Allowance = Allowance::ms(100).stops(2);
/// A response or a reset reaches the node, which may be stopped when it arrives.
pub const RESPONSE_TRANSIT: Allowance = Allowance::ms(100).stops(1);
/// In any slow world, a leader sends up to the last moment of its lease. The receiver's time to accept then shows: for
/// the request, and for one that started with it and arrived too early to count as its burst. Both may also meet a stop.
pub fn slow_send(world: &World) -> u64 {
    let accepts = if world.commits(1).0 > 0 { 2 * ACCEPT_GAP } else { 0 };
    accepts + Allowance::ms(0).stops(2).in_world(world)
}
/// The longest gap between requests that waited in the same accept queue, in microseconds. A simulated listener accepts
/// one connection in a little over 1 ms, and a connection without a request may come between two others.
pub const ACCEPT_GAP: u64 = 2 * 1_100;

// Workers.

/// A waiting worker gets a run, or learns that it is paused. A worker on probation is served after the others.
pub const CLAIM: Allowance = Allowance::ms(500).commits(12);
/// In the median, a new run wakes a waiting worker. A node would find the run by polling within a quarter second.
pub const MEDIAN_CLAIM: Allowance = Allowance::ms(50).commits(8);

// Nodes.

/// An entry that is applied this soon after a disk fault began may have been written before it.
pub const WRITTEN_BEFORE: Allowance = Allowance::ms(100).commits(2);
/// A leader is seen to step down at the next sample of its state, or after a stop.
pub const STEP_DOWN_SEEN: Allowance = Allowance::ms(60).stops(1);
