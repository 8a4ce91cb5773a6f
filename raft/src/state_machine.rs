//! Applies committed entries to the store, makes the state durable, and installs received snapshots.
//!
//! One task, on its own thread, owns the store's only writer. Entries are applied in chunks. Each chunk is one engine
//! batch, which includes the applied index and membership. Effects are published and proposers get their replies only
//! after the batch is written.
//!
//! openraft takes a chunk for applied once the writer has it, which saves waking the consensus thread for the result.
//! Every other call first waits for the writer, so only openraft's metrics are ahead, by one chunk. [`Position`] is exact.
//!
//! Building a snapshot, in openraft's terms, only makes the state durable, so that the log before it may be purged. The
//! files for a follower are created when one is sent a snapshot (see `network::snapshot`), which in most clusters never
//! happens.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::{Level, Reply, codec};
use campanile_seam::{self as seam, Supervisor, clock, knob, planted};
use campanile_store::{Applier, ReceivedSnapshot, Store, StoreError};

use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::{mpsc, oneshot, watch};

use crate::effects::Publisher;
use crate::encoding::{AppliedMeta, RecordError, record_bytes};
use crate::levels::Levels;
use crate::metrics::Metrics;
use crate::types::{Entry, LogId, Replies, SnapshotMeta, StoredMembership, TypeConfig};

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The limits of one chunk, in entries and in bytes.
const CHUNK_ENTRIES: usize = 256;
const CHUNK_BYTES: usize = 4 << 20;
/// A batch that has grown to this is written.
const BATCH_BYTES: usize = 4 << 20;

/// A snapshot as openraft passes it around: a handle on files, never the bytes.
pub enum SnapshotData {
    /// This node's state at the time of sending, at this index or a later one.
    Local { store: Store, at_least: u64 },
    /// A completely received snapshot, ready to be installed.
    Received(Box<ReceivedSnapshot>),
}

/// The last applied entry of a state, and the membership at that point.
#[derive(Clone, Debug, Default)]
pub struct Position {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
}

impl Position {
    /// Decodes the metadata stored with a state. An empty state has none.
    pub fn decode(applied_meta: Option<&[u8]>) -> Result<Self, RecordError> {
        let Some(applied_meta) = applied_meta.filter(|applied_meta| !applied_meta.is_empty()) else {
            return Ok(Self::default());
        };
        let applied_meta: AppliedMeta = codec::decode(applied_meta)?;
        Ok(Self { applied: applied_meta.applied(), membership: applied_meta.membership()? })
    }

    fn encode(&self, level: Level) -> Vec<u8> {
        codec::encode(&AppliedMeta::new(self.applied, &self.membership), level)
    }

    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    pub fn index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index)
    }
}

/// The position up to which the state is known to be durable. Clones share it.
#[derive(Clone)]
struct Durable(Arc<Mutex<Position>>);

impl Durable {
    fn new(position: Position) -> Self {
        Self(Arc::new(Mutex::new(position)))
    }

    fn get(&self) -> Position {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Moves the position forward only: a snapshot may have been installed while an older state was being flushed.
    fn advance(&self, position: Position) {
        let mut durable = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if position.index() > durable.index() {
            *durable = position;
        }
    }
}

/// Work for the task that owns the writer.
enum Work {
    Apply { chunk: Vec<EntryResponder<TypeConfig>>, done: oneshot::Sender<io::Result<()>> },
    Install { received: Box<ReceivedSnapshot>, done: oneshot::Sender<io::Result<()>> },
}

/// openraft's state machine: hands work to the task that owns the writer.
pub struct StateMachine {
    store: Store,
    work: mpsc::Sender<Work>,
    /// The result of the work that the writer has got last, until it has been read.
    last_work: Option<oneshot::Receiver<io::Result<()>>>,
    position: watch::Receiver<Position>,
    durable: Durable,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
    /// The writer's thread. Declared after `work`, which must be dropped first to end the writer.
    _thread: seam::Dedicated,
}

impl StateMachine {
    /// Takes the store's writer and starts its task. The store must already be durable.
    pub fn start(
        store: Store,
        levels: Levels,
        publisher: Publisher,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
    ) -> Result<Self, crate::error::StartError> {
        let (_, applied_meta) = store.last_applied()?;
        let position = Position::decode(applied_meta.as_deref()).map_err(invalid)?;
        let (sender, receiver) = watch::channel(position.clone());
        let durable = Durable::new(position.clone());
        let (work, queue) = mpsc::channel(1);
        let writer = Writer {
            applier: store.applier(),
            store: store.clone(),
            levels,
            position,
            published: sender,
            durable: durable.clone(),
            publisher,
            metrics: metrics.clone(),
            supervisor: supervisor.clone(),
        };
        let thread = seam::spawn_dedicated("campanile-apply", supervisor.watch("state-writer", writer.run(queue)))?;
        Ok(Self { store, work, last_work: None, position: receiver, durable, metrics, supervisor, _thread: thread })
    }

