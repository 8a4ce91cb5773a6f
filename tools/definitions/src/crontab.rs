//! Parses a crontab into named schedules with webhooks or commands.
//!
//! ```text
//! CRON_TZ=Europe/Berlin
//! # name: nightly-report
//! 30 2 * * *  POST http://127.0.0.1:9000/report
//! @hourly     https://example.com/ping
//! ```
//!
//! A webhook line has five fields or a nickname, an optional method (`POST` by default) and a URL. A percent sign is
//! written `\%`, as in every crontab. `CRON_TZ=` sets the zone of the lines after it, as in cronie. Other variables,
//! including `TZ=`, do not affect webhooks. If commands are enabled, every other task line is a command, as in
//! crontab(5).
//!
//! This module only turns text into definitions: it reads no files and calls no cluster.

mod command;
mod pitfalls;
mod script;
mod tasks;

use std::collections::BTreeMap;

use campanile_model::{Code, Dst, ExecTarget, HttpMethod, Schedule, limits};
use campanile_timer::{check_cron, cron_ambiguity, cron_warning, zone};
use xxhash_rust::xxh3::xxh3_64;

use self::command::Environment;
pub use self::command::shell_line;
pub use self::tasks::{QUEUE_LABEL, task_for_agents, task_of};

/// A line that defines a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The line number, starting at 1.
    pub line: usize,
    /// The name from a `# name: …` comment above the line, with only blank lines in between. Otherwise it is derived
    /// from the line, so the same text always gives the same name.
    pub name: String,
    /// Whether the name is from a `# name: …` comment.
    pub is_named: bool,
    /// The comment directly above the line. Lines and variables that are commented out are no part of it.
    pub comment: Option<String>,
    pub schedule: Schedule,
    /// False for a schedule such as `0 0 31 2 *`, with which people switch a line off.
    pub occurs: bool,
    pub job: Job,
    /// Whether a `CRON_TZ=` line set the time zone.
    pub has_own_zone: bool,
    /// Ways in which the line may not do what its author intended.
    pub warnings: Vec<String>,
}

impl Entry {
    /// Returns the schedules of the line's task.
    pub fn schedules(&self) -> Vec<Schedule> {
        if self.occurs { vec![self.schedule.clone()] } else { Vec::new() }
    }

    /// Returns the ways in which the line's command differs from cron's if it runs in the sandbox, as on a node.
    pub fn sandbox_warnings(&self) -> Vec<String> {
        match &self.job {
            Job::Command { exec, .. } => pitfalls::sandbox_warnings(exec),
            Job::Webhook { .. } => Vec::new(),
        }
    }

    /// Returns the name with the script of a command in place of its first word: `manage.py-22c39921` for
    /// `cd /app && python3 manage.py migrate`. `with_verb` adds `migrate`, which may be a secret.
    pub fn script_name(&self, with_verb: bool) -> String {
        let slug = match &self.job {
            Job::Command { exec, .. } if !self.is_named => script::slug(shell_line(exec), with_verb),
            _ => None,
        };
        match (slug, self.name.rsplit_once('-')) {
            (Some(slug), Some((_, hash))) => format!("{slug}-{hash}"),
            _ => self.name.clone(),
        }
    }

    /// Returns a hash of the schedule and one of the job without its variables, joined by `-`. Tasks store it, so it
    /// must never change.
    pub fn fingerprint(&self) -> String {
        let job = match &self.job {
            Job::Webhook { method, url } => format!("{} {url}", method.as_str()),
            Job::Command { exec, input } => {
                let parts = [exec.user.as_deref(), Some(shell_line(exec)), input.as_deref()];
                parts.map(Option::unwrap_or_default).join("\n")
            }
        };
        format!("{}-{}", short_hash(&format!("{:?}", self.schedule)), short_hash(&job))
    }
}

/// What a line does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    Webhook {
        method: HttpMethod,
        url: String,
    },
    /// A shell command, with its standard input if the line has one.
    Command {
        exec: Box<ExecTarget>,
        input: Option<String>,
    },
}

/// A line that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct LineError {
    /// The line number, starting at 1.
    pub line: usize,
    pub message: String,
}

/// Parses a crontab, and returns an entry for each task line and an error for each invalid line, in order. `time_zone`
/// applies until the first `CRON_TZ=`. A task line that is not a webhook is a command if `commands` is set, and an
/// error otherwise.
pub fn parse(text: &str, time_zone: &str, dst: Dst, commands: bool) -> Vec<Result<Entry, LineError>> {
    parse_lines(text, time_zone, dst, commands.then(Environment::default))
}

