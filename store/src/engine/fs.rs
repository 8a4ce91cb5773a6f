//! The real [`Disk`]: a file system directory with RocksDB databases and a few plain files.
//!
//! Data that is reported as durable has been fsynced, together with its parent directories. The disk takes no lock of
//! its own: the databases' lock files keep a second process out.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::fsync::sync;
use super::fsync::sync_ancestors;
use super::rocks::{BLOCK_CACHE_BYTES, RocksEngine, SharedMemory};
use super::{Disk, Engine, Family, Purpose, Space, path};

/// Suffix of a file that is being written and will then be renamed.
const TEMP_SUFFIX: &str = ".tmp";

pub struct FsDisk {
    root: PathBuf,
    /// Shared by all databases on this disk, so that one limit bounds their memory.
    memory: SharedMemory,
}

impl FsDisk {
    /// Opens the directory `root`, creating it if needed.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<FsDisk> {
        Self::with_block_cache(root, BLOCK_CACHE_BYTES)
    }

    /// Like [`Self::open`], with a block cache of this size.
    pub fn with_block_cache(root: impl Into<PathBuf>, bytes: usize) -> io::Result<FsDisk> {
        let root = root.into();
        fs::create_dir_all(&root).map_err(|error| with_path(&root, error))?;
        Ok(FsDisk { root, memory: SharedMemory::new(bytes) })
    }

    fn path(&self, name: &str) -> io::Result<PathBuf> {
        path::check(name)?;
        Ok(self.root.join(name))
    }

    fn entries(&self, dir: &str, keep: fn(&fs::FileType) -> bool) -> io::Result<Vec<(String, fs::DirEntry)>> {
        let path = self.path(dir)?;
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.map_err(|error| with_path(&path, error))?,
        };
        let mut matching = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| with_path(&path, error))?;
            // Campanile never creates a name that is not UTF-8.
            if let Ok(name) = entry.file_name().into_string()
                && keep(&entry.file_type()?)
            {
                matching.push((name, entry));
            }
        }
        matching.sort_by(|(left, _), (right, _)| left.cmp(right));
        Ok(matching)
    }
}

impl Disk for FsDisk {
    fn open(&self, name: &str, purpose: Purpose, families: &[Family]) -> io::Result<Arc<dyn Engine>> {
        let path = self.path(name)?;
        fs::create_dir_all(&path).map_err(|error| with_path(&path, error))?;
        let engine = RocksEngine::open(&self.root, name, purpose, families, &self.memory)?;
        sync_ancestors(&self.root, &path)?;
        Ok(Arc::new(engine))
    }

    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.path(name)?;
        match fs::read(&path) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(with_path(&path, error)),
        }
    }

    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let path = self.path(name)?;
        let temp_path = self.path(&format!("{name}{TEMP_SUFFIX}"))?;
        let write = || -> io::Result<()> {
            create_parent(&path)?;
            let mut file = File::create(&temp_path)?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&temp_path, &path)?;
            sync_ancestors(&self.root, parent(&path))
        };
        write().map_err(|error| with_path(&path, error))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let entries = self.entries(dir, fs::FileType::is_file)?;
        entries.into_iter().map(|(name, entry)| Ok((name, entry.metadata()?.len()))).collect()
    }

    fn list_dirs(&self, dir: &str) -> io::Result<Vec<String>> {
        Ok(self.entries(dir, fs::FileType::is_dir)?.into_iter().map(|(name, _)| name).collect())
    }

    fn read_at(&self, name: &str, offset: u64, max: usize) -> io::Result<Vec<u8>> {
        let path = self.path(name)?;
        let read = || -> io::Result<Vec<u8>> {
            let file = File::open(&path)?;
            let remaining = file.metadata()?.len().saturating_sub(offset);
            let mut bytes = vec![0; max.min(usize::try_from(remaining).unwrap_or(usize::MAX))];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes)
        };
        read().map_err(|error| with_path(&path, error))
    }

    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name)?;
        let append = || -> io::Result<()> {
            create_parent(&path)?;
            OpenOptions::new().create(true).append(true).open(&path)?.write_all(bytes)
        };
        append().map_err(|error| with_path(&path, error))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let path = self.path(dir)?;
        sync_files(&self.root, &path).map_err(|error| with_path(&path, error))
    }

    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        let path = self.path(dir)?;
        match fs::remove_dir_all(&path) {
            Ok(()) => sync(parent(&path)).map_err(|error| with_path(&path, error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(with_path(&path, error)),
        }
    }

    fn space(&self) -> io::Result<Space> {
        let stats = rustix::fs::statvfs(&self.root).map_err(|error| with_path(&self.root, error.into()))?;
        Ok(Space { free_bytes: stats.f_bavail * stats.f_frsize, total_bytes: stats.f_blocks * stats.f_frsize })
    }
}

/// Fsyncs the files in `dir`, then `dir` and its ancestors up to `root`.
fn sync_files(root: &Path, dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            sync(&entry.path())?;
        }
    }
    sync_ancestors(root, dir)
}

fn create_parent(path: &Path) -> io::Result<()> {
    fs::create_dir_all(parent(path))
}

/// Returns the parent directory. Names are validated, so every path is below the root and has one.
fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Adds the path to an error.
fn with_path(path: &Path, error: io::Error) -> io::Error {
    // "Too many open files" has no `ErrorKind`. Give it one, so that callers can distinguish it from a failing disk.
    let kind = match Errno::from_io_error(&error) {
        Some(Errno::MFILE | Errno::NFILE) => io::ErrorKind::QuotaExceeded,
        _ => error.kind(),
    };
    io::Error::new(kind, format!("{}: {error}", path.display()))
}
