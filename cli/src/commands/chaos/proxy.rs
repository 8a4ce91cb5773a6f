//! The proxy between the user's programs and the scratch cluster, for one trial. It puts every request into the trial's
//! namespace, guards the definitions that pass, and chooses the attempts that get a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use campanile_client::Client;
use campanile_model::{Json, RunId, TaskSpec, limits};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use super::faults::{Fault, Kind, step_place};
use super::guard::Guard;
use super::{webhooks, workers};

/// The place of the tasks that appear during a trial, such as callbacks. Their names may differ in the next.
const OTHERS: &str = "@others";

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

/// What a trial has shown of the definitions.
#[derive(Clone, Default)]
pub struct Seen {
    /// The places that are defined, and those whose failure starts other work.
    pub defined: BTreeSet<String>,
    pub may_fail: BTreeSet<String>,
    /// The places and tasks of all attempts.
    pub attempted: BTreeSet<String>,
    /// How long the first success took at each place.
    pub durations: BTreeMap<String, Duration>,
    pub gaps: BTreeSet<String>,
}

/// A fault of the trial.
pub struct Armed {
    pub fault: Fault,
    pub delay: Duration,
    /// The runs that were chosen for it.
    pub chosen: Vec<RunId>,
    /// The runs for which it took place.
    pub hit: Vec<RunId>,
}

impl Armed {
    pub fn wants(&self, run: RunId, place: &str) -> bool {
        self.fault.place == place && !self.chosen.contains(&run) && self.chosen.len() < self.fault.kind.max_runs()
    }
}

/// The fault that an attempt gets, by its position in the trial.
#[derive(Clone, Copy)]
pub struct Chosen {
    pub index: usize,
    pub kind: Kind,
    pub delay: Duration,
}

#[derive(Default)]
pub struct State {
    pub faults: Vec<Armed>,
    pub seen: Seen,
    /// The tasks that were defined before the jobs began.
    pub tasks: BTreeMap<String, TaskSpec>,
    pub has_begun: bool,
    /// The first thing that the guard refused.
    pub refusal: Option<String>,
    /// The place of each run that had an attempt, and whether it was failed on purpose.
    pub runs: BTreeMap<RunId, (String, bool)>,
    /// The runs whose back-off a fault has caused.
    pub to_hurry: BTreeSet<RunId>,
    pub workers: workers::State,
    pub webhooks: webhooks::State,
}

impl State {
    pub fn place_of(&self, task: &str, step: Option<String>) -> String {
        step.unwrap_or_else(|| if self.tasks.contains_key(task) { task } else { OTHERS }.to_owned())
    }

    fn choose(&mut self, run: RunId, place: &str, fits: impl Fn(Kind) -> bool) -> Option<Chosen> {
        let index = self.faults.iter().position(|armed| armed.wants(run, place) && fits(armed.fault.kind))?;
        let armed = &mut self.faults[index];
        armed.chosen.push(run);
        Some(Chosen { index, kind: armed.fault.kind, delay: armed.delay })
    }

    /// Notes an attempt, and returns its fault. A lost result is chosen later, when there is a success.
    pub fn begin(&mut self, run: RunId, task: &str, place: &str, fits: impl Fn(Kind) -> bool) -> Option<Chosen> {
        self.seen.attempted.extend([place, task].map(str::to_owned));
        let chosen = self.choose(run, place, |kind| kind != Kind::Lost && fits(kind));
        self.runs.insert(run, (place.to_owned(), chosen.is_some_and(|chosen| chosen.kind == Kind::Fail)));
        chosen
    }

    /// Notes a success, and returns whether it is to be lost.
    pub fn succeed(&mut self, run: RunId, place: &str, took: Duration) -> bool {
        self.seen.durations.entry(place.to_owned()).or_insert(took);
        self.choose(run, place, |kind| kind == Kind::Lost).map(|chosen| self.hit(chosen.index, run)).is_some()
    }

    /// Notes that a kill has come too late to interrupt the work.
    pub fn miss(&mut self, place: &str) {
        self.seen.gaps.insert(format!("a kill inside {place}: its work had ended before one of the kills came"));
    }

    pub fn hit(&mut self, index: usize, run: RunId) {
        self.faults[index].hit.push(run);
        self.to_hurry.insert(run);
    }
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
        let (proxy, own) = (self.clone(), address.clone());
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

