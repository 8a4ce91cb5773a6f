//! A backup's manifest: JSON whose last field is the checksum of all bytes before that field.

use std::collections::BTreeSet;

use campanile_model::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Result;

pub const FILE: &str = "manifest.json";
pub const FORMAT: u32 = 1;
const CHECKSUM_FIELD: &str = ",\n  \"checksum\": ";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub id: String,
    pub cluster_id: String,
    pub created_at: Timestamp,
    pub index: u64,
    pub level: u16,
    pub tasks: u64,
    /// The digest of the state, as a node at this index reports it.
    pub digest: String,
    /// The size of all parts.
    pub bytes: u64,
    pub parts: Vec<Part>,
    /// The names of the keys that its secrets are sealed with.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<String>,
    /// Who wrote it, and so may delete it. Releases before 0.7 did not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// `campanile backup create`.
    Manual,
    /// A task, as `NAMESPACE/NAME`.
    Task(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub bytes: u64,
    pub sha256: String,
}

pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn with_checksum(head: &str) -> String {
    format!("{head}{CHECKSUM_FIELD}\"{}\"\n}}\n", sha256(head.as_bytes()))
}

impl Manifest {
    pub(crate) fn encode(&self) -> String {
        let json = serde_json::to_string_pretty(self).expect("a manifest has only strings and numbers");
        with_checksum(json.strip_suffix("\n}").expect("a manifest is an object"))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(bytes);
        if text.rsplit_once(CHECKSUM_FIELD).is_none_or(|(head, _)| with_checksum(head).as_bytes() != bytes) {
            return Err(format!("{FILE} is damaged or truncated: it does not match its checksum"));
        }
        let manifest = serde_json::from_str::<Self>(&text).ok().filter(|manifest| manifest.format == FORMAT);
        manifest.ok_or_else(|| format!("{FILE} has a format that this build does not know; use a newer build"))
    }
}
