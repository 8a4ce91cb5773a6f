//! Tells whether a position was made for this topic, or for an earlier one with its name: by the ids if both are known,
//! and otherwise by the last records that were read. Those also show whether the topic has lost records. What is
//! unknown must never count as a new topic.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_model::{BrokerSpec, RecordFingerprint, SourcePosition};
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message as _, Offset, TopicPartitionList};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::topic::Topic;
use super::{REQUEST_TIMEOUT, open};
use crate::support::{cannot, needs_seek};

/// The most partitions whose records tell which topic this is.
const SAMPLED_PARTITIONS: usize = 16;
/// Marks a partition that could not be reached when the source began. It starts at whatever it has, without a gap.
pub const NOT_STARTED: RecordFingerprint = RecordFingerprint { offset: -1, hash: 0 };

/// By partition.
pub type Fingerprints = BTreeMap<i32, RecordFingerprint>;
/// For each partition that has answered, the record at the wanted offset, or `None` if there is none.
type Found = BTreeMap<i32, Option<RecordFingerprint>>;

#[derive(Debug, PartialEq)]
pub enum Identity {
    Same,
    New,
    Unknown,
}

/// A broker without topic ids answers with zero.
pub fn is_known(id: &str) -> bool {
    id.bytes().any(|digit| digit != b'0')
}

/// Positions store the hash, so its definition must never change.
pub fn fingerprint(record: &BorrowedMessage<'_>) -> RecordFingerprint {
    let time = record.timestamp().to_millis().unwrap_or_default() as u64;
    let seed = xxh3_64_with_seed(record.key().unwrap_or_default(), time);
    RecordFingerprint { offset: record.offset(), hash: xxh3_64_with_seed(record.payload().unwrap_or_default(), seed) }
}

/// Fails if a later try may tell more, or if only a person can decide.
pub fn check(broker: &BrokerSpec, name: &str, topic: &Topic, position: &SourcePosition) -> Result<Identity, String> {
    if is_known(&topic.id) && is_known(&position.stream) {
        return Ok(if topic.id == position.stream { Identity::Same } else { Identity::New });
    }
    let stored = &position.fingerprints;
    let wanted = sample(topic, stored.iter().map(|(id, record)| (*id, record.offset)));
    let found = read_records(broker, name, &wanted)?;
    let identity = compare(stored, &found)?;
    let silent =
        wanted.keys().chain(&topic.unreachable).find(|id| stored.contains_key(*id) && !found.contains_key(*id));
    match silent.filter(|_| identity == Identity::Unknown) {
        Some(id) => Err(format!("cannot check the position, because the leader of partition {id} does not answer")),
        None => Ok(identity),
    }
}

/// Checks that the partitions still have the records that were read last, which an unclean election can replace while
/// the topic keeps its id. A record that has expired or was compacted proves nothing. A partition that does not answer
/// becomes unreachable, so that it is checked again before it is read.
pub fn check_records(broker: &BrokerSpec, name: &str, topic: &mut Topic, stored: &Fingerprints) -> Result<(), String> {
    let wanted = retained(topic, stored.iter().map(|(id, record)| (*id, record.offset))).collect();
    let found = read_records(broker, name, &wanted)?;
    for id in wanted.into_keys() {
        match found.get(&id) {
            Some(Some(record)) if *record != stored[&id] => return Err(replaced(id)),
            Some(_) => {}
            None => {
                topic.ranges.remove(&id);
                topic.unreachable.push(id);
            }
        }
    }
    Ok(())
}

/// Fails if the user may not read the topic. The right to write it is enough for all that comes before a fetch.
pub fn check_readable(broker: &BrokerSpec, name: &str, topic: &Topic) -> Result<(), String> {
    let wanted = topic.ranges.iter().take(1).map(|(id, (_, end))| (*id, *end)).collect();
    read_records(broker, name, &wanted).map(drop)
}

fn replaced(partition: i32) -> String {
    needs_seek(format!("partition {partition} has replaced records that were read"))
}

