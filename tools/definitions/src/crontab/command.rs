//! Converts crontab command lines to `exec` targets, following crontab(5) for percent signs and environment variables.

use std::collections::BTreeMap;

use campanile_model::ExecTarget;

use super::pitfalls::{WELL_KNOWN_USERS, is_user_name};

const SHELL: &str = "/bin/sh";
/// Runs a line with the crontab's own `SHELL`. It is itself a shell command, so a node that allows shell commands runs
/// it whatever programs it allows.
const CUSTOM_SHELL_COMMAND: &str = r#"exec "$SHELL" -c "$1""#;

/// The variables and user that apply to the following command lines.
#[derive(Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
    /// The crontab's owner, if known.
    user: Option<String>,
    /// Whether each line has a user column before its command.
    has_user_column: bool,
}

impl Environment {
    /// Creates the environment for this user's crontab.
    pub fn for_user(user: &str) -> Self {
        Self { user: Some(user.to_owned()), ..Self::default() }
    }

    /// Creates the environment for a system crontab.
    pub fn for_system() -> Self {
        Self { has_user_column: true, ..Self::default() }
    }

    /// Sets a variable. Returns a warning if it is ignored and the commands still work, or an error if it is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<Option<String>, String> {
        match name {
            "MAILTO" | "MAILFROM" if value.is_empty() => {}
            "MAILTO" | "MAILFROM" => {
                let hint = "an alert rule mails failures with their output: see `campanile alert put --help`";
                return Ok(Some(format!("no mail is sent; {hint}")));
            }
            // cron does not allow changing these either.
            "LOGNAME" | "USER" => {}
            // This is the default.
            "SHELL" if value == SHELL => drop(self.variables.remove(name)),
            "SHELL" if !value.starts_with('/') => {
                return Err(format!("SHELL: {value:?} is not an absolute path"));
            }
            "HOME" if !value.starts_with('/') => {
                return Err(format!("HOME: {value:?} is not an absolute path"));
            }
            _ if name.is_empty() || name.starts_with("CAMPANILE_") => {
                return Err(format!(
                    "invalid variable name {name:?}: it must not be empty or start with the reserved prefix \
                     CAMPANILE_"
                ));
            }
            _ => drop(self.variables.insert(name.to_owned(), value.to_owned())),
        }
        Ok(None)
    }

    /// Splits the user column off a command. In a crontab without that column, rejects a command that starts with a
    /// well-known user name, since no program has such a name.
    pub fn split_user<'c>(&self, command: &'c str) -> Result<(Option<&'c str>, &'c str), String> {
        match command.split_once(|c: char| c.is_ascii_whitespace()) {
            Some((user, _)) if self.has_user_column && !is_user_name(user) => {
                Err("the sixth field is not a user name; use --system only for crontabs with a user column".into())
            }
            Some((user, rest)) if self.has_user_column => Ok((Some(user), rest.trim_start())),
            None if self.has_user_column => Err("the line has no command after its user".into()),
            Some((user, _)) if WELL_KNOWN_USERS.contains(&user) => Err(format!(
                "{user} is a user, not a program; use --system for crontabs with a user column, such as \
                 /etc/crontab"
            )),
            _ => Ok((None, command)),
        }
    }

    /// Converts a command to a job that the shell runs in the home directory.
    pub fn job(&self, command: &str, user: Option<&str>) -> super::Job {
        let (line, input) = split_input(command);
        let argv =
            if self.variables.contains_key("SHELL") { vec![CUSTOM_SHELL_COMMAND.to_owned(), line] } else { vec![line] };
        let cwd = self.variables.get("HOME").cloned();
        let user = user.map(str::to_owned).or_else(|| self.user.clone());
        let exec = ExecTarget { shell: true, env: self.variables.clone(), cwd, user, ..ExecTarget::new(argv) };
        super::Job::Command { exec: Box::new(exec), input }
    }
}

/// Splits a command from its standard input at the first unescaped `%`. Each later `%` becomes a newline in the input.
fn split_input(command: &str) -> (String, Option<String>) {
    let mut parts = vec![String::new()];
    let mut escaped = false;
    for c in command.chars() {
        let part = parts.last_mut().expect("parts is never empty");
        match c {
            '%' if escaped => {
                part.pop();
                part.push('%');
            }
            '%' => parts.push(String::new()),
            _ => part.push(c),
        }
        escaped = c == '\\' && !escaped;
    }
    let line = parts.remove(0).trim_end().to_owned();
    let mut input = (!parts.is_empty()).then(|| parts.join("\n"));
    // The input's last line also ends with a newline.
    if let Some(text) = input.as_mut().filter(|text| !text.is_empty() && !text.ends_with('\n')) {
        text.push('\n');
    }
    (line, input)
}

/// Returns the command as its crontab had it, whichever shell runs it.
pub fn shell_line(exec: &ExecTarget) -> &str {
    exec.argv.last().map_or("", String::as_str)
}

/// Builds the pseudo-URL from which a task name is derived. The host is the program's name; the query is only hashed.
pub fn pseudo_url(exec: &ExecTarget, input: Option<&str>) -> String {
    let program = program_name(shell_line(exec));
    let ExecTarget { argv, env, cwd, user, .. } = exec;
    let user = user.as_deref().unwrap_or_default();
    format!("exec://{program}?{argv:?}{env:?}{cwd:?}{input:?}{user}")
}

