//! Every operation that a node offers, declared once: its name, route, permission, rate limit class and body limit,
//! and when a client may resend it.
//!
//! The router, the OpenAPI document, the generated SDKs and the manual's tables are derived from this table.

use campanile_model::Right::{
    self, Access, Audit, Cluster, Namespaces, Observe, Operate, Plugins, Read, Run, Work, Write,
};
use campanile_model::limits;

use super::rate_limit::RequestClass::{self, Control, Ordinary, WorkerReport};
use Requirement::{Authenticated, Permission, Public};

/// What a caller needs for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// No credentials. The operation reveals no tenant's data.
    Public,
    /// Any authenticated caller. The response is limited to what that caller may see.
    Authenticated,
    /// A permission in the operation's namespace, or in all namespaces if it has none.
    Permission(Right),
}

/// When a client may send a request again whose answer was lost. It never may if the request is conditional.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Resend {
    /// The operation stores nothing.
    Read,
    /// A second execution changes nothing.
    Always,
    /// Only with an idempotency key, or a claim's id.
    WithKey,
    /// Only if the path has an id. A name may belong to something new by then.
    ById,
    /// A second execution could repeat the effect, hit something else, or give a misleading answer.
    Never,
}

#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The operation id in the OpenAPI document.
    pub name: &'static str,
    pub method: &'static str,
    pub route: &'static str,
    /// A second route with the same meaning, which the last release's workers call.
    pub alias: Option<&'static str>,
    pub requirement: Requirement,
    pub class: RequestClass,
    /// The size limit of a request's body.
    pub body_bytes: usize,
    #[cfg_attr(not(test), expect(dead_code, reason = "tests write it to the OpenAPI document and the manual"))]
    pub resend: Resend,
}

const fn new(name: &'static str, method: &'static str, route: &'static str, requirement: Requirement) -> Operation {
    let resend = match method.as_bytes() {
        b"GET" | b"OPTIONS" => Resend::Read,
        b"PUT" => Resend::Always,
        _ => Resend::Never,
    };
    Operation { name, method, route, alias: None, requirement, class: Ordinary, body_bytes: limits::BODY_BYTES, resend }
}

impl Operation {
    const fn class(self, class: RequestClass) -> Self {
        Self { class, ..self }
    }

    const fn body_bytes(self, body_bytes: usize) -> Self {
        Self { body_bytes, ..self }
    }

    const fn resend(self, resend: Resend) -> Self {
        Self { resend, ..self }
    }

    const fn alias(self, route: &'static str) -> Self {
        Self { alias: Some(route), ..self }
    }

    /// Returns the route and its alias.
    pub fn routes(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.route).chain(self.alias)
    }
}

/// Stands for a request that matches no operation. It requires authentication, so that anonymous callers cannot probe
/// for methods.
pub const UNKNOWN: Operation = new("unknown", "", "", Authenticated);

/// Returns the operation with this method and route.
pub fn find(method: &str, route: &str) -> Option<&'static Operation> {
    // Few routes have the same length, so comparing them first reads the least text.
    ALL.iter().find(|operation| operation.routes().any(|own| own == route) && operation.method == method)
}

macro_rules! operations {
    ($($name:ident = $operation:expr;)*) => {
        $(pub const $name: Operation = $operation;)*
        pub const ALL: &[Operation] = &[$($name),*];
    };
}

