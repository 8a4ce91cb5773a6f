//! Generates the command line reference page from the command tree, and tests that the page is current.

use clap::{Command, CommandFactory};

use super::{Cli, failure};

const PAGE: &str = "../docs/reference/cli.md";

fn page() -> String {
    let mut text = format!(
        "# Command line\n\n\
         This page is generated from the program (`UPDATE_DOCS=1 cargo test -p campanile-cli`); `campanile help` and\n\
         `campanile help COMMAND` show the same text.\n\n\
         By default, commands print text. `--json` prints one JSON document on standard output instead: the API's\n\
         response, with RFC 3339 instants. A list is an object with `items`, and `next_page_token` if there are more\n\
         (`--all` reads every page). `next --json` prints an array of `{{\"at\": …, \"utc\": …}}`, `at` with the offset of\n\
         the schedule's zone. `import crontab --json` prints an array with one object per crontab line.\n\
         `workflow show --json` adds the `run` to the list of its steps. With `--follow`, a `workflow` command prints\n\
         one JSON object on each line: a step when it changes, and the run when its state changes.\n\n\
         A task file is YAML (`.yaml`, `.yml`), JSON (`.json`) or TOML (`.toml`). Any other file, and standard\n\
         input, is JSON if it starts with a bracket, and otherwise YAML. A file may hold a list of tasks, or several\n\
         YAML documents. YAML is read as version 1.2 with merge keys, and its aliases may expand to 16 MiB. Unquoted\n\
         values that version 1.1 reads differently (`yes`, `no`, `on`, `off`, `027`, `1_000`) and tags other than\n\
         `!!str` are errors; `02:30` is a string. An error in a file starts with `FILE:LINE:COLUMN`.\n\n\
         Errors go to standard error as `error: CODE: DETAIL`, with the invalid `field` and a `hint` if there is\n\
         one. With `--json`, an error is one object with `code`, `detail`, `field` and `hint`. Codes are those of the API.\n\n\
         ```text\n{}\n```\n",
        failure::EXIT_STATUS_HELP
    );
    let mut root = without_env_values(Cli::command());
    root.build();
    append(&mut text, &mut root, "campanile");
    text
}

fn append(text: &mut String, command: &mut Command, path: &str) {
    // Global options are listed only once, under `campanile`.
    let help = if path == "campanile" { command.render_help() } else { without_globals(command).render_help() };
    let help: String = help.to_string().lines().map(|line| format!("{}\n", line.trim_end())).collect();
    text.push_str(&format!("\n## `{path}`\n\n```text\n{}\n```\n", help.trim_end()));
    let names: Vec<String> = command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect();
    for name in names.iter().filter(|name| *name != "help") {
        if let Some(sub) = command.find_subcommand_mut(name) {
            append(text, sub, &format!("{path} {name}"));
        }
    }
}

/// Hides the current values of environment variables, which must not end up on the page.
fn without_env_values(command: Command) -> Command {
    command.mut_args(|arg| arg.hide_env_values(true)).mut_subcommands(without_env_values)
}

fn without_globals(command: &Command) -> Command {
    command.clone().mut_args(|arg| {
        let global = ["endpoint", "namespace", "json", "help"].contains(&arg.get_id().as_str());
        if global { arg.hide(true) } else { arg }
    })
}

#[test]
fn cli_reference_is_current() {
    crate::config::page::assert_page_is_current(PAGE, &page());
}
