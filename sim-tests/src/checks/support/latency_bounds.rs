//! Bounds how long a webhook request may have taken to reach the receiver.
//!
//! The bound is the normal network latency, plus the delay that each active fault adds, plus the time spent in the
//! receiver's accept queue.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use crate::checks::allowances::{self, ACCEPT_GAP};
use crate::checks::spans::Span;
use crate::history::{Event, History, NodeEvent, Source};
use crate::plan::Fault;

/// The number of messages until a request arrives: the connect, its reply, and the request.
const MESSAGES: u64 = 3;
/// The latency without faults, in microseconds: up to 4 ms for each message, and 1 ms to write and read.
const BASE_LATENCY: u64 = MESSAGES * 4_000 + 1_000;
/// The longest retransmission interval, in microseconds. The interval starts at 1 ms and doubles.
const MAX_RETRANSMIT_INTERVAL: u64 = 10_000_000;
/// How many messages per million may be lost more often than the bound allows for.
const UNLUCKY_PER_MILLION: f64 = 1.0;

/// The causes of delay in a history.
pub struct LatencyBounds {
    /// When the network was slow or lossy, and the delay that this adds.
    slow: Vec<(Span, u64)>,
    /// When each node's process was paused. A request that it was about to send leaves when it resumes.
    pauses: BTreeMap<NodeId, Vec<Span>>,
    /// When monotonic clocks may have drifted, and by how many parts per million.
    drifts: Vec<(Span, u64)>,
    /// The intervals in which requests arrived back to back.
    bursts: Vec<Span>,
}

impl LatencyBounds {
    pub fn new(history: &History) -> Self {
        let mut bounds = Self { slow: Vec::new(), pauses: BTreeMap::new(), drifts: Vec::new(), bursts: Vec::new() };
        let mut faults = BTreeMap::new();
        let mut paused = BTreeMap::new();
        let end = history.end();
        let simulated = history.header.source == Source::Simulated;
        bounds.slow.push((Span { from: 0, to: end }, allowances::slow_send(&history.header.world)));
        for timed in &history.events {
            let t = timed.t;
            match &timed.event {
                Event::FaultBegins { id, planned, .. } => {
                    faults.insert(*id, (t, &planned.fault));
                }
                Event::FaultEnds { id } => {
                    if let Some((from, fault)) = faults.remove(id) {
                        bounds.add_fault(fault, Span { from, to: t });
                    }
                }
                Event::Node { node, what: NodeEvent::Paused } => {
                    paused.entry(*node).or_insert(t);
                }
                Event::Node { node, what: NodeEvent::Resumed | NodeEvent::Started } => {
                    if let Some(from) = paused.remove(node) {
                        bounds.pauses.entry(*node).or_default().push(Span { from, to: t });
                    }
                }
                Event::Deliver(_) if simulated => match bounds.bursts.last_mut() {
                    Some(burst) if t <= burst.to + ACCEPT_GAP => burst.to = t,
                    _ => bounds.bursts.push(Span { from: t, to: t }),
                },
                _ => {}
            }
        }
        for (from, fault) in faults.into_values() {
            bounds.add_fault(fault, Span { from, to: end });
        }
        for (node, from) in paused {
            bounds.pauses.entry(node).or_default().push(Span { from, to: end });
        }
        bounds
    }

    fn add_fault(&mut self, fault: &Fault, span: Span) {
        match fault {
            Fault::Delay { max, .. } => self.slow.push((span, MESSAGES * max.0 * 1000)),
            Fault::Loss { per_mille } => self.slow.push((span, MESSAGES * retransmit_time(*per_mille))),
            Fault::ClockDrift { ppm, .. } => self.drifts.push((span, u64::from(ppm.unsigned_abs()))),
            _ => {}
        }
    }

