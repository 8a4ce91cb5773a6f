//! Tests of webhooks against a scripted receiver: the request's content, and the meaning of each response.

use std::sync::Arc;

use campanile_model::*;
use campanile_seam as seam;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Attempt, SendResult, Targets};
use crate::egress::{Egress, NetworkPolicy, Networks};
use crate::policy::attempt::ResultKind;
use crate::secrets::vault::{Secrets, Vault};
use crate::testing::OneNode;

const BODY: &str = r#"{"due":"today"}"#;

struct MockReceiver {
    node: OneNode,
    listener: seam::Listener,
    targets: Targets,
}

impl MockReceiver {
    async fn start() -> Self {
        Self::with_max_open(usize::MAX).await
    }

    /// Starts a receiver. Connections are kept alive only while fewer than `connections` are open.
    async fn with_max_open(connections: usize) -> Self {
        let node = OneNode::start().await;
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let policy = NetworkPolicy::new(Networks::default(), node.replica.clone(), None);
        let secrets = Secrets::new(Vault::default(), node.replica.clone());
        let targets = Targets::new(
            node.replica.clone(),
            node.clock.clone(),
            None,
            policy,
            Egress::default(),
            secrets,
            connections,
        );
        Self { node, listener, targets }
    }

    async fn attempt(&self, timeout: Millis, follow_redirects: bool) -> Attempt {
        let headers = [("x-own".to_owned(), "yes".to_owned())].into();
        let url = format!("http://{}/hook", self.listener.local_addr().unwrap());
        let target = HttpTarget { headers, follow_redirects, ..HttpTarget::new(url) };
        let payload = Some(Json::from_value(&serde_json::json!({ "due": "today" })));
        let spec = TaskSpec { payload, timeout, ..TaskSpec::plain(Vec::new(), Target::Http(target)) };
        self.node.put("a", spec.clone()).await;
        let run = self.node.run(self.node.trigger("a").await);
        let ends_by = None;
        let starts_by = None;
        Attempt { run, spec: Arc::new(spec), task_name: "a".into(), namespace: "default".into(), ends_by, starts_by }
    }

    /// Delivers an attempt and serves these responses in order. Returns the result and the requests received.
    async fn deliver(&self, attempt: &Attempt, responses: &[&str]) -> (SendResult, Vec<String>) {
        tokio::join!(self.targets.deliver(attempt), self.respond(responses))
    }

