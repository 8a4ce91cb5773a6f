//! What a location needs from a directory or a bucket.

use crate::Result;

/// Files by their paths, which are `FOLDER/NAME`, or `NAME` for a file at the top.
pub trait Storage: Send {
    /// Lists the paths of the files at the top and in the folders there.
    fn list(&self) -> Result<Vec<String>>;

    /// Like [`Self::list`], without the folders that this user may not read.
    fn list_readable(&self) -> Result<Vec<String>> {
        self.list()
    }

    fn read(&self, path: &str) -> Result<Vec<u8>>;

    /// Writes a whole file, which is durable when the call returns.
    fn write(&self, path: &str, content: &[u8]) -> Result<()>;

    /// A missing file is no error.
    fn delete(&self, path: &str) -> Result<()>;
}

/// No file of a backup is larger than this, before or after compression.
pub const MAX_FILE_BYTES: u64 = 256 << 20;
