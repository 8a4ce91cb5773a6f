//! Reads a JetStream stream. The position is the stream's next sequence number.
//!
//! Each reader makes a consumer of its own from that number. A shared consumer would redeliver out of order, and a
//! position cannot describe that.

use std::ops::Range;
use std::time::{Duration, Instant};

use async_nats::connection::State;
use async_nats::jetstream::consumer::{AckPolicy, Consumer, pull};
use async_nats::jetstream::stream::{RetentionPolicy, Stream};
use async_nats::jetstream::{self, Context};
use async_nats::{Client, HeaderMap};
use campanile_model::{SourcePosition, SourceSpec, Timestamp};
use campanile_seam::broker::{Call, Gap, Message, Reader, Subscription};
use futures::StreamExt;

use super::streams::{self, nanos};
use super::{ID_HEADER, open};
use crate::support::{Checks, PREFETCH, cannot, single_partition};

/// A pull can get lost when the connection breaks, so each expires.
const PULL_EXPIRY: Duration = Duration::from_secs(5);
/// The bytes that one pull may bring. It is the largest message that a server can allow.
const PULL_BYTES: usize = 64 << 20;
/// The server removes a consumer that has not pulled for this long.
const CONSUMER_IDLE: Duration = Duration::from_secs(60);
/// A reader that is asked for messages at least this often always has a pull open.
const ALWAYS_PULLING: Duration = Duration::from_secs(2);
const MESSAGES_LOST: &str = "messages were lost on their way from the server, and are read again";

pub async fn subscribe(subscription: Subscription) -> Result<Box<dyn Reader>, String> {
    let client = open(&subscription.broker).await?;
    let context = jetstream::new(client.clone());
    let name = streams::find(&context, &subscription.source).await?;
    let stream = context.get_stream(&name).await.map_err(cannot(&format!("read stream {name}")))?;
    let info = stream.cached_info().clone();
    if info.config.retention != RetentionPolicy::Limits {
        return Err(format!(
            "stream {name} must have the retention policy `limits`, because a source keeps its own position"
        ));
    }
    let start = streams::start(&stream, &subscription).await?;
    let selects_all = streams::selects_all(&subscription.source.topic, &info.config);
    let config = pull::Config {
        description: Some(subscription.client_id),
        deliver_policy: start.policy,
        ack_policy: AckPolicy::None,
        filter_subject: if selects_all { String::new() } else { subscription.source.topic.clone() },
        inactive_threshold: CONSUMER_IDLE,
        memory_storage: true,
        num_replicas: 1,
        ..pull::Config::default()
    };
    let consumer = create_consumer(&stream, config).await?;
    let created = consumer.cached_info();
    // The server fills in its own limits.
    let within = |limit: i64, wanted: usize| if limit > 0 { wanted.min(limit as usize) } else { wanted };
    let pulls = consumer.stream().max_messages_per_batch(within(created.config.max_batch, PREFETCH.into()));
    let pulls = pulls.max_bytes_per_batch(within(created.config.max_bytes, PULL_BYTES));
    let messages = pulls.expires(PULL_EXPIRY).messages().await.map_err(cannot("pull messages"))?;
    let first = created.delivered.stream_sequence + 1;
    let last = match start.continues {
        Some(_) => start.last,
        None => streams::time_of(&stream, first - 1).await?.unwrap_or(start.last),
    };
    let mut reader = NatsReader {
        client,
        context,
        source: subscription.source,
        identity: streams::identity(&info),
        selects_all,
        next: start.continues.unwrap_or(first),
        last,
        lag: created.num_pending,
        gaps_from: start.continues.unwrap_or(info.state.last_sequence + 1),
        skipped: Vec::new(),
        gaps: Vec::from_iter(start.gap),
        received: 0,
        sent: 0,
        end: None,
        is_idle: false,
        asked_at: Instant::now(),
        is_caught_up: false,
        checks: Checks::default(),
        stream,
        consumer,
        messages,
    };
    reader.skip_to(info.state.first_sequence);
    reader.is_caught_up = reader.lag == 0;
    // Such a limit leaves holes among the other subjects, which cannot be told from their messages.
    let limit = info.config.max_messages_per_subject;
    let is_literal = !reader.source.topic.contains(['*', '>']);
    if is_literal && !selects_all && start.continues.is_some() && (1..=reader.lag as i64).contains(&limit) {
        let detail =
            format!("the stream keeps only {limit} messages of the subject, and may have discarded unread ones");
        reader.gaps.push((None, detail));
    }
    Ok(Box::new(reader))
}

async fn create_consumer(stream: &Stream, config: pull::Config) -> Result<Consumer<pull::Config>, String> {
    if let Ok(consumer) = stream.create_consumer(config.clone()).await {
        return Ok(consumer);
    }
    // The stream's limit may be filled by the consumers of the source's earlier readers, or forbid the idle time.
    let mut others = stream.consumers();
    while let Some(Ok(other)) = others.next().await {
        if other.config.description == config.description {
            let _ = stream.delete_consumer(&other.name).await;
        }
    }
    let created = match stream.create_consumer(config.clone()).await {
        Err(_) => stream.create_consumer(pull::Config { inactive_threshold: Duration::ZERO, ..config }).await,
        created => created,
    };
    created.map_err(cannot("create a consumer"))
}

