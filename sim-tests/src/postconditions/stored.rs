//! Raw rows, as the simulator receives them from the store, with typed accessors. A row that cannot be decoded counts
//! as absent.

use std::collections::BTreeMap;

use campanile_model::codec::{self, Versioned};
use campanile_model::{Journal, Json, Namespace, Queue, Run, RunId};
use campanile_store::RunBlob;
use campanile_store::engine::Family;
use campanile_store::schema::{self, NAMES, NAMESPACES, RUNS, Subspace};

/// The probe names a family without saying that it is lazy.
pub const DELETIONS: Family = Family::new(schema::DELETIONS.name);
pub const JOURNALS: Family = Family::new(schema::JOURNALS.name);

/// Rows by key. In a set of changes, `None` marks a deletion.
type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

#[derive(Default)]
pub struct RawRows(BTreeMap<Family, Rows>);

impl RawRows {
    pub fn write(&mut self, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.0.entry(family).or_default().insert(key, value);
    }

    /// Drops the writes that change nothing compared with `before`.
    pub fn keep_changes_of(&mut self, before: &Self) {
        for (family, rows) in &mut self.0 {
            rows.retain(|key, value| before.row(*family, key).flatten() != value.as_deref());
        }
    }

    pub fn merge(&mut self, changes: Self) {
        for (family, changes) in changes.0 {
            let rows = self.0.entry(family).or_default();
            for (key, value) in changes {
                if value.is_some() {
                    rows.insert(key, value)
                } else {
                    rows.remove(&key)
                };
            }
        }
    }

    fn row(&self, family: Family, key: &[u8]) -> Option<Option<&[u8]>> {
        self.0.get(&family)?.get(key).map(Option::as_deref)
    }

    /// All keys, with their families.
    pub fn all(&self) -> impl Iterator<Item = (Family, &[u8])> {
        self.0.iter().flat_map(|(family, rows)| rows.keys().map(|key| (*family, key.as_slice())))
    }

    /// Returns the keys with this prefix in order, each with whether it has a value.
    pub fn with_prefix<'s>(
        &'s self,
        family: Family,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'s [u8], bool)> + use<'s> {
        let prefix = prefix.to_vec();
        let rows = self.0.get(&family).filter(|rows| !rows.is_empty()).map(|rows| rows.range(prefix.clone()..));
        let rows = rows.into_iter().flatten().take_while(move |(key, _)| key.starts_with(&prefix));
        rows.map(|(key, value)| (key.as_slice(), value.is_some()))
    }

    /// Returns the deleted keys with this prefix.
    pub fn removed(&self, family: Family, prefix: &[u8]) -> Vec<&[u8]> {
        self.with_prefix(family, prefix).filter(|(_, exists)| !exists).map(|(key, _)| key).collect()
    }
}

/// Returns the key prefix of all rows of a kind.
pub fn prefix_of(kind: Subspace) -> [u8; 2] {
    schema::subspace_prefix(kind)
}

/// Returns the key of a row. With an empty name, it is the prefix of the namespace's rows of that kind. Tokens and
/// roles have no namespace.
pub fn key_of(kind: Subspace, namespace: &str, name: &str) -> Vec<u8> {
    schema::subspace_key(kind, namespace, name)
}

/// A view of the rows, optionally with changes applied on top.
#[derive(Clone, Copy)]
pub struct RowView<'a> {
    rows: &'a RawRows,
    changes: Option<&'a RawRows>,
}

impl<'a> RowView<'a> {
    pub fn new(rows: &'a RawRows, changes: Option<&'a RawRows>) -> Self {
        Self { rows, changes }
    }

    pub fn bytes(self, family: Family, key: &[u8]) -> Option<&'a [u8]> {
        self.changes.and_then(|changes| changes.row(family, key)).or_else(|| self.rows.row(family, key)).flatten()
    }

    pub fn get<T: Versioned>(self, family: Family, key: &[u8]) -> Option<T> {
        codec::decode(self.bytes(family, key)?).ok()
    }

    /// Returns the existing keys with this prefix, in order.
    pub fn keys(self, family: Family, prefix: &[u8]) -> Vec<&'a [u8]> {
        let both =
            [Some(self.rows), self.changes].into_iter().flatten().flat_map(|rows| rows.with_prefix(family, prefix));
        let latest: BTreeMap<&[u8], bool> = both.fold(BTreeMap::new(), |mut latest, (key, exists)| {
            latest.insert(key, exists);
            latest
        });
        latest.into_iter().filter(|(_, exists)| *exists).map(|(key, _)| key).collect()
    }

    /// Returns the decoded rows with this prefix, in key order.
    pub fn rows<T: Versioned>(self, family: Family, prefix: &[u8]) -> Vec<(&'a [u8], T)> {
        self.keys(family, prefix).into_iter().filter_map(|key| Some((key, self.get(family, key)?))).collect()
    }

    /// Returns a row from one of the subspaces of the `names` column family.
    pub fn subspace_row<T: Versioned>(self, kind: Subspace, namespace: &str, name: &str) -> Option<T> {
        self.get(NAMES, &key_of(kind, namespace, name))
    }

    pub fn journal(self, id: RunId) -> Option<Journal> {
        self.get(JOURNALS, &[&schema::run_key(id)[..], &[0]].concat())
    }

    pub fn has_open_steps(self, run: &Run) -> bool {
        run.details.journal.and_then(|link| self.journal(link.id)).is_some_and(|journal| !journal.open.is_empty())
    }

    /// Returns whether retention has begun to remove the journal of a function's run.
    pub fn has_lost_journal(self, run: &Run) -> bool {
        run.details.journal.is_some_and(|link| self.journal(link.id).is_none_or(|journal| journal.is_being_removed()))
    }

    /// Returns how many rows of a kind a namespace has.
    pub fn count(self, kind: Subspace, namespace: &str) -> usize {
        self.keys(NAMES, &key_of(kind, namespace, "")).len()
    }

    pub fn namespace(self, name: &str) -> Option<Namespace> {
        self.get(NAMESPACES, &schema::namespace_key(name))
    }

    pub fn is_open(self, namespace: &str) -> bool {
        self.namespace(namespace).is_some_and(|row| !row.closing)
    }

    pub fn queue(self, namespace: &str, name: &str) -> Option<Queue> {
        self.subspace_row(Subspace::Queue, namespace, name)
    }

    pub fn ended_run(self, run: RunId) -> Option<Run> {
        self.get(RUNS, &schema::run_key(run))
    }

    /// Returns the raw row of a run's payload, output or other blob. The row ends with the JSON text.
    pub fn run_blob(self, run: RunId, kind: RunBlob) -> Option<&'a [u8]> {
        self.bytes(RUNS, &schema::run_blob_key(run, kind))
    }

    pub fn has_run_blob(self, run: RunId, kind: RunBlob, json: &Json) -> bool {
        self.run_blob(run, kind).is_some_and(|row| row.ends_with(json.as_str().as_bytes()))
    }
}
