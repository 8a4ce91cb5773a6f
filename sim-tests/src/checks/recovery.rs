//! Checks the recovery of workflows from outside (P20). It knows no rule of workflows, and only counts at the receiver.
//!
//! Whenever a run of an order's chain has ended, each piece of its work was done as often as it was undone, or once more.
//! It is once more after a success, and not after a failure whose undos have all succeeded. Until a run of the order
//! has ended, an answer that the cluster never accepted may count or not. The books are counted once more
//! at the end, because a client does not see the end of every run.
//!
//! A piece is named for its input, so a result or an undo with the wrong amount counts for another piece. A work id
//! never has two inputs, and a piece that needs an approval has one. A settlement ends a doubt, a run names all
//! that it counts as left, and a retry follows its plan. Doing nothing would keep these rules, so every order must also
//! come to an end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use campanile_model::StepState;
use campanile_model::api::{PlannedStep, StepView};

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
    let exact =
        events().filter_map(|(_, event)| if let OrderEvent::Ended { order, .. } = event { Some(*order) } else { None });
    let exact: BTreeSet<_> = exact.collect();
    // For each order and piece: the least and the most that effects minus undos can be.
    let mut orders: BTreeMap<u64, BTreeMap<&str, (i32, i32)>> = BTreeMap::new();
    let mut approved = BTreeSet::new();
    let mut unjudged = BTreeSet::new();
    let mut last_done: BTreeMap<u64, &[String]> = BTreeMap::new();
    for (t, event) in events() {
        match event {
            OrderEvent::InputChanged { run, first, second } => {
                report.check(false, t, || format!("run {run} sent {second} under the id of {first}"));
            }
            OrderEvent::Settled { run, step, is_in_doubt } => {
                report.check(!is_in_doubt, t, || format!("step {step} of run {run} is still in doubt after `settle`"));
            }
            OrderEvent::Left { run, in_doubt, undo_owed, is_forced, unsettled } => {
                let named_doubts = unsettled.iter().filter(|piece| piece.in_doubt).count();
                let names_undo = unsettled.iter().any(|piece| piece.undo);
                // A forced cancel skips the pass that would find that nothing is left to undo.
                let mut may_be_unnamed = *is_forced;
                // A child's undo waits for the end of a doubt, and the run names only that doubt.
                may_be_unnamed |= unsettled.iter().any(|piece| piece.in_doubt && piece.run != *run);
                let fits = names_undo == *undo_owed || (*undo_owed && may_be_unnamed);
                // After a forced cancel, a child that was still stopping counts as one doubt, whatever it has left.
                let is_counted =
                    if *is_forced { named_doubts == 0 || *in_doubt > 0 } else { named_doubts == *in_doubt as usize };
                report.check(is_counted && fits, t, || {
                    format!("run {run} has in_doubt {in_doubt} and undo_owed {undo_owed}, but names {unsettled:?}")
                });
            }
            OrderEvent::Planned { run, lines, step, kept_items } => {
                report.check(follows_plan(lines, step, *kept_items), t, || {
                    format!("run {run} had the plan {lines:?}, but has {kept_items} kept items and {step:?}")
                });
            }
            OrderEvent::Stuck { run, why } => report.check(false, t, || format!("run {run} is stuck: {why}")),
            OrderEvent::Approved { order, piece } => drop(approved.insert((order, piece))),
            OrderEvent::Excused { order, pieces } => {
                for piece in pieces {
                    let (least, _) = orders.entry(*order).or_default().entry(piece).or_default();
                    *least = i32::min(*least, 0);
                }
            }
            OrderEvent::GivenUp { order, piece } => drop(unjudged.insert((*order, piece.as_str()))),
            OrderEvent::Applied { order, pieces, is_undo, run, needs_approval } => {
                if let Some(piece) = pieces.first().filter(|_| *needs_approval) {
                    report.check(approved.contains(&(order, piece)), t, || {
                        format!("run {run} did {piece} of order {order} without an approval")
                    });
                }
                let change = if *is_undo { -1 } else { 1 };
                let is_certain = confirmed.contains(run) || exact.contains(order);
                for piece in pieces {
                    let (least, most) = orders.entry(*order).or_default().entry(piece).or_default();
                    *least += if is_certain || *is_undo { change } else { 0 };
                    *most += if is_certain || !*is_undo { change } else { 0 };
                }
            }
            OrderEvent::Ended { order, run, done, undone } => {
                last_done.insert(*order, done);
                let pieces = orders.entry(*order).or_default();
                done.iter().for_each(|piece| _ = pieces.entry(piece).or_default());
                // A run that was ended by force promises nothing, and may not name its doubts yet.
                for (piece, (least, most)) in pieces.iter().filter(|_| !done.is_empty() || !undone.is_empty()) {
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
    let end = facts.history.events.last().map_or(0, |timed| timed.t);
    for (order, pieces) in orders {
        for (piece, (least, most)) in pieces.into_iter().filter(|(piece, _)| !unjudged.contains(&(order, *piece))) {
            let is_done = last_done.get(&order).is_some_and(|done| done.iter().any(|other| other == piece));
            report.check(least <= 1 && most >= i32::from(is_done), end, || {
                format!("in the end, {piece} of order {order} is done {least} to {most} times")
            });
        }
    }
    report.finish_if_any("the recovery workload")
}

/// Judges a step that has succeeded or was skipped. A line that gives a reason may depend on what has yet to run, and a
/// late result may make work that was to be sent again.
fn follows_plan(lines: &[PlannedStep], step: &StepView, kept_items: u32) -> bool {
    const LOST: &str = "another step was first";
    let is_certain = |line: &PlannedStep, action: &str| line.action == action && line.why.is_empty();
    let may_keep = |line: &PlannedStep| matches!(line.action.as_str(), "keep" | "resend");
    let items = |line: &PlannedStep| line.items.unwrap_or(0);
    // A child workflow that goes on may find nothing to do.
    let is_child = step.run.is_some() && step.work_id.is_none();
    match lines {
        [] => false,
        // No plan knows which need of `join: first` wins.
        _ if step.why.as_deref() == Some(LOST) || lines.iter().any(|line| line.why == LOST) => true,
        _ if step.state == StepState::Skipped => !lines.iter().any(|line| is_certain(line, "keep")),
        [line] if line.items.is_none() && step.kept => may_keep(line) || is_child,
        [line] if line.items.is_none() => !is_certain(line, "keep") && line.action != "skip",
        _ => {
            let least = lines.iter().filter(|line| is_certain(line, "keep")).map(items).sum();
            let most = lines.iter().filter(|line| !is_certain(line, "run")).map(items).sum();
            (least..=most).contains(&kept_items)
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::RunId;
    use campanile_model::api::UnsettledWork;

    use super::*;
    use crate::checks::testing::{Script, accepts, refuses};

    /// Builds the history of one piece. `+` is an effect and `-` an undo, and `?` an effect whose answer was lost. `S`
    /// is a success, `F` a failure that was undone, and `X` any other end. `a` approves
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
        for marks in ["+S", "+-F+S", "+X-F", "+XS", "?XS", "a!S", "+Xf+S"] {
            accepts("recovery", history(marks));
        }
    }

    #[test]
    fn doubled_lost_and_destroyed_work_is_found() {
        for marks in ["+S+S", "+F", "+-FS", "+S-S", "+-F-X", "?X+S", "?XF", "!aS", "+Xf++S", "XfS", "+S+", "+S-", "++"]
        {
            refuses("recovery", history(marks));
        }
    }

    fn with(event: OrderEvent) -> Script {
        history("+S").event(Event::Order(event))
    }

    #[test]
    fn a_settlement_must_end_its_doubt() {
        let settled = |is_in_doubt| with(OrderEvent::Settled { run: RunId(9), step: "a".into(), is_in_doubt });
        accepts("recovery", settled(false));
        refuses("recovery", settled(true));
    }

    #[test]
    fn a_run_must_name_what_it_counts() {
        let mut undo = UnsettledWork::default();
        undo.undo = true;
        undo.in_doubt = true;
        let left = |in_doubt, undo_owed, is_forced| {
            with(OrderEvent::Left { run: RunId(9), in_doubt, undo_owed, is_forced, unsettled: vec![undo.clone()] })
        };
        accepts("recovery", left(1, true, false));
        refuses("recovery", left(2, true, false));
        accepts("recovery", left(2, true, true));
        refuses("recovery", left(0, true, true));
        refuses("recovery", left(1, false, true));
        let names_nothing = |is_forced| {
            with(OrderEvent::Left { run: RunId(9), in_doubt: 0, undo_owed: true, is_forced, unsettled: Vec::new() })
        };
        accepts("recovery", names_nothing(true));
        refuses("recovery", names_nothing(false));
        let names_doubt_of = |run| {
            let mut doubt = UnsettledWork::default();
            doubt.run = RunId(run);
            doubt.in_doubt = true;
            with(OrderEvent::Left {
                run: RunId(9),
                in_doubt: 1,
                undo_owed: true,
                is_forced: false,
                unsettled: vec![doubt],
            })
        };
        accepts("recovery", names_doubt_of(10));
        refuses("recovery", names_doubt_of(9));
    }

    #[test]
    fn a_retry_must_follow_its_plan() {
        let planned = |action: &str, items, kept_items| {
            let mut line = PlannedStep::default();
            line.action = action.to_owned();
            line.items = items;
            let mut step = Box::new(StepView::new("a", StepState::Succeeded));
            step.kept = kept_items > 0;
            with(OrderEvent::Planned { run: RunId(9), lines: vec![line], step, kept_items })
        };
        accepts("recovery", planned("keep", None, 1));
        accepts("recovery", planned("keep", Some(2), 2));
        refuses("recovery", planned("keep", None, 0));
        refuses("recovery", planned("skip", None, 0));
        refuses("recovery", planned("run", None, 1));
        refuses("recovery", planned("keep", Some(2), 1));
        refuses("recovery", planned("run", Some(2), 1));
    }

    #[test]
    fn an_order_that_cannot_end_is_found() {
        refuses("recovery", with(OrderEvent::Stuck { run: RunId(9), why: "its retry was refused".into() }));
    }

    #[test]
    fn a_second_input_under_one_id_is_found() {
        let changed = OrderEvent::InputChanged { run: RunId(9), first: "900".into(), second: "901".into() };
        refuses("recovery", with(changed));
    }
}
