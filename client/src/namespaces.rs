//! Calls on namespaces.

use campanile_model::api::{NamespaceView, Namespaces, PutNamespace};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::path::PathBuilder;

impl Client {
    /// All namespaces, by name.
    pub async fn list_namespaces(&self) -> Result<Vec<NamespaceView>> {
        let namespaces: Namespaces = self.send(Call::get("/v1/namespaces".into())).await?.json()?;
        Ok(namespaces.items)
    }

    pub async fn get_namespace(&self, name: &str) -> Result<NamespaceView> {
        self.send(Call::get(path_of(name).finish())).await?.json()
    }

    /// Creates a namespace, if it is not there.
    pub async fn create_namespace(&self, name: &str) -> Result<NamespaceView> {
        self.send(Call::new(Method::PUT, path_of(name).finish(), Idempotency::Idempotent)).await?.json()
    }

    /// The same, and says how much it may have.
    pub async fn put_namespace(&self, name: &str, put: &PutNamespace) -> Result<NamespaceView> {
        self.send(Call::new(Method::PUT, path_of(name).finish(), Idempotency::Idempotent).json(put)?).await?.json()
    }

    /// Deletes an empty namespace; with `force`, with all that is in it, which takes its time.
    pub async fn delete_namespace(&self, name: &str, force: bool) -> Result<()> {
        let target = path_of(name).query("force", force.then_some(true)).finish();
        // A second time finds it gone, and says so.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }
}

fn path_of(name: &str) -> PathBuilder {
    PathBuilder::new("/v1/namespaces").segment(name)
}
