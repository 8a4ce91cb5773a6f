//! The program that `tests/conformance` drives. Its README describes the arguments and the variables.

mod app;
mod function;

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use campanile::client::{Client, Job, Worker, WorkerBuilder};
use campanile::{App, JobError, Listen, Node};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: conformance ENDPOINTS QUEUE LEASE_SECONDS CONCURRENCY [TOKEN_FILE], or ENDPOINTS SCRIPT";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
enum Action {
    Echo,
    Fail {
        times: u32,
    },
    Fatal,
    Block {
        file: PathBuf,
        pipe: Option<PathBuf>,
    },
    Wait {
        file: PathBuf,
    },
    Checkpoint,
    Progress {
        reports: Vec<Report>,
        #[serde(default)]
        fatal: bool,
    },
    Throttle {
        ms: u64,
        file: PathBuf,
    },
}

#[derive(Deserialize)]
struct Report {
    fraction: f64,
    data: Option<Value>,
    file: Option<PathBuf>,
}

/// The node that the program embeds. It waits to be added to its peers' cluster, if it has any.
#[derive(Deserialize)]
struct Embedded {
    id: u64,
    data: PathBuf,
    peers: Vec<(u64, String)>,
    listen: String,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false).with_writer(std::io::stderr).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut terminate = signal(SignalKind::terminate())?;
    let node = match std::env::var("CONFORMANCE_NODE") {
        Ok(node) => Some(embed(serde_json::from_str(&node)?).await?),
        Err(_) => None,
    };
    let mut client = Client::builder(arguments.first().ok_or(USAGE)?.split(','));
    if let Some(token_file) = arguments.get(4).cloned() {
        client = client.token_source(move || std::future::ready(std::fs::read_to_string(&token_file)));
    }
    let client = node.as_ref().map_or_else(|| client.build(), |node| Ok(node.client()))?;
    let (worker, drain) = match arguments.as_slice() {
        [_, script] => (
            app::run(client, script).await?.map(|app| app.worker()).transpose()?.map(|it| it.capacity(1)),
            Duration::ZERO,
        ),
        [_, queue, lease, slots, ..] => {
            let worker = worker(client, queue)?.capacity(slots.parse()?);
            (Some(worker.lease(Duration::try_from_secs_f64(lease.parse()?)?)), Duration::MAX)
        }
        _ => return Err(USAGE.into()),
    };
    if let Some(worker) = worker.map(WorkerBuilder::spawn).transpose()? {
        tokio::select! {
            _ = terminate.recv() => {}
            () = worker.drained() => {}
        }
        worker.shutdown(drain).await;
    }
    if let Some(node) = node {
        node.shutdown(Duration::from_secs(1)).await?;
    }
    Ok(())
}

async fn embed(Embedded { id, data, peers, listen }: Embedded) -> Result<Node, Box<dyn Error>> {
    let node = Node::builder().id(id).data(data).listen(Listen::Tcp(listen));
    let node = if peers.is_empty() { node } else { node.peers(peers).join() }.start().await?;
    node.ready().await?;
    Ok(node)
}

fn worker(client: Client, queue: &str) -> campanile::client::Result<WorkerBuilder> {
    let functions = std::env::var("CONFORMANCE_FUNCTIONS").unwrap_or_default();
    let functions: Vec<&str> = functions.split_terminator(',').collect();
    let Ok(tasks) = std::env::var("CONFORMANCE_TASKS") else {
        let name = format!("conformance-{:016x}", RandomState::new().hash_one(()));
        let mut worker = Worker::builder(client, name).on_queue(queue, handle_job);
        for task in functions {
            worker = worker.on_durable_task(task, function::CHANGED, function::handle);
        }
        return Ok(worker);
    };
    let mut app = App::new("conformance", client);
    for task in tasks.split(',').filter(|task| !functions.contains(task)) {
        app.task(task).queue(queue).handler(|job, _: Action| handle_job(job.clone()));
    }
    for task in functions {
        let task = app.task(task).queue(queue).durable(&[]).changed(function::CHANGED);
        task.handler(|job, _: Value| function::handle(job.clone()));
    }
    app.worker()
}

async fn handle_job(job: Job) -> Result<Value, JobError> {
    print_event("start", &job);
    let _end = PrintOnDrop { event: Some("end"), job: &job };
    let action: Action = job.payload()?;
    let attempt: u32 = job.attempt();
    match action {
        Action::Echo => {
            let payload: Value = job.payload()?;
            let traceparent = job.traceparent();
            return Ok(json!({"payload": payload, "task": job.task(), "attempt": attempt, "traceparent": traceparent}));
        }
        Action::Fail { times } if attempt <= times => return Err(JobError::new("asked to fail")),
        Action::Fail { .. } => {}
        Action::Fatal => return Err(JobError::new("asked to stop").never()),
        Action::Block { file, pipe: Some(_) } => {
            for _ in 1..tokio::runtime::Handle::current().metrics().num_workers() {
                let file = file.clone();
                // From another thread, the task goes to the queue that all the runtime's threads share.
                tokio::task::spawn_blocking(|| drop(tokio::spawn(async move { block_until_exists(&file) })));
            }
            block_until_exists(&file);
        }
        Action::Block { file, .. } => job.blocking(move || block_until_exists(&file)).await?,
        Action::Wait { file } => wait_until_exists(&job, &file).await?,
        Action::Checkpoint => return resume_or_fail(&job),
        Action::Progress { reports, fatal } => {
            for Report { fraction, data, file } in reports {
                report_progress(&job, fraction, data.as_ref());
                file.iter().for_each(|file| block_until_exists(file));
            }
            if fatal {
                return Err(JobError::new("asked to stop").never());
            }
        }
        Action::Throttle { ms, file } if !file.exists() => return Err(JobError::throttled(Duration::from_millis(ms))),
        Action::Throttle { .. } => {}
    }
    Ok(json!({"attempt": attempt}))
}

fn report_progress(job: &Job, fraction: f64, data: Option<&Value>) {
    match data {
        Some(data) => job.set_progress_with(fraction, data).expect("the tests report valid data"),
        None => job.set_progress(fraction),
    }
}

fn block_until_exists(file: &Path) {
    while !file.exists() {
        std::thread::sleep(POLL_INTERVAL);
    }
}

async fn wait_until_exists(job: &Job, file: &Path) -> Result<(), JobError> {
    job.set_progress(0.5);
    let mut cancelled = PrintOnDrop { event: Some("cancelled"), job };
    while !file.exists() {
        if tokio::time::timeout(POLL_INTERVAL, job.cancelled()).await.is_ok() {
            return Err(JobError::new("cancelled"));
        }
    }
    cancelled.disarm();
    Ok(())
}

fn resume_or_fail(job: &Job) -> Result<Value, JobError> {
    if let Some(checkpoint) = job.checkpoint::<Value>()? {
        return Ok(json!({"resumed": checkpoint}));
    }
    // The worker reports a failure only after the cluster has acknowledged the checkpoint.
    job.save_checkpoint(&json!({"step": 1}))?;
    Err(JobError::new("asked to fail after a checkpoint"))
}

fn print_event(event: &str, job: &Job) {
    println!("{}", json!({"event": event, "run": job.run(), "attempt": job.attempt()}));
}

/// Prints an event when a handler returns, or when the worker drops the handler because its lease has expired.
struct PrintOnDrop<'a> {
    event: Option<&'static str>,
    job: &'a Job,
}

impl PrintOnDrop<'_> {
    fn disarm(&mut self) {
        self.event = None;
    }
}

impl Drop for PrintOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event {
            print_event(event, self.job);
        }
    }
}
