//! What the checks of a scenario's parts share.

use campanile_model::{Rejection, TaskSpec};
use campanile_server::check_definition;

use super::{Scenario, nearest};

/// A validation error and its position in the scenario file.
#[derive(Debug, PartialEq, Eq)]
pub struct ValidationError {
    /// The keys and array indices that lead to the value from the top of the file.
    pub path: Vec<String>,
    pub message: String,
}

impl ValidationError {
    pub fn new(path: impl IntoIterator<Item = impl ToString>, message: impl Into<String>) -> Self {
        Self { path: path.into_iter().map(|step| step.to_string()).collect(), message: message.into() }
    }

    /// Replaces the index of a fault in the path with that of the entry of `[[faults]]` which it comes from.
    pub fn at_entry(mut self, entry_of_fault: &[usize]) -> Self {
        if let [key, index, ..] = self.path.as_mut_slice()
            && key == "faults"
            && let Some(entry) = index.parse().ok().and_then(|index: usize| entry_of_fault.get(index))
        {
            *index = entry.to_string();
        }
        self
    }
}

pub(super) fn unknown_name<'c>(what: &str, given: &str, known: impl IntoIterator<Item = &'c str> + Clone) -> String {
    match nearest(given, known.clone()) {
        Some(near) => format!("unknown {what} {given:?}; did you mean {near:?}?"),
        None => {
            format!("unknown {what} {given:?}; expected one of {}", known.into_iter().collect::<Vec<_>>().join(", "))
        }
    }
}

/// Checks that the API would accept the task. Otherwise nothing would fire, and every checker would pass trivially.
pub(super) fn check_task(scenario: &Scenario, name: &str, spec: &TaskSpec) -> std::result::Result<(), String> {
    check_definition(name, spec, scenario.start).map_err(describe)
}

pub(super) fn describe(rejection: Rejection) -> String {
    match rejection.field {
        Some(field) => format!("{field}: {}", rejection.message),
        None => rejection.message,
    }
}
