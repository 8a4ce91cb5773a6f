//! Receiving a snapshot. Incoming data is verified against the manifest and rejected if it does not match. Dropping an
//! unfinished transfer removes its files.

use std::sync::Arc;

use super::directory::Directory;
use super::manifest::Manifest;
use crate::engine::{Disk, Engine, Family, Purpose};
use crate::{StoreError, StoreResult};

/// A snapshot transfer in progress.
pub struct IncomingSnapshot {
    disk: Arc<dyn Disk>,
    families: Vec<Family>,
    generation: u64,
    directory: Directory,
    manifest: Manifest,
    /// The progress of each file in the manifest.
    progress: Vec<FileProgress>,
}

#[derive(Clone, Default)]
struct FileProgress {
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl IncomingSnapshot {
    /// Starts a transfer into `directory`, which will become the database of `generation`.
    pub(super) fn begin(
        disk: Arc<dyn Disk>,
        families: &[Family],
        generation: u64,
        directory: Directory,
        manifest: Manifest,
    ) -> StoreResult<IncomingSnapshot> {
        manifest.check()?;
        let free_bytes = disk.space()?.free_bytes;
        if manifest.total_bytes() > free_bytes {
            let needed = manifest.total_bytes();
            return Err(StoreError::SnapshotRejected(format!(
                "the snapshot needs {needed} bytes, but only {free_bytes} are free on the disk"
            )));
        }
        // Create all files now, because an empty file never gets a chunk.
        for file in &manifest.files {
            disk.append(&format!("{}/{}", directory.name(), file.name), &[])?;
        }
        let progress = vec![FileProgress::default(); manifest.files.len()];
        Ok(IncomingSnapshot { disk, families: families.to_vec(), generation, directory, manifest, progress })
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns how many bytes of a file have been received, which is the offset of its next chunk. Returns `None` for a
    /// file that is not in the manifest.
    pub fn received_bytes(&self, file: usize) -> Option<u64> {
        self.progress.get(file).map(|progress| progress.bytes)
    }

    /// Appends the next chunk of a file.
    pub fn write(&mut self, file: usize, offset: u64, bytes: &[u8]) -> StoreResult<()> {
        let reject = |reason: String| Err(StoreError::SnapshotRejected(reason));
        let (Some(expected), Some(progress)) = (self.manifest.files.get(file), self.progress.get_mut(file)) else {
            return reject(format!("file {file} is not in the manifest"));
        };
        if offset != progress.bytes {
            return reject(format!("{}: expected a chunk at offset {}, got {offset}", expected.name, progress.bytes));
        }
        if bytes.len() as u64 > expected.bytes - progress.bytes {
            return reject(format!(
                "{}: received more than the {} bytes that the manifest lists",
                expected.name, expected.bytes
            ));
        }
        self.disk.append(&format!("{}/{}", self.directory.name(), expected.name), bytes)?;
        progress.checksum.update(bytes);
        progress.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Verifies the size and checksum of every file, makes the files durable, and reads every row in them.
    pub fn finish(self) -> StoreResult<ReceivedSnapshot> {
        for (expected, progress) in self.manifest.files.iter().zip(self.progress) {
            if progress.bytes != expected.bytes {
                let message =
                    format!("{}: expected {} bytes, received {}", expected.name, expected.bytes, progress.bytes);
                return Err(StoreError::SnapshotRejected(message));
            }
            if progress.checksum.finalize() != expected.crc32 {
                return Err(StoreError::SnapshotRejected(format!(
                    "{}: checksum does not match the manifest",
                    expected.name
                )));
            }
        }
        self.disk.sync_dir(self.directory.name())?;
        // An earlier release sends its files without reading them.
        let opened = self.disk.open(self.directory.name(), Purpose::State, &self.families);
        let engine = opened.and_then(|engine| engine.verify(&self.families).map(|()| engine)).map_err(|error| {
            match error.kind() {
                std::io::ErrorKind::InvalidData => {
                    StoreError::SnapshotRejected(format!("the sender's state is damaged: {error}"))
                }
                _ => error.into(),
            }
        })?;
        Ok(ReceivedSnapshot { engine, generation: self.generation, directory: self.directory, manifest: self.manifest })
    }
}

/// A snapshot that is complete, verified and durable, and ready to be installed.
pub struct ReceivedSnapshot {
    // Fields are dropped in order, so the engine closes before its directory is removed.
    pub(super) engine: Arc<dyn Engine>,
    pub(super) generation: u64,
    pub(super) directory: Directory,
    manifest: Manifest,
}

impl ReceivedSnapshot {
    /// Makes this the state that the disk opens next, which removes the old one. No state may be open.
    pub fn replace_state(self, disk: &dyn Disk) -> StoreResult<()> {
        self.directory.keep();
        Ok(disk.write_file(super::POINTER_FILE, super::pointer_content(self.generation).as_bytes())?)
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }
}
