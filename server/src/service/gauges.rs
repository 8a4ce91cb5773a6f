//! Reads the queues for their gauges. This happens when metrics are scraped, so it costs nothing otherwise.

use std::cmp::Reverse;

use campanile_model::{HTTP_QUEUE, Timestamp, parse_private_queue};
use campanile_store::{StoreResult, View};

use super::{Service, ServiceResult};
use crate::telemetry::queues::{QueueGauges, WaitingWork};

/// The most queues with their own gauges. A cluster can have more than a metrics collector should store.
const MAX_QUEUES: usize = 1000;
/// Dead letters are counted up to this many for a queue, and less exactly once all queues together have the budget.
const MAX_DEAD_LETTERS: usize = 10_000;
const DEAD_LETTER_BUDGET: usize = 200_000;
const MIN_DEAD_LETTERS: usize = 10;

impl Service {
    /// Returns the gauges of the fullest queues, and of breakers.
    pub async fn waiting_work(&self) -> ServiceResult<WaitingWork> {
        let now = self.clock.now();
        self.read("", move |view| Ok(WaitingWork { queues: fullest_queues(view, now)?, held: held_runs(view)? })).await
    }
}

fn held_runs(view: &View) -> StoreResult<Vec<(String, u64)>> {
    view.namespaces()?.into_keys().map(|namespace| Ok((namespace.clone(), view.count_held_runs(&namespace)?))).collect()
}

fn fullest_queues(view: &View, now: Timestamp) -> StoreResult<Vec<QueueGauges>> {
    // The private queues of workers are short-lived. Failed webhooks have a queue without a row.
    let rows = view.first_queues(usize::MAX)?.into_iter();
    let rows = rows.filter(|(_, queue, _)| parse_private_queue(queue).is_none() && queue != HTTP_QUEUE);
    let webhooks = view.namespaces()?.into_keys().map(|namespace| (namespace, HTTP_QUEUE.to_owned(), 0, 0, 0));
    let mut queues = Vec::new();
    let mut budget = DEAD_LETTER_BUDGET;
    for (namespace, queue, waiting, claimed, demand) in
        webhooks.chain(rows.map(|(namespace, queue, row)| (namespace, queue, row.waiting, row.leased, row.demand())))
    {
        let dead = view.count_dead_letters(&namespace, &queue, budget.clamp(MIN_DEAD_LETTERS, MAX_DEAD_LETTERS))?;
        budget = budget.saturating_sub(dead);
        queues.push(QueueGauges {
            namespace,
            queue,
            waiting,
            claimed,
            demand,
            dead: dead as u64,
            oldest: Default::default(),
        });
    }
    queues.sort_by_key(|queue| Reverse(queue.waiting + queue.claimed + queue.dead));
    queues.truncate(MAX_QUEUES);
    for queue in queues.iter_mut().filter(|queue| queue.waiting > 0) {
        queue.oldest = now.since(view.waiting_since(&queue.namespace, &queue.queue)?.unwrap_or(now));
    }
    Ok(queues)
}
