//! Asks a node's dispatcher which limit blocks an attempt. Only the dispatcher has that state.

use campanile_model::RunId;
use tokio::sync::{mpsc, oneshot};

/// Queries that may be queued.
const MAX_QUERIES: usize = 64;

/// A run to inspect, and the channel for the reply.
pub(crate) type Query = (RunId, oneshot::Sender<Option<String>>);

/// A handle for querying the dispatcher. Clones query the same one.
#[derive(Clone)]
pub struct DispatcherHandle(mpsc::Sender<Query>);

impl DispatcherHandle {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Query>) {
        let (sender, receiver) = mpsc::channel(MAX_QUERIES);
        (Self(sender), receiver)
    }

    /// Describes the limit that blocks the run's attempt. `None` if the attempt has been sent or is about to be.
    pub async fn blocking_limit(&self, run: RunId) -> Option<String> {
        let (reply_to, reply) = oneshot::channel();
        self.0.send((run, reply_to)).await.ok()?;
        reply.await.ok()?
    }
}
