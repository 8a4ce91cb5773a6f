//! Posts each rule's notifications in order, and removes them through the log. A receiver that is down delays only the
//! notifications of its own rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::{AlertFormat, AlertReceiver, AlertRule, Command, EventStep, Notification, limits, text};
use campanile_raft::{Lane, Replica};
use campanile_store::{Effect, StoreResult};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::formats;
use crate::delivery::Targets;
use crate::leader::leading::{wait_for_resume, while_leading};

/// The most rules whose notifications are posted at once.
const CONCURRENT_RULES: usize = 64;
/// The first and the longest pause after a failure.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// How often an Alertmanager gets the alerts that are still firing.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The rules are read at most this often.
const READ_INTERVAL: Duration = Duration::from_millis(200);

/// A namespace and the name of a rule.
type RuleName = (String, String);

/// Posts notifications whenever this node leads, until the node stops.
pub async fn notify(replica: Replica, targets: Targets) -> StoreResult<()> {
    let notifier = Notifier { replica, targets };
    while_leading(&notifier.replica, || notifier.run()).await
}

struct Notifier {
    replica: Replica,
    targets: Targets,
}

/// When a rule is next served, and what for.
#[derive(Clone, Copy, Default)]
struct Pace {
    retry_at: Option<Instant>,
    delay: Duration,
    refresh_at: Option<Instant>,
}

impl Notifier {
    async fn run(&self) -> StoreResult<()> {
        wait_for_resume(&self.replica).await;
        let clock = self.replica.clock();
        let mut changes = self.replica.subscribe("notifications", 1, |effect| *effect == Effect::AlertsChanged);
        let (mut paces, mut busy) = (BTreeMap::<RuleName, Pace>::new(), BTreeSet::new());
        let mut serving = FuturesUnordered::new();
        loop {
            let (now, mut before) = (clock.instant(), std::mem::take(&mut paces));
            for (namespace, name, rule) in self.replica.store().view().all_named::<AlertRule>(None)? {
                let needs_refresh = rule.firing > 0
                    && rule.spec.notify.as_ref().is_some_and(|to| to.format == AlertFormat::Alertmanager);
                if rule.unsent.is_empty() && !needs_refresh {
                    continue;
                }
                let name = (namespace, name);
                let pace = before.remove(&name).unwrap_or_default();
                // A change of the rule clears its error.
                let due_at = if rule.unsent.is_empty() {
                    pace.refresh_at
                } else {
                    pace.retry_at.filter(|_| rule.error.is_some())
                };
                if due_at.is_none_or(|at| at <= now) && busy.len() < CONCURRENT_RULES && busy.insert(name.clone()) {
                    let name = name.clone();
                    serving.push(async move { (self.serve(&name, rule).await, name) });
                }
                paces.insert(name, pace);
            }
            if paces.is_empty() && serving.is_empty() && changes.next().await.is_none() {
                return Ok(());
            }
            let mut pause = std::pin::pin!(clock.sleep(READ_INTERVAL));
            loop {
                let (result, name) = tokio::select! {
                    biased;
                    Some(served) = serving.next() => served,
                    () = &mut pause => break,
                };
                let (pace, now) = (paces.entry(name.clone()).or_default(), clock.instant());
                pace.delay =
                    if result? { Duration::ZERO } else { (pace.delay * 2).clamp(RETRY_DELAYS.0, RETRY_DELAYS.1) };
                (pace.retry_at, pace.refresh_at) = (Some(now + pace.delay), Some(now + REFRESH_INTERVAL));
                busy.remove(&name);
            }
        }
    }

    /// Posts a rule's notifications until one fails, and then refreshes its Alertmanager. Returns whether all arrived.
    async fn serve(&self, (namespace, name): &RuleName, rule: AlertRule) -> StoreResult<bool> {
        let Some(receiver) = rule.spec.notify.as_ref().map(formats::endpoint) else { return Ok(true) };
        for number in rule.unsent.clone() {
            let Some(notification) = self.replica.store().view().notification(namespace, name, number)? else {
                continue;
            };
            let now = self.replica.clock().now();
            let body = formats::body(receiver.format, (namespace, name), &rule.spec, &notification, now);
            let error = self.post((namespace, name), &receiver, &number.to_string(), &body).await.err();
            let is_done = error.is_none() || now.since(notification.at) > limits::NOTIFICATION_KEPT;
            if !is_done && error == rule.error && number == rule.unsent.start {
                return Ok(false);
            }
            let step = EventStep::Notified {
                rule: name.clone(),
                next: number + u64::from(is_done),
                error: error.filter(|_| !is_done),
            };
            let command = Command::EventStep { namespace: namespace.clone(), step: Box::new(step) };
            // Posting again would be a duplicate, so only the record is repeated.
            while self.replica.propose_as_leader(Lane::Outcome, vec![command.clone()]).await.is_err() {
                self.replica.clock().sleep(RETRY_DELAYS.0).await;
            }
            if !is_done {
                return Ok(false);
            }
        }
        if receiver.format != AlertFormat::Alertmanager {
            return Ok(true);
        }
        let now = self.replica.clock().now();
        let firing = self
            .replica
            .store()
            .view()
            .alerts(namespace, name, usize::MAX)?
            .into_iter()
            .filter(|alert| alert.is_announced);
        let firing = firing.map(|alert| Notification { alert, is_resolved: false, at: now });
        let body: Vec<_> =
            firing.map(|firing| formats::alertmanager((namespace, name), &rule.spec, &firing, now)).collect();
        Ok(body.is_empty()
            || self
                .post((namespace, name), &receiver, &format!("refresh-{}", now.as_millis()), &body.into())
                .await
                .is_ok())
    }

    async fn post(
        &self,
        (namespace, alert): (&str, &str),
        receiver: &AlertReceiver,
        id: &str,
        body: &serde_json::Value,
    ) -> Result<(), String> {
        // The numbers of two rules can overlap.
        let rule =
            xxhash_rust::xxh3::xxh3_64(format!("{:?} {namespace} {alert}", self.replica.cluster_id()).as_bytes());
        let posted = self.targets.post(namespace, receiver, &format!("alert_{rule:016x}_{id}"), body.to_string()).await;
        let posted = posted.map_err(|error| text::shorten(error, limits::REASON_BYTES));
        posted.inspect_err(|error| tracing::warn!(namespace, alert, error, "cannot send the notification of an alert"))
    }
}