    /// Returns a receiver that follows this node's applied position.
    pub fn position(&self) -> watch::Receiver<Position> {
        self.position.clone()
    }

    /// Hands work to the writer, once that has done the work before it.
    async fn submit(&mut self, work: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Work) -> io::Result<()> {
        self.wait_for_writer().await?;
        let (done, finished) = oneshot::channel();
        self.last_work = Some(finished);
        self.work.send(work(done)).await.map_err(|_| writer_stopped())
    }

    async fn wait_for_writer(&mut self) -> io::Result<()> {
        let Some(finished) = self.last_work.take() else { return Ok(()) };
        finished.await.unwrap_or_else(|_| Err(writer_stopped()))
    }
}

fn writer_stopped() -> io::Error {
    io::Error::other("the state's writer has stopped")
}

fn io_error(error: StoreError) -> io::Error {
    match error {
        StoreError::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    }
}

fn invalid(error: RecordError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Describes the local state, which is durable up to a position, as an openraft snapshot.
fn local_snapshot(store: &Store, durable: &Position) -> Snapshot {
    Snapshot { meta: durable.meta(), snapshot: SnapshotData::Local { store: store.clone(), at_least: durable.index() } }
}

/// Describes a received snapshot as an openraft snapshot.
pub fn received_snapshot(received: ReceivedSnapshot) -> io::Result<Snapshot> {
    let position = Position::decode(Some(&received.manifest().applied_meta)).map_err(invalid)?;
    Ok(Snapshot { meta: position.meta(), snapshot: SnapshotData::Received(Box::new(received)) })
}

/// Copies a snapshot from within this process, as if it had been received.
fn copy_in(store: &Store, snapshot: &campanile_store::Snapshot) -> Result<ReceivedSnapshot, StoreError> {
    const PIECE_BYTES: usize = 1 << 20;
    let mut receiving = store.receive_snapshot(snapshot.manifest().clone())?;
    for file in 0..snapshot.manifest().files.len() {
        let mut offset = 0;
        loop {
            let piece = snapshot.read(file, offset, PIECE_BYTES)?;
            if piece.is_empty() {
                break;
            }
            receiving.write(file, offset, &piece)?;
            offset += piece.len() as u64;
        }
    }
    receiving.finish()
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.wait_for_writer().await?;
        let position = self.position.borrow().clone();
        Ok((position.applied, position.membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            let first = first?;
            let mut bytes = record_bytes(&first.0);
            let mut chunk = vec![first];
            // Add the entries that are ready without waiting.
            while chunk.len() < knob!(ApplyEntries, CHUNK_ENTRIES) && bytes < CHUNK_BYTES {
                let Some(Some(next)) = entries.next().now_or_never() else { break };
                let next = next?;
                bytes += record_bytes(&next.0);
                chunk.push(next);
            }
            self.submit(|done| Work::Apply { chunk, done }).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            writer_error: self.wait_for_writer().await.err(),
            store: self.store.clone(),
            durable: self.durable.clone(),
            metrics: self.metrics.clone(),
            supervisor: self.supervisor.clone(),
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let received = match snapshot {
            SnapshotData::Received(received) => received,
            SnapshotData::Local { store: source, at_least } => {
                // openraft reinstalls its current snapshot if the state is behind it. Our state never is, but
                // openraft's test suite passes the snapshot of another store.
                let store = self.store.clone();
                let copied = seam::run_blocking(move || copy_in(&store, &*source.snapshot(at_least)?)).await?;
                Box::new(copied.map_err(io_error)?)
            }
        };
        self.submit(|done| Work::Install { received, done }).await?;
        self.wait_for_writer().await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let durable = self.durable.get();
        Ok(durable.applied.is_some().then(|| local_snapshot(&self.store, &durable)))
    }
}

/// Makes the state durable without blocking apply.
pub struct SnapshotBuilder {
    writer_error: Option<io::Error>,
    store: Store,
    durable: Durable,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        if let Some(error) = self.writer_error.take() {
            return Err(error);
        }
        let store = self.store.clone();
        let started = clock::instant();
        let flushed = seam::run_blocking(move || store.flush()).await?.map_err(io_error);
        let (index, applied_meta) = flushed.inspect_err(|error| self.supervisor.raise(format!("snapshot: {error}")))?;
        let took = clock::instant().saturating_duration_since(started);
        self.metrics.snapshots_taken.add(1);
        self.metrics.snapshot_micros.add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));

        let position = Position::decode(applied_meta.as_deref()).map_err(invalid)?;
        self.durable.advance(position.clone());
        // Release older snapshots made for followers: the log that follows them may now be purged.
        let store = self.store.clone();
        seam::run_blocking(move || store.release_snapshots_before(index)).await?;
        Ok(local_snapshot(&self.store, &position))
    }
}

