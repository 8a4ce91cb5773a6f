//! The metrics of inboxes and sources. They come from the replicated state, so every node reports the same.

use campanile_model::api::{InboxView, SourceView};
use campanile_model::{Inbox, ShardOwner, SourceRow};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InboxLabels {
    namespace: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SourceLabels {
    namespace: String,
    source: String,
}

pub struct EventMetrics {
    accepted: Family<InboxLabels, Counter>,
    dropped: Family<InboxLabels, Counter>,
    stored: Family<InboxLabels, Gauge>,
    backlog: Family<InboxLabels, Gauge>,
    pending: Family<InboxLabels, Gauge>,
    unfired: Family<InboxLabels, Gauge>,
    gaps: Family<SourceLabels, Counter>,
    lost: Family<SourceLabels, Counter>,
    kept: Family<SourceLabels, Gauge>,
    messages: Family<SourceLabels, Counter>,
    rejected: Family<SourceLabels, Counter>,
    lag: Family<SourceLabels, Gauge>,
    failing: Family<SourceLabels, Gauge>,
}

pub(super) fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl EventMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        Self {
            accepted: register(registry, "events", "Events that a namespace has accepted, including the cluster's own"),
            dropped: register(registry, "events_dropped", "Own events, and events for steps, that found no room"),
            stored: register(registry, "events_stored", "Events within a namespace's window"),
            backlog: register(registry, "events_backlog", "Events that have yet to be matched"),
            pending: register(registry, "events_pending", "Delayed matches, and events that are kept for steps"),
            unfired: register(registry, "events_unfired", "Matches that did not fire, and are kept for a replay"),
            gaps: register(registry, "source_gaps", "Times that the broker no longer had a source's next message"),
            lost: register(registry, "source_lost", "Messages in those gaps, as far as the broker tells"),
            kept: register(registry, "source_kept", "Rejected messages that are kept for a replay"),
            messages: register(registry, "source_messages", "Messages that a source has read"),
            rejected: register(registry, "source_rejected", "Messages that could not become events"),
            lag: register(registry, "source_lag", "Messages that the broker has left for a source"),
            failing: register(registry, "source_failing", "1 while a source cannot be read"),
        }
    }

    pub fn set_inboxes(&self, inboxes: Vec<(String, Inbox)>) {
        [&self.accepted, &self.dropped].into_iter().for_each(Family::clear);
        [&self.stored, &self.backlog, &self.pending, &self.unfired].into_iter().for_each(Family::clear);
        for (namespace, inbox) in inboxes {
            let labels = InboxLabels { namespace };
            let view = InboxView::from(inbox);
            for (counter, value) in [(&self.accepted, inbox.next), (&self.dropped, view.dropped)] {
                counter.get_or_create(&labels).inc_by(value);
            }
            for (gauge, value) in [
                (&self.stored, view.stored),
                (&self.backlog, view.backlog),
                (&self.pending, view.pending),
                (&self.unfired, view.unfired),
            ] {
                gauge.get_or_create(&labels).set(value as i64);
            }
        }
    }

    pub fn set_sources(&self, sources: impl Iterator<Item = (String, String, SourceRow)>) {
        [&self.messages, &self.rejected, &self.gaps, &self.lost].into_iter().for_each(Family::clear);
        [&self.lag, &self.failing, &self.kept].into_iter().for_each(Family::clear);
        for (namespace, source, row) in sources {
            let replayed = row.details.kept.replayed;
            let view = SourceView::new(source.clone(), row, ShardOwner::default());
            let labels = SourceLabels { namespace, source };
            self.messages.get_or_create(&labels).inc_by(view.accepted + view.duplicates + view.rejected);
            self.rejected.get_or_create(&labels).inc_by(view.rejected + replayed);
            self.gaps.get_or_create(&labels).inc_by(view.gap_count);
            self.lost.get_or_create(&labels).inc_by(view.lost);
            self.kept.get_or_create(&labels).set(view.kept as i64);
            self.lag.get_or_create(&labels).set(view.lag() as i64);
            self.failing.get_or_create(&labels).set(view.error.is_some().into());
        }
    }
}
