//! Reads a Kafka topic. The position has the next offset of each partition. A reader assigns all partitions to itself,
//! so it joins no consumer group, and it reads only committed records.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{
    BrokerSpec, RecordFingerprint, SourcePartition, SourcePosition, SourceSeek, SourceStart, Timestamp,
};
use campanile_seam::broker::{Call, Gap, Message, Reader, Subscription};
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::message::{BorrowedHeaders, BorrowedMessage, Header, Headers};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tokio::task::{JoinHandle, spawn_blocking};

use super::identity::{self, Fingerprints, Identity, NOT_STARTED, fingerprint, is_known};
use super::native::high_watermark;
use super::topic::{self, Failure, Topic};
use super::{Client, Shared, blocking, explain, open};
use crate::support::{Checks, ID_HEADER, PREFETCH, cannot, needs_seek};

const CREATED_AGAIN: &str = "the topic was created again, and is read from its start";
const UNCHECKED: &str = "the position was kept without a check, because there was no topic id or last record to \
    compare; if the topic was created again, records may have been skipped, and `campanile source seek` reads them";
/// How long a connection warns of that.
const UNCHECKED_WARNING: Duration = Duration::from_secs(24 * 3600);
/// A check takes about a second. After this time, the reader no longer knows the end of the topic.
const SLOW_CHECK: Duration = Duration::from_millis(2500);

pub async fn subscribe(subscription: Subscription) -> Result<Box<dyn Reader>, String> {
    blocking(move || {
        let client = open(&subscription.broker, &[])?;
        let name = subscription.source.topic;
        let mut topic = topic::describe(&client, &name).map_err(|failure| match failure {
            Failure::Connection(error) => explain(&subscription.broker, &client, error),
            Failure::Other(why) => why,
        })?;
        identity::check_readable(&subscription.broker, &name, &topic)?;
        let mut seeks = subscription.seeks;
        let mut is_first_start = subscription.position.is_none();
        let mut next = BTreeMap::new();
        let mut gaps = Vec::new();
        let mut id = topic.id.clone();
        let mut fingerprints = Fingerprints::new();
        let mut unchecked_at = None;
        match subscription.position {
            Some(mut position) => {
                // A seek replaces a partition's position, whichever topic that was made for.
                let stays = |id: u32| seeks.iter().all(|seek| seek.partition.is_some_and(|only| only != id));
                position.fingerprints.retain(|id, _| stays(*id as u32));
                let identity = identity::check(&subscription.broker, &name, &topic, &position)?;
                if identity == Identity::New {
                    gaps.push((None, CREATED_AGAIN.to_owned()));
                    is_first_start = true;
                } else {
                    next.extend(position.partitions.iter().map(|stored| (stored.id as i32, stored.next as i64)));
                    let has_moved = position.partitions.iter().any(|stored| stored.next > 0 && stays(stored.id));
                    unchecked_at = (identity == Identity::Unknown && has_moved).then(Instant::now);
                }
                if identity == Identity::Same {
                    id = position.stream;
                    fingerprints = position.fingerprints;
                }
            }
            None if subscription.source.start == SourceStart::Latest => {
                let mut latest = SourceSeek::default();
                latest.to = Some(SourceStart::Latest);
                seeks.insert(0, latest);
            }
            None => {}
        }
        if is_first_start {
            next.extend(topic.ranges.iter().map(|(id, (first, _))| (*id, *first)));
        }
        identity::check_records(&subscription.broker, &name, &mut topic, &fingerprints)?;
        for seek in seeks {
            next.extend(sought(&client, &name, &topic, seek)?);
        }
        let mut unread = next.clone();
        unread.retain(|id, _| !fingerprints.contains_key(id));
        fingerprints.extend(identity::fingerprints_before(&subscription.broker, &name, &topic, &unread));
        if is_first_start {
            fingerprints.extend(topic.unreachable.iter().map(|id| (*id, NOT_STARTED)));
        }
        let partitions = next.into_iter().map(|(id, next)| (id, Offsets { next, end: next, is_assigned: false }));
        let mut reader = KafkaReader {
            client: Shared(Some(Arc::new(client))),
            broker: subscription.broker,
            name,
            id,
            fingerprints,
            unchecked_at,
            partitions: partitions.collect(),
            unreachable: Vec::new(),
            records: VecDeque::new(),
            gaps,
            check: None,
            checks: Checks::default(),
            checked_at: Instant::now(),
        };
        reader.assign(topic)?;
        Ok(Box::new(reader) as Box<dyn Reader>)
    })
    .await
}

