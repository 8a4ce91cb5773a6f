//! Validates the placeholders of targets. Whoever may trigger a task chooses their values, so none may stand where it
//! would choose a host or be run as code.

use campanile_model::secrets::parts;
use campanile_model::variables::loads_code;
use campanile_model::{ExecTarget, HttpTarget, Rejection, Target, TaskSpec, Timestamp};

use super::{invalid, scripts};
use crate::policy::placeholders::{ROOTS, Values, path_of, paths};

pub(super) fn is_known(path: &str) -> bool {
    ROOTS.contains(&path.split('.').next().unwrap_or_default())
}

/// Returns why a text's placeholders cannot be filled.
fn problem(text: &str) -> Option<String> {
    if let Some(path) = paths(text).find(|path| !is_known(path)) {
        return Some(format!("unknown placeholder {path:?}; use {}", ROOTS.join(", ")));
    }
    let literal = parts(text).into_iter().filter(|(part, _)| path_of(part).is_none());
    let mut rests = literal.flat_map(|(part, _)| part.split("{{").skip(1));
    let is_broken = |rest: &str| ROOTS.iter().any(|root| rest.trim_start_matches(['{', ' ']).starts_with(root));
    rests.any(is_broken).then(|| "a placeholder is not well-formed: write it as {{ payload.id }}".to_owned())
}

pub(super) fn check_text(field: &str, text: &str) -> Result<(), Rejection> {
    problem(text).map_or(Ok(()), |why| Err(invalid(field, why)))
}

/// Checks where a URL's placeholders stand, and returns it with a value in each.
pub(super) fn sample_url(http: &HttpTarget) -> Result<String, String> {
    if http.templates {
        problem(&http.url).map_or(Ok(()), Err)?;
    } else if let Some(path) = paths(&http.url).find(|path| is_known(path)) {
        return Err(format!("set `templates: true` to fill in {{{{ {path} }}}}"));
    }
    let mut url = String::new();
    for (part, secret) in parts(&http.url) {
        if secret.is_none() && !(http.templates && path_of(part).is_some()) {
            url.push_str(part);
            continue;
        }
        if !url.split_once("://").is_some_and(|(_, rest)| rest.contains(['/', '?'])) || url.contains('#') {
            return Err("a placeholder may stand only in the URL's path or query".to_owned());
        }
        if url.bytes().rev().take(2).any(|byte| byte == b'%') {
            return Err("a placeholder cannot complete a percent-encoded character".to_owned());
        }
        url.push('x');
    }
    Ok(url)
}

/// Rejects a callback that reads its `payload` as if it were the run's.
pub(super) fn check_callback(callback: &HttpTarget) -> Result<(), Rejection> {
    const FIELDS: [&str; 10] =
        ["run", "task", "occurrence", "state", "attempts", "scheduled_at", "finished_at", "status", "error", "output"];
    let texts = callback.headers.values().chain([&callback.url]).filter(|_| callback.templates);
    let mut fields =
        texts.flat_map(|text| paths(text)).filter_map(|path| path.strip_prefix("payload.")?.split('.').next());
    fields.find(|field| !FIELDS.contains(field)).map_or(Ok(()), |field| {
        let known = FIELDS.join(", ");
        Err(invalid("callback", format!("a callback's payload describes the run, and has no {field:?}; use {known}")))
    })
}

pub(super) fn check_exec(exec: &ExecTarget) -> Result<(), Rejection> {
    if !exec.templates {
        return Ok(());
    }
    let is_filled = |text: &str| paths(text).next().is_some();
    let code = if exec.shell { 1 } else { scripts::code_arguments(&exec.argv) };
    for (index, text) in exec.argv.iter().enumerate() {
        let field = format!("target.exec.argv[{index}]");
        if index < code && is_filled(text) {
            let why = "a value here could be run as code; pass it in `env`, or as an argument after the script";
            return Err(invalid(field, why));
        }
        if parts(text).iter().any(|(_, secret)| secret.is_some()) {
            return Err(invalid(field, "an argument cannot refer to a secret: pass it in `env`"));
        }
        check_text(&field, text)?;
    }
    for (kind, name, text) in exec.variables() {
        let field = format!("target.exec.{kind}.{name}");
        if loads_code(name) && is_filled(text) {
            return Err(invalid(field, "this variable can make a program run other code, so it cannot be filled in"));
        }
        check_text(&field, text)?;
    }
    for (name, text) in [("cwd", &exec.cwd), ("user", &exec.user)] {
        if text.as_deref().is_some_and(is_filled) {
            return Err(invalid(format!("target.exec.{name}"), "only arguments and `env` can have placeholders"));
        }
    }
    Ok(())
}

