//! The interface through which a node writes the backups of `backup` tasks.

use campanile_model::api::Dump;
use campanile_model::{BackupTarget, Json};
use campanile_store::DumpPage;

/// Writes backups to directories and buckets. The `campanile` binary provides it.
pub trait BackupWriter: Send + Sync {
    /// Writes a backup, applies the target's retention to those of `task`, and returns the output of the run. It may
    /// block for long, and must stop at the first page that is an error.
    fn write(
        &self,
        task: &str,
        target: &BackupTarget,
        dump: &Dump,
        pages: &mut (dyn Iterator<Item = Result<DumpPage, String>> + Send),
    ) -> Result<Json, String>;
}