/// Returns the offsets that a seek stands for.
fn sought(client: &Client, name: &str, topic: &Topic, seek: SourceSeek) -> Result<Vec<(i32, i64)>, String> {
    let is_meant = |id: &i32| seek.partition.is_none_or(|only| only as i32 == *id);
    if let Some(id) = topic.unreachable.iter().find(|id| is_meant(id)) {
        return Err(format!("cannot find where to start in partition {id}, because its leader does not answer"));
    }
    let ids: Vec<i32> = topic.ranges.keys().copied().filter(is_meant).collect();
    let by_time = seek.time.filter(|_| !ids.is_empty()).map(|time| Offset::Offset(time.as_millis().max(0)));
    let by_time = by_time.map(|time| topic::offsets(client, name, &ids, time)).transpose().map_err(cannot("seek"))?;
    let by_time: BTreeMap<i32, i64> = by_time.into_iter().flatten().filter(|(_, offset)| *offset >= 0).collect();
    let offset = |id: i32| {
        let (first, end) = topic.ranges[&id];
        let next = seek.next.map(|next| i64::try_from(next).unwrap_or(i64::MAX).max(first));
        let otherwise = if seek.to == Some(SourceStart::Earliest) { first } else { end };
        (id, next.or(by_time.get(&id).copied()).unwrap_or(otherwise))
    };
    Ok(ids.into_iter().map(offset).collect())
}

/// How far a partition was read, and where it ended at the last check.
struct Offsets {
    next: i64,
    end: i64,
    /// Whether the client reads it. It does not until the partition's leader has confirmed `next`.
    is_assigned: bool,
}

struct Record {
    partition: i32,
    fingerprint: RecordFingerprint,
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
        let topic = record.topic().to_owned();
        let partition = record.partition();
        let offset = record.offset();
        let place = || format!("{topic}-{partition}-{offset}-{}", record.timestamp().to_millis().unwrap_or_default());
        let id = headers.iter().find(|(name, id)| name == ID_HEADER && !id.is_empty());
        let id = Some(id.map_or_else(place, |(_, id)| id.clone()));
        let key = record.key().map(<[u8]>::to_vec);
        let is_tombstone = record.payload().is_none();
        let sent_at = record.timestamp().to_millis().map(Timestamp::from_millis);
        let body = record.payload().unwrap_or_default().to_vec();
        Self {
            partition,
            fingerprint: fingerprint(&record),
            message: Message { id, topic, headers, body, sent_at, key, is_tombstone, ..Message::default() },
        }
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
                Some(RDKafkaErrorCode::NotLeaderForPartition | RDKafkaErrorCode::LeaderNotAvailable) => {}
                Some(RDKafkaErrorCode::UnknownPartition | RDKafkaErrorCode::UnknownTopicOrPartition) => {
                    return Err("the topic was deleted".to_owned());
                }
                _ => return Err(cannot("read the topic")(error)),
            },
        }
    }
    Ok(records)
}

struct KafkaReader {
    client: Shared<Client>,
    broker: BrokerSpec,
    name: String,
    /// The last id that was known to be the topic's, or zero.
    id: String,
    fingerprints: Fingerprints,
    /// When the reader took over a position that it could not check.
    unchecked_at: Option<Instant>,
    partitions: BTreeMap<i32, Offsets>,
    unreachable: Vec<i32>,
    /// Fetched, and not returned yet.
    records: VecDeque<Record>,
    gaps: Vec<Gap>,
    /// Runs beside the reading, which must not wait for a leader that is down.
    check: Option<JoinHandle<Result<Topic, Failure>>>,
    checks: Checks,
    /// When the last check began.
    checked_at: Instant,
}

