//! Checks the invariants between runs, queues, wait queues and worker leases.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Admission, BlockedOn, QueueStage, QueuedRun, RunId, RunState, Timer, Timestamp, WaitQueue};

use super::{Rows, Violations};
use crate::View;
use crate::dead_letters;
use crate::error::StoreResult;
use crate::schema::{self, QueuePosition, Rank, Subspace};

/// The wait queues and their entries that the live runs imply.
struct ImpliedWaitQueues {
    expected: BTreeMap<Vec<u8>, WaitQueue>,
    entry_keys: BTreeSet<Vec<u8>>,
    /// For each combined wait queue: whether one of its runs represents it in the concurrency or rate wait queue.
    is_represented: BTreeMap<Vec<u8>, bool>,
}

impl View {
    /// Checks that each queue's entries and counts match its runs, that every lease has a timer, and that dead letters
    /// and run blobs belong to existing runs.
    pub(super) fn check_queues(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let mut waiting = BTreeMap::<Vec<u8>, u64>::new();
        let mut leased = BTreeMap::<Vec<u8>, u64>::new();
        let queues = schema::queues(self.read(), &schema::subspace_prefix(Subspace::Queue))?;
        let mut entry_keys = BTreeSet::new();
        let mut by_selector = BTreeMap::<(Vec<u8>, usize), u64>::new();
        for run in rows.live.values() {
            let Some(QueuedRun { route, stage, .. }) = run.work.as_deref() else { continue };
            let queue = schema::queue_key(&route.namespace, &route.queue_name());
            if let QueueStage::Waiting { .. } = stage {
                let selectors = queues.get(&queue).map_or(&[][..], |row| row.selectors());
                let labels = selectors.iter().position(|selector| selector.labels == route.labels);
                violations.require(labels.is_some() || route.labels.is_empty(), || {
                    format!("run {} requires labels for which its queue has no selector", run.id)
                });
                if let Some(index) = labels {
                    *by_selector.entry((queue.clone(), index)).or_default() += 1;
                }
                let labels = labels.map_or(0, |index| index as u16 + 1);
                let position = QueuePosition { rank: Rank::new(route.priority, route.share, labels), run: run.turn() };
                entry_keys.insert(schema::queue_entry_key(&queue, position));
                violations.require(run.state == RunState::Pending, || {
                    format!("run {} is in a queue but is {:?}", run.id, run.state)
                });
                *waiting.entry(queue).or_default() += 1;
            } else if let Some(lease) = run.lease() {
                let queue = schema::queue_key(&route.namespace, &route.queue);
                *leased.entry(queue).or_default() += 1;
                let expiring = self.leases_at(rows, lease.until)?;
                violations.require(expiring.contains(&run.id), || {
                    format!("run {} has no timer for its lease expiry at {}", run.id, lease.until)
                });
            }
        }
        let entries = schema::scan_names(self.read(), &schema::subspace_prefix(Subspace::QueueEntry));
        let actual: BTreeSet<Vec<u8>> = entries.map(|row| Ok(row?.0)).collect::<StoreResult<_>>()?;
        violations.require(actual == entry_keys, || {
            format!("queues have {} entries, which do not match the {} waiting runs", actual.len(), entry_keys.len())
        });
        for (key, queue) in queues {
            for (index, selector) in queue.selectors().iter().enumerate() {
                let actual = by_selector.remove(&(key.clone(), index)).unwrap_or_default();
                violations.require(selector.waiting == actual, || {
                    format!(
                        "a queue counts {} runs for selector {:?}, but has {actual}",
                        selector.waiting, selector.labels
                    )
                });
            }
            let counted = (queue.waiting, queue.leased);
            let actual = (waiting.remove(&key).unwrap_or_default(), leased.remove(&key).unwrap_or_default());
            violations.require(counted == actual, || {
                format!("queue {} counts {counted:?} waiting and leased runs, but has {actual:?}", key.escape_ascii())
            });
        }
        violations.require(waiting.is_empty() && leased.is_empty(), || "runs belong to queues that do not exist");
        self.check_dead_letters_and_blobs(rows, violations)
    }

    fn check_dead_letters_and_blobs(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        for row in schema::scan_names(self.read(), &schema::subspace_prefix(Subspace::DeadLetter)) {
            let (key, _) = row?;
            let run = schema::parse_dead_letter_key(&key).and_then(|id| rows.finished.get(&id));
            let expected = run.and_then(|run| {
                let queue = dead_letters::queue_of(run, self.level())?;
                let task = rows.tasks.get(&run.task)?;
                let queue = schema::queue_key(&task.namespace, queue);
                Some(schema::dead_letter_key(&queue, run.id))
            });
            violations.require(expected == Some(key), || format!("a dead letter row does not match its run {run:?}"));
        }
        for row in self.scan_all(schema::RUNS) {
            let (key, _) = row?;
            let id = key.first_chunk().map(|id| RunId(u64::from_be_bytes(*id))).unwrap_or_default();
            let exists =
                rows.live.contains_key(&id) || rows.finished.contains_key(&id) || rows.delayed.contains_key(&id);
            violations.require(exists, || format!("run {id} no longer exists but still has a blob"));
        }
        Ok(())
    }

