//! The backups of one cluster in a directory or under a prefix in S3.

use std::collections::BTreeMap;

use campanile_model::api::Dump;
use campanile_model::{Millis, Timestamp};
use campanile_store::DumpPage;

use crate::Result;
use crate::directory::Directory;
use crate::id::{id_of, index_in};
use crate::manifest::{self, Manifest, Owner};
use crate::parts::{self, Writer};
use crate::s3::S3;
use crate::storage::Storage;

/// Retention leaves an incomplete backup alone for this long, because it may still be written.
const INCOMPLETE_KEPT: Millis = Millis::from_days(1);

pub struct Location {
    name: String,
    storage: Box<dyn Storage>,
}

/// The files of one backup.
pub struct Backup {
    /// The name of its folder. Empty if the location is itself a backup.
    pub id: String,
    files: Vec<String>,
}

impl Backup {
    pub fn is_complete(&self) -> bool {
        self.files.iter().any(|name| name == manifest::FILE)
    }

    fn folder(&self) -> String {
        if self.id.is_empty() { String::new() } else { format!("{}/", self.id) }
    }
}

impl Location {
    /// Opens a directory, or `s3://BUCKET/PREFIX`. It need not exist.
    pub fn open(name: &str) -> Result<Self> {
        let storage: Box<dyn Storage> = match name.split_once("://") {
            Some(("s3", path)) => Box::new(S3::open(path)?),
            None if !name.is_empty() => Box::new(Directory(name.into())),
            _ => return Err(format!("{name:?} is neither a directory nor s3://BUCKET/PREFIX")),
        };
        Ok(Self { name: name.trim_end_matches('/').to_owned(), storage })
    }

    /// Returns where the backup with this id is.
    pub fn path_of(&self, id: &str) -> String {
        if id.is_empty() { self.name.clone() } else { format!("{}/{id}", self.name) }
    }

    /// Lists the backups, complete or not, oldest first. Other files are ignored.
    pub fn list(&self) -> Result<Vec<Backup>> {
        Ok(Self::backups_in(self.storage.list()?))
    }

    /// Another user's backup must not prevent new ones, so writing and retention do not see it.
    fn list_readable(&self) -> Result<Vec<Backup>> {
        Ok(Self::backups_in(self.storage.list_readable()?))
    }

    fn backups_in(paths: Vec<String>) -> Vec<Backup> {
        let mut folders: BTreeMap<(u64, String), Vec<String>> = BTreeMap::new();
        for path in paths {
            let (id, name) = path.split_once('/').unwrap_or(("", &path));
            let is_own = name.starts_with("manifest.") || name.starts_with("part-");
            let is_own = is_own && [".json", ".lz4", ".tmp"].iter().any(|ending| name.ends_with(ending));
            if let Some(index) = if id.is_empty() { Some(0) } else { index_in(id) }.filter(|_| is_own) {
                folders.entry((index, id.to_owned())).or_default().push(name.to_owned());
            }
        }
        folders.into_iter().map(|((_, id), files)| Backup { id, files }).collect()
    }

    /// Lists the backups, and fails unless one of them is complete.
    pub fn list_existing(&self) -> Result<Vec<Backup>> {
        match self.list()? {
            backups if backups.iter().any(Backup::is_complete) => Ok(backups),
            backups if backups.is_empty() => Err(format!("there is no backup in {}", self.name)),
            _ => Err(format!("there is no complete backup in {}: {} is missing", self.name, manifest::FILE)),
        }
    }

    fn about(&self, backup: &Backup) -> impl Fn(String) -> String {
        move |error| format!("backup {}: {error}", self.path_of(&backup.id))
    }

    /// Fails if the manifest cannot be read. The inner error is for one that is damaged.
    pub fn manifest(&self, backup: &Backup) -> Result<Result<Manifest>> {
        let content = self.storage.read(&format!("{}{}", backup.folder(), manifest::FILE))?;
        Ok(Manifest::decode(&content).map_err(self.about(backup)))
    }

