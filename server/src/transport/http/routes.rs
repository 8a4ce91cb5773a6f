//! Binds each operation of the service to its HTTP handler. The router and the paths of the OpenAPI document both come
//! from this list.

use axum::Router;
use axum::handler::Handler;
use axum::routing::{MethodFilter, on};
use http::Method;

use super::{
    Api, access, activity, alerts, backfills, batch, brokers, calendars, cloudevents, cluster, dumps, events, health,
    history, hooks, jobs, logs, matches, namespaces, plugins, rejects, runs, secrets, session, storage, tasks, work,
    workflows,
};
use crate::service::operations::{self as op, Operation};

macro_rules! handlers {
    (
        documented { $($operation:ident => $module:ident::$handler:ident,)* }
        undocumented { $($other:ident => $other_handler:path,)* }
    ) => {
        #[cfg(all(test, feature = "openapi"))]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($module::$handler),*))]
        pub struct Paths;

        /// Returns the routes, except those that serve the documentation.
        pub fn router() -> Router<Api> {
            let router = Router::new();
            $(let router = bind(router, &op::$operation, $module::$handler);)*
            $(let router = bind(router, &op::$other, $other_handler);)*
            router
        }
    };
}

handlers! {
    documented {
        LIST_NAMESPACES => namespaces::list,
        GET_NAMESPACE => namespaces::get,
        CREATE_NAMESPACE => namespaces::put,
        DELETE_NAMESPACE => namespaces::delete,
        LIST_TASKS => tasks::list,
        CREATE_TASK => tasks::post,
        CREATE_BATCH => batch::post,
        GET_TASK => tasks::get,
        PUT_TASK => tasks::put,
        DELETE_TASK => tasks::delete,
        DELETE_TASKS => batch::delete,
        SYNC_TASKS => batch::sync,
        PAUSE_TASK => tasks::pause,
        RESUME_TASK => tasks::resume,
        TRIGGER_TASK => jobs::trigger,
        TRIGGER_BATCH => jobs::trigger_batch,
        PREVIEW_TASK => tasks::preview,
        LIST_VERSIONS => history::versions,
        GET_VERSION => history::version,
        ROLLBACK_TASK => history::rollback,
        LIST_PAUSES => history::pauses,
        LIST_BACKFILLS => backfills::list,
        START_BACKFILL => backfills::start,
        PREVIEW_BACKFILL => backfills::preview,
        CANCEL_BACKFILL => backfills::cancel,
        PURGE_RUNS => storage::purge,
        LIST_RUNS => runs::list,
        GET_LEDGER => runs::ledger,
        PREVIEW => tasks::preview_definition,
        LIST_CALENDARS => calendars::list,
        GET_CALENDAR => calendars::get,
        PUT_CALENDAR => calendars::put,
        DELETE_CALENDAR => calendars::delete,
        SEND_EVENTS => cloudevents::send,
        LIST_EVENTS => cloudevents::list,
        LIST_EVENT_MATCHES => matches::of_event,
        LIST_MATCHES => matches::list,
        CANCEL_MATCHES => matches::cancel,
        REPLAY_MATCHES => matches::replay,
        LIST_HOOKS => hooks::list,
        GET_HOOK => hooks::get,
        PUT_HOOK => hooks::put,
        DELETE_HOOK => hooks::delete,
        RECEIVE_HOOK => hooks::receive,
        LIST_SOURCES => brokers::list_sources,
        GET_SOURCE => brokers::get_source,
        PUT_SOURCE => brokers::put_source,
        DELETE_SOURCE => brokers::delete_source,
        SEEK_SOURCE => brokers::seek_source,
        LIST_REJECTED => rejects::list,
        REPLAY_REJECTED => rejects::replay,
        PURGE_REJECTED => rejects::purge,
        LIST_BROKERS => brokers::list,
        GET_BROKER => brokers::get,
        PUT_BROKER => brokers::put,
        DELETE_BROKER => brokers::delete,
        LIST_ALERTS => alerts::list,
        GET_ALERT => alerts::get,
        PUT_ALERT => alerts::put,
        DELETE_ALERT => alerts::delete,
        SILENCE_ALERT => alerts::silence,
        UNSILENCE_ALERT => alerts::unsilence,
        TEST_ALERT => alerts::test,
        LIST_FINDINGS => namespaces::findings,
        LIST_PLUGINS => plugins::list,
        GET_PLUGIN => plugins::get,
        PUT_PLUGIN => plugins::put,
        DELETE_PLUGIN => plugins::delete,
        FORECAST => activity::forecast,
        LIST_OUTAGES => activity::outages,
        FIND_RUNS => activity::runs,
        COUNT_RUNS => activity::counts,
        RUN_EVENTS => events::follow,
        GET_RUN => runs::get,
        RUN_PARTS => runs::parts,
        RUN_LOGS => logs::read,
        WHY => work::why,
        CANCEL_RUN => runs::cancel,
        PRIORITIZE_RUN => runs::prioritize,
        RESCHEDULE_RUN => jobs::reschedule,
        CANCEL_RUNS => jobs::cancel_runs,
        ERASE_RUNS => jobs::erase_runs,
        MOVE_RUNS => jobs::move_runs,
        RETRY_RUNS => jobs::retry_runs,
        RETRY_RUN => work::retry,
        PLAN_RETRY => workflows::plan_retry,
        SETTLE_RUN => workflows::settle,
        RETRY_RUN_NOW => runs::retry_now,
        LIST_APPROVALS => workflows::approvals,
        LIST_STEPS => workflows::steps,
        SIGNAL_STEP => workflows::signal,
        REJECT_STEP => workflows::reject,
        PAUSE_RUN => workflows::pause,
        RESUME_RUN => workflows::resume,
        CLAIM => work::claim,
        BEAT => work::beat,
        COMPLETE => work::complete,
        STORE_STEPS => work::store_steps,
        APPEND_LOGS => work::append_logs,
        LIST_QUEUES => work::list_queues,
        GET_QUEUE => work::get_queue,
        PUT_QUEUE => work::put_queue,
        DELETE_QUEUE => work::delete_queue,
        LIST_QUEUED => work::list_queued,
        LIST_DEAD => work::list_dead,
        REPLAY_DEAD => work::replay_dead,
        PURGE_DEAD => work::purge_dead,
        LIST_WORKERS => work::list_workers,
        PAUSE_WORKER => work::pause_worker,
        DRAIN_WORKER => work::drain_worker,
        RESUME_WORKER => work::resume_worker,
        FORGET_WORKER => work::forget_worker,
        REPORT_MACHINE => work::report_machine,
        LIST_SECRETS => secrets::list,
        PUT_SECRET => secrets::put,
        DELETE_SECRET => secrets::delete,
        GET_CLUSTER => cluster::status,
        ADD_NODE => cluster::add,
        REMOVE_NODE => cluster::remove,
        TRANSFER_LEADER => cluster::transfer,
        GET_DIGEST => cluster::digest,
        RESUME_CLUSTER => cluster::resume,
        PREVIEW_RESUME => cluster::preview_resume,
        OPEN_DUMP => dumps::open,
        READ_DUMP => dumps::read,
        CLOSE_DUMP => dumps::close,
        GET_LOAD => cluster::load,
        LIST_STORAGE => storage::list,
        GET_SHARDS => cluster::shards,
        GET_SESSION => session::get,
        SIGN_IN => session::sign_in,
        SIGN_OUT => session::sign_out,
        LIST_SIGN_IN_PROVIDERS => session::providers,
        START_SIGN_IN => session::start,
        FINISH_SIGN_IN => session::finish,
        RENEW_SESSION => session::renew,
        WHOAMI => access::whoami,
        LIST_TOKENS => access::list_tokens,
        CREATE_TOKEN => access::create_token,
        REVOKE_TOKENS_MADE_BY => access::revoke_tokens_made_by,
        REPLACE_FILE_TOKEN => access::replace_file_token,
        GET_TOKEN => access::get_token,
        REVOKE_TOKEN => access::revoke_token,
        LIST_ROLES => access::list_roles,
        PUT_ROLE => access::put_role,
        DELETE_ROLE => access::delete_role,
        LIST_AUDIT => access::list_audit,
    }
    undocumented {
        EVENTS_HANDSHAKE => cloudevents::handshake,
        LIVEZ => health::livez,
        READYZ => health::readyz,
        METRICS => health::metrics,
    }
}

/// Serves `operation` with `handler`, at the operation's route and alias.
pub fn bind<H: Handler<T, Api>, T: 'static>(router: Router<Api>, operation: &Operation, handler: H) -> Router<Api> {
    let method = Method::from_bytes(operation.method.as_bytes()).ok();
    let filter = method.and_then(|method| MethodFilter::try_from(method).ok()).expect("a standard method");
    operation.routes().fold(router, |router, route| router.route(route, on(filter, handler.clone())))
}
