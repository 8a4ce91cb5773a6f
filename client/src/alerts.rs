//! Client methods for alert rules.

use std::time::Duration;

use campanile_model::api::{AlertRuleView, AlertTest, Page, Silence, Written};
use campanile_model::{AlertSpec, Millis};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// A node waits half a minute for a mail server.
const TEST_TIMEOUT: Duration = Duration::from_secs(40);

impl Client {
    fn alert_path(&self, name: &str, rest: &'static str) -> String {
        self.namespace_path().literal("/alerts").segment(name).literal(rest).finish()
    }

    /// Returns all alert rules of the namespace by name, each with its first alerts.
    pub async fn list_alerts(&self) -> Result<Vec<AlertRuleView>> {
        Ok(self.send(Call::get(self.namespace_path().literal("/alerts").finish())).await?.json::<Page<_>>()?.items)
    }

    /// Returns an alert rule with all its alerts that are firing.
    pub async fn get_alert(&self, name: &str) -> Result<AlertRuleView> {
        self.send(Call::get(self.alert_path(name, ""))).await?.json()
    }

    /// Creates or replaces an alert rule.
    pub async fn put_alert(&self, name: &str, spec: &AlertSpec) -> Result<Written> {
        self.send(Call::new(Method::PUT, self.alert_path(name, ""), Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Deletes an alert rule with its alerts.
    pub async fn delete_alert(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, self.alert_path(name, ""), Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Silences an alert rule for a span from now.
    pub async fn silence_alert(&self, name: &str, span: Millis) -> Result<AlertRuleView> {
        let call = Call::new(Method::POST, self.alert_path(name, "/silence"), Idempotency::NonIdempotent);
        self.send(call.json(&Silence::new(span))?).await?.json()
    }

    /// Sends a test notification to the receiver of an alert rule.
    pub async fn test_alert(&self, name: &str) -> Result<AlertTest> {
        let call = Call::new(Method::POST, self.alert_path(name, "/test"), Idempotency::NonIdempotent);
        self.send(call.min_timeout(TEST_TIMEOUT)).await?.json()
    }

    /// Ends the silence of an alert rule.
    pub async fn unsilence_alert(&self, name: &str) -> Result<AlertRuleView> {
        self.send(Call::new(Method::DELETE, self.alert_path(name, "/silence"), Idempotency::NonIdempotent))
            .await?
            .json()
    }
}
