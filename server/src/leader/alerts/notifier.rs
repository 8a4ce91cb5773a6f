//! Posts each rule's notifications in order, and removes them through the log. A receiver that is down delays only the
//! notifications of its own rules.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{AlertFormat, AlertReceiver, AlertRule, AlertSpec, Command, EventStep, Notification, limits};
use campanile_raft::{Lane, Replica};
use campanile_store::{Effect, StoreResult};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;

use super::sender::send;
use crate::delivery::Targets;
use crate::egress::Refusal;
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
    let (deferred, mut mails) = mpsc::channel(CONCURRENT_RULES);
    let notifier = Notifier { replica, targets, booked_until: Mutex::default(), deferred };
    let mails = futures::stream::poll_fn(|context| mails.poll_recv(context));
    tokio::select! {
        biased;
        result = while_leading(&notifier.replica, || notifier.run()) => result,
        () = mails.for_each_concurrent(CONCURRENT_RULES, |mail| notifier.send_later(mail)) => Ok(()),
    }
}

/// A mail that some of its recipients have yet to get. It waits in memory, so that it holds up no later one.
struct DeferredMail {
    rule: RuleName,
    spec: AlertSpec,
    id: String,
    notifications: Vec<Notification>,
    recipients: Vec<String>,
}

struct Notifier {
    replica: Replica,
    targets: Targets,
    /// Until when the messages so far have used up each rate.
    booked_until: Mutex<BTreeMap<Paced, Instant>>,
    deferred: mpsc::Sender<DeferredMail>,
}

