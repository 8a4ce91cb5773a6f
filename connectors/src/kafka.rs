//! Kafka. The position has the next offset of each partition. A reader assigns all partitions to itself, so it joins no
//! consumer group, and it reads only committed records. librdkafka's calls block, so they run on blocking threads.

mod topic_id;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SaslMechanism, SourcePartition, SourcePosition, SourceStart};
use campanile_seam::broker::{Call, Message, Publisher, Reader, Subscription};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedHeaders, BorrowedMessage, Header, Headers, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, ClientContext, Message as _, Offset, TopicPartitionList};
use tokio::task::spawn_blocking;

use crate::support::{CLIENT_NAME, Checks, ID_HEADER, PREFETCH, cannot};

/// Below the node's own timeout, so that errors name their causes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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

fn open(broker: &BrokerSpec) -> Result<Client, String> {
    let mut config = settings(broker)?;
    // librdkafka assigns partitions only if a group is named. The group is never joined.
    config.set("group.id", CLIENT_NAME).set("enable.auto.commit", "false").set("auto.offset.reset", "error");
    config.set("isolation.level", "read_committed").set("fetch.wait.max.ms", "250");
    config.set("queued.max.messages.kbytes", "8192").set("fetch.queue.backoff.ms", "20");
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
fn explain(client: &Client, error: KafkaError) -> String {
    (0..PREFETCH).take_while(|_| client.poll(Duration::from_millis(10)).is_some()).for_each(drop);
    let reason = client.context().0.lock().expect("no holder panics").take();
    format!("cannot connect: {}", reason.unwrap_or_else(|| error.to_string()))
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

pub async fn subscribe(Subscription { broker, source, position, .. }: Subscription) -> Result<Box<dyn Reader>, String> {
    let client = Shared(Some(Arc::new(blocking(move || open(&broker)).await?)));
    let (id, ranges) = describe(&client, &source.topic).await?;
    let from_latest = position.is_none() && source.start == SourceStart::Latest;
    // A topic that was created again is read from its start.
    let stored = position.filter(|position| position.stream == id).unwrap_or_default().partitions;
    let (partitions, records, checks) = Default::default();
    let mut reader = KafkaReader { client, topic: source.topic, id, partitions, records, checks };
    reader.assign(ranges, &stored, from_latest)?;
    Ok(Box::new(reader))
}

/// The first offset and the end of each partition.
type Ranges = BTreeMap<i32, (i64, i64)>;

/// Returns a topic's id and its ranges.
async fn describe(client: &Shared<Client>, topic: &str) -> Result<(String, Ranges), String> {
    let (client, topic) = (client.get(), topic.to_owned());
    blocking(move || {
        let (broker, ranges) = fetch_ranges(&client, &topic)?;
        let id = topic_id::topic_id(client.client(), broker, &topic, REQUEST_TIMEOUT);
        Ok((format!("{:032x}", id.ok_or_else(|| format!("cannot read the id of topic {topic:?}"))?), ranges))
    })
    .await
}

/// Returns a broker that has just answered, and a topic's ranges.
fn fetch_ranges(client: &Client, topic: &str) -> Result<(i32, Ranges), String> {
    let metadata = client.fetch_metadata(Some(topic), REQUEST_TIMEOUT).map_err(|error| explain(client, error))?;
    let info = metadata.topics().first().ok_or_else(|| format!("there is no topic {topic:?}"))?;
    match info.error().map(RDKafkaErrorCode::from) {
        Some(RDKafkaErrorCode::UnknownTopicOrPartition) => return Err(format!("there is no topic {topic:?}")),
        Some(code) => return Err(format!("cannot read topic {topic:?}: {code}")),
        None => {}
    }
    // A list that names `Beginning` or `End` as the time gets those offsets, with one request for each broker.
    let offsets = |place: Offset| {
        let wanted = info.partitions().iter().map(|partition| ((topic.to_owned(), partition.id()), place)).collect();
        let found = client.offsets_for_times(TopicPartitionList::from_topic_map(&wanted)?, REQUEST_TIMEOUT)?;
        let offset = |entry: &rdkafka::topic_partition_list::TopicPartitionListElem| {
            entry.error().map(|()| (entry.partition(), entry.offset().to_raw().unwrap_or_default()))
        };
        found.elements().iter().map(offset).collect::<Result<BTreeMap<_, _>, KafkaError>>()
    };
    let both = offsets(Offset::Beginning).and_then(|firsts| Ok((firsts, offsets(Offset::End)?)));
    let (firsts, ends) = both.map_err(cannot(&format!("read the offsets of topic {topic:?}")))?;
    let broker = info.partitions().first().map_or(metadata.orig_broker_id(), |partition| partition.leader());
    Ok((broker, firsts.into_iter().zip(ends.into_values()).map(|((id, first), end)| (id, (first, end))).collect()))
}

/// How far a partition was read, and where it ended at the last check.
struct Offsets {
    next: i64,
    end: i64,
}

struct Record {
    partition: i32,
    offset: i64,
    message: Message,
}

impl From<BorrowedMessage<'_>> for Record {
    fn from(record: BorrowedMessage<'_>) -> Self {
        let text =
            |header: Header<&[u8]>| Some((header.key.to_owned(), str::from_utf8(header.value?).ok()?.to_owned()));
        // The library panics on a name that is not UTF-8.
        let header = |all, index| catch_unwind(AssertUnwindSafe(|| BorrowedHeaders::try_get(all, index))).ok()?;
        let headers = record.headers().into_iter().flat_map(|all| (0..all.count()).map(move |at| header(all, at)));
        let headers: Vec<_> = headers.flatten().filter_map(text).collect();
        let (topic, partition, offset) = (record.topic().to_owned(), record.partition(), record.offset());
        let place = || format!("{topic}-{partition}-{offset}-{}", record.timestamp().to_millis().unwrap_or_default());
        let id = headers.iter().find(|(name, id)| name == ID_HEADER && !id.is_empty());
        let id = Some(id.map_or_else(place, |(_, id)| id.clone()));
        let body = record.payload().unwrap_or_default().to_vec();
        Self { partition, offset, message: Message { id, topic, content_type: None, headers, body } }
    }
}

/// Waits for the first record, and takes those that have arrived with it.
fn fetch_records(client: &Client, mut wait: Duration) -> Result<VecDeque<Record>, String> {
    let mut records = VecDeque::new();
    while records.len() < PREFETCH.into()
        && let Some(result) = client.poll(std::mem::take(&mut wait))
    {
        match result {
            Ok(record) => records.push_back(record.into()),
            Err(error) => match error.rdkafka_error_code() {
                // The client connects again by itself, and `position` fails if no broker answers.
                Some(RDKafkaErrorCode::BrokerTransportFailure | RDKafkaErrorCode::AllBrokersDown) => {}
                Some(RDKafkaErrorCode::Resolve | RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                _ => return Err(cannot("read the topic")(error)),
            },
        }
    }
    Ok(records)
}

struct KafkaReader {
    client: Shared<Client>,
    topic: String,
    id: String,
    partitions: BTreeMap<i32, Offsets>,
    /// Fetched, and not returned yet.
    records: VecDeque<Record>,
    checks: Checks,
}

impl KafkaReader {
    /// Records the ends of all partitions, and starts to read those that are new to this reader.
    fn assign(&mut self, ranges: Ranges, stored: &[SourcePartition], from_latest: bool) -> Result<(), String> {
        let mut added = TopicPartitionList::new();
        for (id, (first, end)) in ranges {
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
            added.add_partition_offset(&self.topic, id, Offset::Offset(next)).map_err(cannot("seek"))?;
            self.partitions.insert(id, Offsets { next, end });
        }
        if added.count() == 0 {
            return Ok(());
        }
        self.client.get().incremental_assign(&added).map_err(cannot("assign the partitions"))
    }
}

impl Reader for KafkaReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            if self.records.is_empty() {
                let client = self.client.get();
                self.records = blocking(move || fetch_records(&client, wait)).await?;
            }
            let Some(record) = self.records.pop_front() else { return Ok(None) };
            self.partitions.entry(record.partition).and_modify(|offsets| offsets.next = record.offset + 1);
            Ok(Some(record.message))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if self.checks.is_due() {
                let (id, ranges) = describe(&self.client, &self.topic).await?;
                if id != self.id {
                    return Err("the topic was created again, and is read from its start".to_owned());
                }
                self.assign(ranges, &[], false)?;
            }
            if self.records.is_empty() {
                // Offsets have gaps where transactions ended or were aborted.
                for entry in self.client.get().position().map_err(cannot("read the position"))?.elements() {
                    if let (Some(offsets), Offset::Offset(next)) =
                        (self.partitions.get_mut(&entry.partition()), entry.offset())
                    {
                        offsets.next = offsets.next.max(next);
                    }
                }
            }
            let partition = |(id, Offsets { next, end }): (&i32, &Offsets)| SourcePartition {
                id: *id as u32,
                next: *next as u64,
                lag: (end - next).max(0) as u64,
            };
            let partitions = self.partitions.iter().map(partition).collect();
            Ok(SourcePosition { stream: self.id.clone(), partitions })
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    blocking(move || {
        // A producer hides why it cannot connect until its messages time out, so a consumer tries first.
        let probe = open(&broker)?;
        let cluster = probe.client().fetch_cluster_id(REQUEST_TIMEOUT);
        cluster.ok_or_else(|| explain(&probe, KafkaError::Global(RDKafkaErrorCode::OperationTimedOut)))?;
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
            producer.send(record, REQUEST_TIMEOUT).await.map(drop).map_err(|(error, _)| cannot("send")(error))
        })
    }

    fn is_closed(&self) -> bool {
        rdkafka::producer::Producer::client(&*self.0.get()).fatal_error().is_some()
    }
}
