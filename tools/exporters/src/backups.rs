//! Writes the backups of `backup` tasks for a node.

use campanile_backup::{Location, Owner};
use campanile_model::api::Dump;
use campanile_model::{BackupTarget, Json};
use campanile_server::BackupWriter;
use campanile_store::DumpPage;
use serde_json::json;

/// The niceness of the thread that writes a backup, so that it delays no fire.
const LOWEST_PRIORITY: i32 = 19;

pub struct Backups;

impl BackupWriter for Backups {
    fn write(
        &self,
        task: &str,
        target: &BackupTarget,
        dump: &Dump,
        pages: &mut (dyn Iterator<Item = Result<DumpPage, String>> + Send),
    ) -> Result<Json, String> {
        let write = || {
            // Only Linux limits this to the calling thread. Without it, the backup is still correct.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::setpriority_process(None, LOWEST_PRIORITY);
            }
            let location = Location::open(&target.to)?;
            let owner = Owner::Task(task.to_owned());
            let mut writer = location.begin(dump, owner.clone())?;
            for page in pages {
                writer.add(&page?)?;
            }
            let manifest = writer.finish()?;
            let mut output =
                json!({"backup": location.path_of(&manifest.id), "index": manifest.index, "bytes": manifest.bytes});
            // Failing the run would only add another backup.
            match location.prune(&owner, target.keep as usize, target.keep_for, dump.created_at) {
                Ok(deleted) => output["deleted"] = deleted.into(),
                Err(error) => {
                    tracing::warn!(error, "cannot delete old backups");
                    output["warning"] = format!("old backups were not deleted: {error}").into();
                }
            }
            Ok(Json::from_value(&output))
        };
        std::thread::scope(|scope| scope.spawn(write).join())
            .unwrap_or_else(|_| Err("the backup panicked; see the node's log".to_owned()))
    }
}
