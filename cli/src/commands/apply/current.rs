//! Reads the definitions that a namespace has now. Their secrets are redacted.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{Client, RunFilter, TaskQuery};
use campanile_model::api::{QueueView, TaskView};
use campanile_model::{CalendarSpec, Code, Labels, RunState, SET_LABEL, TaskId, TaskSpec, limits};
use futures::{StreamExt, TryStreamExt, stream};

use super::super::failure::Failure;
use campanile_definitions::checks::triggers;
use campanile_definitions::{Definitions, Kind, Resource, Resources};

/// Up to this many tasks are read one by one, so that a small file is quick in a large namespace.
const MAX_SINGLE_READS: usize = 100;
pub const CONCURRENT_READS: usize = 8;

pub struct Current {
    /// At least the tasks that the files can affect.
    pub tasks: BTreeMap<String, TaskView>,
    names: BTreeMap<TaskId, String>,
    pub queues: BTreeMap<String, QueueView>,
    pub calendars: BTreeMap<String, CalendarSpec>,
    /// The sources, hooks and alert rules, and the brokers once a plan has needed them.
    pub resources: Resources,
}

impl Current {
    /// Reads all of the namespace's definitions but its tasks.
    pub async fn without_tasks(client: &Client) -> Result<Self, Failure> {
        let queues = client.list_queues().await?.into_iter().map(|queue| (queue.name.clone(), queue)).collect();
        let calendars = client.list_calendars().await?.into_iter().map(|view| (view.name, view.spec)).collect();
        Ok(Self {
            tasks: BTreeMap::new(),
            names: BTreeMap::new(),
            queues,
            calendars,
            resources: read_resources(client).await?,
        })
    }

    /// Reads what a plan needs. That includes the members of `pruned_set`.
    pub async fn read(
        client: &Client,
        definitions: &Definitions,
        pruned_set: Option<&String>,
        needs_all: bool,
    ) -> Result<Self, Failure> {
        let mut current = Self::without_tasks(client).await?;
        let mut needs_all = needs_all || definitions.tasks.len() > MAX_SINGLE_READS;
        if let Some(set) = pruned_set.filter(|_| !needs_all) {
            current.read_tasks(client, Some((SET_LABEL.to_owned(), set.clone()))).await?;
            // Any task may use what is to be pruned.
            needs_all = current.members(set).any(|(kind, name)| !definitions.has_name(&(kind, name.clone())));
        }
        if needs_all {
            current.read_tasks(client, None).await?;
        }
        // The search for cycles also needs the tasks that those in the files trigger.
        let triggered = definitions.tasks.values().flat_map(|task| triggers(&task.value.spec));
        let mut pending: BTreeSet<String> = triggered.map(|trigger| trigger.task.to_owned()).collect();
        pending.extend(definitions.tasks.keys().cloned());
        // The list has no task without a name.
        pending.retain(|name| !needs_all || name.parse::<TaskId>().is_ok());
        let mut requested = BTreeSet::new();
        while !pending.is_empty() {
            let reads = stream::iter(&pending).map(|name| find_task(client, name)).buffered(CONCURRENT_READS);
            let found: Vec<Option<TaskView>> = reads.try_collect().await?;
            requested.append(&mut pending);
            for task in found.into_iter().flatten() {
                let names = triggers(&task.spec).into_iter().map(|trigger| trigger.task.to_owned());
                pending.extend(names.filter(|name| !requested.contains(name)));
                current.add(task);
            }
        }
        Ok(current)
    }

