//! Regular expressions, in the syntax of RE2. A search takes at most one step for each state and byte, so its cost is
//! known beforehand.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::limits;
use regex_automata::nfa::thompson::{self, pikevm::PikeVM};

/// This many steps of a search cost 1.
const STEPS_PER_COST: u64 = 32;
/// Compiling a pattern costs this much for each state. That also bounds the memory of [`Patterns`].
const COST_PER_STATE: u64 = 16;

pub(super) struct Pattern(PikeVM);

impl Pattern {
    pub fn compile(pattern: &str) -> Result<Self, String> {
        if pattern.len() > limits::EXPRESSION_BYTES {
            return Err(format!("the pattern is too long: the limit is {} bytes", limits::EXPRESSION_BYTES));
        }
        let config = thompson::Config::new().nfa_size_limit(Some(limits::PATTERN_BYTES));
        PikeVM::builder().thompson(config).build(&with_ascii_classes(pattern)).map(Self).map_err(|error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
            match cause.rsplit_once("error: ") {
                Some((_, why)) => format!("the pattern {pattern:?} is not valid: {why}"),
                None => format!("the pattern {pattern:?} is too costly: use smaller counts and classes"),
            }
        })
    }

    fn states(&self) -> u64 {
        self.0.get_nfa().states().len() as u64
    }

    pub fn cost(&self, text: &str) -> u64 {
        self.states() * (1 + text.len() as u64) * self.0.get_nfa().group_info().all_group_len() as u64 / STEPS_PER_COST
    }

    /// Returns the first match: its first group if the pattern has one, and otherwise all of it.
    pub fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        let mut groups = self.0.create_captures();
        self.0.captures(&mut self.0.create_cache(), text, &mut groups);
        groups
            .is_match()
            .then(|| groups.get_group(groups.group_len().min(2) - 1).map_or("", |span| &text[span.range()]))
    }
}

/// Spells out `\d`, `\w` and `\s`, which RE2 limits to ASCII.
fn with_ascii_classes(pattern: &str) -> String {
    let mut ascii = String::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match (c, if c == '\\' { chars.next() } else { None }) {
            (_, Some(class @ ('d' | 'w' | 's' | 'D' | 'W' | 'S'))) => {
                let name = match class.to_ascii_lowercase() {
                    'd' => "digit",
                    'w' => "word",
                    _ => "space",
                };
                ascii.extend(["[[:", if class.is_ascii_uppercase() { "^" } else { "" }, name, ":]]"]);
            }
            (c, escaped) => ascii.extend([c].into_iter().chain(escaped)),
        }
    }
    ascii
}

/// The patterns that one scope has compiled.
#[derive(Default)]
pub(super) struct Patterns(Mutex<BTreeMap<String, Arc<Pattern>>>);

impl Patterns {
    /// Returns a pattern, and the cost of compiling it if that was needed.
    pub fn get(&self, text: &str) -> (Result<Arc<Pattern>, String>, u64) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pattern) = known.get(text) {
            return (Ok(pattern.clone()), 0);
        }
        match Pattern::compile(text).map(Arc::new) {
            Ok(pattern) => {
                known.insert(text.to_owned(), pattern.clone());
                let cost = pattern.states() * COST_PER_STATE;
                (Ok(pattern), cost)
            }
            Err(error) => (Err(error), limits::PATTERN_BYTES as u64),
        }
    }
}
