//! Copies the source tree so that mutants can be added to it. Unchanged files are not rewritten, which avoids rebuilds.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xxhash_rust::xxh3::Xxh3;

use super::instrument::SWITCH;
use crate::cli::output::write_file;

/// The file to which the mutant switch is appended.
const SWITCH_FILE: &str = "crates/model/src/lib.rs";

pub struct Tree {
    pub folder: PathBuf,
    /// A hash of every file in the original tree.
    pub fingerprint: String,
}

/// Makes `folder` a copy of `tree` and adds the mutant switch. Files for which `skip` is true are left for the caller
/// to write.
pub fn copy(tree: &Path, folder: &Path, skip: impl Fn(&str) -> bool) -> Result<Tree> {
    let mut files = BTreeSet::new();
    list(tree, "", &mut files)?;
    let mut hash = Xxh3::new();
    for file in &files {
        let mut bytes = std::fs::read(tree.join(file)).with_context(|| format!("cannot read {file}"))?;
        hash.update(file.as_bytes());
        hash.update(&bytes.len().to_le_bytes());
        hash.update(&bytes);
        if file == SWITCH_FILE {
            bytes.extend_from_slice(SWITCH.as_bytes());
        }
        if !skip(file) {
            write_if_changed(&folder.join(file), &bytes)?;
        }
    }
    if folder.exists() {
        let mut old = BTreeSet::new();
        list(folder, "", &mut old)?;
        for file in old.difference(&files) {
            std::fs::remove_file(folder.join(file)).with_context(|| format!("cannot remove the stale file {file}"))?;
        }
    }
    Ok(Tree { folder: folder.to_owned(), fingerprint: format!("{:016x}", hash.digest()) })
}

pub fn write_if_changed(path: &Path, bytes: &[u8]) -> Result<()> {
    if std::fs::read(path).is_ok_and(|existing| existing == bytes) {
        return Ok(());
    }
    let context = || format!("cannot write {}", path.display());
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).with_context(context)?;
    }
    std::fs::write(path, bytes).with_context(context)
}

/// Collects all files under `relative`, except hidden ones, `target` and `node_modules`.
fn list(root: &Path, relative: &str, files: &mut BTreeSet<String>) -> Result<()> {
    let folder = root.join(relative);
    let context = || format!("cannot read {}", folder.display());
    for entry in std::fs::read_dir(&folder).with_context(context)? {
        let entry = entry.with_context(context)?;
        let name = entry.file_name();
        let name =
            name.to_str().with_context(|| format!("{} contains a file name that is not UTF-8", folder.display()))?;
        if name.starts_with('.') || name == "target" || name == "node_modules" {
            continue;
        }
        let path = if relative.is_empty() { name.to_owned() } else { format!("{relative}/{name}") };
        // The server compiles in its error pages through a symbolic link.
        let kind = std::fs::metadata(entry.path()).with_context(context)?;
        if kind.is_dir() {
            list(root, &path, files)?;
        } else if kind.is_file() {
            files.insert(path);
        }
    }
    Ok(())
}

/// Replaces a file atomically, by writing a temporary file and renaming it.
pub fn write_atomically(file: &Path, text: &str) -> Result<()> {
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(".new");
    write_file(Path::new(&temporary), text)?;
    std::fs::rename(&temporary, file).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_adds_switch_removes_stale_and_skips_unchanged_files() {
        let home = tempfile::tempdir().unwrap();
        let tree = home.path().join("tree");
        let folder = home.path().join("copy");
        for file in ["crates/model/src/lib.rs", "a/b.rs", "a/later.rs", "target/x", ".git/y"] {
            write_if_changed(&tree.join(file), b"// text").unwrap();
        }
        let first = copy(&tree, &folder, |file| file == "a/later.rs").unwrap();
        let read = |file: &str| std::fs::read_to_string(folder.join(file)).ok();
        assert!(read("crates/model/src/lib.rs").unwrap().contains("pub mod mutant"));
        assert_eq!(read("a/b.rs").as_deref(), Some("// text"));
        assert_eq!([read("a/later.rs"), read("target/x"), read(".git/y")], [None, None, None]);
        let written = || std::fs::metadata(folder.join("crates/model/src/lib.rs")).unwrap().modified().unwrap();
        let before = written();
        std::fs::remove_file(tree.join("a/b.rs")).unwrap();
        let second = copy(&tree, &folder, |_| false).unwrap();
        assert_eq!((read("a/b.rs"), written()), (None, before));
        assert_ne!(first.fingerprint, second.fingerprint);
    }
}
