//! Reads a profile from the credentials file and the config file of AWS. Only this process's environment may choose
//! the files and the profile, because a profile can name a program.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Source, keys_from, read_file};
use crate::Result;
use crate::http::variable;

/// Settings that name an identity which cannot be assumed here. No other identity may stand in for it.
const UNSUPPORTED: [&str; 5] = ["role_arn", "web_identity_token_file", "sso_session", "sso_start_url", "login_session"];

type Settings = BTreeMap<String, String>;

/// Returns where the profile's keys come from. That is never a profile.
pub fn source() -> Result<Source> {
    let name = variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned());
    let home = variable(&["HOME"]).unwrap_or_default();
    let path = variable(&["AWS_SHARED_CREDENTIALS_FILE"]).unwrap_or_else(|| format!("{home}/.aws/credentials"));
    let credentials = read_section(&path, |heading| heading == name)?;
    if let Some(keys) = keys_from(|key| credentials.as_ref()?.get(key).cloned()) {
        return Ok(Source::Static(keys));
    }
    let config_path = variable(&["AWS_CONFIG_FILE"]).unwrap_or_else(|| format!("{home}/.aws/config"));
    let config = read_section(&config_path, |heading| {
        shlex::split(heading).is_some_and(|words| words == ["profile", name.as_str()])
            || (heading == "default" && name == "default")
    })?;
    let exists = credentials.is_some() || config.is_some() || name == "default";
    let settings: Settings = config.into_iter().chain(credentials).flatten().collect();
    let setting = |key: &str| settings.get(key).cloned();
    if let Some((role, token_file)) = setting("role_arn").zip(setting("web_identity_token_file")) {
        Ok(Source::WebIdentity { role, token_file })
    } else if let Some(key) = UNSUPPORTED.into_iter().find(|key| settings.contains_key(*key)) {
        Err(format!(
            "this use of {key} is not supported; use another profile with \
             `credential_process = aws configure export-credentials --profile {name}`"
        ))
    } else if let Some(command) = setting("credential_process") {
        Ok(Source::Process { command })
    } else if let Some(keys) = keys_from(setting) {
        Ok(Source::Static(keys))
    } else {
        let is_partial = settings.contains_key("aws_access_key_id") || settings.contains_key("aws_secret_access_key");
        Source::named_service().filter(|_| exists && !is_partial).ok_or_else(|| {
            format!(
                "{path} has no [{name}] with aws_access_key_id and aws_secret_access_key, and {config_path} has no \
                 keys or credential_process for it"
            )
        })
    }
}

/// Returns `None` if the file or the section does not exist.
fn read_section(path: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Option<Settings>> {
    if matches!(Path::new(path).try_exists(), Ok(false)) {
        return Ok(None);
    }
    let text = read_file(path)?;
    let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    if !lines.by_ref().filter_map(|line| line.strip_prefix('[')?.split_once(']')).any(|(name, _)| is_wanted(name)) {
        return Ok(None);
    }
    let mut settings = Settings::new();
    for (key, value) in lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(['=', ':'])) {
        if !value.is_empty() {
            settings.entry(key.trim().to_ascii_lowercase()).or_insert_with(|| value.trim().to_owned());
        }
    }
    Ok(Some(settings))
}
