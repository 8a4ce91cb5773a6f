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
