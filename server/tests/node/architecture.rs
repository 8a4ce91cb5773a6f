//! Checks that crates depend only on what the architecture page allows, and that no crate except the simulator has a
//! dependency cycle between its files or folders.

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

/// Returns the modules that a file's `use crate::` and `use super::` declarations name.
fn imports(module: &str, text: &str, all: &BTreeMap<String, String>) -> BTreeSet<String> {
    // Tests may import anything.
    let (text, _) = text.split_once("\nmod tests {").unwrap_or((text, ""));
    let text = text.replace("\npub(crate) use ", "\nuse ").replace("\npub use ", "\nuse ");
    let mut found = BTreeSet::new();
    for declaration in text.split("\nuse ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let (prefix, names) = declaration.split_once('{').unwrap_or((declaration, ""));
        if !prefix.starts_with("crate::") && !prefix.starts_with("super::") {
            continue;
        }
        for name in names.split([',', '}']) {
            let mut path: Vec<&str> = module.split('/').collect();
            for segment in prefix.split("::").chain(name.trim().split("::")).filter(|segment| !segment.is_empty()) {
                match segment {
                    "crate" => path.clear(),
                    "super" => drop(path.pop()),
                    _ => path.push(segment),
                }
            }
            let mut prefixes = (1..=path.len()).rev().map(|length| path[..length].join("/"));
            found.extend(prefixes.find(|prefix| all.contains_key(prefix)));
        }
    }
    found
}

/// Returns the two files or folders, side by side in one folder, that contain the two modules. Returns `None` if one
/// module contains the other.
fn siblings(from: &str, to: &str) -> Option<(String, String)> {
    let depth = from.split('/').zip(to.split('/')).position(|(left, right)| left != right)?;
    let prefix = |module: &str| module.split('/').take(depth + 1).collect::<Vec<_>>().join("/");
    Some((prefix(from), prefix(to)))
}

#[test]
fn an_import_counts_for_the_folders_around_both_files() {
    let all = ["auth/jwks", "egress", "egress/connect"].map(|module| (module.to_owned(), String::new())).into();
    let found = imports("auth/jwks", "\nuse crate::egress::{\n    Egress, connect::Connector,\n};", &all);
    assert_eq!(found, ["egress", "egress/connect"].map(str::to_owned).into());
    assert_eq!(siblings("auth/jwks", "egress/connect"), Some(("auth".into(), "egress".into())));
    assert_eq!(siblings("egress/connect", "egress"), None);
}

#[test]
fn modules_have_no_dependency_cycle() {
    for name in ["model", "seam", "timer", "store", "raft", "runner", "server", "client", "campanile", "bench", "cli"] {
        let (root, mut all) = (Path::new("..").join(name).join("src"), BTreeMap::new());
        modules(&root, &root, &mut all);
        let mut remaining: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (module, text) in all.iter().filter(|(module, _)| !module.contains("test")) {
            for (from, to) in imports(module, text, &all).iter().filter_map(|used| siblings(module, used)) {
                remaining.entry(from).or_default().insert(to);
            }
        }
        assert!(remaining.values().any(|uses| !uses.is_empty()), "{name}: no imports were found");
        // Sort topologically, as for the crates.
        while !remaining.is_empty() {
            let free = |uses: &BTreeSet<String>| !uses.iter().any(|used| remaining.contains_key(used));
            let next: Vec<String> =
                remaining.iter().filter(|(_, uses)| free(uses)).map(|(module, _)| module.clone()).collect();
            assert!(!next.is_empty(), "{name}: there is a dependency cycle among these files: {remaining:#?}");
            remaining.retain(|module, _| !next.contains(module));
        }
    }
}
