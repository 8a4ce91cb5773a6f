//! Baselines: what this machine can do without a cluster, measured in the same run. Benchmark rates are also reported
//! as ratios to these, so that results can be compared across machines and machine loads.
//!
//! etcd, Redis and beanstalkd serve as comparisons, each syncing every write. They are measured only if installed; etcd
//! and beanstalkd are measured with the benchmarks that do the same work.

pub mod beanstalkd;
mod disk;
mod echo;
pub mod etcd;
pub(crate) mod external;
pub mod redis;
mod rocksdb;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::report::Row;

pub use disk::NAME as APPENDS;
pub use echo::NAME as ECHO;
pub use rocksdb::NAME as PUTS;

/// Measures each baseline for `within`, on the disk that holds `scratch`.
pub async fn measure(scratch: &Path, within: Duration, mut report_progress: impl FnMut(&str)) -> Result<Vec<Row>> {
    report_progress("calibrating: synced disk appends");
    let mut rows = vec![disk::measure(scratch, within).await?];
    report_progress("calibrating: RocksDB without a cluster");
    rows.push(rocksdb::measure(scratch, within).await?);
    report_progress("calibrating: HTTP over loopback");
    rows.push(echo::measure(within).await?);
    match redis::measure(scratch, within).await? {
        Some(row) => rows.push(row),
        None => report_progress("redis-server is not installed; skipping that comparison"),
    }
    Ok(rows)
}
