//! Detects crontab lines that would behave differently here than under cron, or than their author intended. Each is
//! rejected or gets a warning.

use campanile_model::{ExecTarget, limits};

use super::shell_line;

/// User names that most systems have, and that no program shares.
pub const WELL_KNOWN_USERS: [&str; 6] = ["root", "nobody", "www-data", "daemon", "ubuntu", "ec2-user"];
/// Programs whose first argument is commonly a path or another command. Any other bare word before a path may be a user
/// name.
const TAKE_PATHS: &str = "bash sh dash zsh ksh python perl php ruby node java nice ionice nohup env exec time timeout flock \
    chronic cronic sudo doas cd test source find rm mv cp ls cat touch mkdir rmdir chmod du df sync rsync scp gzip xz \
    tail head echo logger logrotate run-parts tmpwatch fstrim setsid";
/// Programs that need to gain privileges, which commands cannot.
const SETUID: [&str; 4] = ["sudo", "su", "doas", "pkexec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

pub fn is_user_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-@$".contains(c))
}

/// Rejects a command that begins with another time field: the line has a seconds field, which crontabs lack.
pub fn check_no_sixth_field(command: &str) -> Result<(), String> {
    let word = command.split_ascii_whitespace().next().unwrap_or_default();
    let is_value = |value: &str| {
        let value = value.strip_suffix('l').unwrap_or(value);
        matches!(value, "*" | "?") || value.parse::<u32>().is_ok() || WEEKDAYS.contains(&value)
    };
    if word.to_ascii_lowercase().split([',', '-', '/', '#']).all(is_value) {
        return Err(format!(
            "{word:?} is a sixth time field, and a crontab has five; `campanile task create --cron` takes seconds"
        ));
    }
    Ok(())
}

/// Rejects a command that begins with the test of the time that hands it over from cron. Its task would succeed without
/// running it, or run it beside cron.
pub fn check_no_time_test(command: &str) -> Result<(), String> {
    let test = command.split_once("||").map_or("", |(test, _)| test);
    let words: Vec<&str> = test.split_ascii_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
    match words[..] {
        ["[" | "[[" | "test", date, format, "-lt" | "-le" | "-ge" | "-gt", time, ..]
            if date.ends_with("date") && format.contains("%s") && time.parse::<u64>().is_ok() =>
        {
            Err("the command begins with the test of the time that stops or starts cron; import the crontab as it was \
                 before that test was added"
                .into())
        }
        _ => Ok(()),
    }
}

/// Returns a warning for each range that wraps around the end of its field.
pub fn wrapping_ranges(expression: &str) -> impl Iterator<Item = String> {
    campanile_timer::wrapping_ranges(expression)
        .into_iter()
        .map(|range| format!("the range {range:?} wraps around here, but most crons reject it or never match it"))
}

/// Strips the flags of cronie and the BSDs from the front of a command.
pub fn strip_flags<'c>(mut command: &'c str, warnings: &mut Vec<String>) -> Result<&'c str, String> {
    while let Some(rest) = command.strip_prefix('-') {
        let (flags, rest) = rest.split_once(|c: char| c.is_ascii_whitespace()).unwrap_or((rest, ""));
        // -n and -q only concern cron's mail and its log.
        if flags.is_empty() || !flags.chars().all(|flag| "nqs".contains(flag)) || rest.is_empty() {
            return Err(format!(
                "\"-{flags}\" is not a command, nor one of cron's flags -n, -q and -s before a command"
            ));
        }
        if flags.contains('s') {
            warnings.push(
                "-s is ignored; use `campanile task update NAME --overlap skip` to prevent overlapping runs".into(),
            );
        }
        command = rest.trim_start();
    }
    Ok(command)
}

/// Warns if the first word of a command without a user column looks like a user.
pub fn user_warning(command: &str) -> Option<String> {
    let mut words = command.split_ascii_whitespace();
    let first = words.next()?;
    let second = words.next()?;
    let takes_path = |program: &str| TAKE_PATHS.split_ascii_whitespace().any(|known| known == program);
    let is_known = takes_path(first.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'));
    let is_command = second.starts_with(['/', '[']) || takes_path(second);
    (is_user_name(first) && !is_known && is_command)
        .then(|| format!("{first:?} is run as a program; if it is a user, as in /etc/crontab, use --system"))
}

/// Returns warnings about a command that runs in the sandbox, as on a node. They cannot see into scripts.
pub fn sandbox_warnings(exec: &ExecTarget) -> Vec<String> {
    let command = shell_line(exec);
    let mut warnings = Vec::new();
    let programs = command.split(|c: char| c.is_ascii_whitespace() || ";&|(`\"'".contains(c));
    if let Some(program) = programs.filter_map(|word| word.rsplit('/').next()).find(|name| SETUID.contains(name)) {
        warnings.push(format!(
            "commands cannot gain privileges, so {program} fails unless the command runs as root; name the user instead"
        ));
    }
    let has_own_shell = exec.env.contains_key("SHELL");
    if has_background_command(command, has_own_shell) {
        let redirection = if has_own_shell { "" } else { " (to sh, &> is an & too)" };
        warnings.push(format!(
            "what & puts in the background is killed {} after the shell has exited{redirection}",
            limits::BACKGROUND_GRACE
        ));
    }
    warnings
}

/// Returns whether a command has a single `&` outside quotes. `&>` is a redirection only to shells such as bash.
fn has_background_command(command: &str, knows_redirection: bool) -> bool {
    let mut quote = None;
    let mut previous = ' ';
    let mut chars = command.chars().peekable();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), _) if open == c => quote = None,
            (None | Some('"'), '\\') => drop(chars.next()),
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') if previous.is_whitespace() => break,
            (None, '&') => {
                let is_and = chars.next_if_eq(&'&').is_some();
                let is_redirection = "<>|".contains(previous) || (knows_redirection && chars.peek() == Some(&'>'));
                if !is_and && !is_redirection {
                    return true;
                }
            }
            _ => {}
        }
        previous = c;
    }
    false
}

