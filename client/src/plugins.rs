//! Client methods for plug-ins.

use std::time::Duration;

use campanile_model::PluginSpec;
use campanile_model::api::{Page, PluginView, Written};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// The time to send, compile and replicate the largest module.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    fn plugin_path(&self, name: &str) -> String {
        self.namespace_path().literal("/plugins").segment(name).finish()
    }

    /// Returns all plug-ins of the namespace, by name.
    pub async fn list_plugins(&self) -> Result<Vec<PluginView>> {
        Ok(self.send(Call::get(self.namespace_path().literal("/plugins").finish())).await?.json::<Page<_>>()?.items)
    }

    /// Returns the versions of a plug-in.
    pub async fn get_plugin(&self, name: &str) -> Result<PluginView> {
        self.send(Call::get(self.plugin_path(name))).await?.json()
    }

    /// Installs a version of a plug-in, and makes it the current version.
    pub async fn put_plugin(&self, name: &str, spec: &PluginSpec) -> Result<Written> {
        let call = Call::new(Method::PUT, self.plugin_path(name), Idempotency::Idempotent);
        self.send(call.json(spec)?.min_timeout(INSTALL_TIMEOUT)).await?.json()
    }

    /// Deletes all versions of a plug-in, and its hooks.
    pub async fn delete_plugin(&self, name: &str) -> Result<()> {
        self.send(Call::new(Method::DELETE, self.plugin_path(name), Idempotency::NonIdempotent)).await.map(drop)
    }
}
