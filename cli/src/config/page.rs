//! Generates the configuration reference page from [`Settings`], and tests that the page is current.

use clap::{Args, Command};

use super::{RELOADED, Settings};

const PAGE: &str = "../docs/reference/configuration.md";

const HEAD: &str = "\
# Node configuration

This page is generated from the program (`UPDATE_DOCS=1 cargo test -p campanile-cli`).

Every setting has one name in three places: a flag of `campanile serve`, an environment variable, and a key of the TOML
file given by `--config FILE` (or `CAMPANILE_CONFIG`). A flag overrides the variable, the variable the file, and the file
the default. An unknown key and a value out of range are errors that name the key.
`campanile serve --print-config` prints the effective settings as TOML, and exits.

SIGHUP makes a node read the file again, and take over the settings that are marked below. It warns about other
changes, which need a restart. If the file is invalid, the node logs the error and changes nothing.

Durations are written `500ms`, `30s`, `1h30m`, `7d`, or in ISO 8601; sizes `4096`, `64KiB`, `256MiB`, `1GiB`.

| Flag | Variable | Key | Default | What it does |
|---|---|---|---|---|
";

const TAIL: &str = "
An example for one of three nodes, as `campanile init` creates it. Paths of keys and tokens are relative to the file:

```toml
node = 1
data = \"/var/lib/campanile\"
listen = \"10.0.0.1:7701\"
peer = \"10.0.0.1:7801\"
log_format = \"json\"
tokens = \"tokens.toml\"
secret_keys = \"secrets.toml\"
tls_cert = \"node.pem\"
tls_key = \"node.key\"
peer_cert = \"node.pem\"
peer_key = \"node.key\"
peer_ca = \"ca.pem\"

[cluster]
1 = \"10.0.0.1:7801\"
2 = \"10.0.0.2:7801\"
3 = \"10.0.0.3:7801\"
```
";

fn page() -> String {
    let defaults = toml::Table::try_from(Settings::defaults()).unwrap();
    let mut command = Settings::augment_args(Command::new("serve"));
    command.build();
    let mut text = HEAD.to_owned();
    for setting in command.get_arguments().filter(|setting| setting.get_id() != "help") {
        let key = setting.get_id().as_str();
        let flag = setting.get_long().unwrap();
        let variable = setting.get_env().unwrap().to_str().unwrap();
        assert_eq!(flag, key.replace('_', "-"), "the flag must match the key");
        assert_eq!(variable, format!("CAMPANILE_{}", key.to_ascii_uppercase()), "the variable must match the key");
        let default =
            defaults.get(key).map_or("none".to_owned(), |value| format!("`{}`", value.to_string().trim_matches('"')));
        let help = setting.get_help().unwrap().to_string().replace('|', "\\|");
        let values: Vec<String> =
            setting.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        let values = if values.is_empty() { values.concat() } else { format!(": {}", values.join(" or ")) };
        let reload = if RELOADED.contains(&key) { ". Reloaded on SIGHUP" } else { "" };
        text.push_str(&format!("| `--{flag}` | `{variable}` | `{key}` | {default} | {help}{values}{reload} |\n"));
    }
    text + TAIL
}

/// Asserts that the file at `path` equals `page`. With `UPDATE_DOCS` set, writes the file first.
pub(crate) fn assert_page_is_current(path: &str, page: &str) {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, page).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(written == page, "{path} is out of date: run UPDATE_DOCS=1 cargo test -p campanile-cli");
}

#[test]
fn configuration_reference_is_current() {
    assert_page_is_current(PAGE, &page());
}
