//! Names sources to their brokers, and ends the sessions of those that are gone.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{AbandonedSession, DEFAULT_NAMESPACE, EventStep, SourceRow, limits};
use campanile_seam::broker::Connector;

use super::with_timeout;
use crate::service::Service;

const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(60);

/// Returns the name under which the broker knows a source. A restore keeps it, and no other cluster has it.
pub(super) fn client_id(service: &Service, row: &SourceRow) -> Option<String> {
    let cluster = service.replica.cluster_id()?;
    // A source that has connected below level 17 has a session under the cluster's whole id.
    let of_cluster = if row.position.is_some() { cluster.to_string() } else { cluster.tag() };
    Some(row.details.client_id.clone().unwrap_or_else(|| format!("campanile-{of_cluster}-{}", row.id.0)))
}

/// Tries to end a session until that is recorded, or until the broker has dropped it anyway.
pub(super) async fn end(service: &Service, connector: Option<Arc<dyn Connector>>, session: &AbandonedSession) {
    let attempt = async || {
        if service.clock.now().since(session.since) < limits::SESSION_KEPT {
            let connector = connector.as_ref().ok_or("this node was built without clients for brokers")?;
            let client_id = client_id(service, &session.source).ok_or("the cluster has not formed")?;
            let broker = service.secrets.fill_in_broker(session.broker.clone())?;
            with_timeout(connector.end_session(broker, client_id)).await?;
        }
        let step = EventStep::SessionEnded { source: session.source.id };
        service.record_step(DEFAULT_NAMESPACE.to_owned(), step).await.map_err(|error| error.0.message)
    };
    let mut delay = FIRST_RETRY;
    while let Err(error) = attempt().await {
        if delay == FIRST_RETRY {
            let broker = &session.source.spec.broker;
            let topic = &session.source.spec.topic;
            tracing::warn!(broker, topic, error, "the session of a deleted source cannot be ended yet");
        }
        service.clock.sleep(delay).await;
        delay = (delay * 2).min(LONGEST_RETRY);
    }
}
