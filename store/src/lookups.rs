//! Multi-row lookups that `apply` and `view` share, so that both get the same result.

use std::ops::{Bound, Range};

use campanile_model::json::Text;
use campanile_model::{
    IdempotencyRow, Json, Level, Origin, Overlap, Reply, Rule, Run, RunId, RunState, TaskId, TaskSpec, TaskState,
    TaskStatus, Timestamp,
};

use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

/// Returns whether all live runs of a task wait for its resume.
pub fn only_holds_runs(read: &dyn Read, level: Level, task: &TaskState) -> StoreResult<bool> {
    let may_hold = task.status == TaskStatus::Paused && level.has(Rule::BufferedRunsStay);
    let first = task.live.first().filter(|_| may_hold);
    first.map_or(Ok(false), |first| Ok(schema::required_live_run(read, *first)?.is_buffered()))
}

/// Returns whether a task's backfill must wait for a live run. Only `overlap: allow` lets its runs overlap.
pub fn backfill_waits(read: &dyn Read, level: Level, task: &TaskState) -> StoreResult<bool> {
    Ok(task.overlap != Overlap::Allow && !task.live.is_empty() && !only_holds_runs(read, level, task)?)
}

use crate::schema::GraphId;
use campanile_model::DefinitionKey;

/// Follows a concurrency key in the key of the steps that share the permit of their workflow run.
pub(crate) const LENT_PERMIT: &str = " within run ";

/// Reads a run, whether live or finished.
pub fn run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    match schema::live_run(read, id)? {
        Some(run) => Ok(Some(run)),
        None => schema::finished_run(read, id),
    }
}

/// Like [`run`], but also finds a delayed job, which no command on live runs may be given.
pub fn run_or_delayed(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    match run(read, id)? {
        None if let Some(job) = schema::delayed_job(read, id)? => {
            Ok(Some(job.to_run(&schema::required_task(read, job.task)?)))
        }
        run => Ok(run),
    }
}

/// Reads those of the runs that exist, whether delayed, live or finished, in the order of `ids`.
pub fn runs_or_delayed(read: &dyn Read, ids: &[RunId]) -> StoreResult<Vec<Run>> {
    runs_among(read, &[schema::RUNS, schema::LIVE, schema::DELAYED], ids)
}

/// Reads those of the runs that are in one of `families`, in the order of `ids`.
pub fn runs_among(read: &dyn Read, families: &[Family], ids: &[RunId]) -> StoreResult<Vec<Run>> {
    let delayed = |id: &RunId| {
        let Some(job) = schema::delayed_job(read, *id)? else { return Ok(None) };
        Ok(Some(job.to_run(&schema::required_task(read, job.task)?)))
    };
    let read_from = |family: Family, ids: &[RunId]| match family {
        schema::LIVE => schema::live_runs(read, ids),
        schema::RUNS => schema::finished_runs(read, ids),
        _ => ids.iter().map(delayed).collect(),
    };
    let Some((first, others)) = families.split_first() else { return Ok(Vec::new()) };
    let mut runs = read_from(*first, ids)?;
    for family in others {
        let missing: Vec<usize> = (0..ids.len()).filter(|position| runs[*position].is_none()).collect();
        let found = read_from(*family, &missing.iter().map(|position| ids[*position]).collect::<Vec<_>>())?;
        missing.into_iter().zip(found).for_each(|(position, run)| runs[position] = run);
    }
    Ok(runs.into_iter().flatten().collect())
}

/// Iterates over those of `ids` that have a row in `delayed`, `live` or `runs`.
pub fn run_ids<'a>(
    read: &'a dyn Read,
    family: Family,
    ids: Range<RunId>,
    newest_first: bool,
) -> impl Iterator<Item = StoreResult<RunId>> + use<'a> {
    let prefix = if family == schema::DELAYED { schema::delayed_job_prefix().to_vec() } else { Vec::new() };
    let [lower, upper] = [ids.start, ids.end].map(|id| [&prefix[..], &schema::run_key(id)].concat());
    let rows = read.scan(family, Bound::Included(&lower), Bound::Excluded(&upper), newest_first);
    // Longer keys are run blobs.
    let rows = rows.filter(move |row| row.as_ref().map_or(true, |(key, _)| key.len() == lower.len()));
    rows.map(move |row| schema::parse_run_suffix(family, &row?.0))
}

/// Returns the run that retries this one. Below level 17, only a dead letter has recorded that.
pub fn retried_as(read: &dyn Read, run: &Run) -> StoreResult<Option<RunId>> {
    if run.details.retried_as.is_some() || !matches!(run.state, RunState::Failed | RunState::TimedOut) {
        return Ok(run.details.retried_as);
    }
    let name = schema::run_blob(read, run.id, RunBlob::Replay)?;
    Ok(name.and_then(|name| name.as_str().trim_matches('"').parse().ok()))
}