/// Rejects a task whose scheduled runs, which have its own payload, could not be filled in.
pub(super) fn check_scheduled_values(spec: &TaskSpec, now: Timestamp) -> Result<(), Rejection> {
    if spec.schedules.is_empty() || !spec.target.has_templates() {
        return Ok(());
    }
    let values = Values::new(spec, "namespace", "task", spec.payload.as_ref(), now.minute());
    let filled = match &spec.target {
        Target::Http(http) => values
            .url(&http.url)
            .and_then(|_| http.headers.iter().try_for_each(|(name, text)| values.header(name, text).map(drop))),
        Target::Exec(exec) => values
            .arguments(&exec.argv)
            .and_then(|_| exec.variables().try_for_each(|(_, name, text)| values.variable(name, text).map(drop))),
        Target::Publish(publish) => values.topic(&publish.topic).map(drop),
        _ => Ok(()),
    };
    filled.map_err(|why| invalid("payload", format!("every scheduled run would fail: {why}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::definition::read;
    use crate::testing::at;

    /// Returns the codes of a definition's warnings, or the field and message of its rejection.
    fn outcome(definition: &Value) -> Result<Vec<String>, String> {
        match read(definition.to_string().as_bytes(), at(0), campanile_model::Level::NEWEST) {
            Ok(read) => Ok(read.warnings.into_iter().map(|warning| warning.code).collect()),
            Err(rejection) => Err(format!("{}: {}", rejection.field.unwrap_or_default(), rejection.message)),
        }
    }

    fn assert_rejected(target: Value, expected: &str) {
        let error = outcome(&json!({ "target": target })).unwrap_err();
        assert!(error.contains(expected), "{target}: {error}");
    }

    #[test]
    fn a_url_has_placeholders_only_in_its_path_and_query() {
        let cases = [
            ("http://{{ payload.x }}/", "path or query"),
            ("http://a.example{{ payload.x }}", "path or query"),
            ("http://a.example:{{ payload.x }}/", "path or query"),
            ("{{ payload.x }}", "path or query"),
            ("http://a/#{{ payload.x }}", "path or query"),
            ("http://a/%2{{ payload.x }}", "percent-encoded"),
            ("http://a/{{ paylod.x }}", "unknown placeholder"),
            ("http://a/{{ payload.x }", "not well-formed"),
            ("http://{{ secrets.x }}/", "path or query"),
        ];
        for (url, expected) in cases {
            assert_rejected(json!({ "http": { "url": url, "templates": true } }), expected);
        }
        for url in ["http://a/{{ payload.x }}/b", "http://a?q={{payload.x}}%20{{ scheduled_at }}"] {
            assert_eq!(outcome(&json!({ "target": { "http": { "url": url, "templates": true } } })), Ok(Vec::new()));
        }
        let with_secrets = json!({ "url": "http://a/{{ secrets.x }}?token={{ secrets.y }}" });
        assert_eq!(outcome(&json!({ "target": { "http": with_secrets } })), Ok(Vec::new()));
        assert_rejected(json!({ "http": { "url": "http://a/{{ secret.x }}" } }), "write it as {{ secrets.NAME }}");
        assert_rejected(json!({ "http": { "url": "http://a/{{ payload.x }}" } }), "set `templates: true`");
    }

    #[test]
    fn code_is_never_filled_in() {
        let x = "{{ payload.x }}";
        let cases = [
            (json!({ "argv": [format!("/bin/{x}")] }), "argv[0]: a value here could be run"),
            (json!({ "argv": [format!("echo {x}")], "shell": true }), "argv[0]: a value here could be run"),
            (json!({ "argv": ["/bin/sh", "-c", x] }), "argv[2]: a value here could be run"),
            (json!({ "argv": ["/bin/a"], "env": { "LD_PRELOAD": x } }), "LD_PRELOAD: this variable"),
            (json!({ "argv": ["a"], "shell": true, "env": { "npm_config_shell": x } }), "this variable"),
            (json!({ "argv": ["/bin/a"], "cwd": format!("/{x}") }), "cwd: only arguments"),
        ];
        for (mut exec, expected) in cases {
            exec["templates"] = true.into();
            assert_rejected(json!({ "exec": exec }), expected);
        }
        let exec = json!({ "argv": ["ps {{.Id}} \"$1\"", x], "shell": true, "env": { "ID": x }, "templates": true });
        assert_eq!(outcome(&json!({ "target": { "exec": exec } })), Ok(Vec::new()));
    }

    #[test]
    fn a_scheduled_task_needs_its_values_in_its_own_payload() {
        let target = json!({ "http": { "url": "http://a/{{ payload.x }}", "templates": true } });
        let mut task = json!({ "target": target, "schedules": [{ "every": "1h" }] });
        assert!(outcome(&task).unwrap_err().starts_with("payload: every scheduled run would fail"));
        task["payload"] = json!({ "x": 1 });
        assert_eq!(outcome(&task), Ok(Vec::new()));
    }

    #[test]
    fn oauth2_settings_are_fixed_text() {
        let cases = [
            ("token_url", json!("http://a/{{ payload.x }}"), "token_url: this cannot have placeholders"),
            ("token_url", json!("http://user:pw@a/"), "token_url: a URL with credentials"),
            ("client_secret", json!(""), "client_secret: this must not be empty"),
            ("params", json!({ "client_secret": "a" }), "params.client_secret: this parameter"),
        ];
        for (field, value, expected) in cases {
            let mut oauth2 = json!({ "token_url": "http://a/", "client_id": "a", "client_secret": { "secret": "s" } });
            oauth2[field] = value;
            assert_rejected(json!({ "http": { "url": "http://b/", "templates": true, "oauth2": oauth2 } }), expected);
        }
    }
}
