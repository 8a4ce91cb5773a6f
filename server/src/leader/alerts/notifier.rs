//! Posts each rule's notifications in order, and removes them through the log. A receiver that is down delays only the
//! notifications of its own rules, and a recipient of mail who is put off delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{AlertFormat, AlertReceiver, AlertRule, AlertSpec, Command, EventStep, Notification, limits};
use campanile_raft::{Lane, Replica};
use campanile_store::{Effect, StoreResult};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::sender::{Envelope, send};
use crate::delivery::Targets;
use crate::egress::{Refusal, Refusals};
use crate::leader::leading::{wait_for_resume, while_leading};

/// The most rules of one [`Pool`] whose notifications are posted at once.
const CONCURRENT_RULES: usize = 64;
/// The first and the longest pause after a failure.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// The longest pause that a receiver can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// The messages that may go to a receiver at once before its rate applies. A longer backlog of texts is sent as one.
const BURST: u32 = 3;
/// How often an Alertmanager gets the alerts that are still firing.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The rules are read at most this often.
const READ_INTERVAL: Duration = Duration::from_millis(200);

/// A namespace and the name of a rule.
type RuleName = (String, String);

/// Rules that share their room to send, so that those with slow receivers do not hold up the rest.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Pool {
    is_mail: bool,
    has_failed: bool,
}

/// What a rate applies to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Paced {
    /// A rule with a rate of its own. A new rate starts afresh.
    Rule(RuleName, Duration),
    /// A URL, which rules may share. It has a namespace if it uses that namespace's secrets.
    Receiver(Option<String>, String),
}

/// Posts notifications whenever this node leads, until the node stops.
pub async fn notify(replica: Replica, targets: Targets) -> StoreResult<()> {
    let notifier = Notifier { replica, targets, booked_until: Mutex::default() };
    while_leading(&notifier.replica, || notifier.run()).await
}

struct Notifier {
    replica: Replica,
    targets: Targets,
    /// Until when the messages so far have used up each rate.
    booked_until: Mutex<BTreeMap<Paced, Instant>>,
}

/// When a rule is next served, and for whom.
#[derive(Clone, Default)]
struct Pace {
    /// The recipients who have not taken their last message, and wait for `retry_at`.
    put_off: BTreeSet<String>,
    retry_at: Option<Instant>,
    delay: Duration,
    refresh_at: Option<Instant>,
    /// The rule's `sending.ahead`, which may be ahead of the stored one.
    ahead: BTreeMap<String, u64>,
}

impl Pace {
    /// Returns the recipients who may be sent something, by the number of their next notification.
    fn ready(&self, rule: &AlertRule) -> BTreeMap<u64, Vec<String>> {
        let mut ready = BTreeMap::<u64, Vec<String>>::new();
        for recipient in rule.spec.recipients() {
            let next = rule.next_for(recipient);
            if next < rule.unsent.end && !self.put_off.contains(recipient) {
                ready.entry(next).or_default().push(recipient.clone());
            }
        }
        ready
    }

    /// Makes a recipient wait for the next retry. The receiver may have `asked` for a longer pause.
    fn defer(&mut self, recipient: String, asked: Option<Duration>, now: Instant) {
        if self.put_off.is_empty() {
            self.delay = (self.delay * 2).clamp(RETRY_DELAYS.0, RETRY_DELAYS.1);
            self.retry_at = Some(now + asked.unwrap_or_default().min(MAX_RETRY_AFTER).max(self.delay));
        }
        self.put_off.insert(recipient);
    }
}

/// The notifications of one message, and the recipients who get them next.
struct Batch {
    numbers: Range<u64>,
    notifications: Vec<Notification>,
    to: Vec<String>,
    /// Whether it is too old to be retried.
    is_last_try: bool,
}

