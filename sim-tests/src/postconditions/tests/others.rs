//! Commands about the rows that the simulator has as the disk has them: each done as `apply` would, and then wrongly.

use campanile_model::*;
use campanile_seam::sim::{Detail, Row};
use campanile_store::engine::Family;
use campanile_store::keys::{self, Beside, IDEM, LEDGER, NAMES, NAMESPACES};

use super::super::Known;
use super::super::stored::{PARTITION, key_of};
use super::{INDEX, NOW, after, place, stored};

/// What is unmet when a command is answered so where these rows are, and writes those.
fn unmet(before: &[Detail], (command, reply): (&Command, Reply), written: &[Detail]) -> Vec<String> {
    let mut known = Known { level: Some(Level::NEWEST), ..Known::default() };
    for row in before.iter().cloned() {
        let Detail::Stored(family, key, value) = row else { panic!("{row:?}") };
        known.stored.write(Family(family), key, value);
    }
    let entry = Entry { time: NOW, commands: vec![command.clone()] };
    known.judge(INDEX, &entry, &[reply], written.iter().cloned().map(Row::Detail).collect()).unmet
}

/// It holds with the right rows, and this condition does not with the wrong ones.
#[track_caller]
fn tells(condition: &str, before: &[Detail], (command, reply): (Command, Reply), [right, wrong]: [&[Detail]; 2]) {
    assert_eq!(unmet(before, (&command, reply.clone()), right), [""; 0]);
    let unmet = unmet(before, (&command, reply), wrong);
    assert!(unmet.iter().any(|what| what.contains(condition)), "{condition:?} is not among {unmet:?}");
}

fn gone(row: &Detail) -> Detail {
    let Detail::Stored(family, key, _) = row else { panic!("{row:?}") };
    Detail::Stored(family, key.clone(), None)
}

fn namespace(name: &str) -> Detail {
    stored(NAMESPACES, keys::namespace(PARTITION, name), &Namespace::new(NOW, Counts::default()))
}

fn role() -> Detail {
    stored(NAMES, key_of(Beside::Role, "", "reader"), &Role::default())
}

fn audit(index: u64, by: &str) -> Detail {
    let (by, did, to) = (Actor { name: by.into(), ..Actor::default() }, "delete_role".into(), "reader".into());
    stored(NAMES, keys::audit(PARTITION, NOW, place(index)), &AuditRow { by, did, to, count: 1, ..AuditRow::default() })
}

#[test]
fn what_is_deleted_is_gone_and_written_down() {
    let delete = Command::DeleteRole { name: "reader".into() };
    tells("is gone", &[role()], (delete.clone(), Reply::Done), [&[gone(&role())], &[]]);
    let by = Actor { name: "file:admin".into(), ..Actor::default() };
    let (asked, done) = (Command::By(Box::new(Acting { by, command: delete })), gone(&role()));
    let rows = |by| [done.clone(), audit(INDEX, by)];
    tells("the audit has got", &[role()], (asked, Reply::Done), [&rows("file:admin"), &rows("file:other")]);
}

#[test]
fn a_full_audit_loses_the_oldest_of_him_who_has_most() {
    let rows = [audit(1, "few"), audit(2, "many"), audit(3, "many"), audit(4, "many")];
    let trim = Command::TrimAudit { before: Timestamp::MIN, kept: 3, max_rows: 9 };
    for wrong in [0, 2] {
        let done = (trim.clone(), Reply::Lines { done: 1 });
        tells("old or too much", &rows, done, [&[gone(&rows[1])], &[gone(&rows[wrong])]]);
    }
}

#[test]
fn only_keys_go_that_have_run_out() {
    let key = |name, expires_at| {
        let row = IdempotencyRow { fingerprint: 1, expires_at, reply: Reply::Done };
        stored(IDEM, keys::named(PARTITION, "default", name), &row)
    };
    let rows = [key("old", NOW.saturating_sub(Millis(1))), key("young", after(1))];
    let done = (Command::ExpireKeys { before: after(5), max_keys: 9 }, Reply::Lines { done: 1 });
    tells("have run out", &rows, done, [&[gone(&rows[0])], &[gone(&rows[1])]]);
}

#[test]
fn a_namespace_takes_its_queues_along_and_no_others() {
    let queue = |of| stored(NAMES, key_of(Beside::Queue, of, "mail"), &Queue::new(NOW, QueueSettings::default()));
    let rows = [namespace("a"), queue("a"), queue("b")];
    let all = rows.each_ref().map(gone);
    let delete = Command::DeleteNamespace { namespace: "a".into(), force: false, max_keys: 9 };
    let done = (delete, Reply::Namespace(NamespaceChange::Deleted));
    tells("nothing of it is left", &rows, done.clone(), [&all[..2], &all[..1]]);
    tells("nothing of others", &rows, done, [&all[..2], &all]);
}

#[test]
fn no_line_of_a_ledger_goes_by_the_way() {
    let line = Detail::Stored(LEDGER.0, vec![1], Some(Vec::new()));
    let done = (Command::TrimTimers { before: NOW }, Reply::Done);
    tells("no line of a ledger", std::slice::from_ref(&line), done, [&[], &[gone(&line)]]);
}

#[test]
fn what_is_said_to_be_missing_is_not_there() {
    let refused = |code| Reply::Rejected(Rejection::new(code, "no"));
    let (delete_role, quota) = (Command::DeleteRole { name: "reader".into() }, Quota::default());
    let set_quota = Command::SetQuota { namespace: "a".into(), quota };
    for (command, code) in [(delete_role, Code::RoleNotFound), (set_quota, Code::NamespaceNotFound)] {
        assert_eq!(unmet(&[], (&command, refused(code)), &[]), [""; 0]);
        assert_eq!(unmet(&[role(), namespace("a")], (&command, refused(code)), &[]).len(), 1);
    }
}
