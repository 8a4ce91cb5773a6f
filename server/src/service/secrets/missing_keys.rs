//! Checks that this node has every key that stored secrets are sealed with. Each node reads its own key file, so it may
//! lack a key that others use, or have another key of the same id. This module never reseals a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::{Level, NodeInfo};
use campanile_store::{StoreError, StoreResult};
use tokio::sync::watch;

use crate::service::{Consistency, Service};

/// How often to check whether this node's keys have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time between scans of all secrets. Another node may have sealed some with a new key.
const SCAN_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Time between scans while a key is missing. The affected secrets may have been replaced.
const SCAN_INTERVAL_WHILE_MISSING: Duration = Duration::from_secs(600);
/// Definitions scanned in one step, and the pause after it. There may be millions, of up to 256 KiB each, and the scan
/// is not urgent.
const SCAN_BATCH: usize = 100;
const SCAN_PAUSE: Duration = Duration::from_millis(20);

impl Service {
    /// Periodically reports the missing keys to the vault, and through `info` to the other nodes. Never returns.
    pub async fn run_missing_key_scan(self, info: watch::Sender<NodeInfo>) -> Result<(), StoreError> {
        let mut last_scan = None::<(Instant, u64)>;
        loop {
            self.clock.sleep(POLL_INTERVAL).await;
            let now = self.clock.instant();
            let generation = self.vault.generation();
            let lacks_keys = !self.vault.missing().is_empty();
            info.send_if_modified(|info| std::mem::replace(&mut info.lacks_keys, lacks_keys) != lacks_keys);
            let interval = if lacks_keys { SCAN_INTERVAL_WHILE_MISSING } else { SCAN_INTERVAL };
            if last_scan.is_some_and(|(at, scanned_generation)| scanned_generation == generation && now < at + interval)
            {
                continue;
            }
            // A node that has just joined has no secrets yet, and would find nothing missing for an hour.
            if self.barrier(Consistency::Linearizable).await.is_err() {
                continue;
            }
            last_scan = Some((now, generation));
            let missing = self.find_missing_keys().await?;
            if !missing.is_empty() {
                tracing::warn!(keys = ?missing, "secrets are sealed with keys that this node does not have");
            }
            self.vault.know_missing(missing);
        }
    }

    /// Scans all secrets for missing keys. Even the namespaces are read on the scan threads, because there may be many.
    async fn find_missing_keys(&self) -> StoreResult<BTreeSet<String>> {
        let mut missing = BTreeSet::new();
        let mut after = None;
        loop {
            let vault = self.vault.clone();
            let mut found = missing.clone();
            let read = self.read_in_background(move |view| {
                let namespaces = if after.is_none() { view.namespaces()? } else { BTreeMap::new() };
                for namespace in namespaces.into_keys() {
                    let secrets = view.secrets(&namespace)?;
                    secrets.iter().for_each(|(_, secret)| vault.find_missing(&secret.value, &mut found));
                }
                let (page, last) = view.all_specs(after, SCAN_BATCH)?;
                for (_, mut spec) in page {
                    let secrets = spec.secrets_mut(Level::NEWEST);
                    secrets.iter().for_each(|(_, text)| vault.find_missing(text, &mut found));
                }
                Ok((found, last))
            });
            let (found, last) = read.await?;
            missing = found;
            if last.is_none() {
                return Ok(missing);
            }
            after = last;
            self.clock.sleep(SCAN_PAUSE).await;
        }
    }
}
