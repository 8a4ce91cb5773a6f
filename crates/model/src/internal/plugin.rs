//! The stored rows of plug-ins.

use bincode::{Decode, Encode};

use super::codec::Versioned;
use crate::{PluginLimits, Timestamp, Trigger};

/// The versions of a plug-in with the times of their installation, the current version first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Plugin {
    pub versions: Vec<(PluginVersion, Timestamp)>,
}

impl Versioned for Plugin {
    const NAME: &'static str = "plug-in";
}

impl Plugin {
    /// Returns the named version or, with `None`, the current version.
    pub fn version(&self, name: Option<&str>) -> Option<&PluginVersion> {
        self.versions.iter().map(|(version, _)| version).find(|version| name.is_none_or(|name| version.name == name))
    }
}

/// A version of a plug-in, without its module.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PluginVersion {
    /// Such as `1.2.0`.
    pub name: String,
    /// The SHA-256 of the module, in hexadecimal.
    pub sha256: String,
    pub bytes: u64,
    pub hooks: Vec<Trigger>,
    pub limits: PluginLimits,
}

/// The WebAssembly module of a version.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct PluginModule(pub Vec<u8>);

impl Versioned for PluginModule {
    const NAME: &'static str = "plug-in module";
}

impl std::fmt::Debug for PluginModule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes of WebAssembly", self.0.len())
    }
}
