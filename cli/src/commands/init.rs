//! The `init` command: creates the CA, the keys and the admin token of a new cluster, and a configuration directory for
//! each node. It needs no network.
//!
//! It never overwrites a file. Run again, it creates only what is missing, which needs the CA's key, and names the files
//! that are out of date. An additional node is configured to join the existing cluster. A node whose certificate was
//! deleted gets a new one for its existing key.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::{Grant, NodeId};
use campanile_seam::tls::{names_host, node_name};
use campanile_server::{FileToken, VaultKeys, new_token, read_token};
use clap::Args;
use rand::Rng;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use serde::Serialize;

use super::failure::Failure;
use super::output::{Output, key_values};
use super::words::shell_word;
use crate::config::Cluster;
use crate::files::{parse_toml, read_text};

/// The API port of a node that `--listen` does not name.
const API_PORT: u16 = 7701;
/// How many years certificates are valid: the CA's, and below a node's.
const CA_YEARS: i16 = 10;
const NODE_YEARS: i16 = 2;
pub const ADMIN: &str = "admin";

#[derive(Debug, Args)]
pub struct Init {
    /// Directory to write to; created if it is missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The nodes of the cluster and their peer addresses
    #[arg(long, value_name = "ID=HOST:PORT,...")]
    cluster: Cluster,
    /// API addresses of the nodes [default: port 7701 on each node's peer host]
    #[arg(long, value_name = "ID=HOST:PORT,...")]
    listen: Option<Cluster>,
    /// Data directory of each node. Nodes that share a machine each get a subdirectory node-ID
    #[arg(long, value_name = "DIR", default_value = "/var/lib/campanile")]
    data: PathBuf,
}

/// What `init` created, and how to connect to the cluster.
#[derive(Debug, Serialize)]
struct InitReport {
    directory: PathBuf,
    /// Nodes whose directories are new.
    nodes: Vec<NodeId>,
    /// Existing nodes that got a new certificate.
    renewed: Vec<NodeId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stale: Vec<StaleFile>,
    ca: PathBuf,
    token: PathBuf,
    endpoints: String,
    /// Whether the new nodes join an existing cluster.
    join: bool,
}

/// An existing file that differs from what `init` would write now.
#[derive(Debug, Serialize)]
struct StaleFile {
    path: PathBuf,
    why: String,
}

impl Init {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let Self { directory, cluster, listen, data } = self;
        let listen = api_addresses(&cluster.0, listen.map(|listen| listen.0).unwrap_or_default())?;
        fs::create_dir_all(&directory).map_err(|error| unwritable(&directory, &error))?;
        let members = members(&cluster.0);
        let join = must_join(&directory, &members)?;
        let ca = Authority::load_or_create(&directory)?;
        let tokens = load_or_create_tokens(&directory)?;
        let secrets = load_or_create_secret_keys(&directory)?;
        let mut created = Vec::new();
        let mut renewed = Vec::new();
        let mut stale = Vec::new();
        for (id, peer) in &cluster.0 {
            let node_dir = directory.join(format!("node-{id}"));
            let cert = node_dir.join("node.pem");
            fs::create_dir_all(&node_dir).map_err(|error| unwritable(&node_dir, &error))?;
            let is_new = !node_dir.join("campanile.toml").exists() && !cert.exists();
            let is_alone = cluster.0.values().filter(|other| machine(other) == machine(peer)).count() == 1;
            let data = if is_alone { data.clone() } else { data.join(format!("node-{id}")) };
            let settings = node_config_toml(*id, &listen[id], peer, &members, join, &data)?;
            for (name, text, mode) in [
                ("ca.pem", &ca.pem, 0o644),
                ("tokens.toml", &tokens, 0o600),
                ("secrets.toml", &secrets, 0o600),
                ("campanile.toml", &settings, 0o644),
            ] {
                let file = node_dir.join(name);
                if !file.exists() {
                    write_new(&file, text, mode)?;
                }
            }
            stale.extend(stale_files(&directory, &node_dir, peer, &cluster.0));
            if cert.exists() {
                continue;
            }
            // Write the certificate last, because its presence marks the directory as complete.
            write_new(
                &cert,
                &ca.sign(*id, &load_or_create_key(&node_dir.join("node.key"))?, [peer, &listen[id]])?,
                0o644,
            )?;
            if is_new { created.push(*id) } else { renewed.push(*id) }
        }
        let endpoints: Vec<String> = listen.iter().map(|(id, address)| endpoint(address, &cluster.0[id])).collect();
        let report = InitReport {
            ca: directory.join("ca.pem"),
            token: directory.join("admin.token"),
            endpoints: endpoints.join(","),
            join: join && !created.is_empty(),
            nodes: created,
            renewed,
            stale,
            directory,
        };
        for StaleFile { path, why } in &report.stale {
            output.note(&format!("warning: {} is out of date: {why}", path.display()));
        }
        if !report.stale.is_empty() {
            output.note("edit each of these files, or delete it and run this command again; then copy it to its node");
        }
        output.print(&report, describe)
    }
}

