//! The one entry point for requests, whatever their transport.
//!
//! Every operation in [`operations`] is a method of [`Service`] that takes the caller's [`Principal`]. It first checks
//! the caller's permission and rate limits, then validates its input, and then proposes a command or reads the state.
//! It never decides what the log decides.

mod activity;
mod admission;
mod advice;
mod alerts;
mod approvals;
mod auth;
mod backfills;
mod brokers;
mod calendars;
mod calls;
pub(crate) mod claims;
mod cluster;
mod dead_letters;
mod definitions;
mod deletions;
mod dry_run;
mod dumps;
mod erasure;
mod event_matches;
mod events;
mod explain;
mod explain_limits;
mod explain_workflow;
mod field_checks;
mod findings;
mod gauges;
mod history;
mod hooks;
mod inbox;
mod jobs;
mod journals;
mod leases;
mod local_worker;
mod logs;
mod machines;
mod matches;
mod namespaces;
mod new_text;
mod old_queues;
pub mod operations;
mod permit_cycles;
mod plugins;
mod queues;
mod rate_limit;
mod read;
mod references;
mod rejects;
mod resume;
pub(crate) mod retries;
mod room;
mod runs;
mod scan_limiter;
mod schedules;
mod secrets;
mod selections;
mod selectors;
mod shared_scans;
mod staleness;
pub(crate) mod steps;
mod storage;
mod store_steps;
mod stuck;
mod sync;
mod tasks;
mod unsettled;
#[cfg(feature = "grpc")]
pub mod watch;
mod words;
mod worker_logs;
mod workers;
mod workflows;
mod write;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};

use campanile_model::{Code, DEFAULT_NAMESPACE, NodeId, TaskName, TaskState};
use campanile_raft::Replica;
use campanile_seam::{self as seam, Clock, Threads};
use campanile_store::View;

pub use crate::auth::Principal;
use crate::auth::{Auth, SingleSignOn};
use crate::definition::plan_cache::PlanCache;
use crate::delivery::{DispatcherHandle, Targets};
pub use crate::error::{ServiceError, ServiceResult};
use crate::executor::output::Logs;
use crate::run_feed::RunEvents;
use crate::secrets::vault::{Secrets, Vault};
use crate::telemetry::traces::Tracer;
pub use approvals::ApprovalQuery;
use claims::probation::Probation;
use claims::waiters::Waiters;
pub(crate) use cluster::{TIME_AHEAD_TOLERANCE, is_registered, time_ahead};
pub use dead_letters::DeadLetterFilter;
pub use definitions::{BatchItem, BatchMode, PutRequest, batch_too_long};
pub use events::EventQuery;
pub(crate) use field_checks::check_count;
pub use hooks::HookAnswer;
pub use inbox::{CloudEventQuery, EventRange};
pub use jobs::{Job, JobContext};
use leases::Renewals;
pub use leases::rejected_completion;
pub use local_worker::LocalRun;
pub use logs::read_local_output;
pub use matches::MatchQuery;
use operations as op;
pub use queues::check_queue_settings;
use rate_limit::RateLimiter;
pub use read::Consistency;
pub use rejects::RejectQuery;
pub use runs::run_view;
use scan_limiter::ScanLimiter;
pub use selections::RunAction;
pub use steps::StepQuery;
pub use store_steps::refused_steps;
pub use tasks::TaskExtra;

/// The entry point for all operations. Clones share state.
#[derive(Clone)]
pub struct Service(seam::Shared<Inner>);

pub struct Inner {
    pub node: NodeId,
    /// See [`crate::NodeConfig::insecure`].
    insecure: bool,
    pub replica: Replica,
    pub auth: Auth,
    pub single_sign_on: SingleSignOn,
    pub vault: Vault,
    /// Resolves the secrets that definitions refer to.
    pub secrets: Secrets,
    /// The key that sealed all secrets when this node last checked as leader, and the term of that check.
    rotated_to: Mutex<Option<(String, u64)>>,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
    /// Set while free disk space is below the minimum.
    pub disk_full: Arc<AtomicBool>,
    full_voters: room::FullVoters,
    /// What this node has found too slow or stuck.
    pub warnings: Arc<Mutex<Vec<campanile_model::api::Warning>>>,
    rate_limiter: RateLimiter,
    scan_limiter: ScanLimiter,
    forecasts: activity::Forecasts,
    /// The low-priority threads that run scans and plug-ins.
    pub scan_threads: Threads,
    /// Held while computing a digest, which reads the whole state.
    digest_lock: tokio::sync::Mutex<()>,
    /// Workers that wait for runs.
    pub waiters: Waiters,
    pub events: RunEvents,
    /// The output of this node's commands.
    pub logs: Logs,
    deliveries: DispatcherHandle,
    /// Sends test notifications, once the dispatcher has started.
    pub targets: OnceLock<Targets>,
    renewals: Renewals,
    probation: Probation,
    dumps: dumps::Dumps,
    hooks: hooks::Hooks,
    staleness: staleness::Staleness,
    pub tracer: Tracer,
    /// See [`crate::NodeConfig::preferred_zone`].
    preferred_zone: Option<String>,
}

