//! Kafka. The position has the next offset of each partition. A reader assigns all partitions to itself and seeks, so it
//! needs no consumer group, and it reads only committed records.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SaslMechanism, SourcePartition, SourcePosition, SourceStart};
use campanile_seam::broker::{Call, Message, Publisher, Reader, Subscription};
use futures::future::try_join_all;
use krafka::auth::{AuthConfig, TlsConfig};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel};
use krafka::producer::Producer;
use krafka::{ConsumerRecord, Kafka, Record};

use crate::support::{CLIENT_NAME, Checks, ID_HEADER, PREFETCH, cannot};

/// The timeouts are below those of the node, so that errors name their causes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a broker holds a fetch that finds nothing.
const FETCH_WAIT: Duration = Duration::from_millis(250);

async fn open(broker: &BrokerSpec) -> Result<Kafka, String> {
    let address = broker.address()?;
    let mut security = match (broker.username.clone().zip(broker.password.clone()), broker.sasl) {
        (None, _) => AuthConfig::plaintext(),
        (Some((user, password)), Some(SaslMechanism::ScramSha256)) => AuthConfig::sasl_scram_sha256(user, password),
        (Some((user, password)), Some(SaslMechanism::ScramSha512)) => AuthConfig::sasl_scram_sha512(user, password),
        (Some((user, password)), _) => AuthConfig::sasl_plain(user, password),
    };
    if address.is_tls {
        let tls = broker.tls.clone().unwrap_or_default();
        let config = tls.ca.into_iter().fold(TlsConfig::new(), TlsConfig::with_ca_cert_pem);
        let identity = tls.certificate.zip(tls.key).into_iter();
        security = security
            .with_tls(identity.fold(config, |config, (pem, key)| config.with_client_cert_pem(pem, key.into_bytes())));
    }
    let servers: Vec<String> = address.hosts.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    let builder =
        Kafka::builder(servers.join(",")).client_id(CLIENT_NAME).security(security).allow_auto_create_topics(false);
    builder.request_timeout(REQUEST_TIMEOUT).connect_timeout(CONNECT_TIMEOUT).connect().await.map_err(cannot("connect"))
}

pub async fn subscribe(Subscription { broker, source, position, .. }: Subscription) -> Result<Box<dyn Reader>, String> {
    let consumer = open(&broker).await?.consumer_without_group().enable_auto_commit(false).metrics_push(false);
    let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted).auto_offset_reset(AutoOffsetReset::None);
    let consumer = consumer.max_poll_records(PREFETCH.into()).fetch_max_wait(FETCH_WAIT).build().await;
    let (consumer, topic) = (consumer.map_err(cannot("start a consumer"))?, source.topic);
    let (identity, ids) = describe(&consumer, &topic).await?;
    let from_latest = position.is_none() && source.start == SourceStart::Latest;
    // A topic that was created again is read from its start.
    let stored = position.filter(|position| position.stream == identity).unwrap_or_default().partitions;
    let (partitions, records, checks) = Default::default();
    let mut reader = KafkaReader { consumer, topic, identity, partitions, records, checks };
    reader.assign(ids, &stored, from_latest).await?;
    Ok(Box::new(reader))
}

/// Returns a topic's id and its partitions.
async fn describe(consumer: &Consumer, topic: &str) -> Result<(String, Vec<i32>), String> {
    let metadata = consumer.fetch_metadata(Some(topic)).await.map_err(cannot(&format!("find topic {topic:?}")))?;
    let info = metadata.topics.into_iter().find(|info| !info.partitions.is_empty());
    let info = info.ok_or_else(|| format!("there is no topic {topic:?}"))?;
    Ok((format!("{:032x}", u128::from_be_bytes(info.topic_id)), info.partitions.into_keys().collect()))
}

/// How far a partition was read, and where it ended at the last check.
struct Offsets {
    next: i64,
    end: i64,
}

struct KafkaReader {
    consumer: Consumer,
    topic: String,
    identity: String,
    partitions: BTreeMap<i32, Offsets>,
    /// Fetched, and not returned yet.
    records: VecDeque<ConsumerRecord>,
    checks: Checks,
}

