//! Client methods for namespaces.

use campanile_model::api::{NamespaceView, Namespaces, PutNamespace};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

impl Client {
    /// Lists all namespaces, sorted by name.
    pub async fn list_namespaces(&self) -> Result<Vec<NamespaceView>> {
        let namespaces: Namespaces = self.send(Call::get("/v1/namespaces".into())).await?.json()?;
        Ok(namespaces.items)
    }

    /// Returns a namespace.
    pub async fn get_namespace(&self, name: &str) -> Result<NamespaceView> {
        self.send(Call::get(path_of(name).finish())).await?.json()
    }

    /// Creates a namespace if it does not exist.
    pub async fn create_namespace(&self, name: &str) -> Result<NamespaceView> {
        self.send(Call::new(Method::PUT, path_of(name).finish(), Idempotency::Idempotent)).await?.json()
    }

    /// Creates a namespace if it does not exist, and sets its quotas.
    pub async fn put_namespace(&self, name: &str, put: &PutNamespace) -> Result<NamespaceView> {
        self.send(Call::new(Method::PUT, path_of(name).finish(), Idempotency::Idempotent).json(put)?).await?.json()
    }

    /// Deletes an empty namespace. With `force`, also deletes everything in it, which can take a while.
    pub async fn delete_namespace(&self, name: &str, force: bool) -> Result<()> {
        let target = path_of(name).query("force", force.then_some(true)).finish();
        // A retry would fail because the namespace is already gone.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }
}

fn path_of(name: &str) -> PathBuilder {
    PathBuilder::new("/v1/namespaces").segment(name)
}
