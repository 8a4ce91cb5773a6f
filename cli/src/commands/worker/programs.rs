//! The program file of an agent, which maps the names of tasks and of workflow steps to programs.

pub mod checks;
pub mod cron_environment;
pub mod resolve;

use std::collections::{BTreeMap, BTreeSet};

use campanile_definitions::documents::{self, Content, Document};
use campanile_definitions::files::File;
use campanile_model::json::{self, Text};
use campanile_model::{Code, ExecTarget, Target, TaskSpec, Timestamp, secrets};
use campanile_server::humanize;
use serde::{Deserialize, Deserializer, Serialize};

use super::super::failure::Failure;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ProgramFile {
    /// By the name of the task.
    pub programs: BTreeMap<String, Entry>,
    /// By `WORKFLOW/STEP`, as are `undos`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub steps: BTreeMap<String, Entry>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub undos: BTreeMap<String, Entry>,
}

/// A program as the file has it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Entry {
    #[serde(flatten)]
    pub exec: ExecTarget,
    /// The agent's variables that the program gets. `None` stands for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherit: Option<Vec<String>>,
    /// Processes that the program leaves behind are not killed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_processes: bool,
}

/// A top-level key of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Section {
    Programs,
    Steps,
    Undos,
}

impl Section {
    fn of(key: &str) -> Option<Self> {
        match key {
            "programs" => Some(Self::Programs),
            "steps" => Some(Self::Steps),
            "undos" => Some(Self::Undos),
            _ => None,
        }
    }
}

/// A program with its place in the file.
struct Listed {
    section: Section,
    name: String,
    entry: Entry,
    document: Document,
}

pub fn read_file(file: &str) -> Result<ProgramFile, Failure> {
    let mut all = ProgramFile::default();
    for Listed { section, name, entry, .. } in list(&documents::read(file)?)? {
        let entries = match section {
            Section::Programs => &mut all.programs,
            Section::Steps => &mut all.steps,
            Section::Undos => &mut all.undos,
        };
        entries.insert(name, entry);
    }
    Ok(all)
}

/// Tells a program file from a file of definitions.
pub fn is_program_file(file: &File) -> bool {
    let Ok(text) = file.text() else { return false };
    // Most files of definitions need not be parsed twice.
    if !["programs", "steps", "undos"].into_iter().any(|key| text.contains(key)) {
        return false;
    }
    let (documents, _) = documents::parse_all(&file.path.to_string_lossy(), text, Content::Any);
    let fields = documents.first().and_then(|document| document.json().fields()).unwrap_or_default();
    let is_definition = ["name", "kind", "target"].into_iter().any(|key| fields.contains_key(key));
    !is_definition && fields.keys().any(|key| Section::of(key).is_some())
}

/// Returns the programs of a file, which must have at least one.
fn parse(file: &File) -> Result<Vec<Listed>, Failure> {
    let name = file.path.to_string_lossy();
    let bytes = file.content.as_ref().map_err(|why| Failure::unreadable(&name, &std::io::Error::other(why.clone())))?;
    let (documents, errors) = documents::parse_all(&name, documents::decode(&name, bytes)?, Content::Any);
    if let Some(error) = errors.into_iter().next() {
        return Err(error.into());
    }
    let listed = list(&documents)?;
    if listed.is_empty() {
        return Err(Failure::rejected(Code::InvalidField, format!("{name}: there are no programs")));
    }
    Ok(listed)
}

fn list(documents: &[Document]) -> Result<Vec<Listed>, Failure> {
    let expected = "the file's keys are `programs`, `steps` and `undos`, each of which maps names to programs";
    let mut listed = Vec::new();
    let mut seen = BTreeSet::new();
    for whole in documents {
        for (key, value) in whole.json().entries().ok_or_else(|| invalid(whole, "", expected))? {
            let (Some(section), Some(entries)) = (Section::of(&key), value.entries()) else {
                return Err(invalid(whole, &key, expected));
            };
            for (name, value) in entries {
                let document = whole.part(value);
                let fail = |field: &str, why: &str| invalid(&document, field, &format!("{name}: {why}"));
                let entry = read_entry(value).map_err(|(field, why)| fail(&field, &why))?;
                if section != Section::Programs && !name.trim_matches('/').contains('/') {
                    return Err(fail("", "name a step as WORKFLOW/STEP"));
                }
                if !seen.insert((section, name.clone())) {
                    return Err(invalid(&document, "", &format!("{name} has two programs")));
                }
                listed.push(Listed { section, name, entry, document });
            }
        }
    }
    Ok(listed)
}

fn invalid(document: &Document, field: &str, why: &str) -> Failure {
    Failure::rejected(Code::InvalidField, format!("{}: {why}", document.position(field)))
}

/// The field that an error is about, and its message.
type FieldError = (String, String);

fn read<'de, T: Deserialize<'de>>(value: impl Deserializer<'de>) -> Result<T, FieldError> {
    serde_path_to_error::deserialize(value)
        .map_err(|error| (error.path().to_string(), humanize(&error.into_inner().to_string())))
}

/// Reads a program: a list of arguments, or the fields of an `exec` target and those that only an agent has.
fn read_entry(value: Text<'_>) -> Result<Entry, FieldError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct AgentFields {
        inherit: Option<Vec<String>>,
        keep_processes: bool,
    }
    let fail = |field: &str, why: &str| Err((field.to_owned(), why.to_owned()));
    let (exec, own): (ExecTarget, AgentFields) = match (value.items(), value.fields()) {
        (Some(_), _) => (ExecTarget::new(read(value)?), AgentFields::default()),
        (_, Some(fields)) => {
            let (own, common): (BTreeMap<_, _>, BTreeMap<_, _>) =
                fields.into_iter().partition(|(name, _)| name == "inherit" || name == "keep_processes");
            // An empty `inherit:` looks like "none", and must not mean "all".
            if own.get("inherit").is_some_and(|names| names.items().is_none()) {
                return fail("inherit", "`inherit` is a list of names, such as [PATH, LANG], or [] for none");
            }
            (read(json::object(common))?, read(json::object(own))?)
        }
        _ => return fail("", "write a list such as [./report.sh, --all], or {argv: ['a | b'], shell: true}"),
    };
    if own.inherit.iter().flatten().any(|name| name.is_empty() || name.contains(['=', '*', '$', ' '])) {
        return fail("inherit", "`inherit` takes the whole names of variables; set values in `env`");
    }
    if exec.templates || !exec.labels.is_empty() {
        return fail("", "an agent's program cannot have `templates` or `labels`");
    }
    if exec.env.values().any(|value| secrets::parts(value).iter().any(|(_, secret)| secret.is_some())) {
        return fail("env", "an agent cannot read the cluster's secrets; set the variable in its environment");
    }
    // Unlike a task's, these paths may be relative.
    let mut absolute = ExecTarget { cwd: None, ..exec.clone() };
    absolute.argv.iter_mut().take(1).filter(|program| !program.is_empty()).for_each(|program| *program = "/a".into());
    let spec = TaskSpec::new(Vec::new(), Target::Exec(absolute));
    let now = Timestamp::from_jiff(jiff::Timestamp::now());
    match campanile_server::check_definition("task", &spec, now) {
        Ok(()) => Ok(Entry { exec, inherit: own.inherit, keep_processes: own.keep_processes }),
        Err(why) => fail(why.field.unwrap_or_default().trim_start_matches("target.exec."), &why.message),
    }
}
