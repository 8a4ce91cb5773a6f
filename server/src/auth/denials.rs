//! Aggregates denied requests until they are flushed to the audit log: one row for each group of similar denials.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use campanile_model::{Actor, AuditRow, Code, limits};

/// Maximum rows in one flush: for authenticated callers, and for unauthenticated ones.
const MAX_ROWS: usize = 100;
const MAX_UNKNOWN_ROWS: usize = 10;
/// The actor name of callers with missing or invalid credentials.
pub const UNKNOWN_CALLER: &str = "nobody";
/// The actor name of the row that counts everything over the row limit.
const OTHERS: &str = "others";
/// The action of a row that merges different actions.
const VARIOUS: &str = "various";

/// A denied request.
#[derive(Clone, Debug)]
pub struct Denial {
    /// The caller, as far as it is known.
    pub actor: Actor,
    /// Method and route.
    pub action: String,
    pub namespace: Option<String>,
    /// The task, run or other resource that the path names.
    pub resource: String,
    pub code: Code,
}

impl Denial {
    /// Converts to an audit row. Truncates the names from the path to the longest valid length.
    fn into_row(self) -> AuditRow {
        let Self { actor: by, action: did, mut namespace, resource: mut to, code } = self;
        let cut = |text: &mut String, max| text.truncate(text.floor_char_boundary(max));
        namespace.iter_mut().for_each(|name| cut(name, limits::NAMESPACE_BYTES));
        cut(&mut to, limits::NAME_BYTES);
        AuditRow { by, did, namespace, to, version: None, refused: Some(code), count: 1 }
    }
}

/// Rows with the same key are merged. The key is the actor, address and error code; for an authenticated caller, also
/// the action and namespace; for a successful action whose row is being retried, also the resource.
type GroupKey = (String, Option<String>, Option<Code>, Option<(String, Option<String>, Option<String>)>);

/// The audit rows collected since the last flush.
#[derive(Default)]
pub struct Denials(Mutex<BTreeMap<GroupKey, AuditRow>>);

impl Denials {
    pub fn add(&self, denial: Denial) {
        self.put(denial.into_row());
    }

    /// Adds a row, or merges it into a similar one. Also takes back rows whose flush failed.
    pub fn put(&self, mut row: AuditRow) {
        let mut rows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut key = group_key(&row);
        if !rows.contains_key(&key) {
            let is_unknown = row.by.name == UNKNOWN_CALLER;
            let max = if is_unknown { MAX_UNKNOWN_ROWS } else { MAX_ROWS };
            if rows.keys().filter(|(by, ..)| (by == UNKNOWN_CALLER) == is_unknown).count() >= max {
                // Over the row limit: drop the details, but keep the count.
                let by = Actor { name: OTHERS.into(), ..Actor::default() };
                let refused = row.refused;
                let count = row.count;
                row = AuditRow { by, did: VARIOUS.into(), refused, count, ..AuditRow::default() };
                key = group_key(&row);
            }
        }
        match rows.get_mut(&key) {
            Some(existing) => merge(existing, &row),
            None => drop(rows.insert(key, row)),
        }
    }

    pub fn take(&self) -> Vec<AuditRow> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)).into_values().collect()
    }
}

fn group_key(row: &AuditRow) -> GroupKey {
    let resource = row.refused.is_none().then(|| row.to.clone());
    let request = (row.by.name != UNKNOWN_CALLER).then(|| (row.did.clone(), row.namespace.clone(), resource));
    (row.by.name.clone(), row.by.from.clone(), row.refused, request)
}

/// Merges `other` into `row`, keeping only the details that they share.
fn merge(row: &mut AuditRow, other: &AuditRow) {
    row.count = row.count.saturating_add(other.count);
    if row.did != other.did {
        row.did = VARIOUS.into();
    }
    if row.to != other.to {
        row.to.clear();
    }
    let details = [
        (&mut row.namespace, &other.namespace),
        (&mut row.by.reason, &other.by.reason),
        (&mut row.by.request, &other.by.request),
    ];
    for (text, other) in details {
        if text != other {
            *text = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial(by: &str, did: &str, request: &str) -> Denial {
        let by = Actor { name: by.into(), request: Some(request.into()), ..Actor::default() };
        Denial { actor: by, action: did.into(), namespace: None, resource: "a".into(), code: Code::Forbidden }
    }

    #[test]
    fn many_denials_make_few_rows_and_all_are_counted() {
        let denials = Denials::default();
        for number in 0..1000 {
            denials.add(denial(&format!("token:{}", number % 200), "GET /v1/tokens", "1"));
            let mut nobody = denial(UNKNOWN_CALLER, &format!("GET /{number}"), "1");
            nobody.actor.from = Some(format!("10.0.0.{}", number % 200));
            denials.add(nobody);
        }
        let rows = denials.take();
        assert!(rows.len() <= MAX_ROWS + MAX_UNKNOWN_ROWS + 1, "{} rows", rows.len());
        assert_eq!(rows.iter().map(|row| row.count).sum::<u32>(), 2000);
        assert!(denials.take().is_empty());
        // The flush failed, and more denials have arrived meanwhile.
        (0..1000).for_each(|number| denials.add(denial(&format!("file:{number}"), "GET /v1/tokens", "1")));
        rows.into_iter().for_each(|row| denials.put(row));
        let rows = denials.take();
        assert!(rows.len() <= MAX_ROWS + MAX_UNKNOWN_ROWS + 1, "{} rows", rows.len());
        assert_eq!(rows.iter().map(|row| row.count).sum::<u32>(), 3000);
    }

    #[test]
    fn merged_denials_keep_only_shared_details() {
        let denials = Denials::default();
        denials.add(denial("token:ci", "GET /v1/tokens", "1"));
        denials.add(denial("token:ci", "GET /v1/roles", "2"));
        denials.add(denial("token:ci", "GET /v1/roles", "3"));
        let flushed = denials.take().into_iter().map(|row| (row.did, row.to, row.by.request, row.count));
        let single = ("GET /v1/tokens".to_owned(), "a".to_owned(), Some("1".to_owned()), 1);
        assert_eq!(flushed.collect::<Vec<_>>(), [("GET /v1/roles".to_owned(), "a".to_owned(), None, 2), single]);
    }

    #[test]
    fn successful_actions_get_one_row_per_resource() {
        let denials = Denials::default();
        let refused = denial("file:admin", "remove_node", "1").into_row();
        let done = |to: &str| AuditRow { refused: None, to: to.into(), ..refused.clone() };
        ["3", "4"].into_iter().for_each(|node| denials.put(done(node)));
        let flushed: Vec<String> = denials.take().into_iter().map(|row| row.to).collect();
        assert_eq!(flushed, ["3", "4"]);
    }

    #[test]
    fn long_names_are_truncated() {
        let denials = Denials::default();
        let long = "ü".repeat(9999);
        let base = denial("token:ci", "GET /v1/tokens", "1");
        denials.add(Denial { namespace: Some(long.clone()), resource: long, ..base });
        let row = denials.take().remove(0);
        assert_eq!((row.namespace.unwrap().len(), row.to.len()), (limits::NAMESPACE_BYTES, limits::NAME_BYTES));
    }
}
