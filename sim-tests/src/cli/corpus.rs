//! The seed corpus: a file of seeds that hit rare coverage marks.
//!
//! Sweeps and hunts run these seeds and their variants early, to find bugs that need those rare conditions sooner.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::cli::output::write_file;
use crate::workload::generate::{variant, world_seed};

/// Seeds kept for each mark.
const SEEDS_PER_MARK: usize = 2;
/// Variants run for each corpus seed.
const VARIANTS: u32 = 2;
/// A mark is rare if at most one in this many seeds hits it.
const RARE_ONE_IN: u64 = 20;
/// No mark counts as rare until this many seeds have run.
const MIN_SEEDS: u64 = 40;

const FILE_HEADER: &str = "\
# Seeds of the default scenario that reach what few others do, by mark: what `campanile-sim sweep --corpus` runs first.
# `campanile-sim sweep --seeds 2000 --corpus-out FILE` writes it.

";

/// The seeds that hit each rare coverage mark.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Corpus {
    marks: BTreeMap<String, Vec<u64>>,
}

impl Corpus {
    pub fn read(file: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        toml::from_str(&text).with_context(|| format!("{} is no corpus", file.display()))
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        write_file(file, &format!("{FILE_HEADER}{}", toml::to_string(self)?))
    }

    /// Returns each distinct seed, followed by its variants.
    pub fn seeds(&self) -> Vec<u64> {
        let seeds: BTreeSet<u64> = self.marks.values().flatten().copied().collect();
        seeds.into_iter().flat_map(with_variants).collect()
    }
}

fn with_variants(seed: u64) -> impl Iterator<Item = u64> {
    [seed].into_iter().chain(variants(seed))
}

/// Returns the variants of `seed`, or none if it is itself a variant.
fn variants(seed: u64) -> impl Iterator<Item = u64> {
    (1..=VARIANTS).filter(move |_| world_seed(seed) == seed).map(move |number| variant(seed, number))
}

/// Which seeds of a sweep hit which coverage marks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Coverage {
    seeds: u64,
    marks: BTreeMap<String, MarkHits>,
    /// Seeds whose variants have already been queued.
    varied: BTreeSet<u64>,
}

/// How many seeds hit one mark, and the first few that did.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct MarkHits {
    seeds: u64,
    first: Vec<u64>,
}

impl Coverage {
    /// Records the marks that `seed` hit. Returns the variants to run next: those of seeds that hit a rare mark and
    /// whose variants have not been queued yet.
    pub fn record<'m>(&mut self, seed: u64, marks: impl Iterator<Item = &'m str>) -> Vec<u64> {
        self.seeds += 1;
        for mark in marks {
            let hits = self.marks.entry(mark.to_owned()).or_default();
            hits.seeds += 1;
            if hits.first.len() < SEEDS_PER_MARK {
                hits.first.push(seed);
            }
        }
        let rare: BTreeSet<u64> = self.rare().flat_map(|(_, hits)| &hits.first).copied().collect();
        let new: Vec<u64> = rare.difference(&self.varied).copied().collect();
        self.varied.extend(&new);
        new.into_iter().flat_map(variants).collect()
    }

    /// Records that the variants of these seeds are already queued.
    pub fn set_varied(&mut self, seeds: &[u64]) {
        self.varied.extend(seeds);
    }

    fn rare(&self) -> impl Iterator<Item = (&String, &MarkHits)> {
        self.marks.iter().filter(|(_, hits)| self.seeds >= MIN_SEEDS && hits.seeds * RARE_ONE_IN <= self.seeds)
    }

    pub fn corpus(&self) -> Corpus {
        Corpus { marks: self.rare().map(|(mark, hits)| (mark.clone(), hits.first.clone())).collect() }
    }

    /// Returns each rare mark with the number of seeds that hit it.
    pub fn rare_marks(&self) -> Vec<(&str, u64)> {
        self.rare().map(|(mark, hits)| (mark.as_str(), hits.seeds)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_that_hits_a_rare_mark_is_varied_once() {
        let mut coverage = Coverage::default();
        for seed in 1..MIN_SEEDS {
            let marks = ["usual"].into_iter().chain((seed == 7).then_some("rare"));
            assert_eq!(coverage.record(seed, marks), [0; 0], "too few to tell");
        }
        assert_eq!(coverage.record(MIN_SEEDS, ["usual"].into_iter()), [variant(7, 1), variant(7, 2)]);
        assert_eq!(coverage.record(variant(7, 1), ["rare"].into_iter()), [0; 0]);
        assert_eq!(coverage.record(99, ["other"].into_iter()), [variant(99, 1), variant(99, 2)]);
        assert_eq!(coverage.rare_marks(), [("other", 1), ("rare", 2)]);
        let corpus = coverage.corpus();
        assert_eq!(corpus.marks["rare"], [7, variant(7, 1)]);
        assert!(!corpus.marks.contains_key("usual"));
    }

    #[test]
    fn default_corpus_is_valid() {
        let corpus = Corpus::read(Path::new("corpus.toml")).unwrap();
        assert!(corpus.marks.values().all(|seeds| (1..=SEEDS_PER_MARK).contains(&seeds.len())));
        #[cfg(madsim)]
        for mark in corpus.marks.keys() {
            let known = campanile_seam::sim::Mark::ALL.iter().any(|known| known.name() == mark);
            assert!(known, "{mark} is no mark");
        }
    }

    #[test]
    fn corpus_round_trips() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("corpus.toml");
        let corpus = Corpus { marks: [("a".to_owned(), vec![3, variant(8, 1)]), ("b".to_owned(), vec![3])].into() };
        corpus.write(&file).unwrap();
        assert_eq!(Corpus::read(&file).unwrap(), corpus);
        assert_eq!(corpus.seeds(), [3, variant(3, 1), variant(3, 2), variant(8, 1)]);
        std::fs::write(&file, "mark = 1").unwrap();
        assert!(Corpus::read(&file).is_err());
    }
}