impl std::ops::Deref for Service {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

/// The arguments of [`Service::new`]. See [`Inner`] for their meaning.
pub struct Deps {
    pub insecure: bool,
    pub replica: Replica,
    pub auth: Auth,
    pub single_sign_on: SingleSignOn,
    pub vault: Vault,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
    pub disk_full: Arc<AtomicBool>,
    pub scan_threads: Threads,
    pub logs: Logs,
    pub deliveries: DispatcherHandle,
    /// See [`crate::NodeConfig::requests_per_caller`].
    pub requests_per_caller: Option<u32>,
    pub tracer: Tracer,
    pub preferred_zone: Option<String>,
}

#[cfg(test)]
impl Deps {
    pub fn for_test(node: &crate::testing::OneNode) -> Self {
        Self {
            insecure: true,
            replica: node.replica.clone(),
            auth: Auth::default(),
            single_sign_on: SingleSignOn::new(Default::default(), Default::default(), Vault::default()),
            vault: Vault::default(),
            clock: node.clock.clone(),
            plans: node.plans.clone(),
            disk_full: Arc::default(),
            scan_threads: Threads::current(),
            logs: Logs::default(),
            deliveries: DispatcherHandle::channel().0,
            requests_per_caller: None,
            tracer: Tracer::new(node.replica.clone(), None),
            preferred_zone: None,
        }
    }
}

impl Service {
    pub fn new(deps: Deps) -> Self {
        let Deps {
            insecure,
            replica,
            auth,
            single_sign_on,
            vault,
            clock,
            plans,
            disk_full,
            scan_threads,
            logs,
            deliveries,
            requests_per_caller,
            tracer,
            preferred_zone,
        } = deps;
        let node = replica.node_id();
        let waiters = Waiters::default();
        let renewals = Renewals::default();
        let secrets = Secrets::new(vault.clone(), replica.clone());
        let events = RunEvents::new(replica.store().view().index());
        let inner = Inner {
            node,
            insecure,
            replica,
            auth,
            single_sign_on,
            vault,
            secrets,
            full_voters: Mutex::default(),
            warnings: Arc::default(),
            rotated_to: Mutex::default(),
            rate_limiter: RateLimiter::new(requests_per_caller),
            clock,
            plans,
            disk_full,
            scan_limiter: ScanLimiter::default(),
            forecasts: activity::Forecasts::default(),
            scan_threads,
            digest_lock: tokio::sync::Mutex::default(),
            waiters,
            events,
            logs,
            deliveries,
            targets: OnceLock::new(),
            renewals,
            probation: Probation::default(),
            dumps: Default::default(),
            hooks: Default::default(),
            staleness: Default::default(),
            tracer,
            preferred_zone,
        };
        Self(Arc::new(Box::new(inner)))
    }

    /// Fails if the namespace does not exist.
    pub async fn check_namespace(&self, name: &str) -> ServiceResult<()> {
        if check_namespace(&self.view(), name).is_ok() {
            return Ok(());
        }
        // This node may be behind.
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), name)
    }
}

fn task_not_found(name: &str) -> ServiceError {
    ServiceError::new(Code::TaskNotFound, format!("there is no task {name:?}"))
}

/// Fails if the namespace does not exist in this view.
fn check_namespace(view: &View, name: &str) -> ServiceResult<()> {
    if name == DEFAULT_NAMESPACE || view.namespace(name)?.is_some() {
        return Ok(());
    }
    Err(ServiceError::new(Code::NamespaceNotFound, format!("there is no namespace {name:?}")))
}

fn find_task(view: &View, task: &TaskName) -> ServiceResult<TaskState> {
    check_namespace(view, &task.namespace)?;
    view.find_task(task)?.ok_or_else(|| task_not_found(&task.name))
}