/// Returns the fingerprints of those records before the offsets in `next` that can be read now.
pub fn fingerprints_before(broker: &BrokerSpec, name: &str, topic: &Topic, next: &BTreeMap<i32, i64>) -> Fingerprints {
    let wanted = sample(topic, next.iter().map(|(id, next)| (*id, *next - 1)));
    let found = read_records(broker, name, &wanted).unwrap_or_default();
    found.into_iter().filter_map(|(id, record)| Some((id, record?))).collect()
}

fn compare(stored: &Fingerprints, found: &Found) -> Result<Identity, String> {
    let has_match = found.iter().any(|(id, record)| record.is_some() && record.as_ref() == stored.get(id));
    match found.iter().find(|(id, record)| record.is_some() && record.as_ref() != stored.get(*id)) {
        // An unclean election does this. Reading the topic from its start would repeat all that is left.
        Some((id, _)) if has_match => Err(replaced(*id)),
        Some(_) => Ok(Identity::New),
        None if has_match => Ok(Identity::Same),
        None => Ok(Identity::Unknown),
    }
}

/// Selects offsets that their partitions still have.
fn retained(topic: &Topic, offsets: impl Iterator<Item = (i32, i64)>) -> impl Iterator<Item = (i32, i64)> {
    offsets.filter(|(id, offset)| topic.ranges.get(id).is_some_and(|(first, end)| (*first..*end).contains(offset)))
}

fn sample(topic: &Topic, offsets: impl Iterator<Item = (i32, i64)>) -> BTreeMap<i32, i64> {
    retained(topic, offsets).take(SAMPLED_PARTITIONS).collect()
}

/// Uses a client of its own, whose records cannot reach the source.
fn read_records(broker: &BrokerSpec, name: &str, wanted: &BTreeMap<i32, i64>) -> Result<Found, String> {
    let mut found = Found::new();
    if wanted.is_empty() {
        return Ok(found);
    }
    let settings = [
        ("enable.partition.eof", "true"),
        ("isolation.level", "read_uncommitted"),
        ("fetch.wait.max.ms", "10"),
        ("max.partition.fetch.bytes", "16384"),
    ];
    let client = open(broker, &settings)?;
    let mut partitions = TopicPartitionList::new();
    for (id, offset) in wanted {
        partitions.add_partition_offset(name, *id, Offset::Offset(*offset)).map_err(cannot("seek"))?;
    }
    client.assign(&partitions).map_err(cannot("assign the partitions"))?;
    let started = Instant::now();
    while found.len() < wanted.len() && started.elapsed() < REQUEST_TIMEOUT {
        let (id, record) = match client.poll(Duration::from_millis(100)) {
            Some(Ok(record)) => (record.partition(), Some(fingerprint(&record))),
            Some(Err(KafkaError::PartitionEOF(id))) => (id, None),
            Some(Err(error)) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
                return Err(cannot("read the topic")(error));
            }
            _ => continue,
        };
        // If compaction has removed the record, a later one comes first.
        found.entry(id).or_insert(record.filter(|record| wanted.get(&id) == Some(&record.offset)));
        let mut answered = TopicPartitionList::new();
        answered.add_partition(name, id);
        client.pause(&answered).map_err(cannot("pause a partition"))?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_record_at_the_offset_means_a_new_topic() {
        let record = |hash: u64| RecordFingerprint { offset: 9, hash };
        let stored = Fingerprints::from([(0, record(1)), (1, record(2))]);
        let identity = |first: Option<u64>, second: Option<u64>| {
            compare(&stored, &Found::from([(0, first.map(record)), (1, second.map(record))]))
        };
        assert_eq!(identity(None, Some(2)), Ok(Identity::Same));
        assert_eq!(identity(None, Some(3)), Ok(Identity::New));
        assert_eq!(identity(None, None), Ok(Identity::Unknown));
        assert!(identity(Some(1), Some(3)).unwrap_err().starts_with("partition 1 has replaced"));
    }
}
