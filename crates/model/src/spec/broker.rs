//! Message brokers, the sources that read events from them, and the target that publishes to them.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::secrets;
use crate::internal::codec::extended_layout;
use crate::{Code, DEFAULT_NAMESPACE, EventFormat, Labels, Rejection, Timestamp};

/// How the nodes reach a message broker. Credentials are references to secrets: `{"secret": "NAME"}`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BrokerSpec {
    pub kind: BrokerKind,
    /// `nats://`, `amqp://`, `mqtt://` or `kafka://`, and a host. For TLS: `tls://`, `amqps://`, `mqtts://` or
    /// `kafkas://`. NATS, Kafka and AMQP take several hosts, separated by commas.
    pub url: String,
    /// The namespaces that may use the broker, or `*` for all. Default: `default`.
    #[serde(default = "default_namespaces")]
    pub namespaces: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "secrets::text")]
    pub password: Option<String>,
    /// For NATS: a token, an NKey seed, or the contents of a credentials file.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "secrets::text")]
    pub token: Option<String>,
    /// For Kafka: how the password is checked. Default: `plain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sasl: Option<SaslMechanism>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<BrokerTls>,
    /// The namespace that has the secrets. Default: `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets_from: Option<String>,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

fn default_namespaces() -> Vec<String> {
    vec![DEFAULT_NAMESPACE.to_owned()]
}

impl BrokerSpec {
    /// Creates a broker without credentials, for the default namespace.
    pub fn new(kind: BrokerKind, url: impl Into<String>) -> Self {
        Self {
            kind,
            url: url.into(),
            namespaces: default_namespaces(),
            username: None,
            password: None,
            token: None,
            sasl: None,
            tls: None,
            secrets_from: None,
            labels: Labels::new(),
        }
    }

    /// Returns the broker that is stored under `name`, if it exists and the namespace may use it.
    #[doc(hidden)]
    pub fn usable(stored: Option<Self>, name: &str, namespace: &str) -> Result<Self, Rejection> {
        let missing = || Rejection::new(Code::BrokerNotFound, format!("there is no broker {name:?}"));
        let broker = stored.ok_or_else(missing)?;
        if broker.namespaces.iter().any(|allowed| allowed == namespace || allowed == "*") {
            return Ok(broker);
        }
        let message = format!("namespace {namespace:?} may not use broker {name:?}: it is not among its `namespaces`");
        Err(Rejection::new(Code::Forbidden, message))
    }

    /// Returns the fields that refer to secrets, each with its path.
    #[doc(hidden)]
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut String)> {
        let key = self.tls.as_mut().and_then(|tls| tls.key.as_mut());
        let fields = [("password", self.password.as_mut()), ("token", self.token.as_mut()), ("tls.key", key)];
        fields.into_iter().filter_map(|(path, text)| Some((path, text?)))
    }

    /// Parses the URL. An error does not quote it, because it may contain a password.
    #[doc(hidden)]
    pub fn address(&self) -> Result<BrokerAddress, String> {
        let ([plain, secure], ports) = self.kind.schemes();
        let wrong_scheme =
            || format!("the URL of a {} broker starts with {plain}:// or {secure}://", self.kind.as_str());
        let (scheme, rest) = self.url.split_once("://").ok_or_else(wrong_scheme)?;
        if scheme != plain && scheme != secure {
            return Err(wrong_scheme());
        }
        if rest.contains('@') {
            return Err("the URL must not contain credentials; set username, and password to a secret".to_owned());
        }
        let rest = rest.replace(&format!(",{scheme}://"), ",");
        let (hosts, path) = rest.split_once('/').unwrap_or((&rest, ""));
        let is_tls = scheme == secure || self.tls.is_some();
        let parse = |host: &str| {
            let authority: http::uri::Authority = host.parse().ok()?;
            let has_port = authority.host().len() < host.len();
            let port = if has_port { authority.port_u16()? } else { ports[usize::from(is_tls)] };
            (!authority.host().is_empty()).then(|| (authority.host().to_ascii_lowercase(), port))
        };
        let hosts: Vec<_> = hosts.split(',').map(parse).collect::<Option<_>>().ok_or("the URL has an invalid host")?;
        if hosts.len() > 1 && self.kind == BrokerKind::Mqtt {
            return Err(format!("the URL of a {} broker has one host", self.kind.as_str()));
        }
        if path.contains(['?', '#']) || (!path.is_empty() && self.kind != BrokerKind::Amqp) {
            return Err("the URL must end after its port, or for amqp after its virtual host".to_owned());
        }
        Ok(BrokerAddress { hosts, is_tls, path: path.to_owned() })
    }
}

/// The parts of a broker's URL.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerAddress {
    /// Hosts and ports. An IPv6 address keeps its brackets.
    pub hosts: Vec<(String, u16)>,
    pub is_tls: bool,
    /// What follows the first slash, still percent-encoded.
    pub path: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BrokerKind {
    /// NATS with JetStream.
    Nats,
    Kafka,
    /// AMQP 0-9-1, as RabbitMQ speaks it.
    Amqp,
    /// MQTT 5.
    Mqtt,
}

