//! The interface to message brokers. The `connectors` crate implements it for real brokers, and the simulator fakes it.
//!
//! Errors are sentences for users. After an error, a reader is dropped and a new one starts from the stored position.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{BrokerSpec, PublishTarget, SourcePosition, SourceSpec};
use futures::future::BoxFuture;

/// The future of a call to a broker.
pub type Call<'a, T> = BoxFuture<'a, Result<T, String>>;

/// Opens connections. A `BrokerSpec` that it gets has the values of its secrets in place of their names.
pub trait Connector: Send + Sync {
    fn subscribe(&self, subscription: Subscription) -> Call<'static, Box<dyn Reader>>;

    fn connect(&self, broker: BrokerSpec) -> Call<'static, Arc<dyn Publisher>>;
}

pub struct Subscription {
    pub broker: BrokerSpec,
    pub source: SourceSpec,
    /// The same for every node that holds the source, and for no other source of any cluster.
    pub client_id: String,
    /// `None` for a source that has never connected.
    pub position: Option<SourcePosition>,
}

/// Reads one source's messages.
pub trait Reader: Send {
    /// Returns the next message, or `None` if none arrives within `wait`.
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>>;

    /// Returns the position after the messages that were returned so far. Fails if the topic is gone.
    fn position(&mut self) -> Call<'_, SourcePosition>;

    /// Tells the broker that the messages that were returned so far are committed.
    fn acknowledge(&mut self) -> Call<'_, ()>;
}

/// A connection that many attempts share.
pub trait Publisher: Send + Sync {
    /// Sends a message, and returns once the broker has confirmed it.
    fn publish<'a>(&'a self, target: &'a PublishTarget, message: Message) -> Call<'a, ()>;

    /// Returns whether a new connection is needed.
    fn is_closed(&self) -> bool;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The id that the sender gave the message or, where the broker numbers messages, its place.
    pub id: Option<String>,
    /// The subject, topic or routing key that the message was sent to.
    pub topic: String,
    pub content_type: Option<String>,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}