/// Compares a node's directory with the members, and with the files that all nodes share.
fn stale_files(directory: &Path, node_dir: &Path, peer: &str, cluster: &BTreeMap<NodeId, String>) -> Vec<StaleFile> {
    let mut stale = Vec::new();
    let mut add = |name: &str, why: String| stale.push(StaleFile { path: node_dir.join(name), why });
    let read = |name: &str| read_text(node_dir.join(name)).ok();
    let config: Option<toml::Table> = read("campanile.toml").and_then(|text| toml::from_str(&text).ok());
    if config.is_some_and(|config| config.get("cluster") != Some(&members(cluster))) {
        add("campanile.toml", "its `cluster` has other nodes or addresses than --cluster".into());
    }
    let host = host(peer).trim_matches(['[', ']']);
    if read("node.pem").is_some_and(|pem| !names_host(&pem, host)) {
        add("node.pem", format!("it is not valid for {host}"));
    }
    for name in ["ca.pem", "tokens.toml", "secrets.toml"] {
        if read(name) != read_text(directory.join(name)).ok() {
            add(name, format!("it differs from {}", directory.join(name).display()));
        }
    }
    stale
}

fn describe(report: &InitReport) -> String {
    let InitReport { directory, nodes, renewed, endpoints, join, .. } = report;
    let names = |ids: &[NodeId], file: &str| {
        let names: Vec<String> = ids.iter().map(|id| format!("node-{id}{file}")).collect();
        names.join(", ")
    };
    let is_unchanged = nodes.is_empty() && renewed.is_empty();
    let new = if is_unchanged { "none: all nodes already exist".into() } else { names(nodes, "") };
    let then = if *join { "campanile cluster add ID HOST:PORT, for each new node" } else { "" };
    key_values(vec![
        ("directory", directory.display().to_string()),
        ("new", new),
        ("renewed", names(renewed, "/node.pem")),
        ("copy", if renewed.is_empty() { "" } else { "both node.pem and node.key to each renewed node" }.into()),
        (
            "each node",
            "copy its directory to its machine, and run: campanile serve --config node-ID/campanile.toml".into(),
        ),
        ("client", format!("export CAMPANILE_ENDPOINT={endpoints}")),
        ("", export_command(directory)),
        ("then", then.into()),
        ("keep", "ca.key away from the nodes: anyone who has it can create node certificates".into()),
    ])
}

/// Returns the shell command that gives a client the CA and the admin token of `directory`, wherever it runs later.
pub fn export_command(directory: &Path) -> String {
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    let file = |name: &str| shell_word(&directory.join(name).to_string_lossy());
    format!("export CAMPANILE_CA={} CAMPANILE_TOKEN=\"$(cat {})\"", file("ca.pem"), file("admin.token"))
}

/// Returns each node's API address. Fails if two nodes would share one.
fn api_addresses(
    cluster: &BTreeMap<NodeId, String>,
    mut listen: BTreeMap<NodeId, String>,
) -> Result<BTreeMap<NodeId, String>, Failure> {
    if let Some(id) = listen.keys().find(|id| !cluster.contains_key(id)) {
        return Err(Failure::usage(format!("--listen names node {id}, which is not in --cluster")));
    }
    for (id, peer) in cluster {
        listen.entry(*id).or_insert_with(|| format!("{}:{API_PORT}", host(peer)));
    }
    let mut taken = BTreeMap::new();
    for (id, address) in &listen {
        // Nodes on different machines can share a wildcard address.
        let is_wildcard = ["0.0.0.0", "[::]"].contains(&host(address));
        if let Some(other) = taken.insert(address, id).filter(|_| !is_wildcard) {
            let why = format!(
                "nodes {other} and {id} would both listen at {address}: give each its own address with --listen"
            );
            return Err(Failure::usage(why));
        }
    }
    Ok(listen)
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the machine that an address names, without resolving it. All loopback addresses count as `localhost`.
fn machine(address: &str) -> String {
    let host = host(address).trim_matches(['[', ']']).to_ascii_lowercase();
    if host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback()) { "localhost".into() } else { host }
}

/// Returns the URL of a node's API. For a wildcard address, uses the host of the node's peer address.
fn endpoint(listen: &str, peer: &str) -> String {
    match listen.strip_prefix("0.0.0.0:").or_else(|| listen.strip_prefix("[::]:")) {
        Some(port) => format!("https://{}:{port}", host(peer)),
        None => format!("https://{listen}"),
    }
}

