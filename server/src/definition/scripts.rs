//! Finds the arguments of a command that are, or name, code to run. It knows common programs by name. Where it cannot
//! tell an option's value from a script, it takes it for a script.

/// Programs whose first operand is a script.
const INTERPRETERS: &str = "sh bash dash ash ksh mksh zsh csh tcsh fish python pypy perl ruby node nodejs deno bun php \
    lua luajit tclsh Rscript julia awk gawk mawk nawk sed jq java npx";
/// Programs that run the program that one of their arguments names.
const LAUNCHERS: &str =
    "env sudo doas timeout nice ionice nohup setsid stdbuf time taskset chrt xargs busybox systemd-run";
/// Programs that may hand any argument to a shell, or run it.
const EVALUATORS: &str = "ssh su runuser watch flock chroot script parallel make pwsh powershell";
/// Options whose value is a file but not the script.
const PRELOAD_OPTIONS: [&str; 8] = ["-r", "--require", "--import", "--env-file", "-I", "-v", "-cp", "--rcfile"];

/// Returns how many leading arguments, the program included, may be run as code.
pub(super) fn code_arguments(argv: &[String]) -> usize {
    let Some((program, rest)) = argv.split_first() else { return 0 };
    let launched = if is_one_of(EVALUATORS, program) {
        return argv.len();
    } else if is_one_of(INTERPRETERS, program) {
        return 1 + through_script(rest);
    } else if is_one_of(LAUNCHERS, program) {
        let is_known = |text: &str| [INTERPRETERS, LAUNCHERS, EVALUATORS].iter().any(|names| is_one_of(names, text));
        rest.iter().position(|text| text.starts_with('/') || is_known(text)).unwrap_or(rest.len())
    } else {
        // As in `docker exec db sh -c SCRIPT`.
        let runs_script = |pair: &[String]| is_one_of(INTERPRETERS, &pair[0]) && pair[1].starts_with('-');
        let Some(position) = rest.windows(2).position(runs_script) else { return 1 };
        position
    };
    1 + launched + code_arguments(&rest[launched..])
}

/// Returns whether a path ends in one of these names, or in one with a version, such as `python3.12`.
fn is_one_of(names: &str, path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default().trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    names.split(' ').any(|known| known == name)
}

/// Returns the number of an interpreter's arguments up to and including its script.
fn through_script(arguments: &[String]) -> usize {
    let mut option: Option<&str> = None;
    for (index, text) in arguments.iter().enumerate() {
        if text.starts_with(['-', '+']) {
            option = Some(text);
            continue;
        }
        let is_file = text.contains(['/', '.']) && text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        let is_script = match option.take() {
            None => !["run", "eval", "exec"].contains(&text.as_str()),
            Some("--" | "-m") => true,
            Some(option) if PRELOAD_OPTIONS.contains(&option) => false,
            Some(option) => is_file || (option.ends_with('c') && !option.starts_with("--")),
        };
        // `perl -e A -e B` and `sed -e A -e B` run both.
        if is_script && arguments.get(index + 1).is_none_or(|next| next != "-e") {
            return index + 1;
        }
    }
    arguments.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `X`, the last word of a command line, may be run as code.
    fn runs_last(line: &str) -> bool {
        let argv = Vec::from_iter(line.split(' ').map(str::to_owned));
        code_arguments(&argv) == argv.len()
    }

    #[test]
    fn programs_and_scripts_are_code() {
        let lines = [
            "/X",
            "/bin/sh X",
            "/bin/sh -c X",
            "/bin/bash -euo pipefail -lc X",
            "/bin/sh -c -- X",
            "/usr/bin/python3.12 -u -c X",
            "/usr/bin/perl -e a.b -e X",
            "/usr/bin/node -r ./setup.js X",
            "/usr/bin/deno run X",
            "/usr/bin/awk -F : X",
            "/usr/bin/env A=1 X",
            "/usr/bin/sudo -u app timeout 5 X",
            "/usr/bin/env bash -c X",
            "/usr/bin/ssh host /bin/echo X",
            "/usr/bin/docker exec db sh -c X",
        ];
        for line in lines {
            assert!(runs_last(line), "{line}");
        }
    }

    #[test]
    fn arguments_of_a_program_or_a_script_are_data() {
        let lines = [
            "/bin/report X",
            "/bin/deploy env X",
            "/bin/build --language python X",
            "/bin/sh -c script sh X",
            "/bin/bash /srv/job.sh X",
            "/usr/bin/python3 -u job.py -c X",
            "/usr/bin/python3 -m shop X",
            "/usr/bin/java -jar /srv/job.jar X",
            "/usr/bin/env python3 job.py X",
            "/usr/bin/timeout 5 /bin/report X",
        ];
        for line in lines {
            assert!(!runs_last(line), "{line}");
        }
    }
}