/// How the serving of a rule has ended.
enum Served {
    /// Nothing is left, or the rest waits for its group or its rate.
    Well,
    /// The receiver may have said how long to wait.
    Failed(Option<Duration>),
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
        let (mut paces, mut busy) = (BTreeMap::<RuleName, Pace>::new(), BTreeMap::<RuleName, Pool>::new());
        let mut serving = FuturesUnordered::new();
        loop {
            let (now, mut before, mut due) = (clock.instant(), std::mem::take(&mut paces), Vec::new());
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
                if due_at.is_none_or(|at| at <= now) && !busy.contains_key(&name) {
                    due.push((pace.retry_at, name.clone(), rule));
                }
                paces.insert(name, pace);
            }
            due.sort_by_key(|(waits_since, ..)| *waits_since);
            for (_, name, rule) in due {
                let is_mail = rule.spec.notify.as_ref().is_some_and(|to| to.mail.is_some());
                let pool = Pool { is_mail, has_failed: rule.error.is_some() };
                if busy.values().filter(|other| **other == pool).count() < CONCURRENT_RULES {
                    busy.insert(name.clone(), pool);
                    serving.push(async move { (self.serve(&name, rule).await, name) });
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
                let (pace, now) = (paces.entry(name.clone()).or_default(), clock.instant());
                let (delay, asked) = match result? {
                    Served::Well => (Duration::ZERO, None),
                    Served::Failed(asked) => ((pace.delay * 2).clamp(RETRY_DELAYS.0, RETRY_DELAYS.1), asked),
                };
                let retry_at = now + asked.unwrap_or_default().min(MAX_RETRY_AFTER).max(delay);
                *pace = Pace { delay, retry_at: Some(retry_at), refresh_at: Some(now + REFRESH_INTERVAL) };
                busy.remove(&name);
            }
        }
    }

    /// Sends a rule's notifications until one fails or must wait, and then refreshes its Alertmanager.
    async fn serve(&self, rule_name: &RuleName, mut rule: AlertRule) -> StoreResult<Served> {
        let (namespace, name) = rule_name;
        let Some(receiver) = rule.spec.notify.clone() else { return Ok(Served::Well) };
        while !rule.unsent.is_empty() {
            let (first, backlog) = (rule.unsent.start, (rule.unsent.end - rule.unsent.start) as usize);
            let is_text = receiver.body.is_none() && interval_of_format(&receiver).is_some();
            let is_grouped = receiver.group.is_some() || (is_text && backlog > BURST as usize);
            let next = first + if is_grouped { backlog.min(limits::NOTIFICATION_GROUP) as u64 } else { 1 };
            let (view, now) = (self.replica.store().view(), self.replica.clock().now());
            let stored = (first..next).filter_map(|number| view.notification(namespace, name, number).transpose());
            let notifications = stored.collect::<StoreResult<Vec<_>>>()?;
            drop(view);
            // The rule has changed since it was read.
            let Some(oldest) = notifications.first().map(|notification| notification.at) else {
                return Ok(Served::Well);
            };
            if receiver.group.is_some_and(|wait| now.since(oldest) < wait) || !self.book(rule_name, &receiver) {
                return Ok(Served::Well);
            }
            let id = if next == first + 1 { first.to_string() } else { format!("{first}-{}", next - 1) };
            let refusal = self.send(rule_name, &rule.spec, &id, &notifications).await.err();
            let is_given_up = |refusal: &Refusal| refusal.is_final || now.since(oldest) > limits::NOTIFICATION_KEPT;
            let is_done = refusal.as_ref().is_none_or(is_given_up);
            let recipients = refusal.as_ref().map(|refusal| refusal.deferred.clone()).filter(|to| !to.is_empty());
            let is_deferred = recipients.is_some_and(|recipients| {
                let mail =
                    DeferredMail { rule: rule_name.clone(), spec: rule.spec.clone(), id, notifications, recipients };
                self.deferred.try_send(mail).is_ok()
            });
            let error = refusal.as_ref().map(|refusal| {
                if is_deferred {
                    format!("a mail was put off for some recipients: {}", refusal.error)
                } else if is_done {
                    format!("a notification was given up: {}", refusal.error)
                } else {
                    refusal.error.clone()
                }
            });
            if is_done || error != rule.error {
                rule.unsent.start = if is_done { next } else { first };
                rule.error.clone_from(&error);
                let step = EventStep::Notified { rule: name.clone(), next: rule.unsent.start, error };
                let command = Command::EventStep { namespace: namespace.clone(), step: Box::new(step) };
                // Sending again would be a duplicate, so only the record is repeated.
                while self.replica.propose_as_leader(Lane::Outcome, vec![command.clone()]).await.is_err() {
                    self.replica.clock().sleep(RETRY_DELAYS.0).await;
                }
            }
            if let Some(refusal) = refusal.filter(|_| !is_done) {
                return Ok(Served::Failed(refusal.wait.map(|wait| wait.to_std())));
            }
        }
        if receiver.format == AlertFormat::Alertmanager {
            self.refresh(rule_name, &rule.spec).await?;
        }
        Ok(Served::Well)
    }

    /// Tries a mail again with pauses that double, for about two hours.
    async fn send_later(&self, DeferredMail { rule, mut spec, id, notifications, mut recipients }: DeferredMail) {
        for doublings in 0..14 {
            self.replica.clock().sleep(RETRY_DELAYS.0 * (1 << doublings)).await;
            spec.notify.iter_mut().flat_map(|to| &mut to.mail).for_each(|mail| mail.to.clone_from(&recipients));
            match self.send(&rule, &spec, &id, &notifications).await {
                Err(refusal) if !refusal.deferred.is_empty() => recipients = refusal.deferred,
                Err(refusal) if !refusal.is_final => {}
                _ => return,
            }
        }
    }

    /// Tells an Alertmanager again of the alerts that are firing. If that fails, the next refresh repeats it.
    async fn refresh(&self, rule: &RuleName, spec: &AlertSpec) -> StoreResult<()> {
        let now = self.replica.clock().now();
        let alerts = self.replica.store().view().alerts(&rule.0, &rule.1, usize::MAX)?.into_iter();
        let firing: Vec<_> =
            alerts.filter(|alert| alert.is_announced).map(|alert| Notification::new(alert, false, now)).collect();
        if !firing.is_empty() {
            drop(self.send(rule, spec, &format!("refresh-{}", now.as_millis()), &firing).await);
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
    ) -> Result<(), Refusal> {
        // The numbers of two rules can overlap.
        let rule =
            xxhash_rust::xxh3::xxh3_64(format!("{:?} {namespace} {alert}", self.replica.cluster_id()).as_bytes());
        let id = format!("alert_{rule:016x}_{id}");
        let sent =
            send(&self.targets, (namespace, alert), spec, (&id, notifications), self.replica.clock().now()).await;
        sent.inspect_err(|Refusal { error, .. }| {
            tracing::warn!(namespace, alert, error, "cannot send the notification of an alert");
        })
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
