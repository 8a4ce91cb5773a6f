//! Draws a steady world from the range in which default settings must serve.

use campanile_model::{Millis, NodeId, limits};
use campanile_seam::sim::Bound;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::{faults, world_seed};
use crate::scenario::world::{Link, World};

/// With the 2 to 8 ms of every simulated link, this makes about 200 ms.
const MAX_ROUND_TRIP_MS: u64 = 195;
const DEFAULT_COMMIT_MS: u64 = 10;
const MAX_SYNC_MS: u64 = 300;
const MAX_THROTTLE_MS: u64 = 85;

/// Returns a slow world for `percent` of the seeds.
pub fn draw(percent: u32, nodes: u32, seed: u64) -> Option<World> {
    // This factor spreads the seeds evenly.
    if (world_seed(seed) * 91 + 70) % 100 >= u64::from(percent) {
        return None;
    }
    let mut rng = faults::world_stream(seed, *b"steady--");
    let throttle = Millis(if rng.random_bool(0.25) { up_to(MAX_THROTTLE_MS, &mut rng) } else { 0 });
    let sync = Millis(if rng.random_bool(0.4) { up_to(MAX_SYNC_MS, &mut rng) } else { 0 });
    // The pauses at both ends are part of the round trip.
    let round_trip = Millis(up_to(MAX_ROUND_TRIP_MS - 2 * throttle.0, &mut rng));
    let pairs = (1..=u64::from(nodes)).flat_map(|second| (1..second).map(move |first| [first, second].map(NodeId)));
    let links = pairs.map(|between| Link { between, round_trip: Millis(up_to(round_trip.0, &mut rng)) }).collect();
    let payload_bytes = if rng.random_bool(0.4) { up_to(limits::PAYLOAD_BYTES as u64, &mut rng) as usize } else { 0 };
    Some(World { round_trip, links, sync, throttle, payload_bytes })
}

/// Returns the factor for a small value of `bound`. Some bounds limit the work per commit. They grow with the time of a
/// commit, so that the cluster can do as much per second as in the default world. Bounds on bytes grow with the
/// payloads.
pub fn scale(bound: Bound, world: &World) -> u64 {
    match bound {
        // These limit no work.
        _ if bound.name().starts_with("log_kept") => 1,
        _ if bound.name().ends_with("_bytes") && world.payload_bytes > 0 => {
            1 + (world.payload_bytes as u64 / 1024).max(world.commits(1).0 / DEFAULT_COMMIT_MS)
        }
        Bound::CatchUpPerEntry
        | Bound::RemovedPerEntry
        | Bound::CancelsPerEntry
        | Bound::RecoveryPage
        | Bound::FireItems
        | Bound::WaitingDecisions
        | Bound::OutcomeItems
        | Bound::OutcomesWaiting
        | Bound::ForwardedCommands
        | Bound::EntryBytes
        | Bound::LogBatch
        | Bound::LogRead => 1 + world.commits(1).0 / DEFAULT_COMMIT_MS,
        // A node's lease must outlast its claim and its first heartbeat.
        Bound::NodeLease => 1 + world.commits(2).0 / 1000,
        _ => 1,
    }
}

/// Returns whether work can succeed with this value. A worker's first heartbeat needs a commit, and may take a sixth of
/// the time for confirming a claim.
pub fn allows(bound: Bound, value: u64, world: &World) -> bool {
    bound != Bound::ConfirmWithin || value >= world.commits(6).0
}

/// Draws a value, and often the limit itself.
fn up_to(limit: u64, rng: &mut SmallRng) -> u64 {
    if rng.random_bool(0.3) { limit } else { rng.random_range(1..=limit) }
}