    /// Guards a task, routes its webhooks through this proxy, and notes its places.
    pub fn admit(self: &Arc<Self>, name: &str, spec: &mut TaskSpec) -> Result<(), String> {
        let gaps = self.guard.task(name, spec, &mut |address| webhooks::route(self, address))?;
        let State { seen, tasks, has_begun: false, .. } = &mut *self.state() else { return Ok(()) };
        tasks.insert(name.to_owned(), spec.clone());
        seen.gaps.extend(gaps);
        seen.defined.extend(spec.target.workflow().is_none().then(|| name.to_owned()));
        seen.may_fail.extend((spec.on_failure.is_some() || spec.on_end.is_some()).then(|| name.to_owned()));
        let steps = spec.target.workflow().into_iter().flat_map(|workflow| workflow.all_steps());
        for (step_name, step) in steps {
            let undo = step.undo.as_ref().and_then(|undo| undo.target.as_ref());
            seen.defined.extend(step.target.as_ref().map(|_| step_place(name, step_name, false)));
            seen.defined.extend(undo.map(|_| step_place(name, step_name, true)));
            seen.may_fail.insert(step_place(name, step_name, false));
        }
        Ok(())
    }

    /// Guards the body of a request that writes a task.
    fn admit_body(self: &Arc<Self>, name: Option<&str>, body: &[u8]) -> Result<Vec<u8>, Error> {
        let mut spec =
            campanile_server::read_definition(body, campanile_definitions::now()).map_err(|it| it.message)?;
        let mut fields: Object = serde_json::from_slice(body)?;
        let name = name.map(str::to_owned).or_else(|| get(&fields, "name")).unwrap_or_else(|| OTHERS.into());
        self.admit(&name, &mut spec).map_err(|why| format!("task {name:?}: {why}"))?;
        fields.retain(|field, _| ["name", "state", "decided_until"].contains(&field.as_str()));
        fields.extend(serde_json::from_slice::<Object>(&serde_json::to_vec(&spec)?)?);
        Ok(serde_json::to_vec(&fields)?)
    }

    /// Returns the body to send in place of a write's own. `route` follows the namespace.
    fn guarded(self: &Arc<Self>, route: &[&str], body: Bytes) -> Result<Bytes, Error> {
        Ok(Bytes::from(match route {
            ["tasks"] => self.admit_body(None, &body)?,
            ["tasks", name] => self.admit_body(Some(&name.replace("%2F", "/").replace("%3A", ":")), &body)?,
            ["tasks:batch"] => {
                let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
                lines.map(|line| self.admit_body(None, line)).collect::<Result<Vec<_>, _>>()?.join(&b'\n')
            }
            ["alerts", name] => {
                let mut alert = serde_json::from_slice(&body)?;
                self.guard.alert(name, &mut alert)?;
                serde_json::to_vec(&alert)?
            }
            _ => return Ok(body),
        }))
    }
}

pub async fn read(body: Body) -> Result<Bytes, Error> {
    Ok(axum::body::to_bytes(body, 2 * limits::BATCH_BODY_BYTES).await?)
}

/// Handles a request to the API from the program that has the address `from`.
pub async fn api(proxy: Arc<Proxy>, from: String, mut head: Parts, body: Bytes) -> Result<Response, Error> {
    head.headers.remove(header::AUTHORIZATION);
    let uri = head.uri.clone();
    let is_write = ![Method::GET, Method::HEAD, Method::DELETE].contains(&head.method);
    let mut segments: Vec<&str> = uri.path().split('/').collect();
    let body = if let ["", "v1", "namespaces", _, ..] = segments[..] {
        segments[3] = &proxy.namespace;
        head.uri =
            [segments.join("/").as_str()].into_iter().chain(uri.query()).collect::<Vec<_>>().join("?").parse()?;
        if let [call @ ("claims" | "heartbeats" | "beats" | "completions")] = segments[4..] {
            return workers::handle(&proxy, from, call, head, &body).await;
        }
        if is_write { proxy.guarded(&segments[4..], body) } else { Ok(body) }
    } else if is_write {
        Err(format!("{} {} is outside the trial's namespace; define brokers with --apply", head.method, uri.path())
            .into())
    } else {
        Ok(body)
    };
    match body {
        Ok(body) => proxy.send_to_node(&head, body).await,
        Err(why) => {
            proxy.state().refusal.get_or_insert_with(|| why.to_string());
            Ok((StatusCode::FORBIDDEN, why.to_string()).into_response())
        }
    }
}
