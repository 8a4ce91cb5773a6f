//! What this machine can do without a cluster, measured in the same run: the rates that the rows are set against, so
//! that a figure means something on another machine, or on this one when it is busy.
//!
//! Redis and beanstalkd are systems of their own: single processes that sync every write. They are measured where they
//! are installed, beanstalkd beside the row that does the same work.

pub mod beanstalkd;
mod disk;
mod echo;
mod external;
mod redis;
mod rocksdb;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::report::Row;

pub use disk::NAME as APPENDS;
pub use echo::NAME as ECHO;
pub use rocksdb::NAME as PUTS;

/// Measures them all, each for this long, on the disk that `scratch` is on.
pub async fn measure(scratch: &Path, within: Duration, mut report_progress: impl FnMut(&str)) -> Result<Vec<Row>> {
    report_progress("calibrating: the disk's synced appends");
    let mut rows = vec![disk::measure(scratch, within).await?];
    report_progress("calibrating: RocksDB without a cluster");
    rows.push(rocksdb::measure(scratch, within).await?);
    report_progress("calibrating: HTTP over loopback");
    rows.push(echo::measure(within).await?);
    match redis::measure(scratch, within).await? {
        Some(row) => rows.push(row),
        None => report_progress("redis-server is not installed: not compared with it"),
    }
    Ok(rows)
}
