//! Reads a queue of the type `stream`, which keeps its messages. The position is the next offset.
//!
//! A stream has no id, so a position has a hash of the message before it, and a reader first reads that message again.
//! Until the first message, a position has no offset, and has the second from which to read instead.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use campanile_model::{SourcePartition, SourcePosition, SourceStart};
use campanile_seam::broker::{Call, Gap, Message, Reader, Subscription};
use lapin::Consumer;
use lapin::message::Delivery;
use lapin::options::BasicAckOptions;
use lapin::types::{AMQPValue, FieldTable, ShortString};

use super::message::message_of;
use super::{Link, next_delivery};
use crate::support::{Checks, PREFETCH, cannot, needs_seek, next_of};

const OFFSET: &str = "x-stream-offset";
/// What a position has as its `stream`. That of another queue has nothing.
const IDENTITY: &str = "stream";
/// How long the message before the position may take. A stream always keeps its last message.
const CONFIRMATION: Duration = Duration::from_secs(3);

/// Where a reader starts.
#[derive(Clone, Copy)]
enum Start {
    /// After the newest message.
    End,
    Second(u64),
    /// At an offset, with the hash of the message before it if that is known.
    Offset(u64, Option<u64>),
}

fn start_of(subscription: &Subscription) -> Start {
    let seek = subscription.seeks.last().copied().unwrap_or_default();
    let stored = subscription.position.as_ref().filter(|position| position.stream == IDENTITY && seek.to.is_none());
    match (seek.next, seek.time, stored) {
        (Some(next), ..) => Start::Offset(next, None),
        (_, Some(time), _) => Start::Second(u64::try_from(time.as_millis() / 1000).unwrap_or_default()),
        (.., Some(position)) if !position.partitions.is_empty() => Start::Offset(next_of(position), position.last),
        (.., Some(SourcePosition { last: Some(second), .. })) => Start::Second(*second),
        _ if seek.to.unwrap_or(subscription.source.start) == SourceStart::Latest => Start::End,
        _ => Start::Second(0),
    }
}

pub(super) async fn consume(link: &Link, subscription: &Subscription) -> lapin::Result<Consumer> {
    let offset = match start_of(subscription) {
        Start::End => AMQPValue::LongString("next".into()),
        Start::Second(0) => AMQPValue::LongString("first".into()),
        Start::Second(second) => AMQPValue::Timestamp(second),
        Start::Offset(next, hash) => AMQPValue::LongLongInt(next.saturating_sub(hash.is_some().into()) as i64),
    };
    let mut arguments = FieldTable::default();
    arguments.insert(OFFSET.into(), offset);
    link.channel.basic_qos(PREFETCH, Default::default()).await?;
    let tag = ShortString::truncated(subscription.client_id.clone());
    link.channel.basic_consume(link.queue.clone(), tag, Default::default(), arguments).await
}

pub(super) fn reader(link: Link, consumer: Consumer, subscription: &Subscription) -> Result<Box<dyn Reader>, String> {
    let has_only_a_count = |position: &SourcePosition| position.stream != IDENTITY && next_of(position) > 0;
    if subscription.seeks.is_empty() && subscription.position.as_ref().is_some_and(has_only_a_count) {
        return Err(needs_seek("the queue is a stream, and the source has no offset in it"));
    }
    let (next, last) = match start_of(subscription) {
        Start::End => (None, Some(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())),
        Start::Second(second) => (None, Some(second)),
        Start::Offset(next, hash) => (Some(next), hash),
    };
    let confirm_by = next.and(last).map(|_| Instant::now() + CONFIRMATION);
    Ok(Box::new(StreamReader {
        link,
        consumer,
        next,
        last,
        confirm_by,
        unacknowledged: None,
        gaps: Vec::new(),
        checks: Checks::default(),
    }))
}

struct StreamReader {
    link: Link,
    consumer: Consumer,
    next: Option<u64>,
    /// See [`SourcePosition::last`].
    last: Option<u64>,
    /// Set until the first delivery, if one is expected.
    confirm_by: Option<Instant>,
    /// The tag of the last delivery. Acknowledging it makes the broker send more.
    unacknowledged: Option<u64>,
    gaps: Vec<Gap>,
    checks: Checks,
}

impl StreamReader {
    /// Returns a delivery's message, unless it is the one before the position.
    fn take(&mut self, delivery: Delivery) -> Result<Option<Message>, String> {
        let offset =
            delivery.properties.headers().as_ref().and_then(|headers| headers.inner().get(OFFSET)?.as_long_long_int());
        let offset = offset.ok_or("the broker takes the queue for a stream, but sends no offsets")? as u64;
        self.unacknowledged = Some(delivery.delivery_tag);
        self.confirm_by = None;
        let message = message_of(delivery);
        let hash =
            xxhash_rust::xxh3::xxh3_64(&[message.id.as_deref().unwrap_or_default().as_bytes(), &message.body].concat());
        match self.next {
            Some(next) if offset + 1 == next && self.last == Some(hash) => return Ok(None),
            Some(next) if offset < next => {
                return Err(needs_seek(format!(
                    "the stream was created again, or has lost the messages before offset {next}"
                )));
            }
            Some(next) if offset > next => {
                let detail = format!("the stream discarded messages from offset {next} on before the source read them");
                self.gaps.push((Some(offset - next), detail));
            }
            _ => {}
        }
        self.next = Some(offset + 1);
        self.last = Some(hash);
        Ok(Some(Message {
            id: message.id.or_else(|| Some(format!("{}-{offset}-{hash:x}", self.link.queue))),
            ..message
        }))
    }
}

impl Reader for StreamReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            while let Some(delivery) = next_delivery(&mut self.consumer, wait).await? {
                if let Some(message) = self.take(delivery)? {
                    return Ok(Some(message));
                }
                self.acknowledge().await?;
            }
            match self.confirm_by.is_some_and(|at| at < Instant::now()) {
                true => Err(needs_seek("the stream was created again, or has lost its end")),
                false => Ok(None),
            }
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            // The count has the messages that were read too, so it says only that the queue still exists.
            if self.checks.is_due() {
                self.link.message_count().await?;
            }
            let partitions = Vec::from_iter(self.next.map(|next| SourcePartition { id: 0, next, lag: 0 }));
            Ok(SourcePosition { stream: IDENTITY.to_owned(), partitions, last: self.last, ..Default::default() })
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async move {
            let Some(tag) = self.unacknowledged.take() else { return Ok(()) };
            self.link.channel.basic_ack(tag, BasicAckOptions { multiple: true }).await.map_err(cannot("acknowledge"))
        })
    }

    fn take_gaps(&mut self) -> Vec<Gap> {
        std::mem::take(&mut self.gaps)
    }

    fn close(&mut self) -> Call<'_, ()> {
        Box::pin(self.link.close())
    }
}
