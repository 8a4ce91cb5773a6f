//! Counts the work that went in against the work that came out.
//!
//! - The cluster accepts every definition and job, and each job has a run.
//! - Every run ends, unless it waits for a retry, or for a wait or a limit in its definitions.
//! - A run with `shards` that succeeded has each of its parts.
//! - A run's end starts each of its successors and its callback once.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Overlap, RunId, RunState, TaskSpec};

use super::Account;
use crate::checks::report::Report;
use crate::history::{DefinitionEvent, RunCause};
use crate::scenario::TimeScale;
use crate::verdict::Finding;

pub const NAME: &str = "in_and_out";

pub fn check(account: &Account) -> Finding {
    let mut report = Report::new(NAME);
    check_ends(account, &mut report);
    check_followers(account, &mut report);
    report.finish_if_any("a run")
}

fn check_ends(account: &Account, report: &mut Report) {
    // Slow leases make a run wait for longer than it is observed.
    let is_coarse = account.history.header.asked.as_ref().is_some_and(|asked| asked.time_scale == TimeScale::Coarse);
    let mut retrying = BTreeSet::new();
    for &(t, event) in &account.events {
        match event {
            DefinitionEvent::Refused { what, error } => {
                report.violated(t, format!("the cluster refused {what}: {error}"))
            }
            DefinitionEvent::Accepted { job, run } => {
                let has_run = account.runs.contains_key(run);
                report.check(has_run, t, || {
                    format!("a job for task {:?} got the run {run}, which does not exist", job.task)
                });
            }
            DefinitionEvent::Ended { .. } => report.count_check(),
            DefinitionEvent::Delayed { run } if account.runs.get(run).is_some_and(|run| run.end.is_none()) => {
                // Other runs of the task may be waiting behind it.
                retrying.extend(account.with_ancestors(*run).map(|run| run.started.occurrence.task));
            }
            DefinitionEvent::Waiting { run, why, may_wait } => {
                let is_explained =
                    account.with_ancestors(*run).any(|it| retrying.contains(&it.started.occurrence.task));
                let is_recent = account.runs.get(run).is_some_and(|run| t < run.t + RECENT_US);
                report.check(*may_wait || is_explained || is_recent || is_coarse, t, || {
                    format!(
                        "{} does not end, although nothing in its definition holds it: {why}",
                        account.describe(*run)
                    )
                });
            }
            _ => {}
        }
    }
}

/// A run that is younger than this, in microseconds, has not had time to end or to be followed.
const RECENT_US: u64 = 30_000_000;

fn check_followers(account: &Account, report: &mut Report) {
    let mut parts = BTreeMap::<RunId, u32>::new();
    let mut followers = BTreeMap::<RunId, Vec<Option<&str>>>::new();
    for (id, run) in &account.runs {
        match run.started.cause {
            RunCause::PartOf(of) if run.state() == Some(RunState::Succeeded) => *parts.entry(of).or_default() += 1,
            RunCause::CallbackOf(of) => followers.entry(of).or_default().push(None),
            RunCause::SuccessorOf(of) => {
                followers
                    .entry(of)
                    .or_default()
                    .extend(account.task_of(*id).map(|task| Some(task.created.name.as_str())));
            }
            _ => {}
        }
    }
    let is_idle = account.waiting().next().is_none();
    let specs: BTreeMap<&str, &TaskSpec> =
        account.tasks.values().map(|task| (task.created.name.as_str(), &task.created.spec)).collect();
    for (id, run) in account.runs.iter().filter(|(_, run)| run.is_listed() && run.started.version == 1) {
        let (Some((t, state, _)), Some(task)) = (run.end, account.task_of(*id)) else { continue };
        let spec = &task.created.spec;
        let name = || account.describe(*id);
        if let Some(shards) = spec.shards.filter(|_| state == RunState::Succeeded && spec.success_ratio.is_none()) {
            // A step's retry keeps the parts that earlier runs have made.
            let chain = std::iter::successors(Some(*id), |id| account.runs.get(id)?.started.retry_of);
            let mut done = 0;
            for id in chain.take(if run.started.cause.step().is_some() { usize::MAX } else { 1 }) {
                done += parts.get(&id).copied().filter(|_| done < shards).unwrap_or_default();
            }
            report.check(done == shards, t, || format!("{} succeeded with {done} of its {shards} parts", name()));
        }
        // The run that undoes a child workflow has no followers.
        if run.started.cause.step().is_some_and(|step| step.undo) && state == RunState::Cancelled {
            continue;
        }
        let has_failed = matches!(state, RunState::Failed | RunState::TimedOut | RunState::Missed);
        let fields =
            [(&spec.on_success, state == RunState::Succeeded), (&spec.on_failure, has_failed), (&spec.on_end, true)];
        let successors = fields.into_iter().filter_map(|(task, applies)| task.as_deref().filter(|_| applies));
        let wanted: BTreeSet<Option<&str>> = successors.map(Some).chain(spec.callback.as_ref().map(|_| None)).collect();
        let found = followers.remove(id).unwrap_or_default();
        for follower in wanted.iter().chain(&found) {
            let count = found.iter().filter(|other| *other == follower).count();
            let may_be_refused = follower.is_some_and(|name| specs.get(name).is_none_or(|spec| may_refuse(spec)));
            let is_right =
                count == usize::from(wanted.contains(follower)) || count == 0 && (may_be_refused || !is_idle);
            report.check(is_right, t, || {
                let follower = follower.map_or_else(|| "its callback".to_owned(), |name| format!("task {name:?}"));
                format!("{} ended as {}, and started {follower} {count} times", name(), state.as_str())
            });
        }
    }
}

/// Returns whether a task's definition can keep a trigger from starting a run.
fn may_refuse(spec: &TaskSpec) -> bool {
    spec.dedup.is_some() || spec.overlap == Overlap::BufferAll || crate::oracle::may_run_out(spec)
}