/// Returns the content of `tokens.toml`. Creates that file and the admin token if they are missing.
fn load_or_create_tokens(directory: &Path) -> Result<String, Failure> {
    let secret_path = directory.join("admin.token");
    let path = directory.join("tokens.toml");
    if let Ok(existing) = read_text(&path) {
        return Ok(existing);
    }
    let text = match read_text(&secret_path) {
        Ok(existing) => existing,
        Err(_) => {
            let new = new_token(ADMIN).0 + "\n";
            write_new(&secret_path, &new, 0o600)?;
            new
        }
    };
    let (_, hash) = read_token(text.trim()).ok_or_else(|| {
        Failure::failed(format!("{}: the file does not contain a valid token", secret_path.display()))
    })?;
    let grants = vec![Grant { role: ADMIN.to_owned(), ..Grant::default() }];
    let token = FileToken { hash: Some(hash), grants, ..FileToken::default() };
    let tokens =
        toml::to_string(&BTreeMap::from([(ADMIN, token)])).map_err(|error| Failure::failed(error.to_string()))?;
    write_new(&path, &tokens, 0o600)?;
    Ok(tokens)
}

/// Stores a new secret of the admin token in a directory that `init` created, so that nodes added later get it too.
pub fn store_admin_token(directory: &Path, secret: &str) -> Result<(), Failure> {
    let replace = |path: PathBuf, text: &str| {
        let temp_path = path.with_extension("new");
        let _ = fs::remove_file(&temp_path);
        write_new(&temp_path, text, 0o600)?;
        fs::rename(&temp_path, &path).map_err(|error| unwritable(&path, &error))
    };
    replace(directory.join("admin.token"), &format!("{secret}\n"))?;
    let entries = fs::read_dir(directory).map_err(|error| unwritable(directory, &error))?.flatten();
    let nodes = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("node-"));
    for path in nodes.map(|node| node.path()).chain([directory.to_owned()]).map(|node_dir| node_dir.join("tokens.toml"))
    {
        let Ok(text) = read_text(&path) else { continue };
        let tokens: BTreeMap<String, FileToken> =
            parse_toml(&text).map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        if let (Some(old), Some((_, new))) = (tokens.get(ADMIN).and_then(|token| token.hash), read_token(secret)) {
            // Replace the hash in the text, to keep the file's comments.
            replace(path, &text.replace(&hex::encode(old), &hex::encode(new)))?;
        }
    }
    Ok(())
}

/// Returns the content of `secrets.toml`, the key with which all nodes encrypt secrets. Creates the file if it is
/// missing.
pub fn load_or_create_secret_keys(directory: &Path) -> Result<String, Failure> {
    let path = directory.join("secrets.toml");
    if let Ok(existing) = read_text(&path) {
        return Ok(existing);
    }
    let mut key = [0; 32];
    campanile_seam::secure_rng().fill_bytes(&mut key);
    let keys = [("k1".to_owned(), STANDARD.encode(key))].into();
    let keys = toml::to_string(&VaultKeys { active: "k1".into(), keys });
    let keys = keys.map_err(|error| Failure::failed(error.to_string()))?;
    write_new(&path, &keys, 0o600)?;
    Ok(keys)
}

/// Returns the `cluster` table of a node's configuration file.
fn members(cluster: &BTreeMap<NodeId, String>) -> toml::Value {
    let nodes = cluster.iter().map(|(id, address)| (id.to_string(), toml::Value::String(address.clone())));
    toml::Value::Table(nodes.collect())
}

/// Returns whether new nodes must join instead of bootstrapping: other nodes exist, and none of them is configured to
/// bootstrap with exactly these members.
fn must_join(directory: &Path, members: &toml::Value) -> Result<bool, Failure> {
    let entries = fs::read_dir(directory).map_err(|error| unwritable(directory, &error))?.flatten();
    let nodes = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("node-"));
    let settings = nodes.filter_map(|node| read_text(node.path().join("campanile.toml")).ok());
    let configs: Vec<toml::Table> = settings.map(|text| toml::from_str(&text).unwrap_or_default()).collect();
    let bootstraps_members =
        |config: &toml::Table| !config.contains_key("join") && config.get("cluster") == Some(members);
    Ok(!configs.is_empty() && !configs.iter().any(bootstraps_members))
}

