//! AMQP 0-9-1, as RabbitMQ speaks it. The broker keeps the position: a message stays in its queue until it is
//! acknowledged. No message is ever requeued on purpose, because a quorum queue drops one after 20 deliveries.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SourcePosition};
use campanile_seam::broker::{Call, Message, Publisher, Reader, Subscription};
use futures::StreamExt;
use lapin::options::{BasicAckOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::tcp::{OwnedIdentity, OwnedTLSConfig};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::AMQPUri;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, Consumer};
use tokio::sync::Semaphore;

use crate::support::{CLIENT_NAME, Checks, PREFETCH, cannot, next_of, single_partition};

/// The most channels that publish at one time on a connection.
const PUBLISH_CHANNELS: usize = 64;
/// The broker gives the messages of a node that has vanished to another after two missed heartbeats.
const HEARTBEAT_SECONDS: u16 = 5;
const PERSISTENT: u8 = 2;

async fn open(broker: &BrokerSpec) -> Result<Connection, String> {
    let address = broker.address()?;
    let (scheme, (host, port)) = (if address.is_tls { "amqps" } else { "amqp" }, &address.hosts[0]);
    let vhost = if address.path.is_empty() { "%2f" } else { &address.path };
    let mut uri: AMQPUri = format!("{scheme}://{host}:{port}/{vhost}").parse()?;
    uri.query.heartbeat = Some(HEARTBEAT_SECONDS);
    if let Some((user, password)) = broker.username.clone().zip(broker.password.clone()) {
        (uri.authority.userinfo.username, uri.authority.userinfo.password) = (user, password);
    }
    let tls = broker.tls.clone().unwrap_or_default();
    let identity =
        tls.certificate.zip(tls.key).map(|(pem, key)| OwnedIdentity::PKCS8 { pem: pem.into(), key: key.into() });
    let properties = ConnectionProperties::default().with_connection_name(CLIENT_NAME.into());
    let runtime = lapin::runtime::default_runtime().map_err(cannot("start the client"))?;
    let tls = OwnedTLSConfig { identity, cert_chain: tls.ca };
    Connection::connect_uri_with_config(uri, properties, tls, runtime).await.map_err(cannot("connect"))
}

pub async fn subscribe(subscription: Subscription) -> Result<Box<dyn Reader>, String> {
    let (connection, queue) = (open(&subscription.broker).await?, ShortString::truncated(subscription.source.topic));
    let channel = connection.create_channel().await.map_err(cannot("open a channel"))?;
    channel.basic_qos(PREFETCH, Default::default()).await.map_err(cannot("set the prefetch count"))?;
    let tag = ShortString::truncated(subscription.client_id);
    let consumer = channel.basic_consume(queue.clone(), tag, Default::default(), FieldTable::default()).await;
    Ok(Box::new(AmqpReader {
        consumer: consumer.map_err(cannot("read the queue"))?,
        channel,
        _connection: connection,
        queue,
        unacknowledged: None,
        count: subscription.position.as_ref().map_or(0, next_of),
        lag: 0,
        checks: Checks::default(),
    }))
}

struct AmqpReader {
    consumer: Consumer,
    channel: Channel,
    _connection: Connection,
    queue: ShortString,
    /// The tag of the last message that was returned, until it is acknowledged. It is valid only on this channel.
    unacknowledged: Option<u64>,
    count: u64,
    lag: u64,
    checks: Checks,
}

fn header_text(value: &AMQPValue) -> Option<String> {
    match value {
        AMQPValue::LongString(text) => String::from_utf8(text.as_bytes().to_vec()).ok(),
        AMQPValue::ShortString(text) => Some(text.to_string()),
        _ => None,
    }
}

impl Reader for AmqpReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            let Ok(next) = tokio::time::timeout(wait, self.consumer.next()).await else { return Ok(None) };
            let ended = "the broker has ended the subscription; the queue may have been deleted";
            let delivery = next.ok_or(ended)?.map_err(cannot("read the queue"))?;
            (self.unacknowledged, self.count) = (Some(delivery.delivery_tag), self.count + 1);
            let properties = &delivery.properties;
            let headers = properties.headers().iter().flat_map(FieldTable::inner);
            Ok(Some(Message {
                id: properties.message_id().as_ref().map(ShortString::to_string).filter(|id| !id.is_empty()),
                topic: delivery.routing_key.to_string(),
                content_type: properties.content_type().as_ref().map(ShortString::to_string),
                headers: headers.filter_map(|(name, value)| Some((name.to_string(), header_text(value)?))).collect(),
                body: delivery.data,
            }))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move {
            if self.checks.is_due() {
                let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
                let queue = self.channel.queue_declare(self.queue.clone(), passive, FieldTable::default()).await;
                self.lag = queue.map_err(cannot("find the queue"))?.message_count().into();
            }
            Ok(single_partition(String::new(), self.count, self.lag))
        })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async move {
            let Some(tag) = self.unacknowledged.take() else { return Ok(()) };
            self.channel.basic_ack(tag, BasicAckOptions { multiple: true }).await.map_err(cannot("acknowledge"))
        })
    }
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    let connection = open(&broker).await?;
    Ok(Arc::new(AmqpPublisher { connection, idle: Mutex::default(), permits: Semaphore::new(PUBLISH_CHANNELS) }))
}

/// Publishes one message at a time on each channel. An error closes its channel, and a message that the broker returns
/// does not say which confirmation it belongs to.
struct AmqpPublisher {
    connection: Connection,
    idle: Mutex<Vec<Channel>>,
    permits: Semaphore,
}

impl AmqpPublisher {
    async fn channel(&self) -> lapin::Result<Channel> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        if let Some(channel) = idle.filter(|channel| channel.status().connected()) {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await?;
        channel.confirm_select(Default::default()).await?;
        Ok(channel)
    }
}

impl Publisher for AmqpPublisher {
    fn publish<'a>(&'a self, target: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            let mut headers = FieldTable::default();
            for (name, value) in message.headers {
                headers.insert(ShortString::truncated(name), AMQPValue::LongString(value.into()));
            }
            let [id, content_type, exchange, key] =
                [message.id, message.content_type, target.exchange.clone(), Some(message.topic)]
                    .map(|text| ShortString::truncated(text.unwrap_or_default()));
            let properties = BasicProperties::default().with_message_id(id).with_content_type(content_type);
            let properties = properties.with_delivery_mode(PERSISTENT).with_headers(headers);
            let _permit = self.permits.acquire().await;
            let channel = self.channel().await.map_err(cannot("open a channel"))?;
            let mandatory = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
            let sent = channel.basic_publish(exchange, key, mandatory, &message.body, properties).await;
            let confirmation = sent.map_err(cannot("send"))?.await.map_err(cannot("send"))?;
            self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(channel);
            match confirmation {
                Confirmation::Ack(None) => Ok(()),
                Confirmation::Ack(Some(_)) => Err(format!("no queue takes the routing key {:?}", target.topic)),
                Confirmation::Nack(_) | Confirmation::NotRequested => {
                    Err("the broker has refused the message".to_owned())
                }
            }
        })
    }

    fn is_closed(&self) -> bool {
        !self.connection.status().connected()
    }
}
