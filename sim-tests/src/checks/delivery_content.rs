//! Checks the content of each webhook request against the task version and the run row that started the attempt.
//!
//! The method, path, query, custom headers, body and content type match the definition. The documented headers describe
//! the attempt, and no others are sent. `webhook-timestamp` is the time of sending. The signature follows Standard
//! Webhooks, with the version's secret or else the nodes' default. After a redirect to another host, the request has no
//! custom headers and no signature.

use std::collections::BTreeMap;

use base64::Engine as _;
use campanile_model::{NodeId, Target, TaskId, TaskSpec};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::index::{Delivered, Facts};
use super::report::Report;
use super::spans::{Span, Spans};
use crate::history::{Action, Event, Outcome, Request, RunRow, Source};
use crate::scenario::receiver_paths::{OTHER_HOST_REDIRECT, SAME_HOST_REDIRECT};
use crate::verdict::Finding;

/// The placeholder that reads return instead of a secret.
const REDACTED: &str = "whsec_***";

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("delivery_content");
    let secrets = Secrets::gather(facts);
    let clocks = clock_fault_spans(facts);
    for timed in &facts.history.events {
        if let Event::Stray { node, request } = &timed.event {
            let method = &request.method;
            let path = &request.path;
            report.violated(
                timed.t,
                format!("node {node} sent {method} {path} without headers that identify the attempt"),
            );
        }
    }
    for run in facts.calm_runs() {
        for delivered in &run.deliveries {
            let row = run.row_for_token(delivered.event.token);
            if let Some(row) = row {
                check_matches_row(delivered, row.value, &mut report);
            } else if facts.has_log() {
                report.violated(
                    delivered.t,
                    format!(
                        "attempt {} of run {} arrived with token {}, which no entry issued",
                        delivered.event.attempt, delivered.event.run, delivered.event.token
                    ),
                );
            }
            let Some(request) = delivered.event.request.as_deref() else { continue };
            let version = row.map(|row| row.value.version).or(run.final_view.map(|view| view.value.version));
            let Some(version) = version else { continue };
            check_identity_headers(delivered, request, &mut report);
            // Without a row, the attempt may have been sent at any earlier time.
            let from = row.map_or(0, |row| row.t);
            let is_skewed = clocks.get(&delivered.event.node).is_some_and(|skewed| skewed.overlaps(from, delivered.t));
            if !is_skewed {
                check_timestamp(facts, delivered, from, request, &mut report);
            }
            let Some(spec) = facts.spec(delivered.event.task, version) else { continue };
            let secret = match (secrets.of(delivered.event.task, version), &facts.history.header.webhook_secret) {
                // The nodes' default signing secret.
                (Secret::None, Some(secret)) => Secret::Known(secret),
                // The default secret of real processes is not known.
                (Secret::None, None) if facts.history.header.source == Source::RealProcesses => Secret::Unknown,
                (secret, _) => secret,
            };
            let name = name_of(facts, delivered.event.task);
            let named = name.as_deref();
            check_matches_spec(delivered, request, spec, secret, named, &mut report);
        }
    }
    report.finish_if_any("recorded webhook requests")
}

/// Checks that a delivery names the same attempt and occurrence as the row that issued its token.
fn check_matches_row(delivered: &Delivered, row: &RunRow, report: &mut Report) {
    let delivery = delivered.event;
    let same = (delivery.attempt, delivery.occurrence, delivery.task, delivery.scheduled_at)
        == (row.attempt, row.occurrence, row.occurrence.task, row.occurrence.scheduled_at);
    report.check(same, delivered.t, || {
        format!(
            "run {} arrived as attempt {} of {}, but the entry that issued token {} has attempt {} of {}",
            delivery.run, delivery.attempt, delivery.occurrence, delivery.token, row.attempt, row.occurrence
        )
    });
}

