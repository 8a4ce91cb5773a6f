//! Tests of delayed jobs, long idempotency keys and the counts of failed work.

use campanile_model::*;

use crate::apply::testing::*;

fn start(payload: &str, key: Option<&str>, options: JobOptions) -> Command {
    Command::StartRun(Box::new(StartRun {
        namespace: "default".into(),
        what: RunSource::Task("a".into()),
        payload: Some(payload.parse().unwrap()),
        carried: RunContext::default(),
        idempotency: key.map(|key| Idempotency { key: key.into(), fingerprint: 1 }),
        options: Some(Box::new(options)),
    }))
}

/// Submits a job of the task `a` that is due at second `secs`.
fn delay(m: &mut Machine, payload: &str, secs: i64) -> RunReply {
    match m.run(start(payload, None, JobOptions { due: Some(Due::At(at(secs))), ..JobOptions::default() })) {
        Reply::Delayed(job, _) => job,
        reply => panic!("{reply:?}"),
    }
}

fn all_timers(m: &Machine) -> Command {
    Command::StartDelayed { timers: m.view().delay_timers(Timestamp::MIN, 100).unwrap() }
}

/// Starts the jobs that are due at second `secs`.
fn advance(m: &mut Machine, secs: i64) {
    m.now = at(secs);
    m.run(all_timers(m));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

fn counts(m: &Machine) -> JobCounts {
    m.view().job_counts("default").unwrap()
}

#[test]
fn a_due_job_replaces_its_duplicate_even_over_the_quota() {
    let mut m = Machine::new();
    m.create("a", task_with(serde_json::json!({"dedup": {"key": "k", "ttl": "10m", "mode": "replace"}})), None);
    m.create("other", queue_task(), None);
    let older = m.trigger("a");
    m.trigger("other");
    let newer = delay(&mut m, "2", 10).run;
    let quota = Quota { live_runs: Some(1), ..Quota::default() };
    m.run(Command::SetQuota { namespace: "default".into(), quota });
    advance(&mut m, 10);
    assert_eq!(m.get_run(older).replaced_by(), Some(newer));
    assert_eq!(m.get_run(newer).state, RunState::Pending);
}

#[test]
fn stale_early_and_repeated_timers_start_nothing() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let run = delay(&mut m, "1", 10).run;
    let stale = all_timers(&m);
    m.run(Command::RescheduleRun { namespace: "default".into(), run, due: Due::At(at(20)) });
    let current = all_timers(&m);
    m.now = at(15);
    assert_eq!(m.run_all(vec![stale, current.clone()]), [0, 0].map(|done| Reply::Lines { done }));
    m.now = at(20);
    assert_eq!(m.run_all(vec![current.clone(), current]), [1, 0].map(|done| Reply::Lines { done }));
    assert_eq!(m.claim(claim_of("w", None, 5)).iter().map(|claimed| claimed.run).collect::<Vec<_>>(), [run]);
}

#[test]
fn a_job_writes_no_backup_if_its_task_wrote_none_at_the_submit() {
    let backup_task = |to: &str| TaskSpec::plain(Vec::new(), Target::Backup(BackupTarget::new(to)));
    for (level, earlier_state) in [(Level::NEWEST, RunState::Failed), (Level::V18, RunState::Pending)] {
        let mut m = Machine::at_level(level).with_node();
        m.create("a", queue_task(), None);
        m.now = at(1);
        let earlier = delay(&mut m, "1", 10).run;
        m.now = at(2);
        m.put("a", backup_task("/first"), None);
        m.now = at(3);
        let later = delay(&mut m, "2", 10).run;
        m.now = at(4);
        m.put("a", backup_task("/second"), None);
        advance(&mut m, 10);
        assert_eq!([m.get_run(earlier).state, m.get_run(later).state], [earlier_state, RunState::Pending]);
    }
}

#[test]
fn jobs_with_one_due_time_differ_after_a_restore() {
    let [before, after] = [1, 2].map(|submitted_at| {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        m.now = at(submitted_at);
        let job = delay(&mut m, "1", 100);
        advance(&mut m, 100);
        assert_eq!(m.get_run(job.run).occurrence(), job.occurrence);
        job.occurrence
    });
    assert_eq!(before.origin, after.origin, "a restore repeats the number");
    assert_ne!(before, after);
}

