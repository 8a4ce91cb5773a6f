//! Loads a node's tokens, certificates and keys at startup, and reloads them when their files change. `serve` and
//! embedded nodes share it.
//!
//! If a changed file is invalid, the node logs the error and keeps the old content.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use campanile_seam as seam;
use campanile_seam::tls::{Tls, TlsError, TlsFiles};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::signal::unix::Signal;
use wait_timeout::ChildExt;

use crate::files::{parse_toml, read_text, text_from};
use crate::{Egress, FileTokens, IssuerConfig, Issuers, ReceiverTls, Vault, VaultKeys};

/// Marks secret keys that are in an environment variable.
pub const ENV_PREFIX: &str = "env:";
/// Marks secret keys that a program prints.
pub const EXEC_PREFIX: &str = "exec:";
/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An `exec:` key program is run again after this many polls.
const POLLS_PER_PROGRAM_RUN: u64 = 60;
/// How long a key program may run. Its output is read only after it exits, so the output must fit into a pipe buffer.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("{path}: {why}", path = path.display())]
    File { path: PathBuf, why: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl KeyError {
    fn path(&self) -> &Path {
        let (Self::File { path, .. } | Self::Tls(TlsError::File { path, .. } | TlsError::Unusable { path, .. })) = self;
        path
    }
}

/// Where a node's keys are.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyFiles {
    /// The API's certificate and key. Setting them turns on HTTPS.
    pub tls: Option<TlsFiles>,
    /// The files for mutual TLS between nodes.
    pub peer_tls: Option<TlsFiles>,
    /// The file of tokens that are not stored in the Raft log. Setting it turns on authentication.
    pub tokens: Option<PathBuf>,
    /// The file of identity providers.
    pub issuers: Option<PathBuf>,
    /// The source of the keys that encrypt secrets: a file, `env:NAME` or `exec:PROGRAM`.
    pub secret_keys: Option<PathBuf>,
    /// The file of TLS settings for webhooks, by host name.
    pub webhook_tls: Option<PathBuf>,
}

#[derive(Default)]
pub struct Keys {
    pub api: Option<Tls>,
    pub peers: Option<Tls>,
    pub tokens: Option<(PathBuf, FileTokens)>,
    pub issuers: Option<(PathBuf, Issuers)>,
    pub vault: Option<(PathBuf, Vault)>,
    webhook_tls: Option<PathBuf>,
    pub egress: Egress,
}

