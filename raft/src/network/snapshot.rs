//! Snapshot transfer: the manifest, then the files in chunks, then a response once the snapshot is installed.
//!
//! Neither side holds more than one chunk in memory. Each side times out if the other is idle; the whole transfer has
//! no time limit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use campanile_model::{Level, codec};
use campanile_seam::{self as seam, clock, knob};
use campanile_store::engine::Disk;
use campanile_store::{IncomingSnapshot, Manifest, ReceivedSnapshot, Store, StoreResult};
use futures::{Stream, stream};
use http_body_util::{BodyExt, Limited};
use tokio::sync::Semaphore;

use super::channel::{Body, CallError, Channel};
use super::stream::{self as frames, FrameReader};
use super::wire::{self, PeerSnapshotResponse, SnapshotChunk, SnapshotHead};
use crate::encoding::StoredVote;
use crate::state_machine::{self, Raft, Snapshot, SnapshotData};
use crate::types::Vote;

const CHUNK_BYTES: usize = 1 << 20;
/// How long the other side may be idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the receiver may take to make the snapshot durable, switch to it, and respond. Reading its rows adds
/// [`VERIFY_TIMEOUT`] for each chunk.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
const VERIFY_TIMEOUT: Duration = Duration::from_millis(200);

/// Sends this node's state, and returns the receiver's vote once it is installed. The state may be newer than openraft
/// assumes; replication then continues from there.
pub async fn send_snapshot(channel: &Channel, vote: Vote, snapshot: Snapshot) -> Result<Vote, CallError> {
    let SnapshotData::Local { store, at_least } = snapshot.snapshot else {
        return Err(CallError::Unreachable("only a local snapshot can be sent".into()));
    };
    let failed = |error: String| CallError::Unreachable(format!("cannot create a snapshot: {error}"));
    let created =
        seam::run_blocking(move || store.snapshot(at_least)).await.map_err(|error| failed(error.to_string()))?;
    let snapshot = created.map_err(|error| failed(error.to_string()))?;
    let progress = Arc::new(Progress { chunks: AtomicU64::new(0), total: chunk_count(snapshot.manifest()) });
    let body = frames::body(outgoing(vote, snapshot, channel.level(), progress.clone()));
    let exchange = async {
        let response = channel.send(wire::SNAPSHOT, body).await?;
        let response = Limited::new(response.into_body(), wire::SNAPSHOT.max_response_bytes).collect().await;
        let response = response.map_err(|error| CallError::Lost(error.to_string()))?.to_bytes();
        let response: PeerSnapshotResponse =
            codec::decode(&response).map_err(|error| CallError::Lost(error.to_string()))?;
        Ok(response.vote.into())
    };
    match futures::future::select(std::pin::pin!(exchange), std::pin::pin!(progress.stalled())).await {
        futures::future::Either::Left((result, _)) => result,
        futures::future::Either::Right((span, _)) => Err(CallError::TimedOut(span)),
    }
}

/// How much of a snapshot has been sent.
#[derive(Default)]
struct Progress {
    chunks: AtomicU64,
    total: u64,
}

impl Progress {
    /// Completes when the transfer has made no progress for too long, and returns that timeout.
    async fn stalled(&self) -> Duration {
        let mut seen = self.chunks.load(Ordering::Relaxed);
        let mut moved = clock::instant();
        loop {
            let timeout =
                if seen >= self.total { INSTALL_TIMEOUT + VERIFY_TIMEOUT * self.total as u32 } else { IDLE_TIMEOUT };
            let left = timeout.saturating_sub(campanile_seam::clock::instant().saturating_duration_since(moved));
            if left.is_zero() {
                return timeout;
            }
            clock::sleep(left.min(Duration::from_secs(5))).await;
            let now = self.chunks.load(Ordering::Relaxed);
            if now != seen {
                seen = now;
                moved = clock::instant();
            }
        }
    }
}

fn chunk_count(manifest: &Manifest) -> u64 {
    manifest.files.iter().map(|file| file.bytes.div_ceil(knob!(SnapshotChunk, CHUNK_BYTES) as u64)).sum::<u64>() + 1
}

