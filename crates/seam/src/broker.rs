//! The interface to message brokers. The `connectors` crate implements it for real brokers, and the simulator fakes it.
//!
//! Errors are sentences for users. After an error, a reader is dropped and a new one starts from the stored position.

use std::sync::Arc;
use std::time::Duration;

pub use campanile_model::BrokerMessage as Message;
use campanile_model::{BrokerSpec, PublishTarget, SourcePosition, SourceSeek, SourceSpec};
use futures::future::BoxFuture;

/// The future of a call to a broker.
pub type Call<'a, T> = BoxFuture<'a, Result<T, String>>;

/// Opens connections. A `BrokerSpec` that it gets has the values of its secrets in place of their names.
pub trait Connector: Send + Sync {
    fn subscribe(&self, subscription: Subscription) -> Call<'static, Box<dyn Reader>>;

    fn connect(&self, broker: BrokerSpec) -> Call<'static, Arc<dyn Publisher>>;

    /// Makes the broker forget the session of a source that is gone.
    fn end_session(&self, _broker: BrokerSpec, _client_id: String) -> Call<'static, ()> {
        Box::pin(async { Ok(()) })
    }
}

pub struct Subscription {
    pub broker: BrokerSpec,
    pub source: SourceSpec,
    /// The same for every node that holds the source, and for no other source of any cluster.
    pub client_id: String,
    /// `None` for a source that has never connected.
    pub position: Option<SourcePosition>,
    /// The topics that the source had since `position` was stored.
    pub old_topics: Vec<String>,
    /// Where to move the position first. A later seek overrides an earlier one.
    pub seeks: Vec<SourceSeek>,
}

/// Messages that the broker no longer has: how many, if that is known, and what has happened.
pub type Gap = (Option<u64>, String);

/// Reads one source's messages.
pub trait Reader: Send {
    /// Returns the next message, or `None` if none arrives within `wait`.
    fn next(&mut self, wait: Duration) -> Call<'_, Option<Message>>;

    /// Returns the position after the messages that were returned so far. Fails if the topic is gone.
    fn position(&mut self) -> Call<'_, SourcePosition>;

    /// Tells the broker that the messages that were returned so far are committed.
    fn acknowledge(&mut self) -> Call<'_, ()>;

    /// Has the next acknowledgement reject the last message, so that the broker can make it a dead letter.
    fn reject_last(&mut self) {}

    /// Takes no more than `room` messages ahead from now on, where holding one harms it. Returns how many messages the
    /// reader has taken beyond that, which should be read all the same.
    fn limit(&mut self, _room: usize) -> Call<'_, usize> {
        Box::pin(async { Ok(0) })
    }

    /// Returns the gaps that [`Self::position`] has passed since the last call.
    fn take_gaps(&mut self) -> Vec<Gap> {
        Vec::new()
    }

    /// Returns why a part of the topic is not being read.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Returns why the position may be wrong, although the whole topic is being read.
    fn position_warning(&self) -> Option<String> {
        None
    }

    /// Sends the acknowledgements that are on their way, and releases what the reader has at the broker.
    fn close(&mut self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// A connection that many attempts share.
pub trait Publisher: Send + Sync {
    /// Sends a message, and returns once the broker has confirmed it.
    fn publish<'a>(&'a self, target: &'a PublishTarget, message: Message) -> Call<'a, ()>;

    /// Returns whether a new connection is needed.
    fn is_closed(&self) -> bool;
}
