//! Operations that look across a namespace's tasks: its runs, their counts, what is due next, and the cluster's
//! outages.

use std::collections::{BTreeMap, BinaryHeap};

use campanile_model::api::{Forecast, ForecastItem, Outage, RunCounts, RunView};
use campanile_model::{Code, Millis, Next, TaskState, TaskStatus, Timestamp, limits};
use campanile_store::{RunFilter, TaskQuery, View};

use super::admission::check_page_size;
use super::definitions::undecided_after;
use super::runs::summary;
use super::shared_scans::SharedScans;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_count, check_namespace, op};
use crate::definition::plan_cache::PlanCache;

/// Tasks that a forecast reads at a time.
const FORECAST_PAGE: usize = 256;

/// The forecasts in progress, by namespace, labels, span and size. Each reads every task of its namespace.
pub(super) type Forecasts = SharedScans<(String, Vec<(String, String)>, Millis, usize), Forecast>;

impl Service {
    /// Lists a namespace's runs, newest first.
    pub async fn find_runs(
        &self,
        by: &Principal,
        filter: RunFilter,
        consistency: Consistency,
    ) -> ServiceResult<Listed<RunView>> {
        self.authorize(&op::FIND_RUNS, by, Some(&filter.namespace)).await?;
        check_page_size(filter.max)?;
        self.barrier(consistency).await?;
        self.read(&filter.namespace.clone(), move |view| {
            check_run_filter(view, &filter)?;
            let page = view.list_runs(&filter)?;
            let items = page.items.into_iter().map(|(run, task)| summary(view, run, task));
            Ok((items.collect::<ServiceResult<_>>()?, page.next))
        })
        .await
    }

    /// Returns how many runs ended in each minute since `since`, at most for the last day. Quiet minutes are left out.
    pub async fn count_runs(
        &self,
        by: &Principal,
        namespace: String,
        since: Option<Timestamp>,
        consistency: Consistency,
    ) -> ServiceResult<Vec<RunCounts>> {
        self.authorize(&op::COUNT_RUNS, by, Some(&namespace)).await?;
        self.barrier(consistency).await?;
        let since = self.clock.now().saturating_sub(Millis::from_days(1)).max(since.unwrap_or(Timestamp::MIN));
        self.read(&namespace.clone(), move |view| {
            check_namespace(view, &namespace)?;
            Ok(view.run_counts(&namespace, since)?.into_iter().map(RunCounts::from).collect())
        })
        .await
    }

    /// Returns the occurrences that are due within a span from now: the first `max` of them, and their counts.
    pub async fn forecast(
        &self,
        by: &Principal,
        namespace: String,
        labels: Vec<(String, String)>,
        within: Millis,
        max: usize,
        consistency: Consistency,
    ) -> ServiceResult<Forecast> {
        self.authorize(&op::FORECAST, by, Some(&namespace)).await?;
        check_page_size(max)?;
        if within > limits::FORECAST_MAX {
            let message = format!("{within} is more than {}", limits::FORECAST_MAX);
            return Err(ServiceError::field(Code::LimitExceeded, "within", message));
        }
        self.barrier(consistency).await?;
        let query = (namespace.clone(), labels.clone(), within, max);
        let scan = async {
            let plans = self.plans.clone();
            let now = self.clock.now();
            let builder = ForecastBuilder { now, until: now.saturating_add(within), max, ..ForecastBuilder::default() };
            self.read(&namespace.clone(), move |view| builder.build(&plans, view, namespace, labels)).await
        };
        self.forecasts.run(query, scan).await
    }

    /// Lists the cluster's latest outages, newest first.
    pub async fn list_outages(
        &self,
        by: &Principal,
        namespace: &str,
        consistency: Consistency,
    ) -> ServiceResult<Vec<Outage>> {
        self.authorize(&op::LIST_OUTAGES, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        Ok(view.outages()?.0.into_iter().rev().map(Outage::from).collect())
    }
}

pub(super) fn check_run_filter(view: &View, filter: &RunFilter) -> ServiceResult<()> {
    check_count("labels", filter.labels.len().max(filter.run_labels.len()), limits::LABELS)?;
    check_namespace(view, &filter.namespace)
}

#[derive(Default)]
struct ForecastBuilder {
    now: Timestamp,
    until: Timestamp,
    max: usize,
    /// The `max` soonest occurrences so far.
    soonest: BinaryHeap<ForecastItem>,
    minutes: BTreeMap<Timestamp, u64>,
    computed: usize,
}

impl ForecastBuilder {
    fn build(
        mut self,
        plans: &PlanCache,
        view: &View,
        namespace: String,
        labels: Vec<(String, String)>,
    ) -> ServiceResult<Forecast> {
        check_namespace(view, &namespace)?;
        let status = Some(TaskStatus::Active);
        let due_until = Some(self.until.saturating_add(Millis(1)));
        let mut query = TaskQuery {
            namespace,
            labels,
            status,
            due_until,
            exclude_parts: true,
            max: FORECAST_PAGE,
            ..TaskQuery::default()
        };
        let mut tasks = 0;
        loop {
            let page = view.list_tasks(&query)?;
            tasks += page.items.len();
            page.items.iter().try_for_each(|task| self.add_task(plans, view, task))?;
            query.after = page.next;
            if query.after.is_none() || tasks > limits::FORECAST_TASKS || self.is_exhausted() {
                break;
            }
        }
        let mut forecast = Forecast::default();
        forecast.until = self.until;
        forecast.incomplete = query.after.is_some() || self.is_exhausted();
        forecast.total = self.minutes.values().sum();
        forecast.minutes = self.minutes.into_iter().map(Into::into).collect();
        forecast.items = self.soonest.into_sorted_vec();
        Ok(forecast)
    }

    fn is_exhausted(&self) -> bool {
        self.computed >= limits::FORECAST_OCCURRENCES
    }

    fn add_task(&mut self, plans: &PlanCache, view: &View, task: &TaskState) -> ServiceResult<()> {
        if task.one_shot {
            self.add_occurrences(task, task.next.into_iter());
        } else if let Some(period) = task.period {
            self.add_occurrences(
                task,
                std::iter::successors(task.next, |next| campanile_timer::following(*next, period)),
            );
        } else if let Some(Ok(compiled)) = view.spec(task.id, task.version)?.map(|spec| plans.compile(view, task, spec))
        {
            // Compiled without the cache, so that a forecast does not evict the scheduler's plans.
            self.add_occurrences(task, compiled.plan.firings(undecided_after(task, &compiled.plan)));
        }
        Ok(())
    }

    fn add_occurrences(&mut self, task: &TaskState, occurrences: impl Iterator<Item = Next>) {
        let remaining = task.remaining.map_or(usize::MAX, |remaining| remaining as usize);
        for next in occurrences.take(remaining) {
            if next.due_at > self.until || self.is_exhausted() {
                break;
            }
            self.computed += 1;
            // An overdue occurrence counts for the current minute.
            *self.minutes.entry(next.due_at.max(self.now).minute()).or_default() += 1;
            if self.soonest.len() < self.max || self.soonest.peek().is_some_and(|last| next.due_at < last.due_at) {
                self.soonest.push(ForecastItem::new(task.display_name(), next));
            }
            if self.soonest.len() > self.max {
                self.soonest.pop();
            }
        }
    }
}
