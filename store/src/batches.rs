//! Reads rows in batches for a caller that may stop at any of them.

use crate::error::StoreResult;

const FIRST_BATCH: usize = 2;
const LARGEST_BATCH: usize = 256;

/// Passes `keys` to `read` in batches, and iterates over what that returns. The batches grow, so that at most about twice
/// as much is read as the caller takes.
pub(crate) fn in_batches<K, T>(
    mut keys: impl Iterator<Item = StoreResult<K>>,
    mut read: impl FnMut(Vec<K>) -> StoreResult<Vec<T>>,
) -> impl Iterator<Item = StoreResult<T>> {
    let mut size = FIRST_BATCH;
    let mut rows = Vec::new().into_iter();
    std::iter::from_fn(move || {
        while rows.len() == 0 {
            let batch = match keys.by_ref().take(size).collect::<StoreResult<Vec<K>>>() {
                Ok(batch) if batch.is_empty() => return None,
                batch => batch,
            };
            match batch.and_then(&mut read) {
                Ok(read) => rows = read.into_iter(),
                Err(error) => return Some(Err(error)),
            }
            size = LARGEST_BATCH.min(2 * size);
        }
        rows.next().map(Ok)
    })
}
