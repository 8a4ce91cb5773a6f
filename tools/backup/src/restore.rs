//! Builds a node's data directory from a backup, or from the directory of a node that is not running.
//!
//! The source is never changed. The work happens in a folder inside the new directory, whose content is moved up when it
//! is complete.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use campanile_model::NodeId;
use campanile_raft::restore::{self as raft, Begun, Options, Source};
use campanile_store::engine::{Disk, FsDisk};
use campanile_store::{ClockReport, DumpPage, Loader, Loss};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use serde::Serialize;

use crate::directory::{cannot, give_to, other_owner};
use crate::{Location, Result};

/// The folder of a restore that has not finished.
pub const STAGING: &str = "restoring";
/// What a node keeps in its directory. The identity comes last, because a directory with it counts as whole.
const NODE_FILES: [&str; 3] = ["state", "log", "node.json"];

#[derive(Debug, Serialize)]
pub struct Restored {
    /// The backup or the directory that was read.
    pub source: String,
    pub source_index: u64,
    pub cluster_id: String,
    /// The digits of the cluster id that tell this restore from any other.
    pub fingerprint: String,
    pub tasks: u64,
    pub warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<Loss>,
}

/// Restores `node` into `data`, or only rehearses that in a `dry_run`.
/// `progress` gets the bytes of a backup that were read, and their total.
pub fn restore(
    source: &str,
    data: &Path,
    node: NodeId,
    options: &Options<'_>,
    dry_run: bool,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Restored> {
    let staging = data.join(STAGING);
    if NODE_FILES.iter().any(|name| data.join(name).exists()) {
        return Err(format!(
            "{} already has a node's data; name an empty directory, or move this one away first",
            data.display()
        ));
    }
    let created: Vec<&Path> =
        data.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    let is_new = !created.is_empty();
    drop(fs::remove_dir_all(&staging));
    fs::DirBuilder::new().recursive(true).mode(0o750).create(&staging).map_err(cannot("create", &staging))?;
    let restored = build(source, data, node, options, progress).and_then(|(built, mut restored)| {
        let owner = other_owner(data).or_else(|| other_owner(Path::new(source)));
        if owner.is_none() && is_new && rustix::process::geteuid().is_root() {
            let advice = "if the node runs as another user, give it to that user with `chown -R`";
            restored.warnings.push(format!("{} belongs to root; {advice}", data.display()));
        }
        if !dry_run {
            if let Some(owner) = &owner {
                give_all_to(&built, owner).map_err(cannot("change the owner of", &built))?;
                for path in created.iter().chain([&data]) {
                    give_to(path, owner).map_err(cannot("change the owner of", path))?;
                }
            }
            install(&built, data)?;
        }
        Ok(restored)
    });
    let removed = fs::remove_dir_all(&staging).and_then(|()| File::open(data)?.sync_all());
    if is_new && (dry_run || restored.is_err()) {
        drop(fs::remove_dir(data));
    }
    restored.and_then(|restored| removed.map(|()| restored).map_err(cannot("remove", &staging)))
}

pub(crate) fn open_disk(path: &Path) -> Result<Arc<dyn Disk>> {
    Ok(Arc::new(FsDisk::open(path).map_err(|error| error.to_string())?))
}

/// Builds the node in a folder of the staging folder, and returns that folder.
fn build(
    name: &str,
    data: &Path,
    node: NodeId,
    options: &Options<'_>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(PathBuf, Restored)> {
    let mut built = data.join(STAGING).join("new");
    let mut name = name.to_owned();
    let mut warnings = Vec::new();
    let mut source = if Path::new(&name).join("node.json").exists() {
        let copy = data.join(STAGING).join("copy");
        copy_node(Path::new(&name), &copy, Tables::Copy)?;
        let copy_name = copy.display().to_string();
        let unusable = |error| format!("cannot restore from {name}: {error}").replace(&copy_name, &name);
        let disk = open_disk(&copy)?;
        let target = if options.force || raft::is_format_1(&*disk).map_err(unusable)? {
            open_disk(&built)?
        } else {
            built = copy;
            disk.clone()
        };
        raft::replay(disk, target, options.force).map_err(unusable)?
    } else if options.force {
        return Err(format!("--force salvages a node's data directory, and {name} has no node.json"));
    } else {
        let location = Location::open(&name)?;
        let mut backups = location.list_existing()?;
        while let Some(backup) = backups.pop_if(|backup| !backup.is_complete()) {
            warnings.push(format!("the later backup {} is incomplete", backup.id));
        }
        let backup = backups.last().expect("one backup is complete");
        let loader = Loader::open(open_disk(&built)?).map_err(|error| error.to_string())?;
        let mut keys = std::collections::BTreeSet::new();
        let load = |page: DumpPage| {
            keys.extend(page.key_names());
            loader.add(page).map_err(|error| error.to_string())
        };
        let manifest = location.read(backup, load, progress)?;
        warnings
            .extend(keys.iter().map(|key| format!("its secrets need the key {key:?} in each node's --secret-keys")));
        loader.finish(manifest.index).map_err(|error| error.to_string())?;
        name = location.path_of(&backup.id);
        let cluster = manifest.cluster_id.parse().map_err(|_| format!("backup {name} has an invalid cluster id"))?;
        Source { cluster, replaces: Vec::new(), index: manifest.index, loss: None }
    };
    let begun = raft::begin_cluster(open_disk(&built)?, &mut source, node, options);
    let Begun { cluster, tasks, backup_tasks, clock } =
        begun.map_err(|error| format!("cannot restore from {name}: {error}"))?;
    warnings.extend(backup_tasks.iter().map(|task| {
        format!("{task} writes backups to a location of the old cluster, which refuses the new one; give it another")
    }));
    let Source { index: source_index, loss: lost, .. } = source;
    let cluster_id = cluster.to_string();
    // All clusters that are restored from one share the other digits.
    let fingerprint = cluster_id[8..16].to_owned();
    Ok((built, Restored { source: name, source_index, cluster_id, fingerprint, tasks, warnings, clock, lost }))
}

fn install(built: &Path, data: &Path) -> Result<()> {
    NODE_FILES
        .iter()
        .try_for_each(|file| fs::rename(built.join(file), data.join(file)).map_err(cannot("create", &data.join(file))))
}

pub(crate) fn give_all_to(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give_all_to(&entry?.path(), owner))?;
    }
    give_to(path, owner)
}