impl Notifier {
    async fn run(&self) -> StoreResult<()> {
        wait_for_resume(&self.replica).await;
        let clock = self.replica.clock();
        let mut changes = self.replica.subscribe("notifications", 1, |effect| matches!(effect, Effect::AlertsChanged));
        let mut paces = BTreeMap::<RuleName, Pace>::new();
        let mut busy = BTreeMap::<RuleName, Pool>::new();
        let mut serving = FuturesUnordered::new();
        loop {
            let now = clock.instant();
            let mut before = std::mem::take(&mut paces);
            let mut due = Vec::new();
            for (namespace, name, mut rule) in self.replica.store().view().all_named::<AlertRule>(None)? {
                let needs_refresh = rule.firing > 0
                    && rule.spec.notify.as_ref().is_some_and(|to| to.format == AlertFormat::Alertmanager);
                if rule.unsent.is_empty() && !needs_refresh {
                    continue;
                }
                let name = (namespace, name);
                let mut pace = before.remove(&name).unwrap_or_default();
                rule.advance(&pace.ahead);
                // A change of the rule clears its error.
                if rule.sending.error.is_none() || pace.retry_at.is_none_or(|at| at <= now) {
                    pace.put_off.clear();
                }
                let is_due = if rule.unsent.is_empty() {
                    pace.refresh_at.is_none_or(|at| at <= now)
                } else {
                    pace.put_off.is_empty() || !pace.ready(&rule).is_empty()
                };
                if is_due && !busy.contains_key(&name) {
                    due.push((pace.clone(), name.clone(), rule));
                }
                paces.insert(name, pace);
            }
            due.sort_by_key(|(pace, ..)| pace.retry_at);
            for (pace, name, rule) in due {
                let is_mail = rule.spec.notify.as_ref().is_some_and(|to| to.mail.is_some());
                let pool = Pool { is_mail, has_failed: rule.sending.error.is_some() };
                if busy.values().filter(|other| **other == pool).count() < CONCURRENT_RULES {
                    busy.insert(name.clone(), pool);
                    serving.push(async move { (self.serve(&name, rule, pace).await, name) });
                }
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
                busy.remove(&name);
                paces.insert(name, result?);
            }
        }
    }

    /// Sends a rule's notifications until each recipient has all or must wait, and then refreshes its Alertmanager.
    async fn serve(&self, name: &RuleName, mut rule: AlertRule, mut pace: Pace) -> StoreResult<Pace> {
        let Some(receiver) = rule.spec.notify.clone() else { return Ok(pace) };
        // The recipient who was furthest behind may have been removed from the rule.
        if rule.first_needed() > rule.unsent.start {
            rule.sending.error = None;
            self.record(name, &mut rule, None).await;
        }
        loop {
            let batches = self.next_batches(name, &rule, &receiver, &pace)?;
            if batches.is_empty() || !self.book(name, &receiver) {
                break;
            }
            for batch in batches {
                self.deliver(name, &mut rule, &mut pace, batch).await;
            }
        }
        if receiver.format == AlertFormat::Alertmanager && rule.unsent.is_empty() {
            self.refresh(name, &rule.spec).await?;
        }
        let now = self.replica.clock().instant();
        if pace.put_off.is_empty() {
            pace.retry_at = Some(now);
        }
        Ok(Pace { refresh_at: Some(now + REFRESH_INTERVAL), ahead: rule.sending.ahead, ..pace })
    }

    /// Returns at most one message for each recipient.
    fn next_batches(
        &self,
        (namespace, name): &RuleName,
        rule: &AlertRule,
        receiver: &AlertReceiver,
        pace: &Pace,
    ) -> StoreResult<Vec<Batch>> {
        let view = self.replica.store().view();
        let is_text = receiver.body.is_none() && interval_of_format(receiver).is_some();
        let mut batches = Vec::new();
        for (first, to) in pace.ready(rule) {
            let backlog = rule.unsent.end - first;
            let is_grouped = receiver.group.is_some() || (is_text && backlog > u64::from(BURST));
            let count = if is_grouped { backlog.min(limits::NOTIFICATION_GROUP as u64) } else { 1 };
            let numbers = first..first + count;
            let stored = numbers.clone().filter_map(|number| view.notification(namespace, name, number).transpose());
            let notifications = stored.collect::<StoreResult<Vec<_>>>()?;
            // The rule has changed since it was read.
            let Some(oldest) = notifications.first() else { continue };
            let age = self.replica.clock().now().since(oldest.at);
            if receiver.group.is_none_or(|wait| age >= wait) {
                batches.push(Batch { numbers, notifications, to, is_last_try: age > limits::NOTIFICATION_KEPT });
            }
        }
        Ok(batches)
    }

    /// Sends a message, and records for each recipient whether it was taken, given up or put off.
    async fn deliver(&self, name: &RuleName, rule: &mut AlertRule, pace: &mut Pace, batch: Batch) {
        let Batch { numbers: Range { start, end }, notifications, mut to, is_last_try } = batch;
        let id = if end == start + 1 { start.to_string() } else { format!("{start}-{}", end - 1) };
        let refusals = self.send(name, &rule.spec, &id, &notifications, &to).await;
        // One recipient's success does not hide why another waits.
        let mut error = if pace.put_off.is_empty() { None } else { rule.sending.error.clone() };
        let mut given_up = None;
        for (recipient, refusal) in refusals {
            if refusal.is_final || is_last_try {
                error = Some(format!("a notification was given up: {}", refusal.error));
                given_up = Some((notifications.len() as u64, refusal.error));
            } else {
                to.retain(|other| *other != recipient);
                pace.defer(recipient, refusal.wait.map(|wait| wait.to_std()), self.replica.clock().instant());
                error = Some(refusal.error);
            }
        }
        if pace.put_off.is_empty() {
            pace.delay = Duration::ZERO;
        }
        let done: BTreeMap<String, u64> = to.into_iter().map(|recipient| (recipient, end)).collect();
        if rule.advance(&done) || error != rule.sending.error {
            rule.sending.error = error;
            self.record(name, rule, given_up).await;
        }
    }

