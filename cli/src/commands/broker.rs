//! The `broker` command: the message brokers that sources read from and tasks publish to.

use campanile_client::Client;
use campanile_model::api::BrokerView;
use campanile_model::{BrokerKind, BrokerSpec, BrokerTls, SaslMechanism};
use clap::{Args, Subcommand};

use super::failure::Failure;
use super::output::{Output, json_name, key_values, pairs, table};
use super::words::{self, words};
use campanile_definitions::documents;

#[derive(Debug, Subcommand)]
pub enum Broker {
    /// Create a broker, or replace all of it
    #[command(visible_alias = "set", aliases = ["create", "add"])]
    Put(Box<Put>),
    /// Show a broker
    #[command(visible_alias = "show")]
    Get {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List brokers
    List,
    /// Delete a broker that no source reads from
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Put {
    #[arg(value_name = "NAME")]
    name: String,
    /// nats://, amqp://, mqtt:// or kafka://, and a host; for TLS, tls://, amqps://, mqtts:// or kafkas://
    #[arg(long)]
    url: String,
    /// Kind of the broker [default: that of the URL]
    #[arg(long, value_parser = words::<BrokerKind>(&["nats", "kafka", "amqp", "mqtt"]))]
    kind: Option<BrokerKind>,
    /// Namespaces that may use the broker, or * for all [default: default]
    #[arg(long, value_name = "NAMESPACE,...", value_delimiter = ',')]
    allow: Vec<String>,
    /// User name
    #[arg(long, value_name = "NAME", requires = "password_secret")]
    username: Option<String>,
    /// Name of the secret that holds the password
    #[arg(long, value_name = "NAME", requires = "username")]
    password_secret: Option<String>,
    /// For NATS: name of the secret that holds a token, an NKey seed or a credentials file
    #[arg(long, value_name = "NAME")]
    token_secret: Option<String>,
    /// For Kafka: how the password is checked [default: plain]
    #[arg(long, value_name = "MECHANISM", value_parser = words::<SaslMechanism>(&["plain", "scram-sha-256", "scram-sha-512"]))]
    sasl: Option<SaslMechanism>,
    /// PEM file of the authorities that sign the broker's certificate [default: the public ones]
    #[arg(long, value_name = "FILE")]
    broker_ca: Option<String>,
    /// PEM file of the certificate that the nodes present to the broker
    #[arg(long, value_name = "FILE", requires = "key_secret")]
    node_certificate: Option<String>,
    /// Name of the secret that holds the key of that certificate
    #[arg(long, value_name = "NAME", requires = "node_certificate")]
    key_secret: Option<String>,
    /// Namespace that has the secrets [default: default]
    #[arg(long, value_name = "NAMESPACE")]
    secrets_from: Option<String>,
    /// Label the broker; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
}

impl Broker {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Put(put) => output.written("broker", &client.put_broker(&put.name.clone(), &put.spec()?).await?),
            Self::Get { name } => output.print(&client.get_broker(&name).await?, describe),
            Self::List => output.print(client.list_brokers().await?.as_slice(), |brokers| {
                let row = |BrokerView { name, spec, .. }: &BrokerView| {
                    vec![name.clone(), json_name(spec.kind), spec.url.clone(), spec.namespaces.join(",")]
                };
                table(&["NAME", "KIND", "URL", "NAMESPACES"], brokers.iter().map(row))
            }),
            Self::Delete { name } => {
                client.delete_broker(&name).await?;
                output.note(&format!("deleted broker {name}"));
                Ok(())
            }
        }
    }
}

impl Put {
    fn spec(self) -> Result<BrokerSpec, Failure> {
        let kind = self.kind.or(BrokerKind::of_url(&self.url)).ok_or_else(|| Failure::usage(BrokerKind::URL_HINT))?;
        let mut spec = BrokerSpec::new(kind, self.url);
        if !self.allow.is_empty() {
            spec.namespaces = self.allow;
        }
        let reference = |name: Option<String>| name.map(|name| format!("{{{{ secrets.{name} }}}}"));
        let read = |file: Option<String>| file.map(|file| documents::read_text(&file)).transpose();
        let mut tls = BrokerTls::default();
        tls.ca = read(self.broker_ca)?;
        tls.certificate = read(self.node_certificate)?;
        tls.key = reference(self.key_secret);
        spec.tls = Some(tls).filter(|tls| *tls != BrokerTls::default());
        spec.username = self.username;
        spec.password = reference(self.password_secret);
        spec.token = reference(self.token_secret);
        spec.sasl = self.sasl;
        spec.secrets_from = self.secrets_from;
        spec.labels.extend(self.label);
        Ok(spec)
    }
}

fn describe(BrokerView { name, spec, .. }: &BrokerView) -> String {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let tls = spec.tls.clone().unwrap_or_default();
    let is_tls = spec.address().is_ok_and(|address| address.is_tls);
    let own_authority = if tls.ca.is_some() { ", with its own authority" } else { "" };
    key_values(vec![
        ("name", name.clone()),
        ("kind", json_name(spec.kind)),
        ("url", spec.url.clone()),
        ("namespaces", spec.namespaces.join(", ")),
        ("username", text(&spec.username)),
        ("password", text(&spec.password)),
        ("token", text(&spec.token)),
        ("sasl", spec.sasl.map(json_name).unwrap_or_default()),
        ("tls", if is_tls { format!("on{own_authority}") } else { "off".into() }),
        ("certificate's key", text(&tls.key)),
        ("secrets from", text(&spec.secrets_from)),
        ("labels", pairs(&spec.labels, "=")),
    ])
}
