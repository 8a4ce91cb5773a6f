//! Stores brokers and sources.

use campanile_model::{
    AbandonedSession, BrokerKind, BrokerSpec, Code, KeptMessage, LogPosition, RejectStreak, Reply, Rule, SourceRow,
    SourceSeek, SourceSpec, Stored, Target, TaskSpec, limits,
};

use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::tasks::history::push_bounded;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, NamedRow};

/// The most topics that a source remembers as its earlier ones, and the most seeks that wait for its next connection.
const MAX_OLD_TOPICS: usize = 100;
const MAX_SEEKS: usize = 1000;

impl Apply<'_> {
    pub fn named_row<T: NamedRow>(&self, namespace: &str, name: &str) -> StoreResult<Option<T>> {
        schema::named_row(&self.read(), namespace, name)
    }

    /// Rejects one more row where there are already `max`.
    pub fn check_count<T: NamedRow>(&self, namespace: &str, change: Stored, max: usize) -> ApplyResult<()> {
        if change == Stored::Created && schema::named_rows::<T>(&self.read(), Some(namespace))?.len() >= max {
            return reject(
                Code::LimitExceeded,
                format!("the limit of {max} {}s is reached; delete one first", T::NAME),
            );
        }
        Ok(())
    }

    pub fn set_broker(&mut self, name: &str, broker: Option<&BrokerSpec>) -> ApplyResult {
        let Some(change) = Stored::between(self.named_row("", name)?.as_ref(), broker) else {
            return reject(Code::BrokerNotFound, format!("there is no broker {name:?}"));
        };
        self.check_count::<BrokerSpec>("", change, limits::BROKERS)?;
        if broker.is_none() {
            let sources = schema::named_rows::<SourceRow>(&self.read(), None)?;
            if let Some((namespace, source, _)) = sources.iter().find(|(_, _, row)| row.spec.broker == name) {
                let message =
                    format!("source {source:?} of namespace {namespace:?} reads from the broker; delete it first");
                return reject(Code::BrokerInUse, message);
            }
        }
        schema::set_named_row(self.overlay, "", name, broker);
        self.emit(Effect::SourcesChanged);
        Ok(Reply::Stored(change))
    }

    fn check_broker(&self, namespace: &str, name: &str) -> ApplyResult<BrokerKind> {
        let broker: Option<BrokerSpec> = self.named_row("", name)?;
        BrokerSpec::usable(broker, name, namespace).map(|broker| broker.kind).map_err(ApplyError::Rejected)
    }

    /// Rejects a definition that publishes to a broker that its namespace cannot use.
    pub fn check_brokers(&self, namespace: &str, spec: &TaskSpec) -> ApplyResult<()> {
        spec.targets().try_for_each(|target| match target {
            Target::Publish(publish) => self.check_broker(namespace, &publish.broker).map(drop),
            _ => Ok(()),
        })
    }

    pub(super) fn set_source(&mut self, namespace: &str, name: &str, spec: Option<&SourceSpec>) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let current: Option<SourceRow> = self.named_row(namespace, name)?;
        let change = match Stored::between(current.as_ref().map(|row| &row.spec), spec) {
            None => return reject(Code::SourceNotFound, format!("there is no source {name:?}")),
            Some(Stored::Unchanged) => return Ok(Reply::Stored(Stored::Unchanged)),
            Some(change) => change,
        };
        self.check_count::<SourceRow>(namespace, change, limits::SOURCES)?;
        let row = match spec {
            Some(spec) => {
                Some(self.changed_source(current, spec.clone(), self.check_broker(namespace, &spec.broker)?)?)
            }
            None => {
                if current.as_ref().is_some_and(|row| row.details.kept.count > 0) {
                    let prefix = schema::name_in_rule(name, "");
                    schema::delete_named_rows::<KeptMessage>(self.overlay, namespace, &prefix);
                }
                current.map_or(Ok(()), |row| self.abandon_session(row))?;
                None
            }
        };
        schema::set_named_row(self.overlay, namespace, name, row.as_ref());
        self.emit(Effect::SourcesChanged);
        Ok(Reply::Stored(change))
    }

    /// Returns a source's row after a write. It keeps its position and its counts where the position still means
    /// something.
    fn changed_source(
        &mut self,
        current: Option<SourceRow>,
        spec: SourceSpec,
        kind: BrokerKind,
    ) -> StoreResult<SourceRow> {
        let revision = self.next_log_position();
        let Some(mut row) = current else { return Ok(SourceRow::new(spec, revision)) };
        if !self.level().has(Rule::SourceProgress) {
            let is_same = (&row.spec.broker, &row.spec.topic) == (&spec.broker, &spec.topic);
            return Ok(if is_same {
                SourceRow { spec, revision, error: None, ..row }
            } else {
                SourceRow::new(spec, revision)
            });
        }
        if row.spec.without_labels() == spec.without_labels() {
            return Ok(SourceRow { spec, ..row });
        }
        if !row.spec.continues_as(&spec, kind) {
            let mut new = SourceRow::new(spec, revision);
            new.details.kept = row.details.kept;
            new.rejected = row.details.kept.count;
            self.abandon_session(row)?;
            return Ok(new);
        }
        let details = &mut *row.details;
        details.old_topics.retain(|topic| *topic != spec.topic || kind != BrokerKind::Mqtt);
        if (&row.spec.topic, &row.spec.stream) != (&spec.topic, &spec.stream) {
            push_bounded(&mut details.old_topics, row.spec.topic, MAX_OLD_TOPICS);
        }
        details.streak = RejectStreak::default();
        details.caught_up_in = None;
        details.warning = None;
        Ok(SourceRow { spec, revision, error: None, ..row })
    }

    /// Has a node end the session of a source that is gone, if its broker keeps one.
    pub(super) fn abandon_session(&mut self, source: SourceRow) -> StoreResult<()> {
        let has_sessions =
            |broker: &BrokerSpec| broker.kind == BrokerKind::Mqtt && self.level().has(Rule::MqttSessions);
        if let Some(broker) = self.named_row("", &source.spec.broker)?.filter(has_sessions) {
            let name = source.id.0.to_string();
            let session = AbandonedSession { since: self.time, broker, source };
            schema::set_named_row(self.overlay, "", &name, Some(&session));
        }
        Ok(())
    }

    pub(super) fn forget_session(&mut self, source: LogPosition) -> u32 {
        schema::set_named_row::<AbandonedSession>(self.overlay, "", &source.0.to_string(), None);
        self.emit(Effect::SourcesChanged);
        1
    }

    pub(super) fn existing_source(&self, namespace: &str, name: &str) -> ApplyResult<SourceRow> {
        self.check_namespace_open(namespace)?;
        match self.named_row(namespace, name)? {
            Some(row) => Ok(row),
            None => reject(Code::SourceNotFound, format!("there is no source {name:?}")),
        }
    }

    /// Leaves a seek for the source's next connection, which knows the broker's positions.
    pub(super) fn seek_source(&mut self, namespace: &str, name: &str, seek: SourceSeek) -> ApplyResult {
        let mut row = self.existing_source(namespace, name)?;
        let details = &mut *row.details;
        details.seeks.retain(|earlier| seek.partition.is_some() && earlier.partition != seek.partition);
        if details.seeks.len() >= MAX_SEEKS {
            return reject(Code::LimitExceeded, format!("{MAX_SEEKS} seeks already wait for the source to connect"));
        }
        details.seeks.push(seek);
        details.seek_count += u64::from(self.level().has(Rule::LastingEventIds));
        details.streak = RejectStreak::default();
        details.caught_up_in = None;
        row.revision = self.next_log_position();
        row.error = None;
        schema::set_named_row(self.overlay, namespace, name, Some(&row));
        self.emit(Effect::SourcesChanged);
        Ok(Reply::Stored(Stored::Updated))
    }
}