/// What a copy does with the databases' table files, which are large and never change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tables {
    Copy,
    Link,
}

/// Copies a node's files. Fails if the node is running, and keeps it from starting meanwhile.
pub(crate) fn copy_node(from: &Path, to: &Path, tables: Tables) -> Result<()> {
    // A copy of a directory may lack the lock file, which is empty.
    let lock = File::open(from.join("log/LOCK"));
    if lock.as_ref().is_ok_and(|lock| {
        matches!(fcntl_lock(lock, FlockOperation::NonBlockingLockShared), Err(Errno::AGAIN | Errno::ACCESS))
    }) {
        return Err(format!(
            "a node is running on {}; stop it first, or use `campanile backup create`",
            from.display()
        ));
    }
    fs::create_dir_all(to).map_err(cannot("create", to))?;
    NODE_FILES.iter().filter(|name| tables == Tables::Copy || from.join(name).exists()).try_for_each(|name| {
        copy_all(&from.join(name), &to.join(name), tables).map_err(cannot("copy", &from.join(name)))
    })
}

fn copy_all(from: &Path, to: &Path, tables: Tables) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        let names = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        // Closing any descriptor of a lock file would release the lock.
        for name in names.iter().filter(|name| *name != "LOCK") {
            copy_all(&from.join(name), &to.join(name), tables)?;
        }
    } else if tables == Tables::Link && from.extension().is_some_and(|extension| extension == "sst") {
        return std::os::unix::fs::symlink(std::path::absolute(from)?, to);
    } else {
        // The copy must be writable, whatever the permissions of the source are.
        io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
    }
    File::open(to)?.sync_all()
}
