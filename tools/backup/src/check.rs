//! Checks the data directory of a node that is not running, and requests its repair.

use std::path::Path;

use campanile_raft::{Damage, StartError, damage};

use crate::Result;
use crate::directory::{cannot, other_owner};
use crate::restore::{Tables, copy_node, give_all_to, open_disk};

/// What a check has found.
pub enum Verdict {
    Sound,
    /// The state is damaged or lost, as described, and the log is sound.
    Repairable(String),
}

/// Reads every row in `data`, and fails if a repair could not help. Opening a database changes its files, so this works
/// on a copy in the empty directory `scratch`.
pub fn check(data: &Path, scratch: &Path) -> Result<Verdict> {
    if !data.join("node.json").try_exists().map_err(cannot("read", data))? {
        return Err(format!("{} is not a node's data directory: it has no node.json", data.display()));
    }
    copy_node(data, scratch, Tables::Link)?;
    let describe = |error: StartError| error.to_string().replace(&*scratch.to_string_lossy(), &data.to_string_lossy());
    let disk = open_disk(scratch)?;
    if campanile_raft::restore::is_format_1(&*disk).unwrap_or(false) {
        return Err("the first release wrote this directory; `campanile restore` checks and converts it".into());
    }
    match damage::check(&disk) {
        Ok(()) => Ok(Verdict::Sound),
        Err(error @ (StartError::Damaged(Damage::State(_)) | StartError::StateLost { .. })) => {
            Ok(Verdict::Repairable(describe(error)))
        }
        Err(error) => Err(describe(error)),
    }
}

/// Makes the node's next start replace its state with a peer's.
pub fn request_repair(data: &Path) -> Result<()> {
    let marks = data.join(damage::MARKS);
    damage::request_repair(&*open_disk(data)?).map_err(cannot("write in", &marks))?;
    let Some(owner) = other_owner(data) else { return Ok(()) };
    give_all_to(&marks, &owner).map_err(cannot("change the owner of", &marks))
}
