//! Reads one source: takes a batch of messages, commits it with the position after it, and only then acknowledges it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{
    CloudEvent, Code, LogPosition, Rejection, ShardOwner, SourcePosition, SourceRead, SourceRow, limits,
};
use campanile_seam::broker::{Connector, Reader, Subscription};
use campanile_seam::{self as seam, knob};
use rand::Rng;

use super::{message, usable_broker, with_timeout};
use crate::service::{Consistency, Service, ServiceError};

/// How long a read waits for the first message of a batch, and for each further one.
const IDLE_WAIT: Duration = Duration::from_secs(1);
const BATCH_WAIT: Duration = Duration::from_millis(1);
/// A batch ends at this size, and this long after its first message.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_TIME: Duration = Duration::from_millis(20);
/// The pause before something is tried again. For connections it doubles up to the maximum.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a connection stays open while the node has no lease or cannot commit. A change of leader is shorter, and
/// reconnecting makes some brokers count a redelivery.
const PATIENCE: Duration = Duration::from_secs(15);

/// Why a connection ends.
enum Stop {
    /// The source's status is to show this.
    Failed(String),
    /// The cluster is unavailable, or the source has changed.
    Interrupted,
}

impl From<String> for Stop {
    fn from(error: String) -> Self {
        Self::Failed(error)
    }
}

impl From<campanile_store::StoreError> for Stop {
    fn from(error: campanile_store::StoreError) -> Self {
        Self::Failed(error.to_string())
    }
}

type Messages = Vec<Result<CloudEvent, (String, Rejection)>>;

pub(super) struct Source {
    pub service: Service,
    pub connector: Option<Arc<dyn Connector>>,
    pub namespace: String,
    pub name: String,
    pub holder: ShardOwner,
}

impl Source {
    /// Reads the source, and connects again after every failure.
    pub async fn run(&self) {
        let (clock, mut delay) = (&self.service.clock, RETRY_DELAY);
        loop {
            let started = clock.instant();
            if let Err(Stop::Failed(error)) = self.read().await {
                self.report(error).await;
            }
            let has_lasted = clock.instant().saturating_duration_since(started) > MAX_RETRY_DELAY;
            delay = if has_lasted { RETRY_DELAY } else { (delay * 2).min(MAX_RETRY_DELAY) };
            clock.sleep(delay).await;
        }
    }

    fn row(&self) -> Result<SourceRow, Stop> {
        self.service.view().named(&self.namespace, &self.name)?.ok_or(Stop::Interrupted)
    }

    /// Reads the source's row with every acknowledged write.
    async fn current_row(&self) -> Result<SourceRow, Stop> {
        self.service.barrier(Consistency::Linearizable).await.map_err(|_| Stop::Interrupted)?;
        self.row()
    }

    /// Connects, and reads until something fails.
    async fn read(&self) -> Result<Infallible, Stop> {
        self.wait_for_room().await?;
        let row = self.current_row().await?;
        let connector = self.connector.as_ref().ok_or("this node was built without clients for brokers".to_owned())?;
        let cluster = self.service.replica.cluster_id().ok_or(Stop::Interrupted)?;
        let subscription = Subscription {
            broker: usable_broker(&self.service, &self.namespace, &row.spec.broker)?,
            source: row.spec.clone(),
            client_id: format!("campanile-{cluster}-{}", row.id.0),
            position: row.position.clone(),
        };
        let mut reader = with_timeout(connector.subscribe(subscription)).await?;
        let (mut revision, mut committed, mut messages) = (row.revision, None, Vec::new());
        loop {
            // The first position is committed before any message is read, so that `start: latest` holds from now on.
            let position = with_timeout(reader.position()).await?;
            let is_news = committed.as_ref() != Some(&position) || self.row()?.error.is_some();
            if !messages.is_empty() || is_news {
                revision = self.commit(revision, messages, &position).await?;
                with_timeout(reader.acknowledge()).await?;
                committed = Some(position);
            }
            let room = self.wait_for_room().await?;
            messages = self.read_batch(&mut *reader, &row, room).await?;
        }
    }

