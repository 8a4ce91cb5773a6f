//! The service `Tasks`.

use campanile_model::api::{Change, TaskView, TaskWritten};
use campanile_model::{Code, DeleteTask, Json, PauseTask, PutMode, ResumeTask, TaskStatus, limits};
use campanile_proto::v1::{self as pb, tasks_server::Tasks};
use campanile_store::TaskQuery;
use tonic::{Request, Response};

use super::call::Call;
use super::fields::{Paging, json_text, optional, read_enum, same_variant, started_run, timestamp};
use super::jobs::{read_context, read_job, read_single, rename_fields};
use super::status::{any_forbidden, partial_response};
use super::{Answer, Handlers};
use crate::definition;
use crate::service::{Consistency, PutRequest, ServiceError, check_count};
use crate::transport::common::requests::read_definition;

#[tonic::async_trait]
impl Tasks for Handlers {
    async fn put(&self, request: Request<pb::TasksPutRequest>) -> Answer<pb::TasksPutResponse> {
        let (call, pb::TasksPutRequest { name, definition_json, if_version, .. }) = Call::of(request)?;
        if name.is_empty() {
            return Err(ServiceError::field(Code::InvalidField, "name", "the name must not be empty").into());
        }
        let definition = read_definition(&call.api, definition_json.into()).await?;
        let task = call.task(name);
        let mode = if_version.map_or(PutMode::Upsert, PutMode::UpdateVersion);
        let request = PutRequest { task, definition, mode, idempotency: None, trace: call.trace, rollback_of: None };
        let result = call.api.service.put_task(&call.caller, request).await?;
        Ok(Response::new(pb::TasksPutResponse { task: Some(written(result)) }))
    }

    async fn create(&self, request: Request<pb::TasksCreateRequest>) -> Answer<pb::TasksCreateResponse> {
        let (call, pb::TasksCreateRequest { name, definition_json, idempotency_key, .. }) = Call::of(request)?;
        let idempotency = call.idempotency(&idempotency_key, "create", &[&name, &definition_json])?;
        let definition = read_definition(&call.api, definition_json.into()).await?;
        let name = optional(name).or_else(|| definition.name.clone());
        name.as_deref().map_or(Ok(()), definition::check_name).map_err(ServiceError)?;
        let task = call.task(name.unwrap_or_default());
        let mode = PutMode::Create;
        let request = PutRequest { task, definition, mode, idempotency, trace: call.trace, rollback_of: None };
        let result = call.api.service.put_task(&call.caller, request).await?;
        Ok(Response::new(pb::TasksCreateResponse { task: Some(written(result)) }))
    }

    async fn get(&self, request: Request<pb::TasksGetRequest>) -> Answer<pb::TasksGetResponse> {
        let (call, pb::TasksGetRequest { name, .. }) = Call::of(request)?;
        let view = call.api.service.get_task(&call.caller, &call.task(name), None, Consistency::Linearizable).await?;
        Ok(Response::new(pb::TasksGetResponse { task: Some(task(view)) }))
    }

    async fn list(&self, request: Request<pb::TasksListRequest>) -> Answer<pb::TasksListResponse> {
        let (call, pb::TasksListRequest { prefix, state, labels, page_size, page_token, .. }) = Call::of(request)?;
        check_count("labels", labels.len(), limits::LABELS)?;
        let paging =
            Paging::new(format!("tasks/{}?{prefix:?}{state}{labels:?}", call.namespace), page_size, page_token)?;
        let status = match read_enum("state", state)? {
            pb::TaskState::Unspecified => None,
            pb::TaskState::Active => Some(TaskStatus::Active),
            pb::TaskState::Paused => Some(TaskStatus::Paused),
            pb::TaskState::Finished => Some(TaskStatus::Finished),
            pb::TaskState::Deleted => {
                return Err(ServiceError::field(Code::InvalidField, "state", "deleted tasks are not listed").into());
            }
        };
        let query = TaskQuery {
            namespace: call.namespace,
            exclude_parts: labels.is_empty() && prefix.is_empty(),
            name_prefix: prefix,
            status,
            labels: labels.into_iter().collect(),
            after: paging.after.clone(),
            max: paging.max,
            ..TaskQuery::default()
        };
        let (tasks, next) = call.api.service.list_tasks(&call.caller, query, None, Consistency::Linearizable).await?;
        let tasks = tasks.into_iter().map(task).collect();
        Ok(Response::new(pb::TasksListResponse { tasks, next_page_token: paging.next_token(next) }))
    }

