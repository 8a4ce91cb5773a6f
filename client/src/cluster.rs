//! Calls on the cluster and on whichever node answers.

use std::time::Duration;

use campanile_model::NodeId;
use campanile_model::api::{AddNode, ClusterView, DigestView, TransferLeader};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

/// Members change through the log, snapshots included; a node says after a minute that it takes longer.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(70);

impl Client {
    pub async fn cluster(&self) -> Result<ClusterView> {
        self.send(Call::get("/v1/cluster".into())).await?.json()
    }

    /// Takes in a node that was started with `--join`. Not repeated when its answer is lost: ask
    /// [`cluster`](Self::cluster) whether it is in.
    pub async fn add_node(&self, node: &AddNode) -> Result<ClusterView> {
        let call = Call::new(Method::POST, "/v1/cluster/nodes".into(), Idempotency::NonIdempotent)
            .min_timeout(MEMBERSHIP_TIMEOUT);
        self.send(call.json(node)?).await?.json()
    }

    /// Removes a node for good: its id is never used again.
    pub async fn remove_node(&self, id: NodeId) -> Result<ClusterView> {
        let target = PathBuilder::new("/v1/cluster/nodes").segment(&id.to_string()).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::Idempotent).min_timeout(MEMBERSHIP_TIMEOUT))
            .await?
            .json()
    }

    pub async fn transfer_leader(&self, to: NodeId) -> Result<ClusterView> {
        let call = Call::new(Method::POST, "/v1/cluster/leader".into(), Idempotency::Idempotent)
            .min_timeout(MEMBERSHIP_TIMEOUT);
        self.send(call.json(&TransferLeader { to })?).await?.json()
    }

    /// A node's replicated state as one hash: equal at equal indexes, or a replica has gone astray.
    pub async fn digest(&self) -> Result<DigestView> {
        self.send(Call::get("/v1/cluster/digest".into())).await?.json()
    }

    /// Succeeds once the node can serve: it knows a leader and has caught up.
    pub async fn ready(&self) -> Result<()> {
        self.send(Call::get("/readyz".into())).await.map(drop)
    }

    /// The node's metrics in Prometheus' text form.
    pub async fn metrics(&self) -> Result<String> {
        self.send(Call::get("/metrics".into())).await?.text()
    }
}
