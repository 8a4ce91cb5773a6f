//! Finds what still triggers the tasks that have left an app's code: a step, an undo, a call or a successor.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{RunId, SCHEDULE_LABEL, TaskId, TaskSpec, TaskState, limits};
use campanile_store::{RunKind, RunScope, TaskQuery, View};

use super::Syncer;
use crate::service::ServiceResult;

/// Describes one user of each task that has any.
pub(super) type Users = BTreeMap<TaskId, String>;

/// A definition that triggers other tasks.
struct Caller {
    /// The task whose deletion would end these calls. `None` for the code, and for a live run.
    task: Option<TaskId>,
    description: String,
    calls: Vec<String>,
}

/// Returns the names or ids of the tasks that a definition triggers.
pub(super) fn calls(spec: &TaskSpec) -> Vec<String> {
    spec.references().iter().filter_map(|reference| reference.task()).map(str::to_owned).collect()
}

impl Syncer<'_> {
    /// Finds the users of the `removed` tasks. One of the `idle` ones is a user only if it is used in turn.
    pub(super) async fn find_users(&self, removed: &[TaskState], mut idle: BTreeSet<TaskId>) -> ServiceResult<Users> {
        let mut callers = self.callers_in_definitions().await?;
        if !idle.is_empty() {
            callers.extend(self.callers_in_live_runs().await?);
        }
        let names = removed.iter().flat_map(|task| [(task.name.clone(), task.id), (task.id.to_string(), task.id)]);
        let ids: BTreeMap<String, TaskId> = names.collect();
        let mut users = Users::new();
        loop {
            let stays = |caller: &mut Caller| caller.task.is_none_or(|task| !idle.contains(&task));
            let staying: Vec<Caller> = callers.extract_if(.., stays).collect();
            if staying.is_empty() {
                return Ok(users);
            }
            for caller in staying {
                for &id in caller.calls.iter().filter_map(|name| ids.get(name)) {
                    idle.remove(&id);
                    users.entry(id).or_insert_with(|| caller.description.clone());
                }
            }
        }
    }

    async fn callers_in_definitions(&self) -> ServiceResult<Vec<Caller>> {
        // A dry run has not stored the code's definitions.
        let in_code = self.calls.iter().map(|(name, calls)| Caller {
            task: None,
            description: format!("the task {name:?}"),
            calls: calls.clone(),
        });
        let mut callers: Vec<Caller> = in_code.collect();
        let mut others = self.list(TaskQuery::default()).await?;
        others.retain(|task| !self.names.contains(&task.name));
        let read = move |view: &View| {
            let mut callers = Vec::new();
            for task in others {
                // A customer's schedule that was removed while it had failed runs stays, without its times.
                let is_removed =
                    |spec: &TaskSpec| spec.labels.contains_key(SCHEDULE_LABEL) && spec.schedules.is_empty();
                if let Some(spec) = view.spec(task.id, task.version)?.filter(|spec| !is_removed(spec)) {
                    let description = format!("the task {:?}", task.display_name());
                    callers.push(Caller { task: Some(task.id), description, calls: calls(&spec) });
                }
            }
            Ok(callers)
        };
        callers.extend(self.service.read(self.namespace, read).await?);
        Ok(callers)
    }

    /// A run goes on under the version that it began with, also after its task is deleted.
    async fn callers_in_live_runs(&self) -> ServiceResult<Vec<Caller>> {
        let mut callers = Vec::new();
        let mut after = None;
        loop {
            let namespace = self.namespace.to_owned();
            let page = self.service.read(self.namespace, move |view| read_live_runs(view, &namespace, after)).await?;
            callers.extend(page.callers);
            after = page.last;
            if after.is_none() {
                return Ok(callers);
            }
        }
    }
}

struct RunPage {
    callers: Vec<Caller>,
    /// `None` if there were no more runs.
    last: Option<RunId>,
}

fn read_live_runs(view: &View, namespace: &str, after: Option<RunId>) -> ServiceResult<RunPage> {
    let mut versions = BTreeMap::new();
    let mut last = None;
    for run in view.runs_in(RunScope::new(namespace, &RunKind::LIVE), after)?.take(limits::SCAN_ROWS) {
        let run = run?;
        versions.entry((run.task, run.version)).or_insert(run.id);
        last = Some(run.id);
    }
    let mut callers = Vec::new();
    for ((task, version), run) in versions {
        if view.task(task)?.is_some_and(|task| task.namespace == namespace)
            && let Some(spec) = view.spec(task, version)?
        {
            callers.push(Caller { task: None, description: format!("the run {run}"), calls: calls(&spec) });
        }
    }
    Ok(RunPage { callers, last })
}
