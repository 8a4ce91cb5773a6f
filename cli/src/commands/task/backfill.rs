//! The `task backfill` command: previews, starts, follows, lists and cancels runs of a task's past occurrences.

use std::collections::BTreeMap;
use std::time::Duration;

use campanile_client::{Client, RunQuery};
use campanile_model::api::{BackfillPreview, BackfillRequest, BackfillState, BackfillView, Page};
use campanile_model::{Code, Rate, RunState, limits};
use clap::Args;

use super::super::failure::Failure;
use super::super::output::{Output, json_name, or_dash, table};
use super::super::terminal::Progress;
use super::super::times::{Clock, When};
use super::super::words::plural;
use super::random_key;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct Backfill {
    /// Task name or id
    name: String,
    /// Start of the range, included: a date in the task's zone, a duration before now, or an instant
    #[arg(long, value_name = "TIME", required_unless_present_any = ["cancel", "list", "wait"])]
    from: Option<When>,
    /// End of the range, included; a date means that whole day [default: now]
    #[arg(long, value_name = "TIME", requires = "from")]
    to: Option<When>,
    /// Also run the times that have already fired
    #[arg(long, requires = "from")]
    again: bool,
    /// Run only the times that have fired and not succeeded
    #[arg(long, requires = "from", conflicts_with = "again")]
    failed: bool,
    /// How fast runs start, such as 100/s or 5/m [default: 10/s]
    #[arg(long, value_name = "RATE", requires = "from")]
    rate: Option<Rate>,
    /// List the times that would run, and start nothing
    #[arg(long, visible_alias = "dry-run", requires = "from", conflicts_with = "wait")]
    preview: bool,
    /// Wait until all runs have ended, and fail unless all succeeded; without --from, wait for the latest backfill
    #[arg(long)]
    wait: bool,
    /// Stop the running backfill; runs that have started continue
    #[arg(long, conflicts_with_all = ["from", "to", "again", "rate", "preview", "wait", "list"])]
    cancel: bool,
    /// List the task's backfills, newest first
    #[arg(long, conflicts_with_all = ["from", "to", "again", "rate", "preview", "wait"])]
    list: bool,
}

impl Backfill {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let name = self.name.as_str();
        let clock = Clock::of(&client.get_task(name).await?.spec);
        if self.list {
            let page = Page { items: client.list_backfills(name).await?, next_page_token: None };
            return output.print(&page, |page| describe_all(&page.items, &clock));
        }
        let backfill = match self.from {
            Some(from) => {
                let mut request =
                    BackfillRequest::new(clock.past(from), self.to.map(|to| clock.past(clock.end_of(to))));
                request.again = self.again;
                request.failed = self.failed;
                request.rate = self.rate;
                if self.preview {
                    let preview = client.preview_backfill(name, &request).await?;
                    output.warnings(&preview.warnings);
                    return output.print(&preview, |preview| describe_preview(preview, &clock));
                }
                client.start_backfill(name, &request, Some(&random_key())).await?
            }
            None => {
                let latest = client.list_backfills(name).await?.into_iter().next();
                match latest.filter(|latest| self.wait || latest.state == BackfillState::Running) {
                    Some(latest) if self.cancel => client.cancel_backfill(name, latest.id).await?,
                    Some(latest) => latest,
                    None => {
                        let detail = format!("task {name:?} has no running backfill");
                        return Err(Failure::rejected(Code::BackfillNotFound, detail));
                    }
                }
            }
        };
        output.warnings(&backfill.warnings);
        let left_failed = backfill.warnings.iter().find(|warning| warning.code == "failed_left_out").cloned();
        if !self.wait {
            return output.print(&backfill, |backfill| describe(backfill, &clock));
        }
        output.note(&format!("waiting for backfill {}; it continues if you press Ctrl-C", backfill.id));
        let (backfill, results) = wait(client, name, backfill).await?;
        let mut counts: Vec<_> = results.iter().map(|(state, count)| format!("{count} {state}")).collect();
        let removed = backfill.started.saturating_sub(results.values().sum());
        if removed > 0 {
            counts.push(format!("{removed} with an unknown result, because the task's retention has removed them"));
        }
        output.print(&backfill, |backfill| format!("{}\n{}", describe(backfill, &clock), counts.join(", ")))?;
        output.flush()?;
        if backfill.state == BackfillState::Cancelled {
            return Err(Failure::failed(format!("backfill {} was cancelled", backfill.id)));
        }
        if results.keys().any(|state| *state != RunState::Succeeded.as_str()) {
            let failure = Failure::failed(format!("not every run succeeded: {}", counts.join(", ")));
            return Err(failure.with_hint(format!("`campanile task runs {name}` lists the runs")));
        }
        left_failed.map_or(Ok(()), |warning| Err(Failure::failed(warning.message)))
    }
}

