//! Tests of tokens, roles, secrets, quotas, and the writing and trimming of the audit log.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::*;

use crate::AuditQuery;
use crate::apply::testing::*;

fn token(role: &str, namespace: Option<&str>) -> Box<AccessToken> {
    let grants = vec![Grant { role: role.into(), namespace: namespace.map(str::to_owned), queues: Vec::new() }];
    let created_at = Timestamp::MIN;
    let created_by = "file:admin".to_owned();
    Box::new(AccessToken {
        makers: Vec::new(),
        hash: [7; 32],
        grants,
        created_at,
        created_by,
        expires_at: None,
        used_at: None,
    })
}

fn as_actor(name: &str, command: Command) -> Command {
    let by = Actor { name: name.into(), from: Some("10.0.0.1".into()), ..Actor::default() };
    Command::By(Box::new(Authenticated { by, command }))
}

fn audit(m: &Machine) -> Vec<(String, String, String, Option<Code>)> {
    let page = m.view().list_audit(&AuditQuery { max: 99, ..AuditQuery::default() }).unwrap();
    page.items.into_iter().map(|(_, row)| (row.by.name, row.did, row.to, row.refused)).collect()
}

#[test]
fn audit_records_callers_changes_and_rejections() {
    let mut m = Machine::new();
    m.create("a", manual_task(), None);
    let pause = |name: &str| Command::PauseTask(PauseTask { task: named(name), if_version: None, author: None });
    m.run(as_actor("token:ci", pause("a")));
    m.run(as_actor("token:ci", pause("a")));
    m.run(as_actor("token:ci", pause("b")));
    m.run(as_actor("cluster", Command::CreateNamespace { namespace: "x".into() }));
    m.run(as_actor("token:w", Command::Claim(Box::new(claim_of("w", None, 1)))));
    m.run(as_actor("file:admin", Command::CreateToken { name: "ci".into(), token: token("viewer", None) }));
    let expected = [
        ("file:admin", "create_token", "ci", None),
        ("token:ci", "pause_task", "b", Some(Code::TaskNotFound)),
        ("token:ci", "pause_task", "a", None),
    ];
    assert_eq!(audit(&m), expected.map(|(by, did, to, code)| (by.into(), did.into(), to.into(), code)), "newest first");
    m.run(as_actor("token:ci", pause(&"ü".repeat(9999))));
    assert_eq!(audit(&m)[0].2.len(), limits::NAME_BYTES, "overlong names are truncated");
    let trim = |kept| Command::TrimAudit { before: Timestamp::MIN, kept, max_rows: 9 };
    // The first two rows of `token:ci` predate the token, so they are in the bucket of unknown tokens.
    for done in [2, 1, 0] {
        assert_eq!(m.run(trim(1)), Reply::Lines { done });
    }
    assert_eq!(audit(&m).len(), 1);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn repeated_request_is_audited_once() {
    let mut m = Machine::new();
    m.create("a", manual_task(), None);
    for key in ["x", "x", "y"] {
        let idempotency = Some(Idempotency { key: key.into(), fingerprint: 1 });
        m.run(as_actor("token:ci", Command::TriggerTask(TriggerTask { task: named("a"), idempotency })));
    }
    assert_eq!(audit(&m).len(), 2);
}

#[test]
fn no_ops_are_not_audited() {
    let mut m = Machine::new();
    m.create("a", manual_task(), None);
    let pause = || Command::PauseTask(PauseTask { task: named("a"), if_version: None, author: None });
    m.run_all(vec![as_actor("token:ci", pause()), as_actor("token:ci", pause())]);
    assert_eq!(audit(&m).len(), 1);
}

/// Builds a command that writes `count` audit rows for this actor.
fn audit_rows(name: &str, count: usize) -> Command {
    let by = Actor { name: name.into(), ..Actor::default() };
    Command::Audit { rows: vec![AuditRow { by, count: 1, ..AuditRow::default() }; count] }
}

/// Counts the remaining audit rows by actor.
fn rows_by_actor(m: &Machine) -> BTreeMap<String, usize> {
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    let mut counts = BTreeMap::new();
    audit(m).into_iter().for_each(|(by, ..)| *counts.entry(by).or_default() += 1);
    counts
}

#[test]
fn busy_actor_does_not_evict_rows_of_others() {
    let trim = |kept, max_rows| Command::TrimAudit { before: Timestamp::MIN, kept, max_rows };
    let mut m = Machine::new();
    m.run(audit_rows("token:quiet", 3));
    m.run(audit_rows("token:loud", 40));
    m.run(audit_rows("nobody", 20));
    while m.run(trim(12, 9)) != (Reply::Lines { done: 0 }) {}
    let all = rows_by_actor(&m);
    assert_eq!((all["token:quiet"], all.values().sum::<usize>()), (3, 12), "{all:?}");
    assert!(all["token:loud"] >= 4 && all["nobody"] >= 4, "each actor keeps an equal part: {all:?}");
    // Rows that are too old are removed regardless.
    m.now = at(60);
    m.run(audit_rows("token:loud", 1));
    let old = Command::TrimAudit { before: at(60), kept: 12, max_rows: 99 };
    while m.run(old.clone()) != (Reply::Lines { done: 0 }) {}
    assert_eq!(rows_by_actor(&m), BTreeMap::from([("token:loud".to_owned(), 1)]));
}

#[test]
fn creating_many_tokens_does_not_evict_rows_of_others() {
    let mut m = Machine::new();
    m.run(audit_rows("token:quiet", 9));
    let commands = (0..200).flat_map(|number| {
        let name = format!("made-{number}");
        let mut token = token("viewer", None);
        token.created_by = "token:boss".into();
        let activity = audit_rows(&format!("token:{name}"), 5);
        [Command::CreateToken { name, token }, activity]
    });
    m.run_all(commands.collect());
    let trim = Command::TrimAudit { before: Timestamp::MIN, kept: 700, max_rows: 999 };
    while m.run(trim.clone()) != (Reply::Lines { done: 0 }) {}
    let query = AuditQuery { actor: Some("token:quiet".into()), max: 99, ..AuditQuery::default() };
    assert_eq!(m.view().list_audit(&query).unwrap().items.len(), 9);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn self_revoking_tokens_share_audit_buckets() {
    let mut m = Machine::new();
    let commands = (0..200).flat_map(|number| {
        let name = format!("made-{number}");
        let revoke = as_actor(&format!("token:{name}"), Command::RevokeToken { name: name.clone() });
        [Command::CreateToken { name, token: token("viewer", None) }, revoke]
    });
    m.run_all(commands.collect());
    let rows = m.view().list_audit(&AuditQuery { max: 999, ..AuditQuery::default() }).unwrap().items;
    let buckets: BTreeSet<u64> = rows.iter().map(|(_, row)| row.by.audit_bucket()).collect();
    assert!(rows.len() == 200 && buckets.len() <= 64, "{} rows, {} buckets", rows.len(), buckets.len());
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn fullest_bucket_is_trimmed_to_an_equal_part() {
    let mut m = Machine::new();
    for (name, rows) in [("token:quiet", 3), ("token:loud", 40), ("nobody", 20)] {
        m.run(audit_rows(name, rows));
    }
    let trim = Command::TrimAudit { before: Timestamp::MIN, kept: 12, max_rows: 99 };
    // Twelve of the 63 rows are to remain, so an equal part is four.
    for (done, expected) in [(36, [4, 20, 3]), (15, [4, 5, 3]), (0, [4, 5, 3])] {
        assert_eq!(m.run(trim.clone()), Reply::Lines { done });
        let counts = rows_by_actor(&m);
        assert_eq!(["token:loud", "nobody", "token:quiet"].map(|name| counts[name]), expected);
    }
}

#[test]
fn old_rows_are_trimmed_when_the_audit_is_exactly_full() {
    let mut m = Machine::new();
    m.run(audit_rows("token:quiet", 1));
    m.now = at(60);
    m.run(audit_rows("token:loud", 3));
    assert_eq!(m.run(Command::TrimAudit { before: at(60), kept: 4, max_rows: 9 }), Reply::Lines { done: 1 });
    assert_eq!(rows_by_actor(&m), BTreeMap::from([("token:loud".to_owned(), 3)]));
}

#[test]
fn rows_from_before_buckets_count_as_one_bucket() {
    let mut m = Machine::empty();
    // A state that was raised from an unreleased level may have rows that are in no bucket.
    let batch = m.applier.pending_batch().unwrap();
    let row = AuditRow { by: Actor { name: "token:old".into(), ..Actor::default() }, count: 1, ..AuditRow::default() };
    for position in 0..9 {
        let key = crate::schema::audit_key(at(0), LogPosition::new(1, position));
        crate::schema::put_audit(&mut batch.overlay, key, &row);
    }
    batch.cached.access.rows = 9;
    batch.cached.access_changed = true;
    m.run(audit_rows("token:new", 5));
    assert_eq!(rows_by_actor(&m).values().sum::<usize>(), 14);
    let trim = |kept| Command::TrimAudit { before: Timestamp::MIN, kept, max_rows: 99 };
    m.run(trim(11));
    assert_eq!(rows_by_actor(&m), BTreeMap::from([("token:new".to_owned(), 5), ("token:old".to_owned(), 6)]));
    while m.run(trim(2)) != (Reply::Lines { done: 0 }) {}
    assert_eq!(rows_by_actor(&m), BTreeMap::from([("token:new".to_owned(), 1), ("token:old".to_owned(), 1)]));
}

#[test]
fn token_and_role_lifecycle() {
    let mut m = Machine::new();
    let create =
        |name: &str, role: &str, namespace| Command::CreateToken { name: name.into(), token: token(role, namespace) };
    assert_eq!(code(&m.run(create("ci", "auditor", None))), Some(Code::RoleNotFound));
    let role = Role { tokens_expire_with_maker: false, rights: vec![Right::Audit] };
    assert_eq!(m.run(Command::PutRole { name: "auditor".into(), role: role.clone() }), Reply::Done);
    assert_eq!(code(&m.run(create("ci", "auditor", Some("gone")))), Some(Code::NamespaceNotFound));
    assert_eq!(m.run(create("ci", "auditor", None)), Reply::Done);
    assert_eq!(code(&m.run(create("ci", "auditor", None))), Some(Code::TokenExists));
    assert_eq!(code(&m.run(Command::DeleteRole { name: "auditor".into() })), Some(Code::RoleInUse));
    assert_eq!((m.view().token("ci").unwrap().unwrap().hash, m.view().role("auditor").unwrap()), ([7; 32], Some(role)));
    m.run(Command::UseTokens { names: vec!["ci".into(), "other".into()] });
    assert_eq!(m.view().token("ci").unwrap().unwrap().used_at, Some(m.now));
    assert_eq!(m.run(Command::RevokeToken { name: "ci".into() }), Reply::Done);
    assert_eq!(code(&m.run(Command::RevokeToken { name: "ci".into() })), Some(Code::TokenNotFound));
    assert_eq!(m.run(Command::DeleteRole { name: "auditor".into() }), Reply::Done);
    assert_eq!((m.view().token("ci").unwrap(), m.view().role("auditor").unwrap()), (None, None));
}

#[test]
fn namespace_quota_is_enforced() {
    let mut m = Machine::new();
    let quota = |tasks, live_runs| {
        let quota = Quota { tasks, live_runs, payload_bytes: Some(9), ..Quota::default() };
        Command::SetQuota { namespace: "default".into(), quota }
    };
    m.run(quota(Some(1), Some(1)));
    m.create("a", manual_task(), None);
    let put = m.prepared_put("b", manual_task(), PutMode::Create, None);
    assert_eq!(code(&m.run(Command::PutTask(Box::new(put)))), Some(Code::QuotaExceeded));
    m.trigger("a");
    let again = Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
    assert_eq!(code(&m.run(again.clone())), Some(Code::QuotaExceeded));
    m.run(quota(None, None));
    assert_eq!(code(&m.run(again)), None);
    m.create("b", manual_task(), None);
    let with_payload = |payload: &str| TaskSpec { payload: Some(Json::from_value(&payload.into())), ..manual_task() };
    assert_eq!(code(&m.put("b", with_payload("8 and two"), None)), Some(Code::QuotaExceeded));
    assert_eq!(code(&m.put("b", with_payload("7 chars"), None)), None);
    let payload = Some(Json::from_value(&"too many".into()));
    let what = RunSource::Task("b".into());
    let namespace = "default".to_owned();
    let run = RunId(5);
    let idempotency = None;
    let retry = RetryRun { namespace: namespace.clone(), run, payload: payload.clone(), idempotency: None };
    assert_eq!(code(&m.run(Command::RetryRun(Box::new(retry)))), Some(Code::QuotaExceeded));
    let start = StartRun { namespace, what, payload, carried: Default::default(), idempotency, options: None };
    assert_eq!(code(&m.run(Command::StartRun(Box::new(start)))), Some(Code::QuotaExceeded));
}

#[test]
fn secrets_in_a_definition_are_resealed() {
    let mut m = Machine::new();
    let mut spec = manual_task();
    for http in spec.receivers_mut().into_iter().flatten() {
        http.signing_secret = Some("sealed:old:x".into());
    }
    let id = m.create("a", spec, None);
    let seal =
        |old: &str| Command::SealTask { task: id, version: 1, sealed: vec![(old.into(), "sealed:new:y".into())] };
    assert_eq!(m.run(seal("sealed:old:z")), Reply::Lines { done: 0 }, "the value has changed since it was read");
    assert_eq!(m.run(seal("sealed:old:x")), Reply::Lines { done: 1 });
    let (specs, more) = m.view().all_specs(None, 9).unwrap();
    let secrets =
        specs.iter().flat_map(|(_, spec)| spec.receivers()).flatten().map(|http| http.signing_secret.as_deref());
    assert_eq!((secrets.collect::<Vec<_>>(), more), (vec![Some("sealed:new:y")], None));
    assert_eq!(m.view().all_specs(None, 1).unwrap().1, Some((id, 1)));
    assert!(m.view().all_specs(Some((id, 1)), 1).unwrap().0.is_empty());
}

#[test]
fn page_of_large_definitions_ends_early() {
    let mut m = Machine::new();
    let payload = Some(Json::from_value(&"x".repeat(limits::PAGE_BYTES / 2).into()));
    let tasks =
        ["a", "b", "c"].map(|name| m.create(name, TaskSpec { payload: payload.clone(), ..manual_task() }, None));
    let (page, last) = m.view().all_specs(None, 9).unwrap();
    assert_eq!((page.len(), last), (2, Some((tasks[1], 1))));
    let (page, last) = m.view().all_specs(last, 9).unwrap();
    assert_eq!((page.len(), last), (1, None));
}

#[test]
fn deleting_a_namespace_removes_its_grants() {
    let mut m = Machine::new();
    m.run(Command::CreateNamespace { namespace: "x".into() });
    m.run(Command::CreateToken { name: "ci".into(), token: token("operator", Some("x")) });
    m.run(Command::DeleteNamespace { namespace: "x".into(), force: false, max_keys: 9 });
    assert_eq!(m.view().namespace("x").unwrap(), None);
    assert_eq!(m.view().token("ci").unwrap().unwrap().grants, []);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn namespace_creation_and_deletion_are_audited_once() {
    let mut m = Machine::new();
    let namespace = || "x".to_owned();
    let create = || as_actor("token:ci", Command::CreateNamespace { namespace: namespace() });
    m.run_all(vec![create(), create()]);
    let task = TaskName { namespace: namespace(), name: "a".into() };
    let put = m.prepared(task, manual_task(), PutMode::Create, None);
    m.run(Command::PutTask(Box::new(put)));
    let closing = Reply::Namespace(NamespaceChange::Closing);
    let delete = Command::DeleteNamespace { namespace: namespace(), force: true, max_keys: 9 };
    assert_eq!(m.run(as_actor("token:ci", delete)), closing);
    // The leader continues the deletion as the same actor.
    assert_eq!(m.run(as_actor("token:ci", Command::FinishNamespace { namespace: namespace(), max_keys: 9 })), closing);
    let actions: Vec<String> = audit(&m).into_iter().map(|(_, did, ..)| did).collect();
    assert_eq!(actions, ["delete_namespace", "create_namespace"], "newest first");
}

#[test]
fn audit_records_the_id_of_a_created_task() {
    let mut m = Machine::new();
    let put = m.prepared_put("", manual_task(), PutMode::Create, None);
    let unprepared = PutTask { prepared: None, ..put.clone() };
    assert_eq!(code(&m.run(as_actor("token:ci", Command::PutTask(Box::new(unprepared))))), Some(Code::Conflict));
    assert_eq!(audit(&m), [], "a conflict is not audited");
    let Reply::Task(created) = m.run(as_actor("token:ci", Command::PutTask(Box::new(put)))) else {
        panic!("the task was not created")
    };
    let page = m.view().list_audit(&AuditQuery { max: 9, ..AuditQuery::default() }).unwrap();
    let expected = AuditRow {
        by: Actor {
            name: "token:ci".into(),
            from: Some("10.0.0.1".into()),
            groups: vec!["token:".into()],
            ..Actor::default()
        },
        did: "put_task".into(),
        namespace: Some("default".into()),
        to: created.id.to_string(),
        version: Some(1),
        refused: None,
        count: 1,
    };
    assert_eq!(page.items, [(m.now, expected)]);
}

#[test]
fn task_addressed_by_id_is_found_in_the_audit_by_name() {
    let mut m = Machine::new();
    let id = m.create("backup", manual_task(), None).to_string();
    let delete = DeleteTask { task: named(&id), if_version: None, cancel_runs: false, only_closes: false };
    m.run(as_actor("token:ci", Command::DeleteTask(delete)));
    let rows = ["backup", "default/backup", &id].map(|to| {
        let query = AuditQuery { resource: Some(to.into()), max: 9, ..AuditQuery::default() };
        m.view().list_audit(&query).unwrap().items.len()
    });
    assert_eq!(rows, [1, 1, 1]);
}

/// A node that has to catch up applies many entries at once.
#[test]
fn add_and_remove_give_the_same_state_in_one_batch_or_two() {
    let trim = Command::TrimAudit { before: Timestamp::MIN, kept: 0, max_rows: 9 };
    let create = Command::CreateToken { name: "ci".into(), token: token("viewer", None) };
    for commands in [[audit_rows("token:ci", 2), trim], [create, Command::RevokeToken { name: "ci".into() }]] {
        let mut m = Machine::new();
        let mut lagging = Machine::new();
        for command in commands {
            lagging.index += 1;
            let entry = Entry { time: lagging.now, commands: vec![command.clone()] };
            lagging.applier.apply(lagging.index, &entry).unwrap();
            m.run(command);
        }
        lagging.applier.commit(lagging.index, b"mark").unwrap();
        assert_eq!(lagging.view().digest().unwrap(), m.view().digest().unwrap());
    }
}

#[test]
fn audit_is_trimmed_in_bounded_steps() {
    let mut m = Machine::new();
    for secs in 1..=5 {
        m.now = at(secs);
        m.run(Command::Audit { rows: vec![AuditRow::default()] });
    }
    let trim = || Command::TrimAudit { before: at(4), kept: 99, max_rows: 2 };
    assert_eq!([2, 1, 0].map(|done| m.run(trim()) == Reply::Lines { done }), [true; 3]);
    assert_eq!(audit(&m).len(), 2);
}

#[test]
fn tokens_roles_and_secrets_are_limited() {
    let mut m = Machine::new();
    let create = |name: String| Command::CreateToken { name, token: token("viewer", None) };
    let role = |name: String| Command::PutRole { name, role: Role::default() };
    let secret = |name: String| {
        let secret = Box::new(Secret { hosts: Vec::new(), value: "sealed".into(), before: None, changed_at: at(0) });
        Command::PutSecret { namespace: "default".into(), name, secret, instead_of: None }
    };
    let all: [(usize, &dyn Fn(String) -> Command); 3] =
        [(limits::TOKENS as usize, &create), (limits::ROLES, &role), (limits::SECRETS, &secret)];
    for (limit, put) in all {
        let replies = m.run_all((0..limit).map(|number| put(format!("n{number}"))).collect());
        assert!(replies.iter().all(|reply| *reply == Reply::Done));
        assert_eq!(code(&m.run(put("more".into()))), Some(Code::LimitExceeded));
    }
    assert_eq!([m.run(role("n0".into())), m.run(secret("n0".into()))], [Reply::Done, Reply::Done]);
    m.run(Command::RevokeToken { name: "n0".into() });
    assert_eq!(m.run(create("more".into())), Reply::Done, "revoking a token frees a slot");
    m.run(Command::RevokeToken { name: "n1".into() });
    let expired = Box::new(AccessToken { expires_at: Some(at(0)), ..*token("viewer", None) });
    m.run(Command::CreateToken { name: "expired".into(), token: expired });
    assert_eq!(m.run(create("in-its-place".into())), Reply::Done);
    assert_eq!((m.view().token("expired").unwrap(), m.view().tokens().unwrap().len()), (None, limits::TOKENS as usize));
    assert_eq!(code(&m.run(create("too-many".into()))), Some(Code::LimitExceeded));
}

#[test]
fn secret_is_resealed_only_if_unchanged() {
    let mut m = Machine::new();
    let put = |value: &str, instead_of: Option<&str>| {
        let secret = Box::new(Secret { hosts: Vec::new(), value: value.into(), before: None, changed_at: at(0) });
        let namespace = "default".into();
        let name = "s".into();
        Command::PutSecret { namespace, name, secret, instead_of: instead_of.map(str::to_owned) }
    };
    let cases =
        [("a", Some("a"), None), ("a", None, Some("a")), ("b", Some("x"), Some("a")), ("b", Some("a"), Some("b"))];
    for (value, instead_of, expected) in cases {
        assert_eq!(m.run(put(value, instead_of)), Reply::Done);
        let stored = m.view().secret("default", "s").unwrap().map(|secret| secret.value);
        assert_eq!(stored.as_deref(), expected);
    }
}
