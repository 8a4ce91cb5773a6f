//! Gives a machine the slow disk and the throttled processor of the scenario's world.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_model::Millis;
use campanile_store::engine::MemDisk;
use madsim::runtime::Handle;
use rand::RngExt;
use tokio::time::sleep;

use crate::scenario::world::THROTTLE_PERIOD;

/// Gives a disk the sync latency of a healthy disk, plus between half of `extra` and all of it.
pub fn set_sync_delay(disk: &MemDisk, extra: Millis) {
    disk.set_sync_delay(move || {
        let micros = campanile_seam::rng().random_range(200 + extra.0 * 500..2000 + extra.0 * 1000);
        Box::pin(sleep(Duration::from_micros(micros)))
    });
}

/// Stops a machine for `stopped` in every period, until `is_paused` is dropped. It does not end the pause of a fault.
pub async fn throttle(machine: madsim::task::NodeId, stopped: Millis, is_paused: Weak<AtomicBool>) {
    let phase = campanile_seam::rng().random_range(0..THROTTLE_PERIOD.0);
    sleep(Duration::from_millis(phase)).await;
    while let Some(is_paused) = is_paused.upgrade() {
        Handle::current().pause(machine);
        sleep(stopped.to_std()).await;
        if !is_paused.load(Ordering::Relaxed) {
            Handle::current().resume(machine);
        }
        sleep(THROTTLE_PERIOD.to_std() - stopped.to_std()).await;
    }
}
