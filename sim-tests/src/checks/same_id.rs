//! Checks a restore from outside (P21): a receiver that drops repeated ids does each piece of work exactly once, and
//! gets nothing during the hold.

use std::collections::BTreeMap;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, RestoreEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("same_id");
    let mut ids = BTreeMap::new();
    let mut works = BTreeMap::new();
    let mut is_held = false;
    for timed in &facts.history.events {
        let (t, Event::Restore(event)) = (timed.t, &timed.event) else { continue };
        match event {
            RestoreEvent::Arrived { work, id } => {
                let first_id = *ids.entry(work).or_insert(id);
                let first_work = *works.entry(id).or_insert(work);
                report.check(first_id == id, t, || format!("{work} is done twice, as {first_id} and as {id}"));
                report.check(first_work == work, t, || {
                    format!("{work} is dropped, because {first_work} had its id {id}")
                });
                report.check(!is_held, t, || format!("{work} arrives during the hold"));
            }
            RestoreEvent::Held => is_held = true,
            RestoreEvent::Resumed => is_held = false,
            RestoreEvent::Drained { ordered } => {
                for work in ordered {
                    report.check(ids.contains_key(work), t, || format!("{work} never arrives"));
                }
            }
        }
    }
    report.finish_if_any("the restore workload")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{Script, accepts, refuses};

    /// Builds a history in which `a` and `b` are ordered. `a1` is the arrival of `a` with the id 1, and `[` and `]`
    /// enclose the hold.
    fn history(words: &str) -> Script {
        let events = words.split(' ').map(|word| match word {
            "[" => RestoreEvent::Held,
            "]" => RestoreEvent::Resumed,
            _ => RestoreEvent::Arrived { work: word[..1].into(), id: word[1..].into() },
        });
        let drained = RestoreEvent::Drained { ordered: vec!["a".into(), "b".into()] };
        events.chain([drained]).fold(Script::new(), |script, event| script.event(Event::Restore(event)))
    }

    #[test]
    fn each_piece_of_work_has_one_id_of_its_own() {
        accepts("same_id", history("a1 [ ] a1 b2"));
        for words in ["a1 [ ] a3 b2", "a1 [ ] b1", "a1 [ b2 ]", "a1 [ ]"] {
            refuses("same_id", history(words));
        }
    }
}
