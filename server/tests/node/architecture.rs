//! Checks that crates depend only on what the architecture page allows, and that no crate except the simulator has a
//! dependency cycle between its files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

fn manifest(path: &Path) -> toml::Table {
    std::fs::read_to_string(path).unwrap().parse().unwrap()
}

/// Returns the names in backticks.
fn quoted(text: &str) -> BTreeSet<String> {
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Parses the page's table into the workspace crates that each crate may depend on.
fn allowed_dependencies(page: &str) -> BTreeMap<String, BTreeSet<String>> {
    let (_, table) = page.split_once("| Crate | May depend on |").unwrap();
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    rows.map(|row| {
        let mut columns = row.split('|').skip(1);
        (quoted(columns.next().unwrap()).pop_first().unwrap(), quoted(columns.next().unwrap()))
    })
    .collect()
}

/// Returns the workspace crates that a manifest depends on, without dev-dependencies.
fn dependencies(manifest: &toml::Table) -> BTreeSet<String> {
    let target = manifest.get("target").and_then(toml::Value::as_table);
    let targets = target.into_iter().flat_map(|table| table.values()).filter_map(toml::Value::as_table);
    std::iter::once(manifest)
        .chain(targets)
        .filter_map(|table| table.get("dependencies")?.as_table())
        .flat_map(|table| table.keys())
        .filter_map(|name| name.strip_prefix("campanile-").map(str::to_owned))
        .collect()
}

#[test]
fn crate_dependencies_match_the_docs_and_have_no_cycle() {
    let root = Path::new("..");
    let page = std::fs::read_to_string(root.join("docs/ARCHITECTURE.md")).unwrap();
    let workspace = manifest(&root.join("Cargo.toml"));
    let members = workspace["workspace"]["members"].as_array().unwrap();
    let members: BTreeSet<String> = members.iter().filter_map(toml::Value::as_str).map(str::to_owned).collect();
    let allowed = allowed_dependencies(&page);
    assert_eq!(members, allowed.keys().cloned().collect(), "the table has every crate");
    let mut sorted = BTreeSet::new();
    for name in &members {
        assert!(page.contains(&format!("### `{name}/`")), "the page has no section on {name}");
        let found = dependencies(&manifest(&root.join(name).join("Cargo.toml")));
        assert_eq!(found, allowed[name], "the dependencies of {name}");
    }
    // Sort topologically, which fails if there is a cycle.
    while sorted.len() < members.len() {
        let next = allowed.iter().find(|(name, needs)| !sorted.contains(*name) && needs.is_subset(&sorted));
        sorted.insert(next.expect("the crate dependencies have no cycle").0.clone());
    }
}

/// Collects the source files under a directory, keyed by module path, such as `network/wire`.
fn modules(root: &Path, directory: &Path, found: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            modules(root, &path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(root).unwrap().with_extension("").to_str().unwrap().to_owned();
            let name = name.strip_suffix("/mod").unwrap_or(&name).to_owned();
            found.insert(name, std::fs::read_to_string(&path).unwrap());
        }
    }
}

/// Returns the modules that a file imports, except its own ancestors and descendants.
fn uses(module: &str, text: &str, all: &BTreeMap<String, String>) -> BTreeSet<String> {
    let parent = module.rsplit_once('/').map_or(String::new(), |(parent, _)| format!("{parent}/"));
    let is_ancestor = |outer: &str, inner: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
    // Tests may import anything.
    let (text, _) = text.split_once("\nmod tests {").unwrap_or((text, ""));
    let lines = text.lines().map(|line| line.trim_start_matches("pub(crate) ").trim_start_matches("pub "));
    lines
        .filter_map(|line| {
            let within = line.strip_prefix("use crate::").map(str::to_owned);
            let path = within.or_else(|| Some(parent.clone() + line.strip_prefix("use super::")?))?;
            let mut path = path.split(['{', ';', ' ']).next()?.trim_end_matches(':').replace("::", "/");
            while !all.contains_key(&path) {
                path = path.rsplit_once('/')?.0.to_owned();
            }
            Some(path)
        })
        .filter(|used| !is_ancestor(used, module) && !is_ancestor(module, used))
        .collect()
}

#[test]
fn modules_have_no_dependency_cycle() {
    for name in ["model", "seam", "timer", "store", "raft", "runner", "server", "client", "campanile", "bench", "cli"] {
        let (root, mut all) = (Path::new("..").join(name).join("src"), BTreeMap::new());
        modules(&root, &root, &mut all);
        let mut remaining: BTreeMap<&String, BTreeSet<String>> =
            all.iter().map(|(module, text)| (module, uses(module, text, &all))).collect();
        assert!(remaining.values().any(|uses| !uses.is_empty()), "{name}: no imports were found");
        // Sort topologically, as for the crates.
        while !remaining.is_empty() {
            let free = |uses: &BTreeSet<String>| !uses.iter().any(|used| remaining.contains_key(used));
            let next: Vec<&String> =
                remaining.iter().filter(|(_, uses)| free(uses)).map(|(module, _)| *module).collect();
            assert!(!next.is_empty(), "{name}: there is a dependency cycle among these files: {remaining:#?}");
            remaining.retain(|module, _| !next.contains(module));
        }
    }
}
