//! Operations on brokers and sources.

use campanile_model::api::{BrokerView, Change, SourceView, Warning, Written};
use campanile_model::{
    BrokerKind, BrokerSpec, Code, Command, EventAction, EventStep, LogPosition, Millis, Reply, SourceRead, SourceRow,
    SourceSeek, SourceSpec, SourceStart,
};
use campanile_store::View;

use super::words::pluralize;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::{check_broker, check_source};
use crate::error::unexpected_reply;

/// How far a caller's clock may be ahead of the node's.
const CLOCK_SKEW: Millis = Millis::from_mins(1);

/// Warns that a source keeps messages that it has rejected.
pub(super) fn kept_warning(name: &str, source: &SourceRow) -> Option<Warning> {
    let count = pluralize(source.details.kept.count as usize, "rejected message");
    let message = format!(
        "it keeps {count}; `campanile source replay {name}` reads them again, and `source purge` discards them"
    );
    (source.details.kept.count > 0).then(|| Warning::new("source_rejects", message))
}

/// Warns that sources take their positions along to a broker's new hosts.
fn moved_warning(view: &View, name: &str, new: &BrokerSpec) -> ServiceResult<Option<Warning>> {
    let hosts = |broker: &BrokerSpec| broker.address().map(|address| address.hosts).unwrap_or_default();
    let has_moved = |old: BrokerSpec| hosts(&old).iter().all(|host| !hosts(new).contains(host));
    let sources = view.all_named::<SourceRow>(None)?;
    let has_position = |row: &SourceRow| row.position.as_ref().is_some_and(|position| !position.stream.is_empty());
    let count = sources.iter().filter(|(.., row)| row.spec.broker == name && has_position(row)).count();
    let message = format!(
        "the positions of {} were made at the old address; if this is another server, they may skip or repeat messages, \
         so choose each place with `campanile source seek`",
        pluralize(count, "source")
    );
    let is_moved = count > 0 && view.named("", name)?.is_some_and(has_moved);
    Ok(is_moved.then(|| Warning::new("source_position", message).with_field("url")))
}

/// Warns about what a new topic or broker means for the messages of a source that has been reading.
fn position_warning(old: &SourceRow, new: &SourceSpec, kind: BrokerKind) -> Option<Warning> {
    let is_same = (&old.spec.broker, &old.spec.topic, &old.spec.stream) == (&new.broker, &new.topic, &new.stream);
    let position = old.position.as_ref().filter(|_| !is_same)?;
    let message = match (old.spec.continues_as(new, kind), kind) {
        (true, BrokerKind::Nats) if old.spec.topic == new.topic => {
            "the source keeps its position in the same stream or a mirror of it, and begins by its `start` in any other"
        }
        (true, BrokerKind::Nats) => {
            "within its stream the source keeps its position, so older messages of the new subjects are not read; \
             `campanile source seek` goes back"
        }
        (true, _) => return None,
        (false, BrokerKind::Mqtt) => "the source starts a new session; what waits in the old one is not read",
        (false, BrokerKind::Amqp) if position.stream.is_empty() => return None,
        (false, _) if new.start == SourceStart::Latest => {
            "the source loses its position, and goes on after the newest message"
        }
        (false, _) => {
            "the source loses its position, and reads every message that the topic has, also any that it has read before"
        }
    };
    Some(Warning::new("source_position", message).with_field("topic"))
}

fn set_source(namespace: String, name: &str, source: Option<SourceSpec>) -> Command {
    Command::EventAction { namespace, action: Box::new(EventAction::SetSource { name: name.to_owned(), source }) }
}

impl Service {
    /// Lists the brokers by name.
    pub async fn list_brokers(&self, by: &Principal) -> ServiceResult<Vec<BrokerView>> {
        self.authorize(&op::LIST_BROKERS, by, None).await?;
        self.barrier(Consistency::Linearizable).await?;
        Ok(self.view().all_named(None)?.into_iter().map(|(_, name, broker)| BrokerView::new(name, broker)).collect())
    }

