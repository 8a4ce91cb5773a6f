//! Checks that crates depend only on what the architecture page allows, and that their files and folders have no
//! dependency cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::{self, Visit};

/// Modules of `server` that lie below `service`, in folders whose other files call it. Each counts as a top-level
/// module.
const BELOW_SERVICE: [&str; 10] = [
    "events/cloudevents",
    "events/encodings",
    "events/faults",
    "events/hooks",
    "events/matcher",
    "events/message",
    "events/withdrawals",
    "executor/backups",
    "executor/output",
    "executor/plugins",
];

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

fn members() -> BTreeSet<String> {
    let workspace = manifest(Path::new("../Cargo.toml"));
    let members = workspace["workspace"]["members"].as_array().unwrap();
    members.iter().filter_map(toml::Value::as_str).map(str::to_owned).collect()
}

#[test]
fn crate_dependencies_match_the_docs_and_have_no_cycle() {
    let root = Path::new("..");
    let page = std::fs::read_to_string(root.join("docs/ARCHITECTURE.md")).unwrap();
    let members = members();
    let allowed = allowed_dependencies(&page);
    assert_eq!(members.len(), allowed.len(), "the table has every crate");
    let mut sorted = BTreeSet::new();
    for folder in &members {
        assert!(page.contains(&format!("### `{folder}/`")), "the page has no section on {folder}");
        let found = dependencies(&manifest(&root.join(folder).join("Cargo.toml")));
        assert_eq!(found, allowed[folder.rsplit('/').next().unwrap()], "the dependencies of {folder}");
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

/// Collects the paths that start with `crate` or `super`, from the crate's root.
struct Paths {
    module: Vec<String>,
    /// The segments of the `use` declaration around the current position.
    prefix: Vec<String>,
    found: Vec<Vec<String>>,
}

impl Paths {
    fn add(&mut self, segments: Vec<String>) {
        if !segments.first().is_some_and(|first| first == "crate" || first == "super") {
            return;
        }
        let mut path = self.module.clone();
        for segment in segments {
            match segment.as_str() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                _ => path.push(segment),
            }
        }
        self.found.push(path);
    }
}

impl Visit<'_> for Paths {
    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        // Tests may import anything.
        if item.ident != "tests" {
            self.module.push(item.ident.to_string());
            visit::visit_item_mod(self, item);
            self.module.pop();
        }
    }

    fn visit_use_tree(&mut self, tree: &syn::UseTree) {
        match tree {
            syn::UseTree::Path(path) => {
                self.prefix.push(path.ident.to_string());
                self.visit_use_tree(&path.tree);
                self.prefix.pop();
            }
            syn::UseTree::Name(syn::UseName { ident }) | syn::UseTree::Rename(syn::UseRename { ident, .. }) => {
                self.add([self.prefix.clone(), vec![ident.to_string()]].concat());
            }
            syn::UseTree::Glob(_) => self.add(self.prefix.clone()),
            syn::UseTree::Group(group) => self.visit_use_group(group),
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }
}

/// Returns the modules that a file names, in `use` declarations or in paths.
fn imports(module: &str, text: &str, all: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut paths =
        Paths { module: module.split('/').map(str::to_owned).collect(), prefix: Vec::new(), found: Vec::new() };
    paths.visit_file(&syn::parse_file(text).unwrap());
    let module_of = |path: &Vec<String>| {
        (1..=path.len()).rev().map(|length| path[..length].join("/")).find(|prefix| all.contains_key(prefix))
    };
    paths.found.iter().filter_map(module_of).collect()
}

/// Returns the two files or folders, side by side in one folder, that contain the two modules. Returns `None` if one
/// module contains the other.
fn siblings(from: &str, to: &str) -> Option<(String, String)> {
    let [from, to] =
        [from, to].map(|module| match BELOW_SERVICE.iter().any(|low| Path::new(module).starts_with(low)) {
            true => module.replacen('/', "::", 1),
            false => module.to_owned(),
        });
    let depth = from.split('/').zip(to.split('/')).position(|(left, right)| left != right)?;
    let prefix = |module: &str| module.split('/').take(depth + 1).collect::<Vec<_>>().join("/");
    Some((prefix(&from), prefix(&to)))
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
fn an_inline_path_counts_as_an_import() {
    let all = ["directory", "location"].map(|module| (module.to_owned(), String::new())).into();
    let found = imports("directory", "fn list() { crate::location::index_in(); }", &all);
    assert_eq!(found, ["location".to_owned()].into());
}

#[test]
fn modules_have_no_dependency_cycle() {
    let mut checked = 0;
    for name in members() {
        let root = Path::new("..").join(&name).join("src");
        let mut all = BTreeMap::new();
        modules(&root, &root, &mut all);
        let mut remaining: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (module, text) in all.iter().filter(|(module, _)| !module.contains("test")) {
            for (from, to) in imports(module, text, &all).iter().filter_map(|used| siblings(module, used)) {
                remaining.entry(from).or_default().insert(to);
            }
        }
        checked += remaining.len();
        // Sort topologically, as for the crates.
        while !remaining.is_empty() {
            let free = |uses: &BTreeSet<String>| !uses.iter().any(|used| remaining.contains_key(used));
            let next: Vec<String> =
                remaining.iter().filter(|(_, uses)| free(uses)).map(|(module, _)| module.clone()).collect();
            assert!(!next.is_empty(), "{name}: there is a dependency cycle among these files: {remaining:#?}");
            remaining.retain(|module, _| !next.contains(module));
        }
    }
    assert!(checked > 200, "only {checked} modules have imports");
}

#[test]
fn level_gates_name_their_rules() {
    let comparison = regex::Regex::new(" (<|<=|>|>=) [a-z_:]*Level::V[0-9]").unwrap();
    for name in members() {
        let root = Path::new("..").join(&name).join("src");
        let mut all = BTreeMap::new();
        modules(&root, &root, &mut all);
        let found = all.iter().find(|(_, text)| comparison.is_match(text)).map(|(module, _)| module);
        assert_eq!(found, None, "in {name}: write `level.has(Rule::…)`");
    }
}

/// Only `since!` lets the compiler find a gate that a higher `Level::OLDEST_SERVED` has made needless.
#[test]
fn gates_above_apply_use_since() {
    let gate = regex::Regex::new(r"\.has\([a-z_:]*Rule::").unwrap();
    // These ask about stored data, and not about the cluster's level.
    let reads_old_data = ["cluster_id", "restore"];
    for name in members().into_iter().filter(|name| !["store", "crates/model"].contains(&name.as_str())) {
        let root = Path::new("..").join(&name).join("src");
        let mut all = BTreeMap::new();
        modules(&root, &root, &mut all);
        all.retain(|module, _| !module.contains("test"));
        all.retain(|module, _| name != "raft" || !reads_old_data.contains(&module.as_str()));
        let found = all.iter().find(|(_, text)| gate.is_match(text)).map(|(module, _)| module);
        assert_eq!(found, None, "in {name}: write `level >= since!(…)`");
    }
}
