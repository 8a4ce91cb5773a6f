//! The `alert` command: rules, their alerts and their silences.

use campanile_client::Client;
use campanile_model::api::AlertRuleView;
use campanile_model::{AlertCondition, AlertFormat, AlertMail, AlertReceiver, AlertSpec, Json, Millis, OAuth2, Rate};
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
    /// Send a test notification to a rule's receiver
    Test {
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
    /// When an alert fires: consecutive_failures=N, failure_rate=RATIO, missed, anomaly, problems, unsettled, or a span
    /// for not_started_within, not_finished_within, no_success_for, queue_age, lateness, node_down, unfired_events,
    /// source_faults, hook_refusals, approval_waiting or worker_lost
    #[arg(long, value_name = "CONDITION[=VALUE]", value_parser = condition)]
    when: AlertCondition,
    /// Fire only after the condition has held this long
    #[arg(long = "for", value_name = "SPAN")]
    holds_for: Option<Millis>,
    /// Watch only this task
    #[arg(long, value_name = "NAME")]
    task: Option<String>,
    /// Watch only tasks with this label; repeatable
    #[arg(long = "match", value_name = "KEY=VALUE", value_parser = words::pair)]
    selector: Vec<(String, String)>,
    /// Watch only this queue, or its tasks
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Send notifications to this URL, to the URL in {{ secrets.NAME }}, or by mail through smtp://HOST:PORT
    #[arg(long, value_name = "URL")]
    notify: Option<String>,
    /// Format of the notifications
    #[arg(long, requires = "notify", default_value = "json", value_parser = words::<AlertFormat>(&["json", "slack", "dingtalk", "alertmanager"]))]
    format: AlertFormat,
    /// Post this JSON instead of the format's body; its strings may have placeholders such as {{ summary }}
    #[arg(long, value_name = "JSON", requires = "notify")]
    body: Option<Json>,
    /// Collect notifications for this long, and send them as one message
    #[arg(long, value_name = "SPAN", requires = "notify")]
    group: Option<Millis>,
    /// Send messages at most this fast, such as 10/m
    #[arg(long, value_name = "RATE", requires = "notify")]
    rate: Option<Rate>,
    /// Mail the notifications to this address; repeatable
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', requires_all = ["notify", "mail_from"], help_heading = "Mail")]
    mail_to: Vec<String>,
    /// Sender of the mail
    #[arg(long, value_name = "ADDRESS", requires = "mail_to", help_heading = "Mail")]
    mail_from: Option<String>,
    /// Log in to the mail server as this user
    #[arg(long, value_name = "NAME", requires_all = ["mail_to", "mail_secret"], help_heading = "Mail")]
    mail_user: Option<String>,
    /// Name of the secret with the user's password, or with the OAuth2 client secret
    #[arg(long, value_name = "NAME", requires = "mail_user", help_heading = "Mail")]
    mail_secret: Option<String>,
    /// Log in with an OAuth2 token from this URL instead of a password
    #[arg(long, value_name = "URL", requires_all = ["mail_user", "mail_client_id"], help_heading = "Mail")]
    mail_token_url: Option<String>,
    /// OAuth2 client id
    #[arg(long, value_name = "ID", requires = "mail_token_url", help_heading = "Mail")]
    mail_client_id: Option<String>,
    /// OAuth2 scopes, separated by spaces
    #[arg(long, value_name = "SCOPES", requires = "mail_token_url", help_heading = "Mail")]
    mail_scope: Option<String>,
    /// Greet the mail server with this name instead of the sender's domain
    #[arg(long, value_name = "NAME", requires = "mail_to", help_heading = "Mail")]
    mail_ehlo: Option<String>,
    /// Send the mail without TLS
    #[arg(long, requires = "mail_to", help_heading = "Mail")]
    mail_plaintext: bool,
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
    serde_json::from_value(json!({ name: value })).map_err(|error| match error.to_string() {
        why if why.starts_with("invalid type") && !text.contains('=') => format!("give a value, as {text}=VALUE"),
        why => campanile_server::humanize(&why),
    })
}

