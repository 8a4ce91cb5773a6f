//! Handlers that look across a namespace's tasks: runs, their counts, the forecast and outages.

use axum::Json;
use axum::extract::State;
use campanile_model::Millis;
use campanile_model::api::{Forecast, Outage, Page, RunCounts, RunView};
use campanile_store::RunFilter;
use serde::Deserialize;

use super::filters::{Labelled, PastTime, RunLabelled, States};
use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Consistency, Principal};
use crate::transport::common::extract::{Params, ReadParams, Segments, page_position, page_size, page_token};

/// How far a forecast looks, unless the request says so.
const FORECAST_WITHIN: Millis = Millis::from_hours(6);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunsParams {
    #[serde(default)]
    state: States,
    task: Option<String>,
    delayed: Option<bool>,
    since: Option<PastTime>,
    until: Option<PastTime>,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// Lists the runs of all tasks, newest first: by when they ended or, while they are live, when they were created.
/// With `run_label`, always by the latter. Steps and parts are left out.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::FIND_RUNS.route, operation_id = op::FIND_RUNS.name, tag = "runs",
    params(("state" = Option<String>, Query, description = "One or more states, separated by commas"),
        ("since" = Option<String>, Query, description = "At or after this time, or within this duration before now"),
        ("until" = Option<String>, Query, description = "Before this time, or more than this duration before now"),
        ("label" = Option<String>, Query, description = "key=value, a label of the run's task. If it is repeated, all must match"),
        ("run_label" = Option<String>, Query, description = "key=value, a label of the run itself. If it is repeated, all must match"),
        ("task" = Option<String>, Query, description = "The name or id of the run's task"),
        ("delayed" = Option<bool>, Query, description = "Only jobs that are not due yet, or only other runs"),
        ("limit" = Option<usize>, Query, description = "Page size, 1 to 1000"),
        ("page_token" = Option<String>, Query, description = "`next_page_token` of the previous page")),
    responses((status = 200, body = Page<RunView>))))]
pub async fn runs(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    RunLabelled(Labelled(params, labels), run_labels): RunLabelled<RunsParams>,
) -> ServiceResult<Json<Page<RunView>>> {
    // The times are no part of a page token, because a client may compute them anew for each page.
    let list = format!("all-runs/{ns}?{:?}{labels:?}", params.state);
    let list = match (&run_labels[..], &params.task, params.delayed) {
        ([], None, None) => list,
        further => format!("{list}{further:?}"),
    };
    let now = api.service.clock.now();
    let filter = RunFilter {
        namespace: ns,
        states: params.state.0,
        since: params.since.map(|since| since.resolve(now)),
        until: params.until.map(|until| until.resolve(now)),
        labels,
        run_labels,
        task: params.task,
        delayed: params.delayed,
        after: page_position(&list, params.page_token.as_deref())?,
        max: page_size(params.limit),
    };
    let (items, next) = api.service.find_runs(&caller, filter, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct CountsParams {
    /// At or after this time, or within this duration before now
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    since: Option<PastTime>,
    #[serde(default)]
    consistency: Consistency,
}

/// Counts the runs that ended in each minute of the last day, oldest first. Minutes in which none ended are left out.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::COUNT_RUNS.route, operation_id = op::COUNT_RUNS.name, tag = "runs",
    params(CountsParams), responses((status = 200, body = Page<RunCounts>))))]
pub async fn counts(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<CountsParams>,
) -> ServiceResult<Json<Page<RunCounts>>> {
    let since = params.since.map(|since| since.resolve(api.service.clock.now()));
    Ok(Json(Page {
        items: api.service.count_runs(&caller, ns, since, params.consistency).await?,
        next_page_token: None,
    }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForecastParams {
    within: Option<Millis>,
    limit: Option<usize>,
    #[serde(default)]
    consistency: Consistency,
}

/// Lists and counts the occurrences of active tasks that are due next.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::FORECAST.route, operation_id = op::FORECAST.name, tag = "tasks",
    params(("within" = Option<String>, Query, description = "How far to look ahead, at most 7d; 6h by default"),
        ("label" = Option<String>, Query, description = "key=value. If it is repeated, all must match"),
        ("limit" = Option<usize>, Query, description = "Occurrences to list, 1 to 1000. All are counted")),
    responses((status = 200, body = Forecast))))]
pub async fn forecast(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Labelled(params, labels): Labelled<ForecastParams>,
) -> ServiceResult<Json<Forecast>> {
    let within = params.within.unwrap_or(FORECAST_WITHIN);
    let max = page_size(params.limit);
    api.service.forecast(&caller, ns, labels, within, max, params.consistency).await.map(Json)
}

/// Lists the latest times in which the cluster decided nothing although a task was due, newest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_OUTAGES.route, operation_id = op::LIST_OUTAGES.name, tag = "tasks",
    responses((status = 200, body = Page<Outage>))))]
pub async fn outages(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<Outage>>> {
    Ok(Json(Page { items: api.service.list_outages(&caller, &ns, params.consistency).await?, next_page_token: None }))
}
