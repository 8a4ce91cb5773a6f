//! Client methods for cluster membership, and for the status of the node that serves the call.

use std::time::Duration;

use campanile_model::NodeId;
use campanile_model::api::{AddNode, ClusterView, DigestView, Dump, Finding, Page, ResumePreview, TransferLeader};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

/// A membership change may include a snapshot transfer. After a minute the node responds that the change is still in
/// progress, so the client waits a little longer than that.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(70);

/// A busy node reads a dump only when it has nothing more urgent to do.
const DUMP_PAGE_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    /// Returns the cluster's members and leader, as the responding node sees them.
    pub async fn cluster(&self) -> Result<ClusterView> {
        self.send(Call::get("/v1/cluster".into())).await?.json()
    }

    /// Adds a node that was started with `--join`. The call is not retried if its response is lost: use
    /// [`cluster`](Self::cluster) to check whether the node was added.
    pub async fn add_node(&self, node: &AddNode) -> Result<ClusterView> {
        let call = Call::new(Method::POST, "/v1/cluster/nodes".into(), Idempotency::NonIdempotent)
            .min_timeout(MEMBERSHIP_TIMEOUT);
        self.send(call.json(node)?).await?.json()
    }

    /// Removes a node permanently. Its id can never be used again.
    pub async fn remove_node(&self, id: NodeId) -> Result<ClusterView> {
        let target = PathBuilder::new("/v1/cluster/nodes").segment(&id.to_string()).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::Idempotent).min_timeout(MEMBERSHIP_TIMEOUT))
            .await?
            .json()
    }

    /// Transfers leadership to the node `to`.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<ClusterView> {
        let call = Call::new(Method::POST, "/v1/cluster/leader".into(), Idempotency::Idempotent)
            .min_timeout(MEMBERSHIP_TIMEOUT);
        self.send(call.json(&TransferLeader { to })?).await?.json()
    }

    /// Starts the firing of a cluster that was restored.
    pub async fn resume_cluster(&self) -> Result<ClusterView> {
        self.send(Call::new(Method::POST, "/v1/cluster/resume".into(), Idempotency::Idempotent)).await?.json()
    }

    /// Returns what [`resume_cluster`](Self::resume_cluster) would do now.
    pub async fn preview_resume(&self) -> Result<ResumePreview> {
        self.send(Call::get("/v1/cluster/resume/preview".into()).min_timeout(MEMBERSHIP_TIMEOUT)).await?.json()
    }

    /// Returns what keeps the definitions of the client's namespace from working, up to about `max` findings.
    pub async fn list_findings(&self, max: usize) -> Result<Vec<Finding>> {
        let mut findings = Vec::new();
        let mut page_token = None;
        loop {
            let target = self.namespace_path().literal("/findings").query("page_token", page_token);
            let page: Page<_> = self.send(Call::get(target.finish())).await?.json()?;
            findings.extend(page.items);
            page_token = page.next_page_token;
            if page_token.is_none() || findings.len() >= max {
                return Ok(findings);
            }
        }
    }

    /// Has the responding node keep its current state readable, for a backup.
    pub async fn open_dump(&self) -> Result<Dump> {
        self.send(Call::new(Method::POST, "/v1/cluster/dumps".into(), Idempotency::Idempotent)).await?.json()
    }

    /// Reads a page of a dump, in the binary format of backups. The first page has the empty token.
    pub async fn read_dump(&self, id: &str, page_token: &str) -> Result<Vec<u8>> {
        let target = PathBuilder::new("/v1/cluster/dumps").segment(id).query("page_token", Some(page_token));
        Ok(self.send(Call::get(target.finish()).min_timeout(DUMP_PAGE_TIMEOUT)).await?.body.into())
    }

    /// Lets the node release the state of a dump.
    pub async fn close_dump(&self, id: &str) -> Result<()> {
        let target = PathBuilder::new("/v1/cluster/dumps").segment(id).finish();
        self.send(Call::new(Method::DELETE, target, Idempotency::Idempotent)).await.map(drop)
    }

    /// Returns a hash of the responding node's replicated state. Nodes at the same log index have the same hash, unless
    /// a replica has diverged.
    pub async fn digest(&self) -> Result<DigestView> {
        self.send(Call::get("/v1/cluster/digest".into())).await?.json()
    }

    /// Succeeds if the responding node is ready to serve: it knows a leader and has caught up.
    pub async fn ready(&self) -> Result<()> {
        self.send(Call::get("/readyz".into())).await.map(drop)
    }

    /// Returns the responding node's metrics in the Prometheus text format.
    pub async fn metrics(&self) -> Result<String> {
        self.send(Call::get("/metrics".into())).await?.text()
    }
}
