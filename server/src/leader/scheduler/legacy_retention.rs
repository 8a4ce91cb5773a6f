//! Ledger retention below feature level 17, where live runs and dead letters count towards a ledger's limit.

use campanile_model::{HTTP_QUEUE, Millis, TaskId, Timestamp, limits};
use campanile_seam::knob;
use campanile_store::{StoreResult, View};

/// Computes which of the task's oldest ledger entries exceed its retention: an instant that they all precede, and their
/// count. Both are needed: a range of skipped occurrences may extend past runs triggered in the meantime, which are
/// kept.
pub(super) fn ledger_excess(view: &View, task: TaskId, now: Timestamp) -> StoreResult<Option<(Timestamp, u32)>> {
    let Some(state) = view.task(task)? else { return Ok(None) };
    let retention = state.retention;
    let max_entries = knob!(LedgerEntries, limits::LEDGER_LINES);
    let beyond_retention = state.lines.saturating_sub(retention.runs.min(max_entries));
    let beyond_limit = state.lines.saturating_sub(max_entries);
    if beyond_retention == 0 {
        return Ok(None);
    }
    let too_old = now.saturating_sub(retention.age);
    // Entries past this limit are left for a later pass.
    let oldest = view.oldest_ledger_rows(task, beyond_retention.min(limits::LEDGER_LINES) as usize)?;
    // The last `retention.runs` runs are kept, however many entries of skipped occurrences lie between them.
    let fired = state.tally.fired.saturating_sub(state.folded.fired + u64::from(state.one_shot_run.is_some()));
    let mut removable_runs = fired.saturating_sub(u64::from(retention.runs));
    // Dead letters of a queue that the task targeted earlier may be counted as removable here. `apply` keeps them.
    let queue = state.route.as_ref().map_or(HTTP_QUEUE, |route| route.queue.as_str());
    let keeps_dead_letters =
        view.queue(&state.namespace, queue)?.is_some_and(|queue| queue.settings.retention.is_some());
    let (mut excess, mut dead_letters): (Option<(Timestamp, u32)>, u32) = (None, 0);
    for entry in oldest {
        let (last, count) = excess.unwrap_or((Timestamp::MIN, 0));
        let is_kept = entry.run.is_some() && removable_runs == 0;
        removable_runs = removable_runs.saturating_sub(u64::from(entry.run.is_some()));
        if !is_kept && entry.run.is_some_and(|run| state.live.contains(&run)) {
            // A live run stays, and later entries are removed. If it ends meanwhile, it may be removed instead of one.
            continue;
        }
        // The age of a backfill's run counts from its fire, not from its occurrence.
        let may_be_backfill = state.history.backfills > 0 && entry.origin != campanile_model::Origin::Schedule;
        let run = entry.run.filter(|_| may_be_backfill).map(|run| view.run(run)).transpose()?.flatten();
        let is_young = run.map_or(entry.last, |run| run.fired_at) >= too_old;
        if count >= beyond_limit && (is_young || is_kept) {
            break;
        }
        if let Some(run) = entry.run.filter(|_| keeps_dead_letters)
            && view.is_retained_dead_letter(&state, run, now)?
        {
            dead_letters += 1;
            // A retained dead letter stays too. Beyond the limit it is counted, and the oldest is removed instead.
            if dead_letters <= limits::DEAD_KEPT {
                continue;
            }
        }
        excess = Some((last.max(entry.last), count + 1));
    }
    Ok(excess.map(|(last, count)| (last.saturating_add(Millis(1)), count)))
}

#[cfg(test)]
mod tests {
    use campanile_model::{
        Command, Decision, FireItem, Level, Next, Outcome, Overlap, PauseTask, QueueSettings, Reason, Reply, Retention,
        Schedule, TaskSpec, TriggerTask,
    };
    use campanile_raft::Lane;

    use super::*;
    use crate::testing::{OneNode, at, named, webhook};

