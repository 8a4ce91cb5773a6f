//! Parses files as definitions of all kinds, and validates each on its own.

use std::collections::BTreeMap;

use std::path::Path;

use campanile_client::NamedTask;
use campanile_model::api::{CALENDAR_READ_ONLY_FIELDS, QUEUE_READ_ONLY_FIELDS, SOURCE_READ_ONLY_FIELDS};
use campanile_model::json::{Fields, Text, object};
use campanile_model::{
    BrokerKind, CalendarSpec, Code, Level, QueueSettings, Rejection, SET_LABEL, TaskSpec, Timestamp,
};

use serde::de::DeserializeOwned;

use crate::documents::{self, Content, Document};
use crate::files::File;
use crate::{Faults, Kind, Resource, Resources, ical};

/// The fields of a calendar that name iCalendar files, each with whether its days are taken out.
pub const ICAL_FIELDS: [(&str, bool); 2] = [("ical", false), ("except_ical", true)];

/// The most faults to report for one definition.
const MAX_FAULTS: usize = 20;

/// The most definitions of one file.
const MAX_DEFINITIONS: usize = 200_000;

/// A valid definition, and the document that it came from.
pub struct Defined<T> {
    pub value: T,
    pub document: Document,
}

pub struct Queue {
    pub settings: QueueSettings,
    /// Unless the file has `paused`, a paused queue stays paused.
    pub has_paused: bool,
}

/// The content of all files, by name.
#[derive(Default)]
pub struct Definitions {
    pub tasks: BTreeMap<String, Defined<NamedTask>>,
    pub queues: BTreeMap<String, Defined<Queue>>,
    pub calendars: BTreeMap<String, Defined<CalendarSpec>>,
    pub resources: Resources<Defined<Resource>>,
    /// The iCalendar files that were read.
    pub included: Vec<File>,
    pub faults: Faults,
    /// Remarks about what was left out on request.
    pub notes: Vec<String>,
    /// The files that have nothing but white space.
    pub empty_files: Vec<String>,
    /// A fault may be hiding a calendar that tasks name.
    pub may_lack_calendars: bool,
    /// Where each name first appears, whether its definition is valid or not.
    names: BTreeMap<(Kind, String), Document>,
    /// The number of definitions in the file that is being read.
    count: usize,
    /// A task without a name gets that of its file.
    takes_file_names: bool,
    /// The level of the cluster whose defaults the tasks get, unless it is the newest.
    level: Option<Level>,
}

pub fn now() -> Timestamp {
    Timestamp::from_jiff(jiff::Timestamp::now())
}

impl Definitions {
    pub fn parse(files: &[File]) -> Self {
        Self::default().with_files(files)
    }

    /// Like [`Self::parse`], with the defaults of a cluster at `level`.
    pub fn parse_at(files: &[File], level: Level) -> Self {
        Self { level: Some(level), ..Self::default() }.with_files(files)
    }

    /// Like [`Self::parse`], but a task without a name gets that of its file, and a `namespace` is ignored.
    pub fn parse_with_file_names(files: &[File]) -> Self {
        Self { takes_file_names: true, ..Self::default() }.with_files(files)
    }

    fn with_files(self, files: &[File]) -> Self {
        let mut all = self;
        for file in files {
            let name = file.path.to_string_lossy();
            let text = file.text();
            let is_empty = text.as_ref().is_ok_and(|text| text.trim_ascii().is_empty());
            let parsed = text.map(|text| documents::parse_all(&name, text, Content::Any));
            all.empty_files.extend(is_empty.then(|| name.to_string()));
            all.count = 0;
            let (documents, faults): (_, Vec<String>) = match parsed {
                Ok((documents, failures)) => (documents, failures.iter().map(|failure| failure.summary()).collect()),
                Err(fault) => (Vec::new(), vec![fault]),
            };
            all.may_lack_calendars |= !faults.is_empty();
            faults.iter().for_each(|fault| all.faults.push(fault));
            documents.iter().for_each(|document| all.add_all(document));
            if all.count > MAX_DEFINITIONS {
                all.faults.push(&format!("{name}: a file may have at most {MAX_DEFINITIONS} definitions; split it"));
            }
        }
        if all.names.is_empty() && all.faults.is_empty() {
            all.faults.push("no definitions were found; in a directory, only .yaml, .yml, .json and .toml files count");
        }
        all
    }