/// The task that owns the writer.
struct Writer {
    applier: Applier,
    store: Store,
    levels: Levels,
    position: Position,
    published: watch::Sender<Position>,
    durable: Durable,
    publisher: Publisher,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

impl Writer {
    async fn run(mut self, mut queue: mpsc::Receiver<Work>) {
        while let Some(work) = queue.recv().await {
            let (done, result) = match work {
                Work::Apply { chunk, done } => (done, self.apply(chunk)),
                Work::Install { received, done } => (done, self.install(*received)),
            };
            if let Err(error) = &result {
                self.supervisor.raise(format!("state: {error}"));
            }
            // openraft may have stopped meanwhile.
            drop(done.send(result));
        }
        self.publisher.close();
    }

    fn apply(&mut self, chunk: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let mut responses = Vec::with_capacity(chunk.len());
        for (entry, responder) in chunk {
            let replies = self.apply_entry(&entry, responder.is_some())?;
            self.position.applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responses.push((responder, replies));
            }
            self.metrics.applied_entries.add(1);
            if self.applier.pending_bytes() >= knob!(ApplyBatch, BATCH_BYTES) {
                self.commit(&mut responses)?;
            }
        }
        self.commit(&mut responses)
    }

    /// Applies one entry. `has_waiter` says whether a proposer on this node waits for the replies.
    fn apply_entry(&mut self, entry: &Entry, has_waiter: bool) -> io::Result<Vec<Reply>> {
        match &entry.payload {
            EntryPayload::Blank => Ok(Vec::new()),
            EntryPayload::Normal(_) if planted!(EntrySkipped) && !has_waiter && entry.log_id.index % 50 == 7 => {
                Ok(Vec::new())
            }
            EntryPayload::Normal(content) => {
                let commands = content.decode().map_err(|error| invalid(error.into()))?;
                let replies = self.applier.apply(entry.log_id.index, &commands).map_err(io_error)?;
                #[cfg(madsim)]
                campanile_seam::sim::end_entry(
                    entry.log_id.index,
                    crate::types::term_of(&entry.log_id),
                    &commands,
                    &replies,
                );
                Ok(replies)
            }
            EntryPayload::Membership(membership) => {
                self.position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                Ok(Vec::new())
            }
        }
    }

    fn commit(&mut self, responses: &mut Vec<(ApplyResponder<TypeConfig>, Vec<Reply>)>) -> io::Result<()> {
        if self.position.applied == self.published.borrow().applied {
            return Ok(());
        }
        let applied_meta = self.position.encode(self.levels.current());
        let effects = self.applier.commit(self.position.index(), &applied_meta).map_err(io_error)?;
        if self.store.level() != self.levels.current() {
            // An older build must find the new level on the disk. Otherwise it would replay the entries after the raise
            // by its own rules, and store the result before it stops.
            self.store.flush().map_err(io_error)?;
        }
        self.levels.update(self.store.level()).map_err(io::Error::other)?;
        self.metrics.applied_batches.add(1);
        self.publisher.publish(effects);
        self.published.send_replace(self.position.clone());
        for (responder, replies) in responses.drain(..) {
            responder.send(Replies(replies));
        }
        Ok(())
    }

    fn install(&mut self, received: ReceivedSnapshot) -> io::Result<()> {
        self.applier.install_snapshot(received).map_err(io_error)?;
        self.levels.update(self.store.level()).map_err(io::Error::other)?;
        let (_, applied_meta) = self.store.last_applied().map_err(io_error)?;
        self.position = Position::decode(applied_meta.as_deref()).map_err(invalid)?;
        self.durable.advance(self.position.clone());
        self.metrics.snapshots_installed.add(1);
        self.publisher.publish_gap(self.position.index());
        self.published.send_replace(self.position.clone());
        Ok(())
    }
}
