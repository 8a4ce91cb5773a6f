//! What shares a key: of two orders with one dedup key, one is done for as long as the key is taken, and attempts of one rate
//! key begin apart. Who asks again for what he has got is told of the same run.

use std::collections::BTreeMap;

use campanile_model::{Millis, RunId, RunState, Timestamp};

use super::index::Facts;
use super::report::Report;
use super::tenures::Tenures;
use crate::drive::workshop::{GOOD_FOR, LETTERS_APART};
use crate::history::{Event, Work};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("shared_keys");
    let tenures = Tenures::new(facts);
    let mut by_number: BTreeMap<u64, RunId> = BTreeMap::new();
    for (run, posted) in &tenures.posted {
        for posted in posted {
            let first = *by_number.entry(posted.number).or_insert(*run);
            report.hold(first == *run, posted.t, || format!("letter {} is run {first} and run {run}", posted.number));
        }
    }
    // In the order of the log, which is that in which they were given their times. One that never began has taken none.
    let begun = tenures.posted.iter().filter(|(run, _)| tenures.runs.contains_key(run));
    let asked = begun.filter_map(|(run, posted)| Some((*run, posted.first()?.asked)));
    let letters: Vec<(RunId, u64)> = asked.collect();
    for (place, (run, _)) in letters.iter().enumerate() {
        let Some((_, tenure)) = tenures.runs.get(run).and_then(|by_token| by_token.first_key_value()) else { continue };
        let begun = tenure.first().t;
        for (before, (earlier, asked)) in letters[..place].iter().rev().enumerate().take(4) {
            let apart = (before as u64 + 1) * LETTERS_APART.0 * 1000;
            if !facts.is_calm(*asked, begun) {
                break;
            }
            report.hold(begun + facts.clock_error() + 1000 >= asked + apart, begun, || {
                format!("letter {run} left less than {apart} µs after letter {earlier} was ordered")
            });
        }
    }
    tickets(facts, &mut report);
    seats(facts, &mut report);
    asked_again(facts, &mut report);
    report.finish_if_any("letters")
}

/// Who has a ticket that is good gets no other, and is told so; and one that is not gets another. The log's times decide that, whatever
/// clocks say.
fn tickets(facts: &Facts, report: &mut Report) {
    let (mut stamps, mut seen) = (BTreeMap::new(), Vec::new());
    // The last one of each kind, and until when it was good at least.
    let mut last: BTreeMap<bool, (RunId, Timestamp)> = BTreeMap::new();
    for timed in &facts.history.events {
        let (run, is_extended, asked, deduplicated) = match &timed.event {
            Event::Entry { index, time, .. } => {
                stamps.insert(*index, *time);
                seen.push((timed.t, *time));
                continue;
            }
            Event::Work(Work::Ticket { run, is_extended, asked, deduplicated }) => {
                (*run, *is_extended, *asked, *deduplicated)
            }
            _ => continue,
        };
        let is_shown = last.get(&is_extended).is_some_and(|(before, _)| *before == run);
        report.hold(deduplicated || !is_shown, timed.t, || format!("ticket {run} was sold a second time"));
        let Some(sold) = stamps.get(&run.place().index()).copied() else { continue };
        // What had been applied when somebody asked is older than what came of it.
        let known = seen.partition_point(|(t, _)| *t <= asked);
        let shown = seen[..known].last().map_or(sold, |(_, time)| (*time).max(sold));
        match last.get(&is_extended) {
            Some((before, until)) if *before != run => report.hold(sold >= *until, timed.t, || {
                format!("ticket {run} was sold at {sold}, and ticket {before} was good until {until}")
            }),
            Some(_) if !is_extended => report.hold(shown < sold.saturating_add(GOOD_FOR), timed.t, || {
                format!("ticket {run} was sold at {sold}, and still good at {shown}")
            }),
            _ => {}
        }
        let since = if is_extended { shown } else { sold };
        // No worker takes a ticket, and a run that is missed frees its key.
        let missed = sold.saturating_add(crate::drive::workshop::TICKET_MISSED_AFTER);
        last.insert(is_extended, (run, since.saturating_add(GOOD_FOR).min(missed)));
    }
}

/// Who reserves a seat gives up the one before while that is held for him, and not later; and that one says which took its
/// place. Of the runs that are told the oldest may be missing.
fn seats(facts: &Facts, report: &mut Report) {
    let reserved = facts.history.events.iter().filter_map(|timed| match &timed.event {
        Event::Work(Work::Reserved { run, at, state, replaced_by }) => Some((*run, (*at, *state, *replaced_by))),
        _ => None,
    });
    let reserved: BTreeMap<RunId, (Timestamp, RunState, Option<RunId>)> = reserved.collect();
    let mut later = reserved.iter().skip(1);
    for (run, (at, state, replaced_by)) in &reserved {
        let (successor, next) = later.next().map(|(successor, (next, ..))| (*successor, *next)).unzip();
        let is_wanted = next.is_some_and(|next| next < at.saturating_add(GOOD_FOR));
        report.hold(*replaced_by == successor.filter(|_| is_wanted), facts.history.end(), || {
            format!("seat {run} says that {replaced_by:?} took its place; the next one was {successor:?}")
        });
        report.hold((*state == RunState::Cancelled) == is_wanted, facts.history.end(), || {
            format!("seat {run}, reserved at {at}, is {}; the next one was reserved at {next:?}", state.as_str())
        });
    }
}