    pub async fn get_broker(&self, by: &Principal, name: String) -> ServiceResult<BrokerView> {
        self.authorize(&op::GET_BROKER, by, None).await?;
        self.barrier(Consistency::Linearizable).await?;
        match self.view().named("", &name)? {
            Some(broker) => Ok(BrokerView::new(name, broker)),
            None => Err(ServiceError::new(Code::BrokerNotFound, format!("there is no broker {name:?}"))),
        }
    }

    /// Creates or replaces a broker. Nothing connects to it until a source or a run needs it.
    pub async fn put_broker(&self, by: &Principal, name: String, broker: BrokerSpec) -> ServiceResult<Written> {
        self.authorize(&op::PUT_BROKER, by, None).await?;
        check_broker(&name, &broker)?;
        self.barrier(Consistency::Linearizable).await?;
        let warning = moved_warning(&self.view(), &name, &broker)?;
        let mut written =
            self.store(by, Command::SetBroker { name: name.clone(), broker: Some(Box::new(broker)) }, name).await?;
        written.warnings.extend(warning);
        Ok(written)
    }

    pub async fn delete_broker(&self, by: &Principal, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_BROKER, by, None).await?;
        self.write(by, Command::SetBroker { name, broker: None }).await.map(drop)
    }

    /// Lists a namespace's sources by name.
    pub async fn list_sources(&self, by: &Principal, namespace: &str) -> ServiceResult<Vec<SourceView>> {
        self.authorize(&op::LIST_SOURCES, by, Some(namespace)).await?;
        self.source_views(namespace).await
    }

    pub async fn get_source(&self, by: &Principal, namespace: &str, name: &str) -> ServiceResult<SourceView> {
        self.authorize(&op::GET_SOURCE, by, Some(namespace)).await?;
        let source = self.source_views(namespace).await?.into_iter().find(|source| source.name == name);
        source.ok_or_else(|| ServiceError::new(Code::SourceNotFound, format!("there is no source {name:?}")))
    }

    async fn source_views(&self, namespace: &str) -> ServiceResult<Vec<SourceView>> {
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        let shards = view.shards()?.shards;
        let source = |(_, name, row): (_, _, SourceRow)| {
            let holder = shards[usize::from(row.shard().0)];
            SourceView::new(name, row, holder)
        };
        Ok(view.all_named(Some(namespace))?.into_iter().map(source).collect())
    }

    pub async fn put_source(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        source: SourceSpec,
        has_start: bool,
    ) -> ServiceResult<Written> {
        self.authorize(&op::PUT_SOURCE, by, Some(&namespace)).await?;
        check_source(&name, &source)?;
        self.barrier(Consistency::Linearizable).await?;
        let mut warnings = Vec::new();
        if let Some(broker) = self.view().named::<BrokerSpec>("", &source.broker)? {
            if source.stream.is_some() && broker.kind != BrokerKind::Nats {
                return Err(ServiceError::field(
                    Code::InvalidField,
                    "stream",
                    "only a source of a nats broker takes a stream",
                ));
            }
            if let Some(old) = self.view().named::<SourceRow>(&namespace, &name)? {
                let has_position = old.position.as_ref().is_some_and(|position| !position.stream.is_empty());
                if has_position && old.spec.broker != source.broker && broker.kind != BrokerKind::Mqtt && !has_start {
                    let message = "the source loses its position at another broker; set `start` to earliest to read \
                                   every message that the topic has, or to latest to read only new ones";
                    return Err(ServiceError::field(Code::InvalidField, "start", message));
                }
                warnings.extend(position_warning(&old, &source, broker.kind));
                warnings.extend(kept_warning(&name, &old));
                let mut resumed = old.spec.clone();
                resumed.paused = false;
                if old.spec.paused && !source.paused && resumed != source {
                    warnings.push(Warning::new("source_resumed", "the source was paused, and this resumes it"));
                }
            }
        }
        let mut written = self.store(by, set_source(namespace, &name, Some(source)), name).await?;
        if written.change == Change::Updated {
            written.warnings = warnings;
        }
        Ok(written)
    }

    /// Reads a source's row with every acknowledged write.
    pub(super) async fn existing_source(&self, namespace: &str, name: &str) -> ServiceResult<SourceRow> {
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), namespace)?;
        let missing = || ServiceError::new(Code::SourceNotFound, format!("there is no source {name:?}"));
        self.view().named(namespace, name)?.ok_or_else(missing)
    }

    /// Has a source go on at another place, from its next connection on.
    pub async fn seek_source(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        mut seek: SourceSeek,
    ) -> ServiceResult<Written> {
        self.authorize(&op::SEEK_SOURCE, by, Some(&namespace)).await?;
        let row = self.existing_source(&namespace, &name).await?;
        let kind = self.view().named::<BrokerSpec>("", &row.spec.broker)?.map(|broker| broker.kind);
        let places =
            usize::from(seek.to.is_some()) + usize::from(seek.next.is_some()) + usize::from(seek.time.is_some());
        let partitions = row.position.as_ref().map_or(0, |position| position.partitions.len());
        // A stream of RabbitMQ that has no offset yet is failing.
        let is_queue = row.error.is_none() && row.position.as_ref().is_some_and(|position| position.stream.is_empty());
        let is_kafka = kind == Some(BrokerKind::Kafka);
        let rules = [
            ("to", places != 1, "set exactly one of to, next and time"),
            (
                "to",
                kind == Some(BrokerKind::Mqtt) || (kind == Some(BrokerKind::Amqp) && is_queue),
                "the broker keeps this source's position; only streams and Kafka topics can be read from another place",
            ),
            ("time", seek.time > Some(self.clock.now().saturating_add(CLOCK_SKEW)), "the time is in the future"),
            ("partition", seek.partition.is_some() && !is_kafka, "only Kafka has partitions"),
            (
                "partition",
                is_kafka && seek.next.is_some() && seek.partition.is_none() && partitions != 1,
                "an offset needs its partition",
            ),
            (
                "partition",
                partitions > 0
                    && seek.partition.is_some_and(|id| {
                        row.position.iter().flat_map(|position| &position.partitions).all(|known| known.id != id)
                    }),
                "the source has no such partition",
            ),
        ];
        if let Some((field, _, message)) = rules.into_iter().find(|(_, is_broken, _)| *is_broken) {
            return Err(ServiceError::field(Code::InvalidField, field, message));
        }
        // What is published until the source connects again is newer than the seek.
        if seek.to == Some(SourceStart::Latest) && (row.spec.paused || row.error.is_some()) {
            seek.to = None;
            seek.time = Some(self.clock.now());
        }
        let action = Box::new(EventAction::SeekSource { name: name.clone(), seek });
        let mut written = self.store(by, Command::EventAction { namespace, action }, name).await?;
        let message = "messages that this skips never run, and those that it goes back to run again unless they are still in the event window";
        written.warnings.push(Warning::new("source_position", message));
        Ok(written)
    }

    pub async fn delete_source(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_SOURCE, by, Some(&namespace)).await?;
        self.write(by, set_source(namespace, &name, None)).await.map(drop)
    }

    /// Commits a step that this node has taken for a namespace's events.
    pub async fn record_step(&self, namespace: String, step: EventStep) -> ServiceResult<()> {
        self.write(&Principal::cluster(), Command::EventStep { namespace, step: Box::new(step) }).await.map(drop)
    }

    /// Commits what this node has read from a source, and returns the source's new revision.
    pub async fn record_read(&self, namespace: String, read: SourceRead) -> ServiceResult<LogPosition> {
        let command = Command::EventStep { namespace, step: Box::new(EventStep::Read(read)) };
        match self.write(&Principal::cluster(), command).await? {
            Reply::Revision(revision) => Ok(revision),
            other => Err(unexpected_reply(&other, "a source's messages")),
        }
    }
}
