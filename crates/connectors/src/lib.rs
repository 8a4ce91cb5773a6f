//! Clients for message brokers, behind [`campanile_seam::broker`]. Each broker is a cargo feature.
//!
//! The clients open their own sockets and read the real clock, so this crate is never part of the simulated build. None
//! of them recovers by itself: a failure ends the reader, and the node connects again from the stored position.

#[cfg(feature = "amqp")]
mod amqp;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "mqtt")]
mod mqtt;
#[cfg(feature = "nats")]
mod nats;
#[cfg(any(feature = "amqp", feature = "kafka", feature = "mqtt", feature = "nats"))]
#[cfg_attr(
    not(all(feature = "amqp", feature = "kafka", feature = "nats")),
    allow(dead_code, reason = "each client uses a part")
)]
mod support;
#[cfg(any(feature = "mqtt", feature = "nats"))]
mod tls;

use std::sync::Arc;

use campanile_model::{BrokerKind, BrokerSpec};
use campanile_seam::broker::{Call, Connector, Publisher, Reader, Subscription};

/// Connects to the kinds of brokers whose features are on.
pub struct Connectors;

impl Connector for Connectors {
    fn subscribe(&self, subscription: Subscription) -> Call<'static, Box<dyn Reader>> {
        match subscription.broker.kind {
            #[cfg(feature = "amqp")]
            BrokerKind::Amqp => Box::pin(amqp::subscribe(subscription)),
            #[cfg(feature = "kafka")]
            BrokerKind::Kafka => Box::pin(kafka::subscribe(subscription)),
            #[cfg(feature = "mqtt")]
            BrokerKind::Mqtt => Box::pin(mqtt::subscribe(subscription)),
            #[cfg(feature = "nats")]
            BrokerKind::Nats => Box::pin(nats::subscribe(subscription)),
            kind => unsupported(kind),
        }
    }

    fn connect(&self, broker: BrokerSpec) -> Call<'static, Arc<dyn Publisher>> {
        match broker.kind {
            #[cfg(feature = "amqp")]
            BrokerKind::Amqp => Box::pin(amqp::connect(broker)),
            #[cfg(feature = "kafka")]
            BrokerKind::Kafka => Box::pin(kafka::connect(broker)),
            #[cfg(feature = "mqtt")]
            BrokerKind::Mqtt => Box::pin(mqtt::connect(broker)),
            #[cfg(feature = "nats")]
            BrokerKind::Nats => Box::pin(nats::connect(broker)),
            kind => unsupported(kind),
        }
    }

    #[cfg(feature = "mqtt")]
    fn end_session(&self, broker: BrokerSpec, client_id: String) -> Call<'static, ()> {
        Box::pin(mqtt::end_session(broker, client_id))
    }
}

fn unsupported<T>(kind: BrokerKind) -> Call<'static, T> {
    Box::pin(async move { Err(format!("this node was built without the cargo feature `{}`", kind.as_str())) })
}
