//! Parses references to secrets in definitions, and classifies which headers and variables are secret. Nothing here
//! seals, opens or redacts a secret.
//!
//! `apply` uses the classification when secrets are re-sealed, so it must be the same on every node. Changing a list
//! needs a new feature level.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::{Level, Rule};

/// Suffixes of header names that carry credentials.
const CREDENTIAL_SUFFIXES: [&str; 10] =
    ["authorization", "cookie", "token", "secret", "signature", "password", "credential", "auth", "apikey", "-key"];
/// Further such suffixes, from [`Level::V16`] on.
const MORE_CREDENTIAL_SUFFIXES: [&str; 14] = [
    "credentials",
    "jwt",
    "tokens",
    "secrets",
    "passwd",
    "pwd",
    "passphrase",
    "authentication",
    "assertion",
    "bearer",
    "session",
    "session-id",
    "sessionid",
    "accesskey",
];
/// The exception: this suffix matches `-key`, but only identifies a request.
const NON_CREDENTIAL_SUFFIX: &str = "idempotency-key";

/// Words that mark a credential anywhere in a name, from [`Level::V20`] on.
const CREDENTIAL_WORDS: [&str; 16] = [
    "auth",
    "cookie",
    "token",
    "secret",
    "signature",
    "password",
    "passwd",
    "pwd",
    "passphrase",
    "credential",
    "key",
    "jwt",
    "assertion",
    "bearer",
    "session",
    "webhook-url",
];
/// These mark one only as whole words.
const SHORT_CREDENTIAL_WORDS: [&str; 3] = ["pass", "pat", "dsn"];
/// Words that contain one of those, but name no credential.
const HARMLESS_NAMES: [&str; 3] = [NON_CREDENTIAL_SUFFIX, "keyword", "author"];

/// Variables that never hold secrets, such as those common in crontabs. Any other might: `DATABASE_URL` can contain a
/// password.
const PLAIN_VARIABLES: [&str; 12] =
    ["PATH", "SHELL", "HOME", "USER", "LOGNAME", "PWD", "TERM", "TMPDIR", "LANG", "TZ", "MAILTO", "MAILFROM"];

/// Words that may appear next to secret references and are not secret: authentication schemes, and the separator
/// between user and password.
const HARMLESS_WORDS: [&str; 5] = ["bearer", "basic", "token", "apikey", ":"];

/// Returns whether a command's environment variable may hold a secret.
pub fn is_secret_variable(name: &str) -> bool {
    !PLAIN_VARIABLES.contains(&name) && !name.starts_with("LC_")
}

/// Returns whether a header's name indicates that it holds a secret.
pub fn is_secret_header(name: &str, level: Level) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    if level.has(Rule::CredentialWords) {
        let rest = HARMLESS_NAMES.iter().fold(name.clone(), |rest, harmless| rest.replace(harmless, "-"));
        return name.contains("authori")
            || CREDENTIAL_WORDS.iter().any(|word| rest.contains(word))
            || name.split('-').any(|word| SHORT_CREDENTIAL_WORDS.contains(&word));
    }
    let extra = MORE_CREDENTIAL_SUFFIXES.iter().filter(|_| level.has(Rule::MoreSecretHeaders));
    CREDENTIAL_SUFFIXES.iter().chain(extra).any(|suffix| name.ends_with(suffix))
        && !name.ends_with(NON_CREDENTIAL_SUFFIX)
}

/// Returns `NAME` if the whole text is `{{ secrets.NAME }}`.
pub fn reference(text: &str) -> Option<&str> {
    let name = text.strip_prefix("{{")?.strip_suffix("}}")?.trim().strip_prefix("secrets.")?;
    (!name.is_empty() && !name.contains(['{', '}', ' '])).then_some(name)
}

/// Splits a text into literal parts and placeholders. A placeholder that refers to a secret is paired with the secret's
/// name.
pub fn parts(text: &str) -> Vec<(&str, Option<&str>)> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(begin) = rest.find("{{") {
        let Some(length) = rest[begin..].find("}}").map(|end| end + 2) else { break };
        let placeholder = &rest[begin..begin + length];
        parts.extend([(&rest[..begin], None), (placeholder, reference(placeholder))]);
        rest = &rest[begin + length..];
    }
    parts.push((rest, None));
    parts
}

/// Returns the names of the secrets that a text refers to.
pub fn names(text: &str) -> impl Iterator<Item = &str> {
    parts(text).into_iter().filter_map(|(_, name)| name)
}

