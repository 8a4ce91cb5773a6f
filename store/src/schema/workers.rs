//! Workers and their latest claims. They are subspaces of `names`.
//!
//! | Key | Value |
//! |---|---|
//! | 3, namespace, 0, worker | `WorkerState` |
//! | 4, namespace, 0, worker, 0, number | `ClaimRow` |

use campanile_model::{ClaimRow, WorkerState};
use campanile_seam::probe_row;
#[cfg(madsim)]
use campanile_seam::sim::Detail;

use super::names::{NAMES, Subspace, with_subspace};
use super::rows::{get, get_many, overlaid, put};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::overlay::Overlay;

/// Returns the key of one of a worker's stored claims.
pub fn claim_key(worker_key: &[u8], number: u8) -> Vec<u8> {
    let mut key = with_subspace(worker_key, Subspace::Claim, 2);
    key.extend_from_slice(&[0, number]);
    key
}

/// Reads one of a worker's stored claims.
pub(crate) fn claim(read: &dyn Read, worker_key: &[u8], number: u8) -> StoreResult<Option<ClaimRow>> {
    get(read, NAMES, &claim_key(worker_key, number))
}

pub(crate) fn worker(read: &dyn Read, key: &[u8]) -> StoreResult<Option<WorkerState>> {
    get(read, NAMES, key)
}

/// Reads several workers, and returns them in the order of `keys`.
pub(crate) fn workers(read: &dyn Read, keys: &[Vec<u8>]) -> StoreResult<Vec<Option<WorkerState>>> {
    get_many(read, NAMES, keys)
}

/// Returns the worker with the pending batch's change applied. `stored` is the engine's prefetched row.
pub(crate) fn overlaid_worker(
    overlay: &Overlay,
    stored: Option<WorkerState>,
    key: &[u8],
) -> StoreResult<Option<WorkerState>> {
    overlaid(overlay, stored, NAMES, key)
}

pub(crate) fn put_worker(overlay: &mut Overlay, key: Vec<u8>, worker: &WorkerState) {
    probe_row!(Detail, worker_detail(&key, Some(worker)));
    put(overlay, NAMES, key, worker);
}

pub(crate) fn delete_worker(overlay: &mut Overlay, key: Vec<u8>) {
    probe_row!(Detail, worker_detail(&key, None));
    overlay.delete(NAMES, key);
}

#[cfg(madsim)]
fn worker_detail(key: &[u8], row: Option<&WorkerState>) -> Detail {
    let (namespace, name) = super::parse_subspace_key(key).unwrap_or_default();
    let worker = campanile_model::WorkerName { namespace: namespace.to_owned(), name: name.to_owned() };
    Detail::Worker(worker, row.cloned().map(Box::new))
}

pub(crate) fn put_claim(overlay: &mut Overlay, worker_key: &[u8], number: u8, claim: &ClaimRow) {
    put(overlay, NAMES, claim_key(worker_key, number), claim);
}
