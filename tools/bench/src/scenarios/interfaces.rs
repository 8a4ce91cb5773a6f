//! Whole jobs on one node, through the Rust SDK, gRPC, events and durable functions: with few and many worker slots, and
//! with small and large payloads. The handlers do no work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Result, ensure};
use campanile_client::{Client, Condition, Job, JobError, SubmitOptions, Worker};
use campanile_model::Json;
use campanile_model::api::JobRequest;
use campanile_proto::v1 as pb;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::task::JoinSet;

use super::BenchOptions;
use super::jobs::{scatter, wait_until_done};
use super::worker::QUEUE;
use crate::cost::Meter;
use crate::grpc::Method;
use crate::report::Row;

const TASK: &str = "job";
const EVENT_TYPE: &str = "shop.order";
const PRODUCERS: usize = 64;
const STEPS: u64 = 10;
const SLOTS: [u32; 2] = [4, 200];
const PAYLOAD_BYTES: [usize; 2] = [100, 20_000];
const GRPC_AHEAD: u32 = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    Rust,
    /// The worker's claims have `confirm`, `ahead` and its completions.
    Grpc,
    /// The worker makes separate calls to claim, to confirm and to complete.
    GrpcSeparate,
    /// Events start the runs of a Rust worker.
    Event,
    /// Durable functions in Rust, whose steps return the payload.
    Step,
}

#[derive(Clone, Copy)]
struct Load {
    slots: u32,
    payload_bytes: usize,
}

fn loads() -> impl Iterator<Item = Load> {
    SLOTS.into_iter().flat_map(|slots| PAYLOAD_BYTES.map(|payload_bytes| Load { slots, payload_bytes }))
}

impl Interface {
    fn row_name(self, load: Load) -> String {
        let name = match self {
            Self::Rust => "rust",
            Self::Grpc => "grpc_ahead",
            Self::GrpcSeparate => "grpc_separate",
            Self::Event => "event",
            Self::Step => "step",
        };
        format!("through_{name}_{}_slots_{}_bytes", load.slots, load.payload_bytes)
    }

    pub fn row_names(self) -> Vec<String> {
        loads().map(|load| self.row_name(load)).collect()
    }

    pub async fn measure(self, options: &BenchOptions) -> Result<Vec<Row>> {
        stream::iter(loads()).then(|load| self.measure_load(options, load)).try_collect().await
    }

    async fn measure_load(self, options: &BenchOptions, load: Load) -> Result<Row> {
        let operations =
            if load.payload_bytes > 1000 { options.size(10_000, 2000) } else { options.size(40_000, 6000) };
        let jobs = if self == Self::Step { operations / STEPS } else { operations };
        let cluster = options.one_node().await?;
        let client = cluster.client()?;
        let address = cluster.endpoints().remove(0);
        let spec = json!({
            "target": {"queue": {"name": QUEUE}},
            "overlap": "allow",
            "triggers": [{"event": {"type": EVENT_TYPE}}],
            "durable": (self == Self::Step).then(|| json!({})),
        });
        client.put_task(TASK, &serde_json::from_value(spec)?, Condition::None).await?;
        let done = Arc::new(AtomicU64::new(0));
        let mut worker = JoinSet::new();
        match self {
            Self::Grpc | Self::GrpcSeparate => worker.spawn(self.work_over_grpc(address.clone(), load, done.clone())),
            Self::Rust | Self::Event | Self::Step => worker.spawn(self.work(client.clone(), load, done.clone())),
        };
        let meter = Meter::read(&cluster).await?;
        let started = Instant::now();
        self.produce(&client, &address, jobs, load).await?;
        wait_until_done(jobs, &mut worker, &done).await?;
        let rate = operations as f64 / started.elapsed().as_secs_f64();
        let row = Row::new(self.row_name(load), rate, if self == Self::Step { "steps/s" } else { "jobs/s" });
        Ok(row.cost(meter.cost(&cluster, operations).await?).detail(format!("{jobs} jobs from {PRODUCERS} producers")))
    }

