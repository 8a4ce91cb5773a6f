//! Where attempts go. Each kind of target makes them in its own way and tells how they ended; what follows is policy.

#[cfg(test)]
mod answers;
mod connect;
mod egress;
mod http;
mod reach;
mod redirect;

use std::sync::Arc;

use campanile_model::Target;
use campanile_raft::Replica;
use campanile_seam::Clock;
use futures::future::BoxFuture;

use super::Attempt;
use crate::policy::attempt::Ended;
use crate::vault::Secrets;
pub(crate) use connect::{Connector, innermost};
pub use egress::{Egress, Proxies, ReceiverTls};
pub use reach::{DENIED, Networks, Reach, read_network};

/// A kind of target.
trait Deliver: Send + Sync {
    /// Whom an attempt goes to. Attempts wait, and are bounded, by receiver.
    fn receiver(&self, target: &Target) -> String;

    /// Makes an attempt. Takes no longer than its task's timeout.
    fn deliver<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Ended>;
}

/// All kinds. Clones are the same.
#[derive(Clone)]
pub(super) struct Targets {
    http: Arc<http::Http>,
}

impl Targets {
    /// With `most_open` connections none is kept for the next attempt.
    pub fn new(
        replica: Replica,
        clock: Clock,
        default_secret: Option<String>,
        leaving: (Reach, Egress),
        secrets: Secrets,
        most_open: usize,
    ) -> Self {
        Self { http: Arc::new(http::Http::new(replica, clock, default_secret, leaving, secrets, most_open)) }
    }

    fn of(&self, target: &Target) -> &dyn Deliver {
        match target {
            Target::Http(_) => self.http.as_ref(),
            Target::Queue(_) | Target::Exec(_) | Target::Handler(_) => {
                unreachable!("its runs wait for workers that claim them; no node owns them")
            }
        }
    }

    pub fn receiver(&self, target: &Target) -> String {
        self.of(target).receiver(target)
    }

    pub async fn deliver(&self, attempt: &Attempt) -> Ended {
        self.of(&attempt.spec.target).deliver(attempt).await
    }
}
