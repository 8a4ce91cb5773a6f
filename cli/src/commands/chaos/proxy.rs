//! The proxy between the user's programs and the scratch cluster, for one trial: its ports, and its calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use campanile_client::Client;
use campanile_model::{Json, RunId, limits};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use super::guard::Guard;
use super::state::{Armed, Chosen, State};

pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// A JSON object whose values stay as they were written.
pub type Object = BTreeMap<String, Json>;

pub fn get<T: DeserializeOwned>(object: &Object, name: &str) -> Option<T> {
    serde_json::from_str(object.get(name)?.as_str()).ok()
}

pub fn set(object: &mut Object, name: &str, value: impl Serialize) {
    object.insert(name.to_owned(), Json::of(&value).unwrap_or_else(|_| Json::null()));
}

/// What the proxy asks the trial to kill and start again.
pub enum Victim {
    Command,
    Leader,
}

pub struct Proxy {
    pub guard: Guard,
    pub namespace: String,
    /// A client of the scratch cluster, in that namespace.
    pub client: Client,
    nodes: Vec<String>,
    http: legacy::Client<HttpConnector, Body>,
    victims: mpsc::UnboundedSender<(Victim, oneshot::Sender<()>)>,
    is_over: watch::Sender<bool>,
    state: Mutex<State>,
}

pub type Victims = mpsc::UnboundedReceiver<(Victim, oneshot::Sender<()>)>;

impl Proxy {
    pub fn new(
        guard: Guard,
        client: &Client,
        namespace: String,
        nodes: Vec<String>,
        faults: Vec<Armed>,
    ) -> (Arc<Self>, Victims) {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        // A kept connection may lead to a process that has been killed.
        let http = legacy::Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        let (victims, receiver) = mpsc::unbounded_channel();
        let client = client.with_namespace(&namespace);
        let state = Mutex::new(State { faults, ..State::default() });
        (
            Arc::new(Self {
                guard,
                namespace,
                client,
                nodes,
                http,
                victims,
                is_over: watch::Sender::new(false),
                state,
            }),
            receiver,
        )
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes its ports, and ends what it is doing.
    pub fn close(&self) {
        self.is_over.send_replace(true);
    }

    fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut is_over = self.is_over.subscribe();
        async move { _ = is_over.wait_for(|is_over| *is_over).await }
    }

    /// Runs work that must go on if its caller hangs up, until the trial ends.
    pub fn spawn<T, F>(&self, work: F) -> tokio::task::JoinHandle<Result<T, Error>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let closed = self.closed();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = closed => Err("the trial has ended".into()),
                result = work => result,
            }
        })
    }

    /// Makes a kill take place for a run, and waits for it.
    pub async fn kill(&self, victim: Victim, chosen: Chosen, run: RunId) -> Result<(), Error> {
        let (done, is_done) = oneshot::channel();
        self.victims.send((victim, done)).or(Err("the trial has ended"))?;
        is_done.await?;
        self.state().hit(chosen.index, run);
        Ok(())
    }

    /// Serves a new port on loopback, and returns its address. The handler is given that address too.
    pub fn listen<F>(self: &Arc<Self>, handle: fn(Arc<Self>, String, Parts, Bytes) -> F) -> std::io::Result<String>
    where
        F: Future<Output = Result<Response, Error>> + Send + 'static,
    {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?.to_string();
        let proxy = self.clone();
        let own = address.clone();
        let router = axum::Router::new().fallback(move |request: Request| async move {
            let (head, body) = request.into_parts();
            let result = async { handle(proxy, own, head, read(body).await?).await }.await;
            result.unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, error.to_string()).into_response())
        });
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let listener = axum::serve::ListenerExt::tap_io(listener, |stream| _ = stream.set_nodelay(true));
        tokio::spawn(axum::serve(listener, router).with_graceful_shutdown(self.closed()).into_future());
        Ok(address)
    }

    /// Sends a request on. Returns `None` if nothing listens at the address.
    pub async fn send(&self, address: &str, head: &Parts, body: Bytes) -> Result<Option<Response>, Error> {
        let mut head = head.clone();
        head.uri =
            format!("http://{address}{}", head.uri.path_and_query().map_or("/", |path| path.as_str())).parse()?;
        for name in [header::HOST, header::TRANSFER_ENCODING, header::ACCEPT_ENCODING] {
            head.headers.remove(name);
        }
        head.headers.insert(header::CONTENT_LENGTH, body.len().into());
        match self.http.request(Request::from_parts(head, body.into())).await {
            Err(error) if error.is_connect() => Ok(None),
            result => Ok(Some(result?.into_response())),
        }
    }

    pub async fn send_to_node(&self, head: &Parts, body: Bytes) -> Result<Response, Error> {
        for node in &self.nodes {
            if let Some(response) = self.send(node, head, body.clone()).await? {
                return Ok(response);
            }
        }
        Err("no node is running".into())
    }
}

pub async fn read(body: Body) -> Result<Bytes, Error> {
    Ok(axum::body::to_bytes(body, 2 * limits::BATCH_BODY_BYTES).await?)
}
