//! NATS JetStream. The position is the stream's next sequence number.
//!
//! Each reader makes a consumer of its own from that number. A shared consumer would redeliver out of order, and a
//! position cannot describe that.

use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::consumer::{AckPolicy, Consumer, DeliverPolicy, pull};
use async_nats::jetstream::{self, stream};
use async_nats::{Client, ConnectOptions, HeaderMap, HeaderValue};
use campanile_model::{BrokerSpec, PublishTarget, SourcePosition, SourceStart};
use campanile_seam::broker::{Call, Message, Publisher, Reader, Subscription};
use futures::StreamExt;

use crate::support::{CLIENT_NAME, Checks, PREFETCH, cannot, next_of, single_partition};

const ID_HEADER: &str = "Nats-Msg-Id";
/// A pull can get lost when the connection breaks, so each expires.
const PULL_EXPIRY: Duration = Duration::from_secs(5);
/// The bytes that one pull may bring. It is the largest message that a server can allow.
const PULL_BYTES: usize = 64 << 20;
/// The server removes a consumer that has not pulled for this long.
const CONSUMER_IDLE: Duration = Duration::from_secs(60);
const MESSAGES_LOST: &str = "messages were lost on their way from the server, and are read again";

async fn open(broker: &BrokerSpec) -> Result<Client, String> {
    let address = broker.address()?;
    let mut options = ConnectOptions::new().name(CLIENT_NAME).require_tls(address.is_tls);
    // The client takes a configuration as a request for TLS.
    if address.is_tls {
        options = options.tls_client_config(crate::tls::client_config(broker)?);
    }
    if let Some((user, password)) = broker.username.clone().zip(broker.password.clone()) {
        options = options.user_and_password(user, password);
    }
    options = match broker.token.as_deref().map(str::trim) {
        Some(file) if file.contains("-----BEGIN NATS USER JWT-----") => {
            options.credentials(file).map_err(|_| "the secret of token is not a valid credentials file")?
        }
        Some(seed) if seed.starts_with("SU") && seed.len() == 58 => options.nkey(seed.to_owned()),
        Some(token) => options.token(token.to_owned()),
        None => options,
    };
    let servers: Vec<String> = address.hosts.iter().map(|(host, port)| format!("nats://{host}:{port}")).collect();
    options.connect(servers).await.map_err(cannot("connect"))
}

pub async fn subscribe(subscription: Subscription) -> Result<Box<dyn Reader>, String> {
    let (client, subject) = (open(&subscription.broker).await?, subscription.source.topic);
    let context = jetstream::new(client.clone());
    let name = context.stream_by_subject(&subject).await;
    let name = name.map_err(cannot(&format!("find a JetStream stream with the subject {subject:?}")))?;
    let stream = context.get_stream(&name).await.map_err(cannot("read the stream"))?;
    let info = stream.cached_info();
    if info.config.retention != stream::RetentionPolicy::Limits {
        return Err(format!(
            "stream {name} must have the retention policy `limits`, because a source keeps its own position"
        ));
    }
    let identity = format!("{name} {}", info.created.unix_timestamp_nanos());
    let next = match &subscription.position {
        Some(position) if !is_recreated(info, &identity, position) => next_of(position),
        None if subscription.source.start == SourceStart::Latest => info.state.last_sequence + 1,
        _ => info.state.first_sequence,
    };
    let next = next.max(1);
    let config = pull::Config {
        deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: next },
        ack_policy: AckPolicy::None,
        filter_subject: subject,
        inactive_threshold: CONSUMER_IDLE,
        memory_storage: true,
        num_replicas: 1,
        ..pull::Config::default()
    };
    let consumer = stream.create_consumer(config).await.map_err(cannot("create a consumer"))?;
    let pulls = consumer.stream().max_messages_per_batch(PREFETCH.into()).max_bytes_per_batch(PULL_BYTES);
    let messages = pulls.expires(PULL_EXPIRY).messages().await.map_err(cannot("pull messages"))?;
    let (lag, checks) = (consumer.cached_info().num_pending, Checks::default());
    Ok(Box::new(NatsReader {
        client,
        consumer,
        messages,
        identity,
        next,
        lag,
        received: 0,
        sent: 0,
        is_idle: false,
        checks,
    }))
}

