//! Client methods for brokers and sources.

use campanile_model::api::{BrokerView, Page, SourceView, Written};
use campanile_model::{BrokerSpec, SourceSpec};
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
        self.send(Call::new(Method::DELETE, broker_path(name), Idempotency::Idempotent)).await.map(drop)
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

    /// Creates or replaces a source. It keeps its position unless its broker or its topic changes.
    pub async fn put_source(&self, name: &str, spec: &SourceSpec) -> Result<Written> {
        self.send(Call::new(Method::PUT, self.source_path(name), Idempotency::Idempotent).json(spec)?).await?.json()
    }

    /// Deletes a source and its position.
    pub async fn delete_source(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, self.source_path(name), Idempotency::Idempotent)).await.map(drop)
    }
}
