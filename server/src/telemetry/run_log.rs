//! Writes one JSON line for each run that ends, as this node applies it, for log shippers.
//!
//! The file is opened for each write, so it can be rotated by renaming it. A failed write never stops the node.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use campanile_model::{QueueStage, Run, RunState};
use campanile_raft::{EffectEvent, EffectStream, Replica};
use campanile_seam as seam;
use campanile_store::{Effect, RunChange, StoreResult, View};
use serde_json::{Value, json};

use super::traces::Tracer;

pub const EFFECT_BUFFER: usize = 16_384;
/// The path that stands for standard output.
const STANDARD_OUTPUT: &str = "-";
/// More than the length of any line.
const LINE_BYTES: u64 = 64 << 10;

pub fn is_relevant(effect: &Effect) -> bool {
    matches!(effect, Effect::RunChanged(change) if change.state.is_finished())
}

/// Returns why a run that has ended did not succeed.
pub fn error_of(run: &Run) -> &str {
    let last = run.attempts.last().map(|attempt| attempt.error.as_str()).filter(|error| !error.is_empty());
    last.or(run.no_attempt_reason()).unwrap_or(run.state.as_str())
}

pub async fn write(path: PathBuf, mut effects: EffectStream, replica: Replica, tracer: Tracer) -> StoreResult<()> {
    // After a crash, the node applies entries again that it has written lines for.
    let own_path = path.clone();
    let mut has_gap = false;
    let last = seam::run_blocking(move || last_line(&own_path)).await.ok().flatten();
    while let Some(event) = effects.next().await {
        let EffectEvent::Effects(effects) = event else {
            tracing::warn!("the run log misses some runs, because this node was behind");
            has_gap = true;
            continue;
        };
        let mut text = if has_gap { format!("{}\n", json!({"gap": true})) } else { String::new() };
        for effect in effects.list.iter().filter(|effect| is_relevant(effect)) {
            let Effect::RunChanged(change) = effect else { continue };
            // A restored cluster repeats indexes, but not their times.
            if last.is_none_or(|(index, time)| change.index > index || change.at > time) {
                text.push_str(&format!("{}\n", describe(&replica.store().view(), &tracer, change)?));
            }
        }
        let own_path = path.clone();
        let written = seam::run_blocking(move || append(&own_path, &text)).await;
        has_gap = !matches!(written, Ok(Ok(())));
        if let Ok(Err(error)) = written {
            tracing::error!(path = %path.display(), %error, "cannot write the run log; it misses some runs");
        }
    }
    Ok(())
}

fn append(path: &Path, text: &str) -> io::Result<()> {
    if path == Path::new(STANDARD_OUTPUT) {
        return io::stdout().write_all(text.as_bytes());
    }
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)?.write_all(text.as_bytes())
}

/// Returns the log index and the time of the last run in the file.
fn last_line(path: &Path) -> Option<(u64, campanile_model::Timestamp)> {
    let length = path.metadata().ok().filter(|data| data.is_file() && path != Path::new(STANDARD_OUTPUT))?.len();
    let mut file = File::open(path).ok()?;
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(length.saturating_sub(LINE_BYTES))).and_then(|_| file.read_to_end(&mut end)).ok()?;
    end.rsplit(|byte| *byte == b'\n').find_map(|line| {
        let line: Value = serde_json::from_slice(line).ok()?;
        Some((line["index"].as_u64()?, line["time"].as_str()?.parse().ok()?))
    })
}

/// Describes a run that has ended. If retention has removed it already, only its id, state and attempts are known.
fn describe(view: &View, tracer: &Tracer, change: &RunChange) -> StoreResult<Value> {
    let RunChange { index, at, run, state, attempt, workflow_run, .. } = *change;
    let mut line = json!({"time": at, "run": run, "state": state, "attempts": attempt, "workflow_run": workflow_run});
    let run = view.run(run)?;
    let task = view.task(change.task)?;
    if let Some(task) = &task {
        let name = task.display_name();
        line["namespace"] = task.namespace.as_str().into();
        line["task"] = run.as_ref().map_or(name.as_str(), |run| run.task_name(&name)).into();
    }
    if let Some(run) = &run {
        line["target"] = run.target_kind().into();
        line["occurrence"] = json!(run.occurrence());
        line["scheduled_at"] = json!(run.scheduled_for());
        line["fired_at"] = json!(run.fired_at);
        line["trace_id"] = format!("{:032x}", tracer.trace_of(view, run)?.context.trace).into();
        line["step"] = json!(run.step().map(|link| &link.step));
        line["error"] = json!((state != RunState::Succeeded).then(|| error_of(run)));
        if let Some(QueueStage::Leased(lease)) = run.work.as_ref().map(|work| &work.stage) {
            line["worker"] = lease.worker.as_str().into();
        }
    }
    line["index"] = index.into();
    line.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    Ok(line)
}
