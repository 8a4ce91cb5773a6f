//! The text format of tokens: `cmp_NAME_SECRET`. Secret scanners can match it with `cmp_[a-z0-9.-]+_[A-Za-z0-9_-]{43}`.
//! The secret has 256 random bits, and only its hash is ever stored.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_model::{Code, Rejection, SecretHash};
use campanile_seam::{self as seam};
use rand::Rng;
use sha2::{Digest, Sha256};

const PREFIX: &str = "cmp_";
/// Length of a secret in base64.
const SECRET_LEN: usize = 43;

/// Generates a token with this name. Returns its text and the hash to store.
pub fn new_token(name: &str) -> (String, SecretHash) {
    let secret = new_secret();
    (format!("{PREFIX}{name}_{secret}"), hash(&secret))
}

/// Generates text that cannot be guessed, and is safe in a URL.
pub(super) fn new_secret() -> String {
    let mut secret = [0; 32];
    seam::secure_rng().fill_bytes(&mut secret);
    URL_SAFE_NO_PAD.encode(secret)
}

/// Parses a token into its name and the hash of its secret. Rejects a secret of any other length: a shorter one could
/// be guessed.
pub fn read(text: &str) -> Option<(&str, SecretHash)> {
    let (name, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    (secret.len() == SECRET_LEN).then(|| (name, hash(secret)))
}

/// Redacts the secrets of all tokens in `text`. Users paste tokens where a name belongs, and others can read the
/// request later.
pub fn hide(text: &str) -> String {
    let mut redacted = String::new();
    let mut rest = text;
    while let Some(begin) = rest.find(PREFIX) {
        let (before, token) = rest.split_at(begin + PREFIX.len());
        redacted.push_str(before);
        rest = token;
        if let Some((name, secret)) = token.split_once('_') {
            let end = secret.find(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter));
            let end = end.unwrap_or(secret.len());
            if end >= SECRET_LEN {
                redacted.push_str(name);
                redacted.push_str("_***");
                rest = &secret[end..];
            }
        }
    }
    redacted + rest
}

/// Rejects a name that contains a token, which would otherwise end up in the Raft log and the audit log.
pub fn check_no_token(name: &str) -> Result<(), Rejection> {
    let redacted = hide(name);
    if redacted == name {
        return Ok(());
    }
    Err(Rejection::new(Code::InvalidField, format!("{redacted:?} is a token with its secret, not a name")))
}

fn hash(secret: &str) -> SecretHash {
    Sha256::digest(secret.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_parses_to_its_name_and_hash() {
        let (text, stored_hash) = new_token("ci.eu-1");
        assert_eq!(read(&text), Some(("ci.eu-1", stored_hash)));
        assert_eq!(text.len(), "cmp_ci.eu-1_".len() + SECRET_LEN);
        assert_ne!(new_token("ci.eu-1").0, text);
        let end = if text.ends_with('A') { "B" } else { "A" };
        let damaged = format!("{}{end}", &text[..text.len() - 1]);
        assert_ne!(read(&damaged).unwrap().1, stored_hash);
        let shorter = &text[..text.len() - 1];
        let longer = format!("{text}A");
        for foreign in ["", "cmp_", "cmp_x", "cmp_admin_test", "ghp_x_y", "Bearer x", shorter, &longer] {
            assert_eq!(read(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn secrets_are_redacted_anywhere_in_a_text() {
        let one = new_token("ci.eu-1").0;
        let other = new_token("leaky").0;
        assert_eq!(hide(&one), "cmp_ci.eu-1_***");
        assert_eq!(hide(&format!("cmp_x, {one} and \"{other}\"")), "cmp_x, cmp_ci.eu-1_*** and \"cmp_leaky_***\"");
        for name in ["", "backup", "cmp_", "cmp_daily_report", "cmp_a_b cmp_c_d", "für_cmp_ü"] {
            assert_eq!(hide(name), name);
        }
    }
}