/// How many runs ended in each state.
type Results = BTreeMap<&'static str, u32>;

/// Waits until a backfill starts no more runs and those that it started have ended.
async fn wait(client: &Client, name: &str, mut backfill: BackfillView) -> Result<(BackfillView, Results), Failure> {
    let mut progress = Progress::default();
    loop {
        progress.show((backfill.started + backfill.deduplicated) as usize, backfill.total as usize, "runs started");
        if backfill.state != BackfillState::Running
            && let Some(results) = results(client, name, &backfill).await?
        {
            return Ok((backfill, results));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let current = client.list_backfills(name).await?.into_iter().find(|other| other.id == backfill.id);
        backfill =
            current.ok_or_else(|| Failure::rejected(Code::BackfillNotFound, "the backfill is no longer kept"))?;
    }
}

/// Counts the results of a backfill's runs that retention still keeps. Returns `None` while one of them is live.
async fn results(client: &Client, name: &str, backfill: &BackfillView) -> Result<Option<Results>, Failure> {
    let mut query = RunQuery { limit: Some(limits::PAGE_ITEMS), ..RunQuery::default() };
    let mut results = Results::new();
    loop {
        let page = client.list_runs(name, &query).await?;
        for run in page.items.iter().filter(|run| run.backfill) {
            if run.fired_at < backfill.created_at || Some(run.fired_at) > backfill.ended_at {
                continue;
            }
            if !run.state.is_finished() {
                return Ok(None);
            }
            *results.entry(run.state.as_str()).or_default() += 1;
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(Some(results));
        }
    }
}

fn describe(backfill: &BackfillView, clock: &Clock) -> String {
    let BackfillView { id, started, rate, deduplicated, left_out, .. } = backfill;
    let from = clock.local(backfill.from);
    let to = clock.local(backfill.to);
    let state = json_name(backfill.state);
    let total = plural(backfill.total.into(), "run");
    let mut text = format!("backfill {id} from {from} to {to}: {state}, {started} of {total} started, at {rate}");
    if *deduplicated > 0 {
        text += &format!("\n{deduplicated} deduplicated by the task's dedup key");
    }
    if *left_out > 0 {
        text += &format!("\n{left_out} left out, because they have fired or may have; --again includes them");
    }
    text
}

fn describe_preview(preview: &BackfillPreview, clock: &Clock) -> String {
    let mut text = String::new();
    if !preview.items.is_empty() {
        let rows = preview.items.iter().map(|at| vec![clock.local(*at), clock.relative(*at)]);
        text = table(&["SCHEDULED", "WHEN"], rows) + "\n";
    }
    text += &format!("would start {}", plural(preview.items.len() as u64, "run"));
    if preview.already_fired > 0 {
        text +=
            &format!("\n{} left out, because they have already fired; --again includes them", preview.already_fired);
    }
    if preview.unknown > 0 {
        let why = "they may have fired: that part of the ledger is compacted";
        text += &format!("\n{} left out, because {why}; --again includes them", preview.unknown);
    }
    text
}

fn describe_all(backfills: &[BackfillView], clock: &Clock) -> String {
    let rows = backfills.iter().map(|backfill| {
        vec![
            backfill.id.to_string(),
            json_name(backfill.state),
            clock.local(backfill.from),
            clock.local(backfill.to),
            format!("{}/{}", backfill.started, backfill.total),
            backfill.left_out.to_string(),
            backfill.rate.to_string(),
            clock.relative(backfill.created_at),
            or_dash(backfill.by.as_ref()),
            or_dash(backfill.reason.as_ref()),
        ]
    });
    table(&["BACKFILL", "STATE", "FROM", "TO", "STARTED", "LEFT OUT", "RATE", "CREATED", "BY", "REASON"], rows)
}
