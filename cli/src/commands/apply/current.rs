//! Reads the definitions that a namespace has now. Their secrets are redacted.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{Client, TaskQuery};
use campanile_model::api::{QueueView, TaskView};
use campanile_model::{CalendarSpec, Code, TaskId, limits};
use futures::{StreamExt, TryStreamExt, stream};

use super::super::failure::Failure;
use campanile_definitions::checks::triggers;
use campanile_definitions::{Definitions, SET_LABEL};
use campanile_definitions::{Kind, Resource, Resources};

/// Up to this many tasks are read one by one, so that a small file is quick in a large namespace.
const MAX_SINGLE_READS: usize = 100;
const CONCURRENT_READS: usize = 8;

pub struct Current {
    /// At least the tasks that the files can affect.
    pub tasks: BTreeMap<String, TaskView>,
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
        Ok(Self { tasks: BTreeMap::new(), queues, calendars, resources: read_resources(client).await? })
    }

    /// Reads what a plan needs. That includes the members of `pruned_set`.
    pub async fn read(
        client: &Client,
        definitions: &Definitions,
        pruned_set: Option<&String>,
        needs_all: bool,
    ) -> Result<Self, Failure> {
        let mut current = Self::without_tasks(client).await?;
        // Any task may use a calendar that is to be pruned.
        let prunes_calendar = current.calendars.iter().any(|(name, calendar)| {
            pruned_set.is_some()
                && calendar.labels.get(SET_LABEL) == pruned_set
                && !definitions.calendars.contains_key(name)
        });
        let needs_all = needs_all || prunes_calendar || definitions.tasks.len() > MAX_SINGLE_READS;
        if needs_all || pruned_set.is_some() {
            let label = pruned_set.filter(|_| !needs_all).map(|set| (SET_LABEL.to_owned(), set.clone()));
            let add = |task: TaskView| {
                current.add(task);
                Ok(())
            };
            for_each_named_task(client, label, add).await?;
        }
        if needs_all {
            return Ok(current);
        }
        // The search for cycles also needs the tasks that those in the files trigger.
        let triggered = definitions.tasks.values().flat_map(|task| triggers(&task.value.spec));
        let mut pending: BTreeSet<String> = triggered.map(|trigger| trigger.task.to_owned()).collect();
        pending.extend(definitions.tasks.keys().cloned());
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

    fn add(&mut self, mut task: TaskView) {
        // A cluster at an older level redacts fewer headers.
        campanile_server::hide_secrets(&mut task.spec);
        self.tasks.insert(task.name.clone(), task);
    }
}

async fn find_task(client: &Client, name: &str) -> Result<Option<TaskView>, Failure> {
    match client.get_task(name).await {
        Ok(task) => Ok(Some(task)),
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
    let alerts = alerts.into_iter().map(|view| ((Kind::Alert, view.name), Resource::Alert(view.spec)));
    Ok(sources.chain(hooks).chain(alerts).collect())
}
