//! A snapshot's manifest: the list of its files, with the sizes and checksums that the receiver verifies.

use bincode::{Decode, Encode};
use campanile_model::Partition;
use campanile_model::codec::Versioned;

use crate::engine::Disk;
use crate::{StoreError, StoreResult};

/// Files are read in chunks of this size to compute their checksums.
const CHUNK_BYTES: usize = 1 << 20;

/// The most files that a peer's manifest may list. Far more than any real state has.
const MAX_FILES: usize = 100_000;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Manifest {
    /// Identifies this set of files: the index and a checksum of the file list.
    pub id: String,
    /// The partition that the state belongs to.
    pub partition: Partition,
    /// Index of the last entry in the state.
    pub index: u64,
    /// The Raft metadata stored with that entry.
    pub applied_meta: Vec<u8>,
    /// Sorted by name.
    pub files: Vec<ManifestFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ManifestFile {
    pub name: String,
    pub bytes: u64,
    pub crc32: u32,
}

impl Versioned for Manifest {
    const NAME: &'static str = "snapshot manifest";
}

impl Manifest {
    pub(super) fn new(index: u64, applied_meta: Vec<u8>, files: Vec<ManifestFile>) -> Manifest {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&applied_meta);
        for file in &files {
            hasher.update(file.name.as_bytes());
            hasher.update(&file.bytes.to_be_bytes());
            hasher.update(&file.crc32.to_be_bytes());
        }
        Manifest {
            id: format!("{index}-{:08x}", hasher.finalize()),
            partition: Partition::FIRST,
            index,
            applied_meta,
            files,
        }
    }

    pub fn total_bytes(&self) -> u64 {
        self.files.iter().fold(0, |total, file| total.saturating_add(file.bytes))
    }

    /// Validates a manifest from a peer. Call this before using it.
    pub(super) fn check(&self) -> StoreResult<()> {
        let reject =
            |reason: &str| Err(StoreError::SnapshotRejected(format!("manifest of snapshot {:?}: {reason}", self.id)));
        if self.files.len() > MAX_FILES {
            return reject("too many files");
        }
        if !self.files.iter().all(|file| is_valid_file_name(&file.name)) {
            return reject("a file name is invalid");
        }
        if !self.files.is_sorted_by(|left, right| left.name < right.name) {
            return reject("files are not sorted by name");
        }
        Ok(())
    }
}

/// Returns whether `name` could be a checkpoint file: engines use simple names, and no subdirectories.
fn is_valid_file_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    !name.is_empty() && name.len() <= 255 && name.chars().all(allowed) && name != "." && name != ".."
}

/// Lists the files of a directory with sizes and checksums.
pub(super) fn checksum_files(disk: &dyn Disk, directory: &str) -> StoreResult<Vec<ManifestFile>> {
    let checksum = |(name, bytes): (String, u64)| {
        let path = format!("{directory}/{name}");
        let mut hasher = crc32fast::Hasher::new();
        let mut offset = 0;
        while offset < bytes {
            let chunk = disk.read_at(&path, offset, CHUNK_BYTES)?;
            if chunk.is_empty() {
                return Err(StoreError::Corrupt(format!("{path} is truncated: it ends at byte {offset} of {bytes}")));
            }
            hasher.update(&chunk);
            offset += chunk.len() as u64;
        }
        Ok(ManifestFile { name, bytes, crc32: hasher.finalize() })
    };
    disk.list(directory)?.into_iter().map(checksum).collect()
}
