//! Groups the commands in `campanile --help` by what the reader is doing. Clap has only one list of subcommands.

use clap::Command;

pub const GROUPS: [(&str, &[&str]); 8] = [
    ("Try it", &["demo", "dev", "chaos", "next"]),
    ("Schedule and run work", &["task", "run", "workflow", "queue", "worker", "calendar", "forecast"]),
    ("Keep definitions in files", &["apply", "diff", "validate", "export", "import", "schema"]),
    ("React to events", &["event", "hook", "broker", "source", "plugin"]),
    ("Set up a cluster", &["init", "serve", "cluster", "bench"]),
    ("Keep it healthy", &["doctor", "alert", "backup", "restore", "data"]),
    ("Control access", &["namespace", "token", "role", "secret", "audit", "whoami"]),
    ("Set up your shell", &["completions"]),
];

/// Returns the one-line description of a subcommand.
pub fn about(root: &Command, name: &str) -> String {
    root.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string).unwrap_or_default()
}

pub fn with_grouped_help(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for name in names {
            template += &format!("  {literal}{name:12}{literal:#} {}\n", about(&root, name));
        }
    }
    template += "\n`campanile help COMMAND` shows the options of a command.\n";
    template += "`campanile-sim` runs a cluster under simulated faults. The packages have it, and `make install-sim` builds it.\n";
    template += &format!("\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}
