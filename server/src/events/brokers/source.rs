//! Reads one source: takes a batch of messages, commits it with the position after it, and only then acknowledges it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{
    BrokerKind, BrokerSpec, Code, KeptMessage, LogPosition, Millis, RejectStreak, ShardOwner, SourceGap, SourceRead,
    SourceRow, SourceSeek, SourceStart, Timestamp, limits,
};
use campanile_seam::broker::{Connector, Message, Reader, Subscription};
use campanile_seam::{self as seam};
use futures::FutureExt;
use rand::Rng;

use super::progress::Progress;
use super::room::{is_full_of_rejects, room};
use super::{Signal, sessions, usable_broker, with_timeout};
use crate::events::message;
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
/// How long before a node starts to read a source its last holder may have stopped.
const HANDOVER: Millis = Millis::from_secs(30);
/// How long a reader gets to close, and this node to apply a commit.
const SHORT_WAIT: Duration = Duration::from_secs(2);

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

pub(super) struct Source {
    pub service: Service,
    pub connector: Option<Arc<dyn Connector>>,
    pub namespace: String,
    pub name: String,
    pub holder: ShardOwner,
    /// The source ends after this, once it has acknowledged what it has committed.
    pub stopped: Signal,
}

/// One connection, and what the source has done on it.
struct Connection {
    reader: Box<dyn Reader>,
    /// The source's row and its broker when the connection was made.
    row: SourceRow,
    broker: BrokerSpec,
    client_id: String,
    streak: RejectStreak,
    /// The next commit, without its position. After a commit, it has that commit's position.
    read: SourceRead,
    /// The numbers of the source's kept messages, which a seek or a person may bring again, by their fingerprints.
    kept: BTreeMap<u128, u64>,
    /// The current Raft term, and since when the connection has been read in it.
    term: (u64, Instant),
    progress: Progress,
    /// When the broker's secrets were last compared.
    checked_at: Instant,
}

impl Source {
    /// Reads the source, and connects again after every failure.
    pub async fn run(&self) {
        let clock = &self.service.clock;
        let mut delay = RETRY_DELAY;
        loop {
            let started = clock.instant();
            match self.connect_and_read().await {
                _ if self.is_stopped() => return,
                Stop::Failed(error) => self.report(error).await,
                Stop::Interrupted => {}
            }
            let has_lasted = clock.instant().saturating_duration_since(started) > MAX_RETRY_DELAY;
            delay = if has_lasted { RETRY_DELAY } else { (delay * 2).min(MAX_RETRY_DELAY) };
            if self.unless_stopped(clock.sleep(delay)).await.is_err() {
                return;
            }
        }
    }