    /// Returns the earliest time at which `node` may have started a request that arrived at `t`.
    pub fn earliest_start(&self, node: NodeId, t: u64) -> u64 {
        let burst = self.bursts[..self.bursts.partition_point(|burst| burst.from <= t)].last();
        // A request in the accept queue reached it no earlier than the first request of its burst.
        let arrived = burst.filter(|burst| t <= burst.to).map_or(t, |burst| burst.from);
        // A fault's delay counts if the fault was active while the request was in flight.
        let delay = |(span, delay): &(Span, u64)| {
            let from = arrived.saturating_sub(BASE_LATENCY + delay);
            if span.from <= t && span.to >= from { *delay } else { 0 }
        };
        let started = arrived.saturating_sub(BASE_LATENCY + self.slow.iter().map(delay).sum::<u64>());
        let pauses = self.pauses.get(&node).into_iter().flatten().filter(|span| span.from <= t && span.to >= started);
        pauses.map(|span| span.from.saturating_sub(BASE_LATENCY)).min().map_or(started, |before| started.min(before))
    }

    /// Returns how much longer than `span` a drifting clock may take to measure it, at any time in `from..=to`.
    pub fn drift_allowance(&self, span: u64, from: u64, to: u64) -> u64 {
        let overlaps = |at: &&(Span, u64)| at.0.from <= to && at.0.to >= from;
        let ppm = self.drifts.iter().filter(overlaps).map(|(_, ppm)| *ppm).max().unwrap_or(0).min(500_000);
        span * ppm / (1_000_000 - ppm)
    }
}

/// Returns how long retransmission takes until all but `UNLUCKY_PER_MILLION` messages have arrived.
fn retransmit_time(per_mille: u32) -> u64 {
    let lost = f64::from(per_mille.min(999)) / 1000.0;
    let mut share = 1_000_000.0 * lost;
    let mut pause = 1000;
    let mut sum = 0;
    while share > UNLUCKY_PER_MILLION {
        sum += pause;
        pause = (pause * 2).min(MAX_RETRANSMIT_INTERVAL);
        share *= lost;
    }
    sum
}

#[cfg(test)]
mod tests {
    use campanile_model::Millis;

    use super::*;
    use crate::checks::testing::*;
    use crate::plan::{NodeRole, NodeSelector};

    #[test]
    fn faults_extend_the_latency_bound() {
        let history = Script::new()
            .at(1000)
            .begin(0, Fault::Delay { min: Millis(1), max: Millis(200) })
            .at(2000)
            .end(0)
            .at(3000)
            .node(1, NodeEvent::Paused)
            .at(4000)
            .node(1, NodeEvent::Resumed)
            .at(9000)
            .healed()
            .done();
        let bounds = LatencyBounds::new(&history);
        let started = |node, ms: u64| bounds.earliest_start(NodeId(node), ms * 1000) / 1000;
        assert_eq!([started(1, 900), started(1, 1500), started(1, 2613), started(1, 2614)], [887, 887, 2000, 2601]);
        assert_eq!([started(1, 3500), started(1, 4013), started(1, 4014), started(2, 4013)], [2987, 2987, 4001, 4000]);
    }

    #[test]
    fn burst_of_requests_waits_in_the_accept_queue() {
        let arrive = |script: Script, ms: u64| script.at(ms).deliver(ms, &fired(5, 10));
        let started =
            |script: Script, ms: u64| LatencyBounds::new(&script.done()).earliest_start(NodeId(1), ms * 1000) / 1000;
        let burst = |script: Script| [100, 101, 103, 104, 107].into_iter().fold(script, arrive);
        assert_eq!([100, 103, 104, 107].map(|ms| started(burst(Script::new()), ms)), [87, 87, 87, 94]);
        assert_eq!(started(burst(Script::new().real()), 104), 91);
    }

    #[test]
    fn packet_loss_adds_retransmission_time() {
        assert_eq!([0, 1, 10, 100].map(retransmit_time), [0, 1000, 3000, 31_000]);
        assert!((1_000_000..10_000_000).contains(&retransmit_time(300)));
    }

    #[test]
    fn a_slow_clock_takes_longer() {
        let drift = Fault::ClockDrift { node: NodeSelector::Role(NodeRole::Any), ppm: -20_000 };
        let bounds = LatencyBounds::new(&Script::new().at(10).begin(0, drift).at(20).end(0).done());
        assert_eq!(bounds.drift_allowance(1_500_000, 0, 9_000), 0);
        assert_eq!(bounds.drift_allowance(1_500_000, 0, 10_000), 30_612);
    }
}
