//! Finds claims in a JWT, however its issuer names and nests them.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Claims whose single string is a list separated by spaces (RFC 8693, section 4.2).
const SPACE_SEPARATED: [&str; 2] = ["scope", "scp"];

/// The claims that say whether `email` is verified: the standard one, and those of some issuers.
const ADDRESS_MARKS: [&str; 4] = ["email_verified", "emailVerified", "verified_email", "xms_edov"];

/// Finds a claim by its literal name, such as `https://corp.example/groups`, or else by a path into objects, such as
/// `realm_access.roles`. Names along a path may contain dots too: `kubernetes.io.namespace`.
pub fn find<'c>(claims: &'c Map<String, Value>, name: &str) -> Option<&'c Value> {
    claims.get(name).or_else(|| {
        let mut dots = name.match_indices('.');
        dots.find_map(|(dot, _)| find(claims.get(&name[..dot])?.as_object()?, &name[dot + 1..]))
    })
}

pub fn is_missing(claims: &Map<String, Value>, name: &str) -> bool {
    find(claims, name).is_none_or(Value::is_null)
}

/// Adds to an ID token's claims those of `names` that only UserInfo has. What either marks as unverified stays so.
pub fn add_user_info(claims: &mut Map<String, Value>, info: Map<String, Value>, names: &[&str]) {
    for &name in names {
        let Some(value) = find(&info, name) else { continue };
        let marks_another_value = name
            .strip_suffix("_verified")
            .is_some_and(|marked| !is_missing(claims, marked) && find(claims, marked) != find(&info, marked));
        if is_missing(claims, name) && !marks_another_value {
            claims.insert(name.to_owned(), value.clone());
        }
        if find(claims, name) == Some(value) && is_unverified(&info, name) {
            claims.insert(format!("{name}_verified"), Value::Bool(false));
        }
    }
    // Marks count at any depth, so these reach the token's own claims that repeat an address.
    claims.insert("campanile:userinfo".to_owned(), Value::Object(info));
}

/// Returns the strings of a claim that is a string or a list.
pub fn strings<'c>(claims: &'c Map<String, Value>, name: &str) -> Vec<&'c str> {
    match find(claims, name) {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(list)) if SPACE_SEPARATED.contains(&name) => list.split_whitespace().collect(),
        Some(Value::String(text)) => vec![text],
        _ => Vec::new(),
    }
}

/// Returns whether the issuer marks a claim as unverified, as `email_verified: false` marks `email` (OpenID Connect Core,
/// section 5.1). That also holds for a claim that repeats such an address, as `preferred_username` often does.
pub fn is_unverified(claims: &Map<String, Value>, name: &str) -> bool {
    let values = strings(claims, name);
    // A list may have groups whose names look like addresses, and the issuer chooses `sub`.
    let may_be_address = name.contains("mail") || (name != "sub" && find(claims, name).is_some_and(Value::is_string));
    let is_repeated = |address: Option<&str>| match address {
        Some(address) => values.iter().any(|value| value.eq_ignore_ascii_case(address)),
        None => may_be_address && values.iter().any(|value| value.contains('@')),
    };
    find(claims, &format!("{name}_verified")).is_some_and(is_false)
        || unverified_addresses(claims).into_iter().any(is_repeated)
}

/// Returns the address beside each mark that says "unverified", at any depth, or `None` for a mark without one.
fn unverified_addresses(claims: &Map<String, Value>) -> Vec<Option<&str>> {
    let mut addresses: Vec<_> = claims.values().filter_map(Value::as_object).flat_map(unverified_addresses).collect();
    for (name, _) in claims.iter().filter(|(_, value)| is_false(value)) {
        if let Some(prefix) = ADDRESS_MARKS.iter().find_map(|mark| name.strip_suffix(mark)) {
            addresses.push(claims.get(&format!("{prefix}email")).and_then(Value::as_str));
        }
    }
    addresses
}

/// Reads a mark, which some issuers send as a string or a number. `null` is no mark.
fn is_false(mark: &Value) -> bool {
    match mark {
        Value::Null => false,
        Value::String(text) => !text.eq_ignore_ascii_case("true") && text != "1",
        other => other != true && other != 1,
    }
}

/// The value that a required claim must have, or a list of such values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "a string, a number, true or false, or a list of them; write a claim with a dot in quotes"
)]
pub enum Allowed {
    Text(String),
    Number(i64),
    Flag(bool),
    Any(Vec<Allowed>),
}

