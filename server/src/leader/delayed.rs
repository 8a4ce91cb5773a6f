//! Starts delayed jobs when they are due. Their timers stay on disk: only the next few are read.

use std::time::Duration;

use campanile_model::{Command, DELAYED_STEP, Millis, Reply, Timestamp};
use campanile_raft::{Lane, Replica};
use campanile_seam::{self as seam, Clock};
use campanile_store::{Effect, StoreResult, View};
use futures::FutureExt;

use crate::leader::leading::{wait_for_resume, while_leading};

const EFFECT_BUFFER: usize = 16;
/// The longest sleep while a job is delayed, because the clock may jump.
const MAX_SLEEP: Millis = Millis::from_secs(1);
/// The pause after a step that started nothing: it was too early, it was not committed, or the log's time is behind.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Starts jobs whenever this node leads, until the node stops.
pub async fn run(replica: Replica, clock: Clock) -> StoreResult<()> {
    while_leading(&replica, || start_due_jobs(&replica, &clock)).await
}

async fn start_due_jobs(replica: &Replica, clock: &Clock) -> StoreResult<()> {
    wait_for_resume(replica).await;
    let mut effects = replica.subscribe("delayed-jobs", EFFECT_BUFFER, |effect| matches!(effect, Effect::JobDelayed));
    // No timer is before this. Reading from here saves passing the keys of those that were deleted.
    let mut from = Timestamp::MIN;
    loop {
        while effects.next().now_or_never().flatten().is_some() {}
        let view = replica.store().view();
        let now = clock.now();
        let first = view.delay_timers(from, 1)?.pop().map(|timer| timer.at);
        // No entry sets a timer before its own time.
        from = first.map_or(view.time(), |at| at.min(view.time()));
        let mut timers =
            if first.is_some_and(|at| at <= now) { view.delay_timers(from, DELAYED_STEP)? } else { Vec::new() };
        timers.retain(|timer| timer.at <= now);
        let must_wait = !timers.is_empty() && !may_start(replica, &view)?;
        drop(view);
        if must_wait {
            clock.sleep(RETRY_DELAY).await;
            continue;
        }
        if !timers.is_empty() {
            let replies = replica.propose_as_leader(Lane::Backlog, vec![Command::StartDelayed { timers }]).await;
            if !matches!(replies.as_deref(), Ok([Reply::Lines { done: 1.. }])) {
                clock.sleep(RETRY_DELAY).await;
            }
            continue;
        }
        let is_stopped = match first {
            Some(at) => {
                matches!(seam::timeout(at.since(now).min(MAX_SLEEP).to_std(), effects.next()).await, Some(None))
            }
            None => effects.next().await.is_none(),
        };
        if is_stopped {
            return Ok(());
        }
    }
}

/// Returns whether the clock is trusted, and every shard belongs to a process that this leader has heard from. After an
/// outage the tables still name the earlier processes, and an attempt that is given to one of those is lost.
fn may_start(replica: &Replica, view: &View) -> StoreResult<bool> {
    let peers = replica.peer_statuses();
    let mut nodes = view.nodes()?;
    nodes.retain(|node| {
        node.up && peers.get(&node.id).map_or(replica.incarnation(), |peer| peer.incarnation) == node.incarnation
    });
    let is_owned = view.shards()?.shards.iter().all(|shard| nodes.iter().any(|node| node.id == shard.owner));
    Ok(is_owned && replica.is_clock_trusted())
}
