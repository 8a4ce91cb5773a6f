//! How a command reports an error: the exit status, and the code, detail, field and hint on standard error.

use std::io::{self, Write};

use campanile_client::ErrorKind;
use campanile_definitions::documents::Document;
use campanile_definitions::{Error as FileError, Faults};
use campanile_model::api::Problem;
use campanile_model::{Code, Rejection};
use serde::Serialize;

use super::terminal::sanitize;
use super::words::plural;

/// Exit statuses. Scripts depend on them, so they must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    Unreachable = 3,
    OutcomeUnknown = 4,
    ComponentFailed = 5,
}

pub const EXIT_STATUS_HELP: &str = "\
Exit status:
  0  success
  1  rejected or failed; any changes that were made are printed (`diff`: there are differences)
  2  the command line or the configuration is invalid (`diff`: any error)
  3  no node could be reached; nothing was changed
  4  the outcome is unknown: the change may have been made; check before you retry
  5  a component of the node panicked or stopped (`serve`); the log names it, and the node can be restarted";

/// The error of a command.
#[derive(Debug, Serialize)]
pub struct Failure {
    #[serde(skip)]
    exit: Exit,
    code: String,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<String>,
}

impl Failure {
    fn new(exit: Exit, code: &str, detail: impl Into<String>) -> Self {
        let hint = hint(code).map(str::to_owned);
        Self { exit, code: code.into(), detail: detail.into(), field: None, hint }
    }

    /// Creates an error for an invalid command line that clap cannot detect.
    pub fn usage(detail: impl Into<String>) -> Self {
        Self::new(Exit::Usage, "usage", detail)
    }

    /// Creates an error for an invalid node configuration.
    pub fn config(detail: impl Into<String>) -> Self {
        Self::new(Exit::Usage, "invalid_configuration", detail)
    }

    /// Creates an error for a failure on this machine.
    pub fn failed(detail: impl Into<String>) -> Self {
        Self::new(Exit::Failed, "failed", detail)
    }

    /// Creates an error for a failed read or write of a file or standard stream.
    pub fn unreadable(name: &str, error: &io::Error) -> Self {
        Self::new(Exit::Failed, "unreadable", format!("{name}: {error}"))
    }

    /// Creates the error that a node would return, for a request that fails a local check.
    pub fn rejected(code: Code, detail: impl Into<String>) -> Self {
        Self::new(Exit::Failed, code.as_str(), detail)
    }

