//! Finds the script that a shell command runs, to name its task. Arguments and variables may be secrets, so a word
//! counts only where a program or a script must stand.

use super::{SLUG_BYTES, is_slug_char};

/// Commands that only prepare for the job, or decide whether it runs.
const PREPARATIONS: &str = "cd pushd test [ [[ . source export set umask ulimit sleep command which mkdir true : exit \
    echo date for if fi done } mountpoint";
/// The preparations that name a task whose line has nothing else.
const SMALL_JOBS: &str = "echo date mkdir";
/// Words that another command follows.
const WRAPPERS: &str = "! { then else do exec env nice ionice nohup setsid time timeout flock chronic cronic run-one \
    sudo bundle poetry pipenv uv run npx";
const INTERPRETERS: &str = "sh bash dash zsh ksh python php perl ruby node java Rscript run-parts";
/// Options that may stand between an interpreter and its script. Any other may have a value.
const INTERPRETER_FLAGS: &str = "-u -B -O -m -f -q -l -x -w -jar --login --report";

/// Returns the start of a task's name, if the command has a script. `with_verb` adds the word after that script.
pub fn slug(line: &str, with_verb: bool) -> Option<String> {
    let words = find(line)?;
    let mut slug = file_name(words.first()?).to_ascii_lowercase().replace(|c: char| !is_slug_char(c), "-");
    let is_verb = |word: &&String| {
        word.starts_with(|c: char| c.is_ascii_alphabetic())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-:".contains(c))
    };
    if let Some(verb) = words.get(1).filter(|_| with_verb).filter(is_verb) {
        slug = format!("{slug}-{}", verb.to_ascii_lowercase().replace(':', "-"));
    }
    slug.truncate(SLUG_BYTES);
    Some(slug.trim_matches(['-', '.', '_']).to_owned()).filter(|slug| !slug.is_empty())
}

/// Returns the script and its arguments.
fn find(line: &str) -> Option<Vec<String>> {
    let is_path = |word: &str| file_name(word).chars().all(|c| c.is_alphanumeric() || "._-+ ".contains(c));
    let commands = commands(line);
    let is_job = |words: &&Vec<String>| words.first().is_some_and(|word| is_one_of(SMALL_JOBS, file_name(word)));
    let script = commands.iter().find_map(|words| script_of(words));
    script.or_else(|| commands.iter().find(is_job).cloned()).filter(|words| is_path(&words[0]))
}

fn script_of(mut words: &[String]) -> Option<Vec<String>> {
    let mut wrapper = "";
    let mut needs_lock_file = false;
    loop {
        let (word, rest) = words.split_first()?;
        let is_wrapped = !wrapper.is_empty();
        match (wrapper, word.as_str()) {
            ("flock", "-c") => return find(rest.first()?),
            // The options whose value is not a number.
            ("sudo", "-u" | "--user" | "-g") | ("env", "-u" | "-C") | ("timeout", "-s") | ("time", "-o" | "-f") => {
                words = rest.get(1..)?;
                continue;
            }
            _ => {}
        }
        let is_setting = word.contains('=') || (is_wrapped && is_option_or_number(word));
        if !is_setting && !std::mem::take(&mut needs_lock_file) {
            // A script of the user's may have the name of a wrapper, but is not in a system directory.
            let is_standard = !word.contains('/') || word.starts_with("/usr/") || word.starts_with("/bin/");
            let name = file_name(word);
            if is_standard && is_one_of(PREPARATIONS, name) {
                return None;
            }
            if !is_standard || !is_one_of(WRAPPERS, name) || (name == "run" && !is_wrapped) {
                return Some(interpreted(name, rest).unwrap_or_else(|| words.to_vec()));
            }
            wrapper = name;
            needs_lock_file = name == "flock";
        }
        words = rest;
    }
}

fn is_option_or_number(word: &str) -> bool {
    word.starts_with('-') || word.trim_end_matches(['s', 'm', 'h', 'd']).parse::<f32>().is_ok()
}

