//! Checks that the invalid input of a rule seed is refused with its error code.

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("guards");
    for timed in &facts.history.events {
        if let Event::Guard { input, wrong_answer } = &timed.event {
            report.check(wrong_answer.is_none(), timed.t, || {
                format!("{input} was answered with {}", wrong_answer.as_deref().unwrap_or_default())
            });
        }
    }
    report.finish_if_any("a rule seed")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::Event;

    #[test]
    fn invalid_input_must_be_refused() {
        let answered = |wrong_answer| Script::new().event(Event::Guard { input: "a cycle".into(), wrong_answer });
        accepts("guards", answered(None));
        refuses("guards", answered(Some("Done".into())));
    }
}