/// Checks that the headers that identify the attempt agree with each other.
fn check_identity_headers(delivered: &Delivered, request: &Request, report: &mut Report) {
    let delivery = delivered.event;
    // A cluster formed at an older feature level adds no cluster tag to `webhook-id`.
    let is_tagged = request.headers.get("webhook-id").is_some_and(|id| id.contains('_'));
    let tag = request.headers.get("campanile-cluster-id").and_then(|id| id.get(..8)).filter(|_| is_tagged);
    let expected = [
        ("webhook-id", tag.map_or(delivery.occurrence.to_string(), |tag| format!("{}_{tag}", delivery.occurrence))),
        ("campanile-occurrence-id", delivery.occurrence.to_string()),
        ("campanile-run-id", delivery.run.to_string()),
        ("campanile-task-id", delivery.occurrence.task.to_string()),
        ("campanile-attempt", delivery.attempt.to_string()),
        ("campanile-fencing-token", delivery.token.to_string()),
        ("campanile-scheduled-at", delivery.occurrence.scheduled_at.to_string()),
    ];
    let agent = request.headers.get("user-agent");
    report.check(agent.is_some_and(|agent| agent.starts_with("campanile/")), delivered.t, || {
        format!("attempt {} of run {} has the user agent {agent:?}", delivery.attempt, delivery.run)
    });
    for (name, value) in expected {
        let actual = request.headers.get(name);
        report.check(actual == Some(&value), delivered.t, || {
            format!(
                "attempt {} of run {} has header {name} {actual:?} instead of {value:?}",
                delivery.attempt, delivery.run
            )
        });
    }
}

/// Returns the periods of clock faults by node. The history's clock error covers only leaders; other nodes may exceed
/// it.
fn clock_fault_spans(facts: &Facts) -> BTreeMap<NodeId, Spans> {
    let mut begun: BTreeMap<usize, (u64, &[NodeId])> = BTreeMap::new();
    let mut skewed: BTreeMap<NodeId, Spans> = BTreeMap::new();
    let mut add = |(from, nodes): (u64, &[NodeId]), to| {
        for node in nodes {
            skewed.entry(*node).or_default().add(Span { from, to });
        }
    };
    for timed in &facts.history.events {
        match &timed.event {
            Event::FaultBegins { id, planned, nodes } if planned.fault.name().starts_with("clock_") => {
                begun.insert(*id, (timed.t, nodes));
            }
            Event::FaultEnds { id } => {
                if let Some(fault) = begun.remove(id) {
                    add(fault, timed.t);
                }
            }
            _ => {}
        }
    }
    for fault in begun.into_values() {
        add(fault, u64::MAX);
    }
    skewed.values_mut().for_each(Spans::normalize);
    skewed
}

/// Checks that `webhook-timestamp` lies between `from` and the request's arrival.
fn check_timestamp(facts: &Facts, delivered: &Delivered, from: u64, request: &Request, report: &mut Report) {
    let text = request.headers.get("webhook-timestamp");
    let timestamp: Option<i64> = text.and_then(|text| text.parse().ok());
    let error = facts.history.header.clock_error_ms + 1;
    let earliest = (facts.history.wall_ms(from) - error).div_euclid(1000);
    let latest = facts.latest_clock(delivered.t).as_millis().saturating_add(1).div_euclid(1000);
    report.check(timestamp.is_some_and(|said| (earliest..=latest).contains(&said)), delivered.t, || {
        let attempt = delivered.event.attempt;
        let run = delivered.event.run;
        format!(
            "attempt {attempt} of run {run} has `webhook-timestamp` {text:?}, but was sent in {earliest}..={latest}"
        )
    });
}

