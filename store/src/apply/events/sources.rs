//! Stores hooks, brokers and sources, and records what a source's holder has read.
//!
//! A source's messages and its position are written by one command, so neither moves without the other.

use campanile_model::{
    BrokerSpec, Code, HookSpec, RejectedMessage, Rejection, Reply, SourceRead, SourceRow, SourceSpec, Stored, Target,
    TaskSpec, limits, text,
};
use campanile_seam::sometimes;

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::apply::tasks::history::push_bounded;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, NamedRow};

impl Apply<'_> {
    pub(super) fn named_row<T: NamedRow>(&self, namespace: &str, name: &str) -> StoreResult<Option<T>> {
        schema::named_row(&self.read(), self.partition, namespace, name)
    }

    /// Rejects one more row where there are already `max`.
    pub(super) fn check_count<T: NamedRow>(&self, namespace: &str, change: Stored, max: usize) -> ApplyResult<()> {
        if change == Stored::Created
            && schema::named_rows::<T>(&self.read(), self.partition, Some(namespace))?.len() >= max
        {
            return reject(
                Code::LimitExceeded,
                format!("the limit of {max} {}s is reached; delete one first", T::NAME),
            );
        }
        Ok(())
    }

    pub(super) fn set_hook(&mut self, namespace: &str, name: &str, hook: Option<&HookSpec>) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let Some(change) = Stored::between(self.named_row(namespace, name)?.as_ref(), hook) else {
            return reject(Code::HookNotFound, format!("there is no hook {name:?}"));
        };
        self.check_count::<HookSpec>(namespace, change, limits::HOOKS)?;
        schema::set_named_row(self.overlay, self.partition, (namespace, name), hook);
        Ok(Reply::Stored(change))
    }

    pub fn set_broker(&mut self, name: &str, broker: Option<&BrokerSpec>) -> ApplyResult {
        let Some(change) = Stored::between(self.named_row("", name)?.as_ref(), broker) else {
            return reject(Code::BrokerNotFound, format!("there is no broker {name:?}"));
        };
        self.check_count::<BrokerSpec>("", change, limits::BROKERS)?;
        if broker.is_none() {
            let sources = schema::named_rows::<SourceRow>(&self.read(), self.partition, None)?;
            if let Some((namespace, source, _)) = sources.iter().find(|(_, _, row)| row.spec.broker == name) {
                let message =
                    format!("source {source:?} of namespace {namespace:?} reads from the broker; delete it first");
                return reject(Code::BrokerInUse, message);
            }
        }
        schema::set_named_row(self.overlay, self.partition, ("", name), broker);
        self.emit(Effect::SourcesChanged);
        Ok(Reply::Stored(change))
    }

    fn check_broker(&self, namespace: &str, name: &str) -> ApplyResult<()> {
        let broker: Option<BrokerSpec> = self.named_row("", name)?;
        BrokerSpec::usable(broker, name, namespace).map(drop).map_err(crate::apply::context::ApplyError::Rejected)
    }

    /// Rejects a definition that publishes to a broker that its namespace cannot use.
    pub fn check_brokers(&self, namespace: &str, spec: &TaskSpec) -> ApplyResult<()> {
        spec.targets().try_for_each(|target| match target {
            Target::Publish(publish) => self.check_broker(namespace, &publish.broker),
            _ => Ok(()),
        })
    }

    /// A source keeps its position and its counts while its broker and its topic stay.
    pub(super) fn set_source(&mut self, namespace: &str, name: &str, spec: Option<&SourceSpec>) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        let current: Option<SourceRow> = self.named_row(namespace, name)?;
        let change = match Stored::between(current.as_ref().map(|row| &row.spec), spec) {
            None => return reject(Code::SourceNotFound, format!("there is no source {name:?}")),
            Some(Stored::Unchanged) => return Ok(Reply::Stored(Stored::Unchanged)),
            Some(change) => change,
        };
        self.check_count::<SourceRow>(namespace, change, limits::SOURCES)?;
        spec.map_or(Ok(()), |spec| self.check_broker(namespace, &spec.broker))?;
        let row = spec.cloned().map(|spec| {
            let revision = self.next_log_position();
            match current.filter(|row| (&row.spec.broker, &row.spec.topic) == (&spec.broker, &spec.topic)) {
                Some(row) => SourceRow { spec, revision, error: None, ..row },
                None => SourceRow::new(spec, revision),
            }
        });
        schema::set_named_row(self.overlay, self.partition, (namespace, name), row.as_ref());
        self.emit(Effect::SourcesChanged);
        Ok(Reply::Stored(change))
    }

    pub(super) fn record_read(&mut self, namespace: &str, read: &SourceRead) -> ApplyResult {
        let is_current = |row: &SourceRow| {
            row.revision == read.revision && self.cached.shards.shards[usize::from(row.shard().0)] == read.holder
        };
        let Some(mut row) = self.named_row(namespace, &read.name)?.filter(is_current) else {
            sometimes!(SourceReadRefused);
            return reject(Code::LeaseLost, "the source has changed, or has moved to another node");
        };
        match &read.position {
            Err(error) => {
                let since = row.error.map_or(self.time, |(_, since)| since);
                row.error = Some((text::shorten(error.clone(), limits::ERROR_BYTES), since));
            }
            Ok(position) => {
                let mut results = self.accept_events(namespace, read.messages.iter().flatten())?.into_iter();
                for message in &read.messages {
                    let result = match message {
                        Ok(event) => results.next().transpose().map_err(|rejection| (event.id.clone(), rejection)),
                        Err(rejected) => Err(rejected.clone()),
                    };
                    match result {
                        Ok(intake) if intake.is_some_and(|intake| intake.duplicate) => row.duplicates += 1,
                        Ok(_) => row.accepted += 1,
                        Err((id, rejection)) => self.reject_message(&mut row, id, rejection),
                    }
                }
                (row.position, row.error, row.revision) = (Some(position.clone()), None, self.next_log_position());
            }
        }
        schema::set_named_row(self.overlay, self.partition, (namespace, &read.name), Some(&row));
        Ok(Reply::Revision(row.revision))
    }

    fn reject_message(&self, row: &mut SourceRow, id: String, rejection: Rejection) {
        sometimes!(MessageRejected);
        let [id, detail] = [id, rejection.message].map(|text| text::shorten(text, limits::REASON_BYTES));
        row.rejected += 1;
        let rejected = RejectedMessage { id, at: self.time, code: rejection.code.to_string(), detail };
        push_bounded(&mut row.rejects, rejected, limits::REJECTS_KEPT);
    }
}
