//! Generates the command line reference from the command tree, and tests that its page is current.

use clap::{Command, CommandFactory};

use super::groups::{GROUPS, about};
use super::{Cli, failure};
use crate::config::page::assert_page_is_current;

fn index(root: &Command) -> String {
    let mut text = format!(
        "# Command line\n\n\
         This page is generated from the program (`UPDATE_DOCS=1 cargo test -p campanile-cli`). `campanile help COMMAND`\n\
         shows a command's flags, and the site of `make docs` has them below.\n\n\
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
    let options = help(root.clone().help_template("Global options:\n{options}"));
    text += &format!("\nEvery command takes these flags:\n\n```text\n{options}\n```\n");
    for (title, names) in GROUPS {
        text += &format!("\n## {title}\n\n| Command | Does |\n|---|---|\n");
        for name in names {
            text += &format!("| `{name}` | {} |\n", about(root, name));
        }
    }
    text
}

fn help(mut command: Command) -> String {
    command.render_help().to_string().trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

/// Hides the current values of environment variables, which must not end up on the page.
fn without_env_values(command: Command) -> Command {
    command.mut_args(|arg| arg.hide_env_values(true)).mut_subcommands(without_env_values)
}

#[test]
fn cli_reference_is_current() {
    let mut root = without_env_values(Cli::command());
    root.build();
    assert_page_is_current("../docs/reference/cli.md", &index(&root));
}
