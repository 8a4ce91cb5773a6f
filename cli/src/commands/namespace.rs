//! The `namespace` command. An update changes only the settings that are named: it reads the others and writes them
//! back.

use campanile_client::Client;
use campanile_model::api::{NamespaceView, PutNamespace};
use campanile_model::{self as model};
use clap::Subcommand;

use super::definition;
use super::failure::Failure;
use super::output::{Output, json_name, key_values, or_dash, table};
use super::queue::{Limit, limit};

#[derive(Debug, Subcommand)]
pub enum Namespace {
    /// List namespaces
    List,
    /// Show a namespace, with its quota, usage and network rules
    #[command(alias = "get")]
    Show {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Create a namespace, unless it already exists
    Create {
        /// Name of the namespace: a-z, 0-9 and -
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Show or change a namespace's quota. Limits that are not named stay as they are, and `none` removes a limit
    Quota {
        #[arg(value_name = "NAME")]
        name: String,
        /// Maximum number of tasks
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        tasks: Option<Limit<u64>>,
        /// Maximum number of live runs; at the limit, no run can be started manually
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        live_runs: Option<Limit<u64>>,
        /// Maximum size of a payload
        #[arg(long, value_name = "BYTES", value_parser = limit::<u32>)]
        payload_bytes: Option<Limit<u32>>,
        /// Maximum API requests per second, across all nodes
        #[arg(long, value_name = "COUNT", value_parser = limit::<u32>)]
        requests_per_second: Option<Limit<u32>>,
        /// Maximum webhooks in flight, across all nodes
        #[arg(long, value_name = "COUNT", value_parser = limit::<u32>)]
        webhooks_in_flight: Option<Limit<u32>>,
        /// How long events are kept, and duplicates are recognised [default: 1h]
        #[arg(long, value_name = "SPAN", value_parser = limit::<model::Millis>)]
        event_window: Option<Limit<model::Millis>>,
        /// Maximum number of events within the window [default: 10000000]
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        events: Option<Limit<u64>>,
        /// Maximum number of delayed matches, and of events that are kept for workflow steps [default: 1000000]
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        pending_events: Option<Limit<u64>>,
        /// Maximum number of jobs that are not due yet [default: 10000000]
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        delayed_runs: Option<Limit<u64>>,
        /// Maximum number of idempotency keys that live longer than ten minutes [default: 10000000]
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        long_idempotency_keys: Option<Limit<u64>>,
        /// Maximum number of dead letters; beyond it, the oldest are evicted [default: 1000000]
        #[arg(long, value_name = "COUNT", value_parser = limit::<u64>)]
        dead_letters: Option<Limit<u64>>,
        /// Maximum size of all dead letters; beyond it, the oldest are evicted [default: 4294967296]
        #[arg(long, value_name = "BYTES", value_parser = limit::<u64>)]
        dead_letter_bytes: Option<Limit<u64>>,
    },
    /// Show or change the networks that a namespace's webhooks may reach, on top of the nodes' configuration. Networks
    /// are added to the current lists, and `none` clears a list
    Networks {
        #[arg(value_name = "NAME")]
        name: String,
        /// Networks to allow although they are denied; link-local addresses and the nodes stay denied
        #[arg(long, value_name = "NETWORK,...", value_delimiter = ',')]
        allow: Vec<String>,
        /// Networks to deny
        #[arg(long, value_name = "NETWORK,...", value_delimiter = ',')]
        deny: Vec<String>,
        /// Networks to remove from both lists
        #[arg(long, value_name = "NETWORK,...", value_delimiter = ',')]
        remove: Vec<String>,
        /// Proxy for the webhooks, such as http://proxy.example:3128
        #[arg(long, value_name = "URL", value_parser = limit::<String>)]
        proxy: Option<Limit<String>>,
    },
    /// Delete an empty namespace
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
        /// Delete its tasks and cancel their runs first
        #[arg(long)]
        force: bool,
    },
}

impl Namespace {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::List => output.print(&client.list_namespaces().await?, |all| describe(all)),
            Self::Show { name } => output.print(&client.get_namespace(&name).await?, show),
            Self::Create { name } => output
                .print(&client.create_namespace(&name).await?, |namespace| describe(std::slice::from_ref(namespace))),
            Self::Quota {
                name,
                tasks,
                live_runs,
                payload_bytes,
                requests_per_second,
                webhooks_in_flight,
                event_window,
                events,
                pending_events,
                delayed_runs,
                long_idempotency_keys,
                dead_letters,
                dead_letter_bytes,
            } => {
                let current = client.get_namespace(&name).await?;
                let old_quota = current.quota.unwrap_or_default();
                let quota = model::Quota {
                    tasks: tasks.unwrap_or(old_quota.tasks),
                    live_runs: live_runs.unwrap_or(old_quota.live_runs),
                    payload_bytes: payload_bytes.unwrap_or(old_quota.payload_bytes),
                    requests_per_second: requests_per_second.unwrap_or(old_quota.requests_per_second),
                    webhooks_in_flight: webhooks_in_flight.unwrap_or(old_quota.webhooks_in_flight),
                    event_window: event_window.unwrap_or(old_quota.event_window),
                    events: events.unwrap_or(old_quota.events),
                    pending_events: pending_events.unwrap_or(old_quota.pending_events),
                    delayed_runs: delayed_runs.unwrap_or(old_quota.delayed_runs),
                    long_idempotency_keys: long_idempotency_keys.unwrap_or(old_quota.long_idempotency_keys),
                    dead_letters: dead_letters.unwrap_or(old_quota.dead_letters),
                    dead_letter_bytes: dead_letter_bytes.unwrap_or(old_quota.dead_letter_bytes),
                };
                let put = PutNamespace { quota: Some(quota), ..PutNamespace::default() };
                update_and_print(client, output, current, (quota != old_quota).then_some(put)).await
            }
            Self::Networks { name, allow, deny, remove, proxy } => {
                let current = client.get_namespace(&name).await?;
                let old_rules = current.networks.clone().unwrap_or_default();
                let is_listed =
                    |network: &&String| old_rules.allow.contains(network) || old_rules.deny.contains(network);
                if let Some(unknown) = remove.iter().find(|network| !is_listed(network)) {
                    return Err(Failure::usage(format!("--remove {unknown}: this network is in neither list")));
                }
                let networks = model::NetworkRules {
                    allow: edit_list(&old_rules.allow, &remove, allow),
                    deny: edit_list(&old_rules.deny, &remove, deny),
                    proxy: proxy.unwrap_or_else(|| old_rules.proxy.clone()),
                };
                let is_changed = networks != old_rules;
                let put = PutNamespace { networks: Some(networks), ..PutNamespace::default() };
                update_and_print(client, output, current, is_changed.then_some(put)).await
            }
            Self::Delete { name, force } => {
                client.delete_namespace(&name, force).await?;
                output.note(&format!("deleted namespace {name}"));
                Ok(())
            }
        }
    }
}