operations! {
    LIST_NAMESPACES = new("list_namespaces", "GET", "/v1/namespaces", Authenticated);
    GET_NAMESPACE = new("get_namespace", "GET", "/v1/namespaces/{ns}", Permission(Read));
    CREATE_NAMESPACE = new("create_namespace", "PUT", "/v1/namespaces/{ns}", Permission(Namespaces))
        .class(Control);
    DELETE_NAMESPACE = new("delete_namespace", "DELETE", "/v1/namespaces/{ns}", Permission(Namespaces))
        .class(Control);
    LIST_TASKS = new("list_tasks", "GET", "/v1/namespaces/{ns}/tasks", Permission(Read));
    CREATE_TASK = new("create_task", "POST", "/v1/namespaces/{ns}/tasks", Permission(Write))
        .body_bytes(limits::WORKFLOW_BYTES).resend(Resend::WithKey);
    CREATE_BATCH = new("create_batch", "POST", "/v1/namespaces/{ns}/tasks:batch", Permission(Write))
        .body_bytes(limits::BATCH_BODY_BYTES).resend(Resend::WithKey);
    GET_TASK = new("get_task", "GET", "/v1/namespaces/{ns}/tasks/{name}", Permission(Read));
    PUT_TASK = new("put_task", "PUT", "/v1/namespaces/{ns}/tasks/{name}", Permission(Write))
        .body_bytes(limits::WORKFLOW_BYTES);
    DELETE_TASK = new("delete_task", "DELETE", "/v1/namespaces/{ns}/tasks/{name}", Permission(Write))
        .class(Control).resend(Resend::ById);
    DELETE_TASKS = new("delete_tasks", "POST", "/v1/namespaces/{ns}/tasks:delete", Permission(Write)).class(Control);
    SYNC_TASKS = new("sync_tasks", "POST", "/v1/namespaces/{ns}/tasks:sync", Permission(Write))
        .body_bytes(limits::SYNC_BODY_BYTES).resend(Resend::Always);
    PAUSE_TASK = new("pause_task", "POST", "/v1/namespaces/{ns}/tasks/{name}/pause", Permission(Write))
        .class(Control).resend(Resend::Always);
    RESUME_TASK = new("resume_task", "POST", "/v1/namespaces/{ns}/tasks/{name}/resume", Permission(Write))
        .resend(Resend::Always);
    TRIGGER_TASK = new("trigger_task", "POST", "/v1/namespaces/{ns}/tasks/{name}/trigger", Permission(Run))
        .resend(Resend::WithKey);
    TRIGGER_BATCH = new("trigger_batch", "POST", "/v1/namespaces/{ns}/tasks/{name}/trigger:batch", Permission(Run))
        .body_bytes(limits::BATCH_BODY_BYTES).resend(Resend::WithKey);
    PREVIEW_TASK = new("preview_task", "GET", "/v1/namespaces/{ns}/tasks/{name}/preview", Permission(Read));
    LIST_VERSIONS = new("list_versions", "GET", "/v1/namespaces/{ns}/tasks/{name}/versions", Permission(Read));
    GET_VERSION = new("get_version", "GET", "/v1/namespaces/{ns}/tasks/{name}/versions/{version}", Permission(Read));
    ROLLBACK_TASK = new("rollback_task", "POST", "/v1/namespaces/{ns}/tasks/{name}/rollback", Permission(Write));
    LIST_PAUSES = new("list_pauses", "GET", "/v1/namespaces/{ns}/tasks/{name}/pauses", Permission(Read));
    LIST_BACKFILLS = new("list_backfills", "GET", "/v1/namespaces/{ns}/tasks/{name}/backfills", Permission(Read));
    START_BACKFILL = new("start_backfill", "POST", "/v1/namespaces/{ns}/tasks/{name}/backfills", Permission(Run))
        .resend(Resend::WithKey);
    PREVIEW_BACKFILL =
        new("preview_backfill", "POST", "/v1/namespaces/{ns}/tasks/{name}/backfills/preview", Permission(Read))
            .resend(Resend::Read);
    CANCEL_BACKFILL =
        new("cancel_backfill", "POST", "/v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel", Permission(Run))
            .class(Control).resend(Resend::Always);
    PURGE_RUNS = new("purge_runs", "POST", "/v1/namespaces/{ns}/tasks/{name}/purge", Permission(Write));
    LIST_RUNS = new("list_runs", "GET", "/v1/namespaces/{ns}/tasks/{name}/runs", Permission(Read));
    GET_LEDGER = new("get_ledger", "GET", "/v1/namespaces/{ns}/tasks/{name}/ledger", Permission(Read));
    PREVIEW = new("preview", "POST", "/v1/namespaces/{ns}/preview", Permission(Read))
        .body_bytes(limits::WORKFLOW_BYTES).resend(Resend::Read);
    LIST_CALENDARS = new("list_calendars", "GET", "/v1/namespaces/{ns}/calendars", Permission(Read));
    GET_CALENDAR = new("get_calendar", "GET", "/v1/namespaces/{ns}/calendars/{name}", Permission(Read));
    PUT_CALENDAR = new("put_calendar", "PUT", "/v1/namespaces/{ns}/calendars/{name}", Permission(Write));
    DELETE_CALENDAR = new("delete_calendar", "DELETE", "/v1/namespaces/{ns}/calendars/{name}", Permission(Write))
        .class(Control);
    SEND_EVENTS = new("send_events", "POST", "/v1/namespaces/{ns}/cloudevents", Permission(Run))
        .body_bytes(limits::EVENT_BATCH_BYTES).resend(Resend::Always);
    LIST_EVENTS = new("list_events", "GET", "/v1/namespaces/{ns}/cloudevents", Permission(Read));
    LIST_EVENT_MATCHES =
        new("list_event_matches", "GET", "/v1/namespaces/{ns}/cloudevents/{number}/matches", Permission(Read));
    EVENTS_HANDSHAKE = new("events_handshake", "OPTIONS", "/v1/namespaces/{ns}/cloudevents", Permission(Run));
    LIST_MATCHES = new("list_matches", "GET", "/v1/namespaces/{ns}/tasks/{name}/matches", Permission(Read));
    CANCEL_MATCHES = new("cancel_matches", "POST", "/v1/namespaces/{ns}/tasks/{name}/matches/cancel", Permission(Run))
        .class(Control);
    REPLAY_MATCHES = new("replay_matches", "POST", "/v1/namespaces/{ns}/tasks/{name}/matches/replay", Permission(Run));
    LIST_HOOKS = new("list_hooks", "GET", "/v1/namespaces/{ns}/hooks", Permission(Read));
    GET_HOOK = new("get_hook", "GET", "/v1/namespaces/{ns}/hooks/{name}", Permission(Read));
    PUT_HOOK = new("put_hook", "PUT", "/v1/namespaces/{ns}/hooks/{name}", Permission(Operate));
    DELETE_HOOK = new("delete_hook", "DELETE", "/v1/namespaces/{ns}/hooks/{name}", Permission(Operate)).class(Control);
    RECEIVE_HOOK = new("receive_hook", "POST", "/v1/namespaces/{ns}/hooks/{name}", Public)
        .body_bytes(limits::HOOK_BODY_BYTES);
    LIST_SOURCES = new("list_sources", "GET", "/v1/namespaces/{ns}/sources", Permission(Read));
    GET_SOURCE = new("get_source", "GET", "/v1/namespaces/{ns}/sources/{name}", Permission(Read));
    PUT_SOURCE = new("put_source", "PUT", "/v1/namespaces/{ns}/sources/{name}", Permission(Write)).class(Control);
    DELETE_SOURCE = new("delete_source", "DELETE", "/v1/namespaces/{ns}/sources/{name}", Permission(Write))
        .class(Control);
    SEEK_SOURCE = new("seek_source", "POST", "/v1/namespaces/{ns}/sources/{name}/seek", Permission(Write));
    LIST_REJECTED = new("list_rejected", "GET", "/v1/namespaces/{ns}/sources/{name}/rejected", Permission(Read));
    REPLAY_REJECTED =
        new("replay_rejected", "POST", "/v1/namespaces/{ns}/sources/{name}/rejected/replay", Permission(Write));
    PURGE_REJECTED =
        new("purge_rejected", "POST", "/v1/namespaces/{ns}/sources/{name}/rejected/purge", Permission(Write))
            .class(Control);
    LIST_BROKERS = new("list_brokers", "GET", "/v1/brokers", Permission(Observe));
    GET_BROKER = new("get_broker", "GET", "/v1/brokers/{name}", Permission(Observe));
    PUT_BROKER = new("put_broker", "PUT", "/v1/brokers/{name}", Permission(Cluster)).class(Control);
    DELETE_BROKER = new("delete_broker", "DELETE", "/v1/brokers/{name}", Permission(Cluster)).class(Control);
    LIST_ALERTS = new("list_alerts", "GET", "/v1/namespaces/{ns}/alerts", Permission(Read));
    GET_ALERT = new("get_alert", "GET", "/v1/namespaces/{ns}/alerts/{name}", Permission(Read));
    PUT_ALERT = new("put_alert", "PUT", "/v1/namespaces/{ns}/alerts/{name}", Permission(Write));
    DELETE_ALERT = new("delete_alert", "DELETE", "/v1/namespaces/{ns}/alerts/{name}", Permission(Write)).class(Control);
    SILENCE_ALERT = new("silence_alert", "POST", "/v1/namespaces/{ns}/alerts/{name}/silence", Permission(Write))
        .class(Control);
    UNSILENCE_ALERT = new("unsilence_alert", "DELETE", "/v1/namespaces/{ns}/alerts/{name}/silence", Permission(Write))
        .class(Control);
    TEST_ALERT = new("test_alert", "POST", "/v1/namespaces/{ns}/alerts/{name}/test", Permission(Write));
    LIST_FINDINGS = new("list_findings", "GET", "/v1/namespaces/{ns}/findings", Permission(Read));
    LIST_PLUGINS = new("list_plugins", "GET", "/v1/namespaces/{ns}/plugins", Permission(Read));
    GET_PLUGIN = new("get_plugin", "GET", "/v1/namespaces/{ns}/plugins/{name}", Permission(Read));
    PUT_PLUGIN = new("put_plugin", "PUT", "/v1/namespaces/{ns}/plugins/{name}", Permission(Plugins))
        .body_bytes(limits::PLUGIN_BODY_BYTES);
    DELETE_PLUGIN = new("delete_plugin", "DELETE", "/v1/namespaces/{ns}/plugins/{name}", Permission(Plugins))
        .class(Control);

    FORECAST = new("forecast", "GET", "/v1/namespaces/{ns}/forecast", Permission(Read));
    LIST_OUTAGES = new("list_outages", "GET", "/v1/namespaces/{ns}/outages", Permission(Read));
    FIND_RUNS = new("find_runs", "GET", "/v1/namespaces/{ns}/runs", Permission(Read));
    COUNT_RUNS = new("count_runs", "GET", "/v1/namespaces/{ns}/run-counts", Permission(Read));
    RUN_EVENTS = new("run_events", "GET", "/v1/namespaces/{ns}/events", Permission(Read));
    GET_RUN = new("get_run", "GET", "/v1/namespaces/{ns}/runs/{id}", Permission(Read));
    RUN_PARTS = new("run_parts", "GET", "/v1/namespaces/{ns}/runs/{id}/parts", Permission(Read));
    RUN_LOGS = new("run_logs", "GET", "/v1/namespaces/{ns}/runs/{id}/logs", Permission(Read));
    WHY = new("why", "GET", "/v1/namespaces/{ns}/runs/{id}/why", Permission(Read));
    CANCEL_RUN = new("cancel_run", "POST", "/v1/namespaces/{ns}/runs/{id}/cancel", Permission(Run)).class(Control);
    PRIORITIZE_RUN = new("prioritize_run", "POST", "/v1/namespaces/{ns}/runs/{id}/priority", Permission(Run))
        .resend(Resend::Always);
    RESCHEDULE_RUN = new("reschedule_run", "POST", "/v1/namespaces/{ns}/runs/{id}/reschedule", Permission(Run));
    CANCEL_RUNS = new("cancel_runs", "POST", "/v1/namespaces/{ns}/runs:cancel", Permission(Run)).class(Control);
    RETRY_RUNS = new("retry_runs", "POST", "/v1/namespaces/{ns}/runs:retry", Permission(Run));
    ERASE_RUNS = new("erase_runs", "POST", "/v1/namespaces/{ns}/runs:erase", Permission(Operate))
        .resend(Resend::Always);
    MOVE_RUNS = new("move_runs", "POST", "/v1/namespaces/{ns}/runs:move", Permission(Write));
    RETRY_RUN = new("retry_run", "POST", "/v1/namespaces/{ns}/runs/{id}/retry", Permission(Run))
        .resend(Resend::WithKey);
    PLAN_RETRY = new("plan_retry", "POST", "/v1/namespaces/{ns}/runs/{id}/retry-plan", Permission(Read))
        .resend(Resend::Read);
    SETTLE_RUN = new("settle_run", "POST", "/v1/namespaces/{ns}/runs/{id}/settle", Permission(Write));
    RETRY_RUN_NOW = new("retry_run_now", "POST", "/v1/namespaces/{ns}/runs/{id}/retry-now", Permission(Run));
    LIST_APPROVALS = new("list_approvals", "GET", "/v1/namespaces/{ns}/approvals", Permission(Read));
    LIST_STEPS = new("list_steps", "GET", "/v1/namespaces/{ns}/runs/{id}/steps", Permission(Read));
    SIGNAL_STEP = new("signal_step", "POST", "/v1/namespaces/{ns}/runs/{id}/steps/{step}/signal", Permission(Run))
        .resend(Resend::Always);
    REJECT_STEP = new("reject_step", "POST", "/v1/namespaces/{ns}/runs/{id}/steps/{step}/reject", Permission(Run))
        .resend(Resend::Always);
    PAUSE_RUN = new("pause_run", "POST", "/v1/namespaces/{ns}/runs/{id}/pause", Permission(Run)).class(Control)
        .resend(Resend::Always);
    RESUME_RUN = new("resume_run", "POST", "/v1/namespaces/{ns}/runs/{id}/resume", Permission(Run));

    CLAIM = new("claim", "POST", "/v1/namespaces/{ns}/claims", Permission(Work)).resend(Resend::WithKey);
    BEAT = new("beat", "POST", "/v1/namespaces/{ns}/heartbeats", Permission(Work))
        .class(WorkerReport).alias("/v1/namespaces/{ns}/beats").resend(Resend::Always);
    COMPLETE = new("complete", "POST", "/v1/namespaces/{ns}/completions", Permission(Work)).class(WorkerReport)
        .resend(Resend::Always);
    STORE_STEPS = new("store_steps", "POST", "/v1/namespaces/{ns}/steps", Permission(Work)).class(WorkerReport)
        .resend(Resend::Always);
    APPEND_LOGS = new("append_logs", "POST", "/v1/namespaces/{ns}/logs", Permission(Work)).resend(Resend::Always);
    LIST_QUEUES = new("list_queues", "GET", "/v1/namespaces/{ns}/queues", Permission(Read));
    GET_QUEUE = new("get_queue", "GET", "/v1/namespaces/{ns}/queues/{name}", Permission(Read));
    PUT_QUEUE = new("put_queue", "PUT", "/v1/namespaces/{ns}/queues/{name}", Permission(Operate)).class(Control);
    DELETE_QUEUE = new("delete_queue", "DELETE", "/v1/namespaces/{ns}/queues/{name}", Permission(Operate))
        .class(Control);
    LIST_QUEUED = new("list_queued", "GET", "/v1/namespaces/{ns}/queues/{name}/runs", Permission(Read));
    LIST_DEAD = new("list_dead", "GET", "/v1/namespaces/{ns}/queues/{name}/dead", Permission(Read));
    REPLAY_DEAD = new("replay_dead", "POST", "/v1/namespaces/{ns}/queues/{name}/dead/replay", Permission(Run))
        .resend(Resend::WithKey);
    PURGE_DEAD = new("purge_dead", "POST", "/v1/namespaces/{ns}/queues/{name}/dead/purge", Permission(Operate))
        .class(Control);
    LIST_WORKERS = new("list_workers", "GET", "/v1/namespaces/{ns}/workers", Permission(Read));
    PAUSE_WORKER = new("pause_worker", "POST", "/v1/namespaces/{ns}/workers/{name}/pause", Permission(Operate))
        .class(Control).resend(Resend::Always);
    DRAIN_WORKER = new("drain_worker", "POST", "/v1/namespaces/{ns}/workers/{name}/drain", Permission(Operate))
        .class(Control).resend(Resend::Always);
    RESUME_WORKER = new("resume_worker", "POST", "/v1/namespaces/{ns}/workers/{name}/resume", Permission(Operate))
        .class(Control).resend(Resend::Always);
    FORGET_WORKER = new("forget_worker", "DELETE", "/v1/namespaces/{ns}/workers/{name}", Permission(Operate))
        .class(Control);
    REPORT_MACHINE = new("report_machine", "PUT", "/v1/namespaces/{ns}/workers/{name}/machine", Permission(Work))
        .class(WorkerReport);
    LIST_SECRETS = new("list_secrets", "GET", "/v1/namespaces/{ns}/secrets", Permission(Read));
    PUT_SECRET = new("put_secret", "PUT", "/v1/namespaces/{ns}/secrets/{name}", Permission(Operate))
        .class(Control);
    DELETE_SECRET = new("delete_secret", "DELETE", "/v1/namespaces/{ns}/secrets/{name}", Permission(Operate))
        .class(Control);
    GET_CLUSTER = new("get_cluster", "GET", "/v1/cluster", Permission(Observe));
    ADD_NODE = new("add_node", "POST", "/v1/cluster/nodes", Permission(Cluster)).class(Control);
    REMOVE_NODE = new("remove_node", "DELETE", "/v1/cluster/nodes/{id}", Permission(Cluster)).class(Control)
        .resend(Resend::Always);
    TRANSFER_LEADER = new("transfer_leader", "POST", "/v1/cluster/leader", Permission(Cluster)).class(Control)
        .resend(Resend::Always);
    RESUME_CLUSTER = new("resume_cluster", "POST", "/v1/cluster/resume", Permission(Cluster)).class(Control)
        .resend(Resend::Always);
    PREVIEW_RESUME = new("preview_resume", "GET", "/v1/cluster/resume/preview", Permission(Cluster));
    OPEN_DUMP = new("open_dump", "POST", "/v1/cluster/dumps", Permission(Cluster)).resend(Resend::Read);
    READ_DUMP = new("read_dump", "GET", "/v1/cluster/dumps/{id}", Permission(Cluster));
    CLOSE_DUMP = new("close_dump", "DELETE", "/v1/cluster/dumps/{id}", Permission(Cluster)).resend(Resend::Always);
    GET_DIGEST = new("get_digest", "GET", "/v1/cluster/digest", Permission(Observe));
    GET_LOAD = new("get_load", "GET", "/v1/cluster/load", Permission(Observe));
    LIST_STORAGE = new("list_storage", "GET", "/v1/cluster/storage", Permission(Cluster));
    GET_SHARDS = new("get_shards", "GET", "/v1/cluster/shards", Permission(Observe));
    WHOAMI = new("whoami", "GET", "/v1/whoami", Authenticated);
    GET_SESSION = new("get_session", "GET", "/v1/session", Authenticated);
    SIGN_IN = new("sign_in", "POST", "/v1/session", Authenticated);
    SIGN_OUT = new("sign_out", "DELETE", "/v1/session", Public);
    LIST_SIGN_IN_PROVIDERS = new("list_sign_in_providers", "GET", "/v1/session:providers", Public);
    START_SIGN_IN = new("start_sign_in", "POST", "/v1/session:start", Public).body_bytes(limits::HEAD_BYTES);
    FINISH_SIGN_IN = new("finish_sign_in", "POST", "/v1/session:finish", Public).body_bytes(limits::HEAD_BYTES);
    RENEW_SESSION = new("renew_session", "POST", "/v1/session:renew", Public);
    LIST_TOKENS = new("list_tokens", "GET", "/v1/tokens", Permission(Access));
    CREATE_TOKEN = new("create_token", "POST", "/v1/tokens", Permission(Access)).class(Control);
    REVOKE_TOKENS_MADE_BY = new("revoke_tokens_made_by", "DELETE", "/v1/tokens", Permission(Access))
        .class(Control);
    REPLACE_FILE_TOKEN = new("replace_file_token", "POST", "/v1/tokens/{name}/replace", Permission(Access))
        .class(Control);
    GET_TOKEN = new("get_token", "GET", "/v1/tokens/{name}", Permission(Access));
    REVOKE_TOKEN = new("revoke_token", "DELETE", "/v1/tokens/{name}", Permission(Access)).class(Control);
    LIST_ROLES = new("list_roles", "GET", "/v1/roles", Permission(Access));
    PUT_ROLE = new("put_role", "PUT", "/v1/roles/{name}", Permission(Access)).class(Control);
    DELETE_ROLE = new("delete_role", "DELETE", "/v1/roles/{name}", Permission(Access)).class(Control);
    LIST_AUDIT = new("list_audit", "GET", "/v1/audit", Permission(Audit));
    GET_OPENAPI = new("get_openapi", "GET", "/v1/openapi.json", Public);
    GET_ERROR_PAGE = new("get_error_page", "GET", "/v1/errors/{code}", Public);
    LIVEZ = new("livez", "GET", "/livez", Public);
    READYZ = new("readyz", "GET", "/readyz", Public);
    METRICS = new("metrics", "GET", "/metrics", Permission(Observe));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_what_may_be_resent() {
        let routes = |resend: Resend| {
            let listed = ALL.iter().filter(|it| it.resend == resend && matches!(it.method, "POST" | "DELETE"));
            let route = |it: &Operation| format!("`{} {}`", it.method, it.route.replace("/v1/namespaces/{ns}", "..."));
            listed.map(route).collect::<Vec<_>>().join(", ")
        };
        let table = [
            "| Resend | Requests |\n|---|---|".to_owned(),
            format!("| Yes: it stores nothing | Every `GET`, {} |", routes(Resend::Read)),
            format!("| Yes: a repeat changes nothing | Every `PUT`, {} |", routes(Resend::Always)),
            format!("| Only with a key | {} |", routes(Resend::WithKey)),
            format!("| Only by id | {} |", routes(Resend::ById)),
        ];
        crate::testing::check_generated("docs/reference/http-api.md", "resend", &table.join("\n"));
    }
}
