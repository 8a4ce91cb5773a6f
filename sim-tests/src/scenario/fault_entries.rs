//! Turns an entry of `[[faults]]` into the faults that it stands for: one for each node of its `zone`, at each time of
//! its `repeat`.

use campanile_model::Millis;
use serde::Deserialize;
use toml::{Table, Value};

use super::Scenario;
use super::faults::{self, Kind};
use super::validation::{ValidationError, unknown_name};
use crate::plan::{NodeRole, PlannedFault};

/// The most times that one entry repeats.
const MAX_TIMES: u64 = 10_000;
/// The fields that list nodes.
const LISTS: [&str; 3] = ["side", "from", "to"];

type Result<T> = std::result::Result<T, ValidationError>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as { every = \"10s\", times = 3 }")]
struct Repeat {
    every: Millis,
    /// Counts the first time too. Without it, the fault repeats until the span ends.
    times: Option<u64>,
}

/// Parses the entry at `position` of a scenario whose nodes, zones and span are known.
pub fn parse(scenario: &Scenario, position: usize, table: &Table) -> Result<Vec<PlannedFault>> {
    let mut entry = Entry { scenario, position, table: table.clone() };
    let kind = entry.kind()?;
    entry.check_fields(kind)?;
    let repeat = entry.table.remove("repeat");
    entry.expand_lists()?;
    let mut first = Vec::new();
    for table in entry.expand_zone(kind)? {
        let planned = Value::Table(table).try_into::<PlannedFault>();
        first.push(planned.map_err(|error| entry.error(None, error.message()))?);
    }
    let Some(repeat) = repeat else { return Ok(first) };
    let starts = entry.starts(first[0].at, repeat)?;
    let at = |at| first.iter().map(move |planned| PlannedFault { at, ..planned.clone() });
    Ok(starts.into_iter().flat_map(at).collect())
}

struct Entry<'s> {
    scenario: &'s Scenario,
    position: usize,
    table: Table,
}