    async fn delete(&self, request: Request<pb::TasksDeleteRequest>) -> Answer<pb::TasksDeleteResponse> {
        let (call, pb::TasksDeleteRequest { name, if_version, cancel_runs, .. }) = Call::of(request)?;
        let delete = DeleteTask { task: call.task(name), if_version, cancel_runs, only_closes: false };
        let result = call.api.service.delete_task(&call.caller, delete).await?;
        Ok(Response::new(pb::TasksDeleteResponse {
            fired: result.fired.unwrap_or_default(),
            live_runs: result.live_runs.iter().map(ToString::to_string).collect(),
            task: Some(written(result)),
        }))
    }

    async fn pause(&self, request: Request<pb::TasksPauseRequest>) -> Answer<pb::TasksPauseResponse> {
        let (call, pb::TasksPauseRequest { name, if_version, .. }) = Call::of(request)?;
        let pause = PauseTask { task: call.task(name), if_version, author: None };
        let result = call.api.service.pause_task(&call.caller, pause).await?;
        Ok(Response::new(pb::TasksPauseResponse { task: Some(written(result)) }))
    }

    async fn resume(&self, request: Request<pb::TasksResumeRequest>) -> Answer<pb::TasksResumeResponse> {
        let (call, pb::TasksResumeRequest { name, if_version, skip, .. }) = Call::of(request)?;
        let resume = ResumeTask { task: call.task(name), if_version, author: None };
        let result = call.api.service.resume_task(&call.caller, resume, skip).await?;
        Ok(Response::new(pb::TasksResumeResponse { task: Some(written(result)) }))
    }

    async fn trigger(&self, request: Request<pb::TasksTriggerRequest>) -> Answer<pb::TasksTriggerResponse> {
        let (call, message) = Call::of(request)?;
        let pb::TasksTriggerRequest { payload_json, idempotency_key, delay, at, priority, labels, .. } = message;
        let context = read_context(&call, message.name, message.idempotency_ttl)?;
        let job = read_single(&context, pb::Job { payload_json, idempotency_key, delay, at, priority, labels })?;
        let triggered = call.api.service.trigger_task(&call.caller, context, job, call.wait(message.wait)?).await;
        let triggered = triggered.map_err(rename_fields)?;
        Ok(Response::new(pb::TasksTriggerResponse {
            run: Some(started_run(&triggered)),
            state: triggered.state.map_or(0, super::runs::state),
            output_json: json_text(triggered.output),
            error: triggered.error.unwrap_or_default(),
        }))
    }

    async fn trigger_batch(
        &self,
        request: Request<pb::TasksTriggerBatchRequest>,
    ) -> Answer<pb::TasksTriggerBatchResponse> {
        let (call, pb::TasksTriggerBatchRequest { name, jobs, idempotency_ttl, .. }) = Call::of(request)?;
        check_count("jobs", jobs.len(), limits::BATCH_TASKS)?;
        let context = read_context(&call, name, idempotency_ttl)?;
        let jobs = jobs.into_iter().map(|job| read_job(job).map_err(|error| error.0)).collect();
        let results = call.api.service.trigger_batch(&call.caller, context, jobs).await.map_err(rename_fields)?;
        let results = results.into_iter().map(|result| pb::JobResult {
            run: result.as_ref().ok().map(started_run),
            error: result.err().map(|rejection| rename_fields(rejection).into()),
        });
        let response = pb::TasksTriggerBatchResponse { results: results.collect() };
        let is_forbidden = any_forbidden(response.results.iter().flat_map(|result| &result.error));
        Ok(partial_response(response, is_forbidden))
    }
}

fn state(status: TaskStatus) -> i32 {
    same_variant!(status, TaskStatus => TaskState: Active | Paused | Finished | Deleted)
}

fn task(view: TaskView) -> pb::Task {
    pb::Task {
        id: view.id.to_string(),
        namespace: view.namespace,
        name: view.name,
        version: view.version,
        state: state(view.state),
        definition_json: json_text(Json::of(&view.spec).ok()),
        created_at: Some(timestamp(view.created_at)),
        updated_at: Some(timestamp(view.updated_at)),
        next_due_at: view.next.map(|next| timestamp(next.due_at)),
        problem: view.problem.unwrap_or_default(),
    }
}

fn written(result: TaskWritten) -> pb::TaskWritten {
    let warnings = result.warnings.into_iter().map(|warning| pb::Warning {
        code: warning.code,
        message: warning.message,
        field: warning.field.unwrap_or_default(),
    });
    pb::TaskWritten {
        id: result.id.to_string(),
        name: result.name,
        version: result.version,
        state: state(result.state),
        change: same_variant!(result.change, Change => Change: Created | Updated | Unchanged | Paused | Resumed | Deleted),
        next_due_at: result.next.map(|next| timestamp(next.due_at)),
        warnings: warnings.collect(),
    }
}
