//! Operations on plug-ins, and on the tasks that call them for their hooks.

use std::collections::BTreeMap;

use campanile_model::api::{PluginView, Written};
use campanile_model::{
    Code, Command, DeleteTask, EventAction, Need, Plugin, PluginLimits, PluginSpec, PluginVersion, PutMode, Right,
    Target, TaskName, TaskSpec, TaskStatus, Trigger, hook_task_name, limits,
};
use campanile_store::{TaskQuery, View};

use super::{Consistency, Principal, PutRequest, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::{Definition, hook_task, read_plugin};

/// How often the task of a plug-in's hooks is written while other requests keep replacing the plug-in.
const HOOK_WRITES: usize = 5;
/// The default fuel up to release 0.3. A version never changes, so installing its manifest again keeps this.
const EARLIER_DEFAULT_FUEL: u64 = 1_000_000_000;

fn command(namespace: &str, action: EventAction) -> Command {
    Command::EventAction { namespace: namespace.to_owned(), action: Box::new(action) }
}

impl Service {
    /// Lists a namespace's plug-ins by name.
    pub async fn list_plugins(&self, by: &Principal, namespace: &str) -> ServiceResult<Vec<PluginView>> {
        self.authorize(&op::LIST_PLUGINS, by, Some(namespace)).await?;
        let plugins = self.current_view(namespace).await?.all_named(Some(namespace))?;
        Ok(plugins.into_iter().map(|(_, name, plugin)| PluginView::new(name, plugin)).collect())
    }

    pub async fn get_plugin(&self, by: &Principal, namespace: &str, name: String) -> ServiceResult<PluginView> {
        self.authorize(&op::GET_PLUGIN, by, Some(namespace)).await?;
        let missing = || ServiceError::new(Code::PluginNotFound, format!("there is no plug-in {name:?}"));
        let plugin = self.current_view(namespace).await?.named(namespace, &name)?.ok_or_else(missing)?;
        Ok(PluginView::new(name, plugin))
    }

    /// Installs a version as the current version, and then its hooks. Repeating an interrupted request completes it.
    pub async fn put_plugin(
        &self,
        by: &Principal,
        namespace: &str,
        name: String,
        spec: PluginSpec,
    ) -> ServiceResult<Written> {
        self.authorize(&op::PUT_PLUGIN, by, Some(namespace)).await?;
        let own_namespace = namespace.to_owned();
        let own_name = name.clone();
        let read = move |view: &View| {
            let (mut version, module) = read_plugin(&own_name, spec)?;
            let plugin: Plugin = view.named(&own_namespace, &own_name)?.unwrap_or_default();
            let installed_fuel = plugin.version(Some(&version.name)).map(|installed| installed.limits.fuel);
            if (installed_fuel, version.limits.fuel) == (Some(EARLIER_DEFAULT_FUEL), PluginLimits::default().fuel) {
                version.limits.fuel = EARLIER_DEFAULT_FUEL;
            }
            Ok((version, module))
        };
        let (version, module) = self.read(namespace, read).await?;
        self.check_may_set_hooks(by, namespace, &name, &version.hooks).await?;
        self.make_room(by, namespace, &name, &version.name).await?;
        let install = command(namespace, EventAction::InstallPlugin { name: name.clone(), version, module });
        let written = self.store(by, install, name).await?;
        self.write_hooks(by, namespace, &written.name).await.map_err(|mut error| {
            error.0.message = format!("the plug-in is installed, but its hooks are not: {}", error.0.message);
            error
        })?;
        Ok(written)
    }

    /// If installing the version `new` would delete one that a task names, deletes the oldest that none names.
    async fn make_room(&self, by: &Principal, namespace: &str, name: &str, new: &str) -> ServiceResult<()> {
        let plugin: Plugin = self.current_view(namespace).await?.named(namespace, name)?.unwrap_or_default();
        if plugin.versions.len() < limits::PLUGIN_VERSIONS || plugin.version(Some(new)).is_some() {
            return Ok(());
        }
        let users = self.version_users(namespace, name).await?;
        let mut oldest_first = plugin.versions[1..].iter().rev().map(|(version, _)| &version.name).enumerate();
        match oldest_first.find(|(_, version)| !users.contains_key(*version)) {
            Some((0, _)) => Ok(()),
            Some((_, version)) => {
                let action = EventAction::DeletePluginVersion { name: name.to_owned(), version: version.clone() };
                self.write(by, command(namespace, action)).await.map(drop)
            }
            None => {
                let user = |(version, _): &(PluginVersion, _)| {
                    Some(format!("{:?} ({})", users.get(&version.name)?, version.name))
                };
                let message = format!(
                    "a plug-in keeps {} versions, and tasks name all the earlier ones: {}; give one of them another version",
                    limits::PLUGIN_VERSIONS,
                    plugin.versions[1..].iter().filter_map(user).collect::<Vec<_>>().join(", ")
                );
                Err(ServiceError::field(Code::LimitExceeded, "version", message))
            }
        }
    }

    /// Returns the versions of a plug-in that unfinished tasks with a name refer to, each with one such task.
    async fn version_users(&self, namespace: &str, plugin: &str) -> ServiceResult<BTreeMap<String, String>> {
        let mut users = BTreeMap::new();
        let mut after = None;
        loop {
            let query =
                TaskQuery { namespace: namespace.to_owned(), after, max: limits::PAGE_ITEMS, ..TaskQuery::default() };
            let plugin = plugin.to_owned();
            let read = move |view: &View| {
                let page = view.list_tasks(&query)?;
                for task in
                    page.items.iter().filter(|task| !task.name.is_empty() && task.status != TaskStatus::Finished)
                {
                    for reference in view.spec(task.id, task.version)?.iter().flat_map(TaskSpec::references) {
                        if let Need::Plugin(target) = reference.need
                            && target.name == plugin
                        {
                            users.extend(target.version.clone().map(|version| (version, task.name.clone())));
                        }
                    }
                }
                // Tasks without a name come last.
                Ok((users, page.next.filter(|_| page.items.iter().all(|task| !task.name.is_empty()))))
            };
            (users, after) = self.read(namespace, read).await?;
            if after.is_none() {
                return Ok(users);
            }
        }
    }

    /// Deletes a plug-in with its hooks. Other tasks that call it remain, and their attempts fail.
    pub async fn delete_plugin(&self, by: &Principal, namespace: &str, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_PLUGIN, by, Some(namespace)).await?;
        self.check_may_set_hooks(by, namespace, &name, &[]).await?;
        let deleted = self.write(by, command(namespace, EventAction::DeletePlugin { name: name.clone() })).await;
        // Even if the plug-in was gone: an interrupted request may have left its hooks.
        self.write_hooks(by, namespace, &name).await?;
        deleted.map(drop)
    }

    /// Returns a view that has all acknowledged writes, and the namespace.
    async fn current_view(&self, namespace: &str) -> ServiceResult<View> {
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        Ok(view)
    }

    async fn check_may_set_hooks(
        &self,
        by: &Principal,
        namespace: &str,
        plugin: &str,
        hooks: &[Trigger],
    ) -> ServiceResult<()> {
        match active_hooks(&self.current_view(namespace).await?, namespace, plugin)? {
            Some(active) if active != hooks => by.check(Right::Write, Some(namespace)),
            None if !hooks.is_empty() => {
                let task = hook_task_name(plugin);
                let message = format!("the hooks need the task name {task:?}, and a task with another target has it");
                Err(ServiceError::new(Code::TaskExists, message))
            }
            _ => Ok(()),
        }
    }

    /// Gives the task of a plug-in's hooks the hooks of the current version, or deletes it if there are none.
    async fn write_hooks(&self, by: &Principal, namespace: &str, plugin: &str) -> ServiceResult<()> {
        for _ in 0..HOOK_WRITES {
            let (hooks, active) = {
                let view = self.current_view(namespace).await?;
                let installed: Plugin = view.named(namespace, plugin)?.unwrap_or_default();
                let hooks = installed.version(None).map(|version| version.hooks.clone());
                (hooks.unwrap_or_default(), active_hooks(&view, namespace, plugin)?)
            };
            if active.is_none_or(|active| active == hooks) {
                return Ok(());
            }
            let task = TaskName { namespace: namespace.to_owned(), name: hook_task_name(plugin) };
            if hooks.is_empty() {
                let delete =
                    DeleteTask { task: task.clone(), if_version: None, cancel_runs: false, only_closes: false };
                match self.write(by, Command::DeleteTask(delete)).await {
                    // The task stays for its work, without triggers.
                    Err(ServiceError(rejection)) if rejection.code == Code::RunLive => {}
                    deleted => {
                        deleted?;
                        continue;
                    }
                }
            }
            let definition = Definition::stored(hook_task(plugin, hooks));
            let mode = PutMode::Upsert;
            let request = PutRequest { task, definition, mode, idempotency: None, trace: None, rollback_of: None };
            self.put_after(by, Vec::new(), request).await?;
        }
        Err(ServiceError::new(Code::Conflict, "other requests keep replacing the plug-in"))
    }
}

/// Returns the triggers of the task of a plug-in's hooks, or `None` if a task with another target has its name.
fn active_hooks(view: &View, namespace: &str, plugin: &str) -> ServiceResult<Option<Vec<Trigger>>> {
    let task = view.find_task(&TaskName { namespace: namespace.to_owned(), name: hook_task_name(plugin) })?;
    let spec = task.map(|task| view.spec(task.id, task.version)).transpose()?.flatten();
    Ok(match spec {
        None => Some(Vec::new()),
        Some(TaskSpec { target: Target::Plugin(target), triggers, .. }) if target.name == plugin => Some(triggers),
        Some(_) => None,
    })
}
