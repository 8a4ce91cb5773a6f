//! Redacts secrets from the output of a command. Only literal occurrences are found: a secret that the command encodes
//! or transforms is not.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use campanile_model::Level;
use campanile_model::secrets::{is_secret_header, is_secret_variable};
use campanile_runner::Stream;

use crate::secrets::vault::is_common_word;

/// The replacement for a secret.
pub const MASK: &str = "***";
/// Shorter values are not redacted: they would match all over the output.
const MIN_SECRET_BYTES: usize = 4;
/// The words that come before the token in an `Authorization` header.
const SCHEMES: [&str; 4] = ["bearer", "basic", "token", "apikey"];

#[derive(Default)]
pub struct Redactor {
    /// Sorted, because there may be thousands and any byte of output may start one.
    secrets: BTreeSet<Vec<u8>>,
    /// For each byte value, whether any secret starts with it. Most bytes start none and need no search.
    starts_secret: Vec<bool>,
    /// The tail of each stream, held back because it may be the start of a secret.
    held: [Vec<u8>; 2],
}

impl Redactor {
    /// Returns the values to redact of an `env` that refers to no secrets, such as that of an agent's program.
    pub fn secrets_in(env: &BTreeMap<String, String>) -> Vec<String> {
        let secrets = env.iter().filter(|(name, value)| is_secret_variable(name) && !is_common_word(value.trim()));
        secrets.map(|(_, value)| value.clone()).collect()
    }

    /// Returns the values to redact of inherited variables: those that are named like credentials, and the passwords
    /// in the others.
    pub fn credentials_in(env: &BTreeMap<String, String>) -> Vec<String> {
        let named = env.iter().filter(|(name, _)| is_secret_header(name, Level::NEWEST));
        let named = named.map(|(_, value)| value.trim()).filter(|value| !is_common_word(value));
        named.chain(env.values().flat_map(|value| credentials_within(value))).map(str::to_owned).collect()
    }

    pub fn new(secrets: Vec<String>) -> Self {
        let parts = secrets.iter().flat_map(|secret| credentials_within(secret));
        let trimmed = secrets.iter().map(|secret| secret.trim()).chain(parts).map(|secret| secret.as_bytes().to_vec());
        let secrets: BTreeSet<Vec<u8>> = trimmed.filter(|secret| secret.len() >= MIN_SECRET_BYTES).collect();
        let mut starts_secret = vec![false; 256];
        secrets.iter().for_each(|secret| starts_secret[usize::from(secret[0])] = true);
        Self { secrets, starts_secret, ..Self::default() }
    }

    /// Returns the redacted output that is safe to store now. Set `is_last` at the end of the stream to flush the
    /// held-back tail.
    pub fn redact<'b>(&mut self, stream: Stream, bytes: &'b [u8], is_last: bool) -> Cow<'b, [u8]> {
        if self.secrets.is_empty() {
            return Cow::Borrowed(bytes);
        }
        let held = &mut self.held[stream as usize];
        held.extend_from_slice(bytes);
        let mut output = Vec::with_capacity(held.len());
        let mut at = 0;
        while at < held.len() {
            let rest = &held[at..];
            let may_be_secret = self.starts_secret[usize::from(rest[0])];
            if may_be_secret && !is_last && is_secret_prefix(&self.secrets, rest) {
                break;
            }
            if may_be_secret && let Some(length) = longest_match(&self.secrets, rest) {
                output.extend_from_slice(MASK.as_bytes());
                at += length;
            } else {
                output.push(rest[0]);
                at += 1;
            }
        }
        held.drain(..at);
        Cow::Owned(output)
    }
}

/// Returns the parts of a value that a program or a receiver may print alone: the token after a scheme, the password of
/// a URL, and the parameters that are named like credentials.
fn credentials_within(value: &str) -> impl Iterator<Item = &str> {
    let is_scheme = |word: &str| SCHEMES.iter().any(|scheme| word.eq_ignore_ascii_case(scheme));
    let token = value.trim().split_once(' ').filter(|(scheme, _)| is_scheme(scheme));
    let login = value.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    let password = login.and_then(|(login, _)| login.split_once(':'));
    let parameters = value.split(['?', '&', ';', ' ']).filter_map(|parameter| parameter.split_once('='));
    let parameters = parameters.filter(|(name, _)| is_secret_header(name, Level::NEWEST));
    let all = token.into_iter().chain(password).chain(parameters);
    all.map(|(_, credential)| credential.trim()).filter(|credential| !is_common_word(credential))
}