impl Allowed {
    pub fn admits(&self, claims: &Map<String, Value>, name: &str) -> bool {
        match self {
            Self::Text(pattern) => strings(claims, name).iter().any(|text| matches(pattern, text)),
            Self::Number(number) => find(claims, name).and_then(Value::as_i64) == Some(*number),
            Self::Flag(flag) => find(claims, name).and_then(Value::as_bool) == Some(*flag),
            Self::Any(all) => all.iter().any(|allowed| allowed.admits(claims, name)),
        }
    }
}

/// Returns whether `text` matches a pattern in which `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, tail) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(head).and_then(|text| text.strip_suffix(tail));
    between.and_then(|text| middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claims() -> Map<String, Value> {
        let claims = json!({
            "https://corp.example/groups": ["ops"], "realm": {"roles": ["dev"]}, "kubernetes.io": {"namespace": "jobs"},
            "scope": "read write", "team": "site reliability", "sub": "repo:corp/app:ref:refs/heads/main", "verified": true,
        });
        claims.as_object().unwrap().clone()
    }

    #[test]
    fn a_claim_is_found_by_its_name_or_by_a_path() {
        for (name, expected) in [
            ("https://corp.example/groups", &["ops"][..]),
            ("realm.roles", &["dev"]),
            ("kubernetes.io.namespace", &["jobs"]),
            ("scope", &["read", "write"]),
            ("team", &["site reliability"]),
            ("realm.other", &[]),
        ] {
            assert_eq!(strings(&claims(), name), expected, "{name}");
        }
    }

    #[test]
    fn a_mark_applies_to_its_address_wherever_that_stands() {
        for (mut claims, expected) in [
            (json!({"email_verified": false}), true),
            (json!({"email": "A@corp.test", "xms_edov": false}), true),
            (json!({"user": {"email": "a@corp.test", "emailVerified": false}}), true),
            (json!({"https://corp.test/email": "a@corp.test", "https://corp.test/email_verified": false}), true),
            (json!({"email": "b@home.test", "email_verified": false}), false),
            (json!({"second_email": "b@home.test", "second_email_verified": false, "email_verified": true}), false),
            (json!({"phone_number_verified": false}), false),
        ] {
            claims["upn"] = json!("a@corp.test");
            claims["groups"] = json!(["staff@corp.test"]);
            let found = ["upn", "groups"].map(|name| is_unverified(claims.as_object().unwrap(), name));
            assert_eq!(found, [expected, false], "{claims}");
        }
    }

    fn merged(token: &Value, info: &Value, names: &[&str]) -> Map<String, Value> {
        let mut claims = token.as_object().unwrap().clone();
        add_user_info(&mut claims, info.as_object().unwrap().clone(), names);
        claims
    }

    #[test]
    fn user_info_adds_only_what_the_token_lacks() {
        let token = json!({"email": "a@corp.test", "realm": {"id": 1}});
        let info = json!({"email": "b@corp.test", "email_verified": true, "realm": {"roles": ["dev"]}, "exp": 1});
        let claims = merged(&token, &info, &["email_verified", "email", "realm.roles"]);
        assert_eq!(strings(&claims, "email"), ["a@corp.test"]);
        assert_eq!(strings(&claims, "realm.roles"), ["dev"]);
        assert!(is_missing(&claims, "exp"));
        assert!(is_missing(&claims, "email_verified"), "that mark is for another address");
    }

    #[test]
    fn a_mark_in_the_token_or_in_user_info_counts() {
        let unverified = json!({"email": "a@corp.test", "email_verified": false});
        let verified = json!({"email": "a@corp.test", "email_verified": true});
        for (token, info, name, expected) in [
            (json!({}), &verified, "email", false),
            (json!({}), &unverified, "email", true),
            (json!({"email_verified": true}), &unverified, "email", true),
            (json!({"email_verified": false}), &verified, "email", true),
            (json!({"upn": "a@corp.test"}), &unverified, "upn", true),
            (json!({"email": "b@corp.test"}), &unverified, "email", false),
            (json!({}), &json!({"phone": "1", "phone_verified": false}), "phone", true),
        ] {
            assert_eq!(is_unverified(&merged(&token, info, &[name]), name), expected, "{token} {info}");
        }
    }

    #[test]
    fn a_required_claim_must_have_an_allowed_value() {
        for (name, allowed, expected) in [
            ("sub", json!("repo:corp/*:ref:*/main"), true),
            ("sub", json!("repo:corp/app"), false),
            ("sub", json!(["repo:other/*", "repo:corp/*"]), true),
            ("verified", json!(true), true),
            ("missing", json!("*"), false),
            ("team", json!([]), false),
        ] {
            let allowed: Allowed = serde_json::from_value(allowed).unwrap();
            assert_eq!(allowed.admits(&claims(), name), expected, "{name} {allowed:?}");
        }
    }
}