impl KafkaReader {
    /// Reads the ends of all partitions, and starts to read those that are new to this reader.
    async fn assign(&mut self, ids: Vec<i32>, stored: &[SourcePartition], from_latest: bool) -> Result<(), String> {
        let ranges = try_join_all(ids.iter().map(|id| self.consumer.fetch_watermarks(&self.topic, *id))).await;
        let ranges = ranges.map_err(cannot("read the topic's offsets"))?;
        if ids.iter().any(|id| !self.partitions.contains_key(id)) {
            self.consumer.assign(&self.topic, ids.clone()).await.map_err(cannot("assign the partitions"))?;
        }
        for (id, (first, end)) in ids.into_iter().zip(ranges) {
            if let Some(offsets) = self.partitions.get_mut(&id) {
                offsets.end = end;
                continue;
            }
            let stored =
                stored.iter().find(|partition| partition.id as i32 == id).map(|partition| partition.next as i64);
            let next = stored.unwrap_or(if from_latest { end } else { first });
            if !(first..=end).contains(&next) {
                return Err(format!(
                    "offset {next} of partition {id} is out of range, so messages are lost; to go on without them, \
                     delete the source and create it again"
                ));
            }
            self.consumer.seek(&self.topic, id, next).await.map_err(cannot("seek"))?;
            self.partitions.insert(id, Offsets { next, end });
        }
        Ok(())
    }
}

impl Reader for KafkaReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            // A fetch is not worth a short wait.
            if self.records.is_empty() && wait >= FETCH_WAIT {
                self.records = self.consumer.poll(wait).await.map_err(cannot("fetch"))?.into();
            }
            let Some(record) = self.records.pop_front() else { return Ok(None) };
            self.partitions.entry(record.partition).and_modify(|offsets| offsets.next = record.offset + 1);
            let text = |(name, value): (String, Option<_>)| Some((name, String::from_utf8(Vec::from(value?)).ok()?));
            let headers: Vec<(String, String)> = record.headers.into_iter().filter_map(text).collect();
            let place = || format!("{}-{}-{}-{}", self.topic, record.partition, record.offset, record.timestamp);
            let id = headers
                .iter()
                .find(|(name, id)| name == ID_HEADER && !id.is_empty())
                .map_or_else(place, |(_, id)| id.clone());
            let body = record.value.map(Vec::from).unwrap_or_default();
            Ok(Some(Message { id: Some(id), topic: self.topic.clone(), content_type: None, headers, body }))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if self.checks.is_due() {
                let (identity, ids) = describe(&self.consumer, &self.topic).await?;
                if identity != self.identity {
                    return Err("the topic was created again, and is read from its start".to_owned());
                }
                self.assign(ids, &[], false).await?;
            }
            for (id, offsets) in self.partitions.iter_mut().filter(|_| self.records.is_empty()) {
                // Offsets have gaps where transactions ended or were aborted.
                offsets.next = offsets.next.max(self.consumer.position(&self.topic, *id).await.unwrap_or_default());
            }
            let partition = |(id, Offsets { next, end }): (&i32, &Offsets)| SourcePartition {
                id: *id as u32,
                next: *next as u64,
                lag: (end - next).max(0) as u64,
            };
            Ok(SourcePosition {
                stream: self.identity.clone(),
                partitions: self.partitions.iter().map(partition).collect(),
            })
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    let producer = open(&broker).await?.producer().metrics_push(false).max_block(REQUEST_TIMEOUT);
    let producer = producer.delivery_timeout(DELIVERY_TIMEOUT).build().await.map_err(cannot("start a producer"))?;
    Ok(Arc::new(KafkaPublisher(producer)))
}

struct KafkaPublisher(Producer);

impl Publisher for KafkaPublisher {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            let record = Record::new(message.topic, message.body).key(message.id.clone().unwrap_or_default());
            let own = [(ID_HEADER, message.id), ("content-type", message.content_type)];
            let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
            let record = own.chain(message.headers).fold(record, |record, (name, value)| record.header(name, value));
            self.0.send(record).await.map(drop).map_err(cannot("send"))
        })
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}
