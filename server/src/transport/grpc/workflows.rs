//! The service `Workflows`.

use campanile_model::StepState;
use campanile_model::api::{SignalRequest, StepView};
use campanile_proto::v1::{self as pb, workflows_server::Workflows};
use tonic::{Request, Response};

use super::call::Call;
use super::fields::{Paging, json_text, optional, read_json, rename_field, same_variant, started_run, text, timestamp};
use super::jobs::{read_context, read_single, rename_fields};
use super::{Answer, Handlers};
use crate::service::{Consistency, StepQuery};
use crate::transport::common::requests::parse_run;

#[tonic::async_trait]
impl Workflows for Handlers {
    async fn start(&self, request: Request<pb::WorkflowsStartRequest>) -> Answer<pb::WorkflowsStartResponse> {
        let (call, pb::WorkflowsStartRequest { name, payload_json, idempotency_key, .. }) = Call::of(request)?;
        let context = read_context(&call, name, None)?;
        let job = read_single(&context, pb::Job { payload_json, idempotency_key, ..pb::Job::default() })?;
        let started = call.api.service.start_workflow(&call.caller, context, job).await.map_err(rename_fields)?;
        Ok(Response::new(pb::WorkflowsStartResponse { run: Some(started_run(&started)) }))
    }

    async fn list_steps(
        &self,
        request: Request<pb::WorkflowsListStepsRequest>,
    ) -> Answer<pb::WorkflowsListStepsResponse> {
        let (Call { api, caller, namespace, .. }, message) = Call::of(request)?;
        let run = parse_run(&message.run)?;
        let list = format!("steps/{namespace}/{run}?{}", message.step);
        let paging = Paging::new(list, message.page_size, message.page_token)?;
        let query = StepQuery { step: optional(message.step), max: paging.max, after: paging.after.clone() };
        let (steps, next) = api.service.list_steps(&caller, namespace, run, query, Consistency::Linearizable).await?;
        let steps = steps.into_iter().map(step).collect();
        Ok(Response::new(pb::WorkflowsListStepsResponse { steps, next_page_token: paging.next_token(next) }))
    }

    async fn signal(&self, request: Request<pb::WorkflowsSignalRequest>) -> Answer<pb::WorkflowsSignalResponse> {
        let (Call { api, caller, namespace, .. }, message) = Call::of(request)?;
        let run = parse_run(&message.run)?;
        let output = read_json("output_json", &message.output_json, 1)?;
        let mut signal = SignalRequest::new(output);
        signal.key = Some(message.key).filter(|key| !key.is_empty());
        let view = api.service.signal_step(&caller, &namespace, run, message.step, signal).await;
        let view = view.map_err(rename_field("output", "output_json"))?;
        Ok(Response::new(pb::WorkflowsSignalResponse { step: Some(step(view)) }))
    }

    async fn reject(&self, request: Request<pb::WorkflowsRejectRequest>) -> Answer<pb::WorkflowsRejectResponse> {
        let (Call { api, caller, namespace, .. }, message) = Call::of(request)?;
        let view = api
            .service
            .reject_step(&caller, &namespace, parse_run(&message.run)?, message.step, message.reason)
            .await?;
        Ok(Response::new(pb::WorkflowsRejectResponse { step: Some(step(view)) }))
    }
}

fn step(view: StepView) -> pb::Step {
    pb::Step {
        name: view.step,
        item: view.item,
        state: same_variant!(view.state, StepState => StepState:
            Waiting | Running | Succeeded | Failed | Cancelled | Skipped | Blocked),
        why: view.why.unwrap_or_default(),
        run: text(view.run),
        output_json: json_text(view.output),
        started_at: view.started_at.map(timestamp),
        finished_at: view.finished_at.map(timestamp),
        awaits_signal: view.awaits_signal,
        outcome_unknown: view.outcome_unknown,
    }
}
