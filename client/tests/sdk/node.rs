//! A scripted mock node: it responds to each request with the next step of its script, and records the requests.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

#[derive(Clone, Debug)]
pub enum Step {
    Reply {
        status: u16,
        body: String,
        retry_after_secs: Option<u64>,
    },
    /// Read the request, then close the connection.
    Disconnect,
    /// Read the request, and never respond.
    Hang,
}

impl Step {
    pub fn new(status: u16, body: &str) -> Self {
        Self::Reply { status, body: body.into(), retry_after_secs: None }
    }

    pub fn retry_after(self, secs: u64) -> Self {
        match self {
            Self::Reply { status, body, .. } => Self::Reply { status, body, retry_after_secs: Some(secs) },
            other => other,
        }
    }
}

pub fn problem(status: u16, code: &str) -> Step {
    let body = serde_json::json!({
        "type": format!("/v1/errors/{code}"), "title": code, "status": status, "code": code, "detail": "as scripted",
        "retryable": status != 412,
    });
    Step::new(status, &body.to_string())
}

#[derive(Clone, Debug)]
pub struct RecordedRequest {
    /// Method, path and query.
    pub line: String,
    pub body: String,
    headers: http::HeaderMap,
}

impl RecordedRequest {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

#[derive(Default)]
struct Shared {
    script: Mutex<VecDeque<Step>>,
    requests: Mutex<Vec<RecordedRequest>>,
    connections: AtomicUsize,
}

pub struct Node {
    endpoint: String,
    shared: Arc<Shared>,
}

impl Node {
    pub async fn start(script: Vec<Step>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let shared = Arc::new(Shared { script: Mutex::new(script.into()), ..Shared::default() });
        let node = Self { endpoint, shared: shared.clone() };
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                shared.connections.fetch_add(1, Ordering::SeqCst);
                let shared = shared.clone();
                tokio::spawn(async move {
                    let service = service_fn(move |request| respond(shared.clone(), request));
                    // A scripted disconnect ends in an error here, as intended.
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(socket), service)
                        .await;
                });
            }
        });
        node
    }

    /// Returns an endpoint that refuses connections.
    pub async fn dead() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { endpoint: format!("http://{}", listener.local_addr().unwrap()), shared: Arc::default() }
    }

    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    pub fn requests(&self) -> Vec<RecordedRequest> {
        self.shared.requests.lock().unwrap().clone()
    }

    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::SeqCst)
    }
}

async fn respond(shared: Arc<Shared>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, &'static str> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|_| "cannot read the request body")?.to_bytes();
    shared.requests.lock().unwrap().push(RecordedRequest {
        line: format!("{} {}", head.method, head.uri),
        body: String::from_utf8_lossy(&body).into_owned(),
        headers: head.headers,
    });
    let next = shared.script.lock().unwrap().pop_front();
    match next.unwrap_or_else(|| Step::new(500, "the script has ended")) {
        Step::Disconnect => Err("scripted disconnect"),
        Step::Hang => std::future::pending().await,
        Step::Reply { status, body, retry_after_secs } => {
            let mut response = Response::builder().status(status);
            if let Some(secs) = retry_after_secs {
                response = response.header("retry-after", secs);
            }
            response.body(Full::new(body.into())).map_err(|_| "the scripted response is not valid HTTP")
        }
    }
}
