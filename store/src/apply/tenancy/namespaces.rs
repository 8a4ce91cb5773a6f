//! Creates and deletes namespaces, and enforces their quotas. Also applies `RaiseLevel`.

use std::ops::Bound;

use campanile_model::{
    Code, Counts, DEFAULT_NAMESPACE, IdempotencyRow, Json, Level, Namespace, NamespaceChange, NetworkRules, Quota,
    Rejection, Reply, Rule, limits,
};
use campanile_seam::sometimes;

use crate::apply::CachedNamespace;
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::tasks::idempotency::RunKeyCounts;
use crate::engine::Read;
use crate::{legacy, schema};

impl Apply<'_> {
    pub fn check_namespace(&self, name: &str) -> ApplyResult<()> {
        if self.cached.namespaces.contains_key(name) {
            return Ok(());
        }
        reject(Code::NamespaceNotFound, format!("there is no namespace {name:?}"))
    }

    /// Rejects the command unless the namespace exists and is not being deleted.
    pub fn check_namespace_open(&self, name: &str) -> ApplyResult<()> {
        self.check_namespace(name)?;
        if self.cached.namespaces[name].row.closing {
            return reject(Code::NamespaceClosing, format!("namespace {name:?} is being deleted"));
        }
        Ok(())
    }

    /// Rejects the command if `additional` tasks and runs would exceed the namespace's quota.
    pub fn check_quota(&self, name: &str, additional: Counts) -> ApplyResult<()> {
        match self.exceeded_quota(name, additional, 0) {
            Some(reason) => {
                sometimes!(QuotaReached);
                reject(Code::QuotaExceeded, reason)
            }
            None => Ok(()),
        }
    }

    /// Returns whether `additional` would fit in the quota with one live run less.
    pub fn fits_quota_without_one_run(&self, name: &str, additional: Counts) -> bool {
        self.exceeded_quota(name, additional, 1).is_none()
    }

    /// Returns why the quota has no room for a run's callback or child runs, if so. An attempt record may store the
    /// text.
    pub fn check_derived_quota(&self, name: &str, additional: Counts) -> Option<String> {
        let row = &self.cached.namespaces.get(name)?.row;
        let reason = legacy::quota_error(self.level(), row.quota(), name, row.counts, additional);
        sometimes!(QuotaReached, reason.is_some());
        reason
    }

    /// Describes the quota that `additional` would exceed, if any, once `ended_runs` live runs have ended.
    pub fn exceeded_quota(&self, name: &str, additional: Counts, ended_runs: u64) -> Option<String> {
        let namespace = self.cached.namespaces.get(name)?;
        let counts = namespace.row.counts;
        let counts = Counts { live_runs: counts.live_runs.saturating_sub(ended_runs), ..counts };
        namespace.row.quota().exceeded(name, counts, additional)
    }

    /// Rejects a payload that is larger than the namespace's quota allows.
    pub fn check_payload(&self, name: &str, payload: Option<&Json>) -> ApplyResult<()> {
        let quota = self.cached.namespaces.get(name).map(|namespace| namespace.row.quota()).unwrap_or_default();
        match quota.payload_error(name, payload) {
            Some(reason) => {
                Err(ApplyError::Rejected(Rejection::new(Code::QuotaExceeded, reason).with_field("payload")))
            }
            None => Ok(()),
        }
    }

    pub fn set_quota(&mut self, name: &str, quota: Quota) -> ApplyResult {
        let reply = self.change_namespace(name, |row| row.set_quota(quota))?;
        if self.inbox(name).next > 0 {
            // The leader must look at the inbox again, because its window may have changed.
            self.inbox_mut(name);
        }
        Ok(reply)
    }

    pub fn set_networks(&mut self, name: &str, networks: &NetworkRules) -> ApplyResult {
        self.change_namespace(name, |row| row.set_networks(networks.clone()))
    }

    fn change_namespace(&mut self, name: &str, change: impl FnOnce(&mut Namespace)) -> ApplyResult {
        self.check_namespace_open(name)?;
        let namespace = self.cached.namespaces.get_mut(name).expect("the namespace was just checked");
        change(&mut namespace.row);
        namespace.changed = true;
        Ok(Reply::Done)
    }

    /// Applies a change to the namespace's counts and to the global counts.
    pub fn update_counts(&mut self, name: &str, change: impl Fn(&mut Counts)) {
        change(&mut self.cached.globals.counts);
        // A namespace is not removed while it has anything that is counted.
        let namespace = self.cached.namespaces.get_mut(name).expect("a namespace with counted rows exists");
        change(&mut namespace.row.counts);
        namespace.changed = true;
    }

    pub fn create_namespace(&mut self, name: &str) -> ApplyResult {
        if self.cached.namespaces.contains_key(name) {
            self.check_namespace_open(name)?;
            return Ok(Reply::Namespace(NamespaceChange::Unchanged));
        }
        if self.cached.namespaces.len() >= limits::NAMESPACES {
            return reject(
                Code::LimitExceeded,
                format!("the limit of {} namespaces is reached; delete one first", limits::NAMESPACES),
            );
        }
        let position = Some(self.next_log_position());
        let row = Namespace { place: position, ..Namespace::new(self.time, Counts::default()) };
        let namespace = CachedNamespace::new(row, true, RunKeyCounts::default(), Default::default());
        self.cached.namespaces.insert(name.to_owned(), namespace);
        Ok(Reply::Namespace(NamespaceChange::Created))
    }

    /// Starts deleting a namespace. Separate commands delete its tasks and runs first. Its idempotency keys and workers
    /// are removed here, up to `max_keys` of each per call.
    pub fn delete_namespace(&mut self, name: &str, force: bool, max_keys: u32) -> ApplyResult {
        self.check_namespace(name)?;
        if name == DEFAULT_NAMESPACE {
            return reject(Code::InvalidField, "the default namespace cannot be deleted");
        }
        let Counts { tasks, live_runs, .. } = self.cached.namespaces[name].row.counts;
        if (tasks, live_runs) != (0, 0) && !force {
            let message = format!("namespace {name:?} has {tasks} tasks and {live_runs} live runs");
            return reject(Code::NamespaceNotEmpty, message);
        }
        self.close_namespace(name, max_keys)
    }

    /// Continues the deletion of a closing namespace. Does nothing to any other.
    pub fn finish_namespace(&mut self, name: &str, max_keys: u32) -> ApplyResult {
        let is_closing = |namespace: &CachedNamespace| namespace.row.closing;
        if self.cached.namespaces.get(name).is_some_and(is_closing) {
            return self.close_namespace(name, max_keys);
        }
        Ok(Reply::Namespace(NamespaceChange::Unchanged))
    }

    /// Removes a namespace if it is empty. Otherwise marks it as closing, so that nothing more can be added.
    fn close_namespace(&mut self, name: &str, max_keys: u32) -> ApplyResult {
        // A task that is being deleted is not counted, but may still have delayed jobs.
        let delayed = self.job_counts(name)?.delayed;
        let namespace = self.cached.namespaces.get_mut(name).expect("the caller has checked that the namespace exists");
        let Counts { tasks, live_runs, .. } = namespace.row.counts;
        let is_empty = (tasks, live_runs, delayed) == (0, 0, 0);
        namespace.row.closing = true;
        namespace.changed = true;
        self.cached.closed_namespaces.insert(name.to_owned());
        if !is_empty
            || !self.delete_namespace_keys(name, max_keys)?
            || !self.delete_namespace_workers(name, max_keys)?
        {
            sometimes!(NamespaceClosed);
            return Ok(Reply::Namespace(NamespaceChange::Closing));
        }
        self.cached.closed_namespaces.remove(name);
        self.delete_namespace_queues(name);
        self.remove_namespace_grants(name)?;
        self.delete_namespace_secrets(name)?;
        if self.level().has(Rule::CalendarsAndEvents) {
            schema::delete_namespace_calendars(self.overlay, name);
            schema::delete_minute_counts(self.overlay, name);
            self.delete_namespace_events(name)?;
        }
        if self.level().has(Rule::KeptFailures) {
            self.delete_namespace_failures(name)?;
        }
        self.cached.namespaces.remove(name);
        schema::delete_namespace(self.overlay, name);
        Ok(Reply::Namespace(NamespaceChange::Deleted))
    }

    /// Deletes up to `max_keys` of a namespace's idempotency, dedup and rate keys. Returns whether none is left.
    fn delete_namespace_keys(&mut self, name: &str, max_keys: u32) -> ApplyResult<bool> {
        let prefix = schema::namespaced_key(name, "");
        let end = schema::prefix_end(&prefix);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let read = self.read();
        let rows = read.scan(schema::IDEM, Bound::Included(&prefix), upper, false).take(max_keys as usize);
        let rows: Vec<_> = rows.collect::<Result<_, _>>().map_err(crate::StoreError::from)?;
        for (row_key, row) in &rows {
            let expires_at = schema::decode::<IdempotencyRow>(row)?.expires_at;
            self.overlay.delete(schema::IDEM_EXPIRY, schema::expiry_key(expires_at, row_key));
            self.overlay.delete(schema::IDEM, row_key.clone());
            self.adjust_key_count(row_key, -1)?;
        }
        Ok(self.cached.namespaces[name].row.counts.idempotency_keys == 0)
    }

    /// Raises the feature level by one. Any other target is a no-op, because another leader may have proposed the same
    /// step.
    pub fn raise_level(&mut self, to: Level) -> ApplyResult {
        if to != self.cached.globals.level.next() {
            return Ok(Reply::Lines { done: 0 });
        }
        sometimes!(LevelRaised);
        if !legacy::has_namespace_rows(self.level()) {
            // The default namespace becomes a row, with the global counts so far.
            self.cached.namespaces.values_mut().for_each(|namespace| namespace.changed = true);
        }
        self.cached.globals.level = to;
        self.overlay.level = to;
        if to == Rule::RunIndex.since() {
            self.start_indexing()?;
        }
        if to == Rule::RestoreGap.since() {
            self.open_gap(None);
            self.start_indexing_approvals()?;
        }
        if to == Rule::RunSets.since() {
            self.start_filling_sets()?;
        }
        Ok(Reply::Lines { done: 1 })
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;

    fn create(name: &str) -> Command {
        Command::CreateNamespace { namespace: name.into() }
    }

    fn delete(name: &str, force: bool) -> Command {
        Command::DeleteNamespace { namespace: name.into(), force, max_keys: 1 }
    }

    fn changed(change: NamespaceChange) -> Reply {
        Reply::Namespace(change)
    }

    fn put_in_other(m: &Machine, name: &str, key: Option<&str>) -> Command {
        let mut put = m.prepared_put("", manual_task(), PutMode::Create, None);
        put.task = TaskName { namespace: "other".into(), name: name.into() };
        put.idempotency = key.map(|key| Idempotency { key: key.into(), fingerprint: 1 });
        Command::PutTask(Box::new(put))
    }

    #[test]
    fn task_names_are_scoped_to_their_namespace() {
        let mut m = Machine::new();
        let default_id = m.create("a", manual_task(), None);
        assert_eq!(code(&m.run(put_in_other(&m, "a", None))), Some(Code::NamespaceNotFound));
        assert_eq!(m.run(create("other")), changed(NamespaceChange::Created));
        assert_eq!(m.run(create("other")), changed(NamespaceChange::Unchanged));
        let other_id = match m.run(put_in_other(&m, "a", None)) {
            Reply::Task(TaskReply { id, change: TaskChange::Created, .. }) => id,
            reply => panic!("{reply:?}"),
        };
        assert_ne!(default_id, other_id);
        let run = m.trigger("a");
        let cancel = |namespace: &str| Command::CancelRun { namespace: namespace.into(), run };
        assert_eq!(code(&m.run(cancel("other"))), Some(Code::RunNotFound));
        let counts = |m: &Machine, name| m.view().namespace(name).unwrap().unwrap().counts;
        assert_eq!(counts(&m, "default"), Counts { tasks: 1, live_runs: 1, idempotency_keys: 0 });
        assert_eq!(counts(&m, "other"), Counts { tasks: 1, ..Counts::default() });
        assert!(matches!(m.run(cancel("default")), Reply::Run(_)));
    }

    #[test]
    fn commands_on_an_existing_run_need_an_existing_namespace() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        let namespace = || "other".to_owned();
        let idempotency = || Some(Idempotency { key: "k".into(), fingerprint: 1 });
        let task = || TaskName { namespace: namespace(), name: "a".into() };
        let by = || WorkerName { namespace: namespace(), name: "w".into() };
        let commands = [
            Command::PauseTask(PauseTask { task: task(), if_version: None, author: None }),
            Command::ResumeTask(ResumeTask { task: task(), if_version: None, author: None }),
            Command::DeleteTask(DeleteTask { task: task(), if_version: None, cancel_runs: false, only_closes: false }),
            Command::TriggerTask(TriggerTask { task: task(), idempotency: idempotency() }),
            Command::StartRun(Box::new(StartRun {
                namespace: namespace(),
                what: RunSource::Task("a".into()),
                payload: None,
                carried: RunContext::default(),
                options: None,
                idempotency: idempotency(),
            })),
            Command::RetryRun(Box::new(RetryRun {
                namespace: namespace(),
                run,
                payload: None,
                idempotency: idempotency(),
            })),
            Command::RetryNow { namespace: namespace(), run },
            Command::PrioritizeRun { namespace: namespace(), run, priority: 1 },
            Command::StopRun { namespace: namespace(), run, within: Millis(1) },
            Command::CancelRun { namespace: namespace(), run },
            Command::ForgetDead { namespace: namespace(), runs: vec![run] },
            Command::PutQueue { namespace: namespace(), queue: "mail".into(), settings: QueueSettings::default() },
            Command::DeleteQueue { namespace: namespace(), queue: "mail".into() },
            Command::Claim(Box::new(Claim { worker: by(), ..claim_of("w", None, 1) })),
            Command::Beat(Box::new(Beat { worker: by(), lines: Vec::new() })),
            Command::Complete(Box::new(Complete { worker: by(), lines: Vec::new() })),
            Command::OrderWorker { worker: by(), spares_backups: Default::default(), order: WorkerOrder::Pause },
            Command::SetQuota { namespace: namespace(), quota: Quota::default() },
            Command::SetNetworks { namespace: namespace(), networks: NetworkRules::default() },
            delete("other", true),
        ];
        for command in commands {
            assert_eq!(code(&m.run(command.clone())), Some(Code::NamespaceNotFound), "{command:?}");
        }
    }

    #[test]
    fn namespace_is_deleted_once_empty() {
        let mut m = Machine::new();
        assert_eq!(code(&m.run(delete("default", true))), Some(Code::InvalidField));
        assert_eq!(code(&m.run(delete("other", true))), Some(Code::NamespaceNotFound));
        m.run(create("other"));
        for key in ["x", "y"] {
            m.run(put_in_other(&m, "", Some(key)));
        }
        assert_eq!(code(&m.run(delete("other", false))), Some(Code::NamespaceNotEmpty));
        assert_eq!(m.run(delete("other", true)), changed(NamespaceChange::Closing));
        assert_eq!(code(&m.run(put_in_other(&m, "c", None))), Some(Code::NamespaceClosing));
        assert_eq!(code(&m.run(create("other"))), Some(Code::NamespaceClosing));
        let tasks = m.view().list_tasks(&crate::TaskQuery { namespace: "other".into(), ..Default::default() }).unwrap();
        for task in tasks.items {
            let task = TaskName { namespace: "other".into(), name: task.id.to_string() };
            let delete = DeleteTask { task, if_version: None, cancel_runs: true, only_closes: false };
            assert!(matches!(m.run(Command::DeleteTask(delete)), Reply::Task(_)));
        }
        // One idempotency key at a time.
        assert_eq!(m.run(delete("other", false)), changed(NamespaceChange::Closing));
        assert_eq!(m.run(delete("other", false)), changed(NamespaceChange::Deleted));
        assert_eq!(m.view().namespace("other").unwrap(), None);
        assert_eq!(m.view().counts().unwrap(), Counts::default());
    }

    #[test]
    fn levels_are_raised_one_by_one() {
        let mut m = Machine::at_level(Level::FIRST);
        m.create("a", manual_task(), None);
        assert_eq!(m.view().namespace("default").unwrap().unwrap().counts.tasks, 1);
        let raise = |to| Command::RaiseLevel { to };
        assert_eq!(m.run(raise(Level::BASELINE)), Reply::Lines { done: 0 });
        assert_eq!(m.run_all(raise_to(Level::BASELINE)), vec![Reply::Lines { done: 1 }; 14]);
        assert_eq!(m.run_all(raise_to(Level::BASELINE)), vec![Reply::Lines { done: 0 }; 14]);
        assert_eq!((m.store.level(), m.view().level()), (Level::BASELINE, Level::BASELINE));
        assert_eq!(m.view().namespace("default").unwrap().unwrap().counts.tasks, 1);
    }

    #[test]
    fn entry_fails_if_it_ends_or_starts_at_an_unreleased_level() {
        let mut m = Machine::blank();
        for (index, to) in [(1, Level(7)), (2, Level::BASELINE)] {
            let result = m.applier.apply(index, &Entry { time: m.now, commands: raise_to(to) });
            assert!(matches!(result, Err(crate::StoreError::UnreleasedLevel(Level(7)))), "{result:?}");
        }
    }

    #[test]
    fn namespaces_are_limited() {
        let mut m = Machine::new();
        let all = (1..limits::NAMESPACES).map(|number| create(&format!("n{number}")));
        assert!(m.run_all(all.collect()).iter().all(|reply| *reply == changed(NamespaceChange::Created)));
        assert_eq!(code(&m.run(create("more"))), Some(Code::LimitExceeded));
        assert_eq!(m.run(create("n1")), changed(NamespaceChange::Unchanged));
        assert_eq!(m.run(delete("n1", false)), changed(NamespaceChange::Deleted));
        assert_eq!(m.run(create("more")), changed(NamespaceChange::Created));
    }

    #[test]
    fn deleting_a_namespace_removes_its_queues_secrets_and_workers() {
        let mut m = Machine::new();
        for namespace in ["x", "x2"].map(str::to_owned) {
            let secret = Secret { hosts: Vec::new(), value: "sealed".into(), before: None, changed_at: at(0) };
            let name = WorkerName { namespace: namespace.clone(), name: "w".into() };
            m.run_all(vec![
                create(&namespace),
                Command::PutQueue { namespace: namespace.clone(), queue: "mail".into(), settings: Default::default() },
                Command::PutSecret { namespace, name: "s".into(), secret: Box::new(secret), instead_of: None },
                Command::HearWorkers { workers: vec![(name, AboutWorker::default())] },
            ]);
        }
        let contents = |m: &Machine, namespace: &str| {
            let name = WorkerName { namespace: namespace.into(), name: "w".into() };
            let worker = m.view().worker(&name).unwrap().is_some();
            (m.view().queues(namespace).unwrap().len(), m.view().secrets(namespace).unwrap().len(), worker)
        };
        assert_eq!((contents(&m, "x"), contents(&m, "x2")), ((1, 1, true), (1, 1, true)));
        assert_eq!(m.run(delete("x", false)), changed(NamespaceChange::Deleted));
        assert_eq!((contents(&m, "x"), contents(&m, "x2")), ((0, 0, false), (1, 1, true)));
    }

    #[test]
    fn fan_out_needs_quota_for_all_children() {
        for (tasks, live_runs, rejected) in [(3, 4, true), (4, 3, true), (4, 4, false)] {
            let mut m = Machine::new();
            m.create("a", TaskSpec { shards: Some(3), ..manual_task() }, None);
            let quota = Quota { tasks: Some(tasks), live_runs: Some(live_runs), ..Quota::default() };
            m.run(Command::SetQuota { namespace: "default".into(), quota });
            let reply = m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None }));
            assert_eq!(code(&reply) == Some(Code::QuotaExceeded), rejected, "{tasks} tasks, {live_runs} runs");
        }
    }

    /// Returns commands that add to or change the namespace `other`.
    fn changes(m: &Machine) -> [Command; 5] {
        let namespace = || "other".to_owned();
        let secret = Box::new(Secret { hosts: Vec::new(), value: "sealed".into(), before: None, changed_at: at(0) });
        [
            put_in_other(m, "new", Some("new")),
            Command::PutQueue { namespace: namespace(), queue: "mail".into(), settings: QueueSettings::default() },
            Command::PutSecret { namespace: namespace(), name: "s".into(), secret, instead_of: None },
            Command::SetQuota { namespace: namespace(), quota: Quota::default() },
            Command::SetNetworks { namespace: namespace(), networks: NetworkRules::default() },
        ]
    }

    #[test]
    fn commands_in_a_missing_namespace_are_rejected() {
        let mut m = Machine::new();
        let namespace = || "other".to_owned();
        let run = RunId(5);
        let worker = || WorkerName { namespace: namespace(), name: "w".into() };
        let idempotency = || Some(Idempotency { key: "k".into(), fingerprint: 1 });
        let task = TaskName { namespace: namespace(), name: "a".into() };
        let what = RunSource::Task("a".into());
        let carried = RunContext::default();
        let start = StartRun {
            namespace: namespace(),
            what,
            payload: None,
            carried,
            idempotency: idempotency(),
            options: None,
        };
        let retry = RetryRun { namespace: namespace(), run, payload: None, idempotency: idempotency() };
        let claim = Claim { worker: worker(), queues: Vec::new(), ..claim_of("w", None, 1) };
        let commands = vec![
            Command::TriggerTask(TriggerTask { task, idempotency: idempotency() }),
            Command::StartRun(Box::new(start)),
            Command::RetryRun(Box::new(retry)),
            Command::CancelRun { namespace: namespace(), run },
            Command::ForgetDead { namespace: namespace(), runs: vec![run] },
            Command::Claim(Box::new(claim)),
            Command::Beat(Box::new(Beat { worker: worker(), lines: Vec::new() })),
            Command::Complete(Box::new(Complete { worker: worker(), lines: Vec::new() })),
            Command::OrderWorker { worker: worker(), spares_backups: Default::default(), order: WorkerOrder::Pause },
            Command::DeleteQueue { namespace: namespace(), queue: "mail".into() },
            Command::DeleteSecret { namespace: namespace(), name: "s".into() },
        ];
        for command in commands.into_iter().chain(changes(&m)) {
            assert_eq!(code(&m.run(command.clone())), Some(Code::NamespaceNotFound), "{command:?}");
        }
    }

    #[test]
    fn closing_namespace_rejects_changes_until_it_is_deleted() {
        let mut m = Machine::new();
        m.run(create("other"));
        m.run(put_in_other(&m, "a", None));
        let finish = || Command::FinishNamespace { namespace: "other".into(), max_keys: 9 };
        assert_eq!(m.run(finish()), changed(NamespaceChange::Unchanged), "the namespace is not being deleted");
        assert_eq!(m.run(delete("other", true)), changed(NamespaceChange::Closing));
        for command in changes(&m) {
            assert_eq!(code(&m.run(command.clone())), Some(Code::NamespaceClosing), "{command:?}");
        }
        assert_eq!(m.run(finish()), changed(NamespaceChange::Closing));
        let task = TaskName { namespace: "other".into(), name: "a".into() };
        m.run(Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs: true, only_closes: false }));
        assert_eq!(m.run(finish()), changed(NamespaceChange::Deleted));
    }
}
