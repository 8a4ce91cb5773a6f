//! The results so far for each mutant, and the file from which an interrupted run resumes.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::copy::write_atomically;
use super::generate::Key;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Every seed up to this one has been tried or does not reach the mutant.
    pub tried: u64,
    /// How many of those seeds reach the mutant.
    pub reached: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caught: Option<Catch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tested: Option<TestResult>,
}

/// The lowest seed that catches a mutant, and how it fails.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Catch {
    pub seed: u64,
    /// The failed checks, or `crash` or `endless`.
    pub by: Vec<String>,
    pub why: String,
}

/// The result of running a crate's tests against a mutant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TestResult {
    /// The first failing test, if any.
    pub by: Option<String>,
}

pub struct State {
    /// Identifies the source tree and the set of mutants that were built in.
    fingerprint: String,
    pub records: BTreeMap<Key, Record>,
}

#[derive(Serialize, Deserialize)]
struct StateFile {
    fingerprint: String,
    records: Vec<StoredRecord>,
}

#[derive(Serialize, Deserialize)]
struct StoredRecord {
    #[serde(flatten)]
    key: Key,
    #[serde(flatten)]
    record: Record,
}

impl State {
    pub fn new(fingerprint: String) -> Self {
        Self { fingerprint, records: BTreeMap::new() }
    }

    /// Reads a saved state. Fails if it has a different fingerprint.
    pub fn read(file: &Path, fingerprint: String) -> Result<Self> {
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let stored: StateFile = serde_json::from_str(&text)
            .with_context(|| format!("{} is not a resume file of `mutate`", file.display()))?;
        if stored.fingerprint != fingerprint {
            bail!("{} was written for another tree or set of mutants; remove it to start over", file.display());
        }
        let records = stored.records.into_iter().map(|line| (line.key, line.record)).collect();
        Ok(Self { fingerprint, records })
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        let line = |(key, record): (&Key, &Record)| StoredRecord { key: key.clone(), record: record.clone() };
        let records = self.records.iter().map(line).collect();
        let stored = StateFile { fingerprint: self.fingerprint.clone(), records };
        write_atomically(file, &serde_json::to_string_pretty(&stored)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips_and_is_refused_for_another_tree() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("state.json");
        let key =
            |nth| Key { file: "a.rs".into(), function: "f".into(), change: "delete !".into(), text: "!a".into(), nth };
        let mut state = State::new("a".into());
        let caught = Catch { seed: 3, by: vec!["crash".into()], why: "crash".into() };
        state.records.insert(key(1), Record { tried: 4, reached: 2, caught: Some(caught), tested: None });
        let tested = Some(TestResult { by: None });
        state.records.insert(key(2), Record { tried: 4, reached: 0, caught: None, tested });
        state.write(&file).unwrap();
        assert_eq!(State::read(&file, "a".into()).unwrap().records, state.records);
        assert!(State::read(&file, "b".into()).err().unwrap().to_string().contains("another tree"));
    }
}