    /// Returns the definitions under which runs are running, each with the name of its task. They may be old versions.
    pub async fn running(&self, client: &Client) -> Result<Vec<(String, TaskSpec)>, Failure> {
        let mut filter = RunFilter::default();
        let mut versions = BTreeSet::new();
        filter.states = vec![RunState::Running];
        filter.limit = Some(limits::PAGE_ITEMS);
        loop {
            let page = client.find_runs(&filter).await?;
            versions.extend(page.items.into_iter().filter_map(|run| Some((run.task?, run.version))));
            filter.page_token = page.next_page_token;
            if filter.page_token.is_none() {
                break;
            }
        }
        let mut running = Vec::new();
        for (name, version) in versions {
            let spec = match self.tasks.get(&name) {
                Some(task) if task.version == version => Some(task.spec.clone()),
                // The run may have ended, and its version gone with it.
                Some(_) => client.get_version(&name, version).await.ok().map(|version| version.spec),
                None => None,
            };
            running.extend(spec.map(|spec| (name, spec)));
        }
        Ok(running)
    }

    /// Finds a task by its name or its id.
    pub fn task(&self, name: &str) -> Option<&TaskView> {
        let name = name.parse().ok().and_then(|id| self.names.get(&id)).map_or(name, String::as_str);
        self.tasks.get(name)
    }

    /// Returns the definitions of a set, in the order in which they can be deleted.
    pub fn members<'a>(&'a self, set: &'a String) -> impl Iterator<Item = (Kind, &'a String)> {
        let is_member = move |labels: &Labels| labels.get(SET_LABEL) == Some(set);
        let resources =
            self.resources.iter().filter(move |(key, value)| key.0 != Kind::Broker && is_member(value.labels()));
        let tasks = self.tasks.iter().filter(move |(_, task)| is_member(&task.spec.labels));
        let calendars = self.calendars.iter().filter(move |(_, calendar)| is_member(&calendar.labels));
        let queues = self.queues.iter().filter(move |(_, queue)| queue.set.as_ref() == Some(set));
        (resources.map(|((kind, name), _)| (*kind, name)))
            .chain(tasks.map(|(name, _)| (Kind::Task, name)))
            .chain(calendars.map(|(name, _)| (Kind::Calendar, name)))
            .chain(queues.map(|(name, _)| (Kind::Queue, name)))
    }

    async fn read_tasks(&mut self, client: &Client, label: Option<(String, String)>) -> Result<(), Failure> {
        let add = |task: TaskView| {
            self.add(task);
            Ok(())
        };
        for_each_named_task(client, label, add).await.map(drop)
    }

    fn add(&mut self, mut task: TaskView) {
        // A cluster at an older level redacts fewer headers.
        campanile_server::hide_secrets(&mut task.spec);
        self.names.insert(task.id, task.name.clone());
        self.tasks.insert(task.name.clone(), task);
    }
}

async fn find_task(client: &Client, name: &str) -> Result<Option<TaskView>, Failure> {
    match client.get_task(name).await {
        Ok(task) => Ok(Some(task).filter(|task| task.state != campanile_model::TaskStatus::Deleted)),
        Err(error) if error.code() == Some(Code::TaskNotFound.as_str()) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Visits the tasks that have a name, in its order. Returns whether there are also tasks without one.
pub async fn for_each_named_task(
    client: &Client,
    label: Option<(String, String)>,
    mut visit: impl FnMut(TaskView) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let mut query = TaskQuery { label, limit: Some(limits::PAGE_ITEMS), ..TaskQuery::default() };
    loop {
        let page = client.list_tasks(&query).await?;
        for task in page.items {
            // Tasks without a name come last, under their ids.
            if task.name.parse::<TaskId>().is_ok() {
                return Ok(true);
            }
            visit(task)?;
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(false);
        }
    }
}

/// Reads the namespace's sources, hooks and alert rules.
pub async fn read_resources(client: &Client) -> campanile_client::Result<Resources> {
    let (sources, hooks, alerts) =
        futures::try_join!(client.list_sources(), client.list_hooks(), client.list_alerts())?;
    let sources = sources.into_iter().map(|view| ((Kind::Source, view.name), Resource::Source(view.spec)));
    let hooks = hooks.into_iter().map(|view| ((Kind::Hook, view.name), Resource::Hook(view.spec)));
    let alerts = alerts.into_iter().map(|view| ((Kind::Alert, view.name), Resource::Alert(Box::new(view.spec))));
    Ok(sources.chain(hooks).chain(alerts).collect())
}
