//! MQTT 5 with QoS 1. The broker keeps the position, in a session under the source's client id.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SourcePosition, limits};
use campanile_seam::broker::{Call, Gap, Message, Publisher, Reader, Subscription};
use futures::future::BoxFuture;
use rumqttc::{
    AckMode, AsyncClient, Broker, ConnAck, Event, IncomingPacketSizeLimit, ManualAck, MqttOptions, Packet,
    PersistedAckMode, PersistedSession, Publish, PublishOptions, PublishProperties, QoS, RetainForwardRule,
    SessionStore, SessionStoreError, SessionStoreKey, SubscribeFilterInput, TlsConfiguration, Transport,
};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::support::{ID_HEADER, PREFETCH, cannot, check_size, next_of, single_partition};

const SESSION_SECONDS: u32 = (limits::SESSION_KEPT.0 / 1000) as u32;
const KEEP_ALIVE_SECONDS: u16 = 10;
const UNUSED_FILTER: &str = "campanile/no-such-subscription";

/// A connection, and the task that drives it until it fails or is dropped.
struct Connection {
    client: AsyncClient,
    driver: JoinHandle<()>,
    /// What the server has said about the session, and about its limits.
    accepted: ConnAck,
}

impl Connection {
    /// Disconnects after the requests that are queued.
    async fn close(&mut self) -> Result<(), String> {
        self.client.disconnect().await.map_err(cannot("disconnect"))?;
        (&mut self.driver).await.map_err(cannot("disconnect"))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// The client's side of a source's session, which another node may have begun. A source publishes nothing, so that side
/// is always empty. Without it, the client refuses to subscribe in a session that the broker has kept.
#[derive(Debug)]
struct EmptySession(PersistedSession);

impl EmptySession {
    fn of(options: &MqttOptions) -> Self {
        Self(PersistedSession {
            format_version: 1,
            client_id: options.client_id(),
            clean_start: false,
            session_expiry_interval: Some(SESSION_SECONDS),
            outgoing_inflight_upper_limit: options.get_outgoing_inflight_upper_limit(),
            ack_mode: PersistedAckMode::Manual,
            last_pkid: 0,
            last_puback: 0,
            replay: Vec::new(),
            incoming_qos2: Vec::new(),
        })
    }
}

type StoreCall<'a, T> = BoxFuture<'a, Result<T, SessionStoreError>>;

impl SessionStore for EmptySession {
    fn load<'a>(&'a self, _: &'a SessionStoreKey) -> StoreCall<'a, Option<PersistedSession>> {
        Box::pin(async { Ok(Some(self.0.clone())) })
    }

    fn save<'a>(&'a self, _: &'a SessionStoreKey, _: &'a PersistedSession) -> StoreCall<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    fn clear<'a>(&'a self, _: &'a SessionStoreKey) -> StoreCall<'a, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// The messages that arrive on a connection, and last the reason why it has ended.
type Incoming = mpsc::Receiver<Result<Publish, String>>;

/// Connects, and continues the session of `client_id` or discards it. The server chooses an id for an empty one.
async fn open(broker: &BrokerSpec, client_id: String, is_kept: bool) -> Result<(Connection, Incoming), String> {
    let address = broker.address()?;
    let (host, port) = &address.hosts[0];
    let mut options = MqttOptions::new(client_id, Broker::tcp(host, *port));
    options.set_keep_alive(KEEP_ALIVE_SECONDS).set_clean_start(!is_kept).set_ack_mode(AckMode::Manual);
    options.set_session_expiry_interval(is_kept.then_some(SESSION_SECONDS)).set_receive_maximum(Some(PREFETCH));
    if is_kept {
        let session = EmptySession::of(&options);
        options.set_session_store(session);
    }
    // The broker would drop a larger message without a trace.
    options.set_incoming_packet_size_limit(IncomingPacketSizeLimit::Unlimited);
    if let Some((user, password)) = broker.username.clone().zip(broker.password.clone()) {
        options.set_credentials(user, password);
    }
    if address.is_tls {
        let config = TlsConfiguration::Rustls(Arc::new(crate::tls::client_config(broker)?));
        options.set_transport(Transport::tls_with_config(config));
    }
    let built = AsyncClient::builder(options).capacity(2 * usize::from(PREFETCH)).try_build();
    let (client, mut events) = built.map_err(cannot("start the client"))?;
    let accepted = loop {
        if let Event::Incoming(Packet::ConnAck(accepted)) = events.poll().await.map_err(cannot("connect"))? {
            break accepted;
        }
    };
    let (sender, incoming) = mpsc::channel(2 * usize::from(PREFETCH));
    let driver = tokio::spawn(async move {
        let error = loop {
            match events.poll().await {
                Ok(Event::Incoming(Packet::Publish(message))) => drop(sender.send(Ok(message)).await),
                Ok(_) => {}
                Err(error) => break cannot("keep the connection")(error),
            }
        };
        drop(sender.send(Err(error)).await);
    });
    Ok((Connection { client, driver, accepted }, incoming))
}

pub async fn subscribe(subscription: Subscription) -> Result<Box<dyn Reader>, String> {
    let (connection, incoming) = open(&subscription.broker, subscription.client_id, true).await?;
    let limits = connection.accepted.properties.as_ref();
    if limits.is_some_and(|limits| limits.max_qos == Some(0) || limits.session_expiry_interval == Some(0)) {
        return Err(
            "the server lacks QoS 1 or sessions that outlast a connection, so it would lose messages".to_owned()
        );
    }
    let is_lost = subscription.position.is_some() && !connection.accepted.session_present;
    let detail = "the server no longer has the source's session, so what was published without it is lost";
    let gaps = Vec::from_iter(is_lost.then(|| (None, detail.to_owned())));
    let filter = SubscribeFilterInput::new(subscription.source.topic, QoS::AtLeastOnce);
    // A retained message would arrive again with every connection.
    let subscribed =
        connection.client.subscribe_many_tracked([filter.retain_forward_rule(RetainForwardRule::Never)]).await;
    subscribed.map_err(cannot("subscribe"))?.wait_completion_async().await.map_err(cannot("subscribe"))?;
    for topic in subscription.old_topics {
        let left = connection.client.unsubscribe_tracked(topic).await.map_err(cannot("unsubscribe"))?;
        // The server may answer that there is no such subscription.
        let _ = left.wait_completion_async().await;
    }
    let count = subscription.position.as_ref().map_or(0, next_of);
    Ok(Box::new(MqttReader { connection, incoming, unacknowledged: Vec::new(), count, gaps }))
}

pub async fn end_session(broker: BrokerSpec, client_id: String) -> Result<(), String> {
    open(&broker, client_id, false).await?.0.close().await
}

struct MqttReader {
    connection: Connection,
    incoming: Incoming,
    unacknowledged: Vec<ManualAck>,
    count: u64,
    gaps: Vec<Gap>,
}

impl Reader for MqttReader {
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>> {
        Box::pin(async move {
            let Ok(next) = tokio::time::timeout(wait, self.incoming.recv()).await else { return Ok(None) };
            let message = next.ok_or("the connection has ended")??;
            self.unacknowledged.extend(self.connection.client.prepare_ack(&message));
            self.count += 1;
            let PublishProperties {
                user_properties: mut headers, content_type, response_topic, correlation_data, ..
            } = message.properties.unwrap_or_default();
            let correlation = correlation_data.and_then(|data| String::from_utf8(data.into()).ok());
            let own = [("reply-to", response_topic), ("correlation-id", correlation)];
            headers.extend(own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
            let id = headers.iter().find(|(name, id)| name == ID_HEADER && !id.is_empty()).map(|(_, id)| id.clone());
            let topic = String::from_utf8_lossy(&message.topic).into_owned();
            Ok(Some(Message { id, topic, content_type, headers, body: message.payload.into(), ..Message::default() }))
        })
    }

    fn position(&mut self) -> Call<'_, SourcePosition> {
        Box::pin(async move { Ok(single_partition(String::new(), self.count, 0)) })
    }

    fn acknowledge(&mut self) -> Call<'_, ()> {
        Box::pin(async move {
            for ack in std::mem::take(&mut self.unacknowledged) {
                self.connection.client.manual_ack(ack).await.map_err(|_| "the connection has ended")?;
            }
            Ok(())
        })
    }

    fn take_gaps(&mut self) -> Vec<Gap> {
        std::mem::take(&mut self.gaps)
    }

    fn close(&mut self) -> Call<'_, ()> {
        // The driver must not wait for a reader that has stopped.
        self.incoming.close();
        Box::pin(async move {
            // A server that writes to a closed socket drops what it has not read yet. Its answer to any request shows
            // that it has read the acknowledgements.
            if let Ok(asked) = self.connection.client.unsubscribe_tracked(UNUSED_FILTER).await {
                let _ = asked.wait_completion_async().await;
            }
            self.connection.close().await
        })
    }
}