    /// Returns the expected excess: `lines` entries, all at or before second `secs`.
    fn until(secs: i64, lines: u32) -> Option<(Timestamp, u32)> {
        Some((at(secs).saturating_add(Millis(1)), lines))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trim_keeps_the_last_runs_and_recent_entries() {
        let node = OneNode::start_at(Level::V16).await;
        let retention = Retention { runs: 2, age: Millis::from_hours(1) };
        let spec = TaskSpec { retention, ..webhook(Vec::new()) };
        let task = node.put("a", spec.clone()).await;
        let tracked = node.put("b", TaskSpec { overlap: Overlap::Skip, ..spec }).await;
        for secs in [0, 10, 20, 30, 40] {
            node.clock.shift(secs * 1000);
            let (run, tracked_run) = (node.trigger("a").await, node.trigger("b").await);
            node.end(run, Outcome::Succeeded).await;
            if secs != 10 {
                node.end(tracked_run, Outcome::Succeeded).await;
            }
        }
        let view = node.replica.store().view();
        let cases = [(0, None), (1, until(0, 1)), (15, until(10, 2)), (25, until(20, 3)), (999, until(20, 3))];
        for (secs, expected) in cases {
            assert_eq!(ledger_excess(&view, task, at(3600 + secs)).unwrap(), expected, "after an hour and {secs} s");
        }
        assert_eq!(ledger_excess(&view, tracked, at(9999)).unwrap(), until(20, 2), "one of the runs is live");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trimming_a_long_pause_keeps_retained_runs() {
        let node = OneNode::start_at(Level::V16).await;
        let retention = Retention { runs: 1, age: Millis(0) };
        let spec = TaskSpec { retention, ..webhook(vec![Schedule::Every(Millis::from_secs(60))]) };
        let task = node.put("a", spec).await;
        node.write(Command::PauseTask(PauseTask { task: named("a"), if_version: None, author: None })).await;
        for secs in [70, 130] {
            node.clock.shift(secs * 1000);
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
        }
        node.clock.shift(180_000);
        let decision = Decision::Lapse { last: at(180), count: 3, reason: Reason::Paused };
        let next = Some(Next { scheduled_at: at(240), due_at: at(240) });
        let lines = vec![FireItem {
            task,
            version: 1,
            scheduled_at: at(60),
            decision,
            next,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        }];
        assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        let view = node.replica.store().view();
        assert_eq!(ledger_excess(&view, task, at(9999)).unwrap(), until(180, 2), "the pause, and the first run");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trim_keeps_the_last_runs_and_all_later_entries() {
        let node = OneNode::start_at(Level::V16).await;
        let retention = Retention { runs: 1, age: Millis(0) };
        let spec = TaskSpec { retention, ..webhook(vec![Schedule::Every(Millis::from_secs(60))]) };
        let task = node.put("a", spec).await;
        for secs in [10, 20] {
            node.clock.shift(secs * 1000);
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
        }
        node.clock.shift(120_000);
        for (secs, reason) in [(60, Reason::PolicySkip), (120, Reason::BeyondWindow)] {
            let (scheduled_at, decision) = (at(secs), Decision::Lapse { last: at(secs), count: 1, reason });
            let next = Some(Next { scheduled_at: at(secs + 60), due_at: at(secs + 60) });
            let lines = vec![FireItem {
                task,
                version: 1,
                scheduled_at,
                decision,
                next,
                calendars: Default::default(),
                covered: Default::default(),
                offsets: Vec::new(),
            }];
            assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        }
        let excess = || ledger_excess(&node.replica.store().view(), task, at(9999)).unwrap();
        assert_eq!(excess(), until(10, 1), "three entries exceed retention, but the second is a retained run");
        let before = at(11);
        assert_eq!(node.write(Command::TrimLedger { task, before, max_lines: 1 }).await, Reply::Lines { done: 1 });
        assert_eq!(excess(), None);
        node.stop().await;
    }

    /// Creates a task that retains one run, and whose dead letters are retained for 100 seconds.
    async fn put_task_with_dead_letters(node: &OneNode) -> TaskId {
        let retention = Retention { runs: 1, age: Millis(0) };
        let task = node.put("a", TaskSpec { retention, ..webhook(Vec::new()) }).await;
        let settings = QueueSettings { retention: Some(Millis::from_secs(100)), ..QueueSettings::default() };
        node.write(Command::PutQueue { namespace: "default".into(), queue: HTTP_QUEUE.into(), settings }).await;
        task
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trim_keeps_dead_letters_for_their_queues_retention() {
        let node = OneNode::start_at(Level::V16).await;
        let task = put_task_with_dead_letters(&node).await;
        for (secs, outcome) in [(0, Outcome::Failed), (10, Outcome::Succeeded), (20, Outcome::Succeeded)] {
            node.clock.shift(secs * 1000);
            let run = node.trigger("a").await;
            node.end(run, outcome).await;
        }
        let excess = |now| ledger_excess(&node.replica.store().view(), task, at(now)).unwrap();
        assert_eq!((excess(90), excess(110)), (until(10, 1), until(10, 2)));
        let (before, max_lines) = excess(90).unwrap();
        let trimmed = node.write(Command::TrimLedger { task, before, max_lines }).await;
        assert_eq!((trimmed, excess(90)), (Reply::Lines { done: 1 }, None));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dead_letters_kept_per_task_are_bounded() {
        let node = OneNode::start_at(Level::V16).await;
        let task = put_task_with_dead_letters(&node).await;
        let mut excess = Vec::new();
        for number in 1..=limits::DEAD_KEPT + 2 {
            let run = node.trigger("a").await;
            node.end(run, Outcome::Failed).await;
            // The last run is kept in any case.
            if number > limits::DEAD_KEPT {
                excess.push(ledger_excess(&node.replica.store().view(), task, at(50)).unwrap());
            }
        }
        assert_eq!(excess, [None, until(0, 1)]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ledger_limit_applies_to_recent_entries_too() {
        let node = OneNode::start_at(Level::V16).await;
        let retention = Retention { runs: 5, age: Millis::from_hours(1) };
        let task = node.put("a", TaskSpec { retention, ..webhook(Vec::new()) }).await;
        let trigger = Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
        let mut excess = Vec::new();
        for counts in [vec![1000; limits::LEDGER_LINES as usize / 1000], vec![3]] {
            for count in counts {
                node.replica.propose(Lane::Api, vec![trigger.clone(); count]).await.unwrap();
            }
            excess.push(ledger_excess(&node.replica.store().view(), task, at(50)).unwrap());
        }
        assert_eq!(excess, [None, until(0, 3)]);
        node.stop().await;
    }
}
