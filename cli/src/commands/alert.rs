//! The `alert` command: rules, their alerts and their silences.

use campanile_client::Client;
use campanile_model::api::AlertRuleView;
use campanile_model::{AlertCondition, AlertFormat, AlertReceiver, AlertSpec, Millis};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::failure::Failure;
use super::output::{Output, json_name, key_values, or_dash, pairs, table};
use super::words::{self, words};

#[derive(Debug, Subcommand)]
pub enum Alert {
    /// Create a rule, or replace all of it
    #[command(visible_alias = "set", alias = "create")]
    Put(Box<Put>),
    /// Show a rule and its alerts
    #[command(visible_alias = "show")]
    Get {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List the rules, and how many of their alerts are firing
    List,
    /// Delete a rule
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Hold back a rule's notifications and events for a while
    Silence {
        #[arg(value_name = "NAME")]
        name: String,
        /// How long from now
        #[arg(long = "for", value_name = "SPAN", default_value = "1h")]
        span: Millis,
    },
    /// End the silence of a rule
    Unsilence {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Put {
    #[arg(value_name = "NAME")]
    name: String,
    /// When an alert fires: consecutive_failures=N, failure_rate=RATIO, missed, anomaly, or a span for
    /// not_started_within, not_finished_within, no_success_for, queue_age, lateness or node_down
    #[arg(long, value_name = "CONDITION[=VALUE]", value_parser = condition)]
    when: AlertCondition,
    /// Watch only this task
    #[arg(long, value_name = "NAME")]
    task: Option<String>,
    /// Watch only tasks with this label; repeatable
    #[arg(long = "match", value_name = "KEY=VALUE", value_parser = words::pair)]
    selector: Vec<(String, String)>,
    /// Watch only this queue, or its tasks
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Post notifications to this URL
    #[arg(long, value_name = "URL")]
    notify: Option<String>,
    /// Format of the notifications
    #[arg(long, requires = "notify", default_value = "json", value_parser = words::<AlertFormat>(&["json", "slack", "dingtalk", "alertmanager"]))]
    format: AlertFormat,
    /// Label the rule and its notifications; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
}

/// Parses `NAME=VALUE`. A value is JSON, or else a string.
fn condition(text: &str) -> Result<AlertCondition, String> {
    let (name, value) = text.split_once('=').unwrap_or((text, "true"));
    let name = name.replace('-', "_");
    let value = match (name.as_str(), serde_json::from_str(value).unwrap_or_else(|_| Value::from(value))) {
        ("failure_rate", ratio @ Value::Number(_)) => json!({ "ratio": ratio }),
        ("anomaly", deviations @ Value::Number(_)) => json!({ "deviations": deviations }),
        ("anomaly", Value::Bool(true)) => json!({}),
        (_, value) => value,
    };
    serde_json::from_value(json!({ name: value })).map_err(|error| campanile_server::humanize(&error.to_string()))
}

impl Alert {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Put(put) => {
                let Put { name, when, task, selector, queue, notify, format, label } = *put;
                let mut spec = AlertSpec::new(when);
                (spec.selector.task, spec.selector.queue) = (task, queue);
                spec.selector.labels.extend(selector);
                spec.notify = notify.map(|url| AlertReceiver::new(url, format));
                spec.labels.extend(label);
                output.written("alert rule", &client.put_alert(&name, &spec).await?)
            }
            Self::Get { name } => output.print(&client.get_alert(&name).await?, describe),
            Self::List => output.print(client.list_alerts().await?.as_slice(), |rules| {
                let row =
                    |rule: &AlertRuleView| vec![rule.name.clone(), state(rule), when(&rule.spec), watched(&rule.spec)];
                table(&["NAME", "STATE", "WHEN", "MATCH"], rules.iter().map(row))
            }),
            Self::Delete { name } => {
                client.delete_alert(&name).await?;
                output.note(&format!("deleted alert rule {name}"));
                Ok(())
            }
            Self::Silence { name, span } => output.print(&client.silence_alert(&name, span).await?, describe),
            Self::Unsilence { name } => output.print(&client.unsilence_alert(&name).await?, describe),
        }
    }
}

fn state(rule: &AlertRuleView) -> String {
    let firing = if rule.firing == 0 { "ok".to_owned() } else { format!("{} firing", rule.firing) };
    let silence = rule.silenced_until.map(|until| format!("silenced until {until}"));
    let unsent = rule.error.as_ref().map(|_| format!("{} unsent", rule.unsent));
    [firing].into_iter().chain(silence).chain(unsent).collect::<Vec<_>>().join(", ")
}

fn when(spec: &AlertSpec) -> String {
    let value = json!(spec.when)[spec.when.name()].take();
    format!("{}={}", spec.when.name(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn watched(AlertSpec { selector, .. }: &AlertSpec) -> String {
    let named = [("task", &selector.task), ("queue", &selector.queue)];
    let named = named.into_iter().filter_map(|(kind, name)| Some(format!("{kind} {}", name.as_ref()?)));
    let parts: Vec<String> = named.chain((!selector.labels.is_empty()).then(|| pairs(&selector.labels, "="))).collect();
    if parts.is_empty() { "all".to_owned() } else { parts.join(", ") }
}

fn describe(rule: &AlertRuleView) -> String {
    let receiver = rule.spec.notify.as_ref().map(|to| format!("{} ({})", to.url, json_name(to.format)));
    let mut rows = vec![
        ("name", rule.name.clone()),
        ("state", state(rule)),
        ("when", when(&rule.spec)),
        ("match", watched(&rule.spec)),
        ("notify", or_dash(receiver)),
    ];
    rows.extend(rule.error.clone().map(|error| ("error", error)));
    let alerts = rule.alerts.iter().map(|alert| {
        let subject = alert.task.clone().or(alert.queue.clone()).or(alert.node.map(|node| format!("node {node}")));
        vec![or_dash(subject), alert.since.to_string(), alert.summary.clone()]
    });
    let alerts = (rule.firing > 0).then(|| format!("\n{}", table(&["FIRING", "SINCE", "WHY"], alerts)));
    key_values(rows) + &alerts.unwrap_or_default()
}