/// Returns the program's file name, skipping leading assignments (`PGPASSWORD=… pg_dump`), which may hold secrets.
/// Returns an empty name if an assignment is quoted, because only a shell can tell where it ends.
fn program_name(line: &str) -> &str {
    let is_variable = |word: &str| word.contains('=') && !word.contains(['"', '\'', '\\', '`', '(', '{']);
    let program = line.split_ascii_whitespace().find(|word| !is_variable(word)).filter(|word| !word.contains('='));
    program.and_then(|program| program.rsplit('/').next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use campanile_model::Dst;

    use super::super::{Entry, Job, LineError, parse, parse_for_user, parse_system};
    use super::*;

    fn parsed(text: &str) -> Vec<Result<Entry, LineError>> {
        parse(text, "UTC", Dst::Vixie, true)
    }

    fn command(text: &str) -> (ExecTarget, Option<String>) {
        match parsed(text).remove(0).unwrap().job {
            Job::Command { exec, input } => (*exec, input),
            job => panic!("{job:?}"),
        }
    }

    #[test]
    fn commands_are_parsed_as_in_cron() {
        let (exec, input) = command("5 0 * * *  $HOME/bin/daily  >> out 2>&1");
        assert_eq!((exec.shell, exec.argv, input), (true, vec!["$HOME/bin/daily  >> out 2>&1".to_owned()], None));
        let (exec, input) = command(r#"0 22 * * 1-5 mail -s "100\% done" joe%Joe,%%Where are your kids?%"#);
        assert_eq!(exec.argv, [r#"mail -s "100% done" joe"#]);
        assert_eq!(input.as_deref(), Some("Joe,\n\nWhere are your kids?\n"));
        for line in ["@daily http://h/x", "@daily PUT http://h/x"] {
            assert!(matches!(parsed(line)[0].as_ref().unwrap().job, Job::Webhook { .. }), "{line}");
        }
        for line in ["curl http://h/x", "/usr/bin/wget https://h/ -q"] {
            assert_eq!(command(&format!("-@daily {line}")).0.argv, [line]);
        }
    }

    #[test]
    fn variables_apply_to_the_lines_below_them() {
        let (exec, _) = command("SHELL=/bin/bash\nHOME=/srv\n'A-1' = 'b c'\n\"A 2\"=d\nMAILTO=\"\"\n@daily x");
        assert_eq!((exec.shell, exec.argv), (true, vec![CUSTOM_SHELL_COMMAND.to_owned(), "x".to_owned()]));
        assert_eq!((exec.env["SHELL"].as_str(), exec.env["A-1"].as_str()), ("/bin/bash", "b c"));
        assert_eq!(exec.env["A 2"], "d");
        assert_eq!(exec.cwd.as_deref(), Some("/srv"));
        assert!(command("SHELL=/bin/bash\nSHELL=/bin/sh\n@daily x").0.env.is_empty());
        let entries = parsed("@daily x\nA=1\n@daily x\n");
        let names: Vec<_> = entries.into_iter().map(|entry| entry.unwrap().name).collect();
        assert!(names[0].starts_with("x-") && names[0] != names[1], "{names:?}");
    }

    #[test]
    fn task_names_omit_inline_variables() {
        for (line, prefix) in [
            ("PGPASSWORD=hunter2 pg_dump -h db app", "pg-dump-"),
            ("A=1 B=hunter2 /usr/bin/backup", "backup-"),
            ("PGPASSWORD='is hunter2' pg_dump", "task-"),
            ("(PGPASSWORD=hunter2 pg_dump)", "task-"),
        ] {
            let name = parsed(&format!("@daily {line}")).remove(0).unwrap().name;
            assert!(name.starts_with(prefix) && !name.contains("hunter2"), "{name}");
        }
    }

    #[test]
    fn system_crontab_has_a_user_column() {
        let line = "17 * * * * root cd / && run-parts /etc/cron.hourly";
        let entry = parse_system(line, "UTC", Dst::Vixie).remove(0).unwrap();
        let Job::Command { exec, .. } = &entry.job else { panic!("{entry:?}") };
        assert_eq!(exec.user.as_deref(), Some("root"));
        assert_eq!(exec.argv, ["cd / && run-parts /etc/cron.hourly"]);
        assert!(parse_system("@daily root", "UTC", Dst::Vixie)[0].is_err());
        assert!(parsed(line)[0].as_ref().unwrap_err().message.contains("--system"));
    }

    #[test]
    fn the_same_line_of_two_users_is_two_tasks() {
        let [ann, bob] =
            ["ann", "bob"].map(|user| parse_for_user(user, "@daily x", "UTC", Dst::Vixie).remove(0).unwrap());
        let Job::Command { exec, .. } = &ann.job else { panic!("{ann:?}") };
        assert_eq!(exec.user.as_deref(), Some("ann"));
        assert_ne!(ann.name, bob.name);
    }

    #[test]
    fn unsupported_lines_fail_individually() {
        for (line, expected) in [
            ("SHELL=bash", "SHELL: \"bash\""),
            ("HOME=", "HOME: \"\""),
            ("HOME=rel", "HOME: \"rel\""),
            ("CAMPANILE_RUN=1", "\"CAMPANILE_RUN\""),
            ("=1", "\"\""),
            ("@reboot x", "@reboot"),
        ] {
            let results = parsed(&format!("@daily a\n{line}\n@daily b\n"));
            let [Ok(_), Err(error), Ok(_)] = &results[..] else { panic!("{line}: {results:?}") };
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn mailto_gives_one_warning() {
        let entries = parse_system("\nMAILTO=root\n@daily root a\n@daily root b\n", "UTC", Dst::Vixie);
        let warnings = entries.into_iter().map(|entry| entry.unwrap().warnings).collect::<Vec<_>>();
        let [warning] = &warnings[0][..] else { panic!("{warnings:?}") };
        assert!(warning.starts_with("MAILTO=root on line 2: ") && warning.contains("alert put"), "{warning}");
        assert!(warnings[1].is_empty(), "only the first task gets the warning: {warnings:?}");
    }
}
