//! Writes and reads the parts of a backup. A part is an LZ4 frame of dump pages, each after its length in four bytes.

use std::io::{Read, Write};

use campanile_model::api::Dump;
use campanile_model::codec;
use campanile_store::{Digester, DumpPage};
use lz4_flex::frame::{FrameDecoder, FrameEncoder};

use crate::Result;
use crate::manifest::{self, Manifest, Owner, Part, sha256};
use crate::storage::{MAX_FILE_BYTES, Storage};

/// A part ends with the page that reaches this size, before compression.
const PART_BYTES: usize = 16 << 20;

fn part_name(position: usize) -> String {
    format!("part-{:06}.lz4", position + 1)
}

/// Writes one backup. If it is dropped before it has finished, it deletes its parts.
pub struct Writer<'a> {
    storage: &'a dyn Storage,
    manifest: Manifest,
    digester: Digester,
    pages: Vec<u8>,
    is_finished: bool,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(storage: &'a dyn Storage, id: String, dump: &Dump, owner: Owner) -> Self {
        let Dump { cluster_id, created_at, index, level, tasks, .. } = dump.clone();
        let format = manifest::FORMAT;
        let digest = String::new();
        let parts = Vec::new();
        let manifest = Manifest {
            format,
            id,
            cluster_id,
            created_at,
            index,
            level,
            tasks,
            digest,
            bytes: 0,
            parts,
            keys: [].into(),
            owner: Some(owner),
        };
        Self { storage, manifest, digester: Digester::default(), pages: Vec::new(), is_finished: false }
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.manifest.id)
    }

    pub fn add(&mut self, page: &DumpPage) -> Result<()> {
        if self.pages.len() >= PART_BYTES {
            self.write_part()?;
        }
        self.digester.add(page);
        self.manifest.keys.extend(page.key_names());
        let encoded = codec::encode(page, campanile_model::Level::NEWEST);
        self.pages.extend((encoded.len() as u32).to_be_bytes());
        self.pages.extend(encoded);
        Ok(())
    }

    fn write_part(&mut self) -> Result<()> {
        let mut encoder = FrameEncoder::new(Vec::new());
        encoder.write_all(&self.pages).map_err(|error| error.to_string())?;
        let content = encoder.finish().map_err(|error| error.to_string())?;
        self.storage.write(&self.path(&part_name(self.manifest.parts.len())), &content)?;
        self.manifest.parts.push(Part { bytes: content.len() as u64, sha256: sha256(&content) });
        self.manifest.bytes += content.len() as u64;
        self.pages.clear();
        Ok(())
    }

    pub fn finish(mut self) -> Result<Manifest> {
        self.write_part()?;
        self.manifest.digest = self.digester.finish().to_string();
        self.storage.write(&self.path(manifest::FILE), self.manifest.encode().as_bytes())?;
        self.is_finished = true;
        Ok(self.manifest.clone())
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        if !self.is_finished && !self.manifest.parts.is_empty() {
            // A write of the manifest that has failed may still have arrived. What stays here, retention removes.
            let mut names =
                [manifest::FILE.to_owned()].into_iter().chain((0..self.manifest.parts.len()).map(part_name));
            drop(names.try_for_each(|name| self.storage.delete(&self.path(&name))));
        }
    }
}

/// Passes on the pages of the backup in `folder`, and checks every part and the digest. `progress` gets the bytes read.
pub fn read_pages(
    storage: &dyn Storage,
    folder: &str,
    manifest: &Manifest,
    mut each: impl FnMut(DumpPage) -> Result<()>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<()> {
    let mut digester = Digester::default();
    let mut done = 0;
    for (position, Part { bytes, sha256: expected }) in manifest.parts.iter().enumerate() {
        let name = part_name(position);
        let content = storage.read(&format!("{folder}{name}"))?;
        let mut pages = Vec::new();
        let damaged = |why: String| format!("{name} is damaged: {why}");
        if content.len() as u64 != *bytes {
            return Err(format!("{name} is damaged or truncated: it has {} bytes instead of {bytes}", content.len()));
        }
        if sha256(&content) != *expected {
            return Err(damaged("it does not match its checksum".to_owned()));
        }
        FrameDecoder::new(&content[..])
            .take(MAX_FILE_BYTES)
            .read_to_end(&mut pages)
            .map_err(|error| damaged(error.to_string()))?;
        let mut rest = &pages[..];
        while !rest.is_empty() {
            let split = rest
                .split_first_chunk()
                .and_then(|(length, rest)| rest.split_at_checked(u32::from_be_bytes(*length) as usize));
            let (encoded, after) = split.ok_or_else(|| damaged("a page is incomplete".to_owned()))?;
            let page = codec::decode(encoded).map_err(|error| damaged(error.to_string()))?;
            digester.add(&page);
            each(page)?;
            rest = after;
        }
        done += bytes;
        progress(done, manifest.bytes);
    }
    match digester.finish().to_string() {
        digest if digest == manifest.digest => Ok(()),
        digest => Err(format!("its rows have the digest {digest}, but its manifest has {}", manifest.digest)),
    }
}
