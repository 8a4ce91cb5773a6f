//! Makes files and directories durable.

use std::fs::File;
use std::io::{self};
use std::path::Path;

/// Fsyncs `dir` and its ancestors up to `root`, because any of them may have just been created.
pub(super) fn sync_ancestors(root: &Path, dir: &Path) -> io::Result<()> {
    dir.ancestors().take_while(|ancestor| ancestor.starts_with(root)).try_for_each(sync)
}

pub(super) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Completes a sync by RocksDB. On macOS, `fsync` leaves data in the drive's cache, and RocksDB does no more unless it
/// is compiled with `HAVE_FULLFSYNC`, which a crate cannot ask for. Rust's sync is `F_FULLFSYNC`, which empties that
/// cache for all files of the drive.
pub(super) fn flush_drive_cache(dir: &Path) -> io::Result<()> {
    if cfg!(target_os = "macos") { sync(dir) } else { Ok(()) }
}