fn node_config_toml(
    node: NodeId,
    listen: &str,
    peer: &str,
    members: &toml::Value,
    join: bool,
    data: &Path,
) -> Result<String, Failure> {
    let text = |value: &str| toml::Value::String(value.to_owned());
    let number = i64::try_from(node.0).map_err(|_| Failure::usage(format!("node {node}: the id is too large")))?;
    let mut table = toml::Table::from_iter([("node".to_owned(), toml::Value::Integer(number))]);
    let data = data.display().to_string();
    let files = [
        ("tokens", "tokens.toml"),
        ("secret_keys", "secrets.toml"),
        ("tls_cert", "node.pem"),
        ("tls_key", "node.key"),
        ("peer_cert", "node.pem"),
        ("peer_key", "node.key"),
        ("peer_ca", "ca.pem"),
    ];
    let all = [("data", data.as_str()), ("listen", listen), ("peer", peer)].into_iter().chain(files);
    table.extend(all.map(|(key, value)| (key.to_owned(), text(value))));
    if join {
        table.insert("join".to_owned(), toml::Value::Boolean(true));
    }
    table.insert("cluster".to_owned(), members.clone());
    let table = toml::to_string(&table).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(format!("# Paths of keys and tokens are relative to this file. They are reloaded when they change.\n{table}"))
}

/// The CA that signs the nodes' certificates.
struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn load_or_create(directory: &Path) -> Result<Self, Failure> {
        let cert = directory.join("ca.pem");
        let key = directory.join("ca.key");
        let params = Self::params()?;
        if let Ok(pem) = read_text(&cert) {
            let key_pem = read_text(&key).map_err(|error| {
                let why = "the key of the existing CA is needed to create node certificates";
                Failure::failed(format!("{}: {error}; {why}", key.display()))
            })?;
            let key_pair = KeyPair::from_pem(&key_pem).map_err(|error| certificate_error(&error))?;
            return Ok(Self { pem, issuer: Issuer::new(params, key_pair) });
        }
        let key = load_or_create_key(&key)?;
        let pem = params.self_signed(&key).map_err(|error| certificate_error(&error))?.pem();
        write_new(&cert, &pem, 0o644)?;
        Ok(Self { pem, issuer: Issuer::new(params, key) })
    }

    fn params() -> Result<CertificateParams, Failure> {
        let mut params = params_valid_for(Vec::new(), CA_YEARS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, "Campanile cluster CA");
        Ok(params)
    }

    /// Signs a certificate for a node's key. It covers the node's peer name, the hosts of `addresses`, and localhost.
    fn sign(&self, node: NodeId, key: &KeyPair, addresses: [&String; 2]) -> Result<String, Failure> {
        let hosts = addresses.iter().map(|address| host(address).trim_start_matches('[').trim_end_matches(']'));
        let mut names: Vec<String> =
            hosts.filter(|host| !["0.0.0.0", "::"].contains(host)).map(str::to_owned).collect();
        names.extend([node_name(node.0), "localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()]);
        names.sort();
        names.dedup();
        let mut params = params_valid_for(names, NODE_YEARS)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.distinguished_name.push(DnType::CommonName, node_name(node.0));
        params.signed_by(key, &self.issuer).map(|cert| cert.pem()).map_err(|error| certificate_error(&error))
    }
}

/// Loads the private key of a node or of the CA, or creates it if the file is missing.
fn load_or_create_key(file: &Path) -> Result<KeyPair, Failure> {
    if let Ok(pem) = read_text(file) {
        return KeyPair::from_pem(&pem).map_err(|error| certificate_error(&error));
    }
    let new = KeyPair::generate().map_err(|error| certificate_error(&error))?;
    write_new(file, &new.serialize_pem(), 0o600)?;
    Ok(new)
}

/// Returns certificate parameters that are valid for `years`, starting yesterday to tolerate wrong clocks.
fn params_valid_for(names: Vec<String>, years: i16) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(names).map_err(|error| certificate_error(&error))?;
    let today = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::UTC).date();
    let day = |date: jiff::civil::Date| date_time_ymd(date.year().into(), date.month() as u8, date.day() as u8);
    params.not_before = day(today.yesterday().unwrap_or(today));
    params.not_after = day(today.saturating_add(jiff::Span::new().years(years)));
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params)
}

fn certificate_error(error: &rcgen::Error) -> Failure {
    Failure::failed(format!("cannot create a certificate: {error}"))
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}

/// Creates and syncs a file. Fails if it already exists.
fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let mut file = file.map_err(|error| unwritable(path, &error))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        // Otherwise the next `init` would treat the partial file as complete.
        let _ = fs::remove_file(path);
        unwritable(path, &error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_export_command_has_absolute_and_quoted_paths() {
        let here = std::env::current_dir().unwrap();
        let command = export_command(Path::new("my keys"));
        assert!(command.contains(&format!("CAMPANILE_CA='{}/my keys/ca.pem'", here.display())), "{command}");
    }
}
