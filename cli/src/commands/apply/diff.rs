//! The `diff` command: shows what `apply` would change. It never prints a secret.

use std::io::{self, Write};

use campanile_client::{Client, NamedTask};
use campanile_model::{Millis, QueueSettings};
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use super::super::connection::Connection;
use super::super::failure::Failure;
use super::super::output::Output;
use super::changes::{FieldChange, compare, signed_line};
use super::export::task_document;
use super::plan::{Action, Plan, Purpose, SetOptions, Step, is_same, without_titles};
use super::rehearsal::Rehearsal;
use super::sources::Sources;
use campanile_definitions::Kind;
use campanile_definitions::checks::has_secrets;

const MAX_REHEARSAL: Millis = Millis::from_days(3660);

#[derive(Debug, Args)]
pub struct Diff {
    #[command(flatten)]
    sources: Sources,

    #[command(flatten)]
    options: SetOptions,

    /// Also list the occurrences that are gained, lost and moved within this time, such as 400d
    #[arg(long, value_name = "DURATION", value_parser = rehearsal_span)]
    rehearse: Option<Millis>,

    /// How many occurrences to list for each task under each heading [default: 2000 shared among the tasks, at least 3]
    #[arg(long, value_name = "N", requires = "rehearse")]
    show: Option<usize>,
}

fn rehearsal_span(text: &str) -> Result<Millis, String> {
    let span = text.parse::<Millis>().map_err(|error| error.to_string())?;
    if span == Millis(0) || span > MAX_REHEARSAL {
        return Err(format!("give a duration above zero, up to {MAX_REHEARSAL}"));
    }
    Ok(span)
}

#[derive(Serialize)]
struct Report<'a> {
    changes: Vec<Entry<'a>>,
    unchanged: usize,
    warnings: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    rehearsal: Option<Rehearsal>,
}

#[derive(Serialize)]
struct Entry<'a> {
    #[serde(flatten)]
    step: &'a Step,
    fields: Vec<FieldChange>,
    /// What changes, if `fields` cannot show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'static str>,
}

impl Diff {
    /// Exits as diff(1) does: with 0 if nothing would change, 1 if something would, and 2 after any error.
    pub fn run(self, connection: &Connection, output: &mut Output) -> ! {
        let mut differs = false;
        let result = connection.block_on(async |client| {
            differs = self.print(client, output).await?;
            Ok(())
        });
        if let Err(failure) = result {
            failure.report(output.is_json());
            std::process::exit(2);
        }
        std::process::exit(differs.into())
    }

    async fn print(&self, client: &Client, output: &mut Output) -> Result<bool, Failure> {
        let purpose = if self.rehearse.is_some() { Purpose::Rehearse } else { Purpose::Diff };
        let definitions = super::parse_for(client, &self.sources.read()).await?;
        let plan = Plan::make(client, definitions, &self.options, purpose).await?;
        let rehearsal = self.rehearse.map(|span| Rehearsal::of(&plan, client.namespace(), span, self.show));
        let changes = plan.steps.iter().map(|step| entry(&plan, step, self.options.set.as_ref())).collect();
        let report = Report { changes, unchanged: plan.unchanged, warnings: &plan.warnings, rehearsal };
        let text = if output.is_json() {
            serde_json::to_string_pretty(&report).map_err(|error| Failure::failed(error.to_string()))? + "\n"
        } else {
            report.text()
        };
        // `Output` would exit with 0 if the reader stops early.
        let written = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
        if let Some(error) = written.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            return Err(Failure::unreadable("standard output", &error));
        }
        output.notes(&plan.definitions.notes);
        plan.warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        Ok(!plan.steps.is_empty())
    }
}

fn entry<'a>(plan: &Plan, step: &'a Step, set: Option<&String>) -> Entry<'a> {
    let Plan { definitions, current, .. } = plan;
    let name = &step.name;
    let mut note = "the order of fields or the notation of a value changes";
    let (old, new) = match step.kind {
        _ if step.action == Action::Delete => return Entry { step, fields: Vec::new(), note: None },
        Kind::Broker | Kind::Source | Kind::Hook | Kind::Alert => {
            let key = (step.kind, name.clone());
            (current.resources.get(&key).map(to_value), to_value(&definitions.resources[&key].value))
        }
        Kind::Calendar => {
            (current.calendars.get(name).map(to_value), to_value(&without_titles(&definitions.calendars[name].value)))
        }
        Kind::Queue => {
            let old = current.queues.get(name);
            let old_set = old.and_then(|old| old.set.as_ref());
            let new = queue_value(definitions.queues[name].value.settings, set.or(old_set));
            (old.map(|old| queue_value(old.settings(), old_set)), new)
        }
        Kind::Task => {
            let mut task = NamedTask { name: None, ..definitions.tasks[name].value.clone() };
            let has_secrets = has_secrets(&mut task.spec);
            campanile_server::hide_secrets(&mut task.spec);
            if has_secrets && current.tasks.get(name).is_some_and(|old| is_same(&old.spec, &task.spec)) {
                note = "a secret changes; its value is not shown";
            }
            match current.tasks.get(name) {
                Some(old) => (Some(to_value(&old.spec)), to_value(&task.spec)),
                None => (None, to_value(&task_document(&task).ok())),
            }
        }
    };
    let fields = compare(&old.unwrap_or_else(|| json!({})), &new);
    let note = (fields.is_empty() && step.action == Action::Update).then_some(note);
    Entry { step, fields, note }
}

fn to_value<T: Serialize>(value: &T) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

fn queue_value(settings: QueueSettings, set: Option<&String>) -> Value {
    let mut value = to_value(&settings);
    if let Some(set) = set {
        value["set"] = set.as_str().into();
    }
    value
}

impl Report<'_> {
    fn text(&self) -> String {
        const INDENT: &str = "    ";
        let mut text = String::new();
        for Entry { step, fields, note } in &self.changes {
            let sign = match step.action {
                Action::Create => '+',
                Action::Update => '~',
                Action::Delete => '-',
            };
            text += &signed_line("", sign, &format!("{} {}", step.kind, step.name));
            text.extend(fields.iter().map(|field| field.line(INDENT)));
            text.extend(note.map(|note| signed_line(INDENT, '~', note)));
        }
        let count = |action| self.changes.iter().filter(|entry| entry.step.action == action).count();
        let [created, updated, deleted] = [Action::Create, Action::Update, Action::Delete].map(count);
        text +=
            &format!("{created} to create, {updated} to update, {deleted} to delete, {} unchanged\n", self.unchanged);
        text.extend(self.rehearsal.as_ref().map(Rehearsal::text));
        text
    }
}