    /// Adds a definition, a list of them, or an object that has the list as `items`.
    fn add_all(&mut self, document: &Document) {
        if self.count > MAX_DEFINITIONS || self.faults.is_full() {
            self.may_lack_calendars = true;
            return;
        }
        if let Some(items) = document.json().items() {
            return items.into_iter().for_each(|item| self.add_all(&document.part(item)));
        }
        let Some(mut fields) = document.json().fields() else {
            let message = "a definition must be an object with a `name`";
            return self.faults.add(document, Rejection::new(Code::InvalidField, message));
        };
        // These hold YAML anchors, and the schema for an editor.
        fields.retain(|name, _| !name.starts_with("x-") && name != "$schema");
        let Some(items) = fields.remove("items") else {
            if !fields.is_empty() {
                self.add(document, fields);
            }
            return;
        };
        for (name, value) in fields.into_iter().take(MAX_FAULTS) {
            if name != "next_page_token" {
                self.faults.add_field(document, &name, "a document with `items` has no other fields");
            } else if value.as_str() != "null" {
                self.faults.add_field(document, &name, "this is only one page of a list; use `campanile export`");
            }
        }
        self.add_all(&document.part(items));
    }

    fn add(&mut self, document: &Document, mut fields: Fields<'_>) {
        self.count += 1;
        let kind = match self.take::<String>(document, &mut fields, "kind").as_deref() {
            None => Kind::Task,
            Some(text) if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.to_string() == text) => kind,
            // A broker that was read back from a cluster has its own kind.
            Some(text) if BrokerKind::ALL.iter().any(|kind| kind.as_str() == text) => Kind::Broker,
            Some(other) => {
                self.may_lack_calendars = true;
                let message =
                    format!("unknown kind {other:?}: expected task, queue, calendar, broker, source, hook or alert");
                return self.faults.add_field(document, "kind", message);
            }
        };
        let stem = Path::new(document.file_name()).file_stem().filter(|_| self.takes_file_names && kind == Kind::Task);
        if fields.get("name").is_none_or(|name| matches!(name.as_str(), "null" | "\"\"")) {
            if let Some(list) = ["task", "tasks"].into_iter().find(|list| fields.contains_key(*list)) {
                return self.faults.add_field(document, list, "list several definitions under `items`");
            }
            if stem.is_none() {
                self.faults.add_field(document, "name", format!("the {kind} has no `name`"));
            }
        }
        let name = self.take::<String>(document, &mut fields, "name").filter(|name| !name.is_empty());
        let name = name.or_else(|| Some(stem?.to_string_lossy().into_owned()));
        if let Some(name) = &name {
            self.claim_name(kind, name, document);
        }
        // Only a task that was read back from a cluster has an `id`.
        if fields.remove("namespace").is_some() && !fields.contains_key("id") && !self.takes_file_names {
            self.faults.add_field(document, "namespace", "a file cannot choose the namespace; use --namespace");
        }
        // A definition without a name is still checked, under a valid one.
        let checked_name = name.as_deref().unwrap_or("unnamed");
        match kind {
            Kind::Task => {
                let task = self.task(document, checked_name, fields);
                insert(&mut self.tasks, name.zip(task), document);
            }
            Kind::Queue => {
                let queue = self.queue(document, checked_name, fields);
                insert(&mut self.queues, name.zip(queue), document);
            }
            Kind::Calendar => {
                let calendar = self.calendar(document, checked_name, fields);
                self.may_lack_calendars |= calendar.is_none();
                insert(&mut self.calendars, name.zip(calendar), document);
            }
            Kind::Broker | Kind::Source | Kind::Hook | Kind::Alert => {
                let resource = self.resource(document, kind, checked_name, fields);
                insert(&mut self.resources, name.map(|name| (kind, name)).zip(resource), document);
            }
        }
    }

    /// Returns whether a file has a definition of this kind and name, valid or not.
    pub fn has_name(&self, key: &(Kind, String)) -> bool {
        self.names.contains_key(key)
    }

    fn claim_name(&mut self, kind: Kind, name: &str, document: &Document) {
        let key = (kind, name.to_owned());
        if let Some(first) = self.names.get(&key) {
            let message = format!("{kind} {name:?} is defined twice; it is also at {}", first.position("name"));
            return self.faults.add_field(document, "name", message);
        }
        self.names.insert(key, document.clone());
    }

    /// Removes and parses an optional field.
    fn take<T: DeserializeOwned>(&mut self, document: &Document, fields: &mut Fields<'_>, name: &str) -> Option<T> {
        fields.remove(name)?.read::<Option<T>>().unwrap_or_else(|error| {
            self.faults.add_field(document, name, campanile_server::humanize(&error.to_string()));
            None
        })
    }

    fn task(&mut self, document: &Document, name: &str, mut fields: Fields<'_>) -> Option<NamedTask> {
        let quoted_name = serde_json::Value::from(name).to_string();
        let decided_until = self.take(document, &mut fields, "decided_until");
        let state = fields.get("state").and_then(|state| state.read().ok());
        // The id of a task that was read back would allow a name that has the form of an id.
        let was_read_back = fields.remove("id").is_some();
        let mut fields: Fields<'_> = fields;
        fields.insert("name".into(), Text::of(&quoted_name));
        let level = self.level.unwrap_or(Level::NEWEST);
        let mut spec = self.validate(document, fields, |fields| -> Result<TaskSpec, Rejection> {
            campanile_server::read_definition_at(to_object(fields).as_bytes(), now(), level)
        })?;
        // A copy must not join the set of its original. The original stays in its set without the label.
        if was_read_back {
            spec.labels.remove(SET_LABEL);
        }
        Some(NamedTask { name: Some(name.to_owned()), state, decided_until, spec })
    }

    fn queue(&mut self, document: &Document, name: &str, mut fields: Fields<'_>) -> Option<Queue> {
        fields.retain(|field, _| !QUEUE_READ_ONLY_FIELDS.contains(&field.as_str()));
        let has_paused = fields.contains_key("paused");
        self.validate(document, fields, |fields| {
            let settings: QueueSettings = deserialize(fields)?;
            campanile_server::check_queue(name, &settings).map_err(|rejection| match rejection.field.as_deref() {
                Some("queue") => rejection.with_field("name"),
                _ => rejection,
            })?;
            Ok(Queue { settings, has_paused })
        })
    }

    fn calendar(&mut self, document: &Document, name: &str, mut fields: Fields<'_>) -> Option<CalendarSpec> {
        fields.retain(|field, _| !CALENDAR_READ_ONLY_FIELDS.contains(&field.as_str()));
        let paths = ICAL_FIELDS.map(|(field, _)| self.take::<String>(document, &mut fields, field));
        let filter = ical::Filter {
            only_title: self.take(document, &mut fields, "ical_only_title").unwrap_or_default(),
            skip_title: self.take(document, &mut fields, "ical_skip_title").unwrap_or_default(),
            skip_unsupported: self.take(document, &mut fields, "ical_skip_unsupported").unwrap_or_default(),
        };
        let mut spec: CalendarSpec = self.validate(document, fields, deserialize)?;
        let directory = Path::new(document.file_name()).parent().unwrap_or(Path::new(""));
        for ((field, is_except), path) in ICAL_FIELDS.into_iter().zip(paths) {
            let Some(path) = path else { continue };
            let file = File::read(&directory.join(path));
            let in_file = |message: String| format!("{}: {message}", file.path.display());
            let text = file.content.clone().and_then(|bytes| ical::decode(&bytes).map_err(|error| error.to_string()));
            let result = text.and_then(|text| ical::expand(&mut spec, &text, is_except, &filter)).map_err(in_file);
            self.included.push(file);
            let skipped = result.map_err(|message| self.faults.add_field(document, field, message)).ok()?;
            self.notes.extend(skipped.note().map(|note| format!("{}: {note}", document.position(field))));
        }
        campanile_server::check_calendar(name, &spec).map_err(|rejection| self.faults.add(document, rejection)).ok()?;
        Some(spec)
    }

    fn resource(&mut self, document: &Document, kind: Kind, name: &str, mut fields: Fields<'_>) -> Option<Resource> {
        let parsed = match kind {
            Kind::Broker => {
                // The file's `kind` says `broker`, so the URL decides the broker's own kind.
                let url: Option<String> = fields.get("url").and_then(|url| url.read().ok());
                let Some(kind) = url.as_deref().and_then(BrokerKind::of_url) else {
                    self.faults.add_field(document, "url", BrokerKind::URL_HINT);
                    return None;
                };
                let quoted = format!("{:?}", kind.as_str());
                let mut fields: Fields<'_> = fields;
                fields.insert("kind".into(), Text::of(&quoted));
                deserialize(&fields).and_then(|spec| {
                    campanile_server::check_broker(name, &spec).map(|()| Resource::Broker(spec.into()))
                })
            }
            Kind::Source => {
                fields.retain(|field, _| !SOURCE_READ_ONLY_FIELDS.contains(&field.as_str()));
                deserialize(&fields)
                    .and_then(|spec| campanile_server::check_source(name, &spec).map(|()| Resource::Source(spec)))
            }
            Kind::Alert => {
                fields.retain(|field, _| !campanile_model::api::ALERT_READ_ONLY_FIELDS.contains(&field.as_str()));
                deserialize(&fields).and_then(|spec| {
                    campanile_server::check_alert(name, &spec).map(|()| Resource::Alert(Box::new(spec)))
                })
            }
            _ => deserialize(&fields)
                .and_then(|spec| campanile_server::check_hook(name, &spec).map(|()| Resource::Hook(spec))),
        };
        parsed.map_err(|rejection| self.faults.add(document, rejection)).ok()
    }

    /// Parses a definition with `parse`, which stops at the first fault. To find the others, it is called again with
    /// the faulty field left out, or replaced by a valid one.
    fn validate<T>(
        &mut self,
        document: &Document,
        fields: Fields<'_>,
        parse: impl Fn(&Fields<'_>) -> Result<T, Rejection>,
    ) -> Option<T> {
        let mut rejection = match parse(&fields) {
            Ok(value) => return Some(value),
            Err(rejection) => rejection,
        };
        let mut rest: BTreeMap<String, String> =
            fields.into_iter().map(|(name, value)| (name, value.as_str().to_owned())).collect();
        for _ in 0..MAX_FAULTS {
            let path = rejection.field.clone().unwrap_or_default();
            self.faults.add(document, rejection);
            let before = rest.clone();
            replace_faulty(&mut rest, &path);
            if rest == before {
                break;
            }
            rejection = parse(&rest.iter().map(|(name, value)| (name.clone(), Text::of(value))).collect()).err()?;
        }
        None
    }
}