pub async fn connect(broker: BrokerSpec) -> Result<Arc<dyn Publisher>, String> {
    Ok(Arc::new(open(&broker, String::new(), false).await?.0))
}

impl Publisher for Connection {
    fn publish<'a>(&'a self, _: &'a PublishTarget, message: Message) -> Call<'a, ()> {
        Box::pin(async move {
            let user_properties =
                message.id.map(|id| (ID_HEADER.to_owned(), id)).into_iter().chain(message.headers).collect();
            let properties = PublishProperties {
                user_properties,
                content_type: message.content_type,
                ..PublishProperties::default()
            };
            if let Some(max) = self.accepted.properties.as_ref().and_then(|limits| limits.max_packet_size) {
                let mut packet =
                    Publish::new(&message.topic, QoS::AtLeastOnce, message.body.clone(), Some(properties.clone()));
                packet.pkid = 1;
                check_size(packet.size(), max as usize, "maximum packet size")?;
            }
            let options = PublishOptions::at_least_once().properties(properties);
            let sent = self.client.publish_tracked(message.topic, message.body, options).await;
            sent.map_err(cannot("send"))?.wait_completion_async().await.map_err(cannot("get a confirmation"))
        })
    }

    fn is_closed(&self) -> bool {
        self.driver.is_finished()
    }
}
