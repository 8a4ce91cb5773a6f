//! Rewrites a source file to contain all its mutants, each behind a runtime switch, and records where each one is.

use std::collections::BTreeSet;
use std::ops::Range;

use super::generate::{Form, Site};

/// The mutant switch, which is appended to the copy of `campanile-model`. It reads the environment only once, so runs
/// stay deterministic. With `MUTANT` unset or 0 no mutant is active. With `MUTANT` unset, the mutants that a run
/// reaches are logged to the file named by `MUTANTS_REACHED`, if that is set.
pub const SWITCH: &str = r#"
pub mod mutant {
    use std::collections::BTreeSet;
    use std::io::Write;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicU32, Ordering};

    const UNREAD: u32 = u32::MAX;
    const NOTING: u32 = u32::MAX - 1;
    static CHOSEN: AtomicU32 = AtomicU32::new(UNREAD);
    static REACHED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

    #[inline]
    pub fn on(id: u32) -> bool {
        at(id, id) != 0
    }

    /// Returns the active mutant if it is in `first..=last`, else 0.
    #[inline]
    pub fn at(first: u32, last: u32) -> u32 {
        let chosen = CHOSEN.load(Ordering::Relaxed);
        if first <= chosen && chosen <= last {
            return chosen;
        }
        if chosen >= NOTING { begin(first, last) } else { 0 }
    }

    #[cold]
    fn begin(first: u32, last: u32) -> u32 {
        if CHOSEN.load(Ordering::Relaxed) == UNREAD {
            let noting = std::env::var_os("MUTANTS_REACHED").is_some();
            let named = std::env::var("MUTANT").ok().map(|id| id.parse().expect("MUTANT is a number"));
            CHOSEN.store(named.unwrap_or(if noting { NOTING } else { 0 }), Ordering::Relaxed);
            return at(first, last);
        }
        let mut reached = REACHED.lock().unwrap();
        let new: String = (first..=last).filter(|id| reached.insert(*id)).map(|id| format!("{id}\n")).collect();
        if !new.is_empty() {
            let path = std::env::var_os("MUTANTS_REACHED").unwrap();
            let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).unwrap();
            file.write_all(new.as_bytes()).unwrap();
        }
        0
    }
}
"#;

/// The environment variables that the switch reads. They avoid the prefix `CAMPANILE_`, which is for product settings.
pub const MUTANT_VAR: &str = "MUTANT";
pub const REACHED_VAR: &str = "MUTANTS_REACHED";

/// A product source file with its numbered mutants.
pub struct Source {
    pub file: String,
    pub text: String,
    pub sites: Vec<Site>,
    /// The id of the first mutant. The others follow in order.
    pub first: u32,
}

/// The position of a mutant in the instrumented text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub id: u32,
    /// The byte range of the code added for this mutant.
    pub added: Range<usize>,
    /// The byte range of the whole site, including the original code.
    pub site: Range<usize>,
    /// The byte range of the enclosing function in the original text.
    pub function: Range<usize>,
}

pub struct Instrumented {
    pub text: String,
    pub pieces: Vec<Piece>,
}

impl Source {
    /// Returns the file's mutants with their ids.
    pub fn mutants(&self) -> impl Iterator<Item = (u32, &super::generate::Mutant)> {
        (self.first..).zip(self.sites.iter().flat_map(|site| &site.mutants))
    }

    /// Returns the file's text with all mutants inserted, except those in `excluded`.
    pub fn instrument(&self, excluded: &BTreeSet<u32>) -> Instrumented {
        let mut writer = Writer { source: self, excluded, out: String::new(), pieces: Vec::new() };
        let mut id = self.first;
        let numbered: Vec<(u32, &Site)> = self
            .sites
            .iter()
            .map(|site| {
                let first = id;
                id += site.mutants.len() as u32;
                (first, site)
            })
            .collect();
        writer.write(0..self.text.len(), &numbered);
        Instrumented { text: writer.out, pieces: writer.pieces }
    }
}

struct Writer<'s> {
    source: &'s Source,
    excluded: &'s BTreeSet<u32>,
    out: String,
    pieces: Vec<Piece>,
}

