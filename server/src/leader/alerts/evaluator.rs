//! Judges all rules in rounds. A round does a bounded amount of work, whatever the number of tasks. It looks at:
//!
//! 1. the tasks whose runs have ended, or whose occurrences were missed, since the last round;
//! 2. the tasks of the next live runs of a pass over all, and the tasks that rules name;
//! 3. the next tasks of a sweep over each namespace, which finds whatever the others miss;
//! 4. the next alerts that are firing or pending, and the queues and nodes that rules watch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use campanile_raft::{Lane, Replica};
use campanile_store::{Effect, StoreResult};
use futures::FutureExt;

use super::memory::Memory;
use super::round::Round;
use super::rules::Rules;
use crate::leader::leading::{wait_for_resume, while_leading};
use crate::telemetry::metrics::Metrics;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const EFFECT_BUFFER: usize = 4096;

/// Judges the rules whenever this node leads, until the node stops.
pub async fn evaluate(replica: Replica, metrics: Arc<Metrics>) -> StoreResult<()> {
    while_leading(&replica, || evaluate_as_leader(&replica, Gauges(&metrics))).await
}

/// Resets the gauges when the leadership ends.
struct Gauges<'a>(&'a Metrics);

impl Gauges<'_> {
    fn set(&self, namespaces: &BTreeMap<String, Rules>) {
        let rules = || namespaces.values().flat_map(|rules| &rules.all).map(|(_, rule)| rule);
        self.0.runs.alerts_firing.set(rules().map(|rule| i64::from(rule.firing)).sum());
        self.0.runs.notifications_unsent.set(rules().map(|rule| (rule.unsent.end - rule.unsent.start) as i64).sum());
    }
}

impl Drop for Gauges<'_> {
    fn drop(&mut self) {
        self.set(&BTreeMap::new());
    }
}

async fn evaluate_as_leader(replica: &Replica, gauges: Gauges<'_>) -> StoreResult<()> {
    wait_for_resume(replica).await;
    let mut changes = replica.subscribe("alert-rules", 1, |effect| matches!(effect, Effect::AlertsChanged));
    let mut memory = Memory::default();
    let mut activity = None;
    loop {
        while changes.next().now_or_never().flatten().is_some() {}
        let view = replica.store().view();
        let now = replica.clock().now();
        let namespaces = Rules::read(&view)?;
        gauges.set(&namespaces);
        if namespaces.is_empty() {
            memory = Memory::default();
            activity = None;
            drop(view);
            if changes.next().await.is_none() {
                return Ok(());
            }
            continue;
        }
        memory.note_nodes(replica, &view, now)?;
        let commands = Round::new(view, now, &mut memory).run(&namespaces)?;
        if !commands.is_empty()
            && let Err(error) = replica.propose_as_leader(Lane::Backlog, commands).await
        {
            tracing::debug!(%error, "changes of alerts were not committed; they will be found again");
        }
        let is_activity = |effect: &Effect| matches!(effect, Effect::Activity { .. });
        let activity = activity.get_or_insert_with(|| replica.subscribe("alerts", EFFECT_BUFFER, is_activity));
        replica.clock().sleep(ROUND_INTERVAL).await;
        while let Some(event) = activity.next().now_or_never().flatten() {
            memory.note_activity(&event, &namespaces);
        }
    }
}
