//! When each fault of a history was active.

use std::collections::BTreeMap;
use std::fmt;

use campanile_model::NodeId;

use super::{Event, History};
use crate::plan::PlannedFault;

pub struct FaultPeriod<'h> {
    pub planned: &'h PlannedFault,
    pub nodes: &'h [NodeId],
    pub from: u64,
    /// The end of the history, if the fault never ends.
    pub to: u64,
}

impl fmt::Display for FaultPeriod<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        let place = match nodes.len() {
            0 => String::new(),
            1 => format!(" on node {}", nodes[0]),
            _ => format!(" on nodes {}", nodes.join(", ")),
        };
        let seconds = |t: u64| t as f64 / 1e6;
        write!(out, "{}{place} from {:.3} to {:.3} s", self.planned.fault.name(), seconds(self.from), seconds(self.to))
    }
}

impl History {
    /// Returns the faults in the order in which they began.
    pub fn fault_periods(&self) -> Vec<FaultPeriod<'_>> {
        let mut periods = Vec::new();
        let mut active = BTreeMap::new();
        for timed in &self.events {
            match &timed.event {
                Event::FaultBegins { id, planned, nodes } => {
                    active.insert(*id, periods.len());
                    periods.push(FaultPeriod { planned, nodes, from: timed.t, to: self.end() });
                }
                Event::FaultEnds { id } if let Some(position) = active.remove(id) => periods[position].to = timed.t,
                _ => {}
            }
        }
        periods
    }
}
