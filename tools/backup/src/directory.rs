//! Backup files in a directory. Only their owner may read them.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use crate::Result;
use crate::id::index_in;
use crate::storage::{MAX_FILE_BYTES, Storage};

pub struct Directory(pub PathBuf);

/// Returns a function that describes an error as the failure of an action on a path.
pub fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("cannot {action} {}: {error}", path.display())
}

fn names(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Returns the owner of a path, if root is running and that is another user. A node runs as that user, and must be able
/// to use what root writes for it.
pub fn other_owner(path: &Path) -> Option<fs::Metadata> {
    fs::metadata(path).ok().filter(|owner| rustix::process::geteuid().is_root() && owner.uid() != 0)
}

pub fn give_to(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}

impl Directory {
    fn list_files(&self, skips_unreadable: bool) -> Result<Vec<String>> {
        let top = match names(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            top => top.map_err(cannot("list", &self.0))?,
        };
        let mut paths = Vec::new();
        for name in top {
            let path = self.0.join(&name);
            if index_in(&name).is_some() && path.is_dir() {
                let files = match names(&path) {
                    Err(error) if skips_unreadable && error.kind() == io::ErrorKind::PermissionDenied => continue,
                    files => files.map_err(cannot("list", &path))?,
                };
                paths.extend(files.into_iter().map(|file| format!("{name}/{file}")));
            } else {
                paths.push(name);
            }
        }
        Ok(paths)
    }
}

impl Storage for Directory {
    fn list(&self) -> Result<Vec<String>> {
        self.list_files(false)
    }

    fn list_readable(&self) -> Result<Vec<String>> {
        self.list_files(true)
    }

    fn read(&self, path: &str) -> Result<Vec<u8>> {
        let path = self.0.join(path);
        let mut content = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut content));
        read.map_err(cannot("read", &path))?;
        Ok(content)
    }

    fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        let path = self.0.join(path);
        let folder = path.parent().unwrap_or(&self.0);
        let temporary = path.with_extension("tmp");
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
            if let Some(owner) = other_owner(&self.0) {
                give_to(&temporary, &owner)?;
                give_to(folder, &owner)?;
            }
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            [folder, &self.0].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
        };
        // The folder stays if it has other files.
        let clean = |_: &io::Error| drop((fs::remove_file(&temporary), fs::remove_dir(folder)));
        write().inspect_err(clean).map_err(cannot("write", &path))
    }

    fn delete(&self, path: &str) -> Result<()> {
        let path = self.0.join(path);
        let removed = fs::remove_file(&path).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
        // The folder goes with its last file.
        drop(path.parent().map(fs::remove_dir));
        removed.map_err(cannot("delete", &path))
    }
}
