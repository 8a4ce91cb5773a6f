//! Looks up the users of this machine, also on systems that have no runner.

use std::path::PathBuf;

use nix::unistd::{Uid, User};

/// Returns the id and the home directory of a user of this machine. Without a name, that is the user of this process.
pub fn find_user(name: Option<&str>) -> Option<(u32, PathBuf)> {
    let user = name.map_or_else(|| User::from_uid(Uid::effective()), User::from_name).ok()??;
    Some((user.uid.as_raw(), user.dir))
}
