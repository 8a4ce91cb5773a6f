//! Operations on alert rules.

use campanile_model::api::{AlertRuleView, AlertTest, Warning, Written};
use campanile_model::{
    Alert, AlertCondition, AlertRule, AlertSelector, AlertSpec, AlertSubject, Code, Command, EventAction, Millis,
    Notification, TaskName, limits,
};
use campanile_seam as seam;
use campanile_store::{TaskQuery, View};
use rand::Rng;

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_alert;
use crate::leader::alerts;

/// The alerts of each rule that a list of rules shows.
const ALERTS_IN_LIST: usize = 5;
/// How long the caller of a test waits for a slow mail server.
const TEST_TIMEOUT: Millis = Millis::from_secs(30);

fn command(namespace: String, action: EventAction) -> Command {
    Command::EventAction { namespace, action: Box::new(action) }
}

/// Reads a rule's alerts. A summary quotes a run's error after a colon, and loses that once the run has.
fn firing_alerts(view: &View, namespace: &str, rule: &str, max: usize) -> ServiceResult<Vec<Alert>> {
    let mut alerts = view.alerts(namespace, rule, max)?;
    for Alert { summary, .. } in &mut alerts {
        let Some((head, _)) = summary.split_once(": ") else { continue };
        if let Some(run) = head.split(' ').find_map(|word| word.parse().ok())
            && view.is_erased_or_removed(run)?
        {
            summary.truncate(head.len());
        }
    }
    Ok(alerts)
}

