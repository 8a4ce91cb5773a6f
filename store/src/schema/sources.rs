//! The `sources` family (level 16): hooks, sources, brokers, alerts, plug-ins, and what nodes report about themselves.
//!
//! | Key | Value |
//! |---|---|
//! | 0, namespace, 0, name | `HookSpec` |
//! | 1, namespace, 0, name | `SourceRow` |
//! | 2, 0, name | `BrokerSpec` |
//! | 3, namespace, 0, rule | `AlertRule` |
//! | 4, namespace, 0, rule, space, subject | `Alert` |
//! | 5, namespace, 0, rule, space, number in hexadecimal | `Notification` |
//! | 6, 0, node id in decimal | `NodeInfo` |
//! | 7, namespace, 0, name | `Plugin` |
//! | 8, namespace, 0, name, space, version | `PluginModule` |
//! | 9, namespace, 0, name | `HookCounts` (level 17) |
//! | 10, namespace, 0, source, space, number in hexadecimal | `KeptMessage` (level 17) |
//! | 11, 0, source's id in decimal | `AbandonedSession` (level 17) |

use campanile_model::codec::Versioned;
use campanile_model::{
    AbandonedSession, Alert, AlertRule, BrokerSpec, HookCounts, HookSpec, KeptMessage, NodeInfo, Notification, Plugin,
    PluginModule, SourceRow,
};

use super::keys::{PARTITION, kind_key};
use super::names::parse_subspace_key;
use super::rows::{bad_key, decode, delete_prefix, get, scan_prefix, set};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const SOURCES: Family = Family::lazy("sources");

/// A row of the family. A broker and a node have the empty namespace.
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

impl NamedRow for AlertRule {
    const KIND: u8 = 3;
}

impl NamedRow for Alert {
    const KIND: u8 = 4;
}

impl NamedRow for Notification {
    const KIND: u8 = 5;
}

impl NamedRow for NodeInfo {
    const KIND: u8 = 6;
}

impl NamedRow for Plugin {
    const KIND: u8 = 7;
}

impl NamedRow for PluginModule {
    const KIND: u8 = 8;
}

impl NamedRow for HookCounts {
    const KIND: u8 = 9;
}

impl NamedRow for KeptMessage {
    const KIND: u8 = 10;
}

impl NamedRow for AbandonedSession {
    const KIND: u8 = 11;
}

/// Returns the name of the row with a version's module. A plug-in's name has no space.
pub(crate) fn module_name(plugin: &str, version: &str) -> String {
    format!("{plugin} {version}")
}

/// Returns the name of a row that belongs to an alert rule, whose own name has no space.
pub(crate) fn name_in_rule(rule: &str, part: impl std::fmt::Display) -> String {
    format!("{rule} {part}")
}

/// Returns the name of a rule's notification, or of a source's kept message.
pub(crate) fn numbered_name(owner: &str, number: u64) -> String {
    name_in_rule(owner, format_args!("{number:016x}"))
}

fn key<T: NamedRow>(namespace: &str, name: &str) -> Vec<u8> {
    kind_key(T::KIND, namespace, name.as_bytes())
}

pub(crate) fn named_row<T: NamedRow>(read: &dyn Read, namespace: &str, name: &str) -> StoreResult<Option<T>> {
    get(read, SOURCES, &key::<T>(namespace, name))
}

/// Reads the rows of one namespace or of all, each with its namespace and its name.
pub(crate) fn named_rows<T: NamedRow>(
    read: &dyn Read,
    namespace: Option<&str>,
) -> StoreResult<Vec<(String, String, T)>> {
    let prefix = namespace.map_or(vec![PARTITION, T::KIND], |namespace| key::<T>(namespace, ""));
    let rows = scan_prefix(read, SOURCES, &prefix, None).map(|row| {
        let (key, value) = row?;
        let (namespace, name) = parse_subspace_key(&key).ok_or_else(|| bad_key(SOURCES, &key))?;
        Ok((namespace.to_owned(), name.to_owned(), decode(&value)?))
    });
    rows.collect()
}

pub(crate) fn set_named_row<T: NamedRow>(overlay: &mut Overlay, namespace: &str, name: &str, row: Option<&T>) {
    set(overlay, SOURCES, key::<T>(namespace, name), row);
}

/// Deletes the rows of a namespace whose names start with `prefix`.
pub(crate) fn delete_named_rows<T: NamedRow>(overlay: &mut Overlay, namespace: &str, prefix: &str) {
    delete_prefix(overlay, SOURCES, key::<T>(namespace, prefix));
}

/// Reads the first `max` alerts of a rule that are firing.
pub(crate) fn alerts(read: &dyn Read, namespace: &str, rule: &str, max: usize) -> StoreResult<Vec<Alert>> {
    let prefix = key::<Alert>(namespace, &name_in_rule(rule, ""));
    scan_prefix(read, SOURCES, &prefix, None).take(max).map(|row| decode(&row?.1)).collect()
}

/// Iterates over the messages that a source keeps, from the number `from` on.
pub(crate) fn kept_messages<'r>(
    read: &'r dyn Read,
    namespace: &str,
    source: &str,
    from: u64,
) -> impl Iterator<Item = StoreResult<KeptMessage>> + use<'r> {
    let key = |name: String| key::<KeptMessage>(namespace, &name);
    let after = from.checked_sub(1).map(|number| key(numbered_name(source, number)));
    scan_prefix(read, SOURCES, &key(name_in_rule(source, "")), after.as_deref()).map(|row| decode(&row?.1))
}
