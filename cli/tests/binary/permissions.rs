//! Finds by experiment which permissions each command needs. A caller without permissions runs the command, is granted
//! the permission that the error names, and retries until none is missing. The result must match
//! `cli/permissions.txt`, from which the manual takes its table. `UPDATE_DOCS=1` writes that file again.
#![cfg(target_os = "linux")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use campanile_client::Client;
use campanile_model::api::{CreateToken, RoleBody};
use campanile_model::{Grant, Right};

const CAMPANILE: &str = env!("CARGO_BIN_EXE_campanile");
const ROLE: &str = "tries";
/// The timeout of one command, in seconds. `run follow` and `event tail` never end by themselves.
const TIMEOUT_SECS: &str = "5";

/// Every command that calls a cluster, with sample arguments. Those that read a resource before they write
/// it find it: see [`RESOURCES`].
const COMMANDS: &[(&str, &str)] = &[
    ("task create", "a --url http://127.0.0.1:9/"),
    ("task get", "a"),
    ("task list", ""),
    ("task update", "a --label a=b"),
    ("task preview", "a"),
    ("task why", "a"),
    ("task logs", "a"),
    ("task history", "a"),
    ("task diff", "a"),
    ("task purge", "a --yes"),
    ("cluster storage", ""),
    ("task rollback", "a 1"),
    ("task backfill", "a --from 1h"),
    ("run list", ""),
    ("run counts", ""),
    ("forecast", ""),
    ("calendar put", "a --weekdays mon"),
    ("calendar get", "a"),
    ("calendar list", ""),
    ("calendar delete", "a"),
    ("event send", "a"),
    ("event list", ""),
    ("event tail", ""),
    ("event matches", "a"),
    ("event pending", "a"),
    ("event replay", "a"),
    ("event cancel", "a --all"),
    ("hook put", "a --type a --secret a"),
    ("hook get", "a"),
    ("hook list", ""),
    ("hook delete", "a"),
    ("alert put", "a --when missed"),
    ("alert get", "a"),
    ("alert list", ""),
    ("alert test", "existing"),
    ("alert silence", "existing"),
    ("alert unsilence", "existing"),
    ("alert delete", "a"),
    ("plugin install", "tests/plugin.yaml"),
    ("plugin get", "a"),
    ("plugin list", ""),
    ("plugin delete", "a"),
    ("backup create", "/dev/null/a"),
    ("cluster resume", ""),
    ("source put", "a --broker a --topic a"),
    ("source get", "a"),
    ("source list", ""),
    ("source pause", "existing"),
    ("source resume", "existing"),
    ("source seek", "a --to latest"),
    ("source rejected", "a"),
    ("source replay", "a"),
    ("source purge", "a"),
    ("source delete", "a"),
    ("broker put", "a --url nats://127.0.0.1:9"),
    ("broker get", "a"),
    ("broker list", ""),
    ("broker delete", "a"),
    ("apply", "-f ../examples/definitions"),
    ("diff", "-f ../examples/definitions"),
    ("export", ""),
    ("task pause", "a"),
    ("task resume", "a"),
    ("task trigger", "a"),
    ("task runs", "a"),
    ("task ledger", "a"),
    ("task delete", "a"),
    ("run get", "r1"),
    ("run parts", "r1"),
    ("run why", "r1"),
    ("run logs", "r1"),
    ("run follow", ""),
    ("run retry", "r1"),
    ("run retry-now", "r1"),
    ("run settle", "r1 --made"),
    ("run cancel", "r1"),
    ("run move", "--task a --yes"),
    ("run erase", "--run-label a=b --yes"),
    ("run reschedule", "r1 --delay 1h"),
    ("run prioritize", "r1 5"),
    ("workflow graph", "r1"),
    ("workflow run", "a"),
    ("workflow show", "r1"),
    ("workflow approvals", ""),
    ("workflow signal", "r1 a"),
    ("workflow reject", "r1 a"),
    ("workflow retry", "r1"),
    ("workflow pause", "r1"),
    ("workflow resume", "r1"),
    ("workflow cancel", "r1"),
    ("queue list", ""),
    ("queue show", "a"),
    ("queue set", "a --concurrency 1"),
    ("queue pause", "existing"),
    ("queue resume", "existing"),
    ("queue runs", "a"),
    ("queue dead", "a"),
    ("queue replay", "a"),
    ("queue purge", "a"),
    ("queue delete", "a"),
    ("worker run", "--queue existing -- true"),
    ("worker list", ""),
    ("worker pause", "a"),
    ("worker drain", "a"),
    ("worker resume", "a"),
    ("worker forget", "a"),
    ("namespace list", ""),
    ("namespace show", "default"),
    ("namespace create", "a"),
    ("namespace quota", "a --tasks 1"),
    ("namespace networks", "a --deny 10.0.0.0/8"),
    ("namespace delete", "a"),
    ("cluster status", ""),
    ("doctor", ""),
    ("cluster add", "1 127.0.0.1:9"),
    ("cluster remove", "9"),
    ("cluster transfer-leader", "9"),
    ("token list", ""),
    ("token show", "a"),
    ("token create", "a --role viewer"),
    ("token revoke", "a"),
    ("token replace", "a"),
    ("secret list", ""),
    ("secret set", "a"),
    ("secret delete", "a"),
    ("role list", ""),
    ("role set", "a read"),
    ("role delete", "a"),
    ("audit", ""),
    ("whoami", ""),
    ("import crontab", "- --source a"),
];