impl Service {
    /// Lists a namespace's rules by name.
    pub async fn list_alerts(&self, by: &Principal, namespace: String) -> ServiceResult<Vec<AlertRuleView>> {
        self.authorize(&op::LIST_ALERTS, by, Some(&namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let now = self.clock.now();
        self.read(&namespace.clone(), move |view| {
            check_namespace(view, &namespace)?;
            let rules = view.all_named::<AlertRule>(Some(&namespace))?.into_iter().map(|(_, name, rule)| {
                let alerts = firing_alerts(view, &namespace, &name, ALERTS_IN_LIST.min(rule.firing as usize))?;
                Ok(AlertRuleView::new(name, rule, alerts, now))
            });
            rules.collect()
        })
        .await
    }

    pub async fn get_alert(&self, by: &Principal, namespace: &str, name: String) -> ServiceResult<AlertRuleView> {
        self.authorize(&op::GET_ALERT, by, Some(namespace)).await?;
        self.rule_view(namespace, name).await
    }

    async fn rule_view(&self, namespace: &str, name: String) -> ServiceResult<AlertRuleView> {
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        let missing = || ServiceError::new(Code::AlertNotFound, format!("there is no alert rule {name:?}"));
        let rule = view.named(namespace, &name)?.ok_or_else(missing)?;
        let alerts = firing_alerts(&view, namespace, &name, usize::MAX)?;
        Ok(AlertRuleView::new(name, rule, alerts, self.clock.now()))
    }

    pub async fn put_alert(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        spec: AlertSpec,
    ) -> ServiceResult<Written> {
        self.authorize(&op::PUT_ALERT, by, Some(&namespace)).await?;
        check_alert(&name, &spec)?;
        self.check_new_receivers(by, &namespace, &name, &spec).await?;
        let set = EventAction::SetAlert { name: name.clone(), spec: Some(spec.clone()) };
        let mut written = self.store(by, command(namespace.clone(), set), name).await?;
        // The write is committed, so a failed read only leaves out the warnings.
        written.warnings = self.read_rule_warnings(namespace, spec).await.unwrap_or_default();
        Ok(written)
    }

    /// Sends a notification about no real alert from this node, and returns what the receiver said.
    pub async fn test_alert(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<AlertTest> {
        self.authorize(&op::TEST_ALERT, by, Some(&namespace)).await?;
        let spec = self.rule_view(&namespace, name.clone()).await?.spec;
        if spec.notify.is_none() {
            return Err(ServiceError::field(Code::InvalidField, "notify", "the rule has no receiver to test"));
        }
        let targets =
            self.targets.get().ok_or_else(|| ServiceError::new(Code::NotReady, "the node is still starting"))?;
        let now = self.clock.now();
        let summary = format!("this is a test by {}; nothing is wrong", by.author().name);
        let alert = Alert { subject: AlertSubject::Task("(test)".to_owned()), since: now, summary, is_announced: true };
        let id = format!("alert_test_{:016x}", seam::rng().next_u64());
        let notifications = [Notification::new(alert, false, now)];
        let envelope =
            alerts::Envelope { id: &id, notifications: &notifications, to: spec.recipients(), is_test: true };
        let sending = alerts::send(targets, &namespace, &name, &spec, envelope, now);
        let error = match seam::timeout(TEST_TIMEOUT.to_std(), sending).await {
            Some(mut refusals) => refusals.pop().map(|(_, refusal)| refusal.error),
            None => Some(format!("the receiver has not finished within {TEST_TIMEOUT}; the message may still arrive")),
        };
        let mut test = AlertTest::default();
        test.delivered = error.is_none();
        test.error = error;
        test.warnings = self.read_rule_warnings(namespace, spec).await.unwrap_or_default();
        Ok(test)
    }

    async fn read_rule_warnings(&self, namespace: String, spec: AlertSpec) -> ServiceResult<Vec<Warning>> {
        self.barrier(Consistency::Linearizable).await?;
        let service = self.clone();
        self.read(&namespace.clone(), move |view| service.rule_warnings(view, &namespace, &spec)).await
    }

    /// Warns about a rule that watches nothing, or that cannot notify.
    pub(super) fn rule_warnings(&self, view: &View, namespace: &str, spec: &AlertSpec) -> ServiceResult<Vec<Warning>> {
        let mut warnings =
            Vec::from_iter(match_warning(view, namespace, spec)?.map(|warning| warning.with_field("match")));
        for name in spec.named_secrets() {
            if view.secret(namespace, name)?.is_none() {
                let message = format!("there is no secret {name:?}, so the rule cannot notify");
                warnings.push(Warning::new("no_secret", message).with_field("notify"));
            }
        }
        Ok(warnings)
    }

    pub async fn delete_alert(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_ALERT, by, Some(&namespace)).await?;
        self.write(by, command(namespace, EventAction::SetAlert { name, spec: None })).await.map(drop)
    }

    /// Silences a rule for a span from now or, with `None`, ends its silence.
    pub async fn silence_alert(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        span: Option<Millis>,
    ) -> ServiceResult<AlertRuleView> {
        let operation = if span.is_some() { &op::SILENCE_ALERT } else { &op::UNSILENCE_ALERT };
        self.authorize(operation, by, Some(&namespace)).await?;
        if let Some(span) = span.filter(|span| !(Millis(1)..=limits::ALERT_SPAN_MAX).contains(span)) {
            let message = format!("{span} is not between 1ms and {}", limits::ALERT_SPAN_MAX);
            return Err(ServiceError::field(Code::LimitExceeded, "for", message));
        }
        self.write(by, command(namespace.clone(), EventAction::SilenceAlert { name: name.clone(), span })).await?;
        self.rule_view(&namespace, name).await
    }
}

/// Warns about a rule whose `match` selects nothing. A search that is cut short gives no warning.
fn match_warning(view: &View, namespace: &str, spec: &AlertSpec) -> ServiceResult<Option<Warning>> {
    let AlertSelector { task, labels, queue, .. } = &spec.selector;
    let nothing =
        |what: String| Ok(Some(Warning::new("matches_nothing", format!("{what}, so the rule matches nothing"))));
    if let Some(name) = task {
        let task = view.find_task(&TaskName { namespace: namespace.to_owned(), name: name.clone() })?;
        let Some(task) = task else { return nothing(format!("there is no task {name:?}")) };
        let Some(definition) = view.spec(task.id, task.version)? else { return Ok(None) };
        if !alerts::selects(&spec.selector, name, &definition) {
            return nothing(format!("task {name:?} lacks the labels or the queue"));
        }
        let never_ran = definition.schedules.is_empty() && task.tally.fired == 0;
        let message = format!("task {name:?} has no schedule, so `no_success_for` applies only once it has run");
        let is_waiting = never_ran && matches!(spec.when, AlertCondition::NoSuccessFor(_));
        return Ok(is_waiting.then(|| Warning::new("no_schedule", message)));
    }
    if let Some(queue) = queue
        && view.queue(namespace, queue)?.is_none()
    {
        return nothing(format!("there is no queue {queue:?}"));
    }
    if !labels.is_empty()
        && !matches!(
            spec.when,
            AlertCondition::SourceFaults(_) | AlertCondition::HookRefusals(_) | AlertCondition::WorkerLost(_)
        )
    {
        let labels = labels.clone().into_iter().collect();
        let page =
            view.list_tasks(&TaskQuery { namespace: namespace.to_owned(), labels, max: 1, ..TaskQuery::default() })?;
        if page.items.is_empty() && page.next.is_none() {
            return nothing("no task has these labels".to_owned());
        }
    }
    Ok(None)
}
