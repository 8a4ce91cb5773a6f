//! Reads all rows of a state in pages, and loads such pages into an empty disk. Backups and the digest are made of
//! these pages, so their content and their order must not change.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bincode::{Decode, Encode};
use campanile_model::codec::{self, Versioned};
use campanile_model::{Level, Secret, TaskSpec, split_sealed};

use crate::engine::{Batch, Disk, Family, KeyValue, Read};
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, AppliedPosition, FAMILIES};
use crate::snapshot::{Generation, Snapshots};

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

/// Consecutive rows of one family, without the applied position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DumpPage {
    pub family: String,
    pub rows: Vec<KeyValue>,
    /// The cursor of the next page: a family's number, and the last key that was read in it.
    pub next: Option<Vec<u8>>,
}

impl Versioned for DumpPage {
    const NAME: &'static str = "dump page";
}

impl DumpPage {
    /// Returns the names of the keys that seal the page's secrets. Passes over rows that this build cannot read.
    pub fn key_names(&self) -> BTreeSet<String> {
        let mut sealed = Vec::new();
        for (key, value) in &self.rows {
            if self.family == schema::NAMES.name && schema::Subspace::of(key) == Some(schema::Subspace::Secret) {
                sealed.extend(codec::decode(value).map(|secret: Secret| secret.value));
            } else if self.family == schema::SPECS.name
                && let Ok(mut spec) = codec::decode::<TaskSpec>(value)
            {
                sealed.extend(spec.secrets_mut(Level::NEWEST).into_iter().map(|(_, text)| text.clone()));
            }
        }
        sealed.iter().filter_map(|text| split_sealed(text)).map(|(name, _)| name.to_owned()).collect()
    }
}

/// Reads the page at a cursor. The first page has the empty cursor. Returns `None` for a cursor that no page gave.
pub(crate) fn read_page(read: &dyn Read, cursor: &[u8]) -> StoreResult<Option<DumpPage>> {
    let (&number, after) = cursor.split_first().unwrap_or((&0, &[]));
    let Some(&family) = FAMILIES.get(usize::from(number)) else { return Ok(None) };
    let mut page = DumpPage { family: family.name.to_owned(), ..DumpPage::default() };
    let mut bytes = 0;
    let lower = if after.is_empty() { Bound::Unbounded } else { Bound::Excluded(after) };
    for row in read.scan(family, lower, Bound::Unbounded, false) {
        let (key, value) = row?;
        if family == schema::META && key.ends_with(schema::POSITION) {
            continue;
        }
        bytes += key.len() + value.len();
        page.next = (bytes >= PAGE_BYTES).then(|| [&[number], &key[..]].concat());
        page.rows.push((key, value));
        if page.next.is_some() {
            return Ok(Some(page));
        }
    }
    // An unused table of a newer level has no page, because nodes of an earlier release lack it.
    let is_used = |family: Family| read.scan(family, Bound::Unbounded, Bound::Unbounded, false).next().is_some();
    let mut later = (0..).zip(FAMILIES).skip(usize::from(number) + 1);
    page.next = later.find(|(_, family)| !family.is_lazy || is_used(*family)).map(|(number, _)| vec![number]);
    Ok(Some(page))
}

/// Writes rows as the state of an empty disk.
pub struct Loader(Arc<Generation>);

impl Loader {
    pub fn open(disk: Arc<dyn Disk>) -> StoreResult<Self> {
        Ok(Self(Snapshots::open(disk, &FAMILIES)?.1))
    }

    pub fn add(&self, DumpPage { family, rows, .. }: DumpPage) -> StoreResult<()> {
        let unknown = || StoreError::Corrupt(format!("this build has no table {family:?}; use a newer build"));
        let family = FAMILIES.into_iter().find(|known| known.name == family).ok_or_else(unknown)?;
        let mut batch = Batch::default();
        rows.into_iter().for_each(|(key, value)| batch.put(family, key, value));
        Ok(self.0.engine().write(batch)?)
    }

    /// Records the log index of the rows, makes them durable, and closes the state.
    pub fn finish(self, index: u64) -> StoreResult<()> {
        let position = codec::encode(&AppliedPosition { index, applied_meta: Vec::new() }, Level::FIRST);
        let mut batch = Batch::default();
        batch.put(schema::META, schema::meta_key(schema::POSITION), position);
        self.0.engine().write(batch)?;
        Ok(self.0.engine().flush()?)
    }
}