/// Returns whether a text has a malformed secret reference, such as `{{ secret.x }}`, `{{ secrets. }}` or `{{
/// secrets.x`. Other placeholders (`{{ name }}`) count as plain text, because receivers may fill them in.
pub fn has_malformed_reference(text: &str) -> bool {
    let looks_like_reference = |inside: &str| {
        let inside = inside.trim_start_matches(|c: char| c == '{' || c.is_whitespace());
        inside.get(.."secret".len()).is_some_and(|word| word.eq_ignore_ascii_case("secret"))
    };
    let others = parts(text).into_iter().filter(|(_, name)| name.is_none());
    others.flat_map(|(part, _)| part.split("{{").skip(1)).any(looks_like_reference)
}

/// Returns whether a text refers to secrets and contains nothing else that could be secret. Such a text is safe to
/// show.
pub fn has_only_references(text: &str) -> bool {
    let (references, literals): (Vec<_>, Vec<_>) = parts(text).into_iter().partition(|(_, name)| name.is_some());
    let literals: String = literals.into_iter().map(|(part, _)| part).collect();
    let is_harmless = |word: &str| HARMLESS_WORDS.iter().any(|harmless| word.eq_ignore_ascii_case(harmless));
    !references.is_empty() && literals.split_whitespace().all(|word| is_harmless(word) || lacks_password(word))
}

/// Returns whether `url` has an empty password, as `pg://app:@db/` does once its secret reference is removed.
///
/// Returns false if there is a prefix before the scheme or parameters of any style, because those could hold another
/// secret.
fn lacks_password(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let Some((user, _)) = rest.rsplit_once('@') else { return false };
    let is_scheme = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let has_no_password = user.split_once(':').map_or(user, |(_, password)| password).is_empty();
    is_scheme && has_no_password && !rest.contains(['?', '#', ';', '=', '&'])
}

/// Reads the name of a secret, written alone or as a reference.
pub(crate) fn name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let SecretText(text) = SecretText::deserialize(deserializer)?;
    Ok(reference(&text).unwrap_or(&text).to_owned())
}

/// A string field that also accepts `{"secret": "NAME"}`, which stands for `{{ secrets.NAME }}`.
struct SecretText(String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SecretRef {
    secret: String,
}

impl<'de> Deserialize<'de> for SecretText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct SecretTextVisitor;

        impl<'de> Visitor<'de> for SecretTextVisitor {
            type Value = SecretText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(r#"a string or {"secret": "NAME"}"#)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<SecretText, E> {
                Ok(SecretText(text.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<SecretText, A::Error> {
                let SecretRef { secret } = SecretRef::deserialize(MapAccessDeserializer::new(fields))?;
                let text = format!("{{{{ secrets.{secret} }}}}");
                if reference(&text) != Some(secret.as_str()) {
                    return Err(Error::custom(format_args!("{secret:?} is not a valid secret name")));
                }
                Ok(SecretText(text))
            }
        }

        deserializer.deserialize_any(SecretTextVisitor)
    }
}

/// Deserializes a [`SecretText`].
pub(crate) fn required_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(SecretText::deserialize(deserializer)?.0)
}

/// Deserializes an optional [`SecretText`].
pub(crate) fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<SecretText>::deserialize(deserializer)?.map(|text| text.0))
}