/// Checks the request line, body, headers and signature against the definition.
fn check_matches_spec(
    delivered: &Delivered,
    request: &Request,
    spec: &TaskSpec,
    secret: Secret,
    name: Option<&str>,
    report: &mut Report,
) {
    let Target::Http(target) = &spec.target else {
        return report.check(false, delivered.t, || {
            format!("run {} was delivered as a webhook, but its target is not HTTP", delivered.event.run)
        });
    };
    let body = spec.payload.as_ref().map_or("", |payload| payload.as_str());
    let attempt = delivered.event.attempt;
    let run = delivered.event.run;
    let defined = path(&target.url);
    let moved = |to: &str| defined.strip_prefix(to).filter(|_| target.follow_redirects);
    let away = moved(OTHER_HOST_REDIRECT);
    let expected = (target.method.as_str(), away.or_else(|| moved(SAME_HOST_REDIRECT)).unwrap_or(defined), body);
    let received = (request.method.as_str(), request.path.as_str(), request.body.as_str());
    report.check(expected == received, delivered.t, || {
        format!("attempt {attempt} of run {run} arrived as {received:?}, but is defined as {expected:?}")
    });
    let custom = target.headers.iter().map(|(name, value)| (name.to_ascii_lowercase(), value));
    let custom: BTreeMap<String, &String> =
        custom.filter(|(name, _)| away.is_none() || name == "content-type").collect();
    for (name, value) in &custom {
        let actual = request.headers.get(name);
        // The real value of a redacted header is unknown here, but it must not be the placeholder.
        let fits =
            if *value == REDACTED { actual.is_some_and(|actual| actual != REDACTED) } else { actual == Some(*value) };
        report.check(fits, delivered.t, || {
            format!("attempt {attempt} of run {run} has header {name} {actual:?}, but is defined with {value:?}")
        });
    }
    if !custom.contains_key("content-type") {
        let actual = request.headers.get("content-type").map(String::as_str);
        let expected = spec.payload.as_ref().map(|_| "application/json");
        report.check(actual == expected, delivered.t, || {
            format!("attempt {attempt} of run {run} has the content type {actual:?} instead of {expected:?}")
        });
    }
    let actual = request.headers.get("campanile-task").map(String::as_str);
    report.check(name.is_none() || actual == name, delivered.t, || {
        format!("attempt {attempt} of run {run} names task {actual:?} instead of {name:?}")
    });
    let unexpected =
        request.headers.keys().find(|name| !custom.contains_key(*name) && !DOCUMENTED_HEADERS.contains(&name.as_str()));
    report.check(unexpected.is_none(), delivered.t, || {
        format!("attempt {attempt} of run {run} has the unexpected header {unexpected:?}")
    });
    let signature = request.headers.get("webhook-signature").map(String::as_str);
    let fits = match secret {
        // Another host could replay a signed request as if it came from the cluster.
        _ if away.is_some() => signature.is_none(),
        Secret::None => signature.is_none(),
        Secret::Unknown => true,
        Secret::Known(secret) => signature.is_some() && signature == sign(secret, request).as_deref(),
    };
    report.check(fits, delivered.t, || {
        format!("attempt {attempt} of run {run} has the signature {signature:?}, which does not match its secret")
    });
}

const DOCUMENTED_HEADERS: [&str; 13] = [
    "campanile-cluster-id",
    "user-agent",
    "content-type",
    "webhook-id",
    "webhook-timestamp",
    "webhook-signature",
    "campanile-occurrence-id",
    "campanile-run-id",
    "campanile-task",
    "campanile-task-id",
    "campanile-attempt",
    "campanile-fencing-token",
    "campanile-scheduled-at",
];

/// Returns the path and query of a URL, as HTTP sends them.
fn path(url: &str) -> &str {
    let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
    let whole = after_scheme.find(['/', '?']).map_or("/", |from| &after_scheme[from..]);
    whole.split('#').next().unwrap_or(whole)
}

/// Returns the expected signature: `v1,` and the base64 of HMAC-SHA256 over `id.timestamp.body`.
fn sign(secret: &str, request: &Request) -> Option<String> {
    let base64 = base64::engine::general_purpose::STANDARD;
    let key = base64.decode(secret.strip_prefix("whsec_")?).ok()?;
    let id = request.headers.get("webhook-id")?;
    let at = request.headers.get("webhook-timestamp")?;
    let mut mac = Hmac::<Sha256>::new_from_slice(&key).ok()?;
    mac.update(format!("{id}.{at}.{}", request.body).as_bytes());
    Some(format!("v1,{}", base64.encode(mac.finalize().into_bytes())))
}

/// Returns a task's name, or its id if it has none.
fn name_of(facts: &Facts, task: TaskId) -> Option<String> {
    let task_facts = facts.tasks.get(&task)?;
    if let Some(row) = task_facts.rows.first() {
        return Some(if row.value.name.is_empty() { task.to_string() } else { row.value.name.clone() });
    }
    task_facts.final_view.map(|view| view.name.clone())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Secret<'h> {
    None,
    Known(&'h str),
    /// The secret is redacted, or no client saw the definition.
    Unknown,
}

/// The signing secrets that clients set, by task and version.
struct Secrets<'h>(BTreeMap<(TaskId, u32), Secret<'h>>);