    /// Reads a whole backup and checks it. `progress` gets the bytes that were read, and their total.
    pub fn read(
        &self,
        backup: &Backup,
        each: impl FnMut(DumpPage) -> Result<()>,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Manifest> {
        let manifest = self.manifest(backup)??;
        parts::read_pages(&*self.storage, &backup.folder(), &manifest, each, progress).map_err(self.about(backup))?;
        Ok(manifest)
    }

    /// Begins the backup of a dump. Fails if the location has the backups of another cluster.
    pub fn begin(&self, dump: &Dump, owner: Owner) -> Result<Writer<'_>> {
        let backups = self.list_readable()?;
        let id = id_of(dump.created_at, dump.index);
        if backups.iter().any(|backup| backup.id.is_empty()) {
            return Err(format!(
                "{} is itself a backup; name the directory that contains it, or an empty one",
                self.name
            ));
        }
        if backups.iter().any(|backup| backup.id == id) {
            return Err(format!("{} exists already; try again", self.path_of(&id)));
        }
        // A damaged or archived backup must not prevent new ones, so its manifest is passed over.
        for backup in backups.iter().rev().filter(|backup| backup.is_complete()) {
            match self.manifest(backup) {
                Err(error) if !is_archived(&error) => return Err(error),
                Ok(Ok(manifest)) if manifest.cluster_id != dump.cluster_id => {
                    return Err(format!(
                        "{} has the backups of another cluster, {}; choose another place for those of cluster {}",
                        self.name, manifest.cluster_id, dump.cluster_id
                    ));
                }
                Ok(Ok(_)) => break,
                Ok(Err(_)) | Err(_) => {}
            }
        }
        Ok(Writer::new(&*self.storage, id, dump, owner))
    }

    /// Returns whether a complete backup is this owner's, or names none. One whose manifest cannot be read counts for
    /// every owner, since nobody could delete it otherwise.
    fn belongs_to(&self, backup: &Backup, owner: &Owner) -> Result<bool> {
        match self.manifest(backup) {
            Ok(Ok(manifest)) => Ok(manifest.owner.is_none_or(|named| named == *owner)),
            Err(error) if !is_archived(&error) => Err(error),
            Ok(Err(_)) | Err(_) => Ok(true),
        }
    }

    /// Deletes the owner's complete backups that are neither among its newest `keep` nor younger than `keep_for`, and
    /// old incomplete ones. Returns how many it has deleted.
    pub fn prune(&self, owner: &Owner, keep: usize, keep_for: Option<Millis>, now: Timestamp) -> Result<usize> {
        let mut complete = Vec::new();
        let mut incomplete = Vec::new();
        for backup in self.list_readable()? {
            if !backup.is_complete() {
                incomplete.push(backup);
            } else if self.belongs_to(&backup, owner)? {
                complete.push(backup);
            }
        }
        let oldest_kept = id_of(now.saturating_sub(INCOMPLETE_KEPT), 0);
        let abandoned = incomplete.into_iter().filter(|backup| backup.id < oldest_kept);
        let is_old = |backup: &Backup| keep_for.is_none_or(|age| backup.id < id_of(now.saturating_sub(age), 0));
        let doomed: Vec<Backup> = complete.into_iter().rev().skip(keep).filter(is_old).chain(abandoned).collect();
        for backup in &doomed {
            // The manifest goes first, so that what is left after an interruption does not look complete.
            let (manifests, parts): (Vec<_>, Vec<_>) = backup.files.iter().partition(|name| *name == manifest::FILE);
            manifests
                .iter()
                .chain(&parts)
                .try_for_each(|name| self.storage.delete(&format!("{}{name}", backup.folder())))?;
        }
        Ok(doomed.len())
    }
}

/// Returns whether an error says that S3 has moved a file to its archive.
fn is_archived(error: &str) -> bool {
    error.contains("(InvalidObjectState)")
}