    /// Checks that each wait queue's entries, counts and first run match the runs that are blocked on it.
    pub(super) fn check_wait_queues(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let ImpliedWaitQueues { expected, entry_keys, is_represented } = implied_wait_queues(rows, violations);
        let scan = |kind| schema::scan_names(self.read(), &schema::subspace_prefix(kind));
        let mut queues: BTreeMap<Vec<u8>, WaitQueue> = scan(Subspace::WaitQueue)
            .map(|row| row.map_err(crate::StoreError::from).and_then(|(key, row)| Ok((key, schema::decode(&row)?))))
            .collect::<StoreResult<_>>()?;
        for (key, queue) in &mut queues {
            let has_wakeup = queue.bell.take().is_some_and(|wakeup| {
                let token = rows.live.get(&wakeup.run).filter(|run| run.waits_for_wakeup()).map(|run| run.token);
                let timers = rows.timers.get(&Timer::Retry(wakeup.run)).map_or(&[][..], Vec::as_slice);
                token.is_some() && timers.iter().any(|row| (row.key.wake_at, row.token) == (wakeup.at, token))
            });
            let can_advance = is_represented.get(key).copied().unwrap_or(has_wakeup || queue.under_way > 0);
            let is_stuck = queue.waiting > 0 && !can_advance;
            violations.require(!is_stuck, || {
                format!("wait queue {} is stuck: nothing will wake its runs", key.escape_ascii())
            });
        }
        violations
            .require(queues == expected, || format!("wait queues are {queues:?}, but the runs imply {expected:?}"));
        let rows: BTreeSet<Vec<u8>> =
            scan(Subspace::WaitQueueEntry).map(|row| Ok(row?.0)).collect::<StoreResult<_>>()?;
        violations.require(rows == entry_keys, || {
            format!(
                "wait queues have {} entries, which do not match the {} that the runs imply",
                rows.len(),
                entry_keys.len()
            )
        });
        Ok(())
    }

    /// Returns the runs listed in the lease timers at `until`.
    fn leases_at(&self, rows: &Rows, until: Timestamp) -> StoreResult<Vec<RunId>> {
        let keys = rows.timers.values().flatten().map(|row| row.key);
        let keys = keys.filter(|key| key.wake_at == until && matches!(key.timer, Timer::Leases(_)));
        let runs: Vec<Vec<RunId>> = keys.map(|key| self.lease_timer_runs(key)).collect::<StoreResult<_>>()?;
        Ok(runs.concat())
    }
}

fn implied_wait_queues(rows: &Rows, violations: &mut Violations) -> ImpliedWaitQueues {
    let mut expected = BTreeMap::<Vec<u8>, WaitQueue>::new();
    let mut entry_keys = BTreeSet::new();
    let mut is_represented = BTreeMap::<Vec<u8>, bool>::new();
    for run in rows.live.values() {
        let Some(flow) = run.flow.as_deref() else { continue };
        let line_key = |line| schema::subspace_key(Subspace::WaitQueue, &flow.namespace, line);
        let mut fair_line = flow.lines.fair.as_deref().map(line_key);
        let mut burst_line = flow.lines.burst.as_deref().map(line_key);
        let limit = flow.flow.concurrency.as_ref().map(|config| &config.key);
        let concurrency_queue = limit.map(|key| schema::subspace_key(Subspace::WaitQueue, &flow.namespace, key));
        let rate = flow.flow.rate.as_ref().map(|config| &config.key);
        let rate_queue = rate.map(|key| schema::rate_wait_queue_key(&flow.namespace, key));
        let combined_queue = limit.zip(rate).filter(|_| run.blocked_on().is_some());
        let combined_queue = combined_queue.map(|(concurrency_key, rate_key)| {
            schema::combined_wait_queue_key(&flow.namespace, concurrency_key, rate_key)
        });
        let (permit_in, blocked_in) = match flow.gate {
            Admission::InLine { .. } | Admission::Both { lacks: BlockedOn::Place, .. } => (None, concurrency_queue),
            Admission::Slowed { .. } => (concurrency_queue, rate_queue),
            Admission::Both { lacks: BlockedOn::Time | BlockedOn::TimeToKeep, .. } => (None, rate_queue),
            Admission::Both { lacks: BlockedOn::Turn, .. } => (None, None),
            Admission::Through => (concurrency_queue, None),
            Admission::Outside | Admission::Replaced { .. } => (None, None),
            Admission::Behind { .. } => (None, fair_line.take()),
            Admission::Backlogged { .. } => (concurrency_queue, burst_line.take()),
            Admission::Held { .. } => {
                let key = run.breaker().map(|breaker| &breaker.key);
                let queue = key.map(|key| schema::breaker_wait_queue_key(&flow.namespace, key));
                (concurrency_queue.filter(|_| flow.holds_permit()), queue)
            }
        };
        if let Some(key) = &combined_queue {
            *is_represented.entry(key.clone()).or_default() |= blocked_in.is_some();
        }
        let has_queue = permit_in.is_some() || blocked_in.is_some() || combined_queue.is_some();
        violations.require(has_queue || flow.gate == Admission::Outside, || {
            format!("run {} is subject to a limit but is in no wait queue and holds no permit", run.id)
        });
        for key in [permit_in, fair_line, burst_line].into_iter().flatten() {
            expected.entry(key).or_default().under_way += 1;
        }
        for key in blocked_in.into_iter().chain(combined_queue) {
            let queue = expected.entry(key.clone()).or_default();
            queue.waiting += 1;
            let position = (flow.flow.priority, run.turn());
            entry_keys.insert(schema::wait_entry_key(&key, position));
            let is_first = queue
                .first
                .is_none_or(|first| schema::wait_entry_key(&key, position) < schema::wait_entry_key(&key, first));
            if is_first {
                queue.first = Some(position);
            }
        }
    }
    ImpliedWaitQueues { expected, entry_keys, is_represented }
}
