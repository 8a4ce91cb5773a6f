//! A local webhook receiver that records every request. Tests, the demo and the benchmarks compare its log with the
//! history that the cluster reports.
//!
//! It runs on its own thread, so that the caller's load does not show up as lateness. It must never merge or drop
//! deliveries: the history check needs to see repeats.

use std::collections::HashSet;
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use campanile_model::{OccurrenceId, RunId, Timestamp, Token};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::clock::Micros;

/// The listen backlog.
const BACKLOG: i32 = 4096;

/// One webhook request from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub occurrence: OccurrenceId,
    pub run: RunId,
    pub attempt: u32,
    pub token: Token,
    /// From the request's header. It equals the time in `occurrence`; otherwise the request counts as malformed.
    pub scheduled_at: Timestamp,
    /// When the request's headers had been read.
    pub received_at: Micros,
    /// The HTTP status of the response.
    pub status: u16,
    /// The task's name.
    pub task: String,
}

impl Delivery {
    pub fn lateness_us(&self) -> i64 {
        self.received_at.after(self.scheduled_at)
    }

    pub fn was_accepted(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// How the receiver responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behaviour {
    pub status: StatusCode,
    /// The delay before each response.
    pub delay: Duration,
    /// The first `fail_first` attempts of every run get a 500 instead of `status`.
    pub fail_first: u32,
}

impl Default for Behaviour {
    /// Responds with 200 immediately.
    fn default() -> Self {
        Self { status: StatusCode::OK, delay: Duration::ZERO, fail_first: 0 }
    }
}

/// How many requests have arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub deliveries: usize,
    /// Distinct occurrences among the deliveries.
    pub occurrences: usize,
    /// Requests that were not valid webhooks.
    pub malformed: usize,
}

/// Everything received, in arrival order.
#[derive(Clone, Debug, Default)]
pub struct Received {
    pub deliveries: Vec<Delivery>,
    /// The error for each request that was not a valid webhook.
    pub malformed: Vec<String>,
}

#[derive(Debug, Default)]
struct Log {
    received: Received,
    occurrences: HashSet<OccurrenceId>,
}

#[derive(Debug)]
struct Shared {
    log: Mutex<Log>,
    behaviour: RwLock<Behaviour>,
    counts: watch::Sender<Counts>,
}

