//! The `backup` command: writes, lists and verifies backups.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_backup::{Location, Manifest, Owner};
use campanile_client::Client;
use campanile_model::api::Dump;
use campanile_model::{Millis, Timestamp, codec, limits};
use campanile_store::DumpPage;
use clap::Subcommand;
use serde::Serialize;

use super::connection::Connection;
use super::failure::Failure;
use super::output::{Output, or_dash, table};
use super::terminal::Progress;

#[derive(Debug, Subcommand)]
pub enum Backup {
    /// Write the whole state of a running cluster, at one log index
    Create {
        /// A directory on this machine, or s3://BUCKET/PREFIX; it may have earlier backups of the same cluster
        #[arg(value_name = "LOCATION")]
        location: String,
        /// Afterwards, delete all but this many of the backups that this command has written there
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::BACKUPS_KEPT_MAX)))]
        keep: Option<u32>,
        /// Afterwards, delete those that are older than this, unless --keep keeps them
        #[arg(long, value_name = "DURATION")]
        keep_for: Option<Millis>,
    },
    /// List the backups in a location; needs no cluster
    List {
        /// A directory, or s3://BUCKET/PREFIX
        #[arg(value_name = "LOCATION")]
        location: String,
    },
    /// Check every file of every backup in a location, and compute the digest of its state again; needs no cluster
    Verify {
        /// A directory or s3://BUCKET/PREFIX, or one backup in it
        #[arg(value_name = "LOCATION")]
        location: String,
    },
}

/// A backup as the commands print it.
#[derive(Serialize)]
struct Listed {
    id: String,
    path: String,
    /// `complete`, `verified`, `incomplete`, `damaged` or `unreadable`.
    state: &'static str,
    #[serde(flatten)]
    details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize)]
struct Details {
    cluster_id: String,
    created_at: Timestamp,
    index: u64,
    tasks: u64,
    bytes: u64,
    digest: String,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    keys: BTreeSet<String>,
}

impl Listed {
    /// `manifest` is `None` for an incomplete backup, and `state` applies if it is readable.
    fn new(location: &Location, id: &str, manifest: Option<Result<Manifest, String>>, state: &'static str) -> Self {
        let listed = Self { id: id.to_owned(), path: location.path_of(id), state, details: None, error: None };
        match manifest {
            None => Self { state: "incomplete", ..listed },
            Some(Err(error)) => Self { state: "damaged", error: Some(error), ..listed },
            Some(Ok(Manifest { id, cluster_id, created_at, index, tasks, bytes, digest, keys, .. })) => Self {
                id,
                details: Some(Details { cluster_id, created_at, index, tasks, bytes, digest, keys }),
                ..listed
            },
        }
    }
}

fn describe(backups: &[Listed]) -> String {
    let row = |backup: &Listed| {
        let column = |text: fn(&Details) -> String| or_dash(backup.details.as_ref().map(text));
        vec![
            backup.path.clone(),
            backup.state.to_owned(),
            column(|details| details.index.to_string()),
            column(|details| details.tasks.to_string()),
            column(|details| format!("{} KiB", details.bytes.div_ceil(1024))),
            column(|details| details.digest.clone()),
        ]
    };
    let mut text = table(&["BACKUP", "STATE", "INDEX", "TASKS", "SIZE", "DIGEST"], backups.iter().map(row));
    let keys: BTreeSet<_> =
        backups.iter().flat_map(|backup| &backup.details).flat_map(|details| &details.keys).collect();
    if !keys.is_empty() {
        text.push_str(&format!("\nThe secrets can be read only with the keys {:?}.\n", Vec::from_iter(keys)));
    }
    text
}

/// Returns a function that draws the progress of reading a backup.
pub fn show_bytes() -> impl FnMut(u64, u64) {
    let mut progress = Progress::default();
    move |done, total| progress.show(done.div_ceil(1024) as usize, total.div_ceil(1024) as usize, "KiB")
}

impl Backup {
    pub fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let (Self::Create { location, .. } | Self::List { location } | Self::Verify { location }) = &self;
        let location = Location::open(location).map_err(Failure::usage)?;
        match self {
            Self::Create { keep, keep_for, .. } => {
                connection.block_on(async |client| create(client, &location, keep, keep_for, output).await)
            }
            Self::List { .. } => list(&location, output),
            Self::Verify { .. } => verify(&location, output),
        }
    }
}

fn list(location: &Location, output: &mut Output) -> Result<(), Failure> {
    let listed = location.list().map_err(Failure::failed)?.into_iter().map(|backup| {
        match backup.is_complete().then(|| location.manifest(&backup)).transpose() {
            Ok(manifest) => Listed::new(location, &backup.id, manifest, "complete"),
            Err(error) => Listed { state: "unreadable", ..Listed::new(location, &backup.id, Some(Err(error)), "") },
        }
    });
    let listed: Vec<Listed> = listed.collect();
    output.print(listed.as_slice(), describe)?;
    output.flush()?;
    listed.iter().flat_map(|backup| &backup.error).for_each(|error| output.note(&format!("warning: {error}")));
    match listed.iter().filter(|backup| backup.state == "unreadable").count() {
        0 => Ok(()),
        count => Err(Failure::failed(format!("{count} of the backups cannot be read"))),
    }
}

async fn create(
    client: &Client,
    location: &Location,
    keep: Option<u32>,
    keep_for: Option<Millis>,
    output: &mut Output,
) -> Result<(), Failure> {
    let dump = client.open_dump().await?;
    let written = download(client, &dump, location).await;
    // The node closes an idle dump by itself.
    drop(client.close_dump(&dump.id).await);
    let manifest = written?;
    let listed = Listed::new(location, &manifest.id.clone(), Some(Ok(manifest)), "complete");
    output.print(&listed, |listed| describe(std::slice::from_ref(listed)))?;
    let keep = keep.or(keep_for.map(|_| 1));
    let pruned = keep.map_or(Ok(0), |keep| location.prune(&Owner::Manual, keep as usize, keep_for, dump.created_at));
    pruned
        .map(drop)
        .map_err(|error| Failure::failed(format!("the backup is complete, but older ones were not deleted: {error}")))
}

async fn download(client: &Client, dump: &Dump, location: &Location) -> Result<Manifest, Failure> {
    let failed = |error| Failure::failed(format!("no backup was written: {error}"));
    let mut writer = location.begin(dump, Owner::Manual).map_err(failed)?;
    let mut progress = Progress::default();
    let mut rows = 0;
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        let page = client.read_dump(&dump.id, &URL_SAFE_NO_PAD.encode(from)).await?;
        let page: DumpPage = codec::decode(&page).map_err(|error| failed(error.to_string()))?;
        writer.add(&page).map_err(failed)?;
        rows += page.rows.len();
        progress.show(
            rows,
            if page.next.is_some() { (dump.estimated_rows as usize).max(rows + 1) } else { rows },
            "rows",
        );
        cursor = page.next;
    }
    writer.finish().map_err(failed)
}

fn verify(location: &Location, output: &mut Output) -> Result<(), Failure> {
    let verified = location.list_existing().map_err(Failure::failed)?.into_iter().map(|backup| {
        let manifest = backup.is_complete().then(|| location.read(&backup, |_| Ok(()), &mut show_bytes()));
        Listed::new(location, &backup.id, manifest, "verified")
    });
    let verified: Vec<Listed> = verified.collect();
    output.print(verified.as_slice(), describe)?;
    let errors: Vec<String> = verified.into_iter().filter_map(|backup| backup.error).collect();
    if errors.is_empty() { Ok(()) } else { Err(Failure::failed(errors.join("; "))) }
}
