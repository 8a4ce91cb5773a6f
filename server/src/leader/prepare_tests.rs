//! Tests of how the leader prepares commands before it writes them to the log.

use campanile_model::Next;
use campanile_store::{Store, engine::MemDisk};
use rand::SeedableRng;

use super::*;
use crate::definition::PastInstants;
use crate::testing::vault_keys;

fn create(name: &str, schedule: Schedule) -> Command {
    let target = HttpTarget::new("http://127.0.0.1:9000/");
    Command::PutTask(Box::new(PutTask {
        task: TaskName { namespace: "default".into(), name: name.into() },
        spec: TaskSpec::plain(vec![schedule], Target::Http(target)),
        mode: PutMode::Create,
        begins: TaskStatus::Active,
        idempotency: None,
        prepared: None,
        author: None,
        rollback_of: None,
    }))
}

#[test]
fn invalid_command_does_not_fail_its_batch() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let good = || create("good", Schedule::Every(Millis(90_000)));
    let bad = || create("bad", Schedule::Every(Millis(1)));
    let prepare = |commands| preparer.prepare(&store.view(), now, commands);
    let output = prepare(vec![good(), bad(), good()]).expect("two are prepared");
    assert_eq!((output.commands.len(), output.replies), (2, 0..2));
    assert!(matches!(&output.rejected[..], [(1, Rejection { code: Code::LimitExceeded, .. })]));
    assert_eq!(prepare(vec![bad()]).err().map(|rejection| rejection.code), Some(Code::LimitExceeded));
}

#[test]
fn a_group_is_prepared_whole_or_rejected() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let group = || Command::Group { commands: 2 };
    let good = || create("good", Schedule::Every(Millis(90_000)));
    let bad = create("bad", Schedule::Every(Millis(1)));
    let rejection = |commands| preparer.prepare(&store.view(), now, commands).err().map(|rejection| rejection.code);
    assert_eq!(rejection(vec![group(), good(), good()]), None);
    assert_eq!(rejection(vec![group(), good(), bad]), Some(Code::LimitExceeded));
    assert_eq!(rejection(vec![group(), good()]), Some(Code::InvalidField));
}

#[test]
fn idempotent_replay_skips_validation() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let later = now.saturating_add(Millis(200_000));
    let mut command = create("", Schedule::Every(Millis(90_000)));
    let Command::PutTask(put) = &mut command else { unreachable!("expected a put") };
    put.idempotency = Some(Idempotency { key: "once".into(), fingerprint: 1 });
    put.spec.end_at = Some(now.saturating_add(Millis(100_000)));
    let prepare = |time| preparer.prepare(&store.view(), time, vec![command.clone()]);
    assert_eq!(prepare(later).err().map(|rejection| rejection.code), Some(Code::NeverOccurs));
    let commands = prepare(now).expect("prepare succeeds").commands;
    let mut applier = store.applier();
    applier.apply(1, &campanile_model::Entry { time: now, commands }).expect("the entry applies");
    applier.commit(1, b"").expect("the commit succeeds");
    assert!(prepare(later).is_ok(), "`apply` replays the stored response");
}

#[test]
fn definition_is_unchanged_after_key_rotation() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let now = Timestamp::from_millis(1_000_000_000_000);
    let vault = Vault::new(vault_keys("a", &[("a", 1)])).expect("the keys are valid");
    let preparer = Preparer::new(Arc::default(), Auth::default(), vault.clone(), SmallRng::seed_from_u64(1));
    let prepare = |secret: &str| {
        let Command::PutTask(mut put) = create("a", Schedule::Every(Millis(90_000))) else { panic!("a put") };
        put.mode = PutMode::Upsert;
        put.spec.receivers_mut().into_iter().flatten().for_each(|http| http.signing_secret = Some(secret.into()));
        let mut output = preparer.prepare(&store.view(), now, vec![Command::PutTask(put)]).expect("prepare succeeds");
        let Some(Command::PutTask(put)) = output.commands.pop() else { panic!("a put") };
        put
    };
    let summary = |put: &PutTask| {
        let secret = put.spec.receivers()[0].and_then(|http| http.signing_secret.clone());
        (put.prepared.as_ref().is_some_and(|prepared| prepared.unchanged), secret)
    };
    let mut applier = store.applier();
    let mut apply = |index, commands| {
        applier.apply(index, &campanile_model::Entry { time: now, commands }).expect("the entry applies");
        applier.commit(index, b"").expect("the commit succeeds");
    };
    apply(1, (2..=Level::NEWEST.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect());
    let old = vault.seal("hush");
    let put = prepare(&old);
    let task = put.task.clone();
    apply(2, vec![Command::PutTask(put)]);
    assert_eq!(summary(&prepare(&old)), (true, Some(old.clone())));
    vault.replace(vault_keys("b", &[("a", 1), ("b", 2)])).expect("the keys are valid");
    let new = vault.seal("hush");
    let task = store.view().find_task(&task).expect("a disk").expect("the task exists").id;
    apply(3, vec![Command::SealTask { task, version: 1, sealed: vec![(old, new.clone())] }]);
    vault.replace(vault_keys("b", &[("b", 2)])).expect("the keys are valid");
    for secret in [new.as_str(), redact::REDACTED] {
        assert_eq!(summary(&prepare(secret)), (true, Some(new.clone())), "{secret}");
    }
}

