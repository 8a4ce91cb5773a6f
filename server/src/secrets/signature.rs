//! Signs outgoing webhooks, and verifies incoming ones.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::{Millis, SignatureScheme, Timestamp};
use hmac::{Hmac, KeyInit, Mac};
use http::HeaderMap;
use sha2::Sha256;

use super::redact;

fn mac(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::new_from_slice(key).expect("HMAC takes a key of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac
}

fn standard_mac(key: &[u8], id: &str, timestamp: &str, body: &[u8]) -> Hmac<Sha256> {
    mac(key, &[id.as_bytes(), b".", timestamp.as_bytes(), b".", body])
}

/// Signs as Standard Webhooks specifies: `v1,` and the base64 HMAC-SHA256 of `id.timestamp.body`.
pub fn sign(secret: &str, id: &str, timestamp: &str, body: &[u8]) -> Result<String, String> {
    let mac = standard_mac(&redact::signing_key(secret)?, id, timestamp, body);
    Ok(format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())))
}

/// A signed request.
pub struct SignedRequest<'r> {
    pub headers: &'r HeaderMap,
    pub body: &'r [u8],
}

impl SignedRequest<'_> {
    fn header(&self, name: &str) -> Result<&str, String> {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.ok_or_else(|| format!("the request has no {name} header"))
    }

    /// Checks that one of `secrets` has signed the request. Returns an id that the signature covers, so that a replay
    /// has the same. A timestamp may differ from `now` by `tolerance`.
    pub fn verify(
        &self,
        scheme: SignatureScheme,
        secrets: &[String],
        now: Timestamp,
        tolerance: Millis,
    ) -> Result<String, String> {
        let wrong = || "the signature does not match the body and the hook's secret".to_owned();
        if scheme == SignatureScheme::Github {
            let digest = self.header("x-hub-signature-256")?.strip_prefix("sha256=").ok_or_else(wrong)?;
            let byte = |at: usize| u8::from_str_radix(digest.get(at..at + 2)?, 16).ok();
            let given: Vec<u8> = (0..digest.len()).step_by(2).map(byte).collect::<Option<_>>().ok_or_else(wrong)?;
            let is_signed =
                secrets.iter().any(|secret| mac(secret.as_bytes(), &[self.body]).verify_slice(&given).is_ok());
            return is_signed.then(|| given.iter().map(|byte| format!("{byte:02x}")).collect()).ok_or_else(wrong);
        }
        let (id, timestamp) = (self.header("webhook-id")?, self.header("webhook-timestamp")?);
        let given = self.header("webhook-signature")?.split(' ');
        let given: Vec<_> =
            given.filter_map(|signature| STANDARD.decode(signature.strip_prefix("v1,")?).ok()).collect();
        let has_signed = |secret: &String| {
            let key = secret.strip_prefix("whsec_").and_then(|key| STANDARD.decode(key).ok());
            let expected = standard_mac(key.as_deref().unwrap_or(secret.as_bytes()), id, timestamp, self.body);
            given.iter().any(|signature| expected.clone().verify_slice(signature).is_ok())
        };
        if !secrets.iter().any(has_signed) {
            return Err(wrong());
        }
        let sent_at = timestamp.parse::<i64>().map_err(|_| "webhook-timestamp is not a number of seconds")?;
        if sent_at.saturating_mul(1000).abs_diff(now.as_millis()) > tolerance.0 {
            return Err(format!("webhook-timestamp is more than {tolerance} from now, so the request may be a replay"));
        }
        Ok(id.to_owned())
    }
}