/// Returns the concurrency limit that the current version of a workflow gives the run of a step, if it has the step
/// with the same key.
pub fn current_step_limit(read: &dyn Read, run: &Run, level: Level) -> StoreResult<Option<u32>> {
    let key = run.flow.as_ref().and_then(|flow| flow.flow.concurrency.as_ref()).map(|limit| &limit.key);
    let has_own_permit = level.has(Rule::StepLimits) && key.is_some_and(|key| !key.contains(LENT_PERMIT));
    let Some(link) = run.owned_step().filter(|_| has_own_permit) else { return Ok(None) };
    let Some(task) = schema::task(read, run.task)?.filter(|task| task.version != run.version) else { return Ok(None) };
    let Some(step) = schema::step_number(read, (task.id, task.version), &link.step)? else { return Ok(None) };
    let now = DefinitionKey { task: task.id, version: task.version, step: Some((step, link.key.is_undo())) };
    let limit_of = |key| Ok::<_, crate::StoreError>(run_spec(read, key)?.and_then(|spec| spec.concurrency));
    let limits = limit_of(run.definition_key())?.zip(limit_of(now)?);
    Ok(limits.filter(|(old, new)| old.key == new.key).map(|(_, new)| new.permits()))
}

/// Returns the newest `max` live runs of a task, in log order.
///
/// Searches the ledger, because only tasks that track their runs list them. If the task has fewer than `max` live runs,
/// this reads its whole ledger.
pub fn live_runs_of(read: &dyn Read, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
    let ledger_runs =
        schema::newest_ledger_rows(read, task.id).filter_map(|row| row.map(|(_, row)| row.run()).transpose());
    let one_shot_run = task.one_shot_run.map(|(_, run)| Ok(run));
    let mut live = Vec::new();
    for run in one_shot_run.into_iter().chain(ledger_runs) {
        if live.len() >= max {
            break;
        }
        let run = run?;
        if schema::is_live(read, run)? {
            live.push(run);
        }
    }
    live.sort_unstable();
    Ok(live)
}

/// Returns the task and version whose updates affect a run: the parent's for a part of a fan-out, otherwise the run's
/// own.
pub fn definition_of(read: &dyn Read, subject: &Run, level: Level) -> StoreResult<(TaskId, u32)> {
    let part = subject.part().filter(|_| level.has(Rule::Inheritance));
    let parent = part.map(|part| run(read, part.of)).transpose()?.flatten();
    Ok(parent.map_or((subject.task, subject.version), |parent| (parent.task, parent.version)))
}

/// Returns the payload that a run passes on to its successors. A run that is itself a successor passes on the payload
/// that it inherited, so payloads do not grow along a chain.
pub fn original_payload(read: &dyn Read, run: &Run, spec: &TaskSpec, level: Level) -> StoreResult<Option<Json>> {
    if !level.has(Rule::Inheritance) {
        return Ok(None);
    }
    let run_payload =
        if run.own_payload { schema::run_blob(read, run.id, RunBlob::Payload)? } else { spec.payload.clone() };
    let payload = match run.flow.as_ref().and_then(|flow| flow.caused_by) {
        Some(_) => run_payload.and_then(|outcome| Text::from(&outcome).fields()?.get("payload")?.as_str().parse().ok()),
        None => run_payload,
    };
    // The replay of a successor has a whole outcome as its payload, which may exceed the limit.
    Ok(payload.filter(|payload| payload.len() <= level.payload_bytes()))
}

/// Reads the definition that runs are executed by. That of a step has no payload: see [`own_payload`].
pub fn run_spec(read: &dyn Read, key: DefinitionKey) -> StoreResult<Option<TaskSpec>> {
    let Some((step, is_undo)) = key.step else { return schema::spec(read, key.task, key.version) };
    let step = schema::find_compiled_step(read, (key.task, key.version), step)?;
    Ok(step.and_then(|step| step.action(is_undo).spec().cloned()))
}

/// Returns the payload of a run, unless it is the one in the run's definition.
pub fn own_payload(read: &dyn Read, run: &Run) -> StoreResult<Option<Json>> {
    match run.owned_step() {
        _ if run.own_payload => schema::run_blob(read, run.id, RunBlob::Payload),
        Some(link) => workflow_payload(read, link.run, (run.task, run.version)),
        None => Ok(None),
    }
}

/// Returns the payload of a workflow run, without decoding the workflow.
pub fn workflow_payload(read: &dyn Read, run: RunId, graph: GraphId) -> StoreResult<Option<Json>> {
    match schema::run_blob(read, run, RunBlob::Payload)? {
        Some(payload) => Ok(Some(payload)),
        None => schema::graph_payload(read, graph),
    }
}

/// Returns whether `is_wanted` holds for the task of a run, or of one whose step, call or part it is.
pub fn works_for(read: &dyn Read, subject: &Run, is_wanted: impl Fn(TaskId) -> StoreResult<bool>) -> StoreResult<bool> {
    let mut next = Some(subject.clone());
    while let Some(current) = next {
        if is_wanted(current.task)? {
            return Ok(true);
        }
        let above = current.part().map(|part| part.of).or(current.started_by());
        next = above.map(|id| schema::live_run(read, id)).transpose()?.flatten();
    }
    Ok(false)
}