    /// Creates the error that lists the faults of definition files. `consequence` ends its first line.
    pub fn of_faults(faults: Faults, consequence: &str) -> Self {
        let lines = faults.into_lines();
        let count = plural(lines.len() as u64, "fault");
        Self::rejected(Code::InvalidField, format!("{count}{consequence}\n  {}", lines.join("\n  ")))
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Puts the name of a file, or a position in one, before the detail.
    pub fn at(mut self, position: &str) -> Self {
        self.detail = format!("{position}: {}", self.detail);
        self
    }

    pub fn field(&self) -> Option<&str> {
        self.field.as_deref()
    }

    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the detail and the field on one line, for a list of errors.
    pub fn summary(&self) -> String {
        let field = self.field.as_ref().map(|field| format!(" (field: {field})")).unwrap_or_default();
        format!("{}{field}", self.detail)
    }

    pub fn exit(&self) -> Exit {
        self.exit
    }

    pub fn has_code(&self, code: Code) -> bool {
        self.code == code.as_str()
    }

    /// Prints the error to standard error, as text or as one JSON object, and returns the exit status.
    pub fn report(&self, json: bool) -> Exit {
        let text = match serde_json::to_string(self) {
            Ok(text) if json => format!("{text}\n"),
            _ => self.text(),
        };
        // If standard error is closed, there is nowhere to report that.
        let _ = io::stderr().write_all(text.as_bytes());
        self.exit
    }

    fn text(&self) -> String {
        let mut text = format!("error: {}: {}\n", self.code, self.detail);
        if let Some(field) = &self.field {
            text.push_str(&format!("  field: {}\n", sanitize(field, false)));
        }
        if let Some(hint) = &self.hint {
            text.push_str(&format!("  hint: {hint}\n"));
        }
        sanitize(&text, true)
    }
}

impl From<campanile_client::Error> for Failure {
    fn from(error: campanile_client::Error) -> Self {
        let exit = match error.kind() {
            ErrorKind::InvalidRequest => Exit::Usage,
            ErrorKind::Unreachable => Exit::Unreachable,
            ErrorKind::OutcomeUnknown => Exit::OutcomeUnknown,
            _ => Exit::Failed,
        };
        let code = match error.kind() {
            ErrorKind::OutcomeUnknown => Code::OutcomeUnknown.as_str(),
            ErrorKind::Unreachable => "unreachable",
            ErrorKind::InvalidRequest => "usage",
            _ => error.code().unwrap_or("invalid_answer"),
        };
        let detail = match error.problem() {
            // The detail may quote another user's text, which must not be able to forge lines of output.
            Some(problem) => sanitize(&problem.detail, false),
            None => error.message().to_owned(),
        };
        let is_untrusted = detail.contains("invalid peer certificate");
        let failure = Self::new(exit, code, detail);
        let failure = if is_untrusted { failure.with_hint(UNKNOWN_CA_HINT) } else { failure };
        let is_unknown_field = failure.has_code(Code::UnknownField);
        let failure = if is_unknown_field { failure.with_hint(campanile_client::UPGRADE_ADVICE) } else { failure };
        Self { field: error.problem().and_then(|problem| problem.field.clone()), ..failure }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self { field: problem.field, ..Self::new(Exit::Failed, &problem.code, sanitize(&problem.detail, false)) }
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Self { field: rejection.field, ..Self::rejected(rejection.code, rejection.message) }
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        let failure = Self::new(Exit::Failed, &error.code, error.detail);
        Self { field: error.field, ..failure }
    }
}

impl From<Failure> for FileError {
    fn from(Failure { code, detail, field, .. }: Failure) -> Self {
        Self { code, detail, field }
    }
}

pub trait Locate {
    /// Adds the position of its field to an error about this document.
    fn locate(&self, error: impl Into<Failure>) -> Failure;
}

impl Locate for Document {
    fn locate(&self, error: impl Into<Failure>) -> Failure {
        let failure: Failure = error.into();
        let position = self.position(failure.field().unwrap_or_default());
        // YAML reads an unquoted `8080` or `true` as a number or a boolean.
        let needs_quotes = failure.detail().ends_with("`, expected a string");
        (if needs_quotes { failure.with_hint("put the value in quotes") } else { failure }).at(&position)
    }
}

const UNKNOWN_CA_HINT: &str =
    "set --ca or CAMPANILE_CA to the CA that signed the nodes' certificates: the ca.pem from `campanile init`";

/// Returns advice for an error code, if there is any.
fn hint(code: &str) -> Option<&'static str> {
    Some(match code {
        "usage" => "see `campanile help` or `campanile help COMMAND`",
        "invalid_configuration" => {
            "`campanile serve --help` lists every setting; --print-config shows what is in effect"
        }
        "unreachable" => "check that a node is running there, or set --endpoint or CAMPANILE_ENDPOINT",
        "invalid_answer" => "another program, or another version, may be listening there",
        "outcome_unknown" => {
            "the change may have been made: check with `task get` or `cluster status` before you retry"
        }
        "unknown_time_zone" => "use an IANA time zone name, such as Europe/Berlin",
        "never_occurs" => "the schedule has no future occurrence: check the day, the year, the start and the end",
        "task_exists" => "use `campanile task update` to change an existing task",
        "task_not_found" => "`campanile task list` shows the tasks of the namespace",
        "namespace_not_found" => {
            "`campanile namespace list` shows the namespaces, and `campanile namespace create` creates one"
        }
        "version_not_found" => "`campanile task history NAME` lists the versions that are kept",
        "backfill_running" => "wait for it with `campanile task backfill NAME --wait`, or stop it with --cancel",
        "backfill_not_found" => "`campanile task backfill NAME --list` lists the task's backfills",
        "queue_not_found" => "`campanile queue list` shows the queues of the namespace",
        "queue_not_empty" => "`campanile queue runs NAME` and `campanile queue dead NAME` list what it has",
        "version_mismatch" | "conflict" => "another request changed it: read it again, then retry",
        "task_finished" | "run_finished" => "it has ended and can no longer be changed",
        "step_not_found" => "`campanile workflow show RUN` lists the steps of a run",
        "no_leader" | "not_ready" => "a majority of the nodes must be up; `campanile cluster status` shows them",
        "unauthenticated" => "set CAMPANILE_TOKEN to your token; `campanile init` writes the first one to admin.token",
        "forbidden" => "`campanile whoami` shows your roles",
        "quota_exceeded" => "`campanile namespace show` shows the namespace's quota and usage",
        "disk_full" => {
            "free space on the nodes, or pause and delete tasks; `campanile doctor` shows which disks are full"
        }
        "overloaded" => "a limit was reached; docs/reference/limits.md lists the limits",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_code_field_and_hint() {
        let rejection = Rejection::new(Code::UnknownTimeZone, "time zone \"Mars\" is unknown").with_field("time_zone");
        let failure = Failure::from(rejection);
        assert_eq!(
            failure.text(),
            "error: unknown_time_zone: time zone \"Mars\" is unknown\n  field: time_zone\n  hint: use an IANA \
             time zone name, such as Europe/Berlin\n"
        );
        assert_eq!(failure.exit, Exit::Failed);
        assert!(serde_json::to_string(&failure).unwrap().starts_with(r#"{"code":"unknown_time_zone","#));
    }
}
