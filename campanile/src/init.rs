//! Reads the directory that `campanile init` writes for a node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use campanile_seam::tls::TlsFiles;
use campanile_server::keys::{KeyError, KeyFiles, read_toml};
use serde::Deserialize;

/// The settings that `init` writes. Another is an error, because it would have no effect.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InitSettings {
    pub node: u64,
    pub data: PathBuf,
    pub listen: String,
    pub peer: String,
    #[serde(default)]
    pub join: bool,
    pub cluster: BTreeMap<u64, String>,
    tokens: PathBuf,
    secret_keys: PathBuf,
    tls_cert: PathBuf,
    tls_key: PathBuf,
    peer_cert: PathBuf,
    peer_key: PathBuf,
    peer_ca: PathBuf,
}

impl InitSettings {
    pub fn read(directory: &Path) -> Result<Self, KeyError> {
        read_toml(&directory.join("campanile.toml"))
    }

    pub fn key_files(&self, directory: &Path) -> KeyFiles {
        let path = |file: &PathBuf| directory.join(file);
        let ca = Some(path(&self.peer_ca));
        KeyFiles {
            tls: Some(TlsFiles { cert: path(&self.tls_cert), key: path(&self.tls_key), ca: None, are_mutual: false }),
            peer_tls: Some(TlsFiles { cert: path(&self.peer_cert), key: path(&self.peer_key), ca, are_mutual: true }),
            tokens: Some(path(&self.tokens)),
            secret_keys: Some(path(&self.secret_keys)),
            ..KeyFiles::default()
        }
    }
}