impl Put {
    fn spec(self) -> AlertSpec {
        let mut spec = AlertSpec::new(self.when);
        spec.holds_for = self.holds_for;
        spec.selector.task = self.task;
        spec.selector.queue = self.queue;
        spec.selector.labels.extend(self.selector);
        spec.labels.extend(self.label);
        spec.notify = self.notify.map(|url| {
            let mut receiver = AlertReceiver::new(url, self.format);
            receiver.body = self.body;
            receiver.group = self.group;
            receiver.rate = self.rate;
            receiver.mail = self.mail_from.map(|from| {
                let mut mail = AlertMail::default();
                mail.from = from;
                mail.to = self.mail_to;
                mail.username = self.mail_user;
                mail.password = self.mail_secret.map(|name| format!("{{{{ secrets.{name} }}}}"));
                if let Some((url, id)) = self.mail_token_url.zip(self.mail_client_id) {
                    let mut oauth2 = OAuth2::new(url, id, mail.password.take().unwrap_or_default());
                    oauth2.scope = self.mail_scope;
                    mail.oauth2 = Some(Box::new(oauth2));
                }
                mail.ehlo = self.mail_ehlo;
                mail.plaintext = self.mail_plaintext;
                mail
            });
            receiver
        });
        spec
    }
}

impl Alert {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Put(put) => output.written("alert rule", &client.put_alert(&put.name.clone(), &put.spec()).await?),
            Self::Test { name } => {
                let test = client.test_alert(&name).await?;
                output.warnings(&test.warnings);
                if let Some(error) = &test.error {
                    return Err(Failure::failed(format!("the test notification was not delivered: {error}")));
                }
                output.print(&test, |_| format!("delivered a test notification of alert rule {name}"))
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
    let unsent = rule
        .error
        .as_ref()
        .map(|_| if rule.unsent > 0 { format!("{} unsent", rule.unsent) } else { "error".to_owned() });
    [firing].into_iter().chain(silence).chain(unsent).collect::<Vec<_>>().join(", ")
}

fn when(spec: &AlertSpec) -> String {
    let value = json!(spec.when)[spec.when.name()].take();
    let span = spec.holds_for.map(|span| format!(" for {span}")).unwrap_or_default();
    format!("{}={}{span}", spec.when.name(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn watched(AlertSpec { selector, .. }: &AlertSpec) -> String {
    let named = [("task", &selector.task), ("queue", &selector.queue)];
    let named = named.into_iter().filter_map(|(kind, name)| Some(format!("{kind} {}", name.as_ref()?)));
    let parts: Vec<String> = named.chain((!selector.labels.is_empty()).then(|| pairs(&selector.labels, "="))).collect();
    if parts.is_empty() { "all".to_owned() } else { parts.join(", ") }
}

fn describe(rule: &AlertRuleView) -> String {
    let receiver = rule.spec.notify.as_ref().map(|to| {
        let how =
            to.mail.as_ref().map_or_else(|| json_name(to.format), |mail| format!("mail to {}", mail.to.join(", ")));
        format!("{} ({how})", to.url)
    });
    let mut rows = vec![
        ("name", rule.name.clone()),
        ("state", state(rule)),
        ("when", when(&rule.spec)),
        ("match", watched(&rule.spec)),
        ("notify", or_dash(receiver)),
    ];
    rows.extend(rule.error.clone().map(|error| ("error", error)));
    if let Some(lost) = &rule.given_up {
        rows.push(("given up", format!("{}, the latest at {}: {}", lost.count, lost.at, lost.error)));
    }
    let alerts = rule.alerts.iter().map(|alert| {
        let subject = alert.task.clone().or(alert.queue.clone()).or(alert.node.map(|node| format!("node {node}")));
        let subject =
            subject.or(alert.source.clone()).or(alert.hook.clone()).or(alert.problem.clone()).or(alert.worker.clone());
        vec![or_dash(subject), alert.since.to_string(), alert.summary.clone()]
    });
    let alerts = (rule.firing > 0).then(|| format!("\n{}", table(&["FIRING", "SINCE", "WHY"], alerts)));
    key_values(rows) + &alerts.unwrap_or_default()
}