    fn is_stopped(&self) -> bool {
        self.stopped.clone().now_or_never().is_some()
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, Stop> {
        tokio::select! {
            biased;
            _ = self.stopped.clone() => Err(Stop::Interrupted),
            result = work => Ok(result),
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

    async fn connect_and_read(&self) -> Stop {
        let mut connection = match self.unless_stopped(self.connect()).await.flatten() {
            Ok(connection) => connection,
            Err(stop) => return stop,
        };
        let Err(stop) = self.read(&mut connection).await;
        // The broker releases what is left when it notices that the connection is gone.
        let _ = seam::timeout(SHORT_WAIT, connection.reader.close()).await;
        stop
    }

    async fn connect(&self) -> Result<Connection, Stop> {
        self.wait_for_room(None).await?;
        let row = self.current_row().await?;
        self.check_rejects(&row, row.details.streak)?;
        let connector = self.connector.as_ref().ok_or("this node was built without clients for brokers".to_owned())?;
        let client_id = sessions::client_id(&self.service, &row).ok_or(Stop::Interrupted)?;
        let broker = usable_broker(&self.service, &self.namespace, &row.spec.broker)?;
        let mut seeks = row.details.seeks.clone();
        let failing_since = row.error.as_ref().map(|(_, since)| *since);
        // A new source that could not connect at once must not skip what has come since.
        if row.position.is_none() && row.spec.start == SourceStart::Latest && failing_since.is_some() {
            seeks.insert(0, SourceSeek::default());
            seeks[0].time = failing_since;
        }
        let subscription = Subscription {
            broker: broker.clone(),
            source: row.spec.clone(),
            client_id: client_id.clone(),
            position: row.position.clone(),
            old_topics: row.details.old_topics.clone(),
            seeks,
        };
        let reader = with_timeout(connector.subscribe(subscription)).await?;
        if let Some(detail) = reader.position_warning() {
            tracing::warn!(namespace = self.namespace, source = self.name, detail, "a source may have a gap");
        }
        let mut read = SourceRead::new(&self.name, self.holder, row.revision, Err(String::new()));
        read.behind_since = failing_since.unwrap_or(self.service.clock.now()).saturating_sub(HANDOVER);
        let kept = if row.details.kept.count > 0 {
            self.kept_messages(row.details.kept.first).await?
        } else {
            BTreeMap::new()
        };
        let now = self.service.clock.instant();
        let streak = row.details.streak;
        let term = (self.service.replica.status().term, now);
        Ok(Connection {
            reader,
            row,
            broker,
            client_id,
            streak,
            read,
            kept,
            term,
            progress: Progress::default(),
            checked_at: now,
        })
    }

    async fn kept_messages(&self, first: u64) -> Result<BTreeMap<u128, u64>, Stop> {
        let view = self.service.view();
        let namespace = self.namespace.clone();
        let name = self.name.clone();
        let read = move || {
            let numbered = |kept: KeptMessage| Some((fingerprint(&kept.message)?, kept.number));
            view.kept_messages(&namespace, &name, first)
                .filter_map(|kept| kept.map(numbered).transpose())
                .collect::<Result<_, _>>()
        };
        Ok(seam::run_blocking(read).await.map_err(|_| Stop::Interrupted)??)
    }

    /// Fails if the source must not reject more messages.
    fn check_rejects(&self, row: &SourceRow, streak: RejectStreak) -> Result<(), Stop> {
        let name = &self.name;
        let why = if streak.is_too_long() {
            let last = row.rejects.last().map(|last| format!(", the last because {}", last.detail)).unwrap_or_default();
            format!("it rejected {} messages in a row{last}", streak.rejected)
        } else if is_full_of_rejects(&self.service.view(), &self.namespace, name, row)? {
            format!("it has no room for more than its {} rejected messages", row.details.kept.count)
        } else {
            return Ok(());
        };
        Err(Stop::Failed(format!(
            "the source has stopped, because {why}; correct it and run `campanile source replay {name}`, or discard \
             the rejected messages with `campanile source purge {name}`"
        )))
    }

    /// Reads until something fails. The first position is committed before any message is read, so that `start: latest`
    /// holds from now on.
    async fn read(&self, connection: &mut Connection) -> Result<Infallible, Stop> {
        let mut is_drained = false;
        loop {
            if self.prepare_commit(connection, is_drained).await? {
                self.commit(&mut connection.read).await?;
                // The broker sends more for each acknowledgement.
                let (room, _) = room(&self.service.view(), &self.namespace)?;
                let limited = with_timeout(connection.reader.limit(room as usize)).await;
                with_timeout(connection.reader.acknowledge()).await?;
                limited?;
            }
            self.check_unchanged(connection).await?;
            let room = self.unless_stopped(self.wait_for_room(Some(&mut *connection))).await??;
            is_drained = self.read_batch(connection, room.min(limits::EVENT_BATCH)).await?;
        }
    }

    /// Completes the connection's next commit, and returns whether it has anything to record.
    async fn prepare_commit(&self, connection: &mut Connection, is_drained: bool) -> Result<bool, Stop> {
        let Connection { reader, read, term, progress, .. } = connection;
        let position = with_timeout(reader.position()).await?;
        let clock = &self.service.clock;
        let gaps = reader.take_gaps();
        let warning = reader.warning();
        for (messages, detail) in &gaps {
            tracing::warn!(namespace = self.namespace, source = self.name, messages, detail, "a source has a gap");
        }
        let before = (read.caught_up_in, read.warning.clone(), read.client_id.is_some());
        let current_term = self.service.replica.status().term;
        if term.0 != current_term {
            *term = (current_term, clock.instant());
            read.caught_up_in = None;
        }
        let is_at_end = is_drained && position.partitions.iter().all(|partition| partition.lag == 0);
        // A busy source may never drain its broker. These two tell its lag with every message.
        let is_current = is_drained || matches!(connection.broker.kind, BrokerKind::Kafka | BrokerKind::Nats);
        // A new connection does not know its lag yet.
        let is_new = clock.instant().saturating_duration_since(term.1) < IDLE_WAIT;
        if is_new || !progress.keeps_up(&position.partitions, clock.instant()) || warning.is_some() {
            read.caught_up_in = None;
        } else if is_current {
            read.caught_up_in = Some(current_term);
        }
        read.warning = warning.or_else(|| reader.position_warning());
        read.gaps = gaps.into_iter().map(|(messages, detail)| SourceGap::new(clock.now(), messages, detail)).collect();
        read.client_id = Some(connection.client_id.clone());
        // A row from below level 17 has no such time.
        if (is_at_end && before.0 == Some(current_term)) || read.behind_since == Timestamp::default() {
            read.behind_since = clock.now();
        }
        let is_news = read.position.as_ref() != Ok(&position)
            || before != (read.caught_up_in, read.warning.clone(), read.client_id.is_some());
        read.position = Ok(position);
        Ok(is_news || !read.messages.is_empty() || !read.gaps.is_empty() || self.row()?.error.is_some())
    }

    /// Fails if the source has been moved by a seek, has rejected too much, or has other credentials now.
    async fn check_unchanged(&self, connection: &mut Connection) -> Result<(), Stop> {
        let row = if connection.streak.is_too_long() { self.current_row().await? } else { self.row()? };
        self.check_rejects(
            &row,
            if row.details.streak.is_too_long() { row.details.streak } else { connection.streak },
        )?;
        let now = self.service.clock.instant();
        if now.saturating_duration_since(connection.checked_at) >= IDLE_WAIT {
            connection.checked_at = now;
            let mut broker = usable_broker(&self.service, &self.namespace, &row.spec.broker)?;
            broker.labels.clone_from(&connection.broker.labels);
            if broker != connection.broker {
                return Err(Stop::Interrupted);
            }
        }
        if row.revision > connection.read.revision { Err(Stop::Interrupted) } else { Ok(()) }
    }

    /// Adds at most `max` messages to the next commit. Returns whether the broker had no more.
    async fn read_batch(&self, connection: &mut Connection, max: usize) -> Result<bool, Stop> {
        let Connection { reader, row, streak, read, kept, .. } = connection;
        let clock = &self.service.clock;
        let unique = seam::rng().next_u64();
        let mut bytes = 0;
        let mut ends_at = None;
        while read.messages.len() < max
            && bytes < BATCH_BYTES
            && !streak.is_too_long()
            && ends_at.is_none_or(|at| clock.instant() < at)
        {
            let next = match read.messages.is_empty() {
                true => self.unless_stopped(with_timeout(reader.next(IDLE_WAIT))).await?,
                false => with_timeout(reader.next(BATCH_WAIT)).await,
            };
            let Some(mut message) = next? else { return Ok(true) };
            ends_at.get_or_insert_with(|| clock.instant() + BATCH_TIME);
            let event =
                message::to_event(&self.name, &row.spec, &message, || format!("{unique:016x}-{}", read.messages.len()));
            bytes += event.as_ref().map_or(message.bytes(), |event| event.bytes());
            streak.add(event.is_err());
            read.sent_at.push(message.sent_at.or_else(|| event.as_ref().ok()?.attribute("time")?.parse().ok()));
            read.superseded.extend((!kept.is_empty()).then(|| kept.remove(&fingerprint(&message)?)).flatten());
            if event.is_err() {
                reader.reject_last();
                message.is_cut = message.body.len() > limits::KEPT_MESSAGE_BYTES;
                message.body.truncate(limits::KEPT_MESSAGE_BYTES);
                message.headers.retain(|(name, _)| !message::is_credential(name));
                read.rejected.push(message);
            }
            read.messages.push(event);
        }
        Ok(false)
    }

    /// Waits until this node has its lease and the namespace can take events. Returns how many to read.
    async fn wait_for_room(&self, mut connection: Option<&mut Connection>) -> Result<usize, Stop> {
        let clock = &self.service.clock;
        let mut leased_at = clock.instant();
        loop {
            if self.service.replica.may_deliver(self.service.view().index()) {
                leased_at = clock.instant();
                let (room, quota) = room(&self.service.view(), &self.namespace)?;
                let taken = match &mut connection {
                    Some(connection) => with_timeout(connection.reader.limit(room as usize)).await?,
                    None => 0,
                };
                match (room, quota) {
                    (0, _) if taken > 0 => return Ok(taken),
                    (0, Some(quota)) => {
                        connection.iter_mut().for_each(|connection| connection.read.caught_up_in = None);
                        self.report(format!("the namespace's quota of {quota} is full")).await;
                    }
                    (0, None) => {}
                    (room, _) => return Ok(room as usize),
                }
            } else if clock.instant().saturating_duration_since(leased_at) > PATIENCE {
                return Err(Stop::Interrupted);
            }
            clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Commits a read, and empties it for the next messages.
    async fn commit(&self, read: &mut SourceRead) -> Result<(), Stop> {
        read.revision = self.propose(read).await?;
        (read.messages, read.rejected, read.gaps, read.sent_at, read.superseded) = Default::default();
        let quota = self.service.view().namespace(&self.namespace)?.map(|row| row.quota()).unwrap_or_default();
        if quota.live_runs.or(quota.events).is_some() {
            // The room that is left must count these messages.
            self.service.replica.wait_applied(read.revision.index(), SHORT_WAIT).await;
        }
        Ok(())
    }

    /// Proposes a read until it is committed, and returns the source's new revision.
    async fn propose(&self, read: &mut SourceRead) -> Result<LogPosition, Stop> {
        let clock = &self.service.clock;
        let mut may_be_committed = false;
        let mut refused_at = clock.instant();
        loop {
            let ServiceError(rejection) = match self.service.record_read(self.namespace.clone(), read.clone()).await {
                Ok(revision) => return Ok(revision),
                Err(error) => error,
            };
            match rejection.code {
                Code::LeaseLost if may_be_committed => {
                    // Only this node moves the position while it holds the source.
                    let row = self.current_row().await?;
                    let is_holder = self.service.view().shards()?.shards[usize::from(row.shard().0)] == self.holder;
                    let is_committed = is_holder && row.position.as_ref() == read.position.as_ref().ok();
                    // A seek has changed the revision too.
                    return (is_committed && row.details.seeks.is_empty())
                        .then_some(row.revision)
                        .ok_or(Stop::Interrupted);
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
            if clock.instant().saturating_duration_since(refused_at) > PATIENCE
                || (self.is_stopped() && !may_be_committed)
            {
                return Err(Stop::Interrupted);
            }
            read.caught_up_in = None;
            clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Shows an error in the source's status, unless it is there already.
    async fn report(&self, error: String) {
        let error = campanile_model::text::shorten(error, limits::ERROR_BYTES);
        let Ok(row) = self.row() else { return };
        if row.error.is_none_or(|(shown, _)| shown != error) {
            tracing::warn!(namespace = self.namespace, source = self.name, error, "a source cannot be read");
            let read = SourceRead::new(&self.name, self.holder, row.revision, Err(error));
            // The next failure is reported again.
            let _ = self.service.record_read(self.namespace.clone(), read).await;
        }
    }
}

/// Identifies a message that has an id. Two without one may be equal, and still be two.
fn fingerprint(message: &Message) -> Option<u128> {
    let id = xxhash_rust::xxh3::xxh3_64(message.id.as_ref()?.as_bytes());
    Some(xxhash_rust::xxh3::xxh3_128_with_seed(&message.body, id))
}
