//! The `sources` family (level 16): hooks, sources and brokers.
//!
//! | Key | Value |
//! |---|---|
//! | 0, namespace, 0, name | `HookSpec` |
//! | 1, namespace, 0, name | `SourceRow` |
//! | 2, 0, name | `BrokerSpec` |

use campanile_model::codec::Versioned;
use campanile_model::{BrokerSpec, HookSpec, Partition, SourceRow};

use super::keys::kind_key;
use super::names::parse_subspace_key;
use super::rows::{bad_key, decode, delete_prefix, get, scan_prefix, set};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const SOURCES: Family = Family::lazy("sources");

/// A row of the family. A broker has the empty namespace.
pub trait NamedRow: Versioned {
    const KIND: u8;
}

impl NamedRow for HookSpec {
    const KIND: u8 = 0;
}

impl NamedRow for SourceRow {
    const KIND: u8 = 1;
}

impl NamedRow for BrokerSpec {
    const KIND: u8 = 2;
}

fn key<T: NamedRow>(partition: Partition, namespace: &str, name: &str) -> Vec<u8> {
    kind_key(partition, T::KIND, namespace, name.as_bytes())
}

pub(crate) fn named_row<T: NamedRow>(
    read: &dyn Read,
    partition: Partition,
    namespace: &str,
    name: &str,
) -> StoreResult<Option<T>> {
    get(read, SOURCES, &key::<T>(partition, namespace, name))
}

/// Reads the rows of one namespace or of all, each with its namespace and its name.
pub(crate) fn named_rows<T: NamedRow>(
    read: &dyn Read,
    partition: Partition,
    namespace: Option<&str>,
) -> StoreResult<Vec<(String, String, T)>> {
    let prefix = namespace.map_or(vec![partition.0, T::KIND], |namespace| key::<T>(partition, namespace, ""));
    let rows = scan_prefix(read, SOURCES, &prefix, None).map(|row| {
        let (key, value) = row?;
        let (namespace, name) = parse_subspace_key(&key).ok_or_else(|| bad_key(SOURCES, &key))?;
        Ok((namespace.to_owned(), name.to_owned(), decode(&value)?))
    });
    rows.collect()
}

pub(crate) fn set_named_row<T: NamedRow>(
    overlay: &mut Overlay,
    partition: Partition,
    (namespace, name): (&str, &str),
    row: Option<&T>,
) {
    set(overlay, SOURCES, key::<T>(partition, namespace, name), row);
}

pub(crate) fn delete_named_rows<T: NamedRow>(overlay: &mut Overlay, partition: Partition, namespace: &str) {
    delete_prefix(overlay, SOURCES, key::<T>(partition, namespace, ""));
}