/// Like [`parse`] with commands, for the crontab of `user`. The commands run as that user.
pub fn parse_for_user(user: &str, text: &str, time_zone: &str, dst: Dst) -> Vec<Result<Entry, LineError>> {
    parse_lines(text, time_zone, dst, Some(Environment::for_user(user)))
}

/// Like [`parse`] with commands, for a system crontab such as `/etc/crontab`, which has a user column.
pub fn parse_system(text: &str, time_zone: &str, dst: Dst) -> Vec<Result<Entry, LineError>> {
    parse_lines(text, time_zone, dst, Some(Environment::for_system()))
}

fn parse_lines(
    text: &str,
    time_zone: &str,
    dst: Dst,
    mut environment: Option<Environment>,
) -> Vec<Result<Entry, LineError>> {
    let mut zone = time_zone.to_string();
    let mut has_own_zone = false;
    // The `# name:` that awaits the next task.
    let mut name = None;
    let mut pending = PendingWarnings::default();
    let mut lines_by_name: BTreeMap<String, usize> = BTreeMap::new();
    let mut comments: Vec<&str> = Vec::new();
    let mut results = Vec::new();
    // A line ends with LF, CRLF or CR.
    for (line, text) in (1..).zip(text.lines().flat_map(|text| text.split('\r'))) {
        let text = text.trim();
        if text.is_empty() {
            comments.clear();
            continue;
        }
        let name_above = name.take();
        let kind = Line::classify(text);
        if !matches!(kind, Line::Task) {
            pending.unused_name = name_above.clone().or(pending.unused_name.take());
        }
        let comment = (matches!(kind, Line::Task) && !comments.is_empty()).then(|| comments.join(" "));
        match (&kind, prose(text)) {
            (Line::Name(_), _) => {}
            (Line::Comment, Some(words)) => comments.push(words),
            _ => comments.clear(),
        }
        let result = match kind {
            Line::Comment => continue,
            Line::Name(text) => {
                name = Some(text.to_string());
                continue;
            }
            Line::Zone(value) => {
                has_own_zone = !value.is_empty();
                let value = if value.is_empty() { time_zone } else { value };
                match zone::find(value) {
                    Ok(_) => {
                        zone = value.to_string();
                        continue;
                    }
                    Err(rejection) => Err(rejection.message),
                }
            }
            Line::Variable(variable, value) => {
                match pending.set_variable(line, variable, value, environment.as_mut()) {
                    Ok(()) => continue,
                    Err(reason) => Err(reason),
                }
            }
            Line::Task => parse_task(text, &zone, dst, environment.as_ref()),
        };
        let result = result.and_then(|Task { schedule, occurs, job, mut warnings }| {
            warnings.extend(pending.take_for_task(&zone));
            let is_named = name_above.is_some();
            let name = name_above.unwrap_or_else(|| derived_name(&schedule, &job));
            match lines_by_name.get(&name) {
                Some(other) if is_named => Err(format!("line {other} already has the name {name:?}")),
                Some(other) => {
                    Err(format!("duplicate of line {other}; add `# name: NAME` above one of them to keep both"))
                }
                None => {
                    lines_by_name.insert(name.clone(), line);
                    Ok(Entry { line, name, is_named, comment, schedule, occurs, job, has_own_zone, warnings })
                }
            }
        });
        results.push(result.map_err(|message| LineError { line, message }));
    }
    results
}

/// What the lines above a task have left to warn about.
#[derive(Default)]
struct PendingWarnings<'t> {
    /// Warnings about variables.
    warnings: Vec<String>,
    /// The value of `TZ=`.
    tz: Option<&'t str>,
    /// A `# name:` that no task followed.
    unused_name: Option<String>,
}

impl<'t> PendingWarnings<'t> {
    /// Sets a variable in the environment, if there is one, and notes what is odd about it.
    fn set_variable(
        &mut self,
        line: usize,
        variable: &str,
        value: &'t str,
        environment: Option<&mut Environment>,
    ) -> Result<(), String> {
        if variable == "TZ" {
            self.tz = Some(value);
        }
        if variable == "RANDOM_DELAY" && value != "0" {
            let hint = format!("use `campanile task update NAME --jitter {value}m` to delay a task");
            self.warnings.push(format!("{variable}={value} on line {line}: ignored; {hint}"));
        }
        if let Some(environment) = environment
            && let Some(reason) = environment.set(variable, value)?
        {
            self.warnings.push(format!("{variable}={value} on line {line}: {reason}"));
        }
        Ok(())
    }

