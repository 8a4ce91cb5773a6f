//! Runs a node as a process, for `campanile serve`: handles signals, resource limits and fatal errors.

use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use campanile_exporters::{Backups, Otlp};
use campanile_raft::{ReplicaConfig, SnapshotPolicy, Timing};
use campanile_runner::load_check;
use campanile_seam::Clock;
use campanile_server::keys::{KeyError, Keys};
use campanile_server::{CommandsConfig, Handlers, Node, NodeConfig, NodeError, Proxies, Rules};
use campanile_store::engine::FsDisk;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::ServeConfig;

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("data directory {path}: {source}")]
    Data { path: String, source: std::io::Error },
    #[error("run_log {path}: {source}")]
    RunLog { path: String, source: std::io::Error },
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    #[error("exec_allow and exec_shell: {0}")]
    Program(std::io::Error),
    #[error("{0}")]
    Proxy(String),
    #[error("OTEL_* variables: {0}")]
    Traces(String),
    #[error("a restore into {0} has not finished; run it again")]
    Restoring(String),
    #[error(
        "{path} has no node's data, but {parent} around it has; move the data into {path}, or set --data to {parent}"
    )]
    DataAbove { path: String, parent: String },
    #[error(transparent)]
    Keys(#[from] KeyError),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// The highest open file limit that a node asks for. Commands inherit the limit, and some programs iterate over every
/// possible descriptor. macOS may refuse more than its `OPEN_MAX`, whatever the hard limit is.
const MAX_OPEN_FILES: u64 = if cfg!(target_os = "macos") { 10_240 } else { 65_536 };

/// Runs a node until SIGTERM or SIGINT, then drains it. A second signal ends it at once, and so does anything fatal.
/// SIGHUP reloads its files, and the configuration through `reread`.
pub async fn serve(config: ServeConfig, reread: impl Fn() -> Result<ServeConfig, String>) -> Result<(), ServeError> {
    raise_file_limit();
    let mut terminate = signal(SignalKind::terminate()).map_err(ServeError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ServeError::Signals)?;
    let hangup = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
    let mut reload = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
    let proxies =
        config.webhook_proxy.as_deref().map_or_else(Proxies::try_from_env, Proxies::all).map_err(ServeError::Proxy)?;
    if config.data.join(campanile_backup::STAGING).exists() {
        return Err(ServeError::Restoring(config.data.display().to_string()));
    }
    let has_node = |directory: &Path| directory.join("node.json").exists();
    if let Some(parent) = config.data.parent().filter(|parent| has_node(parent) && !has_node(&config.data)) {
        return Err(ServeError::DataAbove {
            path: config.data.display().to_string(),
            parent: parent.display().to_string(),
        });
    }
    let spans = Otlp::from_env(config.node).map_err(ServeError::Traces)?.map(Arc::new);
    let disk = FsDisk::with_block_cache(&config.data, config.block_cache_bytes)
        .map_err(|source| ServeError::Data { path: config.data.display().to_string(), source })?;
    restrict_data_dir(&config.data);
    let node_id = config.node;
    let drain_timeout = config.drain_timeout.to_std();
    let commands = commands_config(&config)?;
    if let Some(path) = config.run_log.as_ref().filter(|path| *path != Path::new("-")) {
        let opened = std::fs::OpenOptions::new().append(true).create(true).mode(0o640).open(path);
        opened.map_err(|source| ServeError::RunLog { path: path.display().to_string(), source })?;
    }
    let keys = Keys::load(&config.keys)?;
    let node_config =
        NodeConfig { spans: spans.clone().map(|spans| spans as _), ..node_config(config, commands, &keys, proxies) };
    let start = Node::start(node_config.clone(), Arc::new(disk), Clock::system());
    let node = tokio::select! {
        node = start => node?,
        // A new node may wait long for its peers, and has nothing to drain.
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    // Without the watcher, a token that is removed from the file would stay valid.
    node.replica().supervisor().start("key-reload", keys.watch(Some(hangup), node.unusable_files_reporter()));
    tracing::info!(node = %node_id, api = node.api_address().map(tracing::field::display), "serving");
    notify_systemd(NotifyState::Ready);
    let signal = loop {
        tokio::select! {
            error = node.failed() => return Err(error.into()),
            _ = terminate.recv() => break "SIGTERM",
            _ = interrupt.recv() => break "SIGINT",
            _ = reload.recv() => match reread().and_then(|config| reload_node(&node, &node_config, config).map_err(|error| error.to_string())) {
                Ok(()) => tracing::info!("SIGHUP: the configuration was reloaded"),
                Err(error) => tracing::error!(error, "SIGHUP: the configuration cannot be used; keeping the previous one"),
            },
        }
    };
    tracing::info!("{signal}: draining");
    notify_systemd(NotifyState::Stopping);
    tokio::select! {
        result = node.shutdown(drain_timeout) => result?,
        _ = terminate.recv() => tracing::warn!("second signal: stopping at once"),
        _ = interrupt.recv() => tracing::warn!("second signal: stopping at once"),
    }
    spans.inspect(|spans| spans.flush());
    Ok(())
}

/// Gives a node the settings that can change while it runs.
fn reload_node(node: &Node, started_with: &NodeConfig, config: ServeConfig) -> Result<(), ServeError> {
    Ok(node.reload(&NodeConfig {
        commands: commands_config(&config)?,
        load_check: load_check(config.exec_max_cpu, config.exec_max_memory),
        delivery_weight: config.delivery_weight,
        labels: config.labels,
        ..started_with.clone()
    })?)
}

/// Does nothing unless systemd has started this process. A node is ready once it listens: if it waited for a leader, a
/// cluster whose machines start one after another would never form.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Raises the soft limit on open files to the hard limit, up to [`MAX_OPEN_FILES`]. Connections count as files, and
/// many systems default to 1,024.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let max = limit.maximum.map_or(MAX_OPEN_FILES, |max| max.min(MAX_OPEN_FILES));
    if limit.current.is_some_and(|files| files < max)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(max), ..limit })
    {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// Removes other users' access to the data directory, because commands may run as those users. Does nothing if this
/// user does not own the directory.
fn restrict_data_dir(data: &Path) {
    if let Ok(mut permissions) = std::fs::metadata(data).map(|metadata| metadata.permissions()) {
        permissions.set_mode(permissions.mode() & !0o007);
        let _ = std::fs::set_permissions(data, permissions);
    }
}

/// Returns a path to the running executable. The file on disk may have been replaced by a build with another runner
/// protocol. Fails where there is no runner, so that no job is claimed only to fail.
pub fn running_exe() -> std::io::Result<PathBuf> {
    if cfg!(target_os = "linux") {
        Ok("/proc/self/exe".into())
    } else {
        Err(std::io::Error::other("commands and agents run only on Linux; use a container, or a worker of an SDK"))
    }
}

/// Returns the configuration for running commands, or `None` if none are allowed. This executable is also the runner.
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
        at_once: config.exec_concurrency,
        logs: None,
    }))
}

fn node_config(config: ServeConfig, commands: Option<CommandsConfig>, keys: &Keys, proxies: Proxies) -> NodeConfig {
    NodeConfig {
        connector: Some(std::sync::Arc::new(campanile_connectors::Connectors)),
        handler_slots: 0,
        slots_by_handler: Default::default(),
        backups: Some(Arc::new(Backups)),
        spans: None,
        preferred_zone: config.preferred_zone,
        trusted_proxies: config.trusted_proxies,
        host_checks_origin: false,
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
        load_check: load_check(config.exec_max_cpu, config.exec_max_memory),
        logs: Some(config.data.join("logs")),
        run_log: config.run_log,
        handlers: Handlers::default(),
        min_free_disk_bytes: config.min_free_disk,
    }
}
