//! Redacts the secrets in task definitions, which can be written but never read back.
//!
//! Responses show [`REDACTED`], and a client that sends that back keeps the stored secret. A reference to a namespace's
//! secret is not itself secret, and is shown as written.

use std::collections::BTreeMap;

use base64::Engine as _;
use campanile_model::secrets::has_only_references;
use campanile_model::templates::parse_url;
use campanile_model::{Code, ExecTarget, HttpTarget, Level, Rejection, Target, TaskSpec};

/// The text shown in place of a secret.
pub const REDACTED: &str = "whsec_***";
/// The prefix of a Standard Webhooks secret. Base64 follows.
const PREFIX: &str = "whsec_";

/// Redacts a definition for a response. The leader of a cluster at `level` can restore all that this hides.
pub fn redact(spec: &mut TaskSpec, level: Level) {
    for (_, text) in spec.secrets_mut(level).into_iter().filter(|(_, text)| !has_only_references(text)) {
        *text = REDACTED.into();
    }
}

/// Replaces each [`REDACTED`] in `spec` with the secret from the `current` definition.
///
/// Fails if the secret's destination has changed. Otherwise a caller who may write the task, but not read its secrets,
/// could have them sent to its own server.
pub fn restore(spec: &mut TaskSpec, current: Option<&TaskSpec>) -> Result<(), Rejection> {
    if !spec.secrets_mut(Level::NEWEST).into_iter().any(|(_, text)| *text == REDACTED) {
        return Ok(());
    }
    let reject = |field, why| Err(Rejection::new(Code::InvalidField, why).with_field(field));
    let mut current = current.cloned();
    let old_destinations = current.as_mut().map(destinations).unwrap_or_default();
    let stored: BTreeMap<_, _> = current.iter_mut().flat_map(|current| current.secrets_mut(Level::NEWEST)).collect();
    let mut restored = Vec::new();
    for (field, text) in spec.secrets_mut(Level::NEWEST).into_iter().filter(|(_, text)| *text == REDACTED) {
        let Some(stored_text) = stored.get(&field) else {
            let why =
                "whsec_*** stands for a task's existing secret, but this task has none here: send the full secret";
            return reject(field, why);
        };
        text.clone_from(stored_text);
        restored.push(field);
    }
    // Compare after restoring, because a command's variables are part of its destination.
    let new_destinations = destinations(spec);
    let is_redirected = |field: &String| {
        let mut owners = field.match_indices('.').map(|(end, _)| &field[..end]);
        owners.any(|owner| new_destinations.get(owner) != old_destinations.get(owner))
    };
    match restored.into_iter().find(is_redirected) {
        Some(field) => {
            let why = "whsec_*** cannot be reused when the scheme, host, port, token URL or command changes: send the \
                       full secret";
            reject(field, why)
        }
        _ => Ok(()),
    }
}

/// Returns where a definition's secrets go, by the path of each target and of the callback.
fn destinations(spec: &mut TaskSpec) -> BTreeMap<String, Option<String>> {
    let callback = spec.callback.as_ref().map(|http| ("callback".to_owned(), receivers(http)));
    let destination = |target: &Target| match target {
        Target::Http(http) => receivers(http),
        Target::Exec(exec) => {
            let ExecTarget {
                argv,
                shell,
                env,
                vars,
                cwd,
                user,
                umask,
                labels,
                templates,
                limits: _,
                success: _,
                retry: _,
                capture: _,
                capture_text: _,
            } = exec;
            Some(format!("{:?}", (argv, shell, env, vars, cwd, user, umask, labels, templates)))
        }
        _ => None,
    };
    spec.targets_mut().map(|(path, target)| (path.into_owned(), destination(target))).chain(callback).collect()
}

/// Returns who gets a webhook's secrets. One host may serve the token endpoints of many owners, so their paths count.
fn receivers(http: &HttpTarget) -> Option<String> {
    Some(format!("{} {:?}", origin(&http.url)?, http.oauth2.as_ref().map(|oauth2| &oauth2.token_url)))
}

/// Returns a URL's normalized scheme, host and port. Earlier builds stored URLs without normalizing them.
fn origin(url: &str) -> Option<String> {
    let (host, port) = host_and_port(url)?;
    Some(format!("{}://{host}:{port}", parse_url(url)?.scheme_str()?))
}

/// Returns the host of a URL in lower case, and its port.
pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    let uri = parse_url(url)?;
    let port = uri.port_u16().unwrap_or(if uri.scheme_str()? == "https" { 443 } else { 80 });
    Some((uri.host()?.to_ascii_lowercase(), port))
}