    async fn produce(self, client: &Client, address: &str, jobs: u64, load: Load) -> Result<()> {
        let payload = &Json::of(&random_text(load.payload_bytes))?;
        let trigger = &Method::connect(address, "/campanile.v1.Tasks/Trigger").await?;
        let submit = |number: u64| async move {
            let key = format!("{:016x}", scatter(number));
            match self {
                Self::Rust | Self::Step => {
                    client
                        .submit_job(TASK, &JobRequest::new(Some(payload.clone())), &SubmitOptions::with_key(key))
                        .await?;
                }
                Self::Event => {
                    let mut event = campanile_model::CloudEvent::new(EVENT_TYPE, "/bench", key);
                    event.data = Some(payload.clone());
                    client.send_event(&event).await?;
                }
                Self::Grpc | Self::GrpcSeparate => {
                    let request = pb::TasksTriggerRequest {
                        name: TASK.into(),
                        payload_json: payload.as_str().into(),
                        idempotency_key: key,
                        ..Default::default()
                    };
                    trigger.clone().ask::<pb::TasksTriggerResponse>(&request).await?;
                }
            }
            Ok(())
        };
        stream::iter((0..jobs).map(Ok)).try_for_each_concurrent(PRODUCERS, submit).await
    }

    async fn work(self, client: Client, load: Load, done: Arc<AtomicU64>) -> Result<()> {
        let handler = move |job: Job| {
            let done = done.clone();
            async move {
                let text: String = job.payload()?;
                for step in (0..STEPS).filter(|_| self == Self::Step) {
                    let body = async |(), _| Ok::<_, JobError>(text.clone());
                    job.steps().run(format!("step-{step}"), (), body).await?;
                }
                done.fetch_add(1, Ordering::Relaxed);
                Ok::<_, JobError>(())
            }
        };
        let builder = Worker::builder(client, "bench").queues([QUEUE]).capacity(load.slots);
        let builder = if self == Self::Step {
            builder.on_durable_task(TASK, &[], handler)
        } else {
            builder.on_task(TASK, handler)
        };
        builder.build()?.run().await;
        Ok(())
    }

    async fn work_over_grpc(self, address: String, load: Load, done: Arc<AtomicU64>) -> Result<()> {
        let connect = async |method| Method::connect(&address, &format!("/campanile.v1.Workers/{method}")).await;
        let mut claim = connect("Claim").await?;
        let mut heartbeat = connect("Heartbeat").await?;
        let mut complete = connect("Complete").await?;
        let worker = || "bench".to_owned();
        let is_combined = self == Self::Grpc;
        let mut completions = Vec::new();
        loop {
            let request = pb::WorkersClaimRequest {
                worker: worker(),
                queues: vec![QUEUE.into()],
                max: load.slots,
                wait: Some(std::time::Duration::from_millis(50).try_into()?),
                confirm: is_combined,
                ahead: if is_combined { GRPC_AHEAD } else { 0 },
                completions: std::mem::take(&mut completions),
                ..Default::default()
            };
            let claimed: pb::WorkersClaimResponse = claim.ask(&request).await?;
            let mut results = claimed.completions;
            if claimed.runs.iter().any(|run| !run.confirmed) {
                let runs = claimed.runs.iter().map(heartbeat_of).collect();
                let request = pb::WorkersHeartbeatRequest { worker: worker(), runs, ..Default::default() };
                heartbeat.ask::<pb::WorkersHeartbeatResponse>(&request).await?;
            }
            completions.extend(claimed.runs.iter().map(success_of));
            if !is_combined && !completions.is_empty() {
                let runs = std::mem::take(&mut completions);
                let request = pb::WorkersCompleteRequest { worker: worker(), runs, ..Default::default() };
                results = complete.ask::<pb::WorkersCompleteResponse>(&request).await?.results;
            }
            ensure!(results.iter().all(|result| result.error.is_none()), "a completion was rejected: {results:?}");
            done.fetch_add(results.len() as u64, Ordering::Relaxed);
        }
    }
}

fn heartbeat_of(run: &pb::ClaimedRun) -> pb::Heartbeat {
    pb::Heartbeat { run: run.run.clone(), fencing_token: run.fencing_token, ..Default::default() }
}

fn success_of(run: &pb::ClaimedRun) -> pb::Completion {
    let result = pb::WorkResult::Succeed.into();
    pb::Completion { run: run.run.clone(), fencing_token: run.fencing_token, result, ..Default::default() }
}

/// Returns text that compression does not make much smaller.
fn random_text(bytes: usize) -> String {
    let mut text: String = (1..=bytes.div_ceil(16) as u64).map(|number| format!("{:016x}", scatter(number))).collect();
    text.truncate(bytes);
    text
}
