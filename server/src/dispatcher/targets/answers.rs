//! Webhooks to a receiver that answers as it is told: what the request says, and what an answer means.

use std::sync::Arc;

use campanile_model::*;
use campanile_seam as seam;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Attempt, Egress, Ended, Networks, Reach, Targets};
use crate::policy::attempt::How;
use crate::testing::OneNode;
use crate::vault::{Secrets, Vault};

const BODY: &str = r#"{"due":"today"}"#;

struct Receiver {
    node: OneNode,
    listener: seam::Listener,
    targets: Targets,
}

impl Receiver {
    async fn start() -> Self {
        Self::with_room_for(usize::MAX).await
    }

    /// To which, as to all others, so many connections are kept.
    async fn with_room_for(connections: usize) -> Self {
        let (node, listener) = (OneNode::start().await, seam::Listener::bind("127.0.0.1:0").await.unwrap());
        let leaving = (Reach::new(Networks::default(), node.replica.clone(), None), Egress::default());
        let secrets = Secrets::new(Vault::default(), node.replica.clone());
        let targets = Targets::new(node.replica.clone(), node.clock.clone(), None, leaving, secrets, connections);
        Self { node, listener, targets }
    }

    async fn attempt(&self, timeout: Millis, follow_redirects: bool) -> Attempt {
        let headers = [("x-own".to_owned(), "yes".to_owned())].into();
        let url = format!("http://{}/hook", self.listener.local_addr().unwrap());
        let target = HttpTarget { headers, follow_redirects, ..HttpTarget::new(url) };
        let payload = Some(Json::from_value(&serde_json::json!({ "due": "today" })));
        let spec = TaskSpec { payload, timeout, ..TaskSpec::new(Vec::new(), Target::Http(target)) };
        self.node.put("a", spec.clone()).await;
        let run = self.node.run(self.node.trigger("a").await);
        let (ends_by, starts_by) = (None, None);
        Attempt { run, spec: Arc::new(spec), task_name: "a".into(), namespace: "default".into(), ends_by, starts_by }
    }

    /// What comes of an attempt that gets these answers, one after the other, and what was asked for.
    async fn deliver(&self, attempt: &Attempt, answers: &[&str]) -> (Ended, Vec<String>) {
        tokio::join!(self.targets.deliver(attempt), self.answer(answers))
    }