#[test]
fn normalizing_a_stored_url_is_not_a_change() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let mut applier = store.applier();
    let mut is_unchanged = |index, url: &str| {
        let Command::PutTask(mut put) = create("a", Schedule::Every(Millis(90_000))) else { panic!("a put") };
        put.mode = PutMode::Upsert;
        put.spec.receivers_mut().into_iter().flatten().for_each(|http| http.url = url.into());
        let output = preparer.prepare(&store.view(), now, vec![Command::PutTask(put)]).expect("prepare succeeds");
        let Some(Command::PutTask(put)) = output.commands.last() else { panic!("a put") };
        let is_unchanged = put.prepared.as_ref().is_some_and(|prepared| prepared.unchanged);
        let entry = campanile_model::Entry { time: now, commands: output.commands };
        applier.apply(index, &entry).expect("the entry applies");
        applier.commit(index, b"").expect("the commit succeeds");
        is_unchanged
    };
    let urls = ["http://A.example:80/", "http://a.example/", "http://b.example/"];
    assert_eq!([1, 2, 3].map(|index| is_unchanged(index, urls[index as usize - 1])), [false, true, false]);
}

#[test]
fn secrets_are_resealed_under_the_active_key() {
    let keys = |active: &str| crate::VaultKeys {
        active: active.into(),
        keys: [("a".into(), "A".repeat(43) + "="), ("b".into(), "B".repeat(42) + "A=")].into(),
    };
    let [old, new] = ["a", "b"].map(|active| Vault::new(keys(active)).expect("the keys are valid"));
    let mut command = create("new", Schedule::Every(Millis(90_000)));
    let Command::PutTask(put) = &mut command else { unreachable!("expected a put") };
    let Target::Http(http) = &mut put.spec.target else { unreachable!("expected a webhook") };
    http.signing_secret = Some("hush".into());
    // Seal like a node that does not know the new key yet.
    old.seal_command(&mut command, Level::NEWEST);
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), new.clone(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let output = preparer.prepare(&store.view(), now, vec![command]).expect("prepare succeeds");
    let Command::PutTask(put) = &output.commands[0] else { unreachable!("expected a put") };
    let http = put.spec.receivers()[0].expect("the target is a webhook");
    assert_eq!(http.signing_secret, Some(new.seal("hush")));
}

#[test]
fn next_occurrence_and_period_travel_in_the_entry() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let prepared = |schedule| {
        let put = create("a", schedule);
        let output = preparer.prepare(&store.view(), now, vec![put]).expect("prepare succeeds");
        match &output.commands[..] {
            [Command::PutTask(put)] => put.prepared.clone().expect("the put is prepared"),
            other => panic!("{other:?}"),
        }
    };
    let next = |millis| {
        let at = now.saturating_add(Millis(millis));
        Some(Next { scheduled_at: at, due_at: at })
    };
    let every = prepared(Schedule::Every(Millis(90_000)));
    assert_eq!((every.next, every.period), (next(90_000), Some(Millis(90_000))));
    let delay = prepared(Schedule::Delay(Millis(500)));
    assert_eq!((delay.next, delay.period), (next(500), None));
}

