//! Builds the copied tree with the selected mutants in it.
//!
//! Mutants that do not compile are identified from rustc's errors and removed, and the build is repeated until it
//! succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use super::copy::{self, Tree};
use super::generate::Key;
use super::instrument::{Piece, Source};
use crate::cli::output::Output;

/// Many rounds may be needed: rustc reports errors one crate at a time, and borrow errors only after type errors.
const MAX_ROUNDS: usize = 40;

/// How to build the copied tree.
#[derive(Clone, Copy)]
pub struct BuildConfig<'b> {
    /// The name shown in messages.
    pub name: &'b str,
    /// Arguments for cargo.
    pub arguments: &'b [&'b str],
    /// The value of `RUSTFLAGS`.
    pub rustflags: Option<&'b str>,
    /// Holds the target directory and the cached list of mutants that do not compile.
    pub folder: &'b Path,
}

pub struct BuildOutput {
    pub programs: Vec<Program>,
    /// The selected mutants that do not compile.
    pub unviable: BTreeSet<u32>,
}

/// An executable that cargo built.
#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    /// Its crate's directory, relative to the project root.
    pub package: String,
    pub target: String,
    pub is_library: bool,
}

#[derive(Deserialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
enum CargoMessage {
    CompilerMessage {
        message: Diagnostic,
    },
    CompilerArtifact {
        executable: Option<PathBuf>,
        manifest_path: PathBuf,
        target: Target,
    },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
struct Diagnostic {
    level: String,
    message: String,
    rendered: Option<String>,
    spans: Vec<Span>,
}

#[derive(Clone, Debug, Deserialize)]
struct Span {
    file_name: String,
    byte_start: usize,
    byte_end: usize,
    is_primary: bool,
}

/// The positions of the mutants in each instrumented file.
type Pieces = BTreeMap<String, Vec<Piece>>;

pub fn build(
    tree: &Tree,
    sources: &[Source],
    selected: &BTreeSet<u32>,
    config: &BuildConfig<'_>,
    out: Output,
) -> Result<BuildOutput> {
    let cache_file = config.folder.join("unviable.json");
    let mut unviable = read_unviable(&cache_file, sources)?;
    for round in 1..=MAX_ROUNDS {
        let all = sources.iter().flat_map(Source::mutants).map(|(id, _)| id);
        let excluded = all.filter(|id| !selected.contains(id) || unviable.contains(id)).collect();
        let unviable_count = unviable.intersection(selected).count();
        out.progress(&format!("{}: building, round {round}, {unviable_count} mutants do not compile", config.name));
        let mut pieces = Pieces::new();
        for source in sources {
            let instrumented = source.instrument(&excluded);
            copy::write_if_changed(&tree.folder.join(&source.file), instrumented.text.as_bytes())?;
            pieces.insert(source.file.clone(), instrumented.pieces);
        }
        let (programs, errors) = cargo(tree, config)?;
        let Some(programs) = programs else {
            let culprits: BTreeSet<u32> = errors.iter().flat_map(|error| culprits(error, &pieces)).collect();
            if culprits.is_empty() {
                let first = errors.first().map(|error| error.rendered.as_ref().unwrap_or(&error.message));
                let first = first.map_or("", String::as_str);
                bail!("{}: the copied tree does not compile, and no mutant causes the error\n{first}", config.name);
            }
            unviable.extend(culprits);
            copy::write_atomically(&cache_file, &serde_json::to_string_pretty(&keys(sources, &unviable))?)?;
            continue;
        };
        out.progress("");
        return Ok(BuildOutput { programs, unviable: &unviable & selected });
    }
    bail!("{}: the build still fails after {MAX_ROUNDS} rounds", config.name)
}

fn keys<'s>(sources: &'s [Source], unviable: &BTreeSet<u32>) -> Vec<&'s Key> {
    let mutants = sources.iter().flat_map(Source::mutants);
    mutants.filter(|(id, _)| unviable.contains(id)).map(|(_, mutant)| &mutant.key).collect()
}

