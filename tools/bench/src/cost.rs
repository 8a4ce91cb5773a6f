//! What a load costs the nodes. Rates vary with whatever else the machine does, and these figures much less.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use crate::cluster::ProcessCluster;
use crate::exposition::Exposition;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Cost {
    /// The processor time of all nodes for one operation, in microseconds.
    pub cpu_us: f64,
    /// `None` for a build that does not count commands.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commands_per_entry: Option<f64>,
}

/// A reading of the nodes' counters, from which the cost of the work after it is measured.
pub struct Meter {
    cpu: Duration,
    entries: f64,
    commands: Option<f64>,
}

impl Meter {
    pub async fn read(cluster: &ProcessCluster) -> Result<Self> {
        let mut meter = Self { cpu: cluster.cpu()?, entries: 0.0, commands: Some(0.0) };
        for id in cluster.ids() {
            let metrics = Exposition::new(cluster.patient_client(id)?.metrics().await?);
            meter.entries += metrics.value("campanile_raft_entries_proposed_total")?;
            let commands = metrics.value("campanile_raft_commands_proposed_total").ok();
            meter.commands = meter.commands.zip(commands).map(|(sum, commands)| sum + commands);
        }
        Ok(meter)
    }

    /// Returns the cost of each of the operations since this reading.
    pub async fn cost(&self, cluster: &ProcessCluster, operations: u64) -> Result<Cost> {
        Ok(self.cost_until(&Self::read(cluster).await?, operations))
    }

    fn cost_until(&self, end: &Self, operations: u64) -> Cost {
        let commands = self.commands.zip(end.commands).map(|(before, after)| after - before);
        Cost {
            cpu_us: end.cpu.saturating_sub(self.cpu).as_secs_f64() * 1e6 / operations as f64,
            commands_per_entry: commands.map(|commands| commands / (end.entries - self.entries).max(1.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cost_counts_only_what_came_after_the_reading() {
        let meter = |millis, entries, commands| Meter { cpu: Duration::from_millis(millis), entries, commands };
        let cost = meter(500, 10.0, Some(10.0)).cost_until(&meter(1500, 110.0, Some(2010.0)), 2000);
        assert_eq!(cost, Cost { cpu_us: 500.0, commands_per_entry: Some(20.0) });
        assert_eq!(meter(0, 0.0, None).cost_until(&meter(1, 1.0, None), 1).commands_per_entry, None);
    }
}