impl Entry<'_> {
    fn error(&self, field: Option<&str>, message: impl Into<String>) -> ValidationError {
        let position = self.position.to_string();
        ValidationError::new(["faults", position.as_str()].into_iter().chain(field), message)
    }

    fn kind(&self) -> Result<&'static Kind> {
        let name = match self.table.get("fault") {
            Some(Value::String(name)) => name,
            Some(_) => return Err(self.error(Some("fault"), "`fault` must be a string that names a fault")),
            None => return Err(self.error(None, "this entry needs a `fault` key that names the fault")),
        };
        let names = faults::KINDS.iter().map(|kind| kind.name);
        faults::by_name(name).ok_or_else(|| self.error(Some("fault"), unknown_name("fault", name, names)))
    }

    fn check_fields(&self, kind: &Kind) -> Result<()> {
        let name = kind.name;
        let replaced = field_for_zone(kind);
        let known = [&faults::COMMON_FIELDS[..], kind.fields, replaced.map(|_| "zone").as_slice()].concat();
        if let Some(field) = self.table.keys().find(|field| !known.contains(&field.as_str())) {
            return Err(self.error(Some(field), unknown_name(&format!("field of the fault {name}"), field, known)));
        }
        for field in kind.fields.iter().chain(&["at"]) {
            let is_given = self.table.contains_key(*field);
            let has_zone = replaced == Some(*field) && self.table.contains_key("zone");
            if is_given && has_zone {
                return Err(self.error(Some("zone"), format!("the fault {name} takes `{field}` or `zone`, not both")));
            }
            if !is_given && !has_zone && !faults::OPTIONAL_FIELDS.contains(field) {
                return Err(self.error(None, format!("the fault {name} needs `{field}`")));
            }
        }
        if let Some(node) = self.table.get("node") {
            self.check_selector("node", node, &[])?;
        }
        // Parse the durations one by one, so that an error points at its field.
        for field in ["at", "for", "every", "sync", "min", "max", "by"] {
            if let Some(value) = self.table.get(field) {
                value.clone().try_into::<Millis>().map_err(|error| self.error(Some(field), error.message()))?;
            }
        }
        Ok(())
    }

    /// Checks that a value is a node id, a role or one of `zones`.
    fn check_selector(&self, field: &str, value: &Value, zones: &[&str]) -> Result<()> {
        let names = [&NodeRole::NAMES[..], zones].concat();
        let message = match value {
            Value::Integer(0..) => return Ok(()),
            Value::String(name) if names.contains(&name.as_str()) => return Ok(()),
            Value::Integer(id) => format!("there is no node {id}"),
            Value::String(name) => unknown_name(if zones.is_empty() { "role" } else { "role or zone" }, name, names),
            _ => format!("`{field}` takes node ids, or the names {}", names.join(", ")),
        };
        Err(self.error(Some(field), message))
    }

    /// Returns the ids of a zone's nodes.
    fn nodes_in(&self, field: &str, zone: &str) -> Result<Vec<Value>> {
        let Scenario { zones, nodes, .. } = self.scenario;
        if !zones.names().contains(&zone) {
            return Err(self.error(Some(field), unknown_name("zone", zone, zones.names())));
        }
        let ids = zones.nodes_in(zone, *nodes);
        if ids.is_empty() {
            let message = format!("the zone {zone:?} has no node; set `nodes` to a number that gives it one");
            return Err(self.error(Some(field), message));
        }
        Ok(ids.iter().map(|id| Value::Integer(id.0.cast_signed())).collect())
    }

    /// Replaces each zone in a list with its nodes.
    fn expand_lists(&mut self) -> Result<()> {
        let zones = self.scenario.zones.names();
        for field in LISTS {
            let Some(value) = self.table.get(field) else { continue };
            let not_a_list = || self.error(Some(field), format!("`{field}` must be a list, such as [1, \"leader\"]"));
            let mut expanded = Vec::new();
            for item in value.as_array().ok_or_else(not_a_list)? {
                self.check_selector(field, item, &zones)?;
                match item.as_str().filter(|name| zones.contains(name)) {
                    Some(zone) => expanded.extend(self.nodes_in(field, zone)?),
                    None => expanded.push(item.clone()),
                }
            }
            self.table.insert(field.to_owned(), Value::Array(expanded));
        }
        Ok(())
    }

    /// Returns the entry without `zone`: once with the zone as its `side`, or once for each node of the zone.
    fn expand_zone(&self, kind: &Kind) -> Result<Vec<Table>> {
        let mut table = self.table.clone();
        let Some((zone, field)) = table.remove("zone").zip(field_for_zone(kind)) else { return Ok(vec![table]) };
        let zone = zone.as_str().ok_or_else(|| self.error(Some("zone"), "`zone` must be the name of a zone"))?;
        let nodes = self.nodes_in("zone", zone)?;
        let values = if field == "side" { vec![Value::Array(nodes)] } else { nodes };
        let with_value = |value| {
            let mut table = table.clone();
            table.insert(field.to_owned(), value);
            table
        };
        Ok(values.into_iter().map(with_value).collect())
    }

    /// Returns the times at which a repeating fault begins.
    fn starts(&self, first: Millis, repeat: Value) -> Result<Vec<Millis>> {
        let invalid = |message: &str| self.error(Some("repeat"), format!("`repeat`: {message}"));
        let Repeat { every, times } = repeat.try_into().map_err(|error: toml::de::Error| invalid(error.message()))?;
        if every.0 == 0 {
            return Err(invalid("`every` must not be 0"));
        }
        let span = self.scenario.span;
        let fitting = span.0.saturating_sub(first.0).div_ceil(every.0).max(1);
        let times = times.unwrap_or(fitting);
        if !(1..=MAX_TIMES).contains(&times) {
            return Err(invalid(&format!("the fault would begin {times} times; the range is 1 to {MAX_TIMES}")));
        }
        if times > fitting {
            return Err(invalid(&format!("only {fitting} of the {times} times are before the span ends at {span}")));
        }
        Ok((0..times).map(|count| Millis(first.0 + count * every.0)).collect())
    }
}

/// Returns the field that `zone` can stand in for.
fn field_for_zone(kind: &Kind) -> Option<&'static str> {
    kind.fields.iter().copied().find(|field| ["node", "side"].contains(field))
}
