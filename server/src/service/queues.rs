//! Operations on queues, where runs wait for workers.

use campanile_model::api::{Page, QueueView, RunView};
use campanile_model::{
    BACKUP_QUEUE, Code, Command, EXEC_QUEUE, HANDLER_QUEUE, HTTP_QUEUE, PLUGIN_QUEUE, PUBLISH_QUEUE, QueueSettings,
    limits,
};

use super::admission::check_page_size;
use super::dead_letters::{check_queue, to_run_views};
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_queue_name;

impl Service {
    /// Lists a namespace's queues. `with_age` adds since when their oldest runs have waited.
    pub async fn list_queues(
        &self,
        by: &Principal,
        namespace: &str,
        with_age: bool,
        consistency: Consistency,
    ) -> ServiceResult<Page<QueueView>> {
        self.authorize(&op::LIST_QUEUES, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        let items = view.queues(namespace)?.into_iter().map(|(name, row)| QueueView::new(name, &row));
        let mut items: Vec<QueueView> = items.collect();
        if with_age && items.iter().any(|queue| queue.waiting > 0) {
            let owned_namespace = namespace.to_owned();
            let add_ages = move |view: &campanile_store::View| {
                for queue in &mut items {
                    queue.oldest_waiting = view.waiting_since(&owned_namespace, &queue.name)?;
                }
                Ok(items)
            };
            items = self.read(namespace, add_ages).await?;
        }
        Ok(Page { items, next_page_token: None })
    }

    pub async fn get_queue(
        &self,
        by: &Principal,
        namespace: &str,
        queue: &str,
        consistency: Consistency,
    ) -> ServiceResult<QueueView> {
        self.authorize(&op::GET_QUEUE, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        match view.queue(namespace, queue)? {
            Some(row) => Ok(QueueView::new(queue.to_owned(), &row)),
            None => Err(ServiceError::new(Code::QueueNotFound, format!("there is no queue {queue:?}"))),
        }
    }

    /// Lists a queue's waiting and leased runs, oldest first.
    pub async fn list_queued(
        &self,
        by: &Principal,
        namespace: String,
        queue: String,
        max: usize,
        after: Option<Vec<u8>>,
        consistency: Consistency,
    ) -> ServiceResult<Listed<RunView>> {
        self.authorize(&op::LIST_QUEUED, by, Some(&namespace)).await?;
        check_page_size(max)?;
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| {
            check_queue(view, &namespace, &queue)?;
            to_run_views(view, view.runs_in_queue(&namespace, &queue, after, max)?)
        })
        .await
    }

    /// Creates a queue, or replaces its settings. With `keeps_pause`, a paused queue stays paused.
    pub async fn put_queue(
        &self,
        by: &Principal,
        namespace: String,
        queue: String,
        mut settings: QueueSettings,
        keeps_pause: bool,
        set: Option<String>,
    ) -> ServiceResult<QueueView> {
        self.authorize(&op::PUT_QUEUE, by, Some(&namespace)).await?;
        check_queue_settings(&queue, &settings)?;
        set.iter().try_for_each(|set| crate::definition::check_name_in("set", set))?;
        if keeps_pause {
            self.barrier(Consistency::Linearizable).await?;
            settings.paused = self.view().queue(&namespace, &queue)?.is_some_and(|row| row.settings.paused);
        }
        self.write(by, Command::PutQueue { namespace: namespace.clone(), queue: queue.clone(), settings }).await?;
        if let Some(set) = set {
            self.write(by, Command::AddQueueToSet { namespace: namespace.clone(), queue: queue.clone(), set }).await?;
        }
        self.get_queue(&Principal::cluster(), &namespace, &queue, Consistency::Linearizable).await
    }

    pub async fn delete_queue(&self, by: &Principal, namespace: String, queue: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_QUEUE, by, Some(&namespace)).await?;
        self.write(by, Command::DeleteQueue { namespace, queue }).await.map(drop)
    }
}

pub fn check_queue_settings(queue: &str, settings: &QueueSettings) -> ServiceResult<()> {
    // Commands and handlers wait in internal queues, which can be limited and paused like any other.
    let is_internal = [EXEC_QUEUE, HTTP_QUEUE, PUBLISH_QUEUE, BACKUP_QUEUE, PLUGIN_QUEUE].contains(&queue)
        || queue.starts_with(HANDLER_QUEUE);
    check_queue_name("queue", queue.strip_prefix('@').filter(|_| is_internal).unwrap_or(queue))?;
    if queue == HTTP_QUEUE && *settings != (QueueSettings { retention: settings.retention, ..Default::default() }) {
        let message = "webhooks do not wait in a queue: only the retention of their dead letters can be set";
        return Err(ServiceError::field(Code::InvalidField, "queue", message));
    }
    if settings.concurrency == Some(0) {
        let message = "concurrency must be at least 1; to hold a queue back, pause it";
        return Err(ServiceError::field(Code::InvalidField, "concurrency", message));
    }
    let leases = limits::LEASE_MIN..=limits::LEASE_MAX;
    for (field, span) in [("lost_after", settings.lost_after), ("weak_after", settings.weak_after)] {
        if let Some(span) = span.filter(|span| !leases.contains(span)) {
            let message = format!("{span} is not between {} and {}", leases.start(), leases.end());
            return Err(ServiceError::field(Code::LimitExceeded, field, message));
        }
    }
    let lost_after = settings.lost_after();
    if let Some(weak_after) = settings.weak_after.filter(|weak_after| *weak_after >= lost_after) {
        let message = format!("weak_after is {weak_after}, which is not less than lost_after, {lost_after}");
        return Err(ServiceError::field(Code::InvalidField, "weak_after", message));
    }
    let retention_range = limits::DEAD_KEPT_MIN..=limits::DEAD_KEPT_MAX;
    if let Some(span) = settings.retention.filter(|span| !retention_range.contains(span)) {
        let message = format!("{span} is not between {} and {}", retention_range.start(), retention_range.end());
        return Err(ServiceError::field(Code::LimitExceeded, "retention", message));
    }
    Ok(())
}