#[cfg(test)]
mod tests {
    use campanile_model::Dst;

    use crate::crontab::{Entry, Job, parse, parse_system};

    fn parse_line(line: &str) -> Result<Entry, String> {
        let mut entries = parse(line, "UTC", Dst::default(), true);
        assert_eq!(entries.len(), 1, "{line:?}");
        entries.remove(0).map_err(|error| error.message)
    }

    #[test]
    fn lines_that_cron_would_not_read_are_refused() {
        for (line, cause) in [
            ("0 30 2 * * * /bin/job", "sixth time field"),
            ("0 30 2 * * 1-5 /bin/job", "sixth time field"),
            ("0 30 2 * * MON-FRI http://a.example/", "sixth time field"),
            ("* * * * * -x /bin/job", "cron's flags"),
            ("* * * * * www-data /bin/job", "--system"),
            (r"* * * * * [ $(/bin/date +\%s) -lt 1898848830 ] || exit 0; /bin/job", "test of the time"),
            (r#"* * * * * -n test "$(date +\%s)" -ge 1898848830 || exit; /bin/job"#, "test of the time"),
        ] {
            let message = parse_line(line).unwrap_err();
            assert!(message.contains(cause), "{line}: {message}");
        }
        let without_user = parse_system("* * * * * /bin/job now", "UTC", Dst::default()).remove(0);
        assert!(without_user.unwrap_err().message.contains("not a user name"));
    }

    #[test]
    fn lines_that_behave_differently_get_a_warning() {
        for (line, cause) in [
            ("* * * * * deploy /srv/job", "--system"),
            ("* * * * * deploy cd /srv && ./job", "--system"),
            ("0 0 31 2 * /bin/job", "never occurs"),
            ("0 9 ? * 2-6 /bin/job", "Quartz"),
            ("0 22-2 * * * /bin/job", "wraps around"),
            ("0 0 * * fri-mon /bin/job", "wraps around"),
            ("* * * * * -s /bin/job", "--overlap skip"),
        ] {
            let warnings = parse_line(line).unwrap().warnings;
            assert!(matches!(&warnings[..], [warning] if warning.contains(cause)), "{line}: {warnings:?}");
        }
        for line in [
            "* * * * * python3.11 /srv/job.py 2>&1",
            "0 0 * * mon-sun 7z a b",
            "0 0 ? * mon#2 cd /srv && ./job",
            r"0 0 * * 1 [ $(date +\%d) -le 7 ] || exit 0; ./job",
        ] {
            assert_eq!(parse_line(line).unwrap().warnings, [""; 0], "{line}");
        }
    }

    #[test]
    fn what_the_sandbox_defeats_gets_a_warning() {
        for (text, cause) in [
            ("@daily cd /srv && /usr/bin/sudo -u app ./job", Some("privileges")),
            ("@daily /bin/job >/dev/null 2>&1 &", Some("background")),
            ("@daily /bin/job &>> log", Some("background")),
            ("@daily (a & b)", Some("background")),
            ("SHELL=/bin/bash\n@daily /bin/job &> log", None),
            (r#"@daily a 2>&1 && curl 'h?a&b' "\"&" c\&d # e & f"#, None),
        ] {
            let warnings = parse_line(text).unwrap().sandbox_warnings();
            assert_eq!(warnings.len(), usize::from(cause.is_some()), "{text}: {warnings:?}");
            assert!(cause.is_none_or(|cause| warnings[0].contains(cause)), "{text}: {warnings:?}");
        }
    }

    #[test]
    fn the_flag_for_mail_is_not_part_of_the_command() {
        let Job::Command { exec, .. } = parse_line("* * * * * -n /bin/job").unwrap().job else {
            panic!("expected a command")
        };
        assert_eq!(exec.argv, ["/bin/job"]);
    }

    #[test]
    fn line_endings_and_blank_lines_do_not_change_tasks() {
        let text = "# jobs\n# name: first\n\n1 * * * * /bin/a\n2 * * * * /bin/b\n";
        let read = |end: &str| parse(&text.replace('\n', end), "UTC", Dst::default(), true);
        assert_eq!(read("\n").len(), 2);
        assert_eq!(read("\n")[0].as_ref().map(|entry| (entry.name.as_str(), entry.line)), Ok(("first", 4)));
        assert_eq!(read("\r"), read("\n"));
        assert_eq!(read("\r\n"), read("\n"));
    }
}
