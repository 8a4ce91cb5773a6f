//! The part of a plan that deletes what a set no longer has.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{Client, DeleteTask, Error, RunQuery};
use campanile_definitions::{Faults, Kind};
use campanile_model::api::TaskWritten;
use campanile_model::{Code, Need, RunState, TaskId, TaskSpec};
use futures::{StreamExt, TryStreamExt, stream};

use super::super::super::failure::Failure;
use super::super::current::CONCURRENT_READS;
use super::{Action, Plan, Step};

/// The most runs that a warning names.
const NAMED_RUNS: usize = 20;

/// Deletes a task. If it has work that needs it, pauses it instead and fails with `run_live`.
pub async fn delete_or_pause(client: &Client, task: TaskId) -> Result<TaskWritten, Error> {
    let id = task.to_string();
    let deleted = client.delete_task(&id, DeleteTask::default()).await;
    if deleted.as_ref().is_err_and(|error| error.code() == Some(Code::RunLive.as_str()))
        && let Err(error) = client.pause_task(&id, None).await
        && error.code() != Some(Code::TaskFinished.as_str())
    {
        return Err(error);
    }
    deleted
}

/// Returns a warning about a task that is to be pruned, if it has work that needs it, or runs that wait and outlive it.
pub async fn waiting_runs_warning(client: &Client, task: &str) -> Result<Option<String>, Failure> {
    let status = match client.get_task_with_status(task).await {
        Err(error) if error.code() == Some(Code::TaskNotFound.as_str()) => return Ok(None),
        found => found?.status,
    };
    if let Some(work) = status.and_then(|status| status.needed_for) {
        return Ok(Some(format!("task {task:?} is only paused, and not pruned, while it has {work}")));
    }
    let mut ids: Vec<String> = Vec::new();
    for state in [RunState::Pending, RunState::Retrying] {
        let mut query = RunQuery { state: Some(state), limit: Some(NAMED_RUNS + 1), page_token: None };
        while ids.len() <= NAMED_RUNS {
            let page = match client.list_runs(task, &query).await {
                Err(error) if error.code() == Some(Code::TaskNotFound.as_str()) => return Ok(None),
                page => page?,
            };
            ids.extend(page.items.iter().map(|run| run.id.to_string()));
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                break;
            }
        }
    }
    let more = if ids.len() > NAMED_RUNS { " and more" } else { "" };
    ids.truncate(NAMED_RUNS);
    Ok((!ids.is_empty()).then(|| {
        format!(
            "task {task:?} has waiting runs, which still execute after it is pruned: {}{more}; cancel them with \
             `campanile run cancel ID`",
            ids.join(", ")
        )
    }))
}

impl Plan {
    pub(super) async fn warn_of_waiting_runs(&mut self, client: &Client) -> Result<(), Failure> {
        let pruned = self.steps.iter().filter(|step| step.action == Action::Delete && step.kind == Kind::Task);
        let reads = stream::iter(pruned).map(|step| waiting_runs_warning(client, &step.name));
        let warnings: Vec<Option<String>> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        self.warnings.extend(warnings.into_iter().flatten());
        Ok(())
    }

    /// Adds the deletions, except of what is still in use. Returns an objection if they need `--force`.
    pub(super) fn prune(
        &mut self,
        set: &String,
        running: &[(String, TaskSpec)],
        faults: &mut Faults,
    ) -> Option<String> {
        let Self { definitions, current, steps, warnings, .. } = self;
        let is_defined = |kind, name: &String| match kind {
            Kind::Task => definitions.tasks.contains_key(name),
            _ => definitions.has_name(&(kind, name.clone())),
        };
        let absent: Vec<(Kind, &String)> =
            current.members(set).filter(|(kind, name)| !is_defined(*kind, name)).collect();
        let mut unused: BTreeSet<(Kind, &str)> = absent.iter().map(|(kind, name)| (*kind, name.as_str())).collect();

        // A task that is kept keeps what it uses in turn.
        let stays = |name: &String| !is_defined(Kind::Task, name) && !unused.contains(&(Kind::Task, name.as_str()));
        let others = current.tasks.iter().filter(|(name, _)| stays(name)).map(|(name, task)| (name, &task.spec));
        let defined = definitions.tasks.iter().map(|(name, task)| (name, &task.value.spec));
        let mut staying: Vec<(&String, &TaskSpec)> = others.chain(defined).collect();
        let mut users = BTreeMap::new();
        // A run goes on under its own version, and starts the steps and the successors that it names.
        for (user, spec) in running {
            let needed = spec.references().into_iter().filter_map(|reference| current.task(reference.task()?));
            for task in needed.filter(|task| unused.remove(&(Kind::Task, task.name.as_str()))) {
                users.insert((Kind::Task, task.name.as_str()), user);
                staying.push((&task.name, &task.spec));
            }
        }
        while let Some((user, spec)) = staying.pop().filter(|_| !unused.is_empty()) {
            for reference in spec.references() {
                let used = match reference.need {
                    Need::Successor(name) | Need::Step(name) => {
                        (Kind::Task, current.task(name).map_or(name, |task| &task.name))
                    }
                    Need::Queue(name) => (Kind::Queue, name),
                    Need::Calendar(name) => (Kind::Calendar, name),
                    _ => continue,
                };
                if unused.remove(&used) {
                    users.insert(used, user);
                    let task = current.tasks.get_key_value(used.1).filter(|_| used.0 == Kind::Task);
                    staying.extend(task.map(|(name, task)| (name, &task.spec)));
                }
            }
        }

        let before = steps.len();
        for (kind, name) in absent {
            let has_runs = kind == Kind::Queue && current.queues[name].waiting + current.queues[name].leased > 0;
            match users.get(&(kind, name.as_str())) {
                _ if has_runs => warnings.push(format!("queue {name:?} is not pruned yet, because it still has runs")),
                // A task cannot exist without its calendar, so the files could not be applied anywhere else.
                Some(user) if kind == Kind::Calendar && !users.contains_key(&(Kind::Task, user.as_str())) => {
                    let message = format!("calendar {name:?} would be pruned, but task {user:?} uses it");
                    match definitions.tasks.get(*user) {
                        Some(task) => faults.add_field(&task.document, "schedules", message),
                        None => faults.push(&message),
                    }
                }
                Some(user) => {
                    warnings.push(format!("{kind} {name:?} is not pruned, because task {user:?} still uses it"))
                }
                None => steps.push(Step { action: Action::Delete, kind, name: name.clone() }),
            }
        }
        let count = steps.len() - before;
        let total = current.members(set).count();
        let why = match definitions.empty_files.first() {
            _ if 3 * count > total => "more than a third needs --force".to_owned(),
            Some(file) if count > 0 => format!("{file} is empty, so remove it or use --force"),
            _ => return None,
        };
        Some(format!("--prune would delete {count} of {total} in set {set:?}; {why}"))
    }
}
