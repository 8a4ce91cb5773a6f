//! Client methods for brokers and sources.

use campanile_model::api::{BrokerView, KeptMessageView, MessageSelection, Page, Settled, SourceView, Written};
use campanile_model::{BrokerSpec, SourceSeek, SourceSpec};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

const BROKERS: &str = "/v1/brokers";

fn broker_path(name: &str) -> String {
    PathBuilder::new(BROKERS).segment(name).finish()
}

impl Client {
    /// Returns all brokers of the cluster, by name.
    pub async fn list_brokers(&self) -> Result<Vec<BrokerView>> {
        Ok(self.send(Call::get(BROKERS.to_owned())).await?.json::<Page<_>>()?.items)
    }

    /// Returns a broker.
    pub async fn get_broker(&self, name: &str) -> Result<BrokerView> {
        self.send(Call::get(broker_path(name))).await?.json()
    }

    /// Creates or replaces a broker.
    pub async fn put_broker(&self, name: &str, spec: &BrokerSpec) -> Result<Written> {
        self.send(Call::new(Method::PUT, broker_path(name), Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Deletes a broker that no source reads from.
    pub async fn delete_broker(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, broker_path(name), Idempotency::NonIdempotent)).await.map(drop)
    }

    fn source_path(&self, name: &str) -> String {
        self.namespace_path().literal("/sources").segment(name).finish()
    }

    /// Returns all sources of the namespace, by name.
    pub async fn list_sources(&self) -> Result<Vec<SourceView>> {
        Ok(self.send(Call::get(self.namespace_path().literal("/sources").finish())).await?.json::<Page<_>>()?.items)
    }

    /// Returns a source with its progress.
    pub async fn get_source(&self, name: &str) -> Result<SourceView> {
        self.send(Call::get(self.source_path(name))).await?.json()
    }

    /// Creates or replaces a source. The response warns if it loses its position.
    pub async fn put_source(&self, name: &str, spec: &SourceSpec) -> Result<Written> {
        self.send(Call::new(Method::PUT, self.source_path(name), Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Like [`Self::put_source`], for a definition whose author has not chosen a `start`. The cluster refuses it if the
    /// source would lose its position at another broker.
    #[doc(hidden)]
    pub async fn put_source_without_start(&self, name: &str, spec: &SourceSpec) -> Result<Written> {
        let mut fields = serde_json::json!(spec);
        fields.as_object_mut().map(|fields| fields.remove("start"));
        self.send(Call::new(Method::PUT, self.source_path(name), Idempotency::Idempotent).json(&fields)?).await?.json()
    }

    /// Has a source go on at another place in its stream or topic.
    pub async fn seek_source(&self, name: &str, seek: &SourceSeek) -> Result<Written> {
        let path = format!("{}/seek", self.source_path(name));
        self.send(Call::new(Method::POST, path, Idempotency::NonIdempotent).json(seek)?).await?.json()
    }

    /// Returns a page of the rejected messages that a source keeps, oldest first.
    pub async fn list_rejected(&self, source: &str, page_token: Option<&str>) -> Result<Page<KeptMessageView>> {
        let path = self.namespace_path().literal("/sources").segment(source).literal("/rejected");
        self.send(Call::get(path.query("page_token", page_token).finish())).await?.json()
    }

    /// Reads a page of those messages again with the source's current definition.
    pub async fn replay_rejected(&self, source: &str, selection: &MessageSelection) -> Result<Settled> {
        self.settle(format!("{}/rejected/replay", self.source_path(source)), selection).await
    }

    /// Discards a page of those messages.
    pub async fn purge_rejected(&self, source: &str, selection: &MessageSelection) -> Result<Settled> {
        self.settle(format!("{}/rejected/purge", self.source_path(source)), selection).await
    }

    /// Deletes a source with its position and the rejected messages that it keeps.
    pub async fn delete_source(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, self.source_path(name), Idempotency::NonIdempotent)).await.map(drop)
    }
}
