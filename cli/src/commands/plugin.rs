//! The `plugin` command: installs WebAssembly plug-ins from their manifests.

use std::io::Read;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_client::Client;
use campanile_model::api::{PluginVersionView, PluginView};
use campanile_model::json::Text;
use campanile_model::{Code, Need, PluginLimits, PluginSpec, Rejection, Trigger, limits};
use clap::Subcommand;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::apply::references::warn_about_users;
use super::failure::{Failure, Locate};
use super::output::{Output, or_dash, table};
use super::times::Clock;
use campanile_definitions::documents::{self, Document};

/// The manifest in a plug-in's directory.
const MANIFEST: &str = "plugin.yaml";

#[derive(Debug, Subcommand)]
pub enum Plugin {
    /// Install a version of a plug-in, and make it the current version
    Install {
        /// The manifest, or a directory with a plugin.yaml
        #[arg(value_name = "PATH")]
        manifest: String,
    },
    /// Show the versions of a plug-in
    #[command(visible_alias = "show")]
    Get {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List plug-ins with their current versions
    List,
    /// Delete all versions of a plug-in, and its hooks
    #[command(visible_alias = "uninstall")]
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

impl Plugin {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Install { manifest } => {
                let document = read_manifest(&manifest)?;
                let (name, spec) = read_plugin(&document).map_err(|failure| document.locate(failure))?;
                let versions_before = versions(client, &name).await;
                let written = client.put_plugin(&name, &spec).await.map_err(Failure::from);
                let locate =
                    |failure: Failure| if failure.field().is_some() { document.locate(failure) } else { failure };
                output.written("plug-in", &written.map_err(locate)?)?;
                let kept = versions(client, &name).await;
                if let Some(deleted) =
                    versions_before.iter().find(|version| !kept.is_empty() && !kept.contains(version))
                {
                    output.note(&format!("deleted version {deleted} to make room"));
                    let is_deleted = |need: Need<'_>| matches!(need, Need::Plugin(used) if used.name == name && used.version.as_ref() == Some(deleted));
                    warn_about_users(client, output, is_deleted, "their attempts will fail").await;
                }
                Ok(())
            }
            Self::Get { name } => output
                .print(&client.get_plugin(&name).await?, |plugin| describe(std::slice::from_ref(plugin), usize::MAX)),
            Self::List => output.print(client.list_plugins().await?.as_slice(), |plugins| describe(plugins, 1)),
            Self::Delete { name } => {
                client.delete_plugin(&name).await?;
                output.note(&format!("deleted plug-in {name}"));
                let is_deleted = |need: Need<'_>| matches!(need, Need::Plugin(used) if used.name == name);
                warn_about_users(client, output, is_deleted, "their attempts will fail").await;
                Ok(())
            }
        }
    }
}

/// Returns the installed versions of a plug-in, newest first, or none if they cannot be read.
async fn versions(client: &Client, name: &str) -> Vec<String> {
    let installed = client.get_plugin(name).await.map(|plugin| plugin.versions).unwrap_or_default();
    installed.into_iter().map(|installed| installed.version).collect()
}

/// Formats the first `versions` of each plug-in.
fn describe(plugins: &[PluginView], versions: usize) -> String {
    let row =
        |name: &str, PluginVersionView { version, installed_at, bytes, hooks, limits, .. }: &PluginVersionView| {
            let hooks: Vec<&str> = hooks.iter().map(|hook| hook.event.kind.as_str()).collect();
            vec![
                name.to_owned(),
                version.clone(),
                Clock::utc().show(*installed_at),
                format!("{} KiB", bytes.div_ceil(1024)),
                format!("{} fuel, {} MiB, {}", limits.fuel, limits.memory_mib, limits.timeout),
                or_dash((!hooks.is_empty()).then(|| hooks.join(", "))),
            ]
        };
    let rows =
        plugins.iter().flat_map(|plugin| plugin.versions.iter().take(versions).map(|one| row(&plugin.name, one)));
    table(&["NAME", "VERSION", "INSTALLED", "SIZE", "LIMITS", "HOOKS"], rows)
}

fn read_manifest(path: &str) -> Result<Document, Failure> {
    if path.ends_with(".wasm") {
        return Err(Failure::usage(format!("{path} is a module; give the manifest that names it, such as {MANIFEST}")));
    }
    let in_directory = Path::new(path).join(MANIFEST).display().to_string();
    let path = if Path::new(path).is_dir() { &in_directory } else { path };
    match <[Document; 1]>::try_from(documents::read(path)?) {
        Ok([document]) => Ok(document),
        Err(_) => Err(Failure::rejected(Code::InvalidField, "a manifest must be one document").at(path)),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    name: String,
    /// A string or a number.
    version: campanile_model::Json,
    /// The path of the module, relative to the manifest.
    module: String,
    /// Each is a trigger, or only the type of its events.
    hooks: Option<Vec<campanile_model::Json>>,
    limits: Option<PluginLimits>,
}

/// Returns the name and the version that a manifest describes, with its module.
fn read_plugin(document: &Document) -> Result<(String, PluginSpec), Failure> {
    if document.json().fields().is_none() {
        return Err(Failure::rejected(
            Code::InvalidField,
            "a manifest must be an object with name, version and module",
        ));
    }
    let manifest: Manifest = parse("", document.json())?;
    let version = Text::from(&manifest.version);
    let version = if version.read::<f64>().is_ok() { version.as_str().to_owned() } else { parse("version", version)? };
    let module = Path::new(document.file_name()).parent().unwrap_or(Path::new("")).join(&manifest.module);
    let mut spec = PluginSpec::new(version, STANDARD.encode(read_module(&module)?));
    spec.limits = manifest.limits.unwrap_or_default();
    for (position, hook) in manifest.hooks.iter().flatten().map(Text::from).enumerate() {
        let trigger = hook.read::<String>().map(Trigger::on).or_else(|_| parse(&format!("hooks[{position}]"), hook));
        spec.hooks.push(trigger?);
    }
    Ok((manifest.name, spec))
}

/// Parses the value at the path `field`.
fn parse<T: DeserializeOwned>(field: &str, value: Text<'_>) -> Result<T, Rejection> {
    serde_path_to_error::deserialize(value).map_err(|error| {
        let path = format!("{field}.{}", error.path());
        let rejection = Rejection::new(Code::InvalidField, campanile_server::humanize(&error.inner().to_string()));
        match path.trim_matches('.') {
            "" => rejection,
            path => rejection.with_field(path),
        }
    })
}

fn read_module(path: &Path) -> Result<Vec<u8>, Rejection> {
    let mut bytes = Vec::new();
    let max = limits::PLUGIN_BYTES;
    let name = path.display();
    let rejection = match std::fs::File::open(path).and_then(|file| file.take(max as u64 + 1).read_to_end(&mut bytes)) {
        Ok(length) if length <= max => return Ok(bytes),
        Ok(_) => Rejection::new(Code::LimitExceeded, format!("{name} is larger than {max} bytes")),
        Err(error) => Rejection::new(Code::InvalidField, format!("cannot read {name}: {error}")),
    };
    Err(rejection.with_field("module"))
}