impl<'h> Secrets<'h> {
    fn gather(facts: &Facts<'h>) -> Self {
        let mut secrets: BTreeMap<(TaskId, u32), Secret> = BTreeMap::new();
        for operation in &facts.operations {
            match (operation.action, operation.acknowledged()) {
                (Action::Put { spec, .. }, Some((_, Outcome::Written { task }))) => {
                    let known = secrets.entry((task.id, task.version)).or_insert(Secret::Unknown);
                    *known = if *known == Secret::Unknown { Secret::of(spec) } else { *known };
                }
                (_, Some((_, Outcome::Read { task }))) => {
                    secrets.entry((task.id, task.version)).or_insert(Secret::of(&task.spec));
                }
                _ => {}
            }
        }
        for (id, task) in &facts.tasks {
            if let Some(view) = task.final_view {
                secrets.entry((*id, view.version)).or_insert(Secret::of(&view.spec));
            }
        }
        Self(secrets)
    }

    fn of(&self, task: TaskId, version: u32) -> Secret<'h> {
        self.0.get(&(task, version)).copied().unwrap_or(Secret::Unknown)
    }
}

impl<'h> Secret<'h> {
    fn of(spec: &'h TaskSpec) -> Self {
        let Target::Http(target) = &spec.target else { return Self::None };
        match target.signing_secret.as_deref() {
            None => Self::None,
            // In a write, the placeholder means "keep the current secret".
            Some(REDACTED) => Self::Unknown,
            Some(secret) => Self::Known(secret),
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Change;
    use campanile_model::{HttpMethod, Json};
    use serde_json::json;

    use super::super::testing::*;
    use super::*;

    const NAME: &str = "delivery_content";
    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    /// Builds a correct delivery at second 10, and applies `change` to it.
    fn delivered(change: impl FnOnce(&mut crate::history::Delivery)) -> Script {
        delivered_of(|_| {}, change)
    }

    fn delivered_of(define: impl FnOnce(&mut TaskSpec), change: impl FnOnce(&mut crate::history::Delivery)) -> Script {
        let put = put_with(|spec| {
            let target = webhook(spec);
            target.url = "http://receiver/hook?a=1".into();
            target.method = HttpMethod::Put;
            target.headers.insert("X-Team".into(), "billing".into());
            target.signing_secret = Some(SECRET.into());
            spec.payload = Some(Json::from_value(&json!({"n": 1})));
            define(spec);
        });
        let run = fired(5, 10);
        let script = Script::new().invoke(1, put).wrote(1, Change::Created, 1).task(3, 1, 0);
        script.at(10_000).entry(5).row(&run).at(10_500).delivery(1, &run, |delivery| {
            let mut request = request(&run, 10);
            request.method = "PUT".into();
            request.path = "/hook?a=1".into();
            request.body = r#"{"n":1}"#.into();
            request.headers.insert("x-team".into(), "billing".into());
            request.headers.insert("content-type".into(), "application/json".into());
            let signature = sign(SECRET, &request).expect("a signature");
            request.headers.insert("webhook-signature".into(), signature);
            delivery.request = Some(Box::new(request));
            change(delivery);
        })
    }

    fn changed_to(change: impl FnOnce(&mut Request)) -> Script {
        delivered(|delivery| change(delivery.request.as_mut().expect("a request")))
    }

    #[test]
    fn request_matches_its_task_version() {
        accepts(NAME, delivered(|_| {}));
        refuses(NAME, changed_to(|request| request.method = "POST".into()));
        refuses(NAME, changed_to(|request| request.path = "/hook".into()));
        refuses(NAME, changed_to(|request| request.body = r#"{"n": 1}"#.into()));
        let header = |name: &'static str, value: &'static str| {
            changed_to(move |request| {
                request.headers.insert(name.into(), value.into());
            })
        };
        refuses(NAME, header("x-team", "sales"));
        refuses(NAME, header("content-type", "text/plain"));
        refuses(NAME, header("x-other", "1"));
        refuses(NAME, header("campanile-task", "b"));
        refuses(NAME, header("campanile-attempt", "2"));
        refuses(NAME, header("webhook-id", "t1-1"));
        refuses(NAME, header("webhook-signature", "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="));
        refuses(NAME, changed_to(|request| drop(request.headers.remove("webhook-signature"))));
        refuses(NAME, changed_to(|request| drop(request.headers.remove("content-type"))));
    }

    #[test]
    fn redirect_to_another_host_drops_custom_headers() {
        let moved = |to: &'static str| {
            move |spec: &mut TaskSpec| {
                let target = webhook(spec);
                target.url = format!("http://receiver{to}/hook?a=1");
                target.follow_redirects = true;
            }
        };
        let without = |names: &'static [&'static str]| {
            move |delivery: &mut crate::history::Delivery| {
                let headers = &mut delivery.request.as_mut().expect("a request").headers;
                names.iter().for_each(|name| drop(headers.remove(*name)));
            }
        };
        accepts(NAME, delivered_of(moved(SAME_HOST_REDIRECT), |_| {}));
        refuses(NAME, delivered_of(moved(SAME_HOST_REDIRECT), without(&["x-team"])));
        accepts(NAME, delivered_of(moved(OTHER_HOST_REDIRECT), without(&["x-team", "webhook-signature"])));
        refuses(NAME, delivered_of(moved(OTHER_HOST_REDIRECT), without(&["x-team"])));
        refuses(NAME, delivered_of(moved(OTHER_HOST_REDIRECT), without(&["webhook-signature"])));
    }

    #[test]
    fn unidentified_request_is_a_violation() {
        let stray = Event::Stray { node: NodeId(1), request: Box::new(request(&fired(5, 10), 10)) };
        refuses(NAME, delivered(|_| {}).event(stray));
    }

    #[test]
    fn the_timestamp_is_when_it_was_sent() {
        let stamped = |seconds: i64| {
            changed_to(move |request| {
                let at = (EPOCH / 1000 + seconds).to_string();
                request.headers.insert("webhook-timestamp".into(), at);
                let signature = sign(SECRET, request).expect("a signature");
                request.headers.insert("webhook-signature".into(), signature);
            })
        };
        accepts(NAME, stamped(10));
        refuses(NAME, stamped(8));
        refuses(NAME, stamped(11));
        accepts(NAME, stamped(11).clock_error(1000));
    }

    #[test]
    fn without_a_secret_there_is_no_signature() {
        let unsigned = |target: &mut TaskSpec| {
            webhook(target).signing_secret = None;
        };
        refuses(NAME, delivered_of(unsigned, |_| {}));
        let without = |delivery: &mut crate::history::Delivery| {
            drop(delivery.request.as_mut().expect("a request").headers.remove("webhook-signature"));
        };
        accepts(NAME, delivered_of(unsigned, without));
        let by_nodes = delivered_of(unsigned, |_| {}).done();
        let mut header = by_nodes.header.clone();
        header.webhook_secret = Some(SECRET.into());
        accepts(
            NAME,
            by_nodes
                .events
                .into_iter()
                .fold(Script::with_header(header), |script, timed| script.at(timed.t / 1000).event(timed.event)),
        );
        let redacted = |spec: &mut TaskSpec| {
            webhook(spec).signing_secret = Some(REDACTED.into());
        };
        accepts(NAME, delivered_of(redacted, |_| {}));
    }

    #[test]
    fn redacted_header_is_sent_with_its_real_value() {
        let hidden = |spec: &mut TaskSpec| drop(webhook(spec).headers.insert("X-Team".into(), REDACTED.into()));
        accepts(NAME, delivered_of(hidden, |_| {}));
        let as_read = |delivery: &mut crate::history::Delivery| {
            let headers = &mut delivery.request.as_mut().expect("a request").headers;
            headers.insert("x-team".into(), REDACTED.into());
        };
        refuses(NAME, delivered_of(hidden, as_read));
    }

    #[test]
    fn delivery_matches_the_row_of_its_token() {
        refuses(NAME, delivered(|delivery| delivery.attempt = 2));
        refuses(NAME, delivered(|delivery| delivery.token.0 += 1));
        refuses(NAME, delivered(|delivery| delivery.occurrence.scheduled_at = second(11)));
        not_applicable(NAME, Script::new().real().deliver(1, &fired(5, 10)));
    }

    #[test]
    fn path_keeps_the_query_and_drops_the_fragment() {
        for (url, expected) in
            [("http://a", "/"), ("http://a/", "/"), ("http://a:1/b/c?d=/e", "/b/c?d=/e"), ("http://a/b#c", "/b")]
        {
            assert_eq!(path(url), expected, "{url}");
        }
    }

    #[test]
    fn signs_as_the_specification_does() {
        let headers = [("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek"), ("webhook-timestamp", "1614265330")];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let body = r#"{"test": 2432232314}"#.into();
        let request = Request { method: String::new(), path: String::new(), headers: headers.into(), body };
        let signature = sign(SECRET, &request);
        assert_eq!(signature.as_deref(), Some("v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="));
    }
}