/// The paths of the TLS files for one webhook host: see [`ReceiverTls`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReceiverFiles {
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl Keys {
    pub fn load(config: &KeyFiles) -> Result<Self, KeyError> {
        let tls = |files: &Option<_>| files.clone().map(Tls::load).transpose();
        let read = |path: &PathBuf| Ok::<_, KeyError>((path.clone(), FileTokens::new(read_toml(path)?)));
        let issuers = |path: &PathBuf| {
            let issuers = Issuers::default();
            read_issuers(path, &issuers).into_iter().collect::<Result<Vec<_>, _>>()?;
            Ok::<_, KeyError>((path.clone(), issuers))
        };
        let vault = |path: &PathBuf| {
            let vault = Vault::new(read_secret_keys(path)?).map_err(|error| unusable(path, &error))?;
            Ok::<_, KeyError>((path.clone(), vault))
        };
        let egress = Egress::default();
        if let Some(path) = &config.webhook_tls {
            read_webhook_tls(path, &egress)?;
        }
        Ok(Self {
            webhook_tls: config.webhook_tls.clone(),
            egress,
            api: tls(&config.tls)?,
            peers: tls(&config.peer_tls)?,
            tokens: config.tokens.as_ref().map(read).transpose()?,
            issuers: config.issuers.as_ref().map(issuers).transpose()?,
            vault: config.secret_keys.as_ref().map(vault).transpose()?,
        })
    }

    /// Returns whether there is anything to [watch](Self::watch).
    pub fn has_files(&self) -> bool {
        let Self { api, peers, tokens, issuers, vault, webhook_tls, egress: _ } = self;
        [api.is_some(), peers.is_some(), tokens.is_some(), issuers.is_some(), vault.is_some(), webhook_tls.is_some()]
            .contains(&true)
    }

    /// Reloads the files every second and at each `hangup`, and reports those that cannot be used. Returns only if reading
    /// them panics.
    pub async fn watch(self, mut hangup: Option<Signal>, report_unusable: impl Fn(Vec<String>)) {
        let keys = Arc::new(self);
        let mut last_failure = String::new();
        let mut failed_program = None;
        for round in 1_u64.. {
            let signalled = async {
                match &mut hangup {
                    Some(hangup) => hangup.recv().await,
                    None => std::future::pending().await,
                }
            };
            let is_hangup = seam::timeout(POLL_INTERVAL, signalled).await.is_some();
            if is_hangup {
                tracing::info!("SIGHUP: reading tokens, keys and certificates again");
            }
            let shared = keys.clone();
            let run_program = is_hangup || round.is_multiple_of(POLLS_PER_PROGRAM_RUN);
            // A key program can block for seconds.
            let Ok(results) = seam::run_blocking(move || shared.reload(run_program)).await else { return };
            let errors = || results.iter().filter_map(|result| result.as_ref().err());
            let paths = || errors().map(|error| error.path().display().to_string());
            if run_program {
                failed_program = paths().find(|path| path.starts_with(EXEC_PREFIX));
            }
            report_unusable(paths().chain(failed_program.clone()).collect());
            let failure = errors().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            if failure != last_failure && !failure.is_empty() {
                tracing::error!(failure, "a file cannot be used; keeping its previous content");
            }
            last_failure = failure;
            if results.iter().any(|result| matches!(result, Ok(true))) {
                tracing::info!("tokens or certificates were read again");
            }
        }
    }

    /// Reloads every file. Returns for each whether it changed, or why it cannot be used. One bad file does not stop
    /// the others from loading.
    fn reload(&self, run_program: bool) -> Vec<Result<bool, KeyError>> {
        let reload = |tls: &Tls| tls.reload().map_err(KeyError::from);
        let mut results = Vec::from_iter(self.peers.as_ref().map(reload));
        // Only the peers' check can tell that a certificate is bad, and the API may have the same file.
        if !matches!(&results[..], [Err(error)] if Some(error.path()) == self.api.as_ref().map(Tls::cert_path)) {
            results.extend(self.api.as_ref().map(reload));
        }
        if let Some((path, tokens)) = &self.tokens {
            results.push(read_toml(path).map(|read| tokens.replace(read)));
        }
        if let Some((path, issuers)) = &self.issuers {
            results.extend(read_issuers(path, issuers));
        }
        if let Some(path) = &self.webhook_tls {
            results.push(read_webhook_tls(path, &self.egress));
        }
        let is_due = |path: &Path| run_program || !path.to_string_lossy().starts_with(EXEC_PREFIX);
        if let Some((path, vault)) = self.vault.as_ref().filter(|(path, _)| is_due(path)) {
            let replace = |keys| vault.replace(keys).map_err(|error| unusable(path, &error));
            results.push(read_secret_keys(path).and_then(replace));
        }
        results
    }
}

/// Reloads the issuers, and the key sets that are local files. Returns for each file whether it changed.
fn read_issuers(path: &Path, issuers: &Issuers) -> Vec<Result<bool, KeyError>> {
    let all = match read_toml(path).and_then(|all| with_client_secrets(path, all)) {
        Ok(all) => all,
        Err(error) => return vec![Err(error)],
    };
    let invalid = all.iter().find_map(|(name, issuer)| Some(format!("{name}: {}", issuer.check().err()?)));
    if let Some(why) = invalid {
        return vec![Err(unusable(path, &why))];
    }
    let in_files = all.iter().filter(|(_, issuer)| !issuer.is_asked());
    let in_files: Vec<_> = in_files.map(|(name, issuer)| (name.clone(), issuer.keys.clone())).collect();
    let changed = issuers.configure(all);
    let load_keys = |(name, source): (String, String)| {
        let keys = path.parent().unwrap_or(Path::new("")).join(&source);
        let text = read_text(&keys).map_err(|error| unusable(&keys, &error))?;
        issuers.learn(&name, &source, &text).map_err(|error| unusable(&keys, &error))
    };
    std::iter::once(Ok(changed)).chain(in_files.into_iter().map(load_keys)).collect()
}

fn with_client_secrets(
    path: &Path,
    mut issuers: BTreeMap<String, IssuerConfig>,
) -> Result<BTreeMap<String, IssuerConfig>, KeyError> {
    for sign_in in issuers.values_mut().filter_map(|issuer| issuer.sign_in.as_mut()) {
        let Some(file) = &sign_in.client_secret_file else { continue };
        let file = path.parent().unwrap_or(Path::new("")).join(file);
        let text = read_text(&file).map_err(|error| unusable(&file, &error))?;
        if text.trim().is_empty() {
            return Err(unusable(&file, &"it has no client secret"));
        }
        sign_in.client_secret = Some(text.trim().to_owned());
    }
    Ok(issuers)
}