impl Writer<'_> {
    /// Copies `part` of the original text to the output, instrumenting the sites in it.
    fn write(&mut self, part: Range<usize>, mut sites: &[(u32, &Site)]) {
        let mut at = part.start;
        while let [(first, site), rest @ ..] = sites {
            let within =
                rest.iter().take_while(|(_, inner)| inner.range.end <= site.range.end && !site.range.is_empty());
            let (inner, after) = rest.split_at(within.count());
            self.out += &self.source.text[at..site.range.start];
            self.write_site(*first, site, inner);
            at = site.range.end;
            sites = after;
        }
        self.out += &self.source.text[at..part.end];
    }

    fn write_site(&mut self, first: u32, site: &Site, inner: &[(u32, &Site)]) {
        let mutants: Vec<(u32, &str)> = (first..)
            .zip(site.mutants.iter().map(|mutant| mutant.replacement.as_str()))
            .filter(|(id, _)| !self.excluded.contains(id))
            .collect();
        if mutants.is_empty() {
            return self.write(site.range.clone(), inner);
        }
        let begin = self.out.len();
        let first_piece = self.pieces.len();
        let add_piece = |writer: &mut Self, id: u32, text: String| {
            let from = writer.out.len();
            writer.out += &text;
            let function = site.function.clone();
            writer.pieces.push(Piece { id, added: from..writer.out.len(), site: 0..0, function });
        };
        let on = |id: u32| format!("::campanile_model::mutant::on({id})");
        match site.form {
            Form::Value => {
                // The original comes first, so that it determines the type and a type error points at the mutant.
                let last = mutants[mutants.len() - 1].0;
                self.out += &format!("(match ::campanile_model::mutant::at({}, {last}) {{ 0 => {{ ", mutants[0].0);
                self.write(site.range.clone(), inner);
                self.out += " }";
                for (id, replacement) in &mutants {
                    let pattern = if *id == last { String::from("_") } else { id.to_string() };
                    add_piece(self, *id, format!(" {pattern} => {{ {replacement} }}"));
                }
                self.out += " })";
            }
            Form::Statement => {
                add_piece(self, mutants[0].0, format!("if !{} ", on(mutants[0].0)));
                self.out += "{ ";
                self.write(site.range.clone(), inner);
                self.out += " }";
                // Include the statement: an error about a value that is missing later points only at it.
                self.pieces[first_piece].added.end = self.out.len();
            }
            Form::Entry => {
                for (id, replacement) in &mutants {
                    add_piece(self, *id, format!(" if {} {{ return {replacement}; }}", on(*id)));
                }
            }
            Form::Arm => add_piece(self, mutants[0].0, format!(" if !{}", on(mutants[0].0))),
            Form::GuardedArm => {
                add_piece(self, mutants[0].0, format!("!{} && ", on(mutants[0].0)));
                self.out += "(";
                self.write(site.range.clone(), inner);
                self.out += ")";
            }
        }
        let end = self.out.len();
        for piece in self.pieces[first_piece..].iter_mut().filter(|piece| piece.site.is_empty()) {
            piece.site = begin..end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::generate::generate;
    use super::*;

    fn source(text: &str) -> Source {
        Source { file: "a.rs".into(), text: text.into(), sites: generate("a.rs", text).unwrap().sites, first: 1 }
    }

    fn instrumented_text(text: &str) -> String {
        source(text).instrument(&BTreeSet::new()).text.replace("::campanile_model::mutant::", "")
    }

    #[test]
    fn mutant_is_inserted_next_to_the_original() {
        assert_eq!(
            instrumented_text("fn f() -> impl Sized { a == b }"),
            "fn f() -> impl Sized { (match at(1, 1) { 0 => { a == b } _ => { (a) != (b) } }) }"
        );
        assert_eq!(
            instrumented_text("fn f() -> bool { a.b(); c }"),
            "fn f() -> bool { if on(1) { return true; } if on(2) { return false; } if !on(3) { a.b(); } c }"
        );
        assert_eq!(
            instrumented_text("fn f() -> impl Sized { match a { A => 1, B if b => 2, _ => 3 } }"),
            "fn f() -> impl Sized { match a { A if !on(1) => 1, \
             B if !on(2) && ((match at(3, 4) { 0 => { b } 3 => { true } _ => { false } })) => 2, _ => 3 } }"
        );
    }

    /// Only one mutant is active at a time, so a replacement needs no nested mutants. That keeps the output short.
    #[test]
    fn nested_mutants_appear_only_in_the_original_branch() {
        assert_eq!(
            instrumented_text("fn f() -> impl Sized { !(a == b) }"),
            "fn f() -> impl Sized { (match at(1, 1) \
             { 0 => { !((match at(2, 2) { 0 => { a == b } _ => { (a) != (b) } })) } _ => { (a == b) } }) }"
        );
    }

    #[test]
    fn excluding_a_mutant_keeps_the_other_ids() {
        let source = source("fn f() -> impl Sized { a + b }");
        assert_eq!(source.mutants().map(|(id, _)| id).collect::<Vec<_>>(), [1, 2]);
        let text = |excluded: &[u32]| source.instrument(&excluded.iter().copied().collect()).text;
        assert!(text(&[1]).contains("at(2, 2)") && text(&[2]).contains("at(1, 1)"));
        assert_eq!(text(&[1, 2]), source.text);
    }

    #[test]
    fn pieces_locate_each_mutant() {
        let source = source("fn f() -> impl Sized { !(a == b) }");
        let instrumented = source.instrument(&BTreeSet::new());
        for piece in &instrumented.pieces {
            assert!(instrumented.text[piece.added.clone()].starts_with(" _ => {"));
            assert!(instrumented.text[piece.site.clone()].contains(&format!("at({0}, {0})", piece.id)));
        }
        // The inner one ends first.
        let [inner, outer] = &instrumented.pieces[..] else { panic!("{:?}", instrumented.pieces) };
        assert!(outer.site.start < inner.site.start && inner.site.end < outer.site.end);
    }

    /// Every instrumented product file parses, and excluding all mutants gives the original text.
    #[test]
    fn instrumented_product_files_parse() {
        let mut count = 0;
        for source in super::super::scope::sources(std::path::Path::new("..")).unwrap() {
            let instrumented = source.instrument(&BTreeSet::new());
            assert!(syn::parse_file(&instrumented.text).is_ok(), "{}", source.file);
            let all: BTreeSet<u32> = source.mutants().map(|(id, _)| id).collect();
            assert_eq!(source.instrument(&all).text, source.text);
            assert_eq!(instrumented.pieces.len(), all.len());
            count += all.len();
        }
        assert!(count > 1000, "{count} mutants");
    }
}