/// Reads the mutants that failed to compile last time, since they will most likely fail again.
fn read_unviable(file: &Path, sources: &[Source]) -> Result<BTreeSet<u32>> {
    if !file.exists() {
        return Ok(BTreeSet::new());
    }
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let known: BTreeSet<Key> =
        serde_json::from_str(&text).with_context(|| format!("cannot read {}", file.display()))?;
    let mutants = sources.iter().flat_map(Source::mutants);
    Ok(mutants.filter(|(_, mutant)| known.contains(&mutant.key)).map(|(id, _)| id).collect())
}

/// Runs cargo. Returns the executables (`None` if compilation failed) and the compiler's errors.
fn cargo(tree: &Tree, config: &BuildConfig<'_>) -> Result<(Option<Vec<Program>>, Vec<Diagnostic>)> {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(&program);
    command.args(config.arguments).args(["--locked", "--message-format", "json"]);
    command.current_dir(&tree.folder).env("CARGO_TARGET_DIR", config.folder.join("target")).env_remove("RUSTFLAGS");
    if let Some(flags) = config.rustflags {
        command.env("RUSTFLAGS", flags);
    }
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot start {}", Path::new(&program).display()))?;
    let mut programs = Vec::new();
    let mut errors = Vec::new();
    for line in String::from_utf8_lossy(&output.stdout).lines().filter(|line| line.starts_with('{')) {
        match serde_json::from_str(line).context("cannot parse cargo's output")? {
            CargoMessage::CompilerMessage { message } if message.level == "error" => errors.push(message),
            CargoMessage::CompilerArtifact { executable: Some(path), manifest_path, target } => {
                programs.push(Program::from_artifact(tree, path, &manifest_path, target)?);
            }
            _ => {}
        }
    }
    if output.status.success() {
        return Ok((Some(programs), errors));
    }
    if errors.is_empty() {
        bail!("{}: cargo failed: {}", config.name, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok((None, errors))
}

impl Program {
    fn from_artifact(tree: &Tree, path: PathBuf, manifest: &Path, target: Target) -> Result<Self> {
        let package = manifest.parent().and_then(|folder| folder.strip_prefix(&tree.folder).ok());
        let package = package
            .and_then(Path::to_str)
            .with_context(|| format!("{} is outside the copied tree", manifest.display()))?;
        let is_library = target.kind.iter().any(|kind| kind == "lib");
        Ok(Self { path, package: package.to_owned(), target: target.name, is_library })
    }
}

/// Returns the mutants to blame for a compiler error. It tries, in order: mutants whose code the error points at; those
/// of the innermost enclosing site; all mutants of the function, because a mutant can cause a borrow error elsewhere in
/// it.
fn culprits(error: &Diagnostic, pieces: &Pieces) -> BTreeSet<u32> {
    let primary = || error.spans.iter().filter(|span| span.is_primary);
    for spans in [primary().collect::<Vec<_>>(), error.spans.iter().collect()] {
        let found: BTreeSet<u32> = spans.iter().filter_map(|span| mutant_at(span, pieces)).collect();
        if !found.is_empty() {
            return found;
        }
    }
    for span in primary() {
        let file = pieces.get(&span.file_name).map(Vec::as_slice).unwrap_or_default();
        let enclosing =
            file.iter().filter(|piece| piece.site.start <= span.byte_start && span.byte_end <= piece.site.end);
        if let Some(innermost) = enclosing.min_by_key(|piece| piece.site.len()) {
            return file.iter().filter(|piece| piece.site == innermost.site).map(|piece| piece.id).collect();
        }
    }
    primary().flat_map(|span| mutants_in_function(span, pieces)).collect()
}

/// Returns the innermost mutant whose code overlaps `span`. A span that covers a mutant's code and more does not
/// implicate that mutant.
fn mutant_at(span: &Span, pieces: &Pieces) -> Option<u32> {
    let range = span.byte_start..span.byte_end;
    let implicates = |own: &Range<usize>| {
        let overlaps = own.start < range.end && range.start < own.end;
        let covers = range.start <= own.start && own.end <= range.end;
        overlaps && (!covers || *own == range)
    };
    let file = pieces.get(&span.file_name)?;
    file.iter().filter(|piece| implicates(&piece.added)).min_by_key(|piece| piece.added.len()).map(|piece| piece.id)
}

/// Returns all mutants of the function that contains `span`, taken to be the function of the nearest preceding mutant.
fn mutants_in_function(span: &Span, pieces: &Pieces) -> BTreeSet<u32> {
    let Some(file) = pieces.get(&span.file_name) else { return BTreeSet::new() };
    let before = file.iter().filter(|piece| piece.added.start <= span.byte_start).max_by_key(|piece| piece.added.start);
    let Some(nearest) = before.or(file.first()) else { return BTreeSet::new() };
    file.iter().filter(|piece| piece.function == nearest.function).map(|piece| piece.id).collect()
}

#[cfg(test)]
mod tests {
    use super::super::generate::generate;
    use super::*;

    const TEXT: &str = "fn f() -> bool { let a = !(b == c); d(); a }\nfn g() -> impl Sized { e + 1 }";

    fn instrumented_sample() -> (String, Pieces) {
        let sites = generate("a.rs", TEXT).unwrap().sites;
        let instrumented =
            Source { file: "a.rs".into(), text: TEXT.into(), sites, first: 1 }.instrument(&BTreeSet::new());
        (instrumented.text, Pieces::from([("a.rs".into(), instrumented.pieces)]))
    }

    fn blamed(points_at: &[(&str, bool)]) -> Vec<u32> {
        let (text, pieces) = instrumented_sample();
        let spans = points_at.iter().map(|(part, is_primary)| {
            let byte_start = text.find(part).unwrap_or_else(|| panic!("{part} in {text}"));
            Span { file_name: "a.rs".into(), byte_start, byte_end: byte_start + part.len(), is_primary: *is_primary }
        });
        let error =
            Diagnostic { level: "error".into(), message: String::new(), rendered: None, spans: spans.collect() };
        culprits(&error, &pieces).into_iter().collect()
    }

    #[test]
    fn error_blames_the_mutant_it_points_at() {
        let (text, _) = instrumented_sample();
        assert!(text.contains("_ => { (b == c) }") && text.contains("_ => { (b) != (c) }"), "{text}");
        assert_eq!(blamed(&[("return true", true)]), [1]);
        assert_eq!(blamed(&[("(b) != (c)", true)]), [4]);
        assert_eq!(blamed(&[("!=", true)]), [4]);
        assert_eq!(blamed(&[("!((match", true), ("(b) != (c)", false)]), [4], "a secondary span points at the mutant");
        assert_eq!(blamed(&[(" a }", true), ("d()", false)]), [5], "a deleted statement causes an error later");
    }

    #[test]
    fn other_errors_blame_the_innermost_site_or_the_function() {
        assert_eq!(blamed(&[("{ b == c }", true)]), [4]);
        assert_eq!(blamed(&[(" a }", true)]), [1, 2, 3, 4, 5]);
        assert_eq!(blamed(&[("e + 1", true)]), [6, 7]);
    }

    #[test]
    fn unviable_mutants_are_cached_by_key() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("unviable.json");
        let source = |text: &str| {
            vec![Source {
                file: "a.rs".into(),
                text: text.into(),
                sites: generate("a.rs", text).unwrap().sites,
                first: 1,
            }]
        };
        let before = source(TEXT);
        copy::write_atomically(&file, &serde_json::to_string(&keys(&before, &[4, 6].into())).unwrap()).unwrap();
        assert_eq!(read_unviable(&file, &before).unwrap(), [4, 6].into());
        let after = source(&format!("fn new() -> bool {{ true }} {TEXT}"));
        assert_eq!(read_unviable(&file, &after).unwrap(), [5, 7].into());
    }
}