/// Reloads the TLS settings for webhooks and the files that they name. Returns whether anything changed.
fn read_webhook_tls(path: &Path, egress: &Egress) -> Result<bool, KeyError> {
    let all: BTreeMap<String, ReceiverFiles> = read_toml(path)?;
    let read = |file: PathBuf| {
        let file = path.parent().unwrap_or(Path::new("")).join(file);
        std::fs::read(&file).map_err(|error| unusable(&file, &error))
    };
    let contents = |(name, files): (String, ReceiverFiles)| {
        let identity = match (files.cert, files.key) {
            (Some(cert), Some(key)) => Some((read(cert)?, read(key)?)),
            (None, None) => None,
            _ => return Err(unusable(path, &format!("{name:?} needs both cert and key, or neither"))),
        };
        Ok((name, ReceiverTls { ca: files.ca.map(read).transpose()?, identity }))
    };
    let all = all.into_iter().map(contents).collect::<Result<_, _>>()?;
    egress.replace(all).map_err(|why| unusable(path, &why))
}

/// Reads the keys that encrypt secrets from a file, a variable (`env:NAME`), or a program's output (`exec:PROGRAM`).
fn read_secret_keys(source: &Path) -> Result<VaultKeys, KeyError> {
    let text = source.to_string_lossy();
    let content = if let Some(name) = text.strip_prefix(ENV_PREFIX) {
        std::env::var(name).map_err(|error| unusable(source, &error))?
    } else if let Some(program) = text.strip_prefix(EXEC_PREFIX) {
        run_key_program(program).map_err(|error| unusable(source, &error))?
    } else {
        read_text(source).map_err(|error| unusable(source, &error))?
    };
    // Drop the parser's error, because it quotes the line, which may hold a key.
    toml::from_str(&content).map_err(|_| unusable(source, &"the content is not in the format of a --secret-keys file"))
}

/// Runs a program and returns its output. Kills it after [`PROGRAM_TIMEOUT`], so that it cannot block other reloads.
fn run_key_program(program: &str) -> io::Result<String> {
    let mut child = Command::new(program).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let Some(status) = child.wait_timeout(PROGRAM_TIMEOUT)? else {
        child.kill()?;
        child.wait()?;
        return Err(io::Error::other(format!("the program did not exit within {} s", PROGRAM_TIMEOUT.as_secs())));
    };
    if !status.success() {
        return Err(io::Error::other(status.to_string()));
    }
    child.stdout.take().map_or(Ok(String::new()), text_from)
}

pub fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<T, KeyError> {
    let text = read_text(path).map_err(|error| unusable(path, &error))?;
    parse_toml(&text).map_err(|error| unusable(path, &error))
}

fn unusable(path: &Path, why: &dyn std::fmt::Display) -> KeyError {
    KeyError::File { path: path.to_owned(), why: why.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_file_does_not_block_other_reloads() {
        let directory = tempfile::tempdir().unwrap();
        let [tokens, webhook_tls, secret_keys] =
            ["tokens", "webhook_tls", "keys"].map(|name| directory.path().join(name));
        std::fs::write(&tokens, "nonsense").unwrap();
        std::fs::write(&webhook_tls, "[\"a.example\"]\n").unwrap();
        let keys = Keys {
            api: None,
            peers: None,
            tokens: Some((tokens, FileTokens::default())),
            issuers: None,
            vault: Some((secret_keys, Vault::default())),
            webhook_tls: Some(webhook_tls),
            egress: Egress::default(),
        };
        let results = keys.reload(false);
        assert!(matches!(&results[..], [Err(_), Ok(true), Err(_)]), "{results:?}");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn secret_keys_load_from_a_program_or_variable() {
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("keys");
        let print = |text: &str| {
            std::fs::write(&program, format!("#!/bin/sh\n{text}\n")).unwrap();
            std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
            read_secret_keys(format!("{EXEC_PREFIX}{}", program.display()).as_ref())
        };
        let keys = print("printf 'active = \"a\"\n[keys]\na = \"x\"\n'").unwrap();
        assert_eq!((keys.active.as_str(), keys.keys.len()), ("a", 1));
        assert!(print("exit 3").unwrap_err().to_string().contains('3'));
        assert!(print("exec sleep 60").unwrap_err().to_string().contains("did not exit"));
        let message = print("echo hush").unwrap_err().to_string();
        assert!(!message.contains("hush"), "{message}");
        std::fs::write(&program, "active = hush").unwrap();
        let message = read_secret_keys(&program).unwrap_err().to_string();
        assert!(!message.contains("hush"), "{message}");
        let unset = read_secret_keys("env:CAMPANILE_NOBODY_SETS_THIS".as_ref()).unwrap_err().to_string();
        assert!(unset.contains("CAMPANILE_NOBODY_SETS_THIS"), "{unset}");
    }
}