    async fn respond(&self, responses: &[&str]) -> Vec<String> {
        let mut requests = Vec::new();
        for response in responses {
            let response = format!("HTTP/1.1 {response}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            requests.push(self.respond_raw(&response).await);
        }
        requests
    }

    /// Responds to one request with exactly this text, and closes the connection.
    async fn respond_raw(&self, response: &str) -> String {
        self.respond_and_keep_open(response).await.0
    }

    async fn respond_and_keep_open(&self, response: &str) -> (String, seam::Stream) {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(BODY.as_bytes()) {
            request.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        (String::from_utf8(request).unwrap(), stream)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_determines_the_outcome() {
    let receiver = MockReceiver::start().await;
    let attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let retry = ResultKind::Failed { wait: None };
    let retry_after = ResultKind::Failed { wait: Some(Millis::from_secs(7)) };
    for (response, how, error) in [
        ("200 OK", ResultKind::Succeeded, ""),
        ("204 No Content", ResultKind::Succeeded, ""),
        ("410 Gone", ResultKind::Gone, "receiver is gone (410): the task is paused"),
        ("429 Too Many Requests", retry_after, "receiver answered 429 Too Many Requests"),
        ("503 Service Unavailable", retry_after, "receiver answered 503 Service Unavailable"),
        ("500 Internal Server Error", retry, "receiver answered 500 Internal Server Error"),
        ("600 Odd", retry, "receiver answered 600"),
        ("404 Not Found", ResultKind::Permanent, "receiver answered 404 Not Found"),
        ("450 Odd", ResultKind::Permanent, "receiver answered 450"),
        ("302 Found", ResultKind::Permanent, "receiver answered 302 Found"),
    ] {
        let (ended, _) = receiver.deliver(&attempt, &[&format!("{response}\r\nlocation: /\r\nretry-after: 7")]).await;
        assert_eq!(
            ended,
            SendResult {
                kind: how,
                status: response[..3].parse().ok(),
                error: error.into(),
                output: None,
                was_sent: true
            }
        );
    }
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_has_the_documented_headers() {
    let receiver = MockReceiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let fan = Some(FanOut::Part(Part { of: attempt.run.id, index: 1, total: 3 }));
    let flow = RunPolicy { trace: Some("00-1-2-01".into()), fan, ..RunPolicy::default() };
    attempt.run.flow = codec::Trailing(Some(Box::new(RunPolicyState { flow, ..RunPolicyState::default() })));
    let (_, requests) = receiver.deliver(&attempt, &["200 OK"]).await;
    assert!(requests[0].starts_with("POST /hook HTTP/1.1\r\n"), "{}", requests[0]);
    let run = &attempt.run;
    let occurrence = run.occurrence().to_string();
    let cluster = receiver.node.replica.cluster_id().unwrap().to_string();
    for (name, value) in [
        ("user-agent", concat!("campanile/", env!("CARGO_PKG_VERSION")).to_owned()),
        ("content-type", "application/json".to_owned()),
        ("x-own", "yes".to_owned()),
        ("webhook-id", format!("{occurrence}_{}", &cluster[..8])),
        ("campanile-cluster-id", cluster),
        ("webhook-timestamp", "1000000020".to_owned()),
        ("campanile-occurrence-id", occurrence),
        ("campanile-run-id", run.id.to_string()),
        ("campanile-task", "a".to_owned()),
        ("campanile-task-id", run.task.to_string()),
        ("campanile-attempt", "1".to_owned()),
        ("campanile-fencing-token", run.token.to_string()),
        ("campanile-scheduled-at", run.scheduled_at.to_string()),
        ("campanile-part-index", "1".to_owned()),
        ("campanile-part-total", "3".to_owned()),
        ("traceparent", "00-1-2-01".to_owned()),
    ] {
        assert!(requests[0].contains(&format!("\r\n{name}: {value}\r\n")), "{name}: {}", requests[0]);
    }
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_response_headers_are_tolerated() {
    let receiver = MockReceiver::start().await;
    let attempt = receiver.attempt(Millis::from_secs(30), false).await;
    for odd in ["retry-after : 7", "retry-after:\r\n 7", "@odd\r\nretry-after: 7"] {
        let (ended, _) = receiver.deliver(&attempt, &[&format!("503 Busy\r\n{odd}")]).await;
        assert_eq!(ended.kind, ResultKind::Failed { wait: Some(Millis::from_secs(7)) }, "{odd:?}");
    }
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_receiver_times_out() {
    let receiver = MockReceiver::start().await;
    let attempt = receiver.attempt(Millis(50), false).await;
    let timed_out = |error: &str| SendResult {
        kind: ResultKind::TimedOut,
        status: None,
        error: error.into(),
        output: None,
        was_sent: true,
    };
    assert_eq!(receiver.targets.deliver(&attempt).await, timed_out("no answer within 50ms"));
    let late = Attempt { ends_by: Some(receiver.node.clock.instant()), ..attempt };
    let too_late = timed_out("no answer within 0s, cut short by the run's deadline");
    assert_eq!(receiver.targets.deliver(&late).await, too_late);
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transport_failures_have_readable_errors() {
    let receiver = MockReceiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let retry = ResultKind::Failed { wait: None };
    for (response, error) in [
        ("", "the receiver closed the connection before it answered"),
        ("what?\r\n\r\n", "cannot parse the receiver's response headers: "),
    ] {
        let (ended, _) = tokio::join!(receiver.targets.deliver(&attempt), receiver.respond_raw(response));
        assert_eq!((ended.kind, ended.status), (retry, None));
        assert!(ended.error.starts_with(error), "{response:?}: {}", ended.error);
    }
    let closed = seam::Listener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    Arc::make_mut(&mut attempt.spec).target = Target::Http(HttpTarget::new(format!("http://{closed}/")));
    let ended = receiver.targets.deliver(&attempt).await;
    assert_eq!((ended.kind, ended.status), (retry, None));
    assert!(ended.error.contains("cannot be reached: "), "{}", ended.error);
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_network_rules_and_proxy_are_applied() {
    let receiver = MockReceiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let proxy = Some(format!("http://user:{{{{ secrets.word }}}}@{}", receiver.listener.local_addr().unwrap()));
    let rules = [
        NetworkRules { deny: vec!["127.0.0.0/8".into()], ..NetworkRules::default() },
        NetworkRules { proxy, ..NetworkRules::default() },
    ];
    let [denies, sets_proxy] = rules.map(|networks| Command::SetNetworks { namespace: "default".into(), networks });
    assert_eq!(receiver.node.write(denies).await, Reply::Done);
    let retry = ResultKind::Failed { wait: None };
    let closed = seam::Listener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    // A task with `reach_denied` must not share its connections with other tasks.
    for (reach_denied, how) in [(false, ResultKind::Permanent), (true, retry), (false, ResultKind::Permanent)] {
        let target = HttpTarget { reach_denied, ..HttpTarget::new(format!("http://{closed}/")) };
        Arc::make_mut(&mut attempt.spec).target = Target::Http(target);
        assert_eq!(receiver.targets.deliver(&attempt).await.kind, how, "{reach_denied}");
    }
    assert_eq!(receiver.node.write(sets_proxy).await, Reply::Done);
    Arc::make_mut(&mut attempt.spec).target = Target::Http(HttpTarget::new("http://receiver.invalid/hook"));
    let ended = receiver.targets.deliver(&attempt).await;
    assert_eq!(ended.kind, retry, "the secret may still be created");
    assert!(ended.error.contains("there is no secret \"word\""), "{}", ended.error);
    let secret = Box::new(Secret { hosts: Vec::new(), value: "word".into(), before: None, changed_at: Timestamp::MIN });
    let namespace = "default".into();
    let name = "word".into();
    let put = Command::PutSecret { namespace, name, secret, instead_of: None };
    assert_eq!(receiver.node.write(put).await, Reply::Done);
    let (ended, requests) = receiver.deliver(&attempt, &["200 OK"]).await;
    assert_eq!(ended.kind, ResultKind::Succeeded);
    let request = &requests[0];
    assert!(request.starts_with("POST http://receiver.invalid/hook HTTP/1.1\r\n"), "{request}");
    assert!(request.contains("proxy-authorization: Basic dXNlcjp3b3Jk\r\n"), "{request}");
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_are_followed_up_to_the_limit() {
    let receiver = MockReceiver::start().await;
    let attempt = receiver.attempt(Millis::from_secs(30), true).await;
    let responses = [
        "307 Temporary Redirect\r\nlocation: /1",
        "308 Permanent Redirect\r\nlocation: /2",
        "301 Moved Permanently\r\nlocation: /3",
        "302 Found\r\nlocation: /4",
    ];
    let (ended, requests) = receiver.deliver(&attempt, &responses).await;
    let request_lines: Vec<_> = requests.iter().filter_map(|request| request.lines().next()).collect();
    assert_eq!(request_lines, ["/hook", "/1", "/2", "/3"].map(|path| format!("POST {path} HTTP/1.1")));
    assert_eq!(
        ended,
        SendResult {
            kind: ResultKind::Permanent,
            status: Some(302),
            error: "receiver answered 302 Found".into(),
            output: None,
            was_sent: true
        }
    );
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_connection_is_retried_at_once_on_a_new_one() {
    let receiver = MockReceiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let MockReceiver { node, listener, targets } = receiver;
    seam::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            seam::spawn(async move {
                // The receiver responds once per connection, and closes it on the second request.
                let mut responses = ["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"].into_iter();
                let mut received = Vec::new();
                while let Ok(byte) = stream.read_u8().await {
                    received.push(byte);
                    if received.ends_with(BODY.as_bytes()) {
                        let Some(response) = responses.next() else { return };
                        let _ = stream.write_all(response.as_bytes()).await;
                        let _ = stream.flush().await;
                    }
                }
            });
        }
    });
    let mut ended = targets.deliver(&attempt).await;
    assert_eq!(ended.kind, ResultKind::Succeeded, "{}", ended.error);
    // A connection returns to the pool shortly after its response. Until then, attempts open new ones.
    for _ in 0..99 {
        if ended.kind == ResultKind::Succeeded {
            ended = targets.deliver(&attempt).await;
        }
    }
    assert_eq!(ended.kind, ResultKind::RetryAfter { wait: Millis(0) }, "{}", ended.error);
    assert!(ended.error.ends_with("retrying at once on a new one)"), "{}", ended.error);
    attempt.run.attempt = 2;
    for _ in 0..3 {
        assert_eq!(targets.deliver(&attempt).await.kind, ResultKind::Succeeded, "a retry uses a new connection");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_not_pooled_at_the_open_limit() {
    let receiver = MockReceiver::with_max_open(0).await;
    let attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let response = receiver.respond_and_keep_open("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
    let (ended, (_, mut stream)) = tokio::join!(receiver.targets.deliver(&attempt), response);
    assert_eq!(ended.kind, ResultKind::Succeeded);
    let closed = seam::timeout(std::time::Duration::from_secs(20), stream.read_u8()).await;
    assert!(closed.expect("it is closed at once").is_err());
    receiver.node.stop().await;
}
