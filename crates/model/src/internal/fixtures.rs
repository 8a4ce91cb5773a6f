//! Test support that checks that this build can read what earlier builds wrote. `tests/formats/` has one fixture file
//! for each crate that encodes data.
//!
//! Each line holds a type's name, a feature level and the bytes written at that level. The files in `released/` have
//! what releases wrote, and never change. The files beside that folder have what else this build writes, and
//! `UPDATE_GOLDEN=1` writes them again. At a release, their lines move to `released/`.
//!
//! `released/state-levels-2-to-14.txt` has the values that only those levels wrote. A state that was raised from such a
//! level may still hold them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::codec;
use super::codec::{CodecError, Versioned};
use crate::Level;

/// Decodes a value and encodes it again at a feature level.
type Recode = fn(&[u8], Level) -> Result<Vec<u8>, CodecError>;

/// The fixtures of one crate. Nothing is verified until [`Fixtures::check`] is called.
#[must_use]
pub struct Fixtures {
    /// The file of unreleased lines.
    path: PathBuf,
    released: PathBuf,
    types: BTreeMap<&'static str, Recode>,
    written: BTreeSet<String>,
}

impl Fixtures {
    /// `root` is the path of the workspace, as seen from the crate.
    pub fn new(root: &str, file: &str) -> Self {
        let directory = PathBuf::from(root).join("tests/formats");
        let released = directory.join("released").join(file);
        Self { path: directory.join(file), released, types: BTreeMap::new(), written: BTreeSet::new() }
    }

    /// Adds an example value, encoded at every supported feature level.
    pub fn add<T: Versioned>(&mut self, value: &T) {
        self.types.insert(T::NAME, |bytes, level| Ok(codec::encode(&codec::decode::<T>(bytes)?, level)));
        for level in (Level::FIRST.0..=Level::NEWEST.0).map(Level).filter(|level| !level.is_unreleased()) {
            self.written.insert(format!("{} | {level} | {}", T::NAME, hex::encode(codec::encode(value, level))));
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
        let released = std::fs::read_to_string(&self.released).expect("the released fixtures can be read");
        let released: BTreeSet<&str> = released.lines().collect();
        let new: Vec<&str> = self.written.iter().map(String::as_str).filter(|line| !released.contains(line)).collect();
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            let text = new.iter().fold(String::new(), |text, line| text + line + "\n");
            std::fs::write(&self.path, text).expect("the file can be written");
        }
        let unreleased = std::fs::read_to_string(&self.path).unwrap_or_default();
        let unreleased: BTreeSet<&str> = unreleased.lines().collect();
        for line in new {
            let path = self.path.display();
            assert!(unreleased.contains(line), "{path}: missing fixture; run with UPDATE_GOLDEN=1 to add it: {line}");
        }
        let intermediate = self.released.to_string_lossy().replace(".txt", "-levels-2-to-14.txt");
        let intermediate = std::fs::read_to_string(intermediate).unwrap_or_default();
        for line in released.into_iter().chain(unreleased).chain(intermediate.lines()) {
            let [name, level, hex] = line.split(" | ").collect::<Vec<_>>()[..] else { panic!("not a fixture: {line}") };
            let bytes = hex::decode(hex).expect("pairs of hexadecimal digits");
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
    let mut pending = folders.iter().map(PathBuf::from).collect::<Vec<_>>();
    let mut types = BTreeSet::new();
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
