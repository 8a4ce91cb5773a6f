//! Compares what the client resends with `x-resend` in the OpenAPI document.

use campanile_client::model::api::{ClaimRequest, JobRequest, RoleBody, SecretBody};
use campanile_client::model::{Millis, NodeId, RunId, WorkerOrder};
use campanile_client::{BatchMode, Client, Condition, DeleteTask, ErrorKind, NamedTask, Result, SubmitOptions};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::node::{Node, RecordedRequest, Step};

fn body<T: DeserializeOwned>(fields: Value) -> T {
    serde_json::from_value(fields).unwrap()
}

fn empty<T: DeserializeOwned>() -> T {
    body(json!({}))
}

/// Returns the operation of a request.
fn operation<'d>(document: &'d Value, request: &RecordedRequest) -> &'d Value {
    let (method, target) = request.line.split_once(' ').unwrap();
    let path = target.split('?').next().unwrap();
    let matches = |route: &str| {
        let is_same = |(own, given): (&str, &str)| own == given || own.starts_with('{');
        route.split('/').count() == path.split('/').count() && route.split('/').zip(path.split('/')).all(is_same)
    };
    let routes = document["paths"].as_object().unwrap().iter().filter(|(route, _)| matches(route));
    let mut operations = routes.filter_map(|(_, methods)| methods.get(method.to_lowercase()));
    operations.next().unwrap_or_else(|| panic!("{} is not in the document", request.line))
}

fn may_resend(rule: &str, request: &RecordedRequest) -> bool {
    let is_conditional = request.header("if-match").or(request.header("if-none-match")).is_some();
    let has_key = request.header("idempotency-key").is_some() || request.body.contains("claim_id");
    match rule {
        _ if is_conditional => false,
        "read" | "always" => true,
        "with_key" => has_key || request.line.ends_with("mode=upsert"),
        "by_id" => request.line.ends_with("/t65536"),
        "never" => false,
        other => panic!("unknown rule {other}"),
    }
}

/// Makes a call whose answers are all lost.
async fn check<T>(document: &Value, call: impl AsyncFn(&Client) -> Result<T>) {
    let node = Node::start(vec![Step::Disconnect; 2]).await;
    let client = Client::builder([node.endpoint(), node.endpoint()]).retries(0).build().unwrap();
    let error = call(&client).await.err().expect("no answer arrives");
    let requests = node.requests();
    let request = requests.first().unwrap_or_else(|| panic!("nothing was sent: {error}"));
    let rule = operation(document, request)["x-resend"].as_str().unwrap();
    assert_eq!(requests.len() > 1, may_resend(rule, request), "{} has the rule {rule}", request.line);
    assert!(requests.len() > 1 || error.kind() == ErrorKind::OutcomeUnknown, "{}: {error}", request.line);
}

macro_rules! check_all {
    ($($method:ident($($argument:expr),*);)*) => {
        let document: Value = serde_json::from_str(include_str!("../../../server/openapi.json")).unwrap();
        $(Box::pin(check(&document, async |client| client.$method($($argument),*).await)).await;)*
    };
}

#[tokio::test]
async fn the_client_resends_what_the_document_allows() {
    let run = RunId(65536);
    let spec = body(json!({"target": {"queue": {"name": "q"}}}));
    let task = NamedTask { name: None, state: None, decided_until: None, spec: Clone::clone(&spec) };
    let claim = ClaimRequest::new("w", vec!["q".into()]);
    let report = json!({"worker": "w", "runs": []});
    let span = json!({"from": "2026-01-01T00:00:00Z"});
    let key = Some("k");
    check_all! {
        create_namespace("a");
        delete_namespace("a", false);
        put_task("a", &spec, Condition::None);
        put_task("a", &spec, Condition::Absent);
        create_task(&task, None);
        create_task(&task, key);
        create_batch(&[], None);
        create_batch(&[], key);
        write_batch_raw("".into(), BatchMode::Upsert);
        sync_tasks(&Default::default());
        delete_task("a", DeleteTask::default());
        delete_task("t65536", DeleteTask::default());
        pause_task("a", None);
        pause_task("a", Some(1));
        resume_task("a", None);
        rollback_task("a", 1, None);
        trigger_task("a", None);
        trigger_task("a", key);
        submit_job("a", &JobRequest::default(), &SubmitOptions::default());
        submit_jobs("a", &[JobRequest::default()], &SubmitOptions::with_key("k"));
        preview(&spec, 1, None);
        preview_backfill("a", &body(span.clone()));
        start_backfill("a", &body(span.clone()), None);
        start_backfill("a", &body(span.clone()), key);
        cancel_backfill("a", 1);
        put_calendar("a", &empty());
        delete_calendar("a");
        cancel_matches("a", &empty());
        replay_matches("a", &empty());
        delete_hook("a");
        delete_source("a");
        replay_rejected("a", &empty());
        purge_rejected("a", &empty());
        delete_broker("a");
        delete_alert("a");
        silence_alert("a", Millis(1));
        unsilence_alert("a");
        delete_plugin("a");
        cancel_run(run);
        prioritize_run(run, 1);
        reschedule_run(run, &empty());
        cancel_runs(&empty());
        retry_runs(&empty());
        move_runs(&empty());
        erase_runs(&Default::default());
        retry_run(run, &empty(), None);
        retry_run(run, &empty(), key);
        plan_retry(run, &empty());
        signal_step(run, "a", None);
        reject_step(run, "a", "no");
        pause_run(run);
        resume_run(run);
        claim(&claim);
        claim(&ClaimRequest { claim_id: Some("c".into()), ..claim.clone() });
        heartbeat(&body(report.clone()));
        complete(&body(report.clone()));
        store_steps(&body(report.clone()));
        append_logs(&body(report.clone()));
        put_queue("a", &empty());
        delete_queue("a");
        replay_dead("a", &empty());
        purge_dead("a", &empty());
        order_worker("a", WorkerOrder::Drain);
        forget_worker("a");
        put_secret("a", &SecretBody::new("s"));
        delete_secret("a");
        put_role("a", &RoleBody::new(Vec::new()));
        delete_role("a");
        revoke_token("a");
        revoke_tokens_made_by("a");
        remove_node(NodeId(1));
        transfer_leader(NodeId(1));
        resume_cluster();
        open_dump();
        close_dump("a");
    }
}