    /// Commits how far a rule's recipients are, its error, and how many notifications were just given up and why.
    async fn record(&self, (namespace, name): &RuleName, rule: &mut AlertRule, given_up: Option<(u64, String)>) {
        let next = rule.first_needed();
        rule.unsent.start = next;
        rule.sending.ahead.retain(|_, number| *number > next);
        let error = rule.sending.error.clone();
        let ahead = rule.sending.ahead.clone();
        let is_partial = given_up.is_some() || !ahead.is_empty();
        let step = if is_partial {
            EventStep::NotifiedPartly { rule: name.clone(), next, error, ahead, given_up }
        } else {
            EventStep::Notified { rule: name.clone(), next, error }
        };
        let command = Command::EventStep { namespace: namespace.clone(), step: Box::new(step) };
        // Sending again would be a duplicate, so only the record is repeated.
        while self.replica.propose_as_leader(Lane::Outcome, vec![command.clone()]).await.is_err() {
            self.replica.clock().sleep(RETRY_DELAYS.0).await;
        }
    }

    /// Tells an Alertmanager again of the alerts that are firing. If that fails, the next refresh repeats it.
    async fn refresh(&self, rule: &RuleName, spec: &AlertSpec) -> StoreResult<()> {
        let now = self.replica.clock().now();
        let alerts = self.replica.store().view().alerts(&rule.0, &rule.1, usize::MAX)?.into_iter();
        let firing: Vec<_> =
            alerts.filter(|alert| alert.is_announced).map(|alert| Notification::new(alert, false, now)).collect();
        if !firing.is_empty() {
            self.send(rule, spec, &format!("refresh-{}", now.as_millis()), &firing, spec.recipients()).await;
        }
        Ok(())
    }

    /// Counts a message against the receiver's rate. Returns false if it must wait.
    fn book(&self, rule: &RuleName, receiver: &AlertReceiver) -> bool {
        let own = receiver.rate.map(|rate| Duration::from_nanos(rate.interval_nanos().try_into().unwrap_or(u64::MAX)));
        let (paced, interval, burst) = match (own, interval_of_format(receiver)) {
            (Some(interval), _) => (Paced::Rule(rule.clone(), interval), interval, 1),
            (None, Some(interval)) => {
                let namespace = receiver.url.contains("{{").then(|| rule.0.clone());
                (Paced::Receiver(namespace, receiver.url.clone()), interval, BURST)
            }
            (None, None) => return true,
        };
        let now = self.replica.clock().instant();
        let mut booked = self.booked_until.lock().unwrap_or_else(PoisonError::into_inner);
        booked.retain(|_, until| *until > now);
        let until = booked.entry(paced).or_insert(now);
        let has_room = *until <= now + interval * (burst - 1);
        if has_room {
            *until += interval;
        }
        has_room
    }

    async fn send(
        &self,
        (namespace, alert): &RuleName,
        spec: &AlertSpec,
        id: &str,
        notifications: &[Notification],
        to: &[String],
    ) -> Refusals {
        // The numbers of two rules can overlap.
        let rule =
            xxhash_rust::xxh3::xxh3_64(format!("{:?} {namespace} {alert}", self.replica.cluster_id()).as_bytes());
        let id = format!("alert_{rule:016x}_{id}");
        let envelope = Envelope { id: &id, notifications, to, is_test: false };
        let refusals = send(&self.targets, namespace, alert, spec, envelope, self.replica.clock().now()).await;
        if let Some((_, Refusal { error, .. })) = refusals.last() {
            tracing::warn!(namespace, alert, error, "cannot send the notification of an alert");
        }
        refusals
    }
}

/// Returns the time between two messages that people read. DingTalk blocks a robot that sends more than 20 a minute.
fn interval_of_format(receiver: &AlertReceiver) -> Option<Duration> {
    match receiver.format {
        AlertFormat::Dingtalk => Some(Duration::from_secs(4)),
        AlertFormat::Slack => Some(Duration::from_secs(1)),
        AlertFormat::Json | AlertFormat::Alertmanager => receiver.mail.as_ref().map(|_| Duration::from_secs(1)),
    }
}
