//! Updates a node's gauges by polling, and samples its load.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::{LoadSample, NodeLoad};
use campanile_model::{NodeId, Timestamp, limits};
use campanile_raft::Replica;
use campanile_seam::Clock;
use campanile_store::StoreError;

use super::warnings::Warnings;
use crate::service::{TIME_AHEAD_TOLERANCE, time_ahead};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::runs::MAX_NAMESPACES;

/// Maximum sources with their own metrics.
const MAX_SOURCES: usize = 1000;
/// How often the gauges are refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps gauges current.
pub async fn watch(
    node: NodeId,
    replica: Replica,
    clock: Clock,
    metrics: Arc<Metrics>,
    mut warnings: Warnings,
) -> Result<(), StoreError> {
    let mut was_frozen = false;
    let mut counted = [0; 3];
    loop {
        let totals = [&metrics.decisions, &metrics.all_attempts, &metrics.all_requests].map(|counter| counter.get());
        let status = replica.status();
        let view = replica.store().view();
        let own = status.nodes.iter().find(|member| member.id == node);
        replica.update_load(|load| {
            (load.lag, load.clock_skew_ms) = own.map_or((None, None), |own| (own.lag, own.clock_skew_ms));
            add_to_sample(load, clock.now(), std::array::from_fn(|index| totals[index] - counted[index]));
        });
        counted = totals;
        warnings.refresh(&replica, &status);
        metrics.set_status(node, &status);
        let ahead = time_ahead(&status, view.time(), clock.now());
        metrics.time_ahead_seconds.set(ahead.0 as f64 / 1000.0);
        let is_frozen = ahead > TIME_AHEAD_TOLERANCE;
        // A leader keeps its scheduler running after it loses its majority (until it learns of another leader) and
        // while log time is frozen. It fires nothing in either case.
        let leads = status.leader == Some(node) && replica.leadership().borrow().ready;
        metrics.scheduler_active.set(i64::from(leads && !is_frozen));
        match (was_frozen, is_frozen) {
            (false, true) => tracing::warn!(until = %view.time(), "the clocks were set back: nothing fires until then"),
            (true, false) => tracing::info!("the clocks have caught up with the log's time"),
            _ => {}
        }
        was_frozen = is_frozen;
        let counts = view.counts()?;
        metrics.tasks.set(counts.tasks as i64);
        metrics.live_runs.set(counts.live_runs as i64);
        metrics.held.set(view.is_held().into());
        metrics.backups.set(if leads { view.backup_tasks()? } else { Vec::new() }, clock.now());
        let mut namespaces: Vec<_> = view.namespaces()?.into_iter().map(|(name, row)| (name, row.counts)).collect();
        namespaces.sort_by_key(|(_, counts)| Reverse((counts.tasks, counts.live_runs)));
        metrics.runs.set_namespaces(&namespaces);
        namespaces.truncate(MAX_NAMESPACES);
        let jobs = namespaces.iter().map(|(name, _)| Ok((name, view.job_counts(name)?)));
        metrics.runs.set_jobs(jobs.collect::<Result<_, StoreError>>()?);
        let inboxes = namespaces.iter().map(|(name, _)| Ok((name.clone(), view.inbox(name)?)));
        let mut inboxes = inboxes.collect::<Result<Vec<_>, StoreError>>()?;
        inboxes.retain(|(_, inbox)| inbox.next + inbox.indexed > 0);
        metrics.events.set_inboxes(inboxes);
        metrics.events.set_sources(view.all_named(None)?.into_iter().take(MAX_SOURCES));
        metrics.set_namespaces(namespaces.into_iter());
        clock.sleep(REFRESH_INTERVAL).await;
    }
}

/// Adds recent work to the sample that `now` falls into. Samples stay in order if the clock is set back.
fn add_to_sample(load: &mut NodeLoad, now: Timestamp, [decisions, webhooks, requests]: [u64; 3]) {
    let at = Timestamp::from_millis(now.as_millis() - now.as_millis().rem_euclid(limits::LOAD_INTERVAL.0 as i64));
    load.samples.retain(|sample| sample.at <= at);
    let mut sample: LoadSample = load.samples.pop_if(|last| last.at == at).unwrap_or_default();
    sample.at = at;
    sample.decisions += decisions;
    sample.webhooks += webhooks;
    sample.requests += requests;
    load.samples.drain(..(load.samples.len() + 1).saturating_sub(limits::LOAD_SAMPLES));
    load.samples.push(sample);
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::testing::OneNode;

    #[test]
    fn load_is_summed_by_interval_and_kept_for_an_hour() {
        let mut load = NodeLoad::default();
        (0..4000).for_each(|second| add_to_sample(&mut load, Timestamp::from_millis(second * 1000), [1, 2, 3]));
        let first = load.samples[0];
        assert_eq!((load.samples.len(), first.at.as_millis()), (360, 400_000));
        assert_eq!((first.decisions, first.webhooks, first.requests), (10, 20, 30));
        add_to_sample(&mut load, first.at, [0; 3]);
        assert_eq!(load.samples, [first], "the clock was set back");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scheduler_is_not_active_while_log_time_is_frozen() {
        let node = OneNode::start().await;
        let metrics = Arc::new(Metrics::default());
        let scheduler_active = || {
            let warnings = Warnings::new(Default::default(), Arc::default());
            let watching = watch(NodeId(1), node.replica.clone(), node.clock.clone(), metrics.clone(), warnings);
            assert!(watching.now_or_never().is_none(), "the loop keeps running");
            metrics.scheduler_active.get()
        };
        assert_eq!(scheduler_active(), 1);
        node.clock.shift(-60_000);
        assert_eq!(scheduler_active(), 0, "the clocks were set back");
        node.stop().await;
    }
}