/// Returns the frames of a snapshot: the head, then the chunks of every file in order.
fn outgoing(
    vote: Vote,
    snapshot: Arc<campanile_store::Snapshot>,
    level: Level,
    progress: Arc<Progress>,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    enum Cursor {
        Head,
        File { file: usize, offset: u64 },
    }
    stream::try_unfold(Cursor::Head, move |at| {
        let snapshot = snapshot.clone();
        let progress = progress.clone();
        async move {
            progress.chunks.fetch_add(1, Ordering::Relaxed);
            let (mut file, offset) = match at {
                Cursor::Head => {
                    let head = SnapshotHead {
                        vote: StoredVote::from(&vote),
                        manifest: codec::encode(snapshot.manifest(), level),
                    };
                    let head = frames::frame(|out| codec::encode_into(&head, level, out));
                    return Ok(Some((head, Cursor::File { file: 0, offset: 0 })));
                }
                Cursor::File { file, offset } => (file, offset),
            };
            // The receiver creates empty files from the manifest.
            let files = &snapshot.manifest().files;
            while files.get(file).is_some_and(|info| offset == 0 && info.bytes == 0) {
                file += 1;
            }
            let Some(file_bytes) = files.get(file).map(|file| file.bytes) else { return Ok(None) };
            let bytes = {
                let snapshot = snapshot.clone();
                seam::run_blocking(move || snapshot.read(file, offset, knob!(SnapshotChunk, CHUNK_BYTES)))
                    .await?
                    .map_err(io::Error::other)?
            };
            if bytes.is_empty() {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "a snapshot file is shorter than its manifest says",
                ));
            }
            let end = offset + bytes.len() as u64;
            let chunk = SnapshotChunk { file: file as u32, offset, bytes };
            let frame = frames::frame(|out| codec::encode_into(&chunk, level, out));
            let next = if end >= file_bytes {
                Cursor::File { file: file + 1, offset: 0 }
            } else {
                Cursor::File { file, offset: end }
            };
            Ok(Some((frame, next)))
        }
    })
}

/// Receives a snapshot, checks it, and has openraft install it. Returns this node's vote.
pub async fn receive_snapshot(
    raft: &Raft,
    store: &Store,
    one_at_a_time: &Semaphore,
    frames: FrameReader,
) -> io::Result<Vote> {
    // The disk has space for one incoming snapshot, and openraft installs one at a time.
    let Ok(_permit) = one_at_a_time.try_acquire() else {
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, "another snapshot is being received"));
    };
    let store = store.clone();
    let (vote, received) = receive_files(frames, move |manifest| store.receive_snapshot(manifest)).await?;
    let snapshot = state_machine::received_snapshot(received)?;
    let response = raft.install_full_snapshot(vote, snapshot).await;
    response.map(|response| response.vote).map_err(|error| io::Error::other(error.to_string()))
}

/// Writes the files of a snapshot where `begin` says, and checks them. Also returns the sender's vote.
async fn receive_files(
    mut frames: FrameReader,
    begin: impl FnOnce(Manifest) -> StoreResult<IncomingSnapshot> + Send + 'static,
) -> io::Result<(Vote, ReceivedSnapshot)> {
    let head = frames.next_within(IDLE_TIMEOUT).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let head: SnapshotHead = codec::decode(&head).map_err(io::Error::other)?;
    let manifest: Manifest = codec::decode(&head.manifest).map_err(io::Error::other)?;
    let mut receiving = seam::run_blocking(move || begin(manifest)).await?.map_err(io::Error::other)?;
    while let Some(frame) = frames.next_within(IDLE_TIMEOUT).await? {
        let chunk: SnapshotChunk = codec::decode(&frame).map_err(io::Error::other)?;
        receiving = seam::run_blocking(move || {
            receiving.write(chunk.file as usize, chunk.offset, &chunk.bytes).map(|()| receiving)
        })
        .await?
        .map_err(io::Error::other)?;
    }
    let received = seam::run_blocking(move || receiving.finish()).await?.map_err(io::Error::other)?;
    Ok((head.vote.into(), received))
}

/// Copies a peer's state, at index `at_least` or later, onto a disk whose own state is not open.
pub async fn fetch_snapshot(channel: &Channel, disk: Arc<dyn Disk>, at_least: u64) -> io::Result<ReceivedSnapshot> {
    let request = codec::encode(&wire::AppliedRequest { index: at_least }, channel.level());
    // The peer reads its whole state before it responds. The connection's pings notice if it is gone.
    let response = channel.send(wire::FETCH_SNAPSHOT, frames::body(stream::iter([Ok(request.into())]))).await;
    let frames = FrameReader::new(response.map_err(io::Error::other)?.into_body());
    Ok(receive_files(frames, move |manifest| Store::receive_replacement(disk, manifest)).await?.1)
}

/// Returns the response to [`fetch_snapshot`].
pub async fn serve_snapshot(store: Store, vote: Vote, at_least: u64, level: Level) -> io::Result<Body> {
    let applied = store.view().index();
    if applied < at_least.max(1) {
        return Err(io::Error::other(format!("its state ends at entry {applied}, and must reach entry {at_least}")));
    }
    let snapshot = seam::run_blocking(move || store.snapshot(applied)).await?.map_err(io::Error::other)?;
    Ok(frames::body(outgoing(vote, snapshot, level, Arc::default())))
}
