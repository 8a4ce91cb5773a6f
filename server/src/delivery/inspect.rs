//! What a node's attempts wait for: only its dispatcher knows.

use campanile_model::RunId;
use tokio::sync::{mpsc, oneshot};

/// Questions that wait for their answers.
const MAX_QUERIES: usize = 64;

/// What keeps this run's attempt from being sent?
pub(crate) type Query = (RunId, oneshot::Sender<Option<String>>);

/// Whom to ask. Clones ask the same one.
#[derive(Clone)]
pub struct DispatcherHandle(mpsc::Sender<Query>);

impl DispatcherHandle {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Query>) {
        let (sender, receiver) = mpsc::channel(MAX_QUERIES);
        (Self(sender), receiver)
    }

    /// What keeps the run's attempt from being sent. Nothing, if it has been sent, or is about to be.
    pub async fn blocking_limit(&self, run: RunId) -> Option<String> {
        let (reply_to, reply) = oneshot::channel();
        self.0.send((run, reply_to)).await.ok()?;
        reply.await.ok()?
    }
}
