//! A snapshot on its way in. What arrives is checked against the manifest; what does not fit is refused, and dropping
//! an unfinished one removes what has come.

use std::sync::Arc;

use super::directory::Directory;
use super::manifest::Manifest;
use crate::engine::Disk;
use crate::{StoreError, StoreResult};

pub struct IncomingSnapshot {
    disk: Arc<dyn Disk>,
    generation: u64,
    directory: Directory,
    manifest: Manifest,
    /// What has come of each file of the manifest.
    progress: Vec<FileProgress>,
}

#[derive(Clone, Default)]
struct FileProgress {
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl IncomingSnapshot {
    /// What comes lies in `directory`, as the database of this generation.
    pub(super) fn begin(
        disk: Arc<dyn Disk>,
        generation: u64,
        directory: Directory,
        manifest: Manifest,
    ) -> StoreResult<IncomingSnapshot> {
        manifest.check()?;
        let free_bytes = disk.space()?.free_bytes;
        if manifest.total_bytes() > free_bytes {
            let needed = manifest.total_bytes();
            return Err(StoreError::SnapshotRejected(format!("it has {needed} bytes, but {free_bytes} are free")));
        }
        // Every file is there from the beginning, also those that are empty.
        for file in &manifest.files {
            disk.append(&format!("{}/{}", directory.name(), file.name), &[])?;
        }
        let progress = vec![FileProgress::default(); manifest.files.len()];
        Ok(IncomingSnapshot { disk, generation, directory, manifest, progress })
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// How many bytes of a file have come: where its next piece begins. `None` for a file not in the manifest.
    pub fn received_bytes(&self, file: usize) -> Option<u64> {
        self.progress.get(file).map(|progress| progress.bytes)
    }

    /// Takes the next piece of a file.
    pub fn write(&mut self, file: usize, offset: u64, bytes: &[u8]) -> StoreResult<()> {
        let reject = |reason: String| Err(StoreError::SnapshotRejected(reason));
        let (Some(expected), Some(progress)) = (self.manifest.files.get(file), self.progress.get_mut(file)) else {
            return reject(format!("file {file} is not in the manifest"));
        };
        if offset != progress.bytes {
            return reject(format!("{} goes on at {}, not at {offset}", expected.name, progress.bytes));
        }
        if bytes.len() as u64 > expected.bytes - progress.bytes {
            return reject(format!("{} has {} bytes, and more have come", expected.name, expected.bytes));
        }
        self.disk.append(&format!("{}/{}", self.directory.name(), expected.name), bytes)?;
        progress.checksum.update(bytes);
        progress.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Checks that all has come as it was sent, and makes it durable.
    pub fn finish(self) -> StoreResult<ReceivedSnapshot> {
        for (expected, progress) in self.manifest.files.iter().zip(self.progress) {
            if progress.bytes != expected.bytes {
                let message = format!("{} has {} bytes, {} have come", expected.name, expected.bytes, progress.bytes);
                return Err(StoreError::SnapshotRejected(message));
            }
            if progress.checksum.finalize() != expected.crc32 {
                return Err(StoreError::SnapshotRejected(format!(
                    "{} has another checksum than it should",
                    expected.name
                )));
            }
        }
        self.disk.sync_dir(self.directory.name())?;
        Ok(ReceivedSnapshot { generation: self.generation, directory: self.directory, manifest: self.manifest })
    }
}

/// A snapshot that has come whole and is durable, to be installed.
pub struct ReceivedSnapshot {
    pub(super) generation: u64,
    pub(super) directory: Directory,
    manifest: Manifest,
}

impl ReceivedSnapshot {
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }
}
