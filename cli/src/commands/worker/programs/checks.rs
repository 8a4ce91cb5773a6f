//! Finds what is wrong with a program on this machine, without starting it.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use campanile_definitions::sanitize;
use campanile_model::ExecTarget;
use campanile_runner::find_user;

use super::Listed;

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const SHELLS: [&str; 6] = ["sh", "bash", "dash", "ash", "ksh", "zsh"];
/// Other programs whose first argument is a script.
const INTERPRETERS: [&str; 4] = ["python", "perl", "ruby", "php"];

pub struct Problem {
    /// Names the line and the way on.
    pub message: String,
    /// The program cannot start, whichever user runs the agent.
    pub is_fault: bool,
}

/// `exec` is the resolved program, and `directory` that of its file.
pub(super) fn check(listed: &Listed, exec: &ExecTarget, directory: &Path) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |is_fault: bool, field: &str, why: String| {
        let message = sanitize(&format!("{}: {}: {why}", listed.document.position(field), listed.name), false);
        problems.push(Problem { message, is_fault });
    };
    let user = find_user(exec.user.as_deref());
    let own_id = rustix::process::geteuid().as_raw();
    match (&exec.user, &user) {
        (Some(name), None) => {
            add(true, "user", format!("there is no user {name} on this machine; create it, or change `user`"));
        }
        (Some(name), Some((id, _))) if *id != own_id => {
            if own_id != 0 {
                add(
                    false,
                    "user",
                    format!("only root can start it as {name}; run the agent as root, or remove `user`"),
                );
            }
            if listed.entry.inherit.is_none() {
                let advice = "list those that it needs, as in `inherit: [PATH]`";
                add(false, "user", format!("the user {name} gets all of the agent's variables; {advice}"));
            }
        }
        _ => {}
    }
    if let Err(why) = with_program_found(exec) {
        add(true, "argv", format!("{why}; install the program, or correct `argv`"));
    }
    let shell = shell_script(exec);
    if let Some(argument) = shell.clone().and_then(|(script, arguments)| unread_argument(script, arguments)) {
        let advice = "add \"$@\" to the script, or run the program without a shell";
        add(false, "argv", format!("the script never reads its argument ${argument}; {advice}"));
    }
    let home = user.map(|(_, home)| home).filter(|home| home.is_dir());
    let cwd = exec.cwd.as_ref().map(PathBuf::from).or(home).unwrap_or_else(|| PathBuf::from("/"));
    if is_missing(&cwd) || cwd.is_file() {
        add(true, "cwd", format!("there is no directory {}; create it, or change `cwd`", cwd.display()));
        return problems;
    }
    let words: Vec<&str> = match shell {
        Some((script, _)) => plain_words(script),
        None => exec.argv.iter().map(String::as_str).collect(),
    };
    let is_interpreted = words.first().is_some_and(|it| is_one_of(it, &SHELLS) || is_one_of(it, &INTERPRETERS));
    for (index, word) in words.into_iter().enumerate().filter(|(_, word)| is_missing(&cwd.join(word))) {
        let is_executed = match index {
            0 => shell.is_some() && word.contains('/'),
            1 => is_interpreted && !word.starts_with(['-', '+']),
            _ => false,
        };
        // A script may go on after a command that failed.
        let is_fault = is_executed && shell.is_none();
        if (is_executed || (index > 0 && word.contains(['.', '/']))) && directory.join(word).exists() {
            let why = format!("{word} is beside this file, but the program starts in {}; add `cwd: .`", cwd.display());
            add(is_fault, "argv", why);
        } else if is_executed {
            add(is_fault, "argv", format!("there is no file {}; correct the path, or `cwd`", cwd.join(word).display()));
        }
    }
    problems
}

/// A path that this user cannot inspect may exist for the agent.
fn is_missing(path: &Path) -> bool {
    path.metadata().is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// Compares a program's name without its directory and its version.
fn is_one_of(program: &str, names: &[&str]) -> bool {
    let name = program.rsplit('/').next().unwrap_or(program);
    names.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'))
}

/// Returns the script that a shell gets as text, and the numbers of its arguments.
fn shell_script(exec: &ExecTarget) -> Option<(&str, RangeInclusive<usize>)> {
    match exec.argv.as_slice() {
        [script, rest @ ..] if exec.shell => Some((script.as_str(), 1..=rest.len())),
        [shell, option, script, rest @ ..] if option == "-c" && is_one_of(shell, &SHELLS) => {
            // The first is `$0`, which is only a placeholder if others follow.
            let first = usize::from(rest.len() != 1);
            Some((script.as_str(), first..=rest.len().saturating_sub(1)))
        }
        _ => None,
    }
}

/// Returns the number of the first argument in this range that a script does not mention.
fn unread_argument(script: &str, mut arguments: RangeInclusive<usize>) -> Option<usize> {
    let mentions = |name: &str| script.contains(&format!("${name}")) || script.contains(&format!("${{{name}"));
    let mut words = script.split([' ', '\t', '\n', ';']);
    let reads_all = mentions("@") || mentions("*") || words.any(|word| matches!(word, "shift" | "getopts"));
    arguments.find(|number| !(mentions(&number.to_string()) || (reads_all && *number > 0)))
}

/// Returns the first words of a script, as far as a shell takes them literally.
fn plain_words(script: &str) -> Vec<&str> {
    let words = script.split(['\n', ';']).next().unwrap_or_default().split_whitespace();
    words.take_while(|word| word.chars().all(|c| c.is_alphanumeric() || "./_-".contains(c))).collect()
}

/// Returns the command with the full path of its program, or why that cannot be started.
pub fn with_program_found(exec: &ExecTarget) -> Result<ExecTarget, String> {
    let mut exec = exec.clone();
    let Some(program) = exec.argv.first_mut().filter(|_| !exec.shell) else { return Ok(exec) };
    let check = |path: &Path| match path.metadata() {
        Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => Ok(()),
        Ok(_) => Err(format!("{} is not executable", path.display())),
        Err(error) => Err(format!("{}: {error}", path.display())),
    };
    if program.contains('/') {
        check(Path::new(program))?;
    } else {
        let directories = std::env::split_paths(exec.env.get("PATH").map_or(DEFAULT_PATH, String::as_str));
        let found = directories.map(|dir| dir.join(&*program)).find(|path| path.is_absolute() && check(path).is_ok());
        *program = found.ok_or_else(|| format!("there is no program {program:?} in PATH"))?.display().to_string();
    }
    Ok(exec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_that_a_script_never_reads_are_found() {
        for (argv, shell, expected) in [
            ("/opt/x.sh", true, None),
            ("/opt/x.sh|--dry-run", true, Some(1)),
            ("/opt/x.sh \"$@\"|a|b", true, None),
            ("echo ${1:-x} $HOME|a|b", true, Some(2)),
            ("shift; echo $1|a|b", true, None),
            ("/opt/x.sh|--dry-run", false, None),
            ("/bin/bash|-c|/opt/x.sh", false, None),
            ("/bin/bash|-c|/opt/x.sh \"$@\"|--dry-run", false, Some(0)),
            ("sh|-c|echo $1|sh|a", false, None),
        ] {
            let exec = ExecTarget { shell, ..ExecTarget::new(argv.split('|').map(str::to_owned).collect()) };
            let unread = shell_script(&exec).and_then(|(script, arguments)| unread_argument(script, arguments));
            assert_eq!(unread, expected, "{argv}");
        }
    }
}
