//! Definitions as files: the commands `apply`, `diff`, `validate`, `export` and `schema`.
//!
//! `sources` reads the files, `definitions` parses them, `current` reads the cluster, and `plan` compares the two. Only
//! `execute` changes the cluster, and only with a plan that has no fault.

pub mod changes;
mod current;
mod diff;
mod execute;
mod export;
mod plan;
pub mod references;
mod rehearsal;
mod schema;
mod sources;
mod validate;
mod watch;
mod writes;

use campanile_client::Client;
use clap::Args;

use super::connection::Connection;
use super::definition::older_level;
use super::failure::Failure;
use super::output::Output;
use campanile_definitions::Definitions;
use campanile_definitions::files::File;
pub use diff::Diff;
pub use export::Export;
use plan::{Plan, Purpose, SetOptions};
pub use plan::{delete_or_pause, waiting_runs_warning};
pub use schema::print_schema;
use sources::Sources;
pub use validate::Validate;

#[derive(Debug, Args)]
pub struct Apply {
    #[command(flatten)]
    sources: Sources,

    #[command(flatten)]
    options: SetOptions,

    /// Keep running, and apply the files whenever they change
    #[arg(long)]
    watch: bool,
}

/// Applies the definitions in `text`, as if a file with this name had them. Prints nothing.
pub async fn apply_text(client: &Client, name: &str, text: &str) -> Result<(), Failure> {
    let file = File { path: name.into(), content: Ok(text.into()) };
    apply_definitions(client, Definitions::parse(&[file])).await
}

/// Parses files with the defaults of the cluster's level. Faults are reported even if no node answers.
async fn parse_for(client: &Client, files: &[File]) -> Result<Definitions, Failure> {
    let definitions = Definitions::parse(files);
    let level = if definitions.faults.is_empty() { older_level(client).await? } else { None };
    Ok(level.map_or(definitions, |level| Definitions::parse_at(files, level)))
}

/// Applies definitions, and prints nothing.
pub async fn apply_definitions(client: &Client, definitions: Definitions) -> Result<(), Failure> {
    let options = SetOptions::default();
    let plan = Plan::make(client, definitions, &options, Purpose::Apply).await?;
    execute::execute(client, &plan, &options, &mut execute::Report::default()).await
}

impl Apply {
    pub fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        if self.watch && self.sources.has_stdin() {
            return Err(Failure::usage("--watch needs files or directories, not standard input"));
        }
        connection.block_on(async |client| {
            if self.watch {
                return watch::run(client, &self.sources, &self.options, output).await;
            }
            let definitions = parse_for(client, &self.sources.read()).await?;
            let plan = Plan::make(client, definitions, &self.options, Purpose::Apply).await?;
            execute::apply(client, plan, &self.options, output, false).await
        })
    }
}