/// Writes `put`, if there is one, and prints what changed. Then prints the namespace.
async fn update_and_print(
    client: &Client,
    output: &mut Output,
    current: NamespaceView,
    put: Option<PutNamespace>,
) -> Result<(), Failure> {
    let Some(put) = put else { return output.print(&current, show) };
    let new = client.put_namespace(&current.name, &put).await?;
    let rules = |view: &NamespaceView| PutNamespace { quota: view.quota, networks: view.networks.clone() };
    output.notes(&definition::diff_settings(&rules(&current), &rules(&new)));
    output.print(&new, show)
}

/// Returns the list without `removed` and with `added`. An added `none` first clears the list.
fn edit_list(current: &[String], removed: &[String], added: Vec<String>) -> Vec<String> {
    let clears_list = added.iter().any(|network| network == "none");
    let mut networks: Vec<String> = current.to_vec();
    networks.retain(|network| !clears_list && !removed.contains(network));
    for network in added {
        if network != "none" && !networks.contains(&network) {
            networks.push(network);
        }
    }
    networks
}

/// Formats a count with its quota, such as `3 of 10`.
fn format_usage(used: u64, allowed: Option<u64>) -> String {
    allowed.map_or_else(|| used.to_string(), |allowed| format!("{used} of {allowed}"))
}

/// Formats all details of one namespace.
fn show(namespace: &NamespaceView) -> String {
    let quota = namespace.quota.unwrap_or_default();
    let networks = namespace.networks.clone().unwrap_or_default();
    let text = |value: Option<u32>| value.map(|value| value.to_string()).unwrap_or_default();
    let if_any = |used, allowed| if (used, allowed) == (0, None) { String::new() } else { format_usage(used, allowed) };
    key_values(vec![
        ("name", namespace.name.clone()),
        ("state", json_name(namespace.state)),
        ("tasks", format_usage(namespace.tasks, quota.tasks)),
        ("live runs", format_usage(namespace.live_runs, quota.live_runs)),
        ("delayed runs", if_any(namespace.delayed_runs, quota.delayed_runs)),
        ("dead letters", if_any(namespace.dead_letters, quota.dead_letters)),
        ("dead letter bytes", if_any(namespace.dead_letter_bytes, quota.dead_letter_bytes)),
        ("dead letters evicted", if_any(namespace.dead_letters_evicted, None)),
        ("dead letters expired", if_any(namespace.dead_letters_expired, None)),
        ("long idempotency keys", if_any(namespace.long_idempotency_keys, quota.long_idempotency_keys)),
        ("max payload bytes", text(quota.payload_bytes)),
        ("requests per second", text(quota.requests_per_second)),
        ("webhooks in flight", text(quota.webhooks_in_flight)),
        ("event window", quota.event_window.map(|window| window.to_string()).unwrap_or_default()),
        ("max events", quota.events.map(|count| count.to_string()).unwrap_or_default()),
        ("max pending events", quota.pending_events.map(|count| count.to_string()).unwrap_or_default()),
        ("allowed networks", networks.allow.join(", ")),
        ("denied networks", networks.deny.join(", ")),
        ("webhook proxy", networks.proxy.unwrap_or_default()),
        ("created", namespace.created_at.map(|at| at.to_string()).unwrap_or_default()),
    ])
}

fn describe(namespaces: &[NamespaceView]) -> String {
    let rows = namespaces.iter().map(|namespace| {
        vec![
            namespace.name.clone(),
            json_name(namespace.state),
            format_usage(namespace.tasks, namespace.quota.and_then(|quota| quota.tasks)),
            format_usage(namespace.live_runs, namespace.quota.and_then(|quota| quota.live_runs)),
            or_dash(namespace.created_at),
        ]
    });
    table(&["NAME", "STATE", "TASKS", "LIVE RUNS", "CREATED"], rows)
}
