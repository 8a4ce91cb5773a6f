//! Kafka: connections and publishing. librdkafka's calls block, so they run on blocking threads.

mod identity;
mod native;
mod reader;
mod topic;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SaslMechanism};
use campanile_seam::broker::{Call, Message, Publisher};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, ClientContext};
use tokio::task::spawn_blocking;

use crate::support::{CLIENT_NAME, ID_HEADER, PREFETCH, cannot};
pub use reader::subscribe;

/// Below the node's own timeout, so that errors name their causes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the environment tells OpenSSL where the root certificates are.
fn environment_names_roots() -> bool {
    ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os).any(|path| !path.is_empty())
}

fn settings(broker: &BrokerSpec) -> Result<ClientConfig, String> {
    let address = broker.address()?;
    let servers: Vec<String> = address.hosts.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers.join(",")).set("client.id", CLIENT_NAME);
    config.set("allow.auto.create.topics", "false").set("topic.metadata.propagation.max.ms", "2000");
    config.set("enable.metrics.push", "false").set("reconnect.backoff.max.ms", "1000");
    let protocol = if address.is_tls { "ssl" } else { "plaintext" };
    config.set("security.protocol", protocol).set_log_level(RDKafkaLogLevel::Info);
    if let Some((user, password)) = broker.username.as_ref().zip(broker.password.as_ref()) {
        let mechanism = match broker.sasl {
            Some(SaslMechanism::ScramSha256) => "SCRAM-SHA-256",
            Some(SaslMechanism::ScramSha512) => "SCRAM-SHA-512",
            _ => "PLAIN",
        };
        config.set("security.protocol", format!("sasl_{protocol}")).set("sasl.mechanism", mechanism);
        config.set("sasl.username", user).set("sasl.password", password);
    }
    let tls = broker.tls.clone().unwrap_or_default();
    if tls.ca.is_none() && !environment_names_roots() {
        // OpenSSL's own default is a path of the distribution that built it.
        config.set("ssl.ca.location", "probe");
    }
    for (name, pem) in [("ssl.ca.pem", tls.ca), ("ssl.certificate.pem", tls.certificate), ("ssl.key.pem", tls.key)] {
        config.extend(pem.map(|pem| (name.to_owned(), pem)));
    }
    Ok(config)
}

/// Keeps the reason of the last failed connection. Requests only say that they timed out.
#[derive(Default)]
struct LastFailure(Mutex<Option<String>>);

impl ClientContext for LastFailure {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            *self.0.lock().expect("no holder panics") = Some(reason.to_owned());
        }
    }
}

impl ConsumerContext for LastFailure {}

type Client = BaseConsumer<LastFailure>;

fn open(broker: &BrokerSpec, overrides: &[(&str, &str)]) -> Result<Client, String> {
    let mut config = settings(broker)?;
    // librdkafka assigns partitions only if a group is named. The group is never joined.
    config.set("group.id", CLIENT_NAME).set("enable.auto.commit", "false").set("auto.offset.reset", "error");
    config.set("isolation.level", "read_committed").set("fetch.wait.max.ms", "250");
    config.set("queued.max.messages.kbytes", "8192").set("fetch.queue.backoff.ms", "20");
    for (name, value) in overrides {
        config.set(*name, *value);
    }
    config.create_with_context(LastFailure::default()).map_err(refused_settings)
}

/// The library's own message repeats the refused value, which can be a secret.
fn refused_settings(error: KafkaError) -> String {
    match error {
        KafkaError::ClientConfig(_, _, name, _) => format!("the Kafka client refuses the value of {name}"),
        other => cannot("start the Kafka client")(other),
    }
}

/// Describes a failed request. It discards the client's queued records, so the client cannot read afterwards.
fn explain(broker: &BrokerSpec, client: &Client, error: impl ToString) -> String {
    (0..PREFETCH).take_while(|_| client.poll(Duration::from_millis(10)).is_some()).for_each(drop);
    let reason = client.context().0.lock().expect("no holder panics").take();
    let Ok(address) = broker.address() else { return format!("cannot connect: {}", error.to_string()) };
    let hosts: Vec<String> = address.hosts.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    // A broker only closes the connection if the client lacks either.
    let advice = match (address.is_tls, broker.username.is_some()) {
        (false, false) => "; a port with TLS needs kafkas://, and one with SASL needs --username",
        (false, true) => "; a port with TLS needs kafkas://",
        (true, false) => "; a port with SASL needs --username",
        (true, true) => "",
    };
    format!("cannot connect to {}: {}{advice}", hosts.join(", "), reason.unwrap_or_else(|| error.to_string()))
}

async fn blocking<T: Send + 'static>(call: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    spawn_blocking(call).await.map_err(cannot("call the Kafka client"))?
}

/// Shares a client with blocking threads, and closes it on such a thread, because closing waits for the broker.
struct Shared<T: Send + Sync + 'static>(Option<Arc<T>>);

impl<T: Send + Sync> Shared<T> {
    fn get(&self) -> Arc<T> {
        self.0.clone().expect("only drop takes the client")
    }
}

impl<T: Send + Sync> Drop for Shared<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(client));
        }
    }
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    blocking(move || {
        // A producer hides why it cannot connect until its messages time out, so a consumer tries first.
        let probe = open(&broker, &[])?;
        let cluster = probe.client().fetch_cluster_id(REQUEST_TIMEOUT);
        cluster.ok_or_else(|| explain(&broker, &probe, KafkaError::Global(RDKafkaErrorCode::OperationTimedOut)))?;
        let mut config = settings(&broker)?;
        config.set("enable.idempotence", "true").set("message.timeout.ms", "20000").set("linger.ms", "1");
        let producer = config.create_with_context(LastFailure::default()).map_err(refused_settings)?;
        Ok(Arc::new(KafkaPublisher(Shared(Some(Arc::new(producer))))) as _)
    })
    .await
}

struct KafkaPublisher(Shared<FutureProducer<LastFailure>>);

impl Publisher for KafkaPublisher {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            let own = [(ID_HEADER, &message.id), ("content-type", &message.content_type)];
            let own = own.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
            let headers = own.chain(message.headers.iter().map(|(name, value)| (name.as_str(), value)));
            let headers =
                headers.fold(OwnedHeaders::new(), |all, (key, value)| all.insert(Header { key, value: Some(value) }));
            let key = message.id.as_deref().unwrap_or_default();
            let record = FutureRecord::to(&message.topic).key(key).payload(&message.body).headers(headers);
            let producer = self.0.get();
            producer.send(record, REQUEST_TIMEOUT).await.map(drop).map_err(|(error, _)| {
                match error.rdkafka_error_code() {
                    Some(
                        RDKafkaErrorCode::UnknownTopicOrPartition
                        | RDKafkaErrorCode::UnknownTopic
                        | RDKafkaErrorCode::UnknownPartition,
                    ) => {
                        format!("there is no topic {:?}", message.topic)
                    }
                    _ => cannot("send")(error),
                }
            })
        })
    }

    fn is_closed(&self) -> bool {
        rdkafka::producer::Producer::client(&*self.0.get()).fatal_error().is_some()
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::BrokerKind;

    use super::*;

    #[test]
    fn the_roots_are_searched_for_unless_they_are_named() {
        let mut broker = BrokerSpec::new(BrokerKind::Kafka, "kafkas://127.0.0.1");
        assert_eq!(settings(&broker).unwrap().get("ssl.ca.location"), (!environment_names_roots()).then_some("probe"));
        broker.tls.get_or_insert_default().ca = Some("PEM".to_owned());
        assert_eq!(settings(&broker).unwrap().get("ssl.ca.location"), None);
    }
}
