//! The `namespaces` family: the quota and counts of each namespace.
//!
//! | Key | Value |
//! |---|---|
//! | name | `Namespace` |

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{DEFAULT_NAMESPACE, Namespace};

use super::keys::with_partition;
use super::meta::Globals;
use super::rows::{bad_key, decode, get, put};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::legacy;
use crate::overlay::Overlay;

pub const NAMESPACES: Family = Family::new("namespaces");

/// Returns a namespace's key in `namespaces`.
pub fn namespace_key(name: &str) -> Vec<u8> {
    with_partition(name.as_bytes())
}

/// Returns the name in a key of `namespaces`.
pub fn parse_namespace_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?).ok()
}

/// Reads all namespaces by name.
pub(crate) fn namespaces(read: &dyn Read, globals: &Globals) -> StoreResult<BTreeMap<String, Namespace>> {
    let mut namespaces = BTreeMap::new();
    for row in read.scan(NAMESPACES, Bound::Unbounded, Bound::Unbounded, false) {
        let (key, row) = row?;
        let name = parse_namespace_key(&key).ok_or_else(|| bad_key(NAMESPACES, &key))?;
        namespaces.insert(name.to_owned(), decode(&row)?);
    }
    if !legacy::has_namespace_rows(globals.level) {
        namespaces.insert(DEFAULT_NAMESPACE.to_owned(), legacy::default_namespace(globals.counts));
    }
    Ok(namespaces)
}

pub(crate) fn namespace(read: &dyn Read, globals: &Globals, name: &str) -> StoreResult<Option<Namespace>> {
    if !legacy::has_namespace_rows(globals.level) {
        return Ok((name == DEFAULT_NAMESPACE).then(|| legacy::default_namespace(globals.counts)));
    }
    get(read, NAMESPACES, &namespace_key(name))
}

pub(crate) fn put_namespace(overlay: &mut Overlay, name: &str, row: &Namespace) {
    put(overlay, NAMESPACES, namespace_key(name), row);
}

pub(crate) fn delete_namespace(overlay: &mut Overlay, name: &str) {
    overlay.delete(NAMESPACES, namespace_key(name));
}