#[test]
fn a_deadline_counts_from_the_start_of_the_run() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { deadline: Some(Millis::from_secs(5)), ..queue_task() }, None);
    let run = delay(&mut m, "1", 100).run;
    advance(&mut m, 100);
    assert_eq!(m.get_run(run).ends_by(), Some(at(105)));
}

#[test]
fn a_job_that_does_not_fit_its_changed_task_is_a_dead_letter() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let [fits, lacks_key] = [r#"{"id": 1}"#, "{}"].map(|payload| delay(&mut m, payload, 10).run);
    let concurrency = Some(Concurrency { key: "{{ payload.id }}".into(), limit: 1 });
    m.put("a", TaskSpec { concurrency, ..queue_task() }, None);
    advance(&mut m, 10);
    let failed = m.get_run(lacks_key);
    assert_eq!((m.get_run(fits).state, failed.state, counts(&m).failed), (RunState::Pending, RunState::Failed, 1));
    assert!(failed.no_attempt_reason().unwrap().contains("payload.id is missing"));
}

#[test]
fn dedup_applies_when_a_job_is_due() {
    let mut m = Machine::new();
    let dedup = Some(Dedup { key: "k".into(), ttl: Millis::from_secs(30), mode: DedupMode::Reject });
    m.create("a", TaskSpec { dedup, ..queue_task() }, None);
    let runs = [10, 20, 60].map(|secs| delay(&mut m, "1", secs).run);
    [10, 20, 60].into_iter().for_each(|secs| advance(&mut m, secs));
    assert_eq!(runs.map(|run| m.get_run(run).state), [RunState::Pending, RunState::Cancelled, RunState::Pending]);
}

#[test]
fn a_new_job_does_not_pass_an_overdue_one_of_an_ordered_task() {
    let ordered = TaskSpec { concurrency: Some(Concurrency::ordered("k")), ..queue_task() };
    for spec in [ordered, TaskSpec { overlap: Overlap::BufferAll, ..queue_task() }] {
        let mut m = Machine::new();
        m.create("a", spec, None);
        let overdue = delay(&mut m, "1", 10).run;
        m.now = at(20);
        m.run(start("2", None, JobOptions::default()));
        advance(&mut m, 20);
        assert_eq!(m.claim(claim_of("w", None, 5)).iter().map(|claimed| claimed.run).collect::<Vec<_>>(), [overdue]);
        assert_eq!(counts(&m).delayed, 0);
    }
}

#[test]
fn a_long_key_leaves_its_quota_when_it_expires() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let submit = || start("1", Some("k"), JobOptions { key_ttl: Some(Millis::from_days(1)), ..JobOptions::default() });
    let first = m.run(submit());
    let Reply::Run(started) = &first else { panic!("{first:?}") };
    m.run(Command::CancelRun { namespace: "default".into(), run: started.run });
    let first = Reply::Repeated(Box::new(first));
    for (secs, is_kept) in [(86_000, true), (87_000, false)] {
        m.now = at(secs);
        m.run(Command::ExpireKeys { before: m.now, max_keys: 10 });
        assert_eq!(counts(&m).long_keys, u64::from(is_kept));
        assert_eq!(m.run(submit()) == first, is_kept);
    }
}

