//! A hash of the logical content of a state, for comparing replicas at the same index.

use std::fmt;
use std::ops::Bound;

use xxhash_rust::xxh3::Xxh3;

use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema;

/// A hash of every replicated row. The applied position is excluded: its Raft metadata describes how the log was
/// replicated, not what it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u128);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

pub(crate) fn compute(read: &dyn Read) -> StoreResult<Digest> {
    let mut hash = Xxh3::new();
    for family in schema::FAMILIES {
        let mut rows = read.scan(family, Bound::Unbounded, Bound::Unbounded, false).peekable();
        // An unused table of a newer level must not change the digest: nodes of an earlier release lack it.
        if family.is_lazy && rows.peek().is_none() {
            continue;
        }
        hash_field(&mut hash, family.name.as_bytes());
        for row in rows {
            let (key, value) = row?;
            if family == schema::META && key.ends_with(schema::POSITION) {
                continue;
            }
            hash_field(&mut hash, &key);
            hash_field(&mut hash, &value);
        }
    }
    Ok(Digest(hash.digest128()))
}

/// Hashes `bytes` with a length prefix, so that different sequences of fields never produce the same input.
fn hash_field(hash: &mut Xxh3, bytes: &[u8]) {
    hash.update(&(bytes.len() as u64).to_be_bytes());
    hash.update(bytes);
}
