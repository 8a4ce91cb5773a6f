//! What was ever written, so that every later build reads it: `tests/formats/`, a file for each crate that writes. For
//! tests.
//!
//! A line is a type's name, the feature level it was written at, and the bytes. A build adds what it writes
//! (`UPDATE_GOLDEN=1`), and takes nothing away but calls between nodes that nobody makes any more.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::PathBuf;

use crate::Level;
use crate::codec::{self, CodecError, Versioned};

/// Decodes, and encodes again at a level.
type Recode = fn(&[u8], Level) -> Result<Vec<u8>, CodecError>;

/// Fixtures of a crate. Dropping them unchecked proves nothing.
#[must_use]
pub struct Fixtures {
    path: PathBuf,
    types: BTreeMap<&'static str, Recode>,
    written: BTreeSet<String>,
}

impl Fixtures {
    /// `root` is the workspace's folder, as the crate sees it.
    pub fn new(root: &str, file: &str) -> Self {
        let path = PathBuf::from(root).join("tests/formats").join(file);
        Self { path, types: BTreeMap::new(), written: BTreeSet::new() }
    }

    /// A value that this build writes: in all forms that it has.
    pub fn add<T: Versioned>(&mut self, value: &T) {
        self.types.insert(T::NAME, |bytes, level| Ok(codec::encode(&codec::decode::<T>(bytes)?, level)));
        for level in Level::FIRST.0..=Level::NEWEST.0 {
            let bytes = codec::encode(value, Level(level));
            let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
                // Writing to a string cannot fail.
                let _ = write!(hex, "{byte:02x}");
                hex
            });
            self.written.insert(format!("{} | {level} | {hex}", T::NAME));
        }
    }

    /// Whether all that was ever written reads, and is written the same at its level; and whether `types`, which are all
    /// there are, have been added.
    ///
    /// # Panics
    ///
    /// If not.
    pub fn check(self, types: &BTreeSet<String>) {
        let added: BTreeSet<String> = self.types.keys().map(|name| (*name).to_owned()).collect();
        assert_eq!(&added, types, "every type that is written has an example");
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        let mut stored: BTreeSet<String> = text.lines().map(str::to_owned).collect();
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            stored.extend(self.written.iter().cloned());
            let text = stored.iter().fold(String::new(), |text, line| text + line + "\n");
            std::fs::create_dir_all(self.path.parent().expect("it has a folder")).expect("the folder can be made");
            std::fs::write(&self.path, text).expect("the file can be written");
        }
        for line in &self.written {
            assert!(stored.contains(line), "{}: not there, UPDATE_GOLDEN=1 adds it: {line}", self.path.display());
        }
        for line in &stored {
            let [name, level, hex] = line.split(" | ").collect::<Vec<_>>()[..] else { panic!("not a fixture: {line}") };
            let bytes: Vec<u8> = (0..hex.len() / 2)
                .map(|index| u8::from_str_radix(&hex[2 * index..2 * index + 2], 16).expect("two digits"))
                .collect();
            let level = Level(level.parse().expect("a level"));
            let recode = self.types.get(name).unwrap_or_else(|| panic!("{name} is no longer known"));
            match recode(&bytes, level) {
                Ok(encoded) => assert_eq!(encoded, bytes, "{name} of level {level} is written in another way"),
                Err(CodecError::Version { .. }) => {}
                Err(error) => panic!("{name} of level {level}: {error}"),
            }
        }
    }
}

/// The names of all types with a version in the sources of these folders.
pub fn types_in(folders: &[&str]) -> BTreeSet<String> {
    let (mut pending, mut types) = (folders.iter().map(PathBuf::from).collect::<Vec<_>>(), BTreeSet::new());
    while let Some(path) = pending.pop() {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).expect("a source can be read");
            let names =
                source.lines().filter_map(|line| line.trim_start().strip_prefix("const NAME: &'static str = \""));
            types.extend(names.filter_map(|name| name.split('"').next()).map(str::to_owned));
        } else if path.is_dir() {
            let entries = std::fs::read_dir(&path).expect("a folder can be read");
            pending.extend(entries.flatten().map(|entry| entry.path()));
        }
    }
    types
}
