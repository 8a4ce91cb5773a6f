//! Faults of one kind that overlap. Each lasts its own time: the strongest one applies, and the repair waits for the
//! end of the last.

use std::mem::discriminant;
use std::time::Duration;

use campanile_model::NodeId;
use campanile_seam as seam;

use super::Nemesis;
use crate::plan::Fault;
use crate::world::steady::set_sync_delay;

impl Nemesis {
    /// Applies the strongest active fault that is like `fault` and affects `nodes`. Returns whether there is one.
    pub(super) fn set_strongest(&self, fault: &Fault, nodes: &[NodeId]) -> bool {
        let alike = self.active.values().filter(|active| active.nodes == nodes).map(|active| &active.planned.fault);
        let alike = alike.filter(|other| discriminant(*other) == discriminant(fault));
        let Some(strongest) = alike.max_by_key(|fault| strength(fault)) else { return false };
        match (strongest, nodes.first().and_then(|node| self.cluster.hosts.get(node))) {
            (Fault::Loss { per_mille }, _) => self.network.set_loss(*per_mille),
            (Fault::Delay { min, max }, _) => self.network.set_latency(*min, *max),
            (Fault::Replay { per_mille }, _) => seam::links::set_replay(*per_mille),
            (Fault::SlowLookups { by }, _) => seam::links::set_lookup_delay(by.to_std()),
            (Fault::FailingLookups, _) => seam::links::set_lookups_fail(true),
            (Fault::SlowDisk { sync, .. }, Some(host)) => {
                let span = sync.to_std();
                host.disk.set_sync_delay(move || Box::pin(tokio::time::sleep(span)));
            }
            (Fault::ClockJump { by_ms, .. }, Some(host)) => self.cluster.shift_clock(host.id, *by_ms),
            (Fault::ClockDrift { ppm, .. }, Some(host)) => self.cluster.drift_clocks(host.id, *ppm),
            _ => {}
        }
        true
    }

    /// Undoes the last active fault of its kind.
    pub(super) fn repair(&mut self, fault: &Fault, nodes: &[NodeId]) {
        match (fault, nodes.first().and_then(|node| self.cluster.hosts.get(node))) {
            (Fault::Loss { .. }, _) => self.network.set_loss(0),
            (Fault::Delay { .. }, _) => self.network.reset_latency(),
            (Fault::Replay { .. }, _) => seam::links::set_replay(0),
            (Fault::SlowLookups { .. }, _) => seam::links::set_lookup_delay(Duration::ZERO),
            (Fault::FailingLookups, _) => seam::links::set_lookups_fail(false),
            (Fault::WrongAddress { .. }, Some(host)) => self.cluster.move_peer_port(host.id, false),
            (Fault::Pause { .. }, Some(host)) => self.cluster.resume(host.id),
            (Fault::SlowDisk { .. }, Some(host)) => set_sync_delay(&host.disk, self.cluster.world.sync),
            (Fault::DiskErrors { .. }, Some(host)) => host.disk.set_failing(false),
            (Fault::DiskFull { .. }, Some(host)) => host.disk.set_full(false),
            (Fault::ClockJump { .. }, Some(host)) => self.cluster.shift_clock(host.id, 0),
            (Fault::ClockDrift { .. }, Some(host)) => self.cluster.drift_clocks(host.id, 0),
            (Fault::ClockFreeze { .. }, Some(host)) => host.clock.thaw(),
            _ => {}
        }
    }
}

fn strength(fault: &Fault) -> u64 {
    match fault {
        Fault::Loss { per_mille } | Fault::Replay { per_mille } => u64::from(*per_mille),
        Fault::Delay { min, max } => min.0.saturating_add(max.0),
        Fault::SlowDisk { sync, .. } => sync.0,
        Fault::SlowLookups { by } => by.0,
        Fault::ClockJump { by_ms, .. } => by_ms.unsigned_abs(),
        Fault::ClockDrift { ppm, .. } => u64::from(ppm.unsigned_abs()),
        _ => 0,
    }
}
