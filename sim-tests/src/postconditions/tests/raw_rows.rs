//! Tests commands that change raw rows, each applied first as `apply` would and then incorrectly.

use campanile_model::*;
use campanile_seam::sim::{Detail, Row};
use campanile_store::engine::Family;
use campanile_store::schema::{self, IDEM, LEDGER, NAMES, NAMESPACES, Subspace};

use super::super::Tracker;
use super::super::stored::key_of;
use super::{INDEX, NOW, after, position, stored};

/// Returns the violations when a command, given the rows `before`, has this reply and writes these rows.
fn violations(before: &[Detail], command: &Command, reply: Reply, written: &[Detail]) -> Vec<String> {
    let mut tracker = Tracker { level: Some(Level::NEWEST), ..Tracker::default() };
    for row in before.iter().cloned() {
        let Detail::Stored(family, key, value) = row else { panic!("{row:?}") };
        tracker.stored.write(Family::new(family), key, value);
    }
    let entry = Entry { time: NOW, commands: vec![command.clone()] };
    tracker.check_entry(INDEX, &entry, &[reply], written.iter().cloned().map(Row::Detail).collect()).violations
}

/// Asserts that the right rows violate nothing, and that the wrong rows violate `condition`.
#[track_caller]
fn assert_detects(
    condition: &str,
    before: &[Detail],
    command: Command,
    reply: Reply,
    right: &[Detail],
    wrong: &[Detail],
) {
    assert_eq!(violations(before, &command, reply.clone(), right), [""; 0]);
    let found = violations(before, &command, reply, wrong);
    assert!(found.iter().any(|violation| violation.contains(condition)), "{condition:?} is not among {found:?}");
}

fn deletion(row: &Detail) -> Detail {
    let Detail::Stored(family, key, _) = row else { panic!("{row:?}") };
    Detail::Stored(family, key.clone(), None)
}

fn namespace(name: &str) -> Detail {
    stored(NAMESPACES, schema::namespace_key(name), &Namespace::new(NOW, Counts::default()))
}

fn role() -> Detail {
    stored(NAMES, key_of(Subspace::Role, "", "reader"), &Role::default())
}

fn audit(index: u64, by: &str) -> Detail {
    let by = Actor { name: by.into(), ..Actor::default() };
    let did = "delete_role".into();
    let to = "reader".into();
    stored(NAMES, schema::audit_key(NOW, position(index)), &AuditRow { by, did, to, count: 1, ..AuditRow::default() })
}

#[test]
fn a_deletion_must_remove_the_row_and_be_audited() {
    let delete = Command::DeleteRole { name: "reader".into() };
    assert_detects("is deleted", &[role()], delete.clone(), Reply::Done, &[deletion(&role())], &[]);
    let by = Actor { name: "file:admin".into(), ..Actor::default() };
    let command = Command::By(Box::new(Authenticated { by, command: delete }));
    let done = deletion(&role());
    let rows = |by| [done.clone(), audit(INDEX, by)];
    assert_detects("the audit log got", &[role()], command, Reply::Done, &rows("file:admin"), &rows("file:other"));
}

#[test]
fn a_full_audit_log_drops_the_busiest_callers_oldest_row() {
    let rows = [audit(1, "few"), audit(2, "many"), audit(3, "many"), audit(4, "many")];
    let trim = Command::TrimAudit { before: Timestamp::MIN, kept: 3, max_rows: 9 };
    for wrong in [0, 2] {
        let command = trim.clone();
        let reply = Reply::Lines { done: 1 };
        assert_detects("expired or excess", &rows, command, reply, &[deletion(&rows[1])], &[deletion(&rows[wrong])]);
    }
}

#[test]
fn only_expired_keys_are_removed() {
    let key = |name, expires_at| {
        let row = IdempotencyRow {
            fingerprint: 1,
            expires_at,
            reply: Reply::Done,
            has_content_key: false,
            is_held: false,
            breaker: Default::default(),
        };
        stored(IDEM, schema::namespaced_key("default", name), &row)
    };
    let rows = [key("old", NOW.saturating_sub(Millis(1))), key("young", after(1))];
    let command = Command::ExpireKeys { before: after(5), max_keys: 9 };
    let reply = Reply::Lines { done: 1 };
    assert_detects("only expired keys", &rows, command, reply, &[deletion(&rows[0])], &[deletion(&rows[1])]);
}

#[test]
fn deleting_a_namespace_removes_only_its_own_queues() {
    let queue = |namespace_name| {
        stored(NAMES, key_of(Subspace::Queue, namespace_name, "mail"), &Queue::new(NOW, QueueSettings::default()))
    };
    let rows = [namespace("a"), queue("a"), queue("b")];
    let all = rows.each_ref().map(deletion);
    let delete = Command::DeleteNamespace { namespace: "a".into(), force: false, max_keys: 9 };
    let command = delete;
    let reply = Reply::Namespace(NamespaceChange::Deleted);
    assert_detects("rows remain", &rows, command.clone(), reply.clone(), &all[..2], &all[..1]);
    assert_detects("another namespace", &rows, command, reply, &all[..2], &all);
}

#[test]
fn unrelated_commands_remove_no_ledger_entry() {
    let entry = Detail::Stored(LEDGER.name, vec![1], Some(Vec::new()));
    let command = Command::TrimTimers { before: NOW };
    let reply = Reply::Done;
    assert_detects("no task or ledger entry", std::slice::from_ref(&entry), command, reply, &[], &[deletion(&entry)]);
}

#[test]
fn not_found_is_a_violation_if_the_row_exists() {
    let rejected = |code| Reply::Rejected(Rejection::new(code, "no"));
    let delete_role = Command::DeleteRole { name: "reader".into() };
    let quota = Quota::default();
    let set_quota = Command::SetQuota { namespace: "a".into(), quota };
    for (command, code) in [(delete_role, Code::RoleNotFound), (set_quota, Code::NamespaceNotFound)] {
        assert_eq!(violations(&[], &command, rejected(code), &[]), [""; 0]);
        assert_eq!(violations(&[role(), namespace("a")], &command, rejected(code), &[]).len(), 1);
    }
}
