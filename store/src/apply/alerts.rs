//! Stores alert rules, and fires and resolves their alerts.
//!
//! The leader judges the conditions. An alert's row, its event and its notification are written by one command, and only
//! if the row changes, so each happens once however often leaders report the same finding.

use std::collections::BTreeMap;
use std::mem::discriminant;

use campanile_model::api::AlertMessage;
use campanile_model::{
    Alert, AlertFinding, AlertFormat, AlertRule, AlertSending, AlertSpec, AlertSubject, Code, Millis, Notification,
    OwnEventData, OwnEventType, Reply, Rule, RunState, Stored, TaskName, limits,
};

use super::context::{Apply, ApplyResult, reject};
use crate::effect::Effect;
use crate::schema::{self, RunBlob};

impl Apply<'_> {
    fn existing_rule(&self, namespace: &str, name: &str) -> ApplyResult<AlertRule> {
        self.check_namespace(namespace)?;
        self.named_row(namespace, name)?
            .map_or_else(|| reject(Code::AlertNotFound, format!("there is no alert rule {name:?}")), Ok)
    }

    fn save_rule(&mut self, namespace: &str, name: &str, rule: Option<&AlertRule>) {
        schema::set_named_row(self.overlay, namespace, name, rule);
        self.emit(Effect::AlertsChanged);
    }

    /// A rule that is replaced keeps its alerts until the leader has judged them again.
    pub fn set_alert(&mut self, namespace: &str, name: &str, spec: Option<&AlertSpec>) -> ApplyResult {
        let Some(spec) = spec.cloned() else {
            self.existing_rule(namespace, name)?;
            self.delete_alerts(namespace, &schema::name_in_rule(name, ""));
            self.save_rule(namespace, name, None);
            return Ok(Reply::Stored(Stored::Deleted));
        };
        self.check_namespace_open(namespace)?;
        let is_other_condition = |rule: AlertRule| discriminant(&rule.spec.when) != discriminant(&spec.when);
        if self.level().has(Rule::AlertEvidence)
            && self.named_row::<AlertRule>(namespace, name)?.is_some_and(is_other_condition)
        {
            // The new condition may never have evidence about the subjects of the old one.
            let alerts = schema::alerts(&self.read(), namespace, name, usize::MAX)?;
            let ended: Vec<AlertFinding> = alerts.into_iter().map(|alert| (alert.subject, None)).collect();
            self.record_findings(namespace, name, &ended)?;
        }
        let (rule, change) = match self.named_row::<AlertRule>(namespace, name)? {
            Some(rule) if rule.spec == spec => return Ok(Reply::Stored(Stored::Unchanged)),
            Some(mut rule) => {
                if spec.notify.is_none() {
                    self.drop_notifications(namespace, name, &mut rule, u64::MAX);
                }
                let to_alertmanager = spec.notify.as_ref().is_some_and(|to| to.format == AlertFormat::Alertmanager);
                if to_alertmanager && spec.labels != rule.spec.labels && self.level().has(Rule::AlertEvidence) {
                    self.relabel_alerts(namespace, name, &mut rule)?;
                }
                rule.sending.error = None;
                (AlertRule { spec, ..rule }, Stored::Updated)
            }
            None => {
                self.check_count::<AlertRule>(namespace, Stored::Created, limits::ALERT_RULES)?;
                let first = self.next_log_position().0;
                let created_at = self.time;
                let sending = AlertSending::default();
                let rule =
                    AlertRule { spec, created_at, silenced_until: None, firing: 0, unsent: first..first, sending };
                (rule, Stored::Created)
            }
        };
        self.save_rule(namespace, name, Some(&rule));
        Ok(Reply::Stored(change))
    }

    /// Ends the firing alerts under the rule's current labels, which identify them in an Alertmanager, and fires them
    /// under its next ones.
    fn relabel_alerts(&mut self, namespace: &str, name: &str, rule: &mut AlertRule) -> ApplyResult<()> {
        let alerts = schema::alerts(&self.read(), namespace, name, usize::MAX)?;
        for alert in alerts.into_iter().filter(|alert| alert.is_announced) {
            let firing = Notification::new(alert, false, self.time);
            let ended = Notification { is_resolved: true, labels: Some(rule.spec.labels.clone()), ..firing.clone() };
            self.add_notification(namespace, name, rule, &firing);
            self.add_notification(namespace, name, rule, &ended);
        }
        Ok(())
    }

    /// Returns the number of alerts that were removed.
    pub fn drop_alerts(&mut self, namespace: &str, name: &str, subjects: &[AlertSubject]) -> ApplyResult<u32> {
        let mut rule = self.existing_rule(namespace, name)?;
        let before = rule.firing;
        for subject in subjects {
            let key = schema::name_in_rule(name, subject);
            if self.named_row::<Alert>(namespace, &key)?.is_some() {
                schema::set_named_row::<Alert>(self.overlay, namespace, &key, None);
                rule.firing -= 1;
            }
        }
        self.save_rule(namespace, name, Some(&rule));
        Ok(before - rule.firing)
    }

    /// Deletes the alerts and the notifications whose names start with `prefix`.
    pub fn delete_alerts(&mut self, namespace: &str, prefix: &str) {
        schema::delete_named_rows::<Alert>(self.overlay, namespace, prefix);
        schema::delete_named_rows::<Notification>(self.overlay, namespace, prefix);
    }

    pub fn silence_alert(&mut self, namespace: &str, name: &str, span: Option<Millis>) -> ApplyResult {
        let silenced_until = span.map(|span| self.time.saturating_add(span));
        let rule = AlertRule { silenced_until, ..self.existing_rule(namespace, name)? };
        self.save_rule(namespace, name, Some(&rule));
        Ok(Reply::Done)
    }

    /// Returns the number of alerts that have changed.
    pub fn record_findings(&mut self, namespace: &str, name: &str, findings: &[AlertFinding]) -> ApplyResult<u32> {
        let mut rule = self.existing_rule(namespace, name)?;
        let mut changed = 0;
        let may_announce = !rule.is_silenced(self.time);
        for (subject, summary) in findings {
            let key = schema::name_in_rule(name, subject);
            let (alert, is_resolved) = match (self.named_row::<Alert>(namespace, &key)?, summary.clone()) {
                (None, Some(summary)) if rule.firing < limits::ALERTS_FIRING => {
                    rule.firing += 1;
                    (Alert { subject: subject.clone(), since: self.time, summary, is_announced: may_announce }, false)
                }
                (Some(alert), Some(summary)) if may_announce && !alert.is_announced => {
                    (Alert { summary, is_announced: true, ..alert }, false)
                }
                (Some(alert), None) => {
                    rule.firing -= 1;
                    (alert, true)
                }
                _ => continue,
            };
            changed += 1;
            schema::set_named_row(self.overlay, namespace, &key, (!is_resolved).then_some(&alert));
            if alert.is_announced {
                self.announce_alert(namespace, name, &mut rule, Notification::new(alert, is_resolved, self.time))?;
            }
        }
        if changed > 0 {
            self.save_rule(namespace, name, Some(&rule));
        }
        Ok(changed)
    }

    fn announce_alert(
        &mut self,
        namespace: &str,
        name: &str,
        rule: &mut AlertRule,
        mut notification: Notification,
    ) -> ApplyResult<()> {
        let kind = if notification.is_resolved { OwnEventType::AlertResolved } else { OwnEventType::AlertFiring };
        let data = OwnEventData::Alert(AlertMessage::new((namespace, name), &rule.spec, &notification));
        if self.check_namespace_open(namespace).is_ok() {
            self.announce(namespace, kind, name, None, None, &data);
        }
        let Some(receiver) = &rule.spec.notify else { return Ok(()) };
        if let AlertSubject::Task(task) = &notification.alert.subject
            && (receiver.mail.is_some() || receiver.body.is_some())
            && !notification.is_resolved
        {
            notification.output =
                self.last_failure(&TaskName { namespace: namespace.to_owned(), name: task.clone() })?;
        }
        self.add_notification(namespace, name, rule, &notification);
        Ok(())
    }

    /// Returns the end of the stack trace, or else of the log, of a task's latest run, if that has failed.
    fn last_failure(&self, task: &TaskName) -> ApplyResult<Option<String>> {
        let read = self.read();
        let Some(task) = schema::find_task(&read, task)? else { return Ok(None) };
        let last = task.history.results.last.map(|(run, ..)| run).or(task.one_shot_run.map(|(_, run)| run));
        let run = last.map(|run| schema::finished_run(&read, run)).transpose()?.flatten();
        let Some(run) = run.filter(|run| run.state != RunState::Succeeded) else { return Ok(None) };
        let kind = if run.details.has_stack { RunBlob::Stack } else { RunBlob::OutputTail };
        let text = schema::run_blob(&read, run.id, kind)?;
        let text: Option<String> = text.and_then(|text| campanile_model::json::Text::of(text.as_str()).read().ok());
        Ok(text.map(|text| {
            text[text.ceil_char_boundary(text.len().saturating_sub(limits::OUTPUT_TAIL_BYTES))..].to_owned()
        }))
    }

    fn add_notification(&mut self, namespace: &str, name: &str, rule: &mut AlertRule, notification: &Notification) {
        let key = schema::numbered_name(name, rule.unsent.end);
        schema::set_named_row(self.overlay, namespace, &key, Some(notification));
        rule.unsent.end += 1;
        let first_kept = rule.unsent.end.saturating_sub(limits::NOTIFICATIONS);
        if first_kept > rule.unsent.start && self.level().has(Rule::AlertRecipients) {
            let error = format!("more than {} notifications were waiting", limits::NOTIFICATIONS);
            rule.count_given_up(first_kept - rule.unsent.start, error, self.time);
        }
        self.drop_notifications(namespace, name, rule, first_kept);
    }

    /// Deletes a rule's notifications before the number `next`.
    fn drop_notifications(&mut self, namespace: &str, name: &str, rule: &mut AlertRule, next: u64) {
        while rule.unsent.start < next.min(rule.unsent.end) {
            let key = schema::numbered_name(name, rule.unsent.start);
            schema::set_named_row::<Notification>(self.overlay, namespace, &key, None);
            rule.unsent.start += 1;
        }
        rule.sending.ahead.retain(|_, number| *number > rule.unsent.start);
    }

    /// Records how far the recipients are. A repeated command moves none of them, and so counts nothing again.
    pub fn record_recipients(
        &mut self,
        namespace: &str,
        name: &str,
        next: u64,
        ahead: &BTreeMap<String, u64>,
        given_up: Option<(u64, String)>,
    ) -> ApplyResult<()> {
        let mut rule = self.existing_rule(namespace, name)?;
        if rule.advance(ahead) || (rule.unsent.start < next && next <= rule.unsent.end) {
            if let Some((count, error)) = given_up {
                rule.count_given_up(count, error, self.time);
            }
            self.save_rule(namespace, name, Some(&rule));
        }
        Ok(())
    }

    /// Returns the number of notifications that were removed.
    pub fn record_notified(
        &mut self,
        namespace: &str,
        name: &str,
        next: u64,
        error: Option<String>,
    ) -> ApplyResult<u32> {
        let mut rule = self.existing_rule(namespace, name)?;
        let Some(removed) = next.checked_sub(rule.unsent.start).filter(|_| next <= rule.unsent.end) else {
            return Ok(0);
        };
        self.drop_notifications(namespace, name, &mut rule, next);
        rule.sending.error = error;
        self.save_rule(namespace, name, Some(&rule));
        Ok(removed as u32)
    }
}
