//! Checks that deleting a namespace succeeds only if it is empty or the delete is forced, and leaves nothing behind.
//!
//! The workload records the responses to a plain and a forced delete, and what it found afterwards. No task or live run
//! may remain, and a new namespace of the same name must not receive the old one's events.

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, NamespaceDeletion};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("namespaces");
    for timed in &facts.history.events {
        let Event::NamespaceDeleted(emptied) = &timed.event else { continue };
        report.count_check();
        for problem in problems(emptied) {
            report.violated(timed.t, problem);
        }
    }
    report.finish_if_any("a namespace other than the default")
}

fn problems(emptied: &NamespaceDeletion) -> Vec<String> {
    let NamespaceDeletion { tasks, unforced: asked, forced, left, leaked_events: told } = emptied;
    let mut problems = Vec::new();
    if *tasks > 0 && asked != "namespace_not_empty" {
        problems
            .push(format!("deleting a namespace with {tasks} tasks returned {asked} instead of namespace_not_empty"));
    }
    if forced != "deleted" && !(*tasks == 0 && asked == "deleted") {
        problems.push(format!("a forced delete of a namespace returned {forced}"));
    }
    if *left != (0, 0) {
        problems.push(format!("a deleted namespace still has {} tasks and {} live runs", left.0, left.1));
    }
    if *told > 0 {
        problems.push(format!(
            "{told} events of a deleted namespace reached subscribers of a new namespace with the same name"
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn non_empty_namespace_needs_force_and_leaves_nothing() {
        let with_leaked_events = |tasks, asked: &str, forced: &str, left, told| {
            let (asked, forced) = (asked.to_owned(), forced.to_owned());
            Script::new().event(Event::NamespaceDeleted(NamespaceDeletion {
                tasks,
                unforced: asked,
                forced,
                left,
                leaked_events: told,
            }))
        };
        let emptied = |tasks, asked, forced, left| with_leaked_events(tasks, asked, forced, left, 0);
        accepts("namespaces", emptied(3, "namespace_not_empty", "deleted", (0, 0)));
        accepts("namespaces", emptied(0, "deleted", "namespace_not_found", (0, 0)));
        refuses("namespaces", emptied(3, "deleted", "namespace_not_found", (0, 0)));
        refuses("namespaces", emptied(3, "namespace_not_empty", "overloaded", (0, 0)));
        refuses("namespaces", emptied(3, "namespace_not_empty", "deleted", (0, 1)));
        refuses("namespaces", with_leaked_events(3, "namespace_not_empty", "deleted", (0, 0), 1));
    }
}
