//! Checks that no queue, window or buffer ever exceeds its declared limit, using the high-water marks that nodes
//! report.

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("bounds");
    for timed in &facts.history.events {
        if let Event::Bound { node, name, most, limit } = &timed.event {
            report.check(most <= limit, timed.t, || format!("{name} of node {node} held {most}, its limit is {limit}"));
        }
    }
    report.finish_if_any("high-water marks of queues and buffers")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    #[test]
    fn exceeded_limit_is_a_violation() {
        accepts("bounds", Script::new().bound("queue", 10, 10));
        refuses("bounds", Script::new().bound("queue", 10, 10).bound("wheel", 11, 10));
    }
}