impl KafkaReader {
    /// Records the ends of the partitions, and starts to read those that the client does not read yet.
    fn assign(&mut self, topic: Topic) -> Result<(), String> {
        if !is_known(&self.id) {
            self.id = topic.id;
        } else if is_known(&topic.id) && topic.id != self.id {
            return Err(CREATED_AGAIN.to_owned());
        }
        let mut added = TopicPartitionList::new();
        for (id, (first, end)) in topic.ranges {
            // A partition that was added has every record from offset 0 on.
            let mut start = 0;
            if self.fingerprints.get(&id) == Some(&NOT_STARTED) {
                self.fingerprints.remove(&id);
                start = first;
            }
            let offsets = self.partitions.entry(id).or_insert(Offsets { next: start, end, is_assigned: false });
            let next = offsets.next;
            offsets.end = end;
            if std::mem::replace(&mut offsets.is_assigned, true) {
                continue;
            }
            if next > end {
                return Err(needs_seek(format!("offset {next} of partition {id} is out of range: it ends at {end}")));
            }
            if next < first {
                let detail =
                    format!("partition {id} discarded records from offset {next} on before the source read them");
                self.gaps.push((Some((first - next) as u64), detail));
                offsets.next = first;
            }
            // The client notices an unclean election only once it has fetched a record, so it begins with the last one.
            let last = self.fingerprints.get(&id).map(|last| last.offset).filter(|last| (first..next).contains(last));
            let from = Offset::Offset(last.unwrap_or(offsets.next));
            added.add_partition_offset(&self.name, id, from).map_err(cannot("seek"))?;
        }
        self.unreachable = topic.unreachable;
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
                let next = |record: &Record| self.partitions.get(&record.partition).map_or(0, |offsets| offsets.next);
                self.records.retain(|record| record.fingerprint.offset >= next(record));
            }
            let Some(record) = self.records.pop_front() else { return Ok(None) };
            self.partitions.entry(record.partition).and_modify(|offsets| offsets.next = record.fingerprint.offset + 1);
            self.fingerprints.insert(record.partition, record.fingerprint);
            Ok(Some(record.message))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if let Some(check) = self.check.take_if(|check| check.is_finished()) {
                self.assign(check.await.map_err(cannot("call the Kafka client"))?.map_err(
                    |failure| match failure {
                        Failure::Connection(error) => cannot("connect")(error),
                        Failure::Other(why) => why,
                    },
                )?)?;
            }
            if self.check.is_none() && self.checks.is_due() {
                let client = self.client.get();
                let broker = self.broker.clone();
                let name = self.name.clone();
                let mut unchecked = self.fingerprints.clone();
                unchecked.retain(|id, _| self.partitions.get(id).is_some_and(|offsets| !offsets.is_assigned));
                self.checked_at = Instant::now();
                self.check = Some(spawn_blocking(move || {
                    let mut topic = topic::describe(&client, &name)?;
                    identity::check_records(&broker, &name, &mut topic, &unchecked).map_err(Failure::Other)?;
                    Ok(topic)
                }));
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
            let client = self.client.get();
            let partition = |(id, Offsets { next, end, .. }): (&i32, &Offsets)| {
                let end = high_watermark(client.client(), &self.name, *id).max(*end);
                SourcePartition { id: *id as u32, next: *next as u64, lag: (end - next).max(0) as u64 }
            };
            let partitions = self.partitions.iter().map(partition).collect();
            let fingerprints = self.fingerprints.clone();
            Ok(SourcePosition { stream: self.id.clone(), partitions, last: None, fingerprints })
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn take_gaps(&mut self) -> Vec<Gap> {
        std::mem::take(&mut self.gaps)
    }

    fn position_warning(&self) -> Option<String> {
        self.unchecked_at.filter(|at| at.elapsed() < UNCHECKED_WARNING).map(|_| UNCHECKED.to_owned())
    }

    fn warning(&self) -> Option<String> {
        let ids: Vec<String> = self.unreachable.iter().map(i32::to_string).collect();
        if !ids.is_empty() {
            return Some(format!("these partitions have no leader that answers, and wait: {}", ids.join(", ")));
        }
        let is_silent = self.check.is_some() && self.checked_at.elapsed() > SLOW_CHECK;
        is_silent.then(|| "the brokers are slow to answer".to_owned())
    }
}
