//! Small graphs that are put together from parts by a seed.

use campanile_model::Level;
use serde_json::{Map, Value, json};

use super::order::Graph;
use super::{call, enumerate, sample, total, with_undo};

/// A chain of steps that begins with `reserve`, which has an undo, and ends with `ship`.
struct Builder {
    steps: Map<String, Value>,
    effects: Vec<(&'static str, bool)>,
    /// The steps that the next one needs.
    last: Vec<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// A step without an undo.
    Note,
    /// An invoice if the card fails. Each may have an undo.
    Fallback {
        card_has_undo: bool,
        invoice_has_undo: bool,
    },
    /// Items whose values change with each list and each payload, while their inputs stay.
    Rows {
        list_has_undo: bool,
    },
    /// A sleep and a poll.
    Check,
    Finally,
}

impl Builder {
    fn add(&mut self, name: &'static str, with: Value, has_undo: bool) -> &mut Value {
        let step = call(&self.last, with);
        self.effects.push((name, has_undo));
        self.last = vec![name];
        self.steps.entry(name).or_insert(if has_undo { with_undo(name, step) } else { step })
    }

    fn add_part(&mut self, part: Part) {
        match part {
            Part::Note => _ = self.add("note", json!({}), false),
            Part::Fallback { card_has_undo, invoice_has_undo } => {
                self.add("card", total(), card_has_undo)["optional"] = json!(true);
                self.add("invoice", total(), invoice_has_undo)["if"] = json!("steps.card.state == 'failed'");
                self.last.push("card");
            }
            Part::Rows { list_has_undo } => {
                self.add("list", json!({}), list_has_undo);
                let rows = "payload.items.map(id, {'id': id, 'list': steps.list.output, 'total': payload.total})";
                self.add("send", json!({"item": "item.id"}), false)["for_each"] = json!({"items": rows, "parallel": 1});
            }
            Part::Check => {
                self.steps.insert("rest".to_owned(), json!({"needs": self.last, "sleep": "1ms"}));
                self.last = vec!["rest"];
                self.add("check", json!({}), false)["repeat"] = json!({"until": "true", "every": "1s", "max": 3});
            }
            Part::Finally => {}
        }
    }
}

fn build(parts: &[Part]) -> Graph {
    let mut builder = Builder { steps: Map::new(), effects: Vec::new(), last: Vec::new() };
    builder.add("reserve", total(), true);
    parts.iter().for_each(|part| builder.add_part(*part));
    builder.add("ship", json!({}), false);
    let mut workflow = json!({"steps": builder.steps});
    if parts.contains(&Part::Finally) {
        workflow["finally"] = json!({"notify": call(&[], json!({}))});
    }
    let spec = serde_json::from_str(&json!({"target": {"workflow": workflow}}).to_string()).unwrap();
    Graph { tasks: vec![("order", spec)], effects: builder.effects }
}

/// Draws two or three different parts.
fn draw(seed: u64) -> Vec<Part> {
    let mut state = seed;
    let mut below = |count: usize| {
        state = xxhash_rust::xxh3::xxh3_64(&state.to_le_bytes());
        (state >> 8) as usize % count
    };
    let fallback = Part::Fallback { card_has_undo: below(2) == 0, invoice_has_undo: below(2) == 0 };
    let mut parts = vec![Part::Note, fallback, Part::Rows { list_has_undo: below(2) == 0 }, Part::Check, Part::Finally];
    (0..2 + below(2)).map(|_| parts.swap_remove(below(parts.len()))).collect()
}

fn check(seeds: std::ops::Range<u64>, histories: u64) {
    for parts in seeds.map(draw) {
        sample(&build(&parts), Level::V18, histories).unwrap_or_else(|problem| panic!("{parts:?}: {problem}"));
    }
}

#[test]
fn books_are_right_in_generated_graphs() {
    check(0..8, 25);
}

#[test]
#[ignore = "takes minutes; `make test-long` runs it"]
fn books_are_right_in_many_generated_graphs() {
    check(8..40, 200);
}

#[test]
fn the_books_show_the_faults_of_level_18() {
    let fallback = Part::Fallback { card_has_undo: false, invoice_has_undo: false };
    let faults = [
        (None, "reserve"),
        (Some(Part::Note), "for note"),
        (Some(fallback), "invoice"),
        (Some(Part::Check), "for check"),
        (Some(Part::Finally), "a success has left"),
    ];
    for (part, expected) in faults {
        let graph = build(part.as_slice());
        let problem = enumerate(&graph, [Level::V18; 2], 2, part.is_none()).unwrap_err();
        let first_line = problem.lines().next().unwrap();
        assert!(first_line.contains(expected) || first_line.contains("for card"), "{part:?}: {problem}");
    }
}