/// Takes the field at `path` out of a definition, together with those that depend on it.
fn replace_faulty(fields: &mut BTreeMap<String, String>, path: &str) {
    let name = path.split(['.', '[']).next().unwrap_or_default();
    let index = path.strip_prefix("schedules[").and_then(|rest| rest.split(']').next()?.parse::<usize>().ok());
    let schedules = fields.get("schedules").and_then(|schedules| Text::of(schedules).items());
    if let (Some(index), Some(schedules)) = (index, schedules) {
        let kept = schedules.into_iter().enumerate();
        let kept: Vec<_> =
            kept.map(|(at, item)| if at == index { r#"{"every":"1h"}"# } else { item.as_str() }).collect();
        let list = format!("[{}]", kept.join(","));
        fields.insert(name.into(), list);
    } else if name == "name" && fields.contains_key(name) {
        fields.insert(name.into(), r#""unnamed""#.into());
    } else if name == "target" && fields.contains_key("name") {
        fields.insert(name.into(), r#"{"queue":{"name":"q"}}"#.into());
    } else if fields.remove(name).is_some() && matches!(name, "shards" | "broadcast") {
        fields.remove("success_ratio");
        fields.remove("absent_workers");
    }
}

fn insert<K: Ord, T>(all: &mut BTreeMap<K, Defined<T>>, named: Option<(K, T)>, document: &Document) {
    if let Some((name, value)) = named {
        all.entry(name).or_insert_with(|| Defined { value, document: document.clone() });
    }
}

/// Joins fields to the text of a JSON object.
pub fn to_object<'a, 'b: 'a>(fields: impl IntoIterator<Item = (&'a String, &'a Text<'b>)>) -> String {
    let field =
        |(name, value): (&String, &Text<'_>)| format!("{}:{}", serde_json::Value::from(&**name), value.as_str());
    format!("{{{}}}", fields.into_iter().map(field).collect::<Vec<_>>().join(","))
}

fn deserialize<T: DeserializeOwned>(fields: &Fields<'_>) -> Result<T, Rejection> {
    serde_path_to_error::deserialize(object(fields.clone())).map_err(|error| {
        let message = campanile_server::humanize(&error.inner().to_string());
        Rejection::new(Code::InvalidField, message).with_field(error.path().to_string())
    })
}
