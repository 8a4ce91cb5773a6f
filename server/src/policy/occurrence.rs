//! Decides a task's due occurrences: each fires, or is skipped for a reason that the task's policies allow. The
//! scheduler calls this when a timer expires, and the preparer calls it before a definition changes, so that both
//! decide alike.
//!
//! The functions are pure: the time is an argument, and nothing is written.

use campanile_model::{
    CatchUp, CatchUpPolicy, Covered, CoveredRange, Decision, FireItem, LogPosition, Millis, Next, Reason, Restored,
    TaskSpec, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_seam::{knob, sometimes};
use campanile_timer::{Plan, following};

use super::zone_data::{self, Occurrences};

/// The occurrences that a change of a task may skip while a restored cluster is held. The scheduler decides none then,
/// so the change cannot wait for it. They become a single item.
const SKIPS_WHILE_HELD: usize = 1_000_000;

/// Decisions about the occurrences of one task, in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decisions {
    pub lines: Vec<FireItem>,
    /// Whether more occurrences are due than one entry can decide.
    pub more: bool,
}

/// Decides every occurrence of `task` that is due at `now`, up to [`limits::CATCH_UP_PER_ENTRY`]. For a paused task
/// with a fixed period, all are counted at once, without that limit.
pub fn decide(task: &TaskState, spec: &TaskSpec, plan: &Plan, now: Timestamp, restored: Option<Restored>) -> Decisions {
    let mut occurrences = Vec::new();
    let mut all = Occurrences::new(task, plan, now, restored);
    let rearm = all.correction.and_then(|next| rearm_to(task, plan, Some(next))).or_else(|| rearm_item(task, plan));
    let mut next = rearm.as_ref().map_or(task.next, |item| item.next);
    let paused = task.status == TaskStatus::Paused;
    if paused && let (Some(first), Some(period)) = (next, task.period) {
        return Decisions { lines: skip_paused(task, first, period, now).into_iter().collect(), more: false };
    }
    // The occurrences of a paused task become one item, however many there are.
    let limit = match restored {
        Some(Restored { resumed_at: None, .. }) => SKIPS_WHILE_HELD,
        _ if paused => limits::CATCH_UP_PER_ENTRY,
        _ => knob!(CatchUpPerEntry, limits::CATCH_UP_PER_ENTRY),
    };
    while let Some(occurrence) = next.filter(|next| next.due_at <= now) {
        if occurrences.len() == limit {
            break;
        }
        occurrences.push(occurrence);
        next = all.after(occurrence.scheduled_at);
    }
    let mut decisions =
        Decisions { lines: rearm.into_iter().collect(), more: next.is_some_and(|next| next.due_at <= now) };
    sometimes!(CatchUpInParts, decisions.more);
    for (position, occurrence) in occurrences.iter().enumerate() {
        let after = occurrences.get(position + 1).copied().or(next);
        let reason = if paused {
            Some(Reason::Paused)
        } else if all.excludes(occurrence.scheduled_at) {
            Some(Reason::Calendar)
        } else {
            match restored.and_then(|restored| restored.policy_at(occurrence.due_at, task, spec)) {
                Some(CatchUpPolicy::Skip) => Some(Reason::PolicySkip),
                Some(policy) => {
                    skip_reason(&CatchUp { grace: Millis(0), window: Millis(u64::MAX), policy }, occurrence, plan, now)
                }
                None => skip_reason(&spec.catch_up, occurrence, plan, now),
            }
        };
        push(&mut decisions.lines, task, *occurrence, reason, after);
    }
    if let Some(last) = decisions.lines.last_mut().filter(|_| !occurrences.is_empty()) {
        last.offsets = all.offsets(next);
    }
    let revision = plan.calendar_change().unwrap_or_default().revision;
    let mut covered = task.details.covered.clone();
    for item in &mut decisions.lines {
        item.calendars = revision;
        if item.decision == Decision::Fire && revision != LogPosition::default() {
            plan.cover(item.scheduled_at, &mut covered);
            item.covered.clone_from(&covered);
        }
    }
    decisions
}