/// A running receiver; dropping it closes it.
#[derive(Debug)]
pub struct Receiver {
    address: SocketAddr,
    shared: Arc<Shared>,
    counts: watch::Receiver<Counts>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Receiver {
    /// Listens on a free loopback port.
    pub fn start() -> Result<Self> {
        Self::start_at(SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    /// Listens at an address; port 0 picks a free port.
    pub fn start_at(address: SocketAddr) -> Result<Self> {
        let listener = StdListener::bind(address).with_context(|| format!("listening at {address}"))?;
        listener.set_nonblocking(true)?;
        // In a burst the nodes open many connections, and one that overflows the backlog is retried only a second
        // later. The socket already listens, so this call only enlarges the backlog.
        rustix::net::listen(&listener, BACKLOG)?;
        let address = listener.local_addr()?;
        let (sender, counts) = watch::channel(Counts::default());
        let shared = Arc::new(Shared { log: Mutex::default(), behaviour: RwLock::default(), counts: sender });
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let on_thread = shared.clone();
        let thread = std::thread::Builder::new().name("receiver".into()).spawn(move || {
            // Dropping the runtime afterwards closes every connection.
            runtime.block_on(async {
                tokio::select! {
                    () = accept(listener, on_thread) => {}
                    _ = stopped => {}
                }
            });
        })?;
        Ok(Self { address, shared, counts, stop: Some(stop), thread: Some(thread) })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a webhook URL for this receiver.
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// Changes how the receiver responds from now on.
    pub fn set_behaviour(&self, behaviour: Behaviour) {
        *self.shared.behaviour.write().unwrap_or_else(|poisoned| poisoned.into_inner()) = behaviour;
    }

    pub fn counts(&self) -> Counts {
        *self.counts.borrow()
    }

    /// Returns everything received so far.
    pub fn received(&self) -> Received {
        self.shared.log().received.clone()
    }

    /// Returns everything received so far, and resets the log and the counts.
    pub fn drain(&self) -> Received {
        let mut log = self.shared.log();
        self.shared.counts.send_replace(Counts::default());
        std::mem::take(&mut *log).received
    }

    /// Returns the deliveries from index `start` on.
    pub fn deliveries_from(&self, start: usize) -> Vec<Delivery> {
        self.shared.log().received.deliveries.get(start..).unwrap_or_default().to_vec()
    }

    /// Waits until the counts satisfy `condition`. Returns false on timeout.
    pub async fn wait_for(&self, within: Duration, condition: impl FnMut(&Counts) -> bool) -> bool {
        let mut counts = self.counts.clone();
        matches!(timeout(within, counts.wait_for(condition)).await, Ok(Ok(_)))
    }

    /// Waits until `count` distinct occurrences have arrived. Returns false on timeout.
    pub async fn wait_occurrences(&self, count: usize, within: Duration) -> bool {
        self.wait_for(within, |counts| counts.occurrences >= count).await
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic on that thread has already been printed, and shows up as missing deliveries.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn record(&self, outcome: Result<Delivery, String>) {
        let mut log = self.log();
        match outcome {
            Ok(delivery) => {
                log.occurrences.insert(delivery.occurrence);
                log.received.deliveries.push(delivery);
            }
            Err(error) => log.received.malformed.push(error),
        }
        // Publish under the lock, so that the counts never go backwards.
        self.counts.send_replace(Counts {
            deliveries: log.received.deliveries.len(),
            occurrences: log.occurrences.len(),
            malformed: log.received.malformed.len(),
        });
    }
}

async fn accept(listener: StdListener, shared: Arc<Shared>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            shared.record(Err(format!("the receiver cannot listen: {error}")));
            return;
        }
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(serve(stream, shared.clone()));
            }
            // Out of file descriptors, or the connection was reset before the accept. Try again.
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn serve(stream: TcpStream, shared: Arc<Shared>) {
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let service = service_fn(|request| respond(request, &shared));
    // A killed node breaks its connections; the requests that it sent before are already recorded.
    let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

async fn respond(request: Request<Incoming>, shared: &Shared) -> Result<Response<Full<Bytes>>, Infallible> {
    let received_at = Micros::now();
    let behaviour = *shared.behaviour.read().unwrap_or_else(|poisoned| poisoned.into_inner());
    let (head, body) = request.into_parts();
    let outcome = parse_delivery(&head.headers, received_at).map(|delivery| {
        let fails = delivery.attempt <= behaviour.fail_first;
        let status = if fails { StatusCode::INTERNAL_SERVER_ERROR } else { behaviour.status };
        Delivery { status: status.as_u16(), ..delivery }
    });
    let status = outcome.as_ref().map_or(StatusCode::BAD_REQUEST, |delivery| {
        StatusCode::from_u16(delivery.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    });
    shared.record(outcome.map_err(|error| format!("{} {}: {error:#}", head.method, head.uri)));
    // Drain the body so that the connection can be reused. A truncated body does not matter here.
    let _ = body.collect().await;
    if !behaviour.delay.is_zero() {
        sleep(behaviour.delay).await;
    }
    let mut response = Response::new(Full::new(Bytes::new()));
    *response.status_mut() = status;
    Ok(response)
}

fn parse_delivery(headers: &HeaderMap, received_at: Micros) -> Result<Delivery> {
    let occurrence: OccurrenceId = parse_header(headers, "campanile-occurrence-id")?;
    let delivery = Delivery {
        occurrence,
        run: parse_header(headers, "campanile-run-id")?,
        attempt: parse_header(headers, "campanile-attempt")?,
        token: Token(parse_header(headers, "campanile-fencing-token")?),
        scheduled_at: parse_header(headers, "campanile-scheduled-at")?,
        received_at,
        status: 0,
        task: parse_header(headers, "campanile-task")?,
    };
    let id: String = parse_header(headers, "webhook-id")?;
    anyhow::ensure!(
        id.split('_').next() == Some(&occurrence.to_string()),
        "webhook-id {id} does not match the occurrence {occurrence}"
    );
    let scheduled_at = delivery.scheduled_at;
    anyhow::ensure!(
        scheduled_at == occurrence.scheduled_at,
        "campanile-scheduled-at {scheduled_at} does not match the time of {occurrence}"
    );
    anyhow::ensure!(delivery.attempt > 0, "campanile-attempt is 0");
    Ok(delivery)
}

fn parse_header<T: FromStr<Err: std::fmt::Display>>(headers: &HeaderMap, name: &'static str) -> Result<T> {
    let value = headers.get(name).with_context(|| format!("missing header {name}"))?;
    let text = value.to_str().map_err(|_| anyhow!("header {name} is not text"))?;
    text.parse().map_err(|error| anyhow!("header {name}: {text:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn request(task: u64, attempt: u32) -> String {
        format!(
            "POST /hook HTTP/1.1\r\nhost: x\r\nwebhook-id: t{task}-1000\r\ncampanile-occurrence-id: t{task}-1000\r\n\
             campanile-run-id: r7\r\ncampanile-attempt: {attempt}\r\ncampanile-fencing-token: 9\r\ncampanile-task: n\r\n\
             campanile-scheduled-at: 1970-01-01T00:00:01Z\r\ncontent-length: 2\r\n\r\n{{}}"
        )
    }

    /// Sends the requests on one connection, and returns the response statuses.
    async fn send(receiver: &Receiver, requests: &[String]) -> Vec<u16> {
        let mut stream = TcpStream::connect(receiver.address()).await.unwrap();
        let mut statuses = Vec::new();
        for request in requests {
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            while !response.ends_with(b"\r\n\r\n") {
                response.push(stream.read_u8().await.unwrap());
            }
            statuses.push(std::str::from_utf8(&response[9..12]).unwrap().parse().unwrap());
        }
        statuses
    }

    #[tokio::test]
    async fn records_every_request_including_repeats() {
        let receiver = Receiver::start().unwrap();
        assert_eq!(send(&receiver, &[request(1, 1), request(2, 1), request(1, 2)]).await, [200, 200, 200]);
        assert!(receiver.wait_for(Duration::from_secs(5), |counts| counts.deliveries == 3).await);
        assert_eq!(receiver.counts(), Counts { deliveries: 3, occurrences: 2, malformed: 0 });
        let last = &receiver.deliveries_from(2)[0];
        assert_eq!((last.run, last.attempt, last.token, last.status), (RunId(7), 2, Token(9), 200));
        assert_eq!(last.scheduled_at, Timestamp::from_millis(1000));
        assert!(last.lateness_us() > 0);
    }

    #[tokio::test]
    async fn responds_as_configured() {
        let receiver = Receiver::start().unwrap();
        receiver.set_behaviour(Behaviour { fail_first: 1, status: StatusCode::ACCEPTED, ..Behaviour::default() });
        assert_eq!(send(&receiver, &[request(1, 1), request(1, 2)]).await, [500, 202]);
        let accepted: Vec<_> = receiver.received().deliveries.iter().map(Delivery::was_accepted).collect();
        assert_eq!(accepted, [false, true]);
    }

    #[tokio::test]
    async fn invalid_webhooks_are_recorded_as_malformed() {
        let receiver = Receiver::start().unwrap();
        let other_instant = request(1, 1).replace("00:00:01Z", "00:00:02Z");
        let other_id = request(1, 1).replace("webhook-id: t1", "webhook-id: t2");
        let bare = "GET / HTTP/1.1\r\nhost: x\r\n\r\n".to_owned();
        assert_eq!(send(&receiver, &[other_instant, other_id, bare, request(3, 0)]).await, [400; 4]);
        assert_eq!(receiver.counts(), Counts { deliveries: 0, occurrences: 0, malformed: 4 });
    }
}