/// Returns whether a stream is another than that of a position. A server may rewrite the creation time of a stream that
/// it keeps, but that stream then has messages from before.
fn is_recreated(info: &stream::Info, identity: &str, position: &SourcePosition) -> bool {
    let is_renamed = position.stream.split(' ').next() != Some(&info.config.name);
    let has_older = info.state.messages > 0 && info.state.first_timestamp < info.created;
    is_renamed || (position.stream != identity && !has_older) || next_of(position) > info.state.last_sequence + 1
}

struct NatsReader {
    client: Client,
    consumer: Consumer<pull::Config>,
    messages: pull::Stream,
    identity: String,
    next: u64,
    lag: u64,
    /// How many messages the consumer has delivered to this reader, and how many it had sent at the last check.
    received: u64,
    sent: u64,
    /// Whether the last read found nothing.
    is_idle: bool,
    checks: Checks,
}

impl Reader for NatsReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            let next = tokio::time::timeout(wait, self.messages.next()).await;
            self.is_idle = next.is_err() && wait >= Duration::from_millis(500);
            let Ok(next) = next else { return Ok(None) };
            let message = next.ok_or("the server has ended the consumer")?.map_err(cannot("pull messages"))?;
            let info = message.info().map_err(|error| format!("a message has no sequence number: {error}"))?;
            if info.consumer_sequence != self.received + 1 {
                return Err(MESSAGES_LOST.to_owned());
            }
            (self.received, self.next, self.lag) = (info.consumer_sequence, info.stream_sequence + 1, info.pending);
            let place = format!("{}-{}-{}", info.stream, info.stream_sequence, info.published.unix_timestamp_nanos());
            let id = message
                .headers
                .as_ref()
                .and_then(|headers| headers.get(ID_HEADER))
                .map_or(place, |id| id.as_str().to_owned());
            let headers = message.headers.iter().flat_map(HeaderMap::iter);
            let headers = headers
                .filter_map(|(name, values)| Some((name.to_string(), values.first()?.as_str().to_owned())))
                .collect();
            Ok(Some(Message {
                id: Some(id),
                topic: message.subject.to_string(),
                content_type: None,
                headers,
                body: message.payload.to_vec(),
            }))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if self.is_idle && self.checks.is_due() {
                if self.client.connection_state() != State::Connected {
                    return Err("the connection to the server is lost".to_owned());
                }
                // What the server had sent a whole idle wait ago must have arrived.
                if self.sent > self.received {
                    return Err(MESSAGES_LOST.to_owned());
                }
                let info = self.consumer.info().await.map_err(cannot("find the stream or its consumer"))?;
                (self.sent, self.lag) = (info.delivered.consumer_sequence, info.num_pending);
            }
            Ok(single_partition(self.identity.clone(), self.next, self.lag))
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    let client = open(&broker).await?;
    Ok(Arc::new(NatsPublisher { context: jetstream::new(client.clone()), client }))
}

struct NatsPublisher {
    client: Client,
    context: jetstream::Context,
}

impl Publisher for NatsPublisher {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            // A subject that starts with `$` would call the server's own API.
            if message.topic.starts_with(['$', '_']) || message.topic.contains([' ', '*', '>']) {
                return Err("a subject must not start with $ or _, or contain a space, * or >".to_owned());
            }
            let own = [(ID_HEADER, message.id), ("Content-Type", message.content_type)];
            let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
            let mut headers = HeaderMap::new();
            own.chain(message.headers)
                .for_each(|(name, value)| headers.insert(name.as_str(), HeaderValue::from_lossy(&value)));
            let sent = self.context.publish_with_headers(message.topic, headers, message.body.into()).await;
            sent.map_err(cannot("send"))?.await.map(drop).map_err(cannot("store the message in a stream"))
        })
    }

    fn is_closed(&self) -> bool {
        self.client.connection_state() != State::Connected
    }
}
