//! The kinds of target that the dispatcher delivers to. Each makes an attempt and returns how it ended. The retry
//! policy decides what happens next.

mod http;
#[cfg(test)]
mod http_tests;
mod redirect;

use std::sync::Arc;

use campanile_model::{AlertReceiver, Target};
use campanile_raft::Replica;
use campanile_seam::Clock;
use futures::future::BoxFuture;

use super::Attempt;
use crate::egress::{Egress, Mail, NetworkPolicy, Refusal, Refusals};
use crate::policy::attempt::SendResult;
use crate::secrets::vault::Secrets;

/// A kind of target.
trait Deliver: Send + Sync {
    /// Returns the host that an attempt goes to. Attempts are queued and limited per host.
    fn host(&self, target: &Target) -> String;

    /// Makes an attempt. Takes no longer than its task's timeout.
    fn deliver<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, SendResult>;
}

/// All kinds of target. Clones share their connections.
#[derive(Clone)]
pub struct Targets {
    http: Arc<http::Http>,
}

impl Targets {
    /// Creates the targets. Once `max_open` connections are open, new ones are not kept alive.
    pub fn new(
        replica: Replica,
        clock: Clock,
        default_secret: Option<String>,
        policy: NetworkPolicy,
        egress: Egress,
        secrets: Secrets,
        max_open: usize,
    ) -> Self {
        Self { http: Arc::new(http::Http::new(replica, clock, default_secret, policy, egress, secrets, max_open)) }
    }

    fn for_target(&self, target: &Target) -> &dyn Deliver {
        match target {
            Target::Http(_) => self.http.as_ref(),
            Target::Queue(_)
            | Target::Exec(_)
            | Target::Handler(_)
            | Target::Workflow(_)
            | Target::Publish(_)
            | Target::Backup(_)
            | Target::Plugin(_) => {
                unreachable!("workers claim the runs of this target; the dispatcher never owns them")
            }
        }
    }

    pub(super) fn host(&self, target: &Target) -> String {
        self.for_target(target).host(target)
    }

    /// Posts JSON once, under the network rules and with the secrets of a namespace. `id` is its `webhook-id`.
    pub async fn post(
        &self,
        namespace: &str,
        url: &str,
        receiver: &AlertReceiver,
        id: &str,
        body: String,
    ) -> Result<(), Refusal> {
        self.http.post(namespace, url, receiver, id, body).await
    }

    /// Sends a mail once, under the network rules and with the secrets of a namespace.
    pub async fn mail(&self, namespace: &str, url: &str, mail: &Mail<'_>) -> Result<Refusals, Refusal> {
        self.http.mail(namespace, url, mail).await
    }

    /// Names the receivers to which this node cannot connect.
    pub fn warnings(&self) -> Vec<campanile_model::api::Warning> {
        self.http.warnings()
    }

    pub fn secrets(&self) -> &Secrets {
        self.http.secrets()
    }

    pub(super) async fn deliver(&self, attempt: &Attempt) -> SendResult {
        self.for_target(&attempt.spec.target).deliver(attempt).await
    }
}