/// Creates what a command reads first. Without it, the command would fail before it needs its other permissions.
const RESOURCES: [(&str, &str); 4] = [
    ("broker put", "a --url nats://127.0.0.1:9"),
    ("source put", "existing --broker a --topic a"),
    ("alert put", "existing --when missed"),
    ("queue set", "existing --concurrency 1"),
];

/// The commands that call no cluster.
const OFFLINE: [&str; 19] = [
    "manual",
    "backup list",
    "backup verify",
    "restore",
    "data check",
    "data repair",
    "validate",
    "schema",
    "import cronjob",
    "serve",
    "init",
    "dev",
    "chaos",
    "demo",
    "bench",
    "next",
    "runner",
    "completions",
    "workflow validate",
];

/// Runs a command with this token, and returns everything that it printed.
fn run_as(url: &str, ca: &str, token: &str, command: &str, args: &str) -> String {
    let mut process = Command::new("timeout");
    process.args([TIMEOUT_SECS, CAMPANILE]).args(command.split(' ')).args(args.split_whitespace());
    process.env_remove("CAMPANILE_NAMESPACE").envs([
        ("CAMPANILE_ENDPOINT", url),
        ("CAMPANILE_CA", ca),
        ("CAMPANILE_TOKEN", token),
    ]);
    let mut child = process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Some commands do not read standard input.
    let _ = child.stdin.take().unwrap().write_all(b"0 0 * * * http://127.0.0.1:9/\n");
    let output = child.wait_with_output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Returns the missing permission that a command's output names, if any.
fn missing_permission(output: &str) -> Option<Right> {
    let (_, rest) = output.split_once("this requires the ")?;
    let name = rest.split_whitespace().next()?;
    Right::ALL.iter().copied().find(|right| right.as_str() == name)
}

async fn discover_permissions(
    admin: &Client,
    url: &str,
    ca: &str,
    token: &str,
) -> BTreeMap<&'static str, BTreeSet<Right>> {
    let mut required = BTreeMap::new();
    for (command, args) in COMMANDS {
        let mut rights = BTreeSet::new();
        loop {
            admin.put_role(ROLE, &RoleBody::new(rights.iter().copied().collect())).await.unwrap();
            match missing_permission(&run_as(url, ca, token, command, args)) {
                Some(right) if rights.insert(right) => {}
                _ => break,
            }
        }
        required.insert(*command, rights);
    }
    required
}

fn listing(required: &BTreeMap<&str, BTreeSet<Right>>) -> String {
    let mut listing = String::new();
    for (command, _) in COMMANDS {
        let names: Vec<&str> = required[command].iter().map(|right| right.as_str()).collect();
        let names = if names.is_empty() { "token".to_owned() } else { names.join(", ") };
        listing += &format!("{command}: {names}\n");
    }
    listing
}

/// Returns the commands at or below `path` that have no subcommands, as the help lists them.
fn commands_below(path: &[&str]) -> Vec<String> {
    let help = String::from_utf8(Command::new(CAMPANILE).arg("help").args(path).output().unwrap().stdout).unwrap();
    let listing = match help.split_once("\nCommands:\n") {
        Some((_, rest)) => rest.split("\n\n").next().unwrap(),
        None if path.is_empty() => &help,
        None => return vec![path.join(" ")],
    };
    let names = listing.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| name.starts_with(char::is_alphabetic) && *name != "help");
    names.flat_map(|name| commands_below(&[path, &[name]].concat())).collect()
}

#[test]
fn every_command_is_covered() {
    let commands = commands_below(&[]);
    let online: BTreeSet<&str> = commands.iter().map(String::as_str).filter(|name| !OFFLINE.contains(name)).collect();
    assert_eq!(online, COMMANDS.iter().map(|(command, _)| *command).collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn reference_lists_the_permissions_of_each_command() {
    let options = ClusterOptions { nodes: 1, secure: true, ..ClusterOptions::new(CAMPANILE) };
    let cluster = ProcessCluster::start(options).await.unwrap();
    let admin = cluster.client().unwrap();
    let url = cluster.urls().remove(0);
    admin.put_role(ROLE, &RoleBody::new(Vec::new())).await.unwrap();
    let grant = |role: &str| Grant { role: role.into(), ..Grant::default() };
    // The grant on an unused queue gives the caller some access to namespaces. Without any, the error would not name
    // the missing permission.
    let grants = vec![grant(ROLE), Grant { queues: vec!["nobody".into()], ..grant("worker") }];
    let create = CreateToken { name: "tries".into(), grants, expires_in: None };
    let token = admin.create_token(&create).await.unwrap().secret;
    let ca = cluster.keys_dir().unwrap().join("ca.pem");
    let ca = ca.to_str().unwrap();
    let admin_token = std::fs::read_to_string(cluster.keys_dir().unwrap().join("admin.token")).unwrap();
    for (command, args) in RESOURCES {
        let output = run_as(&url, ca, admin_token.trim(), command, args);
        assert!(!output.contains("error"), "{command}: {output}");
    }
    let required = discover_permissions(&admin, &url, ca, &token).await;
    cluster.shutdown(Duration::from_secs(30)).await.unwrap();

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/permissions.txt");
    let expected = listing(&required);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &expected).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), expected, "run with UPDATE_DOCS=1 to write {path}");
}
