//! Operations on alert rules.

use campanile_model::api::{AlertRuleView, Written};
use campanile_model::{AlertRule, AlertSpec, Code, Command, EventAction, Millis, limits};

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_alert;

/// The alerts of each rule that a list of rules shows.
const ALERTS_IN_LIST: usize = 5;

fn command(namespace: String, action: EventAction) -> Command {
    Command::EventAction { namespace, action: Box::new(action) }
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
                let alerts = view.alerts(&namespace, &name, ALERTS_IN_LIST.min(rule.firing as usize))?;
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
        let alerts = view.alerts(namespace, &name, usize::MAX)?;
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
        self.store(by, command(namespace, EventAction::SetAlert { name: name.clone(), spec: Some(spec) }), name).await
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