/// Returns whether `text` is a proper prefix of some secret.
fn is_secret_prefix(secrets: &BTreeSet<Vec<u8>>, text: &[u8]) -> bool {
    let next = secrets.range::<[u8], _>((Excluded(text), Unbounded)).next();
    next.is_some_and(|secret| secret.starts_with(text))
}

/// Returns the length of the longest secret that `text` starts with.
fn longest_match(secrets: &BTreeSet<Vec<u8>>, mut text: &[u8]) -> Option<usize> {
    loop {
        let before = secrets.range::<[u8], _>((Unbounded, Included(text))).next_back()?;
        let shared = before.iter().zip(text).take_while(|(a, b)| a == b).count();
        if shared == before.len() {
            return Some(shared);
        }
        // Any matching secret sorts before this one, and is no longer than the shared prefix.
        text = &text[..shared];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(secrets: &[&str], chunks: &[&str]) -> String {
        let mut redactor = Redactor::new(secrets.iter().map(|secret| (*secret).to_owned()).collect());
        let mut output = Vec::new();
        for chunk in chunks {
            output.extend_from_slice(&redactor.redact(Stream::Output, chunk.as_bytes(), false));
            // The other stream has its own buffer.
            assert_eq!(&*redactor.redact(Stream::Error, b"!", false), b"!");
        }
        output.extend_from_slice(&redactor.redact(Stream::Output, b"", true));
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn secrets_are_redacted_across_chunks() {
        assert_eq!(
            redacted(&["hush-hush\n"], &["say hush-hush, hush-", "hush", " and hush\n"]),
            "say ***, *** and hush\n"
        );
        let letters: Vec<String> = "a secret, a secre".chars().map(String::from).collect();
        let letters: Vec<&str> = letters.iter().map(String::as_str).collect();
        assert_eq!(redacted(&["secret"], &letters), "a ***, a secre");
        assert_eq!(
            redacted(&["abcd", "abcdef"], &["abcd", "ef abcd", "x abcd"]),
            "*** ***x ***",
            "one secret is a prefix of the other"
        );
        assert_eq!(redacted(&["aaab"], &["aaaab"]), "a***");
        assert_eq!(
            redacted(&["abcd", "abcdxy", "abcdef"], &["abcdxz abcdef"]),
            "***xz ***",
            "another secret sorts in between"
        );
    }

    #[test]
    fn a_credential_is_redacted_without_the_text_around_it() {
        for secret in
            ["Bearer k3y-k3y", "pg://app:k3y-k3y@db/app", "pg://db?user=app&password=k3y-k3y", "session=k3y-k3y"]
        {
            assert_eq!(redacted(&[secret], &["app: k3y-k3y is wrong"]), "app: *** is wrong", "{secret}");
        }
    }

    #[test]
    fn inherited_credentials_are_found_by_name_and_by_form() {
        for (name, value, expected) in [
            ("DB_PASS", "k3y-k3y", &["k3y-k3y"][..]),
            ("GH_PAT", "k3y-k3y", &["k3y-k3y"]),
            ("SENTRY_DSN", "https://k3y@h/1", &["https://k3y@h/1"]),
            ("CHAT_WEBHOOK_URL", "https://h/k3y", &["https://h/k3y"]),
            ("DATABASE", "Server=db;Password=k3y-k3y;", &["k3y-k3y"]),
            ("PATH", "/usr/local/bin", &[]),
            ("BYPASS_CACHE", "2027-01-01", &[]),
        ] {
            assert_eq!(Redactor::credentials_in(&BTreeMap::from([(name.into(), value.into())])), expected, "{name}");
        }
    }

    #[test]
    fn other_output_passes_unchanged() {
        assert_eq!(redacted(&["1", "  ", ""], &["1 of 10  "]), "1 of 10  ");
        let mut redactor = Redactor::new(vec!["secret".into()]);
        assert_eq!(&*redactor.redact(Stream::Output, b"a line\n", false), b"a line\n", "nothing is held back");
    }
}
