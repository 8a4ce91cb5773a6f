//! A hash of the logical content of a state, for comparing replicas at the same index.

use std::fmt;

use xxhash_rust::xxh3::Xxh3;

use crate::dump::{self, DumpPage};
use crate::engine::Read;
use crate::error::StoreResult;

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
    let mut digester = Digester::default();
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        let page = dump::read_page(read, &from)?.expect("a page's own cursor is valid");
        digester.add(&page);
        cursor = page.next;
    }
    Ok(digester.finish())
}

/// Computes the digest of a state from the pages of its dump.
#[derive(Default)]
pub struct Digester {
    hash: Xxh3,
    family: String,
}

impl Digester {
    pub fn add(&mut self, page: &DumpPage) {
        if self.family != page.family {
            self.family.clone_from(&page.family);
            hash_field(&mut self.hash, page.family.as_bytes());
        }
        for (key, value) in &page.rows {
            hash_field(&mut self.hash, key);
            hash_field(&mut self.hash, value);
        }
    }

    pub fn finish(&self) -> Digest {
        Digest(self.hash.digest128())
    }
}

/// Hashes `bytes` with a length prefix, so that different sequences of fields never produce the same input.
fn hash_field(hash: &mut Xxh3, bytes: &[u8]) {
    hash.update(&(bytes.len() as u64).to_be_bytes());
    hash.update(bytes);
}
