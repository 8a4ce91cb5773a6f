//! Applies the files whenever their content changes. It polls by path, so renames and swapped links need no special
//! handling. No error ends it: the cluster keeps the last good state.

use std::time::Duration;

use campanile_client::Client;
use campanile_model::Code;
use tokio::time::Instant;

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::signals::stop_signal;
use super::execute;
use super::plan::{Action, Plan, Purpose, SetOptions};
use super::sources::Sources;
use campanile_definitions::files::File;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long the files must stay the same before a deletion. An editor may remove a file briefly while it saves.
const PRUNE_DELAY: Duration = Duration::from_secs(1);

/// When to try the same files again, after an error of the cluster and after a fault.
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(1);
const RETRY_AFTER_FAULT: Duration = Duration::from_secs(10);

/// Runs until SIGINT or SIGTERM.
pub async fn run(client: &Client, sources: &Sources, options: &SetOptions, output: &mut Output) -> Result<(), Failure> {
    let stopped = stop_signal()?;
    output.note("watching for changes; press Ctrl-C to stop");
    tokio::select! {
        () = stopped => {}
        () = watch(client, sources, options, output) => {}
    }
    Ok(())
}

async fn watch(client: &Client, sources: &Sources, options: &SetOptions, output: &mut Output) {
    let mut files = sources.read();
    let mut included = Vec::<File>::new();
    let mut changed_at = Instant::now();
    let mut due = Some(changed_at);
    let mut last_error = String::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let latest = (sources.read(), included.iter().map(|file| File::read(&file.path)).collect::<Vec<_>>());
        if latest.0 != files || latest.1 != included {
            (files, included) = latest;
            changed_at = Instant::now();
            due = Some(changed_at);
            last_error.clear();
            continue;
        }
        if due.is_none_or(|due| Instant::now() < due) {
            continue;
        }
        let is_settled = changed_at.elapsed() >= PRUNE_DELAY;
        let planning = async {
            let mut definitions = super::parse_for(client, &files).await?;
            included = std::mem::take(&mut definitions.included);
            // Such a file is probably being written, and its definitions would be deleted.
            for file in definitions.empty_files.iter().filter(|_| options.prune) {
                definitions.faults.push(&format!("{file}: the file is empty; remove it to prune"));
            }
            Plan::make(client, definitions, options, Purpose::Apply).await
        };
        let result = match planning.await {
            Ok(plan) if !is_settled && plan.steps.iter().any(|step| step.action == Action::Delete) => {
                due = Some(changed_at + PRUNE_DELAY);
                continue;
            }
            Ok(plan) => execute::apply(client, plan, options, output, true).await,
            Err(failure) => Err(failure),
        };
        due = result.err().map(|failure| {
            if failure.detail() != last_error {
                failure.report(output.is_json());
                last_error = failure.detail().to_owned();
            }
            Instant::now() + if failure.has_code(Code::InvalidField) { RETRY_AFTER_FAULT } else { RETRY_AFTER_ERROR }
        });
    }
}
