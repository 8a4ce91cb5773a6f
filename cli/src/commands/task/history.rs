//! The commands that read a task's earlier versions: `task history` and `task diff`.

use campanile_client::Client;
use campanile_model::api::{Page, VersionInfo, VersionView};
use serde::Serialize;

use super::super::apply::changes;
use super::super::failure::Failure;
use super::super::output::{Output, or_dash, table};
use super::super::times::Clock;

pub async fn list(client: &Client, name: &str, output: &mut Output) -> Result<(), Failure> {
    let page = Page { items: client.list_versions(name).await?, next_page_token: None };
    let clock = Clock::of_task(client, name).await?;
    output.print(&page, |page| describe(&page.items, &clock))
}

/// Prints who wrote a version, and its definition.
pub async fn show(client: &Client, name: &str, version: u32, output: &mut Output) -> Result<(), Failure> {
    let version = client.get_version(name, version).await?;
    output.print(&version, |version| {
        let definition = serde_json::to_string_pretty(&version.spec).unwrap_or_default();
        format!("{}\n{definition}", describe(std::slice::from_ref(&version.info), &Clock::of(&version.spec)))
    })
}

#[derive(Serialize)]
struct Compared<'a> {
    same: bool,
    from: &'a VersionView,
    to: &'a VersionView,
}

/// Compares two versions. `to` defaults to the current version, and `from` to the one before `to`.
pub async fn diff(
    client: &Client,
    name: &str,
    from: Option<u32>,
    to: Option<u32>,
    output: &mut Output,
) -> Result<(), Failure> {
    let task = client.get_task(name).await?;
    let to = to.unwrap_or(task.version);
    let old = client.get_version(name, from.unwrap_or(to.saturating_sub(1).max(1))).await?;
    let new = client.get_version(name, to).await?;
    let both = Compared { same: old.spec == new.spec, from: &old, to: &new };
    output.print(&both, |_| describe(&[old.info.clone(), new.info.clone()], &Clock::of(&task.spec)) + "\n")?;
    output.flush()?;
    let definition = |version: &VersionView| {
        serde_json::to_value(&version.spec).map_err(|error| Failure::failed(format!("cannot compare: {error}")))
    };
    if !output.is_json() && !changes::print(&definition(&old)?, &definition(&new)?) {
        output.note("no differences; the values of secrets are hidden, and are not compared");
    }
    Ok(())
}

fn describe(versions: &[VersionInfo], clock: &Clock) -> String {
    let rows = versions.iter().map(|info| {
        vec![
            info.version.to_string(),
            clock.show(info.at),
            or_dash(info.by.as_ref()),
            match (info.rollback_of, &info.reason) {
                (Some(version), Some(reason)) => format!("rollback to version {version}: {reason}"),
                (Some(version), None) => format!("rollback to version {version}"),
                (None, reason) => or_dash(reason.as_ref()),
            },
        ]
    });
    table(&["VERSION", "WRITTEN", "BY", "REASON"], rows)
}
