//! AMQP 0-9-1, as RabbitMQ speaks it: connections and publishing.

mod message;
mod queue;
mod stream;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget};
use campanile_seam::broker::{Call, Message, Publisher, Reader, Subscription};
use futures::StreamExt;
use lapin::message::Delivery;
use lapin::options::{BasicPublishOptions, QueueDeclareOptions};
use lapin::tcp::{OwnedIdentity, OwnedTLSConfig};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::AMQPUri;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, Consumer};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::support::{CLIENT_NAME, cannot};

/// How long one of several hosts has to answer.
const HOST_TIMEOUT: Duration = Duration::from_secs(3);
const NORMAL_CLOSE: u16 = 200;
/// The most channels that publish at one time on a connection.
const PUBLISH_CHANNELS: usize = 64;
/// The broker gives the messages of a node that has vanished to another after two missed heartbeats.
const HEARTBEAT_SECONDS: u16 = 5;
const PERSISTENT: u8 = 2;

/// Connects to the first host that answers.
async fn open(broker: &BrokerSpec) -> Result<Connection, String> {
    let hosts = broker.address()?.hosts;
    let (last, others) = hosts.split_last().ok_or("the URL has no host")?;
    for host in others {
        if let Ok(Ok(connection)) = timeout(HOST_TIMEOUT, open_host(broker, host)).await {
            return Ok(connection);
        }
    }
    open_host(broker, last).await
}

async fn open_host(broker: &BrokerSpec, (host, port): &(String, u16)) -> Result<Connection, String> {
    let address = broker.address()?;
    let scheme = if address.is_tls { "amqps" } else { "amqp" };
    let vhost = if address.path.is_empty() { "%2f" } else { &address.path };
    let mut uri: AMQPUri = format!("{scheme}://{host}:{port}/{vhost}").parse()?;
    uri.query.heartbeat = Some(HEARTBEAT_SECONDS);
    if let Some((user, password)) = broker.username.clone().zip(broker.password.clone()) {
        uri.authority.userinfo.username = user;
        uri.authority.userinfo.password = password;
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
    let connection = open(&subscription.broker).await?;
    let channel = connection.create_channel().await.map_err(cannot("open a channel"))?;
    let link = Link { connection, channel, queue: ShortString::truncated(subscription.source.topic.clone()) };
    // The protocol does not tell a queue's type, but only a stream takes a consumer with an offset.
    match stream::consume(&link, &subscription).await {
        Ok(consumer) => stream::reader(link, consumer, &subscription),
        Err(error) if error.to_string().contains("x-stream-offset") => {
            let channel = link.connection.create_channel().await.map_err(cannot("open a channel"))?;
            Ok(queue::reader(Link { channel, ..link }, subscription))
        }
        Err(error) => Err(cannot("read the queue")(error)),
    }
}

/// A reader's connection to its queue.
struct Link {
    connection: Connection,
    channel: Channel,
    queue: ShortString,
}

impl Link {
    /// Returns how many messages wait in the queue.
    async fn message_count(&self) -> Result<u64, String> {
        let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        let queue = self.channel.queue_declare(self.queue.clone(), passive, FieldTable::default()).await;
        Ok(queue.map_err(cannot("find the queue"))?.message_count().into())
    }

    async fn close(&self) -> Result<(), String> {
        // The broker confirms this after it has handled the channel's acknowledgements.
        let closed = self.channel.close(NORMAL_CLOSE, CLIENT_NAME.into()).await;
        closed
            .and(self.connection.close(NORMAL_CLOSE, CLIENT_NAME.into()).await)
            .map_err(cannot("close the connection"))
    }
}

async fn next_delivery(consumer: &mut Consumer, wait: Duration) -> Result<Option<Delivery>, String> {
    let Ok(next) = timeout(wait, consumer.next()).await else { return Ok(None) };
    let ended = "the broker has ended the subscription; the queue may have been deleted";
    next.ok_or(ended)?.map(Some).map_err(cannot("read the queue"))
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
