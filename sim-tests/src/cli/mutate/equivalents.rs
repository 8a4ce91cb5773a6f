//! Reads the list of equivalent mutants: those that change no promised behaviour, each with a reason.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use super::generate::Key;
use super::instrument::Source;

pub const FILE: &str = "sim-tests/equivalent-mutants.toml";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EquivalentsFile {
    #[serde(default)]
    equivalent: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    #[serde(flatten)]
    key: Key,
    reason: String,
}

/// Returns the reason for each listed mutant. An entry that matches no mutant is an error, because its code has
/// changed.
pub fn read(tree: &Path, sources: &[Source]) -> Result<BTreeMap<Key, String>> {
    let file = tree.join(FILE);
    let text = std::fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    parse(&text, sources).with_context(|| file.display().to_string())
}

fn parse(text: &str, sources: &[Source]) -> Result<BTreeMap<Key, String>> {
    let listed: EquivalentsFile = toml::from_str(text)?;
    let mut reasons = BTreeMap::new();
    for Entry { key, reason } in listed.equivalent {
        let known = sources.iter().flat_map(Source::mutants).any(|(_, mutant)| mutant.key == key);
        if !known {
            bail!("there is no such mutant: {key}");
        }
        if reason.trim().len() < 10 {
            bail!("no reason is given for {key}");
        }
        if reasons.insert(key.clone(), reason).is_some() {
            bail!("mutant is listed twice: {key}");
        }
    }
    Ok(reasons)
}

#[cfg(test)]
mod tests {
    use super::super::generate::generate;
    use super::*;

    fn count_entries(entries: &str) -> Result<usize> {
        let text = "fn f() -> impl Sized { g(a == b); h(a == b) }";
        let sites = generate("a.rs", text).unwrap().sites;
        let source = Source { file: "a.rs".into(), text: text.into(), sites, first: 1 };
        parse(entries, &[source]).map(|reasons| reasons.len())
    }

    fn entry(change: &str, nth: u32, reason: &str) -> String {
        format!(
            "[[equivalent]]\nfile = \"a.rs\"\nfunction = \"f\"\nchange = \"{change}\"\ntext = \"a == b\"\nnth = {nth}\n\
             reason = \"{reason}\"\n"
        )
    }

    #[test]
    fn each_entry_names_a_mutant_and_a_reason() {
        let good = |nth| entry("replace == with !=", nth, "both are always the same");
        assert_eq!(count_entries("").unwrap(), 0);
        assert_eq!(count_entries(&(good(1) + &good(2))).unwrap(), 2);
        for (bad, expected) in [
            (good(3), "no such mutant"),
            (entry("replace == with <", 1, "both are always the same"), "no such mutant"),
            (entry("replace == with !=", 1, " "), "no reason"),
            (good(1) + &good(1), "twice"),
        ] {
            let error = count_entries(&bad).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn checked_in_list_names_existing_mutants() {
        let tree = Path::new("..");
        read(tree, &super::super::scope::sources(tree).unwrap()).unwrap();
    }
}
