//! Asks the brokers about a topic. Each leader is asked alone, so that one that is down hides no other's partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{Offset, TopicPartitionList};

use super::native::topic_id;
use super::{Client, REQUEST_TIMEOUT};

/// How long a leader has for its offsets. A connection makes several such requests within the node's timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Topic {
    pub id: String,
    /// The first offset and the end of each partition whose leader has answered.
    pub ranges: BTreeMap<i32, (i64, i64)>,
    /// The other partitions.
    pub unreachable: Vec<i32>,
}

pub enum Failure {
    /// No broker answers.
    Connection(KafkaError),
    Other(String),
}

/// Returns the offsets of a place in partitions: their beginning, their end, or a time as an offset.
pub fn offsets(client: &Client, topic: &str, partitions: &[i32], place: Offset) -> Result<Vec<(i32, i64)>, KafkaError> {
    let wanted = partitions.iter().map(|partition| ((topic.to_owned(), *partition), place)).collect();
    let found = client.offsets_for_times(TopicPartitionList::from_topic_map(&wanted)?, LEADER_TIMEOUT)?;
    let offset = |entry: &TopicPartitionListElem| {
        entry.error().map(|()| (entry.partition(), entry.offset().to_raw().unwrap_or_default()))
    };
    found.elements().iter().map(offset).collect()
}

pub fn describe(client: &Client, topic: &str) -> Result<Topic, Failure> {
    let metadata = client.fetch_metadata(Some(topic), REQUEST_TIMEOUT).map_err(Failure::Connection)?;
    let missing = || Failure::Other(format!("there is no topic {topic:?}"));
    let info = metadata.topics().first().ok_or_else(missing)?;
    match info.error().map(RDKafkaErrorCode::from) {
        Some(RDKafkaErrorCode::UnknownTopicOrPartition) => return Err(missing()),
        Some(code) => return Err(Failure::Other(format!("cannot read topic {topic:?}: {code}"))),
        None => {}
    }
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for partition in info.partitions().iter().filter(|partition| partition.leader() >= 0) {
        by_leader.entry(partition.leader()).or_default().push(partition.id());
    }
    let ask = |partitions: &[i32]| {
        let firsts = offsets(client, topic, partitions, Offset::Beginning)?;
        let ends: BTreeMap<_, _> = offsets(client, topic, partitions, Offset::End)?.into_iter().collect();
        Ok(firsts.into_iter().filter_map(|(id, first)| Some((id, (first, *ends.get(&id)?)))).collect::<Vec<_>>())
    };
    let answers: Vec<(i32, Result<_, KafkaError>)> = std::thread::scope(|scope| {
        let asked: Vec<_> =
            by_leader.iter().map(|(leader, partitions)| (*leader, scope.spawn(|| ask(partitions)))).collect();
        asked.into_iter().filter_map(|(leader, asked)| Some((leader, asked.join().ok()?))).collect()
    });
    let Some((leader, _)) = answers.iter().find(|(_, answer)| answer.is_ok()) else {
        let why = answers.into_iter().find_map(|(_, answer)| answer.err()).map(|error| error.to_string());
        let why = why.unwrap_or_else(|| "no partition has a leader".to_owned());
        return Err(Failure::Other(format!("cannot connect to a leader of topic {topic:?}: {why}")));
    };
    let id = topic_id(client.client(), *leader, topic, REQUEST_TIMEOUT);
    let id = id.ok_or_else(|| Failure::Other(format!("the leader of topic {topic:?} does not answer with its id")))?;
    let ranges: BTreeMap<_, _> = answers.into_iter().flat_map(|(_, answer)| answer.unwrap_or_default()).collect();
    let unreachable = info.partitions().iter().map(|partition| partition.id()).filter(|id| !ranges.contains_key(id));
    Ok(Topic { id: format!("{id:032x}"), unreachable: unreachable.collect(), ranges })
}
