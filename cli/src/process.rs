//! `campanile serve`: a node as a process. Signals end it, and so does anything fatal.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use campanile_raft::{ReplicaConfig, SnapshotPolicy, Timing};
use campanile_seam::Clock;
use campanile_server::{CommandsConfig, Handlers, Node, NodeConfig, NodeError, Proxies, Rules};
use campanile_store::engine::FsDisk;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::ServeConfig;
use crate::keys::{KeyError, Keys};

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("data directory {path}: {source}")]
    Data { path: String, source: std::io::Error },
    #[error("signals cannot be handled: {0}")]
    Signals(std::io::Error),
    #[error("the path of this program, which runs commands: {0}")]
    Program(std::io::Error),
    #[error("{0}")]
    Proxy(String),
    #[error(transparent)]
    Keys(#[from] KeyError),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Files that a node has a use for. The commands that it runs may have as many open, and some programs go through all that
/// they may have.
const MAX_OPEN_FILES: u64 = 65_536;

/// Runs a node until SIGTERM or SIGINT, then drains it. A second signal ends it at once, and so does anything fatal.
/// SIGHUP reloads its files.
pub async fn serve(config: ServeConfig) -> Result<(), ServeError> {
    raise_file_limit();
    let mut terminate = signal(SignalKind::terminate()).map_err(ServeError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ServeError::Signals)?;
    let hangup = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
    let proxies =
        config.webhook_proxy.as_deref().map_or_else(Proxies::try_from_env, Proxies::all).map_err(ServeError::Proxy)?;
    let disk = FsDisk::open(&config.data)
        .map_err(|source| ServeError::Data { path: config.data.display().to_string(), source })?;
    restrict_data_dir(&config.data);
    let (node_id, drain_timeout) = (config.node, config.drain_timeout.to_std());
    let commands = commands_config(&config)?;
    let keys = Keys::load(&config)?;
    let node_config = node_config(config, commands, &keys, proxies);
    let start = Node::start(node_config, Arc::new(disk), Clock::system());
    let node = tokio::select! {
        node = start => node?,
        // An empty node may wait long for the others; nothing is lost by ending it.
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    // Without it a revoked token of the file would hold for ever.
    node.replica().supervisor().start("the keys", keys.watch(hangup, node.unusable_files_reporter()));
    tracing::info!(node = %node_id, api = node.api_address().map(tracing::field::display), "serving");
    tokio::select! {
        error = node.failed() => return Err(error.into()),
        _ = terminate.recv() => tracing::info!("SIGTERM: draining"),
        _ = interrupt.recv() => tracing::info!("SIGINT: draining"),
    }
    tokio::select! {
        result = node.shutdown(drain_timeout) => result?,
        _ = terminate.recv() => tracing::warn!("second signal: stopping at once"),
        _ = interrupt.recv() => tracing::warn!("second signal: stopping at once"),
    }
    Ok(())
}

/// Lets this process have as many files open as the system allows. Connections are among them, and many systems start a
/// program with a thousand.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let max = limit.maximum.map_or(MAX_OPEN_FILES, |max| max.min(MAX_OPEN_FILES));
    if limit.current.is_some_and(|files| files < max)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(max), ..limit })
    {
        tracing::warn!(%error, "this process cannot have more files open than it was started with");
    }
}

/// Commands may run as others, who are not to read what the node knows. A directory that is not this user's stays as it is.
fn restrict_data_dir(data: &Path) {
    if let Ok(mut permissions) = std::fs::metadata(data).map(|metadata| metadata.permissions()) {
        permissions.set_mode(permissions.mode() & !0o007);
        let _ = std::fs::set_permissions(data, permissions);
    }
}

/// This program, as it runs: what stands in its place by now may be another build, and speak otherwise.
fn running_exe() -> std::io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// What the node may run. This program is its runner.
fn commands_config(config: &ServeConfig) -> Result<Option<CommandsConfig>, ServeError> {
    if config.exec_allow.is_empty() && !config.exec_shell {
        return Ok(None);
    }
    Ok(Some(CommandsConfig {
        runner: running_exe().map_err(ServeError::Program)?,
        rules: Rules {
            programs: config.exec_allow.clone(),
            users: config.exec_users.clone(),
            shell: config.exec_shell,
        },
        at_once: config.exec_at_once,
        logs: Some(config.data.join("logs")),
    }))
}

fn node_config(config: ServeConfig, commands: Option<CommandsConfig>, keys: &Keys, proxies: Proxies) -> NodeConfig {
    NodeConfig {
        trusted_proxies: config.trusted_proxies,
        listen: Some(config.listen),
        tls: keys.api.clone(),
        access: keys.tokens.as_ref().map(|(_, tokens)| tokens.clone()),
        issuers: keys.issuers.as_ref().map(|(_, issuers)| issuers.clone()).unwrap_or_default(),
        insecure: config.insecure,
        vault: keys.vault.as_ref().map(|(_, vault)| vault.clone()).unwrap_or_default(),
        networks: config.networks,
        egress: keys.egress.clone().through(proxies),
        audit_kept: config.audit_retention,
        requests_per_caller: Some(config.requests_per_caller).filter(|allowed| *allowed > 0),
        replica: ReplicaConfig {
            tls: keys.peers.clone(),
            join: config.join,
            max_level: config.max_level,
            timing: Timing {
                heartbeat: config.heartbeat.to_std(),
                election_min: config.election_min.to_std(),
                election_max: config.election_max.to_std(),
                ..Timing::default()
            },
            snapshots: SnapshotPolicy {
                interval: config.snapshot_interval.to_std(),
                ..SnapshotPolicy::after(config.snapshot_log_bytes)
            },
            max_clock_skew: config.max_clock_skew.to_std(),
            ..ReplicaConfig::new(config.node, config.cluster, config.peer, config.advertise_api.unwrap_or_default())
        },
        catch_up_rate: config.catch_up_rate,
        delivery_weight: config.delivery_weight,
        http_connections: config.http_connections,
        http_connections_per_host: config.http_connections_per_host,
        webhook_secret: config.webhook_secret,
        labels: config.labels,
        commands,
        handlers: Handlers::default(),
        min_free_disk_bytes: config.min_free_disk,
    }
}