    async fn read_batch(&self, reader: &mut dyn Reader, row: &SourceRow, max: usize) -> Result<Messages, Stop> {
        let (mut messages, mut bytes, mut ends_at) = (Vec::new(), 0, None);
        let (clock, unique) = (&self.service.clock, seam::rng().next_u64());
        while messages.len() < max && bytes < BATCH_BYTES && ends_at.is_none_or(|at| clock.instant() < at) {
            let wait = if messages.is_empty() { IDLE_WAIT } else { BATCH_WAIT };
            let Some(message) = with_timeout(reader.next(wait)).await? else { break };
            ends_at.get_or_insert_with(|| clock.instant() + BATCH_TIME);
            bytes += message.body.len();
            messages.push(message::to_event(
                &self.name,
                &row.spec,
                message,
                format!("{unique:016x}-{}", messages.len()),
            ));
        }
        Ok(messages)
    }

    /// Waits until this node has its lease and the namespace can take events. Returns how many it can take.
    async fn wait_for_room(&self) -> Result<usize, Stop> {
        let clock = &self.service.clock;
        let mut leased_at = clock.instant();
        loop {
            if self.service.replica.may_deliver(self.service.view().index()) {
                leased_at = clock.instant();
                match self.room()? {
                    (0, Some(quota)) => self.report(format!("the namespace's quota of {quota} is full")).await,
                    (0, None) => {}
                    (room, _) => return Ok(room as usize),
                }
            } else if clock.instant().saturating_duration_since(leased_at) > PATIENCE {
                return Err(Stop::Interrupted);
            }
            clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Returns how many events fit into the next batch, and the quota that limits them, if one does.
    fn room(&self) -> Result<(u64, Option<&'static str>), Stop> {
        let view = self.service.view();
        let (namespace, inbox) =
            (view.namespace(&self.namespace)?.ok_or(Stop::Interrupted)?, view.inbox(&self.namespace)?);
        let quota = namespace.quota();
        let runs = quota.live_runs.unwrap_or(u64::MAX).saturating_sub(namespace.counts.live_runs);
        let limits = [
            (quota.events.unwrap_or(limits::EVENTS_KEPT).saturating_sub(inbox.sent), Some("events")),
            (runs, Some("live runs")),
            (runs.saturating_sub(inbox.backlog()), None),
            (knob!(EventBacklog, limits::EVENT_BACKLOG).saturating_sub(inbox.backlog()), None),
        ];
        let batch = (limits::EVENT_BATCH as u64, None);
        Ok(limits.into_iter().fold(batch, |least, limit| if limit.0 < least.0 { limit } else { least }))
    }

    /// Commits messages with the position after them, and returns the source's new revision.
    async fn commit(
        &self,
        revision: LogPosition,
        messages: Messages,
        position: &SourcePosition,
    ) -> Result<LogPosition, Stop> {
        let (name, holder, clock) = (self.name.clone(), self.holder, &self.service.clock);
        let read = SourceRead { name, holder, revision, messages, position: Ok(position.clone()) };
        let (mut may_be_committed, mut refused_at) = (false, clock.instant());
        loop {
            let ServiceError(rejection) = match self.service.record_read(self.namespace.clone(), read.clone()).await {
                Ok(revision) => return Ok(revision),
                Err(error) => error,
            };
            match rejection.code {
                Code::LeaseLost if may_be_committed => {
                    // Only this node moves the position while it holds the source.
                    let row = self.current_row().await?;
                    let is_holder = self.service.view().shards()?.shards[usize::from(row.shard().0)] == holder;
                    let is_committed = is_holder && row.position.as_ref() == Some(position);
                    return is_committed.then_some(row.revision).ok_or(Stop::Interrupted);
                }
                // Others have taken the room. The source connects again with a smaller batch if that lasts.
                Code::QuotaExceeded => {}
                Code::DiskFull => {
                    refused_at = clock.instant();
                    self.report(rejection.message).await;
                }
                code if code.is_retryable() => may_be_committed |= code == Code::OutcomeUnknown,
                _ => return Err(Stop::Interrupted),
            }
            if clock.instant().saturating_duration_since(refused_at) > PATIENCE {
                return Err(Stop::Interrupted);
            }
            clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Shows an error in the source's status, unless it is there already.
    async fn report(&self, error: String) {
        let error = campanile_model::text::shorten(error, limits::ERROR_BYTES);
        let Ok(row) = self.row() else { return };
        if row.error.is_none_or(|(shown, _)| shown != error) {
            tracing::warn!(namespace = self.namespace, source = self.name, error, "a source cannot be read");
            let (name, messages) = (self.name.clone(), Vec::new());
            let read = SourceRead { name, holder: self.holder, revision: row.revision, messages, position: Err(error) };
            // The next failure is reported again.
            let _ = self.service.record_read(self.namespace.clone(), read).await;
        }
    }
}
