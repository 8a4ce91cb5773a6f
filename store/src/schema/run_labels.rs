//! The `run_labels` family (level 17): runs and delayed jobs by their own labels.
//!
//! | Key | Value |
//! |---|---|
//! | hash of namespace, key and value; `RunId` | empty |

use std::ops::{Bound, Range};

use campanile_model::{Labels, RunId};

use super::keys::with_partition;
use super::runs::{parse_run_suffix, run_key};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const RUN_LABELS: Family = Family::lazy("run_labels");

fn label_key(namespace: &str, key: &str, value: &str, run: RunId) -> Vec<u8> {
    // This hash must never change. Readers compare the labels themselves, so a collision is harmless.
    let hash = xxhash_rust::xxh3::xxh3_64(format!("{namespace}={key}={value}").as_bytes());
    with_partition(&[hash.to_be_bytes(), run_key(run)].concat())
}

pub(crate) fn put_run_labels(overlay: &mut Overlay, namespace: &str, run: RunId, labels: &Labels) {
    for (key, value) in labels {
        overlay.put(RUN_LABELS, label_key(namespace, key, value, run), Vec::new());
    }
}

pub(crate) fn delete_run_labels(overlay: &mut Overlay, namespace: &str, run: RunId, labels: &Labels) {
    for (key, value) in labels {
        overlay.delete(RUN_LABELS, label_key(namespace, key, value, run));
    }
}

/// Iterates over the runs among `ids` that may have a label.
pub(crate) fn labelled_runs<'a>(
    read: &'a dyn Read,
    namespace: &str,
    key: &str,
    value: &str,
    ids: Range<RunId>,
    newest_first: bool,
) -> impl Iterator<Item = StoreResult<RunId>> + use<'a> {
    let [lower, upper] = [ids.start, ids.end].map(|run| label_key(namespace, key, value, run));
    read.scan(RUN_LABELS, Bound::Included(&lower), Bound::Excluded(&upper), newest_first)
        .map(|row| parse_run_suffix(RUN_LABELS, &row?.0))
}