    /// Takes the warnings for a task whose schedule uses `zone`.
    fn take_for_task(&mut self, zone: &str) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.warnings);
        if let Some(tz) = self.tz.take().filter(|tz| *tz != zone) {
            warnings.push(format!(
                "TZ={tz} affects only commands, and this schedule uses {zone}; set CRON_TZ= to change that"
            ));
        }
        if let Some(name) = self.unused_name.take() {
            warnings.push(format!("`# name: {name}` is ignored: only blank lines may come between it and its task"));
        }
        warnings
    }
}

enum Line<'t> {
    Comment,
    Name(&'t str),
    Zone(&'t str),
    Variable(&'t str, &'t str),
    Task,
}

impl<'t> Line<'t> {
    fn classify(text: &'t str) -> Self {
        if let Some(comment) = text.strip_prefix('#') {
            let name = comment.trim_start().strip_prefix("name:").map(str::trim).filter(|name| !name.is_empty());
            return name.map_or(Self::Comment, Self::Name);
        }
        let Some((variable, value)) = text.split_once('=') else {
            return Self::Task;
        };
        // An `=` after a space belongs to a task's URL or command: only a quoted variable name may contain spaces.
        let variable = variable.trim_end();
        let name = unquoted(variable);
        let is_bare = |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b));
        match name {
            "CRON_TZ" => Self::Zone(unquoted(value.trim())),
            _ if name != variable || is_bare(name) => Self::Variable(name, unquoted(value.trim())),
            _ => Self::Task,
        }
    }
}

/// Returns the text of a comment, unless it is a ruler, the usual header, or a line or variable that is commented out.
fn prose(comment: &str) -> Option<&str> {
    let text = comment.trim_start_matches(|c: char| c == '#' || c.is_whitespace());
    let is_field = |word: &str| word.chars().all(|c| c.is_ascii_digit() || "*/,-~".contains(c));
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let is_line = text.trim_start_matches('-').starts_with('@')
        || words.windows(3).any(|fields| fields.iter().all(|field| is_field(field)) || fields == ["m", "h", "dom"]);
    let is_variable = matches!(Line::classify(text), Line::Variable(..) | Line::Zone(_));
    (!is_line && !is_variable && text.contains(char::is_alphanumeric)).then_some(text)
}

