//! Checks the recovery of workflows from outside (P20). It knows no rule of workflows, and only counts at the receiver.
//!
//! Whenever a run of an order's chain has ended, each piece of its work was done as often as it was undone, or once more.
//! It is once more after a success, and not after a failure whose undos have all succeeded. Below level 18, an answer
//! that the cluster never accepted may count or not, as the step's unknown outcome says.
//!
//! A piece is named for its input, so a result or an undo with the wrong amount counts for another piece. A work id
//! never has two inputs, and a piece that needs an approval has one. A settlement ends a doubt, and a retry keeps
//! the steps that its plan has named.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, OrderEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("recovery");
    let events = || {
        facts
            .history
            .events
            .iter()
            .filter_map(|timed| if let Event::Order(event) = &timed.event { Some((timed.t, event)) } else { None })
    };
    let confirmed =
        events().filter_map(|(_, event)| if let OrderEvent::Confirmed { run } = event { Some(*run) } else { None });
    let confirmed: BTreeSet<_> = confirmed.collect();
    let exact = events().filter_map(|(_, event)| {
        if let OrderEvent::Ended { order, is_exact: true, .. } = event { Some(*order) } else { None }
    });
    let exact: BTreeSet<_> = exact.collect();
    // For each order and piece: the least and the most that effects minus undos can be.
    let mut orders: BTreeMap<u64, BTreeMap<&str, (i32, i32)>> = BTreeMap::new();
    let mut approved = BTreeSet::new();
    for (t, event) in events() {
        match event {
            OrderEvent::InputChanged { run, first, second } => {
                report.check(false, t, || format!("run {run} sent {second} under the id of {first}"));
            }
            OrderEvent::Settled { run, step, is_in_doubt } => {
                report.check(!is_in_doubt, t, || format!("step {step} of run {run} is still in doubt after `settle`"));
            }
            OrderEvent::Planned { run, step, action, is_kept } => {
                report.check(*is_kept == (action == "keep"), t, || {
                    format!("the plan for step {step} of run {run} was `{action}`, but `kept` is {is_kept}")
                });
            }
            OrderEvent::Approved { order, piece } => drop(approved.insert((order, piece))),
            OrderEvent::Excused { order, pieces } => {
                for piece in pieces {
                    let (least, _) = orders.entry(*order).or_default().entry(piece).or_default();
                    *least = i32::min(*least, 0);
                }
            }
            OrderEvent::Applied { order, pieces, is_undo, run, needs_approval } => {
                if let Some(piece) = pieces.first().filter(|_| *needs_approval) {
                    report.check(approved.contains(&(order, piece)), t, || {
                        format!("run {run} did {piece} of order {order} without an approval")
                    });
                }
                let (change, is_certain) =
                    (if *is_undo { -1 } else { 1 }, confirmed.contains(run) || exact.contains(order));
                for piece in pieces {
                    let (least, most) = orders.entry(*order).or_default().entry(piece).or_default();
                    *least += if is_certain || *is_undo { change } else { 0 };
                    *most += if is_certain || !*is_undo { change } else { 0 };
                }
            }
            OrderEvent::Ended { order, run, done, undone, .. } => {
                let pieces = orders.entry(*order).or_default();
                done.iter().for_each(|piece| _ = pieces.entry(piece).or_default());
                for (piece, (least, most)) in pieces {
                    let is_in = |listed: &[String]| listed.iter().any(|other| other == piece);
                    let allowed: RangeInclusive<i32> = i32::from(is_in(done))..=i32::from(!is_in(undone));
                    report.check(*least <= *allowed.end() && *most >= *allowed.start(), t, || {
                        format!(
                            "after run {run}, {piece} of order {order} is done {least} to {most} times, not {allowed:?}"
                        )
                    });
                }
            }
            OrderEvent::Confirmed { .. } | OrderEvent::Finished => {}
            OrderEvent::StepEnded { .. } | OrderEvent::StepRemoved { .. } => {}
        }
    }
    report.finish_if_any("the recovery workload")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunId;

    use super::*;
    use crate::checks::testing::{Script, accepts, refuses};

    /// Builds the history of one piece. `+` is an effect and `-` an undo, and `?` an effect whose answer was lost. `S`
    /// is a success, `F` a failure that was undone, and `X` any other end. `E` is one of a chain with records. `a` approves
    /// the piece, `!` is an effect that needs that, and `f` forces a repeat.
    fn history(marks: &str) -> Script {
        let piece = |is_listed: bool| Vec::from_iter(is_listed.then(|| "charge".to_owned()));
        marks.chars().zip(1..).fold(Script::new(), |script, (mark, run)| {
            let run = RunId(run);
            match mark {
                'a' => return script.event(Event::Order(OrderEvent::Approved { order: 1, piece: "charge".into() })),
                'f' => return script.event(Event::Order(OrderEvent::Excused { order: 1, pieces: piece(true) })),
                _ => {}
            }
            if mark.is_alphabetic() {
                return script.event(Event::Order(OrderEvent::Ended {
                    order: 1,
                    run,
                    done: piece(mark == 'S'),
                    is_exact: mark == 'E',
                    undone: piece(mark == 'F'),
                }));
            }
            let script = script.event(Event::Order(OrderEvent::Applied {
                order: 1,
                pieces: piece(true),
                is_undo: mark == '-',
                needs_approval: mark == '!',
                run,
            }));
            if mark == '?' { script } else { script.event(Event::Order(OrderEvent::Confirmed { run })) }
        })
    }

    #[test]
    fn work_that_is_done_once_passes() {
        for marks in ["+S", "+-F+S", "+X-F", "?F+S", "+XS", "?ES", "a!S", "+Xf+S"] {
            accepts("recovery", history(marks));
        }
    }

    #[test]
    fn doubled_lost_and_destroyed_work_is_found() {
        for marks in ["+S+S", "+F", "+-FS", "+S-S", "+-F-X", "?E+S", "?EF", "!aS", "+Xf++S", "XfS"] {
            refuses("recovery", history(marks));
        }
    }

    #[test]
    fn settlements_and_plans_must_come_true() {
        let with = |event| history("+S").event(Event::Order(event));
        let settled = |is_in_doubt| with(OrderEvent::Settled { run: RunId(9), step: "a".into(), is_in_doubt });
        accepts("recovery", settled(false));
        refuses("recovery", settled(true));
        let planned = |action: &str, is_kept| {
            with(OrderEvent::Planned { run: RunId(9), step: "a".into(), action: action.into(), is_kept })
        };
        accepts("recovery", planned("keep", true));
        refuses("recovery", planned("keep", false));
        refuses("recovery", planned("run", true));
    }

    #[test]
    fn a_second_input_under_one_id_is_found() {
        let changed = OrderEvent::InputChanged { run: RunId(9), first: "900".into(), second: "901".into() };
        refuses("recovery", history("+S").event(Event::Order(changed)));
    }
}
