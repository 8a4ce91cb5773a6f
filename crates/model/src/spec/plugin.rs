//! Plug-ins: WebAssembly modules that nodes run in a sandbox.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{Labels, Millis, Trigger};

/// The queue of a namespace's plug-in calls.
pub const PLUGIN_QUEUE: &str = "@plugin";

/// One version of a plug-in, as it is installed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginSpec {
    /// Such as `1.2.0`. A version never changes once it is installed.
    pub version: String,
    /// The WebAssembly module in base64: a WASI preview 1 command.
    pub module: String,
    /// The events that call the plug-in. They become the triggers of the task `plugin:NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<Trigger>,
    #[serde(default)]
    pub limits: PluginLimits,
}

impl PluginSpec {
    /// Creates a version without hooks and with the default limits. `module` is in base64.
    pub fn new(version: impl Into<String>, module: impl Into<String>) -> Self {
        Self { version: version.into(), module: module.into(), hooks: Vec::new(), limits: PluginLimits::default() }
    }
}

/// What one call of a plug-in may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PluginLimits {
    /// A bound on the work of a call that does not depend on the machine. Default: one trillion, so that the
    /// time limit usually comes first.
    pub fuel: u64,
    /// Default: 64.
    pub memory_mib: u32,
    /// Default: 10s.
    pub timeout: Millis,
}

impl Default for PluginLimits {
    fn default() -> Self {
        Self { fuel: crate::limits::PLUGIN_FUEL_MAX, memory_mib: 64, timeout: Millis::from_secs(10) }
    }
}

/// A plug-in that a node calls. The payload is its standard input, and its standard output is the run's output.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginTarget {
    pub name: String,
    /// Default: the version that is current when an attempt starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Only nodes that have all of these labels call it.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

impl PluginTarget {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), version: None, labels: Labels::new() }
    }
}

/// Returns the name of the task whose triggers are a plug-in's hooks.
pub fn hook_task_name(plugin: &str) -> String {
    format!("plugin:{plugin}")
}
