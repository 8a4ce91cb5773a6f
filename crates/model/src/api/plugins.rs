//! API types for plug-ins.

use serde::{Deserialize, Serialize};

use crate::{Plugin, PluginLimits, PluginVersion, Timestamp, Trigger};

/// An installed plug-in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PluginView {
    pub name: String,
    /// The versions that are kept, the current version first.
    pub versions: Vec<PluginVersionView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PluginVersionView {
    pub version: String,
    /// When the version last became the current version.
    pub installed_at: Timestamp,
    /// The SHA-256 of the module, in hexadecimal.
    pub sha256: String,
    /// The size of the module.
    pub bytes: u64,
    pub hooks: Vec<Trigger>,
    pub limits: PluginLimits,
}

impl PluginView {
    #[doc(hidden)]
    pub fn new(name: String, plugin: Plugin) -> Self {
        let view = |(PluginVersion { name, sha256, bytes, hooks, limits }, installed_at)| PluginVersionView {
            version: name,
            installed_at,
            sha256,
            bytes,
            hooks,
            limits,
        };
        Self { name, versions: plugin.versions.into_iter().map(view).collect() }
    }
}