impl BrokerKind {
    pub const ALL: [Self; 4] = [Self::Nats, Self::Kafka, Self::Amqp, Self::Mqtt];

    /// What [`Self::of_url`] needs of a URL.
    #[doc(hidden)]
    pub const URL_HINT: &str = "a broker's URL starts with nats://, amqp://, mqtt:// or kafka://, or for TLS with tls://, amqps://, mqtts:// or kafkas://";

    /// Returns the kind that a URL's scheme stands for.
    pub fn of_url(url: &str) -> Option<Self> {
        let (scheme, _) = url.split_once("://")?;
        Self::ALL.into_iter().find(|kind| kind.schemes().0.contains(&scheme))
    }

    pub fn as_str(self) -> &'static str {
        self.schemes().0[0]
    }

    /// Returns the schemes of URLs and the default ports, without TLS and with it.
    fn schemes(self) -> ([&'static str; 2], [u16; 2]) {
        match self {
            Self::Nats => (["nats", "tls"], [4222, 4222]),
            Self::Kafka => (["kafka", "kafkas"], [9092, 9093]),
            Self::Amqp => (["amqp", "amqps"], [5672, 5671]),
            Self::Mqtt => (["mqtt", "mqtts"], [1883, 8883]),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum SaslMechanism {
    #[serde(rename = "plain")]
    Plain,
    #[serde(rename = "scram-sha-256")]
    ScramSha256,
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
}

/// Switches TLS on for a broker, and sets its certificates. All are in PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct BrokerTls {
    /// The authorities that sign the broker's certificate. Default: the public ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The certificate that the nodes present.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// The private key of `certificate`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "secrets::text")]
    pub key: Option<String>,
}

/// A subscription that reads events from a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SourceSpec {
    pub broker: String,
    /// A NATS subject, a Kafka topic, an AMQP queue or an MQTT topic filter.
    pub topic: String,
    #[serde(default)]
    pub start: SourceStart,
    /// The type of the events that are made from messages that are not CloudEvents. Without it, those are rejected.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The media type of messages that declare none, such as `text/plain`. Default: JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// A paused source reads nothing, and keeps its position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// For NATS: the stream to read. A mirror needs it, and so does a subject that several streams store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
}

extended_layout! { SourceSpec, [broker, topic, start, kind, content_type, paused, labels], [stream] }

impl SourceSpec {
    pub fn new(broker: impl Into<String>, topic: impl Into<String>) -> Self {
        let broker = broker.into();
        let topic = topic.into();
        Self {
            broker,
            topic,
            start: SourceStart::default(),
            kind: None,
            content_type: None,
            paused: false,
            labels: Labels::new(),
            stream: None,
        }
    }

    /// Returns the definition without what does not affect reading.
    #[doc(hidden)]
    #[must_use]
    pub fn without_labels(&self) -> Self {
        Self { labels: Labels::new(), ..self.clone() }
    }

    /// Returns whether a source keeps its position when it changes to `next`, whose broker is of this kind.
    #[doc(hidden)]
    pub fn continues_as(&self, next: &Self, kind: BrokerKind) -> bool {
        self.broker == next.broker
            && match kind {
                BrokerKind::Nats => subjects_overlap(&self.topic, &next.topic),
                BrokerKind::Mqtt => true,
                BrokerKind::Kafka | BrokerKind::Amqp => self.topic == next.topic,
            }
    }
}

/// Returns whether some subject of NATS matches both patterns.
fn subjects_overlap(first: &str, second: &str) -> bool {
    let mut first = first.split('.');
    let mut second = second.split('.');
    loop {
        match (first.next(), second.next()) {
            (None, None) | (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
            (Some(first), Some(second)) if first == second || first == "*" || second == "*" => {}
            _ => return false,
        }
    }
}

/// Where a source is to go on reading. Exactly one of `to`, `next` and `time` is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SourceSeek {
    /// At the oldest message, or after the newest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<SourceStart>,
    /// At the message with this offset or sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// At the first message that the broker stored at this time or later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
    /// For Kafka: only this partition. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
}

/// Where a new source begins in a stream of NATS or RabbitMQ, or in a Kafka topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SourceStart {
    /// At the oldest message that the broker has.
    #[default]
    Earliest,
    /// After the newest message at the time of the first connection.
    Latest,
}

/// Publishes a run's payload to a broker, at least once. The message's id is the occurrence id and the cluster's tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PublishTarget {
    pub broker: String,
    /// A NATS subject, a Kafka or MQTT topic, or an AMQP routing key.
    pub topic: String,
    /// For AMQP. Default: the default exchange, which routes to the queue that `topic` names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub format: EventFormat,
    /// Fills placeholders such as `{{ payload.region }}` into the topic.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub templates: bool,
}

extended_layout! { PublishTarget, [broker, topic, exchange, format], [templates] }

impl PublishTarget {
    pub fn new(broker: impl Into<String>, topic: impl Into<String>) -> Self {
        Self {
            broker: broker.into(),
            topic: topic.into(),
            exchange: None,
            format: EventFormat::default(),
            templates: false,
        }
    }
}
