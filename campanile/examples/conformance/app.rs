//! Does one thing with an app, as a JSON argument describes it, and prints the result.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use campanile::client::{Client, Removed, SyncOptions};
use campanile::model::RunId;
use campanile::{App, JobError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Script {
    name: String,
    tasks: Vec<Declaration>,
    r#do: String,
    force: bool,
    dry_run: bool,
    r#move: bool,
    removed: String,
    task: String,
    payloads: Vec<Value>,
    key: Option<String>,
    run: Option<RunId>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Declaration {
    name: String,
    queue: String,
    every: Option<u64>,
    former_names: Vec<String>,
    /// The task reads only numbers.
    numbers: bool,
    /// Its handler waits for this file.
    file: Option<PathBuf>,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Payment {
    Charge { order: u32 },
    Refund { order: u32 },
}

/// Returns the app if its worker is to run.
pub async fn run(client: Client, script: &str) -> Result<Option<App>, Box<dyn Error>> {
    let script: Script = serde_json::from_str(script)?;
    let app = declare(&script, client);
    if script.r#do == "work" {
        return Ok(Some(app));
    }
    let result = act(&app, script).await;
    println!("{}", result.map_or_else(|error| json!({"error": error.to_string()}), |result| json!({"result": result})));
    Ok(None)
}

fn declare(script: &Script, client: Client) -> App {
    let mut app = App::new(&script.name, client);
    app.around_enqueue(async |mut call, next| {
        call.jobs.iter_mut().for_each(|job| drop(job.labels.insert("via".into(), "middleware".into())));
        next.run(call).await
    });
    app.around_job(async |job, next| {
        if job.labels().contains_key("break") && !job.is_last_attempt() {
            return Err(JobError::new("the middleware failed"));
        }
        next.run(job).await
    });
    for declared in &script.tasks {
        let mut task = app.task(&declared.name).queue(&declared.queue);
        task = declared.every.into_iter().fold(task, |task, seconds| task.every(Duration::from_secs(seconds)));
        task = declared.former_names.iter().fold(task, |task, name| task.former_name(name));
        if declared.numbers {
            task.handler(async |_, number: u64| Ok(number));
            continue;
        }
        let file = declared.file.clone();
        task.blocking_handler(move |job, payload: Value| {
            while file.as_ref().is_some_and(|file| !file.exists()) && !job.is_cancelled() {
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(payload)
        });
    }
    app
}

async fn act(app: &App, script: Script) -> Result<Value, Box<dyn Error>> {
    let task = app.task_ref::<Value, Value>(&script.task);
    Ok(match script.r#do.as_str() {
        "sync" => {
            let mut options = SyncOptions::default();
            options.force = script.force;
            options.dry_run = script.dry_run;
            options.move_runs = script.r#move;
            options.removed = match script.removed.as_str() {
                "pause" => Removed::Pause,
                "prune" => Removed::Prune,
                _ => Removed::Keep,
            };
            let changes = app.sync(options).await?.tasks.into_iter();
            changes.map(|(name, change)| (name, change.map_or(json!("skipped"), |change| json!(change)))).collect()
        }
        "enqueue" => {
            let call =
                script.key.into_iter().fold(task.enqueue_many(&script.payloads), |call, key| call.idempotency_key(key));
            call.await?.iter().map(|run| json!(run.id)).collect()
        }
        "corrupt" => json!(app.task_ref::<_, ()>(&script.task).enqueue(&vec![Payment::Refund { order: 7 }]).await?.id),
        "result" => task.run(script.run.ok_or("no run")?).result().await?,
        other => return Err(format!("cannot do {other:?}").into()),
    })
}