/// Returns the item that corrects a task's next occurrence, if a change of its calendars has shifted an occurrence to
/// an earlier time or has taken the next one away. Nothing is added before the change.
pub fn rearm_item(task: &TaskState, plan: &Plan) -> Option<FireItem> {
    let change = plan.calendar_change().filter(|_| zone_data::is_stale(task, plan))?;
    let stored = task.next.map(|next| next.scheduled_at).filter(|stored| *stored > change.at)?;
    // Calendars add none of a schedule's own occurrences. One before the stored one has run under other zone data.
    let next = std::iter::successors(plan.next(change.at), |next| plan.next(next.scheduled_at))
        .find(|next| next.scheduled_at >= stored || !plan.is_own(next.scheduled_at));
    if next.is_none_or(|next| next.scheduled_at != stored) { rearm_to(task, plan, next) } else { None }
}

fn rearm_to(task: &TaskState, plan: &Plan, next: Option<Next>) -> Option<FireItem> {
    Some(FireItem {
        task: task.id,
        version: task.version,
        scheduled_at: task.next?.scheduled_at,
        decision: Decision::Rearm,
        next,
        calendars: plan.calendar_change().unwrap_or_default().revision,
        covered: Covered::default(),
        offsets: Vec::new(),
    })
}

/// Skips all due occurrences of a paused fixed-period task in one item. They may span a long time, so they are counted,
/// not enumerated.
fn skip_paused(task: &TaskState, first: Next, period: Millis, now: Timestamp) -> Option<FireItem> {
    if first.due_at > now {
        return None;
    }
    let further = now.since(first.due_at).0 / period.0;
    let later = |instant: Timestamp| instant.saturating_add(Millis(further * period.0));
    let last = Next { scheduled_at: later(first.scheduled_at), due_at: later(first.due_at) };
    let decision = Decision::Lapse { last: last.scheduled_at, count: further + 1, reason: Reason::Paused };
    let scheduled_at = first.scheduled_at;
    let next = following(last, period);
    Some(FireItem {
        task: task.id,
        version: task.version,
        scheduled_at,
        decision,
        next,
        calendars: Default::default(),
        covered: Covered::default(),
        offsets: Vec::new(),
    })
}

/// Returns the last occurrence of `task` that `lines` decide. The task ends with the last of its remaining fires, and
/// later items do nothing, unless `apply` skips one of the fires, which cannot be foreseen here.
pub fn decided_until(task: &TaskState, lines: &[FireItem]) -> Timestamp {
    let mut fires = 0;
    let mut until = Timestamp::MIN;
    for line in lines.iter().filter(|line| line.task == task.id) {
        until = match line.decision {
            Decision::Fire => line.scheduled_at,
            Decision::Lapse { last, .. } => last,
            Decision::Rearm => until,
        };
        fires += u32::from(line.decision == Decision::Fire);
        if task.remaining.is_some_and(|remaining| fires >= remaining) {
            break;
        }
    }
    until
}

/// Returns the last occurrence of a task that is due at `now`, and the number of those that are.
pub fn count_overdue(task: &TaskState, plan: &Plan, now: Timestamp) -> Option<(Timestamp, u64)> {
    let occurrences = std::iter::successors(task.next, |next| plan.next(next.scheduled_at));
    let overdue = occurrences.take_while(|next| next.due_at <= now).take(SKIPS_WHILE_HELD);
    overdue.map(|next| next.scheduled_at).zip(1..).last()
}

/// Returns which occurrences of a task's new schedules have run already. `lines` are decided ahead of the update.
pub fn covered_after_update(task: &TaskState, lines: &[FireItem], old: &TaskSpec, new: &TaskSpec) -> Covered {
    let latest = lines.iter().rfind(|line| line.task == task.id && !line.covered.0.is_empty());
    let earlier = latest.map_or(&task.details.covered, |line| &line.covered);
    let mut covered = Covered::default();
    let last = task.decided_until.max(decided_until(task, lines));
    for (schedule, written) in (0..).zip(&new.schedules) {
        let Some((before, same)) = (0..).zip(&old.schedules).find(|(_, same)| same.base() == written.base()) else {
            continue;
        };
        let may_shift = written.calendars().is_some();
        if may_shift && same.calendars().is_none() {
            covered.0.push(CoveredRange { schedule, first: task.since, last });
        }
        let ranges = earlier.0.iter().filter(|range| range.schedule == before && (may_shift || range.last > last));
        covered.0.extend(ranges.map(|range| CoveredRange { schedule, ..*range }));
    }
    covered
}

