//! Test support that checks that this build can read what earlier builds wrote. `tests/formats/` has one fixture file
//! for each crate that encodes data.
//!
//! Each line holds a type's name, a feature level and the bytes written at that level. `UPDATE_GOLDEN=1` adds what this
//! build writes. Never delete a line, except for peer calls that no build makes any more, and for values that only the
//! unreleased level has.
//!
//! `state-unreleased.txt` has the values that only levels 2 to 14 wrote. A state that was raised from such a level may
//! still hold them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::PathBuf;

use super::codec;
use super::codec::{CodecError, Versioned};
use crate::Level;

/// Decodes a value and encodes it again at a feature level.
type Recode = fn(&[u8], Level) -> Result<Vec<u8>, CodecError>;

/// The fixtures of one crate. Nothing is verified until [`Fixtures::check`] is called.
#[must_use]
pub struct Fixtures {
    path: PathBuf,
    types: BTreeMap<&'static str, Recode>,
    written: BTreeSet<String>,
}

impl Fixtures {
    /// `root` is the path of the workspace, as seen from the crate.
    pub fn new(root: &str, file: &str) -> Self {
        let path = PathBuf::from(root).join("tests/formats").join(file);
        Self { path, types: BTreeMap::new(), written: BTreeSet::new() }
    }

    /// Adds an example value, encoded at every supported feature level.
    pub fn add<T: Versioned>(&mut self, value: &T) {
        self.types.insert(T::NAME, |bytes, level| Ok(codec::encode(&codec::decode::<T>(bytes)?, level)));
        for level in (Level::FIRST.0..=Level::NEWEST.0).map(Level).filter(|level| !level.is_unreleased()) {
            let bytes = codec::encode(value, level);
            let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
                // Writing to a string cannot fail.
                let _ = write!(hex, "{byte:02x}");
                hex
            });
            self.written.insert(format!("{} | {level} | {hex}", T::NAME));
        }
    }

    /// Checks that every stored fixture decodes and re-encodes to the same bytes, and that each type in `types` has an
    /// example.
    ///
    /// # Panics
    ///
    /// If any check fails.
    pub fn check(self, types: &BTreeSet<String>) {
        let added: BTreeSet<String> = self.types.keys().map(|name| (*name).to_owned()).collect();
        assert_eq!(&added, types, "every encoded type needs an example");
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        let mut stored: BTreeSet<String> = text.lines().map(str::to_owned).collect();
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            stored.extend(self.written.iter().cloned());
            let text = stored.iter().fold(String::new(), |text, line| text + line + "\n");
            std::fs::create_dir_all(self.path.parent().expect("the fixture file has a parent directory"))
                .expect("the folder can be made");
            std::fs::write(&self.path, text).expect("the file can be written");
        }
        for line in &self.written {
            assert!(
                stored.contains(line),
                "{}: missing fixture; run with UPDATE_GOLDEN=1 to add it: {line}",
                self.path.display()
            );
        }
        let unreleased = self.path.to_string_lossy().replace(".txt", "-unreleased.txt");
        let unreleased = std::fs::read_to_string(unreleased).unwrap_or_default();
        for line in stored.iter().map(String::as_str).chain(unreleased.lines()) {
            let [name, level, hex] = line.split(" | ").collect::<Vec<_>>()[..] else { panic!("not a fixture: {line}") };
            let bytes: Vec<u8> = (0..hex.len() / 2)
                .map(|index| u8::from_str_radix(&hex[2 * index..2 * index + 2], 16).expect("two digits"))
                .collect();
            let level = Level(level.parse().expect("a level"));
            let recode = self.types.get(name).unwrap_or_else(|| panic!("{name} is no longer known"));
            match recode(&bytes, if level.is_unreleased() { Level::BASELINE } else { level }) {
                Ok(encoded) => assert_eq!(encoded, bytes, "{name} at level {level} now encodes differently"),
                Err(error) => panic!("{name} of level {level}: {error}"),
            }
        }
    }
}

/// Returns the names of all [`Versioned`] types in the sources under these directories.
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
