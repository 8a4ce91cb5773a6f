//! Validates plug-ins, and the targets that call them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::{
    Millis, PluginLimits, PluginModule, PluginSpec, PluginTarget, PluginVersion, Rejection, Target, TaskSpec, Trigger,
    limits,
};
use sha2::{Digest, Sha256};

use super::triggers::check_triggers;
use super::{check_labels, check_max, check_range, invalid, limit};
use crate::auth::check_no_token;

/// Validates the name of a plug-in or of a version. `symbols` are allowed beside letters and digits.
fn check_word(field: &str, word: &str, symbols: &str) -> Result<(), Rejection> {
    check_max(field, "the length in bytes", word.len(), limits::PLUGIN_NAME_BYTES)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || (c != ' ' && symbols.contains(c));
    if !word.chars().all(is_allowed) || !word.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        let message =
            format!("{word:?} is not valid: use letters, digits and {symbols} and start with a letter or digit");
        return Err(invalid(field, message));
    }
    check_no_token(word).map_err(|rejection| rejection.with_field(field))
}

const NAME_SYMBOLS: &str = ". _ -";
const VERSION_SYMBOLS: &str = ". _ - +";

pub(super) fn check_plugin_target(target: &PluginTarget) -> Result<(), Rejection> {
    check_word("target.plugin.name", &target.name, NAME_SYMBOLS)?;
    target.version.iter().try_for_each(|version| check_word("target.plugin.version", version, VERSION_SYMBOLS))?;
    check_labels("target.plugin.labels", &target.labels)
}

/// Returns the definition of the task that calls a plug-in for its hooks.
pub fn hook_task(plugin: &str, hooks: Vec<Trigger>) -> TaskSpec {
    TaskSpec { triggers: hooks, ..TaskSpec::plain(Vec::new(), Target::Plugin(PluginTarget::new(plugin))) }
}

/// Validates a plug-in, and returns the rows to store. This compiles the module, which can take a second.
pub fn read_plugin(name: &str, spec: PluginSpec) -> Result<(PluginVersion, PluginModule), Rejection> {
    let PluginSpec { version, module, hooks, limits, .. } = spec;
    check_word("name", name, NAME_SYMBOLS)?;
    check_word("version", &version, VERSION_SYMBOLS)?;
    check_limits(&limits)?;
    let task = hook_task(name, hooks);
    check_triggers(&task).map_err(|rejection| {
        let field = rejection.field.as_ref().map(|field| field.replacen("triggers", "hooks", 1));
        Rejection { field, ..rejection }
    })?;
    // The program `base64` breaks its output into lines.
    let module = STANDARD.decode(module.replace(['\r', '\n'], ""));
    let module = module.map_err(|error| invalid("module", format!("the module is not in base64: {error}")))?;
    check_max("module", "the module's size in bytes", module.len(), limits::PLUGIN_BYTES)?;
    check_module(&module, &limits).map_err(|message| invalid("module", message))?;
    let sha256 = hex::encode(Sha256::digest(&module));
    let version = PluginVersion { name: version, sha256, bytes: module.len() as u64, hooks: task.triggers, limits };
    Ok((version, PluginModule(module)))
}

fn check_limits(given: &PluginLimits) -> Result<(), Rejection> {
    for (field, value, max) in [
        ("limits.fuel", given.fuel, limits::PLUGIN_FUEL_MAX),
        ("limits.memory_mib", given.memory_mib.into(), limits::PLUGIN_MEMORY_MIB_MAX.into()),
    ] {
        if !(1..=max).contains(&value) {
            return Err(limit(field, format!("{value} is not between 1 and {max}")));
        }
    }
    check_range("limits.timeout", given.timeout, Millis(1), limits::PLUGIN_TIMEOUT_MAX)
}

#[cfg(feature = "plugins")]
fn check_module(module: &[u8], limits: &PluginLimits) -> Result<(), String> {
    campanile_plugins::Module::compile(module)?.check_fits(limits)
}

#[cfg(not(feature = "plugins"))]
fn check_module(_: &[u8], _: &PluginLimits) -> Result<(), String> {
    Err("this node was built without the feature `plugins`, and cannot check a module".to_owned())
}
