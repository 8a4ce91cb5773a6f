//! Selects the source files to mutate.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::generate::generate;
use super::instrument::Source;

/// The code that makes decisions: Raft, the scheduler, the dispatcher, the policies, workflows, claims and the state
/// machine.
pub const SCOPE: &[&str] = &[
    "raft/src",
    "server/src/delivery",
    "server/src/leader/scheduler",
    "server/src/leader/workflows",
    "server/src/policy",
    "server/src/service/claims",
    "server/src/workflows",
    "store/src/apply",
    "store/src/chains",
];

/// The code within [`SCOPE`] that only sends what the dispatcher has decided to send.
const TRANSPORTS: &str = "server/src/delivery/targets/";

/// Reads all source files in scope and numbers their mutants from 1.
pub fn sources(tree: &Path) -> Result<Vec<Source>> {
    let mut files = Vec::new();
    for part in SCOPE {
        list(tree, part, &mut files)?;
    }
    files.sort();
    let mut sources = Vec::new();
    let mut cfg_files = BTreeSet::<String>::new();
    for file in files {
        let text = std::fs::read_to_string(tree.join(&file)).with_context(|| format!("cannot read {file}"))?;
        let generated = generate(&file, &text)?;
        cfg_files.extend(generated.cfg_modules.iter().flat_map(|module| module_paths(&file, module)));
        sources.push(Source { file, text, sites: generated.sites, first: 0 });
    }
    // The submodules of a conditional `mod.rs` are conditional too.
    let cfg_folders: Vec<&str> = cfg_files.iter().filter_map(|file| file.strip_suffix("/mod.rs")).collect();
    let is_conditional =
        |file: &str| cfg_files.contains(file) || cfg_folders.iter().any(|folder| Path::new(file).starts_with(folder));
    sources.retain(|source| !source.file.starts_with(TRANSPORTS));
    // No checker looks at metrics.
    sources.retain(|source| !is_conditional(&source.file) && !source.file.ends_with("/metrics.rs"));
    let mut next = 1;
    for source in &mut sources {
        source.first = next;
        next += source.mutants().count() as u32;
    }
    if next == 1 {
        bail!("{} contains no product code to mutate", tree.display());
    }
    Ok(sources)
}

fn list(tree: &Path, part: &str, files: &mut Vec<String>) -> Result<()> {
    let path = tree.join(part);
    let context = || format!("{} is not the project root: cannot read {part}", tree.display());
    if path.is_file() {
        if part.ends_with(".rs") {
            files.push(part.to_owned());
        }
        return Ok(());
    }
    for entry in std::fs::read_dir(&path).with_context(context)? {
        let name = entry.with_context(context)?.file_name();
        let name = name.to_str().with_context(|| format!("{part} contains a file name that is not UTF-8"))?;
        list(tree, &format!("{part}/{name}"), files)?;
    }
    Ok(())
}

/// Returns the possible paths of a module declared in `file`. `module` is its name or its `#[path]` value.
fn module_paths(file: &str, module: &str) -> Vec<String> {
    let (folder, name) = file.rsplit_once('/').unwrap_or(("", file));
    if module.ends_with(".rs") {
        return vec![format!("{folder}/{module}")];
    }
    let stem = name.trim_end_matches(".rs");
    let folder = if ["mod", "lib", "main"].contains(&stem) { folder.to_owned() } else { format!("{folder}/{stem}") };
    vec![format!("{folder}/{module}.rs"), format!("{folder}/{module}/mod.rs")]
}

/// Returns whether `file` contains `pattern` or, if the pattern has `*` wildcards, matches it as a whole.
pub fn matches(pattern: &str, file: &str) -> bool {
    if !pattern.contains('*') {
        return file.contains(pattern);
    }
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|begin| file.strip_prefix(begin)) else { return false };
    let mut parts = parts.peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return rest.ends_with(part);
        }
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_match_by_substring_or_wildcard() {
        let file = "store/src/apply/fire.rs";
        for (pattern, expected) in [
            ("apply", true),
            ("store/*/fire.rs", true),
            ("*fire.rs", true),
            ("store/*", true),
            ("s*e/*apply*.rs", true),
            ("raft", false),
            ("fire*", false),
            ("store/*/put.rs", false),
        ] {
            assert_eq!(matches(pattern, file), expected, "{pattern}");
        }
    }

    #[test]
    fn tests_and_metrics_are_out_of_scope() {
        let sources = sources(Path::new("..")).unwrap();
        let has = |file: &str| sources.iter().any(|source| source.file == file);
        assert!(
            has("store/src/apply/tasks/fire.rs")
                && has("server/src/policy/occurrence.rs")
                && has("server/src/workflows/retry_plan.rs")
                && has("server/src/service/claims/probation.rs")
                && has("raft/src/log_store/mod.rs")
        );
        for file in [
            "store/src/apply/testing.rs",
            "store/src/apply/work/tests.rs",
            "server/src/delivery/targets/http.rs",
            "store/src/apply/tests/golden.rs",
            "server/src/leader/workflows/tests/books.rs",
            "raft/src/storage_tests.rs",
            "raft/src/metrics.rs",
        ] {
            assert!(!has(file), "{file}");
        }
        let mut ids = sources.iter().flat_map(|source| source.mutants().map(|(id, _)| id));
        assert!(ids.by_ref().eq(1..=sources.iter().map(|source| source.mutants().count() as u32).sum()));
    }
}
