//! Reads the jobs that the services `Tasks` and `Workflows` submit.

use campanile_model::api::JobRequest;
use campanile_model::{Code, Rejection};
use campanile_proto::v1 as pb;

use super::call::Call;
use super::fields::{optional, read_duration, read_json, read_timestamp};
use crate::service::{Job, JobContext, ServiceError, ServiceResult};
use crate::transport::common::extract::{check_idempotency_key, fingerprint};

pub fn read_context(call: &Call, name: String, ttl: Option<prost_types::Duration>) -> ServiceResult<JobContext> {
    Ok(JobContext {
        task: call.task(name),
        trace: call.trace.clone(),
        key_ttl: read_duration("idempotency_ttl", ttl)?,
        app: None,
    })
}

/// Reads the job of a call that has only one.
pub fn read_single(context: &JobContext, job: pb::Job) -> ServiceResult<Job> {
    let parts = ["trigger", &context.task.namespace, &context.task.name, &job.payload_json];
    Ok(Job { released_fingerprint: fingerprint(&parts.map(str::as_bytes)), request: read_job(job)? })
}

pub fn read_job(job: pb::Job) -> ServiceResult<JobRequest> {
    let mut request = JobRequest::new(read_json("payload_json", &job.payload_json, 1)?);
    let key = optional(job.idempotency_key).map(|key| check_idempotency_key("idempotency_key", key.as_bytes()));
    let priority = job.priority.map(|priority| {
        let message = format!("{priority} is not between -100 and 100");
        i8::try_from(priority).map_err(|_| ServiceError::field(Code::LimitExceeded, "priority", message))
    });
    request.delay = read_duration("delay", job.delay)?;
    request.at = read_timestamp("at", job.at)?;
    request.key = key.transpose()?;
    request.priority = priority.transpose()?;
    request.labels = job.labels;
    Ok(request)
}

/// Makes an error name a job's field as the messages do. The service uses the names of the HTTP API.
pub fn rename_fields(error: impl Into<ServiceError>) -> ServiceError {
    let rejection: Rejection = error.into().0;
    ServiceError(match rejection.field.as_deref() {
        Some("payload") => rejection.with_field("payload_json"),
        Some("Idempotency-TTL") => rejection.with_field("idempotency_ttl"),
        _ => rejection,
    })
}