/// A request with its key, a run that somebody has begun, and a dead letter that was sent again stand for one run each. Until when, the
/// log's times decide.
fn asked_again(facts: &Facts, report: &mut Report) {
    let mut stamps: BTreeMap<u64, Timestamp> = BTreeMap::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Entry { index, time, .. } => drop(stamps.insert(*index, *time)),
            Event::Work(Work::Again { run, told, lasts_ms }) => {
                let [first, next] = [run, told].map(|run| stamps.get(&run.place().index()).copied());
                let Some((first, next)) = first.zip(next) else { continue };
                let until = first.saturating_add(Millis(*lasts_ms));
                report.hold(run == told || next >= until, timed.t, || {
                    format!("who had run {run} asked for it again and got run {told} at {next}, before {until}")
                });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState::{self, Cancelled, Missed};

    use super::super::testing::*;
    use crate::history::Work;

    const NAME: &str = "shared_keys";

    fn posted(fire: u64, number: u64, asked_ms: u64) -> Work {
        Work::Posted { run: run(fire), number, asked: asked_ms * 1000 }
    }

    #[test]
    fn of_one_number_there_is_one_letter() {
        let first = || Script::new().at(100).work(posted(3, 7, 100));
        accepts(NAME, first().work(posted(3, 7, 200)).work(posted(4, 8, 300)));
        refuses(NAME, first().work(posted(4, 7, 200)));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn a_ticket_is_good_for_a_while() {
        // A first one is sold by entry 3, at 1 s; the last one is asked for then, and is that of this entry.
        let sold = |is_extended, shown_ms: &[u64], last_ms: u64, entry| {
            let ticket = |fire, ms| {
                let deduplicated = fire == 3 && ms > 1000;
                Work::Ticket { run: run(fire), is_extended, asked: ms * 1000, deduplicated }
            };
            let mut script = Script::new().at(1000).entry(3).work(ticket(3, 1000));
            for (place, ms) in shown_ms.iter().enumerate() {
                script = script.at(*ms).entry(4 + place as u64).work(ticket(3, *ms));
            }
            script.at(last_ms).entry(9).work(ticket(entry, last_ms))
        };
        accepts(NAME, sold(false, &[], 6999, 3));
        refuses(NAME, sold(false, &[], 7000, 3));
        accepts(NAME, sold(false, &[4000], 7000, 9));
        refuses(NAME, sold(false, &[4000], 6999, 9));
        refuses(
            NAME,
            sold(false, &[], 3000, 3).but(|work| {
                if let Work::Ticket { deduplicated, .. } = work {
                    *deduplicated = false;
                }
            }),
        );
        // It holds for longer each time.
        accepts(NAME, sold(true, &[4000], 10_000, 9));
        refuses(NAME, sold(true, &[4000], 9999, 9));
    }

    #[test]
    fn a_seat_is_given_up_while_it_is_held_and_not_later() {
        let told = |first: RunState, next_s: i64, last: RunState, replaced_by| {
            let reserved = |fire, at_s, state, replaced_by: Option<u64>| {
                let replaced_by = replaced_by.map(run);
                Work::Reserved { run: run(fire), at: second(at_s), state, replaced_by }
            };
            Script::new().work(reserved(4, next_s, last, None)).work(reserved(3, 1, first, replaced_by))
        };
        let two = |first, next_s: i64, last| told(first, next_s, last, (next_s < 7).then_some(4));
        accepts(NAME, two(Cancelled, 6, Missed));
        refuses(NAME, two(Missed, 6, Missed));
        accepts(NAME, two(Missed, 7, Missed));
        refuses(NAME, two(Cancelled, 7, Missed));
        refuses(NAME, two(Missed, 7, Cancelled));
        refuses(NAME, told(Cancelled, 6, Missed, None));
        refuses(NAME, told(Missed, 7, Missed, Some(4)));
    }

    #[test]
    fn who_asks_again_is_told_of_the_same_run() {
        let told = |told, ms| {
            let script = Script::new().at(1000).entry(3).at(ms).entry(4);
            script.work(Work::Again { run: run(3), told: run(told), lasts_ms: 6000 })
        };
        accepts(NAME, told(3, 2000));
        refuses(NAME, told(4, 6999));
        accepts(NAME, told(4, 7000));
    }

    #[test]
    fn letters_leave_apart() {
        let two = |leaves_ms| {
            let script = Script::new().at(100).work(posted(3, 7, 100)).work(posted(4, 8, 100));
            script.at(110).claimed("x", 3, 20, 1, 100).at(leaves_ms).claimed("x", 4, 21, 1, 100)
        };
        accepts(NAME, two(600));
        refuses(NAME, two(590));
    }
}