fn unquoted(value: &str) -> &str {
    let inner = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

/// What a task line says by itself.
struct Task {
    schedule: Schedule,
    occurs: bool,
    job: Job,
    warnings: Vec<String>,
}

fn parse_task(text: &str, zone: &str, dst: Dst, environment: Option<&Environment>) -> Result<Task, String> {
    // In cronie, a leading `-` only turns off logging.
    let text = text.strip_prefix('-').unwrap_or(text);
    let count = if text.starts_with('@') { 1 } else { 5 };
    let mut fields = Vec::new();
    let mut command = text;
    while fields.len() < count
        && let Some((field, rest)) = command.split_once(|c: char| c.is_ascii_whitespace())
    {
        fields.push(field);
        command = rest.trim_start();
    }
    // No error may quote a command or a variable, either of which may hold a secret.
    if text.starts_with("export ") {
        return Err("a crontab has no `export`; write NAME=VALUE".into());
    }
    let is_misplaced = |field: &&str| field.contains(['=', ':', '"', '\'']);
    let is_text = text.starts_with(|c: char| c.is_alphabetic() && c != 'H');
    if fields.len() < count || command.is_empty() || is_text || fields.iter().any(is_misplaced) {
        return Err("expected five fields, or a nickname such as @daily, and then a command".into());
    }
    let expression = fields.join(" ");
    if expression.eq_ignore_ascii_case("@reboot") {
        return Err("@reboot is not supported, because a cluster has no boot time: keep this line in cron or make it \
                    a systemd unit, and import the other lines"
            .into());
    }
    if expression.len() > limits::SCHEDULE_BYTES {
        return Err(format!("the fields are longer than {} bytes", limits::SCHEDULE_BYTES));
    }
    pitfalls::check_no_sixth_field(command)?;
    let occurs = match check_cron(&expression, zone, dst) {
        Err(rejection) if rejection.code != Code::NeverOccurs => return Err(rejection.message),
        compiled => compiled.is_ok(),
    };
    let (user, command) = environment.map_or(Ok((None, command)), |environment| environment.split_user(command))?;
    let mut warnings = Vec::from_iter(cron_warning(&expression));
    warnings.extend(cron_ambiguity(&expression));
    warnings.extend(pitfalls::wrapping_ranges(&expression));
    if !occurs {
        warnings.push("the schedule never occurs, so the task has none, and runs only when it is triggered".into());
    }
    let command = pitfalls::strip_flags(command, &mut warnings)?;
    pitfalls::check_no_time_test(command)?;
    let words: Vec<&str> = command.split_ascii_whitespace().collect();
    let job = match environment {
        Some(environment) if !is_webhook(&words) => {
            if user.is_none() {
                warnings.extend(pitfalls::user_warning(command));
            }
            environment.job(command, user)
        }
        _ => parse_webhook(&words).map(|(method, url)| Job::Webhook { method, url })?,
    };
    Ok(Task { schedule: Schedule::Cron { expression, time_zone: zone.into(), dst }, occurs, job, warnings })
}

/// Returns whether a word starts with `http://` or `https://`, in any case.
fn is_url(word: &str) -> bool {
    let scheme = word.split_once("://").map_or("", |(scheme, _)| scheme);
    ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

const EXEC_HINT: &str = "import commands with --queue NAME --programs FILE for an agent, or with --exec for the nodes";

fn method_of(word: &str) -> Option<HttpMethod> {
    const METHODS: [HttpMethod; 5] =
        [HttpMethod::Get, HttpMethod::Post, HttpMethod::Put, HttpMethod::Patch, HttpMethod::Delete];
    METHODS.into_iter().find(|method| method.as_str() == word)
}

/// Returns whether a command is `[METHOD] URL`. A program with a URL argument, such as `curl`, is an ordinary command.
fn is_webhook(command: &[&str]) -> bool {
    match command {
        [url, ..] if is_url(url) => true,
        [method, url, ..] => is_url(url) && method_of(method).is_some(),
        _ => false,
    }
}

fn parse_webhook(command: &[&str]) -> Result<(HttpMethod, String), String> {
    let (method, url, rest) = match command {
        [url, rest @ ..] if is_url(url) => (HttpMethod::Post, url, rest),
        [word, url, rest @ ..] if is_url(url) => {
            let reason = || format!("the word before the URL is not one of GET, POST, PUT, PATCH, DELETE; {EXEC_HINT}");
            (method_of(word).ok_or_else(reason)?, url, rest)
        }
        _ => return Err(format!("the command is not a webhook, `[METHOD] http://host/path`; {EXEC_HINT}")),
    };
    let url = unescape_percent(url)?;
    if !rest.is_empty() {
        return Err("text follows the URL; a crontab cannot set a payload, so set it on the task".into());
    }
    if url.len() > limits::URL_BYTES {
        return Err(format!("the URL is longer than {} bytes", limits::URL_BYTES));
    }
    Ok((method, url))
}

/// Replaces `\%` with `%`. Rejects a bare `%`, which would end the command and start its standard input (crontab(5)).
fn unescape_percent(url: &str) -> Result<String, String> {
    if url.replace(r"\%", "").contains('%') {
        return Err(r"in a crontab % ends the command: write \% for a percent sign".into());
    }
    Ok(url.replace(r"\%", "%"))
}

/// Derives a task name from the host, the short path segments and a hash of the whole line, so that two schedules for
/// one URL differ. Omits the query and long segments, which may be secrets, because names appear in lists and logs.
fn derived_name(schedule: &Schedule, job: &Job) -> String {
    let (method, url) = match job {
        Job::Webhook { method, url } => (method.as_str(), url.clone()),
        Job::Command { exec, input } => ("exec", command::pseudo_url(exec, input.as_deref())),
    };
    let url = url.as_str();
    let (_, address) = url.split_once("://").unwrap_or(("", url));
    let (address, _) = address.split_once(['?', '#']).unwrap_or((address, ""));
    let mut parts = address.split('/');
    let host = parts.next().unwrap_or_default().to_ascii_lowercase().replace(|c: char| !is_slug_char(c), "-");
    let words = parts.filter(|part| (1..SECRET_SEGMENT_BYTES).contains(&part.len()) && part.chars().all(is_slug_char));
    let mut slug = words.fold(host, |slug, word| slug + "-" + word);
    slug.truncate(SLUG_BYTES);
    let slug = slug.trim_matches(['-', '.']);
    let slug = if slug.is_empty() { "task" } else { slug };
    let line = format!("{schedule:?} {method} {url}");
    format!("{slug}-{}", short_hash(&line))
}

fn short_hash(text: &str) -> String {
    format!("{:08x}", xxh3_64(text.as_bytes()) as u32)
}

/// The longest derived name, without its hash.
const SLUG_BYTES: usize = 60;

/// A path segment of this length or more may be a token.
const SECRET_SEGMENT_BYTES: usize = 16;

fn is_slug_char(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '.' || c == '-'
}

#[cfg(test)]
mod tests {
    use proptest::proptest;

    use super::*;

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "\\PC{0,40}") {
            let _ = parse(&text, "UTC", Dst::Vixie, text.len() % 2 == 0);
        }
    }

    fn parse_utc(text: &str) -> Vec<Result<Entry, LineError>> {
        parse(text, "UTC", Dst::Vixie, false)
    }

    fn webhook_of(entry: &Entry) -> (&str, &str) {
        match &entry.job {
            Job::Webhook { method, url } => (method.as_str(), url),
            job => panic!("{job:?}"),
        }
    }

    #[test]
    fn a_crontab_makes_tasks() {
        let entries: Vec<Entry> = parse_utc(
            "# my jobs\n\
             SHELL=/bin/sh\n\
             MAILTO = ops@example.com\n\
             */5 * * * *\tPOST http://127.0.0.1:9000/hook?a=b\n\
             \n\
             CRON_TZ=\"Europe/Berlin\"\n\
             # name: nightly\n\
             30 2 * * mon-fri  GET   https://example.com/x\n\
             CRON_TZ=\n\
             @daily http://127.0.0.1:9000/\r\n",
        )
        .into_iter()
        .collect::<Result<_, _>>()
        .unwrap();
        let seen: Vec<_> = entries.iter().map(|e| (e.line, webhook_of(e))).collect();
        assert_eq!(
            seen,
            [
                (4, ("POST", "http://127.0.0.1:9000/hook?a=b")),
                (8, ("GET", "https://example.com/x")),
                (10, ("POST", "http://127.0.0.1:9000/")),
            ]
        );
        let cron = |expression: &str, zone: &str| Schedule::Cron {
            expression: expression.into(),
            time_zone: zone.into(),
            dst: Dst::Vixie,
        };
        assert_eq!(entries[0].schedule, cron("*/5 * * * *", "UTC"));
        assert_eq!(entries[1].schedule, cron("30 2 * * mon-fri", "Europe/Berlin"));
        assert_eq!(entries[2].schedule, cron("@daily", "UTC"));
        assert_eq!(entries[1].name, "nightly");
        assert!(entries[0].name.starts_with("127.0.0.1-9000-hook-"), "{}", entries[0].name);
    }

    #[test]
    fn url_scheme_is_case_insensitive() {
        for commands in [false, true] {
            for url in ["HTTP://h/x", "Https://h/x"] {
                let entry = parse(&format!("0 3 * * * PUT {url}"), "UTC", Dst::Vixie, commands).remove(0).unwrap();
                assert_eq!(webhook_of(&entry), ("PUT", url));
            }
        }
    }

    #[test]
    fn names_depend_on_the_line_alone() {
        let line = "0 1 * * * http://h/x";
        let [first, other] = [format!("{line}\n"), format!("\n\n{line}\n0 2 * * * http://h/x\n")]
            .map(|text| parse_utc(&text).into_iter().map(|entry| entry.unwrap().name).collect::<Vec<_>>());
        assert_eq!(first[0], other[0]);
        assert_ne!(other[0], other[1]);
        assert!(parse_utc(&format!("{line}\n{line}\n"))[1].is_err());
    }

    #[test]
    fn task_names_omit_possible_secrets() {
        let url = "https://hooks.example.com/services/T0123/0123456789abcdef0123/x?token=hidden";
        let entry = parse_utc(&format!("@daily {url}")).remove(0).unwrap();
        assert!(entry.name.starts_with("hooks.example.com-services-x-"), "{}", entry.name);
    }

    #[test]
    fn percent_signs_must_be_escaped() {
        let url = |line: &str| parse_utc(line).remove(0).map(|entry| webhook_of(&entry).1.to_owned());
        assert_eq!(url(r"@daily http://h/a\%20b").unwrap(), "http://h/a%20b");
        assert!(url("@daily http://h/a%20b").unwrap_err().message.contains(r"write \%"));
    }

    #[test]
    fn no_error_quotes_a_secret() {
        for line in [
            "export TOKEN=k3y",
            "k3y",
            "k3y is the word for it",
            "0 3 * * PASSWORD=k3y dump --all",
            "0 3 * * * PASSWORD=k3y dump",
            "0 3 * * * TOKEN=k3y http://h/",
            "0 3 * * * http://h/ -u app:k3y",
        ] {
            let system = parse_system(line, "UTC", Dst::Vixie).remove(0).unwrap_err();
            let plain = parse_utc(line).remove(0).unwrap_err();
            assert!(!format!("{system} {plain}").contains("k3y"), "{system} {plain}");
        }
    }

    #[test]
    fn bad_line_is_reported_and_the_others_parse() {
        for (line, reason) in [
            ("* * * * * /usr/bin/backup --all", "with --exec"),
            ("* * * * * curl http://h/", "the word before the URL"),
            ("* * * * * HEAD http://h/", "the word before the URL"),
            ("@every 5m http://h/", "use an `every` schedule"),
            ("@hourly http://h/a", "duplicate of line 1"),
            ("* * * * * http://h/ -d x", "follows the URL"),
            ("* * * * * http://h/%Joe,%are you there?", r"write \%"),
            ("* * * * *", "and then a command"),
            ("0 3 * *", "expected five fields"),
            ("FOO", "expected five fields"),
            ("@daily", "expected five fields, or a nickname"),
            ("@reboot http://h/", "@reboot"),
            ("60 * * * * http://h/", "minute field \"60\""),
            ("CRON_TZ=Mars/Olympus", "Mars/Olympus"),
        ] {
            let results = parse_utc(&format!("@hourly http://h/a\n{line}\n@hourly http://h/b\n"));
            let [Ok(_), Err(error), Ok(_)] = &results[..] else { panic!("{line}: {results:?}") };
            assert_eq!(error.line, 2);
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    #[test]
    fn surprising_lines_get_warnings() {
        let text = "CRON_TZ=Asia/Tokyo\nTZ=Europe/Berlin\n@daily http://h/1\n*/90 * * * * http://h/2\n\
                    TZ=Asia/Tokyo\n@daily http://h/3\n";
        let entries: Vec<Entry> = parse_utc(text).into_iter().collect::<Result<_, _>>().unwrap();
        assert!(matches!(&entries[0].schedule, Schedule::Cron { time_zone, .. } if time_zone == "Asia/Tokyo"));
        let expected = ["TZ=Europe/Berlin affects only commands", "wider than its field"];
        for (entry, expected) in entries.iter().zip(expected) {
            assert!(matches!(&entry.warnings[..], [warning] if warning.contains(expected)), "{entry:?}");
        }
        assert!(entries[2].warnings.is_empty(), "TZ matches the schedule's zone");
        let delayed = parse_utc("RANDOM_DELAY=30\n@daily http://h/\n").remove(0).unwrap();
        assert!(matches!(&delayed.warnings[..], [warning] if warning.contains("--jitter 30m")), "{delayed:?}");
    }

    #[test]
    fn only_prose_directly_above_a_line_is_its_comment() {
        for (above, expected) in [
            ("# Sends the\n# digest\n# name: a", Some("Sends the digest")),
            ("# Jobs\n", None),
            ("# Edit this file\n# m h  dom mon dow   command", None),
            ("# was: 0 2 * * * dump --password x", None),
            ("#@daily dump\n## Dump", Some("Dump")),
            ("# KEY=x", None),
        ] {
            let entry = parse_utc(&format!("{above}\n@daily http://h/")).remove(0).unwrap();
            assert_eq!(entry.comment.as_deref(), expected, "{above}");
        }
    }

    #[test]
    fn a_name_is_for_the_next_line_only() {
        let entries = parse_utc("# name: a\n\n@hourly http://h/1\n# name: b\n@hourly http://h/2\n@hourly http://h/3\n");
        let names: Vec<String> = entries.into_iter().map(|entry| entry.unwrap().name).collect();
        assert!(names[0] == "a" && names[1] == "b" && names[2].starts_with("h-3-"), "{names:?}");
    }
}
