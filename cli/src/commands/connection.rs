//! The global options that select a cluster and authenticate to it, and the client built from them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use campanile_client::{Client, ClientBuilder};
use campanile_seam as seam;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use futures::FutureExt;
use rand::Rng;

use super::failure::Failure;
use super::terminal::sanitize;

/// How long a request is retried. An election takes a few seconds, so after this the user is told that there is no
/// leader.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(12);
/// The timeout for a request to one specific node, which needs no leader to respond.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Connection {
    /// API addresses of the nodes; a bare port reuses the preceding host
    #[arg(
        short,
        long,
        global = true,
        env = "CAMPANILE_ENDPOINT",
        value_name = "URL,...",
        default_value = "http://127.0.0.1:7701,7702,7703"
    )]
    endpoint: String,

    /// Namespace to work in
    #[arg(short, long, global = true, env = "CAMPANILE_NAMESPACE", value_name = "NAME", default_value = "default")]
    namespace: String,

    /// Token to authenticate with. Prefer the variable: other users of the machine can see flags
    #[arg(long, global = true, env = "CAMPANILE_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    token: Option<String>,

    /// CA certificates (PEM) to verify the nodes with, instead of the public CAs
    #[arg(long, global = true, env = "CAMPANILE_CA", value_name = "FILE",
        value_parser = OsStringValueParser::new().map(PathBuf::from))]
    ca: Option<PathBuf>,

    /// HTTP proxy to reach the nodes through. Prefer the variable if the URL has a password
    #[arg(long, global = true, env = "CAMPANILE_PROXY", value_name = "URL", hide_env_values = true)]
    forward_proxy: Option<String>,

    /// Reason to record in the audit log and in the task's history
    #[arg(long, global = true, env = "CAMPANILE_REASON", value_name = "TEXT")]
    reason: Option<String>,
}

impl Connection {
    /// Runs one command against the cluster, on this thread.
    pub fn block_on(&self, command: impl AsyncFnOnce(&Client) -> Result<(), Failure>) -> Result<(), Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
        // The box keeps tokio's code from being compiled once for each command.
        runtime.block_on(async { command(&self.client()?).await }.boxed_local())
    }

    pub fn reason(&self) -> &str {
        self.reason.as_deref().unwrap_or_default()
    }

    pub fn endpoints(&self) -> Result<Vec<String>, Failure> {
        endpoints(&self.endpoint)
    }

    /// Returns the URL of the node at `host:port`, with the same scheme as `--endpoint`.
    pub fn node_url(&self, address: &str) -> String {
        let scheme = self.endpoint.split_once("://").map_or("http", |(scheme, _)| scheme);
        format!("{scheme}://{address}")
    }

    /// Returns a client for the single node at `host:port`.
    pub fn node_client(&self, address: &str) -> Result<Client, Failure> {
        let url = self.node_url(address);
        Ok(self.builder(vec![url.clone()], node_timeout(&url))?.build()?)
    }

    /// Returns a client that tries one endpoint once.
    pub fn endpoint_client(&self, url: &str) -> Result<Client, Failure> {
        Ok(self.builder(vec![url.to_owned()], node_timeout(url))?.retries(0).build()?)
    }

    pub fn client(&self) -> Result<Client, Failure> {
        self.client_of(self.endpoints()?)
    }

    pub fn client_of(&self, endpoints: Vec<String>) -> Result<Client, Failure> {
        Ok(self.builder(endpoints, CLUSTER_TIMEOUT)?.build()?)
    }

    fn builder(&self, endpoints: Vec<String>, timeout: Duration) -> Result<ClientBuilder, Failure> {
        let mut builder = Client::builder(endpoints).namespace(&self.namespace).deadline(timeout);
        // An empty variable counts as unset.
        if let Some(token) = self.token.as_deref().filter(|token| !token.is_empty()) {
            builder = builder.token(token)?;
        }
        if let Some(path) = self.ca.as_ref().filter(|path| !path.as_os_str().is_empty()) {
            let pem = crate::files::read_text(path);
            let pem = pem.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
            // A pipe can be read only once.
            builder = if path.is_file() { builder.ca_file(path)? } else { builder.ca(pem) };
        }
        if let Some(url) = self.forward_proxy.as_deref().filter(|url| !url.is_empty()) {
            builder = builder.proxy(url)?;
        }
        if let Some(reason) = self.reason.as_deref().filter(|reason| !reason.is_empty()) {
            builder = builder.reason(reason)?;
        }
        // All requests of one command share an id, so that they can be correlated.
        static ID: LazyLock<String> = LazyLock::new(|| format!("cli-{:016x}", seam::secure_rng().next_u64()));
        Ok(builder.user(&user_at_host())?.request_id(&ID)?)
    }
}

/// Returns the timeout for one node. The lookup of a name takes five seconds for each silent name server.
fn node_timeout(url: &str) -> Duration {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    if address.parse::<SocketAddr>().is_ok() { NODE_TIMEOUT } else { CLUSTER_TIMEOUT }
}

/// Returns the name that a task's history records while authentication is off.
fn user_at_host() -> String {
    let from_variable =
        ["USER", "LOGNAME"].into_iter().filter_map(|name| std::env::var(name).ok()).find(|user| !user.is_empty());
    // Containers often set neither variable.
    let user = from_variable.unwrap_or_else(|| {
        let uid = rustix::process::getuid().as_raw().to_string();
        let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let account = accounts.lines().find(|line| line.split(':').nth(2) == Some(uid.as_str()));
        account.and_then(|line| line.split(':').next()).unwrap_or(&uid).to_owned()
    });
    sanitize(&format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy()), false)
}

/// Expands bare ports: `http://a:1,2,b:3` becomes `http://a:1`, `http://a:2` and `b:3`.
fn endpoints(list: &str) -> Result<Vec<String>, Failure> {
    let mut endpoints: Vec<String> = Vec::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let is_port = item.bytes().all(|byte| byte.is_ascii_digit());
        let endpoint = match (is_port, endpoints.last().and_then(|last| last.rsplit_once(':'))) {
            (false, _) => item.to_owned(),
            (true, Some((host, _))) => format!("{host}:{item}"),
            (true, None) => {
                return Err(Failure::usage(format!("the port {item} in --endpoint has no host before it")));
            }
        };
        endpoints.push(endpoint);
    }
    if endpoints.is_empty() {
        return Err(Failure::usage("--endpoint is empty: give at least one address"));
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_port_reuses_the_preceding_host() {
        let list = endpoints("http://127.0.0.1:7701,7702, node-9:7701,7702").unwrap();
        assert_eq!(list, ["http://127.0.0.1:7701", "http://127.0.0.1:7702", "node-9:7701", "node-9:7702"]);
        assert!(endpoints("7701").is_err());
        assert!(endpoints(" , ").is_err());
    }
}
