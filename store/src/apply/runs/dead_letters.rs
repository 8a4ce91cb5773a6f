//! Dead letters: runs that failed permanently and have not been replayed, purged or removed by retention.
//!
//! Each dead letter is an index row under its queue's name; the run's own row does not move. This module never starts
//! or removes a run.

use campanile_model::{Code, Millis, Reply, Rule, Run, RunId, RunReply, RunState, TaskState, TaskStatus};

use super::RunInput;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::RunBlob;
use crate::{dead_letters, lookups, schema};

impl Apply<'_> {
    /// Adds a finished run of this namespace to the dead letters, if it failed permanently.
    pub fn add_dead_letter(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        if let Some(key) = self.dead_letter_key(run, namespace) {
            self.overlay.put(schema::NAMES, key, Vec::new());
        }
        self.list_unsettled(run, namespace, true);
        self.add_failure(run, namespace)
    }

    /// Adds a finished run to those that `doctor` and alerts report, or removes it, if it is such a run.
    pub fn list_unsettled(&mut self, run: &Run, namespace: &str, is_listed: bool) {
        if self.level().has(Rule::WorkRecords) && dead_letters::needs_person(run) {
            schema::set_unsettled(self.overlay, namespace, run, is_listed);
        }
    }

    /// Returns whether a replay may start from a finished run: it is a dead letter, a failed workflow run or fan-out,
    /// or it was cancelled and no other run stands for it.
    pub fn is_replayable(&self, run: &Run, namespace: &str) -> StoreResult<bool> {
        if self.level().has(Rule::RetryChains) && run.state == RunState::Cancelled {
            return Ok(dead_letters::is_open_cancellation(run));
        }
        let is_fan_out = run.shards().is_some() && self.level().has(Rule::RetriesRepeatFailures);
        if is_fan_out || (self.level().has(Rule::RetryChains) && run.is_workflow()) {
            return Ok(schema::failure(&self.read(), namespace, run)?.is_some());
        }
        self.is_dead_letter(run, namespace)
    }

    /// Checks that a replay cancels no other run. Rejects it if the task's `overlap` would do so, and returns the live
    /// run that holds its dedup key, if any. In both cases the dead letter stays.
    pub fn check_replay(&self, task: &TaskState, input: &RunInput) -> ApplyResult<Option<RunReply>> {
        if !self.level().has(Rule::CheckedReplays) {
            return Ok(None);
        }
        if let Some(holder) = self.live_dedup_holder(&task.namespace, self.dedup_of(task, input)?.as_ref())? {
            return Ok(Some(holder));
        }
        if let Some(other) = lookups::cancelled_by_overlap(&self.read(), task)? {
            return reject(Code::RunLive, format!("the replay would cancel run {other}; replay it after that run"));
        }
        Ok(None)
    }

    /// Rejects a retry that a caller has asked for, if the task's `overlap` would cancel newer work for it.
    pub fn check_retry_cancels_nothing(&self, task: &TaskState, input: &RunInput) -> ApplyResult<()> {
        let is_part_of_other_work = input.call.is_some() || input.workflow.chain.only_undoes;
        if is_part_of_other_work || !self.level().has(Rule::RetriesCancelNothing) {
            return Ok(());
        }
        match lookups::cancelled_by_overlap(&self.read(), task)? {
            Some(other) => reject(
                Code::RunLive,
                format!("the retry would cancel run {other}; wait until that run has ended, or cancel it first"),
            ),
            None => Ok(()),
        }
    }

    /// Handles a run that ended before it started. If it was a replay, the original run becomes a dead letter again.
    pub fn restore_dead_letter(&mut self, replay: &Run, namespace: &str) -> StoreResult<()> {
        // A replay that has failed is a dead letter itself.
        let is_failure = replay.state == RunState::Failed || dead_letters::is_failure(replay, self.level());
        // A workflow run has taken over the results of its chain, and stays the newest.
        let has_results = replay.is_workflow() && self.level().has(Rule::RetryChains);
        let Some(id) = replay.retry_of.filter(|_| !is_failure && !has_results) else { return Ok(()) };
        let Some(mut failed) = schema::finished_run(&self.read(), id)? else { return Ok(()) };
        if lookups::retried_as(&self.read(), &failed)? == Some(replay.id) {
            schema::delete_run_blob(self.overlay, id, RunBlob::Replay);
            if failed.details.retried_as.take().is_some() {
                schema::put_finished_run(self.overlay, &failed);
            }
            self.add_dead_letter(&failed, namespace)?;
        }
        Ok(())
    }

    /// Removes a finished run of this namespace from the dead letters. Returns whether the run had failed permanently.
    pub fn remove_dead_letter(&mut self, run: &Run, namespace: &str) -> StoreResult<bool> {
        self.list_unsettled(run, namespace, false);
        self.remove_failure(run, namespace)?;
        let key = self.dead_letter_key(run, namespace);
        let has_failed = key.is_some();
        if let Some(key) = key {
            self.overlay.delete(schema::NAMES, key);
        }
        Ok(has_failed)
    }

    /// Returns whether a run of this namespace failed permanently and has not been replayed or purged since.
    pub fn is_dead_letter(&self, run: &Run, namespace: &str) -> StoreResult<bool> {
        let Some(key) = self.dead_letter_key(run, namespace) else { return Ok(false) };
        Ok(self.read().get(schema::NAMES, &key)?.is_some())
    }

    fn dead_letter_key(&self, run: &Run, namespace: &str) -> Option<Vec<u8>> {
        Some(schema::dead_letter_key(&self.dead_letter_queue_key(run, namespace)?, run.id))
    }

    fn dead_letter_queue_key(&self, run: &Run, namespace: &str) -> Option<Vec<u8>> {
        let queue = dead_letters::queue_of(run, self.cached.globals.level)?;
        Some(schema::queue_key(namespace, queue))
    }

    /// Returns whether a finished run is failed work that stays, whatever its task's retention says.
    pub fn is_kept_failure(&self, run: &Run, task: &TaskState) -> StoreResult<bool> {
        if !self.level().has(Rule::KeptFailures) {
            return self.is_retained_dead_letter(run, task);
        }
        let retention_of = |queue: &[u8]| Ok(self.queue_settings(queue).and_then(|settings| settings.retention));
        dead_letters::is_kept(&self.read(), run, task, self.time, retention_of)
    }

    /// See [`dead_letters::is_retained`].
    pub fn is_retained_dead_letter(&self, run: &Run, task: &TaskState) -> StoreResult<bool> {
        let queue = self.dead_letter_queue_key(run, &task.namespace).filter(|_| task.status != TaskStatus::Deleted);
        let Some(queue) = queue else { return Ok(false) };
        let Some(settings) = self.queue_settings(&queue) else { return Ok(false) };
        dead_letters::is_retained(&self.read(), &queue, &settings, run, self.time)
    }

    /// Purges dead letters. Ignores runs of other namespaces.
    pub fn forget_dead(&mut self, namespace: &str, runs: &[RunId]) -> ApplyResult {
        self.check_namespace(namespace)?;
        let mut done = 0;
        for id in runs {
            let Some(run) = schema::finished_run(&self.read(), *id)? else { continue };
            let task = schema::required_task(&self.read(), run.task)?;
            if task.namespace != namespace {
                continue;
            }
            let has_finished = task.status == TaskStatus::Finished && self.may_expire(&task);
            if has_finished && self.is_kept_failure(&run, &task)? {
                // The task may have been kept only for this dead letter. It can then expire now, rather than at the
                // next daily check.
                self.arm_expiry(task.id, Millis(0));
            }
            done += u32::from(self.remove_dead_letter(&run, namespace)?);
        }
        Ok(Reply::Lines { done })
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;
    use crate::{DeadLetterQuery, Effect};

    #[test]
    fn only_permanent_failures_and_missed_jobs_are_dead_letters() {
        let mut m = Machine::new();
        let id = m.create("a", queue_task(), None);
        m.create("b", TaskSpec { start_by: Some(Millis::from_secs(5)), ..queue_task() }, None);
        let failed =
            |outcome| Completion::Failed { error: "why".into(), retry: Default::default(), prepared: Some(outcome) };
        let mut run = |result| {
            let run = m.trigger("a");
            let token = m.claim(claim_of("w", None, 1))[0].token;
            m.complete("w", (run, token), result);
            run
        };
        let dead = [Outcome::Failed, Outcome::TimedOut, Outcome::Gone].map(|outcome| run(failed(outcome)));
        run(Completion::Succeeded { output: None });
        run(failed(Outcome::Retry { after: Millis(1), timed_out: false }));
        let cancelled = m.trigger("a");
        let missed = m.trigger("b");
        m.run(Command::CancelRun { namespace: "default".into(), run: cancelled });
        m.now = at(6);
        assert!(m.attempt(missed, Token::default(), AttemptAction::Expire));
        let mut query =
            DeadLetterQuery { namespace: "default".into(), queue: "mail".into(), task: None, after: None, max: 99 };
        let found = |query: &DeadLetterQuery| -> Vec<RunId> {
            m.view().dead_letters(query).unwrap().items.iter().map(|run| run.id).collect()
        };
        assert_eq!(found(&query), [&dead[..], &[missed]].concat());
        query.task = Some(id);
        assert_eq!(found(&query), dead);
    }

    fn dead_webhooks(m: &Machine) -> Vec<RunId> {
        let namespace = "default".into();
        let queue = HTTP_QUEUE.into();
        let dead =
            m.view().dead_letters(&DeadLetterQuery { namespace, queue, task: None, after: None, max: 99 }).unwrap();
        dead.items.iter().map(|run| run.id).collect()
    }

    #[test]
    fn failed_webhooks_are_dead_letters_except_at_level_1() {
        for level in [Level::FIRST, Level::BASELINE] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", manual_task(), None);
            let repeated = Outcome::Retry { after: Millis(1), timed_out: false };
            let outcomes = [Outcome::Succeeded, repeated, Outcome::Failed, Outcome::TimedOut, Outcome::Gone];
            let runs = outcomes.map(|outcome| {
                let run = m.trigger("a");
                assert!(m.outcome(run, outcome));
                run
            });
            let cancelled = m.trigger("a");
            m.run(Command::CancelRun { namespace: "default".into(), run: cancelled });
            assert_eq!(dead_webhooks(&m), if level == Level::FIRST { &[][..] } else { &runs[2..] });
            assert_eq!(m.view().queue("default", HTTP_QUEUE).unwrap(), None, "there is no such queue");
            assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
        }
    }

    #[test]
    fn retry_purge_trim_and_expiry_remove_a_dead_letter() {
        let ways: [fn(TaskId, RunId) -> Vec<Command>; 4] = [
            |_, run| {
                let namespace = "default".into();
                let payload = None;
                let idempotency = None;
                vec![Command::RetryRun(Box::new(RetryRun { namespace, run, payload, idempotency }))]
            },
            |_, run| vec![Command::ForgetDead { namespace: "default".into(), runs: vec![run] }],
            |task, _| vec![Command::TrimLedger { task, before: at(9999), max_lines: 9 }],
            |task, _| {
                let delete = DeleteTask { task: named("a"), if_version: None, cancel_runs: true, only_closes: false };
                vec![Command::DeleteTask(delete), Command::ExpireTask { task, max_lines: 9 }]
            },
        ];
        for (nth, way) in ways.into_iter().enumerate() {
            let mut m = Machine::new();
            m.run(Command::CreateNamespace { namespace: "other".into() });
            let task = m.create("a", manual_task(), None);
            let run = m.trigger("a");
            m.outcome(run, Outcome::Failed);
            let forget = Command::ForgetDead { namespace: "other".into(), runs: vec![run] };
            assert_eq!((m.run(forget), dead_webhooks(&m)), (Reply::Lines { done: 0 }, vec![run]));
            for command in way(task, run) {
                assert_eq!(code(&m.run(command)), None);
            }
            assert_eq!(dead_webhooks(&m), [], "way {nth}");
            // The integrity check reports any leftover index row.
            assert_eq!(m.view().check_integrity().unwrap(), [""; 0], "way {nth}");
        }
    }

    #[test]
    fn second_replay_of_a_dead_letter_is_rejected() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Failed);
        let replay = || {
            let namespace = "default".into();
            let what = RunSource::Letter(run);
            let carried = RunContext::default();
            Command::StartRun(Box::new(StartRun {
                namespace,
                what,
                payload: None,
                carried,
                idempotency: None,
                options: None,
            }))
        };
        let replies = m.run_all(vec![replay(), replay()]);
        let Reply::Run(again) = &replies[0] else { panic!("{replies:?}") };
        assert_eq!(code(&replies[1]), Some(Code::NoDeadLetter));
        assert_eq!(m.view().replay_of(run).unwrap(), Some(again.run));
        assert_eq!(m.view().counts().unwrap().live_runs, 1);
    }

    /// Builds a machine in which this queue keeps dead letters for three days.
    fn with_retention(queue: &str) -> Machine {
        let mut m = Machine::new();
        let settings = QueueSettings { retention: Some(Millis::from_days(3)), ..QueueSettings::default() };
        m.run(Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings });
        m
    }

    #[test]
    fn a_one_shot_stays_as_long_as_its_dead_letter_is_kept() {
        let mut m = with_retention(HTTP_QUEUE);
        let tasks = ["kept", "purged", "deleted"].map(|name| m.create(name, one_shot(60), next(60)));
        let [kept, purged, deleted] = tasks.map(|task| {
            let run = m.fire(task, None).unwrap();
            m.outcome(run, Outcome::Failed);
            (task, run)
        });
        m.run(Command::ForgetDead { namespace: "default".into(), runs: vec![purged.1] });
        m.delete("deleted", true);
        let expire = |m: &mut Machine, task| {
            m.run(Command::ExpireTask { task, max_lines: 9 });
            m.view().task(task).unwrap().is_none()
        };
        m.now = at(60).saturating_add(FINISHED_KEPT);
        assert_eq!([purged, deleted, kept].map(|(task, _)| expire(&mut m, task)), [true, true, false]);
        assert!(matches!(m.effects[..], [Effect::ExpiryArmed { .. }]), "expiry is checked again later");
        assert_eq!(dead_webhooks(&m), [kept.1]);
        m.now = at(60).saturating_add(Millis::from_days(3));
        assert!(expire(&mut m, kept.0));
        assert_eq!((dead_webhooks(&m), m.view().check_integrity().unwrap()), (vec![], vec![]));
    }

    #[test]
    fn purging_a_dead_letter_lets_its_task_expire() {
        let mut m = with_retention(HTTP_QUEUE);
        let task = m.create("a", one_shot(60), next(60));
        let run = m.fire(task, None).unwrap();
        m.outcome(run, Outcome::Failed);
        m.now = at(60).saturating_add(FINISHED_KEPT);
        let expire = || Command::ExpireTask { task, max_lines: 9 };
        m.run(expire());
        assert!(m.view().task(task).unwrap().is_some());
        m.run(Command::ForgetDead { namespace: "default".into(), runs: vec![run] });
        assert_eq!(m.effects, [Effect::ExpiryArmed { task, wake_at: m.now }]);
        m.run(expire());
        assert_eq!(m.view().task(task).unwrap(), None);
    }

    #[test]
    fn trimming_spares_a_bounded_number_of_dead_letters() {
        let mut m = with_retention(HTTP_QUEUE);
        let task = m.create("a", manual_task(), None);
        let runs: Vec<RunId> = (0..limits::DEAD_KEPT + 2)
            .map(|nth| {
                let run = m.trigger("a");
                m.outcome(run, if nth == 1 { Outcome::Succeeded } else { Outcome::Failed });
                run
            })
            .collect();
        let trim = |m: &mut Machine| m.run(Command::TrimLedger { task, before: at(9999), max_lines: 9 });
        assert_eq!(
            trim(&mut m),
            Reply::Lines { done: 2 },
            "the successful run, and the oldest dead letter over the limit"
        );
        let exists = [0, 1, 2].map(|nth| m.view().run(runs[nth]).unwrap().is_some());
        assert_eq!((exists, trim(&mut m)), ([false, false, true], Reply::Lines { done: 0 }));
        m.now = at(0).saturating_add(Millis::from_days(3));
        assert_eq!(trim(&mut m), Reply::Lines { done: 9 });
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn dead_letter_keeps_its_queue_retention_after_a_target_change() {
        let mut m = with_retention("mail");
        let task = m.create("a", queue_task(), None);
        let letter = m.trigger("a");
        let token = m.claim(claim_of("w", None, 1))[0].token;
        let retry = Default::default();
        let prepared = Some(Outcome::Failed);
        m.complete("w", (letter, token), Completion::Failed { error: "why".into(), retry, prepared });
        m.put("a", manual_task(), None);
        let webhook = m.trigger("a");
        m.outcome(webhook, Outcome::Failed);
        m.run(Command::TrimLedger { task, before: at(9999), max_lines: 9 });
        assert_eq!([letter, webhook].map(|run| m.view().run(run).unwrap().is_some()), [true, false]);
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}
