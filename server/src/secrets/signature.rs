//! Signs outgoing webhooks.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::redact;

/// Signs as Standard Webhooks specifies: `v1,` and the base64 HMAC-SHA256 of `id.timestamp.body`.
pub fn sign(secret: &str, id: &str, timestamp: &str, body: &[u8]) -> Result<String, String> {
    let mut mac =
        Hmac::<Sha256>::new_from_slice(&redact::signing_key(secret)?).expect("HMAC takes a key of any length");
    [id.as_bytes(), b".", timestamp.as_bytes(), b".", body].into_iter().for_each(|part| mac.update(part));
    Ok(format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())))
}