/// Returns the newest run that the task's `overlap` would cancel for another.
pub fn cancelled_by_overlap(read: &dyn Read, task: &TaskState) -> StoreResult<Option<RunId>> {
    let Some(&newest) = task.live.last() else { return Ok(None) };
    let is_cancelled = match task.overlap {
        Overlap::CancelOther => true,
        Overlap::BufferOne => schema::required_live_run(read, newest)?.is_buffered(),
        Overlap::Allow | Overlap::Skip | Overlap::BufferAll => false,
    };
    Ok(is_cancelled.then_some(newest))
}

/// Describes the work of a task that can only go on while the task exists, apart from its delayed jobs.
pub fn work_needing_task(read: &dyn Read, task: &TaskState) -> StoreResult<Option<String>> {
    let failed = schema::task_counts(read, task.id)?.failed + one_time_failures(read, task)?;
    let events = task.details.matches.pending + task.details.matches.unfired;
    let mut held = 0;
    for id in task.live.iter().filter(|_| task.status == TaskStatus::Paused) {
        let run = schema::required_live_run(read, *id)?;
        held += u64::from(run.is_buffered() && run.origin == Origin::Schedule);
    }
    let counts = [
        (failed, "dead letter", "dead letters"),
        (events, "event that has not fired it", "events that have not fired it"),
        (held, "run that waits for its resume", "runs that wait for its resume"),
    ];
    let counted = counts.into_iter().filter(|(count, ..)| *count > 0);
    let mut work: Vec<_> =
        counted.map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many })).collect();
    let unsettled = schema::next_unsettled(read, &task.namespace, task.id)?;
    if let Some((_, run)) = unsettled.filter(|(id, _)| *id == task.id) {
        work.push(format!("run {run}, which has work in doubt or owes an undo"));
    }
    Ok((!work.is_empty()).then(|| work.join(" and ")))
}

/// Counts the dead letters of a task's one-time occurrences, which its counts leave out. The run of such an occurrence
/// is in the ledger if it was missed, or if the task has been updated since.
fn one_time_failures(read: &dyn Read, task: &TaskState) -> StoreResult<u64> {
    /// A deletion keeps the dead letters that it has not seen, so this bound loses nothing.
    const OLDEST_ENTRIES: usize = 100;

    let mut runs = Vec::from_iter(task.one_shot_run.map(|(_, run)| run));
    let has_failures = schema::job_counts(read, &task.namespace)?.failed > 0;
    if has_failures && (task.one_shot || task.version > 1) {
        let entries = schema::oldest_ledger_rows(read, task.id, OLDEST_ENTRIES)?;
        runs.extend(entries.iter().filter(|(key, _)| key.origin == Origin::Schedule).filter_map(|(_, row)| row.run()));
    }
    let mut failures = 0;
    for id in runs {
        if let Some(run) = schema::finished_run(read, id)?.filter(|run| !run.details.is_counted) {
            failures += u64::from(schema::failure(read, &task.namespace, &run)?.is_some());
        }
    }
    Ok(failures)
}

/// Returns the payload that the retry of a run needs as its own, because its task's is not the one that the run had.
pub fn retry_payload(read: &dyn Read, run: &Run, task: &TaskState, level: Level) -> StoreResult<Option<Json>> {
    if run.own_payload || run.version == task.version || !level.has(Rule::RetriesRepeatFailures) {
        return own_payload(read, run);
    }
    let had = schema::required_spec(read, run.task, run.version)?.payload;
    let has = schema::required_spec(read, task.id, task.version)?.payload;
    Ok((had != has).then(|| had.unwrap_or_else(Json::null)))
}

/// Returns whether an idempotency key still stops a repeat: for its TTL, and while the work that it has started is
/// live.
pub fn is_key_in_use(read: &dyn Read, row: &IdempotencyRow, now: Timestamp, level: Level) -> StoreResult<bool> {
    let is_within_ttl = !row.is_held && row.expires_at > now;
    Ok(is_within_ttl || (level.has(Rule::KeysLastWhileLive) && live_since(read, &row.reply)?.is_some()))
}

/// Returns when the run or the one-time task in a reply was accepted, unless it has ended.
pub fn live_since(read: &dyn Read, reply: &Reply) -> StoreResult<Option<Timestamp>> {
    match reply {
        Reply::Run(started) | Reply::Delayed(started, _) => match schema::live_run(read, started.run)? {
            Some(run) => Ok(Some(run.created_at())),
            None => Ok(schema::delayed_job(read, started.run)?.map(|job| job.submitted_at)),
        },
        Reply::Task(written) => {
            let Some(task) = schema::task(read, written.id)?.filter(|task| task.one_shot) else { return Ok(None) };
            let has_live_run = task.one_shot_run.map_or(Ok(false), |(_, run)| schema::is_live(read, run))?;
            Ok((task.next.is_some() || has_live_run).then_some(task.created_at))
        }
        _ => Ok(None),
    }
}
