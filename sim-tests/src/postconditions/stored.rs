//! The rows that the simulator is told of as the disk has them, and what they say. One that cannot be read is not there.

use std::collections::BTreeMap;

use campanile_model::codec::{self, Versioned};
use campanile_model::{Json, Namespace, Partition, Queue, Run, RunId};
use campanile_store::Left;
use campanile_store::engine::Family;
use campanile_store::keys::{self, Beside, NAMES, NAMESPACES, RUNS};

/// The only one there is.
pub const PARTITION: Partition = Partition::FIRST;

/// Rows by their keys. Among changes, one without a value was taken away.
type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

#[derive(Default)]
pub struct Stored(BTreeMap<Family, Rows>);

impl Stored {
    pub fn write(&mut self, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.0.entry(family).or_default().insert(key, value);
    }

    /// Leaves out what was so before.
    pub fn keep_changes_of(&mut self, before: &Self) {
        for (family, rows) in &mut self.0 {
            rows.retain(|key, value| before.row(*family, key).flatten() != value.as_deref());
        }
    }

    pub fn take_in(&mut self, changes: Self) {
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

    /// The keys that begin so, in their order, and whether each has a value.
    pub fn under<'s>(&'s self, family: Family, prefix: &[u8]) -> impl Iterator<Item = (&'s [u8], bool)> + use<'s> {
        let prefix = prefix.to_vec();
        let rows = self.0.get(&family).filter(|rows| !rows.is_empty()).map(|rows| rows.range(prefix.clone()..));
        let rows = rows.into_iter().flatten().take_while(move |(key, _)| key.starts_with(&prefix));
        rows.map(|(key, value)| (key.as_slice(), value.is_some()))
    }

    /// Those of them that were taken away.
    pub fn removed(&self, family: Family, prefix: &[u8]) -> Vec<&[u8]> {
        self.under(family, prefix).filter(|(_, is_there)| !is_there).map(|(key, _)| key).collect()
    }
}

/// What the keys of all rows of a kind begin with.
pub fn all_of(kind: Beside) -> [u8; 2] {
    keys::beside(PARTITION, kind)
}

/// The key of a row of a kind; without a name, what all of the namespace begin with. Tokens and roles have no namespace.
pub fn key_of(kind: Beside, namespace: &str, name: &str) -> Vec<u8> {
    keys::beside_named(PARTITION, kind, namespace, name)
}

/// Rows, perhaps with changes on top of them.
#[derive(Clone, Copy)]
pub struct State<'a> {
    rows: &'a Stored,
    changes: Option<&'a Stored>,
}

impl<'a> State<'a> {
    pub fn of(rows: &'a Stored, changes: Option<&'a Stored>) -> Self {
        Self { rows, changes }
    }

    pub fn bytes(self, family: Family, key: &[u8]) -> Option<&'a [u8]> {
        self.changes.and_then(|changes| changes.row(family, key)).or_else(|| self.rows.row(family, key)).flatten()
    }

    pub fn get<T: Versioned>(self, family: Family, key: &[u8]) -> Option<T> {
        codec::decode(self.bytes(family, key)?).ok()
    }

    /// The keys that begin so, in their order.
    pub fn keys(self, family: Family, prefix: &[u8]) -> Vec<&'a [u8]> {
        let both = [Some(self.rows), self.changes].into_iter().flatten().flat_map(|rows| rows.under(family, prefix));
        let latest: BTreeMap<&[u8], bool> = both.fold(BTreeMap::new(), |mut latest, (key, is_there)| {
            latest.insert(key, is_there);
            latest
        });
        latest.into_iter().filter(|(_, is_there)| *is_there).map(|(key, _)| key).collect()
    }

    /// The same with their rows.
    pub fn rows<T: Versioned>(self, family: Family, prefix: &[u8]) -> Vec<(&'a [u8], T)> {
        self.keys(family, prefix).into_iter().filter_map(|key| Some((key, self.get(family, key)?))).collect()
    }

    /// A row of a kind that lies beside the names.
    pub fn beside<T: Versioned>(self, kind: Beside, namespace: &str, name: &str) -> Option<T> {
        self.get(NAMES, &key_of(kind, namespace, name))
    }

    /// How many of those a namespace has.
    pub fn count(self, kind: Beside, namespace: &str) -> usize {
        self.keys(NAMES, &key_of(kind, namespace, "")).len()
    }

    pub fn namespace(self, name: &str) -> Option<Namespace> {
        self.get(NAMESPACES, &keys::namespace(PARTITION, name))
    }

    pub fn is_open(self, namespace: &str) -> bool {
        self.namespace(namespace).is_some_and(|row| !row.closing)
    }

    pub fn queue(self, namespace: &str, name: &str) -> Option<Queue> {
        self.beside(Beside::Queue, namespace, name)
    }

    pub fn ended(self, run: RunId) -> Option<Run> {
        self.get(RUNS, &keys::run(run))
    }

    /// What a run has left, as its row has it: that ends with the text.
    pub fn left(self, run: RunId, what: Left) -> Option<&'a [u8]> {
        self.bytes(RUNS, &keys::left(run, what))
    }

    pub fn has_left(self, run: RunId, what: Left, json: &Json) -> bool {
        self.left(run, what).is_some_and(|row| row.ends_with(json.as_str().as_bytes()))
    }
}
