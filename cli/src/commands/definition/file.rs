//! Reads task definitions from the documents of a file.

use campanile_client::{Client, NamedTask};
use campanile_model::api::READ_ONLY_FIELDS;
use campanile_model::json::Fields;
use campanile_model::{Code, Level, Rejection, TaskId, since};
use serde::de::DeserializeOwned;

use super::super::failure::{Failure, Locate};
use campanile_definitions::documents::{self, Document};

/// A task as a file defines it.
#[derive(Clone, Debug)]
pub struct FileTask {
    pub task: NamedTask,
    pub document: Document,
}

impl FileTask {
    /// Parses the task again, with the defaults of `level`.
    pub(super) fn use_level(&mut self, level: Level) -> Result<(), Failure> {
        self.task = parse_task(&self.document, level)?;
        Ok(())
    }

    /// Adds the position in the file to the cluster's error about `sent`, unless flags have changed the invalid field.
    pub fn locate(&self, sent: &NamedTask, error: impl Into<Failure>) -> Failure {
        let failure: Failure = error.into();
        let Some(field) = failure.field().and_then(|path| path.split(['.', '[']).next()) else { return failure };
        let value = |task: &NamedTask| serde_json::to_value(task).ok()?.get_mut(field).map(serde_json::Value::take);
        let is_from_file = *sent == self.task || value(sent) == value(&self.task);
        if is_from_file { self.document.locate(failure) } else { failure }
    }
}

/// Returns the cluster's level, if it has older defaults. A caller that may not see it gets the newest.
pub async fn older_level(client: &Client) -> Result<Option<Level>, Failure> {
    match client.cluster().await {
        Err(error) if error.code() == Some(Code::Forbidden.as_str()) => Ok(None),
        cluster => Ok(Some(cluster?.level).filter(|level| *level < since!(BufferedRunsStay))),
    }
}

/// Reads the tasks of a file. Each document is a definition, a list of them, or the output of `task list --json`. If
/// any are invalid, the error names all of them.
pub fn read_tasks(file: &str) -> Result<Vec<FileTask>, Failure> {
    let mut definitions = Vec::new();
    for document in documents::read(file)? {
        let page = document.json().fields().unwrap_or_default();
        let has_more = page.get("next_page_token").is_some_and(|token| token.read::<String>().is_ok());
        if page.contains_key("items") && has_more {
            let why = "holds only one page of a list: export all tasks with `campanile task list --all --json`";
            return Err(Failure::rejected(Code::InvalidField, format!("{file} {why}")));
        }
        let root = page.get("items").copied().unwrap_or(document.json());
        let items = root.items().unwrap_or_else(|| vec![document.json()]);
        definitions.extend(items.into_iter().map(|item| document.part(item)));
    }
    let count = definitions.len();
    let mut tasks = Vec::new();
    let mut errors = Vec::new();
    for (index, document) in definitions.into_iter().enumerate() {
        match parse_task(&document, Level::NEWEST) {
            Ok(task) => tasks.push(FileTask { task, document }),
            Err(rejection) if count == 1 => return Err(document.locate(rejection)),
            Err(rejection) => {
                let name = document.json().fields().and_then(|fields| fields.get("name")?.read::<String>().ok());
                let message = format!("items[{index}] {:?}: {}", name.unwrap_or_default(), rejection.message);
                errors.push(format!("\n  {}", document.locate(Rejection { message, ..rejection }).summary()));
            }
        }
    }
    if errors.is_empty() {
        return Ok(tasks);
    }
    let why = format!("{file}: {} of {count} tasks are invalid, so none is used{}", errors.len(), errors.concat());
    Err(Failure::rejected(Code::InvalidField, why))
}

/// Parses one definition. Ignores the read-only fields that `task get --json` adds.
fn parse_task(document: &Document, level: Level) -> Result<NamedTask, Rejection> {
    let Some(mut fields) = document.json().fields() else {
        return Err(Rejection::new(Code::InvalidField, "a task definition must be an object with a `target`"));
    };
    // A task without a name is shown under its id.
    let name = optional::<String>(&fields, "name")?.filter(|name| name.parse::<TaskId>().is_err());
    let state = optional(&fields, "state")?;
    let decided_until = optional(&fields, "decided_until")?;
    fields.retain(|field, _| !READ_ONLY_FIELDS.contains(&field.as_str()));
    Ok(NamedTask { name, state, decided_until, spec: campanile_server::parse_definition(fields, level)? })
}

fn optional<T: DeserializeOwned>(fields: &Fields<'_>, name: &str) -> Result<Option<T>, Rejection> {
    let value = fields.get(name).map_or(Ok(None), |value| value.read());
    value.map_err(|error| Rejection::new(Code::InvalidField, error.to_string()).with_field(name))
}