    async fn answer(&self, answers: &[&str]) -> Vec<String> {
        let mut requests = Vec::new();
        for answer in answers {
            let answer = format!("HTTP/1.1 {answer}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            requests.push(self.say(&answer).await);
        }
        requests
    }

    /// Answers a request with just this text, and closes the connection.
    async fn say(&self, answer: &str) -> String {
        self.say_and_stay(answer).await.0
    }

    async fn say_and_stay(&self, answer: &str) -> (String, seam::Stream) {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(BODY.as_bytes()) {
            request.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        (String::from_utf8(request).unwrap(), stream)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_says_what_is_to_follow() {
    let receiver = Receiver::start().await;
    let attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let (at_some_time, later) = (How::Failed { wait: None }, How::Failed { wait: Some(Millis::from_secs(7)) });
    for (answer, how, error) in [
        ("200 OK", How::Succeeded, ""),
        ("204 No Content", How::Succeeded, ""),
        ("410 Gone", How::Gone, "receiver is gone (410): the task is paused"),
        ("429 Too Many Requests", later, "receiver answered 429 Too Many Requests"),
        ("503 Service Unavailable", later, "receiver answered 503 Service Unavailable"),
        ("500 Internal Server Error", at_some_time, "receiver answered 500 Internal Server Error"),
        ("600 Odd", at_some_time, "receiver answered 600"),
        ("404 Not Found", How::Refused, "receiver answered 404 Not Found"),
        ("450 Odd", How::Refused, "receiver answered 450"),
        ("302 Found", How::Refused, "receiver answered 302 Found"),
    ] {
        let (ended, _) = receiver.deliver(&attempt, &[&format!("{answer}\r\nlocation: /\r\nretry-after: 7")]).await;
        assert_eq!(ended, Ended { how, status: answer[..3].parse().ok(), error: error.into() });
    }
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_says_what_it_is_about() {
    let receiver = Receiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let fan = Some(Fan::Part(Part { of: attempt.run.id, index: 1, total: 3 }));
    let flow = Flow { trace: Some("00-1-2-01".into()), fan, ..Flow::default() };
    attempt.run.flow = codec::Later(Some(Box::new(RunFlow { flow, ..RunFlow::default() })));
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
async fn an_odd_head_is_read_as_far_as_it_can_be() {
    let receiver = Receiver::start().await;
    let attempt = receiver.attempt(Millis::from_secs(30), false).await;
    for odd in ["retry-after : 7", "retry-after:\r\n 7", "@odd\r\nretry-after: 7"] {
        let (ended, _) = receiver.deliver(&attempt, &[&format!("503 Busy\r\n{odd}")]).await;
        assert_eq!(ended.how, How::Failed { wait: Some(Millis::from_secs(7)) }, "{odd:?}");
    }
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_does_not_answer_is_given_up_in_time() {
    let receiver = Receiver::start().await;
    let attempt = receiver.attempt(Millis(50), false).await;
    let silent = |error: &str| Ended { how: How::TimedOut, status: None, error: error.into() };
    assert_eq!(receiver.targets.deliver(&attempt).await, silent("no answer within 50ms"));
    let late = Attempt { ends_by: Some(receiver.node.clock.instant()), ..attempt };
    let too_late = silent("no answer within 0s, when the run's deadline had come");
    assert_eq!(receiver.targets.deliver(&late).await, too_late);
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn why_there_is_no_answer_is_said_in_words() {
    let receiver = Receiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let later = How::Failed { wait: None };
    for (answer, error) in [
        ("", "the receiver closed the connection before it answered"),
        ("what?\r\n\r\n", "the head of the receiver's answer cannot be read: "),
    ] {
        let (ended, _) = tokio::join!(receiver.targets.deliver(&attempt), receiver.say(answer));
        assert_eq!((ended.how, ended.status), (later, None));
        assert!(ended.error.starts_with(error), "{answer:?}: {}", ended.error);
    }
    let closed = seam::Listener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    for (url, how, error) in [
        (format!("http://{closed}/"), later, "cannot be reached: "),
        ("http://169.254.169.254/".to_owned(), How::Refused, "where webhooks may not go"),
    ] {
        Arc::make_mut(&mut attempt.spec).target = Target::Http(HttpTarget::new(url));
        let ended = receiver.targets.deliver(&attempt).await;
        assert_eq!((ended.how, ended.status), (how, None));
        assert!(ended.error.contains(error), "{}", ended.error);
    }
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_says_where_its_webhooks_go_and_through_whom() {
    let receiver = Receiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let proxy = Some(format!("http://user:{{{{ secrets.word }}}}@{}", receiver.listener.local_addr().unwrap()));
    let rules = [
        NetworkRules { deny: vec!["127.0.0.0/8".into()], ..NetworkRules::default() },
        NetworkRules { proxy, ..NetworkRules::default() },
    ];
    let [denies, goes_through] = rules.map(|networks| Command::SetNetworks { namespace: "default".into(), networks });
    assert_eq!(receiver.node.write(denies).await, Reply::Done);
    let later = How::Failed { wait: None };
    let closed = seam::Listener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    // A connection that one may use is not for all.
    for (reach_denied, how) in [(false, How::Refused), (true, later), (false, How::Refused)] {
        let target = HttpTarget { reach_denied, ..HttpTarget::new(format!("http://{closed}/")) };
        Arc::make_mut(&mut attempt.spec).target = Target::Http(target);
        assert_eq!(receiver.targets.deliver(&attempt).await.how, how, "{reach_denied}");
    }
    assert_eq!(receiver.node.write(goes_through).await, Reply::Done);
    Arc::make_mut(&mut attempt.spec).target = Target::Http(HttpTarget::new("http://receiver.invalid/hook"));
    let ended = receiver.targets.deliver(&attempt).await;
    assert_eq!(ended.how, later, "the secret may be put there yet");
    assert!(ended.error.contains("there is no secret \"word\""), "{}", ended.error);
    let secret = Box::new(Secret { hosts: Vec::new(), value: "word".into(), before: None, changed_at: Timestamp::MIN });
    let (namespace, name) = ("default".into(), "word".into());
    let put = Command::PutSecret { namespace, name, secret, instead_of: None };
    assert_eq!(receiver.node.write(put).await, Reply::Done);
    let (ended, requests) = receiver.deliver(&attempt, &["200 OK"]).await;
    assert_eq!(ended.how, How::Succeeded);
    let request = &requests[0];
    assert!(request.starts_with("POST http://receiver.invalid/hook HTTP/1.1\r\n"), "{request}");
    assert!(request.contains("proxy-authorization: Basic dXNlcjp3b3Jk\r\n"), "{request}");
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_has_moved_is_followed_a_few_times() {
    let receiver = Receiver::start().await;
    let attempt = receiver.attempt(Millis::from_secs(30), true).await;
    let answers = [
        "307 Temporary Redirect\r\nlocation: /1",
        "308 Permanent Redirect\r\nlocation: /2",
        "301 Moved Permanently\r\nlocation: /3",
        "302 Found\r\nlocation: /4",
    ];
    let (ended, requests) = receiver.deliver(&attempt, &answers).await;
    let asked: Vec<_> = requests.iter().filter_map(|request| request.lines().next()).collect();
    assert_eq!(asked, ["/hook", "/1", "/2", "/3"].map(|path| format!("POST {path} HTTP/1.1")));
    assert_eq!(ended, Ended { how: How::Refused, status: Some(302), error: "receiver answered 302 Found".into() });
    receiver.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_has_forgotten_the_connection_is_asked_again_at_once_on_another() {
    let receiver = Receiver::start().await;
    let mut attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let Receiver { node, listener, targets } = receiver;
    seam::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            seam::spawn(async move {
                // It answers once on each connection, and closes it when it is asked again.
                let mut answers = ["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"].into_iter();
                let mut heard = Vec::new();
                while let Ok(byte) = stream.read_u8().await {
                    heard.push(byte);
                    if heard.ends_with(BODY.as_bytes()) {
                        let Some(answer) = answers.next() else { return };
                        let _ = stream.write_all(answer.as_bytes()).await;
                        let _ = stream.flush().await;
                    }
                }
            });
        }
    });
    let mut ended = targets.deliver(&attempt).await;
    assert_eq!(ended.how, How::Succeeded, "{}", ended.error);
    // A connection is kept a moment after its answer: until then there are new ones.
    for _ in 0..99 {
        if ended.how == How::Succeeded {
            ended = targets.deliver(&attempt).await;
        }
    }
    assert_eq!(ended.how, How::FailedFor { wait: Millis(0) }, "{}", ended.error);
    assert!(ended.error.ends_with("at once again on another"), "{}", ended.error);
    attempt.run.attempt = 2;
    for _ in 0..3 {
        assert_eq!(targets.deliver(&attempt).await.how, How::Succeeded, "it has a connection of its own");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn where_there_is_no_room_for_more_connections_none_is_kept() {
    let receiver = Receiver::with_room_for(0).await;
    let attempt = receiver.attempt(Millis::from_secs(30), false).await;
    let answer = receiver.say_and_stay("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
    let (ended, (_, mut stream)) = tokio::join!(receiver.targets.deliver(&attempt), answer);
    assert_eq!(ended.how, How::Succeeded);
    let closed = seam::timeout(std::time::Duration::from_secs(20), stream.read_u8()).await;
    assert!(closed.expect("it is closed at once").is_err());
    receiver.node.stop().await;
}