#[test]
fn delay_restarts_only_when_the_schedules_change() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let at = |secs: i64| Timestamp::from_millis(1_000_000_000_000 + secs * 1000);
    let mut applier = store.applier();
    let mut index = 0;
    let mut put = |secs, delays: &[u64], priority| {
        let Command::PutTask(mut put) = create("a", Schedule::Delay(Millis(1))) else { panic!("a put") };
        put.spec.schedules = delays.iter().map(|secs| Schedule::Delay(Millis::from_secs(*secs))).collect();
        put.mode = PutMode::Upsert;
        put.spec.priority = priority;
        let time = at(secs);
        let put = vec![Command::PutTask(put)];
        let commands = preparer.prepare(&store.view(), time, put).expect("prepare succeeds").commands;
        index += 1;
        let replies = applier.apply(index, &campanile_model::Entry { time, commands }).expect("the entry applies");
        applier.commit(index, b"").expect("the commit succeeds");
        match replies.last() {
            Some(campanile_model::Reply::Task(task)) => (task.status, task.next.map(|next| next.scheduled_at)),
            other => panic!("{other:?}"),
        }
    };
    let active = |secs| (TaskStatus::Active, Some(at(secs)));
    let finished = (TaskStatus::Finished, None);
    assert_eq!(put(0, &[60], 0), active(60));
    assert_eq!(put(30, &[60], 1), active(60), "the delay keeps running");
    assert_eq!(put(40, &[60], 0), active(60), "also after a second update");
    assert_eq!(put(100, &[60], 2), finished, "the task fired before the update, in the same entry");
    assert_eq!(put(101, &[60], 3), finished);
    assert_eq!(put(102, &[30, 40], 3), active(132));
    assert_eq!(put(135, &[30, 40], 4), active(142), "one delay has not fired yet");
    assert_eq!(put(200, &[30, 40], 5), finished);
    assert_eq!(put(201, &[30, 40], 6), finished);
}

#[test]
fn warnings_about_past_instants_match_the_fires() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let at = |secs: i64| Timestamp::from_millis(1_000_000_000_000 + secs * 1000);
    let mut applier = store.applier();
    let mut index = 0;
    // Returns the number of warnings of an update, and of occurrences that fire as soon as it is written.
    let mut put = |secs, schedules: Vec<Schedule>, remaining| {
        let Command::PutTask(mut put) = create("a", Schedule::Delay(Millis(1))) else { panic!("a put") };
        put.mode = PutMode::Upsert;
        put.spec.schedules = schedules;
        put.spec.remaining = remaining;
        let time = at(secs);
        let past = PastInstants::of(&put.spec, at(secs));
        let prepared = preparer.prepare(&store.view(), time, vec![Command::PutTask(put)]).expect("prepare succeeds");
        index += 1;
        let entry = campanile_model::Entry { time, commands: prepared.commands };
        let replies = applier.apply(index, &entry).expect("the entry applies");
        applier.commit(index, b"").expect("the commit succeeds");
        let Some(campanile_model::Reply::Task(reply)) = replies.last() else { panic!("{replies:?}") };
        let warned = past.warnings(reply).iter().filter(|warned| warned.message.ends_with("fires at once")).count();
        let view = store.view();
        let task = view.task(reply.id).expect("the read succeeds").expect("the task exists");
        let compiled = preparer.plans.get(&view, &task).expect("the schedules compile");
        let lines = decide(&task, &compiled.spec, &compiled.plan, time, None).lines;
        let fires = lines.iter().filter(|line| line.decision == campanile_model::Decision::Fire).count();
        (warned, fires.min(task.remaining.map_or(usize::MAX, |left| left as usize)))
    };
    let hourly = || vec![Schedule::Every(Millis::from_hours(1))];
    assert_eq!(put(0, hourly(), None), (0, 0));
    assert_eq!(put(6, vec![Schedule::At(at(4))], None), (1, 1), "that instant was never decided");
    assert_eq!(put(12, vec![Schedule::At(at(4)), Schedule::Every(Millis::from_hours(1))], None), (0, 0));
    assert_eq!(put(20, vec![Schedule::At(at(14)), Schedule::At(at(16)), Schedule::At(at(8))], None), (2, 2));
    assert_eq!(put(30, hourly(), None), (0, 0));
    assert_eq!(put(40, vec![Schedule::At(at(32)), Schedule::At(at(34))], Some(1)), (1, 1));
    assert_eq!(put(50, vec![Schedule::At(at(1))], None), (0, 0));
}

#[test]
fn restored_task_does_not_repeat_decided_occurrences() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let before = |secs| now.saturating_sub(Millis::from_secs(secs));
    let first = |decided_until: Option<Timestamp>| {
        let Command::PutTask(mut put) = create("a", Schedule::At(before(90))) else { panic!("a put") };
        put.spec.schedules.extend([Schedule::At(before(30)), Schedule::Every(Millis::from_secs(60))]);
        put.prepared = decided_until.map(PreparedPut::restored);
        let output = preparer.prepare(&store.view(), now, vec![Command::PutTask(put)]).expect("prepare succeeds");
        let [Command::PutTask(put)] = &output.commands[..] else { panic!("a put") };
        put.prepared.as_ref().and_then(|prepared| prepared.next).map(|next| next.scheduled_at)
    };
    assert_eq!(first(None), Some(before(90)));
    assert_eq!(first(Some(before(90))), Some(before(30)), "this occurrence became due after the watermark");
    let next = Some(now.saturating_add(Millis::from_secs(60)));
    assert_eq!(first(Some(before(30))), next);
    assert_eq!(first(Some(Timestamp::LAST)), next, "future occurrences never count as decided");
}

