//! Callers defined in a node's `--tokens` file, by token or by certificate. They bootstrap a cluster, and give access
//! when all other tokens are lost.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use campanile_model::{Grant, SecretHash};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// One caller in the `--tokens` file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileToken {
    /// The SHA-256 hash of the secret, in hexadecimal.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "write_hash",
        deserialize_with = "read_hash"
    )]
    pub hash: Option<SecretHash>,
    /// Instead of a secret: a name that the caller's client certificate must be valid for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    pub grants: Vec<Grant>,
}

/// The callers in the `--tokens` file, by name. Clones share state. The set is replaced when the file changes.
#[derive(Clone, Debug, Default)]
pub struct FileTokens(Arc<RwLock<BTreeMap<String, FileToken>>>);

impl FileTokens {
    pub fn new(tokens: BTreeMap<String, FileToken>) -> Self {
        Self(Arc::new(RwLock::new(tokens)))
    }

    /// Replaces all tokens. Returns whether anything changed.
    pub fn replace(&self, tokens: BTreeMap<String, FileToken>) -> bool {
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let changed = *current != tokens;
        *current = tokens;
        changed
    }

    pub fn get(&self, name: &str) -> Option<FileToken> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Returns every role that the tokens' grants name.
    pub fn roles(&self) -> Vec<String> {
        let current = self.0.read().unwrap_or_else(PoisonError::into_inner);
        current.values().flat_map(|token| &token.grants).map(|grant| grant.role.clone()).collect()
    }

    /// Returns the first token that matches `predicate`, with its name.
    pub fn find(&self, predicate: impl Fn(&FileToken) -> bool) -> Option<(String, FileToken)> {
        let current = self.0.read().unwrap_or_else(PoisonError::into_inner);
        current.iter().find(|(_, token)| predicate(token)).map(|(name, token)| (name.clone(), token.clone()))
    }
}

fn write_hash<S: Serializer>(hash: &Option<SecretHash>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hash.map(hex::encode).unwrap_or_default())
}

fn read_hash<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SecretHash>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let mut hash = [0; 32];
    if hex::decode_to_slice(&text, &mut hash).is_err() {
        return Err(serde::de::Error::custom(format!("{text:?} is not a hash of 64 hexadecimal digits")));
    }
    Ok(Some(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_round_trips_and_invalid_hashes_are_rejected() {
        let token = FileToken {
            hash: Some([0xa7; 32]),
            grants: vec![Grant { role: "admin".into(), ..Grant::default() }],
            ..FileToken::default()
        };
        let text = serde_json::to_string(&token).unwrap();
        assert_eq!(serde_json::from_str::<FileToken>(&text).unwrap(), token);
        for bad in ["a7".repeat(31), "xy".repeat(32), "é".repeat(32)] {
            let text = serde_json::json!({"hash": bad, "grants": []}).to_string();
            assert!(serde_json::from_str::<FileToken>(&text).unwrap_err().to_string().contains("not a hash"));
        }
    }
}