/// Deserializes a map whose values are [`SecretText`].
pub(crate) fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    let texts = BTreeMap::<String, SecretText>::deserialize(deserializer)?;
    Ok(texts.into_iter().map(|(name, text)| (name, text.0)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HttpTarget;

    #[test]
    fn only_a_whole_placeholder_is_a_reference() {
        assert_eq!(reference("{{ secrets.billing-hook }}"), Some("billing-hook"));
        for other in
            ["secrets.x", "{{ payload.x }}", "{{ secrets. }}", "a {{ secrets.x }}", "{{ secrets.x }} {{ secrets.y }}"]
        {
            assert_eq!(reference(other), None, "{other}");
        }
        for (text, expected) in [
            ("Bearer {{ secrets.x }}", true),
            ("{{secrets.x}}:{{ secrets.y }}", true),
            ("{{ payload.x }} {{secrets.y}}", false),
            ("--db {{ secrets.x }} --key hush", false),
            ("hu{{ secrets.x }}sh", false),
            ("{{ payload.x }}", false),
            ("{{ {{ secrets.x }}", false),
            ("pg://app:{{ secrets.x }}@db:5432/app", true),
            ("pg://app:{{ secrets.x }}@db/app?sslpassword=hush", false),
            ("sqlserver://app:{{ secrets.x }}@db;token=hush", false),
            ("--key=hush,--db=pg://app:{{ secrets.x }}@db/app", false),
            ("postgres+ssl://app:{{ secrets.x }}@a,b:5432/app", true),
            ("https://hooks.example/hush/{{ secrets.x }}", false),
            ("pg://app:hush@{{ secrets.x }}/app", false),
            ("https://hush@{{ secrets.x }}/", false),
            ("https://{{ secrets.x@y }}@git.example/", true),
            ("app:hu/sh@tcp({{ secrets.x }})", false),
            ("secrets.x", false),
            ("", false),
        ] {
            assert_eq!(has_only_references(text), expected, "{text}");
            assert_eq!(parts(text).into_iter().map(|(part, _)| part).collect::<String>(), text);
        }
    }

    #[test]
    fn malformed_references_are_detected() {
        for invalid in [
            "{{ secret.x }}",
            "{{ Secrets.x }}",
            "{{ secrets.x y }}",
            "{{ secrets[\"x\"] }}",
            "Bearer {{ secrets . x }}",
            "{{ secrets.nope",
            "{{ secrets.}}",
            "{{{ secrets.x }}}",
            "{{ {{ secrets.x }}",
            "{{ secrets.x }}:{{secret}}",
        ] {
            assert!(has_malformed_reference(invalid), "{invalid}");
        }
        for valid in ["{{ secrets.x }}", "a{{secrets.x}}:{{ secrets.y }}", "{{ name }}", "{{ é", "{{", "secret.x", ""]
        {
            assert!(!has_malformed_reference(valid), "{valid}");
        }
    }

    #[test]
    fn headers_and_variables_are_classified_by_name() {
        for name in ["Authorization", "proxy-authorization", "Cookie", "X_API_KEY", "X-Auth-Key", "X-Vault-Token"] {
            assert!(is_secret_header(name, Level::BASELINE), "{name}");
        }
        assert!(is_secret_variable("KEY") && is_secret_variable("DATABASE_URL") && is_secret_variable("path"));
        assert!(!is_secret_variable("PATH") && !is_secret_variable("LC_ALL"));
        for name in ["x-auth-token-v2", "X-ApiKey2", "Token-Kind", "Authorization-Extra", "X-Secret-Value"] {
            assert!(is_secret_header(name, Level::NEWEST) && !is_secret_header(name, Level::V19), "{name}");
        }
        for suffix in CREDENTIAL_SUFFIXES.iter().chain(&MORE_CREDENTIAL_SUFFIXES) {
            assert!(is_secret_header(&format!("x{suffix}"), Level::NEWEST), "a sealed {suffix} must still open");
        }
        for name in ["Idempotency-Key", "X-Team", "Content-Type", "X-Author", "X-Keywords", ""] {
            assert!(!is_secret_header(name, Level::NEWEST), "{name}");
        }
    }

    #[test]
    fn both_reference_forms_normalize_to_a_placeholder() {
        let read = |signing: &str, header: &str| {
            let text = format!(r#"{{"url": "http://a/", "signing_secret": {signing}, "headers": {{"x": {header}}}}}"#);
            serde_json::from_str::<HttpTarget>(&text).map_err(|error| error.to_string())
        };
        let named = read(r#"{"secret": "hook"}"#, r#"{"secret": "key"}"#).unwrap();
        assert_eq!(named, read(r#""{{ secrets.hook }}""#, r#""{{ secrets.key }}""#).unwrap());
        assert_eq!(serde_json::to_value(named).unwrap()["signing_secret"], "{{ secrets.hook }}");
        assert_eq!(read("null", r#""b""#).unwrap().signing_secret, None);
        for (invalid, expected) in [
            (r#"{"secret": "a b"}"#, "is not a valid secret name"),
            (r#"{"secret": ""}"#, "is not a valid secret name"),
            (r#"{"secret": 7}"#, "expected a string"),
            (r#"{"secrets": "a"}"#, "unknown field `secrets`"),
            (r#"{"secret": "a", "value": "b"}"#, "unknown field `value`"),
            ("{}", "missing field `secret`"),
            ("7", "expected a string or {\"secret\": \"NAME\"}"),
        ] {
            for result in [read(invalid, r#""b""#), read("null", invalid)] {
                assert!(result.as_ref().is_err_and(|why| why.contains(expected)), "{invalid}: {result:?}");
            }
        }
    }
}