#[test]
fn a_missed_one_shot_stays_for_the_age_of_dead_letters() {
    let mut m = Machine::new();
    let id = m.create("a", one_shot(10), next(10));
    m.now = at(9000);
    m.decide(id, Decision::Lapse { last: at(10), count: 1, reason: Reason::BeyondWindow }, None);
    for (days, is_kept) in [(13, true), (15, false)] {
        m.now = at(days * 86_400);
        m.run(Command::ExpireTask { task: id, max_lines: 10 });
        assert_eq!(m.view().task(id).unwrap().is_some(), is_kept);
        assert_eq!((counts(&m).failed, counts(&m).expired), (is_kept.into(), (!is_kept).into()));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

/// Writes every kind of row and command for jobs, for the fixtures of stored formats.
pub(super) fn script_jobs() -> Machine {
    let mut m = Machine::new();
    let quota = Quota { delayed_runs: Some(5), dead_letters: Some(6), ..Quota::default() };
    m.run(Command::SetQuota { namespace: "default".into(), quota });
    let description = Some("Sends mail".into());
    let concurrency = Some(Concurrency::ordered("k"));
    let task = m.create("a", TaskSpec { description, concurrency, ..queue_task() }, None);
    let options = JobOptions {
        due: Some(Due::After(Millis::from_secs(10))),
        priority: Some(5),
        labels: gpu(),
        key_ttl: Some(Millis::from_days(1)),
        content_key: None,
    };
    m.run(start("1", Some("k"), options));
    let run = delay(&mut m, "2", 50).run;
    m.run(Command::RescheduleRun { namespace: "default".into(), run, due: Due::At(at(60)) });
    advance(&mut m, 10);
    let claimed = m.claim(claim_of("w", None, 1))[0];
    let failed =
        Completion::Failed { error: "boom".into(), retry: api::RetryAsked::Never, prepared: Some(Outcome::Failed) };
    let stack = Some("line 1".into());
    let output_tail = Some("the end".into());
    let failed = CompleteItem { stack, output_tail, ..CompleteItem::new(claimed.run, claimed.token, failed) };
    let lines = vec![failed, CompleteItem::new(run, Token(1), Completion::Unhandled)];
    m.run(Command::Complete(Box::new(Complete { worker: worker("w"), lines })));
    m.run(Command::CompactLedger { task, entries: vec![(at(10), Origin::Manual(1))], before: at(11) });
    let once = m.create("once", one_shot(20), next(20));
    m.now = at(30);
    m.decide(once, Decision::Lapse { last: at(20), count: 1, reason: Reason::PolicySkip }, None);

    let oauth2 = Some(Box::new(OAuth2::new("http://a/token", "id", "secret")));
    let http = HttpTarget { body: BodyFormat::Form, templates: true, oauth2, ..HttpTarget::new("http://a/") };
    let exec = ExecTarget { templates: true, ..ExecTarget::new(vec!["/bin/a".into()]) };
    let broker = Some(Box::new(BrokerSpec::new(BrokerKind::Nats, "nats://bus")));
    m.run(Command::SetBroker { name: "bus".into(), broker });
    let mut publish = PublishTarget::new("bus", "a");
    publish.templates = true;
    for (name, target) in [("b", Target::Http(http)), ("c", Target::Exec(exec)), ("d", Target::Publish(publish))] {
        m.create(name, TaskSpec::plain(Vec::new(), target), None);
    }
    assert_eq!((counts(&m).failed, counts(&m).delayed), (2, 1));
    m
}

/// Writes the rows of an open breaker, of progress and of an erased run.
pub(super) fn script_breaker_and_erasure() -> Machine {
    let mut m = Machine::new();
    let breaker = Some(Breaker::after(1).key("k"));
    m.create("a", TaskSpec { breaker: breaker.clone(), run_labels: gpu(), ..queue_task() }, None);
    m.create("b", TaskSpec { breaker, ..manual_task() }, None);
    let webhook = m.trigger("b");
    m.trigger("a");
    let LeasedRun { run, token, .. } = m.claim(claim_of("w", None, 1))[0];
    let progress_data = Some(Json::from_value(&"half".into()));
    let beat = HeartbeatItem { progress_data: progress_data.clone(), ..HeartbeatItem::new(run, token) };
    m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: vec![beat] })));
    let release = CompleteItem::new(run, token, Completion::Postponed(Millis::from_secs(5)));
    let release = CompleteItem { is_throttled: true, progress: Some(500), progress_data, ..release };
    m.run(Command::Complete(Box::new(Complete { worker: worker("w"), lines: vec![release] })));
    let failure = OutcomeItem::new(webhook, m.get_run(webhook).token, Outcome::Gone);
    m.run(Command::Outcomes { lines: vec![OutcomeItem { breaker_delay: Some(Millis(0)), ..failure }] });
    m.trigger("a");
    m.run(Command::EraseRuns { namespace: "default".into(), cancel: Vec::new(), erase: vec![webhook] });
    m
}

/// Deletes a task in steps.
pub fn script_deletion() -> Machine {
    let mut m = Machine::new();
    let task = m.create("a", queue_task(), None);
    let options = Some(Box::new(JobOptions { due: Some(Due::After(Millis(1))), ..JobOptions::default() }));
    let namespace = "default".into();
    let what = RunSource::Task("a".into());
    let carried = RunContext::default();
    let job = StartRun { namespace, what, payload: None, carried, idempotency: None, options };
    for _ in 0..=DELAYED_STEP {
        m.run(Command::StartRun(Box::new(job.clone())));
    }
    m.delete("a", true);
    m.run(Command::ContinueDeletion { task });
    m
}