#[test]
fn a_definition_that_cannot_be_used_can_be_replaced_and_deleted() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let now = Timestamp::from_millis(1_000_000_000_000);
    // Another build accepted this definition.
    let cron = |expression: &str| Schedule::Cron {
        expression: expression.into(),
        time_zone: "UTC".into(),
        dst: Default::default(),
    };
    let Command::PutTask(mut put) = create("a", cron("from the future")) else { panic!("a put") };
    let next = Some(Next { scheduled_at: now, due_at: now });
    let expected = None;
    let unchanged = false;
    let period = None;
    let spread = 0;
    put.prepared = Some(PreparedPut {
        expected,
        unchanged,
        since: now,
        next,
        period,
        spread,
        calendars: Default::default(),
        covered: Default::default(),
        spares_backups: false,
        offsets: Vec::new(),
        dropped: None,
    });
    let time = now.saturating_sub(Millis(1000));
    let mut applier = store.applier();
    applier
        .apply(1, &campanile_model::Entry { time, commands: vec![Command::PutTask(put)] })
        .expect("the entry applies");
    applier.commit(1, b"").expect("the commit succeeds");

    let plans = Arc::<PlanCache>::default();
    let preparer = Preparer::new(plans.clone(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let view = store.view();
    let task = TaskName { namespace: "default".into(), name: "a".into() };
    let state = view.find_task(&task).expect("the read succeeds").expect("the task exists");
    assert!(!plans.can_use(&view, &state).expect("the read succeeds"));
    let Command::PutTask(mut change) = create("a", cron("0 9 * * *")) else { panic!("a put") };
    change.mode = PutMode::Upsert;
    let delete =
        campanile_model::DeleteTask { task: task.clone(), if_version: None, cancel_runs: false, only_closes: false };
    for command in [Command::PutTask(change), Command::DeleteTask(delete)] {
        let output = preparer.prepare(&view, now, vec![command]).expect("prepare succeeds");
        let Command::Fire { lines } = &output.commands[0] else { panic!("due occurrences should be settled first") };
        assert_eq!((lines.len(), lines[0].scheduled_at, lines[0].next), (1, now, None));
    }
    let pause = Command::PauseTask(campanile_model::PauseTask { task, if_version: None, author: None });
    assert!(preparer.prepare(&view, now, vec![pause]).is_err(), "pausing would leave the task without occurrences");
}

#[test]
fn an_update_keeps_offsets_from_other_zone_data_unless_it_changes_the_times() {
    let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
    let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
    let now = Timestamp::from_millis(1_000_000_000_000);
    let mut applier = store.applier();
    let mut apply = |index, commands| {
        applier.apply(index, &campanile_model::Entry { time: now, commands }).expect("it applies");
        applier.commit(index, b"").expect("the commit succeeds");
    };
    let prepare = |expression: &str, payload: &str| {
        let schedule = campanile_timer::parse_expression(expression, "Asia/Dubai", Default::default()).expect("valid");
        let Command::PutTask(mut put) = create("a", schedule) else { panic!("a put") };
        put.mode = PutMode::Upsert;
        put.spec.payload = Some(serde_json::from_str(payload).expect("valid"));
        let output = preparer.prepare(&store.view(), now, vec![Command::PutTask(put)]).expect("prepare succeeds");
        let [Command::PutTask(put)] = &output.commands[..] else { panic!("{:?}", output.commands) };
        put.clone()
    };
    let offsets = |put: &PutTask| put.prepared.as_ref().expect("the put is prepared").offsets.clone();
    apply(1, (2..=Level::NEWEST.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect());
    let mut first = prepare("0 9-17 * * *", "1");
    assert_eq!(offsets(&first), [4 * 3600]);
    first.prepared.as_mut().expect("the put is prepared").offsets = vec![3 * 3600];
    apply(2, vec![Command::PutTask(first)]);
    assert_eq!(offsets(&prepare("0 9-17 * * *", "2")), [3 * 3600]);
    assert_eq!(offsets(&prepare("0 9-16 * * *", "2")), [4 * 3600]);
}
