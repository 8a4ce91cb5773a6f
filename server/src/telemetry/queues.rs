//! The gauges of queues and breakers. They come from the replicated state, so every node reports the same.

use std::sync::atomic::AtomicU64;

use campanile_model::{HTTP_QUEUE, Millis};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::events::register;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabels {
    namespace: String,
    queue: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NamespaceLabels {
    namespace: String,
}

pub struct WaitingWork {
    pub queues: Vec<QueueGauges>,
    /// How many runs the breakers of each namespace hold.
    pub held: Vec<(String, u64)>,
}

pub struct QueueGauges {
    pub namespace: String,
    pub queue: String,
    pub waiting: u64,
    pub claimed: u64,
    pub demand: u64,
    pub dead: u64,
    /// How long its oldest run has waited.
    pub oldest: Millis,
}

pub struct QueueMetrics {
    waiting: Family<QueueLabels, Gauge>,
    claimed: Family<QueueLabels, Gauge>,
    demand: Family<QueueLabels, Gauge>,
    dead: Family<QueueLabels, Gauge>,
    oldest: Family<QueueLabels, Gauge<f64, AtomicU64>>,
    held: Family<NamespaceLabels, Gauge>,
}

impl QueueMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        Self {
            waiting: register(registry, "queue_waiting_runs", "Runs waiting for a worker"),
            claimed: register(registry, "queue_claimed_runs", "Runs claimed by workers"),
            demand: register(registry, "queue_demand", "Worker slots that a queue could use now"),
            dead: register(registry, "queue_dead_letters", "Dead letters of a queue; those of webhooks are in @http"),
            oldest: register(registry, "queue_oldest_waiting_seconds", "How long the oldest run of a queue has waited"),
            held: register(registry, "breaker_held_runs", "Runs that wait because a breaker holds their key"),
        }
    }

    /// Replaces all gauges.
    pub fn set(&self, WaitingWork { queues, held }: WaitingWork) {
        self.held.clear();
        for (namespace, runs) in held {
            self.held.get_or_create(&NamespaceLabels { namespace }).set(runs as i64);
        }
        [&self.waiting, &self.claimed, &self.demand, &self.dead].into_iter().for_each(Family::clear);
        self.oldest.clear();
        for QueueGauges { namespace, queue, waiting, claimed, demand, dead, oldest } in queues {
            let labels = QueueLabels { namespace, queue };
            self.dead.get_or_create(&labels).set(dead as i64);
            if labels.queue != HTTP_QUEUE {
                self.waiting.get_or_create(&labels).set(waiting as i64);
                self.claimed.get_or_create(&labels).set(claimed as i64);
                self.demand.get_or_create(&labels).set(demand as i64);
                self.oldest.get_or_create(&labels).set(oldest.to_std().as_secs_f64());
            }
        }
    }
}