struct NatsReader {
    client: Client,
    context: Context,
    stream: Stream,
    consumer: Consumer<pull::Config>,
    messages: pull::Stream,
    source: SourceSpec,
    identity: String,
    /// Whether every message of the stream is for this source.
    selects_all: bool,
    next: u64,
    /// The time of the last message that was read or passed, in nanoseconds.
    last: u64,
    lag: u64,
    /// Numbers below this one were not owed to the source, so it is no gap if they are missing.
    gaps_from: u64,
    /// The numbers that were passed without a message since the last position.
    skipped: Vec<Range<u64>>,
    gaps: Vec<Gap>,
    /// How many messages the consumer has delivered to this reader, and how many it had sent at the last check.
    received: u64,
    sent: u64,
    /// The number and the time of the stream's last message at the last check.
    end: Option<(u64, u64)>,
    /// Whether the last read found nothing.
    is_idle: bool,
    asked_at: Instant,
    /// Whether nothing was left at the last message or check, and a pull has been open since.
    is_caught_up: bool,
    checks: Checks,
}

impl NatsReader {
    fn skip_to(&mut self, next: u64) {
        let skipped = self.next.max(self.gaps_from)..next;
        // The server would have sent a reader that has caught up any message of its subject.
        let may_be_owed = self.selects_all || !self.is_caught_up;
        self.skipped.extend((may_be_owed && !skipped.is_empty()).then_some(skipped));
        self.next = self.next.max(next);
    }

    /// Makes a gap of the skipped numbers, except those that the stream still has under other subjects.
    async fn count_skipped(&mut self) -> Result<(), String> {
        let Some(from) = self.skipped.first().map(|first| first.start) else { return Ok(()) };
        let kept_from = match self.selects_all {
            true => u64::MAX,
            false => self.stream.info().await.map_err(cannot("find the stream"))?.state.first_sequence,
        };
        let count: u64 = self.skipped.drain(..).map(|range| range.end.min(kept_from).saturating_sub(range.start)).sum();
        let detail = format!("the stream discarded messages from number {from} on before the source read them");
        self.gaps.extend((count > 0).then(|| match self.selects_all {
            true => (Some(count), detail),
            false => (None, format!("{detail}; up to {count} of them had its subject")),
        }));
        Ok(())
    }

    /// Checks an idle consumer, and moves the position past the messages that are not for it.
    async fn check_consumer(&mut self) -> Result<(), String> {
        if self.client.connection_state() != State::Connected {
            return Err("the connection to the server is lost".to_owned());
        }
        // What the server had sent a whole idle wait ago must have arrived.
        if self.sent > self.received {
            return Err(MESSAGES_LOST.to_owned());
        }
        let info = self.consumer.info().await.map_err(cannot("find the stream or its consumer"))?;
        self.sent = info.delivered.consumer_sequence;
        self.lag = info.num_pending;
        // The consumer has had an idle wait to notice the messages up to that end.
        let is_done = self.lag == 0 && self.sent == self.received;
        if let Some((end, time)) = self.end.filter(|(end, _)| is_done && *end >= self.next) {
            self.skip_to(end + 1);
            self.last = self.last.max(time);
            self.is_caught_up = true;
        }
        let state = &self.stream.info().await.map_err(cannot("find the stream"))?.state;
        self.end = Some((state.last_sequence, nanos(state.last_timestamp)));
        Ok(())
    }
}

impl Reader for NatsReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            self.is_caught_up &= self.asked_at.elapsed() < ALWAYS_PULLING;
            let next = tokio::time::timeout(wait, self.messages.next()).await;
            self.asked_at = Instant::now();
            self.is_idle = next.is_err() && wait >= Duration::from_millis(500);
            let Ok(next) = next else { return Ok(None) };
            let message = next.ok_or("the server has ended the consumer")?.map_err(cannot("pull messages"))?;
            let info = message.info().map_err(|error| format!("a message has no sequence number: {error}"))?;
            if info.consumer_sequence != self.received + 1 {
                return Err(MESSAGES_LOST.to_owned());
            }
            self.skip_to(info.stream_sequence);
            self.received = info.consumer_sequence;
            self.next = info.stream_sequence + 1;
            self.lag = info.pending;
            self.last = nanos(info.published);
            self.is_caught_up = info.pending == 0;
            let place =
                || format!("{}-{}-{}", info.stream, info.stream_sequence, info.published.unix_timestamp_nanos());
            let id = message.headers.as_ref().and_then(|headers| headers.get(ID_HEADER));
            let id = id.map(|id| id.as_str()).filter(|id| !id.is_empty()).map_or_else(place, str::to_owned);
            let headers = message.headers.iter().flat_map(HeaderMap::iter).flat_map(|(name, values)| {
                values.iter().map(move |value| (name.to_string(), value.as_str().to_owned()))
            });
            Ok(Some(Message {
                id: Some(id),
                topic: message.subject.to_string(),
                headers: headers.collect(),
                body: message.payload.to_vec(),
                sent_at: Some(Timestamp::from_millis((self.last / 1_000_000) as i64)),
                has_encoded_attributes: true,
                ..Message::default()
            }))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if self.checks.is_due() {
                if self.is_idle {
                    self.check_consumer().await?;
                }
                // A new stream may store a part of the subject.
                if self.source.topic.contains(['*', '>']) {
                    streams::find(&self.context, &self.source).await?;
                }
            }
            self.count_skipped().await?;
            Ok(SourcePosition { last: Some(self.last), ..single_partition(self.identity.clone(), self.next, self.lag) })
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn take_gaps(&mut self) -> Vec<Gap> {
        std::mem::take(&mut self.gaps)
    }

    fn close(&mut self) -> Call<'_, ()> {
        Box::pin(async move {
            if self.client.connection_state() == State::Connected {
                let name = &self.consumer.cached_info().name;
                self.stream.delete_consumer(name).await.map_err(cannot("delete the consumer"))?;
            }
            Ok(())
        })
    }
}
