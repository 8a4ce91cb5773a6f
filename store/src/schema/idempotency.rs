//! The `idem` family of expiring keys (idempotency, rate, dedup and breaker keys), and `idem_expiry`, its index by expiry.
//!
//! | Key | Value |
//! |---|---|
//! | `idem`: namespace, 0, key | `IdempotencyRow` |
//! | `idem`: namespace, 0, [`TtlKeyKind`], key | `IdempotencyRow` |
//! | `idem_expiry`: `expires_at`, the key in `idem` | [`LONG_KEY`], or empty |

use campanile_model::{BreakerState, IdempotencyRow, Timestamp};

use super::keys::{decode_instant, instant_prefix, namespaced_key, parse_key_namespace};
use super::rows::{get, put};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const IDEM: Family = Family::new("idem");

pub const IDEM_EXPIRY: Family = Family::new("idem_expiry");

/// The value in `idem_expiry` of an idempotency key that lives longer than by default.
pub const LONG_KEY: &[u8] = &[1];

/// The other kinds of expiring keys in `idem`. The discriminant is the key's first byte after the namespace;
/// idempotency keys are printable, so none starts with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlKeyKind {
    /// Stores when the next attempt under a `rate_limit` key may start.
    Rate = 1,
    /// Stores the run that holds a `dedup` key.
    Dedup = 2,
    /// Stores the reply to a job of a batch. Each has an idempotency key too, whose limit therefore bounds both.
    Content = 3,
    /// Stores the state of a `breaker` key that has had failures, or is throttled.
    Breaker = 4,
}

impl TtlKeyKind {
    pub const ALL: [Self; 4] = [Self::Rate, Self::Dedup, Self::Content, Self::Breaker];
}

/// Returns the key in `idem` for a [`campanile_model::JobOptions::content_key`].
pub fn content_key(namespace: &str, key: u128) -> Vec<u8> {
    ttl_key(TtlKeyKind::Content, namespace, &format!("{key:032x}"))
}

/// Returns the key in `idem` for a `rate_limit`, `dedup` or `breaker` key.
pub fn ttl_key(kind: TtlKeyKind, namespace: &str, key: &str) -> Vec<u8> {
    let mut bytes = namespaced_key(namespace, "");
    bytes.push(kind as u8);
    bytes.extend_from_slice(key.as_bytes());
    bytes
}

/// Returns the kind of a key in `idem`, or `None` for an idempotency key.
pub fn ttl_key_kind(key: &[u8]) -> Option<TtlKeyKind> {
    let kind = *key.get(parse_key_namespace(key)?.len() + 2)?;
    TtlKeyKind::ALL.into_iter().find(|candidate| *candidate as u8 == kind)
}

/// Returns the key in `idem_expiry` for a key of `idem`.
pub fn expiry_key(expires_at: Timestamp, idem_key: &[u8]) -> Vec<u8> {
    let mut bytes = instant_prefix(expires_at).to_vec();
    bytes.extend_from_slice(idem_key);
    bytes
}

/// Splits a key of `idem_expiry` into the expiry time and the key of `idem`.
pub fn parse_expiry_key(key: &[u8]) -> Option<(Timestamp, &[u8])> {
    let (_, rest) = key.split_first()?;
    let (at, idem_key) = rest.split_first_chunk::<8>()?;
    Some((decode_instant(*at), idem_key))
}

pub(crate) fn idempotency(read: &dyn Read, key: &[u8]) -> StoreResult<Option<IdempotencyRow>> {
    get(read, IDEM, key)
}

/// Reads the state that the breaker's key with this row key has at `now`.
pub(crate) fn breaker_state(read: &dyn Read, key: &[u8], now: Timestamp) -> StoreResult<BreakerState> {
    Ok(idempotency(read, key)?.filter(|row| row.expires_at > now).map(|row| row.breaker).unwrap_or_default())
}

pub(crate) fn put_idempotency(overlay: &mut Overlay, key: Vec<u8>, row: &IdempotencyRow) {
    put(overlay, IDEM, key, row);
}