/// Returns the script and its arguments, if `program` is an interpreter.
fn interpreted(program: &str, arguments: &[String]) -> Option<Vec<String>> {
    if !is_one_of(INTERPRETERS, program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')) {
        return None;
    }
    let start = arguments.iter().position(|word| !is_one_of(INTERPRETER_FLAGS, word))?;
    match &arguments[start..] {
        [flag, code, ..] if program.ends_with("sh") && is_one_of("-c -lc -ec", flag) => find(code),
        [word, ..] if word.starts_with('-') => None,
        words => Some(words.to_vec()),
    }
}

/// Splits a line into simple commands, each a list of unquoted words up to its first redirection. A substitution stays
/// within its word.
fn commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    // The characters that end the open quotes and substitutions, innermost last.
    let mut open: Vec<char> = Vec::new();
    let mut is_redirected = false;
    let mut chars = line.chars().chain([';']).peekable();
    while let Some(c) = chars.next() {
        match (open.last().copied(), c) {
            (Some(end), _) if end == c => {
                open.pop();
                word.extend(Some(c).filter(|c| !matches!(c, '"' | '\'')));
            }
            (Some('\''), _) => word.push(c),
            (_, '\\') => word.extend(chars.next()),
            (end, '`' | '(' | '{') if c == '`' || word.ends_with('$') || (end, c) == (Some(')'), '(') => {
                word.push(c);
                open.push(match c {
                    '(' => ')',
                    '{' => '}',
                    _ => c,
                });
            }
            (end, '"' | '\'') if end != Some('"') => open.push(c),
            (None, '#') if word.is_empty() => {
                commands.push(words);
                break;
            }
            (None, ' ' | '\t' | '<' | '>' | ';' | '&' | '|' | '(' | ')') => {
                words.extend(Some(std::mem::take(&mut word)).filter(|word| !word.is_empty() && !is_redirected));
                if matches!(c, '<' | '>') {
                    is_redirected = true;
                    chars.next_if_eq(&'&');
                } else if !c.is_whitespace() {
                    is_redirected = false;
                    commands.push(std::mem::take(&mut words));
                }
            }
            _ => word.push(c),
        }
    }
    commands
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn is_one_of(list: &str, word: &str) -> bool {
    list.split_ascii_whitespace().any(|known| known == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_named_after_its_script() {
        for (line, plain, with_verb) in [
            ("cd /app && python3 manage.py send_digest", "manage.py", "manage.py-send_digest"),
            (". ~/.profile 2>&1; /app/venv/bin/python3.11 -m shop.sync >log", "shop.sync", "shop.sync"),
            ("nice -n 19 timeout 5m flock -n /run/lock /opt/backup.sh full", "backup.sh", "backup.sh-full"),
            ("/bin/bash -l -c 'cd /app && bundle exec rake db:clean'", "rake", "rake-db-clean"),
            ("test -x /sbin/anacron || { cd / && run-parts --report /etc/cron.daily; }", "cron.daily", "cron.daily"),
            ("sleep $((RANDOM / 60)); sudo -u app php artisan report # daily", "artisan", "artisan-report"),
        ] {
            assert_eq!(slug(line, false).as_deref(), Some(plain), "{line}");
            assert_eq!(slug(line, true).as_deref(), Some(with_verb), "{line}");
        }
    }

    #[test]
    fn arguments_and_variables_name_no_task() {
        for (line, expected) in [
            ("KEY='a; hunter2' B=$(echo a | hunter2) pg_dump hunter2", Some("pg-dump")),
            ("echo hunter2 | login", Some("login")),
            ("cd / && echo hunter2", Some("echo")),
            ("python3 -c hunter2", Some("python3")),
            ("/opt/run hunter2", Some("run")),
            ("bash <<< hunter2", Some("bash")),
            ("time -p login hunter2", Some("login")),
            ("$(echo hunter2)", None),
            ("cd 'a; hunter2", None),
        ] {
            assert_eq!(slug(line, false).as_deref(), expected, "{line}");
        }
    }
}