/// Returns whether `lines` use up the task's remaining fires.
pub fn uses_up_fires(task: &TaskState, lines: &[FireItem]) -> bool {
    let fires = lines.iter().filter(|line| line.task == task.id && line.decision == Decision::Fire).count();
    task.remaining.is_some_and(|remaining| fires >= remaining as usize)
}

/// Returns why `occurrence` is skipped at `now`, or `None` if it fires.
fn skip_reason(catch_up: &CatchUp, occurrence: &Next, plan: &Plan, now: Timestamp) -> Option<Reason> {
    let overdue = now.since(occurrence.due_at);
    let grace = catch_up.grace;
    if overdue <= grace {
        return None;
    }
    if overdue > catch_up.window {
        return Some(Reason::BeyondWindow);
    }
    match catch_up.policy {
        CatchUpPolicy::FireAll => None,
        CatchUpPolicy::Skip => Some(Reason::PolicySkip),
        CatchUpPolicy::FireOnce => {
            // Of the occurrences past their grace, only the latest fires.
            let next_is_late =
                plan.next_firing(occurrence.scheduled_at).is_some_and(|after| now.since(after.due_at) > grace);
            next_is_late.then_some(Reason::Coalesced)
        }
    }
}

/// Appends a decision. A skip extends the previous item if that is a skip with the same reason.
fn push(lines: &mut Vec<FireItem>, task: &TaskState, occurrence: Next, reason: Option<Reason>, after: Option<Next>) {
    let decision = match reason {
        None => Decision::Fire,
        Some(reason) => {
            if let Some(FireItem { decision: Decision::Lapse { last, count, reason: before }, next, .. }) =
                lines.last_mut()
                && *before == reason
            {
                *last = occurrence.scheduled_at;
                *count += 1;
                *next = after;
                return;
            }
            Decision::Lapse { last: occurrence.scheduled_at, count: 1, reason }
        }
    };
    lines.push(FireItem {
        task: task.id,
        version: task.version,
        scheduled_at: occurrence.scheduled_at,
        decision,
        next: after,
        calendars: Default::default(),
        covered: Covered::default(),
        offsets: Vec::new(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use campanile_model::{
        CalendarRules, HttpTarget, LogPosition, OnFinish, Overlap, Retention, Schedule, Shift, Tally, Target, TaskId,
        ZoneOffsets,
    };
    use campanile_timer::{Anchors, Calendar, Calendars};
    use proptest::prelude::*;

    const CREATED: Timestamp = Timestamp::from_millis(1_000_000_000_000);

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_millis(CREATED.as_millis() + seconds * 1000)
    }

    fn every(period: &str, catch_up: CatchUp) -> (TaskState, TaskSpec, Plan) {
        let target = Target::Http(HttpTarget::new("http://127.0.0.1:9000/"));
        let mut spec = TaskSpec::plain(vec![Schedule::Every(period.parse().unwrap())], target);
        spec.catch_up = catch_up;
        let plan = Plan::compile(&spec, Anchors::new(CREATED, 0)).unwrap();
        let task = TaskState {
            id: TaskId::at(LogPosition::new(7, 0)),
            namespace: "default".into(),
            name: "t".into(),
            status: TaskStatus::Active,
            version: 3,
            created_at: CREATED,
            version_at: CREATED,
            since: CREATED,
            next: plan.first(Timestamp::MIN),
            decided_until: CREATED,
            spread: 0,
            remaining: None,
            triggers: 0,
            failures: 0,
            one_shot: false,
            period: plan.period(),
            overlap: Overlap::Allow,
            pause_on_failure: None,
            retention: Retention::default(),
            grace: spec.catch_up.grace,
            on_finish: OnFinish::Keep,
            live: Vec::new(),
            last_ended: CREATED,
            one_shot_run: None,
            open_line: None,
            lines: 0,
            version_lines: 0,
            tally: Tally::default(),
            folded: Tally::default(),
            route: None,
            flow: Default::default(),
            history: Default::default(),
            events: Default::default(),
            details: Default::default(),
        };
        (task, spec, plan)
    }

    /// Decides in a cluster that was not restored.
    fn decide(task: &TaskState, spec: &TaskSpec, plan: &Plan, now: Timestamp) -> Decisions {
        super::decide(task, spec, plan, now, None)
    }

    #[test]
    fn a_restore_sets_the_policy_for_its_gap_only() {
        let (task, spec, plan) = every("30s", policy(CatchUpPolicy::FireAll));
        let decisions = |catch_up, resumed_at| {
            describe(&super::decide(
                &task,
                &spec,
                &plan,
                at(125),
                Some(Restored { hold: true, catch_up, resumed_at, gap: None }),
            ))
        };
        assert_eq!(decisions(Some(CatchUpPolicy::Skip), Some(at(100))), ["PolicySkip@30..90x3", "F@120"]);
        assert_eq!(decisions(Some(CatchUpPolicy::FireOnce), Some(at(125))), ["Coalesced@30..90x3", "F@120"]);
        assert_eq!(decisions(Some(CatchUpPolicy::FireAll), Some(at(125))), ["F@30", "F@60", "F@90", "F@120"]);
        assert_eq!(decisions(None, Some(at(125))), ["BeyondWindow@30..60x2", "F@90", "F@120"]);
        assert_eq!(decisions(Some(CatchUpPolicy::FireAll), None), ["PolicySkip@30..120x4"], "nothing fires while held");
    }

    fn policy(policy: CatchUpPolicy) -> CatchUp {
        CatchUp { grace: Millis::from_secs(10), window: Millis::from_secs(60), policy }
    }

    /// Formats decisions: `F@10` is a fire, and `BeyondWindow@10..40x4` is a range of skips.
    fn describe(decisions: &Decisions) -> Vec<String> {
        let seconds = |instant: Timestamp| instant.millis_from(CREATED) / 1000;
        decisions
            .lines
            .iter()
            .map(|line| match line.decision {
                Decision::Fire => format!("F@{}", seconds(line.scheduled_at)),
                Decision::Rearm => format!("Rearm@{}", line.next.map_or(-1, |next| seconds(next.scheduled_at))),
                Decision::Lapse { last, count, reason } => {
                    format!("{reason:?}@{}..{}x{count}", seconds(line.scheduled_at), seconds(last))
                }
            })
            .collect()
    }

    #[test]
    fn future_occurrences_are_not_decided() {
        let (task, spec, plan) = every("10s", policy(CatchUpPolicy::FireAll));
        assert_eq!(decide(&task, &spec, &plan, at(9)), Decisions::default());
        assert_eq!(describe(&decide(&task, &spec, &plan, at(10))), ["F@10"]);
    }

    #[test]
    fn each_catch_up_policy_handles_an_outage() {
        // Due at 10, 20, ... 100; now is 100: grace covers 90 and 100, the window begins at 40.
        let decisions = |chosen| {
            let (task, spec, plan) = every("10s", policy(chosen));
            describe(&decide(&task, &spec, &plan, at(100)))
        };
        assert_eq!(
            decisions(CatchUpPolicy::FireAll),
            ["BeyondWindow@10..30x3", "F@40", "F@50", "F@60", "F@70", "F@80", "F@90", "F@100"]
        );
        assert_eq!(
            decisions(CatchUpPolicy::FireOnce),
            ["BeyondWindow@10..30x3", "Coalesced@40..70x4", "F@80", "F@90", "F@100"]
        );
        assert_eq!(decisions(CatchUpPolicy::Skip), ["BeyondWindow@10..30x3", "PolicySkip@40..80x5", "F@90", "F@100"]);
    }

    #[test]
    fn every_occurrence_of_a_paused_task_is_skipped() {
        let (mut task, spec, plan) = every("10s", policy(CatchUpPolicy::FireAll));
        task.status = TaskStatus::Paused;
        assert_eq!(describe(&decide(&task, &spec, &plan, at(35))), ["Paused@10..30x3"]);
        assert_eq!(decide(&task, &spec, &plan, at(9)), Decisions::default());
    }

    #[test]
    fn a_year_of_a_paused_task_is_one_item() {
        let (mut task, spec, plan) = every("100ms", policy(CatchUpPolicy::FireAll));
        task.status = TaskStatus::Paused;
        let year = 365 * 86_400;
        let decisions = decide(&task, &spec, &plan, at(year));
        let [FireItem { decision, next, .. }] = decisions.lines[..] else { panic!("{decisions:?}") };
        let count = 10 * year.unsigned_abs();
        assert_eq!(decision, Decision::Lapse { last: at(year), count, reason: Reason::Paused });
        assert_eq!((next, decisions.more), (plan.next(at(year)), false));
    }

    #[test]
    fn decisions_per_entry_are_bounded() {
        let (task, spec, plan) = every("1s", policy(CatchUpPolicy::FireOnce));
        let decisions = decide(&task, &spec, &plan, at(20_000));
        assert!(decisions.more);
        // All are beyond the catch-up window, so they form one item.
        assert_eq!(describe(&decisions), ["BeyondWindow@1..10000x10000"]);
        assert_eq!(decisions.lines[0].next.map(|next| next.scheduled_at), Some(at(10_001)));
    }

    proptest! {
            /// Every due occurrence is decided exactly once, in order, and each item names the next occurrence.
            #[test]
            fn lines_chain_over_all_that_is_due(
                period in 1u64..100, now in 0i64..2000, chosen in 0usize..3, paused: bool, grace in 1u64..100, window in 0u64..500,
            ) {
                let policy = [CatchUpPolicy::FireAll, CatchUpPolicy::FireOnce, CatchUpPolicy::Skip][chosen];
                let catch_up = CatchUp { grace: Millis::from_secs(grace), window: Millis::from_secs(window), policy };
                let (mut task, spec, plan) = every(&format!("{period}s"), catch_up);
                if paused {
                    task.status = TaskStatus::Paused;
                }
                let decisions = decide(&task, &spec, &plan, at(now));
                let mut expected = task.next;
                for line in &decisions.lines {
                    let first = expected.unwrap();
                    prop_assert_eq!(line.scheduled_at, first.scheduled_at);
                    let (last, count) = match line.decision {
                        Decision::Fire => (line.scheduled_at, 1),
    Decision::Rearm => unreachable!("the task has no calendars"),
                        Decision::Lapse { last, count, .. } => (last, count),
                    };
                    let mut walked = first.scheduled_at;
                    for _ in 1..count {
                        walked = plan.next_after(walked).unwrap();
                    }
                    prop_assert_eq!(walked, last);
                    prop_assert_eq!(line.next, plan.next(last));
                    expected = line.next;
                }
                prop_assert!(!decisions.more);
                prop_assert!(expected.is_some_and(|next| next.due_at > at(now)));
            }
        }

    #[test]
    fn a_task_is_decided_until_the_last_of_its_remaining_fires() {
        let all = CatchUp { policy: CatchUpPolicy::FireAll, ..CatchUp::default() };
        let (mut task, spec, plan) = every("10s", all);
        let lines = decide(&task, &spec, &plan, at(45)).lines;
        assert_eq!(decided_until(&task, &lines), at(40));
        // The occurrences at 30 and 40 stay undecided, so a later definition can still fire them.
        task.remaining = Some(2);
        assert_eq!(decided_until(&task, &lines), at(20));
        assert_eq!(decided_until(&task, &[]), Timestamp::MIN);
    }

    #[test]
    fn more_is_set_only_if_more_are_due() {
        let (task, spec, plan) = every("1s", policy(CatchUpPolicy::FireOnce));
        let limit = limits::CATCH_UP_PER_ENTRY as i64;
        assert!(!decide(&task, &spec, &plan, at(limit)).more);
        assert!(decide(&task, &spec, &plan, at(limit + 1)).more);
    }

    #[test]
    fn only_a_tasks_own_fires_use_up_its_remaining_fires() {
        let all = CatchUp { policy: CatchUpPolicy::FireAll, ..CatchUp::default() };
        let (mut task, spec, plan) = every("10s", all);
        let lines = decide(&task, &spec, &plan, at(45)).lines;
        for (remaining, spent) in [(None, false), (Some(5), false), (Some(4), true), (Some(1), true)] {
            task.remaining = remaining;
            assert_eq!(uses_up_fires(&task, &lines), spent, "{remaining:?}");
        }
        task.id = TaskId(1);
        assert!(!uses_up_fires(&task, &lines), "the fires belong to another task");
        assert_eq!(decided_until(&task, &lines), Timestamp::MIN);
    }

    /// Runs a task for four days, and changes the zone of its first schedule to one with another offset after `hours`.
    /// Its other schedules are in UTC. `had_offsets` says whether the old leader recorded them. Returns its fires, and fails if it skips an occurrence.
    fn fire_across_new_zone_data(
        expressions: &[&str],
        hours: i64,
        new_zone: &str,
        had_offsets: bool,
    ) -> Vec<Timestamp> {
        fire_on_calendars(expressions, &CalendarRules::default(), hours, new_zone, had_offsets)
    }

    /// The same with calendar rules. The calendar `holidays` is written again after each fire.
    fn fire_on_calendars(
        expressions: &[&str],
        rules: &CalendarRules,
        hours: i64,
        new_zone: &str,
        had_offsets: bool,
    ) -> Vec<Timestamp> {
        let holidays = serde_json::from_value(serde_json::json!({ "dates": ["12-25"] })).unwrap();
        let by_name = [("holidays".into(), Calendar::compile(&holidays).unwrap().into())].into();
        let mut calendars = Calendars { by_name, ..Calendars::default() };
        let (mut task, mut spec, _) = every("1s", policy(CatchUpPolicy::Skip));
        let mut plan_in = |zone: &str| {
            let zones = std::iter::once(zone).chain(std::iter::repeat("UTC"));
            let parse = |(it, zone): (&&str, &str)| campanile_timer::parse_expression(it, zone, Default::default());
            let schedules = expressions.iter().zip(zones).map(parse);
            spec.schedules = schedules.map(|schedule| schedule.unwrap().with_calendars(rules.clone())).collect();
            (Plan::compile(&spec, Anchors::new(CREATED, 0)).unwrap(), spec.schedules.clone())
        };
        let old = plan_in("Asia/Dubai");
        let new = plan_in(new_zone);
        task.next = old.0.first(CREATED);
        task.period = None;
        task.details.zone_offsets =
            ZoneOffsets::new(task.next, &zone_data::offsets(&old.0, task.next)).filter(|_| had_offsets);
        let mut fires = Vec::new();
        while let Some(now) = task.next.map(|next| next.due_at).filter(|now| *now < at(4 * 86_400 - 10_800)) {
            let (plan, schedules) = if now < at(hours * 3600) { &old } else { &new };
            calendars.change.at = task.decided_until.max(CREATED).saturating_add(Millis::from_mins(1));
            calendars.change.revision.0 += 1;
            let plan = plan.clone().with_calendars(schedules, &calendars).unwrap().with_covered(&task.details.covered);
            for item in super::decide(&task, &spec, &plan, now, None).lines {
                assert_eq!(Some(item.scheduled_at), task.next.map(|next| next.scheduled_at));
                assert!(matches!(item.decision, Decision::Fire | Decision::Rearm), "{item:?}");
                if item.decision == Decision::Fire {
                    assert!(item.scheduled_at > task.decided_until && item.scheduled_at <= now, "{item:?}");
                    task.decided_until = item.scheduled_at;
                    task.details.zone_offsets =
                        ZoneOffsets::new(item.next, &item.offsets).filter(|_| had_offsets || now >= at(hours * 3600));
                    task.details.covered = item.covered;
                    fires.push(item.scheduled_at);
                }
                task.next = item.next;
            }
        }
        fires
    }

    /// Dubai is at +04:00, and these are an hour behind it, and half an hour and an hour ahead of it.
    const NEW_ZONES: [&str; 3] = ["Asia/Riyadh", "Asia/Kabul", "Asia/Tashkent"];

    fn assert_fires_daily(expressions: &[&str], daily: usize, had_offsets: bool) {
        for new_zone in NEW_ZONES {
            let right = fire_across_new_zone_data(expressions, 0, new_zone, had_offsets);
            for hours in 0..40 {
                let fires = fire_across_new_zone_data(expressions, hours, new_zone, had_offsets);
                let case = format!("{expressions:?} in {new_zone} after {hours} hours, {had_offsets}: {fires:?}");
                assert_eq!(fires.len(), 4 * daily, "{case}");
                assert_eq!(fires[3 * daily..], right[3 * daily..], "{case}");
            }
        }
    }

    #[test]
    fn new_zone_data_neither_repeats_nor_drops_an_occurrence() {
        for (expression, daily) in [("0 9 * * *", 1), ("0 9,10 * * *", 2), ("0 9,10,12 * * *", 3), ("*/20 9 * * *", 3)]
        {
            assert_fires_daily(&[expression], daily, false);
            assert_fires_daily(&[expression], daily, true);
        }
    }

    #[test]
    fn recorded_offsets_show_a_move_inside_a_window_and_between_other_schedules() {
        assert_fires_daily(&["0 9-17 * * *"], 9, true);
        assert_fires_daily(&["*/15 9-11 * * *"], 12, true);
        assert_fires_daily(&["0 9 * * *", "10,50 3-6 * * *"], 9, true);
        assert_fires_daily(&["0 9-12 * * *", "10,50 3-9 * * *"], 18, true);
    }

    #[test]
    fn a_change_of_calendars_hides_no_move() {
        for shift in [None, Some(Shift::Next)] {
            let rules = CalendarRules::new(Vec::new(), vec!["holidays".into()], shift);
            let mixed = ["0 9-12 * * *", "10,50 3-9 * * *"];
            for (expressions, daily) in [(&["0 9 * * *"][..], 1), (&["0 9-12 * * *"], 4), (&mixed, 18)] {
                for (new_zone, hours) in NEW_ZONES.into_iter().flat_map(|zone| (0..30).map(move |hours| (zone, hours)))
                {
                    let fires = fire_on_calendars(expressions, &rules, hours, new_zone, true);
                    assert_eq!(fires.len(), 4 * daily, "{expressions:?} {shift:?} {new_zone} {hours}: {fires:?}");
                }
            }
        }
    }

    #[test]
    fn a_schedule_of_every_hour_goes_on_through_a_move_by_an_hour() {
        let unmoved = fire_across_new_zone_data(&["*/30 * * * *"], 0, "Asia/Dubai", true);
        for new_zone in ["Asia/Riyadh", "Asia/Tashkent"] {
            assert_eq!(fire_across_new_zone_data(&["*/30 * * * *"], 30, new_zone, true), unmoved);
        }
    }

    #[test]
    fn an_occurrence_that_is_later_now_fires_at_its_new_time() {
        let fires = fire_across_new_zone_data(&["0 9 * * *"], 0, "Asia/Riyadh", true);
        assert_eq!(fires[0].to_string(), "2001-09-09T06:00:00.000Z");
    }

    #[test]
    fn an_accepted_repeat_keeps_its_local_time_if_its_offset_is_wrong_now() {
        let (_, mut spec, _) = every("1s", CatchUp::default());
        spec.schedules = vec![Schedule::Repeat("R/2001-09-01T09:00:00+04:00[Asia/Riyadh]/P1D".into())];
        let anchors = Anchors::new(CREATED, 0);
        assert!(Plan::compile(&spec, anchors).unwrap_err().message.contains("is not +04"));
        let first = Plan::compile_existing(&spec, anchors).unwrap().first(CREATED).unwrap();
        assert_eq!(first.scheduled_at.to_string(), "2001-09-09T06:00:00.000Z");
    }
}