/// Decodes a signing secret. Standard Webhooks requires `whsec_` followed by 24 to 64 bytes in base64.
pub fn signing_key(secret: &str) -> Result<Vec<u8>, &'static str> {
    let encoded = secret.strip_prefix(PREFIX).ok_or("a signing secret must start with whsec_")?;
    let key = base64::engine::general_purpose::STANDARD
        .decode(encoded)
        .map_err(|_| "a signing secret must be base64 after whsec_")?;
    if !(24..=64).contains(&key.len()) {
        return Err("a signing secret must have 24 to 64 bytes");
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use campanile_model::HttpTarget;

    use super::*;

    #[test]
    fn redacted_secrets_are_restored() {
        let mut http = HttpTarget::new("http://a/");
        let headers = [("X-Team", "billing"), ("Authorization", "Bearer hush"), ("X-Api-Key", "{{ secrets.key }}")];
        http.headers = headers.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        let mut exec = ExecTarget::new(vec!["/bin/true".into()]);
        exec.env.insert("KEY".into(), "hush".into());
        exec.env.insert("OPTIONS".into(), "--db {{ secrets.db }} --key hush".into());
        for (target, hidden) in [(Target::Http(http), "target.http.headers"), (Target::Exec(exec), "target.exec.env")] {
            let stored = TaskSpec::plain(Vec::new(), target);
            let mut spec = stored.clone();
            redact(&mut spec, Level::NEWEST);
            let shown = serde_json::to_string(&spec).unwrap();
            assert!(shown.contains(REDACTED) && !shown.contains("hush"), "{shown}");
            assert_eq!(shown.contains("billing"), shown.contains("{{ secrets.key }}"), "{shown}");
            let refused = restore(&mut spec.clone(), None).unwrap_err();
            assert!(refused.field.as_ref().is_some_and(|field| field.starts_with(hidden)), "{refused}");
            restore(&mut spec, Some(&stored)).unwrap();
            assert_eq!(spec, stored);
        }
    }

    #[test]
    fn a_secret_is_not_restored_for_another_destination() {
        let hook = |url: &str| {
            let mut http = HttpTarget::new(url);
            http.headers.insert("Authorization".into(), "Bearer hush".into());
            http.signing_secret = Some("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw".into());
            http
        };
        let webhook = |url: &str| TaskSpec::plain(Vec::new(), Target::Http(hook(url)));
        let with_callback = |url: &str| TaskSpec { callback: Some(hook(url)), ..webhook("http://a/") };
        let command = |argv: [&str; 2], shell| {
            let mut exec = ExecTarget::new(argv.map(str::to_owned).into());
            exec.shell = shell;
            exec.env = [("KEY".to_owned(), "hush".to_owned())].into();
            TaskSpec::plain(Vec::new(), Target::Exec(exec))
        };
        let round_trip = |stored: &TaskSpec, mut new: TaskSpec| {
            let whole = new.clone();
            redact(&mut new, Level::NEWEST);
            restore(&mut new, Some(stored)).map(|()| assert_eq!(new, whole)).map_err(|refused| refused.field.unwrap())
        };
        for (url, is_same) in [
            ("http://a/other?x=1", true),
            ("http://A:80/hook", true),
            ("https://a/hook", false),
            ("http://a:81/hook", false),
            ("http://b/hook", false),
        ] {
            let refused = |place: &str| if is_same { Ok(()) } else { Err(format!("{place}.signing_secret")) };
            assert_eq!(round_trip(&webhook("http://a/hook"), webhook(url)), refused("target.http"), "{url}");
            assert_eq!(round_trip(&with_callback("http://a/hook"), with_callback(url)), refused("callback"), "{url}");
        }
        let stored = command(["/bin/job", "-v"], false);
        assert_eq!(round_trip(&stored, TaskSpec { priority: 1, ..stored.clone() }), Ok(()));
        let changed = |change: fn(&mut ExecTarget)| {
            let mut spec = stored.clone();
            if let Target::Exec(exec) = &mut spec.target {
                change(exec);
            }
            spec
        };
        assert_eq!(round_trip(&stored, changed(|exec| exec.success = vec![0, 3])), Ok(()));
        for other in [
            command(["/bin/job", "-x"], false),
            command(["/bin/job", "-v"], true),
            changed(|exec| drop(exec.env.insert("PATH".into(), "/tmp/his".into()))),
            changed(|exec| exec.cwd = Some("/tmp/his".into())),
            changed(|exec| exec.user = Some("his".into())),
            changed(|exec| drop(exec.labels.insert("node".into(), "3".into()))),
        ] {
            assert_eq!(round_trip(&stored, other), Err("target.exec.env.KEY".to_owned()));
        }
        let mut sent_away = changed(|exec| {
            let env = [("KEY", REDACTED), ("URL", "http://his/")];
            exec.env = env.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        });
        let refused = restore(&mut sent_away, Some(&stored)).unwrap_err();
        assert_eq!(refused.field.as_deref(), Some("target.exec.env.KEY"), "the new variable could redirect the secret");
    }
}
