//! A namespace's secret, as it is stored.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::codec::{Versioned, decode_extended, encode_extended};
use crate::Timestamp;

/// A sealed secret of a namespace. Tasks refer to it by name, and the API never returns its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    pub value: String,
    /// The previous value, and until when webhooks are also signed with it.
    pub before: Option<(String, Timestamp)>,
    pub changed_at: Timestamp,
    /// The only hosts that the secret may be sent to; see [`Secret::may_go_to`]. From [`crate::Level::V16`] on.
    pub hosts: Vec<String>,
}

impl Secret {
    /// Returns whether the secret may be sent to a host (in lower case) and port. `None` stands for a command, which
    /// could send it anywhere.
    pub fn may_go_to(&self, destination: Option<(&str, u16)>) -> bool {
        let allows = |allowed: &String| {
            let Some((host, port)) = destination else { return false };
            let pattern = allowed.strip_suffix(&format!(":{port}")).unwrap_or(allowed);
            pattern.strip_prefix('*').map_or(pattern == host, |suffix| host.ends_with(suffix))
        };
        self.hosts.is_empty() || self.hosts.iter().any(allows)
    }
}

impl Encode for Secret {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { value, before, changed_at, hosts } = self;
        encode_extended(encoder, &(value, before, changed_at), (!hosts.is_empty()).then_some(hosts))
    }
}

impl<Context> Decode<Context> for Secret {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((value, before, changed_at), hosts) = decode_extended(decoder)?;
        Ok(Self { value, before, changed_at, hosts: hosts.unwrap_or_default() })
    }
}

impl Versioned for Secret {
    const NAME: &'static str = "secret";
}

/// The prefix of a sealed text. The key id, a `:` and base64 follow.
pub const SEALED_PREFIX: &str = "sealed:";

/// Splits a sealed text into its key id and ciphertext. Returns `None` if it does not look sealed.
pub fn split_sealed(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix(SEALED_PREFIX)?.split_once(':')
}
